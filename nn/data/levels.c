/* levels.c - see levels.h. */
#include "nn/data/levels.h"

#include <stdlib.h>
#include <string.h>

#include "base/rng.h"
#include "nn/data/faults.h"

enum {
    IMAGES = 64,
    OUTLIERS_ONE_IN = 50,  /* of an image's distinct values, at each end */
    DETAILED_VALUES = 32,  /* An image with so many distinct values shows something. */
    WIDE = DEEP_VALUES / 4 /* The high byte leaves such a range 64 levels. */
};
constexpr double MOST_PIXELS = 64e6; /* Large images end the sample early. */

/* The values of one image. */
struct extent {
    int low, high; /* without outliers */
    int distinct;
};

struct sample {
    struct extent image[IMAGES];
    int images;
};

/* Distinct values are counted, and not pixels. So hot pixels, a constant background and a marker in white are all
 * outliers, and a small bright object is not. */
static struct extent extent_of(const bool *occurs)
{
    struct extent extent = {};
    for (int value = 0; value < DEEP_VALUES; value++)
        extent.distinct += occurs[value];
    const int outliers = (extent.distinct + OUTLIERS_ONE_IN / 2) / OUTLIERS_ONE_IN;
    for (int value = 0, below = 0; value < DEEP_VALUES; value++) {
        if (occurs[value] && below == outliers)
            extent.low = value;
        if (occurs[value] && below == extent.distinct - 1 - outliers)
            extent.high = value;
        below += occurs[value];
    }
    return extent;
}

static void take_sample(const struct data_set *set, struct decoder *decoder, bool *occurs, struct sample *sample)
{
    const size_t count = set->count[PART_TRAIN];
    const uint64_t key = rng_key(0, "levels", 0, 0);
    struct bytes bytes = {};
    double pixels = 0;
    for (size_t k = 0; k < count && k < IMAGES && pixels < MOST_PIXELS; k++) {
        const size_t index = (size_t)rng_permute(key, count, k);
        int width = 0, height = 0;
        if (set_begin_image(set, PART_TRAIN, index, decoder, &bytes, &width, &height) < 0 || !decoder_is_deep(decoder))
            continue;
        pixels += (double)width * height;
        memset(occurs, 0, DEEP_VALUES * sizeof *occurs);
        if (decoder_mark_values(decoder, occurs) >= 0)
            sample->image[sample->images++] = extent_of(occurs);
    }
    free(bytes.data);
}

/* The margins leave room for the outliers, and for images outside of the sample. */
static struct levels levels_of(const struct sample *sample)
{
    int low = DEEP_VALUES - 1, high = 0;
    for (int k = 0; k < sample->images; k++) {
        low = sample->image[k].low < low ? sample->image[k].low : low;
        high = sample->image[k].high > high ? sample->image[k].high : high;
    }
    if (sample->images == 0 || high - low >= WIDE)
        return LEVELS_WHOLE;
    const int margin = (high - low) / 4 > UINT8_MAX / 4 ? (high - low) / 4 : UINT8_MAX / 4;
    return (struct levels){.black = low > margin ? low - margin : 0,
                           .white = high + margin < DEEP_VALUES ? high + margin : DEEP_VALUES - 1};
}

static enum status find_blank_images(struct data_set *set, const struct sample *sample)
{
    int blank = 0;
    for (int k = 0; k < sample->images; k++) {
        const struct extent *image = &sample->image[k];
        const int contrast = levels_apply(set->levels, image->high) - levels_apply(set->levels, image->low);
        blank += image->distinct >= DETAILED_VALUES && contrast <= 1;
    }
    if (2 * blank <= sample->images)
        return STATUS_OK;
    return set_fault(set, PART_TRAIN,
                     "the 16-bit images differ so much in brightness that %d of %d checked ones are blank in 8 bits: "
                     "scale each image to its own range",
                     blank, sample->images);
}

enum status set_choose_levels(struct data_set *set)
{
    struct sample sample = {};
    struct decoder *decoder = nullptr;
    bool *occurs = nullptr;
    enum status status = STATUS_OK;
    TRY(decoder_open(false, &decoder));
    TRY_TO(done, NEW(occurs, DEEP_VALUES));
    take_sample(set, decoder, occurs, &sample);
    set->levels = levels_of(&sample);
    if (!levels_are_whole(set->levels))
        text_addf(set_note(set), "16-bit values from %d to %d are scaled to 8 bits", set->levels.black,
                  set->levels.white);
    status = find_blank_images(set, &sample);
done:
    free(occurs);
    decoder_close(decoder);
    return status;
}
