/* plan.h - a training method set up for one team of workers, as a shape is for an allreduce algorithm. */
#ifndef CHORALE_ALGOS_PLAN_H
#define CHORALE_ALGOS_PLAN_H

#include "algos/codec.h"
#include "algos/method.h"
#include "algos/mixing/mixing.h"
#include "algos/spec.h"

constexpr int MAX_CARRIERS = 4;

/* A carrier is the allreduce algorithm, external library, graph or gathering that performs an exchange. */
struct carrier {
    const char *key;       /* the method's option that names the carrier */
    struct mixing *mixing; /* the graph; NULL for an allreduce */
    struct spec allreduce; /* valid if `mixing` is NULL; for a gathering, the algorithm of its means */
    struct spec gathering; /* zeroed unless the option names a gathering */
    bool averages;         /* all workers get the exact mean; false for graphs, gatherings and `none` */
    bool used;             /* some act exchanges by this carrier */
    bool after_warmup;     /* some act after the warm-up exchanges by it */
    /* Bit v is set in `models` if the carrier ever exchanges vector v while it holds parameters, and in `others` if it
     * ever does so while the vector holds none. */
    unsigned models, others;
    /* The multiple of the model that each vector in `models` holds when it is exchanged. */
    double level[MAX_VECTORS];
};

/* Properties that follow from the acts, without any data. */
struct method_facts {
    bool exact;         /* all workers end every step with equal parameters */
    bool replicated;    /* all workers also run equal updates, and all their persistent vectors are equal */
    bool mixes;         /* some exchange uses a graph */
    bool averages;      /* some exchange uses an allreduce */
    bool sends_models;  /* emit_exchange() sends parameters, which are unfit for coarse compression */
    bool weighted;      /* the method uses push-sum weights */
    bool uses_latest;   /* some act comes from emit_latest() */
    bool uses_squares;  /* some act names the vector SQUARES */
    bool predicts;      /* some act comes from emit_prediction() */
    int pass_vector;    /* the vector at which the passes compute their gradients; usually PARAMETERS */
    int last_vector;    /* the highest vector that an act names */
    uint32_t fragments; /* 1 if all acts cover the whole model */
    int exchanges;      /* the largest number of exchanges in one step */
};

/* The fields are read-only. Any number of agendas in one thread can share a plan. */
struct method_plan {
    const struct method *method;
    struct spec spec; /* the method and its options, after spec_resolve() */
    struct layout layout;
    uint64_t seed;
    int vectors; /* OWN + the number of own vectors that the method needs with these options */
    struct cycle cycle;
    struct carrier carrier[MAX_CARRIERS];
    int carriers;
    struct method_facts facts;
    /* NULL if the partners do not depend on time. Otherwise all exchanges are meetings, and the plan runs from a list
     * (meetings.h). Such a plan has no fragments, push-sum weights or compressed exchanges. */
    const struct spec *gathering;
    int quorum;    /* the least number of workers that must come to a meeting */
    bool lockstep; /* the quorum is all workers, and none may die */
    bool tolerant; /* see plan_tolerate() */
    /* plan_use_wire() sets these. */
    bool spares_weights; /* some exchange has another form, which keeps the wire format's rounding out of the weights */
    bool shares_scales;  /* the format encodes whole segments, so an element's error depends on the others */
    bool keeps_links;    /* the format has pages, and a graph carries models; see plan_links.h */
    int reference;       /* the last of the `vectors` if exchanges send differences from it, or else NO_VECTOR */
    size_t page;         /* wire_format_page() */
    double most_roundings; /* sum_error_most_roundings() */
};

/* Copies `spec` and `layout`. An allreduce algorithm or external library means synchronous training. `seed` is for
 * random graphs. Returns STATUS_USAGE or STATUS_REFUSED for unsuitable options or worker counts, and STATUS_INTERNAL
 * if the method breaks a rule of method.h. Open options are resolved for SGD, so call spec_resolve() first for another
 * optimizer. */
enum status plan_create(const struct spec *spec, const struct layout *layout, uint64_t seed, struct method_plan **plan);
/* Adapt a new plan to its wire format, which may be NULL. Rounding a model would erase every update below half of
 * the format's spacing. So under a lossy format:
 *
 *   graphs, and meetings that average models    keep each rounding error with the worker that made it (mixing.h);
 *   exact means of models                       send the difference from the last such mean, which is `reference`.
 *
 * If the format encodes whole segments, graphs also send the models' differences from `reference`.
 * If it has pages, plan_shape() adapts each allreduce of gradients to them, and graphs keep links (plan_links.h). Exact
 * means of models then travel as f32. Fails like plan_create(). */
enum status plan_use_wire(struct method_plan *plan, const struct wire_format *wire);
/* Let a plan with a gathering go on after deaths. Its quorum then follows the number of living workers. The survivors
 * also make the passes of the dead ones, so the plan is never in lockstep. */
void plan_tolerate(struct method_plan *plan);
/* Return the least number of workers that must come to a meeting while so many are alive. */
int plan_quorum(const struct method_plan *plan, int living);
/* Return the number of the method's own vectors, without `reference`. */
int plan_own_vectors(const struct method_plan *plan);
void plan_destroy(struct method_plan *plan); /* accepts NULL */

/* One training step, or the end of training. */
struct plan_step {
    uint64_t step;
    double rate;
    bool finishes;  /* selects the acts that follow the last step; `step` is then the number of steps */
    uint64_t round; /* see struct moment */
};

/* List the acts of worker `rank`. Returns STATUS_INTERNAL if one is malformed. */
enum status plan_script(const struct method_plan *plan, int rank, struct plan_step when, struct script *script);
bool acts_equal(const struct act *a, const struct act *b); /* NULL equals only NULL */
bool scripts_equal(const struct script *a, const struct script *b);
/* Return the carrier that option `by` names, or NULL. */
const struct carrier *plan_carrier(const struct method_plan *plan, const char *by);
/* Return the workers' order in the method's first graph, or NULL if it is that of their ranks. */
const struct node_order *plan_graph_order(const struct method_plan *plan);
/* Create the schedule of an exchange of `count` floats. Run it with REDUCE_SUM if it has TRAIT_MIXING, and with
 * REDUCE_AVG otherwise. Free it with shape_destroy(). */
enum status plan_shape(const struct method_plan *plan, const struct act *exchange, size_t count, struct shape **shape);
/* Return a number that is equal for turns with the same schedule. Callers use it to cache schedules. */
uint64_t carrier_phase(const struct carrier *carrier, uint64_t turn);
/* Apply an exchange to one number per worker. The arrays must not overlap. */
void plan_apply(const struct method_plan *plan, const struct act *exchange, const double *from, double *to);

/* How a run of a given length ends. */
struct plan_ending {
    bool has_acts;         /* finish() emits acts */
    uint64_t unused_steps; /* number of last steps whose gradients miss at least one fragment of the final model */
};
enum status plan_ending(const struct method_plan *plan, uint64_t steps, struct plan_ending *ending);

const char *plan_vector_name(const struct method_plan *plan, int vector);
/* True if the vector starts as the initial parameters. All other vectors start as zeros. */
bool plan_starts_as_parameters(const struct method_plan *plan, int vector);

/* True if the mean of unequal models stays the same while all gradients are 0. */
bool plan_conserves_mean(const struct method_plan *plan);

/* Fill plan->facts and check the rules of method.h. plan_create() calls this. */
enum status plan_examine(struct method_plan *plan);

#endif
