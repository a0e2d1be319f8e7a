/* unequal.c - the lines of a platform file for single nodes, sites and pairs. */
#include "sim/unequal/unequal.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/list.h"
#include "base/names.h"
#include "sim/unequal/site_name.h"

/* ---- pairs ---- */

/* Return the index of the first pair that does not come before (from, to). */
static int pair_place(const struct unequal *unequal, int from, int to)
{
    int low = 0;
    for (int high = unequal->pairs; low < high;) {
        const int middle = (low + high) / 2;
        const struct pair *pair = &unequal->pair[middle];
        if (pair->from < from || (pair->from == from && pair->to < to))
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

const struct pair *unequal_pair(const struct unequal *unequal, int from, int to)
{
    const struct pair *pair = unequal->pair + pair_place(unequal, from, to);
    return pair < unequal->pair + unequal->pairs && pair->from == from && pair->to == to ? pair : nullptr;
}

static void store_pair(struct unequal *unequal, struct pair pair)
{
    const int at = pair_place(unequal, pair.from, pair.to);
    if (unequal_pair(unequal, pair.from, pair.to) == nullptr)
        memmove(unequal->pair + at + 1, unequal->pair + at, (size_t)(unequal->pairs++ - at) * sizeof pair);
    unequal->pair[at] = pair;
}

enum status unequal_add_pair(struct unequal *unequal, int from, int to, struct link link)
{
    const struct pair *known = unequal_pair(unequal, from, to);
    if (from == to)
        return fail(STATUS_FORMAT, "both ends of the pair are the same: use link intra or link inter for that");
    if (known != nullptr && !known->mirrored)
        return fail(STATUS_FORMAT, "this pair appears twice in the same direction: keep one");
    if (known == nullptr && unequal->pairs + 2 > PAIRS_MOST)
        return fail(STATUS_FORMAT, "more than %d pairs: group the nodes into sites", PAIRS_MOST / 2);
    if (known == nullptr)
        store_pair(unequal, (struct pair){to, from, link, .mirrored = true});
    store_pair(unequal, (struct pair){from, to, link, .mirrored = false});
    return STATUS_OK;
}

/* Of two figures for one direction, a given one beats one that is only mirrored. */
static enum status merge_pair(struct pair *known, const struct pair *added)
{
    const bool has_latency = known->link.latency_s >= 0, adds_latency = added->link.latency_s >= 0;
    const bool has_rate = known->link.seconds_per_byte > 0, adds_rate = added->link.seconds_per_byte > 0;
    const bool both_given = !known->mirrored && !added->mirrored;
    if (both_given && ((has_latency && adds_latency) || (has_rate && adds_rate)))
        return fail(STATUS_FORMAT, "a pair already has a %s from an earlier line or table: keep one",
                    has_rate && adds_rate ? "bandwidth" : "delay");
    const bool overrules = known->mirrored && !added->mirrored;
    if (adds_latency && (!has_latency || overrules))
        known->link.latency_s = added->link.latency_s;
    if (adds_rate && (!has_rate || overrules))
        known->link.seconds_per_byte = added->link.seconds_per_byte;
    known->mirrored = known->mirrored && added->mirrored;
    return STATUS_OK;
}

/* A pair that no longer equals its opposite needs a line of its own. */
static void unmirror_changed(struct unequal *unequal)
{
    for (struct pair *pair = unequal->pair; pair < unequal->pair + unequal->pairs; pair++) {
        const struct link opposite = unequal_pair(unequal, pair->to, pair->from)->link;
        if (pair->link.latency_s != opposite.latency_s || pair->link.seconds_per_byte != opposite.seconds_per_byte)
            pair->mirrored = false;
    }
}

enum status unequal_merge(struct unequal *unequal, const struct unequal *added)
{
    if (unequal->pairs > 0 && unequal->pairs_of_nodes != added->pairs_of_nodes)
        return fail(STATUS_FORMAT, "pairs join either node numbers or names of sites: use one kind");
    unequal->pairs_of_nodes = added->pairs_of_nodes;
    unequal->sites = added->sites;
    memcpy(unequal->site, added->site, sizeof unequal->site);
    for (const struct pair *pair = added->pair; pair < added->pair + added->pairs; pair++) {
        if (unequal_pair(unequal, pair->from, pair->to) != nullptr)
            TRY(merge_pair(&unequal->pair[pair_place(unequal, pair->from, pair->to)], pair));
        else if (unequal->pairs == PAIRS_MOST)
            return fail(STATUS_FORMAT, "more than %d pairs: group the nodes into sites", PAIRS_MOST / 2);
        else
            store_pair(unequal, *pair);
        unequal->table_s_per_byte = fmax(unequal->table_s_per_byte, pair->link.seconds_per_byte);
    }
    unmirror_changed(unequal);
    return STATUS_OK;
}

/* ---- sites ---- */

static bool is_number(const char *name)
{
    return name[strspn(name, "0123456789")] == '\0';
}

/* A name in a platform file is one word. A name that is too long fills `word` without an end. */
static void as_word(const char *name, char word[SITE_NAME_BYTES])
{
    memset(word, 0, SITE_NAME_BYTES);
    for (int i = 0; *name != '\0' && i < SITE_NAME_BYTES; i++) {
        const size_t blanks = name_blanks(name);
        word[i] = (char)(blanks > 0 ? '-' : *name);
        name += blanks > 0 ? blanks : 1;
    }
}

/* Return the site of this name, or -1. If `loosely` is set and only one site resembles the name, that one counts too. */
static int find_site(const struct unequal *unequal, const char *name, bool loosely)
{
    char wanted[SITE_KEY_BYTES], key[SITE_KEY_BYTES];
    int similar = -1, similars = 0;
    for (int s = 0; s < unequal->sites; s++) /* This is the usual case, and far quicker than the keys. */
        if (strcmp(unequal->site[s].name, name) == 0)
            return s;
    site_key(name, wanted);
    for (int s = 0; s < unequal->sites; s++) {
        site_key(unequal->site[s].name, key);
        if (strcmp(key, wanted) == 0)
            return s;
        if (site_keys_resemble(key, wanted)) {
            similar = s;
            similars++;
        }
    }
    return loosely && similars == 1 ? similar : -1;
}

static enum status add_site(struct unequal *unequal, const char *name, int nodes, double seconds_per_byte)
{
    if (is_number(name) || strlen(name) >= SITE_NAME_BYTES || strpbrk(name, "#=\r\n\t") != nullptr)
        return fail(STATUS_FORMAT, "\"%s\" cannot name a site: use up to %d bytes without # and =, and not a number",
                    name, SITE_NAME_BYTES - 1);
    if (find_site(unequal, name, false) >= 0)
        return fail(STATUS_FORMAT, "the site %s exists already: name each site once, above its pairs", name);
    if (unequal->sites == SITES_MOST)
        return fail(STATUS_FORMAT, "more than %d sites: join some", SITES_MOST);
    struct site *site = &unequal->site[unequal->sites];
    *site = (struct site){.end = nodes + (unequal->sites > 0 ? site[-1].end : 0), .seconds_per_byte = seconds_per_byte};
    as_word(name, site->name);
    unequal->sites++;
    return STATUS_OK;
}

static enum status find_end(struct unequal *unequal, const char *name, bool creates, int *end)
{
    long long node;
    const bool is_node = parse_int(name, &node) >= 0 && node >= 0 && (double)node < LARGEST_NODE;
    if (is_node != unequal->pairs_of_nodes)
        return fail(STATUS_FORMAT, "\"%s\": pairs join either node numbers or names of sites: use one kind", name);
    *end = is_node ? (int)node : find_site(unequal, name, !creates);
    if (*end < 0 && creates) {
        *end = unequal->sites;
        return add_site(unequal, name, 1, 0);
    }
    if (*end >= 0)
        return STATUS_OK;
    char word[SITE_NAME_BYTES];
    as_word(name, word);
    return fail(STATUS_FORMAT, "unknown site \"%s\": add a line such as \"site %.*s nodes=1\" above", name,
                SITE_NAME_BYTES - 1, word);
}

enum status unequal_find_ends(struct unequal *unequal, const char *from, const char *to, bool creates,
                              int end[static 2])
{
    if (unequal->pairs == 0)
        unequal->pairs_of_nodes = is_number(from);
    TRY(find_end(unequal, from, creates, &end[0]));
    return find_end(unequal, to, creates, &end[1]);
}

static enum status add_named(struct unequal *unequal, const char *from, const char *to, struct link link)
{
    int end[2] = {};
    TRY(unequal_find_ends(unequal, from, to, false, end));
    return unequal_add_pair(unequal, end[0], end[1], link);
}

/* ---- lines ---- */

static enum status set_nodes(struct unequal *unequal, const char *list, struct link link)
{
    int *node;
    size_t count;
    if (list_indices(list, OWN_NODES_MOST - 1, &node, &count) < 0)
        return fail(STATUS_FORMAT, "node=%s: %s: use numbers from 0 to %d, as in 5 or 0,4..7", list, status_message(),
                    OWN_NODES_MOST - 1);
    enum status status = STATUS_OK;
    for (size_t i = 0; i < count; i++) {
        if (unequal->node[node[i]].seconds_per_byte > 0 || unequal->node[node[i]].latency_s > 0)
            status = fail(STATUS_FORMAT, "node %d has its own link twice: keep one", node[i]);
        unequal->node[node[i]] = link;
        unequal->nodes = node[i] < unequal->nodes ? unequal->nodes : node[i] + 1;
    }
    free(node);
    return status;
}

enum status unequal_read(const struct lines *lines, struct unequal *unequal)
{
    const char *kind = name_same(lines->word[0], "link") && lines->count > 1 ? lines->word[1] : "";
    const bool is_site = name_same(lines->word[0], "site"), is_pair = name_same(kind, "pair");
    bool is_node = false;
    char name[LINE_BYTES], other[LINE_BYTES];
    struct field fields[] = {
        {.key = "nodes", .dimension = "", .min = 1, .max = LARGEST_NODE, .whole = true},
        {.key = "bandwidth", .dimension = "B/s", .min = 1, .max = FASTEST_RATE, .optional = true},
        {.key = "latency", .dimension = "s", .max = LONGEST_LATENCY, .optional = true, .value = is_pair ? -1 : 0},
        {.key = "node", .text = name},
    };
    for (size_t i = 2; i < lines->count && name_same(kind, "inter"); i++)
        is_node = is_node || name_begins(lines->word[i], "node");
    if (!is_site && !is_pair && !is_node)
        return STATUS_AGAIN;
    unequal->has_site_lines |= is_site;
    if (!is_node)
        TRY(lines_word(lines, is_site ? 1 : 2, is_site ? "name" : "two ends", name, sizeof name));
    if (is_pair)
        TRY(lines_word(lines, 3, "second end", other, sizeof other));
    TRY(lines_fields(lines, is_pair ? 4 : 2, is_site ? fields : fields + 1, is_node ? 3 : 2));
    if (!is_site && !fields[1].given && !fields[2].given)
        return lines_fail(lines, "this link has no values: add bandwidth= or latency=");
    const struct link link = {fields[2].value, fields[1].given ? 1 / fields[1].value : 0};
    const enum status status = is_site   ? add_site(unequal, name, (int)fields[0].value, link.seconds_per_byte)
                               : is_pair ? add_named(unequal, name, other, link)
                                         : set_nodes(unequal, name, link);
    return status < 0 ? fail_context(status, "%s:%d", lines->name, lines->number) : STATUS_OK;
}

static void add_figures(struct text *text, double latency_s, double seconds_per_byte)
{
    if (latency_s >= 0) {
        text_add(text, " latency=");
        text_add_real(text, latency_s * 1e6, 12);
        text_add(text, "us");
    }
    if (seconds_per_byte > 0) {
        text_add(text, " bandwidth=");
        text_add_real(text, 1e-9 / seconds_per_byte, 12);
        text_add(text, "GB/s");
    }
    text_add(text, "\n");
}

void unequal_text(const struct unequal *unequal, struct text *text)
{
    for (const struct link *link = unequal->node; link < unequal->node + unequal->nodes; link++) {
        if (link->latency_s > 0 || link->seconds_per_byte > 0 || link == unequal->node + unequal->nodes - 1) {
            text_addf(text, "link inter node=%td", link - unequal->node);
            add_figures(text, link->latency_s > 0 || link->seconds_per_byte <= 0 ? link->latency_s : -1,
                        link->seconds_per_byte);
        }
    }
    for (const struct site *site = unequal->site; site < unequal->site + unequal->sites; site++) {
        text_addf(text, "site %s nodes=%d", site->name, site->end - (site > unequal->site ? site[-1].end : 0));
        add_figures(text, -1, site->seconds_per_byte);
    }
    for (const struct pair *pair = unequal->pair; pair < unequal->pair + unequal->pairs; pair++) {
        if (pair->mirrored)
            continue;
        if (unequal->pairs_of_nodes)
            text_addf(text, "link pair %d %d", pair->from, pair->to);
        else
            text_addf(text, "link pair %s %s", unequal->site[pair->from].name, unequal->site[pair->to].name);
        add_figures(text, pair->link.latency_s, pair->link.seconds_per_byte);
    }
}
