/* reader.c - the table of formats, and helpers for readers. */
#include "nn/data/reader.h"

#include <ctype.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/file.h"
#include "nn/data/data.h"

constexpr size_t LARGEST_NAMES = (size_t)16 << 20;

const struct reader *const readers[] = {&reader_idx,  &reader_cifar,     &reader_folder, &reader_tar,
                                        &reader_pack, &reader_synthetic, nullptr};

const char *part_name(enum part part)
{
    return part == PART_TRAIN ? "training" : "test";
}

void set_release(struct data_set *set)
{
    if (set->state != nullptr && set->reader->close != nullptr)
        set->reader->close(set);
    for (const struct data_file *file = set->files; file != nullptr; file = file->next)
        (void)close(file->fd);
    text_release(&set->notes);
    region_release(&set->memory);
}

enum status set_begin_image(const struct data_set *set, enum part part, size_t index, struct decoder *decoder,
                            struct bytes *bytes, int *width, int *height)
{
    if (set->reader->encoded != nullptr) {
        TRY(set->reader->encoded(set, part, index, bytes));
        return decoder_begin(decoder, bytes->data, bytes->length, width, height);
    }
    *width = set->width;
    *height = set->height;
    TRY(bytes_reserve(bytes, (size_t)set->height * (size_t)set->width * (size_t)set->channels));
    decoder_begin_raw(decoder, bytes->data, set->width, set->height);
    return set->reader->pixels(set, part, index, bytes->data);
}

enum status set_labels(struct data_set *set, enum part part, size_t count)
{
    set->count[part] = count;
    return NEW_IN(&set->memory, set->label[part], count);
}

/* One class name per line; trailing empty lines are ignored. */
static enum status parse_class_names(struct data_set *set, const char *path, const char *text, size_t length)
{
    size_t capacity = 0, lines = 0;
    if (strlen(text) != length)
        return fail(STATUS_FORMAT, "data %s: contains NUL bytes (UTF-16?); save it as UTF-8", path);
    set->classes = 0;
    for (size_t at = 0; at < length; at += strcspn(text + at, "\n") + 1) {
        const int width = (int)strcspn(text + at, "\r\n");
        TRY(GROW_IN(&set->memory, set->class_name, capacity, lines + 1));
        TRY(format_in(&set->memory, &set->class_name[lines++], "%.*s", width, text + at));
        if (width > 0)
            set->classes = (int)lines;
    }
    return set->classes > 0 ? STATUS_OK : fail(STATUS_FORMAT, "data %s: contains no class names", path);
}

enum status set_class_names(struct data_set *set, const char *folder, const char *name)
{
    char *path = nullptr, *text = nullptr;
    size_t length = 0;
    TRY(format_in(&set->memory, &path, "%s/%s", folder, name));
    if (!file_exists(path))
        return STATUS_OK;
    if (!file_is_plain(path))
        return fail(STATUS_FORMAT, "data %s: not a regular file", path);
    TRY(file_read(path, LARGEST_NAMES, &text, &length));
    const enum status status = parse_class_names(set, path, text, length);
    free(text);
    return status;
}

struct text *set_note(struct data_set *set)
{
    if (set->notes.length > 0)
        text_add(&set->notes, "; ");
    return &set->notes;
}

/* The index of the first sample that has the largest label. */
static size_t largest_label(const struct data_set *set, enum part part)
{
    size_t largest = 0;
    for (size_t i = 0; i < set->count[part]; i++)
        if (set->label[part][i] > set->label[part][largest])
            largest = i;
    return largest;
}

static enum status wrong_label(const struct data_set *set, const char *path, enum part part, size_t index,
                               const char *what)
{
    struct text name = {};
    set->reader->name_of(set, part, index, &name);
    enum status status = fail(STATUS_FORMAT, "data %s: invalid label %d of %s: %s", path, (int)set->label[part][index],
                              text_string(&name), what);
    text_release(&name);
    return status;
}

static enum status check_range(const struct data_set *set, const char *path, enum part part, bool counted)
{
    char what[100];
    if (counted)
        (void)snprintf(what, sizeof what, "the training set has only labels 0 to %d", set->classes - 1);
    else
        (void)snprintf(what, sizeof what, "labels must be 0 to %d", set->classes - 1);
    for (size_t i = 0; i < set->count[part]; i++)
        if (set->label[part][i] < 0 || set->label[part][i] >= set->classes)
            return wrong_label(set, path, part, i, what);
    return STATUS_OK;
}

/* Set *empty to the number of classes with no image in `part`. Add a warning that names the first few such classes. */
static enum status note_empty(struct data_set *set, enum part part, int *empty)
{
    constexpr int NAMED = 3;
    bool *used = nullptr;
    struct text which = {};
    *empty = 0;
    if (set->count[part] == 0)
        return STATUS_OK;
    TRY(NEW_IN(&set->memory, used, (size_t)set->classes));
    for (size_t i = 0; i < set->count[part]; i++)
        used[set->label[part][i]] = true;
    for (int c = 0; c < set->classes; c++) {
        if (used[c] || ++*empty > NAMED)
            continue;
        text_add(&which, *empty > 1 ? ", " : "");
        if (set->class_name != nullptr)
            text_add(&which, set->class_name[c]);
        else
            text_addf(&which, "%d", c);
    }
    if (*empty > 0)
        text_addf(set_note(set), "%d of %d classes without a %s image: %s%s", *empty, set->classes, part_name(part),
                  text_string(&which), *empty > NAMED ? ", ..." : "");
    text_release(&which);
    return STATUS_OK;
}

enum status set_check_classes(struct data_set *set, const char *path)
{
    const bool counted = set->classes == 0;
    int empty = 0;
    if (set->count[PART_TRAIN] == 0)
        return fail(STATUS_FORMAT, "data %s: no training images: %s", path,
                    set->notes.length > 0 ? text_string(&set->notes) : set->reader->summary);
    const size_t largest = largest_label(set, PART_TRAIN);
    if (counted)
        set->classes = set->label[PART_TRAIN][largest] + 1;
    for (enum part part = PART_TRAIN; part < PARTS; part++)
        TRY(check_range(set, path, part, counted));
    TRY(note_empty(set, PART_TRAIN, &empty));
    if (counted && set->rules != DATA_RULES_FLAT && empty > set->classes / 2)
        return wrong_label(
            set, path, PART_TRAIN, largest,
            "most classes with smaller labels have no image; correct the label, or number the classes from 0 "
            "without gaps (tar shards may instead list all classes in classes.txt)");
    return note_empty(set, PART_TEST, &empty);
}

static int by_bytes(const void *a, const void *b)
{
    return strcmp(*(char *const *)a, *(char *const *)b);
}

enum status format_in(struct region *region, char **string, const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    const size_t bytes = (size_t)vsnprintf(nullptr, 0, format, arguments) + 1;
    va_end(arguments);
    TRY(NEW_IN(region, *string, bytes));
    va_start(arguments, format);
    (void)vsnprintf(*string, bytes, format, arguments);
    va_end(arguments);
    return STATUS_OK;
}

enum status folder_names(struct region *region, const char *path, bool (*want)(const char *name), struct names *names)
{
    size_t capacity = 0;
    enum status status = STATUS_OK;
    const struct dirent *entry = nullptr;
    DIR *folder = opendir(path);
    *names = (struct names){.count = 0};
    if (folder == nullptr && errno == ENOTDIR && file_exists(path))
        return fail(STATUS_IO, "data %s: this is %s, not a folder: pass the folder that contains the data set", path,
                    file_is_plain(path) ? "a file" : "a pipe or a device");
    if (folder == nullptr)
        return fail(STATUS_IO, "data %s: %s", path, strerror(errno));
    TRY_TO(done, file_log_input(path));
    for (errno = 0; (entry = readdir(folder)) != nullptr; errno = 0) {
        if (want != nullptr ? !want(entry->d_name) : entry->d_name[0] == '.')
            continue;
        TRY_TO(done, GROW_IN(region, names->name, capacity, names->count + 1));
        TRY_TO(done, format_in(region, &names->name[names->count++], "%s", entry->d_name));
    }
    if (errno != 0)
        status = fail(STATUS_IO, "data %s: %s", path, strerror(errno));
    if (names->count > 0)
        qsort(names->name, names->count, sizeof(char *), by_bytes);
done:
    (void)closedir(folder);
    return status;
}

bool is_archive_litter(const char *name)
{
    return strcmp(name, "__MACOSX") == 0;
}

enum status folder_subfolders(struct region *region, const char *path, struct names *folders)
{
    struct names all;
    *folders = (struct names){.count = 0};
    TRY(folder_names(region, path, nullptr, &all));
    folders->name = all.name;
    for (size_t i = 0; i < all.count; i++) {
        char inner[PATH_MAX];
        if (!is_archive_litter(all.name[i]) && snprintf(inner, sizeof inner, "%s/%s", path, all.name[i]) < PATH_MAX &&
            file_is_folder(inner))
            folders->name[folders->count++] = all.name[i];
    }
    return STATUS_OK;
}

bool path_has(const char *folder, const char *name)
{
    char path[PATH_MAX];
    return snprintf(path, sizeof path, "%s/%s", folder, name) < PATH_MAX && file_exists(path);
}

bool is_tar(const char *name)
{
    return name[0] != '.' && ends_with(name, ".tar");
}

bool ends_with(const char *name, const char *ending)
{
    size_t length = strlen(name), tail = strlen(ending);
    return length >= tail && strcasecmp(name + length - tail, ending) == 0;
}

const char *base_name(const char *path)
{
    const char *slash = strrchr(path, '/');
    return slash != nullptr ? slash + 1 : path;
}

enum image_kind image_kind_of(const char *name)
{
    if (ends_with(name, ".jpg") || ends_with(name, ".jpeg"))
        return IMAGE_JPEG;
    return ends_with(name, ".png") ? IMAGE_PNG : ends_with(name, ".webp") ? IMAGE_WEBP : IMAGE_KINDS;
}

static bool ends_with_any(const char *name, const char *const *endings)
{
    for (; *endings != nullptr; endings++)
        if (ends_with(name, *endings))
            return true;
    return false;
}

bool is_foreign_image(const char *name)
{
    static const char *const endings[] = {".avif", ".bmp", ".dcm", ".gif", ".heic", ".heif", ".jfif", ".jp2",  ".jpe",
                                          ".jxl",  ".pbm", ".pgm", ".pnm", ".ppm",  ".tga",  ".tif",  ".tiff", nullptr};
    return ends_with_any(name, endings);
}

bool is_archive(const char *name)
{
    static const char *const endings[] = {".tar",    ".tar.gz",  ".tgz", ".tar.zst",
                                          ".tar.xz", ".tar.bz2", ".zip", nullptr};
    return name[0] != '.' && ends_with_any(name, endings);
}

void into_one_line(char *text)
{
    for (; text != nullptr && *text != '\0'; text++)
        if ((unsigned char)*text < ' ' || *text == 127)
            *text = '?';
}

bool is_hidden_image(const char *name)
{
    return name[0] == '.' && name[1] != '_' && image_kind_of(name) != IMAGE_KINDS;
}

enum split split_of(const char *name)
{
    static const struct {
        const char *word;
        enum split split;
    } words[] = {{"train", SPLIT_TRAIN},      {"training", SPLIT_TRAIN},        {"val", SPLIT_VALIDATION},
                 {"valid", SPLIT_VALIDATION}, {"validation", SPLIT_VALIDATION}, {"test", SPLIT_TEST},
                 {"testing", SPLIT_TEST}};
    enum split split = SPLIT_NONE;
    while (*name != '\0') {
        size_t length = 0;
        while (isalpha((unsigned char)name[length]))
            length++;
        for (size_t k = 0; k < countof(words); k++)
            if (strlen(words[k].word) == length && strncasecmp(name, words[k].word, length) == 0)
                split = words[k].split;
        name += length > 0 ? length : 1;
    }
    return split;
}

bool set_reads(const struct data_set *set, enum image_kind kind)
{
    return kind == IMAGE_JPEG || (set->rules > DATA_RULES_JPEG && decoder_has(kind));
}

const char *set_why_unread(const struct data_set *set)
{
    return set->rules <= DATA_RULES_JPEG ? "the data rules of this run allow only JPEG"
           : !decoder_has(IMAGE_PNG)
               ? "built without libpng or libwebp: install libpng-dev and libwebp-dev, and rebuild"
               : "built without libwebp: install libwebp-dev, and rebuild";
}

int32_t set_find_class(const struct data_set *set, const char *name, size_t length)
{
    for (int32_t low = 0, high = set->classes; low < high;) {
        const int32_t middle = low + (high - low) / 2;
        const int order = strncmp(set->class_name[middle], name, length);
        if (order == 0 && set->class_name[middle][length] == '\0')
            return middle;
        if (order < 0)
            low = middle + 1;
        else
            high = middle;
    }
    return -1;
}

enum status set_open_file(struct data_set *set, const char *path, struct data_file *file)
{
    struct stat about = {.st_size = 0};
    *file = (struct data_file){.path = path, .fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK), .next = set->files};
    if (file->fd >= 0)
        set->files = file;
    if (file->fd < 0 || fstat(file->fd, &about) != 0)
        return fail(STATUS_IO, "data %s: %s%s", path, strerror(errno),
                    errno == EMFILE ? ": all files of a data set stay open, so raise ulimit -n" : "");
    if (!S_ISREG(about.st_mode) || about.st_size <= 0)
        return fail(STATUS_FORMAT, "data %s: %s", path, S_ISREG(about.st_mode) ? "it is empty" : "not a regular file");
    file->length = (uint64_t)about.st_size;
    file->changed = about.st_mtim;
    return file_log_input(path);
}

enum status data_file_read(const struct data_file *file, uint64_t offset, void *to, size_t length)
{
    struct stat about;
    const enum status status = file_pread(file->fd, file->path, offset, to, length);
    if (status < 0 && status != STATUS_FORMAT)
        return status;
    if (fstat(file->fd, &about) != 0)
        return fail(STATUS_IO, "data %s: %s", file->path, strerror(errno));
    if (status < 0 || (uint64_t)about.st_size < file->length)
        return fail(STATUS_IO, "data %s: the file was truncated while in use; restore it", file->path);
    if ((uint64_t)about.st_size != file->length || about.st_mtim.tv_sec != file->changed.tv_sec ||
        about.st_mtim.tv_nsec != file->changed.tv_nsec)
        return fail(STATUS_IO, "data %s: the file was modified while in use; restart the run", file->path);
    return STATUS_OK;
}

enum status file_pread(int fd, const char *path, uint64_t offset, void *to, size_t length)
{
    uint8_t *next = to;
    while (length > 0) {
        ssize_t got = pread(fd, next, length, (off_t)offset);
        if (got < 0 && errno == EINTR)
            continue;
        if (got < 0)
            return fail(STATUS_IO, "data %s: read: %s", path, strerror(errno));
        if (got == 0)
            return fail(STATUS_FORMAT, "data %s: the file ends at byte %llu, in the middle of a sample", path,
                        (unsigned long long)offset);
        next += got;
        offset += (uint64_t)got;
        length -= (size_t)got;
    }
    return STATUS_OK;
}

uint64_t load_le(const uint8_t *from, size_t bytes)
{
    uint64_t value = 0;
    for (size_t i = bytes; i-- > 0;)
        value = value << 8 | from[i];
    return value;
}

enum status bytes_reserve(struct bytes *bytes, size_t length)
{
    const enum status status = GROW(bytes->data, bytes->capacity, length);
    bytes->length = status < 0 ? 0 : length;
    return status;
}
