/* advice.c - simulates the promising candidates, and explains the winner. */
#include "sim/advice/advice.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/plan/bucket.h"
#include "base/memory.h"

/* Work is counted in simulated events, so that the advice does not depend on the machine's speed. */
#define EVENTS_MOST 4.6e6 /* All exact candidates share this budget. */
#define EVENTS_OTHERS 2e6 /* This extra budget pays for the first simulation of each algorithm that is no baseline. */
#define EVENTS_ONE 2.5e6  /* A candidate is skipped if it is expected to need more. */
#define EVENTS_METHOD 3e6 /* On many workers, each inexact method has this budget. */
#define EVENTS_QUICK 4e6  /* This budget replaces EVENTS_MOST for quick advice. */
#define EVENTS_FREE 1e5   /* Such small work is done even when the budget is spent. */
#define EVENTS_COSTLY 1e6 /* Work above this is costly. Once started, a simulation may always use this much. */
#define EVENTS_PER_SEGMENT 3.5
#define DISTINCT_EXCHANGES 12 /* About this many buckets of a step are simulated; the others reuse their times. */
#define STEADY_STEPS 6        /* sim_train() simulates this many steps of exact training. */
#define SMALL_WORK 2e4        /* An algorithm with at most this many segments is simulated with every bucket size. */
#define LEAST_TIE 0.01        /* Step times that differ by less than this fraction always tie. */
#define MODEL_ERROR 0.07      /* The ratio of two schedules' times on the same links has this relative error. */
#define SCALE_MOST 1024.0
#define CLEAR_LEAD 0.95
#define HOPELESS 2.0           /* A candidate is skipped if its estimate exceeds this multiple of the best step time. */
enum { OTHER_ALGORITHMS = 4 }; /* This many algorithms are simulated besides the baselines. */
enum { MANY_WORKERS = 512 };   /* From here on, the engine's records exceed the cache, and events take twice as long. */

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
    request.steps = candidate.steps;
    request.network.segment = candidate.segment > 0 ? candidate.segment : request.network.segment;
    request.network.wire = &wire;
    request.network.events_most = isfinite(*left) ? (uint64_t)fmax(*left, EVENTS_COSTLY) : 0;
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

static double buckets_of(const struct sim_train_request *request, const struct candidate *candidate)
{
    const double bytes = (double)(request->profile->parameters * sizeof(float));
    return candidate->overlap ? bytes / (double)candidate->bucket : 1;
}

/* Like simulate(). If the steady state could be too much work, the first step comes first, and may stand for it. */
static enum status simulate_exact(const struct sim_train_request *request, struct candidate candidate,
                                  struct candidates *list, double *left)
{
    const double most = fmax(fmin(*left, EVENTS_ONE), EVENTS_COSTLY);
    const size_t before = list->count;
    if (STEADY_STEPS * candidate.segments * EVENTS_PER_SEGMENT * buckets_of(request, &candidate) > most) {
        struct candidate first = candidate;
        first.steps = 1;
        TRY(simulate(request, first, list, left));
        if (list->count == before || request->workers >= MANY_WORKERS ||
            STEADY_STEPS * (double)list->row[before].result.totals.events > most)
            return STATUS_OK;
    }
    TRY(simulate(request, candidate, list, left));
    if (list->count == before + 2)
        list->row[before] = list->row[--list->count];
    return STATUS_OK;
}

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

/* The more events a candidate needs, the better its estimate must be. */
static bool deserves(const struct candidate *candidate, int workers, int pass, double events, double best_s)
{
    if (events > EVENTS_COSTLY && workers >= MANY_WORKERS)
        return candidate->estimate_s < best_s;
    return events <= EVENTS_FREE || (pass == 0 && candidate->baseline) || candidate->estimate_s <= HOPELESS * best_s;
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
            const double events =
                next->segments * EVENTS_PER_SEGMENT * fmin(buckets_of(request, next), DISTINCT_EXCHANGES);
            const size_t before = done->count;
            if (!wanted || next->tie || !deserves(next, request->workers, pass, events, best_step_s(done)))
                continue;
            /* Some schedules never repeat an exchange, and would use up the work of the baselines. */
            double *work = !quick && pass == 0 && !next->baseline ? &others_left : &left;
            if (events <= fmax(fmin(*work, EVENTS_ONE), EVENTS_FREE)) {
                TRY(simulate_exact(request, *next, done, work));
                next->tie = true; /* In this list, the flag marks what has been simulated. */
                others += rows == 0 && !next->baseline;
            }
            if (done->count == before && (untried == NULL || next < untried))
                untried = next;
        }
    }
    /* If every candidate exceeds the budget, the best estimate gets all the time that it needs. */
    for (size_t i = 0; !quick && done->count == 0 && i < all->count; i++)
        TRY(simulate_exact(request, all->row[i], done, &(double){INFINITY}));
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

/* A method, or the winner with another wire format. */
struct way {
    const char *method; /* NULL for the winner itself */
    bool inner;
    const char *wire;
    int steps; /* if the algorithm is costly: one period, and the 2 steps that do not count; 0 for the steady state */
};

/* The best exact candidate that is not too costly for a method, which simulates several of its steps. */
static const struct candidate *affordable(const struct candidates *exact, double events)
{
    for (const struct candidate *row = exact->row; row < exact->row + exact->count; row++)
        if (row->steps == 0 || (double)row->result.totals.events <= events)
            return row;
    return exact->row;
}

static struct candidate candidate_of(const struct sim_train_request *request, const struct way *way,
                                     const struct candidate *inner)
{
    enum { MIXING_SEGMENTS = 16, MEBIBYTE = 1 << 20 };
    const size_t segment = request->profile->parameters * sizeof(float) / MIXING_SEGMENTS / MEBIBYTE * MEBIBYTE;
    struct candidate made = *inner;
    made.wire = way->wire;
    made.steps = inner->steps > 0 ? way->steps : 0;
    if (way->method == NULL)
        return made;
    if (made.overlap && made.bucket < BUCKET_OVERLAP)
        made.bucket = BUCKET_OVERLAP; /* These methods gain nothing from small buckets. */
    if (!way->inner && request->workers >= MANY_WORKERS && segment > request->network.segment &&
        request->network.segment > 0)
        made.segment = segment; /* Long segments hardly change the time of a mixing. */
    (void)snprintf(made.spec, sizeof made.spec,
                   !way->inner                        ? "%.32s%.0s"
                   : strchr(inner->spec, ':') != NULL ? "%.32sinner=[%.100s]"
                                                      : "%.32sinner=%.100s",
                   way->method, inner->spec);
    return made;
}

/* On many workers, the work is limited. A method that exceeds it gets a second try with a cheaper algorithm. */
static enum status simulate_way(const struct sim_train_request *request, const struct way *way, struct advice *advice)
{
    const struct candidate *best = advice->exact.row, *cheap = affordable(&advice->exact, EVENTS_COSTLY / 4);
    const struct candidate *inner = way->method != NULL ? affordable(&advice->exact, EVENTS_ONE / 2) : best;
    const double most =
        request->workers >= MANY_WORKERS ? fmax(EVENTS_METHOD, (double)best->result.totals.events) : (double)INFINITY;
    const struct candidate made = candidate_of(request, way, inner);
    const size_t before = advice->inexact.count;
    double left = most;
    TRY(simulate(request, made, &advice->inexact, &left));
    if (advice->inexact.count > before || left > 0)
        return STATUS_OK;
    if (way->inner && cheap != inner)
        TRY(simulate(request, candidate_of(request, way, cheap), &advice->inexact, &(double){most}));
    if (advice->inexact.count == before)
        text_addf(&advice->untried, "too long to simulate here: %s --wire=%s; use chorale sim train\n", made.spec,
                  made.wire);
    return text_check(&advice->untried);
}

enum status advice_inexact(const struct sim_train_request *request, struct advice *advice)
{
    static const struct way ways[] = {{NULL, false, "bf16", 1},
                                      {"double-buffered:", true, "f32", 0},
                                      {"double-buffered:", true, "bf16", 0},
                                      {"local:period=8,", true, "f32", 10},
                                      {"diloco:period=50,", true, "f32", 52},
                                      {"gossip", false, "f32", 0},
                                      {"gossip", false, "bf16", 0}};
    const struct candidate *best = &advice->exact.row[0];
    /* A method that needs more events is not simulated again with bf16. */
    const double variant_most = request->workers >= MANY_WORKERS ? EVENTS_COSTLY / 2 : EVENTS_COSTLY;
    for (size_t k = 0; request->workers > 1 && k < sizeof ways / sizeof *ways; k++) {
        const struct candidates *done = &advice->inexact;
        const struct candidate *plain = done->count > 0 ? &done->row[done->count - 1] : best;
        if (strcmp(ways[k].wire, "bf16") == 0 && (double)plain->result.totals.events > variant_most &&
            (ways[k].method != NULL || best->result.efficiency >= ADVICE_NEAR_IDEAL))
            continue;
        TRY(simulate_way(request, &ways[k], advice));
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
