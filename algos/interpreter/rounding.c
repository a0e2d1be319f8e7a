/* rounding.c - inserts the rounding ops that a lossy wire format needs.
 *
 * A pass over a rank's ops tracks whether each chunk is already rounded. Before each SEND of an unrounded chunk, it
 * plans a rounding op. That op is kept if the sender reads the chunk again or returns it as a result.
 */
#include "algos/interpreter/rounding.h"

#include <stdlib.h>

#define NONE UINT32_MAX
#define AT_END UINT32_MAX

/* A planned rounding op. It is emitted before op number `at` of `round`, or after the last op if `at` is AT_END. */
struct insertion {
    uint32_t round, at;
    uint16_t lane;
    bool needed; /* If this is still false after all ops are scanned, the rounding op is dropped. */
    bool fenced; /* Several lanes (streams of ops) access the range, so fences must protect the rounding op. */
    struct range range;
};

struct rounding_state {
    struct algorithm algorithm; /* a copy of inner->algorithm, with emit() replaced by rounding_emit() */
    const struct shape *inner;
    int first_rank;
    struct insertion *insertion;
    size_t *first; /* start of each rank's entries in `insertion`, indexed by `rank - first_rank` */
};

/* The state of one chunk while a worker's ops are scanned. */
struct leaf {
    /* index of the planned rounding op that becomes necessary if this chunk is read again, or NONE */
    uint32_t pending;
    bool rounded;       /* The wire format represents the value exactly. */
    bool final;         /* a complete result */
    bool encoded;       /* ROUNDING_SEGMENTS: this worker has already rounded this chunk once */
    struct range whole; /* ROUNDING_SEGMENTS: the range that was compressed as a unit and contains this chunk */
    uint16_t lane;      /* `lane` of the last op that accesses this chunk */
    bool touched, shared_by_lanes;
};

struct walk {
    struct sink sink;
    const struct shape *shape;
    int rank;
    enum rounding kind;
    bool finding_lanes; /* true during the first scan, which only fills in leaf.lane and leaf.shared_by_lanes */
    struct leaf *leaf;
    uint32_t op;      /* number of the op in its round */
    uint32_t message; /* value of `op` at the start of the current message */
    bool joined;      /* The previous op had OP_MORE. */
    struct region *memory;
    struct insertion *insertion;
    size_t count, capacity;
};

/* ---- leaves ---- */

/* Record that a chunk is read. If the chunk was sent earlier, the sender must round its copy to match the receiver. */
static void use(struct walk *w, struct leaf *leaf)
{
    const uint32_t at = leaf->pending;
    if (at == NONE)
        return;
    struct insertion *insertion = &w->insertion[at];
    struct leaf *first = &w->leaf[range_start(w->shape, &insertion->range)];
    insertion->needed = true;
    for (uint32_t i = 0; i < insertion->range.chunks; i++)
        if (first[i].pending == at) {
            first[i].pending = NONE;
            first[i].rounded = true;
        }
}

static void read_range(struct walk *w, const struct range *range)
{
    struct leaf *leaf = &w->leaf[range_start(w->shape, range)];
    for (uint32_t i = 0; i < range->chunks; i++)
        use(w, &leaf[i]);
}

static void write_range(struct walk *w, const struct range *range, bool rounded, bool final)
{
    struct leaf *leaf = &w->leaf[range_start(w->shape, range)];
    for (uint32_t i = 0; i < range->chunks; i++) {
        leaf[i].pending = NONE;
        leaf[i].rounded = rounded;
        leaf[i].final = final;
        leaf[i].whole = *range;
    }
}

static void copy_range(struct walk *w, const struct op *op)
{
    const struct leaf *from = &w->leaf[range_start(w->shape, &op->src)];
    struct leaf *to = &w->leaf[range_start(w->shape, &op->dst)];
    for (uint32_t i = 0; i < op->dst.chunks && i < op->src.chunks; i++) {
        to[i].pending = NONE;
        to[i].rounded = from[i].rounded;
        to[i].final = from[i].final;
        to[i].whole = op->dst;
    }
}

/* Record that `lane` accesses the range. */
static void touch(struct walk *w, const struct range *range, uint16_t lane)
{
    struct leaf *leaf = &w->leaf[range_start(w->shape, range)];
    for (uint32_t i = 0; i < range->chunks; i++) {
        leaf[i].shared_by_lanes |= leaf[i].touched && leaf[i].lane != lane;
        leaf[i].lane = lane;
        leaf[i].touched = true;
    }
}

/* ---- insertions ---- */

static enum status insert(struct walk *w, struct insertion insertion)
{
    const struct leaf *leaf = &w->leaf[range_start(w->shape, &insertion.range)];
    TRY(GROW_IN(w->memory, w->insertion, w->capacity, w->count + 1));
    for (uint32_t i = 0; i < insertion.range.chunks; i++)
        insertion.fenced |= leaf[i].shared_by_lanes;
    w->insertion[w->count++] = insertion;
    return STATUS_OK;
}

static enum status refuse(const struct walk *w, const struct op *op, const char *why)
{
    return fail(STATUS_REFUSED, "%s: worker %d %s in round %u: use the wire format f16 or bf16",
                w->shape->algorithm->name, w->rank, why, (unsigned)op->round);
}

static bool is_range(const struct range *a, const struct range *b)
{
    return a->chunk == b->chunk && a->chunks == b->chunks && a->buffer == b->buffer;
}

static enum status check_segments(const struct walk *w, const struct op *op, bool fresh)
{
    const struct leaf *leaf = &w->leaf[range_start(w->shape, &op->src)];
    for (uint32_t i = 0; i < op->src.chunks; i++) {
        if (fresh && (leaf[i].rounded || op->src.buffer != BUFFER_VECTOR))
            return refuse(w, op, "sends a scratch range or a partly rounded range");
        if (fresh && leaf[i].encoded)
            return refuse(w, op, "sends a second value of one chunk (error feedback supports only one)");
        if (!fresh && !is_range(&leaf[i].whole, &op->src))
            return refuse(w, op, "compresses one range of chunks but sends a different range");
    }
    return STATUS_OK;
}

/* Plan a rounding op before this SEND, unless its whole range is already rounded. */
static enum status send_range(struct walk *w, const struct op *op)
{
    struct leaf *leaf = &w->leaf[range_start(w->shape, &op->src)];
    const uint32_t index = (uint32_t)w->count;
    bool fresh = false;
    for (uint32_t i = 0; i < op->src.chunks; i++)
        fresh |= !leaf[i].rounded;
    if (w->kind == ROUNDING_SEGMENTS)
        TRY(check_segments(w, op, fresh));
    if (!fresh)
        return STATUS_OK;
    TRY(insert(w, (struct insertion){.round = op->round,
                                     .at = w->message,
                                     .lane = op->lane,
                                     .range = op->src,
                                     .needed = w->kind == ROUNDING_SEGMENTS}));
    for (uint32_t i = 0; i < op->src.chunks; i++) {
        if (w->kind == ROUNDING_ELEMENTS && !leaf[i].rounded)
            leaf[i].pending = index;
        if (w->kind == ROUNDING_SEGMENTS) {
            leaf[i].rounded = leaf[i].encoded = true;
            leaf[i].whole = op->src;
        }
    }
    return STATUS_OK;
}

/* ---- the walk ---- */

static enum status walk_op(struct sink *sink, const struct op *op)
{
    struct walk *w = (struct walk *)sink;
    const bool final = op->flags & OP_FINAL;
    if (!w->joined)
        w->message = w->op;
    w->joined = op->flags & OP_MORE;
    w->op++;
    if ((op_has_src(op) && !range_fits(w->shape, &op->src)) || (op_has_dst(op) && !range_fits(w->shape, &op->dst)))
        return fail(STATUS_FORMAT, "bad-op: worker %d: range out of bounds", w->rank);
    if (w->finding_lanes) {
        if (op_has_src(op))
            touch(w, &op->src, op->lane);
        if (op_has_dst(op))
            touch(w, &op->dst, op->lane);
        return STATUS_OK;
    }
    if (op_has_src(op))
        read_range(w, &op->src);
    if (op->kind == OP_RECV_REDUCE || op->kind == OP_REDUCE || op->kind == OP_SCALE)
        read_range(w, &op->dst);
    if (op->kind == OP_SEND)
        return (op->flags & OP_KEEP_SOURCE) != 0 ? STATUS_OK : send_range(w, op);
    if (op->kind == OP_COPY)
        copy_range(w, op);
    else if (op_has_dst(op))
        write_range(w, &op->dst, op->kind == OP_RECV, final);
    return STATUS_OK;
}

static enum status walk_rounds(struct walk *w, bool finding_lanes)
{
    w->finding_lanes = finding_lanes;
    for (uint32_t round = 0; round < w->shape->rounds; round++) {
        w->sink = (struct sink){.op = walk_op, .round = round};
        w->op = 0;
        w->joined = false;
        TRY(w->shape->algorithm->emit(w->shape, w->rank, round, &w->sink));
    }
    return STATUS_OK;
}

/* After the last round, plan rounding for result chunks that are still exact, so that all workers get equal values. */
static enum status walk_end(struct walk *w)
{
    const uint32_t chunks = w->shape->chunks;
    for (uint32_t c = 0; c < chunks; c++)
        use(w, &w->leaf[c]);
    for (uint32_t c = 0; w->kind == ROUNDING_ELEMENTS && c < chunks; c++) {
        struct range run = {.chunk = c, .buffer = BUFFER_VECTOR};
        while (c < chunks && w->leaf[c].final && !w->leaf[c].rounded && w->leaf[c].lane == w->leaf[run.chunk].lane)
            run.chunks++, c++;
        if (run.chunks == 0)
            continue;
        TRY(insert(w, (struct insertion){.round = w->shape->rounds - 1,
                                         .at = AT_END,
                                         .lane = w->leaf[run.chunk].lane,
                                         .range = run,
                                         .needed = true}));
        c--;
    }
    return STATUS_OK;
}

static enum status walk_rank(struct walk *w, int rank)
{
    const size_t leaves = (size_t)w->shape->chunks * (1 + (size_t)w->shape->scratch);
    w->rank = rank;
    size_t kept = w->count;
    for (size_t i = 0; i < leaves; i++)
        w->leaf[i] = (struct leaf){.pending = NONE};
    if (w->shape->rounds == 0)
        return STATUS_OK;
    if (w->shape->lanes > 1)
        TRY(walk_rounds(w, true));
    TRY(walk_rounds(w, false));
    TRY(walk_end(w));
    for (size_t i = kept; i < w->count; i++)
        if (w->insertion[i].needed)
            w->insertion[kept++] = w->insertion[i];
    w->count = kept;
    return STATUS_OK;
}

/* ---- the shape ---- */

struct emission {
    struct sink sink;
    struct sink *outer;
    const struct shape *shape;
    const struct insertion *next, *end;
    uint32_t op;
};

static enum status emit_fences(const struct emission *e, const struct insertion *insertion)
{
    const struct op fence = {
        .kind = OP_FENCE, .peer = -1, .weight = 1, .lanes = e->shape->lanes, .round = insertion->round};
    return insertion->fenced ? e->outer->op(e->outer, &fence) : STATUS_OK;
}

static enum status emit_insertions(struct emission *e, uint32_t at)
{
    for (; e->next < e->end && e->next->at == at; e->next++) {
        const struct op op = {.kind = OP_SCALE,
                              .flags = OP_ROUND_SOURCE,
                              .lane = e->next->lane,
                              .peer = -1,
                              .dst = e->next->range,
                              .weight = 1,
                              .round = e->next->round};
        TRY(emit_fences(e, e->next));
        TRY(e->outer->op(e->outer, &op));
        TRY(emit_fences(e, e->next));
    }
    return STATUS_OK;
}

static enum status emission_op(struct sink *sink, const struct op *op)
{
    struct emission *e = (struct emission *)sink;
    TRY(emit_insertions(e, e->op++));
    return e->outer->op(e->outer, op);
}

/* Binary search: return the first entry in [begin, end) whose round is at least `round`. */
static const struct insertion *seek(const struct insertion *begin, const struct insertion *end, uint32_t round)
{
    while (begin < end) {
        const struct insertion *middle = begin + (end - begin) / 2;
        if (middle->round < round)
            begin = middle + 1;
        else
            end = middle;
    }
    return begin;
}

static enum status rounding_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct rounding_state *state = shape->state;
    const size_t *first = &state->first[rank - state->first_rank];
    const struct insertion *begin = state->insertion + first[0], *end = state->insertion + first[1];
    struct emission e = {.sink = {.op = emission_op, .round = round, .lane = sink->lane},
                         .outer = sink,
                         .shape = shape,
                         .next = seek(begin, end, round),
                         .end = seek(begin, end, round + 1)};
    TRY(state->inner->algorithm->emit(state->inner, rank, round, &e.sink));
    return emit_insertions(&e, AT_END);
}

static enum status wrap_shape(const struct shape *inner, int rank, enum rounding kind, struct shape *rounded)
{
    enum status status = STATUS_OK;
    const int ranks = rank == ROUNDING_ALL_RANKS ? inner->workers : 1;
    struct walk walk = {.shape = inner, .kind = kind, .memory = &rounded->memory};
    struct rounding_state *state;
    TRY(NEW_IN(&rounded->memory, state, 1));
    *state = (struct rounding_state){
        .algorithm = {.name = inner->algorithm->name, .traits = inner->algorithm->traits, .emit = rounding_emit},
        .inner = inner,
        .first_rank = rank == ROUNDING_ALL_RANKS ? 0 : rank};
    rounded->algorithm = &state->algorithm;
    rounded->state = state;
    TRY(NEW_IN(&rounded->memory, state->first, (size_t)ranks + 1));
    TRY(NEW(walk.leaf, (size_t)inner->chunks * (1 + (size_t)inner->scratch)));
    for (int i = 0; i < ranks && status >= 0; i++) {
        status = walk_rank(&walk, state->first_rank + i);
        state->first[i + 1] = walk.count;
    }
    state->insertion = walk.insertion;
    free(walk.leaf);
    return status;
}

enum status rounding_shape(const struct shape *shape, int rank, enum rounding kind, struct shape **rounded)
{
    /* An empty algorithm, so that cleanup after a failure does not free the state of the original `shape`. */
    static const struct algorithm unset;
    TRY(NEW(*rounded, 1));
    **rounded = *shape;
    (*rounded)->algorithm = &unset;
    (*rounded)->memory = (struct region){};
    (*rounded)->split = 0;
    return shape_keep_if(wrap_shape(shape, rank, kind, *rounded), rounded);
}
