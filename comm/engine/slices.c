/* slices.c - runs a collective on a long vector slice by slice, with two slices in flight (slices.h). */
#include "comm/engine/slices.h"

#include <stdckdint.h>
#include <stdlib.h>

#include "algos/mixing/mixing.h"
#include "base/memory.h"

constexpr uint32_t SECOND =
    (uint32_t)1 << 31; /* set in action.slot if the operation belongs to run[1] rather than run[0] */

/* One of the two slices in progress. */
struct run {
    struct progression *whole;   /* interpreter that is reused for all slices but the last; created on first use */
    struct progression *running; /* the interpreter of the current slice, or NULL if there is no such slice */
    size_t slice;
};

struct slices {
    const struct shape *shape;
    int rank;
    struct progression_params params;
    size_t slice, number, next; /* elements per slice; number of slices; next slice to start */
    struct run run[2];
    struct progression *last;         /* a separate schedule interpreter for the last slice, which can be shorter */
    size_t link_start, link_elements; /* the part of a plane that the worker's links hold */
};

enum status slices_scratch(const struct shape *shape, size_t count, size_t size, size_t slice, size_t *bytes)
{
    size_t plane = 0;
    if (ckd_mul(&plane, slice, size) || ckd_mul(&plane, plane, slice < count ? 2 : 1) ||
        ckd_mul(bytes, plane, shape->scratch - shape->links))
        return fail(STATUS_NO_MEMORY, "the total size of %u scratch buffers for %zu elements overflows size_t",
                    (unsigned)shape->scratch, count);
    return STATUS_OK;
}

static enum status start_slice(struct slices *s, struct run *run)
{
    run->running = nullptr;
    if (s->next == s->number)
        return STATUS_OK;
    const bool last = s->next == s->number - 1;
    struct progression **kept = last ? &s->last : &run->whole;
    struct progression_params params = s->params;
    params.count = last ? params.count - s->next * s->slice : s->slice;
    if (*kept != nullptr)
        progression_restart(*kept);
    else
        TRY(progression_create(s->shape, s->rank, &params, kept));
    run->running = *kept;
    run->slice = s->next++;
    return STATUS_OK;
}

static void shift(const struct slices *s, const struct run *run, struct span *span)
{
    if (span->storage == STORAGE_SCRATCH)
        span->offset += (size_t)(run - s->run) * s->shape->scratch * s->slice;
    else
        span->offset += run->slice * s->slice;
}

/* Convert an operation's offsets and sequence number from slice-relative to vector-relative values. */
static void translate(const struct slices *s, const struct run *run, struct action *action)
{
    shift(s, run, &action->src);
    shift(s, run, &action->dst);
    shift(s, run, &action->operand);
    action->sequence |= (uint64_t)run->slice << WIRE_SLICE_SHIFT;
    if (run == &s->run[1])
        action->slot |= SECOND;
}

/* Store the next operation of `run` in *action. If the current slice is finished, start the next slice first. */
static enum status run_next(struct slices *s, struct run *run, struct action *action)
{
    while (run->running != nullptr || s->next < s->number) {
        if (run->running == nullptr || progression_finished(run->running))
            TRY(start_slice(s, run));
        if (run->running == nullptr)
            break;
        const enum status status = progression_next(run->running, action);
        if (status != STATUS_AGAIN || !progression_finished(run->running)) {
            if (status == STATUS_OK)
                translate(s, run, action);
            return status;
        }
    }
    return STATUS_AGAIN;
}

/* The links hold only the worker's own share of each of their planes. */
static void move_to_links(const struct slices *s, struct span *span)
{
    const size_t plane = span->offset / s->slice, temporary = s->shape->scratch - s->shape->links;
    if (span->storage != STORAGE_SCRATCH || plane < temporary)
        return;
    span->storage = STORAGE_LINKS;
    span->offset = (plane - temporary) * s->link_elements + span->offset % s->slice - s->link_start;
}

static enum status next_with_links(const struct slices *s, struct action *action)
{
    const enum status status = progression_next(s->run[0].running, action);
    if (status != STATUS_OK)
        return status;
    move_to_links(s, &action->src);
    move_to_links(s, &action->dst);
    move_to_links(s, &action->operand);
    return STATUS_OK;
}

enum status slices_next(struct slices *s, struct action *action)
{
    if (s->shape->links > 0)
        return next_with_links(s, action);
    if (s->number == 1)
        return progression_next(s->run[0].running, action);
    const int older = s->run[1].running != nullptr && s->run[0].running != nullptr && s->run[1].slice < s->run[0].slice;
    const enum status status = run_next(s, &s->run[older], action);
    return status == STATUS_AGAIN ? run_next(s, &s->run[!older], action) : status;
}

void slices_complete(struct slices *s, const struct action *action)
{
    if (s->number == 1) {
        progression_complete(s->run[0].running, action);
        return;
    }
    struct action own = *action;
    own.slot &= ~SECOND;
    own.sequence &= ((uint64_t)1 << WIRE_SLICE_SHIFT) - 1;
    progression_complete(s->run[(action->slot & SECOND) != 0].running, &own);
}

size_t slices_position(const struct slices *s, const struct action *action)
{
    const struct span *span = action->kind == ACTION_SEND ? &action->src : &action->dst;
    if (span->storage != STORAGE_SCRATCH)
        return span->offset;
    const size_t begin = (size_t)(action->sequence >> WIRE_SLICE_SHIFT) * s->slice;
    const size_t count = s->params.count - begin < s->slice ? s->params.count - begin : s->slice;
    const size_t plane = shape_grains(s->shape, count) * shape_grain(s->shape);
    return begin + span->offset % (s->shape->scratch * s->slice) % plane;
}

bool slices_finished(const struct slices *s)
{
    bool finished = s->next == s->number;
    for (int i = 0; i < 2; i++)
        finished = finished && (s->run[i].running == nullptr || progression_finished(s->run[i].running));
    return finished;
}

void slices_describe(const struct slices *s, size_t limit, struct text *text)
{
    for (int i = 0; i < 2; i++) {
        if (s->run[i].running == nullptr || progression_finished(s->run[i].running))
            continue;
        if (s->number > 1)
            text_addf(text, "slice %zu of %zu: ", s->run[i].slice, s->number);
        progression_describe(s->run[i].running, limit, text);
    }
}

void slices_restart(struct slices *s)
{
    if (s->number == 1) {
        progression_restart(s->run[0].running);
        return;
    }
    s->next = 0;
    s->run[0].running = s->run[1].running = nullptr;
}

enum status slices_create(const struct shape *shape, int rank, const struct progression_params *params, size_t slice,
                          struct slices **out)
{
    struct slices *s;
    TRY(NEW(s, 1));
    *s = (struct slices){.shape = shape, .rank = rank, .params = *params, .slice = slice, .number = 1};
    if (shape->links > 0) {
        s->link_start = mixing_link_start(shape, rank, params->count);
        s->link_elements = mixing_link_elements(shape, params->count);
    }
    if (slice < params->count)
        s->number = (params->count - 1) / slice + 1;
    const enum status status = s->number == 1 ? start_slice(s, &s->run[0]) : STATUS_OK;
    if (status < 0)
        slices_destroy(s);
    else
        *out = s;
    return status;
}

void slices_destroy(struct slices *s)
{
    if (s == nullptr)
        return;
    progression_destroy(s->run[0].whole);
    progression_destroy(s->run[1].whole);
    progression_destroy(s->last);
    free(s);
}
