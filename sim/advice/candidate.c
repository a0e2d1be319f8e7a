/* candidate.c - see candidate.h. */
#include "sim/advice/candidate.h"

#include "sim/advice/path.h"

#include <math.h>
#include <string.h>

#include "algos/verify/similar.h"
#include "base/memory.h"
#include "sim/advice/budgets.h"

constexpr double ROUNDING = 1e-9; /* Estimates that differ by less than this fraction are equal. */

bool advice_shards_span_nodes(const struct advice_request *request)
{
    return request->train.network.platform->measured.replica_nodes > 1;
}

bool advice_rounds_between_nodes(const struct advice_request *request)
{
    struct wire_format wire = {};
    const bool has_pages = wire_format_parse(request->wire, &wire) >= 0 && wire_format_has_pages(&wire);
    wire_format_release(&wire);
    return has_pages && request->train.network.layout->nodes > 1;
}

enum status candidate_spec(const struct candidate *candidate, struct spec *spec)
{
    if (candidate->named != nullptr)
        return spec_copy(candidate->named, spec);
    if (candidate->outer == nullptr)
        return spec_parse(candidate->spec, spec);
    TRY(spec_copy(candidate->outer, spec));
    const enum status status = option_set(&spec->options, "inner", candidate->spec);
    if (status < 0)
        spec_release(spec);
    return status;
}

bool candidate_has_spec(const struct candidate *candidate, const char *spec)
{
    return strcmp(candidate->spec, spec) == 0;
}

bool candidate_is_like(const struct candidate *candidate, const struct candidate *other)
{
    const bool overlaps_alike = (candidate->overlap == OVERLAP_FORWARD) == (other->overlap == OVERLAP_FORWARD);
    return candidate_has_spec(candidate, other->spec) && candidate->ddp == other->ddp && overlaps_alike;
}

bool candidate_compresses(const struct candidate *candidate)
{
    return strcmp(candidate->wire, "f32") != 0;
}

bool candidate_uses_library(const struct candidate *candidate)
{
    return candidate->result.library != nullptr;
}

bool candidate_stands_in(const struct candidate *candidate)
{
    return candidate->ddp && !candidate_uses_library(candidate);
}

bool candidate_is_own(const struct candidate *candidate)
{
    return !candidate->ddp && !candidate->backend;
}

const char *candidate_nccl_algo(const struct candidate *candidate)
{
    static const char prefix[] = "nccl:algo=";
    const size_t length = sizeof prefix - 1;
    return strncmp(candidate->spec, prefix, length) == 0 ? candidate->spec + length : nullptr;
}

const char *candidate_algorithm(const struct candidate *candidate)
{
    if (!candidate_stands_in(candidate))
        return candidate_nccl_algo(candidate);
    return candidate_has_spec(candidate, "ring") ? "ring" : "tree";
}

double candidate_events(const struct candidate *candidate)
{
    return (double)candidate->result.totals.events;
}

bool candidate_takes_host(const struct advice_request *request, const struct candidate *candidate)
{
    struct wire_format wire = {};
    if (request->through_host == nullptr || !candidate_is_own(candidate))
        return false;
    const bool needs_host = wire_format_parse(candidate->wire, &wire) < 0 || path_needs_host(candidate->method, &wire);
    wire_format_release(&wire);
    return needs_host;
}

struct sim_train_request candidate_request(const struct advice_request *request, const struct candidate *candidate)
{
    struct sim_train_request train = request->train;
    train.bucket = candidate->bucket;
    train.overlap = candidate->overlap;
    train.steps = candidate->steps;
    train.as_library |= candidate->ddp || (request->from_gpu && candidate->backend);
    const bool takes_host = candidate_takes_host(request, candidate);
    if (takes_host)
        train.network.platform = request->through_host;
    if (candidate->segment > 0 && !(takes_host && candidate->segment == request->own_segment))
        train.network.segment = candidate->segment;
    if (!candidate_is_own(candidate) && request->ddp != nullptr)
        train.network.platform = request->ddp;
    return train;
}

enum status candidate_prove(const struct advice_request *request, const struct candidate *candidate, bool *is_right)
{
    const struct shape_request wanted = {.layout = request->train.network.layout,
                                         .count = request->train.profile->parameters,
                                         .rounds_between_nodes = advice_rounds_between_nodes(request)};
    struct verify_result proof = {.ok = true};
    struct candidate allreduce = *candidate;
    struct spec spec;
    allreduce.outer = nullptr;
    TRY(candidate_spec(&allreduce, &spec));
    const bool is_open = spec.kind == SPEC_SCHEDULE && (request->keeps & KEEPS_SCHEDULE) == 0;
    const enum status status = is_open ? verify_quickly(&spec, &wanted, &proof) : STATUS_OK;
    spec_release(&spec);
    TRY(status);
    *is_right = proof.ok;
    if (!proof.ok && candidate->named != nullptr)
        return fail(STATUS_FORMAT, "%s is broken: %s", candidate->spec, proof.reason);
    return STATUS_OK;
}

enum status candidate_simulate_in(struct sim_train_request train, struct candidate *candidate, double *events_left)
{
    struct wire_format wire = {};
    struct spec spec;
    enum status status;
    candidate->simulated = false;
    TRY(candidate_spec(candidate, &spec));
    TRY_TO(done, wire_format_parse(candidate->wire, &wire));
    train.spec = &spec;
    train.network.wire = &wire;
    const bool limited = isfinite(*events_left);
    train.network.events_most = limited ? (uint64_t)fmax(*events_left, EVENTS_COSTLY) : 0;
    status = sim_train(&train, &candidate->result);
    *events_left -= candidate_events(candidate);
    if (status >= 0) {
        candidate->simulated = candidate->result.step_s > 0; /* Steps without a duration cannot be compared. */
        candidate->trust = trust_of_training(&train, &candidate->result);
    }
done:
    wire_format_release(&wire);
    spec_release(&spec);
    return status == STATUS_REFUSED ? STATUS_OK : status;
}

enum status candidate_simulate(const struct advice_request *request, struct candidate *candidate, double *events_left)
{
    return candidate_simulate_in(candidate_request(request, candidate), candidate, events_left);
}

enum status candidates_append(struct candidates *list, const struct candidate *candidate)
{
    TRY(GROW(list->row, list->capacity, list->count + 1));
    list->row[list->count++] = *candidate;
    return STATUS_OK;
}

typedef bool no_faster_fn(const struct candidate *row, const struct candidate *other);

static bool estimate_is_no_faster(const struct candidate *row, const struct candidate *other)
{
    return row->estimate_s >= other->estimate_s * (1 - ROUNDING);
}

static bool step_is_no_faster(const struct candidate *row, const struct candidate *other)
{
    return row->result.step_s >= other->result.step_s;
}

static bool stays_behind(const struct candidate *row, const struct candidate *other, no_faster_fn *is_no_faster)
{
    if (row->derived != other->derived)
        return row->derived;
    return is_no_faster(row, other);
}

static void insertion_sort(struct candidates *list, no_faster_fn *is_no_faster)
{
    for (size_t i = 1; i < list->count; i++) {
        const struct candidate moved = list->row[i];
        size_t place = i;
        while (place > 0 && !stays_behind(&moved, &list->row[place - 1], is_no_faster)) {
            list->row[place] = list->row[place - 1];
            place--;
        }
        list->row[place] = moved;
    }
}

void candidates_sort_by_estimate(struct candidates *list)
{
    insertion_sort(list, estimate_is_no_faster);
}

void candidates_sort_by_step(struct candidates *list)
{
    insertion_sort(list, step_is_no_faster);
}
