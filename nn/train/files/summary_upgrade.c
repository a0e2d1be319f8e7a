/* summary_upgrade.c - see summary_upgrade.h. */
#include "nn/train/files/summary_upgrade.h"

#include "algos/spec_upgrade.h"

constexpr int FIRST_WITH_TODAYS_SPECS = 6;

static enum status checked(const json_t *summary)
{
    return summary != nullptr ? STATUS_OK : fail(STATUS_NO_MEMORY, "out of memory for the summary");
}

static enum spec_origin release_of(const json_t *version, bool first)
{
    if (version == nullptr)
        return first ? SPEC_OF_E98D41F : SPEC_OF_81D4C50;
    if (json_integer_value(version) == 3)
        return SPEC_OF_0_3_0;
    return json_integer_value(version) == 4 ? SPEC_OF_0_5_0 : SPEC_OF_0_8_0;
}

enum status summary_upgrade(const json_t *stored, json_t **upgraded)
{
    const json_t *version = json_object_get(stored, "summary_version");
    const char *spec = json_string_value(json_object_get(stored, "allreduce"));
    const bool first = json_object_get(stored, "accumulate") == nullptr;
    struct text today = {};
    *upgraded = nullptr;
    if (json_integer_value(version) > SUMMARY_VERSION)
        return fail(STATUS_REFUSED, "written by a newer chorale (version %lld, this one reads 1 to %d): update chorale",
                    (long long)json_integer_value(version), SUMMARY_VERSION);
    if (spec == nullptr || (version != nullptr && json_integer_value(version) < 3))
        return fail(STATUS_FORMAT, "a setting is missing or invalid: train again");
    *upgraded = json_deep_copy(stored);
    if (json_integer_value(version) >= FIRST_WITH_TODAYS_SPECS)
        return checked(*upgraded);
    if (first && version == nullptr)
        *upgraded = JSON_EXTEND(*upgraded, {"accumulate", json_integer(1)});
    const enum status status = spec_upgrade(release_of(version, first), spec, &today);
    if (status >= 0)
        *upgraded = JSON_EXTEND(*upgraded, {"allreduce", json_name(text_string(&today))},
                                {"resolved_method", json_name(text_string(&today))});
    text_release(&today);
    return status < 0 ? status : checked(*upgraded);
}
