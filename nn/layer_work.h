/* layer_work.h - writes the layers of a profile from a model's arithmetic, where no device has timed them. */
#ifndef CHORALE_NN_LAYER_WORK_H
#define CHORALE_NN_LAYER_WORK_H

#include "base/text.h"
#include "nn/models/model.h"

/* Append the layer lines that divide a profile's step by the floating-point operations of the model's backward pass.
 * Layers with neither parameters nor such operations are left out. */
void layer_work_lines(const struct model *model, struct text *text);

#endif
