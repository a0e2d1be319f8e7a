/* gpu.h - a group's GPU, and the vector on it in which the group's collectives run.
 *
 * Neighbours read a vector through CUDA IPC, which needs an allocation of its own. So a call copies the caller's elements
 * into that vector and back, on the GPU. The copies also convert 16-bit elements for a wire format. They run in the
 * device's compute queue, which a collective waits for. Only gpu_note_input() and gpu_forget_input() are thread-safe. */
#ifndef CHORALE_COMM_LIBRARY_GPU_H
#define CHORALE_COMM_LIBRARY_GPU_H

#include <stdatomic.h>

#include "comm/collective/comm.h"
#include "comm/machine/device.h"

/* A longer call runs in pieces of so many elements, which bounds the vector. */
constexpr size_t GPU_PIECE = (size_t)1 << 24;

/* A zeroed struct has no GPU. */
struct gpu {
    struct device *opened;
    struct device *_Atomic device; /* `opened`, once all workers have one */
    void *vector;
    size_t bytes;
};

/* Elements in the caller's memory or in the vector. */
struct gpu_elements {
    void *memory;
    enum dtype dtype;
};

enum status gpu_open(struct gpu *gpu, int number); /* sets gpu->opened */
void gpu_close(struct gpu *gpu);                   /* Close a comm that uses it first. */

/* Record an event behind the work that is in the caller's stream now. Returns STATUS_USAGE without a device. */
enum status gpu_note_input(struct gpu *gpu, void *stream, struct device_event **event);
void gpu_forget_input(struct gpu *gpu, struct device_event *event); /* accepts NULL */

/* Enqueue a copy into gpu->vector, as `dtype`, behind the event. */
enum status gpu_load(struct gpu *gpu, struct comm *comm, struct device_event *event, struct gpu_elements from,
                     enum dtype dtype, size_t count);
/* Copy from gpu->vector, which has `dtype`, and wait for that for up to `deadline_s`. */
enum status gpu_store(const struct gpu *gpu, struct gpu_elements to, enum dtype dtype, size_t count, double deadline_s);

#endif
