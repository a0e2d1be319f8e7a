/* mixing_analyse.c - derives a graph's traits, degree and rate of convergence from its rows. */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "algos/mixing/mixing_internal.h"
#include "base/divisor.h"
#include "base/rng.h"

constexpr double VANISHED =
    1e-10; /* If one multiplication shrinks a norm by this factor, only rounding errors remain. */
enum { SQUARINGS = 40, ESTIMATE_TURNS = 1024, ESTIMATE_TURNS_LARGE = 64 };

static void randomise(double *x, size_t n, uint64_t key)
{
    for (size_t i = 0; i < n; i++)
        x[i] = rng_uniform(key, i);
}

/* ---- traits ---- */

/* Sums for one vertex in one turn. */
struct tally {
    double row, column;
    double skew; /* an element of (W - W^T) x for a random x; all are 0 only if W is symmetric */
    int in, out;
    int last_receiver; /* valid if out > 0 */
};

static enum status tally_row(const struct mixing *mixing, int vertex, uint64_t turn, const double *x,
                             struct tally *tally)
{
    const struct graph_row row = mixing_graph_row(mixing, vertex, turn);
    struct tally *own = &tally[vertex];
    bool negative = !(row.self >= -GRAPH_TOLERANCE);
    own->in = row.edges;
    own->row = row.self;
    own->column += row.self;
    for (const struct graph_edge *edge = row.edge; edge < row.edge + row.edges; edge++) {
        const int peer = edge->peer;
        if (peer < 0 || peer >= mixing->groups.count || peer == vertex ||
            (tally[peer].out > 0 && tally[peer].last_receiver == vertex))
            return fail(STATUS_INTERNAL, "row %d of turn %llu has the invalid or repeated peer %d", vertex,
                        (unsigned long long)turn, peer);
        negative |= !(edge->weight >= 0);
        own->row += edge->weight;
        own->skew += edge->weight * x[peer];
        tally[peer].column += edge->weight;
        tally[peer].skew -= edge->weight * x[vertex];
        tally[peer].out++;
        tally[peer].last_receiver = vertex;
    }
    if (negative)
        return fail(STATUS_INTERNAL, "row %d of turn %llu has a negative weight", vertex, (unsigned long long)turn);
    return STATUS_OK;
}

static enum status survey_turn(struct mixing *mixing, uint64_t turn, const double *x, struct tally *tally)
{
    const int n = mixing->groups.count;
    memset(tally, 0, (size_t)n * sizeof *tally);
    for (int vertex = 0; vertex < n; vertex++)
        TRY(tally_row(mixing, vertex, turn, x, tally));
    for (const struct tally *sums = tally; sums < tally + n; sums++) {
        const int degree = sums->in > sums->out ? sums->in : sums->out;
        if (fabs(sums->row - 1) > GRAPH_TOLERANCE)
            mixing->traits &= ~(unsigned)GRAPH_ROW_STOCHASTIC;
        if (fabs(sums->column - 1) > GRAPH_TOLERANCE)
            mixing->traits &= ~(unsigned)GRAPH_COLUMN_STOCHASTIC;
        if (fabs(sums->skew) > GRAPH_TOLERANCE)
            mixing->traits &= ~(unsigned)GRAPH_SYMMETRIC;
        if (degree > mixing->degree)
            mixing->degree = degree;
    }
    return STATUS_OK;
}

enum status mixing_survey(struct mixing *mixing)
{
    const size_t n = (size_t)mixing->groups.count;
    enum status status = STATUS_OK;
    struct tally *tally = nullptr;
    double *x;
    TRY(NEW(x, n));
    TRY_TO(done, NEW(tally, n));
    randomise(x, n, 0);
    mixing->traits = GRAPH_DOUBLY_STOCHASTIC | GRAPH_SYMMETRIC | (mixing_period(mixing) == 1 ? GRAPH_STATIC : 0U);
    for (uint64_t turn = 0; turn < graph_turns(mixing_period(mixing)); turn++)
        TRY_TO(done, survey_turn(mixing, turn, x, tally));
done:
    free(tally);
    free(x);
    return status;
}

/* ---- consensus ----
 *
 * The product of one period's matrices must be irreducible and aperiodic (Perron-Frobenius). To decide this, the graph
 * is unrolled in time. Each vertex has one state per turn, and each weight leads to a state of the next turn.
 * If all vertices always keep a share, a value can wait for any edge. One state per vertex is then enough.
 */

struct state {
    int64_t depth; /* the number of states on some path from state 0; 0 if no path is known */
    bool returns;  /* some path leads to state 0 */
};

struct unrolled {
    size_t phases;       /* states per vertex */
    struct state *state; /* indexed by phase * vertices + vertex */
    uint64_t cycle;      /* ends as the greatest common divisor of all cycle lengths */
    bool extended;       /* this sweep has found a new path */
};

static bool always_keeps_a_share(const struct mixing *mixing)
{
    for (uint64_t turn = 0; turn < mixing_period(mixing); turn++)
        for (int vertex = 0; vertex < mixing->groups.count; vertex++)
            if (mixing_group_row(mixing, vertex, turn).self <= GRAPH_TOLERANCE)
                return false;
    return true;
}

static void follow_edge(struct unrolled *graph, struct state *from, struct state *to, double weight)
{
    if (weight <= GRAPH_TOLERANCE)
        return;
    if (to->returns && !from->returns)
        from->returns = graph->extended = true;
    if (from->depth == 0)
        return;
    if (to->depth == 0) {
        to->depth = from->depth + 1;
        graph->extended = true;
    }
    if (graph->cycle != 1)
        graph->cycle = greatest_common_divisor(graph->cycle, (uint64_t)llabs(from->depth + 1 - to->depth));
}

static void follow_rows(const struct mixing *mixing, struct unrolled *graph, size_t index)
{
    const size_t n = (size_t)mixing->groups.count, phase = index / n, vertex = index % n;
    struct state *from = &graph->state[phase * n], *to = &graph->state[(phase + 1) % graph->phases * n + vertex];
    for (uint64_t turn = phase; turn < mixing_period(mixing); turn += graph->phases) {
        const struct graph_row row = mixing_group_row(mixing, (int)vertex, turn);
        follow_edge(graph, &from[vertex], to, row.self);
        for (int e = 0; e < row.edges; e++)
            follow_edge(graph, &from[row.edge[e].peer], to, row.edge[e].weight);
    }
}

#define OR_MEANS ", or use exact means as in gossip:period=100"

static enum status check_paths(const struct mixing *mixing, const struct unrolled *graph)
{
    for (int v = 1; v < mixing->groups.count; v++) {
        const bool reached = graph->state[v].depth > 0;
        if (!reached || !graph->state[v].returns)
            return fail(STATUS_REFUSED, "the graph %s does not connect all %s: no path leads from %d to %d%s" OR_MEANS,
                        mixing->graph->name, mixing->instance.unit, reached ? v : 0, reached ? 0 : v,
                        graph->phases > 1 ? " in whole periods: add an edge or a weight on the diagonal"
                                          : ": add an edge");
    }
    if (graph->cycle > graph->phases)
        return fail(STATUS_REFUSED,
                    "the graph %s is periodic: the %s' models circulate every %llu exchanges and never agree: "
                    "replace each matrix W with (W + I) / 2" OR_MEANS,
                    mixing->graph->name, mixing->instance.unit, (unsigned long long)graph->cycle);
    return STATUS_OK;
}

enum status mixing_require_consensus(const struct mixing *mixing)
{
    const size_t period = mixing_period(mixing);
    if (period == 0)
        return STATUS_OK;
    struct unrolled graph = {.phases = period == 1 || always_keeps_a_share(mixing) ? 1 : period, .extended = true};
    const size_t states = graph.phases * (size_t)mixing->groups.count;
    TRY(NEW(graph.state, states));
    graph.state[0] = (struct state){.depth = 1, .returns = true};
    for (bool up = true; graph.extended; up = !up) { /* Rings need few sweeps if the direction alternates. */
        graph.extended = false;
        for (size_t i = 0; i < states; i++)
            follow_rows(mixing, &graph, up ? i : states - 1 - i);
    }
    const enum status status = check_paths(mixing, &graph);
    free(graph.state);
    return status;
}

/* ---- convergence ----
 *
 * A disagreement is a vector whose elements sum to 0. Columns sum to 1, so W maps it to another disagreement.
 * Vectors are rescaled after each turn, so that fast convergence is not mistaken for an exact mean.
 */

/* Scale x to norm 1 and return its previous norm. Return 0 if only rounding errors are left. */
static double normalise(double *x, size_t length)
{
    double sum = 0;
    for (size_t i = 0; i < length; i++)
        sum += x[i] * x[i];
    const double norm = sqrt(sum);
    if (norm < VANISHED)
        return 0;
    for (size_t i = 0; i < length; i++)
        x[i] /= norm;
    return norm;
}

static void subtract_mean(const double *from, double *to, size_t n)
{
    double sum = 0;
    for (size_t i = 0; i < n; i++)
        sum += from[i];
    for (size_t i = 0; i < n; i++)
        to[i] = from[i] - sum / (double)n;
}

static void random_disagreement(double *x, size_t n, uint64_t key)
{
    randomise(x, n, key);
    subtract_mean(x, x, n);
    (void)normalise(x, n);
}

/* Apply W(turn) to `vectors` consecutive disagreements, and normalise them together. */
static double shrink(const struct mixing *mixing, uint64_t turn, double *x, size_t vectors, double *scratch)
{
    const size_t n = (size_t)mixing->groups.workers;
    for (size_t v = 0; v < vectors; v++) {
        mixing_apply(mixing, turn, x + v * n, scratch);
        subtract_mean(scratch, x + v * n, n);
    }
    return normalise(x, vectors * n);
}

static uint64_t turns_until_exact(const struct mixing *mixing, double *x, double *scratch)
{
    random_disagreement(x, (size_t)mixing->groups.workers, 0);
    for (uint64_t turn = 0; turn < 2 * mixing_period(mixing); turn++)
        if (shrink(mixing, turn, x, 1, scratch) == 0)
            return turn + 1;
    return 0;
}

static double estimate_contraction(const struct mixing *mixing, uint64_t turns, double *x, double *scratch)
{
    double sum = 0, factor = 0;
    for (uint64_t turn = 0; turn < turns; turn++) {
        if (factor == 0) /* A small team can reach the exact mean by chance. */
            random_disagreement(x, (size_t)mixing->groups.workers, turn);
        factor = shrink(mixing, turn, x, 1, scratch);
        sum += factor * factor;
    }
    return sqrt(sum / (double)turns);
}

static void square(double *a, size_t n, double *scratch)
{
    memset(scratch, 0, n * n * sizeof *scratch);
    for (size_t i = 0; i < n; i++)
        for (size_t k = 0; k < n; k++)
            for (size_t j = 0; j < n; j++)
                scratch[i * n + j] += a[i * n + k] * a[k * n + j];
    memcpy(a, scratch, n * n * sizeof *a);
}

/* Let A be one period's effect on disagreements. Its spectral radius is the limit of ||A^k|| ^ (1/k) (Gelfand).
 * Unlike power iteration, this formula also handles the complex eigenvalues of directed graphs. */
static double compute_contraction(const struct mixing *mixing, double *a, double *scratch)
{
    const size_t n = (size_t)mixing->groups.workers;
    double contraction = 1, exponent = 1 / (double)mixing_period(mixing);
    for (size_t i = 0; i < n * n; i++)
        a[i] = (i % (n + 1) == 0) - 1 / (double)n;
    for (uint64_t turn = 0; turn < mixing_period(mixing); turn++)
        contraction *= pow(shrink(mixing, turn, a, n, scratch), exponent);
    for (int k = 0; k < SQUARINGS && contraction > 0; k++) {
        square(a, n, scratch);
        exponent /= 2;
        contraction *= pow(normalise(a, n * n), exponent);
    }
    return contraction < 1 - VANISHED ? contraction : 1;
}

enum status mixing_analyse(const struct mixing *mixing, struct mixing_figures *figures)
{
    const size_t n = (size_t)mixing->groups.workers;
    const bool small = n <= MIXING_GAP_WORKERS;
    const size_t length = small ? n * n : n;
    enum status status = STATUS_OK;
    double *x;
    TRY(NEW(x, 2 * length));
    *figures = (struct mixing_figures){.degree = mixing->degree,
                                       .period = mixing_period(mixing),
                                       .exact_after = turns_until_exact(mixing, x, x + length),
                                       .unit = mixing->instance.unit};
    if (figures->period == 0) {
        figures->estimated_from = small ? ESTIMATE_TURNS : ESTIMATE_TURNS_LARGE;
        figures->contraction = estimate_contraction(mixing, figures->estimated_from, x, x + length);
    } else if (figures->exact_after == 0 && small) {
        figures->contraction = compute_contraction(mixing, x, x + length);
    } else if (figures->exact_after == 0) {
        status = mixing_large_contraction(mixing, &figures->contraction);
    }
    free(x);
    return status;
}
