/* test_ensemble.c - turns, sharing, failures and lists of meetings. tests/nn/test_acts.c compares the ensemble's bits
 * with those of the trainer. */
#include <math.h>
#include <stdcountof.h>
#include <stdio.h>

#include "algos/plan/meetings.h"
#include "base/rng.h"
#include "comm/in_process/ensemble.h"
#include "tests/base/expect.h"

enum { MOST = 8, COUNT = 37, STEPS = 14, SHARED = OWN, VELOCITY };

TestSuite(ensemble, .timeout = 120);

struct run {
    struct method_plan *plan;
    struct wire_format wire;
    struct meetings *list;
    struct ensemble *ensemble;
    int turns[TURN_JOIN + 1], groups_of_passes, for_all;
    float poison; /* is added to a gradient of rank 1 in step 2 */
};

static double rate_at(uint64_t step)
{
    return 1 / (double)(8 + step);
}

static double gradient_at(int rank, uint64_t batch, size_t i, double x)
{
    return x - (double)rng_below(batch, i * MOST + (size_t)rank, 100) / 70;
}

static struct run plan_run(const char *text, int workers, const char *wire)
{
    struct run run = {.plan = nullptr};
    struct spec spec;
    struct layout layout;
    EXPECT_OK(layout_flat(workers, &layout));
    cr_assert_eq(spec_parse(text, &spec), STATUS_OK, "%s", status_message());
    cr_assert_eq(plan_create(&spec, &layout, 7, &run.plan), STATUS_OK, "%s", status_message());
    EXPECT_OK(wire_format_parse(wire, &run.wire));
    spec_release(&spec);
    layout_release(&layout);
    return run;
}

static enum status open_run(struct run *run)
{
    static const struct bucket buckets[] = {{.offset = 20, .count = COUNT - 20}, {.count = 20}};
    float start[COUNT];
    for (size_t i = 0; i < COUNT; i++)
        start[i] = (float)i / 32;
    const struct ensemble_request request = {.plan = run->plan,
                                             .bucket = buckets,
                                             .buckets = 2,
                                             .encoding.wire = &run->wire,
                                             .start = start,
                                             .meetings = run->list};
    return ensemble_create(&request, &run->ensemble);
}

static void close_run(struct run *run)
{
    ensemble_destroy(run->ensemble);
    meetings_destroy(run->list);
    wire_format_release(&run->wire);
    plan_destroy(run->plan);
}

static void perform(struct run *run, struct turn *turn)
{
    const struct meetings_entry *entry = run->list != nullptr ? &run->list->entry[turn->entry] : nullptr;
    run->turns[turn->kind]++;
    run->for_all += turn->for_all;
    if (turn->kind == TURN_JOIN)
        cr_expect(entry != nullptr && entry->kind == ENTRY_JOIN && turn->donor == entry->source &&
                  turn->rank == entry->rank);
    for (size_t i = 0; i < COUNT && turn->kind == TURN_UPDATE; i++) {
        turn->momentum[i] = turn->momentum[i] / (float)(2 + turn->number % 3) + turn->gradient[i];
        turn->parameters[i] -= (float)turn->rate * turn->momentum[i];
    }
    if (turn->kind != TURN_PASS)
        return;
    for (size_t i = 0; i < COUNT; i++)
        turn->gradient[i] = (float)gradient_at(turn->rank, entry != nullptr ? entry->batch : turn->step, i,
                                               (double)turn->parameters[i]);
    turn->gradient[COUNT - 1] += turn->rank == 1 && turn->step == 2 ? run->poison : 0;
    turn->rate = rate_at(entry != nullptr ? entry->rate_step : turn->step);
}

static enum status drain(struct run *run)
{
    struct turn *turn;
    for (int turns = 1; turns > 0;) {
        TRY(ensemble_next(run->ensemble, &turn, &turns));
        run->groups_of_passes += turns > 0 && turn->kind == TURN_PASS;
        for (int k = turns - 1; k >= 0; k--) {
            if (k > 0 && turn[k - 1].rank >= turn[k].rank)
                return fail(STATUS_INTERNAL, "the turns are not in rank order");
            perform(run, &turn[k]);
        }
    }
    return STATUS_OK;
}

static enum status run_to(struct run *run, uint64_t goal)
{
    ensemble_run_to(run->ensemble, goal);
    return drain(run);
}

/* Stop after every `stride` steps or entries. Stride 0 does not stop. */
static enum status train(struct run *run, uint64_t stride)
{
    const uint64_t end = run->list != nullptr ? run->list->entries : STEPS;
    TRY(open_run(run));
    for (uint64_t goal = 0; stride > 0 && goal < end; goal += stride)
        TRY(run_to(run, goal));
    TRY(run_to(run, end));
    ensemble_finish(run->ensemble, rate_at(STEPS - 1));
    return drain(run);
}

static void expect_equal_runs(const struct run *a, const struct run *b)
{
    for (int r = 0; r < a->plan->layout.workers; r++) {
        cr_expect_arr_eq(ensemble_vector(a->ensemble, r, PARAMETERS), ensemble_vector(b->ensemble, r, PARAMETERS),
                         sizeof(float[COUNT]), "rank %d of %d", r, a->plan->layout.workers);
        cr_expect_eq(ensemble_worker(a->ensemble, r)->bytes_sent, ensemble_worker(b->ensemble, r)->bytes_sent);
    }
}

/* ---- fixed partners ---- */

Test(ensemble, equal_workers_share_vectors_and_updates)
{
    static const struct {
        const char *spec;
        int shared, updates;
    } cases[] = {{"ring", MOMENTUM, 1},
                 {"double-buffered:predict=none", PARAMETERS, 1},
                 {"diloco:period=3", VELOCITY, 5},
                 {"gossip:warmup=3,final=mean", PARAMETERS, 5}};
    for (size_t k = 0; k < countof(cases); k++) {
        struct run run = plan_run(cases[k].spec, 5, "f32");
        EXPECT_OK(train(&run, 3));
        cr_expect_eq(ensemble_vector(run.ensemble, 0, cases[k].shared),
                     ensemble_vector(run.ensemble, 4, cases[k].shared));
        cr_expect(run.groups_of_passes == STEPS && run.turns[TURN_PASS] == 5 * STEPS, "%s", cases[k].spec);
        cr_expect_eq(run.turns[TURN_UPDATE], cases[k].updates * STEPS, "%s", cases[k].spec);
        cr_expect_eq(run.for_all, cases[k].updates == 1 ? STEPS : 0, "%s", cases[k].spec);
        cr_expect_eq(ensemble_worker(run.ensemble, 4)->step, STEPS);
        close_run(&run);
    }
}

Test(ensemble, names_the_value_that_is_not_finite)
{
    static const struct {
        const char *spec, *message;
        float poison;
    } cases[] = {{"gossip", "step 2: vector \"gradient\" of rank 1", NAN},
                 {"ring", "step 2: vector \"gradient\" of rank 0", 1e9F},
                 {"diloco:period=4", "step 3: vector \"velocity\" of rank 0", 1e9F}};
    for (size_t k = 0; k < countof(cases); k++) {
        struct run run = plan_run(cases[k].spec, 3, "f16");
        run.poison = cases[k].poison;
        cr_expect_eq(train(&run, 0), STATUS_FORMAT);
        cr_expect(strstr(status_message(), cases[k].message) != nullptr, "%s", status_message());
        close_run(&run);
    }
}

Test(ensemble, refuses_before_the_first_step)
{
    static const char *const cases[][3] = {{"nccl", "f32", "real processes"},
                                           {"diloco", "top-k", "partial sums"},
                                           {"gossip", "top-k", "too lossy"},
                                           {"ad-psgd", "f32", "list of events"}};
    for (size_t k = 0; k < countof(cases); k++) {
        struct run run = plan_run(cases[k][0], 5, cases[k][1]);
        cr_expect(open_run(&run) < 0 && strstr(status_message(), cases[k][2]) != nullptr, "%s", status_message());
        close_run(&run);
    }
}

/* ---- lists of meetings ---- */

static bool comes(const struct run *run, int rank)
{
    struct script script;
    return run->list->worker[rank].alive && meetings_pending(run->list, run->plan, rank, &script) == STATUS_OK &&
           script.acts > 0 && script.act[0].kind == ACT_EXCHANGE;
}

/* Try to add a random entry. The list refuses it if it is impossible. */
static void draw_entry(struct run *run, uint64_t key, bool churn)
{
    const int workers = run->list->workers;
    const int rank = (int)rng_below(key, 0, (uint64_t)workers), other = (int)rng_below(key, 1, (uint64_t)workers);
    const bool all = run->list->finishing || run->plan->gathering->gathering->style == GATHERS_ARRIVED;
    struct meeting_member member[MOST];
    struct meetings_entry entry = {.member = member, .source = other, .acts = 1 + (int)rng_below(key, 2, 3)};
    entry.kind = (enum entry_kind)rng_below(key, 3, churn && rng_below(key, 4, 5) == 0 ? ENTRY_JOIN + 1 : ENTRY_DEATH);
    const bool meets = entry.kind == ENTRY_MEETING;
    for (int r = 0; r < workers; r++)
        if (meets && all ? comes(run, r) : r == rank || (r == other && (meets || entry.kind == ENTRY_JOIN)))
            member[entry.members++] = (struct meeting_member){.rank = r, .visited = meets && !all && r != rank};
    (void)meetings_add(run->list, run->plan, entry);
}

static bool steps_are_over(const struct run *run)
{
    bool over = true;
    for (int r = 0; r < run->list->workers && over; r++) {
        const struct meetings_worker *worker = &run->list->worker[r];
        over = !worker->alive ||
               (!meetings_has_pass(run->list, run->plan, r) &&
                (worker->act == worker->acts || (run->plan->quorum > 1 && !run->plan->lockstep && comes(run, r))));
    }
    return over;
}

static struct run random_run(const char *spec, int workers, const char *wire, bool churn)
{
    struct run run = plan_run(spec, workers, wire);
    uint64_t draws = 0;
    EXPECT_OK(meetings_create(run.plan, STEPS, &run.list));
    while (!steps_are_over(&run))
        draw_entry(&run, rng_key(1, spec, (uint64_t)workers, draws++), churn);
    EXPECT_OK(meetings_finish(run.list, run.plan));
    while (meetings_end(run.list, 0) < 0)
        draw_entry(&run, rng_key(1, spec, (uint64_t)workers, draws++), false);
    return run;
}

/* One element of a worker's vectors. The oracle follows the list in order, in double precision. */
struct element {
    double of[MAX_VECTORS];
    int updates;
};

static void follow_act(struct element *worker, const struct meetings_entry *entry, const struct act *act, size_t i)
{
    double *own = worker[entry->rank].of, sum = 0, mean = 0;
    for (int k = 0; k < act->terms; k++)
        sum += act->term[k].factor * own[act->term[k].vector];
    for (int k = 0; k < entry->members; k++)
        mean += worker[entry->member[k].rank].of[act->vector] / entry->members;
    if (act->kind == ACT_UPDATE) {
        own[MOMENTUM] = own[MOMENTUM] / (2 + ++worker[entry->rank].updates % 3) + sum;
        own[act->vector] -= rate_at(entry->rate_step) * own[MOMENTUM];
    } else if (act->kind != ACT_EXCHANGE) {
        own[act->vector] = act->kind == ACT_PASS ? gradient_at(entry->rank, entry->batch, i, own[PARAMETERS]) : sum;
    }
    for (int k = 0; k < entry->members && act->kind == ACT_EXCHANGE; k++)
        if (!act->latest || entry->member[k].behind)
            worker[entry->member[k].rank].of[act->vector] = act->latest ? worker[entry->source].of[act->vector] : mean;
}

static void follow_element(const struct run *run, size_t i, struct element *worker)
{
    struct script script;
    for (int r = 0; r < MOST; r++)
        for (int v = 0; v < run->plan->vectors; v++)
            worker[r].of[v] = plan_starts_as_parameters(run->plan, v) ? (double)i / 32 : 0;
    for (const struct meetings_entry *entry = run->list->entry; entry < run->list->entry + run->list->entries;
         entry++) {
        if (entry->kind == ENTRY_JOIN)
            worker[entry->rank] = worker[entry->source];
        if (entry->kind == ENTRY_JOIN || entry->kind == ENTRY_DEATH)
            continue;
        if (meetings_script(run->plan, entry, rate_at(entry->rate_step), &script) < 0)
            cr_assert_fail("%s", status_message());
        for (int k = 0; k < script.acts; k++)
            follow_act(worker, entry, &script.act[k], i);
    }
}

static void expect_like_oracle(const struct run *run)
{
    float average[COUNT];
    EXPECT_OK(ensemble_average(run->ensemble, average));
    for (size_t i = 0; i < COUNT; i += 6) {
        struct element worker[MOST] = {{.updates = 0}};
        double sum = 0, living = 0;
        follow_element(run, i, worker);
        for (int r = 0; r < run->list->workers; r++) {
            const bool alive = run->list->worker[r].alive;
            cr_assert_eq(ensemble_worker(run->ensemble, r)->alive, alive);
            cr_assert_float_eq((double)ensemble_vector(run->ensemble, r, PARAMETERS)[i], worker[r].of[PARAMETERS], 2e-5,
                               "%s: rank %d of %d", run->list->method, r, run->list->workers);
            sum += alive ? worker[r].of[PARAMETERS] : 0;
            living += alive;
        }
        cr_assert_float_eq((double)average[i], sum / living, 2e-5);
    }
}

static void check_random_list(const char *spec, int workers, bool churn)
{
    struct run whole = random_run(spec, workers, "f32", churn), single = random_run(spec, workers, "f32", churn);
    EXPECT_OK(train(&whole, 0));
    EXPECT_OK(train(&single, 1));
    expect_like_oracle(&whole);
    expect_equal_runs(&whole, &single);
    cr_expect_eq(single.groups_of_passes, workers * STEPS);
    cr_expect_eq(whole.turns[TURN_JOIN] > 0, churn && workers > 1);
    if (workers >= 5 && !churn)
        cr_expect_leq(2 * whole.groups_of_passes, workers * STEPS, "%s: passes should come in groups", spec);
    close_run(&whole);
    close_run(&single);
}

Test(ensemble, follows_random_lists_wherever_it_stops)
{
    static const char *const specs[] = {"ad-psgd", "diloco:period=3,inner=newest", "diloco:period=3,inner=quorum"};
    for (size_t k = 0; k < countof(specs); k++) {
        for (int workers = 1; workers <= MOST; workers++) {
            check_random_list(specs[k], workers, false);
            if (k < 2 || workers > 3)
                check_random_list(specs[k], workers, true);
        }
    }
}

static struct run quorum_run(int period, int count, int workers, const char *wire)
{
    char spec[80];
    (void)snprintf(spec, sizeof spec, "diloco:period=%d,inner=[quorum:count=%d]", period, count);
    return random_run(spec, workers, wire, false);
}

Test(ensemble, a_quorum_of_all_has_the_bits_of_diloco)
{
    for (int k = 0; k < 4 * MOST; k++) {
        const int workers = 1 + k / 4;
        const char *wire = k & 1 ? "f16" : "f32";
        struct run fixed = plan_run(k & 2 ? "diloco:period=2" : "diloco:period=3", workers, wire);
        struct run quorum = quorum_run(k & 2 ? 2 : 3, workers, workers, wire);
        EXPECT_OK(train(&fixed, 0));
        EXPECT_OK(train(&quorum, 0));
        expect_equal_runs(&fixed, &quorum);
        close_run(&fixed);
        close_run(&quorum);
    }
}

/* Count the passes that begin with another outer state than an earlier pass of the same round. */
static int count_forks(int count, int workers)
{
    float state[MOST * STEPS + 1][2][COUNT];
    bool seen[MOST * STEPS + 1] = {false};
    int round[MOST] = {}, forks = 0;
    struct run run = quorum_run(1, count, workers, "f32");
    EXPECT_OK(open_run(&run));
    for (size_t index = 0; index < run.list->finish_at; index++) {
        const struct meetings_entry *entry = &run.list->entry[index];
        const int now = entry->kind == ENTRY_MEETING ? round[entry->source] + 1 : round[entry->rank];
        for (int k = 0; k < entry->members; k++)
            round[entry->member[k].rank] = now;
        if (entry->kind != ENTRY_PASS)
            continue;
        EXPECT_OK(run_to(&run, index));
        for (int v = 0; v < 2; v++) {
            const float *own = ensemble_vector(run.ensemble, entry->rank, SHARED + v);
            /* NOLINTNEXTLINE(bugprone-suspicious-memory-comparison,cert-exp42-c,cert-flp37-c): bits must be equal */
            forks += seen[now] && memcmp(state[now][v], own, sizeof state[0][0]) != 0;
            memcpy(state[now][v], own, sizeof state[0][0]);
        }
        seen[now] = true;
    }
    close_run(&run);
    return forks;
}

Test(ensemble, only_a_majority_keeps_one_outer_state)
{
    for (int workers = 3; workers <= MOST; workers++)
        cr_expect_eq(count_forks(workers / 2 + 1, workers), 0, "%d workers", workers);
    cr_expect_gt(count_forks(2, 7), 0);
}
