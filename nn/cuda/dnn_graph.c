/* dnn_graph.c - builds and executes cuDNN plans. Each graph has one convolution.
 *
 *     tensors + convolution -> operation -> graph -> heuristics -> engine configurations -> execution plans
 *
 * cuDNN receives the buffer addresses of each run in a "variant pack". Plans are made for the GPU in
 * `dnn_request.description` if that is set, and otherwise for the current GPU.
 */
#include <inttypes.h>
#include <stdcountof.h>
#include <stdio.h>

#include "nn/cuda/dnn_internal.h"

constexpr int ASKED_MAX = 64; /* maximum number of configurations requested from the heuristics */
#define NOTES_MAX CUDNN_NUMERICAL_NOTE_TYPE_COUNT

typedef cudnnBackendDescriptor_t descriptor;

enum { ID_W = 'w', ID_X = 'x', ID_Y = 'y' }; /* unique tensor ids */

/* ---- descriptors ---- */

struct attribute {
    cudnnBackendAttributeName_t name;
    cudnnBackendAttributeType_t type;
    int64_t count;
    const void *value;
};

static void destroy(descriptor *made)
{
    if (*made != nullptr)
        cudnnBackendDestroyDescriptor(*made);
    *made = nullptr;
}

/* Create and finalise a descriptor, destroying any previous one in *made. */
static enum status make(cudnnBackendDescriptorType_t type, const struct attribute *attribute, size_t attributes,
                        descriptor *made)
{
    enum status status = STATUS_OK;
    destroy(made);
    DNN_TRY(cudnnBackendCreateDescriptor(type, made));
    for (size_t k = 0; k < attributes; k++)
        DNN_TRY_TO(fail, cudnnBackendSetAttribute(*made, attribute[k].name, attribute[k].type, attribute[k].count,
                                                  attribute[k].value));
    DNN_TRY_TO(fail, cudnnBackendFinalize(*made));
    return STATUS_OK;
fail:
    destroy(made);
    return status;
}

static enum status make_tensor(int64_t id, cudnnDataType_t type, int64_t n, int64_t c, int64_t h, int64_t w,
                               descriptor *tensor)
{
    const int64_t dimensions[4] = {n, c, h, w}, strides[4] = {h * w * c, 1, w * c, c}, alignment = 16;
    const struct attribute attributes[] = {
        {CUDNN_ATTR_TENSOR_UNIQUE_ID, CUDNN_TYPE_INT64, 1, &id},
        {CUDNN_ATTR_TENSOR_DATA_TYPE, CUDNN_TYPE_DATA_TYPE, 1, &type},
        {CUDNN_ATTR_TENSOR_DIMENSIONS, CUDNN_TYPE_INT64, 4, dimensions},
        {CUDNN_ATTR_TENSOR_STRIDES, CUDNN_TYPE_INT64, 4, strides},
        {CUDNN_ATTR_TENSOR_BYTE_ALIGNMENT, CUDNN_TYPE_INT64, 1, &alignment},
    };
    return make(CUDNN_BACKEND_TENSOR_DESCRIPTOR, attributes, countof(attributes), tensor);
}

static enum status make_tensors(const struct dnn_convolution_request *request, struct operation *operation)
{
    const cudnnDataType_t half = request->type == DTYPE_BF16 ? CUDNN_DATA_BFLOAT16 : CUDNN_DATA_HALF;
    const cudnnDataType_t type = request->type == DTYPE_F32 ? CUDNN_DATA_FLOAT : half;
    TRY(make_tensor(ID_X, type, request->batch, request->in_channels, request->in_height, request->in_width,
                    &operation->x));
    TRY(make_tensor(ID_W, type, request->out_channels, request->in_channels, request->kernel_height,
                    request->kernel_width, &operation->w));
    return make_tensor(ID_Y, type, request->batch, request->out_channels, shape_out_height(request),
                       shape_out_width(request), &operation->y);
}

static enum status make_convolution(const struct dnn_convolution_request *request, descriptor *convolution)
{
    const cudnnDataType_t compute = CUDNN_DATA_FLOAT;
    const cudnnConvolutionMode_t mode = CUDNN_CROSS_CORRELATION;
    const int64_t dimensions = 2, dilations[2] = {1, 1};
    const int64_t strides[2] = {request->stride, request->stride}, padding[2] = {request->padding, request->padding};
    const struct attribute attributes[] = {
        {CUDNN_ATTR_CONVOLUTION_COMP_TYPE, CUDNN_TYPE_DATA_TYPE, 1, &compute},
        {CUDNN_ATTR_CONVOLUTION_CONV_MODE, CUDNN_TYPE_CONVOLUTION_MODE, 1, &mode},
        {CUDNN_ATTR_CONVOLUTION_SPATIAL_DIMS, CUDNN_TYPE_INT64, 1, &dimensions},
        {CUDNN_ATTR_CONVOLUTION_PRE_PADDINGS, CUDNN_TYPE_INT64, 2, padding},
        {CUDNN_ATTR_CONVOLUTION_POST_PADDINGS, CUDNN_TYPE_INT64, 2, padding},
        {CUDNN_ATTR_CONVOLUTION_FILTER_STRIDES, CUDNN_TYPE_INT64, 2, strides},
        {CUDNN_ATTR_CONVOLUTION_DILATIONS, CUDNN_TYPE_INT64, 2, dilations},
    };
    return make(CUDNN_BACKEND_CONVOLUTION_DESCRIPTOR, attributes, countof(attributes), convolution);
}

/* cuDNN's attribute names for the forward, backward-data and backward-filter operations. */
static const struct {
    cudnnBackendDescriptorType_t type;
    cudnnBackendAttributeName_t convolution, x, w, y, alpha, beta;
} operation_names[DNN_DIRECTIONS] = {
    [DNN_FORWARD] = {CUDNN_BACKEND_OPERATION_CONVOLUTION_FORWARD_DESCRIPTOR,
                     CUDNN_ATTR_OPERATION_CONVOLUTION_FORWARD_CONV_DESC, CUDNN_ATTR_OPERATION_CONVOLUTION_FORWARD_X,
                     CUDNN_ATTR_OPERATION_CONVOLUTION_FORWARD_W, CUDNN_ATTR_OPERATION_CONVOLUTION_FORWARD_Y,
                     CUDNN_ATTR_OPERATION_CONVOLUTION_FORWARD_ALPHA, CUDNN_ATTR_OPERATION_CONVOLUTION_FORWARD_BETA},
    [DNN_BACKWARD_DATA] = {CUDNN_BACKEND_OPERATION_CONVOLUTION_BACKWARD_DATA_DESCRIPTOR,
                           CUDNN_ATTR_OPERATION_CONVOLUTION_BWD_DATA_CONV_DESC,
                           CUDNN_ATTR_OPERATION_CONVOLUTION_BWD_DATA_DX, CUDNN_ATTR_OPERATION_CONVOLUTION_BWD_DATA_W,
                           CUDNN_ATTR_OPERATION_CONVOLUTION_BWD_DATA_DY,
                           CUDNN_ATTR_OPERATION_CONVOLUTION_BWD_DATA_ALPHA,
                           CUDNN_ATTR_OPERATION_CONVOLUTION_BWD_DATA_BETA},
    [DNN_BACKWARD_FILTER] = {CUDNN_BACKEND_OPERATION_CONVOLUTION_BACKWARD_FILTER_DESCRIPTOR,
                             CUDNN_ATTR_OPERATION_CONVOLUTION_BWD_FILTER_CONV_DESC,
                             CUDNN_ATTR_OPERATION_CONVOLUTION_BWD_FILTER_X,
                             CUDNN_ATTR_OPERATION_CONVOLUTION_BWD_FILTER_DW,
                             CUDNN_ATTR_OPERATION_CONVOLUTION_BWD_FILTER_DY,
                             CUDNN_ATTR_OPERATION_CONVOLUTION_BWD_FILTER_ALPHA,
                             CUDNN_ATTR_OPERATION_CONVOLUTION_BWD_FILTER_BETA},
};

static enum status make_node(enum dnn_direction direction, struct operation *operation)
{
    const float one = 1, zero = 0;
    const struct attribute attributes[] = {
        {operation_names[direction].convolution, CUDNN_TYPE_BACKEND_DESCRIPTOR, 1, &operation->convolution},
        {operation_names[direction].x, CUDNN_TYPE_BACKEND_DESCRIPTOR, 1, &operation->x},
        {operation_names[direction].w, CUDNN_TYPE_BACKEND_DESCRIPTOR, 1, &operation->w},
        {operation_names[direction].y, CUDNN_TYPE_BACKEND_DESCRIPTOR, 1, &operation->y},
        {operation_names[direction].alpha, CUDNN_TYPE_FLOAT, 1, &one},
        {operation_names[direction].beta, CUDNN_TYPE_FLOAT, 1, &zero},
    };
    return make(operation_names[direction].type, attributes, countof(attributes), &operation->node);
}

static enum status make_graph(struct dnn *dnn, struct operation *operation)
{
    const struct attribute attributes[] = {
        {CUDNN_ATTR_OPERATIONGRAPH_OPS, CUDNN_TYPE_BACKEND_DESCRIPTOR, 1, &operation->node},
        {CUDNN_ATTR_OPERATIONGRAPH_HANDLE, CUDNN_TYPE_HANDLE, 1, &dnn->handle},
    };
    return make(CUDNN_BACKEND_OPERATIONGRAPH_DESCRIPTOR, attributes, dnn->device != nullptr ? 1 : 2, &operation->graph);
}

static enum status prepare(struct dnn *dnn, struct shape *shape, enum dnn_direction direction)
{
    struct operation *operation = &shape->operation[direction];
    if (operation->graph != nullptr)
        return STATUS_OK;
    TRY(make_tensors(&shape->request, operation));
    TRY(make_convolution(&shape->request, &operation->convolution));
    TRY(make_node(direction, operation));
    return make_graph(dnn, operation);
}

void dnn_operations_release(struct shape *shape)
{
    for (size_t k = 0; k < DNN_DIRECTIONS; k++) {
        struct operation *operation = &shape->operation[k];
        destroy(&operation->graph);
        destroy(&operation->node);
        destroy(&operation->convolution);
        destroy(&operation->y);
        destroy(&operation->w);
        destroy(&operation->x);
    }
}

/* ---- engine properties ---- */

struct engine {
    int64_t index;
    bool note[NOTES_MAX];
};

static enum status read_notes(descriptor handle, struct engine *engine)
{
    cudnnBackendNumericalNote_t notes[NOTES_MAX];
    int64_t count = 0;
    DNN_TRY(cudnnBackendGetAttribute(handle, CUDNN_ATTR_ENGINE_NUMERICAL_NOTE, CUDNN_TYPE_NUMERICAL_NOTE, NOTES_MAX,
                                     &count, notes));
    for (int64_t k = 0; k < count && k < NOTES_MAX; k++) {
        if ((unsigned)notes[k] < NOTES_MAX)
            engine->note[notes[k]] = true;
    }
    return STATUS_OK;
}

static enum status read_engine(descriptor config, struct engine *engine)
{
    descriptor handle = nullptr;
    int64_t count = 0;
    enum status status = STATUS_OK;
    *engine = (struct engine){};
    DNN_TRY(cudnnBackendCreateDescriptor(CUDNN_BACKEND_ENGINE_DESCRIPTOR, &handle));
    DNN_TRY_TO(out, cudnnBackendGetAttribute(config, CUDNN_ATTR_ENGINECFG_ENGINE, CUDNN_TYPE_BACKEND_DESCRIPTOR, 1,
                                             &count, &handle));
    DNN_TRY_TO(out, cudnnBackendGetAttribute(handle, CUDNN_ATTR_ENGINE_GLOBAL_INDEX, CUDNN_TYPE_INT64, 1, &count,
                                             &engine->index));
    TRY_TO(out, read_notes(handle, engine));
out:
    destroy(&handle);
    return status;
}

/* ---- plans ---- */

void dnn_plan_release(struct plan *plan)
{
    destroy(&plan->execution);
    destroy(&plan->config);
}

/* Return the reason to skip an engine, or NULL. Engines must accumulate in f32 and must not round their inputs. */
static const char *reason_to_skip(const struct dnn_convolution_request *request, const struct engine *engine)
{
    if (request->deterministic && engine->note[CUDNN_NUMERICAL_NOTE_NONDETERMINISTIC])
        return "it is not deterministic";
    if (engine->note[CUDNN_NUMERICAL_NOTE_DOWN_CONVERT_INPUTS] ||
        engine->note[CUDNN_NUMERICAL_NOTE_REDUCED_PRECISION_REDUCTION])
        return "it computes in a smaller type";
    if (request->type == DTYPE_F32 && !request->tf32 && engine->note[CUDNN_NUMERICAL_NOTE_TENSOR_CORE])
        return "it rounds to tf32";
    return nullptr;
}

static enum status finalise_plan(struct dnn *dnn, struct plan *plan)
{
    struct attribute attributes[] = {
        {CUDNN_ATTR_EXECUTION_PLAN_ENGINE_CONFIG, CUDNN_TYPE_BACKEND_DESCRIPTOR, 1, &plan->config},
        {CUDNN_ATTR_EXECUTION_PLAN_HANDLE, CUDNN_TYPE_HANDLE, 1, &dnn->handle},
    };
#if DNN_DESCRIBES_DEVICES
    if (dnn->device != nullptr)
        attributes[1] =
            (struct attribute){CUDNN_ATTR_EXECUTION_PLAN_DEVICEPROP, CUDNN_TYPE_BACKEND_DESCRIPTOR, 1, &dnn->device};
#endif
    int64_t workspace = 0, count = 0;
    TRY(make(CUDNN_BACKEND_EXECUTION_PLAN_DESCRIPTOR, attributes, countof(attributes), &plan->execution));
    DNN_TRY(cudnnBackendGetAttribute(plan->execution, CUDNN_ATTR_EXECUTION_PLAN_WORKSPACE_SIZE, CUDNN_TYPE_INT64, 1,
                                     &count, &workspace));
    plan->choice.workspace = workspace > 0 ? (size_t)workspace : 0;
    return STATUS_OK;
}

/* Build the execution plan for plan->config. Returns STATUS_REFUSED if cuDNN rejects the engine, or if the engine
 * violates the request (workspace, precision, determinism). */
static enum status complete_plan(struct dnn *dnn, const struct dnn_convolution_request *request, size_t rank,
                                 struct plan *plan)
{
    struct engine engine;
    TRY(read_engine(plan->config, &engine));
    snprintf(plan->choice.engine, sizeof plan->choice.engine, "%" PRId64 " (candidate %zu)", engine.index, rank + 1);
    const char *reason = reason_to_skip(request, &engine);
    if (reason != nullptr)
        return fail(STATUS_REFUSED, "engine %s: %s", plan->choice.engine, reason);
    TRY(finalise_plan(dnn, plan));
    plan->choice.tensor_core = engine.note[CUDNN_NUMERICAL_NOTE_TENSOR_CORE];
    if (plan->choice.workspace > request->workspace_cap)
        return fail(STATUS_REFUSED, "engine %s needs %zu bytes of workspace, but the limit is %zu", plan->choice.engine,
                    plan->choice.workspace, request->workspace_cap);
    plan->choice.deterministic = !engine.note[CUDNN_NUMERICAL_NOTE_NONDETERMINISTIC];
    return STATUS_OK;
}

/* ---- heuristics ---- */

static enum status make_heuristics(struct dnn *dnn, descriptor graph, cudnnBackendHeurMode_t mode, descriptor *made)
{
    const struct attribute attributes[] = {
        {CUDNN_ATTR_ENGINEHEUR_OPERATION_GRAPH, CUDNN_TYPE_BACKEND_DESCRIPTOR, 1, &graph},
        {CUDNN_ATTR_ENGINEHEUR_MODE, CUDNN_TYPE_HEUR_MODE, 1, &mode},
#if DNN_DESCRIBES_DEVICES
        {CUDNN_ATTR_ENGINEHEUR_DEVICEPROP, CUDNN_TYPE_BACKEND_DESCRIPTOR, 1, &dnn->device},
#endif
    };
    return make(CUDNN_BACKEND_ENGINEHEUR_DESCRIPTOR, attributes, dnn->device != nullptr ? countof(attributes) : 2,
                made);
}

/* Turn cuDNN's suggested engines into plans, until `direction` has `wanted` plans. `asked` is the number of suggestions
 * to fetch, and *got receives the number that cuDNN returns. Suggestions before index `first` were tried earlier and
 * are skipped. */
static enum status add_candidates(struct dnn *dnn, struct shape *shape, struct direction *direction,
                                  descriptor heuristics, size_t first, size_t asked, size_t wanted, size_t *got)
{
    descriptor configs[ASKED_MAX] = {};
    int64_t count = 0;
    enum status status = STATUS_OK;
    for (size_t k = 0; k < asked; k++)
        DNN_TRY_TO(out, cudnnBackendCreateDescriptor(CUDNN_BACKEND_ENGINECFG_DESCRIPTOR, &configs[k]));
    DNN_TRY_TO(out, cudnnBackendGetAttribute(heuristics, CUDNN_ATTR_ENGINEHEUR_RESULTS, CUDNN_TYPE_BACKEND_DESCRIPTOR,
                                             (int64_t)asked, &count, configs));
    *got = count < 0 ? 0 : (size_t)count < asked ? (size_t)count : asked;
    for (size_t k = first; k < *got && direction->plans < wanted; k++) {
        struct plan plan = {.config = configs[k]};
        configs[k] = nullptr;
        if (complete_plan(dnn, &shape->request, k, &plan) >= 0) {
            direction->plan[direction->plans++] = plan;
            continue;
        }
        if (plan.choice.tensor_core &&
            (direction->tensor_workspace == 0 || plan.choice.workspace < direction->tensor_workspace))
            direction->tensor_workspace = plan.choice.workspace;
        dnn_plan_release(&plan);
    }
out:
    for (size_t k = 0; k < asked; k++)
        destroy(&configs[k]);
    return status;
}

/* Ask cuDNN to suggest a few engines, and ask for more only if those are unusable. Asking for many is slow, because
 * cuDNN might have to compile each one. */
static enum status ask(struct dnn *dnn, struct shape *shape, enum dnn_direction which, cudnnBackendHeurMode_t mode,
                       size_t wanted)
{
    struct direction *direction = &shape->direction[which];
    descriptor heuristics = nullptr;
    size_t seen = 0, asked = wanted, got = 0;
    enum status status = STATUS_OK;
    TRY(make_heuristics(dnn, shape->operation[which].graph, mode, &heuristics));
    do {
        TRY_TO(out, add_candidates(dnn, shape, direction, heuristics, seen, asked, wanted, &got));
        if (got < asked || asked == ASKED_MAX)
            break;
        seen = asked;
        asked = 2 * asked < ASKED_MAX ? 2 * asked : ASKED_MAX;
    } while (direction->plans < wanted);
out:
    destroy(&heuristics);
    return status;
}

enum status dnn_plan_candidates(struct dnn *dnn, struct shape *shape, enum dnn_direction direction, size_t wanted)
{
    static const cudnnBackendHeurMode_t modes[] = {CUDNN_HEUR_MODE_A, CUDNN_HEUR_MODE_FALLBACK};
    TRY(prepare(dnn, shape, direction));
    status_clear();
    for (size_t k = 0; k < countof(modes) && shape->direction[direction].plans == 0; k++) {
        enum status status = ask(dnn, shape, direction, modes[k], wanted);
        if (status < 0 && status != STATUS_REFUSED)
            return status;
    }
    if (shape->direction[direction].plans == 0)
        return fail(STATUS_REFUSED, "cuDNN %s offers no engine%s%s", dnn->version,
                    status_message()[0] != '\0' ? "; last error: " : "", status_message());
    return STATUS_OK;
}

/* ---- running ---- */

void dnn_pack_release(struct pack *pack)
{
    destroy(&pack->variant);
}

static enum status make_pack(struct pack *pack, const struct addresses *addresses)
{
    const int64_t ids[3] = {ID_X, ID_W, ID_Y};
    const void *const pointers[3] = {addresses->x, addresses->w, addresses->y};
    const struct attribute attributes[] = {
        {CUDNN_ATTR_VARIANT_PACK_UNIQUE_IDS, CUDNN_TYPE_INT64, 3, ids},
        {CUDNN_ATTR_VARIANT_PACK_DATA_POINTERS, CUDNN_TYPE_VOID_PTR, 3, pointers},
        {CUDNN_ATTR_VARIANT_PACK_WORKSPACE, CUDNN_TYPE_VOID_PTR, 1, &addresses->workspace},
    };
    TRY(make(CUDNN_BACKEND_VARIANT_PACK_DESCRIPTOR, attributes, countof(attributes), &pack->variant));
    pack->addresses = *addresses;
    return STATUS_OK;
}

static bool same_addresses(const struct addresses *a, const struct addresses *b)
{
    return a->x == b->x && a->w == b->w && a->y == b->y && a->workspace == b->workspace;
}

enum status dnn_plan_run(cudnnHandle_t handle, const struct plan *plan, struct pack *pack,
                         const struct addresses *addresses)
{
    if (pack->variant == nullptr || !same_addresses(&pack->addresses, addresses))
        TRY(make_pack(pack, addresses));
    DNN_TRY(cudnnBackendExecute(handle, plan->execution, pack->variant));
    return STATUS_OK;
}
