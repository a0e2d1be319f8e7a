/* time_table.c - reads times from a CSV or from JSON, such as those of chorale bench. Each CSV row becomes a JSON
 * object first, so that one function reads both. */
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "algos/layout.h"
#include "base/formats/json.h"
#include "base/formats/table.h"
#include "base/names.h"
#include "sim/logs/readers.h"

#define TIME_COLUMNS "time_us|time(us)|median_us|latency_us"

/* Return the member that has one of the names in "a|b", or NULL if it is missing or empty. */
static const json_t *member(const json_t *row, const char *names)
{
    const char *key;
    json_t *value;
    json_object_foreach((json_t *)row, key, value)
    {
        if (name_choose(key, names, NULL) >= 0 && !json_is_null(value) &&
            (!json_is_string(value) || json_string_length(value) > 0))
            return value;
    }
    return NULL;
}

static const char *word_of(const json_t *row, const char *names)
{
    return json_string_value(member(row, names));
}

static double number_of(const json_t *row, const char *names)
{
    const json_t *value = member(row, names);
    return json_is_number(value)   ? json_number_value(value)
           : json_is_string(value) ? log_number(json_string_value(value))
                                   : (double)NAN;
}

/* A size may have a unit, as in 4K. */
static double bytes_of(const json_t *row)
{
    size_t bytes = 0;
    const char *word = word_of(row, "bytes");
    return word != NULL && parse_size(word, &bytes) == STATUS_OK ? (double)bytes : number_of(row, "bytes");
}

static enum status count_of(const json_t *row, const char *names, size_t number, int *count)
{
    const double value = member(row, names) != NULL ? number_of(row, names) : 0;
    if (!(value >= 0 && value <= MEASURED_WORKERS_MOST && floor(value) == value))
        return fail(STATUS_FORMAT, "row %zu: \"%.*s\" is not a whole number up to %d: correct or remove the row",
                    number, (int)strcspn(names, "|"), names, MEASURED_WORKERS_MOST);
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
    const char *word = word_of(row, column);
    return word != NULL ? strcmp(word, wanted + 1) == 0 : number_of(row, column) == log_number(wanted + 1);
}

/* Rows of different clusters or conditions must not share a fit. */
static enum status check_alike(const json_t *first, const json_t *row)
{
    static const char *const columns[] = {"cluster", "run", "inject"};
    for (size_t k = 0; k < sizeof columns / sizeof *columns; k++) {
        const json_t *a = member(first, columns[k]), *b = member(row, columns[k]), *known = a != NULL ? a : b;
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
    const char *name = word_of(row, "allreduce|algorithm"), *tool = word_of(row, "tool|library");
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
    const char *network = word_of(row, "network"), *found = network != NULL ? strstr(network, key) : NULL;
    char digits[12];
    size_t bytes = 0;
    if (found != NULL && sscanf(found + strlen(key), "%10[0-9]", digits) == 1 &&
        parse_size(digits, &bytes) == STATUS_OK)
        list->segment = bytes;
}

static enum status read_row(const json_t *row, size_t number, struct measurements *list)
{
    const char *wire = word_of(row, "wire"), *dtype = word_of(row, "dtype"), *transport = word_of(row, "transport");
    const char *placement = word_of(json_object_get(row, "placement"), "nodes");
    struct measurement made = {.time_s = number_of(row, TIME_COLUMNS) * 1e-6,
                               .in_place_s = number_of(row, "in_place_us") * 1e-6,
                               .unpaused = transport != NULL};
    struct layout layout;
    if (number_of(row, "wrong") > 0)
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
    if (number_of(row, "node_gbit_s") > 0)
        list->node_bytes_per_s = number_of(row, "node_gbit_s") * 125e6;
    read_segment(row, list);
    const char *inject = word_of(row, "inject");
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
        if (isnan(bytes_of(row)) && number_of(row, TIME_COLUMNS) > 0)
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

static enum status add_table(const struct table *table, json_t *rows)
{
    const struct table_row *head = &table->row[0];
    for (const struct table_row *line = head + 1; line < head + table->rows; line++) {
        json_t *row = json_object();
        if (json_array_append_new(rows, row) != 0)
            return fail(STATUS_NO_MEMORY, "no memory for the rows of a table");
        for (size_t k = 0; k < line->cells && k < head->cells; k++) {
            double value = 0;
            const enum status status = table_number(table, line->cell[k], &value);
            if (status == STATUS_USAGE)
                return fail_context(status, "line %zu", line->line);
            const bool number = status >= 0 && strchr(line->cell[k], '_') == NULL; /* 2025_03_19 names a run */
            (void)json_object_set_new(row, head->cell[k], number ? json_number(value) : json_name(line->cell[k]));
        }
    }
    return STATUS_OK;
}

enum status read_time_table(const char *text, struct measurements *list)
{
    struct table table = {0};
    enum status status = STATUS_OK;
    json_t *document = json_loads(text, 0, NULL);
    if (document == NULL) {
        document = json_array();
        if (table_parse(text, "the table", "bytes", &table) >= 0)
            status = add_table(&table, document);
    }
    if (status >= 0)
        status = read_rows(json_is_array(document) ? document : json_object_get(document, "rows"), list);
    table_release(&table);
    json_decref(document);
    return status;
}
