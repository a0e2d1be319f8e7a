/* gossip.c - decentralised SGD (D-PSGD). Each worker applies its own gradient and averages its parameters with its
 * neighbours in the step's graph.
 *
 *   adapt-then-combine   x <- W (x - lr g(x))     the exchange overlaps with the backward pass
 *   overlapped           x <- W x - lr g(x)       the exchange overlaps with both passes; the paper's order
 *
 * The alias d-psgd has the first order; add order=overlapped for the equation of its paper.
 * With period=H, the exact mean replaces W in every H-th step after the warm-up (Gossip-PGA).
 * With graph=pair, the overlapped order is AD-PSGD.
 * Cost: one model per neighbour and step.
 * Pitfall: workers with different data drift apart on sparse graphs. The overlapped order diverges at lower rates.
 * Source: X. Lian et al., NeurIPS 2017 (arXiv:1705.09056); A. Sayed, Found. Trends ML 7(4-5), 2014, for
 * adapt-then-combine; Y. Chen et al., ICML 2021 (arXiv:2105.09080), for the periodic mean.
 */
#include "algos/methods/common.h"

static const struct option gossip_options[] = {
    {.key = "graph",
     .type = OPTION_GRAPH,
     .default_text = "one-peer-exponential",
     .help = "communication graph or partner selection rule that selects each step's neighbours"},
    {.key = "order",
     .type = OPTION_CHOICE,
     .default_text = "adapt-then-combine",
     .choices = "adapt-then-combine|overlapped",
     .help = "when a worker exchanges models with its neighbours: adapt-then-combine = after the optimizer step; "
             "overlapped = during the forward and backward pass"},
    STEPS_OPTION("period", "0", 0, "number of steps between global model averages; 0 = never"),
    STEPS_OPTION("warmup", "0", 0, "synchronous steps at the start of training"),
    {.key = "final",
     .type = OPTION_CHOICE,
     .default_text = "keep",
     .choices = "keep|mean",
     .help = "after the last step, keep each worker's model or average all"},
    {.key = "inner",
     .type = OPTION_SPEC,
     .default_text = "ring",
     .help = "allreduce algorithm for the global averages of period=, warmup= and final="},
    {.key = "weights",
     .type = OPTION_CHOICE,
     .default_text = "metropolis",
     .choices = "metropolis",
     .help = "you need not set this option, because it has only one value. It names the formula by which the graphs "
             "ring and one-peer-exponential weight the neighbours' models"},
    {.key = nullptr},
};

static void gossip_step(const struct moment *now, struct script *script)
{
    const uint64_t warmup = count_of(now->options, "warmup");
    const char *by = ends_round(now, warmup, count_of(now->options, "period")) ? "inner" : "graph";
    emit_pass(script);
    if (now->step < warmup) {
        emit_exchange(script, GRADIENT, "inner", now->step);
        emit_update(script, PARAMETERS, GRADIENT);
    } else if (is_chosen(now->options, "order", "overlapped")) {
        emit_exchange(script, PARAMETERS, by, now->step);
        emit_update(script, PARAMETERS, GRADIENT);
    } else {
        emit_update(script, PARAMETERS, GRADIENT);
        emit_exchange(script, PARAMETERS, by, now->step);
    }
}

static void gossip_finish(const struct moment *now, struct script *script)
{
    if (is_chosen(now->options, "final", "mean"))
        emit_exchange(script, PARAMETERS, now->gathering != 0 ? "graph" : "inner", now->step);
}

static bool has_metropolis_weights(const char *graph)
{
    const size_t length = strcspn(graph, ":");
    const bool is_ring = length == strlen("ring") && strncmp(graph, "ring", length) == 0;
    return is_ring ? strstr(graph, "weight=") == nullptr : strstr(graph, "one-peer-exponential") == graph;
}

static enum status gossip_setup(const struct option_values *options, struct cycle *cycle)
{
    if (option_given(options, "weights") && !has_metropolis_weights(option_text(options, "graph")))
        return fail(STATUS_USAGE,
                    "weights=metropolis: graph=%s sets its own weights: omit weights=", option_text(options, "graph"));
    cycle->start = count_of(options, "warmup");
    if (count_of(options, "period") > 0)
        cycle->period = count_of(options, "period");
    return STATUS_OK;
}

const struct method method_gossip = {
    .name = "gossip",
    .aliases = "d-psgd",
    .summary = "updates locally, then averages parameters with neighbours only",
    .source = "Lian et al. 2017; Chen et al. 2021",
    .options = gossip_options,
    .step = gossip_step,
    .finish = gossip_finish,
    .setup = gossip_setup,
    .gatherings = GATHERS_ARRIVED | GATHERS_VISITED,
    .identities = {{.spec = "gossip:graph=complete", .equals = "synchronous", .optimizers = LINEAR_OPTIMIZERS},
                   {.spec = "gossip:period=1", .equals = "local:period=1", .bitwise = true},
                   {.spec = "gossip", .equals = "synchronous", .bitwise = true, .one_worker = true}},
};
