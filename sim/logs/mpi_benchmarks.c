/* mpi_benchmarks.c - reads the mean times of osu_allreduce, and of Allreduce in the Intel MPI Benchmarks.
 *
 * OSU prints "size latency ...", and no worker count. IMB prints "bytes repetitions min max mean [defects]". */
#include <math.h>
#include <string.h>

#include "sim/logs/readers.h"

enum { OSU_TIME = 1, IMB_TIME = 4 }; /* columns */

struct section {
    const char *library; /* NULL outside the table of an allreduce */
    int time, workers;
};

static void read_heading(const struct log_line *line, struct section *section)
{
    const int name = log_find(line, "Allreduce"), processes = log_find(line, "#processes");
    const bool osu = log_find(line, "OSU") >= 0 && log_find(line, "Test") >= 0;
    if (osu || log_find(line, "Benchmarking") >= 0) {
        const bool blocking = name >= 0 && log_find(line, "Non-blocking") < 0 && log_find(line, "Persistent") < 0;
        *section = (struct section){.time = osu ? OSU_TIME : IMB_TIME};
        if (blocking)
            section->library = log_find(line, "CCL") >= 0 ? "nccl" : "mpi";
    }
    const double workers = processes >= 0 && processes + 2 < line->words ? log_number(line->word[processes + 2]) : 0;
    if (workers >= 1 && workers <= MEASURED_WORKERS_MOST)
        section->workers = (int)workers;
}

enum status read_mpi_benchmark(struct log_line *line, struct measurements *list)
{
    struct section section = {0};
    while (log_next(line)) {
        const double bytes = line->words > 0 ? log_number(line->word[0]) : (double)NAN;
        if (isnan(bytes))
            read_heading(line, &section);
        if (isnan(bytes) || section.library == NULL || line->words <= section.time || !line->ended)
            continue;
        if (log_find(line, "Fail") >= 0 ||
            (section.time == IMB_TIME && line->words == IMB_TIME + 2 && log_number(line->word[IMB_TIME + 1]) > 0))
            TRY(measurements_failed(list, "line", (size_t)line->number));
        const struct measurement row = {
            .workers = section.workers, .time_s = log_number(line->word[section.time]) * 1e-6, .in_place_s = NAN};
        TRY(measurements_add(list, section.library, bytes, row));
        list->tool = section.time == OSU_TIME ? "OSU" : "IMB";
    }
    return STATUS_OK;
}
