/* worker_state.c - see worker_state.h. */
#include "nn/train/worker_state.h"

#include <stdlib.h>
#include <string.h>

#include "algos/plan/plan_routes.h"
#include "base/hash.h"
#include "comm/in_process/ensemble.h"

int worker_state_end(const struct trainer *trainer)
{
    return trainer->settings->platform != nullptr ? trainer->order.workers : job_rank(trainer->job) + 1;
}

const float *worker_state_vector(const struct trainer *trainer, int rank, int vector)
{
    const bool squares = optimizer_needs_squares(&trainer->settings->optimizer) || trainer->plan->facts.uses_squares;
    if ((vector == GRADIENT && !trainer->settings->live) || (vector == SQUARES && !squares))
        return nullptr;
    return trainer->ensemble != nullptr ? ensemble_vector(trainer->ensemble, rank, vector)
                                        : acts_vector(trainer->acts, vector);
}

enum status worker_state_set_vector(const struct trainer *trainer, int rank, int vector, const float *values)
{
    float *native;
    if (trainer->ensemble == nullptr)
        return trainer_to_native(trainer, values, acts_vector(trainer->acts, vector));
    TRY(arena_create(&trainer->space, trainer->model->parameters, &native));
    enum status status = trainer_to_native(trainer, values, native);
    if (status >= 0)
        status = ensemble_set_vector(trainer->ensemble, rank, vector, native);
    arena_destroy(&trainer->space, native);
    return status;
}

float *worker_state_statistics(const struct trainer *trainer, int rank)
{
    return trainer->ensemble != nullptr ? trainer->states[rank] : trainer->state;
}

uint64_t *worker_state_updates(const struct trainer *trainer, int rank)
{
    return trainer->ensemble != nullptr ? ensemble_updates(trainer->ensemble, rank)
                                        : &acts_state(trainer->acts)->updates;
}

double *worker_state_weights(const struct trainer *trainer)
{
    return trainer->ensemble != nullptr ? ensemble_weights(trainer->ensemble) : acts_state(trainer->acts)->weights;
}

/* A real worker keeps the feedback of all routes in one array, and an ensemble keeps it route by route. */
enum status worker_state_open_feedback(struct trainer *trainer)
{
    struct exchange_feedback *feedback = &trainer->feedback;
    struct plan_routes routes = {.count = 0};
    bool needed = false;
    TRY(plan_routes_list(trainer->plan, &trainer->memory, &routes));
    for (size_t r = 0; r < routes.count; r++)
        needed |= ensemble_residual(trainer->ensemble, r, 0) != nullptr;
    if (!needed || feedback->count > 0)
        return STATUS_OK;
    feedback->count = routes.count * trainer->model->parameters;
    feedback->counters = routes.count * trainer->buckets;
    TRY(NEW_IN(&trainer->memory, feedback->residuals, feedback->count));
    return NEW_IN(&trainer->memory, feedback->runs, feedback->counters);
}

static void copy(void *ensemble, void *array, size_t bytes, bool to_ensemble)
{
    if (ensemble != nullptr)
        memcpy(to_ensemble ? ensemble : array, to_ensemble ? array : ensemble, bytes);
}

static void copy_feedback(const struct trainer *trainer, int rank, bool to_ensemble)
{
    const size_t count = trainer->model->parameters, buckets = trainer->buckets;
    for (size_t r = 0; r < trainer->feedback.count / count; r++) {
        copy(ensemble_residual(trainer->ensemble, r, rank), trainer->feedback.residuals + r * count,
             count * sizeof(float), to_ensemble);
        copy(ensemble_runs(trainer->ensemble, r), trainer->feedback.runs + r * buckets, buckets * sizeof(uint32_t),
             to_ensemble);
    }
}

static enum status reorder_vector(const struct trainer *trainer, bool to_native, const float *from, float *arena,
                                  float *to)
{
    const size_t count = trainer->model->parameters;
    if (to_native) {
        TRY(trainer_to_native(trainer, from, arena));
        return arena_copy(&trainer->space, to, arena, count);
    }
    TRY(arena_copy(&trainer->space, arena, from, count));
    return trainer_to_canonical(trainer, arena, to);
}

enum status worker_state_reorder(const struct trainer *trainer, bool to_native, const float *from, float *to,
                                 size_t count)
{
    float *arena;
    enum status status = STATUS_OK;
    TRY(arena_create(&trainer->space, trainer->model->parameters, &arena));
    for (size_t at = 0; status >= 0 && at < count; at += trainer->model->parameters)
        status = reorder_vector(trainer, to_native, from + at, arena, to + at);
    arena_destroy(&trainer->space, arena);
    return status;
}

struct exchange_feedback worker_state_feedback(const struct trainer *trainer, int rank)
{
    copy_feedback(trainer, rank, false);
    return trainer->ensemble != nullptr ? trainer->feedback : exchanges_feedback(trainer->exchanges);
}

void worker_state_set_feedback(const struct trainer *trainer, int rank)
{
    copy_feedback(trainer, rank, true);
}

const struct plan_links *worker_state_links(const struct trainer *trainer, int rank, struct link_state *state)
{
    if (trainer->ensemble == nullptr)
        return exchanges_links(trainer->exchanges, state);
    *state = ensemble_links(trainer->ensemble, rank);
    return ensemble_slots(trainer->ensemble);
}

enum status worker_state_links_hash(const struct trainer *trainer, uint64_t *hash)
{
    constexpr size_t EXACT_IN_F32 = 1 << 24;
    const size_t count = trainer->model->parameters;
    float *position;
    TRY(NEW(position, count));
    for (size_t i = 0; i < count; i++)
        position[i] = (float)(i % EXACT_IN_F32);
    const enum status status = worker_state_reorder(trainer, true, position, position, count);
    *hash = hash_quick(position, count * sizeof *position) ^
            plan_links_hash(trainer->plan, trainer->bucket, trainer->buckets);
    free(position);
    return status;
}
