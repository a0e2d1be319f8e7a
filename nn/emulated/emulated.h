/* emulated.h - the emulated device behind --device=replay (backend_emulated in nn/backend.h).
 *
 * It sleeps for a profile's forward and backward times, so many workers fit on few cores while the communication is
 * real. Gradients are small seeded values and losses are 0. It cannot evaluate. */
#ifndef CHORALE_NN_EMULATED_EMULATED_H
#define CHORALE_NN_EMULATED_EMULATED_H

#include "base/status.h"
#include "nn/models/model.h"

/* Build the model that the profile names. Free the model with model_destroy(). Returns STATUS_FORMAT if a built-in
 * model and the profile differ in parameter count. An unknown model becomes a placeholder with one tensor per profiled
 * layer, and at least one tensor. */
enum status emulated_model(const char *profile_path, struct model **model);

#endif
