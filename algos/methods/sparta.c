/* sparta.c - workers train alone, and average a small random subset of the parameters after each step.
 *
 *   x <- x - lr g        x <- x - Q(x) + mean Q(x)
 *
 * Q is the wire format. Set the subset's size with --wire=random-k:ratio=R.
 * Cost: one allreduce of the subset per step. No indices are sent, because the workers share a seed.
 * Pitfall: all workers must select the same elements, which top-k does not. The models still differ when training ends.
 * Source: M. Beton et al., "Improving the efficiency of distributed training using sparse parameter averaging", 2025;
 * github.com/exo-explore/gym.
 */
#include "algos/method.h"

enum { SENT = OWN };

static const struct option sparta_options[] = {
    {.key = "inner",
     .type = OPTION_SPEC,
     .default_text = "all-pairs",
     .help = "allreduce algorithm for the subset; must send no partial sums"},
    {.key = nullptr},
};

static void sparta_step(const struct moment *now, struct script *script)
{
    const int mean = GRADIENT;
    emit_pass(script);
    emit_update(script, PARAMETERS, GRADIENT);
    emit_copy(script, mean, PARAMETERS);
    emit_compressed_exchange(script, mean, "inner", now->step, SENT);
    emit_combine(script, PARAMETERS, {1, PARAMETERS}, {-1, SENT}, {1, mean});
}

const struct method method_sparta = {
    .name = "sparta",
    .aliases = "",
    .summary = "averages a small random subset of the parameters in each step",
    .source = "Beton et al. 2025",
    .options = sparta_options,
    .step = sparta_step,
    .wire = "random-k:ratio=0.005",
    .own = {{.name = "sent"}},
    .identities = {{.spec = "sparta", .equals = "local:inner=all-pairs,period=1", .bitwise = true}},
};
