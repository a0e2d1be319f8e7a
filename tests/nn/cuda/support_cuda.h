/* support_cuda.h - test helpers that load the cuda backend as a module, like the program. */
#ifndef CHORALE_TESTS_NN_CUDA_SUPPORT_CUDA_H
#define CHORALE_TESTS_NN_CUDA_SUPPORT_CUDA_H

#include "comm/machine/device.h"
#include "nn/backend.h"
#include "nn/models/model.h"

/* Must match the first fields of the struct in fake/fake.h. */
struct fake_control {
    void (*configure)(const char *words);
    uint64_t (*waits)(void);
    uint64_t (*graphs)(void);
    uint64_t (*stalls)(void);
    size_t (*allocated)(void);
    uint64_t (*executions)(void);
    uint64_t (*kernels)(void);
    int (*priority)(void *stream);
    bool (*is_device)(const void *address);
    void (*at_capture)(void (*call)(void *context), void *context);
};

#define OK(call) cr_assert_geq((call), 0, "%s: %s", #call, status_message())

/* True if CHORALE_REAL_GPU=1 selects a real GPU (tests/system/card.sh). Tests that control the fake device then skip. */
bool on_gpu(void);
/* Load the fake module, or the real one on a GPU. It is never unloaded. */
const struct device_module *cuda_module(void);
const struct fake_control *fake_control(void);

/* Build a small ResNet with every supported kind of layer and fusion; image_size >= 16. */
struct model *small_resnet(int image_size);

/* A backend with its arenas, in host memory for the cpu and in device memory for cuda. */
struct rig {
    const struct backend_ops *ops;
    struct device *device; /* NULL: the cpu */
    struct backend *backend;
    const struct model *model;
    int batch;
    float *parameters, *gradients, *state, *velocity, *squares;
    uint64_t updates;
    float *images;   /* (batch, 3, S, S), pinned on a device */
    int32_t *labels; /* (batch), pinned on a device */
};

struct rig rig_open(const struct model *model, const struct backend_request *request, bool cuda);
void rig_close(struct rig *rig);
/* Generate parameters, images and labels from the seed. */
void rig_fill(struct rig *rig, uint64_t seed);
struct batch rig_batch(const struct rig *rig, int count);
struct step_result rig_step(struct rig *rig);
/* On a device, the update is enqueued in ranges of a few tensors. */
void rig_update(struct rig *rig, const struct optimizer_settings *by, double rate);

/* Return a host copy of an arena in canonical order, or of the running statistics. Release it with free(). */
float *rig_canonical(struct rig *rig, const float *native);
float *rig_state(struct rig *rig);

/* |a - b| / |b|, Euclidean. */
double distance(const float *a, const float *b, size_t count);
/* Hash the bits of the values. */
uint64_t fingerprint(const float *values, size_t count);

#endif
