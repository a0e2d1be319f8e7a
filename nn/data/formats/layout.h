/* layout.h - finds the training images and the candidates for test images in a downloaded folder. */
#ifndef CHORALE_NN_DATA_LAYOUT_H
#define CHORALE_NN_DATA_LAYOUT_H

#include "nn/data/reader.h"

/* The place of one part's images: a folder, or plain tar files (tar_list.h). */
struct source {
    const char
        *path; /* the folder that holds the images or the tar files; the first tar file if they lie in the root */
    enum split split;
    struct names tars; /* paths; empty for a folder of image files */
    bool class_tars;   /* the tar files lie in a folder of their own, and a name such as cat.tar is a class */
};

struct layout {
    const char *root;
    struct source train; /* train.path is NULL if there are no training images */
    const char *rival;   /* a second folder that could be the training set, or NULL */
    struct source *test; /* the preferred candidate first */
    size_t tests, capacity;
};

/* True if `name` is "valid", and another folder has a name such as "invalid" or "not_valid". Both are then classes. */
bool layout_has_opposite(const struct names *folders, const char *name);
/* `region` owns the result. */
enum status layout_find(struct region *region, const char *path, struct layout *layout);

#endif
