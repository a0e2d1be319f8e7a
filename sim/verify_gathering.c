/* verify_gathering.c - see verify_gathering.h. */
#include "sim/verify_gathering.h"

#include <math.h>
#include <string.h>

#include "algos/verify/toy.h"
#include "algos/verify/verify_method.h"
#include "base/rng.h"
#include "sim/clock.h"

enum { TIMELINES = 4, ROUNDS = 6, LONGEST_PERIOD = 1000, TIMED_FLOATS = 1024 };
constexpr double TOLERANCE = 1e-9;

static const struct toy_settings sgd = {.optimizer = TOY_SGD, .momentum = 0.5};

/* ---- a toy that follows a list ---- */

struct toy {
    const struct method_plan *plan;
    const struct meetings *list;
    bool learns; /* false: all gradients are 0 */
    bool forked; /* two members of one round had different vectors for emit_latest() */
    double value[VERIFY_TOY_WORKERS][MAX_VECTORS];
};

static double rate_of(uint64_t step)
{
    return 1 / (double)(step + 32);
}

/* Worker r starts at toy_start(0) + r * spread. */
static struct toy toy_of(const struct method_plan *plan, const struct meetings *list, bool learns, double spread)
{
    struct toy toy = {.plan = plan, .list = list, .learns = learns};
    for (int rank = 0; rank < list->workers; rank++)
        for (int v = 0; v < plan->vectors; v++)
            toy.value[rank][v] = plan_starts_as_parameters(plan, v) ? toy_start(0) + rank * spread : 0;
    return toy;
}

static void exchange(struct toy *toy, const struct meetings_entry *entry, const struct act *act)
{
    const double latest = toy->value[entry->source][act->vector];
    double sum = 0;
    for (int i = 0; i < entry->members; i++)
        sum += toy->value[entry->member[i].rank][act->vector];
    for (int i = 0; i < entry->members; i++) {
        double *value = &toy->value[entry->member[i].rank][act->vector];
        if (!act->latest)
            *value = sum / entry->members;
        else if (entry->member[i].behind)
            *value = latest;
        else
            toy->forked |= *value != latest;
    }
}

static void perform_act(struct toy *toy, const struct meetings_entry *entry, const struct act *act)
{
    double *value = toy->value[entry->rank], sum = 0;
    const struct toy_update update = {
        &value[act->vector], &value[MOMENTUM], &value[SQUARES], &sum, rate_of(entry->rate_step), 1};
    for (int k = 0; k < act->terms; k++)
        sum += act->term[k].factor * value[act->term[k].vector];
    if (act->kind == ACT_PASS)
        value[GRADIENT] = toy->learns ? toy_gradient(entry->rank, entry->batch, 0, sum) : 0;
    else if (act->kind == ACT_UPDATE)
        toy_optimize(&sgd, &update, (struct bucket){.count = 1});
    else if (act->kind == ACT_COMBINE)
        value[act->vector] = sum;
    else
        exchange(toy, entry, act);
}

static enum status perform(struct toy *toy, const struct meetings_entry *entry)
{
    struct script script;
    TRY(meetings_script(toy->plan, entry, rate_of(entry->rate_step), &script));
    for (int i = 0; i < script.acts; i++)
        perform_act(toy, entry, &script.act[i]);
    if (entry->kind == ENTRY_JOIN)
        memcpy(toy->value[entry->rank], toy->value[entry->source], sizeof toy->value[0]);
    return STATUS_OK;
}

static enum status follow(struct toy *toy)
{
    for (size_t k = 0; k < toy->list->entries; k++)
        TRY(perform(toy, &toy->list->entry[k]));
    return STATUS_OK;
}

/* Let one worker run ahead until it has to wait for another. next[r] is the position of worker r in the list. */
static enum status run_ahead(struct toy *toy, int rank, size_t *next, size_t *performed)
{
    while (next[rank] < toy->list->entries) {
        const struct meetings_entry *entry = &toy->list->entry[next[rank]];
        if (meetings_member(entry, rank) < 0) {
            next[rank]++;
            continue;
        }
        for (int i = 0; i < entry->members; i++)
            if (next[entry->member[i].rank] != next[rank])
                return STATUS_OK;
        for (int i = 0; i < entry->members; i++)
            next[entry->member[i].rank]++;
        ++*performed;
        TRY(perform(toy, entry));
    }
    return STATUS_OK;
}

/* ---- the checks ---- */

static bool has_deaths(const struct meetings *list)
{
    for (size_t k = 0; k < list->entries; k++)
        if (list->entry[k].kind == ENTRY_DEATH)
            return true;
    return false;
}

static enum status test_progress(const struct method_plan *, const struct meetings *list, const char **)
{
    bool served[VERIFY_TOY_WORKERS] = {false};
    for (const struct meetings_entry *entry = list->entry; entry < list->entry + list->finish_at; entry++) {
        const bool in_time = entry->kind == ENTRY_MEETING && entry->passes < list->passes;
        for (int i = 0; i < entry->members; i++)
            served[entry->member[i].rank] |= entry->kind == ENTRY_DEATH || (in_time && !entry->member[i].visited);
    }
    for (int rank = 0; rank < list->workers; rank++)
        if (!served[rank])
            return fail(STATUS_INTERNAL, "worker %d gets no partner until the last pass: serve early arrivals first",
                        rank);
    return STATUS_OK;
}

static enum status test_still(const struct method_plan *plan, const struct meetings *list, const char **)
{
    struct toy toy = toy_of(plan, list, false, 0);
    TRY(follow(&toy));
    for (int rank = 0; rank < list->workers; rank++)
        if (list->worker[rank].alive && !(fabs(toy.value[rank][PARAMETERS] - toy_start(0)) <= TOLERANCE))
            return fail(STATUS_INTERNAL, "the model of worker %d moves without a gradient", rank);
    return STATUS_OK;
}

static enum status test_mean(const struct method_plan *plan, const struct meetings *list, const char **exception)
{
    struct toy toy = toy_of(plan, list, false, 1);
    double shift = 0;
    if (!plan_conserves_mean(plan))
        *exception = "absent workers do not count in an outer step";
    if (*exception != nullptr || has_deaths(list))
        return STATUS_OK;
    TRY(follow(&toy));
    for (int rank = 0; rank < list->workers; rank++)
        shift += (toy.value[rank][PARAMETERS] - toy_start(0) - rank) / list->workers;
    return fabs(shift) <= TOLERANCE ? STATUS_OK : fail(STATUS_INTERNAL, "the mean of the models moves by %g", shift);
}

static enum status test_exact(const struct method_plan *plan, const struct meetings *list, const char **exception)
{
    struct toy toy = toy_of(plan, list, true, 0);
    struct method_plan fixed = *plan; /* borrows the options */
    struct toy_run *run;
    enum status status;
    if (!plan->lockstep) {
        *exception = "only a quorum of all workers equals an allreduce";
        return STATUS_OK;
    }
    fixed.gathering = nullptr;
    fixed.carrier[0].averages = true;
    TRY(follow(&toy));
    TRY(toy_create(&fixed, &sgd, &run));
    for (uint64_t step = 0; step < list->steps; step++)
        TRY_TO(done, toy_step(run, rate_of(step)));
    TRY_TO(done, toy_finish(run, rate_of(list->steps - 1)));
    for (int rank = 0; rank < list->workers; rank++)
        if (toy.value[rank][PARAMETERS] != toy_vector(run, rank, PARAMETERS)[0])
            status =
                fail(STATUS_INTERNAL, "the result of worker %d is not bitwise identical to that of an allreduce", rank);
done:
    toy_destroy(run);
    return status;
}

static enum status test_sequence(const struct method_plan *plan, const struct meetings *list, const char **exception)
{
    const bool majority = 2 * plan->quorum > list->workers;
    struct toy toy = toy_of(plan, list, true, 0);
    uint64_t meetings = 0, rounds = 0;
    if (!plan->facts.uses_latest)
        *exception = "the workers share no outer state";
    else if (!majority && plan->gathering->gathering->style != GATHERS_NEWEST)
        *exception = "the quorum is no majority: outer states may differ";
    if (*exception != nullptr)
        return STATUS_OK;
    TRY(follow(&toy));
    for (size_t k = 0; k < list->entries; k++)
        meetings += list->entry[k].kind == ENTRY_MEETING;
    for (int rank = 0; rank < list->workers; rank++)
        rounds = list->worker[rank].round > rounds ? list->worker[rank].round : rounds;
    /* Without a majority, the only worker that has a round can die. */
    if (toy.forked || (rounds != meetings && (majority || !has_deaths(list))))
        return fail(STATUS_INTERNAL, "the outer state forks: each exchange needs a member of the previous one");
    return STATUS_OK;
}

static enum status test_replay(const struct method_plan *plan, const struct meetings *list, const char **)
{
    struct toy ordered = toy_of(plan, list, true, 0), shuffled = ordered;
    struct method_plan readers_plan = *plan;
    struct meetings *stored = nullptr;
    struct text text = {};
    size_t next[VERIFY_TOY_WORKERS] = {}, performed = 0;
    enum status status;
    TRY(follow(&ordered));
    meetings_text(list, &text);
    TRY_TO(done, text_check(&text));
    TRY_TO(done, meetings_parse(text_string(&text), "the stored list", &readers_plan, list->steps, &stored));
    shuffled.list = stored;
    for (uint64_t draw = 0; performed < stored->entries; draw++)
        TRY_TO(done,
               run_ahead(&shuffled, (int)rng_below(list->entries, draw, (uint64_t)list->workers), next, &performed));
    for (int rank = 0; rank < list->workers; rank++)
        if (ordered.value[rank][PARAMETERS] != shuffled.value[rank][PARAMETERS])
            status = fail(STATUS_INTERNAL, "the result of worker %d is not bitwise identical", rank);
done:
    meetings_destroy(stored);
    text_release(&text);
    return status;
}

const struct gathering_check gathering_checks[GATHERING_CHECKS] = {
    {"progress", "no worker starves on random timelines with failures", test_progress},
    {"still", "without gradients, equal models do not change", test_still},
    {"mean", "without gradients or failures, different models keep their mean", test_mean},
    {"exact", "a quorum of all is bitwise identical to an allreduce", test_exact},
    {"sequence", "the outer states of all exchanges form one sequence", test_sequence},
    {"replay", "replaying the list in a random order is bitwise identical", test_replay},
};

/* ---- random timelines ---- */

static void draw_faults(const struct method_plan *plan, uint64_t key, bool deadly, double round_s,
                        struct inject *inject)
{
    const uint64_t workers = (uint64_t)plan->layout.workers;
    const int allowed = deadly ? plan->layout.workers - plan->quorum : 0;
    const int deaths = allowed < INJECT_MOST / 2 ? allowed : INJECT_MOST / 2;
    *inject = (struct inject){
        .vary = rng_uniform(key, 0) / 2, .stragglers = (int)(workers + 2) / 4, .events = deaths + (deaths + 1) / 2};
    for (int i = 0; i < inject->stragglers; i++)
        inject->straggler[i] = (struct inject_straggler){(int)rng_permute(key + 1, workers, (uint64_t)i),
                                                         1 + 2 * rng_uniform(key + 2, (uint64_t)i)};
    for (int i = 0; i < inject->events; i++) {
        const double share = (i + rng_uniform(key + 3, (uint64_t)i)) / inject->events;
        const uint64_t victim = (uint64_t)(i < deaths ? i : i - deaths);
        inject->event[i] = (struct inject_event){(int)rng_permute(key + 4, workers, victim), i >= deaths,
                                                 share * (ROUNDS - 1) * round_s};
    }
}

/* A round computes for 1 to 5 s. Sending a vector takes up to a tenth of that, or up to twice as long. */
static enum status draw_timeline(const struct method_plan *plan, uint64_t number, struct sim_clock *clock)
{
    const uint64_t key = rng_key(number, "timeline", (uint64_t)plan->layout.workers, 0), period = plan->cycle.period;
    const double round_s = 1 + 4 * rng_uniform(key, 1);
    const double vector_s = round_s * rng_uniform(key, 2) * (number < TIMELINES / 2 ? 0.1 : 2);
    const struct link link = {.seconds_per_byte = vector_s / (TIMED_FLOATS * sizeof(float))};
    const struct platform platform = {.node_workers = 1, .intra = link, .inter = link};
    const struct profile profile = {.parameters = TIMED_FLOATS, .affine = true, .fixed_s = round_s / (double)period};
    struct inject inject;
    draw_faults(plan, key, number % 2 == 1, round_s, &inject);
    const struct sim_train_request request = {.network = {.platform = &platform},
                                              .spec = &plan->spec,
                                              .profile = &profile,
                                              .workers = plan->layout.workers,
                                              .batch = 1,
                                              .steps = (int)(ROUNDS * period + number),
                                              .seed = key,
                                              .bucket = BUCKET_WHOLE,
                                              .inject = &inject};
    return sim_clock_run(&request, clock);
}

static enum status check_timeline(const struct method_plan *plan, uint64_t number, const char **exceptions)
{
    const char *check = gathering_checks[0].name; /* A run that cannot be simulated makes no progress. */
    struct sim_clock clock;
    enum status status = draw_timeline(plan, number, &clock);
    for (int i = 0; status >= 0 && i < GATHERING_CHECKS; i++) {
        check = gathering_checks[i].name;
        status = gathering_checks[i].test(plan, clock.meetings, &exceptions[i]);
    }
    sim_clock_release(&clock);
    return status < 0 ? fail_context(STATUS_INTERNAL, "%s: check \"%s\" fails", plan->method->name, check) : status;
}

enum status verify_gathering(const struct method_plan *plan, const char *exceptions[GATHERING_CHECKS])
{
    const bool fits = plan->layout.workers <= VERIFY_TOY_WORKERS && plan->cycle.period <= LONGEST_PERIOD;
    for (int i = 0; i < GATHERING_CHECKS; i++)
        exceptions[i] = fits ? nullptr : "the toy has up to 64 workers and periods of up to 1000 steps";
    for (uint64_t number = 0; fits && number < TIMELINES; number++)
        TRY(check_timeline(plan, number, exceptions));
    return STATUS_OK;
}
