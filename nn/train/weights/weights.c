/* weights.c - see weights.h. */
#include "nn/train/weights/weights.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "base/output.h"
#include "nn/data/reader.h"
#include "nn/train/files/checkpoint.h"
#include "nn/train/files/metrics.h"

/* Returns a new reference, or NULL. */
static json_t *load_summary(const char *folder)
{
    struct text path = {};
    const char *name = run_folder_file(folder, "summary.json", &path);
    json_t *summary = file_is_plain(name) ? json_load_file(name, 0, nullptr) : nullptr;
    text_release(&path);
    return summary;
}

/* True if the run has finished at or after `step`, and has put its model into the folder. */
static bool finished_with_model(const char *folder, uint64_t step)
{
    json_t *summary = load_summary(folder);
    const uint64_t steps = (uint64_t)json_integer_value(json_object_get(summary, "steps"));
    const bool has_model = json_is_string(json_object_get(summary, "model_file"));
    json_decref(summary);
    return has_model && steps >= step;
}

/* Releases up to 0.8.0 wrote FINAL_MODEL. It is outdated if the run was extended beyond it. */
static bool has_former_model(const char *folder, uint64_t step)
{
    struct text path = {};
    struct checkpoint *file = nullptr;
    const bool is_readable = checkpoint_open(run_folder_file(folder, FINAL_MODEL, &path), &file) >= 0;
    const bool is_outdated =
        is_readable && (uint64_t)json_integer_value(json_object_get(checkpoint_header(file), "step")) < step;
    checkpoint_close(file);
    text_release(&path);
    return path_has(folder, FINAL_MODEL) && !is_outdated;
}

/* A folder is a run's, or a download from a model hub. */
static enum status choose_file(const char *folder, bool ema, struct text *path)
{
    uint64_t *steps = nullptr;
    size_t count = 0;
    TRY(checkpoint_list(folder, &steps, &count));
    const uint64_t newest = count > 0 ? steps[0] : 0;
    free(steps);
    const bool has_model = count > 0 ? finished_with_model(folder, newest) : path_has(folder, RUN_MODEL);
    if (!ema && has_model && !path_has(folder, RUN_MODEL))
        return fail(STATUS_IO,
                    "%s: the run's " RUN_MODEL " is missing: resume the run to write it, or name a checkpoint", folder);
    if (!ema && has_model)
        text_addf(path, "%s/" RUN_MODEL, folder);
    else if (!ema && has_former_model(folder, newest))
        text_addf(path, "%s/" FINAL_MODEL, folder);
    else if (count > 0)
        checkpoint_path(folder, newest, -1, path);
    else
        return fail(STATUS_IO, "%s: the folder has no checkpoint%s: name a file", folder,
                    ema ? "" : " and no " RUN_MODEL);
    return STATUS_OK;
}

static bool all_equal(const json_t *array)
{
    bool equal = json_array_size(array) > 0;
    for (size_t k = 1; equal && k < json_array_size(array); k++)
        equal = json_equal(json_array_get(array, k), json_array_get(array, 0));
    return equal;
}

/* The final acts do not change the running statistics, so the last checkpoint has those of all workers. */
static bool take_mean_statistics(const char *folder, struct weights *weights)
{
    const struct model *model = weights->model;
    struct weights last = {.model = nullptr};
    checkpoint_path(folder, weights->step, -1, &last.path);
    const bool found = weights_from_checkpoint(false, &last) >= 0 && last.model->parameters == model->parameters &&
                       last.model->state == model->state;
    if (found)
        memcpy(weights->values + model->parameters, last.values + model->parameters, model->state * sizeof(float));
    status_clear(); /* without that checkpoint, worker 0's model is still of use */
    weights_release(&last);
    return found;
}

static void take_class_names(const json_t *summary, struct weights *weights)
{
    json_t *names = json_object_get(json_object_get(summary, "data"), "class_names");
    if (json_array_size(names) == (size_t)weights->model->classes)
        weights->class_names = json_incref(names);
}

/* The summary beside a checkpoint names the classes. It also tells where the run ended, and whether its workers ended
 * with equal models. */
static enum status consult_summary(bool wants_result, struct weights *weights)
{
    struct text folder = {};
    enum status status = checkpoint_folder(text_string(&weights->path), &folder);
    json_t *summary = status >= 0 ? load_summary(text_string(&folder)) : nullptr;
    const uint64_t steps = (uint64_t)json_integer_value(json_object_get(summary, "steps"));
    if (wants_result && steps > weights->step)
        status = fail(STATUS_REFUSED,
                      "%s: the run ended at step %llu, but was last saved at step %llu: resume it to "
                      "write its model, or pass --init=%s for that earlier model",
                      text_string(&folder), (unsigned long long)steps, (unsigned long long)weights->step,
                      text_string(&weights->path));
    else if (weights->of_worker_0 && steps == weights->step && all_equal(json_object_get(summary, "parameter_hash")))
        weights->of_worker_0 =
            !all_equal(json_object_get(summary, "state_hash")) && !take_mean_statistics(text_string(&folder), weights);
    if (status >= 0 && wants_result && weights->of_worker_0)
        status = fail(STATUS_REFUSED,
                      "%s holds worker 0's model, and the others may differ: resume the run to write their average, "
                      "or pass --init=%s for worker 0's",
                      text_string(&folder), text_string(&weights->path));
    take_class_names(summary, weights);
    json_decref(summary);
    text_release(&folder);
    return status;
}

enum status weights_read(const char *path, const char *model, bool ema, struct weights *weights)
{
    const bool is_folder = file_is_folder(path);
    *weights = (struct weights){.model = nullptr};
    if (is_folder)
        TRY(choose_file(path, ema, &weights->path));
    else
        text_add(&weights->path, path);
    TRY(text_check(&weights->path));
    path = text_string(&weights->path);
    if (checkpoint_is(path)) {
        TRY(weights_from_checkpoint(ema, weights));
        TRY(consult_summary(is_folder, weights));
    } else {
        const enum status status = weights_from_safetensors(model, weights);
        if (status < 0)
            return fail_context(status, "%s", path);
        if (ema)
            return fail(STATUS_USAGE, "%s: only checkpoints have a moving average: remove --ema", path);
    }
    if (model != nullptr && strcmp(model, weights->model->name) != 0)
        return fail(STATUS_USAGE, "%s: it holds %s, not %s: remove --model", path, weights->model->name, model);
    return STATUS_OK;
}

void weights_release(struct weights *weights)
{
    text_release(&weights->path);
    model_destroy(weights->model);
    free(weights->values);
    json_decref(weights->class_names);
    *weights = (struct weights){.model = nullptr};
}

void weights_warn(const struct weights *weights, void (*note)(void *context, const char *line), void *context)
{
    if (weights->of_worker_0)
        note(context, "--init: " FINAL_MODEL " is worker 0's model, and the others may differ: resume the run to "
                      "write their average");
    if (weights->assumes_imagenet)
        note(context, "--init: the weights do not state their normalisation, so ImageNet's is assumed: for another, "
                      "put timm's config.json next to them");
}

bool weights_fit(const struct weights *weights, int classes)
{
    return !weights->headless && weights->model->classes == classes;
}

enum status weights_check_classes(const struct weights *weights, int classes)
{
    if (weights_fit(weights, classes))
        return STATUS_OK;
    return fail(STATUS_USAGE, "--data has %d classes, but %s has %d: use the data set that it was trained on", classes,
                text_string(&weights->path), weights->headless ? 0 : weights->model->classes);
}

void weights_copy(const struct weights *weights, const struct model *model, float *parameters, float *state)
{
    const size_t body = model->tensor[model->layer[model->layers - 1].first_tensor].offset;
    memcpy(parameters, weights->values,
           (weights_fit(weights, model->classes) ? model->parameters : body) * sizeof(float));
    memcpy(state, weights->values + weights->model->parameters, model->state * sizeof(float));
}

bool weights_are_in(const struct weights *weights, const char *path)
{
    const struct model *model = weights->model;
    const size_t bytes = (model->parameters + model->state) * sizeof(float);
    struct weights stored = {.model = nullptr};
    const bool is_readable = file_is_plain(path) && weights_read(path, model->name, false, &stored) >= 0;
    const bool is_equal = is_readable && stored.model->parameters == model->parameters &&
                          memcmp((const void *)stored.values, (const void *)weights->values, bytes) == 0;
    weights_release(&stored);
    return is_equal;
}

enum status weights_check_file(const char *path, bool may_replace)
{
    if (!ends_with(path, WEIGHTS_ENDING))
        return fail(STATUS_USAGE, "--save=%s: the format is safetensors: use a name that ends in " WEIGHTS_ENDING,
                    path);
    if (!may_replace)
        return output_check_new("--save", path);
    const enum status status = file_writable(path);
    return status < 0 ? fail_context(status, "--save") : status;
}

void weights_describe(struct weights *weights, const struct data *data)
{
    struct data_facts facts;
    data_facts(data, &facts);
    if (!weights->has_normalisation)
        weights->normalisation = data_normalisation(data);
    weights->has_normalisation = true;
    json_decref(weights->class_names);
    weights->class_names = facts.class_name != nullptr ? json_array() : nullptr;
    for (int c = 0; facts.class_name != nullptr && c < data_classes(data); c++)
        (void)json_array_append_new(weights->class_names, json_name(facts.class_name[c]));
}

static json_t *channels_json(const float value[3])
{
    return json_pack("[fff]", (double)value[0], (double)value[1], (double)value[2]);
}

json_t *weights_add_normalisation(json_t *object, const struct normalisation *normalisation)
{
    return JSON_EXTEND(object, {"mean", channels_json(normalisation->mean)},
                       {"std", channels_json(normalisation->deviation)});
}

bool weights_parse_normalisation(const json_t *object, struct normalisation *normalisation)
{
    const json_t *mean = json_object_get(object, "mean"), *deviation = json_object_get(object, "std");
    bool valid = json_array_size(mean) == 3 && json_array_size(deviation) == 3;
    for (size_t c = 0; valid && c < 3; c++) {
        const double m = json_number_value(json_array_get(mean, c)),
                     d = json_number_value(json_array_get(deviation, c));
        valid = json_is_number(json_array_get(mean, c)) && fabs(m) <= 1e6 && d >= 1e-6 && d <= 1e6;
        normalisation->mean[c] = valid ? (float)m : 0;
        normalisation->deviation[c] = valid ? (float)d : 1;
    }
    return valid;
}

json_t *weights_add_training_set(json_t *object, struct training_set training_set)
{
    if (training_set.hash == 0)
        return object;
    json_t *hash = json_sprintf("%016llx", (unsigned long long)training_set.hash);
    json_t *value = json_pack("{so sI}", "hash", hash, "holdout", (json_int_t)training_set.holdout);
    return JSON_EXTEND(object, {"training_set", value});
}

struct training_set weights_parse_training_set(const json_t *object)
{
    const char *hash;
    json_int_t holdout;
    if (json_unpack(json_object_get(object, "training_set"), "{ss sI}", "hash", &hash, "holdout", &holdout) != 0)
        return (struct training_set){.hash = 0};
    return (struct training_set){.hash = strtoull(hash, nullptr, 16), .holdout = (size_t)holdout};
}
