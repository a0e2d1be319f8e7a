/* lookup.c - see lookup.h. */
#include "comm/election/lookup.h"

#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/memory.h"

struct lookup {
    atomic_int owners; /* the caller, and the thread until it has its result */
    char name[ADDRESS_BYTES];
    struct lookup_result result;
};

static void resolve(const char *name, struct lookup_result *result)
{
    char host[ADDRESS_HOST_BYTES];
    struct addrinfo *list = nullptr;
    int port = 0;
    if (address_split("a peer", name, host, &port) < 0 || address_resolve(host, port, &list) < 0)
        return;
    for (const struct addrinfo *each = list; each != nullptr && result->count < LOOKUP_ADDRESSES;
         each = each->ai_next) {
        const bool has_text =
            getnameinfo(each->ai_addr, each->ai_addrlen, host, sizeof host, nullptr, 0, NI_NUMERICHOST) == 0;
        if (has_text && address_print(host, port, result->address[result->count]) == STATUS_OK)
            result->count++;
    }
    freeaddrinfo(list);
}

static void *run(void *context)
{
    struct lookup *lookup = context;
    resolve(lookup->name, &lookup->result);
    lookup_release(lookup);
    return nullptr;
}

struct lookup *lookup_begin(const char *address)
{
    struct lookup *lookup;
    pthread_t thread;
    if (NEW(lookup, 1) < 0)
        return nullptr;
    atomic_init(&lookup->owners, 2);
    (void)snprintf(lookup->name, sizeof lookup->name, "%s", address);
    if (pthread_create(&thread, nullptr, run, lookup) != 0) {
        free(lookup);
        return nullptr;
    }
    (void)pthread_detach(thread);
    return lookup;
}

const struct lookup_result *lookup_result(struct lookup *lookup)
{
    return atomic_load(&lookup->owners) == 1 ? &lookup->result : nullptr;
}

void lookup_release(struct lookup *lookup)
{
    if (lookup != nullptr && atomic_fetch_sub(&lookup->owners, 1) == 1)
        free(lookup);
}
