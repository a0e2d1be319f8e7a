/* webp.c - decodes WebP files with libwebp. */
#include "nn/data/images/raster.h"

#if defined(CHORALE_WEBP)

#include <errno.h>
#include <webp/decode.h>

constexpr uint64_t MOST_PIXELS = (uint64_t)1 << 28;

static enum status failure(VP8StatusCode code)
{
    if (code == VP8_STATUS_OUT_OF_MEMORY && errno == ENOMEM) /* libwebp 1.5 also returns it for damaged files. */
        return fail(STATUS_NO_MEMORY, "WebP: out of memory");
    return fail(STATUS_FORMAT, "WebP: the file is %s", code == VP8_STATUS_NOT_ENOUGH_DATA ? "truncated" : "damaged");
}

enum status raster_webp(struct raster *raster, uint8_t *rgbx)
{
    WebPDecoderConfig config;
    const uint8_t *size = raster->bytes + 4; /* the RIFF header counts the bytes after its first eight */
    if (!WebPInitDecoderConfig(&config))
        return fail(STATUS_UNAVAILABLE, "WebP: libwebp does not match its header; rebuild chorale");
    VP8StatusCode code = WebPGetFeatures(raster->bytes, raster->length, &config.input);
    if (code != VP8_STATUS_OK)
        return failure(code);
    if ((size[0] | (size_t)size[1] << 8 | (size_t)size[2] << 16 | (size_t)size[3] << 24) + 8 > raster->length)
        return failure(VP8_STATUS_NOT_ENOUGH_DATA);
    if (config.input.has_animation)
        return fail(STATUS_FORMAT, "WebP: animations are not supported");
    if ((uint64_t)config.input.width * (uint64_t)config.input.height > MOST_PIXELS)
        return fail(STATUS_FORMAT, "WebP: the image exceeds the limit of 2^28 pixels");
    raster->width = config.input.width;
    raster->height = config.input.height;
    if (rgbx == nullptr)
        return STATUS_OK;
    config.output.colorspace = MODE_RGBA;
    config.output.is_external_memory = 1;
    config.output.u.RGBA.rgba = rgbx;
    config.output.u.RGBA.stride = 4 * raster->width;
    config.output.u.RGBA.size = 4 * (size_t)raster->width * (size_t)raster->height;
    errno = 0;
    code = WebPDecode(raster->bytes, raster->length, &config);
    WebPFreeDecBuffer(&config.output);
    return code == VP8_STATUS_OK ? STATUS_OK : failure(code);
}

#else

enum status raster_webp(struct raster *, uint8_t *)
{
    return fail(STATUS_FORMAT, "WebP: built without libwebp; install libwebp-dev, rerun cmake, rebuild");
}

#endif
