#include "support_dnn.h"

#include <string.h>

#include "base/file.h"
#include "nn/cuda/dnn_internal.h"
#include "tests/nn/cuda/driver_stub.h"

__attribute__((constructor)) static void before_each_process(void)
{
    driver_stub_load_if_needed();
}

char *h200_description(void)
{
    char *text = nullptr;
    size_t length = 0;
    OK(file_read(CHORALE_SOURCE_DIR "/tests/nn/cuda/h200.json", 1 << 16, &text, &length));
    cr_assert_not_null(text);
    return text;
}

struct dnn *open_planning(void)
{
    struct dnn *dnn = nullptr;
    char *description = h200_description();
    OK(dnn_open(&(struct dnn_request){.planning = true, .description = description}, &dnn));
    free(description);
    cr_assert_not_null(dnn);
    return dnn;
}

enum status dnn_description(const struct dnn *dnn, struct text *text)
{
    char json[1 << 16] = "";
    int64_t length = 0;
    cudnnBackendDescriptor_t own = nullptr;
    enum status status;
    if (dnn->device == nullptr) {
        DNN_TRY(cudnnBackendCreateDescriptor(CUDNN_BACKEND_DEVICEPROP_DESCRIPTOR, &own));
        DNN_TRY_TO(done,
                   cudnnBackendSetAttribute(own, CUDNN_ATTR_DEVICEPROP_HANDLE, CUDNN_TYPE_HANDLE, 1, &dnn->handle));
        DNN_TRY_TO(done, cudnnBackendFinalize(own));
    }
    DNN_TRY_TO(done,
               cudnnBackendGetAttribute(own != nullptr ? own : dnn->device, CUDNN_ATTR_DEVICEPROP_JSON_REPRESENTATION,
                                        CUDNN_TYPE_CHAR, sizeof json - 1, &length, json));
    text_add(text, json);
    status = text_check(text);
done:
    if (own != nullptr)
        cudnnBackendDestroyDescriptor(own);
    return status;
}

struct dnn_convolution_request request_3x3(void)
{
    return (struct dnn_convolution_request){.name = "conv",
                                            .type = DTYPE_BF16,
                                            .batch = 64,
                                            .in_channels = 64,
                                            .in_height = 56,
                                            .in_width = 56,
                                            .out_channels = 64,
                                            .kernel_height = 3,
                                            .kernel_width = 3,
                                            .stride = 1,
                                            .padding = 1,
                                            .workspace_cap = 256 * MIB,
                                            .candidates = 4};
}

struct dnn_convolution_request request_of_layer(const struct layer *layer, int batch, enum dtype type, bool tf32)
{
    return (struct dnn_convolution_request){.name = layer->name,
                                            .type = type,
                                            .tf32 = tf32,
                                            .batch = batch,
                                            .in_channels = (layer->in_channels + 7) / 8 * 8,
                                            .in_height = layer->in_height,
                                            .in_width = layer->in_width,
                                            .out_channels = layer->out_channels,
                                            .kernel_height = layer->kernel,
                                            .kernel_width = layer->kernel,
                                            .stride = layer->stride,
                                            .padding = layer->padding,
                                            .no_backward_data = layer->input < 0,
                                            .workspace_cap = 256 * MIB,
                                            .candidates = 4};
}

struct dnn_convolution *create(struct dnn *dnn, const struct dnn_convolution_request *request)
{
    struct dnn_convolution *convolution = nullptr;
    OK(dnn_convolution_create(dnn, request, &convolution));
    cr_assert_not_null(convolution);
    return convolution;
}
