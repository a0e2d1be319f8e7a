/* test_buckets.c - how the trainer's tensors are grouped into buckets. */
#include <stdlib.h>

#include "algos/plan/bucket.h"
#include "nn/models/model.h"
#include "tests/base/expect.h"

static void expect_buckets(size_t bytes, size_t count, const struct bucket *wanted)
{
    struct bucket *buckets = nullptr;
    size_t made = 0;
    EXPECT_OK(buckets_cut((const size_t[]){10, 1, 5, 4, 20}, 5, bytes, 1, &buckets, &made));
    cr_assert_not_null(buckets);
    cr_assert_eq(made, count, "%zu buckets of %zu bytes", made, bytes);
    for (size_t b = 0; b < count; b++) {
        cr_expect_eq(buckets[b].offset, wanted[b].offset);
        cr_expect_eq(buckets[b].count, wanted[b].count);
    }
    free(buckets);
}

Test(buckets, are_whole_tensors_from_the_end)
{
    expect_buckets(BUCKET_WHOLE, 1, (const struct bucket[]){{0, 40, 0}});
    expect_buckets(BUCKET_TENSOR, 5,
                   (const struct bucket[]){{20, 20, 0}, {16, 4, 0}, {11, 5, 0}, {10, 1, 0}, {0, 10, 0}});
    expect_buckets(1, 5, (const struct bucket[]){{20, 20, 0}, {16, 4, 0}, {11, 5, 0}, {10, 1, 0}, {0, 10, 0}});
    expect_buckets(
        40, 3,
        (const struct bucket[]){{20, 20, 0}, {10, 10, 0}, {0, 10, 0}}); /* 10 elements; 20 is a bucket of its own */
    expect_buckets(96, 2, (const struct bucket[]){{16, 24, 0}, {0, 16, 0}});
    expect_buckets(1 << 20, 1, (const struct bucket[]){{0, 40, 0}});
}

Test(buckets, the_first_is_smaller)
{
    enum { MEBI = (1 << 20) / sizeof(float) };
    size_t tensors_of_512_kib[9];
    for (size_t t = 0; t < 9; t++)
        tensors_of_512_kib[t] = MEBI / 2;
    static const size_t bytes[] = {BUCKET_FIRST, 3 << 19, 2 << 20, BUCKET_WHOLE};
    static const size_t first[] = {2, 2, 2, 9}, second[] = {2, 3, 4, 0};
    for (size_t k = 0; k < 4; k++) {
        struct bucket *buckets = nullptr;
        size_t made = 0;
        EXPECT_OK(buckets_cut(tensors_of_512_kib, 9, bytes[k], 1, &buckets, &made));
        cr_assert_not_null(buckets);
        cr_expect_eq(buckets[0].count, first[k] * MEBI / 2);
        cr_expect(second[k] == 0 ? made == 1 : buckets[1].count == second[k] * MEBI / 2);
        free(buckets);
    }
}

Test(buckets, tiny_ones_join_the_next_of_their_fragment)
{
    enum { LIMIT = 640 * sizeof(float) }; /* below 10 elements, a bucket is tiny */
    struct bucket buckets[] = {{1297, 4, 0}, {1292, 5, 0}, {652, 640, 0}, {649, 3, 0},
                               {639, 10, 1}, {2, 637, 1},  {0, 2, 1}};
    const struct bucket wanted[] = {{652, 649, 0}, {649, 3, 0}, {639, 10, 1}, {2, 637, 1}, {0, 2, 1}};
    size_t count = 7;
    buckets_join_tiny(buckets, &count, BUCKET_TENSOR);
    buckets_join_tiny(buckets, &count, BUCKET_WHOLE);
    cr_assert_eq(count, 7);
    buckets_join_tiny(buckets, &count, LIMIT);
    cr_assert_eq(count, 5);
    for (size_t b = 0; b < count; b++) {
        cr_expect_eq(buckets[b].offset, wanted[b].offset);
        cr_expect_eq(buckets[b].count, wanted[b].count);
        cr_expect_eq(buckets[b].fragment, wanted[b].fragment);
    }
}

Test(buckets, of_resnet50_on_a_gpu_are_five_large_ones)
{
    struct model *model;
    struct bucket *buckets = nullptr;
    size_t size[161], count = 0, end = 25557032;
    cr_assert_eq(model_create("resnet50", 1000, 224, &model), STATUS_OK);
    cr_assert_eq(model->tensors, 161);
    for (int t = 0; t < model->tensors; t++)
        size[t] = model->tensor[t].count;
    cr_assert_eq(buckets_cut(size, 161, bucket_default(OVERLAP_BUCKET, true), 1, &buckets, &count), STATUS_OK);
    buckets_join_tiny(buckets, &count, bucket_default(OVERLAP_BUCKET, true));
    cr_expect_eq(count, 5, "as in DistributedDataParallel");
    for (size_t b = 0; b < count; end = buckets[b++].offset) {
        cr_expect_eq(buckets[b].offset + buckets[b].count, end);
        cr_expect_geq(buckets[b].count * sizeof(float), 1 << 20);
    }
    cr_expect_eq(end, 0);
    free(buckets);
    model_destroy(model);
}
