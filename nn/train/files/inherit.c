/* inherit.c - see inherit.h. */
#include "nn/train/files/inherit.h"

#include <stdlib.h>
#include <string.h>

#include "algos/codec.h"
#include "algos/spec.h"
#include "nn/data/data.h"
#include "nn/train/files/checkpoint_upgrade.h"
#include "nn/train/files/stored_order.h"

/* Return the upgraded checkpoint, or NULL. Only its header and its metrics are read. */
static struct checkpoint *open_upgraded(const char *path)
{
    struct checkpoint *checkpoint = nullptr;
    if (checkpoint_open(path, &checkpoint) >= 0 && checkpoint_upgrade(checkpoint) >= 0)
        return checkpoint;
    checkpoint_close(checkpoint);
    return nullptr;
}

/* `place` is a checkpoint or a run's folder. All checkpoints of a run have the same first version and options. */
static struct checkpoint *open_any(const char *place)
{
    struct checkpoint *checkpoint = nullptr;
    uint64_t *steps = nullptr;
    size_t count = 0;
    if (checkpoint_is(place))
        return open_upgraded(place);
    if (checkpoint_list(place, &steps, &count) < 0)
        return nullptr;
    for (size_t k = 0; checkpoint == nullptr && k < count; k++) {
        struct text path = {};
        checkpoint_path(place, steps[k], -1, &path);
        checkpoint = open_upgraded(text_string(&path));
        text_release(&path);
    }
    free(steps);
    return checkpoint;
}

static bool means_today(const char *typed, const char *stored)
{
    struct text canonical = {};
    struct spec spec;
    if (spec_parse(typed, &spec) < 0)
        return false;
    spec_canonical(&spec, &canonical);
    const bool same = strcmp(text_string(&canonical), stored) == 0;
    spec_release(&spec);
    text_release(&canonical);
    return same;
}

/* A spec that was not the run's in either reading stays, so that the later comparison names it. */
static enum status inherit_spec(struct option_values *options, int version, const char *stored, struct text *changes)
{
    const char *typed = option_text(options, "allreduce");
    struct text former = {};
    if (stored == nullptr || means_today(typed, stored))
        return STATUS_OK;
    const bool meant =
        checkpoint_upgrade_spec(version, typed, &former) >= 0 && strcmp(text_string(&former), stored) == 0;
    text_release(&former);
    if (!meant)
        return STATUS_OK;
    text_addf(changes, " --allreduce=%s", stored);
    return option_set(options, "allreduce", stored);
}

/* An option that the user has not set takes the run's stored value. An invalid one is left to the later comparison. */
static enum status keep_stored(struct option_values *options, const json_t *stored, const char *key)
{
    const char *value = json_string_value(json_object_get(stored, key));
    if (value == nullptr || option_given(options, key))
        return STATUS_OK;
    const enum status status = option_set(options, key, value);
    return status == STATUS_USAGE ? STATUS_OK : status;
}

/* True if `typed` leaves the option `weights` open, and equals `stored` with rounded weights. */
static bool lacks_only_rounding(const char *typed, const char *stored)
{
    struct wire_format wire;
    struct text rounded = {};
    if (strstr(typed, "weights=") != nullptr || wire_format_parse(typed, &wire) < 0)
        return false;
    wire_format_canonical_rounded(&wire, &rounded);
    const bool same = strcmp(text_string(&rounded), stored) == 0;
    text_release(&rounded);
    wire_format_release(&wire);
    return same;
}

/* A run that began with rounded weights keeps them, although its command line does not say so. */
static enum status inherit_wire(struct option_values *options, const char *stored, struct text *changes)
{
    const char *typed = option_text(options, "wire");
    if (typed == nullptr || stored == nullptr || !lacks_only_rounding(typed, stored))
        return STATUS_OK;
    text_addf(changes, " --wire=%s", stored);
    TRY(text_check(changes));
    return option_set(options, "wire", stored);
}

static enum status inherit_from(const json_t *header, struct option_values *options, int *first_version,
                                struct text *changes)
{
    const json_int_t version = json_integer_value(json_object_get(header, "first_version"));
    const json_t *stored = json_object_get(header, "options");
    TRY(keep_stored(options, stored, "allreduce"));
    TRY(keep_stored(options, stored, "image-size"));
    TRY(keep_stored(options, stored, "augment"));
    TRY(keep_stored(options, stored, "bucket")); /* Buckets decide the order of sums, and the layout of residuals. */
    TRY(keep_stored(options, stored, "tiny-buckets"));
    TRY(inherit_wire(options, json_string_value(json_object_get(stored, "wire")), changes));
    if (version < CHECKPOINT_OLDEST || version >= CHECKPOINT_FIRST_WITH_TODAYS_DEFAULTS)
        return STATUS_OK;
    *first_version = (int)version;
    TRY(inherit_spec(options, *first_version, json_string_value(json_object_get(stored, "allreduce")), changes));
    for (const struct option *option = options->table; option->key != nullptr; option++) {
        const char *former = checkpoint_former_default(*first_version, stored, option->key);
        if (former == nullptr || option_given(options, option->key))
            continue;
        TRY(option_set(options, option->key, former));
        text_addf(changes, " --%s=%s", option->key, former);
    }
    return text_check(changes);
}

/* Return a checkpoint of the run that --resume names, or NULL. */
static struct checkpoint *open_resumed(const struct option_values *options)
{
    const char *resume = option_text(options, "resume");
    const char *place = resume != nullptr && resume[0] == '\0' ? option_text(options, "out") : resume;
    return place != nullptr ? open_any(place) : nullptr;
}

/* Invalid rules are left to the later comparison. */
static void inherit_data_rules(const json_t *header, int *data_rules)
{
    const char *text = json_string_value(json_object_get(json_object_get(header, "options"), "data-rules"));
    long long rules = 0;
    if (text != nullptr && parse_int(text, &rules) == STATUS_OK && rules >= 1 && rules <= DATA_RULES_NEWEST)
        *data_rules = (int)rules;
}

enum status inherit_options(struct option_values *options, int *first_version, int *data_rules, struct text *changes)
{
    struct checkpoint *checkpoint = open_resumed(options);
    if (checkpoint == nullptr)
        return STATUS_OK;
    inherit_data_rules(checkpoint_header(checkpoint), data_rules);
    const enum status status = inherit_from(checkpoint_header(checkpoint), options, first_version, changes);
    checkpoint_close(checkpoint);
    return status;
}

bool inherit_finds_checkpoint(const struct option_values *options)
{
    struct checkpoint *checkpoint = open_resumed(options);
    const bool found = checkpoint != nullptr;
    checkpoint_close(checkpoint);
    return found;
}

enum status inherit_layout(const struct option_values *options, struct layout *layout, bool *is_foreign)
{
    struct checkpoint *checkpoint = open_resumed(options);
    *is_foreign = false;
    if (checkpoint == nullptr)
        return STATUS_OK;
    const enum status status = stored_order_restore(checkpoint_header(checkpoint), layout, is_foreign);
    checkpoint_close(checkpoint);
    return status;
}
