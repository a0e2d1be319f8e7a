/* tar_cache.h - the text files beside a tar file that spare later runs a scan: FILE.tar.index and FILE.tar.list.
 *
 * The first line is "chorale tar KIND VERSION". The second is "size=BYTES mtime=... ctime=... inode=N ", then the kind's
 * own fields, then "hash=HEX". The body follows. The hash covers the text before "hash=" and the body. A cache is stale
 * if size, times or inode differ. Size and mtime are not enough: a shard that is repacked with new labels can have the
 * same size and mtime. */
#ifndef CHORALE_NN_DATA_TAR_CACHE_H
#define CHORALE_NN_DATA_TAR_CACHE_H

#include <sys/stat.h>

#include "base/status.h"
#include "base/text.h"

struct tar_cache {
    const char *tar;
    const char *kind; /* "index" or "list" */
    int newest;       /* the version that this program writes */
    struct text path;
    struct stat about; /* the tar file's size and times */
    int version;       /* the stored version; 0 if the cache is missing or its first two lines are malformed */
    char *text;
    const char *head, *body; /* the second and the third line of `text` */
};

/* Read the cache of `tar`, if any. Returns STATUS_FORMAT for a cache from a newer version. The caller must call
 * tar_cache_release(), also after a failure. */
enum status tar_cache_read(const char *tar, const char *kind, int newest, struct tar_cache *cache);
void tar_cache_release(struct tar_cache *cache);
/* Return the value of a field of the second line, such as " odd=", or NULL. */
const char *tar_cache_field(const struct tar_cache *cache, const char *key);
bool tar_cache_is_intact(const struct tar_cache *cache); /* the hash is right */
bool tar_cache_is_fresh(const struct tar_cache *cache);  /* size, times and inode are those of the tar file */
/* Replace the cache, but not a user's file of that name. Each field in `fields` ends with a space. */
enum status tar_cache_write(const struct tar_cache *cache, const struct text *fields, const struct text *body);
/* Parse a decimal number followed by the character `after`, and advance *at past both. *at may be NULL. */
bool tar_cache_number(const char **at, char after, unsigned long long *value);

#endif
