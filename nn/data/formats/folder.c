/* folder.c - ImageFolder: train/CLASS/NAME.JPEG and val/ likewise, also in the forms in which such sets are downloaded
 * (layout.h). Classes and files are sorted by name, so a set has the same order in tar files as unpacked. */
#include <string.h>

#include "nn/data/data.h"
#include "nn/data/faults.h"
#include "nn/data/formats/folder_faults.h"
#include "nn/data/formats/labels.h"
#include "nn/data/formats/layout.h"
#include "nn/data/formats/listing.h"
#include "nn/data/reader.h"

static struct listing *listing_of(const struct data_set *set, enum part part)
{
    return (struct listing *)set->state + part;
}

static bool recognises(const char *path)
{
    struct region scratch = {};
    struct layout layout;
    const bool found =
        layout_find(&scratch, path, &layout) >= 0 ? layout.train.path != nullptr : path_has(path, "train/");
    region_release(&scratch);
    return found;
}

/* ---- classes ---- */

static enum status no_classes(const char *path, size_t images)
{
    if (images > 0)
        return fail(STATUS_FORMAT, "data %s: no class folders, only %zu image%s; sort images into one folder per class",
                    path, images, plural(images));
    return fail(STATUS_FORMAT, "data %s: no class folders", path);
}

/* Collect the first folders of the sorted names of tar entries. Count the images outside of folders as loose. */
static enum status classes_of_tars(struct listing *list, struct names *classes)
{
    size_t capacity = 0;
    *classes = (struct names){.count = 0};
    for (size_t i = 0; i < list->count; i++) {
        const char *name = list->image[i].name;
        const size_t length = strcspn(name, "/");
        list->left[LEFT_LOOSE] += name[length] == '\0';
        if (name[length] == '\0' || (i > 0 && strncmp(name, list->image[i - 1].name, length + 1) == 0))
            continue;
        TRY(GROW_IN(&list->set->memory, classes->name, capacity, classes->count + 1));
        TRY(format_in(&list->set->memory, &classes->name[classes->count++], "%.*s", (int)length, name));
    }
    return STATUS_OK;
}

/* Start the listing of a source and find its class folders. */
static enum status begin_part(struct data_set *set, const struct source *source, struct listing *list,
                              struct names *classes)
{
    *list = (struct listing){.set = set, .folder = source->path};
    if (source->tars.count == 0)
        return listing_classes(list, classes);
    TRY(listing_add_tars(list, source));
    return classes_of_tars(list, classes);
}

/* Label the images by their class folders. */
static enum status finish_part(struct listing *list, const struct names *classes)
{
    if (list->tar == nullptr)
        return listing_add_classes(list, classes);
    for (size_t i = 0; i < list->count; i++) {
        const char *name = list->image[i].name, *slash = strchr(name, '/');
        list->image[i].label = slash != nullptr ? set_find_class(list->set, name, (size_t)(slash - name)) : -1;
    }
    listing_sort(list);
    return STATUS_OK;
}

/* A tar file of a whole set has folders such as train/ and val/, which must not become classes. */
static enum status check_tar_classes(const struct source *source, const struct names *classes)
{
    size_t splits = 0;
    for (size_t c = 0; c < classes->count; c++)
        splits += split_of(classes->name[c]) != SPLIT_NONE;
    if (classes->count >= 2 && 2 * splits <= classes->count)
        return STATUS_OK;
    return fail(STATUS_FORMAT,
                "data %s: its folders, such as %s, are not classes; unpack it, or repack it as CLASS/NAME.jpg",
                source->path, classes->name[0]);
}

static enum status read_train(struct data_set *set, const struct source *source)
{
    struct listing *list = listing_of(set, PART_TRAIN);
    struct names classes = {.count = 0};
    TRY(begin_part(set, source, list, &classes));
    if (classes.count == 0)
        return no_classes(source->path, list->left[LEFT_LOOSE]);
    if (source->tars.count > 0)
        TRY(check_tar_classes(source, &classes));
    set->class_name = classes.name;
    set->classes = (int)classes.count;
    return finish_part(list, &classes);
}

/* ---- the test set ---- */

static enum status compare_classes(const char *root, const struct data_set *set, char *const *names, size_t count)
{
    for (size_t c = 0; c < count || c < (size_t)set->classes; c++) {
        const char *trained = c < (size_t)set->classes ? set->class_name[c] : nullptr,
                   *tested = c < count ? names[c] : nullptr;
        if (trained != nullptr && tested != nullptr && strcmp(trained, tested) == 0)
            continue;
        bool missing = tested == nullptr || (trained != nullptr && strcmp(trained, tested) < 0);
        return fail(STATUS_FORMAT, "data %s: class %s is %s; training and test set need the same class folders%s", root,
                    missing ? trained : tested, missing ? "missing here but present in train/" : "missing in train/",
                    missing ? " (empty folders are allowed)" : "");
    }
    return STATUS_OK;
}

/* Fill the test listing from one candidate. *found stays false if its images have no labels. */
static enum status read_test(struct data_set *set, const char *root, const struct source *source, bool *found)
{
    struct listing *list = listing_of(set, PART_TEST);
    struct names classes = {.count = 0};
    TRY(begin_part(set, source, list, &classes));
    /* Tiny ImageNet has val/images, and others have test/unknown. */
    const bool unsorted =
        classes.count == 0 || (classes.count == 1 && set_find_class(set, classes.name[0], strlen(classes.name[0])) < 0);
    if (!unsorted) {
        TRY(compare_classes(source->path, set, classes.name, classes.count));
        TRY(finish_part(list, &classes));
        *found = true;
        return STATUS_OK;
    }
    list->left[LEFT_LOOSE] = 0;
    if (source->tars.count == 0)
        TRY(listing_add_all(list));
    TRY(labels_find(root, source, list, found));
    if (*found)
        listing_sort(list);
    else
        text_addf(set_note(set),
                  "%s left out: %zu image%s without class folders or a usable label file, such as %s.txt "
                  "with lines IMAGE CLASS",
                  source->path, list->count, plural(list->count), source->split == SPLIT_TEST ? "test" : "val");
    return STATUS_OK;
}

static bool is_usual(const struct source *source)
{
    return source->tars.count == 0 && (ends_with(source->path, "/val") || ends_with(source->path, "/test"));
}

/* A flat test/ has no labels in most downloads, and ImageNet's has 100000 files. It is tried after all others. */
static bool is_postponed(const struct source *source)
{
    struct region scratch = {};
    struct names classes = {.count = 0};
    const bool flat =
        source->split == SPLIT_TEST &&
        (source->tars.count > 0 || (folder_subfolders(&scratch, source->path, &classes) >= 0 && classes.count < 2));
    region_release(&scratch);
    return flat;
}

/* Another split must not silently take the place of validation images that can't be used. */
static enum status note_unusable(struct data_set *set, const struct source *source, enum status status)
{
    const size_t images = listing_of(set, PART_TEST)->count;
    if (source->split != SPLIT_VALIDATION)
        return STATUS_OK;
    if (status < 0)
        return set_fault(set, PART_TEST, "the validation set can't be used: %s", status_message());
    if (images == 0)
        return set_fault(set, PART_TEST, "%s has no JPEG, PNG or WebP image: add some, or train with --eval=never",
                         source->path);
    return set_fault(set, PART_TEST,
                     "%s has %zu image%s without labels: sort them into class folders, add a label file such as "
                     "val.txt with lines IMAGE CLASS, or train with --eval=never",
                     source->path, images, plural(images));
}

/* Use the first candidate that has labels. A faulty val/ or test/ is an error. Any other faulty candidate only gets a
 * note, because its name could mean something else. */
static enum status choose_test(struct data_set *set, const struct layout *layout)
{
    bool found = false;
    for (size_t k = 0; !found && k < 2 * layout->tests; k++) {
        const struct source *source = &layout->test[k < layout->tests ? k : k - layout->tests];
        if (is_postponed(source) != (k >= layout->tests) || (set->rules <= DATA_RULES_JPEG && !is_usual(source)))
            continue;
        const enum status status = read_test(set, layout->root, source, &found);
        if (status < 0 && (is_usual(source) || status == STATUS_NO_MEMORY))
            return status;
        if (status < 0)
            text_addf(set_note(set), "left out: %s", status_message());
        if (!found || listing_of(set, PART_TEST)->count == 0)
            TRY(note_unusable(set, source, status));
        else if (source->split == SPLIT_VALIDATION)
            set->fault[PART_TEST] = nullptr; /* an earlier candidate was not the validation set after all */
        if (found && layout->tests > 1 && !ends_with(source->path, "/val"))
            text_addf(set_note(set), "test images from %s", source->path);
    }
    const bool has_tests = found && listing_of(set, PART_TEST)->count > 0;
    if (!has_tests && layout->train.split != SPLIT_NONE)
        TRY(set_find_unused_split(set, layout->root));
    if (found)
        return STATUS_OK;
    *listing_of(set, PART_TEST) = (struct listing){.set = set};
    if (listing_of(set, PART_TRAIN)->count == 0)
        return STATUS_OK;
    text_addf(set_note(set), "%snothing is evaluated",
              layout->train.split == SPLIT_NONE ? "no train/, so all folders are classes for training: "
              : layout->tests == 0              ? "neither val/ nor test/: "
                                                : "");
    return STATUS_OK;
}

/* ---- the reader ---- */

/* Warn about skipped files. Also warn about subfolders of class folders, because they do not become separate
 * classes. */
static void add_notes(struct data_set *set)
{
    const char *const why[LEFTS] = {
        [LEFT_ENDING] =
            set->rules > DATA_RULES_JPEG ? "not named .jpg, .jpeg, .png or .webp" : "named neither .jpg nor .jpeg",
        [LEFT_LIBRARY] = set_why_unread(set),
        [LEFT_HIDDEN] = "hidden: the name begins with a dot",
        [LEFT_LOOSE] = "outside of class folders",
        [LEFT_CYCLE] = "a link to a parent folder",
    };
    const struct listing *train = listing_of(set, PART_TRAIN), *test = listing_of(set, PART_TEST);
    const size_t deep = train->deep + test->deep;
    if (deep > 0)
        text_addf(set_note(set), "%zu image%s in subfolders of class folders", deep, plural(deep));
    for (enum left k = 0; k < LEFTS; k++) {
        const size_t left = train->left[k] + test->left[k];
        if (left > 0)
            text_addf(set_note(set), "%zu file%s left out (%s)", left, plural(left), why[k]);
    }
    if (train->rescans || test->rescans)
        text_add(set_note(set), "FILE.tar.list can't be written or is not chorale's, so every run scans the tar files "
                                "(link them into a writable folder)");
}

static enum status folder_open(const char *path, struct data_set *set)
{
    struct listing *list = nullptr;
    struct layout layout;
    char *train = nullptr;
    TRY(NEW_IN(&set->memory, list, PARTS));
    set->state = list;
    TRY(layout_find(&set->memory, path, &layout));
    if (layout.rival != nullptr)
        return fail(STATUS_FORMAT, "data %s: both %s and %s could be the training set; name one of them train", path,
                    layout.train.path, layout.rival);
    TRY(format_in(&set->memory, &train, "%s/train", path));
    TRY(read_train(set, layout.train.path != nullptr ? &layout.train : &(struct source){.path = train}));
    if (!set->skips_test)
        TRY(choose_test(set, &layout));
    add_notes(set);
    for (enum part part = PART_TRAIN; part < PARTS; part++) {
        TRY(set_labels(set, part, list[part].count));
        for (size_t i = 0; i < list[part].count; i++)
            set->label[part][i] = list[part].image[i].label;
    }
    return folder_find_faults(set, list, layout.train.split != SPLIT_NONE);
}

static void folder_name(const struct data_set *set, enum part part, size_t index, struct text *text)
{
    listing_name(listing_of(set, part), index, text);
}

static enum status folder_encoded(const struct data_set *set, enum part part, size_t index, struct bytes *bytes)
{
    return listing_read(listing_of(set, part), index, bytes);
}

const struct reader reader_folder = {
    .name = "folder",
    .summary = "ImageFolder: train/CLASS/*.jpg and val/CLASS/*.jpg, or ImageNet as downloaded",
    .photographs = true,
    .recognises = recognises,
    .open = folder_open,
    .encoded = folder_encoded,
    .name_of = folder_name,
};
