/* platform_assumed.c - see platform_assumed.h. */
#include "sim/platform/platform_assumed.h"

#include <math.h>
#include <stdio.h>
#include <string.h>
#include <utf8proc.h>

#include "base/names.h"

static void assume_nodes(double bytes_per_s, struct platform *platform)
{
    platform->node_workers = 1;
    platform->intra = (struct link){ASSUMED_INTRA_LATENCY_S, 1 / ASSUMED_INTRA_RATE};
    platform->intra_source = INTRA_ASSUMED;
    platform->inter = (struct link){ASSUMED_INTER_LATENCY_S, 1 / bytes_per_s};
    platform->reduce_s_per_byte = ASSUMED_REDUCE_S_PER_BYTE;
}

static void add_value(struct text *text, const char *before, double value, const char *after)
{
    text_add(text, before);
    text_add_real(text, value, 6);
    text_add(text, after);
}

/* ---- a bandwidth ---- */

enum status platform_assume_for_rate(const char *text, struct platform *platform)
{
    double rate = 0;
    TRY(parse_quantity(text, "B/s", &rate));
    if (!(rate >= 1 && rate <= FASTEST_RATE))
        return fail(STATUS_USAGE, "platform %s: the bandwidth is out of range: use one such as 940Mbit/s", text);
    *platform = (struct platform){};
    assume_nodes(rate, platform);

    struct text number = {};
    const bool is_below_gigabit = 8 * rate < 1e9;
    text_add_real(&number, 8 * rate / (is_below_gigabit ? 1e6 : 1e9), 9);
    (void)snprintf(platform->name, sizeof platform->name, "%s%sbit/s", text_string(&number),
                   is_below_gigabit ? "M" : "G");
    text_release(&number);
    return STATUS_OK;
}

void platform_rate_note(const struct platform *platform, struct text *text)
{
    text_add(text, "a bandwidth as a platform is each node's payload bandwidth in each direction");
    add_value(text, ". It assumes ", platform->inter.latency_s * 1e6, " us between nodes");
    add_value(text, ", sums at ", 1e-9 / platform->reduce_s_per_byte, " GB/s, and one worker per node");
}

/* ---- tables of pairs ---- */

/* The name is the file's, without its folder and its extension. It must be one word of a platform file. */
static void name_after_file(const char *path, struct platform *platform)
{
    const char *slash = strrchr(path, '/');
    const char *at = slash != nullptr ? slash + 1 : path;
    const char *point = strrchr(at, '.');
    const char *end = point != nullptr && point > at ? point : at + strlen(at);
    size_t length = 0;
    while (at < end) {
        utf8proc_int32_t code = 0;
        const utf8proc_ssize_t valid_bytes = utf8proc_iterate((const utf8proc_uint8_t *)at, end - at, &code);
        const size_t bytes = valid_bytes > 0 ? (size_t)valid_bytes : 1;
        const bool is_plain = valid_bytes > 0 && code > ' ' && name_blanks(at) == 0 && strchr("#=\"'", *at) == nullptr;
        if (length + bytes >= sizeof platform->name)
            break;
        memcpy(platform->name + length, is_plain ? at : "-", is_plain ? bytes : 1);
        length += is_plain ? bytes : 1;
        at += bytes;
    }
    platform->name[length] = '\0';
}

/* Returns bytes per second, or 0 if no pair has a bandwidth. */
static double highest_bandwidth(const struct unequal *unequal)
{
    double highest = 0;
    for (const struct pair *pair = unequal->pair; pair < unequal->pair + unequal->pairs; pair++)
        if (pair->link.seconds_per_byte > 0)
            highest = fmax(highest, 1 / pair->link.seconds_per_byte);
    return highest;
}

/* Returns seconds, or a negative number if no pair has a latency. */
static double highest_latency(const struct unequal *unequal)
{
    double highest = -1;
    for (const struct pair *pair = unequal->pair; pair < unequal->pair + unequal->pairs; pair++)
        highest = fmax(highest, pair->link.latency_s);
    return highest;
}

static bool sites_lack_latency(const struct unequal *unequal)
{
    for (int from = 0; from < unequal->sites; from++) {
        for (int to = 0; to < unequal->sites; to++) {
            const struct pair *pair = unequal_pair(unequal, from, to);
            if (from != to && (pair == nullptr || pair->link.latency_s < 0))
                return true;
        }
    }
    return false;
}

/* The measurements prove only that an interface can carry the fastest pair. A faster interface would let a node use
 * many pairs at once, and so favour schedules that the real network may not support. For the same reason, a pair
 * without a latency gets the highest one. */
void platform_assume_for_pairs(const char *path, bool has_far_line, struct platform *platform)
{
    struct unequal *unequal = &platform->unequal;
    struct assumed *assumed = &platform->assumed;
    const double bandwidth = highest_bandwidth(unequal);
    const double latency_s = highest_latency(unequal);
    *assumed = (struct assumed){.nodes = true, .lacks_bandwidths = bandwidth == 0, .lacks_latencies = latency_s < 0};
    name_after_file(path, platform);
    assume_nodes(assumed->lacks_bandwidths ? ASSUMED_INTERFACE_RATE : bandwidth, platform);

    const double missing_latency_s = assumed->lacks_latencies ? ASSUMED_INTER_LATENCY_S : latency_s;
    if (!has_far_line)
        unequal_mirror_delays(unequal);
    if (unequal->pairs_of_nodes) {
        platform->inter.latency_s = missing_latency_s;
    } else if (!has_far_line && sites_lack_latency(unequal)) {
        platform->far.latency_s = missing_latency_s;
        assumed->far_latency = true;
    }
}

static void add_latencies(const struct platform *platform, struct text *text)
{
    const char *origin = platform->assumed.lacks_latencies ? " (the table has no latency)" : " (the table's highest)";
    if (platform->unequal.pairs_of_nodes) {
        add_value(text, "; ", platform->inter.latency_s * 1e3, " ms between nodes without a latency of their own");
        text_add(text, origin);
        return;
    }
    add_value(text, "; ", platform->inter.latency_s * 1e6, " us within a site, if a job has more nodes than the table");
    if (platform->assumed.far_latency) {
        add_value(text, "; ", platform->far.latency_s * 1e3, " ms between sites without a latency of their own");
        text_add(text, origin);
    }
}

void platform_pairs_note(const struct platform *platform, struct text *text)
{
    const struct unequal *unequal = &platform->unequal;
    if (!platform->assumed.nodes)
        return;
    const bool has_sites_of_one_node = !unequal->pairs_of_nodes && !unequal->has_site_lines;
    text_addf(text, "the platform %s has only pairs, so it assumes %sone worker per node", platform->name,
              has_sites_of_one_node ? "one node per site, " : "");
    add_value(text, ", interfaces of ", 8e-6 / platform->inter.seconds_per_byte, " Mbit/s");
    text_add(text, platform->assumed.lacks_bandwidths ? " (the table has no bandwidth)" : " (the table's highest)");
    add_value(text, ", and sums at ", 1e-9 / platform->reduce_s_per_byte, " GB/s");
    add_value(text, "; ", platform->intra.latency_s * 1e6, " us");
    add_value(text, " and ", 1e-9 / platform->intra.seconds_per_byte, " GB/s within a node");
    add_latencies(platform, text);

    struct text unmeasured = {};
    const bool has_far_bandwidth = platform->far.seconds_per_byte > 0;
    if (!has_far_bandwidth && unequal_describe_unmeasured(unequal, &unmeasured) > 0)
        text_addf(text, "; %s", text_string(&unmeasured));
    text_release(&unmeasured);
}
