/* toy.h - a chorale-device-cuda.so that needs neither a GPU nor CUDA. Select it with CHORALE_MODULES=BUILD/toy.
 *
 * Its memory, queues and events are those of the mock GPU (tests/comm/support_device.h). Steps run the cpu backend from
 * the compute queue. Training is therefore bit-identical to --device=cpu if the trainer synchronises correctly.
 *
 * CHORALE_TOY holds space-separated settings:
 *     seed=N   random order of the queues
 *     gpus=N   number of GPUs (default 1)
 *     coder=0  the GPU has no kernel for wire formats with pages
 *     end=N    lose the device in step N
 *     nan=N    make rank 0's loss NaN in step N
 *     hold=N   stall the compute queue of local rank 1 in its step N, for as long as the file `hold` exists
 *     limit=N  a loss scale above N makes an element of the gradient infinite, on the odd local ranks only
 */
#ifndef CHORALE_TESTS_NN_TOY_TOY_H
#define CHORALE_TESTS_NN_TOY_TOY_H

#include <stdint.h>

#include "nn/backend.h"
#include "tests/comm/support_device.h"

struct toy_settings {
    uint64_t seed;
    int gpus;
    bool lacks_coder;
    long long end, nan, hold, limit; /* -1: never */
};
const struct toy_settings *toy_settings(void);

/* Print a message and abort. Used for misuse that a real device would not report. */
[[noreturn]] void toy_fault(const char *what);

/* A process has one open device at a time. */
enum status toy_open(const struct device_request *request, struct device **device);
int toy_local_rank(void);
void toy_hold(bool hold);                                     /* mock_gpu_hold() on the open device */
void *toy_touch(const void *memory, size_t bytes, bool host); /* mock_touch() on the open device */

#endif
