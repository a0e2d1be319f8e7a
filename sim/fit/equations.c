/* equations.c - iteratively reweighted least squares. Coordinate descent keeps the figures nonnegative. */
#include "sim/fit/equations.h"

#include <math.h>

enum { REWEIGHTINGS = 40, DESCENTS = 300, UNGUIDED_REWEIGHTINGS = 60, UNGUIDED_DESCENTS = 100000 };
constexpr double LEAST_ERROR = 1e-2; /* This floor keeps the weight of an exact row finite. */
constexpr double LEAST_RATIO = 1e-3;
constexpr double ALIKE = 0.05; /* This weight pulls neighbouring slopes together. */
constexpr double STAYS = 1e-3; /* This weight pulls a figure towards its guess. */
constexpr double SMALL = 0.05; /* In relative differences, a figure counts as at least this fraction of its guess. */
constexpr double CONVERGED = 1e-14; /* The descent ends when it changes the fitted times by less than this fraction. */
constexpr double NOISE = 1e-9; /* A figure that explains less than this fraction of the times is a rounding error. */

/* The normal equations a x = b. */
struct normal {
    double a[FIGURES][FIGURES], b[FIGURES];
    double weight; /* of all rows */
};

double equations_ratio(const struct figures *shares, const struct figures *figures)
{
    double ratio = 0;
    for (int k = 0; k < FIGURES; k++)
        ratio += shares->value[k] * figures->value[k];
    return ratio;
}

/* The weight turns the row's squared error into abs(log(ratio)). Plain relative errors would favour low estimates. */
static void add_row(struct normal *normal, const struct figures *shares, const struct figures *figures)
{
    const double ratio = fmax(equations_ratio(shares, figures), LEAST_RATIO), *share = shares->value;
    const double off = fabs(log(ratio)), error = fabs(ratio - 1), slope = error > LEAST_ERROR ? off / error : 1;
    const double weight = slope * slope / fmax(off, LEAST_ERROR);
    normal->weight += weight;
    for (int i = 0; i < FIGURES; i++) {
        normal->b[i] += weight * share[i];
        for (int k = 0; k < FIGURES; k++)
            normal->a[i][k] += weight * share[i] * share[k];
    }
}

static void add_preferences(struct normal *normal, const double *guess, const double *figure)
{
    for (int k = 0; k < FIGURES; k++) {
        if (guess[k] == 0)
            continue;
        const double stays = STAYS / pow(fmax(guess[k], figure[k]), 2);
        normal->a[k][k] += stays;
        normal->b[k] += stays * guess[k];
        if (k >= FIGURE_FAR || k % (1 + SLOPES) < 2 || guess[k - 1] == 0)
            continue;
        const double alike = ALIKE / pow(fmax(SMALL * guess[k], (figure[k - 1] + figure[k]) / 2), 2);
        normal->a[k][k] += alike;
        normal->a[k - 1][k - 1] += alike;
        normal->a[k][k - 1] -= alike;
        normal->a[k - 1][k] -= alike;
    }
}

/* Improve each figure whose `fitted` entry is not 0. Returns the weighted mean change of the rows' ratios. */
static double descend(const struct normal *normal, const double *fitted, double *figure)
{
    double change = 0;
    for (int i = 0; i < FIGURES; i++) {
        double rest = normal->b[i];
        if (fitted[i] == 0)
            continue;
        for (int k = 0; k < FIGURES; k++)
            rest -= normal->a[i][k] * figure[k];
        const double improved = fmax(0, figure[i] + rest / normal->a[i][i]);
        change += fabs(improved - figure[i]) * normal->b[i];
        figure[i] = improved;
    }
    return change / normal->weight;
}

void equations_solve(const struct figures *shares, size_t count, const struct figures *guess, struct figures *figures)
{
    for (int round = 0; round < REWEIGHTINGS; round++) {
        struct normal normal = {};
        for (size_t i = 0; i < count; i++)
            add_row(&normal, &shares[i], figures);
        add_preferences(&normal, guess->value, figures->value);
        for (int i = 0; i < DESCENTS; i++)
            (void)descend(&normal, guess->value, figures->value);
    }
}

struct figures equations_solve_unguided(const struct figures *shares, size_t count)
{
    struct figures figures = {};
    for (int round = 0; round < UNGUIDED_REWEIGHTINGS; round++) {
        struct normal normal = {};
        for (size_t i = 0; i < count; i++)
            add_row(&normal, &shares[i], &figures);
        /* Admit one figure after the other, so that each explains only what the earlier ones cannot. */
        double fitted[FIGURES] = {};
        for (int k = 0; k < FIGURES; k++) {
            fitted[k] = normal.b[k];
            for (int i = 0; fitted[k] > 0 && i < UNGUIDED_DESCENTS; i++)
                if (descend(&normal, fitted, figures.value) < CONVERGED)
                    break;
        }
        for (int k = 0; k < FIGURES; k++)
            figures.value[k] = figures.value[k] * normal.b[k] > NOISE * normal.weight ? figures.value[k] : 0;
    }
    return figures;
}
