/* label.c - copying the workers' output line by line, with a rank prefix. */
#include "comm/bootstrap/label.h"

#include <errno.h>
#include <limits.h>
#include <string.h>
#include <unistd.h>

#define LONGEST_LINE 65536u      /* longer lines are split */
#define SINK_FULL 1048576u       /* bytes buffered for a slow reader before the workers block */
constexpr int READS_A_TURN = 16; /* keeps one verbose worker from starving the others */

bool label_source_wanted(const struct label_source *source)
{
    return source->fd >= 0 && source->sink->pending.length - source->sink->written < SINK_FULL;
}

void label_source_close(struct label_source *source)
{
    if (source->fd >= 0)
        close(source->fd);
    source->fd = -1;
    text_release(&source->line);
}

static void end_line(struct label_source *source)
{
    text_addf(&source->sink->pending, "[%d] ", source->rank);
    text_add_bytes(&source->sink->pending, text_string(&source->line), source->line.length);
    text_add(&source->sink->pending, "\n");
    text_clear(&source->line);
}

static enum status append_lines(struct label_source *source, const char *bytes, size_t length)
{
    while (length > 0) {
        const char *newline = memchr(bytes, '\n', length);
        size_t part = newline != nullptr ? (size_t)(newline - bytes) : length;
        text_add_bytes(&source->line, bytes, part);
        if (newline != nullptr || source->line.length >= LONGEST_LINE)
            end_line(source);
        part += newline != nullptr ? 1 : 0;
        bytes += part;
        length -= part;
    }
    TRY(text_check(&source->line));
    return text_check(&source->sink->pending);
}

enum status label_source_pump(struct label_source *source)
{
    char bytes[PIPE_BUF];
    for (int i = 0; i < READS_A_TURN && label_source_wanted(source); i++) {
        ssize_t count = source->sink->gone ? 0 : read(source->fd, bytes, sizeof bytes);
        if (count > 0) {
            TRY(append_lines(source, bytes, (size_t)count));
        } else if (count == 0 || (errno != EINTR && errno != EAGAIN && errno != EWOULDBLOCK)) {
            if (source->line.length > 0 && !source->sink->gone)
                end_line(source);
            label_source_close(source);
        } else if (errno != EINTR) {
            return STATUS_OK;
        }
    }
    return text_check(&source->sink->pending);
}

bool label_sink_wanted(const struct label_sink *sink)
{
    return !sink->gone && sink->written < sink->pending.length;
}

void label_sink_flush(struct label_sink *sink)
{
    size_t left = sink->pending.length - sink->written;
    /* Write at most PIPE_BUF bytes, so that the write cannot block after poll() reported the pipe writable. */
    ssize_t count = write(sink->fd, sink->pending.data + sink->written, left < PIPE_BUF ? left : PIPE_BUF);
    if (count > 0) {
        sink->written += (size_t)count;
    } else if (count < 0 && errno != EINTR && errno != EAGAIN && errno != EWOULDBLOCK) {
        sink->gone = true;
        sink->error = errno != EPIPE ? errno : 0; /* a closed pipe (`| head`) is not an error */
    }
    if (sink->gone || sink->written == sink->pending.length) {
        text_clear(&sink->pending);
        sink->written = 0;
    }
}
