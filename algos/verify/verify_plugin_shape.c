/* verify_plugin_shape.c - see verify_plugin.h. */
#include <stdatomic.h>
#include <string.h>

#include "algos/verify/similar.h"
#include "algos/verify/verify_plugin.h"
#include "base/hash.h"

constexpr size_t REMEMBERED = 251;

/* Hashes of proved schedules. A trainer sets up the same one for each bucket. */
static _Atomic uint64_t proved[REMEMBERED];

static enum status hash_schedule(const struct shape *shape, const struct layout *layout, uint64_t *hash)
{
    const uint32_t facts[] = {shape->chunks, shape->scratch, shape->rounds, shape->split, shape->lanes, shape->traits};
    *hash = hash_bytes(HASH_START, shape->algorithm->name, strlen(shape->algorithm->name));
    *hash = hash_bytes(*hash, facts, sizeof facts);
    *hash = hash_bytes(*hash, layout->node_of, (size_t)layout->workers * sizeof *layout->node_of);
    for (int rank = 0; rank < shape->workers; rank++)
        TRY(verify_hash_ops(shape, rank, hash));
    return STATUS_OK;
}

static enum status prove(const struct shape *shape, const struct layout *layout)
{
    struct verify_result result;
    uint64_t hash;
    const bool has_hash = hash_schedule(shape, layout, &hash) >= 0; /* Otherwise the proof names the fault. */
    if (has_hash && atomic_load(&proved[hash % REMEMBERED]) == hash)
        return STATUS_OK;
    TRY(verify_shape(shape, &result));
    if (!result.ok)
        return fail(STATUS_FORMAT, "%s is wrong on %d workers in %d node%s: %s", shape->algorithm->name, shape->workers,
                    layout->nodes, plural((size_t)layout->nodes), result.reason);
    atomic_store(&proved[hash % REMEMBERED], hash);
    return STATUS_OK;
}

/* shape_create() proves the smaller shape. */
static enum status prove_similar(const struct algorithm *algorithm, const struct shape_request *request)
{
    struct layout similar = {};
    struct shape_request smaller = *request;
    struct shape *shape = nullptr;
    TRY(verify_similar_layout(request->layout, &similar));
    smaller.layout = &similar;
    const enum status status = shape_create(algorithm, &smaller, &shape);
    shape_destroy(shape);
    layout_release(&similar);
    return status;
}

enum status verify_plugin_shape(const struct shape *shape, const struct shape_request *request)
{
    if ((shape->traits & (TRAIT_INEXACT | TRAIT_MIXING)) != 0)
        return fail(STATUS_FORMAT, "%s declares that it does not compute the sum: write it as a training method",
                    shape->algorithm->name);
    const enum status status =
        shape->workers > VERIFY_QUICK_WORKERS ? prove_similar(shape->algorithm, request) : STATUS_REFUSED;
    return status == STATUS_REFUSED || status == STATUS_USAGE ? prove(shape, request->layout) : status;
}
