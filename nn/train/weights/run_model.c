/* run_model.c - see run_model.h. */
#include "nn/train/weights/run_model.h"

#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>

#include "base/file.h"
#include "base/output.h"

#define CURRENT "model"
#define EARLIER "earlier-model"

enum { PATH_BYTES = PATH_MAX + 64 };

/* Number 1 is FOLDER/STEM.safetensors, and the others are FOLDER/STEM-NUMBER.safetensors. */
static const char *numbered(const char *folder, const char *stem, int number, char path[PATH_BYTES])
{
    if (number == 1)
        (void)snprintf(path, PATH_BYTES, "%s/%s" WEIGHTS_ENDING, folder, stem);
    else
        (void)snprintf(path, PATH_BYTES, "%s/%s-%d" WEIGHTS_ENDING, folder, stem, number);
    return path;
}

static const char *first_free(const char *folder, const char *stem, char path[PATH_BYTES])
{
    int number = 1;
    while (file_exists(numbered(folder, stem, number, path)))
        number++;
    return path;
}

static bool is_copy(const char *path, const char *original)
{
    return !file_is_same(path, original) && file_has_same_bytes(path, original);
}

static bool folder_has_copy(const char *folder, const char *save)
{
    char path[PATH_BYTES];
    bool found = is_copy(save, numbered(folder, CURRENT, 1, path));
    for (int number = 1; !found && file_exists(numbered(folder, EARLIER, number, path)); number++)
        found = is_copy(save, path);
    return found;
}

static bool saves_to_folder_model(const struct run_model *files)
{
    char path[PATH_BYTES];
    return files->in_folder && file_is_same(files->save, numbered(files->folder, CURRENT, 1, path));
}

static enum status check_save(const struct run_model *files)
{
    const bool loses_nothing =
        files->in_folder && (saves_to_folder_model(files) || folder_has_copy(files->folder, files->save));
    return weights_check_file(files->save, loses_nothing);
}

enum status run_model_check(const struct run_model *files, bool is_resumed)
{
    char path[PATH_BYTES];
    numbered(files->folder, CURRENT, 1, path);
    const bool will_set_aside = is_resumed && file_is_plain(path);
    if (files->in_folder && !will_set_aside)
        TRY(output_check_new("--out", path));
    return files->save != nullptr ? check_save(files) : STATUS_OK;
}

enum status run_model_set_aside(const char *folder)
{
    char current[PATH_BYTES], earlier[PATH_BYTES];
    if (!output_holds_data(numbered(folder, CURRENT, 1, current)))
        return STATUS_OK;
    if (rename(current, first_free(folder, EARLIER, earlier)) != 0)
        return fail(STATUS_IO, "rename %s: %s", current, strerror(errno));
    return STATUS_OK;
}

/* Resuming a finished run computes its model once more. */
static enum status write_to_folder(const char *folder, const struct weights *weights)
{
    char path[PATH_BYTES];
    if (weights_are_in(weights, numbered(folder, CURRENT, 1, path)))
        return STATUS_OK;
    TRY(run_model_set_aside(folder));
    return weights_write(path, weights);
}

/* Another run can have taken the name since the start. */
static enum status write_save(const struct run_model *files, const struct weights *weights)
{
    if (files->save == nullptr || saves_to_folder_model(files))
        return STATUS_OK;
    TRY(check_save(files));
    const enum status status = weights_write(files->save, weights);
    return status < 0 ? fail_context(status, "--save") : status;
}

static enum status write_with_folder(const struct run_model *files, const struct weights *weights)
{
    char path[PATH_BYTES], cause[1024];
    const enum status kept = write_to_folder(files->folder, weights);
    (void)snprintf(cause, sizeof cause, "%s", status_message());
    const enum status saved = write_save(files, weights);
    if (kept < 0)
        return fail(kept, "%s: free some space, and add --resume to write the model", cause);
    if (saved < 0)
        return fail(saved, "%s; the model is in %s", status_message(), numbered(files->folder, CURRENT, 1, path));
    return STATUS_OK;
}

static enum status write_or_rescue(const struct run_model *files, const struct weights *weights)
{
    char path[PATH_BYTES], cause[1024];
    const enum status status = write_save(files, weights);
    if (status >= 0)
        return status;
    (void)snprintf(cause, sizeof cause, "%s", status_message());
    if (weights_write(first_free(files->folder, CURRENT, path), weights) >= 0)
        return fail(status, "%s; the model is in %s", cause, path);
    return fail(status, "%s; the run's folder cannot take the model either: free some space, and train again", cause);
}

enum status run_model_write(const struct run_model *files, const struct weights *weights)
{
    return files->in_folder ? write_with_folder(files, weights) : write_or_rescue(files, weights);
}

enum status run_model_write_interrupted(const char *folder, const struct weights *weights)
{
    char path[PATH_BYTES];
    return weights_write(first_free(folder, RUN_MODEL_INTERRUPTED, path), weights);
}
