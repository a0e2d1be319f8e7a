/* train.h - run a training job. All workers call train_run(); docs/training.md describes the results and timings. */
#ifndef CHORALE_NN_TRAIN_TRAIN_H
#define CHORALE_NN_TRAIN_TRAIN_H

#include "comm/bootstrap/fallbacks.h"
#include "comm/bootstrap/job.h"
#include "comm/collective/external.h"
#include "nn/data/data.h"
#include "nn/train/settings.h"

/* Reported once, before the first step. */
struct train_start {
    const struct model *model;
    const struct data *data; /* NULL with --device=replay, which reads no images */
    const struct data_order *order;
    double skew; /* see data_order_skew(); NAN unless the shares depend on the labels */
    const struct learning_rate *rate;
    uint64_t first, steps; /* first step to run (0 unless resumed), and total number of steps */
    uint64_t period;       /* steps in one round of the method */
    uint64_t unused_steps; /* last steps that miss all or part of the final model */
    const char *folder;
    const char *device; /* description of rank 0's GPU, or "" */
    int workers_per_gpu;
    const char *decided; /* algorithms that --allreduce=auto or a similar selector chose; may be "" */
};

struct accuracy {
    double top1, top5, loss; /* fractions of correctly classified test images, and the mean cross-entropy */
};

/* Reported after each step, and before and after each evaluation. */
struct train_progress {
    enum { PROGRESS_STEP, PROGRESS_EVALUATING, PROGRESS_EVALUATED } event;
    uint64_t step, steps; /* completed and total steps */
    double epoch, rate;
    double loss;   /* rank 0's training loss; in a live run, the mean of all workers */
    size_t images; /* size of the global batch, or of the test set when evaluating */
    double images_per_s;
    double left_s;                 /* estimated time to the end of the run, or of the evaluation */
    struct accuracy accuracy, ema; /* `ema` is NAN without --ema */
};

/* With --tolerate, the state that a worker keeps between the generations of its job. Create it right after joining. */
struct tolerance;
enum status tolerance_create(const struct job *job, struct tolerance **tolerance);
void tolerance_destroy(struct tolerance *tolerance); /* accepts NULL */

/* The caller's handling of SIGTERM, and of the signals that it treats alike. */
struct train_sigterm {
    void (*watch)(void);   /* is called before the first step; until then there is nothing to save */
    int (*received)(void); /* the signal's number, or 0 */
    void (*obey)(void);    /* ends the process */
};

struct train_request {
    const struct train_settings *settings;
    struct job *job;
    struct comm *comm;
    struct device *device;            /* shared by backend and comm; NULL for host memory */
    struct external_library *library; /* NULL unless --allreduce names MPI or NCCL */
    json_t *placement;                /* the workers' CPU binding, for summary.json */
    struct tolerance *tolerance;      /* NULL without --tolerate */
    struct fallbacks *fallbacks;      /* takes the backend's warnings in place of `note`; may be NULL */
    struct train_sigterm sigterm;     /* used only if settings->saves_on_signal */

    void (*note)(void *context, const char *line); /* prints a warning, on any rank */
    /* These two callbacks run on rank 0 only and may be NULL. */
    void (*started)(void *context, const struct train_start *start);
    void (*progress)(void *context, const struct train_progress *progress);
    void *context;
};

/* Train, and write the final model, metrics.jsonl and summary.json. After a failure the job cannot be used any more.
 * With request->tolerance, another call after job_regroup() continues the run.
 * If a signal has stopped the run, this returns STATUS_OK without a summary, and rank 0 has noted how to resume.
 * `folder` receives the output folder's path. The caller releases `folder` and *summary, even after a failure. */
enum status train_run(const struct train_request *request, json_t **summary, struct text *folder);

struct train_test {
    struct accuracy accuracy;
    size_t images, skipped; /* images that were tested, and that could not be decoded */
    size_t unknown; /* tested images of classes that the weights lack; they count as wrong, and not in the loss */
    struct normalisation normalisation;
};
/* Collective. Evaluate settings->weights, and write no file. A data set without a test set is tested as a whole. */
enum status train_test(const struct train_request *request, struct train_test *test);

#endif
