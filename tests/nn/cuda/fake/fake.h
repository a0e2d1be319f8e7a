/* fake.h - a fake GPU in host memory: the CUDA runtime, cuDNN's execution and cuBLAS's GEMM.
 *
 * BUILD/fake/chorale-device-cuda.so is the real module linked with these fakes and with host builds of the kernels.
 * Select it with CHORALE_MODULES=BUILD/fake. It is never installed, and names its GPU "fake device".
 *
 * - Device memory starts as NaN and has guard pages. Any access outside stream work faults.
 * - Streams run only during waits and queries, in a random legal order. This exposes missing event waits.
 * - Copies are bounds-checked, and distinguish pinned from pageable memory.
 * - A graph's two branches also run in a random legal order.
 * - Captures are tied to their thread; streams and events are tied to their GPU.
 * - For IPC, allocations that are not multiples of 2 MiB share a block.
 * - Plans come from the real cuDNN and run as plain loops that overwrite their workspace.
 *
 * CHORALE_FAKE holds space-separated settings. Calls are counted from 1.
 *     seed=N          random order of the streams
 *     gpus=N          number of GPUs
 *     first=N         physical index of GPU 0; the GPU with the index N has the PCI address 0000:2N:00.0
 *     driver=VERSION  0 means no driver
 *     capability=NN   compute capability; below 80, cuDNN plans for t4.json
 *     megabytes=N     size of device memory
 *     drop=N          ignore the Nth cudaStreamWaitEvent()
 *     fail=N          fail the Nth cuDNN execution
 *     import=N        fail the Nth IPC import and all later ones
 *     peers=N         only groups of N consecutive GPUs have peer access; 1 means that none has it
 *     zeros=N         imports succeed, but deliver zeros to kernels (1), copies (2) or both (3)
 *     launches=N      abort at more than N kernel launches
 *     nccl-stuck=N    NCCL never ends its initialisation (1), its allreduce call (2), its kernel (3) or its closing (4)
 *     nccl-slow=N     NCCL's initialisation takes N seconds
 *     nccl-net=NAME   the network in NCCL's log, with ~ for a space (default IB); an empty name omits the line
 *     nccl-old        NCCL prints its version to stdout at every level of its log, as version 2.19 does
 *     clobber=0       do not overwrite workspaces
 *     refuse-capture  fail all graph captures
 *     report-captures at exit, print the step of the last graph capture, counted from 0
 *     report-calls    at exit, print the number of calls, and of stream synchronisations. A call is a copy, a launch of
 *                     a kernel or graph, an event's recording, a stream's wait, or a query that succeeds.
 *                     Also print the bytes that were copied between the host and the device
 *     call-us=N       each such call takes N microseconds
 *     idle[=N]        run only the first N copies, kernels, convolutions or products; device memory starts as zeros
 */
#ifndef CHORALE_TESTS_NN_CUDA_FAKE_H
#define CHORALE_TESTS_NN_CUDA_FAKE_H

#include <cuda_runtime_api.h>
#include <stddef.h>
#include <stdint.h>

struct fake_settings {
    uint64_t seed, drop, megabytes, fail, import, zeros, launches, idle_after, call_us;
    int gpus, driver, capability, first, peers;
    bool refuse_capture, report_captures, report_calls, idle, clobber;
};
const struct fake_settings *fake_settings(void);

/* A piece of stream work. A graph may call run() many times; release() is called once. */
struct fake_work {
    void (*run)(void *argument);
    void (*release)(void *argument);
    void *argument;
};

/* The tests' control interface, found with dlsym(). */
struct fake_control {
    void (*configure)(const char *words); /* reset settings and counters, then parse as CHORALE_FAKE */
    uint64_t (*waits)(void);              /* number of cudaStreamWaitEvent() calls */
    uint64_t (*graphs)(void);             /* number of graph launches */
    uint64_t (*stalls)(void);             /* number of allocations, frees, pageable copies and stream syncs */
    size_t (*allocated)(void);            /* bytes of device and pinned memory in use */
    uint64_t (*executions)(void);         /* number of cuDNN executions */
    uint64_t (*kernels)(void);            /* our launches, cuDNN executions and products, captured or not */
    int (*priority)(void *stream);        /* a lower value is a higher priority */
    bool (*is_device)(const void *address);
    void (*at_capture)(void (*call)(void *context), void *context);            /* call back when a capture begins */
    cudaError_t (*enqueue)(cudaStream_t stream, const struct fake_work *work); /* fake_enqueue() */
};
#define FAKE_CONTROL_SYMBOL "chorale_fake"

/* Enqueue work and take ownership of it. The default stream fails with cudaErrorInvalidResourceHandle. */
cudaError_t fake_enqueue(cudaStream_t stream, const struct fake_work *work);

/* Count a cuDNN execution. Return false if the `fail` setting selects it. */
bool fake_execution(void);

/* True if the range lies inside one device allocation. */
bool fake_is_device(const void *address, size_t bytes);
/* True if the range lies in device memory, or in that of cudaHostAlloc(). The latter counts as bytes over PCIe. */
bool fake_kernel_accesses(const void *address, size_t bytes);

/* One convolution; NHWC, filters KRSC. */
enum fake_direction { FAKE_FORWARD, FAKE_BACKWARD_DATA, FAKE_BACKWARD_FILTER };
struct fake_convolution {
    enum fake_direction direction;
    int type; /* cudnnDataType_t */
    int n, c, h, w, k, r, s, p, q;
    int padding, stride;
    void *x, *f, *y;
    void *workspace;
    size_t workspace_bytes;
    float alpha, beta; /* out = alpha * result + beta * out */
};
/* Return false if a buffer is not device memory, is misaligned or is too small. */
bool fake_convolution_check(const struct fake_convolution *convolution);
void fake_convolution_run(const struct fake_convolution *convolution);

#endif
