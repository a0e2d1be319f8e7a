/* time_table.c - interprets a table's rows by the names of their columns. They come from a CSV, from JSON such as
 * chorale bench's, or from printed_tables.c. */
#include <limits.h>
#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>

#include "algos/layout.h"
#include "base/formats/heading.h"
#include "base/names.h"
#include "sim/logs/readers.h"
#include "sim/logs/time_headings.h"

constexpr double SURELY_BYTES = 0x1p24; /* As KiB, this size would be 16 GiB. */

/* Some columns may name a benchmark, as in "osu_allgather". In the others, only the name of a collective counts. */
static bool is_other_collective(const json_t *row)
{
    static const char *const others[] = {"allgather", "reducescatter", "gather",   "scatter", "alltoall",
                                         "bcast",     "broadcast",     "sendrecv", "barrier", "p2p",
                                         "pingpong",  "hypercube",     "reduce"};
    const char *key;
    json_t *cell;
    json_object_foreach((json_t *)row, key, cell)
    {
        char plain[64] = "";
        size_t length = 0;
        for (const char *at = json_string_value(cell); at != nullptr && *at != '\0' && length < sizeof plain - 1; at++)
            if (strchr("_- ", *at) == nullptr)
                plain[length++] = name_lower(*at);
        for (size_t k = 0; k < countof(others); k++)
            if (strstr(plain, others[k]) != nullptr && strstr(plain, "allreduce") == nullptr &&
                (record_is_called(key, "collective|coll|name|op|operation|test|benchmark|tool") ||
                 (strcmp(plain, others[k]) == 0 && !record_is_called(key, "allreduce|algorithm|transport"))))
                return true;
    }
    return false;
}

/* A missing count is 0. */
static enum status count_of(const json_t *row, const char *names, const struct measurements *list, int *count)
{
    double value = 0;
    if (record_member(row, names) != nullptr && record_whole(row, names, 0, MEASURED_WORKERS_MOST, &value) < 0)
        return fail_context(STATUS_FORMAT, "%s %zu", list->unit, list->at);
    *count = (int)value;
    return STATUS_OK;
}

static bool is_selected(const json_t *row, const char *select)
{
    char column[64];
    const char *wanted = select != nullptr ? strchr(select, '=') : nullptr;
    if (wanted == nullptr)
        return true;
    (void)snprintf(column, sizeof column, "%.*s", (int)(wanted - select), select);
    const char *word = record_word(row, column);
    return word != nullptr ? strcmp(word, wanted + 1) == 0 : record_number(row, column) == log_number(wanted + 1);
}

/* Complete the latest error with the option that keeps only the rows with this value. --select takes one column, so a
 * second one needs another remedy. */
static enum status propose_selection(const struct measurements *list, const char *column, const json_t *value)
{
    struct text selection = {};
    struct text option = {};
    text_addf(&selection, "%s=", column);
    if (json_is_string(value))
        text_add(&selection, json_string_value(value));
    else
        text_add_real(&selection, json_number_value(value), 17);
    text_add_shell_word(&option, text_string(&selection));
    const bool can_select = list->select == nullptr && (json_is_string(value) || json_is_number(value));
    if (can_select)
        (void)fail(STATUS_REFUSED, "%s: choose some, as in --select=%s", status_message(), text_string(&option));
    else
        (void)fail(STATUS_REFUSED, "%s: put the rows of each %s into a file of their own", status_message(), column);
    text_release(&selection);
    text_release(&option);
    return STATUS_REFUSED;
}

/* Rows of different clusters or conditions must not share a fit. */
static enum status check_alike(const json_t *first, const json_t *row, const struct measurements *list)
{
    static const char *const columns[] = {"cluster", "run", "inject"};
    for (size_t k = 0; k < countof(columns); k++) {
        const json_t *of_first = record_member(first, columns[k]);
        const json_t *of_row = record_member(row, columns[k]);
        if (of_first == of_row || json_equal(of_first, of_row))
            continue;
        (void)fail(STATUS_REFUSED, "the rows differ in \"%s\", so one fit cannot hold", columns[k]);
        return propose_selection(list, columns[k], of_first != nullptr ? of_first : of_row);
    }
    return STATUS_OK;
}

/* A table without algorithms holds the times of a library: MPI if the benchmark is one of MPI's, else NCCL. */
static const char *allreduce_of(const json_t *row)
{
    const char *name = record_word(row, HEADINGS_ALGORITHM), *tool = record_word(row, "tool|library|backend");
    const char *forced = record_word(row, "nccl_algo|algo");
    if (name != nullptr && name_choose(name, "nccl|rccl", nullptr) < 0 &&
        (tool == nullptr || !name_begins(tool + 1, "ccl")))
        return measured_library(name) != nullptr ? measured_library(name) : name;
    if (name == nullptr && tool != nullptr &&
        (name_begins(tool, "osu") || name_begins(tool, "imb") || strstr(tool, "MPI") != nullptr ||
         name_same(tool, "mpi")))
        return "mpi";
    return measured_forced(forced != nullptr ? forced : name != nullptr ? name : "");
}

/* The times of an unknown library, such as Gloo, stand for NCCL's. So they must not mix with another library's. */
static enum status check_library(const json_t *row, const char **first, struct measurements *list)
{
    const char *column = record_word(row, "library") != nullptr ? "library" : "backend";
    const char *library = record_word(row, column);
    if (library == nullptr || !name_begins(allreduce_of(row), "nccl"))
        return STATUS_OK;
    const bool is_nccl = name_begins(library, "nccl") || name_begins(library, "rccl");
    const char *kind = is_nccl ? "nccl" : library;
    if (*first == nullptr && !is_nccl)
        text_addf(&list->notes, "%.200s: the times of %.40s count as those of nccl\n", list->name, library);
    if (*first == nullptr)
        *first = kind;
    if (name_same(*first, kind))
        return STATUS_OK;
    (void)fail(STATUS_REFUSED, "the rows are of %.40s and of %.40s, so one fit cannot hold", *first, kind);
    return propose_selection(list, column, record_member(row, column));
}

/* Up to 0.4.0, chorale bench named the segment size only in a description: "tcp, ..., segment 131072 B, window 32". */
static void read_described_segment(const json_t *row, struct measurements *list)
{
    static const char key[] = ", segment ";
    const char *network = record_word(row, "network"), *found = network != nullptr ? strstr(network, key) : nullptr;
    char digits[12];
    size_t bytes = 0;
    if (found != nullptr && sscanf(found + strlen(key), "%10[0-9]", digits) == 1 &&
        parse_size(digits, &bytes) == STATUS_OK)
        list->segment = bytes;
}

static void read_segment(const json_t *row, struct measurements *list)
{
    const double bytes = record_number(row, "network_segment");
    if (bytes >= 1 && bytes <= (double)INT_MAX)
        list->segment = (size_t)bytes;
    else
        read_described_segment(row, list);
}

enum status read_record(const json_t *row, const char *tool, struct measurements *list)
{
    const char *wire = record_word(row, "wire"), *dtype = record_word(row, "dtype"),
               *transport = record_word(row, "transport"), *allreduce = allreduce_of(row);
    const char *placement = record_word(json_object_get(row, "placement"), "nodes");
    const struct time_cells cells = time_cells_of(row);
    const double bytes = cells.of[TIMES_SIZE].value, algbw = cells.of[TIMES_ALGBW].value;
    struct measurement made = {.time_s = cells.of[TIMES_TIME].value,
                               .in_place_s = cells.of[TIMES_IN_PLACE].value,
                               .unpaused = transport != nullptr};
    struct layout layout;
    int per_node = 0, per_rank = 0;
    if (record_number(row, "wrong|#wrong|defects") > 0)
        TRY(measurements_failed(list));
    if (wire != nullptr && dtype != nullptr && strcmp(wire, dtype) != 0)
        return measurements_skip(list, SKIP_ENCODED, 1);
    if (isnan(made.time_s) && record_member(row, "algbw") != nullptr) { /* nccl-tests has microseconds and GB/s. */
        const double gb_s = record_number(row, "algbw");
        made.time_s = record_number(row, "time") * 1e-6;
        if (gb_s >= ALGBW_LEAST && fabs(log2(bytes / made.time_s * 1e-9 / gb_s)) > 1)
            return fail(STATUS_FORMAT, "%s %zu: the time has no unit: call its column time_us or time_ms", list->unit,
                        list->at);
    }
    if (isnan(made.time_s) && algbw < ALGBW_LEAST * 1e9)
        return measurements_skip(list, SKIP_IMPRECISE, 1);
    if (bytes < 1000 && bytes > floor(bytes) && record_number(row, "bytes|size") == bytes)
        return fail(STATUS_FORMAT,
                    "%s %zu: a size is no whole number of bytes: remove the marks between thousands, or "
                    "name the unit, as in size (MiB)",
                    list->unit, list->at);
    made.time_s = isnan(made.time_s) ? bytes / algbw : made.time_s;
    TRY(count_of(row, HEADINGS_WORKERS, list, &made.workers));
    TRY(count_of(row, HEADINGS_NODES, list, &made.nodes));
    TRY(count_of(row, HEADINGS_PER_NODE, list, &per_node));
    TRY(count_of(row, "gpus_per_rank", list, &per_rank));
    made.workers = made.workers > 0 ? made.workers : (int)fmin((double)made.nodes * per_node, MEASURED_WORKERS_MOST);
    made.nodes = made.nodes == 0 && per_node > 0 ? (made.workers + per_node - 1) / per_node : made.nodes;
    if (per_rank > 1 && record_member(row, "workers|gpus") == nullptr)
        made.workers = (int)fmin((double)made.workers * per_rank, MEASURED_WORKERS_MOST);
    if (placement != nullptr && layout_parse(placement, made.workers, &layout) >= 0) {
        made.nodes = layout.nodes;
        layout_release(&layout);
    } else if (made.nodes == 0 && transport != nullptr && strcmp(transport, "shm") == 0) {
        made.nodes = 1;
    }
    if (record_number(row, "node_gbit_s") > 0)
        list->node_bytes_per_s = record_number(row, "node_gbit_s") * 125e6;
    read_segment(row, list);
    if (transport != nullptr)
        measurements_set_transport(list, transport, record_word(row, "inject"));
    list->tool = transport != nullptr ? "chorale bench" : tool;
    struct measurement *last = list->count > 0 ? &list->row[list->count - 1] : nullptr;
    const char *flag = record_word(row, "in_place");
    const bool in_place = json_is_true(record_member(row, "in_place")) || record_number(row, "in_place") == 1 ||
                          (flag != nullptr && name_same(flag, "true"));
    if (in_place && last != nullptr && measured_library(allreduce) != nullptr &&
        strcmp(last->allreduce, allreduce) == 0 && (double)last->bytes == bytes && last->workers == made.workers &&
        isnan(last->in_place_s) && made.time_s >= 1e-9) {
        last->in_place_s = made.time_s; /* The two rows are of one run. */
        return STATUS_OK;
    }
    return measurements_add(list, allreduce, bytes, made);
}

/* ---- rows that may mean something else than their headings say ---- */

static bool is_from_nccl_tests(const json_t *row)
{
    return record_member(row, "algbw") != nullptr;
}

static bool is_text(const json_t *row, struct time_cell cell)
{
    const char *word = cell.heading != nullptr ? record_word(row, cell.heading) : nullptr;
    return word != nullptr && isnan(cell.value) && !cell_is_missing(word);
}

static bool is_unit(const json_t *row, struct time_cell cell, enum unit_kind kind)
{
    return is_text(row, cell) && heading_read(record_word(row, cell.heading)).has_unit[kind];
}

/* A remark is harmless, and so is a word such as "timeout" in place of a time. But words in both columns, or a unit,
 * would change the meaning of the rows below. */
static enum status check_numbers(const json_t *row, const struct time_cells *cells)
{
    const struct time_cell size = cells->of[TIMES_SIZE], time = cells->of[TIMES_TIME];
    const bool heads_rows =
        (is_text(row, size) && is_text(row, time)) || is_unit(row, size, UNIT_SIZE) || is_unit(row, time, UNIT_TIME);
    if (isnan(size.value) && (time.value > 0 || heads_rows))
        return fail(STATUS_FORMAT,
                    "the row has no size: write its bytes as 4096 or 4K below a heading with at most one "
                    "unit, and give another table its own file");
    if (is_text(row, time) && strpbrk(record_word(row, time.heading), "0123456789") != nullptr)
        return fail(STATUS_FORMAT, "the time \"%.60s\" is not one number with a clear unit: write it like 250 us",
                    record_word(row, time.heading));
    return STATUS_OK;
}

/* A column such as "unit" may belong to another figure, so it never sets a unit. But it must not contradict a unit that
 * the table's own heading does not state. */
static enum status check_column_of_units(const json_t *row, struct time_cell cell, enum unit_kind kind)
{
    const char *word = record_word(row, kind == UNIT_SIZE ? "size_unit|unit|units" : "time_unit|unit|units");
    const bool is_plain_number = cell.heading != nullptr && !isnan(record_number(row, cell.heading));
    const double unit = word != nullptr && is_plain_number ? unit_value(word, kind) : 0;
    if (unit == 0 || unit == cell.unit)
        return STATUS_OK;
    return fail(STATUS_FORMAT,
                "the unit %.20s is in a column of its own: write each size and time with its unit, as in 4 MiB", word);
}

/* A spreadsheet saves merged cells as one value and empty cells below it. */
static enum status check_filled(const json_t *first, const json_t *row)
{
    static const char *const columns[] = {HEADINGS_ALGORITHM, HEADINGS_WORKERS, HEADINGS_NODES, HEADINGS_PER_NODE};
    for (size_t k = 0; k < countof(columns); k++)
        if (record_member(row, columns[k]) == nullptr && record_member(first, columns[k]) != nullptr)
            return fail(STATUS_FORMAT,
                        "the row names no %.*s, and does not inherit the cell above: fill all such cells",
                        (int)strcspn(columns[k], "|"), columns[k]);
    return STATUS_OK;
}

/* Without a column of algorithms, all rows count as one library's. */
static enum status check_one_method(const json_t *first, const json_t *row, struct measurements *list)
{
    const char *usual = record_word(first, "method"), *own = record_word(row, "method");
    const char *remedy = list->takes_headings ? "pass --headings=allreduce=method" : "call it allreduce";
    if (record_word(row, HEADINGS_ALGORITHM) != nullptr || usual == nullptr || own == nullptr)
        return STATUS_OK;
    if (row == first)
        text_addf(&list->notes, "%.200s: the column method is ignored; if it names chorale's algorithms, %s\n",
                  list->name, remedy);
    if (name_same(usual, own))
        return STATUS_OK;
    return fail(STATUS_FORMAT,
                "the column method has both %.40s and %.40s: if these are chorale's algorithms, %s; otherwise choose "
                "one with --select=method=NAME",
                usual, own, remedy);
}

static bool has_bare_size(const json_t *row, struct time_cell size)
{
    return record_is_called(size.heading, HEADINGS_SIZE) && !isnan(record_number(row, size.heading));
}

static enum status check_row(const json_t *first, const json_t *row, const struct time_cells *cells,
                             struct measurements *list)
{
    const struct time_cell size = cells->of[TIMES_SIZE], time = cells->of[TIMES_TIME];
    const struct time_cell *tied = size.rival != nullptr ? &size : &time;
    if (tied->rival != nullptr && !is_from_nccl_tests(row))
        return fail(STATUS_FORMAT, "both \"%.60s\" and \"%.60s\" can be the %s: remove one%s", tied->heading,
                    tied->rival, tied == &size ? "size" : "time",
                    list->takes_headings ? ", or choose like --headings=size_kib=1,time_ms=2" : "");
    if (list->headings != nullptr || has_bare_size(row, size))
        TRY(check_column_of_units(row, size, UNIT_SIZE));
    if (list->headings != nullptr)
        TRY(check_column_of_units(row, time, UNIT_TIME));
    if (record_word(row, "transport") != nullptr) /* chorale bench writes complete rows. */
        return STATUS_OK;
    TRY(check_filled(first, row));
    return check_one_method(first, row, list);
}

/* ---- all rows ---- */

/* What the rows in use have shown so far. */
struct seen {
    const json_t *first;
    const char *library;
    double largest_bare_size; /* of those without a unit */
    bool has_decimal_prefix;
};

static void observe_size(const json_t *row, struct time_cell size, struct seen *seen)
{
    const char *cell = record_word(row, size.heading);
    const struct heading words = heading_read(cell != nullptr ? cell : size.heading);
    seen->has_decimal_prefix |= heading_has(&words, "kb|mb|gb");
    if (has_bare_size(row, size) && !is_from_nccl_tests(row) && record_word(row, "size_unit") == nullptr)
        seen->largest_bare_size = fmax(seen->largest_bare_size, size.value);
}

static void note_sizes(const struct seen *seen, struct measurements *list)
{
    if (seen->has_decimal_prefix)
        text_addf(&list->notes,
                  "%.200s: KB, MB and GB count as powers of 1024, as in nccl-tests; if yours are powers of 1000, write "
                  "bytes\n",
                  list->name);
    if (seen->largest_bare_size == 0)
        return;
    text_addf(&list->notes, "%.200s: the size has no unit, so it counts bytes\n", list->name);
    if (seen->largest_bare_size < SURELY_BYTES)
        (void)snprintf(list->doubtful_sizes, sizeof list->doubtful_sizes, "%s", list->name);
}

static enum status read_row(const json_t *row, struct seen *seen, struct measurements *list)
{
    const struct time_cells cells = time_cells_of(row);
    if (!is_selected(row, list->select))
        return measurements_skip(list, SKIP_UNSELECTED, 1);
    if (is_other_collective(row))
        return measurements_skip(list, SKIP_OTHER, 1);
    if (check_numbers(row, &cells) < 0)
        return fail_context(STATUS_FORMAT, "%s %zu", list->unit, list->at);
    if (isnan(cells.of[TIMES_SIZE].value))
        return measurements_skip(list, SKIP_UNREADABLE, 1);
    if (seen->first == nullptr)
        seen->first = row;
    if (check_row(seen->first, row, &cells, list) < 0)
        return fail_context(STATUS_FORMAT, "%s %zu", list->unit, list->at);
    observe_size(row, cells.of[TIMES_SIZE], seen);
    TRY(check_alike(seen->first, row, list));
    TRY(check_library(row, &seen->library, list));
    return read_record(row, "a table", list);
}

static enum status read_rows(const json_t *rows, struct measurements *list)
{
    struct seen seen = {};
    list->unit = list->takes_headings ? "line" : "row";
    if (json_array_size(rows) > 0) /* The other readers may have seen the same rows. */
        memset(list->skipped, 0, sizeof list->skipped);
    for (size_t i = 0; i < json_array_size(rows); i++) {
        const json_t *row = json_array_get(rows, i);
        list->at = list->takes_headings ? (size_t)json_integer_value(json_object_get(row, RECORD_LINE)) : i + 1;
        TRY(read_row(row, &seen, list));
    }
    if (seen.first == nullptr && list->skipped[SKIP_UNSELECTED] > 0 && list->skipped[SKIP_OTHER] == 0)
        return fail(STATUS_USAGE, "--select=%.80s matches no row: name a column and one of its values", list->select);
    note_sizes(&seen, list);
    return STATUS_OK;
}

enum status read_time_table(const char *text, struct measurements *list)
{
    json_t *rows = nullptr;
    enum status status = STATUS_OK;
    if (list->headings != nullptr || !records_of_json(text, &rows, nullptr)) {
        json_decref(rows);
        rows = json_array();
        status = time_records(text, list->headings, list->decimal, rows);
        list->takes_headings = status == STATUS_OK;
    }
    if (status >= 0)
        status = read_rows(rows, list);
    json_decref(rows);
    return status;
}
