/* detect.c - chooses the reader for a path, or says what the path holds instead of a data set. */
#include <errno.h>
#include <stdcountof.h>
#include <string.h>
#include <sys/stat.h>

#include "base/file.h"
#include "base/names.h"
#include "nn/data/data.h"
#include "nn/data/fetch.h"
#include "nn/data/reader.h"

constexpr int MOST_WRAPPERS = 3;

static const struct reader *by_name(const char *name, size_t length)
{
    for (size_t i = 0; readers[i] != nullptr; i++)
        if (strlen(readers[i]->name) == length && memcmp(readers[i]->name, name, length) == 0)
            return readers[i];
    return nullptr;
}

/* Describe a file of a format that is not read, or return NULL. */
static const char *describe_foreign(const char *name)
{
#define PICKLED                                                                                                        \
    "CIFAR for Python (pickle files); download the binary version from https://www.cs.toronto.edu/~kriz/cifar.html"
#define EXPORT "; export the images to train/CLASS/ and val/CLASS/"
    static const struct {
        const char *ending, *what;
    } known[] = {
        {"data_batch_1", PICKLED},
        {"-python.tar.gz", PICKLED},
        {"cifar-100-python", PICKLED},
        {".parquet", "Parquet files" EXPORT},
        {".arrow", "Arrow files" EXPORT},
        {".tfrecord", "TFRecord files" EXPORT},
        {".tfrecords", "TFRecord files" EXPORT},
        {".rec", "RecordIO files" EXPORT},
        {".mdb", "an LMDB database" EXPORT},
        {".h5", "HDF5 files" EXPORT},
        {".npz", "NumPy arrays" EXPORT},
        {".zip", "a zip archive; unpack it"},
        {".tar.gz", "a compressed archive; unpack it"},
        {".tgz", "a compressed archive; unpack it"},
        {".tar", "a single tar file; pass the folder that contains it"},
    };
    for (size_t k = 0; k < countof(known); k++)
        if (ends_with(name, known[k].ending))
            return known[k].what;
    if (strstr(name, "-00000-of-") != nullptr)
        return "TFRecord files" EXPORT;
    return image_kind_of(name) != IMAGE_KINDS ? "images without classes; sort them into one folder per class" : nullptr;
}

/* Return an error that explains why no format matched: the path is missing, is unreadable, or holds no known format.
 * `inner` is the innermost folder that was tried. */
static enum status unknown_format(struct region *region, const char *path, const char *inner)
{
    struct text known = {};
    struct names names = {.count = 0};
    struct stat about;
    if (stat(path, &about) != 0 && errno == ENOENT)
        return fail(STATUS_IO, "data %s: no such file or folder: %s", path,
                    strcmp(path, DATA_FOLDER) == 0 ? DATA_CURE : "check the path");
    if (stat(path, &about) != 0)
        return fail(STATUS_IO, "data %s: %s", path, strerror(errno));
    if (S_ISDIR(about.st_mode))
        TRY(folder_names(region, inner, nullptr, &names));
    const char *found = describe_foreign(base_name(inner));
    if (path_has(inner, "meta") && path_has(inner, "train") && !path_has(inner, "train/"))
        found = PICKLED;
    for (size_t i = 0; found == nullptr && i < names.count; i++)
        found = describe_foreign(names.name[i]);
    if (found != nullptr)
        return fail(STATUS_IO, "data %s: not a recognised data set: found %s", path, found);
    for (size_t i = 0; readers[i] != nullptr; i++)
        text_addf(&known, "%s%s (%s)", i > 0 ? "; " : "", readers[i]->name, readers[i]->summary);
    enum status status =
        fail(STATUS_IO, "data %s: not a recognised data set; --data=FOLDER accepts %s", path, text_string(&known));
    text_release(&known);
    return status;
}

static const struct reader *recognise(const char *path)
{
    for (size_t i = 0; readers[i] != nullptr; i++)
        if (readers[i]->recognises != nullptr && readers[i]->recognises(path))
            return readers[i];
    return nullptr;
}

/* Archives unpack into a folder of their own, such as tiny-imagenet-200/. Set *inner to the only subfolder, or NULL. */
static enum status only_subfolder(struct region *region, const char *path, char **inner)
{
    struct names folders;
    *inner = nullptr;
    if (folder_subfolders(region, path, &folders) < 0)
        return STATUS_OK;
    const char *only = nullptr;
    for (size_t i = 0; i < folders.count; i++) {
        if (only != nullptr || split_of(folders.name[i]) != SPLIT_NONE)
            return STATUS_OK;
        only = folders.name[i];
    }
    return only != nullptr ? format_in(region, inner, "%s/%s", path, only) : STATUS_OK;
}

/* The tar reader also recognises a folder whose tar files it can't use, so as to say why. */
static bool is_usable(const struct reader *reader, const char *path)
{
    return reader != nullptr && (reader != &reader_tar || tar_has_training(path));
}

static enum status detect(struct region *region, const struct reader **reader, char **path)
{
    char *inner = *path, *next = nullptr;
    *reader = recognise(*path);
    for (int depth = 0; !is_usable(*reader, *path) && depth < MOST_WRAPPERS; depth++) {
        TRY(only_subfolder(region, inner, &next));
        if (next == nullptr)
            break;
        inner = next;
        const struct reader *within = recognise(inner);
        if (is_usable(within, inner)) {
            *reader = within;
            *path = inner;
            return STATUS_OK;
        }
    }
    const bool pickled = path_has(*path, "cifar-10-python.tar.gz") || path_has(*path, "cifar-100-python.tar.gz");
    return is_usable(*reader, *path) || (*reader != nullptr && !pickled) ? STATUS_OK
                                                                         : unknown_format(region, *path, inner);
}

/* Copy `words`, or the default set's folder if `words` is NULL. The shell leaves the ~ of --data=folder:~/set. */
static enum status copy_path(struct region *region, const char *words, char **path)
{
    struct text text = {};
    if (words == nullptr)
        fetch_find(DATA_FOLDER, &text);
    else
        path_expand(&text, words);
    enum status status = text_check(&text);
    if (status >= 0)
        status = format_in(region, path, "%s", text_string(&text));
    text_release(&text);
    return status;
}

enum status reader_choose(struct region *region, const char *words, const struct reader **reader, char **path)
{
    if (words == nullptr || (strcmp(words, FETCH_NAME) == 0 && !file_exists(words))) {
        TRY(copy_path(region, nullptr, path));
        return detect(region, reader, path);
    }
    const char *colon = strchr(words, ':');
    size_t length = colon != nullptr ? (size_t)(colon - words) : strlen(words);
    if (words[0] == '\0' || (colon != nullptr && colon[1] == '\0' && by_name(words, length) != nullptr))
        return fail(STATUS_USAGE, "data %s: a path is missing; use PATH or FORMAT:PATH", words);
    *reader = by_name(words, length);
    if (*reader != nullptr && colon != nullptr && (*reader)->recognises == nullptr)
        return fail(STATUS_USAGE, "data %s: %s takes no path; omit the path", words, (*reader)->name);
    if (*reader != nullptr && (colon != nullptr || (*reader)->recognises == nullptr))
        return copy_path(region, colon != nullptr ? colon + 1 : "made from the seed", path);
    TRY(copy_path(region, words, path));
    return detect(region, reader, path);
}
