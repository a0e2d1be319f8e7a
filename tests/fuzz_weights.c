/* fuzz_weights.c - fuzzes the reader of safetensors files.
 *
 * Inputs are mutations of valid files: of their JSON members, of their bytes, and of their length. The reader must name
 * the file in its error, or return weights that survive being written and read again. An input depends only on --seed
 * and its number. Reproduce a crash with --from=N --count=1. For a long run use --seconds=N. */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/file.h"
#include "base/memory.h"
#include "base/option.h"
#include "base/rng.h"
#include "nn/train/weights/weights.h"

static char folder[] = "/tmp/chorale-fuzz-XXXXXX", input[64], output[64];
static unsigned long long number;
static uint64_t key, counter;

static struct seed {
    const char *model;
    json_t *header;
    unsigned char *file;
    size_t start, length;
} seeds[] = {{.model = "lenet"}, {.model = "cnn"}};

static void require(bool good, const char *what)
{
    if (good)
        return;
    fprintf(stderr, "fuzz_weights: input %llu: %s: %s\n", number, what, status_message());
    abort();
}

static size_t below(size_t bound)
{
    return (size_t)rng_below(key, counter++, bound);
}
#define ANY(array) (array)[below(countof(array))]

static void make_seed(struct seed *seed)
{
    struct weights weights = {
        .has_normalisation = true, .normalisation = DATA_IMAGENET, .class_names = json_pack("[ss]", "a", "b")};
    uint64_t length;
    require(model_create(seed->model, 2, 8, &weights.model) >= 0, "the model");
    require(NEW(weights.values, weights.model->parameters + weights.model->state) >= 0, "the values");
    model_initialise(weights.model, 1, weights.values, weights.values + weights.model->parameters);
    require(weights_write(output, &weights) >= 0, "writing");
    require(file_read_gzip(output, 1 << 20, &seed->file, &seed->length) >= 0, "reading");
    memcpy(&length, seed->file, sizeof length);
    seed->start = sizeof length + length;
    seed->header = json_loadb((const char *)seed->file + sizeof length, length, 0, nullptr);
    weights_release(&weights);
}

static json_t *odd_value(void)
{
    static const char *const texts[] = {"null",
                                        "-1",
                                        "0",
                                        "1",
                                        "3",
                                        "64",
                                        "1e308",
                                        "4294967296",
                                        "[]",
                                        "{}",
                                        "[0]",
                                        "[0,0]",
                                        "[2,1]",
                                        "[100000,64]",
                                        "\"\"",
                                        "9223372036854775807",
                                        "\"F16\"",
                                        "\"I32\"",
                                        "\"0\"",
                                        "\"BF16\"",
                                        "\"[\"",
                                        "\"[1,2,0]\"",
                                        "\"resnet152\"",
                                        "[4294967296,4294967296]",
                                        "\"cnn\"",
                                        "\"1025\"",
                                        "\"[1e-300,1e300,1]\"",
                                        "\"-99999999999\""};
    return json_loads(ANY(texts), JSON_DECODE_ANY, nullptr);
}

static void rename_member(json_t *object, const char *name)
{
    static const char *const prefixes[] = {"module.", "_orig_mod.model.", ".", "\n", "x"};
    char other[256];
    (void)snprintf(other, sizeof other, "%s%s", ANY(prefixes), below(4) > 0 ? name : "conv1.weight");
    (void)json_object_set(object, other, json_object_get(object, name));
    (void)json_object_del(object, name);
}

/* Change one member at any depth. */
static void mutate_json(json_t *json)
{
    if (json_array_size(json) > 0)
        (void)json_array_set_new(json, below(json_array_size(json)), odd_value());
    if (json_object_size(json) == 0)
        return;
    void *at = json_object_iter(json);
    for (size_t k = below(4) > 0 ? below(json_object_size(json)) : 0; k > 0; k--) /* the metadata comes first */
        at = json_object_iter_next(json, at);
    json_t *member = json_object_iter_value(at);
    if ((json_is_object(member) || json_is_array(member)) && below(3) > 0)
        mutate_json(member);
    else if (below(3) == 0)
        (void)json_object_del(json, json_object_iter_key(at));
    else if (below(2) == 0)
        rename_member(json, json_object_iter_key(at));
    else
        (void)json_object_iter_set_new(json, at, odd_value());
}

/* Make the offsets fit the mutated shapes and types, so that the input gets past their checks. */
static size_t lay_out(json_t *header)
{
    const char *name;
    json_t *tensor;
    json_int_t end = 0;
    json_object_foreach(header, name, tensor)
    {
        const char *dtype = json_string_value(json_object_get(tensor, "dtype"));
        const json_t *shape = json_object_get(tensor, "shape");
        double bytes = dtype == nullptr                 ? 0
                       : strstr(dtype, "16") != nullptr ? 2
                       : strstr(dtype, "64") != nullptr ? 8
                                                        : 4;
        for (size_t k = 0; k < json_array_size(shape); k++)
            bytes *= (double)json_integer_value(json_array_get(shape, k));
        if (dtype == nullptr || !(bytes >= 0 && bytes < 1e6))
            continue;
        (void)json_object_set_new(tensor, "data_offsets", json_pack("[II]", end, end + (json_int_t)bytes));
        end += (json_int_t)bytes;
    }
    return (size_t)end;
}

static void write_input(const struct seed *seed)
{
    static const unsigned char odd[] = {0, 1, '"', '{', '9', 0x7f, 0x80, 0xff};
    json_t *header = json_deep_copy(seed->header);
    unsigned char *file;
    for (size_t k = below(4); k > 0; k--)
        mutate_json(header);
    const size_t stored = seed->length - seed->start, data = below(4) > 0 ? lay_out(header) : stored;
    const uint64_t length = json_dumpb(header, nullptr, 0, JSON_COMPACT);
    const size_t start = sizeof length + length;
    require(NEW(file, start + data) >= 0, "the input");
    memcpy(file, &length, sizeof length);
    (void)json_dumpb(header, (char *)file + sizeof length, length, JSON_COMPACT);
    memcpy(file + start, seed->file + seed->start, data < stored ? data : stored);
    const size_t reach[] = {sizeof length + 1, start, start + data};
    for (size_t k = below(4) == 0 ? 1 + below(4) : 0; k > 0; k--)
        file[below(ANY(reach))] = ANY(odd);
    const size_t bytes = below(16) == 0 ? below(ANY(reach)) : start + data;
    FILE *stream = fopen(input, "we");
    require(stream != nullptr && fwrite(file, 1, bytes, stream) == bytes && fclose(stream) == 0, "the input");
    json_decref(header);
    free(file);
}

static bool read_input(const struct seed *seed)
{
    struct weights weights, again;
    const enum status status = weights_read(input, below(2) == 0 ? seed->model : nullptr, false, &weights);
    require(status >= 0 || ((status == STATUS_FORMAT || status == STATUS_USAGE) && strstr(status_message(), input)),
            "the error");
    if (status >= 0 && below(16) == 0) {
        require(weights_write(output, &weights) >= 0 && weights_read(output, nullptr, false, &again) >= 0,
                "out and in");
        const size_t bytes = (weights.model->parameters + weights.model->state) * sizeof(float);
        require(memcmp((const void *)weights.values, (const void *)again.values, bytes) == 0, "the bits");
        weights_release(&again);
    }
    weights_release(&weights);
    return status >= 0;
}

int main(int argc, char **argv)
{
    static const struct option table[] = {{.key = "seed", .type = OPTION_INT, .default_text = "1"},
                                          {.key = "from", .type = OPTION_INT},
                                          {.key = "count", .type = OPTION_INT, .default_text = "1500"},
                                          {.key = "seconds", .type = OPTION_REAL},
                                          {.key = nullptr}};
    struct option_values options;
    unsigned long long accepted = 0;
    require(option_values_init(&options, table) >= 0 && option_parse(&options, argc, argv, nullptr) >= 0, "options");
    require(mkdtemp(folder) != nullptr, "the folder");
    (void)snprintf(input, sizeof input, "%s/in", folder);
    (void)snprintf(output, sizeof output, "%s/out", folder);
    make_seed(&seeds[0]);
    make_seed(&seeds[1]);
    const double seconds = option_real(&options, "seconds"), until = clock_seconds() + seconds;
    const unsigned long long from = (unsigned long long)option_int(&options, "from");
    const unsigned long long end = from + (unsigned long long)option_int(&options, "count");
    for (number = from; seconds > 0 ? clock_seconds() < until : number < end; number++) {
        key = rng_key((uint64_t)option_int(&options, "seed"), "fuzz weights", number, 0);
        counter = 0;
        const struct seed *seed = &ANY(seeds);
        write_input(seed);
        accepted += read_input(seed);
    }
    printf("%llu inputs, %llu accepted\n", number - from, accepted);
    require(number - from < 100 || (accepted > 0 && accepted < number - from), "both outcomes");
    option_values_release(&options);
    return unlink(input) != 0 || unlink(output) != 0 || rmdir(folder) != 0;
}
