/* train.c - the mean step time of a simulated training run.
 *
 * The steady state skips the method's warm-up and first two periods. It then averages over whole periods of the
 * method and its graph, or over 32 steps if the graph is random. A run of a given length averages over all steps but
 * the first two.
 *
 * Three engines time the exchanges, and the fastest one that applies is used. "folded" simulates one node or site,
 * and needs equal nodes that start together, and a symmetric schedule with equal chunks. "sweep" is rounds.h, and
 * "event" handles all other cases. They agree to within 1e-12, but for the approximation in rounds.h. */
#include <math.h>

#include "algos/plan/traffic.h"
#include "base/clock.h"
#include "sim/asynchronous.h"
#include "sim/platform/nccl_mpi.h"
#include "sim/work.h"

enum {
    WARMUP_CYCLES = 2,    /* a result can be used one cycle after its exchange */
    COUNTED_STEPS = 4,    /* the least number of measured steps */
    VARIED_STEPS = 64,    /* the same with vary= */
    COMPETING_STEPS = 32, /* the same if the allreduces of several steps compete */
    GATHERED_STEPS = 256, /* the same with a gathering, */
    GATHERED_CYCLES = 8,  /* and its least number of cycles */
};
constexpr double ROUNDING_S = 1e-9;

/* The steps that are measured. */
struct sample {
    uint64_t warmup, counted;
    double *elapsed_s; /* each worker's time for the counted steps */
    double exposed_s;  /* in all counted steps, as a mean over the workers */
    size_t messages;   /* of all workers, in the counted steps */
    size_t launches;   /* likewise */
};

static enum status choose_steps(const struct training *training, struct sample *sample)
{
    const struct inject *inject = training->request->inject;
    const struct method_plan *plan = training->plan;
    const uint64_t steps = (uint64_t)training->request->steps;
    uint64_t period;
    if (steps > 0) {
        sample->warmup = steps > WARMUP_CYCLES ? WARMUP_CYCLES : steps - 1;
        sample->counted = steps - sample->warmup;
        return STATUS_OK;
    }
    sample->warmup = plan->cycle.start + WARMUP_CYCLES * plan->cycle.period;
    if (inject != nullptr && inject->stragglers > 0 && plan->facts.mixes) /* a delay spreads by one edge per exchange */
        sample->warmup += WARMUP_CYCLES * training->workers * plan->cycle.period;
    TRY(traffic_period(plan, sample->warmup, &period));
    while (sample->counted < (inject != nullptr && inject->vary > 0 ? VARIED_STEPS : COUNTED_STEPS))
        sample->counted += period;
    return STATUS_OK;
}

/* Add `sign` times the time that each worker's exchanges in flight still need. */
static enum status add_backlog(struct training *training, double sign, double *sum_s)
{
    double *end_s;
    TRY(NEW_IN(&training->region, end_s, training->workers));
    TRY(network_forecast(&training->network, end_s));
    for (size_t r = 0; r < training->workers; r++)
        sum_s[r] += sign * fmax(0, end_s[r] - training->clock_s[r]);
    return STATUS_OK;
}

static double mean_of(const double *value, size_t count)
{
    double sum = 0;
    for (size_t i = 0; i < count; i++)
        sum += value[i];
    return sum / (double)count;
}

static double passes_s_of(const struct training *training, const struct sample *sample, int rank)
{
    const struct sim_train_request *request = training->request;
    double sum = 0;
    for (uint64_t step = 0; step < sample->counted; step++)
        sum += inject_pass_factor(request->inject, request->seed, rank, sample->warmup + step);
    return training->compute_s * sum;
}

/* Workers that exchange in the background can run ahead of the network or of a straggler for many steps, until their
 * slack is used up. In a long run, all have the same pace. It includes the change of the backlog, and is never faster than
 * a straggler's. */
static void extend_to_long_run(const struct training *training, const double *growth_s, struct sample *sample)
{
    const struct inject *inject = training->request->inject;
    const double mean_s = mean_of(sample->elapsed_s, training->workers);
    double behind_s = fmax(mean_of(growth_s, training->workers), -sample->exposed_s);
    for (int i = 0; inject != nullptr && i < inject->stragglers; i++) {
        const int rank = inject->straggler[i].rank;
        const double own_s = fmax(sample->elapsed_s[rank] + growth_s[rank], passes_s_of(training, sample, rank));
        behind_s = fmax(behind_s, own_s - mean_s);
    }
    if (fabs(behind_s) <= ROUNDING_S)
        behind_s = 0;
    sample->exposed_s += behind_s;
    for (size_t r = 0; r < training->workers; r++)
        sample->elapsed_s[r] = mean_s + behind_s;
}

static double mean_pass_s(const struct training *training, const struct sample *sample)
{
    const struct sim_train_request *request = training->request;
    double sum = 0;
    for (uint64_t step = 0; step < sample->counted; step++)
        for (int r = 0; r < request->workers; r++)
            sum += inject_pass_factor(request->inject, request->seed, r, sample->warmup + step);
    return training->compute_s * (sum / (double)(sample->counted * training->workers));
}

/* Allreduces that are in flight at the end of a step compete with those of the next. Such a run settles slowly, and its
 * steps differ. So warm up for longer, and count more steps. */
static enum status settle_competition(struct training *training, struct sample *sample)
{
    const struct network *network = &training->network;
    const uint64_t periods = sample->counted;
    const bool competes = network->awaited < network->added && !network->in_turn && !training->plan->facts.mixes;
    if (!competes || sample->counted >= COMPETING_STEPS)
        return STATUS_OK;
    while (sample->counted < COMPETING_STEPS)
        sample->counted += periods;
    for (uint64_t step = 0; step < sample->counted; step++)
        TRY(training_step(training, sample->warmup++));
    return STATUS_OK;
}

static enum status measure(struct training *training, struct sample *sample)
{
    const bool is_long_run = training->request->steps == 0;
    double *growth_s;
    TRY(NEW_IN(&training->region, growth_s, training->workers));
    TRY(choose_steps(training, sample));
    TRY(training_expect(training, sample->warmup + sample->counted));
    for (uint64_t step = 0; step < sample->warmup; step++)
        TRY(training_step(training, step));
    if (is_long_run && training->request->overlap != OVERLAP_FORWARD)
        TRY(settle_competition(training, sample));
    for (size_t r = 0; r < training->workers; r++)
        sample->elapsed_s[r] = -training->clock_s[r];
    const size_t messages_before = training->network.messages, launches_before = training->network.launches;
    training->waited_s = 0;
    if (is_long_run) {
        training->bytes = training->byte_steps = 0;
        TRY(add_backlog(training, -1, growth_s));
    }
    for (uint64_t step = 0; step < sample->counted; step++)
        TRY(training_step(training, sample->warmup + step));
    sample->messages = training->network.messages - messages_before;
    sample->launches = training->network.launches - launches_before;
    sample->exposed_s = training->waited_s / (double)training->workers;
    for (size_t r = 0; r < training->workers; r++)
        sample->elapsed_s[r] += training->clock_s[r];
    const bool workers_are_coupled = training->bytes > 0;
    if (is_long_run && workers_are_coupled) {
        TRY(add_backlog(training, 1, growth_s));
        extend_to_long_run(training, growth_s, sample);
    }
    return STATUS_OK;
}

/* A run with deaths has no steady state, so all of it counts. Pauses and repeated steps are exposed time. */
static enum status measure_with_deaths(struct training *training, struct sample *sample)
{
    struct sim_clock clock;
    TRY(training_run(training, &clock));
    training->byte_steps = sample->counted = clock.steps;
    sim_clock_release(&clock);
    const double passes_s = mean_pass_s(training, sample) * (double)sample->counted;
    for (size_t r = 0; r < training->workers; r++) {
        sample->elapsed_s[r] = training->clock_s[r];
        sample->exposed_s += (sample->elapsed_s[r] - passes_s) / (double)training->workers;
    }
    return STATUS_OK;
}

static void report_workers(const struct training *training, const struct sample *sample,
                           struct sim_train_result *result)
{
    double sum = 0;
    result->totals.first_s = result->slowest_steps_per_s = INFINITY;
    for (size_t r = 0; r < training->workers; r++) {
        const double steps_per_s = (double)sample->counted / sample->elapsed_s[r];
        sum += steps_per_s;
        result->slowest_steps_per_s = fmin(result->slowest_steps_per_s, steps_per_s);
        result->totals.time_s = fmax(result->totals.time_s, training->clock_s[r]);
        result->totals.first_s = fmin(result->totals.first_s, training->clock_s[r]);
    }
    result->others_steps_per_s =
        training->workers > 1 ? (sum - result->slowest_steps_per_s) / (double)(training->workers - 1) : (double)NAN;
}

static void report(const struct training *training, const struct sample *sample, struct sim_train_result *result)
{
    const struct sim_train_request *request = training->request;
    *result = (struct sim_train_result){.compute_s = mean_pass_s(training, sample),
                                        .exposed_s = sample->exposed_s / (double)sample->counted,
                                        .cycle = training->plan->cycle,
                                        .counted_steps = sample->counted,
                                        .totals = network_totals(&training->network)};
    result->step_s = result->compute_s + result->exposed_s;
    result->images_per_s = (double)training->workers * request->batch * fmax(1, request->accumulate) / result->step_s;
    result->efficiency = training->compute_s / result->step_s;
    result->messages_per_step = (double)sample->messages / (double)(sample->counted * training->workers);
    result->launches_per_step = (double)sample->launches / (double)(sample->counted * training->workers);
    if (training->byte_steps > 0)
        result->bytes_sent_per_step = (training->bytes + training->byte_steps / 2) / training->byte_steps;
    report_workers(training, sample, result);
}

static enum status train_fixed(struct training *training, bool deaths, struct sim_train_result *result)
{
    struct sample sample = {};
    TRY(NEW_IN(&training->region, sample.elapsed_s, training->workers));
    TRY(deaths ? measure_with_deaths(training, &sample) : measure(training, &sample));
    report(training, &sample, result);
    if (training->request->steps > 0 && !deaths) /* a run with deaths has finished already */
        TRY(training_finish(training, (uint64_t)training->request->steps));
    for (size_t r = 0; r < training->workers; r++)
        result->run_s = fmax(result->run_s, training->clock_s[r]);
    if (training->request->trace.call != nullptr) /* An exchange is traced when it ends. */
        TRY(network_wait(&training->network, training->network.added, training->clock_s));
    return STATUS_OK;
}

/* Workers make different numbers of steps, so all means are over the passes. */
static void report_throughput(const struct training *training, const struct throughput *done,
                              struct sim_train_result *result)
{
    const double workers = (double)training->workers;
    double passes = 0, fewest = INFINITY;
    for (size_t r = 0; r < training->workers; r++) {
        passes += done->passes[r];
        fewest = fmin(fewest, done->passes[r]);
    }
    result->step_s = workers * done->elapsed_s / passes;
    result->compute_s = done->computed_s / passes;
    result->exposed_s = fmax(0, result->step_s - result->compute_s);
    result->images_per_s = workers * training->request->batch * fmax(1, training->request->accumulate) / result->step_s;
    result->efficiency = training->compute_s / result->step_s;
    result->slowest_steps_per_s = fewest / done->elapsed_s;
    result->others_steps_per_s = workers > 1 ? (passes - fewest) / (workers - 1) / done->elapsed_s : (double)NAN;
    result->bytes_sent_per_step = (size_t)llround((double)done->bytes / passes);
}

static enum status train_asynchronous(struct training *training, struct sim_train_result *result)
{
    const struct cycle cycle = training->plan->cycle;
    uint64_t steps = (uint64_t)training->request->steps;
    struct throughput throughput;
    struct meetings *list;
    while (training->request->steps == 0 && steps < GATHERED_STEPS)
        steps += GATHERED_CYCLES * cycle.period;
    const enum status status = asynchronous_run(training, steps, &list, &throughput);
    if (status >= 0) {
        *result = (struct sim_train_result){
            .cycle = cycle, .counted_steps = steps, .totals = network_totals(&training->network)};
        result->totals.first_s = throughput.elapsed_s;
        result->run_s = result->totals.time_s = list->end_s;
        report_throughput(training, &throughput, result);
    }
    meetings_destroy(list);
    return status;
}

enum status sim_train(const struct sim_train_request *request, struct sim_train_result *result)
{
    const double wall_s = clock_seconds();
    const bool deaths = request->inject != nullptr && request->inject->events > 0;
    struct training training;
    enum status status;
    *result = (struct sim_train_result){};
    TRY_TO(done, training_open(request, &training));
    if (!request->network.events_only)
        training.network.apart_events_most = SIM_APART_EVENTS_MOST;
    if (deaths && request->steps == 0)
        status = fail(STATUS_USAGE, "--inject: a run with die= has no steady state: set its length with --steps");
    else if (training.plan->gathering != nullptr)
        status = train_asynchronous(&training, result);
    else
        status = train_fixed(&training, deaths, result);
    for (const struct carrier *by = training.plan->carrier; by < training.plan->carrier + training.plan->carriers; by++)
        if (by->after_warmup && by->mixing == nullptr && by->allreduce.kind == SPEC_EXTERNAL)
            result->library = nccl_mpi_name(&by->allreduce);
    for (size_t b = 0; b < training.buckets; b++)
        result->bucket_bytes =
            (size_t)fmax((double)result->bucket_bytes, (double)training.bucket[b].count * sizeof(float));
    result->images_per_s *= fmax(1, request->profile->shards);
    result->could_drift = training.network.outcomes.could_drift;
    result->asynchronous = training.plan->gathering != nullptr;
    result->totals.events = training.network.outcomes.events; /* also after a refusal */
    result->totals.wall_s = clock_seconds() - wall_s;
done:
    training_close(&training);
    return status;
}
