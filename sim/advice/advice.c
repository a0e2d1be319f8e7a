/* advice.c - simulates the promising candidates, and explains the winner. */
#include "sim/advice/advice.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/plan/bucket.h"
#include "base/memory.h"

#define EVENTS_MOST 4.6e6   /* the work of the simulations of exact candidates */
#define EVENTS_OTHERS 1.6e6 /* besides, for the first bucket of other algorithms than the baselines */
#define EVENTS_RESCUE 1.4e7 /* besides, for one baseline that would otherwise be missed */
#define EVENTS_QUICK 4e6
#define EVENTS_FREE 1e5    /* Such small work is done even when the budget is spent. */
#define EVENTS_VARIANT 1e6 /* A method that needs more is not simulated again with bf16. */
#define EVENTS_PER_SEGMENT 3.5
#define DISTINCT_EXCHANGES 3 /* about so many buckets of a step are simulated, and the others reused */
#define SMALL_WORK 2e4       /* up to this work, an algorithm is simulated with every bucket size */
#define LEAST_TIE 0.01       /* of a step */
#define MODEL_ERROR 0.07     /* between two schedules on the same links */
#define SCALE_MOST 1024.0
#define CLEAR_LEAD 0.95
#define FAR_LEAD 0.8
#define HOPELESS 2.0 /* A further bucket size is not simulated if its estimate is this multiple of the best step. */
enum { OTHER_ALGORITHMS = 4 }; /* simulated besides the baselines */

/* A stable sort, in which times that differ only by rounding are equal. */
static void sort_by(struct candidates *list, bool simulated)
{
    for (size_t i = 1; i < list->count; i++) {
        const struct candidate moved = list->row[i];
        size_t k = i;
        for (; k > 0; k--) {
            const struct candidate *other = &list->row[k - 1];
            if (simulated ? moved.result.step_s >= other->result.step_s
                          : moved.estimate_s >= other->estimate_s * (1 - 1e-9))
                break;
            list->row[k] = *other;
        }
        list->row[k] = moved;
    }
}

/* Simulate a candidate and append it, unless the simulator refuses it. Subtract its events from *left. */
static enum status simulate(const struct sim_train_request *base, struct candidate candidate, struct candidates *list,
                            double *left)
{
    struct sim_train_request request = *base;
    struct wire_format wire = {0};
    struct spec spec;
    enum status status;
    TRY(spec_parse(candidate.spec, &spec));
    TRY_TO(done, wire_format_parse(candidate.wire, &wire));
    request.spec = &spec;
    request.bucket = candidate.bucket;
    request.overlap = candidate.overlap;
    request.network.wire = &wire;
    request.network.events_most = isfinite(*left) ? (uint64_t)fmax(*left, 10 * EVENTS_FREE) : 0;
    status = sim_train(&request, &candidate.result);
    *left -= (double)candidate.result.totals.events;
    TRY_TO(done, status);
    candidate.trust =
        trust_of(base->network.platform, candidate.result.library, base->network.layout, candidate.result.bucket_bytes);
    TRY_TO(done, GROW(list->row, list->capacity, list->count + 1));
    list->row[list->count++] = candidate;
done:
    wire_format_release(&wire);
    spec_release(&spec);
    return status == STATUS_REFUSED ? STATUS_OK : status;
}

/* ---- exact training ---- */

static size_t rows_of(const struct candidates *list, const char *spec)
{
    size_t count = 0;
    for (size_t i = 0; i < list->count; i++)
        count += strcmp(list->row[i].spec, spec) == 0;
    return count;
}

static double best_step_s(const struct candidates *list)
{
    double best_s = INFINITY;
    for (size_t i = 0; i < list->count; i++)
        best_s = fmin(best_s, list->row[i].result.step_s);
    return best_s;
}

/* Name the first candidate that was wanted but not simulated, if its closed form is clearly ahead. */
static void note_untried(const struct candidate *untried, const struct candidates *done, struct text *text)
{
    if (untried == NULL || untried->estimate_s >= CLEAR_LEAD * best_step_s(done))
        return;
    text_addf(text, "too long to simulate here: %s --bucket=", untried->spec);
    bucket_describe(untried->bucket, text);
    text_addf(text, ", whose closed form gives %ld %% less time; check it with chorale sim train\n",
              lround(100 * (1 - untried->estimate_s / best_step_s(done))));
}

/* A wrong winner costs more than a wait. So a baseline that the budget left out, but whose closed form is far ahead,
 * gets work of its own, with the default bucket. */
static enum status rescue_baseline(const struct sim_train_request *request, const struct candidates *all,
                                   struct candidates *done)
{
    for (const struct candidate *next = all->row; next < all->row + all->count; next++)
        if (next->baseline && next->bucket == BUCKET_OVERLAP && next->overlap && rows_of(done, next->spec) == 0 &&
            next->estimate_s < FAR_LEAD * best_step_s(done))
            return simulate(request, *next, done, &(double){EVENTS_RESCUE});
    return STATUS_OK;
}

/* First give each chosen algorithm its best bucket, then spend the rest of the work on their other buckets. */
static enum status simulate_promising(const struct sim_train_request *request, bool quick, struct candidates *all,
                                      struct advice *advice)
{
    struct candidates *done = &advice->exact;
    const struct candidate *untried = NULL;
    double left = quick ? EVENTS_QUICK : EVENTS_MOST, others_left = EVENTS_OTHERS;
    int others = 0;
    for (int pass = 0; pass < 2; pass++) {
        for (size_t i = 0; i < all->count && !(quick && done->count == 2); i++) {
            struct candidate *next = &all->row[i];
            const size_t rows = rows_of(done, next->spec);
            const bool wanted = pass == 0 ? rows == 0 && (next->baseline || others < OTHER_ALGORITHMS)
                                          : rows > 0 && (rows < 3 || next->segments <= SMALL_WORK);
            const double events = next->segments * EVENTS_PER_SEGMENT * (next->overlap ? DISTINCT_EXCHANGES : 1);
            const size_t before = done->count;
            if (!wanted || next->tie ||
                (pass > 0 && events > EVENTS_FREE && next->estimate_s > HOPELESS * best_step_s(done)))
                continue;
            /* Some schedules never repeat an exchange, and would use up the work of the baselines. */
            double *work = !quick && pass == 0 && !next->baseline ? &others_left : &left;
            if (events <= fmax(*work, EVENTS_FREE)) {
                TRY(simulate(request, *next, done, work));
                next->tie = true; /* In this list, the flag marks what has been simulated. */
                others += rows == 0 && !next->baseline;
            }
            if (done->count == before && (untried == NULL || next < untried))
                untried = next;
        }
    }
    if (!quick && done->count > 0)
        TRY(rescue_baseline(request, all, done));
    /* If every candidate exceeds the budget, the best estimate gets all the time that it needs. */
    for (size_t i = 0; !quick && done->count == 0 && i < all->count; i++)
        TRY(simulate(request, all->row[i], done, &(double){INFINITY}));
    note_untried(untried, done, &advice->untried);
    return text_check(&advice->untried);
}

/* Find the factor on the closed form's costs with which it gives the simulated step. */
static double scale_of(const struct sim_train_request *request, const struct candidate *candidate)
{
    double low = 1 / SCALE_MOST, high = SCALE_MOST;
    while (high > low * 1.001) {
        const double middle = sqrt(low * high);
        *(candidate_estimate(request, candidate, middle, middle) < candidate->result.step_s ? &low : &high) = middle;
    }
    return low;
}

/* The simulated step with other latencies and times per byte. */
static double step_with(const struct sim_train_request *request, const struct candidate *candidate, double latency,
                        double per_byte)
{
    const double scale = candidate->scale;
    return candidate->result.step_s + candidate_estimate(request, candidate, scale * latency, scale * per_byte) -
           candidate_estimate(request, candidate, scale, scale);
}

/* Two candidates tie if errors could reverse their order. An error of the links affects all schedules alike. That of a
 * library's times is independent of it. */
static bool ties(const struct sim_train_request *request, const struct candidate *best, const struct candidate *other)
{
    const double error = 1 + fmax(best->trust.error, other->trust.error);
    const double own = best->result.library == other->result.library ? 1 + MODEL_ERROR : error;
    for (int k = 0; k < 4; k++) {
        const double latency = k % 2 ? error : 1 / error, per_byte = k / 2 ? error : 1 / error;
        if (step_with(request, other, latency, per_byte) <= step_with(request, best, latency * own, per_byte * own))
            return true;
    }
    return other->result.step_s <= best->result.step_s * (1 + LEAST_TIE);
}

static const char *limit_of(const struct sim_train_request *request, const struct candidate *best)
{
    if (best->result.efficiency >= ADVICE_NEAR_IDEAL)
        return "nothing";
    return step_with(request, best, 0, 1) < step_with(request, best, 1, 0) ? "latency" : "bandwidth";
}

static void find_changes(const struct sim_train_request *request, const struct candidates *list, struct text *text)
{
    static const struct {
        const char *words;
        double latency, per_byte;
    } changes[] = {{"4 times the bandwidth", 1, 0.25},
                   {"a quarter of the bandwidth", 1, 4},
                   {"4 times the latency", 4, 1},
                   {"a quarter of the latency", 0.25, 1}};
    for (size_t k = 0; k < sizeof changes / sizeof *changes; k++) {
        const struct candidate *leader = &list->row[0];
        double leader_s = CLEAR_LEAD * step_with(request, leader, changes[k].latency, changes[k].per_byte);
        for (const struct candidate *other = list->row + 1; other < list->row + list->count; other++) {
            const double step_s = step_with(request, other, changes[k].latency, changes[k].per_byte);
            leader = step_s < leader_s ? other : leader;
            leader_s = fmin(leader_s, step_s);
        }
        if (leader == &list->row[0])
            continue;
        text_addf(text, "with %s, %s --bucket=", changes[k].words, leader->spec);
        bucket_describe(leader->bucket, text);
        text_add(text, " would lead\n");
    }
}

enum status advice_exact(const struct sim_train_request *request, bool quick, struct advice *advice)
{
    struct candidates all = {0};
    *advice = (struct advice){0};
    enum status status = candidates_list(request, &all);
    sort_by(&all, false);
    if (status >= 0)
        status = simulate_promising(request, quick, &all, advice);
    advice->estimated = all.count;
    free(all.row);
    TRY(status);
    if (advice->exact.count == 0)
        return fail(STATUS_REFUSED,
                    "no algorithm can be simulated at this size: use fewer workers, or a larger --segment");
    sort_by(&advice->exact, true);
    for (struct candidate *row = advice->exact.row; row < advice->exact.row + advice->exact.count; row++) {
        row->scale = scale_of(request, row);
        row->tie = ties(request, advice->exact.row, row);
    }
    advice->limit = limit_of(request, &advice->exact.row[0]);
    find_changes(request, &advice->exact, &advice->changes);
    return text_check(&advice->changes);
}

/* ---- methods that change what is learnt ---- */

enum status advice_inexact(const struct sim_train_request *request, struct advice *advice)
{
    static const struct {
        const char *method; /* NULL for the winner itself */
        bool inner;
        const char *wire;
    } ways[] = {{NULL, false, "bf16"},
                {"double-buffered:", true, "f32"},
                {"double-buffered:", true, "bf16"},
                {"local:period=8,", true, "f32"},
                {"diloco:period=50,", true, "f32"},
                {"gossip", false, "f32"},
                {"gossip", false, "bf16"}};
    const struct candidate *best = &advice->exact.row[0];
    for (size_t k = 0; request->workers > 1 && k < sizeof ways / sizeof *ways; k++) {
        const struct candidates *done = &advice->inexact;
        struct candidate made = *best;
        const struct candidate *plain = done->count > 0 ? &done->row[done->count - 1] : best;
        if (strcmp(ways[k].wire, "bf16") == 0 && (double)plain->result.totals.events > EVENTS_VARIANT &&
            (ways[k].method != NULL || best->result.efficiency >= ADVICE_NEAR_IDEAL))
            continue;
        made.wire = ways[k].wire;
        if (ways[k].method != NULL && made.overlap && made.bucket < BUCKET_OVERLAP)
            made.bucket = BUCKET_OVERLAP; /* These methods gain nothing from small buckets. */
        if (ways[k].method != NULL)
            (void)snprintf(made.spec, sizeof made.spec,
                           !ways[k].inner                    ? "%.32s%.0s"
                           : strchr(best->spec, ':') != NULL ? "%.32sinner=[%.100s]"
                                                             : "%.32sinner=%.100s",
                           ways[k].method, best->spec);
        TRY(simulate(request, made, &advice->inexact, &(double){INFINITY}));
    }
    const double reach_s = fmax(MODEL_ERROR * best->result.exposed_s, LEAST_TIE * best->result.step_s);
    for (struct candidate *row = advice->inexact.row; row < advice->inexact.row + advice->inexact.count; row++) {
        row->extra_steps = best->result.step_s / row->result.step_s - 1;
        row->tie = fabs(best->result.step_s - row->result.step_s) <= reach_s;
    }
    sort_by(&advice->inexact, true);
    return STATUS_OK;
}

void advice_release(struct advice *advice)
{
    free(advice->exact.row);
    free(advice->inexact.row);
    text_release(&advice->untried);
    text_release(&advice->changes);
    *advice = (struct advice){0};
}
