/* sources.c - reads, names and writes the files of a plug-in (build.h). */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "base/hash.h"
#include "base/names.h"
#include "comm/plugins/build.h"

constexpr size_t FILES_MOST = 256;
constexpr size_t FILE_BYTES_MOST = (size_t)16 << 20;

enum status sources_add(struct sources *sources, const char *name, const void *data, size_t length)
{
    struct attachments *files = &sources->files;
    struct attachment added = {.length = length, .hash = hash_bytes(HASH_START, data, length)};
    TRY(NEW_IN(&sources->memory, added.path, strlen(name) + 1));
    TRY(NEW_IN(&sources->memory, added.text, length + 1));
    memcpy(added.path, name, strlen(name) + 1);
    memcpy(added.text, data, length);
    TRY(GROW_IN(&sources->memory, files->file, files->capacity, files->count + 1));
    files->file[files->count++] = added;
    return STATUS_OK;
}

static enum status add_file(struct sources *sources, const char *path, const char *name)
{
    char *text;
    size_t length;
    if (sources->files.count == FILES_MOST)
        return fail(STATUS_USAGE, "it includes more than %zu files: build the library yourself", FILES_MOST);
    TRY(file_read(path, FILE_BYTES_MOST, &text, &length));
    const enum status status = sources_add(sources, name, text, length);
    free(text);
    return status;
}

static bool is_known(const struct sources *sources, const struct plugin_interface *interface, const char *name)
{
    for (size_t i = 0; i < sources->files.count; i++)
        if (strcmp(sources->files.file[i].path, name) == 0)
            return true;
    for (const struct plugin_header *header = interface->headers; header->path != nullptr; header++)
        if (strcmp(header->path, name) == 0)
            return true;
    return false;
}

/* The compiler sees only the copies, so a file that this misses is an error, and never an unnoticed input. */
static enum status add_included(struct sources *sources, const struct plugin_interface *interface, const char *folder,
                                const struct attachment including)
{
    const char *slash = strrchr(including.path, '/');
    const int prefix = slash != nullptr ? (int)(slash + 1 - including.path) : 0;
    for (const char *hash = strchr(including.text, '#'); hash != nullptr; hash = strchr(hash + 1, '#')) {
        char directive[256], included[256], name[PATH_MAX], path[2 * PATH_MAX];
        (void)snprintf(directive, sizeof directive, "%.*s", (int)strcspn(hash, "\n"), hash);
        if (sscanf(directive, "# include \"%255[^\"]\"", included) != 1)
            continue;
        if (included[0] == '/' || strstr(included, "../") != nullptr)
            return fail(STATUS_USAGE, "it includes %s: keep its headers in or below its own folder", included);
        (void)snprintf(name, sizeof name, "%.*s%s", prefix, including.path, included);
        (void)snprintf(path, sizeof path, "%s/%s", folder, name);
        if (!is_known(sources, interface, name) && file_is_plain(path))
            TRY(add_file(sources, path, name));
    }
    return STATUS_OK;
}

enum status sources_read(const char *path, const struct plugin_interface *interface, struct sources *sources)
{
    char folder[PATH_MAX];
    const char *slash = strrchr(path, '/');
    file_folder_of(path, folder);
    TRY(add_file(sources, path, slash != nullptr ? slash + 1 : path));
    for (size_t i = 0; i < sources->files.count; i++)
        TRY(add_included(sources, interface, folder, sources->files.file[i]));
    return STATUS_OK;
}

void sources_name(const struct sources *sources, char name[PLUGIN_NAME_BYTES])
{
    const char *file = sources->files.file[0].path;
    const size_t stem = (size_t)(strrchr(file, '.') - file);
    size_t length = 0;
    uint64_t hash = HASH_START;
    for (size_t i = 0; i < sources->files.count; i++)
        hash = hash_bytes(hash, &sources->files.file[i].hash, sizeof hash);
    for (size_t i = 0; i < stem && length < PLUGIN_STEM_MOST; i++) {
        const char c = name_lower(file[i]);
        if ((c >= 'a' && c <= 'z') || (c >= '0' && c <= '9'))
            name[length++] = c;
        else if (length > 0 && name[length - 1] != '-')
            name[length++] = '-';
    }
    (void)snprintf(name + length, PLUGIN_NAME_BYTES - length, "%s@%08x", length > 0 ? "" : "plugin",
                   (unsigned)(hash >> 32 ^ hash));
}

enum status sources_write(const struct sources *sources, const char *folder)
{
    for (size_t i = 0; i < sources->files.count; i++) {
        const struct attachment *file = &sources->files.file[i];
        char path[2 * PATH_MAX], parent[PATH_MAX];
        (void)snprintf(path, sizeof path, "%s/%s", folder, file->path);
        file_folder_of(path, parent);
        TRY(folder_create(parent));
        TRY(file_write_atomic(path, file->text, file->length));
    }
    return STATUS_OK;
}
