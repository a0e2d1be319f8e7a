/* later_results.c - see later_results.h. */
#include "nn/train/files/later_results.h"

#include <dirent.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "nn/train/files/metrics.h"

enum { PATH_BYTES = PATH_MAX + NAME_MAX + 64 };

static enum status check_summary(const char *folder, uint64_t last_step)
{
    struct text path = {};
    run_folder_file(folder, "summary.json", &path);
    json_t *summary = file_is_plain(text_string(&path)) ? json_load_file(text_string(&path), 0, nullptr) : nullptr;
    const json_int_t steps = json_integer_value(json_object_get(summary, "steps"));
    json_decref(summary);
    text_release(&path);
    if (steps <= (json_int_t)last_step)
        return STATUS_OK;
    return fail(STATUS_REFUSED, "--resume: %s holds a run that finished at step %lld: add --out=NEW_FOLDER", folder,
                (long long)steps);
}

static bool is_other_intact(const char *path, const struct checkpoint *ours)
{
    struct checkpoint *other = nullptr;
    const bool is_intact = checkpoint_open(path, &other) >= 0 && checkpoint_verify(other) >= 0;
    const bool differs = is_intact && checkpoint_identity(other).crc32 != checkpoint_identity(ours).crc32;
    checkpoint_close(other);
    return differs;
}

static enum status check_not_replaced(const char *folder, uint64_t step, const struct resume_point *point)
{
    struct text path = {};
    enum status status = STATUS_OK;
    checkpoint_path(folder, step, -1, &path);
    if (is_other_intact(text_string(&path), point->checkpoint))
        status = fail(STATUS_REFUSED, "--resume=%s: this would replace %s: add --out=NEW_FOLDER, or use --resume=%s",
                      checkpoint_name(point->checkpoint), text_string(&path), folder);
    text_release(&path);
    return status;
}

static void free_damaged_name(const char *main_file, char name[PATH_BYTES])
{
    (void)snprintf(name, PATH_BYTES, "%s.damaged", main_file);
    for (int number = 2; file_exists(name); number++)
        (void)snprintf(name, PATH_BYTES, "%s.damaged-%d", main_file, number);
}

/* The workers' files get the new name of the main file as their prefix, so that --resume can still name it. */
static enum status rename_files(const char *folder, const char *main_file, DIR *entries)
{
    const char *stem = strrchr(main_file, '/') + 1;
    char damaged[PATH_BYTES], from[PATH_BYTES], to[2 * PATH_BYTES];
    free_damaged_name(main_file, damaged);
    for (const struct dirent *entry; (entry = readdir(entries)) != nullptr;) {
        if (strncmp(entry->d_name, stem, strlen(stem)) != 0)
            continue;
        const char *rest = entry->d_name + strlen(stem);
        if (rest[0] != '\0' && strncmp(rest, ".worker-", strlen(".worker-")) != 0)
            continue;
        (void)snprintf(from, sizeof from, "%s/%s", folder, entry->d_name);
        (void)snprintf(to, sizeof to, "%s%s", damaged, rest);
        if (rename(from, to) != 0)
            return fail(STATUS_IO, "rename %s: %s", from, strerror(errno));
    }
    return STATUS_OK;
}

static enum status set_aside(const char *folder, uint64_t step)
{
    struct text path = {};
    DIR *entries = opendir(folder);
    if (entries == nullptr)
        return fail(STATUS_IO, "read folder %s: %s", folder, strerror(errno));
    checkpoint_path(folder, step, -1, &path);
    enum status status = text_check(&path);
    if (status >= 0)
        status = rename_files(folder, text_string(&path), entries);
    (void)closedir(entries);
    text_release(&path);
    return status;
}

/* `step` lists the folder's checkpoints, newest first. The newest one is compared even if it is not later, because a
 * named file can be a copy from another run. */
static enum status protect_checkpoints(const char *folder, const uint64_t *step, size_t count,
                                       const struct resume_point *point)
{
    size_t later = 0;
    while (later < count && step[later] > point->step)
        later++;
    for (size_t k = 0; point->is_named && k < count && k <= later; k++)
        TRY(check_not_replaced(folder, step[k], point));
    TRY(check_summary(folder, point->last_step));
    for (size_t k = 0; k < later; k++)
        TRY(set_aside(folder, step[k]));
    return STATUS_OK;
}

enum status later_results_protect(const char *folder, const struct resume_point *point)
{
    uint64_t *steps;
    size_t count;
    TRY(checkpoint_list(folder, &steps, &count));
    const enum status status = protect_checkpoints(folder, steps, count, point);
    free(steps);
    return status;
}

enum status later_results_keep_log(const char *folder)
{
    char log[PATH_BYTES], copy[PATH_BYTES], *lines;
    size_t bytes;
    int number = 0;
    (void)snprintf(log, sizeof log, "%s/metrics.jsonl", folder);
    if (!run_folder_has(folder, "metrics.jsonl"))
        return STATUS_OK;
    do
        (void)snprintf(copy, sizeof copy, "%s/metrics.earlier-%d.jsonl", folder, ++number);
    while (file_exists(copy));
    TRY(file_read(log, SIZE_MAX / 2, &lines, &bytes));
    const enum status status = file_write_atomic(copy, lines, bytes);
    free(lines);
    return status;
}
