/* worker_state.h - the state that a checkpoint stores for each worker of this process.
 *
 * A real worker has only its own state. With replicas (trainer->ensemble), the process has the states of all workers.
 * Both use the same files. No act may be in flight. */
#ifndef CHORALE_NN_TRAIN_WORKER_STATE_H
#define CHORALE_NN_TRAIN_WORKER_STATE_H

#include "nn/train/trainer.h"

/* The workers of this process have the ranks from job_rank() up to, but not including, this one. */
int worker_state_end(const struct trainer *trainer);

/* Return a vector in the backend's layout, or NULL if checkpoints omit it. */
const float *worker_state_vector(const struct trainer *trainer, int rank, int vector);
/* Set such a vector from values in PyTorch's element order. */
enum status worker_state_set_vector(const struct trainer *trainer, int rank, int vector, const float *values);
float *worker_state_statistics(const struct trainer *trainer, int rank); /* an arena of trainer->state_count floats */
uint64_t *worker_state_updates(const struct trainer *trainer, int rank);
double *worker_state_weights(const struct trainer *trainer); /* see struct agenda_state */

/* Get the error feedback, which is valid until the next call. After writing to it, call worker_state_set_feedback(). */
struct exchange_feedback worker_state_feedback(const struct trainer *trainer, int rank);
void worker_state_set_feedback(const struct trainer *trainer, int rank);
/* Replicas call this once before the two functions above. */
enum status worker_state_open_feedback(struct trainer *trainer);
/* Convert `count` residuals in host memory, which are whole vectors, between PyTorch's element order and the backend's,
 * which depends on the processor. `to` may be `from`. */
enum status worker_state_reorder(const struct trainer *trainer, bool to_native, const float *from, float *to,
                                 size_t count);

/* Get the links of gossip, whose copies are an arena in the backend's element order. */
const struct plan_links *worker_state_links(const struct trainer *trainer, int rank, struct link_state *state);
/* Compute a hash of all that gives the copies their meaning: the nodes, the buckets and that order. */
enum status worker_state_links_hash(const struct trainer *trainer, uint64_t *hash);

#endif
