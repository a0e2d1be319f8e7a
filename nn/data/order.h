/* order.h - assigns samples to workers and steps, as a pure function of seed, epoch and position.
 *
 * - global: each epoch is one permutation, cut into global batches of workers * batch samples. Worker r gets part r of
 *   each. A global batch is the same for any number of workers.
 * - fixed: the set is shuffled once and cut into one share per worker, which is reshuffled each epoch. This is
 *   ChainerMN's scatter_dataset(shuffle=True) without padding, so share sizes can differ by one.
 * - label: like fixed, but the set is sorted by label. Each worker sees few classes, as in research on gossip.
 * - dirichlet: like fixed, but each worker's class proportions are drawn from Dirichlet(alpha, ..., alpha).
 *
 * No sample repeats within an epoch. An incomplete last global batch is dropped, unless `keep_last` is set. It is then
 * split as evenly as possible, so some workers get one image less than others, or none.
 * Global sharding allows a new worker count at any step. In the other modes, that epoch then repeats some samples.
 */
#ifndef CHORALE_NN_DATA_ORDER_H
#define CHORALE_NN_DATA_ORDER_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"

enum data_shard { SHARD_GLOBAL, SHARD_FIXED, SHARD_LABEL, SHARD_DIRICHLET };

struct data_order {
    uint64_t seed;
    size_t samples;     /* size of the training set */
    int workers, batch; /* batch: images per worker */
    enum data_shard shard;
    const uint32_t *by_label; /* all samples in share order, from data_sort_by_label() or data_deal_dirichlet() */
    bool keep_last;
    struct data_origin {
        uint64_t step, epoch; /* the point at which the run last resumed with a new worker count, or 0 */
        size_t position;      /* samples of `epoch` consumed before `step` */
    } origin;
};

/* The number of global batches per epoch; 0 if the only batch is incomplete and dropped. */
size_t data_order_batches(const struct data_order *order);
/* The position in the data at a given training step. data_order_cursor() requires step >= order->origin.step and at
 * least one batch per epoch. */
struct data_cursor {
    uint64_t epoch;
    size_t batch;    /* batch index within the epoch; restarts at 0 when the worker count changes */
    size_t position; /* samples used earlier in the epoch */
};
struct data_cursor data_order_cursor(const struct data_order *order, uint64_t step);
/* Fractional epochs completed before `step`. */
double data_order_epochs(const struct data_order *order, uint64_t step);
/* The images of worker `rank` in a step, and of all workers. Only a kept last batch has fewer than order->batch each. */
int data_order_images(const struct data_order *order, uint64_t step, int rank);
size_t data_order_all_images(const struct data_order *order, uint64_t step);
/* The number of images in each epoch that do not fill a global batch. */
size_t data_order_rest(const struct data_order *order);
/* Convert epochs to steps by rounding up epochs * batches. Floating-point error is ignored: 0.07 * 100 gives 7. */
uint64_t data_order_steps(double epochs, double batches);
/* Return the step count at which `epochs` epochs are complete. The result is at least order->origin.step. */
uint64_t data_order_end(const struct data_order *order, double epochs);
/* Return the data set index of the i-th image that worker `rank` trains on in the given epoch and batch. */
size_t data_order_sample(const struct data_order *order, uint64_t epoch, size_t batch, int rank, int i);
/* Draw a replacement for an undecodable sample. If the replacement also fails, call again with the next `attempt`.
 * Global sharding draws from the whole set, independent of rank. The other modes draw from the worker's shard. */
size_t data_order_substitute(const struct data_order *order, uint64_t epoch, int rank, size_t sample, int attempt);

/* Return the indices 0 .. count-1, stably sorted by label. The caller frees them. */
enum status data_sort_by_label(const int32_t *labels, size_t count, int classes, uint32_t **sorted);

/* Return order->by_label for SHARD_DIRICHLET. The caller frees it. A smaller `alpha` gives each worker fewer classes.
 * Once a class is used up, workers draw from the other classes, so the shares keep their equal sizes. */
enum status data_deal_dirichlet(const struct data_order *order, const int32_t *labels, int classes, double alpha,
                                uint32_t **dealt);
/* Compute the total variation distance between the labels of a share and of the whole set, as a mean over the workers.
 * It is 0 for equal proportions, and 1 - 1 / workers if no class is shared. This needs order->by_label. */
enum status data_order_skew(const struct data_order *order, const int32_t *labels, int classes, double *skew);

/* Parse "global", "fixed", "label" or "dirichlet:ALPHA". Fails with STATUS_USAGE. */
enum status data_shard_parse(const char *text, enum data_shard *shard, double *alpha);
const char *data_shard_name(enum data_shard shard); /* without ":ALPHA" */

#endif
