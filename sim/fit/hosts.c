/* hosts.c - see hosts.h. */
#include "sim/fit/hosts.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "sim/fit/refusals.h"
#include "sim/platform/nccl_mpi.h"

constexpr double SLOW_SHARE =
    0.8; /* Hosts are slow below this share of the best bandwidth, as with one of four ports down. */
enum {
    RATE_SIZES = 3, /* They must be slow at so many of the largest sizes, as far as these show the rate. */
    SETS_SHOWN = 5,
    HOSTS_SHOWN = 4,
};

/* The rows of all runs on one set of hosts, in the order of measurement_compare(). */
struct host_set {
    const struct measurement *row;
    size_t count;
    const struct logged_run *run; /* one of these runs */
    double share;                 /* of the fastest set's bandwidth; NaN if no common size shows the rate */
};

struct host_sets {
    struct host_set *set;
    size_t count;
    size_t rows; /* of all sets */
};

/* ---- sets of hosts ---- */

/* --node-workers can overrule host names that mislead. */
static bool knows_hosts(const struct measurement *row)
{
    return row->run != nullptr && row->run->hosts == (size_t)row->nodes;
}

static int by_hosts_and_size(const void *first, const void *second)
{
    const struct measurement *a = first;
    const struct measurement *b = second;
    if (a->run->hosts_hash != b->run->hosts_hash)
        return a->run->hosts_hash > b->run->hosts_hash ? 1 : -1;
    return measurement_compare(a, b);
}

/* Rows whose hosts are unknown get no set. */
static enum status make_sets(const struct measurement *all, size_t count, struct region *memory, struct host_sets *sets)
{
    struct measurement *row;
    TRY(NEW_IN(memory, row, count));
    TRY(NEW_IN(memory, sets->set, count));
    for (size_t i = 0; i < count; i++)
        if (knows_hosts(&all[i]))
            row[sets->rows++] = all[i];
    qsort(row, sets->rows, sizeof *row, by_hosts_and_size);
    for (size_t i = 0; i < sets->rows; i++) {
        const bool begins_set = i == 0 || row[i].run->hosts_hash != row[i - 1].run->hosts_hash;
        if (begins_set)
            sets->set[sets->count++] = (struct host_set){.row = &row[i], .run = row[i].run};
        sets->set[sets->count - 1].count++;
    }
    return STATUS_OK;
}

static bool have_one_gpu(const struct host_sets *sets)
{
    const char *longest = "";
    for (size_t k = 0; k < sets->count; k++) {
        const char *gpu = sets->set[k].run->gpu;
        if (!gpu_names_match(gpu, longest))
            return false;
        if (strlen(gpu) > strlen(longest))
            longest = gpu;
    }
    return true;
}

/* ---- two sets ---- */

/* How a set differs from another at their common sizes. The fastest row of each set stands for a size. */
struct difference {
    double share;    /* of the other's bandwidth: the highest at the largest sizes that show the rate; or NaN */
    int much_slower; /* These two count sizes. */
    int much_faster;
};

static struct difference difference_of(const struct host_set *set, const struct host_set *other)
{
    struct difference difference = {.share = NAN};
    int rate_sizes = 0;
    size_t at = other->count; /* the other's first row of the size, or of a larger one */
    for (size_t i = set->count; i-- > 0;) {
        const size_t bytes = set->row[i].bytes;
        while (at > 0 && other->row[at - 1].bytes >= bytes)
            at--;
        const bool has_faster_repeat = i > 0 && set->row[i - 1].bytes == bytes;
        const bool is_common = at < other->count && other->row[at].bytes == bytes;
        if (has_faster_repeat || !is_common)
            continue;
        const double share = measurement_seconds(&other->row[at]) / measurement_seconds(&set->row[i]);
        if (share > TIMES_APART)
            difference.much_faster++;
        if (share < 1 / TIMES_APART)
            difference.much_slower++;
        if ((double)bytes >= NCCL_MPI_SIZE_RATE && rate_sizes < RATE_SIZES) {
            difference.share = fmax(difference.share, share); /* fmax() ignores a NaN. */
            rate_sizes++;
        }
    }
    return difference;
}

/* A ring and a tree cross like this, and a fault does not. */
static bool is_crossing(struct difference difference)
{
    const bool is_slower_somewhere = difference.much_slower > 0 || difference.share < SLOW_SHARE;
    return is_slower_somewhere && difference.much_faster >= SIZES_APART;
}

/* Return the set's fastest row of its largest size. */
static const struct measurement *largest_row(const struct host_set *set)
{
    size_t at = set->count - 1;
    while (at > 0 && set->row[at - 1].bytes == set->row[at].bytes)
        at--;
    return &set->row[at];
}

static double bus_bandwidth(const struct host_set *set)
{
    const struct measurement *row = largest_row(set);
    return 2.0 * (row->workers - 1) / row->workers * (double)row->bytes / measurement_seconds(row);
}

/* Logs can end at different sizes, so their common sizes decide first. */
static bool is_faster(const struct host_set *a, const struct host_set *b)
{
    if (difference_of(b, a).share < 1)
        return true;
    if (difference_of(a, b).share < 1)
        return false;
    return bus_bandwidth(a) > bus_bandwidth(b);
}

static const struct host_set *fastest_set(const struct host_sets *sets)
{
    const struct host_set *fastest = &sets->set[0];
    for (size_t k = 1; k < sets->count; k++)
        if (is_faster(&sets->set[k], fastest))
            fastest = &sets->set[k];
    return fastest;
}

/* ---- the suspects ---- */

static bool is_slow(const struct host_set *set)
{
    return set->share < SLOW_SHARE;
}

/* The slowest come first, and those without a share last. */
static int by_share(const void *first, const void *second)
{
    const struct host_set *a = first;
    const struct host_set *b = second;
    const double a_share = isnan(a->share) ? (double)INFINITY : a->share;
    const double b_share = isnan(b->share) ? (double)INFINITY : b->share;
    if (a_share != b_share)
        return a_share > b_share ? 1 : -1;
    return by_hosts_and_size(a->row, b->row);
}

static bool was_fast(const struct host_sets *sets, const struct logged_host *host)
{
    for (size_t k = 0; k < sets->count; k++)
        if (sets->set[k].share >= SLOW_SHARE && logged_run_has_host(sets->set[k].run, host))
            return true;
    return false;
}

static bool is_in_first_sets(const struct host_sets *sets, size_t count, const struct logged_host *host)
{
    for (size_t k = 0; k < count; k++)
        if (logged_run_has_host(sets->set[k].run, host))
            return true;
    return false;
}

static void add_suspect(const struct logged_host *host, struct slow_hosts *slow)
{
    const size_t used = strlen(slow->names);
    const bool fits = used + strlen(",") + strlen(host->name) < sizeof slow->names;
    if (fits)
        (void)snprintf(slow->names + used, sizeof slow->names - used, "%s%s", used > 0 ? "," : "", host->name);
    slow->count++;
}

/* A fast run clears its hosts. If that clears all, the path of the slowest set remains. The sets are sorted. */
static struct slow_hosts find_suspects(const struct host_sets *sets)
{
    struct slow_hosts slow = {};
    const struct host_set *slowest = &sets->set[0];
    if (!is_slow(slowest))
        return slow;
    for (size_t k = 0; k < sets->count && is_slow(&sets->set[k]); k++) {
        const struct logged_run *run = sets->set[k].run;
        for (const struct logged_host *host = run->host; host < run->host + run->hosts; host++) {
            if (was_fast(sets, host) || is_in_first_sets(sets, k, host))
                continue;
            if (slow.count == 0)
                slow.share = sets->set[k].share;
            add_suspect(host, &slow);
        }
    }
    if (slow.count == 0) {
        slow.only_together = true;
        slow.share = slowest->share;
        for (size_t i = 0; i < slowest->run->hosts; i++)
            add_suspect(&slowest->run->host[i], &slow);
    }
    slow.share = fmax(slow.share, SLOW_SHARE_LEAST);
    return slow;
}

/* ---- the report ---- */

/* Append words such as "a0, a1 (a.log line 33)". */
static void add_set(const struct host_set *set, struct text *report)
{
    const struct logged_run *run = set->run;
    for (size_t i = 0; i < run->hosts && i < HOSTS_SHOWN; i++)
        text_addf(report, "%s%s", i > 0 ? ", " : "", run->host[i].name);
    if (run->hosts > HOSTS_SHOWN)
        text_addf(report, " and %zu more", run->hosts - HOSTS_SHOWN);
    text_addf(report, " (%s)", largest_row(set)->origin);
}

static void report_slow_sets(const struct host_sets *sets, const struct host_set *fastest, struct text *report)
{
    size_t slow_sets = 0;
    while (slow_sets < sets->count && is_slow(&sets->set[slow_sets]))
        slow_sets++;
    for (size_t k = 0; k < slow_sets && k < SETS_SHOWN; k++) {
        text_add(report, "the run on ");
        add_set(&sets->set[k], report);
        text_addf(report, " has %ld %% of the bandwidth of that on ", lround(100 * sets->set[k].share));
        add_set(fastest, report);
        text_add(report, "\n");
    }
    if (slow_sets > SETS_SHOWN)
        text_addf(report, "of %zu sets of hosts, %zu are slow\n", sets->count, slow_sets);
}

static void judge(struct host_sets *sets, size_t all_rows, struct hosts_verdict *verdict, struct text *report)
{
    const struct host_set fastest = *fastest_set(sets);
    verdict->explain_differences = sets->rows == all_rows;
    for (struct host_set *set = sets->set; set < sets->set + sets->count; set++) {
        const struct difference difference = difference_of(set, &fastest);
        const bool crosses = is_crossing(difference);
        const bool contradicts_itself = repeats_compare(set->row, set->count).disagree;
        set->share = crosses ? (double)NAN : difference.share;
        if (crosses || contradicts_itself)
            verdict->explain_differences = false;
    }
    qsort(sets->set, sets->count, sizeof *sets->set, by_share);
    verdict->slow = find_suspects(sets);
    report_slow_sets(sets, &fastest, report);
}

/* ---- the rows that remain ---- */

static bool is_of_slow_hosts(const struct host_sets *sets, const struct measurement *row)
{
    for (size_t k = 0; knows_hosts(row) && k < sets->count && is_slow(&sets->set[k]); k++)
        if (sets->set[k].run->hosts_hash == row->run->hosts_hash)
            return true;
    return false;
}

/* Return the end of the rows that have the size of row[first]. *has_fast says whether other hosts than slow ones
 * have measured it. */
static size_t end_of_size(const struct host_sets *sets, const struct measurement *row, size_t count, size_t first,
                          bool *has_fast)
{
    size_t end = first;
    *has_fast = false;
    for (; end < count && row[end].bytes == row[first].bytes; end++)
        if (!is_of_slow_hosts(sets, &row[end]))
            *has_fast = true;
    return end;
}

/* Return the number of rows that remain. */
static size_t remove_slow_sizes(const struct host_sets *sets, struct measurement *row, size_t count)
{
    size_t fast_sizes = 0;
    size_t kept = 0;
    bool has_fast = false;
    for (size_t first = 0, end = 0; first < count; first = end) {
        end = end_of_size(sets, row, count, first, &has_fast);
        if (has_fast)
            fast_sizes++;
    }
    if (fast_sizes < 2)
        return count;
    for (size_t first = 0, end = 0; first < count; first = end) {
        end = end_of_size(sets, row, count, first, &has_fast);
        if (!has_fast)
            continue;
        memmove(&row[kept], &row[first], (end - first) * sizeof *row);
        kept += end - first;
    }
    return kept;
}

enum status hosts_compare(struct measurement *row, size_t *count, struct hosts_verdict *verdict, struct text *report)
{
    struct region memory = {};
    struct host_sets sets = {};
    *verdict = (struct hosts_verdict){};
    const enum status status = make_sets(row, *count, &memory, &sets);
    if (status >= 0 && sets.count > 1 && have_one_gpu(&sets)) {
        judge(&sets, *count, verdict, report);
        *count = remove_slow_sizes(&sets, row, *count);
    }
    region_release(&memory);
    return status;
}
