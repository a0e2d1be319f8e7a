/* measurements.c - splits a log into words, and tries each reader. */
#include <ctype.h>
#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "base/names.h"
#include "sim/logs/readers.h"
#include "sim/logs/time_headings.h"

constexpr double BYTES_MOST = 0x1p46;
constexpr double SECONDS_LEAST = 1e-9;
constexpr double SECONDS_MOST = 1e6;

const char *const measured_libraries[MEASURED_LIBRARIES] = {"nccl",
                                                            "mpi",
                                                            "nccl:algo=ring",
                                                            "nccl:algo=tree",
                                                            "nccl:algo=collnetdirect",
                                                            "nccl:algo=collnetchain",
                                                            "nccl:algo=nvls",
                                                            "nccl:algo=nvlstree"};

const char *measured_library(const char *name)
{
    const int index = name_find(name, measured_libraries, MEASURED_LIBRARIES);
    return index >= 0 ? measured_libraries[index] : nullptr;
}

const char *measured_forced(const char *algo)
{
    char name[40];
    (void)snprintf(name, sizeof name, "nccl:algo=%s", name_begins(algo, "allreduce:") ? strchr(algo, ':') + 1 : algo);
    return measured_library(name) != nullptr ? measured_library(name) : "nccl";
}

static const char *const skip_reasons[SKIPS] = {
    [SKIP_OTHER] = "of other collectives or benchmarks",
    [SKIP_UNTITLED] = "without a title that names an allreduce, such as \"# OSU MPI Allreduce Latency Test\"",
    [SKIP_UNREADABLE] = "without a readable size and time (a CSV needs bytes, time_us, nodes and workers)",
    [SKIP_ALONE] = "of one GPU (under mpirun or srun, nccl-tests must be built with MPI=1)",
    [SKIP_IMPRECISE] = "without a time of the GPU, whose bandwidth has too few digits to give one",
    [SKIP_ENCODED] = "with a wire format",
    [SKIP_UNSELECTED] = "outside --select"};

/* Files that we recognise but cannot use. */
static const struct {
    const char *mark, *advice;
} foreign[] = {
    {"Benchmarking: ", "oneCCL's benchmark times neither NCCL nor MPI: to use it as MPI, write a CSV with the columns "
                       "library (mpi), bytes and time_us"},
    {"BusBW (Gbps)", "the output of DeepSpeed's ds_bench is not read: run all_reduce_perf, or write its sizes and "
                     "durations into a CSV with the columns bytes, time_us, nodes and workers"},
    {"\"numCycle\":", "the JSON lines of rccl-tests are not read: pass its CSV or its log"},
    {"bits/sec",
     "iperf measures a link, not an allreduce: give its bandwidth to chorale plan, as in --platform=940Mbit/s"},
    {"#iterations",
     "perftest (ib_write_bw) measures a link, not an allreduce: run all_reduce_perf, or give the bandwidth to "
     "chorale plan, as in --platform=100Gbit/s"}};

/* Return the length of a colour code, or of a label such as "[1,0]<stdout>:" or "Mon Mar  2 10:11:12 2026<stdout>:".
 * Open MPI puts one before each write, even within a word. */
static size_t noise_at(const char *text)
{
    if (text[0] == '\033' && text[1] == '[') {
        const size_t length = 2 + strspn(text + 2, "0123456789;");
        return length + (isalpha((unsigned char)text[length]) != 0);
    }
    const bool dated = isupper((unsigned char)text[0]) && strnlen(text, 24) == 24 && text[13] == ':' && text[16] == ':';
    const char *end = text + (dated && memchr(text, '\n', 24) == nullptr ? 24 : 0);
    if (*end == '[') {
        end += 1 + strcspn(end + 1, "[] \n");
        end += *end == ']';
    }
    const bool label = *end == '<' && (strncmp(end, "<stdout>:", 9) == 0 || strncmp(end, "<stderr>:", 9) == 0);
    return label ? (size_t)(end - text) + 9 : 0;
}

/* Labels at the start of a line: "0:" of srun, "[0]" of MPICH, "node1:" of pdsh, or a date. */
static bool is_label(const char *word)
{
    const size_t length = strlen(word);
    return (word[length - 1] == ':' && !name_begins(word, "nccl_")) || (word[0] == '[' && word[length - 1] == ']') ||
           (length >= 10 && word[4] == '-' && word[7] == '-');
}

bool log_next(struct log_line *line, struct measurements *list)
{
    const char *at = line->next;
    if (*at == '\0')
        return false;
    text_clear(&line->storage);
    while (*at != '\0' && *at != '\n' && *at != '\r') {
        const size_t noise = noise_at(at);
        const bool wide = (unsigned char)*at > 127; /* Logs from web pages have no-break spaces. */
        const size_t blank = wide && name_blanks(at) > 0 ? 2U + (*at == '\xe2') : 0;
        if (noise == 0)
            text_add_bytes(&line->storage, blank > 0 ? " " : at, 1);
        at += noise > 0 ? noise : blank > 0 ? blank : 1;
    }
    line->ended = *at != '\0';
    line->next = at + (at[0] == '\r' && at[1] == '\n' ? 2 : line->ended);
    list->at++;
    line->words = 0;
    char *rest = nullptr, *word = line->storage.length > 0 ? strtok_r(line->storage.data, " \t|", &rest) : nullptr;
    for (; word != nullptr && line->words < LOG_WORDS; word = strtok_r(nullptr, " \t|", &rest))
        if (line->words <= 3 && strlen(word) >= 8 && word[2] == ':' && word[5] == ':')
            line->words = 0; /* The words before a time of day are its date. */
        else if (line->words > 0 || !is_label(word))
            line->word[line->words++] = word;
    return true;
}

int log_find(const struct log_line *line, const char *part)
{
    for (int k = 0; k < line->words; k++)
        if (strstr(line->word[k], part) != nullptr)
            return k;
    return -1;
}

double log_number(const char *word)
{
    double value = NAN;
    const bool number = strchr("0123456789+-.", word[0]) != nullptr && parse_real(word, &value) == STATUS_OK;
    return number && isfinite(value) ? value : (double)NAN;
}

enum status measurements_skip(struct measurements *list, enum skip reason, size_t rows)
{
    list->skipped[reason] += rows;
    return STATUS_OK;
}

enum status measurements_failed(struct measurements *list)
{
    list->failed = true;
    if (list->keep_wrong)
        return STATUS_OK;
    return fail(STATUS_REFUSED,
                "%s %zu: the benchmark's check failed with wrong sums: repair the cluster and measure again, or use "
                "the times anyway with --keep-wrong",
                list->unit, list->at);
}

static bool is_time(double seconds)
{
    return seconds >= SECONDS_LEAST && seconds <= SECONDS_MOST;
}

enum status measurements_add(struct measurements *list, const char *allreduce, double bytes, struct measurement row)
{
    if (!(bytes >= 1 && bytes <= BYTES_MOST) || !is_time(row.time_s))
        return measurements_skip(list, SKIP_UNREADABLE, 1);
    if (strlen(allreduce) >= sizeof row.allreduce)
        return fail(STATUS_FORMAT, "the name %.40s... is too long for an algorithm: remove its rows", allreduce);
    (void)snprintf(row.allreduce, sizeof row.allreduce, "%s", allreduce);
    const size_t length = strlen(list->name);
    (void)snprintf(row.origin, sizeof row.origin, "%s %s %zu", list->name + (length > 64 ? length - 64 : 0), list->unit,
                   list->at);
    row.bytes = (size_t)bytes;
    row.in_place_s = is_time(row.in_place_s) ? row.in_place_s : (double)NAN;
    TRY(GROW(list->row, list->capacity, list->count + 1));
    list->row[list->count++] = row;
    return STATUS_OK;
}

static enum status read_log(const char *text, enum status (*reader)(struct log_line *, struct measurements *),
                            struct measurements *list)
{
    struct log_line line = {.next = text};
    list->unit = "line";
    list->at = 0;
    enum status status = reader(&line, list);
    if (status >= 0)
        status = text_check(&line.storage);
    text_release(&line.storage);
    return status;
}

static const char *remedy_of(size_t skip)
{
    if (skip == SKIP_UNTITLED)
        return ": add that line, and pass -n and --node-workers";
    return skip == SKIP_UNREADABLE ? ": write these headings in one row, and one measurement in each further row" : "";
}

static enum status explain_nothing(const char *text, const struct measurements *list)
{
    size_t most = 0;
    for (size_t k = 0; k < countof(foreign); k++)
        if (strstr(text, foreign[k].mark) != nullptr && list->skipped[SKIP_ALONE] == 0)
            return fail(STATUS_FORMAT, "%s", foreign[k].advice);
    for (size_t k = 0; k < SKIPS; k++)
        most = list->skipped[k] > list->skipped[most] ? k : most;
    const bool is_own_table = most == SKIP_UNTITLED && strchr(text, '#') == nullptr; /* OSU and IMB print comments. */
    const bool may_lack_headings = list->skipped[most] == 0 || most == SKIP_UNREADABLE || is_own_table;
    if (may_lack_headings && list->headings == nullptr)
        TRY(time_headings_ask(text));
    if (list->skipped[most] > 0)
        return fail(STATUS_FORMAT, "no finished allreduce on several workers was found, only %zu row%s %s%s",
                    list->skipped[most], plural(list->skipped[most]), skip_reasons[most], remedy_of(most));
    return fail(STATUS_FORMAT,
                "no finished allreduce on several workers was found, and no table with a heading for the size: "
                "pass the output of all_reduce_perf, osu_allreduce, "
                "IMB-MPI1 or chorale bench --json, or a CSV with the columns bytes, time_us, nodes and workers "
                "(size_mib, time_ms and the like work too)");
}

enum status measurements_parse(const char *text, const char *name, struct measurements *list)
{
    const size_t before = list->count;
    struct text log = {};
    list->name = name;
    list->takes_headings = false;
    memset(list->skipped, 0, sizeof list->skipped);
    nccl_json_as_log(text, &log);
    enum status status = text_check(&log);
    if (status >= 0)
        status = read_log(log.length > 0 ? log.data : text, read_nccl_tests, list);
    text_release(&log);
    if (status >= 0)
        status = read_log(text, read_printed_tables, list);
    if (status >= 0 && list->count == before)
        status = read_time_table(text, list);
    if (status >= 0 && list->count == before)
        status = explain_nothing(text, list);
    for (size_t k = 0; k < SKIPS; k++)
        if (list->skipped[k] > 0)
            text_addf(&list->notes, "%.200s: skipped %zu row%s %s\n", name, list->skipped[k], plural(list->skipped[k]),
                      skip_reasons[k]);
    return status < 0 ? fail_context(status, "%s", name) : STATUS_OK;
}

/* A transport's name can have several parts, as in "shm+tcp" and "tcp;ofi_rxm". */
static bool has_tcp_part(const char *transport)
{
    const char *part = transport;
    while (*part != '\0') {
        const size_t length = strcspn(part, "+;/-_:, ");
        if (length == strlen("tcp") && strncmp(part, "tcp", length) == 0)
            return true;
        part += length;
        if (*part != '\0')
            part++;
    }
    return false;
}

void measurements_set_transport(struct measurements *list, const char *transport, const char *inject)
{
    list->over_tcp = has_tcp_part(transport);
    if (inject != nullptr)
        (void)snprintf(list->conditions, sizeof list->conditions, "%s with --inject=%s", transport, inject);
    else
        (void)snprintf(list->conditions, sizeof list->conditions, "%s", transport);
}

void measurements_release(struct measurements *list)
{
    free(list->row);
    region_release(&list->runs);
    text_release(&list->notes);
    *list = (struct measurements){};
}

double measurement_seconds(const struct measurement *row)
{
    return fmin(row->time_s, row->in_place_s);
}

int measurement_compare(const struct measurement *a, const struct measurement *b)
{
    if (a->bytes != b->bytes)
        return a->bytes > b->bytes ? 1 : -1;
    const double a_s = measurement_seconds(a);
    const double b_s = measurement_seconds(b);
    return (a_s > b_s) - (a_s < b_s);
}
