/* path.c - see path.h.
 *
 *   the gradients lie      the program      they travel
 *   on the host            either           as they are
 *   on a GPU               chorale train    through host memory, segment by segment
 *   on a GPU               chorale.launch   by NCCL, for a method in f32 or bf16 whose allreduce is not named;
 *                                           as in chorale train, but one bucket at a time, for an allreduce
 *                                           that path_needs_host() does not name;
 *                                           otherwise through host memory, bucket by bucket */
#include "sim/advice/path.h"

#include <math.h>
#include <string.h>

#include "algos/plan/spec_shape.h"
#include "algos/plan/traffic.h"

enum reducer reducer_of(const char *text)
{
    if (text == nullptr)
        return REDUCER_USUAL;
    return strcmp(text, "gpu") == 0 ? REDUCER_GPU : REDUCER_PLATFORM;
}

bool path_is_on_gpu(const struct path_request *request)
{
    return !request->profile->cpu && request->reducer != REDUCER_PLATFORM;
}

double path_intra_rate(const struct path_request *request)
{
    return path_is_on_gpu(request) ? request->profile->intra_rate : 0;
}

/* A fit to chorale's schedules has measured their sums and copies. */
static bool is_fitted(const struct platform *platform)
{
    return platform->measured.schedules.nodes > 0;
}

/* On a CPU, chorale train can replay any model. */
static bool is_script(const struct path_request *request)
{
    if (request->has_staging)
        return request->staging == STAGING_VECTOR;
    return !request->built_in && (!request->profile->cpu || request->profile->ddp);
}

static struct path staged(const struct path_request *request, const struct platform *platform, enum staging staging)
{
    const bool gpu_could_add = path_is_on_gpu(request) && staging != STAGING_VECTOR && !is_fitted(platform);
    return (struct path){.is_script = is_script(request),
                         .staging = staging,
                         .adds_on_gpu = request->reducer == REDUCER_GPU || gpu_could_add};
}

struct path path_of_schedules(const struct path_request *request, const struct platform *platform)
{
    if (request->has_staging)
        return staged(request, platform, request->staging);
    if (!path_is_on_gpu(request) || request->as_library)
        return staged(request, platform, STAGING_NONE);
    return staged(request, platform, STAGING_SEGMENTS);
}

struct path path_through_host(const struct path_request *request, const struct platform *platform)
{
    const struct path path = path_of_schedules(request, platform);
    return path.is_script && path.staging == STAGING_SEGMENTS ? staged(request, platform, STAGING_VECTOR) : path;
}

struct path path_of_backend(const struct path_request *request, const struct platform *platform)
{
    struct path path = staged(request, platform, STAGING_NONE);
    path.is_script = path.by_backend = true;
    return path;
}

static bool is_inexact_method(const struct spec *spec)
{
    return spec->kind != SPEC_SCHEDULE && spec->kind != SPEC_EXTERNAL && spec->method != method_find("synchronous");
}

static bool has_open_inner(const struct spec *spec)
{
    return option_find(spec->table, "inner") != nullptr && !option_given(&spec->options, "inner");
}

static bool backend_can_send(const struct sim_train_request *training)
{
    const struct spec *spec = training->spec;
    const struct wire_format *wire = training->network.wire;
    const bool names_inner = option_find(spec->table, "inner") != nullptr && !has_open_inner(spec);
    const bool has_dtype = !wire_format_changes(wire, DTYPE_F32) || !wire_format_changes(wire, DTYPE_BF16);
    return spec_library(spec) != nullptr || (is_inexact_method(spec) && !names_inner && has_dtype);
}

/* chorale train encodes only f16, bf16 and pages for a GPU. */
static bool lacks_gpu_path(const struct wire_format *wire)
{
    const bool is_half = !wire_format_changes(wire, DTYPE_F16) || !wire_format_changes(wire, DTYPE_BF16);
    return wire_format_changes(wire, DTYPE_F32) && !is_half && !wire_format_has_pages(wire);
}

bool path_needs_host(bool is_method, const struct wire_format *wire)
{
    const bool is_f16 = wire_format_changes(wire, DTYPE_F32) && !wire_format_changes(wire, DTYPE_F16);
    const bool is_plugin = wire_format_changes(wire, DTYPE_F32) && wire->codec->plugin != nullptr;
    return is_method || is_f16 || is_plugin || lacks_gpu_path(wire);
}

struct path path_of_training(const struct path_request *request, const struct sim_train_request *training)
{
    const struct platform *platform = training->network.platform;
    const bool needs_host = path_needs_host(is_inexact_method(training->spec), training->network.wire);
    struct path path =
        (needs_host || backend_can_send(training) ? path_through_host : path_of_schedules)(request, platform);
    if (path.staging == STAGING_VECTOR && !request->has_staging && backend_can_send(training))
        path = path_of_backend(request, platform);
    if (path.staging == STAGING_SEGMENTS && lacks_gpu_path(training->network.wire)) {
        path = staged(request, platform, STAGING_VECTOR);
        path.obstacle = "chorale train cannot encode this wire format on a GPU: --staging=vector times a PyTorch "
                        "script, which can";
    }
    if (path.is_script && training->overlap == OVERLAP_FORWARD)
        path.obstacle = "only chorale train has --overlap=forward, and a PyTorch script trains this model: use "
                        "--overlap=bucket";
    return path;
}

bool path_has_option(const struct path *path)
{
    return path->staging == (path->is_script ? STAGING_VECTOR : STAGING_SEGMENTS);
}

void path_charge(const struct path_request *request, const struct path *path, const struct layout *layout,
                 struct platform *platform)
{
    struct host_costs host = host_costs_of(request->profile);
    if (request->has_message_s) {
        host.message_s = request->message_s;
        host.call_s = 0;
    }
    costs_staged(path->staging, host, layout, platform);
    platform->calls_in_turn = path->is_script && path->staging == STAGING_SEGMENTS;
    if (path->adds_on_gpu) /* This comes last, so that --reduce-on=gpu also holds for sums on the host. */
        costs_on_gpu(host, platform);
}

/* ---- a whole training ---- */

/* A GPU's time per message holds for its own, longer segments. */
static bool has_device_segments(const struct path_request *request, const struct path *path)
{
    const bool has_overhead = request->has_message_s && request->message_s > 0;
    const bool issues_from_gpu = has_overhead && path->staging == STAGING_NONE && path->adds_on_gpu;
    return path->staging == STAGING_SEGMENTS || (issues_from_gpu && path_is_on_gpu(request));
}

/* Without NCCL's own times, the faster of a ring and a tree stands for it. The backend sends bf16 around a ring. A method
 * that refuses every inner algorithm, as an asynchronous one does, stays as it is. */
static enum status choose_stand_in(struct routed_training *routed)
{
    static const char *const for_f32[] = {"nccl", "ring", "double-binary-tree", nullptr};
    static const char *const for_bf16[] = {"ring", nullptr};
    const bool is_encoded = wire_format_changes(routed->request.network.wire, DTYPE_F32);
    struct sim_train_request trial = routed->request;
    const char *best = nullptr;
    double best_s = INFINITY;
    TRY(spec_copy(trial.spec, &routed->stand_in));
    trial.spec = &routed->stand_in;
    trial.steps = 0;
    trial.inject = nullptr;
    for (const char *const *rival = is_encoded ? for_bf16 : for_f32; *rival != nullptr; rival++) {
        struct sim_train_result result;
        TRY(option_set(&routed->stand_in.options, "inner", *rival));
        const enum status status = sim_train(&trial, &result);
        if (status == STATUS_REFUSED || status == STATUS_USAGE)
            continue;
        TRY(status);
        if (result.step_s < best_s) {
            best = *rival;
            best_s = result.step_s;
        }
        if (result.library != nullptr)
            break;
    }
    if (best == nullptr)
        return STATUS_OK;
    routed->request.spec = &routed->stand_in;
    return option_set(&routed->stand_in.options, "inner", best);
}

enum status path_route(const struct path_request *request, const struct sim_train_request *training,
                       struct routed_training *routed)
{
    *routed = (struct routed_training){
        .request = *training, .path = path_of_training(request, training), .platform = *training->network.platform};
    const struct path *path = &routed->path;
    struct sim_train_request *adapted = &routed->request;
    path_charge(request, path, training->network.layout, &routed->platform);
    adapted->network.platform = &routed->platform;
    adapted->as_library = request->as_library || path->by_backend;
    if (!request->has_segment && has_device_segments(request, path))
        adapted->network.segment = DEVICE_SEGMENT;
    if (!request->has_overlap && path->is_script && is_inexact_method(training->spec))
        adapted->overlap = OVERLAP_NONE; /* The launcher exchanges within the optimizer's step. */
    const bool needs_stand_in = path->by_backend && has_open_inner(training->spec) && training->workers > 1;
    return needs_stand_in ? choose_stand_in(routed) : STATUS_OK;
}

void path_release(struct routed_training *routed)
{
    spec_release(&routed->stand_in);
}
