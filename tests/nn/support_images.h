/* support_images.h - JPEG files of a pattern, made in memory with libjpeg. */
#ifndef CHORALE_TESTS_NN_SUPPORT_IMAGES_H
#define CHORALE_TESTS_NN_SUPPORT_IMAGES_H

#include <stddef.h>
#include <stdint.h>

struct picture {
    int width, height;
    int quality;
    bool grey, progressive;
    int across, down; /* chroma subsampling factors, 1 or 2; 0 means 2 */
    unsigned seed;    /* selects the pattern */
};

/* The caller frees the result. Returns NULL in a build without libjpeg. */
uint8_t *picture_jpeg(const struct picture *picture, size_t *length);
uint8_t picture_value(const struct picture *picture, int x, int y, int channel);

#endif
