/* mixing_spectrum.c - the contraction of graphs that are too large for dense matrices. */
#include <complex.h>
#include <math.h>
#include <stdlib.h>

#include "algos/mixing/mixing_internal.h"
#include "base/rng.h"

constexpr double EXHAUSTED = 1e-10; /* A Lanczos vector of this norm holds only rounding errors. */
constexpr int BISECTIONS = 52;

/* ---- circulant graphs ---- */

/* Apply a row to random values, with each peer's number reduced by `shift`. */
static double row_signature(const struct mixing *mixing, int shift, uint64_t turn)
{
    const int n = mixing->groups.count;
    const struct graph_row row = mixing_group_row(mixing, shift, turn);
    double sum = row.self * rng_uniform(turn, 0);
    for (int e = 0; e < row.edges; e++)
        sum += row.edge[e].weight * rng_uniform(turn, (uint64_t)((row.edge[e].peer - shift + n) % n));
    return sum;
}

static bool is_circulant(const struct mixing *mixing)
{
    for (uint64_t turn = 0; turn < mixing_period(mixing); turn++) {
        const double first = row_signature(mixing, 0, turn);
        for (int vertex = 1; vertex < mixing->groups.count; vertex++)
            if (fabs(row_signature(mixing, vertex, turn) - first) > 1e-12)
                return false;
    }
    return true;
}

/* All circulant matrices have the Fourier modes as eigenvectors, so the eigenvalues of the turns multiply. */
static double circulant_contraction(const struct mixing *mixing)
{
    const int64_t n = mixing->groups.count;
    const double angle = 2 * acos(-1) / (double)n, exponent = 1 / (double)mixing_period(mixing);
    double largest = 0;
    for (int64_t mode = 1; mode <= n / 2; mode++) {
        double product = 1;
        for (uint64_t turn = 0; turn < mixing_period(mixing); turn++) {
            const struct graph_row row = mixing_group_row(mixing, 0, turn);
            double complex value = row.self;
            for (int e = 0; e < row.edges; e++)
                value += row.edge[e].weight * cexp((double complex)I * angle * (double)(mode * row.edge[e].peer % n));
            product *= pow(cabs(value), exponent);
        }
        largest = fmax(largest, product);
    }
    return largest;
}

/* ---- static symmetric graphs ---- */

/* One row of a symmetric tridiagonal matrix. */
struct band {
    double diagonal, left;
};

/* True if the matrix has an eigenvalue below -bound or above bound. The signs of the pivots tell (Sylvester). */
static bool exceeds(const struct band *band, size_t rows, double bound)
{
    double above = 1, below = 1;
    for (size_t k = 0; k < rows; k++) {
        above = bound - band[k].diagonal - band[k].left * band[k].left / above;
        below = bound + band[k].diagonal - band[k].left * band[k].left / below;
        if (above <= 0 || below <= 0)
            return true;
    }
    return false;
}

/* Remove the mean of x, scale x to norm 1, and return its norm before that. */
static double centre(double *x, size_t n)
{
    double mean = 0, sum = 0;
    for (size_t i = 0; i < n; i++)
        mean += x[i] / (double)n;
    for (size_t i = 0; i < n; i++)
        sum += (x[i] - mean) * (x[i] - mean);
    for (size_t i = 0; i < n && sum > 0; i++)
        x[i] = (x[i] - mean) / sqrt(sum);
    return sqrt(sum);
}

/* Lanczos' method on disagreements. n steps would be exact without rounding, which delays the extreme eigenvalues but
 * does not falsify them. `memory` holds 3 n zeros, and `band` 2 n rows. */
static double symmetric_contraction(const struct mixing *mixing, double *memory, struct band *band)
{
    const size_t n = (size_t)mixing->groups.workers;
    double *previous = memory, *x = memory + n, *next = memory + 2 * n, left = 0, low = 0, high = 1;
    size_t rows = 0;
    for (size_t i = 0; i < n; i++)
        x[i] = rng_uniform(0, i);
    (void)centre(x, n);
    do {
        double diagonal = 0, *const spare = previous;
        mixing_apply(mixing, 0, x, next);
        for (size_t i = 0; i < n; i++)
            diagonal += x[i] * (next[i] -= left * previous[i]);
        for (size_t i = 0; i < n; i++)
            next[i] -= diagonal * x[i];
        band[rows++] = (struct band){diagonal, left};
        left = centre(next, n);
        previous = x;
        x = next;
        next = spare;
    } while (rows < 2 * n && left > EXHAUSTED);
    for (int k = 0; k < BISECTIONS; k++)
        *(exceeds(band, rows, (low + high) / 2) ? &low : &high) = (low + high) / 2;
    return high;
}

enum status mixing_large_contraction(const struct mixing *mixing, double *contraction)
{
    const size_t n = (size_t)mixing->groups.workers;
    const unsigned needs = GRAPH_STATIC | GRAPH_SYMMETRIC;
    enum status status = STATUS_OK;
    struct band *band = nullptr;
    double *memory;
    *contraction = is_circulant(mixing) ? circulant_contraction(mixing) : (double)NAN;
    if (!isnan(*contraction) || (mixing->traits & needs) != needs || n > MIXING_SYMMETRIC_WORKERS)
        return STATUS_OK;
    TRY(NEW(memory, 3 * n));
    TRY_TO(done, NEW(band, 2 * n));
    *contraction = symmetric_contraction(mixing, memory, band);
done:
    free(band);
    free(memory);
    return status;
}
