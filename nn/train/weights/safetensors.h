/* safetensors.h - reads and writes the safetensors format. Source: https://github.com/huggingface/safetensors.
 *
 *   the header's length as 8 bytes, little-endian
 *   { "NAME": { "dtype": "F32", "shape": [2, 3], "data_offsets": [0, 24] }, "__metadata__": { "KEY": "TEXT" } }
 *   the tensors, little-endian and in row-major order, without gaps or overlaps
 *
 * Unlike the source, this reader limits the header to 4 MiB, which bounds the JSON parser's memory. The host must be
 * little-endian. Error messages do not name the file; callers add that. */
#ifndef CHORALE_NN_TRAIN_SAFETENSORS_H
#define CHORALE_NN_TRAIN_SAFETENSORS_H

#include <stddef.h>
#include <stdint.h>

#include "base/formats/json.h"
#include "base/status.h"

constexpr int SAFETENSORS_HEADER_MOST = 4 << 20;

struct safetensors {
    int fd;
    uint64_t start;   /* of the first tensor in the file */
    json_t *tensors;  /* the header without its metadata; each member has been checked */
    json_t *metadata; /* NULL if there is none */
};

/* Open a file and check its header. Returns STATUS_IO if it is unreadable, and STATUS_FORMAT if it is invalid. Close it
 * even after a failure. */
enum status safetensors_open(const char *path, struct safetensors *file);
void safetensors_close(struct safetensors *file);
/* Read a member of file->tensors as f32. `to` must have room for its shape. It must be F32, F16 or BF16. */
enum status safetensors_read(const struct safetensors *file, const json_t *tensor, float *to);

struct safetensors_tensor {
    const char *name, *dtype; /* dtype: "F32", "I64", ... */
    json_t *shape;
    const void *data;
};

/* Write a file atomically. To keep the tensors aligned, list wider types first. Nothing changes its owner. */
enum status safetensors_write(const char *path, const struct safetensors_tensor *tensor, size_t count,
                              json_t *metadata);

#endif
