/* replicas_evaluate.c - the results of evaluate.h for replicas. The threads split the test set. */
#include <math.h>
#include <stdlib.h>

#include "nn/train/replicas/replicas_internal.h"

static const float *parameters_of(const struct replicas *replicas, int rank)
{
    return ensemble_vector(replicas->trainer.ensemble, rank, PARAMETERS);
}

/* The workers that count in the results. */
struct living {
    int count, *rank;
};

/* Return in *values the arena itself, or for a GPU its copy in `host`. */
static enum status read_arena(const struct replicas *replicas, const float *arena, size_t count, float *host,
                              const float **values)
{
    const struct arena_space *space = &replicas->trainer.space;
    *values = space->device != nullptr ? host : arena;
    return space->device != nullptr ? arena_copy(space, host, arena, count) : STATUS_OK;
}

static enum status measure_consensus(struct replicas *replicas, struct living living)
{
    struct evaluation_results *results = &replicas->trainer.results;
    const size_t count = replicas->trainer.model->parameters;
    const float *average, *own;
    enum status status;
    float *copy;
    TRY(NEW(copy, count));
    TRY_TO(done, read_arena(replicas, replicas->average, count, copy, &average));
    for (int k = 0; k < living.count; k++) {
        TRY_TO(done,
               read_arena(replicas, parameters_of(replicas, living.rank[k]), count, replicas->thread->host, &own));
        const double distance = evaluate_distance(own, average, count);
        results->consensus += distance / living.count;
        results->consensus_worst = fmax(results->consensus_worst, distance);
    }
done:
    free(copy);
    return status;
}

/* Find the averaged parameters and the consensus distance. */
static enum status average_parameters(struct replicas *replicas, struct living living, const float **average)
{
    struct evaluation_results *results = &replicas->trainer.results;
    bool equal = true;
    *average = parameters_of(replicas, living.rank[0]);
    if (replicas->trainer.exact)
        return STATUS_OK;
    for (int k = 1; equal && k < living.count; k++)
        TRY(ensemble_equal(replicas->trainer.ensemble, *average, parameters_of(replicas, living.rank[k]), &equal));
    TRY(ensemble_average(replicas->trainer.ensemble, replicas->average));
    *average = replicas->average;
    results->consensus = results->consensus_worst = 0;
    return equal ? STATUS_OK : measure_consensus(replicas, living);
}

static bool shares_previous(const struct replicas *replicas, const int *rank, int k)
{
    return k > 0 && parameters_of(replicas, rank[k]) == parameters_of(replicas, rank[k - 1]);
}

static enum status hash_worker(struct replicas *replicas, struct compute_thread *thread, void *ranks, int k)
{
    const struct trainer *trainer = &replicas->trainer;
    const int rank = ((const int *)ranks)[k];
    const float *state;
    TRY(read_arena(replicas, trainer->states[rank], trainer->model->state, thread->host, &state));
    trainer->results.state_hash[rank] = evaluate_hash(state, trainer->model->state);
    if (shares_previous(replicas, ranks, k))
        return STATUS_OK;
    TRY(trainer->settings->backend->to_canonical(thread->backend, parameters_of(replicas, rank), thread->host));
    trainer->results.parameter_hash[rank] = evaluate_hash(thread->host, trainer->model->parameters);
    return STATUS_OK;
}

static enum status hash_workers(struct replicas *replicas, struct living living)
{
    uint64_t *hash = replicas->trainer.results.parameter_hash;
    TRY(replicas_share(replicas, living.count, hash_worker, living.rank));
    for (int k = 0; k < living.count; k++)
        if (shares_previous(replicas, living.rank, k))
            hash[living.rank[k]] = hash[living.rank[k - 1]];
    return STATUS_OK;
}

static enum status score_part(struct replicas *replicas, struct compute_thread *thread, void *parts, int k)
{
    return evaluate_part(&replicas->trainer, thread->backend, (struct test_part *)parts + k);
}

static enum status score_model(struct replicas *replicas, const float *parameters, const float *state,
                               double score[SCORES])
{
    struct test_part *part;
    TRY(NEW(part, (size_t)replicas->threads));
    for (int t = 0; t < replicas->threads; t++)
        part[t] = (struct test_part){.parameters = parameters, .state = state, .index = t, .parts = replicas->threads};
    const enum status status = replicas_share(replicas, replicas->threads, score_part, part);
    for (int s = 0; s < SCORES; s++) {
        score[s] = 0;
        for (int t = 0; t < replicas->threads; t++)
            score[s] += part[t].score[s];
    }
    free(part);
    return status;
}

static enum status test_averaged_model(struct replicas *replicas, struct living living, const float *average,
                                       uint64_t step)
{
    struct trainer *trainer = &replicas->trainer;
    double score[SCORES];
    for (int rank = 0; rank < replicas->workers; rank++)
        TRY(replicas_copy(replicas, replicas->mean_state[rank], trainer->states[rank], trainer->model->state));
    if (!evaluate_statistics_equal(trainer, step))
        TRY(ensemble_mean(replicas->trainer.ensemble, replicas->mean_state, trainer->model->state));
    TRY(score_model(replicas, average, replicas->mean_state[living.rank[0]], score));
    if (trainer->exact)
        evaluate_set_common(trainer, evaluate_accuracy(score));
    else
        trainer->results.average = evaluate_accuracy(score);
    return STATUS_OK;
}

/* Test evenly spaced workers. A worker whose model equals that of the previous one reuses its score. */
static enum status test_own_models(struct replicas *replicas, struct living living)
{
    struct evaluation_results *results = &replicas->trainer.results;
    const int wanted = replicas->trainer.settings->eval_workers, tested = wanted < living.count ? wanted : living.count;
    double score[SCORES] = {}, total[SCORES] = {};
    for (int k = 0, previous = 0; k < tested; k++) {
        const int rank = living.rank[k * living.count / tested];
        if (k == 0 || results->parameter_hash[rank] != results->parameter_hash[previous] ||
            results->state_hash[rank] != results->state_hash[previous])
            TRY(score_model(replicas, parameters_of(replicas, rank), replicas->trainer.states[rank], score));
        for (int s = 0; s < SCORES; s++)
            total[s] += score[s];
        results->top1[rank] = evaluate_accuracy(score).top1;
        results->top1_worst = fmin(results->top1_worst, results->top1[rank]);
        previous = rank;
    }
    results->accuracy = evaluate_accuracy(total);
    return STATUS_OK;
}

static enum status evaluate_living(struct replicas *replicas, struct living living, uint64_t step, bool test)
{
    struct trainer *trainer = &replicas->trainer;
    const bool last = step + 1 == trainer->steps || trainer->is_interrupted;
    const float *average;
    evaluate_clear(trainer);
    if (last)
        TRY(hash_workers(replicas, living));
    TRY(average_parameters(replicas, living, &average));
    if (!test || data_test_count(trainer->data) == 0)
        return evaluate_record(trainer, step, nullptr);
    TRY(test_averaged_model(replicas, living, average, step));
    if (last && !trainer->exact)
        TRY(test_own_models(replicas, living));
    return evaluate_record(trainer, step, trainer->exact ? &trainer->results.accuracy : &trainer->results.average);
}

enum status replicas_evaluate(struct replicas *replicas, uint64_t step, bool test)
{
    struct living living = {.count = 0};
    TRY(NEW(living.rank, (size_t)replicas->workers));
    for (int rank = 0; rank < replicas->workers; rank++)
        if (ensemble_worker(replicas->trainer.ensemble, rank)->alive)
            living.rank[living.count++] = rank;
    const enum status status = evaluate_living(replicas, living, step, test);
    free(living.rank);
    return status;
}

enum status replicas_common_model(struct replicas *replicas, const float **parameters, const float **state)
{
    struct trainer *trainer = &replicas->trainer;
    int first = 0;
    TRY(NEW_IN(&trainer->memory, trainer->alive, (size_t)replicas->workers));
    for (int rank = replicas->workers - 1; rank >= 0; rank--) {
        trainer->alive[rank] = ensemble_worker(trainer->ensemble, rank)->alive;
        first = trainer->alive[rank] ? rank : first;
    }
    if (!evaluate_all_equal(trainer, trainer->results.state_hash))
        TRY(ensemble_mean(trainer->ensemble, trainer->states, trainer->model->state));
    const bool equal = evaluate_all_equal(trainer, trainer->results.parameter_hash);
    *parameters = equal ? parameters_of(replicas, first) : replicas->average;
    *state = trainer->states[first];
    return STATUS_OK;
}
