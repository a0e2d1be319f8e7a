/* workload.c - see workload.h. */
#include "cli/common/workload.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "cli/common/program.h"
#include "nn/models/model.h"

constexpr double STATE_BYTES = 16.0; /* per parameter: the weight, the gradient and AdamW's two moments, as f32 */
constexpr double USUAL_GPU_GB = 80.0;

static void keep_one_shard(struct profile *profile, int shards)
{
    const size_t parts = (size_t)shards;
    profile->shards = shards;
    profile->parameters = profile->layers > 0 ? 0 : (profile->parameters + parts - 1) / parts;
    for (size_t i = 0; i < profile->layers; i++) {
        profile->layer[i].parameters = (profile->layer[i].parameters + parts - 1) / parts;
        profile->parameters += profile->layer[i].parameters;
    }
}

bool profile_is_built_in(const struct profile *profile)
{
    return choice_index(MODEL_CHOICES, profile->model) >= 0 && !profile->ddp;
}

enum status workload_read(const struct option_values *options, bool tensors, struct workload *workload)
{
    const char *name = option_text(options, "profile");
    const int own = option_given(options, "parameters") + option_given(options, "step");
    struct profile *profile = &workload->profile;
    char path[4096];
    *workload = (struct workload){.options = options,
                                  .shards = (int)option_int(options, "shards"),
                                  .profile = {.model = "the model",
                                              .parameters = (size_t)option_int(options, "parameters"),
                                              .affine = true,
                                              .fixed_s = option_real(options, "step"),
                                              .backward_share = 2.0 / 3}};
    if (own != (name != nullptr ? 0 : 2))
        return fail(STATUS_USAGE,
                    "the model is %s: pass either --profile=a100-amp, or both --parameters=7B and --pass=1.2s",
                    name != nullptr ? "given twice" : "missing");
    if (name != nullptr) {
        TRY(program_find("profiles", name, path));
        TRY(profile_read(path, profile));
    }
    const bool takes_usual = !option_given(options, "batch") && profile->usual_batch > 0;
    workload->batch = takes_usual ? profile->usual_batch : (int)option_int(options, "batch");
    workload->parameters = profile->parameters;
    workload->built_in = profile_is_built_in(profile) && workload->shards == 1;
    workload->gpu = !profile->cpu;
    if (workload->shards > 1)
        keep_one_shard(profile, workload->shards);
    /* Buckets of equal size let the simulator reuse most of its work, so they are the default without layers. */
    else if (name != nullptr && (tensors || profile->layers > 0 || option_flag(options, "whole-tensors")))
        TRY(tensors_read(path, &workload->tensors));
    /* chorale train replays a model that it does not know, and that has no layers, as one tensor. */
    struct tensors *read = &workload->tensors;
    if (read->size != nullptr && read->count == 0 && profile->layers == 0 && option_flag(options, "whole-tensors"))
        read->size[read->count++] = read->parameters;
    return STATUS_OK;
}

void workload_release(struct workload *workload)
{
    profile_release(&workload->profile);
    free(workload->tensors.size);
}

struct sim_train_request workload_request(const struct workload *workload, struct sim_request network)
{
    return (struct sim_train_request){.network = network,
                                      .profile = &workload->profile,
                                      .tensor = workload->tensors.size,
                                      .tensors = workload->tensors.count,
                                      .workers = network.layout->workers,
                                      .batch = workload->batch,
                                      .accumulate = (int)option_int(workload->options, "accumulate"),
                                      .joins_tiny = workload->gpu,
                                      .seed = 1};
}

struct path_request workload_path(const struct workload *workload)
{
    return (struct path_request){.profile = &workload->profile,
                                 .built_in = workload->built_in,
                                 .reducer = reducer_of(option_text(workload->options, "reduce-on"))};
}

/* Return the gigabytes in a name such as "A100-SXM4-40GB", or `otherwise`. */
static double gigabytes_in(const char *name, double otherwise)
{
    for (char *end; *(name += strcspn(name, "123456789")) != '\0'; name = end) {
        const long number = strtol(name, &end, 10);
        const char *unit = end + (*end == ' ');
        if (strncmp(unit, "GB", 2) == 0 && unit[2] != '/')
            return (double)number;
    }
    return otherwise;
}

void workload_check_memory(const struct workload *workload, const struct platform *platform, const char *prefix,
                           struct text *text)
{
    const double given = (double)option_size(workload->options, "gpu-memory") / 1e9;
    const double named =
        gigabytes_in(workload->profile.device, gigabytes_in(platform->measured.conditions, USUAL_GPU_GB));
    const double has = given > 0 ? given : named, needs = STATE_BYTES * (double)workload->parameters / 1e9;
    if (workload->gpu && needs / workload->shards > has)
        text_addf(
            text,
            "%sThe model does not fit a GPU of %.0f GB (--gpu-memory): f32 weights, gradients and AdamW need %.0f GB "
            "on each, before activations. Shard it with FSDP, and pass --shards=%.0f or more.\n",
            prefix, has, needs / workload->shards, exp2(ceil(log2(needs / has))));
}

void workload_assumptions(const struct workload *workload, struct text *text)
{
    if (option_given(workload->options, "parameters"))
        text_add(text, "# --parameters assumes f32 gradients that become ready evenly during the last two thirds of "
                       "--pass.\n# A large embedding is ready last, and costs more: python3 -m chorale.simulate "
                       "--profile-out measures the order.\n");
    if (workload->shards > 1)
        text_addf(text, "# A replica has %d consecutive workers. Its own traffic counts as compute.\n",
                  workload->shards);
}
