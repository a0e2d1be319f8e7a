/* tar.c - WebDataset: a folder of tar files (tar_index.h), optionally with class names in classes.txt. Each file name
 * must contain the word train, val or test, as in imagenet1k-validation-00.tar, or the files must lie in subfolders with
 * such names. Samples are ordered by shard name, then by position. */
#include <ctype.h>
#include <stdcountof.h>
#include <string.h>
#include <strings.h>

#include "base/file.h"
#include "nn/data/data.h"
#include "nn/data/faults.h"
#include "nn/data/formats/tar_index.h"
#include "nn/data/formats/tar_list.h"
#include "nn/data/reader.h"

constexpr uint64_t LARGEST_IMAGE = (uint64_t)1 << 30;

struct shard {
    struct data_file file;
    size_t until; /* cumulative sample count */
    struct tar_index index;
};

struct tar {
    struct shard *shard[PARTS];
    size_t shards[PARTS];
};

static bool is_compressed(const char *name)
{
    return is_archive(name) && !is_tar(name) && !ends_with(name, ".zip");
}

/* Classify a tar file by the last word of its name that starts with "train", "val" or "test". */
static enum split split_of_shard(const char *name)
{
    static const struct {
        const char *word;
        enum split split;
    } words[] = {{"train", SPLIT_TRAIN}, {"val", SPLIT_VALIDATION}, {"test", SPLIT_TEST}};
    enum split split = SPLIT_NONE;
    for (const char *at = name; *at != '\0'; at++)
        for (size_t k = 0; k < countof(words); k++)
            if ((at == name || !isalpha((unsigned char)at[-1])) &&
                strncasecmp(at, words[k].word, strlen(words[k].word)) == 0)
                split = words[k].split;
    return split;
}

static bool is_train(const char *name)
{
    return is_tar(name) && split_of_shard(name) == SPLIT_TRAIN;
}

static bool is_validation(const char *name)
{
    return is_tar(name) && split_of_shard(name) == SPLIT_VALIDATION;
}

static bool is_validation_or_test(const char *name)
{
    return is_validation(name) || (is_tar(name) && split_of_shard(name) == SPLIT_TEST);
}

static bool is_neither(const char *name)
{
    return is_tar(name) && split_of_shard(name) == SPLIT_NONE;
}

/* Compressed files are recognised too, so that tar_open() can explain why they are unusable. */
static bool is_any(const char *name)
{
    return is_tar(name) || is_compressed(name);
}

/* Under DATA_RULES_FLAT the name must begin with the word. */
static bool begins_with_train(const char *name)
{
    return is_tar(name) && strncmp(name, "train", 5) == 0;
}

static bool begins_with_test(const char *name)
{
    return is_tar(name) && (strncmp(name, "val", 3) == 0 || strncmp(name, "test", 4) == 0);
}

/* List the shards of the first subfolder of a split that has some, as paths relative to `folder`. */
static enum status shards_below(struct region *region, const char *folder, enum split split, struct names *shards)
{
    struct names below;
    *shards = (struct names){.count = 0};
    TRY(folder_subfolders(region, folder, &below));
    for (size_t f = 0; shards->count == 0 && f < below.count; f++) {
        char *path = nullptr;
        if (split_of(below.name[f]) != split)
            continue;
        TRY(format_in(region, &path, "%s/%s", folder, below.name[f]));
        TRY(folder_names(region, path, is_tar, shards));
        for (size_t s = 0; s < shards->count; s++)
            TRY(format_in(region, &shards->name[s], "%s/%s", below.name[f], shards->name[s]));
    }
    return STATUS_OK;
}

static enum status list_shards(struct region *region, const char *folder, int rules, struct names shards[PARTS])
{
    const bool begins = rules == DATA_RULES_FLAT;
    TRY(folder_names(region, folder, begins ? begins_with_train : is_train, &shards[PART_TRAIN]));
    if (rules > DATA_RULES_UNCHECKED) /* Earlier rules join the validation and the test shards. */
        TRY(folder_names(region, folder, is_validation, &shards[PART_TEST]));
    if (shards[PART_TEST].count == 0)
        TRY(folder_names(region, folder, begins ? begins_with_test : is_validation_or_test, &shards[PART_TEST]));
    if (shards[PART_TRAIN].count > 0)
        return STATUS_OK;
    TRY(shards_below(region, folder, SPLIT_TRAIN, &shards[PART_TRAIN]));
    if (shards[PART_TEST].count == 0)
        TRY(shards_below(region, folder, SPLIT_VALIDATION, &shards[PART_TEST]));
    return shards[PART_TEST].count > 0 ? STATUS_OK : shards_below(region, folder, SPLIT_TEST, &shards[PART_TEST]);
}

bool tar_has_training(const char *folder)
{
    struct region scratch = {};
    struct names shards[PARTS] = {{.count = 0}};
    bool any = false;
    const bool listed = list_shards(&scratch, folder, DATA_RULES_NEWEST, shards) >= 0;
    for (size_t s = 0; listed && !any && s < shards[PART_TRAIN].count; s++) {
        char *path = nullptr;
        any =
            format_in(&scratch, &path, "%s/%s", folder, shards[PART_TRAIN].name[s]) >= 0 && tar_peek(path) == TAR_SHARD;
    }
    region_release(&scratch);
    return any;
}

static bool recognises(const char *path)
{
    struct region scratch = {};
    struct names names;
    const bool any = (folder_names(&scratch, path, is_any, &names) >= 0 && names.count > 0) ||
                     (shards_below(&scratch, path, SPLIT_TRAIN, &names) >= 0 && names.count > 0);
    region_release(&scratch);
    return any;
}

/* Keep the samples that the set's rules and this build read. Add the number of the others to *unread. */
static enum status select_samples(struct data_set *set, const char *path, struct tar_index *index, size_t *unread)
{
    const bool first_only = set->rules == DATA_RULES_FLAT;
    if (first_only && index->first_end == 0) {
        tar_index_release(index);
        TRY(tar_index_scan(path, index));
    }
    const size_t count = index->count;
    index->count = 0;
    for (size_t i = 0; i < count && (!first_only || index->sample[i].offset <= index->first_end); i++) {
        const struct tar_sample sample = index->sample[i];
        set->has_jpeg = set->has_jpeg || sample.kind == IMAGE_JPEG;
        if (set_reads(set, sample.kind))
            index->sample[index->count++] = sample;
        else
            ++*unread;
    }
    return STATUS_OK;
}

static enum status open_part(const char *folder, struct names names, struct data_set *set, enum part part)
{
    struct tar *tar = set->state;
    size_t samples = 0, at = 0, unread = 0, odd[TAR_ODDS] = {};
    bool all_stored = true;
    TRY(NEW_IN(&set->memory, tar->shard[part], names.count));
    tar->shards[part] = names.count;
    for (size_t s = 0; s < names.count; s++) {
        struct shard *shard = &tar->shard[part][s];
        bool scanned = false, stored = true;
        char *path = nullptr;
        TRY(format_in(&set->memory, &path, "%s/%s", folder, names.name[s]));
        TRY(tar_index_open(path, &shard->index, &scanned, &stored));
        TRY(select_samples(set, path, &shard->index, &unread));
        TRY(set_open_file(set, path, &shard->file));
        all_stored = all_stored && stored;
        samples += shard->index.count;
        shard->until = samples;
        for (enum tar_odd k = 0; k < TAR_ODDS; k++)
            odd[k] += shard->index.odd[k];
    }
    TRY(set_labels(set, part, samples));
    for (size_t s = 0; s < names.count; s++)
        for (size_t i = 0; i < tar->shard[part][s].index.count; i++)
            set->label[part][at++] = tar->shard[part][s].index.sample[i].label;
    set->left_out[part] = tar_left_out(odd) + unread;
    if (tar_left_out(odd) > 0) {
        text_addf(set_note(set), "left out of the %s images: ", part_name(part));
        tar_describe_left_out(odd, &set->notes);
    }
    if (unread > 0)
        text_addf(set_note(set), "%zu %s image%s left out (%s)", unread, part_name(part), plural(unread),
                  set_why_unread(set));
    if (odd[TAR_TWICE] > 0)
        text_addf(set_note(set), "%zu %s sample%s with a duplicate key in the same shard", odd[TAR_TWICE],
                  part_name(part), plural(odd[TAR_TWICE]));
    if (!all_stored)
        text_add(set_note(set), "FILE.tar.index can't be written or is not chorale's, so every run scans the shards");
    return STATUS_OK;
}

/* Warn about ignored tar files. The filter which() selects these files, and `why` is the reason to print. */
static enum status note_others(const char *folder, struct data_set *set, bool (*which)(const char *), const char *why)
{
    struct names names;
    TRY(folder_names(&set->memory, folder, which, &names));
    if (names.count > 0)
        text_addf(set_note(set), "%zu tar file%s left out, %s: %s%s", names.count, plural(names.count), why,
                  names.name[0], names.count > 1 ? ", ..." : "");
    return STATUS_OK;
}

/* Compressed shards of a split in use would silently be missing from it. */
static enum status find_compressed_shards(const char *folder, struct data_set *set)
{
    struct names names;
    TRY(folder_names(&set->memory, folder, is_compressed, &names));
    for (size_t i = 0; i < names.count; i++) {
        const char *name = names.name[i];
        const enum split split = split_of_shard(name);
        char *unpacked = nullptr;
        TRY(format_in(&set->memory, &unpacked, "%.*s%s", (int)(strrchr(name, '.') - name), name,
                      ends_with(name, ".tgz") ? ".tar" : ""));
        if ((split == SPLIT_TRAIN || split == SPLIT_VALIDATION) && !path_has(folder, unpacked))
            TRY(set_fault(set, split == SPLIT_TRAIN ? PART_TRAIN : PART_TEST,
                          "the shard %s is compressed, so its images would be left out: unpack it to %s", name,
                          unpacked));
    }
    return STATUS_OK;
}

static enum status find_linked_shards(struct data_set *set)
{
    const struct tar *tar = set->state;
    if (tar->shards[PART_TEST] == 0)
        return STATUS_OK;
    const char *tested = tar->shard[PART_TEST][0].file.path;
    for (size_t s = 0; s < tar->shards[PART_TRAIN]; s++)
        if (file_is_same(tested, tar->shard[PART_TRAIN][s].file.path))
            return set_fault_same_file(set, tested, tar->shard[PART_TRAIN][s].file.path);
    return STATUS_OK;
}

/* Test shards without any label are common in downloads. They count as no test set, like a flat test/. */
static void forget_unlabelled_tests(struct data_set *set, const struct names *shards)
{
    if (set->count[PART_TEST] > 0 || shards->count == 0)
        return;
    if (split_of_shard(shards->name[0]) == SPLIT_TEST)
        set->left_out[PART_TEST] = 0;
}

static enum status tar_open(const char *folder, struct data_set *set)
{
    struct tar *tar = nullptr;
    struct names shards[PARTS] = {{.count = 0}};
    TRY(NEW_IN(&set->memory, tar, 1));
    set->state = tar;
    TRY(list_shards(&set->memory, folder, set->rules, shards));
    TRY(open_part(folder, shards[PART_TRAIN], set, PART_TRAIN));
    if (!set->skips_test)
        TRY(open_part(folder, shards[PART_TEST], set, PART_TEST));
    TRY(note_others(folder, set, is_compressed, "compressed (unpack them to .tar)"));
    TRY(note_others(folder, set, is_neither, "without train, val or test in their names"));
    if (tar->shards[PART_TRAIN] == 0)
        return fail(STATUS_IO, "data %s: found no train*.tar%s%s", folder, set->notes.length > 0 ? ": " : "",
                    text_string(&set->notes));
    if (tar->shards[PART_TEST] == 0 && set->count[PART_TRAIN] > 0 && !set->skips_test)
        text_add(set_note(set), "no val*.tar or test*.tar: nothing is evaluated");
    forget_unlabelled_tests(set, &shards[PART_TEST]);
    if (set->count[PART_TEST] == 0)
        TRY(set_find_unused_split(set, folder));
    TRY(find_compressed_shards(folder, set));
    TRY(find_linked_shards(set));
    return set_class_names(set, folder, "classes.txt");
}

static void tar_close(struct data_set *set)
{
    struct tar *tar = set->state;
    for (int part = 0; part < PARTS; part++)
        for (size_t s = 0; s < tar->shards[part]; s++)
            tar_index_release(&tar->shard[part][s].index);
}

/* Find sample `index` and return its shard. */
static const struct shard *find(const struct tar *tar, enum part part, size_t index, const struct tar_sample **sample)
{
    const struct shard *shards = tar->shard[part];
    size_t low = 0, high = tar->shards[part] - 1;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        if (index < shards[middle].until)
            high = middle;
        else
            low = middle + 1;
    }
    *sample = &shards[low].index.sample[index - (shards[low].until - shards[low].index.count)];
    return &shards[low];
}

static enum status tar_encoded(const struct data_set *set, enum part part, size_t index, struct bytes *bytes)
{
    const struct tar_sample *sample = nullptr;
    const struct shard *shard = find(set->state, part, index, &sample);
    if (sample->length > LARGEST_IMAGE)
        return fail(STATUS_FORMAT, "data %s: byte %llu: an image of %llu bytes exceeds the limit of 1 GiB",
                    shard->file.path, (unsigned long long)sample->offset, (unsigned long long)sample->length);
    TRY(bytes_reserve(bytes, (size_t)sample->length));
    return data_file_read(&shard->file, sample->offset, bytes->data, bytes->length);
}

static uint64_t tar_length(const struct data_set *set, enum part part, size_t index)
{
    const struct tar_sample *sample = nullptr;
    (void)find(set->state, part, index, &sample);
    return sample->length;
}

static void tar_name(const struct data_set *set, enum part part, size_t index, struct text *text)
{
    const struct tar_sample *sample = nullptr;
    const struct shard *shard = find(set->state, part, index, &sample);
    text_addf(text, "%s byte %llu", shard->file.path, (unsigned long long)sample->offset);
}

const struct reader reader_tar = {
    .name = "tar",
    .summary = "WebDataset: train*.tar and val*.tar or test*.tar of KEY.jpg and KEY.cls",
    .photographs = true,
    .recognises = recognises,
    .open = tar_open,
    .close = tar_close,
    .encoded = tar_encoded,
    .length = tar_length,
    .name_of = tar_name,
};
