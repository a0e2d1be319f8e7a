/* test_released_plugins.c - plug-in files of the first release (tests/stored/plugins) build and give right results. */

#include "algos/codec.h"
#include "algos/graph.h"
#include "algos/verify/verify.h"
#include "nn/models/build.h"
#include "tests/base/expect.h"

extern const struct algorithm algorithm_old_binary_tree, algorithm_old_swing, algorithm_old_bcube,
    algorithm_old_recursive_doubling;
extern const struct graph graph_old_one_peer_exponential;
extern const struct codec codec_old_top_k;
void resnet18_layers(struct build *build);

Test(released_plugins, algorithms_are_proved)
{
    const struct algorithm *const algorithms[] = {&algorithm_old_binary_tree, &algorithm_old_swing,
                                                  &algorithm_old_bcube, &algorithm_old_recursive_doubling};
    for (size_t a = 0; a < 4; a++)
        for (int workers = 1; workers <= 9; workers++) {
            struct layout layout;
            struct shape *shape = NULL;
            struct verify_result result;
            EXPECT_OK(layout_flat(workers, &layout));
            EXPECT_OK(shape_create(algorithms[a], &(struct shape_request){.layout = &layout}, &shape));
            EXPECT_OK(verify_shape(shape, &result));
            cr_expect(result.ok, "%s on %d workers: %s", algorithms[a]->name, workers, result.reason);
            shape_destroy(shape);
            layout_release(&layout);
        }
}

Test(released_plugins, a_graph_keeps_its_period_and_weights)
{
    const struct graph *graph = &graph_old_one_peer_exponential;
    struct graph_instance instance = {.vertices = 5, .period = 1};
    struct graph_edge edges[5];
    struct graph_row row = {.self = 1, .capacity = 5, .edge = edges};
    cr_expect_str_eq(graph->name, "old-one-peer-exponential");
    EXPECT_OK(graph->setup(NULL, &instance));
    cr_expect_eq(instance.period, 3);
    graph->row(&instance, 1, 2, &row);
    cr_expect(row.self == 0.5 && row.edges == 1 && edges[0].weight == 0.5);
    cr_expect_eq(edges[0].peer, 2, "1 - 4 modulo 5");
    region_release(&instance.memory);
}

/* The file's own encoding of these values is shorter than its bound, because only one of them is not zero. */
Test(released_plugins, a_wire_format_gets_a_fixed_length_and_error_feedback)
{
    const float values[6] = {0, 0, 0, -3, 0, 0};
    float decoded[6] = {1, 1, 1, 1, 1, 1};
    unsigned char bytes[26];
    struct wire_format format = {.codec = &codec_old_top_k};
    EXPECT_OK(option_values_init(&format.options, format.codec->options));
    EXPECT_OK(option_set(&format.options, "ratio", "0.5"));
    cr_expect_eq(wire_format_decay(&format), 1);
    cr_assert_eq(wire_format_bound(&format, 6), sizeof bytes, "a count, 3 x (index, value), and the length");
    cr_assert_eq(wire_format_encode(&format, 1, values, 6, bytes), sizeof bytes);
    EXPECT_OK(wire_format_decode(&format, bytes, sizeof bytes, decoded, 6));
    for (int i = 0; i < 6; i++)
        cr_expect_eq(decoded[i], values[i]);
    EXPECT_FAIL(STATUS_FORMAT, "wrong message length", wire_format_decode(&format, bytes, 25, decoded, 6));
    wire_format_release(&format);
}

Test(released_plugins, a_model_has_the_parameters_of_torchvision)
{
    struct build build;
    struct model *model = NULL;
    build_begin(&build, "old-resnet18", 1000, 224, 3);
    resnet18_layers(&build);
    EXPECT_OK(build_end(&build, &model));
    cr_expect_eq(model->parameters, 11689512);
    model_destroy(model);
}

_Static_assert(sizeof(MODEL_NAMES "|mine") > sizeof MODEL_NAMES, "plug-ins may extend this string literal");
