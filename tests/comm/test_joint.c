/* test_joint.c - compares joint_run() with real communicators, whose messages arrive in random order. */
#include <stdio.h>

#include "algos/mixing/mixing.h"
#include "base/rng.h"
#include "comm/collective/comm.h"
#include "comm/in_process/joint.h"
#include "tests/base/expect.h"
#include "tests/comm/support_loopback.h"

enum { MOST = 8, OFFSET = 3, COUNT = 331, LENGTH = OFFSET + COUNT + 2, SEGMENT = 200, SCRATCH = 1200, RUNS = 2 };

TestSuite(joint, .timeout = 300);

struct vectors {
    float vector[MOST][LENGTH], sent[MOST][LENGTH], residual[MOST][LENGTH];
};

struct trial {
    struct comm *comm[MOST];
    struct layout layout;
    struct collective_request request;
    struct collective *collective[MOST];
    struct vectors real, joint;
    size_t compared;
};

static void open_trial(struct trial *trial, int workers)
{
    struct transport *transports[MOST];
    memset(trial, 0, sizeof *trial);
    EXPECT_OK(layout_groups(workers, 3, &trial->layout));
    EXPECT_OK(loopback_open(workers, LOOPBACK_SHUFFLED, 5, transports));
    for (int r = 0; r < workers; r++) {
        const struct comm_request request = {.transport = transports[r], .segment = SEGMENT, .scratch = SCRATCH};
        EXPECT_OK(comm_open(&request, &trial->comm[r]));
    }
}

static void close_trial(struct trial *trial)
{
    for (int r = 0; r < trial->layout.workers; r++)
        comm_close(trial->comm[r]);
    layout_release(&trial->layout);
}

/* The first run is in place, and the second one is not. */
static void run_real(struct trial *trial, uint64_t run)
{
    struct vectors *real = &trial->real, copy = *real;
    for (int r = 0; r < trial->layout.workers; r++) {
        float *to = real->vector[r] + OFFSET, *from = run == 1 ? to : copy.vector[r] + OFFSET;
        EXPECT_OK(trial->request.compressed
                      ? collective_start_compressed(trial->collective[r], from, to, real->sent[r] + OFFSET, run)
                      : collective_start(trial->collective[r], from, to));
    }
    for (int running = 1; running > 0;) {
        running = 0;
        for (int r = 0; r < trial->layout.workers; r++) {
            const enum status status = collective_test(trial->collective[r]);
            if (status < 0)
                cr_assert_fail("%s", status_message());
            running += status == STATUS_AGAIN;
        }
    }
}

static bool same_traffic(const struct collective *collective, const struct joint_member *member)
{
    struct collective_traffic real;
    collective_traffic(collective, &real);
    return real.bytes_sent == member->bytes_sent && real.wire.flushed == member->wire.flushed &&
           real.wire.worst == member->wire.worst;
}

static void compare_run(struct trial *trial, uint64_t run, enum status expected)
{
    const int workers = trial->layout.workers;
    struct joint_member member[MOST];
    const struct joint_request request = {.shape = trial->request.shape,
                                          .member = member,
                                          .offset = OFFSET,
                                          .count = COUNT,
                                          .encoding = {trial->request.wire, SEGMENT},
                                          .scratch = SCRATCH,
                                          .key = run};
    for (int r = 0; r < workers; r++) {
        for (size_t i = 0; i < LENGTH; i++) /* The small values are subnormal in f16. */
            trial->joint.vector[r][i] = trial->real.vector[r][i] =
                ((float)rng_below(run, i * MOST + (size_t)r, 20001) - 10000) / (i % 5 == 0 ? 7e8F : 777);
        member[r] = (struct joint_member){.vector = trial->joint.vector[r],
                                          .sent = trial->request.compressed ? trial->joint.sent[r] : nullptr,
                                          .residual = trial->joint.residual[r]};
    }
    cr_assert_eq(joint_run(&request), expected, "%s: %s", trial->request.name, status_message());
    if (expected < 0)
        return;
    run_real(trial, run);
    /* NOLINTNEXTLINE(bugprone-suspicious-memory-comparison,cert-exp42-c,cert-flp37-c): bits must be equal */
    bool equal = memcmp(&trial->real, &trial->joint, sizeof trial->real) == 0;
    for (int r = 0; r < workers; r++)
        equal = equal && same_traffic(trial->collective[r], &member[r]);
    cr_assert(equal, "%s, %d workers, %s, run %d", trial->request.name, workers, trial->request.wire->codec->name,
              (int)run);
    trial->compared++;
}

static void compare(struct trial *trial)
{
    enum status status = STATUS_OK;
    memset(trial->collective, 0, sizeof trial->collective);
    for (int r = 0; r < trial->layout.workers && status >= 0; r++) {
        trial->request.team = comm_world(trial->comm[r]);
        trial->request.residual = trial->real.residual[r] + OFFSET;
        status = collective_create(&trial->request, &trial->collective[r]);
    }
    cr_assert(status == STATUS_OK || status == STATUS_REFUSED, "%s", status_message());
    for (uint64_t run = 1; run <= RUNS; run++)
        compare_run(trial, run, status);
    for (int r = 0; r < trial->layout.workers; r++)
        collective_destroy(trial->collective[r]);
}

static void compare_formats(struct trial *trial, const char *name, struct shape *shape, enum reduce_op op)
{
    size_t count;
    const struct codec *const *codecs = codec_catalogue(&count);
    for (size_t k = 0; k < 2 * count; k++) {
        struct wire_format wire;
        if (codecs[k / 2]->page > 0) /* test_pages.c compares these. */
            continue;
        EXPECT_OK(wire_format_parse(codecs[k / 2]->name, &wire));
        trial->request = (struct collective_request){.shape = shape,
                                                     .name = name,
                                                     .count = COUNT,
                                                     .dtype = DTYPE_F32,
                                                     .op = op,
                                                     .wire = &wire,
                                                     .compressed = k % 2};
        compare(trial);
        wire_format_release(&wire);
    }
    shape_destroy(shape);
}

Test(joint, every_allreduce_equals_a_real_run_in_every_format)
{
    static struct trial trial;
    size_t count;
    const struct algorithm *const *algorithms = catalogue_algorithms(&count);
    for (int workers = 1; workers <= MOST; workers++) {
        open_trial(&trial, workers);
        for (size_t k = 0; k < count; k++) {
            struct spec spec;
            struct shape *shape;
            if (!algorithm_in_all(algorithms[k]))
                continue;
            EXPECT_OK(spec_parse(algorithms[k]->name, &spec));
            if (spec_shape(&spec, &trial.layout, 0, COUNT, &shape) == STATUS_OK)
                compare_formats(&trial, algorithms[k]->name, shape, REDUCE_AVG);
            spec_release(&spec);
        }
        cr_expect_gt(trial.compared, 8 * count, "%d workers", workers);
        close_trial(&trial);
    }
}

static void compare_graph(struct trial *trial, const char *name, const char *options)
{
    char text[80];
    struct spec spec;
    struct mixing *mixing;
    struct shape *shape;
    (void)snprintf(text, sizeof text, "%s%s", name, options);
    if (spec_parse_graph(text, &spec) < 0) /* The graph needs a file. */
        return;
    if (mixing_from_spec(&spec, &trial->layout, 7, &mixing) == STATUS_OK) {
        EXPECT_OK(mixing_schedule(mixing, 1, &shape));
        compare_formats(trial, text, shape, REDUCE_SUM);
        EXPECT_OK(mixing_schedule(mixing, 1, &shape));
        mixing_spare_weights(shape);
        compare_formats(trial, text, shape, REDUCE_SUM);
        mixing_destroy(mixing);
    }
    spec_release(&spec);
}

Test(joint, every_graph_equals_a_real_run_in_every_format)
{
    static struct trial trial;
    size_t count;
    const struct graph *const *graphs = catalogue_graphs(&count);
    for (int workers = 1; workers <= MOST; workers++) {
        open_trial(&trial, workers);
        for (size_t k = 0; k < count; k++)
            compare_graph(&trial, graphs[k]->name, "");
        const size_t flat = trial.compared;
        compare_graph(&trial, "ring", ":over=nodes");
        cr_expect(flat > 8 * count && trial.compared > flat, "%d workers", workers);
        close_trial(&trial);
    }
}

/* Rank 0 sends the number of chunks in shape->state, and rank 1 expects one chunk. */
static enum status emit_unmatched(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const uint32_t chunks = *(const uint32_t *)shape->state;
    const struct op send = {.kind = OP_SEND, .peer = 1, .src = {.chunks = chunks}, .weight = 1, .round = round};
    const struct op receive = {.kind = OP_RECV, .peer = 0, .dst = {.chunks = 1}, .weight = 1, .round = round};
    return rank == 0 && chunks == 0 ? STATUS_OK : sink->op(sink, rank == 0 ? &send : &receive);
}

Test(joint, a_faulty_schedule_is_an_error)
{
    static const struct algorithm faulty = {.name = "faulty", .emit = emit_unmatched};
    float vector[2][4] = {{0}};
    struct joint_member member[] = {{.vector = vector[0]}, {.vector = vector[1]}};
    for (uint32_t chunks = 0; chunks <= 2; chunks += 2) {
        const struct shape shape = {
            .algorithm = &faulty, .workers = 2, .chunks = 2, .rounds = 1, .lanes = 1, .state = &chunks};
        const struct joint_request request = {.shape = &shape, .member = member, .count = 4};
        cr_expect_eq(joint_run(&request), STATUS_FORMAT);
        cr_expect(strstr(status_message(), chunks == 0 ? "rank 1 never completes" : "sends 4 elements") != nullptr,
                  "%s", status_message());
    }
}
