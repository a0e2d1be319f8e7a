/* faults.c - see faults.h. */
#include "nn/data/faults.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/file.h"

enum { FAULT_BYTES = 700, NAME_BYTES = 100 };

enum status set_fault(struct data_set *set, enum part part, const char *format, ...)
{
    char line[FAULT_BYTES];
    va_list arguments;
    if (set->fault[part] != nullptr)
        return STATUS_OK;
    va_start(arguments, format);
    (void)vsnprintf(line, sizeof line, format, arguments);
    va_end(arguments);
    into_one_line(line);
    return format_in(&set->memory, &set->fault[part], "%s", line);
}

enum status set_fault_same_file(struct data_set *set, const char *tested, const char *trained)
{
    return set_fault(
        set, PART_TEST,
        "%s is the same file as %s, so training images would be tested: use other images, or train with --holdout=N",
        tested, trained);
}

enum status set_find_unused_split(struct data_set *set, const char *root)
{
    struct names names;
    TRY(folder_names(&set->memory, root, nullptr, &names));
    for (size_t i = 0; set->unused_split == nullptr && i < names.count; i++) {
        const char *name = names.name[i];
        char *path = nullptr;
        TRY(format_in(&set->memory, &path, "%s/%s", root, name));
        const bool may_hold_images = is_archive(name) || (file_is_folder(path) && !is_archive_litter(name));
        if (may_hold_images && split_of(name) != SPLIT_TRAIN)
            set->unused_split = path;
    }
    return STATUS_OK;
}

size_t images_tolerated(size_t count)
{
    return count >= 100 ? count / 100 : 1;
}

static const char *name_class(const struct data_set *set, int label, char name[NAME_BYTES])
{
    if (set->class_name != nullptr)
        return set->class_name[label];
    (void)snprintf(name, NAME_BYTES, "%d", label);
    return name;
}

static enum status find_left_out(struct data_set *set, enum part part)
{
    const size_t all = set->count[part] + set->left_out[part];
    if (set->left_out[part] <= images_tolerated(all))
        return STATUS_OK;
    return set_fault(set, part, "%zu of %zu %s images are left out (%.400s): correct or remove them",
                     set->left_out[part], all, part_name(part), text_string(&set->notes));
}

/* A class that only the other part has is suspect if images of this part were dropped. */
static enum status find_lost_class(struct data_set *set, enum part part, const bool *here, const bool *elsewhere)
{
    char name[NAME_BYTES];
    const size_t dropped = set->left_out[part] + (part == PART_TEST ? set->of_other_classes : 0);
    for (int c = 0; dropped > 0 && c < set->classes; c++)
        if (elsewhere[c] && !here[c])
            return set_fault(set, part, "class %s has no %s image, and some are left out (%.400s): correct them",
                             name_class(set, c, name), part_name(part), text_string(&set->notes));
    return STATUS_OK;
}

static bool has_single_class(const struct data_set *set, enum part part)
{
    for (size_t i = 1; i < set->count[part]; i++)
        if (set->label[part][i] != set->label[part][0])
            return false;
    return set->count[part] > (part == PART_TRAIN ? 0 : 1);
}

enum status set_find_single_class(struct data_set *set)
{
    char name[NAME_BYTES];
    const bool is_only_tested = set->count[PART_TRAIN] == 0;
    const bool has_folders = strcmp(set->reader->name, reader_folder.name) == 0;
    for (enum part part = PART_TRAIN; !is_only_tested && part < PARTS; part++)
        if (has_single_class(set, part))
            TRY(set_fault(set, part, "all %s images belong to the class %s, so an accuracy would mean nothing: %s",
                          part_name(part), name_class(set, set->label[part][0], name),
                          has_folders ? "put one folder of images per class directly into train/ and val/"
                                      : "correct the labels"));
    return STATUS_OK;
}

enum status set_find_faults(struct data_set *set)
{
    bool *used[PARTS];
    for (enum part part = PART_TRAIN; part < PARTS; part++) {
        TRY(NEW_IN(&set->memory, used[part], (size_t)set->classes));
        for (size_t i = 0; i < set->count[part]; i++)
            used[part][set->label[part][i]] = true;
    }
    for (enum part part = PART_TRAIN; part < PARTS; part++) {
        TRY(find_left_out(set, part));
        TRY(find_lost_class(set, part, used[part], used[part == PART_TRAIN ? PART_TEST : PART_TRAIN]));
    }
    return STATUS_OK;
}
