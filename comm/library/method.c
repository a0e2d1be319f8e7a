/* method.c - the loop of turns, and the models that it trains. */
#include "comm/library/method.h"

#include <math.h>
#include <string.h>

#include "comm/library/group.h"

enum status method_check(const chorale_method *method)
{
    if (method == nullptr || method->ops == nullptr) {
        (void)fail(STATUS_USAGE, "the method has no workers: call chorale_method_open() with options.start");
        return STATUS_USAGE;
    }
    if (method->failure < 0)
        return fail(method->failure, "%s", text_string(&method->cause));
    return method->group != nullptr ? queue_check_owner(group_queue(method->group)) : STATUS_OK;
}

enum status method_check_rest(const chorale_method *method, const char *what)
{
    TRY(method_check(method));
    if (method->turn.kind == CHORALE_UPDATE || method->turn.kind == CHORALE_ACTS)
        return fail(STATUS_USAGE, "%s: the current turn is an update: continue to the end of the step", what);
    return STATUS_OK;
}

enum status method_record(chorale_method *method, enum status status)
{
    if (status >= 0)
        return status;
    method->failure = status;
    text_add(&method->cause, status_message());
    if (method->group != nullptr)
        chorale_abort(method->group, text_string(&method->cause));
    return fail(status, "%s", text_string(&method->cause));
}

enum status method_allocate(const chorale_method *method, float **vector)
{
    void *memory;
    TRY(chorale_alloc(method->group, method->facts.count * sizeof(float), &memory));
    *vector = memory;
    return STATUS_OK;
}

enum status method_agree(const chorale_method *method, uint64_t value, const char *complaint)
{
    int64_t range[2] = {(int64_t)value, (int64_t)~value};
    TRY(chorale_allreduce(method->group, "ring", range, range, 2, CHORALE_I64, CHORALE_MAX, nullptr));
    return range[0] == ~range[1] ? STATUS_OK : fail(STATUS_MISMATCH, "%s: %s", method->facts.method, complaint);
}

enum status method_not_finite(const chorale_method *method, int vector)
{
    return fail(STATUS_FORMAT, "step %llu: vector \"%s\" of rank %s is not finite: lower the learning rate",
                (unsigned long long)method->step, plan_vector_name(method->plan, vector),
                rank_name(group_names(method->group), chorale_rank(method->group)).text);
}

static bool has_all_steps(const chorale_method *method)
{
    return method->facts.steps > 0 && method->step >= method->facts.steps;
}

static enum status advance(chorale_method *method)
{
    if (method->turn.kind == CHORALE_STEP_END) {
        method->finishes = method->finishes || has_all_steps(method);
        TRY(method->ops->begin(method));
    }
    const enum status status = method->ops->next(method);
    if (status != STATUS_AGAIN)
        return status;
    if (!method->finishes)
        method->step_rate = method->rate;
    method->turn = (chorale_turn){.kind = method->finishes ? CHORALE_OVER : CHORALE_STEP_END,
                                  .rank = method->group != nullptr ? chorale_rank(method->group) : 0,
                                  .step = method->step,
                                  .rate = method->step_rate};
    method->step += !method->finishes;
    return STATUS_OK;
}

int chorale_method_next(chorale_method *method, double rate, chorale_turn *turn)
{
    TRY(method_check(method));
    if (turn->size < sizeof *turn)
        return fail(STATUS_USAGE, "next: turn.size is %zu: set it to sizeof(chorale_turn)", turn->size);
    if (method->turn.kind == CHORALE_PASS) {
        if (!isfinite(rate) || rate < 0)
            return fail(STATUS_USAGE, "next: the learning rate is negative or not finite: check its schedule");
        method->rate = rate;
    }
    method->turn_is_stale = false;
    if (method->turn.kind != CHORALE_OVER)
        TRY(method_record(method, advance(method)));
    method->turn.size = turn->size;
    *turn = method->turn;
    return STATUS_OK;
}

int chorale_method_finish(chorale_method *method)
{
    TRY(method_check_rest(method, "finish"));
    if (method->finishes)
        return STATUS_OK;
    if (method->facts.asynchronous && !has_all_steps(method))
        return fail(STATUS_REFUSED,
                    "%s: an asynchronous run cannot end early: set the number of steps to the loop's length",
                    method->facts.method);
    method->finishes = true;
    method->turn.kind = CHORALE_STEP_END;
    return STATUS_OK;
}

const float *chorale_method_parameters(const chorale_method *method, int rank)
{
    if (method_check_rest(method, "parameters") < 0 || !method->ops->is_alive(method, rank))
        return nullptr;
    const bool renews_pass = method->turn_is_stale && method->turn.kind == CHORALE_PASS && method->turn.rank == rank;
    return method->ops->vector(method, rank, renews_pass ? method->facts.pass_vector : PARAMETERS);
}

int chorale_method_is_alive(const chorale_method *method, int rank)
{
    return method_check(method) >= 0 && method->ops->is_alive(method, rank);
}

int chorale_method_assign(chorale_method *method, const float *parameters)
{
    TRY(method_check_rest(method, "assign"));
    if (method->lists_acts)
        return fail(STATUS_USAGE, "assign: the caller owns the vectors: change its parameters directly");
    if (method->ops->assign == nullptr)
        return fail(STATUS_USAGE, "assign: simulated workers share their vectors: open the method with a group");
    if (method->plan->facts.weighted)
        return fail(STATUS_REFUSED, "%s: push-sum would undo a change of the weights between steps: use gossip",
                    method->facts.method);
    method->turn_is_stale = true;
    return method_record(method, method->ops->assign(method, parameters));
}

static enum status average_range(chorale_method *method, size_t first, size_t count, float *average)
{
    for (size_t at = first; at < first + count; at += AVERAGE_SLICE) {
        const size_t length = first + count - at < AVERAGE_SLICE ? first + count - at : AVERAGE_SLICE;
        TRY(method_record(method, method->ops->average(method, at, length, average + at)));
    }
    return STATUS_OK;
}

int chorale_method_average(chorale_method *method, float *average)
{
    TRY(method_check_rest(method, "average"));
    const size_t count = method->facts.count;
    if (method->facts.exact) { /* The mean of equal numbers can differ from them by rounding. */
        if (!method->lists_acts)
            memcpy(average, method->ops->vector(method, method->turn.rank, PARAMETERS), count * sizeof *average);
        return STATUS_OK;
    }
    if (!method->is_sliced)
        return average_range(method, 0, count, average);
    for (const struct bucket *slice = method->sent; slice < method->sent + method->buckets; slice++)
        TRY(average_range(method, slice->offset, slice->count, average));
    return STATUS_OK;
}
