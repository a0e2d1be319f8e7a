/* group.h - the parts of a group that training methods use. */
#ifndef CHORALE_COMM_LIBRARY_GROUP_H
#define CHORALE_COMM_LIBRARY_GROUP_H

#include "comm/control/rank_names.h"
#include "comm/library/program_cache.h"
#include "comm/library/queue.h"

bool group_has_failed(const chorale_group *group);
/* The members' names in messages. Simulated workers have no group, so `group` may be NULL. */
struct rank_names group_names(const chorale_group *group);
struct queue *group_queue(const chorale_group *group);
const struct layout *group_layout(const chorale_group *group);
const struct wire_format *group_wire(const chorale_group *group);
/* Fails if the group is NULL, or belongs to the parent of a fork(). */
enum status group_programs(chorale_group *group, struct shared_programs **programs);

/* messages.c: report the ops of a ring or a gossip turn, on `count` floats from element `offset` on. */
enum status messages_report(const struct shape *shape, int rank, size_t offset, size_t count,
                            chorale_on_message *report, void *context);

#endif
