/* auto.c - picks the fastest algorithm for the vector size, as MPI and NCCL do.
 *
 * Candidates are the allreduce algorithms that support the worker count and give all workers bitwise identical results.
 * By default they are ranked by their closed-form cost with default options. The formulas ignore per-message overhead.
 * To correct this, each message from worker 0 adds 2 * `overhead` to the cost. With costs=FILE, candidates are ranked
 * by measured times for the nearest worker count (algos/algorithms/costs.h). Ties go to the first candidate.
 *
 * On several nodes, the workers of a node share one interface. The time that this adds to each round is part of the cost
 * (algos/algorithms/costs_nodes.h). Measured times are used as they are, so measure them on the layout of the run.
 *
 * Where workers share an interface, two more rules apply. The network is slower than a node's memory, unless
 * inter-latency and inter-bandwidth say otherwise. And another schedule must be clearly faster than `hierarchical`,
 * because the formulas omit that messages to different nodes slow each other down. The constants were chosen by
 * simulating the bundled platforms.
 *
 * On several sites, the workers of a site share one port in the same way. The candidates then include hierarchies with
 * fewer rounds between the sites. In `hierarchical`, segments flow around the ring of sites, so its latencies overlap
 * with its bytes. Earlier releases ignore sites.
 *
 * The defaults were measured with two workers and ordinary memory on an EPYC (Zen 3). Latency and bandwidth are the
 * medians of five fits by `chorale calibrate`. The overhead is set so that a round costs the measured 0.75 us.
 * The reduction cost is set so that two workers switch to a ring at 120 KB, the measured crossover. Other networks need
 * their own values.
 *
 * deterministic=1 is refused, because the order of summation changes with the size.
 *
 * Source: tables of R. Thakur, R. Rabenseifner, W. Gropp, IJHPCA 19(1), 2005; NCCL's tuning model.
 */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "algos/algorithms/costs.h"
#include "algos/algorithms/costs_nodes.h"
#include "algos/compat/spec_upgrade.h"
#include "algos/spec.h"

#define NETWORK_LATENCY_US 25.0 /* Without options, the network is at best 25 Gbit/s Ethernet. */
#define NETWORK_GB_PER_S 3.0
#define HIERARCHY_SHARE 0.9 /* `hierarchical` competes with this share of its estimated time. */

/* A parameter of the cost model. */
#define FIGURE(name, standard, dimension, least, text)                                                                 \
    {                                                                                                                  \
        .key = (name), .type = OPTION_REAL, .default_text = (standard), .unit = (dimension), .min = (least),           \
        .max = 1e9, .help = (text)                                                                                     \
    }

static const struct option auto_options[] = {
    {.key = "costs", .type = OPTION_FILE, .help = "choose by the times in this file from chorale bench --format=csv"},
    FIGURE("latency", "0.5", "us", 0, "latency per message"),
    FIGURE("bandwidth", "13", "GB/s", 1e-6, "bandwidth per worker and direction"),
    FIGURE("reduce", "0.012", "ns/B", 0, "reduction time per byte"),
    FIGURE("overhead", "0.12", "us", 0, "CPU time per message sent or received"),
    FIGURE("inter-latency", NULL, "us", 0,
           "latency per message between nodes (default: latency; at least 25 if workers share a node)"),
    FIGURE("inter-bandwidth", NULL, "GB/s", 1e-6,
           "bandwidth per node and direction (default: bandwidth; at most 3 if workers share a node)"),
    FIGURE("far-latency", "20000", "us", 0, "latency per message between sites"),
    FIGURE("far-bandwidth", "0.118", "GB/s", 1e-6, "bandwidth per site and direction"),
    {.key = "release",
     .type = OPTION_CHOICE,
     .default_text = "current",
     .choices = "current|0.5.0|0.3.0|81d4c50|e98d41f",
     .help = "choose as an earlier release did, and among its schedules"},
    {.key = NULL},
};

struct choice {
    struct shape *shape; /* NULL until a candidate is found */
    char *name;          /* name and options of the chosen algorithm */
    double seconds;
    int measured;  /* The choice is based on benchmarks with this many workers; 0 if based on formulas. */
    double margin; /* A later candidate must be faster by this fraction. */
};

static bool is_release(const struct shape_request *request, const char *release)
{
    return strcmp(option_text(request->options, "release"), release) == 0;
}

/* 0.4.0 chose as 0.5.0 did. Releases before them ignored sites, and did not prefer `hierarchical`. */
static bool knows_sites(const struct shape_request *request)
{
    return is_release(request, "current") || is_release(request, "0.5.0");
}

/* The first two releases ignored nodes, and had other default schedules. */
static bool knows_nodes(const struct shape_request *request)
{
    return knows_sites(request) || is_release(request, "0.3.0");
}

static bool shares_interfaces(const struct shape_request *request)
{
    const struct layout *layout = request->layout;
    return knows_sites(request) && layout->nodes > 1 && layout->workers > layout->nodes;
}

/* Parse a candidate, with the meaning that it has in the chosen release. */
static enum status parse_candidate(const struct shape_request *request, const char *text, struct spec *spec)
{
    struct text upgraded = {0};
    if (knows_nodes(request))
        return spec_parse(text, spec);
    enum status status =
        spec_upgrade(is_release(request, "e98d41f") ? SPEC_OF_E98D41F : SPEC_OF_81D4C50, text, &upgraded);
    if (status >= 0)
        status = spec_parse(text_string(&upgraded), spec);
    text_release(&upgraded);
    return status;
}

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
    char *copy = NULL;
    const bool faster = seconds < choice->seconds * (1 - choice->margin);
    const enum status status = faster ? memory_string(&copy, name) : STATUS_OK;
    if (copy == NULL) {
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

/* Return the costs of a node's interface. */
static struct cost_model interface_of(const struct shape_request *request)
{
    const struct option_values *options = request->options;
    double latency_us = option_real(options, "latency"), gb_per_s = option_real(options, "bandwidth");
    if (shares_interfaces(request)) {
        latency_us = fmax(latency_us, NETWORK_LATENCY_US);
        gb_per_s = fmin(gb_per_s, NETWORK_GB_PER_S);
    }
    if (option_given(options, "inter-latency"))
        latency_us = option_real(options, "inter-latency");
    if (option_given(options, "inter-bandwidth"))
        gb_per_s = option_real(options, "inter-bandwidth");
    return (struct cost_model){.latency_s = latency_us * 1e-6, .seconds_per_byte = 1e-9 / gb_per_s};
}

static bool is_favoured(const struct shape_request *request, const char *candidate)
{
    const struct layout *layout = request->layout;
    const bool shares = shares_interfaces(request) || (layout->sites > 0 && layout->workers > layout->sites);
    return shares && strcmp(candidate, "hierarchical") == 0;
}

/* Estimate the time that the sites' ports add. */
static enum status far_seconds(const struct shape_request *request, const struct shape *shape, bool overlaps,
                               double *seconds)
{
    const struct layout sites = layout_sites_as_nodes(request->layout);
    const struct cost_model interface = interface_of(request);
    const struct cost_model far = {.latency_s = option_real(request->options, "far-latency") * 1e-6,
                                   .seconds_per_byte = 1e-9 / option_real(request->options, "far-bandwidth")};
    double latencies_s = 0;
    TRY(costs_between_nodes(shape, &sites, &interface, &far, bytes_of(request), seconds));
    if (overlaps)
        TRY(costs_between_nodes(shape, &sites, &interface, &far, 0, &latencies_s));
    *seconds = fmin(*seconds, fmax(latencies_s, *seconds - latencies_s) + far.latency_s);
    return STATUS_OK;
}

/* Estimate a candidate's time from its cost formula. The estimate may stop early once it exceeds `limit_s`. */
static enum status form_seconds(const struct shape_request *request, const struct shape *shape, bool favoured,
                                double limit_s, double *seconds)
{
    const struct option_values *options = request->options;
    const struct cost_model model = {.latency_s = option_real(options, "latency") * 1e-6,
                                     .seconds_per_byte = 1e-9 / option_real(options, "bandwidth"),
                                     .reduce_s_per_byte = option_real(options, "reduce") * 1e-9};
    const struct cost_model interface = interface_of(request);
    const double share = favoured ? HIERARCHY_SHARE : 1;
    size_t messages = 0;
    double lost_s = 0, far_s = 0;
    TRY(shape_traffic(shape, 0, request->count, 1, NULL, &messages));
    *seconds = shape->algorithm->cost(shape, &model, bytes_of(request)) +
               2 * (double)messages * option_real(options, "overhead") * 1e-6;
    if (*seconds * share < limit_s && knows_nodes(request))
        TRY(costs_between_nodes(shape, request->layout, &model, &interface, bytes_of(request), &lost_s));
    if (*seconds * share < limit_s && request->layout->sites > 0)
        TRY(far_seconds(request, shape, favoured, &far_s));
    *seconds = (*seconds + lost_s + far_s) * share;
    return STATUS_OK;
}

/* Consider the spec `candidate`. `measured_s` points to its measured time, or is NULL to use its closed form. */
static enum status consider_spec(const struct shape_request *request, const char *candidate, const double *measured_s,
                                 struct choice *choice)
{
    struct spec spec;
    struct shape *shape = NULL;
    struct text name = {0};
    double seconds = measured_s != NULL ? *measured_s : (double)NAN;
    enum status status = STATUS_OK;
    TRY(parse_candidate(request, candidate, &spec));
    if (spec.kind == SPEC_SCHEDULE && spec_is_exact(&spec) && !spec_is_size_dependent(&spec))
        TRY_TO(done, spec_shape_for(&spec, request, &shape));
    if (shape == NULL || !suits(request, shape))
        goto done;
    if (measured_s == NULL)
        TRY_TO(done, form_seconds(request, shape, is_favoured(request, candidate), choice->seconds, &seconds));
    spec_canonical(&spec, &name);
    status = consider(choice, shape, text_string(&name), seconds);
    shape = NULL;
done:
    shape_destroy(shape);
    text_release(&name);
    spec_release(&spec);
    return status == STATUS_REFUSED ? STATUS_OK : status;
}

static enum status choose_by_form(const struct shape_request *request, struct choice *choice)
{
    size_t count;
    const struct algorithm *const *algorithms = catalogue_algorithms(&count);
    for (size_t i = 0; i < count; i++)
        if (algorithm_in_all(algorithms[i]) && (algorithms[i]->traits & TRAIT_SIZE_DEPENDENT) == 0 &&
            algorithms[i]->cost != NULL)
            TRY(consider_spec(request, algorithms[i]->name, NULL, choice));
    if (request->layout->sites == 0)
        return STATUS_OK;
    TRY(consider_spec(request, "hierarchical:inter=all-pairs", NULL, choice));
    return consider_spec(request, "hierarchical:inter=one-shot", NULL, choice);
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
    TRY(file != NULL ? choose_by_costs(request, file, choice) : choose_by_form(request, choice));
    if (choice->shape != NULL)
        return STATUS_OK;
    return fail(STATUS_REFUSED, "auto: no schedule%s%s%s supports %d workers",
                file != NULL ? " measured in " : " with a cost formula", file != NULL ? file->path : "",
                request->halves ? " that has halves (separate reduce and gather phases)" : "",
                request->layout->workers);
}

static enum status auto_shape(const struct shape_request *request, struct shape *shape)
{
    struct choice *choice;
    TRY(NEW_IN(&shape->memory, choice, 1));
    shape->state = choice;
    choice->seconds = INFINITY;
    choice->margin = is_release(request, "e98d41f") ? 0 : 1e-12; /* The margin ignores differences due to rounding. */
    const struct layout *real = request->layout;
    const struct layout nodes = {.workers = real->workers, .nodes = real->nodes, .node_of = real->node_of};
    struct shape_request seen = *request;
    seen.layout = knows_sites(request) ? real : &nodes;
    const enum status status = choose(&seen, choice);
    if (status < 0) {
        auto_release(shape);
        return status;
    }
    const struct shape *chosen = choice->shape;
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
    return chosen->algorithm->cost != NULL ? chosen->algorithm->cost(chosen, model, bytes) : (double)NAN;
}

static void auto_describe(const struct shape *shape, struct text *text)
{
    const struct choice *choice = shape->state;
    text_addf(text, "%s, ", choice->name);
    if (choice->measured > 0)
        text_addf(text, "as measured on %d worker%s", choice->measured, choice->measured > 1 ? "s" : "");
    else
        text_add(text, "by the closed forms");
    struct text more = {0};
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
