/* search.c - simulates the promising exact candidates and DDP's defaults, within the limits of budgets.h.
 *
 * The search goes through the candidates twice, in the order of their estimates. The first pass gives each chosen
 * algorithm its best bucket size. The second pass spends the rest of the work on their other bucket sizes. */
#include <math.h>
#include <stdio.h>
#include <stdlib.h>

#include "algos/plan/bucket.h"
#include "sim/advice/budgets.h"
#include "sim/advice/estimate.h"
#include "sim/advice/stages.h"
#include "sim/platform/nccl_mpi.h"
#include "sim/work.h"

constexpr double CLEAR_LEAD = 0.95; /* An estimate below this multiple of the best step time is clearly ahead. */

enum pass { PASS_ALGORITHMS, PASS_BUCKETS };

struct search {
    const struct advice_request *request;
    bool quick;
    struct candidates listed;       /* all exact candidates, the best estimate first */
    struct candidates *simulated;   /* the advice's exact rows */
    const struct candidate *missed; /* the first of `listed` that was promising, but got no row; or NULL */
    double events_left;
    double others_events_left; /* of EVENTS_OTHERS */
    double named_events_left;  /* of EVENTS_NAMED */
    int others_tried;          /* algorithms that are no baselines */
};

static size_t count_rows(const struct candidates *list, const struct candidate *like)
{
    size_t count = 0;
    for (size_t i = 0; i < list->count; i++)
        if (candidate_is_like(&list->row[i], like))
            count++;
    return count;
}

/* Return NULL for an empty list. */
static const struct candidate *fastest_row(const struct candidates *list)
{
    const struct candidate *fastest = nullptr;
    for (const struct candidate *row = list->row; row < list->row + list->count; row++)
        if (fastest == nullptr || row->result.step_s < fastest->result.step_s)
            fastest = row;
    return fastest;
}

static double best_step_s(const struct candidates *list)
{
    return list->count > 0 ? fastest_row(list)->result.step_s : (double)INFINITY;
}

/* ---- one candidate ---- */

static double buckets_per_step(const struct advice_request *request, const struct candidate *candidate)
{
    const double bytes = (double)(request->train.profile->parameters * sizeof(float));
    return candidate->bucket != BUCKET_WHOLE ? bytes / (double)candidate->bucket : 1;
}

/* Calls that run as a library's all start alike, so each size is simulated only once. */
static bool repeats_exchanges(const struct advice_request *request, const struct candidate *candidate)
{
    return candidate_request(request, candidate).as_library && request->train.profile->layers == 0;
}

static double expected_events(const struct advice_request *request, const struct candidate *candidate)
{
    const double distinct = repeats_exchanges(request, candidate) ? EVEN_EXCHANGES : DISTINCT_EXCHANGES;
    const double of_one = candidate->segments * EVENTS_PER_SEGMENT;
    const double of_all = of_one * fmin(buckets_per_step(request, candidate), distinct);
    const bool is_even = request->train.profile->layers == 0;
    return is_even ? fmin(of_all, SIM_APART_EVENTS_MOST + EVEN_SIZES * of_one) : of_all;
}

/* Return the events of the steady state if no exchange reuses the times of another, or 0 if all steps reuse those of
 * the first. */
static double worst_case_events(const struct advice_request *request, const struct candidate *candidate)
{
    if (candidate_request(request, candidate).as_library)
        return 0;
    return STEADY_STEPS * candidate->segments * EVENTS_PER_SEGMENT * buckets_per_step(request, candidate);
}

/* A wrong schedule is withdrawn with all its bucket sizes. */
static enum status prove(struct search *search, const struct candidate *candidate, bool *is_right)
{
    TRY(candidate_prove(search->request, candidate, is_right));
    for (struct candidate *row = search->listed.row; row < search->listed.row + search->listed.count; row++) {
        if (candidate_has_spec(row, candidate->spec))
            row->proof = *is_right ? PROOF_RIGHT : PROOF_WRONG;
    }
    return STATUS_OK;
}

/* Quick advice proves only the rows that it could choose. */
static enum status add_if_right(struct search *search, const struct candidate *row)
{
    const struct candidate *fastest = fastest_row(search->simulated);
    const bool could_be_chosen = !search->quick || fastest == nullptr || advice_keeps_up(row, fastest);
    bool is_right = true;
    if (could_be_chosen && row->proof == PROOF_OPEN)
        TRY(prove(search, row, &is_right));
    return is_right ? candidates_append(search->simulated, row) : STATUS_OK;
}

/* Simulate a candidate and append it, unless the simulator refuses it. If the steady state could be too much work, the
 * first step comes first, and may stand for it. */
static enum status add_simulated(struct search *search, const struct candidate *candidate, double *events_left)
{
    const struct advice_request *request = search->request;
    const double events_most = fmax(fmin(*events_left, EVENTS_ONE), EVENTS_COSTLY);
    struct candidate first_step = *candidate;
    struct candidate steady = *candidate;
    const bool steps_are_alike = !search->quick && candidate->overlap != OVERLAP_FORWARD;
    if (steps_are_alike && worst_case_events(request, candidate) > events_most) {
        first_step.steps = 1;
        TRY(candidate_simulate(request, &first_step, events_left));
        if (!first_step.simulated)
            return STATUS_OK;
        const bool steady_is_too_costly = STEADY_STEPS * candidate_events(&first_step) > events_most;
        if (has_many_workers(request) || steady_is_too_costly)
            return add_if_right(search, &first_step);
    }
    TRY(candidate_simulate(request, &steady, events_left));
    if (steady.simulated)
        return add_if_right(search, &steady);
    if (first_step.simulated)
        return add_if_right(search, &first_step);
    return STATUS_OK;
}

/* ---- the two passes ---- */

static bool belongs_to_pass(const struct search *search, const struct candidate *candidate, enum pass pass)
{
    const size_t rows = count_rows(search->simulated, candidate);
    if (pass == PASS_ALGORITHMS) {
        const bool is_chosen = candidate->baseline || search->others_tried < OTHER_ALGORITHMS;
        return rows == 0 && is_chosen;
    }
    const bool takes_more_buckets = rows < BUCKET_SIZES_MOST || candidate->segments <= FEW_SEGMENTS;
    return rows > 0 && takes_more_buckets;
}

/* A named algorithm is simulated with its best estimate, and with the bucket size for which schedules are invented. */
static bool is_owed(const struct candidate *candidate, enum pass pass)
{
    return candidate->named != nullptr && candidate->baseline &&
           (pass == PASS_ALGORITHMS || candidate->bucket == ADVICE_DDP_BUCKET);
}

/* Estimates are compared with each other, because those of a method are no step times. */
static bool is_quickly_promising(const struct search *search, const struct candidate *candidate, enum pass pass)
{
    const struct candidate *fastest = fastest_row(search->simulated);
    if (fastest == nullptr || expected_events(search->request, candidate) <= EVENTS_FREE_QUICK)
        return true;
    if (pass == PASS_BUCKETS && !candidate_is_like(candidate, fastest))
        return false;
    const bool gains_little = fastest->result.step_s < search->request->clear_gain * fastest->result.compute_s;
    const bool is_costly = worst_case_events(search->request, candidate) > EVENTS_COSTLY;
    const bool has_slack = (candidate->baseline || pass == PASS_BUCKETS) && !(gains_little && is_costly);
    return candidate->estimate_s <= (has_slack ? HOPELESS : HOPELESS_QUICK) * fastest->estimate_s;
}

/* The more events a candidate needs, the better its estimate must be. */
static bool is_promising(const struct search *search, const struct candidate *candidate, enum pass pass)
{
    const double events = expected_events(search->request, candidate);
    if (search->quick)
        return is_quickly_promising(search, candidate, pass);
    if (events <= EVENTS_FREE)
        return true;
    if (is_owed(candidate, pass))
        return true;
    const double best_s = best_step_s(search->simulated);
    const bool costly_on_many = events > EVENTS_COSTLY && has_many_workers(search->request);
    const bool further_derived_bucket = candidate->derived && pass == PASS_BUCKETS;
    if (costly_on_many || further_derived_bucket)
        return candidate->estimate_s < best_s;
    const bool first_of_baseline = candidate->baseline && pass == PASS_ALGORITHMS;
    return first_of_baseline || candidate->estimate_s <= HOPELESS * best_s;
}

/* Simulate a candidate if its budget allows it. The algorithms that are no baselines start on a budget of their own,
 * because some schedules never repeat an exchange, and would use up the work of the baselines. */
static enum status try_candidate(struct search *search, struct candidate *candidate, enum pass pass)
{
    if (is_owed(candidate, pass)) {
        candidate->tried = true;
        return search->named_events_left > 0 ? add_simulated(search, candidate, &search->named_events_left) : STATUS_OK;
    }
    const bool first_of_other = pass == PASS_ALGORITHMS && !candidate->baseline;
    double *events_left = first_of_other ? &search->others_events_left : &search->events_left;
    const double events_most = fmax(fmin(*events_left, EVENTS_ONE), EVENTS_FREE);
    const bool affordable = expected_events(search->request, candidate) <= events_most;
    if (!affordable)
        return STATUS_OK;
    TRY(add_simulated(search, candidate, events_left));
    candidate->tried = true;
    if (first_of_other)
        search->others_tried++;
    return STATUS_OK;
}

static enum status run_pass(struct search *search, enum pass pass)
{
    for (size_t i = 0; i < search->listed.count; i++) {
        struct candidate *candidate = &search->listed.row[i];
        const size_t rows_before = search->simulated->count;
        if (search->quick && rows_before > 0 && advice_hides_exchange(fastest_row(search->simulated)))
            break;
        const bool is_settled = candidate->tried || candidate->proof == PROOF_WRONG;
        if (is_settled || !belongs_to_pass(search, candidate, pass) || !is_promising(search, candidate, pass))
            continue;
        TRY(try_candidate(search, candidate, pass));
        const bool got_row = search->simulated->count > rows_before;
        const bool precedes_missed = search->missed == nullptr || candidate < search->missed;
        if (!got_row && precedes_missed && candidate->proof != PROOF_WRONG)
            search->missed = candidate;
    }
    return STATUS_OK;
}

/* If every candidate exceeds its budget, DDP's defaults too, the best estimate gets all the time that it needs. */
static enum status ensure_one_row(struct search *search)
{
    double unlimited = INFINITY;
    for (size_t i = 0; search->simulated->count == 0 && i < search->listed.count; i++)
        if (search->listed.row[i].proof != PROOF_WRONG)
            TRY(add_simulated(search, &search->listed.row[i], &unlimited));
    return STATUS_OK;
}

/* ---- DDP's defaults ---- */

static const struct candidate *find_row(const struct candidates *list, const struct candidate *like)
{
    for (size_t i = 0; i < list->count; i++)
        if (candidate_is_like(&list->row[i], like) && list->row[i].bucket == like->bucket)
            return &list->row[i];
    return nullptr;
}

static struct candidate ddp_defaults(const struct advice_request *request, const char *spec)
{
    struct candidate defaults = {.wire = "f32",
                                 .bucket = ADVICE_DDP_BUCKET,
                                 .overlap = OVERLAP_BUCKET,
                                 .ddp = candidates_library(request) != nullptr || candidates_stand_in(request, spec)};
    (void)snprintf(defaults.spec, sizeof defaults.spec, "%s", spec);
    return defaults;
}

/* Simulate DDP's defaults with this allreduce, unless a row has them. They become a row too, unless they use a library
 * that was not measured. */
static enum status simulate_defaults(const struct advice_request *request, const char *spec, struct advice *advice,
                                     struct candidate *defaults)
{
    const struct platform *platform = request->train.network.platform;
    const bool library = candidates_library(request) != nullptr;
    *defaults = ddp_defaults(request, spec);
    const struct candidate *known = find_row(&advice->exact, defaults);
    if (known != nullptr) {
        *defaults = *known;
        return STATUS_OK;
    }
    double events_left = EVENTS_TODAY;
    const bool long_ring = has_many_workers(request) && candidate_has_spec(defaults, "ring");
    if (long_ring) {
        if (unequal_any(&platform->unequal))
            return STATUS_OK; /* Only the folding engine can afford so long a ring. */
        defaults->steps = request->from_gpu ? 0 : 1;
        events_left = EVENTS_COSTLY;
    }
    TRY(candidate_simulate(request, defaults, &events_left));
    const bool is_row = defaults->simulated && (!library || nccl_mpi_is_measured(platform, spec));
    return is_row ? candidates_append(&advice->exact, defaults) : STATUS_OK;
}

/* Add a rival for each value of NCCL_ALGO in the logs. */
static enum status simulate_forced(const struct advice_request *request, struct advice *advice)
{
    for (int k = 0; k < MEASURED_LIBRARIES; k++) {
        struct candidate rival = ddp_defaults(request, measured_libraries[k]);
        const bool is_forced = candidate_nccl_algo(&rival) != nullptr;
        if (!is_forced || !nccl_mpi_is_measured(request->train.network.platform, rival.spec))
            continue;
        double events_left = EVENTS_TODAY;
        TRY(candidate_simulate(request, &rival, &events_left));
        if (rival.simulated)
            TRY(candidates_append(&advice->rivals, &rival));
    }
    return STATUS_OK;
}

/* NCCL chooses between a ring and a tree by itself. The faster one stands for it, and the other is its rival. */
static enum status simulate_today(const struct advice_request *request, struct advice *advice)
{
    const char *library = candidates_library(request);
    struct candidate *today = &advice->today;
    TRY(simulate_defaults(request, library != nullptr ? library : "ring", advice, today));
    if (candidates_stand_in(request, "double-binary-tree")) {
        struct candidate tree;
        TRY(simulate_defaults(request, "double-binary-tree", advice, &tree));
        if (tree.simulated != today->simulated)
            text_addf(&advice->untried,
                      "too long to simulate here: DDP's defaults as a %s, so the baseline may be faster\n",
                      tree.simulated ? "ring" : "tree");
        const bool tree_wins = tree.simulated && (!today->simulated || tree.result.step_s < today->result.step_s);
        const struct candidate *loser = tree_wins ? today : &tree;
        if (loser->simulated)
            TRY(candidates_append(&advice->rivals, loser));
        if (tree_wins)
            *today = tree;
    }
    today->ddp = true;
    TRY(simulate_forced(request, advice));
    return text_check(&advice->untried);
}

/* ---- the whole search ---- */

/* Name the missed candidate if its closed form is clearly ahead. A derived one does not displace the winner. */
static enum status note_missed(struct search *search, struct advice *advice)
{
    const struct candidate *missed = search->missed;
    const double share = missed->estimate_s / best_step_s(&advice->exact);
    const bool clearly_ahead = share > 0 && share < CLEAR_LEAD;
    bool is_right = false;
    if (clearly_ahead)
        TRY(prove(search, missed, &is_right));
    if (!is_right)
        return STATUS_OK;
    text_addf(&advice->untried, "too long to simulate here: %s%s --bucket=", missed->spec,
              missed->overlap == OVERLAP_FORWARD ? " --overlap=forward" : "");
    bucket_describe(missed->bucket, &advice->untried);
    text_addf(&advice->untried, ", whose closed form gives %ld %% less time; check it with chorale sim train\n",
              lround(100 * (1 - share)));
    if (!missed->derived) {
        advice->has_ahead = true;
        advice->ahead = *missed;
    }
    return text_check(&advice->untried);
}

static const struct candidate *first_listed(const struct search *search, const struct spec *named)
{
    for (size_t i = 0; i < search->listed.count; i++)
        if (search->listed.row[i].named == named)
            return &search->listed.row[i];
    return nullptr;
}

static enum status note_unsimulated_named(const struct search *search, struct advice *advice)
{
    for (size_t k = 0; k < search->request->named_count; k++) {
        const struct candidate *candidate = first_listed(search, &search->request->named[k]);
        if (candidate != nullptr && count_rows(search->simulated, candidate) == 0)
            text_addf(&advice->untried, "too long to simulate here: %s; use chorale sim train\n", candidate->spec);
    }
    return text_check(&advice->untried);
}

/* If every candidate takes too long to simulate, the estimates have to decide. */
static enum status note_best_estimate(struct search *search, struct advice *advice)
{
    for (size_t i = 0; !advice->has_ahead && i < search->listed.count; i++) {
        advice->ahead = search->listed.row[i];
        if (advice->ahead.proof != PROOF_WRONG)
            TRY(prove(search, &advice->ahead, &advice->has_ahead));
    }
    return STATUS_OK;
}

static enum status run_search(struct search *search, struct advice *advice)
{
    TRY(candidates_list(search->request, &search->listed));
    candidates_sort_by_estimate(&search->listed);
    TRY(run_pass(search, PASS_ALGORITHMS));
    TRY(run_pass(search, PASS_BUCKETS));
    if (search->quick)
        return search->simulated->count == 0 ? note_best_estimate(search, advice) : STATUS_OK;
    TRY(simulate_today(search->request, advice));
    TRY(ensure_one_row(search));
    TRY(note_unsimulated_named(search, advice));
    return search->missed != nullptr ? note_missed(search, advice) : STATUS_OK;
}

enum status advice_search(const struct advice_request *request, bool quick, struct advice *advice)
{
    struct search search = {.request = request,
                            .quick = quick,
                            .simulated = &advice->exact,
                            .events_left = quick ? EVENTS_QUICK : EVENTS_SEARCH,
                            .others_events_left = quick ? EVENTS_OTHERS_QUICK : EVENTS_OTHERS,
                            .named_events_left = EVENTS_NAMED * (double)request->named_count};
    const enum status status = run_search(&search, advice);
    free(search.listed.row);
    return status;
}
