/* onednn.h - wraps oneDNN 2 and 3: convolutions, matrix products and weight layouts.
 *
 * Data are f32 in blocks of 8 channels (AVX2) or 16 (AVX-512), as oneDNN's JIT kernels need. Without AVX2, oneDNN
 * has only its slow reference implementation for some shapes. */
#ifndef CHORALE_NN_CPU_ONEDNN_H
#define CHORALE_NN_CPU_ONEDNN_H

#include <stddef.h>

#include "base/status.h"
#include "base/text.h"

struct onednn; /* engine and stream */
struct conv;   /* one convolution: forward, backward-weights and backward-data */

enum status onednn_create(struct onednn **library);
void onednn_destroy(struct onednn *library); /* accepts NULL; the caller must destroy all convolutions first */
void onednn_describe(struct text *text);     /* "oneDNN 2.6.3, AVX2" */
int onednn_block(void);                      /* number of channels per block in oneDNN's layouts: 8 or 16 */

/* The name of the first layer that got a reference implementation, or NULL. It lives as long as `library`. */
const char *onednn_slow_layer(const struct onednn *library);

struct conv_shape {
    const char *name; /* the layer's name, for messages */
    int batch, in_channels, out_channels;
    int in_height, in_width, out_height, out_width;
    int kernel, stride, padding;
    bool plain_source; /* the source is (N, C, H, W), not blocked */
    bool columns;      /* the source is im2col output (windows.h); input size, stride and padding are ignored */
    bool forward, weights_gradient, data_gradient; /* the passes that will be run */
};

enum status conv_create(struct onednn *library, const struct conv_shape *shape, struct conv **conv);
void conv_destroy(struct conv *conv); /* accepts NULL */

/* Sizes of the `scratch` and `rearranged` buffers that the calls below need. */
size_t conv_scratch_bytes(const struct conv *conv);
size_t conv_rearranged_bytes(const struct conv *conv);

enum status conv_forward(struct conv *conv, const float *source, const float *weights, float *result, void *scratch);
enum status conv_backward_weights(struct conv *conv, const float *source, const float *result_gradient,
                                  float *weights_gradient, void *scratch);
enum status conv_backward_data(struct conv *conv, const float *result_gradient, const float *weights,
                               float *source_gradient, void *scratch, float *rearranged);

/* Convert weights between (O, I, kh, kw) and the layout that the three passes use. */
enum status conv_reorder_weights(struct conv *conv, bool to_native, const float *from, float *to);

/* True if both convolutions use the same weight layout. */
bool conv_same_order(const struct conv *a, const struct conv *b);

/* C = A * B + beta * C, where A is m x k and B is k x n. Matrices are row-major; A and B may be stored transposed. */
struct product {
    size_t m, n, k;
    bool a_transposed, b_transposed;
    float beta;
};
enum status onednn_product(const struct product *product, const float *a, const float *b, float *c);

#endif
