/* plugins.c - finds the paths in a user's text, and loads each file once (plugins.h). */
#define _GNU_SOURCE /* dladdr, realpath */
#include "comm/plugins/plugins.h"

#include <dirent.h>
#include <dlfcn.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "base/module.h"
#include "base/names.h"
#include "comm/plugins/object.h"
#include "comm/plugins/speed.h"

#define BLANKS " \t\r\n"
#define PUNCTUATION ",:=[]'\"\n"

struct loaded {
    struct plugin plugin;
    struct sources files; /* its sources, or else its library */
    struct text library, sources;
    bool is_named; /* by the user, and not by CHORALE_PLUGINS */
};

struct typed {
    char *path;
    const struct plugin *plugin;
};

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct {
    const struct plugin_interface *interface;
    char module[PATH_MAX];
    bool has_read_folder;
    struct typed *typed;
    size_t count, capacity;
} state;

/* ---- one file ---- */

static enum status open_interface(void)
{
    static const struct module_request request = {.what = "plug-ins",
                                                  .file = PLUGIN_MODULE_FILE,
                                                  .symbol = "chorale_plugin_interface",
                                                  .version = PLUGIN_MODULE_VERSION,
                                                  .cure = "build or install chorale again"};
    const void *table;
    Dl_info info;
    if (state.interface != nullptr)
        return STATUS_OK;
    TRY(module_load(&request, &table));
    if (dladdr(table, &info) == 0 || realpath(info.dli_fname, state.module) == nullptr)
        return fail(STATUS_IO, "plug-ins: the path of the module " PLUGIN_MODULE_FILE " is unknown");
    state.interface = table;
    state.interface->share(status_buffer(), plugin_own_list());
    return STATUS_OK;
}

static enum status compile(const char *path, struct loaded *loaded)
{
    TRY(sources_read(path, state.interface, &loaded->files));
    TRY(build_plugin(&loaded->files, state.interface, state.module, &loaded->sources));
    text_addf(&loaded->library, "%s/" BUILD_LIBRARY, text_string(&loaded->sources));
    text_add(&loaded->sources, "/" BUILD_SOURCES);
    return text_check(&loaded->sources);
}

/* Set the library's path and the plug-in's name. No code of the file runs yet. */
static enum status identify(const char *path, struct loaded *loaded, struct object_facts *facts)
{
    char absolute[PATH_MAX];
    struct sources built = {};
    const bool is_source = strcmp(strrchr(path, '.'), ".c") == 0;
    if (realpath(path, absolute) == nullptr)
        return fail(STATUS_USAGE, "no such file: a path starts in the working folder, and has none of , : = [ ]");
    if (is_source)
        TRY(compile(path, loaded));
    else
        text_add(&loaded->library, absolute);
    TRY(text_check(&loaded->library));
    const enum status status = plugin_object_read(is_source ? text_string(&loaded->library) : path, state.interface,
                                                  state.module, facts, is_source ? &built : &loaded->files);
    region_release(&built.memory);
    TRY(status);
    if (facts->name[0] != '\0')
        memcpy(loaded->plugin.name, facts->name, PLUGIN_NAME_BYTES);
    else
        sources_name(&loaded->files, loaded->plugin.name);
    return STATUS_OK;
}

static enum status load(const char *path, bool is_named, const struct plugin **plugin)
{
    struct object_facts facts;
    struct loaded *loaded;
    enum status status;
    TRY(open_interface());
    TRY(NEW(loaded, 1));
    loaded->is_named = is_named;
    TRY_TO(unused, identify(path, loaded, &facts));
    *plugin = plugin_find(loaded->plugin.name);
    if (*plugin != nullptr)
        goto unused;
    TRY_TO(unused, plugin_object_open(text_string(&loaded->library), &facts, &loaded->files.memory, &loaded->plugin));
    if (facts.kind == PLUGIN_CODEC)
        TRY_TO(unused, speed_of_format(state.interface, &loaded->plugin));
    plugin_add(&loaded->plugin);
    *plugin = &loaded->plugin;
    return STATUS_OK;
unused:
    region_release(&loaded->files.memory);
    text_release(&loaded->library);
    text_release(&loaded->sources);
    free(loaded);
    /* The caller's argument is wrong, which must not end a group of libchorale. */
    return status < 0 ? fail_context(STATUS_USAGE, "%s", path) : status;
}

static const char *only_folder(void)
{
    return getenv("CHORALE_PLUGINS"); /* NOLINT(concurrency-mt-unsafe): no concurrent setenv() */
}

static int is_library(const struct dirent *entry)
{
    const char *ending = strrchr(entry->d_name, '.');
    return ending != nullptr && strcmp(ending, ".so") == 0;
}

/* A missing folder has no plug-ins. */
static enum status load_folder(void)
{
    struct dirent **entries = nullptr;
    enum status status = STATUS_OK;
    if (state.has_read_folder || only_folder() == nullptr)
        return STATUS_OK;
    const int count = scandir(only_folder(), &entries, is_library, alphasort);
    for (int i = 0; i < count; i++) {
        char path[2 * PATH_MAX];
        const struct plugin *plugin;
        (void)snprintf(path, sizeof path, "%s/%s", only_folder(), entries[i]->d_name);
        if (status >= 0)
            status = load(path, false, &plugin);
        free(entries[i]);
    }
    free(entries);
    state.has_read_folder = status >= 0;
    return status;
}

/* ---- the paths in a text ---- */

static enum status add_name_of(const char *path, struct text *resolved)
{
    size_t at = 0;
    while (at < state.count && strcmp(state.typed[at].path, path) != 0)
        at++;
    if (at == state.count) {
        if (only_folder() != nullptr)
            return fail(STATUS_USAGE, "%s: only the plug-ins on the command line of the sweep or study are loaded",
                        path);
        TRY(GROW(state.typed, state.capacity, state.count + 1));
        TRY(load(path, true, &state.typed[at].plugin));
        TRY(memory_string(&state.typed[at].path, path));
        state.count++;
    }
    text_add(resolved, state.typed[at].plugin->name);
    return STATUS_OK;
}

static void expand(const char *word, size_t length, struct text *path)
{
    struct text typed = {};
    text_add_bytes(&typed, word, length);
    text_clear(path);
    path_expand(path, text_string(&typed));
    text_release(&typed);
}

/* Return the length of the word at `text`, and set `path` if it is one. Blanks separate the names of a list, unless they
 * are part of an existing file's path. */
static size_t next_word(const char *text, struct text *path)
{
    const size_t shortest = strcspn(text, PUNCTUATION BLANKS);
    for (size_t length = strcspn(text, PUNCTUATION); length >= shortest; length--) {
        const bool ends_word = strchr(PUNCTUATION BLANKS, text[length]) != nullptr;
        if (!ends_word || !plugin_is_path(text, length))
            continue;
        expand(text, length, path);
        if (length == shortest || file_exists(text_string(path)))
            return length;
    }
    text_clear(path);
    return shortest;
}

static enum status resolve(const char *text, struct text *path, struct text *resolved)
{
    TRY(load_folder());
    while (*text != '\0') {
        size_t length = strspn(text, PUNCTUATION BLANKS);
        text_clear(path);
        if (length == 0)
            length = next_word(text, path);
        TRY(text_check(path));
        if (path->length > 0)
            TRY(add_name_of(text_string(path), resolved));
        else
            text_add_bytes(resolved, text, length);
        text += length;
    }
    return text_check(resolved);
}

enum status plugins_resolve(const char *text, struct text *resolved)
{
    struct text path = {};
    pthread_mutex_lock(&lock);
    const enum status status = resolve(text, &path, resolved);
    pthread_mutex_unlock(&lock);
    text_release(&path);
    return status;
}

enum status plugins_parse_spec(const char *text, struct spec *spec)
{
    struct text resolved = {};
    *spec = (struct spec){};
    enum status status = plugins_resolve(text, &resolved);
    if (status >= 0)
        status = spec_parse(text_string(&resolved), spec);
    text_release(&resolved);
    return status;
}

enum status plugins_parse_wire(const char *text, struct wire_format *format)
{
    struct text resolved = {};
    *format = (struct wire_format){};
    enum status status = plugins_resolve(text, &resolved);
    if (status >= 0)
        status = wire_format_parse(text_string(&resolved), format);
    text_release(&resolved);
    return status;
}

/* ---- the files of loaded plug-ins ---- */

enum status plugins_keep(const char *folder)
{
    for (const struct plugin *plugin = plugin_latest(); plugin != nullptr; plugin = plugin->next) {
        const struct loaded *loaded = (const struct loaded *)plugin;
        char own[2 * PATH_MAX];
        (void)snprintf(own, sizeof own, "%s/plugins/%s", folder, plugin->name);
        if (loaded->is_named)
            TRY(sources_write(&loaded->files, own));
    }
    return STATUS_OK;
}

const char *plugins_library(const struct plugin *plugin)
{
    return text_string(&((const struct loaded *)plugin)->library);
}

const char *plugins_sources(const struct plugin *plugin)
{
    return ((const struct loaded *)plugin)->sources.data;
}
