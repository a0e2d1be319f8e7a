/* faults.c - finds and mends the faults of faults.h. fault_words.c describes them. */
#include "sim/advice/faults.h"

#include <math.h>
#include <string.h>

#include "sim/platform/nccl_mpi.h"

/* Below this share of the nominal rate, a bandwidth falls short. Of the logs in docs/results/simulator.md that go up to
 * 1 GiB, the slowest reaches 64 %. */
constexpr double HEALTHY_SHARE = 0.6;
/* Without GPUDirect RDMA, a bandwidth already falls short below this share of what a healthy network reaches. */
constexpr double STAGED_SHARE = 0.9;
constexpr double SIZE_MATTERS = 0x1p18; /* bytes; a fall at smaller sizes is noise, or too short to slow a training */

const char *const fault_names[] = {
    [FAULT_SHORTFALL] = "shortfall", [FAULT_FALL] = "fall", [FAULT_SLOW_HOSTS] = "slow-hosts"};

static bool is_mpi(const struct library_curve *curve)
{
    return strcmp(curve->library, "mpi") == 0;
}

/* ---- finding ---- */

/* Return the best rate that the curve shows. The slope between its largest sizes counts too, because the latency of
 * many nodes can hide the rate. */
static double highest_rate(const struct library_curve *curve)
{
    const int last = curve->points - 1;
    int half = last;
    while (half > 0 && curve->bytes[half] > curve->bytes[last] / 2)
        half--;
    const double further_s = curve->seconds[last] - curve->seconds[half];
    if (further_s <= 0)
        return nccl_mpi_peak(curve);
    const double further_share = 1 - curve->bytes[half] / curve->bytes[last];
    const double slope = nccl_mpi_bandwidth_at(curve, last) * further_share * curve->seconds[last] / further_s;
    return fmax(nccl_mpi_peak(curve), slope);
}

/* Return the best rate of the curve's library on this layout, with any value of NCCL_ALGO, or 0 if it has no log. */
static double best_rate_on(const struct measured *measured, const struct library_curve *curve, int nodes, int workers)
{
    double best = 0;
    for (const struct library_curve *other = measured->curve; other < measured->curve + measured->curves; other++)
        if (is_mpi(other) == is_mpi(curve) && other->nodes == nodes && other->workers == workers)
            best = fmax(best, highest_rate(other));
    return best;
}

/* A job on several nodes is no faster than one on a single node. */
static double healthy_rate(const struct measured *measured, const struct library_curve *curve)
{
    const double node_alone = best_rate_on(measured, curve, 1, curve->workers / curve->nodes);
    return node_alone > 0 ? fmin(node_alone, nccl_mpi_rate(measured)) : nccl_mpi_rate(measured);
}

/* The narrower margin needs a nominal rate, and vectors that are large enough to reach it. */
static bool falls_short_without_gdr(const struct measured *measured, const struct library_curve *curve, double best)
{
    const bool can_judge = measured->node_bytes_per_s > 0 && curve->bytes[curve->points - 1] >= NCCL_MPI_SIZE_ENOUGH;
    const bool lacks_gdr = curve->nodes > 1 && curve->channels.without_gdr > 0;
    return can_judge && lacks_gdr && best < STAGED_SHARE * healthy_rate(measured, curve);
}

static struct fault shortfall_of(const struct measured *measured, const struct library_curve *curve)
{
    struct fault fault = {.kind = FAULT_SHORTFALL,
                          .curve = curve,
                          .reached = nccl_mpi_peak(curve),
                          .expected = measured->node_bytes_per_s};
    const bool shows_rate = curve->nodes > 1 && curve->bytes[curve->points - 1] >= NCCL_MPI_SIZE_RATE;
    const double best = best_rate_on(measured, curve, curve->nodes, curve->workers);
    fault.found = shows_rate && best < HEALTHY_SHARE * fault.expected;
    const double node_alone = best_rate_on(measured, curve, 1, curve->workers / curve->nodes);
    if (falls_short_without_gdr(measured, curve, best))
        fault.found = true;
    else if (fault.reached >= HEALTHY_SHARE * node_alone)
        fault.node_alone = node_alone;
    return fault;
}

static struct fault shortfall_of_schedules(const struct platform *platform)
{
    const double shares = fmax(1, platform->measured.node_shards); /* The link has the rate of one shard. */
    struct fault fault = {.kind = FAULT_SHORTFALL,
                          .reached = shares / platform->inter.seconds_per_byte,
                          .expected = platform->measured.node_bytes_per_s};
    fault.found = platform->measured.schedules.nodes > 1 && fault.reached < HEALTHY_SHARE * fault.expected;
    return fault;
}

static bool is_worse(const struct fault *fault, const struct fault *other)
{
    if (!fault->found || !other->found)
        return fault->found;
    return fault->reached / fault->expected < other->reached / other->expected;
}

/* Set `first` and `last` to the ends of the fallen points around the lowest one. */
static void find_extent(struct fault *fall)
{
    const struct library_curve *curve = fall->curve;
    const double fallen = NCCL_MPI_FALL * fall->expected;
    fall->first = fall->lowest;
    while (nccl_mpi_bandwidth_at(curve, fall->first - 1) < fallen) /* The point `before` ends this loop. */
        fall->first--;
    fall->last = fall->lowest;
    while (fall->last + 1 < curve->points && nccl_mpi_bandwidth_at(curve, fall->last + 1) < fallen)
        fall->last++;
}

static struct fault deepest_fall(const struct library_curve *curve)
{
    struct fault deepest = {.kind = FAULT_FALL};
    int best = 0;
    for (int k = 1; k < curve->points; k++) {
        struct fault fall = {.kind = FAULT_FALL,
                             .curve = curve,
                             .reached = nccl_mpi_bandwidth_at(curve, k),
                             .expected = nccl_mpi_bandwidth_at(curve, best),
                             .before = best,
                             .lowest = k};
        fall.found = curve->bytes[k] >= SIZE_MATTERS && fall.reached < NCCL_MPI_FALL * fall.expected;
        if (is_worse(&fall, &deepest))
            deepest = fall;
        if (fall.reached > fall.expected)
            best = k;
    }
    if (deepest.found)
        find_extent(&deepest);
    return deepest;
}

static struct fault slow_hosts_of(const struct library_curve *curve)
{
    const double fast = nccl_mpi_bandwidth(curve);
    return (struct fault){.found = curve->slow.count > 0,
                          .kind = FAULT_SLOW_HOSTS,
                          .curve = curve,
                          .reached = curve->slow.share * fast,
                          .expected = fast};
}

static bool have_one_layout(const struct library_curve *a, const struct library_curve *b)
{
    return a->nodes == b->nodes && a->workers == b->workers && is_mpi(a) == is_mpi(b);
}

/* A slow host slows any job that has it, so all layouts count, except that a job on one node needs no network. */
static struct fault slow_hosts_of_job(const struct measured *measured, const struct nccl_mpi_time *job,
                                      bool uses_network)
{
    struct fault worst = {.kind = FAULT_SLOW_HOSTS};
    for (const struct library_curve *curve = measured->curve; curve < measured->curve + measured->curves; curve++) {
        struct fault fault = slow_hosts_of(curve);
        fault.on_other_layout = !have_one_layout(curve, job->from) || !have_one_layout(curve, job->to);
        const bool can_matter = uses_network || curve->nodes == 1;
        if (can_matter && is_worse(&fault, &worst))
            worst = fault;
    }
    return worst;
}

static void examine(const struct measured *measured, const struct library_curve *curve,
                    struct fault worst[static FAULT_KINDS])
{
    const struct fault own[FAULT_KINDS] = {[FAULT_SHORTFALL] = shortfall_of(measured, curve),
                                           [FAULT_FALL] = deepest_fall(curve),
                                           [FAULT_SLOW_HOSTS] = slow_hosts_of(curve)};
    for (int kind = 0; kind < FAULT_KINDS; kind++)
        if (is_worse(&own[kind], &worst[kind]))
            worst[kind] = own[kind];
}

/* The whole job, with all shards. */
struct job {
    int nodes, workers;
};

static struct job job_of(const struct measured *measured, const struct layout *layout)
{
    if (measured->replica_nodes > 1) {
        const int nodes = layout->nodes * measured->replica_nodes;
        return (struct job){.nodes = nodes, .workers = nodes * measured->node_shards};
    }
    const int calls = measured->side_by_side > 0 ? measured->side_by_side : 1;
    return (struct job){.nodes = layout->nodes, .workers = layout->workers * calls};
}

void faults_find(const struct platform *platform, const char *library, const struct layout *layout,
                 struct fault fault[static FAULT_KINDS])
{
    const struct measured *measured = &platform->measured;
    const struct job job = layout != nullptr ? job_of(measured, layout) : (struct job){};
    const bool uses_network = layout == nullptr || job.nodes > 1;
    for (int kind = 0; kind < FAULT_KINDS; kind++)
        fault[kind] = (struct fault){.kind = (enum fault_kind)kind};
    if (layout == nullptr) {
        for (int k = 0; k < measured->curves; k++)
            examine(measured, &measured->curve[k], fault);
    } else if (library != nullptr && job.workers > 1) {
        struct nccl_mpi_time time;
        if (nccl_mpi_predict(platform, library, job.nodes, job.workers, NCCL_MPI_SIZE_ENOUGH, &time) < 0)
            return;
        examine(measured, time.from, fault);
        examine(measured, time.to, fault);
        fault[FAULT_SLOW_HOSTS] = slow_hosts_of_job(measured, &time, uses_network);
    }
    if (measured->curves == 0)
        fault[FAULT_SHORTFALL] = shortfall_of_schedules(platform);
    if (!uses_network)
        fault[FAULT_SHORTFALL].found = false;
}

bool fault_lacks_gdr(const struct fault *fault)
{
    return fault->kind == FAULT_SHORTFALL && fault->curve != nullptr && fault->curve->channels.without_gdr > 0;
}

void faults_drop_harmless_channels(struct measured *measured)
{
    for (struct library_curve *curve = measured->curve; curve < measured->curve + measured->curves; curve++)
        if (!shortfall_of(measured, curve).found)
            curve->channels = (struct channels){};
}

/* ---- mending ---- */

bool fault_can_be_mended(const struct fault *fault)
{
    return fault->kind != FAULT_SLOW_HOSTS && fault->node_alone == 0;
}

/* No size is slower per byte than a smaller one. */
static void mend_falls(struct library_curve *curve)
{
    for (int k = 1; k < curve->points; k++)
        curve->seconds[k] = fmin(curve->seconds[k], curve->seconds[k - 1] * curve->bytes[k] / curve->bytes[k - 1]);
}

/* Give the curve this peak. Only the transfer changes. */
static void set_bandwidth(struct library_curve *curve, double rate)
{
    const double peak = nccl_mpi_peak(curve);
    for (int k = 0; k < curve->points; k++) {
        const double transfer_s = curve->seconds[k] * nccl_mpi_bandwidth_at(curve, k) / peak;
        curve->seconds[k] -= transfer_s * (1 - peak / rate);
    }
}

void fault_mend(const struct fault *fault, struct platform *platform)
{
    struct measured *measured = &platform->measured;
    if (fault->curve == nullptr)
        platform_scale_network(platform, 1, fault->reached / nccl_mpi_rate(measured));
    for (struct library_curve *curve = measured->curve; curve < measured->curve + measured->curves; curve++) {
        mend_falls(curve);
        if (fault->kind == FAULT_SHORTFALL && curve->nodes > 1)
            set_bandwidth(curve, fmax(nccl_mpi_peak(curve), healthy_rate(measured, curve)));
    }
}

void fault_include_slow_hosts(const struct fault *fault, struct platform *platform)
{
    struct measured *measured = &platform->measured;
    for (struct library_curve *curve = measured->curve; curve < measured->curve + measured->curves; curve++)
        if (have_one_layout(curve, fault->curve))
            set_bandwidth(curve, fault->curve->slow.share * nccl_mpi_peak(curve));
}
