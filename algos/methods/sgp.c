/* sgp.c - stochastic gradient push: gossip on directed graphs, where only the columns of W must sum to 1.
 * Each worker holds a biased model x with a push-sum weight w. Gradients are computed at z = x / w.
 *
 *   u = x - lr g(z)
 *   adapt-then-combine   x <- W u
 *   overlapped           x_i <- w_ii u_i + the shares w_ij u_j that the neighbours sent in the previous step
 *   combine-then-adapt   x <- W x - lr g(z)
 *
 * The weight is mixed like x. In the last two orders, an exchange has a whole pass to finish.
 * Deviation: with overlap, the authors' code adds the shares that arrived before it sends again. That is
 * combine-then-adapt. The order `overlapped` sends first, so it forwards a share one step later.
 * Cost: one model per neighbour and step. Weights are computed locally (weights.h).
 * Pitfall: if the rows of W also sum to 1, the default order is plain gossip. A small w enlarges a worker's steps.
 * Source: M. Assran et al., ICML 2019 (arXiv:1811.10792), and their code stochastic_gradient_push.
 */
#include "algos/methods/common.h"

enum { BIASED = OWN, MIXED, KEPT };

static const struct option sgp_options[] = {
    {.key = "graph",
     .type = OPTION_GRAPH,
     .default_text = "one-peer-exponential",
     .help = "communication graph; its rows need not sum to 1"},
    {.key = "order",
     .type = OPTION_CHOICE,
     .default_text = "adapt-then-combine",
     .choices = "adapt-then-combine|overlapped|combine-then-adapt",
     .help = "when a worker mixes its neighbours' models into its own: adapt-then-combine = right after the optimizer "
             "step; overlapped = after the next optimizer step; combine-then-adapt = before the optimizer step. With "
             "the last two values, the models are sent during the forward and backward pass"},
    {.key = nullptr},
};

/* An exchange returns all of W u. The worker has already kept its own share, so it subtracts that share on arrival. */
static void push_overlapped(const struct moment *now, struct script *script)
{
    const int arrived = GRADIENT;
    emit_combine(script, arrived, {1, MIXED}, {-1, KEPT});
    emit_copy(script, MIXED, BIASED);
    emit_combine(script, KEPT, {moment_share(now, "graph", now->step), BIASED});
    emit_combine(script, BIASED, {1, KEPT}, {1, arrived});
    emit_exchange(script, MIXED, "graph", now->step);
}

static void sgp_step(const struct moment *now, struct script *script)
{
    emit_pass(script);
    if (is_chosen(now->options, "order", "combine-then-adapt"))
        emit_exchange(script, BIASED, "graph", now->step);
    emit_update(script, BIASED, GRADIENT);
    if (is_chosen(now->options, "order", "overlapped"))
        push_overlapped(now, script);
    else if (is_chosen(now->options, "order", "adapt-then-combine"))
        emit_exchange(script, BIASED, "graph", now->step);
    emit_debias(script, PARAMETERS, BIASED);
}

/* The shares in flight are added, so that no mass is lost. */
static void sgp_finish(const struct moment *now, struct script *script)
{
    if (!is_chosen(now->options, "order", "overlapped"))
        return;
    emit_combine(script, BIASED, {1, MIXED}, {-1, KEPT}, {1, BIASED});
    emit_debias(script, PARAMETERS, BIASED);
}

const struct method method_sgp = {
    .name = "sgp",
    .aliases = "push-sum",
    .summary = "push-sum gossip: allows directed graphs and delayed messages",
    .source = "Assran et al. 2019",
    .options = sgp_options,
    .step = sgp_step,
    .finish = sgp_finish,
    .own = {{.name = "biased", .from_parameters = true}, {.name = "mixed"}, {.name = "kept"}},
    .identities = {{.spec = "sgp", .equals = "gossip", .bitwise = true},
                   {.spec = "sgp:order=combine-then-adapt", .equals = "gossip:order=overlapped", .bitwise = true},
                   {.spec = "sgp:order=overlapped", .equals = "synchronous", .bitwise = true, .one_worker = true}},
};
