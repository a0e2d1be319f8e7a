/* synthetic.c - random images and labels for benchmarks without file I/O. The set has as many samples and classes as
 * ImageNet. All samples share a small pool of images, generated from the seed. */
#include <string.h>

#include "base/rng.h"
#include "nn/data/reader.h"

enum { POOL = 32, CLASSES = 1000, IMAGES = 1281167, COLOURS = 3 };

static size_t image_bytes(const struct data_set *set)
{
    return (size_t)set->height * (size_t)set->width * COLOURS;
}

static enum status synthetic_open(const char *, struct data_set *set)
{
    set->height = set->width = set->size;
    set->channels = COLOURS;
    set->classes = CLASSES;
    uint8_t *to = nullptr;
    TRY(NEW_IN(&set->memory, to, POOL * image_bytes(set)));
    TRY(set_labels(set, PART_TRAIN, IMAGES));
    TRY(set_labels(set, PART_TEST, 0));
    uint64_t pixels = rng_key(set->seed, "synthetic pixels", 0, 0),
             labels = rng_key(set->seed, "synthetic labels", 0, 0);
    set->state = to;
    for (size_t i = 0; i < POOL * image_bytes(set); i += 8) {
        uint64_t word = rng_u64(pixels, i / 8);
        size_t left = POOL * image_bytes(set) - i;
        memcpy(to + i, &word, left < 8 ? left : 8);
    }
    for (size_t i = 0; i < IMAGES; i++)
        set->label[PART_TRAIN][i] = (int32_t)rng_below(labels, i, CLASSES);
    return STATUS_OK;
}

static enum status synthetic_pixels(const struct data_set *set, enum part, size_t index, uint8_t *to)
{
    memcpy(to, (const uint8_t *)set->state + index % POOL * image_bytes(set), image_bytes(set));
    return STATUS_OK;
}

static void synthetic_name(const struct data_set *, enum part, size_t index, struct text *text)
{
    text_addf(text, "synthetic image %zu", index);
}

const struct reader reader_synthetic = {
    .name = "synthetic",
    .summary = "random images generated from the seed; --data=synthetic",
    .repeats = true,
    .open = synthetic_open,
    .pixels = synthetic_pixels,
    .name_of = synthetic_name,
};
