/* test_auth.c - compares HMACs and tokens with values from Python's hmac and hashlib. */
#include <criterion/criterion.h>

#include <string.h>

#include "comm/control/auth.h"

TestSuite(auth, .timeout = 60);

static void count_up(unsigned char *bytes, size_t length, unsigned first)
{
    for (size_t i = 0; i < length; i++)
        bytes[i] = (unsigned char)(first + i);
}

Test(auth, matches_known_hmacs)
{
    static const unsigned char workers[AUTH_MAC_BYTES] = {
        0x71, 0x4d, 0xaa, 0x96, 0xb0, 0x7d, 0x7d, 0x74, 0x57, 0x2b, 0x4d, 0x20, 0xa0, 0x2a, 0x26, 0xd4,
        0xb1, 0x11, 0xcc, 0x1c, 0xcb, 0x32, 0x2f, 0x3d, 0x2d, 0x98, 0x2b, 0xe6, 0xa8, 0x6d, 0x3b, 0x20};
    static const unsigned char servers[AUTH_MAC_BYTES] = {
        0x8c, 0x14, 0x3a, 0x34, 0x02, 0x12, 0x66, 0xb3, 0x0b, 0x37, 0x4d, 0x79, 0x42, 0x3d, 0xa1, 0xcf,
        0x6d, 0xc3, 0x1c, 0xda, 0xf7, 0xa1, 0xf6, 0x67, 0x23, 0xce, 0xf0, 0x4d, 0xd4, 0x5e, 0x95, 0x54};
    unsigned char token[AUTH_TOKEN_BYTES], server[AUTH_NONCE_BYTES], worker[AUTH_NONCE_BYTES], mac[AUTH_MAC_BYTES];
    count_up(token, sizeof token, 0);
    count_up(server, sizeof server, 100);
    count_up(worker, sizeof worker, 200);
    auth_mac(token, AUTH_WORKER, server, worker, "said", 4, mac);
    cr_expect_arr_eq(mac, workers, sizeof mac);
    auth_mac(token, AUTH_SERVER, server, worker, nullptr, 0, mac);
    cr_expect_arr_eq(mac, servers, sizeof mac);
    cr_expect(auth_equal(mac, servers));
    mac[AUTH_MAC_BYTES - 1] ^= 0x80;
    cr_expect_not(auth_equal(mac, servers));
}

Test(auth, derives_token_from_secret)
{
    static const unsigned char known[AUTH_TOKEN_BYTES] = {0xc4, 0xbb, 0xcb, 0x1f, 0xbe, 0xc9, 0x9d, 0x65,
                                                          0xbf, 0x59, 0xd8, 0x5c, 0x8c, 0xb6, 0x2e, 0xe2};
    unsigned char token[AUTH_TOKEN_BYTES];
    auth_token("correct horse battery staple", token);
    cr_expect_arr_eq(token, known, sizeof token);
}

Test(auth, random_bytes_differ)
{
    unsigned char one[64] = {}, two[64] = {};
    cr_assert_eq(auth_random(one, sizeof one), STATUS_OK);
    cr_assert_eq(auth_random(two, sizeof two), STATUS_OK);
    cr_expect_neq(memcmp(one, two, sizeof one), 0);
    cr_expect_neq(memcmp(one + 48, two + 48, 16), 0);
}
