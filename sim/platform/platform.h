/* platform.h - a simulated machine: nodes of workers, sites of nodes, their links, and the cost of reducing.
 *
 * The topology is a star. Each worker has a full-duplex port within its node. The workers of a node share one
 * full-duplex network interface. A message of n bytes occupies both ends for n * seconds_per_byte, cut-through. Without
 * contention it arrives after latency + n * seconds_per_byte. docs/formats.md describes the file format.
 */
#ifndef CHORALE_SIM_PLATFORM_H
#define CHORALE_SIM_PLATFORM_H

#include "algos/layout.h"
#include "algos/schedule.h"
#include "base/status.h"
#include "base/text.h"
#include "sim/platform/coding.h"
#include "sim/platform/measured.h"
#include "sim/unequal/table.h"

constexpr int PIECES_MOST = 12;

/* A platform that is only a bandwidth, or only pairs, assumes these values, and so do the bundled Ethernets. */
constexpr double ASSUMED_INTRA_LATENCY_S = 2e-6;
constexpr double ASSUMED_INTRA_RATE = 5e9; /* bytes per second, as through shared memory */
constexpr double ASSUMED_INTER_LATENCY_S = 25e-6;
constexpr double ASSUMED_REDUCE_S_PER_BYTE = 0.25e-9; /* on one core */
constexpr double ASSUMED_INTERFACE_RATE = 1.25e9;     /* bytes per second, for a table of pairs without any bandwidth */

/* The first bytes of a message can cost more or less than the link's bandwidth says. */
struct pieces {
    int count;
    double until[PIECES_MOST], seconds_per_byte[PIECES_MOST]; /* `until` rises */
};

/* The costs of a vector that is larger than the cache. */
struct beyond {
    double cache; /* bytes; 0 = these costs never apply */
    double reduce_s_per_byte;
    double stage_s_per_byte; /* once per exchange, for its largest message */
};

/* Limits on a part of a node's traffic to other nodes (sim/flows.h). A time of 0 means no limit. */
struct limits {
    double connection_s_per_byte;
    int connections;           /* per pair of workers; at least 1 if they are limited */
    double adapter_s_per_byte; /* of all that one worker sends, and of all that it receives */
};

/* What the reader has supplied for a file that describes only pairs. All is false for any other platform. */
struct assumed {
    bool nodes;
    bool far_latency;      /* Some sites had no latency between them. */
    bool lacks_bandwidths; /* No pair has one. */
    bool lacks_latencies;  /* likewise */
};

/* Who has set the bandwidth within a node. The line `assumed intra` of a platform file gives INTRA_ASSUMED. */
enum intra_source { INTRA_PLATFORM, INTRA_ASSUMED, INTRA_PROFILE, INTRA_OPTION };

struct platform {
    char name[64];
    int node_workers; /* workers per node; the last node holds the remainder */
    struct link intra, inter;
    enum intra_source intra_source;
    double reduce_s_per_byte;
    double send_overhead_s, receive_overhead_s;
    /* The workers of a node take turns on its interface, one segment each, as TCP connections do. Otherwise segments
     * leave in the order of their sends. Rendezvous mode (sim.h) ignores this. */
    bool fair;
    bool whole_messages; /* The measured library does not split messages into segments. */
    int site_nodes;      /* consecutive nodes that form a site; 0 = no sites, or those of `unequal` */
    /* Between sites. If it has a time per byte, a site's messages share one full-duplex port. That replaces their
     * nodes' interfaces, unless the platform has an unequal part. */
    struct link far;
    struct pieces intra_pieces, inter_pieces;
    struct beyond beyond;
    struct codings codings;
    double mix_s_per_byte; /* of each term in a method's sums of vectors */
    /* Bytes between nodes cost this much more in an exchange in which a node sends to several nodes. TCP connections
     * that share an interface, or take turns on it, do not keep it busy. */
    double fanout_s_per_byte;
    struct limits limits;
    struct measured measured;
    struct unequal unequal;
    /* No file sets the remaining fields. */
    /* A training pays this for each byte of f32 before a schedule's exchange, and again after it. */
    double copy_s_per_byte;
    /* If this is not 0, the workers drive GPUs, and each CUDA call takes their processor so long. Only messages between
     * nodes then pay the overheads, which include their events. */
    double call_s;
    bool calls_in_turn; /* libchorale runs one exchange at a time. */
    struct assumed assumed;
};

/* Return the time of the bytes [begin, end) of a message. Those after the last piece cost `seconds_per_byte`. */
double pieces_seconds(const struct pieces *pieces, double seconds_per_byte, double begin, double end);
bool limits_any(const struct limits *limits);
/* Return the time per byte that the limits allow a long message between two nodes, or 0. */
double limits_s_per_byte(const struct limits *limits);
/* True if a limit keeps a single message from filling the link between nodes. */
bool platform_limits_bind(const struct platform *platform);
/* Return the number of connections that --connections=auto would measure. */
int platform_connections_needed(const struct platform *platform);
/* Apply a value of --connections, which may be NULL. It has no effect unless the platform limits each connection. */
enum status platform_set_connections(struct platform *platform, const char *text);
bool platform_beyond_cache(const struct platform *platform, double bytes);
/* Return a node's site. It is at most the node's number. */
int platform_site(const struct platform *platform, int node);
/* Return the time per byte of the port that a site's nodes share, or 0 if it has none. */
double platform_site_s_per_byte(const struct platform *platform, int site);
/* Multiply all latencies, and all times per byte, between nodes and between sites. 0 removes that cost. A platform owns
 * no memory, so an assignment copies it. */
void platform_scale_network(struct platform *platform, double latency, double per_byte);
/* Multiply all bandwidths between nodes and between sites, also those behind a library's times. */
void platform_speed_up_network(struct platform *platform, double factor);
void platform_set_intra_rate(struct platform *platform, double bytes_per_s, enum intra_source source);
/* Replace an assumed bandwidth within a node by a profile's, unless that is 0. */
void platform_use_intra_rate(struct platform *platform, double bytes_per_s);

/* True if `name` is a rate such as 940Mbit/s or 40GbE, and no file.
 * 10GbE is none, because it names a bundled platform. */
bool platform_is_rate(const char *name);
/* Append a note with the figures that platform_read() has assumed for a rate. It has no final full stop. */
void platform_rate_note(const struct platform *platform, struct text *text);
/* The same for a file that describes only pairs. Appends nothing for any other platform. */
void platform_pairs_note(const struct platform *platform, struct text *text);
/* Read a platform file, or a table of pairs (docs/formats.md).
 * A bandwidth in place of the path describes equal nodes. */
enum status platform_read(const char *path, struct platform *platform);
/* The same, and say what the reader has understood of its tables, and what it has assumed. *notes begins as {0}. */
enum status platform_read_noted(const char *path, struct platform *platform, struct pairs_notes *notes);
/* Unlike platform_read(), this refuses a line `table`, which names another file. */
enum status platform_parse(const char *text, const char *name_for_messages, struct platform *platform);
/* Give the nodes of a layout the platform's sites, unless the layout has its own. */
enum status platform_place(const struct platform *platform, struct layout *layout);
/* Distribute `workers` workers over the platform's nodes and sites. */
enum status platform_layout(const struct platform *platform, int workers, struct layout *layout);
/* Append the platform in the format that platform_parse() reads. */
void platform_text(const struct platform *platform, struct text *text);
/* Get the parameters for the cost formulas. Uses the intra link if one node holds all workers, else the inter link.
 * A platform with an unequal part counts as if all links were its worst. */
void platform_cost_model(const struct platform *platform, int workers, struct cost_model *model);

#endif
