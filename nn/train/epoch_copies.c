/* epoch_copies.c - see epoch_copies.h. */
#include "nn/train/epoch_copies.h"

#include <string.h>

/* The run pauses just for the comparison if the copies would exceed either limit. */
constexpr uint64_t BYTES_MOST = (uint64_t)512 << 20;
constexpr int STEPS_PER_PAUSE = 1000; /* One pause in so many steps hardly changes their mean time. */

struct epoch_copies {
    float *values; /* the copies, one after another */
    uint64_t *step;
    size_t count;
};

static uint64_t least(uint64_t a, uint64_t b)
{
    return a < b ? a : b;
}

/* Return the most copies that a worker keeps. A worker that dies would take its copies with it. */
static uint64_t room(const struct trainer *trainer)
{
    const struct train_settings *settings = trainer->settings;
    const bool can_lose_workers = settings->tolerate > 0 || trainer->plan->gathering != nullptr;
    const bool pauses_anyway = settings->eval == EVAL_EPOCH || strcmp(settings->checkpoint, "epoch") == 0;
    if (trainer->exact || can_lose_workers || pauses_anyway || settings->peers != nullptr)
        return 0;
    const uint64_t copy_bytes = trainer->model->parameters * sizeof(float);
    return least(BYTES_MOST / copy_bytes, STEPS_PER_PAUSE / data_order_batches(&trainer->order));
}

/* Return the number of epochs that end from this process's first step until `steps` steps are complete. */
static uint64_t epoch_ends(const struct trainer *trainer, uint64_t steps)
{
    return data_order_cursor(&trainer->order, steps).epoch - data_order_cursor(&trainer->order, trainer->first).epoch;
}

enum status epoch_copies_open(struct trainer *trainer)
{
    const bool has_steps = trainer->steps > trainer->first;
    const size_t most = has_steps ? least(room(trainer), epoch_ends(trainer, trainer->steps - 1)) : 0;
    const size_t values = most * trainer->model->parameters;
    TRY(NEW_IN(&trainer->memory, trainer->copies, 1));
    TRY(NEW_IN(&trainer->memory, trainer->copies->step, most));
    TRY(NEW_IN(&trainer->memory, trainer->copies->values, values));
    memset(trainer->copies->values, 0xff, values * sizeof(float)); /* This keeps page faults out of the steps. */
    return STATUS_OK;
}

bool epoch_copies_due(const struct trainer *trainer, uint64_t step)
{
    return !trainer->exact && trainer_epoch_ends(trainer, step);
}

bool epoch_copies_need_pause(const struct trainer *trainer, uint64_t step)
{
    return epoch_copies_due(trainer, step) && epoch_ends(trainer, step + 1) % (room(trainer) + 1) == 0;
}

enum status epoch_copies_take(struct trainer *trainer, uint64_t step)
{
    struct epoch_copies *copies = trainer->copies;
    const size_t parameters = trainer->model->parameters;
    float *copy = copies->values + copies->count * parameters;
    TRY(arena_copy(&trainer->space, copy, acts_vector(trainer->acts, PARAMETERS), parameters));
    copies->step[copies->count++] = step;
    return metrics_await_consensus(trainer->metrics, step);
}

enum status epoch_copies_compare(struct trainer *trainer)
{
    struct epoch_copies *copies = trainer->copies;
    const struct evaluation_results *results = &trainer->results;
    const size_t parameters = trainer->model->parameters;
    float *arena = nullptr;
    enum status status = STATUS_OK;
    if (copies->count == 0)
        return STATUS_OK;
    TRY(arena_create(&trainer->space, parameters, &arena));
    for (size_t k = 0; k < copies->count; k++) {
        TRY_TO(done, arena_copy(&trainer->space, arena, copies->values + k * parameters, parameters));
        TRY_TO(done, evaluate_consensus(trainer, copies->step[k], arena));
        TRY_TO(done, metrics_add_consensus(trainer->metrics, results->consensus, results->consensus_worst));
    }
    copies->count = 0;
done:
    arena_destroy(&trainer->space, arena);
    return status;
}
