/* evaluate.h - test accuracy, parameter hashes and consensus distance.
 *
 * Workers with identical parameters split the test set: of p workers, rank r evaluates batches r, r + p, ...
 * For a given --batch the result is bitwise independent of the worker count.
 * If the models differ (gossip), each worker evaluates its own model on the whole set.
 */
#ifndef CHORALE_NN_TRAIN_EVALUATE_H
#define CHORALE_NN_TRAIN_EVALUATE_H

#include "nn/train/train.h"

struct trainer;

/* The latest results. Arrays have one element per worker, and are valid on rank 0 only. */
struct evaluation_results {
    struct accuracy accuracy; /* mean over the workers' models; NAN until evaluated */
    struct accuracy average;  /* accuracy with parameters averaged over the workers; NAN if the models are equal */
    struct accuracy ema;      /* accuracy of the model averaged over time and workers; NAN without --ema */
    double *top1;             /* NAN for a worker that was not evaluated */
    uint64_t *parameter_hash, *state_hash;
    bool parameters_differ, states_differ; /* between living workers; replicas do not set them */
    double top1_worst;                     /* the minimum of `top1`; NAN until evaluated */
    /* The squared distance between a worker's parameters and the average: mean and maximum over the workers. */
    double consensus, consensus_worst;
};

enum status evaluate_open(struct trainer *trainer);
/* Collective. Compute hashes, consensus distance and, if `test` is set, the accuracy. Then flush the metrics. Call
 * this only between steps. Returns STATUS_INTERNAL if the hashes differ although the method is exact. */
enum status evaluate_model(struct trainer *trainer, uint64_t step, bool test);

/* Collective. Compute only the hashes and the consensus distance, for an arena with the parameters after `step`. */
enum status evaluate_consensus(struct trainer *trainer, uint64_t step, const float *parameters);

/* Collective. Write the final model (output.h), after the last evaluate_model(). Differing models are averaged. */
enum status evaluate_save_model(const struct trainer *trainer);

bool evaluate_due(const struct trainer *trainer, uint64_t step); /* --eval asks for a test after this step */

/* ---- the parts that replicas use too ---- */

enum { SCORE_LOSS, SCORE_TOP1, SCORE_TOP5, SCORE_IMAGES, SCORES };

/* A model's sums over the test batches index, index + parts, and so on. The sums of all parts add up exactly. */
struct test_part {
    const float *parameters, *state;
    int index, parts;
    double score[SCORES];
};
enum status evaluate_part(const struct trainer *trainer, struct backend *backend, struct test_part *part);
struct accuracy evaluate_accuracy(const double score[SCORES]);

/* Return true if all workers have equal parameters and running statistics in an evaluation after `step`. */
bool evaluate_statistics_equal(const struct trainer *trainer, uint64_t step);
/* Return true if the living workers have equal `hash`es. Their mean could then differ from them by rounding. */
bool evaluate_all_equal(const struct trainer *trainer, const uint64_t *hash);
void evaluate_clear(struct trainer *trainer);                                /* sets all accuracies to NAN */
void evaluate_set_common(struct trainer *trainer, struct accuracy accuracy); /* all workers have this accuracy */
/* Collective. Log the results. Unless `shown` is NULL, report it as progress and fail if its loss is not finite. */
enum status evaluate_record(const struct trainer *trainer, uint64_t step, const struct accuracy *shown);

double evaluate_distance(const float *a, const float *b, size_t count); /* squared */
/* FNV-1a over the values as 32-bit words. */
uint64_t evaluate_hash(const float *values, size_t count);

#endif
