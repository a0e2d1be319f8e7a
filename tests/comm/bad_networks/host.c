/* host.c - the seams for all else that the product asks of its host, which would make seeds slow or unrepeatable. */
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/random.h>
#include <unistd.h>

#include "base/hash.h"
#include "comm/control/control.h"
#include "comm/library/sites/site.h"
#include "comm/machine/host.h"
#include "tests/comm/bad_networks/network.h"

SEAM(ssize_t, getrandom)(void *data, size_t bytes, unsigned flags)
{
    (void)flags;
    for (size_t i = 0; i < bytes; i++)
        ((unsigned char *)data)[i] = (unsigned char)draw_bits();
    return (ssize_t)bytes;
}

/* SHA-256 would take most of a seed's time. A wrong token or a changed byte still fails. */
SEAM(void, auth_mac)
(const unsigned char token[AUTH_TOKEN_BYTES], enum auth_side side, const unsigned char server_nonce[AUTH_NONCE_BYTES],
 const unsigned char worker_nonce[AUTH_NONCE_BYTES], const void *data, size_t length, unsigned char mac[AUTH_MAC_BYTES])
{
    uint64_t hash = hash_quick(data, length) + side;
    hash = hash_bytes(hash, token, AUTH_TOKEN_BYTES);
    hash = hash_bytes(hash, server_nonce, AUTH_NONCE_BYTES);
    hash = hash_bytes(hash, worker_nonce, AUTH_NONCE_BYTES);
    memset(mac, 0, AUTH_MAC_BYTES);
    memcpy(mac, &hash, sizeof hash);
}

/* Checking a method takes milliseconds, and all processes of a seed would make the same few plans. */
SEAM(enum status, plan_create)
(const struct spec *spec, const struct layout *layout, uint64_t seed, struct method_plan **plan)
{
    static struct method_plan *plans[2][SITES_MOST + 1];
    struct method_plan **kept = &plans[spec_gathers(spec)][layout->workers];
    if (*kept == nullptr)
        TRY(REAL(plan_create)(spec, layout, seed, kept));
    *plan = *kept;
    return STATUS_OK;
}

SEAM(void, plan_destroy)(struct method_plan *plan)
{
    (void)plan;
}

/* ---- the process; no real one has the id 0, so none is inspected ---- */

SEAM(pid_t, getpid)(void)
{
    return 0;
}

SEAM(int, pthread_sigmask)(int how, const sigset_t *set, sigset_t *former)
{
    (void)how, (void)set;
    return former != nullptr ? sigemptyset(former) : 0;
}

/* The simulated processes never fork, and must not share the lock of site_forks.c. */
SEAM(void, site_watch_forks)(chorale_site *site)
{
    (void)site;
}

SEAM(void, site_ignore_forks)(chorale_site *site)
{
    (void)site;
}

SEAM(void, site_set_sockets)(chorale_site *site, const struct sockets *sockets)
{
    (void)site, (void)sockets;
}

/* ---- the machine ---- */

SEAM(void, control_host_name)(char name[CONTROL_HOST_BYTES + 1])
{
    (void)snprintf(name, CONTROL_HOST_BYTES, HOST_NAME, this_process()->site);
}

SEAM(void, host_identify)(struct host_identity *identity)
{
    const uint64_t host = (uint64_t)this_process()->site + 1;
    *identity = (struct host_identity){host, host, host};
}

SEAM(double, host_cpu_quota)(void)
{
    return 0;
}

SEAM(uint64_t, host_memory_available)(void)
{
    return 0;
}

SEAM(int, job_remove_stale)(void)
{
    return 0;
}

SEAM(void, job_remove_leftovers)(long pid)
{
    (void)pid;
}
