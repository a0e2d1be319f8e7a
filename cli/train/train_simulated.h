/* train_simulated.h - chorale train --platform. Replicas train, and times.h adds the simulated times to their results. */
#ifndef CHORALE_CLI_TRAIN_SIMULATED_H
#define CHORALE_CLI_TRAIN_SIMULATED_H

#include "cli/worker/accelerator.h"
#include "nn/train/settings.h"

/* Refuse the options that need --platform if it is missing, and those that need real workers if it is given. */
enum status train_simulated_check(const struct option_values *options);

enum status train_simulated(const struct train_settings *settings, const struct accelerator *accelerator, bool *halted);
enum status train_add_times(const struct option_values *options); /* --add-times */

#endif
