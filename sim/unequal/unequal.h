/* unequal.h - the part of a platform that tells nodes, sites and pairs apart. The struct owns no memory, and is zero
 * for a platform of equal nodes. docs/formats.md describes its lines in a platform file.
 *
 * Nodes and sites are numbered from 0. Errors in a file are STATUS_FORMAT. All functions are thread-safe. */
#ifndef CHORALE_SIM_UNEQUAL_H
#define CHORALE_SIM_UNEQUAL_H

#include "base/lines.h"
#include "base/text.h"

enum { OWN_NODES_MOST = 1024, SITES_MOST = 256, PAIRS_MOST = 4096, SITE_NAME_BYTES = 48 };
constexpr double LARGEST_NODE = 1e6;    /* workers of a node, or nodes of a site */
constexpr double LONGEST_LATENCY = 1e3; /* seconds */
constexpr double FASTEST_RATE = 1e18;   /* bytes per second */

struct link {
    double latency_s, seconds_per_byte;
};

/* Consecutive nodes. After the last site's nodes, the sites repeat. */
struct site {
    char name[SITE_NAME_BYTES];
    int end;                 /* the number of nodes in this site and the earlier ones */
    double seconds_per_byte; /* of the port that its nodes share; 0 = that of the far link */
};

/* One direction between two nodes or two sites. It is a resource of its own. */
struct pair {
    int from, to;
    struct link link; /* a negative latency = that of the inter or far link */
    bool mirrored;    /* only the opposite direction was given */
    bool guessed;     /* its rate is only the lowest of a table */
};

struct unequal {
    /* A node's own interface. A time per byte of 0 means the inter link's. No message of the node has less latency. */
    struct link node[OWN_NODES_MOST];
    int nodes; /* all later entries are 0 */
    struct site site[SITES_MOST];
    int sites;
    bool has_site_lines;          /* Otherwise the names in tables become sites. */
    struct pair pair[PAIRS_MOST]; /* sorted by `from`, then by `to` */
    int pairs;
    bool pairs_of_nodes;     /* otherwise of sites */
    double table_s_per_byte; /* of the slowest pair in a table; 0 if no table has a rate */
};

static inline bool unequal_any(const struct unequal *unequal)
{
    return unequal->nodes > 0 || unequal->sites > 0 || unequal->pairs > 0;
}

static inline struct link unequal_node(const struct unequal *unequal, int node)
{
    return node < unequal->nodes ? unequal->node[node] : (struct link){0, 0};
}

/* Return the pair of two nodes, or of two sites, or NULL. */
const struct pair *unequal_pair(const struct unequal *unequal, int from, int to);
/* Add a pair. It also serves the opposite direction until that is added. Each direction can be added once. */
enum status unequal_add_pair(struct unequal *unequal, int from, int to, struct link link);
/* Find two node numbers or two names of sites. If `creates`, an unknown name adds a site of one node. */
enum status unequal_find_ends(struct unequal *unequal, const char *from, const char *to, bool creates,
                              int end[static 2]);
/* Add the pairs of a table, which may supply the figures that known pairs lack. `added` has all sites of `unequal`, and
 * may have further ones. */
enum status unequal_merge(struct unequal *unequal, const struct unequal *added);

/* Read the current line if it is `site`, `link pair`, or `link inter` with node=. Otherwise return STATUS_AGAIN. */
enum status unequal_read(const struct lines *lines, struct unequal *unequal);
void unequal_text(const struct unequal *unequal, struct text *text);

/* ---- unmeasured.c ---- */

/* Give each direction without a delay that of the opposite one. */
void unequal_mirror_delays(struct unequal *unequal);
/* A table of rates says nothing of the pairs that it lacks, so give them its lowest rate. The nodes' own rate would
 * attract all traffic. This does nothing if the pairs would exceed PAIRS_MOST. */
void unequal_guess_rates(struct unequal *unequal);
/* If some pairs have a rate, append a sentence on those that have none of their
 * own. It has no final full stop. Returns their number, with both directions as one. */
int unequal_describe_unmeasured(const struct unequal *unequal, struct text *text);

#endif
