/* predictions.h - the options and the JSON rows that the predicting commands share. */
#ifndef CHORALE_CLI_COMMON_PREDICTIONS_H
#define CHORALE_CLI_COMMON_PREDICTIONS_H

#include "base/formats/json.h"
#include "sim/advice/path.h"
#include "sim/advice/trust.h"
#include "sim/sim.h"

constexpr int LONGEST_USUAL_STEP_S = 20; /* A larger number without a unit may be meant as milliseconds. */

extern const struct option prediction_options[]; /* of chorale sim, plan and explain */
extern const struct option simulator_options[];  /* of chorale sim and plan */

/* Apply --intra-rate and --connections of simulator_options, if they are given. `usual_intra_rate` is a profile's, in
 * bytes per second, or 0. It replaces a rate that the platform only assumes. */
enum status prediction_set_links(const struct option_values *options, double usual_intra_rate,
                                 struct platform *platform);

/* Return the fields of any simulation of `count` floats. Each function returns a new reference, or NULL. */
json_t *prediction_json(const struct sim_request *request, const char *name, int workers, size_t count,
                        const struct sim_result *result);
json_t *trust_json(const struct trust *trust);
/* Return the fields of a training, except "bandwidth" and "inject". */
json_t *training_json(const struct sim_train_request *request, const char *name, const struct sim_train_result *result);
/* Extend `row`, whose reference this takes, by the platform's bandwidths. */
json_t *links_json(json_t *row, const struct platform *platform);
/* The same for the program that the row times. `obstacle` is null, or says why that program would refuse the row. */
json_t *path_json(json_t *row, const struct path *path);

#endif
