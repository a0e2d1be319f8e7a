/* equations.h - nonnegative figures that make sums of them match measured times. All functions are pure. */
#ifndef CHORALE_SIM_FIT_EQUATIONS_H
#define CHORALE_SIM_FIT_EQUATIONS_H

#include <stddef.h>

enum { SLOPES = 7 }; /* the times per byte of a link's pieces, and of all further bytes */
/* A link's latency is followed by its slopes. FIGURE_FAR is the latency that a far message adds. */
enum figure {
    FIGURE_INTRA = 0,
    FIGURE_INTER = 1 + SLOPES,
    FIGURE_FAR = 2 * (1 + SLOPES),
    FIGURE_REDUCE,
    FIGURE_REDUCE_BEYOND,
    FIGURE_STAGE,
    FIGURE_FANOUT,
    FIGURES
};

struct figures {
    double value[FIGURES];
};

/* Improve *figures, so that each of the `count` equations sum(share * figure) = 1 holds as well as it can. The measure
 * is the sum of abs(log(sum)), which outliers hardly move. Where the equations leave a choice, a link's neighbouring
 * slopes become alike, and a figure stays near its `guess`. A figure whose guess is 0 is not changed. */
void equations_solve(const struct figures *shares, size_t count, const struct figures *guess, struct figures *figures);

#endif
