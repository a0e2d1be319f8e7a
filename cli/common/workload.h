/* workload.h - the model that chorale sim train and plan simulate, as their options describe it. */
#ifndef CHORALE_CLI_COMMON_WORKLOAD_H
#define CHORALE_CLI_COMMON_WORKLOAD_H

#include "base/option.h"
#include "cli/common/tensors.h"
#include "sim/advice/path.h"

struct workload {
    const struct option_values *options; /* they include simulator_options and prediction_options */
    struct profile profile;              /* of one shard */
    struct tensors tensors;
    size_t parameters; /* of the whole model */
    int shards, batch;
    bool built_in; /* chorale train has this model */
    bool gpu;      /* the profile's device is no CPU */
};

/* `tensors` asks for the tensors of a built-in model. Call workload_release() even after a failure. */
enum status workload_read(const struct option_values *options, bool tensors, struct workload *workload);
void workload_release(struct workload *workload);
/* Return a request with the model, the batch and the workers of network.layout. */
struct sim_train_request workload_request(const struct workload *workload, struct sim_request network);
/* Return what the model and --reduce-on say about the path. It points to the workload's profile. */
struct path_request workload_path(const struct workload *workload);
/* True if chorale train has the profile's model. */
bool profile_is_built_in(const struct profile *profile);
/* Append a line that begins with `prefix` if the model and its optimizer cannot fit a GPU. */
void workload_check_memory(const struct workload *workload, const struct platform *platform, const char *prefix,
                           struct text *text);
/* Append a line, which begins with "# ", for each assumption about the model. */
void workload_assumptions(const struct workload *workload, struct text *text);

#define WORKLOAD_MISSING                                                                                               \
    "the model is missing: pass --profile=a100-amp (chorale list profiles), --profile=FILE, or --parameters=1B with "  \
    "--pass=0.3s"
#define WORKLOAD_PASS_MISSING "--parameters needs the time of a step on one worker: use --pass=0.3s"

#endif
