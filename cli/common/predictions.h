/* predictions.h - the JSON rows that chorale sim and chorale plan share. All return a new reference, or NULL. */
#ifndef CHORALE_CLI_COMMON_PREDICTIONS_H
#define CHORALE_CLI_COMMON_PREDICTIONS_H

#include "base/formats/json.h"
#include "sim/advice/trust.h"
#include "sim/sim.h"

/* The fields of any simulation of `count` floats. */
json_t *prediction_json(const struct sim_request *request, const char *name, int workers, size_t count,
                        const struct sim_result *result);
json_t *trust_json(const struct trust *trust);
/* The fields of a training, except "bandwidth" and "inject". */
json_t *training_json(const struct sim_train_request *request, const char *name, const struct sim_train_result *result);

#endif
