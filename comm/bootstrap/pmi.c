/* pmi.c - a PMI-1 client on PMI_FD, for MPICH's Hydra and Slurm's pmi2 plugin. The protocol follows MPICH's src/pmi. */
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/clock.h"
#include "comm/bootstrap/environment.h"
#include "comm/bootstrap/store.h"
#include "comm/control/control.h"

enum { LINE_BYTES = 4096, NAME_BYTES = 257 };

static struct {
    int fd, rank;
    double seconds;         /* timeout for each reply */
    char name[NAME_BYTES];  /* the kvsname */
    char input[LINE_BYTES]; /* received, not yet parsed */
    size_t have;            /* bytes in `input` */
    char reply[LINE_BYTES]; /* the last line parsed */
} pmi;

bool pmi_value(const char *line, const char *key, char *value, size_t bytes)
{
    const size_t length = strlen(key);
    for (const char *word = line; *word != '\0';) {
        const size_t end = strcspn(word, " ");
        if (end > length && word[length] == '=' && strncmp(word, key, length) == 0) {
            if (end - length > bytes)
                return false;
            memcpy(value, word + length + 1, end - length - 1);
            value[end - length - 1] = '\0';
            return true;
        }
        word += end + strspn(word + end, " ");
    }
    return false;
}

static enum status failed(const char *what, const char *why)
{
    return fail(STATUS_UNAVAILABLE, "%s: %.200s", what, why);
}

static enum status read_more(uint64_t deadline)
{
    if (pmi.have == LINE_BYTES)
        return failed("PMI_FD", "the process manager's reply is too long");
    if (!address_wait(pmi.fd, POLLIN, deadline))
        return failed("PMI", "no reply from the process manager within the deadline: check that all workers started");
    const ssize_t count = read(pmi.fd, pmi.input + pmi.have, LINE_BYTES - pmi.have);
    if (count == 0)
        return failed("PMI_FD", "the process manager has closed the connection");
    if (count < 0 && errno != EINTR && errno != EAGAIN)
        return failed("PMI_FD", strerror(errno));
    pmi.have += count > 0 ? (size_t)count : 0;
    return STATUS_OK;
}

static enum status read_reply(void)
{
    const uint64_t deadline = deadline_after(pmi.seconds);
    char *end;
    while ((end = memchr(pmi.input, '\n', pmi.have)) == nullptr)
        TRY(read_more(deadline));
    const size_t length = (size_t)(end - pmi.input);
    control_line_get(pmi.reply, (const unsigned char *)pmi.input, length);
    pmi.have -= length + 1;
    memmove(pmi.input, end + 1, pmi.have);
    return STATUS_OK;
}

/* Send a request and check that the reply is the `expected` command and reports success. */
static enum status request(const char *line, const char *expected)
{
    char command[64] = "", code[16] = "0";
    for (size_t sent = 0, length = strlen(line); sent < length;) {
        const ssize_t count = send(pmi.fd, line + sent, length - sent, MSG_NOSIGNAL);
        if (count < 0 && errno != EINTR)
            return failed("PMI_FD", strerror(errno));
        sent += count > 0 ? (size_t)count : 0;
    }
    TRY(read_reply());
    if (!pmi_value(pmi.reply, "cmd", command, sizeof command) || strcmp(command, expected) != 0)
        return failed("PMI: unexpected reply", pmi.reply);
    if (pmi_value(pmi.reply, "rc", code, sizeof code) && strcmp(code, "0") != 0)
        return failed("PMI: request rejected", pmi.reply);
    return STATUS_OK;
}

static enum status pmi_open(double seconds, int *rank, int *size)
{
    TRY(environment_number("PMI_FD", "PMI_RANK", 0, 1 << 20, &pmi.fd));
    TRY(environment_number("PMI_SIZE", "PMI_FD", 1, CONTROL_WORKERS, size));
    TRY(environment_number("PMI_RANK", "PMI_FD", 0, *size - 1, rank));
    pmi.rank = *rank;
    pmi.seconds = seconds;
    pmi.have = 0;
    TRY(request("cmd=init pmi_version=1 pmi_subversion=1\n", "response_to_init"));
    TRY(request("cmd=get_my_kvsname\n", "my_kvsname"));
    return pmi_value(pmi.reply, "kvsname", pmi.name, NAME_BYTES) ? STATUS_OK : failed("PMI: no kvsname", pmi.reply);
}

/* PMI keys are global, so the rank is part of the key. */
static enum status pmi_put(const char *key, const char *value)
{
    char line[LINE_BYTES];
    (void)snprintf(line, sizeof line, "cmd=put kvsname=%s key=%s-%d value=%s\n", pmi.name, key, pmi.rank, value);
    return request(line, "put_result");
}

static enum status pmi_fence(void)
{
    return request("cmd=barrier_in\n", "barrier_out");
}

static enum status pmi_get(int rank, const char *key, char *value, size_t bytes)
{
    char line[LINE_BYTES];
    (void)snprintf(line, sizeof line, "cmd=get kvsname=%s key=%s-%d\n", pmi.name, key, rank);
    TRY(request(line, "get_result"));
    return pmi_value(pmi.reply, "value", value, bytes) ? STATUS_OK : failed("PMI: no value", pmi.reply);
}

/* PMI_FD stays open: the process manager would treat its closing as the death of this process. */
static void pmi_close(void)
{
    (void)request("cmd=finalize\n", "finalize_ack");
}

const struct store_module store_pmi = {
    .version = STORE_VERSION, .open = pmi_open, .put = pmi_put, .fence = pmi_fence, .get = pmi_get, .close = pmi_close};
