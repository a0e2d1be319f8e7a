/* work.h - estimates how much work the simulation of a schedule is, and states the simulator's limits. */
#ifndef CHORALE_SIM_WORK_H
#define CHORALE_SIM_WORK_H

#include "sim/sim.h"

constexpr int SIM_APART_EVENTS_MOST = 1000000; /* of sim_train(); see struct network */
constexpr int SIM_WORKERS_MOST = 16384;
constexpr size_t SIM_BYTES_MOST = (size_t)64 << 40;   /* in one vector */
constexpr double SIM_SEGMENTS_MOST = 4294967296.0;    /* in one exchange, by all workers; this takes hours */
constexpr double SIM_PAIRS_MOST = 67108864.0;         /* of a sender and a receiver; each needs about 100 bytes */
constexpr double SIM_BUCKET_TIMES_MOST = 1073741824.; /* buckets times workers; each needs 8 bytes */

/* Totals over all workers. */
struct sim_work {
    double messages, segments, bytes;
    double pairs;   /* of a sender and a receiver */
    double largest; /* the bytes of one message */
};

/* Estimate the work from a sample of the workers, for `count` elements of `size` bytes. A segment has `segment` bytes;
 * 0 = messages are not split. */
enum status sim_work_estimate(const struct shape *shape, size_t count, size_t size, size_t segment,
                              struct sim_work *work);
/* Like sim_work_estimate(), but returns STATUS_REFUSED beyond the limits. */
enum status sim_work_check(const struct shape *shape, size_t count, size_t size, size_t segment, struct sim_work *work);
/* Find whether a node sends to several other nodes. Only the first, the middle and the last node are examined. */
enum status sim_work_fans_out(const struct shape *shape, const struct layout *layout, bool *fans_out);
/* Hash the ops of a few workers, and the nodes of all. Equal schedules of different algorithms get equal hashes. */
enum status sim_work_hash(const struct shape *shape, const struct layout *layout, uint64_t *hash);

#endif
