/* time_table.c - interprets the rows of a CSV or of JSON, such as those of chorale bench. */
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "algos/layout.h"
#include "base/formats/records.h"
#include "base/names.h"
#include "sim/logs/readers.h"

#define TIME_COLUMNS "time_us|time(us)|median_us|latency_us"

/* A size may have a unit, as in 4K. */
static double bytes_of(const json_t *row)
{
    size_t bytes = 0;
    const char *word = record_word(row, "bytes");
    return word != NULL && parse_size(word, &bytes) == STATUS_OK ? (double)bytes : record_number(row, "bytes");
}

/* A missing count is 0. */
static enum status count_of(const json_t *row, const char *names, size_t number, int *count)
{
    double value = 0;
    if (record_member(row, names) != NULL && record_whole(row, names, 0, MEASURED_WORKERS_MOST, &value) < 0)
        return fail_context(STATUS_FORMAT, "row %zu", number);
    *count = (int)value;
    return STATUS_OK;
}

static bool is_selected(const json_t *row, const char *select)
{
    char column[64];
    const char *wanted = select != NULL ? strchr(select, '=') : NULL;
    if (wanted == NULL)
        return true;
    (void)snprintf(column, sizeof column, "%.*s", (int)(wanted - select), select);
    const char *word = record_word(row, column);
    return word != NULL ? strcmp(word, wanted + 1) == 0 : record_number(row, column) == log_number(wanted + 1);
}

/* Rows of different clusters or conditions must not share a fit. */
static enum status check_alike(const json_t *first, const json_t *row)
{
    static const char *const columns[] = {"cluster", "run", "inject"};
    for (size_t k = 0; k < sizeof columns / sizeof *columns; k++) {
        const json_t *a = record_member(first, columns[k]), *b = record_member(row, columns[k]),
                     *known = a != NULL ? a : b;
        if (a != b && !json_equal(a, b))
            return fail(STATUS_REFUSED,
                        "the rows differ in \"%s\", so one fit cannot hold: choose some with --select=%s=%.60s",
                        columns[k], columns[k], json_is_string(known) ? json_string_value(known) : "VALUE");
    }
    return STATUS_OK;
}

/* A table without algorithms holds the times of a library: MPI if the benchmark is one of MPI's, else NCCL. */
static const char *allreduce_of(const json_t *row)
{
    const char *name = record_word(row, "allreduce|algorithm"), *tool = record_word(row, "tool|library");
    if (name != NULL)
        return name_choose(name, "nccl|rccl", NULL) >= 0 ? "nccl" : name_same(name, "mpi") ? "mpi" : name;
    return tool != NULL && (name_begins(tool, "osu") || name_begins(tool, "imb") || strstr(tool, "MPI") != NULL ||
                            name_same(tool, "mpi"))
               ? "mpi"
               : "nccl";
}

/* chorale bench describes its network as "tcp, ..., segment 131072 B, window 32". */
static void read_segment(const json_t *row, struct measurements *list)
{
    static const char key[] = ", segment ";
    const char *network = record_word(row, "network"), *found = network != NULL ? strstr(network, key) : NULL;
    char digits[12];
    size_t bytes = 0;
    if (found != NULL && sscanf(found + strlen(key), "%10[0-9]", digits) == 1 &&
        parse_size(digits, &bytes) == STATUS_OK)
        list->segment = bytes;
}

static enum status read_row(const json_t *row, size_t number, struct measurements *list)
{
    const char *wire = record_word(row, "wire"), *dtype = record_word(row, "dtype"),
               *transport = record_word(row, "transport");
    const char *placement = record_word(json_object_get(row, "placement"), "nodes");
    struct measurement made = {.time_s = record_number(row, TIME_COLUMNS) * 1e-6,
                               .in_place_s = record_number(row, "in_place_us") * 1e-6,
                               .unpaused = transport != NULL};
    struct layout layout;
    if (record_number(row, "wrong") > 0)
        TRY(measurements_failed(list, "row", number));
    if (wire != NULL && dtype != NULL && strcmp(wire, dtype) != 0)
        return STATUS_OK;
    TRY(count_of(row, "workers|ranks|gpus", number, &made.workers));
    TRY(count_of(row, "nodes", number, &made.nodes));
    if (placement != NULL && layout_parse(placement, made.workers, &layout) >= 0) {
        made.nodes = layout.nodes;
        layout_release(&layout);
    } else if (made.nodes == 0 && transport != NULL && strcmp(transport, "shm") == 0) {
        made.nodes = 1;
    }
    if (record_number(row, "node_gbit_s") > 0)
        list->node_bytes_per_s = record_number(row, "node_gbit_s") * 125e6;
    read_segment(row, list);
    const char *inject = record_word(row, "inject");
    if (transport != NULL)
        (void)snprintf(list->conditions, sizeof list->conditions, "%s%s%s", transport,
                       inject != NULL ? " with --inject=" : "", inject != NULL ? inject : "");
    list->tool = transport != NULL ? "chorale bench" : "a table";
    return measurements_add(list, allreduce_of(row), bytes_of(row), made);
}

static enum status read_rows(const json_t *rows, struct measurements *list)
{
    const json_t *first = NULL;
    for (size_t i = 0; i < json_array_size(rows); i++) {
        const json_t *row = json_array_get(rows, i);
        if (isnan(bytes_of(row)) && record_number(row, TIME_COLUMNS) > 0)
            return fail(STATUS_FORMAT, "row %zu has a time but no size: write its bytes as 4096 or 4K", i + 1);
        if (isnan(bytes_of(row)) || !is_selected(row, list->select))
            continue;
        first = first != NULL ? first : row;
        TRY(check_alike(first, row));
        TRY(read_row(row, i + 1, list));
    }
    if (first == NULL && json_array_size(rows) > 0 && list->select != NULL)
        return fail(STATUS_USAGE, "--select=%.80s matches no row: name a column and one of its values", list->select);
    return STATUS_OK;
}

enum status read_time_table(const char *text, struct measurements *list)
{
    json_t *rows = NULL;
    enum status status = records_of_table(text, &rows);
    if (status >= 0)
        status = read_rows(rows, list);
    json_decref(rows);
    return status;
}
