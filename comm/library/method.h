/* method.h - the inside of a chorale_method. method.c runs the loop on simulated workers or on a real one. */
#ifndef CHORALE_COMM_LIBRARY_METHOD_H
#define CHORALE_COMM_LIBRARY_METHOD_H

#include "algos/plan/plan_routes.h"
#include "comm/in_process/ensemble.h"
#include "comm/library/chorale.h"
#include "comm/library/program_cache.h"
#include "sim/clock.h"

constexpr int AVERAGE_SLICE = 64 << 10; /* elements; models are averaged in slices, which saves a copy of each */
constexpr int STATE_VERSION = 6;

/* The header of a saved state. method_state.c defines its bytes. */
struct state_header {
    uint64_t version, identity, rank, step, updates;
    double rate;
    bool finished;          /* the final acts are complete */
    uint32_t first_version; /* the version of the library that began the run */
};

/* The addresses of a worker's state besides its vectors. */
struct counters {
    uint64_t *updates;
    double *weights; /* valid only for push-sum */
};
struct route_state {
    uint32_t *runs;  /* one per bucket */
    float *residual; /* NULL without error feedback */
};

/* The workers of this process. */
struct workers_ops {
    enum status (*open)(chorale_method *method, const float *start);
    void (*close)(chorale_method *method); /* also follows a failed open() */
    /* Begin method->step, or the final acts if method->finishes is set. Those replace a pass that was only offered. */
    enum status (*begin)(chorale_method *method);
    /* Complete method->turn and replace it. Returns STATUS_AGAIN when the step or the final acts have no more turns. */
    enum status (*next)(chorale_method *method);
    const float *(*vector)(const chorale_method *method, int rank, int vector);
    bool (*is_alive)(const chorale_method *method, int rank); /* false for the workers of other processes */
    enum status (*average)(chorale_method *method, size_t offset, size_t count, float *slice);
    enum status (*assign)(chorale_method *method, const float *parameters); /* NULL for simulated workers */
    /* Perform method->script.act[index] as chorale_method_exchange() does. NULL for simulated workers. */
    enum status (*exchange)(chorale_method *method, int index, float *vector, float *sent, chorale_work **work);

    /* Saving begins with settle(), which may be NULL. Loading begins with restart(). Workers that repeat
     * a list of meetings cannot load, and have neither restart(), set_vector(), route() nor link(). */
    enum status (*settle)(chorale_method *method);
    enum status (*restart)(chorale_method *method, int rank, uint64_t step);
    /* Drop all schedules that were made from method->plan. This follows restart(), and may be NULL. */
    enum status (*replan)(chorale_method *method);
    enum status (*set_vector)(chorale_method *method, int rank, int vector, const void *data);
    struct counters (*counters)(chorale_method *method, int rank);
    struct route_state (*route)(chorale_method *method, int rank, size_t route);
    struct link_state (*link)(chorale_method *method, int rank, size_t slot); /* the state of one slot */
};
extern const struct workers_ops simulated_ops, real_ops, repeat_ops;

struct chorale_method {
    chorale_method_facts facts;
    chorale_group *group; /* NULL for simulated workers */
    struct method_plan *plan;
    struct plan_routes routes; /* empty for an asynchronous method */
    struct plan_links links;
    struct wire_format wire;
    struct encoding encoding;
    size_t *tensor, tensors;
    struct bucket *bucket; /* one per fragment */
    struct bucket *sent;   /* the part of each that an exchange covers; see chorale_method_slice() */
    size_t buckets;
    bool is_sliced;
    struct plan_step *kind; /* one step of each kind, once chorale_method_preview() has listed them */
    size_t kinds;
    uint64_t identity; /* a hash of the method, wire format, seed, worker count and tensor sizes */
    struct text name, wire_name, meetings, warning, platform_note;
    struct region memory;
    const char *typed;        /* options.method */
    bool can_predict;         /* options.can_predict */
    uint32_t first_version;   /* see struct state_header */
    size_t first_state_bytes; /* facts.state_bytes before any load */
    chorale_method *former;   /* owns the plan and name that method_adopt() has replaced, or NULL */

    struct program_cache programs; /* of chorale_method_program(); its entries live in `memory` */

    struct platform platform; /* as it was read */
    struct platform charged;  /* method_platform() for the method's own exchanges */
    bool reduces_on_gpu;
    struct inject inject;
    double pass_s;
    struct sim_clock clock; /* empty until it is needed */

    const struct workers_ops *ops; /* NULL without initial parameters */
    void *workers;
    bool lists_acts;      /* the caller owns the vectors; the workers have none */
    struct script script; /* the acts that were listed last, without the pass */
    chorale_act listed[MAX_ACTS];
    chorale_turn turn;
    uint64_t step;          /* the number of complete steps */
    double rate, step_rate; /* the rates of the last pass, and of the last complete step */
    bool finishes;
    bool turn_is_stale; /* a load or an assignment has replaced the vectors of the current turn */
    enum status failure;
    struct text cause;
};

/* Return STATUS_OK if the method has workers, has not failed, and belongs to this process. */
enum status method_check(const chorale_method *method);
/* Like method_check(), but also reject the call `what` during an update. */
enum status method_check_rest(const chorale_method *method, const char *what);
/* Return `status`. A failure ends the method and its group. */
enum status method_record(chorale_method *method, enum status status);

/* Real workers use these three. They allocate a vector in the group's memory, check that all workers pass the same
 * `value`, and report a vector that is not finite. */
enum status method_allocate(const chorale_method *method, float **vector);
enum status method_agree(const chorale_method *method, uint64_t value, const char *complaint);
enum status method_not_finite(const chorale_method *method, int vector);

/* Return true if a step's first act after the pass is an exchange that can run during the pass. */
bool method_mixes_early(const chorale_method *method, const struct act *act);
bool act_covers(const struct act *act, const struct bucket *bucket);
/* method_acts.c: ops->next() for fixed partners, if the method lists its acts. */
enum status method_next_acts(chorale_method *method);
enum status method_check_exchange(const chorale_method *method, size_t index); /* of the current acts */
uint64_t method_exchange_number(const chorale_method *method, int index);      /* see struct plan_route */

bool method_has_vector(const chorale_method *method, int vector); /* false for state that the optimizer keeps */
size_t method_state_bytes(const chorale_method *method);

/* How an earlier release would have set a method up. */
struct twin_request {
    const char *spec;
    bool has_sites;
    bool keeps_rank_order;
    bool rounds_weights; /* only for a method that spares them */
};
/* Set up a method without workers that equals `method`, except as requested. The caller closes *twin in any case. */
enum status method_twin(const chorale_method *method, const struct twin_request *request, chorale_method **twin);
/* Return the identity that the method would have under another name. */
uint64_t method_identity(const chorale_method *method, const char *name);

/* method_upgrade.c: states of a run that an earlier release began. */

/* Bring `header` to STATE_VERSION. If options.method had another meaning for that release and the state belongs to that
 * meaning, *twin receives such a method. Otherwise it is NULL. The caller adopts or closes it. */
enum status method_upgrade(const chorale_method *method, struct state_header *header, chorale_method **twin);
/* Continue with the schedules and the name of `twin`, and take ownership of it. Call this after ops->restart(). */
enum status method_adopt(chorale_method *method, chorale_method *twin);

/* Return the platform with the costs of the path of the method's wire format, or of uncompressed calls. */
struct platform method_platform(const chorale_method *method, bool compressed, bool is_own_exchange);
enum status method_read_platform(const char *name, struct platform *platform);
/* Describe a simulation of `steps` steps, which refers to `method` and *profile. */
enum status method_request(const chorale_method *method, uint64_t steps, struct profile *profile,
                           struct sim_train_request *request);
void method_read_clock(const struct sim_clock *clock, double *seconds, double *bytes); /* as chorale_method_times() */
/* Parse the list `text` of an asynchronous run, or simulate one if it is NULL. This sets the clock and facts.steps. */
enum status method_list_meetings(chorale_method *method, const char *text);

#endif
