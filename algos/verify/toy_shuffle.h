/* toy_shuffle.h - trains the toy model through real agendas, in a random legal order, and compares with toy_step().
 *
 * Workers drift apart, and exchanges finish late. The outputs of a running pass or exchange hold NaN, and its inputs
 * must stay unchanged. So a missing dependency shows, even if a real run would hit it rarely. */
#ifndef CHORALE_ALGOS_TOY_SHUFFLE_H
#define CHORALE_ALGOS_TOY_SHUFFLE_H

#include "algos/verify/toy.h"

struct shuffle_request {
    const struct method_plan *plan;
    uint64_t steps;
    /* Selects the order, and also the bucket size, the optimizer, clipping and whether predictions are direct. Seed 0 is
     * the trainer's order. */
    uint64_t seed;
    bool restarts;         /* after every step, each worker keeps only the contents of a checkpoint */
    bool overlaps_forward; /* see agenda.h; there is no clipping then */
};

/* Returns STATUS_INTERNAL for a deadlock, a race, or any bit that differs from the sequential run. */
enum status toy_shuffle(const struct shuffle_request *request);

#endif
