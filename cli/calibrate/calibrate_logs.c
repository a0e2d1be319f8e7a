/* calibrate_logs.c - see calibrate_logs.h. */
#include "cli/calibrate/calibrate_logs.h"

#include <glob.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/plan/traffic.h"
#include "base/file.h"
#include "base/formats/csv.h"
#include "base/list.h"
#include "sim/advice/faults.h"
#include "sim/fit/schedules.h"
#include "sim/platform/nccl_mpi.h"

enum { FILE_MOST = 1 << 28 /* bytes */ };

static bool name_has_number(const char *path, int number)
{
    const char *at = strrchr(path, '/') != nullptr ? strrchr(path, '/') : path;
    for (; (at = strpbrk(at, "123456789")) != nullptr; at += strspn(at, "0123456789"))
        if (strtol(at, nullptr, 10) == number)
            return true;
    return false;
}

static const char *columns_hint(const struct measurements *list)
{
    return list->takes_headings ? "; if columns say it, name them instead, as in --headings=workers=COLUMN,nodes=COLUMN"
                                : "";
}

/* Take the next entry of --workers. A single entry serves all files. A pattern sorts 32 before 8, so a file whose name
 * has another entry, and neither its own workers nor its nodes, is out of order. */
static enum status next_workers(const char *path, const struct option_values *options, size_t *used, int *workers,
                                struct measurements *list)
{
    int *counts = nullptr, named = 0;
    size_t count = 0;
    if (option_given(options, "workers"))
        TRY(list_counts(option_text(options, "workers"), MEASURED_WORKERS_MOST, &counts, &count));
    const size_t at = count == 1 ? 0 : (*used)++;
    *workers = at < count ? counts[at] : 0;
    for (size_t k = 0; k < count; k++)
        named = name_has_number(path, counts[k]) ? counts[k] : named;
    free(counts);
    if (*workers == 0)
        return fail(
            STATUS_USAGE,
            "%s does not say how many workers ran: pass -n 16 and --node-workers=8, or -n 16,32 for two such files%s",
            path, columns_hint(list));
    const int nodes = *workers / (int)fmax(1, (double)option_int(options, "node-workers"));
    if (named > 0 && !name_has_number(path, *workers) && !name_has_number(path, nodes) &&
        !option_flag(options, "force"))
        return fail(
            STATUS_USAGE,
            "-n gives %d workers to %s, whose name says %d: list the counts in the order of the files, or pass --force",
            *workers, path, named);
    text_addf(&list->notes, "%.200s: %d workers, from -n\n", path, *workers);
    return STATUS_OK;
}

static bool have_equal_nodes(const struct measurements *list, size_t first)
{
    for (size_t i = first; i < list->count; i++)
        if (list->row[i].nodes != list->row[first].nodes)
            return false;
    return true;
}

/* Complete a file's rows from the options, and drop those outside --smallest and --largest. A --node-workers that
 * differs from the log's hosts is refused without --force, because a wrong layout would spoil every prediction. */
static enum status complete_rows(const char *path, const struct option_values *options, size_t first, size_t *used,
                                 struct measurements *list)
{
    const int per_node = (int)option_int(options, "node-workers"), last = list->row[list->count - 1].workers;
    const bool count_fits_all = option_given(options, "workers") && have_equal_nodes(list, first);
    size_t kept = first, alone = 0;
    int workers = 0;
    for (size_t i = first; i < list->count; i++) {
        struct measurement row = list->row[i];
        if (row.workers == 0 && row.nodes > 0 && per_node > 0)
            row.workers = (int)fmin((double)row.nodes * per_node, MEASURED_WORKERS_MOST);
        if (row.workers == 0 && (row.nodes == 0 || count_fits_all) && workers == 0)
            TRY(next_workers(path, options, used, &workers, list));
        row.workers = row.workers > 0 ? row.workers : workers;
        if (row.workers > 0 && row.nodes > row.workers)
            return fail(STATUS_USAGE, "%s has %d workers on %d nodes: give the workers of all nodes together", path,
                        row.workers, row.nodes);
        const int nodes = per_node > 0 ? (row.workers + per_node - 1) / per_node : row.nodes;
        if (row.nodes > 0 && row.nodes != nodes && !row.unpaused && !option_flag(options, "force"))
            return fail(STATUS_USAGE,
                        "--node-workers=%d contradicts %s, which has %d workers on %d node%s: drop the option, or pass "
                        "--force if the host names mislead",
                        per_node, path, row.workers, row.nodes, plural((size_t)row.nodes));
        row.nodes = nodes;
        if (row.nodes == 0 && last > 0 && last != row.workers)
            return fail(
                STATUS_USAGE,
                "%s has runs of %d and of %d workers, without their whole lists of ranks: pass --node-workers=N%s",
                path, row.workers, last, columns_hint(list));
        if (row.nodes == 0 || row.workers == 0)
            return fail(
                STATUS_USAGE,
                "%s does not say how many workers share a node, or its hosts have equal names: pass --node-workers=N%s",
                path, columns_hint(list));
        alone += row.workers == 1;
        if (row.bytes >= option_size(options, "smallest") && row.bytes <= option_size(options, "largest"))
            list->row[kept++] = row;
    }
    if (alone > 0)
        text_addf(&list->notes, "%.200s: the fit skips %zu row%s of one worker\n", path, alone, plural(alone));
    if (kept < list->count)
        text_addf(&list->notes, "%.200s: skipped %zu row%s outside --smallest and --largest\n", path,
                  list->count - kept, plural(list->count - kept));
    list->count = kept;
    return STATUS_OK;
}

static enum status read_file(const char *path, const struct option_values *options, size_t *used,
                             struct measurements *list)
{
    const size_t first = list->count;
    char *text = nullptr;
    size_t length = 0;
    TRY(file_read(path, FILE_MOST, &text, &length));
    for (size_t i = 0; i < length; i++) /* Network file systems can leave holes in a job's log. */
        if (text[i] == '\0')
            text[i] = '\n';
    const enum status status = measurements_parse(text, path, list);
    free(text);
    return status < 0 ? status : complete_rows(path, options, first, used, list);
}

/* A shell does not expand a pattern that follows "--from=". */
static enum status read_pattern(const char *pattern, const struct option_values *options, size_t *used,
                                struct measurements *list)
{
    glob_t found;
    enum status status = STATUS_OK;
    if (file_exists(pattern) || glob(pattern, 0, nullptr, &found) != 0)
        return read_file(pattern, options, used, list);
    for (size_t i = 0; status >= 0 && i < found.gl_pathc; i++)
        status = read_file(found.gl_pathv[i], options, used, list);
    globfree(&found);
    return status;
}

enum status calibrate_read(const char *from, const struct option_values *options, size_t *used,
                           struct measurements *list)
{
    struct text_list paths;
    enum status status = STATUS_OK;
    list->select = option_text(options, "select");
    list->headings = option_text(options, "headings");
    if (option_given(options, "decimal"))
        list->decimal = strcmp(option_text(options, "decimal"), "comma") == 0 ? ',' : '.';
    list->mixes_gpus = option_flag(options, "force");
    list->keep_wrong = option_flag(options, "keep-wrong");
    if (list->select != nullptr && strchr(list->select, '=') == nullptr)
        return fail(STATUS_USAGE, "--select=%s: name a column and a value, as in --select=cluster=mine", list->select);
    if (file_exists(from))
        return read_file(from, options, used, list);
    TRY(list_split(from, &paths));
    for (size_t i = 0; status >= 0 && i < paths.count; i++)
        status = read_pattern(paths.item[i], options, used, list);
    list_release(&paths);
    return status;
}

void calibrate_rows(const struct measurements *list, struct text *text)
{
    text_add(text, "allreduce,nodes,workers,bytes,time_us,in_place_us\n");
    for (const struct measurement *row = list->row; row < list->row + list->count; row++) {
        if (strchr("=+-@", row->allreduce[0]) != nullptr) /* A spreadsheet would take it for a formula. */
            text_add(text, "?");
        else
            csv_add(text, row->allreduce);
        text_addf(text, ",%d,%d,%zu", row->nodes, row->workers, row->bytes);
        csv_add_real(text, row->time_s * 1e6, 12);
        csv_add_real(text, row->in_place_s * 1e6, 12);
        csv_end(text);
    }
}

static enum status read_rate(const struct measurements *list, const struct option_values *options, double *bytes_per_s)
{
    const char *rate = option_text(options, "node-rate");
    *bytes_per_s = list->node_bytes_per_s;
    if (rate != nullptr &&
        (parse_quantity(rate, "B/s", bytes_per_s) < 0 || !(*bytes_per_s >= 1 && *bytes_per_s <= 1e18)))
        return fail(STATUS_USAGE,
                    "--node-rate=%s: give the sum over a node's interfaces with its unit, such as 800Gbit/s", rate);
    return STATUS_OK;
}

/* A platform's line holds no comment sign and no control character. */
static void set_conditions(const struct measurements *list, struct measured *measured)
{
    (void)snprintf(measured->conditions, sizeof measured->conditions, "%s%s%s", list->tool,
                   list->conditions[0] != '\0' ? " on " : "", list->conditions);
    for (size_t i = 0, blanks = 0; measured->conditions[i] != '\0'; i++) {
        char *c = &measured->conditions[i];
        blanks += *c == ' ';
        if (*c == '#' || *c < ' ' || *c > '~' || (*c == ' ' && blanks >= LINE_WORDS - 2))
            *c = '_';
    }
}

/* -n is for logs without a worker count. An entry that contradicts every row shows a misread log or a mistake. */
static enum status check_workers(const struct measurements *list, const struct option_values *options)
{
    int *counts = nullptr, missing = 0;
    size_t count = 0;
    if (option_given(options, "workers"))
        TRY(list_counts(option_text(options, "workers"), MEASURED_WORKERS_MOST, &counts, &count));
    for (size_t k = 0; k < count; k++) {
        bool found = false;
        for (size_t i = 0; i < list->count; i++)
            found |= list->row[i].workers == counts[k];
        missing = found ? missing : counts[k];
    }
    free(counts);
    return missing == 0 ? STATUS_OK
                        : fail(STATUS_USAGE,
                               "-n %d: the log shows an allreduce of %d workers: drop this count, or put each run into "
                               "its own file",
                               missing, list->row[0].workers);
}

static bool lacks_gdr(const struct measured *measured)
{
    for (const struct library_curve *curve = measured->curve; curve < measured->curve + measured->curves; curve++)
        if (curve->nodes > 1 && curve->channels.without_gdr > 0)
            return true;
    return false;
}

static enum status judge_library(const struct measured *measured, struct text *report)
{
    const double rate = measured->node_bytes_per_s;
    if (measured->library.nodes == 1 && rate == 0)
        return fail(STATUS_USAGE, "the logs are of one node, so they say nothing about the network: add a log of 4 "
                                  "nodes, or pass --node-rate=800Gbit/s");
    for (const struct library_curve *curve = measured->curve; curve < measured->curve + measured->curves; curve++) {
        const double largest = curve->bytes[curve->points - 1];
        if (largest < NCCL_MPI_SIZE_LEAST)
            return fail(STATUS_REFUSED,
                        "the log of %d workers ends at %.0f B, so the bandwidth is unknown: measure up to 1 GiB (-e "
                        "1G, or OSU's -m)",
                        curve->workers, largest);
        if (largest < NCCL_MPI_SIZE_ENOUGH)
            text_addf(report,
                      "the log of %d workers ends at %.0f MiB, so larger vectors may come out several times too slow: "
                      "measure up to 1 GiB\n",
                      curve->workers, largest / 0x1p20);
        if (curve->bytes[0] >= NCCL_MPI_SIZE_LEAST)
            text_addf(report,
                      "the log of %d workers begins at %.0f MiB, so the latency and smaller vectors are not measured: "
                      "measure from 8 B\n",
                      curve->workers, curve->bytes[0] / 0x1p20);
        if (nccl_mpi_exceeds(measured, curve))
            text_addf(report,
                      "%d nodes reached %.0f Gbit/s, so --node-rate does not limit them: NVLink may join them, or the "
                      "option is not the sum over all interfaces\n",
                      curve->nodes, nccl_mpi_bandwidth(curve) * 8e-9);
    }
    if (rate == 0)
        text_add(report, "without --node-rate, the logs cannot be checked against the network's nominal bandwidth\n");
    if (rate == 0 && lacks_gdr(measured))
        text_add(report, "channel lines lack GDRDMA, so data passes through host memory: pass --node-rate to see "
                         "whether the bandwidth falls short\n");
    if (measured->library.nodes == 1)
        text_add(report,
                 "the logs are of one node, so times between nodes rest on --node-rate alone: add a log of 4 nodes\n");
    else if (measured->library.nodes < NCCL_MPI_NODES_ENOUGH)
        text_addf(report, "on so few nodes, the network looks too fast: add a log of 4 nodes%s\n",
                  rate > 0 ? "" : ", or pass --node-rate");
    return STATUS_OK;
}

/* A faulty network matters more than anything else in the report. */
static enum status put_faults_first(const struct platform *platform, struct text *report)
{
    struct text whole = {};
    TRY(text_check(report));
    faults_report(platform, &whole);
    text_add(&whole, text_string(report));
    text_release(report);
    *report = whole;
    return text_check(report);
}

enum status calibrate_platform(const struct measurements *list, const struct option_values *options,
                               struct platform *platform, struct text *report)
{
    if (list->count == 0)
        return fail(STATUS_USAGE, "all rows are outside --smallest and --largest: widen the range");
    if (list->doubtful_sizes[0] != '\0' && !option_flag(options, "force"))
        return fail(STATUS_REFUSED,
                    "%s: the sizes have no unit, and could be bytes, KiB or MiB: call their column bytes, size_kib or "
                    "size_mib, or pass --force for bytes",
                    list->doubtful_sizes);
    TRY(check_workers(list, options));
    TRY(read_rate(list, options, &platform->measured.node_bytes_per_s));
    set_conditions(list, &platform->measured);
    text_add(report, text_string(&list->notes));
    if (list->failed)
        text_add(report, "a log has wrong sums, so this cluster may also train wrongly\n");
    TRY(nccl_mpi_fit(list->row, list->count, option_flag(options, "force"), platform, report));
    if (platform->measured.curves > 0)
        TRY(judge_library(&platform->measured, report));
    faults_drop_harmless_channels(&platform->measured);
    platform->fair = list->over_tcp; /* TCP connections share a link evenly. */
    const size_t segment = option_given(options, "segment") ? option_size(options, "segment")
                           : list->segment > 0              ? list->segment
                                                            : DEFAULT_SEGMENT;
    TRY(schedules_fit(list->row, list->count, segment, platform, report));
    if (platform->measured.curves == 0 && platform->measured.schedules.nodes == 0)
        return fail(STATUS_REFUSED, "no row is of nccl, mpi or an exact algorithm on several workers: measure with "
                                    "chorale bench --allreduce=ring,rhd,rd --json");
    return put_faults_first(platform, report);
}

static void describe_curve(const struct library_curve *curve, struct text *text)
{
    text_addf(text, "  %s on %d workers, %d node%s: ", curve->library, curve->workers, curve->nodes,
              plural((size_t)curve->nodes));
    text_addf(text, "%d sizes up to %.0f MiB, %.1f us for the smallest, bus bandwidth %.1f GB/s\n", curve->points,
              curve->bytes[curve->points - 1] / 0x1p20, curve->seconds[0] * 1e6, nccl_mpi_bandwidth(curve) * 1e-9);
}

static void describe_link(const char *where, const struct link *link, struct text *text)
{
    text_addf(text, "  link %s, for chorale's own algorithms: latency %.1f us, bandwidth %.1f GB/s\n", where,
              link->latency_s * 1e6, 1e-9 / link->seconds_per_byte);
}

static void add_command(const char *words, int workers, const char *path, struct text *text)
{
    text_addf(text, "  chorale %s -n %d --profile=a100-amp --platform=", words, workers);
    text_add_shell_word(text, path);
    text_add(text, "\n");
}

void calibrate_describe(const struct platform *platform, const char *path, struct text *text)
{
    const struct measured *measured = &platform->measured;
    char simulate[sizeof "sim train --allreduce=" + sizeof measured->curve->library];
    (void)snprintf(simulate, sizeof simulate, "sim train --allreduce=%s", measured->curve->library);
    text_addf(text, "\n%s now describes this cluster:\n", path);
    for (int k = 0; k < measured->curves; k++)
        describe_curve(&measured->curve[k], text);
    if (platform->node_workers > 1)
        describe_link("within a node", &platform->intra, text);
    describe_link("between nodes", &platform->inter, text);
    text_add(text, "Predict a training step, or find the fastest settings, with your own worker count and profile:\n");
    add_command(simulate, measured->library.workers, path, text);
    add_command("plan", measured->library.workers, path, text);
}
