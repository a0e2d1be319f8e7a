/* learning_rate.h - the learning rate of each step, a pure function of the step.
 *
 * The base rate is multiplied by global_batch / images (Goyal et al. 2017), and may be limited.
 * Below, "rate" is this scaled rate.
 * Step t of the warm-up uses warmup_from + (rate - warmup_from) * (t + 1) / warmup.
 * After the warm-up, with p = (t - warmup) / (steps - warmup):
 *
 *   constant    rate
 *   step        rate * factor^(milestones reached)                   milestones also apply during the warm-up
 *   cosine      end + (rate - end) * (1 + cos(pi * p)) / 2           Loshchilov, Hutter 2017, without restarts
 *   polynomial  end + (rate - end) * (1 - p)^power                   MLPerf's ResNet-50: power 2, end 0.0001
 *
 * `warmup_from` and `end` are not scaled with the batch size, but are capped at the scaled rate.
 * Without the cap, a small batch would make the rate fall during warm-up and rise during decay.
 * If `warmup_from` or `end` exceeds even the unscaled base rate, it is considered intentional and is not capped.
 */
#ifndef CHORALE_NN_TRAIN_LEARNING_RATE_H
#define CHORALE_NN_TRAIN_LEARNING_RATE_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"

constexpr int MILESTONES_MOST = 16;

enum rate_schedule { RATE_CONSTANT, RATE_STEP, RATE_COSINE, RATE_POLYNOMIAL };

struct learning_rate {
    enum rate_schedule schedule;
    double rate;
    size_t images;       /* batch size that `rate` refers to; 0 = no scaling */
    size_t global_batch; /* images per step, summed over all workers */
    double limit;        /* the highest scaled rate; 0 = none */
    uint64_t warmup;     /* length in steps */
    double warmup_from;
    uint64_t steps;             /* run length, where cosine and polynomial schedules end */
    double warmup_began, began; /* step offsets of the warm-up and the decay; 0 without --change-workers */
    double end, power;
    bool uncapped;                       /* use `warmup_from` and `end` as they are */
    uint64_t milestone[MILESTONES_MOST]; /* steps at which RATE_STEP multiplies by `factor` */
    int milestones;
    double factor;
};

/* Return the scaled rate before warm-up and decay, without and with its limit. */
double learning_rate_unlimited(const struct learning_rate *rate);
double learning_rate_scaled(const struct learning_rate *rate);
/* Return the initial rate (`warmup_from`) and the final rate (`end`), capped as described at the top. */
double learning_rate_first(const struct learning_rate *rate);
double learning_rate_last(const struct learning_rate *rate);
double learning_rate_at(const struct learning_rate *rate, uint64_t step);

/* Set the milestones from a list of epochs such as "30,60,80", rounding up to whole steps. The list may be empty.
 * Returns STATUS_USAGE unless the numbers are positive and ascending. */
enum status learning_rate_milestones(struct learning_rate *rate, const char *epochs, double steps_per_epoch);
/* Set the default milestones: epochs 30, 60 and 80 of a 90-epoch run (Goyal et al.), scaled to a run of `steps`. */
void learning_rate_usual_milestones(struct learning_rate *rate, uint64_t steps);
/* Add `steps` to all milestones, clamping at step 0. */
void learning_rate_shift(struct learning_rate *rate, double steps);

#endif
