/* tar_list.c - lists the images of a plain tar file or a tar of tars. */
#include "nn/data/formats/tar_list.h"

#include <ctype.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>

#include "nn/data/formats/tar_cache.h"
#include "nn/data/formats/tar_walk.h"
#include "nn/data/reader.h"

enum { VERSION = 1, PEEKED = 64 };

size_t tar_class_name(const char *name)
{
    const size_t stem = strlen(name) - strlen(".tar");
    size_t end = stem;
    while (end > 0 && isdigit((unsigned char)name[end - 1]))
        end--;
    const bool numbered = end == 0 || (end < stem && strchr("-_.", name[end - 1]) != nullptr);
    const bool shard = (end == 5 && strncasecmp(name, "shard", end) == 0) ||
                       (end == 4 && strncasecmp(name, "part", end) == 0) || split_of(name) != SPLIT_NONE;
    return numbered || shard ? 0 : stem;
}

struct scan {
    struct tar_source source;
    bool inner;                      /* the walk is inside an inner tar file */
    char folder[TAR_LONGEST_NAME];   /* the folder that stands for the inner tar file: "" or "CLASS/" */
    char previous[TAR_LONGEST_NAME]; /* the previous entry's name, up to the first dot of its base name */
    size_t most;                     /* stop after this many entries; 0 for no limit */
    bool lists_foreign;              /* `lines` gets the images that are left out, instead of the others */
    size_t images, others;
    bool folders, sidecars;
    struct text lines;
};

static enum status visit(void *context, const struct tar_entry *entry);

static enum status visit_inner(struct scan *scan, const struct tar_entry *entry)
{
    const char *base = base_name(entry->name);
    const size_t stem = tar_class_name(base);
    (void)snprintf(scan->folder, sizeof scan->folder, "%.*s%s", (int)((size_t)(base - entry->name) + stem), entry->name,
                   stem > 0 ? "/" : "");
    scan->inner = true;
    const enum status status = tar_walk(&scan->source, entry->offset, entry->offset + entry->length, visit, scan);
    scan->inner = false;
    scan->folder[0] = '\0';
    return status;
}

static enum status visit(void *context, const struct tar_entry *entry)
{
    struct scan *scan = context;
    if (entry->name == nullptr || base_name(entry->name)[0] == '.')
        return STATUS_OK;
    const char *name = entry->name, *base = base_name(name);
    if (entry->plain && !scan->inner && is_tar(base))
        return visit_inner(scan, entry);
    if (ends_with(name, ".cls"))
        return fail(STATUS_FORMAT,
                    "data %s: %s is a WebDataset label among plain images; put each .cls next to its image in "
                    "top-level shards",
                    scan->source.path, name);
    /* KEY.json beside KEY.jpg marks a shard, whose folders are not classes. */
    const size_t key = (size_t)(base - name) + strcspn(base, ".");
    const bool image = entry->plain && image_kind_of(base) != IMAGE_KINDS;
    if (strlen(scan->previous) == key && memcmp(scan->previous, name, key) == 0 && (!image || scan->others > 0))
        scan->sidecars = true;
    (void)snprintf(scan->previous, sizeof scan->previous, "%.*s", (int)key, name);
    while (name[0] == '/' || strncmp(name, "./", 2) == 0)
        name += name[0] == '/' ? 1 : 2;
    const bool is_foreign = !image && (is_foreign_image(base) || image_kind_of(base) != IMAGE_KINDS);
    if (scan->lists_foreign ? is_foreign : image) {
        scan->folders = scan->folders || scan->folder[0] != '\0' || name != base;
        text_addf(&scan->lines, "%llu,%llu,%zu,%s%s\n", (unsigned long long)entry->offset,
                  (unsigned long long)entry->length, strlen(scan->folder) + strlen(name), scan->folder, name);
    }
    scan->images += image;
    scan->others += !image;
    return scan->images + scan->others == scan->most ? STATUS_AGAIN : STATUS_OK;
}

static enum status scan_file(const char *tar, struct scan *scan)
{
    enum status status = tar_source_open(tar, &scan->source);
    if (status >= 0)
        status = tar_walk(&scan->source, 0, scan->source.size, visit, scan);
    tar_source_close(&scan->source);
    return status < 0 ? status : text_check(&scan->lines);
}

enum tar_contents tar_peek(const char *tar)
{
    struct scan scan = {.most = PEEKED};
    const bool plain = scan_file(tar, &scan) >= 0 && scan.images > 0 && !scan.sidecars;
    text_release(&scan.lines);
    return !plain ? TAR_SHARD : scan.folders ? TAR_FOLDERS : TAR_IMAGES;
}

/* Parse the lines of a list. Each image must lie within the tar file, which has `size` bytes. */
static enum status parse_lines(const char *at, uint64_t size, tar_image_fn *each, void *context, size_t *images)
{
    for (*images = 0; *at != '\0'; ++*images) {
        unsigned long long offset, length, name;
        if (!tar_cache_number(&at, ',', &offset) || !tar_cache_number(&at, ',', &length) ||
            !tar_cache_number(&at, ',', &name) || offset > size || length > size - offset ||
            name > 2 * TAR_LONGEST_NAME || strnlen(at, (size_t)name) != name || at[name] != '\n')
            return STATUS_FORMAT;
        if (each != nullptr)
            TRY(each(context,
                     &(struct tar_image){.name = at, .name_length = (size_t)name, .offset = offset, .length = length}));
        at += name + 1;
    }
    return STATUS_OK;
}

enum status tar_list_foreign(const char *tar, tar_image_fn *each, void *context)
{
    struct scan scan = {.lists_foreign = true};
    size_t images = 0;
    enum status status = scan_file(tar, &scan);
    if (status >= 0)
        status = parse_lines(text_string(&scan.lines), UINT64_MAX, each, context, &images);
    text_release(&scan.lines);
    return status;
}

static bool is_usable(const struct tar_cache *cache, struct tar_list *list)
{
    unsigned long long others = 0;
    if (cache->version != VERSION || !tar_cache_is_fresh(cache) || !tar_cache_is_intact(cache))
        return false;
    const char *at = tar_cache_field(cache, " others=");
    if (!tar_cache_number(&at, ' ', &others))
        return false;
    list->others = (size_t)others;
    return parse_lines(cache->body, (uint64_t)cache->about.st_size, nullptr, nullptr, &list->images) >= 0;
}

enum status tar_list(const char *tar, tar_image_fn *each, void *context, struct tar_list *list)
{
    struct tar_cache cache;
    struct scan scan = {.most = 0};
    struct text fields = {};
    enum status status = STATUS_OK;
    *list = (struct tar_list){.stored = true};
    TRY_TO(done, tar_cache_read(tar, "list", VERSION, &cache));
    list->scanned = !is_usable(&cache, list);
    if (list->scanned) {
        TRY_TO(done, scan_file(tar, &scan));
        list->others = scan.others;
        text_addf(&fields, "others=%zu ", scan.others);
        list->stored = tar_cache_write(&cache, &fields, &scan.lines) >= 0;
    }
    status =
        parse_lines(list->scanned ? text_string(&scan.lines) : cache.body, UINT64_MAX, each, context, &list->images);
done:
    text_release(&fields);
    text_release(&scan.lines);
    tar_cache_release(&cache);
    return status;
}
