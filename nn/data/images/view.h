/* view.h - a view describes how an image is cropped and resized. All functions are pure. */
#ifndef CHORALE_NN_DATA_VIEW_H
#define CHORALE_NN_DATA_VIEW_H

#include <stdint.h>

#include "nn/data/images/batch.h"

/* The rectangle (left, top, width, height) is scaled to out_width x out_height. Then a square with side `size` is cut
 * from the scaled image at (x, y). */
struct view {
    int left, top, width, height;
    int out_width, out_height, x, y, size;
    bool flip;
};

/* The training crop: torchvision's RandomResizedCrop and RandomHorizontalFlip with their default parameters. The random
 * numbers depend only on seed, epoch and sample. */
struct view view_random(int width, int height, int size, uint64_t seed, uint64_t epoch, uint64_t sample);
/* The evaluation crop: torchvision's Resize(size * 256 / 224), then CenterCrop(size). Small images, whose shorter side
 * is at most `size`, get Resize(size) and CenterCrop(size). */
struct view view_middle(int width, int height, int size);
/* The largest centred square. */
struct view view_square(int width, int height, int size);
/* The whole image, ignoring its aspect ratio. */
struct view view_whole(int width, int height, int size);
/* Return the rectangle of the original image that the view shows. */
struct image_box view_box(const struct view *view);

#endif
