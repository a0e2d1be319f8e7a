/* verify_world.h - the state of one trial. verify.c orders its actions, and verify_values.c computes them. */
#ifndef CHORALE_ALGOS_VERIFY_VERIFY_WORLD_H
#define CHORALE_ALGOS_VERIFY_VERIFY_WORLD_H

#include "algos/interpreter/progression.h"
#include "algos/interpreter/routes.h"
#include "algos/verify/verify_internal.h"

enum completion_order { OLDEST_FIRST, NEWEST_FIRST, RANDOM_ORDER };
enum part { WHOLE, REDUCING_HALF, SPREADING_HALF };
enum when { ON_SMALL_TEAMS = 1, WITHOUT_HALVES = 2, ALWAYS = 4 };

struct trial {
    enum part part;
    unsigned when; /* enum when */
    bool aliased;
    bool lossy;                 /* Simulate sending in a lossy format, such as f16. */
    const struct layout *nodes; /* Simulate a format with pages between these nodes; may be NULL. */
    uint32_t segment;           /* chunks per segment; NONE for unsegmented ops */
    uint32_t lookahead;
    enum completion_order order;
    uint64_t seed;
};

/* The symbolic content of one chunk. Its set of contributors is stored separately, in struct store. */
struct value {
    uint64_t hash;  /* hash of the expression tree; equal for a+b and b+a */
    uint64_t sum;   /* checksum of the contributors: each worker adds its own random number */
    uint32_t round; /* round of the latest write */
    uint32_t leaf;  /* the vector chunk that the data belongs to */
    uint32_t count; /* number of contributions */
    bool known;     /* false if the chunk was never written, or a posted receive will overwrite it */
    bool final;
    bool rounded;   /* already rounded to the wire format */
    bool has_bytes; /* The worker keeps the encoded pages of the value. */
};

/* Each value has an array of this union to track the contributing workers. An allreduce uses one bit per worker, and
 * gossip uses one weight per worker. With many workers, gossip stores only the sum and a checksum of the weights. */
union member {
    uint64_t bits;
    double weight;
};

/* An array of values and their contributor sets. Each value owns scope.words consecutive entries of `members`. */
struct store {
    struct value *value;
    union member *members;
};

/* One entry of a store. */
struct ref {
    struct value *value;
    union member *members;
};

/* Settings that limit the verifier's memory use: which chunks it tracks ("columns"), and in how much detail. */
struct scope {
    bool mixing;
    const struct shape *promised; /* the gossip schedule whose mix() defines the correct result, or NULL */
    bool exact;                   /* true: keep the exact set of contributors; false: keep only a checksum */
    size_t words;                 /* words per contributor set */
    uint32_t *column;             /* indices of the tracked chunks, in ascending order */
    uint32_t columns;
    bool sampled; /* Only a sample of the chunks is tracked. */
};

struct queue {
    uint32_t first, last;
};

/* The pending messages of one route, which is a (sender, receiver, lane) triple. */
struct channel {
    struct queue sends; /* send operations that have no matching receive yet */
    uint32_t post;      /* the posted receive that has no matching send yet, or NONE */
    uint64_t sends_begun, posts_begun;
    bool receiving;       /* A receive is outstanding. The verifier allows only one per channel. */
    struct store arrived; /* data that a RECV_REDUCE has received but not yet reduced */
    uint32_t arrived_columns;
};

/* A send, receive or local computation that has started but not completed. */
struct started {
    struct action action;
    int worker;
    uint32_t channel; /* for a send or receive: its index in world.channel */
    uint32_t partner; /* for a posted receive: the index of its matching send in world.started */
    uint32_t next;    /* link in a send queue or in the free list */
};

struct world {
    struct region memory;
    const struct shape *shape; /* the schedule under test: all of `whole`, or only its reduce-scatter or allgather */
    const struct shape *whole;
    const struct trial *trial;
    const struct scope *scope;
    struct verify_result *result;
    size_t cells; /* number of tracked chunks per worker, including scratch chunks */
    struct store store;
    struct store input;       /* one symbolic input value per worker, shared by all of the worker's chunks */
    uint64_t total;           /* expected checksum of a value to which every worker contributed once */
    double *probe, *expected; /* input and output of the algorithm's mix() */
    struct progression **progression;
    struct routes routes;
    struct channel *channel; /* indexed by route number */
    size_t channels, channel_capacity;
    struct started *started;
    size_t starts, start_capacity;
    uint32_t free_start;
    uint32_t *ready; /* indices into `started` of the operations that can complete now, oldest first */
    size_t readies, ready_capacity;
    int *awake; /* workers that may be able to start another operation */
    bool *is_awake;
    int awake_count;
    uint64_t picks, tosses;
    bool sent_partial; /* A partial sum was sent. */
    bool malformed;    /* A malformed op was found, so further diagnosis is pointless. */
    bool moves;        /* An op moved data to another chunk index, so the proof must track all chunks. */
};

#define report(w, ...) verify_report((w)->result, __VA_ARGS__)

enum status values_create(struct world *w);
void values_post(const struct world *w, const struct started *started);
enum status values_deliver(struct world *w, const struct started *send, const struct started *post);
void values_release(struct store *store);
void values_compute(struct world *w, const struct started *started);
void values_check_results(struct world *w);
void values_check_trees(struct world *w, uint64_t *trees, bool first);
void values_check_rounding(struct world *w);

#endif
