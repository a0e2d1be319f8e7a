/* test_copy.c - copies at every offset within a page, and the choice between ordinary and streaming stores. */
#include <criterion/criterion.h>
#include <stdcountof.h>
#include <string.h>

#include "comm/kernels/copy.h"

enum { ROOM = 5 * 4096, GUARD = 0xff };
static alignas(4096) unsigned char source[ROOM], target[ROOM], expected[ROOM];

Test(copy, copies_exactly_the_range_with_each_kind_of_store)
{
    static const size_t sizes[] = {0, 1, 63, 64, 65, 8191, 8192, 8219};
    for (size_t i = 0; i < ROOM; i++)
        source[i] = (unsigned char)(i % 251);
    for (size_t k = 0; k < 2 * countof(sizes); k++)
        for (size_t offset = 0; offset < 130; offset++) {
            const size_t bytes = sizes[k / 2];
            struct copy_costs costs = {.ns_per_byte = {k % 2 != 0 ? 9 : 1, 1}};
            cr_assert_eq(copy_costs_choose_streaming(&costs), k % 2 != 0);
            memset(target, GUARD, ROOM);
            memset(expected, GUARD, ROOM);
            memcpy(expected + 64, source + offset, bytes);
            copy_for_neighbour(&costs, target + 64, source + offset, bytes);
            cr_assert_arr_eq(target, expected, ROOM, "%zu bytes from offset %zu", bytes, offset);
        }
}

/* Returns how many of the copies stream, when ordinary stores cost `ratio` times as much. */
static int streamed(struct copy_costs *costs, int copies, double ratio)
{
    int count = 0;
    for (int i = 0; i < copies; i++) {
        const bool streaming = copy_costs_choose_streaming(costs);
        copy_costs_record(costs, streaming, streaming ? 1 : ratio);
        count += streaming;
    }
    return count;
}

Test(copy, follows_the_cheaper_stores_when_the_machine_changes)
{
    struct copy_costs costs = {};
    cr_expect_lt(streamed(&costs, 1000, 1.2), 70);
    cr_expect_gt(streamed(&costs, 1000, 4), 930);
    cr_expect_lt(streamed(&costs, 1000, 0.5), 70);
}

Test(copy, keeps_its_choice_when_one_copy_is_preempted)
{
    struct copy_costs costs = {.ns_per_byte = {1, 1}};
    copy_costs_record(&costs, false, 1000);
    cr_expect_not(copy_costs_choose_streaming(&costs));
}

Test(copy, passes_exactly_the_range_through_a_slot)
{
    enum { SLOT = 1000, IN = 2000, BYTES = 3000 };
    for (size_t bytes = 0; bytes < 200; bytes++)
        for (int kind = 1; kind < 4; kind++) {
            const bool takes = kind & 1, puts = kind & 2;
            for (size_t i = 0; i < BYTES; i++)
                source[i] = target[i] = expected[i] = (unsigned char)(i % 251);
            memcpy(expected + 3, source + SLOT, takes ? bytes : 0);
            memcpy(expected + SLOT, source + IN, puts ? bytes : 0);
            copy_through(takes ? target + 3 : nullptr, target + SLOT, puts ? target + IN : nullptr, bytes);
            cr_assert_arr_eq(target, expected, BYTES, "%zu bytes, kind %d", bytes, kind);
        }
}

/* Returns how many of 256 runs copy. Every fourth run is preempted. */
static int copied(struct copy_trial *trial, bool guess, uint64_t copy_ns, uint64_t direct_ns)
{
    int count = 0;
    for (int i = 0; i < 256; i++) {
        const bool copies = copy_trial_choose(trial, guess);
        copy_trial_record(trial, (copies ? copy_ns : direct_ns) + (i % 4 == 0 ? 9000 : 0));
        count += copies;
    }
    return count;
}

Test(copy, a_trial_overrules_the_guess_only_for_a_clear_gain)
{
    struct copy_trial trial = {};
    cr_expect_eq(copied(&trial, true, 100, 95), 253);
    cr_expect_eq(copied(&trial, true, 100, 50), 19, "the old choice holds for 16 runs, and the trial copies 3 times");
    cr_expect_eq(copied(&trial, true, 100, 50), 3);
    cr_expect_eq(copied(&trial, true, 100, 300), 237);
    cr_expect_eq(copied(&trial, false, 100, 300), 253);
    trial = (struct copy_trial){};
    cr_expect_eq(copied(&trial, false, 95, 100), 3);
}
