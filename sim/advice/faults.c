/* faults.c - see faults.h. */
#include "sim/advice/faults.h"

#include <math.h>
#include <string.h>

#include "sim/nccl_mpi.h"

/* Below this share of the nominal rate, a bandwidth falls short. Of the logs in docs/published.md that go up to
 * 1 GiB, the slowest reaches 64 %. */
#define HEALTHY_SHARE 0.6
#define SIZE_SHOWS_RATE 0x1p24 /* bytes; a log that ends earlier cannot show a shortfall */
#define SIZE_MATTERS 0x1p18    /* bytes; a fall at smaller sizes is noise, or too short to slow a training */
#define MEBIBYTE 0x1p20

const char *const fault_names[] = {[FAULT_SHORTFALL] = "shortfall", [FAULT_FALL] = "fall"};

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

static struct fault shortfall_of(const struct measured *measured, const struct library_curve *curve)
{
    struct fault fault = {.kind = FAULT_SHORTFALL,
                          .curve = curve,
                          .reached = nccl_mpi_peak(curve),
                          .expected = measured->node_bytes_per_s};
    const bool shows_rate = curve->nodes > 1 && curve->bytes[curve->points - 1] >= SIZE_SHOWS_RATE;
    const double best = best_rate_on(measured, curve, curve->nodes, curve->workers);
    fault.found = shows_rate && best < HEALTHY_SHARE * fault.expected;
    const double node_alone = best_rate_on(measured, curve, 1, curve->workers / curve->nodes);
    if (fault.reached >= HEALTHY_SHARE * node_alone)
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

static void examine(const struct measured *measured, const struct library_curve *curve,
                    struct fault worst[static FAULT_KINDS])
{
    const struct fault own[FAULT_KINDS] = {
        [FAULT_SHORTFALL] = shortfall_of(measured, curve), [FAULT_FALL] = deepest_fall(curve)};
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
    const struct job job = layout != NULL ? job_of(measured, layout) : (struct job){0};
    const bool uses_network = layout == NULL || job.nodes > 1;
    for (int kind = 0; kind < FAULT_KINDS; kind++)
        fault[kind] = (struct fault){.kind = (enum fault_kind)kind};
    if (layout == NULL) {
        for (int k = 0; k < measured->curves; k++)
            examine(measured, &measured->curve[k], fault);
    } else if (library != NULL && job.workers > 1) {
        struct nccl_mpi_time time;
        if (nccl_mpi_predict(platform, library, job.nodes, job.workers, NCCL_MPI_SIZE_ENOUGH, &time) < 0)
            return;
        examine(measured, time.from, fault);
        examine(measured, time.to, fault);
    }
    if (measured->curves == 0)
        fault[FAULT_SHORTFALL] = shortfall_of_schedules(platform);
    if (!uses_network)
        fault[FAULT_SHORTFALL].found = false;
}

/* ---- mending ---- */

bool fault_can_be_mended(const struct fault *fault)
{
    return fault->node_alone == 0;
}

/* No size is slower per byte than a smaller one. */
static void mend_falls(struct library_curve *curve)
{
    for (int k = 1; k < curve->points; k++)
        curve->seconds[k] = fmin(curve->seconds[k], curve->seconds[k - 1] * curve->bytes[k] / curve->bytes[k - 1]);
}

/* Only the transfer becomes faster. */
static void raise_bandwidth(struct library_curve *curve, double rate)
{
    const double peak = nccl_mpi_peak(curve);
    for (int k = 0; rate > peak && k < curve->points; k++) {
        const double transfer_s = curve->seconds[k] * nccl_mpi_bandwidth_at(curve, k) / peak;
        curve->seconds[k] -= transfer_s * (1 - peak / rate);
    }
}

/* A job on several nodes is no faster than one on a single node. */
static double healthy_rate(const struct measured *measured, const struct library_curve *curve)
{
    const double node_alone = best_rate_on(measured, curve, 1, curve->workers / curve->nodes);
    return node_alone > 0 ? fmin(node_alone, nccl_mpi_rate(measured)) : nccl_mpi_rate(measured);
}

void fault_mend(const struct fault *fault, struct platform *platform)
{
    struct measured *measured = &platform->measured;
    if (fault->curve == NULL)
        platform_scale_network(platform, 1, fault->reached / nccl_mpi_rate(measured));
    for (struct library_curve *curve = measured->curve; curve < measured->curve + measured->curves; curve++) {
        mend_falls(curve);
        if (fault->kind == FAULT_SHORTFALL && curve->nodes > 1)
            raise_bandwidth(curve, healthy_rate(measured, curve));
    }
}

/* ---- words ---- */

static void add_rate(double bytes_per_s, struct text *text)
{
    text_add_real(text, bytes_per_s * 1e-9, 3);
    text_add(text, " GB/s");
}

static void add_size(double bytes, struct text *text)
{
    const bool is_large = bytes >= MEBIBYTE;
    text_add_real(text, bytes / (is_large ? MEBIBYTE : 1024), 5);
    text_add(text, is_large ? " MiB" : " KiB");
}

/* Append words such as "On 4 nodes, NCCL". */
static void add_subject(const struct library_curve *curve, struct text *text)
{
    const char *algo = strchr(curve->library, '=');
    text_addf(text, "On %d node%s, %s", curve->nodes, plural((size_t)curve->nodes), is_mpi(curve) ? "MPI" : "NCCL");
    if (algo != NULL)
        text_addf(text, "'s %s", algo + 1);
}

static void describe_shortfall(const struct fault *fault, struct text *text)
{
    if (fault->curve != NULL)
        add_subject(fault->curve, text);
    else
        text_add(text, "Between nodes, chorale");
    text_addf(text, " reaches %ld %% of the nominal rate: ", lround(100 * fault->reached / fault->expected));
    add_rate(fault->reached, text);
    text_add(text, ", where ");
    text_add_real(text, fault->expected * 8e-9, 6);
    text_add(text, " Gbit/s are ");
    add_rate(fault->expected, text);
    text_add(text, ".");
    if (fault_can_be_mended(fault))
        return;
    text_add(text, "\nOne node alone reaches only ");
    add_rate(fault->node_alone, text);
    text_add(text, ", so look for the cause within the nodes.");
}

static void describe_fall(const struct fault *fault, struct text *text)
{
    const struct library_curve *curve = fault->curve;
    add_subject(curve, text);
    text_add(text, " is slow ");
    const bool recovers = fault->last + 1 < curve->points;
    const bool is_one_size = recovers && fault->first == fault->last;
    text_add(text, is_one_size ? "at " : "from ");
    add_size(curve->bytes[fault->first], text);
    if (!recovers) {
        text_add(text, " on");
    } else if (!is_one_size) {
        text_add(text, " to ");
        add_size(curve->bytes[fault->last], text);
    }
    text_add(text, ": its bus bandwidth falls to ");
    add_rate(fault->reached, text);
    text_add(text, ", from ");
    add_rate(fault->expected, text);
    text_add(text, " at ");
    add_size(curve->bytes[fault->before], text);
    text_add(text, ".");
}

void fault_describe(const struct fault *fault, struct text *text)
{
    if (fault->kind == FAULT_SHORTFALL)
        describe_shortfall(fault, text);
    else
        describe_fall(fault, text);
}

/* The example is the size that suffers most. */
static void add_saving(const struct platform *platform, const struct fault *fault, struct text *text)
{
    const struct library_curve *curve = fault->curve;
    if (curve == NULL) {
        text_addf(text, "At that rate, large vectors would travel up to %.1f times as fast.\n",
                  nccl_mpi_rate(&platform->measured) / fault->reached);
        return;
    }
    struct platform mended = *platform;
    fault_mend(fault, &mended);
    const int point = fault->kind == FAULT_FALL ? fault->lowest : curve->points - 1;
    const double mended_s = mended.measured.curve[curve - platform->measured.curve].seconds[point];
    text_add(text, "If that is mended, an allreduce of ");
    add_size(curve->bytes[point], text);
    text_addf(text, " becomes up to %.1f times as fast.\n", curve->seconds[point] / mended_s);
}

void faults_report(const struct platform *platform, struct text *text)
{
    struct fault fault[FAULT_KINDS];
    faults_find(platform, NULL, NULL, fault);
    for (int kind = 0; kind < FAULT_KINDS; kind++) {
        if (!fault[kind].found)
            continue;
        fault_describe(&fault[kind], text);
        text_add(text, "\n");
        if (fault_can_be_mended(&fault[kind]))
            add_saving(platform, &fault[kind], text);
    }
    if (fault[FAULT_SHORTFALL].found)
        text_add(text,
                 "Check first that --node-rate counts each port once, and only those that these workers can use.\n");
    if (fault[FAULT_SHORTFALL].found || fault[FAULT_FALL].found)
        text_add(text, "docs/troubleshooting.md names the usual causes, under \"A slow network\".\n");
}
