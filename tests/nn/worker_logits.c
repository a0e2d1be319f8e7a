/* worker_logits.c - worker_logits WEIGHTS BATCH: reads normalised images as raw floats, and writes the logits likewise. */
#include <stdio.h>
#include <stdlib.h>

#include "base/memory.h"
#include "nn/cpu/net.h"
#include "nn/train/weights/weights.h"

void omp_set_num_threads(int threads);

static enum status run(const struct weights *weights, int batch, struct region *memory, struct net **net)
{
    const struct model *model = weights->model;
    const size_t inputs = (size_t)batch * 3 * (size_t)model->image_size * (size_t)model->image_size;
    const size_t outputs = (size_t)batch * (size_t)model->classes;
    float *native, *images;
    TRY(NEW_IN(memory, native, model->parameters));
    TRY(NEW_IN(memory, images, inputs));
    if (fread(images, sizeof(float), inputs, stdin) != inputs)
        return fail(STATUS_IO, "expected %zu floats", inputs);
    TRY(net_create(&(struct net_request){.model = model, .batch = batch, .threads = 1}, net));
    TRY(net_to_native(*net, weights->values, native));
    TRY(net_evaluate(*net, native, weights->values + model->parameters, images));
    return fwrite(net_last_output(*net), sizeof(float), outputs, stdout) == outputs ? STATUS_OK
                                                                                    : fail(STATUS_IO, "write failed");
}

int main(int argc, char **argv)
{
    struct weights weights;
    struct region memory = {};
    struct net *net = nullptr;
    if (argc != 3)
        return 2;
    omp_set_num_threads(1);
    enum status status = weights_read(argv[1], nullptr, false, &weights);
    if (status >= 0)
        status = run(&weights, (int)strtol(argv[2], nullptr, 10), &memory, &net);
    if (status < 0)
        fprintf(stderr, "%s\n", status_message());
    net_destroy(net);
    region_release(&memory);
    weights_release(&weights);
    return status < 0;
}
