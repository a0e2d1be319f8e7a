/* test_relay.c - two workers of a node: the relay, the choice between copies and direct reads, and small exchanges.
 * One thread plays both workers. They are ranks 2 and 0 of three, so team ranks differ from global ones. */
#include <pthread.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "algos/spec.h"
#include "base/half.h"
#include "comm/collective/comm.h"
#include "tests/base/expect.h"
#include "tests/comm/support_loopback.h"

enum { SHORT = 8193, LONG = 300007 }; /* elements of f32; LONG refills every slot */

static struct comm *comm[2], *bystander;
static struct team *team[2];
static struct shape *shape;
static alignas(8) unsigned char ordinary[2][2][LONG * sizeof(double)];

static void *join_team(void *rank)
{
    const int r = *(const int *)rank;
    return team_create(comm[r], (const int[]){2, 0}, 2, &team[r]) == STATUS_OK ? rank : nullptr;
}

static void shape_make(const char *algorithm)
{
    struct spec spec;
    struct layout layout;
    EXPECT_OK(spec_parse(algorithm, &spec));
    EXPECT_OK(layout_flat(2, &layout));
    EXPECT_OK(spec_shape(&spec, &layout, 0, 0, &shape));
    layout_release(&layout);
    spec_release(&spec);
}

static void pair_open(const char *algorithm, const unsigned window[2])
{
    struct transport *transports[3];
    pthread_t thread;
    void *joined = nullptr;
    int other = 1;
    shape_make(algorithm);
    EXPECT_OK(loopback_open(3, LOOPBACK_NODE, 1, transports));
    EXPECT_OK(comm_open(&(struct comm_request){.transport = transports[1]}, &bystander));
    for (int r = 0; r < 2; r++) {
        const struct comm_request request = {.transport = transports[2 - 2 * r], .window = window[r], .deadline = 200};
        EXPECT_OK(comm_open(&request, &comm[r]));
    }
    cr_assert_eq(pthread_create(&thread, nullptr, join_team, &other), 0);
    cr_assert_not_null(join_team(&(int){0}));
    cr_assert_eq(pthread_join(thread, &joined), 0);
    cr_assert_not_null(joined);
}

static void pair_close(void)
{
    for (int r = 0; r < 2; r++) {
        team_destroy(team[r]);
        comm_close(comm[r]);
    }
    comm_close(bystander);
    shape_destroy(shape);
}

static struct collective *make(int r, size_t count, enum dtype dtype, enum reduce_op op)
{
    struct collective *c = nullptr;
    const struct collective_request call = {
        .team = team[r], .shape = shape, .name = "it", .count = count, .dtype = dtype, .op = op};
    EXPECT_OK(collective_create(&call, &c));
    return c;
}

static int value(int r, size_t i, int run)
{
    return 2 * (int)((i * (size_t)(7 + 4 * r) + i / 61 + (size_t)run) % 61) - 60;
}

static void put(enum dtype dtype, void *vector, size_t i, int number)
{
    if (dtype == DTYPE_F32)
        ((float *)vector)[i] = (float)number;
    else if (dtype == DTYPE_I64)
        ((int64_t *)vector)[i] = number;
    else
        ((uint16_t *)vector)[i] = f16_from_f32((float)number);
}

static void fill(int r, enum dtype dtype, void *vector, size_t count, int run)
{
    for (size_t i = 0; i < count; i++)
        put(dtype, vector, i, value(r, i, run));
}

/* Checks the result, then overwrites it, as a caller may once its own call has ended. */
static void check(enum dtype dtype, enum reduce_op op, void *vector, size_t count, int run)
{
    const size_t size = dtype_size(dtype);
    unsigned char *expected = malloc(count * size);
    cr_assert_not_null(expected);
    for (size_t i = 0; i < count; i++) {
        const int a = value(0, i, run), b = value(1, i, run);
        put(dtype, expected, i, op == REDUCE_SUM ? a + b : op == REDUCE_AVG ? (a + b) / 2 : a > b ? a : b);
    }
    cr_assert(memcmp(vector, expected, count * size) == 0, "run %d of %zu %s", run, count, dtype_name(dtype));
    memset(vector, 0xee, count * size);
    free(expected);
}

/* Returns the control messages of both workers. Only the interpreter sends any, when it acknowledges a segment. */
static size_t run_once(struct collective *c[2], void *in[2], void *out[2], size_t count, enum dtype dtype,
                       enum reduce_op op, int run)
{
    enum status state[2] = {STATUS_AGAIN, STATUS_AGAIN};
    size_t control = 0;
    for (int k = 0; k < 2; k++) {
        const int r = (k + run) % 2;
        fill(r, dtype, in[r], count, run);
        EXPECT_OK(collective_start(c[r], in[r], out[r]));
    }
    for (int r = 0; state[0] != STATUS_OK || state[1] != STATUS_OK; r = !r) {
        if (state[r] == STATUS_OK)
            continue;
        state[r] = collective_test(c[r]);
        cr_assert_geq(state[r], 0, "%s", status_message());
        if (state[r] == STATUS_OK)
            check(dtype, op, out[r], count, run);
    }
    for (int r = 0; r < 2; r++) {
        struct collective_traffic traffic;
        collective_traffic(c[r], &traffic);
        cr_assert_eq(traffic.bytes_sent, count * dtype_size(dtype));
        cr_assert_eq(traffic.messages_sent, 2);
        control += traffic.control_messages;
    }
    return control;
}

Test(relay, is_exact_for_each_type_length_and_window)
{
    static const unsigned windows[][2] = {{4, 4}, {1, 64}, {7, 3}};
    static const enum dtype dtypes[] = {DTYPE_F32, DTYPE_I64, DTYPE_F16};
    static const enum reduce_op ops[] = {REDUCE_SUM, REDUCE_AVG, REDUCE_MAX};
    static const size_t counts[] = {SHORT, 131072, LONG};
    for (int w = 0; w < 3; w++) {
        pair_open(w == 2 ? "recursive-halving-doubling" : "ring", windows[w]);
        for (int k = 0; k < 9; k++) {
            const enum dtype dtype = dtypes[k % 3];
            const enum reduce_op op = ops[(k / 3 + w) % 3];
            const size_t count = counts[k / 3];
            struct collective *c[2] = {make(0, count, dtype, op), make(1, count, dtype, op)};
            for (int run = 0; run < 2; run++) { /* in the second run, only worker 0 works in place */
                void *in[2] = {ordinary[0][0], ordinary[1][0]}, *out[2] = {ordinary[0][!run], ordinary[1][k % 2]};
                cr_expect_eq(run_once(c, in, out, count, dtype, op, run), 0);
            }
            collective_destroy(c[0]);
            collective_destroy(c[1]);
        }
        pair_close();
    }
}

/* Runs 19 to 21 try the interpreter. If worker 1 recreates its collective before, only worker 0 wants to try. */
Test(relay, tries_direct_reads_only_if_both_workers_want_to)
{
    for (int k = 0; k < 8; k++) {
        const bool agree = k < 4;
        void *vector[2] = {ordinary[0][0], ordinary[1][0]};
        pair_open("ring", (const unsigned[]){4, 4});
        for (int r = 0; r < 2; r++)
            if (k >> r & 1)
                EXPECT_OK(comm_alloc(comm[r], SHORT * sizeof(float), &vector[r]));
        struct collective *c[2] = {make(0, SHORT, DTYPE_F32, REDUCE_SUM), make(1, SHORT, DTYPE_F32, REDUCE_SUM)};
        for (int run = 0; run < 25; run++) {
            if (!agree && run == 10) {
                collective_destroy(c[1]);
                c[1] = make(1, SHORT, DTYPE_F32, REDUCE_SUM);
            }
            const size_t control = run_once(c, vector, vector, SHORT, DTYPE_F32, REDUCE_SUM, run);
            if (run < 22) /* Both ask and acknowledge twice, or worker 0 alone asks. */
                cr_expect_eq(control, run < 19 ? 0 : agree ? 6 : 1, "case %d, run %d: %zu", k, run, control);
        }
        collective_destroy(c[0]);
        collective_destroy(c[1]);
        pair_close();
    }
}

/* Worker 1 handles the first pieces of all three collectives while only its first one runs. */
Test(relay, runs_several_at_once_and_keeps_early_pieces)
{
    enum { PART = LONG / 3 };
    struct collective *c[2][3];
    pair_open("ring", (const unsigned[]){2, 2});
    for (int r = 0; r < 2; r++) {
        for (int k = 0; k < 3; k++) {
            float *vector = (float *)(void *)ordinary[r][0] + k * PART;
            c[r][k] = make(r, PART, DTYPE_F32, REDUCE_SUM);
            fill(r, DTYPE_F32, vector, PART, k);
            EXPECT_OK(collective_start(c[r][k], vector, vector));
            EXPECT_OK(comm_drive(comm[r]));
        }
    }
    for (int turn = 0; turn < 100; turn++)
        EXPECT_OK(comm_drive(comm[turn % 2]));
    for (int r = 0; r < 2; r++) {
        for (int k = 0; k < 3; k++) {
            cr_assert_eq(collective_test(c[r][k]), STATUS_OK);
            check(DTYPE_F32, REDUCE_SUM, (float *)(void *)ordinary[r][0] + k * PART, PART, k);
            collective_destroy(c[r][k]);
        }
    }
    pair_close();
}

Test(relay, detects_different_calls_as_the_small_exchange_does)
{
    for (int small = 0; small < 2; small++) {
        const size_t count = small ? 4 : LONG;
        pair_open(small ? "recursive-doubling" : "ring", (const unsigned[]){4, 4});
        struct collective *c[2] = {make(0, count, DTYPE_F32, REDUCE_SUM), make(1, count, DTYPE_F32, REDUCE_MAX)};
        for (int r = 0; r < 2; r++)
            EXPECT_OK(collective_start(c[r], ordinary[r][0], ordinary[r][0]));
        cr_assert_eq(collective_test(c[1]), STATUS_AGAIN);
        cr_assert_eq(collective_wait(c[0]), STATUS_MISMATCH);
        cr_expect(strstr(status_message(), "rank 0 called it max") && strstr(status_message(), "rank 2 called it sum"),
                  "%s", status_message());
        collective_destroy(c[0]);
        collective_destroy(c[1]);
        pair_close();
    }
}

Test(relay, refuses_the_pieces_of_a_worker_that_gave_up)
{
    pair_open("ring", (const unsigned[]){4, 4});
    struct collective *c[2] = {make(0, LONG, DTYPE_F32, REDUCE_SUM), make(1, LONG, DTYPE_F32, REDUCE_SUM)};
    for (int r = 0; r < 2; r++)
        EXPECT_OK(collective_start(c[r], ordinary[r][0], ordinary[r][0]));
    collective_destroy(c[0]);
    cr_expect_eq(collective_wait(c[1]), STATUS_PEER_LOST);
    cr_expect_not_null(strstr(status_message(), "rank 2 failed"), "%s", status_message());
    collective_destroy(c[1]);
    pair_close();
}

Test(relay, names_round_and_peer_when_the_deadline_passes)
{
    struct transport *transports[2];
    shape_make("ring");
    EXPECT_OK(loopback_open(2, LOOPBACK_NODE, 1, transports));
    for (int r = 0; r < 2; r++)
        EXPECT_OK(comm_open(&(struct comm_request){.transport = transports[r], .deadline = 0.05}, &comm[r]));
    team[0] = comm_world(comm[0]);
    struct collective *c = make(0, 100000, DTYPE_F32, REDUCE_SUM);
    team[0] = nullptr;
    EXPECT_OK(collective_start(c, ordinary[0][0], ordinary[0][0]));
    cr_expect_eq(collective_wait(c), STATUS_TIMEOUT);
    cr_expect_not_null(strstr(status_message(), "round 0 lane 0: reducing from 1 (0 of 200000 bytes done)"), "%s",
                       status_message());
    collective_destroy(c);
    pair_close();
}

/* Both messages are in the rings before the waits, and the rings wrap around. */
Test(relay, small_exchanges_are_exact)
{
    static const size_t counts[] = {1, 6, 7, 1000, 2048, 2049, 5001, 8192}; /* 2048 fill one message */
    pair_open("recursive-doubling", (const unsigned[]){4, 4});
    for (size_t k = 0; k < countof(counts); k++) {
        struct collective *c[2] = {make(0, counts[k], DTYPE_F32, REDUCE_AVG),
                                   make(1, counts[k], DTYPE_F32, REDUCE_AVG)};
        for (int run = 0; run < 150; run++) {
            for (int r = 0; r < 2; r++) {
                fill(r, DTYPE_F32, ordinary[r][0], counts[k], run);
                EXPECT_OK(collective_start(c[r], ordinary[r][0], ordinary[r][run % 2]));
            }
            for (int r = 0; r < 2; r++) {
                EXPECT_OK(collective_wait(c[r]));
                check(DTYPE_F32, REDUCE_AVG, ordinary[r][run % 2], counts[k], run);
            }
        }
        collective_destroy(c[0]);
        collective_destroy(c[1]);
    }
    pair_close();
}
