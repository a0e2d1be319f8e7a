/* test_round_trip.c - the kernel's round trip, and the receive window that follows from it. */
#include <criterion/criterion.h>

#include <math.h>
#include <netinet/in.h>
#include <unistd.h>

#include "comm/control/address.h"
#include "comm/transport/fabric/fabric_internal.h"

Test(round_trip, only_a_connection_has_one)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t bytes = sizeof address;
    const int server = socket(AF_INET, SOCK_STREAM, 0), client = socket(AF_INET, SOCK_STREAM, 0);
    cr_assert(bind(server, (struct sockaddr *)&address, bytes) == 0 && listen(server, 1) == 0);
    cr_assert_eq(getsockname(server, (struct sockaddr *)&address, &bytes), 0);
    cr_expect(isinf(address_round_trip(client)) && isinf(address_round_trip(-1)));
    cr_assert_eq(connect(client, (struct sockaddr *)&address, bytes), 0);
    cr_expect(isfinite(address_round_trip(client)));
    (void)close(client);
    (void)close(server);
}

static size_t window_bytes(double round_trip_s, int workers)
{
    struct fabric_choice choice = *fabric_named("net");
    fabric_tune_for_links(&choice, round_trip_s, workers);
    cr_expect_eq(choice.segment, 128u << 10, "compressed results depend on the segment size");
    return choice.window * choice.segment;
}

Test(round_trip, a_long_or_unknown_one_keeps_the_large_window)
{
    cr_expect_eq(window_bytes(20e-6, 3), 1u << 20);
    cr_expect_eq(window_bytes(1e-3, 3), 4u << 20);
    cr_expect_eq(window_bytes((double)INFINITY, 3), 4u << 20);
}

Test(round_trip, a_long_path_gets_a_window_for_10_gigabits_within_a_limit_on_memory)
{
    cr_expect_geq(window_bytes(0.01, 3), 12500000);
    cr_expect_geq(window_bytes(0.1, 3), 125000000);
    cr_expect_leq(127 * window_bytes(0.1, 128), 1u << 30);
}
