/* tensors.h - the tensor sizes of a profile's model, so that explain and sim cut the same buckets as train. */
#ifndef CHORALE_CLI_TENSORS_H
#define CHORALE_CLI_TENSORS_H

#include <stddef.h>

#include "base/status.h"

struct tensors {
    size_t parameters;
    size_t *size; /* floats in each tensor; the caller frees the array */
    size_t count; /* 0 if the model is not built in and the profile lists no layers */
};

/* In both functions, `profile` is a path, or the name of a bundled profile. */
enum status tensors_read(const char *profile, struct tensors *tensors);
/* True if the profile's device is a GPU, which decides the default buckets. False if it cannot be read. */
bool tensors_on_gpu(const char *profile);

#endif
