/* model.h - networks as layer lists over two flat arrays ("arenas"): parameters and gradients.
 *
 * A model only describes layers, shapes and tensor offsets; backends do the computing. Tensors are stored in layer
 * order. Gradients become ready in reverse order, so allreduce buckets are formed from the end of the array.
 *
 * The "canonical" element order in a tensor is PyTorch's: (O, I, kh, kw) for convolutions, (O, I) for linear layers. A
 * backend may use its own "native" order with the same offsets and counts; backend.h converts.
 *
 * ResNet and VGG match torchvision's shapes. ResNet-50 has 161 tensors, with 25,557,032 parameters at 1000 classes
 * and 23,528,522 at 10 classes. */
#ifndef CHORALE_NN_MODEL_H
#define CHORALE_NN_MODEL_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"

enum layer_kind {
    LAYER_CONV,       /* tensors: weight (outputs, inputs, height, width), then an optional bias */
    LAYER_BATCH_NORM, /* tensors: gamma, then beta; epsilon is 1e-5 */
    LAYER_RELU,
    LAYER_ADD_RELU,     /* max(input + second input, 0): the end of a residual block                */
    LAYER_MAX_POOL,     /* uses the fields `kernel`, `stride` and `padding` */
    LAYER_AVERAGE_POOL, /* PyTorch's adaptive pooling: (N, C, H, W) -> (N, C, side, side) */
    LAYER_LINEAR        /* tensors: weight (outputs, inputs), then bias; the input is flattened */
};

/* `input` is the index of the layer that feeds this one, or -1 for the images. `second` is the other input of
 * LAYER_ADD_RELU. */
struct layer {
    enum layer_kind kind;
    char name[48]; /* PyTorch's module path: "layer1.0.conv1"                            */
    int input, second;
    int in_channels, out_channels;
    int in_height, in_width, out_height, out_width;
    int kernel, stride, padding;
    bool bias;                 /* the convolution has a bias */
    double deviation;          /* standard deviation of a linear layer's initial weights; 0 = PyTorch's default */
    bool zero_gamma;           /* batch norm that ends a residual block: gamma starts at 0           */
    int first_tensor, tensors; /* this layer's range in `model.tensor` */
    size_t state_offset;       /* offset of this batch norm's data in the array of all running statistics */
};

struct tensor {
    char name[64]; /* "layer1.0.conv1.weight"                                            */
    int layer;
    size_t offset, count; /* start and length in the flat parameter and gradient arrays, in elements */
    bool decays;          /* weight decay applies: convolution and linear weights only          */
};

struct model {
    char name[32];
    int classes, image_size, channels; /* input (N, channels, image_size, image_size); channels = 3 */
    struct layer *layer;
    int layers;
    struct tensor *tensor;
    int tensors;
    size_t parameters; /* total number of parameters */
    size_t state;      /* total number of running means and variances in all batch norms */
};

extern const char model_names[];        /* all models, as "|resnet18|resnet20|..." */
#define MODEL_CHOICES (model_names + 1) /* the same without the first bar, as an option table needs it */

/* `name` and the least image_size are those of a line in catalogue.def.
 * STATUS_USAGE: invalid argument. Free with model_destroy(). */
enum status model_create(const char *name, int classes, int image_size, struct model **model);
void model_destroy(struct model *model); /* accepts NULL */
/* Floating-point operations of the convolutions and linear layers in one training step, forward and backward. */
double model_flop(const struct model *model, int images);
/* The part of that which one layer's backward pass needs for one image. */
double model_backward_flop(const struct layer *layer);
/* Make every batch-norm weight (gamma) start at 1, even where `zero_gamma` was set. Call before model_initialise(). */
void model_without_zero_gamma(struct model *model);

/* Write the initial parameters in PyTorch's element order. They depend only on model and seed. Convolution weights are
 * He-normal (fan-out). Linear layers use PyTorch's default, unless layer.deviation is set. Batch-norm weights are 1, or
 * 0 with layer.zero_gamma. Convolution and batch-norm biases are 0. `state` gets running means of 0 and variances of
 * 1. */
void model_initialise(const struct model *model, uint64_t seed, float *parameters, float *state);

#endif
