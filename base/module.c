/* module.c - finds a module and checks its version. */
#define _GNU_SOURCE /* dlopen */
#include "base/module.h"

#include <dlfcn.h>
#include <limits.h>
#include <link.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* Find the folder of the program or shared library that contains this code. */
static enum status own_folder(const struct module_request *request, char *folder)
{
    static const char anchor = 0;
    struct link_map *object = nullptr;
    Dl_info info;
    const bool shared = dladdr1(&anchor, &info, (void **)&object, RTLD_DL_LINKMAP) != 0 && object->l_name[0] != '\0';
    if (shared && realpath(object->l_name, folder) == nullptr)
        return fail(STATUS_IO, "%s: the folder of %s is unknown: set CHORALE_MODULES", request->what, object->l_name);
    if (!shared && readlink("/proc/self/exe", folder, PATH_MAX - 1) <= 0)
        return fail(STATUS_IO, "%s: the program's own path can't be read from /proc/self/exe", request->what);
    char *end = strrchr(folder, '/');
    (void)snprintf(end, (size_t)(folder + PATH_MAX - end), "/chorale/.");
    end[shared && access(folder, X_OK) == 0 ? strlen("/chorale") : 0] = '\0';
    return STATUS_OK;
}

static enum status module_path(const struct module_request *request, char *path, size_t size)
{
    char own[PATH_MAX + sizeof "/chorale"] = "";
    const char *folder = getenv("CHORALE_MODULES"); /* NOLINT(concurrency-mt-unsafe): no concurrent setenv() */
    if (folder == nullptr || folder[0] == '\0') {
        TRY(own_folder(request, own));
        folder = own;
    }
    if (snprintf(path, size, "%s/%s.so", folder, request->file) >= (int)size)
        return fail(STATUS_IO, "%s: the path of the module (.so file) is too long", request->what);
    return STATUS_OK;
}

enum status module_load(const struct module_request *request, const void **table)
{
    char path[PATH_MAX + 64];
    TRY(module_path(request, path, sizeof path));
    if (access(path, R_OK) != 0)
        return fail(STATUS_UNAVAILABLE, "%s: no module %s: %s", request->what, path, request->cure);
    void *handle = dlopen(path, RTLD_NOW | (request->global ? RTLD_GLOBAL : RTLD_LOCAL));
    if (handle == nullptr && request->library_cure != nullptr)
        return fail(STATUS_UNAVAILABLE, "%s: %s: %s", request->what, dlerror(), request->library_cure);
    if (handle == nullptr)
        return fail(STATUS_UNAVAILABLE, "%s: %s", request->what, dlerror());
    const unsigned *version = dlsym(handle, request->symbol);
    if (version == nullptr || *version != request->version)
        return fail(STATUS_UNAVAILABLE,
                    "%s: %s belongs to another version of this program: rebuild the program and the module",
                    request->what, path);
    *table = version;
    return STATUS_OK;
}
