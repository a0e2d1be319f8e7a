/* state_dict.c - a model as a safetensors file, with the names and shapes of torchvision's and timm's state_dict().
 *
 * The metadata has chorale_model, classes, class_names (a JSON list), training_set, image_size, and mean and std (JSON
 * lists for red, green and blue). The model's input is (value / 255 - mean) / std.
 * A reader ignores the name parts that DDP, torch.compile and Lightning add, and a prefix that all names share. */
#include <limits.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "base/memory.h"
#include "comm/kernels/combine.h"
#include "nn/data/reader.h"
#include "nn/train/weights/safetensors.h"
#include "nn/train/weights/weights.h"

enum { USUAL_SIZE = 224, NAME_BYTES = 128, CONFIG_MOST = 1 << 20 };
#define COUNTER ".num_batches_tracked" /* PyTorch reads it only for a batch norm without momentum */

/* ---- the tensors of a model ---- */

struct entry {
    char name[NAME_BYTES];
    const struct layer *layer;
    json_t *shape;
    size_t offset, count; /* in weights->values */
    bool in_head, is_variance;
};

struct entries {
    struct entry *entry;
    size_t count;
};

static void add_entry(struct entries *list, const struct layer *layer, const char *part, struct entry entry)
{
    const int out = layer->out_channels, in = layer->in_channels;
    (void)snprintf(entry.name, sizeof entry.name, "%s.%s", layer->name, part);
    if (layer->kind == LAYER_BATCH_NORM || strcmp(part, "bias") == 0)
        entry.shape = json_pack("[i]", out);
    else if (layer->kind == LAYER_CONV)
        entry.shape = json_pack("[iiii]", out, in, layer->kernel, layer->kernel);
    else
        entry.shape = json_pack("[ii]", out, in * layer->in_height * layer->in_width);
    entry.layer = layer;
    list->entry[list->count++] = entry;
}

static enum status list_entries(const struct model *model, struct entries *list)
{
    TRY(NEW(list->entry, 2 * (size_t)model->tensors));
    for (const struct layer *layer = model->layer; layer < model->layer + model->layers; layer++) {
        const size_t state = model->parameters + layer->state_offset, channels = (size_t)layer->out_channels;
        for (int t = 0; t < layer->tensors; t++)
            add_entry(list, layer, t == 0 ? "weight" : "bias",
                      (struct entry){.offset = model->tensor[layer->first_tensor + t].offset,
                                     .count = model->tensor[layer->first_tensor + t].count,
                                     .in_head = layer == &model->layer[model->layers - 1]});
        if (layer->kind != LAYER_BATCH_NORM)
            continue;
        add_entry(list, layer, "running_mean", (struct entry){.offset = state, .count = channels});
        add_entry(list, layer, "running_var",
                  (struct entry){.offset = state + channels, .count = channels, .is_variance = true});
    }
    return STATUS_OK;
}

static void release_entries(struct entries *list)
{
    for (size_t k = 0; k < list->count; k++)
        json_decref(list->entry[k].shape);
    free(list->entry);
    *list = (struct entries){.count = 0};
}

/* ---- reading ---- */

struct reading {
    struct safetensors file;
    json_t *tensors; /* by their plain names, and without the counters */
    json_t *about;   /* the metadata, with parsed values */
    struct entries list;
};

/* DDP, torch.compile and Lightning wrap a model, or parts of it, in modules with these names. */
static void plain_name(const char *name, struct text *plain)
{
    static const char *const wrappers[] = {"module.", "_orig_mod.", "model."};
    text_clear(plain);
    for (size_t length; *name != '\0'; name += length) {
        bool wraps = false;
        length = strcspn(name, ".");
        length += name[length] == '.';
        for (size_t k = 0; k < countof(wrappers); k++)
            wraps |= strlen(wrappers[k]) == length && memcmp(wrappers[k], name, length) == 0;
        text_add_bytes(plain, name, wraps ? 0 : length);
    }
}

/* Find the modules that begin the plain names of all tensors, such as "backbone.". No model of ours has such a prefix. */
static void find_prefix(json_t *tensors, struct text *prefix)
{
    struct text plain = {};
    size_t length = SIZE_MAX;
    const char *name;
    json_t *tensor;
    json_object_foreach(tensors, name, tensor)
    {
        plain_name(name, &plain);
        if (length == SIZE_MAX)
            text_add(prefix, text_string(&plain));
        size_t shared = 0;
        for (size_t i = 0; i < length && i < plain.length && text_string(prefix)[i] == plain.data[i]; i++)
            if (plain.data[i] == '.')
                shared = i + 1;
        length = shared;
    }
    if (length < prefix->length) {
        prefix->data[length] = '\0';
        prefix->length = length;
    }
    text_release(&plain);
}

static enum status check_naming(const json_t *tensors)
{
    const char *name;
    json_t *tensor;
    json_object_foreach((json_t *)tensors, name, tensor)
    {
        if (ends_with(name, "embedder.embedder.convolution.weight"))
            return fail(STATUS_FORMAT,
                        "its tensors have the names of the library transformers: use weights with the names of "
                        "timm or torchvision, such as timm/resnet50.a1_in1k");
    }
    return STATUS_OK;
}

static enum status index_tensors(struct reading *reading)
{
    struct text plain = {}, prefix = {};
    TRY(check_naming(reading->file.tensors));
    find_prefix(reading->file.tensors, &prefix);
    enum status status = text_check(&prefix);
    const char *name;
    json_t *tensor;
    reading->tensors = json_object();
    json_object_foreach(reading->file.tensors, name, tensor)
    {
        plain_name(name, &plain);
        if (status < 0 || ends_with(text_string(&plain), COUNTER))
            continue;
        const char *key = plain.length >= prefix.length ? text_string(&plain) + prefix.length : "";
        if (json_object_get(reading->tensors, key) != nullptr)
            status = fail(STATUS_FORMAT, "tensor %.200s appears twice: save only one model", key);
        else if (plain.failed || json_object_set(reading->tensors, key, tensor) != 0)
            status = fail(STATUS_NO_MEMORY, "out of memory for the names of the tensors");
    }
    text_release(&plain);
    text_release(&prefix);
    return status;
}

static const json_t *shape_of(const struct reading *reading, const char *name)
{
    return json_object_get(json_object_get(reading->tensors, name), "shape");
}

/* Find the network that has the largest share of its tensors in common with the file. */
static enum status guess_model(struct reading *reading, char name[NAME_BYTES])
{
    double best = 0.5;
    for (const char *names = MODEL_CHOICES; *names != '\0'; names += *names == '|') {
        char candidate[NAME_BYTES];
        struct model *model;
        size_t common = 0;
        names += snprintf(candidate, sizeof candidate, "%.*s", (int)strcspn(names, "|"), names);
        TRY(model_create(candidate, 1, USUAL_SIZE, &model));
        const enum status status = list_entries(model, &reading->list);
        for (const struct entry *entry = reading->list.entry; entry < reading->list.entry + reading->list.count;
             entry++)
            common += entry->in_head || json_equal(entry->shape, shape_of(reading, entry->name));
        const double share = 2.0 * (double)common / (double)(reading->list.count + json_object_size(reading->tensors));
        release_entries(&reading->list);
        model_destroy(model);
        TRY(status);
        if (share > best)
            memcpy(name, candidate, sizeof candidate);
        best = share > best ? share : best;
    }
    return name[0] != '\0' ? STATUS_OK
                           : fail(STATUS_FORMAT,
                                  "its tensors fit none of %s: to see the first difference, pass the file and --model "
                                  "to chorale eval",
                                  MODEL_CHOICES);
}

/* timm describes its files in a config.json beside them. Other programs' files of that name lack "pretrained_cfg". */
static enum status read_config(const char *path, const char *model, json_t *about)
{
    char name[PATH_MAX], *text = nullptr;
    size_t length = 0;
    json_error_t error;
    enum status status = STATUS_OK;
    (void)snprintf(name, sizeof name, "%.*sconfig.json", (int)(base_name(path) - path), path);
    if (!file_is_plain(name))
        return STATUS_OK;
    TRY(file_read(name, CONFIG_MOST, &text, &length));
    json_t *config = json_loadb(text, length, 0, &error), *input = json_object_get(config, "pretrained_cfg");
    const char *architecture = json_string_value(json_object_get(config, "architecture"));
    if (config == nullptr)
        status =
            fail(STATUS_FORMAT, "%s, line %d: %s: correct the file, or move it away", name, error.line, error.text);
    else if (input != nullptr && architecture != nullptr && strcmp(architecture, model) != 0)
        status = fail(STATUS_FORMAT, "%s describes \"%.100s\", not %s: move it away if it belongs to other weights",
                      name, architecture, model);
    (void)json_object_set(about, "mean", json_object_get(input, "mean"));
    (void)json_object_set(about, "std", json_object_get(input, "std"));
    (void)json_object_set(about, "image_size", json_array_get(json_object_get(input, "input_size"), 1));
    json_decref(config);
    free(text);
    return status;
}

/* Metadata values are texts. Ours hold JSON. */
static enum status read_metadata(struct reading *reading)
{
    static const char *const keys[] = {"classes", "image_size", "mean", "std", "class_names", "training_set"};
    for (size_t k = 0; k < countof(keys); k++) {
        const char *text = json_string_value(json_object_get(reading->file.metadata, keys[k]));
        if (text != nullptr &&
            json_object_set_new(reading->about, keys[k], json_loads(text, JSON_DECODE_ANY, nullptr)) != 0)
            return fail(STATUS_FORMAT, "\"%s\" in its metadata is not JSON: correct or remove it", keys[k]);
    }
    return STATUS_OK;
}

static int as_int(const json_t *number)
{
    const double value = json_number_value(number);
    return value < 0 || value > INT_MAX ? 0 : (int)value;
}

/* The last layer's weight has one row per class. */
static enum status create_model(struct reading *reading, const char *name, struct weights *weights)
{
    const json_t *size = json_object_get(reading->about, "image_size"),
                 *stated = json_object_get(reading->about, "classes");
    struct model *one;
    TRY(model_create(name, 1, size != nullptr ? as_int(size) : USUAL_SIZE, &one));
    const json_t *rows = json_array_get(shape_of(reading, one->tensor[one->tensors - 2].name), 0);
    const int classes = rows != nullptr ? as_int(rows) : 1, side = one->image_size;
    weights->headless = rows == nullptr && shape_of(reading, one->tensor[one->tensors - 1].name) == nullptr;
    model_destroy(one);
    if (rows != nullptr && stated != nullptr && as_int(stated) != classes)
        return fail(STATUS_FORMAT, "its last layer has %d classes, which contradicts its metadata: correct that",
                    classes);
    return model_create(name, classes, side, &weights->model);
}

static enum status describe(struct reading *reading, const char *wanted, struct weights *weights)
{
    const char *stated = json_string_value(json_object_get(reading->file.metadata, "chorale_model"));
    char name[NAME_BYTES] = "";
    reading->about = json_object();
    if (stated != nullptr || wanted != nullptr)
        (void)snprintf(name, sizeof name, "%s", stated != nullptr ? stated : wanted);
    else
        TRY(guess_model(reading, name));
    if (stated != nullptr)
        TRY(read_metadata(reading));
    else
        TRY(read_config(text_string(&weights->path), name, reading->about));
    const bool own =
        json_object_get(reading->about, "mean") != nullptr || json_object_get(reading->about, "std") != nullptr;
    weights->normalisation = DATA_IMAGENET;
    weights->assumes_imagenet = !own && stated == nullptr;
    weights->has_normalisation = own || weights->assumes_imagenet;
    if (own && !weights_parse_normalisation(reading->about, &weights->normalisation))
        return fail(STATUS_FORMAT, "\"mean\" or \"std\" in %s is invalid: each needs three numbers",
                    stated != nullptr ? "its metadata" : "the config.json next to it");
    weights->class_names = json_incref(json_object_get(reading->about, "class_names"));
    weights->training_set = weights_parse_training_set(reading->about);
    const enum status status = create_model(reading, name, weights);
    return status == STATUS_USAGE ? STATUS_FORMAT : status;
}

static enum status wrong_shape(const struct entry *entry, const json_t *shape, const char *model)
{
    char ours[NAME_BYTES] = "", theirs[NAME_BYTES] = "";
    (void)json_dumpb(entry->shape, ours, sizeof ours - 1, 0);
    (void)json_dumpb(shape, theirs, sizeof theirs - 1, 0);
    return fail(STATUS_FORMAT, "tensor %s has the shape %s, but %s needs %s: check --model", entry->name, theirs, model,
                ours);
}

/* This precedes the allocation, whose size the file's length then bounds. */
static enum status check_entries(const struct reading *reading, const struct weights *weights)
{
    const struct entry *first = reading->list.entry, *end = first + reading->list.count, *entry;
    const char *name, *model = weights->model->name;
    json_t *tensor;
    for (entry = first; entry < end && !(entry->in_head && weights->headless); entry++) {
        const json_t *shape = shape_of(reading, entry->name);
        if (shape == nullptr)
            return fail(STATUS_FORMAT, "tensor %s of %s is missing: save the whole state_dict(), or check --model",
                        entry->name, model);
        if (!json_equal(shape, entry->shape))
            return wrong_shape(entry, shape, model);
    }
    json_object_foreach(reading->tensors, name, tensor)
    {
        for (entry = first; entry < end && strcmp(entry->name, name) != 0;)
            entry++;
        if (entry == end)
            return fail(STATUS_FORMAT, "tensor %.200s is not part of %s: check --model", name, model);
    }
    return STATUS_OK;
}

static enum status read_entry(const struct reading *reading, const struct entry *entry, float *to)
{
    TRY(safetensors_read(&reading->file, json_object_get(reading->tensors, entry->name), to));
    bool valid = all_finite(to, entry->count);
    for (size_t i = 0; entry->is_variance && i < entry->count; i++)
        valid = valid && to[i] >= 0;
    return valid ? STATUS_OK
                 : fail(STATUS_FORMAT, "it has values that are %snot finite: use other weights",
                        entry->is_variance ? "negative or " : "");
}

static enum status read_file(struct reading *reading, const char *model, struct weights *weights)
{
    TRY(safetensors_open(text_string(&weights->path), &reading->file));
    TRY(index_tensors(reading));
    TRY(describe(reading, model, weights));
    TRY(list_entries(weights->model, &reading->list));
    TRY(check_entries(reading, weights));
    TRY(NEW(weights->values, weights->model->parameters + weights->model->state));
    for (const struct entry *entry = reading->list.entry; entry < reading->list.entry + reading->list.count; entry++) {
        const enum status status = entry->in_head && weights->headless
                                       ? STATUS_OK
                                       : read_entry(reading, entry, weights->values + entry->offset);
        if (status < 0)
            return fail_context(status, "tensor %s", entry->name);
    }
    return STATUS_OK;
}

enum status weights_from_safetensors(const char *model, struct weights *weights)
{
    struct reading reading = {.tensors = nullptr};
    const enum status status = read_file(&reading, model, weights);
    safetensors_close(&reading.file);
    json_decref(reading.tensors);
    json_decref(reading.about);
    release_entries(&reading.list);
    return status;
}

/* ---- writing ---- */

/* Class names are left out if they would make the header too long. Nine digits restore each float. */
static json_t *metadata_of(const struct weights *weights)
{
    const struct model *model = weights->model;
    json_t *about = json_pack("{si si sO*}", "classes", model->classes, "image_size", model->image_size, "class_names",
                              weights->class_names);
    json_t *metadata = json_pack("{ss ss}", "format", "pt", "chorale_model", model->name), *value;
    const char *key;
    if (weights->has_normalisation)
        about = weights_add_normalisation(about, &weights->normalisation);
    about = weights_add_training_set(about, weights->training_set);
    json_object_foreach(about, key, value)
    {
        char *text = json_dumps(value, JSON_ENCODE_ANY | JSON_REAL_PRECISION(9));
        if (text == nullptr || strlen(text) < SAFETENSORS_HEADER_MOST / 4)
            metadata = JSON_EXTEND(metadata, {key, json_string(text)});
        free(text);
    }
    json_decref(about);
    return metadata;
}

static enum status write_entries(const char *path, const struct weights *weights, const struct entries *list,
                                 struct region *memory)
{
    static const int64_t zero = 0;
    struct safetensors_tensor *tensor;
    size_t count = 0;
    TRY(NEW_IN(memory, tensor, 2 * list->count));
    for (const struct entry *entry = list->entry; entry < list->entry + list->count; entry++) {
        char *name;
        if (!entry->is_variance)
            continue;
        TRY(format_in(memory, &name, "%s" COUNTER, entry->layer->name));
        tensor[count++] = (struct safetensors_tensor){.name = name, .dtype = "I64", .data = &zero};
    }
    json_t *scalar = json_array(), *metadata = metadata_of(weights);
    for (size_t k = 0; k < count; k++)
        tensor[k].shape = scalar;
    for (const struct entry *entry = list->entry; entry < list->entry + list->count; entry++)
        if (!entry->in_head || !weights->headless)
            tensor[count++] =
                (struct safetensors_tensor){entry->name, "F32", entry->shape, weights->values + entry->offset};
    const enum status status = safetensors_write(path, tensor, count, metadata);
    json_decref(scalar);
    json_decref(metadata);
    return status;
}

enum status weights_write(const char *path, const struct weights *weights)
{
    struct entries list = {.count = 0};
    struct region memory = {};
    if (!all_finite(weights->values, weights->model->parameters + weights->model->state))
        return fail(STATUS_FORMAT, "%s: the model has values that are not finite: lower --lr", path);
    enum status status = list_entries(weights->model, &list);
    if (status >= 0)
        status = write_entries(path, weights, &list, &memory);
    release_entries(&list);
    region_release(&memory);
    return status;
}
