/* trainer.h - the state of one worker's run, or the state that replicas share. It is private to nn/train. */
#ifndef CHORALE_NN_TRAIN_TRAINER_H
#define CHORALE_NN_TRAIN_TRAINER_H

#include <limits.h>

#include "base/memory.h"
#include "comm/bootstrap/together.h"
#include "nn/arena.h"
#include "nn/data/loader.h"
#include "nn/train/evaluate.h"
#include "nn/train/files/metrics.h"
#include "nn/train/step/acts.h"
#include "nn/train/step/loss_scale.h"
#include "nn/train/train.h"

/* Counters that continue across a resume. */
struct run_counters {
    double wait_s;  /* time that this worker waited for images */
    size_t skipped; /* images that failed to decode */
    struct codec_statistics wire;
};

/* The --init of the run's first step. It continues across a resume. */
struct run_init {
    uint64_t hash;       /* of the weights */
    char path[PATH_MAX]; /* empty if the run began with random values */
};

struct trainer {
    const struct train_request *request;
    const struct train_settings *settings;
    struct job *job;
    struct region memory;
    bool exact;            /* all workers hold identical parameters, unlike in gossip */
    uint64_t first, steps; /* first step to run (0 unless resumed), and total number of steps */
    bool is_interrupted;   /* a signal has stopped a run without checkpoints, which now saves its model */
    char started[32];      /* wall-clock time */
    struct text folder;
    FILE *log; /* metrics.jsonl; NULL except on rank 0 */

    struct data *data; /* NULL with --device=replay, which reads no images */
    uint64_t contents; /* hash of a sample of the images */
    struct training_set training_set;
    struct data_order order;
    uint32_t *by_label; /* sample indices in share order; `order` borrows this array */
    double skew;        /* see data_order_skew(); NAN unless the shares depend on the labels */

    struct model *model;
    struct run_init init;
    struct backend *backend;
    struct arena_space space;
    struct optimizer *optimizer; /* NULL with --device=replay, which skips updates */
    float *state;                /* running statistics of the batch norms; with --ema, their moving average follows */
    size_t state_count;          /* elements of `state` */
    float *ema;                  /* moving average of the parameters; NULL without --ema */
    struct learning_rate rate;
    struct loss_scale loss_scale; /* changes only with --loss-scaling=dynamic */
    struct text device_name;      /* empty without a GPU */
    int workers_per_gpu;

    struct method_plan *plan;
    struct bucket *bucket;
    size_t buckets;
    struct plan_ending ending;
    struct acts *acts; /* owns the parameters and the other vectors */
    struct exchanges *exchanges;
    struct worker_sums sums; /* allreduce for --bn=sync */
    struct text decided;     /* algorithms that --allreduce=auto or a similar selector chose */

    /* Replicas have these instead of `acts`, `exchanges` and `state`. */
    struct ensemble *ensemble;
    float **states;                    /* each worker's running statistics */
    struct exchange_feedback feedback; /* private to worker_state.c */

    struct meetings *meetings; /* the list of --meetings, or NULL */
    uint64_t meetings_hash;
    struct repeat *repeat; /* private to repeat.c; NULL unless real workers follow that list */
    bool *alive;           /* one flag per rank, and false beyond the job's; NULL unless workers can die in the list */
    struct live *live;     /* private to live.c; NULL unless settings->live is set */

    struct stepper *stepper;     /* private to steps.c */
    struct epoch_copies *copies; /* private to epoch_copies.c */
    struct metrics *metrics;
    struct timeline *timeline;    /* NULL without --trace */
    struct run_counters counters; /* use summary_counters() to get the totals over all workers */
    struct evaluation_results results;
};

/* ---- trainer.c ---- */

/* Collective. Set up the plan, output folder, data, model and data order. Call trainer_close() even after a failure. */
enum status trainer_prepare(const struct train_request *request, struct trainer *trainer);
/* The same for train_test(): only the data and the model. */
enum status trainer_prepare_test(const struct train_request *request, struct trainer *trainer);
/* Write the initial values, which come from the seed and from --init, in PyTorch's element order. */
void trainer_initial_values(const struct trainer *trainer, float *parameters, float *state);
/* Compute the run length in steps and the learning-rate schedule. */
enum status trainer_plan_steps(struct trainer *trainer);
enum status trainer_open_backend(const struct trainer *trainer, int threads, struct backend **backend);
/* Collective. Check that this host has room for so many backends and vectors, and for the workers' residuals.
 * An error is clearer than an OOM kill. For replicas on a GPU, check that the GPU has room for the vectors. */
enum status trainer_check_memory(const struct trainer *trainer, int workers, int backends, int vectors);
/* Copy a vector between an arena and host memory, where it has PyTorch's element order. */
enum status trainer_to_native(const struct trainer *trainer, const float *values, float *arena);
enum status trainer_to_canonical(const struct trainer *trainer, const float *arena, float *values);
void trainer_report_start(const struct trainer *trainer);
void trainer_close(struct trainer *trainer); /* leaves `folder` to the caller */

/* A live run numbers its workers as in generation 0, and any other run by their present ranks. */
int trainer_worker(const struct trainer *trainer, int rank);
int trainer_rank_of(const struct trainer *trainer, int worker); /* -1 if the worker is missing, or dead in a live run */

bool trainer_checkpoint_due(const struct trainer *trainer, uint64_t steps); /* after so many finished steps */
bool trainer_got_sigterm(const struct trainer *trainer);                    /* or a signal that acts like it */
/* On rank 0, note that a signal has stopped the run after `steps` steps, and how to resume it. */
void trainer_report_halt(const struct trainer *trainer, uint64_t steps);
/* Record that the model is not finite after `steps` steps, and return the error. All workers must call it. */
enum status trainer_model_diverged(const struct trainer *trainer, uint64_t steps);

/* Always false among emulated peers, where there is nothing to average or to evaluate. */
bool trainer_epoch_ends(const struct trainer *trainer, uint64_t step);
/* Return true if the workers average their running statistics after each epoch and at the end. */
bool trainer_averages_statistics(const struct trainer *trainer);
bool trainer_defers_statistics(const struct trainer *trainer); /* they are averaged only after the last step */
/* True if running statistics that are averaged at all are averaged right after `step`. */
bool trainer_statistics_due(const struct trainer *trainer, uint64_t step);

/* A worker's elapsed time, CPU time, time spent waiting for a CPU, and time spent issuing messages (comm.h). */
struct worker_time {
    double wall_s, run_s, wait_s, issue_s;
};
struct worker_time trainer_time_start(const struct trainer *trainer);
struct worker_time trainer_time_since(const struct trainer *trainer, struct worker_time start);

/* ---- trainer_data.c ---- */

/* Collective. Open the data set, compare it among the workers, and check the parts that will be used. */
enum status trainer_open_data(struct trainer *trainer, bool only_tests);
/* Collective. Count the training or the test images in use, without those that any worker has failed to decode. */
enum status trainer_count_usable(const struct trainer *trainer, bool test, size_t *usable);

/* ---- steps.c ---- */

enum status steps_open(struct trainer *trainer);
void steps_close(struct trainer *trainer); /* close the backend first: it might still be reading a batch */
/* What a step waits for before its time is taken. */
enum step_end {
    STEP_END_EARLY,    /* nothing more than the next step needs; a GPU and exchanges can still be working */
    STEP_END_COMPUTED, /* also the GPU */
    STEP_END_UPDATED,  /* also the parameters, which --overlap=forward otherwise leaves to the next pass */
    STEP_END_COMPLETE, /* also all exchanges and all other workers, so that a pause can follow */
};
/* Run one step. A non-finite gradient is an error. */
enum status steps_run(struct trainer *trainer, uint64_t step, enum step_end end);
/* Wait for the GPU and the exchanges of the latest step, outside its time. */
enum status steps_drain(struct trainer *trainer, uint64_t step);
/* Run the acts that follow the last step, such as applying the last gradient of double buffering. */
enum status steps_finish(struct trainer *trainer);
/* Fail because the loss is not finite, or else because the gradient is not. */
enum status steps_not_finite(const struct trainer *trainer, uint64_t step, double loss);
/* The wait for images counts from this step on. The first batch is always late, and would make a cell look starved. */
uint64_t steps_first_wait(const struct trainer *trainer);
/* Write failure.json to the run's folder, so that scripts can tell divergence from other errors. Any worker may call. */
void steps_record_divergence(const struct trainer *trainer, uint64_t step);
/* Exclude the time since the last step from the next step's timing. */
void steps_restart_clock(struct trainer *trainer);
/* Fail if a loss of this worker was not finite. */
enum status steps_check_loss(const struct trainer *trainer);
double steps_images_per_s(const struct trainer *trainer); /* 0 until a step has been timed */

/* A live run has no steps of its own, and uses these parts. `step` names the pass in errors and traces. */
struct batch_result {
    double loss, compute_s;
};
/* Wait for this worker's next batch. *batch is NULL with --device=replay. */
enum status steps_load(struct trainer *trainer, uint64_t step, const struct batch **batch);
/* Compute that batch's gradient, and wait for the GPU. A loss that is not finite is an error. */
enum status steps_compute(struct trainer *trainer, uint64_t step, const struct batch *batch, const float *parameters,
                          float *gradient, struct batch_result *result);
/* Wait for the GPU, and fail unless all updates and sums were finite. */
enum status steps_check_finite(struct trainer *trainer, uint64_t step);
/* On rank 0, log and report the next step. `row` has the loss, times and bytes as means over the workers. */
enum status steps_record(struct trainer *trainer, struct step_row row);

struct loader_request steps_loader_request(const struct trainer *trainer);
struct acts_request steps_acts_request(const struct trainer *trainer); /* without `screen` */
struct acts_screen steps_screen(struct trainer *trainer);
/* Call the progress callback on rank 0. The other workers do not time out, even if the callback blocks. */
void steps_report(const struct trainer *trainer, const struct train_progress *progress);

/* ---- summary.c ---- */

/* Collective. Total the counters over all workers and over the earlier parts of a resumed run. */
enum status summary_counters(const struct trainer *trainer, struct run_counters *total);
/* Both return a new reference, or NULL if out of memory. */
json_t *summary_versions(const struct trainer *trainer);
json_t *summary_hash(uint64_t hash);
/* Add "init" and "init_hash" to a summary or a checkpoint's header, as JSON_EXTEND() does. */
json_t *summary_add_init(json_t *object, const struct trainer *trainer);
/* Collective. Build the summary; rank 0 writes summary.json. Only rank 0's summary has the values of each worker.
 * `used` is this worker's time in the measured steps. */
enum status summary_write(struct trainer *trainer, const struct worker_time *used, json_t **summary);

#endif
