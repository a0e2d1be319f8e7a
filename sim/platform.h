/* platform.h - a simulated machine: nodes of workers, two classes of links, and the cost of reducing.
 *
 * The topology is a star. Each worker has a full-duplex port within its node. The workers of a node share one
 * full-duplex network interface. A message of n bytes occupies both ends for n * seconds_per_byte, cut-through. Without
 * contention it arrives after latency + n * seconds_per_byte. docs/simulation.md describes the file format.
 */
#ifndef CHORALE_SIM_PLATFORM_H
#define CHORALE_SIM_PLATFORM_H

#include <stdbool.h>

#include "algos/layout.h"
#include "algos/schedule.h"
#include "base/status.h"
#include "base/text.h"
#include "sim/measured.h"

struct link {
    double latency_s, seconds_per_byte;
};

struct platform {
    char name[64];
    int node_workers; /* workers per node; the last node holds the remainder */
    struct link intra, inter;
    double reduce_s_per_byte;
    double send_overhead_s, receive_overhead_s;
    /* The workers of a node take turns on its interface, one segment each, as TCP connections do. Otherwise segments
     * leave in the order of their sends. Rendezvous mode (sim.h) ignores this. */
    bool fair;
    struct measured measured;
};

enum status platform_read(const char *path, struct platform *platform) MUST_CHECK;
enum status platform_parse(const char *text, const char *name_for_messages, struct platform *platform) MUST_CHECK;
/* Distribute `workers` workers over the platform's nodes. */
enum status platform_layout(const struct platform *platform, int workers, struct layout *layout) MUST_CHECK;
/* Append the platform in the format that platform_parse() reads. */
void platform_text(const struct platform *platform, struct text *text);
/* Get the parameters for the cost formulas. Uses the intra link if one node holds all workers, else the inter link. */
void platform_cost_model(const struct platform *platform, int workers, struct cost_model *model);

#endif
