/* object.h - opens the shared library of a plug-in. */
#ifndef CHORALE_COMM_PLUGINS_OBJECT_H
#define CHORALE_COMM_PLUGINS_OBJECT_H

#include "comm/plugins/build.h"

constexpr int OBJECT_SYMBOL_BYTES = 128;

/* What a library's file says, without running any of its code. */
struct object_facts {
    char name[PLUGIN_NAME_BYTES];     /* its soname if chorale has built it, and otherwise "" */
    char symbol[OBJECT_SYMBOL_BYTES]; /* of its one entry, such as algorithm_ring */
    enum plugin_kind kind;
};

/* Read the library, and add a copy of it to `copy`. Returns STATUS_USAGE unless it has exactly one entry, and is linked
 * with this release's interface, whose path is `module`. */
enum status plugin_object_read(const char *path, const struct plugin_interface *interface, const char *module,
                               struct object_facts *facts, struct sources *copy);
/* Load the library for good, and copy its entry into `plugin`, which has its name already. The caller owns `memory`,
 * which must last as long as the plug-in. Returns STATUS_USAGE if the entry is incomplete. */
enum status plugin_object_open(const char *path, const struct object_facts *facts, struct region *memory,
                               struct plugin *plugin);

#endif
