/* dnn_internal.h - private types of the dnn*.c files: the cuDNN handle and the cache of execution plans. */
#ifndef CHORALE_NN_CUDA_DNN_INTERNAL_H
#define CHORALE_NN_CUDA_DNN_INTERNAL_H

#include <cudnn.h>

#include "nn/cuda/dnn.h"

#define DNN_DESCRIBES_DEVICES (CUDNN_VERSION >= 90800) /* cuDNN can plan for a GPU that is only described */

struct dnn {
    cudnnHandle_t handle; /* NULL if opened for planning only, without a GPU */
    cudaStream_t stream;
    cudnnHandle_t
        filter_handle; /* of dnn_request.filter_stream, or NULL; two streams must not share a handle's buffers */
    cudnnBackendDescriptor_t device; /* GPU properties from dnn_request.description; NULL: use the current GPU */
    char version[24];                /* "9.19.0" */
    void (*note)(void *context, const char *line);
    void *context;
    struct shape *shapes;
};

/* Convert a cuDNN code to a status with a message; "not supported" becomes STATUS_REFUSED. `call` is the source text of
 * the cuDNN call, and supplies the function name for the message. */
enum status dnn_status(cudnnStatus_t code, const char *call);
#define DNN_TRY(call) TRY(dnn_status((call), #call))
#define DNN_TRY_TO(label, call) TRY_TO(label, dnn_status((call), #call))

/* Load the NVRTC library `name` for cuDNN, whose own search path does not include the CUDA toolkit. Warn if NVRTC is
 * missing. NVRTC is never unloaded. */
void dnn_load_compiler(const struct dnn *dnn, const char *name);
/* Fail with STATUS_UNAVAILABLE if `dnn` was opened without a GPU (dnn_request.planning). */
enum status dnn_need_device(const struct dnn *dnn, const char *what);

constexpr int PLANS_MAX = 16; /* maximum number of candidate engines for one pass of a convolution */

/* A candidate engine with its cuDNN execution plan. */
struct plan {
    struct dnn_choice choice;
    cudnnBackendDescriptor_t config, execution;
};

/* The cuDNN descriptors of one pass of a convolution. They must outlive the plans built from them. */
struct operation {
    cudnnBackendDescriptor_t x, w, y, convolution, node, graph;
};

struct direction {
    struct plan plan[PLANS_MAX]; /* candidate engines, in the order in which cuDNN recommends them */
    size_t plans;                /* number of candidates; 0 before planning */
    size_t tensor_workspace;     /* least workspace of the tensor-core engines above the cap; 0 if there is none */
    bool settled;                /* an engine has been chosen and is in plan[0] */
};

/* Execution plans, shared by all convolutions with the same dimensions and settings. */
struct shape {
    struct dnn_convolution_request request; /* `name` is unused */
    struct direction direction[DNN_DIRECTIONS];
    struct operation operation[DNN_DIRECTIONS];
    size_t users;
    struct shape *next;
};

/* The buffer addresses of one cuDNN call. If an address changes, cuDNN's "variant pack" descriptor is rebuilt. */
struct addresses {
    void *x, *w, *y, *workspace;
};
struct pack {
    struct addresses addresses;
    cudnnBackendDescriptor_t variant;
};

struct dnn_convolution {
    struct dnn *dnn;
    struct shape *shape;
    char name[48];
    bool planned[DNN_DIRECTIONS]; /* true for each pass (forward or backward) that the caller requested */
    struct pack pack[DNN_DIRECTIONS];
};

/* Build up to `wanted` plans within the request's limits, best first. STATUS_REFUSED: no engine fits. */
enum status dnn_plan_candidates(struct dnn *dnn, struct shape *shape, enum dnn_direction direction, size_t wanted);
enum status dnn_plan_run(cudnnHandle_t handle, const struct plan *plan, struct pack *pack,
                         const struct addresses *addresses);
void dnn_plan_release(struct plan *plan);
void dnn_operations_release(struct shape *shape);
void dnn_pack_release(struct pack *pack);

/* Height and width of the convolution's output. */
int shape_out_height(const struct dnn_convolution_request *request);
int shape_out_width(const struct dnn_convolution_request *request);

#endif
