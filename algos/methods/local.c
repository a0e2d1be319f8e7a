/* local.c - local SGD: workers train alone, and average their models after every `period` steps.
 *
 *   late=0   x <- mean x
 *   late=T   y = x, and T steps later x <- mean y + (x - y)      the steps made meanwhile are kept
 *
 * A synchronous warm-up makes this post-local SGD. Training ends with a mean, even in the middle of a round.
 * Cost: one allreduce per round, or two with momentum=mean.
 * Pitfall: option `momentum` applies at the end of the round, regardless of `late`. Adam's second moment stays local.
 * Source: S. U. Stich, ICLR 2019 (arXiv:1805.09767); T. Lin et al., ICLR 2020 (arXiv:1808.07217), for post-local SGD.
 */
#include "algos/methods/common.h"

enum { SNAPSHOT = OWN, MEAN };

static const struct option local_options[] = {
    {.key = "inner",
     .type = OPTION_SPEC,
     .default_text = "ring",
     .help = "allreduce algorithm or partner selection rule for averaging the models"},
    STEPS_OPTION("period", "8", 1, "number of local steps between model averages"),
    STEPS_OPTION("warmup", "0", 0, "synchronous steps at the start of training"),
    STEPS_OPTION("late", "0", 0,
                 "delay: the workers keep training for this many steps while the allreduce runs, and apply the average "
                 "of their models only then; must not exceed period="),
    {.key = "momentum",
     .type = OPTION_CHOICE,
     .default_text = "keep",
     .choices = "keep|mean|reset",
     .help = "what happens to the optimizer's momentum when the models are averaged"},
    {.key = nullptr},
};

static void end_round(const struct moment *now, struct script *script)
{
    if (count_of(now->options, "late") == 0) {
        emit_exchange(script, PARAMETERS, "inner", now->step);
    } else {
        emit_copy(script, SNAPSHOT, PARAMETERS);
        emit_copy(script, MEAN, PARAMETERS);
        emit_exchange(script, MEAN, "inner", now->step);
    }
    if (is_chosen(now->options, "momentum", "mean"))
        emit_exchange(script, MOMENTUM, "inner", now->step);
    if (is_chosen(now->options, "momentum", "reset"))
        emit_combine(script, MOMENTUM, {0, MOMENTUM});
}

static void local_step(const struct moment *now, struct script *script)
{
    const uint64_t warmup = count_of(now->options, "warmup"), period = count_of(now->options, "period");
    const uint64_t late = count_of(now->options, "late");
    emit_pass(script);
    if (now->step < warmup)
        emit_exchange(script, GRADIENT, "inner", now->step);
    emit_update(script, PARAMETERS, GRADIENT);
    if (late > 0 && ends_round(now, warmup + late, period))
        emit_combine(script, PARAMETERS, {1, PARAMETERS}, {-1, SNAPSHOT}, {1, MEAN});
    if (ends_round(now, warmup, period))
        end_round(now, script);
}

/* A mean in flight is ignored, because applying it would not change the final mean. */
static void local_finish(const struct moment *now, struct script *script)
{
    const uint64_t warmup = count_of(now->options, "warmup"), period = count_of(now->options, "period");
    if (now->asynchronous ||
        (now->step > warmup && ((now->step - warmup) % period != 0 || count_of(now->options, "late") > 0)))
        emit_exchange(script, PARAMETERS, "inner", now->step);
}

static enum status local_setup(const struct option_values *options, struct cycle *cycle)
{
    if (count_of(options, "late") > count_of(options, "period"))
        return fail(STATUS_USAGE, "late=%s: a mean must arrive before the next one starts: use at most period (%s)",
                    option_text(options, "late"), option_text(options, "period"));
    cycle->start = count_of(options, "warmup") + count_of(options, "late");
    return setup_period(options, cycle);
}

const struct method method_local = {
    .name = "local",
    .aliases = "local-sgd",
    .summary = "workers train alone and average their models every few steps",
    .source = "Stich 2019; Lin et al. 2020",
    .options = local_options,
    .step = local_step,
    .finish = local_finish,
    .setup = local_setup,
    .gatherings = GATHERS_ARRIVED | GATHERS_VISITED,
    .own = {{.name = "snapshot"}, {.name = "mean"}},
    .identities = {{.spec = "local:period=1", .equals = "synchronous", .optimizers = LINEAR_OPTIMIZERS},
                   {.spec = "local", .equals = "synchronous", .bitwise = true, .one_worker = true}},
};
