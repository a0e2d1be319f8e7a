/* raster.h - the formats that decoder.c decodes whole: PNG (png.c) and WebP (webp.c). All functions are thread-safe.
 * They return STATUS_FORMAT for a damaged file, and also if the build lacks the library. */
#ifndef CHORALE_NN_DATA_RASTER_H
#define CHORALE_NN_DATA_RASTER_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"

constexpr int DEEP_VALUES = 1 << 16;

/* The 16-bit values that become 0 and 255. Values beyond them are clipped. */
struct levels {
    int black, white;
};
#define LEVELS_WHOLE ((struct levels){.black = 0, .white = DEEP_VALUES - 1}) /* keeps the high byte */

static inline bool levels_are_whole(struct levels levels)
{
    return levels.black == 0 && levels.white == DEEP_VALUES - 1;
}

static inline uint8_t levels_apply(struct levels levels, int value)
{
    const int clipped = value < levels.black ? levels.black : value > levels.white ? levels.white : value;
    return (uint8_t)((clipped - levels.black) * (UINT8_MAX + 1) / (levels.white - levels.black + 1));
}

struct raster {
    const uint8_t *bytes; /* the file */
    size_t length;
    struct levels levels;
    bool *occurs; /* if not NULL, decoding sets the element of each 16-bit value, of DEEP_VALUES */
    int width, height;
    bool is_deep; /* the file has 16 bits per value */
};

/* With rgbx == NULL, check the header and set `width`, `height` and `is_deep`. Otherwise decode into `rgbx`, which has
 * the shape (height, width, 4). */
enum status raster_png(struct raster *raster, uint8_t *rgbx);
enum status raster_webp(struct raster *raster, uint8_t *rgbx);

#endif
