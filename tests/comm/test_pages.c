/* test_pages.c - allreduces in a wire format with pages: on the host, on a mock device and in one thread.
 *
 * The test's own format changes decoded values when it encodes them again, so a second encoding shows in the bits. */
#include <math.h>
#include <stdcountof.h>
#include <stdio.h>

#include "algos/algorithms/message.h"
#include "algos/interpreter/paging.h"
#include "algos/plan/spec_shape.h"
#include "algos/verify/verify.h"
#include "base/rng.h"
#include "comm/collective/comm.h"
#include "comm/in_process/joint.h"
#include "tests/base/expect.h"
#include "tests/base/sample.h"
#include "tests/comm/support_device.h"
#include "tests/comm/support_loopback.h"

enum { PAGE = 64, LEVELS = 100, MOST = 8 };

TestSuite(pages, .timeout = 300);

/* ---- the format: a page is its step as an f32, and one byte per value ---- */

static size_t encoded_values, decoded_values;

static size_t toy_bound(const struct option_values *, size_t count)
{
    return count + (count + PAGE - 1) / PAGE * sizeof(float);
}

static size_t toy_encode(const struct option_values *o, uint64_t, const float *values, size_t count,
                         unsigned char *bytes)
{
    for (size_t first = 0; first < count; first += PAGE) {
        const size_t end = first + PAGE < count ? first + PAGE : count;
        float step = 1e-30F;
        for (size_t i = first; i < end; i++)
            step = fmaxf(step, fabsf(values[i]) / (LEVELS + 0.1F));
        memcpy(bytes, &step, sizeof step);
        bytes += sizeof step;
        for (size_t i = first; i < end; i++)
            *bytes++ = (unsigned char)(lrintf(values[i] / step) + LEVELS);
    }
    encoded_values += count;
    return toy_bound(o, count);
}

static float toy_value(const unsigned char *bytes, size_t i)
{
    const unsigned char *page = bytes + i / PAGE * (PAGE + sizeof(float));
    float step;
    memcpy(&step, page, sizeof step);
    decoded_values++;
    return step * (float)(page[sizeof step + i % PAGE] - LEVELS);
}

static enum status toy_decode(const struct option_values *, const unsigned char *bytes, size_t, float *values,
                              size_t count)
{
    for (size_t i = 0; i < count; i++)
        values[i] = toy_value(bytes, i);
    return STATUS_OK;
}

static enum status toy_decode_add(const struct option_values *, const unsigned char *bytes, size_t,
                                  const float *addends, float *sums, size_t count)
{
    for (size_t i = 0; i < count; i++)
        sums[i] = addends[i] + toy_value(bytes, i);
    return STATUS_OK;
}

static const struct codec toy = {.name = "toy",
                                 .traits = CODEC_COARSE,
                                 .bound = toy_bound,
                                 .encode = toy_encode,
                                 .decode = toy_decode,
                                 .page = PAGE,
                                 .decode_add = toy_decode_add};
static const struct wire_format wire = {.codec = &toy};

/* ---- one allreduce ---- */

struct way {
    enum loopback_mode mode;
    bool exports; /* neighbours may read device memory directly */
    size_t segment, scratch;
};

struct trial {
    char name[128];
    struct layout layout;
    struct shape *shape; /* NULL if the algorithm refuses the layout */
    size_t count;
    float *input, *mean;         /* the workers' vectors, one after another: before and after joint_run() */
    struct joint_member *member; /* the bytes and errors of that run */
};

static void fill(struct trial *trial, const char *name, const char *nodes, size_t count)
{
    *trial = (struct trial){.count = count};
    (void)snprintf(trial->name, sizeof trial->name, "%s on %s, %zu elements", name, nodes, count);
    EXPECT_OK(layout_parse(nodes, 0, &trial->layout));
    const size_t workers = (size_t)trial->layout.workers;
    EXPECT_OK(NEW(trial->input, workers * count));
    EXPECT_OK(NEW(trial->mean, workers * count));
    EXPECT_OK(NEW(trial->member, workers));
    rng_fill_normal(trial->input, workers * count, 1, count);
}

static void open_trial(struct trial *trial, const char *algorithm, const char *nodes, size_t count)
{
    struct spec spec;
    fill(trial, algorithm, nodes, count);
    const struct shape_request request = {.layout = &trial->layout, .count = count};
    EXPECT_OK(spec_parse(algorithm, &spec));
    const enum status status = spec_shape_paged(&spec, &request, page_rules_of(&wire), &trial->shape);
    cr_assert(status == STATUS_OK || status == STATUS_REFUSED, "%s: %s", trial->name, status_message());
    spec_release(&spec);
}

static void close_trial(struct trial *trial)
{
    shape_destroy(trial->shape);
    layout_release(&trial->layout);
    free(trial->input);
    free(trial->mean);
    free(trial->member);
}

static void run_joint(struct trial *trial, const struct wire_format *format, size_t scratch)
{
    const size_t workers = (size_t)trial->layout.workers;
    const struct joint_request request = {.shape = trial->shape,
                                          .member = trial->member,
                                          .count = trial->count,
                                          .encoding = {.wire = format},
                                          .scratch = scratch,
                                          .key = 1};
    memcpy(trial->mean, trial->input, workers * trial->count * sizeof(float));
    for (size_t r = 0; r < workers; r++)
        trial->member[r] = (struct joint_member){.vector = trial->mean + r * trial->count};
    encoded_values = decoded_values = 0;
    cr_assert_eq(joint_run(&request), STATUS_OK, "%s: %s", trial->name, status_message());
}

static bool same_bits(const void *a, const void *b, size_t count)
{
    return memcmp(a, b, count * sizeof(float)) == 0;
}

/* The squared error of worker 0, as a fraction of the squared exact mean. */
static double true_error(const struct trial *trial)
{
    double error = 0, norm = 0;
    for (size_t i = 0; i < trial->count; i++) {
        double exact = 0;
        for (size_t r = 0; r < (size_t)trial->layout.workers; r++)
            exact += (double)trial->input[r * trial->count + i] / trial->layout.workers;
        error += ((double)trial->mean[i] - exact) * ((double)trial->mean[i] - exact);
        norm += exact * exact;
    }
    return error / norm;
}

static void check_mean(const struct trial *trial)
{
    const bool has_equal_bits = (trial->shape->traits & TRAIT_EQUAL_BITS) != 0;
    for (size_t r = 1; has_equal_bits && r < (size_t)trial->layout.workers; r++)
        cr_assert(same_bits(trial->mean, trial->mean + r * trial->count, trial->count), "%s: worker %zu differs",
                  trial->name, r);
    /* One rounding of normal numbers costs about (2.6 / 100)^2 / 12 = 6e-5. */
    cr_assert_lt(true_error(trial), 1e-4 * trial->layout.workers, "%s", trial->name);
}

/* ---- the same with communicators ---- */

struct worker {
    struct comm *comm;
    struct device *device;
    struct collective *collective;
    void *vector[2];
};

static void start_worker(const struct trial *trial, struct worker *worker, bool in_place)
{
    const size_t bytes = trial->count * sizeof(float);
    const float *input = trial->input + (size_t)comm_rank(worker->comm) * trial->count;
    const struct collective_request request = {.team = comm_world(worker->comm),
                                               .shape = trial->shape,
                                               .name = trial->name,
                                               .count = trial->count,
                                               .dtype = DTYPE_F32,
                                               .op = REDUCE_AVG,
                                               .wire = &wire,
                                               .on_device = worker->device != nullptr};
    for (int k = 0; k < 2; k++)
        EXPECT_OK(
            (worker->device != nullptr ? comm_device_alloc : comm_alloc)(worker->comm, bytes, &worker->vector[k]));
    if (worker->device != nullptr) {
        const struct device_ops *ops = worker->device->ops;
        void *pinned;
        EXPECT_OK(ops->host_alloc(worker->device, bytes, &pinned));
        EXPECT_OK(
            ops->copy(ops->compute(worker->device), worker->vector[in_place], memcpy(pinned, input, bytes), bytes));
        mock_finish(worker->device);
        ops->host_free(worker->device, pinned);
    } else {
        memcpy(worker->vector[in_place], input, bytes);
    }
    EXPECT_OK(collective_create(&request, &worker->collective));
    EXPECT_OK(collective_start(worker->collective, worker->vector[in_place], worker->vector[1]));
}

static void finish_workers(const struct trial *trial, struct worker *worker)
{
    for (int running = 1, polls = 0; running > 0; polls++) {
        running = 0;
        for (int r = 0; r < trial->layout.workers; r++) {
            const enum status status = collective_test(worker[r].collective);
            if (status < 0 || polls > 300000)
                cr_assert_fail("%s: %s", trial->name, status < 0 ? status_message() : "it does not end");
            running += status == STATUS_AGAIN;
        }
    }
}

static void compare_worker(const struct trial *trial, const struct worker *worker, struct mock_gpu *gpu)
{
    const size_t rank = (size_t)comm_rank(worker->comm);
    const struct joint_member *member = &trial->member[rank];
    const char *side = gpu != nullptr ? "device" : "host";
    struct collective_traffic traffic;
    float *copy;
    EXPECT_OK(NEW(copy, trial->count));
    if (gpu != nullptr)
        mock_read(gpu, copy, worker->vector[1], trial->count * sizeof(float));
    cr_assert(same_bits(gpu != nullptr ? copy : worker->vector[1], member->vector, trial->count), "%s: %s %zu differs",
              trial->name, side, rank);
    free(copy);
    collective_traffic(worker->collective, &traffic);
    cr_assert_eq(traffic.bytes_sent, member->bytes_sent, "%s: %s %zu", trial->name, side, rank);
    cr_assert_float_eq(traffic.wire.sum.error, member->wire.sum.error, 1e-9 * member->wire.sum.error, "%s",
                       trial->name);
    cr_assert_float_eq(traffic.wire.sum.norm, member->wire.sum.norm, 1e-9 * fabs(member->wire.sum.norm), "%s",
                       trial->name);
}

/* The workers must repeat the bits, bytes and errors of run_joint(). `gpu` may be NULL. */
static void compare_real(const struct trial *trial, const struct way *way, struct mock_gpu *gpu, uint64_t seed)
{
    const int workers = trial->layout.workers;
    struct transport *transports[MOST];
    struct worker worker[MOST];
    EXPECT_OK(loopback_open(workers, way->mode, seed, transports));
    for (int r = 0; r < workers; r++) {
        worker[r].device = gpu != nullptr ? mock_device_open(gpu, r) : nullptr;
        const struct comm_request request = {.transport = transports[r],
                                             .device = worker[r].device,
                                             .segment = way->segment,
                                             .window = 2,
                                             .scratch = way->scratch};
        EXPECT_OK(comm_open(&request, &worker[r].comm));
    }
    for (int r = 0; r < workers; r++)
        start_worker(trial, &worker[r], seed % 2 != 0);
    finish_workers(trial, worker);
    for (int r = 0; r < workers; r++)
        compare_worker(trial, &worker[r], gpu);
    for (int r = 0; r < workers; r++)
        collective_destroy(worker[r].collective);
    for (int r = 0; r < workers; r++)
        comm_close(worker[r].comm);
}

static void check_prediction(const struct trial *trial)
{
    for (int r = 0; r < trial->layout.workers; r++) {
        size_t bytes;
        EXPECT_OK(traffic_of_shape(trial->shape, r, trial->count, (struct encoding){&wire, DEFAULT_SEGMENT}, &bytes));
        cr_assert_eq(bytes, trial->member[r].bytes_sent, "%s: worker %d", trial->name, r);
    }
}

static const struct way ways[] = {
    {.mode = LOOPBACK_SHUFFLED, .segment = 65536, .scratch = 20000},
    {.mode = LOOPBACK_DELAYED, .segment = 1000},
    {.mode = LOOPBACK_NODE, .exports = true, .segment = 3000, .scratch = 30000},
    {.mode = LOOPBACK_NODE, .segment = 65536},
    {.mode = LOOPBACK_HOSTS, .exports = true, .segment = 65536},
    {.mode = LOOPBACK_HOSTS, .segment = 3000},
};

static void check_everywhere(struct trial *trial, const struct way *way, uint64_t seed)
{
    struct mock_gpu *gpu = mock_gpu_create(seed);
    mock_gpu_exports(gpu, way->exports);
    run_joint(trial, &wire, way->scratch);
    check_mean(trial);
    if (way->scratch == 0)
        check_prediction(trial);
    compare_real(trial, way, nullptr, seed);
    compare_real(trial, way, gpu, seed);
    cr_assert_null(mock_gpu_fault(gpu), "%s: %s", trial->name, mock_gpu_fault(gpu));
    cr_assert_eq(mock_gpu_live(gpu), 0, "%s: something is left on the device", trial->name);
    mock_gpu_destroy(gpu);
}

Test(pages, every_algorithm_has_equal_bits_on_hosts_on_devices_and_in_one_thread)
{
    static const char *const layouts[] = {"2+1", "3+1", "2+3", "5x1", "1+3+2", "4+2", "2x4"};
    static const size_t counts[] = {PAGING_COUNT_LEAST, PAGING_COUNT_LEAST + 1, 4099, 40009};
    size_t count, checked = 0;
    const struct algorithm *const *algorithms = catalogue_algorithms(&count);
    for (size_t a = 0; a < count; a++)
        for (size_t l = 0; l < countof(layouts) && algorithm_in_all(algorithms[a]); l++) {
            const uint64_t key = rng_key(l, algorithms[a]->name, 0, 0);
            struct trial trial;
            if (!sampled(a, l, 2))
                continue;
            open_trial(&trial, algorithms[a]->name, layouts[l], counts[rng_below(key, 0, countof(counts))]);
            if (trial.shape != nullptr)
                check_everywhere(&trial, &ways[(a + l) % countof(ways)], rng_below(key, 1, 1000));
            checked += trial.shape != nullptr;
            close_trial(&trial);
        }
    cr_expect_gt(checked, 2 * count);
}

/* Add along a chain, and pass the sum back. It arrives in scratch memory, and is forwarded from the vector. */
static enum status detour_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const int last = shape->workers - 1, step = (int)round;
    const struct range vector = {.chunks = 1, .buffer = BUFFER_VECTOR},
                       scratch = {.chunk = 1, .chunks = 1, .buffer = BUFFER_SCRATCH};
    const int sender = step < last ? step : 2 * last - step, receiver = step < last ? sender + 1 : sender - 1;
    if (rank == sender)
        return emit_send(sink, receiver, 0, 1);
    if (rank != receiver)
        return STATUS_OK;
    if (step < last)
        return emit_recv_reduce(sink, sender, 0, 1, rank == last);
    TRY(emit_op(sink, (struct op){.kind = OP_RECV, .peer = sender, .dst = scratch}));
    return emit_op(sink, (struct op){.kind = OP_COPY, .peer = -1, .src = scratch, .dst = vector});
}

static enum status detour_shape(const struct shape_request *, struct shape *shape)
{
    shape->scratch = 2;
    shape->rounds = 2 * (uint32_t)(shape->workers - 1);
    return STATUS_OK;
}

Test(pages, a_copy_takes_the_received_bytes_along)
{
    static const struct algorithm detour = {
        .name = "detour", .traits = TRAIT_ANY_SIZE | TRAIT_EQUAL_BITS, .shape = detour_shape, .emit = detour_emit};
    struct trial trial;
    struct verify_result result;
    fill(&trial, detour.name, "1+2+2", 20011);
    EXPECT_OK(shape_create(&detour, &(struct shape_request){.layout = &trial.layout}, &trial.shape));
    EXPECT_OK(verify_shape(trial.shape, &result));
    EXPECT_OK(verify_pages(trial.shape, &trial.layout, &result));
    cr_assert(result.ok, "%s", result.reason);
    EXPECT_OK(paging_adapt(&trial.layout, PAGE, &trial.shape));
    for (size_t w = 0; w < countof(ways); w++)
        check_everywhere(&trial, &ways[w], w);
    close_trial(&trial);
}

static void check_exact(const char *algorithm, const char *nodes, size_t count)
{
    struct trial trial, plain;
    struct spec spec;
    open_trial(&trial, algorithm, nodes, count);
    check_everywhere(&trial, &ways[1], count);
    cr_expect_eq(encoded_values, 0, "%s", trial.name);
    fill(&plain, algorithm, nodes, count);
    EXPECT_OK(spec_parse(algorithm, &spec));
    EXPECT_OK(spec_shape(&spec, &plain.layout, 0, count, &plain.shape));
    run_joint(&plain, nullptr, 0);
    cr_expect(same_bits(trial.mean, plain.mean, count), "%s", trial.name);
    spec_release(&spec);
    close_trial(&plain);
    close_trial(&trial);
}

Test(pages, one_node_and_short_vectors_get_the_bits_of_f32)
{
    check_exact("ring", "1x5", 4099);
    check_exact("auto", "1x3", 4099);
    check_exact("ring", "2+1", 1);
    check_exact("hierarchical", "3+2", PAGE - 1);
    check_exact("auto", "1+3+2", PAGING_COUNT_LEAST - 1);
}

/* On n nodes, a reduce-scatter sends n - 1 partial sums of each element, and the allgather encodes the result once. */
static void check_work(const char *algorithm, const char *nodes, size_t decodings, size_t bytes)
{
    enum { COUNT = 128 * 8 * PAGE };
    struct trial trial;
    size_t sent = 0;
    open_trial(&trial, algorithm, nodes, COUNT);
    run_joint(&trial, &wire, 0);
    check_mean(&trial);
    const size_t encodings = (size_t)trial.layout.nodes * COUNT, measured = encodings / 16;
    for (int r = 0; r < trial.layout.workers; r++)
        sent += trial.member[r].bytes_sent;
    cr_expect_eq(encoded_values, encodings, "%s: %zu values", trial.name, encoded_values);
    cr_expect_eq(decoded_values, decodings * COUNT + measured, "%s: %zu values", trial.name, decoded_values);
    cr_expect_eq(sent, bytes * (COUNT / PAGE), "%s: %zu bytes", trial.name, sent);
    close_trial(&trial);
}

Test(pages, encodes_each_value_once_and_only_for_other_nodes)
{
    enum { CODED = PAGE + 4, PLAIN = 4 * PAGE }; /* bytes of a page */
    check_work("hierarchical:inter=rhd", "32x4", 31 + 32, 2 * 31 * CODED + 32 * 2 * 3 * PLAIN);
    check_work("hierarchical:inter=circulant", "1+4+2", 2 + 3, 2 * 2 * CODED + 2 * (3 + 1) * PLAIN);
    check_work("ring", "8x1", 7 + 8, 2 * 7 * CODED);
    check_work("all-pairs", "8x1", 7 + 8, 2 * 7 * CODED);
}

static double measured_error(const char *algorithm, const char *nodes)
{
    struct trial trial;
    struct codec_statistics all = {};
    open_trial(&trial, algorithm, nodes, 131072);
    run_joint(&trial, &wire, 0);
    for (int r = 0; r < trial.layout.workers; r++)
        codec_statistics_add(&all, &trial.member[r].wire);
    const double error = true_error(&trial);
    cr_expect_float_eq(codec_sum_error(&all), error, 0.1 * error, "%s: %g, not %g", trial.name, codec_sum_error(&all),
                       error);
    close_trial(&trial);
    return error;
}

Test(pages, measures_the_error_of_the_sum)
{
    (void)measured_error("recursive-doubling", "3+1");
    (void)measured_error("one-shot", "2+3");
    (void)measured_error("binomial", "1+3+2");
    cr_expect_lt(measured_error("auto", "24x1"), 0.5 * measured_error("ring", "24x1"));
}

static void expect_choice(const char *nodes, const char *expected)
{
    struct trial trial;
    open_trial(&trial, "auto", nodes, PAGING_COUNT_LEAST);
    cr_expect_str_eq(trial.shape->chosen, expected);
    close_trial(&trial);
}

Test(pages, auto_halves_the_vector_between_nodes)
{
    expect_choice("32x4", "hierarchical:inter=recursive-halving-doubling,intra=[all-pairs:order=own]");
    expect_choice("16x1", "recursive-halving-doubling");
    expect_choice("1+3+2", "hierarchical:inter=circulant,intra=[all-pairs:order=own]");
    expect_choice("5x1", "circulant");
    expect_choice("17+19", "hierarchical:inter=recursive-halving-doubling,intra=binomial");
    expect_choice("2x2/2x2", "hierarchical:inter=circulant,intra=circulant");
}

Test(pages, refuses_extremes_gossip_and_tiny_segments)
{
    struct trial trial;
    open_trial(&trial, "ring", "2+1", 4099);
    const struct joint_request tiny = {
        .shape = trial.shape, .member = trial.member, .count = trial.count, .encoding = {&wire, 4 * PAGE - 1}};
    EXPECT_FAIL(STATUS_REFUSED, "use a larger --segment", joint_run(&tiny));
    const struct joint_request plain = {.shape = trial.shape, .member = trial.member, .count = trial.count};
    EXPECT_FAIL(STATUS_INTERNAL, "the wire format has none", joint_run(&plain));
    EXPECT_FAIL(STATUS_REFUSED, "only for sums and means",
                wire_format_check(&wire, DTYPE_F32, REDUCE_MAX, trial.shape));
    EXPECT_FAIL(STATUS_REFUSED, "only for sums of gradients", wire_format_check_compressed(&wire, trial.shape));
    close_trial(&trial);
    open_trial(&trial, "gossip", "2+2", 4099);
    EXPECT_FAIL(STATUS_REFUSED, "gossip averages weights",
                wire_format_check(&wire, DTYPE_F32, REDUCE_SUM, trial.shape));
    close_trial(&trial);
}

static enum status lonely_emit(const struct shape *, int rank, uint32_t round, struct sink *sink)
{
    return rank == 0 && round == 0 ? emit_send(sink, 1, 0, 1) : STATUS_OK;
}

static enum status circular_emit(const struct shape *, int rank, uint32_t, struct sink *sink)
{
    TRY(emit_recv_reduce(sink, 1 - rank, 0, 1, false));
    return emit_send(sink, 1 - rank, 0, 1);
}

Test(pages, reports_a_faulty_schedule)
{
    static const struct algorithm lonely = {.name = "lonely", .shape = detour_shape, .emit = lonely_emit};
    static const struct algorithm circular = {.name = "circular", .shape = detour_shape, .emit = circular_emit};
    struct layout layout;
    struct shape *shape;
    EXPECT_OK(layout_parse("2x1", 0, &layout));
    EXPECT_OK(shape_create(&lonely, &(struct shape_request){.layout = &layout}, &shape));
    EXPECT_FAIL(STATUS_FORMAT, "has no match", paging_adapt(&layout, PAGE, &shape));
    EXPECT_OK(shape_create(&circular, &(struct shape_request){.layout = &layout}, &shape));
    EXPECT_FAIL(STATUS_FORMAT, "wait for each other", paging_adapt(&layout, PAGE, &shape));
    cr_expect_null(shape);
    layout_release(&layout);
}
