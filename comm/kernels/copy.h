/* copy.h - faster replacements for memcpy() on shared memory. Source and destination must not overlap. */
#ifndef CHORALE_COMM_COPY_H
#define CHORALE_COMM_COPY_H

#include <stddef.h>
#include <stdint.h>

constexpr int COPY_LINE = 64; /* bytes per cache line */

/* Prefetch ahead of a loop over a buffer that another core wrote last, and that the loop reads and then writes. A plain
 * load would fetch the line as shared, and the store would need a second request. */
static inline void prefetch_shared(const void *at)
{
    const char *ahead = (const char *)((uintptr_t)at + 1024);
#if defined(__x86_64__)
    __asm__("prefetchw (%0)" : : "r"(ahead)); /* The builtin needs a compiler flag. Older processors ignore this. */
#else
    __builtin_prefetch(ahead, 1);
#endif
}

/* Prefetch ahead of a loop over a vector. The processor's own prefetcher stops at the end of each page. */
static inline void prefetch_private(const void *at)
{
    __builtin_prefetch((const char *)((uintptr_t)at + 2048), 0, 2);
}

/* Copy `slot` to `out`, and `in` to `slot`, in one pass. `slot` is shared with another core. A NULL `out` or `in` skips
 * that copy. */
void copy_through(void *out, void *slot, const void *in, size_t bytes);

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

/* Finds out whether the runs of one collective are faster with copies or with direct reads of the peer's memory.
 *
 * A trial times a few runs of each kind, and is repeated regularly. Its place depends only on the number of runs, so
 * both workers try the same kind together. The struct starts zeroed. */
struct copy_trial {
    unsigned runs;
    uint64_t least_ns[2]; /* the fastest run of the latest trial, indexed by `copies`; 0: not measured yet */
};

/* Returns true if the next run should copy. `guess` holds unless the other kind was at least 10 % faster. */
bool copy_trial_choose(const struct copy_trial *trial, bool guess);
void copy_trial_record(struct copy_trial *trial, uint64_t ns); /* call this after every run */

#endif
