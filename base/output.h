/* output.h - the rule for which files a command may replace.
 *
 * A command replaces only its own output that it can recompute cheaply, such as an exported schedule. It never replaces
 * a user's file, a model, a checkpoint or a measurement. Check each name before the work begins, so that a
 * refusal loses nothing. An empty file, a device and a pipe hold nothing to lose, and are always accepted.
 *
 * The two checks of a name return STATUS_IO if `path` cannot be written, and STATUS_REFUSED if it must be kept. The message
 * begins with `option`, such as "--out".
 */
#ifndef CHORALE_BASE_OUTPUT_H
#define CHORALE_BASE_OUTPUT_H

#include <stdint.h>

#include "base/status.h"

constexpr int OUTPUT_MARK_WINDOW = 1024;

bool output_holds_data(const char *path);               /* false for all that is always accepted */
bool output_is_own(const char *path, const char *mark); /* a file with the `mark` of output_check_own() */

/* For output that is costly or cannot be repeated: refuse any file that holds data. */
enum status output_check_new(const char *option, const char *path);

/* For output that is cheap to recompute: also accept a file whose first OUTPUT_MARK_WINDOW bytes contain `mark`, a text
 * that only this command writes. */
enum status output_check_own(const char *option, const char *path, const char *mark);

struct output_size {
    uint64_t largest_file, total; /* bytes */
};

/* Check the free space and ulimit -f for output in `path`, which is a folder or a file to write. Returns STATUS_IO if the
 * output cannot fit. A file system that reports no size is accepted, and quotas are not seen. */
enum status output_check_room(const char *path, struct output_size size);

#endif
