/* speed.c - see speed.h. */
#include "comm/plugins/speed.h"

#include <math.h>
#include <stdio.h>

#include "base/clock.h"
#include "base/file.h"
#include "base/rng.h"
#include "comm/plugins/build.h"

constexpr size_t SEGMENT = 1 << 15; /* values */
constexpr size_t SEGMENTS = 8;
constexpr int LEAST_TURNS = 3;
constexpr double SECONDS = 0.4; /* long enough to include quiet moments on a busy machine */

struct times {
    double encode, decode;
};

struct buffers {
    float *values, *decoded;
    unsigned char *bytes;
};

/* Disturbances only add time, so *least keeps the fastest calls. */
static enum status time_turn(const struct wire_format *format, const struct buffers *buffers, struct times *least)
{
    for (size_t k = 0; k < SEGMENTS; k++) {
        const double start = clock_seconds();
        const size_t length = wire_format_encode(format, k, buffers->values + k * SEGMENT, SEGMENT, buffers->bytes);
        const double middle = clock_seconds();
        TRY(wire_format_decode(format, buffers->bytes, length, buffers->decoded, SEGMENT));
        *least = (struct times){fmin(least->encode, middle - start), fmin(least->decode, clock_seconds() - middle)};
    }
    return STATUS_OK;
}

static enum status measure(const struct plugin *plugin, struct times *ratios)
{
    struct wire_format own = {}, bundled = {};
    struct times own_s = {INFINITY, INFINITY}, bundled_s = own_s;
    struct region memory = {};
    struct buffers buffers;
    enum status status;
    TRY_TO(done, wire_format_open(&plugin->codec, nullptr, &own));
    TRY_TO(done, wire_format_open(plugin->reference, nullptr, &bundled));
    TRY_TO(done, NEW_IN(&memory, buffers.values, SEGMENTS * SEGMENT));
    TRY_TO(done, NEW_IN(&memory, buffers.decoded, SEGMENT));
    TRY_TO(done,
           NEW_IN(&memory, buffers.bytes, wire_format_bound(&own, SEGMENT) + wire_format_bound(&bundled, SEGMENT)));
    rng_fill_normal(buffers.values, SEGMENTS * SEGMENT, 1e-2, 1);
    const double end = clock_seconds() + SECONDS;
    for (int turn = 0; turn < LEAST_TURNS || clock_seconds() < end; turn++) {
        TRY_TO(done, time_turn(&own, &buffers, &own_s));
        TRY_TO(done, time_turn(&bundled, &buffers, &bundled_s));
    }
    *ratios = (struct times){own_s.encode / bundled_s.encode, own_s.decode / bundled_s.decode};
done:
    region_release(&memory);
    wire_format_release(&bundled);
    wire_format_release(&own);
    return status;
}

static bool read_ratios(const char *path, struct times *ratios)
{
    FILE *file = fopen(path, "rbe");
    const bool is_read = file != nullptr && fread(ratios, sizeof *ratios, 1, file) == 1;
    if (file != nullptr)
        (void)fclose(file);
    return is_read && ratios->encode > 0 && ratios->decode > 0 && isfinite(ratios->encode + ratios->decode);
}

enum status speed_of_format(const struct plugin_interface *interface, struct plugin *plugin)
{
    const bool is_by_element = (plugin->codec.traits & CODEC_CLOSED_UNDER_SUM) != 0;
    struct text path = {};
    struct times ratios = {};
    enum status status = STATUS_OK;
    plugin->reference = codec_find(plugin->codec.page > 0 ? "mxfp4" : is_by_element ? "bf16" : "int8");
    /* A worker that is given a built library may have no cache, and then simulates nothing. */
    const bool has_cache = build_cache_path(plugin->name, interface, "speed", &path) >= 0;
    if (!has_cache || !read_ratios(text_string(&path), &ratios)) {
        status = measure(plugin, &ratios);
        if (status >= 0 && has_cache)
            (void)file_write_atomic(text_string(&path), &ratios, sizeof ratios);
    }
    plugin->encode_ratio = ratios.encode;
    plugin->decode_ratio = ratios.decode;
    text_release(&path);
    return status;
}
