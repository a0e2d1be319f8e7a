/* rows.c - the commands that run or simulate a candidate of chorale plan, and the advice as JSON. */
#include <math.h>
#include <string.h>

#include "algos/plan/bucket.h"
#include "cli/common/predictions.h"
#include "cli/plan/planning.h"

/* Append an option as one word for a shell. */
static void add_option(struct text *text, const char *key, const char *value)
{
    static const char plain[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789+,-./:=_";
    const char *quote = value[strspn(value, plain)] != '\0' ? "'" : "";
    text_addf(text, " --%s=%s", key, quote);
    for (; *value != '\0'; value++)
        text_addf(text, *value == '\'' ? "'\\%c'" : "%c", *value);
    text_add(text, quote);
}

void planning_add_given(const struct planning *planning, const char *const *keys, struct text *text)
{
    for (; *keys != NULL; keys++)
        if (option_given(planning->options, *keys))
            add_option(text, *keys, option_text(planning->options, *keys));
}

/* Append the options that chorale train and chorale sim train share. */
static void add_exchange(const struct planning *planning, const struct candidate *row, struct text *text)
{
    add_option(text, "allreduce", row->spec);
    text_add(text, " --bucket=");
    bucket_describe(row->bucket, text);
    text_addf(text, " --overlap=%s%s", row->overlap ? "bucket" : "none",
              candidate_sends_bf16(row) ? " --wire=bf16" : "");
    if (planning->request.train.accumulate > 1)
        text_addf(text, " --accumulate=%d", planning->request.train.accumulate);
    if (row->segment > 0 || option_given(planning->options, "segment"))
        text_addf(text, " --segment=%zu", candidate_request(&planning->request, row).network.segment);
}

static void add_ddp(const struct planning *planning, const struct candidate *row, struct text *text)
{
    const size_t bytes = row->overlap ? row->bucket : planning->model.parameters * sizeof(float);
    const int shards = planning->model.shards;
    if (shards > 1)
        text_addf(text, "fully_shard() on a mesh of (%d, %d)", planning->layout.workers, shards);
    else if (row->bucket == ADVICE_DDP_BUCKET)
        text_add(text, "DistributedDataParallel(model)");
    else
        text_addf(text, "DistributedDataParallel(model, bucket_cap_mb=%.10g)", ceil((double)bytes / (1 << 18)) / 4);
}

bool planning_uses_launcher(const struct planning *planning, const struct candidate *row)
{
    return !row->ddp && row->result.library == NULL && !planning->model.built_in;
}

void planning_command(const struct planning *planning, const struct candidate *row, struct text *text)
{
    const struct workload *model = &planning->model;
    const bool bf16 = candidate_sends_bf16(row);
    const char *algo = strstr(row->spec, "nccl:algo=");
    if (row->ddp) {
        if (algo != NULL)
            text_addf(text, "NCCL_ALGO=%c%s, ", strchr(algo, '=')[1] - 'a' + 'A', strchr(algo, '=') + 2);
        add_ddp(planning, row, text);
        text_add(text, strcmp(row->spec, "mpi") == 0 ? " on the backend \"mpi\"" : "");
        if (bf16)
            text_add(text, model->shards > 1 ? " with reduce_dtype=torch.bfloat16" : " with bf16_compress_hook");
    } else if (row->result.library == NULL && model->built_in) {
        text_addf(text, "chorale train -n %d --model=%s%s --batch=%d", planning->layout.workers, model->profile.model,
                  model->gpu ? " --device=cuda" : "", planning->request.train.batch);
        add_exchange(planning, row, text);
    } else if (planning_uses_launcher(planning, row)) {
        text_add(text, "torchrun ... -m chorale.launch");
        add_option(text, "method", row->spec);
        text_add(text, bf16 ? " --wire=bf16 train.py" : " train.py");
        if (!row->method && row->bucket != ADVICE_DDP_BUCKET) {
            text_add(text, ", with ");
            add_ddp(planning, row, text);
        }
    }
}

static void add_simulation(const struct planning *planning, const struct candidate *row, struct text *text)
{
    static const char *const kept[] = {"platform", "workers", "nodes", "profile", "parameters",
                                       "step",     "shards",  "batch", NULL};
    text_add(text, "chorale sim train");
    planning_add_given(planning, kept, text);
    add_exchange(planning, row, text);
    if (row->steps > 0)
        text_addf(text, " --steps=%d", row->steps);
    text_add(text, option_flag(planning->options, "whole-tensors") ? " --whole-tensors" : "");
    text_add(text, row->derived ? " --library-overhead" : "");
    if (candidate_request(&planning->request, row).network.platform == &planning->on_gpu)
        text_add(text, " --reduce-on=gpu");
}

static json_t *row_json(const struct planning *planning, const struct candidate *row, bool exact)
{
    struct sim_train_request request = candidate_request(&planning->request, row);
    const double today_s = planning->advice.today.result.step_s;
    struct wire_format wire = {0};
    struct text command = {0}, simulation = {0};
    if (wire_format_parse(row->wire, &wire) < 0)
        return NULL;
    request.network.wire = &wire;
    planning_command(planning, row, &command);
    add_simulation(planning, row, &simulation);
    json_t *made = JSON_EXTEND(training_json(&request, row->spec, &row->result), {"inject", json_null()},
                               {"bandwidth", json_array()}, {"tie", json_boolean(row->tie)},
                               {"extra_steps", exact ? json_null() : json_number(row->extra_steps)},
                               {"gain", today_s > 0 ? json_number(today_s / row->result.step_s - 1) : json_null()},
                               {"command", json_name(command.data)}, {"sim", json_name(simulation.data)});
    text_release(&command);
    text_release(&simulation);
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

json_t *planning_json(const struct planning *planning)
{
    const struct advice *advice = &planning->advice;
    struct text changes = {0}, memory = {0};
    json_t *gains = json_object();
    for (enum cost cost = 0; cost < COSTS; cost++)
        gains = JSON_EXTEND(gains, {cost_names[cost], json_number(advice->gain[cost])});
    (void)planning_changes(planning, &changes);
    workload_check_memory(&planning->model, &planning->platform, "", &memory);
    json_t *made = JSON_EXTEND(
        json_object(),
        {"today", advice->today.result.step_s > 0 ? row_json(planning, &advice->today, true) : json_null()},
        {"exact", table_json(planning, &advice->exact)}, {"inexact", table_json(planning, &advice->inexact)},
        {"limit", json_string(cost_names[advice->limit])}, {"gains", gains},
        {"changes", json_string(text_string(&changes))}, {"untried", json_string(text_string(&advice->untried))},
        {"memory", json_name(memory.data)}, {"bound_us", json_number(advice->bound.time_s * 1e6)},
        {"bound_link", json_string(advice->bound.link)}, {"invent", json_boolean(advice->invent)});
    text_release(&changes);
    text_release(&memory);
    return made;
}
