/* meetings_log.c - see meetings_log.h. */
#include "comm/live/meetings_log.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/file.h"
#include "base/hash.h"

constexpr int PIECE_BYTES = 1 << 16;

struct meetings_log {
    char *path;
    FILE *file; /* NULL if the log is lost */
    struct meetings_log_mark mark;
    uint64_t file_hash;
};

static void count_lines(struct meetings_log *log, const char *data, size_t bytes)
{
    log->mark.bytes += bytes;
    log->mark.hash = hash_bytes(log->mark.hash, data, bytes);
    log->file_hash = hash_bytes(log->file_hash, data, bytes);
}

/* Copy up to `bytes` that follow the first line of `from`. */
static enum status copy_lines(struct meetings_log *log, FILE *from, uint64_t bytes, struct file_writer *to)
{
    char piece[PIECE_BYTES];
    for (int character = 0; character != '\n'; character = getc(from))
        if (character == EOF)
            return STATUS_OK;
    while (log->mark.bytes < bytes && !feof(from) && !ferror(from)) {
        const uint64_t left = bytes - log->mark.bytes;
        const size_t got = fread(piece, 1, left < sizeof piece ? (size_t)left : sizeof piece, from);
        count_lines(log, piece, got);
        TRY(file_append(to, piece, got));
    }
    return STATUS_OK;
}

static enum status write_start(struct meetings_log *log, const struct meetings_log_request *request,
                               struct file_writer *writer)
{
    struct text head = {};
    meetings_text_head(request->list, &head);
    enum status status = text_check(&head);
    if (status >= 0)
        status = file_append(writer, head.data, head.length);
    log->file_hash = hash_bytes(HASH_START, text_string(&head), head.length);
    text_release(&head);
    if (status < 0 || request->saved == nullptr || !file_is_plain(request->saved_path))
        return status;
    FILE *from = fopen(request->saved_path, "re");
    if (from == nullptr)
        return STATUS_OK;
    status = copy_lines(log, from, request->saved->bytes, writer);
    (void)fclose(from);
    return status;
}

static enum status write_error(const struct meetings_log *log)
{
    return fail(STATUS_IO, "write %s: %s", log->path, strerror(errno));
}

static enum status start(struct meetings_log *log, const struct meetings_log_request *request)
{
    const struct meetings_log_mark *saved = request->saved;
    struct file_writer *writer;
    TRY(memory_string(&log->path, request->path));
    TRY(file_begin(log->path, &writer));
    const enum status status = write_start(log, request, writer);
    const bool is_lost = saved != nullptr && (log->mark.bytes != saved->bytes || log->mark.hash != saved->hash);
    if (is_lost)
        log->mark = *saved;
    if (status < 0 || is_lost) {
        file_abandon(writer);
        return status;
    }
    TRY(file_commit(writer));
    log->file = fopen(log->path, "ae");
    return log->file != nullptr ? STATUS_OK : write_error(log);
}

enum status meetings_log_open(const struct meetings_log_request *request, struct meetings_log **log)
{
    TRY(NEW(*log, 1));
    (*log)->mark.hash = HASH_START;
    const enum status status = start(*log, request);
    if (status < 0) {
        meetings_log_close(*log);
        *log = nullptr;
    }
    return status;
}

void meetings_log_close(struct meetings_log *log)
{
    if (log == nullptr)
        return;
    if (log->file != nullptr)
        (void)fclose(log->file); /* every line has been flushed */
    free(log->path);
    free(log);
}

enum status meetings_log_add(struct meetings_log *log, const struct text *lines)
{
    TRY(text_check(lines));
    count_lines(log, text_string(lines), lines->length);
    if (log->file == nullptr)
        return STATUS_OK;
    if (fwrite(text_string(lines), 1, lines->length, log->file) != lines->length || fflush(log->file) != 0)
        return write_error(log);
    return STATUS_OK;
}

enum status meetings_log_save(const struct meetings_log *log, struct meetings_log_mark *mark)
{
    *mark = log->mark;
    if (log->file != nullptr && fsync(fileno(log->file)) != 0 && errno != EINVAL)
        return write_error(log);
    return STATUS_OK;
}

bool meetings_log_hash(const struct meetings_log *log, uint64_t *hash)
{
    *hash = log->file_hash;
    return log->file != nullptr;
}
