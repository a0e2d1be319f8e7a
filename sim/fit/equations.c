/* equations.c - iteratively reweighted least squares. Coordinate descent keeps the figures nonnegative. */
#include "sim/fit/equations.h"

#include <math.h>

enum { REWEIGHTINGS = 40, DESCENTS = 300 };
#define LEAST_ERROR 1e-2 /* keeps the weight of an exact row finite */
#define LEAST_RATIO 1e-3
#define ALIKE 0.05 /* the weight of the relative difference of two slopes */
#define STAYS 1e-3 /* the weight of the relative distance from the guess */
#define SMALL 0.05 /* of the guess; smaller figures count as this large in relative differences */

/* The normal equations a x = b. */
struct normal {
    double a[FIGURES][FIGURES], b[FIGURES];
};

static void add_row(struct normal *normal, const double *share, const double *figure)
{
    double ratio = 0;
    for (int k = 0; k < FIGURES; k++)
        ratio += share[k] * figure[k];
    ratio = fmax(ratio, LEAST_RATIO);
    const double off = fabs(log(ratio)), error = fabs(ratio - 1), slope = error > LEAST_ERROR ? off / error : 1;
    const double weight = slope * slope / fmax(off, LEAST_ERROR);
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

static void descend(const struct normal *normal, const double *guess, double *figure)
{
    for (int i = 0; i < FIGURES; i++) {
        double rest = normal->b[i];
        if (guess[i] == 0)
            continue;
        for (int k = 0; k < FIGURES; k++)
            rest -= normal->a[i][k] * figure[k];
        figure[i] = fmax(0, figure[i] + rest / normal->a[i][i]);
    }
}

void equations_solve(const struct figures *shares, size_t count, const struct figures *guess, struct figures *figures)
{
    for (int round = 0; round < REWEIGHTINGS; round++) {
        struct normal normal = {0};
        for (size_t i = 0; i < count; i++)
            add_row(&normal, shares[i].value, figures->value);
        add_preferences(&normal, guess->value, figures->value);
        for (int i = 0; i < DESCENTS; i++)
            descend(&normal, guess->value, figures->value);
    }
}
