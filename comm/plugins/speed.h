/* speed.h - measures how fast a plug-in's wire format is, for the simulator.
 *
 * It takes turns with a bundled format of the same kind. Other work on the core can still change the ratios. */
#ifndef CHORALE_COMM_PLUGINS_SPEED_H
#define CHORALE_COMM_PLUGINS_SPEED_H

#include "comm/plugins/interface.h"

/* Set the plug-in's `reference` and its two ratios, for its default options. The cache keeps them, so that all
 * simulations agree. Errors are those of wire_format_open(). */
enum status speed_of_format(const struct plugin_interface *interface, struct plugin *plugin);

#endif
