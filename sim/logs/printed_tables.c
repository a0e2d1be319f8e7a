/* printed_tables.c - reads tables with blanks between their columns: those of the OSU and Intel MPI benchmarks, and of
 * all_reduce_bench.py (github.com/stas00/ml-engineering).
 *
 * A title names the collective, and a heading names the columns. Each row becomes a record for time_table.c. Debug lines
 * can come between the rows, so a table ends only at a title, at another heading, or where its sizes fall. */
#include <ctype.h>
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "base/formats/records.h"
#include "sim/logs/readers.h"

enum { COLUMNS = 8, STEP_MOST = 8 /* between the sizes before and after other output */ };

struct heading {
    char name[COLUMNS][40];
    int columns, size; /* the second is the index of the sizes */
};

/* These hold if the heading was filtered out. */
static const struct heading osu_heading = {{"size", "avg_us"}, 2, 0},
                            imb_heading = {{"size", "repetitions", "min", "max", "avg_us", "defects"}, 6, 0};

struct printed {
    const char *library, *tool; /* library is NULL if the rows are skipped, for `reason` */
    enum skip reason;
    int workers;
    struct heading heading;
    bool headed, interrupted; /* the table has had its heading; other output follows its last row or its heading */
    int cells;                /* of the last row that was read; 0 before the first */
    double bytes;
};

/* Return the count in words such as "#processes = 4", where the count is `offset` words from `part`. Returns 0 if there
 * is none. */
static int count_at(const struct log_line *line, const char *part, int offset)
{
    const int found = log_find(line, part), at = found + offset;
    const double count = found >= 0 && at >= 0 && at < line->words ? log_number(line->word[at]) : 0;
    return count >= 1 && count <= MEASURED_WORKERS_MOST ? (int)count : 0;
}

static void read_title(const struct log_line *line, struct printed *table)
{
    const bool osu = log_has(line, "OSU") && log_has(line, "Test"), imb = log_has(line, "Benchmarking");
    const int ranks = log_has(line, "over") ? count_at(line, "ranks", -1) : 0;
    if (osu || imb) {
        *table = (struct printed){.tool = osu ? "OSU" : "IMB", .heading = osu ? osu_heading : imb_heading};
        if (log_has(line, "Allreduce") && !log_has(line, "Non-blocking") && !log_has(line, "Persistent"))
            table->library = log_has(line, "CCL") ? "nccl" : "mpi";
    } else if (ranks > 0 && log_has(line, "all_reduce")) {
        *table = (struct printed){.library = "nccl", .tool = "all_reduce_bench.py", .workers = ranks};
    }
    const int workers =
        log_has(line, "simultaneous") ? count_at(line, "processes", -1) : count_at(line, "#processes", 2);
    table->workers = workers > 0 ? workers : table->workers;
}

/* A name can have several words, as in "Avg Latency(us)" or "Size (B)". */
static void read_heading(const struct log_line *line, struct printed *table)
{
    struct heading heading = {.size = -1};
    const int first = line->words > 0 && strcmp(line->word[0], "#") == 0;
    for (int k = first; k < line->words; k++) {
        const char *word = line->word[k];
        if (isdigit((unsigned char)word[0]))
            return;
        if (k == first || (word[0] != '(' && !record_is_called(line->word[k - 1], "avg|min|max|p50|p90|p95|p99|tail")))
            heading.columns++;
        char *name = heading.name[(heading.columns < COLUMNS ? heading.columns : COLUMNS) - 1];
        (void)snprintf(name + strlen(name), sizeof *heading.name - strlen(name), name[0] != '\0' ? " %s" : "%s", word);
        if (heading.columns <= 2 && record_is_called(word, "size|size(B)|#bytes|bytes|payload"))
            heading.size = heading.columns - 1;
    }
    if (heading.size < 0 || !(log_has(line, "(") || log_has(line, "[") || log_has(line, "bw")))
        return;
    if (table->tool == nullptr || (table->headed && memcmp(&heading, &table->heading, sizeof heading) != 0))
        *table = (struct printed){.reason = SKIP_UNTITLED};
    table->heading = heading;
    table->headed = true;
    table->interrupted = false;
    table->bytes = table->cells = 0;
}

/* Numbers that follow other output may be part of it. They must continue the table. */
static bool fits(const struct printed *table, const struct log_line *line, int cells, double bytes)
{
    const char *point = strchr(line->word[line->words - 1], '.');
    if (!line->ended && cells <= table->heading.size + 2 && (point == nullptr || strlen(point) < 3))
        return false; /* The file ends within the time. */
    if (table->cells == 0)
        return !table->interrupted || !table->headed || line->words == table->heading.columns;
    return cells == table->cells && (!table->interrupted || table->bytes == 0 ||
                                     (bytes <= STEP_MOST * table->bytes && fmod(bytes, table->bytes) == 0));
}

static enum status read_row(const struct log_line *line, int cells, double bytes, struct printed *table,
                            struct measurements *list)
{
    if (table->library != nullptr && cells == table->cells && bytes < table->bytes)
        *table = (struct printed){.reason = SKIP_UNTITLED, .heading = table->heading};
    if (table->library == nullptr)
        return measurements_skip(list, table->reason, 1);
    if (log_has(line, "Fail"))
        TRY(measurements_failed(list));
    if (!fits(table, line, cells, bytes))
        return measurements_skip(list, SKIP_UNREADABLE, 1);
    json_t *row = JSON_EXTEND(json_object(), {"allreduce", json_string(table->library)},
                              {"workers", json_integer(table->workers)});
    for (int k = 0; k < cells && k < table->heading.columns && k < COLUMNS; k++)
        (void)json_object_set_new(row, table->heading.name[k], json_name(line->word[k]));
    const size_t before = list->count;
    const enum status status = read_record(row, table->tool, list);
    json_decref(row);
    if (list->count > before) {
        table->cells = cells;
        table->bytes = bytes;
        table->interrupted = false;
    }
    return status;
}

enum status read_printed_tables(struct log_line *line, struct measurements *list)
{
    struct printed table = {};
    while (log_next(line, list)) {
        int cells = 0;
        size_t bytes = 0;
        while (cells < line->words && isdigit((unsigned char)line->word[cells][0]))
            cells++;
        const bool nccl_tests = line->words > 2 && log_is_type(line->word[2]);
        if (table.heading.columns > 0 && cells > table.heading.size && !nccl_tests &&
            parse_size(line->word[table.heading.size], &bytes) == STATUS_OK) {
            TRY(read_row(line, cells, (double)bytes, &table, list));
        } else {
            table.interrupted |= line->words > 0 || table.cells > 0;
            read_title(line, &table);
            read_heading(line, &table);
        }
    }
    return STATUS_OK;
}
