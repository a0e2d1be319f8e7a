/* report.c - the advice of chorale plan as text: today, the changes that gain time, the limit and the assumptions. */
#include <math.h>
#include <string.h>

#include "cli/common/program.h"
#include "cli/plan/planning.h"
#include "sim/nccl_mpi.h"

enum { EXACT_SHOWN = 3 };

/* Return the row that the table shows in place of `row`: the fastest of its spec. Of the algorithms that send bf16, it
 * shows only the fastest and DDP's hook. The hook keeps the default bucket unless another one gains 1 %. */
static const struct candidate *shown_for(const struct candidates *list, const struct candidate *row, bool exact)
{
    const struct candidate *first = list->row;
    while (strcmp(first->spec, row->spec) != 0 && (exact || first->method || row->method || (row->ddp && !first->ddp)))
        first++;
    for (row = first; !exact && first->ddp && row < list->row + list->count; row++)
        if (strcmp(row->spec, first->spec) == 0 && row->bucket == ADVICE_DDP_BUCKET &&
            row->result.step_s < (1 + ADVICE_LEAST_GAIN) * first->result.step_s)
            return row;
    return first;
}

static void add_row(const struct planning *planning, const struct candidate *row, bool exact, struct text *text)
{
    const double today_s = planning->advice.today.result.step_s;
    text_addf(text, "%10.2f %9.1f %%", row->result.step_s * 1e3, 100 * row->result.efficiency);
    text_addf(text, today_s > 0 ? " %+6ld %%" : "         ", lround(100 * (today_s / row->result.step_s - 1)));
    if (exact && planning->advice.ahead.estimate_s > 0)
        text_add(text, "        ");
    else if (exact)
        text_add(text, row == planning->advice.exact.row ? "  best  " : row->tie ? "  tie   " : "        ");
    else
        text_addf(text, " %10.0f %%  ", 100 * row->extra_steps);
    planning_command(planning, row, text);
    text_add(text, "\n");
}

/* Append the best row of each spec that is faster than `bar_s`. A derived row must also clearly beat the measured ones.
 * Each measured NCCL_ALGO appears, because a loss is advice too. Adds the rows' kinds to *kinds, and returns their
 * number. */
static int add_table(const struct planning *planning, const struct candidates *list, double bar_s, const char *head,
                     struct shown_rows *kinds, struct text *text)
{
    const bool exact = list == &planning->advice.exact;
    const double derived_bar_s = list->count > 0 && !list->row->derived
                                     ? fmin(bar_s, list->row->result.step_s - planning->advice.reach_s)
                                     : bar_s;
    bool derived = false;
    int shown = 0;
    for (const struct candidate *row = list->row; row < list->row + list->count; row++) {
        const bool variant = exact && strstr(row->spec, "nccl:algo=") != NULL;
        const bool gains =
            row->result.step_s < (row->derived ? derived_bar_s : bar_s) && (!exact || shown < EXACT_SHOWN);
        if (shown_for(list, row, exact) != row || !(gains || variant))
            continue;
        text_add(text, shown++ == 0 ? head : "");
        if (row->derived && !derived)
            text_add(text, "  Not measured, but derived from the library's times:\n");
        derived = row->derived;
        kinds->derived |= row->derived;
        kinds->launched |= planning_uses_launcher(planning, row);
        add_row(planning, row, exact, text);
    }
    return shown;
}

struct shown_rows planning_changes(const struct planning *planning, struct text *text)
{
    const struct advice *advice = &planning->advice;
    const double today_s =
        advice->today.result.step_s > 0 ? advice->today.result.step_s : 2 * advice->exact.row->result.step_s;
    struct shown_rows kinds = {.launched = false};
    if (advice->ahead.estimate_s > 0) {
        kinds.launched = planning_uses_launcher(planning, &advice->ahead);
        text_addf(text,
                  "Probably the fastest exact way, at %.0f ms per step by a formula, but too long to simulate:\n  ",
                  advice->ahead.estimate_s * 1e3);
        planning_command(planning, &advice->ahead, text);
        text_add(text, "\n\n");
    }
    if (add_table(planning, &advice->exact, today_s / (1 + ADVICE_LEAST_GAIN),
                  "Changes that keep training exact:\n   step ms  efficiency     gain        how\n", &kinds, text) == 0)
        text_add(text, "No simulated change that keeps training exact gains 1 %.\n");
    (void)add_table(planning, &advice->inexact, advice->exact.row->result.step_s - advice->reach_s,
                    "\nChanges to what is learnt. Each loses to exact training if it needs more than its extra steps:\n"
                    "   step ms  efficiency     gain  extra steps  how\n",
                    &kinds, text);
    return kinds;
}

static const char *winner(const struct advice *advice)
{
    return advice->ahead.estimate_s > 0 ? "The fastest simulated exact way" : "The best exact way";
}

static void add_limit(const struct advice *advice, struct text *text)
{
    static const char *const words[COSTS] = {"the bandwidth between nodes", "latency", "reduction",
                                             "the link within a node", "the last gradient's lateness"};
    const struct sim_train_result *best = &advice->exact.row->result;
    if (best->efficiency >= ADVICE_NEAR_IDEAL)
        text_addf(text, "\n%s is within 5 %% of ideal.\n", winner(advice));
    else if (advice->limit == COSTS)
        text_addf(text, "\n%s gained less than 1 %% in each simulation without one cost.\n", winner(advice));
    if (advice->limit == COSTS)
        return;
    text_addf(text, "\n%s still waits %.2f ms per step. Its limit is %s.\nIt would gain %.0f %% without that cost",
              winner(advice), best->exposed_s * 1e3, words[advice->limit], 100 * advice->gain[advice->limit]);
    for (enum cost cost = 0; cost < COSTS; cost++)
        if (cost != advice->limit && advice->gain[cost] >= ADVICE_LEAST_GAIN)
            text_addf(text, ", %.0f %% without %s", 100 * advice->gain[cost], words[cost]);
    text_add(text, ".\n");
}

/* The bound does not hold for a library's times. Invented trees come closest to it with large buckets. */
static void add_bound(const struct planning *planning, struct text *text)
{
    const struct advice *advice = &planning->advice;
    const struct sim_train_result *best = &advice->exact.row->result;
    if (advice->limit == COSTS || best->library != NULL || advice->bound.time_s == 0)
        return;
    text_addf(text, "No allreduce of the whole gradient takes less than %.2f ms, a bound set by %s.\n",
              advice->bound.time_s * 1e3, advice->bound.link);
    if (advice->invent) {
        text_add(text, "A schedule made for this network may come closer. To find out: chorale invent");
        planning_add_given(planning, (const char *const[]){"platform", "workers", "nodes", NULL}, text);
        const double usual = fmin(ADVICE_DDP_BUCKET, (double)(planning->model.parameters * sizeof(float)));
        text_addf(text, " --bytes=%.0f --out=trees.txt\n", fmax((double)best->bucket_bytes, usual));
    }
}

static void add_trust(const char *name, const struct trust *trust, struct text *text)
{
    text_addf(text, "# %s: ", name);
    trust_describe(trust, text);
    text_add(text, "\n");
}

static void add_notes(const struct planning *planning, struct shown_rows shown, struct text *text)
{
    const struct advice *advice = &planning->advice;
    const struct candidate *best = advice->exact.row, *last = best + advice->exact.count - 1;
    text_addf(text, "\n# Simulated on platform %s, nodes %s: %zu parameters, %.2f ms of compute per step",
              planning->platform.name, text_string(&planning->nodes), planning->model.parameters,
              best->result.compute_s * 1e3);
    text_addf(text,
              planning->model.profile.batch > 0 || planning->model.profile.per_image_s > 0 ? " at --batch=%d.\n"
                                                                                           : ".\n",
              planning->request.train.batch);
    if (planning->platform.measured.conditions[0] != '\0')
        text_addf(text, "# Measured: %s\n", planning->platform.measured.conditions);
    if (option_given(planning->options, "profile"))
        text_addf(text, "# The compute times hold only for the profile's device: %s\n", planning->model.profile.device);
    if (advice->today.result.step_s > 0 && advice->today.result.step_s < (1 + ADVICE_LEAST_GAIN) * best->result.step_s)
        add_trust("Today", &advice->today.trust, text);
    else
        add_trust(winner(advice), &best->trust, text);
    if (shown.derived)
        add_trust("chorale's schedules", &last->trust, text);
    if (advice->today.result.library == NULL)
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
    text_add(text, text_string(&advice->untried));
}

enum status planning_print(const struct planning *planning)
{
    const struct sim_train_result *today = &planning->advice.today.result;
    struct text text = {0};
    workload_check_memory(&planning->model, &planning->platform, "", &text);
    text_add(&text, text.length > 0 ? "The times below hold only if it does fit.\n\n" : "");
    if (today->step_s > 0)
        text_addf(&text, "Today, with %s defaults: %.1f %% efficiency, %.2f ms per step.\n\n",
                  planning->model.shards > 1 ? "FSDP's" : "DDP's", 100 * today->efficiency, today->step_s * 1e3);
    else
        text_add(&text, "DDP's defaults take too long to simulate here.\n\n");
    const struct shown_rows shown = planning_changes(planning, &text);
    add_limit(&planning->advice, &text);
    add_bound(planning, &text);
    add_notes(planning, shown, &text);
    return program_print(&text);
}
