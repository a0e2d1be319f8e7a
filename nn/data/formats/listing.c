/* listing.c - lists and reads image files in folders and in plain tar files. */
#include "nn/data/formats/listing.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/file.h"
#include "nn/data/data.h"
#include "nn/data/formats/tar_list.h"

#define LARGEST_FILE ((off_t)1 << 30)
enum { MOST_ABOVE = 64, NAMES_BLOCK = 1 << 16 };

static enum status add_unread(struct listing *list, const char *folder, const char *name, size_t length)
{
    struct region *memory = &list->set->memory;
    TRY(GROW_IN(memory, list->unread.name, list->unread_capacity, list->unread.count + 1));
    return format_in(memory, &list->unread.name[list->unread.count++], "%s%.*s", folder, (int)length, name);
}

size_t listing_left_out(const struct listing *list)
{
    return list->foreign + list->left[LEFT_LIBRARY] + list->left[LEFT_HIDDEN] + list->left[LEFT_LOOSE];
}

/* Add the image FOLDER + NAME. `name` has `length` bytes. */
static enum status add_image(struct listing *list, const char *folder, const char *name, size_t length,
                             struct listed image)
{
    const size_t bytes = strlen(folder) + length + 1;
    if (bytes > list->spare_bytes) {
        list->spare_bytes = bytes + NAMES_BLOCK;
        TRY(NEW_IN(&list->set->memory, list->spare, list->spare_bytes));
    }
    memcpy(stpcpy(list->spare, folder), name, length);
    image.name = list->spare;
    list->spare += bytes;
    list->spare_bytes -= bytes;
    const enum image_kind kind = image_kind_of(image.name);
    if (kind == IMAGE_KINDS || !set_reads(list->set, kind)) {
        list->left[LEFT_LIBRARY]++;
        return image.tar >= 0 ? add_unread(list, folder, name, length) : STATUS_OK;
    }
    list->set->has_jpeg = list->set->has_jpeg || kind == IMAGE_JPEG;
    TRY(GROW_IN(&list->set->memory, list->image, list->capacity, list->count + 1));
    list->image[list->count++] = image;
    return STATUS_OK;
}

/* ---- folders ---- */

/* Identifies a folder regardless of symbolic links. */
struct folder_id {
    dev_t device;
    ino_t inode;
};

struct scan {
    struct listing *list;
    int32_t label;
    struct region scratch;              /* temporary memory, freed after each class folder is scanned */
    struct folder_id above[MOST_ABOVE]; /* the train/ or val/ folder and its ancestors */
    size_t aboves;
};

/* Include hidden images in listings, only so that a warning can report how many were skipped. */
static bool is_listed(const char *name)
{
    return name[0] != '.' || is_hidden_image(name);
}

static bool is_image(const struct listing *list, const char *name)
{
    const enum image_kind kind = image_kind_of(name);
    return kind == IMAGE_JPEG || (kind != IMAGE_KINDS && list->set->rules > DATA_RULES_JPEG);
}

static bool is_dangling(const char *path)
{
    struct stat about;
    return lstat(path, &about) == 0 && S_ISLNK(about.st_mode) && stat(path, &about) != 0;
}

static enum status list_classes(struct region *scratch, struct listing *list, struct names *classes)
{
    struct names names;
    TRY(folder_names(&list->set->memory, list->folder, is_listed, &names));
    *classes = (struct names){.name = names.name};
    for (size_t i = 0; i < names.count; i++) {
        char *name = names.name[i], *path = nullptr;
        TRY(format_in(scratch, &path, "%s/%s", list->folder, name));
        if (!is_image(list, name) && list->set->rules > DATA_RULES_FLAT && is_dangling(path))
            return fail(STATUS_FORMAT, "data %s: a dangling link among the class folders; fix or remove it", path);
        if (list->set->rules > DATA_RULES_JPEG && is_archive_litter(name))
            continue;
        if (name[0] != '.' && file_is_folder(path))
            classes->name[classes->count++] = name;
        else
            list->left[LEFT_LOOSE] += is_image(list, name);
    }
    return STATUS_OK;
}

enum status listing_classes(struct listing *list, struct names *classes)
{
    struct region scratch = {};
    const enum status status = list_classes(&scratch, list, classes);
    region_release(&scratch);
    return status;
}

/* One folder in the recursive scan of a class folder. `above` points to the parent folder. */
struct level {
    const struct level *above;
    const char *path;
    const char *within; /* relative to the part's folder: "" or "CLASS/" or "CLASS/FOLDER/" */
    struct folder_id id;
};

static bool is_same(struct folder_id a, struct folder_id b)
{
    return a.device == b.device && a.inode == b.inode;
}

static struct folder_id id_of(const char *path)
{
    struct stat about = {.st_dev = 0};
    (void)stat(path, &about); /* an error is reported later, when the folder is listed */
    return (struct folder_id){.device = about.st_dev, .inode = about.st_ino};
}

static enum status find_ancestors(struct scan *scan, const char *folder)
{
    char *path = nullptr;
    TRY(format_in(&scan->scratch, &path, "%s", folder));
    for (scan->aboves = 0; scan->aboves < MOST_ABOVE; scan->aboves++) {
        scan->above[scan->aboves] = id_of(path);
        if (scan->aboves > 0 && is_same(scan->above[scan->aboves], scan->above[scan->aboves - 1]))
            break;
        TRY(format_in(&scan->scratch, &path, "%s/..", path));
    }
    return STATUS_OK;
}

/* Detect a symbolic link to a parent folder. Following it would add duplicates or images of other classes. */
static bool is_cycle(const struct scan *scan, const struct level *level)
{
    bool found = false;
    for (const struct level *above = level->above; above != nullptr; above = above->above)
        found = found || is_same(above->id, level->id);
    for (size_t i = 0; i < scan->aboves; i++)
        found = found || is_same(scan->above[i], level->id);
    return found;
}

static enum status add_folder(struct scan *scan, const struct level *level)
{
    struct listing *list = scan->list;
    struct names names;
    const size_t before = list->count;
    if (is_cycle(scan, level)) {
        list->left[LEFT_CYCLE]++;
        return STATUS_OK;
    }
    TRY(folder_names(&scan->scratch, level->path, is_listed, &names));
    for (size_t i = 0; i < names.count; i++) {
        const char *name = names.name[i];
        if (name[0] == '.')
            list->left[LEFT_HIDDEN]++;
        else if (is_image(list, name))
            TRY(add_image(list, level->within, name, strlen(name), (struct listed){.tar = -1, .label = scan->label}));
    }
    /* Tiny ImageNet keeps each class in CLASS/images, which needs no warning. */
    if (level->above != nullptr && scan->label >= 0 && strcmp(base_name(level->path), "images") != 0)
        list->deep += list->count - before;
    for (size_t i = 0; i < names.count; i++) {
        char *path = nullptr, *within = nullptr;
        if (names.name[i][0] == '.' || is_image(list, names.name[i]))
            continue;
        TRY(format_in(&scan->scratch, &path, "%s/%s", level->path, names.name[i]));
        TRY(format_in(&scan->scratch, &within, "%s%s/", level->within, names.name[i]));
        if (list->set->rules > DATA_RULES_FLAT && file_is_folder(path)) {
            TRY(add_folder(scan, &(struct level){.above = level, .path = path, .within = within, .id = id_of(path)}));
            continue;
        }
        const bool is_foreign = is_foreign_image(names.name[i]);
        list->foreign += is_foreign;
        if (scan->label >= 0 || is_foreign) /* label files lie among unsorted images */
            list->left[LEFT_ENDING]++;
    }
    return STATUS_OK;
}

static size_t files_left_out(const struct listing *list)
{
    return list->left[LEFT_ENDING] + list->left[LEFT_LIBRARY] + list->left[LEFT_HIDDEN];
}

static enum status add_class(struct scan *scan, const char *name)
{
    struct listing *list = scan->list;
    const size_t images_before = list->count, left_before = files_left_out(list);
    char *path = nullptr, *within = nullptr;
    TRY(format_in(&scan->scratch, &path, "%s/%s", list->folder, name));
    TRY(format_in(&scan->scratch, &within, "%s/", name));
    TRY(add_folder(scan, &(struct level){.path = path, .within = within, .id = id_of(path)}));
    if (list->emptied == nullptr && list->count == images_before && files_left_out(list) > left_before)
        list->emptied = name;
    return STATUS_OK;
}

enum status listing_add_classes(struct listing *list, const struct names *classes)
{
    struct scan scan = {.list = list};
    enum status status = find_ancestors(&scan, list->folder);
    for (; status >= 0 && (size_t)scan.label < classes->count; scan.label++) {
        status = add_class(&scan, classes->name[scan.label]);
        region_release(&scan.scratch);
    }
    region_release(&scan.scratch);
    return status;
}

enum status listing_add_all(struct listing *list)
{
    struct scan scan = {.list = list, .label = -1};
    enum status status = find_ancestors(&scan, list->folder);
    scan.above[0] = (struct folder_id){.inode = 0}; /* the scan starts in this folder, which is no cycle */
    list->left[LEFT_LOOSE] = 0;
    if (status >= 0)
        status = add_folder(&scan, &(struct level){.path = list->folder, .within = "", .id = id_of(list->folder)});
    region_release(&scan.scratch);
    return status;
}

/* ---- tar files ---- */

struct from_tar {
    struct listing *list;
    char *folder; /* "CLASS/" for CLASS.tar, or "" */
    int32_t tar;
};

static enum status add_entry(void *context, const struct tar_image *image)
{
    const struct from_tar *from = context;
    return add_image(from->list, from->folder, image->name, image->name_length,
                     (struct listed){.offset = image->offset, .length = image->length, .tar = from->tar, .label = -1});
}

static enum status add_foreign_entry(void *context, const struct tar_image *image)
{
    const struct from_tar *from = context;
    from->list->foreign++;
    return add_unread(from->list, from->folder, image->name, image->name_length);
}

/* Finding the foreign images takes a scan on every run, which a few stray files in a huge archive are not worth. */
static bool may_have_foreign_images(const struct tar_list *found)
{
    constexpr int IMAGES_PER_STRAY_FILE = 10000;
    return found->others > found->images / IMAGES_PER_STRAY_FILE;
}

/* Compare paths as a recursive scan orders them: folder by folder, with files before subfolders. */
static int compare_paths(const char *one, const char *other)
{
    for (;;) {
        const size_t a = strcspn(one, "/"), b = strcspn(other, "/");
        if (one[a] != other[b])
            return one[a] == '\0' ? -1 : 1;
        const int order = memcmp(one, other, a < b ? a : b);
        if (order != 0 || a != b || one[a] == '\0')
            return order != 0 ? order : (a > b) - (a < b);
        one += a + 1;
        other += b + 1;
    }
}

static int by_label_and_name(const void *a, const void *b)
{
    const struct listed *one = a, *other = b;
    if (one->label != other->label)
        return one->label < other->label ? -1 : 1;
    return compare_paths(one->name, other->name);
}

static void drop_shared_folders(struct listing *list)
{
    while (list->count > 0) {
        const char *first = list->image[0].name;
        const size_t length = strcspn(first, "/") + 1;
        for (size_t i = 0; i < list->count; i++)
            if (first[length - 1] != '/' || strncmp(list->image[i].name, first, length) != 0 ||
                strchr(list->image[i].name + length, '/') == nullptr)
                return;
        for (size_t i = 0; i < list->count; i++)
            list->image[i].name += length;
        for (size_t i = 0; i < list->unread.count; i++)
            if (strncmp(list->unread.name[i], first, length) == 0)
                list->unread.name[i] += length;
    }
}

enum status listing_add_tars(struct listing *list, const struct source *source)
{
    struct region *memory = &list->set->memory;
    TRY(NEW_IN(memory, list->tar, source->tars.count));
    for (size_t t = 0; t < source->tars.count; t++) {
        const char *path = source->tars.name[t], *name = base_name(path);
        const size_t stem = source->class_tars && tar_peek(path) != TAR_FOLDERS ? tar_class_name(name) : 0;
        struct from_tar from = {.list = list, .tar = (int32_t)t};
        struct tar_list found;
        struct stat about;
        if (stat(path, &about) != 0)
            return fail(STATUS_IO, "data %s: %s", path, strerror(errno));
        list->tar[t] =
            (struct data_file){.path = path, .fd = -1, .length = (uint64_t)about.st_size, .changed = about.st_mtim};
        TRY(format_in(memory, &from.folder, "%.*s%s", (int)stem, name, stem > 0 ? "/" : ""));
        TRY(tar_list(path, add_entry, &from, &found));
        if (may_have_foreign_images(&found))
            TRY(tar_list_foreign(path, add_foreign_entry, &from));
        list->left[LEFT_ENDING] += found.others;
        list->rescans = list->rescans || !found.stored;
    }
    drop_shared_folders(list);
    if (list->count > 0)
        qsort(list->image, list->count, sizeof *list->image, by_label_and_name);
    for (size_t i = 1; i < list->count; i++)
        if (strcmp(list->image[i - 1].name, list->image[i].name) == 0)
            return fail(STATUS_FORMAT, "data %s: the image %s is also in %s; remove one of them",
                        list->tar[list->image[i].tar].path, list->image[i].name,
                        list->tar[list->image[i - 1].tar].path);
    return STATUS_OK;
}

void listing_sort(struct listing *list)
{
    const size_t count = list->count;
    list->count = 0;
    for (size_t i = 0; i < count; i++)
        if (list->image[i].label >= 0)
            list->image[list->count++] = list->image[i];
    if (list->count > 0)
        qsort(list->image, list->count, sizeof *list->image, by_label_and_name);
}

/* ---- reading ---- */

void listing_name(const struct listing *list, size_t index, struct text *text)
{
    const struct listed *image = &list->image[index];
    if (image->tar >= 0)
        text_addf(text, "%s: %s", list->tar[image->tar].path, image->name);
    else
        text_addf(text, "%s/%s", list->folder, image->name);
}

/* A dangling link is skipped like a damaged image. Any other missing or unreadable file ends the run. */
static enum status read_file(const char *path, struct bytes *bytes)
{
    struct stat about;
    int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK); /* without O_NONBLOCK, a named pipe would block */
    const int reason = errno;
    if (fd < 0 && (reason == ENOENT || reason == ELOOP) && is_dangling(path))
        return fail(STATUS_FORMAT, "data %s: a dangling link (its target does not exist)", path);
    if (fd < 0)
        return fail(STATUS_IO, "data %s: %s", path, strerror(reason));
    enum status status = STATUS_OK;
    if (fstat(fd, &about) != 0 || !S_ISREG(about.st_mode) || about.st_size > LARGEST_FILE)
        status = fail(STATUS_FORMAT, "data %s: not a regular file, or larger than 1 GiB", path);
    if (status >= 0)
        status = bytes_reserve(bytes, (size_t)about.st_size);
    if (status >= 0)
        status = file_pread(fd, path, 0, bytes->data, bytes->length);
    (void)close(fd);
    return status;
}

static enum status read_entry(struct data_file tar, const struct listed *image, struct bytes *bytes)
{
    if (image->length > (uint64_t)LARGEST_FILE)
        return fail(STATUS_FORMAT, "data %s: %s is larger than 1 GiB", tar.path, image->name);
    TRY(bytes_reserve(bytes, (size_t)image->length));
    tar.fd = open(tar.path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    if (tar.fd < 0)
        return fail(STATUS_IO, "data %s: %s", tar.path, strerror(errno));
    const enum status status = data_file_read(&tar, image->offset, bytes->data, bytes->length);
    (void)close(tar.fd);
    return status;
}

enum status listing_read(const struct listing *list, size_t index, struct bytes *bytes)
{
    const struct listed *image = &list->image[index];
    struct text path = {};
    if (image->tar >= 0)
        return read_entry(list->tar[image->tar], image, bytes);
    listing_name(list, index, &path);
    enum status status = text_check(&path);
    if (status >= 0)
        status = read_file(text_string(&path), bytes);
    text_release(&path);
    return status;
}
