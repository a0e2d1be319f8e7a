/* layer_times.c - see layer_times.h. */
#include "nn/layer_times.h"

#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "base/sort.h"

struct layer_samples {
    double forward[LAYER_TIMES_STEPS], backward[LAYER_TIMES_STEPS];
};

struct layer_times {
    const struct model *model;
    size_t steps; /* including the warm-up */
    struct layer_samples layer[];
};

enum status layer_times_create(const struct model *model, struct layer_times **times)
{
    *times = region_new(nullptr, 1, sizeof **times + (size_t)model->layers * sizeof(struct layer_samples));
    if (*times == nullptr)
        return STATUS_NO_MEMORY;
    (*times)->model = model;
    return STATUS_OK;
}

void layer_times_destroy(struct layer_times *times)
{
    free(times);
}

/* Return the index at which to record the next step. After the warm-up, recording restarts at index 0. */
static size_t after_warm_up(const struct layer_times *times)
{
    return times->steps < LAYER_TIMES_WARM_UP ? times->steps : times->steps - LAYER_TIMES_WARM_UP;
}

static size_t rows_held(const struct layer_times *times)
{
    size_t rows = times->steps <= LAYER_TIMES_WARM_UP ? times->steps : after_warm_up(times);
    return rows < LAYER_TIMES_STEPS ? rows : LAYER_TIMES_STEPS;
}

void layer_times_add(struct layer_times *times, const double *forward, const double *backward)
{
    size_t row = after_warm_up(times) % LAYER_TIMES_STEPS;
    for (int k = 0; k < times->model->layers; k++) {
        times->layer[k].forward[row] = forward[k];
        times->layer[k].backward[row] = backward[k];
    }
    times->steps++;
}

static double median(const double *samples, size_t rows)
{
    double column[LAYER_TIMES_STEPS];
    memcpy(column, samples, sizeof column);
    qsort(column, rows, sizeof *column, compare_doubles);
    return rows % 2 ? column[rows / 2] : (column[rows / 2 - 1] + column[rows / 2]) / 2;
}

size_t layer_parameters(const struct model *model, const struct layer *layer)
{
    size_t parameters = 0;
    for (int t = layer->first_tensor; t < layer->first_tensor + layer->tensors; t++)
        parameters += model->tensor[t].count;
    return parameters;
}

static void add_layer(const struct layer_times *times, size_t k, size_t rows, struct text *text)
{
    const struct layer *layer = &times->model->layer[k];
    text_addf(text, "layer %s parameters=%zu forward=", layer->name, layer_parameters(times->model, layer));
    text_add_fixed(text, 1e3 * median(times->layer[k].forward, rows), 4);
    text_add(text, "ms backward=");
    text_add_fixed(text, 1e3 * median(times->layer[k].backward, rows), 4);
    text_add(text, "ms\n");
}

enum status layer_times_profile(const struct layer_times *times, int batch, const char *kind, const char *device,
                                struct text *text)
{
    const struct model *model = times->model;
    size_t rows = rows_held(times);
    if (rows == 0)
        return fail(STATUS_REFUSED, "profile: no step has run yet");
    text_add(text, "# chorale model profile\n");
    text_addf(text, "model %s classes=%d image_size=%d batch=%d parameters=%zu\n", model->name, model->classes,
              model->image_size, batch, model->parameters);
    text_addf(text, "device %s\n", device);
    text_addf(text, "kind %s\n", kind);
    for (size_t k = 0; k < (size_t)model->layers; k++)
        add_layer(times, k, rows, text);
    return text_check(text);
}
