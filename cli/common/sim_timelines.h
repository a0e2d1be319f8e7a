/* sim_timelines.h - writes a simulated training run in the format of chorale train --trace. */
#ifndef CHORALE_CLI_SIM_TIMELINES_H
#define CHORALE_CLI_SIM_TIMELINES_H

#include "sim/sim.h"

constexpr int SIM_TIMELINES_MOST = 128; /* Higher ranks get no file. */

/* Like sim_train(), but also writes FOLDER/trace.RANK.json. The folder's older timelines are removed, unless the
 * simulation fails. */
enum status sim_train_with_timelines(const struct sim_train_request *request, const char *folder,
                                     struct sim_train_result *result);

#endif
