/* dnn.h - convolutions with the graph API of cuDNN 9.
 *
 * 1. dnn_convolution_create() builds candidate plans for each direction (forward, backward-data, backward-filter).
 * 2. dnn_convolution_choose() times the candidates, once per distinct shape.
 * 3. The forward and backward functions enqueue work without waiting. They allocate only when addresses change.
 *
 * Layouts are x (N, H, W, C), y (N, P, Q, K) and filters (K, R, S, C). P = (H + 2 * padding - R) / stride + 1. The
 * operation is a cross-correlation without bias, accumulates in f32 and overwrites its output. Pointers are 16-byte
 * aligned device addresses. Pad the channels of 16-bit types to a multiple of 8, so that tensor cores need no
 * conversion. With 16-bit inputs the filter gradient is 16-bit too, because cuDNN 9.19 cannot output it in f32
 * (checked for sm_90).
 *
 * Convolutions are not fused with batch norm. cuDNN 9.19 has no precompiled bf16 engines for that, although it can
 * compile one at run time, and its fused f16 engines need a loss scale and more workspace.
 *
 * Planning works without a GPU, given the device properties in cuDNN's JSON format.
 *
 * STATUS_UNAVAILABLE: the GPU or driver is missing, or the library has the wrong major version. STATUS_REFUSED:
 * cuDNN has no engine for the request. Other failures are STATUS_NO_MEMORY or STATUS_INTERNAL. Only one thread at a
 * time may use a struct dnn and its convolutions.
 */
#ifndef CHORALE_NN_CUDA_DNN_H
#define CHORALE_NN_CUDA_DNN_H

#include <cuda_runtime_api.h>
#include <stddef.h>

#include "base/dtype.h"
#include "base/status.h"

struct dnn; /* holds a cuDNN handle for each stream, and the cached execution plans of all convolutions */

struct dnn_request {
    bool planning;                                 /* build plans without a GPU; `description` must be set */
    cudaStream_t stream;                           /* runs all work; owned by the caller */
    cudaStream_t filter_stream;                    /* NULL, or runs dnn_convolution_backward_filter() instead */
    const char *description;                       /* device properties as JSON; NULL: query the GPU */
    void (*note)(void *context, const char *line); /* prints a warning; may be NULL */
    void *context;
};

/* Open cuDNN. If libnvrtc is missing, print a warning and use only cuDNN's precompiled engines. */
enum status dnn_open(const struct dnn_request *request, struct dnn **dnn);
void dnn_close(struct dnn *dnn); /* accepts NULL; the caller must destroy all convolutions first */

/* Fail with STATUS_UNAVAILABLE unless `version`, from cudnnGetVersion(), has the major version of this build. */
enum status dnn_check_version(size_t version);
/* Likewise for CUDA's `version` from cudnnGetCudartVersion(). cuDNN aborts if it misses the cuBLAS of its own CUDA. */
enum status dnn_check_runtime(size_t version);
/* Pass a warning to the request's `note` callback. */
void dnn_warn(const struct dnn *dnn, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Measure the GPU time of the kernels that `work` enqueues. The result is the median of a few samples after a warm-up.
 * If `microseconds` is NULL, run the work only once. Synchronises with the stream. */
enum status dnn_measure(struct dnn *dnn, enum status (*work)(void *argument), void *argument, double *microseconds);

/* ---- convolutions ---- */

enum dnn_direction { DNN_FORWARD, DNN_BACKWARD_DATA, DNN_BACKWARD_FILTER, DNN_DIRECTIONS };

const char *dnn_direction_name(enum dnn_direction direction); /* "forward", "backward-data", ... */

struct dnn_convolution_request {
    const char *name;                /* layer name, for messages */
    enum dtype type;                 /* element type of all tensors: f32, bf16 or f16 */
    bool tf32;                       /* allow TF32 tensor cores for f32 tensors */
    int batch;                       /* N */
    int in_channels;                 /* C, including padding */
    int in_height, in_width;         /* H, W */
    int out_channels;                /* K */
    int kernel_height, kernel_width; /* R, S */
    int stride, padding;             /* for both height and width */
    bool no_backward_data;           /* skip the input gradient, which the first layer does not need */
    bool deterministic;              /* skip non-deterministic engines */
    size_t workspace_cap;            /* workspace limit in bytes; engines that need more are skipped */
    int candidates;                  /* number of engines to time per direction; 0 selects the default of 8 */
};

/* The cuDNN engine for one direction (forward, backward-data or backward-filter). */
struct dnn_choice {
    char engine[64];     /* label such as "62 (candidate 3)": engine number 62, cuDNN's third suggestion */
    size_t workspace;    /* bytes */
    bool tensor_core;    /* the engine uses tensor cores, according to cuDNN */
    bool deterministic;  /* the engine gives the same bits in every run, according to cuDNN */
    double microseconds; /* time per run; 0: not timed */
};

struct dnn_convolution;

/* Convolutions of equal shape share their plans. The request is copied. */
enum status dnn_convolution_create(struct dnn *dnn, const struct dnn_convolution_request *request,
                                   struct dnn_convolution **convolution);
void dnn_convolution_destroy(struct dnn_convolution *convolution); /* accepts NULL */

/* Return a workspace_cap for a GPU with `room` bytes to spare: a quarter of them, from 256 MiB to 4 GiB. With less than
 * 4 GiB, some tf32 convolutions of ResNet-50 at batch 256 have no tensor-core engine on an A100 (cuDNN 9.19). */
size_t dnn_workspace_cap(size_t room);
/* Warn once if the workspace_cap leaves some of the existing convolutions without tensor cores. */
void dnn_warn_of_workspace(const struct dnn *dnn);

/* Return the largest workspace that any candidate engine needs, in bytes. After dnn_convolution_choose(), only the
 * chosen engines count. All convolutions on a stream can share one workspace. It must be 256-byte aligned. */
size_t dnn_convolution_workspace(const struct dnn_convolution *convolution);
/* Likewise for one direction. */
size_t dnn_direction_workspace(const struct dnn_convolution *convolution, enum dnn_direction direction);

/* Device buffers for benchmarking engines. They must hold no NaN or infinity. x and y also serve as dx and dy. The
 * benchmark overwrites all buffers except w, so it must run before training. */
struct dnn_buffers {
    void *x, *w, *y, *dw;
    void *workspace;
    size_t workspace_bytes;
};

/* True if dnn_convolution_choose() still has to be called. One call covers all convolutions of equal shape. */
bool dnn_convolution_undecided(const struct dnn_convolution *convolution);
/* Choose an engine for the forward pass and both backward passes, and synchronise with the stream. If `measure` is
 * true, choose the fastest engine that works. If `measure` is false, choose the first engine that works, and warn about
 * engines that fail. Returns STATUS_REFUSED if all engines fail, and STATUS_UNAVAILABLE if cuDNN was opened without a
 * GPU. */
enum status dnn_convolution_choose(struct dnn_convolution *convolution, const struct dnn_buffers *buffers,
                                   bool measure);

/* Return the engine for `direction`, or NULL if that direction was not requested. The pointer is valid until the next
 * call of dnn_convolution_choose(). */
const struct dnn_choice *dnn_convolution_choice(const struct dnn_convolution *convolution,
                                                enum dnn_direction direction);

/* Compute y, the convolution of x with the filters w. */
enum status dnn_convolution_forward(struct dnn_convolution *convolution, const void *x, const void *w, void *y,
                                    void *workspace);
/* Compute the input gradient dx. */
enum status dnn_convolution_backward_data(struct dnn_convolution *convolution, const void *w, const void *dy, void *dx,
                                          void *workspace);
/* Compute the filter gradient dw. */
enum status dnn_convolution_backward_filter(struct dnn_convolution *convolution, const void *x, const void *dy,
                                            void *dw, void *workspace);

#endif
