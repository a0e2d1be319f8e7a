/* interface.h - the module that plug-ins are compiled against and linked with.
 *
 * It has its own copy of algos/ and base/, so neither the program nor libchorale exports their symbols. It also holds
 * their headers, which therefore always fit the code. Its soname has the release. */
#ifndef CHORALE_COMM_PLUGINS_INTERFACE_H
#define CHORALE_COMM_PLUGINS_INTERFACE_H

#include "algos/plugin.h"

constexpr unsigned PLUGIN_MODULE_VERSION = 1;
#define PLUGIN_MODULE_FILE "chorale-plugins"

struct plugin_header {
    const char *path; /* such as "algos/schedule.h" */
    const char *text;
};

struct plugin_interface {
    unsigned version;
    const char *soname;
    const struct plugin_header *headers; /* The last one has no path. */
    void (*share)(status_buffer_fn *buffer, plugin_list *list);
};

#endif
