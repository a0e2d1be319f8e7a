/* decoder.h - decodes a crop (view.h) of a JPEG, PNG or WebP file to RGB. The content selects the format, not the name.
 *
 * The result equals Pillow's convert("RGB") and resize: alpha is dropped, and gamma and colour profiles are ignored.
 * One case deviates: 16-bit PNG is scaled by decoder_set_levels(), where Pillow clips grey values. Damaged files,
 * animated WebP and images above 2^28 pixels return STATUS_FORMAT. The decoder stays usable after such an error. It is
 * not thread-safe. */
#ifndef CHORALE_NN_DATA_DECODER_H
#define CHORALE_NN_DATA_DECODER_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"
#include "nn/data/images/raster.h"
#include "nn/data/images/view.h"

/* Tar indexes store these numbers. */
enum image_kind { IMAGE_JPEG = 0, IMAGE_PNG = 1, IMAGE_WEBP = 2, IMAGE_KINDS };

struct decoder;

/* False if the build lacks the library for this kind. */
bool decoder_has(enum image_kind kind);
/* With `only_jpeg`, PNG and WebP files count as bad images. */
enum status decoder_open(bool only_jpeg, struct decoder **decoder);
void decoder_close(struct decoder *decoder); /* accepts NULL */
/* Applies to the images that begin later. The default is LEVELS_WHOLE. */
void decoder_set_levels(struct decoder *decoder, struct levels levels);
/* Read the header. `bytes` must stay valid until decoder_view() returns. */
enum status decoder_begin(struct decoder *decoder, const uint8_t *bytes, size_t length, int *width, int *height);
/* Like decoder_begin(), for raw pixels of shape (height, width, 3). */
void decoder_begin_raw(struct decoder *decoder, const uint8_t *rgb, int width, int height);
bool decoder_is_deep(const struct decoder *decoder); /* The image that has begun has 16 bits per value. */
/* Decode such an image, only to set occurs[v] for each of its values v. The array has DEEP_VALUES elements. */
enum status decoder_mark_values(struct decoder *decoder, bool *occurs);
/* Decode `view` into `rgb`, of shape (view->size, view->size, 3). view->flip is ignored. For `reduced` see jpeg.h. */
enum status decoder_view(struct decoder *decoder, const struct view *view, bool reduced, uint8_t *rgb);

#endif
