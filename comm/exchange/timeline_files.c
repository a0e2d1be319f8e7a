/* timeline_files.c - see timeline_files.h. */
#include "comm/exchange/timeline_files.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>

#include "base/file.h"
#include "base/output.h"
#include "base/text.h"

typedef enum status (*file_action)(const char *folder, int number, const char *path);

static enum status for_each_file(const char *folder, int rank, int size, file_action action)
{
    enum status status = STATUS_OK;
    struct text path = {};
    for (int number = rank;; number += size) {
        text_clear(&path);
        text_addf(&path, "%s/trace.%d.json", folder, number);
        TRY_TO(done, text_check(&path));
        if (!file_is_plain(text_string(&path)))
            break;
        TRY_TO(done, action(folder, number, text_string(&path)));
    }
done:
    text_release(&path);
    return status;
}

static enum status check_file(const char *, int, const char *path)
{
    return output_check_own("--trace", path, TIMELINE_SIMULATED);
}

enum status timeline_files_check(const char *folder, int rank, int size)
{
    return for_each_file(folder, rank, size, check_file);
}

static enum status remove_file(const char *, int, const char *path)
{
    return remove(path) == 0 ? STATUS_OK : fail(STATUS_IO, "--trace: remove %s: %s", path, strerror(errno));
}

enum status timeline_files_remove(const char *folder, int rank, int size)
{
    TRY(timeline_files_check(folder, rank, size));
    return for_each_file(folder, rank, size, remove_file);
}

static enum status set_aside(const char *folder, int number, const char *path)
{
    enum status status = STATUS_OK;
    struct text target = {};
    for (int earlier = 1; target.length == 0 || file_exists(text_string(&target)); earlier++) {
        text_clear(&target);
        text_addf(&target, "%s/earlier-%d", folder, earlier);
        TRY_TO(done, text_check(&target));
        TRY_TO(done, folder_create(text_string(&target)));
        text_addf(&target, "/trace.%d.json", number);
        TRY_TO(done, text_check(&target));
    }
    if (rename(path, text_string(&target)) != 0)
        status = fail(STATUS_IO, "move %s: %s", path, strerror(errno));
done:
    text_release(&target);
    return status < 0 ? fail_context(status, "--trace") : status;
}

enum status timeline_files_set_aside(const char *folder, int rank, int size)
{
    return for_each_file(folder, rank, size, set_aside);
}
