/* cudnn.c - replaces the cuDNN calls that need a GPU: cudnnCreate, cudnnDestroy, cudnnSetStream,
 * cudnnBackendExecute.
 *
 * The real library provides descriptors, heuristics and plans for the GPU described in h200.json. It does not return a
 * plan's operation in every version, and never a variant pack's addresses. So the attributes are noted as they are set,
 * and handed on from the tensors to the plan.
 */
#define _GNU_SOURCE /* RTLD_NOLOAD */
#include <cudnn.h>
#include <dlfcn.h>
#include <pthread.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "tests/nn/cuda/driver_stub.h"
#include "tests/nn/cuda/fake/fake.h"

enum { ENGINES_MOST = 2, PACK_MOST = 8, DESCRIPTION_MOST = 4096 };

struct cudnnContext {
    cudaStream_t stream;
};

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

/* ---- the real library ---- */

typedef cudnnStatus_t set_attribute_fn(cudnnBackendDescriptor_t, cudnnBackendAttributeName_t,
                                       cudnnBackendAttributeType_t, int64_t, const void *);
typedef cudnnStatus_t get_attribute_fn(cudnnBackendDescriptor_t, cudnnBackendAttributeName_t,
                                       cudnnBackendAttributeType_t, int64_t, int64_t *, void *);
typedef cudnnStatus_t destroy_fn(cudnnBackendDescriptor_t);

static set_attribute_fn *real_set;
static get_attribute_fn *real_get;
static destroy_fn *real_destroy;
static cudnnBackendDescriptor_t gpu; /* device properties from h200.json or t4.json */

static void *real(const char *name)
{
    void *library = dlopen("libcudnn.so.9", RTLD_NOW | RTLD_NOLOAD);
    void *symbol = library != nullptr ? dlsym(library, name) : nullptr;
    if (symbol == nullptr) {
        (void)fprintf(stderr, "fake device: %s is not in libcudnn.so.9\n", name);
        abort();
    }
    return symbol;
}

static void read_description(char *text, size_t size)
{
    FILE *file = fopen(fake_settings()->capability < 80 ? CHORALE_SOURCE_DIR "/tests/nn/cuda/t4.json"
                                                        : CHORALE_SOURCE_DIR "/tests/nn/cuda/h200.json",
                       "r");
    const size_t length = file != nullptr ? fread(text, 1, size - 1, file) : 0;
    text[length] = '\0';
    if (file != nullptr)
        (void)fclose(file);
}

static void find_library(void)
{
    char text[DESCRIPTION_MOST];
    *(void **)&real_set = real("cudnnBackendSetAttribute");
    *(void **)&real_get = real("cudnnBackendGetAttribute");
    *(void **)&real_destroy = real("cudnnBackendDestroyDescriptor");
    driver_stub_load_if_needed();
    read_description(text, sizeof text);
    if (cudnnBackendCreateDescriptor(CUDNN_BACKEND_DEVICEPROP_DESCRIPTOR, &gpu) != CUDNN_STATUS_SUCCESS ||
        real_set(gpu, CUDNN_ATTR_DEVICEPROP_JSON_REPRESENTATION, CUDNN_TYPE_CHAR, (int64_t)strlen(text) + 1, text) !=
            CUDNN_STATUS_SUCCESS ||
        cudnnBackendFinalize(gpu) != CUDNN_STATUS_SUCCESS) {
        (void)fprintf(stderr, "fake device: cuDNN rejects the description of the GPU\n");
        abort();
    }
}

static void library(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    (void)pthread_once(&once, find_library);
}

/* ---- handles ---- */

cudnnStatus_t cudnnCreate(cudnnHandle_t *handle)
{
    library();
    *handle = calloc(1, sizeof **handle);
    return *handle != nullptr ? CUDNN_STATUS_SUCCESS : CUDNN_STATUS_INTERNAL_ERROR_HOST_ALLOCATION_FAILED;
}

cudnnStatus_t cudnnDestroy(cudnnHandle_t handle)
{
    free(handle);
    return CUDNN_STATUS_SUCCESS;
}

cudnnStatus_t cudnnSetStream(cudnnHandle_t handle, cudaStream_t stream)
{
    handle->stream = stream;
    return CUDNN_STATUS_SUCCESS;
}

/* ---- the graph API ---- */

struct tensor {
    int64_t id, dim[4], stride[4];
    cudnnDataType_t type;
};

struct operation {
    enum fake_direction direction;
    struct tensor x, f, y;
    int64_t padding, stride;
    float alpha, beta;
};

/* The attributes of one descriptor. Its kind decides which member is used. */
struct notes {
    cudnnBackendDescriptor_t of;
    struct tensor tensor;
    struct operation operation;
    struct pack {
        int64_t id[PACK_MOST];
        void *address[PACK_MOST], *workspace;
    } pack;
    struct notes *next;
};
static struct notes *all_notes;

static struct notes *notes_of(cudnnBackendDescriptor_t descriptor)
{
    struct notes *notes = all_notes;
    while (notes != nullptr && notes->of != descriptor)
        notes = notes->next;
    if (notes != nullptr)
        return notes;
    notes = malloc(sizeof *notes);
    if (notes == nullptr)
        abort();
    *notes = (struct notes){.of = descriptor, .next = all_notes};
    all_notes = notes;
    return notes;
}

static const struct notes *notes_in(const void *values)
{
    return notes_of(*(const cudnnBackendDescriptor_t *)values);
}

#define FORWARD(name) CUDNN_ATTR_OPERATION_CONVOLUTION_FORWARD_##name
#define DATA(name) CUDNN_ATTR_OPERATION_CONVOLUTION_BWD_DATA_##name
#define FILTER(name) CUDNN_ATTR_OPERATION_CONVOLUTION_BWD_FILTER_##name

static void note_operand(struct operation *operation, cudnnBackendAttributeName_t name, const void *values)
{
    static const struct {
        cudnnBackendAttributeName_t convolution, x, f, y, alpha, beta;
    } names[] = {
        [FAKE_FORWARD] = {FORWARD(CONV_DESC), FORWARD(X), FORWARD(W), FORWARD(Y), FORWARD(ALPHA), FORWARD(BETA)},
        [FAKE_BACKWARD_DATA] = {DATA(CONV_DESC), DATA(DX), DATA(W), DATA(DY), DATA(ALPHA), DATA(BETA)},
        [FAKE_BACKWARD_FILTER] = {FILTER(CONV_DESC), FILTER(X), FILTER(DW), FILTER(DY), FILTER(ALPHA), FILTER(BETA)},
    };
    for (size_t k = 0; k < countof(names); k++) {
        if (name == names[k].convolution) {
            operation->direction = (enum fake_direction)k;
            operation->padding = notes_in(values)->operation.padding;
            operation->stride = notes_in(values)->operation.stride;
        } else if (name == names[k].x) {
            operation->x = notes_in(values)->tensor;
        } else if (name == names[k].f) {
            operation->f = notes_in(values)->tensor;
        } else if (name == names[k].y) {
            operation->y = notes_in(values)->tensor;
        } else if (name == names[k].alpha) {
            operation->alpha = *(const float *)values;
        } else if (name == names[k].beta) {
            operation->beta = *(const float *)values;
        }
    }
}

/* Copy an array of numbers or pointers, which have 8 bytes each. */
static void note_array(void *to, int64_t most, const void *values, int64_t count)
{
    if (count > most)
        abort();
    memcpy(to, values, (size_t)count * sizeof(int64_t));
}

static void note(struct notes *notes, cudnnBackendAttributeName_t name, int64_t count, const void *values)
{
    switch ((int)name) {
    case CUDNN_ATTR_TENSOR_UNIQUE_ID:
        notes->tensor.id = *(const int64_t *)values;
        break;
    case CUDNN_ATTR_TENSOR_DATA_TYPE:
        notes->tensor.type = *(const cudnnDataType_t *)values;
        break;
    case CUDNN_ATTR_TENSOR_DIMENSIONS:
        note_array(notes->tensor.dim, 4, values, count);
        break;
    case CUDNN_ATTR_TENSOR_STRIDES:
        note_array(notes->tensor.stride, 4, values, count);
        break;
    case CUDNN_ATTR_CONVOLUTION_PRE_PADDINGS:
        notes->operation.padding = *(const int64_t *)values;
        break;
    case CUDNN_ATTR_CONVOLUTION_FILTER_STRIDES:
        notes->operation.stride = *(const int64_t *)values;
        break;
    case CUDNN_ATTR_OPERATIONGRAPH_OPS:
    case CUDNN_ATTR_ENGINEHEUR_OPERATION_GRAPH:
    case CUDNN_ATTR_EXECUTION_PLAN_ENGINE_CONFIG:
        notes->operation = notes_in(values)->operation;
        break;
    case CUDNN_ATTR_VARIANT_PACK_UNIQUE_IDS:
        note_array(notes->pack.id, PACK_MOST, values, count);
        break;
    case CUDNN_ATTR_VARIANT_PACK_DATA_POINTERS:
        note_array(notes->pack.address, PACK_MOST, values, count);
        break;
    case CUDNN_ATTR_VARIANT_PACK_WORKSPACE:
        notes->pack.workspace = *(void *const *)values;
        break;
    default:
        note_operand(&notes->operation, name, values);
    }
}

cudnnStatus_t cudnnBackendSetAttribute(cudnnBackendDescriptor_t descriptor, cudnnBackendAttributeName_t name,
                                       cudnnBackendAttributeType_t type, int64_t count, const void *values)
{
    library();
    (void)pthread_mutex_lock(&lock);
    note(notes_of(descriptor), name, count, values);
    (void)pthread_mutex_unlock(&lock);
    cudnnStatus_t code = CUDNN_STATUS_SUCCESS;
    switch ((int)name) {
    case CUDNN_ATTR_OPERATIONGRAPH_HANDLE:
        return code;
    case CUDNN_ATTR_EXECUTION_PLAN_HANDLE:
        return real_set(descriptor, CUDNN_ATTR_EXECUTION_PLAN_DEVICEPROP, CUDNN_TYPE_BACKEND_DESCRIPTOR, 1, &gpu);
    case CUDNN_ATTR_ENGINEHEUR_OPERATION_GRAPH:
        code = real_set(descriptor, CUDNN_ATTR_ENGINEHEUR_DEVICEPROP, CUDNN_TYPE_BACKEND_DESCRIPTOR, 1, &gpu);
        break;
    default:
        break;
    }
    return code == CUDNN_STATUS_SUCCESS ? real_set(descriptor, name, type, count, values) : code;
}

/* Limit the number of engines to keep timing short. */
cudnnStatus_t cudnnBackendGetAttribute(cudnnBackendDescriptor_t descriptor, cudnnBackendAttributeName_t name,
                                       cudnnBackendAttributeType_t type, int64_t wanted, int64_t *count, void *values)
{
    library();
    if (name == CUDNN_ATTR_ENGINEHEUR_RESULTS && wanted > ENGINES_MOST)
        wanted = ENGINES_MOST;
    const cudnnStatus_t code = real_get(descriptor, name, type, wanted, count, values);
    if (name != CUDNN_ATTR_ENGINEHEUR_RESULTS || count == nullptr)
        return code;
    if (*count > wanted)
        *count = wanted;
    (void)pthread_mutex_lock(&lock);
    for (int64_t k = 0; k < *count; k++)
        notes_of(((cudnnBackendDescriptor_t *)values)[k])->operation = notes_of(descriptor)->operation;
    (void)pthread_mutex_unlock(&lock);
    return code;
}

static void forget(cudnnBackendDescriptor_t descriptor)
{
    struct notes **at = &all_notes;
    while (*at != nullptr && (*at)->of != descriptor)
        at = &(*at)->next;
    struct notes *notes = *at;
    if (notes != nullptr)
        *at = notes->next;
    free(notes);
}

cudnnStatus_t cudnnBackendDestroyDescriptor(cudnnBackendDescriptor_t descriptor)
{
    library();
    (void)pthread_mutex_lock(&lock);
    forget(descriptor);
    (void)pthread_mutex_unlock(&lock);
    return real_destroy(descriptor);
}

/* ---- running a plan ---- */

/* True for a dense NHWC or KRSC layout. */
static bool channels_last(const struct tensor *tensor)
{
    const int64_t c = tensor->dim[1], w = tensor->dim[3], h = tensor->dim[2];
    return tensor->stride[0] == h * w * c && tensor->stride[1] == 1 && tensor->stride[2] == w * c &&
           tensor->stride[3] == c;
}

static bool is_supported(const struct operation *operation)
{
    const struct tensor *x = &operation->x, *f = &operation->f, *y = &operation->y;
    return (x->type == CUDNN_DATA_FLOAT || x->type == CUDNN_DATA_BFLOAT16 || x->type == CUDNN_DATA_HALF) &&
           f->type == x->type && y->type == x->type && f->dim[1] == x->dim[1] && y->dim[1] == f->dim[0] &&
           y->dim[0] == x->dim[0] && channels_last(x) && channels_last(f) && channels_last(y);
}

static void *address_of(const struct pack *pack, const struct tensor *tensor)
{
    for (int k = 0; k < PACK_MOST; k++) {
        if (pack->id[k] == tensor->id)
            return pack->address[k];
    }
    return nullptr;
}

static struct fake_convolution convolution_of(const struct operation *operation, const struct pack *pack)
{
    const struct tensor *x = &operation->x, *f = &operation->f, *y = &operation->y;
    return (struct fake_convolution){.direction = operation->direction,
                                     .type = (int)x->type,
                                     .n = (int)x->dim[0],
                                     .c = (int)x->dim[1],
                                     .h = (int)x->dim[2],
                                     .w = (int)x->dim[3],
                                     .k = (int)f->dim[0],
                                     .r = (int)f->dim[2],
                                     .s = (int)f->dim[3],
                                     .p = (int)y->dim[2],
                                     .q = (int)y->dim[3],
                                     .padding = (int)operation->padding,
                                     .stride = (int)operation->stride,
                                     .x = address_of(pack, x),
                                     .f = address_of(pack, f),
                                     .y = address_of(pack, y),
                                     .workspace = pack->workspace,
                                     .alpha = operation->alpha,
                                     .beta = operation->beta};
}

static void run(void *argument)
{
    fake_convolution_run(argument);
}

static cudnnStatus_t enqueue(cudnnHandle_t handle, const struct fake_convolution *convolution)
{
    if (!fake_convolution_check(convolution))
        return CUDNN_STATUS_BAD_PARAM;
    struct fake_convolution *copy = malloc(sizeof *copy);
    if (copy == nullptr)
        return CUDNN_STATUS_INTERNAL_ERROR_HOST_ALLOCATION_FAILED;
    *copy = *convolution;
    return fake_enqueue(handle->stream, &(struct fake_work){run, free, copy}) == cudaSuccess
               ? CUDNN_STATUS_SUCCESS
               : CUDNN_STATUS_EXECUTION_FAILED;
}

cudnnStatus_t cudnnBackendExecute(cudnnHandle_t handle, cudnnBackendDescriptor_t of_plan,
                                  cudnnBackendDescriptor_t of_pack)
{
    (void)pthread_mutex_lock(&lock);
    const struct operation operation = notes_of(of_plan)->operation;
    struct fake_convolution convolution = convolution_of(&operation, &notes_of(of_pack)->pack);
    (void)pthread_mutex_unlock(&lock);
    int64_t bytes = 0, got = 0;
    if (!fake_execution())
        return CUDNN_STATUS_EXECUTION_FAILED;
    if (!is_supported(&operation) || real_get(of_plan, CUDNN_ATTR_EXECUTION_PLAN_WORKSPACE_SIZE, CUDNN_TYPE_INT64, 1,
                                              &got, &bytes) != CUDNN_STATUS_SUCCESS)
        return CUDNN_STATUS_NOT_SUPPORTED;
    convolution.workspace_bytes = (size_t)bytes;
    return enqueue(handle, &convolution);
}
