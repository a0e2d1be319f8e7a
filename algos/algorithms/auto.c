/* auto.c - picks the fastest algorithm for the vector size, as MPI and NCCL do.
 *
 * Candidates are the allreduce algorithms that support the worker count and give all workers bitwise identical results.
 * By default they are ranked by their estimated time with default options (algos/algorithms/costs_estimate.h). With
 * costs=FILE, they are ranked by measured times for the nearest worker count (algos/algorithms/costs.h). These are used
 * as they are, so measure them on the layout of the run. Ties go to the first candidate.
 *
 * Where workers share an interface, two more rules apply. The network is slower than a node's memory, unless
 * inter-latency and inter-bandwidth say otherwise. And another schedule must be clearly faster than `hierarchical`,
 * because the formulas omit that messages to different nodes slow each other down. The constants were chosen by
 * simulating the bundled platforms.
 *
 * For the same reason, `ring` wins a close race between nodes of one worker, unless an option states their bandwidth. A
 * lead of 1 % in the default formulas is about one of 10 % at the latency of Ethernet.
 *
 * With a wire format with pages, each hop of a partial sum between nodes adds a rounding error. A ring of n nodes has
 * n hops in a row. So `auto` then ignores the formulas, and halves the vector between the nodes: by halving-doubling
 * for a power of two, and otherwise by `circulant`, which sends as few bytes as a ring for any number of nodes. Within
 * a node it takes all-pairs, whose two rounds cost a GPU one kernel each.
 * If the format would be refused with that choice, or with that of costs=FILE, spec_shape_paged() asks again with more
 * caution.
 *
 * On several sites, the candidates include hierarchies with fewer rounds between the sites.
 *
 * Without an option, the bandwidth between nodes is a guess. On a much slower network, a schedule that saves rounds by
 * sending more bytes takes many times a ring's time. On a much faster one, the phases of a hierarchy add up to almost
 * twice that time. So the winner must stay near a ring on both. If it does not, the fastest candidate that does wins.
 *
 * The platform is never read, so that real and simulated runs choose alike. On the networks of tests/sim/test_auto.c, the
 * choice takes at most 1.6 times as long as a ring, but a small vector can take several times the best algorithm's time.
 *
 * The defaults were measured with two workers and ordinary memory on an EPYC (Zen 3). Latency and bandwidth are the
 * medians of five fits by `chorale calibrate`. The overhead is set so that a round costs the measured 0.75 us.
 * The reduction cost is set so that the formulas cross at 120 KB, as the general executor's times did. The formulas do
 * not know the faster path for a ring of two workers on one node, so with these defaults `auto` takes it from its start.
 *
 * deterministic=1 is refused, because the order of summation changes with the size.
 *
 * Source: tables of R. Thakur, R. Rabenseifner, W. Gropp, IJHPCA 19(1), 2005; NCCL's tuning model.
 */
#include <math.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "algos/algorithms/auto_costs.h"
#include "algos/algorithms/costs.h"
#include "algos/spec.h"

constexpr double HIERARCHY_SHARE = 0.9;  /* `hierarchical` competes with this share of its estimated time. */
constexpr double RING_SHARE = 0.99;      /* So does `ring`, between nodes of one worker. */
constexpr double SLOW_SHARE_MOST = 1.25; /* A candidate may take this multiple of a ring's time on the slow network, */
/* and this on the fast one. With less, a ring would win on few nodes, where it sends more. */
constexpr double FAST_SHARE_MOST = 1.6;
constexpr double ROUNDING = 1e-12;                   /* A later candidate must be faster by more than this share. */
constexpr size_t PAIR_RING_BYTES = (size_t)16 << 10; /* where comm/collective/relay.h begins */

/* A parameter of the cost model. */
#define FIGURE(name, standard, dimension, least, text)                                                                 \
    {                                                                                                                  \
        .key = (name), .type = OPTION_REAL, .default_text = (standard), .unit = (dimension), .min = (least),           \
        .max = 1e9, .help = (text)                                                                                     \
    }

static const struct option auto_options[] = {
    {.key = "costs", .type = OPTION_FILE, .help = "choose by measured times: a CSV or JSON file from chorale bench"},
    FIGURE("latency", "0.5", "us", 0, "latency per message"),
    FIGURE("bandwidth", "13", "GB/s", 1e-6, "bandwidth per worker and direction"),
    FIGURE("reduce", "0.012", "ns/B", 0, "reduction time per byte"),
    FIGURE("overhead", "0.12", "us", 0, "CPU time per message sent or received"),
    FIGURE("inter-latency", nullptr, "us", 0,
           "latency of a message between nodes, which auto uses to predict each algorithm's time. The default is the "
           "value of latency=, raised to at least 25 us if a node has several workers"),
    FIGURE("inter-bandwidth", nullptr, "GB/s", 1e-6,
           "network bandwidth of a node in each direction, which auto uses to predict each algorithm's time. The "
           "default is the value of bandwidth=, limited to 3 GB/s if a node has several workers"),
    FIGURE("far-latency", "20000", "us", 0, "latency per message between sites"),
    FIGURE("far-bandwidth", "0.118", "GB/s", 1e-6, "bandwidth per site and direction"),
    {.key = "release",
     .type = OPTION_CHOICE,
     .default_text = "current",
     .choices = "current|0.8.0|0.7.0|0.6.0|0.5.0|0.3.0|81d4c50|e98d41f",
     .is_hidden = true,
     .help = "names the release that made a stored result (algos/spec_upgrade.h); it cannot run"},
    {.key = nullptr},
};

/* The most time that a candidate may take on the two extreme networks. */
struct limits {
    double slow_s, fast_s;
};

struct choice {
    struct shape *shape; /* NULL until a candidate is found */
    char *name;          /* name and options of the chosen algorithm */
    double seconds;
    int measured;       /* The choice is based on benchmarks with this many workers; 0 if based on formulas. */
    const char *reason; /* for a choice that is not based on benchmarks */
    bool is_limited;
    struct limits limits;
};

static size_t bytes_of(const struct shape_request *request)
{
    return request->count * (request->element_bytes > 0 ? request->element_bytes : 4);
}

static void auto_release(struct shape *shape)
{
    struct choice *choice = shape->state;
    shape_destroy(choice->shape);
    free(choice->name);
}

/* Keep the faster of two schedules, `shape` and choice->shape, and destroy the slower one. */
static enum status consider(struct choice *choice, struct shape *shape, const char *name, double seconds)
{
    char *copy = nullptr;
    const bool faster = seconds < choice->seconds * (1 - ROUNDING);
    const enum status status = faster ? memory_string(&copy, name) : STATUS_OK;
    if (copy == nullptr) {
        shape_destroy(shape);
        return status;
    }
    shape_destroy(choice->shape);
    free(choice->name);
    choice->shape = shape;
    choice->name = copy;
    choice->seconds = seconds;
    return STATUS_OK;
}

/* True if `auto` can use this candidate. `auto` never selects itself, because it has TRAIT_SIZE_DEPENDENT. */
static bool suits(const struct shape_request *request, const struct shape *shape)
{
    return (shape->traits & (TRAIT_INEXACT | TRAIT_SIZE_DEPENDENT | TRAIT_EQUAL_BITS)) == TRAIT_EQUAL_BITS &&
           (!request->halves || shape_has_halves(shape));
}

static bool is_favoured(const struct shape_request *request, const char *candidate)
{
    const struct layout *layout = request->layout;
    const bool shares = auto_shares_interfaces(request) || (layout->sites > 0 && layout->workers > layout->sites);
    return shares && strcmp(candidate, "hierarchical") == 0;
}

/* Return the share of its estimated time with which a candidate competes. */
static double share_of(const struct shape_request *request, const char *candidate)
{
    const struct layout *layout = request->layout;
    const bool has_lone_workers = layout->nodes == layout->workers && layout->sites == 0;
    if (has_lone_workers && auto_guesses_bandwidth(request) && strcmp(candidate, "ring") == 0)
        return RING_SHARE;
    return is_favoured(request, candidate) ? HIERARCHY_SHARE : 1;
}

/* A candidate and its schedule. */
struct entrant {
    const char *spec;
    const struct shape *shape;
};

/* The estimate may stop early once it exceeds `limit_s`. */
static enum status estimate(const struct shape_request *request, struct entrant entrant, enum auto_network network,
                            double limit_s, double *seconds)
{
    const struct cluster_costs costs = auto_costs(request, network);
    const struct estimate_request wanted = {.costs = &costs,
                                            .layout = request->layout,
                                            .shape = entrant.shape,
                                            .count = request->count,
                                            .bytes = bytes_of(request),
                                            .overlaps = is_favoured(request, entrant.spec),
                                            .limit_s = limit_s};
    return costs_estimate(&wanted, seconds);
}

static enum status check_limits(const struct shape_request *request, struct entrant entrant, struct limits limits,
                                bool *keeps_them)
{
    double slow_s = 0, fast_s = 0;
    TRY(estimate(request, entrant, AUTO_SLOW, INFINITY, &slow_s));
    TRY(estimate(request, entrant, AUTO_FAST, INFINITY, &fast_s));
    const bool is_ring = strcmp(entrant.spec, "ring") == 0;
    *keeps_them = is_ring || (slow_s <= limits.slow_s && fast_s <= limits.fast_s);
    return STATUS_OK;
}

/* Set *seconds to the time with which a candidate competes. It is infinite for one that breaks the choice's limits. */
static enum status form_seconds(const struct shape_request *request, struct entrant entrant,
                                const struct choice *choice, double *seconds)
{
    const double share = share_of(request, entrant.spec);
    const enum auto_network network = choice->is_limited ? AUTO_DISTANT : AUTO_EXPECTED;
    bool keeps_limits = true;
    TRY(estimate(request, entrant, network, choice->seconds / share, seconds));
    *seconds *= share;
    if (choice->is_limited && *seconds < choice->seconds)
        TRY(check_limits(request, entrant, choice->limits, &keeps_limits));
    if (!keeps_limits)
        *seconds = INFINITY;
    return STATUS_OK;
}

/* Consider the spec `candidate`. `measured_s` points to its measured time, or is NULL to use its closed form. */
static enum status consider_spec(const struct shape_request *request, const char *candidate, const double *measured_s,
                                 struct choice *choice)
{
    struct spec spec;
    struct shape *shape = nullptr;
    struct text name = {};
    double seconds = measured_s != nullptr ? *measured_s : (double)NAN;
    enum status status = STATUS_OK;
    TRY(spec_parse(candidate, &spec));
    if (spec.kind == SPEC_SCHEDULE && spec_is_exact(&spec) && !spec_is_size_dependent(&spec))
        TRY_TO(done, spec_shape_for(&spec, request, &shape));
    if (shape == nullptr || !suits(request, shape))
        goto done;
    if (measured_s == nullptr)
        TRY_TO(done, form_seconds(request, (struct entrant){candidate, shape}, choice, &seconds));
    spec_canonical(&spec, &name);
    status = consider(choice, shape, text_string(&name), seconds);
    shape = nullptr;
done:
    shape_destroy(shape);
    text_release(&name);
    spec_release(&spec);
    return status == STATUS_REFUSED ? STATUS_OK : status;
}

static enum status choose_by_form(const struct shape_request *request, struct choice *choice)
{
    /* These have few rounds, and only one worker of a node sends each element to another node. */
    static const char *const short_hierarchies[] = {
        "hierarchical:intra=all-pairs,inter=all-pairs", "hierarchical:intra=naive,inter=one-shot",
        "hierarchical:intra=naive,inter=recursive-doubling", "hierarchical:intra=naive,inter=all-pairs"};
    size_t count;
    const struct algorithm *const *algorithms = catalogue_algorithms(&count);
    for (size_t i = 0; i < count; i++)
        if (algorithm_in_all(algorithms[i]) && (algorithms[i]->traits & TRAIT_SIZE_DEPENDENT) == 0 &&
            algorithms[i]->cost != nullptr)
            TRY(consider_spec(request, algorithms[i]->name, nullptr, choice));
    const bool needs_hierarchies = choice->is_limited && auto_shares_interfaces(request);
    if (request->layout->sites == 0 && !needs_hierarchies)
        return STATUS_OK;
    TRY(consider_spec(request, "hierarchical:inter=all-pairs", nullptr, choice));
    TRY(consider_spec(request, "hierarchical:inter=one-shot", nullptr, choice));
    for (size_t i = 0; needs_hierarchies && i < countof(short_hierarchies); i++)
        TRY(consider_spec(request, short_hierarchies[i], nullptr, choice));
    return STATUS_OK;
}

/* Set *seconds to the time of `candidate`, or to infinity if it refuses the layout. */
static enum status estimate_spec(const struct shape_request *request, const char *candidate, enum auto_network network,
                                 double *seconds)
{
    struct spec spec;
    struct shape *shape = nullptr;
    *seconds = INFINITY;
    TRY(spec_parse(candidate, &spec));
    enum status status = spec_shape_for(&spec, request, &shape);
    if (status >= 0)
        status = estimate(request, (struct entrant){candidate, shape}, network, INFINITY, seconds);
    shape_destroy(shape);
    spec_release(&spec);
    return status == STATUS_REFUSED ? STATUS_OK : status;
}

/* The estimate of `ring` charges every round the slow network's latency, although a chunk leaves each node only once.
 * So that of `hierarchical` stands in where it is lower. */
static enum status find_limits(const struct shape_request *request, struct limits *limits)
{
    double slow_ring_s, slow_hierarchy_s, fast_ring_s;
    TRY(estimate_spec(request, "ring", AUTO_SLOW, &slow_ring_s));
    TRY(estimate_spec(request, "hierarchical", AUTO_SLOW, &slow_hierarchy_s));
    TRY(estimate_spec(request, "ring", AUTO_FAST, &fast_ring_s));
    limits->slow_s = SLOW_SHARE_MOST * fmin(slow_ring_s, slow_hierarchy_s);
    limits->fast_s = FAST_SHARE_MOST * fast_ring_s;
    return STATUS_OK;
}

/* Choose again if the winner would fall far behind a ring on a slow or a fast network. */
static enum status limit_choice(const struct shape_request *request, struct choice *choice)
{
    bool keeps_limits = false;
    TRY(find_limits(request, &choice->limits));
    TRY(check_limits(request, (struct entrant){choice->name, choice->shape}, choice->limits, &keeps_limits));
    if (keeps_limits)
        return STATUS_OK;
    choice->seconds = INFINITY;
    choice->is_limited = true;
    choice->reason = "by the closed forms, for an unknown bandwidth";
    return choose_by_form(request, choice);
}

static bool has_fast_ring(const struct shape_request *request)
{
    const bool is_near_pair = request->layout->workers == 2 && request->layout->nodes == 1;
    if (request->no_shared_memory)
        return false;
    return is_near_pair && auto_has_default_node(request) && bytes_of(request) >= PAIR_RING_BYTES;
}

/* Take the first candidate that supports the layout. */
static enum status choose_for_accuracy(const struct shape_request *request, struct choice *choice)
{
    static const char *const for_powers_of_two[] = {"rhd", "hierarchical:intra=[all-pairs:order=own],inter=rhd",
                                                    "hierarchical:intra=binomial,inter=rhd", nullptr};
    static const char *const for_others[] = {"circulant", "hierarchical:intra=[all-pairs:order=own],inter=circulant",
                                             "hierarchical:intra=binomial,inter=circulant", nullptr};
    static const char *const for_sites[] = {"hierarchical:intra=circulant,inter=circulant",
                                            "hierarchical:intra=binomial,inter=circulant", nullptr};
    static const char *const for_fewest[] = {"hierarchical:inter=all-pairs", "all-pairs", nullptr};
    const struct layout *layout = request->layout;
    const bool is_power_of_two = (layout->nodes & (layout->nodes - 1)) == 0;
    const bool shares_nodes = layout->workers > layout->nodes;
    const char *const *candidate = (is_power_of_two ? for_powers_of_two : for_others) + shares_nodes;
    if (layout->sites > 0)
        candidate = for_sites;
    if (request->caution == CAUTION_FEWEST_ROUNDINGS)
        candidate = for_fewest + (!shares_nodes || layout->sites > 0);
    choice->reason = "for few roundings between nodes";
    for (; *candidate != nullptr && choice->shape == nullptr; candidate++)
        TRY(consider_spec(request, *candidate, &(double){0}, choice));
    return STATUS_OK;
}

static enum status choose_without_times(const struct shape_request *request, struct choice *choice)
{
    if (request->rounds_between_nodes && request->layout->nodes > 1)
        return choose_for_accuracy(request, choice);
    if (has_fast_ring(request)) {
        choice->reason = "for its fast path between two workers";
        return consider_spec(request, "ring", nullptr, choice);
    }
    choice->reason = "by the closed forms";
    TRY(choose_by_form(request, choice));
    const bool needs_limits = auto_guesses_bandwidth(request) && choice->shape != nullptr;
    return needs_limits ? limit_choice(request, choice) : STATUS_OK;
}

static enum status consider_curve(const struct shape_request *request, const struct cost_curve *curve,
                                  struct choice *choice)
{
    const double seconds = cost_curve_seconds(curve, bytes_of(request));
    return seconds < choice->seconds ? consider_spec(request, curve->spec, &seconds, choice) : STATUS_OK;
}

static enum status choose_by_costs(const struct shape_request *request, const struct attachment *file,
                                   struct choice *choice)
{
    struct costs costs;
    enum status status = STATUS_OK;
    TRY(costs_parse(file->text, file->path, &costs));
    choice->measured = costs_nearest_workers(&costs, request->layout->workers);
    for (size_t i = 0; i < costs.count; i++)
        if (costs.curve[i].workers == choice->measured &&
            (status = consider_curve(request, &costs.curve[i], choice)) < 0)
            TRY_TO(done, costs_blame(&costs, &costs.curve[i], file->path, status));
done:
    costs_release(&costs);
    return status;
}

static enum status choose(const struct shape_request *request, struct choice *choice)
{
    const struct attachment *file;
    TRY(shape_file(request, "costs", &file));
    if (request->caution != CAUTION_USUAL)
        file = nullptr;
    TRY(file != nullptr ? choose_by_costs(request, file, choice) : choose_without_times(request, choice));
    if (choice->shape != nullptr)
        return STATUS_OK;
    return fail(STATUS_REFUSED, "auto: no schedule%s%s%s supports %d workers",
                file != nullptr ? " measured in " : " with a cost formula", file != nullptr ? file->path : "",
                request->halves ? " that has halves (separate reduce and gather phases)" : "",
                request->layout->workers);
}

static enum status auto_shape(const struct shape_request *request, struct shape *shape)
{
    struct choice *choice;
    if (strcmp(option_text(request->options, "release"), "current") != 0)
        return fail(STATUS_REFUSED, "auto: release= only names the results of an earlier release: remove the option");
    TRY(NEW_IN(&shape->memory, choice, 1));
    shape->state = choice;
    choice->seconds = INFINITY;
    const enum status status = choose(request, choice);
    if (status < 0) {
        auto_release(shape);
        return status;
    }
    const struct shape *chosen = choice->shape;
    shape->chosen = choice->name;
    shape->chunks = chosen->chunks;
    shape->scratch = chosen->scratch;
    shape->rounds = chosen->rounds;
    shape->split = shape_has_halves(chosen) ? chosen->split : 0;
    shape->lanes = chosen->lanes;
    shape->traits = chosen->traits | TRAIT_SIZE_DEPENDENT;
    return STATUS_OK;
}

static const struct shape *chosen_by(const struct shape *shape)
{
    return ((const struct choice *)shape->state)->shape;
}

static enum status auto_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct shape *chosen = chosen_by(shape);
    return chosen->algorithm->emit(chosen, rank, round, sink);
}

static int auto_owner(const struct shape *shape, uint32_t chunk)
{
    const struct shape *chosen = chosen_by(shape);
    return chosen->algorithm->owner(chosen, chunk);
}

static double auto_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    const struct shape *chosen = chosen_by(shape);
    return chosen->algorithm->cost != nullptr ? chosen->algorithm->cost(chosen, model, bytes) : (double)NAN;
}

static void auto_describe(const struct shape *shape, struct text *text)
{
    const struct choice *choice = shape->state;
    text_addf(text, "%s, ", choice->name);
    if (choice->measured > 0)
        text_addf(text, "as measured on %d worker%s", choice->measured, choice->measured > 1 ? "s" : "");
    else
        text_add(text, choice->reason);
    struct text more = {};
    if (shape_describe(choice->shape, &more))
        text_addf(text, "; %s", text_string(&more));
    text_release(&more);
}

const struct algorithm algorithm_auto = {
    .name = "auto",
    .aliases = "",
    .summary = "picks the fastest algorithm for each size, by model or measurement",
    .source = "Thakur, Rabenseifner, Gropp 2005; NCCL",
    .traits = TRAIT_ANY_SIZE | TRAIT_HALVES | TRAIT_SIZE_DEPENDENT | TRAIT_EQUAL_BITS,
    .options = auto_options,
    .shape = auto_shape,
    .emit = auto_emit,
    .owner = auto_owner,
    .release = auto_release,
    .describe = auto_describe,
    .cost = auto_cost,
};
