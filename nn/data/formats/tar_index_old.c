/* tar_index_old.c - the migration of tar indexes that earlier releases wrote. An old index is read, never rewritten,
 * as long as its times prove it fresh, and it lists all that a scan would find.
 *
 * Both old versions list only JPEG images, in lines "offset,length,label". Version 2 (81d4c50) has the head of version 3
 * without first_end=. Version 1 (e98d41f) has the head "size=BYTES mtime=... samples=N left_out=N hash=HEX". Its scan
 * stopped at the end of the first archive. */
#include <stdio.h>
#include <string.h>

#include "base/hash.h"
#include "nn/data/formats/tar_index.h"

enum {
    SPOT_CHECKS = 16,
    /* Between two images, a header and a skipped sample of two entries need at least this many bytes. */
    ROOM_FOR_A_SAMPLE = 5 * TAR_HEADER
};

static uint64_t end_of(const struct tar_sample *sample)
{
    return sample->offset + (sample->length + TAR_HEADER - 1) / TAR_HEADER * TAR_HEADER;
}

/* Scan the bytes between the neighbours of sample `i`. They must hold that sample and no other. */
static bool window_agrees(const struct tar_source *source, const struct tar_index *index, size_t i)
{
    const struct tar_sample *sample = &index->sample[i];
    const uint64_t from = i > 0 ? end_of(sample - 1) : 0;
    const uint64_t until = i + 1 < index->count ? sample[1].offset - TAR_HEADER : source->size;
    struct tar_index found;
    if (from > until || until > source->size || tar_index_scan_range(source, from, until, &found) < 0)
        return false;
    const bool agrees = found.count == 1 && found.sample[0].offset == sample->offset &&
                        found.sample[0].length == sample->length && found.sample[0].label == sample->label;
    tar_index_release(&found);
    return agrees;
}

/* Compare evenly spaced samples with the tar file. The first and the last are among them, so archives that follow the
 * first one are noticed. With `gaps`, also look wherever a PNG or WebP sample could have been skipped. */
static bool spot_check(const char *tar, const struct tar_index *index, bool gaps)
{
    struct tar_source source;
    const size_t stride = index->count / SPOT_CHECKS + 1;
    bool agrees = tar_source_open(tar, &source) >= 0 && index->count > 0;
    for (size_t i = 0; agrees && i < index->count; i++) {
        const struct tar_sample *sample = &index->sample[i];
        if (i % stride == 0 || i + 1 == index->count ||
            (gaps && sample[1].offset - end_of(sample) >= ROOM_FOR_A_SAMPLE))
            agrees = window_agrees(&source, index, i);
    }
    tar_source_close(&source);
    return agrees;
}

static bool same_size_and_mtime(const struct tar_cache *cache)
{
    char stamp[96];
    (void)snprintf(stamp, sizeof stamp, "size=%llu mtime=%lld.%09ld ", (unsigned long long)cache->about.st_size,
                   (long long)cache->about.st_mtim.tv_sec, cache->about.st_mtim.tv_nsec);
    return strncmp(cache->head, stamp, strlen(stamp)) == 0;
}

static bool is_newer_than_tar(const struct tar_cache *cache)
{
    struct stat about;
    const struct timespec changed = cache->about.st_ctim;
    return stat(text_string(&cache->path), &about) == 0 &&
           (about.st_mtim.tv_sec != changed.tv_sec ? about.st_mtim.tv_sec > changed.tv_sec
                                                   : about.st_mtim.tv_nsec >= changed.tv_nsec);
}

static bool from_version_1(const struct tar_cache *cache, struct tar_index *index)
{
    const char *at = tar_cache_field(cache, " left_out=");
    unsigned long long left_out = 0;
    uint8_t count[8];
    char hash[24];
    if (!tar_cache_number(&at, ' ', &left_out) || !same_size_and_mtime(cache))
        return false;
    for (size_t i = 0; i < sizeof count; i++)
        count[i] = (uint8_t)(left_out >> 8 * i);
    (void)snprintf(
        hash, sizeof hash, "hash=%016llx\n",
        (unsigned long long)hash_bytes(hash_bytes(HASH_START, count, sizeof count), cache->body, strlen(cache->body)));
    index->odd[TAR_UNKNOWN] = (size_t)left_out;
    index->first_end = (uint64_t)cache->about.st_size;
    return strncmp(at, hash, strlen(hash)) == 0 && is_newer_than_tar(cache) &&
           tar_index_parse_samples(cache, false, index) && spot_check(cache->tar, index, left_out > 0);
}

static bool from_version_2(const struct tar_cache *cache, struct tar_index *index)
{
    if (!tar_cache_is_intact(cache) || !tar_cache_is_fresh(cache) || !tar_index_parse_odd(cache, index) ||
        !tar_index_parse_samples(cache, false, index))
        return false;
    return index->odd[TAR_FORMAT] == 0 || spot_check(cache->tar, index, true);
}

bool tar_index_migrate(const struct tar_cache *cache, struct tar_index *index)
{
    return cache->version == 1 ? from_version_1(cache, index) : cache->version == 2 && from_version_2(cache, index);
}
