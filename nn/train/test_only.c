/* test_only.c - evaluates stored weights without a run. */
#include <stdio.h>
#include <stdlib.h>

#include "nn/train/trainer.h"
#include "nn/train/weights/classes.h"

static void note_match(const struct trainer *trainer, const struct class_match *match)
{
    char difference[CLASS_DIFFERENCE_BYTES] = "the data and the weights have different numbers of classes";
    char line[2 * CLASS_DIFFERENCE_BYTES];
    if (!classes_differ(trainer->settings->weights, trainer->data, difference) && !match->by_name)
        return;
    (void)snprintf(line, sizeof line, "%s: %s", difference,
                   match->by_name ? "classes are matched by name"
                                  : "no name has moved, so classes are taken as renamed, and matched by number");
    trainer->request->note(trainer->request->context, line);
}

static enum status match_classes(struct trainer *trainer)
{
    const struct weights *weights = trainer->settings->weights;
    struct class_match match;
    TRY(classes_match(weights, trainer->data, &trainer->memory, &match));
    if (match.by_name)
        data_set_test_labels(trainer->data, match.output);
    else
        TRY(weights_check_classes(weights, data_classes(trainer->data)));
    if (job_rank(trainer->job) == 0)
        note_match(trainer, &match);
    return STATUS_OK;
}

static enum status open_model(struct trainer *trainer, float **parameters)
{
    const struct weights *weights = trainer->settings->weights;
    const int workers = job_local_size(trainer->job);
    TRY(trainer_open_backend(trainer, trainer->settings->threads, &trainer->backend));
    TRY(trainer_check_memory(trainer, workers, workers, workers));
    TRY(arena_create(&trainer->space, trainer->model->parameters, parameters));
    TRY(arena_create(&trainer->space, trainer->model->state, &trainer->state));
    TRY(trainer_to_native(trainer, weights->values, *parameters));
    return arena_copy(&trainer->space, trainer->state, weights->values + weights->model->parameters,
                      trainer->model->state);
}

static enum status score(struct trainer *trainer, const float *parameters, struct train_test *test)
{
    struct test_part part = {.parameters = parameters,
                             .state = trainer->state,
                             .index = job_rank(trainer->job),
                             .parts = job_size(trainer->job)};
    struct run_counters counters;
    TRY(evaluate_part(trainer, trainer->backend, &part));
    TRY(together_sum(trainer->job, part.score, SCORES));
    TRY(summary_counters(trainer, &counters));
    const size_t images = evaluate_loaded_images(trainer) - counters.skipped;
    const double known = part.score[SCORE_IMAGES];
    *test = (struct train_test){.accuracy = {.top1 = part.score[SCORE_TOP1] / (double)images,
                                             .top5 = part.score[SCORE_TOP5] / (double)images,
                                             .loss = part.score[SCORE_LOSS] / known},
                                .images = images,
                                .skipped = counters.skipped,
                                .unknown = images - (size_t)known,
                                .normalisation = data_normalisation(trainer->data)};
    return test->images > 0
               ? STATUS_OK
               : fail(STATUS_FORMAT, "--data: no test image could be decoded: chorale data inspect lists the files");
}

enum status train_test(const struct train_request *request, struct train_test *test)
{
    struct trainer trainer;
    float *parameters = NULL;
    enum status status;
    TRY_TO(done, trainer_prepare_test(request, &trainer));
    TRY_TO(done, match_classes(&trainer));
    TRY_TO(done, open_model(&trainer, &parameters));
    status = score(&trainer, parameters, test);
done:
    trainer_close(&trainer);
    arena_destroy(&(struct arena_space){request->comm, request->device}, parameters);
    return status;
}
