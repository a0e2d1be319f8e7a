/* checkpoint_upgrade.c - see checkpoint_upgrade.h. The names and layouts here are frozen: they describe stored files. */
#include "nn/train/files/checkpoint_upgrade.h"

#include <math.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "algos/plan/plan.h"
#include "algos/spec_upgrade.h"
#include "base/memory.h"
#include "nn/train/files/metrics.h"

constexpr int VERSION_OF_0_5_0 = 5;

static enum status invalid(const struct checkpoint *checkpoint, const char *part)
{
    return fail(STATUS_FORMAT, "checkpoint %s: \"%s\" is missing or invalid for version %d",
                checkpoint_name(checkpoint), part, checkpoint_version(checkpoint));
}

static enum status set(json_t *object, const char *key, json_t *value)
{
    return json_object_set_new(object, key, value) == 0 ? STATUS_OK
                                                        : fail(STATUS_NO_MEMORY, "out of memory for a checkpoint");
}

/* ---- options ---- */

static const char *option_of(const json_t *options, const char *key)
{
    const char *value = json_string_value(json_object_get(options, key));
    return value != nullptr ? value : "";
}

static bool is(const json_t *options, const char *key, const char *value)
{
    return strcmp(option_of(options, key), value) == 0;
}

static enum spec_origin release_of(int version)
{
    if (version <= 3)
        return version == 2 ? SPEC_OF_E98D41F : SPEC_OF_81D4C50;
    if (version == 4)
        return SPEC_OF_0_3_0;
    return version == VERSION_OF_0_5_0 ? SPEC_OF_0_5_0 : SPEC_OF_0_8_0;
}

enum status checkpoint_upgrade_spec(int version, const char *spec, struct text *upgraded)
{
    return spec_resumed(release_of(version), spec, upgraded);
}

bool checkpoint_ignores_sites(int first_version)
{
    return first_version > 0 && first_version < 5;
}

bool checkpoint_precedes_0_6_0(int first_version)
{
    return first_version > 0 && first_version <= VERSION_OF_0_5_0;
}

const char *checkpoint_former_default(int version, const json_t *options, const char *key)
{
    const bool gossip = strncmp(option_of(options, "allreduce"), "gossip", strlen("gossip")) == 0;
    if (version >= 4)
        return nullptr;
    if (strcmp(key, "data-rules") == 0)
        return version == 2 ? "1" : "2";
    if (strcmp(key, "loss-scaling") == 0)
        return is(options, "precision", "f16") ? "fixed" : nullptr;
    if (version != 2)
        return nullptr;
    /* Gossip mixed after the whole update. Without overlap, the default is a single bucket. */
    if (strcmp(key, "overlap") == 0)
        return gossip ? "none" : nullptr;
    if (strcmp(key, "residuals") == 0)
        return gossip && !is(options, "wire", "f32") && strstr(option_of(options, "wire"), "f16") == nullptr
                   ? "per-turn"
                   : nullptr;
    if (strcmp(key, "lr-cap") == 0)
        return !is(options, "warmup-lr", "0") || !is(options, "lr-end", "0") ? "no" : nullptr;
    return nullptr;
}

static enum status upgrade_spec(const struct checkpoint *checkpoint, json_t *options)
{
    struct text spec = {};
    const int version = checkpoint_version(checkpoint);
    const char *stored = option_of(options, "allreduce");
    enum status status = version < CHECKPOINT_FIRST_WITH_TODAYS_DEFAULTS
                             ? checkpoint_upgrade_spec(version, stored, &spec)
                             : spec_with_todays_auto(stored, &spec);
    if (status >= 0)
        status = set(options, "allreduce", json_name(text_string(&spec)));
    text_release(&spec);
    return status == STATUS_USAGE ? fail_context(STATUS_FORMAT, "checkpoint %s", checkpoint_name(checkpoint)) : status;
}

static enum status upgrade_options(const struct checkpoint *checkpoint, json_t *options)
{
    /* The options that one of the releases lacks, with the values that have no effect. */
    static const char *const added[][2] = {{"accumulate", "1"}, {"beta2", "0"},           {"ema", "0"},
                                           {"last", "drop"},    {"lr-cap", "yes"},        {"residuals", "shared"},
                                           {"data-rules", "3"}, {"loss-scaling", "fixed"}};
    if (!json_is_object(options))
        return invalid(checkpoint, "options");
    TRY(upgrade_spec(checkpoint, options));
    for (size_t k = 0; k < countof(added); k++) {
        const char *former = checkpoint_former_default(checkpoint_version(checkpoint), options, added[k][0]);
        if (json_object_get(options, added[k][0]) == nullptr)
            TRY(set(options, added[k][0], json_string(former != nullptr ? former : added[k][1])));
    }
    return STATUS_OK;
}

/* Return true if this wire format changes the method's exchanges today. Without a plan, assume that it does. */
static bool spares_weights(const char *method, const struct wire_format *wire)
{
    constexpr int ANY_TEAM = 2;
    struct spec spec = {};
    struct layout layout = {};
    struct method_plan *plan = nullptr;
    bool spares = wire_format_spares_weights(wire) && codec_can_round_weights(wire->codec);
    spares = spares && spec_parse(method, &spec) >= 0 && spec.kind == SPEC_METHOD;
    if (spares && layout_flat(ANY_TEAM, &layout) >= 0 && plan_create(&spec, &layout, 0, &plan) >= 0)
        spares = plan_use_wire(plan, wire) < 0 || plan->spares_weights;
    plan_destroy(plan);
    layout_release(&layout);
    spec_release(&spec);
    return spares;
}

/* 0.4.0 and 0.5.0 both wrote version 5, but only 0.5.0 has this option. */
static bool precedes_0_5_0(const json_t *options)
{
    return json_object_get(options, "tiny-buckets") == nullptr;
}

/* The formats that encode by element rounded the weights up to 0.4.0, and all others up to 0.5.0. */
static enum status upgrade_wire(int version, json_t *options)
{
    struct wire_format wire = {};
    struct text rounded = {};
    if (version > VERSION_OF_0_5_0 || wire_format_parse(option_of(options, "wire"), &wire) < 0)
        return STATUS_OK;
    const bool was_rounded = precedes_0_5_0(options) || !wire_format_by_element(&wire);
    if (was_rounded && spares_weights(option_of(options, "allreduce"), &wire))
        wire_format_canonical_rounded(&wire, &rounded);
    enum status status = text_check(&rounded);
    if (status >= 0 && rounded.length > 0)
        status = set(options, "wire", json_string(text_string(&rounded)));
    text_release(&rounded);
    wire_format_release(&wire);
    return status;
}

/* Up to 0.4.0, tiny buckets were always kept. A worker's file has no `options`. */
static enum status upgrade_exchange_options(int version, json_t *options)
{
    if (!json_is_object(options))
        return STATUS_OK;
    TRY(upgrade_wire(version, options));
    return precedes_0_5_0(options) ? set(options, "tiny-buckets", json_string("keep")) : STATUS_OK;
}

/* ---- the section "metrics": a C struct of doubles, followed by the step times ---- */

constexpr int LOSSES = 20;

/* The members in their stored order. `since` is the first version that has the member. */
static const struct member {
    const char *name;
    size_t values;
    int since;
} members[] = {
    {"steps", 1, 2},
    {"first_losses", LOSSES, 2},
    {"last_losses", LOSSES, 2},
    {"timed_from", 1, 2},
    {"timed", 1, 2},
    {"images", 1, 2},
    {"step_s", 1, 2},
    {"compute_s", 1, 2},
    {"comm_s", 1, 2},
    {"exposed_s", 1, 2},
    {"bytes", 1, 2},
    {"byte_steps", 1, 3},
    {"sent", 1, 3},
    {"lines_bytes", 1, 2},
    {"lines_crc32", 1, 2},
    {"unwritten", 1, 2},
    {"latest_loss", 1, 2},
    {"latest_step_s", 1, 2},
    {"latest_compute_s", 1, 2},
    {"latest_comm_s", 1, 2},
    {"latest_exposed_s", 1, 2},
    {"latest_bytes", 1, 2},
    {"latest_images", 1, 2},
    {"latest_epoch", 1, 2},
    {"latest_rate", 1, 2},
    {"latest_top1", 1, 2},
    {"latest_top5", 1, 2},
    {"latest_top1_average", 1, 2},
    {"latest_top5_average", 1, 2},
    {"latest_top1_worst", 1, 3},
    {"latest_consensus", 1, 3},
    {"latest_consensus_worst", 1, 3},
    {"latest_top1_ema", 1, 3},
    {"latest_top5_ema", 1, 3},
};

/* Version 3 has two layouts. The members for --ema exist only if the options have that key. */
static bool is_stored(const struct checkpoint *checkpoint, const struct member *member)
{
    const json_t *options = json_object_get(checkpoint_header(checkpoint), "options");
    return checkpoint_version(checkpoint) >= member->since &&
           (strstr(member->name, "_ema") == nullptr || json_object_get(options, "ema") != nullptr);
}

/* Add the members to `metrics`, and remove them from the *count values. */
static enum status name_members(const struct checkpoint *checkpoint, double *values, size_t *count, json_t *metrics)
{
    size_t used = 0;
    for (const struct member *member = members; member < members + countof(members); member++) {
        const bool stored = is_stored(checkpoint, member);
        if (stored && used + member->values > *count)
            return invalid(checkpoint, "metrics");
        TRY(set(metrics, member->name, stored ? metrics_field_json(values + used, member->values) : json_null()));
        used += stored ? member->values : 0;
    }
    *count -= used;
    memmove(values, values + used, *count * sizeof *values);
    return STATUS_OK;
}

/* Version 2 summed the busiest worker's bytes, over the timed steps only. Their mean stands in for all steps so far. */
static enum status estimate_bytes(json_t *metrics)
{
    const double timed = json_number_value(json_object_get(metrics, "timed"));
    const double steps = json_number_value(json_object_get(metrics, "steps"));
    const double per_step = timed > 0 ? json_number_value(json_object_get(metrics, "bytes")) / timed
                                      : json_number_value(json_object_get(metrics, "latest_bytes"));
    TRY(set(metrics, "byte_steps", json_number(timed)));
    return set(metrics, "sent", json_number(per_step * steps));
}

static enum status upgrade_metrics(struct checkpoint *checkpoint)
{
    json_t *header = checkpoint_edit_header(checkpoint);
    size_t bytes = 0;
    double *values;
    enum status status;
    if (!checkpoint_has(checkpoint, "metrics", &bytes))
        return STATUS_OK; /* a final model */
    size_t count = bytes / sizeof *values;
    TRY(set(header, "metrics", json_object()));
    TRY(NEW(values, count + 1));
    TRY_TO(failed, checkpoint_read(checkpoint, "metrics", values, count * sizeof *values));
    TRY_TO(failed, name_members(checkpoint, values, &count, json_object_get(header, "metrics")));
    checkpoint_replace(checkpoint, "metrics", values, count * sizeof *values);
    checkpoint_rename(checkpoint, "metrics", "step times");
    return checkpoint_version(checkpoint) == 2 ? estimate_bytes(json_object_get(header, "metrics")) : STATUS_OK;
failed:
    free(values);
    return status;
}

/* ---- version 2 ---- */

/* No optimizer of version 2 reads the number of updates. Double buffering makes none in its first step. */
static enum status upgrade_version_2(struct checkpoint *checkpoint)
{
    json_t *header = checkpoint_edit_header(checkpoint);
    const json_int_t step = json_integer_value(json_object_get(header, "step"));
    const bool in_flight = json_is_true(json_object_get(header, "in_flight"));
    if (json_object_get(header, "updates") != nullptr) /* the first line of a later version was damaged */
        return invalid(checkpoint, "updates");
    checkpoint_rename(checkpoint, "gradient", "mean");
    (void)json_object_del(header, "exact"); /* It described the method only, whatever the number of workers. */
    return set(header, "updates", json_integer(step - (in_flight && step > 0)));
}

/* Version 2 stored the residuals bucket after bucket. The first bucket is the end of the vector. */
enum status checkpoint_upgrade_residuals(struct checkpoint *checkpoint, const struct bucket *bucket, size_t buckets)
{
    size_t bytes = 0, parameters = 0;
    float *stored, *residuals = nullptr;
    enum status status;
    if (checkpoint_version(checkpoint) != 2)
        return STATUS_OK;
    for (size_t b = 0; b < buckets; b++)
        parameters += bucket[b].count;
    if (!checkpoint_has(checkpoint, "residuals", &bytes) || parameters == 0 ||
        bytes % (parameters * sizeof(float)) != 0)
        return invalid(checkpoint, "residuals");
    const size_t count = bytes / sizeof(float);
    TRY(NEW(stored, count + 1));
    TRY_TO(done, checkpoint_read(checkpoint, "residuals", stored, bytes));
    TRY_TO(done, NEW(residuals, count + 1));
    for (size_t turn = 0, at = 0; at < count; turn++)
        for (size_t b = 0; b < buckets; at += bucket[b++].count)
            memcpy(residuals + turn * parameters + bucket[b].offset, stored + at, bucket[b].count * sizeof(float));
    checkpoint_replace(checkpoint, "residuals", residuals, bytes);
done:
    free(stored);
    return status;
}

/* Up to version 6, no wire format measured the error of the sums. A final model has no counters. */
static enum status upgrade_counters(json_t *sums)
{
    if (!json_is_object(sums))
        return STATUS_OK;
    TRY(set(sums, "wire_squared_error", json_real(0)));
    return set(sums, "wire_squared_norm", json_real(0));
}

enum status checkpoint_upgrade(struct checkpoint *checkpoint)
{
    json_t *header = checkpoint_edit_header(checkpoint);
    const int version = checkpoint_version(checkpoint);
    TRY(upgrade_exchange_options(version, json_object_get(header, "options")));
    if (version >= CHECKPOINT_FIRST_WITH_TODAYS_DEFAULTS) { /* 0.9.0 may have resumed the run of an earlier release. */
        json_t *options = json_object_get(header, "options");
        return strstr(option_of(options, "allreduce"), "release=") != nullptr ? upgrade_spec(checkpoint, options)
                                                                              : STATUS_OK;
    }
    if (version == 2)
        TRY(upgrade_version_2(checkpoint));
    if (json_object_get(header, "rank") != nullptr) /* a worker's file has neither metrics nor options */
        return STATUS_OK;
    TRY(upgrade_counters(json_object_get(header, "sums")));
    if (version >= 4) { /* Its header has "first_version" already. */
        json_t *options = json_object_get(header, "options");
        return json_is_object(options) ? upgrade_spec(checkpoint, options) : invalid(checkpoint, "options");
    }
    TRY(upgrade_metrics(checkpoint));
    TRY(upgrade_options(checkpoint, json_object_get(header, "options")));
    return set(header, "first_version", json_integer(version));
}
