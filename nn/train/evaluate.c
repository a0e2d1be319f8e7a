/* evaluate.c - see evaluate.h. */
#include "nn/train/evaluate.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "nn/train/output.h"

void evaluate_set_common(struct trainer *trainer, struct accuracy accuracy)
{
    trainer->results.accuracy = accuracy;
    trainer->results.top1_worst = accuracy.top1;
    for (int rank = 0; rank < trainer->order.workers; rank++)
        trainer->results.top1[rank] = accuracy.top1;
}

void evaluate_clear(struct trainer *trainer)
{
    const struct accuracy none = {NAN, NAN, NAN};
    trainer->results.average = trainer->results.ema = none;
    evaluate_set_common(trainer, none);
}

enum status evaluate_open(struct trainer *trainer)
{
    struct evaluation_results *results = &trainer->results;
    const size_t workers = (size_t)trainer->order.workers;
    TRY(NEW_IN(&trainer->memory, results->top1, workers));
    TRY(NEW_IN(&trainer->memory, results->parameter_hash, workers));
    return NEW_IN(&trainer->memory, results->state_hash, workers);
}

bool evaluate_due(const struct trainer *trainer, uint64_t step)
{
    if (trainer->settings->eval == EVAL_STEPS)
        return (step + 1) % trainer->settings->eval_steps == 0;
    return trainer->settings->eval == EVAL_EPOCH && trainer_epoch_ends(trainer, step);
}

bool evaluate_statistics_equal(const struct trainer *trainer, uint64_t step)
{
    return trainer->exact &&
           (trainer->settings->bn == BN_SYNC || step + 1 == trainer->steps || trainer_statistics_due(trainer, step));
}

/* A worker that has died in the list of --meetings counts in no result. */
static bool is_alive(const struct trainer *trainer, int rank)
{
    return trainer->alive == nullptr || trainer->alive[rank];
}

static int living_below(const struct trainer *trainer, int end)
{
    int count = 0;
    for (int rank = 0; rank < end; rank++)
        count += is_alive(trainer, rank);
    return count;
}

/* Average the vector `arena` over all workers into a new buffer, *mean. After a failure, do not free *mean, because the
 * transport might still write to it. Closing the communicator frees the buffer. */
static enum status average_arena(const struct trainer *trainer, const char *name, const float *arena, size_t count,
                                 float **mean)
{
    float *host;
    TRY(arena_create(&trainer->space, count, mean));
    TRY(NEW(host, count));
    enum status status = arena_copy(&trainer->space, host, arena, count);
    if (status >= 0)
        status = arena_copy(&trainer->space, *mean, host, count);
    free(host);
    return status < 0 ? status : exchanges_mean(trainer->exchanges, name, *mean, count);
}

/* Round to a multiple of 2^-24. Sums of such values are exact below 2^29, so the total loss does not depend on how the
 * batches are split among workers. */
static double on_grid(double loss)
{
    constexpr int DIGITS = 24;
    return ldexp(nearbyint(ldexp(loss, DIGITS)), -DIGITS);
}

enum status evaluate_part(const struct trainer *trainer, struct backend *backend, struct test_part *part)
{
    struct loader_request request = steps_loader_request(trainer);
    struct loader *loader = nullptr;
    const struct batch *batch = nullptr;
    const uint64_t batches = (data_test_count(trainer->data) + (size_t)request.batch - 1) / (size_t)request.batch;
    request.order = nullptr;
    request.first = (uint64_t)part->index;
    request.stride = part->parts > 1 ? (size_t)part->parts : 1;
    request.batches = batches > request.first ? (batches - request.first + request.stride - 1) / request.stride : 0;
    enum status status = loader_open(&request, &loader);
    for (uint64_t b = 0; status >= 0 && b < request.batches; b++) {
        struct evaluation sum = {.loss_sum = 0};
        job_enter(trainer->job, JOB_DATA); /* other workers do not time out while this one loads images */
        status = loader_next(loader, &batch);
        job_enter(trainer->job, JOB_COMPUTES);
        TRY_TO(done, status);
        if (batch->count > 0) /* a batch is empty if all its images failed to decode */
            TRY_TO(done, trainer->settings->backend->evaluate(backend, part->parameters, part->state, batch, &sum));
        part->score[SCORE_LOSS] += on_grid(sum.loss_sum);
        part->score[SCORE_TOP1] += (double)sum.top1;
        part->score[SCORE_TOP5] += (double)sum.top5;
        part->score[SCORE_IMAGES] += batch->count;
        loader_done(loader);
    }
done:
    loader_close(loader);
    return status;
}

struct accuracy evaluate_accuracy(const double score[SCORES])
{
    const double images = score[SCORE_IMAGES];
    return (struct accuracy){score[SCORE_TOP1] / images, score[SCORE_TOP5] / images, score[SCORE_LOSS] / images};
}

/* Score the whole test set, or only this worker's part if `split` is set. */
static enum status score_batches(const struct trainer *trainer, const float *parameters, const float *state, bool split,
                                 double score[SCORES])
{
    struct test_part part = {.parameters = parameters,
                             .state = state,
                             .index = split ? living_below(trainer, job_rank(trainer->job)) : 0,
                             .parts = split ? living_below(trainer, job_size(trainer->job)) : 1};
    if (is_alive(trainer, job_rank(trainer->job)))
        TRY(evaluate_part(trainer, trainer->backend, &part));
    memcpy(score, part.score, sizeof part.score);
    return STATUS_OK;
}

static enum status sum_scores(struct job *job, double score[SCORES], struct accuracy *accuracy)
{
    TRY(together_sum(job, score, SCORES));
    *accuracy = evaluate_accuracy(score);
    return STATUS_OK;
}

static enum status test_own_model(struct trainer *trainer)
{
    struct evaluation_results *results = &trainer->results;
    double score[SCORES] = {};
    TRY(score_batches(trainer, acts_vector(trainer->acts, PARAMETERS), trainer->state, trainer->exact, score));
    const double own = score[SCORE_TOP1] / score[SCORE_IMAGES];
    TRY(sum_scores(trainer->job, score, &results->accuracy));
    if (trainer->exact) {
        evaluate_set_common(trainer, results->accuracy);
        return STATUS_OK;
    }
    double negated = -own; /* its maximum is the lowest accuracy */
    TRY(job_gather(trainer->job, &own, sizeof own, results->top1));
    TRY(together_max(trainer->job, &negated, 1));
    results->top1_worst = -negated;
    return STATUS_OK;
}

/* Test the mean of all workers' `parameters` and `state`. */
static enum status test_averaged_model(struct trainer *trainer, const float *parameters, const float *state,
                                       struct accuracy *accuracy)
{
    const struct model *model = trainer->model;
    float *mean = nullptr, *mean_state = nullptr;
    double score[SCORES] = {};
    if (!trainer->exact)
        TRY(average_arena(trainer, "mean of the parameters", parameters, model->parameters, &mean));
    TRY(average_arena(trainer, "mean of the running statistics", state, model->state, &mean_state));
    const enum status status = score_batches(trainer, mean != nullptr ? mean : parameters, mean_state, true, score);
    arena_destroy(&trainer->space, mean);
    arena_destroy(&trainer->space, mean_state);
    return status < 0 ? status : sum_scores(trainer->job, score, accuracy);
}

static enum status flush_results(const struct trainer *trainer)
{
    const struct evaluation_results *results = &trainer->results;
    const struct step_accuracy row = {.top1 = results->accuracy.top1,
                                      .top5 = results->accuracy.top5,
                                      .top1_average = results->average.top1,
                                      .top5_average = results->average.top5,
                                      .top1_ema = results->ema.top1,
                                      .top5_ema = results->ema.top5,
                                      .top1_worst = results->top1_worst,
                                      .consensus = trainer->exact ? (double)NAN : results->consensus,
                                      .consensus_worst = trainer->exact ? (double)NAN : results->consensus_worst};
    return metrics_flush(trainer->metrics, &row);
}

static enum status test_models(struct trainer *trainer, uint64_t step)
{
    struct evaluation_results *results = &trainer->results;
    const float *parameters = acts_vector(trainer->acts, PARAMETERS);
    const double passes = (trainer->exact ? 1 : 1 + job_size(trainer->job)) + (trainer->ema != nullptr);
    const double images_per_s = 3 * steps_images_per_s(trainer); /* evaluation is about 3x as fast as training */
    struct train_progress progress = {.event = PROGRESS_EVALUATING, .images = data_test_count(trainer->data)};
    progress.left_s = images_per_s > 0 ? passes * (double)progress.images / images_per_s : 0;
    steps_report(trainer, &progress);
    if (trainer->exact && !evaluate_statistics_equal(trainer, step)) {
        TRY(test_averaged_model(trainer, parameters, trainer->state, &results->accuracy));
        evaluate_set_common(trainer, results->accuracy);
    } else {
        TRY(test_own_model(trainer));
    }
    if (!trainer->exact)
        TRY(test_averaged_model(trainer, parameters, trainer->state, &results->average));
    if (trainer->ema != nullptr)
        TRY(test_averaged_model(trainer, trainer->ema, trainer->state + trainer->model->state, &trainer->results.ema));
    return evaluate_record(trainer, step, trainer->exact ? &results->accuracy : &results->average);
}

enum status evaluate_record(const struct trainer *trainer, uint64_t step, const struct accuracy *shown)
{
    if (shown == nullptr)
        return flush_results(trainer);
    const double epoch = data_order_epochs(&trainer->order, step + 1);
    steps_report(trainer, &(struct train_progress){.event = PROGRESS_EVALUATED,
                                                   .step = step + 1,
                                                   .epoch = epoch,
                                                   .accuracy = *shown,
                                                   .ema = trainer->results.ema});
    TRY(flush_results(trainer));
    /* Fail if the test loss overflowed. If top-1 is NaN, no test image could be decoded, which is not an error. */
    if (isfinite(shown->loss) || isnan(shown->top1))
        return STATUS_OK;
    steps_record_divergence(trainer, step);
    return fail(STATUS_FORMAT, "after step %llu: the test loss is %s: lower --lr", (unsigned long long)step,
                isnan(shown->loss) ? "nan" : "inf");
}

uint64_t evaluate_hash(const float *values, size_t count)
{
    uint64_t hash = 0xcbf29ce484222325U;
    for (size_t i = 0; i < count; i++) {
        uint32_t bits;
        memcpy(&bits, &values[i], sizeof bits);
        hash = (hash ^ bits) * 0x100000001b3U;
    }
    return hash;
}

/* Parameters are hashed in PyTorch's element order, so that the hash does not depend on the backend's layout. */
static enum status hash_arena(const struct trainer *trainer, const float *arena, size_t count, uint64_t *hash)
{
    const struct backend_ops *ops = trainer->settings->backend;
    const bool reorders = arena == acts_vector(trainer->acts, PARAMETERS) && ops->to_canonical != nullptr;
    float *copy = nullptr;
    enum status status = STATUS_OK;
    if (reorders || trainer->space.device != nullptr) {
        TRY(NEW(copy, count));
        status = reorders ? ops->to_canonical(trainer->backend, arena, copy)
                          : arena_copy(&trainer->space, copy, arena, count);
    }
    *hash = evaluate_hash(copy != nullptr ? copy : arena, count);
    free(copy);
    return status;
}

/* Returns the lowest living rank whose hash differs from the first living worker's, or -1. */
static int first_differing(const struct trainer *trainer, const uint64_t *hash)
{
    int first = 0;
    while (!is_alive(trainer, first))
        first++;
    for (int rank = first + 1; rank < trainer->order.workers; rank++)
        if (is_alive(trainer, rank) && hash[rank] != hash[first])
            return rank;
    return -1;
}

bool evaluate_all_equal(const struct trainer *trainer, const uint64_t *hash)
{
    return first_differing(trainer, hash) < 0;
}

/* Collective. Rank 0 gets every worker's `hash` of the arena, and all workers learn whether the living ones differ. */
static enum status compare_hashes(const struct trainer *trainer, uint64_t step, const char *name, const float *arena,
                                  size_t count, uint64_t *hash, bool *differ)
{
    struct {
        int64_t rank;
        uint64_t first, other;
    } difference = {.rank = -1};
    uint64_t mine = 0;
    if (is_alive(trainer, job_rank(trainer->job)))
        TRY(hash_arena(trainer, arena, count, &mine));
    TRY(job_gather(trainer->job, &mine, sizeof mine, hash));
    if (job_rank(trainer->job) == 0)
        difference.rank = first_differing(trainer, hash);
    if (difference.rank >= 0) {
        difference.first = hash[0];
        difference.other = hash[difference.rank];
    }
    TRY(job_broadcast(trainer->job, 0, &difference, sizeof difference));
    *differ = difference.rank >= 0;
    if (!trainer->exact || !*differ)
        return STATUS_OK;
    return fail(STATUS_INTERNAL,
                "after %llu steps the %s of rank 0 and rank %d differ (hashes %016llx and %016llx): check the "
                "algorithm with chorale verify",
                (unsigned long long)step + 1, name, (int)difference.rank, (unsigned long long)difference.first,
                (unsigned long long)difference.other);
}

double evaluate_distance(const float *a, const float *b, size_t count)
{
    double distance = 0;
    for (size_t i = 0; i < count; i++) {
        const double difference = (double)a[i] - (double)b[i];
        distance += difference * difference;
    }
    return distance;
}

static enum status reduce_distances(struct trainer *trainer, double own)
{
    const int living = living_below(trainer, job_size(trainer->job));
    const double distance = is_alive(trainer, job_rank(trainer->job)) ? own : 0;
    double mean_and_worst[2] = {distance / living, fmax(distance, 0)};
    TRY(job_reduce(trainer->job, mean_and_worst, 1, 1));
    trainer->results.consensus = mean_and_worst[0];
    trainer->results.consensus_worst = mean_and_worst[1];
    return STATUS_OK;
}

static enum status measure_consensus(struct trainer *trainer, const float *parameters)
{
    const size_t count = trainer->model->parameters;
    float *mean = nullptr, *host = nullptr;
    enum status status;
    if (!trainer->results.parameters_differ)
        return reduce_distances(trainer, 0);
    TRY(average_arena(trainer, "mean of the parameters", parameters, count, &mean));
    TRY_TO(done, NEW(host, 2 * count));
    TRY_TO(done, arena_copy(&trainer->space, host, parameters, count));
    TRY_TO(done, arena_copy(&trainer->space, host + count, mean, count));
    status = reduce_distances(trainer, evaluate_distance(host, host + count, count));
done:
    free(host);
    arena_destroy(&trainer->space, mean);
    return status;
}

enum status evaluate_consensus(struct trainer *trainer, uint64_t step, const float *parameters)
{
    struct evaluation_results *results = &trainer->results;
    TRY(compare_hashes(trainer, step, "parameters", parameters, trainer->model->parameters, results->parameter_hash,
                       &results->parameters_differ));
    return trainer->exact ? STATUS_OK : measure_consensus(trainer, parameters);
}

enum status evaluate_save_model(const struct trainer *trainer)
{
    const struct model *model = trainer->model;
    const float *parameters = acts_vector(trainer->acts, PARAMETERS);
    float *mean = nullptr, *mean_state = nullptr;
    enum status status = STATUS_OK;
    job_enter(trainer->job, JOB_COMPUTES);
    if (trainer->results.parameters_differ)
        TRY(average_arena(trainer, "mean of the parameters", parameters, model->parameters, &mean));
    if (trainer->results.states_differ)
        TRY(average_arena(trainer, "mean of the running statistics", trainer->state, model->state, &mean_state));
    job_enter(trainer->job, JOB_FILES);
    if (is_alive(trainer, job_rank(trainer->job)) && living_below(trainer, job_rank(trainer->job)) == 0)
        status = output_write_model(trainer, mean != nullptr ? mean : parameters,
                                    mean_state != nullptr ? mean_state : trainer->state);
    arena_destroy(&trainer->space, mean);
    arena_destroy(&trainer->space, mean_state);
    return status;
}

enum status evaluate_model(struct trainer *trainer, uint64_t step, bool test)
{
    struct evaluation_results *results = &trainer->results;
    const struct model *model = trainer->model;
    evaluate_clear(trainer);
    TRY(evaluate_consensus(trainer, step, acts_vector(trainer->acts, PARAMETERS)));
    if (!trainer->exact || evaluate_statistics_equal(trainer, step))
        TRY(compare_hashes(trainer, step, "running statistics", trainer->state, model->state, results->state_hash,
                           &results->states_differ));
    if (test && trainer->data != nullptr && data_test_count(trainer->data) > 0 &&
        trainer->settings->backend->evaluate != nullptr)
        return test_models(trainer, step);
    return flush_results(trainer);
}
