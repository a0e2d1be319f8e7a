/* train_print.c - see train_print.h. */
#include "cli/train/train_print.h"

#include <math.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "cli/common/program.h"
#include "cli/train/exposed.h"
#include "cli/train/init.h"
#include "comm/exchange/exchange.h"

constexpr unsigned PRINT_EVERY_NS = 1000000000U;

static void print_device(const struct train_settings *settings, const struct train_start *start)
{
    if (!settings->on_device)
        return;
    printf("rank 0 computes on %s", start->device);
    if (start->workers_per_gpu > 1)
        printf(", a GPU that %d workers share", start->workers_per_gpu);
    printf("; %s", precision_name(settings->precision));
    if (settings->precision == PRECISION_F16)
        printf(", %sloss scale %.0f", settings->dynamic_scale ? "dynamic " : "", settings->loss_scale);
    printf("%s\n", settings->deterministic ? ", deterministic" : "");
}

static void print_data(const struct train_settings *settings, const struct train_start *start)
{
    struct data_facts facts;
    if (start->data == nullptr)
        return;
    data_facts(start->data, &facts);
    printf("data: %s %s: %zu + %zu images in %d classes, augmentation %s, shards %s, %d loader%s%s%s\n", facts.format,
           facts.path, data_train_count(start->data), data_test_count(start->data), data_classes(start->data),
           facts.augment, option_text(settings->options, "shard"), settings->loaders, plural((size_t)settings->loaders),
           facts.notes[0] != '\0' ? "; " : "", facts.notes);
    if (settings->holdout > 0)
        printf("all test results refer to %d held-out training image%s; the test set is not read\n", settings->holdout,
               plural((size_t)settings->holdout));
    if (data_test_count(start->data) < facts.all_tests)
        printf("evaluations use an even sample of the %zu test images\n", facts.all_tests);
    if (isfinite(start->skew))
        printf("label skew %.3f (0 = equal class proportions on all workers, %.3f = no class in common)\n", start->skew,
               1 - 1.0 / start->order->workers);
    if (data_order_rest(start->order) > 0 && settings->keep_last)
        printf("the last batch of each epoch has %zu images on all workers together\n", data_order_rest(start->order));
    else if (data_order_rest(start->order) > 0)
        printf("each epoch leaves out %zu images that do not fill a global batch; --last=keep trains on them\n",
               data_order_rest(start->order));
}

static void print_setup(const struct worker *worker)
{
    struct text text = {};
    text_add(&text, "network: ");
    comm_describe(worker->comm, &text);
    text_add(&text, "; ");
    placement_describe(&worker->placement, worker->job, &text);
    printf("%s\n", text_string(&text));
    text_release(&text);
}

/* Print the format in which gradients are sent, and its compression ratio for a message of --segment bytes. */
static void print_wire(const struct wire_format *wire, const struct layout *layout, const struct comm *comm)
{
    struct text name = {};
    if (!wire_format_changes(wire, DTYPE_F32)) {
        printf(", wire f32");
        return;
    }
    wire_format_canonical(wire, &name);
    if (wire_format_has_pages(wire) && layout->nodes == 1)
        printf(", wire f32, because %s encodes only between nodes", text_string(&name));
    else
        printf(", wire %s%s (%.3g of the bytes of f32)", text_string(&name),
               wire_format_has_pages(wire) ? " between nodes" : "",
               wire_format_ratio(wire, comm_segment(comm) / sizeof(float)));
    text_release(&name);
}

static void print_exchange(const struct train_settings *settings, const struct comm *comm)
{
    if (settings->layout->workers == 1)
        return;
    if (settings->bucket == BUCKET_WHOLE)
        printf("exchanged all at once");
    else if (settings->bucket == BUCKET_TENSOR)
        printf("exchanged tensor by tensor");
    else
        printf("exchanged in buckets of up to %zu B", settings->bucket);
    if (settings->live)
        printf(", by a background thread");
    else
        printf(", overlap %s", overlap_name(settings->overlap));
    if (settings->platform == nullptr && !settings->live)
        printf(", progress %s", comm_has_thread(comm) ? "in a separate thread" : "between layers");
    print_wire(&settings->wire, settings->layout, comm);
    if (settings->bn == BN_SYNC)
        printf("; batch norms over all workers");
    printf("\n");
}

/* Print how the learning rate changes during the run. Step numbers start at 0, as in metrics.jsonl. */
static void print_schedule(const struct learning_rate *rate, uint64_t steps)
{
    int within = 0;
    if (rate->schedule == RATE_COSINE || rate->schedule == RATE_POLYNOMIAL)
        printf(" from %g to %g at step %llu", learning_rate_scaled(rate), learning_rate_last(rate),
               (unsigned long long)rate->steps);
    if (rate->schedule != RATE_STEP)
        return;
    if (rate->milestones > 0)
        printf(" x%g at step%s", rate->factor, plural((size_t)rate->milestones));
    for (int k = 0; k < rate->milestones; k++) {
        within += rate->milestone[k] < steps;
        printf("%s %llu", k > 0 ? "," : "", (unsigned long long)rate->milestone[k]);
    }
    if (within == 0)
        printf(" (%s: the learning rate stays constant)", rate->milestones > 0 ? "beyond this run" : "no milestones");
}

/* Warn if the run is too short, or the batch too small, for the learning-rate schedule. */
static void print_odd_schedule(const struct learning_rate *rate, uint64_t steps)
{
    const double warm = rate->warmup_began + (double)rate->warmup, scaled = learning_rate_scaled(rate);
    const bool smooth = rate->schedule == RATE_COSINE || rate->schedule == RATE_POLYNOMIAL;
    if (smooth && learning_rate_last(rate) != rate->end)
        printf("--lr-end=%g exceeds the scaled learning rate for %zu images: the learning rate stays at %g\n",
               rate->end, rate->global_batch, scaled);
    if (rate->warmup == 0)
        return;
    if (learning_rate_first(rate) != rate->warmup_from)
        printf("--warmup-lr=%g exceeds the scaled learning rate for %zu images: no warm-up\n", rate->warmup_from,
               rate->global_batch);
    if (warm > (double)steps)
        printf("the warm-up ends at step %.0f, after the run: the learning rate of %g is not reached\n", warm, scaled);
    for (int k = 0; rate->schedule == RATE_STEP && k < rate->milestones && rate->milestone[k] < steps; k++)
        if (rate->milestone[k] > 0 && (double)rate->milestone[k] < warm) { /* 0 can mean "passed before resuming" */
            printf("the learning rate decays at step %llu already, within the warm-up\n",
                   (unsigned long long)rate->milestone[k]);
            break;
        }
}

static bool is_limited(const struct learning_rate *rate)
{
    return learning_rate_scaled(rate) < learning_rate_unlimited(rate);
}

/* Print what chorale has chosen to keep the method stable. */
static void print_choices(const struct train_settings *settings, const char *resolved, const struct learning_rate *rate)
{
    const char *typed = text_string(&settings->typed_method);
    if (strcmp(typed, resolved) != 0)
        printf("%s runs as %s; to choose otherwise, add the option to --allreduce\n", typed, resolved);
    if (is_limited(rate))
        printf("a learning rate above %g could make this method and model diverge; a run that begins with --lr has no "
               "limit\n",
               rate->limit);
}

static void print_rate(const struct train_settings *settings, const struct train_start *start)
{
    const struct learning_rate *rate = start->rate;
    const struct optimizer_settings *optimizer = &settings->optimizer;
    printf("%llu step%s, global batch %zu, lr %g", (unsigned long long)start->steps, plural((size_t)start->steps),
           rate->global_batch, rate->rate);
    if (rate->images > 0)
        printf(" for %zu images, scaled to %g for %zu", rate->images, learning_rate_unlimited(rate),
               rate->global_batch);
    if (is_limited(rate))
        printf(", limited to %g", rate->limit);
    printf(", %s", option_text(settings->options, "lr-schedule"));
    print_schedule(rate, start->steps);
    printf(", warm-up %llu step%s", (unsigned long long)rate->warmup, plural((size_t)rate->warmup));
    if (rate->warmup > 0)
        printf(" from %g to %g", learning_rate_first(rate), learning_rate_scaled(rate));
    printf("\n");
    print_odd_schedule(rate, start->steps);
    if (optimizer->rule == UPDATE_ADAMW)
        printf("adamw, betas %g and %g, epsilon %g, decoupled ", optimizer->momentum, optimizer->beta2,
               (double)ADAMW_EPSILON);
    else
        printf("%s, momentum %g, ", option_text(settings->options, "optimizer"), optimizer->momentum);
    printf("weight decay %g for weights, %g for norms, %g for biases, ", optimizer->weight_decay, optimizer->norm_decay,
           optimizer->bias_decay);
    if (optimizer->clip > 0)
        printf("gradient norm clipped to %g, ", optimizer->clip);
    if (settings->ema > 0)
        printf("moving average with decay %g, ", settings->ema);
    printf("seed %llu%s%s\n", (unsigned long long)settings->seed, settings->recipe != nullptr ? ", recipe " : "",
           settings->recipe != nullptr ? settings->recipe : "");
}

#define SHORT_RUN "warning: the run is shorter than the method's first round of %llu steps; lower its period"

void train_note_start(void *, const struct train_start *start)
{
    char warning[sizeof SHORT_RUN + 20];
    if (start->steps >= start->period)
        return;
    (void)snprintf(warning, sizeof warning, SHORT_RUN, (unsigned long long)start->period);
    program_note(nullptr, warning);
}

void train_print_start(void *context, const struct train_start *start)
{
    const struct train_printer *printer = context;
    const struct train_settings *settings = printer->settings;
    const struct model *model = start->model;
    struct text spec = {};
    spec_canonical(&settings->spec, &spec);
    printf("%s on %d worker%s: %s (%zu parameters), %d x %d pixels, batch %d per worker, device %s%s%s, %d thread%s\n",
           text_string(&spec), start->order->workers, plural((size_t)start->order->workers), model->name,
           model->parameters, model->image_size, model->image_size, settings->batch, settings->backend->name,
           settings->profile != nullptr ? " of " : "", settings->profile != nullptr ? settings->profile : "",
           settings->threads, plural((size_t)settings->threads));
    if (settings->accumulate > 1)
        printf("each worker accumulates the gradients of %d batches in a step\n", settings->accumulate);
    print_choices(settings, text_string(&spec), start->rate);
    print_rate(settings, start);
    print_exchange(settings, printer->worker->comm);
    if (settings->platform == nullptr)
        print_setup(printer->worker);
    print_data(settings, start);
    print_device(settings, start);
    if (settings->peers != nullptr)
        printf("only rank 0 is real: its peers are emulated on the links of %s, so the model learns nothing\n",
               settings->peers);
    if (settings->meetings != nullptr && settings->platform == nullptr)
        printf("replaying %s: workers wait for their listed partners, so the times do not show the method's speed\n",
               settings->meetings);
    if (settings->live)
        printf("rank 0 matches the workers as they arrive, and records their order in meetings.txt; a step is %d "
               "iteration%s of any workers\n",
               start->order->workers, plural((size_t)start->order->workers));
    if (start->decided[0] != '\0')
        printf("decided: %s\n", start->decided);
    if (start->steps < start->period)
        printf(SHORT_RUN "\n", (unsigned long long)start->period);
    if (start->unused_steps > 0)
        printf("the run ends within a round: all or part of the final model will omit the last %llu step%s\n",
               (unsigned long long)start->unused_steps, plural((size_t)start->unused_steps));
    if (start->first == 0 && settings->weights != nullptr)
        init_print(settings->weights);
    if (start->first > 0)
        printf("resuming at step %llu\n", (unsigned long long)start->first);
    printf("results in %s\n", start->folder);
    (void)fflush(stdout);
    text_release(&spec);
}

void train_print_progress(void *context, const struct train_progress *progress)
{
    struct train_printer *printer = context;
    const uint64_t now = clock_ns();
    if (progress->event == PROGRESS_EVALUATING) {
        if (progress->left_s * 1e9 < PRINT_EVERY_NS)
            return;
        printf("testing on %zu images, about %.0f s\n", progress->images, progress->left_s);
    } else if (progress->event == PROGRESS_EVALUATED && isnan(progress->accuracy.top1)) {
        printf("epoch %.2f: no test image could be decoded; chorale data inspect lists the files\n", progress->epoch);
    } else if (progress->event == PROGRESS_EVALUATED) {
        printf("epoch %.2f: top-1 %.4f, top-5 %.4f, test loss %.4f", progress->epoch, progress->accuracy.top1,
               progress->accuracy.top5, progress->accuracy.loss);
        if (isfinite(progress->ema.top1))
            printf("; moving average: top-1 %.4f", progress->ema.top1);
        printf("\n");
    } else {
        if (now - printer->printed_ns < PRINT_EVERY_NS && progress->step < progress->steps)
            return;
        printer->printed_ns = now;
        printf("step %llu of %llu", (unsigned long long)progress->step, (unsigned long long)progress->steps);
        if (progress->loss > 0) /* See settings_learn(). */
            printf(", loss %.4f%s, lr %.4g for %zu images", progress->loss, printer->settings->live ? "" : " on rank 0",
                   progress->rate, progress->images);
        if (progress->images_per_s > 0)
            printf(", %.1f images/s, %.0f s left", progress->images_per_s, progress->left_s);
        printf("\n");
    }
    (void)fflush(stdout);
}

/* Return a numeric JSON field, or NAN if it is null or missing. */
static double number(const json_t *object, const char *key)
{
    const json_t *value = json_object_get(object, key);
    return json_is_number(value) ? json_number_value(value) : (double)NAN;
}

/* Return the largest ratio of CPU wait time to wall time among the workers. The wait time is summed over a worker's
 * threads, so the ratio can exceed 1. */
static double processor_wait(const json_t *processor)
{
    const json_t *wait = json_object_get(processor, "wait_s"), *wall = json_object_get(processor, "wall_s");
    double max = 0;
    for (size_t r = 0; r < json_array_size(wait); r++)
        max = fmax(max, json_number_value(json_array_get(wait, r)) / json_number_value(json_array_get(wall, r)));
    return fmin(max, 1); /* The waits of a worker's threads add up. */
}

static void print_warnings(const json_t *summary)
{
    const json_t *data = json_object_get(summary, "data");
    const double infinite = number(summary, "wire_infinite"), nans = number(summary, "wire_nan");
    const double waiting = processor_wait(json_object_get(summary, "processor"));
    if (number(summary, "skipped_steps") > 0)
        printf("steps skipped because f16 overflowed: %.0f; the last loss scale is %.0f\n",
               number(summary, "skipped_steps"), number(summary, "loss_scale_last"));
    if (infinite > 0 || nans > 0)
        printf("on the wire %.0f values became infinite and %.0f were NaN\n", infinite, nans);
    if (json_is_number(json_object_get(summary, "wire_sum_error")))
        printf("the wire format's squared error was %.3g %% of the squared sums\n",
               100 * number(summary, "wire_sum_error"));
    if (number(data, "skipped_images") > 0)
        printf("skipped an image %.0f times because it could not be decoded; chorale data inspect lists the files\n",
               number(data, "skipped_images"));
    if (number(data, "wait_ms") > 0.05 * number(summary, "step_ms"))
        printf("waited %.2f ms per step for images: more --loaders may help\n", number(data, "wait_ms"));
    if (waiting > 0.1 && number(summary, "steps_timed") > 0)
        printf("a worker waited %.0f %% of the time for a core: the machine is busy, or workers share cores\n",
               100 * waiting);
    if (number(summary, "suspended_s") > 0)
        printf("a worker was suspended for %.1f s, which the times leave out\n", number(summary, "suspended_s"));
    if (json_array_size(json_object_get(summary, "fallbacks")) > 0)
        printf("the times are not typical: see the field fallbacks in summary.json\n");
}

static void print_passes(const json_t *summary)
{
    constexpr int LISTED_MOST = 16;
    const json_t *passes = json_object_get(summary, "passes_of_workers");
    const size_t workers = json_array_size(passes);
    size_t slowest = 0, fastest = 0;
    printf("throughput: %.4g iterations/s of all workers; this measures work, not convergence\n"
           "iterations of each worker:",
           number(summary, "passes_per_s"));
    for (size_t rank = 0; rank < workers; rank++) {
        const json_int_t count = json_integer_value(json_array_get(passes, rank));
        slowest = count < json_integer_value(json_array_get(passes, slowest)) ? rank : slowest;
        fastest = count > json_integer_value(json_array_get(passes, fastest)) ? rank : fastest;
        if (workers <= LISTED_MOST)
            printf(" %lld", (long long)count);
    }
    if (workers > LISTED_MOST)
        printf(" from %lld on rank %zu to %lld on rank %zu",
               (long long)json_integer_value(json_array_get(passes, slowest)), slowest,
               (long long)json_integer_value(json_array_get(passes, fastest)), fastest);
    printf("\nsent in the whole run: %.0f bytes per worker\n", number(summary, "bytes_sent"));
}

static void print_times(const struct train_settings *settings, const json_t *summary)
{
    printf("\n%s%s; step times in ms%s:\n",
           settings->profile != nullptr ? "replayed (sleeping instead of computing)" : "measured",
           settings->peers != nullptr ? " among emulated peers" : "",
           settings->peers != nullptr ? "" : ", mean over workers");
    printf("%-12s %10s %10s %10s %10s %10s %10s\n", "images/s", "step", "p50", "p99", "compute", "comm", "exposed");
    printf("%-12.2f %10.2f %10.2f %10.2f %10.2f %10.2f %10.2f\n", number(summary, "images_per_s"),
           number(summary, "step_ms"), number(summary, "step_ms_p50"), number(summary, "step_ms_p99"),
           number(summary, "compute_ms"), number(summary, "comm_ms"), number(summary, "exposed_ms"));
    if (json_object_get(summary, "passes_of_workers") != nullptr)
        print_passes(summary);
    else if (isfinite(number(summary, "bytes_sent_per_step")))
        printf("sent by the busiest worker: %.0f bytes per step\nsent in the whole run: %.0f bytes per worker\n",
               number(summary, "bytes_sent_per_step"), number(summary, "bytes_sent"));
    else
        printf("bytes sent by an external library are not counted\n");
}

static void print_results(const json_t *summary, bool has_losses)
{
    if (has_losses)
        printf("mean loss of the first and the last steps: %.4f -> %.4f\n", number(summary, "loss_first"),
               number(summary, "loss_last"));
    const bool is_averaged = isfinite(number(summary, "top1_average"));
    if (is_averaged)
        printf("test accuracy of the averaged model: top-1 %.4f, top-5 %.4f\n", number(summary, "top1_average"),
               number(summary, "top5_average"));
    if (is_averaged && isfinite(number(summary, "top1_worst")))
        printf("top-1 of the workers' own models: mean %.4f, worst %.4f\n", number(summary, "top1"),
               number(summary, "top1_worst"));
    if (!is_averaged && isfinite(number(summary, "top1")))
        printf("test accuracy: top-1 %.4f, top-5 %.4f\n", number(summary, "top1"), number(summary, "top5"));
    if (isfinite(number(summary, "top1_ema")))
        printf("test accuracy of the moving average: top-1 %.4f, top-5 %.4f\n", number(summary, "top1_ema"),
               number(summary, "top5_ema"));
    if (number(summary, "consensus") > 0)
        printf("consensus distance %.3g; of the farthest worker: %.3g\n", number(summary, "consensus"),
               number(summary, "consensus_worst"));
}

static void print_changes(const json_t *tolerance, bool live)
{
    const json_t *changes = json_object_get(tolerance, "changes");
    const double kept = number(tolerance, "throughput_kept");
    if (json_array_size(changes) == 0)
        return;
    for (size_t i = 0; i < json_array_size(changes); i++) {
        const json_t *change = json_array_get(changes, i);
        printf("worker %.0f %s at step %.0f\n", number(change, "worker"),
               json_string_value(json_object_get(change, "event")), number(change, "step"));
    }
    if (!live)
        printf("the step times above begin at the last change\n");
    if (isfinite(kept))
        printf("throughput kept: %.1f %% of an undisturbed run, estimated from the steps before the first change\n",
               100 * kept);
    else
        printf("throughput kept: unknown, because too few steps ran before the first change\n");
}

static void warn_if_unreached(const struct inject_crash *crash, const json_t *summary)
{
    const bool regroups = json_is_object(json_object_get(summary, "tolerance")); /* that moves `resumed_at` */
    const double first = regroups ? 0 : json_number_value(json_object_get(summary, "resumed_at"));
    char line[128];
    if ((double)crash->step >= first && (double)crash->step < number(summary, "steps"))
        return;
    (void)snprintf(line, sizeof line,
                   "--inject: die=%d@%llu had no effect: the run had no such step (steps count from 0)", crash->rank,
                   (unsigned long long)crash->step);
    program_note(nullptr, line);
}

enum status train_print_summary(const struct train_settings *settings, const json_t *summary, const char *folder)
{
    for (int i = 0; settings->inject != nullptr && i < settings->inject->crashes; i++)
        warn_if_unreached(&settings->inject->crash[i], summary);
    if (settings->json)
        return json_print(stdout, summary);
    if (settings->platform == nullptr)
        print_times(settings, summary);
    print_results(summary, settings_learn(settings));
    print_changes(json_object_get(summary, "tolerance"), settings->live);
    print_warnings(summary);
    if (settings->platform == nullptr)
        exposed_print(settings, summary);
    if (settings->save != nullptr)
        printf("%s\n", settings->save);
    else if (settings->keeps_model)
        printf("%s/" RUN_MODEL "\n", folder);
    printf("%s/summary.json\n", folder);
    return program_flush();
}
