/* report.c - the advice of chorale plan as text: today, the changes that gain time, the limit and the assumptions. */
#include <math.h>

#include "cli/common/program.h"
#include "cli/plan/planning.h"
#include "sim/nccl_mpi.h"

static const char *winner_words(const struct advice *advice)
{
    return advice->has_ahead ? "The fastest simulated exact way" : "The best exact way";
}

static void add_today(const struct planning *planning, struct text *text)
{
    const struct candidate *today = &planning->advice.today;
    if (!today->simulated) {
        text_add(text, "DDP's defaults take too long to simulate here.\n\n");
        return;
    }
    const char *owner = planning->model.shards > 1 ? "FSDP's" : "DDP's";
    text_addf(text, "Today, with %s defaults: %.1f %% efficiency, %.2f ms per step.\n\n", owner,
              100 * today->result.efficiency, today->result.step_s * 1e3);
}

static void add_limit(const struct advice *advice, struct text *text)
{
    static const char *const words[COSTS] = {"the bandwidth between nodes", "latency", "reduction",
                                             "the link within a node", "the last gradient's lateness"};
    const struct sim_train_result *best = &advice_winner(advice)->result;
    const char *winner = winner_words(advice);
    if (best->efficiency >= ADVICE_NEAR_IDEAL) {
        text_addf(text, "\n%s is within 5 %% of ideal.\n", winner);
        return;
    }
    if (advice->limit == COSTS) {
        text_addf(text, "\n%s gained less than 1 %% in each simulation without one cost.\n", winner);
        return;
    }
    text_addf(text, "\n%s still waits %.2f ms per step. Its limit is %s.\n", winner, best->exposed_s * 1e3,
              words[advice->limit]);
    text_addf(text, "It would gain %.0f %% without that cost", 100 * advice->gain[advice->limit]);
    for (enum cost cost = 0; cost < COSTS; cost++)
        if (cost != advice->limit && advice->gain[cost] >= ADVICE_LEAST_GAIN)
            text_addf(text, ", %.0f %% without %s", 100 * advice->gain[cost], words[cost]);
    text_add(text, ".\n");
}

/* Invented trees come closest to the bound with large buckets. */
static void add_invent_command(const struct planning *planning, struct text *text)
{
    static const char *const kept[] = {"platform", "workers", "nodes", NULL};
    const double winner_bytes = (double)advice_winner(&planning->advice)->result.bucket_bytes;
    const double usual_bytes = fmin(ADVICE_DDP_BUCKET, (double)(planning->model.parameters * sizeof(float)));
    text_add(text, "A schedule made for this network may come closer. To find out: chorale invent");
    planning_add_given(planning, kept, text);
    text_addf(text, " --bytes=%.0f --out=trees.txt\n", fmax(winner_bytes, usual_bytes));
}

/* The bound does not hold for a library's times. */
static void add_bound(const struct planning *planning, struct text *text)
{
    const struct advice *advice = &planning->advice;
    const bool has_limit = advice->limit != COSTS;
    const bool bound_applies = !candidate_uses_library(advice_winner(advice)) && advice->bound.time_s != 0;
    if (!has_limit || !bound_applies)
        return;
    text_addf(text, "No allreduce of the whole gradient takes less than %.2f ms, a bound set by %s.\n",
              advice->bound.time_s * 1e3, advice->bound.link);
    if (advice->invent)
        add_invent_command(planning, text);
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
    if (planning->platform.measured.conditions[0] != '\0')
        text_addf(text, "# Measured: %s\n", planning->platform.measured.conditions);
    if (option_given(planning->options, "profile"))
        text_addf(text, "# The compute times hold only for the profile's device: %s\n", profile->device);
}

static void add_expected_errors(const struct advice *advice, struct shown_rows shown, struct text *text)
{
    const struct candidate *best = advice_winner(advice);
    const bool today_suffices = advice->today.simulated && advice_keeps_up(&advice->today, best);
    if (today_suffices)
        add_trust("Today", &advice->today.trust, text);
    else
        add_trust(winner_words(advice), &best->trust, text);
    if (shown.derived) {
        const struct candidate *last = &advice->exact.row[advice->exact.count - 1]; /* Derived rows come last. */
        add_trust("chorale's schedules", &last->trust, text);
    }
}

static void add_assumptions(const struct planning *planning, struct shown_rows shown, struct text *text)
{
    const struct advice *advice = &planning->advice;
    if (!candidate_uses_library(&advice->today))
        text_add(text, "# Without times of NCCL, a ring stands for DDP's allreduce. The real one may be a tree, or far "
                       "slower over TCP.\n");
    else if (!nccl_mpi_is_measured(&planning->platform, advice->today.spec))
        text_add(text, "# All logs set NCCL_ALGO, so today assumes that NCCL takes the fastest of them by itself.\n");
    if (planning->request.ddp != NULL)
        text_add(text, "# GPUs are assumed to add the gradients. If you train on CPUs, pass --reduce-on=platform.\n");
    if (shown.launched && planning->model.gpu)
        text_add(text, "# chorale.launch sends some exchanges through host memory, such as those of a named schedule "
                       "(docs/pytorch.md).\n# Their copies from and to a GPU are not simulated.\n");
    if (planning->layout.sites > 0)
        text_add(text, "# Real workers learn their sites from CHORALE_PLATFORM or CHORALE_SITE.\n");
    if (planning->model.shards > 1)
        text_add(text, "# Each worker is assumed to exchange its shard in parts of 25 MiB.\n");
    workload_assumptions(&planning->model, text);
}

enum status planning_print(const struct planning *planning)
{
    struct text text = {0};
    workload_check_memory(&planning->model, &planning->platform, "", &text);
    const bool has_memory_warning = text.length > 0;
    if (has_memory_warning)
        text_add(&text, "The times below hold only if it does fit.\n\n");
    add_today(planning, &text);
    const struct shown_rows shown = planning_changes(planning, &text);
    add_limit(&planning->advice, &text);
    add_bound(planning, &text);
    add_inputs(planning, &text);
    add_expected_errors(&planning->advice, shown, &text);
    add_assumptions(planning, shown, &text);
    text_add(&text, text_string(&planning->advice.untried));
    return program_print(&text);
}
