/* build.h - compiles a plug-in with the user's compiler, and keeps the result in the user's cache.
 *
 * Each build is a folder of $XDG_CACHE_HOME/chorale/plugins. It appears atomically, so processes may build at once. */
#ifndef CHORALE_COMM_PLUGINS_BUILD_H
#define CHORALE_COMM_PLUGINS_BUILD_H

#include "comm/plugins/interface.h"

/* The files of a plug-in. The first is the one that the user has named, and all paths start in its folder. */
struct sources {
    struct attachments files;
    struct region memory;
};

/* Read FILE.c, and the files in or below its folder that it includes. Release sources->memory also after a failure. */
enum status sources_read(const char *path, const struct plugin_interface *interface, struct sources *sources);
/* Copy a file into the sources. */
enum status sources_add(struct sources *sources, const char *name, const void *data, size_t length);
/* Write STEM@HASH. */
void sources_name(const struct sources *sources, char name[PLUGIN_NAME_BYTES]);
enum status sources_write(const struct sources *sources, const char *folder);

#define BUILD_LIBRARY "plugin.so"
#define BUILD_SOURCES "sources"

/* Append the path of a file or folder in the cache that belongs to this name, interface and kind of processor. */
enum status build_cache_path(const char *name, const struct plugin_interface *interface, const char *variant,
                             struct text *path);
/* Append the folder that has BUILD_LIBRARY and BUILD_SOURCES. Compile if it is missing. `module` is the interface's
 * path. Returns STATUS_USAGE if the compiler is missing or too old, or has printed an error. */
enum status build_plugin(const struct sources *sources, const struct plugin_interface *interface, const char *module,
                         struct text *folder);

#endif
