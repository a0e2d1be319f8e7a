/* codec.c - the catalogue of wire formats, their parsing and their checks. */
#include "algos/codec.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "algos/plugin.h"
#include "algos/spec.h"
#include "algos/sum_error.h"
#include "base/memory.h"
#include "base/names.h"

#define CODEC(stem) extern const struct codec codec_##stem;
#include "algos/codec.def"
#undef CODEC

static const struct codec *const catalogue[] = {
#define CODEC(stem) &codec_##stem,
#include "algos/codec.def"
#undef CODEC
};

enum { CODECS = sizeof catalogue / sizeof(const struct codec *) };

const struct codec *const *codec_catalogue(size_t *count)
{
    *count = CODECS;
    return catalogue;
}

const struct codec *codec_find(const char *name)
{
    const char *names[CODECS];
    for (size_t i = 0; i < CODECS; i++)
        names[i] = catalogue[i]->name;
    const struct plugin *plugin = plugin_find(name);
    if (plugin != nullptr && plugin->kind == PLUGIN_CODEC)
        return &plugin->codec;
    const int index = name_find(name, names, CODECS);
    return index >= 0 ? catalogue[index] : nullptr;
}

size_t codec_ratio_count(const struct option_values *o, size_t count)
{
    const double wanted = ceil(option_real(o, "ratio") * (double)count);
    return wanted < (double)count ? (size_t)wanted : count;
}

static enum status unknown(const char *name)
{
    const char *names[CODECS];
    for (size_t i = 0; i < CODECS; i++)
        names[i] = catalogue[i]->name;
    TRY(plugin_check_unknown(name));
    return fail_unknown("wire format", name, names, CODECS);
}

static enum status set_weights(struct wire_format *format, const char *value)
{
    static const struct option table[] = {
        {.key = "weights", .type = OPTION_CHOICE, .default_text = "exact", .choices = "exact|rounded"},
        {.key = nullptr},
    };
    struct option_values options;
    TRY(option_values_init(&options, table));
    const enum status status = option_set(&options, "weights", value);
    format->rounds_weights = strcmp(option_text(&options, "weights"), "rounded") == 0;
    option_values_release(&options);
    return status;
}

static enum status set_option(struct wire_format *format, const char *key, const char *value)
{
    if (name_same(key, "weights") && codec_can_round_weights(format->codec))
        return set_weights(format, value);
    if (format->codec->options == nullptr)
        return fail(STATUS_USAGE, "it takes no options");
    return option_set(&format->options, key, value);
}

/* Parse "key=value,key=value". Modifies `text`. */
static enum status set_options(struct wire_format *format, char *text)
{
    const struct codec *codec = format->codec;
    if (codec->options == nullptr && !codec_can_round_weights(codec))
        return fail(STATUS_USAGE, "%s takes no options", codec->name);
    while (text != nullptr) {
        char *comma = strchr(text, ','), *equals = strchr(text, '=');
        if (comma != nullptr)
            *comma = '\0';
        if (equals == nullptr || (comma != nullptr && equals > comma))
            return fail(STATUS_USAGE, "%s:%s: write each option as key=value", codec->name, text);
        *equals = '\0';
        const enum status status = set_option(format, name_trim(text), name_trim(equals + 1));
        if (status < 0)
            return fail_context(status, "%s", codec->name);
        text = comma != nullptr ? comma + 1 : nullptr;
    }
    return STATUS_OK;
}

static enum status fill_options(struct wire_format *format, const char *options)
{
    char *copy = nullptr;
    if (format->codec->options != nullptr)
        TRY(option_values_init(&format->options, format->codec->options));
    if (options == nullptr)
        return STATUS_OK;
    TRY(memory_string(&copy, options));
    const enum status status = set_options(format, copy);
    free(copy);
    return status;
}

enum status wire_format_open(const struct codec *codec, const char *options, struct wire_format *format)
{
    *format = (struct wire_format){.codec = codec};
    enum status status = fill_options(format, options);
    if (status >= 0 && codec->plugin != nullptr)
        status = codec->plugin->examine(format);
    if (status < 0)
        wire_format_release(format);
    else if (wire_format_has_rounding(format))
        format->is_unchecked = strcmp(option_text(&format->options, "check"), "no") == 0;
    return status;
}

static enum status parse(char *text, struct wire_format *format)
{
    char *colon = strchr(text, ':');
    if (colon != nullptr)
        *colon = '\0';
    const struct codec *codec = codec_find(name_trim(text));
    return codec != nullptr ? wire_format_open(codec, colon != nullptr ? colon + 1 : nullptr, format) : unknown(text);
}

enum status wire_format_parse(const char *text, struct wire_format *format)
{
    char *copy = nullptr;
    *format = (struct wire_format){.codec = nullptr};
    TRY(memory_string(&copy, text));
    const enum status status = parse(name_unquote(copy), format);
    free(copy);
    return status;
}

void wire_format_release(struct wire_format *format)
{
    if (format->codec != nullptr && format->options.table != nullptr)
        option_values_release(&format->options);
    *format = (struct wire_format){.codec = nullptr};
}

void wire_format_canonical(const struct wire_format *format, struct text *text)
{
    struct text options = {};
    text_add(text, format->codec != nullptr ? format->codec->name : "none");
    if (format->codec == nullptr)
        return;
    if (format->codec->options != nullptr)
        option_describe(&format->options, &options);
    if (format->rounds_weights)
        text_addf(&options, "%s" CODEC_ROUNDED_OPTION, options.length > 0 ? " " : "");
    if (options.length > 0)
        text_add(text, ":");
    for (size_t i = 0; i < options.length; i++)
        text_add_bytes(text, options.data[i] == ' ' ? "," : options.data + i, 1);
    text_release(&options);
}

void wire_format_canonical_rounded(const struct wire_format *format, struct text *text)
{
    struct wire_format rounded = *format; /* borrows the options */
    rounded.rounds_weights = true;
    wire_format_canonical(&rounded, text);
}

bool wire_format_changes(const struct wire_format *format, enum dtype dtype)
{
    return format != nullptr && format->codec != nullptr && strcmp(format->codec->name, dtype_name(dtype)) != 0;
}

/* Return the error for an algorithm that sends partial sums, which this format cannot encode. Suggest alternatives. */
static enum status refuse_sums(const struct wire_format *format, const struct shape *shape)
{
    size_t count = 0;
    struct text names = {};
    const struct algorithm *const *algorithms = catalogue_algorithms(&count);
    if (shape->traits & TRAIT_MIXING)
        return fail(STATUS_REFUSED,
                    "gossip over nodes or sites sends partial sums, so the error of the wire format %s would grow "
                    "at each hop: use graph=[NAME:over=workers], or --wire=f16 or bf16",
                    format->codec->name);
    for (size_t i = 0; i < count; i++)
        if ((algorithms[i]->traits & TRAIT_WHOLE_INPUTS) && algorithm_in_all(algorithms[i]))
            text_addf(&names, "%s%s", names.length > 0 ? ", " : "", algorithms[i]->name);
    (void)fail(STATUS_REFUSED,
               "%s sends partial sums, so the error of the wire format %s would grow at each hop: use one of %s, or "
               "the wire format f16 or bf16",
               shape->algorithm->name, format->codec->name, text_string(&names));
    text_release(&names);
    return STATUS_REFUSED;
}

enum status wire_format_check(const struct wire_format *format, enum dtype dtype, enum reduce_op op,
                              const struct shape *shape)
{
    if (!wire_format_changes(format, dtype))
        return STATUS_OK;
    if (dtype != DTYPE_F32)
        return fail(STATUS_REFUSED, "the wire format %s can only encode f32, not %s: use --dtype=f32, or omit --wire",
                    format->codec->name, dtype_name(dtype));
    if (wire_format_by_element(format))
        return STATUS_OK;
    if (op != REDUCE_SUM && op != REDUCE_AVG)
        return fail(STATUS_REFUSED,
                    "the wire format %s works only for sums and means, not %s: use "
                    "--wire=f16 or bf16",
                    format->codec->name, reduce_op_name(op));
    if (wire_format_has_pages(format) && (shape->traits & TRAIT_MIXING) != 0 && shape->page == 0)
        return fail(
            STATUS_REFUSED,
            "gossip averages weights, which the wire format %s sends only as differences between training steps: "
            "use --wire=f16, bf16 or int8, or chorale train or sim train",
            format->codec->name);
    if (wire_format_has_pages(format))
        return sum_error_check(format, shape);
    return shape->traits & TRAIT_WHOLE_INPUTS ? STATUS_OK : refuse_sums(format, shape);
}

static enum status stop_at_joined_chunks(struct sink *, const struct op *op)
{
    return op->kind == OP_SEND && op->src.chunks > 1 ? STATUS_REFUSED : STATUS_OK;
}

enum status wire_format_check_compressed(const struct wire_format *format, const struct shape *shape)
{
    if (!wire_format_changes(format, DTYPE_F32) || wire_format_by_element(format))
        return STATUS_OK;
    if (wire_format_has_pages(format))
        return fail(STATUS_REFUSED,
                    "%s: this method compresses changes of its weights, but a format with pages is only for sums of "
                    "gradients: omit --wire",
                    format->codec->name);
    TRY(wire_format_check(format, DTYPE_F32, REDUCE_SUM, shape));
    if (wire_format_decay(format) != 1)
        return fail(STATUS_REFUSED,
                    "%s: this method keeps no residual that could decay: omit decay=", format->codec->name);
    if (shape->split > 0 && (format->codec->traits & CODEC_LINEAR) == 0)
        return fail(STATUS_REFUSED,
                    "%s would compress the mean again with %s, and no residual corrects that: use one-shot or "
                    "--wire=random-k",
                    shape->algorithm->name, format->codec->name);
    for (int rank = 0; shape->chunks > 1 && rank < shape->workers; rank++)
        if (shape_emit_all(shape, rank, &(struct sink){.op = stop_at_joined_chunks}) < 0)
            return fail(STATUS_REFUSED, "%s sends several chunks at once, but %s compresses each alone: use one-shot",
                        shape->algorithm->name, format->codec->name);
    return STATUS_OK;
}

/* A coarse format with error feedback carries weights only for a method that corrects its errors itself. */
bool codec_can_round_weights(const struct codec *codec)
{
    const bool is_lossy = (codec->traits & CODEC_LOSSLESS) == 0;
    const bool is_too_coarse = (codec->traits & (CODEC_COARSE | CODEC_CLOSED_UNDER_SUM)) == CODEC_COARSE;
    return is_lossy && !is_too_coarse && codec->page == 0;
}

/* A lossless format that encodes by element would need no sparing, but its stored states have the reference. */
bool wire_format_spares_weights(const struct wire_format *format)
{
    if (!wire_format_changes(format, DTYPE_F32) || format->rounds_weights)
        return false;
    return codec_can_round_weights(format->codec) || wire_format_by_element(format);
}

double wire_format_decay(const struct wire_format *format)
{
    return option_real(&format->options, "decay");
}

bool wire_format_by_element(const struct wire_format *format)
{
    return (format->codec->traits & CODEC_CLOSED_UNDER_SUM) != 0;
}

size_t wire_format_page(const struct wire_format *format)
{
    return format != nullptr && format->codec != nullptr ? format->codec->page : 0;
}

bool wire_format_has_pages(const struct wire_format *format)
{
    return wire_format_page(format) > 0;
}

bool wire_format_has_rounding(const struct wire_format *format)
{
    return wire_format_has_pages(format) && (format->codec->rounding != nullptr || format->codec->plugin != nullptr);
}

bool wire_format_has_feedback(const struct wire_format *format)
{
    return !wire_format_by_element(format) && !wire_format_has_pages(format);
}

size_t wire_format_bound(const struct wire_format *format, size_t count)
{
    const struct codec *codec = format->codec;
    return codec->element_bytes > 0 ? count * codec->element_bytes : codec->bound(&format->options, count);
}

size_t wire_format_segment(const struct wire_format *format, size_t bytes)
{
    size_t count = bytes / sizeof(float) > 0 ? bytes / sizeof(float) : 1;
    while (count > 1 && wire_format_bound(format, count) > bytes)
        count -= count / 16 + 1;
    const size_t page = wire_format_page(format);
    if (page == 0)
        return count;
    return count > page ? count - count % page : page;
}

double wire_format_ratio(const struct wire_format *format, size_t segment)
{
    return (double)wire_format_bound(format, segment) / ((double)segment * sizeof(float));
}

/* No trial covers all inputs, so a plug-in writes into a buffer with room to spare, and never into a message. */
static size_t encode_guarded(const struct wire_format *format, uint64_t key, const float *values, size_t count,
                             void *bytes)
{
    static constexpr unsigned char GUARD[16] = {0xa5, 0x5a, 0xc3, 0x3c, 0x96, 0x69, 0xe1, 0x1e,
                                                0xa5, 0x5a, 0xc3, 0x3c, 0x96, 0x69, 0xe1, 0x1e};
    const size_t bound = wire_format_bound(format, count);
    unsigned char *own = malloc(2 * bound + CODEC_PAGE_MOST * sizeof(float));
    if (own == nullptr)
        return format->codec->encode(&format->options, key, values, count, bytes);
    memcpy(own + bound, GUARD, sizeof GUARD);
    const size_t length = format->codec->encode(&format->options, key, values, count, own);
    if (length != bound || memcmp(own + bound, GUARD, sizeof GUARD) != 0)
        format->codec->plugin->has_overrun = true;
    memcpy(bytes, own, bound);
    free(own);
    return bound;
}

size_t wire_format_encode(const struct wire_format *format, uint64_t key, const float *values, size_t count,
                          void *bytes)
{
    if (format->codec->plugin != nullptr)
        return encode_guarded(format, key, values, count, bytes);
    return format->codec->encode(&format->options, key, values, count, bytes);
}

static enum status check_length(const struct wire_format *format, size_t length, size_t count)
{
    if (format->codec->plugin != nullptr && format->codec->plugin->has_overrun)
        return fail(STATUS_FORMAT, "the wire format %s is wrong: for some values, encode() does not keep to bound()",
                    format->codec->name);
    const bool codec_checks = format->codec->element_bytes == 0 && !wire_format_has_pages(format);
    if (codec_checks || length == wire_format_bound(format, count))
        return STATUS_OK;
    return fail(STATUS_FORMAT, "%s: wrong message length for %zu elements (%zu bytes received)", format->codec->name,
                count, length);
}

enum status wire_format_decode(const struct wire_format *format, const void *bytes, size_t length, float *values,
                               size_t count)
{
    TRY(check_length(format, length, count));
    return format->codec->decode(&format->options, bytes, length, values, count);
}

enum status wire_format_decode_add(const struct wire_format *format, const void *bytes, size_t length,
                                   const float *addends, float *sums, size_t count)
{
    TRY(check_length(format, length, count));
    if (format->codec->decode_add != nullptr)
        return format->codec->decode_add(&format->options, bytes, length, addends, sums, count);
    const unsigned char *next = bytes;
    for (size_t at = 0; at < count; at += CODEC_PAGE_MOST) {
        float decoded[CODEC_PAGE_MOST];
        const size_t part = count - at < CODEC_PAGE_MOST ? count - at : CODEC_PAGE_MOST;
        const size_t part_length = wire_format_bound(format, part);
        TRY(format->codec->decode(&format->options, next, part_length, decoded, part));
        for (size_t i = 0; i < part; i++)
            sums[at + i] = addends[at + i] + decoded[i];
        next += part_length;
    }
    return STATUS_OK;
}

double wire_format_error(const struct wire_format *format, size_t count, double norm, double most)
{
    return format->codec->error != nullptr ? format->codec->error(&format->options, count, norm, most) : norm;
}
