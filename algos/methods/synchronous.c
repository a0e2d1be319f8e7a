/* synchronous.c - applies each step's mean gradient in that step, like one worker with the whole batch.
 *
 *   step k:  forward backward | exchange g(k) | update with mean g(k)
 *
 * Cost: one allreduce per step, which overlaps with the backward pass.
 * Pitfall: every step waits for the slowest worker.
 * Source: P. Goyal et al., arXiv:1706.02677; ChainerMN's pure_nccl and naive communicators.
 */
#include "algos/method.h"

static const struct option synchronous_options[] = {
    {.key = "inner", .type = OPTION_SPEC, .default_text = "ring", .help = "allreduce algorithm for the gradients"},
    {.key = nullptr},
};

static void synchronous_step(const struct moment *now, struct script *script)
{
    emit_pass(script);
    emit_exchange(script, GRADIENT, "inner", now->step);
    emit_update(script, PARAMETERS, GRADIENT);
}

const struct method method_synchronous = {
    .name = "synchronous",
    .aliases = "sync",
    .summary = "synchronous data parallelism, as in DDP; the default",
    .source = "Goyal et al. 2017",
    .options = synchronous_options,
    .step = synchronous_step,
};
