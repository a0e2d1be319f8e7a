/* output.c - see output.h. */
#include "base/output.h"

#include <stdio.h>
#include <string.h>
#include <sys/stat.h>

#include "base/file.h"

/* A file without a name, which /proc/PID/fd/N can lead to, is a stream for file_write_atomic(). */
static bool holds_data(const char *path)
{
    struct stat about;
    return stat(path, &about) == 0 && S_ISREG(about.st_mode) && about.st_nlink > 0 && about.st_size > 0;
}

static bool has_mark(const char *path, const char *mark)
{
    char start[OUTPUT_MARK_WINDOW + 1];
    FILE *file = fopen(path, "re");
    if (file == NULL)
        return false;
    const size_t length = fread(start, 1, OUTPUT_MARK_WINDOW, file);
    start[length] = '\0';
    (void)fclose(file);
    return strstr(start, mark) != NULL;
}

static enum status check_writable(const char *option, const char *path)
{
    const enum status status = file_writable(path);
    return status < 0 ? fail_context(status, "%s", option) : status;
}

enum status output_check_new(const char *option, const char *path)
{
    if (holds_data(path))
        return fail(STATUS_REFUSED, "%s: %s exists, and its contents would be lost: use another name, or remove it",
                    option, path);
    return check_writable(option, path);
}

enum status output_check_own(const char *option, const char *path, const char *mark)
{
    if (holds_data(path) && !has_mark(path, mark))
        return fail(STATUS_REFUSED, "%s: %s exists, and this command did not write it: use another name, or remove it",
                    option, path);
    return check_writable(option, path);
}
