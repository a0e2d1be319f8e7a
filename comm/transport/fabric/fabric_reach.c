/* fabric_reach.c - the IP address at which other hosts can reach this worker.
 *
 * libfabric ranks interfaces by link speed, so it would take a container bridge that leads nowhere. The control
 * connection has proved its route, so its address comes first. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "base/memory.h"
#include "comm/bootstrap/job.h"
#include "comm/transport/fabric/fabric_internal.h"

constexpr int ADDRESSES = 16;

/* What each worker publishes. */
struct reach {
    struct host_identity identity;
    char own[HOST_ADDRESS_BYTES], server[HOST_ADDRESS_BYTES]; /* the ends of the control connection; "" under MPI */
    uint64_t count, address[ADDRESSES], subnet[ADDRESSES];    /* hashes of libfabric's offers, in its order */
};

static bool is_loopback(const char *address)
{
    return strncmp(address, "127.", 4) == 0 || strcmp(address, "::1") == 0;
}

static bool is_routable(const char *address)
{
    return address[0] != '\0' && !is_loopback(address) && strncmp(address, "fe80:", 5) != 0;
}

static uint64_t hash_of(const char *text)
{
    return hash_bytes(HASH_START, text, strlen(text));
}

/* A failed query leaves the list empty. Opening the endpoint then reports the failure. */
static void list_offers(const struct fabric *fabric, struct reach *mine, char texts[ADDRESSES][HOST_ADDRESS_BYTES])
{
    struct fi_info *list = nullptr;
    if (fabric_query(&fabric->fi, fabric->provider, nullptr, &list) < 0)
        return;
    for (const struct fi_info *info = list; info != nullptr && mine->count < ADDRESSES; info = info->next) {
        char *text = texts[mine->count];
        size_t first = 0;
        fabric_address_text(info->src_addr, info->src_addrlen, info->addr_format, text);
        while (strcmp(texts[first], text) != 0)
            first++;
        if (first < mine->count || !is_routable(text) || info->fabric_attr->name == nullptr)
            continue;
        mine->address[mine->count] = hash_of(text);
        mine->subnet[mine->count++] = hash_of(info->fabric_attr->name); /* such as "10.0.0.0/24" */
    }
    fabric->fi.freeinfo(list);
}

static bool all_on_loopback(const struct reach *all, int size)
{
    for (int rank = 0; rank < size; rank++)
        if (!is_loopback(all[rank].own) || all[rank].identity.machine != all[0].identity.machine)
            return false;
    return true;
}

/* Endpoints of different IP versions cannot talk to each other. */
static bool one_ip_version(const struct reach *all, int size)
{
    bool seen[2] = {false, false};
    for (int rank = 0; rank < size; rank++)
        if (is_routable(all[rank].own))
            seen[strchr(all[rank].own, ':') != nullptr] = true;
    return !(seen[0] && seen[1]);
}

/* Workers on rank 0's host may connect through loopback. They take the address that the others connected to. */
static const char *by_control(const struct reach *all, int size, int rank)
{
    char interface[HOST_INTERFACE_BYTES];
    if (all_on_loopback(all, size))
        return all[0].own;
    if (!one_ip_version(all, size))
        return nullptr;
    if (is_routable(all[rank].own))
        return all[rank].own;
    for (int other = 0; other < size && is_loopback(all[rank].own); other++)
        if (is_routable(all[other].server) && host_address_interface(all[other].server, interface))
            return all[other].server;
    return nullptr;
}

static bool has(const uint64_t *hashes, uint64_t count, uint64_t hash)
{
    for (uint64_t i = 0; i < count; i++)
        if (hashes[i] == hash)
            return true;
    return false;
}

/* Count the workers of other hosts in the subnet of our offer `index`. Returns -1 if one has the same address. */
static int neighbours(const struct reach *all, int size, const struct reach *mine, uint64_t index)
{
    int count = 0;
    for (const struct reach *other = all; other < all + size; other++) {
        if (other->identity.network == mine->identity.network)
            continue;
        if (has(other->address, other->count, mine->address[index]))
            return -1;
        count += has(other->subnet, other->count, mine->subnet[index]);
    }
    return count;
}

static const char *by_subnet(const struct reach *all, int size, int rank, char texts[ADDRESSES][HOST_ADDRESS_BYTES])
{
    const char *best = "";
    int most = -1;
    for (uint64_t i = 0; i < all[rank].count; i++) {
        const int count = neighbours(all, size, &all[rank], i);
        if (count > most) {
            most = count;
            best = texts[i];
        }
    }
    return best;
}

enum status fabric_reach(const struct fabric *fabric, struct job *job, char address[HOST_ADDRESS_BYTES])
{
    char texts[ADDRESSES][HOST_ADDRESS_BYTES] = {""};
    const int size = job_size(job), rank = job_rank(job);
    struct reach mine = {.count = 0}, *all;
    host_identify(&mine.identity);
    job_control_addresses(job, mine.own, mine.server, HOST_ADDRESS_BYTES);
    list_offers(fabric, &mine, texts);
    TRY(NEW(all, (size_t)size));
    const enum status status = job_allgather(job, &mine, sizeof mine, all);
    if (status == STATUS_OK) {
        const char *proved = by_control(all, size, rank);
        (void)snprintf(address, HOST_ADDRESS_BYTES, "%.63s",
                       proved != nullptr ? proved : by_subnet(all, size, rank, texts));
    }
    free(all);
    return status;
}
