/* reader.h - data set formats. Each has one file (nn/data/formats/idx.c, ...) and one entry in the table in reader.c.
 *
 * A reader opens a data set as two parts, training and test, and returns samples by index. Indices depend only on names
 * and contents, never on readdir() order. Samples are either stored (raw pixels of one size) or encoded (files). */
#ifndef CHORALE_NN_DATA_READER_H
#define CHORALE_NN_DATA_READER_H

#include <stddef.h>
#include <stdint.h>
#include <time.h>

#include "base/memory.h"
#include "base/status.h"
#include "base/text.h"
#include "nn/data/images/decoder.h"

enum part { PART_TRAIN, PART_TEST, PARTS };

struct bytes {
    uint8_t *data;
    size_t length, capacity;
};

struct data_set;

struct reader {
    const char *name, *summary; /* the format's name and a one-line description for --help */
    bool photographs;           /* if true, training crops and flips by default, and evaluation uses a centre crop */
    bool repeats;               /* true for synthetic data: the loader reuses one batch for all steps */
    /* Detect the format from file names and the first entries of tar files. */
    bool (*recognises)(const char *path);
    /* Open the data set and fill in *set. The caller has set `reader`, `size`, `seed`, `rules`, `skips_test` and
     * `traits`, and zeroed the other fields. `path` stays valid until the set is released. */
    enum status (*open)(const char *path, struct data_set *set);
    /* Optional: free memory that set->memory does not own. Also called if open() fails after setting set->state. */
    void (*close)(struct data_set *set);

    /* A reader must implement either pixels() or encoded(), and that function must be thread-safe. */
    /* Read the raw pixels of a sample: (height, width, channels) bytes. */
    enum status (*pixels)(const struct data_set *set, enum part part, size_t index, uint8_t *to);
    /* Read an image file into `bytes`, which grows as needed. Returns STATUS_IO if the file is missing or unreadable. */
    enum status (*encoded)(const struct data_set *set, enum part part, size_t index, struct bytes *bytes);
    /* Optional: return the size of an image file in bytes, without reading the file. */
    uint64_t (*length)(const struct data_set *set, enum part part, size_t index);
    /* Append the sample's location to `text`: either its path, or its position within a file. */
    void (*name_of)(const struct data_set *set, enum part part, size_t index, struct text *text);
};

struct data_set {
    const struct reader *reader;
    int size;                /* side of synthetic images in pixels */
    uint64_t seed;           /* for synthetic images */
    int rules;               /* see data_request */
    bool skips_test;         /* the test set is not needed, so open() should not read it */
    unsigned traits;         /* enum data_trait; preset from the reader, and open() may change them */
    bool has_jpeg;           /* open() sets this if a sample is named like a JPEG file */
    struct region memory;    /* owns the state, labels and names */
    struct data_file *files; /* list of open files */
    void *state;             /* private to the reader */
    size_t count[PARTS];
    int32_t *label[PARTS];       /* one per sample, 0 .. classes-1 */
    int classes;                 /* number of classes; open() can leave 0 to have it inferred from the labels */
    char **class_name;           /* one per class; NULL if the format has no names */
    int height, width, channels; /* shape of raw images (1 or 3 channels); 0 for image files */
    struct levels levels;        /* for 16-bit images; see levels.h */
    struct text notes;           /* warnings, such as "2 files left out" */
    size_t left_out[PARTS];      /* images that are no samples, because of their format, name or missing label */
    size_t of_other_classes;     /* test images that are no samples, because their class is not trained */
    char *fault[PARTS];          /* see faults.h; NULL if there is none */
    char *unused_split;          /* see struct data_facts */
};

extern const struct reader reader_idx, reader_cifar, reader_folder, reader_tar, reader_pack, reader_synthetic;
extern const struct reader *const readers[]; /* all formats, in the order that detection tries them; NULL-terminated */

/* Choose a reader (detect.c). `words` is the value of --data: FORMAT:PATH, PATH, "synthetic" or NULL for the default.
 * `region` owns *path. Returns STATUS_IO if no format matches, and STATUS_USAGE if a required path is missing. */
enum status reader_choose(struct region *region, const char *words, const struct reader **reader, char **path);
/* True if the folder has WebDataset shards for training, in itself or in train/. */
bool tar_has_training(const char *folder);
void set_release(struct data_set *set);

/* Read an image into `bytes`, and begin to decode it. Raw pixels must have three channels. */
enum status set_begin_image(const struct data_set *set, enum part part, size_t index, struct decoder *decoder,
                            struct bytes *bytes, int *width, int *height);

/* ---- for readers ---- */

const char *part_name(enum part part); /* "training" or "test" */
/* Set the sample count of the training or test set and allocate its labels, zeroed. */
enum status set_labels(struct data_set *set, enum part part, size_t count);
/* If FOLDER/NAME exists, read the classes from it, one name per line. */
enum status set_class_names(struct data_set *set, const char *folder, const char *name);
/* Return the class with a name of `length` bytes, or -1. The class names must be sorted. */
int32_t set_find_class(const struct data_set *set, const char *name, size_t length);
/* False if the set's rules or the build exclude files with such names. set_why_unread() gives the reason. */
bool set_reads(const struct data_set *set, enum image_kind kind);
const char *set_why_unread(const struct data_set *set);
/* Start a new warning. Returns set->notes, to which the caller must append the message. */
struct text *set_note(struct data_set *set);
/* Check the labels after open(), and warn about classes without images. If set->classes is 0, infer the class count
 * from the largest training label. Returns STATUS_FORMAT if the training set is empty, a label is out of range, or most
 * inferred classes are empty. */
enum status set_check_classes(struct data_set *set, const char *path);

struct names {
    char **name;
    size_t count;
};
/* List a folder's entries, sorted by name and filtered by want(). If `want` is NULL, only dot files are omitted. */
enum status folder_names(struct region *region, const char *path, bool (*want)(const char *name), struct names *names);
/* True for the folder that zip on macOS adds. folder_subfolders() leaves it out. */
bool is_archive_litter(const char *name);
enum status folder_subfolders(struct region *region, const char *path, struct names *folders);
/* Like asprintf(), but `region` owns the string. */
enum status format_in(struct region *region, char **string, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
bool path_has(const char *folder, const char *name);  /* FOLDER/NAME exists */
bool ends_with(const char *name, const char *ending); /* ignores case */
bool is_tar(const char *name);
const char *base_name(const char *path);
enum image_kind image_kind_of(const char *name); /* by the ending; IMAGE_KINDS for other files */
/* True for the endings of image formats that are not read, such as .bmp. */
bool is_foreign_image(const char *name);
/* True for tar and zip files, compressed or not. */
bool is_archive(const char *name);
/* Replace control characters, which can come from file names, so that a message prints as one line. Accepts NULL. */
void into_one_line(char *text);
/* True for .NAME.jpg, but not for the ._NAME.jpg metadata files of macOS. */
bool is_hidden_image(const char *name);

enum split { SPLIT_NONE, SPLIT_TRAIN, SPLIT_VALIDATION, SPLIT_TEST };
/* Classify a name by its last word among train, training, val, valid, validation, test and testing. Ignores case. */
enum split split_of(const char *name);

/* A regular file, open for random access. It is not mapped, because truncation or a disk error would raise SIGBUS. */
struct data_file {
    struct data_file *next;
    const char *path;
    int fd;
    uint64_t length; /* file size in bytes when the file was opened */
    struct timespec changed;
};
/* Open a file, which must not be empty. set_release() closes it. `path` and `file` must live as long as the set. */
enum status set_open_file(struct data_set *set, const char *path, struct data_file *file);
/* Read from the file; thread-safe. Returns STATUS_IO if the file's size or mtime changed after it was opened, because
 * the cached labels and offsets could then be wrong. */
enum status data_file_read(const struct data_file *file, uint64_t offset, void *to, size_t length);

uint64_t load_le(const uint8_t *from, size_t bytes); /* a little-endian number of up to 8 bytes */
/* Read exactly `length` bytes. STATUS_FORMAT: the file ends early. */
enum status file_pread(int fd, const char *path, uint64_t offset, void *to, size_t length);
enum status bytes_reserve(struct bytes *bytes, size_t length); /* resizes the buffer to `length` */

#endif
