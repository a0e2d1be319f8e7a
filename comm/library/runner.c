/* runner.c - from a call to its schedule, its cached collective and its buffers.
 *
 * The cache keeps the most recently used collectives. Reduce-scatter, and reductions of misaligned or partly
 * overlapping buffers, copy through a staging buffer, which grows to the largest such call and stays until the group
 * is closed. */
#include "comm/library/runner.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/interpreter/paging.h"
#include "algos/mixing/mixing.h"
#include "algos/plan/spec_shape.h"
#include "base/file.h"
#include "comm/plugins/plugins.h"

constexpr int ENTRIES_MOST = 128;
constexpr size_t SCRATCH_MOST = (size_t)512 << 20;

struct cached {
    TAILQ_ENTRY(cached) link;
    struct call call; /* Its spec points to `spec`. */
    char *spec;
    struct text name;
    uint64_t period; /* steps after which the schedule repeats; 0 = never */
    struct shape *shape;
    struct operand operand;
    struct collective *collective;
    size_t scratch;
    float *residual; /* the runner's, or NULL; outlives the entry, because dropping it would change results */
};

static const struct {
    const char *name, *spec;
    enum goal goal;
    bool has_blocks; /* The vector consists of one block per worker. */
} kinds[] = {
    [CALL_ALLREDUCE] = {"allreduce", "auto", GOAL_ALLREDUCE, false},
    [CALL_BROADCAST] = {"broadcast", "broadcast", GOAL_BROADCAST, false},
    [CALL_ALLGATHER] = {"allgather", "allgather", GOAL_ALLGATHER, true},
    [CALL_REDUCE_SCATTER] = {"reduce-scatter", "reduce-scatter", GOAL_REDUCE_SCATTER, true},
    [CALL_MIX] = {"mix", "one-peer-exponential", GOAL_ALLREDUCE, false},
    [CALL_BARRIER] = {"barrier", "recursive-doubling", GOAL_ALLREDUCE, false},
    /* Every worker sends in the first round, so a peer in any other call detects the mismatch. */
    [CALL_CLOSE] = {"close", "circulant", GOAL_ALLREDUCE, true},
    [CALL_USE_GPU] = {"use a GPU", "recursive-doubling", GOAL_ALLREDUCE, false},
};

const char *call_name(enum call_kind kind)
{
    return kinds[kind].name;
}

const char *call_default_spec(enum call_kind kind)
{
    return kinds[kind].spec;
}

size_t call_element_bytes(const struct call *call)
{
    return call->kind == CALL_BROADCAST || call->kind == CALL_ALLGATHER ? 1 : dtype_size(call->dtype);
}

static size_t vector_bytes(const struct runner *runner, const struct call *call)
{
    return call->bytes * (kinds[call->kind].has_blocks ? (size_t)runner->layout->workers : 1);
}

bool runner_wire_applies(const struct runner *runner, const struct call *call)
{
    if (runner->wire.codec == nullptr || call->kind != CALL_ALLREDUCE || call->is_exact)
        return false;
    const bool adds = call->op == REDUCE_SUM || call->op == REDUCE_AVG;
    const bool fits_f32 = call->dtype == DTYPE_F32 || dtype_is_half(call->dtype);
    const bool compresses = wire_format_changes(&runner->wire, DTYPE_F32); /* "f32" stands for no compression. */
    const size_t page = wire_format_page(&runner->wire);
    if (page > 0)
        return adds && fits_f32 && paging_applies(page, runner->layout, call->bytes / dtype_size(call->dtype));
    return adds && fits_f32 && compresses && wire_format_changes(&runner->wire, call->dtype);
}

static bool is_on_gpu(const struct call *call)
{
    return call->input_event != nullptr;
}

static bool is_widened(const struct cached *entry)
{
    return entry->operand.dtype != entry->call.dtype;
}

/* ---- schedules ---- */

static enum status plan_mixing(const struct runner *runner, struct spec *spec, struct cached *entry)
{
    struct mixing *mixing = nullptr;
    enum status status;
    TRY(spec_parse_graph(entry->call.spec, spec));
    TRY(spec_read_files(spec, file_read_for_spec, nullptr));
    TRY(mixing_from_spec(spec, runner->layout, 0, &mixing));
    entry->period = mixing_period(mixing);
    const uint64_t turn = entry->period > 0 ? entry->call.step % entry->period : entry->call.step;
    text_addf(&entry->name, " in turn %llu", (unsigned long long)turn);
    TRY_TO(done, mixing_require(mixing, GRAPH_ROW_STOCHASTIC));
    TRY_TO(done, mixing_schedule(mixing, turn, &entry->shape));
done:
    mixing_destroy(mixing);
    return status;
}

static enum status parse_schedule(const struct call *call, struct spec *spec)
{
    struct text text = {};
    if (kinds[call->kind].goal == GOAL_ALLREDUCE)
        return plugins_parse_spec(call->spec, spec);
    text_add(&text, call->spec);
    if (call->kind == CALL_BROADCAST)
        text_addf(&text, "%croot=%d", strchr(call->spec, ':') != nullptr ? ',' : ':', call->root);
    enum status status = text_check(&text);
    if (status >= 0)
        status = spec_parse_collective(text_string(&text), spec);
    text_release(&text);
    return status;
}

static enum status create_shape(const struct runner *runner, struct spec *spec, const struct operand *operand,
                                struct shape **shape)
{
    const struct shape_request request = {.layout = runner->layout,
                                          .count = operand->count,
                                          .element_bytes = operand->element_bytes,
                                          .no_shared_memory = comm_lacks_shared_memory(runner->comm)};
    return spec_shape_paged(spec, &request, page_rules_of(operand->wire), shape);
}

/* A format with error feedback cannot encode partial sums. An f32 call is then refused. A 16-bit call, which is
 * already half as long, travels as it is. */
static enum status plan_encoding(const struct runner *runner, struct spec *spec, struct cached *entry)
{
    const struct call *call = &entry->call;
    const struct operand encoded = {entry->operand.count, sizeof(float), DTYPE_F32, &runner->wire};
    TRY(create_shape(runner, spec, &encoded, &entry->shape));
    const bool suits_schedule = !wire_format_has_feedback(encoded.wire) || (entry->shape->traits & TRAIT_WHOLE_INPUTS);
    if (suits_schedule || call->dtype == DTYPE_F32) {
        entry->operand = encoded;
        return wire_format_check(encoded.wire, encoded.dtype, call->op, entry->shape);
    }
    shape_destroy(entry->shape);
    entry->shape = nullptr;
    return create_shape(runner, spec, &entry->operand, &entry->shape);
}

static enum status plan_collective(const struct runner *runner, struct spec *spec, struct cached *entry)
{
    const struct call *call = &entry->call;
    entry->period = 1;
    TRY(parse_schedule(call, spec));
    if (spec->kind != SPEC_SCHEDULE || spec->algorithm->goal != kinds[call->kind].goal)
        return fail(STATUS_REFUSED, "%s is not a schedule for this collective: use %s, or see `chorale list`",
                    call->spec, call_default_spec(call->kind));
    TRY(spec_read_files(spec, file_read_for_spec, nullptr));
    if (runner_wire_applies(runner, call))
        return plan_encoding(runner, spec, entry);
    return create_shape(runner, spec, &entry->operand, &entry->shape);
}

/* Set the entry's shape, operand, period and name. Workers compare the name, so it has all that they must agree on. */
static enum status plan(const struct runner *runner, struct cached *entry)
{
    struct spec spec = {};
    const enum call_kind kind = entry->call.kind;
    const size_t element_bytes = call_element_bytes(&entry->call);
    const size_t count = vector_bytes(runner, &entry->call) / element_bytes;
    entry->operand = (struct operand){count, element_bytes, entry->call.dtype, nullptr};
    text_add(&entry->name, call_name(kind));
    const enum status status = (kind == CALL_MIX ? plan_mixing : plan_collective)(runner, &spec, entry);
    if (status >= 0) {
        text_add(&entry->name, " by ");
        if (kinds[kind].goal != GOAL_ALLREDUCE) /* These specs name the collective themselves. */
            text_clear(&entry->name);
        spec_call_name(&spec, entry->shape, &entry->name);
        if (is_widened(entry))
            text_addf(&entry->name, " on a copy of %s", dtype_name(entry->call.dtype));
    }
    spec_release(&spec);
    if (status >= 0)
        return text_check(&entry->name);
    /* A missing or malformed input file is a wrong argument, which must not end the group. */
    return fail_context(status == STATUS_IO || status == STATUS_FORMAT ? STATUS_USAGE : status, "%s", call_name(kind));
}

static void entry_release(struct cached *entry)
{
    collective_destroy(entry->collective);
    shape_destroy(entry->shape);
    text_release(&entry->name);
    free(entry->spec);
}

enum status runner_check(const struct runner *runner, const struct call *call)
{
    struct cached entry = {.call = *call};
    const enum status status = plan(runner, &entry);
    entry_release(&entry);
    return status;
}

enum status runner_shape(const struct runner *runner, const struct call *call, struct shape **shape,
                         struct operand *operand)
{
    struct cached entry = {.call = *call};
    const enum status status = plan(runner, &entry);
    if (status >= 0) {
        *operand = entry.operand;
        *shape = entry.shape;
        entry.shape = nullptr;
    }
    entry_release(&entry);
    return status;
}

enum status runner_resolve(const struct runner *runner, const struct call *call, struct text *schedule,
                           struct text *wire)
{
    struct shape *shape = nullptr;
    struct spec spec = {};
    struct operand operand;
    enum status status;
    TRY(runner_shape(runner, call, &shape, &operand));
    TRY_TO(done, plugins_parse_spec(shape->chosen != nullptr ? shape->chosen : call->spec, &spec));
    spec_canonical(&spec, schedule);
    const bool has_peers = runner->layout->workers > 1;
    if (has_peers && operand.wire != nullptr)
        wire_format_canonical(&runner->wire, wire);
    else
        text_add(wire, dtype_name(call->dtype));
    TRY_TO(done, text_check(schedule));
    status = text_check(wire);
done:
    spec_release(&spec);
    shape_destroy(shape);
    return status;
}

/* ---- the cache ---- */

bool calls_are_alike(const struct call *a, const struct call *b)
{
    return a->bytes == b->bytes && a->kind == b->kind && a->dtype == b->dtype && a->op == b->op && a->root == b->root &&
           a->is_exact == b->is_exact && is_on_gpu(a) == is_on_gpu(b) && strcmp(a->spec, b->spec) == 0;
}

static enum status entry_fill(struct runner *runner, const struct call *call, struct cached *entry)
{
    TRY(memory_string(&entry->spec, call->spec));
    entry->call = *call;
    entry->call.spec = entry->spec;
    TRY(plan(runner, entry));
    const struct operand operand = entry->operand;
    if (operand.wire != nullptr && wire_format_has_feedback(operand.wire) && call->residual == nullptr &&
        !is_on_gpu(call))
        TRY(residuals_use(&runner->residuals, call, &entry->residual));
    const struct collective_request request = {.team = comm_world(runner->comm),
                                               .shape = entry->shape,
                                               .name = text_string(&entry->name),
                                               .count = operand.count,
                                               .dtype = operand.dtype,
                                               .op = call->op,
                                               .wire = operand.wire,
                                               .on_device = is_on_gpu(call),
                                               .residual =
                                                   call->residual != nullptr ? call->residual : entry->residual};
    TRY(collective_create(&request, &entry->collective));
    entry->scratch = collective_scratch(entry->shape, operand.count, operand.element_bytes);
    return STATUS_OK;
}

static void evict(struct runner *runner, struct cached *entry)
{
    TAILQ_REMOVE(&runner->cache, entry, link);
    runner->entries--;
    runner->scratch -= entry->scratch;
    entry_release(entry);
    free(entry);
}

/* Evict the least recently used entries, and those of graphs that never repeat. */
static void make_room(struct runner *runner)
{
    for (struct cached *entry = TAILQ_LAST(&runner->cache, cache), *newer; entry != nullptr; entry = newer) {
        newer = TAILQ_PREV(entry, cache, link);
        if (runner->entries >= ENTRIES_MOST || entry->period == 0 ||
            (runner->scratch > SCRATCH_MOST && entry->scratch > 0))
            evict(runner, entry);
    }
}

/* The `newest` entry heads the cache, and keeps its residual. */
static void drop_surplus_residuals(struct runner *runner, const struct cached *newest)
{
    for (const float *residual; (residual = residuals_surplus(&runner->residuals)) != nullptr;) {
        for (struct cached *entry = TAILQ_NEXT(newest, link), *next; entry != nullptr; entry = next) {
            next = TAILQ_NEXT(entry, link);
            if (entry->residual == residual)
                evict(runner, entry);
        }
        residuals_drop(&runner->residuals, residual);
    }
}

static bool serves(const struct cached *entry, const struct call *call)
{
    const struct call *own = &entry->call;
    const bool has_same_owner = (own->residual == nullptr) == (call->residual == nullptr);
    return has_same_owner && (entry->residual == nullptr || own->input == call->input) &&
           (own->step == call->step ||
            (entry->period > 0 && own->step % entry->period == call->step % entry->period)) &&
           calls_are_alike(own, call);
}

static enum status find_entry(struct runner *runner, const struct call *call, const struct cached **found)
{
    struct cached *entry = TAILQ_FIRST(&runner->cache);
    while (entry != nullptr && !serves(entry, call))
        entry = TAILQ_NEXT(entry, link);
    if (entry != nullptr) {
        if (entry->residual != nullptr)
            TRY(residuals_use(&runner->residuals, call, &entry->residual));
        TAILQ_REMOVE(&runner->cache, entry, link);
    } else {
        make_room(runner);
        TRY(NEW(entry, 1));
        const enum status status = entry_fill(runner, call, entry);
        if (status < 0) {
            entry_release(entry);
            free(entry);
            return status;
        }
        runner->entries++;
        runner->scratch += entry->scratch;
    }
    TAILQ_INSERT_HEAD(&runner->cache, entry, link);
    *found = entry;
    if (entry->residual != nullptr)
        drop_surplus_residuals(runner, entry);
    return STATUS_OK;
}

void runner_init(struct runner *runner)
{
    TAILQ_INIT(&runner->cache);
    residuals_init(&runner->residuals);
}

void runner_release(struct runner *runner)
{
    for (struct cached *entry = TAILQ_FIRST(&runner->cache), *next; entry != nullptr; entry = next) {
        next = TAILQ_NEXT(entry, link);
        evict(runner, entry);
    }
    residuals_release(&runner->residuals);
    widening_release(&runner->widening);
    comm_free(runner->comm, runner->staging);
}

/* ---- buffers ---- */

static void prepare_compression(struct runner *runner, const struct cached *entry, const struct call *call)
{
    uint32_t *seed = collective_feedback(entry->collective).runs;
    if (seed == nullptr)
        return;
    /* Random wire formats need the same seed on all workers, whose caches can differ. */
    *seed = call->residual != nullptr ? (uint32_t)call->step : runner->runs++;
    if (call->residual != nullptr)
        collective_use_residual(entry->collective, call->residual);
}

static enum status exchange(const struct cached *entry, const void *input, void *output)
{
    TRY(collective_start(entry->collective, input, output));
    return collective_wait(entry->collective);
}

static enum status stage(struct runner *runner, const struct call *call, unsigned char **vector)
{
    const size_t bytes = vector_bytes(runner, call);
    if (bytes > runner->staging_bytes) {
        comm_free(runner->comm, runner->staging);
        runner->staging = nullptr;
        runner->staging_bytes = 0;
        TRY(comm_alloc(runner->comm, bytes, &runner->staging));
        runner->staging_bytes = bytes;
    }
    *vector = runner->staging;
    return STATUS_OK;
}

static bool is_aligned(const struct call *call, const void *buffer)
{
    return (uintptr_t)buffer % call_element_bytes(call) == 0;
}

static enum status run_whole(struct runner *runner, const struct cached *entry, const struct call *call)
{
    const uintptr_t in = (uintptr_t)call->input, out = (uintptr_t)call->output;
    const bool overlap = in != out && in < out + call->bytes && out < in + call->bytes;
    unsigned char *vector = nullptr;
    if (is_aligned(call, call->input) && is_aligned(call, call->output) && !overlap)
        return exchange(entry, call->input, call->output);
    TRY(stage(runner, call, &vector));
    memcpy(vector, call->input, call->bytes);
    TRY(exchange(entry, vector, vector));
    memcpy(call->output, vector, call->bytes);
    return STATUS_OK;
}

/* The sums are computed in f32, and only the result is rounded to the buffer's type. */
static enum status run_widened(struct runner *runner, const struct cached *entry, const struct call *call)
{
    struct widening *widening = &runner->widening;
    const size_t count = entry->operand.count;
    TRY(widening_load(widening, call->dtype, call->input, count));
    TRY(exchange(entry, widening->values, widening->values));
    atomic_fetch_add(&runner->overflows, widening_store(widening, call->dtype, call->output, count));
    return STATUS_OK;
}

static enum status run_allgather(struct runner *runner, const struct cached *entry, const struct call *call)
{
    unsigned char *vector = call->output;
    memmove(vector + (size_t)comm_rank(runner->comm) * call->bytes, call->input, call->bytes);
    return exchange(entry, vector, vector);
}

/* The schedule needs a whole vector for its partial sums, but the caller's output holds only one block. */
static enum status run_reduce_scatter(struct runner *runner, const struct cached *entry, const struct call *call)
{
    unsigned char *vector = nullptr;
    const void *input = call->input;
    TRY(stage(runner, call, &vector));
    if (!is_aligned(call, input))
        input = memcpy(vector, input, vector_bytes(runner, call));
    TRY(exchange(entry, input, vector));
    memcpy(call->output, vector + (size_t)comm_rank(runner->comm) * call->bytes, call->bytes);
    return STATUS_OK;
}

static enum status run_barrier(struct runner *runner, const struct cached *entry, const struct call *call)
{
    unsigned char *vector = nullptr;
    TRY(stage(runner, call, &vector));
    memset(vector, 0, vector_bytes(runner, call));
    return exchange(entry, vector, vector);
}

/* ---- the GPU ---- */

/* Either all workers get their GPU, or none does. */
static enum status use_gpu(struct runner *runner, const struct cached *entry, const struct call *call)
{
    struct gpu *gpu = &runner->gpu;
    if (gpu->opened != nullptr)
        return fail(STATUS_USAGE, "use a GPU: the group has one already: open another group for another GPU");
    const bool has_failed = gpu_open(gpu, call->gpu) < 0;
    char cause[512];
    (void)snprintf(cause, sizeof cause, "%s", status_message());
    int32_t failed_rank = has_failed ? comm_rank(runner->comm) : -1;
    TRY(exchange(entry, &failed_rank, &failed_rank));
    if (failed_rank >= 0) {
        gpu_close(gpu);
        return has_failed ? fail(STATUS_REFUSED, "%s", cause)
                          : fail(STATUS_REFUSED, "rank %s cannot use its GPU",
                                 rank_name(comm_names(runner->comm), failed_rank).text);
    }
    TRY(comm_add_device(runner->comm, gpu->opened));
    atomic_store(&gpu->device, gpu->opened);
    return STATUS_OK;
}

static enum status run_piece_on_gpu(struct runner *runner, const struct call *piece)
{
    struct gpu *gpu = &runner->gpu;
    const struct cached *entry = nullptr;
    TRY(find_entry(runner, piece, &entry));
    prepare_compression(runner, entry, piece);
    const struct operand operand = entry->operand;
    const struct gpu_elements input = {(void *)piece->input, piece->dtype}, output = {piece->output, piece->dtype};
    TRY(gpu_load(gpu, runner->comm, piece->input_event, input, operand.dtype, operand.count));
    TRY(exchange(entry, gpu->vector, gpu->vector));
    return gpu_store(gpu, output, operand.dtype, operand.count, piece->deadline);
}

static enum status run_on_gpu(struct runner *runner, const struct call *call)
{
    const size_t most = GPU_PIECE * dtype_size(call->dtype);
    struct call piece = *call;
    for (size_t left = call->bytes; left > most; left -= most) {
        piece.bytes = most;
        TRY(run_piece_on_gpu(runner, &piece));
        piece.input = (const unsigned char *)piece.input + most;
        piece.output = (unsigned char *)piece.output + most;
        piece.bytes = left - most;
    }
    return run_piece_on_gpu(runner, &piece);
}

/* ---- all calls ---- */

enum status runner_run(struct runner *runner, const struct call *call)
{
    if (call->own != nullptr)
        return call->own(runner->comm, call->context);
    if (is_on_gpu(call))
        return run_on_gpu(runner, call);
    const struct cached *entry = nullptr;
    TRY(find_entry(runner, call, &entry));
    prepare_compression(runner, entry, call);
    if (call->bytes == 0) /* The workers still compare their calls. */
        return exchange(entry, nullptr, nullptr);
    switch (call->kind) {
    case CALL_ALLGATHER:
        return run_allgather(runner, entry, call);
    case CALL_REDUCE_SCATTER:
        return run_reduce_scatter(runner, entry, call);
    case CALL_BARRIER:
    case CALL_CLOSE:
        return run_barrier(runner, entry, call);
    case CALL_USE_GPU:
        return use_gpu(runner, entry, call);
    default:
        return is_widened(entry) ? run_widened(runner, entry, call) : run_whole(runner, entry, call);
    }
}
