/* weights.h - a trained model outside of a run. docs/training.md describes the files.
 *
 * state_dict.c reads and writes safetensors files with PyTorch's names and layout. from_checkpoint.c reads checkpoints. */
#ifndef CHORALE_NN_TRAIN_WEIGHTS_H
#define CHORALE_NN_TRAIN_WEIGHTS_H

#include "base/formats/json.h"
#include "nn/data/data.h"
#include "nn/models/model.h"

#define WEIGHTS_ENDING ".safetensors"
#define RUN_MODEL "model" WEIGHTS_ENDING /* in the folder of a run, or of a download from a model hub */

struct weights {
    struct text path;    /* the file that was read */
    struct model *model; /* with the classes and the image size of the file */
    float *values;       /* the parameters in PyTorch's element order, then the running statistics */
    bool headless;       /* the file lacks the last layer */
    uint64_t step;       /* of a checkpoint or final model */
    /* The file is the final-model of a release up to 0.8.0, and the other workers' models may have differed. */
    bool of_worker_0;
    /* Checkpoints of releases up to 0.3.0 do not record the normalisation. They used the data set's own. */
    bool has_normalisation;
    bool assumes_imagenet; /* nothing states the normalisation, so it is a guess */
    struct normalisation normalisation;
    json_t *class_names;              /* an array, or NULL */
    struct training_set training_set; /* of the latest run; releases up to 0.8.0 did not record it */
};

/* Read a safetensors file, a checkpoint, or the newest of them in a folder. `model` is the expected network, or NULL to
 * find it out. `ema` selects a checkpoint's moving average. A folder whose run went on after its last save is refused.
 * Release *weights even after a failure. */
enum status weights_read(const char *path, const char *model, bool ema, struct weights *weights);
void weights_release(struct weights *weights);
/* Call note(context, line) for each way in which the weights may not be what the user expects. */
void weights_warn(const struct weights *weights, void (*note)(void *context, const char *line), void *context);

/* Overwrite the values of `model`, which is the same network. Its last layer stays unless weights_fit() is true. */
void weights_copy(const struct weights *weights, const struct model *model, float *parameters, float *state);
bool weights_fit(const struct weights *weights, int classes);
enum status weights_check_classes(const struct weights *weights, int classes); /* fails unless they fit */

bool weights_are_in(const struct weights *weights, const char *path); /* true if that file has exactly these values */
/* Check the name and the place of the file of --save. An existing file is refused unless `may_replace` is set. */
enum status weights_check_file(const char *path, bool may_replace);
/* Take the class names from `data`, and its normalisation unless the weights have one. */
void weights_describe(struct weights *weights, const struct data *data);
enum status weights_write(const char *path, const struct weights *weights);

/* Add "mean" and "std" to a JSON object, as JSON_EXTEND() does, or read them. Parsing fails for invalid values. */
json_t *weights_add_normalisation(json_t *object, const struct normalisation *normalisation);
bool weights_parse_normalisation(const json_t *object, struct normalisation *normalisation);
/* The same for "training_set". One that is missing or invalid is unknown. */
json_t *weights_add_training_set(json_t *object, struct training_set training_set);
struct training_set weights_parse_training_set(const json_t *object);

/* The two readers behind weights_read(). They read weights->path. */
enum status weights_from_safetensors(const char *model, struct weights *weights);
enum status weights_from_checkpoint(bool ema, struct weights *weights);

#endif
