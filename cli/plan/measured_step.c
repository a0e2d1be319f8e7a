/* measured_step.c - splits the step of --measured-step into its parts, and looks for the cause of the rest. */
#include <math.h>

#include "cli/plan/planning.h"

constexpr double RIVAL_LEAVES =
    0.5; /* Another algorithm is named if it leaves at most this share of the unexplained time. */

/* Return the rival that comes closest to the measured step, if it explains most of the rest, or else NULL. A rival that
 * is clearly slower than the measured step cannot have run. On one node, the simulated ring and tree say
 * nothing about NCCL, which spreads its channels over all links between the GPUs. */
static const struct candidate *explaining_rival(const struct planning *planning, const struct step_parts *parts)
{
    const struct advice *advice = &planning->advice;
    const double clear_s = PLANNING_CLEAR_SHARE * parts->measured_s;
    const bool has_likelier_cause = advice_shards_span_nodes(&planning->request);
    if (parts->unexplained_s <= clear_s || has_likelier_cause)
        return nullptr;
    const struct candidate *closest = nullptr;
    double least_miss_s = RIVAL_LEAVES * parts->unexplained_s;
    for (size_t i = 0; i < advice->rivals.count; i++) {
        const struct candidate *rival = &advice->rivals.row[i];
        const double rest_s = planning_rest_with(planning, parts, rival);
        const bool is_too_slow = rest_s < -clear_s;
        const bool stands_in_on_one_node = candidate_stands_in(rival) && planning->layout.nodes == 1;
        if (is_too_slow || stands_in_on_one_node || fabs(rest_s) > least_miss_s)
            continue;
        closest = rival;
        least_miss_s = fabs(rest_s);
    }
    return closest;
}

double planning_rest_with(const struct planning *planning, const struct step_parts *parts, const struct candidate *row)
{
    return parts->measured_s - row->result.compute_s - planning_network_s(planning, row);
}

bool planning_split_step(const struct planning *planning, struct step_parts *parts)
{
    const struct candidate *today = &planning->advice.today;
    if (!option_given(planning->options, "measured-step") || !today->simulated)
        return false;
    parts->measured_s = option_real(planning->options, "measured-step");
    parts->compute_s = today->result.compute_s;
    parts->network_s = planning_network_s(planning, today);
    parts->unexplained_s = planning_rest_with(planning, parts, today);
    parts->rival = explaining_rival(planning, parts);
    return true;
}

static void add_part(const char *name, double seconds, const struct step_parts *parts, struct text *text)
{
    text_addf(text, "%10.2f ms %4ld %%  %s\n", seconds * 1e3, lround(100 * seconds / parts->measured_s), name);
}

/* Give the owner a test that separates a slow network from all other causes. The two rates are those with and without
 * overlap. */
static void add_rate_that_explains(const struct planning *planning, const struct step_parts *parts, struct text *text)
{
    const struct sim_train_request *train = &planning->request.train;
    double forward_s, backward_s;
    profile_times(train->profile, train->batch, &forward_s, &backward_s, nullptr);
    const double bus_bytes = 2 * (1 - 1.0 / train->workers) * (double)train->profile->parameters * sizeof(float);
    const double wait_s = parts->measured_s - parts->compute_s;
    text_add(text, "If a slower network were the cause, nccl-tests would show a bus bandwidth of ");
    const bool overlap_matters = backward_s > 2 * PLANNING_CLEAR_SHARE * wait_s;
    if (overlap_matters)
        text_add_real(text, bus_bytes / (wait_s + backward_s) * 1e-9, 2);
    text_add(text, overlap_matters ? " to " : "about ");
    text_add_real(text, bus_bytes / wait_s * 1e-9, 2);
    text_add(text, " GB/s at 32 MiB.\n");
}

/* Equal times prove no cause, so the remark ends with a test. */
static void add_rival_test(const struct planning *planning, const struct candidate *rival, struct text *text)
{
    const struct candidate *today = &planning->advice.today;
    const long gain = lround(100 * (rival->result.step_s / today->result.step_s - 1));
    if (candidate_stands_in(today)) {
        text_addf(text, "The other figures assume a %s, but NCCL may have chosen the %s. To find out, set ",
                  candidate_algorithm(today), candidate_algorithm(rival));
        planning_add_nccl_algo(candidate_algorithm(today), text);
        text_addf(text, ".\nIf that was the cause, it gains about %ld %%.\n", gain);
        return;
    }
    text_add(text, "Check whether your job sets ");
    planning_add_nccl_algo(candidate_algorithm(rival), text);
    text_addf(
        text,
        ", or NCCL chooses that by itself.\nIf so, the algorithm that the other figures assume gains about %ld %%.\n",
        gain);
}

/* Returns true if the rival leaves nothing to explain. */
static bool add_rival(const struct planning *planning, const struct step_parts *parts, struct text *text)
{
    const struct candidate *rival = parts->rival;
    const double rest_share = planning_rest_with(planning, parts, rival) / parts->measured_s;
    const bool explains_all = rest_share <= PLANNING_CLEAR_SHARE;
    if (candidate_stands_in(rival))
        text_addf(text, "A %s at this link bandwidth explains ", candidate_algorithm(rival));
    else
        text_addf(text, "NCCL's %s, as your logs measured it, explains ", candidate_algorithm(rival));
    if (explains_all)
        text_add(text, "the whole step");
    else
        text_addf(text, "all but %ld %% of the step", lround(100 * rest_share));
    text_addf(text, ": it would take %.2f ms.\n", rival->result.step_s * 1e3);
    add_rival_test(planning, rival, text);
    return explains_all;
}

static void add_causes(const struct planning *planning, const struct step_parts *parts, struct text *text)
{
    if (advice_shards_span_nodes(&planning->request)) {
        text_add(text,
                 "The shards' traffic between nodes is the first suspect, unless your compute time includes it.\n");
        return;
    }
    if (parts->rival != nullptr) {
        const bool explains_all = add_rival(planning, parts, text);
        if (explains_all)
            return;
    }
    text_add(text,
             "The rows below leave the unexplained time out, so find its cause first (docs/troubleshooting.md).\n");
    if (parts->rival == nullptr && planning->model.shards == 1 && planning->layout.workers > 1)
        add_rate_that_explains(planning, parts, text);
}

void planning_measured_step(const struct planning *planning, struct text *text)
{
    struct step_parts parts;
    if (!planning_split_step(planning, &parts))
        return;
    const double clear_s = PLANNING_CLEAR_SHARE * parts.measured_s;
    text_addf(text, "Your measured step takes %.2f ms", parts.measured_s * 1e3);
    if (parts.unexplained_s < -clear_s) {
        text_addf(text,
                  ", which is %.2f ms less than simulated, so the gains below are too high.\n"
                  "Your network may be faster than the platform says, or your gradients may have 16 bits.\n\n",
                  -parts.unexplained_s * 1e3);
        return;
    }
    const bool omits_shards = advice_shards_span_nodes(&planning->request);
    text_add(text, ":\n");
    add_part("computation", parts.compute_s, &parts, text);
    add_part(omits_shards ? "waiting for the exchange between replicas, as simulated"
                          : "waiting for the network, as simulated",
             parts.network_s, &parts, text);
    add_part(parts.rival != nullptr ? "unexplained by the baseline's algorithm" : "unexplained", parts.unexplained_s,
             &parts, text);
    if (parts.unexplained_s > clear_s)
        add_causes(planning, &parts, text);
    text_add(text, "\n");
}
