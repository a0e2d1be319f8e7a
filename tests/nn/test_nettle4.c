/* test_nettle4.c - compiles the users of Nettle against the functions of Nettle 4, which always write whole digests. */
#include <criterion/criterion.h>

#include <nettle/hmac.h>
#include <nettle/sha2.h>
#include <nettle/version.h>

#if NETTLE_VERSION_MAJOR < 4
#undef NETTLE_VERSION_MAJOR
#undef sha256_digest
#undef hmac_sha256_digest
#define NETTLE_VERSION_MAJOR 4
#define sha256_digest(context, digest) nettle_sha256_digest(context, SHA256_DIGEST_SIZE, digest)
#define hmac_sha256_digest(context, digest) nettle_hmac_sha256_digest(context, SHA256_DIGEST_SIZE, digest)
#endif

#include "comm/control/auth.c" /* NOLINT(bugprone-suspicious-include) */
#include "nn/data/fetch.c"     /* NOLINT(bugprone-suspicious-include) */

/* The digest of "abc" is the example of FIPS 180-4. */
Test(nettle4, a_token_is_half_a_digest_and_overwrites_nothing)
{
    static const unsigned char expected[2 * AUTH_TOKEN_BYTES] = {0xba, 0x78, 0x16, 0xbf, 0x8f, 0x01, 0xcf, 0xea,
                                                                 0x41, 0x41, 0x40, 0xde, 0x5d, 0xae, 0x22, 0x23};
    unsigned char token[2 * AUTH_TOKEN_BYTES] = {};
    auth_token("abc", token);
    cr_expect_arr_eq(token, expected, sizeof token);
}
