/* nccl_json.c - rewrites the JSON of nccl-tests' option -J as the log of the same run, for nccl_tests.c.
 *
 * Source of the members' names: src/util.cu of github.com/NVIDIA/nccl-tests. */
#include <math.h>
#include <stdcountof.h>

#include "base/formats/records.h"
#include "sim/logs/readers.h"

static const char *word_of(const json_t *value)
{
    return json_is_string(value) ? json_string_value(value) : "?";
}

static long long whole_of(const json_t *item, const char *key)
{
    return llround(fmin(fmax(record_number(item, key), 0), 0x1p60));
}

/* With -C, "time" is missing. The bandwidth has enough digits to replace it. */
static void add_half(const json_t *half, double bytes, struct text *log)
{
    const double time = record_number(half, "time"), algbw = record_number(half, "alg_bw");
    const double values[] = {isnan(time) ? bytes / algbw * 1e-3 : time, algbw, record_number(half, "bus_bw"),
                             record_number(half, "nwrong")};
    for (size_t k = 0; json_is_object(half) && k < countof(values); k++) {
        text_add(log, " ");
        text_add_real(log, values[k], 12);
    }
}

void nccl_json_as_log(const char *text, struct text *log)
{
    size_t i;
    json_t *item, *run = json_loads(text, 0, nullptr);
    const json_t *devices = json_object_get(json_object_get(run, "config"), "devices");
    if (devices != nullptr)
        text_addf(log, "Collective test starting: %s\n", word_of(json_array_get(json_object_get(run, "args"), 0)));
    json_array_foreach(json_object_get(run, "env"), i, item) text_addf(log, "%s\n", word_of(item));
    json_array_foreach(devices, i, item)
        text_addf(log, "Rank %lld Pid 0 on %s device %lld [%s] %s\n", whole_of(item, "rank"),
                  word_of(json_object_get(item, "hostname")), whole_of(item, "device"),
                  word_of(json_object_get(item, "device_hex")), word_of(json_object_get(item, "device_info")));
    json_array_foreach(devices != nullptr ? json_object_get(run, "results") : nullptr, i, item)
    {
        const long long bytes = whole_of(item, "size");
        text_addf(log, "%lld 0 %s %s %s", bytes, word_of(json_object_get(item, "type")),
                  word_of(json_object_get(item, "redop")), word_of(json_object_get(item, "root")));
        add_half(json_object_get(item, "out_of_place"), (double)bytes, log);
        add_half(json_object_get(item, "in_place"), (double)bytes, log);
        text_add(log, "\n");
    }
    if (devices == nullptr)
        text_clear(log);
    json_decref(run);
}
