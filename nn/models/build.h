/* build.h - builds a network with one call per layer.
 *
 * Each function appends a layer and returns its index, for use as `input` of later layers. After a failure, later calls
 * do nothing and build_end() returns the error.
 *
 * A model begins with a convolution, and ends with a linear layer that has build->model->classes outputs. Every other
 * layer's output is read by one or two layers. Each layer needs its own name, under which its weights are saved.
 *
 *   layer         on the CPU                                                    with CUDA
 *   convolution   has a multiple of 16 output channels (8 without AVX-512)      has no bias
 *   ReLU          is the only reader of a batch norm, convolution or linear     is the only reader of a batch norm
 *   add and ReLU  is the only reader of its first input, a batch norm           the same
 *   max pool      3x3 or 2x2                                                    3x3
 *   average pool  is followed only by linear layers and their ReLUs             is global
 *   linear        follows an average pool, or a linear and its optional ReLU    follows the pool, and is the last layer
 *
 * To flatten a feature map on the CPU, call build_average_pool_to() with the map's own side. */
#ifndef CHORALE_NN_MODELS_BUILD_H
#define CHORALE_NN_MODELS_BUILD_H

#include "nn/models/model.h"

struct build {
    struct model *model; /* owned by the builder until build_end() */
    size_t layer_capacity, tensor_capacity;
    enum status status;
};

constexpr int BUILD_IMAGES = -1; /* the `input` of a layer that reads the images */

/* Start an empty model. `channels` is the number of image channels, which is 3 except in tests. */
void build_begin(struct build *build, const char *name, int classes, int image_size, int channels);
/* Return the model, or free it and return the first error. */
enum status build_end(struct build *build, struct model **model);

/* Add a convolution with a square filter of side `kernel`. The padding is `kernel` / 2. */
int build_conv(struct build *build, int input, const char *name, int out_channels, int kernel, int stride);
int build_conv_bias(struct build *build, int input, const char *name, int out_channels, int kernel, int stride);
int build_batch_norm(struct build *build, int input, const char *name, bool zero_gamma);
int build_relu(struct build *build, int input, const char *name);
int build_add_relu(struct build *build, int input, int second, const char *name);
int build_max_pool(struct build *build, int input, const char *name);     /* 3x3, stride 2, padding 1 */
int build_max_pool_2x2(struct build *build, int input, const char *name); /* stride 2, no padding     */
int build_average_pool(struct build *build, int input, const char *name); /* global pooling */
int build_average_pool_to(struct build *build, int input, const char *name, int side);
int build_linear(struct build *build, int input, const char *name, int outputs);
int build_linear_normal(struct build *build, int input, const char *name, int outputs, double deviation);

constexpr int RESNET_STAGES = 4;
struct resnet {
    int blocks[RESNET_STAGES];
    bool bottleneck; /* a block has 1x1, 3x3 and 1x1 convolutions instead of two 3x3 convolutions */
};

/* Append all layers of a network, after build_begin(). */
void resnet_layers(struct build *build, const struct resnet *net);
#define MODEL(name, pixels) void name##_layers(struct build *build);
#define RESNET(...)
#include "nn/models/catalogue.def"
#undef MODEL
#undef RESNET

#endif
