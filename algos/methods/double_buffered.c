/* double_buffered.c - overlaps step k's gradient allreduce with step k+1, which then applies that gradient.
 *
 *   step k:    forward backward | update with mean g(k-1)         w(k+1) = w(k) - lr mean g(w(k-1))
 *                               | start exchange g(k) ....................
 *   step k+1:  forward backward ......................... | update with mean g(k)
 *
 * Step 0 makes no update. The last gradient is applied when training ends.
 *
 * With predict=local, the default, worker i computes its next gradient at y_i instead of w. It gets y_i from the updated w by one
 * more optimizer step, in which its own gradient stands for the mean that is still in flight. For SGD with this step's
 * rate, the momentum buffer u and the weight decay d:
 *
 *   y_i = w - lr (m u + g_i + d w)
 *
 * w and u stay equal on all workers.
 * Cost: one allreduce per step. The prediction adds a vector and an update. Except in the trainer's real workers on a
 * CPU, it also copies w and u.
 * Pitfall: without prediction, stale gradients lower the largest stable learning rate, especially with momentum.
 * Source: ChainerMN 1.2 (chainermn pull request 134). The paper, T. Akiba et al., arXiv:1710.11351, is older.
 * The prediction: Y. Chen et al., "SAPipe", NeurIPS 2022.
 */
#include "algos/methods/common.h"
#include "algos/prediction.h"

enum { MEAN = OWN, PREDICTED };

static const struct option double_buffered_options[] = {
    {.key = "inner", .type = OPTION_SPEC, .default_text = "ring", .help = "allreduce algorithm for the gradients"},
    {.key = "predict",
     .type = OPTION_CHOICE,
     .default_text = "local",
     .choices = "none|local",
     .help =
         "where a worker computes its gradient: none = at the weights that lack the mean in flight, as in ChainerMN; "
         "local = at the next weights, which it predicts from its own last gradient, as in SAPipe. The default is none "
         "if the optimizer cannot predict, as with AdamW"},
    {.key = nullptr},
};

static void apply_previous_mean(const struct moment *now, struct script *script)
{
    if (now->step > 0)
        emit_update(script, PARAMETERS, MEAN);
}

static void double_buffered_step(const struct moment *now, struct script *script)
{
    const bool predicts = is_chosen(now->options, "predict", "local");
    emit_pass_at(script, predicts ? PREDICTED : PARAMETERS);
    apply_previous_mean(now, script);
    if (predicts)
        emit_prediction(script, PREDICTED, GRADIENT, MEAN);
    emit_exchange(script, GRADIENT, "inner", now->step);
    emit_copy(script, MEAN, GRADIENT);
}

static enum status double_buffered_setup(const struct option_values *, struct cycle *cycle)
{
    cycle->start = 1;
    return STATUS_OK;
}

static const char *double_buffered_choose(const struct option_values *, const char *key, bool can_predict)
{
    if (strcmp(key, "predict") != 0)
        return nullptr;
    return can_predict ? "local" : "none";
}

const struct method method_double_buffered = {
    .name = "double-buffered",
    .aliases = "db",
    .summary = "overlaps the allreduce with the next step; gradients are stale by 1",
    .source = "ChainerMN 1.2",
    .options = double_buffered_options,
    .own = {{.name = "mean"}, {.name = "predicted", .from_parameters = true}},
    .step = double_buffered_step,
    .setup = double_buffered_setup,
    .finish = apply_previous_mean,
    .choose = double_buffered_choose,
};
