/* cmd_eval.c - chorale eval: tests stored weights. It shares its options and its code with chorale train. */
#include <stdio.h>
#include <string.h>

#include "cli/common/implied.h"
#include "cli/common/program.h"
#include "cli/train/init.h"
#include "cli/worker/signal_thread.h"
#include "cli/worker/worker.h"
#include "nn/train/train.h"

static const char head[] = "usage: chorale eval --init=FILE --data=DIR [-n N] [options]\n"
                           "Prints the test accuracy and loss of stored weights, and writes no file.\n"
                           "--model and --image-size default to those of the weights.\n";

#define SHARED "model|data|batch|json|image-size|holdout|check-data|eval-images|loaders|device|threads|precision"
constexpr int SHARED_MOST = 16;

static const struct option *shared_options(void)
{
    static struct option table[SHARED_MOST];
    size_t count = 0;
    for (const struct option *option = settings_options(); option->key != nullptr; option++) {
        if (choice_index(SHARED, option->key) < 0)
            continue;
        table[count] = *option;
        if (choice_index("model|image-size", option->key) >= 0)
            table[count].default_text = nullptr;
        if (strcmp(option->key, "model") == 0)
            table[count].help = "model that the weights belong to";
        if (strcmp(option->key, "image-size") == 0)
            table[count].help = "resize images to this width and height in pixels";
        count++;
    }
    return table;
}

struct plan {
    struct option_values options; /* those of a training run */
    struct train_settings settings;
    struct accelerator accelerator;
    struct weights weights;
};

static enum status read_plan(const struct option_values *given, struct plan *plan)
{
    struct train_settings *settings = &plan->settings;
    TRY(option_values_join(&plan->options, OPTION_TABLES(worker_count_option, settings_options(), worker_options)));
    TRY(program_check_needs(given));
    for (const struct option *option = given->table; option->key != nullptr; option++)
        if (option_given(given, option->key) && strcmp(option->key, "ema") != 0)
            TRY(option_set(&plan->options, option->key, option_text(given, option->key)));
    TRY(implied_workers(&plan->options));
    TRY(accelerator_parse(option_text(given, "device"), DEVICE_TRAINS, &plan->accelerator));
    settings->backend = plan->accelerator.backend;
    settings->on_device = plan->accelerator.module != nullptr;
    if (settings->backend == nullptr || settings->backend->evaluate == nullptr || plan->accelerator.profile != nullptr)
        return fail(STATUS_REFUSED, "--device=%s cannot evaluate: use cpu or cuda", option_text(given, "device"));
    TRY(init_read(&plan->options, option_flag(given, "ema"), &plan->weights));
    settings->weights = &plan->weights;
    TRY(program_spec(option_text(&plan->options, "allreduce"), &settings->spec));
    return settings_parse(&plan->options, settings);
}

static enum status print_result(const struct plan *plan, const struct train_test *test)
{
    const struct accuracy *accuracy = &test->accuracy;
    weights_warn(&plan->weights, program_note, nullptr);
    if (plan->settings.json)
        return program_print_json(weights_add_normalisation(
            JSON_EXTEND(
                json_object(), {"top1", json_number(accuracy->top1)}, {"top5", json_number(accuracy->top5)},
                {"test_loss", json_number(accuracy->loss)}, {"images", json_count(test->images)},
                {"skipped_images", json_count(test->skipped)}, {"init", json_name(text_string(&plan->weights.path))},
                {"model", json_string(plan->settings.model)}, {"image_size", json_integer(plan->settings.image_size)},
                {"precision", json_string(precision_name(plan->settings.precision))},
                {"unknown_class_images", json_count(test->unknown)}),
            &test->normalisation));
    init_print(&plan->weights);
    printf("%zu image%s of %d x %d pixels: top-1 %.4f, top-5 %.4f, test loss %.4f\n", test->images,
           plural(test->images), plan->settings.image_size, plan->settings.image_size, accuracy->top1, accuracy->top5,
           accuracy->loss);
    if (test->unknown > 0)
        printf("the weights lack the class of %zu image%s: counted as wrong, and left out of the loss\n", test->unknown,
               plural(test->unknown));
    if (test->skipped > 0)
        printf("skipped %zu image%s that could not be decoded; chorale data inspect lists the files\n", test->skipped,
               plural(test->skipped));
    return program_flush();
}

static enum status evaluate(struct plan *plan, const struct worker *worker)
{
    const struct train_request request = {.settings = &plan->settings,
                                          .job = worker->job,
                                          .comm = worker->comm,
                                          .device = worker->device,
                                          .note = program_note};
    struct train_test test;
    TRY(init_join(&plan->settings, worker));
    TRY(train_test(&request, &test));
    return job_rank(worker->job) == 0 ? print_result(plan, &test) : STATUS_OK;
}

static int run(struct plan *plan, int argc, char **argv)
{
    const int workers = worker_count(&plan->options);
    struct worker worker;
    if (workers > 1 && !job_is_worker()) {
        weights_release(&plan->weights); /* each worker reads them itself */
        return worker_launch(&plan->options, workers, argc, argv);
    }
    enum status status = signal_thread_start();
    if (status < 0)
        return program_error(status);
    status = worker_open(&plan->options, workers, WORKER_COMPUTES, &plan->accelerator, &worker);
    return worker_close(&worker, status == STATUS_OK ? evaluate(plan, &worker) : status);
}

static const struct need needs[] = {
    {.key = "init", .message = "--init is missing: pass --init=FILE, with a safetensors file or a checkpoint"},
    {.key = nullptr},
};

int cmd_eval(int argc, char **argv)
{
    program_set_needs(needs);
    struct option_values given;
    struct plan plan = {};
    int exit_code = 0;
    if (!program_options(head, OPTION_TABLES(init_options, worker_count_option, shared_options(), worker_options), argc,
                         argv, &given, nullptr, &exit_code))
        return exit_code;
    placement_unset_invalid_threads();
    const enum status status = read_plan(&given, &plan);
    exit_code = status < 0 ? program_refuse(status) : run(&plan, argc, argv);
    settings_release(&plan.settings);
    weights_release(&plan.weights);
    option_values_release(&plan.options);
    option_values_release(&given);
    return exit_code;
}
