/* refusals.c - see refusals.h. */
#include "sim/fit/refusals.h"

#include <math.h>

constexpr double FAR_APART = 10.0;  /* The public logs in docs/results/simulator.md have spikes of up to 7 times. */
constexpr double IMPOSSIBLE = 1e13; /* These 10 TB/s are several times the rate of any link between GPUs. */
#define MISREAD "check the unit, whether a point marks thousands, and whether runs are mixed; or pass --force"

static double time_ratio(const struct measurement *row, const struct measurement *other)
{
    return measurement_seconds(row) / measurement_seconds(other);
}

static bool is_much_slower(const struct measurement *row, const struct measurement *other)
{
    return measurement_seconds(row) > TIMES_APART * measurement_seconds(other);
}

/* ---- runs that disagree ---- */

/* The upper quartile stands for the slow runs, so that many samples may have outliers. */
struct repeats repeats_compare(const struct measurement *row, size_t count)
{
    struct repeats repeats = {.widest = 1};
    int apart_in_a_row = 0;
    for (size_t first = 0, end = 0; first < count; first = end) {
        while (end < count && row[end].bytes == row[first].bytes)
            end++;
        if (end - first == 1)
            continue;
        const struct measurement *fast = &row[first];
        const struct measurement *slow = &row[first + 3 * (end - first) / 4];
        repeats.sizes++;
        repeats.widest = fmax(repeats.widest, time_ratio(slow, fast));
        const bool has_example = apart_in_a_row == SIZES_APART;
        if (has_example)
            continue;
        apart_in_a_row = is_much_slower(slow, fast) ? apart_in_a_row + 1 : 0;
        repeats.fast = fast;
        repeats.slow = slow;
    }
    const bool all_are_apart = repeats.sizes > 0 && apart_in_a_row == repeats.sizes;
    repeats.disagree = apart_in_a_row == SIZES_APART || all_are_apart;
    return repeats;
}

enum status repeats_refuse(const struct repeats *repeats)
{
    const struct measurement *fast = repeats->fast;
    const struct measurement *slow = repeats->slow;
    return fail(STATUS_REFUSED,
                "two runs of %d workers disagree: %zu B take %.4g us in %s, and %.4g us in %s: pass only one, or put "
                "a line such as NCCL_ALGO=Ring above each run that set it, or take the fastest with --force",
                fast->workers, fast->bytes, measurement_seconds(fast) * 1e6, fast->origin,
                measurement_seconds(slow) * 1e6, slow->origin);
}

/* ---- times that fall as sizes rise ---- */

/* These count sizes. The fastest row stands for each. */
struct falls {
    int sizes;
    int missed;                           /* Some larger vector is over TIMES_APART times as fast. */
    int far_missed;                       /* Some larger vector is over FAR_APART times as fast. */
    int before_fall;                      /* The next larger vector is over TIMES_APART times as fast. */
    const struct measurement *high, *low; /* the two ends of the deepest fall */
};

/* Add a size, whose row is `row`. `next` is that of the next larger size, or NULL. `least` is the fastest of this size
 * and all larger ones. */
static void count_size(const struct measurement *row, const struct measurement *next, const struct measurement *least,
                       struct falls *falls)
{
    const double ratio = time_ratio(row, least);
    const bool is_deepest = falls->high == nullptr || ratio > time_ratio(falls->high, falls->low);
    if (is_deepest) {
        falls->high = row;
        falls->low = least;
    }
    falls->sizes++;
    if (ratio > TIMES_APART)
        falls->missed++;
    if (ratio > FAR_APART)
        falls->far_missed++;
    if (next != nullptr && is_much_slower(row, next))
        falls->before_fall++;
}

/* On other layouts, each time is lowered to those of larger sizes, so the fit would miss such rows. A point that marks
 * thousands has the first two effects. Two runs with alternating sizes have the third. */
static bool suggest_misreading(const struct falls *falls)
{
    const bool over_half_are_missed = 2 * falls->missed > falls->sizes;
    const bool over_a_twentieth_are_far = falls->far_missed > 1 && 20 * falls->far_missed > falls->sizes;
    const bool over_a_third_fall = falls->before_fall >= SIZES_APART && 3 * falls->before_fall > falls->sizes;
    return over_half_are_missed || over_a_twentieth_are_far || over_a_third_fall;
}

enum status refuse_misread_times(const struct measurement *row, size_t count)
{
    struct falls falls = {};
    const struct measurement *least = nullptr;
    const struct measurement *next = nullptr;
    for (size_t i = count; i-- > 0;) {
        const bool has_faster_repeat = i > 0 && row[i - 1].bytes == row[i].bytes;
        if (has_faster_repeat)
            continue;
        const double seconds = measurement_seconds(&row[i]);
        if ((double)row[i].bytes > IMPOSSIBLE * seconds)
            return fail(STATUS_REFUSED, "%s: %zu B cannot take only %g us: " MISREAD, row[i].origin, row[i].bytes,
                        seconds * 1e6);
        if (least == nullptr || seconds < measurement_seconds(least))
            least = &row[i];
        count_size(&row[i], next, least, &falls);
        next = &row[i];
    }
    if (falls.high == nullptr || !suggest_misreading(&falls))
        return STATUS_OK;
    return fail(STATUS_REFUSED,
                "the fit misses %d of %d sizes, because the time falls from %g us in %s to %g us in %s: " MISREAD,
                falls.missed, falls.sizes, measurement_seconds(falls.high) * 1e6, falls.high->origin,
                measurement_seconds(falls.low) * 1e6, falls.low->origin);
}
