/* output.c - see output.h. */
#include "base/output.h"

#include <stdio.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/statvfs.h>

#include "base/file.h"

/* A file without a name, which /proc/PID/fd/N can lead to, is a stream for file_write_atomic(). */
bool output_holds_data(const char *path)
{
    struct stat about;
    return stat(path, &about) == 0 && S_ISREG(about.st_mode) && about.st_nlink > 0 && about.st_size > 0;
}

static bool has_mark(const char *path, const char *mark)
{
    char start[OUTPUT_MARK_WINDOW + 1];
    FILE *file = fopen(path, "re");
    if (file == nullptr)
        return false;
    const size_t length = fread(start, 1, OUTPUT_MARK_WINDOW, file);
    start[length] = '\0';
    (void)fclose(file);
    return strstr(start, mark) != nullptr;
}

bool output_is_own(const char *path, const char *mark)
{
    return output_holds_data(path) && has_mark(path, mark);
}

static enum status check_writable(const char *option, const char *path)
{
    const enum status status = file_writable(path);
    return status < 0 ? fail_context(status, "%s", option) : status;
}

enum status output_check_new(const char *option, const char *path)
{
    if (output_holds_data(path))
        return fail(STATUS_REFUSED, "%s: %s exists, and its contents would be lost: use another name, or remove it",
                    option, path);
    return check_writable(option, path);
}

enum status output_check_own(const char *option, const char *path, const char *mark)
{
    if (output_holds_data(path) && !has_mark(path, mark))
        return fail(STATUS_REFUSED,
                    "%s: %s exists, and this command cannot recompute it: use another name, or remove it", option,
                    path);
    return check_writable(option, path);
}

enum status output_check_room(const char *path, struct output_size size)
{
    const double mib = 1 << 20;
    char parent[PATH_MAX];
    struct rlimit limit;
    struct statvfs disk;
    if (getrlimit(RLIMIT_FSIZE, &limit) == 0 && limit.rlim_cur != RLIM_INFINITY && size.largest_file > limit.rlim_cur)
        return fail(STATUS_IO, "%s: a file needs %.1f MiB, but ulimit -f allows %.1f MiB: raise the limit", path,
                    (double)size.largest_file / mib, (double)limit.rlim_cur / mib);
    file_folder_of(path, parent);
    if (statvfs(file_exists(path) ? path : parent, &disk) != 0 || disk.f_blocks == 0)
        return STATUS_OK;
    const double available = (double)disk.f_bavail * (double)disk.f_frsize;
    if ((double)size.total > available)
        return fail(STATUS_IO, "%s: the output needs %.1f MiB, but the disk has %.1f MiB left: free some space", path,
                    (double)size.total / mib, available / mib);
    return STATUS_OK;
}
