/* cifar.c - the binary versions of CIFAR-10 and CIFAR-100 (fine labels). A record has one or two label bytes, then
 * 32x32 pixels in three planes. Source: https://www.cs.toronto.edu/~kriz/cifar.html. */
#include "base/file.h"
#include "nn/data/faults.h"
#include "nn/data/reader.h"

enum { SIDE = 32, PIXELS = SIDE * SIDE, COLOURS = 3, MOST_FILES = 5 };
#define CURE "download and unpack the binary version from https://www.cs.toronto.edu/~kriz/cifar.html"

struct kind {
    const char *files[PARTS][MOST_FILES + 1];
    const char *names;
    int classes;
    size_t label_bytes; /* label bytes per record; CIFAR-100 has two, and we use the second (the fine label) */
};

static const struct kind cifar10 = {
    .files = {{"data_batch_1.bin", "data_batch_2.bin", "data_batch_3.bin", "data_batch_4.bin", "data_batch_5.bin"},
              {"test_batch.bin"}},
    .names = "batches.meta.txt",
    .classes = 10,
    .label_bytes = 1,
};
static const struct kind cifar100 = {
    .files = {{"train.bin"}, {"test.bin"}},
    .names = "fine_label_names.txt",
    .classes = 100,
    .label_bytes = 2,
};

struct cifar {
    const struct kind *kind;
    struct data_file file[PARTS][MOST_FILES];
    size_t until[PARTS][MOST_FILES]; /* cumulative record counts */
};

static const struct kind *kind_of(const char *folder)
{
    if (path_has(folder, cifar10.files[PART_TRAIN][0]))
        return &cifar10;
    return path_has(folder, cifar100.files[PART_TRAIN][0]) ? &cifar100 : nullptr;
}

static bool recognises(const char *path)
{
    return kind_of(path) != nullptr;
}

static size_t record_bytes(const struct kind *kind)
{
    return kind->label_bytes + (size_t)PIXELS * COLOURS;
}

static enum status open_file(const char *folder, struct data_set *set, enum part part, int f, size_t *records)
{
    struct cifar *cifar = set->state;
    struct data_file *file = &cifar->file[part][f];
    char *path = nullptr;
    const size_t record = record_bytes(cifar->kind);
    TRY(format_in(&set->memory, &path, "%s/%s", folder, cifar->kind->files[part][f]));
    const enum status status = set_open_file(set, path, file);
    if (status < 0)
        return fail(status, "%s: " CURE, status_message());
    if (file->length % record != 0)
        return fail(STATUS_FORMAT, "data %s: %llu bytes are not a multiple of the record size %zu: " CURE, path,
                    (unsigned long long)file->length, record);
    *records += (size_t)(file->length / record);
    cifar->until[part][f] = *records;
    return STATUS_OK;
}

/* Read `bytes` bytes of record `index`, starting at offset `from` within the record. */
static enum status read_record(const struct cifar *cifar, enum part part, size_t index, size_t from, uint8_t *to,
                               size_t bytes)
{
    int f = 0;
    while (index >= cifar->until[part][f])
        f++;
    size_t before = f > 0 ? cifar->until[part][f - 1] : 0;
    const uint64_t offset = (uint64_t)(index - before) * record_bytes(cifar->kind) + from;
    return data_file_read(&cifar->file[part][f], offset, to, bytes);
}

static enum status open_part(const char *folder, struct data_set *set, enum part part)
{
    struct cifar *cifar = set->state;
    size_t records = 0;
    for (int f = 0; cifar->kind->files[part][f] != nullptr; f++)
        TRY(open_file(folder, set, part, f, &records));
    TRY(set_labels(set, part, records));
    for (size_t i = 0; i < records; i++) {
        uint8_t label = 0;
        TRY(read_record(cifar, part, i, cifar->kind->label_bytes - 1, &label, 1));
        if (label >= cifar->kind->classes)
            return fail(STATUS_FORMAT,
                        "data %s: record %zu of the %s set has label %d, but there are only %d classes: " CURE, folder,
                        i, part_name(part), label, cifar->kind->classes);
        set->label[part][i] = label;
    }
    return STATUS_OK;
}

static enum status find_link_to_training(struct data_set *set)
{
    const struct cifar *cifar = set->state;
    const char *tested = cifar->file[PART_TEST][0].path;
    for (int f = 0; cifar->kind->files[PART_TRAIN][f] != nullptr; f++)
        if (file_is_same(tested, cifar->file[PART_TRAIN][f].path))
            return set_fault_same_file(set, tested, cifar->file[PART_TRAIN][f].path);
    return STATUS_OK;
}

static enum status cifar_open(const char *folder, struct data_set *set)
{
    struct cifar *cifar = nullptr;
    TRY(NEW_IN(&set->memory, cifar, 1));
    set->state = cifar;
    cifar->kind = kind_of(folder);
    if (cifar->kind == nullptr)
        return fail(STATUS_IO, "data %s: found neither data_batch_1.bin nor train.bin: " CURE, folder);
    TRY(open_part(folder, set, PART_TRAIN));
    if (!set->skips_test) {
        TRY(open_part(folder, set, PART_TEST));
        TRY(find_link_to_training(set));
    }
    set->height = SIDE;
    set->width = SIDE;
    set->channels = COLOURS;
    set->classes = cifar->kind->classes;
    TRY(set_class_names(set, folder, cifar->kind->names));
    if (set->classes != cifar->kind->classes)
        return fail(STATUS_FORMAT, "data %s/%s: found %d class names, expected %d: " CURE, folder, cifar->kind->names,
                    set->classes, cifar->kind->classes);
    return STATUS_OK;
}

static enum status cifar_pixels(const struct data_set *set, enum part part, size_t index, uint8_t *to)
{
    const struct cifar *cifar = set->state;
    uint8_t plane[PIXELS * COLOURS];
    TRY(read_record(cifar, part, index, cifar->kind->label_bytes, plane, sizeof plane));
    for (size_t p = 0; p < PIXELS; p++)
        for (size_t c = 0; c < COLOURS; c++)
            to[p * COLOURS + c] = plane[c * PIXELS + p];
    return STATUS_OK;
}

static void cifar_name(const struct data_set *, enum part part, size_t index, struct text *text)
{
    text_addf(text, "%s record %zu", part_name(part), index);
}

const struct reader reader_cifar = {
    .name = "cifar",
    .summary = "CIFAR-10 (data_batch_*.bin) or CIFAR-100 (train.bin, test.bin)",
    .photographs = true,
    .recognises = recognises,
    .open = cifar_open,
    .pixels = cifar_pixels,
    .name_of = cifar_name,
};
