/* shards.c - what chorale plan says if the shards of a replica span nodes. Their traffic is not simulated. */
#include "cli/plan/planning.h"

int planning_shards_within_node(const struct planning *planning)
{
    struct workload model = planning->model;
    struct text warning = {};
    model.shards = planning->platform.measured.node_shards;
    workload_check_memory(&model, &planning->platform, "", &warning);
    const bool fits = warning.length == 0;
    text_release(&warning);
    return fits ? model.shards : 0;
}

static void add_cure(const struct planning *planning, struct text *text)
{
    const int shards = planning_shards_within_node(planning);
    if (shards == 0) {
        text_add(text,
                 "Sharding within a node would avoid that traffic, but the model does not fit one node's GPUs "
                 "(--gpu-memory).\nSo measure the compute time on one whole replica, which includes the traffic.\n");
        return;
    }
    if (shards == 1)
        text_add(text, "Each node has one worker, so only DDP without shards avoids that traffic.\n");
    else
        text_add(text, "Shard within a node, and replicate between nodes, as FSDP's hybrid sharding does.\n");
    text_addf(text, "To plan that, pass --shards=%d, with the compute time of one node.\n", shards);
}

void planning_shards(const struct planning *planning, struct text *text)
{
    if (!advice_shards_span_nodes(&planning->request))
        return;
    text_addf(text,
              "The %d shards of a replica span %d nodes, so weights and gradients cross the network in every step.\n"
              "That traffic is not simulated, and can take most of a step. The figures below include it only if your "
              "compute time does.\n",
              planning->model.shards, planning->platform.measured.replica_nodes);
    add_cure(planning, text);
    text_add(text, "\n");
}
