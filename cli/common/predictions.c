/* predictions.c - see predictions.h. */
#include "cli/common/predictions.h"

#include "algos/plan/bucket.h"
#include "algos/plan/traffic.h"
#include "base/names.h"

const struct option prediction_options[] = {
    {.key = "nodes",
     .type = OPTION_STRING,
     .help = "node layout, e.g. 2x4 (2 nodes of 4 workers), 4+2, or 2x4/1x4 for two sites (default: from --platform)"},
    {.key = "profile",
     .is_single = true,
     .type = OPTION_STRING,
     .help = "the model to train and its compute times: a profile file, or a name from chorale list profiles"},
    {.key = "segment",
     .type = OPTION_SIZE,
     .default_text = DEFAULT_SEGMENT_TEXT,
     .unit = "B",
     .help = "size of the segments that a message is split into and encoded in; 0 = no splitting. With a GPU's host "
             "overhead, the default is 2M"},
    {.key = nullptr},
};

const struct option simulator_options[] = {
    {.key = "parameters",
     .type = OPTION_INT,
     .min = 1,
     .max = 1e13,
     .help = "number of model parameters, such as 7B; with --pass, replaces --profile"},
    {.key = "step",
     .unitless_most = LONGEST_USUAL_STEP_S,
     .type = OPTION_SECONDS,
     .min = 1e-6,
     .max = 1e6,
     .help = "with --parameters: time of one forward and backward pass on one worker, such as 1.2s"},
    {.key = "shards",
     .group = "model",
     .type = OPTION_INT,
     .default_text = "1",
     .min = 1,
     .max = 65536,
     .help = "number of consecutive workers that shard one model replica, as in FSDP. Their traffic with each other "
             "is not simulated, so include it in --pass or the profile"},
    {.key = "gpu-memory",
     .unitless_least = 1 << 20,
     .group = "model",
     .type = OPTION_SIZE,
     .unit = "B",
     .help = "memory of one GPU (default: from the device's name in the profile or platform, or else 80GB)"},
    {.key = "reduce-on",
     .group = "costs",
     .type = OPTION_CHOICE,
     .choices = "platform|gpu",
     .help = "speed at which the simulator assumes that gradients are summed, averaged and converted to 16 bits: "
             "platform = the speeds in the platform file; gpu = at least a GPU's speed of 100 GB/s. The default is gpu "
             "where the program adds on a GPU, unless chorale calibrate has measured the platform's own speed"},
    {.key = "intra-rate",
     .type = OPTION_STRING,
     .help = "bandwidth within a node, such as 230GB/s: the bus bandwidth of nccl-tests on one node. The default is "
             "that of --platform, or the profile's if the platform only assumes one; `platform` ignores the profile's"},
    {.key = "connections",
     .group = "costs",
     .type = OPTION_STRING,
     .help = "TCP connections to each peer, if the platform limits each one: 1 to 16, or `auto` for as many as fill "
             "the link (default: from --platform)"},
    {.key = "batch",
     .type = OPTION_INT,
     .default_text = "32",
     .unit = "images",
     .min = 1,
     .max = 65536,
     .help = "batch size per worker in training; a profile's line `usual` replaces the default"},
    {.key = "accumulate",
     .group = "model",
     .type = OPTION_INT,
     .default_text = "1",
     .min = 1,
     .max = 4096,
     .help = "gradient accumulation: batches per worker in each training step"},
    {.key = "whole-tensors",
     .group = "model",
     .type = OPTION_FLAG,
     .help = "never split a tensor between gradient buckets, even if the profile lists no layers. The buckets then "
             "match those of chorale train, but simulating takes up to 10 times as long"},
    {.key = "library-overhead",
     .group = "costs",
     .type = OPTION_FLAG,
     .help = "if chorale calibrate made the platform from NCCL or MPI logs, add the overhead seen in those logs to the "
             "predicted times of chorale's own algorithms too. You do not need this flag in chorale plan, or if the "
             "platform file contains the line `derived overhead`"},
    {.key = "json", .type = OPTION_FLAG, .help = "print JSON"},
    {.key = nullptr},
};

enum status prediction_set_links(const struct option_values *options, double usual_intra_rate,
                                 struct platform *platform)
{
    const char *text = option_text(options, "intra-rate");
    double rate = 0;
    TRY(platform_set_connections(platform, option_text(options, "connections")));
    if (text == nullptr)
        platform_use_intra_rate(platform, usual_intra_rate);
    if (text == nullptr || name_same(text, "platform"))
        return STATUS_OK;
    if (parse_quantity(text, "B/s", &rate) < 0 || !(rate >= 1 && rate <= FASTEST_RATE))
        return fail(STATUS_USAGE, "--intra-rate=%s: give a bandwidth with its unit, such as 230GB/s", text);
    platform_set_intra_rate(platform, rate, INTRA_OPTION);
    return STATUS_OK;
}

json_t *prediction_json(const struct sim_request *request, const char *name, int workers, size_t count,
                        const struct sim_result *result)
{
    struct text wire = {};
    wire_format_canonical(request->wire, &wire);
    json_t *row = json_pack("{s:s, s:s, s:i, s:s, s:I, s:o, s:s, s:I, s:o, s:n}", "mode", "simulated", "allreduce",
                            name, "workers", workers, "wire", text_string(&wire), "bytes", (json_int_t)count * 4,
                            "time_us", json_number(result->time_s * 1e6), "engine", sim_engine_name(result), "events",
                            (json_int_t)result->events, "wall_s", json_number(result->wall_s), "refused");
    text_release(&wire);
    const struct limits *limits = &request->platform->limits;
    return JSON_EXTEND(
        row, {"platform", json_name(request->platform->name)},
        {"connections", limits->connection_s_per_byte > 0 ? json_integer(limits->connections) : json_null()});
}

json_t *trust_json(const struct trust *trust)
{
    return JSON_EXTEND(json_object(), {"basis", json_string(trust_basis_names[trust->basis])},
                       {"within_range", json_boolean(trust->within)}, {"error", json_number(trust->error)},
                       {"unmeasured", json_name(trust->unmeasured)});
}

/* With --shards, the layout holds the workers of only one shard, and the result is null. */
static json_t *nodes_json(const struct sim_train_request *request)
{
    if (request->network.layout == nullptr || request->profile->shards > 1)
        return json_null();
    struct text nodes = {};
    layout_describe(request->network.layout, &nodes);
    json_t *value = json_string(text_string(&nodes));
    text_release(&nodes);
    return value;
}

static json_t *layout_json(const struct layout *layout)
{
    struct text nodes = {};
    layout_describe_sites(layout, &nodes);
    json_t *value = json_string(text_string(&nodes));
    text_release(&nodes);
    return value;
}

json_t *links_json(json_t *row, const struct platform *platform)
{
    static const char *const sources[] = {[INTRA_PLATFORM] = "platform",
                                          [INTRA_ASSUMED] = "assumed",
                                          [INTRA_PROFILE] = "profile",
                                          [INTRA_OPTION] = "option"};
    const struct unequal *unequal = &platform->unequal;
    const bool has_one_rate = platform->site_nodes == 0 && unequal->sites == 0 && unequal->pairs == 0;
    return JSON_EXTEND(row, {"intra_rate", json_number(1 / platform->intra.seconds_per_byte)},
                       {"intra_source", json_string(sources[platform->intra_source])},
                       {"inter_rate", has_one_rate ? json_number(1 / platform->inter.seconds_per_byte) : json_null()});
}

json_t *path_json(json_t *row, const struct path *path)
{
    return JSON_EXTEND(row, {"trained_by", json_string(path->is_script ? "chorale.launch" : "chorale train")},
                       {"staging", json_string(staging_name(path->staging))}, {"obstacle", json_name(path->obstacle)});
}

/* The simulator resolves open options for the default optimizer, SGD. */
static json_t *resolved_json(const char *name, const struct wire_format *wire)
{
    struct spec spec;
    struct text resolved = {};
    if (spec_parse(name, &spec) < 0)
        return nullptr;
    const bool is_resolved = spec_use_pages(&spec, wire_format_page(wire)) >= 0 && spec_resolve(&spec, true) >= 0;
    spec_canonical(&spec, &resolved);
    json_t *json = is_resolved && text_check(&resolved) >= 0 ? json_name(text_string(&resolved)) : nullptr;
    text_release(&resolved);
    spec_release(&spec);
    return json;
}

json_t *training_json(const struct sim_train_request *request, const char *name, const struct sim_train_result *result)
{
    const struct trust trust = trust_of_training(request, result);
    const struct profile *profile = request->profile;
    const int shards = request->profile->shards > 0 ? request->profile->shards : 1;
    struct sim_result totals = result->totals;
    totals.time_s = result->step_s; /* The field time_us covers one step, not the whole run. */
    json_t *row =
        prediction_json(&request->network, name, request->workers * shards, request->profile->parameters, &totals);
    return JSON_EXTEND(
        row, {"resolved_method", resolved_json(name, request->network.wire)},
        {"step_ms", json_number(result->step_s * 1e3)}, {"compute_ms", json_number(result->compute_s * 1e3)},
        {"exposed_ms", json_number(result->exposed_s * 1e3)}, {"images_per_s", json_number(result->images_per_s)},
        {"efficiency", json_number(result->efficiency)},
        {"slowest_steps_per_s", json_number(result->slowest_steps_per_s)},
        {"others_steps_per_s", json_number(result->others_steps_per_s)},
        {"run_s", request->steps > 0 ? json_number(result->run_s) : json_null()},
        {"bytes_sent_per_step", json_count((uint64_t)result->bytes_sent_per_step)},
        {"messages_per_step", result->messages_per_step > 0 ? json_number(result->messages_per_step) : json_null()},
        {"launches_per_step", result->launches_per_step > 0 ? json_number(result->launches_per_step) : json_null()},
        {"counted_steps", json_count(result->counted_steps)}, {"cycle_start", json_count(result->cycle.start)},
        {"cycle_period", json_count(result->cycle.period)}, {"accumulate", json_integer(request->accumulate)},
        {"whole_tensors", json_boolean(request->tensors > 0)}, {"seed", json_count(request->seed)},
        {"batch", json_integer(request->batch)}, {"shards", json_integer(shards)},
        {"bucket_bytes", request->bucket == BUCKET_TENSOR ? json_string("tensor") : json_count(request->bucket)},
        {"tiny_buckets", json_string(request->joins_tiny ? "join" : "keep")},
        {"overlap", json_string(overlap_name(request->overlap))}, {"trust", trust_json(&trust)},
        {"nodes", nodes_json(request)}, {"on_gpu", json_boolean(!request->profile->cpu)},
        {"trainable", json_boolean(!result->could_drift)}, {"model", json_name(profile->model)},
        {"image_size", profile->image_size > 0 ? json_integer(profile->image_size) : json_null()},
        {"even_layers", json_boolean(profile->layers == 0)}, {"segment", json_count(request->network.segment)},
        {"layout", layout_json(request->network.layout)});
}
