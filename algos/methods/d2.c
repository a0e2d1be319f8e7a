/* d2.c - D2, or exact diffusion: gossip with a correction c that cancels the differences between the workers' data.
 *
 *   a = x - lr g        x <- V (a + c)        c <- x - a        with V = (1 - gamma) I + gamma W
 *
 * This equals the paper's x(t+1) = V (2 x(t) - x(t-1) - lr g(t) + lr g(t-1)), but needs only one extra vector.
 * Deviation: the default gamma=0.5 is exact diffusion. D2 mixes with W itself, which is gamma=1. The default graph is
 * stable with that too, and its workers then agree twice as fast.
 * Cost: one model per neighbour and step.
 * Pitfall: all eigenvalues of V must exceed -1/3. gamma=0.5 ensures this on every graph; gamma=1 does not.
 * Rounding errors accumulate in the workers' sum of c, and three f32 weights of 1/3 sum to 1 + 3e-8. So the exchange
 * rounds the weights to 12 bits, with a sum of exactly 1. Lossy wire formats are refused.
 * Source: H. Tang et al., ICML 2018 (arXiv:1803.07068); K. Yuan et al., arXiv:1702.05122.
 */
#include "algos/method.h"

enum { CORRECTION = OWN };

static const struct option d2_options[] = {
    {.key = "graph",
     .type = OPTION_GRAPH,
     .default_text = "ring:weight=0.25",
     .help = "communication graph; must be static and symmetric"},
    {.key = "gamma",
     .type = OPTION_REAL,
     .default_text = "0.5",
     .max = 1,
     .help = "consensus step size; 0.5 is stable on every graph"},
    {.key = nullptr},
};

static void d2_step(const struct moment *now, struct script *script)
{
    const double gamma = option_real(now->options, "gamma");
    const int mixed = GRADIENT;
    emit_pass(script);
    emit_update(script, PARAMETERS, GRADIENT);
    emit_combine(script, mixed, {1, PARAMETERS}, {1, CORRECTION});
    emit_exchange(script, mixed, "graph", now->step);
    emit_combine(script, CORRECTION, {gamma, mixed}, {-gamma, PARAMETERS}, {1 - gamma, CORRECTION});
    emit_combine(script, PARAMETERS, {1, PARAMETERS}, {1, CORRECTION});
}

const struct method method_d2 = {
    .name = "d2",
    .aliases = "exact-diffusion",
    .summary = "gossip that corrects for non-IID data without extra traffic",
    .source = "Tang et al. 2018; Yuan et al. 2017",
    .options = d2_options,
    .step = d2_step,
    .accumulates_errors = true,
    .graph_needs = GRAPH_STATIC | GRAPH_SYMMETRIC,
    .own = {{.name = "correction"}},
    .identities = {{.spec = "d2:gamma=1,graph=complete", .equals = "synchronous", .optimizers = LINEAR_OPTIMIZERS},
                   {.spec = "d2", .equals = "synchronous", .one_worker = true}},
};
