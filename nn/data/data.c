/* data.c - opens a data set and turns its samples into network inputs. */
#include "nn/data/data.h"

#include <math.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "base/memory.h"
#include "base/rng.h"
#include "nn/data/faults.h"
#include "nn/data/holdout.h"
#include "nn/data/images/decoder.h"
#include "nn/data/images/jpeg.h"
#include "nn/data/images/view.h"
#include "nn/data/levels.h"
#include "nn/data/reader.h"
#include "nn/data/survey.h"

enum { CHANNELS = 3, SUBSTITUTES = 64 };
/* data_check() sees only a sample. A training that it has admitted stops only for far more undecodable images. */
constexpr int RUNNING_LENIENCE = 5;

/* The images of one part that could not be decoded. */
struct undecodable {
    atomic_bool *is; /* per sample; NULL unless the samples are image files */
    _Atomic size_t count;
};

struct data {
    struct data_set set;
    struct data_set whole; /* only with a holdout: the set of which `set` is a view */
    char *path;
    int size; /* side of the output images in pixels */
    bool augments;
    bool checked; /* see struct data_facts */
    bool encoded; /* samples are image files, which can be bad */
    bool decoded; /* samples pass through the decoder: image files, and packs of whole image files */
    struct normalisation normalisation;
    struct stored_images form;  /* its normalisation applies to the loaded bytes */
    float value[CHANNELS][256]; /* lookup table from an 8-bit pixel value to its normalised value */
    int planes;                 /* the channels to compute; the others are copies of the first */
    uint64_t class_hash, hash;
    const int32_t *test_labels; /* see data_set_test_labels(); may be NULL */
    size_t tests;               /* the number of test images in use */
    size_t *tested;             /* their indices in `set`; NULL if all are used */
    _Atomic size_t skipped;
    struct undecodable *undecodable; /* per part */
};

static int clamped(int value, int least, int most)
{
    return value < least ? least : value > most ? most : value;
}

/* ---- opening ---- */

/* A loaded byte b stands for the fraction offset + scale * b / 255 of the images' full range. */
struct byte_scale {
    float offset, scale;
};

static struct byte_scale byte_scale_of(const struct data *data)
{
    const struct levels levels = data->set.levels;
    const float full = DEEP_VALUES - 1;
    return (struct byte_scale){.offset = (float)levels.black / full,
                               .scale = (float)(levels.white - levels.black) / full};
}

/* Return the normalisation that gives the loaded bytes this one. */
static struct normalisation stretched(const struct data *data, struct normalisation normalisation)
{
    const struct byte_scale bytes = byte_scale_of(data);
    for (int c = 0; c < CHANNELS; c++) {
        normalisation.mean[c] = bytes.offset + bytes.scale * normalisation.mean[c];
        normalisation.deviation[c] *= bytes.scale;
    }
    return normalisation;
}

void data_set_normalisation(struct data *data, const struct normalisation *normalisation)
{
    static const struct normalisation grey = {{DATA_MEAN, DATA_MEAN, DATA_MEAN},
                                              {DATA_DEVIATION, DATA_DEVIATION, DATA_DEVIATION}};
    const struct normalisation own = stretched(data, data->set.channels == 1 ? grey : DATA_IMAGENET);
    const struct normalisation chosen = normalisation != nullptr ? *normalisation : own;
    const struct byte_scale bytes = byte_scale_of(data);
    data->normalisation = chosen;
    data->planes = data->form.channels;
    for (int c = 0; c < CHANNELS; c++) {
        data->form.mean[c] = (chosen.mean[c] - bytes.offset) / bytes.scale;
        data->form.deviation[c] = chosen.deviation[c] / bytes.scale;
        if (chosen.mean[c] != chosen.mean[0] || chosen.deviation[c] != chosen.deviation[0])
            data->planes = CHANNELS;
        for (int v = 0; v < 256; v++)
            data->value[c][v] = ((float)v / 255.0F - data->form.mean[c]) / data->form.deviation[c];
    }
}

void data_adapt_normalisation(struct data *data, const struct normalisation *normalisation)
{
    const bool is_too_wide = normalisation->deviation[0] > byte_scale_of(data).scale / 2;
    const struct normalisation adapted = is_too_wide ? stretched(data, *normalisation) : *normalisation;
    data_set_normalisation(data, &adapted);
}

struct normalisation data_normalisation(const struct data *data)
{
    return data->normalisation;
}

static uint64_t hash_classes(const struct data_set *set)
{
    uint64_t hash = hash_bytes(HASH_START, &set->classes, sizeof set->classes);
    for (int c = 0; set->class_name != nullptr && c < set->classes; c++)
        hash = hash_bytes(hash, set->class_name[c], strlen(set->class_name[c]) + 1);
    return hash;
}

static uint64_t hash_labels(uint64_t hash, const struct data_set *set)
{
    for (int part = 0; part < PARTS; part++) {
        hash = hash_bytes(hash, &set->count[part], sizeof set->count[part]);
        hash = hash_bytes(hash, set->label[part], set->count[part] * sizeof(int32_t));
    }
    return hash;
}

static enum status open_set(const struct data_request *request, struct data *data)
{
    struct data_set *set = request->holdout > 0 ? &data->whole : &data->set;
    const int size = request->image_size > 0 ? request->image_size : DATA_LEAST_USUAL_SIZE;
    *set = (struct data_set){.size = size, .seed = request->seed, .skips_test = request->holdout > 0};
    if (request->rules < 0 || request->rules > DATA_RULES_NEWEST)
        return fail(STATUS_USAGE, "data: unknown rules %d; this chorale has rules 1 to %d", request->rules,
                    DATA_RULES_NEWEST);
    set->rules = request->rules > 0 ? request->rules : DATA_RULES_NEWEST;
    TRY(reader_choose(&set->memory, request->path, &set->reader, &data->path));
    set->traits = (set->reader->photographs ? DATA_PHOTOGRAPHS : 0U) | (set->reader->repeats ? DATA_REPEATS : 0U) |
                  (set->reader->encoded != nullptr ? DATA_DECODED : 0U);
    TRY(set->reader->open(data->path, set));
    data->encoded = set->reader->encoded != nullptr;
    data->decoded = (set->traits & DATA_DECODED) != 0;
    TRY(set_check_classes(set, data->path));
    set->levels = LEVELS_WHOLE;
    if (data->encoded && set->rules > DATA_RULES_HIGH_BYTE)
        TRY(set_choose_levels(set));
    TRY(text_check(&set->notes));
    into_one_line(set->notes.data);
    TRY(set_find_faults(set));
    if (request->holdout > 0)
        TRY(holdout_open(set, request->holdout, &data->set));
    TRY(set_find_single_class(&data->set));
    if (!set->has_jpeg)
        return STATUS_OK;
    struct jpeg *jpeg = nullptr; /* fail early if the build has no JPEG support */
    enum status status = jpeg_open(&jpeg);
    jpeg_close(jpeg);
    return status;
}

/* Return the set as it was before a holdout divided it. */
static const struct data_set *whole_set(const struct data *data)
{
    return data->whole.reader != nullptr ? &data->whole : &data->set;
}

/* With a holdout, the survey still covers all training images, so that the holdout changes no default. */
static enum status survey_data(const struct data *data, struct survey *survey)
{
    return survey_images(whole_set(data), survey);
}

static enum status choose_size_and_augmentation(const struct data_request *request, struct data *data)
{
    const struct data_set *set = &data->set;
    const bool needs_default = request->image_size == 0 || request->augment == AUGMENT_USUAL;
    struct survey survey = {.colour_photographs = (set->traits & DATA_PHOTOGRAPHS) != 0 && set->channels != 1};
    if (needs_default && set->rules > DATA_RULES_UNCHECKED)
        TRY(survey_data(data, &survey));
    const int usual_size = clamped(survey.side, DATA_LEAST_USUAL_SIZE, DATA_MOST_USUAL_SIZE);
    data->size = request->image_size > 0 ? request->image_size : usual_size;
    data->augments = request->augment == AUGMENT_USUAL ? survey.colour_photographs : request->augment != AUGMENT_NONE;
    return STATUS_OK;
}

static enum status open_all(const struct data_request *request, struct data *data)
{
    struct data_set *set = &data->set;
    TRY(open_set(request, data));
    data->checked = !request->unchecked && set->rules > DATA_RULES_UNCHECKED;
    data->tests = set->count[PART_TEST];
    TRY(NEW_IN(&set->memory, data->undecodable, PARTS));
    for (enum part part = PART_TRAIN; data->encoded && part < PARTS; part++)
        TRY(NEW_IN(&set->memory, data->undecodable[part].is, set->count[part]));
    return choose_size_and_augmentation(request, data);
}

enum status data_open(const struct data_request *request, struct data **out)
{
    *out = nullptr;
    struct data *data = nullptr;
    TRY(NEW(data, 1));
    const enum status status = open_all(request, data);
    if (status < 0) {
        data_close(data);
        return status;
    }
    data->class_hash = hash_classes(&data->set);
    data->hash = hash_labels(data->class_hash, &data->set);
    data->form = (struct stored_images){.height = data->decoded ? data->size : data->set.height,
                                        .width = data->decoded ? data->size : data->set.width,
                                        .channels = data->decoded ? CHANNELS : data->set.channels};
    data_set_normalisation(data, nullptr);
    *out = data;
    return STATUS_OK;
}

void data_close(struct data *data)
{
    if (data == nullptr)
        return;
    set_release(&data->set);
    set_release(&data->whole);
    free(data);
}

size_t data_train_count(const struct data *data)
{
    return data->set.count[PART_TRAIN];
}

size_t data_test_count(const struct data *data)
{
    return data->tests;
}

enum status data_sample_tests(struct data *data, size_t count)
{
    if (count == 0 || count >= data->set.count[PART_TEST])
        return STATUS_OK;
    TRY(NEW_IN(&data->set.memory, data->tested, count));
    TRY(holdout_choose(&data->set, PART_TEST, count, data->tested));
    data->tests = count;
    return STATUS_OK;
}

int data_classes(const struct data *data)
{
    return data->set.classes;
}

int data_size(const struct data *data)
{
    return data->size;
}

enum status data_own_size(const struct data *data, int *side)
{
    struct survey survey;
    TRY(survey_data(data, &survey));
    *side = survey.side;
    return STATUS_OK;
}

void data_facts(const struct data *data, struct data_facts *facts)
{
    const struct data_set *set = &data->set;
    *facts = (struct data_facts){.format = set->reader->name,
                                 .path = data->path,
                                 .augment = data->augments ? "crop-flip" : "none",
                                 .notes = text_string(&set->notes),
                                 .labels = set->label[PART_TRAIN],
                                 .class_name = set->class_name,
                                 .class_hash = data->class_hash,
                                 .hash = data->hash,
                                 .repeats = (set->traits & DATA_REPEATS) != 0,
                                 .traits = set->traits,
                                 .skipped = atomic_load(&data->skipped),
                                 .all_tests = set->count[PART_TEST],
                                 .has_files = data->encoded,
                                 .is_stretched = !levels_are_whole(set->levels),
                                 .checked = data->checked,
                                 .checks_leaks = data->checked && set->rules > DATA_RULES_HIGH_BYTE,
                                 .train_fault = set->fault[PART_TRAIN],
                                 .test_fault = set->fault[PART_TEST],
                                 .unused_split = set->unused_split};
}

/* ---- contents ---- */

static uint64_t hash_lengths(uint64_t hash, const struct data_set *set, enum part part)
{
    for (size_t i = 0; set->reader->length != nullptr && i < set->count[part]; i++) {
        const uint64_t length = set->reader->length(set, part, i);
        hash = hash_bytes(hash, &length, sizeof length);
    }
    return hash;
}

/* Read an image file, or the raw pixels. */
static enum status read_stored(const struct data_set *set, enum part part, size_t index, struct bytes *bytes)
{
    if (set->reader->encoded != nullptr)
        return set->reader->encoded(set, part, index, bytes);
    TRY(bytes_reserve(bytes, (size_t)set->height * (size_t)set->width * (size_t)set->channels));
    return set->reader->pixels(set, part, index, bytes->data);
}

static uint64_t hash_sample(uint64_t hash, const struct data_set *set, enum part part, size_t index,
                            struct bytes *bytes)
{
    const size_t length = read_stored(set, part, index, bytes) < 0 ? 0 : bytes->length;
    const uint64_t words[] = {index, length, hash_quick(bytes->data, length)};
    return hash_bytes(hash, words, sizeof words);
}

static enum status hash_part(const struct data_set *set, enum part part, uint64_t *hash)
{
    constexpr int SAMPLES = 64;
    const size_t count = set->count[part];
    const uint64_t key = rng_key(0, "contents", 0, 0);
    struct bytes bytes = {.data = nullptr};
    TRY(bytes_reserve(&bytes, 1));
    *hash = hash_lengths(*hash, set, part);
    for (size_t k = 0; k < count && k < SAMPLES; k++)
        *hash = hash_sample(*hash, set, part, (size_t)rng_permute(key, count, k), &bytes);
    free(bytes.data);
    return STATUS_OK;
}

enum status data_contents(const struct data *data, uint64_t *hash)
{
    *hash = HASH_START;
    TRY(hash_part(&data->set, PART_TRAIN, hash));
    return hash_part(&data->set, PART_TEST, hash);
}

enum status data_training_set(const struct data *data, struct training_set *training_set)
{
    const struct data_set *whole = whole_set(data);
    const size_t count = whole->count[PART_TRAIN];
    training_set->holdout = count - data->set.count[PART_TRAIN];
    training_set->hash = hash_bytes(HASH_START, whole->label[PART_TRAIN], count * sizeof(int32_t));
    return hash_part(whole, PART_TRAIN, &training_set->hash);
}

/* ---- resizing ---- */

/* Bilinear interpolation along one axis: output pixel o = (1 - weight[o]) * in[low[o]] + weight[o] * in[high[o]]. */
struct axis {
    int *low, *high;
    float *weight;
};

struct data_scratch {
    const struct data *data;
    struct decoder *decoder;
    bool whole; /* see data_square_is_whole() */
    struct region memory;
    struct bytes bytes;
    struct axis vertical, horizontal; /* cached interpolation weights for resizing `box` */
    struct image_box box;             /* the most recently resized crop; initially zero */
};

static enum status make_axis(struct region *memory, int out, struct axis *axis)
{
    TRY(NEW_IN(memory, axis->low, (size_t)out));
    TRY(NEW_IN(memory, axis->high, (size_t)out));
    return NEW_IN(memory, axis->weight, (size_t)out);
}

/* Compute the bilinear weights that resize the range [begin, begin + extent) of one axis to `out` pixels. The source
 * axis has `in` pixels. nn/cuda/element.h does the same on the GPU. */
static void map_axis(const struct axis *axis, int out, float begin, float extent, int in)
{
    const float scale = extent / (float)out, from = floorf(begin);
    const int first = clamped((int)from, 0, in - 1), last = clamped((int)ceilf(begin + extent) - 1, first, in - 1);
    for (int o = 0; o < out; o++) {
        float source = fmaxf(scale * ((float)o + 0.5F) - 0.5F, 0.0F) + (begin - from);
        int low = first + (int)source < last ? first + (int)source : last;
        axis->low[o] = low;
        axis->high[o] = low + 1 <= last ? low + 1 : low;
        axis->weight[o] = source - (float)(low - first);
    }
}

static bool same_crop(const struct image_box *a, const struct image_box *b)
{
    return a->left == b->left && a->top == b->top && a->width == b->width && a->height == b->height;
}

/* Resize and normalise one channel of a stored image. */
static void resize_channel(const struct data_scratch *scratch, const struct stored_images *form, const uint8_t *bytes,
                           int channel, bool flip, float *to)
{
    const struct axis *vertical = &scratch->vertical, *horizontal = &scratch->horizontal;
    const size_t size = (size_t)scratch->data->size, step = (size_t)form->channels;
    const size_t row = (size_t)form->width * step;
    const float *value = scratch->data->value[channel];
    const uint8_t *image = bytes + (form->channels == 1 ? 0 : channel);
    for (size_t y = 0; y < size; y++) {
        const uint8_t *upper = image + (size_t)vertical->low[y] * row;
        const uint8_t *lower = image + (size_t)vertical->high[y] * row;
        float down = vertical->weight[y], up = 1.0F - down;
        for (size_t x = 0; x < size; x++) {
            size_t west = (size_t)horizontal->low[x] * step, east = (size_t)horizontal->high[x] * step;
            float right = horizontal->weight[x], left = 1.0F - right;
            to[y * size + (flip ? size - 1 - x : x)] = up * (left * value[upper[west]] + right * value[upper[east]]) +
                                                       down * (left * value[lower[west]] + right * value[lower[east]]);
        }
    }
}

/* Normalise one channel that needs no resizing. */
static void copy_channel(const struct data *data, const struct stored_images *form, const uint8_t *bytes, int channel,
                         bool flip, float *to)
{
    const size_t size = (size_t)data->size, step = (size_t)form->channels;
    const float *value = data->value[channel];
    const uint8_t *image = bytes + (form->channels == 1 ? 0 : channel);
    for (size_t y = 0; y < size; y++, image += size * step, to += size)
        for (size_t x = 0; x < size; x++)
            to[flip ? size - 1 - x : x] = value[image[x * step]];
}

void data_canonical(const struct data *data, struct data_scratch *scratch, const uint8_t *bytes,
                    const struct image_box *box, float *image)
{
    const struct stored_images form = data->form;
    const size_t plane = (size_t)data->size * (size_t)data->size;
    const struct image_box all = {.width = (float)form.width, .height = (float)form.height};
    const bool copies = same_crop(box, &all) && form.width == data->size && form.height == data->size;
    if (!copies && !same_crop(box, &scratch->box)) {
        map_axis(&scratch->vertical, data->size, box->top, box->height, form.height);
        map_axis(&scratch->horizontal, data->size, box->left, box->width, form.width);
        scratch->box = *box;
    }
    for (int channel = 0; channel < data->planes; channel++) {
        float *to = image + (size_t)channel * plane;
        if (copies)
            copy_channel(data, &form, bytes, channel, box->flip, to);
        else
            resize_channel(scratch, &form, bytes, channel, box->flip, to);
    }
    for (int channel = data->planes; channel < CHANNELS; channel++)
        memcpy(image + (size_t)channel * plane, image, plane * sizeof(float));
}

/* ---- one image ---- */

void data_form(const struct data *data, struct stored_images *form)
{
    *form = data->form;
}

enum status data_scratch_open(const struct data *data, struct data_scratch **out)
{
    struct data_scratch *scratch = nullptr;
    *out = nullptr;
    TRY(NEW(scratch, 1));
    enum status status = STATUS_OK;
    scratch->data = data;
    TRY_TO(failed, make_axis(&scratch->memory, data->size, &scratch->vertical));
    TRY_TO(failed, make_axis(&scratch->memory, data->size, &scratch->horizontal));
    if (data->decoded) {
        TRY_TO(failed, decoder_open(data->set.rules <= DATA_RULES_JPEG, &scratch->decoder));
        decoder_set_levels(scratch->decoder, data->set.levels);
    }
    *out = scratch;
    return STATUS_OK;
failed:
    data_scratch_close(scratch);
    return status;
}

void data_scratch_close(struct data_scratch *scratch)
{
    if (scratch == nullptr)
        return;
    region_release(&scratch->memory);
    decoder_close(scratch->decoder);
    free(scratch->bytes.data);
    free(scratch);
}

static struct view view_of(const struct data *data, enum part part, uint64_t epoch, size_t index, int width, int height)
{
    if (part == PART_TRAIN && data->augments)
        return view_random(width, height, data->size, data->set.seed, epoch, index);
    if ((data->set.traits & DATA_PHOTOGRAPHS) != 0)
        return view_middle(width, height, data->size);
    return view_whole(width, height, data->size);
}

static enum status begin_image(struct data_scratch *scratch, enum part part, size_t index, int *width, int *height)
{
    return set_begin_image(&scratch->data->set, part, index, scratch->decoder, &scratch->bytes, width, height);
}

/* Load one image and its label. Returns STATUS_FORMAT if the image can't be decoded. */
static enum status load_image(const struct data *data, struct data_scratch *scratch, enum part part, uint64_t epoch,
                              size_t index, const struct data_image *to)
{
    const struct data_set *set = &data->set;
    int width = set->width, height = set->height;
    *to->label = set->label[part][index];
    if (data->decoded)
        TRY(begin_image(scratch, part, index, &width, &height));
    const struct view view = view_of(data, part, epoch, index, width, height);
    if (!data->decoded) {
        *to->box = view_box(&view);
        return set->reader->pixels(set, part, index, to->bytes);
    }
    *to->box = (struct image_box){.width = (float)data->size, .height = (float)data->size, .flip = view.flip};
    return decoder_view(scratch->decoder, &view, part == PART_TRAIN, to->bytes);
}

static enum part part_of(bool test)
{
    return test ? PART_TEST : PART_TRAIN;
}

/* Convert the callers' index of an image to that in data->set. */
static size_t index_in_set(const struct data *data, bool test, size_t index)
{
    return test && data->tested != nullptr ? data->tested[index] : index;
}

static void mark_undecodable(const struct data *data, enum part part, size_t index)
{
    struct undecodable *undecodable = &data->undecodable[part];
    if (!atomic_exchange(&undecodable->is[index], true))
        atomic_fetch_add(&undecodable->count, 1);
}

bool data_is_undecodable(const struct data *data, bool test, size_t index)
{
    return data->encoded && atomic_load(&data->undecodable[part_of(test)].is[index_in_set(data, test, index)]);
}

/* Record that an image is left out. Fail if `lenience` times the tolerated number is exceeded. */
static enum status skip_image(const struct data *data, enum part part, size_t index, size_t lenience)
{
    atomic_fetch_add(&((struct data *)(uintptr_t)data)->skipped, 1); /* casts away const for this counter only */
    mark_undecodable(data, part, index);
    const size_t bad = atomic_load(&data->undecodable[part].count), all = data->set.count[part];
    if (!data->checked || bad <= lenience * images_tolerated(all))
        return STATUS_OK;
    return fail(STATUS_REFUSED, "data %s: at least %zu of %zu %s images can't be decoded: " DATA_REPAIR, data->path,
                bad, all, part_name(part));
}

enum status data_train_image(const struct data *data, struct data_scratch *scratch, const struct data_order *order,
                             uint64_t step, int rank, int i, const struct data_image *to)
{
    const struct data_cursor at = data_order_cursor(order, step);
    const uint64_t epoch = at.epoch;
    const size_t wanted = data_order_sample(order, epoch, at.batch, rank, i);
    size_t index = wanted;
    for (int attempt = 0; attempt < SUBSTITUTES; attempt++) {
        enum status status = load_image(data, scratch, PART_TRAIN, epoch, index, to);
        if (status != STATUS_FORMAT || !data->encoded)
            return status;
        TRY(skip_image(data, PART_TRAIN, index, RUNNING_LENIENCE));
        index = data_order_substitute(order, epoch, rank, wanted, attempt);
    }
    return fail_context(STATUS_FORMAT, "data %s: %d images in a row can't be decoded; chorale data inspect lists them",
                        data->path, SUBSTITUTES);
}

void data_set_test_labels(struct data *data, const int32_t *labels)
{
    data->test_labels = labels;
}

enum status data_test_image(const struct data *data, struct data_scratch *scratch, size_t index,
                            const struct data_image *to)
{
    index = index_in_set(data, true, index);
    enum status status = load_image(data, scratch, PART_TEST, 0, index, to);
    if (status == STATUS_OK && data->test_labels != nullptr)
        *to->label = data->test_labels[*to->label];
    if (status != STATUS_FORMAT || !data->encoded)
        return status;
    *to->label = -1;
    return skip_image(data, PART_TEST, index, RUNNING_LENIENCE);
}

int32_t data_label(const struct data *data, bool test, size_t index)
{
    return data->set.label[part_of(test)][index_in_set(data, test, index)];
}

void data_name(const struct data *data, bool test, size_t index, struct text *text)
{
    data->set.reader->name_of(&data->set, part_of(test), index_in_set(data, test, index), text);
}

enum status data_check_image(const struct data *data, struct data_scratch *scratch, bool test, size_t index,
                             bool decode, int *width, int *height)
{
    *width = data->set.width;
    *height = data->set.height;
    if (!data->encoded)
        return STATUS_OK;
    index = index_in_set(data, test, index);
    enum status status = begin_image(scratch, part_of(test), index, width, height);
    if (status >= 0 && decode) {
        uint8_t rgb[3]; /* Only decoding errors matter here, so one output pixel is enough. */
        const struct view view = view_whole(*width, *height, 1);
        status = decoder_view(scratch->decoder, &view, true, rgb);
    }
    if (status == STATUS_FORMAT)
        mark_undecodable(data, part_of(test), index);
    return status;
}

enum status data_hash_image(const struct data *data, struct data_scratch *scratch, bool test, size_t index,
                            uint64_t *hash, size_t *bytes)
{
    TRY(read_stored(&data->set, part_of(test), index_in_set(data, test, index), &scratch->bytes));
    *bytes = scratch->bytes.length;
    *hash = hash_quick(scratch->bytes.data, scratch->bytes.length);
    return STATUS_OK;
}

enum status data_square(const struct data *data, struct data_scratch *scratch, bool test, size_t index, uint8_t *bytes,
                        int32_t *label)
{
    const enum part part = part_of(test);
    int width = 0, height = 0;
    index = index_in_set(data, test, index);
    *label = data->set.label[part][index];
    scratch->whole = true;
    if (!data->decoded)
        return data->set.reader->pixels(&data->set, part, index, bytes);
    enum status status = begin_image(scratch, part, index, &width, &height);
    if (status >= 0) {
        scratch->whole = width == data->size && height == data->size;
        struct view view = view_square(width, height, data->size);
        status = decoder_view(scratch->decoder, &view, false, bytes);
    }
    if (status == STATUS_FORMAT && data->encoded) {
        *label = -1;
        return skip_image(data, part, index, 1);
    }
    return status;
}

bool data_square_is_whole(const struct data_scratch *scratch)
{
    return scratch->whole;
}
