/* gradient_tracking.c - gossip with a second vector y that tracks the mean gradient of all workers.
 * Workers with different data therefore reach the common optimum.
 *
 *   y <- W (y + g - previous g)        x <- W (x - lr y)
 *
 * Both y and the previous gradient start at 0. The optimizer receives y as its gradient.
 * Cost: two models per neighbour and step.
 * Pitfall: the workers' sum of y must equal their sum of g. An error in that sum, as from f16 messages, never decays.
 * On graphs that change in each step, such as one-peer-exponential, momentum makes the equations unstable at common
 * learning rates.
 * Source: A. Nedic, A. Olshevsky, W. Shi, SIAM J. Optim. 27(4), 2017 (arXiv:1607.03218), in adapt-then-combine form.
 */
#include "algos/methods/common.h"

#define STABLE_GRAPH "ring"

enum { TRACKER = OWN, PREVIOUS };

static const struct option tracking_options[] = {
    {.key = "graph",
     .type = OPTION_GRAPH,
     .default_text = STABLE_GRAPH,
     .help = "communication graph that selects each step's neighbours"},
    {.key = nullptr},
};

static void tracking_step(const struct moment *now, struct script *script)
{
    emit_pass(script);
    emit_combine(script, TRACKER, {1, TRACKER}, {-1, PREVIOUS}, {1, GRADIENT});
    emit_copy(script, PREVIOUS, GRADIENT);
    emit_exchange(script, TRACKER, "graph", now->step);
    emit_update(script, PARAMETERS, TRACKER);
    emit_exchange(script, PARAMETERS, "graph", now->step);
}

static const char *tracking_choose(const struct option_values *, const char *key, bool)
{
    return strcmp(key, "graph") == 0 ? STABLE_GRAPH : nullptr;
}

const struct method method_gradient_tracking = {
    .name = "gradient-tracking",
    .aliases = "tracking",
    .summary = "gossip that also tracks the mean gradient, for non-IID data",
    .source = "Nedic, Olshevsky, Shi 2017",
    .options = tracking_options,
    .step = tracking_step,
    .choose = tracking_choose,
    .own = {{.name = "tracker"}, {.name = "previous"}},
    .identities = {{.spec = "gradient-tracking:graph=complete", .equals = "synchronous"},
                   {.spec = "gradient-tracking", .equals = "synchronous", .bitwise = true, .one_worker = true}},
};
