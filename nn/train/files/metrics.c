/* metrics.c - see metrics.h. */
#include "nn/train/files/metrics.h"

#include <errno.h>
#include <fcntl.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>
#include <zlib.h>

#include "base/clock.h"
#include "base/file.h"
#include "base/formats/json.h"
#include "base/sort.h"
#include "comm/bootstrap/together.h"
#include "nn/train/files/later_results.h"

enum { MAX_PENDING = 64, MIN_GOSSIP_PENDING = 16 };
constexpr double GATHER_EVERY_S = 1.0;

/* ---- rows ---- */

/* Blanks before the closing brace of a step's line, with room for both fields of the consensus distance. */
constexpr int GAP_BYTES = 72;
struct gap {
    uint64_t step, offset;
};

struct metrics {
    struct metrics_request request;       /* the `saved` fields are valid only during metrics_open() */
    FILE *log;                            /* NULL except on rank 0 */
    struct step_row pending[MAX_PENDING]; /* this worker's rows since the last gather */
    size_t pendings, gather_at;
    bool saw_suspension; /* in the latest gather */
    double excused_s;    /* a wait for a suspended peer, which that gather has not found in this worker's rows */
    struct metrics_totals totals;
    double *time; /* seconds of each timed step */
    size_t times, capacity;
    bool unwritten; /* `latest` is not in the log yet */
    struct step_row latest;
    uint64_t lines_bytes; /* length of metrics.jsonl */
    uint32_t lines_crc32;
    bool sigterm;
    struct gap *gap;
    size_t gaps, gaps_written, gaps_filled, gap_capacity;
};

/* ---- resuming ---- */

/* Copy the log lines written before the checkpoint from file `from` to file `to`. Set *same if the lines match the
 * saved checksum. If `to` is negative, only verify the checksum. */
static enum status copy_log(int from, int to, const struct metrics *metrics, bool *same)
{
    constexpr int PIECE = 1 << 16;
    char piece[PIECE];
    uint32_t crc = 0;
    *same = false;
    for (uint64_t done = 0; done < metrics->lines_bytes;) {
        const uint64_t left = metrics->lines_bytes - done;
        const ssize_t got = pread(from, piece, left < PIECE ? (size_t)left : PIECE, (off_t)done);
        if (got < 0 && errno == EINTR)
            continue;
        if (got <= 0)
            return STATUS_OK;
        crc = (uint32_t)crc32_z(crc, (const unsigned char *)piece, (size_t)got);
        if (to >= 0 && write(to, piece, (size_t)got) != got)
            return fail(STATUS_IO, "write metrics.jsonl: %s", strerror(errno));
        done += (uint64_t)got;
    }
    *same = crc == metrics->lines_crc32;
    return STATUS_OK;
}

static enum status truncate_log(const struct metrics *metrics, uint64_t bytes)
{
    const int fd = fileno(metrics->log);
    if (ftruncate(fd, (off_t)bytes) != 0 && errno != EINVAL) /* EINVAL: the log is a pipe */
        return fail(STATUS_IO, "write metrics.jsonl: %s", strerror(errno));
    (void)lseek(fd, (off_t)bytes, SEEK_SET);
    return STATUS_OK;
}

static enum status restore_from(const struct metrics *metrics, const char *name, bool *same)
{
    struct text path = {};
    struct stat ours, theirs;
    enum status status = STATUS_OK;
    const int log = fileno(metrics->log);
    const int from =
        open(run_folder_file(metrics->request.saved_folder, name, &path), O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    if (from >= 0 && fstat(from, &theirs) == 0 && S_ISREG(theirs.st_mode) && fstat(log, &ours) == 0) {
        const bool here = ours.st_dev == theirs.st_dev && ours.st_ino == theirs.st_ino;
        if (!here)
            status = truncate_log(metrics, 0);
        if (status >= 0)
            status = copy_log(from, here ? -1 : log, metrics, same);
        if (status >= 0 && here && !*same) /* it is about to be emptied */
            status = later_results_keep_log(metrics->request.saved_folder);
    }
    if (from >= 0)
        (void)close(from);
    text_release(&path);
    return status;
}

/* Roll metrics.jsonl back to the checkpoint. Edit the file in place, because replacing it would drop our file lock. */
static enum status restore_log(struct metrics *metrics, bool *lost_lines)
{
    bool same = false;
    TRY(restore_from(metrics, "metrics.jsonl", &same));
    if (!same)
        TRY(restore_from(metrics, METRICS_ORIGINAL, &same));
    if (!same) {
        *lost_lines = metrics->lines_bytes > 0;
        metrics->lines_bytes = metrics->lines_crc32 = 0;
    }
    return truncate_log(metrics, metrics->lines_bytes);
}

static enum status restore_totals(struct metrics *metrics)
{
    const struct metrics_request *request = &metrics->request;
    const struct metrics_mark saved = *request->saved;
    metrics->totals = saved.totals;
    metrics->latest = saved.latest;
    metrics->unwritten = saved.unwritten > 0;
    metrics->lines_bytes = (uint64_t)saved.lines_bytes;
    metrics->lines_crc32 = (uint32_t)saved.lines_crc32;
    metrics->times = request->saved_time_count;
    TRY(GROW_IN(metrics->request.memory, metrics->time, metrics->capacity, metrics->times + 1));
    if (metrics->times > 0)
        memcpy(metrics->time, request->saved_times, metrics->times * sizeof(double));
    return STATUS_OK;
}

/* Reset the timing totals, unless this run continues a measurement that began before the checkpoint. */
static void begin_times(struct metrics *metrics)
{
    struct metrics_totals *totals = &metrics->totals;
    const double from = (double)metrics->request.timed_from;
    if (from < totals->steps)
        return;
    totals->timed_from = from;
    totals->timed = totals->images = 0;
    totals->step_s = totals->compute_s = totals->comm_s = totals->exposed_s = 0;
    metrics->times = 0;
}

enum status metrics_open(const struct metrics_request *request, struct metrics **out, bool *lost_lines)
{
    TRY(NEW_IN(request->memory, *out, 1));
    struct metrics *metrics = *out;
    metrics->request = *request;
    metrics->log = request->log;
    metrics->gather_at = request->lockstep ? 1 : MIN_GOSSIP_PENDING;
    if (request->saved != nullptr)
        TRY(restore_totals(metrics));
    begin_times(metrics);
    if (metrics->log == nullptr)
        return STATUS_OK;
    return request->saved != nullptr ? restore_log(metrics, lost_lines) : truncate_log(metrics, 0);
}

/* ---- steps ---- */

static const struct step_accuracy not_evaluated = {NAN, NAN, NAN, NAN, NAN, NAN, NAN, NAN, NAN};

/* A time of less than half the wait cannot hold it. */
static double without_wait(double seconds, double wait_s)
{
    return seconds >= wait_s / 2 ? fmax(0, seconds - wait_s) : seconds;
}

/* Remove a wait from the row that has spent the most time outside its computation. Returns false if none holds it. */
static bool remove_wait(struct step_row *rows, size_t count, double wait_s)
{
    struct step_row *row = rows;
    for (size_t i = 1; i < count; i++)
        if (rows[i].step_s - rows[i].compute_s > row->step_s - row->compute_s)
            row = &rows[i];
    const double idle_s = row->step_s - row->compute_s;
    row->step_s = row->compute_s + without_wait(idle_s, wait_s);
    row->comm_s = without_wait(row->comm_s, wait_s);
    row->exposed_s = without_wait(row->exposed_s, wait_s);
    return idle_s >= wait_s / 2;
}

/* The fields of a step that the workers add up. */
struct step_sums {
    double loss, images, step_s, compute_s, comm_s, exposed_s, bytes, sigterms;
};
enum { SUMS_PER_STEP = sizeof(struct step_sums) / sizeof(double) };

/* The pending rows of all workers. */
struct reduced_rows {
    struct step_sums sums[MAX_PENDING];
    double most_bytes[MAX_PENDING]; /* each step's maximum of the bytes sent */
    double suspended_s;             /* the longest time for which a worker was suspended in these steps */
};

static double pending_suspension_s(const struct metrics *metrics)
{
    double seconds = 0;
    for (size_t i = 0; i < metrics->pendings; i++)
        seconds += metrics->pending[i].suspended_s;
    return seconds;
}

/* Collective. Combine the workers' pending rows in one call. */
static enum status reduce_pending(const struct metrics *metrics, struct reduced_rows *reduced)
{
    const size_t count = metrics->pendings;
    struct step_sums *sums = reduced->sums;
    double values[MAX_PENDING * (SUMS_PER_STEP + 1) + 1];
    double *maxima = values + count * SUMS_PER_STEP;
    for (size_t i = 0; i < count; i++) {
        const struct step_row *row = &metrics->pending[i];
        sums[i] = (struct step_sums){.loss = row->loss,
                                     .images = row->images,
                                     .step_s = row->step_s,
                                     .compute_s = row->compute_s,
                                     .comm_s = row->comm_s,
                                     .exposed_s = row->exposed_s,
                                     .bytes = row->bytes,
                                     .sigterms = row->sigterm};
        maxima[i] = row->bytes;
    }
    maxima[count] = pending_suspension_s(metrics);
    memcpy(values, sums, count * sizeof *sums);
    TRY(job_reduce(metrics->request.job, values, count * SUMS_PER_STEP, count + 1));
    memcpy(sums, values, count * sizeof *sums);
    memcpy(reduced->most_bytes, maxima, count * sizeof *maxima);
    reduced->suspended_s = maxima[count];
    return STATUS_OK;
}

/* Collective. Like reduce_pending(), without the waits for suspended workers. All workers meet in a gather, so each has
 * waited for about as long as the suspension exceeds its own. If it waited in the gather, a later row has that time. */
static enum status reduce_without_waits(struct metrics *metrics, struct reduced_rows *reduced)
{
    TRY(reduce_pending(metrics, reduced));
    const bool follows_suspension = metrics->saw_suspension;
    metrics->saw_suspension = reduced->suspended_s > 0;
    if (!metrics->saw_suspension && !follows_suspension)
        return STATUS_OK;
    const double wait_s = reduced->suspended_s - pending_suspension_s(metrics);
    (void)remove_wait(metrics->pending, metrics->pendings, metrics->excused_s);
    metrics->excused_s = remove_wait(metrics->pending, metrics->pendings, wait_s) ? 0 : wait_s;
    return reduce_pending(metrics, reduced);
}

/* Returns the row of the whole job. The epoch and the rate are the same on all workers. */
static struct step_row job_row(const struct step_row *own, const struct step_sums *sums, double most_bytes, int workers)
{
    const double share = 1 / (double)workers;
    return (struct step_row){.loss = sums->loss * share,
                             .step_s = sums->step_s * share,
                             .compute_s = sums->compute_s * share,
                             .comm_s = sums->comm_s * share,
                             .exposed_s = sums->exposed_s * share,
                             .bytes = most_bytes,
                             .images = sums->images,
                             .epoch = own->epoch,
                             .rate = own->rate,
                             .accuracy = not_evaluated};
}

static json_t *add_finite(json_t *object, const char *key, double value)
{
    return isfinite(value) ? JSON_EXTEND(object, {key, json_real(value)}) : object;
}

static json_t *row_json(const struct step_row *row, uint64_t step)
{
    json_t *object =
        json_pack("{sI sI so so sI so so so so so}", "step", (json_int_t)step, "epoch", (json_int_t)row->epoch, "loss",
                  json_number(row->loss), "lr", json_number(row->rate), "images", (json_int_t)row->images,
                  "images_per_s", json_number(row->images / row->step_s), "step_ms", json_number(row->step_s * 1e3),
                  "compute_ms", json_number(row->compute_s * 1e3), "comm_ms", json_number(row->comm_s * 1e3),
                  "exposed_ms", json_number(row->exposed_s * 1e3));
    object = add_finite(object, "top1", row->accuracy.top1);
    object = add_finite(object, "top5", row->accuracy.top5);
    object = add_finite(object, "top1_ema", row->accuracy.top1_ema);
    object = add_finite(object, "top5_ema", row->accuracy.top5_ema);
    object = add_finite(object, "top1_worst", row->accuracy.top1_worst);
    object = add_finite(object, "consensus", row->accuracy.consensus);
    object = add_finite(object, "consensus_worst", row->accuracy.consensus_worst);
    object = add_finite(object, "top1_average", row->accuracy.top1_average);
    return add_finite(object, "top5_average", row->accuracy.top5_average);
}

/* Append a line to the log. If the write fails, for example on a full disk, remove the partial line. */
static enum status write_line(FILE *log, const struct text *line)
{
    const int fd = fileno(log);
    const off_t before = lseek(fd, 0, SEEK_CUR); /* -1 if the log is a pipe */
    if (fwrite(line->data, 1, line->length, log) == line->length)
        return STATUS_OK;
    const enum status status = fail(STATUS_IO, "write metrics.jsonl: %s", strerror(errno));
    if (before >= 0 && ftruncate(fd, before) == 0)
        (void)lseek(fd, before, SEEK_SET);
    return status;
}

static void end_line(struct metrics *metrics, uint64_t step, struct text *line)
{
    const bool has_gap = metrics->gaps_written < metrics->gaps && metrics->gap[metrics->gaps_written].step == step;
    if (has_gap)
        metrics->gap[metrics->gaps_written++].offset = metrics->lines_bytes + line->length;
    text_addf(line, "%*s}\n", has_gap ? GAP_BYTES : 0, "");
}

static enum status write_latest(struct metrics *metrics)
{
    struct text line = {};
    if (!metrics->unwritten)
        return STATUS_OK;
    metrics->unwritten = false;
    if (metrics->log == nullptr)
        return STATUS_OK;
    json_t *object = row_json(&metrics->latest, (uint64_t)metrics->totals.steps - 1);
    if (metrics->request.counts_bytes)
        object = JSON_EXTEND(object, {"bytes_sent", json_integer(llround(metrics->totals.sent))});
    char *dump = object != nullptr ? json_dumps(object, JSON_COMPACT | JSON_REAL_PRECISION(12)) : nullptr;
    if (dump != nullptr)
        text_addf(&line, "%.*s", (int)strlen(dump) - 1, dump);
    end_line(metrics, (uint64_t)metrics->totals.steps - 1, &line);
    job_enter(metrics->request.job, JOB_FILES);
    enum status status = dump == nullptr || line.failed
                             ? fail(STATUS_NO_MEMORY, "out of memory for a line of metrics.jsonl")
                             : write_line(metrics->log, &line);
    job_enter(metrics->request.job, JOB_COMPUTES);
    if (status >= 0) {
        metrics->lines_bytes += line.length;
        metrics->lines_crc32 = (uint32_t)crc32_z(metrics->lines_crc32, (const unsigned char *)line.data, line.length);
    }
    text_release(&line);
    free(dump);
    json_decref(object);
    return status;
}

static enum status add_to_totals(struct metrics *metrics, const struct step_row *row)
{
    struct metrics_totals *totals = &metrics->totals;
    const double step = totals->steps;
    TRY(write_latest(metrics));
    if (step < METRICS_LOSSES)
        totals->first[(size_t)step] = row->loss;
    totals->last[(uint64_t)step % METRICS_LOSSES] = row->loss;
    if (step >= totals->timed_from) {
        TRY(GROW_IN(metrics->request.memory, metrics->time, metrics->capacity, metrics->times + 1));
        metrics->time[metrics->times++] = row->step_s;
        totals->timed++;
        totals->images += row->images;
        totals->step_s += row->step_s;
        totals->compute_s += row->compute_s;
        totals->comm_s += row->comm_s;
        totals->exposed_s += row->exposed_s;
    }
    if (step == (double)metrics->request.origin)
        totals->bytes = totals->byte_steps = 0;
    totals->bytes += row->bytes;
    totals->byte_steps++;
    totals->steps++;
    metrics->latest = *row;
    metrics->unwritten = true;
    return STATUS_OK;
}

/* Return the number of steps until the next gather. It depends only on gathered data, so all workers agree. */
static size_t next_gathering(const struct metrics *metrics)
{
    double step_s = metrics->latest.step_s;
    double steps = step_s > 0 ? GATHER_EVERY_S / step_s : MAX_PENDING;
    size_t least = metrics->request.lockstep ? 1 : MIN_GOSSIP_PENDING;
    if (!(steps < MAX_PENDING))
        return MAX_PENDING;
    return steps > (double)least ? (size_t)steps : least;
}

enum status metrics_gather(struct metrics *metrics)
{
    const size_t count = metrics->pendings;
    const int workers = job_size(metrics->request.job);
    struct reduced_rows reduced;
    const struct step_sums *sums = reduced.sums;
    if (count == 0)
        return STATUS_OK;
    TRY(reduce_without_waits(metrics, &reduced));
    for (size_t i = 0; i < count; i++) {
        const struct step_row row = job_row(&metrics->pending[i], &sums[i], reduced.most_bytes[i], workers);
        TRY(add_to_totals(metrics, &row));
        metrics->totals.sent += sums[i].bytes / workers;
        metrics->sigterm |= sums[i].sigterms > 0;
    }
    metrics->pendings = 0;
    metrics->gather_at = next_gathering(metrics);
    return STATUS_OK;
}

enum status metrics_flush(struct metrics *metrics, const struct step_accuracy *accuracy)
{
    TRY(metrics_gather(metrics));
    if (metrics->unwritten && accuracy != nullptr)
        metrics->latest.accuracy = *accuracy;
    return write_latest(metrics);
}

enum status metrics_add(struct metrics *metrics, const struct step_row *row)
{
    if (metrics->pendings >= metrics->gather_at)
        TRY(metrics_flush(metrics, nullptr));
    metrics->pending[metrics->pendings++] = *row;
    return STATUS_OK;
}

enum status metrics_add_combined(struct metrics *metrics, struct step_row row, double sent)
{
    row.accuracy = not_evaluated;
    TRY(add_to_totals(metrics, &row));
    metrics->totals.sent += sent;
    return STATUS_OK;
}

enum status metrics_add_untimed(struct metrics *metrics, struct step_row row, double sent)
{
    row.step_s = row.compute_s = row.comm_s = row.exposed_s = NAN;
    return metrics_add_combined(metrics, row, sent);
}

enum status metrics_add_final(struct metrics *metrics, double bytes)
{
    TRY(metrics_gather(metrics));
    TRY(together_sum(metrics->request.job, &bytes, 1));
    metrics->totals.sent += bytes / job_size(metrics->request.job);
    return STATUS_OK;
}

/* ---- the consensus distance of an earlier step ---- */

enum status metrics_await_consensus(struct metrics *metrics, uint64_t step)
{
    TRY(GROW_IN(metrics->request.memory, metrics->gap, metrics->gap_capacity, metrics->gaps + 1));
    metrics->gap[metrics->gaps++] = (struct gap){.step = step};
    return STATUS_OK;
}

/* A CRC is linear, so the log's checksum changes by that of the difference, shifted by the bytes after it. */
static enum status fill_gap(struct metrics *metrics, struct gap gap, const char *text, size_t length)
{
    unsigned char blanks[GAP_BYTES];
    memset(blanks, ' ', sizeof blanks);
    if (pwrite(fileno(metrics->log), text, length, (off_t)gap.offset) != (ssize_t)length)
        return errno == ESPIPE ? STATUS_OK : fail(STATUS_IO, "write metrics.jsonl: %s", strerror(errno));
    const uLong difference = crc32_z(0, blanks, length) ^ crc32_z(0, (const unsigned char *)text, length);
    const uint64_t bytes_after = metrics->lines_bytes - gap.offset - length;
    metrics->lines_crc32 ^= (uint32_t)crc32_combine(difference, 0, (z_off_t)bytes_after);
    return STATUS_OK;
}

enum status metrics_add_consensus(struct metrics *metrics, double mean, double worst)
{
    const struct gap *gap = &metrics->gap[metrics->gaps_filled++];
    char text[GAP_BYTES];
    TRY(metrics_gather(metrics));
    if (gap->step + 1 == (uint64_t)metrics->totals.steps)
        TRY(write_latest(metrics));
    if (metrics->log == nullptr || !isfinite(mean) || !isfinite(worst))
        return STATUS_OK;
    json_t *fields = json_pack("{sf sf}", "consensus", mean, "consensus_worst", worst);
    const size_t length = json_dumpb(fields, text, sizeof text, JSON_COMPACT | JSON_REAL_PRECISION(12));
    json_decref(fields);
    if (length == 0 || length > sizeof text)
        return fail(STATUS_NO_MEMORY, "out of memory for a line of metrics.jsonl");
    text[0] = ','; /* Without their braces, the fields continue the line's object. */
    job_enter(metrics->request.job, JOB_FILES);
    const enum status status = fill_gap(metrics, *gap, text, length - 1);
    job_enter(metrics->request.job, JOB_COMPUTES);
    return status;
}

/* ---- totals ---- */

const struct metrics_totals *metrics_totals(const struct metrics *metrics)
{
    return &metrics->totals;
}

bool metrics_saw_sigterm(const struct metrics *metrics)
{
    return metrics->sigterm;
}

const double *metrics_sorted_times(struct metrics *metrics, size_t *count)
{
    if (metrics->times > 0)
        qsort(metrics->time, metrics->times, sizeof(double), compare_doubles);
    *count = metrics->times;
    return metrics->time;
}

static struct metrics_mark current_mark(const struct metrics *metrics)
{
    return (struct metrics_mark){.totals = metrics->totals,
                                 .lines_bytes = (double)metrics->lines_bytes,
                                 .lines_crc32 = (double)metrics->lines_crc32,
                                 .unwritten = metrics->unwritten,
                                 .latest = metrics->latest};
}

enum status metrics_mark(struct metrics *metrics, struct metrics_mark *mark)
{
    TRY(metrics_gather(metrics));
    *mark = current_mark(metrics);
    return job_broadcast(metrics->request.job, 0, mark, sizeof *mark);
}

enum status metrics_save(struct metrics *metrics, struct metrics_mark *mark, const double **times, size_t *count)
{
    if (metrics->log != nullptr && fsync(fileno(metrics->log)) != 0 && errno != EINVAL)
        return fail(STATUS_IO, "write metrics.jsonl: %s", strerror(errno));
    *mark = current_mark(metrics);
    *times = metrics->time;
    *count = metrics->times;
    return STATUS_OK;
}
