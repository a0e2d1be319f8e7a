/* measured.c - see measured.h. */
#include "sim/platform/measured.h"

#include <limits.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/names.h"
#include "base/sort.h"
#include "base/units.h"

#define COUNT_FIELD(name)                                                                                              \
    {                                                                                                                  \
        .key = (name), .dimension = "", .min = 1, .max = 1 << 20, .whole = true                                        \
    }
constexpr int POINTS_PER_LINE = 7;

static enum status read_library(const struct lines *lines, struct measured *measured)
{
    struct field fields[] = {COUNT_FIELD("nodes"), COUNT_FIELD("workers")};
    const char *library = lines->count > 1 ? measured_library(lines->word[1]) : nullptr;
    if (library == nullptr)
        return lines_fail(lines,
                          "unknown library: write library nccl, mpi or nccl:algo=ring, then nodes= and workers=");
    if (measured->curves == CURVES_MOST)
        return lines_fail(lines, "more than %d library lines: remove some node counts", CURVES_MOST);
    TRY(lines_fields(lines, 2, fields, 2));
    if (fields[1].value < fmax(2, fields[0].value))
        return lines_fail(lines, "too few workers: use at least 2, and at least one per node");
    struct library_curve *curve = &measured->curve[measured->curves++];
    *curve = (struct library_curve){.nodes = (int)fields[0].value, .workers = (int)fields[1].value};
    (void)snprintf(curve->library, sizeof curve->library, "%s", library);
    return STATUS_OK;
}

static enum status read_times(const struct lines *lines, struct measured *measured)
{
    if (measured->curves == 0)
        return lines_fail(lines, "times without a library: put a line such as library nccl nodes=4 workers=32 first");
    struct library_curve *curve = &measured->curve[measured->curves - 1];
    for (size_t k = 1; k < lines->count; k++) {
        char size[LINE_BYTES];
        const char *word = lines->word[k], *time = strchr(word, '=');
        const int at = curve->points;
        size_t bytes = 0;
        double seconds = 0;
        (void)snprintf(size, sizeof size, "%.*s", (int)strcspn(word, "="), word);
        if (time == nullptr || parse_size(size, &bytes) < 0 || parse_quantity(time + 1, "s", &seconds) < 0 ||
            bytes == 0 || !(seconds >= 1e-9 && seconds <= 1e9))
            return lines_fail(lines, "\"%s\" is no size with its time: write it like 4M=275us", word);
        if (at == CURVE_POINTS)
            return lines_fail(lines, "more than %d sizes for one node count: remove some", CURVE_POINTS);
        if (at > 0 && (double)bytes <= curve->bytes[at - 1])
            return lines_fail(lines, "\"%s\" is out of order: sizes must rise", word);
        curve->bytes[at] = (double)bytes;
        curve->seconds[curve->points++] = seconds;
    }
    return STATUS_OK;
}

static enum status read_channels(const struct lines *lines, struct measured *measured)
{
    struct field fields[] = {{.key = "receiving", .dimension = "", .min = 1, .max = INT_MAX, .whole = true},
                             {.key = "without_gdr", .dimension = "", .max = INT_MAX, .whole = true}};
    if (measured->curves == 0)
        return lines_fail(lines, "channels without a library: put this line below its line library");
    TRY(lines_fields(lines, 1, fields, 2));
    const struct channels channels = {.receiving = (int)fields[0].value, .without_gdr = (int)fields[1].value};
    if (channels.without_gdr > channels.receiving)
        return lines_fail(lines, "without_gdr exceeds receiving: count it among the receiving channels");
    measured->curve[measured->curves - 1].channels = channels;
    return STATUS_OK;
}

static enum status read_slow(const struct lines *lines, struct measured *measured)
{
    struct field fields[] = {COUNT_FIELD("count"),
                             {.key = "share", .dimension = "", .min = SLOW_SHARE_LEAST, .max = 1}};
    const int kind = lines->count > 1 ? name_choose(lines->word[1], "hosts|path", nullptr) : -1;
    if (kind < 0)
        return lines_fail(lines, "unknown line: write it like \"slow hosts a,b count=2 share=0.6\", or with path");
    if (measured->curves == 0)
        return lines_fail(lines, "slow hosts without a library: put this line below its line library");
    struct slow_hosts *slow = &measured->curve[measured->curves - 1].slow;
    TRY(lines_word(lines, 2, "list of hosts", slow->names, sizeof slow->names));
    TRY(lines_fields(lines, 3, fields, 2));
    slow->count = (int)fields[0].value;
    slow->share = fields[1].value;
    slow->only_together = kind == 1;
    return STATUS_OK;
}

static enum status read_fit(const struct lines *lines, struct measured *measured)
{
    struct field fields[] = {COUNT_FIELD("nodes"),
                             COUNT_FIELD("workers"),
                             {.key = "smallest", .dimension = "B", .max = 0x1p60},
                             {.key = "largest", .dimension = "B", .max = 0x1p60},
                             {.key = "median", .dimension = "", .max = 1e30},
                             {.key = "p95", .dimension = "", .max = 1e30}};
    const int kind = lines->count > 1 ? name_choose(lines->word[1], "library|schedules", nullptr) : -1;
    if (kind < 0)
        return lines_fail(lines, "unknown fit: write fit library or fit schedules");
    TRY(lines_fields(lines, 2, fields, 6));
    *(kind == 0 ? &measured->library : &measured->schedules) = (struct fit_record){(int)fields[0].value,
                                                                                   (int)fields[1].value,
                                                                                   fields[2].value,
                                                                                   fields[3].value,
                                                                                   fields[4].value,
                                                                                   fields[5].value,
                                                                                   0,
                                                                                   0};
    return STATUS_OK;
}

static enum status read_schedule(const struct lines *lines, struct measured *measured)
{
    struct field fields[] = {{.key = "hash", .dimension = "", .max = UINT32_MAX, .whole = true},
                             {.key = "extra", .dimension = "", .max = 1e30}};
    if (measured->timed_count == TIMED_MOST)
        return lines_fail(lines, "more than %d schedule lines: remove some", TIMED_MOST);
    struct timed_schedule *timed = &measured->timed[measured->timed_count++];
    TRY(lines_word(lines, 1, "algorithm", timed->spec, sizeof timed->spec));
    TRY(lines_fields(lines, 2, fields, 2));
    timed->hash = (uint32_t)fields[0].value;
    timed->extra = fields[1].value;
    return STATUS_OK;
}

enum status measured_read(const struct lines *lines, struct measured *measured)
{
    struct field rate = {.key = "rate", .dimension = "B/s", .min = 1, .max = 1e18};
    switch (
        name_choose(lines->word[0], "library|times|fit|nominal|conditions|derived|schedule|channels|slow", nullptr)) {
    case 0:
        return read_library(lines, measured);
    case 1:
        return read_times(lines, measured);
    case 2:
        return read_fit(lines, measured);
    case 3:
        TRY(lines_fields(lines, 1, &rate, 1));
        measured->node_bytes_per_s = rate.value;
        return STATUS_OK;
    case 4:
        (void)snprintf(measured->conditions, sizeof measured->conditions, "%s", lines_rest(lines, 1));
        return STATUS_OK;
    case 5:
        measured->charges = true;
        return name_same(lines_rest(lines, 1), "overhead")
                   ? STATUS_OK
                   : lines_fail(lines, "unknown line: write it as \"derived overhead\"");
    case 6:
        return read_schedule(lines, measured);
    case 7:
        return read_channels(lines, measured);
    case 8:
        return read_slow(lines, measured);
    default:
        return STATUS_AGAIN;
    }
}

enum status measured_check(const struct measured *measured, const char *name)
{
    for (const struct library_curve *curve = measured->curve; curve < measured->curve + measured->curves; curve++)
        if (curve->points == 0)
            return fail(STATUS_FORMAT,
                        "%s: library %s nodes=%d has no times: add a line such as \"times 1K=30us 1G=9ms\"", name,
                        curve->library, curve->nodes);
    return STATUS_OK;
}

static void add_fit(const char *kind, const struct fit_record *fit, struct text *text)
{
    if (fit->nodes == 0)
        return;
    text_addf(text, "fit %s nodes=%d workers=%d smallest=%lluB largest=%lluB median=", kind, fit->nodes, fit->workers,
              (unsigned long long)fit->smallest, (unsigned long long)fit->largest);
    text_add_real(text, fit->median, 3);
    text_add(text, " p95=");
    text_add_real(text, fit->p95, 3);
    text_add(text, "\n");
}

static void add_findings(const struct library_curve *curve, struct text *text)
{
    const struct slow_hosts *slow = &curve->slow;
    if (curve->channels.without_gdr > 0)
        text_addf(text, "channels receiving=%d without_gdr=%d\n", curve->channels.receiving,
                  curve->channels.without_gdr);
    if (slow->count == 0)
        return;
    text_addf(text, "slow %s %s count=%d share=", slow->only_together ? "path" : "hosts", slow->names, slow->count);
    text_add_real(text, slow->share, 4);
    text_add(text, "\n");
}

void measured_text(const struct measured *measured, struct text *text)
{
    if (measured->conditions[0] != '\0')
        text_addf(text, "conditions %s\n", measured->conditions);
    if (measured->node_bytes_per_s > 0) {
        text_add(text, "nominal rate=");
        text_add_real(text, measured->node_bytes_per_s * 8e-9, 12);
        text_add(text, "Gbit/s\n");
    }
    if (measured->charges && measured->schedules.nodes == 0)
        text_add(text, "derived overhead\n");
    add_fit("library", &measured->library, text);
    add_fit("schedules", &measured->schedules, text);
    for (const struct timed_schedule *timed = measured->timed; timed < measured->timed + measured->timed_count;
         timed++) {
        text_addf(text, "schedule %s hash=%lu extra=", timed->spec, (unsigned long)timed->hash);
        text_add_real(text, timed->extra, 4);
        text_add(text, "\n");
    }
    for (const struct library_curve *curve = measured->curve; curve < measured->curve + measured->curves; curve++) {
        text_addf(text, "library %s nodes=%d workers=%d", curve->library, curve->nodes, curve->workers);
        for (int k = 0; k < curve->points; k++) {
            text_add(text, k % POINTS_PER_LINE == 0 ? "\ntimes " : " ");
            units_add_size(text, (size_t)curve->bytes[k]);
            text_add(text, "=");
            text_add_real(text, curve->seconds[k] * 1e6, 8);
            text_add(text, "us");
        }
        text_add(text, "\n");
        add_findings(curve, text);
    }
}

static double quantile(const double *sorted, size_t count, double share)
{
    const double at = share * (double)(count - 1);
    const size_t below = (size_t)at, above = (size_t)ceil(at);
    return sorted[below] + (sorted[above] - sorted[below]) * (at - (double)below);
}

void fit_record_errors(struct fit_record *record, double *errors, size_t count)
{
    qsort(errors, count, sizeof *errors, compare_doubles);
    record->median = quantile(errors, count, 0.5);
    record->p95 = quantile(errors, count, 0.95);
}
