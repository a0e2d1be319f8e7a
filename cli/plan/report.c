/* report.c - the advice of chorale plan as text: the diagnosis, the changes that gain time, and the assumptions. */
#include <math.h>

#include "cli/common/program.h"
#include "cli/common/shell.h"
#include "cli/plan/planning.h"
#include "sim/platform/nccl_mpi.h"

/* Invented trees come closest to the bound with large buckets. */
static void add_invent_command(const struct planning *planning, struct text *text)
{
    static const char *const kept[] = {"platform", "workers", "nodes", nullptr};
    const double winner_bytes = (double)advice_winner(&planning->advice)->result.bucket_bytes;
    const double usual_bytes = fmin(ADVICE_DDP_BUCKET, (double)(planning->model.parameters * sizeof(float)));
    text_add(text, "A schedule made for this network may come closer. To find out: chorale invent");
    shell_add_given(planning->options, kept, text);
    text_addf(text, " --bytes=%.0f --out=trees.txt\n", fmax(winner_bytes, usual_bytes));
    text_add(text, "Then rerun this plan with --allreduce=trees:file=trees.txt.\n");
}

/* The bound does not hold for a library's times. */
static void add_bound(const struct planning *planning, struct text *text)
{
    const struct advice *advice = &planning->advice;
    const bool has_limit = advice->limit != COSTS && !planning_limit_is_unknown(planning);
    const bool bound_applies = !candidate_uses_library(advice_winner(advice)) && advice->bound.time_s != 0;
    if (!has_limit || !bound_applies)
        return;
    text_addf(text, "No allreduce of the whole gradient takes less than %.2f ms, a lower bound set by %s",
              advice->bound.time_s * 1e3, advice->bound.link);
    if (advice->bound.site[0] != '\0')
        text_addf(text, " (%s)", advice->bound.site);
    text_add(text, ".\n");
    if (advice->invent)
        add_invent_command(planning, text);
}

static void add_left_out(const struct planning *planning, struct text *text)
{
    text_add(text,
             "Not simulated: data loading, stragglers, other collectives such as SyncBatchNorm's, the optimizer,\n"
             "the GPU time that exchanges take from backward, and a network that is slower than the platform says.\n");
    if (!option_given(planning->options, "measured-step"))
        text_add(text, "Pass --measured-step to see how much of your real step they take.\n");
}

static void add_trust(const char *name, const struct trust *trust, struct text *text)
{
    text_addf(text, "# %s: ", name);
    trust_describe(trust, text);
    text_add(text, "\n");
}

static void add_inputs(const struct planning *planning, struct text *text)
{
    const struct profile *profile = &planning->model.profile;
    text_addf(text, "\n# Simulated on platform %s, nodes %s: %zu parameters, %.2f ms of compute per step",
              planning->platform.name, text_string(&planning->nodes), planning->model.parameters,
              advice_winner(&planning->advice)->result.compute_s * 1e3);
    const bool depends_on_batch = profile->batch > 0 || profile->per_image_s > 0;
    if (depends_on_batch)
        text_addf(text, " at --batch=%d", planning->request.train.batch);
    text_add(text, ".\n");
    if (option_given(planning->options, "profile"))
        text_addf(text, "# The compute times hold only for the profile's device: %s\n", profile->device);
}

/* Today's error stands beside its step. */
static void add_expected_errors(const struct advice *advice, struct shown_rows shown, struct text *text)
{
    if (!advice_today_suffices(advice))
        add_trust("The fastest exact row", &advice_winner(advice)->trust, text);
    if (shown.derived) {
        const struct candidate *last = &advice->exact.row[advice->exact.count - 1]; /* Derived rows come last. */
        add_trust("The less certain rows", &last->trust, text);
    }
    text_addf(text, "# %s\n", trust_step_note);
}

static void add_stand_in(const struct planning *planning, struct text *text)
{
    const struct candidate *today = &planning->advice.today;
    if (candidate_uses_library(today)) {
        if (!nccl_mpi_is_measured(&planning->platform, today->spec))
            text_add(
                text,
                "# All logs set NCCL_ALGO, so the baseline assumes that NCCL takes the fastest of them by itself.\n");
        return;
    }
    if (planning->platform.measured.curves > 0)
        text_add(text, "# The logs' times do not apply to heterogeneous links, so ");
    else
        text_add(text, "# The platform has no times of NCCL, so ");
    text_addf(text, "%s stands for DDP's allreduce. Over TCP, the real one can be far slower.\n",
              planning->request.from_gpu ? "the faster of a ring and a tree" : "a ring");
}

static void add_paths(const struct planning *planning, struct shown_rows shown, struct text *text)
{
    const enum staging staging = shown.own ? planning->own.path.staging : STAGING_NONE;
    if (planning->request.from_gpu)
        text_add(text, "# The gradients are assumed to be on GPUs. If you train on CPUs, pass --reduce-on=platform.\n");
    if (shown.own && planning->request.through_host != nullptr)
        text_addf(text,
                  "# chorale.launch copies the vectors of methods to the host, unless NCCL sends them, at %.0f GB/s.\n",
                  host_costs_of(&planning->model.profile).copy_rate * 1e-9);
    if (shown.own && !planning->model.built_in && option_given(planning->options, "segment"))
        text_add(text,
                 "# chorale.launch chooses its own segment size, so its rows may differ from this --segment's.\n");
    if (staging == STAGING_SEGMENTS)
        text_addf(text, "# %s sends between nodes through host memory, and its rows include that cost.\n",
                  planning->model.built_in ? "chorale train" : "chorale.launch");
    if (shown.batched)
        text_add(text, "# For gossip and for bf16, chorale.launch spends time in Python, which is not simulated.\n");
}

static void add_assumptions(const struct planning *planning, struct shown_rows shown, struct text *text)
{
    add_stand_in(planning, text);
    add_paths(planning, shown, text);
    if (planning->layout.sites > 0)
        text_add(text, "# Real workers learn their sites from CHORALE_PLATFORM or CHORALE_SITE.\n");
    if (planning->model.shards > 1)
        text_add(text, "# Each worker is assumed to exchange its shard in parts of 25 MiB.\n");
    workload_assumptions(&planning->model, text);
}

enum status planning_print(const struct planning *planning)
{
    struct text text = {};
    workload_check_memory(&planning->model, &planning->platform, "", &text);
    const bool has_memory_warning = text.length > 0;
    if (has_memory_warning)
        text_add(&text, "The times below hold only if it does fit.\n\n");
    planning_faults(planning, &text);
    planning_shards(planning, &text);
    planning_today(planning, &text);
    const struct shown_rows shown = planning_changes(planning, &text);
    planning_limit(planning, &text);
    planning_flow_limits(planning, &text);
    add_bound(planning, &text);
    add_left_out(planning, &text);
    add_inputs(planning, &text);
    add_expected_errors(&planning->advice, shown, &text);
    add_assumptions(planning, shown, &text);
    text_add(&text, text_string(&planning->advice.untried));
    return program_print(&text);
}
