/* undo.c - see undo.h. */
#include "nn/train/undo.h"

#include <stdlib.h>
#include <string.h>

struct undo {
    const struct trainer *trainer;
    float *arena[MAX_VECTORS];
    int arenas, used;
    float *former[MAX_VECTORS]; /* by vector; one of the arenas, or NULL */
    bool has_ended;
    struct device_queue *queue; /* NULL without a GPU */
    struct device_event *copied;
};

enum status undo_create(const struct trainer *trainer, struct undo **out)
{
    struct device *device = trainer->space.device;
    TRY(NEW(*out, 1));
    struct undo *undo = *out;
    undo->trainer = trainer;
    for (; undo->arenas < trainer->plan->facts.exchanges && undo->arenas < MAX_VECTORS; undo->arenas++)
        TRY(arena_create(&trainer->space, trainer->model->parameters, &undo->arena[undo->arenas]));
    if (device == nullptr)
        return STATUS_OK;
    TRY(device->ops->queue_create(device, &undo->queue));
    return device->ops->event_create(device, &undo->copied);
}

void undo_destroy(struct undo *undo)
{
    if (undo == nullptr)
        return;
    const struct arena_space *space = &undo->trainer->space;
    for (int i = 0; i < undo->arenas; i++)
        arena_destroy(space, undo->arena[i]);
    if (space->device != nullptr) {
        space->device->ops->event_destroy(undo->copied);
        space->device->ops->queue_destroy(undo->queue);
    }
    free(undo);
}

void undo_begin(struct undo *undo)
{
    memset(undo->former, 0, sizeof undo->former);
    undo->used = 0;
    undo->has_ended = false;
}

enum status undo_keep(struct undo *undo, int vector)
{
    const struct trainer *trainer = undo->trainer;
    const float *values = acts_vector(trainer->acts, vector);
    const size_t bytes = trainer->model->parameters * sizeof(float);
    if (undo->former[vector] != nullptr)
        return STATUS_OK;
    if (undo->used == undo->arenas)
        return fail(STATUS_INTERNAL, "%s: the partners make more exchanges than any step", trainer->plan->method->name);
    undo->former[vector] = undo->arena[undo->used++];
    if (undo->queue == nullptr) {
        memcpy(undo->former[vector], values, bytes);
        return STATUS_OK;
    }
    const struct device_ops *ops = trainer->space.device->ops;
    TRY(ops->copy(undo->queue, undo->former[vector], values, bytes));
    TRY(ops->record(undo->queue, undo->copied));
    return ops->wait(undo->copied);
}

void undo_end(struct undo *undo)
{
    undo->has_ended = true;
}

const float *undo_former(const struct undo *undo, int vector)
{
    return undo->former[vector];
}

bool undo_has_ended(const struct undo *undo)
{
    return undo->has_ended;
}
