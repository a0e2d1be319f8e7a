/* survey.c - see survey.h. */
#include "nn/data/survey.h"

#include <stdlib.h>
#include <string.h>

#include "base/rng.h"
#include "nn/data/data.h"

enum { IMAGES = 31, THUMBNAIL_SIDE = 32, CHANNELS = 3 };

/* An image that is scaled down to a small square. */
struct thumbnail {
    int side;
    uint8_t rgb[THUMBNAIL_SIDE * THUMBNAIL_SIDE * CHANNELS];
};

/* Lossy formats can move the channels of a grey pixel apart by one level. */
static bool is_coloured(const uint8_t *pixel)
{
    return abs(pixel[0] - pixel[1]) > 1 || abs(pixel[1] - pixel[2]) > 1 || abs(pixel[0] - pixel[2]) > 1;
}

/* Drawings, charts and text consist mostly of areas of one exact colour. A camera leaves few such areas. */
static bool is_colour_photograph(const struct thumbnail *thumbnail)
{
    const int pixels = thumbnail->side * thumbnail->side;
    int coloured = 0;
    int repeated = 0;
    for (int p = 1; p < pixels; p++) {
        const uint8_t *pixel = thumbnail->rgb + (size_t)p * CHANNELS;
        coloured += is_coloured(pixel);
        repeated += memcmp(pixel, pixel - CHANNELS, CHANNELS) == 0;
    }
    const bool is_grey = coloured < pixels / 8;
    const bool is_drawing = repeated >= pixels / 2;
    return !is_grey && !is_drawing;
}

static enum status read_thumbnail(const struct data_set *set, size_t index, struct decoder *decoder,
                                  struct bytes *bytes, int *shorter_side, struct thumbnail *thumbnail)
{
    int width = 0, height = 0;
    TRY(set_begin_image(set, PART_TRAIN, index, decoder, bytes, &width, &height));
    *shorter_side = width < height ? width : height;
    thumbnail->side = *shorter_side < THUMBNAIL_SIDE ? *shorter_side : THUMBNAIL_SIDE;
    const struct view view = view_whole(width, height, thumbnail->side);
    return decoder_view(decoder, &view, true, thumbnail->rgb);
}

static int by_value(const void *a, const void *b)
{
    return *(const int *)a - *(const int *)b;
}

static void survey_sample(const struct data_set *set, struct decoder *decoder, struct survey *survey)
{
    const size_t count = set->count[PART_TRAIN];
    const uint64_t key = rng_key(0, "survey", 0, 0);
    struct bytes bytes = {.data = nullptr};
    int sides[IMAGES] = {};
    size_t seen = 0;
    size_t photographs = 0;
    for (size_t k = 0; k < count && k < IMAGES; k++) {
        struct thumbnail thumbnail;
        if (read_thumbnail(set, (size_t)rng_permute(key, count, k), decoder, &bytes, &sides[seen], &thumbnail) < 0)
            continue;
        photographs += is_colour_photograph(&thumbnail);
        seen++;
    }
    free(bytes.data);
    qsort(sides, seen, sizeof *sides, by_value);
    survey->side = seen > 0 ? sides[seen / 2] : 0;
    survey->colour_photographs = 2 * photographs > seen;
}

enum status survey_images(const struct data_set *set, struct survey *survey)
{
    struct decoder *decoder = nullptr;
    *survey = (struct survey){.side = set->width < set->height ? set->width : set->height};
    if ((set->traits & DATA_PHOTOGRAPHS) == 0 || set->channels == 1)
        return STATUS_OK;
    TRY(decoder_open(false, &decoder));
    decoder_set_levels(decoder, set->levels);
    survey_sample(set, decoder, survey);
    decoder_close(decoder);
    return STATUS_OK;
}
