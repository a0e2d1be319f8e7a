/* init.h - the start that chorale train, eval and convert share: the weights of --init, and the job's settings. */
#ifndef CHORALE_CLI_TRAIN_INIT_H
#define CHORALE_CLI_TRAIN_INIT_H

#include "cli/worker/worker.h"
#include "nn/train/settings.h"
#include "nn/train/weights/weights.h"

extern const struct option init_options[]; /* --init and --ema of the commands that do not train */

/* Read the weights of --init, and make their network and image size the defaults. `options` are those of training. */
enum status init_read(struct option_values *options, bool ema, struct weights *weights);
/* Fill in the settings that depend on the job. */
enum status init_join(struct train_settings *settings, const struct worker *worker);
void init_print(const struct weights *weights);

#endif
