/* mixing.h - a gossip graph set up for one team of workers: its matrices W(turn), and their schedules.
 *
 * With over=nodes, the workers of each node compute their exact mean, and the graph G connects the nodes. W is then
 * the composed matrix, which still has one row per worker. For worker i on node a and worker j on another node b,
 *
 *   w_ij = g_ab * (size of the smallest node) / (size of a * size of b).
 *
 * The workers of a node share the rest of each column equally. W therefore has the traits of G, even for unequal nodes.
 * With over=sites, sites take the place of nodes.
 *
 * The vertices are numbered in the order of node_order.h, except in a graph from a file, which names ranks. All functions
 * here take and return ranks.
 */
#ifndef CHORALE_ALGOS_MIXING_H
#define CHORALE_ALGOS_MIXING_H

#include "algos/node_order.h"
#include "algos/spec.h"

struct mixing; /* not thread-safe */

/* Set up the graph that option `key` of request->options names, for the request's layout and seed. Returns
 * STATUS_REFUSED if the graph does not support the worker count, and STATUS_INTERNAL if its weights lack a
 * trait that it declares. */
enum status mixing_create(const struct shape_request *request, const char *key, struct mixing **mixing);
/* Like mixing_create(), for a spec from spec_parse_graph(). */
enum status mixing_from_spec(const struct spec *graph, const struct layout *layout, uint64_t seed,
                             struct mixing **mixing);
void mixing_destroy(struct mixing *mixing); /* accepts NULL */

/* Return the order of the workers in the graph, or NULL if it is that of their ranks. */
const struct node_order *mixing_order(const struct mixing *mixing);
/* Return the number of turns after which W repeats, or 0 if it never repeats. */
uint64_t mixing_period(const struct mixing *mixing);
/* Return STATUS_REFUSED, and suggest other graphs, unless the graph has all traits in `needs` (enum graph_trait). */
enum status mixing_require(const struct mixing *mixing, unsigned needs);
/* Return STATUS_REFUSED unless repeated mixing leads all vertices to the mean. Disconnected and periodic graphs
 * fail. A graph that never repeats is accepted. */
enum status mixing_require_consensus(const struct mixing *mixing);
/* Return w_ii of W(turn). */
double mixing_share(const struct mixing *mixing, int rank, uint64_t turn);
/* Compute to = W(turn) from. Both arrays have one value per worker and must not overlap. */
void mixing_apply(const struct mixing *mixing, uint64_t turn, const double *from, double *to);
/* Create the schedule that applies W(turn) to vectors; run it with REDUCE_SUM. Free it with shape_destroy(). */
enum status mixing_schedule(const struct mixing *mixing, uint64_t turn, struct shape **shape);
/* Make each row of such a schedule sum to exactly 1 in f32. The weights of peers are rounded down to 12 bits, and the
 * worker's own weight takes the rest. The graph must be row-stochastic. */
void mixing_round_weights(struct shape *shape);
/* Adapt such a schedule to a lossy wire format. Each worker then keeps its rounding errors in its own
 * vector, so the workers' sum does not change, and no small update is lost. Groups need one scratch plane. The
 * messages stay the same, except that the allgather in a group of more than 8 workers sends each share twice. */
void mixing_spare_weights(struct shape *shape);
/* True if a schedule of any algorithm is adapted in that way. It then needs no error feedback. */
bool mixing_spares_weights(const struct shape *shape);
/* Adapt such a schedule to a format with `page` values per page. A vertex that sends to another node then sends only the
 * encoded difference from its last message in this turn of the period. Both ends keep the decoded copy, in the last
 * shape->links scratch planes. A schedule that `is_fresh` sends f32, and fills them. */
enum status mixing_keep_links(struct shape *shape, const struct layout *layout, size_t page, bool is_fresh);
/* Of each such plane, a worker uses at most so many elements, from this one on. `count` is the vector's length. */
size_t mixing_link_elements(const struct shape *shape, size_t count);
size_t mixing_link_start(const struct shape *shape, int rank, size_t count);
/* Find out whether the errors die away on a graph with a period, if each message has this relative squared error. */
enum status mixing_links_are_stable(const struct mixing *mixing, double error, bool *is_stable);
/* Create a schedule that spares the weights, for the mean of all `workers`. Their results differ by their rounding errors. */
enum status mixing_spared_mean(int workers, struct shape **shape);

constexpr int MIXING_GAP_WORKERS = 128;

struct mixing_figures {
    int degree;      /* largest number of peers that a worker (or node) sends to or receives from in one turn */
    uint64_t period; /* 0 if the graph never repeats */
    /* The factor by which one turn shrinks the workers' disagreement in the long run. The spectral gap is 1 minus this.
     * For period T it is |lambda_2| ^ (1/T) of W(T-1) ... W(0), or NAN for some large graphs (see below). */
    double contraction;
    /* If this is not 0, `contraction` is only an estimate: the root mean square over this many turns (period 0). */
    uint64_t estimated_from;
    /* turns until all workers hold the exact mean; 0 if two periods are not enough, and for period 0 */
    uint64_t exact_after;
    const char *unit; /* This string constant names the vertices: "workers", "nodes" or "sites". */
};
enum status mixing_analyse(const struct mixing *mixing, struct mixing_figures *figures);

/* Above MIXING_GAP_WORKERS workers, the contraction is known for circulant graphs, and for static symmetric graphs of
 * up to this many workers. */
constexpr int MIXING_SYMMETRIC_WORKERS = 1024;

#endif
