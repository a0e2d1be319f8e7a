/* test_library_methods.c - training methods through chorale.h, on simulated and on real workers. */
#include <criterion/criterion.h>
#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "tests/comm/support_library.h"
#include "tests/stored/states.h"

enum { MOST = 7, STEPS = 11, BREAK = 6, SHORT = 205, LONG = 70105 }; /* LONG exceeds a segment. */
static const size_t short_model[] = {37, 0, 64, 3, 1, 100}, long_model[] = {37, 0, 64, 3, 1, 70000};
static float start[LONG];

static const struct variant {
    const char *method, *wire;
} variants[] = {
    {"synchronous", "bf16"},
    {"all-pairs", "top-k:ratio=0.1"},
    {"double-buffered:inner=all-pairs", "random-k:ratio=0.3"},
    {"double-buffered:predict=local", "f16"},
    {"gossip:order=overlapped", nullptr},
    {"gossip:order=overlapped,warmup=2,period=3,final=mean", "bf16"},
    {"sgp:order=overlapped", nullptr},
    {"sgp:order=overlapped", "f16"},
    {"local:period=3,late=2", "bf16"},
    {"local:period=3,late=1,momentum=mean", nullptr},
    {"local:period=2,momentum=reset", nullptr},
    {"slowmo:period=3", nullptr},
    {"noloco:period=3", nullptr},
    {"diloco:period=3", nullptr},
    {"streaming-diloco:period=4", nullptr},
    {"diloco:period=4,fragments=2,late=1,inner=all-pairs", "int8"},
    {"gossip:order=overlapped,warmup=2,period=3,final=mean,inner=one-shot", "int8"},
    {"sgp:order=overlapped", "int8"},
    {"noloco:period=3", "int8"},
};

/* The variants are followed by the whole catalogue. */
static struct variant variant(size_t i)
{
    const size_t count = countof(variants);
    return i < count ? variants[i] : (struct variant){chorale_method_name(i - count), nullptr};
}

static chorale_method_options options_for(const char *method, int workers)
{
    for (size_t i = 0; i < LONG; i++)
        start[i] = (float)(i % 17) / 8;
    return (chorale_method_options){.size = sizeof(chorale_method_options),
                                    .method = method,
                                    .tensor_sizes = short_model,
                                    .tensors = 6,
                                    .start = start,
                                    .seed = 5,
                                    .workers = workers};
}

/* ---- a caller: SGD on a quadratic loss ---- */

struct run {
    chorale_method *method;
    const chorale_method_facts *facts;
    chorale_turn turn;
    int passes[MOST], updates, joins;
};

static float target(int rank, uint64_t step, size_t i)
{
    return (float)((i * 31 + (size_t)rank * (i % 7 + 3) + step * 5) % 251) / 97;
}

static double rate_of(uint64_t step)
{
    return 0.3 / (double)(step + 2);
}

static struct run open_run(chorale_group *group, const chorale_method_options *options)
{
    struct run run = {.turn.size = sizeof run.turn};
    OK(chorale_method_open(group, options, &run.method));
    run.facts = chorale_method_describe(run.method);
    OK(chorale_method_next(run.method, NAN, &run.turn));
    return run;
}

static int perform(struct run *run)
{
    chorale_turn *turn = &run->turn;
    const bool passes = turn->kind == CHORALE_PASS, updates = turn->kind == CHORALE_UPDATE;
    for (size_t i = 0; passes && i < run->facts->count; i++)
        turn->gradient[i] = turn->parameters[i] - target(turn->rank, turn->step, i);
    MUST(!updates || ((turn->momentum != nullptr) == run->facts->uses_momentum && turn->squares == nullptr));
    for (size_t i = 0; updates && i < run->facts->count; i++) {
        if (turn->momentum != nullptr)
            turn->momentum[i] = turn->momentum[i] / 2 + turn->gradient[i];
        turn->parameters[i] -= (float)turn->rate * (turn->momentum != nullptr ? turn->momentum : turn->gradient)[i];
    }
    run->passes[turn->rank] += passes;
    run->updates += updates;
    run->joins += turn->kind == CHORALE_JOIN;
    return chorale_method_next(run->method, passes ? rate_of(turn->step) : (double)NAN, turn);
}

/* Stop at the first pass of `step`, or at the end. */
static void run_to(struct run *run, uint64_t step)
{
    while (run->turn.kind != CHORALE_OVER && (run->turn.kind != CHORALE_PASS || run->turn.step != step))
        OK(perform(run));
}

static void finish(struct run *run)
{
    run_to(run, STEPS);
    OK(chorale_method_finish(run->method));
    OK(chorale_method_next(run->method, NAN, &run->turn));
    run_to(run, UINT64_MAX);
    MUST(run->turn.step == STEPS);
}

static char *save(const struct run *run, int rank)
{
    char *state = malloc(run->facts->state_bytes);
    OK(chorale_method_save(run->method, rank, state));
    return state;
}

/* The worker whose pass is due takes its state from another run, which is at step BREAK. */
static void resume(struct run *run, const struct run *from)
{
    char *state = save(from, run->turn.rank);
    OK(chorale_method_load(run->method, run->turn.rank, state, run->facts->state_bytes));
    run->turn.parameters = (float *)(uintptr_t)chorale_method_parameters(run->method, run->turn.rank);
    run->turn.step = BREAK;
    free(state);
    OK(perform(run));
}

static void expect_equal_states(const struct run *a, const struct run *b, int rank)
{
    char *ours = save(a, rank), *theirs = save(b, rank);
    if (memcmp(ours, theirs, a->facts->state_bytes) != 0)
        player_fail(__LINE__, a->facts->method);
    free(ours);
    free(theirs);
}

static void expect_equal(const struct run *a, const struct run *b, int rank)
{
    static float ours[LONG], theirs[LONG];
    const size_t bytes = a->facts->count * sizeof(float);
    expect_equal_states(a, b, rank);
    OK(chorale_method_average(a->method, ours));
    OK(chorale_method_average(b->method, theirs));
    MUST(memcmp(ours, theirs, bytes) == 0 && memcmp(ours, start, bytes) != 0);
}

/* ---- real workers ---- */

/* Only the simulated workers get options.platform. */
static void compare(chorale_group *group, chorale_method_options options)
{
    const int rank = chorale_rank(group);
    const char *platform = options.platform;
    options.platform = nullptr;
    struct run real = open_run(group, &options), resumed = open_run(group, &options);
    options.steps = STEPS;
    options.platform = platform;
    struct run simulated = open_run(nullptr, &options);
    run_to(&real, BREAK);
    run_to(&simulated, BREAK);
    if (rank == 0) /* Saving is not collective. */
        expect_equal_states(&real, &simulated, rank);
    run_to(&resumed, 2);
    resume(&resumed, &simulated);
    finish(&resumed);
    finish(&real);
    run_to(&simulated, UINT64_MAX);
    expect_equal(&real, &simulated, rank);
    expect_equal(&resumed, &simulated, rank);
    chorale_method_close(real.method);
    chorale_method_close(resumed.method);
    chorale_method_close(simulated.method);
}

static void compare_all(struct player *p)
{
    p->options.wire = "f16"; /* Methods must ignore it. */
    chorale_group *group = player_open(p);
    for (size_t i = 0; variant(i).method != nullptr; i++) {
        chorale_method_options options = options_for(variant(i).method, p->size);
        options.wire = variant(i).wire;
        options.tensor_sizes = p->size == 3 ? long_model : short_model;
        compare(group, options);
    }
    OK(chorale_close(group));
}

Test(real, all_methods_have_the_bits_of_simulated_workers)
{
    for (int workers = 1; workers <= MOST; workers += 2)
        cr_expect(players_run(workers, -1, compare_all), "%d workers", workers);
}

/* The overlapped order has an exchange in flight at each save. */
static void compare_in_pages(struct player *p)
{
    static const char *const methods[] = {"gossip", "gossip:order=overlapped", "sgp:order=overlapped",
                                          "gossip:order=overlapped,graph=ring,period=4,final=mean"};
    const char node[] = {(char)('a' + p->rank), '\0'};
    MUST(setenv("CHORALE_NODE", node, 1) == 0);
    chorale_group *group = player_open(p);
    for (size_t i = 0; i < countof(methods); i++) {
        chorale_method_options options = options_for(methods[i], p->size);
        options.wire = "quantized:bits=2";
        options.platform = "1Gbit/s"; /* one worker per node */
        options.tensor_sizes = long_model;
        compare(group, options);
    }
    OK(chorale_close(group));
}

Test(real, gossip_in_pages_has_the_bits_of_simulated_workers)
{
    cr_expect(players_run(3, -1, compare_in_pages));
}

static void repeat_meetings(struct player *p)
{
    static const struct {
        const char *method, *inject, *wire;
    } runs[] = {{"ad-psgd", "straggler=0:3", nullptr},
                {"ad-psgd", "vary=0.3,die=1@0.03s,join=1@0.08s", "bf16"},
                {"diloco:period=2,inner=newest", "vary=0.3,die=0@0.05s", nullptr},
                {"diloco:period=2,inner=quorum", "straggler=2:2.5", nullptr}};
    static float ours[SHORT], theirs[SHORT];
    chorale_group *group = player_open(p);
    for (size_t i = 0; i < countof(runs); i++) {
        chorale_method_options options = options_for(runs[i].method, p->size);
        options.steps = STEPS;
        options.wire = runs[i].wire;
        chorale_method_options stored = options;
        options.platform = "ethernet-1g";
        options.pass_seconds = 0.01;
        options.inject = runs[i].inject;
        struct run simulated = open_run(nullptr, &options);
        stored.meetings = simulated.facts->meetings;
        struct run real = open_run(group, &stored);
        run_to(&simulated, UINT64_MAX);
        run_to(&real, UINT64_MAX);
        MUST(real.passes[p->rank] == simulated.passes[p->rank] && real.joins == simulated.joins);
        OK(chorale_method_average(real.method, ours));
        OK(chorale_method_average(simulated.method, theirs));
        MUST(hash_quick(ours, sizeof ours) == hash_quick(theirs, sizeof theirs) && ours[9] != start[9]);
        chorale_method_close(real.method);
        chorale_method_close(simulated.method);
    }
    OK(chorale_close(group));
}

Test(real, stored_meetings_give_the_bits_of_simulated_workers)
{
    cr_assert(players_run(5, -1, repeat_meetings));
}

/* After an outer step the model and the shared model are one vector. Changing the first must leave the second. */
static void change_the_model(struct player *p)
{
    static const struct {
        const char *method;
        float moves; /* this share of a change reaches the model after one further step without gradient */
    } runs[] = {{"diloco:period=1,momentum=0,rate=0.5", 0.5F},
                {"gossip:order=overlapped,graph=complete", 1},
                {"double-buffered:predict=local", 1}};
    float changed[SHORT];
    chorale_group *group = player_open(p);
    for (size_t i = 0; i < countof(runs); i++) {
        const chorale_method_options options = options_for(runs[i].method, 0);
        struct run run = open_run(group, &options);
        for (int step = 0; step < 2; step++) {
            for (size_t k = 0; k < SHORT; k++) {
                run.turn.gradient[k] = 0;
                changed[k] = start[k] + 4;
            }
            if (step == 1)
                OK(chorale_method_assign(run.method, changed));
            OK(chorale_method_next(run.method, 1, &run.turn));
            run_to(&run, (uint64_t)step + 1);
        }
        MUST(fabsf(run.turn.parameters[8] - 1 - 4 * runs[i].moves) < 1e-5F);
        chorale_method_close(run.method);
    }
    const chorale_method_options options = options_for("sgp", 0);
    const struct run run = open_run(group, &options);
    char *state = save(&run, p->rank);
    FAILS(chorale_method_assign(run.method, changed), CHORALE_REFUSED, "push-sum");
    FAILS(chorale_method_load_copy(run.method, p->rank, state, run.facts->state_bytes), CHORALE_REFUSED, "per rank");
    free(state);
    chorale_method_close(run.method);
    OK(chorale_close(group));
}

Test(real, the_caller_can_change_the_model_between_steps)
{
    cr_assert(players_run(3, -1, change_the_model));
}

/* One worker completes a step while the other is outside the library. */
static void run_ahead(struct player *p)
{
    static const char *const methods[] = {"double-buffered", "gossip:order=overlapped", "sgp:order=overlapped",
                                          "diloco:period=2,fragments=2,late=1"};
    chorale_group *group = player_open(p);
    for (size_t i = 0; i < countof(methods); i++) {
        const chorale_method_options options = options_for(methods[i], 0);
        start[8] += (float)p->rank;
        struct run run = open_run(group, &options);
        MUST(run.turn.parameters[8] == 1);
        if (p->rank == 0)
            run_to(&run, 1);
        players_meet(p);
        finish(&run);
        chorale_method_close(run.method);
    }
    OK(chorale_close(group));
}

Test(real, exchanges_run_in_the_background)
{
    cr_assert(players_run(2, -1, run_ahead));
}

static void fail_together(struct player *p)
{
    chorale_group *group = player_open(p);
    chorale_method *method;
    chorale_method_options options = options_for("ad-psgd", 0);
    FAILS(chorale_method_open(group, &options, &method), CHORALE_REFUSED, "only on simulated workers");
    options.method = p->rank == 1 ? "local:period=2" : "local:period=3";
    MUST(chorale_method_open(group, &options, &method) < 0 && method == nullptr && error_has("differ in method"));
    MUST(chorale_close(group) < 0);

    group = player_open(p);
    options.method = nullptr;
    struct run run = open_run(group, &options);
    players_meet(p);
    run.turn.gradient[SHORT - 1] = p->rank == 1 ? INFINITY : 0;
    for (int i = 0; i < 2; i++)
        MUST(chorale_method_next(run.method, 1, &run.turn) < 0 && error_has("of rank 1 is not finite"));
    chorale_method_close(run.method);
    MUST(chorale_close(group) < 0);
}

Test(real, all_workers_get_the_cause_of_a_failure)
{
    cr_assert(players_run(3, -1, fail_together));
}

/* Rank 1 loads during its pass, when its old model is already in flight. */
static void load_at_different_turns(struct player *p)
{
    chorale_group *group = player_open(p);
    const chorale_method_options options = options_for("gossip:order=overlapped", 2);
    struct run from = open_run(nullptr, &options), run = {.facts = from.facts, .turn.size = sizeof run.turn};
    run_to(&from, BREAK);
    char *state = save(&from, p->rank);
    OK(chorale_method_open(group, &options, &run.method));
    if (p->rank == 1)
        OK(chorale_method_next(run.method, NAN, &run.turn));
    OK(chorale_method_load(run.method, p->rank, state, run.facts->state_bytes));
    if (p->rank == 0)
        OK(chorale_method_next(run.method, NAN, &run.turn));
    MUST(chorale_method_next(run.method, 1, &run.turn) < 0 && error_has("different steps or turns"));
    free(state);
    chorale_method_close(from.method);
    chorale_method_close(run.method);
    MUST(chorale_close(group) < 0);
}

Test(real, overlapped_gossip_refuses_loads_at_different_turns)
{
    cr_assert(players_run(2, -1, load_at_different_turns));
}

/* The caller's model starts as its rank, and its updates change nothing. Local SGD then ends with the ranks' mean. */
static void own_the_vectors(struct player *p)
{
    chorale_group *group = player_open(p);
    const chorale_method_options options = options_for("local:period=2", 3);
    chorale_turn turn = {.size = sizeof turn};
    chorale_method *method;
    chorale_work *work;
    const chorale_act *act;
    size_t acts;
    float model[SHORT];
    for (size_t i = 0; i < SHORT; i++)
        model[i] = (float)p->rank;
    MUST(chorale_method_open_acts(nullptr, &options, &method) == CHORALE_USAGE && error_has("pass a group"));
    OK(chorale_method_open_acts(group, &options, &method));
    MUST(chorale_method_parameters(method, p->rank) == nullptr &&
         chorale_method_assign(method, model) == CHORALE_USAGE);
    while (turn.kind != CHORALE_ACTS || turn.step < 1)
        OK(chorale_method_next(method, 1, &turn));
    OK(chorale_method_acts(method, &act, &acts));
    MUST(acts == 2 && act[0].kind == CHORALE_ACT_UPDATE && act[0].term[0] == CHORALE_GRADIENT);
    MUST(act[1].vector == CHORALE_PARAMETERS && act[1].count == SHORT && act[1].carrier == CHORALE_BY_ALLREDUCE);
    for (size_t wrong = 0; wrong <= acts; wrong += acts)
        MUST(chorale_method_exchange(method, wrong, model, nullptr, &work) == CHORALE_USAGE &&
             error_has("no exchange"));
    MUST(chorale_method_exchange(method, 1, model, model, &work) == CHORALE_USAGE);
    MUST(chorale_method_messages(method, 1, nullptr, nullptr) == CHORALE_USAGE &&
         error_has("another communication backend"));
    OK(chorale_method_exchange(method, 1, model, nullptr, &work));
    OK(chorale_wait(work, 0));
    MUST(model[0] == 1 && model[SHORT - 1] == 1);
    chorale_method_close(method);
    OK(chorale_close(group));
}

Test(real, a_caller_can_own_the_vectors)
{
    cr_assert(players_run(3, -1, own_the_vectors));
}

/* Transfers of a failed group can use the vectors until chorale_close(). */
static void close_after_a_peer_failed(struct player *p)
{
    chorale_group *group = player_open(p);
    const chorale_method_options options = options_for(nullptr, 0);
    const struct run run = open_run(group, &options);
    players_meet(p);
    if (p->rank == 1)
        chorale_abort(group, "test");
    MUST(chorale_barrier(group, nullptr) < 0);
    chorale_method_close(run.method);
    MUST(run.turn.parameters[8] == 1);
    MUST(chorale_close(group) < 0);
}

Test(real, a_failed_group_keeps_the_vectors)
{
    cr_assert(players_run(2, -1, close_after_a_peer_failed));
}

/* ---- simulated workers ---- */

Test(simulated, calls_take_the_time_of_the_equal_method)
{
    static const struct {
        const char *method, *wire;
        chorale_collective collective;
    } runs[] = {
        {"ring", nullptr, CHORALE_ALLREDUCE}, {"ring", "bf16", CHORALE_ALLREDUCE}, {"gossip", nullptr, CHORALE_MIX}};
    double seconds[2][STEPS + 1], bytes[2][STEPS + 1];
    chorale_call calls[STEPS];
    for (size_t i = 0; i < countof(runs); i++) {
        for (uint64_t step = 0; step < STEPS; step++)
            calls[step] =
                (chorale_call){step, 1, runs[i].collective, i < 2 ? "ring" : nullptr, CHORALE_F32, LONG, step, 1, 5, 1};
        for (size_t own = 0; own < 2; own++) {
            chorale_method *method;
            chorale_method_options options = options_for(own ? "none" : runs[i].method, 5);
            options.tensor_sizes = long_model;
            options.start = nullptr;
            options.wire = runs[i].wire;
            options.steps = STEPS;
            options.platform = "ethernet-1g";
            options.pass_seconds = 0.01;
            OK(chorale_method_open(nullptr, &options, &method));
            OK(chorale_method_times_with(method, 1, calls, own * STEPS, seconds[own], bytes[own]));
            calls[0].at = 2;
            FAILS(chorale_method_times_with(method, 1, calls, 1, seconds[own], bytes[own]), CHORALE_USAGE, "call 0");
            calls[0].at = 1;
            chorale_method_close(method);
        }
        cr_assert(bytes[0][STEPS] > 0 && bytes[0][STEPS] == bytes[1][STEPS], "%s", runs[i].method);
        cr_assert_float_eq(seconds[1][STEPS], seconds[0][STEPS], 1e-3 * seconds[0][STEPS], "%s", runs[i].method);
    }
}

/* Return the time of five workers' training that communicates only through these events, or else the status. */
static double seconds_with(const chorale_event *events, size_t count)
{
    double seconds[STEPS + 1], bytes[STEPS + 1];
    chorale_method *method;
    chorale_method_options options = options_for("none", 5);
    options.start = nullptr;
    options.steps = STEPS;
    options.platform = "ethernet-1g";
    options.pass_seconds = 0.01;
    OK(chorale_method_open(nullptr, &options, &method));
    const int status = chorale_method_times_with_events(method, 1, events, count, seconds, bytes);
    chorale_method_close(method);
    return status == CHORALE_OK ? seconds[STEPS] : status;
}

static chorale_event allreduce_in(uint64_t step, chorale_event_kind kind)
{
    return (chorale_event){.kind = kind,
                           .call = {step, 1, CHORALE_ALLREDUCE, "ring", CHORALE_F32, 1000000, 0, 0, 5, 1}};
}

Test(simulated, a_started_call_overlaps_with_the_passes_until_its_wait)
{
    const chorale_event blocking = allreduce_in(2, CHORALE_EVENT_CALL), begin = allreduce_in(2, CHORALE_EVENT_START);
    const double passes_s = seconds_with(nullptr, 0), call_s = seconds_with(&blocking, 1) - passes_s;
    cr_assert(call_s > 0.04 && call_s < 0.08, "%g s", call_s); /* 6.4 MB at 125 MB/s, and the overheads */
    for (uint64_t step = 2; step <= STEPS; step++) {
        const chorale_event events[] = {begin, {.kind = CHORALE_EVENT_WAIT, .call.step = step, .start = 0}};
        const double hidden_s = 0.01 * (double)(step - 2);
        cr_assert_float_eq(seconds_with(events, 2), passes_s + fmax(0, call_s - hidden_s), 1e-6);
    }
    const chorale_event queued[] = {begin, begin}; /* Without a wait, the end of the run waits. */
    cr_assert_float_eq(seconds_with(queued, 2), 3 * passes_s / STEPS + 2 * call_s, 1e-6);
}

Test(simulated, a_computation_adds_its_time)
{
    const chorale_event computation = {.kind = CHORALE_EVENT_COMPUTE, .call.step = 3, .seconds = 0.25};
    cr_assert_float_eq(seconds_with(&computation, 1), seconds_with(nullptr, 0) + 0.25, 1e-9);
}

Test(simulated, invalid_events_are_refused)
{
    const chorale_event invalid[] = {{.kind = CHORALE_EVENT_WAIT, .start = 0}, /* a blocking call */
                                     {.kind = CHORALE_EVENT_WAIT, .start = 1}, /* itself */
                                     {.kind = CHORALE_EVENT_COMPUTE, .seconds = -1},
                                     {.kind = CHORALE_EVENT_COMPUTE, .seconds = NAN},
                                     {.kind = CHORALE_EVENT_COMPUTE, .call.step = STEPS + 1}};
    for (size_t i = 0; i < countof(invalid); i++) {
        const chorale_event events[] = {allreduce_in(0, CHORALE_EVENT_CALL), invalid[i]};
        cr_assert_eq(seconds_with(events, 2), CHORALE_USAGE, "event %zu", i);
    }
}

/* The gradient is linear, so the mean of gossiping workers follows synchronous SGD too. */
Test(simulated, the_average_follows_sgd_on_the_mean_gradient)
{
    static float average[LONG];
    for (int gossips = 0; gossips < 2; gossips++) {
        chorale_method_options options = options_for(gossips ? "gossip" : nullptr, 3);
        options.tensor_sizes = long_model;
        struct run run = open_run(nullptr, &options);
        finish(&run);
        OK(chorale_method_average(run.method, average));
        cr_assert(run.facts->replicated == !gossips && !run.facts->uses_momentum);
        cr_assert_eq(run.updates, gossips ? 3 * STEPS : STEPS);
        for (size_t i = 0; i < LONG; i++) {
            double x = start[i];
            for (uint64_t s = 0; s < STEPS; s++)
                x -= rate_of(s) * (x - (double)(target(0, s, i) + target(1, s, i) + target(2, s, i)) / 3);
            MUST(fabs(x - (double)average[i]) < 1e-5);
        }
        chorale_method_close(run.method);
    }
}

Test(simulated, all_methods_resume_with_equal_bits)
{
    for (size_t i = 0; variant(i).method != nullptr; i++) {
        chorale_method_options options = options_for(variant(i).method, 5);
        options.wire = variant(i).wire;
        struct run whole = open_run(nullptr, &options), resumed = open_run(nullptr, &options);
        run_to(&whole, BREAK);
        for (int r = 0; r < 5; r++)
            resume(&resumed, &whole);
        finish(&whole);
        finish(&resumed);
        for (int r = 0; r < 5; r++)
            expect_equal(&whole, &resumed, r);
        chorale_method_close(whole.method);
        chorale_method_close(resumed.method);
    }
}

Test(simulated, double_buffering_predicts_if_the_caller_can)
{
    static const struct {
        const char *typed;
        int can_predict;
        const char *resolved;
        bool predicts;
    } cases[] = {{"double-buffered", 0, "double-buffered:predict=none", false},
                 {"double-buffered", 1, "double-buffered:predict=local", true},
                 {"double-buffered:predict=none", 1, "double-buffered:predict=none", false},
                 {"double-buffered:predict=local", 0, "double-buffered:predict=local", true}};
    for (size_t k = 0; k < countof(cases); k++) {
        chorale_method_options options = options_for(cases[k].typed, 3);
        options.can_predict = cases[k].can_predict;
        const struct run run = open_run(nullptr, &options);
        cr_expect_str_eq(run.facts->method, cases[k].resolved);
        cr_expect_eq(run.facts->pass_vector != CHORALE_PARAMETERS, cases[k].predicts);
        chorale_method_close(run.method);
    }
}

Test(simulated, wrong_states_are_rejected)
{
    const chorale_method_options options = options_for("local:period=4", 3), others = options_for("local:period=3", 3);
    struct run from = open_run(nullptr, &options), run = open_run(nullptr, &options),
               other = open_run(nullptr, &others);
    const size_t bytes = run.facts->state_bytes;
    run_to(&from, BREAK);
    char *state = save(&from, 0);
    FAILS(chorale_method_load(other.method, 0, state, bytes), CHORALE_USAGE, "another method");
    FAILS(chorale_method_load(run.method, 1, state, bytes), CHORALE_USAGE, "one state per rank");
    FAILS(chorale_method_load(run.method, 3, state, bytes), CHORALE_USAGE, "rank 3 is not");
    FAILS(chorale_method_load(run.method, 0, state, bytes - 1), CHORALE_USAGE, "truncated");
    state[8]++; /* the version */
    FAILS(chorale_method_load(run.method, 0, state, bytes), CHORALE_USAGE, "newer libchorale (version 7,");
    state[8]--;
    state[bytes / 2] ^= 1;
    FAILS(chorale_method_load(run.method, 0, state, bytes), CHORALE_USAGE, "damaged");
    resume(&run, &from);
    finish(&from);
    OK(chorale_method_save(from.method, 1, state));
    FAILS(chorale_method_load(run.method, 1, state, bytes), CHORALE_REFUSED, "final operations");
    OK(perform(&run));
    FAILS(perform(&run), CHORALE_MISMATCH, "rank 1 is not at step 6");
    free(state);
    chorale_method_close(from.method);
    chorale_method_close(run.method);
    chorale_method_close(other.method);
}

enum word { WORD_STEP = 4, WORD_UPDATES, WORD_RATE, WORD_FINISHED };

/* Change one word of a state's header, and make the checksum match. */
static void forge(char *state, size_t bytes, enum word word, uint64_t value)
{
    memcpy(state + word * sizeof value, &value, sizeof value);
    value = hash_quick(state + sizeof value, bytes - sizeof value);
    memcpy(state, &value, sizeof value);
}

static void load_forged(struct run *run, int rank, uint64_t step)
{
    const size_t bytes = run->facts->state_bytes;
    char *state = save(run, rank);
    forge(state, bytes, WORD_STEP, step);
    OK(chorale_method_load(run->method, rank, state, bytes));
    forge(state, bytes, WORD_FINISHED, UINT64_C(2) << 32 | 1);
    for (enum word word = WORD_STEP; word <= WORD_RATE; word++) {
        forge(state, bytes, word, UINT64_MAX);
        FAILS(chorale_method_load(run->method, rank, state, bytes), CHORALE_USAGE, "out of range");
        forge(state, bytes, word, 0);
    }
    free(state);
}

Test(simulated, forged_states_are_rejected_or_run_to_their_end)
{
    const uint64_t largest = UINT64_C(1) << 48;
    for (size_t i = 0; variant(i).method != nullptr; i++) {
        chorale_method_options options = options_for(variant(i).method, 3);
        options.steps = largest + STEPS;
        struct run run = open_run(nullptr, &options);
        for (int r = 0; r < 3; r++)
            load_forged(&run, r, largest);
        run.turn.parameters = start;
        run.turn.step = largest;
        run_to(&run, UINT64_MAX);
        cr_assert_eq(run.passes[0], STEPS);
        chorale_method_close(run.method);
    }
}

Test(simulated, synchronous_workers_need_one_rate)
{
    const chorale_method_options options = options_for(nullptr, 2);
    struct run run = open_run(nullptr, &options);
    FAILS(chorale_method_next(run.method, NAN, &run.turn), CHORALE_USAGE, "learning rate");
    OK(perform(&run));
    run.turn.step++;
    FAILS(perform(&run), CHORALE_MISMATCH, "learning rates");
    chorale_method_close(run.method);
}

Test(simulated, asynchronous_runs_fit_the_loops_and_can_be_repeated)
{
    static const char *const methods[] = {"ad-psgd", "async-diloco:period=3"};
    for (int i = 0; i < 2; i++) {
        chorale_method *method;
        chorale_method_options options = options_for(methods[i], 5), stored = options;
        FAILS(chorale_method_open(nullptr, &options, &method), CHORALE_USAGE, "needs the number of steps");
        options.steps = 30;
        options.platform = "ethernet-1g";
        options.pass_seconds = 1;
        options.inject = "straggler=1:3,vary=0.1,die=2@5s,join=2@9s,die=4@12s";
        struct run run = open_run(nullptr, &options);
        stored.meetings = run.facts->meetings;
        struct run again = open_run(nullptr, &stored);
        FAILS(chorale_method_finish(run.method), CHORALE_REFUSED, "cannot end early");
        run_to(&run, UINT64_MAX);
        run_to(&again, UINT64_MAX);
        expect_equal(&run, &again, 2);
        int passes = 0;
        for (int r = 0; r < 5; passes += run.passes[r++])
            cr_assert_leq(run.passes[r], 30);
        cr_assert(passes == 5 * (int)run.facts->steps && run.passes[0] >= 28 && run.passes[1] <= 11);
        cr_assert(run.joins == 1 && chorale_method_parameters(run.method, 4) == nullptr);
        double seconds[31], repeated[31], bytes[31];
        OK(chorale_method_times(run.method, seconds, bytes));
        OK(chorale_method_times(again.method, repeated, bytes));
        cr_assert_float_eq(seconds[run.facts->steps], 32, 3);
        cr_assert_float_eq(seconds[run.facts->steps], repeated[run.facts->steps], 1e-6);
        stored.steps = 20;
        FAILS(chorale_method_open(nullptr, &stored, &method), CHORALE_USAGE, "more than 20 iterations");
        chorale_method_close(run.method);
        chorale_method_close(again.method);
    }
}

/* A ring of 5 sends 2 x 4/5 of the model's 4 MB, at 118 MB/s. */
Test(simulated, times_follow_the_cost_of_a_ring)
{
    const chorale_method_options options = {
        sizeof options, "ring",       .tensor_sizes = &(size_t){1000000}, .tensors = 1,
        .steps = 3,     .workers = 5, .platform = "ethernet-1g",          .pass_seconds = 0.02};
    chorale_method *method;
    double seconds[4], bytes[4];
    OK(chorale_method_open(nullptr, &options, &method));
    OK(chorale_method_times(method, seconds, bytes));
    for (int row = 0; row < 4; row++) {
        cr_assert_eq(bytes[row], fmin(row + 1, 3) * 6.4e6);
        cr_assert_float_eq(seconds[row] / fmin(row + 1, 3), 0.02 + 6.4 / 118, 0.002);
    }
    FAILS(chorale_method_finish(method), CHORALE_USAGE, "options.start");
    chorale_method_close(method);
}

static uint64_t schedules(const char *spec, const char *platform)
{
    chorale_method_options options = options_for(spec, 8);
    options.platform = platform;
    const struct run run = open_run(nullptr, &options);
    const uint64_t hash = run.facts->schedules;
    chorale_method_close(run.method);
    return hash;
}

Test(simulated, platforms_share_a_run_unless_their_nodes_matter)
{
    chorale_method_options options = options_for(nullptr, 3);
    chorale_method *method;
    for (size_t i = 0; chorale_platform_name(i) != nullptr; i++)
        cr_assert_eq(schedules(nullptr, chorale_platform_name(i)), schedules(nullptr, nullptr));
    cr_assert_neq(schedules("hierarchical", "edr-4gpu"), schedules("hierarchical", "ethernet-1g"));
    cr_assert_neq(schedules("hierarchical", "wan-1g"), schedules("hierarchical", "940Mbps"));
    options.platform = "ethernet-1";
    FAILS(chorale_method_open(nullptr, &options, &method), CHORALE_USAGE, "ethernet-1g");
}

/* ---- states of the releases ---- */

/* Today's `auto` may add in another order. All other runs reach their release's bits. */
static bool equals_stored(const float *parameters, const char *stored, bool has_auto)
{
    float expected[STATES_COUNT];
    memcpy(expected, stored, sizeof expected);
    for (size_t i = 0; i < STATES_COUNT; i++)
        if (!(fabsf(parameters[i] - expected[i]) <= (has_auto ? 1e-6F * fmaxf(1, fabsf(expected[i])) : 0)))
            return false;
    return true;
}

/* Load the release's states, and pass through states of this version. The group is NULL for simulated workers. */
static void resume_after(chorale_group *group, const char *platform, const char *release,
                         const struct released_state *run, uint64_t earlier)
{
    chorale_method_options options = states_options(run);
    options.platform = platform;
    const int first = group != nullptr ? chorale_rank(group) : 0, end = group != nullptr ? first + 1 : STATES_WORKERS;
    char path[4096], stored[16384], state[4096];
    chorale_method *before, *after;
    (void)snprintf(path, sizeof path, CHORALE_SOURCE_DIR "/tests/stored/%s/states/%s", release, run->file);
    FILE *file = fopen(path, "rb");
    MUST(file != nullptr);
    const size_t length = fread(stored, 1, sizeof stored, file), model = STATES_COUNT * sizeof(float);
    MUST(fclose(file) == 0);
    OK(chorale_method_open(group, &options, &before));
    OK(chorale_method_open(group, &options, &after));
    const size_t announced = chorale_method_describe(before)->state_bytes;
    const bool is_half = run->wire != nullptr && strstr(run->wire, "f16") != nullptr;
    const bool is_int8 = run->wire != nullptr && strstr(run->wire, "int8") != nullptr;
    const bool has_current_defaults = strstr("0.6.0 0.8.0 0.9.0", release) != nullptr;
    const bool rounds_weights = (is_int8 && !has_current_defaults) || (is_half && strcmp(release, "0.4.0") == 0);
    const bool lacks_reference = rounds_weights && strncmp(run->file, "local", strlen("local")) == 0;
    const bool lacks_its_weights = rounds_weights && chorale_method_describe(before)->push_sum;
    const size_t bytes =
        announced - (lacks_reference ? model : 0) - (lacks_its_weights ? STATES_WORKERS * sizeof(double) : 0);
    MUST(length == STATES_WORKERS * (bytes + model)); /* Programs size their reads by state_bytes. */
    for (int rank = first; rank < end; rank++)
        OK(chorale_method_load(before, rank, stored + (size_t)rank * bytes, bytes));
    OK(states_train(before, earlier + STATES_SAVED + 2));
    for (int rank = first; rank < end; rank++) {
        OK(chorale_method_save(before, rank, state));
        OK(chorale_method_load(after, rank, state, announced));
    }
    chorale_method_close(before);
    OK(states_train(after, earlier + STATES_STEPS));
    for (int rank = first; rank < end; rank++)
        if (!equals_stored(chorale_method_parameters(after, rank),
                           stored + STATES_WORKERS * bytes + (size_t)rank * model,
                           strstr(run->file, "auto") != nullptr))
            player_fail(__LINE__, run->file);
    const bool far = strstr(chorale_method_describe(after)->method, "order=far") != nullptr;
    MUST(strcmp(run->file, "rhd") != 0 || far == (strcmp(release, "81d4c50") == 0));
    MUST(strstr(chorale_method_describe(after)->method, "release") == nullptr);
    MUST(rounds_weights == (strstr(chorale_method_describe(after)->wire, "weights=rounded") != nullptr));
    chorale_method_close(after);
}

static void resume_on(chorale_group *group, const char *platform, const char *release, const struct released_state *run)
{
    resume_after(group, platform, release, run, 0);
}

static void resume_every_state(chorale_group *group)
{
    for (size_t k = 0; k < countof(states_with_defaults); k++) {
        resume_after(group, nullptr, "0.8.0", &states_with_defaults[k], STATES_EARLIER);
        resume_after(group, nullptr, "0.9.0", &states_with_defaults[k], STATES_EARLIER);
    }
    for (size_t k = 0; k < RELEASED_STATES; k++) {
        resume_on(group, nullptr, "81d4c50", &released_states[k]);
        resume_on(group, nullptr, "0.3.0", &released_states[k]);
        resume_on(group, nullptr, "0.4.0", &released_states[k]);
        resume_on(group, nullptr, "0.5.0", &released_states[k]);
        resume_on(group, nullptr, "0.6.0", &released_states[k]);
        resume_on(group, nullptr, "0.9.0", &released_states[k]);
    }
    for (size_t k = 0; k < countof(states_in_16_bits); k++) {
        resume_on(group, nullptr, "0.4.0", &states_in_16_bits[k]);
        resume_on(group, nullptr, "0.5.0", &states_in_16_bits[k]);
        resume_on(group, nullptr, "0.6.0", &states_in_16_bits[k]);
    }
    for (size_t k = 0; k < countof(states_in_8_bits); k++) {
        resume_on(group, nullptr, "0.5.0", &states_in_8_bits[k]);
        resume_on(group, nullptr, "0.6.0", &states_in_8_bits[k]);
    }
}

static void resume_all_released(struct player *p)
{
    chorale_group *group = player_open(p);
    resume_every_state(group);
    OK(chorale_close(group));
}

Test(released, states_reach_the_bits_of_their_release)
{
    resume_every_state(nullptr);
    cr_assert(players_run(STATES_WORKERS, -1, resume_all_released));
}

/* Loading replans a method that sees sites, even if its spec has kept its meaning. */
Test(released, their_states_resume_on_sites)
{
    for (size_t k = 0; k < RELEASED_STATES; k++)
        if (strcmp(released_states[k].file, "auto") != 0) /* It follows the platform's nodes. */
            resume_on(nullptr, "aws-regions", "0.3.0", &released_states[k]);
    for (size_t k = 0; k < countof(states_on_sites); k++) {
        resume_on(nullptr, CHORALE_SOURCE_DIR "/tests/stored/0.3.0/states/sites.txt", "0.3.0", &states_on_sites[k]);
        resume_on(nullptr, CHORALE_SOURCE_DIR "/tests/stored/0.4.0/states/sites.txt", "0.4.0", &states_on_sites[k]);
        resume_on(nullptr, CHORALE_SOURCE_DIR "/tests/stored/0.5.0/states/sites.txt", "0.5.0", &states_on_sites[k]);
        resume_on(nullptr, CHORALE_SOURCE_DIR "/tests/stored/0.6.0/states/sites.txt", "0.6.0", &states_on_sites[k]);
    }
}

/* Versions 3 and 4 have the same layout, so this turns a state into the one that 0.5.0 would have written. */
static void write_as_0_5_0(char *state, size_t bytes)
{
    enum { AT_VERSION = 8, AT_FLAGS = 56 };
    const uint64_t version = 3, flags = version << 32;
    memcpy(state + AT_VERSION, &version, sizeof version);
    memcpy(state + AT_FLAGS, &flags, sizeof flags);
    const uint64_t checksum = hash_quick(state + AT_VERSION, bytes - AT_VERSION);
    memcpy(state, &checksum, sizeof checksum);
}

/* 0.4.0 rounded the weights, and 0.5.0 did not. */
Test(released, an_inner_auto_resumes_and_keeps_its_weights_in_16_bits)
{
    static const char *const wires[] = {"bf16", "bf16:weights=rounded"};
    for (size_t k = 0; k < countof(wires); k++) {
        chorale_method_options options = options_for("local:period=2,inner=auto", 3);
        options.wire = wires[k];
        struct run from = open_run(nullptr, &options);
        options.wire = "bf16";
        struct run run = open_run(nullptr, &options);
        char *state = save(&from, 0);
        write_as_0_5_0(state, from.facts->state_bytes);
        OK(chorale_method_load(run.method, 0, state, from.facts->state_bytes));
        cr_expect_str_eq(chorale_method_describe(run.method)->method, "local:inner=auto,period=2");
        cr_expect_str_eq(chorale_method_describe(run.method)->wire, wires[k]);
        free(state);
        chorale_method_close(from.method);
        chorale_method_close(run.method);
    }
}

Test(released, a_run_of_this_version_has_no_former_meaning)
{
    const chorale_method_options far = options_for("rhd:order=far", 4), plain = options_for("rhd", 4);
    struct run from = open_run(nullptr, &far), run = open_run(nullptr, &plain);
    char *state = save(&from, 0);
    FAILS(chorale_method_load(run.method, 0, state, run.facts->state_bytes), CHORALE_USAGE, "another method");
    free(state);
    chorale_method_close(from.method);
    chorale_method_close(run.method);
}
