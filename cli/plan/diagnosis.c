/* diagnosis.c - what chorale plan says about today: the network's faults, today's step, and the limit. */
#include <math.h>

#include "cli/plan/planning.h"
#include "sim/platform/nccl_mpi.h"

/* ---- faults ---- */

static void add_mended_step(const struct advice *advice, enum fault_kind kind, struct text *text)
{
    const double mended_s = advice->mended_step_s[kind];
    const double gain = advice->today.result.step_s / mended_s - 1;
    const char *condition = kind == FAULT_SHORTFALL ? "At the nominal bandwidth" : "Without this drop in bandwidth";
    if (isnan(mended_s))
        return;
    if (gain >= ADVICE_LEAST_GAIN)
        text_addf(text, "Fix this first. %s, the baseline step would take %.2f ms, a gain of up to %ld %%.\n",
                  condition, mended_s * 1e3, lround(100 * gain));
    else if (kind == FAULT_SHORTFALL)
        text_add(text, "At the nominal bandwidth, the baseline step would gain less than 1 %.\n");
    else
        text_add(text,
                 "Buckets of such sizes are slow, but a fix would gain less than 1 % with the baseline's buckets.\n");
}

static void add_slowed_step(const struct advice *advice, struct text *text)
{
    text_add(text, "This plan uses the times of the fastest hosts.");
    if (!isnan(advice->slowed_step_s))
        text_addf(text, " With the slow ones, the baseline step would take %.2f ms.", advice->slowed_step_s * 1e3);
    text_add(text, "\n");
}

static void add_fault(const struct planning *planning, enum fault_kind kind, struct text *text)
{
    const struct advice *advice = &planning->advice;
    if (!advice->fault[kind].found)
        return;
    fault_describe(&advice->fault[kind], text);
    text_add(text, "\n");
    if (kind == FAULT_SLOW_HOSTS)
        add_slowed_step(advice, text);
    else if (advice_shards_span_nodes(&planning->request))
        text_add(text, "The shards' traffic is not simulated, so the cost of this fault is unknown.\n");
    else
        add_mended_step(advice, kind, text);
}

void planning_faults(const struct planning *planning, struct text *text)
{
    const struct fault *fault = planning->advice.fault;
    add_fault(planning, FAULT_SHORTFALL, text);
    add_fault(planning, FAULT_FALL, text);
    if (fault[FAULT_SHORTFALL].found || fault[FAULT_FALL].found)
        text_add(text, "docs/troubleshooting.md names the usual causes. The rest of this plan assumes that the fault "
                       "remains.\n\n");
    add_fault(planning, FAULT_SLOW_HOSTS, text);
    if (fault[FAULT_SLOW_HOSTS].found)
        text_add(text, "\n");
}

/* ---- today ---- */

/* A profile's cost of scaling is exposed time too, but it is not the network's. */
double planning_network_s(const struct planning *planning, const struct candidate *row)
{
    const double scaling_s = planning->model.profile.per_doubling_s * log2(planning->layout.workers);
    return fmax(0, row->result.exposed_s - scaling_s);
}

static void add_assumed_link(const struct planning *planning, struct text *text)
{
    text_add(text, "The link within a node is only assumed, at ");
    text_add_real(text, 1e-9 / planning->platform.intra.seconds_per_byte, 3);
    text_add(text,
             " GB/s. A faster one, such as NVLink, can change the figures below.\n"
             "Pass --intra-rate with the bus bandwidth of nccl-tests on one node, such as --intra-rate=230GB/s.\n\n");
}

void planning_today(const struct planning *planning, struct text *text)
{
    const struct candidate *today = &planning->advice.today;
    const char *owner = planning->model.shards > 1 ? "FSDP" : "DDP";
    if (advice_assumes(&planning->request, today, COST_INTRA) && planning->request.from_gpu)
        add_assumed_link(planning, text);
    if (!today->simulated) {
        text_addf(text, "The %s baseline takes too long to simulate here.\n\n", owner);
        return;
    }
    text_addf(text, "%s baseline (default settings): %.1f %% efficiency, %.2f ms per step.\n", owner,
              100 * today->result.efficiency, today->result.step_s * 1e3);
    text_add(text, "This is simulated: ");
    trust_describe(&today->trust, text);
    text_add(text, ".\n");
    if (planning->platform.measured.conditions[0] != '\0')
        text_addf(text, "The source of the times: %s.\n", planning->platform.measured.conditions);
    text_add(text, "\n");
    planning_measured_step(planning, text);
}

/* ---- the limit ---- */

static const struct {
    const char *name;
    const char *cure; /* if the cost is assumed */
} costs[COSTS] = {
    [COST_BANDWIDTH] = {"the bandwidth between nodes", "fit a platform with chorale calibrate"},
    [COST_LATENCY] = {"latency", "fit a platform with chorale calibrate, or write your latencies into its file"},
    [COST_REDUCTION] = {"the reduction time", "fit a platform with chorale calibrate"},
    [COST_INTRA] = {"the links within a node", "pass --intra-rate, or add a log of one node"},
    [COST_LATENESS] = {"the order in which gradients become ready", "pass a profile with layers"},
};

static const char *subject(const struct advice *advice)
{
    if (advice_today_suffices(advice))
        return "the baseline step";
    return advice->has_ahead ? "the fastest simulated exact step" : "the best exact step";
}

/* Return the bytes per second between nodes. A library has its own rate for each layout and size. */
static double rate_of(const struct planning *planning, const struct candidate *row)
{
    const struct layout *layout = &planning->layout;
    const double bytes = (double)row->result.bucket_bytes;
    struct nccl_mpi_time time;
    const bool by_library =
        candidate_uses_library(row) &&
        nccl_mpi_predict(&planning->platform, row->result.library, layout->nodes, layout->workers, bytes, &time) >= 0;
    if (!by_library)
        return 1 / planning->platform.inter.seconds_per_byte;
    return 2 * (1 - 1.0 / layout->workers) * bytes / time.transfer_s;
}

static bool flow_limit_slows_winner(const struct advice *advice)
{
    for (enum flow_limit limit = 0; limit < FLOW_LIMITS; limit++)
        if (advice->flow_gain[limit].winner >= PLANNING_CLEAR_SHARE)
            return true;
    return false;
}

/* Append the rate behind the bandwidth between nodes, unless the network has several or a lower limit applies. */
static void add_bandwidth(const struct planning *planning, const struct candidate *best, struct text *text)
{
    const struct platform *platform = &planning->platform;
    const bool has_one_rate = planning->layout.sites == 0 && !unequal_any(&platform->unequal);
    if (!has_one_rate || planning->model.shards > 1 || flow_limit_slows_winner(&planning->advice))
        return;
    text_add(text, ", about ");
    text_add_real(text, rate_of(planning, best) * 8e-9, 3);
    text_add(text, " Gbit/s");
}

static void add_limit_named(const struct planning *planning, struct text *text)
{
    const struct advice *advice = &planning->advice;
    text_addf(text, " The bottleneck is %s", costs[advice->limit].name);
    if (advice->limit == COST_BANDWIDTH)
        add_bandwidth(planning, advice_winner(advice), text);
    text_addf(text,
              ".\n"
              "With all other costs unchanged, training would gain %.0f %% without that cost",
              100 * advice->gain[advice->limit]);
    for (enum cost cost = 0; cost < COSTS; cost++)
        if (cost != advice->limit && !advice->assumed[cost] && advice->gain[cost] >= ADVICE_LEAST_GAIN)
            text_addf(text, ", %.0f %% without %s", 100 * advice->gain[cost], costs[cost].name);
    text_add(text, ".\n");
    const bool is_unchecked =
        planning->platform.measured.curves > 0 && planning->platform.measured.node_bytes_per_s == 0;
    if (advice->limit == COST_BANDWIDTH && is_unchecked)
        text_add(text, "If the network's nominal bandwidth is far higher, fix the network first. calibrate --node-rate "
                       "checks that.\n");
}

/* The claim that the network hardly matters rests on overlap, which a script can lose. */
static void add_serial_step(const struct planning *planning, struct text *text)
{
    const struct candidate *serial = &planning->advice.serial;
    if (!serial->simulated)
        return;
    const double share = planning_network_s(planning, serial) / serial->result.step_s;
    if (share >= PLANNING_CLEAR_SHARE)
        text_addf(text, "If your script does not overlap the exchange with backward, that share rises to %.0f %%.\n",
                  100 * share);
}

static const char *cure_of_assumption(const struct planning *planning)
{
    const struct advice *advice = &planning->advice;
    const bool is_staged = candidate_is_own(advice_winner(advice)) && planning->own.path.staging != STAGING_NONE;
    return is_staged ? "time the best row on your cluster" : costs[advice->limit].cure;
}

/* The shards' traffic adds to the need for bandwidth, so it cannot overturn that limit. */
bool planning_limit_is_unknown(const struct planning *planning)
{
    const struct advice *advice = &planning->advice;
    const bool is_assumed = advice->limit != COSTS && advice->assumed[advice->limit];
    const bool omits_traffic = advice_shards_span_nodes(&planning->request) && advice->limit != COST_BANDWIDTH;
    return is_assumed || omits_traffic;
}

static void add_limit_with_shards(const struct planning *planning, double network_s, struct text *text)
{
    text_add(text, "\nThe network's share of the step is unknown, because the shards' traffic is not simulated.\n");
    const bool has_replicas = planning->layout.workers > 1;
    if (!has_replicas)
        return;
    text_addf(text, "The exchange between replicas explains %.2f ms of %s.", network_s * 1e3,
              subject(&planning->advice));
    if (planning_limit_is_unknown(planning))
        text_add(text, "\n");
    else
        add_limit_named(planning, text);
}

/* The network is not cleared if it explains the measured step with another algorithm. */
static void add_rival_share(const struct planning *planning, struct text *text)
{
    struct step_parts parts;
    if (!planning_split_step(planning, &parts) || parts.rival == nullptr)
        return;
    text_addf(text, "If your job uses the %s, that share is %.0f %% of your measured step.\n",
              candidate_algorithm(parts.rival), 100 * planning_network_s(planning, parts.rival) / parts.measured_s);
}

void planning_limit(const struct planning *planning, struct text *text)
{
    const struct advice *advice = &planning->advice;
    const struct candidate *best = advice_winner(advice);
    const struct candidate *row = advice_today_suffices(advice) ? &advice->today : best;
    const double network_s = planning_network_s(planning, row);
    if (advice_shards_span_nodes(&planning->request)) {
        add_limit_with_shards(planning, network_s, text);
        return;
    }
    if (advice->limit == COSTS) {
        text_addf(text, "\n%s, the network explains at most %.0f %% of %s.\n",
                  row->trust.basis == TRUST_DATA_SHEET ? "If it is as fast as its data sheet says" : "On this platform",
                  fmax(1, ceil(100 * network_s / row->result.step_s)), subject(advice));
        add_serial_step(planning, text);
        add_rival_share(planning, text);
        return;
    }
    text_addf(text, "\nThe network explains %.2f ms of %s.", network_s * 1e3, subject(advice));
    if (advice->assumed[advice->limit])
        text_addf(text,
                  " The bottleneck is unknown.\n"
                  "The largest cost rests on an assumed figure for %s: %s.\n",
                  costs[advice->limit].name, cure_of_assumption(planning));
    else
        add_limit_named(planning, text);
}
