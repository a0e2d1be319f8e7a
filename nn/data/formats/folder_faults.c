/* folder_faults.c - see folder_faults.h. */
#include "nn/data/formats/folder_faults.h"

#include <ctype.h>
#include <string.h>

#include "base/file.h"
#include "nn/data/faults.h"

static enum status lost_class(struct data_set *set, enum part part, const char *name, size_t length)
{
    return set_fault(set, part, "class %.*s has no %s image that chorale reads: %s", (int)length, name, part_name(part),
                     decoder_has(IMAGE_PNG) && decoder_has(IMAGE_WEBP)
                         ? "add images named .jpg, .jpeg, .png or .webp, or remove the class"
                         : set_why_unread(set));
}

/* In a tar file, a class whose images are all left out does not even get a name. */
static enum status find_emptied_class(struct data_set *set, enum part part, const struct listing *list)
{
    if (list->emptied != nullptr)
        return lost_class(set, part, list->emptied, strlen(list->emptied));
    for (size_t i = 0; part == PART_TRAIN && i < list->unread.count; i++) {
        const char *name = list->unread.name[i];
        const size_t length = strcspn(name, "/");
        if (name[length] == '/' && set_find_class(set, name, length) < 0)
            return lost_class(set, part, name, length);
    }
    return STATUS_OK;
}

static enum status find_untrained_class(struct data_set *set)
{
    bool *trained = nullptr;
    TRY(NEW_IN(&set->memory, trained, (size_t)set->classes));
    for (size_t i = 0; i < set->count[PART_TRAIN]; i++)
        trained[set->label[PART_TRAIN][i]] = true;
    for (size_t i = 0; i < set->count[PART_TEST]; i++) {
        const int32_t label = set->label[PART_TEST][i];
        if (!trained[label])
            return lost_class(set, PART_TRAIN, set->class_name[label], strlen(set->class_name[label]));
    }
    return STATUS_OK;
}

/* "val" names a split, but "test tube" and "test_tube" name a class. */
static bool is_only_split_word(const char *name)
{
    for (const char *at = name; *at != '\0'; at++)
        if (!isalnum((unsigned char)*at))
            return false;
    return split_of(name) == SPLIT_VALIDATION || split_of(name) == SPLIT_TEST;
}

/* True if an image of class `label` lies in a subfolder that has the name of another class, as in val/cat/1.jpg. */
static bool holds_classes(const struct data_set *set, const struct listing *train, int32_t label)
{
    for (size_t i = 0; i < train->count; i++) {
        if (train->image[i].label != label)
            continue;
        const char *within = train->image[i].name + strlen(set->class_name[label]) + 1;
        const size_t length = strcspn(within, "/");
        const int32_t inner = within[length] == '/' ? set_find_class(set, within, length) : -1;
        if (inner >= 0 && inner != label)
            return true;
    }
    return false;
}

/* Within train/, a class may have any name. Without train/, a folder test/ with loose images is more likely a split. */
static enum status find_split_among_classes(struct data_set *set, const struct listing *train, bool has_splits)
{
    const struct names classes = {.name = set->class_name, .count = (size_t)set->classes};
    for (int32_t c = 0; c < set->classes; c++) {
        const char *name = set->class_name[c];
        if (!is_only_split_word(name))
            continue;
        if (holds_classes(set, train, c) || (!has_splits && !layout_has_opposite(&classes, name)))
            return set_fault(set, PART_TRAIN,
                             "the folder %s would be trained on as a class: put the class folders into a folder "
                             "train/, and any test images beside that",
                             name);
    }
    return STATUS_OK;
}

/* Links can make the test images the training images. Compare evenly spaced ones with their namesakes. */
static enum status find_linked_images(struct data_set *set, const struct listing *train, const struct listing *test)
{
    constexpr int COMPARED = 16;
    for (size_t i = 0; i < test->count; i += test->count / COMPARED + 1) {
        const struct listed *image = &test->image[i];
        char *tested = nullptr, *trained = nullptr;
        if (image->tar >= 0 && train->tar != nullptr) {
            TRY(format_in(&set->memory, &tested, "%s", test->tar[image->tar].path));
            TRY(format_in(&set->memory, &trained, "%s", train->tar[0].path));
        } else {
            TRY(format_in(&set->memory, &tested, "%s/%s", test->folder, image->name));
            TRY(format_in(&set->memory, &trained, "%s/%s", train->folder, image->name));
        }
        if (file_is_same(tested, trained))
            return set_fault_same_file(set, tested, trained);
    }
    return STATUS_OK;
}

enum status folder_find_faults(struct data_set *set, const struct listing list[PARTS], bool has_splits)
{
    TRY(find_split_among_classes(set, &list[PART_TRAIN], has_splits));
    for (enum part part = PART_TRAIN; part < PARTS; part++) {
        set->left_out[part] += listing_left_out(&list[part]);
        TRY(find_emptied_class(set, part, &list[part]));
    }
    TRY(find_untrained_class(set));
    return find_linked_images(set, &list[PART_TRAIN], &list[PART_TEST]);
}
