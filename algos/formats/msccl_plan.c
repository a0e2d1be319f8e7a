/* msccl_plan.c - converts MSCCL steps to ops.
 *
 * Each step is split into parts with one kind of op each. For example, an `rrcs` step becomes COPY, RECV_REDUCE and
 * SEND. A "location" is one chunk of the schedule's vector or scratch, numbered as by range_start().
 *
 * Rounds come from a dependency graph. Each local part is a node, and a send shares a node with its receive.
 * Conflicting accesses are edges, with weight 1 if they need different rounds. A node's round is the longest path to
 * it. Nodes on a cycle of weight 0, such as a pairwise exchange, share a round.
 */
#include "algos/formats/msccl_plan.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#define NONE UINT32_MAX
constexpr int MOST_PLANES = 32767;
constexpr size_t MOST_LOCATIONS = (size_t)1 << 25; /* limit for all GPUs together */

enum part_kind {
    PART_COPY,   /* a `cpy` step, or the copy that precedes a reducing receive */
    PART_REDUCE, /* an `re` step */
    PART_SEND,
    PART_RECV,
    PART_SAVE /* an initial copy of an input chunk to scratch */
};

struct part {
    uint8_t kind;
    uint32_t node;
    size_t step;       /* step index; for PART_SAVE, the chunk number */
    uint32_t location; /* the destination of PART_SAVE */
};

struct edge {
    uint32_t to, weight;
    uint32_t next; /* next edge from the same node, or NONE */
};

struct node {
    uint32_t first_edge;
    uint32_t round;
    uint32_t group; /* strongly connected component, in reverse topological order */
};

/* A list that maps chunks of the vector (`leaf`) to scratch locations. Each slot of an MSCCL buffer has such a list,
 * because the file can reuse a slot for different chunks. */
struct kept {
    uint32_t leaf, location;
    struct kept *next;
};

/* An earlier access to a chunk, kept to detect conflicts. */
struct toucher {
    uint32_t part;        /* index of the reader in gpu.part; wait_at() reuses this field for a channel number */
    uint32_t read, write; /* round of the latest read and of the latest write, counted from 1; 0 means never */
};

struct location {
    uint32_t writer; /* index in gpu.part of the last writer, or NONE */
    struct toucher *touchers;
    size_t count, capacity;
};

struct gpu {
    struct kept **cell; /* scratch locations for each chunk of MSCCL's input, output and scratch buffers */
    struct kept **sum;  /* [thread blocks] scratch for `rrs` steps, which send a sum without storing it */
    uint32_t *planes;   /* [chunks] number of scratch copies that each vector chunk needs */
    uint32_t most_planes;
    bool *save; /* [chunks] This input chunk must first be copied to scratch. */
    struct part *part;
    size_t parts, part_capacity;
    struct location *location; /* access history of each chunk of the vector and of scratch memory */
};

struct planner {
    struct region *memory;
    const struct msccl *msccl;
    const struct msccl_run *run;
    struct msccl_plan *plan;
    struct gpu *gpu;
    uint32_t *src, *dst; /* locations read and written; chunk k of step s has index run->touch[s] + k */
    uint32_t *sent;      /* [steps] the dependency graph node of the message that each step sends */
    struct node *node;
    size_t nodes, node_capacity;
    struct edge *edge;
    size_t edges, edge_capacity;
    size_t op_capacity;
};

static const struct msccl_step *step_of(const struct planner *p, size_t s)
{
    return &p->msccl->step[s];
}

static struct gpu *gpu_of(const struct planner *p, size_t s)
{
    return &p->gpu[p->run->gpu[p->run->block[s]]];
}

static enum status too_large(const struct planner *p)
{
    return fail(STATUS_REFUSED, "%s needs too much scratch memory: the limit is %d times the vector's size",
                p->msccl->file, MOST_PLANES);
}

/* ---- locations ---- */

static enum status new_plane(const struct planner *p, struct gpu *gpu, uint32_t leaf, uint32_t *location)
{
    if (gpu->planes[leaf] == MOST_PLANES)
        return too_large(p);
    *location = p->msccl->chunks * (1 + gpu->planes[leaf]++) + leaf;
    if (gpu->planes[leaf] > gpu->most_planes)
        gpu->most_planes = gpu->planes[leaf];
    return STATUS_OK;
}

static enum status kept_location(const struct planner *p, struct gpu *gpu, struct kept **list, uint32_t leaf,
                                 uint32_t *location)
{
    while (*list != nullptr && (*list)->leaf != leaf)
        list = &(*list)->next;
    if (*list == nullptr) {
        TRY(NEW_IN(p->memory, *list, 1));
        (*list)->leaf = leaf;
        TRY(new_plane(p, gpu, leaf, &(*list)->location));
    }
    *location = (*list)->location;
    return STATUS_OK;
}

/* The location of chunk k of a step's src or dst. */
static enum status location_of(const struct planner *p, struct gpu *gpu, const struct msccl_location *at, uint32_t k,
                               uint32_t leaf, uint32_t *location)
{
    const uint32_t chunk = at->offset + k;
    const bool result = at->buffer == (p->msccl->in_place ? MSCCL_INPUT : MSCCL_OUTPUT);
    const bool input = !p->msccl->in_place && at->buffer == MSCCL_INPUT && !gpu->save[chunk];
    if (chunk == leaf && (result || input)) {
        *location = leaf;
        return STATUS_OK;
    }
    return kept_location(p, gpu, &gpu->cell[at->buffer * (size_t)p->msccl->chunks + chunk], leaf, location);
}

/* Find the input chunks that must be copied to scratch, because input and output share memory here. A copy is needed if
 * a step writes input chunk c, or reads input chunk c after output chunk c was written. */
static enum status find_saves(const struct planner *p)
{
    const struct msccl *msccl = p->msccl;
    bool *written;
    TRY(NEW(written, (size_t)msccl->workers * msccl->chunks));
    for (size_t i = 0; i < msccl->steps; i++) {
        const size_t s = p->run->order[i];
        const struct msccl_step *step = step_of(p, s);
        struct gpu *gpu = gpu_of(p, s);
        bool *mine = written + (size_t)(gpu - p->gpu) * msccl->chunks;
        for (uint32_t k = 0; step->form->src && step->src.buffer == MSCCL_INPUT && k < step->count; k++)
            gpu->save[step->src.offset + k] |= mine[step->src.offset + k];
        for (uint32_t k = 0; step->form->dst && k < step->count; k++) {
            if (step->dst.buffer == MSCCL_INPUT)
                gpu->save[step->dst.offset + k] = true;
            else if (step->dst.buffer == MSCCL_OUTPUT)
                mine[step->dst.offset + k] = true;
        }
    }
    free(written);
    return STATUS_OK;
}

static enum status find_locations(const struct planner *p)
{
    for (size_t i = 0; i < p->msccl->steps; i++) {
        const size_t s = p->run->order[i], t = p->run->touch[s];
        const struct msccl_step *step = step_of(p, s);
        const uint32_t block = p->run->block[s];
        struct gpu *gpu = gpu_of(p, s);
        struct kept **sum = &gpu->sum[block - p->msccl->gpu[gpu - p->gpu].block];
        for (uint32_t k = 0; k < step->count; k++) {
            const uint32_t leaf = p->run->leaf[t + k];
            if (step->form->src)
                TRY(location_of(p, gpu, &step->src, k, leaf, &p->src[t + k]));
            if (step->form->dst)
                TRY(location_of(p, gpu, &step->dst, k, leaf, &p->dst[t + k]));
            else if (step->type == MSCCL_RRS)
                TRY(kept_location(p, gpu, sum, leaf, &p->dst[t + k]));
        }
    }
    return STATUS_OK;
}

/* ---- nodes and edges ---- */

static enum status new_node(struct planner *p, uint32_t *node)
{
    TRY(GROW_IN(p->memory, p->node, p->node_capacity, p->nodes + 1));
    *node = (uint32_t)p->nodes;
    p->node[p->nodes++] = (struct node){.first_edge = NONE, .group = NONE};
    return STATUS_OK;
}

static enum status add_edge(struct planner *p, uint32_t from, uint32_t to, uint32_t weight)
{
    assert(p->node != nullptr);
    const uint32_t latest = p->node[from].first_edge;
    if (from == to || (latest != NONE && p->edge[latest].to == to && p->edge[latest].weight >= weight))
        return STATUS_OK;
    TRY(GROW_IN(p->memory, p->edge, p->edge_capacity, p->edges + 1));
    p->edge[p->edges] = (struct edge){.to = to, .weight = weight, .next = latest};
    p->node[from].first_edge = (uint32_t)p->edges++;
    return STATUS_OK;
}

static uint16_t part_lane(const struct planner *p, const struct part *part)
{
    return part->kind == PART_SAVE ? 0 : p->msccl->block[p->run->block[part->step]].channel;
}

/* Return 1 if `after` must run in a later round than `before`, or 0 if they can share a round. Receive ops come last in
 * a round, so no other kind of op can follow them there. */
static uint32_t weight(const struct planner *p, const struct part *before, const struct part *after)
{
    if (before->kind == PART_RECV && after->kind != PART_RECV)
        return 1;
    if (part_lane(p, before) == part_lane(p, after))
        return 0;
    return before->kind != PART_SEND || after->kind != PART_RECV;
}

static enum status touch(struct planner *p, struct gpu *gpu, uint32_t at, uint32_t part, bool writes)
{
    struct location *location = &gpu->location[at];
    const struct part *mine = &gpu->part[part];
    if (location->writer != NONE)
        TRY(add_edge(p, gpu->part[location->writer].node, mine->node, weight(p, &gpu->part[location->writer], mine)));
    if (!writes) {
        TRY(GROW(location->touchers, location->capacity, location->count + 1));
        location->touchers[location->count++] = (struct toucher){.part = part};
        return STATUS_OK;
    }
    for (size_t i = 0; i < location->count; i++) {
        const struct part *reader = &gpu->part[location->touchers[i].part];
        TRY(add_edge(p, reader->node, mine->node, weight(p, reader, mine)));
    }
    location->count = 0;
    location->writer = part;
    return STATUS_OK;
}

/* The locations that chunk k of a part reads and writes. Either may be NONE. */
static void part_locations(const struct planner *p, const struct part *part, uint32_t k, uint32_t *reads,
                           uint32_t *writes)
{
    *reads = *writes = NONE;
    if (part->kind == PART_SAVE) {
        *reads = (uint32_t)part->step;
        *writes = part->location;
        return;
    }
    const size_t t = p->run->touch[part->step] + k;
    const struct msccl_step *step = step_of(p, part->step);
    if (part->kind == PART_SEND) {
        *reads = step->type == MSCCL_S ? p->src[t] : p->dst[t];
    } else if (part->kind == PART_RECV) {
        *writes = p->dst[t];
    } else if (p->src[t] != p->dst[t]) { /* A copy onto itself accesses nothing. */
        *reads = p->src[t];
        *writes = p->dst[t];
    }
}

static enum status add_part(struct planner *p, struct gpu *gpu, struct part part)
{
    TRY(GROW(gpu->part, gpu->part_capacity, gpu->parts + 1));
    const uint32_t index = (uint32_t)gpu->parts++;
    gpu->part[index] = part;
    const uint32_t count = part.kind == PART_SAVE ? 1 : step_of(p, part.step)->count;
    for (uint32_t k = 0; k < count; k++) {
        uint32_t reads = NONE, writes = NONE;
        part_locations(p, &part, k, &reads, &writes);
        if (reads != NONE)
            TRY(touch(p, gpu, reads, index, false));
        if (writes != NONE)
            TRY(touch(p, gpu, writes, index, true));
    }
    return STATUS_OK;
}

static bool copies(const struct planner *p, size_t s)
{
    const struct msccl_step *step = step_of(p, s);
    if (step->type != MSCCL_CPY && !(step->form->receives && step->form->reduces))
        return false;
    for (size_t t = p->run->touch[s]; t < p->run->touch[s + 1]; t++)
        if (p->src[t] != p->dst[t])
            return true;
    return false;
}

static enum status add_step(struct planner *p, size_t s)
{
    const struct msccl_step *step = step_of(p, s);
    struct gpu *gpu = gpu_of(p, s);
    struct part part = {.step = s};
    if (copies(p, s) || step->type == MSCCL_RE) {
        part.kind = step->type == MSCCL_RE ? PART_REDUCE : PART_COPY;
        TRY(new_node(p, &part.node));
        TRY(add_part(p, gpu, part));
    }
    if (step->form->receives) {
        part.kind = PART_RECV;
        part.node = p->sent[p->run->from[s]];
        TRY(add_part(p, gpu, part));
    }
    if (step->form->sends) {
        part.kind = PART_SEND;
        TRY(new_node(p, &part.node));
        p->sent[s] = part.node;
        TRY(add_part(p, gpu, part));
    }
    return STATUS_OK;
}

static enum status add_saves(struct planner *p, struct gpu *gpu)
{
    for (uint32_t c = 0; c < p->msccl->chunks; c++) {
        if (!gpu->save[c])
            continue;
        struct part part = {.kind = PART_SAVE, .step = c};
        TRY(kept_location(p, gpu, &gpu->cell[c], c, &part.location));
        TRY(new_node(p, &part.node));
        TRY(add_part(p, gpu, part));
    }
    return STATUS_OK;
}

/* Add graph edges that keep each thread block's sends in their original order. */
static enum status order_messages(struct planner *p)
{
    for (size_t b = 0; b < p->msccl->blocks; b++) {
        const struct msccl_block *block = &p->msccl->block[b];
        uint32_t previous = NONE;
        for (size_t s = block->step; s < block->step + block->steps; s++) {
            if (!step_of(p, s)->form->sends)
                continue;
            if (previous != NONE)
                TRY(add_edge(p, previous, p->sent[s], 0));
            previous = p->sent[s];
        }
    }
    return STATUS_OK;
}

static enum status make_locations(struct planner *p)
{
    size_t all = 0;
    for (int g = 0; g < p->msccl->workers; g++) {
        struct gpu *gpu = &p->gpu[g];
        /* Reserve scratch for input copies; this can raise most_planes. */
        for (uint32_t c = 0; c < p->msccl->chunks; c++) {
            uint32_t location = 0;
            if (gpu->save[c])
                TRY(kept_location(p, gpu, &gpu->cell[c], c, &location));
        }
        const size_t locations = (size_t)p->msccl->chunks * (1 + gpu->most_planes);
        all += locations;
        if (all > MOST_LOCATIONS)
            return too_large(p);
        TRY(NEW_IN(p->memory, gpu->location, locations));
        for (size_t i = 0; i < locations; i++)
            gpu->location[i].writer = NONE;
        if (gpu->most_planes > p->plan->scratch)
            p->plan->scratch = gpu->most_planes;
    }
    return STATUS_OK;
}

static enum status make_nodes(struct planner *p)
{
    TRY(make_locations(p));
    for (int g = 0; g < p->msccl->workers; g++)
        TRY(add_saves(p, &p->gpu[g]));
    for (size_t i = 0; i < p->msccl->steps; i++)
        TRY(add_step(p, p->run->order[i]));
    return order_messages(p);
}

/* ---- rounds ---- */

/* Tarjan's strongly connected components ("groups"), without recursion. Edges lead to lower group numbers. */
struct tarjan {
    uint32_t *index, *low; /* [nodes] discovery numbers and low-links, from 1; 0 means unvisited */
    uint32_t *edge;        /* [nodes] next edge to follow */
    uint32_t *path, *open; /* stacks: the search path, and visited nodes without a group */
    uint32_t *order;       /* [nodes] topological order, filled from the end */
    size_t path_length, opened, closed;
    uint32_t found, groups;
};

static void enter(struct planner *p, struct tarjan *t, uint32_t v)
{
    t->index[v] = t->low[v] = ++t->found;
    t->edge[v] = p->node[v].first_edge;
    t->path[t->path_length++] = v;
    t->open[t->opened++] = v;
}

static void leave(struct planner *p, struct tarjan *t, uint32_t v)
{
    t->path_length--;
    if (t->path_length > 0 && t->low[v] < t->low[t->path[t->path_length - 1]])
        t->low[t->path[t->path_length - 1]] = t->low[v];
    if (t->low[v] != t->index[v])
        return;
    while (p->node[v].group == NONE) {
        const uint32_t member = t->open[--t->opened];
        p->node[member].group = t->groups;
        t->order[p->nodes - ++t->closed] = member;
    }
    t->groups++;
}

static void find_groups(struct planner *p, struct tarjan *t)
{
    for (uint32_t root = 0; root < p->nodes; root++) {
        if (t->index[root] != 0)
            continue;
        enter(p, t, root);
        while (t->path_length > 0) {
            const uint32_t v = t->path[t->path_length - 1];
            if (t->edge[v] == NONE) {
                leave(p, t, v);
                continue;
            }
            const uint32_t to = p->edge[t->edge[v]].to;
            t->edge[v] = p->edge[t->edge[v]].next;
            if (t->index[to] == 0)
                enter(p, t, to);
            else if (p->node[to].group == NONE && t->index[to] < t->low[v])
                t->low[v] = t->index[to];
        }
    }
}

/* Report a deadlock. The error shows the line of one sending step in the cycle; every cycle contains such a step. */
static enum status report_cycle(const struct planner *p, uint32_t group)
{
    size_t s = 0;
    while (s + 1 < p->msccl->steps && !(step_of(p, s)->form->sends && p->node[p->sent[s]].group == group))
        s++;
    return fail(STATUS_FORMAT,
                "%s:%d: deadlock: this message is in a cycle of messages that completes only if sends are buffered",
                p->msccl->file, step_of(p, s)->line);
}

/* Compute the longest path to each group. `order` lists the nodes in topological order. */
static enum status find_rounds(struct planner *p, const uint32_t *order, uint32_t *round)
{
    for (size_t i = 0; i < p->nodes; i++) {
        const struct node *node = &p->node[order[i]];
        for (uint32_t e = node->first_edge; e != NONE; e = p->edge[e].next) {
            const struct node *to = &p->node[p->edge[e].to];
            if (to->group == node->group && p->edge[e].weight > 0)
                return report_cycle(p, node->group);
            if (round[node->group] + p->edge[e].weight > round[to->group])
                round[to->group] = round[node->group] + p->edge[e].weight;
        }
    }
    for (size_t n = 0; n < p->nodes; n++) {
        p->node[n].round = round[p->node[n].group];
        if (p->node[n].round + 1 > p->plan->rounds)
            p->plan->rounds = p->node[n].round + 1;
    }
    return STATUS_OK;
}

static enum status make_rounds(struct planner *p)
{
    struct tarjan t = {};
    uint32_t *round;
    TRY(NEW_IN(p->memory, t.index, p->nodes));
    TRY(NEW_IN(p->memory, t.low, p->nodes));
    TRY(NEW_IN(p->memory, t.edge, p->nodes));
    TRY(NEW_IN(p->memory, t.path, p->nodes));
    TRY(NEW_IN(p->memory, t.open, p->nodes));
    TRY(NEW_IN(p->memory, t.order, p->nodes));
    find_groups(p, &t);
    TRY(NEW_IN(p->memory, round, t.groups));
    return find_rounds(p, t.order, round);
}

/* ---- ops ---- */

/* The sort key that orders a GPU's ops: by round, with each round's receives last. */
struct turn {
    uint32_t round, part;
    bool receives;
};

static int compare_turns(const void *a, const void *b)
{
    const struct turn *x = a, *y = b;
    if (x->round != y->round)
        return x->round < y->round ? -1 : 1;
    if (x->receives != y->receives)
        return x->receives ? 1 : -1;
    return (x->part > y->part) - (x->part < y->part);
}

static enum status emit(struct planner *p, const struct op *op)
{
    TRY(GROW(p->plan->op, p->op_capacity, p->plan->ops + 1));
    p->plan->op[p->plan->ops++] = *op;
    return STATUS_OK;
}

static struct range range_of(const struct planner *p, uint32_t location, uint32_t count)
{
    const uint32_t chunks = p->msccl->chunks;
    if (location < chunks)
        return (struct range){.chunk = location, .chunks = count, .buffer = BUFFER_VECTOR};
    return (struct range){.chunk = location - chunks, .chunks = count, .buffer = BUFFER_SCRATCH};
}

/* True if chunks k-1 and k of a part are adjacent in memory and can share an op. */
static bool continues(const struct planner *p, const struct part *part, uint32_t k)
{
    uint32_t reads[2], writes[2];
    const size_t t = p->run->touch[part->step] + k;
    if (p->run->leaf[t] != p->run->leaf[t - 1] + 1 || p->run->complete[t] != p->run->complete[t - 1])
        return false;
    part_locations(p, part, k - 1, &reads[0], &writes[0]);
    part_locations(p, part, k, &reads[1], &writes[1]);
    return (reads[0] == NONE ? reads[1] == NONE : reads[1] == reads[0] + 1) &&
           (writes[0] == NONE ? writes[1] == NONE : writes[1] == writes[0] + 1);
}

/* True if chunks k-1 and k can share an op. In a message, they must be adjacent at both the sender and the receiver. */
static bool joins(const struct planner *p, const struct part *part, uint32_t k)
{
    if (!continues(p, part, k))
        return false;
    if (part->kind == PART_SEND)
        return continues(p, &(struct part){.kind = PART_RECV, .step = p->run->to[part->step]}, k);
    if (part->kind == PART_RECV)
        return continues(p, &(struct part){.kind = PART_SEND, .step = p->run->from[part->step]}, k);
    return true;
}

static enum status emit_piece(struct planner *p, const struct part *part, uint32_t k, uint32_t count, bool more)
{
    uint32_t reads = NONE, writes = NONE;
    part_locations(p, part, k, &reads, &writes);
    if (reads == NONE && writes == NONE)
        return STATUS_OK; /* a copy onto itself */
    struct op op = {.lane = part_lane(p, part), .peer = -1, .weight = 1, .round = p->node[part->node].round};
    if (reads != NONE)
        op.src = range_of(p, reads, count);
    if (writes != NONE)
        op.dst = range_of(p, writes, count);
    if (part->kind == PART_SAVE || part->kind == PART_COPY) {
        op.kind = OP_COPY;
        return emit(p, &op);
    }
    const struct msccl_block *block = &p->msccl->block[p->run->block[part->step]];
    const bool reduces = part->kind != PART_SEND && step_of(p, part->step)->form->reduces;
    if (reduces && p->run->complete[p->run->touch[part->step] + k])
        op.flags = OP_FINAL;
    if (more)
        op.flags |= OP_MORE;
    if (part->kind == PART_SEND) {
        op.kind = OP_SEND;
        op.peer = block->send;
    } else if (part->kind == PART_RECV) {
        op.kind = reduces ? OP_RECV_REDUCE : OP_RECV;
        op.peer = block->recv;
    } else {
        op.kind = OP_REDUCE;
    }
    return emit(p, &op);
}

static enum status emit_part(struct planner *p, const struct part *part)
{
    if (part->kind == PART_SAVE)
        return emit_piece(p, part, 0, 1, false);
    const uint32_t count = step_of(p, part->step)->count;
    const bool message = part->kind == PART_SEND || part->kind == PART_RECV;
    for (uint32_t k = 0, end = 1; k < count; k = end) {
        for (end = k + 1; end < count && joins(p, part, end);)
            end++;
        TRY(emit_piece(p, part, k, end - k, message && end < count));
    }
    return STATUS_OK;
}

/* ---- waits ---- */

/* State for skipping redundant WAITs between lanes (MSCCL channels). Rounds count from 1 here; 0 means none. */
struct waits {
    size_t lanes;
    uint32_t *waited; /* waited[a * lanes + b] is the last round of lane b that lane a has waited for. */
    uint32_t *wanted; /* wanted[b] is the last round of lane b that the next op must wait for. */
};

/* Record an access by `lane`, and add the conflicting accesses of other lanes to waits->wanted. */
static enum status wait_at(struct waits *waits, struct location *location, uint16_t lane, uint32_t round, bool writes)
{
    size_t mine = location->count;
    for (size_t i = 0; i < location->count; i++) {
        const struct toucher *other = &location->touchers[i];
        if (other->part == lane) {
            mine = i;
            continue;
        }
        const uint32_t until = writes && other->read > other->write ? other->read : other->write;
        if (until > waits->wanted[other->part])
            waits->wanted[other->part] = until;
    }
    if (mine == location->count) {
        TRY(GROW(location->touchers, location->capacity, location->count + 1));
        location->touchers[location->count++] = (struct toucher){.part = lane};
    }
    if (writes)
        location->touchers[mine].write = round + 1;
    else
        location->touchers[mine].read = round + 1;
    return STATUS_OK;
}

static enum status emit_waits(struct planner *p, struct gpu *gpu, struct waits *waits, const struct part *part)
{
    const uint16_t lane = part_lane(p, part);
    const uint32_t round = p->node[part->node].round;
    const uint32_t count = part->kind == PART_SAVE ? 1 : step_of(p, part->step)->count;
    memset(waits->wanted, 0, waits->lanes * sizeof(uint32_t));
    for (uint32_t k = 0; k < count; k++) {
        uint32_t reads = NONE, writes = NONE;
        part_locations(p, part, k, &reads, &writes);
        if (reads != NONE)
            TRY(wait_at(waits, &gpu->location[reads], lane, round, false));
        if (writes != NONE)
            TRY(wait_at(waits, &gpu->location[writes], lane, round, true));
    }
    uint32_t *waited = waits->waited + lane * waits->lanes;
    for (size_t l = 0; l < waits->lanes; l++) {
        if (l == lane || waits->wanted[l] <= waited[l])
            continue;
        waited[l] = waits->wanted[l];
        TRY(emit(p, &(struct op){.kind = OP_WAIT,
                                 .lane = lane,
                                 .peer = -1,
                                 .weight = 1,
                                 .round = round,
                                 .wait_lane = (uint16_t)l,
                                 .wait_round = waits->wanted[l] - 1}));
    }
    return STATUS_OK;
}

/* ---- emission ---- */

static enum status emit_gpu(struct planner *p, size_t g, struct waits *waits)
{
    struct gpu *gpu = &p->gpu[g];
    struct turn *turns;
    TRY(NEW_IN(p->memory, turns, gpu->parts));
    for (uint32_t i = 0; i < gpu->parts; i++)
        turns[i] = (struct turn){
            .round = p->node[gpu->part[i].node].round, .part = i, .receives = gpu->part[i].kind == PART_RECV};
    qsort(turns, gpu->parts, sizeof *turns, compare_turns);
    for (size_t i = 0; i < (size_t)p->msccl->chunks * (1 + gpu->most_planes); i++)
        gpu->location[i].count = 0; /* emit_waits() reuses these lists. */
    memset(waits->waited, 0, waits->lanes * waits->lanes * sizeof(uint32_t));
    size_t i = 0;
    for (uint32_t round = 0; round < p->plan->rounds; round++) {
        p->plan->first[g * p->plan->rounds + round] = p->plan->ops;
        for (; i < gpu->parts && turns[i].round == round; i++) {
            const struct part *part = &gpu->part[turns[i].part];
            TRY(emit_waits(p, gpu, waits, part));
            TRY(emit_part(p, part));
        }
    }
    return STATUS_OK;
}

static enum status emit_all(struct planner *p)
{
    struct waits waits = {.lanes = p->msccl->channels};
    const size_t p_rounds = (size_t)p->msccl->workers * p->plan->rounds;
    TRY(NEW(p->plan->first, p_rounds + 1));
    TRY(NEW_IN(p->memory, waits.waited, waits.lanes * waits.lanes));
    TRY(NEW_IN(p->memory, waits.wanted, waits.lanes));
    for (int g = 0; g < p->msccl->workers; g++)
        TRY(emit_gpu(p, (size_t)g, &waits));
    p->plan->first[p_rounds] = p->plan->ops;
    return STATUS_OK;
}

/* ---- entry points ---- */

static enum status make_planner(struct planner *p)
{
    const size_t touches = p->run->touch[p->msccl->steps];
    TRY(NEW_IN(p->memory, p->gpu, (size_t)p->msccl->workers));
    for (int g = 0; g < p->msccl->workers; g++) {
        const size_t chunks = p->msccl->chunks;
        TRY(NEW_IN(p->memory, p->gpu[g].cell, 2 * chunks + p->msccl->gpu[g].chunks[MSCCL_SCRATCH]));
        TRY(NEW_IN(p->memory, p->gpu[g].sum, p->msccl->gpu[g].blocks));
        TRY(NEW_IN(p->memory, p->gpu[g].planes, chunks));
        TRY(NEW_IN(p->memory, p->gpu[g].save, chunks));
    }
    TRY(NEW_IN(p->memory, p->src, touches));
    TRY(NEW_IN(p->memory, p->dst, touches));
    return NEW_IN(p->memory, p->sent, p->msccl->steps);
}

/* Free the growing arrays. They are allocated outside p->memory, because resizing is slow in that allocator. */
static void release_planner(struct planner *p)
{
    for (int g = 0; p->gpu != nullptr && g < p->msccl->workers; g++) {
        const struct gpu *gpu = &p->gpu[g];
        for (size_t i = 0; gpu->location != nullptr && i < (size_t)p->msccl->chunks * (1 + gpu->most_planes); i++)
            free(gpu->location[i].touchers);
        free(gpu->part);
    }
    region_release(p->memory);
}

enum status msccl_plan(const struct msccl *msccl, const struct msccl_run *run, struct msccl_plan *plan)
{
    enum status status = STATUS_OK;
    struct region memory = {};
    struct planner p = {.memory = &memory, .msccl = msccl, .run = run, .plan = plan};
    *plan = (struct msccl_plan){};
    TRY_TO(done, make_planner(&p));
    if (!msccl->in_place)
        TRY_TO(done, find_saves(&p));
    TRY_TO(done, find_locations(&p));
    TRY_TO(done, make_nodes(&p));
    TRY_TO(done, make_rounds(&p));
    TRY_TO(done, emit_all(&p));
done:
    release_planner(&p);
    if (status < 0)
        msccl_plan_release(plan);
    return status;
}

void msccl_plan_release(struct msccl_plan *plan)
{
    free(plan->op);
    free(plan->first);
    *plan = (struct msccl_plan){};
}
