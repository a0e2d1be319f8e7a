/* layer_times.h - collects per-layer times of recent steps and formats them as a profile. */
#ifndef CHORALE_NN_LAYER_TIMES_H
#define CHORALE_NN_LAYER_TIMES_H

#include "base/status.h"
#include "base/text.h"
#include "nn/models/model.h"

struct layer_times; /* keeps the latest LAYER_TIMES_STEPS steps after the warm-up */

enum { LAYER_TIMES_STEPS = 64, LAYER_TIMES_WARM_UP = 2 };

enum status layer_times_create(const struct model *model, struct layer_times **times);
void layer_times_destroy(struct layer_times *times); /* accepts NULL */

/* Record one step; the arrays hold seconds per layer. */
void layer_times_add(struct layer_times *times, const double *forward, const double *backward);

/* Append a profile (base/formats/profile.h) with the median times to `text`. `kind` is "cpu" or "gpu". Warm-up steps
 * are ignored once a later step has run. Returns STATUS_REFUSED if no step has run. */
enum status layer_times_profile(const struct layer_times *times, int batch, const char *kind, const char *device,
                                struct text *text);

size_t layer_parameters(const struct model *model, const struct layer *layer); /* as a profile counts them */

#endif
