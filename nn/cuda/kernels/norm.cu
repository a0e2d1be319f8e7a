/* norm.cu - the forward pass of batch norm, fused with the residual addition, ReLU and max pooling; see norm.h. */
#include "nn/cuda/kernels/norm.h"

namespace
{

/* Each source has `least` rows, and the first `longer` sources have `extra` more. If `longer` has a fraction, the next
 * source has that fraction of `extra`. The counts are given as shares of all rows. */
struct shares {
    float least, extra, longer;

    __device__ float operator()(float source) const
    {
        return fmaf(__saturatef(longer - source), extra, least);
    }
};

__device__ struct shares shares_of_lanes(const struct norm_grid &grid)
{
    const unsigned before = blockIdx.y * grid.lanes, rest = grid.rest > before ? grid.rest - before : 0;
    const unsigned longer = rest < grid.lanes ? rest : grid.lanes;
    const float row = 1 / (float)(grid.whole * grid.lanes + longer);
    return {(float)grid.whole * row, row, (float)longer};
}

struct shares shares_of_parts(const struct norm_grid &grid)
{
    const double extra = (double)grid.lanes / grid.rows;
    return {(float)(grid.whole * extra), (float)extra, (float)grid.rest / (float)grid.lanes};
}

struct forward_pass {
    struct cuda_norm norm;
    struct cuda_norm_forward forward;
    struct norm_grid grid; /* over the rows of x */
    struct shares parts;
    bool training;
    float unbias; /* turns the batch's variance into the unbiased one */
};

/* ---- statistics ---- */

/* Merge the means and variances of the sources (Chan, Golub, LeVeque). The means are taken relative to the first one.
 * Rounding errors are then proportional to the standard deviation, however large the mean is. All terms of the variance
 * are positive, so none cancels another. */
__device__ float2 merge(const struct terms &terms, const struct shares &share_of)
{
    const float origin = terms[0].x;
    float offset = 0, variance = 0;
    terms.each([&](float source, float2 term) { offset = fmaf(share_of(source), term.x - origin, offset); });
    offset = channel_sum(offset);
    terms.each([&](float source, float2 term) {
        const float share = share_of(source), apart = term.x - origin - offset;
        variance += fmaf(share * apart, apart, share * term.y);
    });
    return make_float2(origin + offset, channel_sum(variance));
}

/* Write the mean and the variance of each part. blockIdx.z selects the input.
 *
 * A thread rounds its running mean at each row. For f32, it therefore first subtracts a row of its part, which removes a
 * large mean. With 16 bits, x itself is far coarser than that rounding. */
template <typename T>
__global__ void __launch_bounds__(THREADS, RESIDENT_BLOCKS) statistics_kernel(struct forward_pass pass)
{
    DYNAMIC_SHARED(float2, shared);
    const struct norm_grid &grid = pass.grid;
    const T *const x = static_cast<const T *>(blockIdx.z == 0 ? pass.norm.input[0].x : pass.norm.input[1].x);
    float count = 0, share = 0, mean[PACK] = {}, squares[PACK] = {}, variance[PACK], origin[PACK] = {};
    if constexpr (std::is_same_v<T, float>)
        load_pack(x + grid.element(blockIdx.y * grid.lanes), origin);
    each_row<BACKWARDS, 128>(
        grid, [&](unsigned row) { return load_packed(x + grid.element(row)); }, [] {},
        [&](unsigned, const struct packed<T> &pack) {
            float v[PACK];
            widen_pack(pack, v);
            share = 1 / ++count;
#pragma unroll
            for (int k = 0; k < PACK; k++)
                element_welford(v[k] - origin[k], share, &mean[k], &squares[k]);
        });
#pragma unroll
    for (int k = 0; k < PACK; k++) {
        mean[k] += origin[k];
        variance[k] = share * squares[k];
    }
    const float2 of_part = merge(terms_of_lanes(mean, variance, shared), shares_of_lanes(grid));
    if (writes_own_channel())
        terms_of_parts(grid, pass.norm.workspace, blockIdx.z)[blockIdx.y] = of_part;
}

/* Return an updated running statistic. In this form, the rounding of 1 - momentum cannot bias it. */
__device__ float moved_towards(float running, float value, float momentum)
{
    return fmaf(momentum, value - running, running);
}

/* Return the batch norm of the own channel of input i. In training, the first part also stores the statistics. */
__device__ struct affine own_affine(const struct forward_pass &pass, unsigned i)
{
    const struct cuda_norm_input &in = pass.norm.input[i];
    const struct norm_grid &grid = pass.grid;
    const unsigned c = own_channel();
    const bool stores = pass.training && blockIdx.y == 0 && writes_own_channel();
    const float gamma = in.gamma[c], beta = in.beta[c];
    float2 running = make_float2(0, 0);
    if (stores || !pass.training)
        running = make_float2(in.running_mean[c], in.running_variance[c]);
    float2 statistics = running;
    if (pass.training)
        statistics = merge(terms_of_parts(grid, pass.norm.workspace, i), pass.parts);
    const float mean = statistics.x, variance = statistics.y, inverse = 1 / sqrtf(variance + pass.norm.epsilon);
    if (stores) {
        in.mean[c] = mean;
        in.inverse[c] = inverse;
        in.running_mean[c] = moved_towards(running.x, mean, pass.forward.momentum);
        in.running_variance[c] = moved_towards(running.y, variance * pass.unbias, pass.forward.momentum);
    }
    return {mean, inverse * gamma, beta};
}

/* ---- the result ---- */

template <typename T> struct summands {
    struct packed<T> x, addend;
};

/* Return one bit for each element of a pack that the ReLU lets pass. */
__device__ uint8_t open_bits(const float *v)
{
    unsigned open = 0;
#pragma unroll
    for (int k = 0; k < PACK; k++)
        open |= (unsigned)element_open(v[k]) << k;
    return (uint8_t)open;
}

__device__ void rectify(float *v)
{
#pragma unroll
    for (int k = 0; k < PACK; k++)
        v[k] = element_relu(v[k]);
}

template <typename T, int INPUTS>
__global__ void __launch_bounds__(THREADS, RESIDENT_BLOCKS) result_kernel(struct forward_pass pass)
{
    DYNAMIC_SHARED(struct affine, shared);
    const struct norm_grid &grid = pass.grid;
    const T *const x = static_cast<const T *>(pass.norm.input[0].x);
    const T *const addend = static_cast<const T *>(INPUTS == 2 ? pass.norm.input[1].x : pass.forward.addend);
    uint8_t *const mask = static_cast<uint8_t *>(pass.norm.saved);
    struct affine norm[INPUTS][PACK];
    const auto load_row = [&](unsigned row) {
        struct summands<T> loaded = {
            load_packed(x + grid.element(row)),
            {
            }
        };
        if (addend)
            loaded.addend = load_packed(addend + grid.element(row));
        return loaded;
    };
    const auto prepare = [&] {
#pragma unroll
        for (unsigned i = 0; i < INPUTS; i++)
            share_coefficients(own_affine(pass, i), norm[i], shared + i * THREADS);
    };
    each_row<FORWARDS, 128>(grid, load_row, prepare, [&](unsigned row, const struct summands<T> &loaded) {
        float v[PACK], z[PACK];
        widen_pack(loaded.x, v);
#pragma unroll
        for (int k = 0; k < PACK; k++)
            v[k] = norm[0][k](v[k]);
        if (addend) {
            widen_pack(loaded.addend, z);
#pragma unroll
            for (int k = 0; k < PACK; k++)
                v[k] += INPUTS == 2 ? norm[INPUTS - 1][k](z[k]) : z[k];
        }
        if (mask)
            mask[grid.mask_byte(row)] = open_bits(v);
        if (pass.norm.relu)
            rectify(v);
        store_pack(static_cast<T *>(pass.forward.y) + grid.element(row), v);
    });
}

/* ---- the pooled result ---- */

template <typename T> struct window {
    struct packed<T> x[TAPS];
    unsigned inside; /* one bit for each tap that lies in the image */
};

template <typename T>
__device__ struct window<T> load_window(const T *x, const struct norm_grid &grid, const struct pooling &pool,
                                        unsigned row) {
    const struct pixel out = pool.output_pixel(row);
    struct window<T> window = {
    };
#pragma unroll
    for (unsigned tap = 0; tap < TAPS; tap++) {
        /* Above and to the left of the image, these wrap around. */
        const unsigned in_y = 2 * out.y + tap / WINDOW - 1, in_x = 2 * out.x + tap % WINDOW - 1;
        if (in_y < pool.height && in_x < pool.width) {
            window.x[tap] = load_packed(x + grid.element(pool.input_row(out.image, in_y, in_x)));
            window.inside |= 1U << tap;
        }
    }
    return window;
}

/* For each channel, the largest normalised value of a window, with its x and its tap. */
struct maxima {
    float y[PACK], x[PACK];
    unsigned tap[PACK];
};

template <typename T> __device__ struct maxima maxima_of(const struct window<T> &window, const struct affine *norm)
{
    struct maxima best;
#pragma unroll
    for (int k = 0; k < PACK; k++)
        best.y[k] = -INFINITY, best.x[k] = 0, best.tap[k] = 0;
#pragma unroll
    for (int tap = TAPS - 1; tap >= 0; tap--) { /* An earlier tap replaces an equal one. */
        if (!(window.inside >> tap & 1))
            continue;
        float v[PACK];
        widen_pack(window.x[tap], v);
#pragma unroll
        for (int k = 0; k < PACK; k++) {
            const float y = norm[k](v[k]);
            if (y >= best.y[k] || element_is_nan(y))
                best.y[k] = y, best.x[k] = v[k], best.tap[k] = (unsigned)tap;
        }
    }
    return best;
}

__device__ uint32_t four_bytes(const unsigned *byte)
{
    return byte[0] | byte[1] << 8 | byte[2] << 16 | byte[3] << 24;
}

/* `grid` covers the rows of y. The ReLU commutes with the maximum, and so is applied last. */
template <typename T>
__global__ void __launch_bounds__(THREADS, sizeof(T) == 2 ? RESIDENT_BLOCKS : 1)
    pooled_result_kernel(struct forward_pass pass, struct norm_grid grid, struct pooling pool)
{
    DYNAMIC_SHARED(struct affine, shared);
    const T *const x = static_cast<const T *>(pass.norm.input[0].x);
    struct affine norm[PACK];
    each_row<FORWARDS, 0>(
        grid, [&](unsigned row) { return load_window(x, grid, pool, row); },
        [&] { share_coefficients(own_affine(pass, 0), norm, shared); },
        [&](unsigned row, const struct window<T> &window) {
            const size_t e = grid.element(row);
            struct maxima best = maxima_of(window, norm);
            rectify(best.y);
            store_pack(static_cast<T *>(pass.forward.y) + e, best.y);
            if (!pass.training)
                return;
            store_pack(static_cast<T *>(pool.chosen) + e, best.x);
            *reinterpret_cast<uint2 *>(pool.which + e) = make_uint2(four_bytes(best.tap), four_bytes(best.tap + 4));
        });
}

/* ---- launches ---- */

template <typename T, int INPUTS> int launch_forward(cuda_stream stream, const struct forward_pass &pass)
{
    const struct norm_grid &grid = pass.grid;
    const size_t shared = INPUTS * THREADS * sizeof(struct affine);
    if (pass.training)
        LAUNCHED(
            launch(statistics_kernel<T>, grid.blocks(INPUTS), grid.block(), LANE_PAIRS * sizeof(float2), stream, pass));
    if (!pass.norm.pool)
        return launch(result_kernel<T, INPUTS>, grid.blocks(), grid.block(), shared, stream, pass);
    const struct norm_grid of_y = norm_grid_of(pass.norm.shape, rows_of(pooled(pass.norm.shape)));
    return launch(pooled_result_kernel<T>, of_y.blocks(), of_y.block(), shared, stream, pass, of_y,
                  pooling_of<T>(&pass.norm));
}

int run_forward(cuda_stream stream, const struct cuda_norm *norm, const struct cuda_norm_forward *forward,
                bool training)
{
    if (bad_norm(norm) || !aligned_16(forward->addend) || !aligned_16(forward->y))
        return CUDA_BAD_ARGUMENT;
    if (forward->addend && (norm->pool || norm->inputs > 1))
        return CUDA_BAD_ARGUMENT;
    const bool sums = forward->addend || norm->inputs > 1, saves = norm->pool || (norm->relu && sums);
    if (training && saves != (norm->saved != nullptr))
        return CUDA_BAD_ARGUMENT;
    const size_t rows = rows_of(norm->shape);
    if (rows == 0)
        return 0;
    const float unbias = rows > 1 ? (float)((double)rows / (double)(rows - 1)) : 1;
    const struct norm_grid grid = norm_grid_of(norm->shape, rows);
    struct forward_pass pass = {*norm, *forward, grid, shares_of_parts(grid), training, unbias};
    if (!training)
        pass.norm.saved = nullptr;
    return with_inputs(norm, [&](auto element, auto inputs) {
        return launch_forward<decltype(element), decltype(inputs)::value>(stream, pass);
    });
}

} // namespace

size_t cuda_norm_workspace(const struct cuda_shape *shape)
{
    const size_t rows = rows_of(*shape), inputs = 2;
    if (rows == 0 || shape->channels < PACK)
        return 0;
    return inputs * norm_grid_of(*shape, rows).parts * (size_t)shape->channels * sizeof(float2);
}

int cuda_norm_forward(cuda_stream stream, const struct cuda_norm *norm, const struct cuda_norm_forward *forward)
{
    return run_forward(stream, norm, forward, true);
}

int cuda_norm_infer(cuda_stream stream, const struct cuda_norm *norm, const struct cuda_norm_forward *forward)
{
    return run_forward(stream, norm, forward, false);
}
