/* loss_scale.h - the state of dynamic loss scaling for f16. It is equal on all workers.
 *
 * The rule is that of PyTorch's GradScaler: after an overflow, skip the step and halve the scale; after 2000 steps
 * without one, double it. Unlike there, the scale stays between 1 and 2^24, and an overflow at 1 is not skipped. */
#ifndef CHORALE_NN_TRAIN_STEP_LOSS_SCALE_H
#define CHORALE_NN_TRAIN_STEP_LOSS_SCALE_H

#include <stdint.h>

#include "base/formats/json.h"

/* To begin, set `scale` to a power of two and the rest to 0. */
struct loss_scale {
    double scale;
    uint32_t good;    /* steps since the latest overflow or doubling */
    uint32_t recent;  /* bit (t mod 32) is set if step t was skipped; a method can apply a gradient some steps late */
    uint64_t skipped; /* steps skipped in the whole run */
};

void loss_scale_step(struct loss_scale *state, uint64_t step, bool overflowed);
bool loss_scale_skipped(const struct loss_scale *state, uint64_t step); /* for one of the latest 32 steps */

json_t *loss_scale_json(const struct loss_scale *state);             /* a new reference, or NULL if out of memory */
bool loss_scale_parse(const json_t *json, struct loss_scale *state); /* false if a field is missing or invalid */

#endif
