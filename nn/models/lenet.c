/* lenet.c - a tiny network in the style of LeNet (LeCun et al. 1998), with 20k parameters for 10 classes.
 *
 * It has no batch norm, so it suits comparisons of methods on skewed data. There, local batch statistics cost every
 * method accuracy and hide the differences (K. Hsieh et al., ICML 2020, arXiv:1910.00189). */
#include "nn/models/build.h"

void lenet_layers(struct build *build)
{
    int x = build_relu(build, build_conv_bias(build, BUILD_IMAGES, "conv1", 16, 3, 2), "relu1");
    x = build_relu(build, build_conv_bias(build, x, "conv2", 16, 3, 2), "relu2");
    x = build_average_pool_to(build, x, "avgpool", 4);
    x = build_relu(build, build_linear(build, x, "fc1", 64), "relu3");
    build_linear(build, x, "fc2", build->model->classes);
}
