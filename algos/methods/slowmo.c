/* slowmo.c - local SGD with a slow momentum u on the shared model phi. After every `period` steps:
 *
 *   u <- momentum u + (phi - mean x) / lr        phi <- phi - rate lr u        x <- phi
 *
 * At lr = 0, phi moves by the limit of this formula, and u only decays. An unfinished last round ends with a plain mean.
 * Deviation: the workers average only at an outer step. By default, fairscale's SlowMo averages every 3 steps and makes
 * an outer step every 48.
 * Cost: one allreduce per round.
 * Pitfall: lr is the rate of the round's last step, whereas the paper keeps the rate constant within a round.
 * Source: J. Wang et al., ICLR 2020 (arXiv:1910.00643), with local SGD as the base algorithm.
 */
#include "algos/methods/common.h"

enum { SHARED = OWN, VELOCITY };

static const struct option slowmo_options[] = {
    {.key = "inner", .type = OPTION_SPEC, .default_text = "ring", .help = "allreduce algorithm for the outer gradient"},
    STEPS_OPTION("period", "12", 1, "number of local steps between outer steps"),
    {.key = "rate", .type = OPTION_REAL, .default_text = "1", .max = 10, .help = "outer learning rate"},
    {.key = "momentum", .type = OPTION_REAL, .default_text = "0.5", .max = 1, .help = "outer momentum"},
    {.key = nullptr},
};

static void slowmo_step(const struct moment *now, struct script *script)
{
    const double alpha = option_real(now->options, "rate"), beta = option_real(now->options, "momentum");
    const uint64_t period = count_of(now->options, "period");
    emit_pass(script);
    emit_update(script, PARAMETERS, GRADIENT);
    if (!ends_round(now, 0, period))
        return;
    emit_outer_gradient(script, GRADIENT, SHARED, now->step / period);
    emit_combine(script, SHARED, {-alpha * beta * now->rate, VELOCITY}, {-alpha, GRADIENT}, {1, SHARED});
    emit_combine(script, VELOCITY, {beta, VELOCITY}, {now->rate > 0 ? 1 / now->rate : 0, GRADIENT});
    emit_copy(script, PARAMETERS, SHARED);
}

static void slowmo_finish(const struct moment *now, struct script *script)
{
    const uint64_t period = count_of(now->options, "period");
    if (now->step % period == 0)
        return;
    emit_outer_gradient(script, GRADIENT, SHARED, now->step / period);
    emit_combine(script, PARAMETERS, {1, SHARED}, {-1, GRADIENT});
}

const struct method method_slowmo = {
    .name = "slowmo",
    .aliases = "",
    .summary = "local SGD with a slow momentum on the averaged model",
    .source = "Wang et al. 2020",
    .options = slowmo_options,
    .step = slowmo_step,
    .finish = slowmo_finish,
    .setup = setup_period,
    .own = {{.name = "shared", .from_parameters = true}, {.name = "velocity"}},
    .identities = {{.spec = "slowmo:momentum=0", .equals = "local:period=12"},
                   {.spec = "slowmo",
                    .equals = "diloco:momentum=0.5,outer=heavy-ball,period=12,rate=1",
                    .constant_rate = true}},
};
