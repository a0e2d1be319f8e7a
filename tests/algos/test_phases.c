/* test_phases.c - which receives a GPU reads together. */
#include <criterion/criterion.h>

#include "algos/interpreter/phases.h"
#include "tests/base/expect.h"

static struct phases phases;
static struct phase_receive taken[PHASE_PEERS_MOST];

static void teardown(void)
{
    phases_release(&phases);
}

TestSuite(phases, .fini = teardown);

static void post(int peer, uint32_t round, uint64_t sequence, uint32_t slice)
{
    const struct action action = {.op = {.peer = peer, .round = round}, .sequence = sequence};
    EXPECT_OK(phases_post(&phases, &action, slice, 10 * (uint32_t)peer + (uint32_t)sequence));
}

static size_t take_after(int peer, uint64_t sequence)
{
    cr_expect(phases_arrive(&phases, &(struct action){.op.peer = peer, .sequence = sequence}));
    return phases_take(&phases, taken);
}

Test(phases, each_peer_contributes_its_oldest_segment)
{
    for (int peer = 1; peer <= 3; peer++) {
        post(peer, 0, 0, 0);
        post(peer, 0, 1, 0);
    }
    cr_expect(!phases_arrive(&phases, &(struct action){.op.peer = 4}));
    cr_expect_eq(take_after(3, 0) + take_after(3, 1) + take_after(1, 0) + take_after(1, 1) + take_after(2, 1), 0);
    cr_assert_eq(take_after(2, 0), 3);
    cr_expect(taken[0].record == 10 && taken[1].record == 20 && taken[2].record == 30);
    cr_assert_eq(phases_take(&phases, taken), 3);
    cr_expect(taken[0].record == 11 && taken[1].record == 21 && taken[2].record == 31);
    cr_expect_eq(phases.count, 0);
}

Test(phases, other_rounds_and_slices_do_not_wait)
{
    post(1, 0, 0, 0);
    post(2, 1, 0, 0);
    post(3, 0, 0, 1);
    cr_expect(take_after(3, 0) == 1 && taken[0].peer == 3);
    cr_expect(take_after(2, 0) == 1 && taken[0].peer == 2);
    cr_expect_eq(phases.count, 1);
}

Test(phases, many_peers_are_read_in_parts)
{
    constexpr int PEERS = PHASE_PEERS_MOST + 5;
    for (int peer = 0; peer < PEERS; peer++)
        post(peer, 0, 0, 0);
    for (int peer = PEERS - 1; peer > 0; peer--)
        cr_expect_eq(take_after(peer, 0), 0);
    cr_expect_eq(take_after(0, 0), PHASE_PEERS_MOST);
    cr_expect_eq(phases_take(&phases, taken), 5);
}
