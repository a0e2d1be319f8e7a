/* status.h - status codes, error messages and the TRY macros.
 *
 * Every function that can fail returns `enum status`. A negative status is an error and stores a one-line message for
 * the thread. The message names the failure, its cause and the remedy. Libraries never print or exit. Programs print
 * status_message() and exit with status_exit_code(). */
#ifndef CHORALE_BASE_STATUS_H
#define CHORALE_BASE_STATUS_H

enum [[nodiscard]] status{
    STATUS_OK = 0,
    STATUS_AGAIN = 1,    /* not complete yet; call again after progress                              */
    STATUS_USAGE = -1,   /* invalid user input: unknown name, malformed spec, value out of range */
    STATUS_REFUSED = -2, /* valid request that this algorithm or build does not support */
    STATUS_NO_MEMORY = -3,
    STATUS_IO = -4,          /* a file or socket failed: errno's text is in the message                  */
    STATUS_FORMAT = -5,      /* a file's or message's content is wrong                                   */
    STATUS_TIMEOUT = -6,     /* a deadline passed */
    STATUS_PEER_LOST = -7,   /* a worker crashed, exited early or was killed */
    STATUS_MISMATCH = -8,    /* workers called different collectives                                     */
    STATUS_UNAVAILABLE = -9, /* a provider, device or library is missing here                            */
    STATUS_INTERNAL = -10,   /* a bug in chorale, or an unexpected failure of a library call */
    STATUS_INTERRUPTED = -11 /* a signal asked this process to stop                                      */
};

/* Store a printf-style error message for this thread and return `status`. The message is truncated to 1023 bytes, and
 * control characters become spaces. */
enum status fail(enum status status, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Put a printf-style prefix and ": " before this thread's message; returns `status` unchanged. */
enum status fail_context(enum status status, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* The explanation of this thread's latest failure; "" when none. Valid until the thread's next fail(). */
const char *status_message(void);
void status_clear(void);

/* A function that returns the calling thread's error message buffer. Each loaded module (.so) has its own copy of
 * status.c. Modules must write to the main program's buffer, so that the program can print their errors. */
typedef char *status_buffer_fn(void);
status_buffer_fn *status_buffer(void);
/* A module must call this before reporting any error, passing the result of the main program's status_buffer(). */
void status_share(status_buffer_fn *buffer);

/* Return a stable name for the status, such as "timeout" or "peer-lost". Never NULL. */
const char *status_name(enum status status);

/* Return 0 for STATUS_OK, 2 for STATUS_USAGE and STATUS_REFUSED, and 1 otherwise. */
int status_exit_code(enum status status);

/* On failure, return the status to the caller. Use TRY_TO() if resources must be released. */
#define TRY(expression)                                                                                                \
    do {                                                                                                               \
        enum status try_status = (expression);                                                                         \
        if (try_status < 0)                                                                                            \
            return try_status;                                                                                         \
    } while (0)

/* On failure, jump to the cleanup code at `label`. Needs a local `enum status status`. */
#define TRY_TO(label, expression)                                                                                      \
    do {                                                                                                               \
        status = (expression);                                                                                         \
        if (status < 0)                                                                                                \
            goto label;                                                                                                \
    } while (0)

#endif
