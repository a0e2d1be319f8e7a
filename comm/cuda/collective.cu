/* collective.cu - element-wise reductions for collectives, bit-identical to comm/kernels/kernels.c. */
#include "comm/cuda/launch.h"

namespace
{

/* ---- arithmetic types and operators ---- */

template <typename T> struct number { /* f32, f64, i32 and i64 need no conversion */
    typedef T value;
    __device__ static T get(T stored)
    {
        return stored;
    }
    __device__ static T put(T v)
    {
        return v;
    }
};

template <typename Half> struct half_number {
    typedef float value;
    __device__ static float get(Half stored)
    {
        return widen(stored);
    }
    __device__ static Half put(float v)
    {
        Half stored;
        narrow(v, &stored);
        return stored;
    }
};

template <> struct number<wire_f16> : half_number<wire_f16> {
};
template <> struct number<wire_bf16> : half_number<wire_bf16> {
};

struct sum {
    template <typename N> __device__ static N combine(N a, N b)
    {
        if constexpr (std::is_integral_v<N>) /* Integer sums wrap around. */
            return (N)((std::make_unsigned_t<N>)a + (std::make_unsigned_t<N>)b);
        else
            return a + b;
    }
};

template <typename N> __device__ N quiet_nan()
{
    typedef std::conditional_t<sizeof(N) == 4, uint32_t, uint64_t> Bits;
    const Bits bits = (Bits)(sizeof(N) == 4 ? 0x7fc00000U : 0x7ff8000000000000U);
    N value;
    memcpy(&value, &bits, sizeof value);
    return value;
}

/* Minimum or maximum. The result is NaN if either operand is NaN, and -0 counts as less than +0. */
template <enum reduce_op OP> struct extremum {
    template <typename N> __device__ static N combine(N a, N b)
    {
        bool less = a < b;
        if constexpr (std::is_floating_point_v<N>) {
            if (isnan(a) || isnan(b))
                return quiet_nan<N>();
            if (a == b)
                less = signbit(a);
        }
        return less == (OP == REDUCE_MIN) ? a : b;
    }
};

/* A 16-byte vector of W elements. */
template <typename T> struct words {
    enum { W = 16 / sizeof(T) };
    union {
        uint4 all;
        T element[W];
    };
};

template <typename T> __device__ void read_words(const T *from, struct words<T> *to)
{
    to->all = *reinterpret_cast<const uint4 *>(from);
}

template <typename T> __device__ void write_words(T *to, const struct words<T> &from)
{
    *reinterpret_cast<uint4 *>(to) = from.all;
}

/* ---- reduction ---- */

struct terms {
    const void *at[CUDA_TERMS_MOST];
    int count;
};

/* Reduce several arrays in one pass. Rounding to T after each operation gives the same result as one pass per array. */
template <typename T, typename Op> struct reduce {
    typedef number<T> as;
    typedef typename as::value N;
    T *dst;
    struct terms terms;
    N divisor;
    bool divides;

    __device__ const T *term(int t) const
    {
        return static_cast<const T *>(terms.at[t]);
    }
    __device__ T finish(N v) const
    {
        return as::put(divides ? v / divisor : v);
    }
    __device__ void vector(size_t i) const
    {
        struct words<T> result, next;
        read_words(term(0) + i, &result);
        for (int t = 1; t < terms.count; t++) {
            const bool last = t == terms.count - 1;
            read_words(term(t) + i, &next);
#pragma unroll
            for (int k = 0; k < words<T>::W; k++) {
                const N v = Op::combine(as::get(result.element[k]), as::get(next.element[k]));
                result.element[k] = last ? finish(v) : as::put(v);
            }
        }
        write_words(dst + i, result);
    }
    __device__ void element(size_t i) const
    {
        T result = term(0)[i];
        for (int t = 1; t < terms.count; t++) {
            const N v = Op::combine(as::get(result), as::get(term(t)[i]));
            result = t == terms.count - 1 ? finish(v) : as::put(v);
        }
        dst[i] = result;
    }
};

template <typename T, typename Op>
int reduce_range(cuda_stream stream, T *dst, const struct terms &terms, size_t count, double divisor, bool divides)
{
    constexpr int W = words<T>::W;
    struct array_ref arrays[CUDA_TERMS_MOST + 1];
    for (int t = 0; t < CUDA_TERMS_MOST; t++)
        arrays[t + 1] = {terms.at[t < terms.count ? t : 0], sizeof(T)};
    arrays[0] = {dst, sizeof(T)};
    typedef typename number<T>::value N;
    return each_in_span<W>(stream, make_span<W>(count, arrays), reduce<T, Op>{dst, terms, (N)divisor, divides});
}

template <typename T>
int reduce_by(cuda_stream stream, enum reduce_op op, T *dst, const struct terms &terms, size_t count, double divisor)
{
    switch (op) {
    case REDUCE_SUM:
    case REDUCE_AVG:
        return reduce_range<T, sum>(stream, dst, terms, count, divisor, op == REDUCE_AVG && divisor != 1);
    case REDUCE_MIN:
        return reduce_range<T, extremum<REDUCE_MIN>>(stream, dst, terms, count, 1, false);
    case REDUCE_MAX:
        return reduce_range<T, extremum<REDUCE_MAX>>(stream, dst, terms, count, 1, false);
    default:
        return CUDA_BAD_ARGUMENT;
    }
}

/* Call f(T()), where T is the C++ type of `dtype`. */
template <typename F> int with_dtype(enum dtype dtype, F f)
{
    switch (dtype) {
    case DTYPE_F64:
        return f(double());
    case DTYPE_I32:
        return f(int32_t());
    case DTYPE_I64:
        return f(int64_t());
    default:
        return with_wire(dtype, f);
    }
}

/* ---- products ---- */

template <typename T> struct axpy {
    T *dst;
    const T *a, *b;
    T weight;

    __device__ void vector(size_t i) const
    {
        struct words<T> left, right;
        read_words(a + i, &left);
        read_words(b + i, &right);
#pragma unroll
        for (int k = 0; k < words<T>::W; k++)
            left.element[k] = left.element[k] + weight * right.element[k];
        write_words(dst + i, left);
    }
    __device__ void element(size_t i) const
    {
        dst[i] = a[i] + weight * b[i];
    }
};

template <typename T> int axpy_range(cuda_stream stream, T *dst, const T *a, const T *b, double weight, size_t count)
{
    const struct array_ref arrays[] = {{dst, sizeof(T)}, {a, sizeof(T)}, {b, sizeof(T)}};
    constexpr int W = words<T>::W;
    return each_in_span<W>(stream, make_span<W>(count, arrays), axpy<T>{dst, a, b, (T)weight});
}

template <typename T> struct scale {
    typedef number<T> as;
    T *dst;
    const T *a;
    typename as::value weight;

    __device__ void vector(size_t i) const
    {
        struct words<T> v;
        read_words(a + i, &v);
#pragma unroll
        for (int k = 0; k < words<T>::W; k++)
            v.element[k] = as::put(weight * as::get(v.element[k]));
        write_words(dst + i, v);
    }
    __device__ void element(size_t i) const
    {
        dst[i] = as::put(weight * as::get(a[i]));
    }
};

template <typename T> int scale_range(cuda_stream stream, T *dst, const T *a, double weight, size_t count)
{
    const struct array_ref arrays[] = {{dst, sizeof(T)}, {a, sizeof(T)}};
    constexpr int W = words<T>::W;
    return each_in_span<W>(stream, make_span<W>(count, arrays), scale<T>{dst, a, (typename number<T>::value)weight});
}

/* ---- copies ---- */

template <typename T> struct copy {
    T *to;
    const T *from;

    __device__ void vector(size_t i) const
    {
        struct words<T> v;
        read_words(from + i, &v);
        write_words(to + i, v);
    }
    __device__ void element(size_t i) const
    {
        to[i] = from[i];
    }
};

template <typename T> struct copies {
    struct copy<T> of[CUDA_TERMS_MOST];
    struct span span[CUDA_TERMS_MOST];
};

template <typename T> __global__ void __launch_bounds__(THREADS, 1) gather_kernel(const __grid_constant__ copies<T> all)
{
    walk_span<words<T>::W>(all.of[blockIdx.y], all.span[blockIdx.y]);
}

template <typename T>
int gather_ranges(cuda_stream stream, void *const *to, const void *const *from, const size_t *count, int ranges)
{
    constexpr int W = words<T>::W;
    struct copies<T> all = {
    };
    size_t groups = 1;
    for (int k = 0; k < ranges; k++) {
        const struct array_ref arrays[] = {{to[k], sizeof(T)}, {from[k], sizeof(T)}};
        all.of[k] = {static_cast<T *>(to[k]), static_cast<const T *>(from[k])};
        all.span[k] = make_span<W>(count[k], arrays);
        groups = count[k] / W + 2 > groups ? count[k] / W + 2 : groups;
    }
    const dim3 grid(blocks_for(groups, THREADS, PASS_BLOCKS / CUDA_TERMS_MOST), (unsigned)ranges);
    return launch(gather_kernel<T>, grid, dim3(THREADS), 0, stream, all);
}

} // namespace

int cuda_gather(cuda_stream stream, enum dtype dtype, void *const *to, const void *const *from, const size_t *count,
                int ranges)
{
    if (ranges < 1 || ranges > CUDA_TERMS_MOST)
        return CUDA_BAD_ARGUMENT;
    return with_dtype(dtype, [=](auto element) {
        constexpr size_t size = sizeof element;
        typedef std::conditional_t<size == 2, uint16_t, std::conditional_t<size == 4, uint32_t, uint64_t>> Bits;
        return gather_ranges<Bits>(stream, to, from, count, ranges);
    });
}

int cuda_reduce(cuda_stream stream, enum dtype dtype, enum reduce_op op, void *dst, const void *const *term, int terms,
                size_t count, double divisor)
{
    if (terms < 2 || terms > CUDA_TERMS_MOST)
        return CUDA_BAD_ARGUMENT;
    struct terms all = {{nullptr}, terms};
    for (int t = 0; t < terms; t++)
        all.at[t] = term[t];
    return with_dtype(dtype, [=](auto element) {
        return reduce_by(stream, op, static_cast<decltype(element) *>(dst), all, count, divisor);
    });
}

int cuda_axpy(cuda_stream stream, enum dtype dtype, void *dst, const void *a, const void *b, double weight,
              size_t count)
{
    if (dtype == DTYPE_F32)
        return axpy_range(stream, static_cast<float *>(dst), static_cast<const float *>(a),
                          static_cast<const float *>(b), weight, count);
    if (dtype == DTYPE_F64)
        return axpy_range(stream, static_cast<double *>(dst), static_cast<const double *>(a),
                          static_cast<const double *>(b), weight, count);
    return CUDA_BAD_ARGUMENT;
}

int cuda_scale(cuda_stream stream, enum dtype dtype, void *dst, const void *a, double weight, size_t count)
{
    if (dtype == DTYPE_F64)
        return scale_range(stream, static_cast<double *>(dst), static_cast<const double *>(a), weight, count);
    return with_wire(dtype, [=](auto element) {
        typedef decltype(element) T;
        return scale_range(stream, static_cast<T *>(dst), static_cast<const T *>(a), weight, count);
    });
}
