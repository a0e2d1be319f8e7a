/* trainer_data.c - opens and checks the data set of a run or of a test, and counts the images that were used. */
#include <string.h>

#include "nn/data/check.h"
#include "nn/train/trainer.h"
#include "nn/train/weights/weights.h"

static struct data_request request_of(const struct train_settings *settings)
{
    struct data_request request = {.path = settings->data,
                                   .image_size = settings->image_size,
                                   .seed = settings->seed,
                                   .rules = settings->data_rules,
                                   .holdout = (size_t)settings->holdout,
                                   .unchecked = !settings->check_data};
    if (settings->augment != nullptr)
        request.augment = strcmp(settings->augment, "none") == 0 ? AUGMENT_NONE : AUGMENT_CROP_FLIP;
    return request;
}

/* A data set without test images is tested as a whole, unless it shows signs of a test set that can't be read. */
static enum status open_for_test(struct trainer *trainer)
{
    struct data_request request = request_of(trainer->settings);
    struct data_facts facts;
    request.augment = AUGMENT_NONE;
    TRY(data_open(&request, &trainer->data));
    if (data_test_count(trainer->data) > 0)
        return STATUS_OK;
    TRY(data_check(trainer->data, true));
    data_facts(trainer->data, &facts);
    if (facts.checked && facts.unused_split != nullptr)
        return fail(STATUS_REFUSED,
                    "data %s: there are only training images, because %s is no validation set with labels: pass the "
                    "folder that holds the class folders to test" DATA_ACCEPT,
                    facts.path, facts.unused_split);
    data_close(trainer->data);
    request.holdout = DATA_HOLD_OUT_ALL;
    return data_open(&request, &trainer->data);
}

/* Check that all workers have the same labels, and compare a sample of their images and the defaults drawn from them. */
static enum status compare_data(struct trainer *trainer)
{
    struct data_facts facts;
    int labels, images, rank;
    data_facts(trainer->data, &facts);
    const int look[] = {data_size(trainer->data), strcmp(facts.augment, "none") == 0};
    TRY(together_equal(trainer->job, look, sizeof look, &rank));
    if (rank >= 0)
        return fail(STATUS_MISMATCH,
                    "--image-size or --augment differs between rank 0 and rank %d: use the same options and the same "
                    "data set on all workers",
                    rank);
    TRY(data_contents(trainer->data, &trainer->contents));
    TRY(together_equal(trainer->job, &facts.hash, sizeof facts.hash, &labels));
    TRY(together_equal(trainer->job, &trainer->contents, sizeof trainer->contents, &images));
    if (labels < 0 && images < 0)
        return STATUS_OK;
    return fail(STATUS_MISMATCH, "data %s: %s of rank 0 and of rank %d differ; use the same data set on all workers",
                facts.path, labels >= 0 ? "labels" : "images", labels >= 0 ? labels : images);
}

/* Weights that were trained on this data set can be tested only on their own holdout. To test all images of a model
 * without one is a way to get its training accuracy. */
static enum status check_holdout_of_weights(const struct trainer *trainer)
{
    const struct weights *weights = trainer->settings->weights;
    const size_t holdout = trainer->training_set.holdout;
    struct data_facts facts;
    data_facts(trainer->data, &facts);
    const bool has_same_images = weights != nullptr && weights->training_set.hash == trainer->training_set.hash;
    if (!facts.checks_leaks || !has_same_images || holdout == 0 || holdout == weights->training_set.holdout)
        return STATUS_OK;
    if (trainer->settings->holdout == 0 && weights->training_set.holdout == 0)
        return STATUS_OK;
    return fail(STATUS_REFUSED,
                "%s was trained on images that would be tested: pass --holdout=%zu, as in its training" DATA_ACCEPT,
                text_string(&weights->path), weights->training_set.holdout);
}

static enum status check_parts_in_use(const struct trainer *trainer, bool only_tests)
{
    if (!only_tests)
        TRY(data_check(trainer->data, false));
    if (!only_tests && trainer->settings->eval == EVAL_NEVER)
        return STATUS_OK;
    TRY(data_check(trainer->data, true));
    return check_holdout_of_weights(trainer);
}

enum status trainer_open_data(struct trainer *trainer, bool only_tests)
{
    const struct data_request request = request_of(trainer->settings);
    int failed;
    TRY(only_tests ? open_for_test(trainer) : data_open(&request, &trainer->data));
    TRY(compare_data(trainer));
    TRY(data_training_set(trainer->data, &trainer->training_set));
    /* One check serves all workers, which spares a shared file system. */
    const bool checks = job_rank(trainer->job) == 0 && job_generation(trainer->job) == 0;
    TRY(together_first_failure(trainer->job, checks ? check_parts_in_use(trainer, only_tests) : STATUS_OK, &failed));
    return data_sample_tests(trainer->data, (size_t)trainer->settings->eval_images);
}

enum status trainer_count_usable(const struct trainer *trainer, bool test, size_t *usable)
{
    constexpr int BLOCK = 256;
    const struct data *data = trainer->data;
    const size_t count = test ? data_test_count(data) : data_train_count(data);
    *usable = count;
    /* Each round merges the workers' marks in the block that begins at the next mark of any worker. */
    for (size_t next = 0; next < count; next += BLOCK) {
        while (next < count && !data_is_undecodable(data, test, next))
            next++;
        double negated = -(double)next; /* its maximum is the lowest index */
        TRY(together_max(trainer->job, &negated, 1));
        next = (size_t)-negated;
        if (next == count)
            break;
        double marks[BLOCK] = {};
        for (size_t k = 0; k < BLOCK && next + k < count; k++)
            marks[k] = data_is_undecodable(data, test, next + k);
        TRY(together_max(trainer->job, marks, BLOCK));
        for (size_t k = 0; k < BLOCK; k++)
            *usable -= marks[k] > 0;
    }
    return STATUS_OK;
}
