/* label_table.h - parsers for the files that label ImageNet's and other validation images (label_table.c, devkit.c).
 * All return STATUS_FORMAT for a malformed file. `region` owns the results, and `path` is used in messages. */
#ifndef CHORALE_NN_DATA_LABEL_TABLE_H
#define CHORALE_NN_DATA_LABEL_TABLE_H

#include <stddef.h>
#include <stdint.h>

#include "base/memory.h"

constexpr int DEVKIT_CLASSES = 1000;

struct label_row {
    const char *first;
    const char *second; /* "" if the line has one field */
    bool more;          /* further fields follow */
};

struct label_table {
    struct label_row *row;
    size_t count, capacity;
};

/* Split each line at its tabs, or else its commas or semicolons, or else its first blanks. Quotes and surrounding
 * blanks are removed. Empty lines at the end are dropped; others give a row of empty fields. */
enum status label_table_parse(struct region *region, const char *path, const char *text, size_t length,
                              struct label_table *table);
enum status label_table_read(struct region *region, const char *path, struct label_table *table);
/* Read a table as data frames and Windows write it. If a header names the columns of the image and of the label, these
 * become `first` and `second`. Backslashes in `first` become slashes, and a `second` such as 2.0 becomes 2. */
enum status label_table_read_frame(struct region *region, const char *path, struct label_table *table);
/* Read the class of the first object in a PASCAL VOC annotation. */
enum status label_of_xml(struct region *region, const char *path, const char **class_name);

/* ImageNet's development kit numbers the classes 1 to 1000 in an order of its own. wnid[number] is the class name. */
struct devkit {
    const char *wnid[DEVKIT_CLASSES + 1];
};
/* Read the numbering from meta.mat or map_clsloc.txt; the ending of `path` selects the format. */
enum status devkit_read(struct region *region, const char *path, struct devkit *devkit);
/* Read the numbering and the ground truth from ILSVRC2012_devkit_t12.tar.gz. */
enum status devkit_read_archive(struct region *region, const char *path, struct devkit *devkit,
                                struct label_table *truth);

#endif
