/* nccl_tests.c - reads the output of nccl-tests and rccl-tests.
 *
 * A row is "size count type op [root]", then "time algbw busbw wrong" out of place and in place. It is printed in three
 * parts, and debug lines can come between them. The bandwidths are redundant, so they reveal what a log does not say:
 * algbw = size / time gives the unit of time, and busbw / algbw = 2 (p - 1) / p gives the collective and the workers p.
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

struct reading {
    struct measurements *list;
    struct region memory;
    bool other;     /* the heading names another collective */
    uint64_t *host; /* hashes of the distinct hosts in the list of ranks */
    size_t hosts, capacity;
    int listed, ranks, first_host; /* lines of that list, its highest rank + 1, and the ranks on host[0] */

    size_t first;                   /* the first row of the current table */
    double least_ratio, most_ratio; /* the bounds that its rows set on busbw / algbw */
    bool milliseconds;

    double bytes, time[2], value[3]; /* the unfinished row; bytes is 0 if there is none */
    int halves, values;
};

/* The bounds of the worker count for a ratio of 2 (p - 1) / p. */
static double workers_for(double ratio)
{
    return ratio < 2 ? 2 / (2 - ratio) : (double)INFINITY;
}

static int nodes_of(const struct reading *reading, int workers)
{
    if (reading->listed == workers)
        return (int)reading->hosts;
    const bool whole_host = reading->listed == reading->ranks && reading->hosts > 1; /* only the list's end is cut */
    return whole_host && workers % reading->first_host == 0 ? workers / reading->first_host : 0;
}

/* Give the table's rows their unit and workers, or drop them if they are no allreduce. */
static enum status end_table(struct reading *reading)
{
    struct measurements *list = reading->list;
    const double fewest = fmax(2, ceil(workers_for(reading->least_ratio) - 1e-9)),
                 most = floor(workers_for(reading->most_ratio) + 1e-9);
    int workers = fewest == most && most <= MEASURED_WORKERS_MOST ? (int)most : 0;
    if (reading->ranks >= fewest && reading->ranks <= most)
        workers = reading->ranks;
    if (reading->other || fewest > most || (reading->listed == reading->ranks && reading->ranks > 2 && most == 2))
        list->count = reading->first; /* The last case is a reduce, whose ratio is 1. */
    else if (list->count > reading->first && reading->ranks > most)
        return fail(STATUS_REFUSED,
                    "the log lists %d ranks, but its bus bandwidths are those of at most %.0f: measure one group, "
                    "without NCCL_TESTS_SPLIT",
                    reading->ranks, most);
    for (size_t i = reading->first; i < list->count; i++) {
        list->row[i].workers = workers;
        list->row[i].nodes = workers > 0 ? nodes_of(reading, workers) : 0;
        list->row[i].time_s *= reading->milliseconds ? 1000 : 1;
        list->row[i].in_place_s *= reading->milliseconds ? 1000 : 1;
        list->tool = "nccl-tests";
    }
    reading->first = list->count;
    reading->least_ratio = 0;
    reading->most_ratio = INFINITY;
    reading->milliseconds = false;
    return STATUS_OK;
}

static enum status end_row(struct reading *reading)
{
    const struct measurement row = {.time_s = reading->time[0] * 1e-6,
                                    .in_place_s = reading->halves > 1 ? reading->time[1] * 1e-6 : (double)NAN};
    const double bytes = reading->halves > 0 ? reading->bytes : 0;
    reading->bytes = reading->halves = reading->values = 0;
    return measurements_add(reading->list, "nccl", bytes, row);
}

static bool explains(double bytes, double time_us, double algbw)
{
    return fabs(bytes / time_us * 1e-3 - algbw) <= PRINTED + 0.02 * algbw;
}

/* Take the last three numbers as time, algbw and busbw, if they agree with the size. */
static bool take_half(struct reading *reading)
{
    const double time = reading->value[0], algbw = reading->value[1], busbw = reading->value[2];
    if (reading->values < 3 || reading->halves == 2 || !(time > 0 && busbw >= 0 && busbw <= 2 * algbw + 3 * PRINTED))
        return false;
    if (!explains(reading->bytes, time, algbw)) {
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

static bool is_type(const char *word)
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
        if (!(bytes >= 0) || !(log_number(line->word[k + 1]) >= 0) || !is_type(line->word[k + 2]))
            continue;
        TRY(end_row(reading));
        if (list->count > reading->first && bytes < (double)list->row[list->count - 1].bytes)
            TRY(end_table(reading));
        reading->bytes = name_begins(line->word[k + 3], "none") ? 0 : bytes;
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
        if (take_half(reading)) { /* This word counts the wrong elements. Old versions print a small error. */
            if (value >= 1)
                TRY(measurements_failed(reading->list, "line", (size_t)line->number));
        } else if (!isnan(value) && (reading->values > 0 || value > 0)) {
            if (reading->values == 3)
                memmove(reading->value, reading->value + 1, (size_t)--reading->values * sizeof(double));
            reading->value[reading->values++] = value;
        }
    }
    reading->values = 0; /* Each half is written at once. */
    return reading->halves == 2 ? end_row(reading) : STATUS_OK;
}

/* "Rank 3 Group 0 Pid 17 on HOST device 3 [0x07] NAME" */
static enum status read_rank(struct reading *reading, const struct log_line *line, int at, int device)
{
    const double rank = log_number(line->word[at + 1]);
    const uint64_t host = hash_bytes(HASH_START, line->word[device - 1], strlen(line->word[device - 1]));
    size_t h = 0;
    if (!(rank >= 0 && rank < MEASURED_WORKERS_MOST))
        return STATUS_OK;
    if (rank == 0) {
        struct text name = {0};
        TRY(end_row(reading));
        TRY(end_table(reading));
        reading->hosts = 0;
        reading->listed = reading->ranks = reading->first_host = 0;
        for (int k = device + 3; k < line->words; k++)
            text_addf(&name, k > device + 3 ? " %s" : "%s", line->word[k]);
        (void)snprintf(reading->list->conditions, sizeof reading->list->conditions, "%s", text_string(&name));
        text_release(&name);
    }
    while (h < reading->hosts && reading->host[h] != host)
        h++;
    TRY(GROW_IN(&reading->memory, reading->host, reading->capacity, h + 1));
    reading->host[h] = host;
    reading->hosts += h == reading->hosts;
    reading->first_host += h == 0;
    reading->listed++;
    reading->ranks = (int)fmax(reading->ranks, rank + 1);
    return STATUS_OK;
}

static enum status read_line(struct reading *reading, const struct log_line *line)
{
    const int rank = log_find(line, "Rank"), device = log_find(line, "device");
    if (log_find(line, "bounds") >= 0 && log_find(line, "FAILED") >= 0)
        return measurements_failed(reading->list, "line", (size_t)line->number);
    if (rank >= 0 && device > rank + 3 && strcmp(line->word[device - 2], "on") == 0)
        return read_rank(reading, line, rank, device);
    if (log_find(line, "Collective") < 0 || log_find(line, "starting") < 0)
        return read_row(reading, line);
    TRY(end_row(reading));
    TRY(end_table(reading));
    reading->other = log_find(line, "all_reduce") < 0;
    return STATUS_OK;
}

enum status read_nccl_tests(struct log_line *line, struct measurements *list)
{
    struct reading reading = {.list = list, .first = list->count, .most_ratio = INFINITY};
    enum status status;
    while (log_next(line))
        TRY_TO(done, read_line(&reading, line));
    TRY_TO(done, end_row(&reading));
    status = end_table(&reading);
done:
    region_release(&reading.memory);
    return status;
}
