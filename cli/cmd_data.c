/* cmd_data.c - chorale data: fetch, index, pack and inspect data sets. */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "base/clock.h"
#include "base/file.h"
#include "base/memory.h"
#include "base/output.h"
#include "base/text.h"
#include "cli/common/program.h"
#include "comm/machine/host.h"
#include "nn/data/check.h"
#include "nn/data/data.h"
#include "nn/data/fetch.h"
#include "nn/data/formats/pack.h"
#include "nn/data/formats/tar_index.h"
#include "nn/data/formats/tar_list.h"
#include "nn/data/loader.h"
#include "nn/data/reader.h"
#include "nn/train/files/checkpoint.h"

static const char head[] =
    "usage: chorale data inspect DATA [--decode]     show counts, classes, sizes and bad images\n"
    "       chorale data inspect CHECKPOINT          verify a checkpoint and print its header as JSON\n"
    "       chorale data pack DATA --out=FILE.pack   convert a data set to one file of raw pixels\n"
    "       chorale data index FOLDER|FILE.tar ...   write an index file next to each tar file\n"
    "       chorale data fetch fashion-mnist         download the default data set into the user's cache\n"
    "DATA is PATH (the format is detected) or FORMAT:PATH, as for chorale train --data.\n"
    "Up to 1 % of the images may be undecodable: training replaces them; evaluation and `pack` skip them.\n";

enum { LEAST_SIZE = 8, PACK_SIZE = 256, DECODE_SIZE = 224, DECODE_IMAGES = 2000, BATCH = 64, MOST_NAMED = 20 };

static const struct option options_table[] = {
    {.key = "out",
     .type = OPTION_STRING,
     .help = "pack: output file, whose name must end in .pack; fetch: output folder (default: in the user's cache)"},
    {.key = "url",
     .type = OPTION_STRING,
     .help = "for chorale data fetch: URL of a mirror of the data set; several URLs, separated by spaces, are tried "
             "in turn"},
    {.key = "image-size",
     .type = OPTION_INT,
     .unit = "pixels",
     .min = LEAST_SIZE,
     .max = 1024,
     .help = "width and height of decoded image files (default for pack: their own size, but at most 256; for inspect "
             "--decode: 224)"},
    {.key = "check-data",
     .type = OPTION_CHOICE,
     .choices = "no|yes",
     .default_text = "yes",
     .help = "for chorale data pack: reject a data set that chorale train would reject"},
    {.key = "images",
     .type = OPTION_INT,
     .min = 1,
     .max = 1e12,
     .help = "for chorale data inspect: check at most this many training images and this many test images (default "
             "all). With --decode, the speed test also loads this many images (default 2000)"},
    {.key = "decode", .type = OPTION_FLAG, .help = "inspect: decode all pixels and measure loading speed"},
    {.key = "loaders",
     .type = OPTION_INT,
     .unit = "threads",
     .min = 1,
     .max = 1024,
     .help = "inspect --decode: number of loading threads (default: try 1, 2, 4, ... up to the core count)"},
    {.key = "seed",
     .type = OPTION_INT,
     .default_text = "1",
     .min = 0,
     .max = 9e15,
     .help = "random seed for crops (inspect --decode) and synthetic images (pack)"},
    {.key = "json", .type = OPTION_FLAG, .help = "inspect: print the result as JSON"},
    {.key = nullptr},
};

static enum status open_data(const struct option_values *options, const char *path, int size, bool checks,
                             struct data **data)
{
    const struct data_request request = {
        .path = path,
        .image_size = option_given(options, "image-size") ? (int)option_int(options, "image-size") : size,
        .seed = (uint64_t)option_int(options, "seed"),
        .unchecked = !checks,
    };
    return data_open(&request, data);
}

/* Fail if the user passed an option that is not in `keys`. Spaces must surround each key, as in " out seed ". */
static enum status allow_options(const struct option_values *options, const char *action, const char *keys)
{
    for (const struct option *option = options_table; option->key != nullptr; option++) {
        char word[32];
        (void)snprintf(word, sizeof word, " %s ", option->key);
        if (option_given(options, option->key) && strstr(keys, word) == nullptr)
            return fail(STATUS_USAGE, "--%s: chorale data %s does not use this option; see chorale data --help",
                        option->key, action);
    }
    return STATUS_OK;
}

/* ---- index ---- */

static const char *outcome(bool scanned, bool stored)
{
    return !scanned ? "is up to date" : stored ? "written" : "not written";
}

static enum status list_file(const char *tar)
{
    struct tar_list list;
    TRY(tar_list(tar, nullptr, nullptr, &list));
    printf("%s: %zu images without .cls, list %s\n", tar, list.images, outcome(list.scanned, list.stored));
    return list.stored ? STATUS_OK : fail_context(STATUS_IO, "data %s.list", tar);
}

/* A flat file without labels gets a list, and also an index, in case it lies among WebDataset shards. */
static enum status index_file(const char *tar)
{
    struct tar_index index;
    bool scanned = false, stored = false;
    const enum tar_contents contents = tar_peek(tar);
    const enum status listing = contents != TAR_SHARD ? list_file(tar) : STATUS_FORMAT;
    if (listing == STATUS_IO)
        return listing;
    const bool listed = listing >= 0;
    if (listed && contents == TAR_FOLDERS)
        return STATUS_OK;
    TRY(tar_index_open(tar, &index, &scanned, &stored));
    struct text why = {};
    tar_describe_left_out(index.odd, &why);
    if (!listed)
        printf("%s: %zu samples, %zu left out%s%s%s, index %s\n", tar, index.count, tar_left_out(index.odd),
               why.length > 0 ? " (" : "", text_string(&why), why.length > 0 ? ")" : "", outcome(scanned, stored));
    text_release(&why);
    tar_index_release(&index);
    return stored ? STATUS_OK : fail_context(STATUS_IO, "data %s.index", tar);
}

/* Index the tar files of a folder and of its subfolders train/, val/ and so on. Add their number to *files. */
static enum status index_folder(struct region *scratch, const char *folder, bool top, size_t *files)
{
    struct names names;
    TRY(folder_names(scratch, folder, nullptr, &names));
    for (size_t i = 0; i < names.count; i++) {
        char *path = nullptr;
        TRY(format_in(scratch, &path, "%s/%s", folder, names.name[i]));
        *files += is_tar(names.name[i]);
        if (is_tar(names.name[i]))
            TRY(index_file(path));
        else if (top && split_of(names.name[i]) != SPLIT_NONE && file_is_folder(path))
            TRY(index_folder(scratch, path, false, files));
    }
    return *files > 0 || !top ? STATUS_OK : fail(STATUS_USAGE, "data %s: no tar files in this folder", folder);
}

static enum status run_index(const struct option_values *options, char **paths, size_t count)
{
    struct region scratch = {};
    enum status status = allow_options(options, "index", " ");
    for (size_t i = 0; status >= 0 && i < count; i++) {
        size_t files = 0;
        status = file_is_folder(paths[i]) ? index_folder(&scratch, paths[i], true, &files) : index_file(paths[i]);
    }
    region_release(&scratch);
    return status;
}

/* ---- fetch ---- */

static enum status fetch_all(const char *url, const char *folder)
{
    for (int file = 0; file < FETCH_FILES; file++) {
        bool downloaded = false;
        TRY(fetch_file(url, file, folder, &downloaded));
        printf("%s/%s: %s, SHA-256 checked\n", folder, fetch_file_name(file), downloaded ? "downloaded" : "present");
        TRY(program_flush());
    }
    return STATUS_OK;
}

static enum status run_fetch(const struct option_values *options, char **names, size_t count)
{
    struct text cache = {};
    const char *url = option_text(options, "url"), *out = option_text(options, "out");
    TRY(allow_options(options, "fetch", " out url "));
    if (count != 1 || strcasecmp(names[0], FETCH_NAME) != 0)
        return fail(STATUS_USAGE,
                    "data fetch: only one data set can be downloaded; use chorale data fetch " FETCH_NAME);
    enum status status = out != nullptr ? fetch_check_folder(out) : fetch_folder(&cache);
    if (status >= 0)
        status = fetch_all(url != nullptr ? url : FETCH_URLS, out != nullptr ? out : text_string(&cache));
    text_release(&cache);
    return status;
}

/* ---- pack ---- */

/* Enlarging small images would only waste space, and would hide their size from training. */
static enum status open_for_packing(const struct option_values *options, const char *path, struct data **data)
{
    const bool checks = strcmp(option_text(options, "check-data"), "yes") == 0;
    struct data_facts facts;
    int side = PACK_SIZE;
    TRY(open_data(options, path, PACK_SIZE, checks, data));
    data_facts(*data, &facts);
    if (facts.is_stretched && checks)
        return fail(STATUS_REFUSED,
                    "data %s: a pack cannot record the range of these 16-bit images, so its models would not fit them: "
                    "train on the image files" DATA_ACCEPT,
                    facts.path);
    if ((facts.traits & DATA_DECODED) != 0 && !option_given(options, "image-size"))
        TRY(data_own_size(*data, &side));
    if (side < PACK_SIZE) {
        data_close(*data);
        TRY(open_data(options, path, side > LEAST_SIZE ? side : LEAST_SIZE, checks, data));
    }
    TRY(data_check(*data, false));
    return data_check(*data, true);
}

static enum status write_pack(const struct data *data, const char *out)
{
    struct stored_images form;
    struct data_facts facts;
    struct pack_written written;
    data_form(data, &form);
    data_facts(data, &facts);
    TRY(pack_write(data, out, &written));
    printf("%s: %zu + %zu images of %d x %d x %d bytes in %d classes, %zu of %zu left out (can't be decoded)%s%s\n",
           out, written.train, written.test, form.height, form.width, form.channels, data_classes(data),
           written.left_out, data_train_count(data) + data_test_count(data), facts.notes[0] != '\0' ? "; " : "",
           facts.notes);
    return STATUS_OK;
}

static enum status run_pack(const struct option_values *options, char **paths, size_t count)
{
    struct data *data = nullptr;
    const char *out = option_text(options, "out");
    TRY(allow_options(options, "pack", " out image-size seed check-data "));
    if (count != 1)
        return fail(STATUS_USAGE, "data pack: expected exactly one data set; see chorale data --help");
    if (out == nullptr || !ends_with(out, ".pack"))
        return fail(STATUS_USAGE, "data pack: --out=FILE.pack is required, and the name must end in .pack");
    TRY(output_check_new("--out", out));
    enum status status = open_for_packing(options, paths[0], &data);
    if (status >= 0)
        status = write_pack(data, out);
    data_close(data);
    return status;
}

/* ---- inspect: contents ---- */

struct inspection {
    const struct option_values *options;
    struct data *data;
    struct data_facts facts;
    size_t *of_class[2]; /* images per class, for training and test */
    size_t looked, bad;
    int width[2], height[2]; /* minimum, maximum */
    json_t *named;           /* names and errors of the first MOST_NAMED bad images */
    json_t *faults;          /* the errors with which chorale train would reject the set */
    json_t *rates;           /* loading speed for each thread count */
};

static void widen(int range[2], int value)
{
    if (range[0] == 0 || value < range[0])
        range[0] = value;
    if (value > range[1])
        range[1] = value;
}

static enum status name_bad(struct inspection *inspection, bool test, size_t index)
{
    struct text name = {};
    if (inspection->bad++ >= MOST_NAMED)
        return STATUS_OK;
    data_name(inspection->data, test, index, &name);
    json_t *row = json_pack("{so so}", "name", json_name(text_string(&name)), "why", json_name(status_message()));
    const bool added = json_array_append_new(inspection->named, row) == 0 && !name.failed;
    text_release(&name);
    return added ? STATUS_OK : fail(STATUS_NO_MEMORY, "out of memory for the list of bad images");
}

/* Count the labels of the training or test set, then check all its images or an evenly spaced subset. */
static enum status check_part(struct inspection *inspection, bool test)
{
    const struct option_values *options = inspection->options;
    const size_t count = test ? data_test_count(inspection->data) : data_train_count(inspection->data);
    TRY(NEW(inspection->of_class[test], (size_t)data_classes(inspection->data)));
    for (size_t i = 0; i < count; i++)
        inspection->of_class[test][data_label(inspection->data, test, i)]++;
    size_t wanted = option_given(options, "images") ? (size_t)option_int(options, "images") : count;
    struct data_scratch *scratch = nullptr;
    enum status status = data_scratch_open(inspection->data, &scratch);
    wanted = wanted < count ? wanted : count;
    for (size_t k = 0; status >= 0 && k < wanted; k++) {
        const size_t index = k * (count / wanted) + k * (count % wanted) / wanted;
        int width = 0, height = 0;
        status =
            data_check_image(inspection->data, scratch, test, index, option_flag(options, "decode"), &width, &height);
        inspection->looked++;
        if (status == STATUS_FORMAT) {
            status = name_bad(inspection, test, index);
        } else if (status >= 0) {
            widen(inspection->width, width);
            widen(inspection->height, height);
        }
    }
    data_scratch_close(scratch);
    return status;
}

/* Judge the set as chorale train does. */
static enum status find_faults(struct inspection *inspection)
{
    for (int test = 0; test < 2; test++) {
        const enum status status = data_check(inspection->data, test);
        if (status != STATUS_REFUSED)
            TRY(status);
        else if (json_array_append_new(inspection->faults, json_name(status_message())) != 0)
            return fail(STATUS_NO_MEMORY, "out of memory for the list of faults");
    }
    return STATUS_OK;
}

/* ---- inspect: loading speed ---- */

static enum status time_loaders(const struct inspection *inspection, int threads, double *rate)
{
    const struct option_values *options = inspection->options;
    const size_t samples = data_train_count(inspection->data);
    size_t images = option_given(options, "images") ? (size_t)option_int(options, "images") : DECODE_IMAGES;
    images = images < samples ? images : samples;
    const int batch = images < BATCH ? (int)images : BATCH;
    const struct data_order order = {
        .seed = (uint64_t)option_int(options, "seed"), .samples = samples, .workers = 1, .batch = batch};
    const struct loader_request request = {.data = inspection->data,
                                           .batch = batch,
                                           .batches = images / (size_t)batch,
                                           .order = &order,
                                           .stored = true,
                                           .threads = threads,
                                           .ahead = 2,
                                           .held = 1};
    struct loader *loader = nullptr;
    const struct batch *made = nullptr;
    const uint64_t before = clock_ns();
    enum status status = loader_open(&request, &loader);
    for (uint64_t b = 0; status >= 0 && b < request.batches; b++) {
        status = loader_next(loader, &made);
        if (status >= 0)
            loader_done(loader);
    }
    loader_close(loader);
    *rate = (double)request.batches * batch / ((double)(clock_ns() - before) * 1e-9);
    return status;
}

static enum status measure(struct inspection *inspection)
{
    const struct option_values *options = inspection->options;
    const int cores = host_cores();
    const bool given = option_given(options, "loaders");
    int threads = given ? (int)option_int(options, "loaders") : 1;
    inspection->rates = json_array();
    for (;;) {
        double rate = 0;
        TRY(time_loaders(inspection, threads, &rate));
        if (json_array_append_new(inspection->rates,
                                  json_pack("{si so}", "loaders", threads, "images_per_s", json_number(rate))) != 0)
            return fail(STATUS_NO_MEMORY, "out of memory for the loading speeds");
        if (given || threads == cores)
            return STATUS_OK;
        threads = 2 * threads < cores ? 2 * threads : cores;
    }
}

/* ---- inspect: output ---- */

/* Control characters are printed as '?', so that the name stays on one line. */
static void print_name(const char *name)
{
    for (const char *at = name; *at != '\0'; at++)
        (void)putchar((unsigned char)*at < ' ' || *at == 127 ? '?' : *at);
}

static void print_class(const struct inspection *inspection, int c)
{
    printf("  %d ", c);
    print_name(inspection->facts.class_name != nullptr ? inspection->facts.class_name[c] : "");
    printf(": %zu + %zu\n", inspection->of_class[0][c], inspection->of_class[1][c]);
}

static void print_classes(const struct inspection *inspection)
{
    const int classes = data_classes(inspection->data);
    printf("classes, with training and test images (hash %016llx):\n",
           (unsigned long long)inspection->facts.class_hash);
    if (classes <= MOST_NAMED) {
        for (int c = 0; c < classes; c++)
            print_class(inspection, c);
        return;
    }
    int least = 0, most = 0;
    for (int c = 1; c < classes; c++) {
        least = inspection->of_class[0][c] < inspection->of_class[0][least] ? c : least;
        most = inspection->of_class[0][c] > inspection->of_class[0][most] ? c : most;
    }
    print_class(inspection, least);
    printf("  ...\n");
    print_class(inspection, most);
}

static void print_text(const struct inspection *inspection)
{
    const struct data_facts *facts = &inspection->facts;
    printf("%s %s: %zu + %zu images in %d classes%s%s\n", facts->format, facts->path,
           data_train_count(inspection->data), data_test_count(inspection->data), data_classes(inspection->data),
           facts->notes[0] != '\0' ? "; " : "", facts->notes);
    print_classes(inspection);
    printf("looked at %zu: widths %d to %d, heights %d to %d pixels; %zu bad\n", inspection->looked,
           inspection->width[0], inspection->width[1], inspection->height[0], inspection->height[1], inspection->bad);
    for (size_t i = 0; i < json_array_size(inspection->named); i++) {
        const json_t *row = json_array_get(inspection->named, i);
        printf("  ");
        print_name(json_string_value(json_object_get(row, "name")));
        printf(": %s\n", json_string_value(json_object_get(row, "why")));
    }
    if (inspection->bad > MOST_NAMED)
        printf("  ...\n");
    for (size_t i = 0; i < json_array_size(inspection->faults); i++) {
        printf("training would fail: ");
        print_name(json_string_value(json_array_get(inspection->faults, i)));
        printf("\n");
    }
    if (inspection->rates == nullptr)
        return;
    printf("decoding to %d x %d, augmentation %s, measured:\n%8s %12s\n", data_size(inspection->data),
           data_size(inspection->data), facts->augment, "loaders", "images/s");
    for (size_t i = 0; i < json_array_size(inspection->rates); i++) {
        const json_t *row = json_array_get(inspection->rates, i);
        printf("%8d %12.1f\n", (int)json_integer_value(json_object_get(row, "loaders")),
               json_number_value(json_object_get(row, "images_per_s")));
    }
}

static enum status print_json(const struct inspection *inspection)
{
    const struct data_facts *facts = &inspection->facts;
    const int classes = data_classes(inspection->data);
    json_t *names = facts->class_name != nullptr ? json_array() : json_null(),
           *counts[2] = {json_array(), json_array()};
    for (int c = 0; c < classes; c++) {
        if (facts->class_name != nullptr)
            (void)json_array_append_new(names, json_name(facts->class_name[c]));
        for (int test = 0; test < 2; test++)
            (void)json_array_append_new(counts[test], json_integer((json_int_t)inspection->of_class[test][c]));
    }
    char hash[17];
    (void)snprintf(hash, sizeof hash, "%016llx", (unsigned long long)facts->class_hash);
    json_t *document =
        json_pack("{ss so so sI sI si so ss so so sI sI sO s[ii] s[ii] sO? sO}", "format", facts->format, "path",
                  json_name(facts->path), "notes", json_name(facts->notes), "train_images",
                  (json_int_t)data_train_count(inspection->data), "test_images",
                  (json_int_t)data_test_count(inspection->data), "classes", classes, "class_names", names, "class_hash",
                  hash, "train_images_of_class", counts[0], "test_images_of_class", counts[1], "looked_at",
                  (json_int_t)inspection->looked, "bad_images", (json_int_t)inspection->bad, "bad", inspection->named,
                  "width", inspection->width[0], inspection->width[1], "height", inspection->height[0],
                  inspection->height[1], "decode", inspection->rates, "faults", inspection->faults);
    return program_print_json(document);
}

static enum status inspect(struct inspection *inspection, const char *path)
{
    const struct option_values *options = inspection->options;
    TRY(open_data(options, path, DECODE_SIZE, true, &inspection->data));
    data_facts(inspection->data, &inspection->facts);
    if (strcmp(inspection->facts.format, "pack") == 0)
        TRY(pack_check(inspection->facts.path));
    TRY(check_part(inspection, false));
    TRY(check_part(inspection, true));
    TRY(find_faults(inspection));
    const bool is_too_damaged = inspection->bad > 0 && json_array_size(inspection->faults) > 0;
    if (option_flag(options, "decode") && !is_too_damaged)
        TRY(measure(inspection));
    if (option_flag(options, "json"))
        return print_json(inspection);
    print_text(inspection);
    return program_flush();
}

static enum status inspect_checkpoint(const char *path)
{
    struct checkpoint *checkpoint = nullptr;
    TRY(checkpoint_open(path, &checkpoint));
    enum status status = checkpoint_verify(checkpoint);
    if (status >= 0)
        status = json_print(stdout, checkpoint_header(checkpoint));
    checkpoint_close(checkpoint);
    return status;
}

static enum status run_inspect(const struct option_values *options, char **paths, size_t count)
{
    if (count != 1)
        return fail(STATUS_USAGE, "data inspect: expected exactly one data set; see chorale data --help");
    if (checkpoint_is(paths[0])) {
        TRY(allow_options(options, "inspect CHECKPOINT", " json "));
        return inspect_checkpoint(paths[0]);
    }
    if (option_flag(options, "decode"))
        TRY(allow_options(options, "inspect", " images image-size decode loaders seed json "));
    else
        TRY(allow_options(options, "inspect without --decode", " images json "));
    struct inspection inspection = {.options = options, .named = json_array(), .faults = json_array()};
    enum status status = inspect(&inspection, paths[0]);
    json_decref(inspection.named);
    json_decref(inspection.faults);
    free(inspection.of_class[0]);
    free(inspection.of_class[1]);
    json_decref(inspection.rates);
    data_close(inspection.data);
    return status;
}

/* ---- the command ---- */

static enum status act(const struct option_values *options, char **words, size_t count)
{
    static const char *const names[] = {"inspect", "pack", "index", "fetch"};
    static enum status (*const run[])(const struct option_values *, char **, size_t) = {run_inspect, run_pack,
                                                                                        run_index, run_fetch};
    enum { ACTIONS = countof(names) };
    if (count == 0)
        return fail(STATUS_USAGE,
                    "chorale data needs an action: use inspect, pack, index or fetch (see chorale data --help)");
    for (int i = 0; i < ACTIONS; i++) {
        if (strcmp(words[0], names[i]) != 0)
            continue;
        if (count < 2 && run[i] != run_fetch)
            return fail(STATUS_USAGE, "data %s: a path is missing; see chorale data --help", words[0]);
        return run[i](options, words + 1, count - 1);
    }
    const char *near = nearest_spelling(words[0], names, ACTIONS);
    return fail(STATUS_USAGE, "data %s: unknown action: %s%s", words[0],
                near != nullptr ? "did you mean " : "use inspect, pack, index or fetch", near != nullptr ? near : "");
}

int cmd_data(int argc, char **argv)
{
    struct option_values options;
    char **words = nullptr;
    size_t count = 0;
    int exit_code = 0;
    struct text usage = {};
    text_addf(&usage, "%sFormats:\n", head);
    for (size_t i = 0; readers[i] != nullptr; i++) {
        text_addf(&usage, "  %-10s ", readers[i]->name);
        option_wrap(&usage, 13, readers[i]->summary);
        text_add(&usage, "\n");
    }
    const bool parsed =
        program_options(text_string(&usage), OPTION_TABLES(options_table), argc, argv, &options, &words, &exit_code);
    text_release(&usage);
    if (!parsed)
        return exit_code;
    while (words[count] != nullptr)
        count++;
    const enum status status = act(&options, words, count);
    if (status < 0)
        exit_code = program_error(status);
    free(words);
    option_values_release(&options);
    return exit_code;
}
