/* weights.h - a model's tensor table on the GPU, working copies of its weights, and conversion of filter gradients.
 *
 * Parameters and gradients are f32, with filters as (outputs, height, width, inputs) and linear weights as (outputs,
 * inputs). A weight tensor gets a working copy if it needs another type, padded channels or 16-byte alignment. Other
 * tensors are read in place. Every pass refreshes the copies, unless an update has written them.
 */
#ifndef CHORALE_NN_CUDA_WEIGHTS_H
#define CHORALE_NN_CUDA_WEIGHTS_H

#include "nn/cuda/kernels.h"
#include "nn/cuda/region.h"
#include "nn/models/model.h"

struct cuda_weights;

/* Create *weights in `region`. `model` must outlive *weights. The first convolution's filters are padded to
 * `image_channels` input channels, to match the padded images. */
enum status cuda_weights_create(struct cuda_region *region, const struct model *model, enum dtype storage,
                                int image_channels, struct cuda_weights **weights);

/* Return the part of the tensor table that covers a range of whole tensors, for the optimizer kernels. */
struct cuda_arena cuda_weights_arena(const struct cuda_weights *weights, size_t offset, size_t count);

/* Make `update` write the working copies of the whole tensors in [from, to) too. They then count as up to date, until
 * cuda_weights_changed() is called for its parameters, or until they are packed from other parameters. */
void cuda_weights_pack_in(struct cuda_weights *weights, struct cuda_update *update, size_t from, size_t to);
void cuda_weights_changed(struct cuda_weights *weights, const float *parameters);
/* Convert the whole tensors in the range [from, to) into the working copies that cuDNN and cuBLAS read, unless these are
 * up to date. That changes from call to call, so a graph must not capture this. */
enum status cuda_weights_pack(struct cuda_weights *weights, const float *parameters, size_t from, size_t to);
/* Return the address from which cuDNN or cuBLAS reads tensor t: a converted copy, or else a part of `parameters`. */
const void *cuda_weights_read(const struct cuda_weights *weights, const float *parameters, int t);
/* Return the buffer into which cuDNN must write the gradient of filter t. */
void *cuda_weights_gradient(const struct cuda_weights *weights, float *gradients, int t);
/* Multiply cuDNN's gradients of all filters in the range [from, to) by `scale`, and store them in `gradients`. The range
 * must not include a linear layer. For f32, `scale` must be 1. */
enum status cuda_weights_unpack(const struct cuda_weights *weights, cudaStream_t stream, float *gradients, size_t from,
                                size_t to, float scale);

/* Copy parameters in host memory, converting filters between PyTorch's OIHW order and the native OHWI order. */
void cuda_weights_reorder(const struct model *model, const float *from, float *to, bool to_native);

#endif
