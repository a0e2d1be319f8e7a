/* noloco.c - DiLoCo without an allreduce: each outer step involves only a random pair of workers.
 * Each worker has its own slow model phi. After every `period` steps:
 *
 *   m <- momentum m + rate W (x - phi) + gamma (W phi - phi)        phi <- phi + m        x <- phi
 *
 * An unfinished last round ends with x <- W x.
 * Cost: one model per round. The authors' code sends x - phi and phi, but their weighted sum is sufficient.
 * Pitfall: the signs follow the authors' code, not the paper's equation 2. That code also sets gamma = rate.
 * Source: J. Kolehmainen et al., arXiv:2506.10911; github.com/gensyn-ai/noloco.
 */
#include "algos/methods/common.h"

enum { SLOW = OWN, VELOCITY };

static const struct option noloco_options[] = {
    {.key = "graph",
     .type = OPTION_GRAPH,
     .default_text = "random-matching",
     .help = "communication graph or partner selection rule that selects each round's partners"},
    STEPS_OPTION("period", "50", 1, "number of local steps between outer steps"),
    {.key = "rate", .type = OPTION_REAL, .default_text = "0.7", .max = 10, .help = "outer learning rate"},
    {.key = "momentum", .type = OPTION_REAL, .default_text = "0.5", .max = 1, .help = "outer momentum"},
    {.key = "gamma",
     .type = OPTION_REAL,
     .default_text = "0.7",
     .max = 2,
     .help = "consensus step size for the partners' slow models"},
    {.key = nullptr},
};

static void noloco_step(const struct moment *now, struct script *script)
{
    const double rate = option_real(now->options, "rate"), gamma = option_real(now->options, "gamma");
    const uint64_t period = count_of(now->options, "period");
    const int mixed = GRADIENT;
    emit_pass(script);
    emit_update(script, PARAMETERS, GRADIENT);
    if (!ends_round(now, 0, period))
        return;
    emit_combine(script, mixed, {rate, PARAMETERS}, {gamma - rate, SLOW});
    emit_exchange(script, mixed, "graph", now->step / period);
    emit_combine(script, VELOCITY, {1, mixed}, {-gamma, SLOW}, {option_real(now->options, "momentum"), VELOCITY});
    emit_combine(script, SLOW, {1, SLOW}, {1, VELOCITY});
    emit_copy(script, PARAMETERS, SLOW);
}

static void noloco_finish(const struct moment *now, struct script *script)
{
    const uint64_t period = count_of(now->options, "period");
    if (now->asynchronous || now->step % period != 0)
        emit_exchange(script, PARAMETERS, "graph", now->step / period);
}

const struct method method_noloco = {
    .name = "noloco",
    .aliases = "",
    .summary = "local steps, then an outer step with one random partner",
    .source = "Kolehmainen et al. 2025",
    .options = noloco_options,
    .step = noloco_step,
    .finish = noloco_finish,
    .setup = setup_period,
    .gatherings = GATHERS_ARRIVED,
    .own = {{.name = "slow", .from_parameters = true}, {.name = "velocity"}},
    .identities = {{.spec = "noloco:graph=complete", .equals = "diloco:momentum=0.5,outer=heavy-ball,period=50"},
                   {.spec = "noloco:gamma=1,momentum=0,period=1,rate=1", .equals = "gossip:graph=random-matching"}},
};
