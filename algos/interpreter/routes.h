/* routes.h - assigns consecutive numbers to (sender, receiver, lane) triples, in order of first use. */
#ifndef CHORALE_ALGOS_ROUTES_H
#define CHORALE_ALGOS_ROUTES_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"

struct route {
    int src, dst;
    uint16_t lane;
};

/* A zeroed struct is an empty table. Callers may read the fields. */
struct routes {
    struct route *route;
    size_t count, capacity;
    uint32_t *table; /* hash table of route numbers; open addressing, size a power of two */
    size_t table_size;
};

/* Look up a route's number. An unknown route is appended. */
enum status routes_find(struct routes *routes, int src, int dst, uint16_t lane, uint32_t *number);
void routes_release(struct routes *routes);

#endif
