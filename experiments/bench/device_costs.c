/* device_costs.c - bench_device_costs: what copies, sums, coding and single calls cost on a GPU.
 *
 *   bench_device_costs BYTES
 *
 * It prints JSON with medians. Rates are in GB/s, for vectors of BYTES that move in a GPU's segments between the GPU and
 * pinned memory. `both_ways` is the rate of each direction while the other is busy too. `on_device` counts the bytes
 * read and written by one copy, and `sum` the bytes of one operand. Times of calls are the host's, in microseconds.
 * The coder's rates count f32 bytes. Its values are normally distributed, and `mixed` makes every eighth 1,000 times as
 * large, so that each page gets tiers. CHORALE_MODULES names the folder of the CUDA module. */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/clock.h"
#include "base/rng.h"
#include "comm/machine/device.h"

enum { SAMPLES = 9, CALLS = 100, SHORT_BYTES = 4096 };
constexpr size_t SEGMENT_BYTES = 2 << 20;

/* The process ends after the measurement, so nothing is released. */
struct rig {
    const struct device_ops *ops;
    struct device_queue *queue[2];
    struct device_event *event;
    void *gpu[2], *host[2];
    int *corrupt;
    size_t bytes;
    struct page_jobs format; /* the fields of the coder's launches, without a job */
};

static enum status copy_segments(const struct rig *rig, int queue, char *to, const char *from)
{
    for (size_t at = 0; at < rig->bytes; at += SEGMENT_BYTES) {
        const size_t left = rig->bytes - at;
        TRY(rig->ops->copy(rig->queue[queue], to + at, from + at, left < SEGMENT_BYTES ? left : SEGMENT_BYTES));
    }
    return STATUS_OK;
}

static enum status to_device(const struct rig *rig)
{
    return copy_segments(rig, 0, rig->gpu[0], rig->host[0]);
}

static enum status to_host(const struct rig *rig)
{
    return copy_segments(rig, 1, rig->host[1], rig->gpu[1]);
}

static enum status both_ways(const struct rig *rig)
{
    TRY(to_device(rig));
    return to_host(rig);
}

static enum status on_device(const struct rig *rig)
{
    return rig->ops->copy(rig->queue[0], rig->gpu[0], rig->gpu[1], rig->bytes);
}

static enum status add(const struct rig *rig, size_t bytes)
{
    const struct device_term term = {.data = rig->gpu[1]};
    return rig->ops->reduce(rig->queue[0], DTYPE_F32, REDUCE_SUM, rig->gpu[0], rig->gpu[0], &term, 1,
                            bytes / sizeof(float));
}

static enum status sum(const struct rig *rig)
{
    return add(rig, rig->bytes);
}

static enum status short_copy(const struct rig *rig)
{
    return rig->ops->copy(rig->queue[0], rig->gpu[0], rig->host[0], SHORT_BYTES);
}

static enum status short_kernel(const struct rig *rig)
{
    return add(rig, SHORT_BYTES);
}

static enum status record(const struct rig *rig)
{
    return rig->ops->record(rig->queue[0], rig->event);
}

static enum status query(const struct rig *rig)
{
    return rig->ops->query(rig->event);
}

static enum status code(const struct rig *rig, struct page_job job)
{
    struct page_jobs jobs = rig->format;
    job.count = rig->bytes / sizeof(float);
    jobs.of[jobs.count++] = job;
    return rig->ops->code_pages(rig->queue[0], &jobs);
}

static enum status encode(const struct rig *rig)
{
    return code(rig, (struct page_job){.first = rig->gpu[0], .bytes = rig->gpu[1]});
}

static enum status decode(const struct rig *rig)
{
    return code(rig, (struct page_job){.term = {rig->gpu[1]}, .terms = 1, .divisor = 1, .sums = rig->gpu[0]});
}

static const struct coder {
    const char *name;
    enum page_kernel kernel;
    unsigned unit_bytes;
    float eighth; /* the factor on every eighth value */
} coders[] = {{"4_bits", PAGE_KERNEL_QUANTIZED, 512, 1},
              {"3_bits", PAGE_KERNEL_QUANTIZED, 384, 1},
              {"4_bits_mixed", PAGE_KERNEL_QUANTIZED, 512, 1000},
              {"mxfp4", PAGE_KERNEL_MXFP4, 544, 1}};

static const struct measurement {
    const char *name;
    enum status (*work)(const struct rig *rig);
    int vectors; /* how many count for a rate; 0 for the time of a call */
} measurements[] = {
    {"to_device_gb_per_s", to_device, 1}, {"to_host_gb_per_s", to_host, 1}, {"both_ways_gb_per_s", both_ways, 1},
    {"on_device_gb_per_s", on_device, 2}, {"sum_gb_per_s", sum, 1},         {"copy_call_us", short_copy, 0},
    {"kernel_call_us", short_kernel, 0},  {"record_call_us", record, 0},    {"query_call_us", query, 0},
};

/* Poll, because waking from a wait would add to the time. */
static enum status drain(const struct rig *rig)
{
    const double deadline = clock_seconds() + 60;
    for (size_t k = 0; k < countof(rig->queue); k++) {
        enum status status;
        while ((status = rig->ops->query_queue(rig->queue[k])) == STATUS_AGAIN) {
            if (clock_seconds() > deadline)
                return fail(STATUS_TIMEOUT, "the GPU has not finished a copy within a minute");
        }
        TRY(status);
    }
    return STATUS_OK;
}

static enum status sample(const struct rig *rig, const struct measurement *measurement, double *value)
{
    const bool is_rate = measurement->vectors > 0;
    const int repeats = is_rate ? 4 : CALLS;
    const double start = clock_seconds();
    for (int k = 0; k < repeats; k++)
        TRY(measurement->work(rig));
    const double issued = clock_seconds();
    TRY(drain(rig));
    const double gigabytes = 1e-9 * (double)rig->bytes * measurement->vectors * repeats;
    *value = is_rate ? gigabytes / (clock_seconds() - start) : 1e6 * (issued - start) / repeats;
    return STATUS_OK;
}

static int ascending(const void *a, const void *b)
{
    const double x = *(const double *)a, y = *(const double *)b;
    return (x > y) - (x < y);
}

static enum status open_rig(struct rig *rig)
{
    const struct device_module *module;
    struct device *device;
    TRY(device_module_load("cuda", DEVICE_COMMUNICATES, &module));
    TRY(module->open(&(struct device_request){}, &device));
    rig->ops = device->ops;
    for (size_t k = 0; k < countof(rig->queue); k++) {
        TRY(rig->ops->queue_create(device, &rig->queue[k]));
        TRY(rig->ops->alloc(device, rig->bytes, &rig->gpu[k]));
        TRY(rig->ops->host_alloc(device, rig->bytes, &rig->host[k]));
    }
    TRY(rig->ops->host_alloc(device, sizeof *rig->corrupt, (void **)&rig->corrupt));
    return rig->ops->event_create(device, &rig->event);
}

static enum status median_of(const struct rig *rig, const struct measurement *measurement, double *median)
{
    double values[SAMPLES];
    for (size_t k = 0; k < SAMPLES; k++)
        TRY(sample(rig, measurement, &values[k]));
    qsort(values, SAMPLES, sizeof *values, ascending);
    *median = values[SAMPLES / 2];
    return STATUS_OK;
}

static enum status measure_coder(struct rig *rig, const struct coder *coder)
{
    float *values = rig->host[0];
    double encoding, decoding;
    rng_fill_normal(values, rig->bytes / sizeof *values, 1, 1);
    for (size_t i = 0; i < rig->bytes / sizeof *values; i += 8)
        values[i] *= coder->eighth;
    rig->format = (struct page_jobs){.kernel = coder->kernel, .unit_bytes = coder->unit_bytes, .corrupt = rig->corrupt};
    TRY(to_device(rig));
    TRY(median_of(rig, &(struct measurement){.work = encode, .vectors = 1}, &encoding));
    TRY(median_of(rig, &(struct measurement){.work = decode, .vectors = 1}, &decoding));
    printf(", \"encode_%s_gb_per_s\": %.4g, \"decode_%s_gb_per_s\": %.4g", coder->name, encoding, coder->name,
           decoding);
    return *rig->corrupt == 0 ? STATUS_OK : fail(STATUS_INTERNAL, "%s: the GPU refused its own pages", coder->name);
}

static enum status measure(size_t bytes)
{
    struct rig rig = {.bytes = bytes};
    double median;
    TRY(open_rig(&rig));
    for (size_t m = 0; m < countof(measurements); m++) {
        TRY(median_of(&rig, &measurements[m], &median));
        printf("%s\"%s\": %.4g", m == 0 ? "{" : ", ", measurements[m].name, median);
    }
    for (size_t c = 0; c < countof(coders); c++)
        TRY(measure_coder(&rig, &coders[c]));
    puts("}");
    return STATUS_OK;
}

int main(int argc, char **argv)
{
    const size_t bytes = argc == 2 ? strtoull(argv[1], nullptr, 10) : 0;
    if (bytes < SHORT_BYTES) {
        (void)fputs("usage: bench_device_costs BYTES, with at least 4096\n", stderr);
        return 2;
    }
    if (measure(bytes) < 0) {
        (void)fprintf(stderr, "bench_device_costs: %s\n", status_message());
        return 1;
    }
    return 0;
}
