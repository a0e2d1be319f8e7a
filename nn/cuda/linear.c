/* linear.c - see linear.h. Our matrices are row-major, so cuBLAS sees their transposes. */
#include "nn/cuda/linear.h"

#include <cublas_v2.h>

#include "comm/cuda/device.h"

/* NVIDIA recommends this size for Hopper; older GPUs need less. */
static const size_t workspace_bytes = (size_t)32 << 20;

struct cuda_linear {
    cublasHandle_t library;
    cudaDataType_t storage;
    cublasComputeType_t compute;
};

static enum status check(cublasStatus_t code, const char *what)
{
    if (code == CUBLAS_STATUS_SUCCESS)
        return STATUS_OK;
    return fail(code == CUBLAS_STATUS_ALLOC_FAILED ? STATUS_NO_MEMORY : STATUS_INTERNAL, "device cuda: cuBLAS: %s: %s",
                what, cublasGetStatusString(code));
}

enum status cuda_linear_open(struct cuda_region *region, enum dtype storage, bool tf32, struct cuda_linear **linear)
{
    void *workspace = nullptr;
    TRY(NEW_IN(&region->host, *linear, 1));
    struct cuda_linear *made = *linear;
    made->storage = storage == DTYPE_F32 ? CUDA_R_32F : storage == DTYPE_BF16 ? CUDA_R_16BF : CUDA_R_16F;
    made->compute = tf32 ? CUBLAS_COMPUTE_32F_FAST_TF32 : CUBLAS_COMPUTE_32F;
    TRY(check(cublasCreate(&made->library), "cublasCreate"));
    TRY(check(cublasSetStream(made->library, cuda_device_stream(region->device)), "cublasSetStream"));
    TRY(DEVICE_ALLOC(region, workspace, workspace_bytes));
    TRY(check(cublasSetWorkspace(made->library, workspace, workspace_bytes), "cublasSetWorkspace"));
    return check(cublasSetMathMode(made->library, CUBLAS_MATH_DISALLOW_REDUCED_PRECISION_REDUCTION),
                 "cublasSetMathMode");
}

void cuda_linear_close(struct cuda_linear *linear)
{
    if (linear != nullptr && linear->library != nullptr)
        (void)cublasDestroy(linear->library);
}

/* A GEMM on dense column-major matrices: C (m, n) = scale * op(A) * op(B). */
struct product {
    cublasOperation_t of_a, of_b;
    int m, n, k;
    cudaDataType_t to;
    float scale;
};

static enum status multiply(struct cuda_linear *linear, const struct product *product, const void *a, const void *b,
                            void *c)
{
    const float zero = 0; /* beta: overwrite C */
    const int lda = product->of_a == CUBLAS_OP_N ? product->m : product->k;
    const int ldb = product->of_b == CUBLAS_OP_N ? product->k : product->n;
    return check(cublasGemmEx(linear->library, product->of_a, product->of_b, product->m, product->n, product->k,
                              &product->scale, a, linear->storage, lda, b, linear->storage, ldb, &zero, c, product->to,
                              product->m, linear->compute, CUBLAS_GEMM_DEFAULT),
                 "cublasGemmEx");
}

enum status cuda_linear_forward(struct cuda_linear *linear, const struct cuda_linear_shape *shape, const void *x,
                                const void *w, float *y)
{
    const struct product product = {.of_a = CUBLAS_OP_T,
                                    .of_b = CUBLAS_OP_N,
                                    .m = shape->outputs,
                                    .n = shape->rows,
                                    .k = shape->inputs,
                                    .to = CUDA_R_32F,
                                    .scale = 1};
    return multiply(linear, &product, w, x, y);
}

enum status cuda_linear_backward_data(struct cuda_linear *linear, const struct cuda_linear_shape *shape, const void *dy,
                                      const void *w, void *dx)
{
    const struct product product = {.of_a = CUBLAS_OP_N,
                                    .of_b = CUBLAS_OP_N,
                                    .m = shape->inputs,
                                    .n = shape->rows,
                                    .k = shape->outputs,
                                    .to = linear->storage,
                                    .scale = 1};
    return multiply(linear, &product, w, dy, dx);
}

enum status cuda_linear_backward_weights(struct cuda_linear *linear, const struct cuda_linear_shape *shape,
                                         const void *dy, const void *x, float scale, float *dw)
{
    const struct product product = {.of_a = CUBLAS_OP_N,
                                    .of_b = CUBLAS_OP_T,
                                    .m = shape->inputs,
                                    .n = shape->outputs,
                                    .k = shape->rows,
                                    .to = CUDA_R_32F,
                                    .scale = scale};
    return multiply(linear, &product, x, dy, dw);
}
