/* Tests choosing and running engines on a mock device. The mocked cuDNN and CUDA calls record their arguments and
 * advance a simulated clock. Descriptors come from the real library. */
#define _GNU_SOURCE /* RTLD_NEXT */
#include <dlfcn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "nn/cuda/dnn_internal.h"
#include "support_dnn.h"

/* ---- the mock device ---- */

constexpr int COSTS_MAX = 64;

/* These addresses are never dereferenced. */
static char stream_memory, handle_memory, memory[16];
#define STREAM ((cudaStream_t)(void *)&stream_memory)
#define HANDLE ((cudnnHandle_t)(void *)&handle_memory)
#define X ((void *)&memory[0])
#define W ((void *)&memory[1])
#define Y ((void *)&memory[2])
#define DX ((void *)&memory[3])
#define DW ((void *)&memory[4])
#define DY ((void *)&memory[5])
#define WORKSPACE ((void *)&memory[6])

struct CUevent_st {
    double microseconds;
};

static struct {
    double clock; /* microseconds */
    struct {
        cudnnBackendDescriptor_t plan;
        double microseconds; /* negative: it fails to run */
    } cost[COSTS_MAX];
    size_t costs, executions, packs;
    const void *x, *w, *y, *workspace; /* addresses of the latest execution */
    cudnnBackendDescriptor_t executed;
    cudaError_t synchronise;
} mock;

cudnnStatus_t cudnnCreate(cudnnHandle_t *handle)
{
    *handle = HANDLE;
    return CUDNN_STATUS_SUCCESS;
}

cudnnStatus_t cudnnDestroy(cudnnHandle_t handle)
{
    cr_expect_eq(handle, HANDLE);
    return CUDNN_STATUS_SUCCESS;
}

cudnnStatus_t cudnnSetStream(cudnnHandle_t handle, cudaStream_t stream)
{
    cr_expect_eq(handle, HANDLE);
    cr_expect_eq(stream, STREAM);
    return CUDNN_STATUS_SUCCESS;
}

cudaError_t cudaEventCreate(cudaEvent_t *event)
{
    *event = calloc(1, sizeof **event);
    return *event != nullptr ? cudaSuccess : cudaErrorMemoryAllocation;
}

cudaError_t cudaEventDestroy(cudaEvent_t event)
{
    free(event);
    return cudaSuccess;
}

cudaError_t cudaEventRecord(cudaEvent_t event, cudaStream_t stream)
{
    cr_expect_eq(stream, STREAM, "work is timed on its own stream");
    event->microseconds = mock.clock;
    return cudaSuccess;
}

cudaError_t cudaEventSynchronize(cudaEvent_t)
{
    return mock.synchronise;
}

cudaError_t cudaEventElapsedTime(float *milliseconds, cudaEvent_t start, cudaEvent_t end)
{
    *milliseconds = (float)((end->microseconds - start->microseconds) / 1e3);
    return cudaSuccess;
}

typedef cudnnStatus_t set_attribute_fn(cudnnBackendDescriptor_t descriptor, cudnnBackendAttributeName_t name,
                                       cudnnBackendAttributeType_t type, int64_t count, const void *elements);

/* A variant pack can't be read back, so record its addresses when they are set. It is executed right afterwards. */
static void note_addresses(cudnnBackendAttributeName_t name, int64_t count, const void *elements)
{
    static int64_t ids[3];
    const void *const *pointers = elements;
    if (name == CUDNN_ATTR_VARIANT_PACK_UNIQUE_IDS && count == 3)
        memcpy(ids, elements, sizeof ids);
    if (name == CUDNN_ATTR_VARIANT_PACK_WORKSPACE)
        mock.workspace = pointers[0];
    for (int64_t k = 0; name == CUDNN_ATTR_VARIANT_PACK_DATA_POINTERS && k < count; k++)
        *(ids[k] == 'x' ? &mock.x : ids[k] == 'w' ? &mock.w : &mock.y) = pointers[k];
    mock.packs += name == CUDNN_ATTR_VARIANT_PACK_DATA_POINTERS;
}

cudnnStatus_t cudnnBackendSetAttribute(cudnnBackendDescriptor_t descriptor, cudnnBackendAttributeName_t name,
                                       cudnnBackendAttributeType_t type, int64_t count, const void *elements)
{
    static set_attribute_fn *library;
    if (library == nullptr) {
        void *symbol = dlsym(RTLD_NEXT, "cudnnBackendSetAttribute");
        memcpy(&library, &symbol, sizeof library);
    }
    cr_assert_not_null(library);
    note_addresses(name, count, elements);
    return library(descriptor, name, type, count, elements);
}

typedef cudnnStatus_t destroy_fn(cudnnBackendDescriptor_t descriptor);

/* Forget the plan's cost, because a new plan may reuse its address. */
cudnnStatus_t cudnnBackendDestroyDescriptor(cudnnBackendDescriptor_t descriptor)
{
    static destroy_fn *library;
    if (library == nullptr) {
        void *symbol = dlsym(RTLD_NEXT, "cudnnBackendDestroyDescriptor");
        memcpy(&library, &symbol, sizeof library);
    }
    cr_assert_not_null(library);
    for (size_t k = 0; k < mock.costs; k++) {
        if (mock.cost[k].plan == descriptor)
            mock.cost[k].plan = nullptr;
    }
    return library(descriptor);
}

cudnnStatus_t cudnnBackendExecute(cudnnHandle_t handle, cudnnBackendDescriptor_t plan, cudnnBackendDescriptor_t pack)
{
    cr_expect_eq(handle, HANDLE);
    cr_expect_not_null(pack);
    mock.executions++;
    mock.executed = plan;
    for (size_t k = 0; k < mock.costs; k++) {
        if (mock.cost[k].plan != plan)
            continue;
        if (mock.cost[k].microseconds < 0)
            return CUDNN_STATUS_EXECUTION_FAILED;
        mock.clock += mock.cost[k].microseconds;
    }
    return CUDNN_STATUS_SUCCESS;
}

static struct text notes;

static void collect_warning(void *context, const char *line)
{
    text_add(context, line);
    text_add(context, "\n");
}

static struct dnn *open_mock(void)
{
    struct dnn *dnn = nullptr;
    char *description = h200_description();
    OK(dnn_open(
        &(struct dnn_request){.stream = STREAM, .description = description, .note = collect_warning, .context = &notes},
        &dnn));
    cr_assert_not_null(dnn);
    cr_expect_not_null(dnn->handle);
    free(description);
    return dnn;
}

/* Candidate k of a direction takes microseconds[k]. */
static void set_costs(const struct dnn_convolution *convolution, enum dnn_direction which, const double *microseconds)
{
    const struct direction *direction = &convolution->shape->direction[which];
    for (size_t k = 0; k < direction->plans; k++) {
        cr_assert_lt(mock.costs, COSTS_MAX);
        mock.cost[mock.costs].plan = direction->plan[k].execution;
        mock.cost[mock.costs++].microseconds = microseconds[k];
    }
}

static const struct dnn_buffers buffers = {X, W, Y, DW, WORKSPACE, 256 * MIB};

static void engine_of(const struct dnn_convolution *convolution, enum dnn_direction direction, size_t candidate,
                      char *engine)
{
    cr_assert_lt(candidate, convolution->shape->direction[direction].plans);
    snprintf(engine, sizeof((struct dnn_choice *)nullptr)->engine, "%s",
             convolution->shape->direction[direction].plan[candidate].choice.engine);
}

/* ---- choosing ---- */

Test(dnn_choice, the_fastest_of_each_direction_is_kept)
{
    static const double forward[] = {50, 20.5, 30, 40}, data[] = {9, 8, 7, 6}, filter[] = {1, 2, 3, 4};
    struct dnn *dnn = open_mock();
    struct dnn_convolution_request request = request_3x3();
    struct dnn_convolution *convolution = create(dnn, &request);
    char engines[DNN_DIRECTIONS][160];
    engine_of(convolution, DNN_FORWARD, 1, engines[DNN_FORWARD]);
    engine_of(convolution, DNN_BACKWARD_DATA, 3, engines[DNN_BACKWARD_DATA]);
    engine_of(convolution, DNN_BACKWARD_FILTER, 0, engines[DNN_BACKWARD_FILTER]);
    set_costs(convolution, DNN_FORWARD, forward);
    set_costs(convolution, DNN_BACKWARD_DATA, data);
    set_costs(convolution, DNN_BACKWARD_FILTER, filter);
    cr_expect(dnn_convolution_undecided(convolution));
    OK(dnn_convolution_choose(convolution, &buffers, true));
    cr_expect_not(dnn_convolution_undecided(convolution));
    static const double expected[] = {20.5, 6, 1};
    for (size_t d = 0; d < DNN_DIRECTIONS; d++) {
        const struct dnn_choice *choice = dnn_convolution_choice(convolution, (enum dnn_direction)d);
        cr_assert_not_null(choice);
        cr_expect_str_eq(choice->engine, engines[d]);
        cr_expect_float_eq(choice->microseconds, expected[d], 1e-3);
        cr_expect_eq(convolution->shape->direction[d].plans, 1, "other candidates must be released");
    }
    dnn_convolution_destroy(convolution);
    dnn_close(dnn);
}

Test(dnn_choice, an_equal_shape_is_not_timed_again)
{
    struct dnn *dnn = open_mock();
    struct dnn_convolution_request request = request_3x3();
    struct dnn_convolution *one = create(dnn, &request), *two = create(dnn, &request);
    OK(dnn_convolution_choose(one, &buffers, true));
    cr_expect_gt(mock.executions, 0);
    size_t executions = mock.executions;
    cr_expect_not(dnn_convolution_undecided(two));
    OK(dnn_convolution_choose(two, &buffers, true));
    OK(dnn_convolution_choose(one, &buffers, true));
    cr_expect_eq(mock.executions, executions);
    dnn_convolution_destroy(one);
    dnn_convolution_destroy(two);
    dnn_close(dnn);
}

Test(dnn_choice, an_engine_that_fails_to_run_is_left_out)
{
    static const double forward[] = {-1, -1, 30, 40};
    struct dnn *dnn = open_mock();
    struct dnn_convolution_request request = request_3x3();
    char engine[160];
    struct dnn_convolution *convolution = create(dnn, &request);
    engine_of(convolution, DNN_FORWARD, 2, engine);
    set_costs(convolution, DNN_FORWARD, forward);
    OK(dnn_convolution_choose(convolution, &buffers, true));
    cr_expect_str_eq(dnn_convolution_choice(convolution, DNN_FORWARD)->engine, engine);
    dnn_convolution_destroy(convolution);
    dnn_close(dnn);
}

static void expect_none_runs(const char *part)
{
    struct dnn *dnn = open_mock();
    struct dnn_convolution_request request = request_3x3();
    struct dnn_convolution *convolution = create(dnn, &request);
    static const double failing[] = {-1, -1, -1, -1};
    set_costs(convolution, DNN_FORWARD, failing);
    EXPECT_STATUS(dnn_convolution_choose(convolution, &buffers, true), STATUS_REFUSED);
    EXPECT_MESSAGE("conv, forward: none of 4 engines runs");
    EXPECT_MESSAGE(part);
    cr_expect(dnn_convolution_undecided(convolution));
    dnn_convolution_destroy(convolution);
    dnn_close(dnn);
}

Test(dnn_choice, reports_the_last_error_when_no_engine_runs)
{
    expect_none_runs("CUDNN_STATUS_EXECUTION_FAILED");
}

Test(dnn_choice, reports_the_cuda_error_when_the_device_fails)
{
    struct dnn *dnn = open_mock();
    struct dnn_convolution_request request = request_3x3();
    struct dnn_convolution *convolution = create(dnn, &request);
    mock.synchronise = cudaErrorIllegalAddress;
    EXPECT_STATUS(dnn_convolution_choose(convolution, &buffers, true), STATUS_REFUSED);
    EXPECT_MESSAGE("cudaEventSynchronize: an illegal memory access");
    dnn_convolution_destroy(convolution);
    dnn_close(dnn);
}

/* The first backward-filter candidate is the fastest, but needs the most workspace. */
Test(dnn_choice, skips_engines_that_exceed_the_workspace)
{
    static const double filter[] = {1, 4, 3, 5};
    struct dnn *dnn = open_mock();
    struct dnn_convolution_request request = request_3x3();
    struct dnn_convolution *convolution = create(dnn, &request);
    struct plan *plans = convolution->shape->direction[DNN_BACKWARD_FILTER].plan;
    struct dnn_buffers small = buffers;
    small.workspace_bytes = dnn_convolution_workspace(convolution);
    plans[0].choice.workspace = small.workspace_bytes + 1; /* Which engine needs the most depends on cuDNN's version. */
    set_costs(convolution, DNN_BACKWARD_FILTER, filter);
    OK(dnn_convolution_choose(convolution, &small, true));
    cr_expect_float_eq(plans[0].choice.microseconds, 3, 1e-3);
    cr_expect_leq(dnn_convolution_workspace(convolution), small.workspace_bytes);
    dnn_convolution_destroy(convolution);
    dnn_close(dnn);
}

Test(dnn_choice, uses_the_first_working_engine_when_untimed)
{
    static const double costs[] = {-1, 9, 1, 1};
    char engine[160];
    struct dnn *dnn = open_mock();
    struct dnn_convolution_request request = request_3x3();
    request.deterministic = true;
    struct dnn_convolution *convolution = create(dnn, &request);
    engine_of(convolution, DNN_FORWARD, 1, engine);
    set_costs(convolution, DNN_FORWARD, costs);
    OK(dnn_convolution_choose(convolution, &buffers, false));
    cr_expect_str_eq(dnn_convolution_choice(convolution, DNN_FORWARD)->engine, engine);
    cr_expect_eq(mock.executions, 4, "two forward engines, and one for each backward direction");
    cr_expect_not_null(strstr(text_string(&notes), "trying the next one"));
    dnn_convolution_destroy(convolution);
    dnn_close(dnn);
    text_release(&notes);
}

/* ---- running ---- */

static void expect_addresses(const void *x, const void *w, const void *y)
{
    cr_expect_eq(mock.x, x);
    cr_expect_eq(mock.w, w);
    cr_expect_eq(mock.y, y);
    cr_expect_eq(mock.workspace, WORKSPACE);
}

static void run_all(struct dnn_convolution *convolution)
{
    OK(dnn_convolution_forward(convolution, X, W, Y, WORKSPACE));
    OK(dnn_convolution_backward_data(convolution, W, DY, DX, WORKSPACE));
    OK(dnn_convolution_backward_filter(convolution, X, DY, DW, WORKSPACE));
}

Test(dnn_choice, each_direction_gets_its_addresses_and_its_plan)
{
    struct dnn *dnn = open_mock();
    struct dnn_convolution_request request = request_3x3();
    struct dnn_convolution *convolution = create(dnn, &request);
    const struct direction *direction = convolution->shape->direction;
    OK(dnn_convolution_forward(convolution, X, W, Y, WORKSPACE));
    expect_addresses(X, W, Y);
    cr_expect_eq(mock.executed, direction[DNN_FORWARD].plan[0].execution);
    OK(dnn_convolution_backward_data(convolution, W, DY, DX, WORKSPACE));
    expect_addresses(DX, W, DY);
    cr_expect_eq(mock.executed, direction[DNN_BACKWARD_DATA].plan[0].execution);
    OK(dnn_convolution_backward_filter(convolution, X, DY, DW, WORKSPACE));
    expect_addresses(X, DW, DY);
    cr_expect_eq(mock.executed, direction[DNN_BACKWARD_FILTER].plan[0].execution);
    dnn_convolution_destroy(convolution);
    dnn_close(dnn);
}

Test(dnn_choice, reuses_variant_packs_for_equal_addresses)
{
    struct dnn *dnn = open_mock();
    struct dnn_convolution_request request = request_3x3();
    struct dnn_convolution *convolution = create(dnn, &request), *twin = create(dnn, &request);
    run_all(convolution);
    cr_expect_eq(mock.packs, 3);
    for (int step = 0; step < 5; step++)
        run_all(convolution);
    cr_expect_eq(mock.packs, 3);
    run_all(twin);
    run_all(convolution);
    cr_expect_eq(mock.packs, 6, "each convolution keeps its own");
    OK(dnn_convolution_forward(convolution, DX, W, Y, WORKSPACE));
    cr_expect_eq(mock.packs, 7);
    expect_addresses(DX, W, Y);
    dnn_convolution_destroy(twin);
    dnn_convolution_destroy(convolution);
    dnn_close(dnn);
}

Test(dnn_choice, a_failing_call_names_layer_and_direction)
{
    static const double failing[] = {-1, -1, -1, -1};
    struct dnn *dnn = open_mock();
    struct dnn_convolution_request request = request_3x3();
    request.name = "layer3.0.conv2";
    request.no_backward_data = true;
    struct dnn_convolution *convolution = create(dnn, &request);
    set_costs(convolution, DNN_FORWARD, failing);
    EXPECT_STATUS(dnn_convolution_forward(convolution, X, W, Y, WORKSPACE), STATUS_INTERNAL);
    EXPECT_MESSAGE("layer3.0.conv2, forward: cuDNN: cudnnBackendExecute: CUDNN_STATUS_EXECUTION_FAILED");
    EXPECT_STATUS(dnn_convolution_backward_data(convolution, W, DY, DX, WORKSPACE), STATUS_INTERNAL);
    EXPECT_MESSAGE("not planned");
    dnn_convolution_destroy(convolution);
    dnn_close(dnn);
}

/* ---- time ---- */

static enum status take_5_us(void *argument)
{
    size_t *calls = argument;
    mock.clock += ++*calls == 6 ? 5000 : 5; /* one outlier */
    return STATUS_OK;
}

static enum status take_no_time(void *argument)
{
    ++*(size_t *)argument;
    return STATUS_OK;
}

static enum status fails(void *)
{
    return fail(STATUS_IO, "injected failure");
}

Test(dnn_choice, time_is_the_median_of_a_few_samples)
{
    struct dnn *dnn = open_mock();
    double microseconds = 0;
    size_t calls = 0;
    OK(dnn_measure(dnn, take_5_us, &calls, &microseconds));
    cr_expect_float_eq(microseconds, 5, 1e-3);
    calls = 0;
    OK(dnn_measure(dnn, take_no_time, &calls, &microseconds));
    cr_expect_eq(microseconds, 0);
    cr_expect_lt(calls, 16, "a time of 0 must not increase the run count");
    EXPECT_STATUS(dnn_measure(dnn, fails, nullptr, &microseconds), STATUS_IO);
    dnn_close(dnn);
}

/* ---- NVRTC ---- */

Test(dnn_choice, warns_when_nvrtc_is_missing)
{
    char name[32];
    struct dnn *dnn = open_mock();
    snprintf(name, sizeof name, "libnvrtc.so.%zu", cudnnGetCudartVersion() / 1000);
    const bool here = dlopen(name, RTLD_LAZY | RTLD_NOLOAD) != nullptr;
    cr_expect_eq(notes.length == 0, here, "dnn_open() must load NVRTC or warn: %s", text_string(&notes));
    text_clear(&notes);
    dnn_load_compiler(dnn, "libnvrtc.so.0");
    cr_expect_not_null(strstr(text_string(&notes), "libnvrtc.so.0 was not found"));
    cr_expect_not_null(strstr(text_string(&notes), "LD_LIBRARY_PATH"));
    dnn_close(dnn);
    text_release(&notes);
}
