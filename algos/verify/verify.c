/* verify.c - proves a schedule by running it on symbolic values. verify.h explains the method.
 *
 * A trial is one run of the schedule, with one interpreter (progression.h) per worker and one element per chunk. A
 * message can complete once both ends have started. Sources are read as late as allowed, and a posted receive
 * invalidates its destination at once. A schedule that relies on lucky timing therefore computes a wrong result.
 *
 * All trials must add in the same order. The reduce-scatter and allgather phases are also proved separately, because
 * `hierarchical` runs them separately. The reduce-scatter must leave each chunk's full sum at the chunk's owner. The
 * allgather must depend only on the owner's copy.
 */
#include "algos/verify/verify.h"

#include <math.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/interpreter/paging.h"
#include "algos/interpreter/rounding.h"
#include "algos/verify/verify_world.h"
#include "base/rng.h"

#define NONE UINT32_MAX
constexpr int SMALL = 32;           /* Above this worker count, the verifier runs fewer trials to save time. */
constexpr int OP_BYTES = 700;       /* estimated bytes that the interpreter needs per unfinished op */
constexpr int WORKER_BYTES = 16384; /* estimated bytes per worker's interpreter, not counting its ops */
constexpr int FEW_WORKERS = 16;
constexpr int EMITS_MOST = 1 << 22; /* maximum emit() calls spent on estimating memory or diagnosing a fault */

static const struct trial trials[] = {
    {.when = WITHOUT_HALVES, .aliased = true, .segment = 1, .lookahead = SMALL, .order = OLDEST_FIRST},
    {.when = ALWAYS, .segment = NONE, .lookahead = 12, .order = RANDOM_ORDER, .seed = 3},
    {.when = ON_SMALL_TEAMS, .segment = 1, .lookahead = 8, .order = NEWEST_FIRST},
    {.when = ON_SMALL_TEAMS, .segment = 2, .lookahead = 24, .order = RANDOM_ORDER, .seed = 1},
    {.when = ON_SMALL_TEAMS, .aliased = true, .segment = 1, .lookahead = 1, .order = RANDOM_ORDER, .seed = 2},
};

static const struct trial halves[] = {
    {.part = REDUCING_HALF, .aliased = true, .segment = 1, .lookahead = 16, .order = OLDEST_FIRST},
    {.part = SPREADING_HALF, .aliased = true, .segment = 1, .lookahead = 16, .order = NEWEST_FIRST},
};

static const struct trial rounding = {.lossy = true, .segment = NONE, .lookahead = 12, .order = OLDEST_FIRST};

/* ---- faults ---- */

static const char *const fault_names[] = {
    [FAULT_NONE] = "none",
    [FAULT_BAD_OP] = "bad-op",
    [FAULT_UNMATCHED] = "unmatched-message",
    [FAULT_SIZE] = "size-mismatch",
    [FAULT_ROUND] = "round-mismatch",
    [FAULT_DEADLOCK] = "deadlock",
    [FAULT_RACE] = "race",
    [FAULT_MISSING] = "missing-contribution",
    [FAULT_DOUBLED] = "doubled-contribution",
    [FAULT_NOT_FINALISED] = "not-finalised",
    [FAULT_FINALISED_EARLY] = "finalised-early",
    [FAULT_FINALISED_TWICE] = "finalised-twice",
    [FAULT_SCRATCH] = "scratch",
    [FAULT_WAIT] = "wait-in-future",
    [FAULT_OWNER] = "owner",
    [FAULT_WEIGHTS] = "weights",
    [FAULT_TRAIT] = "trait",
    [FAULT_ROUNDING] = "rounding",
};

const char *fault_name(enum fault fault)
{
    return fault_names[fault];
}

void verify_report(struct verify_result *result, enum fault fault, const char *format, ...)
{
    if (result->fault != FAULT_NONE)
        return; /* Later faults are consequences of the first. */
    result->fault = fault;
    const int n = snprintf(result->reason, sizeof result->reason, "%s: ", fault_name(fault));
    va_list arguments;
    va_start(arguments, format);
    (void)vsnprintf(result->reason + n, sizeof result->reason - (size_t)n, format, arguments);
    va_end(arguments);
}

/* If the worker's interpreter has met a malformed op, turn that into a fault in w->result. Any other error is returned
 * unchanged. */
static enum status report_malformed(struct world *w, int worker, enum status status)
{
    static const enum fault faults[] = {
        [FLAW_BAD_OP] = FAULT_BAD_OP, [FLAW_SCRATCH] = FAULT_SCRATCH, [FLAW_WAIT] = FAULT_WAIT};
    const struct flaw flaw = progression_flaw(w->progression[worker]);
    if (flaw.kind == FLAW_NONE)
        return status;
    report(w, faults[flaw.kind], "worker %d round %u lane %u: %s", worker, flaw.round, flaw.lane, flaw.why);
    w->malformed = true;
    return STATUS_OK;
}

const char *verify_op_words(const struct op *op)
{
    static const char *const words[OP_KINDS] = {"SEND to", "RECV from", "RECV_REDUCE from", "REDUCE", "COPY", "SCALE",
                                                "WAIT",    "FENCE"};
    return words[op->kind];
}

/* ---- starting actions ---- */

static enum status start_alloc(struct world *w, uint32_t *index)
{
    if (w->free_start == NONE) {
        TRY(GROW_IN(&w->memory, w->started, w->start_capacity, w->starts + 1));
        w->started[w->starts].next = NONE;
        w->free_start = (uint32_t)w->starts++;
    }
    *index = w->free_start;
    w->free_start = w->started[*index].next;
    return STATUS_OK;
}

static void start_free(struct world *w, uint32_t index)
{
    w->started[index].next = w->free_start;
    w->free_start = index;
}

static enum status make_ready(struct world *w, uint32_t index)
{
    TRY(GROW_IN(&w->memory, w->ready, w->ready_capacity, w->readies + 1));
    w->ready[w->readies++] = index;
    return STATUS_OK;
}

/* Match a channel's posted receive with its oldest send, if both exist. */
static enum status match(struct world *w, uint32_t route)
{
    struct channel *channel = &w->channel[route];
    const uint32_t send = channel->sends.first, post = channel->post;
    if (send == NONE || post == NONE)
        return STATUS_OK;
    const struct action *sent = &w->started[send].action, *posted = &w->started[post].action;
    if (sent->sequence != posted->sequence)
        return fail(STATUS_INTERNAL, "schedule interpreter: messages between two workers were matched out of order");
    if (sent->op.round != posted->op.round || sent->op.src.chunks != posted->op.dst.chunks) {
        const struct route *r = &w->routes.route[route];
        report(w, sent->op.round != posted->op.round ? FAULT_ROUND : FAULT_SIZE,
               "worker %d sends %u chunks to worker %d in round %u, but the receiver expects %u chunks in round %u "
               "(lane %u)",
               r->src, (unsigned)sent->op.src.chunks, r->dst, (unsigned)sent->op.round, (unsigned)posted->op.dst.chunks,
               (unsigned)posted->op.round, (unsigned)r->lane);
        return STATUS_OK;
    }
    channel->sends.first = w->started[send].next;
    channel->post = NONE;
    w->started[post].partner = send;
    return make_ready(w, post);
}

static enum status start_send(struct world *w, uint32_t route, uint32_t index)
{
    struct started *started = &w->started[index];
    struct channel *channel = &w->channel[route];
    if (started->action.sequence != channel->sends_begun++)
        return fail(STATUS_INTERNAL, "schedule interpreter: sends to one peer started out of order");
    if (channel->sends.first == NONE)
        channel->sends.first = index;
    else
        w->started[channel->sends.last].next = index;
    channel->sends.last = index;
    return match(w, route);
}

static enum status start_post(struct world *w, uint32_t route, uint32_t index)
{
    const struct started *started = &w->started[index];
    const struct action *action = &started->action;
    struct channel *channel = &w->channel[route];
    if (action->sequence != channel->posts_begun++)
        return fail(STATUS_INTERNAL, "schedule interpreter: receives from one peer were posted out of order");
    if (channel->receiving)
        return fail(STATUS_INTERNAL, "schedule interpreter: too many receives from one peer are outstanding");
    channel->receiving = true;
    channel->post = index;
    values_post(w, started);
    return match(w, route);
}

static enum status channel_find(struct world *w, int src, int dst, uint16_t lane, uint32_t *route)
{
    TRY(routes_find(&w->routes, src, dst, lane, route));
    TRY(GROW_IN(&w->memory, w->channel, w->channel_capacity, w->routes.count));
    while (w->channels < w->routes.count)
        w->channel[w->channels++] = (struct channel){.sends = {NONE, NONE}, .post = NONE};
    return STATUS_OK;
}

/* Start the operation stored in w->started[index]. */
static enum status start(struct world *w, int worker, uint32_t index)
{
    struct started *started = &w->started[index];
    const struct action *action = &started->action;
    started->worker = worker;
    started->partner = started->channel = started->next = NONE;
    if (action->kind == ACTION_LOCAL)
        return make_ready(w, index);
    const int peer = action->op.peer;
    const bool sends = action->kind == ACTION_SEND;
    TRY(channel_find(w, sends ? worker : peer, sends ? peer : worker, action->op.lane, &started->channel));
    if (sends)
        return start_send(w, started->channel, index);
    return action->kind == ACTION_POST ? start_post(w, started->channel, index) : make_ready(w, index);
}

/* ---- completion ---- */

static void wake(struct world *w, int worker)
{
    if (!w->is_awake[worker]) {
        w->is_awake[worker] = true;
        w->awake[w->awake_count++] = worker;
    }
}

static enum status complete(struct world *w, uint32_t index)
{
    struct started *started = &w->started[index];
    struct progression *progression = w->progression[started->worker];
    if (progression_finished(progression))
        return fail(STATUS_INTERNAL, "schedule interpreter: a worker finished while one of its ops was still running");
    progression_complete(progression, &started->action);
    wake(w, started->worker);
    start_free(w, index);
    return STATUS_OK;
}

/* Finish a RECV_REDUCE. With many workers, also free the receive buffer to save memory. */
static void drop_arrived(const struct world *w, struct channel *channel)
{
    channel->receiving = false;
    if (w->scope->exact)
        return;
    values_release(&channel->arrived);
    channel->arrived_columns = 0;
}

/* Deliver a message. The data is copied as late as possible, to expose a sender that reuses its buffer too early. */
static enum status complete_message(struct world *w, uint32_t index)
{
    const struct started *post = &w->started[index], *send = &w->started[post->partner];
    struct channel *channel = &w->channel[post->channel];
    const bool reduces = post->action.op.kind == OP_RECV_REDUCE;
    TRY(values_deliver(w, send, post));
    if (!reduces)
        channel->receiving = false;
    TRY(complete(w, post->partner));
    return complete(w, index);
}

static enum status complete_ready(struct world *w, uint32_t index)
{
    const struct started *started = &w->started[index];
    if (started->action.kind == ACTION_POST)
        return complete_message(w, index);
    values_compute(w, started);
    if (started->action.kind == ACTION_REDUCE)
        drop_arrived(w, &w->channel[started->channel]);
    return complete(w, index);
}

/* ---- driving ---- */

/* Return a random bit in trials with random order, and false in all others. */
static bool coin_flip(struct world *w)
{
    if (w->trial->order != RANDOM_ORDER)
        return false;
    if (w->picks++ % 64 == 0)
        w->tosses = rng_u64(w->trial->seed, w->picks / 64);
    return (w->tosses >> (w->picks % 64)) & 1;
}

/* Start the worker's ready operations. To vary the order, a random trial sometimes stops early and sets *more. */
static enum status run_worker(struct world *w, int worker, bool *more)
{
    *more = true;
    do {
        uint32_t index = NONE;
        TRY(start_alloc(w, &index));
        const enum status status = progression_next(w->progression[worker], &w->started[index].action);
        if (status != STATUS_OK) {
            *more = false;
            start_free(w, index);
            return status < 0 ? report_malformed(w, worker, status) : STATUS_OK;
        }
        TRY(start(w, worker, index));
    } while (!coin_flip(w));
    return STATUS_OK;
}

static enum status run_awake(struct world *w)
{
    int kept = 0;
    const int count = w->awake_count;
    for (int i = 0; i < count; i++) {
        const int worker = w->awake[i];
        bool more = false;
        TRY(run_worker(w, worker, &more));
        w->is_awake[worker] = more;
        if (more)
            w->awake[kept++] = worker;
    }
    w->awake_count = kept;
    return STATUS_OK;
}

/* Complete the operations in w->ready. A random trial completes only a random subset of them. */
static enum status complete_wave(struct world *w)
{
    const size_t count = w->readies;
    size_t kept = 0;
    for (size_t i = 0; i < count; i++) {
        if (coin_flip(w))
            w->ready[kept++] = w->ready[i];
        else
            TRY(complete_ready(w, w->ready[w->trial->order == NEWEST_FIRST ? count - 1 - i : i]));
    }
    w->readies = kept;
    return STATUS_OK;
}

static void report_deadlock(struct world *w)
{
    char waiting[2][80] = {"", ""};
    int found = 0;
    for (int r = 0; r < w->shape->workers && found < 2; r++) {
        const struct op *op = progression_oldest(w->progression[r]);
        if (op == nullptr)
            continue;
        (void)snprintf(waiting[found++], sizeof waiting[0], "worker %d is at round %u lane %u, %s %d", r,
                       (unsigned)op->round, (unsigned)op->lane, verify_op_words(op), (int)op->peer);
    }
    report(w, FAULT_DEADLOCK, "%s; %s", waiting[0], found > 1 ? waiting[1] : "all others are done");
}

static enum status drive(struct world *w)
{
    for (int r = 0; r < w->shape->workers; r++)
        wake(w, r);
    while (w->result->fault == FAULT_NONE && (w->awake_count > 0 || w->readies > 0)) {
        TRY(run_awake(w));
        TRY(complete_wave(w));
    }
    for (int r = 0; w->result->fault == FAULT_NONE && r < w->shape->workers; r++)
        if (!progression_finished(w->progression[r]))
            report_deadlock(w);
    return STATUS_OK;
}

/* ---- trials ---- */

static enum status world_create(struct world *w)
{
    const size_t p = (size_t)w->shape->workers;
    w->cells = (size_t)w->scope->columns * (1 + (size_t)w->shape->scratch);
    w->free_start = NONE;
    TRY(NEW_IN(&w->memory, w->progression, p));
    TRY(NEW_IN(&w->memory, w->probe, p));
    TRY(NEW_IN(&w->memory, w->expected, p));
    TRY(NEW_IN(&w->memory, w->awake, p));
    TRY(NEW_IN(&w->memory, w->is_awake, p));
    TRY(values_create(w));
    const uint32_t chunks = w->shape->chunks;
    for (int r = 0; r < w->shape->workers; r++) {
        const struct progression_params params = {
            .count = chunks,
            .segment = w->trial->segment < chunks && w->scope->exact ? w->trial->segment : chunks,
            .window = 1,
            .lookahead = w->trial->lookahead,
            .aliased = w->trial->aliased,
            .disorder = w->trial->order == RANDOM_ORDER ? w->trial->seed * 1000003 + (uint64_t)r : 0};
        TRY(progression_create(w->shape, r, &params, &w->progression[r]));
    }
    return STATUS_OK;
}

static void world_release(struct world *w)
{
    for (int r = 0; w->progression != nullptr && r < w->shape->workers; r++)
        progression_destroy(w->progression[r]);
    for (size_t i = 0; i < w->channels; i++)
        values_release(&w->channel[i].arrived);
    routes_release(&w->routes);
    region_release(&w->memory);
}

/* After a failed trial, look for a root cause to report instead: an unmatched message or a race. */
static enum status name_cause(const struct world *w)
{
    const struct verify_result found = *w->result;
    if (w->malformed || (uint64_t)w->shape->workers * w->shape->rounds > EMITS_MOST)
        return STATUS_OK;
    w->result->fault = FAULT_NONE;
    TRY(verify_matching(w->shape, w->result));
    if (w->result->fault == FAULT_NONE)
        TRY(verify_races(w->shape, w->result));
    if (w->result->fault == FAULT_NONE)
        *w->result = found;
    return STATUS_OK;
}

/* The schedule that a trial tests. `shape` is either the complete allreduce (`whole`) or one of its two phases. */
struct subject {
    const struct shape *shape, *whole;
    const struct scope *scope;
    uint64_t *trees; /* summation-order hashes for comparing trials, one per worker and tracked chunk; may be NULL */
    bool first;      /* true in the first trial, which fills `trees` for later trials to compare with */
};

static enum status run_trial(const struct subject *subject, const struct trial *trial, struct verify_result *result)
{
    enum status status = STATUS_OK;
    struct world w = {
        .shape = subject->shape, .whole = subject->whole, .trial = trial, .scope = subject->scope, .result = result};
    TRY_TO(done, world_create(&w));
    TRY_TO(done, drive(&w));
    if (w.moves && w.scope->sampled) {
        status = fail(STATUS_REFUSED,
                      "%s moves data between chunks, so all chunks must be checked: %d workers with %u chunks exceed "
                      "the verifier's memory limit of %d MiB",
                      w.whole->algorithm->name, w.shape->workers, (unsigned)w.shape->chunks, VERIFY_MEBIBYTES);
        goto done;
    }
    if (result->fault == FAULT_NONE)
        values_check_results(&w);
    if (result->fault == FAULT_NONE && trial->lossy)
        values_check_rounding(&w);
    else if (result->fault == FAULT_NONE && subject->trees != nullptr)
        values_check_trees(&w, subject->trees, subject->first);
    if (result->fault == FAULT_NONE && (subject->first || trial->lossy))
        TRY_TO(done, verify_races(w.shape, result));
    if (result->fault != FAULT_NONE)
        TRY_TO(done, name_cause(&w));
done:
    world_release(&w);
    return status;
}

/* ---- halves ---- */

/* An excerpt lets the verifier run one phase of the schedule `whole` alone. The phase starts at round `first`. */
struct excerpt {
    const struct shape *whole;
    uint32_t first;
};

struct excerpt_sink {
    struct sink sink;
    struct sink *outer;
    uint32_t first;
};

static enum status excerpt_op(struct sink *sink, const struct op *op)
{
    const struct excerpt_sink *excerpt = (const struct excerpt_sink *)sink;
    struct op shifted = *op;
    shifted.round -= excerpt->first;
    if (op->kind == OP_WAIT && op->wait_round < excerpt->first)
        return STATUS_OK; /* Drop this WAIT: it waits for a round before the excerpt begins. */
    shifted.wait_round -= excerpt->first;
    return excerpt->outer->op(excerpt->outer, &shifted);
}

static enum status excerpt_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct excerpt *excerpt = shape->state;
    struct excerpt_sink inner = {
        .sink = {.op = excerpt_op, .round = round + excerpt->first}, .outer = sink, .first = excerpt->first};
    return excerpt->whole->algorithm->emit(excerpt->whole, rank, round + excerpt->first, &inner.sink);
}

static const struct algorithm excerpt_algorithm = {.name = "excerpt", .emit = excerpt_emit};

static enum status verify_half(const struct shape *shape, const struct scope *scope, const struct trial *trial,
                               struct verify_result *result)
{
    const bool reducing = trial->part == REDUCING_HALF;
    struct excerpt excerpt = {.whole = shape, .first = reducing ? 0 : shape->split};
    struct shape half = *shape;
    half.algorithm = &excerpt_algorithm;
    half.rounds = reducing ? shape->split : shape->rounds - shape->split;
    half.state = &excerpt;
    const struct subject subject = {.shape = &half, .whole = shape, .scope = scope};
    return run_trial(&subject, trial, result);
}

/* A lossy wire format adds rounding ops to the schedule. Check that these cause no race, and that all workers still get
 * bitwise identical results. */
static enum status verify_rounding(const struct shape *shape, const struct scope *scope, struct verify_result *result)
{
    struct shape *rounded = nullptr;
    TRY(rounding_shape(shape, ROUNDING_ALL_RANKS, ROUNDING_ELEMENTS, &rounded));
    const struct subject subject = {.shape = rounded, .whole = rounded, .scope = scope};
    const enum status status = run_trial(&subject, &rounding, result);
    shape_destroy(rounded);
    return status;
}

static bool owners_in_range(const struct shape *shape, struct verify_result *result)
{
    for (uint32_t c = 0; c < shape->chunks; c++) {
        const int owner = shape->algorithm->owner(shape, c);
        if (owner < 0 || owner >= shape->workers) {
            verify_report(result, FAULT_OWNER, "owner() assigns chunk %u to worker %d, but there are only %d workers",
                          (unsigned)c, owner, shape->workers);
            return false;
        }
    }
    return true;
}

/* ---- memory limits ---- */

/* Counts the ops of a round. */
struct counter {
    struct sink sink;
    size_t ops;
};

static enum status count_op(struct sink *sink, const struct op *)
{
    ((struct counter *)sink)->ops++;
    return STATUS_OK;
}

/* Estimate the peak memory for unfinished ops from each worker's busiest round. To save time on large schedules,
 * inspect only some workers. */
static enum status estimate_ops(const struct shape *shape, size_t *bytes)
{
    const uint64_t most = EMITS_MOST / ((uint64_t)shape->rounds + 1) + 1;
    const int stride = (int)(((uint64_t)shape->workers + most - 1) / most);
    size_t ops = 0, counted = 0;
    for (int r = 0; r < shape->workers && (counted < FEW_WORKERS || ops < EMITS_MOST); r += stride, counted++) {
        size_t longest = 0;
        for (uint32_t round = 0; round < shape->rounds; round++) {
            struct counter counter = {.sink = {.op = count_op, .round = round}};
            TRY(shape->algorithm->emit(shape, r, round, &counter.sink));
            longest = counter.ops > longest ? counter.ops : longest;
        }
        ops += longest;
    }
    *bytes = ops / counted * (size_t)shape->workers * OP_BYTES + (size_t)shape->workers * WORKER_BYTES;
    return STATUS_OK;
}

static enum status refuse_memory(const struct shape *shape, const char *what, double bytes, size_t most)
{
    return fail(STATUS_REFUSED,
                "cannot verify %s for %d workers: %s need %.0f MiB, but the limit is %zu MiB; try about %d workers",
                shape->algorithm->name, shape->workers, what, bytes / 1048576, most >> 20,
                (int)(shape->workers * sqrt((double)most / bytes)));
}

static enum status scope_create(const struct shape *shape, size_t bytes, struct scope *scope)
{
    const size_t p = (size_t)shape->workers;
    const bool mixing = shape->algorithm->traits & TRAIT_MIXING, exact = shape->workers <= VERIFY_EXACT_WORKERS;
    size_t others = 0;
    *scope = (struct scope){.mixing = mixing,
                            .promised = shape->algorithm->mix != nullptr ? shape : nullptr,
                            .exact = exact,
                            .words = !exact   ? (mixing ? 2 : 0)
                                     : mixing ? p
                                              : (p + 63) / 64,
                            .columns = shape->chunks};
    if (!exact)
        TRY(estimate_ops(shape, &others));
    if (others > bytes)
        return refuse_memory(shape, "the ops in flight", (double)others, bytes);
    const double column =
        (double)p * (1 + (double)shape->scratch) * (double)(sizeof(struct value) + scope->words * sizeof(union member));
    if (column > (double)(bytes - others))
        return refuse_memory(shape, "the vector and scratch planes of one chunk", column, bytes);
    if (column * shape->chunks > (double)(bytes - others)) {
        const double fit = (double)(bytes - others) / column;
        scope->sampled = true;
        scope->columns = fit < VERIFY_SAMPLE ? (uint32_t)fit : VERIFY_SAMPLE;
    }
    TRY(NEW(scope->column, (size_t)shape->chunks + 1));
    for (uint32_t c = 0, n = 0; c < shape->chunks && n < scope->columns; c++) /* Knuth's sampling algorithm S */
        if (!scope->sampled || rng_below(UINT64_C(0x636f6c756d6e73), c, shape->chunks - c) < scope->columns - n)
            scope->column[n++] = c;
    return STATUS_OK;
}

/* ---- entry points ---- */

/* Check that the schedule really has the properties (enum trait) that its algorithm declares. */
static void check_traits(const struct shape *shape, struct verify_result *result)
{
    const char *name = shape->algorithm->name;
    if ((shape->traits & TRAIT_EQUAL_BITS) && !result->equal_bits)
        verify_report(result, FAULT_TRAIT, "%s declares TRAIT_EQUAL_BITS, but workers add in different orders", name);
    if ((shape->traits & TRAIT_SAME_ORDER) && !result->same_order)
        verify_report(result, FAULT_TRAIT, "%s declares TRAIT_SAME_ORDER, but chunks are summed in different orders",
                      name);
    if ((shape->traits & TRAIT_WHOLE_INPUTS) && !result->whole_inputs)
        verify_report(result, FAULT_TRAIT, "%s declares TRAIT_WHOLE_INPUTS, but a partial sum is sent", name);
}

static bool applies(const struct trial *trial, const struct shape *shape, bool in_halves)
{
    return trial->when == ALWAYS || shape->workers <= SMALL || (trial->when == WITHOUT_HALVES && !in_halves);
}

static enum status verify_all(const struct shape *shape, const struct scope *scope, uint64_t *trees,
                              struct verify_result *result)
{
    const bool in_halves = shape_has_halves(shape) && shape->split > 0;
    struct subject subject = {.shape = shape, .whole = shape, .scope = scope, .trees = trees, .first = true};
    for (size_t i = 0; i < countof(trials) && result->fault == FAULT_NONE; i++)
        if (applies(&trials[i], shape, in_halves)) {
            TRY(run_trial(&subject, &trials[i], result));
            subject.first = false;
        }
    if (in_halves && result->fault == FAULT_NONE && owners_in_range(shape, result))
        for (size_t i = 0; i < countof(halves) && result->fault == FAULT_NONE; i++)
            TRY(verify_half(shape, scope, &halves[i], result));
    if (result->fault == FAULT_NONE)
        check_traits(shape, result);
    if (result->fault == FAULT_NONE && shape_rotates(shape))
        TRY(verify_rotation(shape, result));
    if (result->fault == FAULT_NONE && result->equal_bits && shape->workers <= SMALL &&
        shape->algorithm->goal == GOAL_ALLREDUCE)
        TRY(verify_rounding(shape, scope, result));
    return STATUS_OK;
}

enum status verify_shape_within(const struct shape *shape, size_t bytes, struct verify_result *result)
{
    enum status status = STATUS_OK;
    uint64_t *trees = nullptr;
    struct scope scope;
    *result = (struct verify_result){.fault = FAULT_NONE};
    TRY(scope_create(shape, bytes, &scope));
    TRY_TO(done, NEW(trees, (size_t)shape->workers * scope.columns));
    TRY_TO(done, verify_all(shape, &scope, trees, result));
    result->ok = result->fault == FAULT_NONE;
    result->exact = scope.exact;
    result->chunks = scope.columns;
    if (!result->ok)
        result->equal_bits = result->same_order = result->whole_inputs = false;
done:
    free(trees);
    free(scope.column);
    return status;
}

enum status verify_shape(const struct shape *shape, struct verify_result *result)
{
    return verify_shape_within(shape, VERIFY_BYTES, result);
}

static enum status verify_paged(const struct shape *shape, const struct layout *layout, struct verify_result *result)
{
    enum status status = STATUS_OK;
    struct shape *paged = nullptr;
    struct scope scope = {.column = nullptr};
    struct trial trial = rounding;
    trial.nodes = layout;
    TRY(paging_create(shape, layout, 1, &paged));
    TRY_TO(done, scope_create(paged, VERIFY_BYTES, &scope));
    TRY_TO(done, run_trial(&(struct subject){.shape = paged, .whole = paged, .scope = &scope}, &trial, result));
    result->ok = result->fault == FAULT_NONE;
done:
    free(scope.column);
    shape_destroy(paged);
    return status;
}

enum status verify_with_errors(const struct shape *shape, const struct layout *layout, struct verify_result *result)
{
    enum status status = STATUS_OK;
    struct scope scope = {.column = nullptr};
    struct verify_result exact = {.fault = FAULT_NONE};
    struct trial trial = rounding;
    trial.lossy = false;
    TRY_TO(done, scope_create(shape, VERIFY_BYTES, &scope));
    const struct subject subject = {.shape = shape, .whole = shape, .scope = &scope};
    TRY_TO(done, run_trial(&subject, &trial, &exact));
    trial.nodes = layout;
    if (exact.fault == FAULT_NONE)
        TRY_TO(done, run_trial(&subject, &trial, &exact));
    if (exact.fault != FAULT_NONE)
        *result = exact;
done:
    free(scope.column);
    return status;
}

static enum status verify_on_growing_nodes(const struct shape *shape, struct verify_result *result)
{
    struct layout nodes = {.workers = shape->workers};
    TRY(NEW(nodes.node_of, (size_t)shape->workers));
    for (int rank = 0; rank < shape->workers; nodes.nodes++)
        for (int k = 0; k <= nodes.nodes && rank < shape->workers; k++)
            nodes.node_of[rank++] = nodes.nodes;
    const enum status status = verify_paged(shape, &nodes, result);
    layout_release(&nodes);
    return status;
}

enum status verify_pages(const struct shape *shape, const struct layout *layout, struct verify_result *result)
{
    const bool is_allreduce = shape->algorithm->goal == GOAL_ALLREDUCE && (shape->traits & TRAIT_MIXING) == 0;
    if (!result->ok || !result->equal_bits || !is_allreduce || shape->workers > VERIFY_EXACT_WORKERS)
        return STATUS_OK;
    if (layout->nodes > 1)
        return verify_paged(shape, layout, result);
    return shape->workers <= SMALL ? verify_on_growing_nodes(shape, result) : STATUS_OK;
}
