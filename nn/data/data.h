/* data.h - labelled images from a data set in one of several formats (docs/data.md).
 *
 * Network inputs have 3 channels; grey is replicated. Grey images are normalised with the statistics of Fashion-MNIST,
 * colour images with those of ImageNet, unless data_set_normalisation() sets others.
 *
 * Stored pixels (idx, cifar, most packs, synthetic) are resized on the host or the GPU, without antialiasing. That matches
 * PyTorch's interpolate(mode="bilinear", align_corners=False). Image files (folder, tar) are always decoded and resized
 * on the host, with antialiasing (nn/data/images/decoder.h).
 *
 * The augmentation `crop-flip` crops and flips at random (nn/data/images/view.h). `none` centre-crops all images except
 * idx and synthetic images and their packs, which are used whole.
 * Random draws depend only on seed, epoch and sample.
 *
 * Training replaces an undecodable file with another image, and evaluation skips it. Both count the failure. check.h
 * limits how many such files a data set may have. */
#ifndef CHORALE_NN_DATA_H
#define CHORALE_NN_DATA_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"
#include "base/text.h"
#include "nn/data/images/batch.h"
#include "nn/data/order.h"

#define DATA_FOLDER "/usr/share/datasets/fashion-mnist"
/* Advice if DATA_FOLDER is missing. */
#define DATA_CURE "run chorale data fetch fashion-mnist, or pass --data=synthetic or --data=FOLDER"
/* The ends of the messages that reject a data set. */
#define DATA_ACCEPT " (--check-data=no accepts this)"
#define DATA_REPAIR "replace or remove the files that chorale data inspect --decode lists" DATA_ACCEPT
constexpr float DATA_MEAN = 0.2860F;
constexpr float DATA_DEVIATION = 0.3530F;

/* Each channel becomes (value / 255 - mean) / deviation, or with 16 bits (value / 65535 - mean) / deviation. */
struct normalisation {
    float mean[3], deviation[3];
};
#define DATA_IMAGENET ((struct normalisation){{0.485F, 0.456F, 0.406F}, {0.229F, 0.224F, 0.225F}})

#define DATA_HOLD_OUT_ALL SIZE_MAX

/* AUGMENT_USUAL is the default. It selects CROP_FLIP for colour photographs (survey.h), otherwise NONE. */
enum data_augment { AUGMENT_USUAL, AUGMENT_NONE, AUGMENT_CROP_FLIP };

/* The rules that decide which files of a folder or of tar shards are samples (docs/data.md). A run keeps its rules
 * when it resumes. Release e98d41f has rules 1, release 81d4c50 has rules 2, release 0.3.0 has rules 3, and
 * releases up to 0.8.0 have rules 4. Up to rules 4, no data set is rejected, and no default depends on the pixels.
 * Release 0.9.0 has rules 5. They keep the high byte of 16-bit images, never doubt the order of numbered classes, and
 * accept test images that were trained on. */
enum {
    DATA_RULES_FLAT = 1,
    DATA_RULES_JPEG = 2,
    DATA_RULES_PLAIN_LABELS = 3,
    DATA_RULES_UNCHECKED = 4,
    DATA_RULES_HIGH_BYTE = 5,
    DATA_RULES_NEWEST = 6
};

/* The default image size is the images' own within these bounds. A ResNet halves its input five times, so it needs
 * small images enlarged. The upper bound is the usual size for ImageNet. */
enum { DATA_LEAST_USUAL_SIZE = 64, DATA_MOST_USUAL_SIZE = 224 };

struct data_request {
    const char *path;          /* PATH, FORMAT:PATH or "synthetic"; NULL selects DATA_FOLDER or its download */
    int image_size;            /* side of the output images in pixels; 0 selects the default */
    uint64_t seed;             /* for augmentation and synthetic images */
    enum data_augment augment; /* applies to training only */
    int rules;                 /* 1 to DATA_RULES_NEWEST; 0 selects the newest */
    size_t holdout;            /* if positive, so many training images replace the test set (holdout.h) */
    bool unchecked;            /* accept the faults of check.h */
};

struct data;

/* Open a data set; free it with data_close(). Returns STATUS_IO for a missing file and STATUS_FORMAT for a damaged
 * file. Returns STATUS_UNAVAILABLE for JPEG data if the build lacks libjpeg-turbo. */
enum status data_open(const struct data_request *request, struct data **data);
void data_close(struct data *data); /* accepts NULL */
size_t data_train_count(const struct data *data);
size_t data_test_count(const struct data *data); /* 0 without a test set */
int data_classes(const struct data *data);
int data_size(const struct data *data); /* side of the output images in pixels */
/* Set *side to the shorter side of a typical image in the data set itself, in pixels, or to 0 if none can be read. */
enum status data_own_size(const struct data *data, int *side);
/* Reduce the test set to `count` images, of which each class has its share. They depend only on the labels. The hashes
 * stay those of the whole set. Does nothing if `count` is 0 or covers the set. No loader may be open. */
enum status data_sample_tests(struct data *data, size_t count);
struct normalisation data_normalisation(const struct data *data);
/* NULL selects the data set's own. No loader may be open. */
void data_set_normalisation(struct data *data, const struct normalisation *normalisation);
/* Like data_set_normalisation(), for weights that will be trained further. If those are used to a much wider range than
 * 16-bit images have, the images are stretched to that range. */
void data_adapt_normalisation(struct data *data, const struct normalisation *normalisation);
/* Let data_test_image() give class c the label labels[c]; -1 leaves its images out of the batches. The array is
 * borrowed. No loader may be open. */
void data_set_test_labels(struct data *data, const int32_t *labels);

/* How a data set's images are treated. A pack stores these bits, so that it trains like its source. */
enum data_trait {
    DATA_PHOTOGRAPHS = 1, /* training crops and flips by default, and evaluation uses a centre crop */
    DATA_DECODED = 2,     /* the images are whole image files, so they are resized on the host, with antialiasing */
    DATA_REPEATS = 4,     /* synthetic data: the loader reuses one batch for all steps */
    DATA_ALL_TRAITS = 7
};

/* A description of the data set, for printing and for summary.json. */
struct data_facts {
    const char *format, *path; /* format: "idx", "tar", ... */
    const char *augment;       /* "none" or "crop-flip" */
    const char *notes;         /* warnings, such as files left out; may be "" */
    const int32_t *labels;     /* the training labels */
    char *const *class_name;   /* NULL if the format has no names */
    uint64_t class_hash;       /* hash of the number and names of the classes */
    uint64_t hash;             /* hash of the classes and labels; must be equal on all workers */
    bool repeats;              /* true for synthetic data: the loader reuses one batch for all steps */
    unsigned traits;           /* enum data_trait */
    size_t skipped;            /* failed decodes so far, over all threads and epochs */
    size_t all_tests;          /* the test images before data_sample_tests() */
    bool has_files;            /* the samples are image files, which can be undecodable */
    bool is_stretched;         /* a part of the range of 16-bit images is spread over the 8 bits (levels.h) */
    bool checked;              /* faults are errors (check.h) */
    bool checks_leaks;         /* it is also an error if the test images were trained on */
    const char *train_fault;   /* why the training images are not what the user means (faults.h), or NULL */
    const char *test_fault;    /* the same for the test images */
    const char *unused_split;  /* a folder or archive beside the training images that gave no test set, or NULL */
};
void data_facts(const struct data *data, struct data_facts *facts);

/* Compute a hash for checking that two data sets have the same images. Only 64 training and 64 test images are read, so
 * changes to other images can go unnoticed. For tar archives, the hash also covers every image's size in bytes.
 * Unreadable images count as empty. */
enum status data_contents(const struct data *data, uint64_t *hash);

/* Identifies the images that a model was trained on. */
struct training_set {
    uint64_t hash;  /* of the training labels and a sample of the images, held-out ones included; 0 if unknown */
    size_t holdout; /* so many of these images were only tested */
};
enum status data_training_set(const struct data *data, struct training_set *training_set);

/* Fill *form with the dimensions and normalisation constants of loaded images. The pointers in *form are set to NULL.
 * Image files are resized during loading, so they have the network's input size. */
void data_form(const struct data *data, struct stored_images *form);

/* Per-thread buffers for reading and decoding. */
struct data_scratch;
enum status data_scratch_open(const struct data *data, struct data_scratch **scratch);
void data_scratch_close(struct data_scratch *scratch); /* accepts NULL */

/* The destination of one loaded image. */
struct data_image {
    uint8_t *bytes; /* (height, width, channels), see data_form() */
    struct image_box *box;
    int32_t *label; /* -1 for an undecodable test image; bytes and box are then undefined */
};

/* The loading functions return STATUS_REFUSED if a checked data set turns out to have too many undecodable images. */

/* Load image `i` of the batch for worker `rank` at `step`. `order` must have at least one batch per epoch. Each thread
 * needs its own `scratch`. An undecodable image is replaced; if the replacements also fail, returns STATUS_FORMAT. */
enum status data_train_image(const struct data *data, struct data_scratch *scratch, const struct data_order *order,
                             uint64_t step, int rank, int i, const struct data_image *to);
enum status data_test_image(const struct data *data, struct data_scratch *scratch, size_t index,
                            const struct data_image *to);
/* True if this process has failed to decode the image. */
bool data_is_undecodable(const struct data *data, bool test, size_t index);
int32_t data_label(const struct data *data, bool test, size_t index);
/* Append the sample's location to `text`: either its path, or its position within a file. */
void data_name(const struct data *data, bool test, size_t index, struct text *text);
/* Read an image's dimensions. If `decode` is set, also check that it decodes. Returns STATUS_FORMAT for a bad image. */
enum status data_check_image(const struct data *data, struct data_scratch *scratch, bool test, size_t index,
                             bool decode, int *width, int *height);
/* Hash the stored bytes of a sample, and count them. */
enum status data_hash_image(const struct data *data, struct data_scratch *scratch, bool test, size_t index,
                            uint64_t *hash, size_t *bytes);
/* Load a sample without augmentation; image files are cropped to a centred square. *label is -1 if decoding fails. */
enum status data_square(const struct data *data, struct data_scratch *scratch, bool test, size_t index, uint8_t *bytes,
                        int32_t *label);
/* True if the latest data_square() neither cropped nor scaled its image. */
bool data_square_is_whole(const struct data_scratch *scratch);
/* Crop, resize and normalise a loaded image into a network input of shape (3, side, side). */
void data_canonical(const struct data *data, struct data_scratch *scratch, const uint8_t *bytes,
                    const struct image_box *box, float *image);

#endif
