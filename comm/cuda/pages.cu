/* pages.cu - decodes, adds and encodes the wire formats with pages, in one kernel (algos/page_job.h).
 *
 * A warp takes one unit of one job. It keeps the unit's values in shared memory, so they are read and written once,
 * however many terms there are. So do its coded bytes, which usually lie in host memory. The rules of the formats are those of the host, in algos/codecs. */
#include "comm/cuda/rice.h"

#include "algos/codecs/mxfp4_page.h"
#include "algos/codecs/quantized_page.h"

namespace
{

struct unit_room {
    struct rice_room rice; /* must be first */
    float values[PAGE_UNIT];
    uint32_t coded[RICE_MOST_BYTES / 4 + 1];
    struct page_room page; /* must be last, because only `quantized` has it */
};

LANE_INLINE struct unit_room *unit_room()
{
    DYNAMIC_SHARED(struct unit_room, room);
    return room;
}

/* In both formats, `count` is at most a unit, and bytes_of() takes any whole pages. */
struct quantized {
    static constexpr size_t shared = sizeof(struct unit_room);
    size_t unit_bytes;

    __device__ size_t bytes_of(size_t count) const
    {
        return count / PAGE_UNIT * unit_bytes + quantized_page_bytes(unit_bytes, count % PAGE_UNIT);
    }
    __device__ void encode(const float *values, size_t count, unsigned char *bytes) const
    {
        quantized_encode_page(RICE_PLAIN, values, values, count, bytes, bytes_of(count), &unit_room()->page);
    }
    __device__ bool decode(const unsigned char *bytes, const float *addends, float *sums, size_t count) const
    {
        return quantized_decode_page(RICE_PLAIN, bytes, bytes_of(count), addends, sums, count, &unit_room()->page);
    }
};
static_assert(RICE_PAGE == PAGE_UNIT);

/* Each lane has a page. */
struct mxfp4 {
    static constexpr size_t shared = offsetof(struct unit_room, page);
    size_t unit_bytes;

    __device__ size_t bytes_of(size_t count) const
    {
        return mxfp4_bytes(count);
    }
    __device__ void encode(const float *values, size_t count, unsigned char *bytes) const
    {
        EACH (i, PAGE_UNIT)
            room_value(i) = i < count ? values[i] : 0;
        lanes_sync();
        mxfp4_encode_page(own_block(), room_bytes() + lane_number() * MXFP4_PAGE_BYTES);
        deliver_bytes(bytes, bytes_of(count));
    }
    __device__ bool decode(const unsigned char *bytes, const float *addends, float *sums, size_t count) const
    {
        take_bytes(bytes, bytes_of(count), bytes_of(PAGE_UNIT));
        mxfp4_decode_page(room_bytes() + lane_number() * MXFP4_PAGE_BYTES, own_block());
        deliver_values(addends, sums, count);
        return true;
    }
};
static_assert(MXFP4_PAGE * LANES == PAGE_UNIT && MXFP4_PAGE == RICE_BLOCK);

/* Each lane copies the values that it also writes elsewhere, so no barrier is needed before. */
LANE_INLINE void copy_unit(float *to, const float *from, size_t count)
{
#pragma unroll 8
    EACH (i, count)
        to[i] = from[i];
    lanes_sync();
}

/* Each access to host memory crosses PCIe, so this uses whole words if it can, and has several in flight. */
LANE_INLINE void copy_coded(unsigned char *to, const unsigned char *from, size_t length)
{
    const bool is_aligned = (reinterpret_cast<uintptr_t>(to) | reinterpret_cast<uintptr_t>(from)) % 4 == 0;
    const size_t words = is_aligned ? length / 4 : 0;
    lanes_sync();
#pragma unroll 4
    EACH (w, words)
        reinterpret_cast<uint32_t *>(to)[w] = reinterpret_cast<const uint32_t *>(from)[w];
#pragma unroll 4
    EACH (i, length - 4 * words)
        to[4 * words + i] = from[4 * words + i];
    lanes_sync();
}

LANE_INLINE unsigned char *coded_bytes()
{
    return reinterpret_cast<unsigned char *>(unit_room()->coded);
}

LANE_INLINE void measure_unit(const float *values, const float *decoded, size_t count, struct page_sample *sample)
{
    struct page_sample own = {};
    EACH (i, count) {
        const double before = values[i], after = decoded[i];
        if (special_of(values[i]) != FINITE || special_of(decoded[i]) != FINITE)
            continue;
        own.error += (before - after) * (before - after);
        own.norm += before * before;
        own.decoded_norm += after * after;
    }
    own = {lanes_tree(own.error, LANES), lanes_tree(own.norm, LANES), lanes_tree(own.decoded_norm, LANES)};
    if (lane_leads())
        *sample = own;
}

/* Leaves the unit's values in the room. Returns false if a term is corrupt. */
template <typename Format>
LANE_INLINE bool add_terms(Format format, const struct page_job &job, size_t at, size_t count)
{
    float *values = unit_room()->values;
    if (job.first != nullptr)
        copy_unit(values, job.first + at, count);
    for (unsigned t = 0; t < job.terms; t++) {
        const float *addends = job.first != nullptr || t > 0 ? values : nullptr;
        copy_coded(coded_bytes(), job.term[t] + format.bytes_of(at), format.bytes_of(count));
        if (!format.decode(coded_bytes(), addends, values, count))
            return false;
    }
    if (job.terms > 0 && job.divisor != 1) {
        EACH (i, count)
            values[i] /= job.divisor;
    }
    if (job.terms > 0)
        copy_unit(job.sums + at, values, count);
    return true;
}

template <typename Format> __global__ void __launch_bounds__(LANES) pages_kernel(const __grid_constant__ page_jobs jobs)
{
    const struct page_job &job = jobs.of[blockIdx.y];
    const Format format = {jobs.unit_bytes};
    const size_t unit = blockIdx.x, at = unit == 0 ? 0 : unit * PAGE_UNIT - job.lead;
    if (at >= job.count)
        return;
    const size_t count = smaller((unit + 1) * PAGE_UNIT - job.lead, job.count) - at;
    const bool is_sampled = job.samples != nullptr && unit % PAGE_SAMPLE_EVERY == job.first_sample;
    if (job.terms == 0 && job.bytes == nullptr && !is_sampled)
        return;
    float *values = unit_room()->values;
    if (!add_terms(format, job, at, count)) {
        if (lane_leads())
            *jobs.corrupt = 1;
        return;
    }
    if (job.bytes != nullptr) {
        format.encode(values, count, coded_bytes());
        copy_coded(job.bytes + format.bytes_of(at), coded_bytes(), format.bytes_of(count));
    }
    if (job.bytes != nullptr && (job.rounded != nullptr || is_sampled))
        (void)format.decode(coded_bytes(), nullptr, values, count);
    if (is_sampled)
        measure_unit((job.terms > 0 ? job.sums : job.first) + at, values, count,
                     job.samples + unit / PAGE_SAMPLE_EVERY);
    if (job.rounded != nullptr)
        copy_unit(job.rounded + at, values, count);
}

template <typename Format> int launch_jobs(cuda_stream stream, const struct page_jobs *jobs)
{
    size_t units = 0;
    for (const struct page_job *job = jobs->of; job < jobs->of + jobs->count; job++)
        units = page_job_units(job) > units ? page_job_units(job) : units;
    if (units == 0)
        return 0;
    return launch(pages_kernel<Format>, dim3((unsigned)units, jobs->count), dim3(LANES), Format::shared, stream, *jobs);
}

} // namespace

int cuda_code_pages(cuda_stream stream, const struct page_jobs *jobs)
{
    if (jobs->count > PAGE_JOBS_MOST || jobs->unit_bytes > RICE_MOST_BYTES || jobs->kernel == PAGE_KERNEL_NONE)
        return CUDA_BAD_ARGUMENT;
    return jobs->kernel == PAGE_KERNEL_MXFP4 ? launch_jobs<mxfp4>(stream, jobs) : launch_jobs<quantized>(stream, jobs);
}
