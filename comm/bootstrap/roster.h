/* roster.h - decides which workers form the next generation of a job that tolerates lost workers (job.h).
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
 * ones, and each worker accepts one invitation at a time. So two parts of a job cannot both continue.
 *
 * A new process applies to worker 0. While worker 0 is missing, the leader looks for it at the job's address.
 *
 * Sites (struct job_sites) hold another roll call, in which no site is special. roster_sites.c describes it.
 */
#ifndef CHORALE_COMM_BOOTSTRAP_ROSTER_H
#define CHORALE_COMM_BOOTSTRAP_ROSTER_H

#include "comm/bootstrap/join.h"

struct roster;

/* `env` must be of kind LAUNCHER_ADDRESS, and has a site's own address. `options` is copied. Call roster_close() even after a failure. */
enum status roster_open(const struct environment *env, const struct job_options *options, double deadline,
                        struct roster **roster) MUST_CHECK;
void roster_close(struct roster *roster); /* accepts NULL */

/* Form the next generation. The first one needs all workers. The caller must have closed the previous channel. */
enum status roster_join(struct roster *roster, struct joined *joined) MUST_CHECK;

/* These implement their job_*() counterparts. */
bool roster_has_applicant(struct roster *roster);
int roster_generation(const struct roster *roster);
int roster_worker(const struct roster *roster, int rank);
int roster_leaders_port(const struct roster *roster);
bool roster_site_host(const struct roster *roster, char *host, size_t room);
int roster_port(const struct roster *roster, enum job_port which);

#endif
