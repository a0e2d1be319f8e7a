/* paging_graph.c - see paging_graph.h. */
#include "algos/interpreter/paging_graph.h"

#include <stdlib.h>
#include <string.h>

#include "algos/interpreter/routes.h"
#include "base/rng.h"

#define NONE UINT32_MAX

enum { WORD_BITS = 64 };

/* A chunk of a step. */
struct place {
    uint32_t step, position;
};

/* The sends or the receives of one route that have no match yet, oldest first. */
struct waiting {
    struct place oldest; /* its first chunk without a match */
    uint32_t last;
};

struct listing {
    struct sink sink;
    const struct shape *shape;
    const struct layout *layout;
    struct flow_graph *graph;
    struct region memory;
    int rank, period;
    /* Who wrote each chunk of this rank's vector and scratch last. Only the first chunk of a stretch has an entry, and
     * a bit in `begins`. A bit after the last chunk ends every search. */
    struct place *holder;
    uint64_t *begins;
    uint32_t all_chunks;
    struct routes routes;
    struct waiting *waiting; /* indexed by route number */
    uint32_t *next_waiting;  /* indexed by step */
    size_t waiting_capacity, next_capacity;
    size_t unmatched; /* chunks */
};

static enum status faulty(const struct shape *shape, const char *why)
{
    return fail(STATUS_FORMAT, "%s: %s: run chorale verify", shape->algorithm->name, why);
}

/* ---- steps and reads ---- */

static enum status check_count(const struct listing *listing, size_t count)
{
    if (count < NONE)
        return STATUS_OK;
    return fail(STATUS_REFUSED, "%s has too many ops for a wire format with pages: use hierarchical",
                listing->shape->algorithm->name);
}

static enum status add_step(struct listing *listing, struct step step, struct chunk_facts facts, uint32_t *index)
{
    struct flow_graph *graph = listing->graph;
    TRY(check_count(listing, graph->steps));
    TRY(GROW(graph->step, graph->step_capacity, graph->steps + 1));
    step.runs = runs_create(step.chunks, facts);
    step.read = NO_READ;
    *index = (uint32_t)graph->steps++;
    graph->step[*index] = step;
    return STATUS_OK;
}

static void count_use(const struct chunk_facts *, struct chunk_facts *to)
{
    to->uses = to->uses > 0 ? 2 : 1;
}

static enum status add_use(struct listing *listing, struct place written, uint32_t chunks)
{
    struct step *writer = &listing->graph->step[written.step];
    const struct runs_part used = {&writer->runs, written.position, written.position + chunks};
    return step_is_producer(writer) ? runs_apply(used, count_use, (struct chunk_facts){}) : STATUS_OK;
}

static enum status add_read(struct listing *listing, struct place reader, struct place written, uint32_t chunks)
{
    struct flow_graph *graph = listing->graph;
    TRY(check_count(listing, graph->reads));
    TRY(GROW(graph->read, graph->read_capacity, graph->reads + 1));
    graph->read[graph->reads] = (struct read){.writer = written.step,
                                              .writer_position = written.position,
                                              .position = reader.position,
                                              .chunks = chunks,
                                              .next = graph->step[reader.step].read};
    graph->step[reader.step].read = (uint32_t)graph->reads++;
    return add_use(listing, written, chunks);
}

/* ---- a worker's memory ---- */

/* Return the first chunk of the stretch after the one with `chunk`. */
static uint32_t stretch_end(const struct listing *listing, uint32_t chunk)
{
    uint32_t word = chunk / WORD_BITS;
    uint64_t bits = listing->begins[word] & (~UINT64_C(1) << chunk % WORD_BITS);
    while (bits == 0)
        bits = listing->begins[++word];
    return word * WORD_BITS + (uint32_t)__builtin_ctzll(bits);
}

static struct place holder_of(const struct listing *listing, uint32_t chunk)
{
    uint32_t word = chunk / WORD_BITS;
    uint64_t bits = listing->begins[word] & (UINT64_MAX >> (WORD_BITS - 1 - chunk % WORD_BITS));
    while (bits == 0)
        bits = listing->begins[--word];
    const uint32_t first = word * WORD_BITS + WORD_BITS - 1 - (uint32_t)__builtin_clzll(bits);
    return (struct place){listing->holder[first].step, listing->holder[first].position + (chunk - first)};
}

static void begin_stretch(struct listing *listing, uint32_t chunk, struct place holder)
{
    listing->holder[chunk] = holder;
    listing->begins[chunk / WORD_BITS] |= UINT64_C(1) << chunk % WORD_BITS;
}

static void write_chunks(struct listing *listing, uint32_t first, uint32_t chunks, uint32_t step)
{
    const uint32_t end = first + chunks;
    begin_stretch(listing, end, holder_of(listing, end));
    for (uint32_t inner = stretch_end(listing, first); inner < end; inner = stretch_end(listing, inner))
        listing->begins[inner / WORD_BITS] &= ~(UINT64_C(1) << inner % WORD_BITS);
    begin_stretch(listing, first, (struct place){step, 0});
}

/* Let a step read a range. With NONE as `reader`, the range is the worker's result. */
static enum status read_range(struct listing *listing, const struct range *range, uint32_t reader)
{
    const uint32_t first = range_start(listing->shape, range), end = first + range->chunks;
    for (uint32_t chunk = first, next; chunk < end; chunk = next) {
        const struct place written = holder_of(listing, chunk);
        next = stretch_end(listing, chunk);
        const uint32_t chunks = (next < end ? next : end) - chunk;
        if (written.step == NONE)
            return faulty(listing->shape, "an op reads scratch memory before it is written");
        if (reader == NONE)
            TRY(add_use(listing, written, chunks));
        else
            TRY(add_read(listing, (struct place){reader, chunk - first}, written, chunks));
    }
    return STATUS_OK;
}

/* ---- messages ---- */

static enum status find_waiting(struct listing *listing, const struct op *op, struct waiting **waiting)
{
    const bool sends = op->kind == OP_SEND;
    const size_t known = listing->routes.count;
    const int peer = op->peer % listing->period;
    uint32_t route;
    TRY(routes_find(&listing->routes, sends ? listing->rank : peer, sends ? peer : listing->rank, op->lane, &route));
    TRY(GROW_IN(&listing->memory, listing->waiting, listing->waiting_capacity, listing->routes.count));
    *waiting = &listing->waiting[route];
    if (route == known)
        **waiting = (struct waiting){.oldest.step = NONE};
    return STATUS_OK;
}

static enum status add_waiting(struct listing *listing, struct waiting *waiting, struct place own)
{
    TRY(GROW_IN(&listing->memory, listing->next_waiting, listing->next_capacity, listing->graph->steps));
    listing->next_waiting[own.step] = NONE;
    if (waiting->oldest.step == NONE)
        waiting->oldest = own;
    else
        listing->next_waiting[waiting->last] = own.step;
    waiting->last = own.step;
    listing->unmatched += listing->graph->step[own.step].chunks - own.position;
    return STATUS_OK;
}

/* Match the chunks of a send or receive with the oldest waiting ones of the other kind, and let the rest wait. */
static enum status match(struct listing *listing, const struct op *op, uint32_t index)
{
    const struct step *step = listing->graph->step;
    const bool sends = op->kind == OP_SEND;
    struct waiting *waiting = nullptr;
    TRY(find_waiting(listing, op, &waiting));
    for (struct place own = {index, 0}, *other = &waiting->oldest; own.position < step[index].chunks;) {
        if (other->step == NONE || (step[other->step].kind == OP_SEND) == sends)
            return add_waiting(listing, waiting, own);
        const uint32_t own_rest = step[index].chunks - own.position;
        const uint32_t other_rest = step[other->step].chunks - other->position;
        const uint32_t chunks = own_rest < other_rest ? own_rest : other_rest;
        TRY(add_read(listing, sends ? *other : own, sends ? own : *other, chunks));
        listing->unmatched -= chunks;
        own.position += chunks;
        other->position += chunks;
        if (chunks == other_rest)
            *other = (struct place){listing->next_waiting[other->step], 0};
    }
    return STATUS_OK;
}

/* ---- listing the ops ---- */

static bool has_valid_ranges(const struct shape *shape, const struct op *op)
{
    const bool has_src = op_has_src(op), has_dst = op_has_dst(op);
    if (has_src && has_dst && op->src.chunks != op->dst.chunks)
        return false;
    return (!has_src || range_fits(shape, &op->src)) && (!has_dst || range_fits(shape, &op->dst));
}

static enum status take_op(struct sink *sink, const struct op *op)
{
    struct listing *listing = (struct listing *)sink;
    const int *node_of = listing->layout->node_of;
    const struct step step = {
        .kind = op->kind, .chunks = paging_chunks_of(op), .is_complete = (op->flags & OP_FINAL) != 0};
    uint32_t index = NONE;
    if (op->kind >= OP_KINDS || op->kind == OP_SCALE || !has_valid_ranges(listing->shape, op))
        return faulty(listing->shape, "an op is malformed");
    if (op_is_message(op) && (op->peer < 0 || op->peer >= listing->shape->workers))
        return faulty(listing->shape, "a peer is out of range");
    if (step.chunks == 0)
        return STATUS_OK;
    const bool leaves_node = op->kind == OP_SEND && node_of[op->peer] != node_of[listing->rank];
    TRY(add_step(listing, step, (struct chunk_facts){.leaves_node = leaves_node}, &index));
    if (op_has_src(op))
        TRY(read_range(listing, &op->src, index));
    if (step_is_producer(&step))
        TRY(read_range(listing, &op->dst, index));
    if (op_has_dst(op))
        write_chunks(listing, range_start(listing->shape, &op->dst), step.chunks, index);
    return op_is_message(op) ? match(listing, op, index) : STATUS_OK;
}

static enum status take_rank(struct listing *listing, uint32_t *first)
{
    const struct shape *shape = listing->shape;
    const struct chunk_facts own = {.workers = rng_u64((uint64_t)listing->rank, 0), .terms = 1};
    uint32_t input = NONE;
    memset(listing->begins, 0, (listing->all_chunks / WORD_BITS + 1) * sizeof *listing->begins);
    begin_stretch(listing, 0, (struct place){NONE, 0});
    begin_stretch(listing, listing->all_chunks, (struct place){NONE, 0});
    TRY(add_step(listing, (struct step){.kind = STEP_INPUT, .chunks = shape->chunks}, own, &input));
    write_chunks(listing, 0, shape->chunks, input);
    for (uint32_t round = 0; round < shape->rounds; round++) {
        first[round] = (uint32_t)listing->graph->steps;
        listing->sink = (struct sink){.op = take_op, .round = round};
        TRY(shape->algorithm->emit(shape, listing->rank, round, &listing->sink));
    }
    return read_range(listing, &(struct range){.chunks = shape->chunks, .buffer = BUFFER_VECTOR}, NONE);
}

/* ---- sorting the steps ---- */

enum mark : uint8_t { UNSEEN, ON_PATH, SORTED };

/* A topological sort by depth-first search. It fills the order from its end. */
struct sorting {
    enum mark *mark; /* of each step */
    struct visit {
        uint32_t step, next_read;
    } * path;
    size_t path_capacity, unsorted;
};

static enum status enter(const struct flow_graph *graph, struct sorting *sorting, size_t depth, uint32_t step)
{
    TRY(GROW(sorting->path, sorting->path_capacity, depth + 1));
    sorting->path[depth] = (struct visit){step, graph->step[step].read};
    sorting->mark[step] = ON_PATH;
    return STATUS_OK;
}

/* Sort a step, after all that it reads. */
static enum status sort_step(const struct listing *listing, struct sorting *sorting, uint32_t step)
{
    const struct flow_graph *graph = listing->graph;
    size_t depth = 0;
    if (sorting->mark[step] == UNSEEN)
        TRY(enter(graph, sorting, depth++, step));
    while (depth > 0) {
        struct visit *visit = &sorting->path[depth - 1];
        if (visit->next_read == NO_READ) {
            sorting->mark[visit->step] = SORTED;
            graph->order[--sorting->unsorted] = visit->step;
            depth--;
            continue;
        }
        const struct read *read = &graph->read[visit->next_read];
        visit->next_read = read->next;
        if (sorting->mark[read->writer] == ON_PATH)
            return faulty(listing->shape, "its messages wait for each other");
        if (sorting->mark[read->writer] == UNSEEN)
            TRY(enter(graph, sorting, depth++, read->writer));
    }
    return STATUS_OK;
}

/* Going round by round keeps the steps of a worker together, which saves most cache misses in the passes that follow. */
static enum status sort_rounds(const struct listing *listing, struct sorting *sorting, const uint32_t *first)
{
    const size_t rounds = listing->shape->rounds, all = (size_t)listing->period * rounds, steps = listing->graph->steps;
    for (size_t round = 0; round < rounds; round++)
        for (size_t at = round; at < all; at += rounds)
            for (uint32_t step = first[at]; step < (at + 1 < all ? first[at + 1] : steps); step++)
                TRY(sort_step(listing, sorting, step));
    for (uint32_t step = 0; step < steps; step++) /* an input that no op reads */
        TRY(sort_step(listing, sorting, step));
    return STATUS_OK;
}

static enum status sort_steps(struct listing *listing, const uint32_t *first)
{
    struct sorting sorting = {.unsorted = listing->graph->steps};
    TRY(NEW_IN(&listing->memory, sorting.mark, listing->graph->steps));
    TRY(NEW(listing->graph->order, listing->graph->steps));
    const enum status status = sort_rounds(listing, &sorting, first);
    free(sorting.path);
    return status;
}

static enum status list_ranks(struct listing *listing, uint32_t *first)
{
    const struct shape *shape = listing->shape;
    const size_t all_chunks = (size_t)shape->chunks * (1 + (size_t)shape->scratch);
    TRY(check_count(listing, all_chunks));
    listing->all_chunks = (uint32_t)all_chunks;
    TRY(NEW_IN(&listing->memory, listing->holder, all_chunks + 1));
    TRY(NEW_IN(&listing->memory, listing->begins, all_chunks / WORD_BITS + 1));
    for (listing->rank = 0; listing->rank < listing->period; listing->rank++)
        TRY(take_rank(listing, first + (size_t)listing->rank * shape->rounds));
    return listing->unmatched > 0 ? faulty(shape, "a send or receive has no match") : sort_steps(listing, first);
}

enum status flow_graph_create(const struct shape *shape, const struct layout *layout, int period, uint32_t *first,
                              struct flow_graph *graph)
{
    struct listing listing = {.shape = shape, .layout = layout, .graph = graph, .period = period};
    *graph = (struct flow_graph){};
    const enum status status = list_ranks(&listing, first);
    routes_release(&listing.routes);
    region_release(&listing.memory);
    return status;
}

void flow_graph_release(struct flow_graph *graph)
{
    for (size_t index = 0; index < graph->steps; index++)
        runs_release(&graph->step[index].runs);
    free(graph->step);
    free(graph->read);
    free(graph->order);
}
