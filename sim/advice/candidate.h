/* candidate.h - one way to train a model, lists of such ways, and the simulation of one of them.
 *
 * Times are in seconds, and sizes in bytes. A candidate owns no memory, so it may be copied. The functions keep no
 * state, so threads may call them on different candidates and lists. */
#ifndef CHORALE_SIM_ADVICE_CANDIDATE_H
#define CHORALE_SIM_ADVICE_CANDIDATE_H

#include "sim/advice/trust.h"
#include "sim/sim.h"

constexpr size_t ADVICE_DDP_BUCKET = (size_t)25 << 20; /* PyTorch's default */
#define ADVICE_PAGED_WIRE "quantized"                  /* stands for the formats with pages */
#define ADVICE_FOR_PAGES "auto"                        /* It knows which schedule rounds least often between nodes. */
constexpr int ADVICE_NAME = 1024;

/* The parts of a training that a search must not change. */
enum keeps { KEEPS_SCHEDULE = 1, KEEPS_BUCKET = 2, KEEPS_OVERLAP = 4 };

/* The request borrows everything that it points to. */
struct advice_request {
    struct sim_train_request train; /* It needs a layout. Its spec, bucket and overlap count where they are kept. */
    unsigned keeps;                 /* flags of enum keeps */
    const char *wire;               /* the value of --wire for all candidates */
    const struct spec *method;      /* if not NULL, the candidates are its `inner` allreduce */
    double clear_gain;              /* If no step can be shorter by this factor, costly long shots are skipped. */
    bool forward;                   /* The workers can overlap the next forward pass. */
    /* The model runs in PyTorch, where a method exchanges after the backward pass. If nothing on the platform was
     * measured, `ring` stands for DDP's own allreduce. */
    bool script;
    bool gpu; /* PyTorch's bf16 hook needs NCCL, and so a GPU */
    /* The gradients lie in a GPU's memory. Tiny buckets are then left out. Without a library's times, the faster of a
     * ring and a tree stands for NCCL. A script's methods use NCCL unless a schedule of chorale is clearly faster. */
    bool from_gpu;
    const struct platform *ddp;          /* the platform of the script's backend; if NULL, no schedule stands for DDP */
    const struct platform *through_host; /* for own candidates that path_needs_host() names; NULL for that of `train` */
    size_t own_segment;                  /* of chorale's own schedules; 0 for that of `train` */
    const struct spec *named;            /* exact algorithms that the user has named, with their files read */
    size_t named_count;
};

struct candidate {
    /* These fields describe the way to train. */
    char spec[ADVICE_NAME];
    const char *wire; /* a value of --wire */
    size_t bucket;
    enum overlap overlap;
    size_t segment;           /* 0 for the request's */
    int steps;                /* as in sim_train_request: 0 for the steady state; else only so many were affordable */
    bool ddp;                 /* DDP's own allreduce runs it */
    bool backend;             /* it is a method, and the script's backend sends its exchanges */
    const struct spec *named; /* the request's spec, if the user has named it; else NULL */
    const struct spec *outer; /* the request's method, whose allreduce `spec` is; or NULL */
    bool method;              /* the spec is a training method */
    bool derived;             /* it runs on links that were derived from a library's times */

    /* These fields guide the search among exact candidates. */
    double segments;   /* the work of simulating one exchange */
    uint64_t schedule; /* a hash of the ops of a few workers; 0 for a library */
    double estimate_s; /* the closed form of a step */
    size_t place;      /* in the list, which begins with the usual ways */
    bool baseline;     /* simulated even if its estimate is poor */
    bool tried;        /* the search has given it to the simulator, which may have refused it */
    enum { PROOF_OPEN, PROOF_RIGHT, PROOF_WRONG } proof;

    /* The times of `result` and the fields below it are valid only if `simulated` is true. */
    bool simulated;
    struct sim_train_result result;
    struct trust trust;
    bool tie;           /* its step is within the advice's `tie_margin_s` of the best exact one */
    double extra_steps; /* inexact: the share of further steps at which it loses to that candidate */
};

/* A zeroed list is empty. Its owner frees `row`. */
struct candidates {
    struct candidate *row;
    size_t count, capacity;
};

/* True if the shards of one replica exchange over the network. No simulation includes that traffic. */
bool advice_shards_span_nodes(const struct advice_request *request);

/* True if the request's wire format rounds partial sums on each hop between its nodes. */
bool advice_rounds_between_nodes(const struct advice_request *request);

/* Make the spec that the candidate runs. Release it after a success. */
enum status candidate_spec(const struct candidate *candidate, struct spec *spec);
bool candidate_has_spec(const struct candidate *candidate, const char *spec);
/* True if both have the same spec, the same code sends it, and both or neither overlap the forward pass. */
bool candidate_is_like(const struct candidate *candidate, const struct candidate *other);
bool candidate_compresses(const struct candidate *candidate);
/* True if its simulation exchanged by NCCL or MPI. */
bool candidate_uses_library(const struct candidate *candidate);
/* True if it is a schedule that stands for DDP's own allreduce. */
bool candidate_stands_in(const struct candidate *candidate);
/* True if chorale's own code sends its exchanges, and neither DDP nor the script's backend. */
bool candidate_is_own(const struct candidate *candidate);
/* True if it is an own candidate that takes the request's path `through_host`. */
bool candidate_takes_host(const struct advice_request *request, const struct candidate *candidate);
/* Return the algorithm that the spec forces on NCCL, such as "tree", or NULL. The text is part of the candidate. */
const char *candidate_nccl_algo(const struct candidate *candidate);
/* Return the value of NCCL_ALGO that the candidate forces or stands for, in lower case, or NULL. */
const char *candidate_algorithm(const struct candidate *candidate);
/* Return the number of events that its latest simulation took. */
double candidate_events(const struct candidate *candidate);
/* Return the simulation of a candidate, without its spec and wire format. */
struct sim_train_request candidate_request(const struct advice_request *request, const struct candidate *candidate);

/* Prove the candidate's schedule, unless it is a library's or the request keeps it. A wrong one that the user has named
 * is an error. */
enum status candidate_prove(const struct advice_request *request, const struct candidate *candidate, bool *is_right);
/* Simulate the candidate's spec and wire format in `train`, and subtract the events from *events_left, which may be
 * infinite. The simulator refuses a candidate that it cannot run, or that needs more than both *events_left and
 * EVENTS_COSTLY. A refusal is no error, but leaves `simulated` false. Other failures of sim_train() are returned. */
enum status candidate_simulate_in(struct sim_train_request train, struct candidate *candidate, double *events_left);
/* Call candidate_simulate_in() with candidate_request(). */
enum status candidate_simulate(const struct advice_request *request, struct candidate *candidate, double *events_left);

/* Append a copy. This fails only if memory runs out, and it may move the rows. */
enum status candidates_append(struct candidates *list, const struct candidate *candidate);
/* Both sorts are stable. They put the fastest first, but the derived candidates after all others. */
void candidates_sort_by_estimate(struct candidates *list);
void candidates_sort_by_step(struct candidates *list);

#endif
