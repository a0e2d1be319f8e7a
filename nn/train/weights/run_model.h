/* run_model.h - the files that hold the final model of a run: model.safetensors in its folder, and the file of --save.
 *
 * No model is lost. When a finished run is extended, its model becomes earlier-model.safetensors, or
 * earlier-model-N.safetensors. The file of --save is replaced only if the run's folder keeps a copy of it. */
#ifndef CHORALE_NN_TRAIN_RUN_MODEL_H
#define CHORALE_NN_TRAIN_RUN_MODEL_H

#include "nn/train/weights/weights.h"

#define RUN_MODEL_INTERRUPTED "interrupted-model"

struct run_model {
    const char *folder;
    bool in_folder;   /* false with --checkpoint=never */
    const char *save; /* the file of --save, or NULL */
};

/* Check before the first step that run_model_write() will be allowed to write. Has the errors of base/output.h. */
enum status run_model_check(const struct run_model *files, bool is_resumed);
/* Rename the folder's model, if there is one, because the run has gone beyond it. Returns STATUS_IO on failure. */
enum status run_model_set_aside(const char *folder);
/* Write both files. If --save cannot be written, the folder gets the model in any case, and the error names that file. */
enum status run_model_write(const struct run_model *files, const struct weights *weights);
/* Write the model of an unfinished run to its folder, under a name that no script takes for a result. */
enum status run_model_write_interrupted(const char *folder, const struct weights *weights);

#endif
