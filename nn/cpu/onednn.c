/* onednn.c - every call of oneDNN is in this file or in onednn_api.c. */
#include "nn/cpu/onednn.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "nn/cpu/kernels.h"
#include "nn/cpu/onednn_api.h"

struct onednn {
    dnnl_engine_t engine;
    dnnl_stream_t stream;
    dnnl_primitive_attr_t attributes; /* selects a caller-owned scratchpad, so that a step allocates nothing */
    char slow[128];                   /* the first layer that got a reference kernel, or "" */
};

constexpr int MOST_ARGUMENTS = 4;

/* A oneDNN primitive and its arguments. action_run() binds the arguments to buffers. */
struct action {
    dnnl_primitive_desc_t description;
    dnnl_primitive_t primitive;
    dnnl_exec_arg_t argument[MOST_ARGUMENTS];
    int arguments;
};

/* Strides of the 8x8 weight blocks, in floats: `out` and `in` for the channels, `tap` for the filter position. */
struct block_order {
    size_t out, in, tap;
};

/* Describes how to swap input and output channels within each 8x8 block of weights. Unused if `out` is 0. */
struct transposition {
    size_t out, in, taps; /* number of blocks along each dimension */
    struct block_order from, to;
};

struct conv {
    struct onednn *library;
    struct action forward, backward_weights, backward_data;
    struct action rearrange;            /* reorders the weights if backward_data needs a different layout */
    struct transposition transposition; /* our own kernel, used instead of `rearrange` for 8x8 weight blocks */
    struct onednn_layouts layouts;
    onednn_layout weights;           /* the weight layout that the primitives use */
    onednn_layout native, canonical; /* layouts of the k x k filter: oneDNN's, and PyTorch's (O, I, kh, kw) */
    size_t scratch_bytes, rearranged_bytes;
};

static enum status check(dnnl_status_t result, const char *what)
{
    if (result == dnnl_success)
        return STATUS_OK;
    if (result == dnnl_out_of_memory)
        return fail(STATUS_NO_MEMORY, "oneDNN: %s: out of memory", what);
    return fail(STATUS_INTERNAL, "oneDNN: %s: status %d", what, (int)result);
}

/* ---- library ---- */

enum status onednn_create(struct onednn **library)
{
    *library = nullptr;
    struct onednn *made = nullptr;
    TRY(NEW(made, 1));
    enum status status;
    TRY_TO(failed, check(dnnl_engine_create(&made->engine, dnnl_cpu, 0), "engine"));
    TRY_TO(failed, check(dnnl_stream_create(&made->stream, made->engine, dnnl_stream_default_flags), "stream"));
    TRY_TO(failed, check(dnnl_primitive_attr_create(&made->attributes), "attributes"));
    TRY_TO(failed, check(dnnl_primitive_attr_set_scratchpad_mode(made->attributes, dnnl_scratchpad_mode_user),
                         "scratchpad mode"));
    *library = made;
    return STATUS_OK;
failed:
    onednn_destroy(made);
    return status;
}

void onednn_destroy(struct onednn *library)
{
    if (!library)
        return;
    if (library->attributes)
        dnnl_primitive_attr_destroy(library->attributes);
    if (library->stream)
        dnnl_stream_destroy(library->stream);
    if (library->engine)
        dnnl_engine_destroy(library->engine);
    free(library);
}

static bool has_isa(dnnl_cpu_isa_t isa)
{
    return ((unsigned)dnnl_get_effective_cpu_isa() & (unsigned)isa) == (unsigned)isa;
}

int onednn_block(void)
{
    return has_isa(dnnl_cpu_isa_avx512_core) ? 16 : 8;
}

void onednn_describe(struct text *text)
{
    const dnnl_version_t *version = dnnl_version();
    const char *isa = "no vector extension known";
    if (has_isa(dnnl_cpu_isa_avx512_core))
        isa = "AVX-512";
    else if (has_isa(dnnl_cpu_isa_avx2))
        isa = "AVX2";
    else if (has_isa(dnnl_cpu_isa_avx))
        isa = "AVX";
    else if (has_isa(dnnl_cpu_isa_sse41))
        isa = "SSE4.1";
    text_addf(text, "oneDNN %d.%d.%d, %s", version->major, version->minor, version->patch, isa);
}

const char *onednn_slow_layer(const struct onednn *library)
{
    return library->slow[0] != '\0' ? library->slow : nullptr;
}

/* ---- actions ---- */

static void action_release(struct action *action)
{
    for (int k = 0; k < action->arguments; k++)
        dnnl_memory_destroy(action->argument[k].memory);
    if (action->primitive)
        dnnl_primitive_destroy(action->primitive);
    if (action->description)
        dnnl_primitive_desc_destroy(action->description);
}

static enum status action_begin(struct action *action, struct conv *conv, enum onednn_pass pass,
                                const struct onednn_operands *operands, const char *name)
{
    const struct onednn *library = conv->library;
    const_dnnl_primitive_desc_t hint = conv->forward.description; /* NULL while creating the forward primitive */
    return check(onednn_pass_create(&action->description, pass, operands, library->engine, library->attributes, hint),
                 name);
}

static enum status action_add(struct action *action, struct conv *conv, int role, onednn_layout layout)
{
    dnnl_exec_arg_t *argument = &action->argument[action->arguments];
    argument->arg = role;
    TRY(check(dnnl_memory_create(&argument->memory, layout, conv->library->engine, DNNL_MEMORY_NONE), "memory object"));
    action->arguments++;
    return STATUS_OK;
}

/* Makes the primitive; its scratchpad, if it has one, becomes the last argument. */
static enum status action_finish(struct action *action, struct conv *conv, const char *name)
{
    const_dnnl_primitive_desc_t description = action->description;
    const char *implementation = "";
    TRY(check(dnnl_primitive_desc_query(description, dnnl_query_impl_info_str, 0, &implementation), name));
    if (strncmp(implementation, "ref", 3) == 0 && conv->library->slow[0] == '\0')
        (void)snprintf(conv->library->slow, sizeof conv->library->slow, "%s", name);
    onednn_layout scratch = dnnl_primitive_desc_query_md(description, dnnl_query_scratchpad_md, 0);
    const size_t bytes = scratch ? dnnl_memory_desc_get_size(scratch) : 0;
    conv->scratch_bytes = bytes > conv->scratch_bytes ? bytes : conv->scratch_bytes;
    if (bytes > 0)
        TRY(action_add(action, conv, DNNL_ARG_SCRATCHPAD, scratch));
    return check(dnnl_primitive_create(&action->primitive, description), name);
}

/* Run the primitive. `pointer` must list the buffers in the order in which action_add() added the arguments. */
static enum status action_run(struct action *action, struct conv *conv, const void *const *pointer, int pointers,
                              void *scratch)
{
    for (int k = 0; k < action->arguments; k++) {
        const void *data = k < pointers ? pointer[k] : scratch;
        TRY(check(dnnl_memory_set_data_handle(action->argument[k].memory, (void *)(size_t)data), "pointer"));
    }
    TRY(check(dnnl_primitive_execute(action->primitive, conv->library->stream, action->arguments, action->argument),
              "run"));
    return check(dnnl_stream_wait(conv->library->stream), "wait");
}

/* ---- convolutions ---- */

static dnnl_format_tag_t blocked_data(void)
{
    return onednn_block() == 16 ? dnnl_nChw16c : dnnl_nChw8c;
}

/* Return a weight layout that direct and im2col convolutions can share without reordering the weights. */
static dnnl_format_tag_t blocked_weights(void)
{
    return onednn_block() == 16 ? dnnl_OIhw16i16o : dnnl_OIhw8i8o;
}

static enum status make_layout(struct conv *conv, onednn_layout *layout, const char *name, dnnl_format_tag_t tag, int a,
                               int b, int c, int d)
{
    return check(onednn_layout_add(&conv->layouts, (dnnl_dims_t){a, b, c, d}, tag, layout), name);
}

/* Return the right or bottom padding. With a stride above 1, it can be smaller than the left or top padding. */
static int padding_after(const struct conv_shape *shape, int in, int out)
{
    int after = (out - 1) * shape->stride + shape->kernel - in - shape->padding;
    return after > 0 ? after : 0;
}

static enum status make_direct_layouts(struct conv *conv, const struct conv_shape *shape,
                                       struct onednn_operands *layouts)
{
    TRY(make_layout(conv, &layouts->source, shape->name, shape->plain_source ? dnnl_nchw : blocked_data(), shape->batch,
                    shape->in_channels, shape->in_height, shape->in_width));
    TRY(make_layout(conv, &layouts->weights, shape->name, dnnl_format_tag_any, shape->out_channels, shape->in_channels,
                    shape->kernel, shape->kernel));
    layouts->after[0] = padding_after(shape, shape->in_height, shape->out_height);
    layouts->after[1] = padding_after(shape, shape->in_width, shape->out_width);
    for (int k = 0; k < 2; k++) {
        layouts->strides[k] = shape->stride;
        layouts->before[k] = shape->padding;
    }
    return STATUS_OK;
}

static enum status make_column_layouts(struct conv *conv, const struct conv_shape *shape,
                                       struct onednn_operands *layouts)
{
    int channels = shape->in_channels * shape->kernel * shape->kernel;
    TRY(make_layout(conv, &layouts->source, shape->name, blocked_data(), shape->batch, channels, shape->out_height,
                    shape->out_width));
    TRY(make_layout(conv, &layouts->weights, shape->name, blocked_weights(), shape->out_channels, channels, 1, 1));
    layouts->strides[0] = layouts->strides[1] = 1;
    return STATUS_OK;
}

static enum status make_layouts(struct conv *conv, const struct conv_shape *shape, struct onednn_operands *layouts)
{
    *layouts = (struct onednn_operands){};
    TRY(shape->columns ? make_column_layouts(conv, shape, layouts) : make_direct_layouts(conv, shape, layouts));
    return make_layout(conv, &layouts->result, shape->name, blocked_data(), shape->batch, shape->out_channels,
                       shape->out_height, shape->out_width);
}

/* Create the forward descriptor, even if the forward pass never runs. The weight layout and the backward primitives are
 * derived from this descriptor. */
static enum status make_forward(struct conv *conv, const struct conv_shape *shape, struct onednn_operands *layouts)
{
    TRY(action_begin(&conv->forward, conv, ONEDNN_FORWARD, layouts, shape->name));
    conv->weights = dnnl_primitive_desc_query_md(conv->forward.description, dnnl_query_weights_md, 0);
    if (!shape->forward)
        return STATUS_OK;
    TRY(action_add(&conv->forward, conv, DNNL_ARG_SRC, layouts->source));
    TRY(action_add(&conv->forward, conv, DNNL_ARG_WEIGHTS, conv->weights));
    TRY(action_add(&conv->forward, conv, DNNL_ARG_DST, layouts->result));
    return action_finish(&conv->forward, conv, shape->name);
}

static enum status make_backward_weights(struct conv *conv, const struct conv_shape *shape,
                                         struct onednn_operands *layouts)
{
    struct onednn_operands operands = *layouts;
    operands.weights = conv->weights;
    TRY(action_begin(&conv->backward_weights, conv, ONEDNN_BACKWARD_WEIGHTS, &operands, shape->name));
    TRY(action_add(&conv->backward_weights, conv, DNNL_ARG_SRC, layouts->source));
    TRY(action_add(&conv->backward_weights, conv, DNNL_ARG_DIFF_DST, layouts->result));
    TRY(action_add(&conv->backward_weights, conv, DNNL_ARG_DIFF_WEIGHTS, conv->weights));
    return action_finish(&conv->backward_weights, conv, shape->name);
}

/* Return true if the layout consists of 8x8 blocks, and store their strides in *order. Within a block, dimension `outer`
 * must select the row and dimension `inner` the column. */
static bool block_order_of(const struct onednn_blocking *blocks, int outer, int inner, struct block_order *order)
{
    if (blocks->levels != 2 || blocks->size[0] != TRANSPOSED || blocks->size[1] != TRANSPOSED ||
        blocks->of[0] != outer || blocks->of[1] != inner || blocks->dims[0] % TRANSPOSED != 0 ||
        blocks->dims[1] % TRANSPOSED != 0 || blocks->strides[2] != blocks->dims[3] * blocks->strides[3])
        return false;
    *order = (struct block_order){
        .out = (size_t)blocks->strides[0], .in = (size_t)blocks->strides[1], .tap = (size_t)blocks->strides[3]};
    return true;
}

static bool make_transposition(struct conv *conv, onednn_layout wanted)
{
    struct onednn_blocking from, to;
    if (!onednn_blocking_of(conv->weights, &from) || !onednn_blocking_of(wanted, &to))
        return false;
    struct transposition made = {.out = (size_t)from.dims[0] / TRANSPOSED,
                                 .in = (size_t)from.dims[1] / TRANSPOSED,
                                 .taps = (size_t)(from.dims[2] * from.dims[3])};
    if (!block_order_of(&from, 1, 0, &made.from) || !block_order_of(&to, 0, 1, &made.to))
        return false;
    conv->transposition = made;
    conv->rearranged_bytes = dnnl_memory_desc_get_size(wanted);
    return true;
}

static void transpose(const struct transposition *of, const float *from, float *to)
{
    const struct kernels *kernels = kernels_select();
#pragma omp parallel for schedule(static)
    for (int o = 0; o < (int)of->out; o++) {
        for (size_t i = 0; i < of->in; i++) {
            for (size_t tap = 0; tap < of->taps; tap++)
                kernels->transpose(from + (size_t)o * of->from.out + i * of->from.in + tap * of->from.tap,
                                   to + (size_t)o * of->to.out + i * of->to.in + tap * of->to.tap);
        }
    }
}

static enum status begin_reorder(struct action *action, struct conv *conv, onednn_layout from, onednn_layout to,
                                 const_dnnl_primitive_attr_t attributes)
{
    dnnl_engine_t engine = conv->library->engine;
    TRY(check(dnnl_reorder_primitive_desc_create(&action->description, from, engine, to, engine, attributes),
              "weights reorder"));
    TRY(action_add(action, conv, DNNL_ARG_FROM, from));
    return action_add(action, conv, DNNL_ARG_TO, to);
}

/* Prepare the conversion of the weights to the layout `wanted`, which the backward-data pass needs. */
static enum status make_rearrange(struct conv *conv, onednn_layout wanted, const char *name)
{
    if (dnnl_memory_desc_equal(conv->weights, wanted) || make_transposition(conv, wanted))
        return STATUS_OK;
    conv->rearranged_bytes = dnnl_memory_desc_get_size(wanted);
    TRY(begin_reorder(&conv->rearrange, conv, conv->weights, wanted, conv->library->attributes));
    return action_finish(&conv->rearrange, conv, name);
}

static enum status make_backward_data(struct conv *conv, const struct conv_shape *shape,
                                      struct onednn_operands *layouts)
{
    struct onednn_operands operands = *layouts;
    const int side = shape->columns ? 1 : shape->kernel, taps = shape->columns ? shape->kernel * shape->kernel : 1;
    TRY(make_layout(conv, &operands.weights, shape->name, dnnl_format_tag_any, shape->out_channels,
                    shape->in_channels * taps, side, side));
    struct action *action = &conv->backward_data;
    TRY(action_begin(action, conv, ONEDNN_BACKWARD_DATA, &operands, shape->name));
    onednn_layout weights = dnnl_primitive_desc_query_md(action->description, dnnl_query_weights_md, 0);
    TRY(action_add(action, conv, DNNL_ARG_DIFF_DST, layouts->result));
    TRY(action_add(action, conv, DNNL_ARG_WEIGHTS, weights));
    TRY(action_add(action, conv, DNNL_ARG_DIFF_SRC, layouts->source));
    TRY(action_finish(action, conv, shape->name));
    return make_rearrange(conv, weights, shape->name);
}

/* Set conv->canonical and conv->native. Fail if oneDNN pads the weights, because they would not fit their array. */
static enum status describe_weights(struct conv *conv, const struct conv_shape *shape)
{
    TRY(make_layout(conv, &conv->canonical, shape->name, dnnl_oihw, shape->out_channels, shape->in_channels,
                    shape->kernel, shape->kernel));
    conv->native = conv->weights;
    if (shape->columns)
        TRY(make_layout(conv, &conv->native, shape->name, blocked_weights(), shape->out_channels, shape->in_channels,
                        shape->kernel, shape->kernel));
    if (dnnl_memory_desc_get_size(conv->native) != dnnl_memory_desc_get_size(conv->canonical))
        return fail(STATUS_INTERNAL, "layer %s: oneDNN would pad the weights: channel counts must be multiples of %d",
                    shape->name, onednn_block());
    return STATUS_OK;
}

bool conv_same_order(const struct conv *a, const struct conv *b)
{
    return dnnl_memory_desc_equal(a->native, b->native) != 0;
}

enum status conv_create(struct onednn *library, const struct conv_shape *shape, struct conv **conv)
{
    *conv = nullptr;
    struct conv *made = nullptr;
    TRY(NEW(made, 1));
    made->library = library;
    struct onednn_operands layouts;
    enum status status;
    TRY_TO(done, make_layouts(made, shape, &layouts));
    TRY_TO(done, make_forward(made, shape, &layouts));
    TRY_TO(done, describe_weights(made, shape));
    if (shape->weights_gradient)
        TRY_TO(done, make_backward_weights(made, shape, &layouts));
    if (shape->data_gradient)
        TRY_TO(done, make_backward_data(made, shape, &layouts));
    *conv = made;
    made = nullptr;
done:
    conv_destroy(made);
    return status;
}

void conv_destroy(struct conv *conv)
{
    if (!conv)
        return;
    action_release(&conv->forward);
    action_release(&conv->backward_weights);
    action_release(&conv->backward_data);
    action_release(&conv->rearrange);
    onednn_layouts_release(&conv->layouts);
    free(conv);
}

size_t conv_scratch_bytes(const struct conv *conv)
{
    return conv->scratch_bytes;
}

size_t conv_rearranged_bytes(const struct conv *conv)
{
    return conv->rearranged_bytes;
}

enum status conv_forward(struct conv *conv, const float *source, const float *weights, float *result, void *scratch)
{
    return action_run(&conv->forward, conv, (const void *[]){source, weights, result}, 3, scratch);
}

enum status conv_backward_weights(struct conv *conv, const float *source, const float *result_gradient,
                                  float *weights_gradient, void *scratch)
{
    return action_run(&conv->backward_weights, conv, (const void *[]){source, result_gradient, weights_gradient}, 3,
                      scratch);
}

enum status conv_backward_data(struct conv *conv, const float *result_gradient, const float *weights,
                               float *source_gradient, void *scratch, float *rearranged)
{
    const float *used = conv->rearranged_bytes > 0 ? rearranged : weights;
    if (conv->transposition.out > 0)
        transpose(&conv->transposition, weights, rearranged);
    else if (conv->rearrange.primitive)
        TRY(action_run(&conv->rearrange, conv, (const void *[]){weights, rearranged}, 2, scratch));
    return action_run(&conv->backward_data, conv, (const void *[]){result_gradient, used, source_gradient}, 3, scratch);
}

/* Weights are rarely reordered, so each call creates a temporary primitive. */
enum status conv_reorder_weights(struct conv *conv, bool to_native, const float *from, float *to)
{
    onednn_layout from_layout = to_native ? conv->canonical : conv->native;
    onednn_layout to_layout = to_native ? conv->native : conv->canonical;
    struct action action = {};
    enum status status;
    TRY_TO(done, begin_reorder(&action, conv, from_layout, to_layout, nullptr));
    TRY_TO(done, check(dnnl_primitive_create(&action.primitive, action.description), "weights reorder"));
    TRY_TO(done, action_run(&action, conv, (const void *[]){from, to}, 2, nullptr));
done:
    action_release(&action);
    return status;
}

enum status onednn_product(const struct product *product, const float *a, const float *b, float *c)
{
    size_t row_a = product->a_transposed ? product->m : product->k;
    size_t row_b = product->b_transposed ? product->k : product->n;
    return check(dnnl_sgemm(product->a_transposed ? 'T' : 'N', product->b_transposed ? 'T' : 'N',
                            (dnnl_dim_t)product->m, (dnnl_dim_t)product->n, (dnnl_dim_t)product->k, 1.0F, a,
                            (dnnl_dim_t)row_a, b, (dnnl_dim_t)row_b, product->beta, c, (dnnl_dim_t)product->n),
                 "matrix product");
}
