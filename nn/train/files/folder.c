/* folder.c - a run's output folder and the lock on its log. metrics.h declares the functions. */
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/file.h"
#include "comm/plugins/plugins.h"
#include "nn/train/files/checkpoint.h"
#include "nn/train/files/metrics.h"

constexpr int MAX_FOLDERS = 10000;

const char *run_folder_file(const char *folder, const char *name, struct text *path)
{
    text_clear(path);
    text_addf(path, "%s/%s", folder, name);
    return text_string(path);
}

bool run_folder_has(const char *folder, const char *name)
{
    struct text path = {};
    struct stat about;
    const bool has = stat(run_folder_file(folder, name, &path), &about) == 0 && about.st_size > 0;
    text_release(&path);
    return has;
}

/* The first worker that fails ends the job, so the others can be killed anywhere in this function. A temporary file
 * would then stay behind, and a truncated file would stay empty. All workers therefore write in place, with one
 * write() of the same length: the step is padded to the 20 digits of the largest one. */
void run_folder_mark_diverged(const char *folder, uint64_t step)
{
    char json[64];
    struct text path = {};
    const int length =
        snprintf(json, sizeof json, "{\n  \"diverged\": true,\n  \"step\": %-20llu\n}\n", (unsigned long long)step);
    const int fd =
        open(run_folder_file(folder, "failure.json", &path), O_WRONLY | O_CREAT | O_CLOEXEC | O_NONBLOCK, 0666);
    text_release(&path);
    if (fd < 0)
        return;
    if (write(fd, json, (size_t)length) == length)
        (void)fsync(fd);
    (void)close(fd);
}

static enum status fresh_folder(struct text *folder)
{
    char date[32];
    clock_wall_text(date, sizeof date);
    TRY(folder_create("results"));
    for (int n = 1; n <= MAX_FOLDERS; n++) {
        text_clear(folder);
        text_addf(folder, "results/train-%.10s-%d", date, n);
        TRY(text_check(folder));
        if (mkdir(text_string(folder), 0777) == 0)
            return STATUS_OK;
        if (errno != EEXIST)
            return fail(STATUS_IO, "create %s: %s; use --out=FOLDER", text_string(folder), strerror(errno));
    }
    return fail(STATUS_IO, "results: %d runs dated %.10s already exist; use --out=FOLDER", MAX_FOLDERS, date);
}

/* Fail if the folder holds a checkpoint, a summary or a log from an earlier run. */
static enum status holds_no_run(const char *folder)
{
    struct text path = {};
    uint64_t *steps = nullptr;
    size_t checkpoints = 0;
    enum status status = STATUS_OK;
    if (checkpoint_list(folder, &steps, &checkpoints) < 0)
        checkpoints = 0; /* folder_create() will report the error */
    if (checkpoints > 0) {
        checkpoint_path(folder, steps[0], -1, &path);
        status = fail(STATUS_REFUSED,
                      "--out=%s: the folder holds a run saved at step %llu (%s): add --resume, or use another folder",
                      folder, (unsigned long long)steps[0], text_string(&path));
    } else if (run_folder_has(folder, "summary.json")) {
        status = fail(STATUS_REFUSED, "--out=%s: the folder holds a finished run (%s); use another folder", folder,
                      run_folder_file(folder, "summary.json", &path));
    } else if (run_folder_has(folder, "metrics.jsonl")) {
        status =
            fail(STATUS_REFUSED,
                 "--out=%s: the folder holds a run (%s) that ended before its first checkpoint; use another folder, or "
                 "--resume to restart it",
                 folder, run_folder_file(folder, "metrics.jsonl", &path));
    }
    free(steps);
    text_release(&path);
    return status;
}

static enum status named_folder(const char *out, bool resume, struct text *folder)
{
    text_add(folder, out);
    TRY(text_check(folder));
    if (!resume)
        TRY(holds_no_run(out));
    enum status status = folder_create(out);
    return status < 0 ? fail(status, "--out=%s: %s; use a folder that can be written", out, status_message()) : status;
}

/* Open metrics.jsonl and lock it against other runs, if the file system supports locks. O_NONBLOCK prevents a hang if
 * the file is a pipe without a reader. */
static enum status open_log(const char *folder, bool resume, FILE **log)
{
    struct text path = {};
    int fd = open(run_folder_file(folder, "metrics.jsonl", &path), O_WRONLY | O_CREAT | O_CLOEXEC | O_NONBLOCK, 0666);
    *log = fd >= 0 && fcntl(fd, F_SETFL, 0) == 0 ? fdopen(fd, "w") : nullptr;
    enum status status = STATUS_OK;
    if (*log == nullptr) {
        status = fail(STATUS_IO, "open %s: %s; use an --out=FOLDER that can be written", text_string(&path),
                      strerror(errno));
        if (fd >= 0)
            (void)close(fd);
    } else if (setvbuf(*log, nullptr, _IONBF, 0) != 0) {
        status = fail(STATUS_IO, "open %s: cannot turn buffering off", text_string(&path));
    } else if (flock(fd, LOCK_EX | LOCK_NB) != 0 && errno == EWOULDBLOCK) {
        status = fail(STATUS_REFUSED, "--out=%s: another run is writing there; use another folder", folder);
    } else if (!resume) {
        status = holds_no_run(folder); /* another run may have finished since the first check */
    }
    text_release(&path);
    return status;
}

enum status run_folder(const char *out, bool resume, struct text *folder, FILE **log)
{
    *log = nullptr;
    TRY(out != nullptr ? named_folder(out, resume, folder) : fresh_folder(folder));
    TRY(open_log(text_string(folder), resume, log));
    return plugins_keep(text_string(folder));
}

/* A hung rank 0 still holds the lock, and could wake up and write. Replace the file, so that it writes to the old one. */
enum status run_folder_take_over(const char *folder, FILE **log)
{
    struct text path = {};
    char *lines = nullptr;
    size_t bytes = 0;
    enum status status = open_log(folder, true, log);
    if (status != STATUS_REFUSED)
        return status;
    (void)fclose(*log);
    *log = nullptr;
    TRY_TO(done, file_read(run_folder_file(folder, "metrics.jsonl", &path), SIZE_MAX / 2, &lines, &bytes));
    TRY_TO(done, file_write_atomic(text_string(&path), lines, bytes));
    status = open_log(folder, true, log);
done:
    free(lines);
    text_release(&path);
    return status;
}
