/* listing.h - the image files of one part of an ImageFolder set, whether they lie in folders or in plain tar files. */
#ifndef CHORALE_NN_DATA_LISTING_H
#define CHORALE_NN_DATA_LISTING_H

#include "nn/data/formats/layout.h"
#include "nn/data/reader.h"

struct listed {
    const char *name;        /* relative to the part's folder, such as "cat/1.jpg" */
    uint64_t offset, length; /* within the tar file, in bytes */
    int32_t tar;             /* index into listing.tar, or -1 */
    int32_t label;
};

/* Why files are left out. */
enum left { LEFT_ENDING, LEFT_LIBRARY, LEFT_HIDDEN, LEFT_LOOSE, LEFT_CYCLE, LEFTS };

/* Zero this struct, then set `set` and `folder`. set->memory owns everything. */
struct listing {
    struct data_set *set;
    const char *folder;
    struct listed *image;
    size_t count, capacity;
    struct data_file *tar; /* closed between reads, since ImageNet has 1000 class files */
    char *spare;           /* room for more names */
    size_t spare_bytes;
    size_t left[LEFTS];
    size_t foreign;      /* of the files with LEFT_ENDING, those that are images */
    const char *emptied; /* the first class folder that has files, but no image that is read; or NULL */
    struct names unread; /* the images of tar files that are left out, named like `image` */
    size_t unread_capacity;
    size_t deep;  /* number of images found in subfolders of class folders */
    bool rescans; /* the list of a tar file could not be stored */
};

/* List the class folders, and count the images beside them as LEFT_LOOSE. A dangling link is an error, because
 * skipping a class would renumber all later classes. */
enum status listing_classes(struct listing *list, struct names *classes);
/* Add the images of the class folders, by class and name. The files of a folder come before its subfolders. */
enum status listing_add_classes(struct listing *list, const struct names *classes);
/* Add all images in and below the folder, without labels. */
enum status listing_add_all(struct listing *list);
/* Add the images of tar files, sorted by name and without labels. Leading folders that all names share are removed,
 * except the last one. */
enum status listing_add_tars(struct listing *list, const struct source *source);
/* The number of images that are left out. */
size_t listing_left_out(const struct listing *list);
/* Drop the images whose label is negative, and sort the others as listing_add_classes() does. */
void listing_sort(struct listing *list);

/* Both are thread-safe. A dangling link returns STATUS_FORMAT, like a damaged image. */
enum status listing_read(const struct listing *list, size_t index, struct bytes *bytes);
void listing_name(const struct listing *list, size_t index, struct text *text);

#endif
