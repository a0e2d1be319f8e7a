/* nccl_mpi.c - see nccl_mpi.h. */
#include "sim/platform/nccl_mpi.h"

#include <math.h>
#include <string.h>

constexpr double PAYLOAD = 0.93; /* the share of the nominal rate that an allreduce can reach */
constexpr double LEVELS_IN_NODE =
    0.7; /* the launch and the path within a node cost as much as this many levels of a tree */
constexpr double KNEE =
    8388608.0; /* bytes; larger vectors are pipelined, so their overhead stops growing with the nodes */
constexpr double GPU_RATE = 12.5e9; /* bytes per second that one GPU reaches, if its node does */

/* The bytes that cross a link of a ring, per byte of the vector. */
static double share(int workers)
{
    return 2.0 * (workers - 1) / workers;
}

double nccl_mpi_bandwidth_at(const struct library_curve *curve, int point)
{
    return share(curve->workers) * curve->bytes[point] / curve->seconds[point];
}

static double best_bandwidth_from(const struct library_curve *curve, int first)
{
    double best = 0;
    for (int k = first; k < curve->points; k++)
        best = fmax(best, nccl_mpi_bandwidth_at(curve, k));
    return best;
}

double nccl_mpi_peak(const struct library_curve *curve)
{
    return best_bandwidth_from(curve, 0);
}

double nccl_mpi_bandwidth(const struct library_curve *curve)
{
    const double best = best_bandwidth_from(curve, curve->points > 3 ? curve->points - 3 : 0);
    const double last = nccl_mpi_bandwidth_at(curve, curve->points - 1);
    return last < NCCL_MPI_FALL * best ? last : best;
}

double nccl_mpi_rate(const struct measured *measured)
{
    return measured->node_bytes_per_s > 0 ? PAYLOAD * measured->node_bytes_per_s : (double)INFINITY;
}

/* Any algorithm must move the bytes of a ring of nodes. */
bool nccl_mpi_exceeds(const struct measured *measured, const struct library_curve *curve)
{
    return measured->node_bytes_per_s > 0 &&
           nccl_mpi_bandwidth(curve) / share(curve->workers) * share(curve->nodes) > measured->node_bytes_per_s;
}

/* Return what a curve's bus bandwidth becomes on a layout. */
static double bandwidth_for(const struct platform *platform, const struct library_curve *curve, double bandwidth,
                            int nodes, int workers)
{
    const double part = ceil((double)workers / nodes) / ceil((double)curve->workers / curve->nodes);
    if (nodes == 1)
        return curve->nodes > 1 ? fmax(bandwidth, 1 / platform->intra.seconds_per_byte) : bandwidth;
    if ((nodes != curve->nodes || workers != curve->workers) && !nccl_mpi_exceeds(&platform->measured, curve))
        bandwidth = fmin(bandwidth, nccl_mpi_rate(&platform->measured));
    if (part < 1 && strcmp(curve->library, "mpi") != 0 && !nccl_mpi_exceeds(&platform->measured, curve))
        bandwidth = fmax(bandwidth * part, fmin(bandwidth, GPU_RATE));
    return bandwidth;
}

/* Interpolate one value per point over the logarithm of the size. */
static double at_size(const struct library_curve *curve, const double *value, double bytes)
{
    int k = 0;
    while (k < curve->points && curve->bytes[k] < bytes)
        k++;
    if (k == 0 || k == curve->points)
        return value[k > 0 ? k - 1 : 0];
    return value[k - 1] +
           (value[k] - value[k - 1]) * log(bytes / curve->bytes[k - 1]) / log(curve->bytes[k] / curve->bytes[k - 1]);
}

/* A curve's times, split into the terms of nccl_mpi.h. Each array has one value per point. */
struct terms {
    double overhead_s[CURVE_POINTS];
    double growing_s[CURVE_POINTS];
    double s_per_byte[CURVE_POINTS]; /* the inverse of B(s) */
};

/* Without `keeps_dips`, no size takes longer than a larger one. */
static void split_curve(const struct library_curve *curve, bool keeps_dips, struct terms *terms)
{
    const double s_per_byte = 1 / nccl_mpi_bandwidth(curve);
    double seconds = INFINITY;
    for (int k = curve->points - 1; k >= 0; k--) {
        const double bus_bytes = share(curve->workers) * curve->bytes[k];
        seconds = keeps_dips ? curve->seconds[k] : fmin(seconds, curve->seconds[k]);
        terms->overhead_s[k] = fmax(0, seconds - bus_bytes * s_per_byte);
        terms->s_per_byte[k] = fmin(s_per_byte, seconds / bus_bytes);
    }
    double most_s = 0;
    for (int k = 0; k < curve->points; k++) {
        if (k == 0 || curve->bytes[k] <= KNEE)
            most_s = fmax(most_s, terms->overhead_s[k]);
        terms->growing_s[k] = most_s;
    }
}

double nccl_mpi_curve_seconds(const struct library_curve *curve, double bytes)
{
    struct terms terms = {};
    split_curve(curve, true, &terms);
    const double transfer_s = share(curve->workers) * bytes * at_size(curve, terms.s_per_byte, bytes);
    return at_size(curve, terms.overhead_s, bytes) + transfer_s;
}

/* Return the factor by which the overhead of a curve grows on a layout. */
static double growth_of(const struct library_curve *curve, int nodes, int workers)
{
    if (strcmp(curve->library, "nccl:algo=ring") == 0)
        return (workers - 1.0) / (curve->workers - 1);
    return (log2(nodes) + LEVELS_IN_NODE) / (log2(curve->nodes) + LEVELS_IN_NODE);
}

static struct nccl_mpi_time from_curve(const struct platform *platform, const struct library_curve *curve, int nodes,
                                       int workers, double bytes)
{
    const bool own_layout = nodes == curve->nodes && workers == curve->workers;
    struct terms terms = {};
    split_curve(curve, own_layout, &terms);
    const double growth = growth_of(curve, nodes, workers);
    const double own_s = at_size(curve, terms.overhead_s, bytes);
    const double overhead_s =
        growth < 1 ? own_s * growth : own_s + at_size(curve, terms.growing_s, bytes) * (growth - 1);
    const double bandwidth =
        bandwidth_for(platform, curve, 1 / at_size(curve, terms.s_per_byte, bytes), nodes, workers);
    return (struct nccl_mpi_time){.overhead_s = workers > 1 ? overhead_s : 0,
                                  .transfer_s = share(workers) * bytes / bandwidth,
                                  .from = curve,
                                  .to = curve};
}

const char *nccl_mpi_name(const struct spec *spec)
{
    const char *algo = spec->options.count > 0 ? option_text(&spec->options, "algo") : nullptr;
    for (int k = 0; algo != nullptr && k < MEASURED_LIBRARIES; k++) {
        const char *equals = strchr(measured_libraries[k], '=');
        if (equals != nullptr && strcmp(equals + 1, algo) == 0)
            return measured_libraries[k];
    }
    return spec->external->name;
}

bool nccl_mpi_is_measured(const struct platform *platform, const char *library)
{
    for (int k = 0; k < platform->measured.curves; k++)
        if (strcmp(platform->measured.curve[k].library, library) == 0)
            return true;
    return false;
}

/* Return how unlike a curve's nodes are to those of a layout. One node says nothing of the network, and vice versa. */
static double unlikeness(const struct library_curve *curve, int nodes, int workers)
{
    const double part = ceil((double)workers / nodes) / ceil((double)curve->workers / curve->nodes);
    return fabs(log2(part)) + ((curve->nodes == 1) != (nodes == 1) ? 100 : 0);
}

/* True if `a` is a better source than `b`, which may be NULL: nearer in nodes, or else in workers. */
static bool is_nearer(const struct library_curve *a, const struct library_curve *b, int nodes, int workers)
{
    if (b == nullptr || a->nodes != b->nodes)
        return b == nullptr || fabs(log2((double)a->nodes / nodes)) < fabs(log2((double)b->nodes / nodes));
    return fabs(log2((double)a->workers / workers)) < fabs(log2((double)b->workers / workers));
}

/* Interpolate between the curves of this name whose nodes are most alike. Returns false if there is none. */
static bool from_curves(const struct platform *platform, const char *library, int nodes, int workers, double bytes,
                        struct nccl_mpi_time *time)
{
    const struct library_curve *below = nullptr, *above = nullptr;
    double least = INFINITY;
    for (const struct library_curve *curve = platform->measured.curve;
         curve < platform->measured.curve + platform->measured.curves; curve++) {
        const struct library_curve **side = curve->nodes <= nodes ? &below : &above;
        const double unlike = unlikeness(curve, nodes, workers);
        if (strcmp(curve->library, library) != 0 || unlike > least)
            continue;
        if (unlike < least)
            below = above = nullptr;
        least = unlike;
        *side = is_nearer(curve, *side, nodes, workers) ? curve : *side;
    }
    below = below != nullptr ? below : above;
    if (below == nullptr)
        return false;
    *time = from_curve(platform, below, nodes, workers, bytes);
    if (above != nullptr && below->nodes < nodes) {
        const struct nccl_mpi_time other = from_curve(platform, above, nodes, workers, bytes);
        const double weight = log2((double)nodes / below->nodes) / log2((double)above->nodes / below->nodes);
        time->overhead_s += weight * (other.overhead_s - time->overhead_s);
        time->transfer_s += weight * (other.transfer_s - time->transfer_s);
        time->to = above;
    }
    return true;
}

/* True if the curves called `name` serve to predict `library`. */
static bool stands_for(const struct platform *platform, const char *name, const char *library)
{
    const size_t length = strlen(library);
    return strncmp(name, library, length) == 0 &&
           (name[length] == '\0' || (name[length] == ':' && !nccl_mpi_is_measured(platform, library)));
}

bool nccl_mpi_is_known(const struct platform *platform, const char *library)
{
    for (int k = 0; k < platform->measured.curves; k++)
        if (stands_for(platform, platform->measured.curve[k].library, library))
            return !unequal_any(&platform->unequal);
    return false;
}

enum status nccl_mpi_predict(const struct platform *platform, const char *library, int nodes, int workers, double bytes,
                             struct nccl_mpi_time *time)
{
    if (unequal_any(&platform->unequal))
        return fail(STATUS_REFUSED,
                    "%s is external, and its measured times cannot follow the nodes, sites or pairs of platform %s: "
                    "simulate an algorithm such as ring",
                    library, platform->name);
    if (!nccl_mpi_is_known(platform, library))
        return fail(
            STATUS_REFUSED,
            "%s is external, and platform %s has no times of this library: fit its benchmark with chorale calibrate "
            "--from=LOG, or simulate an algorithm such as ring",
            library, platform->name);
    *time = (struct nccl_mpi_time){.overhead_s = INFINITY};
    for (int k = 0; k < MEASURED_LIBRARIES; k++) {
        struct nccl_mpi_time one;
        if (stands_for(platform, measured_libraries[k], library) &&
            from_curves(platform, measured_libraries[k], nodes, workers, bytes, &one) &&
            one.overhead_s + one.transfer_s < time->overhead_s + time->transfer_s)
            *time = one;
    }
    return STATUS_OK;
}

/* Calls that run side by side count as one call of all their workers and bytes, but cross the links as small rings. */
static enum status call_time(const struct platform *platform, const char *library, const struct layout *layout,
                             double bytes, struct nccl_mpi_time *time)
{
    const struct measured *measured = &platform->measured;
    const int calls = measured->side_by_side > 0 ? measured->side_by_side : 1, workers = calls * layout->workers;
    TRY(nccl_mpi_predict(platform, library, layout->nodes, workers, calls * bytes, time));
    time->overhead_s *= !measured->no_overhead;
    time->transfer_s *= measured->no_transfer || workers == 1 ? 0 : share(layout->workers) / share(workers);
    if (measured->network_speed > 0 && layout->nodes > 1)
        time->transfer_s /= measured->network_speed;
    return STATUS_OK;
}

bool nccl_mpi_derives(const struct platform *platform)
{
    return platform->measured.schedules.nodes == 0 &&
           (nccl_mpi_is_known(platform, "nccl") || nccl_mpi_is_known(platform, "mpi"));
}

double nccl_mpi_further_s(const struct platform *platform, const struct layout *layout, double bytes, double seconds)
{
    const char *library = nccl_mpi_is_known(platform, "nccl") ? "nccl" : "mpi";
    struct nccl_mpi_time least, time;
    if (!platform->measured.charges || !nccl_mpi_derives(platform) ||
        call_time(platform, library, layout, 1, &least) < 0 || call_time(platform, library, layout, bytes, &time) < 0)
        return 0;
    const double ring_s =
        share(layout->workers) * bytes * (layout->nodes > 1 ? platform->inter : platform->intra).seconds_per_byte;
    const double slower_s = fmax(0, time.transfer_s - ring_s) * (seconds < ring_s ? seconds / ring_s : 1);
    const double paid_s = fmin(least.overhead_s, fmax(0, seconds + slower_s - time.transfer_s));
    return slower_s + fmax(0, time.overhead_s - paid_s);
}

enum status nccl_mpi_exchange(const struct platform *platform, const char *library, const struct layout *layout,
                              const struct wire_format *wire, size_t count, double *seconds, size_t *sent)
{
    struct nccl_mpi_time time = {};
    const bool encodes = wire_format_changes(wire, DTYPE_F32);
    if (encodes && !wire_format_by_element(wire))
        return fail(STATUS_REFUSED, "%s cannot add vectors in the wire format %s: use f16 or bf16", library,
                    wire->codec->name);
    const double bytes = encodes ? (double)wire_format_bound(wire, count) : (double)count * sizeof(float);
    TRY(call_time(platform, library, layout, bytes, &time));
    *seconds = time.overhead_s + time.transfer_s;
    *sent = (size_t)llround(share(layout->workers) * bytes);
    return STATUS_OK;
}
