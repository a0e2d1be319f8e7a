/* toy.h - a chorale-device-cuda.so that needs neither a GPU nor CUDA. Select it with CHORALE_MODULES=BUILD/toy.
 *
 * Host access to device memory faults; the toy itself uses a second mapping. Queues run lazily, in a random legal
 * order. Steps run the cpu backend from the compute queue. Training is therefore bit-identical to --device=cpu if
 * the trainer synchronises correctly. One lock makes all calls thread-safe.
 *
 * CHORALE_TOY holds space-separated settings:
 *     seed=N   random order of the queues
 *     gpus=N   number of GPUs (default 1)
 *     end=N    lose the device in step N
 *     nan=N    make rank 0's loss NaN in step N
 *     limit=N  a loss scale above N makes an element of the gradient infinite, on the odd local ranks only
 */
#ifndef CHORALE_TESTS_NN_TOY_TOY_H
#define CHORALE_TESTS_NN_TOY_TOY_H

#include <stdbool.h>
#include <stdint.h>

#include "comm/machine/device.h"
#include "nn/backend.h"

struct toy_settings {
    uint64_t seed;
    int gpus;
    long long end, nan, limit; /* -1: never */
};
const struct toy_settings *toy_settings(void);

/* Print a message and abort. Used for misuse that a real device would not report. */
_Noreturn void toy_fault(const char *what);

enum status toy_open(const struct device_request *request, struct device **device);

/* A work item for the compute queue. It runs with the lock held and is then released with free(). */
struct toy_work {
    void (*run)(struct toy_work *work);
    struct toy_work *next; /* managed by the queue */
};
void toy_enqueue(struct device *device, struct toy_work *work);
/* Wait until the compute queue is empty. */
void toy_finish(struct device *device);
int toy_local_rank(const struct device *device);
/* Return an accessible address for a range of device memory, or also of pinned memory if `host` is set. Hold the
 * lock, unless no other thread is running. */
void *toy_touch(const void *memory, size_t bytes, bool host);

#endif
