/* cmd_verify.c - chorale verify: proves algorithms correct for each requested worker count. */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/interpreter/paging.h"
#include "algos/plugin.h"
#include "algos/verify/similar.h"
#include "algos/verify/verify_method.h"
#include "base/hash.h"
#include "base/jobs.h"
#include "cli/common/program.h"
#include "cli/common/progress.h"
#include "comm/machine/host.h"
#include "sim/verify_gathering.h"

static const char head[] =
    "usage: chorale verify [--allreduce=]NAMES -n COUNTS [--json]\n"
    "Proves, without running it, that an algorithm adds every worker's input exactly once. It also rules\n"
    "out deadlocks, races, and dividing a sum twice when averaging. It reports which of these hold:\n"
    "  bitwise identical  all workers get exactly the same result.\n"
    "  same order         all elements are summed in the same order.\n"
    "  whole inputs       no partial sum is sent.\n"
    "For a training method, verify proves each allreduce or gossip exchange correct, and checks the\n"
    "method's update rule by analysis and on a toy problem. It does not run chorale train, so it checks\n"
    "neither the handling of NaNs nor the bytes sent. These arguments start several proofs at once:\n"
    "  --allreduce=auto        every schedule chosen for vectors from 4 B to 1 GiB is proved.\n"
    "  --collective=broadcast  every root is proved, unless you name one, as in broadcast:root=2.\n"
    "An asynchronous method is tested on random timelines with stragglers, failures and joining workers.\n";

static const struct option options_table[] = {
    {.key = "allreduce",
     .repeats = true,
     .type = OPTION_SPEC,
     .default_text = "all",
     .help = "algorithms or training methods (see chorale list); methods = all training methods"},
    {.key = "collective",
     .repeats = true,
     .type = OPTION_SPEC,
     .help = "collectives to prove instead of --allreduce: broadcast, allgather, reduce-scatter or all"},
    {.key = "workers",
     .letter = 'n',
     .is_list = true,
     .type = OPTION_STRING,
     .default_text = "1..64",
     .help = "worker counts, such as 8, the list 2,3,5, the range 1..64, or 64..1024:x2, which doubles; --nodes also "
             "sets the count"},
    {.key = "nodes",
     .type = OPTION_STRING,
     .help = "node layout, e.g. 2x4 (2 nodes of 4 workers), 4+2, or 2x4/1x4 for two sites (default: one node, and "
             "several layouts of equal and unequal nodes)"},
    {.key = "quick",
     .type = OPTION_FLAG,
     .help = "prove only the schedules, and above 128 workers on a smaller layout of the same kind"},
    {.key = "json", .type = OPTION_FLAG, .help = "print JSON"},
    {.key = nullptr},
};

enum { REMEMBERED_MOST = 32, SAMPLED_SIZE_FACTOR = 8 };
enum { VERIFY_MOST = 16384, CHECKS = METHOD_CHECKS + GATHERING_CHECKS };

/* A broken algorithm usually fails for every worker count, so text output shows only the first failures. */
constexpr int PRINTED_FAILURES = 5;
constexpr int REASON_BYTES = 512;
constexpr int EXCEPTION_BYTES = 80;

/* The result for one algorithm and worker count. It is copied between processes, so it must not hold pointers. */
struct row {
    bool ok, refused;
    bool cut_short; /* The proof ran out of memory or was killed, so the algorithm may still be correct. */
    bool equal_bits, same_order, whole_inputs;
    bool exact;                /* the proof tracked each worker's input exactly, not by a randomized checksum */
    uint32_t chunks, followed; /* total chunks and verified chunks; large schedules are only sampled */
    char reason[REASON_BYTES];
    bool checked;                            /* The spec is a training method, and none of its checks has failed. */
    bool gathers;                            /* the method has a gathering */
    uint64_t sampled_turns;                  /* the turns that were proved of a graph that never repeats; otherwise 0 */
    char exception[CHECKS][EXCEPTION_BYTES]; /* why each check was skipped; "" if it has passed */
    bool only_schedules;                     /* A method's own checks are left out, and sizes are sampled. */
    uint64_t proved[REMEMBERED_MOST];        /* hashes of schedules; most are the same on all layouts */
    size_t proved_count;
};

/* The state of all proofs. There is one proof for each combination of algorithm and worker count. */
struct proofs {
    struct spec *specs;
    size_t spec_count;
    int *counts;
    size_t count;
    const struct option_values *options;

    size_t proved, refused, broken, cut_short;
    json_t *rows; /* NULL without --json */
    struct text name, first_refusal;
    struct totals {
        size_t proved, failed;
        bool equal_bits, same_order, whole_inputs;
        bool gathers;
        size_t checked, passed[CHECKS];
        uint64_t sampled_turns;
        char exception[CHECKS][EXCEPTION_BYTES]; /* the first one of each check */
    } current;                                   /* totals of the algorithm being printed */
};

/* ---- proving, in a process of its own ---- */

/* True if the row has seen this allreduce before. It is remembered, unless it is large. */
static bool was_proved(const struct shape *shape, struct row *row)
{
    const uint32_t facts[] = {(uint32_t)shape->root, shape->chunks, shape->scratch, shape->rounds,
                              shape->split,          shape->lanes,  shape->traits};
    uint64_t hash = hash_bytes(HASH_START, facts, sizeof facts);
    if (shape->workers > VERIFY_QUICK_WORKERS || (shape->traits & TRAIT_MIXING) != 0)
        return false;
    for (int rank = 0; rank < shape->workers; rank++)
        if (verify_hash_ops(shape, rank, &hash) < 0)
            return false; /* The proof reports it. */
    for (size_t i = 0; i < row->proved_count; i++)
        if (row->proved[i] == hash)
            return true;
    if (row->proved_count < REMEMBERED_MOST)
        row->proved[row->proved_count++] = hash;
    return false;
}

static enum status verify_new(const struct shape *shape, struct row *row, struct verify_result *result)
{
    TRY(verify_shape(shape, result));
    if (result->ok && row->followed == row->chunks) { /* report the first partly verified schedule, if any */
        row->chunks = shape->chunks;
        row->followed = result->chunks;
    }
    row->exact &= result->exact;
    row->equal_bits &= result->equal_bits;
    row->same_order &= result->same_order;
    row->whole_inputs &= result->whole_inputs;
    return STATUS_OK;
}

/* `layout` is NULL for gossip. It decides which messages are pages, so each layout needs that proof again. */
static enum status verify_one(const struct shape *shape, const struct layout *layout, struct row *row)
{
    struct verify_result result = {.ok = true, .equal_bits = (shape->traits & TRAIT_EQUAL_BITS) != 0};
    if (!was_proved(shape, row))
        TRY(verify_new(shape, row, &result));
    if (layout != nullptr)
        TRY(verify_pages(shape, layout, &result));
    row->ok = result.ok;
    if (!result.ok)
        (void)snprintf(row->reason, sizeof row->reason, "%s", result.reason);
    return STATUS_OK;
}

static enum status verify_turn_in_pages(const struct mixing *mixing, uint64_t turn, const struct layout *layout,
                                        struct row *row)
{
    struct verify_result result = {.ok = row->ok};
    TRY(verify_links(mixing, turn, layout, &result));
    if (row->ok && !result.ok)
        (void)snprintf(row->reason, sizeof row->reason, "%s", result.reason);
    row->ok = result.ok;
    return STATUS_OK;
}

static enum status verify_graph(const struct mixing *mixing, const struct layout *layout, struct row *row)
{
    const uint64_t turns = graph_turns(mixing_period(mixing));
    if (mixing_period(mixing) == 0)
        row->sampled_turns = turns;
    for (uint64_t turn = 0; turn < turns && row->ok; turn++) {
        struct shape *shape = nullptr;
        TRY(mixing_schedule(mixing, turn, &shape));
        const enum status status = verify_one(shape, nullptr, row);
        shape_destroy(shape);
        TRY(status);
        TRY(verify_turn_in_pages(mixing, turn, layout, row));
    }
    return STATUS_OK;
}

/* State for verifying an algorithm, such as `auto`, that chooses its schedule by vector size. */
struct sizes {
    const struct spec *spec;
    const struct layout *layout;
    struct row *row;
    struct text decisions; /* descriptions of the schedules proved so far */
};

/* Verify the schedule chosen for `count` elements, unless already verified. Describe the schedule in *words. */
static enum status verify_size(struct sizes *sizes, size_t count, struct text *words)
{
    struct shape *shape = nullptr;
    enum status status = STATUS_OK;
    const bool first = sizes->decisions.length == 0;
    TRY(spec_shape(sizes->spec, sizes->layout, 0, count, &shape));
    text_add(words, "\n"); /* the newlines make strstr() match whole descriptions only */
    (void)shape_describe(shape, words);
    text_add(words, "\n");
    if (strstr(text_string(&sizes->decisions), text_string(words)) == nullptr) {
        text_add(&sizes->decisions, text_string(words));
        sizes->row->same_order &= first; /* different schedules can sum in different orders */
        status = verify_one(shape, sizes->layout, sizes->row);
    }
    shape_destroy(shape);
    TRY(text_check(words));
    return status < 0 ? status : text_check(&sizes->decisions);
}

/* If sizes `low` and `high` use different schedules, a size between them could use a third. Bisect to find it. */
static enum status verify_between(struct sizes *sizes, size_t low, size_t high, const struct text *at_low,
                                  const struct text *at_high)
{
    const size_t middle = low + (high - low) / 2;
    struct text words = {};
    if (!sizes->row->ok || middle == low || strcmp(text_string(at_low), text_string(at_high)) == 0)
        return STATUS_OK;
    enum status status = verify_size(sizes, middle, &words);
    if (status >= 0)
        status = verify_between(sizes, low, middle, at_low, &words);
    if (status >= 0)
        status = verify_between(sizes, middle, high, &words, at_high);
    text_release(&words);
    return status;
}

/* A wire format with pages makes `auto` choose another schedule between nodes. */
static enum status verify_choice_for_pages(const struct spec *spec, const struct layout *layout, struct row *row)
{
    const struct shape_request request = {.layout = layout, .count = PAGING_COUNT_LEAST, .rounds_between_nodes = true};
    struct shape *shape = nullptr;
    if (layout->nodes == 1)
        return STATUS_OK;
    TRY(spec_shape_for(spec, &request, &shape));
    const enum status status = verify_one(shape, layout, row);
    shape_destroy(shape);
    return status;
}

static enum status verify_sizes(const struct spec *spec, const struct layout *layout, struct row *row)
{
    struct sizes sizes = {.spec = spec, .layout = layout, .row = row};
    struct text words[2] = {{0}, {0}}; /* descriptions for the current and the previous size */
    enum status status = STATUS_OK;
    const size_t factor = row->only_schedules ? SAMPLED_SIZE_FACTOR : 2;
    for (size_t count = 1, k = 0; count <= (size_t)1 << 28 && row->ok && status >= 0; count *= factor, k = 1 - k) {
        text_clear(&words[k]);
        status = verify_size(&sizes, count, &words[k]);
        if (status >= 0 && count > 1 && !row->only_schedules)
            status = verify_between(&sizes, count / 2, count, &words[1 - k], &words[k]);
    }
    if (status >= 0 && row->ok)
        status = verify_choice_for_pages(spec, layout, row);
    text_release(&words[0]);
    text_release(&words[1]);
    text_release(&sizes.decisions);
    return status;
}

static enum status verify_schedule(const struct spec *spec, const struct layout *layout, struct row *row)
{
    struct shape *shape = nullptr;
    if (row->only_schedules && spec->kind == SPEC_SCHEDULE && !spec_is_exact(spec))
        return STATUS_OK; /* The control `none` does not claim to compute the sum. */
    if (spec_is_size_dependent(spec))
        return verify_sizes(spec, layout, row);
    TRY(spec_shape(spec, layout, 0, 0, &shape));
    const enum status status = verify_one(shape, layout, row);
    shape_destroy(shape);
    return status;
}

static enum status verify_roots(const struct spec *spec, const struct layout *layout, struct row *row)
{
    enum status status = STATUS_OK;
    struct spec rooted;
    TRY(spec_copy(spec, &rooted));
    for (int root = 0; root < layout->workers && row->ok; root++) {
        char number[16];
        (void)snprintf(number, sizeof number, "%d", root);
        TRY_TO(done, option_set(&rooted.options, "root", number));
        TRY_TO(done, verify_schedule(&rooted, layout, row));
        if (!row->ok)
            status = fail(STATUS_FORMAT, "root %d: %s", root, row->reason);
    }
done:
    spec_release(&rooted);
    return status;
}

static enum status verify_plan(const struct method_plan *plan, struct row *row)
{
    const char *exceptions[CHECKS] = {};
    for (const struct carrier *carrier = plan->carrier; carrier < plan->carrier + plan->carriers; carrier++) {
        if (carrier->used)
            TRY(carrier->mixing != nullptr ? verify_graph(carrier->mixing, &plan->layout, row)
                                           : verify_schedule(&carrier->allreduce, &plan->layout, row));
        if (!row->ok)
            return STATUS_OK;
    }
    const bool is_bundled = plugin_find(plan->method->name) == nullptr; /* The test suite has checked it. */
    if (row->only_schedules && is_bundled)
        return STATUS_OK;
    TRY(verify_method(plan, exceptions));
    row->gathers = plan->gathering != nullptr;
    if (row->gathers)
        TRY(verify_gathering(plan, exceptions + METHOD_CHECKS));
    row->checked = true;
    for (int i = 0; i < CHECKS; i++)
        if (exceptions[i] != nullptr)
            (void)snprintf(row->exception[i], EXCEPTION_BYTES, "%s", exceptions[i]);
    return STATUS_OK;
}

static enum status verify_spec(const struct spec *spec, const struct layout *layout, struct row *row)
{
    struct method_plan *plan;
    if (spec->kind == SPEC_SCHEDULE && spec->algorithm->goal == GOAL_BROADCAST && !option_given(&spec->options, "root"))
        return verify_roots(spec, layout, row);
    if (spec->kind != SPEC_METHOD)
        return verify_schedule(spec, layout, row);
    TRY(plan_create(spec, layout, 0, &plan));
    const enum status status = verify_plan(plan, row);
    plan_destroy(plan);
    return status;
}

/* Prove the schedules on this layout, or on a smaller one of its kind. A fault names that layout. */
static enum status verify_similar(const struct spec *spec, const struct layout *layout, struct row *row)
{
    struct layout similar = {};
    struct text reason = {};
    TRY(verify_similar_layout(layout, &similar));
    row->only_schedules = true;
    enum status status = verify_spec(spec, &similar, row);
    if (status == STATUS_FORMAT || (status >= 0 && !row->ok)) {
        text_add(&reason, "with --nodes=");
        layout_describe_sites(&similar, &reason);
        status = fail(STATUS_FORMAT, "%s: %s", text_string(&reason), status < 0 ? status_message() : row->reason);
    }
    text_release(&reason);
    layout_release(&similar);
    return status;
}

static int largest_divisor(int workers)
{
    int divisor = workers / 2;
    while (divisor > 1 && workers % divisor != 0)
        divisor--;
    return divisor;
}

/* The nodes are single workers, few and equal, many with a smaller last one, and two unequal ones. An algorithm may
 * refuse some of them. */
static enum status verify_on_nodes(const struct spec *spec, int workers, struct row *row)
{
    const int per_node[] = {1, largest_divisor(workers), workers % 3 != 0 ? 3 : 4, workers / 2 + 1};
    for (size_t i = 0; i < countof(per_node); i++) {
        struct layout layout = {};
        const bool repeats = i > 0 && per_node[i] == per_node[i - 1];
        if (repeats || per_node[i] >= workers || per_node[i] < 1)
            continue;
        TRY(layout_groups(workers, per_node[i], &layout));
        const enum status status = verify_similar(spec, &layout, row);
        layout_release(&layout);
        if (status < 0 && status != STATUS_REFUSED && status != STATUS_USAGE)
            return status;
    }
    return STATUS_OK;
}

static enum status verify_layout(const struct option_values *options, const struct spec *spec,
                                 const struct layout *layout, struct row *row)
{
    enum status status = option_flag(options, "quick") ? verify_similar(spec, layout, row) : STATUS_REFUSED;
    if (status == STATUS_REFUSED || status == STATUS_USAGE)
        status = verify_spec(spec, layout, row);
    if (status >= 0 && row->ok && !option_given(options, "nodes"))
        status = verify_on_nodes(spec, layout->workers, row);
    return status;
}

static void prove(void *context, size_t job, void *result)
{
    const struct proofs *proofs = context;
    const struct spec *spec = &proofs->specs[job / proofs->count];
    struct row *row = result;
    row->ok = row->equal_bits = row->same_order = row->whole_inputs = row->exact = true;
    struct layout layout = {};
    enum status status = program_layout(proofs->options, nullptr, proofs->counts[job % proofs->count], &layout);
    if (status >= 0)
        status = verify_layout(proofs->options, spec, &layout, row);
    if (status < 0) {
        row->ok = false;
        row->cut_short = status == STATUS_NO_MEMORY;
        row->refused = status == STATUS_REFUSED || (status == STATUS_USAGE && spec->kind == SPEC_METHOD);
        (void)snprintf(row->reason, sizeof row->reason, "%s", status_message());
    }
    layout_release(&layout);
}

/* ---- output ---- */

static json_t *known(bool is_known, bool value)
{
    return is_known ? json_boolean(value) : json_null();
}

struct check {
    const char *name, *claim;
    bool on_toy, applies;
};

/* The tests of a gathering replace the method's own tests on the toy. */
static struct check check_at(int i, bool gathers)
{
    if (i >= METHOD_CHECKS) {
        const struct gathering_check *check = &gathering_checks[i - METHOD_CHECKS];
        return (struct check){check->name, check->claim, true, gathers};
    }
    const bool on_toy = method_checks[i].test != nullptr;
    return (struct check){method_checks[i].name, method_checks[i].claim, on_toy, !on_toy || !gathers};
}

static json_t *checks_json(const struct row *row)
{
    json_t *list = json_array();
    for (int i = 0; i < CHECKS; i++) {
        const bool passed = row->exception[i][0] == '\0';
        const struct check check = check_at(i, row->gathers);
        if (!check.applies)
            continue;
        json_array_append_new(list, json_pack("{s:s, s:s, s:s, s:s?}", "name", check.name, "on",
                                              check.on_toy ? "toy" : "acts", "result", passed ? "passed" : "skipped",
                                              "reason", passed ? nullptr : row->exception[i]));
    }
    return list;
}

static enum status add_json(const struct proofs *proofs, const char *name, int workers, const struct row *row)
{
    const char *reason = row->reason[0] != '\0' ? row->reason : nullptr;
    const char *kind = option_given(proofs->options, "collective") ? "collective" : "allreduce";
    json_t *object = json_pack(
        "{s:s, s:i, s:b, s:b, s:s?, s:o, s:o, s:o, s:o, s:I, s:I}", kind, name, "workers", workers, "ok", (int)row->ok,
        "refused", (int)row->refused, "reason", reason, "equal_bits", known(row->ok, row->equal_bits), "same_order",
        known(row->ok, row->same_order), "whole_inputs", known(row->ok, row->whole_inputs), "exact",
        known(row->ok, row->exact), "chunks", (json_int_t)row->chunks, "chunks_followed", (json_int_t)row->followed);
    if (row->checked)
        json_object_set_new(object, "checks", checks_json(row));
    if (row->cut_short)
        json_object_set_new(object, "not_checked", json_true());
    if (row->sampled_turns > 0)
        json_object_set_new(object, "sampled_turns", json_integer((json_int_t)row->sampled_turns));
    if (json_array_append_new(proofs->rows, object) != 0)
        return fail(STATUS_NO_MEMORY, "verify: no memory for the JSON output");
    return STATUS_OK;
}

static void count_checks(struct totals *totals, const struct row *row)
{
    totals->checked++;
    totals->gathers = row->gathers;
    if (row->sampled_turns > 0)
        totals->sampled_turns = row->sampled_turns;
    for (int i = 0; i < CHECKS; i++) {
        totals->passed[i] += row->exception[i][0] == '\0';
        if (totals->exception[i][0] == '\0')
            memcpy(totals->exception[i], row->exception[i], EXCEPTION_BYTES);
    }
}

static void print_checks(const struct totals *totals)
{
    printf("  %-10s %4zu proved           no deadlock, race or wrong sum in any exchange\n", "schedules",
           totals->checked);
    if (totals->gathers)
        printf("%35s(exchanges among all workers; -n 1..N covers the smaller ones)\n", "");
    if (totals->sampled_turns > 0)
        printf("%35s(only the first %llu exchanges: the graph never repeats)\n", "",
               (unsigned long long)totals->sampled_turns);
    for (int i = 0; i < CHECKS; i++) {
        const struct check check = check_at(i, totals->gathers);
        const size_t passed = totals->passed[i];
        if (!check.applies)
            continue;
        if (passed > 0)
            printf("  %-10s %4zu %-16s %s\n", check.name, passed, check.on_toy ? "toy problem" : "static check",
                   check.claim);
        if (passed < totals->checked)
            printf("  %-10s %4zu %-16s %s\n", passed > 0 ? "" : check.name, totals->checked - passed, "skipped",
                   totals->exception[i]);
    }
}

static void end_spec(const struct proofs *proofs, const char *name)
{
    const bool method = proofs->current.checked > 0;
    if (proofs->current.failed > PRINTED_FAILURES)
        printf("%s: and %zu more (--json has them all)\n", name, proofs->current.failed - PRINTED_FAILURES);
    printf("%-32s %zu of %zu worker counts %s", name, proofs->current.proved, proofs->count,
           method ? "passed" : "proved");
    if (proofs->current.proved > 0 && !method)
        printf("%s%s%s", proofs->current.equal_bits ? ", bitwise identical" : "",
               proofs->current.same_order ? ", same order" : "", proofs->current.whole_inputs ? ", whole inputs" : "");
    printf("\n");
    if (method)
        print_checks(&proofs->current);
    (void)fflush(stdout); /* show this line before the next slow proof; finish() checks for write errors */
}

static enum status add_row(struct proofs *proofs, const char *name, int workers, const struct row *row)
{
    proofs->proved += row->ok;
    proofs->refused += row->refused;
    proofs->cut_short += row->cut_short;
    proofs->broken += !row->ok && !row->refused && !row->cut_short;
    if (row->refused && proofs->first_refusal.length == 0)
        text_add(&proofs->first_refusal, row->reason);
    if (proofs->rows != nullptr)
        return add_json(proofs, name, workers, row);
    proofs->current.proved += row->ok;
    if (row->checked)
        count_checks(&proofs->current, row);
    if (row->ok) {
        proofs->current.equal_bits &= row->equal_bits;
        proofs->current.same_order &= row->same_order;
        proofs->current.whole_inputs &= row->whole_inputs;
        if (row->followed < row->chunks)
            printf("%s -n %d: proved for a random sample of %u of its %u chunks\n", name, workers,
                   (unsigned)row->followed, (unsigned)row->chunks);
    } else if (proofs->current.failed++ < PRINTED_FAILURES) {
        printf("%s -n %d: %s: %s\n", name, workers,
               row->refused     ? "rejected"
               : row->cut_short ? "not checked"
                                : "BROKEN",
               row->reason);
    }
    return STATUS_OK;
}

static void name_progress(const struct proofs *proofs, size_t job)
{
    struct text name = {};
    if (job == proofs->spec_count * proofs->count)
        return;
    spec_canonical(&proofs->specs[job / proofs->count], &name);
    progress_rename("verify: case %zu of %zu, %s -n %d", job + 1, proofs->spec_count * proofs->count,
                    text_string(&name), proofs->counts[job % proofs->count]);
    text_release(&name);
}

static enum status report(void *context, size_t job, const void *result, const char *death)
{
    struct proofs *proofs = context;
    text_clear(&proofs->name);
    spec_canonical(&proofs->specs[job / proofs->count], &proofs->name);
    TRY(text_check(&proofs->name));
    const char *name = text_string(&proofs->name);
    const int workers = proofs->counts[job % proofs->count];
    struct row row = {.ok = false};
    if (death == nullptr)
        row = *(const struct row *)result;
    else
        (void)snprintf(row.reason, sizeof row.reason, "the verifier process died: %s", death);
    row.cut_short = row.cut_short || (death != nullptr && jobs_cut_short(death));
    name_progress(proofs, job + 1);
    if (job % proofs->count == 0)
        proofs->current = (struct totals){.equal_bits = true, .same_order = true, .whole_inputs = true};
    TRY(add_row(proofs, name, workers, &row));
    if (proofs->rows == nullptr && (job + 1) % proofs->count == 0)
        end_spec(proofs, name);
    return STATUS_OK;
}

static enum status finish(const struct proofs *proofs)
{
    if (proofs->rows != nullptr) {
        TRY(program_print_json(json_pack("{s:O}", "results", proofs->rows)));
    } else {
        printf("%zu proved, %zu rejected, %zu broken", proofs->proved, proofs->refused, proofs->broken);
        if (proofs->cut_short > 0)
            printf(", %zu not checked", proofs->cut_short);
        printf("\n");
        TRY(program_flush());
    }
    if (proofs->broken > 0)
        return fail(STATUS_FORMAT, "verify: %zu case%s broken", proofs->broken, proofs->broken > 1 ? "s are" : " is");
    if (proofs->cut_short > 0)
        return fail(STATUS_INTERRUPTED,
                    "verify: %zu case%s not checked: the proof was cut short: allow more time and memory, or use a "
                    "smaller -n",
                    proofs->cut_short, proofs->cut_short > 1 ? "s were" : " was");
    if (proofs->proved == 0) /* every worker count was refused */
        return fail(STATUS_REFUSED, "%s", text_string(&proofs->first_refusal));
    return STATUS_OK;
}

/* ---- the command ---- */

static enum status verify_all(struct proofs *proofs)
{
    const struct jobs jobs = {.count = proofs->spec_count * proofs->count,
                              .processes = host_cores(),
                              .result_bytes = sizeof(struct row),
                              .context = proofs,
                              .run = prove,
                              .done = report};
    for (size_t i = 0; i < proofs->count; i++) { /* first check that --nodes fits every worker count */
        struct layout layout = {};
        const enum status status = program_layout(proofs->options, nullptr, proofs->counts[i], &layout);
        layout_release(&layout);
        TRY(status);
    }
    progress_begin(PROGRESS_FORKED, "verify");
    name_progress(proofs, 0);
    const enum status status = jobs_run(&jobs);
    progress_end();
    return status < 0 ? status : finish(proofs);
}

static enum status read_specs(const struct option_values *options, struct spec **specs, size_t *count)
{
    if (!option_given(options, "collective"))
        return program_specs(option_text(options, "allreduce"), specs, count);
    if (option_given(options, "allreduce"))
        return fail(STATUS_USAGE, "--collective: it replaces --allreduce: remove one of them");
    return spec_list_parse_collectives(option_text(options, "collective"), specs, count);
}

static enum status verify(const struct option_values *options)
{
    enum status status = STATUS_OK;
    struct proofs proofs = {.options = options};
    if (option_flag(options, "json"))
        proofs.rows = json_array();
    TRY_TO(done, read_specs(options, &proofs.specs, &proofs.spec_count));
    TRY_TO(done, program_counts(option_text(options, "workers"), VERIFY_MOST, &proofs.counts, &proofs.count));
    status = verify_all(&proofs);
done:
    text_release(&proofs.name);
    text_release(&proofs.first_refusal);
    json_decref(proofs.rows);
    free(proofs.counts);
    spec_list_release(proofs.specs, proofs.spec_count);
    return status;
}

int cmd_verify(int argc, char **argv)
{
    return program_main(head, OPTION_TABLES(options_table), argc, argv, verify);
}
