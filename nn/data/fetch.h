/* fetch.h - the default data set, Fashion-MNIST: where it is found, and its download into the user's cache. */
#ifndef CHORALE_NN_DATA_FETCH_H
#define CHORALE_NN_DATA_FETCH_H

#include "base/status.h"
#include "base/text.h"

#define FETCH_NAME "fashion-mnist"
/* The authors' two copies. Many sites allow only https. */
#define FETCH_URLS                                                                                                     \
    "https://github.com/zalandoresearch/fashion-mnist/raw/master/data/fashion "                                        \
    "http://fashion-mnist.s3-website.eu-central-1.amazonaws.com"
constexpr int FETCH_FILES = 4;

/* Append $XDG_CACHE_HOME/chorale/fashion-mnist, or the same below $HOME/.cache. STATUS_USAGE: neither is set. */
enum status fetch_folder(struct text *folder);
/* Append the folder that holds the set: `installed` if it exists, else the cache if that exists, else `installed`. */
void fetch_find(const char *installed, struct text *folder);
const char *fetch_file_name(int file); /* file is 0 to FETCH_FILES - 1 */
/* Download one file from URL/NAME into `folder`, with curl or wget, unless a correct copy is there. `urls` lists the
 * addresses to try in turn, separated by blanks. The file appears only after its SHA-256 hash has been checked. A
 * stalled transfer fails after a minute. */
enum status fetch_file(const char *urls, int file, const char *folder, bool *downloaded);
/* Return STATUS_REFUSED if fetch_file() would replace a file in a user's folder. MNIST has the same file names. */
enum status fetch_check_folder(const char *folder);

#endif
