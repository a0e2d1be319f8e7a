/* object_open.c - copies a plug-in's entry, without the claims that chorale cannot check (object.h). */
#include <dlfcn.h>
#include <string.h>

#include "algos/verify/verify_plugin.h"
#include "comm/plugins/object.h"

static enum status check_options(const struct option *options)
{
    return options == nullptr || option_table_check(options) >= 0 ? STATUS_OK : STATUS_USAGE;
}

static const char *or_empty(const char *text)
{
    return text != nullptr ? text : "";
}

static enum status adopt_algorithm(const struct algorithm *entry, struct plugin *plugin)
{
    if (entry->shape == nullptr || entry->emit == nullptr || entry->goal != GOAL_ALLREDUCE)
        return fail(STATUS_USAGE, "an algorithm must be an allreduce: set .shape and .emit, and no other .goal");
    plugin->algorithm = *entry;
    plugin->algorithm.name = plugin->name;
    plugin->algorithm.aliases = "";
    plugin->algorithm.prove = verify_plugin_shape;
    return check_options(entry->options);
}

static enum status adopt_method(const struct method *entry, struct plugin *plugin)
{
    if (entry->step == nullptr)
        return fail(STATUS_USAGE, "a method needs its acts: set .step");
    plugin->method = *entry;
    plugin->method.name = plugin->name;
    plugin->method.aliases = "";
    memset(plugin->method.identities, 0, sizeof plugin->method.identities); /* They are about another name. */
    return check_options(entry->options);
}

/* Add the option that the executor reads from every format of this kind. */
static enum status complete_options(struct region *memory, struct codec *codec)
{
    static const struct option check = CODEC_CHECK_OPTION, decay = CODEC_DECAY_OPTION;
    const struct option *needed = codec->page > 0 ? &check : &decay;
    const bool has_it = codec->options != nullptr && option_find(codec->options, needed->key) != nullptr;
    if (has_it || (codec->traits & CODEC_CLOSED_UNDER_SUM) != 0)
        return STATUS_OK;
    size_t count = 0;
    struct option *table;
    while (codec->options != nullptr && codec->options[count].key != nullptr)
        count++;
    TRY(NEW_IN(memory, table, count + 2));
    for (size_t i = 0; i < count; i++)
        table[i] = codec->options[i];
    table[count] = *needed;
    codec->options = table;
    return STATUS_OK;
}

static enum status check_codec(const struct codec *codec)
{
    const size_t page = codec->page;
    const bool is_by_element = (codec->traits & CODEC_CLOSED_UNDER_SUM) != 0;
    if (codec->encode == nullptr || codec->decode == nullptr || (codec->bound == nullptr && codec->element_bytes == 0))
        return fail(STATUS_USAGE, "a wire format needs three functions: set .bound, .encode and .decode");
    if (page == 1 || page > CODEC_PAGE_MOST || (page & (page - 1)) != 0)
        return fail(STATUS_USAGE, "its .page is %zu: use a power of two from 2 to %d", page, CODEC_PAGE_MOST);
    if (is_by_element && (page > 0 || codec->element_bytes == 0))
        return fail(STATUS_USAGE, "CODEC_CLOSED_UNDER_SUM needs .element_bytes and no .page: remove that trait");
    return check_options(codec->options);
}

static enum status adopt_codec(const struct codec *entry, struct region *memory, struct plugin *plugin)
{
    struct codec *codec = &plugin->codec;
    TRY(check_codec(entry));
    *codec = *entry;
    codec->name = plugin->name;
    codec->summary = or_empty(entry->summary);
    codec->source = or_empty(entry->source);
    codec->kernel = PAGE_KERNEL_NONE; /* A GPU would run the bundled format in place of an edited copy. */
    codec->plugin = plugin;
    plugin->examine = verify_plugin_format;
    return complete_options(memory, codec);
}

enum status plugin_object_open(const char *path, const struct object_facts *facts, struct region *memory,
                               struct plugin *plugin)
{
    void *handle = dlopen(path, RTLD_NOW | RTLD_LOCAL);
    const void *entry = handle != nullptr ? dlsym(handle, facts->symbol) : nullptr;
    if (entry == nullptr)
        return fail(STATUS_USAGE, "%s", or_empty(dlerror())); /* NOLINT(concurrency-mt-unsafe): it is per thread */
    plugin->kind = facts->kind;
    if (facts->kind == PLUGIN_ALGORITHM)
        return adopt_algorithm(entry, plugin);
    return facts->kind == PLUGIN_METHOD ? adopt_method(entry, plugin) : adopt_codec(entry, memory, plugin);
}
