/* profile.c - reads compute-time profiles.
 *
 * A profile without a line `kind` describes a GPU, unless its `device` begins with "cpu", or chorale.simulate 0.4.0
 * recorded it on a CPU. The line `model` may have classes= and image_size=. Its batch=0 means that the layers' times
 * are never scaled.
 *
 * With layers, a bucket holds whole tensors, and stays within the bucket size unless one tensor is larger. With
 * `buckets ddp`, and always for NCCL and MPI, it takes layers until it reaches that size. The time of `scaling`
 * counts as communication, and asynchronous methods and --device=replay ignore it. */
#include "base/formats/profile.h"

#include <ctype.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/lines.h"
#include "base/memory.h"
#include "base/names.h"

constexpr size_t PROFILE_FILE_LIMIT = (size_t)16 << 20;
constexpr double LARGEST_COUNT = 1e15; /* parameter counts up to this are exact in a double */
constexpr double LONGEST_TIME = 1e6;   /* seconds */
constexpr double LARGEST_WORK = 1e30;
constexpr double HIGHEST_RATE = 1e15; /* bytes per second */

/* Parser state. Each *_line is the line where that keyword appeared, or 0. */
struct reading {
    struct lines lines;
    struct profile *profile;
    size_t capacity; /* allocated length of profile->layer */
    bool has_batch;
    int model_line, device_line, kind_line, step_line, scaling_line, intra_line, host_line, usual_line;
    int layer_line, work_line; /* of the first layer with times, and of the first with work= */
};

static enum status read_model(struct reading *reading)
{
    struct profile *profile = reading->profile;
    struct field fields[] = {
        {.key = "parameters", .dimension = "", .min = 1, .max = LARGEST_COUNT, .whole = true},
        {.key = "classes", .dimension = "", .min = 1, .max = 1e9, .whole = true, .optional = true},
        {.key = "image_size", .dimension = "", .min = 1, .max = 1e6, .whole = true, .optional = true},
        {.key = "batch", .dimension = "", .min = 0, .max = 1e6, .whole = true, .optional = true},
    };
    TRY(lines_once(&reading->lines, &reading->model_line, "model"));
    TRY(lines_word(&reading->lines, 1, "name", profile->model, sizeof profile->model));
    TRY(lines_fields(&reading->lines, 2, fields, countof(fields)));
    profile->parameters = (size_t)fields[0].value;
    profile->classes = (int)fields[1].value;
    profile->image_size = (int)fields[2].value;
    profile->batch = (int)fields[3].value;
    reading->has_batch = fields[3].given;
    return STATUS_OK;
}

static enum status read_device(struct reading *reading)
{
    struct profile *profile = reading->profile;
    const char *device = lines_rest(&reading->lines, 1);
    TRY(lines_once(&reading->lines, &reading->device_line, "device"));
    if (*device == '\0')
        return lines_fail(&reading->lines, "\"device\" lacks its name");
    size_t length = strlen(device);
    if (length >= sizeof profile->device)
        return lines_fail(&reading->lines, "the device's name is longer than %zu bytes", sizeof profile->device - 1);
    memcpy(profile->device, device, length + 1);
    return STATUS_OK;
}

static enum status read_kind(struct reading *reading)
{
    const char *kind = lines_rest(&reading->lines, 1);
    TRY(lines_once(&reading->lines, &reading->kind_line, "kind"));
    reading->profile->cpu = name_same(kind, "cpu");
    if (!reading->profile->cpu && !name_same(kind, "gpu"))
        return lines_fail(&reading->lines, "unknown kind of device \"%s\": use cpu or gpu", kind);
    return STATUS_OK;
}

/* Profiles up to 0.4.0 have no kind line. For a CPU, chorale train began the device with the word cpu, and
 * chorale.simulate wrote one fixed sentence. Any other device counts as a GPU, even if its name mentions a CPU. */
static bool is_cpu_without_kind(const char *device)
{
    const bool by_train = name_begins(device, "cpu") && !isalnum((unsigned char)device[strlen("cpu")]);
    int matched = 0;
    (void)sscanf(device, "a pass of %*[0-9.e+-] ms (measured on cpu)%n", &matched);
    const bool by_simulate = matched > 0 && device[matched] == '\0';
    return by_train || by_simulate;
}

static enum status refuse_both(struct reading *reading, int other)
{
    return lines_fail(&reading->lines,
                      "a profile has one step line or layer lines with times, not both (the other kind is in "
                      "line %d): remove one, or give the layers work= instead of times",
                      other);
}

static enum status read_step(struct reading *reading)
{
    struct profile *profile = reading->profile;
    struct field fields[] = {
        {.key = "fixed", .dimension = "s", .max = LONGEST_TIME},
        {.key = "per_image", .dimension = "s", .max = LONGEST_TIME},
        {.key = "backward", .dimension = "", .max = 1},
    };
    TRY(lines_once(&reading->lines, &reading->step_line, "step"));
    if (reading->layer_line != 0)
        return refuse_both(reading, reading->layer_line);
    TRY(lines_fields(&reading->lines, 1, fields, countof(fields)));
    profile->affine = true;
    profile->fixed_s = fields[0].value;
    profile->per_image_s = fields[1].value;
    profile->backward_share = fields[2].value;
    return STATUS_OK;
}

static enum status read_layer_work(struct reading *reading, struct profile_layer *layer)
{
    struct field fields[] = {
        {.key = "parameters", .dimension = "", .max = LARGEST_COUNT, .whole = true},
        {.key = "work", .dimension = "", .max = LARGEST_WORK},
    };
    if (reading->work_line == 0)
        reading->work_line = reading->lines.number;
    TRY(lines_fields(&reading->lines, 2, fields, countof(fields)));
    layer->parameters = (size_t)fields[0].value;
    layer->work = fields[1].value;
    return STATUS_OK;
}

static enum status read_layer_times(struct reading *reading, struct profile_layer *layer)
{
    struct field fields[] = {
        {.key = "parameters", .dimension = "", .max = LARGEST_COUNT, .whole = true},
        {.key = "forward", .dimension = "s", .max = LONGEST_TIME},
        {.key = "backward", .dimension = "s", .max = LONGEST_TIME},
    };
    if (reading->step_line != 0)
        return refuse_both(reading, reading->step_line);
    if (reading->layer_line == 0)
        reading->layer_line = reading->lines.number;
    TRY(lines_fields(&reading->lines, 2, fields, countof(fields)));
    layer->parameters = (size_t)fields[0].value;
    layer->forward_s = fields[1].value;
    layer->backward_s = fields[2].value;
    return STATUS_OK;
}

static bool names_work(const struct lines *lines)
{
    for (size_t i = 2; i < lines->count; i++)
        if (name_begins(lines->word[i], "work"))
            return true;
    return false;
}

static enum status read_layer(struct reading *reading)
{
    struct profile *profile = reading->profile;
    struct profile_layer layer = {};
    TRY(lines_word(&reading->lines, 1, "name", layer.name, sizeof layer.name));
    TRY(names_work(&reading->lines) ? read_layer_work(reading, &layer) : read_layer_times(reading, &layer));
    TRY(GROW(profile->layer, reading->capacity, profile->layers + 1));
    profile->layer[profile->layers++] = layer;
    return STATUS_OK;
}

static enum status read_scaling(struct reading *reading)
{
    struct field field = {.key = "per_doubling", .dimension = "s", .max = LONGEST_TIME};
    TRY(lines_once(&reading->lines, &reading->scaling_line, "scaling"));
    TRY(lines_fields(&reading->lines, 1, &field, 1));
    reading->profile->per_doubling_s = field.value;
    return STATUS_OK;
}

static enum status read_intra(struct reading *reading)
{
    struct field field = {.key = "bandwidth", .dimension = "B/s", .min = 1, .max = HIGHEST_RATE};
    TRY(lines_once(&reading->lines, &reading->intra_line, "intra"));
    TRY(lines_fields(&reading->lines, 1, &field, 1));
    reading->profile->intra_rate = field.value;
    return STATUS_OK;
}

static enum status read_usual(struct reading *reading)
{
    struct field field = {.key = "batch", .dimension = "", .min = 1, .max = 65536, .whole = true};
    TRY(lines_once(&reading->lines, &reading->usual_line, "usual"));
    TRY(lines_fields(&reading->lines, 1, &field, 1));
    reading->profile->usual_batch = (int)field.value;
    return STATUS_OK;
}

static enum status read_host(struct reading *reading)
{
    struct field fields[] = {
        {.key = "message", .dimension = "s", .min = 1e-9, .max = 1},
        {.key = "copy", .dimension = "B/s", .min = 1, .max = HIGHEST_RATE},
        {.key = "call", .dimension = "s", .min = 1e-9, .max = 1, .optional = true},
        {.key = "coder", .dimension = "B/s", .min = 1, .max = HIGHEST_RATE, .optional = true},
    };
    TRY(lines_once(&reading->lines, &reading->host_line, "host"));
    TRY(lines_fields(&reading->lines, 1, fields, countof(fields)));
    reading->profile->message_s = fields[0].value;
    reading->profile->copy_rate = fields[1].value;
    reading->profile->call_s = fields[2].value;
    reading->profile->coder_rate = fields[3].value;
    return STATUS_OK;
}

static enum status read_buckets(struct reading *reading)
{
    const char *rule = lines_rest(&reading->lines, 1);
    reading->profile->ddp = name_same(rule, "ddp");
    return reading->profile->ddp ? STATUS_OK
                                 : lines_fail(&reading->lines, "unknown kind of buckets \"%s\": use ddp", rule);
}

static enum status read_line(struct reading *reading)
{
    static const char *const words[] = {"model",   "device",  "kind",  "step", "layer",
                                        "scaling", "buckets", "intra", "host", "usual"};
    static enum status (*const readers[])(struct reading *) = {read_model, read_device,  read_kind,    read_step,
                                                               read_layer, read_scaling, read_buckets, read_intra,
                                                               read_host,  read_usual};
    const char *word = reading->lines.word[0];
    for (size_t i = 0; i < countof(words); i++)
        if (name_same(word, words[i]))
            return readers[i](reading);
    return lines_fail(&reading->lines,
                      "unknown word \"%s\": a profile has lines of model, device, kind, step, layer, scaling, intra, "
                      "host, usual and buckets",
                      word);
}

/* Return the work of the layers that must finish their backward pass for the gradients from index `offset` onward. */
static double work_until(const struct profile *profile, size_t offset)
{
    double work = 0;
    size_t begin = profile->parameters;
    for (size_t i = profile->layers; i-- > 0 && begin > offset;) {
        work += profile->layer[i].work;
        begin -= profile->layer[i].parameters;
    }
    return work;
}

static double all_work(const struct profile *profile)
{
    double work = 0;
    for (size_t i = profile->layers; i-- > 0;)
        work += profile->layer[i].work;
    return work;
}

/* A list that was written by hand misses a few small tensors, or the model line is rounded. Returns false if more than
 * 1 % of the parameters are in doubt. */
static bool give_rest_to_largest_layer(struct profile *profile, size_t listed)
{
    const size_t total = profile->parameters, difference = listed > total ? listed - total : total - listed;
    struct profile_layer *largest = profile->layer;
    for (size_t i = 1; i < profile->layers; i++)
        if (profile->layer[i].parameters > largest->parameters)
            largest = &profile->layer[i];
    if (difference > total / 100 || (listed > total && difference >= largest->parameters))
        return false;
    largest->parameters = largest->parameters + total - listed;
    return true;
}

static enum status check_layers(const struct reading *reading, const char *name)
{
    struct profile *profile = reading->profile;
    size_t parameters = 0;
    for (size_t i = 0; i < profile->layers; i++)
        parameters += profile->layer[i].parameters;
    if (reading->work_line != 0 && !profile->affine)
        return fail(STATUS_FORMAT, "%s: work= in line %d divides the time of a step line: add that line, or use times",
                    name, reading->work_line);
    if (profile->affine && !(all_work(profile) > 0))
        return fail(STATUS_FORMAT, "%s: no layer has any work: use work= above 0", name);
    if (!profile->affine && !reading->has_batch)
        return fail(STATUS_FORMAT, "%s has layer times but no batch size: add batch= to the model line", name);
    if (!give_rest_to_largest_layer(profile, parameters))
        return fail(STATUS_FORMAT, "%s: the layers have %zu parameters, the model line says %zu: make them agree%s",
                    name, parameters, profile->parameters, profile->affine ? ", or remove the layer lines" : "");
    return STATUS_OK;
}

static enum status check_whole(const struct reading *reading)
{
    const struct profile *profile = reading->profile;
    const char *name = reading->lines.name;
    if (reading->model_line == 0)
        return fail(STATUS_FORMAT, "%s has no model line: add \"model NAME parameters=N\"", name);
    if (reading->device_line == 0)
        return fail(STATUS_FORMAT, "%s has no device line: add \"device NAME\"", name);
    if (!profile->affine && profile->layers == 0)
        return fail(STATUS_FORMAT, "%s has no times: add a step line or layer lines", name);
    if (profile->layers > 0)
        TRY(check_layers(reading, name));
    double forward_s, backward_s;
    profile_times(profile, 1, &forward_s, &backward_s, nullptr);
    if (!(forward_s + backward_s > 0))
        return fail(STATUS_FORMAT, "%s: a training step takes no time in this profile: use times above 0", name);
    return STATUS_OK;
}

enum status profile_parse(const char *text, const char *name_for_messages, struct profile *profile)
{
    struct reading reading = {.lines = {.name = name_for_messages, .next = text}, .profile = profile};
    enum status status;
    *profile = (struct profile){};
    while ((status = lines_next(&reading.lines)) == STATUS_OK)
        TRY_TO(failed, read_line(&reading));
    TRY_TO(failed, status < 0 ? status : check_whole(&reading));
    if (reading.kind_line == 0)
        profile->cpu = is_cpu_without_kind(profile->device);
    return STATUS_OK;
failed:
    profile_release(profile);
    return status;
}

enum status profile_read(const char *path, struct profile *profile)
{
    char *text = nullptr;
    *profile = (struct profile){};
    TRY(lines_load(path, PROFILE_FILE_LIMIT, &text));
    const enum status status = profile_parse(text, path, profile);
    free(text);
    return status;
}

void profile_release(struct profile *profile)
{
    free(profile->layer);
    *profile = (struct profile){};
}

void profile_times(const struct profile *profile, int batch, double *forward_s, double *backward_s, bool *scaled)
{
    if (scaled != nullptr)
        *scaled = !profile->affine && profile->batch > 0 && batch != profile->batch;
    if (profile->affine) {
        double step_s = profile->fixed_s + profile->per_image_s * batch;
        *backward_s = step_s * profile->backward_share;
        *forward_s = step_s - *backward_s;
        return;
    }
    double factor = profile->batch > 0 ? (double)batch / profile->batch : 1;
    *forward_s = 0;
    *backward_s = 0;
    for (size_t i = 0; i < profile->layers; i++) {
        *forward_s += profile->layer[i].forward_s * factor;
        *backward_s += profile->layer[i].backward_s * factor;
    }
}

double profile_backward_until(const struct profile *profile, int batch, size_t offset)
{
    double forward_s = 0, backward_s = 0;
    size_t begin = profile->parameters;
    if (profile->early)
        return 0;
    if (profile->layers == 0) {
        profile_times(profile, batch, &forward_s, &backward_s, nullptr);
        return begin > 0 ? backward_s * ((double)(begin - offset) / (double)begin) : backward_s;
    }
    if (profile->affine) {
        profile_times(profile, batch, &forward_s, &backward_s, nullptr);
        return backward_s * (work_until(profile, offset) / all_work(profile));
    }
    double until_s = 0, factor = profile->batch > 0 ? (double)batch / profile->batch : 1;
    for (size_t i = profile->layers; i-- > 0 && begin > offset;) {
        until_s += profile->layer[i].backward_s * factor;
        begin -= profile->layer[i].parameters;
    }
    return until_s;
}

double profile_forward_until(const struct profile *profile, int batch, size_t offset)
{
    double forward_s = 0, backward_s = 0;
    profile_times(profile, batch, &forward_s, &backward_s, nullptr);
    if (profile->layers == 0)
        return profile->parameters > 0 ? forward_s * ((double)offset / (double)profile->parameters) : 0;
    double before = 0, all = 0;
    size_t end = 0;
    for (size_t i = 0; i < profile->layers; i++) {
        all += profile->affine ? profile->layer[i].work : profile->layer[i].forward_s;
        end += profile->layer[i].parameters;
        if (end <= offset)
            before = all;
    }
    return all > 0 ? forward_s * (before / all) : 0;
}
