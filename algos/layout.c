/* layout.c - builds, parses and prints layouts. */
#include "algos/layout.h"

#include <errno.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"

enum status layout_flat(int workers, struct layout *layout)
{
    *layout = (struct layout){};
    if (workers < 1)
        return fail(STATUS_USAGE, "the node layout has %d workers: there must be at least 1", workers);
    TRY(NEW(layout->node_of, (size_t)workers));
    layout->workers = workers;
    layout->nodes = 1;
    return STATUS_OK;
}

enum status layout_groups(int workers, int group, struct layout *layout)
{
    if (group < 1)
        return fail(STATUS_USAGE, "%d workers per node: there must be at least 1 in each node", group);
    TRY(layout_flat(workers, layout));
    for (int i = 0; i < workers; i++)
        layout->node_of[i] = i / group;
    layout->nodes = (workers - 1) / group + 1;
    return STATUS_OK;
}

enum status layout_copy(const struct layout *from, struct layout *to)
{
    TRY(layout_flat(from->workers, to));
    to->nodes = from->nodes;
    to->keeps_rank_order = from->keeps_rank_order;
    /* NOLINTNEXTLINE(clang-analyzer-core.NonNullParamChecker): layout_flat() has allocated it, or has failed */
    memcpy(to->node_of, from->node_of, (size_t)from->workers * sizeof(int));
    return layout_set_sites(to, from->site_of);
}

/* Set number[i] from label[member[i]], in order of first appearance. `member` may be NULL. */
static enum status renumber(const int *label, const int *member, int count, int *number, int *distinct)
{
    int *seen, most = 0; /* seen[label] is the label's new number plus 1, or 0 */
    for (int i = 0; i < count; i++) {
        number[i] = label[member != nullptr ? member[i] : i];
        most = number[i] > most ? number[i] : most;
    }
    TRY(NEW(seen, (size_t)most + 1));
    *distinct = 0;
    for (int i = 0; i < count; i++) {
        if (seen[number[i]] == 0)
            seen[number[i]] = ++*distinct;
        number[i] = seen[number[i]] - 1;
    }
    free(seen);
    return STATUS_OK;
}

static enum status set_sites(struct layout *layout, const int *label, const int *member)
{
    int *site_of = nullptr, sites = 0;
    if (label != nullptr)
        TRY(NEW(site_of, (size_t)layout->workers));
    const enum status status = label != nullptr ? renumber(label, member, layout->workers, site_of, &sites) : STATUS_OK;
    free(layout->site_of);
    layout->sites = sites > 1 ? sites : 0;
    layout->site_of = sites > 1 ? site_of : nullptr;
    if (sites <= 1)
        free(site_of);
    return status;
}

enum status layout_set_sites(struct layout *layout, const int *label)
{
    return set_sites(layout, label, nullptr);
}

enum status layout_of_members(const struct layout *real, const int *workers, int count, struct layout *sub)
{
    TRY(layout_flat(count, sub));
    sub->keeps_rank_order = real->keeps_rank_order;
    enum status status = renumber(real->node_of, workers, count, sub->node_of, &sub->nodes);
    if (status >= 0)
        status = set_sites(sub, real->site_of, workers);
    if (status < 0)
        layout_release(sub);
    return status;
}

void layout_release(struct layout *layout)
{
    free(layout->site_of);
    free(layout->node_of);
    *layout = (struct layout){};
}

static enum status malformed(const char *text)
{
    return fail(STATUS_USAGE,
                "nodes %s: invalid layout: use 2x4 for two nodes of four workers, 4+2 for unequal nodes, or 2x4/1x4 "
                "for two sites",
                text);
}

/* Parse a positive integer and advance *text past it. */
static bool parse_number(const char **text, int *number)
{
    if (**text < '0' || **text > '9')
        return false;
    char *end = nullptr;
    errno = 0;
    const long value = strtol(*text, &end, 10);
    if (errno != 0 || value < 1 || value > INT32_MAX)
        return false;
    *text = end;
    *number = (int)value;
    return true;
}

/* Read the terms "4" and "2x4", and count their workers. If `layout` is not NULL, also place these. */
static bool read_terms(const char *text, long long *workers, struct layout *layout)
{
    int node = 0;
    *workers = 0;
    for (int site = 0;; site += *text++ == '/') {
        int nodes = 1, size;
        if (!parse_number(&text, &size))
            return false;
        if (*text == 'x') {
            nodes = size;
            text++;
            if (!parse_number(&text, &size))
                return false;
        }
        const long long first = *workers;
        *workers += (long long)nodes * size;
        for (long long r = first; layout != nullptr && r < *workers; r++) {
            layout->node_of[r] = node + (int)((r - first) / size);
            layout->site_of[r] = site;
        }
        if (*workers > INT32_MAX || (*text != '+' && *text != '/'))
            return *workers <= INT32_MAX && *text == '\0';
        node += nodes;
    }
}

enum status layout_parse(const char *text, int workers, struct layout *layout)
{
    long long total;
    *layout = (struct layout){};
    if (!read_terms(text, &total, nullptr))
        return malformed(text);
    if (workers > 0 && total != workers)
        return fail(STATUS_USAGE, "node layout %s needs %lld workers, but there are %d", text, total, workers);
    TRY(layout_flat((int)total, layout));
    enum status status = NEW(layout->site_of, (size_t)total);
    if (status >= 0 && read_terms(text, &total, layout)) {
        layout->nodes = layout->node_of[total - 1] + 1;
        status = layout_set_sites(layout, layout->site_of);
    }
    if (status < 0)
        layout_release(layout);
    return status;
}

void layout_describe(const struct layout *layout, struct text *text)
{
    int *sizes;
    if (NEW(sizes, (size_t)layout->nodes) < 0) {
        text->failed = true;
        return;
    }
    for (int i = 0; i < layout->workers; i++)
        sizes[layout->node_of[i]]++;
    bool equal = true;
    for (int i = 1; i < layout->nodes; i++)
        equal = equal && sizes[i] == sizes[0];
    if (equal) {
        text_addf(text, "%dx%d", layout->nodes, sizes[0]);
    } else {
        for (int i = 0; i < layout->nodes; i++)
            text_addf(text, "%s%d", i > 0 ? "+" : "", sizes[i]);
    }
    free(sizes);
}

void layout_describe_sites(const struct layout *layout, struct text *text)
{
    int *member = nullptr;
    if (layout->sites == 0)
        layout_describe(layout, text);
    else if (NEW(member, (size_t)layout->workers) < 0)
        text->failed = true;
    for (int s = 0; member != nullptr && s < layout->sites; s++) {
        struct layout site;
        int count = 0;
        for (int r = 0; r < layout->workers; r++)
            if (layout->site_of[r] == s)
                member[count++] = r;
        text_add(text, s > 0 ? "/" : "");
        if (layout_of_members(layout, member, count, &site) >= 0)
            layout_describe(&site, text);
        else
            text->failed = true;
        layout_release(&site);
    }
    free(member);
}
