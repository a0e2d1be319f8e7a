/* file.c - whole-file reads and atomic writes. */
#define _GNU_SOURCE /* realpath, O_TMPFILE */
#include "base/file.h"

#include <errno.h>
#include <fcntl.h>
#include <iconv.h>
#include <limits.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>
#include <zlib.h>

#include "base/memory.h"
#include "base/names.h"

constexpr int FIRST_BLOCK = 65536;
constexpr size_t LONGEST_READ = (size_t)1 << 30; /* limit per read, because gzread() returns the byte count as an int */

/* An input stream. Either `fd` or `gzip` is in use. */
struct source {
    const char *path;
    int fd;
    gzFile gzip;
};

static enum status fail_errno(const char *what, const char *path)
{
    return fail(STATUS_IO, "%s %s: %s", what, path, strerror(errno));
}

static enum status fail_gzip(const struct source *source)
{
    int code;
    const char *reason = gzerror(source->gzip, &code);
    if (code == Z_ERRNO)
        return fail_errno("read", source->path);
    if (code == Z_MEM_ERROR)
        return fail(STATUS_NO_MEMORY, "out of memory: inflating %s", source->path);
    return fail(STATUS_FORMAT, "inflate %s: %s", source->path, reason);
}

/* Read up to `wanted` bytes. *got is 0 at the end of the file. */
static enum status source_read(const struct source *source, char *bytes, size_t wanted, size_t *got)
{
    if (wanted > LONGEST_READ)
        wanted = LONGEST_READ;
    ssize_t count;
    if (source->gzip != nullptr) {
        count = gzread(source->gzip, bytes, (unsigned)wanted);
        if (count < 0)
            return fail_gzip(source);
    } else {
        do
            count = read(source->fd, bytes, wanted);
        while (count < 0 && errno == EINTR);
        if (count < 0)
            return fail_errno("read", source->path);
    }
    *got = (size_t)count;
    return STATUS_OK;
}

static enum status fail_too_large(const char *path, size_t limit)
{
    return fail(STATUS_FORMAT, "read %s: the file is larger than the limit of %zu bytes", path, limit);
}

/* Read until the end. The expected size is only a hint, because pipes have no size and files can grow. */
static enum status source_read_all(const struct source *source, size_t hint, size_t limit, char **data, size_t *length)
{
    enum status status = STATUS_OK;
    char *bytes = nullptr;
    size_t capacity = 0, used = 0;
    const size_t most = limit < SIZE_MAX - 2 ? limit : SIZE_MAX - 2;
    size_t needed = hint <= most ? hint + 2 : most + 2; /* one extra byte to detect end of file, one for NUL */
    for (size_t got = 1; got != 0; used += got) {
        TRY_TO(failed, GROW(bytes, capacity, needed));
        TRY_TO(failed, source_read(source, bytes + used, capacity - 1 - used, &got));
        if (got > most - used) {
            status = fail_too_large(source->path, limit);
            goto failed;
        }
        needed = used + got + 2;
    }
    bytes[used] = '\0';
    *data = bytes;
    *length = used;
    return STATUS_OK;
failed:
    free(bytes);
    return status;
}

enum status file_log_input(const char *path)
{
    const char *log = getenv("CHORALE_INPUT_LOG");
    if (log == nullptr || log[0] == '\0')
        return STATUS_OK;
    const int fd = open(log, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC | O_NONBLOCK, 0666);
    if (fd < 0)
        return fail(STATUS_IO, "CHORALE_INPUT_LOG=%s: %s: name a file that can be written", log, strerror(errno));
    /* A single write keeps the entries of several writers apart. */
    const size_t bytes = strlen(path) + 1;
    const bool written = write(fd, path, bytes) == (ssize_t)bytes;
    const bool closed = close(fd) == 0;
    if (!written || !closed)
        return fail(STATUS_IO, "CHORALE_INPUT_LOG=%s: cannot append to it: free some space", log);
    return STATUS_OK;
}

/* Without O_NONBLOCK, opening a pipe that has no writer could block forever. */
static enum status open_to_read(const char *path, struct stat *about, int *fd)
{
    struct text expanded = {};
    path_expand(&expanded, path);
    const char *opened = expanded.failed ? path : text_string(&expanded);
    *fd = open(opened, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    const bool usable = *fd >= 0 && fstat(*fd, about) == 0 && fcntl(*fd, F_SETFL, 0) == 0;
    const enum status status = usable ? file_log_input(opened) : fail_errno("open", path);
    text_release(&expanded);
    if (status < 0 && *fd >= 0)
        (void)close(*fd);
    return status;
}

/* Remove a leading UTF-8 byte order mark. */
static void drop_byte_order_mark(char *data, size_t *length)
{
    static const char mark[] = {'\xef', '\xbb', '\xbf'};
    if (*length < sizeof mark || memcmp(data, mark, sizeof mark) != 0)
        return;
    *length -= sizeof mark;
    memmove(data, data + sizeof mark, *length + 1);
}

/* Convert UTF-16 with a byte order mark to UTF-8. Windows PowerShell redirects output in this encoding. Other data stay
 * as they are. On failure, *data is freed. */
static enum status convert_utf16(const char *path, char **data, size_t *length)
{
    if (*length < 2 || (memcmp(*data, "\xff\xfe", 2) != 0 && memcmp(*data, "\xfe\xff", 2) != 0))
        return STATUS_OK;
    char *in = *data, *utf8 = nullptr;
    size_t in_left = *length, out_left = *length / 2 * 3;
    enum status status = NEW(utf8, out_left + 1);
    char *out = utf8;
    iconv_t converter = iconv_open("UTF-8", "UTF-16");
    const bool is_open = (intptr_t)converter != -1;
    if (status >= 0 && (!is_open || iconv(converter, &in, &in_left, &out, &out_left) == (size_t)-1))
        status =
            fail(STATUS_FORMAT, "read %s: cannot convert it from UTF-16 (%s): save it as UTF-8", path, strerror(errno));
    if (is_open)
        (void)iconv_close(converter);
    free(*data);
    *length = status >= 0 ? (size_t)(out - utf8) : 0;
    *data = status >= 0 ? utf8 : nullptr;
    if (status < 0)
        free(utf8);
    return status;
}

enum status file_read(const char *path, size_t limit, char **data, size_t *length)
{
    *data = nullptr;
    *length = 0;
    struct stat about = {.st_size = 0};
    struct source source = {.path = path};
    TRY(open_to_read(path, &about, &source.fd));
    bool sized = S_ISREG(about.st_mode) && about.st_size > 0;
    const size_t hint = sized ? (size_t)about.st_size : FIRST_BLOCK;
    /* Files in /sys report one page as their size, whatever they hold. */
    enum status status = hint > limit && hint > FIRST_BLOCK ? fail_too_large(path, limit)
                                                            : source_read_all(&source, hint, limit, data, length);
    (void)close(source.fd);
    if (status >= 0 && *length == 0 && S_ISFIFO(about.st_mode)) {
        free(*data);
        *data = nullptr;
        status = fail(STATUS_IO, "read %s: the pipe has no writer", path);
    }
    TRY(status);
    drop_byte_order_mark(*data, length);
    return convert_utf16(path, data, length);
}

enum status file_read_for_spec(void *, const char *path, char **data, size_t *length)
{
    return file_read(path, (size_t)64 << 20, data, length);
}

enum status file_read_gzip(const char *path, size_t limit, unsigned char **data, size_t *length)
{
    *data = nullptr;
    *length = 0;
    struct stat about;
    int fd;
    TRY(open_to_read(path, &about, &fd));
    struct source source = {.path = path, .fd = -1, .gzip = gzdopen(fd, "rb")}; /* takes ownership of fd */
    if (source.gzip == nullptr) {
        (void)close(fd);
        return fail(STATUS_NO_MEMORY, "out of memory: inflating %s", path);
    }
    char *bytes = nullptr;
    enum status status = source_read_all(&source, FIRST_BLOCK, limit, &bytes, length);
    /* zlib reports a truncated stream only on close. */
    int closed = gzclose_r(source.gzip);
    if (status == STATUS_OK && closed != Z_OK) {
        free(bytes);
        bytes = nullptr;
        *length = 0;
        status = fail(STATUS_FORMAT, "inflate %s: the file is truncated", path);
    }
    *data = (unsigned char *)bytes;
    return status;
}

static enum status write_all(int fd, const char *path, const char *bytes, size_t length)
{
    while (length != 0) {
        ssize_t count = write(fd, bytes, length < SSIZE_MAX ? length : SSIZE_MAX);
        if (count < 0 && errno == EINTR)
            continue;
        if (count < 0)
            return fail_errno("write", path);
        bytes += count;
        length -= (size_t)count;
    }
    return STATUS_OK;
}

void file_folder_of(const char *path, char folder[PATH_MAX])
{
    const char *slash = strrchr(path, '/');
    const int length = slash == nullptr || slash == path ? 1 : (int)(slash - path);
    (void)snprintf(folder, PATH_MAX, "%.*s", length, slash != nullptr ? path : ".");
}

/* Sync the folder of `path`, so that a rename survives a crash. Ignore EINVAL, which means "not supported". */
static enum status folder_sync(const char *path)
{
    char folder[PATH_MAX];
    file_folder_of(path, folder);
    enum status status = STATUS_OK;
    int fd = open(folder, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd >= 0 && fsync(fd) != 0 && errno != EINVAL && errno != ENOTSUP)
        status = fail_errno("fsync", folder);
    if (fd >= 0)
        (void)close(fd);
    return status;
}

/* Create an unnamed file in the folder of `path`, so that a killed process leaves nothing behind. If the file system
 * has no O_TMPFILE, create `temporary` instead. */
static int create_temporary(const char *path, const char *temporary, bool *named)
{
    char folder[PATH_MAX];
    file_folder_of(path, folder);
    const int fd = access("/proc/self/fd", X_OK) == 0 ? open(folder, O_TMPFILE | O_RDWR | O_CLOEXEC, 0666) : -1;
    *named = fd < 0;
    return fd >= 0 ? fd : open(temporary, O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC | O_NOFOLLOW, 0666);
}

/* Link the unnamed file `fd` to `path` and set *linked. If `path` already exists, link the file to `temporary` instead;
 * the caller must then rename the file. */
static int link_unnamed(int fd, const char *path, const char *temporary, bool *linked)
{
    char here[32];
    (void)snprintf(here, sizeof here, "/proc/self/fd/%d", fd);
    *linked = linkat(AT_FDCWD, here, AT_FDCWD, path, AT_SYMLINK_FOLLOW) == 0;
    if (*linked || errno != EEXIST)
        return *linked ? 0 : -1;
    (void)unlink(temporary);
    return linkat(AT_FDCWD, here, AT_FDCWD, temporary, AT_SYMLINK_FOLLOW);
}

/* Move the finished temporary file to `path` and close `fd`. On failure, delete the temporary file. Some file systems
 * report a full disk only in fsync() or close(), so both are checked. */
static enum status finish_temporary(int fd, const char *path, const char *temporary, bool named)
{
    enum status status = STATUS_OK;
    bool linked = false;
    if (fsync(fd) != 0 && errno != EINVAL)
        status = fail_errno("fsync", path);
    if (status == STATUS_OK && !named && link_unnamed(fd, path, temporary, &linked) != 0)
        status = fail_errno("create", path);
    if (close(fd) != 0 && status == STATUS_OK)
        status = fail_errno("close", path);
    if (status == STATUS_OK && !linked && rename(temporary, path) != 0)
        status = fail_errno("rename to", path);
    if (status < 0)
        (void)unlink(linked ? path : temporary);
    return status < 0 ? status : folder_sync(path);
}

/* True for devices, pipes and unlinked files. These must be written directly, not replaced with rename(). */
static bool is_stream(const char *path)
{
    struct stat about;
    return stat(path, &about) == 0 && !S_ISDIR(about.st_mode) && (!S_ISREG(about.st_mode) || about.st_nlink == 0);
}

static enum status write_stream(const char *path, const void *data, size_t length)
{
    int fd = open(path, O_WRONLY | O_TRUNC | O_CLOEXEC | O_NOCTTY);
    if (fd < 0)
        return fail_errno("open", path);
    enum status status = write_all(fd, path, data, length);
    if (close(fd) != 0 && status == STATUS_OK)
        status = fail_errno("close", path);
    return status;
}

struct file_writer {
    char path[PATH_MAX], temporary[PATH_MAX + 32];
    int fd;
    bool named; /* the file exists under the name `temporary` */
};

static enum status writer_open(const char *path, const char *suffix, struct file_writer *writer)
{
    if (snprintf(writer->path, sizeof writer->path, "%s", path) >= (int)sizeof writer->path)
        return fail(STATUS_IO, "create %s: %s", path, strerror(ENAMETOOLONG));
    (void)snprintf(writer->temporary, sizeof writer->temporary, "%s%s", path, suffix);
    writer->fd = create_temporary(path, writer->temporary, &writer->named);
    return writer->fd >= 0 ? STATUS_OK : fail_errno("create", path);
}

static void writer_discard(const struct file_writer *writer)
{
    (void)close(writer->fd);
    if (writer->named)
        (void)unlink(writer->temporary);
}

enum status file_write_atomic(const char *path, const void *data, size_t length)
{
    char target[PATH_MAX], suffix[32];
    struct file_writer writer = {.fd = -1};
    if (is_stream(path))
        return write_stream(path, data, length);
    (void)snprintf(suffix, sizeof suffix, ".tmp.%ld", (long)getpid());
    /* If `path` is a symbolic link, replace the link's target and keep the link. Other paths must stay as they are. */
    const bool is_link = readlink(path, target, sizeof target) > 0;
    TRY(writer_open(is_link && realpath(path, target) != nullptr ? target : path, suffix, &writer));
    const enum status status = file_append(&writer, data, length);
    if (status == STATUS_OK)
        return finish_temporary(writer.fd, writer.path, writer.temporary, writer.named);
    writer_discard(&writer);
    return status;
}

enum status file_begin(const char *path, struct file_writer **writer)
{
    TRY(NEW(*writer, 1));
    const enum status status = writer_open(path, ".tmp", *writer);
    if (status < 0) {
        free(*writer);
        *writer = nullptr;
    }
    return status;
}

enum status file_append(struct file_writer *writer, const void *data, size_t length)
{
    return write_all(writer->fd, writer->path, data, length);
}

enum status file_write_at(struct file_writer *writer, uint64_t offset, const void *data, size_t length)
{
    if (lseek(writer->fd, (off_t)offset, SEEK_SET) < 0)
        return fail_errno("seek in", writer->path);
    TRY(write_all(writer->fd, writer->path, data, length));
    return lseek(writer->fd, 0, SEEK_END) >= 0 ? STATUS_OK : fail_errno("seek in", writer->path);
}

void file_abandon(struct file_writer *writer)
{
    if (writer != nullptr)
        writer_discard(writer);
    free(writer);
}

int file_descriptor(const struct file_writer *writer)
{
    return writer->fd;
}

enum status file_commit(struct file_writer *writer)
{
    const enum status status = finish_temporary(writer->fd, writer->path, writer->temporary, writer->named);
    free(writer);
    return status;
}

bool file_is_folder(const char *path)
{
    struct stat about;
    return stat(path, &about) == 0 && S_ISDIR(about.st_mode);
}

enum status file_writable(const char *path)
{
    if (file_is_folder(path))
        return fail(STATUS_IO, "write %s: %s", path, strerror(EISDIR));
    if (is_stream(path))
        return access(path, W_OK) == 0 ? STATUS_OK : fail_errno("write", path);
    char target[PATH_MAX], folder[PATH_MAX];
    file_folder_of(realpath(path, target) != nullptr ? target : path, folder);
    return access(folder, W_OK | X_OK) == 0 ? STATUS_OK : fail_errno("create", path);
}

bool file_exists(const char *path)
{
    struct stat about;
    return stat(path, &about) == 0;
}

bool file_is_plain(const char *path)
{
    struct stat about;
    return stat(path, &about) == 0 && S_ISREG(about.st_mode);
}

bool file_is_same(const char *a, const char *b)
{
    struct stat one, other;
    return stat(a, &one) == 0 && stat(b, &other) == 0 && one.st_dev == other.st_dev && one.st_ino == other.st_ino;
}

static bool streams_are_equal(FILE *a, FILE *b)
{
    char one[BUFSIZ], other[BUFSIZ];
    size_t length;
    do {
        length = fread(one, 1, sizeof one, a);
        if (fread(other, 1, sizeof other, b) != length || memcmp(one, other, length) != 0)
            return false;
    } while (length == sizeof one);
    return ferror(a) == 0 && ferror(b) == 0;
}

bool file_has_same_bytes(const char *a, const char *b)
{
    if (!file_is_plain(a) || !file_is_plain(b))
        return false;
    FILE *one = fopen(a, "re"), *other = fopen(b, "re");
    const bool is_equal = one != nullptr && other != nullptr && streams_are_equal(one, other);
    if (one != nullptr)
        (void)fclose(one);
    if (other != nullptr)
        (void)fclose(other);
    return is_equal;
}

/* Create a folder. If it already exists, succeed regardless of the error from mkdir(). */
static enum status folder_make(const char *path)
{
    if (mkdir(path, 0777) == 0)
        return STATUS_OK;
    int reason = errno;
    if (file_is_folder(path))
        return STATUS_OK;
    if (reason == EEXIST)
        return fail(STATUS_IO, "create folder %s: a file of that name is in the way", path);
    return fail(STATUS_IO, "create folder %s: %s", path, strerror(reason));
}

enum status folder_create(const char *path)
{
    char *prefix = nullptr;
    TRY(memory_string(&prefix, path));
    enum status status = STATUS_OK;
    for (char *slash = strchr(prefix, '/'); slash != nullptr && status == STATUS_OK; slash = strchr(slash + 1, '/')) {
        if (slash == prefix)
            continue;
        *slash = '\0';
        status = folder_make(prefix);
        *slash = '/';
    }
    if (status == STATUS_OK)
        status = folder_make(prefix);
    free(prefix);
    return status;
}

enum status folder_of_cache(const char *name, struct text *folder)
{
    /* NOLINTNEXTLINE(concurrency-mt-unsafe): no concurrent setenv() */
    const char *cache = getenv("XDG_CACHE_HOME"), *home = getenv("HOME");
    if (cache != nullptr && cache[0] == '/')
        text_add(folder, cache);
    else if (home != nullptr && home[0] != '\0')
        text_addf(folder, "%s/.cache", home);
    else
        return fail(STATUS_USAGE, "neither XDG_CACHE_HOME nor HOME is set");
    text_addf(folder, "/chorale/%s", name);
    return text_check(folder);
}
