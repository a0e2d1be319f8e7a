/* settings.c - the table of training options, and the functions that parse, compare and print them. */
#include "nn/train/settings.h"

#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>

#include "algos/method.h"
#include "algos/plan/bucket.h"
#include "algos/plan/spec_shape.h"
#include "algos/plan/traffic.h"
#include "base/hash.h"
#include "base/output.h"
#include "comm/bootstrap/together.h"
#include "comm/machine/device.h"
#include "nn/data/data.h"

/* ---- canonical text of values that are not plain fields ---- */

static void describe_spec(const struct train_settings *settings, struct text *text)
{
    spec_canonical(&settings->spec, text);
}

static void describe_typed_spec(const struct train_settings *settings, struct text *text)
{
    text_add(text, text_string(&settings->typed_method));
}

static void describe_spec_files(const struct train_settings *settings, struct text *text)
{
    uint64_t hash;
    if (spec_files_hash(&settings->spec, &hash))
        text_addf(text, "%016llx", (unsigned long long)hash);
}

static void describe_shard(const struct train_settings *settings, struct text *text)
{
    text_add(text, data_shard_name(settings->shard));
    if (settings->shard == SHARD_DIRICHLET) {
        text_add(text, ":");
        text_add_real(text, settings->shard_alpha, 17);
    }
}

static void describe_decay(const struct train_settings *settings, struct text *text)
{
    /* Do not reword the default text: --resume compares it with the text in existing checkpoints. */
    text_add(text, settings->decay_epochs != nullptr ? settings->decay_epochs : "the usual ones");
}

static void describe_bucket(const struct train_settings *settings, struct text *text)
{
    if (settings->bucket == BUCKET_TENSOR)
        text_add(text, "tensor");
    else
        text_addf(text, "%zu", settings->bucket);
}

static void describe_wire(const struct train_settings *settings, struct text *text)
{
    if (wire_format_changes(&settings->wire, DTYPE_F32))
        wire_format_canonical(&settings->wire, text);
    else
        text_add(text, "f32");
}

static void describe_device(const struct train_settings *settings, struct text *text)
{
    text_add(text, settings->backend->name);
}

static void describe_eval(const struct train_settings *settings, struct text *text)
{
    text_add(text, option_text(settings->options, "eval"));
}

static void describe_resume(const struct train_settings *settings, struct text *text)
{
    text_add(text, settings->resume != nullptr ? "yes" : "no");
}

static void describe_nodes(const struct train_settings *settings, struct text *text)
{
    layout_describe(settings->layout, text);
}

static void describe_layout(const struct train_settings *settings, struct text *text)
{
    layout_describe_sites(settings->layout, text);
}

static void describe_sites(const struct train_settings *settings, struct text *text)
{
    if (settings->layout->sites > 0)
        describe_layout(settings, text);
}

static void describe_inject(const struct train_settings *settings, struct text *text)
{
    if (settings->inject != nullptr)
        inject_describe(settings->inject, text);
}

/* ---- the table ---- */

enum {
    LOCAL = 0,      /* may differ between workers */
    WORKERS = 1,    /* must be equal on all workers */
    CHECKPOINT = 2, /* must equal the checkpoint's value on --resume */
    SUMMARY = 4,    /* is written to summary.json, with dashes in the key replaced by underscores */
    COMPARED = WORKERS | CHECKPOINT,
    RESULT = COMPARED | SUMMARY /* use this for a new option that affects the trained model */
};

struct setting {
    struct option option;
    unsigned uses;
    enum { NO_FIELD, BOOL_FIELD, INT_FIELD, U64_FIELD, REAL_FIELD, STRING_FIELD } type;
    size_t offset;
    void (*describe)(const struct train_settings *, struct text *); /* optional custom formatter for the value */
    const char *schedules; /* values of --lr-schedule that use the option; NULL = all */
};

/* Define one option. `use` combines the flags above, and `heading` is its --help section. The help text comes last. */
#define ROW(name, field, use, heading, values, ...)                                                                    \
    {                                                                                                                  \
        .option.key = (name), field, .uses = (use), .option.group = (heading), values, .option.help = __VA_ARGS__      \
    }
/* clang-format off */
#define FIELD(member) .offset = offsetof(struct train_settings, member), \
    .type = _Generic(((struct train_settings *)nullptr)->member, bool: BOOL_FIELD, int: INT_FIELD, unsigned: INT_FIELD, \
                     uint64_t: U64_FIELD, double: REAL_FIELD, const char *: STRING_FIELD)
/* clang-format on */
#define CUSTOM(function) .describe = (function)
#define VALUE(kind, initial) .option.type = OPTION_##kind, .option.default_text = (initial)
#define FLAG VALUE(FLAG, nullptr)
#define STRING(initial) VALUE(STRING, initial)
#define INT(initial, low, high) VALUE(INT, initial), .option.min = (low), .option.max = (high)
#define REAL(initial, low, high) VALUE(REAL, initial), .option.min = (low), .option.max = (high)
/* The field stores the index of the chosen word, so `words` must be in the same order as the field's enum. */
#define CHOICE(initial, words) VALUE(CHOICE, initial), .option.choices = (words)
#define HIDDEN .option.is_hidden = true /* inherit_options() sets it for a run that an earlier release began */
#define MODEL "model and optimizer"

/* If the default of option B depends on option A, list A first. When workers disagree, the error names only the first
 * differing option, which should be the one that the user set. */
static const struct setting table[] = {
    ROW("allreduce", CUSTOM(describe_spec), COMPARED, "basics", VALUE(SPEC, "auto"),
        "allreduce algorithm or training method; see chorale list"),
    {.option.key = "allreduce", CUSTOM(describe_typed_spec), .uses = SUMMARY},
    {.option.key = "resolved-method", CUSTOM(describe_spec), .uses = SUMMARY},
    ROW("model", FIELD(model), COMPARED, "basics", CHOICE("resnet50", MODEL_CHOICES), "model to train"),
    ROW("data", FIELD(data), LOCAL, "basics", STRING(nullptr),
        "data set as PATH, FORMAT:PATH or synthetic; see chorale data --help (default Debian's Fashion-MNIST)"),
    ROW("batch", FIELD(batch), RESULT, "basics", INT("16", 1, 65536), "batch size per worker, in images"),
    ROW("steps", FIELD(steps), WORKERS, "basics", INT(nullptr, 1, 1e12), "run length in steps, instead of --epochs"),
    ROW("epochs", FIELD(epochs), COMPARED, "basics", REAL("1", 1e-6, 1e6), "run length in epochs"),
    ROW("optimizer", FIELD(optimizer.rule), RESULT, "basics", CHOICE("sgd", "sgd|nesterov|lars|adamw"),
        "optimizer; adamw changes three defaults to match PyTorch: --lr=0.001 --lr-batch=0 --weight-decay=0.01"),
    ROW("lr", FIELD(lr), RESULT, "basics", REAL("0.1", 0, 1e6),
        "base learning rate; scaled by the ratio of the global batch size to --lr-batch. Unless you set one of the "
        "two, the result is limited for methods and models that would diverge"),
    ROW("device", CUSTOM(describe_device), RESULT, "basics", STRING("cpu"),
        "cpu, cuda, cuda:NUMBER, or replay:FILE, which computes nothing and sleeps for the compute times of a profile"),
    ROW("eval", CUSTOM(describe_eval), WORKERS, "basics", STRING("epoch"),
        "interval of evaluations on the test set: epoch, a number of steps, end or never"),
    ROW("recipe", FIELD(recipe), SUMMARY, "basics", STRING(nullptr),
        "bundled recipe (e.g. goyal) or file with one key=value option per line; the command line overrides it"),
    ROW("out", FIELD(out), LOCAL, "basics", STRING(nullptr), "output folder (default: a new one under results/)"),
    ROW("json", FIELD(json), LOCAL, "basics", FLAG, "print only the summary, as JSON"),

    /* Workers compare these two once the data has completed them, because a restarted one reads them from a checkpoint. */
    ROW("image-size", FIELD(image_size), CHECKPOINT, "data", INT(nullptr, 8, 1024),
        "resize images to this width and height in pixels (default: the images' own size, but at least 64 and at most "
        "224)"),
    ROW("augment", FIELD(augment), LOCAL, "data", CHOICE(nullptr, "none|crop-flip"),
        "augmentation of training images (default crop-flip for colour photographs, otherwise none)"),
    ROW("shard", CUSTOM(describe_shard), RESULT, "data", STRING("global"),
        "how the data is split among workers: global = reshuffled every epoch; fixed = each worker keeps one random "
        "share; label = the data is sorted by class before it is split; dirichlet:ALPHA = random class proportions, "
        "more strongly non-IID for a smaller ALPHA"),
    ROW("last", FIELD(keep_last), COMPARED, "data", CHOICE("drop", "drop|keep"),
        "images that do not fill a global batch at the end of an epoch: drop them, or train on a smaller batch"),
    ROW("check-data", FIELD(check_data), WORKERS | SUMMARY, "data", CHOICE("yes", "no|yes"),
        "reject data that would give a misleading accuracy, such as a single class, validation images without labels, "
        "or over 1 % of unreadable images (docs/data.md)"),
    ROW("holdout", FIELD(holdout), RESULT, "data", INT("0", 0, 1e9),
        "keep this many training images out of training, and evaluate on them instead of the test set; 0 = off"),
    ROW("eval-images", FIELD(eval_images), WORKERS | SUMMARY, "data", INT("0", 0, 1e9),
        "evaluate on this many test images, of which each class has its share; 0 = all"),
    ROW("loaders", FIELD(loaders), LOCAL, "data", INT(nullptr, 0, 1024),
        "image-loading threads per worker; 0 = load in the training thread (default 0; with a GPU, two fewer than the "
        "worker's CPUs)"),

    ROW("init", FIELD(init), SUMMARY, MODEL, STRING(nullptr),
        "start from the weights in this safetensors file or checkpoint; sets the defaults of --model and --image-size"),
    ROW("save", FIELD(save), WORKERS, MODEL, STRING(nullptr),
        "also write the final model, averaged over the workers, to this new safetensors file"),
    ROW("momentum", FIELD(optimizer.momentum), RESULT, MODEL, REAL("0.9", 0, 1),
        "momentum of the optimizer; for adamw, beta1"),
    ROW("beta2", FIELD(optimizer.beta2), RESULT, MODEL, REAL(nullptr, 1e-6, 0.999999),
        "decay of adamw's mean of squared gradients (default 0.999)"),
    ROW("weight-decay", FIELD(optimizer.weight_decay), RESULT, MODEL, REAL("0.0001", 0, 1),
        "weight decay of convolution and linear weights"),
    ROW("norm-weight-decay", FIELD(optimizer.norm_decay), RESULT, MODEL, REAL("0", 0, 1),
        "weight decay of batch-norm parameters"),
    ROW("bias-weight-decay", FIELD(optimizer.bias_decay), RESULT, MODEL, REAL("0", 0, 1),
        "weight decay of convolution and linear biases"),
    ROW("accumulate", FIELD(accumulate), RESULT, MODEL, INT("1", 1, 4096),
        "average the gradients of this many batches in each step; multiplies the global batch size"),
    ROW("clip", FIELD(optimizer.clip), RESULT, MODEL, REAL(nullptr, 0, 1e9),
        "clip the gradient norm to this value; 0 = off"),
    ROW("ema", FIELD(ema), RESULT, MODEL, REAL(nullptr, 0, 0.999999),
        "also evaluate an exponential moving average of the model with this decay per step, e.g. 0.999; 0 = off"),
    ROW("label-smoothing", FIELD(label_smoothing), RESULT, MODEL, REAL("0", 0, 0.999),
        "fraction of the target probability that is spread evenly over all classes"),
    ROW("zero-gamma", FIELD(zero_gamma), RESULT, MODEL, CHOICE("yes", "no|yes"),
        "initialise the last batch norm of each residual block to 0, like torchvision's zero_init_residual"),
    ROW("bn", FIELD(bn), COMPARED, MODEL, CHOICE("local", "local|sync|averaged"),
        "batch-norm statistics: local = per worker; sync = over the global batch; averaged = per worker, but the "
        "running statistics are averaged after each epoch, even with a method such as gossip whose workers' models "
        "differ"),
    ROW("lr-batch", FIELD(lr_batch), COMPARED, MODEL, INT("256", 0, 1e9),
        "global batch size that --lr refers to; 0 turns the scaling off"),
    ROW("lr-schedule", FIELD(schedule), COMPARED, MODEL, CHOICE("step", "constant|step|cosine|polynomial"),
        "learning-rate schedule after the warm-up"),
    ROW("decay-epochs", FIELD(decay_epochs), COMPARED, MODEL, STRING(nullptr),
        "epochs after which the step schedule lowers the learning rate, e.g. 30,60,80 (default 1/3, 2/3 and 8/9 of the "
        "run)",
        .schedules = "step", CUSTOM(describe_decay)),
    ROW("decay-factor", FIELD(decay_factor), COMPARED, MODEL, REAL("0.1", 0, 1),
        "factor by which the step schedule multiplies the learning rate", .schedules = "step"),
    ROW("lr-end", FIELD(lr_end), COMPARED, MODEL, REAL("0", 0, 1e6),
        "final learning rate of the cosine and polynomial schedules; not scaled with the batch, but lowered like "
        "--warmup-lr",
        .schedules = "cosine|polynomial"),
    ROW("lr-power", FIELD(lr_power), COMPARED, MODEL, REAL("2", 0, 100), "exponent of the polynomial schedule",
        .schedules = "polynomial"),
    ROW("warmup-steps", FIELD(warmup_steps), COMPARED, MODEL, INT("0", 0, 1e12),
        "length of the linear learning-rate warm-up in steps; not rescaled by --change-workers"),
    ROW("warmup-epochs", FIELD(warmup_epochs), COMPARED, MODEL, REAL(nullptr, 0, 1e6),
        "length of the warm-up in epochs, instead of --warmup-steps"),
    ROW("warmup-lr", FIELD(warmup_lr), COMPARED, MODEL, REAL("0", 0, 1e6),
        "learning rate at the start of the warm-up; not scaled with the batch, but lowered to the scaled learning rate "
        "if it "
        "lies between that rate and a larger --lr"),
    ROW("lr-cap", FIELD(lr_cap), RESULT, MODEL, CHOICE("yes", "no|yes"),
        "whether the scaled learning rate limits the first and the final one", HIDDEN),

    ROW("overlap", FIELD(overlap), WORKERS | SUMMARY, "exchange", CHOICE(nullptr, OVERLAP_CHOICES),
        "overlap of communication and computation: none = exchange after the backward pass; bucket = exchange and "
        "update each bucket as soon as its gradients are ready; forward = also exchange during the next forward pass, "
        "in which each layer waits only for its own bucket (default bucket, except with MPI)"),
    ROW("bucket", CUSTOM(describe_bucket), COMPARED, "exchange", STRING(nullptr),
        "gradient bucket size in bytes; tensor = one bucket per tensor; all or 0 = one bucket " BUCKET_DEFAULT_TEXT),
    ROW("tiny-buckets", FIELD(joins_tiny), RESULT, "exchange", CHOICE(nullptr, "keep|join"), BUCKET_TINY_TEXT),
    ROW("wire", CUSTOM(describe_wire), RESULT, "exchange", STRING(nullptr),
        "wire format, which compresses the data that is sent, e.g. f16 or top-k:ratio=0.01; see chorale list (default "
        "f32, or the method's own)"),
    ROW("residuals", FIELD(residual_per_turn), RESULT, "exchange", CHOICE("shared", "shared|per-turn"),
        "how a worker stores the compression error that it adds to a later message (error feedback), if its gossip "
        "neighbours change from step to step: shared = in one vector for all neighbours; per-turn = in a separate "
        "vector for each step of the graph's repeating cycle, which takes more memory",
        HIDDEN),
    ROW("trace", FIELD(trace), LOCAL, "exchange", STRING(nullptr),
        "write each worker's timeline to this folder, which no other run may have used; view them at ui.perfetto.dev"),
    ROW("timing-skip", FIELD(timing_skip), LOCAL, "exchange", INT(nullptr, 0, 1e9),
        "initial steps to exclude from the timings (default 2; more on GPUs, fewer in very short runs)"),

    ROW("threads", FIELD(threads), SUMMARY, "device", INT(nullptr, 1, 4096),
        "compute threads per worker (default OMP_NUM_THREADS, otherwise the cores per worker)"),
    ROW("precision", FIELD(precision), RESULT, "device", CHOICE(nullptr, "f32|tf32|bf16|f16"),
        "precision of activations; weights and sums are always f32 (default bf16 on cuda, f16 on a GPU without bf16, "
        "f32 on the cpu)"),
    ROW("loss-scale", FIELD(loss_scale), RESULT, "device", REAL(nullptr, 1, 16777216),
        "loss scale for --precision=f16, a power of two (default 1024)"),
    ROW("loss-scaling", FIELD(dynamic_scale), RESULT, "device", CHOICE(nullptr, "fixed|dynamic"),
        "response to an overflow of f16: fixed = the run fails; dynamic = all workers skip that step and halve the "
        "loss scale (default dynamic, but fixed with --loss-scale, --overlap=forward, --platform or an asynchronous "
        "method)"),
    ROW("deterministic", FIELD(deterministic), SUMMARY, "device", FLAG, "use only bitwise reproducible CUDA kernels"),
    ROW("workspace", FIELD(workspace), LOCAL, "device", VALUE(SIZE, nullptr),
        "workspace limit of CUDA convolutions (default a quarter of the free GPU memory, from 256M to 4G)"),
    ROW("profile-out", FIELD(profile_out), LOCAL, "device", STRING(nullptr),
        "write the measured layer times to this new file, for --device=replay and chorale sim"),

    ROW("checkpoint", FIELD(checkpoint), WORKERS, "checkpoints", STRING(nullptr),
        "checkpoint interval: epoch, a number of steps, end or never (default epoch). Ctrl-C, SIGTERM and a "
        "scheduler's warning also save a checkpoint. With never, the run keeps no checkpoint, and no model except that "
        "of --save"),
    ROW("resume", FIELD(resume), WORKERS, "checkpoints", STRING(nullptr),
        "resume from the newest valid checkpoint in --out, or from this file or folder. You can resume with more "
        "--steps or --epochs only if the run was started with --lr-schedule=constant or --decay-epochs",
        .option.bare = "", CUSTOM(describe_resume)),
    ROW("change-workers", FIELD(change_workers), WORKERS, "checkpoints", FLAG,
        "allow --resume with a different worker count or batch size"),
    ROW("tolerate", FIELD(tolerate), WORKERS | SUMMARY, "checkpoints", INT("0", 0, 1023),
        "fault tolerance: the number of failed or hung workers that the run survives; synchronous methods with an "
        "allreduce continue from their last checkpoint"),
    ROW("max-restarts", FIELD(max_restarts), LOCAL, "checkpoints", INT("0", 0, 1e6),
        "with -n and --tolerate: total number of times that killed workers are restarted"),

    ROW("platform", FIELD(platform), LOCAL, "simulated time", STRING(nullptr),
        "train with simulated time on these clusters, given as platform files or bundled names such as "
        "ethernet-1g,ethernet-10g. All workers then run in one process and share its --threads"),
    ROW("peers", FIELD(peers), SUMMARY, "simulated time", STRING(nullptr),
        "measure the step time of one real worker, whose peers are emulated on the links of this platform. The run "
        "learns nothing, and keeps no model"),
    ROW("profile", FIELD(timed_profile), LOCAL, "simulated time", STRING(nullptr),
        "compute times and gradient size for the simulated clock, as a profile file or a bundled name such as "
        "p100-fp32 (default: measure --model on this host)"),
    ROW("reduce-on", .type = NO_FIELD, LOCAL, "simulated time", CHOICE(nullptr, "platform|gpu"),
        "where the simulated reductions run, as in chorale sim train (default: gpu for a GPU's --profile)"),
    ROW("eval-workers", FIELD(eval_workers), LOCAL, "simulated time", INT("8", 0, 1024),
        "number of workers, evenly spaced by rank, whose local models are tested in the last evaluation"),
    ROW("meetings", FIELD(meetings), SUMMARY, "simulated time", STRING(nullptr),
        "replay an asynchronous run from the file meetings.txt in its output folder, which lists the workers of each "
        "exchange. Without --platform, the replay runs on real workers and uses the original run's --threads"),
    ROW("add-times", FIELD(add_times), LOCAL, "simulated time", STRING(nullptr),
        "output folder of a finished run: compute how long that run would take with the given --platform and --inject, "
        "and add these times to its results without training again"),

    /* These values are not parsed here. They are listed so that they are compared and saved like the options above. */
    {.option.key = "seed", FIELD(seed), .uses = RESULT, VALUE(INT, nullptr)},
    {.option.key = "data-rules", FIELD(data_rules), .uses = RESULT, VALUE(INT, nullptr)},
    {.option.key = "nodes", CUSTOM(describe_layout), .uses = COMPARED},
    {.option.key = "nodes", CUSTOM(describe_nodes), .uses = SUMMARY},
    {.option.key = "sites", CUSTOM(describe_sites), .uses = SUMMARY},
    {.option.key = "inject", CUSTOM(describe_inject), .uses = WORKERS | SUMMARY},
    {.option.key = "allreduce: contents of its files", CUSTOM(describe_spec_files), .uses = COMPARED},
};
enum { ROWS = countof(table) };

const struct option *settings_options(void)
{
    static struct option options[ROWS + 1];
    for (size_t k = 0, count = 0; k < ROWS; k++)
        if (table[k].option.help != nullptr)
            options[count++] = table[k].option;
    return options;
}

/* ---- parsing ---- */

static long long parsed_integer(const struct option_values *options, const struct option *option)
{
    if (option->type == OPTION_CHOICE)
        return choice_index(option->choices, option_text(options, option->key));
    if (option->type == OPTION_SIZE)
        return (long long)option_size(options, option->key);
    return option->type == OPTION_FLAG ? option_flag(options, option->key) : option_int(options, option->key);
}

static void fill_field(const struct option_values *options, const struct setting *row, void *field)
{
    if (row->type == BOOL_FIELD)
        *(bool *)field = parsed_integer(options, &row->option) != 0;
    else if (row->type == INT_FIELD)
        *(int *)field = (int)parsed_integer(options, &row->option);
    else if (row->type == U64_FIELD)
        *(uint64_t *)field = (uint64_t)parsed_integer(options, &row->option);
    else if (row->type == REAL_FIELD)
        *(double *)field = option_real(options, row->option.key);
    else
        *(const char **)field = option_text(options, row->option.key);
}

const char *settings_unused_by_schedule(const struct option_values *options)
{
    for (const struct setting *row = table; row < table + ROWS; row++)
        if (row->schedules != nullptr && option_given(options, row->option.key) &&
            choice_index(row->schedules, option_text(options, "lr-schedule")) < 0)
            return row->option.key;
    return nullptr;
}

/* SGD's rate would make AdamW diverge, and the linear scaling rule does not hold for it. */
static enum status resolve_optimizer(const struct option_values *options, struct train_settings *settings)
{
    struct optimizer_settings *optimizer = &settings->optimizer;
    if (optimizer->rule != UPDATE_ADAMW && option_given(options, "beta2"))
        return fail(STATUS_USAGE, "--beta2: --optimizer=%s does not use this option; remove it, or use adamw",
                    option_text(options, "optimizer"));
    if (optimizer->rule != UPDATE_ADAMW)
        return STATUS_OK;
    if (optimizer->momentum >= 1)
        return fail(STATUS_USAGE, "--momentum=1: adamw would ignore all gradients; use a value below 1");
    if (!option_given(options, "beta2"))
        optimizer->beta2 = 0.999;
    if (!option_given(options, "weight-decay"))
        optimizer->weight_decay = 0.01;
    if (!option_given(options, "lr"))
        settings->lr = 0.001;
    if (!option_given(options, "lr-batch"))
        settings->lr_batch = 0;
    return STATUS_OK;
}

static enum status resolve_method(struct train_settings *settings)
{
    TRY(spec_use_pages(&settings->spec, wire_format_page(&settings->wire)));
    spec_canonical(&settings->spec, &settings->typed_method);
    TRY(text_check(&settings->typed_method));
    return spec_resolve(&settings->spec, !optimizer_needs_squares(&settings->optimizer));
}

static enum status resolve_schedule(const struct option_values *options, struct train_settings *settings)
{
    const char *unused = settings_unused_by_schedule(options);
    if (unused != nullptr)
        return fail(STATUS_USAGE, "--%s: --lr-schedule=%s does not use this option; remove it", unused,
                    option_text(options, "lr-schedule"));
    if (option_given(options, "warmup-lr") && settings->warmup_steps == 0 && settings->warmup_epochs == 0)
        return fail(STATUS_USAGE, "--warmup-lr: there is no warm-up: add --warmup-steps or --warmup-epochs");
    if (settings->steps > 0)
        settings->epochs = 0;
    return STATUS_OK;
}

static enum status resolve_exchange(const struct option_values *options, struct train_settings *settings)
{
    const struct spec *spec = &settings->spec;
    const bool is_plain_mpi = spec->kind == SPEC_EXTERNAL && !settings->on_device;
    if (!option_given(options, "overlap"))
        settings->overlap = is_plain_mpi ? OVERLAP_NONE : OVERLAP_BUCKET;
    if (!option_given(options, "tiny-buckets"))
        settings->joins_tiny = settings->times_gpu;
    const size_t usual = bucket_default(settings->overlap, settings->times_gpu);
    TRY(bucket_parse(option_text(options, "bucket"), usual, &settings->bucket));
    TRY(wire_format_parse(traffic_wire(spec, option_text(options, "wire")), &settings->wire));
    /* A resumed run may have begun in a release that had no check. */
    settings->wire.is_unchecked |= settings->resumes && !option_given(options, "change-workers");
    return STATUS_OK;
}

static enum status check_forward_overlap(const struct train_settings *settings)
{
    if (settings->overlap != OVERLAP_FORWARD)
        return STATUS_OK;
    if (settings->optimizer.clip > 0)
        return fail(STATUS_REFUSED, "--overlap=forward: --clip needs the whole gradient before the first update: use "
                                    "--overlap=bucket, or --clip=0");
    if (spec_gathers(&settings->spec))
        return fail(STATUS_REFUSED,
                    "--overlap=forward: an asynchronous method exchanges whole models: remove the option");
    return STATUS_OK;
}

static bool is_asynchronous(const struct train_settings *settings)
{
    return settings->meetings != nullptr || settings->live;
}

bool settings_learn(const struct train_settings *settings)
{
    return settings->profile == nullptr && settings->peers == nullptr;
}

bool settings_can_skip_steps(const struct train_settings *settings)
{
    return !is_asynchronous(settings) && settings->overlap != OVERLAP_FORWARD && settings->platform == nullptr;
}

static enum status resolve_loss_scale(const struct option_values *options, struct train_settings *settings)
{
    const bool f16 = settings->precision == PRECISION_F16, given = option_given(options, "loss-scale");
    int exponent;
    if (!option_given(options, "loss-scaling"))
        settings->dynamic_scale = f16 && !given && settings_can_skip_steps(settings);
    if (!f16 && (given || settings->dynamic_scale))
        return fail(STATUS_USAGE, "--%s: %s needs no loss scaling; remove the option, or use --precision=f16",
                    given ? "loss-scale" : "loss-scaling", precision_name(settings->precision));
    if (settings->dynamic_scale && is_asynchronous(settings))
        return fail(STATUS_REFUSED, "--loss-scaling=dynamic: asynchronous workers share no steps to skip: use fixed");
    if (settings->dynamic_scale && settings->platform != nullptr)
        return fail(STATUS_REFUSED, "--loss-scaling=dynamic: the workers of --platform skip no steps: use fixed");
    if (settings->dynamic_scale && settings->overlap == OVERLAP_FORWARD)
        return fail(STATUS_REFUSED, "--overlap=forward: dynamic loss scaling needs the whole gradient before the first "
                                    "update: use --loss-scaling=fixed or --overlap=bucket");
    if (!given)
        settings->loss_scale = f16 ? 1024 : 1;
    if (frexp(settings->loss_scale, &exponent) != 0.5)
        return fail(STATUS_USAGE, "--loss-scale=%g: not a power of two; try 512 or 1024", settings->loss_scale);
    return STATUS_OK;
}

static enum status resolve_precision(const struct option_values *options, struct train_settings *settings)
{
    if (settings->on_device && !option_given(options, "precision"))
        return STATUS_OK; /* see settings_use_device() */
    if (!settings->on_device && settings->precision != PRECISION_F32)
        return fail(STATUS_REFUSED, "--precision=%s: --device=%s %s; remove the option, or use --device=cuda",
                    precision_name(settings->precision), settings->backend->name,
                    settings->profile != nullptr ? "computes nothing" : "computes in f32");
    return resolve_loss_scale(options, settings);
}

enum status settings_use_device(struct train_settings *settings, const struct device *device)
{
    if (!option_given(settings->options, "precision"))
        settings->precision = device->lacks_bf16 ? PRECISION_F16 : PRECISION_BF16;
    return resolve_loss_scale(settings->options, settings);
}

int settings_loaders(const struct host_cpus *cpus, const struct layout *hosts, int rank, double quota)
{
    constexpr int FEEDING_THREADS = 2; /* one enqueues the steps, and one drives the exchanges */
    int neighbours = 1, sharers = 1;
    for (int r = 0; r < hosts->workers; r++) {
        const bool near = r != rank && hosts->node_of[r] == hosts->node_of[rank];
        neighbours += near;
        sharers += near && host_cpus_equal(&cpus[r], &cpus[rank]);
    }
    const int mine = host_cpus_count(&cpus[rank]); /* 0 on a machine with more than HOST_CPUS */
    const int share = (mine > 0 ? mine : host_cores()) / sharers;
    const int usable = quota > 0 && quota / neighbours < share ? (int)(quota / neighbours) : share;
    return usable > FEEDING_THREADS ? usable - FEEDING_THREADS : 1;
}

/* Reject options that the device would ignore. Accept --augment anyway, because a --recipe preset can set it. */
static enum status check_device(const struct option_values *options, const struct train_settings *settings)
{
    const char *device = settings->backend->name;
    if (settings->profile != nullptr &&
        (settings->data != nullptr || option_given(options, "loaders") || settings->holdout > 0))
        return fail(STATUS_REFUSED, "--%s: --device=replay reads no images; remove the option",
                    settings->data != nullptr ? "data"
                    : settings->holdout > 0   ? "holdout"
                                              : "loaders");
    if (settings->profile != nullptr && settings->ema > 0)
        return fail(STATUS_REFUSED, "--ema: --device=replay has no model to average; remove the option");
    if (settings->profile != nullptr && (settings->init != nullptr || settings->save != nullptr))
        return fail(STATUS_REFUSED, "--%s: --device=replay has no weights; remove the option",
                    settings->init != nullptr ? "init" : "save");
    if (settings->keep_last && !settings->backend->partial)
        return fail(STATUS_REFUSED, "--last=keep: --device=%s computes only full batches; use --last=drop", device);
    if (settings->residual_per_turn && settings->platform != nullptr)
        return fail(STATUS_REFUSED, "--residuals=per-turn: simulated workers share residuals; remove the option");
    if (!settings->on_device && option_given(options, "workspace"))
        return fail(STATUS_REFUSED,
                    "--workspace: --device=%s has no workspace; remove the option, or use --device=cuda", device);
    if (settings->profile_out == nullptr)
        return STATUS_OK;
    if (settings->backend->profile == nullptr)
        return fail(STATUS_REFUSED, "--profile-out=%s: --device=%s measures no layer times", settings->profile_out,
                    device);
    return output_check_new("--profile-out", settings->profile_out);
}

/* Name the kind of run if it cannot be resumed, or return NULL. */
static const char *run_without_checkpoints(const struct train_settings *settings)
{
    if (settings->profile != nullptr)
        return "--device=replay trains no model, so it";
    if (settings->peers != nullptr)
        return "--peers trains no model, so it";
    if (settings->meetings != nullptr)
        return "a run with --meetings";
    return settings->platform != nullptr && spec_gathers(&settings->spec) ? "a simulated asynchronous run" : nullptr;
}

static enum status resolve_checkpoint(struct train_settings *settings)
{
    long long steps = 0;
    if (settings->change_workers && settings->resume == nullptr)
        return fail(STATUS_USAGE, "--change-workers requires --resume");
    const bool opts_out = settings->checkpoint != nullptr && strcmp(settings->checkpoint, "never") == 0;
    const char *without = run_without_checkpoints(settings);
    settings->keeps_model = settings_learn(settings) && !opts_out;
    if (settings->checkpoint == nullptr)
        settings->checkpoint = without == nullptr ? "epoch" : "never";
    const char *when = settings->checkpoint;
    if (choice_index("epoch|end|never", when) < 0 && (parse_int(when, &steps) < 0 || steps < 1))
        return fail(STATUS_USAGE, "--checkpoint=%s: expected epoch, a number of steps, end, or never", when);
    settings->checkpoint_steps = (uint64_t)steps;
    settings->has_checkpoints = strcmp(when, "never") != 0;
    settings->saves_on_signal = settings->keeps_model || settings->save != nullptr;
    if (without != nullptr && (settings->resume != nullptr || settings->has_checkpoints))
        return fail(STATUS_REFUSED, "--%s: %s has no checkpoints: remove the option",
                    settings->resume != nullptr ? "resume" : "checkpoint", without);
    return STATUS_OK;
}

static enum status check_tolerate(const struct train_settings *settings)
{
    if (settings->max_restarts > 0 && settings->tolerate == 0)
        return fail(STATUS_USAGE, "--max-restarts requires --tolerate");
    if (settings->tolerate > 0 && spec_library(&settings->spec) != nullptr)
        return fail(STATUS_REFUSED, "--tolerate: MPI and NCCL cannot drop a worker: use another --allreduce");
    return STATUS_OK;
}

static enum status resolve_meetings(struct train_settings *settings)
{
    if (settings->meetings == nullptr)
        return STATUS_OK;
    /* This comes after the choice of buckets, which must be those of the simulated run. */
    settings->overlap = OVERLAP_NONE;
    if (settings->tolerate > 0)
        return fail(STATUS_REFUSED, "--tolerate: the list of --meetings needs all its workers: remove the option");
    if (settings->ema > 0)
        return fail(STATUS_REFUSED, "--ema: a run with --meetings keeps no moving average: remove the option");
    if (settings->profile != nullptr)
        return fail(STATUS_REFUSED, "--meetings: --device=replay has no result to replay: use --device=cpu");
    return STATUS_OK;
}

static enum status resolve_live(struct train_settings *settings)
{
    if (!settings->live)
        return STATUS_OK;
    settings->overlap = OVERLAP_NONE; /* as in a repeat, and with its buckets */
    if (settings->ema > 0)
        return fail(STATUS_REFUSED, "--ema: asynchronous workers keep no moving average: remove the option");
    if (settings->change_workers)
        return fail(STATUS_REFUSED,
                    "--change-workers: an asynchronous run resumes only with the same workers and batch: "
                    "remove the option, or start a new run with --init=CHECKPOINT");
    return STATUS_OK;
}

static enum status resolve_eval(const char *when, struct train_settings *settings)
{
    const int word = choice_index("epoch|end|never", when);
    long long steps = 0;
    if (word < 0 && (parse_int(when, &steps) < 0 || steps < 1))
        return fail(STATUS_USAGE, "--eval=%s: expected epoch, a number of steps, end, or never", when);
    settings->eval = word < 0 ? EVAL_STEPS : (unsigned)word;
    settings->eval_steps = (uint64_t)steps;
    return STATUS_OK;
}

static bool has_parsed_value(const struct option_values *options, const struct setting *row)
{
    const bool is_option = option_find(options->table, row->option.key) != nullptr;
    return row->type != NO_FIELD && is_option && option_text(options, row->option.key) != nullptr;
}

enum status settings_parse(const struct option_values *options, struct train_settings *settings)
{
    settings->options = options;
    for (const struct setting *row = table; row < table + ROWS; row++)
        if (has_parsed_value(options, row))
            fill_field(options, row, (char *)settings + row->offset);
    if (settings->data_rules == 0)
        settings->data_rules = DATA_RULES_NEWEST;
    settings->live = spec_gathers(&settings->spec) && settings->platform == nullptr && settings->meetings == nullptr;
    TRY(data_shard_parse(option_text(options, "shard"), &settings->shard, &settings->shard_alpha));
    TRY(resolve_eval(option_text(options, "eval"), settings));
    TRY(resolve_optimizer(options, settings));
    TRY(resolve_schedule(options, settings));
    TRY(resolve_exchange(options, settings));
    TRY(resolve_method(settings));
    TRY(check_forward_overlap(settings));
    TRY(resolve_precision(options, settings));
    TRY(check_device(options, settings));
    TRY(check_tolerate(settings));
    TRY(resolve_meetings(settings));
    TRY(resolve_live(settings));
    return resolve_checkpoint(settings);
}

void settings_release(struct train_settings *settings)
{
    spec_release(&settings->spec);
    text_release(&settings->typed_method);
    wire_format_release(&settings->wire);
}

/* ---- recording and comparing ---- */

static double field_number(const struct train_settings *settings, const struct setting *row)
{
    const void *field = (const char *)settings + row->offset;
    if (row->type == BOOL_FIELD)
        return *(const bool *)field;
    if (row->type == INT_FIELD)
        return *(const int *)field;
    return row->type == U64_FIELD ? (double)*(const uint64_t *)field : *(const double *)field;
}

/* Format the option's effective value into `text`. An unset string option yields "". */
static const char *value_text(const struct train_settings *settings, const struct setting *row, struct text *text)
{
    const char *choices = row->option.type == OPTION_FLAG ? "no|yes" : row->option.choices;
    text_clear(text);
    if (row->describe != nullptr) {
        row->describe(settings, text);
    } else if (row->type == STRING_FIELD) {
        const char *string = *(const char *const *)((const char *)settings + row->offset);
        text_add(text, string != nullptr ? string : "");
    } else if (choices != nullptr) {
        for (int index = (int)field_number(settings, row); index > 0; index--)
            choices += strcspn(choices, "|") + 1;
        text_add_bytes(text, choices, strcspn(choices, "|"));
    } else {
        text_add_real(text, field_number(settings, row), 17);
    }
    return text_string(text);
}

/* Convert an option's value to JSON. An option that is unset and has no default becomes null. */
static json_t *typed_json(const struct train_settings *settings, const struct setting *row, const char *value)
{
    if (row->type == BOOL_FIELD && choice_index("no|yes", value) >= 0)
        return json_boolean(field_number(settings, row) != 0);
    if (row->type == NO_FIELD || row->type == STRING_FIELD || row->option.choices != nullptr)
        return value[0] != '\0' ? json_name(value) : json_null();
    const double number = field_number(settings, row);
    if (row->type != REAL_FIELD)
        return json_integer((json_int_t)number);
    return number != 0 || row->option.default_text != nullptr ? json_number(number) : json_null();
}

static json_t *record(const struct train_settings *settings, unsigned use)
{
    json_t *object = json_object();
    struct text text = {};
    for (const struct setting *row = table; row < table + ROWS; row++) {
        char key[64];
        if ((row->uses & use) == 0)
            continue;
        (void)snprintf(key, sizeof key, "%s", row->option.key);
        for (char *dash; use == SUMMARY && (dash = strchr(key, '-')) != nullptr;)
            *dash = '_';
        const char *value = value_text(settings, row, &text);
        json_t *json = text.failed ? nullptr : use == SUMMARY ? typed_json(settings, row, value) : json_name(value);
        object = JSON_EXTEND(object, {key, json});
    }
    text_release(&text);
    return object;
}

json_t *settings_for_checkpoint(const struct train_settings *settings)
{
    return record(settings, CHECKPOINT);
}

json_t *settings_for_summary(const struct train_settings *settings)
{
    return record(settings, SUMMARY);
}

static enum status report_mismatch(struct job *job, const char *key, const char *value, int rank)
{
    char first[256] = "", other[256];
    (void)snprintf(first, sizeof first, "%s", value[0] != '\0' ? value : "(unset)");
    memcpy(other, first, sizeof other);
    TRY(job_broadcast(job, 0, first, sizeof first));
    TRY(job_broadcast(job, rank, other, sizeof other));
    return fail(STATUS_MISMATCH,
                "--%s=%s on rank 0, %s on rank %d: start all workers with the same options and the same program", key,
                first, other, rank);
}

enum status settings_agree(const struct train_settings *settings, struct job *job)
{
    uint64_t hash[ROWS] = {};
    struct text text = {};
    enum status status;
    int differing = -1, rank = -1;
    for (size_t k = 0; k < ROWS; k++) {
        const char *value = (table[k].uses & WORKERS) != 0 ? value_text(settings, &table[k], &text) : "";
        hash[k] = hash_bytes(HASH_START, value, strlen(value));
    }
    TRY_TO(done, text_check(&text));
    TRY_TO(done, together_equal(job, hash, sizeof hash, &differing));
    for (size_t k = 0; differing >= 0 && k < ROWS; k++) {
        TRY_TO(done, together_equal(job, &hash[k], sizeof hash[k], &rank));
        if (rank >= 0)
            TRY_TO(done, report_mismatch(job, table[k].option.key, value_text(settings, &table[k], &text), rank));
    }
done:
    text_release(&text);
    return status;
}
