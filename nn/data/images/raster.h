/* raster.h - the formats that decoder.c decodes whole: PNG (png.c) and WebP (webp.c). All functions are thread-safe.
 * They return STATUS_FORMAT for a damaged file, and also if the build lacks the library. */
#ifndef CHORALE_NN_DATA_RASTER_H
#define CHORALE_NN_DATA_RASTER_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"

struct raster {
    const uint8_t *bytes; /* the file */
    size_t length;
    int width, height;
};

/* With rgbx == NULL, check the header and set the width and height. Otherwise decode into `rgbx`, which has the shape
 * (height, width, 4). */
enum status raster_png(struct raster *raster, uint8_t *rgbx) MUST_CHECK;
enum status raster_webp(struct raster *raster, uint8_t *rgbx) MUST_CHECK;

#endif
