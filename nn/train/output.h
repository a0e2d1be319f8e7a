/* output.h - what a run leaves behind: its folder and its final model. It is private to nn/train.
 *
 * Whatever would make the saving fail, or replace an earlier result, is checked before the first step. */
#ifndef CHORALE_NN_TRAIN_OUTPUT_H
#define CHORALE_NN_TRAIN_OUTPUT_H

#include "nn/train/trainer.h"

/* Collective. Create and lock trainer->folder, open trainer->log, and check the names of the files to write. */
enum status output_open_folder(struct trainer *trainer);
/* Collective. Check that the disk has room for the checkpoints and the model, and that all workers that have to write
 * to the folder can do so. Call it once the workers' vectors and residuals exist. */
enum status output_check_saving(struct trainer *trainer);

/* Collective. Fail as a diverged run unless all values of every living worker are finite. Both arrays are arenas. */
enum status output_check_finite(const struct trainer *trainer, const float *parameters, const float *state);
bool output_wants_model(const struct trainer *trainer);
/* Write the workers' common model to the folder and, unless the run is interrupted, to the file of --save. Both arrays
 * are arenas. */
enum status output_write_model(const struct trainer *trainer, const float *parameters, const float *state);

#endif
