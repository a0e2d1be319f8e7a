/* method_simulated.c - hands out an ensemble's turns one at a time. */
#include <string.h>

#include "comm/library/method.h"

struct simulated {
    struct ensemble *ensemble;
    uint64_t begun;    /* steps since the method was opened */
    struct turn *turn; /* the current group */
    int turns, next;
    float **slice; /* scratch memory of each worker for the average */
};

static struct ensemble *ensemble_of(const chorale_method *method)
{
    return ((const struct simulated *)method->workers)->ensemble;
}

static enum status simulated_open(chorale_method *method, const float *start)
{
    const struct ensemble_request request = {.plan = method->plan,
                                             .bucket = method->bucket,
                                             .buckets = method->buckets,
                                             .encoding = method->encoding,
                                             .start = start,
                                             .squares = method->facts.uses_squares,
                                             .own_momentum = !method->facts.uses_momentum,
                                             .meetings = method->clock.meetings};
    struct simulated *all;
    TRY(NEW_IN(&method->memory, all, 1));
    method->workers = all;
    TRY(NEW_IN(&method->memory, all->slice, (size_t)method->facts.workers));
    for (int r = 0; r < method->facts.workers; r++)
        TRY(NEW_IN(&method->memory, all->slice[r], AVERAGE_SLICE));
    return ensemble_create(&request, &all->ensemble);
}

static void simulated_close(chorale_method *method)
{
    ensemble_destroy(ensemble_of(method));
}

/* ---- turns ---- */

static enum status check_steps(const chorale_method *method)
{
    for (int r = 0; r < method->facts.workers && !method->facts.asynchronous; r++)
        if (ensemble_worker(ensemble_of(method), r)->step != method->step)
            return fail(STATUS_MISMATCH, "resume: rank %d is not at step %llu: load the same step on all workers", r,
                        (unsigned long long)method->step);
    return STATUS_OK;
}

static enum status simulated_begin(chorale_method *method)
{
    struct simulated *all = method->workers;
    const struct meetings *list = method->clock.meetings;
    all->turns = all->next = 0;
    all->begun++;
    if (!method->finishes) {
        ensemble_run_to(all->ensemble, list != nullptr ? meetings_after(list, all->begun) : all->begun);
        return STATUS_OK;
    }
    ensemble_finish(all->ensemble, method->step_rate);
    return check_steps(method);
}

static enum status offer(chorale_method *method, const struct turn *turn)
{
    static const chorale_turn_kind kinds[] = {
        [TURN_PASS] = CHORALE_PASS, [TURN_UPDATE] = CHORALE_UPDATE, [TURN_JOIN] = CHORALE_JOIN};
    if (turn->kind == TURN_UPDATE && method->facts.replicated && !turn->for_all)
        return fail(STATUS_MISMATCH,
                    "%s: the workers' learning rates or loaded states differ: use the same on all ranks",
                    method->facts.method);
    method->turn = (chorale_turn){.kind = kinds[turn->kind],
                                  .rank = turn->rank,
                                  .for_all = turn->for_all,
                                  .donor = turn->donor,
                                  .step = turn->step,
                                  .number = turn->number,
                                  .rate = turn->rate,
                                  .parameters = turn->parameters,
                                  .gradient = turn->gradient,
                                  .momentum = turn->momentum,
                                  .squares = turn->squares};
    if (turn->kind == TURN_PASS) { /* The worker may have loaded a state since the group was made. */
        method->turn.step = ensemble_worker(ensemble_of(method), turn->rank)->step;
        method->turn.parameters =
            (float *)(uintptr_t)ensemble_vector(ensemble_of(method), turn->rank, method->plan->facts.pass_vector);
    }
    return STATUS_OK;
}

static enum status simulated_next(chorale_method *method)
{
    struct simulated *all = method->workers;
    const bool passed = method->turn.kind == CHORALE_PASS;
    if (passed)
        all->turn[all->next - 1].rate = method->rate;
    if (all->next == all->turns) {
        if (passed)
            TRY(check_steps(method));
        all->next = 0;
        TRY(ensemble_next(all->ensemble, &all->turn, &all->turns));
    }
    return all->turns > 0 ? offer(method, &all->turn[all->next++]) : STATUS_AGAIN;
}

/* ---- state ---- */

static const float *simulated_vector(const chorale_method *method, int rank, int vector)
{
    return ensemble_vector(ensemble_of(method), rank, vector);
}

static bool simulated_is_alive(const chorale_method *method, int rank)
{
    return rank >= 0 && rank < method->facts.workers && ensemble_worker(ensemble_of(method), rank)->alive;
}

static enum status simulated_average(chorale_method *method, size_t offset, size_t count, float *slice)
{
    struct simulated *all = method->workers;
    int living = 0;
    for (int r = 0; r < method->facts.workers; r++) {
        memcpy(all->slice[r], ensemble_vector(all->ensemble, r, PARAMETERS) + offset, count * sizeof *slice);
        living = simulated_is_alive(method, r) ? r : living;
    }
    TRY(ensemble_mean(all->ensemble, all->slice, count));
    memcpy(slice, all->slice[living], count * sizeof *slice);
    return STATUS_OK;
}

static enum status simulated_restart(chorale_method *method, int rank, uint64_t step)
{
    return ensemble_set_step(ensemble_of(method), rank, step);
}

static enum status simulated_replan(chorale_method *method)
{
    return ensemble_replan(ensemble_of(method));
}

static enum status simulated_set_vector(chorale_method *method, int rank, int vector, const void *data)
{
    return ensemble_set_vector(ensemble_of(method), rank, vector, data);
}

static struct counters simulated_counters(chorale_method *method, int rank)
{
    return (struct counters){ensemble_updates(ensemble_of(method), rank), ensemble_weights(ensemble_of(method))};
}

static struct route_state simulated_route(chorale_method *method, int rank, size_t route)
{
    return (struct route_state){ensemble_runs(ensemble_of(method), route),
                                ensemble_residual(ensemble_of(method), route, rank)};
}

static struct link_state simulated_link(chorale_method *method, int rank, size_t slot)
{
    const struct link_state all = ensemble_links(ensemble_of(method), rank);
    return (struct link_state){all.copies + method->links.offset[slot], all.is_started + slot};
}

const struct workers_ops simulated_ops = {.open = simulated_open,
                                          .close = simulated_close,
                                          .begin = simulated_begin,
                                          .next = simulated_next,
                                          .vector = simulated_vector,
                                          .is_alive = simulated_is_alive,
                                          .average = simulated_average,
                                          .restart = simulated_restart,
                                          .replan = simulated_replan,
                                          .set_vector = simulated_set_vector,
                                          .counters = simulated_counters,
                                          .route = simulated_route,
                                          .link = simulated_link};
