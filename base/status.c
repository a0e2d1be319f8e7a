/* status.c - per-thread error messages and status names. */
#include "base/status.h"

#include <stdarg.h>
#include <stdcountof.h>
#include <stdio.h>

constexpr int MESSAGE_SIZE = 1024;

static char *own_buffer(void)
{
    static thread_local char message[MESSAGE_SIZE];
    return message;
}

/* In a loaded module, status_share() redirects this to the main program's message buffer. */
static status_buffer_fn *buffer_of_thread = own_buffer;

status_buffer_fn *status_buffer(void)
{
    return buffer_of_thread;
}

void status_share(status_buffer_fn *buffer)
{
    buffer_of_thread = buffer;
}

enum status fail(enum status status, const char *format, ...)
{
    /* Format into a temporary, because an argument may be status_message() itself. */
    char text[MESSAGE_SIZE], *message = buffer_of_thread();
    va_list arguments;
    va_start(arguments, format);
    int written = vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    (void)snprintf(message, MESSAGE_SIZE, "%s", written < 0 ? format : text);
    /* Replace control characters, so that a file name in the message cannot send escape sequences to the terminal. */
    for (char *at = message; *at != '\0'; at++)
        if ((unsigned char)*at < ' ' || *at == 127)
            *at = ' ';
    return status;
}

enum status fail_context(enum status status, const char *format, ...)
{
    char prefix[MESSAGE_SIZE];
    va_list arguments;
    va_start(arguments, format);
    int written = vsnprintf(prefix, sizeof prefix, format, arguments);
    va_end(arguments);
    return written < 0 ? status : fail(status, "%s: %s", prefix, status_message());
}

const char *status_message(void)
{
    return buffer_of_thread();
}

void status_clear(void)
{
    buffer_of_thread()[0] = '\0';
}

const char *status_name(enum status status)
{
    /* The names are ordered by decreasing status value, starting at STATUS_AGAIN. */
    static const char *const names[] = {"again",       "ok",       "usage",      "refused",   "no-memory",
                                        "io",          "format",   "timeout",    "peer-lost", "mismatch",
                                        "unavailable", "internal", "interrupted"};
    const size_t index = (size_t)STATUS_AGAIN - (size_t)status;
    return index < countof(names) ? names[index] : "unknown";
}

int status_exit_code(enum status status)
{
    if (status == STATUS_OK)
        return 0;
    return status == STATUS_USAGE || status == STATUS_REFUSED ? 2 : 1;
}
