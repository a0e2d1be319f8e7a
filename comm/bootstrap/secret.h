/* secret.h - the secret from which a job's token is derived, unless its launcher can hand out a random one.
 *
 * It is CHORALE_JOB_TOKEN, or else the user's own secret. That is a random number in the file ~/.chorale-secret, which
 * the first job creates and only the user can read. If the home folder cannot hold such a file, as in many containers,
 * /tmp/chorale-secret-UID serves the workers of one host. */
#ifndef CHORALE_COMM_BOOTSTRAP_SECRET_H
#define CHORALE_COMM_BOOTSTRAP_SECRET_H

#include "base/status.h"
#include "comm/control/auth.h"

struct secret {
    unsigned char key[AUTH_TOKEN_BYTES];
    bool is_given; /* by CHORALE_JOB_TOKEN */
};

/* Returns STATUS_USAGE if the variable is too short, or if it is unset and neither file is usable. */
enum status secret_read(struct secret *secret);
/* Derive a token from the secret and a text. Neither the text nor other tokens tell anything about it. */
void secret_derive(const struct secret *secret, const char *text, unsigned char token[AUTH_TOKEN_BYTES]);

#endif
