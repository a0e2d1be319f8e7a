/* batch.h - the images and labels of one step, passed from the loader to a backend. */
#ifndef CHORALE_NN_BATCH_H
#define CHORALE_NN_BATCH_H

#include <stdint.h>

/* A crop rectangle, in pixels of the stored image. The crop is resized to the model's input size. */
struct image_box {
    float left, top, width, height;
    bool flip; /* mirror horizontally */
};

/* Raw images that still need bilinear resizing and normalisation (nn/data/data.h). */
struct stored_images {
    const uint8_t *bytes;        /* shape (count, height, width, channels) */
    int height, width, channels; /* `channels` is 3, or 1 for grey, which is later replicated to 3 */
    const struct image_box *box; /* one per image */
    float mean[3], deviation[3]; /* per channel: (value / 255 - mean) / deviation */
};

/* A batch is in host memory, which is pinned for device backends. */
struct batch {
    int count;
    /* Training only: the summed loss is divided by this number; 0 means `count`. If the batches of a step differ in size,
     * it is their mean size, so that all images have equal weight in the mean over the batches. */
    double divisor;
    const float *canonical;             /* normalised images (count, 3, side, side); NULL if `stored` is set */
    const struct stored_images *stored; /* for backends that resize images themselves */
    const int32_t *labels;              /* one per image */
};

#endif
