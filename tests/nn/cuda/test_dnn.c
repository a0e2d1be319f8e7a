/* Tests cuDNN planning from a device description, without a GPU, and its error messages. */
#include <jansson.h>
#include <stdcountof.h>
#include <string.h>

#include "base/text.h"
#include "nn/cuda/dnn_internal.h"
#include "support_dnn.h"

/* ---- opening ---- */

Test(dnn, reports_the_cudnn_error_without_a_driver)
{
    int gpus = 0;
    if (cudaGetDeviceCount(&gpus) == cudaSuccess && gpus > 0)
        cr_skip_test("this machine has a GPU");
    struct dnn *dnn = nullptr;
    EXPECT_STATUS(dnn_open(&(struct dnn_request){.planning = false}, &dnn), STATUS_UNAVAILABLE);
    EXPECT_MESSAGE("cudnnCreate: CUDNN_STATUS_NOT_INITIALIZED");
    EXPECT_MESSAGE("driver");
    cr_expect_null(strchr(status_message(), '\n'));
    cr_expect_null(dnn);
    dnn_close(nullptr);
}

Test(dnn, another_major_version_is_refused_by_its_number)
{
    OK(dnn_check_version(cudnnGetVersion()));
    OK(dnn_check_version((size_t)CUDNN_MAJOR * 10000));
    EXPECT_STATUS(dnn_check_version(8907), STATUS_UNAVAILABLE);
    EXPECT_MESSAGE("8907");
    EXPECT_MESSAGE("LD_LIBRARY_PATH");
    EXPECT_STATUS(dnn_check_version(((size_t)CUDNN_MAJOR + 1) * 10000), STATUS_UNAVAILABLE);
}

Test(dnn, a_library_for_another_cuda_is_refused)
{
    OK(dnn_check_runtime(cudnnGetCudartVersion()));
    EXPECT_STATUS(dnn_check_runtime(11080), STATUS_UNAVAILABLE);
    EXPECT_MESSAGE("for CUDA 11");
}

static enum status open_with(const char *description)
{
    struct dnn *dnn = nullptr;
    enum status status = dnn_open(&(struct dnn_request){.planning = true, .description = description}, &dnn);
    cr_expect_null(dnn);
    return status;
}

Test(dnn, rejects_invalid_descriptions)
{
    EXPECT_STATUS(open_with(nullptr), STATUS_INTERNAL);
    cr_expect_lt(open_with("no JSON"), 0);
    EXPECT_MESSAGE("device description: cuDNN: ");
    cr_expect_lt(open_with("{\"deviceName\":\"H200\"}"), 0, "cuDNN needs more than a name");
    EXPECT_MESSAGE("device description: cuDNN: ");
}

Test(dnn, a_description_can_be_read_back_and_opened_again)
{
    struct dnn *dnn = open_planning(), *again = nullptr;
    struct text first = {}, second = {};
    cr_expect_null(dnn->handle);
    OK(dnn_description(dnn, &first));
    OK(dnn_open(&(struct dnn_request){.planning = true, .description = text_string(&first)}, &again));
    OK(dnn_description(again, &second));
    cr_expect_str_eq(text_string(&first), text_string(&second));
    cr_expect_eq(strncmp(dnn->version, "9.", 2), 0, "%s", dnn->version);
    text_release(&second);
    text_release(&first);
    dnn_close(again);
    dnn_close(dnn);
}

/* ---- requests ---- */

static void expect_refused(struct dnn *dnn, struct dnn_convolution_request request, const char *part)
{
    struct dnn_convolution *convolution = nullptr;
    EXPECT_STATUS(dnn_convolution_create(dnn, &request, &convolution), STATUS_REFUSED);
    EXPECT_MESSAGE("conv");
    EXPECT_MESSAGE(part);
    cr_expect_null(convolution);
}

Test(dnn, refuses_invalid_convolutions)
{
    struct dnn *dnn = open_planning();
    struct dnn_convolution_request request = request_3x3();
    request.type = DTYPE_F64;
    expect_refused(dnn, request, "f64");
    request = request_3x3();
    request.stride = 0;
    expect_refused(dnn, request, "stride 0");
    request = request_3x3();
    request.in_height = 1;
    request.padding = 0;
    expect_refused(dnn, request, "filters of 3x3");
    cr_expect_null(dnn->shapes, "failed requests must not leak shapes");
    dnn_close(dnn);
}

static const struct dnn_choice *choice_of(const struct dnn_convolution *convolution, size_t direction)
{
    return dnn_convolution_choice(convolution, (enum dnn_direction)direction);
}

Test(dnn, does_not_plan_unused_directions)
{
    struct dnn *dnn = open_planning();
    struct dnn_convolution_request request = request_3x3();
    request.no_backward_data = true;
    struct dnn_convolution *first = create(dnn, &request);
    cr_expect_not_null(choice_of(first, DNN_FORWARD));
    cr_expect_null(choice_of(first, DNN_BACKWARD_DATA));
    cr_expect_not_null(choice_of(first, DNN_BACKWARD_FILTER));
    dnn_convolution_destroy(first);
    dnn_convolution_destroy(nullptr);
    dnn_close(dnn);
}

Test(dnn, equal_requests_share_their_plans_and_others_do_not)
{
    struct dnn *dnn = open_planning();
    struct dnn_convolution_request request = request_3x3();
    struct dnn_convolution *one = create(dnn, &request);
    request.name = "another name";
    struct dnn_convolution *two = create(dnn, &request);
    request.deterministic = true;
    struct dnn_convolution *three = create(dnn, &request);
    cr_expect_eq(one->shape, two->shape);
    cr_expect_neq(one->shape, three->shape);
    dnn_convolution_destroy(one);
    cr_expect_not_null(choice_of(two, DNN_FORWARD));
    dnn_convolution_destroy(two);
    dnn_convolution_destroy(three);
    cr_expect_null(dnn->shapes);
    dnn_close(dnn);
}

/* ---- bounds ---- */

/* Calls `check` for each candidate of each direction. */
static void for_candidates(const struct dnn_convolution *convolution,
                           void (*check)(const struct dnn_convolution *convolution, enum dnn_direction direction,
                                         const struct plan *plan))
{
    for (size_t d = 0; d < DNN_DIRECTIONS; d++) {
        const struct direction *direction = &convolution->shape->direction[d];
        cr_expect_gt(direction->plans, 0);
        for (size_t k = 0; k < direction->plans; k++)
            check(convolution, (enum dnn_direction)d, &direction->plan[k]);
    }
}

static void within_cap(const struct dnn_convolution *convolution, enum dnn_direction, const struct plan *plan)
{
    cr_expect_leq(plan->choice.workspace, convolution->shape->request.workspace_cap);
    cr_expect_leq(plan->choice.workspace, dnn_convolution_workspace(convolution));
}

Test(dnn, workspace_stays_within_its_cap)
{
    struct dnn *dnn = open_planning();
    struct dnn_convolution_request request = request_3x3();
    request.candidates = PLANS_MAX;
    struct dnn_convolution *generous = create(dnn, &request);
    for_candidates(generous, within_cap);
    request.workspace_cap = 200;
    struct dnn_convolution *thrifty = create(dnn, &request);
    for_candidates(thrifty, within_cap);
    cr_expect_gt(dnn_convolution_workspace(generous), 200, "the test's precondition does not hold");
    dnn_convolution_destroy(thrifty);
    dnn_convolution_destroy(generous);
    dnn_close(dnn);
}

static void is_deterministic(const struct dnn_convolution *, enum dnn_direction direction, const struct plan *plan)
{
    cr_expect(plan->choice.deterministic, "%s: engine %s", dnn_direction_name(direction), plan->choice.engine);
}

/* cuDNN prefers non-deterministic engines for f32 without tensor cores. */
Test(dnn, skips_nondeterministic_engines_on_request)
{
    struct dnn *dnn = open_planning();
    struct dnn_convolution_request request = request_3x3();
    request.type = DTYPE_F32;
    struct dnn_convolution *any = create(dnn, &request);
    const struct direction *filters = &any->shape->direction[DNN_BACKWARD_FILTER];
    bool some = false;
    for (size_t k = 0; k < filters->plans; k++)
        some = some || !filters->plan[k].choice.deterministic;
    cr_expect(some, "the test's precondition does not hold");
    request.deterministic = true;
    struct dnn_convolution *strict = create(dnn, &request);
    for_candidates(strict, is_deterministic);
    dnn_convolution_destroy(strict);
    dnn_convolution_destroy(any);
    dnn_close(dnn);
}

static void has_no_tensor_cores(const struct dnn_convolution *, enum dnn_direction direction, const struct plan *plan)
{
    cr_expect_not(plan->choice.tensor_core, "%s: engine %s", dnn_direction_name(direction), plan->choice.engine);
}

Test(dnn, f32_is_not_rounded_unless_tf32_is_allowed)
{
    struct dnn *dnn = open_planning();
    struct dnn_convolution_request request = request_3x3();
    request.type = DTYPE_F32;
    struct dnn_convolution *exact = create(dnn, &request);
    for_candidates(exact, has_no_tensor_cores);
    request.tf32 = true;
    struct dnn_convolution *rounded = create(dnn, &request);
    cr_expect_neq(exact->shape, rounded->shape);
    for (size_t d = 0; d < DNN_DIRECTIONS; d++)
        cr_expect(choice_of(rounded, d)->tensor_core);
    dnn_convolution_destroy(rounded);
    dnn_convolution_destroy(exact);
    dnn_close(dnn);
}

/* These shapes occur in tests, but not in training at 224 pixels. */
Test(dnn, small_and_odd_shapes_have_plans)
{
    static const struct {
        int batch, channels, pixels, filters, kernel, stride;
    } shapes[] = {
        {1, 8, 5, 8, 3, 1}, {3, 8, 7, 16, 3, 2}, {2, 3, 9, 5, 1, 1}, {7, 24, 11, 40, 1, 2}, {4, 8, 32, 64, 7, 2}};
    static const enum dtype types[] = {DTYPE_BF16, DTYPE_F16, DTYPE_F32};
    struct dnn *dnn = open_planning();
    for (size_t k = 0; k < countof(shapes); k++) {
        for (size_t t = 0; t < 3; t++) {
            struct dnn_convolution_request request = request_3x3();
            request.type = types[t];
            request.batch = shapes[k].batch;
            request.in_channels = shapes[k].channels;
            request.in_height = shapes[k].pixels;
            request.in_width = shapes[k].pixels + 1;
            request.out_channels = shapes[k].filters;
            request.kernel_height = request.kernel_width = shapes[k].kernel;
            request.stride = shapes[k].stride;
            request.padding = shapes[k].kernel / 2;
            dnn_convolution_destroy(create(dnn, &request));
        }
    }
    dnn_close(dnn);
}

/* ---- calls that need a GPU ---- */

Test(dnn, planning_runs_nothing)
{
    struct dnn *dnn = open_planning();
    struct dnn_convolution_request request = request_3x3();
    struct dnn_convolution *convolution = create(dnn, &request);
    double microseconds = 0;
    char memory[4] = "";
    EXPECT_STATUS(dnn_convolution_forward(convolution, memory, memory, memory, nullptr), STATUS_UNAVAILABLE);
    EXPECT_MESSAGE("planning only");
    EXPECT_STATUS(dnn_convolution_backward_data(convolution, memory, memory, memory, nullptr), STATUS_UNAVAILABLE);
    EXPECT_STATUS(dnn_convolution_backward_filter(convolution, memory, memory, memory, nullptr), STATUS_UNAVAILABLE);
    EXPECT_STATUS(dnn_convolution_choose(convolution, &(struct dnn_buffers){}, true), STATUS_UNAVAILABLE);
    EXPECT_STATUS(dnn_measure(dnn, nullptr, nullptr, &microseconds), STATUS_UNAVAILABLE);
    dnn_convolution_destroy(convolution);
    dnn_close(dnn);
}

/* ---- the plan JSON that fake/cudnn.c reads ---- */

static json_t *tensor_named(const json_t *graph, const char *name)
{
    size_t k = 0;
    json_t *tensor = nullptr;
    json_array_foreach(json_object_get(graph, "tensors"), k, tensor)
    {
        if (strcmp(json_string_value(json_object_get(tensor, "name")), name) == 0)
            return tensor;
    }
    cr_assert_fail("no tensor %s", name);
    return nullptr;
}

static void expect_dimensions(const json_t *graph, const json_t *node, const char *role, const char *name,
                              const int *expected)
{
    cr_assert_str_eq(json_string_value(json_object_get(node, role)), name);
    const json_t *dimensions = json_object_get(tensor_named(graph, name), "dim");
    cr_assert_eq(json_array_size(dimensions), 4);
    for (size_t k = 0; k < 4; k++)
        cr_expect_eq(json_integer_value(json_array_get(dimensions, k)), expected[k]);
}

static void can_be_read_back(const struct dnn_convolution *, enum dnn_direction direction, const struct plan *plan)
{
    static const char *const roles[DNN_DIRECTIONS][3] = {{"X", "W", "Y"}, {"dX", "W", "dY"}, {"X", "dW", "dY"}};
    static const int x[4] = {3, 8, 7, 9}, w[4] = {16, 8, 3, 3}, y[4] = {3, 16, 4, 5};
    char text[1 << 13] = ""; /* cuDNN does not write a terminating NUL */
    int64_t length = 0;
    cr_assert_eq(cudnnBackendGetAttribute(plan->execution, CUDNN_ATTR_EXECUTION_PLAN_JSON_REPRESENTATION,
                                          CUDNN_TYPE_CHAR, sizeof text, &length, text),
                 CUDNN_STATUS_SUCCESS);
    json_t *document = json_loads(text, 0, nullptr);
    const json_t *graph = json_object_get(document, "operationGraph");
    const json_t *node = json_array_get(json_object_get(graph, "nodes"), 0);
    cr_assert_not_null(node, "%s", text);
    expect_dimensions(graph, node, roles[direction][0], "120", x);
    expect_dimensions(graph, node, roles[direction][1], "119", w);
    expect_dimensions(graph, node, roles[direction][2], "121", y);
    cr_expect_eq(json_integer_value(json_array_get(json_object_get(node, "stride"), 0)), 2);
    cr_expect_eq(json_integer_value(json_array_get(json_object_get(node, "pad"), 0)), 1);
    json_decref(document);
}

Test(dnn, plan_json_describes_the_convolution)
{
    struct dnn *dnn = open_planning();
    struct dnn_convolution_request request = request_3x3();
    request.batch = 3;
    request.in_channels = 8;
    request.in_height = 7;
    request.in_width = 9;
    request.out_channels = 16;
    request.stride = 2;
    request.candidates = PLANS_MAX;
    struct dnn_convolution *convolution = create(dnn, &request);
    for_candidates(convolution, can_be_read_back);
    dnn_convolution_destroy(convolution);
    dnn_close(dnn);
}
