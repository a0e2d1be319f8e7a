/* mixing_ops.h - the state and the ops of a gossip turn's schedule. Private to algos/mixing/. */
#ifndef CHORALE_ALGOS_MIXING_OPS_H
#define CHORALE_ALGOS_MIXING_OPS_H

#include "algos/mixing/mixing_internal.h"

/* The matrix between the groups in one turn, stored by rows and by columns. Both are sorted. */
struct matrix {
    struct groups groups;
    double *self;             /* the diagonal */
    size_t *row, *column;     /* start offsets into `edges` and `receivers`, per group */
    struct graph_edge *edges; /* incoming edges, sorted by receiver */
    int *receivers;           /* destination groups, sorted by sender */
    bool rounded;             /* see mixing_round_weights() */
    bool spares;              /* see mixing_spare_weights() */
    bool *is_coded;           /* for each group: it sends differences; see mixing_keep_links() */
    bool is_fresh;
    char description[DESCRIPTION_BYTES];
};

/* The scratch planes of a schedule that keeps links. Each coded sender has a plane of the last kind. */
enum link_plane : uint32_t { PLANE_DIFFERENCE, PLANE_SENT, PLANE_RECEIVED };

/* The emit() of a shape whose state is a struct matrix. */
enum status mixing_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink);
/* Return the most chunks that one member of the group owns. */
uint32_t mixing_largest_share(const struct groups *groups, int group);
uint32_t mixing_first_chunk(const struct groups *groups, int rank); /* of the worker's own share */
/* Round down to 12 significant bits and to a multiple of 2^-24, so that sums up to 1 are exact in f32. */
double mixing_round_weight(double weight);

#endif
