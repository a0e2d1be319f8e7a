/* jpeg.h - decodes a crop (view.h) of a JPEG file to RGB with libjpeg-turbo, bit-identical to Pillow.
 *
 * Only the rows and columns of the view are decoded, then resized (nn/data/images/resample.h). With `reduced`, large crops are
 * first scaled to 1/2, 1/4 or 1/8 in the DCT. That is inexact, but faster and good enough for training.
 *
 * Grey, RGB, YCbCr, CMYK and YCCK are converted. Other formats and truncated or damaged files return STATUS_FORMAT. So
 * do images above 2^28 pixels, 100 scans or 1 GiB of coefficients. The decoder stays usable after such an error.
 *
 * A decoder is not thread-safe. */
#ifndef CHORALE_NN_DATA_JPEG_H
#define CHORALE_NN_DATA_JPEG_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"
#include "nn/data/images/view.h"

struct jpeg;

/* Create a decoder. Returns STATUS_UNAVAILABLE if the build lacks libjpeg-turbo. */
enum status jpeg_open(struct jpeg **jpeg);
void jpeg_close(struct jpeg *jpeg); /* accepts NULL */
/* Read the header. `bytes` must stay valid until jpeg_view() returns. */
enum status jpeg_begin(struct jpeg *jpeg, const uint8_t *bytes, size_t length, int *width, int *height);
/* Decode the crop `view` into `rgb`, an array of shape (view->size, view->size, 3). view->flip is ignored. */
enum status jpeg_view(struct jpeg *jpeg, const struct view *view, bool reduced, uint8_t *rgb);

#endif
