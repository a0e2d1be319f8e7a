/* label.h - prefixes each line of the workers' output with "[rank] ".
 *
 * The launcher copies whole lines from pipes to its own stdout and stderr, and never blocks. Workers still block
 * if the launcher's output is read slowly, and get SIGPIPE if that output is closed.
 */
#ifndef CHORALE_COMM_BOOTSTRAP_LABEL_H
#define CHORALE_COMM_BOOTSTRAP_LABEL_H

#include <stddef.h>

#include "base/status.h"
#include "base/text.h"

/* The launcher's stdout or stderr. */
struct label_sink {
    int fd;
    bool ready;          /* set by members_poll() */
    bool gone;           /* a write has failed */
    int error;           /* errno of the failed write; 0 for EPIPE */
    struct text pending; /* whole lines */
    size_t written;      /* bytes of `pending` already written */
};

/* The pipe from one worker's stdout or stderr. */
struct label_source {
    int fd;     /* -1 after EOF */
    bool ready; /* set by members_poll() */
    int rank;
    struct label_sink *sink;
    struct text line; /* the current, incomplete line */
};

/* Returns true if the source should be polled: it is open and its sink has room. */
bool label_source_wanted(const struct label_source *source);
/* Move available lines to the sink. Closes the source at EOF or when the sink has failed. */
enum status label_source_pump(struct label_source *source);
void label_source_close(struct label_source *source);

bool label_sink_wanted(const struct label_sink *sink);
/* Write up to PIPE_BUF bytes. Call it when the sink is ready. */
void label_sink_flush(struct label_sink *sink);

#endif
