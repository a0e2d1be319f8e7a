/* traffic.c - see traffic.h. */
#include "algos/plan/traffic.h"

#include <stdckdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/plan/plan_links.h"

static size_t bounded_slice(const struct shape *shape, size_t count, size_t size, size_t bound)
{
    size_t planes = 0, all = 0;
    const bool fits = !ckd_mul(&planes, shape->scratch, size) && !ckd_mul(&all, planes, count);
    if (count == 0 || shape->scratch == 0 || shape->links > 0 || (fits && all <= bound))
        return count;
    const size_t most = planes > 0 ? bound / 2 / planes : 0, least = (count - 1) / SLICES_MOST + 1;
    const size_t slice = most > least ? most : least;
    return slice < count ? slice : count;
}

size_t slice_elements(const struct shape *shape, size_t count, size_t size, size_t bound)
{
    return shape_grains(shape, bounded_slice(shape, count, size, bound)) * shape_grain(shape);
}

struct counter {
    struct sink sink;
    struct encoding encoding;
    const struct shape *shape;
    size_t count, slice, bytes;
};

static size_t message_bytes(struct encoding encoding, size_t count)
{
    if (count == 0 || encoding.wire == nullptr)
        return count * sizeof(float);
    const size_t each = encoding.segment > 0 ? wire_format_segment(encoding.wire, encoding.segment) : count;
    const size_t rest = count % each > 0 ? wire_format_bound(encoding.wire, count % each) : 0;
    return count / each * wire_format_bound(encoding.wire, each) + rest;
}

static enum status count_send(struct sink *sink, const struct op *op)
{
    struct counter *c = (struct counter *)sink;
    if (op->kind != OP_SEND)
        return STATUS_OK;
    const struct encoding encoding = wire_format_encodes(c->encoding.wire, op) ? c->encoding : (struct encoding){};
    c->bytes += c->count / c->slice * message_bytes(encoding, shape_elements(c->shape, &op->src, c->slice));
    c->bytes += message_bytes(encoding, shape_elements(c->shape, &op->src, c->count % c->slice));
    return STATUS_OK;
}

enum status traffic_of_shape(const struct shape *shape, int rank, size_t count, struct encoding encoding, size_t *bytes)
{
    if (!wire_format_changes(encoding.wire, DTYPE_F32))
        encoding.wire = nullptr;
    struct counter counter = {.sink = {.op = count_send},
                              .encoding = encoding,
                              .shape = shape,
                              .count = count,
                              .slice = slice_elements(shape, count, sizeof(float), SLICES_SCRATCH)};
    if (count > 0)
        TRY(shape_emit_all(shape, rank, &counter.sink));
    *bytes = counter.bytes;
    return STATUS_OK;
}

static enum status add_bucket(const struct traffic_request *request, const struct act *act, size_t count, size_t *bytes)
{
    struct shape *shape = nullptr;
    TRY(plan_shape(request->plan, act, count, &shape));
    enum status status = traffic_check_exchange(request->plan, act, shape, request->encoding.wire);
    for (int rank = 0; status >= 0 && rank < shape->workers; rank++) {
        size_t more = 0;
        status = traffic_of_shape(shape, rank, count, request->encoding, &more);
        bytes[rank] += more;
    }
    shape_destroy(shape);
    return status;
}

/* Store the bytes that worker r sends in bytes[r]. */
static enum status traffic_of_step(const struct traffic_request *request, const struct link_starts *starts,
                                   struct plan_step when, size_t *bytes)
{
    struct script script; /* Worker 0 stands for all, by rule 3 of method.h. */
    uint64_t number = 0;
    memset(bytes, 0, (size_t)request->plan->layout.workers * sizeof *bytes);
    TRY(plan_script(request->plan, 0, when, &script));
    for (struct act *act = script.act; act < script.act + script.acts; act++) {
        for (size_t b = 0; act->kind == ACT_EXCHANGE && b < request->buckets; b++) {
            if (act->fragments > 1 && act->fragment != request->bucket[b].fragment)
                continue;
            act->is_fresh = link_starts_note(starts, act, number, b);
            TRY(add_bucket(request, act, request->bucket[b].count, bytes));
        }
        number += act->kind == ACT_EXCHANGE;
    }
    return STATUS_OK;
}

enum status traffic_of_run(const struct traffic_request *request, uint64_t first, uint64_t steps,
                           struct run_traffic *traffic)
{
    const size_t workers = (size_t)request->plan->layout.workers;
    size_t *bytes, busiest = 0, all = 0;
    struct region memory = {};
    struct link_starts starts = {};
    enum status status = STATUS_OK;
    if (request->plan->gathering != nullptr)
        return fail(STATUS_REFUSED, "the bytes cannot be counted: with a partner selection rule, the exchanges depend "
                                    "on timing: use chorale sim train");
    TRY(traffic_check_method(request->plan, request->encoding.wire));
    TRY(NEW_IN(&memory, bytes, workers));
    if (request->is_whole_run)
        status = link_starts_open(request->plan, request->bucket, request->buckets, &memory, &starts);
    for (uint64_t step = 0; status >= 0 && step <= steps; step++) {
        size_t most = 0;
        status =
            traffic_of_step(request, &starts, (struct plan_step){first + step, 1, .finishes = step == steps}, bytes);
        for (size_t rank = 0; rank < workers; rank++) {
            all += bytes[rank];
            most = bytes[rank] > most ? bytes[rank] : most;
        }
        busiest += step < steps ? most : 0;
    }
    region_release(&memory);
    *traffic = (struct run_traffic){.per_step = steps > 0 ? (busiest + steps / 2) / steps : 0,
                                    .total = (all + workers / 2) / workers};
    return status;
}

/* ---- periods ---- */

enum { LONGEST_PERIOD = 256, SAMPLED_TURNS = 32 }; /* A graph with a longer period, or with none, is sampled. */

/* Return the least multiple of `cycles` that covers whole periods of a graph. A cycle advances the graph by `turns`. */
static uint64_t cycles_for_graph(uint64_t cycles, const struct mixing *mixing, uint64_t turns)
{
    const uint64_t period = mixing_period(mixing);
    const bool sampled = period == 0 || period > LONGEST_PERIOD;
    uint64_t enough = cycles;
    while (turns > 0 && (sampled ? enough * turns < SAMPLED_TURNS : enough * turns % period != 0))
        enough += cycles;
    return enough;
}

enum status traffic_period(const struct method_plan *plan, uint64_t from, uint64_t *period)
{
    struct script now, next;
    uint64_t cycles = 1;
    for (uint64_t step = from; step < from + plan->cycle.period; step++) {
        TRY(plan_script(plan, 0, (struct plan_step){.step = step, .rate = 1}, &now));
        TRY(plan_script(plan, 0, (struct plan_step){.step = step + plan->cycle.period, .rate = 1}, &next));
        for (int i = 0; i < now.acts && i < next.acts; i++) {
            const struct carrier *carrier = plan_carrier(plan, now.act[i].by);
            if (carrier != nullptr && carrier->mixing != nullptr)
                cycles = cycles_for_graph(cycles, carrier->mixing, next.act[i].turn - now.act[i].turn);
        }
    }
    *period = cycles * plan->cycle.period;
    return STATUS_OK;
}

/* ---- wire formats ---- */

const char *traffic_wire(const struct spec *spec, const char *given)
{
    if (given != nullptr)
        return given;
    return spec->kind == SPEC_METHOD && spec->method->wire != nullptr ? spec->method->wire : "f32";
}

enum status traffic_check_method(const struct method_plan *plan, const struct wire_format *wire)
{
    if (!wire_format_changes(wire, DTYPE_F32))
        return STATUS_OK;
    if (plan->gathering != nullptr && wire_format_has_pages(wire))
        return fail(STATUS_REFUSED,
                    "--wire=%s: a format with pages needs an allreduce of all workers, but %s is asynchronous: "
                    "use --wire=f32, f16 or bf16",
                    wire->codec->name, plan->method->name);
    if (plan->gathering != nullptr && !wire_format_by_element(wire))
        return fail(STATUS_REFUSED,
                    "--wire=%s: the format keeps a residual, which asynchronous methods do not support: use "
                    "--wire=f32, f16 or bf16",
                    wire->codec->name);
    if (plan->method->accumulates_errors)
        return fail(STATUS_REFUSED,
                    "--wire=%s: %s accumulates rounding errors, so its model would drift: use --wire=f32",
                    wire->codec->name, plan->method->name);
    if (plan->keeps_links)
        return plan_links_check(plan, wire);
    const bool is_coarse = (wire->codec->traits & CODEC_COARSE) != 0 || wire_format_has_pages(wire);
    if (!plan->facts.sends_models || !is_coarse)
        return STATUS_OK;
    return fail(STATUS_REFUSED,
                "%s exchanges parameters, and the wire format %s is too lossy for them; use --wire=f16, bf16 or int8",
                plan->method->name, wire->codec->name);
}

enum status traffic_check_exchange(const struct method_plan *plan, const struct act *act, const struct shape *shape,
                                   const struct wire_format *wire)
{
    char reason[512];
    const enum status status = act->sent != NO_VECTOR ? wire_format_check_compressed(wire, shape)
                                                      : wire_format_check(wire, DTYPE_F32, REDUCE_SUM, shape);
    if (status >= 0 || wire_format_has_pages(wire) || (shape->traits & (TRAIT_WHOLE_INPUTS | TRAIT_MIXING)) != 0 ||
        strcmp(plan->method->name, "synchronous") == 0)
        return status;
    (void)snprintf(reason, sizeof reason, "%s", status_message());
    return fail(status, "%s; name the algorithm as in %s:%s=one-shot", reason, plan->method->name, act->by);
}
