/* work.c - see work.h. */
#include "sim/work.h"

#include <math.h>
#include <stdcountof.h>
#include <stdlib.h>

#include "algos/verify/verify.h"
#include "base/hash.h"
#include "base/memory.h"

enum { SAMPLED_WORKERS = 3, HASHED_WORKERS = 4 };

struct sample {
    struct sink sink;
    const struct shape *shape;
    size_t count, size, segment;
    int rank;
    int *last_sender; /* for each receiver: the last sampled rank that sent to it, plus 1 */
    struct sim_work work;
};

static enum status count_op(struct sink *sink, const struct op *op)
{
    struct sample *sample = (struct sample *)sink;
    if (op->kind != OP_SEND || op->peer < 0 || op->peer >= sample->shape->workers ||
        !range_fits(sample->shape, &op->src))
        return STATUS_OK; /* The engine reports malformed ops. */
    const double bytes = (double)range_elements(&op->src, sample->count, sample->shape->chunks) * (double)sample->size;
    sample->work.messages++;
    if (bytes == 0)
        return STATUS_OK;
    sample->work.bytes += bytes;
    sample->work.largest = fmax(sample->work.largest, bytes);
    sample->work.segments +=
        sample->segment > 0 ? ceil(bytes / fmax((double)sample->segment, (double)sample->size)) : 1;
    sample->work.pairs += sample->last_sender[op->peer] != sample->rank + 1;
    sample->last_sender[op->peer] = sample->rank + 1;
    return STATUS_OK;
}

/* The sample avoids the first and the last worker, because a root sends far more than the others. */
enum status sim_work_estimate(const struct shape *shape, size_t count, size_t size, size_t segment,
                              struct sim_work *work)
{
    struct sample sample = {.sink = {.op = count_op}, .shape = shape, .count = count, .size = size, .segment = segment};
    const int sampled = shape->workers < SAMPLED_WORKERS ? shape->workers : SAMPLED_WORKERS;
    const double scale = (double)shape->workers / sampled;
    enum status status = STATUS_OK;
    TRY(NEW(sample.last_sender, (size_t)shape->workers));
    for (int i = 0; status >= 0 && i < sampled; i++) {
        sample.rank = (int)((i + 0.5) * scale);
        status = shape_emit_all(shape, sample.rank, &sample.sink);
    }
    free(sample.last_sender);
    *work = (struct sim_work){.messages = sample.work.messages * scale,
                              .segments = sample.work.segments * scale,
                              .bytes = sample.work.bytes * scale,
                              .pairs = sample.work.pairs * scale,
                              .largest = sample.work.largest};
    return status;
}

enum status sim_work_check(const struct shape *shape, size_t count, size_t size, size_t segment, struct sim_work *work)
{
    TRY(sim_work_estimate(shape, count, size, segment, work));
    if (work->segments > SIM_SEGMENTS_MOST)
        return fail(STATUS_REFUSED,
                    "%s on %d workers sends about %.0f segments, and the simulator's limit is %.0f: use a larger "
                    "--segment, or fewer bytes or workers",
                    shape->algorithm->name, shape->workers, work->segments, SIM_SEGMENTS_MOST);
    if (work->pairs > SIM_PAIRS_MOST)
        return fail(STATUS_REFUSED,
                    "%s on %d workers connects about %.0f pairs, and the simulator's limit is %.0f: use fewer workers",
                    shape->algorithm->name, shape->workers, work->pairs, SIM_PAIRS_MOST);
    return STATUS_OK;
}

struct targets {
    struct sink sink;
    const struct layout *layout;
    int node, target; /* `target` is `node` until a message leaves it */
    bool several;
};

static enum status note_target(struct sink *sink, const struct op *op)
{
    struct targets *targets = (struct targets *)sink;
    if (op->kind != OP_SEND || op->peer < 0 || op->peer >= targets->layout->workers)
        return STATUS_OK;
    const int target = targets->layout->node_of[op->peer];
    if (target != targets->node) {
        targets->several |= targets->target != targets->node && targets->target != target;
        targets->target = target;
    }
    return STATUS_OK;
}

enum status sim_work_fans_out(const struct shape *shape, const struct layout *layout, bool *fans_out)
{
    const int examined[] = {0, layout->nodes / 2, layout->nodes - 1};
    struct targets targets = {.sink = {.op = note_target}, .layout = layout};
    for (size_t i = 0; layout->nodes > 2 && i < countof(examined); i++) {
        targets.node = targets.target = examined[i];
        for (int r = 0; r < layout->workers && !targets.several; r++)
            if (layout->node_of[r] == targets.node)
                TRY(shape_emit_all(shape, r, &targets.sink));
    }
    *fans_out = targets.several;
    return STATUS_OK;
}

enum status sim_work_hash(const struct shape *shape, const struct layout *layout, uint64_t *hash)
{
    *hash = hash_bytes(HASH_START, &shape->chunks, sizeof shape->chunks);
    *hash = hash_bytes(*hash, layout->node_of, (size_t)layout->workers * sizeof *layout->node_of);
    for (int k = 0; k < HASHED_WORKERS; k++)
        TRY(verify_hash_ops(shape, k * (shape->workers - 1) / (HASHED_WORKERS - 1), hash));
    return STATUS_OK;
}
