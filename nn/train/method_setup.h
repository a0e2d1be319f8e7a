/* method_setup.h - sets up the training method of a run. It is private to nn/train. */
#ifndef CHORALE_NN_TRAIN_METHOD_SETUP_H
#define CHORALE_NN_TRAIN_METHOD_SETUP_H

#include "nn/train/trainer.h"

/* Create trainer->plan, and refuse the options that do not fit its method. */
enum status method_setup_open(struct trainer *trainer);
/* Set trainer->rate.limit, which keeps the default learning rate stable. This needs the model and the data order.
 * A checkpoint replaces the result. */
enum status method_setup_limit_rate(struct trainer *trainer);
/* Note a setting that is known to be unstable. Call this on one rank, after trainer_plan_steps(). */
void method_setup_report(const struct trainer *trainer);

#endif
