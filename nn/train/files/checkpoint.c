/* checkpoint.c - see checkpoint.h for the file format. */
#include "nn/train/files/checkpoint.h"

#include <assert.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>
#include <zlib.h>

#include "base/file.h"
#include "base/memory.h"

#define MAGIC "chorale checkpoint "
#define FIRST_LINE MAGIC "%d, header %010zu bytes, crc32 %08x\n"
enum { LINE_BYTES = 62, HEADER_MOST = 1 << 26, SECTIONS_MOST = 64, NAME_BYTES = 32, PIECE = 1 << 20 };
constexpr int VERSION_IN_HEADER = 4; /* the first version whose header repeats its number */

static const char *byte_order(void)
{
    const uint16_t one = 1;
    return *(const unsigned char *)&one == 1 ? "little-endian" : "big-endian";
}

static uint32_t checksum(uint32_t crc, const void *data, size_t bytes)
{
    return (uint32_t)crc32_z(crc, data, bytes);
}

/* ---- writing ---- */

struct checkpoint_writer {
    struct file_writer *file;
    json_t *header;
    json_t *sections; /* owned by the header */
    size_t count, next;
    size_t header_bytes;
    uint64_t total;
};

static enum status no_header(void)
{
    return fail(STATUS_NO_MEMORY, "out of memory for the header of a checkpoint");
}

/* Format the file's first line and JSON header. The caller frees *out. Checksums have a fixed width, so the text keeps
 * its length when they are filled in later. */
static enum status header_text(const json_t *header, char **out, size_t *length, uint32_t *crc)
{
    char *body = json_dumps(header, JSON_INDENT(1) | JSON_REAL_PRECISION(17));
    if (body == nullptr)
        return no_header();
    const size_t bytes = strlen(body);
    enum status status = bytes <= HEADER_MOST
                             ? NEW(*out, LINE_BYTES + bytes + 1)
                             : fail(STATUS_REFUSED, "the checkpoint header is too large (%zu bytes)", bytes);
    if (*out != nullptr) {
        *crc = checksum(0, body, bytes);
        *length = LINE_BYTES + bytes;
        char line[2 * LINE_BYTES];
        (void)snprintf(line, sizeof line, FIRST_LINE, CHECKPOINT_VERSION, bytes, (unsigned)*crc);
        memcpy(*out, line, LINE_BYTES);
        memcpy(*out + LINE_BYTES, body, bytes);
    }
    free(body);
    return status;
}

static enum status describe_sections(struct checkpoint_writer *writer, const struct checkpoint_section *sections)
{
    writer->sections = json_array();
    if (json_object_set_new(writer->header, "version", json_integer(CHECKPOINT_VERSION)) != 0 ||
        json_object_set_new(writer->header, "byte_order", json_string(byte_order())) != 0 ||
        json_object_set_new(writer->header, "sections", writer->sections) != 0)
        return no_header();
    for (size_t s = 0; s < writer->count; s++) {
        json_t *section = json_pack("{ss sI ss}", "name", sections[s].name, "bytes", (json_int_t)sections[s].bytes,
                                    "crc32", "00000000");
        if (json_array_append_new(writer->sections, section) != 0)
            return no_header();
        writer->total += sections[s].bytes;
    }
    return STATUS_OK;
}

enum status checkpoint_create(const char *path, json_t *header, const struct checkpoint_section *sections, size_t count,
                              struct checkpoint_writer **out)
{
    struct checkpoint_writer *writer = nullptr;
    char *text = nullptr;
    uint32_t crc = 0;
    *out = nullptr;
    enum status status = header != nullptr ? NEW(writer, 1) : no_header();
    if (writer == nullptr) {
        json_decref(header);
        return status;
    }
    writer->header = header;
    writer->count = count;
    TRY_TO(done, describe_sections(writer, sections));
    TRY_TO(done, header_text(header, &text, &writer->header_bytes, &crc));
    writer->total += writer->header_bytes;
    TRY_TO(done, file_begin(path, &writer->file));
    TRY_TO(done, file_append(writer->file, text, writer->header_bytes)); /* placeholder until checksums are known */
done:
    free(text);
    if (status < 0)
        checkpoint_abandon(writer);
    else
        *out = writer;
    return status;
}

enum status checkpoint_put(struct checkpoint_writer *writer, const void *data)
{
    char crc[9];
    if (writer->next == writer->count)
        return fail(STATUS_INTERNAL, "checkpoint_put: all %zu declared sections are already written", writer->count);
    json_t *section = json_array_get(writer->sections, writer->next++);
    const size_t bytes = (size_t)json_integer_value(json_object_get(section, "bytes"));
    (void)snprintf(crc, sizeof crc, "%08x", (unsigned)checksum(0, data, bytes));
    if (json_object_set_new(section, "crc32", json_string(crc)) != 0)
        return no_header();
    return file_append(writer->file, data, bytes);
}

enum status checkpoint_commit(struct checkpoint_writer *writer, struct checkpoint_identity *identity)
{
    char *text = nullptr;
    size_t length = 0;
    struct checkpoint_identity made = {.bytes = writer->total};
    enum status status = STATUS_OK;
    TRY_TO(done, header_text(writer->header, &text, &length, &made.crc32));
    if (writer->next != writer->count || length != writer->header_bytes) {
        status = fail(STATUS_INTERNAL,
                      "incomplete checkpoint: wrote %zu of %zu sections, header has %zu bytes instead of %zu",
                      writer->next, writer->count, length, writer->header_bytes);
        goto done;
    }
    TRY_TO(done, file_write_at(writer->file, 0, text, length));
    struct file_writer *file = writer->file;
    writer->file = nullptr;
    TRY_TO(done, file_commit(file));
    if (identity != nullptr)
        *identity = made;
done:
    free(text);
    checkpoint_abandon(writer);
    return status;
}

void checkpoint_abandon(struct checkpoint_writer *writer)
{
    if (writer == nullptr)
        return;
    file_abandon(writer->file);
    json_decref(writer->header);
    free(writer);
}

/* ---- reading ---- */

struct stored_section {
    const char *name; /* owned by the header */
    uint64_t offset;
    size_t bytes;
    uint32_t crc32;
    void *replaced; /* owned; NULL unless an upgrade has replaced the stored bytes */
};

struct checkpoint {
    char *path;
    int fd, version;
    json_t *header;
    struct checkpoint_identity identity;
    struct stored_section section[SECTIONS_MOST];
    size_t sections;
};

static enum status bad(const struct checkpoint *checkpoint, const char *what)
{
    return fail(STATUS_FORMAT, "checkpoint %s: %s", checkpoint->path, what);
}

static enum status read_at(const struct checkpoint *checkpoint, uint64_t offset, void *to, size_t bytes)
{
    for (size_t done = 0; done < bytes;) {
        const size_t left = bytes - done;
        const ssize_t got =
            pread(checkpoint->fd, (char *)to + done, left < (1U << 30) ? left : (1U << 30), (off_t)(offset + done));
        if (got < 0 && errno == EINTR)
            continue;
        if (got < 0)
            return fail(STATUS_IO, "read %s: %s", checkpoint->path, strerror(errno));
        if (got == 0)
            return bad(checkpoint, "the file is truncated");
        done += (size_t)got;
    }
    return STATUS_OK;
}

static bool parse_crc(const char *text, uint32_t *crc)
{
    if (text == nullptr || strlen(text) != 8 || strspn(text, "0123456789abcdef") != 8)
        return false;
    *crc = (uint32_t)strtoul(text, nullptr, 16);
    return true;
}

/* Return the version in a file's first line, or 0. */
static int version_in(const char *line)
{
    if (strncmp(line, MAGIC, strlen(MAGIC)) != 0)
        return 0;
    const long version = strtol(line + strlen(MAGIC), nullptr, 10);
    return version > 0 && version <= INT_MAX ? (int)version : 0;
}

static enum status refuse_newer(enum status status, const char *path, int version)
{
    return fail(status,
                "checkpoint %s: written by a newer chorale (version %d, this one reads %d to %d): update chorale", path,
                version, CHECKPOINT_OLDEST, CHECKPOINT_VERSION);
}

/* Parse the first line. It has no checksum, so detect damage by rebuilding the line from the parsed numbers. */
static enum status read_first_line(struct checkpoint *checkpoint, size_t *bytes, uint32_t *crc)
{
    char line[LINE_BYTES + 1] = {}, again[LINE_BYTES + 64];
    unsigned long length = 0;
    unsigned sum = 0;
    const enum status status = read_at(checkpoint, 0, line, LINE_BYTES);
    if (status == STATUS_IO)
        return status;
    if (strncmp(line, MAGIC, strlen(MAGIC)) != 0)
        return bad(checkpoint, "not a checkpoint: the file does not start with \"" MAGIC "\"");
    const int version = version_in(line);
    if (version > CHECKPOINT_VERSION)
        return refuse_newer(STATUS_FORMAT, checkpoint->path, version);
    if (version > 0 && version < CHECKPOINT_OLDEST)
        return fail(STATUS_FORMAT,
                    "checkpoint %s: written by an unreleased chorale (version %d, this one reads %d to %d): resume "
                    "with that program, or start a new run",
                    checkpoint->path, version, CHECKPOINT_OLDEST, CHECKPOINT_VERSION);
    TRY(status);
    const char *numbers = strstr(line, "header "), *crc_word = strstr(line, "crc32 ");
    if (numbers != nullptr && crc_word != nullptr) {
        length = strtoul(numbers + strlen("header "), nullptr, 10);
        sum = (unsigned)strtoul(crc_word + strlen("crc32 "), nullptr, 16);
    }
    (void)snprintf(again, sizeof again, FIRST_LINE, version, (size_t)length, sum);
    if (version == 0 || strcmp(line, again) != 0 || length > HEADER_MOST)
        return bad(checkpoint, "its first line was changed");
    checkpoint->version = version;
    *bytes = length;
    *crc = sum;
    return STATUS_OK;
}

static enum status read_section(struct checkpoint *checkpoint, const json_t *from, uint64_t *end)
{
    const json_t *bytes = json_object_get(from, "bytes");
    struct stored_section *section = &checkpoint->section[checkpoint->sections];
    const json_int_t length = json_integer_value(bytes);
    section->name = json_string_value(json_object_get(from, "name"));
    if (section->name == nullptr || strlen(section->name) >= NAME_BYTES || !json_is_integer(bytes) || length < 0 ||
        length > INT64_MAX / 4 || !parse_crc(json_string_value(json_object_get(from, "crc32")), &section->crc32))
        return bad(checkpoint, "its header has a section without name, length or checksum");
    section->offset = *end;
    section->bytes = (size_t)length;
    *end += (uint64_t)length;
    if (*end > INT64_MAX / 2)
        return bad(checkpoint, "its sections are impossibly long");
    checkpoint->sections++;
    return STATUS_OK;
}

static enum status parse_header(struct checkpoint *checkpoint, const char *text, size_t bytes, uint64_t *end)
{
    json_error_t error;
    checkpoint->header = json_loadb(text, bytes, JSON_REJECT_DUPLICATES, &error);
    if (!json_is_object(checkpoint->header))
        return bad(checkpoint, "its header is not a JSON object");
    /* The first line has no checksum. A flipped bit there must not select another version's layout. */
    if (json_integer_value(json_object_get(checkpoint->header, "version")) !=
        (checkpoint->version >= VERSION_IN_HEADER ? checkpoint->version : 0))
        return bad(checkpoint, "its first line and its header have different versions: it was damaged");
    const char *order = json_string_value(json_object_get(checkpoint->header, "byte_order"));
    if (order == nullptr || strcmp(order, byte_order()) != 0)
        return fail(STATUS_FORMAT, "checkpoint %s: its data is %s, but this machine is %s", checkpoint->path,
                    order != nullptr ? order : "of unknown byte order", byte_order());
    const json_t *sections = json_object_get(checkpoint->header, "sections");
    if (!json_is_array(sections) || json_array_size(sections) > SECTIONS_MOST)
        return bad(checkpoint, "its header has no list of sections");
    for (size_t s = 0; s < json_array_size(sections); s++)
        TRY(read_section(checkpoint, json_array_get(sections, s), end));
    return STATUS_OK;
}

/* Check that the file has at least `wanted` bytes. If `all` is set, the length must match exactly. */
static enum status check_length(const struct checkpoint *checkpoint, uint64_t wanted, bool all)
{
    struct stat about;
    if (fstat(checkpoint->fd, &about) != 0)
        return fail(STATUS_IO, "read %s: %s", checkpoint->path, strerror(errno));
    if ((uint64_t)about.st_size == wanted || (!all && (uint64_t)about.st_size > wanted))
        return STATUS_OK;
    return fail(STATUS_FORMAT, "checkpoint %s: it has %llu bytes instead of %s%llu: it was %s", checkpoint->path,
                (unsigned long long)about.st_size, all ? "" : "at least ", (unsigned long long)wanted,
                (uint64_t)about.st_size < wanted ? "truncated" : "extended");
}

static enum status read_header(struct checkpoint *checkpoint)
{
    size_t bytes = 0;
    uint32_t crc = 0;
    char *text;
    enum status status = STATUS_OK;
    TRY(read_first_line(checkpoint, &bytes, &crc));
    uint64_t end = LINE_BYTES + bytes;
    TRY(check_length(checkpoint, end, false));
    TRY(NEW(text, bytes + 1));
    TRY_TO(done, read_at(checkpoint, LINE_BYTES, text, bytes));
    if (checksum(0, text, bytes) != crc) {
        status = bad(checkpoint, "the checksum of its header differs: it was damaged");
        goto done;
    }
    TRY_TO(done, parse_header(checkpoint, text, bytes, &end));
    TRY_TO(done, check_length(checkpoint, end, true));
    checkpoint->identity = (struct checkpoint_identity){.bytes = end, .crc32 = crc};
done:
    free(text);
    return status;
}

enum status checkpoint_open(const char *path, struct checkpoint **out)
{
    *out = nullptr;
    struct checkpoint *checkpoint;
    TRY(NEW(checkpoint, 1));
    checkpoint->fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK); /* do not block on a pipe */
    enum status status = checkpoint->fd >= 0 ? memory_string(&checkpoint->path, path)
                                             : fail(STATUS_IO, "open checkpoint %s: %s", path, strerror(errno));
    if (status >= 0)
        status = file_log_input(path);
    if (status >= 0)
        status = read_header(checkpoint);
    if (status < 0)
        checkpoint_close(checkpoint);
    else
        *out = checkpoint;
    return status;
}

void checkpoint_close(struct checkpoint *checkpoint)
{
    if (checkpoint == nullptr)
        return;
    if (checkpoint->fd >= 0)
        (void)close(checkpoint->fd);
    for (size_t s = 0; s < checkpoint->sections; s++)
        free(checkpoint->section[s].replaced);
    json_decref(checkpoint->header);
    free(checkpoint->path);
    free(checkpoint);
}

const json_t *checkpoint_header(const struct checkpoint *checkpoint)
{
    return checkpoint->header;
}

int checkpoint_version(const struct checkpoint *checkpoint)
{
    return checkpoint->version;
}

const char *checkpoint_name(const struct checkpoint *checkpoint)
{
    return checkpoint->path;
}

struct checkpoint_identity checkpoint_identity(const struct checkpoint *checkpoint)
{
    return checkpoint->identity;
}

static enum status damaged(const struct checkpoint *checkpoint, const struct stored_section *section)
{
    return fail(STATUS_FORMAT, "checkpoint %s: the checksum of its section %s differs: it was damaged",
                checkpoint->path, section->name);
}

enum status checkpoint_verify(struct checkpoint *checkpoint)
{
    char *piece;
    enum status status = NEW(piece, PIECE);
    for (size_t s = 0; status >= 0 && s < checkpoint->sections; s++) {
        const struct stored_section *section = &checkpoint->section[s];
        uint32_t crc = 0;
        if (section->replaced != nullptr)
            continue;
        for (size_t done = 0; status >= 0 && done < section->bytes; done += PIECE) {
            const size_t left = section->bytes - done, bytes = left < PIECE ? left : PIECE;
            status = read_at(checkpoint, section->offset + done, piece, bytes);
            crc = checksum(crc, piece, bytes);
        }
        if (status >= 0 && crc != section->crc32)
            status = damaged(checkpoint, section);
    }
    free(piece);
    return status;
}

static const struct stored_section *section_find(const struct checkpoint *checkpoint, const char *name)
{
    for (size_t s = 0; s < checkpoint->sections; s++)
        if (strcmp(checkpoint->section[s].name, name) == 0)
            return &checkpoint->section[s];
    return nullptr;
}

bool checkpoint_has(const struct checkpoint *checkpoint, const char *name, size_t *bytes)
{
    const struct stored_section *section = section_find(checkpoint, name);
    *bytes = section != nullptr ? section->bytes : 0;
    return section != nullptr;
}

enum status checkpoint_read(struct checkpoint *checkpoint, const char *name, void *to, size_t bytes)
{
    const struct stored_section *section = section_find(checkpoint, name);
    if (section == nullptr)
        return fail(STATUS_FORMAT, "checkpoint %s: it has no section %s", checkpoint->path, name);
    if (section->bytes != bytes)
        return fail(STATUS_FORMAT, "checkpoint %s: its section %s has %zu bytes, expected %zu", checkpoint->path, name,
                    section->bytes, bytes);
    if (section->replaced != nullptr) {
        memcpy(to, section->replaced, bytes);
        return STATUS_OK;
    }
    TRY(read_at(checkpoint, section->offset, to, bytes));
    return checksum(0, to, bytes) == section->crc32 ? STATUS_OK : damaged(checkpoint, section);
}

/* ---- editing ---- */

json_t *checkpoint_edit_header(struct checkpoint *checkpoint)
{
    return checkpoint->header;
}

void checkpoint_rename(struct checkpoint *checkpoint, const char *from, const char *to)
{
    const struct stored_section *found = section_find(checkpoint, from);
    if (found != nullptr)
        checkpoint->section[found - checkpoint->section].name = to;
}

void checkpoint_replace(struct checkpoint *checkpoint, const char *name, void *data, size_t bytes)
{
    const struct stored_section *found = section_find(checkpoint, name);
    assert(found != nullptr);
    struct stored_section *section = &checkpoint->section[found - checkpoint->section];
    free(section->replaced);
    section->replaced = data;
    section->bytes = bytes;
}

/* ---- names ---- */

#define STEM "checkpoint-"

void checkpoint_path(const char *folder, uint64_t step, int rank, struct text *path)
{
    text_addf(path, "%s/" STEM "%09llu", folder, (unsigned long long)step);
    if (rank >= 0)
        text_addf(path, ".worker-%d", rank);
}

enum status checkpoint_folder(const char *path, struct text *folder)
{
    const char *slash = strrchr(path, '/');
    if (file_is_folder(path))
        text_add(folder, path);
    else if (slash == nullptr)
        text_add(folder, ".");
    else
        text_add_bytes(folder, path, slash == path ? 1 : (size_t)(slash - path));
    return text_check(folder);
}

/* Split a name such as "checkpoint-000000040.tmp" into the step and the suffix. */
static bool parse_name(const char *name, uint64_t *step, const char **rest)
{
    if (strncmp(name, STEM, strlen(STEM)) != 0)
        return false;
    const char *digits = name + strlen(STEM);
    const size_t count = strspn(digits, "0123456789");
    if (count < 9 || count > 18)
        return false;
    *step = strtoull(digits, nullptr, 10);
    *rest = digits + count;
    return true;
}

bool checkpoint_parse(const char *path, uint64_t *step)
{
    const char *slash = strrchr(path, '/'), *rest = nullptr;
    return parse_name(slash != nullptr ? slash + 1 : path, step, &rest) && *rest == '\0';
}

static int latest_first(const void *a, const void *b)
{
    const uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;
    return (x < y) - (x > y);
}

enum status checkpoint_list(const char *folder, uint64_t **steps, size_t *count)
{
    uint64_t *list = nullptr;
    size_t capacity = 0;
    enum status status = STATUS_OK;
    *steps = nullptr;
    *count = 0;
    DIR *entries = opendir(folder);
    if (entries == nullptr)
        return errno == ENOENT ? STATUS_OK : fail(STATUS_IO, "read folder %s: %s", folder, strerror(errno));
    for (struct dirent *entry; status >= 0 && (entry = readdir(entries)) != nullptr;) {
        uint64_t step = 0;
        if (!checkpoint_parse(entry->d_name, &step))
            continue;
        status = GROW(list, capacity, *count + 1);
        if (status >= 0)
            list[(*count)++] = step;
    }
    (void)closedir(entries);
    if (status < 0) {
        free(list);
        *count = 0;
        return status;
    }
    if (*count > 0)
        qsort(list, *count, sizeof(uint64_t), latest_first);
    *steps = list;
    return STATUS_OK;
}

enum status checkpoint_check_folder(const char *folder)
{
    enum status status = STATUS_OK;
    DIR *entries = opendir(folder);
    if (entries == nullptr)
        return STATUS_OK;
    for (struct dirent *entry; status >= 0 && (entry = readdir(entries)) != nullptr;) {
        uint64_t step = 0;
        const char *rest = nullptr;
        struct stat about;
        if (parse_name(entry->d_name, &step, &rest) && fstatat(dirfd(entries), entry->d_name, &about, 0) == 0 &&
            S_ISDIR(about.st_mode))
            status =
                fail(STATUS_REFUSED, "%s/%s: a folder has a checkpoint's name; remove it, or use another --out=FOLDER",
                     folder, entry->d_name);
    }
    (void)closedir(entries);
    return status;
}

/* Read the start of a regular file as a string. `path` is relative to the open folder `at`. */
static void read_start(int at, const char *path, char start[LINE_BYTES + 1])
{
    struct stat about;
    const int fd = openat(at, path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    const ssize_t got = fd >= 0 && fstat(fd, &about) == 0 && S_ISREG(about.st_mode) ? read(fd, start, LINE_BYTES) : 0;
    start[got > 0 ? got : 0] = '\0';
    if (fd >= 0)
        (void)close(fd);
}

enum status checkpoint_check_versions(const char *folder)
{
    enum status status = STATUS_OK;
    DIR *entries = opendir(folder);
    if (entries == nullptr)
        return STATUS_OK;
    for (struct dirent *entry; status >= 0 && (entry = readdir(entries)) != nullptr;) {
        char start[LINE_BYTES + 1], path[2 * PATH_MAX];
        if (strncmp(entry->d_name, STEM, strlen(STEM)) != 0 && strcmp(entry->d_name, FINAL_MODEL) != 0)
            continue;
        read_start(dirfd(entries), entry->d_name, start);
        (void)snprintf(path, sizeof path, "%s/%s", folder, entry->d_name);
        if (version_in(start) > CHECKPOINT_VERSION)
            status = refuse_newer(STATUS_REFUSED, path, version_in(start));
    }
    (void)closedir(entries);
    return status;
}

/* Remove temporary files, and per-worker files whose step is not between `oldest` and `latest`. */
static void remove_rest(const char *folder, uint64_t oldest, uint64_t latest)
{
    DIR *entries = opendir(folder);
    if (entries == nullptr)
        return;
    for (struct dirent *entry; (entry = readdir(entries)) != nullptr;) {
        uint64_t step = 0;
        const char *rest = nullptr;
        if (!parse_name(entry->d_name, &step, &rest) || *rest == '\0')
            continue;
        const size_t length = strlen(rest);
        const bool unfinished = length >= 4 && strcmp(rest + length - 4, ".tmp") == 0;
        char path[PATH_MAX + NAME_MAX + 2]; /* unlinkat() would bypass the protection of tolerance.h */
        (void)snprintf(path, sizeof path, "%s/%s", folder, entry->d_name);
        if (unfinished || (strncmp(rest, ".worker-", 8) == 0 && (step < oldest || step > latest)))
            (void)unlink(path);
    }
    (void)closedir(entries);
}

enum status checkpoint_prune(const char *folder, uint64_t latest, size_t kept)
{
    uint64_t *steps = nullptr, oldest = latest;
    size_t count = 0, good = 0;
    TRY(checkpoint_check_versions(folder));
    TRY(checkpoint_list(folder, &steps, &count));
    for (size_t s = 0; s < count; s++) {
        struct text path = {};
        if (steps[s] <= latest && good < kept) {
            good++;
            oldest = steps[s];
            continue;
        }
        checkpoint_path(folder, steps[s], -1, &path);
        if (!path.failed)
            (void)unlink(text_string(&path));
        text_release(&path);
    }
    free(steps);
    remove_rest(folder, oldest, latest);
    return STATUS_OK;
}

bool checkpoint_is(const char *path)
{
    char start[LINE_BYTES + 1];
    read_start(AT_FDCWD, path, start);
    return strncmp(start, MAGIC, strlen(MAGIC)) == 0;
}
