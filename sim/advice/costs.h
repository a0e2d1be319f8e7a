/* costs.h - the costs that can limit a training step, and what a platform is without them or for another user.
 *
 * The functions change a copy of a platform or profile, which the caller then simulates.
 * costs.c defines the costs. Nothing here keeps state or a pointer, so threads may change
 * different copies. */
#ifndef CHORALE_SIM_ADVICE_COSTS_H
#define CHORALE_SIM_ADVICE_COSTS_H

#include "base/formats/profile.h"
#include "sim/platform/platform.h"

enum cost { COST_BANDWIDTH, COST_LATENCY, COST_REDUCTION, COST_INTRA, COST_LATENESS, COSTS };
extern const char *const cost_names[COSTS + 1]; /* the last is "nothing" */

/* Return false, and change nothing, if a job on this layout cannot have the cost. */
bool cost_remove(enum cost cost, const struct layout *layout, struct platform *platform, struct profile *profile);
/* True if the figure behind a cost is only a default of chorale, which neither the user nor a log has set. `library` is
 * the one that exchanges, or NULL for a schedule. */
bool cost_is_assumed(enum cost cost, const struct layout *layout, const struct platform *platform,
                     const struct profile *profile, const char *library);

/* How a GPU's data pass through host memory when chorale's own schedules send them. */
enum staging {
    STAGING_NONE,
    STAGING_VECTOR,   /* chorale.launch copies a whole bucket to the host, exchanges it there, and copies it back. */
    STAGING_SEGMENTS, /* chorale train copies the segments between nodes while others travel, and adds on the GPU. */
};
#define STAGING_NAMES "none|vector|segments"
const char *staging_name(enum staging staging);

/* The fields are those of struct profile. If `call_s` is 0, messages within a node pay `message_s` too. */
struct host_costs {
    double message_s, call_s, copy_rate, coder_rate;
};
/* Return the costs that were measured for a GPU's profile, or else the estimates. `profile` may be NULL. */
struct host_costs host_costs_of(const struct profile *profile);
/* Raise the processor's times for sends, receives and CUDA calls to those of `host`. */
void costs_of_host(struct host_costs host, struct platform *platform);
/* Let a GPU reduce, mix, convert 16-bit floats, and code the formats that have a kernel. The host encodes the others. */
void costs_on_gpu(struct host_costs host, struct platform *platform);
/* Raise the costs to those of this path. A platform that was fitted to chorale's schedules keeps what was measured. */
void costs_staged(enum staging staging, struct host_costs host, const struct layout *layout, struct platform *platform);

/* Describe one of the `shards` groups in which the workers with the same shard exchange. Consecutive workers form a
 * replica. The group gets its share of the interfaces. Returns STATUS_USAGE if the groups would differ.
 * The layout is replaced, and the caller releases it even after a failure. */
enum status costs_of_shard(int shards, struct layout *layout, struct platform *platform);

#endif
