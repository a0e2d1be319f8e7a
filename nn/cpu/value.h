/* value.h - a value is the output tensor of a layer, in one of three memory layouts.
 *
 * Blocked: [N][C/b][H*W][b] with b = onednn_block(), which is oneDNN's nChw8c or nChw16c.
 * Folded: [C/b][N*H*W][b], as if the batch were one wide image. This speeds up 1x1 convolutions of small images.
 * Flat: (N, C). */
#ifndef CHORALE_NN_CPU_VALUE_H
#define CHORALE_NN_CPU_VALUE_H

#include <stddef.h>

struct value {
    size_t images, channels, height, width;
    size_t block; /* channels per block; 1 in the flat layout */
    bool folded;
    size_t count; /* floats */
    float *data;  /* NULL if this output is never stored, because the layer is fused with the next */
};

static inline size_t value_pixels(const struct value *value)
{
    return value->height * value->width;
}

/* The distance in floats from one image to the next, within one block of channels. */
static inline size_t value_image_stride(const struct value *value)
{
    return value_pixels(value) * (value->folded ? value->block : value->channels);
}

/* The distance in floats from one block of channels to the next, within one image. */
static inline size_t value_block_stride(const struct value *value)
{
    return value_pixels(value) * value->block * (value->folded ? value->images : 1);
}

/* Offset in floats of one channel block of one image. */
static inline size_t value_offset(const struct value *value, size_t image, size_t block)
{
    return image * value_image_stride(value) + block * value_block_stride(value);
}

#endif
