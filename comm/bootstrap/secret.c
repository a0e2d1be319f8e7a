/* secret.c - see secret.h. */
#define _GNU_SOURCE /* mkostemp */
#include "comm/bootstrap/secret.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "comm/bootstrap/environment.h"
#include "comm/control/control.h"

constexpr int GIVEN_LEAST = 16;           /* characters */
enum { DIGITS = CONTROL_TOKEN_TEXT - 1 }; /* in the file */

static enum status file_failed(const char *path)
{
    return fail(STATUS_IO, "%.200s: %s", path, strerror(errno));
}

/* Workers start at the same time. link() lets the first complete file win, also on NFS. */
static enum status create_file(const char *path)
{
    unsigned char key[AUTH_TOKEN_BYTES];
    char draft[PATH_MAX + sizeof ".XXXXXX"], text[CONTROL_TOKEN_TEXT];
    TRY(auth_random(key, sizeof key));
    control_token_text(key, text);
    (void)snprintf(draft, sizeof draft, "%s.XXXXXX", path);
    const int fd = mkostemp(draft, O_CLOEXEC);
    if (fd < 0)
        return file_failed(path);
    const bool is_written = write(fd, text, DIGITS) == DIGITS && fsync(fd) == 0;
    const bool exists = is_written && (link(draft, path) == 0 || errno == EEXIST);
    const enum status status = exists ? STATUS_OK : file_failed(path);
    (void)close(fd);
    (void)unlink(draft);
    return status;
}

static bool is_private(int fd)
{
    struct stat facts;
    return fstat(fd, &facts) == 0 && S_ISREG(facts.st_mode) && facts.st_uid == geteuid() &&
           (facts.st_mode & (S_IRWXG | S_IRWXO)) == 0;
}

static enum status read_key(int fd, const char *path, unsigned char key[AUTH_TOKEN_BYTES])
{
    char text[CONTROL_TOKEN_TEXT] = "";
    if (!is_private(fd))
        return fail(STATUS_REFUSED, "%.200s is not a file that only you can access", path);
    if (read(fd, text, DIGITS) != DIGITS || control_token_parse(text, key) != STATUS_OK)
        return fail(STATUS_FORMAT, "%.200s is damaged", path);
    return STATUS_OK;
}

/* In a folder that others can write to, the name could be their link or their pipe. */
static enum status read_file(const char *path, unsigned char key[AUTH_TOKEN_BYTES])
{
    const int flags = O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK;
    int fd = open(path, flags);
    if (fd < 0 && errno == ENOENT) {
        TRY(create_file(path));
        fd = open(path, flags);
    }
    if (fd < 0)
        return file_failed(path);
    const enum status status = read_key(fd, path, key);
    (void)close(fd);
    return status;
}

static enum status read_users_key(unsigned char key[AUTH_TOKEN_BYTES])
{
    const char *home = environment_variable("HOME");
    char path[PATH_MAX], cause[512];
    if (home != nullptr) {
        (void)snprintf(path, sizeof path, "%s/.chorale-secret", home);
        if (read_file(path, key) == STATUS_OK)
            return STATUS_OK;
    }
    (void)snprintf(path, sizeof path, "/tmp/chorale-secret-%lu", (unsigned long)geteuid());
    if (read_file(path, key) == STATUS_OK)
        return STATUS_OK;
    (void)snprintf(cause, sizeof cause, "%.500s", status_message());
    return fail(STATUS_USAGE,
                "the job needs a secret: ~/.chorale-secret is unusable, and %s: give all workers the same "
                "CHORALE_JOB_TOKEN (openssl rand -hex 16)",
                cause);
}

enum status secret_read(struct secret *secret)
{
    const char *given = environment_variable("CHORALE_JOB_TOKEN");
    secret->is_given = given != nullptr;
    if (given == nullptr)
        return read_users_key(secret->key);
    if (strlen(given) < GIVEN_LEAST)
        return fail(STATUS_USAGE,
                    "environment: CHORALE_JOB_TOKEN has %zu characters, needs %d or more; use openssl rand -hex 16",
                    strlen(given), GIVEN_LEAST);
    auth_token(given, secret->key);
    return STATUS_OK;
}

void secret_derive(const struct secret *secret, const char *text, unsigned char token[AUTH_TOKEN_BYTES])
{
    static const unsigned char label[AUTH_NONCE_BYTES] = "job token";
    unsigned char mac[AUTH_MAC_BYTES];
    auth_mac(secret->key, AUTH_SERVER, label, label, text, strlen(text), mac);
    memcpy(token, mac, AUTH_TOKEN_BYTES);
}
