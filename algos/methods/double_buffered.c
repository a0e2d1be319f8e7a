/* double_buffered.c - overlaps step k's gradient allreduce with step k+1, which then applies that gradient.
 *
 *   step k:    forward backward | update with mean g(k-1)         w(k+1) = w(k) - lr mean g(w(k-1))
 *                               | start exchange g(k) ....................
 *   step k+1:  forward backward ......................... | update with mean g(k)
 *
 * Step 0 makes no update. The last gradient is applied when training ends.
 * Cost: one allreduce per step.
 * Pitfall: stale gradients lower the largest stable learning rate, especially with momentum.
 * Source: ChainerMN 1.2 (chainermn pull request 134). The paper, T. Akiba et al., arXiv:1710.11351, is older.
 */
#include "algos/method.h"

enum { MEAN = OWN };

static const struct option double_buffered_options[] = {
    {.key = "inner", .type = OPTION_SPEC, .default_text = "ring", .help = "allreduce algorithm for the gradients"},
    {.key = NULL},
};

static void apply_previous_mean(const struct moment *now, struct script *script)
{
    if (now->step > 0)
        emit_update(script, PARAMETERS, MEAN);
}

static void double_buffered_step(const struct moment *now, struct script *script)
{
    emit_pass(script);
    apply_previous_mean(now, script);
    emit_exchange(script, GRADIENT, "inner", now->step);
    emit_copy(script, MEAN, GRADIENT);
}

static enum status double_buffered_setup(const struct option_values *options, struct cycle *cycle)
{
    (void)options;
    cycle->start = 1;
    return STATUS_OK;
}

const struct method method_double_buffered = {
    .name = "double-buffered",
    .aliases = "db",
    .summary = "overlaps the allreduce with the next step; gradients are stale by 1",
    .source = "ChainerMN 1.2",
    .options = double_buffered_options,
    .own = {{.name = "mean"}},
    .step = double_buffered_step,
    .setup = double_buffered_setup,
    .finish = apply_previous_mean,
};
