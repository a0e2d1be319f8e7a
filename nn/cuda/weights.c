/* weights.c - see weights.h. */
#include "nn/cuda/weights.h"

#include <string.h>

#include "comm/cuda/device.h"
#include "comm/cuda/runtime.h"

constexpr int VECTOR_BYTES = 16; /* alignment that vector loads need */
constexpr int COPY_UNIT = 128;   /* alignment of each tensor's converted copy, in elements */

struct cuda_weights {
    const struct model *model;
    cudaStream_t stream;
    enum dtype storage;
    struct cuda_tensor *table; /* one entry per tensor, in host memory */
    struct cuda_arena arena;   /* the table's copy on the device */
    const float **source;      /* for each tensor: the parameters of which its copy is up to date, or NULL */
    unsigned char *copy;
    unsigned char *gradient; /* the filter gradients that cuDNN writes, in the layout of `copy` */
    size_t copy_elements, gradient_elements;
};

static bool aligned(size_t offset)
{
    return offset * sizeof(float) % VECTOR_BYTES == 0;
}

static void set_entry(struct cuda_weights *weights, int t, int image_channels)
{
    const struct tensor *tensor = &weights->model->tensor[t];
    const struct layer *layer = &weights->model->layer[tensor->layer];
    struct cuda_tensor *entry = &weights->table[t];
    const bool filter = layer->kind == LAYER_CONV, matrix = layer->kind == LAYER_LINEAR && t == layer->first_tensor;
    *entry = (struct cuda_tensor){.offset = tensor->offset,
                                  .count = tensor->count,
                                  .copy = CUDA_NO_COPY,
                                  .channels = (uint32_t)layer->in_channels,
                                  .padded = (uint32_t)layer->in_channels,
                                  .decays = tensor->decays,
                                  .bias = !tensor->decays && layer->kind != LAYER_BATCH_NORM};
    if (!filter && !matrix) {
        entry->channels = entry->padded = 1; /* Biases and batch-norm parameters need no converted copy. */
        return;
    }
    if (filter && layer->input < 0)
        entry->padded = (uint32_t)image_channels;
    const bool direct = weights->storage == DTYPE_F32 && entry->padded == entry->channels && aligned(tensor->offset);
    const size_t elements = entry->count / entry->channels * entry->padded;
    if (!direct) {
        entry->copy = weights->copy_elements;
        weights->copy_elements += (elements + COPY_UNIT - 1) / COPY_UNIT * COPY_UNIT;
    }
    if (filter && !direct)
        weights->gradient_elements = weights->copy_elements;
}

enum status cuda_weights_create(struct cuda_region *region, const struct model *model, enum dtype storage,
                                int image_channels, struct cuda_weights **weights)
{
    const size_t bytes = (size_t)model->tensors * sizeof(struct cuda_tensor);
    struct cuda_tensor *table = nullptr;
    TRY(NEW_IN(&region->host, *weights, 1));
    struct cuda_weights *made = *weights;
    *made = (struct cuda_weights){.model = model, .stream = cuda_device_stream(region->device), .storage = storage};
    TRY(NEW_IN(&region->host, made->table, (size_t)model->tensors));
    TRY(NEW_IN(&region->host, made->source, (size_t)model->tensors));
    for (int t = 0; t < model->tensors; t++)
        set_entry(made, t, image_channels);
    TRY(DEVICE_ALLOC(region, made->copy, made->copy_elements * dtype_size(storage)));
    TRY(DEVICE_ALLOC(region, made->gradient, made->gradient_elements * dtype_size(storage)));
    TRY(DEVICE_ALLOC(region, table, bytes));
    made->arena = (struct cuda_arena){.tensor = table, .tensors = model->tensors, .end = model->parameters};
    TRY(cuda_check(cudaMemcpyAsync(table, made->table, bytes, cudaMemcpyDefault, made->stream),
                   "copying the tensor table"));
    return cuda_check(cudaStreamSynchronize(made->stream), "copying the tensor table");
}

struct cuda_arena cuda_weights_arena(const struct cuda_weights *weights, size_t offset, size_t count)
{
    struct cuda_arena part = {.tensor = weights->arena.tensor, .begin = offset, .end = offset + count};
    for (int t = 0; t < weights->arena.tensors && weights->table[t].offset < part.end; t++) {
        if (weights->table[t].offset < part.begin)
            part.tensor++;
        else
            part.tensors++;
    }
    return part;
}

static ptrdiff_t first_tensor(const struct cuda_weights *weights, const struct cuda_arena *part)
{
    return part->tensor - weights->arena.tensor;
}

static void set_source(struct cuda_weights *weights, const struct cuda_arena *part, const float *parameters)
{
    for (int t = 0; t < part->tensors; t++)
        weights->source[first_tensor(weights, part) + t] = parameters;
}

void cuda_weights_pack_in(struct cuda_weights *weights, struct cuda_update *update, size_t from, size_t to)
{
    const struct cuda_arena part = cuda_weights_arena(weights, from, to - from);
    update->copy = weights->copy;
    update->storage = weights->storage;
    set_source(weights, &part, update->parameters);
}

void cuda_weights_changed(struct cuda_weights *weights, const float *parameters)
{
    for (int t = 0; t < weights->arena.tensors; t++) {
        if (weights->source[t] == parameters)
            weights->source[t] = nullptr;
    }
}

static bool is_up_to_date(const struct cuda_weights *weights, const struct cuda_arena *part, const float *parameters)
{
    const ptrdiff_t first = first_tensor(weights, part);
    for (ptrdiff_t t = first; t < first + part->tensors; t++) {
        if (weights->table[t].copy != CUDA_NO_COPY && weights->source[t] != parameters)
            return false;
    }
    return true;
}

enum status cuda_weights_pack(struct cuda_weights *weights, const float *parameters, size_t from, size_t to)
{
    const struct cuda_arena part = cuda_weights_arena(weights, from, to - from);
    if (is_up_to_date(weights, &part, parameters))
        return STATUS_OK;
    set_source(weights, &part, nullptr);
    return cuda_launched(cuda_pack(weights->stream, &part, parameters, weights->storage, weights->copy),
                         "converting weights");
}

const void *cuda_weights_read(const struct cuda_weights *weights, const float *parameters, int t)
{
    const struct cuda_tensor *entry = &weights->table[t];
    if (entry->copy == CUDA_NO_COPY)
        return parameters + entry->offset;
    return weights->copy + entry->copy * dtype_size(weights->storage);
}

void *cuda_weights_gradient(const struct cuda_weights *weights, float *gradients, int t)
{
    const struct cuda_tensor *entry = &weights->table[t];
    if (entry->copy == CUDA_NO_COPY)
        return gradients + entry->offset;
    return weights->gradient + entry->copy * dtype_size(weights->storage);
}

static bool has_copies(const struct cuda_weights *weights, const struct cuda_arena *part)
{
    const struct cuda_tensor *entry = weights->table + first_tensor(weights, part);
    for (int t = 0; t < part->tensors; t++) {
        if (entry[t].copy != CUDA_NO_COPY)
            return true;
    }
    return false;
}

enum status cuda_weights_unpack(const struct cuda_weights *weights, cudaStream_t stream, float *gradients, size_t from,
                                size_t to, float scale)
{
    const struct cuda_arena part = cuda_weights_arena(weights, from, to - from);
    if (!has_copies(weights, &part))
        return STATUS_OK;
    return cuda_launched(cuda_unpack(stream, &part, weights->storage, weights->gradient, scale, gradients),
                         "converting filter gradients");
}

/* Transpose each of `filters` consecutive matrices of shape (rows, columns). */
static void transpose(const float *from, float *to, size_t filters, size_t rows, size_t columns)
{
    for (size_t f = 0; f < filters; f++, from += rows * columns, to += rows * columns) {
        for (size_t r = 0; r < rows; r++) {
            for (size_t c = 0; c < columns; c++)
                memcpy(&to[c * rows + r], &from[r * columns + c], sizeof *to); /* preserves NaN payloads */
        }
    }
}

void cuda_weights_reorder(const struct model *model, const float *from, float *to, bool to_native)
{
    for (int t = 0; t < model->tensors; t++) {
        const struct tensor *tensor = &model->tensor[t];
        const struct layer *layer = &model->layer[tensor->layer];
        const size_t channels = (size_t)layer->in_channels, taps = (size_t)layer->kernel * (size_t)layer->kernel;
        if (layer->kind != LAYER_CONV)
            memcpy(to + tensor->offset, from + tensor->offset, tensor->count * sizeof *to);
        else
            transpose(from + tensor->offset, to + tensor->offset, (size_t)layer->out_channels,
                      to_native ? channels : taps, to_native ? taps : channels);
    }
}
