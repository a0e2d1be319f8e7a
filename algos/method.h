/* method.h - how a training method is written. algos/methods/synchronous.c is a complete example.
 *
 * A method is a pure function that lists the acts of one worker in one training step. An act works on whole vectors
 * of the model's size: compute the gradient, run the optimizer, add vectors, or average a vector with other workers.
 * A method sees no buckets, addresses or messages. algos/plan/agenda.c interprets the acts for the trainer and the
 * simulator.
 *
 * The rules, which other files cite by number:
 *  1. Meaning. A worker performs its acts one after the other. An interpreter may cut vectors into buckets and
 *     reorder or overlap acts, as long as no bit of the result changes.
 *  2. Overlap. An exchange runs in the background until an act needs its vector. To hide an exchange behind the next
 *     step, use the result in that step.
 *  3. Matching. All workers emit the same exchanges in the same order. Factors of sums may differ between workers.
 *  4. Copies. Copying a whole vector is free, because both names share the memory until one is written.
 *  5. Lifetime. GRADIENT is valid until the end of its step. After the update, it can serve as scratch space.
 *     All other vectors persist and are saved in checkpoints.
 *  6. Rest. PARAMETERS is the model that is evaluated and saved. With zero gradients it must not change.
 *  7. Scale. A gradient that is equal on all workers first moves the model downhill, and no further than for one worker.
 */
#ifndef CHORALE_ALGOS_METHOD_H
#define CHORALE_ALGOS_METHOD_H

#include <stdint.h>

#include "algos/gathering.h"
#include "algos/graph.h"
#include "base/option.h"
#include "base/status.h"

/* ---- acts ---- */

enum vector {
    NO_VECTOR = -1,
    PARAMETERS,
    GRADIENT,
    MOMENTUM, /* the optimizer's momentum buffer, or Adam's first moment */
    SQUARES,  /* Adam's second moment */
    OWN       /* OWN + k is the vector method.own[k] */
};

enum { MAX_OWN = 12, MAX_VECTORS = OWN + MAX_OWN, MAX_TERMS = 4, MAX_ACTS = 256, MAX_FRAGMENTS = 64 };

struct term {
    double factor;
    int vector;
};

enum act_kind {
    ACT_PASS,    /* forward and backward: GRADIENT = the gradient of this step's batch at term[0] */
    ACT_UPDATE,  /* one optimizer step on `vector`, with the gradient term[0] and this step's learning rate */
    ACT_COMBINE, /* vector = the sum of the terms, which may include `vector` */
    ACT_EXCHANGE /* vector = its mean over all workers, or its weighted sum over the neighbours in a graph */
};

/* The library puts two sums around gossip in some wire formats (algos/plan/plan_wire.c). Their second term is the
 * reference. With push-sum, its factor is multiplied by the vector's weight, and that weight does not change. */
enum centring { CENTRING_NONE, CENTRING_SUBTRACTS, CENTRING_ADDS };

struct act {
    enum act_kind kind;
    int vector; /* the vector that the act writes */
    int terms;
    struct term term[MAX_TERMS];  /* the vectors that the act reads */
    uint32_t fragment, fragments; /* the act covers only this part of the model; 0 of 1 is the whole model */
    bool debiases;                /* COMBINE: see emit_debias() */
    bool latest;                  /* EXCHANGE: see emit_latest() */
    const char *by;               /* EXCHANGE: the key of the option that names the allreduce algorithm or graph */
    uint64_t turn;                /* EXCHANGE: selects the matrix W(turn) of a time-varying graph */
    int sent;                     /* EXCHANGE: see emit_compressed_exchange(); otherwise NO_VECTOR */
    bool is_fresh;                /* EXCHANGE: only executors set it; see algos/plan/plan_links.h */
    enum centring centring;       /* COMBINE: methods leave it at CENTRING_NONE */
    bool predicts;                /* UPDATE: see prediction.h */
};

/* A script collects the acts of one step. The emit functions return nothing; the script records an overflow. */
struct script {
    int acts;
    bool overflowed;
    /* Set these to restrict the following acts to one fragment. The model is cut into `fragments` runs of whole
     * tensors, and fragment 0 holds the last layers. A method uses one fragment count besides 1. */
    uint32_t fragment, fragments;
    struct act act[MAX_ACTS];
};

void emit_pass(struct script *script); /* exactly once in each step */
void emit_update(struct script *script, int vector, int gradient);
void emit_copy(struct script *script, int to, int from);
/* emit_combine(script, M, {mu, M}, {1, D}) means M = mu M + D. Terms are added from left to right in f32. */
#define emit_combine(script, to, ...)                                                                                  \
    emit_terms(script, to, (int)(sizeof((struct term[]){__VA_ARGS__}) / sizeof(struct term)),                          \
               (struct term[]){__VA_ARGS__})
void emit_terms(struct script *script, int to, int terms, const struct term *term);
/* Push-sum: to = from / (the weight of `from`). The initial parameters have weight 1, and gradients and zeros have
 * weight 0. Sums and exchanges change a weight as they change an element. */
void emit_debias(struct script *script, int to, int from);
/* `by` is a string literal. Pass the step as `turn`, or the round if the method exchanges only in some steps. */
void emit_exchange(struct script *script, int vector, const char *by, uint64_t turn);
/* Like emit_exchange(), for methods that correct compression errors themselves. The wire format keeps no residual.
 * Vector `sent` becomes this worker's input as the other workers decode it. */
void emit_compressed_exchange(struct script *script, int vector, const char *by, uint64_t turn, int sent);
/* In a meeting (gathering.h), members that missed a round get the vector of the member with the highest round. Visited
 * members keep theirs. If `by` names no gathering, no worker misses a round, and the act is dropped. */
void emit_latest(struct script *script, int vector, const char *by, uint64_t turn);

/* ---- methods ---- */

/* The input of a method. */
struct moment {
    const struct option_values *options;
    int rank, workers;  /* with a graph, the rank is the worker's position in it (node_order.h) */
    uint64_t step;      /* counted from 0; in finish(), the number of steps that were run */
    double rate;        /* this step's learning rate; can be 0 */
    unsigned gathering; /* enum gathering_style; 0 if the partners do not depend on time */
    bool asynchronous;  /* workers make different numbers of steps, so finish() cannot rely on `step` */
    /* With a gathering, the worker's round after its latest meeting (meetings.h); else 0. Only factors may depend on it. */
    uint64_t round;
    const struct method_plan *plan; /* private */
};

/* Return the weight that this worker gives its own vector in an exchange: w_ii of W(turn), or 1/n for a mean. */
double moment_share(const struct moment *now, const char *by, uint64_t turn);
/* For a method with `uses_reference`: under a lossy wire format, return a read-only vector that holds the same model on
 * all workers, at first the initial one. Otherwise return NO_VECTOR. */
int moment_reference(const struct moment *now);

struct own_vector {
    const char *name;     /* used in checkpoints and by chorale explain */
    bool from_parameters; /* true: starts as the initial parameters; false: starts as zeros */
};

/* From step `start` on, the acts repeat every `period` steps, except for their turns and factors. */
struct cycle {
    uint64_t start, period;
};

enum optimizer_class {
    ALL_OPTIMIZERS,
    LINEAR_OPTIMIZERS, /* SGD and Nesterov, with momentum and weight decay but without clipping */
    SGD_ONLY           /* the same without Nesterov */
};

/* Two specs that train the same model, given positive learning rates and no compression. `chorale explain` prints
 * identities. The tests check that each one holds for its optimizers and fails for the others. */
struct identity {
    const char *spec, *equals;
    enum optimizer_class optimizers;
    bool bitwise;       /* false: equal up to rounding */
    bool one_worker;    /* holds only for a single worker */
    bool constant_rate; /* holds only at a constant learning rate */
};

constexpr int MAX_IDENTITIES = 4;

struct method {
    const char *name;    /* "gradient-tracking" */
    const char *aliases; /* separated by spaces; "" for none */
    const char *summary; /* one line for `chorale list` */
    const char *source;
    /* The first option of type OPTION_SPEC or OPTION_GRAPH is the main exchange, which `chorale bench` times. */
    const struct option *options;
    void (*step)(const struct moment *now, struct script *script);

    /* The remaining fields are optional. */

    struct own_vector own[MAX_OWN]; /* Vectors at the end that no act uses get no memory. */
    struct identity identities[MAX_IDENTITIES];
    bool needs_sgd;          /* the acts assume the MOMENTUM of SGD or Nesterov; other optimizers are refused */
    bool needs_equal_starts; /* the mean of unequal initial models is not conserved; chorale verify reports this */
    bool accumulates_errors; /* selects mixing_round_weights(), and refuses lossy wire formats */
    unsigned graph_needs;    /* enum graph_trait; other graphs are refused */
    unsigned gatherings;     /* enum gathering_style; other gatherings are refused */
    const char *wire;        /* the default of --wire */
    /* Emit the acts that follow the last step, such as applying an exchange that is still in flight. */
    void (*finish)(const struct moment *now, struct script *script);
    /* Check that the options fit together (else STATUS_USAGE), and set *cycle. It starts as {0, 1}. */
    enum status (*setup)(const struct option_values *options, struct cycle *cycle);
    /* The library keeps a wire format's rounding out of the weights if the exchanges average them. A method that
     * instead recovers its neighbours' messages sets this, and sends differences from moment_reference(). */
    bool uses_reference;
    /* Return the value of an *open* option that the user has not set, or NULL if `key` is not open. An option is open if
     * the method's stability depends on it. spec_resolve() fills it in, and canonical specs never omit its value.
     * `can_predict` says that the optimizer allows emit_prediction(). */
    const char *(*choose)(const struct option_values *options, const char *key, bool can_predict);
};

#endif
