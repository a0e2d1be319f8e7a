/* onednn_api.h - the calls that differ between oneDNN 2 and 3. Only onednn.c uses them.
 *
 * Version 2 keeps memory descriptors in plain structs, and creates a primitive descriptor in two steps. Version 3 has
 * opaque handles and one step. */
#ifndef CHORALE_NN_CPU_ONEDNN_API_H
#define CHORALE_NN_CPU_ONEDNN_API_H

#include <oneapi/dnnl/dnnl.h>

/* A borrowed memory descriptor. It lives as long as the owner or primitive descriptor that returned it. */
#if DNNL_VERSION_MAJOR < 3
typedef const dnnl_memory_desc_t *onednn_layout;
#else
typedef const_dnnl_memory_desc_t onednn_layout;
#endif

constexpr int MOST_LAYOUTS = 6;

/* Owns memory descriptors. It starts zeroed and must not move. */
struct onednn_layouts {
    dnnl_memory_desc_t owned[MOST_LAYOUTS];
    int count;
};

/* Describe four dimensions of f32. */
dnnl_status_t onednn_layout_add(struct onednn_layouts *layouts, const dnnl_dim_t *dims, dnnl_format_tag_t tag,
                                onednn_layout *layout);
void onednn_layouts_release(struct onednn_layouts *layouts);

/* The arrays belong to the layout. */
struct onednn_blocking {
    const dnnl_dim_t *dims, *strides; /* per dimension; the strides count floats between blocks */
    int levels;                       /* of inner blocks, outermost first */
    const dnnl_dim_t *size, *of;      /* per level: the size of the block, and its dimension */
};

/* Returns false if the layout is opaque. */
bool onednn_blocking_of(onednn_layout layout, struct onednn_blocking *blocking);

enum onednn_pass { ONEDNN_FORWARD, ONEDNN_BACKWARD_WEIGHTS, ONEDNN_BACKWARD_DATA };

/* A direct convolution without bias. A backward pass reads or writes the gradients of these tensors. */
struct onednn_operands {
    onednn_layout source, weights, result;
    dnnl_dims_t strides, before, after; /* `before` and `after` are the padding */
};

/* `forward` is the descriptor of the forward pass, or NULL for that pass itself. The caller destroys *description. */
dnnl_status_t onednn_pass_create(dnnl_primitive_desc_t *description, enum onednn_pass pass,
                                 const struct onednn_operands *of, dnnl_engine_t engine,
                                 const_dnnl_primitive_attr_t attributes, const_dnnl_primitive_desc_t forward);

#endif
