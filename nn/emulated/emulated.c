/* emulated.c - an emulated accelerator that sleeps for recorded forward and backward times instead of computing. */
#include "nn/emulated/emulated.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/formats/profile.h"
#include "base/memory.h"
#include "base/option.h"
#include "base/rng.h"
#include "nn/backend.h"
#include "nn/models/build.h"

enum { ARENAS = 32, IMAGENET_CLASSES = 1000, IMAGENET_SIZE = 224 };

static enum status named_model(const char *path, const struct profile *profile, struct model **model)
{
    int classes = profile->classes > 0 ? profile->classes : IMAGENET_CLASSES;
    int size = profile->image_size > 0 ? profile->image_size : IMAGENET_SIZE;
    TRY(model_create(profile->model, classes, size, model));
    if ((*model)->parameters == profile->parameters)
        return STATUS_OK;
    enum status status =
        fail(STATUS_FORMAT,
             "profile %s: model %s with %d classes has %zu parameters, but the profile has %zu; correct "
             "classes= or parameters= in the profile's model line",
             path, profile->model, classes, (*model)->parameters, profile->parameters);
    model_destroy(*model);
    *model = nullptr;
    return status;
}

/* Build a placeholder model for a network that chorale does not implement. Only the tensor sizes are filled in. */
static enum status foreign_model(const struct profile *profile, struct model **out)
{
    struct build build;
    size_t count = profile->layers > 0 ? profile->layers : 1;
    build_begin(&build, profile->model, profile->classes, profile->image_size, 3);
    TRY(build.status);
    struct model *model = build.model;
    build.status = NEW(model->tensor, count);
    for (size_t k = 0; build.status >= 0 && k < count; k++) {
        struct tensor *tensor = &model->tensor[model->tensors++];
        *tensor = (struct tensor){.offset = model->parameters, .decays = true};
        tensor->count = profile->layers > 0 ? profile->layer[k].parameters : profile->parameters;
        snprintf(tensor->name, sizeof tensor->name, "%s", profile->layers > 0 ? profile->layer[k].name : "all");
        model->parameters += tensor->count;
    }
    return build_end(&build, out);
}

enum status emulated_model(const char *profile_path, struct model **model)
{
    *model = nullptr;
    struct profile profile = {.layers = 0};
    TRY(profile_read(profile_path, &profile));
    enum status status = choice_index(MODEL_CHOICES, profile.model) >= 0 ? named_model(profile_path, &profile, model)
                                                                         : foreign_model(&profile, model);
    profile_release(&profile);
    return status;
}

struct backend {
    size_t parameters;
    uint64_t seed;
    struct profile profile;
    int batch;
    uint64_t forward_ns, backward_ns;
    const float *filled[ARENAS]; /* gradient buffers that already hold dummy values */
    int fills;
    struct step_result result; /* the last step's result; collect() marks it as read by clearing `updates_finite` */
    int scaled_from;           /* batch size at which the profile was recorded; 0 if equal to `batch` */
};

static enum status emulated_open(const struct backend_request *request, struct backend **out)
{
    *out = nullptr;
    struct profile profile = {.layers = 0};
    if (request->precision != PRECISION_F32)
        return fail(STATUS_REFUSED, "precision %s: --device=replay computes nothing, so it has no precision to set",
                    precision_name(request->precision));
    if (request->sums != nullptr)
        return fail(STATUS_REFUSED, "--device=replay has no batch norms; remove --bn");
    if (request->profile == nullptr)
        return fail(STATUS_USAGE, "--device=replay: no profile of compute times was given; use --device=replay:FILE");
    TRY(profile_read(request->profile, &profile));
    enum status status = NEW(*out, 1);
    if (status == STATUS_OK) {
        double forward_s = 0, backward_s = 0;
        bool scaled = false;
        profile_times(&profile, request->batch, &forward_s, &backward_s, &scaled);
        **out = (struct backend){.parameters = request->model->parameters,
                                 .profile = profile,
                                 .batch = request->batch,
                                 .seed = request->seed,
                                 .forward_ns = (uint64_t)(forward_s * 1e9),
                                 .backward_ns = (uint64_t)(backward_s * 1e9),
                                 .scaled_from = scaled ? profile.batch : 0};
    } else {
        profile_release(&profile);
    }
    return status;
}

static void emulated_close(struct backend *backend)
{
    if (backend != nullptr)
        profile_release(&backend->profile);
    free(backend);
}

static bool is_filled(const struct backend *backend, const float *gradients)
{
    for (int k = 0; k < backend->fills && k < ARENAS; k++) {
        if (backend->filled[k] == gradients)
            return true;
    }
    return false;
}

/* Fill a gradient buffer with dummy values of magnitude below 1e-3. Each buffer is filled only on its first use. */
static void fill(struct backend *backend, float *gradients)
{
    backend->filled[backend->fills++ % ARENAS] = gradients;
    uint64_t value = rng_u64(backend->seed, 0);
    for (size_t i = 0; i < backend->parameters; i++) {
        value = value * 6364136223846793005U + 1442695040888963407U;
        gradients[i] = ((float)(value >> 40) - 8388608.0F) * (1e-3F / 8388608.0F);
    }
}

static void sleep_until(uint64_t target_ns)
{
    uint64_t now = clock_ns();
    if (now < target_ns)
        clock_sleep_ns(target_ns - now);
}

/* Sleep until the forward pass has all its buckets. Each wait for a bucket delays the rest, so it moves *start_ns. */
static enum status await_buckets(const struct backend *backend, uint64_t *start_ns, const struct gradient_watch *watch)
{
    size_t offset = 0;
    for (size_t left = watch->cuts + 1; left-- > 0;) {
        const size_t end = left > 0 ? watch->cut[left - 1] : backend->parameters;
        const double until_s = profile_forward_until(&backend->profile, backend->batch, offset);
        sleep_until(*start_ns + (uint64_t)(until_s * 1e9));
        const uint64_t before_ns = clock_ns();
        TRY(watch->need(watch->context, end));
        *start_ns += clock_ns() - before_ns;
        offset = end;
    }
    return STATUS_OK;
}

/* Sleep for the duration of the backward pass. A GPU keeps computing while the host runs callbacks. Absolute wake-up
 * times imitate this overlap. */
static enum status sleep_backward(const struct backend *backend, uint64_t start_ns, const struct gradient_watch *watch)
{
    for (size_t k = 0; watch != nullptr && k < watch->cuts; k++) {
        const double until_s = profile_backward_until(&backend->profile, backend->batch, watch->cut[k]);
        sleep_until(start_ns + (uint64_t)(until_s * 1e9));
        TRY(watch->ready(watch->context, watch->cut[k]));
    }
    sleep_until(start_ns + backend->backward_ns);
    return watch != nullptr ? watch->ready(watch->context, 0) : STATUS_OK;
}

static enum status emulated_step(struct backend *backend, const float *, float *, const struct batch *,
                                 float *gradients, const struct gradient_watch *watch)
{
    const bool overlaps_forward = watch != nullptr && watch->need != nullptr;
    uint64_t waited_ns = 0;
    if (!is_filled(backend, gradients)) {
        const uint64_t before_ns = clock_ns();
        if (overlaps_forward)
            TRY(watch->need(watch->context, backend->parameters));
        waited_ns = clock_ns() - before_ns;
        fill(backend, gradients);
    }
    const uint64_t began = clock_ns();
    uint64_t start = began;
    if (watch != nullptr) /* No gradient is ready yet, but exchanges of other vectors can start. */
        TRY(watch->ready(watch->context, backend->parameters));
    if (overlaps_forward)
        TRY(await_buckets(backend, &start, watch));
    sleep_until(start + backend->forward_ns);
    uint64_t middle = clock_ns();
    /* Start from the planned end of the forward pass, so that oversleeping there does not lengthen the step. */
    TRY(sleep_backward(backend, start + backend->forward_ns, watch));
    backend->result = (struct step_result){.forward_s = (double)(middle - began + waited_ns) * 1e-9,
                                           .backward_s = (double)(clock_ns() - middle) * 1e-9,
                                           .updates_finite = true};
    return STATUS_OK;
}

static enum status emulated_collect(struct backend *backend, struct step_result *result)
{
    if (!backend->result.updates_finite)
        return fail(STATUS_INTERNAL, "collect: no step is pending");
    *result = backend->result;
    backend->result.updates_finite = false;
    return STATUS_OK;
}

static void emulated_describe(struct backend *backend, struct text *text)
{
    text_addf(text, "replay of %s", backend->profile.device[0] != '\0' ? backend->profile.device : "an unnamed device");
    if (backend->scaled_from > 0)
        text_addf(text, ", times scaled from batch %d", backend->scaled_from);
}

const struct backend_ops backend_emulated = {
    .name = "replay",
    .open = emulated_open,
    .close = emulated_close,
    .step = emulated_step,
    .collect = emulated_collect,
    .describe = emulated_describe,
};
