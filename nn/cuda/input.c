/* input.c - see input.h. */
#include "nn/cuda/input.h"

#include <string.h>

#include "comm/cuda/device.h"
#include "comm/cuda/runtime.h"

struct slot {
    void *images; /* unconverted images in device memory */
    size_t bytes;
    void *labels, *crops;           /* device arrays with one entry per image */
    struct cuda_crop *pinned_crops; /* host staging buffer for `crops` */
    struct device_event *copied;
};

struct cuda_input {
    const struct model *model;
    int batch;
    struct cuda_region *region;
    struct device *device;
    const struct device_ops *ops;
    struct device_queue *queue; /* for host-to-device copies */
    struct slot slot[CUDA_INPUT_SLOTS];
};

enum status cuda_input_create(const struct model *model, int batch, struct cuda_region *region,
                              struct cuda_input **input)
{
    struct device *device = region->device;
    TRY(NEW_IN(&region->host, *input, 1));
    **input =
        (struct cuda_input){.model = model, .batch = batch, .region = region, .device = device, .ops = device->ops};
    for (int k = 0; k < CUDA_INPUT_SLOTS; k++) {
        struct slot *slot = &(*input)->slot[k];
        TRY(DEVICE_ALLOC(region, slot->labels, (size_t)batch * sizeof(int32_t)));
        TRY(DEVICE_ALLOC(region, slot->crops, (size_t)batch * sizeof(struct cuda_crop)));
        TRY(PINNED_ALLOC(region, slot->pinned_crops, (size_t)batch * sizeof(struct cuda_crop)));
        TRY(device->ops->event_create(device, &slot->copied));
    }
    return device->ops->queue_create(device, &(*input)->queue);
}

void cuda_input_destroy(struct cuda_input *input)
{
    if (input == nullptr)
        return;
    if (input->queue != nullptr) /* No step has waited for a batch that was uploaded ahead. */
        (void)cudaStreamSynchronize(input->ops->native(input->queue));
    for (int k = 0; k < CUDA_INPUT_SLOTS; k++)
        input->ops->event_destroy(input->slot[k].copied);
    input->ops->queue_destroy(input->queue);
}

static bool inside(const struct image_box *box, const struct stored_images *images)
{
    return box->left >= 0 && box->top >= 0 && box->width > 0 && box->height > 0 &&
           box->left + box->width <= (float)images->width && box->top + box->height <= (float)images->height;
}

static enum status check_stored(const struct stored_images *images, int count)
{
    if (images->channels != 1 && images->channels != 3)
        return fail(STATUS_INTERNAL, "device cuda: stored images have %d channels, expected 1 or 3", images->channels);
    for (int n = 0; images->box != nullptr && n < count; n++) {
        if (!inside(&images->box[n], images))
            return fail(STATUS_FORMAT, "image %d: the crop box exceeds the image of %d x %d pixels", n, images->width,
                        images->height);
    }
    return STATUS_OK;
}

enum status cuda_input_check(const struct cuda_input *input, const struct batch *batch)
{
    const int classes = input->model->classes;
    if (batch->count < 1 || batch->count > input->batch)
        return fail(STATUS_INTERNAL, "device cuda: the batch has %d images, but the backend was opened for 1 to %d",
                    batch->count, input->batch);
    if ((batch->canonical == nullptr) == (batch->stored == nullptr))
        return fail(STATUS_INTERNAL, "device cuda: a batch must set exactly one of `canonical` and `stored`");
    for (int n = 0; n < batch->count; n++) {
        if (batch->labels[n] < 0 || batch->labels[n] >= classes)
            return fail(STATUS_FORMAT, "label %d of image %d is out of range: the model has classes 0 to %d",
                        batch->labels[n], n, classes - 1);
    }
    return batch->stored != nullptr ? check_stored(batch->stored, batch->count) : STATUS_OK;
}

static size_t image_bytes(const struct cuda_input *input, const struct batch *batch)
{
    const struct model *model = input->model;
    const size_t size = (size_t)model->image_size;
    if (batch->canonical != nullptr)
        return (size_t)model->channels * size * size * sizeof(float);
    return (size_t)batch->stored->height * (size_t)batch->stored->width * (size_t)batch->stored->channels;
}

static enum status make_room(struct cuda_input *input, struct slot *slot, size_t bytes)
{
    if (bytes <= slot->bytes)
        return STATUS_OK;
    cuda_region_free(input->region, &slot->images);
    slot->bytes = 0;
    TRY(DEVICE_ALLOC(input->region, slot->images, bytes));
    slot->bytes = bytes;
    return STATUS_OK;
}

static enum status copy_boxes(struct cuda_input *input, struct slot *slot, const struct batch *batch)
{
    const struct image_box *box = batch->stored->box;
    if (box == nullptr)
        return STATUS_OK;
    for (int n = 0; n < batch->count; n++) {
        slot->pinned_crops[n] = (struct cuda_crop){.top = box[n].top,
                                                   .left = box[n].left,
                                                   .height = box[n].height,
                                                   .width = box[n].width,
                                                   .flip = box[n].flip};
    }
    return input->ops->copy(input->queue, slot->crops, slot->pinned_crops,
                            (size_t)batch->count * sizeof *slot->pinned_crops);
}

enum status cuda_input_copy(struct cuda_input *input, int slot, const struct batch *batch)
{
    struct slot *to = &input->slot[slot];
    const size_t count = (size_t)batch->count, image = image_bytes(input, batch);
    TRY(make_room(input, to, (size_t)input->batch * image));
    const void *from = batch->canonical != nullptr ? (const void *)batch->canonical : batch->stored->bytes;
    TRY(input->ops->copy(input->queue, to->images, from, count * image));
    TRY(input->ops->copy(input->queue, to->labels, batch->labels, count * sizeof *batch->labels));
    if (batch->stored != nullptr)
        TRY(copy_boxes(input, to, batch));
    return input->ops->record(input->queue, to->copied);
}

enum status cuda_input_await(struct cuda_input *input, int slot)
{
    return input->ops->order(input->ops->compute(input->device), input->slot[slot].copied);
}

static enum status convert_canonical(const struct cuda_input *input, const struct slot *slot, int count,
                                     const struct cuda_net_input *to)
{
    const struct model *model = input->model;
    return cuda_launched(cuda_images_from_planes(cuda_device_stream(input->device), to->storage, to->images,
                                                 slot->images, count, model->channels, model->image_size,
                                                 model->image_size, to->channels),
                         "converting images");
}

static enum status convert_stored(const struct cuda_input *input, const struct slot *slot, const struct batch *batch,
                                  const struct cuda_net_input *to)
{
    const struct stored_images *images = batch->stored;
    struct cuda_resize resize = {
        .from = slot->images,
        .images = batch->count,
        .height = images->height,
        .width = images->width,
        .channels = images->channels,
        .crops = images->box != nullptr ? slot->crops : nullptr,
        .to = to->images,
        .out_height = input->model->image_size,
        .out_width = input->model->image_size,
        .padded = to->channels,
    };
    memcpy(resize.mean, images->mean, sizeof resize.mean);
    memcpy(resize.deviation, images->deviation, sizeof resize.deviation);
    return cuda_launched(cuda_images_resize(cuda_device_stream(input->device), to->storage, &resize),
                         "converting images");
}

enum status cuda_input_convert(struct cuda_input *input, int slot, const struct batch *batch,
                               const struct cuda_net_input *to)
{
    const struct slot *from = &input->slot[slot];
    TRY(input->ops->copy(input->ops->compute(input->device), to->labels, from->labels,
                         (size_t)batch->count * sizeof *batch->labels));
    if (batch->canonical != nullptr)
        return convert_canonical(input, from, batch->count, to);
    return convert_stored(input, from, batch, to);
}
