/* paging.c - emits a schedule with the decisions of paging_flow.c. An op whose chunks differ in them is cut. */
#include "algos/interpreter/paging.h"

#include "algos/interpreter/paging_flow.h"

struct paged {
    struct algorithm algorithm; /* that of `inner`, with the functions below */
    const struct shape *inner;
    struct shape *owned; /* `inner`, or NULL if it is borrowed */
    struct decisions decisions;
};

struct emission {
    struct sink sink;
    struct sink *outer;
    const struct decided_run *next;
};

static struct range part_of(struct range range, uint32_t first, uint32_t end)
{
    range.chunk += first;
    range.chunks = end - first;
    return range;
}

/* Return the run after the last one of an op with so many chunks. */
static const struct decided_run *end_of(const struct decided_run *run, uint32_t chunks)
{
    while (run->end < chunks)
        run++;
    return run + 1;
}

static bool any_needs_more(const struct decided_run *run, uint32_t chunks)
{
    for (const struct decided_run *end = end_of(run, chunks); run < end; run++)
        if (run->decision.after != 0)
            return true;
    return false;
}

/* Round or measure the values that `producer` has written. These ops follow it directly in its lane, so whatever orders
 * another lane after the producer also orders it after them. */
static enum status emit_after(struct sink *sink, const struct op *producer, const struct decided_run *run)
{
    for (uint32_t first = 0, end = 0; first < producer->dst.chunks; first = end) {
        const uint8_t coding = run->decision.after;
        while (end < producer->dst.chunks && run->decision.after == coding)
            end = run++->end;
        const struct op op = {.kind = OP_SCALE,
                              .flags = (coding & CODING_KEEPS) != 0 ? OP_ROUND_SOURCE : 0,
                              .coding = coding,
                              .lane = producer->lane,
                              .peer = -1,
                              .dst = part_of(producer->dst, first, end),
                              .weight = 1,
                              .round = producer->round};
        if (coding != 0)
            TRY(sink->op(sink, &op));
    }
    return STATUS_OK;
}

/* The two ends of a message must be cut alike, so both look at both decisions. */
static bool are_alike(const struct decision *a, const struct decision *b)
{
    return a->own == b->own && a->peer == b->peer;
}

static enum status emit_decided(struct sink *sink, const struct op *op)
{
    struct emission *emission = (struct emission *)sink;
    const struct decided_run *runs = emission->next;
    const uint32_t chunks = paging_chunks_of(op);
    if (chunks == 0)
        return emission->outer->op(emission->outer, op);
    const bool needs_more = any_needs_more(runs, chunks);
    for (uint32_t first = 0, end = 0; first < chunks; first = end) {
        const struct decision decision = emission->next->decision;
        struct op part = *op;
        while (end < chunks && are_alike(&emission->next->decision, &decision))
            end = emission->next++->end;
        part.coding = decision.own;
        if (op_has_src(op))
            part.src = part_of(op->src, first, end);
        if (op_has_dst(op))
            part.dst = part_of(op->dst, first, end);
        if (op_is_message(op) && end < chunks)
            part.flags |= OP_MORE;
        else if (needs_more) /* No op may come between the parts of a message. */
            part.flags &= (uint8_t)~OP_MORE;
        TRY(emission->outer->op(emission->outer, &part));
    }
    return needs_more ? emit_after(emission->outer, op, runs) : STATUS_OK;
}

/* Round the inputs that need it before any lane reads them. */
static enum status emit_start(const struct shape *shape, const struct decided_run *inputs, struct sink *sink)
{
    const struct op input = {.dst = {.chunks = shape->chunks, .buffer = BUFFER_VECTOR}};
    const bool needs_fence = shape->lanes > 1 && any_needs_more(inputs, shape->chunks);
    TRY(emit_after(sink, &input, inputs));
    return needs_fence ? emit_fence(sink, 0, shape->lanes) : STATUS_OK;
}

static enum status paged_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct paged *paged = shape->state;
    const struct decisions *decisions = &paged->decisions;
    const size_t listed = (size_t)(rank % decisions->period);
    const uint32_t first = decisions->first[listed * shape->rounds + round];
    struct emission emission = {.sink = {.op = emit_decided, .round = round, .lane = sink->lane},
                                .outer = sink,
                                .next = decisions->run + first};
    if (round == 0)
        TRY(emit_start(shape, decisions->run + decisions->inputs[listed], sink));
    return paged->inner->algorithm->emit(paged->inner, rank, round, &emission.sink);
}

static void paged_describe(const struct shape *shape, struct text *text)
{
    const struct paged *paged = shape->state;
    (void)shape_describe(paged->inner, text);
}

static void paged_release(struct shape *shape)
{
    const struct paged *paged = shape->state;
    shape_destroy(paged->owned);
}

static enum status wrap(const struct shape *inner, const struct layout *layout, struct shape *shape)
{
    struct paged *paged;
    TRY(NEW_IN(&shape->memory, paged, 1));
    paged->inner = inner;
    paged->algorithm = (struct algorithm){.name = inner->algorithm->name,
                                          .traits = inner->algorithm->traits & ~(unsigned)TRAIT_ROTATES,
                                          .emit = paged_emit,
                                          .release = paged_release,
                                          .describe = paged_describe};
    shape->algorithm = &paged->algorithm;
    shape->state = paged;
    TRY(paging_decide(inner, layout, &shape->memory, &paged->decisions));
    shape->roundings = paged->decisions.roundings;
    shape->all_roundings = paged->decisions.all_roundings;
    return STATUS_OK;
}

enum status paging_create(const struct shape *shape, const struct layout *layout, size_t page, struct shape **paged)
{
    static const struct algorithm unset; /* lets shape_destroy() clean up after a failure */
    TRY(NEW(*paged, 1));
    **paged = *shape;
    (*paged)->algorithm = &unset;
    (*paged)->memory = (struct region){0};
    (*paged)->split = 0;
    (*paged)->page = page;
    return shape_keep_if(wrap(shape, layout, *paged), paged);
}

enum status paging_adapt(const struct layout *layout, size_t page, struct shape **shape)
{
    struct shape *paged = NULL;
    TRY(shape_keep_if(paging_create(*shape, layout, page, &paged), shape));
    ((struct paged *)paged->state)->owned = *shape;
    *shape = paged;
    return STATUS_OK;
}
