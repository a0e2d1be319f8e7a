/* equations.h - fits a platform's parameters, such as latencies and times per byte, to measured times.
 *
 * The code calls these parameters figures; none may be negative. Each measurement gives one linear equation,
 * sum(share * figure) = 1, whose left side is the predicted time divided by the measured time. The solver minimises the
 * sum of abs(log(left side)), which outliers hardly move. All functions are pure. */
#ifndef CHORALE_SIM_EQUATIONS_H
#define CHORALE_SIM_EQUATIONS_H

#include <stddef.h>

constexpr int SLOPES = 7; /* A link has a time per byte, or slope, for each of its pieces and for all further bytes. */
/* A link's latency is followed by its slopes. FIGURE_FAR is the latency that a far message adds. */
enum figure {
    FIGURE_INTRA = 0,
    FIGURE_INTER = 1 + SLOPES,
    FIGURE_FAR = 2 * (1 + SLOPES),
    FIGURE_REDUCE,
    FIGURE_REDUCE_BEYOND,
    FIGURE_STAGE,
    FIGURE_FANOUT,
    FIGURE_GIVEN, /* 1 if the platform has costs that are not fitted, else 0 */
    FIGURES
};

struct figures {
    double value[FIGURES];
};

/* Return the left side of one equation. */
double equations_ratio(const struct figures *shares, const struct figures *figures);
/* Improve *figures to fit `count` equations. Where the equations leave a choice, a link's neighbouring slopes become
 * alike, and a figure stays near its `guess`. A figure whose guess is 0 is not changed. */
void equations_solve(const struct figures *shares, size_t count, const struct figures *guess, struct figures *figures);
/* Fit the figures without a guess, whatever they stand for. If two explain the times equally well, the first is used. */
struct figures equations_solve_unguided(const struct figures *shares, size_t count);

#endif
