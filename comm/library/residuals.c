/* residuals.c - see residuals.h. */
#define _DEFAULT_SOURCE /* mincore */
#include "comm/library/residuals.h"

#include <errno.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "comm/library/runner.h"

/* A caller may reduce a long vector and parts of it in turn, so the limit grows with the longest vector. */
constexpr size_t STALE_BYTES = (size_t)256 << 20;
enum { STALE_VECTORS = 4, STALE_COUNT = 1024 };

struct residual {
    TAILQ_ENTRY(residual) link;
    struct call call; /* Its spec points to `spec`. */
    char *spec;
    float *values;
    size_t bytes; /* of `values`, which is twice as long as a 16-bit vector */
    bool stale;
};

static void residual_free(struct residual *residual)
{
    free(residual->values);
    free(residual->spec);
    free(residual);
}

void residuals_init(struct residuals *residuals)
{
    TAILQ_INIT(&residuals->list);
}

void residuals_release(struct residuals *residuals)
{
    for (struct residual *residual = TAILQ_FIRST(&residuals->list), *next; residual != nullptr; residual = next) {
        next = TAILQ_NEXT(residual, link);
        residual_free(residual);
    }
    TAILQ_INIT(&residuals->list);
}

static bool overlap(const struct call *a, const struct call *b)
{
    const uintptr_t one = (uintptr_t)a->input, other = (uintptr_t)b->input;
    return one < other + b->bytes && other < one + a->bytes;
}

static bool is_unmapped(const void *address)
{
    const uintptr_t page = (uintptr_t)sysconf(_SC_PAGESIZE);
    unsigned char resident = 0;
    return mincore((void *)((uintptr_t)address / page * page), 1, &resident) != 0 && errno == ENOMEM;
}

/* This costs a system call per vector, so the next sweep waits until the memory could have doubled. */
static void sweep(struct residuals *residuals)
{
    struct residual *residual;
    residuals->sweep_at = residuals->created;
    TAILQ_FOREACH(residual, &residuals->list, link)
    {
        residual->stale = residual->stale || residual->call.bytes == 0 || is_unmapped(residual->call.input);
        residuals->sweep_at += residual->stale ? 0 : residual->bytes;
    }
}

static enum status create(struct residuals *residuals, const struct call *call, struct residual **out)
{
    const size_t count = call->bytes / call_element_bytes(call);
    struct residual *residual = nullptr;
    TRY(NEW(residual, 1));
    enum status status = memory_string(&residual->spec, call->spec);
    if (status >= 0)
        status = NEW(residual->values, count);
    if (status < 0) {
        residual_free(residual);
        return status;
    }
    residual->call = *call;
    residual->call.spec = residual->spec;
    residual->bytes = count * sizeof(float);
    residuals->largest = residual->bytes > residuals->largest ? residual->bytes : residuals->largest;
    residuals->created += residual->bytes + 1;
    if (residuals->created > residuals->sweep_at)
        sweep(residuals);
    *out = residual;
    return STATUS_OK;
}

enum status residuals_use(struct residuals *residuals, const struct call *call, float **values)
{
    struct residual *residual, *found = nullptr;
    TAILQ_FOREACH(residual, &residuals->list, link)
    {
        if (residual->call.input == call->input && calls_are_alike(&residual->call, call))
            found = residual;
        else if (overlap(&residual->call, call))
            residual->stale = true;
    }
    if (found != nullptr)
        TAILQ_REMOVE(&residuals->list, found, link);
    else
        TRY(create(residuals, call, &found));
    found->stale = false;
    TAILQ_INSERT_HEAD(&residuals->list, found, link);
    *values = found->values;
    return STATUS_OK;
}

const float *residuals_surplus(const struct residuals *residuals)
{
    const struct residual *residual;
    size_t count = 0, bytes = 0;
    TAILQ_FOREACH(residual, &residuals->list, link)
    {
        if (!residual->stale)
            continue;
        bytes += residual->bytes;
        if (++count > STALE_COUNT || bytes > STALE_BYTES + STALE_VECTORS * residuals->largest)
            return residual->values;
    }
    return nullptr;
}

void residuals_drop(struct residuals *residuals, const float *values)
{
    struct residual *residual = TAILQ_LAST(&residuals->list, residual_list);
    while (residual->values != values)
        residual = TAILQ_PREV(residual, residual_list, link);
    TAILQ_REMOVE(&residuals->list, residual, link);
    residual_free(residual);
}
