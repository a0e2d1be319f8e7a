/* shared_folder.h - find out whether the workers of a job share a folder. */
#ifndef CHORALE_NN_TRAIN_SHARED_FOLDER_H
#define CHORALE_NN_TRAIN_SHARED_FOLDER_H

#include "comm/bootstrap/job.h"

/* Collective. Set *rank to the lowest rank that cannot write to rank 0's `folder` under that path, or to -1. A folder of
 * the same name on another disk does not count. Returns STATUS_IO if rank 0 cannot write there itself. */
enum status shared_folder_check(struct job *job, const char *folder, int *rank);

#endif
