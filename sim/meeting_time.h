/* meeting_time.h - the time and the bytes that a meeting or a join takes. Only files in sim/ use it. */
#ifndef CHORALE_SIM_MEETING_TIME_H
#define CHORALE_SIM_MEETING_TIME_H

#include "algos/plan/meetings.h"
#include "sim/training.h"

struct meeting_timer {
    struct training *training;  /* its region owns all memory, and its network counts the totals */
    double *interface_free_s;   /* of each node; those of the sites follow from index `workers` on, then the pairs */
    struct layout members;      /* the nodes of the latest entry's members */
    int *node;                  /* the platform's number for each node of `members` */
    int *like;                  /* the first node of the platform that has the same links as that one */
    int *site_of, *site, sites; /* the same for sites: of each node of `members`, and the platform's number */
    struct mean_cost *cache;
    size_t cached, capacity;
};

enum status meeting_timer_init(struct meeting_timer *timer, struct training *training);
/* The members average `means` vectors, and each one that is behind receives `copies` vectors. This sets entry->bytes, and
 * advances *time_s from the start of these transfers to their end. */
enum status meeting_time(struct meeting_timer *timer, struct meetings_entry *entry, int means, int copies,
                         double *time_s);

#endif
