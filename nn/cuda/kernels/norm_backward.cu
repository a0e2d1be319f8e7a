/* norm_backward.cu - the backward pass of batch norm and of the layers that are fused with it; see norm.h.
 *
 * g is the gradient behind the ReLU, and avg() the mean over all rows:
 *     dx = gamma * inverse * (g - avg(g) - (x - mean) * inverse^2 * avg(g * (x - mean)))
 *        = a * g - b * (x - mean) - c
 * With pooling, g is 0 except at the maxima. So its sums need only the pooled tensors, which have a quarter of the rows.
 */
#include "nn/cuda/kernels/norm.h"

namespace
{

struct backward_pass {
    struct cuda_norm norm;
    struct cuda_norm_backward backward;
    struct norm_grid grid; /* over the rows of y */
    const void *x[2];      /* the inputs at the rows of y */
    const uint8_t *mask;   /* of the ReLU, or NULL if there is none or it is recomputed */
    bool stores_g;         /* The first kernel replaces dy by g. Otherwise both kernels compute g from dy. */
    float row_share;       /* 1 / the rows of x */
};

__device__ struct affine saved_affine(const struct cuda_norm_input &in)
{
    const unsigned c = own_channel();
    return {in.mean[c], in.inverse[c] * in.gamma[c], in.beta[c]};
}

/* ---- sums ---- */

template <typename T, int INPUTS> struct summed_row {
    struct packed<T> x[INPUTS], dy, more;
    unsigned open;
};

template <typename T, int INPUTS>
__device__ struct summed_row<T, INPUTS> load_summed_row(const struct backward_pass &pass, unsigned row) {
    const size_t e = pass.grid.element(row);
    struct summed_row<T, INPUTS> loaded = {
    };
#pragma unroll
    for (int i = 0; i < INPUTS; i++)
        loaded.x[i] = load_packed(static_cast<const T *>(pass.x[i]) + e);
    loaded.dy = load_packed(static_cast<const T *>(pass.backward.dy) + e);
    if (pass.backward.more)
        loaded.more = load_packed(static_cast<const T *>(pass.backward.more) + e);
    if (pass.mask)
        loaded.open = pass.mask[pass.grid.mask_byte(row)];
    return loaded;
}

/* Compute g for a row. If it is stored, it is rounded first, so that both kernels see the same values. */
template <typename T, int INPUTS>
__device__ void gradient_of(const struct backward_pass &pass, unsigned row, const struct summed_row<T, INPUTS> &loaded,
                            const struct affine *norm, float *g)
{
    float v[PACK];
    widen_pack(loaded.dy, g);
    if (pass.backward.more) {
        widen_pack(loaded.more, v);
#pragma unroll
        for (int k = 0; k < PACK; k++)
            g[k] += v[k];
    }
    if (pass.mask) {
#pragma unroll
        for (int k = 0; k < PACK; k++)
            g[k] = loaded.open >> k & 1 ? g[k] : 0;
    } else if (INPUTS == 1 && pass.norm.relu) {
        widen_pack(loaded.x[0], v);
#pragma unroll
        for (int k = 0; k < PACK; k++)
            g[k] = element_open(norm[k](v[k])) ? g[k] : 0;
    }
    if (pass.stores_g) {
        const struct packed<T> rounded = narrow_pack<T>(g);
        store_packed(static_cast<T *>(pass.backward.dy) + pass.grid.element(row), rounded);
        widen_pack(rounded, g);
    }
}

__device__ float2 sum_of(const struct terms &terms)
{
    float first = 0, second = 0;
    terms.each([&](float, float2 term) { first += term.x, second += term.y; });
    return make_float2(channel_sum(first), channel_sum(second));
}

template <int INPUTS> struct sums_shared {
    float2 lanes[INPUTS][LANE_PAIRS];
    struct affine norm[INPUTS][THREADS];
};

/* Write the sums of g and of g * (x - mean) over each part. */
template <typename T, int INPUTS>
__global__ void __launch_bounds__(THREADS, RESIDENT_BLOCKS) sums_kernel(struct backward_pass pass)
{
    DYNAMIC_SHARED(struct sums_shared<INPUTS>, shared);
    struct affine norm[INPUTS][PACK];
    float sum[PACK] = {}, product[INPUTS][PACK] = {};
    const auto prepare = [&] {
#pragma unroll
        for (int i = 0; i < INPUTS; i++)
            share_coefficients(saved_affine(pass.norm.input[i]), norm[i], shared->norm[i]);
    };
    each_row<BACKWARDS, sizeof(T) == 2 && INPUTS == 1 ? 256 : 160>(
        pass.grid, [&](unsigned row) { return load_summed_row<T, INPUTS>(pass, row); }, prepare,
        [&](unsigned row, const struct summed_row<T, INPUTS> &loaded) {
            float g[PACK], v[PACK];
            gradient_of(pass, row, loaded, norm[0], g);
#pragma unroll
            for (int k = 0; k < PACK; k++)
                sum[k] += g[k];
#pragma unroll
            for (int i = 0; i < INPUTS; i++) {
                widen_pack(loaded.x[i], v);
#pragma unroll
                for (int k = 0; k < PACK; k++)
                    product[i][k] = fmaf(g[k], v[k] - norm[i][k].mean, product[i][k]);
            }
        });
#pragma unroll
    for (unsigned i = 0; i < INPUTS; i++) {
        const float2 of_part = sum_of(terms_of_lanes(sum, product[i], shared->lanes[i]));
        if (writes_own_channel())
            terms_of_parts(pass.grid, pass.norm.workspace, i)[blockIdx.y] = of_part;
    }
}

/* ---- the gradient of the input ---- */

/* The coefficients of one channel. norm.scale is a. */
struct slopes {
    struct affine norm;
    float b, c;

    __device__ float operator()(float g, float x) const
    {
        return element_norm_gradient(g, x, norm.mean, norm.scale, b, c);
    }
};

/* Return the coefficients of the own channel of input i. The first part also stores dgamma and dbeta. */
__device__ struct slopes own_slopes(const struct backward_pass &pass, unsigned i)
{
    const struct cuda_norm_input &in = pass.norm.input[i];
    const unsigned c = own_channel();
    const struct affine norm = saved_affine(in);
    const float inverse = in.inverse[c];
    const float2 sums = sum_of(terms_of_parts(pass.grid, pass.norm.workspace, i));
    const float sum = sums.x, normalised = sums.y * inverse; /* This comes first, because inverse^3 could underflow. */
    if (blockIdx.y == 0 && writes_own_channel()) {
        in.dgamma[c] = pass.backward.scale * normalised;
        in.dbeta[c] = pass.backward.scale * sum;
    }
    return {norm, norm.scale * inverse * (normalised * pass.row_share), norm.scale * (sum * pass.row_share)};
}

template <typename T, int INPUTS> struct input_row {
    struct packed<T> x[INPUTS], dy;
};

template <typename T, int INPUTS>
__global__ void __launch_bounds__(THREADS, sizeof(T) * INPUTS <= 4 ? RESIDENT_BLOCKS : 1)
    input_kernel(struct backward_pass pass)
{
    DYNAMIC_SHARED(struct slopes, shared);
    const struct norm_grid &grid = pass.grid;
    const bool rectifies = INPUTS == 1 && pass.norm.relu && !pass.stores_g;
    struct slopes slopes[INPUTS][PACK];
    const auto load_row = [&](unsigned row) {
        struct input_row<T, INPUTS> loaded;
#pragma unroll
        for (int i = 0; i < INPUTS; i++)
            loaded.x[i] = load_packed(static_cast<const T *>(pass.x[i]) + grid.element(row));
        loaded.dy = load_packed(static_cast<const T *>(pass.backward.dy) + grid.element(row));
        return loaded;
    };
    const auto prepare = [&] {
#pragma unroll
        for (unsigned i = 0; i < INPUTS; i++)
            share_coefficients(own_slopes(pass, i), slopes[i], shared + i * THREADS);
    };
    each_row<FORWARDS, 128>(grid, load_row, prepare, [&](unsigned row, const struct input_row<T, INPUTS> &loaded) {
        float g[PACK], v[PACK];
        widen_pack(loaded.dy, g);
#pragma unroll
        for (int i = 0; i < INPUTS; i++) {
            widen_pack(loaded.x[i], v);
#pragma unroll
            for (int k = 0; k < PACK; k++) {
                const bool closed = rectifies && !element_open(slopes[i][k].norm(v[k]));
                v[k] = slopes[i][k](closed ? 0 : g[k], v[k]);
            }
            store_pack(static_cast<T *>(pass.norm.input[i].dx) + grid.element(row), v);
        }
    });
}

/* ---- the gradient of a pooled input ---- */

constexpr int CORNERS = 4;

/* The 2x2 input pixels from (2 y, 2 x) on lie only in the windows of the 2x2 output pixels from (y, x) on. Corners count
 * row by row. A missing output pixel has a gradient of 0. */
template <typename T> struct square {
    struct packed<T> x[CORNERS], g[CORNERS];
    uint2 which[CORNERS];
    unsigned first_row, inside; /* of the input: the row of corner 0, and one bit for each corner in the image */
};

template <typename T>
__device__ struct square<T> load_square(const struct backward_pass &pass, const struct pooling &pool, unsigned row) {
    const struct pixel out = pool.output_pixel(row);
    struct square<T> square = {
    };
    square.first_row = pool.input_row(out.image, 2 * out.y, 2 * out.x);
#pragma unroll
    for (unsigned corner = 0; corner < CORNERS; corner++) {
        const unsigned down = corner / 2, right = corner % 2;
        if (2 * out.y + down < pool.height && 2 * out.x + right < pool.width) {
            const size_t e = pass.grid.element(square.first_row + down * pool.width + right);
            square.x[corner] = load_packed(static_cast<const T *>(pass.norm.input[0].x) + e);
            square.inside |= 1U << corner;
        }
        if (out.y + down < pool.out_height && out.x + right < pool.out_width) {
            const size_t e = pass.grid.element(row + down * pool.out_width + right);
            square.g[corner] = load_packed(static_cast<const T *>(pass.backward.dy) + e);
            square.which[corner] = *reinterpret_cast<const uint2 *>(pool.which + e);
        }
    }
    return square;
}

/* Add the gradients of all windows in which the input pixel at `corner` was the maximum. */
template <typename T>
__device__ void gather(const struct square<T> &square, unsigned corner, float *g)
{
    const unsigned down = corner / 2, right = corner % 2;
#pragma unroll
    for (unsigned window = 0; window < CORNERS; window++) {
        if (window / 2 > down || window % 2 > right)
            continue;
        const unsigned tap = (down + 1 - window / 2 * 2) * WINDOW + right + 1 - window % 2 * 2;
        float v[PACK];
        widen_pack(square.g[window], v);
#pragma unroll
        for (unsigned k = 0; k < PACK; k++) {
            const unsigned taps = k < 4 ? square.which[window].x : square.which[window].y;
            if ((taps >> k % 4 * 8 & 0xff) == tap)
                g[k] += v[k];
        }
    }
}

template <typename T>
__global__ void __launch_bounds__(THREADS, sizeof(T) == 2 ? RESIDENT_BLOCKS : 1)
    pooled_input_kernel(struct backward_pass pass, struct pooling pool)
{
    DYNAMIC_SHARED(struct slopes, shared);
    struct slopes slopes[PACK];
    each_row<FORWARDS, 0>(
        pass.grid, [&](unsigned row) { return load_square<T>(pass, pool, row); },
        [&] { share_coefficients(own_slopes(pass, 0), slopes, shared); },
        [&](unsigned, const struct square<T> &square) {
#pragma unroll
            for (unsigned corner = 0; corner < CORNERS; corner++) {
                if (!(square.inside >> corner & 1))
                    continue;
                float g[PACK] = {}, v[PACK];
                gather(square, corner, g);
                widen_pack(square.x[corner], v);
#pragma unroll
                for (int k = 0; k < PACK; k++)
                    v[k] = slopes[k](g[k], v[k]);
                const unsigned row = square.first_row + corner / 2 * pool.width + corner % 2;
                store_pack(static_cast<T *>(pass.norm.input[0].dx) + pass.grid.element(row), v);
            }
        });
}

/* ---- launches ---- */

template <typename T, int INPUTS> int launch_backward(cuda_stream stream, const struct backward_pass &pass)
{
    const dim3 blocks = pass.grid.blocks(), block = pass.grid.block();
    const size_t shared = INPUTS * THREADS * sizeof(struct slopes);
    LAUNCHED(launch(sums_kernel<T, INPUTS>, blocks, block, sizeof(struct sums_shared<INPUTS>), stream, pass));
    if (pass.norm.pool)
        return launch(pooled_input_kernel<T>, blocks, block, shared, stream, pass, pooling_of<T>(&pass.norm));
    return launch(input_kernel<T, INPUTS>, blocks, block, shared, stream, pass);
}

bool bad_backward(const struct cuda_norm *norm, const struct cuda_norm_backward *backward)
{
    const struct cuda_norm_input &first = norm->input[0], &last = norm->input[norm->inputs - 1];
    const bool needs_saved = norm->pool || (norm->relu && norm->inputs > 1);
    if (needs_saved && norm->saved == nullptr)
        return true;
    if ((norm->inputs > 1 && first.dx == last.dx) || (norm->pool && first.dx == backward->dy))
        return true;
    return !aligned_16(backward->dy) || !aligned_16(backward->more) || !aligned_16(first.dx) || !aligned_16(last.dx);
}

} // namespace

int cuda_norm_backward(cuda_stream stream, const struct cuda_norm *norm, const struct cuda_norm_backward *backward)
{
    if (bad_norm(norm) || bad_backward(norm, backward))
        return CUDA_BAD_ARGUMENT;
    const size_t rows = rows_of(norm->shape);
    if (rows == 0)
        return 0;
    struct backward_pass pass;
    pass.norm = *norm;
    pass.backward = *backward;
    pass.grid = norm_grid_of(norm->shape, norm->pool ? rows_of(pooled(norm->shape)) : rows);
    pass.x[0] = norm->pool ? norm->saved : norm->input[0].x;
    pass.x[1] = norm->input[1].x;
    pass.mask = norm->pool ? nullptr : static_cast<const uint8_t *>(norm->saved);
    pass.stores_g = backward->more || norm->saved;
    pass.row_share = (float)(1 / (double)rows);
    return with_inputs(norm, [&](auto element, auto inputs) {
        return launch_backward<decltype(element), decltype(inputs)::value>(stream, pass);
    });
}
