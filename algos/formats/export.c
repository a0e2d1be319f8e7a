/* export.c - writes an event graph as MSCCL XML or as a SimGrid replay file. */
#include "algos/formats/export.h"

#include <limits.h>
#include <stdckdint.h>
#include <stdlib.h>
#include <string.h>

#include "algos/formats/export_internal.h"
#include "algos/formats/msccl.h"

#define NONE UINT32_MAX
#define MSCCL_LARGEST_VECTOR "1099511627776" /* 1 TiB, because MSCCL files must declare a maximum vector size */
#define MSCCL_LAST_ATTRIBUTES "inplace=\"1\" outofplace=\"0\" minBytes=\"0\" maxBytes=\"" MSCCL_LARGEST_VECTOR "\">"

/* ---- MSCCL ---- */

/* An MSCCL thread block (tb). It has one job on one channel: sending to a peer, receiving from a peer, or local ops. */
struct block {
    uint16_t lane;
    int32_t send, recv;
    uint32_t steps;
    uint32_t *known; /* This thread block has already waited for the first known[b] steps of thread block b. */
    struct text text;
};

/* The position of an event's <step> in the XML output. */
struct step {
    uint32_t block, step;
    size_t flag; /* offset of the step's `hasdep` digit in the XML text of its thread block */
};

struct msccl_writer {
    struct region memory;
    const struct event_list *worker;
    struct step *step; /* [events] */
    struct block *block;
    uint32_t blocks;
    size_t block_capacity;
    uint32_t *waits; /* per thread block: the event that the current step waits for, or NONE */
};

/* True if the event needs its own <step>. A RECV_REDUCE has two events, but MSCCL needs only one step (`rrc`). */
static bool is_step(const struct graph_event *event)
{
    return event->kind != EVENT_RECV || event->op.kind == OP_RECV;
}

static enum status find_block(struct msccl_writer *w, const struct op *op, uint32_t *index)
{
    const int32_t send = op->kind == OP_SEND ? op->peer : -1;
    const int32_t recv = op->kind == OP_RECV || op->kind == OP_RECV_REDUCE ? op->peer : -1;
    for (*index = 0; *index < w->blocks; ++*index) {
        const struct block *block = &w->block[*index];
        if (block->lane == op->lane && block->send == send && block->recv == recv)
            return STATUS_OK;
    }
    TRY(GROW_IN(&w->memory, w->block, w->block_capacity, (size_t)w->blocks + 1));
    w->block[w->blocks++] = (struct block){.lane = op->lane, .send = send, .recv = recv};
    return STATUS_OK;
}

static enum status make_blocks(struct msccl_writer *w)
{
    TRY(NEW_IN(&w->memory, w->step, w->worker->events));
    for (size_t i = 0; i < w->worker->events; i++)
        if (is_step(&w->worker->event[i]))
            TRY(find_block(w, &w->worker->event[i].op, &w->step[i].block));
    for (uint32_t b = 0; b < w->blocks; b++)
        TRY(NEW_IN(&w->memory, w->block[b].known, w->blocks));
    return NEW_IN(&w->memory, w->waits, w->blocks);
}

/* Fill w->waits with the events that event `i` must still wait for, and return their number. Only the latest such event
 * of each other thread block is stored. */
static uint32_t find_waits(struct msccl_writer *w, size_t i)
{
    const struct graph_event *event = &w->worker->event[i];
    struct block *block = &w->block[w->step[i].block];
    uint32_t count = 0;
    for (uint32_t b = 0; b < w->blocks; b++)
        w->waits[b] = NONE;
    for (size_t k = 0; k < event->count; k++) {
        const uint32_t f = w->worker->dependency[event->first_dependency + k];
        const struct step *step = &w->step[f];
        if (!is_step(&w->worker->event[f]) || step->block == w->step[i].block || step->step < block->known[step->block])
            continue;
        count += w->waits[step->block] == NONE;
        w->waits[step->block] = f;
        block->known[step->block] = step->step + 1;
    }
    return count;
}

static void write_operand(struct text *text, const char *which, const struct range *range)
{
    text_addf(text, " %sbuf=\"%c\" %soff=\"%u\"", which, range->buffer == BUFFER_VECTOR ? 'i' : 's', which,
              (unsigned)range->chunk);
}

/* Close a <step> tag with a dependency on event `f`, which may be NONE. The step of `f` gets hasdep="1". */
static void write_wait(struct msccl_writer *w, struct block *block, uint32_t f)
{
    if (f == NONE) {
        text_add(&block->text, " depid=\"-1\" deps=\"-1\" hasdep=\"0\"/>\n");
    } else {
        const struct step *step = &w->step[f];
        struct text *other = &w->block[step->block].text;
        text_addf(&block->text, " depid=\"%u\" deps=\"%u\" hasdep=\"0\"/>\n", (unsigned)step->block,
                  (unsigned)step->step);
        if (!other->failed)
            other->data[step->flag] = '1';
    }
    block->steps++;
}

/* Write event i as a step. A step can have one dependency, so each additional one needs a nop before it. */
static void write_step(struct msccl_writer *w, size_t i)
{
    static const char *const types[OP_KINDS] = {
        [OP_SEND] = "s", [OP_RECV] = "r", [OP_RECV_REDUCE] = "rrc", [OP_REDUCE] = "re", [OP_COPY] = "cpy"};
    const struct op *op = &w->worker->event[i].op;
    struct block *block = &w->block[w->step[i].block];
    uint32_t left = find_waits(w, i), last = NONE;
    for (uint32_t b = 0; b < w->blocks; b++) {
        if (w->waits[b] == NONE)
            continue;
        last = w->waits[b];
        if (--left == 0)
            break;
        text_addf(&block->text,
                  "      <step s=\"%u\" type=\"nop\" srcbuf=\"i\" srcoff=\"-1\" dstbuf=\"i\" dstoff=\"-1\" cnt=\"0\"",
                  (unsigned)block->steps);
        write_wait(w, block, last);
    }
    text_addf(&block->text, "      <step s=\"%u\" type=\"%s\"", (unsigned)block->steps, types[op->kind]);
    write_operand(&block->text, "src", op_has_src(op) ? &op->src : &op->dst);
    write_operand(&block->text, "dst", op->kind == OP_SEND ? &op->src : &op->dst);
    text_addf(&block->text, " cnt=\"%u\"", (unsigned)(op->kind == OP_SEND ? op->src.chunks : op->dst.chunks));
    w->step[i].step = block->steps;
    write_wait(w, block, last);
    w->step[i].flag = block->text.length - strlen("0\"/>\n");
}

/* Call release_writer() even after a failure. */
static enum status write_blocks(struct msccl_writer *w)
{
    TRY(make_blocks(w));
    for (size_t i = 0; i < w->worker->events; i++)
        if (is_step(&w->worker->event[i]))
            write_step(w, i);
    return STATUS_OK;
}

static void release_writer(struct msccl_writer *w)
{
    for (uint32_t b = 0; b < w->blocks; b++)
        text_release(&w->block[b].text);
    region_release(&w->memory);
}

enum status export_most_steps(const struct exporter *x, uint32_t *steps)
{
    *steps = 0;
    for (int r = 0; r < x->request.shape->workers; r++) {
        struct msccl_writer w = {.worker = &x->graph.worker[r]};
        const enum status status = write_blocks(&w);
        for (uint32_t b = 0; b < w.blocks; b++)
            if (w.block[b].steps > *steps)
                *steps = w.block[b].steps;
        release_writer(&w);
        TRY(status);
    }
    return STATUS_OK;
}

static enum status write_gpu(const struct exporter *x, int rank, struct text *text)
{
    enum status status = STATUS_OK;
    const struct shape *shape = x->request.shape;
    struct msccl_writer w = {.worker = &x->graph.worker[rank]};
    TRY_TO(done, write_blocks(&w));
    text_addf(text, "  <gpu id=\"%d\" i_chunks=\"%u\" o_chunks=\"0\" s_chunks=\"%u\">\n", rank, (unsigned)shape->chunks,
              (unsigned)(shape->chunks * shape->scratch));
    for (uint32_t b = 0; b < w.blocks; b++) {
        const struct block *block = &w.block[b];
        text_addf(text, "    <tb id=\"%u\" send=\"%d\" recv=\"%d\" chan=\"%u\">\n", (unsigned)b, (int)block->send,
                  (int)block->recv, (unsigned)block->lane);
        TRY_TO(done, text_check(&block->text));
        text_add_bytes(text, text_string(&block->text), block->text.length);
        text_add(text, "    </tb>\n");
    }
    text_add(text, "  </gpu>\n");
done:
    release_writer(&w);
    return status;
}

static enum status write_msccl(const struct exporter *x, struct text *text)
{
    const struct shape *shape = x->request.shape;
    text_add(text, "<algo name=\"");
    for (const char *c = x->request.name; *c != '\0'; c++)
        text_add_bytes(text, strchr("<>&\"", *c) == nullptr ? c : "_", 1);
    text_addf(text,
              "\" proto=\"Simple\" nchannels=\"%u\" nchunksperloop=\"%u\" ngpus=\"%d\" "
              "coll=\"allreduce\" " MSCCL_LAST_ATTRIBUTES "\n",
              (unsigned)shape->lanes, (unsigned)shape->chunks, shape->workers);
    for (int r = 0; r < shape->workers; r++)
        TRY(write_gpu(x, r, text));
    text_add(text, "</algo>\n");
    return STATUS_OK;
}

static enum status check_msccl(const struct export_request *request)
{
    const struct shape *shape = request->shape;
    const size_t most = shape->scratch > 1 ? (size_t)shape->chunks * shape->scratch : shape->chunks;
    if (shape->workers > EXPORT_MSCCL_WORKERS)
        return fail(STATUS_REFUSED, "%s as msccl: %d workers, but at most %d are supported", request->name,
                    shape->workers, EXPORT_MSCCL_WORKERS);
    if (most > MSCCL_MOST_CHUNKS)
        return fail(STATUS_REFUSED, "%s as msccl: a buffer needs %zu chunks, but MSCCL supports at most %d",
                    request->name, most, MSCCL_MOST_CHUNKS);
    return STATUS_OK;
}

/* ---- SimGrid ---- */

static void write_simgrid_wait(const struct exporter *x, int rank, const struct graph_event *event, struct text *text)
{
    const bool sends = event->kind == EVENT_SEND;
    text_addf(text, "%d wait %d %d %d\n", rank, sends ? rank : (int)event->op.peer, sends ? (int)event->op.peer : rank,
              export_tag(x, event));
}

/* Write event i. First write a `wait` line for each message that the event needs, unless one was already written. */
static void write_simgrid_event(const struct exporter *x, int rank, size_t i, bool *waited, struct text *text)
{
    const struct event_list *worker = &x->graph.worker[rank];
    const struct graph_event *event = &worker->event[i];
    for (size_t k = 0; k < event->count; k++) {
        const uint32_t f = worker->dependency[event->first_dependency + k];
        if (!waited[f] && worker->event[f].kind != EVENT_REDUCE)
            write_simgrid_wait(x, rank, &worker->event[f], text);
        waited[f] = true;
    }
    if (event->kind == EVENT_REDUCE)
        text_addf(text, "%d compute %zu\n", rank, event->elements);
    else
        text_addf(text, "%d %s %d %d %zu\n", rank, event->kind == EVENT_SEND ? "isend" : "irecv", (int)event->op.peer,
                  export_tag(x, event), export_bytes(x, event));
}

static enum status write_simgrid_worker(const struct exporter *x, int rank, struct text *text)
{
    const struct event_list *worker = &x->graph.worker[rank];
    bool *waited;
    TRY(NEW(waited, worker->events));
    text_addf(text, "%d init\n", rank);
    for (size_t i = 0; i < worker->events; i++)
        write_simgrid_event(x, rank, i, waited, text);
    for (size_t i = 0; i < worker->events; i++)
        if (!waited[i] && worker->event[i].kind != EVENT_REDUCE)
            write_simgrid_wait(x, rank, &worker->event[i], text);
    text_addf(text, "%d finalize\n", rank);
    free(waited);
    return STATUS_OK;
}

static enum status write_simgrid(const struct exporter *x, struct text *text)
{
    text_add(text, "# " EXPORT_SIGNATURE "\n");
    for (int r = 0; r < x->request.shape->workers; r++)
        TRY(write_simgrid_worker(x, r, text));
    return STATUS_OK;
}

/* ---- entry points ---- */

static enum status check_request(const struct export_request *request, enum export_format format)
{
    size_t bytes = 0;
    if ((request->shape->traits & TRAIT_INEXACT) != 0)
        return fail(STATUS_REFUSED, "%s is not an allreduce: there is nothing to export", request->name);
    if (ckd_mul(&bytes, request->count, request->element_bytes) || bytes > INT64_MAX)
        return fail(STATUS_REFUSED, "%zu elements of %zu bytes are too large to export", request->count,
                    request->element_bytes);
    return format == EXPORT_MSCCL ? check_msccl(request) : STATUS_OK;
}

static enum status check_event(const struct exporter *x, const struct graph_event *event)
{
    if (event->op.kind == OP_SCALE || event->op.weight != 1 || op_dst_weight(&event->op) != 1)
        return fail(STATUS_REFUSED, "%s computes weighted sums, which the export formats can't express",
                    x->request.name);
    if (event->sequence > (uint32_t)(INT_MAX / x->request.shape->lanes) - 1)
        return fail(STATUS_REFUSED, "%s: %u messages between two workers exceed the range of tags", x->request.name,
                    (unsigned)event->sequence);
    return STATUS_OK;
}

enum status export_begin(const struct export_request *request, enum export_format format, struct exporter *x)
{
    enum status status = STATUS_OK;
    *x = (struct exporter){.request = *request, .format = format};
    TRY(check_request(request, format));
    TRY(event_graph_build(request->shape, format == EXPORT_MSCCL ? request->shape->chunks : request->count,
                          format != EXPORT_MSCCL, &x->graph));
    for (int r = 0; r < request->shape->workers; r++)
        for (size_t i = 0; i < x->graph.worker[r].events; i++)
            TRY_TO(done, check_event(x, &x->graph.worker[r].event[i]));
done:
    if (status < 0)
        export_end(x);
    return status;
}

const char *export_mark(enum export_format format)
{
    static const char *const marks[] = {[EXPORT_MSCCL] = MSCCL_LAST_ATTRIBUTES,
                                        [EXPORT_GOAL] = EXPORT_SIGNATURE,
                                        [EXPORT_SIMGRID] = EXPORT_SIGNATURE,
                                        [EXPORT_CHAKRA] = " lane "}; /* in the name of the first node */
    return marks[format];
}

int export_files(const struct exporter *x)
{
    return x->format == EXPORT_CHAKRA ? x->request.shape->workers : 1;
}

enum status export_file(const struct exporter *x, int index, struct text *text)
{
    switch (x->format) {
    case EXPORT_MSCCL:
        TRY(write_msccl(x, text));
        break;
    case EXPORT_GOAL:
        TRY(export_goal(x, text));
        break;
    case EXPORT_SIMGRID:
        TRY(write_simgrid(x, text));
        break;
    case EXPORT_CHAKRA:
        TRY(export_chakra(x, index, text));
        break;
    }
    return text_check(text);
}

void export_end(struct exporter *x)
{
    event_graph_release(&x->graph);
}
