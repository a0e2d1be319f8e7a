/* decoder.c - chooses an image's format, and resizes the formats that are decoded whole. */
#include "nn/data/images/decoder.h"

#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "nn/data/images/jpeg.h"
#include "nn/data/images/raster.h"
#include "nn/data/images/resample.h"

constexpr int LANES = 4;

struct decoder {
    bool only_jpeg;
    struct levels levels;
    struct jpeg *jpeg;                                           /* created for the first JPEG file */
    enum status (*decode)(struct raster *raster, uint8_t *rgbx); /* of the current image; NULL for JPEG */
    struct raster raster;
    uint8_t *rgbx;
    size_t capacity;
    struct resample resample;
};

bool decoder_has(enum image_kind kind)
{
    static const bool has[IMAGE_KINDS + 1] = {
#if defined(CHORALE_JPEG)
        [IMAGE_JPEG] = true,
#endif
#if defined(CHORALE_PNG)
        [IMAGE_PNG] = true,
#endif
#if defined(CHORALE_WEBP)
        [IMAGE_WEBP] = true,
#endif
        [IMAGE_KINDS] = false
    };
    return has[kind];
}

enum status decoder_open(bool only_jpeg, struct decoder **decoder)
{
    TRY(NEW(*decoder, 1));
    (*decoder)->only_jpeg = only_jpeg;
    (*decoder)->levels = LEVELS_WHOLE;
    return STATUS_OK;
}

void decoder_set_levels(struct decoder *decoder, struct levels levels)
{
    decoder->levels = levels;
}

void decoder_close(struct decoder *decoder)
{
    if (decoder == nullptr)
        return;
    jpeg_close(decoder->jpeg);
    region_release(&decoder->resample.memory);
    free(decoder->rgbx);
    free(decoder);
}

enum status decoder_begin(struct decoder *decoder, const uint8_t *bytes, size_t length, int *width, int *height)
{
    const bool others = !decoder->only_jpeg && length >= 12;
    decoder->decode = nullptr;
    if (others && memcmp(bytes, "\x89PNG", 4) == 0)
        decoder->decode = raster_png;
    if (others && memcmp(bytes, "RIFF", 4) == 0 && memcmp(bytes + 8, "WEBP", 4) == 0)
        decoder->decode = raster_webp;
    if (decoder->decode != nullptr) {
        decoder->raster = (struct raster){.bytes = bytes, .length = length, .levels = decoder->levels};
        TRY(decoder->decode(&decoder->raster, nullptr));
        *width = decoder->raster.width;
        *height = decoder->raster.height;
        return STATUS_OK;
    }
    if (decoder->jpeg == nullptr)
        TRY(jpeg_open(&decoder->jpeg));
    const enum status status = jpeg_begin(decoder->jpeg, bytes, length, width, height);
    if (status == STATUS_FORMAT && !decoder->only_jpeg && (length < 2 || bytes[0] != 0xff || bytes[1] != 0xd8))
        return fail(status, "%s; the other formats that are read are PNG and WebP", status_message());
    return status;
}

static enum status raster_raw(struct raster *raster, uint8_t *rgbx)
{
    for (size_t p = 0; p < (size_t)raster->width * (size_t)raster->height; p++) {
        memcpy(rgbx + p * LANES, raster->bytes + p * 3, 3);
        rgbx[p * LANES + 3] = 0xff;
    }
    return STATUS_OK;
}

void decoder_begin_raw(struct decoder *decoder, const uint8_t *rgb, int width, int height)
{
    decoder->decode = raster_raw;
    decoder->raster = (struct raster){.bytes = rgb, .width = width, .height = height};
}

static enum status decode_whole(struct decoder *decoder)
{
    TRY(GROW(decoder->rgbx, decoder->capacity, (size_t)decoder->raster.width * (size_t)decoder->raster.height * LANES));
    return decoder->decode(&decoder->raster, decoder->rgbx);
}

bool decoder_is_deep(const struct decoder *decoder)
{
    return decoder->decode != nullptr && decoder->raster.is_deep;
}

enum status decoder_mark_values(struct decoder *decoder, bool *occurs)
{
    decoder->raster.occurs = occurs;
    return decode_whole(decoder);
}

static struct resample_axis axis_of(int begin, int extent, int out, int from, int size)
{
    return (struct resample_axis){.begin = begin,
                                  .extent = extent,
                                  .first = begin,
                                  .end = begin + extent,
                                  .out = out,
                                  .from = from,
                                  .size = size};
}

enum status decoder_view(struct decoder *decoder, const struct view *view, bool reduced, uint8_t *rgb)
{
    if (decoder->decode == nullptr)
        return jpeg_view(decoder->jpeg, view, reduced, rgb);
    struct resample *resample = &decoder->resample;
    const size_t row = (size_t)decoder->raster.width * LANES;
    const struct resample_axis across = axis_of(view->left, view->width, view->out_width, view->x, view->size);
    const struct resample_axis down = axis_of(view->top, view->height, view->out_height, view->y, view->size);
    TRY(decode_whole(decoder));
    TRY(resample_begin(resample, &across, &down));
    for (int y = resample->down.begin; y < resample->down.end; y++)
        resample_row(resample, decoder->rgbx + (size_t)y * row + (size_t)resample->across.begin * LANES, rgb);
    return STATUS_OK;
}
