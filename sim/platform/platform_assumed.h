/* platform_assumed.h - completes a platform of which the user gives only a bandwidth, or only tables of pairs.
 *
 * Only platform.c uses it. platform.h has the assumed values, and the notes that state them.
 * No function keeps state. */
#ifndef CHORALE_SIM_PLATFORM_ASSUMED_H
#define CHORALE_SIM_PLATFORM_ASSUMED_H

#include "sim/platform/platform.h"

/* Describe equal nodes with a bandwidth such as "940Mbit/s".
 * Returns STATUS_USAGE if it is ambiguous or out of range. */
enum status platform_assume_for_rate(const char *text, struct platform *platform);
/* Set the name and the nodes of a platform whose pairs were read from the file `path`. Unless the file has a line
 * `link far`, also supply the latencies that the pairs lack. */
void platform_assume_for_pairs(const char *path, bool has_far_line, struct platform *platform);

#endif
