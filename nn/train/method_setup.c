/* method_setup.c - see method_setup.h. */
#include "nn/train/method_setup.h"

#include <math.h>

#include "algos/explain/stability.h"

/* Meetings ignore the nodes, and the list keeps the workers that are missing now. */
static enum status create_tolerant_plan(struct trainer *trainer)
{
    struct layout layout;
    TRY(layout_flat(job_full_size(trainer->job), &layout));
    const enum status status = plan_create(&trainer->settings->spec, &layout, trainer->settings->seed, &trainer->plan);
    layout_release(&layout);
    TRY(status);
    plan_tolerate(trainer->plan);
    return NEW_IN(&trainer->memory, trainer->alive, (size_t)job_full_size(trainer->job));
}

enum status method_setup_open(struct trainer *trainer)
{
    const struct train_settings *settings = trainer->settings;
    if (settings->live && settings->tolerate > 0)
        TRY(create_tolerant_plan(trainer));
    else
        TRY(plan_create(&settings->spec, settings->layout, settings->seed, &trainer->plan));
    TRY(plan_use_wire(trainer->plan, &settings->wire));
    trainer->exact = trainer->plan->facts.exact;
    if (trainer->plan->gathering != nullptr && settings->keep_last)
        return fail(STATUS_REFUSED, "--last=keep: asynchronous workers share no last batch: use --last=drop");
    const enum update_rule rule = settings->optimizer.rule;
    if (trainer->plan->method->needs_sgd && rule != UPDATE_SGD && rule != UPDATE_NESTEROV)
        return fail(STATUS_REFUSED, "--optimizer=%s: %s works on the momentum of SGD: use sgd or nesterov",
                    option_text(settings->options, "optimizer"), trainer->plan->method->name);
    if (trainer->plan->facts.predicts && optimizer_needs_squares(&settings->optimizer))
        return fail(STATUS_REFUSED,
                    "--optimizer=%s: %s cannot predict the weights of this optimizer: use sgd, nesterov or lars",
                    option_text(settings->options, "optimizer"), trainer->plan->method->name);
    if (settings->bn == BN_SYNC && !trainer->exact)
        return fail(STATUS_REFUSED, "--bn=sync: all workers need identical models, which this --allreduce does not "
                                    "ensure; use --bn=averaged or local");
    return STATUS_OK;
}

static bool is_sgd(const struct optimizer_settings *optimizer)
{
    return optimizer->rule == UPDATE_SGD || optimizer->rule == UPDATE_NESTEROV;
}

static bool has_own_wire(const struct train_settings *settings)
{
    return !option_given(settings->options, "wire");
}

enum status method_setup_limit_rate(struct trainer *trainer)
{
    const struct train_settings *settings = trainer->settings;
    const bool is_users_rate = option_given(settings->options, "lr") || option_given(settings->options, "lr-batch");
    const bool began_earlier = settings->first_version > 0;
    const bool is_replayed = settings->profile != nullptr;
    if (is_users_rate || began_earlier || is_replayed || !is_sgd(&settings->optimizer))
        return STATUS_OK;
    int workers;
    TRY(stability_scaling_limit(trainer->plan, has_own_wire(settings), &workers));
    double limit = INFINITY;
    if (workers > 0)
        limit = settings->lr * ((double)workers * trainer->order.batch) / (double)settings->lr_batch;
    if (trainer->model->state == 0) /* Without batch norms, even synchronous training diverges at higher rates. */
        limit = fmin(limit, settings->lr);
    trainer->rate.limit = isfinite(limit) ? limit : 0;
    return STATUS_OK;
}

/* Test the highest rate that is still to come. A failure of the test only costs the warning. */
void method_setup_report(const struct trainer *trainer)
{
    const struct optimizer_settings *optimizer = &trainer->settings->optimizer;
    const uint64_t warm = (uint64_t)trainer->rate.warmup_began + trainer->rate.warmup;
    const uint64_t peak = trainer->first > warm ? trainer->first : warm < trainer->steps ? warm : trainer->steps;
    const struct sgd_setting sgd = {learning_rate_at(&trainer->rate, peak), optimizer->momentum,
                                    optimizer->rule == UPDATE_NESTEROV};
    const struct train_settings *settings = trainer->settings;
    struct text warning = {};
    if (!is_sgd(optimizer) || trainer->first >= trainer->steps)
        return;
    enum status status = stability_warning(trainer->plan, sgd, &warning);
    if (status >= 0 && warning.length == 0 && trainer->model->state == 0 && warm + trainer->first == 0 &&
        optimizer->clip == 0)
        status = stability_warning_alone(trainer->plan, sgd, trainer->order.batch, has_own_wire(settings), &warning);
    if (status >= 0 && warning.length > 0)
        trainer->request->note(trainer->request->context, text_string(&warning));
    text_release(&warning);
}
