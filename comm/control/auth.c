/* auth.c - nonces and HMACs. */
#include "comm/control/auth.h"

#include <errno.h>
#include <nettle/memops.h>
#include <stdint.h>
#include <string.h>
#include <sys/random.h>

#include "base/sha256.h"

static_assert(AUTH_MAC_BYTES == SHA256_DIGEST_SIZE, "an HMAC is a whole digest");

enum status auth_random(unsigned char *bytes, size_t count)
{
    for (size_t have = 0; have < count;) {
        const ssize_t got = getrandom(bytes + have, count - have, 0);
        if (got < 0 && errno != EINTR)
            return fail(STATUS_IO, "getrandom: %s", strerror(errno));
        have += got > 0 ? (size_t)got : 0;
    }
    return STATUS_OK;
}

void auth_token(const char *secret, unsigned char token[AUTH_TOKEN_BYTES])
{
    struct sha256_ctx hash;
    uint8_t digest[SHA256_DIGEST_SIZE];
    sha256_init(&hash);
    sha256_update(&hash, strlen(secret), (const uint8_t *)secret);
    SHA256_FINISH(sha256_digest, &hash, digest);
    memcpy(token, digest, AUTH_TOKEN_BYTES);
}

void auth_mac(const unsigned char token[AUTH_TOKEN_BYTES], enum auth_side side,
              const unsigned char server_nonce[AUTH_NONCE_BYTES], const unsigned char worker_nonce[AUTH_NONCE_BYTES],
              const void *data, size_t length, unsigned char mac[AUTH_MAC_BYTES])
{
    const uint8_t label = side == AUTH_WORKER ? 'w' : 's';
    struct hmac_sha256_ctx hmac;
    hmac_sha256_set_key(&hmac, AUTH_TOKEN_BYTES, token);
    hmac_sha256_update(&hmac, sizeof label, &label);
    hmac_sha256_update(&hmac, AUTH_NONCE_BYTES, server_nonce);
    hmac_sha256_update(&hmac, AUTH_NONCE_BYTES, worker_nonce);
    if (length > 0)
        hmac_sha256_update(&hmac, length, data);
    SHA256_FINISH(hmac_sha256_digest, &hmac, mac);
}

bool auth_equal(const unsigned char a[AUTH_MAC_BYTES], const unsigned char b[AUTH_MAC_BYTES])
{
    return memeql_sec(a, b, AUTH_MAC_BYTES) != 0;
}
