/* support_device.h - a mock device whose queues run late and in a random legal order.
 *
 * Device memory is mapped PROT_NONE, so host accesses crash. The mock uses a second mapping. New memory holds NaNs.
 * Queued work mostly runs when an event is queried. For most seeds one kind of queue is slow. Misuse is recorded as
 * a fault, and the first fault's message is kept.
 *
 * All devices of one mock GPU share its memory. One lock makes all calls on devices, queues and events thread-safe. */
#ifndef CHORALE_TESTS_COMM_SUPPORT_DEVICE_H
#define CHORALE_TESTS_COMM_SUPPORT_DEVICE_H

#include <stdint.h>

#include "comm/machine/device.h"

/* A comm's queues in order of creation, then the compute queue. */
enum mock_role { MOCK_IN, MOCK_WORK, MOCK_OUT, MOCK_COMPUTE, MOCK_ROLES };

struct mock_gpu;

struct mock_gpu *mock_gpu_create(uint64_t seed);
/* A GPU for whole programs (tests/nn/toy). It allows all that device.h does: new memory is zeroed, a copy of unpinned
 * memory blocks, and an event that was never recorded is complete. It has no exports, and aborts at the first fault. */
struct mock_gpu *mock_gpu_create_lifelike(uint64_t seed);
void mock_gpu_destroy(struct mock_gpu *gpu);
struct device *mock_device_open(struct mock_gpu *gpu, int number); /* owned by the GPU */

/* If false, export_memory() returns STATUS_UNAVAILABLE. */
void mock_gpu_exports(struct mock_gpu *gpu, bool exports);
/* Pause or resume the compute queues. */
void mock_gpu_hold(struct mock_gpu *gpu, bool hold);
/* Plant a defect: queues `to` ignore events of queues `from`, or events of queues `of` appear complete at once. */
void mock_gpu_ignore_order(struct mock_gpu *gpu, enum mock_role from, enum mock_role to);
void mock_gpu_hasty(struct mock_gpu *gpu, enum mock_role of);
/* The number of times that a planted defect took effect. */
size_t mock_gpu_planted(const struct mock_gpu *gpu);

const char *mock_gpu_fault(const struct mock_gpu *gpu); /* the first fault, or NULL */
size_t mock_gpu_live(const struct mock_gpu *gpu);       /* counts allocations, registrations, queues and events */
size_t mock_gpu_pinned(const struct mock_gpu *gpu);     /* bytes of host memory */

/* Read device memory immediately, without waiting for queued work. */
void mock_read(struct mock_gpu *gpu, void *to, const void *memory, size_t bytes);
/* Return an accessible address for a range of device memory, or also of pinned memory if `host` is set. Any other range
 * is a fault, and gives NULL. */
void *mock_touch(struct mock_gpu *gpu, const void *memory, size_t bytes, bool host);

/* A kernel of the caller's own. It runs with the lock held, and is then released with free(). */
struct mock_kernel {
    void (*run)(struct mock_kernel *kernel);
};
void mock_launch(struct device *device, struct mock_kernel *kernel); /* on the compute queue */
void mock_finish(struct device *device);                             /* returns when the compute queue is empty */
bool mock_is_idle(struct device *device);                            /* true if it is empty now */

#endif
