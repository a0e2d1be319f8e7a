/* quasi_global.c - gossip whose momentum m follows the model's movement, which includes the neighbours' steps.
 *
 *   x' = W (x - lr (beta m + g))        m <- mu m + (1 - mu) (x - x') / lr
 *
 * beta is the optimizer's --momentum, and mu is the option `momentum`. A step with lr = 0 leaves m unchanged.
 * Cost: one model per neighbour and step.
 * Pitfall: m builds up over 1 / ((1 - mu) (1 - beta)) steps, so training starts slowly. AdamW and LARS are refused,
 * because their momentum has other units.
 * Source: T. Lin et al., ICML 2021 (arXiv:2102.04761).
 */
#include "algos/method.h"

enum { PARTIAL = OWN };

static const struct option quasi_global_options[] = {
    {.key = "graph",
     .type = OPTION_GRAPH,
     .default_text = "one-peer-exponential",
     .help = "communication graph that selects each step's neighbours"},
    {.key = "momentum",
     .type = OPTION_REAL,
     .default_text = "0.9",
     .max = 1,
     .help = "decay of the quasi-global momentum"},
    {.key = nullptr},
};

static void quasi_global_step(const struct moment *now, struct script *script)
{
    const double mu = now->rate > 0 ? option_real(now->options, "momentum") : 1;
    const double gain = now->rate > 0 ? (1 - mu) / now->rate : 0;
    emit_pass(script);
    emit_combine(script, PARTIAL, {mu, MOMENTUM}, {gain, PARAMETERS}); /* The update overwrites both terms. */
    emit_update(script, PARAMETERS, GRADIENT);
    emit_exchange(script, PARAMETERS, "graph", now->step);
    emit_combine(script, MOMENTUM, {1, PARTIAL}, {-gain, PARAMETERS});
}

const struct method method_quasi_global = {
    .name = "quasi-global",
    .aliases = "qg",
    .summary = "gossip with momentum from the model's movement, for non-IID data",
    .source = "Lin et al. 2021",
    .options = quasi_global_options,
    .step = quasi_global_step,
    .needs_sgd = true,
    .own = {{.name = "partial"}},
    .identities = {{.spec = "quasi-global:graph=complete,momentum=0", .equals = "synchronous", .optimizers = SGD_ONLY}},
};
