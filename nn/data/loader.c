/* loader.c - a ring of batches that threads fill image by image, under one mutex. */
#define _GNU_SOURCE /* SCHED_BATCH, nice */
#include "nn/data/loader.h"

#include <assert.h>
#include <pthread.h>
#include <sched.h>
#include <stdckdint.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/memory.h"

enum { CHANNELS = 3, MESSAGE_BYTES = 1024, NICENESS = 5 };

/* The buffers of one batch in the ring. Batch b uses the slot with index b % loader->slots. */
struct slot {
    uint8_t *bytes; /* (batch, height, width, channels) */
    float *canonical;
    int32_t *labels;
    struct image_box *box;
    int wanted, made; /* images requested and finished */
    int filled;       /* number of images that need no reloading; 0 except for synthetic data, which repeats */
    enum status status;
    char message[MESSAGE_BYTES]; /* the first error */
    struct stored_images stored;
    struct batch batch;
};

struct thread {
    pthread_t id;
    struct loader *loader;
    struct data_scratch *scratch;
};

struct loader {
    struct region memory;
    struct loader_request request;
    size_t slots, image_bytes, image_elements;
    struct slot *slot;
    bool repeats;
    struct data_order any; /* sample order for synthetic data, where every step uses the same batch */

    pthread_mutex_t mutex;
    pthread_cond_t work, ready; /* `work` signals a free slot, `ready` a complete batch */
    struct thread *thread;      /* per-thread state; without threads, loader_next() uses thread[0] */
    int started;
    bool stops;
    uint64_t begun;     /* the batch from which threads claim images */
    int next;           /* the next unclaimed image of batch `begun` */
    uint64_t completed; /* batches that loader_next() or loader_peek() has returned */
    uint64_t given;     /* batches returned by loader_next() */
    uint64_t done;      /* batches released by loader_done() */
};

static size_t first_test_image(const struct loader_request *request, uint64_t b)
{
    return ((size_t)request->first + (size_t)b * request->stride) * (size_t)request->batch;
}

/* The number of batches in a training step. */
static uint64_t batches_per_step(const struct loader_request *request)
{
    return (uint64_t)(request->order->batch / request->batch);
}

/* The mean size of all workers' batches in the step of batch b; see struct batch. */
static double divisor_of(const struct loader_request *request, uint64_t b)
{
    if (request->order == nullptr)
        return 0;
    const uint64_t per_step = batches_per_step(request);
    return (double)data_order_all_images(request->order, request->first + b / per_step) /
           ((double)request->order->workers * (double)per_step);
}

/* The size of batch b. */
static int images_of(const struct loader *loader, uint64_t b)
{
    const struct loader_request *request = &loader->request;
    size_t before, images;
    if (request->order != nullptr) {
        const uint64_t per_step = batches_per_step(request);
        before = (size_t)(b % per_step) * (size_t)request->batch;
        images = (size_t)data_order_images(request->order, request->first + b / per_step, request->rank);
    } else {
        before = first_test_image(request, b);
        images = data_test_count(request->data);
    }
    const size_t left = before < images ? images - before : 0;
    return left < (size_t)request->batch ? (int)left : request->batch;
}

static enum status make_image(const struct loader *loader, struct data_scratch *scratch, struct slot *slot, uint64_t b,
                              int i)
{
    const struct loader_request *request = &loader->request;
    uint8_t *bytes = slot->bytes + (size_t)i * loader->image_bytes;
    struct data_image to = {.bytes = bytes, .box = slot->box + i, .label = slot->labels + i};
    /* With synthetic data, all batches get the same images. Results then do not depend on the prefetch depth. */
    if (loader->repeats) {
        const bool shared = loader->any.shard == SHARD_GLOBAL;
        const size_t number = (shared ? (size_t)request->rank * (size_t)request->batch : 0) + (size_t)i;
        TRY(data_train_image(request->data, scratch, &loader->any, number % data_order_batches(&loader->any),
                             shared ? 0 : request->rank, 0, &to));
    } else if (request->order != nullptr) {
        const uint64_t per_step = batches_per_step(request);
        TRY(data_train_image(request->data, scratch, request->order, request->first + b / per_step, request->rank,
                             (int)(b % per_step) * request->batch + i, &to));
    } else {
        TRY(data_test_image(request->data, scratch, first_test_image(request, b) + (size_t)i, &to));
    }
    if (!request->stored && slot->labels[i] >= 0)
        data_canonical(request->data, scratch, bytes, slot->box + i,
                       slot->canonical + (size_t)i * loader->image_elements);
    return STATUS_OK;
}

static void begin_slot(const struct loader *loader, struct slot *slot, uint64_t b)
{
    slot->wanted = images_of(loader, b);
    slot->made = slot->filled < slot->wanted ? slot->filled : slot->wanted;
    slot->status = STATUS_OK;
}

static void keep_first_error(struct slot *slot, enum status status)
{
    if (status >= 0 || slot->status < 0)
        return;
    slot->status = status;
    (void)strncpy(slot->message, status_message(), sizeof slot->message - 1);
}

/* Remove undecodable images from the batch. */
static void drop_bad_images(const struct loader *loader, struct slot *slot)
{
    int count = 0;
    for (int i = 0; i < slot->wanted; i++) {
        if (slot->labels[i] < 0)
            continue;
        if (count < i) {
            slot->labels[count] = slot->labels[i];
            slot->box[count] = slot->box[i];
            memcpy(slot->bytes + (size_t)count * loader->image_bytes, slot->bytes + (size_t)i * loader->image_bytes,
                   loader->image_bytes);
            if (slot->canonical != nullptr)
                memcpy(slot->canonical + (size_t)count * loader->image_elements,
                       slot->canonical + (size_t)i * loader->image_elements, loader->image_elements * sizeof(float));
        }
        count++;
    }
    slot->batch.count = count;
}

/* Claim the next image to load. Returns false if none is left or the ring is full. The caller must hold the mutex. */
static bool claim_image(struct loader *loader, struct slot **slot, uint64_t *b, int *i)
{
    while (loader->begun < loader->request.batches && loader->begun < loader->done + loader->slots) {
        *slot = &loader->slot[loader->begun % loader->slots];
        if (loader->next == 0) {
            begin_slot(loader, *slot, loader->begun);
            loader->next = (*slot)->made;
        }
        if (loader->next < (*slot)->wanted) {
            *b = loader->begun;
            *i = loader->next++;
            return true;
        }
        loader->begun++;
        loader->next = 0;
        pthread_cond_broadcast(&loader->ready); /* Wake loader_next(), in case this batch had no images to load. */
    }
    return false;
}

/* All loaders wake just when the caller must enqueue a step on an idle GPU. A batch thread does not preempt others when
 * it wakes. On Linux both calls affect only this thread, and their failure is harmless. */
static void give_way(void)
{
    (void)pthread_setschedparam(pthread_self(), SCHED_BATCH, &(struct sched_param){.sched_priority = 0});
    (void)!nice(NICENESS);
}

static void *run_thread(void *argument)
{
    const struct thread *thread = argument;
    struct loader *loader = thread->loader;
    if (loader->request.device != nullptr)
        give_way();
    pthread_mutex_lock(&loader->mutex);
    while (!loader->stops) {
        struct slot *slot = nullptr;
        uint64_t b = 0;
        int i = 0;
        if (!claim_image(loader, &slot, &b, &i)) {
            pthread_cond_wait(&loader->work, &loader->mutex);
            continue;
        }
        pthread_mutex_unlock(&loader->mutex);
        enum status status = make_image(loader, thread->scratch, slot, b, i);
        pthread_mutex_lock(&loader->mutex);
        keep_first_error(slot, status);
        if (++slot->made == slot->wanted)
            pthread_cond_broadcast(&loader->ready);
    }
    pthread_mutex_unlock(&loader->mutex);
    return nullptr;
}

static void stop_threads(struct loader *loader)
{
    pthread_mutex_lock(&loader->mutex);
    loader->stops = true;
    pthread_cond_broadcast(&loader->work);
    pthread_mutex_unlock(&loader->mutex);
    for (int t = 0; t < loader->started; t++)
        pthread_join(loader->thread[t].id, nullptr);
}

static enum status allocate(const struct loader *loader, size_t count, size_t size, void **memory)
{
    const struct loader_request *request = &loader->request;
    size_t bytes;
    if (ckd_mul(&bytes, count, size))
        return fail(STATUS_NO_MEMORY, "loader: a batch of %d images does not fit in memory", request->batch);
    struct device *device = request->device;
    return device != nullptr ? device->ops->host_alloc(device, bytes, memory) : memory_pages(memory, bytes);
}

static void release(const struct loader *loader, void *memory, size_t bytes)
{
    struct device *device = loader->request.device;
    if (device != nullptr)
        device->ops->host_free(device, memory);
    else
        memory_pages_release(memory, bytes);
}

static enum status open_slot(struct loader *loader, struct slot *slot)
{
    const size_t batch = (size_t)loader->request.batch;
    void *bytes = nullptr, *canonical = nullptr, *labels = nullptr;
    TRY(allocate(loader, batch, loader->image_bytes, &bytes));
    slot->bytes = bytes;
    TRY(allocate(loader, batch, sizeof(int32_t), &labels));
    slot->labels = labels;
    TRY(NEW_IN(&loader->memory, slot->box, batch));
    data_form(loader->request.data, &slot->stored);
    slot->stored.bytes = slot->bytes;
    slot->stored.box = slot->box;
    slot->batch = (struct batch){.labels = slot->labels};
    if (loader->request.stored) {
        slot->batch.stored = &slot->stored;
        return STATUS_OK;
    }
    TRY(allocate(loader, batch, loader->image_elements * sizeof(float), &canonical));
    slot->canonical = canonical;
    slot->batch.canonical = slot->canonical;
    return STATUS_OK;
}

static void measure(struct loader *loader, int size)
{
    struct stored_images form;
    struct data_facts facts;
    data_form(loader->request.data, &form);
    data_facts(loader->request.data, &facts);
    loader->image_bytes = (size_t)form.height * (size_t)form.width * (size_t)form.channels;
    loader->image_elements = CHANNELS * (size_t)size * (size_t)size;
    loader->repeats = facts.repeats && loader->request.order != nullptr;
    if (loader->repeats) {
        loader->any = *loader->request.order;
        loader->any.workers = loader->any.shard == SHARD_GLOBAL ? 1 : loader->any.workers;
        loader->any.batch = 1;
        loader->any.keep_last = false;
        loader->any.origin = (struct data_origin){.step = 0};
    }
    loader->slots = (size_t)loader->request.held + (size_t)(loader->request.threads > 0 ? loader->request.ahead : 0);
}

static enum status open_all(struct loader *loader)
{
    const int threads = loader->request.threads;
    const size_t scratches = threads > 0 ? (size_t)threads : 1;
    TRY(NEW_IN(&loader->memory, loader->slot, loader->slots));
    TRY(NEW_IN(&loader->memory, loader->thread, (size_t)threads + 1));
    for (size_t s = 0; s < loader->slots; s++)
        TRY(open_slot(loader, &loader->slot[s]));
    for (size_t t = 0; t < scratches; t++)
        TRY(data_scratch_open(loader->request.data, &loader->thread[t].scratch));
    for (; loader->started < threads; loader->started++) {
        struct thread *thread = &loader->thread[loader->started];
        thread->loader = loader;
        if (pthread_create(&thread->id, nullptr, run_thread, thread) != 0)
            return fail(STATUS_IO, "loader: thread %d of %d can't be started; use fewer --loaders", loader->started + 1,
                        threads);
    }
    return STATUS_OK;
}

enum status loader_open(const struct loader_request *request, struct loader **out)
{
    struct loader *loader = nullptr;
    *out = nullptr;
    assert(request->held >= 1 && (request->threads == 0 || request->ahead >= 1));
    TRY(NEW(loader, 1));
    loader->request = *request;
    measure(loader, data_size(request->data));
    pthread_mutex_init(&loader->mutex, nullptr);
    pthread_cond_init(&loader->work, nullptr);
    pthread_cond_init(&loader->ready, nullptr);
    enum status status = open_all(loader);
    if (status < 0) {
        loader_close(loader);
        return status;
    }
    *out = loader;
    return STATUS_OK;
}

void loader_close(struct loader *loader)
{
    if (loader == nullptr)
        return;
    stop_threads(loader);
    for (int t = 0; loader->thread != nullptr && t <= loader->request.threads; t++)
        data_scratch_close(loader->thread[t].scratch);
    for (size_t s = 0; loader->slot != nullptr && s < loader->slots; s++) {
        const size_t batch = (size_t)loader->request.batch;
        release(loader, loader->slot[s].bytes, batch * loader->image_bytes);
        release(loader, loader->slot[s].canonical, batch * loader->image_elements * sizeof(float));
        release(loader, loader->slot[s].labels, batch * sizeof(int32_t));
    }
    pthread_cond_destroy(&loader->ready);
    pthread_cond_destroy(&loader->work);
    pthread_mutex_destroy(&loader->mutex);
    region_release(&loader->memory);
    free(loader);
}

/* True if the threads have finished the batch that loader_next() returns next. The caller must hold the mutex. */
static bool next_is_loaded(const struct loader *loader)
{
    const struct slot *slot = &loader->slot[loader->given % loader->slots];
    return loader->begun > loader->given && slot->made >= slot->wanted;
}

/* Prepare that batch for the caller, unless loader_peek() has done so. */
static const struct batch *complete_next(struct loader *loader)
{
    struct slot *slot = &loader->slot[loader->given % loader->slots];
    if (loader->completed > loader->given)
        return &slot->batch;
    loader->completed = loader->given + 1;
    drop_bad_images(loader, slot);
    if (loader->repeats && slot->filled < slot->wanted)
        slot->filled = slot->wanted;
    slot->batch.divisor = divisor_of(&loader->request, loader->given);
    return &slot->batch;
}

const struct batch *loader_peek(struct loader *loader)
{
    pthread_mutex_lock(&loader->mutex);
    const bool is_ready = next_is_loaded(loader) && loader->slot[loader->given % loader->slots].status >= 0;
    pthread_mutex_unlock(&loader->mutex);
    return is_ready ? complete_next(loader) : nullptr;
}

enum status loader_next(struct loader *loader, const struct batch **batch)
{
    const uint64_t b = loader->given;
    struct slot *slot = &loader->slot[b % loader->slots];
    assert(b < loader->request.batches && b < loader->done + (uint64_t)loader->request.held);
    if (loader->request.threads == 0) {
        begin_slot(loader, slot, b);
        for (int i = slot->made; i < slot->wanted && slot->status >= 0; i++)
            keep_first_error(slot, make_image(loader, loader->thread[0].scratch, slot, b, i));
    } else {
        pthread_mutex_lock(&loader->mutex);
        while (!next_is_loaded(loader))
            pthread_cond_wait(&loader->ready, &loader->mutex);
        pthread_mutex_unlock(&loader->mutex);
    }
    if (slot->status >= 0)
        *batch = complete_next(loader);
    loader->given++;
    return slot->status < 0 ? fail(slot->status, "%s", slot->message) : STATUS_OK;
}

void loader_done(struct loader *loader)
{
    pthread_mutex_lock(&loader->mutex);
    assert(loader->done < loader->given);
    loader->done++;
    pthread_cond_broadcast(&loader->work);
    pthread_mutex_unlock(&loader->mutex);
}
