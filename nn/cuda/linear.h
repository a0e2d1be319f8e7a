/* linear.h - the three matrix products of the linear layer, with cuBLAS.
 *
 * Shapes are x (rows, inputs), w (outputs, inputs) and y (rows, outputs). The results y and dw are f32, as is the
 * accumulation. The other matrices have the type `storage`. A private workspace and a single stream make results
 * reproducible.
 */
#ifndef CHORALE_NN_CUDA_LINEAR_H
#define CHORALE_NN_CUDA_LINEAR_H

#include "base/dtype.h"
#include "base/status.h"
#include "nn/cuda/region.h"

struct cuda_linear;

struct cuda_linear_shape {
    int rows, inputs, outputs;
};

/* Set up cuBLAS on the compute stream; `tf32` allows TF32 arithmetic. Even if opening fails, the caller must call
 * cuda_linear_close() before releasing `region`. */
enum status cuda_linear_open(struct cuda_region *region, enum dtype storage, bool tf32, struct cuda_linear **linear);
void cuda_linear_close(struct cuda_linear *linear); /* accepts NULL */

/* y = x * w^T */
enum status cuda_linear_forward(struct cuda_linear *linear, const struct cuda_linear_shape *shape, const void *x,
                                const void *w, float *y);
/* dx = dy * w */
enum status cuda_linear_backward_data(struct cuda_linear *linear, const struct cuda_linear_shape *shape, const void *dy,
                                      const void *w, void *dx);
/* dw = scale * dy^T * x */
enum status cuda_linear_backward_weights(struct cuda_linear *linear, const struct cuda_linear_shape *shape,
                                         const void *dy, const void *x, float scale, float *dw);

#endif
