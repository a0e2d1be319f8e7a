/* msccl_run.c - executes the steps of an MSCCL file on symbolic values.
 *
 * A cell is one chunk of one GPU's buffer. It records which vector chunk it holds and which GPUs contributed. Races are
 * found with one vector clock per thread block, as in FastTrack (Flanagan, Freund 2009).
 */
#include "algos/formats/msccl_run.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#define NONE UINT32_MAX
constexpr size_t MOST_CELL_BYTES = (size_t)256 << 20;
constexpr size_t MOST_TOUCHES = (size_t)1 << 24;

/* The step that accessed a cell. */
struct access {
    uint32_t block, step; /* index into msccl.block, and step number within that block */
};

struct cell {
    uint32_t leaf; /* the vector chunk that the cell holds; NONE if never written */
    struct access writer;
    struct access *readers; /* reads since the last write, at most one per block */
    size_t count, capacity;
};

struct runner {
    struct region memory;
    const struct msccl *msccl;
    struct msccl_run *run;
    size_t words;  /* length, in 64-bit words, of a bit set with one bit per GPU */
    size_t *cells; /* [workers + 1] index in cell[] of each GPU's first chunk */
    struct cell *cell;
    uint64_t *sets;      /* [cells * words] */
    uint64_t **payload;  /* [steps] for each chunk of the message sent, the set of GPUs that contributed */
    uint32_t *done;      /* [blocks] steps complete */
    uint32_t **clock;    /* [blocks] vector clock over the blocks of the same GPU */
    uint32_t **snapshot; /* [steps] vector clock after the step; saved only if another step depends on it */
    uint32_t *waiters;   /* [blocks] first block that waits for this one, or NONE */
    uint32_t *next;      /* [blocks] next block in the same `waiters` list */
    uint32_t *queue;     /* [blocks] runnable blocks, without duplicates */
    size_t queued;
    size_t ran; /* steps in run->order */
};

#define wrong(r, ...) MSCCL_FAIL((r)->msccl, __VA_ARGS__)

/* ---- memory ---- */

static enum status too_large(const struct msccl *msccl, const char *what, size_t count)
{
    return fail(STATUS_REFUSED, "%s: %zu %s are too many to be checked", msccl->file, count, what);
}

static enum status make_run(const struct msccl *msccl, struct msccl_run *run)
{
    TRY(NEW_IN(&run->memory, run->order, msccl->steps));
    TRY(NEW_IN(&run->memory, run->touch, msccl->steps + 1));
    TRY(NEW_IN(&run->memory, run->to, msccl->steps));
    TRY(NEW_IN(&run->memory, run->from, msccl->steps));
    TRY(NEW_IN(&run->memory, run->block, msccl->steps));
    TRY(NEW_IN(&run->memory, run->gpu, msccl->blocks));
    for (size_t s = 0; s < msccl->steps; s++)
        run->touch[s + 1] = run->touch[s] + msccl->step[s].count;
    if (run->touch[msccl->steps] > MOST_TOUCHES)
        return too_large(msccl, "chunks handled by all steps", run->touch[msccl->steps]);
    TRY(NEW_IN(&run->memory, run->leaf, run->touch[msccl->steps]));
    TRY(NEW_IN(&run->memory, run->complete, run->touch[msccl->steps]));
    for (int g = 0; g < msccl->workers; g++)
        for (size_t b = msccl->gpu[g].block; b < msccl->gpu[g].block + msccl->gpu[g].blocks; b++) {
            run->gpu[b] = g;
            for (size_t s = 0; s < msccl->block[b].steps; s++)
                run->block[msccl->block[b].step + s] = (uint32_t)b;
        }
    return STATUS_OK;
}

void msccl_run_release(struct msccl_run *run)
{
    region_release(&run->memory);
    *run = (struct msccl_run){};
}

/* Allocate a cell for each chunk of each buffer. Input and output get the full size, even if the file declares less. */
static enum status make_cells(struct runner *r)
{
    const struct msccl *msccl = r->msccl;
    const size_t p = (size_t)msccl->workers;
    TRY(NEW_IN(&r->memory, r->cells, p + 1));
    for (size_t g = 0; g < p; g++)
        r->cells[g + 1] = r->cells[g] + 2 * (size_t)msccl->chunks + msccl->gpu[g].chunks[MSCCL_SCRATCH];
    r->words = (p + 63) / 64;
    if (r->cells[p] > MOST_CELL_BYTES / (sizeof(struct cell) + r->words * sizeof(uint64_t)))
        return too_large(msccl, "chunks in the buffers of all gpus", r->cells[p]);
    TRY(NEW_IN(&r->memory, r->cell, r->cells[p]));
    TRY(NEW_IN(&r->memory, r->sets, r->cells[p] * r->words));
    for (size_t g = 0; g < p; g++)
        for (size_t c = r->cells[g]; c < r->cells[g + 1]; c++) {
            const bool input = c < r->cells[g] + msccl->chunks;
            r->cell[c].leaf = input ? (uint32_t)(c - r->cells[g]) : NONE;
            r->cell[c].writer.block = NONE;
            if (input)
                r->sets[c * r->words + g / 64] = (uint64_t)1 << (g % 64);
        }
    return STATUS_OK;
}

static enum status make_runner(struct runner *r)
{
    const struct msccl *msccl = r->msccl;
    TRY(make_cells(r));
    TRY(NEW_IN(&r->memory, r->payload, msccl->steps));
    TRY(NEW_IN(&r->memory, r->done, msccl->blocks));
    TRY(NEW_IN(&r->memory, r->clock, msccl->blocks));
    TRY(NEW_IN(&r->memory, r->snapshot, msccl->steps));
    TRY(NEW_IN(&r->memory, r->waiters, msccl->blocks));
    TRY(NEW_IN(&r->memory, r->next, msccl->blocks));
    TRY(NEW_IN(&r->memory, r->queue, msccl->blocks));
    size_t clock_bytes = 0;
    for (size_t b = 0; b < msccl->blocks; b++) {
        const size_t bytes = msccl->gpu[r->run->gpu[b]].blocks * sizeof(uint32_t);
        size_t clocks = 1;
        for (size_t s = 0; s < msccl->block[b].steps; s++)
            clocks += msccl->step[msccl->block[b].step + s].awaited;
        clock_bytes += clocks * bytes;
        if (clock_bytes > MOST_CELL_BYTES)
            return too_large(msccl, "interdependent thread blocks", msccl->blocks);
        TRY(NEW_IN(&r->memory, r->clock[b], bytes / sizeof(uint32_t)));
        r->waiters[b] = NONE;
    }
    return STATUS_OK;
}

static void release_runner(struct runner *r)
{
    const struct msccl *msccl = r->msccl;
    for (size_t c = 0; r->cell != nullptr && c < r->cells[msccl->workers]; c++)
        free(r->cell[c].readers);
    for (size_t s = 0; r->payload != nullptr && s < msccl->steps; s++)
        free(r->payload[s]);
    region_release(&r->memory);
}

/* ---- matching ---- */

/* Return the thread block on GPU `peer` that is connected to GPU `self` on `channel`, or NULL. `receives` selects the
 * receiving thread block (true) or the sending one (false). */
static const struct msccl_block *other_end(const struct msccl *msccl, int peer, int self, uint16_t channel,
                                           bool receives)
{
    const struct msccl_gpu *gpu = &msccl->gpu[peer];
    for (size_t b = gpu->block; b < gpu->block + gpu->blocks; b++) {
        const struct msccl_block *block = &msccl->block[b];
        if (block->channel == channel && (receives ? block->recv : block->send) == self)
            return block;
    }
    return nullptr;
}

/* Advance *at to the next receiving step, or sending step if `receives` is false. Returns false if there is none. */
static bool next_message(const struct msccl *msccl, const struct msccl_block *block, bool receives, size_t *at)
{
    for (; block != nullptr && *at < block->steps; ++*at) {
        const struct msccl_form *form = msccl->step[block->step + *at].form;
        if (receives ? form->receives : form->sends)
            return true;
    }
    return false;
}

static enum status match_sends(const struct runner *r, size_t b)
{
    const struct msccl *msccl = r->msccl;
    const struct msccl_block *block = &msccl->block[b];
    const struct msccl_block *peer = other_end(msccl, block->send, r->run->gpu[b], block->channel, true);
    size_t s = 0, t = 0;
    for (; next_message(msccl, block, false, &s); s++, t++) {
        const size_t send = block->step + s;
        const struct msccl_step *step = &msccl->step[send];
        if (!next_message(msccl, peer, true, &t))
            return wrong(r, step->line, "this step sends to gpu %d on channel %u, but there is no matching receive",
                         block->send, (unsigned)block->channel);
        const size_t recv = peer->step + t;
        if (msccl->step[recv].count != step->count)
            return wrong(r, step->line, "this step sends %u chunks to gpu %d, which expects %u (line %d)",
                         (unsigned)step->count, block->send, (unsigned)msccl->step[recv].count, msccl->step[recv].line);
        r->run->to[send] = recv;
        r->run->from[recv] = send;
    }
    return STATUS_OK;
}

static enum status match_messages(const struct runner *r)
{
    const struct msccl *msccl = r->msccl;
    for (size_t s = 0; s < msccl->steps; s++)
        r->run->to[s] = r->run->from[s] = MSCCL_NO_STEP;
    for (size_t b = 0; b < msccl->blocks; b++)
        if (msccl->block[b].send >= 0)
            TRY(match_sends(r, b));
    for (size_t s = 0; s < msccl->steps; s++)
        if (msccl->step[s].form->receives && r->run->from[s] == MSCCL_NO_STEP) {
            const struct msccl_block *block = &msccl->block[r->run->block[s]];
            return wrong(r, msccl->step[s].line,
                         "this step receives from gpu %d on channel %u, but there is no matching send", block->recv,
                         (unsigned)block->channel);
        }
    return STATUS_OK;
}

/* ---- accesses ---- */

static size_t cell_of(const struct runner *r, int gpu, const struct msccl_location *location)
{
    return r->cells[gpu] + location->buffer * (size_t)r->msccl->chunks + location->offset;
}

static uint64_t *set_of(const struct runner *r, size_t cell)
{
    return r->sets + cell * r->words;
}

/* True if the access `before` happens before the current step of block b. */
static bool ordered(const struct runner *r, const struct access *before, uint32_t b)
{
    const size_t first = r->msccl->gpu[r->run->gpu[b]].block;
    return before->block == NONE || before->block == b || r->clock[b][before->block - first] > before->step;
}

static enum status race(const struct runner *r, const struct msccl_step *step, const struct access *before)
{
    const int line = r->msccl->step[r->msccl->block[before->block].step + before->step].line;
    return wrong(r, step->line, "race: this step and line %d touch the same chunk, and no dependency orders them",
                 line);
}

static enum status read_cell(struct runner *r, size_t c, uint32_t b, const struct msccl_step *step)
{
    struct cell *cell = &r->cell[c];
    if (cell->leaf == NONE)
        return wrong(r, step->line, "this step reads a chunk that may not have been written yet");
    if (!ordered(r, &cell->writer, b))
        return race(r, step, &cell->writer);
    const struct access mine = {.block = b, .step = r->done[b]};
    for (size_t i = 0; i < cell->count; i++)
        if (cell->readers[i].block == b) {
            cell->readers[i] = mine;
            return STATUS_OK;
        }
    TRY(GROW(cell->readers, cell->capacity, cell->count + 1));
    cell->readers[cell->count++] = mine;
    return STATUS_OK;
}

static enum status write_cell(struct runner *r, size_t c, uint32_t b, const struct msccl_step *step)
{
    struct cell *cell = &r->cell[c];
    if (!ordered(r, &cell->writer, b))
        return race(r, step, &cell->writer);
    for (size_t i = 0; i < cell->count; i++)
        if (!ordered(r, &cell->readers[i], b))
            return race(r, step, &cell->readers[i]);
    cell->count = 0;
    cell->writer = (struct access){.block = b, .step = r->done[b]};
    return STATUS_OK;
}

/* ---- steps ---- */

/* Add `set` to `into`; they must be disjoint. *complete is true if the union contains every GPU. */
static enum status add_set(const struct runner *r, const struct msccl_step *step, uint32_t leaf, uint64_t *into,
                           const uint64_t *set, bool *complete)
{
    size_t members = 0;
    for (size_t w = 0; w < r->words; w++) {
        if (into[w] & set[w]) {
            const int doubled = (int)(w * 64) + __builtin_ctzll(into[w] & set[w]);
            return wrong(r, step->line, "this step adds the contribution of gpu %d to chunk %u twice", doubled,
                         (unsigned)leaf);
        }
        into[w] |= set[w];
        members += (size_t)__builtin_popcountll(into[w]);
    }
    *complete = members == (size_t)r->msccl->workers;
    return STATUS_OK;
}

/* Execute a step on its k-th chunk. *leaf identifies the vector chunk, and `set` lists the GPUs summed so far. The
 * caller fills both in for the received data. This function updates them to describe the step's result. */
static enum status run_chunk(struct runner *r, uint32_t b, const struct msccl_step *step, uint32_t k, uint64_t *set,
                             uint32_t *leaf, bool *complete)
{
    assert(r->cell != nullptr);
    const int gpu = r->run->gpu[b];
    const size_t bytes = r->words * sizeof(uint64_t);
    const size_t src = cell_of(r, gpu, &step->src) + k, dst = cell_of(r, gpu, &step->dst) + k;
    if (step->form->src) {
        TRY(read_cell(r, src, b, step));
        if (!step->form->receives) {
            memcpy(set, set_of(r, src), bytes);
            *leaf = r->cell[src].leaf;
        }
    }
    if (step->form->reduces) {
        const size_t operand = step->type == MSCCL_RE ? dst : src;
        if (step->type == MSCCL_RE)
            TRY(read_cell(r, dst, b, step));
        if (r->cell[operand].leaf != *leaf)
            return wrong(r, step->line, "this step adds data of different chunks, %u and %u", (unsigned)*leaf,
                         (unsigned)r->cell[operand].leaf);
        TRY(add_set(r, step, *leaf, set, set_of(r, operand), complete));
    }
    if (step->form->dst) {
        TRY(write_cell(r, dst, b, step));
        memcpy(set_of(r, dst), set, bytes);
        r->cell[dst].leaf = *leaf;
    }
    return STATUS_OK;
}

static enum status run_step(struct runner *r, uint32_t b, size_t s)
{
    const struct msccl_step *step = &r->msccl->step[s];
    uint32_t *leaf = &r->run->leaf[r->run->touch[s]];
    if (step->form->receives) {
        const size_t from = r->run->from[s];
        r->payload[s] = r->payload[from];
        r->payload[from] = nullptr;
        memcpy(leaf, &r->run->leaf[r->run->touch[from]], step->count * sizeof(uint32_t));
    } else {
        TRY(NEW(r->payload[s], step->count * r->words));
    }
    for (uint32_t k = 0; k < step->count; k++)
        TRY(run_chunk(r, b, step, k, r->payload[s] + k * r->words, &leaf[k], &r->run->complete[r->run->touch[s] + k]));
    if (!step->form->sends) {
        free(r->payload[s]);
        r->payload[s] = nullptr;
    }
    return STATUS_OK;
}

/* ---- order ---- */

/* Return the thread block that thread block `b` must wait for before its next step, or NONE. */
static uint32_t awaited_block(const struct runner *r, uint32_t b)
{
    const struct msccl *msccl = r->msccl;
    const size_t s = msccl->block[b].step + r->done[b];
    const struct msccl_step *step = &msccl->step[s];
    if (step->depends_block >= 0) {
        const uint32_t d = (uint32_t)(msccl->gpu[r->run->gpu[b]].block + (size_t)step->depends_block);
        if (r->done[d] <= step->depends_step)
            return d;
    }
    if (step->form->receives) {
        const size_t from = r->run->from[s];
        const uint32_t sender = r->run->block[from];
        if (r->done[sender] <= from - msccl->block[sender].step)
            return sender;
    }
    return NONE;
}

/* Merge the clock of the step's dependency into the clock of block b. */
static void take_clock(struct runner *r, uint32_t b, const struct msccl_step *step)
{
    const struct msccl_gpu *gpu = &r->msccl->gpu[r->run->gpu[b]];
    r->clock[b][b - gpu->block] = r->done[b];
    if (step->depends_block < 0)
        return;
    const uint32_t *other =
        r->snapshot[r->msccl->block[gpu->block + (size_t)step->depends_block].step + step->depends_step];
    for (size_t i = 0; other != nullptr && i < gpu->blocks; i++)
        if (other[i] > r->clock[b][i])
            r->clock[b][i] = other[i];
}

static enum status leave_clock(struct runner *r, uint32_t b, size_t s)
{
    const struct msccl_gpu *gpu = &r->msccl->gpu[r->run->gpu[b]];
    r->clock[b][b - gpu->block] = r->done[b];
    if (!r->msccl->step[s].awaited)
        return STATUS_OK;
    TRY(NEW_IN(&r->memory, r->snapshot[s], gpu->blocks));
    memcpy(r->snapshot[s], r->clock[b], gpu->blocks * sizeof(uint32_t));
    return STATUS_OK;
}

/* Run block b until it must wait. If it made progress, wake the blocks that wait for it. */
static enum status run_block(struct runner *r, uint32_t b)
{
    const struct msccl_block *block = &r->msccl->block[b];
    const size_t ran = r->ran;
    while (r->done[b] < block->steps) {
        const uint32_t awaited = awaited_block(r, b);
        if (awaited != NONE) {
            r->next[b] = r->waiters[awaited];
            r->waiters[awaited] = b;
            break;
        }
        const size_t s = block->step + r->done[b];
        take_clock(r, b, &r->msccl->step[s]);
        TRY(run_step(r, b, s));
        r->run->order[r->ran++] = s;
        r->done[b]++;
        TRY(leave_clock(r, b, s));
    }
    while (r->ran > ran && r->waiters[b] != NONE) {
        r->queue[r->queued++] = r->waiters[b];
        r->waiters[b] = r->next[r->waiters[b]];
    }
    return STATUS_OK;
}

static enum status report_cycle(const struct runner *r)
{
    const struct msccl *msccl = r->msccl;
    uint32_t b = 0;
    while (r->done[b] == msccl->block[b].steps)
        b++;
    for (size_t i = 0; i < msccl->blocks; i++) /* Follow the waits far enough to be inside the cycle. */
        b = awaited_block(r, b);
    const uint32_t other = awaited_block(r, b);
    return wrong(r, msccl->step[msccl->block[b].step + r->done[b]].line,
                 "deadlock: this step is in a wait cycle with line %d",
                 msccl->step[msccl->block[other].step + r->done[other]].line);
}

static enum status run_blocks(struct runner *r)
{
    for (size_t b = 0; b < r->msccl->blocks; b++)
        r->queue[r->queued++] = (uint32_t)(r->msccl->blocks - 1 - b);
    while (r->queued > 0)
        TRY(run_block(r, r->queue[--r->queued]));
    return r->ran < r->msccl->steps ? report_cycle(r) : STATUS_OK;
}

/* ---- results ---- */

static enum status check_results(const struct runner *r)
{
    const struct msccl *msccl = r->msccl;
    for (int g = 0; g < msccl->workers; g++)
        for (uint32_t c = 0; c < msccl->chunks; c++) {
            const struct msccl_location location = {.buffer = msccl->in_place ? MSCCL_INPUT : MSCCL_OUTPUT,
                                                    .offset = c};
            const size_t cell = cell_of(r, g, &location);
            if (r->cell[cell].leaf == NONE)
                return wrong(r, msccl->gpu[g].line, "gpu %d never writes chunk %u of its output", g, (unsigned)c);
            if (r->cell[cell].leaf != c)
                return wrong(r, msccl->gpu[g].line, "gpu %d ends with chunk %u at the offset of chunk %u", g,
                             (unsigned)r->cell[cell].leaf, (unsigned)c);
            for (int i = 0; i < msccl->workers; i++)
                if (!((set_of(r, cell)[i / 64] >> (i % 64)) & 1))
                    return wrong(r, msccl->gpu[g].line, "gpu %d ends with chunk %u without the contribution of gpu %d",
                                 g, (unsigned)c, i);
        }
    return STATUS_OK;
}

enum status msccl_run(const struct msccl *msccl, struct msccl_run *run)
{
    enum status status = STATUS_OK;
    struct runner r = {.msccl = msccl, .run = run};
    *run = (struct msccl_run){};
    TRY_TO(done, make_run(msccl, run));
    TRY_TO(done, match_messages(&r));
    TRY_TO(done, make_runner(&r));
    TRY_TO(done, run_blocks(&r));
    TRY_TO(done, check_results(&r));
done:
    release_runner(&r);
    if (status < 0)
        msccl_run_release(run);
    return status;
}
