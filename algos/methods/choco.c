/* choco.c - CHOCO-SGD: gossip with compressed messages. Neighbours know an estimate h of each model, and receive
 * only compressed corrections to it.
 *
 *   x <- x - lr g        q = Q(x - h)        h <- h + q        s <- s + W q        x <- x + gamma (s - h)
 *
 * Q is the wire format. h and s start at 0, and s = W h holds because the graph is static.
 * order=overlapped follows the authors' deep-learning code: x takes the consensus step with the previous step's
 * messages, and only then is q formed. The exchange thus has the whole next pass to finish.
 * Deviation: the authors compress tensor by tensor, so `sign` has one scale per tensor. Here it has one per segment. For
 * their form, pass --bucket=tensor and a --segment that holds the largest tensor.
 * Cost: one compressed model per neighbour and step.
 * Pitfall: coarser formats need a smaller gamma, or training diverges. The default is the authors' value for `sign`.
 * Source: A. Koloskova et al., ICML 2019 (arXiv:1902.00340) and ICLR 2020 (arXiv:1907.09356).
 */
#include "algos/methods/common.h"

enum { ESTIMATE = OWN, MIXED, SENT, ARRIVING };

static const struct option choco_options[] = {
    {.key = "graph",
     .type = OPTION_GRAPH,
     .default_text = "ring:over=workers",
     .help = "communication graph; must be static and symmetric"},
    {.key = "gamma", .type = OPTION_REAL, .default_text = "0.45", .max = 1, .help = "consensus step size"},
    {.key = "order",
     .type = OPTION_CHOICE,
     .default_text = "adapt-then-combine",
     .choices = "adapt-then-combine|overlapped",
     .help = "apply the messages in the same step, or one step later"},
    {.key = nullptr},
};

static void send_change(const struct moment *now, struct script *script, int change)
{
    emit_combine(script, change, {1, PARAMETERS}, {-1, ESTIMATE});
    emit_compressed_exchange(script, change, "graph", now->step, SENT);
}

static void apply_change(const struct moment *now, struct script *script, int change)
{
    const double gamma = option_real(now->options, "gamma");
    emit_combine(script, ESTIMATE, {1, ESTIMATE}, {1, SENT});
    emit_combine(script, MIXED, {1, MIXED}, {1, change});
    emit_combine(script, PARAMETERS, {gamma, MIXED}, {-gamma, ESTIMATE}, {1, PARAMETERS});
}

static void choco_step(const struct moment *now, struct script *script)
{
    emit_pass(script);
    emit_update(script, PARAMETERS, GRADIENT);
    if (is_chosen(now->options, "order", "overlapped")) {
        apply_change(now, script, ARRIVING);
        send_change(now, script, ARRIVING);
    } else {
        send_change(now, script, GRADIENT);
        apply_change(now, script, GRADIENT);
    }
}

const struct method method_choco = {
    .name = "choco",
    .aliases = "choco-sgd",
    .summary = "gossip that sends compressed changes of the model",
    .source = "Koloskova et al. 2019, 2020",
    .options = choco_options,
    .step = choco_step,
    .graph_needs = GRAPH_STATIC | GRAPH_SYMMETRIC,
    .wire = "sign",
    .own = {{.name = "estimate"}, {.name = "mixed"}, {.name = "sent"}, {.name = "arriving"}},
    .identities = {{.spec = "choco:gamma=1", .equals = "gossip:graph=[ring:over=workers]"}},
};
