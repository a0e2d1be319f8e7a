/* test_overlap.c - the order of buckets, and the number of collectives in flight, under forward overlap. */
#include "algos/plan/bucket.h"
#include "algos/spec.h"
#include "base/rng.h"
#include "tests/base/expect.h"

enum { MOST = 40, LARGEST = 1000 };

Test(overlap, every_third_of_equal_buckets_is_postponed)
{
    const size_t expected[] = {0, 2, 3, 5, 6, 8, 7, 4, 1};
    struct bucket bucket[9];
    size_t order[9];
    for (size_t b = 0; b < 9; b++)
        bucket[b] = (struct bucket){.offset = 600 * (8 - b), .count = 600};
    overlap_order(bucket, 9, order);
    cr_expect_arr_eq(order, expected, sizeof order);
}

Test(overlap, each_bucket_comes_once_and_stays_in_its_fragment)
{
    for (uint64_t seed = 0; seed < 500; seed++) {
        const size_t buckets = 1 + rng_below(seed, 0, MOST);
        struct bucket bucket[MOST];
        size_t order[MOST];
        bool seen[MOST] = {false};
        uint32_t fragment = 0;
        for (size_t b = 0; b < buckets; b++) {
            bucket[b] = (struct bucket){.count = rng_below(seed, 2 * b + 1, LARGEST), .fragment = fragment};
            fragment += rng_below(seed, 2 * b + 2, 8) == 0;
        }
        overlap_order(bucket, buckets, order);
        for (size_t place = 0; place < buckets; place++) {
            cr_assert(order[place] < buckets && !seen[order[place]], "seed %d", (int)seed);
            cr_assert_eq(bucket[order[place]].fragment, bucket[place].fragment, "seed %d", (int)seed);
            seen[order[place]] = true;
        }
    }
}

static unsigned in_flight_of(const char *algorithm, const char *nodes, size_t count)
{
    struct spec spec;
    struct layout layout;
    struct shape *shape;
    unsigned most = 0;
    EXPECT_OK(spec_parse(algorithm, &spec));
    EXPECT_OK(layout_parse(nodes, 0, &layout));
    EXPECT_OK(spec_shape(&spec, &layout, 0, 1 << 20, &shape));
    EXPECT_OK(overlap_in_flight(shape, &layout, nullptr, count, &most));
    shape_destroy(shape);
    layout_release(&layout);
    spec_release(&spec);
    return most;
}

static unsigned in_flight(const char *algorithm, const char *nodes)
{
    return in_flight_of(algorithm, nodes, 1 << 20);
}

Test(overlap, up_to_four_short_buckets_fill_one_mib)
{
    cr_expect_eq(in_flight_of("hierarchical", "3x3", 131072), 2);
    cr_expect_eq(in_flight_of("hierarchical", "3x3", 131071), 3);
    cr_expect_eq(in_flight_of("hierarchical", "3x3", 87382), 3);
    cr_expect_eq(in_flight_of("hierarchical", "3x3", 87381), 4);
    cr_expect_eq(in_flight_of("hierarchical", "3x3", 1), 4);
    cr_expect_eq(in_flight_of("ring", "3x3", 131071), 1);
}

Test(overlap, a_second_collective_runs_only_if_the_network_would_idle)
{
    cr_expect_eq(in_flight("ring", "32x4"), 1);
    cr_expect_eq(in_flight("ring", "1x5"), 1);
    cr_expect_eq(in_flight("ring", "3+2/1x2"), 1);
    cr_expect_eq(in_flight("rhd", "8x1"), 1);
    cr_expect_eq(in_flight("rhd", "32x4"), 2);
    cr_expect_eq(in_flight("hierarchical", "32x4"), 2);
    cr_expect_eq(in_flight("binomial", "7x1"), 2);
}
