/* cmd_plan.c - chorale plan: ranks the ways to train one model on one platform. */
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/plan/bucket.h"
#include "cli/common/predictions.h"
#include "cli/common/program.h"
#include "cli/common/progress.h"
#include "cli/common/tensors.h"
#include "sim/advice/advice.h"
#include "sim/work.h"

static const char head[] = "usage: chorale plan --platform=FILE --profile=FILE -n WORKERS [options]\n"
                           "       chorale plan --platform=FILE --parameters=7B --step=1.2s -n WORKERS [options]\n"
                           "Ranks algorithm, bucket and overlap by simulated step time (see docs/planning.md).\n";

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
    {.key = "parameters",
     .type = OPTION_INT,
     .min = 1,
     .max = 1e13,
     .help = "instead of a profile: the model's parameters, such as 7B"},
    {.key = "step",
     .type = OPTION_SECONDS,
     .min = 1e-6,
     .max = 1e6,
     .help = "with --parameters: one worker's time for forward and backward, such as 1.2s"},
    {.key = NULL},
};

struct planning {
    const struct option_values *options;
    struct platform platform;
    struct profile profile;
    struct tensors tensors;
    struct layout layout;
    struct sim_train_request request;
    struct advice advice;
};

/* ---- inputs ---- */

static enum status read_model(struct planning *planning)
{
    const struct option_values *options = planning->options;
    const char *name = option_text(options, "profile");
    const int own = option_given(options, "parameters") + option_given(options, "step");
    char path[4096];
    if (own != (name != NULL ? 0 : 2))
        return fail(STATUS_USAGE,
                    "the model is %s: pass either --profile=a100-amp, or both --parameters=7B and --step=1.2s",
                    name != NULL ? "given twice" : "missing");
    if (name == NULL) {
        planning->profile = (struct profile){.model = "the model",
                                             .parameters = (size_t)option_int(options, "parameters"),
                                             .affine = true,
                                             .fixed_s = option_real(options, "step"),
                                             .backward_share = 2.0 / 3};
        return STATUS_OK;
    }
    TRY(program_find("profiles", name, path));
    TRY(profile_read(path, &planning->profile));
    return planning->profile.layers > 0 || option_flag(options, "whole-tensors")
               ? tensors_read(path, &planning->tensors)
               : STATUS_OK;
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
    TRY(read_model(planning));
    TRY(program_layout(options, &planning->platform,
                       option_given(options, "workers") ? (int)option_int(options, "workers") : 0, &planning->layout));
    if (planning->layout.workers > SIM_WORKERS_MOST)
        return fail(STATUS_USAGE, "--nodes: the simulator's limit is %d workers: use fewer", SIM_WORKERS_MOST);
    planning->request = (struct sim_train_request){.network = {.platform = &planning->platform,
                                                               .layout = &planning->layout,
                                                               .segment = option_size(options, "segment"),
                                                               .overlap_reduction = true},
                                                   .profile = &planning->profile,
                                                   .tensor = planning->tensors.size,
                                                   .tensors = planning->tensors.count,
                                                   .workers = planning->layout.workers,
                                                   .batch = (int)option_int(options, "batch"),
                                                   .accumulate = (int)option_int(options, "accumulate"),
                                                   .seed = 1};
    return STATUS_OK;
}

/* ---- output ---- */

/* chorale train calls a library without overlap or wire format, and PyTorch has no method on it. */
static void add_command(const struct planning *planning, const struct candidate *row, struct text *text)
{
    const bool bf16 = strcmp(row->wire, "bf16") == 0, own = row->result.library == NULL;
    const size_t bytes = row->overlap ? row->bucket : planning->profile.parameters * sizeof(float);
    if (!own && strcmp(row->spec, row->result.library) == 0) {
        text_addf(text, "DistributedDataParallel(model, bucket_cap_mb=%g) on the backend \"%s\"%s",
                  ceil((double)bytes / (1 << 18)) / 4, row->spec, bf16 ? ", with bf16_compress_hook" : "");
    } else if (own) {
        text_addf(text,
                  strchr(row->spec, '[') != NULL ? "chorale train -n %d --allreduce='%s' --bucket="
                                                 : "chorale train -n %d --allreduce=%s --bucket=",
                  planning->layout.workers, row->spec);
        bucket_describe(row->bucket, text);
        text_addf(text, " --overlap=%s%s", row->overlap ? "bucket" : "none", bf16 ? " --wire=bf16" : "");
        if (option_given(planning->options, "profile"))
            text_addf(text, " --batch=%d", planning->request.batch);
        if (planning->request.accumulate > 1)
            text_addf(text, " --accumulate=%d", planning->request.accumulate);
    }
}

static json_t *row_json(const struct planning *planning, const struct candidate *row, bool exact)
{
    struct sim_train_request request = planning->request;
    struct wire_format wire = {0};
    struct text command = {0};
    if (wire_format_parse(row->wire, &wire) < 0)
        return NULL;
    request.network.wire = &wire;
    request.bucket = row->bucket;
    request.overlap = row->overlap;
    request.steps = row->steps;
    request.network.segment = row->segment > 0 ? row->segment : request.network.segment;
    add_command(planning, row, &command);
    json_t *made = JSON_EXTEND(training_json(&request, row->spec, &row->result), {"inject", json_null()},
                               {"bandwidth", json_array()}, {"tie", json_boolean(row->tie)},
                               {"extra_steps", exact ? json_null() : json_number(row->extra_steps)},
                               {"command", json_name(command.data)});
    text_release(&command);
    wire_format_release(&wire);
    return made;
}

static json_t *table_json(const struct planning *planning, const struct candidates *list)
{
    json_t *rows = json_array();
    for (size_t i = 0; i < list->count; i++) {
        if (json_array_append_new(rows, row_json(planning, &list->row[i], list == &planning->advice.exact)) != 0) {
            json_decref(rows);
            return NULL;
        }
    }
    return rows;
}

static void add_row(const struct candidate *row, int width, struct text *text)
{
    struct text bucket = {0};
    bucket_describe(row->bucket, &bucket);
    text_addf(text, "%-*s %5s %7s %8s %10.2f %9.1f %%", width, row->spec, row->wire, text_string(&bucket),
              row->overlap ? "bucket" : "none", row->result.step_s * 1e3, 100 * row->result.efficiency);
    text_release(&bucket);
}

/* Each algorithm appears once, with its best bucket. */
static void add_table(const struct candidates *list, bool exact, struct text *text)
{
    int width = (int)strlen("allreduce");
    for (size_t i = 0; i < list->count; i++)
        width = (int)fmax(width, (double)strlen(list->row[i].spec));
    text_addf(text, "%-*s %5s %7s %8s %10s %11s%s\n", width, "allreduce", "wire", "bucket", "overlap", "step ms",
              "efficiency", exact ? "" : "  extra steps");
    for (const struct candidate *row = list->row; row < list->row + list->count; row++) {
        const struct candidate *first = list->row;
        while (strcmp(first->spec, row->spec) != 0)
            first++;
        if (exact && first != row)
            continue;
        add_row(row, width, text);
        if (!exact)
            text_addf(text, " %10.0f %%", fmax(0, 100 * row->extra_steps));
        text_add(text, exact && row == list->row ? "  best\n" : row->tie ? "  tie\n" : "\n");
    }
}

/* Return the best candidate of the library that the platform was measured with, or NULL. */
static const struct candidate *baseline_of(const struct candidates *exact)
{
    for (size_t i = 0; i < exact->count; i++)
        if (exact->row[i].result.library != NULL)
            return &exact->row[i];
    return NULL;
}

static void add_choice(const struct planning *planning, const char *title, const struct candidate *row,
                       struct text *text)
{
    text_addf(text, "%s: ", title);
    add_command(planning, row, text);
    text_add(text, "\n  trust: ");
    trust_describe(&row->trust, text);
    text_add(text, "\n");
}

static void add_verdict(const struct planning *planning, struct text *text)
{
    const struct advice *advice = &planning->advice;
    const struct candidate *best = &advice->exact.row[0], *baseline = baseline_of(&advice->exact);
    add_choice(planning, "best", best, text);
    if (baseline != NULL && baseline != best)
        add_choice(planning, baseline->tie ? "as good within the error, and measured" : "the measured library",
                   baseline, text);
    if (strcmp(advice->limit, "nothing") != 0)
        text_addf(text, "limit: %s; workers wait %.2f ms of each step\n", advice->limit, best->result.exposed_s * 1e3);
    text_add(text,
             advice->changes.length > 0
                 ? text_string(&advice->changes)
                 : "no other choice would be over 5 % faster if bandwidth or latency were 4 times higher or lower\n");
    if (best->steps > 0)
        text_add(text, "costly candidates, like the winner, were simulated for one step only (sim train --steps=1)\n");
    text_add(text, text_string(&advice->untried));
}

static enum status print_advice(const struct planning *planning)
{
    const struct advice *advice = &planning->advice;
    const struct candidate *best = &advice->exact.row[0];
    struct text text = {0};
    if (best->result.efficiency >= ADVICE_NEAR_IDEAL)
        text_addf(
            &text,
            "Exact training is within 5 %% of ideal (%.1f %% efficiency). No other method can gain over 5 %%.\n\n",
            100 * best->result.efficiency);
    text_addf(&text, "# simulated on platform %s: %s, %zu parameters, %.2f ms of compute per step, nodes ",
              planning->platform.name, planning->profile.model, planning->profile.parameters,
              best->result.compute_s * 1e3);
    layout_describe(&planning->layout, &text);
    if (planning->platform.measured.conditions[0] != '\0')
        text_addf(&text, "\n# measured: %s", planning->platform.measured.conditions);
    text_addf(&text, "\n\nExact training (%zu of %zu candidates simulated; a tie differs by less than the error)\n",
              advice->exact.count, advice->estimated);
    add_table(&advice->exact, true, &text);
    text_add(&text, "\n");
    add_verdict(planning, &text);
    if (advice->inexact.count > 0) {
        text_add(&text,
                 "\nThe next rows change what is learnt, so they may need more steps for the same accuracy.\n"
                 "\"extra steps\" is how many more a row can take before it is slower than the best exact row.\n");
        add_table(&advice->inexact, false, &text);
    }
    text_add(
        &text,
        "\nStep times leave out a framework's own costs. Other frameworks over TCP can be several times slower.\n");
    return program_print(&text);
}

static enum status plan(const struct option_values *options)
{
    struct planning planning = {.options = options};
    const struct advice *advice = &planning.advice;
    enum status status = read_inputs(&planning);
    if (status >= 0) {
        progress_begin(PROGRESS_REUSING, "plan: %d workers", planning.layout.workers);
        status = advice_exact(&planning.request, false, &planning.advice);
        if (status >= 0)
            status = advice_inexact(&planning.request, &planning.advice);
        progress_end();
    }
    if (status >= 0 && option_flag(options, "json"))
        status = program_print_json(JSON_EXTEND(json_object(), {"exact", table_json(&planning, &advice->exact)},
                                                {"inexact", table_json(&planning, &advice->inexact)},
                                                {"limit", json_string(advice->limit)},
                                                {"changes", json_string(text_string(&advice->changes))},
                                                {"untried", json_string(text_string(&advice->untried))}));
    else if (status >= 0)
        status = print_advice(&planning);
    advice_release(&planning.advice);
    layout_release(&planning.layout);
    profile_release(&planning.profile);
    free(planning.tensors.size);
    return status;
}

int cmd_plan(int argc, char **argv)
{
    return program_main(head, OPTION_TABLES(options_table, prediction_options, simulator_options), argc, argv, plan);
}
