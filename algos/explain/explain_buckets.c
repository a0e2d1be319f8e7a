/* explain_buckets.c - see explain_buckets.h. */
#include "algos/explain/explain_buckets.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "algos/interpreter/paging.h"
#include "algos/plan/plan.h"
#include "base/rng.h"

constexpr int SAMPLED_PAGES = 16;

/* Measure the relative squared error of rounding once. */
static enum status error_of_format(const struct wire_format *wire, double *error)
{
    const size_t count = SAMPLED_PAGES * wire_format_page(wire);
    struct region memory = {};
    float *values = nullptr, *decoded = nullptr;
    unsigned char *bytes = nullptr;
    enum status status = STATUS_OK;
    TRY_TO(done, NEW_IN(&memory, values, count));
    TRY_TO(done, NEW_IN(&memory, decoded, count));
    TRY_TO(done, NEW_IN(&memory, bytes, wire_format_bound(wire, count)));
    for (size_t i = 0; i < count; i++)
        values[i] = (float)rng_normal(1, i);
    TRY_TO(done, wire_format_decode(wire, bytes, wire_format_encode(wire, 1, values, count, bytes), decoded, count));
    const struct codec_squares squares = codec_squares_of(values, decoded, count);
    *error = squares.error / squares.norm;
done:
    region_release(&memory);
    return status;
}

struct totals {
    struct text *decided;
    double elements, roundings; /* The latter is summed over the elements. */
};

static enum status add_bucket(const struct method_plan *plan, const struct carrier *carrier, size_t count,
                              struct totals *totals)
{
    struct text choice = {}, *decided = totals->decided;
    struct shape *shape = nullptr;
    TRY(plan_shape(plan, &(struct act){.kind = ACT_EXCHANGE, .by = carrier->key, .sent = NO_VECTOR}, count, &shape));
    if (shape_describe(shape, &choice) && strstr(text_string(decided), text_string(&choice)) == nullptr)
        text_addf(decided, "%s%s", decided->length > 0 ? "; " : "", text_string(&choice));
    totals->elements += (double)count;
    totals->roundings += (double)count * paging_roundings(shape);
    shape_destroy(shape);
    text_release(&choice);
    return text_check(decided);
}

enum status explain_buckets(const struct traffic_request *request, struct text *decided, double *sum_error)
{
    const struct method_plan *plan = request->plan;
    struct totals totals = {.decided = decided};
    for (int c = 0; plan->gathering == nullptr && c < plan->carriers; c++)
        for (size_t b = 0; plan->carrier[c].used && b < request->buckets; b++)
            TRY(add_bucket(plan, &plan->carrier[c], request->bucket[b].count, &totals));
    if (sum_error == nullptr)
        return STATUS_OK;
    *sum_error = NAN;
    if (totals.roundings == 0)
        return STATUS_OK;
    TRY(error_of_format(request->encoding.wire, sum_error));
    *sum_error *= totals.roundings / totals.elements;
    return STATUS_OK;
}
