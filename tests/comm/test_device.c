/* test_device.c - collectives on a mock device (support_device.h) must match those on the host in bits and traffic.
 * Every schedule runs with several worker counts, and with random types, operators and sizes. */
#include <criterion/criterion.h>
#include <criterion/parameterized.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/mixing/mixing.h"
#include "algos/spec.h"
#include "base/half.h"
#include "base/rng.h"
#include "comm/collective/comm.h"
#include "tests/base/expect.h"
#include "tests/base/sample.h"
#include "tests/comm/support_device.h"
#include "tests/comm/support_loopback.h"

constexpr int MOST = 8;
constexpr int LONGEST = 20011; /* elements */

/* A transport configuration. */
struct way {
    enum loopback_mode mode;
    bool exports; /* neighbours may read device memory directly */
    size_t segment, scratch;
    unsigned window;
};
static const struct way ways[] = {
    {.mode = LOOPBACK_IN_ORDER, .segment = 4096, .window = 2},
    {.mode = LOOPBACK_SHUFFLED, .segment = 16384, .window = 4, .scratch = 20000},
    {.mode = LOOPBACK_DELAYED, .segment = 1000, .window = 1},
    {.mode = LOOPBACK_NODE, .exports = true, .segment = 3000, .window = 2},
    {.mode = LOOPBACK_NODE, .exports = true, .segment = 16384, .window = 4, .scratch = 30000},
    {.mode = LOOPBACK_NODE, .segment = 3000, .window = 1},
    {.mode = LOOPBACK_NODE, .segment = 16384, .window = 4},
    {.mode = LOOPBACK_HOSTS, .exports = true, .segment = 3000, .window = 2},
    {.mode = LOOPBACK_HOSTS, .segment = 16384, .window = 4},
};
#define WAYS countof(ways)
constexpr int WAYS_ALIKE = 7; /* the first entries, which don't mix shared memory and network */

struct cluster {
    int workers;
    struct mock_gpu *gpu; /* NULL: vectors in host memory */
    struct device *device[MOST];
    struct comm *comm[MOST];
};

static void cluster_open(struct cluster *cluster, int workers, const struct way *way, struct mock_gpu *gpu)
{
    struct transport *transports[MOST];
    *cluster = (struct cluster){.workers = workers, .gpu = gpu};
    EXPECT_OK(loopback_open(workers, way->mode, 42, transports));
    if (gpu != nullptr)
        mock_gpu_exports(gpu, way->exports);
    for (int r = 0; r < workers; r++) {
        cluster->device[r] = gpu != nullptr ? mock_device_open(gpu, r) : nullptr;
        const struct comm_request request = {.transport = transports[r],
                                             .device = cluster->device[r],
                                             .segment = way->segment,
                                             .window = way->window,
                                             .scratch = way->scratch,
                                             .deadline = 20};
        EXPECT_OK(comm_open(&request, &cluster->comm[r]));
    }
}

static void cluster_close(struct cluster *cluster)
{
    for (int r = 0; r < cluster->workers; r++)
        comm_close(cluster->comm[r]);
}

/* Poll all workers until they finish or one fails. */
static enum status cluster_run(struct collective **collectives, int workers)
{
    int left = workers;
    for (long rounds = 0; left > 0; rounds++) {
        left = 0;
        for (int r = 0; r < workers; r++) {
            const enum status status = collective_test(collectives[r]);
            if (status < 0)
                return status;
            left += status == STATUS_AGAIN;
        }
        if (rounds > 300000)
            return fail(STATUS_TIMEOUT, "too many polls");
    }
    return STATUS_OK;
}

/* ---- vectors ---- */

/* Fill with values whose sum depends on the order of additions. */
static void fill(enum dtype dtype, void *data, size_t count, int rank, uint64_t seed)
{
    const uint64_t key = rng_key(seed, "device test", (uint64_t)rank, 0);
    for (size_t i = 0; i < count; i++) {
        const double v = (rng_uniform(key, i) - 0.5) * (double)(1 << (i % 13)) * 3;
        if (dtype == DTYPE_F32)
            ((float *)data)[i] = (float)v;
        else if (dtype == DTYPE_F64)
            ((double *)data)[i] = v;
        else if (dtype == DTYPE_I32)
            ((int32_t *)data)[i] = (int32_t)(v * 1000);
        else if (dtype == DTYPE_I64)
            ((int64_t *)data)[i] = (int64_t)(v * 1e6);
        else if (dtype == DTYPE_F16)
            ((uint16_t *)data)[i] = f16_from_f32((float)v / 64);
        else
            ((uint16_t *)data)[i] = bf16_from_f32((float)v);
    }
}

/* One worker's vectors on the host and, if there is one, on the device. */
struct vectors {
    void *host[2], *device[2], *pinned; /* input and output */
};

/* Every third seed allocates outside the comm, which forces sends to copy. */
static void *device_make(struct cluster *cluster, int r, size_t bytes, uint64_t seed)
{
    void *memory = nullptr;
    if (seed % 3 == 0)
        EXPECT_OK(cluster->device[r]->ops->alloc(cluster->device[r], bytes + 1, &memory));
    else
        EXPECT_OK(comm_device_alloc(cluster->comm[r], bytes + 1, &memory));
    return memory;
}

static void vectors_make(struct cluster *cluster, int r, struct vectors *v, size_t bytes, uint64_t seed)
{
    *v = (struct vectors){.pinned = nullptr};
    for (int k = 0; k < 2; k++) {
        v->host[k] = malloc(bytes + 1);
        cr_assert_not_null(v->host[k]);
        memset(v->host[k], 0x5a, bytes + 1);
        if (cluster->gpu != nullptr)
            v->device[k] = device_make(cluster, r, bytes, seed);
    }
    if (cluster->gpu != nullptr)
        EXPECT_OK(cluster->device[r]->ops->host_alloc(cluster->device[r], bytes + 1, &v->pinned));
}

static void vectors_free_device(struct cluster *cluster, int r, struct vectors *v, uint64_t seed)
{
    for (int k = 0; k < 2; k++) {
        if (cluster->gpu != nullptr && seed % 3 == 0)
            cluster->device[r]->ops->free(cluster->device[r], v->device[k]);
        else if (cluster->gpu != nullptr)
            comm_device_free(cluster->comm[r], v->device[k]);
    }
    if (cluster->gpu != nullptr)
        cluster->device[r]->ops->host_free(cluster->device[r], v->pinned);
}

static void vectors_free_host(struct vectors *v)
{
    for (int k = 0; k < 2; k++)
        free(v->host[k]);
}

static void vectors_free(struct cluster *cluster, int r, struct vectors *v, uint64_t seed)
{
    vectors_free_device(cluster, r, v, seed);
    vectors_free_host(v);
}

/* Produce the input through the compute queue, so that it is not ready when the collective starts. */
static void compute(struct cluster *cluster, int r, struct vectors *v, int which, size_t bytes)
{
    if (cluster->gpu == nullptr || bytes == 0)
        return;
    struct device *device = cluster->device[r];
    cr_assert_not_null(v->pinned);
    memcpy(v->pinned, v->host[which], bytes);
    EXPECT_OK(device->ops->copy(device->ops->compute(device), v->device[which], v->pinned, bytes));
}

/* ---- cases ---- */

struct call {
    const char *spec;
    int workers;
    size_t count;
    enum dtype dtype;
    enum reduce_op op;
    bool in_place;
    const struct way *way;
    const struct wire_format *wire;
    uint64_t seed;
    int runs;
};

static struct shape *call_shape(const struct call *call)
{
    struct spec spec;
    struct layout layout;
    struct shape *shape = nullptr;
    EXPECT_OK(spec_parse(call->spec, &spec));
    EXPECT_OK(layout_flat(call->workers, &layout));
    EXPECT_OK(spec_shape(&spec, &layout, 0, 0, &shape));
    layout_release(&layout);
    spec_release(&spec);
    return shape;
}

struct outcome {
    enum status status;
    char message[256];
    unsigned char *output[MOST];
    struct collective_traffic traffic[MOST];
    size_t due_bytes[MOST], due_messages[MOST];
};

static void outcome_free(struct outcome *outcome)
{
    for (int r = 0; r < MOST; r++)
        free(outcome->output[r]);
}

static void make_all(struct cluster *cluster, const struct call *call, const struct shape *shape, struct collective **c)
{
    for (int r = 0; r < call->workers; r++) {
        const struct collective_request request = {.team = comm_world(cluster->comm[r]),
                                                   .shape = shape,
                                                   .name = call->spec,
                                                   .count = call->count,
                                                   .dtype = call->dtype,
                                                   .op = call->op,
                                                   .wire = call->wire,
                                                   .on_device = cluster->gpu != nullptr};
        EXPECT_OK(collective_create(&request, &c[r]));
    }
}

static void start_all(struct cluster *cluster, const struct call *call, struct vectors *v, struct collective **c)
{
    const size_t bytes = call->count * dtype_size(call->dtype);
    for (int r = 0; r < call->workers; r++) {
        void **vector = cluster->gpu != nullptr ? v[r].device : v[r].host;
        fill(call->dtype, v[r].host[call->in_place], call->count, r, call->seed);
        compute(cluster, r, &v[r], call->in_place, bytes);
        EXPECT_OK(collective_start(c[r], vector[call->in_place], vector[1]));
    }
}

static void take_outcome(struct cluster *cluster, const struct call *call, struct vectors *v, struct collective **c,
                         struct outcome *outcome)
{
    const size_t bytes = call->count * dtype_size(call->dtype);
    for (int r = 0; r < call->workers; r++) {
        outcome->output[r] = malloc(bytes + 1);
        cr_assert_not_null(outcome->output[r]);
        if (cluster->gpu != nullptr)
            mock_read(cluster->gpu, outcome->output[r], v[r].device[1], bytes);
        else
            memcpy(outcome->output[r], v[r].host[1], bytes);
        collective_traffic(c[r], &outcome->traffic[r]);
        EXPECT_OK(collective_due(c[r], call->wire != nullptr ? 2 : dtype_size(call->dtype), &outcome->due_bytes[r],
                                 &outcome->due_messages[r]));
    }
}

/* Run the call on the GPU, or on the host if `gpu` is NULL. */
static void run_call(const struct call *call, const struct shape *shape, struct mock_gpu *gpu, struct outcome *outcome)
{
    struct cluster cluster;
    struct vectors v[MOST];
    struct collective *c[MOST];
    const size_t bytes = call->count * dtype_size(call->dtype);
    *outcome = (struct outcome){.status = STATUS_OK};
    cluster_open(&cluster, call->workers, call->way, gpu);
    for (int r = 0; r < call->workers; r++)
        vectors_make(&cluster, r, &v[r], bytes, call->seed);
    make_all(&cluster, call, shape, c);
    for (int run = 0; run < call->runs && outcome->status >= 0; run++) {
        start_all(&cluster, call, v, c);
        outcome->status = cluster_run(c, call->workers);
    }
    snprintf(outcome->message, sizeof outcome->message, "%s", outcome->status < 0 ? status_message() : "");
    take_outcome(&cluster, call, v, c, outcome);
    for (int r = 0; r < call->workers; r++)
        collective_destroy(c[r]);
    for (int r = 0; r < call->workers && outcome->status >= 0; r++) /* after a failure queues may use them */
        vectors_free_device(&cluster, r, &v[r], call->seed);
    cluster_close(&cluster);
    for (int r = 0; r < call->workers; r++)
        vectors_free_host(&v[r]);
}

static void describe(const struct call *call, char *text, size_t size)
{
    snprintf(text, size, "%s p=%d count=%zu %s %s %s way=%d wire=%s seed=%d", call->spec, call->workers, call->count,
             dtype_name(call->dtype), reduce_op_name(call->op), call->in_place ? "in place" : "out of place",
             (int)(call->way - ways), call->wire != nullptr ? call->wire->codec->name : "none", (int)call->seed);
}

/* Describe how the device's outcome differs from the host's, or return NULL. */
static const char *differs(const struct call *call, const struct outcome *host, const struct outcome *device)
{
    const size_t bytes = call->count * dtype_size(call->dtype);
    if (host->status != STATUS_OK)
        return "the host fails";
    if (device->status != STATUS_OK)
        return device->message;
    for (int r = 0; r < call->workers; r++) {
        if (memcmp(host->output[r], device->output[r], bytes) != 0)
            return "other bits";
        if (device->traffic[r].bytes_sent != device->due_bytes[r] ||
            device->traffic[r].messages_sent != device->due_messages[r] ||
            device->traffic[r].bytes_sent != host->traffic[r].bytes_sent ||
            device->traffic[r].messages_sent != host->traffic[r].messages_sent)
            return "other bytes or messages";
    }
    return nullptr;
}

/* The device's outcome must equal the host's, without leaks. */
static void check_shape(const struct call *call, const struct shape *shape)
{
    struct outcome host, device;
    char text[256];
    struct mock_gpu *gpu = mock_gpu_create(call->seed);
    run_call(call, shape, nullptr, &host);
    run_call(call, shape, gpu, &device);
    describe(call, text, sizeof text);
    const char *difference = differs(call, &host, &device);
    cr_assert_null(difference, "%s: %s", text, difference);
    cr_assert_null(mock_gpu_fault(gpu), "%s: %s", text, mock_gpu_fault(gpu));
    cr_assert_eq(mock_gpu_live(gpu), 0, "%s: %zu things are left on the device", text, mock_gpu_live(gpu));
    mock_gpu_destroy(gpu);
    outcome_free(&host);
    outcome_free(&device);
}

static void check_call(const struct call *call)
{
    struct shape *shape = call_shape(call);
    check_shape(call, shape);
    shape_destroy(shape);
}

/* ---- the catalogue ---- */

struct parameter {
    char spec[48];
    size_t number;
};

ParameterizedTestParameters(device, matches_the_host_for_every_schedule)
{
    size_t algorithms = 0, n = 0;
    const struct algorithm *const *list = catalogue_algorithms(&algorithms);
    struct parameter *parameters = cr_malloc(algorithms * sizeof *parameters);
    for (size_t a = 0; a < algorithms; a++)
        if (algorithm_in_all(list[a])) {
            parameters[n].number = n;
            snprintf(parameters[n++].spec, sizeof parameters->spec, "%s", list[a]->name);
        }
    return cr_make_param_array(struct parameter, parameters, n);
}

static size_t drawn_count(uint64_t key, int workers)
{
    const size_t p = (size_t)workers, counts[] = {0, 1, p - 1, p, p + 1, 127, 1000, 4099, 10007, LONGEST};
    return counts[rng_below(key, 0, countof(counts))];
}

ParameterizedTest(struct parameter *parameter, device, matches_the_host_for_every_schedule)
{
    static const int workers[] = {1, 2, 3, 4, 5, 7, 8};
    const struct algorithm *algorithm = algorithm_find(parameter->spec);
    for (size_t i = 0; i < 7; i++)
        for (size_t w = 0; w < WAYS; w++) {
            const uint64_t seed = w + 10 * i, key = rng_key(seed, parameter->spec, 0, 0);
            const bool odd = (algorithm->traits & TRAIT_EVEN) != 0 && workers[i] % 2 != 0;
            if (odd || (workers[i] > 2 && (w + i) % 2 == 0) || !sampled(parameter->number + i, w, 5))
                continue;
            const struct call call = {.spec = parameter->spec,
                                      .workers = workers[i],
                                      .count = drawn_count(key, workers[i]),
                                      .dtype = (enum dtype)rng_below(key, 1, DTYPE_COUNT),
                                      .op = (enum reduce_op)rng_below(key, 2, REDUCE_OP_COUNT),
                                      .in_place = rng_below(key, 3, 2) != 0,
                                      .way = &ways[w],
                                      .seed = seed,
                                      .runs = 1 + (int)rng_below(key, 4, 2)};
            check_call(&call);
        }
}

/* These read all neighbours of a phase at once, in several segments and slices, and beside other rounds. */
Test(device, matches_the_host_when_it_joins_receives)
{
    static const char *const specs[] = {"all-pairs", "all-pairs:order=own", "sra:radix=3",
                                        "hierarchical:intra=[all-pairs:order=own],inter=all-pairs,group=3+4"};
    for (size_t s = 0; s < countof(specs); s++)
        for (size_t w = 0; w < WAYS; w++)
            for (uint64_t seed = 0; seed < 3 && ways[w].exports; seed++)
                check_call(&(struct call){.spec = specs[s],
                                          .workers = 7,
                                          .count = LONGEST,
                                          .dtype = DTYPE_F64,
                                          .op = REDUCE_AVG,
                                          .in_place = (seed + w) % 2 == 0,
                                          .way = &ways[w],
                                          .seed = seed,
                                          .runs = 2});
}

/* ---- wire formats, mixing ---- */

Test(device, matches_the_host_with_half_precision_on_the_wire)
{
    static const char *const specs[] = {"ring", "rhd", "recursive-doubling", "binomial", "one-shot", "all-pairs"};
    struct wire_format format[2];
    EXPECT_OK(wire_format_parse("f16", &format[0]));
    EXPECT_OK(wire_format_parse("bf16", &format[1]));
    for (size_t s = 0; s < countof(specs); s++)
        for (size_t w = 0; w < WAYS; w++) {
            const uint64_t seed = s * WAYS + w;
            const struct call call = {.spec = specs[s],
                                      .workers = (int[]){2, 3, 5, 8}[seed % 4],
                                      .count = seed % 3 == 0 ? LONGEST : 1511,
                                      .dtype = DTYPE_F32,
                                      .op = seed % 2 == 0 ? REDUCE_SUM : REDUCE_AVG,
                                      .in_place = seed % 5 < 2,
                                      .way = &ways[w],
                                      .wire = &format[seed / 2 % 2],
                                      .seed = seed,
                                      .runs = 1};
            check_call(&call);
        }
    wire_format_release(&format[0]);
    wire_format_release(&format[1]);
}

static void check_gossip(struct call call, const char *nodes, bool spares)
{
    struct spec spec;
    struct layout layout;
    struct shape *shape = nullptr;
    EXPECT_OK(spec_parse(call.spec, &spec));
    EXPECT_OK(layout_parse(nodes, 0, &layout));
    EXPECT_OK(spec_shape(&spec, &layout, call.seed, call.count, &shape));
    if (spares)
        mixing_spare_weights(shape);
    call.workers = layout.workers;
    check_shape(&call, shape);
    shape_destroy(shape);
    layout_release(&layout);
    spec_release(&spec);
}

/* Covers SCALE and weighted RECV_REDUCE for f64, f32 and f16, workers without a partner, and gossip over nodes. */
Test(device, matches_the_host_when_mixing)
{
    static const char *const cases[][2] = {{"gossip:graph=ring", "1x4"},
                                           {"gossip:graph=ring", "1x7"},
                                           {"gossip", "1x4"},
                                           {"gossip", "1x7"},
                                           {"gossip:graph=odd-even", "1x3"},
                                           {"gossip", "2x2"},
                                           {"gossip:graph=base-k", "3+2+1"}};
    struct wire_format half;
    EXPECT_OK(wire_format_parse("f16", &half));
    for (size_t g = 0; g < countof(cases); g++)
        for (size_t w = 0; w < WAYS; w++) {
            const struct call call = {.spec = cases[g][0],
                                      .count = 5003,
                                      .dtype = (g + w) % 3 == 0 ? DTYPE_F64 : DTYPE_F32,
                                      .wire = (g + w) % 3 == 1 ? &half : nullptr,
                                      .op = REDUCE_SUM,
                                      .in_place = (g + w) % 2 == 0,
                                      .way = &ways[w],
                                      .seed = g * WAYS + w,
                                      .runs = 1};
            check_gossip(call, cases[g][1], false);
        }
    wire_format_release(&half);
}

Test(device, matches_the_host_when_mixing_keeps_rounding_errors)
{
    static const char *const cases[][2] = {{"gossip:graph=ring", "1x5"}, {"gossip", "2x3"}, {"gossip", "3+2+1"}};
    struct wire_format half;
    EXPECT_OK(wire_format_parse("bf16", &half));
    for (size_t g = 0; g < countof(cases); g++)
        for (size_t w = 0; w < WAYS; w++) {
            const struct call call = {.spec = cases[g][0],
                                      .count = 5003,
                                      .dtype = DTYPE_F32,
                                      .wire = &half,
                                      .op = REDUCE_SUM,
                                      .in_place = (g + w) % 2 == 0,
                                      .way = &ways[w],
                                      .seed = g * WAYS + w,
                                      .runs = 1};
            check_gossip(call, cases[g][1], true);
        }
    wire_format_release(&half);
}

/* ---- planted defects ---- */

struct planted {
    char what[64];
    int from, to; /* the dependency to drop; with to < 0, events of `from` complete early */
};

ParameterizedTestParameters(device, fails_when_a_dependency_is_dropped)
{
    static const struct planted list[] = {
        {"reductions don't wait for copies in", MOCK_IN, MOCK_WORK},
        {"copies out don't wait for copies in", MOCK_IN, MOCK_OUT},
        {"copies in don't wait for reductions", MOCK_WORK, MOCK_IN},
        {"copies out don't wait for reductions", MOCK_WORK, MOCK_OUT},
        {"copies out are not awaited", MOCK_OUT, -1},
        {"copies in are not awaited", MOCK_IN, -1},
        {"reductions are not awaited", MOCK_WORK, -1},
        {"the start does not wait for the compute queue", MOCK_COMPUTE, -1},
    };
    const size_t n = countof(list);
    struct planted *parameters = cr_malloc(n * sizeof *parameters);
    memcpy(parameters, list, sizeof list);
    return cr_make_param_array(struct planted, parameters, n);
}

static bool is_noticed(const struct planted *planted, const struct call *call, const struct shape *shape)
{
    struct outcome host, device;
    struct mock_gpu *gpu = mock_gpu_create(call->seed);
    if (planted->to < 0)
        mock_gpu_hasty(gpu, (enum mock_role)planted->from);
    else
        mock_gpu_ignore_order(gpu, (enum mock_role)planted->from, (enum mock_role)planted->to);
    run_call(call, shape, nullptr, &host);
    run_call(call, shape, gpu, &device);
    const bool noticed = differs(call, &host, &device) != nullptr || mock_gpu_fault(gpu) != nullptr;
    cr_assert(!noticed || mock_gpu_planted(gpu) > 0, "failed although the planted defect had no effect");
    mock_gpu_destroy(gpu);
    outcome_free(&host);
    outcome_free(&device);
    return noticed;
}

/* Dropping any dependency or wait must produce a wrong result for some seeds. */
ParameterizedTest(struct planted *planted, device, fails_when_a_dependency_is_dropped)
{
    static const char *const specs[] = {"ring", "rhd", "recursive-doubling", "one-shot", "naive"};
    int noticed = 0, tried = 0;
    for (uint64_t seed = 0; seed < 700 && noticed < 3; seed++, tried++) {
        const struct call call = {.spec = specs[seed % 5],
                                  .workers = 3 + (int)(seed % 2),
                                  .count = seed % 4 == 0 ? LONGEST : 3001,
                                  .dtype = DTYPE_F32,
                                  .op = REDUCE_SUM,
                                  .in_place = seed % 3 == 0,
                                  .way = &ways[seed % WAYS_ALIKE],
                                  .seed = seed,
                                  .runs = 2};
        struct shape *shape = call_shape(&call);
        noticed += is_noticed(planted, &call, shape);
        shape_destroy(shape);
    }
    cr_assert_eq(noticed, 3, "%s: noticed %d times in %d", planted->what, noticed, tried);
}

/* This schedule receives into one chunk repeatedly and copies it away each time. No catalogue schedule exercises the
 * ordering between receives and local copies. */
constexpr int TURNS = 5;

static enum status turns_emit(const struct shape *, int rank, uint32_t round, struct sink *sink)
{
    if (rank == 1)
        return emit_send(sink, 0, round + 1, 1);
    const struct op copy = {.kind = OP_COPY,
                            .src = {.chunk = 0, .chunks = 1},
                            .dst = {.chunk = round + 1, .chunks = 1},
                            .weight = 1,
                            .round = round};
    TRY(emit_recv(sink, 1, 0, 1));
    return sink->op(sink, &copy);
}

static const struct algorithm turns = {.name = "turns", .traits = TRAIT_INEXACT, .emit = turns_emit};
static const struct shape turns_shape = {
    .algorithm = &turns, .workers = 2, .chunks = TURNS + 1, .rounds = TURNS, .lanes = 1};

static struct call turns_call(uint64_t seed)
{
    return (struct call){.spec = "turns",
                         .workers = 2,
                         .count = (size_t)(TURNS + 1) * 700,
                         .dtype = DTYPE_F32,
                         .op = REDUCE_SUM,
                         .in_place = seed % 2 == 0,
                         .way = &ways[seed % WAYS_ALIKE],
                         .seed = seed,
                         .runs = 1};
}

Test(device, orders_receives_and_local_copies)
{
    static const struct planted list[] = {{"copies don't wait for copies in", MOCK_IN, MOCK_WORK},
                                          {"copies in don't wait for copies", MOCK_WORK, MOCK_IN}};
    int noticed[2] = {0, 0};
    for (uint64_t seed = 0; seed < 70; seed++) {
        const struct call call = turns_call(seed);
        check_shape(&call, &turns_shape);
        for (size_t k = 0; k < 2; k++)
            noticed[k] += noticed[k] < 3 && is_noticed(&list[k], &call, &turns_shape);
    }
    for (size_t k = 0; k < 2; k++)
        cr_assert_eq(noticed[k], 3, "%s: noticed %d times", list[k].what, noticed[k]);
}

/* ---- behaviour ---- */

/* A collective whose input is still being computed must not delay earlier collectives. */
Test(device, runs_older_collectives_while_an_input_is_late)
{
    constexpr int P = 3;
    struct cluster cluster;
    struct vectors v[2][P];
    struct collective *c[2][P];
    struct mock_gpu *gpu = mock_gpu_create(3);
    const struct call call = {.spec = "ring", .workers = P, .count = 5000, .dtype = DTYPE_F32, .way = &ways[0]};
    struct shape *shape = call_shape(&call);
    cluster_open(&cluster, P, call.way, gpu);
    for (int k = 0; k < 2; k++) {
        for (int r = 0; r < P; r++)
            vectors_make(&cluster, r, &v[k][r], call.count * sizeof(float), 1);
        make_all(&cluster, &call, shape, c[k]);
    }
    start_all(&cluster, &call, v[0], c[0]);
    for (int r = 0; r < P; r++) { /* finish computing the first inputs */
        struct device_event *event = nullptr;
        EXPECT_OK(cluster.device[r]->ops->event_create(cluster.device[r], &event));
        EXPECT_OK(cluster.device[r]->ops->record(cluster.device[r]->ops->compute(cluster.device[r]), event));
        EXPECT_OK(cluster.device[r]->ops->wait(event));
        cluster.device[r]->ops->event_destroy(event);
    }
    mock_gpu_hold(gpu, true);
    start_all(&cluster, &call, v[1], c[1]);
    EXPECT_OK(cluster_run(c[0], P));
    for (int i = 0; i < 1000; i++)
        for (int r = 0; r < P; r++)
            cr_assert_eq(collective_test(c[1][r]), STATUS_AGAIN);
    mock_gpu_hold(gpu, false);
    EXPECT_OK(cluster_run(c[1], P));
    for (int k = 0; k < 2; k++)
        for (int r = 0; r < P; r++) {
            collective_destroy(c[k][r]);
            vectors_free(&cluster, r, &v[k][r], 1);
        }
    cluster_close(&cluster);
    cr_assert_null(mock_gpu_fault(gpu), "%s", mock_gpu_fault(gpu));
    cr_assert_eq(mock_gpu_live(gpu), 0);
    mock_gpu_destroy(gpu);
    shape_destroy(shape);
}

/* Abort one worker after `rounds` polls. Nothing may leak, even with work still queued. */
static void die_after(const struct way *way, const struct shape *shape, const struct call *call, int rounds)
{
    struct cluster cluster;
    struct vectors v[MOST];
    struct collective *c[MOST];
    const int p = call->workers;
    struct mock_gpu *gpu = mock_gpu_create((uint64_t)rounds);
    cluster_open(&cluster, p, way, gpu);
    for (int r = 0; r < p; r++)
        vectors_make(&cluster, r, &v[r], call->count * dtype_size(call->dtype), 0);
    make_all(&cluster, call, shape, c);
    start_all(&cluster, call, v, c);
    for (int i = 0; i < rounds; i++)
        for (int r = 0; r < p; r++)
            (void)collective_test(c[r]);
    for (int r = 0; r < p; r++) {
        collective_destroy(c[r]);
        comm_close(cluster.comm[r]);
        cluster.comm[r] = nullptr;
        for (int i = 0; r == 0 && i < 20; i++)
            for (int other = 1; other < p; other++)
                (void)collective_test(c[other]);
    }
    for (int r = 0; r < p; r++)
        vectors_free(&cluster, r, &v[r], 0);
    if (!way->exports) /* with exports, queues may still read the aborted worker's freed memory */
        cr_assert_null(mock_gpu_fault(gpu), "after %d rounds: %s", rounds, mock_gpu_fault(gpu));
    cr_assert_eq(mock_gpu_live(gpu), 0, "after %d rounds: %zu things are left", rounds, mock_gpu_live(gpu));
    mock_gpu_destroy(gpu);
}

Test(device, leaks_nothing_when_a_worker_aborts)
{
    for (size_t w = 0; w < WAYS; w++) {
        const struct call call = {
            .spec = w % 2 == 0 ? "ring" : "one-shot", .workers = 3, .count = 9001, .dtype = DTYPE_F32, .way = &ways[w]};
        struct shape *shape = call_shape(&call);
        for (int rounds = 0; rounds < 60; rounds += 3)
            die_after(&ways[w], shape, &call, rounds);
        shape_destroy(shape);
    }
}

/* The amount of pinned memory does not grow with the vector. */
Test(device, pinned_memory_is_bounded)
{
    static const struct way staged[] = {{.mode = LOOPBACK_IN_ORDER, .segment = 1024, .window = 2},
                                        {.mode = LOOPBACK_NODE, .segment = 1024, .window = 2}};
    for (size_t w = 0; w < 2; w++) {
        size_t most = 0;
        struct cluster cluster;
        struct collective *c[2];
        void *memory[2] = {nullptr, nullptr};
        struct mock_gpu *gpu = mock_gpu_create(5);
        const struct call call = {.spec = "ring", .workers = 2, .count = 500000, .dtype = DTYPE_F32, .way = &staged[w]};
        struct shape *shape = call_shape(&call);
        cluster_open(&cluster, 2, call.way, gpu);
        make_all(&cluster, &call, shape, c);
        for (int r = 0; r < 2; r++)
            EXPECT_OK(comm_device_alloc(cluster.comm[r], call.count * sizeof(float), &memory[r]));
        for (int r = 0; r < 2; r++)
            EXPECT_OK(collective_start(c[r], memory[r], memory[r]));
        EXPECT_OK(cluster_run(c, 2));
        most = mock_gpu_pinned(gpu);
        cr_assert_leq(most, (size_t)256 << 10, "%zu bytes pinned for vectors of 2 MB", most);
        for (int r = 0; r < 2; r++)
            collective_destroy(c[r]);
        cluster_close(&cluster);
        cr_assert_null(mock_gpu_fault(gpu), "%s", mock_gpu_fault(gpu));
        mock_gpu_destroy(gpu);
        shape_destroy(shape);
    }
}

Test(device, rejects_invalid_requests)
{
    struct cluster cluster;
    struct transport *transport = nullptr;
    struct comm *plain = nullptr;
    struct collective *c = nullptr;
    struct text text = {};
    struct wire_format format;
    void *on_device = nullptr, *on_host = nullptr;
    struct mock_gpu *gpu = mock_gpu_create(1);
    const struct call call = {.spec = "ring", .workers = 1, .count = 4, .dtype = DTYPE_F32, .way = &ways[0]};
    struct shape *shape = call_shape(&call);
    EXPECT_OK(wire_format_parse("top-k:ratio=0.5", &format));
    EXPECT_OK(loopback_open(1, LOOPBACK_IN_ORDER, 1, &transport));
    EXPECT_OK(comm_open(&(struct comm_request){.transport = transport}, &plain));
    struct collective_request request = {
        .team = comm_world(plain), .shape = shape, .name = "ring", .count = 4, .on_device = true};
    EXPECT_FAIL(STATUS_USAGE, "has no device", collective_create(&request, &c));
    EXPECT_FAIL(STATUS_USAGE, "has no device", comm_device_alloc(plain, 4, &on_device));
    comm_close(plain);

    cluster_open(&cluster, 1, &ways[0], gpu);
    comm_describe(cluster.comm[0], &text);
    cr_assert_not_null(strstr(text_string(&text), "device memory through pinned memory (mock 0)"), "%s",
                       text_string(&text));
    text_release(&text);
    EXPECT_OK(comm_alloc(cluster.comm[0], 16, &on_host));
    EXPECT_OK(comm_device_alloc(cluster.comm[0], 16, &on_device));
    request.team = comm_world(cluster.comm[0]);
    request.wire = &format;
    struct shape *whole = call_shape(&(struct call){.spec = "one-shot", .workers = 1});
    request.shape = whole;
    EXPECT_FAIL(STATUS_REFUSED, "use f16, bf16", collective_create(&request, &c));
    request.shape = shape;
    request.wire = nullptr;
    for (int there = 0; there < 2; there++) {
        request.on_device = there == 1;
        EXPECT_OK(collective_create(&request, &c));
        EXPECT_FAIL(STATUS_USAGE, there ? "host memory, but" : "does not set on_device",
                    collective_start(c, there ? on_host : on_device, there ? on_device : on_host));
        collective_destroy(c);
    }
    cluster_close(&cluster);
    cr_assert_eq(mock_gpu_live(gpu), 0);
    mock_gpu_destroy(gpu);
    wire_format_release(&format);
    shape_destroy(shape);
    shape_destroy(whole);
}
