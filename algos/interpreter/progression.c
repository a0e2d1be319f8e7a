/* progression.c - decides which segments of a schedule may start. "Rule N" refers to schedule.h.
 *
 * Ops are loaded round by round and stay "live" in a slot until they complete. When an op is loaded, the earlier live
 * ops that conflict with it become its dependencies. A segment may start once all overlapping segments of its
 * dependencies are complete. One channel per (peer, lane) numbers the segments to keep messages in order.
 *
 * An "activity" is a task that this file schedules. Each op has an activity that starts its segments. A RECV_REDUCE has
 * a second activity that reduces them. A blocked activity sleeps until an event wakes it. The oldest ready activity
 * runs first.
 */
#include "algos/interpreter/progression.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "algos/interpreter/lane_order.h"
#include "base/rng.h"

#define NONE UINT32_MAX
constexpr int INDEX_FROM =
    24; /* With up to this many pending ops, a linear search is faster than using struct index. */
constexpr int INDEX_MOST = 4096; /* maximum number of index bins */
constexpr int FREE_SERIAL = 0;   /* marks a free slot */

/* A range of elements. Offsets count as if scratch memory directly followed the vector. */
struct interval {
    size_t offset, count;
};

/* A range of chunks, numbered as by range_start(). */
struct leaves {
    uint32_t first, count;
};

struct dependency {
    uint32_t slot;
    uint64_t serial; /* detects that the slot was reused for another op */
};

enum activity { REDUCING, BEGINNING, ACTIVITIES }; /* An op reduces received segments before it starts new ones. */
/* An op is WAITING if a conflicting op blocks it. It is PARKED while it waits for its turn or for a transfer. */
enum state { PARKED, READY, WAITING };
enum access { READS, WRITES, ACCESSES };

/* Marks for 64 consecutive segments of an op. Segment k has bit k % 64, which is cleared when `done` passes it. */
struct marks {
    uint64_t complete, arrived;
};
#define WIDE_MARKS (PROGRESSION_WINDOW_MOST / 64)

struct live {
    struct op op;
    uint64_t serial;   /* increases with every loaded op; progression_restart() does not reset it */
    uint64_t position; /* round and index within the round; see lane_order.h */
    size_t elements;
    uint32_t segments;
    struct span src, dst, operand;    /* ranges of the whole op, not of one segment */
    struct interval hazard[ACCESSES]; /* elements read and written; may be empty */
    uint32_t channel;                 /* sends and receives only: index into progression.channel */
    uint32_t follower;                /* next op in the same channel and direction, or NONE */
    uint64_t sequence;                /* sequence number of the first segment */
    bool joined;                      /* continues the previous op's message */
    bool implicit;                    /* an input-to-output copy that the algorithm did not emit */
    uint8_t state[ACTIVITIES];        /* enum state */
    uint32_t clock;                   /* vector clock that orders this op after WAITs and FENCEs (lane_order.h) */
    uint32_t begun;                   /* number of segments started or posted */
    uint32_t reducing;                /* RECV_REDUCE: reductions started */
    uint32_t done;                    /* All segments below this number are complete. */
    struct marks marks;               /* unused with a wide window */
    uint32_t next, previous;          /* links in the list of live ops */
    uint32_t waiter;                  /* head of the list of activities that wait for this op */
    uint32_t next_waiter[ACTIVITIES];
    struct dependency *dependencies;
    size_t dependency_count, dependency_capacity;
    struct leaves leaves[ACCESSES]; /* chunks that the op reads and writes; valid only while the op is indexed */
    uint32_t index_next[ACCESSES], index_previous[ACCESSES];
};

struct channel {
    bool used;
    int32_t peer;
    uint16_t lane;
    uint32_t run;              /* copy of progression.run, to detect stale counters after a restart */
    uint32_t sender, receiver; /* slots of the most recently loaded send and receive */
    uint32_t window_waiter;    /* the op that is blocked by the limit on posted receives, or NONE */
    uint64_t send_assigned, send_begun;
    uint64_t recv_assigned, recv_begun, recv_done;
};

/* An index that finds the pending ops that access a chunk. Ops are binned by their first chunk, newest op first. Each
 * bin covers `width` chunks. Ops that span more than `width` chunks share one extra bin. */
struct index {
    uint32_t *head[ACCESSES]; /* first op of each bin; NULL until the index is built */
    uint32_t bins, width;
};

struct progression {
    struct sink sink;
    const struct shape *shape;
    int rank;
    struct progression_params params;
    size_t leaf_grains, leaf_rest; /* quotient and remainder of grains / chunks (rule 4) */
    size_t plane;                  /* elements from one scratch plane to the next: whole grains */

    uint32_t round; /* next round to load */
    uint32_t position;
    bool tail_loaded; /* The final input-to-output copies, for chunks that no op wrote, have been queued. */
    bool is_checked;  /* An earlier run has loaded all ops, and emit() is pure. */
    uint32_t run;
    uint64_t serial;
    uint64_t picks; /* random numbers drawn so far */

    struct live *slot;
    size_t slots, slot_capacity;
    uint32_t first, last, free; /* head and tail of the list of pending ops; head of the list of free slots */
    uint32_t alive;
    struct marks *wide; /* WIDE_MARKS for each slot, if the window exceeds PROGRESSION_OUTSTANDING */
    size_t wide_capacity;

    uint32_t *ready; /* min-heap of runnable tasks, oldest first; a plain array if params.disorder is set */
    size_t readies, ready_capacity;

    struct channel *channel; /* hash table with open addressing; its size `channels` is a power of two */
    size_t channels, channels_used;
    struct index index;
    struct lane_order order;

    uint64_t *written;    /* bit mask of the output chunks written so far; NULL for an in-place collective */
    struct op previous;   /* the latest SEND or receiving op; kept to detect messages that span several ops */
    bool previous_counts; /* The current message already has at least one element. */

    struct flaw flaw; /* It describes the malformed op that ended the run, if there was one. */
};

/* ---- written chunks (rule 5) ---- */

static bool is_written(const struct progression *p, uint32_t leaf)
{
    return (p->written[leaf / 64] >> (leaf % 64)) & 1;
}

static void mark_written(struct progression *p, const struct range *range)
{
    if (p->written == nullptr || range->buffer != BUFFER_VECTOR)
        return;
    for (uint32_t c = range->chunk; c < range->chunk + range->chunks; c++)
        p->written[c / 64] |= (uint64_t)1 << (c % 64);
}

static uint32_t written_leaves(const struct progression *p, const struct range *range)
{
    uint32_t n = 0;
    for (uint32_t c = range->chunk; c < range->chunk + range->chunks; c++)
        n += is_written(p, c);
    return n;
}

/* ---- ranges and spans ---- */

/* Like partition_offset(), but with a precomputed quotient and remainder. */
static size_t leaf_offset(const struct progression *p, uint32_t leaf)
{
    const size_t grains = leaf * p->leaf_grains + (leaf < p->leaf_rest ? leaf : p->leaf_rest);
    const size_t offset = grains * shape_grain(p->shape);
    return offset < p->params.count ? offset : p->params.count;
}

static struct span span_of(const struct progression *p, const struct range *range, enum storage vector_storage)
{
    const bool scratch = range->buffer == BUFFER_SCRATCH;
    const uint32_t plane = scratch ? range->chunk / p->shape->chunks : 0;
    const uint32_t leaf = range->chunk - plane * p->shape->chunks;
    const size_t begin = leaf_offset(p, leaf), end = leaf_offset(p, leaf + range->chunks);
    return (struct span){.storage = scratch ? STORAGE_SCRATCH : vector_storage,
                         .offset = begin + plane * p->plane,
                         .count = end - begin};
}

static struct interval interval_of(const struct progression *p, const struct span *span)
{
    const size_t base = span->storage == STORAGE_SCRATCH ? p->params.count : 0;
    return (struct interval){.offset = base + span->offset, .count = span->count};
}

static struct span span_part(const struct span *span, size_t begin, size_t count)
{
    return (struct span){.storage = span->storage, .offset = span->offset + begin, .count = count};
}

/* ---- checks ---- */

static int job_rank_of(const struct progression *p, int worker)
{
    return p->params.job_ranks != nullptr ? p->params.job_ranks[worker] : worker;
}

static enum status malformed(struct progression *p, const struct op *op, enum flaw_kind kind, const char *why)
{
    static const char *const names[] = {
        [FLAW_BAD_OP] = "bad-op", [FLAW_SCRATCH] = "scratch", [FLAW_WAIT] = "wait-in-future"};
    p->flaw = (struct flaw){.kind = kind, .round = (unsigned)op->round, .lane = (unsigned)op->lane, .why = why};
    return fail(STATUS_FORMAT, "%s: worker %d round %u lane %u: %s", names[kind], job_rank_of(p, p->rank),
                p->flaw.round, p->flaw.lane, why);
}

struct flaw progression_flaw(const struct progression *p)
{
    return p->flaw;
}

/* True if the ranges partly overlap. This is forbidden for src and dst, because an op's segments run in any order. */
static bool half_overlap(const struct range *a, const struct range *b)
{
    return a->buffer == b->buffer && a->chunk != b->chunk && a->chunk < b->chunk + b->chunks &&
           b->chunk < a->chunk + a->chunks;
}

static bool continues(const struct op *before, const struct op *op)
{
    return before->kind == op->kind && before->peer == op->peer && before->lane == op->lane &&
           before->round == op->round;
}

/* An op with OP_MORE must be followed by the rest of its message. `op` is NULL at the end of a round. */
static enum status check_joined(struct progression *p, const struct op *op)
{
    if (!(p->previous.flags & OP_MORE) || (op != nullptr && continues(&p->previous, op)))
        return STATUS_OK;
    return malformed(p, &p->previous, FLAW_BAD_OP, "OP_MORE is set, but the next op does not continue the message");
}

static bool may_keep_error(const struct shape *shape, const struct op *op)
{
    const bool scales = op->kind == OP_SCALE, blends = (op->flags & OP_BLEND) != 0;
    const bool mixes_vector = (shape->traits & TRAIT_MIXING) != 0 && op->dst.buffer == BUFFER_VECTOR;
    if ((op->flags & OP_REPAY) != 0)
        return mixes_vector && scales && op->weight == 1 && shape->scratch > 0;
    return mixes_vector && (scales || blends);
}

#define USE_EMIT_OP "let emit_op() of algos/algorithms/message.h set it"

static enum status check_op(struct progression *p, const struct op *op)
{
    const struct shape *shape = p->shape;
    if (op->kind >= OP_KINDS)
        return malformed(p, op, FLAW_BAD_OP, "unknown kind of op");
    if (op->round != p->round)
        return malformed(p, op, FLAW_BAD_OP, "op.round differs from the round that emitted the op: " USE_EMIT_OP);
    if (op->lane >= shape->lanes)
        return malformed(p, op, FLAW_BAD_OP, "lane out of range: raise shape->lanes in shape()");
    if (op_is_message(op) && (op->peer < 0 || op->peer >= shape->workers || op->peer == p->rank))
        return malformed(p, op, FLAW_BAD_OP, "peer out of range");
    const bool scratch_src = op_has_src(op) && op->src.buffer != BUFFER_VECTOR;
    const bool scratch_dst = op_has_dst(op) && op->dst.buffer != BUFFER_VECTOR;
    if ((scratch_src || scratch_dst) && shape->scratch == 0)
        return malformed(p, op, FLAW_SCRATCH, "there is no scratch buffer: set shape->scratch in shape()");
    if (op_has_src(op) && !range_fits(shape, &op->src))
        return malformed(p, op, scratch_src ? FLAW_SCRATCH : FLAW_BAD_OP, "source range out of bounds");
    if (op_has_dst(op) && !range_fits(shape, &op->dst))
        return malformed(p, op, scratch_dst ? FLAW_SCRATCH : FLAW_BAD_OP, "destination range out of bounds");
    if (op_has_src(op) && op_has_dst(op) && half_overlap(&op->src, &op->dst))
        return malformed(p, op, FLAW_BAD_OP, "source and destination partly overlap");
    if (op->kind == OP_WAIT && (op->wait_lane >= shape->lanes || op->wait_round > op->round))
        return malformed(p, op, FLAW_WAIT, "WAIT for a later round or an unknown lane");
    if (op->kind == OP_FENCE && (op->lanes == 0 || op->lanes > shape->lanes - op->lane))
        return malformed(p, op, FLAW_BAD_OP, "FENCE over unknown lanes");
    if ((op->flags & OP_FINAL) && op->kind != OP_RECV_REDUCE && op->kind != OP_REDUCE)
        return malformed(p, op, FLAW_BAD_OP, "OP_FINAL on an op that reduces nothing");
    if (op->weight != 1 && (op->kind == OP_SEND || op->kind == OP_RECV || op->kind == OP_COPY))
        return malformed(p, op, FLAW_BAD_OP, "op.weight must be 1 on SEND, RECV and COPY: " USE_EMIT_OP);
    if ((op->flags & OP_BLEND) && op->kind != OP_RECV_REDUCE)
        return malformed(p, op, FLAW_BAD_OP, "OP_BLEND is allowed only on RECV_REDUCE");
    if (op_keeps_error(op) && !may_keep_error(shape, op))
        return malformed(p, op, FLAW_BAD_OP, "OP_SPARE or OP_REPAY on an op that cannot keep a rounding error");
    if ((op->flags & OP_MORE) && !op_is_message(op))
        return malformed(p, op, FLAW_BAD_OP, "OP_MORE on an op that is not a message");
    return check_joined(p, op);
}

/* ---- channels ---- */

static size_t channel_slot(const struct channel *table, size_t size, int32_t peer, uint16_t lane)
{
    const uint64_t key = ((uint64_t)lane << 32) | (uint32_t)peer;
    size_t i = (size_t)((key * UINT64_C(0x9e3779b97f4a7c15)) >> 32) & (size - 1);
    while (table[i].used && (table[i].peer != peer || table[i].lane != lane))
        i = (i + 1) & (size - 1);
    return i;
}

/* Double the hash table and update the channel index of every live op. */
static enum status channels_grow(struct progression *p)
{
    const size_t size = p->channels * 2;
    struct channel *table;
    TRY(NEW(table, size));
    for (size_t i = 0; i < p->channels; i++)
        if (p->channel[i].used)
            table[channel_slot(table, size, p->channel[i].peer, p->channel[i].lane)] = p->channel[i];
    free(p->channel);
    p->channel = table;
    p->channels = size;
    for (uint32_t s = p->first; s != NONE; s = p->slot[s].next)
        if (op_is_message(&p->slot[s].op))
            p->slot[s].channel = (uint32_t)channel_slot(table, size, p->slot[s].op.peer, p->slot[s].op.lane);
    return STATUS_OK;
}

/* Find or create a channel. Counters left from before a restart are reset. */
static enum status channel_find(struct progression *p, int32_t peer, uint16_t lane, uint32_t *index)
{
    size_t i = channel_slot(p->channel, p->channels, peer, lane);
    if (!p->channel[i].used) {
        if ((p->channels_used + 1) * 2 > p->channels) {
            TRY(channels_grow(p));
            i = channel_slot(p->channel, p->channels, peer, lane);
        }
        p->channels_used++;
    }
    if (!p->channel[i].used || p->channel[i].run != p->run)
        p->channel[i] =
            (struct channel){.used = true, .peer = peer, .lane = lane, .run = p->run, .window_waiter = NONE};
    *index = (uint32_t)i;
    return STATUS_OK;
}

/* ---- the ready heap ---- */

static uint32_t activity_of(uint32_t slot, enum activity activity)
{
    return slot * ACTIVITIES + activity;
}

/* Return the sort key for p->ready. Older ops come first, and within one op REDUCING precedes BEGINNING. */
static uint64_t age_of(const struct progression *p, uint32_t activity)
{
    return p->slot[activity / ACTIVITIES].serial * ACTIVITIES + activity % ACTIVITIES;
}

static void make_ready(struct progression *p, uint32_t slot, enum activity which)
{
    const uint32_t activity = activity_of(slot, which);
    size_t i = p->readies++;
    p->slot[slot].state[which] = READY;
    if (p->params.disorder == 0) {
        const uint64_t age = age_of(p, activity);
        while (i > 0 && age_of(p, p->ready[(i - 1) / 2]) > age) {
            p->ready[i] = p->ready[(i - 1) / 2];
            i = (i - 1) / 2;
        }
    }
    p->ready[i] = activity;
}

/* Remove entry `i` of p->ready. Unless the order is random (params.disorder), `i` must be 0, the top of the heap. */
static void ready_remove(struct progression *p, size_t i, enum state state)
{
    p->slot[p->ready[i] / ACTIVITIES].state[p->ready[i] % ACTIVITIES] = (uint8_t)state;
    const uint32_t moved = p->ready[--p->readies];
    if (p->params.disorder == 0 && p->readies > 0) {
        const uint64_t age = age_of(p, moved);
        for (size_t child = 1; child < p->readies; child = 2 * i + 1) {
            if (child + 1 < p->readies && age_of(p, p->ready[child + 1]) < age_of(p, p->ready[child]))
                child++;
            if (age_of(p, p->ready[child]) >= age)
                break;
            p->ready[i] = p->ready[child];
            i = child;
        }
    }
    p->ready[i] = moved;
}

/* ---- slots, list ---- */

static enum status slot_alloc(struct progression *p, uint32_t *index)
{
    if (p->free == NONE) {
        TRY(GROW(p->slot, p->slot_capacity, p->slots + 1));
        memset(&p->slot[p->slots], 0, sizeof p->slot[p->slots]);
        p->slot[p->slots].next = NONE;
        p->free = (uint32_t)p->slots++;
        TRY(GROW(p->ready, p->ready_capacity, p->slots * ACTIVITIES)); /* so that make_ready() can't fail */
    }
    const uint32_t s = p->free;
    if (p->params.window > PROGRESSION_OUTSTANDING) {
        TRY(GROW(p->wide, p->wide_capacity, p->slots * WIDE_MARKS));
        memset(&p->wide[(size_t)s * WIDE_MARKS], 0, WIDE_MARKS * sizeof *p->wide);
    }
    struct live *live = &p->slot[s];
    p->free = live->next;
    struct dependency *kept = live->dependencies;
    const size_t capacity = live->dependency_capacity;
    *live = (struct live){.serial = ++p->serial,
                          .clock = LANE_CLOCK_NONE,
                          .dependencies = kept,
                          .dependency_capacity = capacity,
                          .follower = NONE,
                          .waiter = NONE,
                          .next = NONE,
                          .previous = p->last};
    if (p->last == NONE)
        p->first = s;
    else
        p->slot[p->last].next = s;
    p->last = s;
    p->alive++;
    *index = s;
    return STATUS_OK;
}

static void index_remove(struct progression *p, uint32_t s);

static void slot_free(struct progression *p, uint32_t s)
{
    struct live *live = &p->slot[s];
    if (p->index.head[READS] != nullptr)
        index_remove(p, s);
    if (live->previous == NONE)
        p->first = live->next;
    else
        p->slot[live->previous].next = live->next;
    if (live->next == NONE)
        p->last = live->previous;
    else
        p->slot[live->next].previous = live->previous;
    live->serial = FREE_SERIAL;
    live->next = p->free;
    p->free = s;
    p->alive--;
}

/* ---- the index ---- */

static struct leaves leaves_of(const struct progression *p, const struct range *range)
{
    return (struct leaves){.first = range_start(p->shape, range), .count = range->chunks};
}

static uint32_t *index_head(struct progression *p, const struct leaves *leaves, enum access access)
{
    const bool wide = leaves->count > p->index.width;
    return &p->index.head[access][wide ? p->index.bins : leaves->first / p->index.width];
}

static void index_add(struct progression *p, uint32_t s)
{
    struct live *live = &p->slot[s];
    for (enum access a = READS; a < ACCESSES; a++) {
        if (live->hazard[a].count == 0)
            continue;
        live->leaves[a] = leaves_of(p, a == READS ? &live->op.src : &live->op.dst);
        uint32_t *head = index_head(p, &live->leaves[a], a);
        live->index_previous[a] = NONE;
        live->index_next[a] = *head;
        if (*head != NONE)
            p->slot[*head].index_previous[a] = s;
        *head = s;
    }
}

static void index_remove(struct progression *p, uint32_t s)
{
    struct live *live = &p->slot[s];
    for (enum access a = READS; a < ACCESSES; a++) {
        if (live->leaves[a].count == 0)
            continue;
        const uint32_t next = live->index_next[a], previous = live->index_previous[a];
        if (previous != NONE)
            p->slot[previous].index_next[a] = next;
        else
            *index_head(p, &live->leaves[a], a) = next;
        if (next != NONE)
            p->slot[next].index_previous[a] = previous;
        live->leaves[a].count = 0;
    }
}

static enum status index_create(struct progression *p)
{
    struct index *index = &p->index;
    const uint64_t leaves = (uint64_t)p->shape->chunks * (1 + (uint64_t)p->shape->scratch);
    const size_t bins = leaves < INDEX_MOST ? (size_t)leaves : INDEX_MOST;
    TRY(NEW(index->head[READS], (bins + 1) * ACCESSES));
    memset(index->head[READS], 0xff, (bins + 1) * ACCESSES * sizeof(uint32_t)); /* NONE */
    index->head[WRITES] = index->head[READS] + bins + 1;
    index->bins = (uint32_t)bins;
    index->width = (uint32_t)((leaves + bins - 1) / bins);
    for (uint32_t s = p->first; s != NONE; s = p->slot[s].next)
        index_add(p, s);
    return STATUS_OK;
}

/* ---- hazards ---- */

static bool overlap(const struct interval *a, const struct interval *b)
{
    return a->count > 0 && b->count > 0 && a->offset < b->offset + b->count && b->offset < a->offset + a->count;
}

static bool contains(const struct interval *a, const struct interval *b)
{
    return b->count == 0 || (a->offset <= b->offset && b->offset + b->count <= a->offset + a->count);
}

/* Two ops conflict if their ranges overlap and at least one of them writes. */
static bool conflict(const struct live *a, const struct live *b)
{
    return overlap(&a->hazard[WRITES], &b->hazard[WRITES]) || overlap(&a->hazard[WRITES], &b->hazard[READS]) ||
           overlap(&a->hazard[READS], &b->hazard[WRITES]);
}

/* True if `after` must wait for the conflicting op `before`. Ops are ordered within a lane (stream of ops), and across
 * lanes by WAIT or FENCE. Automatic input-to-output copies precede later ops in every lane. */
static bool precedes(const struct progression *p, const struct live *before, const struct live *after)
{
    return before->op.lane == after->op.lane || before->implicit ||
           lane_order_precedes(&p->order, before->op.lane, before->position, after->clock);
}

/* A search for the dependencies of `live`, from the newest op to the oldest. */
struct search {
    struct live *live;
    uint64_t floor; /* The search skips ops with serial <= floor, because `live` already depends on them indirectly. */
};

static enum status consider_dependency(struct progression *p, struct search *search, uint32_t s)
{
    struct live *live = search->live;
    const struct live *other = &p->slot[s];
    if (other->serial <= search->floor || other == live || !conflict(other, live) || !precedes(p, other, live))
        return STATUS_OK;
    const size_t n = live->dependency_count;
    const bool filed_twice = other->leaves[READS].count > 0 && other->leaves[WRITES].count > 0;
    for (size_t i = 0; i < n && filed_twice; i++)
        if (live->dependencies[i].serial == other->serial)
            return STATUS_OK;
    if (n == live->dependency_capacity)
        TRY(GROW(live->dependencies, live->dependency_capacity, n + 1));
    live->dependencies[live->dependency_count++] = (struct dependency){.slot = s, .serial = other->serial};
    if (contains(&other->hazard[WRITES], &live->hazard[READS]) &&
        contains(&other->hazard[WRITES], &live->hazard[WRITES]))
        search->floor = other->serial;
    return STATUS_OK;
}

static enum status search_bin(struct progression *p, struct search *search, uint32_t bin, enum access access)
{
    for (uint32_t s = p->index.head[access][bin]; s != NONE && p->slot[s].serial > search->floor;
         s = p->slot[s].index_next[access])
        TRY(consider_dependency(p, search, s));
    return STATUS_OK;
}

/* Find dependencies among the indexed ops that could overlap `range`. `access` selects reading or writing ops. */
static enum status search_index(struct progression *p, struct search *search, const struct range *range,
                                enum access access)
{
    const struct leaves leaves = leaves_of(p, range);
    const uint32_t width = p->index.width, reach = width - 1 < leaves.first ? width - 1 : leaves.first;
    TRY(search_bin(p, search, p->index.bins, access));
    for (uint32_t b = (leaves.first - reach) / width; b <= (leaves.first + leaves.count - 1) / width; b++)
        TRY(search_bin(p, search, b, access));
    return STATUS_OK;
}

static enum status find_dependencies(struct progression *p, struct live *live)
{
    struct search search = {.live = live, .floor = FREE_SERIAL};
    const bool reads = live->hazard[READS].count > 0, writes = live->hazard[WRITES].count > 0;
    const uint32_t widest =
        reads && live->op.src.chunks > live->op.dst.chunks ? live->op.src.chunks : live->op.dst.chunks;
    if (p->index.head[READS] == nullptr || widest / p->index.width > p->alive) {
        for (uint32_t s = live->previous; s != NONE && p->slot[s].serial > search.floor; s = p->slot[s].previous)
            TRY(consider_dependency(p, &search, s));
        return STATUS_OK;
    }
    if (writes)
        TRY(search_index(p, &search, &live->op.dst, WRITES));
    if (writes)
        TRY(search_index(p, &search, &live->op.dst, READS));
    return reads ? search_index(p, &search, &live->op.src, WRITES) : STATUS_OK;
}

/* Has `other` completed every segment that touches [offset, offset + count)? */
static bool passed(const struct progression *p, const struct live *other, const struct interval *theirs, size_t offset,
                   size_t count)
{
    const struct interval mine = {offset, count};
    if (!overlap(theirs, &mine))
        return true;
    const size_t end =
        offset + count < theirs->offset + theirs->count ? offset + count : theirs->offset + theirs->count;
    return other->done > 0 && other->done > (end - 1 - theirs->offset) / p->params.segment;
}

/* True if no dependency blocks this segment (rule 2). Otherwise *blocker is the slot of a blocking op. */
static bool clear(struct progression *p, struct live *live, uint32_t segment, uint32_t *blocker)
{
    const size_t begin = (size_t)segment * p->params.segment;
    const size_t left = live->elements - begin, count = left < p->params.segment ? left : p->params.segment;
    const struct interval *reads = &live->hazard[READS], *writes = &live->hazard[WRITES];
    for (size_t i = 0; i < live->dependency_count;) {
        const struct dependency *d = &live->dependencies[i];
        const struct live *other = &p->slot[d->slot];
        if (other->serial != d->serial) { /* The dependency has completed. */
            live->dependencies[i] = live->dependencies[--live->dependency_count];
            continue;
        }
        *blocker = d->slot;
        if (writes->count > 0 && (!passed(p, other, &other->hazard[WRITES], writes->offset + begin, count) ||
                                  !passed(p, other, &other->hazard[READS], writes->offset + begin, count)))
            return false;
        if (reads->count > 0 && !passed(p, other, &other->hazard[WRITES], reads->offset + begin, count))
            return false;
        i++;
    }
    return true;
}

/* ---- loading ops ---- */

/* Append the op in slot `s` to its channel's queue. Set *begins if all earlier ops there have fully started. */
static enum status join_channel(struct progression *p, uint32_t s, bool *begins)
{
    struct live *live = &p->slot[s];
    TRY(channel_find(p, live->op.peer, live->op.lane, &live->channel));
    struct channel *channel = &p->channel[live->channel];
    const bool sends = live->op.kind == OP_SEND;
    uint64_t *assigned = sends ? &channel->send_assigned : &channel->recv_assigned;
    uint32_t *last = sends ? &channel->sender : &channel->receiver;
    *begins = *assigned == (sends ? channel->send_begun : channel->recv_begun);
    if (!*begins)
        p->slot[*last].follower = s;
    *last = s;
    live->sequence = *assigned;
    *assigned += live->segments;
    return STATUS_OK;
}

/* True if `op` continues a message (OP_MORE) that already has at least one element. */
static bool continues_message(struct progression *p, const struct op *op, size_t elements)
{
    const bool joined = (p->previous.flags & OP_MORE) && p->previous_counts;
    p->previous = *op;
    p->previous_counts = joined || elements > 0;
    return joined;
}

/* The buffers that an op reads. Unwritten chunks come from the input, written ones from the output (rule 5). */
struct sources {
    enum storage src, operand;
    bool implicit; /* The op is an input-to-output copy that the algorithm did not emit. */
};

static void fill_live(const struct progression *p, struct live *live, const struct op *op,
                      const struct sources *sources)
{
    live->op = *op;
    if (live->dst.storage == STORAGE_VECTOR)
        live->operand.storage = sources->operand;
    if (op_has_src(op) && sources->src != STORAGE_INPUT) /* The input is read-only, so reading it can't conflict. */
        live->hazard[READS] = interval_of(p, &live->src);
    if (op_has_dst(op))
        live->hazard[WRITES] = interval_of(p, &live->dst);
    live->implicit = sources->implicit;
    live->position = (uint64_t)op->round << 32 | p->position;
    live->clock = lane_order_clock(&p->order, op->lane);
}

static enum status load_op(struct progression *p, const struct op *op, const struct sources *sources)
{
    const struct span none = {.storage = STORAGE_VECTOR};
    const struct span src = op_has_src(op) ? span_of(p, &op->src, sources->src) : none;
    const struct span dst = op_has_dst(op) ? span_of(p, &op->dst, STORAGE_VECTOR) : none;
    const size_t elements = op_has_dst(op) ? dst.count : src.count;
    if (op_has_src(op) && op_has_dst(op) && src.count != elements)
        return malformed(p, op, FLAW_BAD_OP, "source and destination differ in size");
    const bool joined = op_is_message(op) && continues_message(p, op, elements);
    if (elements == 0)
        return STATUS_OK; /* Sender and receiver both skip empty ranges. */
    const bool whole = elements <= p->params.segment;
    const size_t segments = whole ? 1 : (elements - 1) / p->params.segment + 1;
    if (segments > UINT32_MAX)
        return malformed(p, op, FLAW_BAD_OP, "more than 2^32 segments: use a larger --segment");

    uint32_t s = NONE;
    bool begins = true;
    TRY(slot_alloc(p, &s));
    struct live *live = &p->slot[s];
    live->src = src;
    live->dst = live->operand = dst;
    live->elements = elements;
    fill_live(p, live, op, sources);
    live->segments = (uint32_t)segments;
    live->joined = joined;
    if (op_is_message(op))
        TRY(join_channel(p, s, &begins));
    if (p->alive > INDEX_FROM && p->index.head[READS] == nullptr)
        TRY(index_create(p));
    else if (p->index.head[READS] != nullptr)
        index_add(p, s);
    TRY(find_dependencies(p, live));
    if (begins)
        make_ready(p, s, BEGINNING);
    return STATUS_OK;
}

/* Load input-to-output copies for the chunks of `range` that no op has written yet. */
static enum status load_copies(struct progression *p, const struct range *range, uint16_t lane, uint32_t round)
{
    for (uint32_t c = range->chunk; c < range->chunk + range->chunks; c++) {
        if (is_written(p, c))
            continue;
        struct range run = {.chunk = c, .chunks = 1, .buffer = BUFFER_VECTOR};
        while (c + 1 < range->chunk + range->chunks && !is_written(p, c + 1)) {
            run.chunks++;
            c++;
        }
        const struct op copy = {
            .kind = OP_COPY, .lane = lane, .round = round, .peer = -1, .src = run, .dst = run, .weight = 1};
        TRY(load_op(p, &copy, &(struct sources){.src = STORAGE_INPUT, .operand = STORAGE_VECTOR, .implicit = true}));
        mark_written(p, &run);
    }
    return STATUS_OK;
}

/* Choose whether `range` is read from the input or the output buffer (rule 5). If only some of its chunks are in the
 * output, first copy the others there. */
static enum status first_touch(struct progression *p, const struct range *range, const struct op *op,
                               enum storage *storage)
{
    *storage = STORAGE_VECTOR;
    if (p->written == nullptr || range->buffer != BUFFER_VECTOR)
        return STATUS_OK;
    const uint32_t written = written_leaves(p, range);
    if (written == 0)
        *storage = STORAGE_INPUT;
    else if (written < range->chunks)
        TRY(load_copies(p, range, op->lane, op->round));
    return STATUS_OK;
}

static enum status intake_op(struct sink *sink, const struct op *op)
{
    struct progression *p = (struct progression *)sink;
    if (!p->is_checked)
        TRY(check_op(p, op));
    p->position++;
    if (op->kind == OP_WAIT || op->kind == OP_FENCE)
        return lane_order_take(&p->order, (uint64_t)op->round << 32 | p->position, op);
    struct sources sources = {.src = STORAGE_VECTOR, .operand = STORAGE_VECTOR};
    if (op_has_src(op))
        TRY(first_touch(p, &op->src, op, &sources.src));
    if (op->kind == OP_RECV_REDUCE || op->kind == OP_REDUCE || op->kind == OP_SCALE)
        TRY(first_touch(p, &op->dst, op, &sources.operand));
    TRY(load_op(p, op, &sources));
    if (op_has_dst(op))
        mark_written(p, &op->dst);
    return STATUS_OK;
}

static enum status load_tail(struct progression *p)
{
    p->tail_loaded = true;
    if (p->written == nullptr)
        return STATUS_OK;
    const struct range all = {.chunk = 0, .chunks = p->shape->chunks, .buffer = BUFFER_VECTOR};
    return load_copies(p, &all, 0, p->shape->rounds);
}

/* Load the next round. After the last round, copy the chunks that no op wrote from the input to the output. */
static enum status load_round(struct progression *p)
{
    if (p->round == p->shape->rounds)
        return load_tail(p);
    p->sink = (struct sink){.op = intake_op, .round = p->round};
    p->position = 0;
    TRY(p->shape->algorithm->emit(p->shape, p->rank, p->round, &p->sink));
    TRY(check_joined(p, nullptr));
    p->round++;
    return STATUS_OK;
}

static bool all_loaded(const struct progression *p)
{
    return p->round == p->shape->rounds && p->tail_loaded;
}

/* ---- completion ---- */

static void wake_waiters(struct progression *p, struct live *live)
{
    uint32_t activity = live->waiter;
    live->waiter = NONE;
    while (activity != NONE) {
        const uint32_t slot = activity / ACTIVITIES, which = activity % ACTIVITIES;
        activity = p->slot[slot].next_waiter[which];
        make_ready(p, slot, (enum activity)which);
    }
}

/* Count a completed receive, and wake the op that was blocked by the limit on posted receives. */
static void window_moved(struct progression *p, struct channel *channel)
{
    channel->recv_done++;
    if (channel->window_waiter != NONE)
        make_ready(p, channel->window_waiter, BEGINNING);
    channel->window_waiter = NONE;
}

static struct marks *marks_of(const struct progression *p, uint32_t s, uint32_t segment)
{
    return p->wide != nullptr ? &p->wide[(size_t)s * WIDE_MARKS + segment / 64 % WIDE_MARKS] : &p->slot[s].marks;
}

static uint64_t bit_of(uint32_t segment)
{
    return (uint64_t)1 << segment % 64;
}

static void segment_done(struct progression *p, uint32_t s, uint32_t segment)
{
    struct live *live = &p->slot[s];
    const uint32_t before = live->done;
    marks_of(p, s, segment)->complete |= bit_of(segment);
    while (marks_of(p, s, live->done)->complete & bit_of(live->done)) {
        struct marks *marks = marks_of(p, s, live->done);
        marks->complete &= ~bit_of(live->done);
        marks->arrived &= ~bit_of(live->done);
        live->done++;
    }
    if (live->op.kind == OP_RECV || live->op.kind == OP_RECV_REDUCE)
        window_moved(p, &p->channel[live->channel]);
    if (live->done == before)
        return;
    wake_waiters(p, live);
    if (live->done == live->segments)
        slot_free(p, s);
    /* Resume an op that stopped because it had PROGRESSION_OUTSTANDING segments in flight. */
    else if (live->begun < live->segments && live->state[BEGINNING] == PARKED)
        make_ready(p, s, BEGINNING);
}

/* ---- starting ---- */

static void fill_action(const struct progression *p, uint32_t s, enum action_kind kind, uint32_t segment,
                        struct action *action)
{
    const struct live *live = &p->slot[s];
    const size_t begin = (size_t)segment * p->params.segment;
    const size_t left = live->elements - begin, count = left < p->params.segment ? left : p->params.segment;
    *action = (struct action){.kind = kind,
                              .op = live->op,
                              .src = span_part(&live->src, begin, count),
                              .dst = span_part(&live->dst, begin, count),
                              .operand = span_part(&live->operand, begin, count),
                              .sequence = live->sequence + segment,
                              .slot = s,
                              .segment = segment,
                              .first = segment == 0 && !live->joined};
}

/* The result of trying to start a segment. STARTED_AND_READY means that the caller should also try the next one. */
enum outcome { STARTED_AND_READY, STARTED, HELD_BACK };

/* Suspend an activity until `blocker` completes another segment. */
static enum state wait_for(struct progression *p, uint32_t s, enum activity which, uint32_t blocker)
{
    p->slot[s].next_waiter[which] = p->slot[blocker].waiter;
    p->slot[blocker].waiter = activity_of(s, which);
    return WAITING;
}

static bool may_reduce(const struct progression *p, uint32_t s)
{
    const struct live *live = &p->slot[s];
    return live->reducing < live->begun && (marks_of(p, s, live->reducing)->arrived & bit_of(live->reducing));
}

static enum outcome reduce_one(struct progression *p, uint32_t s, struct action *action, enum state *state)
{
    struct live *live = &p->slot[s];
    uint32_t blocker = NONE;
    if (!may_reduce(p, s))
        return HELD_BACK;
    if (!clear(p, live, live->reducing, &blocker)) {
        *state = wait_for(p, s, REDUCING, blocker);
        return HELD_BACK;
    }
    fill_action(p, s, ACTION_REDUCE, live->reducing++, action);
    return may_reduce(p, s) ? STARTED_AND_READY : STARTED;
}

/* True if the op is next in its channel's queue, and would not exceed the limit on posted receives. */
static bool channel_allows(struct progression *p, uint32_t s)
{
    const struct live *live = &p->slot[s];
    struct channel *channel = &p->channel[live->channel];
    if (live->op.kind == OP_SEND)
        return channel->send_begun == live->sequence + live->begun;
    if (channel->recv_begun != live->sequence + live->begun)
        return false;
    if (channel->recv_begun - channel->recv_done >= p->params.window) {
        channel->window_waiter = s;
        return false;
    }
    return true;
}

static enum outcome begin_one(struct progression *p, uint32_t s, struct action *action, enum state *state)
{
    struct live *live = &p->slot[s];
    const bool message = op_is_message(&live->op), sends = live->op.kind == OP_SEND;
    uint32_t blocker = NONE;
    const bool is_wide = p->wide != nullptr && message && !sends;
    if (live->begun - live->done >= (is_wide ? PROGRESSION_WINDOW_MOST : PROGRESSION_OUTSTANDING))
        return HELD_BACK;
    if (message && !channel_allows(p, s))
        return HELD_BACK;
    if (live->op.kind != OP_RECV_REDUCE && !clear(p, live, live->begun, &blocker)) {
        *state = wait_for(p, s, BEGINNING, blocker);
        return HELD_BACK;
    }
    if (message) {
        struct channel *channel = &p->channel[live->channel];
        *(sends ? &channel->send_begun : &channel->recv_begun) += 1;
    }
    fill_action(p, s, sends ? ACTION_SEND : message ? ACTION_POST : ACTION_LOCAL, live->begun++, action);
    if (live->begun < live->segments)
        return STARTED_AND_READY;
    if (live->follower != NONE)
        make_ready(p, live->follower, BEGINNING);
    return STARTED;
}

enum status progression_next(struct progression *p, struct action *action)
{
    for (;;) {
        while (!all_loaded(p) && p->alive < p->params.lookahead)
            TRY(load_round(p));
        if (p->readies == 0)
            return STATUS_AGAIN;
        const size_t i = p->params.disorder == 0 ? 0 : (size_t)rng_below(p->params.disorder, p->picks++, p->readies);
        const uint32_t s = p->ready[i] / ACTIVITIES;
        enum state state = PARKED;
        const enum outcome outcome =
            p->ready[i] % ACTIVITIES == REDUCING ? reduce_one(p, s, action, &state) : begin_one(p, s, action, &state);
        if (outcome != STARTED_AND_READY)
            ready_remove(p, i, state);
        if (outcome != HELD_BACK)
            return STATUS_OK;
    }
}

void progression_complete(struct progression *p, const struct action *action)
{
    struct live *live = &p->slot[action->slot];
    if (action->kind != ACTION_POST || live->op.kind != OP_RECV_REDUCE) {
        segment_done(p, action->slot, action->segment);
        return;
    }
    marks_of(p, action->slot, action->segment)->arrived |= bit_of(action->segment);
    if (live->state[REDUCING] == PARKED && may_reduce(p, action->slot))
        make_ready(p, action->slot, REDUCING);
}

bool progression_finished(const struct progression *p)
{
    return all_loaded(p) && p->alive == 0;
}

/* ---- creation and diagnostics ---- */

void progression_restart(struct progression *p)
{
    p->is_checked = p->is_checked || (all_loaded(p) && p->flaw.kind == FLAW_NONE);
    p->readies = 0;
    while (p->first != NONE)
        slot_free(p, p->first);
    if (++p->run == 0) { /* The counter wrapped. Clear the channels, so that their old run numbers can't match. */
        memset(p->channel, 0, p->channels * sizeof(struct channel));
        p->channels_used = 0;
    }
    if (p->written != nullptr)
        memset(p->written, 0, ((size_t)p->shape->chunks / 64 + 1) * sizeof(uint64_t));
    lane_order_restart(&p->order);
    p->round = 0;
    p->tail_loaded = false;
    p->picks = 0;
    p->previous = (struct op){};
    p->previous_counts = false;
}

enum status progression_create(const struct shape *shape, int rank, const struct progression_params *params,
                               struct progression **out)
{
    enum status status = STATUS_OK;
    struct progression *p;
    if (rank < 0 || rank >= shape->workers || params->segment == 0 || params->window == 0 ||
        params->window > PROGRESSION_WINDOW_MOST || params->lookahead == 0)
        return fail(STATUS_INTERNAL, "progression: rank, segment, window or lookahead out of range");
    const size_t grains = shape_grains(shape, params->count);
    TRY(NEW(p, 1));
    *p = (struct progression){.shape = shape,
                              .rank = rank,
                              .params = *params,
                              .leaf_grains = grains / shape->chunks,
                              .leaf_rest = grains % shape->chunks,
                              .plane = grains * shape_grain(shape),
                              .first = NONE,
                              .last = NONE,
                              .free = NONE};
    lane_order_init(&p->order, shape->lanes);
    p->channels = 8;
    TRY_TO(done, NEW(p->channel, p->channels));
    if (!params->aliased)
        TRY_TO(done, NEW(p->written, (size_t)shape->chunks / 64 + 1));
    *out = p;
done:
    if (status < 0)
        progression_destroy(p);
    return status;
}

void progression_destroy(struct progression *p)
{
    if (p == nullptr)
        return;
    for (size_t s = 0; s < p->slots; s++)
        free(p->slot[s].dependencies);
    free(p->slot);
    free(p->wide);
    free(p->ready);
    free(p->channel);
    free(p->index.head[READS]);
    lane_order_release(&p->order);
    free(p->written);
    free(p);
}

const struct op *progression_oldest(const struct progression *p)
{
    return p->first == NONE ? nullptr : &p->slot[p->first].op;
}

static void describe_live(const struct progression *p, const struct live *live, struct text *text)
{
    static const char *const doing[OP_KINDS] = {"sending to", "receiving from", "reducing from", "reducing locally",
                                                "copying",    "scaling",        "waiting",       "at a fence"};
    text_addf(text, "round %u lane %u: %s", (unsigned)live->op.round, (unsigned)live->op.lane, doing[live->op.kind]);
    if (op_is_message(&live->op))
        text_addf(text, " %d", job_rank_of(p, live->op.peer));
    text_addf(text, " (%u of %u segments done, %u begun", (unsigned)live->done, (unsigned)live->segments,
              (unsigned)live->begun);
    if (op_is_message(&live->op))
        text_addf(text, ", next is number %" PRIu64, live->sequence + live->done);
    text_add(text, ")");
}

void progression_describe(const struct progression *p, size_t limit, struct text *text)
{
    size_t n = 0;
    for (uint32_t s = p->first; s != NONE && n < limit; s = p->slot[s].next, n++) {
        if (n > 0)
            text_add(text, "; ");
        describe_live(p, &p->slot[s], text);
    }
    if (p->alive > limit)
        text_addf(text, "; and %zu more", (size_t)p->alive - limit);
}
