/* nccl_tests.c - reads the output of nccl-tests and rccl-tests.
 *
 * A row is "size count type op [root]", then "time algbw busbw wrong" out of place and in place. It is printed in three
 * parts, and debug lines can come between them. The bandwidths are redundant, so they reveal what a log does not say:
 * algbw = size / time gives the unit of time, and busbw / algbw = 2 (p - 1) / p gives the collective and the workers p.
 * The heading, unless it was filtered out, tells of further columns, and of times that are not the GPU's.
 *
 * Source: doc/PERFORMANCE.md of github.com/NVIDIA/nccl-tests. */
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "base/memory.h"
#include "base/names.h"
#include "sim/logs/readers.h"

#define PRINTED 0.0051 /* the rounding error of a bandwidth with two decimals, in GB/s */

enum { HALF = 4 /* the usual words of a half */, PER_ITERATION = 4 /* those that -I adds */ };

struct reading {
    struct measurements *list;
    struct region memory;
    const char *library;  /* follows NCCL_ALGO */
    bool once, announced; /* NCCL_ALGO was set for one run only; no row has followed it yet */

    struct run {
        bool other;                 /* the title names another collective */
        bool headed, root, cputime; /* there is a heading; it has these columns */
        int extra;                  /* the columns of a half beyond the usual ones; -1 if it lacks #wrong */
        int wrong;                  /* the columns between busbw and #wrong */
    } run;

    uint64_t *host; /* hashes of the distinct hosts in the list of ranks */
    size_t capacity;
    struct ranks {
        size_t hosts;
        int listed, count, first_host; /* lines of that list, its highest rank + 1, and the ranks on host[0] */
        uint64_t device;               /* the hash of the device of rank 0 */
        bool varied, repeated;         /* the devices of host[0] can be told apart; that of rank 0 comes again */
        bool used;                     /* a row has followed */
    } ranks;

    size_t first;                   /* the first row of the current table */
    double least_ratio, most_ratio; /* the bounds that its rows set on busbw / algbw */
    bool milliseconds, other;       /* the second is set if its rows show another collective */

    double bytes, time[2], value[3]; /* the unfinished row; bytes is 0 if there is none */
    int halves, values;
    bool checked; /* its first half counts wrong elements */
};

/* The bounds of the worker count for a ratio of 2 (p - 1) / p. */
static double workers_for(double ratio)
{
    return ratio < 2 ? 2 / (2 - ratio) : (double)INFINITY;
}

static int nodes_of(const struct ranks *ranks, int workers)
{
    if (ranks->varied && ranks->repeated) /* Ranks cannot share a GPU, so several hosts have one name. */
        return 0;
    if (ranks->listed == workers)
        return (int)ranks->hosts;
    const bool whole_host = ranks->listed == ranks->count && ranks->hosts > 1; /* only the list's end is cut */
    return whole_host && workers % ranks->first_host == 0 ? workers / ranks->first_host : 0;
}

/* Give the table's rows their unit and workers, or skip them if they are no allreduce. */
static enum status end_table(struct reading *reading)
{
    struct measurements *list = reading->list;
    const int ranks = reading->ranks.count;
    const double fewest = fmax(2, ceil(workers_for(reading->least_ratio) - 1e-9)),
                 most = floor(workers_for(reading->most_ratio) + 1e-9);
    int workers = fewest == most && most <= MEASURED_WORKERS_MOST ? (int)most : 0;
    if (ranks >= fewest && ranks <= most)
        workers = ranks;
    const bool reduce = reading->ranks.listed == ranks && ranks > 2 && most == 2; /* Its ratio is 1. */
    if (reading->run.other || reading->other || fewest > most || reduce) {
        TRY(measurements_skip(list, ranks == 1 && most < 2 ? SKIP_ALONE : SKIP_OTHER, list->count - reading->first));
        list->count = reading->first;
    } else if (list->count > reading->first && ranks > most) {
        return fail(STATUS_REFUSED,
                    "the log lists %d ranks, but the table that ends in line %zu is of at most %.0f: put each run into "
                    "its own file, or measure without NCCL_TESTS_SPLIT",
                    ranks, list->at, most);
    }
    for (size_t i = reading->first; i < list->count; i++) {
        list->row[i].workers = workers;
        list->row[i].nodes = workers > 0 ? nodes_of(&reading->ranks, workers) : 0;
        list->row[i].time_s *= reading->milliseconds ? 1000 : 1;
        list->row[i].in_place_s *= reading->milliseconds ? 1000 : 1;
        list->tool = "nccl-tests";
    }
    reading->first = list->count;
    reading->least_ratio = 0;
    reading->most_ratio = INFINITY;
    reading->milliseconds = reading->other = false;
    return STATUS_OK;
}

static enum status end_row(struct reading *reading)
{
    const struct measurement row = {.time_s = reading->time[0] * 1e-6,
                                    .in_place_s = reading->halves > 1 ? reading->time[1] * 1e-6 : (double)NAN};
    const double bytes = reading->bytes;
    const bool timed = reading->halves > 0;
    reading->bytes = reading->halves = reading->values = 0;
    if (bytes == 0)
        return STATUS_OK;
    if (!timed || isnan(row.time_s))
        return measurements_skip(reading->list, timed ? SKIP_IMPRECISE : SKIP_UNREADABLE, 1);
    return measurements_add(reading->list, reading->library, bytes, row);
}

static bool explains(double bytes, double time_us, double algbw)
{
    return fabs(bytes / time_us * 1e-3 - algbw) <= PRINTED + 0.02 * algbw;
}

/* Take the last three numbers as time, algbw and busbw, if they agree with the size. */
static bool take_half(struct reading *reading)
{
    const double algbw = reading->value[1], busbw = reading->value[2];
    double time = reading->value[0];
    if (reading->values < 3 || reading->halves == 2 || !(time > 0 && busbw >= 0 && busbw <= 2 * algbw + 3 * PRINTED))
        return false;
    if (reading->run.cputime) { /* With -C, only the bandwidths are those of the GPU. */
        time = algbw >= ALGBW_LEAST ? reading->bytes / algbw * 1e-3 : (double)NAN;
    } else if (!explains(reading->bytes, time, algbw)) {
        if (!explains(reading->bytes, time * 1000, algbw))
            return false;
        reading->milliseconds = true;
    }
    const double error = fmax(PRINTED, algbw >= 500 ? 0.051 : 0); /* Large values lose a decimal. */
    reading->least_ratio = fmax(reading->least_ratio, (busbw - error) / (algbw + error));
    if (algbw > error)
        reading->most_ratio = fmin(reading->most_ratio, (busbw + error) / (algbw - error));
    reading->time[reading->halves++] = time;
    reading->values = 0;
    return true;
}

bool log_is_type(const char *word)
{
    static const char *const types[] = {"float", "double", "half", "bfloat", "int", "uint", "char", "f8", "fp8"};
    for (size_t i = 0; i < sizeof types / sizeof *types; i++)
        if (name_begins(word, types[i]))
            return true;
    return false;
}

/* Start a row if the line holds its first part. *from becomes the word after the operation. */
static enum status begin_row(struct reading *reading, const struct log_line *line, int *from)
{
    struct measurements *list = reading->list;
    for (int k = 0; k + 3 < line->words; k++) {
        const double bytes = log_number(line->word[k]);
        if (!(bytes >= 0) || !(log_number(line->word[k + 1]) >= 0) || !log_is_type(line->word[k + 2]))
            continue;
        TRY(end_row(reading));
        if (list->count > reading->first && bytes < (double)list->row[list->count - 1].bytes)
            TRY(end_table(reading));
        const int rest = log_has(line, "NCCL") ? 0 : line->words - k - 4;
        if (!reading->run.headed)
            reading->run.extra = rest == 1 + 2 * (HALF + PER_ITERATION) ? PER_ITERATION : 0;
        const bool root =
            reading->run.headed ? reading->run.root && rest > 0 : rest == 1 + 2 * (HALF + reading->run.extra);
        reading->other |= name_begins(line->word[k + 3], "none") || (root && log_number(line->word[k + 4]) >= 0);
        reading->announced = false;
        reading->ranks.used = true;
        reading->bytes = bytes;
        TRY(measurements_skip(list, SKIP_UNREADABLE, bytes == 0));
        *from = k + 4;
        break;
    }
    return STATUS_OK;
}

static enum status read_row(struct reading *reading, const struct log_line *line)
{
    int k = 0;
    const int debug = log_find(line, "NCCL"), end = debug >= 0 ? debug : line->words;
    TRY(begin_row(reading, line, &k));
    for (; reading->bytes > 0 && k < end; k++) {
        const double value = log_number(line->word[k]);
        if (take_half(reading)) { /* Old versions print a small error in place of the count of wrong elements. */
            const int at = k + reading->run.wrong;
            const char *wrong = reading->run.extra >= 0 && at < end ? line->word[at] : "?";
            if (log_number(wrong) >= 1)
                TRY(measurements_failed(reading->list));
            /* sendrecv has the columns and the ratio of an allreduce on 2 GPUs, but checks nothing in place. */
            reading->other |= reading->halves == 2 && reading->checked && strcmp(wrong, "N/A") == 0;
            reading->checked = !isnan(log_number(wrong));
            k += reading->run.extra;
        } else if (!isnan(value) && (reading->values > 0 || value > 0)) {
            if (reading->values == 3)
                memmove(reading->value, reading->value + 1, (size_t)--reading->values * sizeof(double));
            reading->value[reading->values++] = value;
        }
    }
    reading->values = 0; /* Each half is written at once. */
    return reading->halves == 2 ? end_row(reading) : STATUS_OK;
}

static uint64_t hash_word(uint64_t hash, const char *word)
{
    return hash_bytes(hash, word, strlen(word));
}

/* "Rank 3 Group 0 Pid 17 on HOST device 3 [0000:07:00] NAME". Old versions print only the bus, as in [0x07]. */
static enum status read_rank(struct reading *reading, const struct log_line *line, int at, int device)
{
    struct ranks *ranks = &reading->ranks;
    const double rank = log_number(line->word[at + 1]);
    const char *bus = device + 2 < line->words ? line->word[device + 2] : "";
    const uint64_t host = hash_word(HASH_START, line->word[device - 1]),
                   gpu = hash_word(hash_word(host, bus), bus[0] != '\0' ? line->word[device + 1] : "");
    size_t h = 0;
    if (!(rank >= 0 && rank < MEASURED_WORKERS_MOST))
        return STATUS_OK;
    if (rank == 0 && !ranks->used && ranks->hosts == 1 && ranks->listed == ranks->count && reading->host[0] != host)
        return fail(STATUS_REFUSED,
                    "line %zu: several hosts have a rank 0, so each ran alone: rebuild nccl-tests with MPI=1, "
                    "or remove the unfinished run before this line",
                    reading->list->at);
    if (rank == 0 || ranks->used) {
        struct text name = {0};
        TRY(end_row(reading));
        TRY(end_table(reading));
        *ranks = (struct ranks){.device = gpu, .varied = strchr(bus, ':') != NULL};
        for (int k = device + 3; k < line->words; k++)
            text_addf(&name, k > device + 3 ? " %s" : "%s", line->word[k]);
        char *known = reading->list->conditions;
        if (name.length > 0 && known[0] != '\0' && strstr(name.data, known) == NULL && strstr(known, name.data) == NULL)
            text_addf(&reading->list->notes, "the runs are of %s and of %.80s: fit each cluster by itself\n", known,
                      name.data);
        (void)snprintf(known, sizeof reading->list->conditions, "%s", text_string(&name));
        text_release(&name);
    }
    while (h < ranks->hosts && reading->host[h] != host)
        h++;
    TRY(GROW_IN(&reading->memory, reading->host, reading->capacity, h + 1));
    reading->host[h] = host;
    ranks->hosts += h == ranks->hosts;
    ranks->first_host += h == 0;
    ranks->varied |= h == 0 && gpu != ranks->device;
    ranks->repeated |= ranks->listed++ > 0 && gpu == ranks->device;
    ranks->count = (int)fmax(ranks->count, rank + 1);
    return STATUS_OK;
}

/* "NCCL_ALGO=Ring" holds for the rest of the file. In a command or in NCCL's debug line, it holds for one run. */
static void read_algo(struct reading *reading, const struct log_line *line, int at)
{
    const char *value = strstr(line->word[at], "NCCL_ALGO") + strlen("NCCL_ALGO");
    const bool debug = log_has(line, "INFO") && log_has(line, "environment");
    const bool spaced = at + 2 < line->words && strcmp(line->word[at + 1], "=") == 0,
               colon = at + 1 < line->words && strcmp(value, ":") == 0;
    char algo[24];
    if (!(*value == '=' || spaced || colon || debug || log_has(line, "unset")) ||
        (line->word[0][0] == '#' && log_has(line, "export")))
        return;
    value = debug ? line->word[line->words - 1] : spaced || colon ? line->word[at + 1 + spaced] : value;
    value += strspn(value, "=\"'");
    (void)snprintf(algo, sizeof algo, "%.*s", (int)strcspn(value, "\"'.;)"), value);
    /* A script that is printed before its output names several values, and does not show which run has which. */
    const bool unclear = reading->announced && !debug && reading->library != measured_forced(algo);
    reading->library = measured_forced(unclear ? "" : algo);
    reading->announced |= algo[0] != '\0';
    reading->once = debug || log_has(line, "_perf");
}

static enum status read_line(struct reading *reading, const struct log_line *line)
{
    const int rank = log_find(line, "Rank"), device = log_find(line, "device"), algo = log_find(line, "NCCL_ALGO");
    const int algbw = log_find(line, "algbw");
    const bool begins = log_has(line, "Collective") && log_has(line, "starting"),
               ends = log_has(line, "Avg") && log_has(line, "bus"), heading = algbw > 0 && log_has(line, "type");
    if (algo >= 0)
        read_algo(reading, line, algo);
    if (log_has(line, "bounds") && log_has(line, "FAILED"))
        return measurements_failed(reading->list);
    if (rank >= 0 && device > rank + 3 && strcmp(line->word[device - 2], "on") == 0)
        return read_rank(reading, line, rank, device);
    if (!begins && !ends && !heading)
        return read_row(reading, line);
    TRY(end_row(reading));
    TRY(end_table(reading));
    reading->library = reading->once && (ends || !reading->announced) ? "nccl" : reading->library;
    reading->run = (struct run){.other = begins ? !log_has(line, "all_reduce") : heading && reading->run.other,
                                .headed = heading,
                                .root = log_has(line, "root"),
                                .cputime = log_has(line, "cputime")};
    for (int k = algbw + HALF - 1; heading && k < line->words; k++)
        if (strcmp(line->word[k], "algbw") == 0)
            reading->run.extra = k - algbw - HALF;
    if (heading && log_find(line, "wrong") > algbw + 2)
        reading->run.wrong = log_find(line, "wrong") - algbw - 2;
    return STATUS_OK;
}

enum status read_nccl_tests(struct log_line *line, struct measurements *list)
{
    struct reading reading = {.list = list, .library = "nccl", .first = list->count, .most_ratio = INFINITY};
    enum status status;
    while (log_next(line, list))
        TRY_TO(done, read_line(&reading, line));
    TRY_TO(done, end_row(&reading));
    status = end_table(&reading);
done:
    region_release(&reading.memory);
    return status;
}
