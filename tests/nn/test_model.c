/* test_model.c - parameter counts, names, offsets, shapes and initial values of the networks. */
#include <criterion/criterion.h>
#include <math.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "nn/models/build.h"
#include "nn/models/model.h"

#define OK(expression) cr_assert_geq((expression), 0, "%s", status_message())

static struct model *make(const char *name, int classes, int image_size)
{
    struct model *model = nullptr;
    OK(model_create(name, classes, image_size, &model));
    cr_assert_not_null(model);
    return model;
}

static size_t parameters_of(const char *name, int classes)
{
    struct model *model = make(name, classes, 224);
    size_t parameters = model->parameters;
    model_destroy(model);
    return parameters;
}

Test(model, parameter_counts_are_those_of_torchvision)
{
    cr_expect_eq(parameters_of("resnet50", 1000), 25557032);
    cr_expect_eq(parameters_of("resnet50", 10), 23528522);
    cr_expect_eq(parameters_of("resnet18", 1000), 11689512);
    cr_expect_eq(parameters_of("resnet34", 1000), 21797672);
    cr_expect_eq(parameters_of("resnet101", 1000), 44549160);
    cr_expect_eq(parameters_of("resnet152", 1000), 60192808);
    cr_expect_eq(parameters_of("vgg16", 1000), 138357544);
    cr_expect_eq(parameters_of("cnn", 10), 61338);
}

static int find_layer(const struct model *model, const char *name)
{
    for (int k = 0; k < model->layers; k++) {
        if (strcmp(model->layer[k].name, name) == 0)
            return k;
    }
    cr_assert_fail("no layer %s", name);
    return -1;
}

static const struct tensor *find_tensor(const struct model *model, const char *name)
{
    cr_assert_not_null(model->tensor);
    for (int t = 0; t < model->tensors; t++) {
        if (strcmp(model->tensor[t].name, name) == 0)
            return &model->tensor[t];
    }
    cr_assert_fail("no tensor %s", name);
    return nullptr;
}

Test(model, resnet50_has_161_tensors_named_as_in_pytorch)
{
    struct model *model = make("resnet50", 1000, 224);
    cr_expect_eq(model->tensors, 161);
    cr_expect_str_eq(model->tensor[0].name, "conv1.weight");
    cr_expect_str_eq(model->tensor[1].name, "bn1.weight");
    cr_expect_str_eq(model->tensor[2].name, "bn1.bias");
    cr_expect_str_eq(model->tensor[160].name, "fc.bias");
    cr_expect_eq(find_tensor(model, "layer1.0.conv1.weight")->count, 64 * 64);
    cr_expect_eq(find_tensor(model, "layer1.0.downsample.0.weight")->count, 256 * 64);
    cr_expect_eq(find_tensor(model, "layer4.2.conv2.weight")->count, 512 * 512 * 9);
    cr_expect_eq(find_tensor(model, "layer4.2.bn3.bias")->count, 2048);
    model_destroy(model);
}

Test(model, tensors_fill_the_arena_in_layer_order)
{
    static const char *const names[] = {"resnet18",  "resnet20", "resnet34", "resnet50", "resnet101",
                                        "resnet152", "vgg16",    "cnn",      "lenet"};
    for (size_t k = 0; k < countof(names); k++) {
        struct model *model = make(names[k], 10, 64);
        size_t offset = 0;
        int layer = 0;
        for (int t = 0; t < model->tensors; t++) {
            cr_expect_eq(model->tensor[t].offset, offset);
            cr_expect_geq(model->tensor[t].layer, layer);
            layer = model->tensor[t].layer;
            offset += model->tensor[t].count;
        }
        cr_expect_eq(offset, model->parameters);
        model_destroy(model);
    }
}

Test(model, batch_norms_fill_the_state)
{
    struct model *model = make("resnet50", 10, 64);
    size_t offset = 0;
    for (int k = 0; k < model->layers; k++) {
        const struct layer *layer = &model->layer[k];
        if (layer->kind != LAYER_BATCH_NORM)
            continue;
        cr_expect_eq(layer->state_offset, offset);
        offset += 2 * (size_t)layer->in_channels;
        cr_expect_eq(layer->tensors, 2);
        const struct tensor *gamma = &model->tensor[layer->first_tensor];
        cr_expect_eq(gamma[1].offset, gamma[0].offset + gamma[0].count, "gamma and beta lie side by side");
    }
    cr_expect_eq(offset, model->state);
    model_destroy(model);
}

Test(model, only_convolution_and_linear_weights_decay)
{
    struct model *model = make("resnet50", 10, 64);
    int decaying = 0;
    for (int t = 0; t < model->tensors; t++) {
        const struct tensor *tensor = &model->tensor[t];
        enum layer_kind kind = model->layer[tensor->layer].kind;
        bool weight = t == model->layer[tensor->layer].first_tensor;
        cr_expect_eq(tensor->decays, weight && kind != LAYER_BATCH_NORM, "%s", tensor->name);
        decaying += tensor->decays;
    }
    cr_expect_eq(decaying, 54);
    model_destroy(model);
}

static void expect_output(const struct model *model, const char *name, int channels, int size)
{
    const struct layer *layer = &model->layer[find_layer(model, name)];
    cr_expect_eq(layer->out_channels, channels, "%s has %d channels", name, layer->out_channels);
    cr_expect_eq(layer->out_height, size, "%s is %d pixels high", name, layer->out_height);
    cr_expect_eq(layer->out_width, size, "%s is %d pixels wide", name, layer->out_width);
}

Test(model, shapes_of_resnet50_at_224_pixels)
{
    struct model *model = make("resnet50", 1000, 224);
    expect_output(model, "conv1", 64, 112);
    expect_output(model, "maxpool", 64, 56);
    expect_output(model, "layer1.2.add", 256, 56);
    expect_output(model, "layer2.0.conv1", 128, 56);
    expect_output(model, "layer2.0.conv2", 128, 28); /* v1.5: the stride is in the 3x3 */
    expect_output(model, "layer3.5.add", 1024, 14);
    expect_output(model, "layer4.2.add", 2048, 7);
    expect_output(model, "avgpool", 2048, 1);
    expect_output(model, "fc", 1000, 1);
    model_destroy(model);
}

Test(model, shapes_of_the_cnn_at_28_pixels)
{
    struct model *model = make("cnn", 10, 28);
    expect_output(model, "conv1", 16, 28);
    expect_output(model, "pool1", 16, 14);
    expect_output(model, "pool2", 32, 7);
    expect_output(model, "pool3", 64, 4);
    expect_output(model, "fc", 10, 1);
    model_destroy(model);
}

Test(model, shortcuts_connect_the_right_layers)
{
    struct model *model = make("resnet18", 10, 32);
    const struct layer *plain = &model->layer[find_layer(model, "layer1.1.add")];
    cr_expect_eq(plain->input, find_layer(model, "layer1.1.bn2"));
    cr_expect_eq(plain->second, find_layer(model, "layer1.0.add"));
    const struct layer *projected = &model->layer[find_layer(model, "layer3.0.add")];
    cr_expect_eq(projected->second, find_layer(model, "layer3.0.downsample.1"));
    cr_expect_eq(model->layer[find_layer(model, "layer3.0.downsample.0")].input, find_layer(model, "layer2.1.add"));
    model_destroy(model);
}

Test(model, refuses_invalid_arguments_with_advice)
{
    struct model *model = nullptr;
    cr_expect_eq(model_create("resnet5", 10, 64, &model), STATUS_USAGE);
    cr_expect_not_null(strstr(status_message(), "resnet50"), "%s", status_message());
    cr_expect_eq(model_create("transformer", 10, 64, &model), STATUS_USAGE);
    char names[] = "resnet18|resnet20|resnet34|resnet50|resnet101|resnet152|vgg16|cnn|lenet";
    for (const char *name = strtok(names, "|"); name != nullptr; name = strtok(nullptr, "|"))
        cr_expect_not_null(strstr(status_message(), name), "%s", status_message());
    cr_expect_eq(model_create("resnet50", 10, 31, &model), STATUS_USAGE);
    cr_expect_not_null(strstr(status_message(), "32"), "%s", status_message());
    cr_expect_eq(model_create("cnn", 10, 7, &model), STATUS_USAGE);
    cr_expect_eq(model_create("cnn", 0, 28, &model), STATUS_USAGE);
    cr_expect_eq(model_create("cnn", 10, 1 << 20, &model), STATUS_USAGE);
    cr_expect_null(model);
    model_destroy(nullptr);
}

Test(model, vgg16_is_torchvisions_at_any_size)
{
    static const int sizes[] = {32, 64, 224};
    for (size_t k = 0; k < 3; k++) {
        struct model *model = make("vgg16", 1000, sizes[k]);
        cr_expect_eq(model->tensors, 32);
        cr_expect_str_eq(model->tensor[0].name, "features.0.weight");
        cr_expect_eq(find_tensor(model, "features.28.weight")->count, 512 * 512 * 9);
        cr_expect_eq(find_tensor(model, "features.28.bias")->count, 512);
        cr_expect_eq(find_tensor(model, "classifier.0.weight")->count, 4096 * 512 * 49);
        cr_expect_eq(find_tensor(model, "classifier.6.bias")->count, 1000);
        cr_expect_eq(model->state, 0);
        expect_output(model, "features.30", 512, sizes[k] / 32);
        expect_output(model, "avgpool", 512, 7);
        expect_output(model, "classifier.6", 1000, 1);
        model_destroy(model);
    }
}

/* ---- initial values ---- */

struct initial {
    struct model *model;
    float *parameters, *state;
};

static struct initial initialise(const char *name, uint64_t seed)
{
    struct initial made = {.model = make(name, 10, 64)};
    made.parameters = calloc(made.model->parameters, sizeof(float));
    made.state = calloc(made.model->state, sizeof(float));
    cr_assert(made.parameters && made.state);
    model_initialise(made.model, seed, made.parameters, made.state);
    return made;
}

static void release(struct initial *made)
{
    free(made->parameters);
    free(made->state);
    model_destroy(made->model);
}

static void moments(const float *values, size_t count, double *mean, double *deviation)
{
    double sum = 0, square = 0;
    for (size_t i = 0; i < count; i++) {
        sum += (double)values[i];
        square += (double)values[i] * (double)values[i];
    }
    *mean = sum / (double)count;
    *deviation = sqrt(square / (double)count - *mean * *mean);
}

Test(model, initial_values_have_the_right_spread)
{
    struct initial made = initialise("resnet18", 3);
    for (int t = 0; t < made.model->tensors; t++) {
        const struct tensor *tensor = &made.model->tensor[t];
        const struct layer *layer = &made.model->layer[tensor->layer];
        double mean, deviation, expected;
        moments(made.parameters + tensor->offset, tensor->count, &mean, &deviation);
        if (layer->kind == LAYER_CONV)
            expected = sqrt(2.0 / (layer->kernel * layer->kernel * layer->out_channels));
        else if (layer->kind == LAYER_LINEAR)
            expected = 1 / sqrt(3.0 * layer->in_channels);
        else
            continue;
        double noise = 5 / sqrt((double)tensor->count);
        cr_expect_lt(fabs(mean), noise * expected, "%s has mean %g", tensor->name, mean);
        cr_expect_lt(fabs(deviation / expected - 1), noise, "%s has deviation %g", tensor->name, deviation);
    }
    release(&made);
}

Test(model, gammas_that_end_a_block_start_at_zero_others_at_one)
{
    struct initial made = initialise("resnet50", 3);
    int zero = 0;
    for (int k = 0; k < made.model->layers; k++) {
        const struct layer *layer = &made.model->layer[k];
        if (layer->kind != LAYER_BATCH_NORM)
            continue;
        const struct tensor *gamma = &made.model->tensor[layer->first_tensor];
        cr_expect_eq(layer->zero_gamma, strstr(layer->name, "bn3") != nullptr, "%s", layer->name);
        zero += layer->zero_gamma;
        for (size_t i = 0; i < gamma->count; i++) {
            cr_expect_eq(made.parameters[gamma->offset + i], layer->zero_gamma ? 0.0F : 1.0F);
            cr_expect_eq(made.parameters[gamma[1].offset + i], 0.0F);
            cr_expect_eq(made.state[layer->state_offset + i], 0.0F);
            cr_expect_eq(made.state[layer->state_offset + gamma->count + i], 1.0F);
        }
    }
    cr_expect_eq(zero, 16);
    release(&made);
}

Test(model, gammas_may_all_start_at_one)
{
    struct initial made = initialise("resnet18", 3);
    model_without_zero_gamma(made.model);
    model_initialise(made.model, 3, made.parameters, made.state);
    for (int k = 0; k < made.model->layers; k++) {
        const struct layer *layer = &made.model->layer[k];
        if (layer->kind == LAYER_BATCH_NORM)
            cr_expect_eq(made.parameters[made.model->tensor[layer->first_tensor].offset], 1.0F, "%s", layer->name);
    }
    release(&made);
}

/* torchvision initialises VGG this way. */
Test(model, linear_weights_may_start_normal_and_biases_at_zero)
{
    enum { CHANNELS = 16, INPUTS = 49 * CHANNELS, OUTPUTS = 256 };
    struct build build;
    struct model *model = nullptr;
    double mean, deviation;
    build_begin(&build, "small", OUTPUTS, 8, 3);
    int x = build_conv_bias(&build, BUILD_IMAGES, "conv", CHANNELS, 3, 1);
    build_linear_normal(&build, build_average_pool_to(&build, x, "pool", 7), "linear", OUTPUTS, 0.01);
    OK(build_end(&build, &model));
    cr_assert_eq(model->tensors, 4);
    cr_expect_eq(find_tensor(model, "linear.weight")->count, INPUTS * OUTPUTS);
    float *parameters = calloc(model->parameters, sizeof(float));
    cr_assert_not_null(parameters);
    model_initialise(model, 3, parameters, nullptr);
    moments(parameters + find_tensor(model, "linear.weight")->offset, (size_t)INPUTS * OUTPUTS, &mean, &deviation);
    cr_expect_float_eq(mean, 0, 1e-4);
    cr_expect_float_eq(deviation, 0.01, 1e-4);
    for (int t = 1; t < model->tensors; t += 2)
        for (size_t i = 0; i < model->tensor[t].count; i++)
            cr_expect_eq(parameters[model->tensor[t].offset + i], 0.0F, "%s", model->tensor[t].name);
    free(parameters);
    model_destroy(model);
}

Test(model, initial_values_depend_on_the_seed_alone)
{
    struct initial a = initialise("cnn", 5), b = initialise("cnn", 5), c = initialise("cnn", 6);
    size_t bytes = a.model->parameters * sizeof(float);
    cr_expect_eq(memcmp(a.parameters, b.parameters, bytes), 0);
    cr_expect_neq(memcmp(a.parameters, c.parameters, bytes), 0);
    release(&a);
    release(&b);
    release(&c);
}

/* The forward pass has 4.09e9 multiplications (He et al. 2015 have 3.8e9, with the stride in the 1x1). Training needs
 * three times that, minus the gradient of the images. */
Test(model, counts_the_flop_of_resnet50_and_vgg16)
{
    struct model *model = make("resnet50", 1000, 224);
    const double stem = 49.0 * 3 * 64 * 112 * 112;
    const double expected = 2 * (3 * 4.09e9 - stem);
    cr_expect_float_eq(model_flop(model, 1), expected, 2e-3 * expected, "%.6g, not %.6g", model_flop(model, 1),
                       expected);
    cr_expect_float_eq(model_flop(model, 64), 64 * model_flop(model, 1), 1);
    model_destroy(model);
    model = make("vgg16", 1000, 224);
    cr_expect_float_eq(model_flop(model, 1), 2 * (3 * 15.47e9 - 9.0 * 3 * 64 * 224 * 224), 1e8, "%.6g",
                       model_flop(model, 1));
    model_destroy(model);
}
