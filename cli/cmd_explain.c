/* cmd_explain.c - chorale explain: prints an algorithm's costs and draws its rounds. */
#include <math.h>
#include <stdlib.h>

#include "algos/explain/explain_buckets.h"
#include "algos/explain/explain_json.h"
#include "algos/plan/plan.h"
#include "algos/plan/plan_links.h"
#include "algos/plan/spec_shape.h"
#include "algos/plan/traffic.h"
#include "cli/common/predictions.h"
#include "cli/common/program.h"
#include "cli/common/progress.h"
#include "cli/common/tensors.h"
#include "sim/platform/platform.h"
#include "sim/work.h"

static const char head[] =
    "usage: chorale explain [--allreduce=]NAME -n N [options]\n"
    "Prints an algorithm's rounds, messages, bytes and cost formula. For up to 8 workers it also draws\n"
    "the rounds. For a training method, it first prints the memory use, the operations of each step, and\n"
    "the computation that overlaps each exchange.\n";

constexpr double OPS_PER_S = 2e7;          /* the order of magnitude at which one core counts messages */
constexpr double SIMULATED_SEGMENTS = 2e5; /* A schedule with more takes the simulator too long for this command. */
constexpr int ESTIMATED_WORKERS = 1024;    /* smaller teams are quick */

static const struct option options_table[] = {
    {.key = "allreduce",
     .repeats = true,
     .type = OPTION_SPEC,
     .default_text = "ring",
     .help = "algorithms or training methods (see chorale list)"},
    {.key = "workers",
     .letter = 'n',
     .is_list = true,
     .type = OPTION_STRING,
     .default_text = "4",
     .help = "worker counts: 8 or 2,3,5 or 4..64:x2; --nodes also sets the count"},
    {.key = "bytes",
     .is_single = true,
     .type = OPTION_SIZE,
     .default_text = "1M",
     .help = "size of the f32 vector in bytes, unless --profile sets it"},
    {.key = "collective",
     .repeats = true,
     .type = OPTION_SPEC,
     .help = "collective to explain instead of an allreduce, e.g. broadcast:root=2 (see chorale list)"},
    {.key = "platform",
     .is_list = true,
     .type = OPTION_STRING,
     .help =
         "clusters on which to estimate the algorithm's time: platform files, or names from chorale list platforms"},
    {.key = "bucket",
     .type = OPTION_STRING,
     .help = "gradient bucket size in bytes; tensor = one bucket per tensor; all = one bucket (default 25M for a GPU's "
             "profile, else 4M)"},
    {.key = "wire",
     .type = OPTION_STRING,
     .help = "wire format, which compresses the data that is sent (default f32, or the method's own)"},
    {.key = "steps",
     .type = OPTION_INT,
     .min = 1,
     .max = 1e6,
     .help = "count the bytes that a training method sends in this many steps (default: the number of steps after "
             "which its pattern of exchanges repeats)"},
    {.key = "seed",
     .type = OPTION_INT,
     .default_text = "1",
     .min = 0,
     .max = 9007199254740992.0,
     .help = "seed of random graphs, for the byte counts only"},
    {.key = "json", .type = OPTION_FLAG, .help = "print the figures as JSON, without the operations and diagrams"},
    {.key = nullptr},
};

/* Return the first given option that asks for the bytes of a training run, or NULL. */
static const char *traffic_option(const struct option_values *options)
{
    static const char *const keys[] = {"profile", "bucket", "segment", "wire", "steps", "seed", nullptr};
    const char *const *key = keys;
    while (*key != nullptr && !option_given(options, *key))
        key++;
    return *key;
}

/* The output for one spec and worker count. */
struct output {
    struct text text;
    bool json;
    json_t *row; /* replaces the text with --json; NULL after a failure */
};

static enum status add_bytes_json(const struct traffic_request *request, const struct run_traffic *traffic, bool of_run,
                                  json_t **row)
{
    struct text wire = {};
    wire_format_canonical(request->encoding.wire, &wire);
    *row = JSON_EXTEND(*row, {"wire", json_name(text_string(&wire))}, {"buckets", json_count(request->buckets)},
                       {"step_bytes", json_count(traffic->per_step)},
                       {"run_bytes", of_run ? json_count(traffic->total) : json_null()});
    const enum status status = text_check(&wire);
    text_release(&wire);
    return status;
}

static enum status add_bytes(const struct traffic_request *request, uint64_t run_steps, struct output *output)
{
    struct text *text = &output->text;
    const uint64_t first = run_steps > 0 ? 0 : request->plan->cycle.start;
    uint64_t steps = run_steps;
    struct run_traffic traffic;
    if (run_steps == 0)
        TRY(traffic_period(request->plan, first, &steps));
    TRY(traffic_of_run(request, first, steps, &traffic));
    if (output->json)
        return add_bytes_json(request, &traffic, run_steps > 0, &output->row);
    text_add(text, "\nwire         ");
    wire_format_canonical(request->encoding.wire, text);
    text_addf(text, " in %zu bucket%s, segments of %zu B\n", request->buckets, plural(request->buckets),
              request->encoding.segment);
    text_addf(text, "step sends   %zu B (busiest worker, mean of %llu step%s from step %llu)\n", traffic.per_step,
              (unsigned long long)steps, plural(steps), (unsigned long long)first);
    if (run_steps > 0)
        text_addf(text, "run sends    %zu B (mean over the workers)\n", traffic.total);
    return STATUS_OK;
}

static enum status add_links(const struct traffic_request *request, struct output *output)
{
    struct region memory = {};
    struct link_starts starts;
    const enum status status = link_starts_open(request->plan, request->bucket, request->buckets, &memory, &starts);
    const size_t bytes = starts.links.count * sizeof(float);
    region_release(&memory);
    if (bytes > 0 && output->json)
        output->row = JSON_EXTEND(output->row, {"link_bytes", json_count(bytes)});
    else if (bytes > 0)
        text_addf(&output->text, "links keep   %zu B per worker\n", bytes);
    return status;
}

static enum status add_choices_and_error(const struct traffic_request *request, struct output *output)
{
    struct text decided = {};
    double error = NAN;
    const enum status status = explain_buckets(request, &decided, &error);
    if (output->json)
        output->row = JSON_EXTEND(output->row, {"decided", json_name(decided.length > 0 ? decided.data : nullptr)},
                                  {"wire_sum_error", json_number(error)});
    else if (isfinite(error))
        text_addf(&output->text, "sum error    %.3g %% of the squared sums, for independent, normal gradients\n",
                  100 * error);
    text_release(&decided);
    return status;
}

/* Append the bytes that `chorale train` would send with the same options. */
static enum status add_traffic(const struct option_values *options, const struct spec *spec,
                               const struct layout *layout, const struct tensors *tensors, struct output *output)
{
    enum status status;
    struct method_plan *plan = nullptr;
    struct wire_format wire = {};
    struct bucket *bucket = nullptr;
    size_t bytes, buckets = 0;
    const bool gpu = option_given(options, "profile") && tensors_on_gpu(option_text(options, "profile"));
    TRY(bucket_parse(option_text(options, "bucket"), bucket_default(OVERLAP_BUCKET, gpu), &bytes));
    TRY(plan_create(spec, layout, (uint64_t)option_int(options, "seed"), &plan));
    TRY_TO(done, wire_format_parse(traffic_wire(spec, option_text(options, "wire")), &wire));
    TRY_TO(done, plan_use_wire(plan, &wire));
    if (tensors->count > 0)
        TRY_TO(done, buckets_cut(tensors->size, tensors->count, bytes, plan->facts.fragments, &bucket, &buckets));
    else
        TRY_TO(done, buckets_cut_anywhere(tensors->parameters, bytes, plan->facts.fragments, &bucket, &buckets));
    if (gpu && tensors->count > 0)
        buckets_join_tiny(bucket, &buckets, bytes);
    const uint64_t steps = (uint64_t)option_int(options, "steps");
    const struct traffic_request request = {plan, bucket, buckets, {&wire, option_size(options, "segment")}, steps > 0};
    TRY_TO(done, add_bytes(&request, steps, output));
    TRY_TO(done, add_links(&request, output));
    status = add_choices_and_error(&request, output);
done:
    free(bucket);
    wire_format_release(&wire);
    plan_destroy(plan);
    return status;
}

static enum status read_model(const struct option_values *options, struct tensors *tensors)
{
    tensors->parameters = option_size(options, "bytes") / sizeof(float);
    if (!option_given(options, "profile"))
        return STATUS_OK;
    if (option_given(options, "bytes"))
        return fail(STATUS_USAGE, "--bytes: --profile already sets the size: remove one of them");
    return tensors_read(option_text(options, "profile"), tensors);
}

/* A blank separates the specs of a list, but the path in a single spec may contain one. */
static enum status read_algorithms(const char *text, struct spec **specs, size_t *count)
{
    struct spec one;
    if (spec_parse(text, &one) < 0)
        return program_specs(text, specs, count);
    spec_release(&one);
    TRY(NEW(*specs, 1));
    TRY(program_spec(text, *specs));
    *count = 1;
    return STATUS_OK;
}

static enum status read_specs(const struct option_values *options, struct spec **specs, size_t *count)
{
    if (!option_given(options, "collective"))
        return read_algorithms(option_text(options, "allreduce"), specs, count);
    if (option_given(options, "allreduce"))
        return fail(STATUS_USAGE, "--collective: it replaces --allreduce: remove one of them");
    if (traffic_option(options) != nullptr)
        return fail(STATUS_USAGE, "--%s: it applies only to --allreduce: remove it", traffic_option(options));
    return spec_list_parse_collectives(option_text(options, "collective"), specs, count);
}

static enum status adapt_to_wire(const char *text, struct spec *specs, size_t count)
{
    struct wire_format wire;
    TRY(wire_format_parse(text, &wire));
    const size_t page = wire_format_page(&wire);
    wire_format_release(&wire);
    for (size_t i = 0; i < count; i++)
        TRY(spec_use_pages(&specs[i], page));
    return STATUS_OK;
}

/* A spec without a schedule gets no estimate; explain_spec() reports any error. */
static void print_estimate(const struct spec *spec, const struct layout *layout, size_t count)
{
    struct shape *shape = nullptr;
    struct sim_work work;
    if (layout->workers >= ESTIMATED_WORKERS && spec_shape(spec, layout, 0, count, &shape) == STATUS_OK &&
        sim_work_estimate(shape, count, sizeof(float), 0, &work) == STATUS_OK)
        progress_estimate(work.messages, "messages", OPS_PER_S);
    shape_destroy(shape);
}

/* Find the time that chorale sim allreduce gives. It is NaN for a training method, or if simulating would take long. */
static enum status simulate(const struct sim_request *network, const struct spec *spec, size_t count, double *seconds)
{
    struct shape *shape = nullptr;
    struct sim_work work;
    struct sim_result result = {.time_s = NAN};
    *seconds = NAN;
    if (spec->kind != SPEC_SCHEDULE)
        return STATUS_OK;
    const struct shape_request team = {.layout = network->layout, .count = count};
    TRY(spec_shape_paged(spec, &team, page_rules_of(network->wire), &shape));
    enum status status = sim_work_estimate(shape, count, sizeof(float), sim_segment(network), &work);
    if (status >= 0 && fmax(work.segments, work.messages) <= SIMULATED_SEGMENTS)
        status = sim_time(network, shape, count, sizeof(float), &result);
    shape_destroy(shape);
    if (status >= 0)
        *seconds = result.time_s;
    return status == STATUS_NO_MEMORY ? status : STATUS_OK; /* A faulty schedule can still be explained. */
}

static enum status add_simulated(const struct sim_request *network, const struct spec *spec, size_t count,
                                 struct output *output)
{
    double seconds;
    TRY(simulate(network, spec, count, &seconds));
    if (output->json) {
        output->row = JSON_EXTEND(output->row, {"simulated_us", json_number(seconds * 1e6)});
        return STATUS_OK;
    }
    text_add(&output->text, "\n");
    if (isfinite(seconds)) {
        text_add(&output->text, "simulated    ");
        text_add_real(&output->text, seconds * 1e6, 6);
        text_add(&output->text, " us\n");
    }
    text_add(&output->text, "note         a closed form ignores pipelining and simplifies the links, so compare the "
                            "times of chorale sim\n");
    return STATUS_OK;
}

/* `platform` may be NULL. */
static enum status explain_one(const struct option_values *options, const struct spec *spec, int workers,
                               const struct platform *platform, const struct tensors *tensors, struct output *output)
{
    enum status status = STATUS_OK;
    struct layout layout = {};
    struct cost_model model;
    struct wire_format wire = {};
    if (platform != nullptr)
        platform_cost_model(platform, workers, &model);
    TRY(program_layout(options, platform, workers, &layout));
    progress_begin(PROGRESS_STEADY, "explain: %d workers", workers);
    if (option_given(options, "wire"))
        TRY_TO(done, wire_format_parse(option_text(options, "wire"), &wire));
    print_estimate(spec, &layout, tensors->parameters);
    const struct explain_request request = {spec, &layout, tensors->parameters, platform != nullptr ? &model : nullptr,
                                            &wire};
    TRY_TO(done, output->json
                     ? explain_json(&request, &output->row)
                     : explain_spec(spec, &layout, &wire, request.count, sizeof(float), request.model, &output->text));
    const struct sim_request network = {.platform = platform,
                                        .layout = &layout,
                                        .segment = option_size(options, "segment"),
                                        .overlap_reduction = true,
                                        .wire = &wire};
    if (platform != nullptr)
        TRY_TO(done, add_simulated(&network, spec, request.count, output));
    if (traffic_option(options) != nullptr || (spec->kind == SPEC_METHOD && !spec_gathers(spec)))
        status = add_traffic(options, spec, &layout, tensors, output);
done:
    progress_end();
    wire_format_release(&wire);
    layout_release(&layout);
    return status;
}

/* Print the text, or move the row into `rows`. */
static enum status deliver(struct output *output, json_t *rows)
{
    json_t *row = output->row;
    if (!output->json)
        return program_print(&output->text);
    output->row = nullptr;
    return json_array_append_new(rows, row) == 0 ? STATUS_OK : fail(STATUS_NO_MEMORY, "out of memory");
}

static enum status explain(const struct option_values *options)
{
    enum status status = STATUS_OK;
    struct spec *specs = nullptr;
    struct platform *platforms = nullptr;
    int *counts = nullptr;
    size_t spec_count = 0, platform_count = 1, count = 0;
    struct output output = {.json = option_flag(options, "json")};
    json_t *rows = json_array();
    struct tensors tensors = {};
    TRY_TO(done, program_counts(option_text(options, "workers"), SIM_WORKERS_MOST, &counts, &count));
    TRY_TO(done, read_specs(options, &specs, &spec_count));
    if (option_given(options, "wire"))
        TRY_TO(done, adapt_to_wire(option_text(options, "wire"), specs, spec_count));
    TRY_TO(done, read_model(options, &tensors));
    if (option_given(options, "platform"))
        TRY_TO(done, program_platforms(option_text(options, "platform"), &platforms, &platform_count));
    for (size_t i = 0; i < platform_count * spec_count * count; i++) {
        const struct platform *platform = platforms != nullptr ? &platforms[i / count / spec_count] : nullptr;
        if (output.json)
            output.row =
                JSON_EXTEND(json_object(), {"platform", json_name(platform != nullptr ? platform->name : nullptr)});
        else
            text_add(&output.text, i > 0 ? "\n" : "");
        if (!output.json && platform != nullptr && platform_count > 1)
            text_addf(&output.text, "platform     %s\n", platform->name);
        TRY_TO(done,
               explain_one(options, &specs[i / count % spec_count], counts[i % count], platform, &tensors, &output));
        TRY_TO(done, deliver(&output, rows));
    }
    if (output.json)
        status = program_print_json(JSON_EXTEND(json_object(), {"rows", json_incref(rows)}));
done:
    json_decref(rows);
    json_decref(output.row);
    free(tensors.size);
    free(platforms);
    free(counts);
    text_release(&output.text);
    spec_list_release(specs, spec_count);
    return status;
}

int cmd_explain(int argc, char **argv)
{
    return program_main(head, OPTION_TABLES(options_table, prediction_options), argc, argv, explain);
}
