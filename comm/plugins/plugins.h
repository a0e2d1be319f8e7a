/* plugins.h - loads the algorithms, methods and wire formats that a user names by their files (algos/plugin.h).
 *
 * Loading runs a file's code. So pass only text that the user has typed, or has passed to libchorale, and never text from
 * a checkpoint, a recipe or a results folder. A process loads each path once. All functions are thread-safe.
 *
 * If CHORALE_PLUGINS is set, the libraries in that folder are loaded, and no others. Sweeps and studies set it for their
 * commands, which hold stored text. */
#ifndef CHORALE_COMM_PLUGINS_PLUGINS_H
#define CHORALE_COMM_PLUGINS_PLUGINS_H

#include "algos/plugin.h"
#include "algos/spec.h"

/* Load each FILE.c and FILE.so in a spec, a list of specs or a wire format. Append the text with their names in place of
 * their paths. Returns STATUS_USAGE if a file is missing or no plug-in. A compiler writes to this process's stderr. */
enum status plugins_resolve(const char *text, struct text *resolved);
/* plugins_resolve(), and then spec_parse() or wire_format_parse(). */
enum status plugins_parse_spec(const char *text, struct spec *spec);
enum status plugins_parse_wire(const char *text, struct wire_format *format);

/* Copy the files of each loaded plug-in to FOLDER/plugins/NAME/, except for those of CHORALE_PLUGINS. */
enum status plugins_keep(const char *folder);
/* Return the paths of a loaded plug-in's library, and of the folder with its sources. The latter is NULL if the user
 * has built the library. */
const char *plugins_library(const struct plugin *plugin);
const char *plugins_sources(const struct plugin *plugin);

#endif
