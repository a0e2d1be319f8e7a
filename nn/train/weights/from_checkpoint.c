/* from_checkpoint.c - the model in a checkpoint of any release, averaged over its workers. resume.h has the layout. */
#include <assert.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "nn/train/files/checkpoint_upgrade.h"
#include "nn/train/weights/weights.h"

struct reading {
    struct weights *weights;
    bool ema;
    struct checkpoint *main, *worker;
    double *sum;   /* of weights->values over the workers */
    size_t states; /* the sets of running statistics in that sum */
};

static enum status invalid(const struct checkpoint *checkpoint, const char *part)
{
    return fail(STATUS_FORMAT, "checkpoint %s: \"%s\" is missing or invalid", checkpoint_name(checkpoint), part);
}

/* The number of classes follows from the number of parameters. */
static enum status create_model(const struct reading *reading, const struct checkpoint *file)
{
    const json_t *options = json_object_get(checkpoint_header(reading->main), "options");
    const char *name = json_string_value(json_object_get(options, "model"));
    const char *side = json_string_value(json_object_get(options, "image-size"));
    struct model *one = nullptr, **model = &reading->weights->model;
    long long size = 0;
    size_t bytes = 0;
    if (name == nullptr || side == nullptr || parse_int(side, &size) < 0 || size < 1 || size > INT_MAX ||
        model_create(name, 1, (int)size, &one) < 0)
        return invalid(reading->main, "options");
    (void)checkpoint_has(file, "parameters", &bytes);
    const size_t each = one->tensor[one->tensors - 2].count + 1, body = one->parameters - each;
    const size_t classes = bytes / sizeof(float) > body ? (bytes / sizeof(float) - body) / each : 0;
    model_destroy(one);
    return classes > INT_MAX || model_create(name, (int)classes, (int)size, model) < 0 ? invalid(file, "parameters")
                                                                                       : STATUS_OK;
}

static void add(double *sum, const float *values, size_t count, bool first)
{
    for (size_t i = 0; i < count; i++)
        sum[i] = first ? (double)values[i] : sum[i] + (double)values[i]; /* 0 + -0 would change a bit */
}

/* The section has the statistics of one worker or of all. With --ema, each worker's are followed by their average. */
static enum status add_statistics(struct reading *reading, struct checkpoint *file)
{
    const struct model *model = reading->weights->model;
    const size_t each = (checkpoint_has(file, "ema", &(size_t){0}) ? 2 : 1) * model->state;
    size_t bytes = 0;
    float *all;
    if (each == 0)
        return STATUS_OK;
    if (!checkpoint_has(file, "statistics", &bytes) || bytes == 0 || bytes % (each * sizeof(float)) != 0)
        return invalid(file, "statistics");
    TRY(NEW(all, bytes / sizeof(float)));
    const enum status status = checkpoint_read(file, "statistics", all, bytes);
    for (size_t at = reading->ema ? model->state : 0; at < bytes / sizeof(float); at += each)
        add(reading->sum + model->parameters, all + at, model->state, reading->states++ == 0);
    free(all);
    return status;
}

static enum status add_file(struct reading *reading, struct checkpoint *file)
{
    struct weights *weights = reading->weights;
    const bool first = weights->model == nullptr;
    if (reading->ema && !checkpoint_has(file, "ema", &(size_t){0}))
        return fail(STATUS_USAGE, "checkpoint %s has no moving average: remove --ema, or train with it",
                    checkpoint_name(reading->main));
    if (first) {
        TRY(create_model(reading, file));
        assert(weights->model != nullptr);
        TRY(NEW(weights->values, weights->model->parameters + weights->model->state));
        TRY(NEW(reading->sum, weights->model->parameters + weights->model->state));
    }
    const size_t count = weights->model->parameters;
    TRY(checkpoint_read(file, reading->ema ? "ema" : "parameters", weights->values, count * sizeof(float)));
    add(reading->sum, weights->values, count, first);
    return add_statistics(reading, file);
}

static enum status add_worker(struct reading *reading, const json_t *entry, size_t rank)
{
    char path[PATH_MAX + 32];
    (void)snprintf(path, sizeof path, "%s.worker-%zu", checkpoint_name(reading->main), rank);
    checkpoint_close(reading->worker);
    TRY(checkpoint_open(path, &reading->worker));
    if (checkpoint_identity(reading->worker).crc32 != json_integer_value(json_object_get(entry, "crc32")))
        return fail(STATUS_FORMAT, "checkpoint %s belongs to another run than %s", path,
                    checkpoint_name(reading->main));
    TRY(checkpoint_upgrade(reading->worker));
    return add_file(reading, reading->worker);
}

static enum status read_mean(struct reading *reading)
{
    struct weights *weights = reading->weights;
    TRY(checkpoint_open(text_string(&weights->path), &reading->main));
    TRY(checkpoint_upgrade(reading->main));
    const json_t *header = checkpoint_header(reading->main), *entries = json_object_get(header, "worker_files");
    const json_t *normalisation = json_object_get(header, "normalisation");
    const bool shared = checkpoint_has(reading->main, "parameters", &(size_t){0});
    const size_t files = shared ? 1 : json_array_size(entries);
    if (json_object_get(header, "rank") != nullptr)
        return fail(STATUS_USAGE, "checkpoint %s is one worker's part: pass the name without .worker-RANK",
                    checkpoint_name(reading->main));
    weights->step = (uint64_t)json_integer_value(json_object_get(header, "step"));
    weights->of_worker_0 = entries == nullptr;
    weights->training_set = weights_parse_training_set(header);
    weights->has_normalisation = normalisation != nullptr;
    if (normalisation != nullptr && !weights_parse_normalisation(normalisation, &weights->normalisation))
        return invalid(reading->main, "normalisation");
    size_t models = 0;
    for (size_t rank = 0; rank < files; rank++) {
        const json_t *entry = json_array_get(entries, rank);
        if (!shared && json_is_null(entry)) /* a dead worker */
            continue;
        TRY(shared ? add_file(reading, reading->main) : add_worker(reading, entry, rank));
        models++;
    }
    if (models == 0)
        return invalid(reading->main, "worker_files");
    const size_t count = weights->model->parameters;
    for (size_t i = 0; i < count + weights->model->state; i++)
        weights->values[i] = (float)(reading->sum[i] / (double)(i < count ? models : reading->states));
    return STATUS_OK;
}

enum status weights_from_checkpoint(bool ema, struct weights *weights)
{
    struct reading reading = {.weights = weights, .ema = ema};
    const enum status status = read_mean(&reading);
    checkpoint_close(reading.main);
    checkpoint_close(reading.worker);
    free(reading.sum);
    return status;
}
