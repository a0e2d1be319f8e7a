/* pack.c - reads and writes pack files, which hold a whole data set as raw pixels (see pack.h). */
#include "nn/data/formats/pack.h"

#include <errno.h>
#include <stdckdint.h>
#include <stdcountof.h>
#include <string.h>
#include <unistd.h>

#include "base/file.h"
#include "base/hash.h"
#include "nn/data/faults.h"
#include "nn/data/reader.h"

enum { VERSION = 3, HEADER = 112, HASHED = 104, PAGE = 4096, LARGEST_SIDE = 4096, MOST_CLASSES = 1000000 };
#define LABEL_BYTES sizeof(uint32_t)
#define HASH_BYTES sizeof(uint64_t)
static const char magic[8] = {'c', 'h', 'o', 'r', 'p', 'a', 'c', 'k'};

struct header {
    uint32_t version, height, width, channels, classes, traits;
    uint64_t names_bytes, count[PARTS], left_out, labels_at, images_at, length, hashes_at, meta_hash;
};

struct pack {
    struct data_file file;
    struct header header;
    uint8_t *meta; /* the file's bytes before the images */
};

static void store_le(uint8_t *to, uint64_t value, size_t bytes)
{
    for (size_t i = 0; i < bytes; i++, value >>= 8)
        to[i] = (uint8_t)value;
}

static void encode(const struct header *header, uint8_t bytes[HEADER])
{
    memset(bytes, 0, HEADER);
    memcpy(bytes, magic, sizeof magic);
    const uint32_t narrow[] = {header->version,  header->height,  header->width,
                               header->channels, header->classes, header->traits};
    const uint64_t wide[] = {header->names_bytes, header->count[PART_TRAIN], header->count[PART_TEST],
                             header->left_out,    header->labels_at,         header->images_at,
                             header->length,      header->hashes_at,         header->meta_hash};
    for (size_t i = 0; i < countof(narrow); i++)
        store_le(bytes + 8 + 4 * i, narrow[i], 4);
    for (size_t i = 0; i < countof(wide); i++)
        store_le(bytes + 32 + 8 * i, wide[i], 8);
    store_le(bytes + HASHED, hash_bytes(HASH_START, bytes, HASHED), 8);
}

static void decode(const uint8_t bytes[HEADER], struct header *header)
{
    *header = (struct header){
        .version = (uint32_t)load_le(bytes + 8, 4),
        .height = (uint32_t)load_le(bytes + 12, 4),
        .width = (uint32_t)load_le(bytes + 16, 4),
        .channels = (uint32_t)load_le(bytes + 20, 4),
        .classes = (uint32_t)load_le(bytes + 24, 4),
        .traits = (uint32_t)load_le(bytes + 28, 4),
        .names_bytes = load_le(bytes + 32, 8),
        .count = {load_le(bytes + 40, 8), load_le(bytes + 48, 8)},
        .left_out = load_le(bytes + 56, 8),
        .labels_at = load_le(bytes + 64, 8),
        .images_at = load_le(bytes + 72, 8),
        .length = load_le(bytes + 80, 8),
        .hashes_at = load_le(bytes + 88, 8),
        .meta_hash = load_le(bytes + 96, 8),
    };
}

static uint64_t image_bytes(const struct header *header)
{
    return (uint64_t)header->height * header->width * header->channels;
}

/* Compute the offsets from the counts and sizes. Returns false on overflow. */
static bool lay_out(struct header *header)
{
    size_t count, labels, hashes, images, names = (size_t)header->names_bytes;
    if (ckd_add(&count, (size_t)header->count[PART_TRAIN], (size_t)header->count[PART_TEST]) ||
        ckd_mul(&labels, count, LABEL_BYTES) || ckd_mul(&hashes, count, HASH_BYTES) ||
        ckd_mul(&images, count, (size_t)image_bytes(header)) || names > SIZE_MAX / 8 || hashes > SIZE_MAX / 8 ||
        images > SIZE_MAX / 4)
        return false;
    header->labels_at = (HEADER + names + LABEL_BYTES - 1) / LABEL_BYTES * LABEL_BYTES;
    header->hashes_at = (header->labels_at + labels + HASH_BYTES - 1) / HASH_BYTES * HASH_BYTES;
    header->images_at = (header->hashes_at + hashes + PAGE - 1) / PAGE * PAGE;
    header->length = header->images_at + images;
    return true;
}

/* ---- reading ---- */

static bool recognises(const char *path)
{
    return ends_with(path, ".pack") && file_exists(path) && !file_is_folder(path);
}

static enum status damaged(const char *path, const char *what)
{
    return fail(STATUS_FORMAT, "data %s: %s; recreate it with chorale data pack", path, what);
}

static enum status check_header(const char *path, struct pack *pack, const uint8_t bytes[HEADER])
{
    struct header *header = &pack->header;
    /* Check the version first, because other versions store the checksum elsewhere. An implausible version number is
     * left for the checksum test to report as damage. */
    if (header->version > VERSION && header->version <= 99)
        return fail(STATUS_FORMAT,
                    "data %s: written by a newer chorale (version %u, this one reads up to %d); upgrade chorale", path,
                    (unsigned)header->version, VERSION);
    if (header->version >= 1 && header->version < VERSION && !pack_migrate(header->version, &header->traits))
        return fail(STATUS_FORMAT,
                    "data %s: written by an older chorale (version %u); recreate it with chorale data pack", path,
                    (unsigned)header->version);
    if (load_le(bytes + HASHED, 8) != hash_bytes(HASH_START, bytes, HASHED))
        return damaged(path, "its header is damaged (the checksum is wrong)");
    if (header->height < 1 || header->height > LARGEST_SIDE || header->width < 1 || header->width > LARGEST_SIDE ||
        (header->channels != 1 && header->channels != 3) || header->classes < 1 || header->classes > MOST_CLASSES)
        return damaged(path, "invalid image shape or class count");
    if (header->version < 1 || header->version > VERSION || (header->traits & ~(uint32_t)DATA_ALL_TRAITS) != 0 ||
        ((header->traits & DATA_DECODED) != 0 && header->channels != 3))
        return damaged(path, "invalid version or traits");
    struct header wanted = *header;
    if (!lay_out(&wanted) || wanted.labels_at != header->labels_at || wanted.hashes_at != header->hashes_at ||
        wanted.images_at != header->images_at || wanted.length != header->length)
        return damaged(path, "inconsistent offsets in the header");
    if (pack->file.length != header->length)
        return damaged(path, "the file is truncated or has trailing bytes");
    return STATUS_OK;
}

/* Read and check everything before the images. */
static enum status read_meta(const char *path, struct data_set *set)
{
    struct pack *pack = set->state;
    const struct header *header = &pack->header;
    uint8_t bytes[HEADER] = {};
    TRY(set_open_file(set, path, &pack->file));
    if (pack->file.length >= HEADER)
        TRY(data_file_read(&pack->file, 0, bytes, sizeof bytes));
    if (memcmp(bytes, magic, sizeof magic) != 0)
        return damaged(path, "not a pack (it does not begin with chorpack)");
    decode(bytes, &pack->header);
    TRY(check_header(path, pack, bytes));
    TRY(NEW_IN(&set->memory, pack->meta, (size_t)header->images_at));
    TRY(data_file_read(&pack->file, 0, pack->meta, (size_t)header->images_at));
    if (header->meta_hash != hash_bytes(HASH_START, pack->meta + HEADER, header->images_at - HEADER))
        return damaged(path, "its metadata is damaged (the checksum is wrong)");
    return STATUS_OK;
}

static enum status read_names(const char *path, struct data_set *set)
{
    const struct pack *pack = set->state;
    char *name = (char *)pack->meta + HEADER, *end = name + pack->header.names_bytes;
    if (name == end)
        return STATUS_OK;
    TRY(NEW_IN(&set->memory, set->class_name, (size_t)set->classes));
    for (int c = 0; c < set->classes; c++) {
        char *stop = name < end ? memchr(name, '\0', (size_t)(end - name)) : nullptr;
        if (stop == nullptr)
            return damaged(path, "fewer class names than classes");
        set->class_name[c] = name;
        name = stop + 1;
    }
    return STATUS_OK;
}

/* The header does not tell which part lost the images. */
static enum status find_faults(const struct header *header, struct data_set *set)
{
    const size_t left_out = (size_t)header->left_out;
    const size_t train = (size_t)header->count[PART_TRAIN], test = (size_t)header->count[PART_TEST];
    if (left_out <= images_tolerated(train + left_out) + images_tolerated(test + left_out))
        return STATUS_OK;
    for (enum part part = PART_TRAIN; part < PARTS; part++)
        TRY(set_fault(set, part,
                      "packing left out %zu of %zu images that could not be decoded: repair its source, and "
                      "pack that again",
                      left_out, train + test + left_out));
    return STATUS_OK;
}

static enum status pack_open(const char *path, struct data_set *set)
{
    struct pack *pack = nullptr;
    TRY(NEW_IN(&set->memory, pack, 1));
    set->state = pack;
    TRY(read_meta(path, set));
    const struct header *header = &pack->header;
    const uint8_t *label = pack->meta + header->labels_at;
    set->classes = (int)header->classes;
    set->traits = header->traits;
    set->height = (int)header->height;
    set->width = (int)header->width;
    set->channels = (int)header->channels;
    for (int part = 0; part < PARTS; part++) {
        TRY(set_labels(set, part, part == PART_TEST && set->skips_test ? 0 : (size_t)header->count[part]));
        for (size_t i = 0; i < set->count[part]; i++, label += LABEL_BYTES)
            set->label[part][i] = (int32_t)load_le(label, LABEL_BYTES);
    }
    if (header->left_out > 0)
        text_addf(&set->notes, "packing skipped %llu image%s that could not be decoded",
                  (unsigned long long)header->left_out, plural((size_t)header->left_out));
    TRY(find_faults(header, set));
    return read_names(path, set);
}

/* Verify each image when it is read, which costs little. Verifying a large file at startup would take minutes. */
static enum status pack_pixels(const struct data_set *set, enum part part, size_t index, uint8_t *to)
{
    const struct pack *pack = set->state;
    const struct header *header = &pack->header;
    const uint64_t bytes = image_bytes(header), number = index + (part == PART_TEST ? set->count[PART_TRAIN] : 0);
    TRY(data_file_read(&pack->file, header->images_at + number * bytes, to, (size_t)bytes));
    if (hash_quick(to, (size_t)bytes) == load_le(pack->meta + header->hashes_at + number * HASH_BYTES, HASH_BYTES))
        return STATUS_OK;
    return fail(STATUS_FORMAT,
                "data %s: %s image %zu is damaged (the checksum is wrong); recreate it with chorale data pack",
                pack->file.path, part_name(part), index);
}

static void pack_name(const struct data_set *, enum part part, size_t index, struct text *text)
{
    text_addf(text, "%s image %zu", part_name(part), index);
}

const struct reader reader_pack = {
    .name = "pack",
    .summary = "FILE.pack, written by chorale data pack",
    .recognises = recognises,
    .open = pack_open,
    .pixels = pack_pixels,
    .name_of = pack_name,
};

enum status pack_check(const char *path)
{
    struct data_set set = {.reader = &reader_pack};
    uint8_t *image = nullptr;
    enum status status = STATUS_OK;
    TRY_TO(done, pack_open(path, &set));
    TRY_TO(done, NEW_IN(&set.memory, image, (size_t)set.height * (size_t)set.width * (size_t)set.channels));
    for (enum part part = PART_TRAIN; part < PARTS; part++)
        for (size_t i = 0; i < set.count[part]; i++)
            TRY_TO(done, pack_pixels(&set, part, i, image));
done:
    set_release(&set);
    return status;
}

/* ---- writing ---- */

struct writer {
    const struct data *data;
    struct data_scratch *scratch;
    struct header header;
    struct region memory;
    /* `meta` buffers the file's metadata. `hashes` collects the image checksums, which finish() copies into `meta`. */
    uint8_t *meta, *hashes, *image;
    struct file_writer *file;
    const char *path;
};

/* Lay out the file on the assumption that every image can be decoded. */
static enum status prepare(struct writer *writer)
{
    struct header *header = &writer->header;
    struct stored_images form;
    struct data_facts facts;
    data_form(writer->data, &form);
    data_facts(writer->data, &facts);
    *header = (struct header){.version = VERSION,
                              .height = (uint32_t)form.height,
                              .width = (uint32_t)form.width,
                              .channels = (uint32_t)form.channels,
                              .classes = (uint32_t)data_classes(writer->data),
                              .traits = facts.traits,
                              .count = {data_train_count(writer->data), data_test_count(writer->data)}};
    for (size_t c = 0; facts.class_name != nullptr && c < header->classes; c++)
        header->names_bytes += strlen(facts.class_name[c]) + 1;
    if (!lay_out(header))
        return fail(STATUS_REFUSED, "write %s: the data set is too large for one file", writer->path);
    TRY(NEW_IN(&writer->memory, writer->meta, (size_t)header->images_at));
    TRY(NEW_IN(&writer->memory, writer->hashes, (size_t)(header->images_at - header->hashes_at)));
    TRY(NEW_IN(&writer->memory, writer->image, (size_t)image_bytes(header)));
    char *name = (char *)writer->meta + HEADER;
    for (size_t c = 0; facts.class_name != nullptr && c < header->classes; c++)
        name = stpcpy(name, facts.class_name[c]) + 1;
    return data_scratch_open(writer->data, &writer->scratch);
}

static enum status write_images(struct writer *writer, enum part part)
{
    struct header *header = &writer->header;
    const size_t bytes = (size_t)image_bytes(header), count = (size_t)header->count[part];
    uint64_t number = part == PART_TEST ? header->count[PART_TRAIN] : 0;
    for (size_t i = 0; i < count; i++) {
        int32_t label = -1;
        TRY(data_square(writer->data, writer->scratch, part == PART_TEST, i, writer->image, &label));
        if (label < 0 || !data_square_is_whole(writer->scratch))
            header->traits &= ~(uint32_t)DATA_DECODED;
        if (label < 0) {
            header->left_out++;
            header->count[part]--;
            continue;
        }
        store_le(writer->meta + header->labels_at + number * LABEL_BYTES, (uint32_t)label, LABEL_BYTES);
        store_le(writer->hashes + number * HASH_BYTES, hash_quick(writer->image, bytes), HASH_BYTES);
        TRY(file_write_at(writer->file, header->images_at + number++ * bytes, writer->image, bytes));
    }
    return STATUS_OK;
}

/* Write the metadata. If bad images were skipped, the metadata is smaller than planned, so move the pixel data to close
 * the gap. */
static enum status finish(struct writer *writer)
{
    struct header *header = &writer->header;
    const size_t bytes = (size_t)image_bytes(header);
    const uint64_t from = header->images_at, count = header->count[PART_TRAIN] + header->count[PART_TEST];
    (void)lay_out(header); /* can't fail: it succeeded in prepare() with at least as many images */
    for (uint64_t i = 0; from != header->images_at && i < count; i++) {
        TRY(file_pread(file_descriptor(writer->file), writer->path, from + i * bytes, writer->image, bytes));
        TRY(file_write_at(writer->file, header->images_at + i * bytes, writer->image, bytes));
    }
    if (ftruncate(file_descriptor(writer->file), (off_t)header->length) != 0)
        return fail(STATUS_IO, "write %s: %s", writer->path, strerror(errno));
    memcpy(writer->meta + header->hashes_at, writer->hashes, (size_t)count * HASH_BYTES);
    header->meta_hash = hash_bytes(HASH_START, writer->meta + HEADER, (size_t)header->images_at - HEADER);
    encode(header, writer->meta);
    return file_write_at(writer->file, 0, writer->meta, (size_t)header->images_at);
}

enum status pack_write(const struct data *data, const char *path, struct pack_written *written)
{
    struct writer writer = {.data = data, .path = path};
    enum status status = STATUS_OK;
    TRY_TO(done, prepare(&writer));
    TRY_TO(done, file_begin(path, &writer.file));
    TRY_TO(done, write_images(&writer, PART_TRAIN));
    TRY_TO(done, write_images(&writer, PART_TEST));
    TRY_TO(done, finish(&writer));
    status = file_commit(writer.file);
    writer.file = nullptr;
done:
    *written = (struct pack_written){.train = (size_t)writer.header.count[PART_TRAIN],
                                     .test = (size_t)writer.header.count[PART_TEST],
                                     .left_out = (size_t)writer.header.left_out};
    file_abandon(writer.file);
    data_scratch_close(writer.scratch);
    region_release(&writer.memory);
    return status;
}
