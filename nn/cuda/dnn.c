/* dnn.c - the cuDNN handle, version check, error messages and timing. */
#include "nn/cuda/dnn.h"

#include <dlfcn.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "comm/cuda/runtime.h"
#include "nn/cuda/dnn_internal.h"

constexpr int DETAIL_BYTES = 400;         /* maximum length of cuDNN's error detail */
constexpr int WARM_UPS = 3;               /* untimed runs before a measurement */
constexpr int SAMPLES = 5;                /* samples per measurement; their median is used */
constexpr double SAMPLE_US = 500.0;       /* target duration of a sample, in microseconds */
constexpr unsigned SAMPLE_RUNS_MAX = 20U; /* maximum number of runs per sample */

static enum status status_of(cudnnStatus_t code)
{
    if (code / 1000 == CUDNN_STATUS_NOT_SUPPORTED / 1000)
        return STATUS_REFUSED;
    if (code == CUDNN_STATUS_INTERNAL_ERROR_HOST_ALLOCATION_FAILED ||
        code == CUDNN_STATUS_INTERNAL_ERROR_DEVICE_ALLOCATION_FAILED)
        return STATUS_NO_MEMORY;
    return STATUS_INTERNAL;
}

enum status dnn_status(cudnnStatus_t code, const char *call)
{
    if (code == CUDNN_STATUS_SUCCESS)
        return STATUS_OK;
    char detail[DETAIL_BYTES] = "";
    cudnnGetLastErrorString(detail, sizeof detail);
    detail[sizeof detail - 1] = '\0';
    return fail(status_of(code), "cuDNN: %.*s: %s%s%s", (int)strcspn(call, "("), call, cudnnGetErrorString(code),
                detail[0] != '\0' ? ": " : "", detail);
}

enum status dnn_need_device(const struct dnn *dnn, const char *what)
{
    if (dnn->handle == nullptr)
        return fail(STATUS_UNAVAILABLE, "cuDNN: %s needs a GPU, but the handle was opened for planning only", what);
    return STATUS_OK;
}

enum status dnn_check_version(size_t version)
{
    size_t major = version < 10000 ? version / 1000 : version / 10000; /* 8907 is 8.9.7, 91900 is 9.19.0 */
    if (major == CUDNN_MAJOR)
        return STATUS_OK;
    return fail(STATUS_UNAVAILABLE,
                "cuDNN: library version %zu is loaded, but chorale was built for %d.x: install cuDNN %d, or add its "
                "folder to LD_LIBRARY_PATH",
                version, CUDNN_MAJOR, CUDNN_MAJOR);
}

enum status dnn_check_runtime(size_t version)
{
    if (version / 1000 == CUDART_VERSION / 1000)
        return STATUS_OK;
    return fail(STATUS_UNAVAILABLE,
                "cuDNN: the loaded library is for CUDA %zu, but chorale was built with CUDA %d: install cuDNN for CUDA "
                "%d, or add its folder to LD_LIBRARY_PATH",
                version / 1000, CUDART_VERSION / 1000, CUDART_VERSION / 1000);
}

static enum status describe_device(struct dnn *dnn, const char *description)
{
#if DNN_DESCRIBES_DEVICES
    DNN_TRY(cudnnBackendCreateDescriptor(CUDNN_BACKEND_DEVICEPROP_DESCRIPTOR, &dnn->device));
    DNN_TRY(cudnnBackendSetAttribute(dnn->device, CUDNN_ATTR_DEVICEPROP_JSON_REPRESENTATION, CUDNN_TYPE_CHAR,
                                     (int64_t)strlen(description) + 1, description));
    enum status status = dnn_status(cudnnBackendFinalize(dnn->device), "cudnnBackendFinalize");
    return status < 0 ? fail_context(status, "device description") : STATUS_OK;
#else
    (void)dnn;
    (void)description;
    return fail(STATUS_UNAVAILABLE, "cuDNN: planning for a described GPU needs version 9.8 or later");
#endif
}

static enum status open_handle(cudaStream_t stream, cudnnHandle_t *handle)
{
    enum status status = dnn_status(cudnnCreate(handle), "cudnnCreate");
    if (status < 0) {
        int devices = 0;
        *handle = nullptr;
        return fail(STATUS_UNAVAILABLE, "%s (CUDA: %s)", status_message(),
                    cudaGetErrorString(cudaGetDeviceCount(&devices)));
    }
    DNN_TRY(cudnnSetStream(*handle, stream));
    return STATUS_OK;
}

void dnn_load_compiler(const struct dnn *dnn, const char *name)
{
    if (dlopen(name, RTLD_LAZY | RTLD_GLOBAL) == nullptr)
        dnn_warn(dnn,
                 "cuDNN: %s was not found, so engines compiled at run time are skipped: install it with the CUDA "
                 "toolkit, or add its folder to LD_LIBRARY_PATH",
                 name);
}

enum status dnn_open(const struct dnn_request *request, struct dnn **dnn)
{
    struct dnn *made = nullptr;
    enum status status = STATUS_OK;
    *dnn = nullptr;
    size_t version = cudnnGetVersion();
    TRY(dnn_check_version(version));
    TRY(NEW(made, 1));
    made->stream = request->stream;
    made->note = request->note;
    made->context = request->context;
    snprintf(made->version, sizeof made->version, "%zu.%zu.%zu", version / 10000, version / 100 % 100, version % 100);
    if (request->planning && request->description == nullptr)
        TRY_TO(fail, fail(STATUS_INTERNAL, "cuDNN: planning without a device needs a device description"));
    if (!request->planning) {
        char compiler[32];
        snprintf(compiler, sizeof compiler, "libnvrtc.so.%zu", cudnnGetCudartVersion() / 1000);
        dnn_load_compiler(made, compiler);
        TRY_TO(fail, open_handle(request->stream, &made->handle));
        if (request->filter_stream != nullptr)
            TRY_TO(fail, open_handle(request->filter_stream, &made->filter_handle));
    }
    if (request->description != nullptr)
        TRY_TO(fail, describe_device(made, request->description));
    *dnn = made;
    return STATUS_OK;
fail:
    dnn_close(made);
    return status;
}

void dnn_close(struct dnn *dnn)
{
    if (dnn == nullptr)
        return;
    if (dnn->device != nullptr)
        cudnnBackendDestroyDescriptor(dnn->device);
    if (dnn->filter_handle != nullptr)
        cudnnDestroy(dnn->filter_handle);
    if (dnn->handle != nullptr)
        cudnnDestroy(dnn->handle);
    free(dnn);
}

void dnn_warn(const struct dnn *dnn, const char *format, ...)
{
    char line[1280]; /* room for a status message and its context */
    va_list arguments;
    va_start(arguments, format);
    (void)vsnprintf(line, sizeof line, format, arguments);
    va_end(arguments);
    if (dnn->note != nullptr)
        dnn->note(dnn->context, line);
}

struct stopwatch {
    cudaStream_t stream;
    cudaEvent_t start, stop;
};

/* Run the work `runs` times and return the mean time in microseconds. */
static enum status sample(const struct stopwatch *watch, enum status (*work)(void *argument), void *argument,
                          unsigned runs, double *microseconds)
{
    float milliseconds = 0;
    TRY(cuda_check(cudaEventRecord(watch->start, watch->stream), "cudaEventRecord"));
    for (unsigned k = 0; k < runs; k++)
        TRY(work(argument));
    TRY(cuda_check(cudaEventRecord(watch->stop, watch->stream), "cudaEventRecord"));
    TRY(cuda_check(cudaEventSynchronize(watch->stop), "cudaEventSynchronize"));
    TRY(cuda_check(cudaEventElapsedTime(&milliseconds, watch->start, watch->stop), "cudaEventElapsedTime"));
    *microseconds = (double)milliseconds * 1e3 / runs;
    return STATUS_OK;
}

static int ascending(const void *a, const void *b)
{
    double x = *(const double *)a, y = *(const double *)b;
    return (x > y) - (x < y);
}

static enum status measure(const struct stopwatch *watch, enum status (*work)(void *argument), void *argument,
                           double *microseconds)
{
    double once = 0, samples[SAMPLES];
    if (microseconds == nullptr)
        return sample(watch, work, argument, 1, &once);
    TRY(sample(watch, work, argument, WARM_UPS, &once));
    TRY(sample(watch, work, argument, 1, &once));
    unsigned runs = 1;
    if (once > 0) /* A very short run can measure as 0, so avoid dividing by it. */
        runs = once * SAMPLE_RUNS_MAX > SAMPLE_US ? (unsigned)(SAMPLE_US / once) + 1 : SAMPLE_RUNS_MAX;
    for (size_t k = 0; k < SAMPLES; k++)
        TRY(sample(watch, work, argument, runs, &samples[k]));
    qsort(samples, SAMPLES, sizeof *samples, ascending);
    *microseconds = samples[SAMPLES / 2];
    return STATUS_OK;
}

enum status dnn_measure(struct dnn *dnn, enum status (*work)(void *argument), void *argument, double *microseconds)
{
    struct stopwatch watch = {.stream = dnn->stream};
    enum status status = STATUS_OK;
    TRY(dnn_need_device(dnn, "measuring"));
    TRY(cuda_check(cudaEventCreate(&watch.start), "cudaEventCreate"));
    TRY_TO(no_stop, cuda_check(cudaEventCreate(&watch.stop), "cudaEventCreate"));
    status = measure(&watch, work, argument, microseconds);
    (void)cudaEventDestroy(watch.stop);
no_stop:
    (void)cudaEventDestroy(watch.start);
    return status;
}
