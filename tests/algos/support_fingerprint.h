/* support_fingerprint.h - one number for the schedules of a spec on many teams and vector sizes.
 *
 * It uses only what all releases have, so the same code can be compiled against a release to obtain its number. */
#ifndef CHORALE_TESTS_ALGOS_SUPPORT_FINGERPRINT_H
#define CHORALE_TESTS_ALGOS_SUPPORT_FINGERPRINT_H

#include <stdcountof.h>

#include "algos/spec.h"

struct fingerprint {
    struct sink sink;
    uint64_t value;
};

static inline void fingerprint_add(struct fingerprint *print, uint64_t number)
{
    print->value = (print->value * 1000003 + number) % UINT64_C(4294967291);
}

static inline enum status fingerprint_op(struct sink *sink, const struct op *op)
{
    const uint64_t numbers[] = {op->kind,      op->flags,      op->lane,      op->round,     (uint32_t)op->peer,
                                op->src.chunk, op->src.chunks, op->dst.chunk, op->dst.chunks};
    for (size_t i = 0; i < countof(numbers); i++)
        fingerprint_add((struct fingerprint *)sink, numbers[i]);
    return STATUS_OK;
}

static inline enum status fingerprint_shape(const struct shape *shape, struct fingerprint *print)
{
    fingerprint_add(print, shape->chunks);
    for (int rank = 0; rank < shape->workers; rank++)
        for (uint32_t round = 0; round < shape->rounds; round++) {
            print->sink = (struct sink){.op = fingerprint_op, .round = round};
            TRY(shape->algorithm->emit(shape, rank, round, &print->sink));
        }
    return STATUS_OK;
}

static inline enum status fingerprint_of(const struct spec *spec, uint64_t *value)
{
    static const char *const teams[] = {"1x1", "1x2", "2+1", "2x2", "1x6", "4+3", "2x4", "3x3", "3x4", "5+5+3", "4x4"};
    struct fingerprint print = {.value = 0};
    for (size_t i = 0; i < countof(teams); i++)
        for (size_t count = 1; count < 1 << 24; count *= 7) {
            struct layout layout;
            struct shape *shape = nullptr;
            TRY(layout_parse(teams[i], 0, &layout));
            enum status status = spec_shape(spec, &layout, 0, count, &shape);
            if (status >= 0)
                status = fingerprint_shape(shape, &print);
            shape_destroy(shape);
            layout_release(&layout);
            TRY(status);
        }
    *value = print.value;
    return STATUS_OK;
}

#endif
