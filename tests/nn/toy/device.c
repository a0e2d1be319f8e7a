/* device.c - the toy's settings, and its device, which is a mock GPU under the name "cuda" (toy.h). */
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/rng.h"
#include "tests/nn/toy/toy.h"

void toy_fault(const char *what)
{
    (void)fprintf(stderr, "toy device: %s\n", what);
    abort();
}

/* ---- settings ---- */

static struct toy_settings settings;
static pthread_once_t configured = PTHREAD_ONCE_INIT;

static void configure(void)
{
    const char *words = getenv("CHORALE_TOY"); /* NOLINT(concurrency-mt-unsafe): no thread calls setenv() */
    settings = (struct toy_settings){.seed = 1, .gpus = 1, .end = -1, .nan = -1, .hold = -1, .limit = -1};
    for (const char *at = words != nullptr ? words : ""; *at != '\0'; at += strcspn(at, " "), at += strspn(at, " ")) {
        const char *equals = strchr(at, '=');
        const long long value = equals != nullptr ? (long long)strtoull(equals + 1, nullptr, 10) : 0;
        if (strncmp(at, "seed=", 5) == 0)
            settings.seed = (uint64_t)value;
        else if (strncmp(at, "gpus=", 5) == 0)
            settings.gpus = (int)value;
        else if (strncmp(at, "end=", 4) == 0)
            settings.end = value;
        else if (strncmp(at, "nan=", 4) == 0)
            settings.nan = value;
        else if (strncmp(at, "hold=", 5) == 0)
            settings.hold = value;
        else if (strncmp(at, "limit=", 6) == 0)
            settings.limit = value;
        else if (strncmp(at, "coder=", 6) == 0)
            settings.lacks_coder = value == 0;
        else
            toy_fault("CHORALE_TOY: no such setting");
    }
}

const struct toy_settings *toy_settings(void)
{
    (void)pthread_once(&configured, configure);
    return &settings;
}

/* ---- the device ---- */

static struct mock_gpu *gpu;
static struct device_ops ops;
static int local_rank;

int toy_local_rank(void)
{
    return local_rank;
}

void toy_hold(bool hold)
{
    mock_gpu_hold(gpu, hold);
}

void *toy_touch(const void *memory, size_t bytes, bool host)
{
    return mock_touch(gpu, memory, bytes, host);
}

static void close_device(struct device *device)
{
    if (!mock_is_idle(device))
        toy_fault("closed with pending work");
    if (mock_gpu_live(gpu) > 0)
        toy_fault("closed with memory, queues or events that are not freed");
    mock_gpu_destroy(gpu);
    gpu = nullptr;
}

static void describe(const struct device *device, struct text *text)
{
    text_addf(text, "toy GPU %d", device->number);
}

enum status toy_open(const struct device_request *request, struct device **device)
{
    const int gpus = toy_settings()->gpus;
    *device = nullptr;
    if (gpus == 0 || request->number >= gpus)
        return fail(STATUS_UNAVAILABLE, "device cuda: the toy has %d GPUs", gpus);
    if (gpu != nullptr)
        toy_fault("opened twice");
    local_rank = request->local_rank;
    gpu = mock_gpu_create_lifelike(rng_key(toy_settings()->seed, "toy", (uint64_t)local_rank, 0));
    *device = mock_device_open(gpu, request->number >= 0 ? request->number : local_rank % gpus);
    ops = *(*device)->ops;
    ops.name = "cuda";
    ops.close = close_device;
    ops.describe = describe;
    ops.code_pages = toy_settings()->lacks_coder ? nullptr : ops.code_pages;
    (*device)->ops = &ops;
    return STATUS_OK;
}
