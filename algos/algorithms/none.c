/* none.c - no communication; every worker keeps its own vector. It gives an upper bound for training speed. */
#include "algos/schedule.h"

static enum status none_shape(const struct shape_request *, struct shape *)
{
    return STATUS_OK;
}

static enum status none_emit(const struct shape *, int, uint32_t, struct sink *)
{
    return STATUS_OK;
}

static double none_cost(const struct shape *, const struct cost_model *, size_t)
{
    return 0;
}

const struct algorithm algorithm_none = {
    .name = "none",
    .aliases = "",
    .summary = "no communication; an upper bound for training speed",
    .source = "for comparison",
    .traits = TRAIT_ANY_SIZE | TRAIT_INEXACT | TRAIT_WHOLE_INPUTS,
    .shape = none_shape,
    .emit = none_emit,
    .cost = none_cost,
};
