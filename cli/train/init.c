/* init.c - see init.h. */
#include "cli/train/init.h"

#include <stdio.h>

#include "comm/machine/host.h"

const struct option init_options[] = {
    {.key = "init", .type = OPTION_STRING, .help = "safetensors file, checkpoint, or the folder of a run"},
    {.key = "ema", .type = OPTION_FLAG, .help = "use the checkpoint's moving average of the model"},
    {.key = nullptr},
};

enum status init_read(struct option_values *options, bool ema, struct weights *weights)
{
    const char *model = option_given(options, "model") ? option_text(options, "model") : nullptr;
    char size[16];
    const enum status status = weights_read(option_text(options, "init"), model, ema, weights);
    if (status < 0)
        return fail_context(status, "--init");
    (void)snprintf(size, sizeof size, "%d", weights->model->image_size);
    if (!option_given(options, "image-size"))
        TRY(option_set(options, "image-size", size));
    return option_set(options, "model", weights->model->name);
}

enum status init_join(struct train_settings *settings, const struct worker *worker)
{
    settings->layout = &worker->layout;
    settings->inject = worker->inject;
    settings->threads = worker->placement.threads;
    if (worker->device == nullptr)
        return STATUS_OK;
    if (!option_given(settings->options, "loaders"))
        settings->loaders =
            settings_loaders(worker->placement.cpus, job_layout(worker->job), job_rank(worker->job), host_cpu_quota());
    return settings_use_device(settings, worker->device);
}

void init_print(const struct weights *weights)
{
    const float *mean = weights->normalisation.mean, *deviation = weights->normalisation.deviation;
    printf("%s from %s", weights->model->name, text_string(&weights->path));
    if (weights->has_normalisation)
        printf("; images are normalised with mean %g %g %g and std %g %g %g", (double)mean[0], (double)mean[1],
               (double)mean[2], (double)deviation[0], (double)deviation[1], (double)deviation[2]);
    printf("\n");
}
