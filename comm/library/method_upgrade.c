/* method_upgrade.c - loads the states of runs that an earlier release began.
 *
 * Release 81d4c50 wrote version 1, with a first_version of 0, and 0.3.0 wrote version 2. Both have today's layout. The
 * identity hashes the release's spelling of the method, and some allreduce algorithms had other defaults. Such a run
 * keeps them.
 *
 * 0.4.0 and 0.5.0 wrote version 3, also in today's layout.
 *
 * 0.6.0 to 0.8.0 wrote version 4, in the same layout. They resolved no open options, and such a run keeps their values.
 *
 * 0.9.0 wrote version 5, which has today's meaning, but no state of gossip's links.
 *
 * A run gets today's `auto`, although its identity may hash a spelling that names the release that began it.
 *
 * Up to version 4, the algorithms took the workers in rank order, on any nodes. Such a run keeps that order.
 *
 * The 16-bit wire formats rounded the weights up to 0.4.0, and those with error feedback up to 0.5.0. Such a run
 * continues with the format's option weights=rounded, and keeps its identity. */
#include <string.h>

#include "algos/spec_upgrade.h"
#include "comm/library/method.h"

constexpr int FIRST_WITH_SITES = 3; /* It is also the first version in which the weights can be exact. */
constexpr int FIRST_IN_NODE_ORDER = 5;
constexpr int FIRST_WITH_TODAYS_NAMES = 5;

static enum spec_origin release_of(uint64_t version)
{
    if (version == 1)
        return SPEC_OF_81D4C50;
    if (version == 2)
        return SPEC_OF_0_3_0;
    return version == 3 ? SPEC_OF_0_5_0 : SPEC_OF_0_8_0;
}

/* True if the state's identity is that of `candidate` under the name `spec`. */
static bool has_identity(const chorale_method *candidate, const char *spec, const struct state_header *header)
{
    if (header->version >= FIRST_WITH_TODAYS_NAMES)
        return method_identity(candidate, spec) == header->identity;
    const enum spec_origin release = release_of(header->version);
    struct text name = {}, again = {};
    /* The round trip rejects a method that the release would have spelled alike, but run differently. */
    const bool has_it =
        spec_downgrade(release, spec, &name) >= 0 && spec_upgrade(release, text_string(&name), &again) >= 0 &&
        strcmp(text_string(&again), spec) == 0 && method_identity(candidate, text_string(&name)) == header->identity;
    text_release(&name);
    text_release(&again);
    return has_it;
}

static bool has_identity_with_former_auto(const chorale_method *candidate, const struct state_header *header)
{
    const char *spec = candidate->facts.method;
    struct text former = {}, again = {};
    const bool has_it = header->first_version < FIRST_WITH_TODAYS_NAMES &&
                        spec_upgrade(release_of(header->first_version), spec, &former) >= 0 &&
                        spec_with_todays_auto(text_string(&former), &again) >= 0 &&
                        strcmp(text_string(&again), spec) == 0 && has_identity(candidate, text_string(&former), header);
    text_release(&former);
    text_release(&again);
    return has_it;
}

/* Replace a release's identity by today's if the state belongs to `candidate`. Return true if it does. */
static bool belongs_to(const chorale_method *candidate, struct state_header *header)
{
    const bool is_todays = header->version >= FIRST_WITH_TODAYS_NAMES && header->identity == candidate->identity;
    if (!is_todays && !has_identity(candidate, candidate->facts.method, header) &&
        !has_identity_with_former_auto(candidate, header))
        return false;
    header->identity = candidate->identity;
    return true;
}

/* Workers keep pointers into the plan, so a new one may differ only in the schedules of its exchanges. */
static bool same_structure(const chorale_method *a, const chorale_method *b)
{
    return a->plan->method == b->plan->method && a->plan->vectors == b->plan->vectors &&
           a->routes.count == b->routes.count && a->buckets == b->buckets && a->facts.replicated == b->facts.replicated;
}

static enum status open_former(const chorale_method *method, uint32_t first_version, bool rounds_weights,
                               chorale_method **twin)
{
    struct text spec = {};
    enum status status = STATUS_OK;
    const bool is_former = first_version < FIRST_WITH_TODAYS_NAMES;
    if (is_former)
        status = spec_resumed(release_of(first_version), method->typed, &spec);
    const struct twin_request request = {.spec = is_former ? text_string(&spec) : method->typed,
                                         .has_sites = first_version >= FIRST_WITH_SITES,
                                         .keeps_rank_order = first_version < FIRST_IN_NODE_ORDER,
                                         .rounds_weights = rounds_weights};
    if (status >= 0)
        status = method_twin(method, &request, twin);
    text_release(&spec);
    return status;
}

/* Set *twin to the method's former meaning if the state belongs to that, and otherwise to NULL. */
static enum status try_former(const chorale_method *method, bool rounds_weights, struct state_header *header,
                              chorale_method **twin)
{
    const enum status status = open_former(method, header->first_version, rounds_weights, twin);
    if (status >= 0 && belongs_to(*twin, header))
        return STATUS_OK;
    chorale_method_close(*twin);
    *twin = nullptr;
    return status == STATUS_NO_MEMORY ? status : STATUS_OK;
}

/* No field says whether a run of version 3 rounded its weights, but its identity does. */
static enum status find_former(const chorale_method *method, struct state_header *header, chorale_method **twin)
{
    const bool spares = method->plan->spares_weights;
    if (!spares || header->first_version >= FIRST_WITH_SITES)
        TRY(try_former(method, false, header, twin));
    return spares && *twin == nullptr ? try_former(method, true, header, twin) : STATUS_OK;
}

/* Return false if the state needs no other plan, or if no other plan could help. */
static bool needs_twin(const chorale_method *method, struct state_header *header)
{
    if (header->first_version < 1 || header->first_version > STATE_VERSION)
        return false;
    const struct layout *layout = &method->plan->layout;
    const bool ignored_sites = layout->sites > 0 && header->first_version < FIRST_WITH_SITES;
    const bool ignored_order = !node_order_is_by_rank(layout) && header->first_version < FIRST_IN_NODE_ORDER;
    const bool sees_layout = method->plan->gathering == nullptr;
    return (sees_layout && (ignored_sites || ignored_order)) || !belongs_to(method, header);
}

enum status method_upgrade(const chorale_method *method, struct state_header *header, chorale_method **twin)
{
    *twin = nullptr;
    if (header->version == 1)
        header->first_version = 1;
    if (!needs_twin(method, header))
        return STATUS_OK;
    if (method->former == nullptr)
        TRY(find_former(method, header, twin));
    if (*twin == nullptr) {
        header->identity = ~method->identity; /* An equal name does not make it the same method. */
        return STATUS_OK;
    }
    if (same_structure(method, *twin))
        return STATUS_OK;
    const enum status status =
        fail(STATUS_USAGE, "load: the state is from an earlier release: open the method as %s", (*twin)->facts.method);
    chorale_method_close(*twin);
    *twin = nullptr;
    return status;
}

enum status method_adopt(chorale_method *method, chorale_method *twin)
{
    const struct method_plan plan = *method->plan;
    const struct text name = method->name;
    *method->plan = *twin->plan;
    *twin->plan = plan;
    method->name = twin->name;
    twin->name = name; /* The caller may still hold the old facts.method. */
    plan_routes_update(method->plan, &method->routes);
    method->former = twin;
    method->facts.method = text_string(&method->name);
    method->facts.wire = twin->facts.wire;
    method->facts.state_bytes = twin->facts.state_bytes;
    method->facts.saved_vectors = twin->facts.saved_vectors;
    method->facts.keeps_vectors = twin->facts.keeps_vectors;
    method->facts.allreduce = twin->facts.allreduce;
    method->facts.schedules = twin->facts.schedules;
    method->identity = twin->identity;
    sim_clock_release(&method->clock);
    return method->ops->replan != nullptr ? method->ops->replan(method) : STATUS_OK;
}
