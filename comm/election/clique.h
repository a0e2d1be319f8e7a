/* clique.h - finds the best set of sites that may form a generation. The functions are pure. */
#ifndef CHORALE_COMM_ELECTION_CLIQUE_H
#define CHORALE_COMM_ELECTION_CLIQUE_H

#include "comm/bootstrap/job.h"
#include "comm/election/site_set.h"

struct site_graph {
    int sites, primary;
    site_set linked[JOB_SITES_MOST];    /* symmetric, and without the site itself */
    uint64_t freshness[JOB_SITES_MOST]; /* 0 for a site without a model of the job */
};

/* A quorum has more than half of all sites, or exactly half with the primary one, so any two quorums share a site.
 * If none of them has a model, they would begin a new job, and that needs all sites. The links do not matter here. */
bool clique_is_quorum(const struct site_graph *graph, site_set sites);

/* Return the best quorum that includes `site` and in which all pairs are linked, or the empty set. A larger one is
 * better. Among equally large ones, the one with the fresher models is better, and then the one with the lower
 * numbers. This order is the same for all sites, so all members of the best quorum of all find that one. */
site_set clique_best(const struct site_graph *graph, int site);

/* Return the site that this order prefers. `sites` must not be empty. */
int clique_preferred(const struct site_graph *graph, site_set sites);

#endif
