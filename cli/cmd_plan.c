/* cmd_plan.c - chorale plan: ranks the ways to train one model on one platform. */
#include <string.h>

#include "cli/common/predictions.h"
#include "cli/common/program.h"
#include "cli/common/progress.h"
#include "cli/plan/planning.h"
#include "sim/work.h"

static const char head[] = "usage: chorale plan --platform=FILE --profile=FILE -n WORKERS [options]\n"
                           "       chorale plan --platform=FILE --parameters=7B --step=1.2s -n WORKERS [options]\n"
                           "Simulates DDP's defaults, and lists changes by their gain (see docs/planning.md).\n";

static const struct option options_table[] = {
    {.key = "platform",
     .type = OPTION_STRING,
     .help = "the cluster: a file from chorale calibrate, or a name in experiments/platforms/"},
    {.key = "workers",
     .letter = 'n',
     .type = OPTION_INT,
     .min = 1,
     .max = SIM_WORKERS_MOST,
     .help = "number of workers"},
    {.key = NULL},
};

/* A fit of chorale's schedules has measured the reductions on the user's own device. chorale.launch runs a named
 * schedule in host memory, so a script's rows keep the platform's reductions. */
static void choose_reducers(struct planning *planning)
{
    const char *reducer = option_text(planning->options, "reduce-on");
    const bool gpu = reducer != NULL ? strcmp(reducer, "gpu") == 0
                                     : planning->model.gpu && planning->platform.measured.schedules.nodes == 0;
    planning->on_gpu = planning->platform;
    if (!gpu || !costs_on_gpu(&planning->on_gpu))
        return;
    planning->request.ddp = &planning->on_gpu;
    if (reducer != NULL || planning->model.built_in)
        planning->request.train.network.platform = &planning->on_gpu;
}

static enum status read_inputs(struct planning *planning)
{
    const struct option_values *options = planning->options;
    if (!option_given(options, "platform"))
        return fail(STATUS_USAGE,
                    "--platform is missing: pass a file from chorale calibrate, or a name such as dgx-a100");
    if (!option_given(options, "workers") && !option_given(options, "nodes"))
        return fail(STATUS_USAGE, "the number of workers is missing: pass -n 256, or --nodes=32x8");
    TRY(program_platform(option_text(options, "platform"), &planning->platform));
    planning->platform.measured.charges = true;
    TRY(workload_read(options, false, &planning->model));
    TRY(program_layout(options, &planning->platform,
                       option_given(options, "workers") ? (int)option_int(options, "workers") : 0, &planning->layout));
    if (planning->layout.workers > SIM_WORKERS_MOST)
        return fail(STATUS_USAGE, "--nodes: the simulator's limit is %d workers: use fewer", SIM_WORKERS_MOST);
    layout_describe(&planning->layout, &planning->nodes);
    if (planning->model.shards > 1)
        TRY(costs_of_shard(planning->model.shards, &planning->layout, &planning->platform));
    const struct sim_request network = {.platform = &planning->platform,
                                        .layout = &planning->layout,
                                        .segment = option_size(options, "segment"),
                                        .overlap_reduction = true};
    planning->request = (struct advice_request){.train = workload_request(&planning->model, network),
                                                .script = !planning->model.built_in,
                                                .gpu = planning->model.gpu};
    choose_reducers(planning);
    return STATUS_OK;
}

static enum status plan(const struct option_values *options)
{
    struct planning planning = {.options = options};
    enum status status = read_inputs(&planning);
    if (status >= 0) {
        progress_begin(PROGRESS_REUSING, "plan: %d workers", planning.layout.workers);
        status = advice_exact(&planning.request, false, &planning.advice);
        if (status >= 0)
            status = advice_inexact(&planning.request, &planning.advice);
        progress_end();
    }
    if (status >= 0)
        status =
            option_flag(options, "json") ? program_print_json(planning_json(&planning)) : planning_print(&planning);
    advice_release(&planning.advice);
    layout_release(&planning.layout);
    workload_release(&planning.model);
    text_release(&planning.nodes);
    return status;
}

int cmd_plan(int argc, char **argv)
{
    return program_main(head, OPTION_TABLES(options_table, prediction_options, simulator_options), argc, argv, plan);
}
