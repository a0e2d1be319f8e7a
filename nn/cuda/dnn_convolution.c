/* dnn_convolution.c - creates convolutions, shares plans between equal shapes, chooses engines and runs them. */
#include <stdio.h>
#include <stdlib.h>

#include "base/memory.h"
#include "nn/cuda/dnn_internal.h"

constexpr int CANDIDATES_DEFAULT = 8;
constexpr size_t MIB = (size_t)1 << 20;

const char *dnn_direction_name(enum dnn_direction direction)
{
    static const char *const names[DNN_DIRECTIONS] = {"forward", "backward-data", "backward-filter"};
    return names[direction];
}

int shape_out_height(const struct dnn_convolution_request *request)
{
    return (request->in_height + 2 * request->padding - request->kernel_height) / request->stride + 1;
}

int shape_out_width(const struct dnn_convolution_request *request)
{
    return (request->in_width + 2 * request->padding - request->kernel_width) / request->stride + 1;
}

/* ---- requests ---- */

static enum status check_request(const struct dnn_convolution_request *request)
{
    if (request->type != DTYPE_F32 && request->type != DTYPE_BF16 && request->type != DTYPE_F16)
        return fail(STATUS_REFUSED, "convolutions in %s are not supported: use f32, bf16 or f16",
                    dtype_name(request->type));
    if (request->batch < 1 || request->in_channels < 1 || request->out_channels < 1 || request->kernel_height < 1 ||
        request->kernel_width < 1 || request->stride < 1 || request->padding < 0 || request->candidates < 0 ||
        request->in_height + 2 * request->padding < request->kernel_height ||
        request->in_width + 2 * request->padding < request->kernel_width)
        return fail(STATUS_REFUSED,
                    "invalid convolution: input %dx%dx%dx%d (NHWC), %d filters of %dx%d, stride %d, padding %d",
                    request->batch, request->in_height, request->in_width, request->in_channels, request->out_channels,
                    request->kernel_height, request->kernel_width, request->stride, request->padding);
    return STATUS_OK;
}

static bool same_shape(const struct dnn_convolution_request *a, const struct dnn_convolution_request *b)
{
    return a->type == b->type && a->tf32 == b->tf32 && a->batch == b->batch && a->in_channels == b->in_channels &&
           a->in_height == b->in_height && a->in_width == b->in_width && a->out_channels == b->out_channels &&
           a->kernel_height == b->kernel_height && a->kernel_width == b->kernel_width && a->stride == b->stride &&
           a->padding == b->padding && a->deterministic == b->deterministic && a->workspace_cap == b->workspace_cap &&
           a->candidates == b->candidates;
}

/* ---- shapes ---- */

static void shape_release(struct dnn *dnn, struct shape *shape)
{
    if (--shape->users > 0)
        return;
    struct shape **at = &dnn->shapes;
    while (*at != shape)
        at = &(*at)->next;
    *at = shape->next;
    for (size_t k = 0; k < DNN_DIRECTIONS; k++) {
        for (size_t j = 0; j < shape->direction[k].plans; j++)
            dnn_plan_release(&shape->direction[k].plan[j]);
    }
    dnn_operations_release(shape);
    free(shape);
}

static enum status find_shape(struct dnn *dnn, const struct dnn_convolution_request *request, struct shape **shape)
{
    for (*shape = dnn->shapes; *shape != nullptr; *shape = (*shape)->next) {
        if (same_shape(&(*shape)->request, request)) {
            (*shape)->users++;
            return STATUS_OK;
        }
    }
    TRY(NEW(*shape, 1));
    (*shape)->request = *request;
    (*shape)->request.name = nullptr;
    (*shape)->users = 1;
    (*shape)->next = dnn->shapes;
    dnn->shapes = *shape;
    return STATUS_OK;
}

static enum status plan_direction(struct dnn *dnn, struct shape *shape, enum dnn_direction which)
{
    const size_t asked = (size_t)shape->request.candidates, wanted = asked > 0 ? asked : CANDIDATES_DEFAULT;
    if (shape->direction[which].plans > 0)
        return STATUS_OK;
    return dnn_plan_candidates(dnn, shape, which, wanted < PLANS_MAX ? wanted : PLANS_MAX);
}

/* ---- convolutions ---- */

static enum status plan_convolution(struct dnn_convolution *convolution)
{
    for (size_t k = 0; k < DNN_DIRECTIONS; k++) {
        enum dnn_direction which = (enum dnn_direction)k;
        enum status status =
            convolution->planned[k] ? plan_direction(convolution->dnn, convolution->shape, which) : STATUS_OK;
        if (status < 0)
            return fail_context(status, "%s, %s in %s", convolution->name, dnn_direction_name(which),
                                dtype_name(convolution->shape->request.type));
    }
    return STATUS_OK;
}

enum status dnn_convolution_create(struct dnn *dnn, const struct dnn_convolution_request *request,
                                   struct dnn_convolution **convolution)
{
    enum status status = check_request(request);
    *convolution = nullptr;
    if (status < 0)
        return fail_context(status, "%s", request->name);
    struct dnn_convolution *made;
    TRY(NEW(made, 1));
    made->dnn = dnn;
    snprintf(made->name, sizeof made->name, "%s", request->name);
    made->planned[DNN_FORWARD] = true;
    made->planned[DNN_BACKWARD_DATA] = !request->no_backward_data;
    made->planned[DNN_BACKWARD_FILTER] = true;
    TRY_TO(fail, find_shape(dnn, request, &made->shape));
    TRY_TO(fail, plan_convolution(made));
    *convolution = made;
    return STATUS_OK;
fail:
    dnn_convolution_destroy(made);
    return status;
}

void dnn_convolution_destroy(struct dnn_convolution *convolution)
{
    if (convolution == nullptr)
        return;
    if (convolution->shape != nullptr) {
        for (size_t k = 0; k < DNN_DIRECTIONS; k++)
            dnn_pack_release(&convolution->pack[k]);
        shape_release(convolution->dnn, convolution->shape);
    }
    free(convolution);
}

size_t dnn_workspace_cap(size_t room)
{
    const size_t least = 256 * MIB, most = 4096 * MIB, cap = room / 4;
    return cap < least ? least : cap > most ? most : cap;
}

/* Return the workspace that would give this pass a tensor-core engine, or 0 if it has one or none exists. */
static size_t missing_workspace(const struct direction *direction)
{
    for (size_t k = 0; k < direction->plans; k++) {
        if (direction->plan[k].choice.tensor_core)
            return 0;
    }
    return direction->tensor_workspace;
}

void dnn_warn_of_workspace(const struct dnn *dnn)
{
    size_t passes = 0, needed = 0;
    for (const struct shape *shape = dnn->shapes; shape != nullptr; shape = shape->next) {
        for (size_t k = 0; k < DNN_DIRECTIONS; k++) {
            const size_t bytes = missing_workspace(&shape->direction[k]);
            passes += bytes > 0 ? shape->users : 0;
            needed = bytes > needed ? bytes : needed;
        }
    }
    if (passes > 0)
        dnn_warn(dnn,
                 "the workspace limit of %zu MiB leaves %zu convolution pass%s without tensor cores: use "
                 "--workspace=%zuM, or a smaller --batch",
                 dnn->shapes->request.workspace_cap / MIB, passes, passes > 1 ? "es" : "", (needed + MIB - 1) / MIB);
}

size_t dnn_direction_workspace(const struct dnn_convolution *convolution, enum dnn_direction direction)
{
    const struct direction *candidates = &convolution->shape->direction[direction];
    size_t workspace = 0;
    for (size_t k = 0; convolution->planned[direction] && k < candidates->plans; k++) {
        if (candidates->plan[k].choice.workspace > workspace)
            workspace = candidates->plan[k].choice.workspace;
    }
    return workspace;
}

size_t dnn_convolution_workspace(const struct dnn_convolution *convolution)
{
    size_t workspace = 0;
    for (enum dnn_direction direction = 0; direction < DNN_DIRECTIONS; direction++) {
        const size_t bytes = dnn_direction_workspace(convolution, direction);
        workspace = bytes > workspace ? bytes : workspace;
    }
    return workspace;
}

const struct dnn_choice *dnn_convolution_choice(const struct dnn_convolution *convolution, enum dnn_direction direction)
{
    return convolution->planned[direction] ? &convolution->shape->direction[direction].plan[0].choice : nullptr;
}

/* ---- running ---- */

static enum status run(struct dnn_convolution *convolution, enum dnn_direction which, const struct addresses *addresses)
{
    TRY(dnn_need_device(convolution->dnn, convolution->name));
    if (!convolution->planned[which])
        return fail(STATUS_INTERNAL, "%s: %s was not planned when the convolution was created", convolution->name,
                    dnn_direction_name(which));
    const struct dnn *dnn = convolution->dnn;
    const bool aside = which == DNN_BACKWARD_FILTER && dnn->filter_handle != nullptr;
    const enum status status =
        dnn_plan_run(aside ? dnn->filter_handle : dnn->handle, &convolution->shape->direction[which].plan[0],
                     &convolution->pack[which], addresses);
    return status < 0 ? fail_context(status, "%s, %s", convolution->name, dnn_direction_name(which)) : STATUS_OK;
}

enum status dnn_convolution_forward(struct dnn_convolution *convolution, const void *x, const void *w, void *y,
                                    void *workspace)
{
    return run(convolution, DNN_FORWARD, &(struct addresses){(void *)x, (void *)w, y, workspace});
}

enum status dnn_convolution_backward_data(struct dnn_convolution *convolution, const void *w, const void *dy, void *dx,
                                          void *workspace)
{
    return run(convolution, DNN_BACKWARD_DATA, &(struct addresses){dx, (void *)w, (void *)dy, workspace});
}

enum status dnn_convolution_backward_filter(struct dnn_convolution *convolution, const void *x, const void *dy,
                                            void *dw, void *workspace)
{
    return run(convolution, DNN_BACKWARD_FILTER, &(struct addresses){(void *)x, dw, (void *)dy, workspace});
}

/* ---- choosing ---- */

bool dnn_convolution_undecided(const struct dnn_convolution *convolution)
{
    for (size_t k = 0; k < DNN_DIRECTIONS; k++) {
        if (convolution->planned[k] && !convolution->shape->direction[k].settled)
            return true;
    }
    return false;
}

struct trial {
    struct dnn_convolution *convolution;
    enum dnn_direction direction;
    struct plan *plan;
    struct addresses addresses;
};

static enum status trial_run(void *argument)
{
    struct trial *trial = argument;
    struct dnn_convolution *convolution = trial->convolution;
    return dnn_plan_run(convolution->dnn->handle, trial->plan, &convolution->pack[trial->direction], &trial->addresses);
}

/* Keep the chosen `plan` and release the other candidates. */
static void keep_only(struct direction *direction, struct plan *plan)
{
    const struct plan chosen = *plan;
    *plan = direction->plan[0];
    direction->plan[0] = chosen;
    for (; direction->plans > 1; direction->plans--)
        dnn_plan_release(&direction->plan[direction->plans - 1]);
    direction->settled = true;
}

static enum status choose(struct dnn_convolution *convolution, enum dnn_direction which,
                          const struct dnn_buffers *buffers, bool measure)
{
    struct direction *direction = &convolution->shape->direction[which];
    void *w = which == DNN_BACKWARD_FILTER ? buffers->dw : buffers->w;
    struct trial trial = {
        .convolution = convolution, .direction = which, .addresses = {buffers->x, w, buffers->y, buffers->workspace}};
    struct plan *best = nullptr;
    status_clear();
    for (size_t k = 0; k < direction->plans && (measure || best == nullptr); k++) {
        trial.plan = &direction->plan[k];
        struct dnn_choice *choice = &trial.plan->choice;
        if (choice->workspace > buffers->workspace_bytes)
            continue;
        const bool runs =
            dnn_measure(convolution->dnn, trial_run, &trial, measure ? &choice->microseconds : nullptr) >= 0;
        if (runs && (best == nullptr || choice->microseconds < best->choice.microseconds))
            best = trial.plan;
        if (!runs && !measure && k + 1 < direction->plans)
            dnn_warn(convolution->dnn, "%s, %s: engine %s failed (%s): trying the next one", convolution->name,
                     dnn_direction_name(which), choice->engine, status_message());
    }
    if (best == nullptr)
        return fail(STATUS_REFUSED, "%s, %s: none of %zu engines runs with %zu bytes of workspace%s%s",
                    convolution->name, dnn_direction_name(which), direction->plans, buffers->workspace_bytes,
                    status_message()[0] != '\0' ? ": " : "", status_message());
    keep_only(direction, best);
    return STATUS_OK;
}

enum status dnn_convolution_choose(struct dnn_convolution *convolution, const struct dnn_buffers *buffers, bool measure)
{
    TRY(dnn_need_device(convolution->dnn, "choosing"));
    for (size_t k = 0; k < DNN_DIRECTIONS; k++) {
        if (convolution->planned[k] && !convolution->shape->direction[k].settled)
            TRY(choose(convolution, (enum dnn_direction)k, buffers, measure));
    }
    return STATUS_OK;
}
