/* explain_buckets.c - see explain_buckets.h. */
#include "algos/explain/explain_buckets.h"

#include <math.h>
#include <string.h>

#include "algos/plan/plan.h"
#include "algos/sum_error.h"

struct totals {
    const struct wire_format *wire;
    struct text *decided;
    double elements, error; /* The latter is summed over the elements. */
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
    if (shape->roundings > 0)
        totals->error += (double)count * sum_error_of(totals->wire, shape->roundings).error;
    shape_destroy(shape);
    text_release(&choice);
    return text_check(decided);
}

enum status explain_buckets(const struct traffic_request *request, struct text *decided, double *sum_error)
{
    const struct method_plan *plan = request->plan;
    struct totals totals = {.wire = request->encoding.wire, .decided = decided};
    for (int c = 0; plan->gathering == nullptr && c < plan->carriers; c++)
        for (size_t b = 0; plan->carrier[c].used && b < request->buckets; b++)
            TRY(add_bucket(plan, &plan->carrier[c], request->bucket[b].count, &totals));
    if (sum_error != nullptr)
        *sum_error = totals.error > 0 ? totals.error / totals.elements : (double)NAN;
    return STATUS_OK;
}
