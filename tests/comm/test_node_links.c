/* test_node_links.c - the emulated links of nodes, against sums worked out by hand. */
#include "comm/transport/node_links.h"

#include <criterion/criterion.h>

/* At 8 ns per byte, or 1 Gbit/s, a message of 1 MB takes 8 ms, and an idle link has saved 262,144 * 8 ns. */
constexpr uint64_t NOW = 1000000000;
constexpr uint64_t MESSAGE = 8000000;
constexpr uint64_t CREDIT = 2097152;

static uint64_t book(struct link_clocks *node, int from, int to, uint64_t now)
{
    return link_clocks_book(&node[from], &node[to], 8, 1000000, now);
}

Test(node_links, a_sender_and_a_receiver_each_serialise_their_messages)
{
    struct link_clocks out[5] = {{0}}, in[5] = {{0}};
    for (int peer = 1; peer < 5; peer++) {
        cr_expect_eq(book(out, 0, peer, NOW), NOW - CREDIT + (uint64_t)peer * MESSAGE);
        cr_expect_eq(book(in, peer, 0, NOW), NOW - CREDIT + (uint64_t)peer * MESSAGE);
    }
}

Test(node_links, directions_and_other_nodes_do_not_interfere)
{
    struct link_clocks node[3] = {{0}};
    for (int from = 0; from < 3; from++)
        cr_expect_eq(book(node, from, (from + 1) % 3, NOW), NOW - CREDIT + MESSAGE);
}

Test(node_links, an_idle_link_saves_only_a_burst)
{
    struct link_clocks node[2] = {{0}};
    cr_expect_eq(link_clocks_book(&node[0], &node[1], 8, 64, NOW), NOW);
    cr_expect_eq(book(node, 0, 1, 9 * NOW), 9 * NOW - CREDIT + MESSAGE);
}
