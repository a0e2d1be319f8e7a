/* path.h - the program that trains a model, and the path that its gradients take to the network.
 *
 * Every command that times a training asks here, so that all of them charge the same costs. The functions keep no
 * state. */
#ifndef CHORALE_SIM_ADVICE_PATH_H
#define CHORALE_SIM_ADVICE_PATH_H

#include "sim/advice/costs.h"
#include "sim/sim.h"

enum reducer { REDUCER_USUAL, REDUCER_PLATFORM, REDUCER_GPU };
/* `text` is a value of --reduce-on, or NULL. */
enum reducer reducer_of(const char *text);

/* What is known of a training before its exchange is chosen. */
struct path_request {
    const struct profile *profile;
    bool built_in; /* chorale train has the model */
    enum reducer reducer;
    /* The user's choices replace those of the program. */
    bool has_staging, has_segment, has_overlap;
    enum staging staging;
    bool as_library;
    bool has_message_s; /* `message_s` is all that the host pays for any send or receive */
    double message_s;
};

struct path {
    bool is_script; /* A PyTorch script under chorale.launch trains the model, and not chorale train. */
    enum staging staging;
    bool by_backend; /* NCCL sends the exchanges. */
    bool adds_on_gpu;
    /* NULL, or why the program would refuse this training, with the cure. The path is then the nearest that runs it. */
    const char *obstacle;
};

/* True if the gradients lie in a GPU's memory. */
bool path_is_on_gpu(const struct path_request *request);
/* Return the bytes per second between the profile's GPUs within a node, or 0 if that does not apply. */
double path_intra_rate(const struct path_request *request);
/* Return the path of chorale's own schedules, for a wire format that the program accepts. */
struct path path_of_schedules(const struct path_request *request, const struct platform *platform);
/* True if a script sends such an exchange from host memory, unless its backend sends it. `wire` may be NULL. */
bool path_needs_host(bool is_method, const struct wire_format *wire);
/* Return the path of chorale's own schedules for those exchanges. It differs only for a script on a GPU. */
struct path path_through_host(const struct path_request *request, const struct platform *platform);
/* Return the path of the script's own backend. */
struct path path_of_backend(const struct path_request *request, const struct platform *platform);
/* Return the path of a training. This reads its spec, wire format, overlap and platform. */
struct path path_of_training(const struct path_request *request, const struct sim_train_request *training);
/* True if --staging with the path's own value selects its program. */
bool path_has_option(const struct path *path);
/* Give a platform the costs of a path. */
void path_charge(const struct path_request *request, const struct path *path, const struct layout *layout,
                 struct platform *platform);

/* A training as its program runs it. `request` points into this struct, so it must not be copied. */
struct routed_training {
    struct sim_train_request request;
    struct path path;
    struct platform platform;
    struct spec stand_in; /* the method with the allreduce that stands for NCCL's, if it has one */
};

/* Adapt a training, which needs a layout, to its path. Call path_release() even after a failure. */
enum status path_route(const struct path_request *request, const struct sim_train_request *training,
                       struct routed_training *routed);
void path_release(struct routed_training *routed);

#endif
