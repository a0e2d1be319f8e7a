/* inflated.h - the contents of a file that may be gzipped, shared between the runs of a study.
 *
 * Inflating a small data set can take longer than a short training on it. If CHORALE_INFLATED names a folder, the first
 * run leaves a copy of each gzipped file there, and later runs map it. A copy's name changes whenever the file does. The
 * owner of the folder removes it; no release reads the copies of another. */
#ifndef CHORALE_NN_DATA_INFLATED_H
#define CHORALE_NN_DATA_INFLATED_H

#include <stddef.h>

#include "base/status.h"

struct inflated {
    unsigned char *bytes; /* read-only */
    size_t length;
    bool is_mapped;
};

/* Fails like file_read_gzip(). A folder that is missing or full costs only time. */
enum status inflated_read(const char *path, size_t limit, struct inflated *file);
void inflated_release(struct inflated *file); /* accepts a zeroed struct */

#endif
