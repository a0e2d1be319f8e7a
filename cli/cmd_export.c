/* cmd_export.c - chorale export: writes a schedule in another program's format. */
#include <errno.h>
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "algos/formats/export.h"
#include "base/file.h"
#include "base/output.h"
#include "cli/common/program.h"
#include "sim/platform/platform.h"

static const char head[] =
    "usage: chorale export [--allreduce=]NAME -n N --format=FORMAT --out=FILE [options]\n"
    "Writes a schedule for another program. Formats:\n"
    "  msccl    MSCCL XML for RCCL or --allreduce=msccl:file=FILE; any vector size, at most 64 workers\n"
    "  simgrid  input for SimGrid's smpirun -replay, for size --bytes; an addition costs 1 flop\n"
    "  goal     GOAL text for LogGOPSim and ATLAHS, for size --bytes\n"
    "  chakra   Chakra execution traces for ASTRA-sim, for size --bytes; one FILE.RANK.et per worker\n";

static const struct option options_table[] = {
    {.key = "allreduce",
     .is_single = true,
     .type = OPTION_SPEC,
     .default_text = "ring",
     .help = "algorithm (see chorale list)"},
    {.key = "workers",
     .letter = 'n',
     .is_single = true,
     .type = OPTION_INT,
     .default_text = "4",
     .min = 1,
     .max = 16384,
     .help = "number of workers; --nodes also sets it"},
    {.key = "bytes", .type = OPTION_SIZE, .default_text = "1M", .help = "size of the f32 vector in bytes"},
    {.key = "nodes", .type = OPTION_STRING, .help = "node layout, e.g. 2x4 (2 nodes of 4 workers) or 4+2"},
    {.key = "format",
     .is_single = true,
     .type = OPTION_CHOICE,
     .default_text = "msccl",
     .choices = "msccl|goal|simgrid|chakra", /* in the order of enum export_format */
     .help = "output format"},
    {.key = "out", .type = OPTION_STRING, .help = "output file; only an earlier export in this format is replaced"},
    {.key = "max-steps",
     .type = OPTION_INT,
     .default_text = "64",
     .min = 1,
     .max = 1e9,
     .help = "for msccl: the most steps that the runtime allows a thread block; 64 in RCCL, and 256 in MSCCL"},
    {.key = "platform",
     .is_single = true,
     .type = OPTION_STRING,
     .help = "platform file that defines the node layout, and the reduction times in goal and chakra"},
    {.key = nullptr},
};

static void print_summary(const struct exporter *exporter, const char *path, size_t bytes)
{
    size_t messages = 0, sent = 0, computed = 0;
    for (int r = 0; r < exporter->request.shape->workers; r++)
        for (size_t i = 0; i < exporter->graph.worker[r].events; i++) {
            const struct graph_event *event = &exporter->graph.worker[r].event[i];
            messages += event->kind == EVENT_SEND;
            sent += event->kind == EVENT_SEND ? event->elements * exporter->request.element_bytes : 0;
            computed += event->kind == EVENT_REDUCE;
        }
    printf("%s%s: %zu bytes; %s on %d workers: %zu messages", path, exporter->format == EXPORT_CHAKRA ? ".*.et" : "",
           bytes, exporter->request.name, exporter->request.shape->workers, messages);
    if (exporter->format != EXPORT_MSCCL)
        printf(", %zu bytes sent", sent);
    printf(", %zu reductions and copies\n", computed);
    const unsigned chunks = exporter->request.shape->chunks;
    if (exporter->format == EXPORT_MSCCL && chunks > 1)
        printf("MSCCL uses this file only if a vector's elements are a multiple of its %u chunks\n", chunks);
}

static enum status check_steps(const struct exporter *exporter, long long allowed)
{
    const struct shape *shape = exporter->request.shape;
    char cure[64] = "use fewer chunks, or an algorithm with fewer rounds";
    uint32_t steps = 0;
    TRY(export_most_steps(exporter, &steps));
    if (steps <= allowed)
        return STATUS_OK;
    /* With few chunks, the thread blocks are less even, so half of the limit is kept free. */
    const double fitting_chunks = fmax(1, (double)shape->chunks * (double)allowed / steps / 2);
    if (shape->algorithm == algorithm_find("trees"))
        (void)snprintf(cure, sizeof cure, "rerun chorale invent with --chunks=%d", 1 << ilogb(fitting_chunks));
    return fail(STATUS_REFUSED,
                "a thread block has %u steps, but RCCL allows %d and MSCCL %d: %s, or pass --max-steps=%u if your "
                "runtime allows that many",
                (unsigned)steps, EXPORT_RCCL_STEPS, EXPORT_MSCCL_STEPS, cure, (unsigned)steps);
}

static enum status name_file(const struct exporter *exporter, const char *out, int index, struct text *path)
{
    text_clear(path);
    text_add(path, out);
    if (exporter->format == EXPORT_CHAKRA)
        text_addf(path, ".%d.et", index);
    return text_check(path);
}

static enum status check_files(const struct exporter *exporter, const char *out)
{
    enum status status = STATUS_OK;
    struct text path = {};
    for (int i = 0; i < export_files(exporter); i++) {
        TRY_TO(done, name_file(exporter, out, i, &path));
        TRY_TO(done, output_check_own("--out", text_string(&path), export_mark(exporter->format)));
    }
done:
    text_release(&path);
    return status;
}

/* An earlier export for more workers has further files, which a reader would take for a part of this one. */
static enum status remove_further_files(const struct exporter *exporter, const char *out)
{
    enum status status = STATUS_OK;
    struct text path = {};
    for (int i = export_files(exporter); status >= 0; i++) {
        TRY_TO(done, name_file(exporter, out, i, &path));
        if (!output_is_own(text_string(&path), export_mark(exporter->format)))
            break;
        if (remove(text_string(&path)) != 0)
            status = fail(STATUS_IO, "--out: remove %s of an earlier export: %s", text_string(&path), strerror(errno));
    }
done:
    text_release(&path);
    return status;
}

static enum status write_files(const struct exporter *exporter, const char *out)
{
    enum status status = STATUS_OK;
    struct text file = {}, path = {};
    size_t bytes = 0;
    TRY(check_files(exporter, out));
    for (int i = 0; i < export_files(exporter); i++) {
        text_clear(&file);
        TRY_TO(done, name_file(exporter, out, i, &path));
        TRY_TO(done, export_file(exporter, i, &file));
        TRY_TO(done, file_write_atomic(text_string(&path), text_string(&file), file.length));
        bytes += file.length;
    }
    if (exporter->format == EXPORT_CHAKRA)
        TRY_TO(done, remove_further_files(exporter, out));
    print_summary(exporter, out, bytes);
    status = program_flush();
done:
    text_release(&file);
    text_release(&path);
    return status;
}

static enum status export_schedule(const struct option_values *options)
{
    enum status status = STATUS_OK;
    struct spec spec = {};
    struct layout layout = {};
    struct platform platform = {};
    struct shape *shape = nullptr;
    struct exporter exporter = {};
    struct text name = {};
    const char *out = option_text(options, "out"), *path = option_text(options, "platform");
    const size_t count = option_size(options, "bytes") / sizeof(float);
    const enum export_format format =
        (enum export_format)choice_index(option_find(options_table, "format")->choices, option_text(options, "format"));
    TRY(program_check_needs(options));
    if (out[0] == '\0')
        return fail(STATUS_USAGE, "--out is empty: pass --out=FILE");
    program_set_output(out);
    TRY_TO(done, program_spec(option_text(options, "allreduce"), &spec));
    spec_canonical(&spec, &name);
    TRY_TO(done, text_check(&name));
    if (path != nullptr)
        TRY_TO(done, program_platform(path, &platform));
    TRY_TO(done, program_layout(options, path != nullptr ? &platform : nullptr, (int)option_int(options, "workers"),
                                &layout));
    TRY_TO(done, spec_shape(&spec, &layout, 0, count, &shape));
    const struct export_request request = {.shape = shape,
                                           .name = text_string(&name),
                                           .count = count,
                                           .element_bytes = sizeof(float),
                                           .reduce_s_per_byte = platform.reduce_s_per_byte};
    TRY_TO(done, export_begin(&request, format, &exporter));
    if (format == EXPORT_MSCCL)
        status = check_steps(&exporter, option_int(options, "max-steps"));
    if (status >= 0)
        status = write_files(&exporter, out);
    export_end(&exporter);
done:
    shape_destroy(shape);
    layout_release(&layout);
    text_release(&name);
    spec_release(&spec);
    return status;
}

static const struct need needs[] = {
    {.key = "out", .message = "no file to write: pass --out=FILE"},
    {.key = nullptr},
};

int cmd_export(int argc, char **argv)
{
    program_set_needs(needs);
    return program_main(head, OPTION_TABLES(options_table), argc, argv, export_schedule);
}
