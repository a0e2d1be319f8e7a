/* estimate.h - lists the exact candidates, with the closed forms of their steps in seconds.
 *
 * The function keeps no state, so threads may fill different lists. */
#ifndef CHORALE_SIM_ADVICE_ESTIMATE_H
#define CHORALE_SIM_ADVICE_ESTIMATE_H

#include "sim/advice/candidate.h"

/* Append every exact algorithm and known library with every bucket size, the usual algorithms first. Of algorithms that
 * have the same schedule on this layout, only the first is listed. An algorithm that refuses the layout is left out,
 * and other failures are returned. The caller frees list->row, even after a failure. */
enum status candidates_list(const struct advice_request *request, struct candidates *list);
/* True if this schedule stands for DDP's own allreduce, for lack of a library's times. */
bool candidates_stand_in(const struct advice_request *request, const char *spec);
/* Return the library whose times are those of DDP's own allreduce, or NULL. */
const char *candidates_library(const struct advice_request *request);

#endif
