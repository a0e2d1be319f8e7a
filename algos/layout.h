/* layout.h - which node and site each worker of a team is on. */
#ifndef CHORALE_ALGOS_LAYOUT_H
#define CHORALE_ALGOS_LAYOUT_H

#include "base/status.h"
#include "base/text.h"

struct layout {
    int workers;
    int nodes;
    int *node_of; /* each worker's node; nodes are numbered from 0 by their lowest rank; freed by layout_release() */
    int sites;    /* 0 unless there are several. A site is a group of nodes, far from the others. */
    int *site_of; /* each worker's site, numbered and freed in the same way; NULL if `sites` is 0 */
    /* Algorithms do not sort the workers by node (node_order.h). Runs that began before 0.9.0 need this. */
    bool keeps_rank_order;
};

/* Put all workers on one node. */
enum status layout_flat(int workers, struct layout *layout);
/* Parse "2x4" (two nodes of four) or "4+2". A slash separates sites, as in "2x4/4+2". If `workers` is positive, the
 * layout must have that many workers; a mismatch returns STATUS_USAGE. */
enum status layout_parse(const char *text, int workers, struct layout *layout);
/* Put `group` workers on each node. The last node may have fewer. */
enum status layout_groups(int workers, int group, struct layout *layout);
enum status layout_copy(const struct layout *from, struct layout *to);
/* Workers with equal labels form a site. `label` has a number from 0 for each worker, or is NULL for one site. */
enum status layout_set_sites(struct layout *layout, const int *label);
/* Build the layout of a subset of the workers. Nodes and sites are renumbered in order of first appearance. */
enum status layout_of_members(const struct layout *real, const int *workers, int count, struct layout *sub);
/* Return a view of a layout with sites, in which they are the nodes. Do not release it. */
static inline struct layout layout_sites_as_nodes(const struct layout *layout)
{
    return (struct layout){.workers = layout->workers, .nodes = layout->sites, .node_of = layout->site_of};
}
/* Return a view of a layout without its sites. Do not release it. */
static inline struct layout layout_without_sites(const struct layout *layout)
{
    struct layout nodes = *layout;
    nodes.sites = 0;
    nodes.site_of = nullptr;
    return nodes;
}
void layout_describe(const struct layout *layout, struct text *text);       /* "2x4", "4+2", "1x8" */
void layout_describe_sites(const struct layout *layout, struct text *text); /* the same, or "2x4/4+2" */
void layout_release(struct layout *layout);

#endif
