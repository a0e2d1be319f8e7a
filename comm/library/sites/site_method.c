/* site_method.c - see site_method.h. */
#include "comm/library/sites/site_method.h"

#include <assert.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "comm/kernels/combine.h"

static size_t vector_bytes(const struct site_method *method)
{
    return method->count * sizeof(float);
}

static size_t statistics_bytes(const struct site_method *method)
{
    return method->statistics_count * sizeof(float);
}

/* ---- the state of a checkpoint ---- */

static bool is_state(const struct site_method *method, int vector)
{
    return (method->lasting & VECTOR_BIT(vector)) != 0 && vector != PARAMETERS && vector != method->mirror;
}

size_t site_method_state_count(const struct site_method *method)
{
    size_t count = 0;
    for (int v = 0; v < MAX_VECTORS; v++)
        count += is_state(method, v) ? method->count : 0;
    return count;
}

void site_method_copy_state(struct site_method *method, float *state)
{
    pthread_mutex_lock(&method->lock);
    for (int v = 0; v < MAX_VECTORS; v++) {
        if (!is_state(method, v))
            continue;
        memcpy(state, method->former[v] != nullptr ? method->former[v] : method->vector[v], vector_bytes(method));
        state += method->count;
    }
    pthread_mutex_unlock(&method->lock);
}

static enum status load_state(struct site_method *method, const float *state, size_t count)
{
    if (count != site_method_state_count(method))
        return fail(STATUS_USAGE, "start_state has %zu floats instead of %zu: omit it for another method or model",
                    count, site_method_state_count(method));
    if (!all_finite(state, count))
        return fail(STATUS_FORMAT, "the method's initial state is not finite: start from another checkpoint");
    for (int v = 0; v < MAX_VECTORS; v++) {
        if (!is_state(method, v))
            continue;
        memcpy(method->vector[v], state, vector_bytes(method));
        state += method->count;
    }
    return STATUS_OK;
}

/* ---- open, close ---- */

static enum status allocate(const struct site_method *method, float **vector)
{
    return *vector == nullptr ? NEW(*vector, method->count) : STATUS_OK;
}

static enum status allocate_spares(struct site_method *method, unsigned saved)
{
    for (int i = 0; i < __builtin_popcount(saved); i++)
        TRY(allocate(method, &method->spare[i]));
    return STATUS_OK;
}

static enum status allocate_for(struct site_method *method, const struct script *script)
{
    unsigned written = VECTOR_BIT(GRADIENT), exchanged = 0;
    for (const struct act *act = script->act; act < script->act + script->acts; act++) {
        unsigned read = act->kind == ACT_COMBINE || act->kind == ACT_PASS ? 0 : VECTOR_BIT(act->vector);
        for (int k = 0; k < act->terms; k++) {
            read |= VECTOR_BIT(act->term[k].vector);
            TRY(allocate(method, &method->vector[act->term[k].vector]));
        }
        method->lasting |= read & ~written;
        written |= VECTOR_BIT(act->vector);
        exchanged |= act->kind == ACT_EXCHANGE ? VECTOR_BIT(act->vector) : 0;
        TRY(allocate(method, &method->vector[act->vector]));
    }
    return allocate_spares(method, exchanged);
}

static int find_mirror(const struct script *round)
{
    const struct act *last = &round->act[round->acts - 1];
    const bool is_copy = last->kind == ACT_COMBINE && last->terms == 1 && last->term[0].factor == 1;
    return is_copy && last->vector == PARAMETERS ? last->term[0].vector : NO_VECTOR;
}

static enum status allocate_vectors(struct site_method *method)
{
    struct script script;
    TRY(NEW(method->statistics, method->statistics_count));
    TRY(NEW(method->former_statistics, method->statistics_count));
    TRY(NEW(method->vector[GRADIENT], method->count + method->statistics_count));
    TRY(plan_script(method->plan, 0, (struct plan_step){.rate = 1}, &script));
    TRY(allocate_for(method, &script));
    method->mirror = find_mirror(&script);
    TRY(plan_script(method->plan, 0, (struct plan_step){.step = 1, .rate = 1, .finishes = true}, &script));
    TRY(allocate_for(method, &script));
    return allocate_spares(method, method->lasting);
}

enum status site_method_open(const chorale_site_options *options, struct site_method *method)
{
    pthread_mutex_init(&method->lock, nullptr);
    if (options->sites < 2 || options->sites > JOB_SITES_MOST)
        return fail(STATUS_USAGE, "a job cannot have %d sites: use 2 to %d", options->sites, JOB_SITES_MOST);
    if (options->count == 0 || options->count > SIZE_MAX / 16 || options->statistics > SIZE_MAX / 16 ||
        options->start == nullptr)
        return fail(STATUS_USAGE, "the site has no model: set options.count and options.start");
    TRY(site_open_plan(options, method));
    if (!all_finite(options->start, options->count + options->statistics))
        return fail(STATUS_FORMAT, "the site's initial model is not finite: start from another checkpoint");
    method->count = options->count;
    method->statistics_count = options->statistics;
    TRY(allocate_vectors(method));
    memcpy(method->statistics, options->start + method->count, statistics_bytes(method));
    for (int v = 0; v < method->plan->vectors; v++)
        if (method->vector[v] != nullptr && plan_starts_as_parameters(method->plan, v))
            memcpy(method->vector[v], options->start, vector_bytes(method));
    return options->start_state != nullptr ? load_state(method, options->start_state, options->start_state_count)
                                           : STATUS_OK;
}

void site_method_close(struct site_method *method)
{
    for (int v = 0; v < MAX_VECTORS; v++) {
        free(method->vector[v]);
        free(method->spare[v]);
    }
    free(method->statistics);
    free(method->former_statistics);
    plan_destroy(method->plan);
    plan_destroy(method->graph_plan);
    wire_format_release(&method->wire);
    spec_release(&method->spec);
    pthread_mutex_destroy(&method->lock);
}

void site_method_restart(struct site_method *method)
{
    if (method->mirror != NO_VECTOR)
        memcpy(method->vector[method->mirror], method->vector[PARAMETERS], vector_bytes(method));
}

/* ---- rounds ---- */

void site_method_fill_mailbox(struct site_method *method)
{
    memcpy(method->vector[GRADIENT], method->vector[PARAMETERS], vector_bytes(method));
    memcpy(method->vector[GRADIENT] + method->count, method->statistics, statistics_bytes(method));
}

/* Separate sums let the compiler use vector instructions. */
static double sum_of_squares(const float *values, size_t count)
{
    constexpr int LANES = 8;
    double lane[LANES] = {}, sum = 0;
    size_t i = 0;
    for (; i + LANES <= count; i += LANES)
        for (size_t k = 0; k < LANES; k++)
            lane[k] += (double)values[i + k] * values[i + k];
    for (; i < count; i++)
        sum += (double)values[i] * values[i];
    for (size_t k = 0; k < LANES; k++)
        sum += lane[k];
    return sum;
}

/* A meeting can change PARAMETERS during the round, so the mailbox gets the difference. */
double site_method_hand_in(struct site_method *method, const float *model)
{
    constexpr int BLOCK = 4096; /* floats, which are still in the cache when they are squared */
    float *mailbox = method->vector[GRADIENT];
    const float *const terms[] = {model, mailbox};
    double squares = 0;
    for (size_t begin = 0; begin < method->count; begin += BLOCK) {
        const size_t count = method->count - begin < BLOCK ? method->count - begin : BLOCK;
        if (!combine_range(mailbox, 2, (const float[]){1, -1}, terms, begin, begin + count))
            return NAN;
        squares += sum_of_squares(mailbox + begin, count);
    }
    memcpy(mailbox + method->count, model + method->count, statistics_bytes(method));
    return all_finite(mailbox + method->count, method->statistics_count) ? sqrt(squares) : (double)NAN;
}

void site_method_discard_round(struct site_method *method)
{
    memset(method->vector[GRADIENT], 0, vector_bytes(method));
    memcpy(method->vector[GRADIENT] + method->count, method->statistics, statistics_bytes(method));
}

/* ---- acts ---- */

static bool perform(const struct site_method *method, const struct act *act)
{
    float factor[MAX_TERMS] = {1, 1};
    const float *from[MAX_TERMS] = {method->vector[act->vector], method->vector[GRADIENT]};
    const int terms = act->kind == ACT_UPDATE ? 2 : act->terms;
    if (act->kind == ACT_UPDATE)
        memcpy(method->statistics, method->vector[GRADIENT] + method->count, statistics_bytes(method));
    for (int k = 0; act->kind == ACT_COMBINE && k < terms; k++) {
        factor[k] = (float)act->term[k].factor;
        from[k] = method->vector[act->term[k].vector];
    }
    return combine_range(method->vector[act->vector], terms, factor, from, 0, method->count);
}

static enum status not_finite(const struct site_method *method, int vector)
{
    return fail(STATUS_FORMAT,
                "%s: the vector `%s` is not finite: lower the learning rates, or use a wider wire format",
                method->plan->method->name, plan_vector_name(method->plan, vector));
}

enum status site_method_perform(struct site_method *method, const struct meetings_entry *entry)
{
    struct script script;
    enum status status = STATUS_OK;
    TRY(meetings_script(method->plan, entry, 1, &script));
    pthread_mutex_lock(&method->lock);
    for (const struct act *act = script.act; act < script.act + script.acts && status == STATUS_OK; act++)
        if (!perform(method, act))
            status = not_finite(method, act->vector);
    pthread_mutex_unlock(&method->lock);
    return status;
}

/* ---- undoing an exchange ---- */

static void save_in(struct site_method *method, int vector, float *room)
{
    memcpy(room, method->vector[vector], vector_bytes(method));
    pthread_mutex_lock(&method->lock);
    method->former[vector] = room;
    pthread_mutex_unlock(&method->lock);
}

void site_method_save(struct site_method *method, int vector)
{
    if (method->former[vector] == nullptr)
        save_in(method, vector, method->spare[method->spares_used++]);
}

const float *site_method_save_by_swap(struct site_method *method, int vector)
{
    float *values = method->vector[vector];
    assert(vector != GRADIENT); /* The mailbox is longer than a spare, and the caller's thread knows its address. */
    if (method->former[vector] != nullptr)
        return values;
    float **spare = &method->spare[method->spares_used++];
    pthread_mutex_lock(&method->lock);
    method->vector[vector] = *spare;
    method->former[vector] = *spare = values;
    pthread_mutex_unlock(&method->lock);
    return values;
}

/* A spare takes memory only once it is used. A vector that does not outlast a round is free now, and so can stand in. */
void site_method_save_for_join(struct site_method *method, int vector)
{
    if (vector == method->mirror) /* site_method_restart() derives it. */
        return;
    for (int v = 0; vector == PARAMETERS && v < MAX_VECTORS; v++) {
        const bool is_free =
            v != vector && v != GRADIENT && method->vector[v] != nullptr && (method->lasting & VECTOR_BIT(v)) == 0;
        if (is_free) {
            save_in(method, vector, method->vector[v]);
            return;
        }
    }
    site_method_save(method, vector);
}

void site_method_save_statistics(struct site_method *method)
{
    memcpy(method->former_statistics, method->statistics, statistics_bytes(method));
    method->has_former_statistics = true;
}

static void forget_saved(struct site_method *method)
{
    pthread_mutex_lock(&method->lock);
    memset(method->former, 0, sizeof method->former);
    pthread_mutex_unlock(&method->lock);
    method->spares_used = 0;
    method->has_former_statistics = false;
}

void site_method_commit(struct site_method *method)
{
    forget_saved(method);
}

void site_method_undo(struct site_method *method)
{
    for (int v = 0; v < MAX_VECTORS; v++)
        if (method->former[v] != nullptr)
            memcpy(method->vector[v], method->former[v], vector_bytes(method));
    if (method->has_former_statistics)
        memcpy(method->statistics, method->former_statistics, statistics_bytes(method));
    forget_saved(method);
}
