/* radix.h - shared code for algorithms that number workers in a mixed radix and handle one digit per round.
 * Workers whose numbers differ only in that digit form a group.
 *
 *   6 = 3 * 2, near digits first    round 0: {0 1 2} {3 4 5}          round 1: {0 3} {1 4} {2 5}
 *   far digits first                round 0: {0 2 4} {1 3 5}          round 1: {0 1} {2 3} {4 5}
 *
 * If the worker count has no suitable factors, only a subset (the core) forms groups. Each extra worker is "folded":
 * it first sends its vector to a core worker, and receives the result at the end.
 *
 * Call radix_choose() or radix_divide() from shape() before using the other functions.
 */
#ifndef CHORALE_ALGOS_RADIX_H
#define CHORALE_ALGOS_RADIX_H

#include "algos/schedule.h"

constexpr int RADIX_DIGITS = 31;

/* The factorisation of the worker count, stored in shape->state. */
struct radices {
    int core;   /* number of workers that join groups (core workers); the product of radix[] */
    int folded; /* largest number of idle workers that hand their vectors to the same core worker */
    int digits;
    int radix[RADIX_DIGITS];
    bool far_first;
};

/* Factor the worker count into group sizes up to `largest`. Sets shape->state and shape->scratch. If no such factors
 * exist, fewer workers stay active, and each serves at most `fold` idle workers. The choice minimises rounds first,
 * then messages. `passes` is the number of rounds per factor. */
enum status radix_choose(struct shape *shape, int largest, int fold, int passes, bool far_first);
/* Like radix_choose(), but factor the worker count as base * base * ... * rest. Adjacent ranks exchange first. */
enum status radix_divide(struct shape *shape, int base);

/* Implements describe(), for example "groups of 4x4, 3 workers folded". */
void radix_describe(const struct shape *shape, struct text *text);

/* Emit an allreduce of the whole vector among the workers whose numbers differ only in `digit`. */
enum status radix_exchange(const struct shape *shape, int rank, int digit, struct sink *sink);
/* Emit a reduce-scatter or an allgather among the same workers. shape->chunks must equal radices.core. */
enum status radix_scatter(const struct shape *shape, int rank, int digit, struct sink *sink);
enum status radix_gather(const struct shape *shape, int rank, int digit, struct sink *sink);
int radix_owner(const struct shape *shape, uint32_t chunk);

/* Fold: extra workers send their vectors to their core worker. Unfold: they receive the result. */
enum status radix_fold(const struct shape *shape, int rank, struct sink *sink);
enum status radix_unfold(const struct shape *shape, int rank, struct sink *sink);

/* Closed-form times in seconds. radix_fold_cost() includes the unfold. radix_parts_cost() covers all rounds of
 * radix_scatter() and radix_gather(). */
double radix_fold_cost(const struct shape *shape, const struct cost_model *model, size_t bytes);
double radix_exchange_cost(const struct shape *shape, const struct cost_model *model, size_t bytes);
double radix_parts_cost(const struct shape *shape, const struct cost_model *model, size_t bytes);

#endif
