/* tar_list.h - the images of a plain tar file, which has no .cls entries, cached in FILE.tar.list (tar_cache.h).
 *
 * An entry CLASS.tar counts as a folder CLASS and is read in place; ImageNet's training set is such a tar of tars.
 * Each line of the cache is "offset,length,bytes of the name,name". */
#ifndef CHORALE_NN_DATA_TAR_LIST_H
#define CHORALE_NN_DATA_TAR_LIST_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"

enum tar_contents {
    TAR_SHARD,  /* WebDataset samples; also a file that is damaged or has no image */
    TAR_IMAGES, /* images without folders */
    TAR_FOLDERS /* images in folders or inner tar files */
};
/* Classify a tar file by its first entries. */
enum tar_contents tar_peek(const char *tar);

/* Return the length of the class name in a file name such as n01440764.tar. Returns 0 for the name of a shard, such as
 * 00012.tar, part-3.tar or train.tar. */
size_t tar_class_name(const char *name);

struct tar_image {
    const char *name; /* not NUL-terminated; valid during the call */
    size_t name_length;
    uint64_t offset, length;
};
typedef enum status tar_image_fn(void *context, const struct tar_image *image);

struct tar_list {
    size_t images;
    size_t others;        /* links, and files that are not named like images */
    bool scanned, stored; /* as for tar_index_open() */
};
/* Call `each` (which may be NULL) for every image, in the order of the file. STATUS_FORMAT: the file is damaged or has
 * .cls entries, or its cache is from a newer version. */
enum status tar_list(const char *tar, tar_image_fn *each, void *context, struct tar_list *list);
/* Scan the file, and call `each` for the images that tar_list() leaves out: links, and formats that are not read. */
enum status tar_list_foreign(const char *tar, tar_image_fn *each, void *context);

#endif
