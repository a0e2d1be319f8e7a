/* plugin.c - see plugin.h. */
#include "algos/plugin.h"

#include <stdatomic.h>
#include <string.h>

static plugin_list own;
static plugin_list *plugins = &own;

plugin_list *plugin_own_list(void)
{
    return &own;
}

void plugin_share(plugin_list *list)
{
    plugins = list;
}

void plugin_add(struct plugin *plugin)
{
    plugin->next = atomic_load(plugins);
    while (!atomic_compare_exchange_weak(plugins, &plugin->next, plugin)) {
    }
}

struct plugin *plugin_latest(void)
{
    return atomic_load(plugins);
}

struct plugin *plugin_find(const char *name)
{
    struct plugin *plugin = plugin_latest();
    while (plugin != nullptr && strcmp(plugin->name, name) != 0)
        plugin = plugin->next;
    return plugin;
}

bool plugin_is_name(const char *word, size_t length)
{
    const size_t stem = strspn(word, "abcdefghijklmnopqrstuvwxyz0123456789-");
    const bool has_stem = stem > 0 && stem <= PLUGIN_STEM_MOST && word[stem] == '@';
    return has_stem && length == stem + 1 + PLUGIN_HASH_DIGITS &&
           strspn(word + stem + 1, "0123456789abcdef") >= PLUGIN_HASH_DIGITS;
}

static bool ends_in(const char *word, size_t length, const char *ending)
{
    const size_t bytes = strlen(ending);
    return length > bytes && memcmp(word + length - bytes, ending, bytes) == 0;
}

bool plugin_is_path(const char *word, size_t length)
{
    return ends_in(word, length, ".c") || ends_in(word, length, ".so");
}

enum status plugin_check_unknown(const char *name)
{
    const struct plugin *plugin = plugin_find(name);
    if (plugin != nullptr && plugin->kind == PLUGIN_CODEC)
        return fail(STATUS_USAGE, "%s is a wire format: pass it to --wire", name);
    if (plugin != nullptr)
        return fail(STATUS_USAGE, "%s is no wire format: pass it to --allreduce", name);
    if (plugin_is_name(name, strlen(name)))
        return fail(STATUS_USAGE,
                    "the plug-in %s is not loaded: name its file, of which a results folder has a copy in plugins/%s/",
                    name, name);
    if (plugin_is_path(name, strlen(name)))
        return fail(STATUS_USAGE,
                    "%s: a stored file cannot load a plug-in: if you trust it, pass it to --allreduce or --wire", name);
    return STATUS_OK;
}
