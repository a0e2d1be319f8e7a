/* inflated.c - see inflated.h. */
#include "nn/data/formats/inflated.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/file.h"

/* Returns false if the file gets no copy. Every change of a file also changes its ctime. */
static bool name_copy(const char *path, char copy[PATH_MAX])
{
    const char *folder = getenv("CHORALE_INFLATED"); /* NOLINT(concurrency-mt-unsafe): no concurrent setenv() */
    const char *ending = strrchr(path, '.');
    const bool is_gzipped = ending != nullptr && strcmp(ending, ".gz") == 0;
    struct stat about;
    if (folder == nullptr || folder[0] == '\0' || !is_gzipped || stat(path, &about) != 0)
        return false;
    const int length = snprintf(copy, PATH_MAX, "%s/%llu-%llu-%lld-%lld.%09ld", folder,
                                (unsigned long long)about.st_dev, (unsigned long long)about.st_ino,
                                (long long)about.st_size, (long long)about.st_ctim.tv_sec, about.st_ctim.tv_nsec);
    return length < PATH_MAX;
}

static bool map_copy(const char *copy, size_t limit, struct inflated *file)
{
    const int fd = open(copy, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    if (fd < 0)
        return false;
    struct stat about;
    const bool fits = fstat(fd, &about) == 0 && (size_t)about.st_size <= limit;
    void *bytes = fits ? mmap(nullptr, (size_t)about.st_size, PROT_READ, MAP_PRIVATE, fd, 0) : MAP_FAILED;
    (void)close(fd);
    if (bytes == MAP_FAILED)
        return false;
    *file = (struct inflated){.bytes = bytes, .length = (size_t)about.st_size, .is_mapped = true};
    return true;
}

/* The copy appears whole or not at all. It need not outlast a crash, which spares the time of file_write_atomic(). */
static void leave_copy(const char *copy, const struct inflated *file)
{
    char unfinished[PATH_MAX + sizeof ".XXXXXX"];
    (void)snprintf(unfinished, sizeof unfinished, "%s.XXXXXX", copy);
    const int fd = mkstemp(unfinished);
    if (fd < 0)
        return;
    const bool is_written = write(fd, file->bytes, file->length) == (ssize_t)file->length;
    const bool is_closed = close(fd) == 0;
    if (!is_written || !is_closed || rename(unfinished, copy) != 0)
        (void)unlink(unfinished);
}

enum status inflated_read(const char *path, size_t limit, struct inflated *file)
{
    char copy[PATH_MAX];
    const bool is_shared = name_copy(path, copy);
    *file = (struct inflated){.bytes = nullptr};
    if (is_shared && map_copy(copy, limit, file))
        return file_log_input(path);
    TRY(file_read_gzip(path, limit, &file->bytes, &file->length));
    if (is_shared)
        leave_copy(copy, file);
    return STATUS_OK;
}

void inflated_release(struct inflated *file)
{
    if (file->is_mapped)
        (void)munmap(file->bytes, file->length);
    else
        free(file->bytes);
    *file = (struct inflated){.bytes = nullptr};
}
