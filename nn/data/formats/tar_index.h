/* tar_index.h - the sample offsets of a WebDataset shard, read from its tar headers and cached in FILE.tar.index.
 *
 * Consecutive entries form one sample if their names agree up to the first dot of the base name. The .jpg or .jpeg
 * entry is the image, or else the .png or .webp entry; .cls is the decimal label. Other entries are ignored. Nothing is
 * ever extracted. Unusable images are skipped and counted.
 *
 * The index is a cache (tar_cache.h) of version 3 with the fields "samples=N odd=N,N,... first_end=BYTES". Each sample
 * has a line "offset,length,label,kind". */
#ifndef CHORALE_NN_DATA_TAR_INDEX_H
#define CHORALE_NN_DATA_TAR_INDEX_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"
#include "base/text.h"
#include "nn/data/formats/tar_cache.h"
#include "nn/data/formats/tar_walk.h"
#include "nn/data/images/decoder.h"

struct tar_sample {
    uint64_t offset; /* start of the image data */
    uint64_t length;
    int32_t label;
    enum image_kind kind; /* according to the name */
};

/* The defects that a sample in a tar file can have. They are counted for warnings. */
enum tar_odd {
    TAR_APART, /* image and label are not adjacent */
    TAR_NO_IMAGE,
    TAR_NO_LABEL,
    TAR_TWO,     /* two images or two labels in one sample */
    TAR_DOTS,    /* images named KEY.MORE.jpg      */
    TAR_FORMAT,  /* GIF and others                 */
    TAR_LINK,    /* links and sparse files         */
    TAR_HIDDEN,  /* .NAME.jpg                      */
    TAR_TWICE,   /* an earlier sample has the same name; both are used */
    TAR_UNKNOWN, /* skipped for a reason that an index of version 1 does not record */
    TAR_ODDS
};

struct tar_index {
    struct tar_sample *sample;
    size_t count, capacity;
    size_t odd[TAR_ODDS];
    uint64_t first_end; /* where the first of several concatenated archives ends; 0 if an old index lacks this */
};

/* Read every tar header. STATUS_FORMAT: the file is damaged. Release with tar_index_release(). */
enum status tar_index_scan(const char *tar, struct tar_index *index);
/* Load the cached FILE.tar.index. If the cache is missing or invalid, rebuild it and set *scanned to true. If the cache
 * can't be written, the call still succeeds and sets *stored to false. An index from a newer version is left alone
 * and returns STATUS_FORMAT. */
enum status tar_index_open(const char *tar, struct tar_index *index, bool *scanned, bool *stored);
void tar_index_release(struct tar_index *index);

/* Return the number of skipped samples. */
size_t tar_left_out(const size_t odd[TAR_ODDS]);
/* Append a summary of the skipped samples, such as "3 without .cls, 1 hidden". */
void tar_describe_left_out(const size_t odd[TAR_ODDS], struct text *text);

/* ---- between tar_index.c and the migration in tar_index_old.c ---- */

/* Load an index of an earlier version. Returns false if a scan is needed; the caller must then release `index`. */
bool tar_index_migrate(const struct tar_cache *cache, struct tar_index *index);
/* Like tar_index_scan(), for the bytes [from, until) of an open file. */
enum status tar_index_scan_range(const struct tar_source *source, uint64_t from, uint64_t until,
                                 struct tar_index *index);
/* Both return false for malformed text. Without `kinds`, lines have three numbers. */
bool tar_index_parse_samples(const struct tar_cache *cache, bool kinds, struct tar_index *index);
bool tar_index_parse_odd(const struct tar_cache *cache, struct tar_index *index);

#endif
