/* exposed.c - see exposed.h. */
#include "cli/train/exposed.h"

#include <stdio.h>
#include <string.h>

#include "algos/plan/traffic.h"
#include "cli/common/better.h"
#include "comm/machine/device.h"
#include "nn/layer_work.h"

constexpr double NOTED_SHARE = 0.1;
constexpr double ROUNDING_GAIN = 1.1; /* A wire format is named only if it gains this factor over the other settings. */
constexpr int FIT_EVENTS = 3000000;   /* of each simulation that looks for the bandwidth */

/* The run, as the simulator sees it. */
struct twin {
    struct profile profile;
    struct platform platform;
    struct layout layout;
    struct spec ring; /* stands for NCCL or MPI */
    struct text wire;
    struct advice_request request;
};

static double number(const json_t *summary, const char *key)
{
    return json_number_value(json_object_get(summary, key));
}

static enum status read_profile(const struct train_settings *settings, const json_t *summary, struct profile *profile)
{
    if (settings->profile != nullptr)
        return profile_read(settings->profile, profile);
    const int classes = (int)number(json_object_get(summary, "data"), "classes");
    struct model *model;
    struct text text = {};
    TRY(model_create(settings->model, classes, (int)number(summary, "image_size"), &model));
    text_addf(&text,
              "model trained parameters=%zu\ndevice this\nstep backward=0.667 per_image=0ms fixed=", model->parameters);
    text_add_real(&text, number(summary, "compute_ms") / settings->accumulate, 6);
    text_add(&text, "ms\n");
    layer_work_lines(model, &text);
    const enum status status = profile_parse(text_string(&text), "the run's profile", profile);
    text_release(&text);
    model_destroy(model);
    return status;
}

/* On one node, each worker counts as a node, so that its link can be fitted. */
static enum status describe_cluster(const struct train_settings *settings, struct twin *twin)
{
    const struct layout *real = settings->layout;
    TRY(real->nodes > 1 ? layout_copy(real, &twin->layout) : layout_groups(real->workers, 1, &twin->layout));
    TRY(platform_read("1Tbit/s", &twin->platform));
    if (settings->on_device) {
        costs_of_host(host_costs_of(nullptr), &twin->platform);
        costs_on_gpu(host_costs_of(nullptr), &twin->platform);
    }
    return STATUS_OK;
}

static enum status describe_training(const struct train_settings *settings, struct twin *twin)
{
    const bool is_library = settings->spec.kind == SPEC_EXTERNAL;
    const bool is_method = settings->spec.kind == SPEC_METHOD;
    const bool has_inner = is_method && option_find(settings->spec.table, "inner") != nullptr;
    TRY(spec_parse("ring", &twin->ring));
    wire_format_canonical(&settings->wire, &twin->wire);
    const struct sim_request network = {.platform = &twin->platform,
                                        .layout = &twin->layout,
                                        .segment = settings->on_device ? DEVICE_SEGMENT : DEFAULT_SEGMENT,
                                        .overlap_reduction = true,
                                        .wire = &settings->wire,
                                        .events_most = FIT_EVENTS};
    twin->request = (struct advice_request){.train = {.network = network,
                                                      .spec = is_library ? &twin->ring : &settings->spec,
                                                      .profile = &twin->profile,
                                                      .workers = twin->layout.workers,
                                                      .batch = settings->batch,
                                                      .accumulate = settings->accumulate,
                                                      .seed = settings->seed,
                                                      .bucket = settings->bucket,
                                                      .joins_tiny = settings->joins_tiny,
                                                      .overlap = settings->overlap,
                                                      .as_library = is_library},
                                            .from_gpu = settings->on_device,
                                            .forward = settings->optimizer.clip == 0 && !settings->dynamic_scale,
                                            .wire = text_string(&twin->wire),
                                            .method = has_inner ? &settings->spec : nullptr,
                                            .keeps = is_library || (is_method && !has_inner) ? KEEPS_SCHEDULE : 0};
    return text_check(&twin->wire);
}

static enum status fit_bandwidth(double efficiency, struct twin *twin)
{
    double bytes_per_s = 0;
    TRY(sim_bandwidth(&twin->request.train, efficiency, &bytes_per_s));
    if (bytes_per_s > 0)
        twin->platform.inter.seconds_per_byte = 1 / bytes_per_s;
    return STATUS_OK;
}

/* Replace *best by the best way with this wire format, if that is clearly faster. */
static enum status try_wire(struct advice_request request, const char *wire, struct candidate *best)
{
    request.wire = wire;
    struct candidate way = {.simulated = false};
    if (!advice_rounds_between_nodes(&request)) {
        way = *best;
        way.wire = wire;
        way.simulated = false;
    }
    TRY(advice_improve(&request, &way));
    if (way.simulated && way.result.step_s * ROUNDING_GAIN < best->result.step_s)
        *best = way;
    return STATUS_OK;
}

static enum status add_gain(const struct twin *twin, const struct candidate *way, double given_s, struct text *line)
{
    text_addf(line, "%s %.2f times as fast with", line->length > 0 ? ", or" : "", given_s / way->result.step_s);
    return better_options(&twin->request, way, line);
}

static enum status add_gains(const struct train_settings *settings, const struct twin *twin, struct text *line)
{
    const struct advice_request *request = &twin->request;
    struct candidate best = advice_given(request);
    TRY(sim_train(&request->train, &best.result));
    best.simulated = true;
    const double given_s = best.result.step_s;
    TRY(advice_improve(request, &best));
    if (best.result.step_s * BETTER_CLEAR_GAIN < given_s)
        TRY(add_gain(twin, &best, given_s, line));

    const bool is_library = settings->spec.kind == SPEC_EXTERNAL;
    const bool lacks_16_bits = is_library && strcmp(spec_name(&settings->spec), "nccl") != 0;
    if (wire_format_changes(&settings->wire, DTYPE_F32) || lacks_16_bits)
        return STATUS_OK;
    TRY(try_wire(*request, "bf16", &best));
    if (settings->layout->nodes > 1 && (request->keeps & KEEPS_SCHEDULE) == 0)
        TRY(try_wire(*request, ADVICE_PAGED_WIRE, &best));
    if (strcmp(best.wire, request->wire) == 0)
        return STATUS_OK;
    TRY(add_gain(twin, &best, given_s, line));
    text_add(line, ", which rounds what is sent");
    return text_check(line);
}

static enum status simulate_gains(const struct train_settings *settings, const json_t *summary, double efficiency,
                                  struct text *line)
{
    struct twin twin = {.ring = {.kind = SPEC_SCHEDULE}};
    enum status status;
    TRY_TO(done, read_profile(settings, summary, &twin.profile));
    TRY_TO(done, describe_cluster(settings, &twin));
    TRY_TO(done, describe_training(settings, &twin));
    TRY_TO(done, fit_bandwidth(efficiency, &twin));
    status = add_gains(settings, &twin, line);
done:
    text_release(&twin.wire);
    spec_release(&twin.ring);
    layout_release(&twin.layout);
    profile_release(&twin.profile);
    return status;
}

/* Within one node, the cores that compute also move the data, so that no overlap can hide it. */
static bool waits_for_links(const struct train_settings *settings)
{
    const bool computes_elsewhere = settings->on_device || settings->profile != nullptr;
    return settings->layout->nodes > 1 || computes_elsewhere || option_given(settings->options, "inject");
}

void exposed_print(const struct train_settings *settings, const json_t *summary)
{
    const double share = number(summary, "exposed_ms") / number(summary, "step_ms");
    const bool has_stragglers = settings->inject != nullptr && settings->inject->stragglers > 0;
    const bool is_noted = share > NOTED_SHARE && share < 1;
    if (settings->layout->workers == 1 || spec_gathers(&settings->spec) || has_stragglers || !is_noted)
        return;
    struct text gains = {};
    /* Emulated peers are meant for many quick runs, and the search takes seconds for a large cluster. */
    const bool has_gains = settings->peers == nullptr && waits_for_links(settings) &&
                           simulate_gains(settings, summary, 1 - share, &gains) >= 0 && gains.length > 0;
    printf("communication was exposed for %.0f %% of each step; %s%s\n", 100 * share,
           has_gains ? "by simulation, training would be" : "a larger --batch or --accumulate lowers that share",
           has_gains ? text_string(&gains) : "");
    text_release(&gains);
}
