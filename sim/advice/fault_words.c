/* fault_words.c - describes the faults of faults.h. */
#include <math.h>
#include <string.h>

#include "sim/advice/faults.h"
#include "sim/platform/nccl_mpi.h"

constexpr double MEBIBYTE = 0x1p20;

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
    const bool is_mpi = strcmp(curve->library, "mpi") == 0;
    text_addf(text, "On %d node%s, %s", curve->nodes, plural((size_t)curve->nodes), is_mpi ? "MPI" : "NCCL");
    if (algo != nullptr)
        text_addf(text, "'s %s", algo + 1);
}

/* Networks with GPUDirect RDMA can fall short too, so its lack is no proof. */
static void add_channels(struct channels channels, struct text *text)
{
    if (channels.without_gdr == channels.receiving)
        text_add(text, "\nThe log's channel lines lack GDRDMA");
    else
        text_addf(text, "\nThe lines of %d of the log's %d receiving channels lack GDRDMA", channels.without_gdr,
                  channels.receiving);
    text_add(text, ", so data passes through host memory. That may be the cause:\n"
                   "with GPUDirect RDMA, NCCL can reach about 93 % of the nominal bandwidth.");
}

static void describe_shortfall(const struct fault *fault, struct text *text)
{
    if (fault->curve != nullptr)
        add_subject(fault->curve, text);
    else
        text_add(text, "Between nodes, chorale");
    text_addf(text, " reaches %ld %% of the nominal bandwidth: ", lround(100 * fault->reached / fault->expected));
    add_rate(fault->reached, text);
    text_add(text, ", where ");
    text_add_real(text, fault->expected * 8e-9, 6);
    text_add(text, " Gbit/s are ");
    add_rate(fault->expected, text);
    text_add(text, ".");
    if (fault_can_be_mended(fault)) {
        if (fault->curve != nullptr && fault_lacks_gdr(fault))
            add_channels(fault->curve->channels, text);
        return;
    }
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

static void add_host_names(const struct slow_hosts *slow, struct text *text)
{
    int named = 1;
    for (const char *c = slow->names; *c != '\0'; c++) {
        text_add_bytes(text, c, 1);
        if (*c == ',') {
            text_add(text, " ");
            named++;
        }
    }
    if (slow->count > named)
        text_addf(text, " and %d more", slow->count - named);
}

static void describe_slow_hosts(const struct fault *fault, struct text *text)
{
    const struct slow_hosts *slow = &fault->curve->slow;
    const bool names_algorithm = strchr(fault->curve->library, '=') != nullptr;
    add_subject(fault->curve, text);
    text_add(text, " is slow with ");
    add_host_names(slow, text);
    text_addf(text, ": it reaches %ld %% of the ", lround(100 * slow->share));
    add_rate(fault->expected, text);
    text_add(text, " of the fastest hosts.\n");
    text_add(text, names_algorithm ? "Different hosts ran the same algorithm, so"
                                   : "Different hosts ran the same benchmark. If they had the same settings,");
    if (slow->only_together)
        text_add(text, " a fault is likely between these hosts.\nEach of them is fast with others.");
    else
        text_addf(text, " a fault is likely in %s.",
                  slow->count == 1 ? "this host or its links" : "these hosts or their links");
}

void fault_describe(const struct fault *fault, struct text *text)
{
    if (fault->kind == FAULT_SHORTFALL)
        describe_shortfall(fault, text);
    else if (fault->kind == FAULT_SLOW_HOSTS)
        describe_slow_hosts(fault, text);
    else
        describe_fall(fault, text);
}

/* The example is the size that suffers most. */
static void add_saving(const struct platform *platform, const struct fault *fault, struct text *text)
{
    const struct library_curve *curve = fault->curve;
    if (curve == nullptr) {
        text_addf(text, "At that bandwidth, large vectors would travel up to %.1f times as fast.\n",
                  nccl_mpi_rate(&platform->measured) / fault->reached);
        return;
    }
    struct platform mended = *platform;
    fault_mend(fault, &mended);
    const int point = fault->kind == FAULT_FALL ? fault->lowest : curve->points - 1;
    const double mended_s = mended.measured.curve[curve - platform->measured.curve].seconds[point];
    text_add(text, "If that is fixed, an allreduce of ");
    add_size(curve->bytes[point], text);
    text_addf(text, " becomes up to %.1f times as fast.\n", curve->seconds[point] / mended_s);
}

static void add_next_test(const struct library_curve *curve, struct text *text)
{
    const bool can_narrow = curve->nodes > 1 && curve->slow.count > 1 && !curve->slow.only_together;
    if (can_narrow)
        text_add(text, "To narrow it down, run each of them with fast hosts, and add those logs.\n");
    text_add(text, "The platform has the times of the fastest hosts.\n");
}

void faults_report(const struct platform *platform, struct text *text)
{
    struct fault fault[FAULT_KINDS];
    bool found = false;
    faults_find(platform, nullptr, nullptr, fault);
    for (int kind = 0; kind < FAULT_KINDS; kind++) {
        if (!fault[kind].found)
            continue;
        fault_describe(&fault[kind], text);
        text_add(text, "\n");
        if (fault_can_be_mended(&fault[kind]))
            add_saving(platform, &fault[kind], text);
        if (kind == FAULT_SLOW_HOSTS)
            add_next_test(fault[kind].curve, text);
        found = true;
    }
    if (fault[FAULT_SHORTFALL].found)
        text_add(text,
                 "Check first that --node-rate counts each port once, and only those that these workers can use.\n");
    if (found)
        text_add(text, "docs/troubleshooting.md names the usual causes, under \"A slow network\".\n");
}
