/* settings.h - the options of a training run.
 *
 * One table in settings.c drives parsing, --help, summary.json, and the comparisons between workers and with a
 * checkpoint. To add an option, add a field here and a row there.
 */
#ifndef CHORALE_NN_TRAIN_SETTINGS_H
#define CHORALE_NN_TRAIN_SETTINGS_H

#include <stddef.h>
#include <stdint.h>

#include "algos/plan/overlap.h"
#include "algos/spec.h"
#include "base/formats/json.h"
#include "base/option.h"
#include "comm/collective/comm.h"
#include "comm/machine/host.h"
#include "comm/transport/inject.h"
#include "nn/backend.h"
#include "nn/data/order.h"
#include "nn/train/step/learning_rate.h"
#include "nn/train/step/optimizer.h"

struct weights;

struct train_settings {
    /* Option values, described by the help texts in settings.c. Strings point into `options`. */
    const char *model, *data, *augment, *recipe, *init, *save;
    enum data_shard shard;
    double shard_alpha; /* SHARD_DIRICHLET only */
    bool check_data, keep_last, lr_cap, residual_per_turn;
    int image_size; /* 0 lets the data set decide; see data_size() */
    int batch, accumulate, loaders, threads;
    uint64_t seed, steps;
    double epochs; /* 0 if --steps is given */
    struct optimizer_settings optimizer;
    enum rate_schedule schedule;
    double lr, lr_end, lr_power, decay_factor, warmup_lr, warmup_epochs;
    uint64_t lr_batch, warmup_steps;
    const char *decay_epochs;
    double ema; /* 0 = off */
    double label_smoothing, loss_scale;
    enum overlap overlap;
    bool dynamic_scale, zero_gamma, joins_tiny, deterministic, change_workers, json;
    enum { BN_LOCAL, BN_SYNC, BN_AVERAGED } bn;
    int holdout, eval_images, eval_workers;
    const char *platform; /* if set, the workers are replicas (replicas.h) */
    const char *peers;    /* if set, this process is rank 0 among emulated workers (comm/peers/peers.h) */
    const char *timed_profile, *add_times;
    enum precision precision;
    uint64_t workspace, timing_skip;
    const char *out, *trace, *profile_out, *checkpoint, *meetings;
    int tolerate, max_restarts;
    const char *resume; /* NULL starts a new run; "" resumes from `out` */

    /* settings_parse() derives these fields. */
    const struct option_values *options;
    struct text typed_method; /* the canonical spelling of `spec` before its open options were resolved */
    size_t bucket;            /* bytes, BUCKET_WHOLE or BUCKET_TENSOR */
    struct wire_format wire;
    enum { EVAL_EPOCH, EVAL_END, EVAL_NEVER, EVAL_STEPS } eval;
    uint64_t eval_steps;
    uint64_t checkpoint_steps; /* 0 unless --checkpoint is a number */
    bool has_checkpoints;
    bool saves_on_signal; /* a checkpoint, or else the model */
    bool keeps_model;     /* the run's folder gets the final model */
    bool live;            /* real workers find their partners as they go (live.h) */

    /* The caller must set these fields before calling settings_parse(). */
    struct spec spec; /* parsed --allreduce: an algorithm such as ring, or a training method such as gossip */
    const struct backend_ops *backend;
    const char *profile;           /* file of compute times for --device=replay, or NULL */
    const struct weights *weights; /* read from --init, or NULL */
    bool on_device;
    bool times_gpu;        /* the device is a GPU, or replays a GPU's times */
    int data_rules;        /* from inherit_options(); see data_request. settings_parse() turns 0 into the newest. */
    int first_version;     /* from inherit_options(): the format of the run's first checkpoint; 0 = this version's */
    bool resumes;          /* inherit_finds_checkpoint() */
    const char *inherited; /* the options that inherit_options() reported, or NULL */

    /* After joining the job, the caller sets these fields and fills in the defaults of `threads` and `loaders`. */
    const struct layout *layout;
    const struct inject *inject; /* may be NULL */
};

/* Return the table for option_parse(). The caller must define --seed, --nodes and --inject itself. Not thread-safe. */
const struct option *settings_options(void);
/* Fill the fields, resolve dependent defaults and reject conflicting options. `options` must outlive the settings. */
enum status settings_parse(const struct option_values *options, struct train_settings *settings);
/* False if the run only measures times, so that its losses and weights mean nothing. */
bool settings_learn(const struct train_settings *settings);
/* True if the workers could skip a step together, as dynamic loss scaling does. */
bool settings_can_skip_steps(const struct train_settings *settings);
/* With `on_device`, call this once the GPU is open. It resolves the precision and the loss scale. */
enum status settings_use_device(struct train_settings *settings, const struct device *device);
/* Return the default of --loaders with a GPU. Workers of a host that have the same CPUs divide them equally.
 * Each worker leaves two of its share to the threads that feed the GPU.
 * `cpus` is indexed by rank, and `quota` is host_cpu_quota(). */
int settings_loaders(const struct host_cpus *cpus, const struct layout *hosts, int rank, double quota);
void settings_release(struct train_settings *settings); /* also needed after a failed parse */

/* Return the key of an option that the user set but that the chosen --lr-schedule ignores, or NULL. */
const char *settings_unused_by_schedule(const struct option_values *options);

/* Collective. Returns STATUS_MISMATCH with the first option that differs between workers. */
enum status settings_agree(const struct train_settings *settings, struct job *job);
/* Return the options as a new JSON object, or NULL if out of memory. For a checkpoint all values are strings. */
json_t *settings_for_checkpoint(const struct train_settings *settings);
json_t *settings_for_summary(const struct train_settings *settings);

#endif
