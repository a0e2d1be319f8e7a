/* coding.c - see coding.h. */
#include "sim/platform/coding.h"

#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>

#include "algos/plugin.h"
#include "base/names.h"

constexpr double SLOWEST = 1.0; /* seconds per byte */
constexpr double NS = 1e-9;

/* Measured by chorale calibrate, with each format's default options, on an AMD EPYC (Zen 3) with AVX2. Each value is the
 * least of the rows in experiments/recorded/coding-costs.csv. */
static const struct coding bundled[] = {
    {"f16", {0.369 * NS, 0.062 * NS, 0.488 * NS}},      {"bf16", {0.343 * NS, 0.057 * NS, 0.502 * NS}},
    {"int8", {0.484 * NS, 0.207 * NS, 1.17 * NS}},      {"top-k", {0.454 * NS, 0.022 * NS, 1.506 * NS}},
    {"random-k", {0.431 * NS, 0.081 * NS, 0.661 * NS}}, {"sign", {0.471 * NS, 0.224 * NS, 1.198 * NS}},
    {"mxfp4", {0.267 * NS, 0.151 * NS, 0.43 * NS}},     {"quantized", {0.46 * NS, 0.229 * NS, 0.683 * NS}},
};
constexpr size_t BUNDLED = countof(bundled);

static const struct coding *find(const struct coding *table, size_t count, const char *format)
{
    for (size_t i = 0; i < count; i++)
        if (name_same(table[i].format, format))
            return &table[i];
    return nullptr;
}

static struct coding_costs of_passes(double encode_s_per_byte, double decode_s_per_byte)
{
    return (struct coding_costs){encode_s_per_byte, decode_s_per_byte, encode_s_per_byte + decode_s_per_byte};
}

/* A format that nobody has measured must not win because of that. */
static struct coding_costs slowest_bundled(void)
{
    struct coding_costs most = {};
    for (size_t i = 0; i < BUNDLED; i++) {
        most.send_s_per_byte = fmax(most.send_s_per_byte, bundled[i].costs.send_s_per_byte);
        most.receive_s_per_byte = fmax(most.receive_s_per_byte, bundled[i].costs.receive_s_per_byte);
        most.round_s_per_byte = fmax(most.round_s_per_byte, bundled[i].costs.round_s_per_byte);
    }
    return most;
}

static struct coding_costs of_plugin(const struct plugin *plugin, struct coding_costs reference)
{
    const struct coding_costs own = of_passes(plugin->encode_ratio * reference.send_s_per_byte,
                                              plugin->decode_ratio * reference.receive_s_per_byte);
    const double other_work = reference.round_s_per_byte - reference.send_s_per_byte - reference.receive_s_per_byte;
    return (struct coding_costs){own.send_s_per_byte, own.receive_s_per_byte,
                                 own.round_s_per_byte + fmax(other_work, 0)};
}

static struct coding_costs on_host(const struct codings *codings, const struct codec *codec)
{
    const struct coding *stated = find(codings->of, (size_t)codings->count, codec->name);
    if (stated != nullptr)
        return stated->costs;
    if (codec->plugin != nullptr)
        return of_plugin(codec->plugin, on_host(codings, codec->plugin->reference));
    if (codings->has_common)
        return of_passes(codings->common_s_per_byte, codings->common_s_per_byte);
    const struct coding *measured = find(bundled, BUNDLED, codec->name);
    if (measured != nullptr)
        return measured->costs;
    if (codec->encode_bytes_per_s > 0 && codec->decode_bytes_per_s > 0)
        return of_passes(1 / codec->encode_bytes_per_s, 1 / codec->decode_bytes_per_s);
    return slowest_bundled();
}

bool codings_use_kernel(const struct codings *codings, const struct wire_format *wire)
{
    return codings->kernel_s_per_byte > 0 && wire != nullptr && wire->codec->kernel != PAGE_KERNEL_NONE;
}

static bool is_on_gpu(const struct codings *codings, const struct wire_format *wire)
{
    const bool is_converted =
        codings->gpu_s_per_byte > 0 && wire_format_by_element(wire) && wire->codec->plugin == nullptr;
    return codings_use_kernel(codings, wire) || is_converted;
}

double codings_network_s_per_byte(const struct codings *codings, const struct wire_format *wire)
{
    return is_on_gpu(codings, wire) ? 0 : codings->network_s_per_byte;
}

/* A GPU's conversions move fewer bytes than its sums, whose assumed speed leaves room for them. So they cost only what
 * a platform states for all formats. */
struct coding_costs codings_find(const struct codings *codings, const struct wire_format *wire)
{
    if (!is_on_gpu(codings, wire))
        return on_host(codings, wire->codec);
    if (codings_use_kernel(codings, wire))
        return of_passes(codings->kernel_s_per_byte, codings->kernel_s_per_byte);
    const double s_per_byte = fmin(codings->common_s_per_byte, codings->gpu_s_per_byte);
    return of_passes(s_per_byte, s_per_byte);
}

enum status codings_add(struct codings *codings, const char *format, struct coding_costs costs)
{
    if (find(codings->of, (size_t)codings->count, format) != nullptr)
        return fail(STATUS_FORMAT, "a second line \"encode %s\": remove one", format);
    if (codings->count == CODINGS_MOST)
        return fail(STATUS_FORMAT, "more than %d formats have a line \"encode\": remove some", CODINGS_MOST);
    struct coding *added = &codings->of[codings->count++];
    (void)snprintf(added->format, sizeof added->format, "%s", format);
    added->costs = costs;
    return STATUS_OK;
}

static enum status read_common(const struct lines *lines, struct codings *codings)
{
    struct field field = {.key = "cost", .dimension = "s/B", .max = SLOWEST};
    if (codings->has_common)
        return lines_fail(lines, "a second line \"encode\" for all formats: remove one, or name its format");
    TRY(lines_fields(lines, 1, &field, 1));
    codings->has_common = true;
    codings->common_s_per_byte = field.value;
    return STATUS_OK;
}

enum status codings_read(const struct lines *lines, struct codings *codings)
{
    struct field fields[] = {{.key = "send", .dimension = "s/B", .max = SLOWEST},
                             {.key = "receive", .dimension = "s/B", .max = SLOWEST},
                             {.key = "round", .dimension = "s/B", .max = SLOWEST, .optional = true}};
    const bool names_format = lines->count > 1 && strchr(lines->word[1], '=') == nullptr;
    if (!names_format)
        return read_common(lines, codings);
    const struct codec *codec = codec_find(lines->word[1]);
    if (codec == nullptr)
        return lines_fail(lines, "unknown wire format \"%s\": use a name from chorale list, without options",
                          lines->word[1]);
    TRY(lines_fields(lines, 2, fields, 3));
    struct coding_costs costs = of_passes(fields[0].value, fields[1].value);
    if (fields[2].given)
        costs.round_s_per_byte = fields[2].value;
    if (codings_add(codings, codec->name, costs) < 0)
        return fail_context(STATUS_FORMAT, "%s:%d", lines->name, lines->number);
    return STATUS_OK;
}

static void add_cost(struct text *text, const char *key, double s_per_byte)
{
    text_addf(text, " %s=", key);
    text_add_real(text, s_per_byte / NS, 12);
    text_add(text, "ns/B");
}

void codings_text(const struct codings *codings, struct text *text)
{
    if (codings->has_common) {
        text_add(text, "encode");
        add_cost(text, "cost", codings->common_s_per_byte);
        text_add(text, "\n");
    }
    for (const struct coding *each = codings->of; each < codings->of + codings->count; each++) {
        text_addf(text, "encode %s", each->format);
        add_cost(text, "send", each->costs.send_s_per_byte);
        add_cost(text, "receive", each->costs.receive_s_per_byte);
        add_cost(text, "round", each->costs.round_s_per_byte);
        text_add(text, "\n");
    }
}
