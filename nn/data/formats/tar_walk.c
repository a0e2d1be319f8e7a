/* tar_walk.c - parses tar headers. */
#include "nn/data/formats/tar_walk.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/file.h"
#include "base/memory.h"
#include "nn/data/reader.h"

enum { BLOCK = TAR_HEADER };
constexpr uint64_t LARGEST_EXTENSION = (uint64_t)1 << 20; /* size limit of a tar extended header, in bytes */

struct walk {
    const struct tar_source *source;
    uint64_t at, until; /* offset of the next header; end of the archive */
    uint8_t header[BLOCK];
    char name[TAR_LONGEST_NAME]; /* the current entry */
    char long_name[TAR_LONGEST_NAME];
    uint64_t long_size; /* the next entry's size from a pax extended header, or UINT64_MAX if there is none */
    tar_visit_fn *visit;
    void *context;
};

enum status tar_source_open(const char *path, struct tar_source *source)
{
    struct stat about;
    *source = (struct tar_source){.path = path, .fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK)};
    if (source->fd < 0 || fstat(source->fd, &about) != 0)
        return fail(STATUS_IO, "data %s: %s", path, strerror(errno));
    if (!S_ISREG(about.st_mode))
        return fail(STATUS_FORMAT, "data %s: not a regular file", path);
    source->size = (uint64_t)about.st_size;
    return file_log_input(path);
}

void tar_source_close(const struct tar_source *source)
{
    if (source->fd >= 0)
        (void)close(source->fd);
}

/* The caller has checked that the range lies within the source. */
static enum status read_at(const struct tar_source *source, uint64_t offset, void *to, size_t length)
{
    if (source->bytes == nullptr)
        return file_pread(source->fd, source->path, offset, to, length);
    memcpy(to, source->bytes + offset, length);
    return STATUS_OK;
}

static enum status bad_tar(const struct walk *walk, const char *what)
{
    return fail(STATUS_FORMAT, "data %s: byte %llu: %s; is this a complete tar file?", walk->source->path,
                (unsigned long long)walk->at, what);
}

/* Parse an octal field, or a base-256 field if the top bit is set. Returns false if it is invalid. */
static bool parse_field(const uint8_t *field, size_t width, uint64_t *value)
{
    *value = 0;
    if ((field[0] & 0x80) != 0) {
        for (size_t i = 0; i < width; i++) {
            uint8_t digit = i == 0 ? field[0] & 0x7f : field[i];
            if (*value >> 55 != 0)
                return false;
            *value = *value << 8 | digit;
        }
        return true;
    }
    size_t i = 0;
    while (i < width && field[i] == ' ')
        i++;
    for (; i < width && field[i] >= '0' && field[i] <= '7'; i++) {
        if (*value >> 60 != 0)
            return false;
        *value = *value << 3 | (uint64_t)(field[i] - '0');
    }
    return i == width || field[i] == '\0' || field[i] == ' ';
}

static bool checksum_matches(const uint8_t *header)
{
    uint64_t stored = 0, sum = 0;
    for (size_t i = 0; i < BLOCK; i++)
        sum += i >= 148 && i < 156 ? ' ' : header[i];
    return parse_field(header + 148, 8, &stored) && stored == sum;
}

/* Join the tar header's `prefix` and `name` fields into a path. These fields are not always NUL-terminated. */
static void short_name(struct walk *walk)
{
    const char *name = (const char *)walk->header, *prefix = name + 345;
    size_t length = strnlen(name, 100), before = 0;
    if (memcmp(walk->header + 257, "ustar\0", 6) == 0)
        before = strnlen(prefix, 155);
    memcpy(walk->name, prefix, before);
    if (before > 0)
        walk->name[before++] = '/';
    memcpy(walk->name + before, name, length);
    walk->name[before + length] = '\0';
}

/* Parse records of the form "LENGTH KEY=VALUE". Only path and size are used. */
static enum status read_pax(struct walk *walk, const char *text, size_t length)
{
    for (size_t at = 0; at < length;) {
        char *end = nullptr;
        unsigned long long record = strtoull(text + at, &end, 10);
        if (end == text + at || *end != ' ' || record > length - at || record < (size_t)(end - (text + at)) + 3)
            return bad_tar(walk, "malformed pax header");
        const char *key = end + 1, *stop = text + at + record - 1, *sign = memchr(key, '=', (size_t)(stop - key));
        if (sign == nullptr || *stop != '\n')
            return bad_tar(walk, "malformed pax header");
        size_t value = (size_t)(stop - sign) - 1;
        if (sign - key == 4 && memcmp(key, "path", 4) == 0) {
            if (value >= TAR_LONGEST_NAME)
                return bad_tar(walk, "a name is longer than 4095 bytes");
            memcpy(walk->long_name, sign + 1, value);
            walk->long_name[value] = '\0';
        } else if (sign - key == 4 && memcmp(key, "size", 4) == 0) {
            walk->long_size = strtoull(sign + 1, nullptr, 10);
        }
        at += (size_t)record;
    }
    return STATUS_OK;
}

/* Entries of type L (GNU long name) and x (pax) describe the next entry. */
static enum status read_extension(struct walk *walk, char type, uint64_t length)
{
    char *text = nullptr;
    enum status status = STATUS_OK;
    if (length > LARGEST_EXTENSION)
        return bad_tar(walk, "an extended header is larger than 1 MiB");
    TRY(NEW(text, (size_t)length + 1));
    TRY_TO(done, read_at(walk->source, walk->at + BLOCK, text, (size_t)length));
    if (type == 'x')
        status = read_pax(walk, text, (size_t)length);
    else if (strlen(text) >= TAR_LONGEST_NAME)
        status = bad_tar(walk, "a name is longer than 4095 bytes");
    else
        memcpy(walk->long_name, text, strlen(text) + 1);
done:
    free(text);
    return status;
}

/* Skip the map blocks after the header of a GNU sparse file. The header's size field does not count these blocks. */
static enum status skip_sparse_map(struct walk *walk)
{
    uint8_t block[BLOCK];
    bool more = walk->header[482] != 0;
    while (more) {
        if (walk->until - walk->at < 2 * BLOCK)
            return bad_tar(walk, "the file ends in the middle of a header");
        TRY(read_at(walk->source, walk->at + BLOCK, block, BLOCK));
        more = block[504] != 0;
        walk->at += BLOCK;
    }
    return STATUS_OK;
}

static enum status read_entry(struct walk *walk)
{
    enum status status = STATUS_OK;
    uint64_t length = 0;
    const char type = (char)walk->header[156];
    if (!checksum_matches(walk->header))
        return bad_tar(walk, "invalid tar header (wrong checksum)");
    if (!parse_field(walk->header + 124, 12, &length))
        return bad_tar(walk, "the size of an entry is not a number");
    const bool extension = type == 'L' || type == 'x', file = !extension && type != 'g' && type != 'K';
    if (file && walk->long_size != UINT64_MAX)
        length = walk->long_size;
    if (type == 'S')
        TRY(skip_sparse_map(walk));
    if (length > walk->until - walk->at - BLOCK)
        return bad_tar(walk, "an entry extends past the end of the file");
    if (extension) {
        TRY(read_extension(walk, type, length));
    } else if (file) { /* Global pax headers (type g) and GNU long link names (type K) are skipped. */
        if (walk->long_name[0] != '\0')
            memcpy(walk->name, walk->long_name, sizeof walk->name);
        else
            short_name(walk);
        if (type != '5')
            status = walk->visit(walk->context, &(struct tar_entry){.name = walk->name,
                                                                    .plain = type == '0' || type == '\0' || type == '7',
                                                                    .offset = walk->at + BLOCK,
                                                                    .length = length});
        walk->long_name[0] = '\0';
        walk->long_size = UINT64_MAX;
    }
    walk->at += BLOCK + (length + BLOCK - 1) / BLOCK * BLOCK;
    return status;
}

/* Read all entries. Continue past the zero blocks that end an archive, because another archive can follow. A file
 * without final zero blocks is also accepted. */
static enum status read_entries(struct walk *walk)
{
    static const uint8_t zeros[BLOCK];
    enum status status = STATUS_OK;
    bool ended = false;
    while (status == STATUS_OK && walk->at < walk->until) {
        if (walk->until - walk->at < BLOCK && ended)
            break;
        if (walk->until - walk->at < BLOCK)
            return bad_tar(walk, "the file ends in the middle of a header");
        TRY(read_at(walk->source, walk->at, walk->header, BLOCK));
        ended = memcmp(walk->header, zeros, BLOCK) == 0;
        if (ended) {
            status = walk->visit(walk->context, &(struct tar_entry){.offset = walk->at});
            walk->at += BLOCK;
        } else {
            status = read_entry(walk);
        }
    }
    return status;
}

enum status tar_walk(const struct tar_source *source, uint64_t from, uint64_t until, tar_visit_fn *visit, void *context)
{
    struct walk walk = {
        .source = source, .at = from, .until = until, .long_size = UINT64_MAX, .visit = visit, .context = context};
    return read_entries(&walk);
}
