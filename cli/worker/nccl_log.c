/* nccl_log.c - see nccl_log.h. */
#define _GNU_SOURCE /* pipe2 */
#include "cli/worker/nccl_log.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "cli/worker/nccl_settings.h"
#include "comm/machine/variables.h"

#define INFO_MARK " NCCL INFO "
#define WARNING_MARK " NCCL WARN "
#define VERSION_MARK INFO_MARK "NCCL version "
#define NETWORK_MARK INFO_MARK "Using network "

enum { LINE_BYTES = 4096, LOCK_WAIT_S = 5 };

struct relay {
    pthread_mutex_t lock; /* guards the rest, once the thread runs */
    int from, to;         /* the pipe's end for reading, or -1; the user's file or stdout */
    enum nccl_level wanted;
    bool shows_version;     /* below NCCL_INFO, only rank 0 prints NCCL's version */
    enum nccl_level latest; /* the level of the latest line, which the next one may continue */
    char line[LINE_BYTES];  /* the line that is being read; a longer one is cut into several */
    size_t length;
    char network[NCCL_LOG_NAME_BYTES];
};

static struct relay the_relay = {.lock = PTHREAD_MUTEX_INITIALIZER, .from = -1};
static bool was_tried;
static int real_stdout = -1; /* while stdout leads to stderr */

/* ---- passing lines on ---- */

static void write_all(int file, const char *text)
{
    for (size_t left = strlen(text); left > 0;) {
        const ssize_t written = write(file, text, left);
        if (written < 0)
            return;
        text += written;
        left -= (size_t)written;
    }
}

/* A warning begins with an empty line. */
static enum nccl_level level_of(const char *line, enum nccl_level latest)
{
    if (strstr(line, INFO_MARK) != nullptr)
        return NCCL_INFO;
    if (strstr(line, WARNING_MARK) != nullptr || strcmp(line, "\n") == 0)
        return NCCL_WARNINGS;
    return latest;
}

static void take_line(struct relay *relay, const char *line)
{
    const char *network = strstr(line, NETWORK_MARK), *version = strstr(line, VERSION_MARK);
    if (network != nullptr) {
        network += strlen(NETWORK_MARK);
        (void)snprintf(relay->network, sizeof relay->network, "%.*s", (int)strcspn(network, "\n"), network);
    }
    relay->latest = level_of(line, relay->latest);
    if (relay->latest <= relay->wanted)
        write_all(relay->to, line);
    else if (version != nullptr && relay->shows_version)
        write_all(relay->to, version + strlen(INFO_MARK));
}

static void take_character(struct relay *relay, char character)
{
    relay->line[relay->length++] = character;
    if (character != '\n' && relay->length + 1 < sizeof relay->line)
        return;
    relay->line[relay->length] = '\0';
    relay->length = 0;
    take_line(relay, relay->line);
}

/* The caller holds the lock. */
static void drain(struct relay *relay)
{
    char piece[LINE_BYTES];
    ssize_t length;
    while (relay->from >= 0 && (length = read(relay->from, piece, sizeof piece)) > 0)
        for (ssize_t i = 0; i < length; i++)
            take_character(relay, piece[i]);
}

static void *follow(void *argument)
{
    struct relay *relay = argument;
    struct pollfd pipe = {.fd = relay->from, .events = POLLIN};
    while (poll(&pipe, 1, -1) < 0 ? errno == EINTR : pipe.revents == POLLIN) {
        (void)pthread_mutex_lock(&relay->lock);
        drain(relay);
        (void)pthread_mutex_unlock(&relay->lock);
    }
    return nullptr;
}

/* The thread holds the lock for long only if the user's file or stdout blocks. */
static void catch_up(struct relay *relay, char network[NCCL_LOG_NAME_BYTES])
{
    struct timespec until;
    (void)clock_gettime(CLOCK_REALTIME, &until);
    until.tv_sec += LOCK_WAIT_S;
    network[0] = '\0';
    if (pthread_mutex_timedlock(&relay->lock, &until) != 0)
        return;
    drain(relay);
    memcpy(network, relay->network, sizeof relay->network);
    (void)pthread_mutex_unlock(&relay->lock);
}

/* ---- setting up ---- */

/* Like NCCL, take stdout if the file cannot be created. Unlike NCCL, keep what the file holds. */
static int open_destination(const struct nccl_settings *settings)
{
    const int flags = O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC;
    const int file = settings->file.length > 0 ? open(text_string(&settings->file), flags, 0666) : -1;
    return file >= 0 ? file : fcntl(STDOUT_FILENO, F_DUPFD_CLOEXEC, STDERR_FILENO + 1);
}

static bool start_thread(struct relay *relay)
{
    pthread_t thread;
    sigset_t all, before;
    (void)sigfillset(&all);
    (void)pthread_sigmask(SIG_SETMASK, &all, &before);
    const bool started = pthread_create(&thread, nullptr, follow, relay) == 0;
    (void)pthread_sigmask(SIG_SETMASK, &before, nullptr);
    if (started)
        (void)pthread_detach(thread);
    return started;
}

static bool can_open(const char *path)
{
    const int file = open(path, O_WRONLY | O_CLOEXEC);
    return file >= 0 && close(file) == 0;
}

/* The network's line belongs to the subsystem INIT. NCCL's default has it, and a list after "^" names exclusions. */
static void redirect(struct nccl_settings *settings, const char *path)
{
    if (!variable_set("NCCL_DEBUG_FILE", path))
        return;
    if (settings->level < NCCL_INFO) {
        (void)variable_set("NCCL_DEBUG_SUBSYS", "INIT");
        (void)variable_set("NCCL_DEBUG", "INFO");
    } else if (settings->subsystems.length > 0 && text_string(&settings->subsystems)[0] != '^') {
        text_add(&settings->subsystems, ",INIT");
        (void)variable_set("NCCL_DEBUG_SUBSYS", text_string(&settings->subsystems));
    }
}

/* The end for writing stays open, because NCCL opens it by its name at some later time. */
static void open_relay(struct relay *relay, struct nccl_settings *settings)
{
    int ends[2];
    char path[32];
    if (pipe2(ends, O_CLOEXEC) != 0)
        return;
    (void)snprintf(path, sizeof path, "/proc/self/fd/%d", ends[1]);
    const bool is_usable = can_open(path) && fcntl(ends[0], F_SETFL, O_NONBLOCK) == 0;
    relay->from = ends[0];
    relay->to = is_usable ? open_destination(settings) : -1;
    relay->wanted = settings->level;
    relay->latest = NCCL_INFO;
    if (relay->to >= 0 && start_thread(relay)) {
        redirect(settings, path);
        return;
    }
    if (relay->to >= 0)
        (void)close(relay->to);
    (void)close(ends[0]);
    (void)close(ends[1]);
    relay->from = -1;
}

/* At any level, NCCL 2.19 and others of its time print their version to stdout, which would spoil --json. */
static void divert_stdout(void)
{
    (void)fflush(stdout);
    real_stdout = fcntl(STDOUT_FILENO, F_DUPFD_CLOEXEC, STDERR_FILENO + 1);
    if (real_stdout >= 0)
        (void)dup2(STDERR_FILENO, STDOUT_FILENO);
}

static void restore_stdout(void)
{
    if (real_stdout < 0)
        return;
    (void)fflush(stdout);
    (void)dup2(real_stdout, STDOUT_FILENO);
    (void)close(real_stdout);
    real_stdout = -1;
}

void nccl_log_begin(int rank)
{
    if (!was_tried) {
        struct nccl_settings settings;
        nccl_settings_read(&settings);
        the_relay.shows_version = rank == 0 && settings.level >= NCCL_VERSION_ONLY;
        open_relay(&the_relay, &settings);
        nccl_settings_release(&settings);
    }
    was_tried = true;
    if (the_relay.from >= 0)
        divert_stdout();
}

void nccl_log_end(char network[NCCL_LOG_NAME_BYTES])
{
    restore_stdout();
    catch_up(&the_relay, network);
}

void nccl_log_flush(void)
{
    char network[NCCL_LOG_NAME_BYTES];
    catch_up(&the_relay, network);
}
