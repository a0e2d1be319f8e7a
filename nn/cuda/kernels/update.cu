/* update.cu - kernels for optimizers, weighted sums, and conversions to and from cuDNN's format. */
#include "comm/cuda/launch.h"
#include "nn/cuda/element.h"
#include "nn/cuda/kernels.h"

namespace
{

/* ---- which tensor an element belongs to ---- */

/* Return the index of the last tensor that starts at or before element e, or 0 if none does. */
__device__ int find_tensor(const struct cuda_arena &arena, size_t e)
{
    int low = 0, high = arena.tensors - 1;
    while (low < high) {
        const int middle = low + (high - low + 1) / 2;
        if (arena.tensor[middle].offset <= e)
            low = middle;
        else
            high = middle - 1;
    }
    return low;
}

__device__ bool has(const struct cuda_tensor &tensor, size_t e, size_t count)
{
    return e >= tensor.offset && e + count <= tensor.offset + tensor.count;
}

__device__ size_t copy_offset(const struct cuda_tensor &tensor, size_t e)
{
    const size_t within = e - tensor.offset;
    if (tensor.channels == tensor.padded)
        return tensor.copy + within;
    return tensor.copy + within / tensor.channels * tensor.padded + within % tensor.channels;
}

/* True if the copy of elements e to e + count - 1 is an aligned pack. */
__device__ bool is_copy_a_pack(const struct cuda_tensor &tensor, size_t e, int count)
{
    return count == PACK && tensor.channels == tensor.padded && copy_offset(tensor, e) % PACK == 0;
}

template <typename T>
__device__ void load_copy(const T *copy, const struct cuda_tensor &tensor, size_t e, int count, float *v)
{
    if (is_copy_a_pack(tensor, e, count)) {
        load_pack(copy + copy_offset(tensor, e), v);
        return;
    }
    for (int k = 0; k < count; k++)
        v[k] = widen(copy[copy_offset(tensor, e + (size_t)k)]);
}

/* Write the values `v` of parameters e to e + count - 1 into `copy`, the weight buffer for cuDNN and cuBLAS. */
template <typename T>
__device__ void store_copy(T *copy, const struct cuda_tensor &tensor, size_t e, int count, const float *v)
{
    if (tensor.copy == CUDA_NO_COPY)
        return;
    if (is_copy_a_pack(tensor, e, count)) {
        store_pack(copy + copy_offset(tensor, e), v);
        return;
    }
    for (int k = 0; k < count; k++)
        narrow(v[k], copy + copy_offset(tensor, e + (size_t)k));
}

__device__ void store_copy_as(enum dtype storage, void *copy, const struct cuda_tensor &tensor, size_t e, int count,
                              const float *v)
{
    if (storage == DTYPE_BF16)
        store_copy(static_cast<bf16 *>(copy), tensor, e, count, v);
    else if (storage == DTYPE_F16)
        store_copy(static_cast<f16 *>(copy), tensor, e, count, v);
    else
        store_copy(static_cast<float *>(copy), tensor, e, count, v);
}

/* Call f.some(tensor, start, count) for all parameters. `count` is 8 for an aligned group within one tensor, else 1. */
template <typename F> struct by_tensor {
    struct cuda_arena arena;
    size_t first; /* a multiple of PACK */
    F f;

    __device__ void operator()(size_t start, int n) const
    {
        const size_t e = first + start;
        int t = find_tensor(arena, e);
        if (n == PACK && has(arena.tensor[t], e, PACK)) {
            f.some(t, e, PACK);
            return;
        }
        for (int k = 0; k < n; k++) {
            const size_t i = e + (size_t)k;
            while (t + 1 < arena.tensors && arena.tensor[t + 1].offset <= i)
                t++;
            if (has(arena.tensor[t], i, 1))
                f.some(t, i, 1);
        }
    }
};

template <typename F> int each_of_tensors(cuda_stream stream, const struct cuda_arena *arena, F f)
{
    if (arena->tensors < 1)
        return 0;
    const size_t first = arena->begin / PACK * PACK;
    return each_pack(stream, arena->end - first, by_tensor<F>{*arena, first, f});
}

/* ---- working copies, gradients of filters ---- */

template <typename T> struct pack_copy {
    const struct cuda_tensor *tensor;
    const float *parameters;
    T *copy;

    __device__ void some(int t, size_t e, int count) const
    {
        float v[PACK];
        load(parameters + e, count, v);
        store_copy(copy, tensor[t], e, count, v);
    }
};

template <typename T> struct unpack_copy {
    const struct cuda_tensor *tensor;
    const T *copy;
    float scale;
    float *gradients;

    __device__ void some(int t, size_t e, int count) const
    {
        if (tensor[t].copy == CUDA_NO_COPY)
            return;
        float v[PACK];
        load_copy(copy, tensor[t], e, count, v);
        for (int k = 0; k < count; k++)
            v[k] = scale * v[k];
        store(gradients + e, count, v);
    }
};

/* ---- SGD and AdamW ---- */

/* SGD uses one learning rate for all tensors. LARS scales the gradient by a per-tensor rate before adding momentum. */
template <enum update_rule RULE> struct update_step {
    const struct cuda_tensor *tensor;
    struct cuda_update in;
    const float *rates; /* LARS only */
    struct adamw_factors adamw;
    float *squares; /* AdamW only */

    __device__ void some(int t, size_t e, int count) const
    {
        float g[PACK], w[PACK], u[PACK], v[PACK];
        load(in.gradients + e, count, g);
        load(in.parameters + e, count, w);
        load(in.momentum + e, count, u);
        if constexpr (RULE == UPDATE_ADAMW)
            load(squares + e, count, v);
        const float decay = tensor[t].decays ? in.weight_decay : tensor[t].bias ? in.bias_decay : in.norm_decay;
        bool finite = true;
        for (int k = 0; k < count; k++) {
            finite = finite && element_is_finite(g[k]);
            g[k] = in.gradient_scale * g[k];
            if constexpr (RULE == UPDATE_ADAMW)
                element_adamw(g[k], &w[k], &u[k], &v[k], in.rate, &adamw, decay);
            else if constexpr (RULE == UPDATE_LARS)
                element_lars(g[k], &w[k], &u[k], rates[t], in.momentum_factor, decay);
            else if (in.nesterov)
                element_nesterov(g[k], &w[k], &u[k], in.rate, in.momentum_factor, decay);
            else
                element_sgd(g[k], &w[k], &u[k], in.rate, in.momentum_factor, decay);
        }
        store((in.predicted ? in.predicted : in.parameters) + e, count, w);
        if (in.copy)
            store_copy_as(in.storage, in.copy, tensor[t], e, count, w);
        if (!in.predicted)
            store(in.momentum + e, count, u);
        if constexpr (RULE == UPDATE_ADAMW)
            store(squares + e, count, v);
        if (!finite && in.not_finite)
            atomicOr(in.not_finite, 1U);
    }
};

/* ---- LARS ---- */

constexpr int NORM_PARTS = 64;

/* The workspace has one of these for each tensor. */
struct squares {
    double parameters[NORM_PARTS], gradients[NORM_PARTS];
    uint32_t arrived;
};

/* Return the Euclidean norm from the sums of squares of all parts. */
__device__ double norm_of(const volatile double *part, double *shared)
{
    return sqrt(block_sum(threadIdx.x < NORM_PARTS ? part[threadIdx.x] : 0.0, shared));
}

/* Each block sums the squared parameters and squared gradients of one part of a tensor. The tensor's last block then
 * computes its rate. */
__global__ void __launch_bounds__(THREADS)
    rates_kernel(struct cuda_arena arena, struct cuda_update in, struct cuda_lars lars)
{
    DYNAMIC_SHARED(double, shared);
    const struct cuda_tensor tensor = arena.tensor[blockIdx.y];
    struct squares *const squares = static_cast<struct squares *>(lars.workspace) + blockIdx.y;
    float *const rate = lars.rates + blockIdx.y;
    if (!tensor.decays) {
        if (thread_index() == 0)
            *rate = in.rate;
        return;
    }
    float w2 = 0, g2 = 0;
    for (size_t i = thread_index(); i < tensor.count; i += thread_count()) {
        const float w = in.parameters[tensor.offset + i], g = in.gradients[tensor.offset + i];
        w2 = fmaf(w, w, w2);
        g2 = fmaf(g, g, g2);
    }
    const double w_sum = block_sum((double)w2, shared), g_sum = block_sum((double)g2, shared);
    if (threadIdx.x == 0) {
        squares->parameters[blockIdx.x] = w_sum;
        squares->gradients[blockIdx.x] = g_sum;
    }
    if (!is_last_block(&squares->arrived, NORM_PARTS, reinterpret_cast<uint32_t *>(shared + THREADS)))
        return;
    const double w = norm_of(squares->parameters, shared);
    const double g = (double)in.gradient_scale * norm_of(squares->gradients, shared);
    if (threadIdx.x == 0) {
        const double local = (double)lars.trust * w / (g + (double)in.weight_decay * w);
        *rate = w > 0 && g > 0 ? (float)((double)in.rate * local) : in.rate;
    }
}

bool bad_update(const struct cuda_update *update)
{
    if (update->copy && (!aligned_16(update->copy) || with_storage(update->storage, [](auto) { return 0; }) != 0))
        return true;
    return !aligned_16(update->gradients) || !aligned_16(update->parameters) || !aligned_16(update->momentum) ||
           !aligned_16(update->predicted);
}

/* ---- weighted sums ---- */

struct combine {
    struct combination sum;
    uint32_t *not_finite;

    template <int W> __device__ void some(size_t e) const
    {
        float total[W], v[W];
        bool finite = true;
        load_wide<W>(sum.from[0] + e, total);
        if (sum.factor[0] != 1) { /* a copy must keep the bits of a NaN */
            for (int k = 0; k < W; k++)
                total[k] = sum.factor[0] * total[k];
        }
#pragma unroll
        for (int t = 1; t < COMBINATION_TERMS; t++) {
            if (t >= sum.terms)
                break;
            load_wide<W>(sum.from[t] + e, v);
            for (int k = 0; k < W; k++)
                total[k] += sum.factor[t] * v[k];
        }
        store_wide<W>(sum.to + e, total);
        for (int k = 0; k < W; k++)
            finite = finite && element_is_finite(total[k]);
        if (!finite && not_finite)
            atomicOr(not_finite, 1U);
    }
    __device__ void vector(size_t i) const
    {
        some<PACK>(sum.offset + i);
    }
    __device__ void element(size_t i) const
    {
        some<1>(sum.offset + i);
    }
};

} // namespace

int cuda_pack(cuda_stream stream, const struct cuda_arena *arena, const float *parameters, enum dtype storage,
              void *copy)
{
    if (!aligned_16(parameters) || !aligned_16(copy))
        return CUDA_BAD_ARGUMENT;
    return with_storage(storage, [=](auto element) {
        typedef decltype(element) T;
        return each_of_tensors(stream, arena, pack_copy<T>{arena->tensor, parameters, static_cast<T *>(copy)});
    });
}

int cuda_unpack(cuda_stream stream, const struct cuda_arena *arena, enum dtype storage, const void *copy, float scale,
                float *gradients)
{
    if (!aligned_16(gradients) || !aligned_16(copy))
        return CUDA_BAD_ARGUMENT;
    return with_storage(storage, [=](auto element) {
        typedef decltype(element) T;
        return each_of_tensors(stream, arena,
                               unpack_copy<T>{arena->tensor, static_cast<const T *>(copy), scale, gradients});
    });
}

int cuda_sgd(cuda_stream stream, const struct cuda_arena *arena, const struct cuda_update *update)
{
    if (bad_update(update))
        return CUDA_BAD_ARGUMENT;
    return each_of_tensors(stream, arena, update_step<UPDATE_SGD>{arena->tensor, *update, nullptr, {}, nullptr});
}

int cuda_adamw(cuda_stream stream, const struct cuda_arena *arena, const struct cuda_update *update,
               const struct adamw_factors *factors, float *squares)
{
    if (bad_update(update) || !aligned_16(squares) || update->predicted)
        return CUDA_BAD_ARGUMENT;
    return each_of_tensors(stream, arena,
                           update_step<UPDATE_ADAMW>{arena->tensor, *update, nullptr, *factors, squares});
}

size_t cuda_lars_workspace(int tensors)
{
    return (size_t)tensors * sizeof(struct squares);
}

int cuda_lars(cuda_stream stream, const struct cuda_arena *arena, const struct cuda_update *update,
              const struct cuda_lars *lars)
{
    if (bad_update(update) || arena->tensors > UINT16_MAX)
        return CUDA_BAD_ARGUMENT;
    if (arena->tensors < 1)
        return 0;
    const unsigned tensors = (unsigned)arena->tensors;
    LAUNCHED(launch(rates_kernel, dim3(NORM_PARTS, tensors), dim3(THREADS), (THREADS + 1) * sizeof(double), stream,
                    *arena, *update, *lars));
    return each_of_tensors(stream, arena, update_step<UPDATE_LARS>{arena->tensor, *update, lars->rates, {}, nullptr});
}

int cuda_combine(cuda_stream stream, const struct combination *sum, uint32_t *not_finite)
{
    if (sum->terms < 1 || sum->terms > COMBINATION_TERMS)
        return CUDA_BAD_ARGUMENT;
    struct array_ref arrays[COMBINATION_TERMS + 1];
    for (int t = 0; t <= COMBINATION_TERMS; t++)
        arrays[t] = {(t < sum->terms ? sum->from[t] : sum->to) + sum->offset, sizeof(float)};
    return each_in_span<PACK>(stream, make_span<PACK>(sum->count, arrays), combine{*sum, not_finite});
}
