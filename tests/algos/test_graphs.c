/* test_graphs.c - gossip graphs: their matrices, convergence, specs and schedules, over workers and over nodes. */
#include <criterion/criterion.h>
#include <math.h>
#include <stdcountof.h>
#include <stdio.h>

#include "algos/plan/plan.h"
#include "algos/verify/verify.h"
#include "base/rng.h"
#include "tests/algos/support_schedule.h"
#include "tests/base/expect.h"

constexpr int MAX = 33;
constexpr double PI = 3.14159265358979323846;

/* Columns sum to 1 in both turns, but the rows of the first do not. */
static const char push_sum[] = "# first\r\n1/3 0 0.5\r\n1/3, 0.5, 0 # comment\n1/3\t5e-1 0.5\n\n0 1 0\n1 0 0\n0 0 1";

struct setting {
    const char *graph, *file; /* a spec, and the content of its file */
    int workers;              /* on one node, unless `nodes` is set */
    const char *nodes;        /* one digit per worker: its node */
    uint64_t seed;
    const struct graph *instead; /* replaces the graph that the spec names */
};
#define SETTING(...) ((struct setting){.graph = __VA_ARGS__})

static enum status read_string(void *context, const char *, char **text, size_t *length)
{
    const char *const *content = context;
    *length = strlen(*content);
    return memory_string(text, *content);
}

static enum status create(struct setting setting, struct mixing **mixing)
{
    struct spec spec;
    struct layout layout;
    cr_assert_eq(spec_parse_graph(setting.graph, &spec), STATUS_OK, "%s", status_message());
    EXPECT_OK(spec_read_files(&spec, read_string, &setting.file));
    EXPECT_OK(layout_flat(setting.nodes != nullptr ? (int)strlen(setting.nodes) : setting.workers, &layout));
    for (int r = 0; setting.nodes != nullptr && r < layout.workers; r++) {
        layout.node_of[r] = setting.nodes[r] - '0';
        layout.nodes += layout.node_of[r] == layout.nodes;
    }
    if (setting.instead != nullptr)
        spec.graph = setting.instead;
    const enum status status = mixing_from_spec(&spec, &layout, setting.seed, mixing);
    layout_release(&layout);
    spec_release(&spec);
    return status;
}

static struct mixing *mixing_of(struct setting setting)
{
    struct mixing *mixing;
    cr_assert_eq(create(setting, &mixing), STATUS_OK, "%s", status_message());
    return mixing;
}

static struct shape *shape_of(struct setting setting, uint64_t turn)
{
    struct mixing *mixing = mixing_of(setting);
    struct shape *shape;
    EXPECT_OK(mixing_schedule(mixing, turn, &shape));
    mixing_destroy(mixing);
    return shape;
}

static struct mixing_figures figures_of(struct setting setting)
{
    struct mixing *mixing = mixing_of(setting);
    struct mixing_figures figures;
    EXPECT_OK(mixing_analyse(mixing, &figures));
    mixing_destroy(mixing);
    return figures;
}

static struct mixing_figures figures(const char *graph, int n)
{
    return figures_of(SETTING(graph, .workers = n));
}

static void expect_failure(struct setting setting, enum status status, const char *message)
{
    struct mixing *mixing;
    EXPECT_FAIL(status, message, create(setting, &mixing));
    cr_expect_null(mixing);
}

/* w[i][j] is the weight that worker i gives to worker j. */
struct dense {
    double w[MAX][MAX];
};

static struct dense dense_of(const struct mixing *mixing, int n, uint64_t turn)
{
    struct dense m = {};
    for (int j = 0; j < n; j++) {
        double unit[MAX] = {}, column[MAX];
        unit[j] = 1;
        mixing_apply(mixing, turn, unit, column);
        for (int i = 0; i < n; i++)
            m.w[i][j] = column[i];
    }
    return m;
}

static struct dense matrix(struct setting setting, uint64_t turn)
{
    struct mixing *mixing = mixing_of(setting);
    const struct dense m =
        dense_of(mixing, setting.nodes != nullptr ? (int)strlen(setting.nodes) : setting.workers, turn);
    mixing_destroy(mixing);
    return m;
}

static bool equal(struct dense a, struct dense b)
{
    for (int i = 0; i < MAX * MAX; i++)
        if (a.w[i / MAX][i % MAX] != b.w[i / MAX][i % MAX])
            return false;
    return true;
}

/* ---- the whole catalogue ---- */

/* Call check() for each graph that needs no file and supports the setting's workers. */
static void for_all_graphs(struct setting setting, void (*check)(struct setting setting))
{
    size_t count, checked = 0;
    const struct graph *const *graphs = catalogue_graphs(&count);
    for (size_t g = 0; g < count; g++) {
        struct mixing *mixing;
        if (graphs[g]->options != nullptr && option_find(graphs[g]->options, "file") != nullptr)
            continue;
        setting.graph = graphs[g]->name;
        if (create(setting, &mixing) == STATUS_REFUSED)
            continue;
        mixing_destroy(mixing);
        check(setting);
        checked++;
    }
    cr_assert_geq(checked, 10);
}

static void expect_proof(const char *graph, const struct mixing *mixing, uint64_t turn)
{
    struct shape *shape;
    struct verify_result result;
    EXPECT_OK(mixing_schedule(mixing, turn, &shape));
    EXPECT_OK(verify_shape(shape, &result));
    cr_assert(result.ok, "%s n=%d, turn %d: %s", graph, shape->workers, (int)turn, result.reason);
    cr_assert_eq(result.exact, shape->workers <= VERIFY_EXACT_WORKERS);
    shape_destroy(shape);
}

static unsigned traits_of(const struct dense *m, int n)
{
    unsigned lacks = 0;
    for (int i = 0; i < n; i++) {
        double row = 0, column = 0;
        for (int j = 0; j < n; j++) {
            row += fabs(m->w[i][j]);
            column += fabs(m->w[j][i]);
            lacks |= fabs(m->w[i][j] - m->w[j][i]) > 1e-15 ? GRAPH_SYMMETRIC : 0U;
        }
        lacks |= fabs(row - 1) > 1e-15 ? GRAPH_ROW_STOCHASTIC : 0U;
        lacks |= fabs(column - 1) > 1e-15 ? GRAPH_COLUMN_STOCHASTIC : 0U;
    }
    return ~lacks;
}

static void check_turns(struct setting setting)
{
    struct mixing *mixing = mixing_of(setting);
    const int n = setting.nodes != nullptr ? (int)strlen(setting.nodes) : setting.workers;
    const uint64_t period = mixing_period(mixing);
    unsigned traits = GRAPH_DOUBLY_STOCHASTIC | GRAPH_SYMMETRIC | (period == 1 ? GRAPH_STATIC : 0U);
    for (uint64_t turn = 0; turn < graph_turns(period); turn++) {
        const struct dense m = dense_of(mixing, n, turn);
        traits &= traits_of(&m, n);
        cr_assert(equal(m, dense_of(mixing, n, turn + (period << 40))));
        for (int i = 0; i < n; i++)
            cr_assert_float_eq(mixing_share(mixing, i, turn), m.w[i][i], 1e-15);
        expect_proof(setting.graph, mixing, turn);
    }
    cr_assert(traits & GRAPH_COLUMN_STOCHASTIC, "%s n=%d loses the mean", setting.graph, n);
    for (unsigned trait = 1; trait <= GRAPH_STATIC; trait *= 2) {
        const bool claimed = mixing_require(mixing, trait) == STATUS_OK;
        if (claimed || period > 0)
            cr_assert_eq(claimed, (traits & trait) != 0, "%s n=%d: trait %u", setting.graph, n, trait);
    }
    mixing_destroy(mixing);
}

Test(graphs, have_their_traits_and_proved_schedules)
{
    for (int n = 1; n <= MAX; n++) {
        for_all_graphs(SETTING(nullptr, .workers = n), check_turns);
        check_turns(SETTING("base-k:k=3", .workers = n));
    }
}

static void check_large(struct setting setting)
{
    struct mixing *mixing = mixing_of(setting);
    if (strcmp(setting.graph, "complete") != 0) /* A million messages take too long. */
        expect_proof(setting.graph, mixing, 1);
    mixing_destroy(mixing);
}

Test(graphs, are_proved_for_large_teams)
{
    for_all_graphs(SETTING(nullptr, .workers = 2 * VERIFY_EXACT_WORKERS), check_large);
}

/* ---- single graphs ---- */

static void expect_gap(const char *graph, int n, double gap, int degree)
{
    const struct mixing_figures found = figures(graph, n);
    cr_expect_float_eq(1 - found.contraction, gap, 1e-9, "%s n=%d: %.12f", graph, n, 1 - found.contraction);
    cr_expect_eq(found.degree, degree, "%s n=%d", graph, n);
    cr_expect_eq(found.exact_after, gap > 1 - 1e-9, "%s n=%d", graph, n);
    cr_expect_eq(found.estimated_from, 0);
}

Test(graphs, gaps_and_degrees_match_closed_forms)
{
    expect_gap("ring", 1, 1, 0);
    expect_gap("ring", 2, 1, 1);
    expect_gap("chain", 2, 1, 1);
    for (int n = 3, d = 2; n <= MAX; n++, d += n > 1 << d) {
        expect_gap("ring", n, 2.0 / 3 * (1 - cos(2 * PI / n)), 2);
        expect_gap("one-way-ring", n, 1 - cos(PI / n), 1);
        expect_gap("chain", n, 2.0 / 3 * (1 - cos(PI / n)), 2);
        expect_gap("odd-even", n, 1 - cos(PI / n), 1);
        expect_gap("star", n, 1.0 / n, n - 1);
        expect_gap("complete", n, 1, n - 1);
        if (n % 2 == 0)
            expect_gap("exponential", n, 2.0 / (d + 1), d);
        if (n == 1 << d)
            expect_gap("hypercube", n, 2.0 / (d + 1), d);
        if (n % 3 == 0 && n >= 9)
            expect_gap("torus:rows=3", n, 0.4 * (1 - cos(6 * PI / n)), 4);
        if (n % 2 == 0 && n >= 6)
            expect_gap("torus:rows=2", n, fmin(0.5, 0.5 * (1 - cos(4 * PI / n))), 3);
    }
    expect_gap("torus", 32, 0.4 * (1 - cos(PI / 4)), 4);
    expect_gap("ring", 64, 2.0 / 3 * (1 - cos(PI / 32)), 2);
    expect_gap("ring", MIXING_GAP_WORKERS + 1, 2.0 / 3 * (1 - cos(2 * PI / (MIXING_GAP_WORKERS + 1))), 2);
    cr_expect(isnan(figures("odd-even", MIXING_GAP_WORKERS + 1).contraction));
}

Test(graphs, pair_the_documented_workers)
{
    for (uint64_t turn = 0; turn < 7; turn++) {
        const struct dense m = matrix(SETTING("one-peer-exponential", .workers = 6), turn);
        for (int i = 0; i < 6; i++)
            cr_assert(m.w[i][i] == 0.5 && m.w[i][(i + 6 - (1 << (turn % 3))) % 6] == 0.5);
    }
    cr_expect(equal(matrix(SETTING("odd-even", .workers = 3), 0), (struct dense){{{.5, .5}, {.5, .5}, {0, 0, 1}}}));
    cr_expect(equal(matrix(SETTING("odd-even", .workers = 3), 1), (struct dense){{{1}, {0, .5, .5}, {0, .5, .5}}}));
    cr_expect_eq(matrix(SETTING("one-way-ring", .workers = 5), 0).w[0][4], 0.5);
}

/* Return the largest distance from the mean after one period that starts at turn `start`. */
static double error_after_period(const char *graph, int n, uint64_t start)
{
    struct mixing *mixing = mixing_of(SETTING(graph, .workers = n));
    double worst = 0;
    for (int j = 0; j < n; j++) {
        double x[MAX] = {}, y[MAX] = {};
        x[j] = 1;
        for (uint64_t turn = 0; turn < mixing_period(mixing); turn++) {
            mixing_apply(mixing, start + turn, x, y);
            memcpy(x, y, sizeof x);
        }
        for (int i = 0; i < n; i++)
            worst = fmax(worst, fabs(x[i] - 1.0 / n));
    }
    mixing_destroy(mixing);
    return worst;
}

Test(one_peer_exponential, is_exact_after_any_lg_n_turns_for_powers_of_two_only)
{
    for (int n = 2, d = 1; n <= MAX; n++, d += n > 1 << d) {
        const struct mixing_figures found = figures("one-peer-exponential", n);
        cr_expect(found.period == (uint64_t)d && found.degree == 1);
        cr_expect_eq(found.exact_after, n == 1 << d ? found.period : 0, "n=%d", n);
        for (uint64_t start = 0; start < found.period; start++)
            cr_expect_eq(error_after_period("one-peer-exponential", n, start) == 0, n == 1 << d);
    }
}

Test(base_k, is_exact_for_every_count_within_the_published_bounds)
{
    for (int k = 1; k <= 5; k++)
        for (int n = 1; n <= 130; n++) {
            char graph[32];
            (void)snprintf(graph, sizeof graph, "base-k:k=%d", k);
            const struct mixing_figures found = figures(graph, n);
            cr_assert(found.exact_after > 0 && found.exact_after <= found.period, "k=%d n=%d", k, n);
            cr_assert_leq(found.degree, k);
            cr_assert_leq((double)found.period, 2 * log(n) / log(k + 1) + 2, "k=%d n=%d", k, n);
            cr_assert(n > MAX || error_after_period(graph, n, 0) < 1e-15, "k=%d n=%d", k, n);
        }
    cr_expect_eq(figures("base-k", 16383).exact_after, 27);
    cr_expect_eq(figures("base-k:k=2", 243).exact_after, 5); /* log(243) / log(3) is below 5 in floating point. */
}

Test(base_k, periods_equal_those_of_the_authors_code)
{
    static const uint64_t one[] = {1, 3, 2, 5, 4, 5, 3, 7, 6, 7, 5, 7, 6, 7, 4, 9, 8, 9, 7};
    static const uint64_t two[] = {1, 1, 2, 3, 2, 4, 3, 2, 4, 5, 3};
    for (size_t i = 0; i < countof(one); i++)
        cr_expect_eq(figures("base-k", (int)i + 2).period, one[i], "n=%zu", i + 2);
    for (size_t i = 0; i < countof(two); i++)
        cr_expect_eq(figures("base-k:k=2", (int)i + 2).period, two[i], "n=%zu", i + 2);
}

Test(random_matching, follows_the_seed_and_draws_all_pairs_equally_often)
{
    const struct setting one = SETTING("random-matching", .workers = MAX, .seed = 1);
    cr_expect(equal(matrix(one, 5), matrix(one, 5)));
    cr_expect_not(equal(matrix(one, 5), matrix(SETTING("random-matching", .workers = MAX, .seed = 2), 5)));
    struct mixing *mixing = mixing_of(SETTING("random-matching", .workers = 5));
    int met[25] = {};
    for (uint64_t turn = 0; turn < 5000; turn++) {
        const struct dense m = dense_of(mixing, 5, turn);
        for (int i = 0; i < 25; i++)
            met[i] += m.w[i / 5][i % 5] == (i / 5 == i % 5 ? 1 : 0.5);
    }
    for (int i = 0; i < 25; i++) /* The standard deviation is 28. */
        cr_expect(met[i] > 880 && met[i] < 1120, "%d and %d: %d times", i / 5, i % 5, met[i]);
    mixing_destroy(mixing);
}

Test(random_matching, estimate_is_labelled_and_near_the_expected_value)
{
    for (int n = 2; n <= 256; n *= 2) {
        const struct mixing_figures found = figures("random-matching", n);
        cr_expect(found.period == 0 && found.exact_after == 0 && found.estimated_from > 0);
        cr_expect_float_eq(found.contraction, sqrt((n - 2) / (2.0 * (n - 1))), 0.03, "n=%d", n);
    }
}

Test(matrix, reads_time_varying_and_column_stochastic_weights)
{
    const struct setting setting = SETTING("matrix:file=W", .file = push_sum, .workers = 3);
    cr_expect(equal(matrix(setting, 2), (struct dense){{{1.0 / 3, 0, .5}, {1.0 / 3, .5}, {1.0 / 3, .5, .5}}}));
    cr_expect(equal(matrix(setting, 3), (struct dense){{{0, 1}, {1}, {0, 0, 1}}}));
    check_turns(setting);
    check_turns(SETTING("matrix:file=W", .file = push_sum, .nodes = "000112"));
    /* The second eigenvalue of a 2x2 matrix is its trace minus 1. */
    const struct setting two = SETTING("matrix:file=W", .file = "0.9 0.5\n0.1 0.5\n", .workers = 2);
    check_turns(two);
    cr_expect_float_eq(figures_of(two).contraction, 0.4, 1e-9);
    cr_expect_eq(figures_of(SETTING("matrix:file=W", .file = "0 1\n1 0\n", .workers = 2)).contraction, 1);
}

Test(matrix, reads_the_forms_of_other_programs)
{
    static const char *const files[] = {"[[0.25, 0.75], [0.75, 0.25]]",    "[[0.25\n  0.75]\n [0.75 0.25]]\n",
                                        "Weights\r0,25;0,75\r0,75;0,25",   "2,5e-01\t7,5e-01\n7,5e-01\t2,5e-01\n",
                                        "\"0.25\",\"0.75\"\n,\n0.75,0.25", "[0.25 0.75; 0.75 0.25]"};
    for (size_t i = 0; i < countof(files); i++)
        cr_expect(equal(matrix(SETTING("matrix:file=W", .file = files[i], .workers = 2), 0),
                        (struct dense){{{.25, .75}, {.75, .25}}}),
                  "%s", files[i]);
}

/* The matrix is not symmetric, and its first row could be mistaken for labels. */
Test(matrix, reads_what_numpy_torch_pandas_and_r_print)
{
    static const char *const files[] = {
        "array([[0.  , 1.  , 0.  ],\n       [0.25, 0.  , 0.75],\n       [0.75, 0.  , 0.25]], dtype=float32)\n",
        "W = torch.tensor(\n[[0, 1, 0], [0.25, 0, 0.75], [0.75, 0, 0.25]], device='cuda:0',\n grad_fn=<MulBackward0>)",
        "[np.array([[0, np.float64(1.0), 0], [0.25, 0, 0.75], [0.75, 0, 0.25]], shape=(3, 3))]",
        ",0,1,2\r\n0,0,1,0\r\n1,0.25,0,0.75\r\n2,0.75,0,0.25\r\n,0,1,2\r\n0,1,0,0\r\n1,0,1,0\r\n2,0,0,1",
        "0,1,2\n0,1,0\n0.25,0,0.75\n0.75,0,0.25\n",
        "Mixing matrix\n      0    1     2\n0  0.00  1.0  0.00\n1  0.25  0.0  0.75\n2  0.75  0.0  0.25\n",
        "worker;1;2;3\n1;0;1;0\n2;0,25;0;0,75\n3;0,75;0;0,25\n",
        ",a,b,c\n,,,\n\na,0,1,0\nb,0.25,0,0.75\nc,0.75,0,0.25\n",
        "\"\",\"V1\",\"V2\",\"V3\"\n\"1\",0,1,0\n\"2\",0.25,0,0.75\n\"3\",0.75,0,0.25\n",
        "Mixing matrix\n0 1 0\n0.25 0 0.75\n0.75 0 0.25\n",
        "alpha = 0.5 (ring)\n[[0 1 0] [0.25 0 0.75] [0.75 0 0.25]]\n",
        "Matrix (n = 3)\n[[0 1 0] [0.25 0 0.75] [0.75 0 0.25]]\n"};
    for (size_t i = 0; i < countof(files); i++)
        cr_expect(equal(matrix(SETTING("matrix:file=W", .file = files[i], .workers = 3), 0),
                        (struct dense){{{0, 1, 0}, {.25, 0, .75}, {.75, 0, .25}}}),
                  "%s", files[i]);
    expect_failure(SETTING("matrix:file=W", .file = files[3], .workers = 4), STATUS_REFUSED, "use 3");
}

/* Metropolis weights of a chain, with six digits. Their sums differ between rows. */
Test(matrix, rescales_rounded_weights_and_keeps_their_symmetry)
{
    const struct setting setting =
        SETTING("matrix:file=W", .workers = 3,
                .file = "0.666667 0.333333 0\n0.333333 0.333333 0.333333\n0 0.333333 0.666667\n");
    struct mixing *mixing = mixing_of(setting);
    EXPECT_OK(mixing_require(mixing, GRAPH_DOUBLY_STOCHASTIC | GRAPH_SYMMETRIC));
    cr_expect_float_eq(mixing_share(mixing, 1, 0), 1.0 / 3, 1e-6);
    mixing_destroy(mixing);
    expect_failure(SETTING("matrix:file=W", .file = "0.5 0.5\n0.5 0.49998\n", .workers = 2), STATUS_FORMAT, "sums to");
}

Test(matrix, errors_name_the_line)
{
    static const char *const cases[][2] = {
        {"", "W: the last matrix has only 0 of its 2 rows"},
        {"1 0\n0 1\n1 0\n", "only 1 of its 2 rows"},
        {"1 0\n\n0 1 1\n", "W:3: this row has 3 weights"},
        {"1 x\n", "W:1: \"x\" is not a weight"},
        {",0,1\n1,0.1,0.5\n0,0.9,0.5\n", "W:2: the row 1 is out of order"},
        {"np.transpose([[0.9, 0.5], [0.1, 0.5]])", "\"np.transpose(\" is not a weight"},
        {"array([[0.9, 0.5], [0.1, 0.5]]).T", "\".T\" is not a weight"},
        {"-0.5 1\n", "\"-0.5\" is not"},
        {"0/0 1\n", "\"0/0\" is not"},
        {"inf/inf 1\n", "\"inf/inf\" is not"},
        {"1 1\n0 0\n", "W:2: this row is all zeros"},
        {"1 0\n0 1\n0.5 0.333\n0.5 0.666\n", "W:4: column 1 sums to 0.999"},
    };
    for (size_t i = 0; i < countof(cases); i++)
        expect_failure(SETTING("matrix:file=W", .file = cases[i][0], .workers = 2), STATUS_FORMAT, cases[i][1]);
}

/* ---- specs and refusals ---- */

static struct text identity_of(const char *text, const char *file)
{
    struct spec spec;
    struct text identity = {};
    cr_assert_eq(spec_parse(text, &spec), STATUS_OK, "%s", status_message());
    EXPECT_OK(spec_read_files(&spec, read_string, &file));
    spec_identity(&spec, &identity);
    spec_release(&spec);
    return identity;
}

Test(graph_specs, are_canonical_and_include_the_hash_of_their_file)
{
    struct text texts[] = {identity_of("gossip:graph=[torus:rows=2,over=nodes]", nullptr),
                           identity_of("gossip:graph=[static_exponential:over=auto]", nullptr),
                           identity_of("gossip:graph=[matrix:file=W]", "1"),
                           identity_of("gossip:graph=[matrix:file=W]", push_sum)};
    struct spec spec;
    cr_expect_str_eq(texts[0].data, "gossip:graph=[torus:over=nodes,rows=2]");
    cr_expect_str_eq(texts[1].data, "gossip:graph=exponential");
    cr_expect_str_neq(texts[2].data, texts[3].data);
    for (size_t i = 0; i < countof(texts); i++)
        text_release(&texts[i]);
    EXPECT_FAIL(STATUS_USAGE, "graph=[torus:rows=2]", spec_parse("gossip:graph=torus:rows=2", &spec));
    EXPECT_FAIL(STATUS_USAGE, "twice", spec_parse("gossip:over=nodes,graph=[ring:over=sites]", &spec));
    EXPECT_FAIL(STATUS_USAGE, "twice", spec_parse("gossip:over=nodes,over=sites", &spec));
    EXPECT_FAIL(STATUS_USAGE, "by time", spec_parse("ad-psgd:over=sites", &spec));
    EXPECT_FAIL(STATUS_USAGE, "sites", spec_parse("gossip:over=racks", &spec));
    EXPECT_FAIL(STATUS_USAGE, "graph=[NAME:rows=2]", spec_parse("noloco:graph=torus,rows=2", &spec));
    EXPECT_FAIL(STATUS_USAGE, "did you mean rows?", spec_parse("gossip:graph=[torus:row=2]", &spec));
    EXPECT_FAIL(STATUS_USAGE, "matrix:file=PATH", spec_parse("gossip:graph=matrix", &spec));
    EXPECT_FAIL(STATUS_USAGE, "unknown graph rhd", spec_parse("gossip:graph=rhd", &spec));
    EXPECT_FAIL(STATUS_USAGE, "unknown algorithm odd-even", spec_parse("db:inner=odd-even", &spec));
}

Test(refusals, name_the_nearest_count)
{
    expect_failure(SETTING("hypercube", .workers = 6), STATUS_REFUSED, "use 4 or 8");
    expect_failure(SETTING("torus", .workers = 7), STATUS_REFUSED, "use 6 or 8");
    expect_failure(SETTING("torus:rows=4", .workers = 11), STATUS_REFUSED, "use 12");
    expect_failure(SETTING("torus:rows=4", .workers = 1), STATUS_REFUSED, "use 4");
    expect_failure(SETTING("matrix:file=W", .file = push_sum, .workers = 2), STATUS_REFUSED, "2 workers: use 3");
    expect_failure(SETTING("hypercube", .nodes = "00001122"), STATUS_REFUSED, "over=workers");
}

Test(refusals, name_the_missing_trait_and_graphs_that_have_it)
{
    struct mixing *directed = mixing_of(SETTING("one-way-ring", .workers = 3));
    struct mixing *file = mixing_of(SETTING("matrix:file=W", .file = push_sum, .workers = 3));
    EXPECT_OK(mixing_require(directed, GRAPH_DOUBLY_STOCHASTIC | GRAPH_STATIC));
    EXPECT_OK(mixing_require(file, GRAPH_COLUMN_STOCHASTIC));
    EXPECT_FAIL(STATUS_REFUSED, "one-way-ring is not symmetric: use one of ring, chain",
                mixing_require(directed, GRAPH_SYMMETRIC));
    EXPECT_FAIL(STATUS_REFUSED, "matrix is not static", mixing_require(file, GRAPH_STATIC));
    EXPECT_FAIL(STATUS_REFUSED, "sgp", mixing_require(file, GRAPH_DOUBLY_STOCHASTIC));
    mixing_destroy(directed);
    mixing_destroy(file);
}

enum defect { ONE_WAY, NO_MEAN, LOST_SHARE, NO_PEER, OWN_PEER, REPEATED, NEGATIVE, DEFECTS };

/* The seed selects the defect. */
static void wrong_row(const struct graph_instance *graph, int vertex, uint64_t, struct graph_row *row)
{
    const uint64_t defect = graph->seed;
    const int peer = defect == NO_PEER ? vertex + 1 : (vertex + (defect != OWN_PEER)) % graph->vertices;
    for (int i = 0; i < (defect == REPEATED ? 9 : 1); i++)
        row_add(row, peer, defect == LOST_SHARE && vertex == 2 ? 0.25 : 0.5);
    if (defect == NO_MEAN || defect == NEGATIVE)
        row->self = defect == NO_MEAN ? 1 : -1;
}

Test(refusals, name_a_graph_whose_rows_are_wrong)
{
    static const struct graph wrong = {.name = "wrong", .traits = GRAPH_SYMMETRIC, .row = wrong_row};
    static const char *const messages[DEFECTS] = {[ONE_WAY] = "graph wrong: the matrix for 5 workers is not symmetric",
                                                  [NO_MEAN] = "do not sum to 1",
                                                  [LOST_SHARE] = "columns that do not sum to 1",
                                                  [NO_PEER] = "peer 5",
                                                  [OWN_PEER] = "peer 0",
                                                  [REPEATED] = "peer 1",
                                                  [NEGATIVE] = "negative weight"};
    for (uint64_t d = 0; d < DEFECTS; d++)
        expect_failure(SETTING("ring", .workers = 5, .seed = d, .instead = &wrong), STATUS_INTERNAL, messages[d]);
}

/* ---- schedules ---- */

Test(mixing, sends_then_scales_then_receives_in_rank_order)
{
    struct shape *shape = shape_of(SETTING("ring", .workers = 5), 0);
    struct op ops[5];
    cr_assert_eq(shape->rounds, 1);
    cr_assert_eq(ops_of(shape, 3, 0, ops, 5), 4);
    cr_assert(ops[0].kind == OP_SEND && ops[0].peer == 2 && ops[1].kind == OP_SEND && ops[1].peer == 4);
    cr_assert(op_dst_weight(&ops[2]) == 1 - 2.0 / 3 && op_dst_weight(&ops[3]) == 1);
    cr_assert(ops[2].kind == OP_RECV_REDUCE && ops[2].peer == 2 && ops[2].weight == 1.0 / 3);
    cr_assert(ops[3].kind == OP_RECV_REDUCE && ops[3].peer == 4 && ops[3].weight == 1.0 / 3);
    shape_destroy(shape);
    shape = shape_of(SETTING("ring", .workers = 1), 0);
    cr_assert_eq(shape->rounds, 0);
    shape_destroy(shape);
}

static enum status emit_backwards(const struct shape *shape, int rank, uint32_t, struct sink *sink)
{
    TRY(emit_send(sink, (rank + shape->workers - 1) % shape->workers, 0, 1));
    TRY(emit_scale(sink, 0, 1, 0.5));
    return emit_recv_mix(sink, (rank + 1) % shape->workers, 0, 1, 1, 0.5);
}

Test(mixing, verifier_rejects_another_doubly_stochastic_matrix)
{
    for (int n = 5; n < 2 * VERIFY_EXACT_WORKERS; n += VERIFY_EXACT_WORKERS) {
        struct shape *shape = shape_of(SETTING("one-way-ring", .workers = n), 0);
        struct algorithm transposed = *shape->algorithm;
        struct verify_result result;
        transposed.emit = emit_backwards;
        shape->algorithm = &transposed;
        EXPECT_OK(verify_shape(shape, &result));
        cr_expect_eq(result.fault, FAULT_WEIGHTS);
        shape_destroy(shape);
    }
}

/* ---- nodes ---- */

/* Check the formula in mixing.h, and that each edge carries exactly one vector between its nodes. */
static void check_nodes(struct setting setting)
{
    constexpr int COUNT = 1009;
    const int n = (int)strlen(setting.nodes);
    int size[MAX] = {}, nodes = 0, smallest = n;
    size_t sent[MAX][MAX] = {{0}};
    struct shape *shape = shape_of(setting, 1);
    for (int r = 0; r < n; r++) {
        nodes += size[setting.nodes[r] - '0']++ == 0;
        for (uint32_t round = 0; round < shape->rounds; round++) {
            struct op ops[3 * MAX];
            for (size_t i = ops_of(shape, r, round, ops, countof(ops)); i-- > 0;)
                if (ops[i].kind == OP_SEND)
                    sent[setting.nodes[r] - '0'][setting.nodes[ops[i].peer] - '0'] +=
                        range_elements(&ops[i].src, COUNT, shape->chunks);
        }
    }
    for (int a = 0; a < nodes; a++)
        smallest = size[a] < smallest ? size[a] : smallest;
    const struct dense w = matrix(setting, 1), g = matrix(SETTING(setting.graph, .workers = nodes), 1);
    for (int i = 0; i < n * n; i++) {
        const int a = setting.nodes[i / n] - '0', b = setting.nodes[i % n] - '0';
        const double mass = g.w[a][b] * smallest + (a == b ? size[a] - smallest : 0);
        cr_assert_float_eq(w.w[i / n][i % n], mass / (size[a] * size[b]), 1e-15, "%s %s", setting.graph, setting.nodes);
        cr_assert(a == b || sent[b][a] == (g.w[a][b] > 0 ? COUNT : 0), "%s %s", setting.graph, setting.nodes);
    }
    shape_destroy(shape);
    check_turns(setting);
}

Test(nodes, compose_an_exact_mean_with_the_graph_and_send_one_vector_per_edge)
{
    static const char *const layouts[] = {"0011", "000011", "011", "012012012", "0000011122222223", "0011223344"};
    for (size_t i = 0; i < countof(layouts); i++)
        for_all_graphs(SETTING(nullptr, .nodes = layouts[i]), check_nodes);
    check_nodes(SETTING("ring:over=nodes", .nodes = "00000"));
}

Test(nodes, of_one_worker_are_flat)
{
    const struct setting nodes = SETTING("base-k:over=nodes", .nodes = "0123456");
    struct shape *shape = shape_of(nodes, 0);
    cr_expect(shape->rounds == 1 && shape->chunks == 1 && (shape->traits & TRAIT_WHOLE_INPUTS));
    for (uint64_t turn = 0; turn < 5; turn++)
        cr_expect(equal(matrix(nodes, turn), matrix(SETTING("base-k", .workers = 7), turn)));
    shape_destroy(shape);
}

Test(nodes, are_the_default_only_for_several_nodes_with_several_workers)
{
    static const char *const cases[][3] = {{"torus", "000000", "torus 2x3 over 6 workers"},
                                           {"ring", "012", "ring over 3 workers"},
                                           {"ring", "0011", "ring over 2 nodes, exact mean inside each"},
                                           {"ring:over=workers", "0011", "ring over 4 workers"}};
    for (size_t i = 0; i < countof(cases); i++) {
        struct shape *shape = shape_of(SETTING(cases[i][0], .nodes = cases[i][1]), 0);
        struct text text = {};
        cr_assert(shape_describe(shape, &text));
        cr_expect_str_eq(text.data, cases[i][2]);
        text_release(&text);
        shape_destroy(shape);
    }
}

static enum status plan_for_three(const char *text, const char *file)
{
    struct spec spec;
    struct layout layout;
    struct method_plan *plan;
    cr_assert_eq(spec_parse(text, &spec), STATUS_OK, "%s", status_message());
    EXPECT_OK(spec_read_files(&spec, read_string, &file));
    EXPECT_OK(layout_flat(3, &layout));
    const enum status status = plan_create(&spec, &layout, 0, &plan);
    plan_destroy(plan);
    layout_release(&layout);
    spec_release(&spec);
    return status;
}

Test(refusals, name_two_workers_without_a_path)
{
    const char *sgp = "sgp:graph=[matrix:file=W]", *split = ".5 .5 0\n.5 .5 0\n0 0 1\n";
    EXPECT_FAIL(STATUS_REFUSED, "from 0 to 2", plan_for_three("gossip:graph=[matrix:file=W]", split));
    EXPECT_FAIL(STATUS_REFUSED, "from 0 to 1", plan_for_three(sgp, "1 .5 0\n0 .5 .5\n0 0 .5\n"));
    EXPECT_FAIL(STATUS_REFUSED, "from 1 to 0", plan_for_three(sgp, ".5 0 0\n.5 .5 0\n0 .5 1\n"));
    EXPECT_OK(plan_for_three("gossip:graph=[matrix:file=W],period=100", split));
    EXPECT_OK(plan_for_three(sgp, ".5 .5 0\n.5 .5 0\n0 0 1\n1 0 0\n0 .5 .5\n0 .5 .5\n"));
}

Test(refusals, name_a_connected_graph_without_consensus)
{
    const char *gossip = "gossip:graph=[matrix:file=W]", *shift = "0 1 0\n0 0 1\n1 0 0\n";
    EXPECT_FAIL(STATUS_REFUSED, "every 3 exchanges", plan_for_three(gossip, shift));
    EXPECT_FAIL(STATUS_REFUSED, "in whole periods", plan_for_three(gossip, "0 1 0\n0 0 1\n1 0 0\n0 0 1\n1 0 0\n0 1 0"));
    EXPECT_FAIL(STATUS_REFUSED, "is periodic", plan_for_three("gossip:graph=[matrix:file=W],warmup=5", shift));
    EXPECT_OK(plan_for_three("gossip:graph=[matrix:file=W],warmup=5,period=10", shift));
    EXPECT_OK(plan_for_three("gossip:graph=[matrix:file=W],final=mean", shift));
    EXPECT_OK(plan_for_three(gossip, "0 .5 .5\n.5 0 .5\n.5 .5 0\n"));
}

/* Append a random permutation matrix. In about one column, half of the weight moves to a random row. */
static void add_sparse_matrix(struct text *file, int n, uint64_t key)
{
    int first[MAX] = {}, second[MAX] = {};
    uint64_t draw = 0;
    for (int j = 0; j < n; j++) {
        const int other = (int)(rng_uniform(key, draw++) * (j + 1));
        first[j] = first[other];
        first[other] = j;
        second[j] = (int)(rng_uniform(key, draw++) * n * n);
    }
    for (int i = 0; i < n; i++)
        for (int j = 0; j < n; j++)
            text_addf(file, "%d/2%c", (first[j] == i) + ((second[j] < n ? second[j] : first[j]) == i),
                      j + 1 < n ? ' ' : '\n');
}

/* If any power of an n x n matrix is positive, then so is power n * n (Wielandt). */
static bool has_positive_power(const struct mixing *mixing, int n)
{
    bool positive = true;
    for (int j = 0; j < n; j++) {
        double x[MAX] = {}, y[MAX] = {};
        x[j] = 1;
        for (uint64_t turn = 0; turn < mixing_period(mixing) * (uint64_t)(n * n); turn++) {
            mixing_apply(mixing, turn, x, y);
            memcpy(x, y, sizeof x);
        }
        for (int i = 0; i < n; i++)
            positive &= x[i] > 0;
    }
    return positive;
}

Test(refusals, agree_with_the_powers_of_random_matrices)
{
    int accepted = 0;
    for (uint64_t trial = 0; trial < 3000; trial++) {
        const int n = 2 + (int)(trial % 5);
        struct text file = {};
        for (uint64_t turn = 0; turn <= trial % 3; turn++)
            add_sparse_matrix(&file, n, 3 * trial + turn);
        struct mixing *mixing = mixing_of(SETTING("matrix:file=W", .file = text_string(&file), .workers = n));
        const bool expected = has_positive_power(mixing, n);
        cr_assert_eq(mixing_require_consensus(mixing), expected ? STATUS_OK : STATUS_REFUSED, "%s", file.data);
        accepted += expected;
        mixing_destroy(mixing);
        text_release(&file);
    }
    cr_expect(accepted > 500 && accepted < 2500, "%d", accepted);
}
