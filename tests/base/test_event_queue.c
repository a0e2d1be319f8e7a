/* test_event_queue.c - events come out by time, then round, then in the order of their pushes. */
#include <math.h>
#include <stdcountof.h>

#include "base/event_queue.h"
#include "base/rng.h"
#include "tests/base/expect.h"

Test(event_queue, pops_nothing_when_empty)
{
    struct event_queue queue = {};
    struct event event;
    cr_expect(!event_queue_pop(&queue, &event));
    event_queue_release(&queue);
}

Test(event_queue, orders_by_time_then_round_then_push)
{
    static const struct {
        double time_s;
        uint32_t round, record;
    } pushes[] = {{2, 0, 5}, {1, 7, 3}, {1, 2, 1}, {1, 7, 4}, {1, 2, 2}, {0.5, 9, 0}};
    struct event_queue queue = {};
    struct event event;
    for (size_t i = 0; i < countof(pushes); i++)
        EXPECT_OK(event_queue_push(&queue, pushes[i].time_s, pushes[i].round, 42, pushes[i].record));
    for (uint32_t i = 0; i < countof(pushes); i++) {
        cr_assert(event_queue_pop(&queue, &event));
        cr_expect_eq(event.record, i);
        cr_expect_eq(event.kind, 42u);
    }
    cr_expect(!event_queue_pop(&queue, &event));
    event_queue_release(&queue);
}

Test(event_queue, accepts_times_from_zero_to_infinity)
{
    static const double time_s[] = {INFINITY, 1, -0.0, INFINITY, 0, 1e-300};
    static const uint32_t place[] = {4, 3, 0, 5, 1, 2};
    struct event_queue queue = {};
    struct event event;
    EXPECT_FAIL(STATUS_INTERNAL, "invalid time", event_queue_push(&queue, -1, 0, 0, 0));
    for (int filling = 0; filling < 2; filling++) {
        for (size_t i = 0; i < 6; i++)
            EXPECT_OK(event_queue_push(&queue, time_s[i], 0, 0, place[i]));
        for (uint32_t i = 0; i < 6; i++)
            cr_expect(event_queue_pop(&queue, &event) && event.record == i);
        cr_expect(!event_queue_pop(&queue, &event));
    }
    event_queue_release(&queue);
}

/* With random pushes and pops, time must never decrease and no event may be lost. */
Test(event_queue, keeps_order_under_random_use)
{
    constexpr int TURNS = 200000;
    struct event_queue queue = {};
    struct event event;
    const uint64_t key = rng_key(1, "events", 0, 0);
    double now_s = 0;
    uint64_t sum = 0;
    for (uint64_t i = 0; i < TURNS; i++) {
        EXPECT_OK(event_queue_push(&queue, now_s + rng_uniform(key, i), 0, 0, (uint32_t)i));
        sum += i;
        if (rng_below(key, TURNS + i, 3) == 0)
            continue;
        cr_assert(event_queue_pop(&queue, &event));
        cr_assert(event.time_s >= now_s, "%g s after %g s", event.time_s, now_s);
        now_s = event.time_s;
        sum -= event.record;
    }
    while (event_queue_pop(&queue, &event)) {
        cr_assert(event.time_s >= now_s, "%g s after %g s", event.time_s, now_s);
        now_s = event.time_s;
        sum -= event.record;
    }
    cr_expect_eq(sum, (uint64_t)0);
    event_queue_release(&queue);
}
