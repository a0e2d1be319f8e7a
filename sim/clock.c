/* clock.c - records the steps of a simulated training run, and restarts the run after deaths. */
#include "sim/clock.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "sim/asynchronous.h"

static double latest(const double *time_s, int workers)
{
    double latest_s = 0;
    for (int r = 0; r < workers; r++)
        latest_s = fmax(latest_s, time_s[r]);
    return latest_s;
}

/* Return the time at which the dead worker or its spare is available. */
static double replaced_s(const struct inject *inject, int death)
{
    for (int i = death + 1; i < inject->events; i++)
        if (inject->event[i].rank == inject->event[death].rank)
            return inject->event[i].time_s;
    return inject->event[death].time_s;
}

/* Return the time at which the job resumes after event *death, and advance *death to the first death after that time.
 * A death during the pause makes the restart begin again. */
static double end_of_pause(const struct inject *inject, int *death)
{
    double end_s = inject->event[*death].time_s;
    for (; *death < inject->events && inject->event[*death].time_s <= end_s; ++*death)
        if (!inject->event[*death].joins)
            end_s = fmax(end_s, replaced_s(inject, *death) + inject->restart_s);
    return end_s;
}

static enum status run_step(struct training *training, uint64_t step, bool finishes)
{
    const struct sim_train_request *request = training->request;
    const struct sim_step end = {step,
                                 training->pass_began_s,
                                 training->pass_factor,
                                 training->compute_s,
                                 training->clock_s,
                                 &training->network.bytes};
    TRY(finishes ? training_finish(training, step) : training_step(training, step));
    return request->after_step != nullptr ? request->after_step(request->context, &end) : STATUS_OK;
}

static enum status run_steps(struct training *training, struct sim_clock *clock)
{
    const struct inject *inject = training->request->inject;
    const int events = inject != nullptr ? inject->events : 0;
    int death = 0;
    if (events > 0 && inject->checkpoint_steps == 0)
        return fail(STATUS_USAGE, "--inject: die= restarts a method with fixed partners from a checkpoint: add "
                                  "restart=TIME:STEPS, as in restart=30s:100");
    for (uint64_t step = 0, row = 0; row <= clock->steps;) {
        TRY(run_step(training, step, step == clock->steps));
        if (death < events && inject->event[death].time_s < latest(training->clock_s, clock->workers)) {
            training_restart(training, end_of_pause(inject, &death));
            clock->restarts++;
            clock->repeated_steps += step % inject->checkpoint_steps;
            step -= step % inject->checkpoint_steps;
        } else if (step++ == row) { /* a repeated step keeps its first time */
            memcpy(clock->end_s + row * training->workers, training->clock_s, training->workers * sizeof(double));
            clock->bytes[row++] = training->network.bytes;
        }
    }
    return STATUS_OK;
}

static void time_meetings(const struct meetings *list, struct sim_clock *clock)
{
    const size_t workers = (size_t)clock->workers;
    uint64_t bytes = 0;
    size_t next = 0;
    for (uint64_t row = 0; row <= clock->steps; row++) {
        const size_t end = row + 1 < clock->steps ? meetings_after(list, row + 1)
                           : row < clock->steps   ? list->finish_at
                                                  : list->entries;
        for (; next < end; next++)
            bytes += list->entry[next].bytes;
        clock->bytes[row] = bytes;
        for (size_t r = 0; r < workers; r++)
            clock->end_s[row * workers + r] = end < list->entries ? list->entry[end].time_s : list->end_s;
    }
}

static enum status run_meetings(struct training *training, struct sim_clock *clock)
{
    struct throughput throughput;
    TRY(asynchronous_run(training, clock->steps, &clock->meetings, &throughput));
    time_meetings(clock->meetings, clock);
    return STATUS_OK;
}

static enum status allocate(int workers, uint64_t steps, struct sim_clock *clock)
{
    *clock = (struct sim_clock){.workers = workers, .steps = steps};
    TRY(NEW(clock->end_s, (steps + 1) * (size_t)workers));
    return NEW(clock->bytes, steps + 1);
}

enum status sim_clock_recall(const struct meetings *list, struct sim_clock *clock)
{
    const enum status status = allocate(list->workers, list->steps, clock);
    if (status < 0)
        sim_clock_release(clock);
    else
        time_meetings(list, clock);
    return status;
}

enum status training_run(struct training *training, struct sim_clock *clock)
{
    enum status status;
    TRY_TO(done, allocate(training->request->workers, (uint64_t)training->request->steps, clock));
    TRY_TO(done, training_expect(training, clock->steps));
    TRY_TO(done, training->plan->gathering != nullptr ? run_meetings(training, clock) : run_steps(training, clock));
done:
    if (status < 0)
        sim_clock_release(clock);
    return status;
}

enum status sim_clock_run(const struct sim_train_request *request, struct sim_clock *clock)
{
    struct training training;
    *clock = (struct sim_clock){};
    enum status status = training_open(request, &training);
    if (status >= 0)
        status = link_starts_open(training.plan, training.bucket, training.buckets, &training.region,
                                  &training.network.starts);
    if (status >= 0)
        status = training_run(&training, clock);
    training_close(&training);
    return status;
}

void sim_clock_release(struct sim_clock *clock)
{
    meetings_destroy(clock->meetings);
    free(clock->end_s);
    free(clock->bytes);
    *clock = (struct sim_clock){};
}

double sim_clock_time(const struct sim_clock *clock, uint64_t row)
{
    return latest(clock->end_s + row * (uint64_t)clock->workers, clock->workers);
}
