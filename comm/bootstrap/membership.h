/* membership.h - decides which workers form the next generation of a job that tolerates lost workers (job.h).
 *
 * Each worker listens on one port for its whole life. Worker 0 uses the job's address. A notice is one signed record
 * on a connection of its own, and the kernel queues it while the receiver computes.
 *
 * After a failure, each member sends notices to the lowest member that it has not given up. That leader sends notices
 * to all. A member is dead if its port refuses connections, and silent if it sends nothing for one deadline. Once no
 * member is in doubt, the leader starts a control server and invites the others. If that fails, they start over.
 * Until then, a silent member that sends a notice is present again.
 * After a silent leader, the other members get more than two deadlines, because they notice the failure one by one.
 * These waits run at the same time: a member then calls all others until a lower one answers.
 *
 * Silent members could be alive behind a broken link. The leader therefore needs more present members than silent
 * ones, and each worker accepts one invitation at a time. So two parts of a job cannot both continue,
 * unless a firewall makes living members look dead. nn/train/tolerance.h covers that case.
 *
 * A new process applies to worker 0. While worker 0 is missing, the leader looks for it at the job's address.
 * A new process that has missed the end of its joining says so when a member calls it, and counts as new again.
 *
 * Sites use comm/election instead, because none of them is special, and any link between them can fail.
 */
#ifndef CHORALE_COMM_BOOTSTRAP_MEMBERSHIP_H
#define CHORALE_COMM_BOOTSTRAP_MEMBERSHIP_H

#include "comm/bootstrap/join.h"

struct membership;

/* `env` must be of kind LAUNCHER_ADDRESS. `options` is copied. Call membership_close() even after a failure. */
enum status membership_open(const struct environment *env, const struct job_options *options, double deadline,
                            struct membership **membership);
void membership_close(struct membership *membership); /* accepts NULL */

/* Form the next generation. The first one needs all workers. The caller must have closed the previous channel. */
enum status membership_join(struct membership *membership, struct joined *joined);

/* These implement their job_*() counterparts. */
bool membership_has_joiner(struct membership *membership);
int membership_generation(const struct membership *membership);
int membership_worker(const struct membership *membership, int rank);

#endif
