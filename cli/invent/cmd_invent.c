/* cmd_invent.c - chorale invent: searches for the fastest allreduce on a platform, and writes its schedule. */
#include <stdlib.h>
#include <string.h>

#include "algos/plan/traffic.h"
#include "base/file.h"
#include "base/output.h"
#include "base/sort.h"
#include "cli/bench/bench.h"
#include "cli/common/program.h"
#include "cli/common/progress.h"
#include "cli/invent/report.h"
#include "comm/bootstrap/together.h"
#include "sim/invent/invent.h"

static const char head[] =
    "usage: chorale invent --platform=FILE -n N --bytes=SIZE --out=FILE [options]\n"
    "Synthesizes an allreduce that sums parts of the vector along different trees of a cluster's links.\n"
    "Verifies it, and compares its time with the best built-in algorithm and a lower bound (see\n"
    "docs/planning.md). Under a launcher such as mpirun, it times the best candidates on the real\n"
    "network and chooses the fastest.\n";

static const struct option options_table[] = {
    {.key = "platform",
     .is_single = true,
     .type = OPTION_STRING,
     .help = "the cluster: a platform file, a table of pairs, or a name from chorale list platforms"},
    {.key = "workers",
     .letter = 'n',
     .is_single = true,
     .type = OPTION_INT,
     .min = 1,
     .max = 1 << 20,
     .help = "number of workers, at most 128; omit it with --nodes, or under a launcher"},
    {.key = "bytes",
     .is_single = true,
     .unitless_least = 1024,
     .type = OPTION_SIZE,
     .default_text = "32M",
     .help = "size of the f32 vector, or of a bucket"},
    {.key = "chunks",
     .type = OPTION_INT,
     .min = 1,
     .max = INVENT_CHUNKS_MOST,
     .help = "maximum number of chunks that the vector is split into, which limits the number of messages; use a power "
             "of two for MSCCL (default: the fastest count)"},
    {.key = "out",
     .type = OPTION_STRING,
     .help = "file for the schedule; it is not written if a built-in algorithm is the best choice"},
    {.key = "json", .type = OPTION_FLAG, .help = "print JSON"},
    {.key = nullptr},
};

#define FIRST_LINE "chorale-trees 1\n" /* of a schedule file */

enum { TURNS = 3, SMALL_VOLUME = 4 << 20 };

static enum status keep_time(void *time_s, const struct bench_row *row)
{
    *(double *)time_s = row->half[1].worker_most_s;
    return row->refused != nullptr ? fail(STATUS_REFUSED, "%s", row->refused) : STATUS_OK;
}

/* The finalists take turns, so that a drift affects all of them. Every worker gets the same medians. */
static enum status measure(const struct worker *worker, size_t bytes, struct invention *invention)
{
    const struct wire_format plain = {};
    struct bench_settings settings = {.sizes = &bytes,
                                      .size_count = 1,
                                      .end = bytes,
                                      .iterations = 1,
                                      .repeats = 1,
                                      .volume = SMALL_VOLUME,
                                      .dtype = DTYPE_F32,
                                      .op = REDUCE_SUM,
                                      .wire = &plain,
                                      .in_place = true};
    double time_s[INVENT_KNOWN + INVENT_SHAPES][TURNS] = {{0}};
    size_t faults = 0;
    for (int turn = 0; turn < TURNS; turn++)
        for (int i = 0; i < invention->finalists; i++) {
            struct spec spec;
            settings.warmup = turn == 0; /* The first call also connects the workers. */
            enum status status = finalist_spec(&invention->finalist[i], &spec);
            if (status >= 0)
                status = bench_spec(worker, &spec, &settings, keep_time, &time_s[i][turn], &faults);
            spec_release(&spec);
            TRY(status);
        }
    TRY(job_broadcast(worker->job, 0, time_s, sizeof time_s));
    for (int i = 0; i < invention->finalists; i++) {
        qsort(time_s[i], TURNS, sizeof(double), compare_doubles);
        invention->finalist[i].measured_s = time_s[i][TURNS / 2];
    }
    return STATUS_OK;
}

/* A further comment after the first line keeps a schedule that was chosen by measurement from being replaced. */
static enum status write_schedule(const struct invent_request *request, const struct text *schedule)
{
    struct text file = {};
    text_add(&file, request->measures ? FIRST_LINE "# chosen by measurement\n" : FIRST_LINE);
    text_add(&file, text_string(schedule) + strlen(FIRST_LINE));
    enum status status = text_check(&file);
    if (status >= 0)
        status = file_write_atomic(request->path, file.data, file.length);
    text_release(&file);
    return status;
}

/* `worker` is NULL without a launcher. With one, all workers search alike, and one of each host writes the file. */
static enum status invent(const struct option_values *options, const struct platform *platform,
                          const struct layout *layout, const struct worker *worker)
{
    const size_t segment = option_given(options, "segment") ? option_size(options, "segment") : DEFAULT_SEGMENT;
    const struct invent_request request = {
        .network = {.platform = platform,
                    .layout = layout,
                    .segment = worker != nullptr ? comm_segment(worker->comm) : segment,
                    .window = (unsigned)option_int(options, "window"),
                    .overlap_reduction = true},
        .count = option_size(options, "bytes") / sizeof(float),
        .chunks = (uint32_t)option_int(options, "chunks"),
        .tunes_segment = worker == nullptr && !option_given(options, "segment"),
        .measures = worker != nullptr,
        .path = option_text(options, "out")};
    const bool prints = worker == nullptr || job_rank(worker->job) == 0;
    const bool writes = worker == nullptr || job_local_rank(worker->job) == 0;
    const struct finalist *chosen = nullptr;
    struct invention invention = {};
    enum status status;
    if (writes)
        TRY(output_check_own("--out", request.path, FIRST_LINE "# invented for "));
    if (prints)
        progress_begin(PROGRESS_REUSING, "invent: comparing schedules for %d workers", layout->workers);
    TRY_TO(done, invent_search(&request, &invention));
    if (worker != nullptr)
        TRY_TO(done, measure(worker, request.count * sizeof(float), &invention));
    TRY_TO(done, invent_choose(&request, &invention, &chosen));
    if (writes && chosen->file.length > 0)
        TRY_TO(done, write_schedule(&request, &chosen->file));
done:
    progress_end();
    if (status >= 0 && prints)
        status = invent_print(options, &request, &invention, chosen);
    invention_release(&invention);
    return status;
}

static enum status check_options(const struct option_values *options, struct platform *platform)
{
    const char *out = option_text(options, "out");
    TRY(program_check_needs(options));
    if (out[0] == '\0')
        return fail(STATUS_USAGE, "--out is empty: pass --out=FILE");
    if (strpbrk(out, ",[] \t\r\n") != nullptr)
        return fail(STATUS_USAGE,
                    "--out=%s: an algorithm cannot name this file: use a path without commas, brackets or spaces", out);
    TRY(program_platform(option_text(options, "platform"), platform));
    const char *connections;
    TRY(worker_connections(options, &connections));
    return platform_set_connections(platform, connections);
}

static const struct need needs[] = {
    {.key = "workers", .other_key = "nodes", .message = "the number of workers is missing: pass -n 8"},
    {.key = "platform",
     .message = "--platform is missing: pass --platform=slow-node (chorale list platforms), or --platform=FILE"},
    {.key = "out", .message = "no file to write: pass --out=FILE"},
    {.key = nullptr},
};

int cmd_invent(int argc, char **argv)
{
    program_set_needs(job_is_worker() ? needs + 1 : needs); /* A launcher meets the first need. */
    struct option_values options;
    struct platform platform;
    int exit_code = 0;
    if (!program_options(head, OPTION_TABLES(options_table, worker_options), argc, argv, &options, nullptr, &exit_code))
        return exit_code;
    enum status status = check_options(&options, &platform);
    if (status < 0) {
        exit_code = program_refuse(status);
    } else if (job_is_worker()) {
        struct worker worker;
        status = worker_open(&options, worker_count(&options), 0, &(struct accelerator){}, &worker);
        status = status < 0 ? status : platform_place(&platform, &worker.layout);
        exit_code = worker_close(&worker, status < 0 ? status : invent(&options, &platform, &worker.layout, &worker));
    } else {
        struct layout layout = {};
        status = program_layout(&options, &platform, worker_count(&options), &layout);
        status = status < 0 ? status : invent(&options, &platform, &layout, nullptr);
        exit_code = status < 0 ? program_error(status) : 0;
        layout_release(&layout);
    }
    option_values_release(&options);
    return exit_code;
}
