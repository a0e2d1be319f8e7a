/* delay_line.c - a cable with a delay, for hosts.sh. Unlike netem, it needs no kernel module but tun.
 *
 *   chorale-delay-line SECONDS NEAR FAR
 *
 * It creates two TAP devices, prints "ready", and passes frames between them. Those from NEAR to FAR are delayed. It
 * ends on a signal, or when a device is removed. TCP's frames pass unsegmented, in up to 64 KiB each. */
#define _GNU_SOURCE /* ppoll, struct ifreq */
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/if_tun.h>
#include <net/if.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/queue.h>
#include <unistd.h>

#include "base/clock.h"

constexpr int NS_PER_S = 1000000000;
constexpr size_t HELD_BYTES_MOST = (size_t)1 << 30; /* Further frames are dropped. */
enum { FRAME_BYTES_MOST = 65536 + 256, BATCH = 32 };

struct frame {
    STAILQ_ENTRY(frame) link;
    uint64_t due_ns;
    size_t bytes;
    unsigned char data[];
};

struct line {
    int near, far;
    uint64_t delay_ns;
    STAILQ_HEAD(, frame) held;
    size_t held_bytes;
    unsigned char buffer[FRAME_BYTES_MOST];
};

static int open_tap(const char *name)
{
    struct ifreq request = {.ifr_flags = IFF_TAP | IFF_NO_PI | IFF_VNET_HDR};
    const unsigned long offloads = TUN_F_CSUM | TUN_F_TSO4 | TUN_F_TSO6;
    const int fd = open("/dev/net/tun", O_RDWR | O_NONBLOCK | O_CLOEXEC);
    (void)snprintf(request.ifr_name, sizeof request.ifr_name, "%s", name);
    if (fd < 0 || ioctl(fd, TUNSETIFF, &request) != 0 || ioctl(fd, TUNSETOFFLOAD, offloads) != 0)
        err(1, "/dev/net/tun");
    return fd;
}

/* Returns 0 if no frame is waiting. */
static size_t read_frame(struct line *line, int fd)
{
    const ssize_t bytes = read(fd, line->buffer, sizeof line->buffer);
    if (bytes < 0 && errno != EAGAIN)
        err(1, "read");
    return bytes > 0 ? (size_t)bytes : 0;
}

static void hold(struct line *line, size_t bytes)
{
    struct frame *frame = line->held_bytes < HELD_BYTES_MOST ? malloc(sizeof *frame + bytes) : nullptr;
    if (frame == nullptr)
        return;
    frame->due_ns = clock_ns() + line->delay_ns;
    frame->bytes = bytes;
    memcpy(frame->data, line->buffer, bytes);
    STAILQ_INSERT_TAIL(&line->held, frame, link);
    line->held_bytes += bytes;
}

/* Return the time until the next frame is due. A device that is down loses its frames. */
static uint64_t deliver_due(struct line *line)
{
    while (!STAILQ_EMPTY(&line->held)) {
        struct frame *frame = STAILQ_FIRST(&line->held);
        const uint64_t now = clock_ns();
        if (frame->due_ns > now)
            return frame->due_ns - now;
        (void)!write(line->far, frame->data, frame->bytes);
        STAILQ_REMOVE_HEAD(&line->held, link);
        line->held_bytes -= frame->bytes;
        free(frame);
    }
    return NS_PER_S;
}

static void pass_frames(struct line *line)
{
    struct pollfd ends[] = {{.fd = line->near, .events = POLLIN}, {.fd = line->far, .events = POLLIN}};
    const uint64_t wait_ns = deliver_due(line);
    const struct timespec wait = {(time_t)(wait_ns / NS_PER_S), (long)(wait_ns % NS_PER_S)};
    size_t bytes;
    if (ppoll(ends, 2, &wait, nullptr) <= 0)
        return;
    for (int i = 0; ends[0].revents != 0 && i < BATCH && (bytes = read_frame(line, line->near)) > 0; i++)
        hold(line, bytes);
    for (int i = 0; ends[1].revents != 0 && i < BATCH && (bytes = read_frame(line, line->far)) > 0; i++)
        (void)!write(line->near, line->buffer, bytes);
}

int main(int argc, char **argv)
{
    static struct line line;
    if (argc != 4)
        errx(2, "expected SECONDS NEAR FAR");
    line.delay_ns = (uint64_t)(strtod(argv[1], nullptr) * NS_PER_S);
    line.near = open_tap(argv[2]);
    line.far = open_tap(argv[3]);
    STAILQ_INIT(&line.held);
    (void)puts("ready");
    (void)fflush(stdout);
    for (;;)
        pass_frames(&line);
}
