/* test_data.c - valid and damaged idx files, resizing, and the distribution of samples over workers. */
#include "nn/data/data.h"

#include <glob.h>
#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>
#include <zlib.h>

#include "base/file.h"
#include "tests/base/expect.h"
#include "tests/base/folder.h"
#include "tests/nn/support_batch.h"

/* ---- order ---- */

/* No sample repeats within an epoch, and less than one global batch is dropped. */
static void expect_cover(size_t samples, int workers, int batch, enum data_shard shard)
{
    struct data_order order = {.seed = 7, .samples = samples, .workers = workers, .batch = batch, .shard = shard};
    int32_t *labels = calloc(samples, sizeof *labels);
    unsigned char *seen = calloc(samples, 1);
    uint32_t *sorted = nullptr;
    cr_assert(labels != nullptr && seen != nullptr);
    for (size_t i = 0; i < samples; i++)
        labels[i] = (int32_t)(i * 7 % 10);
    EXPECT_OK(data_sort_by_label(labels, samples, 10, &sorted));
    order.by_label = sorted;
    size_t batches = data_order_batches(&order), covered = 0;
    for (size_t b = 0; b < batches; b++) {
        for (int rank = 0; rank < workers; rank++) {
            for (int i = 0; i < batch; i++) {
                size_t sample = data_order_sample(&order, 3, b, rank, i);
                cr_assert_lt(sample, samples);
                cr_assert_eq(seen[sample]++, 0, "%s, %d workers: image %zu twice in one epoch", data_shard_name(shard),
                             workers, sample);
                covered++;
            }
        }
    }
    cr_expect_eq(covered, batches * (size_t)workers * (size_t)batch);
    cr_expect_lt(samples - covered, (size_t)workers * (size_t)batch, "only an incomplete global batch is left out");
    free(labels);
    free(seen);
    free(sorted);
}

static const enum data_shard shards[] = {SHARD_GLOBAL, SHARD_FIXED, SHARD_LABEL};
enum { SHARDS = countof(shards) };

Test(order, workers_are_disjoint_and_cover_the_epoch)
{
    static const int workers[] = {1, 2, 3, 5, 8, 13};
    for (size_t w = 0; w < countof(workers); w++) {
        for (int s = 0; s < SHARDS; s++) {
            expect_cover(1000, workers[w], 1, shards[s]);
            expect_cover(1000, workers[w], 7, shards[s]);
            expect_cover(960, workers[w], 4, shards[s]);
            expect_cover(997, workers[w], 3, shards[s]);
        }
    }
}

/* With --tolerate, a restarted worker moves the origin although the worker count stays the same. */
Test(order, shares_continue_from_an_origin_in_mid_epoch)
{
    const struct data_order whole = {.seed = 1, .samples = 101, .workers = 3, .batch = 4, .shard = SHARD_FIXED};
    struct data_order moved = whole;
    moved.origin = (struct data_origin){.step = 3, .position = 36};
    for (uint64_t step = 3; step < 12; step++) {
        const struct data_cursor at = data_order_cursor(&moved, step);
        for (int i = 0; i < 12; i++)
            cr_assert_eq(data_order_sample(&moved, at.epoch, at.batch, i / 4, i % 4),
                         data_order_sample(&whole, step / 8, step % 8, i / 4, i % 4));
    }
}

Test(order, a_global_batch_is_the_same_however_it_is_split)
{
    struct data_order two = {.seed = 1, .samples = 500, .workers = 2, .batch = 8};
    struct data_order sixteen = {.seed = 1, .samples = 500, .workers = 16, .batch = 1};
    for (int i = 0; i < 16; i++)
        cr_expect_eq(data_order_sample(&two, 1, 5, i / 8, i % 8), data_order_sample(&sixteen, 1, 5, i, 0));
}

Test(order, differs_between_epochs_and_seeds_and_is_reproducible)
{
    for (int s = 0; s < SHARDS; s++) {
        uint32_t sorted[1000];
        for (uint32_t i = 0; i < 1000; i++)
            sorted[i] = 999 - i;
        struct data_order order = {
            .seed = 1, .samples = 1000, .workers = 1, .batch = 1, .shard = shards[s], .by_label = sorted};
        struct data_order other = order;
        other.seed = 2;
        int epochs = 0, seeds = 0;
        for (size_t b = 0; b < 1000; b++) {
            size_t sample = data_order_sample(&order, 0, b, 0, 0);
            cr_expect_eq(sample, data_order_sample(&order, 0, b, 0, 0));
            epochs += sample == data_order_sample(&order, 1, b, 0, 0);
            seeds += sample == data_order_sample(&other, 0, b, 0, 0);
        }
        cr_expect_lt(epochs, 20, "%d of 1000 images stay where they were", epochs);
        cr_expect_lt(seeds, 20);
    }
}

/* owner[i] becomes the worker that gets sample i in this epoch, or -1. */
static void owners(const struct data_order *order, uint64_t epoch, int *owner)
{
    for (size_t i = 0; i < order->samples; i++)
        owner[i] = -1;
    for (size_t b = 0; b < data_order_batches(order); b++)
        for (int rank = 0; rank < order->workers; rank++)
            for (int i = 0; i < order->batch; i++)
                owner[data_order_sample(order, epoch, b, rank, i)] = rank;
}

Test(order, samples_change_workers_only_with_global_sharding)
{
    enum { SAMPLES = 999, WORKERS = 3 };
    int first[SAMPLES], second[SAMPLES], moved[2] = {0, 0};
    for (int s = 0; s < 2; s++) {
        struct data_order order = {.seed = 1, .samples = SAMPLES, .workers = WORKERS, .batch = 9, .shard = shards[s]};
        owners(&order, 0, first);
        owners(&order, 1, second);
        for (int i = 0; i < SAMPLES; i++)
            moved[s] += first[i] != second[i];
    }
    cr_expect_eq(moved[1], 0, "fixed: every sample stays with its worker");
    cr_expect_gt(moved[0], SAMPLES / 2, "global: two of three move");
}

Test(order, shares_by_label_hold_few_classes)
{
    enum { SAMPLES = 1000, WORKERS = 5 };
    int32_t labels[SAMPLES];
    int owner[SAMPLES];
    uint32_t *sorted = nullptr;
    for (int i = 0; i < SAMPLES; i++)
        labels[i] = i * 3 % 10;
    EXPECT_OK(data_sort_by_label(labels, SAMPLES, 10, &sorted));
    struct data_order order = {
        .seed = 1, .samples = SAMPLES, .workers = WORKERS, .batch = 10, .shard = SHARD_LABEL, .by_label = sorted};
    owners(&order, 4, owner);
    for (int i = 0; i < SAMPLES; i++)
        cr_expect_eq(owner[i], labels[i] / 2, "100 images of each of 10 classes: two classes a worker");
    double skew;
    EXPECT_OK(data_order_skew(&order, labels, 10, &skew));
    cr_expect_float_eq(skew, 0.8, 1e-12);
    free(sorted);
}

enum { DEALT = 6007, CLASSES = 10 };
static int32_t dealt_labels[DEALT];

/* Class number CLASSES exists, but has no samples. */
static struct data_order deal(uint64_t seed, int workers, double alpha, uint32_t **dealt)
{
    struct data_order order = {
        .seed = seed, .samples = DEALT, .workers = workers, .batch = 1, .shard = SHARD_DIRICHLET};
    for (int i = 0; i < DEALT; i++)
        dealt_labels[i] = i * 3 % CLASSES;
    EXPECT_OK(data_deal_dirichlet(&order, dealt_labels, CLASSES + 1, alpha, dealt));
    order.by_label = *dealt;
    return order;
}

Test(order, dirichlet_deals_each_sample_once_and_alpha_sets_the_skew)
{
    static const double alpha[] = {0.001, 1, 10000}, least[] = {0.4, 0.15, 0}, most[] = {0.86, 0.4, 0.06};
    for (int workers = 1; workers <= 7; workers += 2)
        for (int a = 0; a < 3; a++) {
            uint32_t *dealt = nullptr;
            char seen[DEALT] = {};
            double skew;
            const struct data_order order = deal(3, workers, alpha[a], &dealt);
            for (size_t i = 0; i < DEALT; i++)
                seen[dealt[i]] = 1;
            cr_expect_null(memchr(seen, 0, DEALT));
            EXPECT_OK(data_order_skew(&order, dealt_labels, CLASSES + 1, &skew));
            cr_expect(workers == 1 ? skew == 0 : skew > least[a] && skew < most[a], "%d workers, alpha %g: %g", workers,
                      alpha[a], skew);
            free(dealt);
        }
}

/* Two samples from proportions q ~ Dirichlet(alpha) share a class with the probability (alpha + 1) / (K alpha + 1).
 * The test uses the first draws of each worker, before any class is used up. */
Test(order, dirichlet_has_the_second_moment_of_its_distribution)
{
    enum { WORKERS = 600, SEEDS = 10 };
    static const double alpha[] = {0.1, 1};
    for (int a = 0; a < 2; a++) {
        double same = 0;
        for (uint64_t seed = 0; seed < SEEDS; seed++) {
            uint32_t *dealt = nullptr;
            (void)deal(seed, WORKERS, alpha[a], &dealt);
            for (size_t w = 0, at = 0; w < WORKERS; at += DEALT / WORKERS + (size_t)(w++ < DEALT % WORKERS))
                same += dealt_labels[dealt[at + 1]] == dealt_labels[dealt[at + 4]];
            free(dealt);
        }
        cr_expect_float_eq(same / (WORKERS * SEEDS), (alpha[a] + 1) / (CLASSES * alpha[a] + 1), 0.025);
    }
}

/* A change of this order would make resumed runs see other images. */
Test(order, dirichlet_depends_only_on_the_seed)
{
    uint64_t hash[2] = {};
    for (uint64_t seed = 0; seed < 2; seed++) {
        uint32_t *dealt = nullptr;
        const struct data_order order = deal(seed, 5, 0.1, &dealt);
        for (size_t i = 0; i < 1000; i++)
            hash[seed] = hash[seed] * 31 + data_order_sample(&order, 2, i, (int)(i % 5), 0);
        free(dealt);
    }
    cr_expect_eq(hash[0], UINT64_C(0xfaf29465d967fed), "%llx", (unsigned long long)hash[0]);
    cr_expect_neq(hash[0], hash[1]);
}

Test(order, refuses_unknown_shards)
{
    enum data_shard shard;
    double alpha;
    EXPECT_FAIL(STATUS_USAGE, "dirichlet:ALPHA", data_shard_parse("dirichlet", &shard, &alpha));
    EXPECT_FAIL(STATUS_USAGE, "from 0.001", data_shard_parse("dirichlet:0", &shard, &alpha));
    EXPECT_FAIL(STATUS_USAGE, "from 0.001", data_shard_parse("dirichlet:nan", &shard, &alpha));
}

Test(order, substitutes_come_from_the_own_share_and_are_reproducible)
{
    enum { SAMPLES = 90, WORKERS = 3 };
    int owner[SAMPLES];
    struct data_order order = {.seed = 5, .samples = SAMPLES, .workers = WORKERS, .batch = 1, .shard = SHARD_FIXED};
    owners(&order, 0, owner);
    bool other = false;
    for (int attempt = 0; attempt < 50; attempt++) {
        size_t one = data_order_substitute(&order, 1, 2, 17, attempt);
        cr_expect_eq(owner[one], 2);
        cr_expect_eq(one, data_order_substitute(&order, 1, 2, 17, attempt));
        other = other || one != data_order_substitute(&order, 1, 2, 17, 0);
    }
    cr_expect(other, "each attempt must draw again, since a substitute may be bad too");
    order.shard = SHARD_GLOBAL;
    cr_expect_eq(data_order_substitute(&order, 1, 0, 17, 0), data_order_substitute(&order, 1, 2, 17, 0),
                 "alike on all workers");
}

Test(order, has_no_batch_when_the_set_is_smaller)
{
    struct data_order order = {.seed = 1, .samples = 15, .workers = 2, .batch = 8};
    cr_expect_eq(data_order_batches(&order), 0);
    order.samples = 16;
    cr_expect_eq(data_order_batches(&order), 1);
}

/* ---- a small data set ---- */

static void write_file(const char *name, const void *bytes, size_t length)
{
    EXPECT_OK(file_write_atomic(name, bytes, length));
}

static void write_gzip(const char *name, const void *bytes, unsigned length)
{
    gzFile file = gzopen(name, "wb");
    cr_assert_not_null(file);
    cr_assert_eq(gzwrite(file, bytes, length), (int)length);
    cr_assert_eq(gzclose(file), Z_OK);
}

/* Two images of 2x2 and their labels. */
static const unsigned char images[] = {0, 0, 8, 3, 0, 0, 0, 2, 0, 0, 0, 2, 0, 0, 0, 2, 0, 255, 51, 102, 255, 255, 0, 0};
static const unsigned char labels[] = {0, 0, 8, 1, 0, 0, 0, 2, 1, 0};

static void write_all(void)
{
    write_file("train-images-idx3-ubyte", images, sizeof images);
    write_file("train-labels-idx1-ubyte", labels, sizeof labels);
    write_gzip("t10k-images-idx3-ubyte.gz", images, sizeof images);
    write_gzip("t10k-labels-idx1-ubyte.gz", labels, sizeof labels);
}

static enum status open_at(const char *path, int size, struct data **data)
{
    struct data_request request = {.path = path, .image_size = size, .seed = 1};
    return data_open(&request, data);
}

static void test_batch(const struct data *data, size_t first, size_t stride, int count, float *pixels, int32_t *label)
{
    int good = count;
    EXPECT_OK(data_test_batch(data, first, stride, &good, pixels, label));
    cr_expect_eq(good, count);
}

static float normal(double grey)
{
    return (float)((grey / 255 - 0.2860) / 0.3530);
}

TestSuite(files, .init = enter_folder, .fini = leave_folder);

Test(files, plain_and_gzip_are_read)
{
    struct data *data = nullptr;
    write_all();
    EXPECT_OK(open_at(".", 2, &data));
    cr_assert_not_null(data);
    cr_expect_eq(data_train_count(data), 2);
    cr_expect_eq(data_test_count(data), 2);
    cr_expect_eq(data_classes(data), 2);

    float pixels[12];
    int32_t label = -1;
    test_batch(data, 0, 1, 1, pixels, &label);
    cr_expect_eq(label, 1);
    static const double greys[] = {0, 255, 51, 102};
    for (int i = 0; i < 12; i++)
        cr_expect_float_eq(pixels[i], normal(greys[i % 4]), 1e-6, "three equal channels, normalised");
    data_close(data);
}

static int32_t first_test_label(void)
{
    struct data *data = nullptr;
    float pixels[12];
    int32_t label = -1;
    EXPECT_OK(open_at(".", 2, &data));
    cr_assert_not_null(data);
    test_batch(data, 0, 1, 1, pixels, &label);
    cr_expect_float_eq(pixels[2], normal(51), 1e-6);
    data_close(data);
    return label;
}

Test(files, runs_share_inflated_files_until_these_change)
{
    static const unsigned char swapped[] = {0, 0, 8, 1, 0, 0, 0, 2, 0, 1};
    glob_t copies;
    struct stat about;
    write_all();
    cr_assert_eq(setenv("CHORALE_INFLATED", "shared", 1), 0);
    cr_expect_eq(first_test_label(), 1, "a missing folder does no harm");
    EXPECT_OK(folder_create("shared"));
    cr_expect_eq(first_test_label(), 1);

    cr_assert_eq(glob("shared/*", 0, nullptr, &copies), 0);
    cr_assert_eq(copies.gl_pathc, 2, "plain files get no copy");
    cr_assert_eq(stat(copies.gl_pathv[0], &about), 0);
    write_file(copies.gl_pathv[about.st_size == sizeof labels ? 0 : 1], swapped, sizeof swapped);
    globfree(&copies);
    cr_assert_eq(setenv("CHORALE_INPUT_LOG", "log", 1), 0);
    cr_expect_eq(first_test_label(), 0, "the copy is read");
    cr_assert_eq(unsetenv("CHORALE_INPUT_LOG"), 0);

    char *log = nullptr;
    size_t length = 0;
    bool names_original = false;
    EXPECT_OK(file_read("log", 1000, &log, &length));
    for (const char *entry = log; entry < log + length; entry += strlen(entry) + 1) {
        names_original |= strstr(entry, "t10k-labels-idx1-ubyte.gz") != nullptr;
        cr_expect_null(strstr(entry, "shared"));
    }
    cr_expect(names_original);
    free(log);

    write_gzip("new.gz", labels, sizeof labels);
    cr_assert_eq(rename("new.gz", "t10k-labels-idx1-ubyte.gz"), 0);
    cr_expect_eq(first_test_label(), 1, "another file gets another copy");
}

Test(files, images_are_resized_bilinearly_between_centres)
{
    struct data *data = nullptr;
    write_all();
    EXPECT_OK(open_at(".", 4, &data));
    cr_assert_not_null(data);
    float pixels[48];
    int32_t label = -1;
    test_batch(data, 0, 1, 1, pixels, &label);
    static const double right[] = {0, 0.25, 0.75, 1}; /* output centres -0.25 (clamped), 0.25, 0.75, 1.25 (clamped) */
    for (int y = 0; y < 4; y++) {
        for (int x = 0; x < 4; x++) {
            double upper = 0 + 255 * right[x], lower = 51 + (102 - 51) * right[x];
            cr_expect_float_eq(pixels[4 * y + x], normal(upper + (lower - upper) * right[y]), 1e-5);
        }
    }
    data_close(data);
}

Test(files, a_stride_walks_the_test_set)
{
    struct data *data = nullptr;
    write_all();
    EXPECT_OK(open_at(".", 2, &data));
    cr_assert_not_null(data);
    float pixels[24];
    int32_t label[2] = {-1, -1};
    test_batch(data, 1, 2, 1, pixels, label);
    cr_expect_eq(label[0], 0);
    cr_expect_float_eq(pixels[0], normal(255), 1e-6);
    test_batch(data, 0, 1, 2, pixels, label);
    cr_expect_eq(label[0], 1);
    cr_expect_eq(label[1], 0);
    data_close(data);
}

/* Opening must fail with the file name, the reason and advice. */
static void expect_bad(const char *file, const char *what)
{
    struct data *data = nullptr;
    EXPECT_FAIL(STATUS_FORMAT, what, open_at(".", 2, &data));
    cr_expect_null(data);
    cr_expect_not_null(strstr(status_message(), file), "%s: no %s in it", status_message(), file);
    cr_expect_not_null(strstr(status_message(), "copy the file again, or choose another set with --data="));
    cr_expect_null(strstr(status_message(), "data fetch"), "only the default set can be fetched");
}

Test(files, reports_a_missing_file_with_advice)
{
    struct data *data = nullptr;
    write_all();
    cr_assert_eq(unlink("train-labels-idx1-ubyte"), 0);
    EXPECT_FAIL(STATUS_IO, "train-labels-idx1-ubyte", open_at(".", 2, &data));
    cr_expect_not_null(strstr(status_message(), "--data="));
    EXPECT_FAIL(STATUS_IO, "no such file or folder", open_at("nothing", 2, &data));
}

Test(files, a_truncated_file_is_refused)
{
    write_all();
    write_file("train-images-idx3-ubyte", images, sizeof images - 1);
    expect_bad("train-images-idx3-ubyte", "truncated: 23 of 24 bytes");
    write_file("train-images-idx3-ubyte", images, 7);
    expect_bad("train-images-idx3-ubyte", "header");
    write_file("train-images-idx3-ubyte", images, 0);
    expect_bad("train-images-idx3-ubyte", "header");
}

/* Reading a pipe would wait for a writer, a device would never end. */
Test(files, pipes_devices_and_folders_are_refused_at_once)
{
    write_all();
    cr_assert_eq(unlink("train-images-idx3-ubyte"), 0);
    cr_assert_eq(mkfifo("train-images-idx3-ubyte", 0600), 0);
    expect_bad("train-images-idx3-ubyte", "not a regular file");
    cr_assert_eq(unlink("train-images-idx3-ubyte"), 0);
    cr_assert_eq(symlink("/dev/zero", "train-images-idx3-ubyte"), 0);
    expect_bad("train-images-idx3-ubyte", "not a regular file");
    cr_assert_eq(unlink("train-images-idx3-ubyte"), 0);
    cr_assert_eq(mkdir("train-images-idx3-ubyte", 0700), 0);
    expect_bad("train-images-idx3-ubyte", "not a regular file");
}

Test(files, a_truncated_gzip_file_is_refused)
{
    char *bytes = nullptr;
    size_t length = 0;
    write_all();
    EXPECT_OK(file_read("t10k-labels-idx1-ubyte.gz", 1000, &bytes, &length));
    write_file("t10k-labels-idx1-ubyte.gz", bytes, length - 6);
    expect_bad("t10k-labels-idx1-ubyte.gz", "");
    free(bytes);
}

Test(files, a_wrong_magic_number_is_refused)
{
    write_all();
    write_file("train-images-idx3-ubyte", labels, sizeof labels);
    expect_bad("train-images-idx3-ubyte", "shorter than the header");
    write_all();
    write_file("train-labels-idx1-ubyte", images, sizeof images);
    expect_bad("train-labels-idx1-ubyte", "magic number");
}

Test(files, too_many_bytes_or_labels_are_refused)
{
    unsigned char longer[sizeof images + 1] = {};
    static const unsigned char one[] = {0, 0, 8, 1, 0, 0, 0, 1, 1};
    write_all();
    memcpy(longer, images, sizeof images);
    write_file("train-images-idx3-ubyte", longer, sizeof longer);
    expect_bad("train-images-idx3-ubyte", "25 bytes, but its header implies 24");
    write_all();
    write_file("train-labels-idx1-ubyte", one, sizeof one);
    expect_bad("train-labels-idx1-ubyte", "1 labels for 2 images");
}

Test(files, absurd_sizes_are_refused)
{
    unsigned char absurd[sizeof images];
    write_all();
    memcpy(absurd, images, sizeof images);
    memset(absurd + 8, 0xff, 8); /* 2^32-1 pixels each way */
    write_file("train-images-idx3-ubyte", absurd, sizeof absurd);
    expect_bad("train-images-idx3-ubyte", "1024");
    memcpy(absurd, images, sizeof images);
    memset(absurd + 4, 0, 4);
    write_file("train-images-idx3-ubyte", absurd, sizeof absurd);
    expect_bad("train-images-idx3-ubyte", "empty");
}

Test(files, test_labels_unknown_to_training_are_refused)
{
    static const unsigned char strange[] = {0, 0, 8, 1, 0, 0, 0, 2, 1, 2};
    struct data *data = nullptr;
    write_all();
    write_gzip("t10k-labels-idx1-ubyte.gz", strange, sizeof strange);
    EXPECT_FAIL(STATUS_FORMAT, "label 2 of image 1 of t10k-images-idx3-ubyte: the training set has only labels 0 to 1",
                open_at(".", 2, &data));
}

/* One image for each label. */
static void write_labelled(const unsigned char *label, unsigned char count)
{
    static const char *const parts[] = {"train", "t10k"};
    for (int k = 0; k < 2; k++) {
        unsigned char pixels[16 + 255] = {0, 0, 8, 3, 0, 0, 0, count, 0, 0, 0, 1, 0, 0, 0, 1},
                                  head[8 + 255] = {0, 0, 8, 1};
        char name[32];
        head[7] = count;
        memcpy(head + 8, label, count);
        (void)snprintf(name, sizeof name, "%s-images-idx3-ubyte", parts[k]);
        write_file(name, pixels, 16U + count);
        (void)snprintf(name, sizeof name, "%s-labels-idx1-ubyte", parts[k]);
        write_file(name, head, 8U + count);
    }
}

static const char *notes_of(const struct data *data)
{
    struct data_facts facts;
    data_facts(data, &facts);
    return facts.notes;
}

/* Typical mistakes: -1 stored in a byte, and a digit typed twice. */
Test(files, a_label_far_above_all_others_is_refused)
{
    static const unsigned char wrong[] = {255, 99};
    struct data *data = nullptr;
    for (int k = 0; k < 2; k++) {
        const unsigned char label[] = {0, 1, 2, wrong[k], 3, 2};
        char expected[64];
        write_labelled(label, sizeof label);
        (void)snprintf(expected, sizeof expected, "label %d of image 3 of train-images-idx3-ubyte: most classes",
                       wrong[k]);
        EXPECT_FAIL(STATUS_FORMAT, expected, open_at(".", 2, &data));
    }
}

Test(files, classes_without_images_are_noted)
{
    static const unsigned char from_one[] = {1, 2, 3, 4}, gaps[] = {1, 3, 5, 7, 8, 9, 9};
    struct data *data = nullptr;
    write_labelled(from_one, sizeof from_one);
    EXPECT_OK(open_at(".", 2, &data));
    cr_expect_eq(data_classes(data), 5);
    cr_expect_not_null(strstr(notes_of(data), "1 of 5 classes without a training image: 0"), "%s", notes_of(data));
    data_close(data);
    write_labelled(gaps, sizeof gaps);
    EXPECT_OK(open_at(".", 2, &data));
    cr_expect_not_null(strstr(notes_of(data), "4 of 10 classes without a training image: 0, 2, 4, ..."), "%s",
                       notes_of(data));
    data_close(data);
}

/* The user ran gunzip -k and corrected the labels. */
Test(files, an_unpacked_file_is_read_not_the_packed_one)
{
    static const unsigned char old[] = {0, 0, 8, 1, 0, 0, 0, 2, 0, 0}, corrected[] = {0, 1};
    struct data *data = nullptr;
    write_labelled(corrected, sizeof corrected);
    write_gzip("train-labels-idx1-ubyte.gz", old, sizeof old);
    EXPECT_OK(open_at(".", 2, &data));
    cr_expect_eq(data_label(data, false, 1), 1);
    cr_expect_not_null(strstr(notes_of(data), "train-labels-idx1-ubyte is read, not the .gz"), "%s", notes_of(data));
    data_close(data);
}

/* ---- Fashion-MNIST ---- */

Test(fashion_mnist, has_the_known_counts_statistics_and_labels)
{
    struct data *data = nullptr;
    if (!file_exists(DATA_FOLDER "/train-images-idx3-ubyte.gz"))
        cr_skip_test("Debian's dataset-fashion-mnist is not installed");
    EXPECT_OK(open_at(nullptr, 28, &data));
    cr_assert_not_null(data);
    cr_expect_eq(data_train_count(data), 60000);
    cr_expect_eq(data_test_count(data), 10000);
    cr_expect_eq(data_classes(data), 10);

    enum { COUNT = 1000, PIXELS = 3 * 28 * 28 };
    float *pixels = calloc((size_t)COUNT * PIXELS, sizeof *pixels);
    int32_t label[COUNT];
    cr_assert_not_null(pixels);
    test_batch(data, 0, 10, COUNT, pixels, label);
    double sum = 0, squares = 0;
    for (size_t i = 0; i < (size_t)COUNT * PIXELS; i++) {
        sum += pixels[i];
        squares += (double)pixels[i] * pixels[i];
    }
    double mean = sum / ((double)COUNT * PIXELS);
    cr_expect_float_eq(mean, 0, 0.05, "mean %f", mean);
    cr_expect_float_eq(sqrt(squares / ((double)COUNT * PIXELS) - mean * mean), 1, 0.05);

    static const int32_t first[] = {9, 2, 1, 1, 6}; /* the published first test labels */
    test_batch(data, 0, 1, 5, pixels, label);
    for (int i = 0; i < 5; i++)
        cr_expect_eq(label[i], first[i]);
    free(pixels);
    data_close(data);
}

/* ---- epoch lengths, and changing the worker count ---- */

/* Floating-point error must not round a whole number of steps up. */
Test(data, rounding_adds_no_step)
{
    cr_expect_gt(0.07 * 100, 7);
    cr_expect_eq(data_order_steps(0.07, 100), 7);
    cr_expect_eq(data_order_steps(0.1, 10), 1);
    cr_expect_eq(data_order_steps(0.1, 3), 1, "a part of a step");
    cr_expect_eq(data_order_steps(1e-6, 3), 1);
    cr_expect_eq(data_order_steps(90, 1281167), 115305030);
    cr_expect_eq(data_order_steps(2.0001, 10000), 20001);
    for (uint64_t batches = 1; batches < 700; batches++)
        for (uint64_t step = 0; step <= 3 * batches; step++)
            cr_assert_eq(data_order_steps((double)step / (double)batches, (double)batches), step);
}

/* After a change of worker count, the epoch continues without repeating or skipping samples. */
Test(data, continues_an_epoch_with_another_worker_count)
{
    struct data_order two = {.seed = 3, .samples = 100, .workers = 2, .batch = 8};
    for (uint64_t step = 0; step < 13; step++) {
        const struct data_cursor at = data_order_cursor(&two, step);
        struct data_order five = {.seed = 3,
                                  .samples = 100,
                                  .workers = 5,
                                  .batch = 4,
                                  .origin = {.step = step, .epoch = at.epoch, .position = at.position}};
        unsigned char seen[100] = {};
        for (uint64_t s = step - at.batch; s < step; s++)
            for (int i = 0; i < 16; i++)
                seen[data_order_sample(&two, at.epoch, (size_t)(s - (step - at.batch)), i / 8, i % 8)]++;
        uint64_t now = step;
        for (; data_order_cursor(&five, now).epoch == at.epoch; now++)
            for (int i = 0; i < 20; i++)
                seen[data_order_sample(&five, at.epoch, data_order_cursor(&five, now).batch, i / 4, i % 4)]++;
        size_t given = 0;
        for (size_t i = 0; i < 100; i++) {
            cr_expect_leq(seen[i], 1, "step %llu: image %zu twice", (unsigned long long)step, i);
            given += seen[i];
        }
        cr_expect_gt(given, 80, "less than a batch is left out");
        cr_expect_eq(now - step, (100 - at.position) / 20);
        cr_expect_eq(data_order_end(&five, (double)at.epoch + 1), now);
        cr_expect_eq(data_order_end(&five, (double)at.epoch + 2.5), now + 8, "1.5 epochs of 5 steps round up to 8");
        cr_expect_eq(data_order_end(&five, (double)at.epoch), step);
        cr_expect_eq(data_order_rest(&five), 0);
        cr_expect_eq(data_order_cursor(&five, now).epoch, at.epoch + 1);
        cr_expect_eq(data_order_cursor(&five, now).position, 0);
        cr_expect_eq(data_order_cursor(&five, now + 5).epoch, at.epoch + 2);
        cr_expect_float_eq(data_order_epochs(&five, now), (double)at.epoch + 1, 1e-12);
    }
}
