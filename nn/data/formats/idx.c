/* idx.c - the MNIST format: grey images in {train,t10k}-{images-idx3,labels-idx1}-ubyte, optionally gzipped. */
#include <assert.h>
#include <string.h>

#include "base/file.h"
#include "nn/data/data.h"
#include "nn/data/faults.h"
#include "nn/data/formats/inflated.h"
#include "nn/data/reader.h"

enum { LARGEST_SIDE = 1024, IMAGES_HEADER = 16, LABELS_HEADER = 8 };
constexpr size_t LARGEST_FILE = (size_t)4 << 30;

struct idx {
    struct inflated images[PARTS]; /* whole files, with their headers */
    const char *images_path[PARTS];
    int height[PARTS], width[PARTS];
};

static const char *const prefix_of[PARTS] = {[PART_TRAIN] = "train", [PART_TEST] = "t10k"};

static bool recognises(const char *path)
{
    return path_has(path, "train-images-idx3-ubyte") || path_has(path, "train-images-idx3-ubyte.gz") ||
           path_has(path, "train-labels-idx1-ubyte") || path_has(path, "train-labels-idx1-ubyte.gz");
}

static uint32_t big_endian(const unsigned char *bytes)
{
    assert(bytes != nullptr);
    return (uint32_t)bytes[0] << 24 | (uint32_t)bytes[1] << 16 | (uint32_t)bytes[2] << 8 | (uint32_t)bytes[3];
}

static enum status damaged(const char *path, const char *what)
{
    return fail(STATUS_FORMAT, "data %s: %s", path, what);
}

/* Prefer FOLDER/NAME to FOLDER/NAME.gz: the user may have unpacked and corrected the file. */
static enum status find_file(const char *folder, const char *prefix, const char *rest, struct data_set *set,
                             char **path)
{
    char *packed = nullptr;
    TRY(format_in(&set->memory, path, "%s/%s-%s", folder, prefix, rest));
    TRY(format_in(&set->memory, &packed, "%s.gz", *path));
    if (file_exists(packed) && file_exists(*path))
        text_addf(set_note(set), "%s-%s is read, not the .gz next to it", prefix, rest);
    else if (file_exists(packed))
        *path = packed;
    return STATUS_OK;
}

/* Read the whole file and check its magic number and length. */
static enum status read_idx(const char *path, uint32_t magic, size_t header, struct inflated *file)
{
    if (!file_exists(path))
        return fail(STATUS_IO, "data %s: no such file, and no .gz version of it", path);
    if (!file_is_plain(path))
        return damaged(path, "not a regular file");
    enum status status = inflated_read(path, LARGEST_FILE, file);
    if (status < 0)
        return fail(status, "data %s: %s", path, status_message());
    const size_t length = file->length;
    if (length < header)
        return damaged(path, "shorter than the header of an idx file");
    if (big_endian(file->bytes) != magic)
        return damaged(path, header == IMAGES_HEADER ? "not an idx image file (its magic number is not 0x803)"
                                                     : "not an idx label file (its magic number is not 0x801)");
    size_t promised = big_endian(file->bytes + 4);
    if (header == IMAGES_HEADER) {
        size_t height = big_endian(file->bytes + 8), width = big_endian(file->bytes + 12);
        if (height < 1 || height > LARGEST_SIDE || width < 1 || width > LARGEST_SIDE)
            return damaged(path, "image width and height must be 1 to 1024 pixels");
        promised *= height * width;
    }
    if (promised == 0)
        return damaged(path, "it is empty");
    if (length - header < promised)
        return fail(STATUS_FORMAT, "data %s: truncated: %zu of %zu bytes", path, length, header + promised);
    if (length - header > promised)
        return fail(STATUS_FORMAT, "data %s: the file has %zu bytes, but its header implies %zu", path, length,
                    header + promised);
    return STATUS_OK;
}

static enum status read_labels(struct data_set *set, enum part part, const char *path, size_t images)
{
    struct inflated file = {.bytes = nullptr};
    enum status status = STATUS_OK;
    TRY_TO(done, read_idx(path, 0x801, LABELS_HEADER, &file));
    size_t count = big_endian(file.bytes + 4);
    if (count != images) {
        status = fail(STATUS_FORMAT, "data %s: the file has %zu labels for %zu images", path, count, images);
        goto done;
    }
    TRY_TO(done, set_labels(set, part, count));
    for (size_t i = 0; i < count; i++)
        set->label[part][i] = file.bytes[LABELS_HEADER + i];
done:
    inflated_release(&file);
    return status;
}

static enum status read_part(const char *folder, struct data_set *set, enum part part)
{
    struct idx *idx = set->state;
    char *images = nullptr, *labels = nullptr;
    TRY(find_file(folder, prefix_of[part], "images-idx3-ubyte", set, &images));
    TRY(find_file(folder, prefix_of[part], "labels-idx1-ubyte", set, &labels));
    idx->images_path[part] = images;
    TRY(read_idx(images, 0x803, IMAGES_HEADER, &idx->images[part]));
    idx->height[part] = (int)big_endian(idx->images[part].bytes + 8);
    idx->width[part] = (int)big_endian(idx->images[part].bytes + 12);
    return read_labels(set, part, labels, big_endian(idx->images[part].bytes + 4));
}

static enum status read_parts(const char *folder, struct data_set *set)
{
    struct idx *idx = nullptr;
    TRY(NEW_IN(&set->memory, idx, 1));
    set->state = idx;
    TRY(read_part(folder, set, PART_TRAIN));
    set->height = idx->height[PART_TRAIN];
    set->width = idx->width[PART_TRAIN];
    set->channels = 1;
    if (set->skips_test)
        return STATUS_OK;
    TRY(read_part(folder, set, PART_TEST));
    if (idx->height[PART_TRAIN] != idx->height[PART_TEST] || idx->width[PART_TRAIN] != idx->width[PART_TEST])
        return fail(STATUS_FORMAT, "data %s: training images have %dx%d pixels, but test images %dx%d", folder,
                    idx->width[PART_TRAIN], idx->height[PART_TRAIN], idx->width[PART_TEST], idx->height[PART_TEST]);
    if (file_is_same(idx->images_path[PART_TEST], idx->images_path[PART_TRAIN]))
        return set_fault_same_file(set, idx->images_path[PART_TEST], idx->images_path[PART_TRAIN]);
    return STATUS_OK;
}

/* Read the data set. On failure, append advice to the error message. */
static enum status idx_open(const char *folder, struct data_set *set)
{
    const enum status status = read_parts(folder, set);
    if (status >= 0 || status == STATUS_NO_MEMORY)
        return status;
    return fail(status, "%s: %s", status_message(),
                strcmp(folder, DATA_FOLDER) == 0 ? DATA_CURE
                                                 : "copy the file again, or choose another set with --data=");
}

static void idx_close(struct data_set *set)
{
    struct idx *idx = set->state;
    for (int part = 0; part < PARTS; part++)
        inflated_release(&idx->images[part]);
}

static enum status idx_pixels(const struct data_set *set, enum part part, size_t index, uint8_t *to)
{
    const struct idx *idx = set->state;
    size_t bytes = (size_t)set->height * (size_t)set->width;
    memcpy(to, idx->images[part].bytes + IMAGES_HEADER + index * bytes, bytes);
    return STATUS_OK;
}

static void idx_name(const struct data_set *, enum part part, size_t index, struct text *text)
{
    text_addf(text, "image %zu of %s-images-idx3-ubyte", index, prefix_of[part]);
}

const struct reader reader_idx = {
    .name = "idx",
    .summary = "MNIST: train-images-idx3-ubyte and three more files, plain or .gz",
    .recognises = recognises,
    .open = idx_open,
    .close = idx_close,
    .pixels = idx_pixels,
    .name_of = idx_name,
};
