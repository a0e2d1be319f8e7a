/* bench_print.c - prints benchmark results as an nccl-tests or OSU table, CSV or JSON. */
#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "base/formats/csv.h"
#include "base/memory.h"
#include "cli/bench/bench.h"
#include "cli/common/program.h"

/* Return GB/s with GB = 1e9 bytes, or 0 if the time is 0. */
static double algbw(const struct bench_row *row, const struct bench_half *half)
{
    return half->time_s > 0 ? (double)row->bytes / half->time_s / 1e9 : 0;
}

static double busbw(const struct bench_row *row, const struct bench_half *half)
{
    return algbw(row, half) * 2 * (row->workers - 1) / row->workers;
}

/* ---- headers ---- */

static void nccl_head(const struct bench_settings *settings)
{
    printf("#\n# %10s  %12s  %8s  %6s  %6s    %-33s%-33s\n", "", "", "", "", "", "        out-of-place",
           "          in-place");
    printf("# %10s  %12s  %8s  %6s  %6s  %7s  %6s  %6s  %6s  %7s  %6s  %6s  %6s", "size", "count", "type", "redop",
           "root", "time", "algbw", "busbw", "#wrong", "time", "algbw", "busbw", "#wrong");
    if (settings->extended)
        printf("  %9s  %9s  %9s  %9s  %12s  %8s  %9s  %5s", "p50", "p99", "p50 in", "p99 in", "wire", "messages",
               "predicted", "equal");
    printf("\n# %10s  %12s  %8s  %6s  %6s  %7s  %6s  %6s  %6s  %7s  %6s  %6s  %6s", "(B)", "(elements)", "", "", "",
           "(us)", "(GB/s)", "(GB/s)", "", "(us)", "(GB/s)", "(GB/s)", "");
    if (settings->extended)
        printf("  %9s  %9s  %9s  %9s  %12s  %8s  %9s  %5s", "(us)", "(us)", "(us)", "(us)", "(B)", "", "(us)", "bits");
    putchar('\n');
}

static void osu_head(const struct bench_settings *settings)
{
    printf("# OSU MPI Allreduce Latency Test v7.x (format)\n# Datatype: %s.\n", dtype_name(settings->dtype));
    printf("%-10s%18s", "# Size", "Avg Latency(us)");
    if (settings->extended)
        printf("%18s%18s%12s%18s%18s", "Min Latency(us)", "Max Latency(us)", "Iterations", "P50 Latency(us)",
               "P99 Latency(us)");
    printf("%s\n", settings->check ? "        Validation" : "");
}

static bool is_table(const struct bench_settings *settings)
{
    return settings->format == BENCH_NCCL || settings->format == BENCH_OSU;
}

/* The CSV columns are keys of the JSON rows. The columns from CSV_EXTENDED_FIRST up to CSV_EXTENDED_END are printed
 * only with --extended. The last one is printed only with --connections. */
enum { CSV_EXTENDED_FIRST = 25, CSV_EXTENDED_END = 33 };
static const char *const csv_columns[] = {
    "allreduce",    "workers",      "transport",     "bytes",    "count",          "dtype",
    "op",           "in_place",     "time_us",       "p50_us",   "p99_us",         "algbw",
    "busbw",        "wrong",        "wire_bytes",    "messages", "schedule_bytes", "schedule_messages",
    "predicted_us", "wire",         "repeats",       "least_us", "most_us",        "ci95_us",
    "refused",      "equal_bits",   "deterministic", "decided",  "files_hash",     "wire_infinite",
    "wire_nan",     "wire_flushed", "wire_error",    "provider", "adapter",        "connections"};

enum { CSV_COLUMNS = countof(csv_columns) };

/* Return the column named at *list, or NULL. *list moves to the next name, and becomes NULL after the last. */
static const char *next_column(const char **list)
{
    const char *name = *list + strspn(*list, " \""), *comma = strchr(name, ',');
    const size_t length = strcspn(name, ",\"\r\n");
    *list = comma != nullptr ? comma + 1 : nullptr;
    for (size_t i = 0; i < CSV_COLUMNS; i++)
        if (strlen(csv_columns[i]) == length && strncmp(name, csv_columns[i], length) == 0)
            return csv_columns[i];
    return nullptr;
}

enum status bench_columns_check(const char *columns)
{
    while (columns != nullptr) {
        const char *name = columns;
        if (next_column(&columns) == nullptr)
            return fail(STATUS_USAGE, "--columns: unknown column \"%.*s\": --format=csv --extended prints all names",
                        (int)strcspn(name, ",\r\n"), name);
    }
    return STATUS_OK;
}

void bench_columns_of_stdout(struct text *columns)
{
    static const char path[] = "/proc/self/fd/1"; /* stdout itself is usually write-only */
    char *data = nullptr, *rest = nullptr;
    const char *header = nullptr;
    size_t length = 0;
    if (!file_is_plain(path) || file_read(path, (size_t)1 << 28, &data, &length) < 0)
        return;
    for (const char *line = strtok_r(data, "\r\n", &rest); line != nullptr; line = strtok_r(nullptr, "\r\n", &rest))
        if (bench_columns_check(line) == STATUS_OK)
            header = line;
    if (header != nullptr)
        text_add(columns, header);
    free(data);
}

static void add_field(struct text *line, const json_t *object, const char *column)
{
    const json_t *value = json_object_get(object, column);
    if (json_is_integer(value))
        csv_add_size(line, (size_t)json_integer_value(value));
    else if (json_is_real(value))
        csv_add_real(line, json_real_value(value), 7);
    else if (json_is_boolean(value))
        csv_add(line, json_is_true(value) ? "true" : "false");
    else
        csv_add(line, object != nullptr ? json_string_value(value) : column);
}

/* Print a JSON row as CSV, or the header if `object` is NULL. */
static void print_csv(const struct bench_settings *settings, const json_t *object)
{
    struct text line = {};
    for (const char *list = settings->columns; list != nullptr;)
        add_field(&line, object, next_column(&list));
    const int count = settings->sets_connections ? CSV_COLUMNS : CSV_COLUMNS - 1;
    for (int i = 0; settings->columns == nullptr && i < count; i++)
        if (settings->extended || i < CSV_EXTENDED_FIRST || i >= CSV_EXTENDED_END)
            add_field(&line, object, csv_columns[i]);
    csv_end(&line);
    fputs(text_string(&line), stdout);
    text_release(&line);
}

void bench_print_head(const struct bench_settings *settings, int workers, const char *transport)
{
    if (settings->format == BENCH_CSV && settings->head)
        print_csv(settings, nullptr);
    if (is_table(settings)) {
        printf("# chorale allreduce, measured: %d worker%s, transport %s, %d timed calls after %d warm-up calls",
               workers, workers > 1 ? "s" : "", transport, settings->iterations, settings->warmup);
        if (settings->repeats > 1)
            printf(", %d repeats", settings->repeats);
        printf(", %s memory, input %s\n", settings->ordinary ? "ordinary" : "own",
               settings->writes_input ? "written" : "unchanged");
        if (wire_format_changes(settings->wire, settings->dtype))
            printf("# on the wire: %s%s\n", settings->wire_name,
                   wire_format_has_pages(settings->wire) ? " between nodes, and f32 within a node" : "");
    }
}

void bench_print_spec(const struct bench_settings *settings, const char *name, const char *timed)
{
    if (!is_table(settings))
        return;
    printf("#\n# %s%s%s\n", name, timed != nullptr ? ": " : "", timed != nullptr ? timed : "");
    if (settings->format == BENCH_OSU)
        osu_head(settings);
    else
        nccl_head(settings);
}

/* ---- rows ---- */

static void nccl_half(const struct bench_row *row, const struct bench_half *half)
{
    if (!half->measured) {
        printf("  %7s  %6s  %6s  %6s", "-", "-", "-", "-");
        return;
    }
    const int decimals = half->time_s < 1e-3 ? 2 : half->time_s < 1e-1 ? 1 : 0;
    printf("  %7.*f  %6.2f  %6.2f", decimals, half->time_s * 1e6, algbw(row, half), busbw(row, half));
    if (isfinite(half->wrong))
        printf("  %6g", half->wrong);
    else
        printf("  %6s", "N/A");
}

static void print_microseconds(double seconds)
{
    if (isfinite(seconds))
        printf("  %9.2f", seconds * 1e6);
    else
        printf("  %9s", "-");
}

/* Return "yes" if the workers' results were always bitwise equal, "no" if not, and "-" if they were not compared. */
static const char *equal_bits_word(const struct bench_row *row)
{
    const enum bench_answer one = row->half[0].equal_bits, other = row->half[1].equal_bits;
    if (one == BENCH_NO || other == BENCH_NO)
        return "no";
    return one == BENCH_YES || other == BENCH_YES ? "yes" : "-";
}

static void nccl_row(const struct bench_row *row)
{
    printf("%12zu  %12zu  %8s  %6s  %6s", row->bytes, row->count, dtype_long_name(row->settings->dtype),
           reduce_op_name(row->settings->op), "-1");
    nccl_half(row, &row->half[0]);
    nccl_half(row, &row->half[1]);
    if (row->settings->extended) {
        for (int h = 0; h < 2; h++) {
            print_microseconds(row->half[h].p50_s);
            print_microseconds(row->half[h].p99_s);
        }
        if (row->counted)
            printf("  %12zu  %8zu", row->wire_bytes, row->messages);
        else
            printf("  %12s  %8s", "-", "-");
        print_microseconds(row->predicted_s);
        printf("  %5s", equal_bits_word(row));
    }
    putchar('\n');
}

static void osu_row(const struct bench_row *row)
{
    const struct bench_half *half = &row->half[row->half[0].measured ? 0 : 1];
    printf("%-10zu%18.2f", row->bytes, half->time_s * 1e6);
    if (row->settings->extended)
        printf("%18.2f%18.2f%12d%18.2f%18.2f", half->worker_least_s * 1e6, half->worker_most_s * 1e6,
               bench_iterations(row->settings, row->bytes), half->p50_s * 1e6, half->p99_s * 1e6);
    if (row->settings->check)
        printf("%18s", !isfinite(half->wrong) ? "-" : half->wrong == 0 ? "Pass" : "Fail");
    putchar('\n');
}

/* Statistics over --repeats are printed as # lines, so that the table keeps the columns of nccl-tests. */
static void print_repeats(const struct bench_row *row)
{
    for (int h = 0; h < 2 && row->settings->repeats > 1; h++) {
        const struct bench_half *half = &row->half[h];
        if (half->measured)
            printf("# %s, %d repeats: %.2f us +- %.2f (95 %%), from %.2f to %.2f\n",
                   h == 0 ? "out of place" : "in place", row->settings->repeats, half->time_s * 1e6, half->ci95_s * 1e6,
                   half->repeat_least_s * 1e6, half->repeat_most_s * 1e6);
    }
}

static void print_overflows(const struct bench_row *row)
{
    const struct codec_statistics *wire = &row->wire;
    if (wire->infinite > 0 || wire->nan > 0)
        printf("# on the wire as %s: %llu values became infinite, %llu are NaN\n", row->settings->wire_name,
               (unsigned long long)wire->infinite, (unsigned long long)wire->nan);
}

static json_t *count_json(bool known, uint64_t value)
{
    return known ? json_count(value) : json_null();
}

static json_t *answer_json(enum bench_answer answer)
{
    return answer == BENCH_NOT_ASKED ? json_null() : json_boolean(answer == BENCH_YES);
}

/* Returns NULL if out of memory. */
static json_t *row_json(const struct bench_row *row, int in_place)
{
    const struct bench_settings *settings = row->settings;
    const struct bench_half *half = &row->half[in_place];
    const bool on_host = settings->device == nullptr; /* devices collect no encoding statistics */
    const struct json_member fields[] = {
        {"allreduce", json_name(row->name)},
        {"workers", json_integer(row->workers)},
        {"transport", json_name(row->transport)},
        {"provider", json_name(row->provider)},
        {"adapter", json_name(row->adapter)},
        {"connections", json_count(row->connections)},
        {"library_network", json_name(row->library_network)},
        {"bytes", json_count(row->bytes)},
        {"count", json_count(row->count)},
        {"dtype", json_name(dtype_name(settings->dtype))},
        {"op", json_name(reduce_op_name(settings->op))},
        {"in_place", json_boolean(in_place)},
        {"time_us", json_number(half->time_s * 1e6)},
        {"repeats", json_integer(settings->repeats)},
        {"least_us", json_number(half->repeat_least_s * 1e6)},
        {"most_us", json_number(half->repeat_most_s * 1e6)},
        {"ci95_us", json_number(half->ci95_s * 1e6)},
        {"p50_us", json_number(half->p50_s * 1e6)},
        {"p99_us", json_number(half->p99_s * 1e6)},
        {"algbw", json_number(half->measured ? algbw(row, half) : NAN)},
        {"busbw", json_number(half->measured ? busbw(row, half) : NAN)},
        {"wrong", isfinite(half->wrong) ? json_integer((json_int_t)half->wrong) : json_null()},
        {"wire_bytes", count_json(row->counted, row->wire_bytes)},
        {"messages", count_json(row->counted, row->messages)},
        {"schedule_bytes", count_json(row->counted, row->schedule_bytes)},
        {"schedule_messages", count_json(row->counted, row->schedule_messages)},
        {"predicted_us", json_number(row->predicted_s * 1e6)},
        {"bound_us", json_number(row->bound.time_s * 1e6)},
        {"bound_link", json_name(isfinite(row->bound.time_s) ? row->bound.link : nullptr)},
        {"refused", json_name(row->refused)},
        {"equal_bits", answer_json(half->equal_bits)},
        {"deterministic", answer_json(half->deterministic)},
        {"decided", json_name(row->decided)},
        {"files_hash", row->has_files ? json_sprintf("%016llx", (unsigned long long)row->files_hash) : json_null()},
        {"wire", json_name(settings->wire_name)},
        {"wire_infinite", count_json(on_host, row->wire.infinite)},
        {"wire_nan", count_json(on_host, row->wire.nan)},
        {"wire_flushed", count_json(on_host, row->wire.flushed)},
        {"wire_error", json_number(on_host ? row->wire.worst : NAN)},
        {"device", json_name(on_host ? "cpu" : settings->device)},
        {"inject", json_name(settings->inject)},
        {"memory", json_name(settings->ordinary ? "ordinary" : "own")},
        {"input", json_name(settings->writes_input ? "written" : "unchanged")},
        {nullptr, nullptr},
    };
    return json_extend(json_object(), fields);
}

static void add_to_totals(const struct bench_row *row, struct bench_totals *totals)
{
    for (int h = 0; h < 2 && row->refused == nullptr; h++) {
        const struct bench_half *half = &row->half[h];
        if (!half->measured)
            continue;
        totals->measured++;
        totals->busbw += busbw(row, half);
        totals->checked += isfinite(half->wrong);
        totals->wrong += isfinite(half->wrong) ? half->wrong : 0;
    }
}

void bench_print_end(const struct bench_settings *settings, const struct bench_totals *totals)
{
    if (settings->format != BENCH_NCCL || totals->measured == 0)
        return;
    if (totals->checked > 0)
        printf("# Out of bounds values : %.0f %s\n", totals->wrong, totals->wrong > 0 ? "FAILED" : "OK");
    else
        printf("# Out of bounds values : N/A\n");
    printf("# Avg bus bandwidth    : %g\n#\n", totals->busbw / (double)totals->measured);
}

static void print_text(const struct bench_row *row)
{
    if (row->decision_changed && row->decided != nullptr)
        printf("# decided: %s\n", row->decided);
    if (row->refused != nullptr)
        printf("# rejected: %s\n", row->refused);
    else if (row->settings->format == BENCH_OSU)
        osu_row(row);
    else
        nccl_row(row);
    if (row->bound.time_s > 0)
        printf("# lower bound on this platform: %.2f us, set by %s\n", row->bound.time_s * 1e6, row->bound.link);
    print_repeats(row);
    print_overflows(row);
}

enum status bench_print_row(const struct bench_row *row, json_t *rows, struct bench_totals *totals)
{
    add_to_totals(row, totals);
    if (is_table(row->settings))
        print_text(row);
    for (int in_place = 0; in_place < 2 && !is_table(row->settings); in_place++) {
        if (!row->half[in_place].measured && !(row->refused != nullptr && in_place == 0))
            continue;
        json_t *object = row_json(row, in_place);
        if (json_array_append_new(rows, object) != 0)
            return fail(STATUS_NO_MEMORY, "bench: no memory for a row");
        if (row->settings->format == BENCH_CSV)
            print_csv(row->settings, object);
    }
    return program_flush();
}

/* ---- winners ---- */

enum status bench_winners_add(struct bench_winners *winners, const struct bench_row *row)
{
    const double time_s = row->half[row->half[0].measured ? 0 : 1].time_s;
    size_t i = 0;
    if (row->refused != nullptr || !isfinite(time_s))
        return STATUS_OK;
    while (i < winners->count && winners->winner[i].bytes != row->bytes)
        i++;
    if (i == winners->count) {
        TRY(GROW(winners->winner, winners->capacity, i + 1));
        winners->winner[winners->count++] = (struct bench_winner){.bytes = row->bytes, .time_s = {INFINITY, INFINITY}};
    }
    struct bench_winner *winner = &winners->winner[i];
    const int slot = time_s < winner->time_s[0] ? 0 : 1;
    if (time_s >= winner->time_s[1])
        return STATUS_OK;
    char *name = nullptr;
    TRY(memory_string(&name, row->name));
    free(winner->name[1]);
    if (slot == 0) {
        winner->name[1] = winner->name[0];
        winner->time_s[1] = winner->time_s[0];
    }
    winner->name[slot] = name;
    winner->time_s[slot] = time_s;
    return STATUS_OK;
}

void bench_print_winners(const struct bench_settings *settings, const struct bench_winners *winners)
{
    bool several = false;
    for (size_t i = 0; i < winners->count; i++)
        several = several || winners->winner[i].name[1] != nullptr;
    if (!several || settings->format != BENCH_NCCL)
        return;
    printf("#\n# The quickest%s:\n# %10s  %-36s %10s  %-36s %10s  %6s\n",
           settings->out_of_place ? ", out of place" : "", "size", "first", "us", "second", "us", "ratio");
    for (size_t i = 0; i < winners->count; i++) {
        const struct bench_winner *winner = &winners->winner[i];
        if (winner->name[1] != nullptr)
            printf("# %10zu  %-36s %10.2f  %-36s %10.2f  %6.2f\n", winner->bytes, winner->name[0],
                   winner->time_s[0] * 1e6, winner->name[1], winner->time_s[1] * 1e6,
                   winner->time_s[1] / winner->time_s[0]);
    }
}

void bench_winners_release(struct bench_winners *winners)
{
    for (size_t i = 0; i < winners->count; i++) {
        free(winners->winner[i].name[0]);
        free(winners->winner[i].name[1]);
    }
    free(winners->winner);
}
