/* live.h - an asynchronous method on real workers, which find their partners as they go.
 *
 * A thread of rank 0 is the matchmaker (comm/live/matchmaker.h). On each worker, the main thread makes the passes,
 * updates and sums, and a second thread meets the other workers (follower.h). A pass reads a copy of the parameters, so
 * a meeting can change them meanwhile. The result has the bits of repeat.h on the run's meetings.txt.
 *
 * Both threads exist only between two pauses. In a pause nothing is in flight, so the trainer can use its collectives
 * and read all vectors. Workers may be in the middle of a step then. Only rank 0 has the rows of the metrics.
 *
 * With --tolerate, each generation of the job opens its own live run, and survivor.h connects them. */
#ifndef CHORALE_NN_TRAIN_LIVE_H
#define CHORALE_NN_TRAIN_LIVE_H

#include "comm/live/matchmaker_wire.h"
#include "nn/train/trainer.h"

struct resumed;

/* Collective. Set trainer->live if settings->live is set. Call this once the vectors exist. `resumed` may be NULL. */
enum status live_open(struct trainer *trainer, const struct resumed *resumed);
void live_close(struct trainer *trainer); /* close the backend first */

/* With --tolerate, keep this worker's model after a failure. Call this before the trainer is closed. */
enum status live_keep(const struct trainer *trainer);

/* The passes that this worker made before the checkpoint or in earlier generations. */
uint64_t live_first_pass(const struct live *live);

/* Collective. Train until `steps` steps are complete. After SIGTERM, the pause can come earlier. */
enum status live_run(struct trainer *trainer, uint64_t steps, struct matchmaker_pause *pause);
/* Collective. Call this once all work of that pause is done. */
enum status live_leave_pause(struct trainer *trainer);
/* Collective. Run the method's final acts, and count their bytes in the metrics. */
enum status live_finish(struct trainer *trainer);

/* On rank 0, in a pause: sync the list to disk, and return a new object for the header of a checkpoint. */
enum status live_save(const struct live *live, json_t **saved);
/* On rank 0, after live_finish(): add the passes, their rate and the list's hash to a summary, as JSON_EXTEND() does. */
json_t *live_add_summary(json_t *object, const struct trainer *trainer);

#endif
