/* module.h - shared libraries loaded on demand, so that the program does not link their dependencies.
 *
 * A module is FILE.so in the folder that CHORALE_MODULES names, else in the folder of the program. libchorale.so
 * looks in its own folder, or in the subfolder chorale/ if that exists. A module exports one table, which begins with a version number.
 */
#ifndef CHORALE_BASE_MODULE_H
#define CHORALE_BASE_MODULE_H

#include "base/status.h"

struct module_request {
    const char *what;         /* name for messages, e.g. "device cuda" */
    const char *file;         /* file name without ".so", e.g. "chorale-device-cuda" */
    const char *symbol;       /* name of the exported table */
    unsigned version;         /* version number that the table must have in its first field */
    const char *cure;         /* advice for the error message if the file is missing */
    const char *library_cure; /* advice if the file exists but cannot be loaded; may be NULL */
    bool global;              /* load the module with RTLD_GLOBAL */
};

/* Load the module and return its exported table, which stays valid until the program exits. Returns STATUS_UNAVAILABLE
 * if the module is missing, cannot be loaded or has another version. */
enum status module_load(const struct module_request *request, const void **table);

#endif
