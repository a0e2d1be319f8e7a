/* pack.h - a data set in one file of raw pixels. All images have the same size and are read on demand.
 *
 * The header is little-endian. Numbers have 32 bits up to offset 28, then 64 bits. Hashes are from base/hash.h.
 * The header fields, by byte offset:
 *     0  "chorpack"             32  size of class names    64  where labels begin
 *     8  version, 3             40  training images        72  where images begin, a multiple of 4096
 *    12  height                 48  test images            80  length of the file
 *    16  width                  56  images left out        88  where images' checksums begin
 *    20  channels, 1 or 3                                  96  hash of names, labels, checksums
 *    24  classes                                          104  hash of bytes 0 to 103
 *    28  traits (enum data_trait)
 * From byte 112 follow optional NUL-terminated class names, 32-bit labels and 64-bit image checksums (hash_quick()).
 * Then come the images as (height, width, channels), training set first. Opening verifies everything but the images.
 */
#ifndef CHORALE_NN_DATA_PACK_H
#define CHORALE_NN_DATA_PACK_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"
#include "nn/data/data.h"

struct pack_written {
    size_t train, test; /* images written */
    size_t left_out;    /* images that could not be decoded */
};
/* Write all images to a pack file, with image files cropped to centred squares. The file appears only when it is complete. */
enum status pack_write(const struct data *data, const char *path, struct pack_written *written);
/* Verify the checksums of all images. STATUS_FORMAT: the pack is damaged. */
enum status pack_check(const char *path);
/* For pack.c: set the traits of a pack of an earlier version (pack_old.c). Returns false if it can't be read. */
bool pack_migrate(uint32_t version, uint32_t *traits);

#endif
