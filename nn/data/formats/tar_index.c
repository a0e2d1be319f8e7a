/* tar_index.c - groups tar entries into samples, and reads and writes the index file. */
#include "nn/data/formats/tar_index.h"

#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "base/hash.h"
#include "base/memory.h"
#include "nn/data/reader.h"

enum { VERSION = 3, LONGEST_LABEL = 32, MOST_CLASSES = 1000000 };

/* ---- samples ---- */

struct scan {
    const struct tar_source *source;
    char key[TAR_LONGEST_NAME]; /* the current sample */
    bool open;
    unsigned has; /* HAS_* flags for the entries found so far in the current sample */
    struct tar_sample sample;
    int rasters; /* number of PNG and WebP entries in the current sample */
    struct tar_index *index;
    struct named *named; /* all sample names so far, to detect names that recur later in the archive */
    size_t names, name_capacity;
};

enum part_of_sample {
    HAS_IMAGE = 1,
    HAS_LABEL = 2,
    HAS_TWO = 4,     /* a second image or label */
    HAS_LINK = 8,    /* the image or label is a link */
    HAS_OTHER = 16,  /* an image of another format than JPEG, PNG and WebP */
    HAS_COUNTED = 32 /* the image is already counted as skipped, so it must not be reported as missing */
};

/* Records that a sample name (a file name without its extension) occurred in the archive. */
struct named {
    uint64_t hash;
    enum tar_odd odd; /* TAR_NO_IMAGE or TAR_NO_LABEL for an incomplete sample; TAR_ODDS for a complete one */
};

static enum status record_key(struct scan *scan, enum tar_odd odd)
{
    TRY(GROW(scan->named, scan->name_capacity, scan->names + 1));
    scan->named[scan->names++] =
        (struct named){.hash = hash_bytes(HASH_START, scan->key, strlen(scan->key)), .odd = odd};
    return STATUS_OK;
}

static enum status add_sample(struct scan *scan)
{
    struct tar_index *index = scan->index;
    TRY(GROW(index->sample, index->capacity, index->count + 1));
    index->sample[index->count++] = scan->sample;
    return record_key(scan, TAR_ODDS);
}

/* Add the current sample to the index. An unusable sample is only counted, by type of defect. */
static enum status end_sample(struct scan *scan)
{
    const unsigned whole = HAS_IMAGE | HAS_LABEL;
    unsigned has = scan->has;
    size_t *odd = scan->index->odd;
    if (!scan->open)
        return STATUS_OK;
    scan->open = false;
    /* PNG and WebP entries count only in a sample without a JPEG image, beside which they are usually masks. */
    if ((has & (HAS_IMAGE | HAS_LINK)) == 0 && scan->rasters > 0)
        has |= scan->rasters > 1 ? HAS_TWO : HAS_IMAGE;
    if ((has & HAS_TWO) != 0)
        odd[TAR_TWO]++;
    else if ((has & whole) == whole)
        return add_sample(scan);
    else if ((has & HAS_LINK) != 0)
        odd[TAR_LINK]++;
    else if ((has & HAS_OTHER) != 0)
        odd[TAR_FORMAT]++;
    else if ((has & HAS_IMAGE) != 0 || (has & (HAS_LABEL | HAS_COUNTED)) == HAS_LABEL) {
        const enum tar_odd lacks = (has & HAS_IMAGE) != 0 ? TAR_NO_LABEL : TAR_NO_IMAGE;
        odd[lacks]++;
        return record_key(scan, lacks);
    }
    return STATUS_OK;
}

static int by_hash(const void *a, const void *b)
{
    const struct named *one = a, *other = b;
    return one->hash < other->hash ? -1 : one->hash > other->hash;
}

/* Count repeated sample names, for warnings. Complete samples with the same name are duplicates (TAR_TWICE). An
 * incomplete sample with a repeated name means that image and label were stored apart (TAR_APART). */
static void compare_names(struct scan *scan)
{
    size_t *odd = scan->index->odd;
    if (scan->names > 0)
        qsort(scan->named, scan->names, sizeof(struct named), by_hash);
    for (size_t from = 0, to; from < scan->names; from = to) {
        size_t whole = 0;
        for (to = from; to < scan->names && scan->named[to].hash == scan->named[from].hash; to++)
            whole += scan->named[to].odd == TAR_ODDS;
        odd[TAR_TWICE] += whole > 1 ? whole - 1 : 0;
        for (size_t i = from; to - from > 1 && i < to; i++) {
            if (scan->named[i].odd == TAR_ODDS)
                continue;
            odd[scan->named[i].odd]--;
            odd[TAR_APART]++;
        }
    }
}

static enum status read_label(struct scan *scan, const struct tar_entry *entry)
{
    const uint64_t offset = entry->offset, length = entry->length;
    static const char mark[] = "\xef\xbb\xbf"; /* the UTF-8 byte order mark */
    char text[LONGEST_LABEL + 1] = "";
    long long label = -1;
    TRY(file_pread(scan->source->fd, scan->source->path, offset, text,
                   length < LONGEST_LABEL ? (size_t)length : LONGEST_LABEL));
    const char *digits = strncmp(text, mark, strlen(mark)) == 0 ? text + strlen(mark) : text;
    text[strcspn(text, " \r\n")] = '\0';
    if (length > LONGEST_LABEL || parse_int(digits, &label) < 0 || label < 0 || label >= MOST_CLASSES)
        return fail(STATUS_FORMAT, "data %s: byte %llu: %s: the label %s is not a number from 0 to %d",
                    scan->source->path, (unsigned long long)(offset - TAR_HEADER), entry->name, digits,
                    MOST_CLASSES - 1);
    scan->sample.label = (int32_t)label;
    return STATUS_OK;
}

static bool is_other_image(const char *name)
{
    static const char *const endings[] = {".png", ".webp", ".gif", ".bmp", ".tif", ".tiff", ".ppm", ".jp2", ".heic"};
    for (size_t i = 0; i < countof(endings); i++)
        if (ends_with(name, endings[i]))
            return true;
    return false;
}

static void add_part(struct scan *scan, enum part_of_sample part)
{
    if ((scan->has & part) != 0)
        scan->has |= HAS_TWO;
    scan->has |= part;
}

/* Add a tar entry to its sample; a new name starts a new sample. */
static enum status add_entry(void *context, const struct tar_entry *entry)
{
    struct scan *scan = context;
    if (entry->name == nullptr) {
        if (entry->offset < scan->index->first_end)
            scan->index->first_end = entry->offset;
        return end_sample(scan);
    }
    const char *base = base_name(entry->name), *dot = strchr(base, '.');
    if (dot == base)
        scan->index->odd[TAR_HIDDEN] += is_hidden_image(base);
    if (dot == nullptr || dot == base)
        return STATUS_OK;
    size_t key = (size_t)(dot - entry->name);
    if (!scan->open || strlen(scan->key) != key || memcmp(scan->key, entry->name, key) != 0) {
        TRY(end_sample(scan));
        memcpy(scan->key, entry->name, key);
        scan->key[key] = '\0';
        scan->open = true;
        scan->has = 0;
        scan->rasters = 0;
    }
    const enum image_kind kind = image_kind_of(dot);
    const bool label = strcasecmp(dot, ".cls") == 0, image = kind == IMAGE_JPEG;
    const bool raster = kind != IMAGE_KINDS && !image && strchr(dot + 1, '.') == nullptr;
    if (!entry->plain) {
        scan->has |= label || image ? HAS_LINK : 0;
    } else if (label) {
        add_part(scan, HAS_LABEL);
        return read_label(scan, entry);
    } else if (image && strchr(dot + 1, '.') != nullptr) {
        scan->index->odd[TAR_DOTS]++;
        scan->has |= HAS_COUNTED;
    } else if (image || (raster && (scan->has & HAS_IMAGE) == 0)) {
        if (image)
            add_part(scan, HAS_IMAGE);
        scan->rasters += raster;
        scan->sample.offset = entry->offset;
        scan->sample.length = entry->length;
        scan->sample.kind = kind;
    } else if (is_other_image(dot)) {
        scan->has |= HAS_OTHER;
    }
    return STATUS_OK;
}

enum status tar_index_scan_range(const struct tar_source *source, uint64_t from, uint64_t until,
                                 struct tar_index *index)
{
    struct scan scan = {.source = source, .index = index};
    *index = (struct tar_index){.first_end = until};
    enum status status = tar_walk(source, from, until, add_entry, &scan);
    if (status >= 0)
        status = end_sample(&scan);
    if (status >= 0)
        compare_names(&scan);
    else
        tar_index_release(index);
    free(scan.named);
    return status;
}

enum status tar_index_scan(const char *tar, struct tar_index *index)
{
    struct tar_source source;
    *index = (struct tar_index){.sample = nullptr};
    enum status status = tar_source_open(tar, &source);
    if (status >= 0)
        status = tar_index_scan_range(&source, 0, source.size, index);
    tar_source_close(&source);
    return status;
}

void tar_index_release(struct tar_index *index)
{
    free(index->sample);
    *index = (struct tar_index){.sample = nullptr};
}

/* ---- samples that are left out ---- */

size_t tar_left_out(const size_t odd[TAR_ODDS])
{
    size_t sum = 0;
    for (enum tar_odd k = 0; k < TAR_ODDS; k++)
        sum += k != TAR_TWICE ? odd[k] : 0;
    return sum;
}

void tar_describe_left_out(const size_t odd[TAR_ODDS], struct text *text)
{
    static const char *const words[TAR_ODDS] = {
        [TAR_APART] = "with .jpg and .cls not adjacent (tar --sort=name packs them together)",
        [TAR_NO_IMAGE] = "without .jpg",
        [TAR_NO_LABEL] = "without .cls (the class number)",
        [TAR_TWO] = "with two images or labels",
        [TAR_DOTS] = "with a second dot in the name (a key ends at the first dot)",
        [TAR_FORMAT] = "in other formats than JPEG, PNG and WebP (convert them)",
        [TAR_LINK] = "as links or sparse files",
        [TAR_HIDDEN] = "hidden",
        [TAR_UNKNOWN] = "without .jpg or .cls, or with two",
    };
    const char *separator = "";
    for (enum tar_odd k = 0; k < TAR_ODDS; k++) {
        if (odd[k] == 0 || k == TAR_TWICE)
            continue;
        text_addf(text, "%s%zu %s", separator, odd[k], words[k]);
        separator = ", ";
    }
}

/* ---- the index file ---- */

static enum status write_index(const struct tar_cache *cache, const struct tar_index *index)
{
    struct text fields = {}, samples = {};
    text_addf(&fields, "samples=%zu odd=", index->count);
    for (enum tar_odd k = 0; k < TAR_UNKNOWN; k++)
        text_addf(&fields, "%zu%s", index->odd[k], k + 1 < TAR_UNKNOWN ? "," : " ");
    text_addf(&fields, "first_end=%llu ", (unsigned long long)index->first_end);
    for (size_t i = 0; i < index->count; i++)
        text_addf(&samples, "%llu,%llu,%d,%d\n", (unsigned long long)index->sample[i].offset,
                  (unsigned long long)index->sample[i].length, (int)index->sample[i].label, (int)index->sample[i].kind);
    const enum status status = tar_cache_write(cache, &fields, &samples);
    text_release(&fields);
    text_release(&samples);
    return status;
}

bool tar_index_parse_samples(const struct tar_cache *cache, bool kinds, struct tar_index *index)
{
    const uint64_t size = (uint64_t)cache->about.st_size;
    const char *at = cache->body, *field = tar_cache_field(cache, " samples=");
    unsigned long long offset, length, label, kind = IMAGE_JPEG, count = 0;
    while (*at != '\0') {
        if (!tar_cache_number(&at, ',', &offset) || !tar_cache_number(&at, ',', &length) ||
            !tar_cache_number(&at, kinds ? ',' : '\n', &label) || (kinds && !tar_cache_number(&at, '\n', &kind)) ||
            offset > size || length > size - offset || label >= MOST_CLASSES || kind >= IMAGE_KINDS ||
            GROW(index->sample, index->capacity, index->count + 1) < 0)
            return false;
        index->sample[index->count++] = (struct tar_sample){
            .offset = offset, .length = length, .label = (int32_t)label, .kind = (enum image_kind)kind};
    }
    return tar_cache_number(&field, ' ', &count) && count == index->count;
}

bool tar_index_parse_odd(const struct tar_cache *cache, struct tar_index *index)
{
    const char *at = tar_cache_field(cache, " odd=");
    for (enum tar_odd k = 0; k < TAR_UNKNOWN; k++) {
        unsigned long long count = 0;
        if (!tar_cache_number(&at, k + 1 < TAR_UNKNOWN ? ',' : ' ', &count))
            return false;
        index->odd[k] = (size_t)count;
    }
    return true;
}

/* Parse a cached index. Returns false if the index is damaged or the tar file has changed. */
static bool parse_index(const struct tar_cache *cache, struct tar_index *index)
{
    unsigned long long first_end = 0;
    if (cache->version != VERSION)
        return tar_index_migrate(cache, index);
    const char *at = tar_cache_field(cache, " first_end=");
    if (!tar_cache_is_fresh(cache) || !tar_cache_is_intact(cache) || !tar_cache_number(&at, ' ', &first_end))
        return false;
    index->first_end = first_end;
    return tar_index_parse_odd(cache, index) && tar_index_parse_samples(cache, true, index);
}

enum status tar_index_open(const char *tar, struct tar_index *index, bool *scanned, bool *stored)
{
    struct tar_cache cache;
    enum status status = STATUS_OK;
    *index = (struct tar_index){.sample = nullptr};
    *scanned = false;
    *stored = true;
    TRY_TO(done, tar_cache_read(tar, "index", VERSION, &cache));
    if (parse_index(&cache, index))
        goto done;
    tar_index_release(index);
    *scanned = true;
    TRY_TO(done, tar_index_scan(tar, index));
    *stored = write_index(&cache, index) >= 0;
done:
    tar_cache_release(&cache);
    return status;
}
