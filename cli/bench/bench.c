/* bench.c - times one allreduce or gossip algorithm. */
#include "cli/bench/bench.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/plan/spec_shape.h"
#include "base/clock.h"
#include "base/memory.h"
#include "base/sort.h"
#include "cli/bench/bench_subject.h"
#include "cli/worker/retake.h"
#include "comm/bootstrap/together.h"
#include "comm/machine/host.h"
#include "sim/sim.h"

enum {
    SAMPLES_MOST = 4096, /* maximum number of timing samples; longer runs keep an evenly spaced subset */
    CACHE_LINE = 64
};

/* ---- wire format ---- */

/* Return the type that limits the precision of sums: the f16 or bf16 wire type if used, else the element type. */
static enum dtype sum_type(const struct bench_settings *settings)
{
    enum dtype dtype = settings->dtype;
    if (is_encoded(settings) && !shares_scales(settings))
        (void)!dtype_parse(settings->wire->codec->name, &dtype);
    return dtype;
}

/* ---- vectors on a device ---- */

/* Does nothing if the vectors are in host memory. */
static enum status device_copy(const struct subject *s, void *to, const void *from)
{
    struct device *device = s->worker->device;
    if (device == NULL || s->count == 0)
        return STATUS_OK;
    struct device_queue *queue = device->ops->compute(device);
    TRY(device->ops->copy(queue, to, from, bytes_of(s)));
    TRY(device->ops->record(queue, s->event));
    return device->ops->wait(s->event);
}

enum status subject_upload(const struct subject *s, bool output)
{
    return device_copy(s, s->on_device[output], output ? s->output : s->input);
}

enum status subject_download(const struct subject *s)
{
    return device_copy(s, s->output, s->on_device[1]);
}

/* Return the buffer to pass to the collective. */
static void *vector_of(const struct subject *s, bool output)
{
    if (s->worker->device != NULL)
        return s->on_device[output];
    return output ? s->output : s->input;
}

/* ---- calls ---- */

static enum status call_library(struct subject *s, bool in_place)
{
    struct device *device = s->worker->device;
    struct device_queue *queue = device != NULL ? device->ops->compute(device) : NULL;
    TRY(external_allreduce(s->library.external, vector_of(s, in_place), vector_of(s, true), s->count,
                           s->settings->dtype, s->data.op, queue));
    if (device == NULL)
        return STATUS_OK;
    TRY(device->ops->record(queue, s->event));
    return external_wait(s->library.external, s->event, NULL);
}

/* Run one allreduce. If the algorithm cycles through several communication patterns, run each of them once. */
enum status subject_call(struct subject *s, bool in_place)
{
    struct inject *inject = s->worker->inject;
    if (inject != NULL)
        inject_step(inject, s->worker->job, inject->calls++);
    if (s->library.external != NULL)
        return call_library(s, in_place);
    for (size_t k = 0; k < s->period; k++) {
        TRY(collective_start(s->collective[k], vector_of(s, in_place), vector_of(s, true)));
        TRY(collective_wait(s->collective[k]));
    }
    return STATUS_OK;
}

struct timing {
    double sample[SAMPLES_MOST]; /* this worker's call times; one call in `stride` is kept */
    size_t samples, stride, calls;
    double repeat_mean[BENCH_REPEATS_MOST];
    double own_mean; /* this worker's mean over all calls */
};

/* Write to every cache line of the input, to evict it from the peers' caches. The benchmark then includes the cost of
 * moving the data between cores. */
static void write_input(const struct subject *s, bool in_place)
{
    volatile unsigned char *input = vector_of(s, in_place);
    const size_t bytes = bytes_of(s);
    for (size_t i = 0; i < bytes; i += CACHE_LINE)
        input[i] = input[i];
}

int bench_iterations(const struct bench_settings *settings, size_t bytes)
{
    const double calls = fmin(BENCH_VOLUME_CALLS, (double)settings->volume / fmax(1, (double)bytes));
    return (int)fmax(settings->iterations, ceil(calls));
}

/* Time each call separately, so that the mean and the quantiles come from the same measurements. */
static enum status time_iterations(struct subject *s, bool in_place, struct timing *timing, double *mean_s)
{
    struct job *job = s->worker->job;
    const int iterations = bench_iterations(s->settings, s->count * dtype_size(s->settings->dtype));
    const double calls = (double)iterations * (double)s->period;
    TRY(job_barrier(job));
    double last = clock_seconds(), total = 0;
    for (int i = 0; i < iterations; i++) {
        if (s->settings->writes_input) {
            write_input(s, in_place);
            last = clock_seconds();
        }
        TRY(subject_call(s, in_place));
        const double now = clock_seconds();
        if (timing->calls++ % timing->stride == 0)
            timing->sample[timing->samples++] = (now - last) / (double)s->period;
        total += now - last;
        last = now;
    }
    *mean_s = total / calls;
    return STATUS_OK;
}

static enum status time_repeat(struct subject *s, bool in_place, int repeat, struct timing *timing)
{
    struct job *job = s->worker->job;
    const size_t calls = timing->calls, samples = timing->samples;
    struct retake retake = {0};
    double mean_s = 0;
    do {
        timing->calls = calls;
        timing->samples = samples;
        retake_begin(&retake);
        TRY(time_iterations(s, in_place, timing, &mean_s));
        TRY(retake_end(&retake, job));
    } while (retake.is_due);
    timing->own_mean += mean_s / s->settings->repeats;
    timing->repeat_mean[repeat] = mean_s / job_size(job);
    return together_sum(job, &timing->repeat_mean[repeat], 1);
}

/* Return the half-width of the mean's 95 % confidence interval (Student's t). */
static double interval_of(const double *values, int n, double mean)
{
    static const double t[] = {12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262, 2.228,
                               2.201,  2.179, 2.160, 2.145, 2.131, 2.120, 2.110, 2.101, 2.093};
    double squares = 0;
    for (int i = 0; i < n; i++)
        squares += (values[i] - mean) * (values[i] - mean);
    return n > 1 ? t[n - 2] * sqrt(squares / (n - 1) / n) : NAN;
}

static void summarise(const struct subject *s, const struct timing *timing, struct bench_half *half)
{
    const int repeats = s->settings->repeats;
    double sum = 0;
    half->repeat_least_s = INFINITY;
    half->repeat_most_s = 0;
    for (int i = 0; i < repeats; i++) {
        sum += timing->repeat_mean[i];
        half->repeat_least_s = fmin(half->repeat_least_s, timing->repeat_mean[i]);
        half->repeat_most_s = fmax(half->repeat_most_s, timing->repeat_mean[i]);
    }
    half->time_s = sum / repeats;
    half->ci95_s = interval_of(timing->repeat_mean, repeats, half->time_s);
}

static enum status time_calls(struct subject *s, bool in_place, struct bench_half *half)
{
    struct job *job = s->worker->job;
    const int iterations = bench_iterations(s->settings, s->count * dtype_size(s->settings->dtype));
    const size_t calls = (size_t)iterations * (size_t)s->settings->repeats;
    struct timing timing = {.stride = (calls + SAMPLES_MOST - 1) / SAMPLES_MOST};
    for (int i = 0; i < s->settings->repeats; i++)
        TRY(time_repeat(s, in_place, i, &timing));
    summarise(s, &timing, half);
    double extremes[2] = {-timing.own_mean, timing.own_mean};
    TRY(together_max(job, extremes, 2));
    half->worker_least_s = -extremes[0];
    half->worker_most_s = extremes[1];
    TRY(together_max(job, timing.sample, timing.samples)); /* A call lasts as long as on its slowest worker. */
    qsort(timing.sample, timing.samples, sizeof(double), compare_doubles);
    half->p50_s = timing.sample[(timing.samples - 1) / 2]; /* nearest-rank quantiles */
    half->p99_s = timing.sample[(timing.samples * 99 + 99) / 100 - 1];
    return STATUS_OK;
}

static enum status measure_half(struct subject *s, bool in_place, struct bench_half *half)
{
    half->measured = true;
    if (!in_place) {
        bench_fill(&s->data, s->input, s->count);
        TRY(subject_upload(s, false));
    }
    bench_fill(&s->data, s->output, s->count);
    TRY(subject_upload(s, true));
    for (int i = 0; i < s->settings->warmup; i++)
        TRY(subject_call(s, in_place));
    return time_calls(s, in_place, half);
}

/* ---- traffic and prediction ---- */

/* Check that each worker sent as many bytes and messages as its schedule prescribes.
 * Store the bytes and messages per call in `row`, each as the maximum over all workers. */
static enum status compare_traffic(const struct subject *s, struct bench_row *row, size_t *faults)
{
    enum { SENT_BYTES, SENT_MESSAGES, DUE_BYTES, DUE_MESSAGES, DIFFERS, COUNTS };
    double count[COUNTS] = {0}; /* exact below 2^53 */
    /* `size` is the number of bytes per element on the wire, or 0 if that depends on the data. */
    const size_t size =
        is_encoded(s->settings) ? s->settings->wire->codec->element_bytes : dtype_size(s->settings->dtype);
    if (s->library.external != NULL)
        return STATUS_OK; /* an external library's traffic cannot be counted */
    row->counted = true;
    for (size_t k = 0; k < s->period; k++) {
        struct collective_traffic traffic;
        size_t bytes = 0, messages = 0;
        collective_traffic(s->collective[k], &traffic);
        TRY(collective_due(s->collective[k], size > 0 ? size : dtype_size(s->settings->dtype), &bytes, &messages));
        count[SENT_BYTES] += (double)traffic.bytes_sent;
        count[SENT_MESSAGES] += (double)traffic.messages_sent;
        count[DUE_BYTES] += (double)bytes;
        count[DUE_MESSAGES] += (double)messages;
    }
    const bool bytes_differ = size > 0 && count[SENT_BYTES] != count[DUE_BYTES];
    count[DIFFERS] = bytes_differ || count[SENT_MESSAGES] != count[DUE_MESSAGES];
    TRY(together_max(s->worker->job, count, COUNTS));
    const double calls = (double)s->period;
    row->wire_bytes = (uint64_t)(count[SENT_BYTES] / calls);
    row->messages = (uint64_t)(count[SENT_MESSAGES] / calls);
    row->schedule_bytes = (uint64_t)(count[DUE_BYTES] / calls);
    row->schedule_messages = (uint64_t)(count[DUE_MESSAGES] / calls);
    *faults += count[DIFFERS] > 0;
    return STATUS_OK;
}

static enum status predict(const struct subject *s, struct bench_row *row)
{
    if (s->settings->platform == NULL)
        return STATUS_OK;
    const struct sim_request request = {.platform = s->settings->platform,
                                        .layout = &s->worker->layout,
                                        .segment = comm_segment(s->worker->comm),
                                        .window = comm_window(s->worker->comm),
                                        .overlap_reduction = true,
                                        .wire = is_encoded(s->settings) ? s->settings->wire : NULL};
    double total_s = 0;
    if (spec_is_exact(s->spec))
        TRY(sim_bound(&request, s->count, dtype_size(s->settings->dtype), &row->bound));
    if (s->library.external != NULL)
        return STATUS_OK;
    for (size_t k = 0; k < s->period; k++) {
        struct sim_result result;
        TRY(sim_time(&request, s->shape[k], s->count, dtype_size(s->settings->dtype), &result));
        total_s += result.time_s;
    }
    row->predicted_s = total_s / (double)s->period;
    return STATUS_OK;
}

/* ---- collectives ---- */

static enum status make_collective(const struct subject *s, const struct shape *shape, struct collective **collective)
{
    struct text name = {0};
    const bool mixing = (shape->traits & TRAIT_MIXING) != 0;
    spec_call_name(s->spec, shape, &name);
    const struct collective_request request = {.team = comm_world(s->worker->comm),
                                               .shape = shape,
                                               .name = text_string(&name),
                                               .count = s->count,
                                               .dtype = s->settings->dtype,
                                               .op = mixing ? REDUCE_SUM : s->data.op,
                                               .wire = s->settings->wire,
                                               .on_device = s->worker->device != NULL};
    enum status status = text_check(&name);
    if (status >= 0)
        status = collective_create(&request, collective);
    text_release(&name);
    return status;
}

enum status subject_make_collectives(struct subject *s)
{
    for (size_t k = 0; s->library.external == NULL && k < s->period; k++)
        TRY(make_collective(s, s->shape[k], &s->collective[k]));
    return STATUS_OK;
}

void subject_drop_collectives(struct subject *s)
{
    for (size_t k = 0; k < s->period; k++) {
        collective_destroy(s->collective[k]);
        s->collective[k] = NULL;
    }
}

/* ---- sizes ---- */

static struct bench_row row_for(const struct subject *s)
{
    const struct bench_half none = {.time_s = NAN,
                                    .repeat_least_s = NAN,
                                    .repeat_most_s = NAN,
                                    .ci95_s = NAN,
                                    .p50_s = NAN,
                                    .p99_s = NAN,
                                    .wrong = NAN};
    struct bench_row row = {.name = text_string(&s->name),
                            .workers = job_size(s->worker->job),
                            .transport = comm_transport(s->worker->comm),
                            .provider = comm_network(s->worker->comm).provider,
                            .adapter = comm_network(s->worker->comm).adapters,
                            .connections = comm_network(s->worker->comm).connections,
                            .library_network = external_network(s->library.external),
                            .bytes = bytes_of(s),
                            .count = s->count,
                            .settings = s->settings,
                            .half = {none, none},
                            .predicted_s = NAN,
                            .bound = {.time_s = NAN}};
    if (s->decided.length > 0)
        row.decided = text_string(&s->decided);
    row.decision_changed = strcmp(text_string(&s->decided), text_string(&s->decided_before)) != 0;
    row.has_files = spec_files_hash(s->spec, &row.files_hash);
    return row;
}

static enum status measure_size(struct subject *s, bench_row_fn *emit, void *context, size_t *faults)
{
    enum status status = STATUS_OK;
    struct bench_row row = row_for(s);
    s->data.op = s->settings->op;
    TRY_TO(done, subject_make_collectives(s));
    if (s->settings->out_of_place)
        TRY_TO(done, measure_half(s, false, &row.half[0]));
    if (s->settings->in_place)
        TRY_TO(done, measure_half(s, true, &row.half[1]));
    TRY_TO(done, subject_statistics(s, &row));
    TRY_TO(done, compare_traffic(s, &row, faults));
    TRY_TO(done, predict(s, &row));
    if (s->settings->check)
        TRY_TO(done, subject_check(s, &row, faults));
    if (job_rank(s->worker->job) == 0)
        status = emit(context, &row);
done:
    subject_drop_collectives(s);
    return status;
}

/* ---- shapes ---- */

static void drop_shapes(struct subject *s)
{
    for (size_t k = 0; k < s->period; k++)
        shape_destroy(s->shape[k]);
    s->period = 0;
}

/* Check that MPI or NCCL supports the settings. If the caller is a worker, not the launcher, also open the library. */
static enum status find_library(struct subject *s)
{
    const struct external *external = s->spec->external;
    if (is_encoded(s->settings))
        return fail(STATUS_REFUSED, "%s does not support wire formats: leave out --wire=", external->name);
    TRY(library_possible(s->spec, s->settings->device));
    if (library_is_mpi(external) && dtype_is_half(s->settings->dtype))
        return fail(STATUS_REFUSED, "%s: MPI has no %s: use --dtype=f32, f64, i32 or i64", external->name,
                    dtype_name(s->settings->dtype));
    if (s->worker->job != NULL)
        TRY(library_open(external, s->worker, &s->library));
    s->period = 1;
    return STATUS_OK;
}

static enum status make_shapes(struct subject *s)
{
    const struct spec *spec = s->spec;
    uint64_t period = 1;
    drop_shapes(s);
    if (spec->kind == SPEC_EXTERNAL)
        return find_library(s);
    TRY(spec_period(spec, &s->worker->layout, &period));
    period = graph_turns(period);
    if (period < 1 || period > PERIOD_MOST)
        return fail(
            STATUS_REFUSED,
            "this algorithm cycles through %llu communication patterns, but chorale bench supports only 1 to %d",
            (unsigned long long)period, PERIOD_MOST);
    struct shape_request request = {.layout = &s->worker->layout,
                                    .count = s->count,
                                    .element_bytes = dtype_size(s->settings->dtype),
                                    .no_shared_memory = comm_lacks_shared_memory(s->worker->comm)};
    for (; s->period < period; s->period++, request.step++)
        TRY(spec_shape_paged(spec, &request, page_rules_of(s->settings->wire), &s->shape[s->period]));
    for (size_t k = 0; k < s->period; k++)
        TRY(wire_format_check(s->settings->wire, s->settings->dtype,
                              (s->shape[k]->traits & TRAIT_MIXING) != 0 ? REDUCE_SUM : s->settings->op, s->shape[k]));
    if (is_encoded(s->settings) && wire_format_has_feedback(s->settings->wire) && s->settings->device != NULL)
        return fail(STATUS_REFUSED,
                    "the wire format %s works only on host memory: with --device=%s use --wire=f16 or bf16",
                    s->settings->wire_name, s->settings->device);
    if (shares_scales(s->settings) && is_deterministic(spec))
        return fail(STATUS_REFUSED,
                    "deterministic=1 is impossible with the wire format %s, whose rounding depends on an element's "
                    "position: leave --wire out",
                    s->settings->wire_name);
    if ((s->shape[0]->traits & TRAIT_MIXING) != 0 &&
        (s->settings->dtype == DTYPE_I32 || s->settings->dtype == DTYPE_I64))
        return fail(STATUS_REFUSED, "gossip cannot average integers: use --dtype=f32 or f64");
    return STATUS_OK;
}

/* Some algorithms, such as `auto`, choose their schedule by vector size. Rebuild the schedule for the current size, and
 * describe the choice in s->decided. */
static enum status renew_shapes(struct subject *s)
{
    if (s->period == 0 || spec_is_size_dependent(s->spec))
        TRY(make_shapes(s));
    text_clear(&s->decided_before);
    text_add(&s->decided_before, text_string(&s->decided));
    text_clear(&s->decided);
    if (s->library.external != NULL)
        external_describe(s->library.external, &s->decided);
    else
        (void)shape_describe(s->shape[0], &s->decided);
    TRY(text_check(&s->decided_before));
    return text_check(&s->decided);
}

enum status bench_possible(const struct spec *spec, const struct layout *layout, const struct bench_settings *settings)
{
    const struct worker jobless = {.layout = *layout};
    struct subject s = {
        .worker = &jobless, .settings = settings, .spec = spec, .count = settings->end / dtype_size(settings->dtype)};
    const enum status status = make_shapes(&s);
    drop_shapes(&s);
    return status;
}

/* ---- memory ---- */

enum status bench_memory(const struct bench_settings *settings, int workers, size_t scratch)
{
    const uint64_t available = host_memory_available();
    const size_t vectors = settings->out_of_place ? 2 : 1;
    size_t each, needed;
    if (!checked_multiply(vectors, settings->end, &each) || !checked_add(each, scratch, &each) ||
        !checked_multiply(each, (size_t)workers, &needed))
        needed = SIZE_MAX;
    if (available == 0 || needed <= available)
        return STATUS_OK;
    return fail(
        STATUS_REFUSED,
        "bench: not enough memory on this host: the buffers need %zu bytes for %d worker%s, and %llu are available: "
        "use a smaller --end%s",
        needed, workers, plural((size_t)workers), (unsigned long long)available,
        settings->out_of_place ? ", or --in-place=only" : "");
}

/* All workers must call this. If any host lacks memory, they all return STATUS_REFUSED. */
static enum status check_memory(const struct subject *s)
{
    size_t scratch = 0;
    int rank;
    const size_t size = dtype_size(s->settings->dtype);
    for (size_t k = 0; s->library.external == NULL && k < s->period; k++) {
        const size_t bytes = collective_scratch(s->shape[k], s->settings->end / size, size);
        scratch = bytes > scratch ? bytes : scratch;
    }
    enum status status = bench_memory(s->settings, job_local_size(s->worker->job), scratch);
    TRY(together_first(s->worker->job, status < 0, &rank));
    if (status >= 0 && rank >= 0)
        status = fail(STATUS_REFUSED, "bench: the host of rank %d has too little memory for vectors of %zu bytes", rank,
                      s->settings->end);
    return status;
}

static enum status make_device_buffers(struct subject *s)
{
    struct device *device = s->worker->device;
    TRY(device->ops->event_create(device, &s->event));
    TRY(comm_device_alloc(s->worker->comm, s->bytes_most, &s->on_device[1]));
    return s->settings->out_of_place ? comm_device_alloc(s->worker->comm, s->bytes_most, &s->on_device[0]) : STATUS_OK;
}

static enum status make_buffer(const struct subject *s, unsigned char **buffer)
{
    void *memory = NULL;
    TRY(s->settings->ordinary ? memory_zeroed(&memory, s->bytes_most, 1)
                              : comm_alloc(s->worker->comm, s->bytes_most, &memory));
    *buffer = memory;
    return STATUS_OK;
}

static enum status make_buffers(struct subject *s)
{
    s->bytes_most = s->settings->end + 64;
    if (s->worker->device != NULL)
        TRY(make_device_buffers(s));
    TRY(make_buffer(s, &s->output));
    return s->settings->out_of_place ? make_buffer(s, &s->input) : STATUS_OK;
}

static void drop_buffer(const struct subject *s, unsigned char *buffer)
{
    if (s->settings->ordinary)
        free(buffer);
    else
        comm_free(s->worker->comm, buffer);
}

/* ---- spec ---- */

static enum status emit_refusal(const struct subject *s, bench_row_fn *emit, void *context)
{
    char reason[1024];
    struct bench_row row = row_for(s);
    snprintf(reason, sizeof reason, "%s", status_message());
    row.refused = reason;
    return job_rank(s->worker->job) == 0 ? emit(context, &row) : STATUS_OK;
}

static enum status measure_sizes(struct subject *s, bench_row_fn *emit, void *context, size_t *faults)
{
    const struct bench_settings *settings = s->settings;
    for (size_t i = 0; i < settings->size_count; i++) {
        s->count = settings->sizes[i] / dtype_size(settings->dtype);
        const enum status status = renew_shapes(s);
        TRY(status == STATUS_REFUSED ? emit_refusal(s, emit, context) : status);
        if (status >= 0)
            TRY(measure_size(s, emit, context, faults));
    }
    return STATUS_OK;
}

/* Check that the algorithm supports the largest vector, and allocate the buffers. s->count is 0 afterwards. */
static enum status prepare(struct subject *s)
{
    s->count = s->settings->end / dtype_size(s->settings->dtype);
    enum status status = make_shapes(s);
    s->count = 0;
    TRY(status);
    TRY(check_memory(s));
    return make_buffers(s);
}

enum status bench_spec(const struct worker *worker, const struct spec *spec, const struct bench_settings *settings,
                       bench_row_fn *emit, void *context, size_t *faults)
{
    struct subject s = {.worker = worker,
                        .settings = settings,
                        .spec = spec,
                        .data = {.dtype = settings->dtype,
                                 .sums = sum_type(settings),
                                 .wire = is_encoded(settings) ? settings->wire : NULL,
                                 .op = settings->op,
                                 .workers = job_size(worker->job),
                                 .rank = job_rank(worker->job)}};
    spec_canonical(spec, &s.name);
    enum status status = prepare(&s);
    if (status == STATUS_REFUSED)
        status = emit_refusal(&s, emit, context);
    else if (status >= 0)
        status = measure_sizes(&s, emit, context, faults);
    if (worker->device != NULL)
        worker->device->ops->event_destroy(s.event);
    if (status >= 0) { /* after a failure, keep the buffers, because a peer may still be reading them */
        comm_device_free(worker->comm, s.on_device[0]);
        comm_device_free(worker->comm, s.on_device[1]);
        drop_buffer(&s, s.input);
        drop_buffer(&s, s.output);
    }
    library_release(&s.library, status >= 0);
    drop_shapes(&s);
    text_release(&s.name);
    text_release(&s.decided);
    text_release(&s.decided_before);
    return status;
}
