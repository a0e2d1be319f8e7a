/* worker_library_gpu.c - compares chorale_allreduce_on_gpu() with chorale_allreduce(), bit for bit.
 *
 *   chorale run -n N -- worker_library_gpu TRANSPORT WIRE NODE_WORKERS COUNT
 *
 * Nothing waits for the upload of the input, so the library must follow the stream. */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/half.h"
#include "base/memory.h"
#include "base/rng.h"
#include "comm/library/chorale.h"
#include "comm/machine/device.h"

struct trial {
    chorale_group *group;
    struct device *device;
    struct device_queue *stream;
    struct device_event *event;
    size_t count;
    void *host, *expected, *input, *output;
    uint64_t calls;
};

/* The library has its own buffer for messages. */
static enum status of_library(int status)
{
    return status < 0 ? fail((enum status)status, "%s", chorale_error()) : STATUS_OK;
}

static void fill(struct trial *trial, chorale_dtype dtype)
{
    const uint64_t key = rng_key(trial->calls++, "input", (uint64_t)chorale_rank(trial->group), 0);
    for (size_t i = 0; i < trial->count; i++) {
        const float value = (float)rng_uniform(key, i) - 0.5F;
        if (dtype == CHORALE_BF16)
            ((uint16_t *)trial->host)[i] = bf16_from_f32(value);
        else if (dtype == CHORALE_I32)
            ((int32_t *)trial->host)[i] = (int32_t)(1e6F * value);
        else
            ((float *)trial->host)[i] = value;
    }
}

static enum status compare(struct trial *trial, const char *spec, chorale_dtype dtype, bool in_place)
{
    const struct device_ops *ops = trial->device->ops;
    const size_t count = trial->count, bytes = count * dtype_size((enum dtype)dtype);
    void *output = in_place ? trial->input : trial->output;
    chorale_work *work = nullptr;
    fill(trial, dtype);
    TRY(of_library(
        chorale_allreduce(trial->group, spec, trial->host, trial->expected, count, dtype, CHORALE_AVG, nullptr)));
    TRY(ops->copy(trial->stream, trial->input, trial->host, bytes));
    TRY(of_library(chorale_allreduce_on_gpu(trial->group, spec, trial->input, output, count, dtype, CHORALE_AVG,
                                            ops->native(trial->stream), &work)));
    TRY(of_library(chorale_wait(work, 0)));
    TRY(ops->copy(trial->stream, trial->host, output, bytes));
    TRY(ops->record(trial->stream, trial->event));
    TRY(ops->wait(trial->event));
    if (memcmp(trial->host, trial->expected, bytes) != 0)
        return fail(STATUS_INTERNAL, "%s, %s: other bits than on the host", spec, dtype_name((enum dtype)dtype));
    return STATUS_OK;
}

static enum status expect_usage(int status, const char *what)
{
    return status == CHORALE_USAGE ? STATUS_OK : fail(STATUS_INTERNAL, "%s gave %s", what, chorale_status_name(status));
}

static int sum_on_gpu(const struct trial *trial, size_t shift)
{
    return chorale_allreduce_on_gpu(trial->group, nullptr, trial->input, (char *)trial->input + shift, 4, CHORALE_F32,
                                    CHORALE_SUM, trial->device->ops->native(trial->stream), nullptr);
}

static enum status open_device(struct trial *trial)
{
    const struct device_module *module = nullptr;
    const size_t bytes = (trial->count + 8) * sizeof(float);
    TRY(device_module_load("cuda", DEVICE_COMMUNICATES, &module));
    TRY(module->open(&(struct device_request){.number = 0}, &trial->device));
    const struct device_ops *ops = trial->device->ops;
    TRY(ops->queue_create(trial->device, &trial->stream));
    TRY(ops->event_create(trial->device, &trial->event));
    TRY(ops->host_alloc(trial->device, bytes, &trial->host));
    TRY(ops->host_alloc(trial->device, bytes, &trial->expected));
    TRY(ops->alloc(trial->device, bytes, &trial->input));
    return ops->alloc(trial->device, bytes, &trial->output);
}

/* Sums of integers do not depend on the pieces in which a long vector is reduced. */
static enum status run(struct trial *trial, int node_workers)
{
    static const char *const specs[] = {"auto", "ring", "all-pairs"};
    TRY(of_library(chorale_place(trial->group, node_workers)));
    TRY(open_device(trial));
    TRY(expect_usage(sum_on_gpu(trial, 0), "a call before chorale_use_gpu()"));
    TRY(of_library(chorale_use_gpu(trial->group, 0)));
    TRY(expect_usage(chorale_use_gpu(trial->group, 0), "a second GPU"));
    TRY(expect_usage(sum_on_gpu(trial, 4), "a partial overlap"));
    TRY(compare(trial, "ring", CHORALE_I32, false));
    for (size_t k = 0; k < countof(specs) && trial->count <= 1 << 24; k++) {
        TRY(compare(trial, specs[k], CHORALE_F32, k % 2 == 0));
        TRY(compare(trial, specs[k], CHORALE_BF16, k % 2 == 1));
    }
    return STATUS_OK;
}

int main(int argc, char **argv)
{
    if (argc != 5)
        return 2;
    const chorale_options options = {.size = sizeof options, .transport = argv[1], .wire = argv[2]};
    static struct trial trial; /* The process ends with its device memory. */
    trial.count = strtoull(argv[4], nullptr, 10);
    enum status status = of_library(chorale_open(&options, &trial.group));
    if (status >= 0)
        status = run(&trial, (int)strtol(argv[3], nullptr, 10));
    puts(status < 0 ? status_message() : "equal");
    return chorale_close(trial.group) < 0 || status < 0;
}
