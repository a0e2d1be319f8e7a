/* layer_work.c - see layer_work.h. */
#include "nn/layer_work.h"

#include "nn/layer_times.h"

void layer_work_lines(const struct model *model, struct text *text)
{
    for (const struct layer *layer = model->layer; layer < model->layer + model->layers; layer++) {
        const size_t parameters = layer_parameters(model, layer);
        const double flop = model_backward_flop(layer);
        if (parameters > 0 || flop > 0)
            text_addf(text, "layer %s parameters=%zu work=%.0f\n", layer->name, parameters, flop);
    }
}
