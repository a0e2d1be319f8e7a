/* input.h - uploads images and labels. A separate stream copies them while the previous step computes. The compute
 * stream then converts them to the net's layout. */
#ifndef CHORALE_NN_CUDA_INPUT_H
#define CHORALE_NN_CUDA_INPUT_H

#include "base/status.h"
#include "comm/machine/device.h"
#include "nn/cuda/net.h"
#include "nn/data/images/batch.h"
#include "nn/models/model.h"

struct cuda_input;

constexpr int CUDA_SLOTS = 2;               /* maximum number of steps in flight */
enum { CUDA_INPUT_SLOTS = CUDA_SLOTS + 1 }; /* their batches, and that of the next step */

/* Allocate the input buffers in `region`. Even after a failure, call cuda_input_destroy() before releasing `region`. */
enum status cuda_input_create(const struct model *model, int batch, struct cuda_region *region,
                              struct cuda_input **input);
void cuda_input_destroy(struct cuda_input *input); /* accepts NULL; waits for the uploads */

/* Validate a batch. Returns STATUS_INTERNAL for a wrong size or format, and STATUS_FORMAT for a bad label or crop. */
enum status cuda_input_check(const struct cuda_input *input, const struct batch *batch);

/* Start uploading a batch. `slot` selects one of CUDA_INPUT_SLOTS sets of device buffers, which grow on demand. The last
 * step that used this slot must be complete. */
enum status cuda_input_copy(struct cuda_input *input, int slot, const struct batch *batch);
/* Make the compute stream wait for the slot's upload. */
enum status cuda_input_await(struct cuda_input *input, int slot);
/* Convert the slot's batch into the net's input buffers, on the compute stream. */
enum status cuda_input_convert(struct cuda_input *input, int slot, const struct batch *batch,
                               const struct cuda_net_input *to);

#endif
