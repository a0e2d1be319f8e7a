/* cmd_plan.c - chorale plan: ranks the ways to train one model on one platform. */
#include <string.h>

#include "algos/plan/traffic.h"
#include "cli/common/predictions.h"
#include "cli/common/program.h"
#include "cli/common/progress.h"
#include "cli/plan/planning.h"
#include "sim/work.h"

constexpr double ROUNDING = 1e-9;

static const char head[] =
    "usage: chorale plan --platform=FILE --profile=FILE -n WORKERS [options]\n"
    "       chorale plan --platform=FILE --parameters=7B --pass=1.2s -n WORKERS [options]\n"
    "Simulates a baseline with DDP's default settings, and ranks changes to it by their throughput gain\n"
    "(see docs/planning.md).\n";

static const struct option options_table[] = {
    {.key = "platform",
     .is_single = true,
     .type = OPTION_STRING,
     .help = "the cluster to simulate: a name from chorale list platforms, a platform file, a bandwidth, or a table "
             "of delays and bandwidths between nodes"},
    {.key = "workers",
     .letter = 'n',
     .is_single = true,
     .type = OPTION_INT,
     .min = 1,
     .max = SIM_WORKERS_MOST,
     .help = "number of workers; --nodes also sets it"},
    {.key = "measured-step",
     .unitless_most = LONGEST_USUAL_STEP_S,
     .type = OPTION_SECONDS,
     .min = 1e-6,
     .max = 1e6,
     .help = "measured step time of your current job, such as 1.9s; plan splits it into computation, network and "
             "unexplained time"},
    {.key = "allreduce",
     .repeats = true,
     .type = OPTION_SPEC,
     .help = "algorithms to include in the ranking in any case, such as trees:file=FILE from chorale invent"},
    {.key = nullptr},
};

static void charge(const struct planning *planning, struct path path, struct charged_path *charged)
{
    *charged = (struct charged_path){.path = path, .platform = planning->platform};
    path_charge(&planning->path, &path, &planning->layout, &charged->platform);
}

static enum status make_request(struct planning *planning)
{
    const struct option_values *options = planning->options;
    const struct sim_request network = {.platform = &planning->own.platform,
                                        .layout = &planning->layout,
                                        .segment = option_size(options, "segment"),
                                        .overlap_reduction = true};
    struct advice_request *request = &planning->request;
    *request = (struct advice_request){.train = workload_request(&planning->model, network),
                                       .wire = "f32",
                                       .forward = planning->model.built_in,
                                       .script = !planning->model.built_in,
                                       .gpu = planning->model.gpu,
                                       .from_gpu = path_is_on_gpu(&planning->path),
                                       .ddp = &planning->backend.platform};
    if (planning->own.path.staging == STAGING_SEGMENTS && !option_given(options, "segment"))
        request->own_segment = DEVICE_SEGMENT;
    if (planning->through_host.path.staging != planning->own.path.staging)
        request->through_host = &planning->through_host.platform;
    if (option_given(options, "allreduce"))
        TRY(program_specs(option_text(options, "allreduce"), &planning->named, &request->named_count));
    request->named = planning->named;
    return STATUS_OK;
}

static enum status check_measured_step(const struct planning *planning)
{
    const struct sim_train_request *train = &planning->request.train;
    double forward_s, backward_s;
    profile_times(train->profile, train->batch, &forward_s, &backward_s, nullptr);
    const double compute_s = train->accumulate * (forward_s + backward_s);
    const double measured_s = option_real(planning->options, "measured-step");
    if (option_given(planning->options, "measured-step") && measured_s < compute_s * (1 - ROUNDING))
        return fail(
            STATUS_USAGE,
            "--measured-step of %.4g ms is less than one worker's computation of %.4g ms: measure both with the "
            "same batch per worker",
            measured_s * 1e3, compute_s * 1e3);
    return STATUS_OK;
}

static enum status read_inputs(struct planning *planning)
{
    const struct option_values *options = planning->options;
    TRY(program_check_needs(options));
    TRY(program_platform(option_text(options, "platform"), &planning->platform));
    planning->platform.measured.charges = true;
    TRY(workload_read(options, false, &planning->model));
    planning->path = workload_path(&planning->model);
    TRY(prediction_set_links(options, path_intra_rate(&planning->path), &planning->platform));
    TRY(program_layout(options, &planning->platform, (int)option_int(options, "workers"), &planning->layout));
    layout_describe(&planning->layout, &planning->nodes);
    if (planning->model.shards > 1)
        TRY(costs_of_shard(planning->model.shards, &planning->layout, &planning->platform));
    charge(planning, path_of_backend(&planning->path, &planning->platform), &planning->backend);
    charge(planning, path_of_schedules(&planning->path, &planning->platform), &planning->own);
    charge(planning, path_through_host(&planning->path, &planning->platform), &planning->through_host);
    TRY(make_request(planning));
    return check_measured_step(planning);
}

static enum status plan(const struct option_values *options)
{
    struct planning planning = {.options = options};
    enum status status = read_inputs(&planning);
    if (status >= 0) {
        progress_begin(PROGRESS_REUSING, "plan: %d workers", planning.layout.workers);
        status = advice_exact(&planning.request, &planning.advice);
        if (status >= 0)
            status = advice_inexact(&planning.request, &planning.advice);
        progress_end();
    }
    if (status >= 0)
        status =
            option_flag(options, "json") ? program_print_json(planning_json(&planning)) : planning_print(&planning);
    advice_release(&planning.advice);
    spec_list_release(planning.named, planning.request.named_count);
    layout_release(&planning.layout);
    workload_release(&planning.model);
    text_release(&planning.nodes);
    return status;
}

static const struct need needs[] = {
    {.key = "platform",
     .message =
         "--platform is missing: pass --platform=dgx-a100, or the FILE of chorale calibrate --from=LOG --out=FILE"},
    {.key = "workers", .other_key = "nodes", .message = "the number of workers is missing: pass -n 16, or --nodes=2x8"},
    {.key = "profile", .other_key = "parameters", .message = WORKLOAD_MISSING},
    {.key = "step", .other_key = "profile", .only_with = "parameters", .message = WORKLOAD_PASS_MISSING},
    {.key = nullptr},
};

int cmd_plan(int argc, char **argv)
{
    program_set_needs(needs);
    return program_main(head, OPTION_TABLES(options_table, prediction_options, simulator_options), argc, argv, plan);
}
