/* correction.h - proposes a whole corrected command for a rejected command line.
 *
 * A correction is only printed, and never run. The state belongs to the process, so use one thread. */
#ifndef CHORALE_CLI_CORRECTION_H
#define CHORALE_CLI_CORRECTION_H

#include "base/option.h"

/* A command line that owns its words. A zeroed one is empty. As in argv, word[0] names the command. */
struct correction {
    char **word; /* ends with NULL */
    int count;
};

/* Copy argv, and replace each unknown option that has one likely meaning. The other words stay, so the caller must
 * parse the result. Returns STATUS_USAGE if a replacement would override an option of the line. Release `correction`
 * even after a failure. */
enum status correction_make(const struct option *table, int argc, char **argv,
                            struct correction *correction) MUST_CHECK;
void correction_release(struct correction *correction);

/* Name the words that start the command, such as "./chorale" and "sim". Both must stay valid. Nothing is proposed
 * without this call. */
void correction_set_command(const char *program, const char *command);
/* Propose this line, which the parser has accepted. Only the first proposal counts. */
void correction_propose(const struct correction *correction);
/* Return the end of an error line, which has the proposal quoted for a POSIX shell, or "". */
const char *correction_text(void);

#endif
