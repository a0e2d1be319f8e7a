/* cmd_calibrate.c - chorale calibrate: fits a platform to benchmark logs, or one link to chorale bench's rows. */
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "base/formats/bench_records.h"
#include "base/memory.h"
#include "base/names.h"
#include "base/output.h"
#include "cli/calibrate/calibrate_job.h"
#include "cli/calibrate/calibrate_logs.h"
#include "cli/common/program.h"
#include "cli/common/progress.h"
#include "cli/worker/worker.h"
#include "comm/bootstrap/job.h"
#include "sim/fit/calibrate.h"
#include "sim/platform/platform.h"
#include "sim/work.h"

static const char head[] = "usage: chorale calibrate --from=FILE... [--node-rate=800Gbit/s] [--out=FILE]\n"
                           "       chorale calibrate --bench=FILE [--out=FILE]\n"
                           "       mpirun ... chorale calibrate [--out=FILE]\n"
                           "Fits a platform file to measured allreduce times (see docs/calibrate.md).\n"
                           "Under a launcher and without files, it measures the job's own network.\n";

static const struct option options_table[] = {
    {.key = "from",
     .repeats = true,
     .type = OPTION_STRING,
     .help = "logs of nccl-tests, rccl-tests, OSU, IMB or chorale bench, or a CSV with bytes and time_us"},
    {.key = "node-rate",
     .type = OPTION_STRING,
     .help = "nominal bandwidth of all interfaces of a node, such as 800Gbit/s"},
    {.key = "workers",
     .letter = 'n',
     .is_list = true,
     .type = OPTION_STRING,
     .help = "worker counts of the logs that do not state theirs, in order"},
    {.key = "node-workers",
     .type = OPTION_INT,
     .min = 1,
     .max = 1 << 20,
     .help = "workers per node, if the logs do not state it"},
    {.key = "select",
     .is_single = true,
     .group = "logs",
     .type = OPTION_STRING,
     .help = "COLUMN=VALUE: read only the rows of a table that have this value in this column"},
    {.key = "headings",
     .group = "logs",
     .repeats = true,
     .type = OPTION_STRING,
     .help = "meanings of a table's columns, as in size_mib=2,time_ms=p50,workers=4"},
    {.key = "decimal",
     .group = "logs",
     .type = OPTION_CHOICE,
     .choices = "point|comma",
     .help = "decimal mark of a table whose numbers do not show it"},
    {.key = "keep-wrong", .group = "logs", .type = OPTION_FLAG, .help = "use a log even if its check found wrong sums"},
    {.key = "force",
     .group = "logs",
     .type = OPTION_FLAG,
     .help = "fit even if runs or options contradict each other, or if the fit has large errors"},
    {.key = "rows",
     .group = "logs",
     .type = OPTION_FLAG,
     .help = "write the rows that were read as CSV, and fit nothing"},
    {.key = "bench",
     .is_single = true,
     .type = OPTION_STRING,
     .help = "instead of --from: fit one latency, bandwidth and reduction cost to chorale bench's JSON or CSV"},
    {.key = "out", .type = OPTION_STRING, .help = "new platform file to write (default: stdout)"},
    {.key = "name",
     .type = OPTION_STRING,
     .help = "name of the platform (default: that of the file --out, or calibrated)"},
    {.key = "smallest",
     .group = "logs",
     .type = OPTION_SIZE,
     .default_text = "0",
     .unit = "B",
     .help = "ignore measurements of vectors smaller than this"},
    {.key = "largest",
     .group = "logs",
     .type = OPTION_SIZE,
     .default_text = "1T",
     .unit = "B",
     .help = "ignore measurements of vectors larger than this"},
    {.key = nullptr},
};

/* A fit of schedules is refused if its relative errors on its own rows exceed these, in the median or in the 95th
 * percentile. Such rows are disturbed or of different runs, so the platform would predict nothing. */
constexpr double MEDIAN_MOST = 0.2;
constexpr double P95_MOST = 0.75;
/* A job under a launcher may miss by this many times as much. Its rows cannot be misread, but rate limiters and shared
 * cores distort its small calls. */
constexpr int OWN_JOB = 2;
/* --bench may miss by this many times as much, because it fits only three parameters. */
constexpr int COARSE = 3;
constexpr int FILE_MOST = 1 << 28; /* bytes */

struct rows {
    struct calibration_row *row;
    size_t count, capacity, timed; /* the last includes the rows that are skipped */
    const char *inject;            /* the --inject value that all rows share, or NULL */
};

/* True if the row has no wrong results and used no compression. */
static bool is_plain(const json_t *row)
{
    const char *wire = record_word(row, "wire"), *dtype = record_word(row, "dtype");
    return (wire == nullptr || dtype == nullptr || strcmp(wire, dtype) == 0) && !(record_number(row, "wrong") > 0);
}

/* --inject can slow the network artificially, so all rows of one fit must have the same --inject value. */
static enum status check_inject(const json_t *row, const char *path, struct rows *rows)
{
    const char *inject = record_word(row, "inject");
    if (rows->count == 0)
        rows->inject = inject;
    if ((inject == nullptr) == (rows->inject == nullptr) && (inject == nullptr || strcmp(inject, rows->inject) == 0))
        return STATUS_OK;
    return fail(STATUS_REFUSED, "%s: some rows were measured with --inject=%s, others %s%s: fit them separately", path,
                inject != nullptr ? inject : rows->inject,
                inject != nullptr && rows->inject != nullptr ? "with " : "without",
                inject != nullptr && rows->inject != nullptr ? rows->inject : "");
}

/* Collect the valid measurements within the size range. */
static enum status collect_rows(const json_t *all, const struct option_values *options, struct rows *rows)
{
    const char *path = option_text(options, "bench");
    for (size_t i = 0; i < json_array_size(all); i++) {
        const json_t *row = json_array_get(all, i);
        const char *name = record_word(row, "allreduce");
        const double time_s = record_number(row, "time_us") * 1e-6;
        double bytes = 0, workers = 0;
        if (name == nullptr || isnan(time_s))
            continue;
        rows->timed++;
        if (record_whole(row, "bytes", 0, (double)SIM_BYTES_MOST, &bytes) < 0)
            return records_blame(all, i, path);
        if ((size_t)bytes < option_size(options, "smallest") || (size_t)bytes > option_size(options, "largest") ||
            bytes == 0 || !is_plain(row))
            continue;
        if (record_whole(row, "workers", 0, SIM_WORKERS_MOST, &workers) < 0)
            return records_blame(all, i, path);
        TRY(check_inject(row, path, rows));
        TRY(GROW(rows->row, rows->capacity, rows->count + 1));
        rows->row[rows->count++] = (struct calibration_row){name, (int)workers, (size_t)bytes, time_s};
    }
    if (rows->timed == 0)
        return fail(STATUS_REFUSED,
                    "%s: no row has \"allreduce\" and \"time_us\": pass the output of chorale bench --json", path);
    if (rows->count == 0)
        return fail(STATUS_REFUSED,
                    "%s: all %zu rows are compressed, wrong, or outside --smallest and --largest: widen the range, or "
                    "measure again",
                    path, rows->timed);
    return STATUS_OK;
}

/* Round to four significant digits. Further digits of a fitted parameter are noise. */
static double rounded(double value)
{
    char text[32];
    double result = value;
    snprintf(text, sizeof text, "%.3e", value);
    return parse_real(text, &result) == STATUS_OK ? result : value;
}

static enum status check_errors(const struct option_values *options, double median, double p95, double slack)
{
    if ((median <= slack * MEDIAN_MOST && p95 <= slack * P95_MOST) || option_flag(options, "force"))
        return STATUS_OK;
    return fail(STATUS_REFUSED,
                "the fit misses its own rows by %.0f %% in the median, and by %.0f %% in the 95th percentile: "
                "measure on idle hosts, fit each run by itself, or pass --force",
                100 * median, 100 * p95);
}

static bool holds_text(const char *path, const struct text *text)
{
    char *stored = nullptr;
    size_t length = 0;
    const bool is_read = file_is_plain(path) && file_read(path, text->length, &stored, &length) >= 0;
    const bool is_equal = is_read && length == text->length && memcmp(stored, text_string(text), length) == 0;
    free(stored);
    return is_equal;
}

/* The logs of an earlier platform may be gone, so only a fit with the same result may repeat its --out. */
static enum status write_text(const struct option_values *options, struct text *text)
{
    const char *out = option_text(options, "out");
    if (out == nullptr)
        return program_print(text);
    enum status status = text_check(text);
    if (status >= 0 && !holds_text(out, text))
        status = output_check_new("--out", out);
    if (status >= 0)
        status = file_write_atomic(out, text_string(text), text->length);
    text_release(text);
    return status;
}

static bool is_platform_name(const char *name, size_t length)
{
    return length > 0 && length < sizeof((struct platform *)nullptr)->name && strcspn(name, " \t\r\n#") >= length;
}

/* Platforms from different files get different names, so that one command can compare them. */
static void name_platform(const struct option_values *options, struct platform *platform)
{
    const char *out = option_given(options, "out") ? option_text(options, "out") : "";
    const char *file = strrchr(out, '/') != nullptr ? strrchr(out, '/') + 1 : out;
    const size_t length = strrchr(file, '.') != nullptr ? (size_t)(strrchr(file, '.') - file) : strlen(file);
    if (option_given(options, "name"))
        (void)snprintf(platform->name, sizeof platform->name, "%s", option_text(options, "name"));
    else if (is_platform_name(file, length))
        (void)snprintf(platform->name, sizeof platform->name, "%.*s", (int)length, file);
    else
        strcpy(platform->name, "calibrated");
}

/* Write the comments in `text`, and then the platform. Releases the text. */
static enum status write_platform(const struct option_values *options, struct platform *platform, struct text *text)
{
    name_platform(options, platform);
    platform_text(platform, text);
    return write_text(options, text);
}

/* A line break in the user's text would end the comment that holds it. */
static void add_in_comment(struct text *text, const char *words)
{
    for (; *words != '\0'; words++)
        if (*words == '\n' || *words == '\r')
            text_add(text, *words == '\n' ? "\\n" : "\\r");
        else
            text_add_bytes(text, words, 1);
}

static enum status write_link(const struct option_values *options, const struct cost_model *model,
                              const struct fit_record *record, const struct rows *rows)
{
    const struct link link = {.latency_s = rounded(model->latency_s),
                              .seconds_per_byte = rounded(model->seconds_per_byte)};
    struct platform platform = {
        .node_workers = 1, .intra = link, .inter = link, .reduce_s_per_byte = rounded(model->reduce_s_per_byte)};
    struct text text = {};
    platform.measured.schedules = *record;
    text_addf(&text, "# fitted to %zu rows of ", rows->count);
    add_in_comment(&text, option_text(options, "bench"));
    text_add(&text, "; median error of the closed forms ");
    text_add_fixed(&text, record->median * 100, 1);
    text_add(&text, " %\n");
    if (rows->timed > rows->count)
        text_addf(&text, "# skipped %zu that are compressed, wrong, or outside --smallest and --largest\n",
                  rows->timed - rows->count);
    if (rows->inject != nullptr) {
        text_add(&text, "# measured with --inject=");
        add_in_comment(&text, rows->inject);
        text_add(&text, ": the network was artificially impaired\n");
    }
    return write_platform(options, &platform, &text);
}

static enum status fit_bench(const struct option_values *options)
{
    enum status status;
    struct rows rows = {};
    struct cost_model model = {};
    struct fit_record record = {};
    json_t *all = nullptr;
    char *text = nullptr;
    size_t length = 0;
    const char *path = option_text(options, "bench");
    TRY(file_read(path, FILE_MOST, &text, &length));
    TRY_TO(done, records_of_bench(text, path, &all));
    TRY_TO(done, collect_rows(all, options, &rows));
    status = calibrate_record(rows.row, rows.count, &model, &record);
    if (status >= 0)
        status = check_errors(options, record.median, record.p95, COARSE);
    status = status < 0 ? fail_context(status, "%s", path) : write_link(options, &model, &record, &rows);
done:
    free(rows.row);
    free(text);
    json_decref(all);
    return status;
}

/* Read the files in the order of the command line, where --from may repeat. `rest` holds its other words. */
static enum status read_logs(const struct option_values *options, char **argv, char **rest, struct measurements *list)
{
    size_t used = 0;
    for (char **word = argv + 1; *word != nullptr; word++) {
        const bool positional = *word == *rest, follows = strcmp(word[-1], "--from") == 0;
        rest += positional;
        if (positional || follows || name_begins(*word, "--from="))
            TRY(calibrate_read(positional || follows ? *word : *word + strlen("--from="), options, &used, list));
    }
    return STATUS_OK;
}

static enum status write_fit(const struct option_values *options, const struct measurements *list,
                             struct platform *platform, struct text *report)
{
    struct text text = {};
    if (option_flag(options, "rows")) {
        (void)fputs(text_string(&list->notes), stderr);
        calibrate_rows(list, &text);
        return write_text(options, &text);
    }
    TRY(check_errors(options, platform->measured.schedules.own_median, platform->measured.schedules.own_p95,
                     list->row != nullptr && list->row[0].layout != nullptr ? OWN_JOB : 1));
    for (struct link *link = &platform->intra; link != nullptr;
         link = link == &platform->intra ? &platform->inter : nullptr) {
        link->latency_s = rounded(link->latency_s);
        link->seconds_per_byte = 1 / rounded(1 / link->seconds_per_byte);
    }
    text_addf(&text, "# fitted to %zu rows by chorale calibrate\n", list->count);
    for (const char *line = text_string(report); *line != '\0'; line += strcspn(line, "\n") + 1)
        text_addf(&text, "# %.*s\n", (int)strcspn(line, "\n"), line);
    TRY(write_platform(options, platform, &text));
    if (!option_given(options, "out"))
        return STATUS_OK;
    if (platform->measured.curves > 0)
        calibrate_describe(platform, option_text(options, "out"), report);
    return program_print(report);
}

static enum status calibrate(const struct option_values *options, char **argv, char **rest, int *exit_code)
{
    const char *name = option_text(options, "name");
    const size_t most = sizeof((struct platform *)nullptr)->name - 1;
    const bool logs = option_given(options, "from") || rest[0] != nullptr;
    const bool measures = !logs && !option_given(options, "bench") && job_is_worker();
    struct measurements list = {};
    if (logs == option_given(options, "bench") && !measures)
        return fail(STATUS_USAGE,
                    "calibrate needs measurements of one kind: pass --from=FILE with a benchmark's log, "
                    "or --bench=FILE with the output of chorale bench --json, or start it under a launcher");
    if (name != nullptr && !is_platform_name(name, strlen(name)))
        return fail(STATUS_USAGE, "--name=%.80s: use one word of at most %zu characters", name, most);
    if (option_given(options, "out") && !measures && !option_flag(options, "rows"))
        TRY(output_check_own("--out", option_text(options, "out"), "# fitted to "));
    if (!logs && !measures)
        return fit_bench(options);
    struct platform platform = {};
    struct text report = {};
    enum status status = logs ? read_logs(options, argv, rest, &list) : STATUS_OK;
    if (measures) {
        *exit_code = calibrate_job(options, &list, &platform, &report);
    } else if (status >= 0 && !option_flag(options, "rows")) {
        progress_begin(PROGRESS_REUSING, "calibrate: fitting %zu rows", list.count);
        status = calibrate_platform(&list, options, &platform, &report);
        progress_end();
    }
    if (status >= 0 && *exit_code == 0 && (logs || list.count > 0))
        status = write_fit(options, &list, &platform, &report);
    if (measures && status == STATUS_REFUSED) /* The slow nodes are known even if the fit is poor. */
        (void)fputs(text_string(&report), stderr);
    text_release(&report);
    measurements_release(&list);
    return status;
}

int cmd_calibrate(int argc, char **argv)
{
    /* A refused command line reads no log, so it can only name the condition. */
    static const struct need needs[] = {
        {.key = "node-workers",
         .other_key = "bench",
         .message = "a log that names no hosts or nodes also needs -n and --node-workers"},
        {.key = nullptr},
    };
    struct option_values options;
    char **rest = nullptr;
    int exit_code = 0;
    program_set_needs(needs);
    if (!program_options(head, OPTION_TABLES(options_table, worker_options), argc, argv, &options, &rest, &exit_code))
        return exit_code;
    const enum status status = calibrate(&options, argv, rest, &exit_code);
    free(rest);
    option_values_release(&options);
    return status < 0 ? program_error(status) : exit_code;
}
