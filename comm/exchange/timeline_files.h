/* timeline_files.h - the files FOLDER/trace.RANK.json that earlier runs have left.
 *
 * A simulated timeline is cheap to write again, so a new run replaces it. Any other file is kept (base/output.h).
 * An earlier run may have had more workers, so each of `size` workers handles the numbers rank, rank + size, and so on.
 * The functions keep no state. Their messages begin with --trace. */
#ifndef CHORALE_COMM_EXCHANGE_TIMELINE_FILES_H
#define CHORALE_COMM_EXCHANGE_TIMELINE_FILES_H

#include "base/status.h"

#define TIMELINE_SIMULATED "\"labels\":\"simulated\"" /* near the start of a simulated timeline */

/* Returns STATUS_REFUSED if one of the worker's files must be kept. */
enum status timeline_files_check(const char *folder, int rank, int size);
/* Remove the worker's files, if they pass that check. */
enum status timeline_files_remove(const char *folder, int rank, int size);
/* For a resumed run, which repeats its --trace: move the worker's files into FOLDER/earlier-N, with the first free N. */
enum status timeline_files_set_aside(const char *folder, int rank, int size);

#endif
