/* replicas_internal.h - the state that replicas.c and replicas_evaluate.c share. */
#ifndef CHORALE_NN_TRAIN_REPLICAS_INTERNAL_H
#define CHORALE_NN_TRAIN_REPLICAS_INTERNAL_H

#include <pthread.h>

#include "comm/in_process/ensemble.h"
#include "nn/train/replicas/replicas.h"
#include "nn/train/trainer.h"

/* A compute thread can work for any replica. */
struct compute_thread {
    struct backend *backend;
    struct optimizer *optimizer;
    float *scratch; /* one vector */
    float *host;    /* one vector in host memory; `scratch` itself without a GPU */

    pthread_t id;
    struct shared_tasks *tasks;
    int task; /* the latest one; a thread stops after a failure */
    enum status status;
    char message[1024];
};

struct replica {
    struct loader *loader;
    double loss;       /* the sum over its passes in the current step */
    size_t bytes_sent; /* before the current step */
};

struct replicas {
    struct trainer trainer; /* it borrows the backend of thread 0, and has no acts or exchanges */
    int workers, threads;
    struct compute_thread *thread;
    struct replica *replica;
    float **mean_state;       /* copies of trainer.states, for averaging them */
    float *initial, *average; /* parameters */
    struct pass_arenas {
        float *parameters, *state, *gradient;
    } fixed; /* A GPU computes all passes on these copies, because its graphs keep their addresses. */
    const struct meetings *meetings;
    struct resumed *resumed;
    struct codec_statistics earlier_wire; /* of the steps before a resume */
};

typedef enum status replicas_task(struct replicas *replicas, struct compute_thread *thread, void *context, int task);
/* Share `count` independent tasks among the threads. Returns the error of the lowest failing task. */
enum status replicas_share(struct replicas *replicas, int count, replicas_task *run, void *context);

/* Copy an arena. On a GPU this is only enqueued. */
enum status replicas_copy(const struct replicas *replicas, float *to, const float *from, size_t count);

/* Find the average of the living workers' models, after the last evaluation. The replicas own both arrays. */
enum status replicas_common_model(struct replicas *replicas, const float **parameters, const float **state);
/* The counterpart of evaluate_model(). */
enum status replicas_evaluate(struct replicas *replicas, uint64_t step, bool test);

#endif
