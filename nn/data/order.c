/* order.c - shuffles the samples and splits them among workers. */
#include "nn/data/order.h"

#include <assert.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "base/rng.h"
#include "base/text.h"

static size_t global_batch(const struct data_order *order)
{
    return (size_t)order->workers * (size_t)order->batch;
}

/* The range of the sample list that one worker owns, unless sharding is global. */
struct share {
    size_t begin, count;
};

static struct share share_of(const struct data_order *order, int rank)
{
    size_t workers = (size_t)order->workers, r = (size_t)rank;
    size_t each = order->samples / workers, left = order->samples % workers;
    return (struct share){.begin = r * each + (r < left ? r : left), .count = each + (r < left)};
}

/* The number of global batches from `position` to the end of the epoch. */
static size_t batches_from(const struct data_order *order, size_t position)
{
    const size_t left = order->samples > position ? order->samples - position : 0;
    return (left + (order->keep_last ? global_batch(order) - 1 : 0)) / global_batch(order);
}

size_t data_order_batches(const struct data_order *order)
{
    return batches_from(order, 0);
}

static size_t position_of(const struct data_order *order, uint64_t epoch, size_t batch)
{
    const size_t position = (epoch == order->origin.epoch ? order->origin.position : 0) + batch * global_batch(order);
    return position < order->samples ? position : order->samples;
}

struct data_cursor data_order_cursor(const struct data_order *order, uint64_t step)
{
    const struct data_origin *origin = &order->origin;
    const size_t first = batches_from(order, origin->position), each = data_order_batches(order);
    const uint64_t since = step - origin->step;
    struct data_cursor at = {.epoch = origin->epoch, .batch = (size_t)since};
    if (since >= first && each > 0) {
        at.epoch = origin->epoch + 1 + (since - first) / each;
        at.batch = (size_t)((since - first) % each);
    }
    at.position = position_of(order, at.epoch, at.batch);
    return at;
}

double data_order_epochs(const struct data_order *order, uint64_t step)
{
    const struct data_cursor at = data_order_cursor(order, step);
    const double batches = (double)at.position / (double)global_batch(order);
    return (double)at.epoch + batches / (double)data_order_batches(order);
}

/* The part of a global batch that worker `rank` trains on, as positions in the epoch. */
static struct share part_of(const struct data_order *order, uint64_t epoch, size_t batch, int rank)
{
    const size_t begin = position_of(order, epoch, batch), left = order->samples - begin;
    const struct data_order step = {.samples = left < global_batch(order) ? left : global_batch(order),
                                    .workers = order->workers};
    const struct share part = share_of(&step, rank);
    return (struct share){.begin = begin + part.begin, .count = part.count};
}

int data_order_images(const struct data_order *order, uint64_t step, int rank)
{
    if (!order->keep_last)
        return order->batch;
    const struct data_cursor at = data_order_cursor(order, step);
    return (int)part_of(order, at.epoch, at.batch, rank).count;
}

size_t data_order_all_images(const struct data_order *order, uint64_t step)
{
    const size_t left = order->keep_last ? order->samples - data_order_cursor(order, step).position : SIZE_MAX;
    return left < global_batch(order) ? left : global_batch(order);
}

size_t data_order_rest(const struct data_order *order)
{
    return order->samples % global_batch(order);
}

uint64_t data_order_steps(double epochs, double batches)
{
    const double steps = epochs * batches, nearest = nearbyint(steps);
    return (uint64_t)(fabs(steps - nearest) <= 1e-9 * fmax(nearest, 1) ? nearest : ceil(steps));
}

uint64_t data_order_end(const struct data_order *order, double epochs)
{
    const struct data_origin *origin = &order->origin;
    const uint64_t each = data_order_batches(order), first = batches_from(order, origin->position);
    const double left = epochs - (double)origin->epoch;
    /* A resumed run can start in mid-epoch. Subtract the steps of that epoch that are already done. */
    const uint64_t steps = left > 0 ? data_order_steps(left, (double)each) : 0, done = each - first;
    return origin->step + (steps > done ? steps - done : 0);
}

/* Return entry `position` of the sample list that is split among the workers. SHARD_FIXED shuffles it once. */
static size_t fixed_sample(const struct data_order *order, size_t position)
{
    if (order->shard != SHARD_FIXED)
        return order->by_label[position];
    return (size_t)rng_permute(rng_key(order->seed, "share", 0, 0), order->samples, position);
}

size_t data_order_sample(const struct data_order *order, uint64_t epoch, size_t batch, int rank, int i)
{
    if (order->shard == SHARD_GLOBAL) {
        size_t position = part_of(order, epoch, batch, rank).begin + (size_t)i;
        return (size_t)rng_permute(rng_key(order->seed, "shuffle", epoch, 0), order->samples, position);
    }
    struct share share = share_of(order, rank);
    uint64_t key = rng_key(order->seed, "shuffle share", epoch, (uint64_t)rank);
    size_t used = position_of(order, epoch, batch) / (size_t)order->workers;
    /* After new shares in mid-epoch, a kept last batch can reach one past the end of a share. */
    uint64_t position = rng_permute(key, share.count, (used + (size_t)i) % share.count);
    return fixed_sample(order, share.begin + (size_t)position);
}

size_t data_order_substitute(const struct data_order *order, uint64_t epoch, int rank, size_t sample, int attempt)
{
    uint64_t key = rng_key(order->seed, "substitute", epoch, sample), counter = (uint64_t)attempt;
    if (order->shard == SHARD_GLOBAL)
        return (size_t)rng_below(key, counter, order->samples);
    struct share share = share_of(order, rank);
    return fixed_sample(order, share.begin + (size_t)rng_below(key, counter, share.count));
}

enum status data_sort_by_label(const int32_t *labels, size_t count, int classes, uint32_t **sorted)
{
    size_t *next = nullptr; /* counting sort: the next output position for each label */
    *sorted = nullptr;
    if (count > UINT32_MAX)
        return fail(STATUS_REFUSED, "the data set has %zu samples, but sharding by label supports at most 2^32-1",
                    count);
    TRY(NEW(next, (size_t)classes + 1));
    const enum status status = NEW(*sorted, count);
    for (size_t i = 0; i < count; i++)
        next[labels[i] + 1]++;
    for (int c = 0; c < classes; c++)
        next[c + 1] += next[c];
    for (size_t i = 0; status >= 0 && i < count; i++)
        (*sorted)[next[labels[i]]++] = (uint32_t)i;
    free(next);
    return status;
}

/* ---- Dirichlet shares ---- */

/* Each worker has a Polya urn: it draws a class with the weight alpha + (its samples of that class so far). That equals
 * drawing from proportions that follow a Dirichlet distribution. It needs only integers, so all machines agree.
 * Source: Blackwell, MacQueen 1973 (urn); Hsu et al. 2019, Acar et al. 2021 (shares of equal size). */
constexpr uint64_t SAMPLE_WEIGHT = (uint64_t)1 << 20;

struct urns {
    size_t workers, classes;
    uint64_t *weight, *total; /* workers x classes, and the sum of each row */
    struct pile {
        size_t begin, count, taken; /* the samples of one class, in the list that is sorted by label */
    } * pile;
    struct region memory;
};

static enum status fill_urns(struct urns *urns, const int32_t *labels, size_t samples, double alpha)
{
    TRY(NEW_IN(&urns->memory, urns->weight, urns->workers * urns->classes));
    TRY(NEW_IN(&urns->memory, urns->total, urns->workers));
    TRY(NEW_IN(&urns->memory, urns->pile, urns->classes));
    for (size_t i = 0; i < samples; i++)
        urns->pile[labels[i]].count++;
    for (size_t c = 0, begin = 0; c < urns->classes; begin += urns->pile[c++].count) {
        urns->pile[c].begin = begin;
        for (size_t w = 0; urns->pile[c].count > 0 && w < urns->workers; w++) {
            urns->weight[w * urns->classes + c] = (uint64_t)ceil(alpha * (double)SAMPLE_WEIGHT);
            urns->total[w] += urns->weight[w * urns->classes + c];
        }
    }
    return STATUS_OK;
}

static size_t draw_class(struct urns *urns, size_t worker, uint64_t key, uint64_t counter)
{
    uint64_t *weight = &urns->weight[worker * urns->classes];
    size_t c = 0;
    for (uint64_t ball = rng_below(key, counter, urns->total[worker]); ball >= weight[c]; c++)
        ball -= weight[c];
    weight[c] += SAMPLE_WEIGHT;
    urns->total[worker] += SAMPLE_WEIGHT;
    return c;
}

/* Return the position of an unused sample of class `c`. The last sample removes the class from all urns. */
static size_t draw_sample(struct urns *urns, size_t c, uint64_t key)
{
    struct pile *pile = &urns->pile[c];
    const size_t position = pile->begin + (size_t)rng_permute(rng_u64(key, c), pile->count, pile->taken++);
    for (size_t w = 0; pile->taken == pile->count && w < urns->workers; w++) {
        urns->total[w] -= urns->weight[w * urns->classes + c];
        urns->weight[w * urns->classes + c] = 0;
    }
    return position;
}

enum status data_deal_dirichlet(const struct data_order *order, const int32_t *labels, int classes, double alpha,
                                uint32_t **dealt)
{
    const uint64_t class_key = rng_key(order->seed, "dirichlet", 0, 0),
                   sample_key = rng_key(order->seed, "dirichlet", 1, 0);
    struct urns urns = {.workers = (size_t)order->workers, .classes = (size_t)classes};
    uint32_t *sorted = nullptr;
    enum status status;
    TRY_TO(done, data_sort_by_label(labels, order->samples, classes, &sorted));
    assert(sorted != nullptr);
    TRY_TO(done, fill_urns(&urns, labels, order->samples, alpha));
    TRY_TO(done, NEW(*dealt, order->samples));
    for (size_t i = 0; i < order->samples; i++) { /* Workers draw in turn, so no rank gets only the leftovers. */
        const size_t worker = i % urns.workers, c = draw_class(&urns, worker, class_key, i);
        (*dealt)[share_of(order, (int)worker).begin + i / urns.workers] = sorted[draw_sample(&urns, c, sample_key)];
    }
done:
    free(sorted);
    region_release(&urns.memory);
    return status;
}

enum status data_order_skew(const struct data_order *order, const int32_t *labels, int classes, double *skew)
{
    double *all;
    TRY(NEW(all, 2 * (size_t)classes));
    double *own = all + classes;
    for (size_t i = 0; i < order->samples; i++)
        all[labels[i]]++;
    *skew = 0;
    for (int rank = 0; rank < order->workers; rank++) {
        const struct share share = share_of(order, rank);
        for (size_t i = 0; i < share.count; i++)
            own[labels[order->by_label[share.begin + i]]]++;
        for (int c = 0; share.count > 0 && c < classes; c++) {
            *skew += fabs(own[c] / (double)share.count - all[c] / (double)order->samples) / 2 / order->workers;
            own[c] = 0;
        }
    }
    free(all);
    return STATUS_OK;
}

/* ---- names ---- */

const char *data_shard_name(enum data_shard shard)
{
    static const char *const names[] = {
        [SHARD_GLOBAL] = "global", [SHARD_FIXED] = "fixed", [SHARD_LABEL] = "label", [SHARD_DIRICHLET] = "dirichlet"};
    return names[shard];
}

enum status data_shard_parse(const char *text, enum data_shard *shard, double *alpha)
{
    static const char prefix[] = "dirichlet:";
    for (*shard = SHARD_GLOBAL; *shard < SHARD_DIRICHLET; (*shard)++)
        if (strcmp(text, data_shard_name(*shard)) == 0)
            return STATUS_OK;
    if (strncmp(text, prefix, strlen(prefix)) != 0)
        return fail(STATUS_USAGE, "--shard=%s: unknown split: use global, fixed, label or dirichlet:ALPHA", text);
    if (parse_real(text + strlen(prefix), alpha) < 0 || !(*alpha >= 0.001 && *alpha <= 10000))
        return fail(STATUS_USAGE, "--shard=%s: ALPHA must be a number from 0.001 to 10000: try dirichlet:0.1", text);
    return STATUS_OK;
}
