/* test_library_traffic.c - wire formats on 16-bit buffers, and what libchorale reports about its messages. */
#include <criterion/criterion.h>
#include <math.h>
#include <stdcountof.h>
#include <string.h>

#include "base/half.h"
#include "base/rng.h"
#include "tests/comm/support_library.h"

enum { LONG = 70001, NAME_BYTES = 64 }; /* LONG is more than one segment. */

static uint16_t narrow(chorale_dtype dtype, float value)
{
    return dtype == CHORALE_F16 ? f16_from_f32(value) : bf16_from_f32(value);
}

static float widen(chorale_dtype dtype, uint16_t bits)
{
    return dtype == CHORALE_F16 ? f16_to_f32(bits) : bf16_to_f32(bits);
}

static void fill(uint16_t *values, size_t count, chorale_dtype dtype, uint64_t key)
{
    for (size_t i = 0; i < count; i++)
        values[i] = narrow(dtype, ((float)rng_below(key, i, 20001) - 10000) / 777);
}

static chorale_group *open_with(struct player *p, const char *wire)
{
    p->options.wire = wire;
    return player_open(p);
}

static chorale_traffic traffic_of(const chorale_group *group)
{
    chorale_traffic traffic = {.size = sizeof traffic};
    OK(chorale_read_traffic(group, &traffic));
    return traffic;
}

/* Sum in place, and return the bytes that this worker has sent for it. */
static uint64_t sum(chorale_group *group, const char *spec, void *data, size_t count, chorale_dtype dtype)
{
    const uint64_t before = traffic_of(group).bytes_sent;
    OK(chorale_allreduce(group, spec, data, data, count, dtype, CHORALE_SUM, nullptr));
    return traffic_of(group).bytes_sent - before;
}

/* ---- 16-bit buffers ---- */

/* Two buffers take turns, so each needs its own residual. The second one is misaligned. */
static void compare_with_f32(struct player *p, const char *wire, const char *spec, chorale_dtype dtype)
{
    static alignas(2) unsigned char buffer[2][2 * LONG + 2];
    static uint16_t values[LONG];
    static float wide[2][LONG];
    chorale_group *group = open_with(p, wire), *oracle = open_with(p, wire);
    for (uint64_t call = 0; call < 6; call++) {
        const size_t k = call % 2;
        const chorale_op op = k == 0 ? CHORALE_SUM : CHORALE_AVG;
        unsigned char *data = buffer[k] + k;
        fill(values, LONG, dtype, rng_key(1, "input", call, (uint64_t)p->rank));
        memcpy(data, values, sizeof values);
        for (size_t i = 0; i < LONG; i++)
            wide[k][i] = widen(dtype, values[i]);
        OK(chorale_allreduce(group, spec, data, data, LONG, dtype, op, nullptr));
        OK(chorale_allreduce(oracle, spec, wide[k], wide[k], LONG, CHORALE_F32, op, nullptr));
        memcpy(values, data, sizeof values);
        for (size_t i = 0; i < LONG; i++)
            MUST(values[i] == narrow(dtype, wide[k][i]));
    }
    MUST(traffic_of(group).bytes_sent == traffic_of(oracle).bytes_sent);
    OK(chorale_allreduce(group, spec, nullptr, nullptr, 0, dtype, CHORALE_SUM, nullptr));
    OK(chorale_close(group));
    OK(chorale_close(oracle));
}

static void equals_f32(struct player *p)
{
    compare_with_f32(p, "f16", "ring", CHORALE_BF16);
    compare_with_f32(p, "bf16", "rhd", CHORALE_F16);
    compare_with_f32(p, "sign", "one-shot", CHORALE_BF16);
    compare_with_f32(p, "int8", "all-pairs", CHORALE_F16);
    compare_with_f32(p, "random-k:ratio=0.1", "all-pairs", CHORALE_BF16);
}

Test(library_traffic, a_16_bit_buffer_gets_the_rounded_result_of_f32)
{
    cr_assert(players_run(3, -1, equals_f32));
}

/* The many short calls also make the f32 copy shrink and grow again. */
static void feeds_back(struct player *p)
{
    static uint16_t other[LONG];
    chorale_group *group = open_with(p, "top-k:ratio=0.5");
    uint16_t data[2] = {bf16_from_f32(5), bf16_from_f32(2)};
    (void)sum(group, "one-shot", data, 2, CHORALE_BF16);
    MUST(bf16_to_f32(data[0]) == 15 && bf16_to_f32(data[1]) == 0);
    for (int call = 0; call <= 100; call++)
        (void)sum(group, "one-shot", other, call % 100 == 0 ? LONG : 8, CHORALE_BF16);
    data[0] = bf16_from_f32(1);
    data[1] = bf16_from_f32(2);
    (void)sum(group, "one-shot", data, 2, CHORALE_BF16);
    MUST(bf16_to_f32(data[0]) == 0 && bf16_to_f32(data[1]) == 12);
    OK(chorale_close(group));
}

Test(library_traffic, the_residual_follows_a_16_bit_buffer)
{
    cr_assert(players_run(3, -1, feeds_back));
}

static void stays_plain(struct player *p)
{
    constexpr int COUNT = 3000;
    static const char *const wires[] = {nullptr, "f32", "bf16"};
    uint16_t data[3][COUNT];
    for (size_t k = 0; k < 3; k++) {
        chorale_group *group = open_with(p, wires[k]);
        fill(data[k], COUNT, CHORALE_BF16, rng_key(2, "input", 0, (uint64_t)p->rank));
        MUST(sum(group, "ring", data[k], COUNT, CHORALE_BF16) == 4 * sizeof data[k] / 3);
        MUST(memcmp(data[k], data[0], sizeof data[k]) == 0);
        OK(chorale_close(group));
    }
}

Test(library_traffic, f32_and_the_own_type_change_nothing)
{
    cr_assert(players_run(3, -1, stays_plain));
}

static void sends_partial_sums_plainly(struct player *p)
{
    constexpr int COUNT = 3000;
    static const char *const wires[] = {nullptr, "sign", "int8", "top-k", "random-k"};
    char schedule[NAME_BYTES], wire[NAME_BYTES];
    uint16_t data[5][COUNT];
    for (size_t k = 0; k < 5; k++) {
        chorale_group *group = open_with(p, wires[k]);
        fill(data[k], COUNT, CHORALE_F16, rng_key(2, "input", 0, (uint64_t)p->rank));
        MUST(sum(group, "ring", data[k], COUNT, CHORALE_F16) == 4 * sizeof data[k] / 3);
        MUST(memcmp(data[k], data[0], sizeof data[k]) == 0);
        OK(chorale_resolve_allreduce(group, "ring", COUNT, CHORALE_BF16, CHORALE_AVG, schedule, wire, NAME_BYTES));
        MUST(strcmp(schedule, "ring") == 0 && strcmp(wire, "bf16") == 0);
        OK(chorale_close(group));
    }
}

Test(library_traffic, a_16_bit_ring_runs_without_a_format_that_it_cannot_use)
{
    cr_assert(players_run(3, -1, sends_partial_sums_plainly));
}

/* The oracle is the library's own residual. The caller's input and residual move to other memory in each call. */
static void follows_the_residual(struct player *p)
{
    enum { COUNT = 301, CALLS = 5 };
    static const char *const wires[] = {"top-k:ratio=0.1", "random-k:ratio=0.2", "sign", "bf16"};
    for (size_t k = 0; k < 4; k++) {
        chorale_group *group = open_with(p, wires[k]);
        float data[CALLS][COUNT], residual[CALLS + 1][COUNT] = {{0}}, expected[COUNT];
        for (uint32_t call = 0; call < CALLS; call++) {
            for (size_t i = 0; i < COUNT; i++)
                data[call][i] = (float)rng_below(rng_key(3, "input", call, (uint64_t)p->rank), i, 999) - 499;
            memcpy(expected, data[call], sizeof expected);
            OK(chorale_allreduce_with_residual(group, "all-pairs", data[call], data[call], COUNT, CHORALE_F32,
                                               CHORALE_SUM, residual[call], call, nullptr));
            (void)sum(group, "all-pairs", expected, COUNT, CHORALE_F32);
            for (size_t i = 0; i < COUNT; i++)
                MUST(data[call][i] == expected[i]);
            memcpy(residual[call + 1], residual[call], sizeof residual[call]);
            memset(residual[call], 0, sizeof residual[call]);
        }
        OK(chorale_close(group));
    }
}

Test(library_traffic, a_callers_residual_does_not_depend_on_addresses)
{
    cr_assert(players_run(3, -1, follows_the_residual));
}

static void spreads_an_overflow(struct player *p)
{
    float data[4] = {1, p->rank == 1 ? INFINITY : 2, 3, 4};
    chorale_group *group = open_with(p, "sign");
    (void)sum(group, "one-shot", data, 4, CHORALE_F32);
    MUST(isinf(data[0]) && traffic_of(group).infinite == 0);
    OK(chorale_close(group));
}

Test(library_traffic, an_infinite_input_is_no_overflow_of_sign)
{
    cr_assert(players_run(3, -1, spreads_an_overflow));
}

static void refuses(struct player *p)
{
    static const char line[] = "ring sends partial sums, so the error of the wire format sign would grow";
    char schedule[NAME_BYTES], wire[NAME_BYTES];
    double data[6] = {};
    chorale_program program;
    chorale_group *group = open_with(p, "sign");
    FAILS(chorale_allreduce(group, "ring", data, data, 6, CHORALE_F32, CHORALE_SUM, nullptr), CHORALE_REFUSED, line);
    FAILS(chorale_resolve_allreduce(group, "ring", 6, CHORALE_F32, CHORALE_AVG, schedule, wire, NAME_BYTES),
          CHORALE_REFUSED, line);
    OK(chorale_allreduce(group, "ring", data, data, 6, CHORALE_BF16, CHORALE_MAX, nullptr));
    MUST(sum(group, "ring", data, 6, CHORALE_F64) == 8 * sizeof(double));
    MUST(sum(group, "ring", data, 6, CHORALE_I32) == 8 * sizeof(int32_t));
    FAILS(chorale_program_create(group, CHORALE_ALLREDUCE, "one-shot", 0, 6, CHORALE_F32, CHORALE_SUM, 99, &program),
          CHORALE_REFUSED, "only libchorale can encode sign");
    const chorale_dtype own = p->rank == 0 ? CHORALE_F16 : CHORALE_BF16;
    MUST(chorale_allreduce(group, "one-shot", data, data, 6, own, CHORALE_SUM, nullptr) == CHORALE_MISMATCH);
    (void)chorale_close(group);
}

Test(library_traffic, a_format_is_refused_instead_of_ignored)
{
    cr_assert(players_run(3, -1, refuses));
}

static void lists_16_bit_programs(struct player *p)
{
    static const char *const wires[] = {"f16", "bf16", "int8", "sign"};
    for (size_t w = 0; w < countof(wires); w++) {
        chorale_group *group = open_with(p, wires[w]);
        chorale_program program;
        OK(chorale_program_create(group, CHORALE_ALLREDUCE, "one-shot", 0, 6, CHORALE_BF16, CHORALE_SUM, 99, &program));
        MUST(program.mail_type == CHORALE_BF16);
        chorale_program_release(&program);
        OK(chorale_close(group));
    }
}

Test(library_traffic, a_program_sends_a_16_bit_vector_in_its_own_type_under_any_format)
{
    cr_assert(players_run(3, -1, lists_16_bit_programs));
}

struct prediction {
    double seconds, bytes;
};

/* Predict one step on 5 workers, with `calls` further allreduces (0 or 1) of 8,000 elements. */
static struct prediction predict(const char *spec, const char *wire, chorale_dtype dtype, size_t calls)
{
    const chorale_method_options options = {.size = sizeof options,
                                            .method = "one-shot",
                                            .wire = wire,
                                            .tensor_sizes = &(size_t){8},
                                            .tensors = 1,
                                            .steps = 1,
                                            .workers = 5,
                                            .platform = "1Gbit/s",
                                            .pass_seconds = 0.001};
    const chorale_call call = {
        .at = 1, .spec = spec, .dtype = dtype, .count = 8000, .compressed = 1, .workers = 5, .spacing = 1};
    chorale_method *method;
    double seconds[2], bytes[2];
    cr_assert_eq(chorale_method_open(nullptr, &options, &method), CHORALE_OK, "%s", chorale_error());
    cr_assert_eq(chorale_method_times_with(method, 1, &call, calls, seconds, bytes), CHORALE_OK, "%s", chorale_error());
    chorale_method_close(method);
    return (struct prediction){seconds[1], bytes[1]};
}

static double predicted_bytes(const char *spec, const char *wire, chorale_dtype dtype)
{
    return predict(spec, wire, dtype, 1).bytes - predict(spec, wire, dtype, 0).bytes;
}

Test(library_traffic, the_simulator_compresses_16_bit_calls)
{
    cr_expect_eq(predicted_bytes("one-shot", "sign", CHORALE_BF16), 4 * (4 + 8000.0 / 8));
    cr_expect_eq(predicted_bytes("ring", "sign", CHORALE_BF16), 2 * 4 * (8000.0 / 5) * 2);
    cr_expect_eq(predicted_bytes("one-shot", "f32", CHORALE_BF16), 4 * 8000 * 2);
    cr_expect_eq(predicted_bytes("one-shot", "bf16", CHORALE_F16), 4 * 8000 * 2);
    cr_expect_eq(predicted_bytes("one-shot", "sign", CHORALE_F64), 4 * 8000 * 8);
    cr_expect_eq(predict("one-shot", "sign", CHORALE_F16, 1).seconds,
                 predict("one-shot", "sign", CHORALE_F32, 1).seconds);
}

/* ---- totals ---- */

/* The lengths reach small messages, copies and direct reads, and the swap and the relay of two workers. */
static void count_bytes_by(struct player *p, const char *transport)
{
    static const size_t chunks[] = {1, 500, 30000, 200000};
    static float private[5 * 200000];
    const size_t workers = (size_t)p->size, peers = workers - 1;
    void *shared;
    p->options.transport = transport;
    chorale_group *group = open_with(p, nullptr);
    MUST(traffic_of(group).bytes_sent == 0);
    OK(chorale_alloc(group, sizeof private, &shared));
    for (size_t k = 0; k < 8; k++) {
        void *data = k % 2 == 0 ? shared : private;
        const size_t chunk = chunks[k / 2], count = chunk * workers;
        MUST(sum(group, "ring", data, count, CHORALE_F32) == 2 * peers * chunk * sizeof(float));
        MUST(sum(group, "one-shot", data, count, CHORALE_F16) == peers * count * sizeof(uint16_t));
    }
    OK(chorale_close(group));
    group = open_with(p, "sign");
    MUST(sum(group, "one-shot", private, 1001, CHORALE_BF16) == peers * (4 + 126));
    OK(chorale_close(group));
}

static void counts_bytes(struct player *p)
{
    count_bytes_by(p, "shm");
    count_bytes_by(p, "tcp");
}

Test(library_traffic, the_bytes_are_those_counted_by_hand)
{
    cr_expect(players_run(2, -1, counts_bytes));
    cr_expect(players_run(5, -1, counts_bytes));
}

static void counts_a_method(struct player *p)
{
    enum { COUNT = 300, STEPS = 4 };
    static const float start[COUNT];
    const chorale_method_options options = {.size = sizeof options,
                                            .method = "ring",
                                            .wire = "f16",
                                            .tensor_sizes = &(size_t){COUNT},
                                            .tensors = 1,
                                            .start = start,
                                            .steps = STEPS};
    chorale_turn turn = {.size = sizeof turn};
    chorale_method *method;
    chorale_group *group = open_with(p, nullptr);
    OK(chorale_method_open(group, &options, &method));
    const uint64_t before = traffic_of(group).bytes_sent;
    do {
        OK(chorale_method_next(method, 0.1, &turn));
        for (size_t i = 0; turn.kind == CHORALE_PASS && i < COUNT; i++)
            turn.gradient[i] = 1e-10F;
    } while (turn.kind != CHORALE_OVER);
    const chorale_traffic traffic = traffic_of(group);
    MUST(traffic.bytes_sent - before == sizeof(uint16_t) * STEPS * 4 * COUNT / 3);
    MUST(traffic.flushed == (uint64_t)STEPS * COUNT);
    chorale_method_close(method);
    OK(chorale_close(group));
}

Test(library_traffic, the_totals_include_a_method)
{
    cr_assert(players_run(3, -1, counts_a_method));
}

/* Sum three elements of this value by a ring, and return this worker's totals. Each worker starts one element. */
static chorale_traffic losses(struct player *p, const char *wire, chorale_dtype dtype, float value)
{
    chorale_group *group = open_with(p, wire);
    uint16_t data[3] = {narrow(dtype, value), narrow(dtype, value), narrow(dtype, value)};
    (void)sum(group, "ring", data, 3, dtype);
    const chorale_traffic traffic = traffic_of(group);
    OK(chorale_close(group));
    return traffic;
}

static void counts_losses(struct player *p)
{
    const chorale_traffic none = losses(p, "f16", CHORALE_BF16, 1);
    MUST(none.infinite == 0 && none.nan == 0 && none.flushed == 0);
    MUST(losses(p, "f16", CHORALE_BF16, 1e5F).infinite == 1);  /* in the input */
    MUST(losses(p, "f16", CHORALE_BF16, 40000).infinite == 1); /* in a partial sum */
    MUST(losses(p, "f16", CHORALE_BF16, 30000).infinite == 1); /* in the whole sum */
    MUST(losses(p, "bf16", CHORALE_F16, 30000).infinite == 3); /* on the return to the buffer */
    MUST(losses(p, "bf16", CHORALE_F16, INFINITY).infinite == 0);
    MUST(losses(p, "f16", CHORALE_BF16, 1e-10F).flushed == 3);
    MUST(losses(p, "f16", CHORALE_BF16, NAN).nan >= 3);
}

Test(library_traffic, an_overflow_is_counted_wherever_it_arises)
{
    cr_assert(players_run(3, -1, counts_losses));
}

/* Rank 0's allreduce cannot end before the meeting, which it reaches only if the questions do not wait. */
static void asks_meanwhile(struct player *p)
{
    char schedule[NAME_BYTES], wire[NAME_BYTES];
    float data[3] = {};
    chorale_work *work;
    chorale_group *group = open_with(p, nullptr);
    if (p->rank != 0)
        players_meet(p);
    OK(chorale_allreduce(group, "ring", data, data, 3, CHORALE_F32, CHORALE_SUM, &work));
    if (p->rank == 0) {
        MUST(chorale_wait(work, 0.02) == CHORALE_AGAIN);
        MUST(traffic_of(group).bytes_sent == 0);
        OK(chorale_resolve_allreduce(group, nullptr, 3, CHORALE_F32, CHORALE_SUM, schedule, wire, NAME_BYTES));
        players_meet(p);
    }
    OK(chorale_wait(work, 0));
    MUST(traffic_of(group).bytes_sent == 4 * sizeof(float));
    FAILS(chorale_read_traffic(group, &(chorale_traffic){0}), CHORALE_USAGE, "sizeof(chorale_traffic)");
    OK(chorale_close(group));
}

Test(library_traffic, questions_do_not_wait_for_a_collective)
{
    cr_assert(players_run(3, -1, asks_meanwhile));
}

/* ---- names ---- */

static bool travels_as(const chorale_group *group, chorale_dtype dtype, chorale_op op, const char *expected)
{
    char schedule[NAME_BYTES], wire[NAME_BYTES];
    OK(chorale_resolve_allreduce(group, "One-Shot", 10, dtype, op, schedule, wire, NAME_BYTES));
    return strcmp(schedule, "one-shot") == 0 && strcmp(wire, expected) == 0;
}

static void names_formats(struct player *p)
{
    char schedule[4], wire[4];
    chorale_group *group = open_with(p, "top-k:ratio=0.5");
    MUST(travels_as(group, CHORALE_BF16, CHORALE_AVG, p->size > 1 ? "top-k:ratio=0.5" : "bf16"));
    MUST(travels_as(group, CHORALE_F32, CHORALE_MAX, "f32"));
    MUST(travels_as(group, CHORALE_F64, CHORALE_SUM, "f64"));
    FAILS(chorale_resolve_allreduce(group, "ring", 1, CHORALE_F64, CHORALE_SUM, schedule, wire, sizeof wire),
          CHORALE_USAGE, "pass longer buffers");
    OK(chorale_close(group));
    group = open_with(p, "f32");
    MUST(travels_as(group, CHORALE_F16, CHORALE_SUM, "f16"));
    OK(chorale_close(group));
}

Test(library_traffic, the_format_is_the_one_that_travels)
{
    cr_expect(players_run(1, -1, names_formats));
    cr_expect(players_run(3, -1, names_formats));
}

/* The named schedule must give the bits and the bytes of `auto`. */
static void names_the_choice(struct player *p)
{
    static const size_t counts[] = {9, 10 * (size_t)LONG};
    static uint16_t by_auto[10 * LONG], by_name[10 * LONG];
    char schedule[2][NAME_BYTES], wire[NAME_BYTES];
    chorale_group *group = open_with(p, "f16");
    for (size_t k = 0; k < 2; k++) {
        const size_t count = counts[k];
        OK(chorale_resolve_allreduce(group, nullptr, count, CHORALE_BF16, CHORALE_SUM, schedule[k], wire, NAME_BYTES));
        fill(by_auto, count, CHORALE_BF16, rng_key(3, "input", k, (uint64_t)p->rank));
        memcpy(by_name, by_auto, sizeof by_name);
        MUST(sum(group, nullptr, by_auto, count, CHORALE_BF16) ==
             sum(group, schedule[k], by_name, count, CHORALE_BF16));
        MUST(memcmp(by_auto, by_name, sizeof by_name) == 0);
    }
    MUST(strcmp(schedule[0], schedule[1]) != 0);
    OK(chorale_close(group));
}

Test(library_traffic, auto_names_the_schedule_that_runs)
{
    cr_assert(players_run(5, -1, names_the_choice));
}
