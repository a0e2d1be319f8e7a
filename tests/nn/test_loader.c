/* test_loader.c - the loader returns the right images in order, stored or canonical, and never overwrites a held
 * batch. */
#include "nn/data/loader.h"

#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/file.h"
#include "tests/base/expect.h"
#include "tests/nn/support_batch.h"

enum { TRAIN = 41, TEST = 13, HEIGHT = 5, WIDTH = 7, PIXELS = HEIGHT * WIDTH, SIZE = 9, STEPS = 25, BATCH = 3 };

static char folder[] = "/tmp/chorale-loader-XXXXXX";
static unsigned char train_images[16 + TRAIN * PIXELS], train_labels[8 + TRAIN];
static unsigned char test_images[16 + TEST * PIXELS], test_labels[8 + TEST];

static void write_file(const char *name, unsigned char *file, unsigned char kind, int count, int header, size_t bytes)
{
    char path[64];
    const unsigned char start[16] = {0, 0, 8, kind, 0, 0, 0, (unsigned char)count, 0, 0, 0, HEIGHT, 0, 0, 0, WIDTH};
    memcpy(file, start, (size_t)header);
    for (size_t i = (size_t)header; i < bytes; i++)
        file[i] = kind == 3 ? (unsigned char)(i * i * 7 + i * 31) : (unsigned char)(i * 3 % 10);
    (void)snprintf(path, sizeof path, "%s/%s", folder, name);
    EXPECT_OK(file_write_atomic(path, file, bytes));
}

static struct data *open_data(void)
{
    struct data *data = nullptr;
    cr_assert_not_null(mkdtemp(folder));
    write_file("train-images-idx3-ubyte", train_images, 3, TRAIN, 16, sizeof train_images);
    write_file("train-labels-idx1-ubyte", train_labels, 1, TRAIN, 8, sizeof train_labels);
    write_file("t10k-images-idx3-ubyte", test_images, 3, TEST, 16, sizeof test_images);
    write_file("t10k-labels-idx1-ubyte", test_labels, 1, TEST, 8, sizeof test_labels);
    EXPECT_OK(data_open(&(struct data_request){.path = folder, .image_size = SIZE}, &data));
    cr_assert_not_null(data);
    return data;
}

static void close_data(struct data *data)
{
    char command[80];
    (void)snprintf(command, sizeof command, "rm -r '%s'", folder);
    data_close(data);
    cr_expect_eq(system(command), 0);
}

/* ---- fake pinned memory ---- */

static int pinned;

static enum status host_alloc(struct device *, size_t bytes, void **memory)
{
    *memory = calloc(1, bytes);
    pinned++;
    return STATUS_OK;
}

static void host_free(struct device *, void *memory)
{
    pinned -= memory != nullptr;
    free(memory);
}

static const struct device_ops ops = {.host_alloc = host_alloc, .host_free = host_free};
static struct device device = {.ops = &ops};

/* ---- batch contents ---- */

/* The two input pixels and the weight for output `at`, when `in` pixels are resized to SIZE. */
static void centre(int in, int at, int *low, int *high, double *weight)
{
    double source = ((double)at + 0.5) * in / SIZE - 0.5;
    source = source < 0 ? 0 : source;
    *low = (int)source < in - 1 ? (int)source : in - 1;
    *high = *low + 1 < in ? *low + 1 : *low;
    *weight = source - *low;
}

static double resized(const struct stored_images *stored, const unsigned char *image, int channel, int y, int x)
{
    int north, south, west, east;
    double down, right;
    centre(stored->height, y, &north, &south, &down);
    centre(stored->width, x, &west, &east, &right);
    const int width = stored->width;
    const double upper = (1 - right) * image[north * width + west] + right * image[north * width + east];
    const double lower = (1 - right) * image[south * width + west] + right * image[south * width + east];
    return (((1 - down) * upper + down * lower) / 255 - (double)stored->mean[channel]) /
           (double)stored->deviation[channel];
}

/* Stored image i must equal image `index` of the file. Resizing it must give `canonical`. */
static void expect_image(const struct batch *batch, int i, const unsigned char *images, const unsigned char *labels,
                         size_t index, const float *canonical)
{
    const struct stored_images *stored = batch->stored;
    const unsigned char *image = stored->bytes + (size_t)i * PIXELS;
    cr_assert(stored->height == HEIGHT && stored->width == WIDTH && stored->channels == 1);
    cr_expect_arr_eq(image, images + 16 + index * PIXELS, PIXELS);
    cr_expect_eq(batch->labels[i], labels[8 + index]);
    const struct image_box *box = &stored->box[i];
    cr_expect(box->left == 0 && box->top == 0 && box->width == WIDTH && box->height == HEIGHT && !box->flip);
    for (int k = 0; k < 3 * SIZE * SIZE; k++) {
        const double value = resized(stored, image, k / (SIZE * SIZE), k / SIZE % SIZE, k % SIZE);
        cr_expect_float_eq((double)canonical[k], value, 1e-5, "element %d: %g, not %g", k, (double)canonical[k], value);
    }
}

/* Open two loaders for the same batches, one stored and one canonical. */
static void open_both(struct loader_request *request, struct loader **stored, struct loader **canonical)
{
    request->held = request->ahead = 1;
    request->batch = BATCH;
    EXPECT_OK(loader_open(request, canonical));
    request->stored = true;
    request->device = &device;
    EXPECT_OK(loader_open(request, stored));
    cr_assert(*stored != nullptr && *canonical != nullptr);
}

static void next_of_both(struct loader *stored, struct loader *canonical, const struct batch **bytes,
                         const struct batch **floats)
{
    EXPECT_OK(loader_next(stored, bytes));
    EXPECT_OK(loader_next(canonical, floats));
    cr_expect_null((*bytes)->canonical);
    cr_expect_null((*floats)->stored);
    cr_expect_eq((*bytes)->count, (*floats)->count);
    for (int i = 0; i < (*bytes)->count; i++)
        cr_expect_eq((*bytes)->labels[i], (*floats)->labels[i]);
}

static void close_both(struct loader *stored, struct loader *canonical)
{
    loader_close(stored);
    loader_close(canonical);
    cr_expect_eq(pinned, 0);
}

Test(stored, training_images_match_the_files_and_the_canonical_images)
{
    struct data *data = open_data();
    const struct data_order order = {.seed = 5, .samples = TRAIN, .workers = 2, .batch = BATCH};
    struct loader_request request = {.data = data, .batches = 8, .order = &order, .rank = 1}; /* an epoch has 6 */
    struct loader *stored = nullptr, *canonical = nullptr;
    const struct batch *bytes = nullptr, *floats = nullptr;
    open_both(&request, &stored, &canonical);
    for (uint64_t step = 0; step < 8; step++) {
        next_of_both(stored, canonical, &bytes, &floats);
        cr_expect_eq(bytes->count, BATCH);
        for (int i = 0; i < BATCH; i++)
            expect_image(bytes, i, train_images, train_labels,
                         data_order_sample(&order, step / 6, (size_t)(step % 6), 1, i),
                         floats->canonical + (size_t)i * 3 * SIZE * SIZE);
        loader_done(stored);
        loader_done(canonical);
    }
    close_both(stored, canonical);
    close_data(data);
}

Test(stored, test_batches_follow_the_stride)
{
    struct data *data = open_data();
    struct loader_request request = {.data = data, .batches = 2, .first = 1, .stride = 3}; /* the set has 5 batches */
    struct loader *stored = nullptr, *canonical = nullptr;
    const struct batch *bytes = nullptr, *floats = nullptr;
    open_both(&request, &stored, &canonical);
    for (size_t b = 0; b < 2; b++) {
        next_of_both(stored, canonical, &bytes, &floats);
        cr_expect_eq(bytes->count, b == 0 ? 3 : 1, "the last one is not full");
        for (int i = 0; i < bytes->count; i++)
            expect_image(bytes, i, test_images, test_labels, (1 + 3 * b) * BATCH + (size_t)i,
                         floats->canonical + (size_t)i * 3 * SIZE * SIZE);
        loader_done(stored);
        loader_done(canonical);
    }
    close_both(stored, canonical);
    close_data(data);
}

/* ---- a run ---- */

static const struct data_order order = {.seed = 2, .samples = TRAIN, .workers = 3, .batch = BATCH};

static void expect_step(const struct data *data, const struct batch *batch, uint64_t step)
{
    float images[BATCH * 3 * SIZE * SIZE];
    int32_t labels[BATCH];
    EXPECT_OK(data_train_batch(data, &order, step, 2, images, labels));
    cr_assert_eq(batch->count, BATCH);
    cr_expect_arr_eq(batch->canonical, images, sizeof images, "step %d", (int)step);
    cr_expect_arr_eq(batch->labels, labels, sizeof labels, "step %d", (int)step);
}

static struct loader *open_loader(const struct data *data, int threads)
{
    struct loader *loader = nullptr;
    const struct loader_request request = {.data = data,
                                           .batch = BATCH,
                                           .batches = STEPS,
                                           .order = &order,
                                           .rank = 2,
                                           .threads = threads,
                                           .ahead = 1 + threads % 2,
                                           .held = 2,
                                           .device = &device};
    EXPECT_OK(loader_open(&request, &loader));
    cr_assert_not_null(loader);
    return loader;
}

static const struct batch *next(struct loader *loader)
{
    const struct batch *batch = nullptr;
    EXPECT_OK(loader_next(loader, &batch));
    cr_assert_not_null(batch);
    return batch;
}

static const int thread_counts[] = {0, 1, 2, 5};
enum { THREAD_COUNTS = countof(thread_counts) };

Test(loader, gives_the_same_batches_in_order_with_any_number_of_threads)
{
    struct data *data = open_data();
    for (int t = 0; t < THREAD_COUNTS; t++) {
        struct loader *loader = open_loader(data, thread_counts[t]);
        for (uint64_t step = 0; step < STEPS; step++) {
            expect_step(data, next(loader), step);
            loader_done(loader);
        }
        loader_close(loader);
    }
    close_data(data);
}

Test(loader, a_peek_shows_the_next_batch_and_does_not_take_it)
{
    struct data *data = open_data();
    for (int t = 0; t < THREAD_COUNTS; t++) {
        struct loader *loader = open_loader(data, thread_counts[t]);
        for (uint64_t step = 0; step < STEPS; step++) {
            const struct batch *peeked = loader_peek(loader);
            for (; peeked == nullptr && thread_counts[t] > 0; peeked = loader_peek(loader))
                clock_sleep_ns(100000);
            if (peeked != nullptr)
                expect_step(data, peeked, step);
            const struct batch *batch = next(loader);
            cr_expect_eq(peeked, thread_counts[t] > 0 ? batch : nullptr);
            expect_step(data, batch, step);
            loader_done(loader);
        }
        cr_expect_null(loader_peek(loader));
        loader_close(loader);
    }
    close_data(data);
}

Test(loader, synthetic_batches_are_equal_for_any_threads_and_first_step)
{
    struct data *data = nullptr;
    struct loader *one = nullptr, *other = nullptr;
    const struct batch *a = nullptr, *b = nullptr;
    EXPECT_OK(data_open(&(struct data_request){.path = "synthetic", .image_size = SIZE}, &data));
    const struct data_order drawn = {.seed = 5, .samples = 100, .workers = 2, .batch = BATCH};
    struct loader_request request = {
        .data = data, .batch = BATCH, .batches = STEPS, .order = &drawn, .rank = 1, .stored = true, .held = 1};
    EXPECT_OK(loader_open(&request, &one));
    request.threads = request.ahead = 3;
    request.held = 2;
    request.first = 4;
    EXPECT_OK(loader_open(&request, &other));
    for (int step = 0; step < STEPS; step++) {
        EXPECT_OK(loader_next(one, &a));
        EXPECT_OK(loader_next(other, &b));
        cr_expect_arr_eq(a->stored->bytes, b->stored->bytes,
                         (size_t)BATCH * (size_t)a->stored->height * (size_t)a->stored->width *
                             (size_t)a->stored->channels);
        cr_expect_arr_eq(a->labels, b->labels, BATCH * sizeof a->labels[0]);
        loader_done(one);
        loader_done(other);
    }
    loader_close(one);
    loader_close(other);
    data_close(data);
}

Test(loader, synthetic_data_is_sharded_by_label)
{
    enum { SAMPLES = 100, WORKERS = 7, MANY = 20 }; /* the batch is larger than a share */
    struct data *data = nullptr;
    struct data_facts facts;
    uint32_t *sorted = nullptr;
    EXPECT_OK(data_open(&(struct data_request){.path = "synthetic", .image_size = SIZE}, &data));
    data_facts(data, &facts);
    EXPECT_OK(data_sort_by_label(facts.labels, SAMPLES, data_classes(data), &sorted));
    const struct data_order few = {
        .seed = 5, .samples = SAMPLES, .workers = WORKERS, .batch = MANY, .shard = SHARD_LABEL, .by_label = sorted};
    for (int rank = 0; rank < WORKERS; rank++) {
        const size_t begin = (size_t)rank * 14 + (size_t)(rank < 2 ? rank : 2), end = begin + (rank < 2 ? 15 : 14);
        struct loader *loader = nullptr;
        const struct loader_request request = {
            .data = data, .batch = MANY, .batches = 1, .order = &few, .rank = rank, .stored = true, .held = 1};
        EXPECT_OK(loader_open(&request, &loader));
        const struct batch *batch = next(loader);
        for (int i = 0; i < MANY; i++) {
            cr_expect_geq(batch->labels[i], facts.labels[sorted[begin]], "rank %d, image %d", rank, i);
            cr_expect_leq(batch->labels[i], facts.labels[sorted[end - 1]], "rank %d, image %d", rank, i);
        }
        loader_done(loader);
        loader_close(loader);
    }
    free(sorted);
    data_close(data);
}

Test(loader, never_overwrites_held_batches)
{
    struct data *data = open_data();
    for (int t = 0; t < THREAD_COUNTS; t++) {
        struct loader *loader = open_loader(data, thread_counts[t]);
        const struct batch *before = next(loader);
        for (uint64_t step = 1; step < STEPS; step++) {
            const struct batch *batch = next(loader);
            clock_sleep_ns(step % 4 == 0 ? 2000000 : 0); /* gives a faulty loader time to overwrite it */
            expect_step(data, before, step - 1);
            expect_step(data, batch, step);
            loader_done(loader);
            before = batch;
        }
        expect_step(data, before, STEPS - 1);
        loader_close(loader);
        cr_expect_eq(pinned, 0);
    }
    close_data(data);
}

Test(loader, may_end_at_any_step)
{
    struct data *data = open_data();
    for (uint64_t last = 0; last < 5; last++) {
        struct loader *loader = open_loader(data, 3);
        for (uint64_t step = 0; step < last; step++) {
            expect_step(data, next(loader), step);
            if (step > 0)
                loader_done(loader);
        }
        loader_close(loader);
        cr_expect_eq(pinned, 0);
    }
    loader_close(nullptr);
    close_data(data);
}
