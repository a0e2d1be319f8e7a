/* rows.c - the commands that run or simulate a candidate of chorale plan, and the advice as JSON.
 *
 * Scripts rely on these fields of the JSON, in which a value that was not simulated is null:
 *
 *   today              the row of the DDP baseline
 *   exact, inexact     all simulated rows that keep training exact, and all others, in the order of the tables
 *   limit              the bottleneck; `gains` and `assumed` give each cost's gain, and whether it is assumed
 *   faults             per network fault: kind (shortfall, fall, slow-hosts), share of the expected bandwidth, bytes
 *                      at which a fall begins, the baseline's step_ms and gain after a fix, lacks_gdr, and hosts
 *   measured           step_ms of --measured-step, its parts compute_ms, network_ms and unexplained_ms, and
 *                      explained_by, the NCCL algorithm that accounts for most of the rest
 *   flow_gains         what `today` and the `fastest` exact row gain without a limit per connection or adapter
 *   spanning_shards    the `nodes` that a replica spans, and `within_node`, the --shards for one node
 *   bound_us           the lower bound for the whole gradient, and `bound_link`, the link that sets it
 *   invent             true if chorale invent is worth trying
 *   changes, untried   the two tables, and the candidates that were too costly to simulate, as text
 *   memory             the warning about GPU memory, which counts 16 bytes per parameter and no activations
 *
 * A row has the fields of chorale sim train, and also its `gain` over the baseline, the break-even `extra_steps`,
 * the `command` that runs it, the `sim` command that reproduces it, and `tie`. Rows tie within 1 % of the best step
 * or 7 % of its wait for the network, whichever is larger. */
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "algos/plan/bucket.h"
#include "cli/common/predictions.h"
#include "cli/common/shell.h"
#include "cli/plan/planning.h"

/* Append the options that chorale train and chorale sim train share. */
static void add_exchange(const struct planning *planning, const struct candidate *row, struct text *text)
{
    shell_add_option(text, "allreduce", row->spec);
    text_add(text, " --bucket=");
    bucket_describe(row->bucket, text);
    text_addf(text, " --overlap=%s", overlap_name(row->overlap));
    if (candidate_compresses(row))
        shell_add_option(text, "wire", row->wire);
    if (planning->request.train.accumulate > 1)
        text_addf(text, " --accumulate=%d", planning->request.train.accumulate);
    if (row->segment > 0 || option_given(planning->options, "segment"))
        text_addf(text, " --segment=%zu", candidate_request(&planning->request, row).network.segment);
}

/* Return the row's bucket in mebibytes, rounded up to a quarter. */
static double bucket_cap_mb(const struct planning *planning, const struct candidate *row)
{
    constexpr int QUARTER_MEBIBYTE = 1 << 18;
    const size_t bytes = row->bucket != BUCKET_WHOLE ? row->bucket : planning->model.parameters * sizeof(float);
    return ceil((double)bytes / QUARTER_MEBIBYTE) / 4;
}

/* Append the call that wraps the user's model in PyTorch. */
static void add_wrapper(const struct planning *planning, const struct candidate *row, struct text *text)
{
    const int shards = planning->model.shards;
    if (shards > 1)
        text_addf(text, "fully_shard() on a mesh of (%d, %d)", planning->layout.workers, shards);
    else if (row->bucket == ADVICE_DDP_BUCKET)
        text_add(text, "DistributedDataParallel(model)");
    else
        text_addf(text, "DistributedDataParallel(model, bucket_cap_mb=%.10g)", bucket_cap_mb(planning, row));
}

/* NCCL takes the faster of its stand-ins by itself, so the slower one must be forced. */
static const char *forced_algo(const struct planning *planning, const struct candidate *row)
{
    const struct advice *advice = &planning->advice;
    const struct candidates *rows = candidate_compresses(row) ? &advice->inexact : &advice->exact;
    if (!candidate_stands_in(row))
        return candidate_nccl_algo(row);
    for (const struct candidate *other = rows->row; other < rows->row + rows->count; other++) {
        const bool is_rival = candidate_stands_in(other) && other->bucket == row->bucket;
        if (is_rival && other->result.step_s < row->result.step_s)
            return candidate_algorithm(row);
    }
    return nullptr;
}

void planning_add_nccl_algo(const char *algo, struct text *text)
{
    const int capital = algo[0] - 'a' + 'A';
    text_addf(text, "NCCL_ALGO=%c%s", capital, algo + 1);
}

static void add_ddp_command(const struct planning *planning, const struct candidate *row, struct text *text)
{
    const char *algo = forced_algo(planning, row);
    if (algo != nullptr) {
        planning_add_nccl_algo(algo, text);
        text_add(text, ", ");
    }
    add_wrapper(planning, row, text);
    if (candidate_has_spec(row, "mpi"))
        text_add(text, " on the backend \"mpi\"");
    if (candidate_compresses(row))
        text_add(text, planning->model.shards > 1 ? " with reduce_dtype=torch.bfloat16" : " with bf16_compress_hook");
}

static void add_connections(const struct planning *planning, struct text *text)
{
    if (planning->platform.limits.connections > 1)
        text_addf(text, " --connections=%d", planning->platform.limits.connections);
}

static void add_train_command(const struct planning *planning, const struct candidate *row, struct text *text)
{
    text_addf(text, "chorale train -n %d --model=%s", planning->layout.workers, planning->model.profile.model);
    if (planning->model.gpu)
        text_add(text, " --device=cuda");
    text_addf(text, " --batch=%d", planning->request.train.batch);
    add_connections(planning, text);
    add_exchange(planning, row, text);
}

/* A method with the option `inner` would leave the script's backend. That option is the last of its spec. */
static void add_launch_command(const struct planning *planning, const struct candidate *row, struct text *text)
{
    char method[ADVICE_NAME];
    memcpy(method, row->spec, sizeof method);
    char *inner = row->backend ? strstr(method, "inner=") : nullptr;
    if (inner != nullptr)
        inner[-1] = '\0';
    text_add(text, "torchrun ... -m chorale.launch");
    shell_add_option(text, "allreduce", method);
    if (candidate_compresses(row))
        shell_add_option(text, "wire", row->wire);
    add_connections(planning, text);
    text_add(text, " train.py");
    const bool needs_other_bucket = !row->method && row->bucket != ADVICE_DDP_BUCKET;
    if (needs_other_bucket) {
        text_add(text, ", with ");
        add_wrapper(planning, row, text);
    }
}

void planning_command(const struct planning *planning, const struct candidate *row, struct text *text)
{
    const bool lacks_library = candidate_uses_library(row) && candidate_is_own(row);
    if (lacks_library)
        return;
    if (row->ddp)
        add_ddp_command(planning, row, text);
    else if (planning->model.built_in)
        add_train_command(planning, row, text);
    else
        add_launch_command(planning, row, text);
}

double planning_gain(const struct planning *planning, const struct candidate *row)
{
    return planning->advice.today.result.step_s / row->result.step_s - 1;
}

static const struct path *path_of_row(const struct planning *planning, const struct candidate *row)
{
    if (candidate_takes_host(&planning->request, row))
        return &planning->through_host.path;
    return candidate_is_own(row) ? &planning->own.path : &planning->backend.path;
}

static void add_simulation(const struct planning *planning, const struct candidate *row, struct text *text)
{
    static const char *const kept[] = {"platform", "workers", "nodes",      "profile",     "parameters", "step",
                                       "shards",   "batch",   "intra-rate", "connections", nullptr};
    const struct path *path = path_of_row(planning, row);
    text_add(text, "chorale sim train");
    shell_add_given(planning->options, kept, text);
    add_exchange(planning, row, text);
    if (row->steps > 0)
        text_addf(text, " --steps=%d", row->steps);
    if (option_flag(planning->options, "whole-tensors"))
        text_add(text, " --whole-tensors");
    if (row->derived)
        text_add(text, " --library-overhead");
    if (candidate_request(&planning->request, row).as_library && !candidate_uses_library(row))
        text_add(text, " --as-library");
    if (path_has_option(path))
        shell_add_option(text, "staging", staging_name(path->staging));
    if (path->adds_on_gpu)
        text_add(text, " --reduce-on=gpu");
    else if (planning->model.gpu && !planning->request.from_gpu)
        text_add(text, " --reduce-on=platform");
}

static json_t *row_json(const struct planning *planning, const struct candidate *row, bool exact)
{
    struct sim_train_request request = candidate_request(&planning->request, row);
    struct wire_format wire = {};
    struct text command = {}, simulation = {};
    const enum status parsed = wire_format_parse(row->wire, &wire);
    if (parsed < 0)
        return nullptr;
    request.network.wire = &wire;
    planning_command(planning, row, &command);
    add_simulation(planning, row, &simulation);
    json_t *extra_steps = exact ? json_null() : json_number(row->extra_steps);
    json_t *gain = planning->advice.today.simulated ? json_number(planning_gain(planning, row)) : json_null();
    json_t *made =
        JSON_EXTEND(training_json(&request, row->spec, &row->result), {"inject", json_null()},
                    {"bandwidth", json_array()}, {"tie", json_boolean(row->tie)}, {"extra_steps", extra_steps},
                    {"gain", gain}, {"command", json_name(command.data)}, {"sim", json_name(simulation.data)});
    made = path_json(made, path_of_row(planning, row));
    text_release(&command);
    text_release(&simulation);
    wire_format_release(&wire);
    return links_json(made, &planning->platform);
}

static json_t *table_json(const struct planning *planning, const struct candidates *list, bool exact)
{
    json_t *rows = json_array();
    for (size_t i = 0; i < list->count; i++) {
        json_t *row = row_json(planning, &list->row[i], exact);
        const bool appended = json_array_append_new(rows, row) == 0;
        if (!appended) {
            json_decref(rows);
            return nullptr;
        }
    }
    return rows;
}

static json_t *host_names_json(const struct slow_hosts *slow)
{
    json_t *names = json_array();
    for (const char *at = slow->names; *at != '\0';) {
        char name[SLOW_NAMES_BYTES];
        const size_t length = strcspn(at, ",");
        (void)snprintf(name, sizeof name, "%.*s", (int)length, at);
        if (json_array_append_new(names, json_name(name)) != 0) {
            json_decref(names);
            return nullptr;
        }
        at += length + (at[length] == ',');
    }
    return names;
}

static json_t *slow_hosts_json(const struct advice *advice, const struct fault *fault)
{
    if (fault->kind != FAULT_SLOW_HOSTS)
        return json_null();
    const struct slow_hosts *slow = &fault->curve->slow;
    return JSON_EXTEND(json_object(), {"names", host_names_json(slow)}, {"count", json_integer(slow->count)},
                       {"only_together", json_boolean(slow->only_together)},
                       {"step_ms", json_number(advice->slowed_step_s * 1e3)});
}

/* Today has the other faults, but no slow hosts. */
static json_t *fault_json(const struct advice *advice, const struct fault *fault)
{
    const double today_s = advice->today.simulated ? advice->today.result.step_s : (double)NAN;
    const bool is_in_today = fault->kind != FAULT_SLOW_HOSTS;
    const double with_s = is_in_today ? today_s : advice->slowed_step_s;
    const double without_s = is_in_today ? advice->mended_step_s[fault->kind] : today_s;
    json_t *bytes = fault->kind == FAULT_FALL ? json_number(fault->curve->bytes[fault->first]) : json_null();
    return JSON_EXTEND(json_object(), {"kind", json_string(fault_names[fault->kind])},
                       {"share", json_number(fault->reached / fault->expected)}, {"bytes", bytes},
                       {"step_ms", json_number(without_s * 1e3)}, {"gain", json_number(with_s / without_s - 1)},
                       {"lacks_gdr", json_boolean(fault_lacks_gdr(fault))}, {"hosts", slow_hosts_json(advice, fault)});
}

static json_t *faults_json(const struct advice *advice)
{
    json_t *list = json_array();
    for (const struct fault *fault = advice->fault; fault < advice->fault + FAULT_KINDS; fault++) {
        if (fault->found && json_array_append_new(list, fault_json(advice, fault)) != 0) {
            json_decref(list);
            return nullptr;
        }
    }
    return list;
}

static json_t *rival_json(const struct planning *planning, const struct step_parts *parts)
{
    const struct candidate *rival = parts->rival;
    struct text simulation = {};
    if (rival == nullptr)
        return json_null();
    add_simulation(planning, rival, &simulation);
    json_t *made = JSON_EXTEND(json_object(), {"algorithm", json_string(candidate_algorithm(rival))},
                               {"step_ms", json_number(rival->result.step_s * 1e3)},
                               {"unexplained_ms", json_number(planning_rest_with(planning, parts, rival) * 1e3)},
                               {"sim", json_name(simulation.data)});
    text_release(&simulation);
    return made;
}

static json_t *measured_step_json(const struct planning *planning)
{
    struct step_parts parts;
    if (!planning_split_step(planning, &parts))
        return json_null();
    return JSON_EXTEND(
        json_object(), {"step_ms", json_number(parts.measured_s * 1e3)},
        {"compute_ms", json_number(parts.compute_s * 1e3)}, {"network_ms", json_number(parts.network_s * 1e3)},
        {"unexplained_ms", json_number(parts.unexplained_s * 1e3)}, {"explained_by", rival_json(planning, &parts)});
}

static json_t *spanning_shards_json(const struct planning *planning)
{
    if (!advice_shards_span_nodes(&planning->request))
        return json_null();
    const int within_node = planning_shards_within_node(planning);
    return JSON_EXTEND(json_object(), {"nodes", json_integer(planning->platform.measured.replica_nodes)},
                       {"within_node", within_node > 0 ? json_integer(within_node) : json_null()});
}

static const char *limit_name(const struct planning *planning)
{
    return planning_limit_is_unknown(planning) ? "unknown" : cost_names[planning->advice.limit];
}

json_t *planning_json(const struct planning *planning)
{
    const struct advice *advice = &planning->advice;
    struct text changes = {}, memory = {};
    json_t *gains = json_object();
    json_t *assumed = json_object();
    for (enum cost cost = 0; cost < COSTS; cost++) {
        gains = JSON_EXTEND(gains, {cost_names[cost], json_number(advice->gain[cost])});
        assumed = JSON_EXTEND(assumed, {cost_names[cost], json_boolean(advice->assumed[cost])});
    }
    (void)planning_changes(planning, &changes);
    workload_check_memory(&planning->model, &planning->platform, "", &memory);
    json_t *today = advice->today.simulated ? row_json(planning, &advice->today, true) : json_null();
    json_t *made = JSON_EXTEND(
        json_object(), {"today", today}, {"exact", table_json(planning, &advice->exact, true)},
        {"inexact", table_json(planning, &advice->inexact, false)}, {"limit", json_string(limit_name(planning))},
        {"gains", gains}, {"changes", json_string(text_string(&changes))},
        {"untried", json_string(text_string(&advice->untried))}, {"memory", json_name(memory.data)},
        {"bound_us", json_number(advice->bound.time_s * 1e6)}, {"bound_link", json_string(advice->bound.link)},
        {"invent", json_boolean(advice->invent)}, {"assumed", assumed}, {"faults", faults_json(advice)},
        {"measured", measured_step_json(planning)}, {"spanning_shards", spanning_shards_json(planning)},
        {"flow_gains", planning_flow_limits_json(planning)});
    text_release(&changes);
    text_release(&memory);
    return made;
}
