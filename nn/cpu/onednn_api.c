/* onednn_api.c - one implementation for oneDNN 2, and one for oneDNN 3. */
#include "nn/cpu/onednn_api.h"

#include <stddef.h>

#if DNNL_VERSION_MAJOR < 3

dnnl_status_t onednn_layout_add(struct onednn_layouts *layouts, const dnnl_dim_t *dims, dnnl_format_tag_t tag,
                                onednn_layout *layout)
{
    if (layouts->count == MOST_LAYOUTS)
        return dnnl_invalid_arguments;
    dnnl_memory_desc_t *made = &layouts->owned[layouts->count++];
    *layout = made;
    return dnnl_memory_desc_init_by_tag(made, 4, dims, dnnl_f32, tag);
}

void onednn_layouts_release(struct onednn_layouts *layouts)
{
    layouts->count = 0;
}

bool onednn_blocking_of(onednn_layout layout, struct onednn_blocking *blocking)
{
    const dnnl_blocking_desc_t *blocks = &layout->format_desc.blocking;
    *blocking = (struct onednn_blocking){.dims = layout->dims,
                                         .strides = blocks->strides,
                                         .levels = blocks->inner_nblks,
                                         .size = blocks->inner_blks,
                                         .of = blocks->inner_idxs};
    return layout->format_kind == dnnl_blocked;
}

dnnl_status_t onednn_pass_create(dnnl_primitive_desc_t *description, enum onednn_pass pass,
                                 const struct onednn_operands *of, dnnl_engine_t engine,
                                 const_dnnl_primitive_attr_t attributes, const_dnnl_primitive_desc_t forward)
{
    dnnl_convolution_desc_t operation;
    dnnl_status_t status;
    if (pass == ONEDNN_FORWARD)
        status =
            dnnl_convolution_forward_desc_init(&operation, dnnl_forward_training, dnnl_convolution_direct, of->source,
                                               of->weights, nullptr, of->result, of->strides, of->before, of->after);
    else if (pass == ONEDNN_BACKWARD_WEIGHTS)
        status =
            dnnl_convolution_backward_weights_desc_init(&operation, dnnl_convolution_direct, of->source, of->weights,
                                                        nullptr, of->result, of->strides, of->before, of->after);
    else
        status = dnnl_convolution_backward_data_desc_init(&operation, dnnl_convolution_direct, of->source, of->weights,
                                                          of->result, of->strides, of->before, of->after);
    return status != dnnl_success ? status
                                  : dnnl_primitive_desc_create(description, &operation, attributes, engine, forward);
}

#else

dnnl_status_t onednn_layout_add(struct onednn_layouts *layouts, const dnnl_dim_t *dims, dnnl_format_tag_t tag,
                                onednn_layout *layout)
{
    if (layouts->count == MOST_LAYOUTS)
        return dnnl_invalid_arguments;
    const dnnl_status_t status =
        dnnl_memory_desc_create_with_tag(&layouts->owned[layouts->count], 4, dims, dnnl_f32, tag);
    if (status == dnnl_success)
        *layout = layouts->owned[layouts->count++];
    return status;
}

void onednn_layouts_release(struct onednn_layouts *layouts)
{
    while (layouts->count > 0)
        dnnl_memory_desc_destroy(layouts->owned[--layouts->count]);
}

static bool query(onednn_layout layout, dnnl_query_t what, void *result)
{
    return dnnl_memory_desc_query(layout, what, result) == dnnl_success;
}

/* oneDNN refuses the queries about blocks for an opaque layout. */
bool onednn_blocking_of(onednn_layout layout, struct onednn_blocking *blocking)
{
    return query(layout, dnnl_query_dims, &blocking->dims) && query(layout, dnnl_query_strides, &blocking->strides) &&
           query(layout, dnnl_query_inner_nblks_s32, &blocking->levels) &&
           query(layout, dnnl_query_inner_blks, &blocking->size) && query(layout, dnnl_query_inner_idxs, &blocking->of);
}

dnnl_status_t onednn_pass_create(dnnl_primitive_desc_t *description, enum onednn_pass pass,
                                 const struct onednn_operands *of, dnnl_engine_t engine,
                                 const_dnnl_primitive_attr_t attributes, const_dnnl_primitive_desc_t forward)
{
    if (pass == ONEDNN_FORWARD)
        return dnnl_convolution_forward_primitive_desc_create(
            description, engine, dnnl_forward_training, dnnl_convolution_direct, of->source, of->weights, nullptr,
            of->result, of->strides, nullptr, of->before, of->after, attributes);
    if (pass == ONEDNN_BACKWARD_WEIGHTS)
        return dnnl_convolution_backward_weights_primitive_desc_create(
            description, engine, dnnl_convolution_direct, of->source, of->weights, nullptr, of->result, of->strides,
            nullptr, of->before, of->after, forward, attributes);
    return dnnl_convolution_backward_data_primitive_desc_create(description, engine, dnnl_convolution_direct,
                                                                of->source, of->weights, of->result, of->strides,
                                                                nullptr, of->before, of->after, forward, attributes);
}

#endif
