/* layout.c - the places where downloads keep their images. */
#include "nn/data/formats/layout.h"

#include <stdcountof.h>
#include <string.h>
#include <strings.h>

#include "base/file.h"
#include "nn/data/formats/tar_list.h"

enum { FEW_FOLDERS = 4, PEEKED_TARS = 4 };

static bool is_image(const char *name)
{
    return name[0] != '.' && image_kind_of(name) != IMAGE_KINDS;
}

/* Kaggle's ImageNet keeps train/ and val/ in ILSVRC/Data/CLS-LOC. */
static enum status find_root(struct region *region, const char *path, const char **root)
{
    static const char *const below[] = {"ILSVRC/Data/CLS-LOC", "Data/CLS-LOC", "CLS-LOC"};
    *root = path;
    for (size_t k = 0; k < countof(below) && !path_has(path, "train/"); k++) {
        char *inner = nullptr;
        TRY(format_in(region, &inner, "%s/%s", path, below[k]));
        if (path_has(inner, "train/"))
            *root = inner;
    }
    return STATUS_OK;
}

static enum status to_paths(struct region *region, const char *folder, struct names *names)
{
    for (size_t i = 0; i < names->count; i++)
        TRY(format_in(region, &names->name[i], "%s/%s", folder, names->name[i]));
    return STATUS_OK;
}

static bool has_no_shard(const struct names *tars)
{
    for (size_t i = 0; i < tars->count && i < PEEKED_TARS; i++)
        if (tar_peek(tars->name[i]) == TAR_SHARD)
            return false;
    return true;
}

/* An archive that was unpacked into a folder of its own name leaves train/train/CLASS. */
static enum status skip_double(struct region *region, const char *name, char **path)
{
    struct names inner;
    if (folder_subfolders(region, *path, &inner) < 0 || inner.count != 1 || strcmp(inner.name[0], name) != 0)
        return STATUS_OK;
    const char *outer = *path;
    return format_in(region, path, "%s/%s", outer, name);
}

/* Describe the folder ROOT/NAME. Its tar files count only if it has neither subfolders nor images. */
static enum status folder_source(struct region *region, const char *root, const char *name, struct source *source)
{
    char *path = nullptr;
    struct names tars, others;
    TRY(format_in(region, &path, "%s/%s", root, name));
    TRY(skip_double(region, name, &path));
    *source = (struct source){.path = path, .split = split_of(name)};
    if (folder_names(region, path, is_tar, &tars) < 0 || tars.count == 0)
        return STATUS_OK; /* an unreadable folder is reported when its images are listed */
    TRY(folder_subfolders(region, path, &others));
    if (others.count == 0)
        TRY(folder_names(region, path, is_image, &others));
    if (others.count > 0)
        return STATUS_OK;
    source->tars = tars;
    source->class_tars = true;
    return to_paths(region, path, &source->tars);
}

/* Describe the tar files of one split that lie in the root. */
static enum status tar_source(struct region *region, const char *root, enum split split, struct source *source)
{
    struct names all;
    *source = (struct source){.split = split};
    TRY(folder_names(region, root, is_tar, &all));
    source->tars.name = all.name;
    for (size_t i = 0; i < all.count; i++) /* ImageNet's task 3 repeats the dog classes of task 1 */
        if (split_of(all.name[i]) == split &&
            (strcmp(all.name[i], "ILSVRC2012_img_train_t3.tar") != 0 || source->tars.count == 0))
            source->tars.name[source->tars.count++] = all.name[i];
    TRY(to_paths(region, root, &source->tars));
    if (source->tars.count > 0)
        source->path = source->tars.name[0];
    return STATUS_OK;
}

static bool holds_classes(struct region *region, const struct source *source)
{
    struct names classes;
    if (source->tars.count == 0)
        return source->path != nullptr && folder_subfolders(region, source->path, &classes) >= 0 && classes.count > 0;
    const char *first = source->tars.name[0];
    return has_no_shard(&source->tars) &&
           ((source->class_tars && tar_class_name(base_name(first)) > 0) || tar_peek(first) == TAR_FOLDERS);
}

static bool holds_images(const char *root, const char *name)
{
    struct region scratch = {};
    struct names images;
    char *path = nullptr;
    const bool any = format_in(&scratch, &path, "%s/%s", root, name) >= 0 &&
                     ((folder_names(&scratch, path, is_image, &images) >= 0 && images.count > 0) ||
                      path_has(path, "images/")); /* Tiny ImageNet */
    region_release(&scratch);
    return any;
}

bool layout_has_opposite(const struct names *folders, const char *name)
{
    for (size_t i = 0; strcasecmp(name, "valid") == 0 && i < folders->count; i++)
        if (strlen(folders->name[i]) > strlen(name) && ends_with(folders->name[i], name))
            return true;
    return false;
}

static bool is_table(const char *name)
{
    return ends_with(name, ".csv");
}

/* In bus/, car/ and train/, the last one is a vehicle. A flat folder of training images would need a table of labels. */
static bool train_is_class(const char *root, const struct names *folders)
{
    struct region scratch = {};
    struct names tables;
    size_t others = 0;
    for (size_t i = 0; i < folders->count; i++)
        others += split_of(folders->name[i]) == SPLIT_NONE;
    const bool has_no_table = folder_names(&scratch, root, is_table, &tables) >= 0 && tables.count == 0;
    region_release(&scratch);
    return others >= 2 && has_no_table && holds_images(root, "train");
}

/* True for CLASS/NAME.jpg without a split. Names such as train2017/ and val2017/ are not classes, but "test tube" among
 * many others is one. */
static bool are_classes(const char *root, const struct names *folders)
{
    size_t with_images = 0, splits = 0;
    if (path_has(root, "train/") && !train_is_class(root, folders))
        return false;
    for (size_t i = 0; i < folders->count; i++) {
        const char *name = folders->name[i];
        const bool is_class = strcmp(name, "train") == 0 || layout_has_opposite(folders, name);
        splits += split_of(name) != SPLIT_NONE && !is_class;
    }
    if (folders->count < 2 || splits * FEW_FOLDERS >= folders->count)
        return false;
    for (size_t i = 0; i < folders->count && 2 * with_images <= folders->count; i++)
        with_images += holds_images(root, folders->name[i]);
    return 2 * with_images > folders->count;
}

static enum status find_train(struct region *region, const struct names *folders, struct layout *layout)
{
    struct source source = {.path = nullptr};
    if (path_has(layout->root, "train/"))
        TRY(folder_source(region, layout->root, "train", &source));
    const struct source named = source;
    if (holds_classes(region, &source)) {
        layout->train = source;
        return STATUS_OK;
    }
    if (tar_has_training(layout->root))
        return STATUS_OK;
    for (size_t i = 0; i < folders->count; i++) {
        if (split_of(folders->name[i]) != SPLIT_TRAIN)
            continue;
        TRY(folder_source(region, layout->root, folders->name[i], &source));
        if (!holds_classes(region, &source))
            continue;
        if (layout->train.path != nullptr)
            layout->rival = source.path;
        else
            layout->train = source;
    }
    if (layout->train.path != nullptr)
        return STATUS_OK;
    TRY(tar_source(region, layout->root, SPLIT_TRAIN, &source));
    if (holds_classes(region, &source))
        layout->train = source;
    else if (are_classes(layout->root, folders))
        layout->train = (struct source){.path = layout->root, .split = SPLIT_NONE};
    else if (named.path != nullptr && named.tars.count == 0)
        layout->train = named; /* the reader explains what is wrong with it */
    return STATUS_OK;
}

static enum status add_test(struct region *region, struct layout *layout, const struct source *source)
{
    TRY(GROW_IN(region, layout->test, layout->capacity, layout->tests + 1));
    layout->test[layout->tests++] = *source;
    return STATUS_OK;
}

static enum status add_tests(struct region *region, const struct names *folders, enum split split,
                             struct layout *layout)
{
    struct source source;
    for (size_t i = 0; i < folders->count; i++) {
        const char *name = folders->name[i];
        if (split_of(name) != split || strcmp(name, "val") == 0 || strcmp(name, "test") == 0)
            continue;
        TRY(folder_source(region, layout->root, name, &source));
        TRY(add_test(region, layout, &source));
    }
    TRY(tar_source(region, layout->root, split, &source));
    return source.path != nullptr ? add_test(region, layout, &source) : STATUS_OK;
}

enum status layout_find(struct region *region, const char *path, struct layout *layout)
{
    static const char *const usual[] = {"val", "test"};
    struct names folders;
    struct source source;
    *layout = (struct layout){.root = path};
    TRY(find_root(region, path, &layout->root));
    TRY(folder_subfolders(region, layout->root, &folders));
    TRY(find_train(region, &folders, layout));
    if (layout->train.split == SPLIT_NONE)
        return STATUS_OK;
    for (size_t k = 0; k < countof(usual); k++) {
        TRY(folder_source(region, layout->root, usual[k], &source));
        if (file_is_folder(source.path))
            TRY(add_test(region, layout, &source));
    }
    TRY(add_tests(region, &folders, SPLIT_VALIDATION, layout));
    return add_tests(region, &folders, SPLIT_TEST, layout);
}
