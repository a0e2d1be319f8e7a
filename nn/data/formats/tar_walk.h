/* tar_walk.h - visits the entries of a tar file without extracting them. It reads USTAR, GNU and pax headers, and
 * concatenated archives (cat a.tar b.tar). */
#ifndef CHORALE_NN_DATA_TAR_WALK_H
#define CHORALE_NN_DATA_TAR_WALK_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"

enum { TAR_HEADER = 512, TAR_LONGEST_NAME = 4096 };

/* An open tar file, or a tar file in memory if `bytes` is set. */
struct tar_source {
    const char *path;
    int fd;
    const uint8_t *bytes;
    uint64_t size;
};

struct tar_entry {
    const char *name;        /* NULL for a zero block, which ends an archive; valid during the visit */
    bool plain;              /* false for links and sparse files */
    uint64_t offset, length; /* of the entry's data, in bytes from the start of the source */
};

/* Return STATUS_AGAIN to stop the walk early; tar_walk() then returns STATUS_AGAIN too. */
typedef enum status tar_visit_fn(void *context, const struct tar_entry *entry);

/* Open a regular file. The caller must call tar_source_close(), also after a failure. */
enum status tar_source_open(const char *path, struct tar_source *source);
void tar_source_close(const struct tar_source *source);
/* Visit the entries, except folders, that lie in the bytes [from, until). A header must begin at `from`, and `until`
 * must not exceed the source's size. STATUS_FORMAT: the file is damaged. */
enum status tar_walk(const struct tar_source *source, uint64_t from, uint64_t until, tar_visit_fn *visit,
                     void *context);

#endif
