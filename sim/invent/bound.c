/* bound.c - see bound.h.
 *
 * Split the workers into G groups. Each element must leave and enter each group, and cross between them 2 (G - 1)
 * times. Dividing these bytes by the rates at the groups' borders gives a time.
 *
 * The groups are the sites, the nodes or the single workers, or else those of partition.h. The bound is also never
 * less than the time for the additions, or the latency between the two most distant workers.
 *
 * Links are full duplex, and each message has one receiver, so multicast and network coding are excluded. Every byte
 * travels at its link's best bandwidth for any size, and a message costs no processor time but for one encoding and
 * decoding. The bound is therefore loose for small vectors, and under limits per connection or adapter. */
#include "sim/invent/bound.h"

#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>

#include "sim/invent/borders.h"
#include "sim/invent/partition.h"

constexpr double ROUNDING = 1 - 1e-9; /* A schedule that meets the bound must not seem to beat it. */
constexpr int SHORT_SEGMENT = 65536; /* elements; a longer segment has no fewer bytes per element than an endless one */

static const char *const links_of_one[CUTS] = {"the interface", "the far link", "the pair links"};
static const char *const links_of_all[CUTS] = {"the interfaces", "the far links", "the pair links"};

/* Take this time if it is at least the bound so far, and return true then. The caller must name its link. */
static bool raises(struct bound *bound, double time_s)
{
    if (time_s == 0 || time_s * ROUNDING < bound->time_s)
        return false;
    *bound = (struct bound){.time_s = time_s * ROUNDING};
    return true;
}

static enum cut narrowest(const struct borders *borders, const struct border *border)
{
    const struct platform *platform = borders->request->platform;
    const bool ports_replace_interfaces = !unequal_any(&platform->unequal) && platform->far.seconds_per_byte > 0;
    if (borders->grouping == BY_SITE && ports_replace_interfaces)
        return CUT_SITE_PORT;
    enum cut cut = CUT_INTERFACE;
    if (border->rate[CUT_SITE_PORT] < border->rate[cut])
        cut = CUT_SITE_PORT;
    if (border->rate[CUT_PAIR] < border->rate[cut])
        cut = CUT_PAIR;
    return cut;
}

/* Return a site's name, or NULL. A node has the name of its site if it is the site's only one. */
static const char *name_of(const struct borders *borders, int group)
{
    const struct platform *platform = borders->request->platform;
    const struct unequal *unequal = &platform->unequal;
    if (unequal->sites == 0)
        return nullptr;
    if (borders->grouping == BY_SITE)
        return unequal->site[group].name;
    const int site = platform_site(platform, group);
    for (int node = 0; node < borders->groups; node++)
        if (node != group && platform_site(platform, node) == site)
            return nullptr;
    return unequal->site[site].name;
}

static void name_link(const struct borders *borders, int group, enum cut cut, struct bound *bound)
{
    const char *kind = borders->grouping == BY_SITE ? "site" : "node";
    const char *name = name_of(borders, group);
    (void)snprintf(bound->link, sizeof bound->link, "%s of %s %d", links_of_one[cut], kind, group);
    (void)snprintf(bound->site, sizeof bound->site, "%s", name != nullptr ? name : "");
}

/* Each sum needs the input of the farthest group. */
static double latency_of_group(const struct borders *borders, int group)
{
    double latency_s = borders->border[group].latency_s;
    for (int other = 0; borders->distance_s != nullptr && other < borders->groups; other++)
        latency_s = fmax(latency_s, borders->distance_s[group][other]);
    return latency_s;
}

/* Apply both rules to several groups. Returns the rate of all their borders together. */
static double bound_by_groups(const struct borders *borders, double bytes, struct bound *bound)
{
    const char *kind = borders->grouping == BY_SITE ? "site" : "node";
    double sum_of_rates = 0;
    for (int group = 0; group < borders->groups; group++) {
        const enum cut cut = narrowest(borders, &borders->border[group]);
        const double rate = borders->border[group].rate[cut];
        if (raises(bound, latency_of_group(borders, group) + bytes / rate))
            name_link(borders, group, cut, bound);
        sum_of_rates += rate;
    }
    const enum cut cut = narrowest(borders, &borders->all);
    const double rate = fmin(sum_of_rates, borders->all.rate[cut]);
    if (raises(bound, borders->all.latency_s + 2 * (borders->groups - 1) * bytes / rate))
        (void)snprintf(bound->link, sizeof bound->link, "%s of all %ss", links_of_all[cut], kind);
    return rate;
}

/* ---- groups of several sites or nodes ---- */

static void describe_places(const struct borders *leaving, const struct borders *entering, struct places *places)
{
    const struct layout *layout = leaving->request->layout;
    places->count = leaving->groups;
    for (int place = 0; place < places->count; place++) {
        const struct border *out = &leaving->border[place], *in = &entering->border[place];
        places->leaving[place] = out->rate[narrowest(leaving, out)];
        places->entering[place] = in->rate[narrowest(entering, in)];
        for (int other = 0; other < places->count; other++)
            places->latency_s[place][other] = INFINITY;
    }
    for (int sender = 0; sender < layout->nodes; sender++)
        for (int receiver = 0; receiver < layout->nodes; receiver++) {
            const int from = borders_group(leaving, sender), to = borders_group(leaving, receiver);
            struct sim_route route;
            if (from == to)
                continue;
            route_find(leaving->request, layout, leaving->worker[sender], leaving->worker[receiver], &route);
            const struct hop *pair = route_pair_link(&route, layout);
            places->rate[from][to] = pair != nullptr ? hop_best_rate(pair) : INFINITY;
            places->latency_s[from][to] = fmin(places->latency_s[from][to], route.latency_s);
        }
}

/* Append a text such as "{paris, ohio} and {tokyo}". */
static void add_groups(const struct borders *borders, const struct partition *partition, struct text *text)
{
    const struct site *site = borders->request->platform->unequal.site;
    for (int group = 0; group < partition->groups; group++) {
        const char *separator = "{";
        if (group > 0)
            text_add(text, group == partition->groups - 1 ? " and " : ", ");
        for (int place = 0; place < borders->groups; place++) {
            if (partition->group_of[place] != group)
                continue;
            if (borders->grouping == BY_SITE)
                text_addf(text, "%s%s", separator, site[place].name);
            else
                text_addf(text, "%s%d", separator, place);
            separator = ", ";
        }
        text_add(text, "}");
    }
}

static enum status name_groups(const struct borders *borders, const struct partition *partition, struct bound *bound)
{
    const char *kind = borders->grouping == BY_SITE ? "sites" : "nodes";
    struct text text = {};
    text_addf(&text, "the links between the %s ", kind);
    add_groups(borders, partition, &text);
    const enum status status = text_check(&text);
    if (status >= 0 && text.length < sizeof bound->link)
        memcpy(bound->link, text_string(&text), text.length + 1);
    else
        (void)snprintf(bound->link, sizeof bound->link, "the links between %d groups of %s", partition->groups, kind);
    text_release(&text);
    return status;
}

/* Only the links of pairs can be narrower around several places than around each. */
static enum status bound_by_partition(const struct borders *leaving, const struct borders *entering, double bytes,
                                      struct region *memory, struct bound *bound)
{
    const struct unequal *unequal = &leaving->request->platform->unequal;
    const enum grouping paired = unequal->pairs_of_nodes ? BY_NODE : BY_SITE;
    struct places *places;
    if (unequal->pairs == 0 || leaving->grouping != paired || leaving->groups > PLACES_MOST)
        return STATUS_OK;
    TRY(NEW_IN(memory, places, 1));
    describe_places(leaving, entering, places);
    const struct partition partition = partition_narrowest(places, bytes);
    /* Where a single place gives the same time, its name says more. */
    const bool is_higher = partition.time_s * ROUNDING * ROUNDING > bound->time_s;
    return is_higher && raises(bound, partition.time_s) ? name_groups(leaving, &partition, bound) : STATUS_OK;
}

/* ---- all rules ---- */

/* The links between all nodes, taken together. */
struct between_nodes {
    double rate; /* bytes per second */
    double latency_s;
};

/* Nodes come after sites, and so win ties. */
static enum status bound_by_places(const struct sim_request *request, double bytes, struct region *memory,
                                   struct between_nodes *between, struct bound *bound)
{
    static const enum grouping groupings[] = {BY_SITE, BY_NODE};
    *between = (struct between_nodes){.rate = 0, .latency_s = INFINITY};
    for (size_t k = 0; k < countof(groupings); k++) {
        struct borders leaving, entering;
        TRY(borders_measure(request, groupings[k], LEAVING, memory, &leaving));
        TRY(borders_measure(request, groupings[k], ENTERING, memory, &entering));
        if (entering.groups == 1)
            continue;
        (void)bound_by_groups(&leaving, bytes, bound);
        between->rate = bound_by_groups(&entering, bytes, bound);
        between->latency_s = entering.all.latency_s;
        TRY(bound_by_partition(&leaving, &entering, bytes, memory, bound));
    }
    return STATUS_OK;
}

/* Make each worker of the largest nodes a group of its own, and then also those of ever smaller nodes. */
static enum status bound_by_workers(const struct sim_request *request, struct between_nodes between, double bytes,
                                    struct region *memory, struct bound *bound)
{
    const struct layout *layout = request->layout;
    const struct link *intra = &request->platform->intra;
    const struct hop port = {.seconds_per_byte = intra->seconds_per_byte, .pieces = &request->platform->intra_pieces};
    int *workers_of_node, *nodes_of_size;
    TRY(NEW_IN(memory, workers_of_node, (size_t)layout->nodes));
    TRY(NEW_IN(memory, nodes_of_size, (size_t)layout->workers + 1));
    for (int worker = 0; worker < layout->workers; worker++)
        workers_of_node[layout->node_of[worker]]++;
    for (int node = 0; node < layout->nodes; node++)
        nodes_of_size[workers_of_node[node]]++;

    const double latency_s = fmin(intra->latency_s, between.latency_s);
    int groups = layout->nodes;
    double rate = between.rate;
    for (int size = layout->workers; size > 1; size--) {
        if (nodes_of_size[size] == 0)
            continue;
        groups += nodes_of_size[size] * (size - 1);
        rate += nodes_of_size[size] * size * hop_best_rate(&port);
        if (raises(bound, latency_s + 2 * (groups - 1) * bytes / rate))
            (void)snprintf(bound->link, sizeof bound->link, "the links within nodes");
    }
    return STATUS_OK;
}

/* All workers together add p - 1 vectors. They encode and decode each of 2 (p - 1). */
static void bound_by_processors(const struct sim_request *request, double bytes, struct bound *bound)
{
    const struct platform *platform = request->platform;
    const int workers = request->layout->workers;
    double s_per_byte = platform->reduce_s_per_byte;
    /* sim_time() interpolates across the size of the cache, so only the lower cost of reducing is safe. */
    if (platform->beyond.cache > 0)
        s_per_byte = fmin(s_per_byte, platform->beyond.reduce_s_per_byte);
    if (wire_format_changes(request->wire, DTYPE_F32) && !wire_format_has_pages(request->wire)) {
        const struct coding_costs costs = codings_find(&platform->codings, request->wire);
        s_per_byte += 2 * (costs.send_s_per_byte + costs.receive_s_per_byte);
    }
    if (raises(bound, bytes * s_per_byte * (workers - 1) / workers))
        (void)snprintf(bound->link, sizeof bound->link, "the processors of all workers");
}

/* Return the fewest bytes per element in a segment of any length. Short segments of top-k have short indices. */
static double encoded_bytes(const struct wire_format *wire)
{
    const size_t endless = (size_t)1 << 52;
    const bool depends_on_length = wire->codec->element_bytes == 0;
    double bytes = (double)wire_format_bound(wire, endless) / (double)endless;
    for (size_t length = 1; depends_on_length && length <= SHORT_SEGMENT; length++)
        bytes = fmin(bytes, (double)wire_format_bound(wire, length) / (double)length);
    return bytes;
}

enum status sim_bound(const struct sim_request *request, size_t count, size_t size, struct bound *bound)
{
    const struct sim_request plain = {.platform = request->platform, .layout = request->layout};
    const bool encoded = wire_format_changes(request->wire, DTYPE_F32);
    const double wire_bytes = (double)count * (encoded ? encoded_bytes(request->wire) : (double)size);
    struct between_nodes between;
    struct region memory = {};
    *bound = (struct bound){.link = "nothing"};
    if (count == 0)
        return STATUS_OK;
    bound_by_processors(request, (double)count * (double)size, bound);
    enum status status = bound_by_places(&plain, wire_bytes, &memory, &between, bound);
    if (status >= 0)
        status = bound_by_workers(&plain, between, wire_bytes, &memory, bound);
    region_release(&memory);
    return status;
}
