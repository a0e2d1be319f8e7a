/* diloco.c - workers train alone, and an outer optimizer moves the shared model phi towards their mean.
 *
 *   every `period` steps   d = mean (phi - x)
 *   `late` steps later     m <- momentum m + d
 *                          phi <- phi - rate (d + momentum m), or phi - rate m with outer=heavy-ball
 *                          x <- keep x + (1 - keep) phi
 *
 * Streaming DiLoCo cuts the model into fragments, whose rounds are spread evenly over the period.
 * A fragment is one run of layers. With stripes=S the model is cut into fragments * S runs, which the fragments take in
 * turn. This is the paper's strided pattern if each run is one of its layers. Each stripe keeps its own residuals.
 * When training ends, rounds in flight are applied. A plain mean then includes any remaining local steps.
 * With inner=quorum, d is the members' mean, and a member that missed a round first gets the latest phi and m.
 * With inner=newest, each worker makes an outer step alone, with d = (phi - x) / workers. This is the baseline of
 * B. Liu et al. (arXiv:2401.09135), and its default momentum is 0. update=delayed is the remedy in their code: the
 * workers' d are summed, and every workers-th arrival makes one outer step with the sum.
 * Deviation: the default period of 30 suits short runs. OpenDiLoCo uses 500, which needs far less bandwidth.
 * Cost: one allreduce of the model per period.
 * Pitfall: keep=0 discards the `late` steps, so the default is then Streaming DiLoCo's 0.5.
 * The outer optimizer also changes training on one worker, so use -n 1 as a baseline.
 * The published rate and momentum were tuned for AdamW as the inner optimizer.
 * Source: A. Douillard et al., arXiv:2311.08105, and arXiv:2501.18512 for streaming.
 */
#include "algos/methods/common.h"

enum { SHARED = OWN, VELOCITY, DELTA, PENDING };

static const struct option diloco_options[] = {
    {.key = "inner",
     .type = OPTION_SPEC,
     .default_text = "ring",
     .help = "allreduce algorithm or partner selection rule for the outer gradient"},
    STEPS_OPTION("period", "30", 1, "number of local steps between outer steps"),
    {.key = "rate", .type = OPTION_REAL, .default_text = "0.7", .max = 10, .help = "outer learning rate"},
    {.key = "momentum",
     .type = OPTION_REAL,
     .default_text = "0.9",
     .max = 1,
     .help = "outer momentum; with inner=newest and update=immediate, the default is 0"},
    {.key = "outer",
     .type = OPTION_CHOICE,
     .default_text = "nesterov",
     .choices = "nesterov|heavy-ball",
     .help = "outer optimizer"},
    {.key = "fragments",
     .type = OPTION_INT,
     .default_text = "1",
     .min = 1,
     .max = MAX_FRAGMENTS,
     .help = "number of parts of the model that are exchanged at different steps of the period, as in Streaming "
             "DiLoCo; must not exceed the option period="},
    STEPS_OPTION("late", "0", 0,
                 "delay: the workers keep training for this many steps while the allreduce runs, and apply the outer "
                 "step only then; must be less than period="),
    {.key = "keep",
     .type = OPTION_REAL,
     .default_text = "0",
     .max = 1,
     .help = "mixing factor: the weight of the worker's own model when an outer step is applied; with late=, the "
             "default is 0.5"},
    {.key = "update",
     .type = OPTION_CHOICE,
     .default_text = "immediate",
     .choices = "immediate|delayed",
     .help = "for asynchronous DiLoCo (inner=newest): immediate = an outer step follows whenever a worker finishes its "
             "local steps; delayed = with n workers, n outer gradients are summed as they arrive, and then applied in "
             "one outer step"},
    {.key = "stripes",
     .type = OPTION_INT,
     .default_text = "1",
     .min = 1,
     .max = MAX_FRAGMENTS / 2.0,
     .help =
         "number of separate blocks of layers in each fragment (see fragments=). For example, fragments=2,stripes=2 "
         "cuts the model into 4 blocks: blocks 1 and 3 are exchanged together, and so are blocks 2 and 4"},
    {.key = nullptr},
};

/* Count the rounds that are at least `age` steps old after `steps` steps. Each round covers one fragment. */
static uint64_t rounds_after(const struct moment *now, uint64_t steps, uint64_t age)
{
    return steps < age ? 0 : (steps - age) * count_of(now->options, "fragments") / count_of(now->options, "period");
}

/* Restrict the following acts to one stripe of the round's fragment. Returns false after the last stripe. */
static bool select_stripe(const struct moment *now, struct script *script, uint64_t round, uint64_t stripe)
{
    const uint64_t fragments = count_of(now->options, "fragments"), stripes = count_of(now->options, "stripes");
    if (stripe == stripes)
        return false;
    script->fragments = (uint32_t)(fragments * stripes);
    script->fragment = (uint32_t)(stripe * fragments + round % fragments);
    return true;
}

static void move_shared(const struct moment *now, struct script *script)
{
    const double rate = option_real(now->options, "rate"), mu = option_real(now->options, "momentum");
    emit_combine(script, VELOCITY, {mu, VELOCITY}, {1, DELTA});
    if (is_chosen(now->options, "outer", "nesterov"))
        emit_combine(script, SHARED, {-rate, DELTA}, {-rate * mu, VELOCITY}, {1, SHARED});
    else
        emit_combine(script, SHARED, {-rate, VELOCITY}, {1, SHARED});
}

/* Only factors may depend on the round, so an arrival that just collects its d emits the outer step with zeros. */
static void move_shared_delayed(const struct moment *now, struct script *script)
{
    const bool due = now->round % (uint64_t)now->workers == 0, nesterov = is_chosen(now->options, "outer", "nesterov");
    const double rate = due ? option_real(now->options, "rate") : 0, mu = option_real(now->options, "momentum");
    emit_combine(script, DELTA, {1, DELTA}, {1, PENDING});
    emit_combine(script, VELOCITY, {due ? mu : 1, VELOCITY}, {due ? 1 : 0, DELTA});
    emit_combine(script, SHARED, {nesterov ? -rate : 0, DELTA}, {nesterov ? -rate * mu : -rate, VELOCITY}, {1, SHARED});
    emit_combine(script, PENDING, {due ? 0 : 1, DELTA}, {0, PENDING});
}

static void outer_step(const struct moment *now, struct script *script, uint64_t round)
{
    const double keep = option_real(now->options, "keep");
    for (uint64_t stripe = 0; select_stripe(now, script, round, stripe); stripe++) {
        if (is_chosen(now->options, "update", "delayed"))
            move_shared_delayed(now, script);
        else
            move_shared(now, script);
        if (keep > 0)
            emit_combine(script, PARAMETERS, {keep, PARAMETERS}, {1 - keep, SHARED});
        else
            emit_copy(script, PARAMETERS, SHARED);
    }
}

static void start_round(const struct moment *now, struct script *script, uint64_t round)
{
    for (uint64_t stripe = 0; select_stripe(now, script, round, stripe); stripe++) {
        if (now->gathering == GATHERS_NEWEST)
            emit_combine(script, DELTA, {1.0 / now->workers, SHARED}, {-1.0 / now->workers, PARAMETERS});
        else
            emit_outer_gradient(script, DELTA, SHARED, round);
    }
    emit_latest(script, SHARED, "inner", round);
    emit_latest(script, VELOCITY, "inner", round);
    if (is_chosen(now->options, "update", "delayed"))
        emit_latest(script, PENDING, "inner", round);
}

static void diloco_step(const struct moment *now, struct script *script)
{
    const uint64_t late = count_of(now->options, "late");
    const uint64_t started = rounds_after(now, now->step, 0), applied = rounds_after(now, now->step, late);
    emit_pass(script);
    emit_update(script, PARAMETERS, GRADIENT);
    if (rounds_after(now, now->step + 1, 0) > started)
        start_round(now, script, started);
    if (rounds_after(now, now->step + 1, late) > applied)
        outer_step(now, script, applied);
}

static void diloco_finish(const struct moment *now, struct script *script)
{
    const uint64_t late = count_of(now->options, "late"), started = rounds_after(now, now->step, 0);
    const bool resets_model = count_of(now->options, "fragments") == 1 && option_real(now->options, "keep") == 0;
    for (uint64_t round = rounds_after(now, now->step, late); round < started; round++)
        outer_step(now, script, round);
    if (resets_model && !now->asynchronous && started > rounds_after(now, now->step, late + 1))
        return; /* No local step follows the last outer step. */
    script->fragment = 0;
    script->fragments = 1;
    emit_outer_gradient(script, DELTA, SHARED, started);
    emit_latest(script, SHARED, "inner", started);
    if (is_chosen(now->options, "update", "delayed")) {
        emit_latest(script, PENDING, "inner", started);
        emit_combine(script, DELTA, {1, DELTA}, {1, PENDING});
    }
    emit_combine(script, PARAMETERS, {1, SHARED}, {-1, DELTA});
}

static enum status diloco_setup(const struct option_values *options, struct cycle *cycle)
{
    if (count_of(options, "fragments") > count_of(options, "period"))
        return fail(STATUS_USAGE, "fragments=%s: each fragment needs a step of its own: use at most period (%s)",
                    option_text(options, "fragments"), option_text(options, "period"));
    if (count_of(options, "stripes") > 1 && count_of(options, "fragments") == 1)
        return fail(STATUS_USAGE, "stripes=%s: a single fragment is the whole model: add fragments=2 or more",
                    option_text(options, "stripes"));
    if (count_of(options, "stripes") * count_of(options, "fragments") > MAX_FRAGMENTS)
        return fail(STATUS_USAGE, "stripes=%s: %s fragments would have more than %d stripes in all: use fewer",
                    option_text(options, "stripes"), option_text(options, "fragments"), MAX_FRAGMENTS);
    if (count_of(options, "late") >= count_of(options, "period"))
        return fail(STATUS_USAGE, "late=%s: a fragment must arrive before it is sent again: use less than period (%s)",
                    option_text(options, "late"), option_text(options, "period"));
    if (is_chosen(options, "update", "delayed") && !is_chosen(options, "inner", "newest"))
        return fail(STATUS_USAGE, "update=delayed: this option needs asynchronous outer steps: use inner=newest");
    cycle->start = count_of(options, "late");
    return setup_period(options, cycle);
}

/* Momentum amplifies stale outer steps, and keep=0 would discard the local steps that overlap with an exchange. */
static const char *diloco_choose(const struct option_values *options, const char *key, bool)
{
    const bool has_stale_steps = is_chosen(options, "inner", "newest") && is_chosen(options, "update", "immediate");
    if (strcmp(key, "momentum") == 0)
        return has_stale_steps ? "0" : nullptr;
    if (strcmp(key, "keep") == 0)
        return count_of(options, "late") > 0 ? "0.5" : nullptr;
    return nullptr;
}

const struct method method_diloco = {
    .name = "diloco",
    .aliases = "",
    .summary = "local steps, then an outer optimizer step towards the workers' mean",
    .source = "Douillard et al. 2023, 2025",
    .options = diloco_options,
    .step = diloco_step,
    .finish = diloco_finish,
    .setup = diloco_setup,
    .choose = diloco_choose,
    .gatherings = GATHERS_ARRIVED | GATHERS_NEWEST,
    .own = {{.name = "shared", .from_parameters = true}, {.name = "velocity"}, {.name = "delta"}, {.name = "pending"}},
    .identities = {{.spec = "diloco:momentum=0,rate=1", .equals = "local:period=30"}},
};
