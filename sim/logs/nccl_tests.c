/* nccl_tests.c - reads the output of nccl-tests and rccl-tests.
 *
 * A row is "size count type op [root]", then two halves "time algbw busbw wrong": out of place and in place. It is
 * printed in these three parts, and debug lines can come between them. The bandwidths are redundant, so they reveal what
 * a log does not say: algbw = size / time gives the unit of time, and busbw / algbw = 2 (p - 1) / p gives the collective
 * and the workers p. The heading, unless it was filtered out, tells of further columns, and of times that are not the
 * GPU's. nccl_ranks.c reads the list of ranks, nccl_algo.c the value of NCCL_ALGO, and nccl_channels.c the channels.
 *
 * Source: doc/PERFORMANCE.md of github.com/NVIDIA/nccl-tests. */
#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>

#include "base/names.h"
#include "sim/logs/nccl_algo.h"
#include "sim/logs/nccl_channels.h"
#include "sim/logs/nccl_ranks.h"
#include "sim/logs/readers.h"

constexpr double ROUNDING = 0.0051;       /* This is the rounding error of a bandwidth with two decimals, in GB/s. */
constexpr double COARSE_ROUNDING = 0.051; /* This is the error with one decimal. */
constexpr int COARSE_FROM = 500;          /* From this algbw on, a bandwidth can be printed with one decimal only. */
constexpr double ALGBW_TOLERANCE = 0.02;  /* A time is rounded too, so size / time may miss algbw by this fraction. */
constexpr int RATIO_LIMIT = 2;            /* busbw / algbw approaches this value as the workers grow. */
constexpr double WORKERS_SLACK =
    1e-9; /* This keeps an error of floating point from excluding a whole number of workers. */
constexpr int MS_TO_US = 1000;
constexpr double US_TO_S = 1e-6;
constexpr double BYTES_PER_US_TO_GB_S = 1e-3;

/* These are the columns of a row's first part. A column for the root may follow them. */
enum { COLUMN_SIZE, COLUMN_COUNT, COLUMN_TYPE, COLUMN_OP, LEADING_COLUMNS };
/* Each half begins with these numbers. */
enum { HALF_TIME, HALF_ALGBW, HALF_BUSBW, HALF_NUMBERS };
enum { OUT_OF_PLACE, IN_PLACE, HALVES };
enum {
    USUAL_HALF_COLUMNS = HALF_NUMBERS + 1, /* The numbers are followed by #wrong. */
    PER_ITERATION_COLUMNS = 4              /* The option -I adds so many to each half. */
};

/* What the title and the heading say about the rows below them. */
struct format {
    bool is_other_collective; /* The title names another collective. */
    bool has_heading;
    bool has_root;
    bool has_cpu_times; /* With -C, only the bandwidths are those of the GPU. */
    int half_columns;
    int columns_before_wrong; /* those between busbw and #wrong */
};

/* The rows of one run, whose sizes do not fall. They are at the end of the list of measurements. */
struct table {
    size_t first_row;
    double least_ratio; /* The rows set these two bounds on busbw / algbw. */
    double most_ratio;
    bool in_milliseconds;
    bool is_other_collective; /* Its rows show another collective. */
};

struct half {
    bool has_time;   /* The GPU's time is printed, or algbw has enough digits to give it. */
    double time;     /* in the table's unit */
    bool is_checked; /* It has a count of wrong elements. */
};

/* The row that is being read. */
struct row {
    bool is_open; /* Its first part was read, and it has not ended. */
    double bytes;
    struct half half[HALVES];
    int halves;
};

/* The latest numbers of a line, which may turn out to be those of a half. */
struct window {
    double number[HALF_NUMBERS];
    int count;
};

struct reader {
    struct measurements *list;
    struct nccl_algo algo;
    struct nccl_ranks ranks;
    struct nccl_channels channels;
    struct format format;
    struct table table;
    struct row row;
};

/* ---- tables ---- */

/* The worker counts that agree with a table's bandwidths. No allreduce does if fewest > most. */
struct worker_range {
    double fewest;
    double most;
};

static struct table empty_table(const struct measurements *list)
{
    return (struct table){.first_row = list->count, .least_ratio = 0, .most_ratio = INFINITY};
}

static size_t table_rows(const struct reader *reader)
{
    return reader->list->count - reader->table.first_row;
}

/* Solve ratio = 2 (p - 1) / p for the workers p. */
static double workers_for(double ratio)
{
    return ratio < RATIO_LIMIT ? RATIO_LIMIT / (RATIO_LIMIT - ratio) : (double)INFINITY;
}

static struct worker_range possible_workers(const struct table *table)
{
    const double fewest = ceil(workers_for(table->least_ratio) - WORKERS_SLACK);
    const double most = floor(workers_for(table->most_ratio) + WORKERS_SLACK);
    return (struct worker_range){.fewest = fmax(2, fewest), .most = most};
}

/* Return false if neither the list of ranks nor the bandwidths tell the workers. */
static bool find_workers(const struct nccl_ranks *ranks, struct worker_range range, int *workers)
{
    const bool ranks_agree = ranks->count >= range.fewest && ranks->count <= range.most;
    if (ranks_agree) {
        *workers = ranks->count;
        return true;
    }
    const bool is_unique = range.fewest == range.most;
    if (is_unique && range.most <= MEASURED_WORKERS_MOST) {
        *workers = (int)range.most;
        return true;
    }
    return false;
}

static bool is_allreduce(const struct reader *reader, struct worker_range range)
{
    if (reader->format.is_other_collective || reader->table.is_other_collective)
        return false;
    if (range.fewest > range.most)
        return false;
    /* A reduce has the ratio 1 on any number of workers, which an allreduce has only on 2. */
    const bool lists_more_than_two = nccl_ranks_are_gapless(&reader->ranks) && reader->ranks.count > 2;
    const bool is_reduce = lists_more_than_two && range.most == 2;
    return !is_reduce;
}

static enum status skip_table(struct reader *reader, struct worker_range range)
{
    const bool is_one_gpu = reader->ranks.count == 1 && range.most < 2;
    TRY(measurements_skip(reader->list, is_one_gpu ? SKIP_ALONE : SKIP_OTHER, table_rows(reader)));
    reader->list->count = reader->table.first_row;
    return STATUS_OK;
}

static enum status describe_run(struct reader *reader, int workers, struct logged_run *run)
{
    struct measurements *list = reader->list;
    run->channels = reader->channels.of_rows;
    (void)snprintf(run->gpu, sizeof run->gpu, "%s", list->conditions);
    return nccl_ranks_copy_hosts(&reader->ranks, workers, &list->runs, run);
}

/* Give the table's rows their unit and their run, and their workers and nodes if the log tells them. */
static enum status complete_table(struct reader *reader, struct worker_range range)
{
    struct measurements *list = reader->list;
    if (table_rows(reader) == 0)
        return STATUS_OK;
    if (reader->ranks.count > range.most)
        return fail(STATUS_REFUSED,
                    "the log lists %d ranks, but the table that ends in line %zu is of at most %.0f: put each run into "
                    "its own file, or measure without NCCL_TESTS_SPLIT",
                    reader->ranks.count, list->at, range.most);

    int workers = 0;
    int nodes = 0;
    const bool has_workers = find_workers(&reader->ranks, range, &workers);
    if (has_workers)
        (void)nccl_ranks_find_nodes(&reader->ranks, workers, &nodes);
    struct logged_run *run;
    TRY(NEW_IN(&list->runs, run, 1));
    TRY(describe_run(reader, workers, run));
    for (size_t i = reader->table.first_row; i < list->count; i++) {
        struct measurement *row = &list->row[i];
        row->workers = workers;
        row->nodes = nodes;
        row->run = run;
        if (reader->table.in_milliseconds) {
            row->time_s *= MS_TO_US;
            row->in_place_s *= MS_TO_US;
        }
    }
    list->tool = "nccl-tests";
    return STATUS_OK;
}

static enum status end_table(struct reader *reader)
{
    const struct worker_range range = possible_workers(&reader->table);
    if (is_allreduce(reader, range))
        TRY(complete_table(reader, range));
    else
        TRY(skip_table(reader, range));
    reader->table = empty_table(reader->list);
    return STATUS_OK;
}

/* ---- the halves of a row ---- */

static void window_push(struct window *window, double number)
{
    if (window->count == HALF_NUMBERS) {
        window->count--;
        memmove(window->number, window->number + 1, (size_t)window->count * sizeof *window->number);
    }
    window->number[window->count] = number;
    window->count++;
}

/* A half begins with a time, so the first number must be positive. */
static void window_add_word(struct window *window, const char *word)
{
    const double number = log_number(word);
    if (isnan(number))
        return;
    if (window->count > 0 || number > 0)
        window_push(window, number);
}

static bool time_gives_algbw(double bytes, double time_us, double algbw)
{
    return fabs(bytes / time_us * BYTES_PER_US_TO_GB_S - algbw) <= ROUNDING + ALGBW_TOLERANCE * algbw;
}

/* Return true if the numbers can be the time, algbw and busbw of the open row. */
static bool is_half(const struct reader *reader, const struct window *window)
{
    if (window->count < HALF_NUMBERS || reader->row.halves == HALVES)
        return false;
    const double time = window->number[HALF_TIME];
    const double algbw = window->number[HALF_ALGBW];
    const double busbw = window->number[HALF_BUSBW];
    const double busbw_most = RATIO_LIMIT * algbw + (RATIO_LIMIT + 1) * ROUNDING; /* Both bandwidths are rounded. */
    const bool is_plausible = time > 0 && busbw >= 0 && busbw <= busbw_most;
    if (!is_plausible)
        return false;
    if (reader->format.has_cpu_times)
        return true;
    const double bytes = reader->row.bytes;
    return time_gives_algbw(bytes, time, algbw) || time_gives_algbw(bytes, time * MS_TO_US, algbw);
}

static void narrow_ratio(struct table *table, double algbw, double busbw)
{
    const double error = algbw >= COARSE_FROM ? COARSE_ROUNDING : ROUNDING;
    table->least_ratio = fmax(table->least_ratio, (busbw - error) / (algbw + error));
    if (algbw > error)
        table->most_ratio = fmin(table->most_ratio, (busbw + error) / (algbw - error));
}

/* Add a half to the open row. is_half() must have accepted the numbers. */
static void add_half(struct reader *reader, const struct window *window)
{
    struct row *row = &reader->row;
    struct half *half = &row->half[row->halves];
    const double algbw = window->number[HALF_ALGBW];
    if (!reader->format.has_cpu_times) {
        half->has_time = true;
        half->time = window->number[HALF_TIME];
        if (!time_gives_algbw(row->bytes, half->time, algbw))
            reader->table.in_milliseconds = true;
    } else if (algbw >= ALGBW_LEAST) {
        half->has_time = true;
        half->time = row->bytes / algbw * BYTES_PER_US_TO_GB_S;
    }
    narrow_ratio(&reader->table, algbw, window->number[HALF_BUSBW]);
    row->halves++;
}

/* Read the column #wrong of the latest half. */
static enum status read_wrong(struct reader *reader, const char *word)
{
    struct row *row = &reader->row;
    const double wrong = log_number(word);
    if (wrong >= 1) /* Old versions print a small error in place of the count of wrong elements. */
        TRY(measurements_failed(reader->list));
    row->half[row->halves - 1].is_checked = !isnan(wrong);

    /* sendrecv has the columns and the ratio of an allreduce on 2 GPUs, but checks nothing in place. */
    const bool is_unchecked_in_place = row->halves == HALVES && strcmp(word, "N/A") == 0;
    if (is_unchecked_in_place && row->half[OUT_OF_PLACE].is_checked)
        reader->table.is_other_collective = true;
    return STATUS_OK;
}

/* Look for halves of the open row, from word `from` up to any debug message. Each half is printed at once, so it lies
 * within one line. It counts only if a word follows its numbers. */
static enum status read_halves(struct reader *reader, const struct log_line *line, int from)
{
    const struct format *format = &reader->format;
    const bool has_wrong_column = format->half_columns >= USUAL_HALF_COLUMNS;
    const int debug_at = log_find(line, "NCCL");
    const int end = debug_at >= 0 ? debug_at : line->words;
    struct window window = {};
    int at = from;
    while (at < end) {
        if (!is_half(reader, &window)) {
            window_add_word(&window, line->word[at]);
            at++;
            continue;
        }
        add_half(reader, &window);
        window.count = 0;
        const int wrong_at = at + format->columns_before_wrong;
        if (has_wrong_column && wrong_at < end)
            TRY(read_wrong(reader, line->word[wrong_at]));
        at += format->half_columns - HALF_NUMBERS;
    }
    return STATUS_OK;
}

/* ---- rows ---- */

/* Append the open row, if there is one. Its times count as microseconds until its table ends. */
static enum status end_row(struct reader *reader)
{
    const struct row row = reader->row;
    reader->row = (struct row){};
    if (!row.is_open)
        return STATUS_OK;
    if (row.halves == 0)
        return measurements_skip(reader->list, SKIP_UNREADABLE, 1);
    if (!row.half[OUT_OF_PLACE].has_time)
        return measurements_skip(reader->list, SKIP_IMPRECISE, 1);

    struct measurement measured = {.time_s = row.half[OUT_OF_PLACE].time * US_TO_S, .in_place_s = NAN};
    if (row.half[IN_PLACE].has_time)
        measured.in_place_s = row.half[IN_PLACE].time * US_TO_S;
    return measurements_add(reader->list, reader->algo.library, row.bytes, measured);
}

bool log_is_type(const char *word)
{
    static const char *const types[] = {"float", "double", "half", "bfloat", "int", "uint", "char", "f8", "fp8"};
    for (size_t i = 0; i < countof(types); i++)
        if (name_begins(word, types[i]))
            return true;
    return false;
}

/* Return the index of the word where a row's first part begins, or -1. */
static int find_row_start(const struct log_line *line)
{
    for (int at = 0; at + LEADING_COLUMNS <= line->words; at++) {
        char *const *column = &line->word[at];
        const bool has_sizes = log_number(column[COLUMN_SIZE]) >= 0 && log_number(column[COLUMN_COUNT]) >= 0;
        if (has_sizes && log_is_type(column[COLUMN_TYPE]))
            return at;
    }
    return -1;
}

/* Return how many words follow the operation in a whole row that has a root. */
static int words_with_root(int half_columns)
{
    return 1 + HALVES * half_columns;
}

/* Without a heading, only the number of words after the operation tells the columns. */
static void infer_columns(struct format *format, int words_after_op)
{
    const int long_half = USUAL_HALF_COLUMNS + PER_ITERATION_COLUMNS;
    const bool has_long_halves = words_after_op == words_with_root(long_half);
    format->half_columns = has_long_halves ? long_half : USUAL_HALF_COLUMNS;
    format->has_root = words_after_op == words_with_root(format->half_columns);
}

/* The sizes of a run rise, so a smaller one belongs to the next run. */
static bool starts_next_table(const struct reader *reader, double bytes)
{
    const struct measurements *list = reader->list;
    return table_rows(reader) > 0 && bytes < (double)list->row[list->count - 1].bytes;
}

/* End the open row, and begin the one whose first part is at word `start`. */
static enum status begin_row(struct reader *reader, const struct log_line *line, int start)
{
    char *const *column = &line->word[start];
    const double bytes = log_number(column[COLUMN_SIZE]);
    TRY(end_row(reader));
    if (starts_next_table(reader, bytes))
        TRY(end_table(reader));

    /* In a line with a debug message, the words after the operation cannot be taken for columns. */
    const bool has_debug_message = log_has(line, "NCCL");
    const int words_after_op = has_debug_message ? 0 : line->words - start - LEADING_COLUMNS;
    if (!reader->format.has_heading)
        infer_columns(&reader->format, words_after_op);

    /* An allreduce has an operation, and its root is -1. */
    const bool lacks_op = name_begins(column[COLUMN_OP], "none");
    const bool shows_root = reader->format.has_root && words_after_op > 0;
    const bool is_rooted = shows_root && log_number(column[LEADING_COLUMNS]) >= 0;
    if (lacks_op || is_rooted)
        reader->table.is_other_collective = true;

    nccl_algo_note_row(&reader->algo);
    nccl_channels_note_row(&reader->channels);
    reader->ranks.is_followed_by_row = true;
    if (bytes == 0)
        return measurements_skip(reader->list, SKIP_UNREADABLE, 1);
    reader->row = (struct row){.is_open = true, .bytes = bytes};
    return STATUS_OK;
}

/* Read the parts of a row that the line holds, if any. */
static enum status read_row(struct reader *reader, const struct log_line *line)
{
    const int start = find_row_start(line);
    int halves_from = 0;
    if (start >= 0) {
        TRY(begin_row(reader, line, start));
        halves_from = start + LEADING_COLUMNS;
    }
    if (reader->row.is_open)
        TRY(read_halves(reader, line, halves_from));
    if (reader->row.halves == HALVES)
        TRY(end_row(reader));
    return STATUS_OK;
}

/* ---- the lines around the rows ---- */

static enum status read_rank(struct reader *reader, const struct log_line *line)
{
    struct nccl_rank rank;
    if (!nccl_rank_parse(line, &rank))
        return STATUS_OK;
    TRY(nccl_ranks_check_one_job(&reader->ranks, &rank, reader->list->at));
    const bool begins_run = rank.is_first || reader->ranks.is_followed_by_row;
    if (begins_run) {
        TRY(end_row(reader));
        TRY(end_table(reader));
        const bool follows_aborted_run = reader->ranks.lines > 0 && !reader->ranks.is_followed_by_row;
        nccl_channels_restart(&reader->channels, follows_aborted_run);
        nccl_ranks_restart(&reader->ranks, &rank);
        TRY(nccl_rank_note_gpu(&rank, line, reader->list));
    }
    return nccl_ranks_add(&reader->ranks, &rank);
}

/* A title is "# Collective test starting: all_reduce_perf". */
static bool is_title(const struct log_line *line)
{
    return log_has(line, "Collective") && log_has(line, "starting");
}

/* A heading is "# size count type redop root time algbw busbw #wrong time algbw busbw #wrong". */
static bool is_heading(const struct log_line *line)
{
    return log_find(line, "algbw") > 0 && log_has(line, "type");
}

/* A summary is "# Avg bus bandwidth : 12.3". */
static bool is_summary(const struct log_line *line)
{
    return log_has(line, "Avg") && log_has(line, "bus");
}

/* A failed check is reported as "# Out of bounds values : 8 FAILED". */
static bool is_failed_check(const struct log_line *line)
{
    return log_has(line, "bounds") && log_has(line, "FAILED");
}

/* The distance between the two columns algbw is the width of a half. */
static void read_heading(struct format *format, const struct log_line *line)
{
    const int algbw_at = log_find(line, "algbw");
    format->has_heading = true;
    format->has_root = log_has(line, "root");
    for (int at = algbw_at + HALF_NUMBERS; at < line->words; at++)
        if (strcmp(line->word[at], "algbw") == 0)
            format->half_columns = at - algbw_at;

    const int after_busbw = algbw_at - HALF_ALGBW + HALF_NUMBERS;
    const int wrong_at = log_find(line, "wrong");
    if (wrong_at > after_busbw)
        format->columns_before_wrong = wrong_at - after_busbw;
}

/* A title, a heading or a summary ends the table, and sets the format of the next one. */
static enum status read_boundary(struct reader *reader, const struct log_line *line)
{
    TRY(end_row(reader));
    TRY(end_table(reader));
    nccl_algo_note_boundary(&reader->algo, is_summary(line));
    nccl_channels_restart(&reader->channels, is_summary(line));

    struct format next = {.half_columns = USUAL_HALF_COLUMNS, .has_cpu_times = log_has(line, "cputime")};
    if (is_title(line))
        next.is_other_collective = !log_has(line, "all_reduce");
    else if (is_heading(line))
        next.is_other_collective = reader->format.is_other_collective;
    if (is_heading(line))
        read_heading(&next, line);
    reader->format = next;
    return STATUS_OK;
}

static enum status read_line(struct reader *reader, const struct log_line *line)
{
    nccl_algo_read(&reader->algo, line);
    nccl_channels_read(&reader->channels, line);
    if (is_failed_check(line))
        return measurements_failed(reader->list);
    if (nccl_rank_is_line(line))
        return read_rank(reader, line);
    if (is_title(line) || is_heading(line) || is_summary(line))
        return read_boundary(reader, line);
    return read_row(reader, line);
}

enum status read_nccl_tests(struct log_line *line, struct measurements *list)
{
    struct reader reader = {
        .list = list,
        .algo = nccl_algo_default(),
        .format = {.half_columns = USUAL_HALF_COLUMNS},
        .table = empty_table(list),
    };
    enum status status;
    while (log_next(line, list))
        TRY_TO(done, read_line(&reader, line));
    TRY_TO(done, end_row(&reader));
    status = end_table(&reader);
done:
    nccl_ranks_release(&reader.ranks);
    return status;
}
