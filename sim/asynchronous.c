/* asynchronous.c - gives the loop of algos/plan/matching.h the simulated times of passes and meetings.
 *
 * Each arrival is delayed by a random time of up to 200 us (--inject=report=TIME). Without this jitter, equally fast
 * workers would arrive at exactly the same time and meet each other, unlike real workers.
 *
 * When a worker fails, a meeting that has begun is completed, and the survivors go on. The job never restarts, so
 * --inject=restart= has no effect. A quorum does not shrink: too few workers wait for a join, and fail if none will come.
 *
 * Timing stops once the last pass has been handed out and a worker becomes idle, so that the final wait for stragglers
 * does not distort the throughput. */
#include "sim/asynchronous.h"

#include <math.h>

#include "algos/plan/matching.h"
#include "sim/meeting_time.h"

constexpr int MOST_PASSES = 1 << 23; /* A pass needs about 300 bytes in the list. */

struct latest_pass {
    double duration_s, end_s;
};

struct simulation {
    struct training *training;
    struct meetings *list;
    struct throughput *throughput;
    struct meeting_timer timer;
    struct latest_pass *pass; /* of each worker */
    double computed_s;
    bool measured;
};

static void measure(void *context, double now_s)
{
    struct simulation *simulation = context;
    struct throughput *throughput = simulation->throughput;
    if (simulation->measured)
        return;
    simulation->measured = true;
    throughput->elapsed_s = now_s;
    throughput->computed_s = simulation->computed_s;
    throughput->bytes = simulation->training->network.bytes;
    for (int rank = 0; rank < simulation->list->workers; rank++) {
        const struct latest_pass *pass = &simulation->pass[rank];
        const double left_s = fmin(pass->duration_s, fmax(0, pass->end_s - now_s));
        const double begun = (double)simulation->list->worker[rank].passes;
        throughput->passes[rank] = begun - (left_s > 0 ? left_s / pass->duration_s : 0);
        throughput->computed_s -= left_s;
    }
}

static enum status time_pass(void *context, const struct meetings_entry *entry, double *end_s)
{
    struct simulation *simulation = context;
    const struct sim_train_request *request = simulation->training->request;
    const double duration_s =
        simulation->training->compute_s * inject_pass_factor(request->inject, request->seed, entry->rank, entry->batch);
    *end_s += duration_s;
    simulation->pass[entry->rank] = (struct latest_pass){duration_s, *end_s};
    simulation->computed_s += duration_s;
    return STATUS_OK;
}

static enum status time_transfer(void *context, struct meetings_entry *entry, int means, int copies, double *end_s)
{
    struct simulation *simulation = context;
    if (entry->kind == ENTRY_JOIN)
        simulation->pass[entry->rank] = (struct latest_pass){};
    return meeting_time(&simulation->timer, entry, means, copies, end_s);
}

static enum status run(struct simulation *simulation, struct matching *loop)
{
    TRY(matching_allow(loop, UINT64_MAX));
    TRY(matching_run(loop, INFINITY));
    if (matching_has_work(loop))
        return matching_stuck(loop);
    measure(simulation, matching_idle_s(loop));
    TRY(matching_finish(loop));
    TRY(matching_run(loop, INFINITY));
    return meetings_end(simulation->list, matching_idle_s(loop));
}

enum status asynchronous_run(struct training *training, uint64_t steps, struct meetings **list,
                             struct throughput *throughput)
{
    static const struct matching_times times = {.pass = time_pass, .transfer = time_transfer};
    TRY(meetings_create(training->plan, steps, list));
    if (steps > MOST_PASSES / training->workers)
        return fail(STATUS_REFUSED,
                    "cannot list the events of %llu steps: the limit is %d iterations of all workers: use "
                    "--steps=%zu or fewer",
                    (unsigned long long)steps, MOST_PASSES, MOST_PASSES / training->workers);
    struct simulation simulation = {.training = training, .list = *list, .throughput = throughput};
    const struct matching_request request = {.plan = training->plan,
                                             .list = *list,
                                             .seed = training->request->seed,
                                             .inject = training->request->inject,
                                             .times = &times,
                                             .report_s = inject_report_s(training->request->inject),
                                             .runs_out = measure,
                                             .context = &simulation};
    struct matching *loop;
    TRY(NEW_IN(&training->region, simulation.pass, training->workers));
    TRY(NEW_IN(&training->region, throughput->passes, training->workers));
    TRY(meeting_timer_init(&simulation.timer, training));
    TRY(matching_create(&request, &loop));
    const enum status status = run(&simulation, loop);
    training->network.outcomes.events += matching_state(loop)->events;
    matching_destroy(loop);
    return status;
}
