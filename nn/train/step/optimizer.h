/* optimizer.h - runs optimizer steps and weighted sums of vectors, on the host or on a GPU.
 *
 * nn/update.h has the formulas, and learning_rate.h has the rate of each step. The caller owns all vectors, including
 * the optimizer's state. On a GPU the work is only enqueued on the compute queue, and *finite stays unchanged.
 * optimizer_finite() and the results of later training steps then report non-finite values.
 */
#ifndef CHORALE_NN_TRAIN_OPTIMIZER_H
#define CHORALE_NN_TRAIN_OPTIMIZER_H

#include "base/status.h"
#include "nn/backend.h"
#include "nn/models/model.h"
#include "nn/update.h"

struct optimizer;

/* On a GPU the optimizer calls the backend's update() and combine(). */
struct optimizer_device {
    const struct backend_ops *ops;
    struct backend *backend; /* must outlive the optimizer's last step */
};

/* The model is needed only during this call. `on` is NULL for host memory. Clipping on a GPU returns STATUS_REFUSED. */
enum status optimizer_create(const struct model *model, const struct optimizer_settings *settings,
                             const struct optimizer_device *on, struct optimizer **optimizer);
void optimizer_destroy(struct optimizer *optimizer); /* accepts NULL */

/* Return true if updates use `squares`. Otherwise that pointer may be NULL. */
bool optimizer_needs_squares(const struct optimizer_settings *settings);
/* Return true if an update may cover less than the whole model. Only gradient clipping forbids this. */
bool optimizer_takes_parts(const struct optimizer *optimizer);
/* Return true if an update may set `predicted`, which every rule but adamw allows. */
bool optimizer_can_predict(const struct optimizer *optimizer);

/* Update a range. Updating all ranges, in any order, is bitwise equal to one update of the whole model.
 * A non-finite gradient clears *finite and leaves the parameters unusable. */
enum status optimizer_update(struct optimizer *optimizer, const struct update *update, bool *finite);
/* Compute a weighted sum. A non-finite result clears *finite. If `finite` is NULL, such a result is never reported. */
enum status optimizer_combine(struct optimizer *optimizer, const struct combination *sum, bool *finite);
/* Wait for enqueued work, and clear *finite if any gradient or sum so far was not finite. */
enum status optimizer_finite(struct optimizer *optimizer, bool *finite);

#endif
