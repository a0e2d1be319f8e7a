/* labels.c - searches for a label file, and matches its rows with images and its labels with classes.
 *
 * In a table, the image comes first and its class second, unless a header names the columns (label_table.c). A class
 * number means what a train.txt with lines such as "cat/001.jpg 3" says. Without that file, classes count from 0 in
 * alphabetical order, by a sorted list such as synsets.txt or else by their folders. If the folders' names suggest
 * other numbers (class_numbers.h), the labels must fit only one of the two readings. */
#include "nn/data/formats/labels.h"

#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "nn/data/class_numbers.h"
#include "nn/data/data.h"
#include "nn/data/faults.h"
#include "nn/data/formats/label_table.h"

enum { NO_LABEL = -1, OTHER_CLASS = -2, MOST_PLACES = 16, MOST_NUMBERS = 1000000, IMAGENET_IMAGES = 50000 };
#define DIGITS "0123456789"

/* An image's base name without its ending. Label files name images with and without folder and ending. */
struct key {
    const char *name;
    size_t length, image;
};

struct search {
    struct region memory;
    const struct data_set *set;
    const struct source *source;
    struct listing *list;
    struct key *key;          /* one per image, sorted */
    const char **said;        /* per image, the label as the current file spells it, or NULL */
    char *place[MOST_PLACES]; /* the folders that can hold label files */
    size_t places;
    bool as_frame;         /* read tables with label_table_read_frame() */
    const char *numbering; /* how the current file's class numbers were read, for the note */
};

/* ---- names ---- */

static struct key key_of(const char *path)
{
    const char *name = base_name(path);
    const size_t length = image_kind_of(name) != IMAGE_KINDS ? (size_t)(strrchr(name, '.') - name) : strlen(name);
    return (struct key){.name = name, .length = length};
}

static int by_key(const void *a, const void *b)
{
    const struct key *one = a, *other = b;
    const int order = memcmp(one->name, other->name, one->length < other->length ? one->length : other->length);
    return order != 0 ? order : (one->length > other->length) - (one->length < other->length);
}

/* Return the value of a string of digits, or -1. */
static long number_of(const char *text)
{
    const size_t digits = strspn(text, DIGITS);
    return digits > 0 && digits < 10 && text[digits] == '\0' ? strtol(text, nullptr, 10) : -1;
}

static bool starts_with_wnid(const char *text)
{
    return text[0] == 'n' && strspn(text + 1, DIGITS) == 8 && (text[9] == '\0' || text[9] == ' ');
}

/* In Kaggle's files a box follows the WordNet ID, and in lists of classes a description does. */
static int32_t class_of(const struct data_set *set, const char *label)
{
    const int32_t whole = set_find_class(set, label, strlen(label));
    return whole < 0 && starts_with_wnid(label) ? set_find_class(set, label, 9) : whole;
}

static enum status find_file(struct search *search, const char *const *names, char **path)
{
    for (; *names != nullptr; names++)
        for (size_t p = 0; p < search->places; p++)
            if (path_has(search->place[p], *names))
                return format_in(&search->memory, path, "%s/%s", search->place[p], *names);
    *path = nullptr;
    return STATUS_OK;
}

static enum status read_table(struct search *search, const char *path, struct label_table *table)
{
    return (search->as_frame ? label_table_read_frame : label_table_read)(&search->memory, path, table);
}

/* ---- matching rows with images ---- */

/* True if the row names a folder of another split, as in train/1.jpg. */
static bool is_of_other_split(const struct search *search, const char *path)
{
    for (const char *slash = strchr(path, '/'); slash != nullptr; path = slash + 1, slash = strchr(path, '/')) {
        char folder[16];
        (void)snprintf(folder, sizeof folder, "%.*s", (int)(slash - path), path);
        if (split_of(folder) != SPLIT_NONE && strchr(slash + 1, '/') == nullptr)
            return split_of(folder) != search->source->split;
        if (strcmp(folder, "train") == 0)
            return true;
    }
    return false;
}

static enum status match_by_name(struct search *search, const char *path, const struct label_table *table)
{
    const size_t count = search->list->count;
    for (size_t r = 0; r < table->count; r++) {
        const struct label_row *row = &table->row[r];
        const struct key wanted = key_of(row->first);
        const struct key *key = bsearch(&wanted, search->key, count, sizeof wanted, by_key);
        if (key == nullptr || row->second[0] == '\0' || is_of_other_split(search, row->first))
            continue;
        if ((key > search->key && by_key(key - 1, key) == 0) ||
            (key + 1 < search->key + count && by_key(key + 1, key) == 0))
            return fail(STATUS_FORMAT, "%s: line %zu: several images are named %s; rename them", path, r + 1,
                        row->first);
        if (row->more && number_of(row->second) >= 0)
            return fail(STATUS_FORMAT, "%s: line %zu has more than an image and its class number", path, r + 1);
        const char **said = &search->said[key->image];
        if (*said != nullptr && strcmp(*said, row->second) != 0)
            return fail(STATUS_FORMAT, "%s: line %zu gives %s a second label", path, r + 1, row->first);
        *said = row->second;
    }
    return STATUS_OK;
}

/* Line N labels ILSVRC2012_val_N. Other names don't define an order: val_10 can come before or after val_2. */
static enum status match_by_line(struct search *search, const char *path, const struct label_table *table)
{
    size_t highest = 0;
    for (size_t r = 0; r < table->count; r++)
        if (!starts_with_wnid(table->row[r].first) && class_of(search->set, table->row[r].first) < 0)
            return fail(STATUS_FORMAT, "%s: line %zu names no class; write an image and its class on each line", path,
                        r + 1);
    for (size_t i = 0; i < search->list->count; i++) {
        const char *name = base_name(search->list->image[i].name), *digits = strstr(name, "_val_");
        if (digits == nullptr || strspn(digits + 5, DIGITS) != 8 || strncmp(name, "ILSVRC2010", 10) == 0)
            return fail(STATUS_FORMAT, "%s has no image names, and %s is not named like ILSVRC2012_val_00000001.JPEG",
                        path, name);
        const size_t line = strtoul(digits + 5, nullptr, 10);
        if (line < 1 || line > table->count)
            return fail(STATUS_FORMAT, "%s has %zu lines, so none is for %s", path, table->count, name);
        search->said[i] = table->row[line - 1].first;
        highest = line > highest ? line : highest;
    }
    if (table->count != highest && table->count != IMAGENET_IMAGES)
        return fail(STATUS_FORMAT, "%s has %zu lines, but the last image has the number %zu", path, table->count,
                    highest);
    return STATUS_OK;
}

/* ---- class numbers ---- */

struct numbering {
    int32_t *class_of; /* per number: a class, OTHER_CLASS, or NO_LABEL if the number is unknown */
    size_t numbers;
};

static enum status make_numbering(struct search *search, size_t numbers, struct numbering *numbering)
{
    numbering->numbers = numbers;
    TRY(NEW_IN(&search->memory, numbering->class_of, numbers));
    for (size_t n = 0; n < numbers; n++)
        numbering->class_of[n] = NO_LABEL;
    return STATUS_OK;
}

/* A list of training images, with lines "CLASS/NAME.JPEG NUMBER", shows which class each number means. */
static enum status numbering_of_train_list(struct search *search, const char *path, struct numbering *numbering)
{
    struct label_table table;
    size_t known = 0;
    TRY(read_table(search, path, &table));
    TRY(make_numbering(search, MOST_NUMBERS, numbering));
    for (size_t r = 0; r < table.count; r++) {
        const char *name = table.row[r].first, *end = strrchr(name, '/'), *folder = end;
        const long number = number_of(table.row[r].second);
        if (end == nullptr || number < 0 || number >= MOST_NUMBERS)
            continue;
        while (folder > name && folder[-1] != '/')
            folder--;
        const int32_t found = set_find_class(search->set, folder, (size_t)(end - folder));
        const int32_t label = found >= 0 ? found : OTHER_CLASS;
        if (numbering->class_of[number] != NO_LABEL && numbering->class_of[number] != label)
            return fail(STATUS_FORMAT, "%s: line %zu gives the number %ld to a second class", path, r + 1, number);
        numbering->class_of[number] = label;
        known += found >= 0;
    }
    if (known == 0)
        numbering->numbers = 0;
    return STATUS_OK;
}

/* A list of all classes lets a subset of them use the full set's numbers. Tools number either its lines or its sorted
 * names, so an unsorted list is ambiguous. */
static enum status numbering_of_class_list(struct search *search, const char *path, struct numbering *numbering)
{
    struct label_table table;
    int32_t next = 0;
    TRY(label_table_read(&search->memory, path, &table));
    TRY(make_numbering(search, table.count, numbering));
    for (size_t r = 0; r < table.count; r++) {
        const int32_t found = class_of(search->set, table.row[r].first);
        if ((found >= 0 && found != next++) ||
            (r > 0 && next > 0 && strcmp(table.row[r - 1].first, table.row[r].first) >= 0))
            return fail(STATUS_FORMAT,
                        "%s does not list the classes in sorted order, so class numbers are ambiguous; use class names "
                        "as labels",
                        path);
        numbering->class_of[r] = found >= 0 ? found : OTHER_CLASS;
    }
    if (next == 0)
        numbering->numbers = 0;
    return STATUS_OK;
}

/* Without a list of training images, the numbers must span all classes. Otherwise they could count from 1, or belong to
 * another set of classes. */
static enum status check_span(const char *path, const struct label_table *table, size_t classes)
{
    long least = MOST_NUMBERS, most = -1;
    for (size_t r = 0; r < table->count; r++) {
        const long number = number_of(table->row[r].second);
        least = number >= 0 && number < least ? number : least;
        most = number > most ? number : most;
        /* The development kit's order, counted from 0, would pass the test below. */
        if (classes == DEVKIT_CLASSES && number == 489 &&
            strstr(table->row[r].first, "ILSVRC2012_val_00000001") != nullptr)
            return fail(STATUS_FORMAT, "%s numbers the classes in the development kit's order; use the kit itself",
                        path);
    }
    if (least == 0 && (size_t)most + 1 == classes)
        return STATUS_OK;
    return fail(STATUS_FORMAT, "%s has the class numbers %ld to %ld, not 0 to %zu; use class names as labels", path,
                least, most, classes - 1);
}

/* Number the classes as their names do, if that explains all labels and uses the lowest and the highest class. */
static enum status numbering_of_names(struct search *search, const struct label_table *table, const long *number,
                                      struct numbering *numbering)
{
    long least = MOST_NUMBERS, most = -1;
    bool uses_least = false, uses_most = false, explains_all = true;
    TRY(make_numbering(search, MOST_NUMBERS, numbering));
    for (int32_t c = 0; c < search->set->classes; c++) {
        if (number[c] < 0 || number[c] >= MOST_NUMBERS)
            continue;
        numbering->class_of[number[c]] = c;
        least = number[c] < least ? number[c] : least;
        most = number[c] > most ? number[c] : most;
    }
    for (size_t r = 0; r < table->count; r++) {
        const long label = number_of(table->row[r].second);
        uses_least = uses_least || label == least;
        uses_most = uses_most || label == most;
        explains_all = explains_all && label <= most && (label < 0 || numbering->class_of[label] != NO_LABEL);
    }
    if (!uses_least || !uses_most || !explains_all)
        numbering->numbers = 0;
    return STATUS_OK;
}

static enum status numbering_of_folders(struct search *search, const char *path, const struct label_table *table,
                                        struct numbering *numbering)
{
    const struct data_set *set = search->set;
    const bool reads_names = set->rules > DATA_RULES_HIGH_BYTE;
    long *number = nullptr;
    TRY(NEW_IN(&search->memory, number, (size_t)set->classes));
    const bool has_numbers = reads_names && class_numbers_of_names(set, number);
    const enum status spans = check_span(path, table, (size_t)set->classes);
    if (spans < 0 && has_numbers) {
        TRY(numbering_of_names(search, table, number, numbering));
        search->numbering = ", whose numbers are those in the classes' names";
        return numbering->numbers > 0 ? STATUS_OK : spans;
    }
    TRY(spans);
    const int early = reads_names ? class_out_of_order(set, has_numbers ? number : nullptr) : -1;
    if (early >= 0)
        return fail(
            STATUS_FORMAT,
            "%s: the class numbers are ambiguous, because %s is sorted before %s: use class names as labels, or "
            "add a train.txt with lines such as CLASS/1.jpg NUMBER",
            path, set->class_name[early], set->class_name[early + 1]);
    TRY(make_numbering(search, (size_t)set->classes, numbering));
    for (int32_t c = 0; c < set->classes; c++)
        numbering->class_of[c] = c;
    return STATUS_OK;
}

static enum status find_numbering(struct search *search, const char *path, const struct label_table *table,
                                  struct numbering *numbering)
{
    static const char *const train_lists[] = {"train.txt", "train_list.txt", "train_map.txt", "train.csv", nullptr};
    static const char *const class_lists[] = {
        "LOC_synset_mapping.txt", "synsets.txt", "synset_words.txt", "classes.txt", "wnids.txt", nullptr};
    char *other = nullptr;
    for (int c = 0; c < search->set->classes; c++)
        if (number_of(search->set->class_name[c]) >= 0)
            return fail(STATUS_FORMAT, "%s: the class folders are named by numbers, but some labels name none of them",
                        path);
    TRY(find_file(search, train_lists, &other));
    if (other != nullptr)
        TRY(numbering_of_train_list(search, other, numbering));
    search->numbering = ", numbered as in the list of training images";
    if (numbering->numbers > 0)
        return STATUS_OK;
    search->numbering = ", whose numbers are taken to count the sorted classes from 0";
    TRY(find_file(search, class_lists, &other));
    if (other != nullptr)
        TRY(numbering_of_class_list(search, other, numbering));
    if (numbering->numbers == 0)
        return numbering_of_folders(search, path, table, numbering);
    return check_span(path, table, numbering->numbers);
}

/* Turn the labels in `said` into classes. `table` is NULL if they can't be numbers. */
static enum status resolve(struct search *search, const char *path, const struct label_table *table)
{
    struct listed *image = search->list->image;
    struct numbering numbering = {.numbers = 0};
    size_t labelled = 0;
    bool numbers = false;
    for (size_t i = 0; i < search->list->count; i++) {
        const char *said = search->said[i];
        const int32_t label = said != nullptr ? class_of(search->set, said) : NO_LABEL;
        image[i].label = said != nullptr && said[0] != '\0' && label < 0 ? OTHER_CLASS : label;
        numbers = numbers || (table != nullptr && image[i].label == OTHER_CLASS && number_of(said) >= 0);
    }
    if (numbers)
        TRY(find_numbering(search, path, table, &numbering));
    for (size_t i = 0; i < search->list->count; i++) {
        if (numbers && search->said[i] != nullptr) {
            const long number = number_of(search->said[i]);
            image[i].label = number >= 0 && (size_t)number < numbering.numbers ? numbering.class_of[number] : NO_LABEL;
            if (image[i].label == NO_LABEL)
                return fail(STATUS_FORMAT, "%s: the label %s of %s is not the number of a class", path, search->said[i],
                            image[i].name);
        }
        labelled += image[i].label >= 0;
    }
    return labelled > 0 ? STATUS_OK : fail(STATUS_FORMAT, "%s gives none of these images a training class", path);
}

/* ---- the kinds of files ---- */

static bool has_one_column(const struct label_table *table)
{
    for (size_t r = 0; r < table->count; r++)
        if (table->row[r].second[0] != '\0')
            return false;
    return true;
}

static enum status use_names(struct search *search, const char *path)
{
    struct label_table table;
    TRY(read_table(search, path, &table));
    TRY(match_by_name(search, path, &table));
    return resolve(search, path, &table);
}

static enum status use_names_or_lines(struct search *search, const char *path)
{
    struct label_table table;
    TRY(read_table(search, path, &table));
    const bool lines = has_one_column(&table);
    TRY(lines ? match_by_line(search, path, &table) : match_by_name(search, path, &table));
    return resolve(search, path, lines ? nullptr : &table);
}

static enum status use_devkit(struct search *search, const char *path, const struct devkit *devkit,
                              struct label_table *truth)
{
    for (size_t r = 0; r < truth->count; r++) {
        const long number = number_of(truth->row[r].first);
        if (number < 1 || number > DEVKIT_CLASSES || devkit->wnid[number] == nullptr || truth->row[r].second[0] != '\0')
            return fail(STATUS_FORMAT, "%s: line %zu is not the number of a class of the development kit", path, r + 1);
        truth->row[r].first = devkit->wnid[number];
    }
    TRY(match_by_line(search, path, truth));
    return resolve(search, path, nullptr);
}

static enum status use_truth(struct search *search, const char *path)
{
    static const char *const maps[] = {"meta.mat", "map_clsloc.txt", "meta_clsloc.mat", nullptr};
    struct label_table truth;
    struct devkit devkit;
    char *map = nullptr;
    TRY(label_table_read(&search->memory, path, &truth));
    if (starts_with_wnid(truth.row[0].first))
        return use_names_or_lines(search, path);
    TRY(find_file(search, maps, &map));
    if (map == nullptr)
        return fail(
            STATUS_FORMAT,
            "%s has the development kit's own class numbers; put the kit's meta.mat or map_clsloc.txt next to it",
            path);
    TRY(devkit_read(&search->memory, map, &devkit));
    return use_devkit(search, path, &devkit, &truth);
}

static enum status use_archive(struct search *search, const char *path)
{
    struct label_table truth = {.count = 0};
    struct devkit devkit;
    TRY(devkit_read_archive(&search->memory, path, &devkit, &truth));
    return use_devkit(search, path, &devkit, &truth);
}

static enum status use_xml(struct search *search, const char *folder)
{
    for (size_t k = 0; k < search->list->count; k++) {
        const struct key *key = &search->key[k];
        char *path = nullptr;
        TRY(format_in(&search->memory, &path, "%s/%.*s.xml", folder, (int)key->length, key->name));
        if (file_exists(path))
            TRY(label_of_xml(&search->memory, path, &search->said[key->image]));
    }
    return resolve(search, folder, nullptr);
}

/* ---- the search ---- */

typedef enum status use_fn(struct search *search, const char *path);

/* In the order of preference: class names come before class numbers. A leading * stands for each of the split's names.
 * Files with `own` apply to a test split only if they lie in its own folder. */
static const struct label_file {
    const char *name;
    use_fn *use;
    bool own;
} files[] = {
    {"LOC_val_solution.csv", use_names, true},
    {"*_annotations.txt", use_names, false},
    {"imagenet_2012_validation_synset_labels.txt", use_names_or_lines, true},
    {"synset_labels.txt", use_names_or_lines, true},
    {"ILSVRC2012_validation_ground_truth.txt", use_truth, true},
    {"ILSVRC2014_clsloc_validation_ground_truth.txt", use_truth, true},
    {"ILSVRC2015_clsloc_validation_ground_truth.txt", use_truth, true},
    {"ILSVRC2012_devkit_t12.tar.gz", use_archive, true},
    {"ILSVRC2012_devkit_t12.tar", use_archive, true},
    {"Annotations/CLS-LOC/*/", use_xml, false},
    {"Annotations/*/", use_xml, false},
    {"*.txt", use_names_or_lines, false},
    {"*.csv", use_names, false},
    {"*_list.txt", use_names, false},
    {"*_map.txt", use_names, false},
    {"*_labels.txt", use_names_or_lines, false},
    {"*_labels.csv", use_names, false},
    {"labels.txt", use_names, true},
    {"labels.csv", use_names, true},
};

static void add_notes(const struct search *search, const char *path)
{
    struct data_set *set = search->list->set;
    size_t without = 0, others = 0;
    for (size_t i = 0; i < search->list->count; i++) {
        without += search->list->image[i].label == NO_LABEL;
        others += search->list->image[i].label == OTHER_CLASS;
    }
    set->left_out[PART_TEST] = without;
    set->of_other_classes = others;
    text_addf(set_note(set), "test labels from %s%s", path, search->numbering);
    if (without > 0)
        text_addf(set_note(set), "%zu test image%s left out (no label)", without, plural(without));
    if (others > 0)
        text_addf(set_note(set), "%zu test image%s left out (not of a training class)", others, plural(others));
}

static enum status use_file(struct search *search, const char *path, use_fn *use, bool as_frame)
{
    memset(search->said, 0, search->list->count * sizeof *search->said);
    search->numbering = "";
    search->as_frame = as_frame;
    return use(search, path);
}

/* The first two columns come first, because a column `label` can hold descriptions beside the classes' names. */
static enum status try_file(struct search *search, const char *path, use_fn *use, bool *found)
{
    if (*found || !file_exists(path))
        return STATUS_OK;
    enum status status = use_file(search, path, use, false);
    if (status == STATUS_FORMAT && search->set->rules > DATA_RULES_PLAIN_LABELS &&
        (use == use_names || use == use_names_or_lines))
        status = use_file(search, path, use, true);
    if (status == STATUS_NO_MEMORY)
        return status;
    *found = status >= 0;
    if (*found) {
        add_notes(search, path);
        return STATUS_OK;
    }
    text_addf(set_note(search->list->set), "labels not used: %s", status_message());
    if (search->source->split != SPLIT_VALIDATION)
        return STATUS_OK;
    return set_fault(search->list->set, PART_TEST, "the validation labels can't be used: %s", status_message());
}

static enum status try_places(struct search *search, const struct label_file *file, bool *found)
{
    static const char *const validation[] = {"val", "validation", "valid", nullptr}, *const test[] = {"test", nullptr};
    const bool validates = search->source->split == SPLIT_VALIDATION;
    const char *star = strchr(file->name, '*');
    const size_t places = validates || !file->own ? search->places : search->source->tars.count == 0;
    for (size_t p = 0; p < places; p++)
        for (const char *const *word = validates && star != nullptr ? validation : test; *word != nullptr; word++) {
            char *path = nullptr;
            TRY(star == nullptr ? format_in(&search->memory, &path, "%s/%s", search->place[p], file->name)
                                : format_in(&search->memory, &path, "%s/%.*s%s%s", search->place[p],
                                            (int)(star - file->name), file->name, *word, star + 1));
            TRY(try_file(search, path, file->use, found));
        }
    return STATUS_OK;
}

static enum status add_places(struct search *search, const char *root, const char *const *below)
{
    for (; *below != nullptr; below++)
        TRY(format_in(&search->memory, &search->place[search->places++], "%s%s", root, *below));
    return STATUS_OK;
}

static enum status prepare(struct search *search, const char *root)
{
    static const char *const itself[] = {"", nullptr};
    static const char *const usual[] = {"", "/meta", "/data", "/devkit/data", "/ILSVRC2012_devkit_t12/data", nullptr};
    static const char *const kaggle[] = {"/../../..", "/../..", "/../../devkit/data", nullptr};
    const struct listing *list = search->list;
    if (search->source->tars.count == 0)
        TRY(add_places(search, search->source->path, itself));
    TRY(add_places(search, root, usual));
    if (path_has(root, "../CLS-LOC/train/"))
        TRY(add_places(search, root, kaggle));
    TRY(NEW_IN(&search->memory, search->key, list->count));
    for (size_t i = 0; i < list->count; i++) {
        search->key[i] = key_of(list->image[i].name);
        search->key[i].image = i;
    }
    qsort(search->key, list->count, sizeof *search->key, by_key);
    return NEW_IN(&search->memory, search->said, list->count);
}

/* ImageNet's archive of bounding boxes unpacks to val/NAME.xml. */
static enum status try_xml_beside(struct search *search, const char *root, bool *found)
{
    char *folder = nullptr, *name = nullptr;
    if (search->source->tars.count > 0)
        TRY(format_in(&search->memory, &folder, "%s/%s", root, search->source->split == SPLIT_TEST ? "test" : "val"));
    const char *path = folder != nullptr ? folder : search->source->path;
    TRY(format_in(&search->memory, &name, "%.*s.xml", (int)search->key[0].length, search->key[0].name));
    return path_has(path, name) ? try_file(search, path, use_xml, found) : STATUS_OK;
}

enum status labels_find(const char *root, const struct source *source, struct listing *list, bool *found)
{
    struct search search = {.set = list->set, .source = source, .list = list};
    *found = false;
    if (list->count == 0)
        return STATUS_OK;
    enum status status = prepare(&search, root);
    for (size_t f = 0; status >= 0 && f < countof(files); f++)
        status = try_places(&search, &files[f], found);
    if (status >= 0)
        status = try_xml_beside(&search, root, found);
    region_release(&search.memory);
    return status;
}
