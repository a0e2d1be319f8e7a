/* optimizer.c - see optimizer.h. */
#include "nn/train/step/optimizer.h"

#include <float.h>
#include <math.h>
#include <stdlib.h>

#include "base/memory.h"
#include "comm/kernels/combine.h"

/* A range of adjacent tensors with the same weight decay. With LARS every tensor is a separate range. */
struct run {
    size_t offset, count;
    float decay;
    bool adapts; /* LARS scales this range's rate */
};

struct optimizer {
    struct optimizer_settings settings;
    struct optimizer_device on; /* on.ops is NULL for host memory */
    size_t parameters;
    struct run *run;
    size_t runs;
    bool finite; /* all gradients and sums so far were finite; unused on a GPU */
};

static double decay_of(const struct optimizer_settings *settings, const struct model *model,
                       const struct tensor *tensor)
{
    if (tensor->decays)
        return settings->weight_decay;
    return model->layer[tensor->layer].kind == LAYER_BATCH_NORM ? settings->norm_decay : settings->bias_decay;
}

static void add_tensor(struct optimizer *optimizer, const struct model *model, const struct tensor *tensor)
{
    const bool lars = optimizer->settings.rule == UPDATE_LARS;
    const struct run next = {.offset = tensor->offset,
                             .count = tensor->count,
                             .decay = (float)decay_of(&optimizer->settings, model, tensor),
                             .adapts = lars && tensor->decays};
    struct run *last = !lars && optimizer->runs > 0 ? &optimizer->run[optimizer->runs - 1] : nullptr;
    if (last != nullptr && last->decay == next.decay && last->offset + last->count == next.offset)
        last->count += next.count;
    else
        optimizer->run[optimizer->runs++] = next;
}

enum status optimizer_create(const struct model *model, const struct optimizer_settings *settings,
                             const struct optimizer_device *on, struct optimizer **out)
{
    *out = nullptr;
    struct optimizer *optimizer;
    enum status status = STATUS_OK;
    if (on != nullptr && settings->clip > 0)
        return fail(STATUS_REFUSED, "--clip: not supported on a GPU; remove the option, or train on the cpu");
    TRY(NEW(optimizer, 1));
    *optimizer = (struct optimizer){.settings = *settings, .parameters = model->parameters, .finite = true};
    if (on != nullptr)
        optimizer->on = *on;
    TRY_TO(failed, NEW(optimizer->run, (size_t)model->tensors));
    for (int t = 0; t < model->tensors; t++)
        add_tensor(optimizer, model, &model->tensor[t]);
    *out = optimizer;
    return STATUS_OK;
failed:
    optimizer_destroy(optimizer);
    return status;
}

void optimizer_destroy(struct optimizer *optimizer)
{
    if (optimizer == nullptr)
        return;
    free(optimizer->run);
    free(optimizer);
}

bool optimizer_needs_squares(const struct optimizer_settings *settings)
{
    return settings->rule == UPDATE_ADAMW;
}

bool optimizer_takes_parts(const struct optimizer *optimizer)
{
    return optimizer->settings.clip == 0;
}

bool optimizer_can_predict(const struct optimizer *optimizer)
{
    return !optimizer_needs_squares(&optimizer->settings);
}

/* ---- loops on the host ---- */

/* A caller passes a constant rule to these functions, and the compiler generates a loop for it. */
#define SPECIALISED static inline __attribute__((always_inline))

/* Unlike isfinite(), this test vectorises with every compiler. */
SPECIALISED int not_finite(float value)
{
    return !(fabsf(value) <= FLT_MAX);
}

static size_t smaller(size_t a, size_t b)
{
    return a < b ? a : b;
}

/* Process the elements from `begin` to `end`. Returns false if a value is not finite. */
typedef bool slice_fn(const void *work, size_t begin, size_t end);

/* Split a long range among the threads, in multiples of a cache line. */
static bool run_slices(const struct optimizer *optimizer, slice_fn *run, const void *work, size_t offset, size_t count)
{
    enum { LINE = 16, LEAST = 1 << 14 };
    const size_t threads = optimizer->settings.threads > 1 ? (size_t)optimizer->settings.threads : 1;
    const size_t slice = (count / threads / LINE + 1) * LINE;
    int bad = 0;
    if (slice < LEAST || threads == 1)
        return run(work, offset, offset + count);
#pragma omp parallel for schedule(static) num_threads(optimizer->settings.threads) reduction(| : bad)
    for (size_t k = 0; k < threads; k++)
        bad |= !run(work, offset + smaller(k * slice, count), offset + smaller((k + 1) * slice, count));
    return bad == 0;
}

/* ---- updates ---- */

struct coefficients {
    enum update_rule rule;
    const struct update *update;
    float scale, rate, momentum, decay;
    struct adamw_factors adamw;
};

SPECIALISED void adamw_element(const struct coefficients *with, float g, float *u, float *v, float *w)
{
    const struct adamw_factors *by = &with->adamw;
    g = with->scale * g;
    *u = by->beta1 * *u + by->rest1 * g;
    *v = by->beta2 * *v + by->rest2 * g * g;
    *w = (1 - with->rate * with->decay) * *w - by->step * *u / (sqrtf(*v) * by->unbias + ADAMW_EPSILON);
}

SPECIALISED void sgd_element(enum update_rule rule, const struct coefficients *with, float g, float *u, float *w)
{
    g = with->scale * g + with->decay * *w;
    if (rule == UPDATE_LARS) {
        *u = with->momentum * *u + with->rate * g;
        *w = *w - *u;
        return;
    }
    *u = with->momentum * *u + g;
    *w = *w - with->rate * (rule == UPDATE_NESTEROV ? g + with->momentum * *u : *u);
}

/* Returns 1 if a gradient is not finite. */
SPECIALISED int update_piece(enum update_rule rule, const struct coefficients *with, size_t begin, size_t end)
{
    const float *g = with->update->gradient;
    float *u = with->update->momentum, *v = with->update->squares, *w = with->update->parameters;
    int bad = 0;
#pragma omp simd reduction(| : bad)
    for (size_t i = begin; i < end; i++) {
        bad |= not_finite(g[i]);
        if (rule == UPDATE_ADAMW)
            adamw_element(with, g[i], &u[i], &v[i], &w[i]);
        else
            sgd_element(rule, with, g[i], &u[i], &w[i]);
    }
    return bad;
}

/* Like update_piece(), for a prediction. */
SPECIALISED int predict_piece(enum update_rule rule, const struct coefficients *with, size_t begin, size_t end)
{
    const float *g = with->update->gradient, *u = with->update->momentum, *w = with->update->parameters;
    float *predicted = with->update->predicted;
    int bad = 0;
#pragma omp simd reduction(| : bad)
    for (size_t i = begin; i < end; i++) {
        float momentum = u[i], weight = w[i];
        bad |= not_finite(g[i]);
        sgd_element(rule, with, g[i], &momentum, &weight);
        predicted[i] = weight;
    }
    return bad;
}

/* Memory limits the update. Prefetching saves about a tenth of its time on Skylake. */
SPECIALISED bool update_all(enum update_rule rule, const struct coefficients *with, size_t begin, size_t end)
{
    enum { LINE = 16, PIECE = 4 * LINE, AHEAD = 4 * PIECE };
    int bad = 0;
    if (with->update->predicted != nullptr)
        return predict_piece(rule, with, begin, end) == 0;
    for (; begin + AHEAD + PIECE <= end; begin += PIECE) {
        for (size_t k = 0; k < PIECE; k += LINE) {
            __builtin_prefetch(with->update->gradient + begin + AHEAD + k);
            __builtin_prefetch(with->update->momentum + begin + AHEAD + k);
            __builtin_prefetch(with->update->parameters + begin + AHEAD + k);
        }
        bad |= update_piece(rule, with, begin, begin + PIECE);
    }
    return (bad | update_piece(rule, with, begin, end)) == 0;
}

SPECIALISED bool update_by_rule(const void *work, size_t begin, size_t end)
{
    const struct coefficients with = *(const struct coefficients *)work; /* a local copy can stay in registers */
    switch (with.rule) {
    case UPDATE_NESTEROV:
        return update_all(UPDATE_NESTEROV, &with, begin, end);
    case UPDATE_LARS:
        return update_all(UPDATE_LARS, &with, begin, end);
    case UPDATE_ADAMW:
        return update_all(UPDATE_ADAMW, &with, begin, end);
    case UPDATE_SGD:
        break;
    }
    return update_all(UPDATE_SGD, &with, begin, end);
}

#if defined(__x86_64__)
/* The bits equal those of the plain loop, because neither fuses multiply and add. */
__attribute__((target("avx2"))) static bool update_avx2(const void *work, size_t begin, size_t end)
{
    return update_by_rule(work, begin, end);
}
#endif

static bool update_slice(const void *work, size_t begin, size_t end)
{
#if defined(__x86_64__)
    if (__builtin_cpu_supports("avx2"))
        return update_avx2(work, begin, end);
#endif
    return update_by_rule(work, begin, end);
}

static double squares(const float *values, size_t count)
{
    constexpr int LANES = 8;
    double sum[LANES] = {}, all = 0;
    size_t whole = count - count % LANES;
    for (size_t i = 0; i < whole; i += LANES)
        for (size_t k = 0; k < LANES; k++)
            sum[k] += (double)values[i + k] * (double)values[i + k];
    for (size_t i = whole; i < count; i++)
        sum[0] += (double)values[i] * (double)values[i];
    for (size_t k = 0; k < LANES; k++)
        all += sum[k];
    return all;
}

/* The factor s of nn/update.h. */
static float gradient_scale(const struct optimizer *optimizer, const float *gradient)
{
    const double clip = optimizer->settings.clip;
    const float scale = gradient_scale_of(&optimizer->settings);
    if (clip == 0)
        return scale;
    const double norm = (double)scale * sqrt(squares(gradient, optimizer->parameters));
    return norm + 1e-6 > clip ? scale * (float)(clip / (norm + 1e-6)) : scale; /* PyTorch's clip_grad_norm_ */
}

static float lars_rate(const struct run *run, const struct coefficients *with)
{
    const double rate = with->update->rate;
    const double w = sqrt(squares(with->update->parameters + run->offset, run->count));
    const double g = (double)with->scale * sqrt(squares(with->update->gradient + run->offset, run->count));
    return (float)(w > 0 && g > 0 ? rate * (LARS_TRUST * w / (g + (double)run->decay * w)) : rate);
}

static struct run intersect(const struct run *run, size_t offset, size_t count)
{
    const size_t begin = run->offset > offset ? run->offset : offset;
    const size_t end = run->offset + run->count < offset + count ? run->offset + run->count : offset + count;
    struct run both = *run;
    both.offset = begin;
    both.count = end > begin ? end - begin : 0;
    return both;
}

/* Returns false if a gradient is not finite. */
static bool update_on_host(const struct optimizer *optimizer, const struct update *update)
{
    const struct optimizer_settings *settings = &optimizer->settings;
    struct coefficients with = {.rule = settings->rule,
                                .update = update,
                                .scale = gradient_scale(optimizer, update->gradient),
                                .momentum = (float)settings->momentum};
    bool finite = true;
    if (settings->rule == UPDATE_ADAMW)
        with.adamw = adamw_factors_of(settings, update);
    for (size_t k = 0; k < optimizer->runs; k++) {
        const struct run run = intersect(&optimizer->run[k], update->offset, update->count);
        if (run.count == 0)
            continue;
        with.decay = run.decay;
        with.rate = run.adapts ? lars_rate(&run, &with) : (float)update->rate;
        finite = run_slices(optimizer, update_slice, &with, run.offset, run.count) && finite;
    }
    return finite;
}

enum status optimizer_update(struct optimizer *optimizer, const struct update *update, bool *finite)
{
    if (update->count < optimizer->parameters && !optimizer_takes_parts(optimizer))
        return fail(STATUS_INTERNAL,
                    "optimizer: a partial update is impossible, because this optimizer needs the whole gradient");
    if (update->predicted != nullptr && !optimizer_can_predict(optimizer))
        return fail(STATUS_INTERNAL, "optimizer: a direct prediction needs sgd, nesterov or lars");
    if (optimizer_needs_squares(&optimizer->settings) && (update->squares == nullptr || update->number == 0))
        return fail(STATUS_INTERNAL, "optimizer: adamw needs a vector of squares and the number of the update");
    if (optimizer->on.ops != nullptr)
        return optimizer->on.ops->update(optimizer->on.backend, &optimizer->settings, update);
    if (!update_on_host(optimizer, update))
        optimizer->finite = *finite = false;
    return STATUS_OK;
}

/* ---- weighted sums ---- */

static bool combine_slice(const void *work, size_t begin, size_t end)
{
    const struct combination *sum = work;
    return combine_range(sum->to, sum->terms, sum->factor, sum->from, begin, end);
}

enum status optimizer_combine(struct optimizer *optimizer, const struct combination *sum, bool *finite)
{
    if (sum->terms < 1 || sum->terms > COMBINATION_TERMS)
        return fail(STATUS_INTERNAL, "optimizer: a sum needs 1 to %d terms, not %d", COMBINATION_TERMS, sum->terms);
    if (optimizer->on.ops != nullptr)
        return optimizer->on.ops->combine(optimizer->on.backend, sum, finite != nullptr);
    if (!run_slices(optimizer, combine_slice, sum, sum->offset, sum->count) && finite != nullptr)
        optimizer->finite = *finite = false;
    return STATUS_OK;
}

enum status optimizer_finite(struct optimizer *optimizer, bool *finite)
{
    bool all = optimizer->finite;
    if (optimizer->on.ops != nullptr)
        TRY(optimizer->on.ops->updates_finite(optimizer->on.backend, &all));
    *finite = *finite && all;
    return STATUS_OK;
}
