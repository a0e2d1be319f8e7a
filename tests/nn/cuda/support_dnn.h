/* Helpers for the tests of nn/cuda/dnn.h: a device description and convolution requests. */
#ifndef CHORALE_TESTS_NN_CUDA_SUPPORT_DNN_H
#define CHORALE_TESTS_NN_CUDA_SUPPORT_DNN_H

#include <criterion/criterion.h>

#include "base/text.h"
#include "nn/cuda/dnn.h"
#include "nn/models/model.h"

#define OK(expression) cr_assert_geq((expression), 0, "%s", status_message())
#define EXPECT_STATUS(expression, expected)                                                                            \
    do {                                                                                                               \
        enum status status_seen = (expression);                                                                        \
        cr_expect_eq(status_seen, (expected), "%s, not %s: %s", status_name(status_seen), status_name(expected),       \
                     status_message());                                                                                \
    } while (0)
#define EXPECT_MESSAGE(part) cr_expect_not_null(strstr(status_message(), (part)), "%s", status_message())

constexpr size_t MIB = (size_t)1 << 20;

/* Return the text of h200.json. Release it with free(). */
char *h200_description(void);

/* Open for planning on the H200's description. */
struct dnn *open_planning(void);

/* Append the device properties in cuDNN's JSON format, that of h200.json. */
enum status dnn_description(const struct dnn *dnn, struct text *text);

/* A 3x3 convolution of 64 channels on 56x56 pixels, batch 64, bf16, within 256 MiB. */
struct dnn_convolution_request request_3x3(void);

/* Build the request for a model's layer, padding input channels to a multiple of 8. */
struct dnn_convolution_request request_of_layer(const struct layer *layer, int batch, enum dtype type, bool tf32);

struct dnn_convolution *create(struct dnn *dnn, const struct dnn_convolution_request *request);

#endif
