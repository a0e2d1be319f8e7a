/* catalogue.c - the entries of catalogue.def as arrays, with lookup by name. */
#include <stdcountof.h>
#include <string.h>

#include "algos/method.h"
#include "algos/plugin.h"
#include "algos/spec.h"
#include "base/names.h"

#define ALGORITHM(stem) extern const struct algorithm algorithm_##stem;
#define COLLECTIVE(stem) extern const struct algorithm collective_##stem;
#define METHOD(stem) extern const struct method method_##stem;
#define GRAPH(stem, ...) extern const struct graph graph_##stem;
#define GATHERING(stem) extern const struct gathering gathering_##stem;
#include "algos/catalogue.def"

static const struct algorithm *const algorithms[] = {
#define ALGORITHM(stem) &algorithm_##stem,
#include "algos/catalogue.def"
};

static const struct algorithm *const collectives[] = {
#define COLLECTIVE(stem) &collective_##stem,
#include "algos/catalogue.def"
};

static const struct method *const methods[] = {
#define METHOD(stem) &method_##stem,
#include "algos/catalogue.def"
};

static const struct graph *const graphs[] = {
#define GRAPH(stem, ...) &graph_##stem,
#include "algos/catalogue.def"
};

static const struct gathering *const gatherings[] = {
#define GATHERING(stem) &gathering_##stem,
#include "algos/catalogue.def"
};

static const struct preset presets[] = {
#define PRESET(called, others, stands_for, description)                                                                \
    {.name = (called), .aliases = (others), .spec = (stands_for), .summary = (description)},
#include "algos/catalogue.def"
};

static const struct external externals[] = {
#define EXTERNAL(module, called, description, from)                                                                    \
    {.stem = #module, .name = (called), .summary = (description), .source = (from)},
#include "algos/catalogue.def"
};

const struct algorithm *const *catalogue_algorithms(size_t *count)
{
    *count = countof(algorithms);
    return algorithms;
}

const struct algorithm *const *catalogue_collectives(size_t *count)
{
    *count = countof(collectives);
    return collectives;
}

const struct method *const *catalogue_methods(size_t *count)
{
    *count = countof(methods);
    return methods;
}

const struct graph *const *catalogue_graphs(size_t *count)
{
    *count = countof(graphs);
    return graphs;
}

const struct gathering *const *catalogue_gatherings(size_t *count)
{
    *count = countof(gatherings);
    return gatherings;
}

const struct preset *catalogue_presets(size_t *count)
{
    *count = countof(presets);
    return presets;
}

const struct external *catalogue_externals(size_t *count)
{
    *count = countof(externals);
    return externals;
}

/* Whether `word` is a spelling of `name` or of one of the words of `aliases`, which may be NULL. */
static bool is_called(const char *name, const char *aliases, const char *word)
{
    bool called = name_same(name, word);
    while (!called && aliases != nullptr && *aliases != '\0') {
        char alias[64] = "";
        const size_t length = strcspn(aliases, " ");
        memcpy(alias, aliases, length < sizeof alias ? length : sizeof alias - 1);
        called = length > 0 && name_same(alias, word);
        aliases += length + strspn(aliases + length, " ");
    }
    return called;
}

const struct algorithm *algorithm_find(const char *name)
{
    for (size_t i = 0; i < countof(algorithms); i++)
        if (is_called(algorithms[i]->name, algorithms[i]->aliases, name))
            return algorithms[i];
    const struct plugin *plugin = plugin_find(name);
    return plugin != nullptr && plugin->kind == PLUGIN_ALGORITHM ? &plugin->algorithm : nullptr;
}

const struct algorithm *catalogue_collective(const char *name)
{
    for (size_t i = 0; i < countof(collectives); i++)
        if (is_called(collectives[i]->name, collectives[i]->aliases, name))
            return collectives[i];
    return nullptr;
}

const struct method *method_find(const char *name)
{
    for (size_t i = 0; i < countof(methods); i++)
        if (is_called(methods[i]->name, methods[i]->aliases, name))
            return methods[i];
    const struct plugin *plugin = plugin_find(name);
    return plugin != nullptr && plugin->kind == PLUGIN_METHOD ? &plugin->method : nullptr;
}

const struct graph *graph_find(const char *name)
{
    for (size_t i = 0; i < countof(graphs); i++)
        if (is_called(graphs[i]->name, graphs[i]->aliases, name))
            return graphs[i];
    return nullptr;
}

const struct gathering *gathering_find(const char *name)
{
    for (size_t i = 0; i < countof(gatherings); i++)
        if (is_called(gatherings[i]->name, "", name))
            return gatherings[i];
    return nullptr;
}

const struct preset *preset_find(const char *name)
{
    for (size_t i = 0; i < countof(presets); i++)
        if (is_called(presets[i].name, presets[i].aliases, name))
            return &presets[i];
    return nullptr;
}

const struct external *external_find(const char *name)
{
    for (size_t i = 0; i < countof(externals); i++)
        if (is_called(externals[i].name, "", name))
            return &externals[i];
    return nullptr;
}
