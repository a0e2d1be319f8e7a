/* verify_plugin.h - the checks that a plug-in passes before each use, in place of the bundled entries' tests.
 *
 * A fault returns STATUS_FORMAT. Both functions remember what has passed, and are thread-safe. */
#ifndef CHORALE_ALGOS_VERIFY_PLUGIN_H
#define CHORALE_ALGOS_VERIFY_PLUGIN_H

#include "algos/codec.h"

/* Prove that a new shape computes the sum. Above VERIFY_QUICK_WORKERS, the proof is of a similar layout. */
enum status verify_plugin_shape(const struct shape *shape, const struct shape_request *request);

/* Try a wire format on vectors of many lengths and scales. It must keep within its buffers, and have the traits and the
 * error bound that it declares. Set format->measured to what its roundings do to a sum. */
enum status verify_plugin_format(struct wire_format *format);

#endif
