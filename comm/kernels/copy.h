/* copy.h - faster replacements for memcpy() on shared memory. Source and destination must not overlap. */
#ifndef CHORALE_COMM_COPY_H
#define CHORALE_COMM_COPY_H

#include <stdbool.h>
#include <stddef.h>

/* Like memcpy(), but avoids a 15-fold slowdown on Zen 3. The slowdown occurs when the page offset of `to` exceeds that
 * of `from` by 1 to 31 bytes. Large malloc() blocks often trigger it. */
void copy_bytes(void *to, const void *from, size_t bytes);

/* Measured costs of ordinary and of streaming (non-temporal) stores. The struct starts zeroed and is not
 * thread-safe. */
struct copy_costs {
    double ns_per_byte[2]; /* indexed by `streaming`; 0: not measured yet */
    unsigned copies;
};

/* Copy into a buffer that another core reads repeatedly. `to` must be 16-byte aligned.
 *
 * Ordinary stores are better if the two cores share a cache; streaming stores are better if they don't. A hypervisor
 * can move us to another core at any time. So this function keeps timing both kinds and uses the better one. */
void copy_for_neighbour(struct copy_costs *costs, void *to, const void *from, size_t bytes);

/* The two steps of copy_for_neighbour()'s policy, exposed for tests: choose the kind of store, then record its cost. */
bool copy_costs_choose_streaming(const struct copy_costs *costs);
void copy_costs_record(struct copy_costs *costs, bool streaming, double ns_per_byte);

#endif
