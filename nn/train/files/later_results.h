/* later_results.h - protects what a folder holds beyond the checkpoint from which its run resumes. */
#ifndef CHORALE_NN_TRAIN_LATER_RESULTS_H
#define CHORALE_NN_TRAIN_LATER_RESULTS_H

#include "nn/train/files/checkpoint.h"

struct resume_point {
    const struct checkpoint *checkpoint;
    uint64_t step, last_step; /* where the resumed run begins and ends */
    bool is_named;            /* the user chose this file; otherwise all later checkpoints were found unusable */
};

/* Call this before a resumed run writes to the `folder` of its checkpoint. Returns STATUS_REFUSED if the run would
 * replace an intact checkpoint, or the summary of a longer run. Later checkpoints that are unusable are renamed to
 * checkpoint-STEP.damaged, because the cause can be temporary. */
enum status later_results_protect(const char *folder, const struct resume_point *point);

/* Copy metrics.jsonl to the first free name metrics.earlier-N.jsonl, unless it is empty. */
enum status later_results_keep_log(const char *folder);

#endif
