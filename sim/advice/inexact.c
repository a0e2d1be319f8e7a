/* inexact.c - simulates the ways that change what is learnt: exact candidates in a wire format, and training methods. */
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>

#include "algos/plan/bucket.h"
#include "sim/advice/budgets.h"
#include "sim/advice/estimate.h"
#include "sim/advice/stages.h"
#include "sim/platform/nccl_mpi.h"

constexpr int MEBIBYTE = 1 << 20;

struct method_choice {
    const char *spec; /* with `has_inner`, the text that precedes the option inner= */
    bool has_inner;   /* it runs an allreduce; else it is gossip */
    bool bf16;        /* it repeats the previous method with bf16 */
    /* If the algorithm is costly, so many steps are simulated: one period, and the 2 steps that do not count. 0 asks
     * for the steady state. */
    int costly_steps;
};

static const struct method_choice methods[] = {
    {.spec = "diloco:period=50,", .has_inner = true, .costly_steps = 52},
    {.spec = "gossip"},
    {.spec = "gossip", .bf16 = true},
    {.spec = "local:period=8,", .has_inner = true, .costly_steps = 10},
    {.spec = "double-buffered:", .has_inner = true},
    {.spec = "double-buffered:", .has_inner = true, .bf16 = true},
};

/* Simulate a candidate and append it, unless the simulator refuses it. */
static enum status add_simulated(const struct advice_request *request, struct candidate *candidate,
                                 struct advice *advice, double *events_left)
{
    TRY(candidate_simulate(request, candidate, events_left));
    return candidate->simulated ? candidates_append(&advice->inexact, candidate) : STATUS_OK;
}

static enum status note_too_long(const struct candidate *candidate, struct advice *advice)
{
    text_addf(&advice->untried, "too long to simulate here: %s --wire=%s; use chorale sim train\n", candidate->spec,
              candidate->wire);
    return text_check(&advice->untried);
}

static double methods_budget(const struct advice_request *request)
{
    return has_many_workers(request) ? EVENTS_METHODS : EVENTS_METHODS_FEW;
}

/* A row with bf16 needs about as many events as its counterpart in f32. */
static bool bf16_is_costly(const struct advice_request *request, const struct candidate *counterpart)
{
    const double events_most = has_many_workers(request) ? EVENTS_BF16_MANY : EVENTS_BF16;
    return candidate_events(counterpart) > events_most;
}

/* ---- exact candidates that send bf16 ---- */

/* PyTorch's MPI backend has no 16-bit floats. */
static bool can_send_bf16(const struct candidate *row)
{
    return !candidate_has_spec(row, "mpi");
}

/* Return the unsimulated counterpart of an exact row. */
static struct candidate with_bf16(const struct advice_request *request, const struct candidate *row)
{
    const bool has_hook = request->gpu || candidate_uses_library(row);
    struct candidate made = *row;
    made.simulated = false;
    made.wire = "bf16";
    made.ddp = row->ddp && has_hook;
    return made;
}

/* DDP's hook is the easiest change, and its best bucket may be another one than the winner's. */
static enum status add_ddp_hooks(const struct advice_request *request, struct advice *advice)
{
    for (size_t i = 1; i < advice->exact.count; i++) {
        const struct candidate *row = &advice->exact.row[i];
        const bool is_free = candidate_events(row) <= EVENTS_FREE;
        const bool is_today = candidate_is_like(row, &advice->today) && row->bucket == advice->today.bucket;
        if (!row->ddp || !can_send_bf16(row) || !(is_free || (is_today && !bf16_is_costly(request, row))))
            continue;
        struct candidate hook = with_bf16(request, row);
        double events_left = EVENTS_COSTLY;
        TRY(add_simulated(request, &hook, advice, &events_left));
    }
    return STATUS_OK;
}

/* The winner needs about as many events with bf16 as without. It gets them on top of a budget like the methods'. */
static enum status add_winner_with_bf16(const struct advice_request *request, struct advice *advice)
{
    const struct candidate *best = advice_winner(advice);
    const bool near_ideal = best->result.efficiency >= ADVICE_NEAR_IDEAL;
    if (!can_send_bf16(best) || (near_ideal && bf16_is_costly(request, best)))
        return STATUS_OK;
    struct candidate made = with_bf16(request, best);
    double events_left = methods_budget(request) + candidate_events(best);
    TRY(add_simulated(request, &made, advice, &events_left));
    const bool ran_out = !made.simulated && events_left <= 0;
    return ran_out ? note_too_long(&made, advice) : STATUS_OK;
}

/* Only chorale's own code has formats with pages, and they encode only between nodes. */
static enum status add_paged(const struct advice_request *request, struct advice *advice)
{
    const bool is_sharded = request->train.profile->shards > 0;
    const bool near_ideal = advice_winner(advice)->result.efficiency >= ADVICE_NEAR_IDEAL;
    struct advice_request paged = *request;
    struct candidate best = {.simulated = false};
    paged.wire = ADVICE_PAGED_WIRE;
    if (is_sharded || near_ideal || !advice_rounds_between_nodes(&paged))
        return STATUS_OK;
    TRY(advice_improve(&paged, &best));
    return best.simulated ? candidates_append(&advice->inexact, &best) : STATUS_OK;
}

/* ---- training methods ---- */

static bool uses_backend(const struct advice_request *request)
{
    return request->script && request->from_gpu;
}

/* A method uses the script's backend, or else the ring, unless the schedule of the exact row `chosen` gains 1 %. */
static const struct candidate *prefer_default(const struct advice_request *request, const struct candidates *exact,
                                              const struct candidate *chosen)
{
    for (const struct candidate *row = chosen; row < exact->row + exact->count; row++) {
        const bool is_default = uses_backend(request) ? row->ddp : candidate_has_spec(row, "ring");
        if (is_default && row->steps == 0 && row->overlap != OVERLAP_FORWARD && advice_keeps_up(row, chosen))
            return row;
    }
    return chosen;
}

/* Return the best exact row that is not too costly for a method, which simulates several of its steps. Only a script's
 * backend runs a method on NCCL or MPI, so elsewhere a library is the last resort. */
static const struct candidate *choose_inner(const struct advice_request *request, const struct advice *advice,
                                            double events_most)
{
    const struct candidates *exact = &advice->exact;
    const struct candidate *best_usable = nullptr;
    for (size_t i = 0; i < exact->count; i++) {
        const struct candidate *row = &exact->row[i];
        if (row->named != nullptr || row->overlap == OVERLAP_FORWARD ||
            (candidate_uses_library(row) && !uses_backend(request)))
            continue;
        const bool affordable = row->steps == 0 || candidate_events(row) <= events_most;
        if (affordable)
            return prefer_default(request, exact, row);
        if (best_usable == nullptr)
            best_usable = row;
    }
    if (best_usable != nullptr)
        return best_usable;
    return advice_winner(advice)->named == nullptr ? advice_winner(advice) : &advice->today;
}

/* The backend makes its own allreduce of f32, without the best row's NCCL_ALGO. It sends bf16 around a ring. */
static const char *inner_spec(const struct advice_request *request, const struct method_choice *method,
                              const struct candidate *inner)
{
    if (!uses_backend(request) || !inner->ddp)
        return inner->spec;
    if (method->bf16)
        return "ring";
    return candidate_uses_library(inner) ? candidates_library(request) : inner->spec;
}

static void write_spec(const struct method_choice *method, const char *inner, const struct layout *layout,
                       char spec[static ADVICE_NAME])
{
    const bool inner_has_options = strchr(inner, ':') != nullptr;
    const bool workers_share_sites = layout->sites > 0 && layout->sites < layout->workers;
    if (method->has_inner && inner_has_options)
        (void)snprintf(spec, ADVICE_NAME, "%.32sinner=[%.100s]", method->spec, inner);
    else if (method->has_inner)
        (void)snprintf(spec, ADVICE_NAME, "%.32sinner=%.100s", method->spec, inner);
    else if (workers_share_sites)
        (void)snprintf(spec, ADVICE_NAME, "gossip:graph=[one-peer-exponential:over=sites]");
    else
        (void)snprintf(spec, ADVICE_NAME, "%s", method->spec);
}

/* Long segments save many events, and hardly change the time of a mixing. */
static void lengthen_segments(const struct advice_request *request, struct candidate *gossip)
{
    const size_t bytes = request->train.profile->parameters * sizeof(float);
    const size_t long_segment = bytes / MIXING_SEGMENTS / MEBIBYTE * MEBIBYTE;
    const size_t requested = candidate_request(request, gossip).network.segment;
    const bool splits_messages = requested > 0;
    if (!splits_messages || long_segment <= requested)
        return;
    const double events = EVENTS_PER_SEGMENT * request->train.workers * (double)bytes / (double)requested;
    if (has_many_workers(request) || events > EVENTS_ONE)
        gossip->segment = long_segment;
}

/* Return the unsimulated candidate of a method, with the schedule and the buckets of the exact row `inner`. */
static struct candidate method_candidate(const struct advice_request *request, const struct method_choice *method,
                                         const struct candidate *inner)
{
    const struct sim_request *network = &request->train.network;
    struct candidate made = {.wire = method->bf16 ? "bf16" : "f32",
                             .bucket = inner->bucket,
                             .overlap = request->script ? OVERLAP_NONE : inner->overlap,
                             .steps = inner->steps > 0 ? method->costly_steps : 0,
                             .segment = request->own_segment,
                             .backend = uses_backend(request) && (inner->ddp || !method->has_inner),
                             .method = true,
                             .derived = nccl_mpi_derives(network->platform)};
    write_spec(method, inner_spec(request, method, inner), network->layout, made.spec);
    const bool calls_library = made.backend && method->has_inner && !method->bf16 && candidate_uses_library(inner);
    if (calls_library) { /* It is one call for the whole model. */
        made.bucket = BUCKET_WHOLE;
        made.derived = false;
        return made;
    }
    /* These methods gain nothing from small buckets. A script has only one, but equal buckets are quick to simulate. */
    const size_t least_bucket = request->script ? ADVICE_DDP_BUCKET : BUCKET_CPU;
    if (inner->overlap != OVERLAP_NONE && inner->bucket < least_bucket)
        made.bucket = least_bucket;
    if (!method->has_inner)
        lengthen_segments(request, &made);
    return made;
}

static bool is_spent(double events_left)
{
    return events_left <= EVENTS_METHOD_LEAST;
}

/* A method that exceeds the budget gets a second try with a cheaper algorithm. */
static enum status add_method(const struct advice_request *request, const struct method_choice *method,
                              struct advice *advice, double *events_left)
{
    const struct candidate *inner = choose_inner(request, advice, EVENTS_INNER);
    struct candidate first_try = method_candidate(request, method, inner);
    const bool is_free = method->has_inner && candidate_events(inner) <= EVENTS_FREE;
    if (is_free || !is_spent(*events_left))
        TRY(add_simulated(request, &first_try, advice, events_left));
    const bool ran_out = !first_try.simulated && is_spent(*events_left);
    if (!ran_out)
        return STATUS_OK;

    const struct candidate *cheap = choose_inner(request, advice, EVENTS_INNER_CHEAP);
    if (method->has_inner && cheap != inner) {
        struct candidate second_try = method_candidate(request, method, cheap);
        TRY(add_simulated(request, &second_try, advice, events_left));
        if (second_try.simulated)
            return STATUS_OK;
    }
    return note_too_long(&first_try, advice);
}

static enum status add_methods(const struct advice_request *request, struct advice *advice)
{
    double events_left = methods_budget(request);
    const struct candidates *rows = &advice->inexact;
    bool previous_is_cheap = false;
    for (size_t k = 0; k < countof(methods); k++) {
        const size_t rows_before = rows->count;
        if (methods[k].bf16 && !previous_is_cheap)
            continue;
        TRY(add_method(request, &methods[k], advice, &events_left));
        previous_is_cheap = rows->count > rows_before && !bf16_is_costly(request, &rows->row[rows_before]);
    }
    return STATUS_OK;
}

enum status advice_inexact(const struct advice_request *request, struct advice *advice)
{
    if (request->train.workers <= 1)
        return STATUS_OK;
    TRY(add_ddp_hooks(request, advice));
    TRY(add_winner_with_bf16(request, advice));
    TRY(add_paged(request, advice));
    TRY(add_methods(request, advice));
    for (size_t i = 0; i < advice->inexact.count; i++) {
        struct candidate *row = &advice->inexact.row[i];
        row->extra_steps = advice_winner(advice)->result.step_s / row->result.step_s - 1;
        row->tie = advice_ties(advice, row);
    }
    candidates_sort_by_step(&advice->inexact);
    return STATUS_OK;
}
