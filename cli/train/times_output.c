/* times_output.c - prints simulated times, and adds them to a run's files.
 *
 * summary.json gets these fields, and metrics.jsonl the first two:
 *
 *   simulated_s       seconds since the start, keyed by PLATFORM or PLATFORM+INJECTION
 *   simulated_bytes   what one worker would have sent of the profile's model, on the first platform
 *   timed, limits     the model whose times were used, and notes on how to read them
 *   simulations       for each key: the platform as simulated, the nodes, restarts, bytes, reduce_on and staging
 *
 * --add-times keeps the first metrics.jsonl as metrics.original.jsonl, for resuming. Its times join earlier ones of
 * the same profile, and replace those of another. */
#include <limits.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "cli/common/program.h"
#include "cli/train/times.h"
#include "nn/train/files/checkpoint.h"
#include "nn/train/files/metrics.h"
#include "sim/advice/trust.h"

/* ---- printing ---- */

void times_print_models(const struct times *times, const char *learnt, size_t parameters)
{
    const struct profile *profile = &times->profile;
    printf("Time is simulated. Trained model: %s, %zu parameters. Timed model: ", learnt, parameters);
    if (times->timed == nullptr)
        printf("as recorded in --meetings, regardless of --platform, --profile and --inject\n");
    else
        printf("%s, %.3g MB, on %s (%s)\n", profile->model, (double)profile->parameters * 4e-6, profile->device,
               json_is_null(json_object_get(times->timed, "profile")) ? "measured, see profile.txt"
               : profile->parameters != parameters                    ? "a stand-in"
                                                                      : "from --profile");
}

static int width_of(const struct time_column *column)
{
    constexpr int LEAST = 12;
    return column->key.length > LEAST ? (int)column->key.length : LEAST;
}

void times_print_columns(const struct times *times)
{
    printf("\nmean loss since the previous row, accuracy of the averaged model, and simulated seconds:\n");
    printf("%8s %8s %8s", "step", "loss", "top-1");
    for (const struct time_column *column = times->column; column < times->column + times->columns; column++)
        printf("  %*s", width_of(column), text_string(&column->key));
    printf("\n");
}

void times_print_row(const struct times *times, uint64_t steps, struct loss_sum *loss, double top1)
{
    printf("%8llu %8.4f", (unsigned long long)steps, loss->sum / loss->steps);
    if (isnan(top1))
        printf(" %8s", "-");
    else
        printf(" %8.4f", top1);
    for (const struct time_column *column = times->column; column < times->column + times->columns; column++)
        printf("  %*.3f", width_of(column), column->seconds[steps - 1]);
    printf("\n");
    (void)fflush(stdout);
    *loss = (struct loss_sum){};
}

void times_print_totals(const struct times *times, const json_t *summary)
{
    const json_t *limits = json_object_get(summary, "limits");
    printf("\n");
    times_print_models(times, json_string_value(json_object_get(summary, "model")),
                       (size_t)json_integer_value(json_object_get(summary, "parameters")));
    for (size_t k = 0; k < json_array_size(limits); k++)
        printf("%s\n", json_string_value(json_array_get(limits, k)));
    printf("%s\n", trust_step_note);
    for (const struct time_column *column = times->column; column < times->column + times->columns; column++) {
        const double bytes = column->bytes[times->steps - 1];
        printf("%s: %.3f s, %.5g %s sent per worker", text_string(&column->key), column->seconds[times->steps - 1],
               bytes / (bytes < 1e9 ? 1e6 : 1e9), bytes < 1e9 ? "MB" : "GB");
        if (column->restarts > 0)
            printf(", %d restart%s", column->restarts, plural((size_t)column->restarts));
        printf("\n");
    }
}

/* ---- the summary ---- */

static enum status put(json_t *object, const char *key, json_t *value)
{
    if (json_object_set_new(object, key, value) != 0)
        return fail(STATUS_FORMAT, "cannot add %s to the results: use a platform name in UTF-8", key);
    return STATUS_OK;
}

/* Return the member `key`, which becomes an empty object unless it is kept. */
static json_t *object_at(json_t *object, const char *key, bool keeps)
{
    if (!keeps || !json_is_object(json_object_get(object, key)))
        (void)json_object_set_new(object, key, json_object());
    return json_object_get(object, key);
}

static enum status add_step(const struct times *times, uint64_t step, bool keeps, json_t *object)
{
    json_t *seconds = object_at(object, "simulated_s", keeps);
    for (const struct time_column *column = times->column; column < times->column + times->columns; column++)
        TRY(put(seconds, text_string(&column->key), json_number(column->seconds[step])));
    if (keeps && json_object_get(object, "simulated_bytes") != nullptr)
        return STATUS_OK;
    return put(object, "simulated_bytes", json_integer(llround(times->column->bytes[step])));
}

static json_t *simulation_json(const struct times *times, const struct time_column *column)
{
    struct text platform = {}, nodes = {};
    platform_text(&column->platform, &platform);
    layout_describe(&column->layout, &nodes);
    json_t *object = JSON_EXTEND(
        json_object(), {"platform", json_name(text_string(&platform))}, {"nodes", json_name(text_string(&nodes))},
        {"restarts", json_integer(column->restarts)}, {"bytes", json_integer(llround(column->bytes[times->steps - 1]))},
        {"reduce_on", json_string(column->path.adds_on_gpu ? "gpu" : "platform")},
        {"staging", json_string(staging_name(column->path.staging))},
        {"connections", json_integer(times_connections(column))});
    text_release(&platform);
    text_release(&nodes);
    return object;
}

static json_t *limits_json(const struct times *times, const json_t *summary)
{
    const bool own = json_equal(json_object_get(times->timed, "parameters"), json_object_get(summary, "parameters"));
    const bool meets = times->timed == nullptr || times->meetings != nullptr;
    return json_pack(
        "[s* s s* s*]",
        own ? nullptr
            : "Times and bytes belong to the timed model. The steps to an accuracy hold only for the trained model.",
        "Evaluation, checkpoints and data loading cost no simulated time. Message sizes do not depend on data.",
        meets ? "The simulator selects the partners. Steps and throughput count the iterations of all workers, not "
                "staleness."
              : nullptr,
        times->column->path.obstacle != nullptr
            ? "chorale train cannot run this setting on the timed GPU, so the times are those of the nearest program."
            : nullptr);
}

static enum status extend_summary(const struct times *times, bool keeps, json_t *summary)
{
    json_t *simulations = object_at(summary, "simulations", keeps);
    for (int c = 0; times->timed != nullptr && c < times->columns; c++)
        TRY(put(simulations, text_string(&times->column[c].key), simulation_json(times, &times->column[c])));
    if (times->timed != nullptr) {
        TRY(put(times->timed, "reduce_on", json_name(times->reducer)));
        TRY(put(times->timed, "staged", json_boolean(!times->is_unstaged)));
        TRY(put(times->timed, "connections", json_name(times->connections)));
    }
    TRY(put(summary, "timed", times->timed != nullptr ? json_incref(times->timed) : json_null()));
    TRY(put(summary, "limits", limits_json(times, summary)));
    return add_step(times, times->steps - 1, keeps, summary);
}

enum status times_read_summary(const char *folder, json_t **summary)
{
    char path[PATH_MAX];
    json_error_t error;
    (void)snprintf(path, sizeof path, "%s/summary.json", folder);
    *summary = json_load_file(path, 0, &error);
    return *summary != nullptr ? STATUS_OK : fail(STATUS_FORMAT, "read %s: %s: train again", path, error.text);
}

/* ---- the log ---- */

struct rewrite {
    const struct times *times;
    const json_t *global_batch, *last_batch; /* last_batch is NULL without --last=keep */
    bool keeps, prints;
    bool had_times; /* a line of the log already had simulated times, so the log is not the original */
    struct loss_sum loss;
    struct text lines;
};

static void print_line(struct rewrite *rewrite, uint64_t step, const json_t *line)
{
    const json_t *top1 =
        json_object_get(line, json_object_get(line, "top1_average") != nullptr ? "top1_average" : "top1");
    rewrite->loss.sum += json_number_value(json_object_get(line, "loss"));
    rewrite->loss.steps++;
    if (top1 != nullptr || step + 1 == rewrite->times->steps)
        times_print_row(rewrite->times, step + 1, &rewrite->loss,
                        top1 != nullptr ? json_number_value(top1) : (double)NAN);
}

static enum status rewrite_line(struct rewrite *rewrite, uint64_t step, json_t *line)
{
    const json_t *number = json_object_get(line, "step");
    if (!json_is_integer(number) || (uint64_t)json_integer_value(number) != step || step >= rewrite->times->steps)
        return fail(STATUS_FORMAT, "line %llu is missing, damaged or not from the finished run: train again",
                    (unsigned long long)step + 1);
    const json_t *images = json_object_get(line, "images");
    if (!json_equal(images, rewrite->global_batch) && !json_equal(images, rewrite->last_batch))
        return fail(STATUS_REFUSED, "the workers or their batch changed during the run: use an undisturbed run");
    rewrite->had_times |= json_object_get(line, "simulated_s") != nullptr;
    TRY(add_step(rewrite->times, step, rewrite->keeps, line));
    char *dump = json_dumps(line, JSON_COMPACT | JSON_REAL_PRECISION(12));
    if (dump == nullptr)
        return fail(STATUS_NO_MEMORY, "out of memory for a line");
    text_addf(&rewrite->lines, "%s\n", dump);
    free(dump);
    if (rewrite->prints)
        print_line(rewrite, step, line);
    return text_check(&rewrite->lines);
}

static enum status rewrite_lines(struct rewrite *rewrite, const char *path, const char *at)
{
    for (uint64_t step = 0; step < rewrite->times->steps || *at != '\0'; step++) {
        const size_t length = strcspn(at, "\n");
        json_t *line = json_loadb(at, length, 0, nullptr);
        const enum status status = rewrite_line(rewrite, step, line);
        json_decref(line);
        if (status < 0)
            return fail_context(status, "%s", path);
        at += length + (at[length] == '\n');
    }
    return STATUS_OK;
}

static enum status keep_original(const char *folder, const char *lines, size_t length)
{
    char path[PATH_MAX];
    uint64_t *steps = nullptr;
    size_t checkpoints = 0;
    TRY(checkpoint_list(folder, &steps, &checkpoints));
    free(steps);
    (void)snprintf(path, sizeof path, "%s/" METRICS_ORIGINAL, folder);
    return checkpoints > 0 ? file_write_atomic(path, lines, length) : STATUS_OK;
}

/* Times of two profiles cannot share a log, and the earlier profile might be gone. */
static enum status keep_earlier_times(const char *folder, const char *lines, size_t length, const json_t *summary)
{
    char copy[PATH_MAX], path[PATH_MAX + 32], note[PATH_MAX + 96];
    int number = 0;
    do
        (void)snprintf(copy, sizeof copy, "%s/earlier-times-%d", folder, ++number);
    while (file_exists(copy));
    TRY(folder_create(copy));
    (void)snprintf(path, sizeof path, "%s/metrics.jsonl", copy);
    TRY(file_write_atomic(path, lines, length));
    (void)snprintf(path, sizeof path, "%s/summary.json", copy);
    TRY(json_write(path, summary));
    (void)snprintf(note, sizeof note, "--add-times: the times of the earlier profile are now in %s", copy);
    program_note(nullptr, note);
    return STATUS_OK;
}

/* The log is written first, so that a full disk changes nothing. It is replaced last, because it carries the lock. */
static enum status replace_files(const char *folder, const char *log, const struct text *lines, const json_t *summary)
{
    char path[PATH_MAX];
    struct file_writer *writer;
    enum status status;
    (void)snprintf(path, sizeof path, "%s/summary.json", folder);
    TRY(file_begin(log, &writer));
    TRY_TO(failed, file_append(writer, lines->data, lines->length));
    TRY_TO(failed, json_write(path, summary));
    return file_commit(writer);
failed:
    file_abandon(writer);
    return status;
}

enum status times_store(const struct times *times, const char *folder, json_t *summary, bool prints)
{
    const json_t *earlier = json_object_get(json_object_get(summary, "timed"), "hash");
    const json_t *data = json_object_get(summary, "data");
    const char *last = json_string_value(json_object_get(data, "last"));
    struct rewrite rewrite = {.times = times,
                              .global_batch = json_object_get(summary, "global_batch"),
                              .last_batch = last != nullptr && strcmp(last, "keep") == 0 ? json_object_get(data, "rest")
                                                                                         : nullptr,
                              .keeps = json_equal(earlier, json_object_get(times->timed, "hash")),
                              .prints = prints};
    char path[PATH_MAX], *lines;
    size_t length;
    enum status status;
    (void)snprintf(path, sizeof path, "%s/metrics.jsonl", folder);
    TRY(file_read(path, SIZE_MAX / 2, &lines, &length));
    TRY_TO(done, rewrite_lines(&rewrite, path, lines));
    if (earlier != nullptr && !rewrite.keeps)
        TRY_TO(done, keep_earlier_times(folder, lines, length, summary));
    TRY_TO(done, extend_summary(times, rewrite.keeps, summary));
    if (!rewrite.had_times)
        TRY_TO(done, keep_original(folder, lines, length));
    status = replace_files(folder, path, &rewrite.lines, summary);
done:
    text_release(&rewrite.lines);
    free(lines);
    return status;
}
