/* auth.h - mutual challenge-response authentication of workers and control server. The job token is never sent.
 *
 * The server sends a nonce. The worker replies with its own nonce and an HMAC over both nonces and its HELLO fields.
 * The server replies with an HMAC over both nonces. A handshake therefore cannot be reused or modified. Later traffic
 * is neither encrypted nor authenticated. HMAC-SHA-256 (RFC 2104, FIPS 180-4) comes from nettle.
 */
#ifndef CHORALE_COMM_BOOTSTRAP_AUTH_H
#define CHORALE_COMM_BOOTSTRAP_AUTH_H

#include <stddef.h>

#include "base/status.h"

enum { AUTH_MAC_BYTES = 32, AUTH_NONCE_BYTES = 32, AUTH_TOKEN_BYTES = 16 };

/* Fresh random bytes from the kernel: nonces, tokens. */
enum status auth_random(unsigned char *bytes, size_t count);
/* Derive a token from a secret of any length. */
void auth_token(const char *secret, unsigned char token[AUTH_TOKEN_BYTES]);

/* The sender's role is part of the HMAC's input, so that one side cannot replay the other side's HMAC. */
enum auth_side { AUTH_WORKER, AUTH_SERVER };

/* Compute the HMAC over the sender's role (`side`), both nonces and `length` bytes of data. */
void auth_mac(const unsigned char token[AUTH_TOKEN_BYTES], enum auth_side side,
              const unsigned char server_nonce[AUTH_NONCE_BYTES], const unsigned char worker_nonce[AUTH_NONCE_BYTES],
              const void *data, size_t length, unsigned char mac[AUTH_MAC_BYTES]);
/* Compare in constant time. */
bool auth_equal(const unsigned char a[AUTH_MAC_BYTES], const unsigned char b[AUTH_MAC_BYTES]);

#endif
