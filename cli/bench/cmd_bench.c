/* cmd_bench.c - chorale bench: parses the options and runs one job for each worker count. */
#define _GNU_SOURCE /* memfd_create */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/list.h"
#include "base/output.h"
#include "cli/bench/bench.h"
#include "cli/common/program.h"
#include "cli/worker/library.h"

static const char head[] =
    "usage: chorale bench [--allreduce=]NAMES -n COUNTS [options]\n"
    "Times allreduce calls at each size and prints the columns of nccl-tests. For a training method,\n"
    "it times the communication of an average step.\n";

static const struct option options_table[] = {
    {.key = "allreduce",
     .repeats = true,
     .type = OPTION_SPEC,
     .default_text = "ring",
     .help = "algorithms or training methods (see chorale list); `all` selects every exact allreduce algorithm"},
    {.key = "workers",
     .letter = 'n',
     .is_list = true,
     .type = OPTION_STRING,
     .help = "worker counts, e.g. 4 or 2,3,5 or 2..16:x2; omit -n under mpirun, srun or torchrun (default: from "
             "--nodes, or 2)"},
    {.key = "begin", .letter = 'b', .type = OPTION_SIZE, .default_text = "8", .help = "smallest vector in bytes"},
    {.key = "end", .letter = 'e', .type = OPTION_SIZE, .default_text = "64M", .help = "largest vector in bytes"},
    {.key = "factor",
     .letter = 'f',
     .type = OPTION_INT,
     .default_text = "2",
     .min = 2,
     .max = 1 << 20,
     .help = "multiplication factor between sizes"},
    {.key = "sizes",
     .is_list = true,
     .type = OPTION_STRING,
     .help = "sizes and ranges, e.g. 1K,1M; 8..64M:x2 means -b 8 -e 64M -f 2"},
    {.key = "iters", .type = OPTION_INT, .default_text = "20", .min = 1, .max = 1e9, .help = "timed calls per size"},
    {.key = "warmup",
     .letter = 'w',
     .type = OPTION_INT,
     .default_text = "25", /* Two workers try both ways of sharing memory in their first 22 calls (copy_trial). */
     .min = 0,
     .max = 1e9,
     .help = "untimed warm-up calls per size"},
    {.key = "volume",
     .group = "measurement",
     .type = OPTION_SIZE,
     .default_text = "0",
     .unit = "B",
     .help = "get steadier times for small vectors by timing more calls than --iters: as many as it takes to reduce "
             "this many bytes in total, up to 100 calls"},
    {.key = "repeats",
     .group = "measurement",
     .type = OPTION_INT,
     .default_text = "1",
     .min = 1,
     .max = BENCH_REPEATS_MOST,
     .help = "repeat each measurement and report its mean, minimum, maximum and 95 % confidence interval"},
    {.key = "dtype",
     .letter = 'd',
     .type = OPTION_STRING,
     .default_text = "f32",
     .help = "element type: f32, f64, i32, i64, f16, bf16, or float, double, int32, int64, half, bfloat16"},
    {.key = "op",
     .letter = 'o',
     .type = OPTION_CHOICE,
     .default_text = "sum",
     .choices = "sum|min|max|avg",
     .help = "reduction operator"},
    {.key = "wire",
     .group = "measurement",
     .type = OPTION_STRING,
     .help = "wire format, which compresses the data that is sent, e.g. f16 or top-k:ratio=0.01 (see chorale list)"},
    {.key = "in-place",
     .group = "measurement",
     .type = OPTION_CHOICE,
     .default_text = "both",
     .choices = "both|only|no",
     .help = "calls to measure: only = in-place calls, no = out-of-place calls, both = both kinds"},
    {.key = "device",
     .group = "device",
     .type = OPTION_STRING,
     .default_text = "cpu",
     .help = "location of the vectors: cpu, cuda (the GPU of the local rank) or cuda:NUMBER"},
    {.key = "memory",
     .group = "device",
     .type = OPTION_CHOICE,
     .default_text = "own",
     .choices = "own|ordinary",
     .help = "allocator for host vectors: own = chorale's allocator, which shares memory within a node; ordinary = "
             "malloc()"},
    {.key = "input",
     .group = "measurement",
     .type = OPTION_CHOICE,
     .default_text = "written",
     .choices = "written|unchanged",
     .help = "written = rewrite the input before each call (untimed, host memory only), as training does; "
             "unchanged = reuse it, as nccl-tests and OSU do"},
    {.key = "check",
     .letter = 'c',
     .type = OPTION_FLAG,
     .help = "compare every element with the exact result, and the workers' results with each other; with --op=sum, "
             "an extra call checks --op=avg too"},
    {.key = "format",
     .group = "output",
     .type = OPTION_CHOICE,
     .default_text = "nccl",
     .choices = "nccl|osu|csv|json",
     .help = "output format; nccl and osu have the columns of nccl-tests and of osu_allreduce"},
    {.key = "columns",
     .is_list = true,
     .group = "output",
     .type = OPTION_STRING,
     .help = "CSV columns to print, separated by commas"},
    {.key = "head",
     .group = "output",
     .type = OPTION_CHOICE,
     .default_text = "yes",
     .choices = "yes|no",
     .help = "print the CSV header. Use `no` when you append to an existing file; the new rows then get that file's "
             "columns"},
    {.key = "json", .group = "output", .type = OPTION_FLAG, .help = "short for --format=json"},
    {.key = "extended",
     .group = "output",
     .type = OPTION_FLAG,
     .help = "add columns for p50, p99, bytes and messages sent, predicted time and bitwise equality"},
    {.key = "platform",
     .is_single = true,
     .group = "output",
     .type = OPTION_STRING,
     .help = "also predict each time and its lower bound on this cluster (a platform file, or a name from chorale list "
             "platforms); the table shows them with --extended"},
    {.key = "rows",
     .group = "output",
     .type = OPTION_STRING,
     .help = "write the JSON to this new file instead of stdout"},
    {.key = nullptr},
};

constexpr int WORKERS_PER_CORE = 8; /* bench warns if -n asks for more workers per core than this */

struct plan {
    const struct option_values *options;
    struct spec *specs;
    size_t spec_count;
    int *counts; /* NULL without -n */
    size_t count;
    struct bench_settings settings;
    struct accelerator accelerator;
    struct platform platform;
    struct wire_format wire;
    struct text wire_name, inject;
};

/* ---- options ---- */

static enum bench_format format_of(const struct option_values *options)
{
    const char *text = option_flag(options, "json") ? "json" : option_text(options, "format");
    return (enum bench_format)choice_index(option_find(options_table, "format")->choices, text);
}

static enum status read_wire(struct plan *plan, struct bench_settings *s)
{
    if (option_given(plan->options, "wire"))
        TRY(wire_format_parse(option_text(plan->options, "wire"), &plan->wire));
    if (wire_format_changes(&plan->wire, s->dtype))
        wire_format_canonical(&plan->wire, &plan->wire_name);
    else
        text_add(&plan->wire_name, dtype_name(s->dtype));
    s->wire = &plan->wire;
    s->wire_name = text_string(&plan->wire_name);
    return text_check(&plan->wire_name);
}

static enum status read_inject(struct plan *plan, struct bench_settings *s)
{
    struct inject inject;
    const char *text = option_text(plan->options, "inject");
    if (text == nullptr || text[0] == '\0')
        return STATUS_OK;
    TRY(inject_parse(text, &inject));
    if (inject.vary > 0)
        return fail(STATUS_USAGE, "--inject: vary= changes compute times, but a benchmark has none: use jitter=");
    inject_describe(&inject, &plan->inject);
    s->inject = text_string(&plan->inject);
    return text_check(&plan->inject);
}

static enum status read_sizes(const struct option_values *options, struct bench_settings *s)
{
    char range[80];
    const char *text = option_text(options, "sizes");
    const size_t begin = option_size(options, "begin"), end = option_size(options, "end");
    if (text == nullptr && end < begin)
        return fail(STATUS_USAGE, "bench: the largest size, -e %zu, is below the smallest, -b %zu", end, begin);
    (void)snprintf(range, sizeof range, "%zu..%zu:x%lld", begin, end, option_int(options, "factor"));
    text = text != nullptr ? text : range;
    const enum status status = list_sizes(text, &s->sizes, &s->size_count);
    if (status < 0)
        return fail(status, "--sizes=%s: %s: expected sizes or FROM..TO[:xFACTOR], as in 1K,1M or 8..64M or 1K..1M:x4",
                    text, status_message());
    for (size_t i = 0; i < s->size_count; i++)
        s->end = s->sizes[i] > s->end ? s->sizes[i] : s->end;
    return STATUS_OK;
}

static enum status read_settings(struct plan *plan)
{
    const struct option_values *options = plan->options;
    struct bench_settings *s = &plan->settings;
    const char *in_place = option_text(options, "in-place");
    *s = (struct bench_settings){.iterations = (int)option_int(options, "iters"),
                                 .volume = option_size(options, "volume"),
                                 .warmup = (int)option_int(options, "warmup"),
                                 .repeats = (int)option_int(options, "repeats"),
                                 .out_of_place = strcmp(in_place, "only") != 0,
                                 .in_place = strcmp(in_place, "no") != 0,
                                 .ordinary = strcmp(option_text(options, "memory"), "ordinary") == 0,
                                 .writes_input = strcmp(option_text(options, "input"), "written") == 0 &&
                                                 strcmp(option_text(options, "device"), "cpu") == 0,
                                 .check = option_flag(options, "check"),
                                 .extended = option_flag(options, "extended"),
                                 .head = strcmp(option_text(options, "head"), "yes") == 0,
                                 .columns = option_text(options, "columns"),
                                 .format = format_of(options)};
    s->sets_connections = option_given(options, "connections") || getenv("CHORALE_CONNECTIONS") != nullptr;
    TRY(read_sizes(options, s));
    if (option_given(options, "rows") && s->format != BENCH_JSON)
        return fail(STATUS_USAGE, "--rows=%s: this option needs --format=json", option_text(options, "rows"));
    if (option_given(options, "rows"))
        TRY(output_check_new("--rows", option_text(options, "rows")));
    if (s->columns != nullptr && s->format != BENCH_CSV)
        return fail(STATUS_USAGE, "--columns: this option needs --format=csv");
    if (s->columns != nullptr)
        TRY(bench_columns_check(s->columns));
    TRY(read_inject(plan, s));
    TRY(dtype_parse(option_text(options, "dtype"), &s->dtype));
    TRY(reduce_op_parse(option_text(options, "op"), &s->op));
    TRY(read_wire(plan, s));
    if (option_given(options, "platform")) {
        TRY(program_platform(option_text(options, "platform"), &plan->platform));
        TRY(platform_set_connections(&plan->platform, option_text(options, "connections")));
        s->platform = &plan->platform;
    }
    return STATUS_OK;
}

static enum status read_plan(struct plan *plan)
{
    const char *counts = option_text(plan->options, "workers"), *device = option_text(plan->options, "device");
    TRY(program_specs(option_text(plan->options, "allreduce"), &plan->specs, &plan->spec_count));
    if (counts != nullptr)
        TRY(program_counts(counts, WORKERS_MOST, &plan->counts, &plan->count));
    TRY(read_settings(plan));
    for (size_t i = 0; i < plan->spec_count; i++)
        TRY(spec_use_pages(&plan->specs[i], wire_format_page(plan->settings.wire)));
    if (plan->settings.ordinary && strcmp(device, "cpu") != 0)
        return fail(STATUS_USAGE, "--memory=ordinary allocates host memory, so it cannot be used with --device=%s",
                    device);
    TRY(accelerator_parse(device, DEVICE_COMMUNICATES, &plan->accelerator));
    if (plan->accelerator.profile != nullptr)
        return fail(STATUS_REFUSED, "--device=%s: replay only sleeps, and has no memory of its own: use cpu or cuda",
                    device);
    if (plan->accelerator.module != nullptr)
        plan->settings.device = plan->accelerator.name;
    return STATUS_OK;
}

/* ---- a worker ---- */

struct output {
    struct job *job;
    json_t *rows;               /* result rows of all algorithms */
    struct bench_totals totals; /* totals of the current algorithm */
    struct bench_winners winners;
};

static enum status emit_row(void *context, const struct bench_row *row)
{
    struct output *output = context;
    TRY(bench_winners_add(&output->winners, row));
    job_enter(output->job, JOB_PRINTS);
    const enum status status = bench_print_row(row, output->rows, &output->totals);
    job_enter(output->job, JOB_COMPUTES);
    return status;
}

/* Add the transport's description, its segment size and the CPU placement to each row. */
static enum status add_setup(json_t *rows, const struct worker *worker)
{
    struct text transport = {};
    comm_describe(worker->comm, &transport);
    json_t *placement = placement_json(&worker->placement, worker->job), *row;
    bool made = placement != nullptr;
    for (size_t i = 0; (row = json_array_get(rows, i)) != nullptr; i++)
        made = made && json_object_set(row, "placement", placement) == 0 &&
               json_object_set_new(row, "network", json_string(text_string(&transport))) == 0 &&
               json_object_set_new(row, "network_segment", json_count(comm_segment(worker->comm))) == 0;
    json_decref(placement);
    text_release(&transport);
    return made ? STATUS_OK : fail(STATUS_NO_MEMORY, "bench: no memory for the rows");
}

static enum status write_json(const struct plan *plan, json_t *rows)
{
    const char *path = option_text(plan->options, "rows");
    json_t *document = json_pack("{s:O}", "rows", rows);
    const enum status status = path != nullptr ? json_write(path, document) : json_print(stdout, document);
    json_decref(document);
    return status;
}

static enum status print_spec(const struct worker *worker, const struct spec *spec,
                              const struct bench_settings *settings)
{
    struct text name = {}, timed = {};
    uint64_t period = 1;
    TRY(spec_period(spec, &worker->layout, &period));
    spec_canonical(spec, &name);
    if (spec->kind == SPEC_METHOD)
        text_add(&timed, "communication only");
    if (period > 1)
        text_addf(&timed, ", averaged over a period of %llu steps", (unsigned long long)period);
    if (period == 0)
        text_addf(&timed, ", averaged over the first %llu steps of a graph that never repeats",
                  (unsigned long long)graph_turns(period));
    if (!spec_is_exact(spec))
        text_addf(&timed, "%snot an allreduce, so the result is not checked; busbw still uses the allreduce formula",
                  timed.length > 0 ? "; " : "");
    bench_print_spec(settings, text_string(&name), timed.length > 0 ? text_string(&timed) : nullptr);
    text_release(&name);
    text_release(&timed);
    return STATUS_OK;
}

static enum status measure(const struct plan *plan, const struct worker *worker)
{
    enum status status = STATUS_OK;
    const bool prints = job_rank(worker->job) == 0;
    size_t faults = 0;
    struct output output = {.job = worker->job, .rows = json_array()};
    struct text transport = {};
    job_enter(worker->job, JOB_PRINTS);
    comm_describe(worker->comm, &transport);
    text_add(&transport, "; ");
    placement_describe(&worker->placement, worker->job, &transport);
    if (prints)
        bench_print_head(&plan->settings, job_size(worker->job), text_string(&transport));
    text_release(&transport);
    for (size_t i = 0; i < plan->spec_count; i++) {
        if (prints)
            TRY_TO(done, print_spec(worker, &plan->specs[i], &plan->settings));
        output.totals = (struct bench_totals){};
        job_enter(worker->job, JOB_COMPUTES);
        TRY_TO(done, bench_spec(worker, &plan->specs[i], &plan->settings, emit_row, &output, &faults));
        job_enter(worker->job, JOB_PRINTS);
        bench_print_end(&plan->settings, &output.totals); /* prints only on rank 0, which has the totals */
    }
    bench_print_winners(&plan->settings, &output.winners);
    if (prints && plan->settings.format == BENCH_JSON) {
        TRY_TO(done, add_setup(output.rows, worker));
        TRY_TO(done, write_json(plan, output.rows));
    }
    /* Only rank 0 fails here. A failure on another rank could abort the job before rank 0 has printed the results. */
    if (faults > 0 && prints)
        status = fail(STATUS_FORMAT,
                      "bench: %zu rows are wrong: incorrect elements, results that are not bitwise identical, or "
                      "unexpected byte or message counts",
                      faults);
done:
    job_enter(worker->job, JOB_COMPUTES);
    bench_winners_release(&output.winners);
    json_decref(output.rows);
    return status;
}

static bool wants_mpi(const struct plan *plan)
{
    for (size_t i = 0; i < plan->spec_count; i++)
        if (plan->specs[i].external != nullptr && library_is_mpi(plan->specs[i].external))
            return true;
    return false;
}

static int work(const struct plan *plan)
{
    struct worker worker;
    const unsigned wants = wants_mpi(plan) ? WORKER_EXTERNAL : 0;
    enum status status =
        worker_open(plan->options, plan->counts != nullptr ? plan->counts[0] : 0, wants, &plan->accelerator, &worker);
    if (status == STATUS_OK)
        status = measure(plan, &worker);
    return worker_close(&worker, status);
}

/* ---- the launcher ---- */

/* Fail before launching if no combination of algorithm and worker count can run. If only some combinations are
 * unsupported, the jobs report them in the output. */
static enum status check_plan(const struct plan *plan)
{
    enum status status = STATUS_OK;
    bool possible = false;
    char reason[1024] = "";
    for (size_t i = 0; i < plan->count && status >= 0; i++) {
        struct layout layout = {};
        TRY(bench_memory(&plan->settings, plan->counts[i], 0));
        TRY(program_layout(plan->options, nullptr, plan->counts[i], &layout));
        for (size_t k = 0; k < plan->spec_count && status >= 0 && !possible; k++) {
            status = bench_possible(&plan->specs[k], &layout, &plan->settings);
            possible = status == STATUS_OK;
            if (status != STATUS_REFUSED)
                continue;
            if (reason[0] == '\0')
                snprintf(reason, sizeof reason, "%s", status_message());
            status = STATUS_OK;
        }
        layout_release(&layout);
    }
    if (status >= 0 && !possible)
        status = fail(STATUS_REFUSED, "%s", reason);
    return status;
}

/* Launch the job for one worker count. Only the first job prints the CSV header. */
static int launch_one(const struct plan *plan, size_t index, const char *rows, int argc, char **argv)
{
    static char no_head[] = "--head=no", no_counts[] = "--workers=";
    const int workers = plan->counts[index];
    char count[32], path[4200];
    char **words = calloc((size_t)argc + 7, sizeof *words);
    if (words == nullptr)
        return program_error(fail(STATUS_NO_MEMORY, "bench: no memory"));
    memcpy(words, argv, (size_t)argc * sizeof *words);
    snprintf(count, sizeof count, "--workers=%d", workers);
    words[argc++] = no_counts;
    words[argc++] = count;
    if (index > 0)
        words[argc++] = no_head;
    if (rows != nullptr) {
        snprintf(path, sizeof path, "--rows=%s", rows);
        words[argc++] = path;
    }
    struct text columns = {};
    text_add(&columns, "--columns=");
    const size_t empty = columns.length;
    if (plan->settings.format == BENCH_CSV && !plan->settings.head && plan->settings.columns == nullptr)
        bench_columns_of_stdout(&columns);
    if (columns.length > empty)
        words[argc++] = columns.data;
    const int exit_code = worker_launch(plan->options, workers, argc, words);
    text_release(&columns);
    free(words);
    return exit_code;
}

static enum status append_rows(json_t *all, const char *path)
{
    json_error_t error;
    json_t *document = json_load_file(path, 0, &error);
    if (document == nullptr)
        return fail(STATUS_FORMAT, "%s: %s", path, error.text);
    const int failed = json_array_extend(all, json_object_get(document, "rows"));
    json_decref(document);
    return failed ? fail(STATUS_NO_MEMORY, "bench: no memory for the rows") : STATUS_OK;
}

/* Run all jobs and merge their JSON output. The jobs write to a memfd, so a crash leaves no temporary file. */
static int launch_json(const struct plan *plan, int argc, char **argv)
{
    char path[64];
    struct stat about;
    int exit_code = 0, fd = memfd_create("rows", MFD_CLOEXEC);
    if (fd < 0)
        return program_error(fail(STATUS_UNAVAILABLE, "cannot create a memfd for the results: %s", strerror(errno)));
    snprintf(path, sizeof path, "/proc/%ld/fd/%d", (long)getpid(), fd);
    json_t *all = json_array();
    enum status status = STATUS_OK;
    for (size_t i = 0; i < plan->count && exit_code == 0 && status >= 0; i++) {
        exit_code = ftruncate(fd, 0) == 0 ? launch_one(plan, i, path, argc, argv) : 1;
        if (fstat(fd, &about) == 0 && about.st_size > 0)
            status = append_rows(all, path);
    }
    (void)close(fd);
    if (status >= 0)
        status = write_json(plan, all);
    json_decref(all);
    return status < 0 ? program_error(status) : exit_code;
}

/* Warn if workers far outnumber cores. Users of nccl-tests can mistake -n for the iteration count. */
static void warn_if_oversubscribed(const struct plan *plan)
{
    const long cores = sysconf(_SC_NPROCESSORS_ONLN);
    char line[120];
    for (size_t i = 0; i < plan->count; i++) {
        if (plan->counts[i] <= WORKERS_PER_CORE * cores)
            continue;
        (void)snprintf(line, sizeof line, "-n %d starts %d workers on %ld cores: did you mean --iters=N?",
                       plan->counts[i], plan->counts[i], cores);
        program_note(nullptr, line);
        return;
    }
}

static int launch(struct plan *plan, int argc, char **argv)
{
    int exit_code = 0;
    enum status status = plan->counts == nullptr ? job_check_alone() : STATUS_OK;
    if (status >= 0 && plan->counts == nullptr)
        status = program_counts("2", WORKERS_MOST, &plan->counts, &plan->count);
    if (status >= 0)
        status = check_plan(plan);
    if (status < 0)
        return program_error(status);
    warn_if_oversubscribed(plan);
    if (plan->settings.format == BENCH_JSON)
        return launch_json(plan, argc, argv);
    for (size_t i = 0; i < plan->count && exit_code == 0; i++)
        exit_code = launch_one(plan, i, nullptr, argc, argv);
    return exit_code;
}

int cmd_bench(int argc, char **argv)
{
    struct option_values options;
    int exit_code = 0;
    if (!program_options(head, OPTION_TABLES(options_table, worker_options), argc, argv, &options, nullptr, &exit_code))
        return exit_code;
    struct plan plan = {.options = &options};
    const enum status status = read_plan(&plan);
    if (status < 0)
        exit_code = program_refuse(status);
    else
        exit_code = job_is_worker() ? work(&plan) : launch(&plan, argc, argv);
    free(plan.counts);
    free(plan.settings.sizes);
    wire_format_release(&plan.wire);
    text_release(&plan.wire_name);
    text_release(&plan.inject);
    spec_list_release(plan.specs, plan.spec_count);
    option_values_release(&options);
    return exit_code;
}
