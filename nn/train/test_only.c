/* test_only.c - evaluates stored weights without a run. */
#include <stdio.h>
#include <stdlib.h>

#include "nn/train/trainer.h"
#include "nn/train/weights/classes.h"

static void note(const struct trainer *trainer, const char *difference, const char *remedy)
{
    char line[2 * CLASS_DIFFERENCE_BYTES];
    (void)snprintf(line, sizeof line, "%s: %s", difference, remedy);
    if (job_rank(trainer->job) == 0)
        trainer->request->note(trainer->request->context, line);
}

static enum status match_classes(struct trainer *trainer)
{
    const struct weights *weights = trainer->settings->weights;
    char difference[CLASS_DIFFERENCE_BYTES] = "the data and the weights have different numbers of classes";
    struct class_match match;
    TRY(classes_match(weights, trainer->data, &trainer->memory, &match));
    const bool names_differ = classes_differ(weights, trainer->data, difference);
    if (match.by_name) {
        data_set_test_labels(trainer->data, match.output);
        note(trainer, difference, "classes are matched by name");
        return STATUS_OK;
    }
    TRY(weights_check_classes(weights, data_classes(trainer->data)));
    if (names_differ && trainer->settings->check_data)
        return fail(STATUS_REFUSED,
                    "%s: give the classes the names of the weights, or pass --check-data=no to match them by number",
                    difference);
    if (names_differ)
        note(trainer, difference, "classes are matched by number");
    return STATUS_OK;
}

static enum status needs_data(const struct weights *weights)
{
    return fail(STATUS_USAGE,
                "--data is missing, but %s was not trained on the default data set: pass --data=DIR" DATA_ACCEPT,
                text_string(&weights->path));
}

/* The default data set has no class names, so weights with names were trained on other images. */
static enum status check_default_data(const struct train_settings *settings)
{
    const bool has_names = json_array_size(settings->weights->class_names) > 0;
    return settings->data == nullptr && has_names && settings->check_data ? needs_data(settings->weights) : STATUS_OK;
}

static enum status check_training_set(const struct trainer *trainer)
{
    const struct train_settings *settings = trainer->settings;
    const struct training_set trained = settings->weights->training_set;
    const bool is_other_data = trained.hash != 0 && trained.hash != trainer->training_set.hash;
    return is_other_data && settings->data == nullptr ? needs_data(settings->weights) : STATUS_OK;
}

static void note_missing_test_set(const struct trainer *trainer)
{
    const bool is_training_set = trainer->settings->weights->training_set.hash == trainer->training_set.hash;
    const bool tests_all = trainer->settings->holdout == 0 && trainer->training_set.holdout > 0;
    if (tests_all)
        note(trainer, "--data has no test set",
             is_training_set ? "the model was trained on its images, so this is a training accuracy"
                             : "all its images are tested");
}

static enum status check_weights(const struct weights *weights)
{
    constexpr int IMAGENET_CLASSES = 1000;
    const char *path = text_string(&weights->path);
    if (weights->model->classes == 1)
        return fail(STATUS_REFUSED,
                    "--init: %s has only one class, so it is always right: train on several classes" DATA_ACCEPT, path);
    if (weights->assumes_imagenet && weights->model->classes != IMAGENET_CLASSES)
        return fail(STATUS_REFUSED,
                    "--init: %s is no ImageNet model, and does not state its normalisation: put a config.json next to "
                    "it, such as {\"pretrained_cfg\": {\"mean\": [0.5, 0.5, 0.5], \"std\": [0.5, 0.5, 0.5]}}, or pass "
                    "--check-data=no to assume ImageNet's",
                    path);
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
    const size_t images = data_test_count(trainer->data) - counters.skipped;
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
    float *parameters = nullptr;
    enum status status;
    TRY(check_default_data(request->settings));
    TRY_TO(done, trainer_prepare_test(request, &trainer));
    TRY_TO(done, match_classes(&trainer));
    if (request->settings->check_data) {
        TRY_TO(done, check_weights(request->settings->weights));
        TRY_TO(done, check_training_set(&trainer));
    }
    note_missing_test_set(&trainer);
    TRY_TO(done, open_model(&trainer, &parameters));
    status = score(&trainer, parameters, test);
done:
    trainer_close(&trainer);
    arena_destroy(&(struct arena_space){request->comm, request->device}, parameters);
    return status;
}
