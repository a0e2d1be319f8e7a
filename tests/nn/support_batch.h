/* support_batch.h - loads batches image by image, as a reference for nn/data/loader.h. Images are (3, S, S). */
#ifndef CHORALE_TESTS_NN_SUPPORT_BATCH_H
#define CHORALE_TESTS_NN_SUPPORT_BATCH_H

#include <stdlib.h>

#include "base/memory.h"
#include "nn/data/data.h"

struct staging {
    struct data_scratch *scratch;
    uint8_t *bytes;
    struct image_box box;
};

static inline void close_staging(struct staging *staging)
{
    data_scratch_close(staging->scratch);
    free(staging->bytes);
}

static inline enum status open_staging(const struct data *data, struct staging *staging)
{
    struct stored_images form;
    *staging = (struct staging){.scratch = nullptr};
    data_form(data, &form);
    TRY(NEW(staging->bytes, (size_t)form.height * (size_t)form.width * (size_t)form.channels));
    return data_scratch_open(data, &staging->scratch);
}

static inline size_t image_elements(const struct data *data)
{
    return 3 * (size_t)data_size(data) * (size_t)data_size(data);
}

static inline enum status data_train_batch(const struct data *data, const struct data_order *order, uint64_t step,
                                           int rank, float *images, int32_t *labels)
{
    struct staging staging;
    enum status status = open_staging(data, &staging);
    for (int i = 0; status >= 0 && i < order->batch; i++) {
        struct data_image to = {.bytes = staging.bytes, .box = &staging.box, .label = labels + i};
        status = data_train_image(data, staging.scratch, order, step, rank, i, &to);
        if (status >= 0)
            data_canonical(data, staging.scratch, staging.bytes, &staging.box,
                           images + (size_t)i * image_elements(data));
    }
    close_staging(&staging);
    return status;
}

/* Load *count test images first, first + stride, ...; *count becomes the number that could be decoded. */
static inline enum status data_test_batch(const struct data *data, size_t first, size_t stride, int *count,
                                          float *images, int32_t *labels)
{
    struct staging staging;
    int good = 0;
    enum status status = open_staging(data, &staging);
    for (int i = 0; status >= 0 && i < *count; i++) {
        struct data_image to = {.bytes = staging.bytes, .box = &staging.box, .label = labels + good};
        status = data_test_image(data, staging.scratch, first + (size_t)i * stride, &to);
        if (status < 0 || labels[good] < 0)
            continue;
        data_canonical(data, staging.scratch, staging.bytes, &staging.box,
                       images + (size_t)good * image_elements(data));
        good++;
    }
    *count = good;
    close_staging(&staging);
    return status;
}

#endif
