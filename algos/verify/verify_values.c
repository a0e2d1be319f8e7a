/* verify_values.c - the symbolic values of a trial: their arithmetic, and the checks of the results. */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "algos/verify/verify_world.h"
#include "base/rng.h"

constexpr double WEIGHT_TOLERANCE = 1e-12;
constexpr uint64_t PRIME = (UINT64_C(1) << 61) - 1; /* a Mersenne prime: sums are taken modulo it */

/* Allocate `cells` values in `region`. If `region` is NULL, the caller must call values_release(), even on failure. */
static enum status store_create(struct region *region, const struct scope *scope, size_t cells, struct store *store)
{
    TRY(NEW_IN(region, store->value, cells));
    return scope->words > 0 ? NEW_IN(region, store->members, cells * scope->words) : STATUS_OK;
}

void values_release(struct store *store)
{
    free(store->value);
    free(store->members);
    *store = (struct store){};
}

static struct ref ref_of(const struct world *w, const struct store *store, size_t i)
{
    return (struct ref){.value = store->value + i, .members = store->members + i * w->scope->words};
}

/* A range of tracked chunks: scope.column[first] to scope.column[end - 1]. */
struct columns {
    uint32_t first, end;
};

static uint32_t column_from(const struct scope *scope, uint32_t leaf)
{
    uint32_t low = 0, high = scope->columns;
    if (!scope->sampled)
        return leaf;
    while (low < high) {
        const uint32_t middle = low + (high - low) / 2;
        if (scope->column[middle] < leaf)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

/* Return the index of the first chunk that `span` covers. In the verifier, each chunk is one element. */
static uint32_t leaf_of(const struct world *w, const struct span *span)
{
    return (uint32_t)(span->storage == STORAGE_SCRATCH ? span->offset % w->shape->chunks : span->offset);
}

static struct columns columns_of(const struct world *w, const struct span *span)
{
    const uint32_t leaf = leaf_of(w, span);
    return (struct columns){.first = column_from(w->scope, leaf),
                            .end = column_from(w->scope, leaf + (uint32_t)span->count)};
}

/* Return the worker's value of tracked chunk number `column`. `span` selects the buffer: input, vector or scratch. */
static struct ref ref_in(const struct world *w, int worker, const struct span *span, uint32_t column)
{
    if (span->storage == STORAGE_INPUT) {
        const struct ref ref = ref_of(w, &w->input, (size_t)worker);
        ref.value->leaf = w->scope->column[column];
        return ref;
    }
    const size_t plane = span->storage == STORAGE_SCRATCH ? 1 + span->offset / w->shape->chunks : 0;
    return ref_of(w, &w->store, (size_t)worker * w->cells + plane * w->scope->columns + column);
}

static struct ref ref_at(const struct world *w, int worker, uint32_t column)
{
    const struct span vector = {.storage = STORAGE_VECTOR};
    return ref_in(w, worker, &vector, column);
}

/* Return the chunk index of `from` minus the chunk index of `to`, and set w->moves if they differ. If only a sample of
 * the chunks is tracked, always return 0. */
static uint32_t shift_between(struct world *w, const struct span *to, const struct span *from)
{
    const uint32_t shift = leaf_of(w, from) - leaf_of(w, to); /* modulo 2^32 */
    w->moves |= shift != 0;
    return w->scope->sampled ? 0 : shift;
}

static uint64_t mix(uint64_t x)
{
    x = (x ^ (x >> 30)) * UINT64_C(0xbf58476d1ce4e5b9);
    x = (x ^ (x >> 27)) * UINT64_C(0x94d049bb133111eb);
    return x ^ (x >> 31);
}

/* Hash a sum. Like floating-point addition, this is commutative but not associative. */
static uint64_t mix_pair(uint64_t a, uint64_t b)
{
    return mix(a + b + UINT64_C(0x9e3779b97f4a7c15));
}

/* Hash the product of a value and a gossip weight. */
static uint64_t mix_weight(uint64_t hash, double weight)
{
    uint64_t bits;
    memcpy(&bits, &weight, sizeof bits);
    return weight == 1 ? hash : mix(hash ^ bits);
}

/* Add modulo PRIME. Both arguments must be below PRIME. */
static uint64_t add(uint64_t a, uint64_t b)
{
    return a + b >= PRIME ? a + b - PRIME : a + b;
}

static uint64_t random_weight(int worker)
{
    static const uint64_t purpose = UINT64_C(0x766572696679); /* an arbitrary key */
    return rng_below(purpose, (uint64_t)worker, PRIME);
}

static double random_real(int worker)
{
    return 1 + rng_uniform(UINT64_C(0x6d6978696e67), (uint64_t)worker);
}

static void invalidate(const struct world *w, struct ref ref)
{
    *ref.value = (struct value){.known = false};
    for (size_t i = 0; i < w->scope->words; i++)
        ref.members[i] = w->scope->mixing ? (union member){.weight = 0} : (union member){.bits = 0};
}

static void copy(const struct world *w, struct ref to, struct ref from, const struct op *op)
{
    *to.value = *from.value;
    to.value->round = op->round;
    const bool weighted = w->scope->mixing && op->kind == OP_SCALE && op->weight != 1;
    if (weighted) {
        to.value->hash = mix_weight(to.value->hash, op->weight);
        to.value->rounded = false;
    }
    for (size_t i = 0; i < w->scope->words; i++) {
        to.members[i] = from.members[i];
        if (weighted)
            to.members[i].weight *= op->weight;
    }
}

/* Simulate rounding to a lossy format by changing the value's hash. A second rounding changes nothing. */
static void round_value(const struct world *w, struct value *value)
{
    if (w->trial->lossy && !value->rounded)
        value->hash = mix(value->hash ^ UINT64_C(0x51afd7ed558ccd51));
    value->rounded = true;
}

/* Simulate encoding in pages, and decoding. This changes every value, even one that has been decoded before. */
static void encode_value(struct world *w, int worker, struct value *value, const struct op *op)
{
    if (value->rounded)
        report(w, FAULT_ROUNDING, "worker %d chunk %u: a decoded value is encoded in pages again (round %u)", worker,
               (unsigned)value->leaf, (unsigned)op->round);
    value->hash = mix(value->hash ^ UINT64_C(0x7061676573));
    value->rounded = true;
}

/* `value` is a copy of what the sender has. Turn it into what the receiver gets. */
static void send_pages(struct world *w, const struct started *send, const struct op *receive, struct value *value)
{
    const struct op *op = &send->action.op;
    const bool is_encoded = (op->coding & CODING_BYTES) != 0, forwards = (op->coding & CODING_KEEPS) != 0;
    const bool leaves_node = w->trial->nodes->node_of[send->worker] != w->trial->nodes->node_of[op->peer];
    const char *fault = nullptr;
    if (is_encoded != ((receive->coding & CODING_BYTES) != 0))
        fault = "only one end of a message expects pages";
    else if (forwards && !value->has_bytes)
        fault = "it forwards pages that it has not kept";
    else if (leaves_node && !is_encoded && !w->scope->mixing)
        fault = "it sends f32 to another node in place of pages";
    if (fault != nullptr)
        report(w, FAULT_ROUNDING, "worker %d chunk %u: %s (round %u)", send->worker, (unsigned)value->leaf, fault,
               (unsigned)op->round);
    if (is_encoded && !forwards)
        encode_value(w, send->worker, value, op);
    value->has_bytes = is_encoded && (receive->coding & CODING_KEEPS) != 0;
}

/* Apply a local op's coding to the value that it has written. In gossip, an error is a random sum of the inputs. */
static void compute_pages(struct world *w, int worker, const struct op *op, struct ref ref)
{
    struct value *value = ref.value;
    const bool keeps = (op->coding & CODING_KEEPS) != 0;
    if (op->kind == OP_SCALE && keeps) {
        encode_value(w, worker, value, op);
        value->has_bytes = true;
        for (size_t i = 0; w->scope->mixing && i < w->scope->words; i++)
            ref.members[i].weight += rng_uniform(value->hash, i) - 0.5;
    }
    if (op->kind == OP_COPY && !keeps)
        value->has_bytes = false;
}

static bool is_complete(const struct world *w, const struct value *value)
{
    return value->count == (uint32_t)w->shape->workers && (w->scope->exact || value->sum == w->total);
}

/* Return the first worker whose contribution is missing. Return -1 if only a checksum of the contributors is known. */
static int first_missing(const struct world *w, struct ref ref)
{
    for (int i = 0; w->scope->exact && i < w->shape->workers; i++)
        if (!((ref.members[i / 64].bits >> (i % 64)) & 1))
            return i;
    return -1;
}

/* The first worker that contributes to both values, or -1. */
static int first_common(const struct world *w, struct ref a, struct ref b)
{
    for (size_t i = 0; i < w->scope->words; i++) {
        const uint64_t common = a.members[i].bits & b.members[i].bits;
        if (common != 0)
            return (int)i * 64 + __builtin_ctzll(common);
    }
    return -1;
}

/* Report a fault if `op` reads a chunk that was never written. Skip the check when testing the allgather alone, because
 * most chunks are then unwritten on purpose. */
static void check_known(struct world *w, int worker, const struct span *span, uint32_t column, const struct op *op)
{
    if (span->storage == STORAGE_INPUT || w->trial->part == SPREADING_HALF ||
        ref_in(w, worker, span, column).value->known)
        return;
    const bool scratch = span->storage == STORAGE_SCRATCH;
    report(w, scratch ? FAULT_SCRATCH : FAULT_MISSING, "worker %d reads %s chunk %u before it is written (round %u)",
           worker, scratch ? "scratch" : "vector", (unsigned)w->scope->column[column], (unsigned)op->round);
}

static void check_weight(struct world *w, int worker, const struct op *op)
{
    const double weight = op->weight != 1 ? op->weight : op_dst_weight(op);
    if (!w->scope->mixing && weight != 1)
        report(w, FAULT_WEIGHTS,
               "worker %d round %u: an op has weight %.6f, but an allreduce needs weight 1: "
               "let emit_op() of algos/algorithms/message.h set it",
               worker, (unsigned)op->round, weight);
    if (w->scope->mixing && (op->flags & OP_FINAL))
        report(w, FAULT_BAD_OP, "worker %d round %u: OP_FINAL is not allowed in a gossip step", worker,
               (unsigned)op->round);
}

/* Merge the contributor sets of `a` and `b` into `to`. Report a fault if an operand was marked OP_FINAL too early. */
static void combine_sets(struct world *w, int worker, uint32_t leaf, struct ref to, struct ref a, struct ref b,
                         const struct op *op)
{
    const bool final = op->flags & OP_FINAL;
    const unsigned round = op->round;
    if ((a.value->final && !is_complete(w, a.value)) || (b.value->final && !is_complete(w, b.value)))
        report(w, FAULT_FINALISED_EARLY, "worker %d chunk %u: a contribution is added after FINAL (round %u)", worker,
               (unsigned)leaf, round);
    if (final && (a.value->final || b.value->final))
        report(w, FAULT_FINALISED_TWICE, "worker %d chunk %u passes OP_FINAL twice (round %u)", worker, (unsigned)leaf,
               round);
    const int doubled = w->scope->exact ? first_common(w, a, b) : -1;
    if (doubled >= 0)
        report(w, FAULT_DOUBLED, "worker %d chunk %u contains the input of worker %d twice (round %u)", worker,
               (unsigned)leaf, doubled, round);
    else if (a.value->count + b.value->count > (uint32_t)w->shape->workers)
        report(w, FAULT_DOUBLED, "worker %d chunk %u has more contributions than there are workers (round %u)", worker,
               (unsigned)leaf, round);
    for (size_t i = 0; i < w->scope->words; i++)
        to.members[i].bits = a.members[i].bits | b.members[i].bits;
}

/* to = dst_weight * a + weight * b. `leaf` is used only in error messages. */
static void combine(struct world *w, int worker, uint32_t leaf, struct ref to, struct ref a, struct ref b,
                    const struct op *op)
{
    const struct value made = {
        .hash = mix_pair(mix_weight(a.value->hash, op_dst_weight(op)), mix_weight(b.value->hash, op->weight)),
        .sum = add(a.value->sum, b.value->sum),
        .round = op->round,
        .leaf = a.value->leaf,
        .count = a.value->count + b.value->count,
        .known = a.value->known && b.value->known,
        .final = op->flags & OP_FINAL};
    if (made.known && a.value->leaf != b.value->leaf)
        report(w, FAULT_MISSING, "worker %d adds data of different chunks, %u and %u (round %u)", worker,
               (unsigned)b.value->leaf, (unsigned)a.value->leaf, (unsigned)op->round);
    for (size_t i = 0; w->scope->mixing && i < w->scope->words; i++)
        to.members[i].weight = op_dst_weight(op) * a.members[i].weight + op->weight * b.members[i].weight;
    if (!w->scope->mixing)
        combine_sets(w, worker, leaf, to, a, b, op);
    *to.value = made;
}

/* Set `ref` to the worker's input for chunk `leaf`. */
static void contribute(const struct world *w, struct ref ref, int worker, uint32_t leaf)
{
    invalidate(w, ref);
    *ref.value = (struct value){
        .hash = mix((uint64_t)worker + 1), .sum = random_weight(worker), .leaf = leaf, .count = 1, .known = true};
    if (w->scope->mixing && w->scope->exact) {
        ref.members[worker].weight = 1;
    } else if (w->scope->mixing) {
        ref.members[0].weight = 1;
        ref.members[1].weight = random_real(worker);
    } else if (w->scope->exact) {
        ref.members[worker / 64].bits |= (uint64_t)1 << (worker % 64);
    }
}

/* Set `ref` to the sum over all workers. A chunk's owner holds this value when the allgather starts. */
static void make_complete(const struct world *w, struct ref ref, uint32_t leaf)
{
    const int p = w->shape->workers;
    *ref.value =
        (struct value){.hash = 1, .sum = w->total, .leaf = leaf, .count = (uint32_t)p, .known = true, .final = true};
    for (int i = 0; w->scope->exact && i < p; i++)
        ref.members[i / 64].bits |= (uint64_t)1 << (i % 64);
}

enum status values_create(struct world *w)
{
    const size_t p = (size_t)w->shape->workers;
    TRY(store_create(&w->memory, w->scope, p * w->cells, &w->store));
    TRY(store_create(&w->memory, w->scope, p, &w->input));
    const bool spreading = w->trial->part == SPREADING_HALF;
    for (int r = 0; r < w->shape->workers; r++) {
        contribute(w, ref_of(w, &w->input, (size_t)r), r, 0);
        w->total = add(w->total, random_weight(r));
    }
    for (uint32_t k = 0; k < w->scope->columns; k++) {
        const uint32_t leaf = w->scope->column[k];
        if (spreading)
            make_complete(w, ref_at(w, w->whole->algorithm->owner(w->whole, leaf), k), leaf);
        for (int r = 0; !spreading && w->trial->aliased && r < w->shape->workers; r++) {
            copy(w, ref_at(w, r, k), ref_of(w, &w->input, (size_t)r), &(struct op){.weight = 1});
            ref_at(w, r, k).value->leaf = leaf;
        }
    }
    return STATUS_OK;
}

void values_post(const struct world *w, const struct started *started)
{
    const struct action *action = &started->action;
    const struct columns columns = columns_of(w, &action->dst);
    for (uint32_t k = columns.first; action->op.kind == OP_RECV && k < columns.end; k++)
        invalidate(w, ref_in(w, started->worker, &action->dst, k));
}

/* Grow the channel's receive buffer to hold `columns` values. */
static enum status make_arrived(const struct world *w, struct channel *channel, uint32_t columns)
{
    if (columns <= channel->arrived_columns)
        return STATUS_OK;
    values_release(&channel->arrived);
    channel->arrived_columns = 0;
    TRY(store_create(nullptr, w->scope, columns, &channel->arrived));
    channel->arrived_columns = columns;
    return STATUS_OK;
}

enum status values_deliver(struct world *w, const struct started *send, const struct started *post)
{
    const struct span *to = &post->action.dst, *from = &send->action.src;
    struct channel *channel = &w->channel[post->channel];
    const bool reduces = post->action.op.kind == OP_RECV_REDUCE;
    const struct columns columns = columns_of(w, to);
    const uint32_t shift = shift_between(w, to, from);
    if (reduces)
        TRY(make_arrived(w, channel, columns.end - columns.first));
    for (uint32_t k = columns.first; k < columns.end; k++) {
        const uint32_t sent = k + shift;
        check_known(w, send->worker, from, sent, &send->action.op);
        const struct ref source = ref_in(w, send->worker, from, sent);
        const struct ref target =
            reduces ? ref_of(w, &channel->arrived, k - columns.first) : ref_in(w, post->worker, to, k);
        w->sent_partial |= source.value->count > 1 && !source.value->final;
        copy(w, target, source, &post->action.op);
        if (w->trial->nodes != nullptr)
            send_pages(w, send, &post->action.op, target.value);
        else
            round_value(w, target.value);
    }
    return STATUS_OK;
}

void values_compute(struct world *w, const struct started *started)
{
    const struct action *a = &started->action;
    const int worker = started->worker;
    const struct columns columns = columns_of(w, &a->dst);
    const bool has_src = op_has_src(&a->op);
    const uint32_t shift = has_src ? shift_between(w, &a->dst, &a->src) : 0;
    check_weight(w, worker, &a->op);
    if (a->op.kind != OP_COPY && shape_only_copies(w->whole))
        report(w, FAULT_BAD_OP, "worker %d round %u: a broadcast or allgather must not do arithmetic", worker,
               (unsigned)a->op.round);
    for (uint32_t k = columns.first; k < columns.end; k++) {
        const struct ref to = ref_in(w, worker, &a->dst, k), operand = ref_in(w, worker, &a->operand, k);
        const uint32_t source = k + shift, leaf = w->scope->column[k];
        if (a->op.kind != OP_COPY)
            check_known(w, worker, &a->operand, k, &a->op);
        if (has_src)
            check_known(w, worker, &a->src, source, &a->op);
        if (a->op.kind == OP_RECV_REDUCE)
            combine(w, worker, leaf, to, operand, ref_of(w, &w->channel[started->channel].arrived, k - columns.first),
                    &a->op);
        else if (a->op.kind == OP_REDUCE)
            combine(w, worker, leaf, to, operand, ref_in(w, worker, &a->src, source), &a->op);
        else if (a->op.kind == OP_COPY)
            copy(w, to, ref_in(w, worker, &a->src, source), &a->op);
        else
            copy(w, to, operand, &a->op); /* SCALE */
        if (w->trial->nodes != nullptr)
            compute_pages(w, worker, &a->op, to);
        else if (a->op.flags & OP_ROUND_SOURCE)
            round_value(w, to.value);
    }
}

/* ---- checking results ---- */

static void check_half(struct world *w, int worker, uint32_t leaf, struct ref ref)
{
    const char *rounds = w->trial->part == REDUCING_HALF ? "the reduce-scatter" : "the allgather";
    if (ref.value->known && ref.value->leaf != leaf)
        report(w, FAULT_OWNER, "worker %d chunk %u holds the data of chunk %u", worker, (unsigned)leaf,
               (unsigned)ref.value->leaf);
    if (!is_complete(w, ref.value) && w->scope->exact)
        report(w, FAULT_OWNER, "worker %d chunk %u lacks the input of worker %d after %s rounds", worker,
               (unsigned)leaf, first_missing(w, ref), rounds);
    else if (!is_complete(w, ref.value))
        report(w, FAULT_OWNER, "worker %d chunk %u is not complete after %s rounds", worker, (unsigned)leaf, rounds);
}

static void check_leaf(struct world *w, int worker, uint32_t leaf, struct ref ref)
{
    const unsigned round = ref.value->round;
    if (ref.value->known && ref.value->leaf != leaf)
        report(w, FAULT_MISSING, "worker %d chunk %u holds the data of chunk %u (round %u)", worker, (unsigned)leaf,
               (unsigned)ref.value->leaf, round);
    if (!is_complete(w, ref.value) && w->scope->exact)
        report(w, FAULT_MISSING, "worker %d chunk %u lacks the input of worker %d (round %u)", worker, (unsigned)leaf,
               first_missing(w, ref), round);
    else if (!is_complete(w, ref.value))
        report(w, FAULT_MISSING,
               "worker %d chunk %u holds %u contributions, but needs exactly one from each of %d workers (round %u)",
               worker, (unsigned)leaf, (unsigned)ref.value->count, w->shape->workers, round);
    if (w->shape->workers > 1 && !ref.value->final)
        report(w, FAULT_NOT_FINALISED,
               "worker %d chunk %u never passes OP_FINAL, which the addition that completes a sum needs (round %u)",
               worker, (unsigned)leaf, round);
}

/* Check that the mixing matrix of tracked chunk k is doubly stochastic. */
static void check_matrix(struct world *w, uint32_t k)
{
    const int p = w->shape->workers;
    for (int i = 0; i < p; i++) {
        double row = 0, column = 0;
        for (int j = 0; j < p; j++) {
            row += ref_at(w, i, k).members[j].weight;
            column += ref_at(w, j, k).members[i].weight;
        }
        if (!(fabs(row - 1) <= WEIGHT_TOLERANCE))
            report(w, FAULT_WEIGHTS, "row %d of the mixing matrix sums to %.12f instead of 1 (chunk %u)", i, row,
                   (unsigned)w->scope->column[k]);
        if (!(fabs(column - 1) <= WEIGHT_TOLERANCE))
            report(w, FAULT_WEIGHTS, "column %d of the mixing matrix sums to %.12f instead of 1 (chunk %u)", i, column,
                   (unsigned)w->scope->column[k]);
    }
}

/* Check that the gossip matrix is doubly stochastic, without storing it. Rows are summed directly. Columns are checked
 * with a random vector: if each column sums to one, mixing preserves that vector's sum. */
static void check_product(struct world *w, uint32_t k)
{
    double before = 0, after = 0;
    for (int r = 0; r < w->shape->workers; r++) {
        const double row = ref_at(w, r, k).members[0].weight;
        before += random_real(r);
        after += ref_at(w, r, k).members[1].weight;
        if (!(fabs(row - 1) <= WEIGHT_TOLERANCE))
            report(w, FAULT_WEIGHTS, "row %d of the mixing matrix sums to %.12f instead of 1 (chunk %u)", r, row,
                   (unsigned)w->scope->column[k]);
    }
    if (!(fabs(after - before) <= WEIGHT_TOLERANCE * before))
        report(w, FAULT_WEIGHTS, "a column of the mixing matrix does not sum to one (chunk %u)",
               (unsigned)w->scope->column[k]);
}

/* Compare the weights in tracked chunk k with the matrix that the algorithm promises. Small teams compare each column.
 * Large teams compare the row sums and the product with a random vector. */
static void check_promise(struct world *w, uint32_t k)
{
    const struct shape *shape = w->scope->promised;
    for (size_t j = 0; j < w->scope->words; j++) {
        for (int r = 0; r < shape->workers; r++)
            w->probe[r] = ref_of(w, &w->input, (size_t)r).members[j].weight;
        shape->algorithm->mix(shape, w->probe, w->expected);
        for (int r = 0; r < shape->workers; r++) {
            const double found = ref_at(w, r, k).members[j].weight;
            if (fabs(found - w->expected[r]) <= WEIGHT_TOLERANCE * (1 + w->expected[r]))
                continue;
            if (w->scope->exact)
                report(w, FAULT_WEIGHTS, "worker %d chunk %u holds worker %zu with weight %.12g instead of %.12g", r,
                       (unsigned)w->scope->column[k], j, found, w->expected[r]);
            else
                report(w, FAULT_WEIGHTS, "worker %d chunk %u does not match its row of the mixing matrix", r,
                       (unsigned)w->scope->column[k]);
        }
    }
}

static void check_sum_stays(struct world *w, uint32_t k)
{
    for (int j = 0; j < w->shape->workers; j++) {
        double sum = 0;
        for (int r = 0; r < w->shape->workers; r++)
            sum += ref_at(w, r, k).members[j].weight;
        if (!(fabs(sum - 1) <= WEIGHT_TOLERANCE))
            report(w, FAULT_ROUNDING, "chunk %u: the rounding of pages changes the workers' mean",
                   (unsigned)w->scope->column[k]);
    }
}

static void check_mixed(struct world *w, uint32_t k)
{
    for (int r = 0; r < w->shape->workers; r++)
        if (ref_at(w, r, k).value->leaf != w->scope->column[k])
            report(w, FAULT_MISSING, "worker %d chunk %u holds the data of another chunk", r,
                   (unsigned)w->scope->column[k]);
    if (w->trial->nodes != nullptr)
        check_sum_stays(w, k);
    else if (w->scope->promised != nullptr)
        check_promise(w, k);
    else if (w->scope->exact)
        check_matrix(w, k);
    else
        check_product(w, k);
}

/* Check that all workers hold the unchanged input of `source` in tracked chunk k. */
static void check_copied(struct world *w, uint32_t k, int source)
{
    const uint32_t leaf = w->scope->column[k];
    for (int r = 0; r < w->shape->workers; r++) {
        const struct ref ref = ref_at(w, r, k);
        const bool from_source = w->scope->exact ? (ref.members[source / 64].bits >> (source % 64)) & 1
                                                 : ref.value->sum == random_weight(source);
        if (!ref.value->known || ref.value->leaf != leaf || ref.value->count != 1 || !from_source)
            report(w, FAULT_MISSING, "worker %d chunk %u is not a copy of that chunk of worker %d (round %u)", r,
                   (unsigned)leaf, source, (unsigned)ref.value->round);
    }
}

void values_check_results(struct world *w)
{
    for (uint32_t k = 0; k < w->scope->columns; k++) {
        const uint32_t leaf = w->scope->column[k];
        if (w->trial->part == REDUCING_HALF) {
            const int owner = w->whole->algorithm->owner(w->whole, leaf);
            check_half(w, owner, leaf, ref_at(w, owner, k));
        } else if (shape_only_copies(w->whole)) {
            check_copied(w, k, w->whole->algorithm->goal == GOAL_BROADCAST ? w->whole->root : (int)leaf);
        } else if (w->whole->algorithm->goal == GOAL_REDUCE_SCATTER) {
            check_leaf(w, (int)leaf, leaf, ref_at(w, (int)leaf, k));
        } else if (w->scope->mixing) {
            check_mixed(w, k);
        } else {
            for (int r = 0; r < w->shape->workers; r++)
                (w->trial->part == WHOLE ? check_leaf : check_half)(w, r, leaf, ref_at(w, r, k));
        }
    }
}

/* Report a race if the order of additions differs between trials. Also record whether all workers and all chunks use
 * the same order. */
void values_check_trees(struct world *w, uint64_t *trees, bool first)
{
    struct verify_result *result = w->result;
    result->equal_bits = result->same_order = true;
    if (first)
        result->whole_inputs = !w->sent_partial;
    for (int r = 0; r < w->shape->workers; r++)
        for (uint32_t k = 0; k < w->scope->columns; k++) {
            uint64_t *kept = &trees[(size_t)r * w->scope->columns + k];
            const uint64_t tree = ref_at(w, r, k).value->hash;
            if (first)
                *kept = tree;
            if (*kept != tree)
                report(w, FAULT_RACE, "worker %d chunk %u: the order of its additions depends on timing", r,
                       (unsigned)w->scope->column[k]);
            result->equal_bits &= tree == trees[k];
            result->same_order &= tree == trees[0];
        }
}

/* Check that all workers end with equal bits despite a lossy wire format. */
void values_check_rounding(struct world *w)
{
    for (int r = 1; r < w->shape->workers; r++)
        for (uint32_t k = 0; k < w->scope->columns; k++)
            if (ref_at(w, r, k).value->hash != ref_at(w, 0, k).value->hash)
                report(w, FAULT_ROUNDING, "worker %d chunk %u: differs from worker 0 with a lossy wire format", r,
                       (unsigned)w->scope->column[k]);
}
