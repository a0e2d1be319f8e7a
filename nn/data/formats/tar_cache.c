/* tar_cache.c - reads, checks and writes the cache files of tar_cache.h. */
#include "nn/data/formats/tar_cache.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "base/hash.h"
#include "base/output.h"

constexpr size_t LARGEST_CACHE = (size_t)4 << 30;
enum { STAMP = 160, MOST_VERSIONS = 99 };

bool tar_cache_number(const char **at, char after, unsigned long long *value)
{
    char *end = nullptr;
    if (*at == nullptr || **at < '0' || **at > '9')
        return false;
    errno = 0;
    *value = strtoull(*at, &end, 10);
    if (errno != 0 || *end != after)
        return false;
    *at = end + 1;
    return true;
}

enum status tar_cache_read(const char *tar, const char *kind, int newest, struct tar_cache *cache)
{
    char title[32];
    size_t length = 0;
    unsigned long long version = 0;
    *cache = (struct tar_cache){.tar = tar, .kind = kind, .newest = newest};
    if (stat(tar, &cache->about) != 0)
        return fail(STATUS_IO, "data %s: %s", tar, strerror(errno));
    text_addf(&cache->path, "%s.%s", tar, kind);
    TRY(text_check(&cache->path));
    if (!file_is_plain(cache->path.data) || file_read(cache->path.data, LARGEST_CACHE, &cache->text, &length) < 0)
        return STATUS_OK;
    (void)snprintf(title, sizeof title, "chorale tar %s ", kind);
    const char *at = strncmp(cache->text, title, strlen(title)) == 0 ? cache->text + strlen(title) : nullptr;
    if (!tar_cache_number(&at, '\n', &version) || version > MOST_VERSIONS)
        return STATUS_OK;
    if ((int)version > newest)
        return fail(STATUS_FORMAT,
                    "data %s: written by a newer chorale (version %d, this one reads up to %d); upgrade chorale, or "
                    "delete the file to have it rebuilt",
                    cache->path.data, (int)version, newest);
    const char *end = strchr(at, '\n');
    if (end == nullptr || strlen(cache->text) != length)
        return STATUS_OK;
    cache->head = at;
    cache->body = end + 1;
    cache->version = (int)version;
    return STATUS_OK;
}

void tar_cache_release(struct tar_cache *cache)
{
    text_release(&cache->path);
    free(cache->text);
}

const char *tar_cache_field(const struct tar_cache *cache, const char *key)
{
    const char *at = strstr(cache->head, key);
    return at != nullptr && at < cache->body ? at + strlen(key) : nullptr;
}

static uint64_t hash_of(const char *head, size_t length, const char *body)
{
    return hash_bytes(hash_bytes(HASH_START, head, length), body, strlen(body));
}

bool tar_cache_is_intact(const struct tar_cache *cache)
{
    char wanted[20];
    const char *stored = tar_cache_field(cache, " hash=");
    if (stored == nullptr)
        return false;
    const uint64_t hash = hash_of(cache->text, (size_t)(stored - cache->text) - strlen("hash="), cache->body);
    (void)snprintf(wanted, sizeof wanted, "%016llx\n", (unsigned long long)hash);
    return strncmp(stored, wanted, strlen(wanted)) == 0;
}

static void stamp_of(const struct stat *about, char stamp[STAMP])
{
    (void)snprintf(stamp, STAMP, "size=%llu mtime=%lld.%09ld ctime=%lld.%09ld inode=%llu ",
                   (unsigned long long)about->st_size, (long long)about->st_mtim.tv_sec, about->st_mtim.tv_nsec,
                   (long long)about->st_ctim.tv_sec, about->st_ctim.tv_nsec, (unsigned long long)about->st_ino);
}

bool tar_cache_is_fresh(const struct tar_cache *cache)
{
    char stamp[STAMP];
    stamp_of(&cache->about, stamp);
    return strncmp(cache->head, stamp, strlen(stamp)) == 0;
}

enum status tar_cache_write(const struct tar_cache *cache, const struct text *fields, const struct text *body)
{
    const char *path = text_string(&cache->path);
    struct text all = {};
    char stamp[STAMP];
    TRY(text_check(fields));
    TRY(text_check(body));
    if (file_exists(path) && !file_is_plain(path))
        return fail(STATUS_IO, "data %s: not a regular file", path);
    TRY(output_check_own("cache", path, "chorale tar "));
    stamp_of(&cache->about, stamp);
    text_addf(&all, "chorale tar %s %d\n%s%s", cache->kind, cache->newest, stamp, text_string(fields));
    text_addf(&all, "hash=%016llx\n", (unsigned long long)hash_of(text_string(&all), all.length, text_string(body)));
    text_add_bytes(&all, text_string(body), body->length);
    enum status status = text_check(&all);
    if (status >= 0)
        status = file_write_atomic(path, text_string(&all), all.length);
    text_release(&all);
    return status;
}
