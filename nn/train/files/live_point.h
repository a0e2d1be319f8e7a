/* live_point.h - the point at which a live run pauses, as named JSON fields for the header of a checkpoint. */
#ifndef CHORALE_NN_TRAIN_LIVE_POINT_H
#define CHORALE_NN_TRAIN_LIVE_POINT_H

#include "base/formats/json.h"
#include "comm/live/meetings_log.h"

#define LIVE_POINT_KEY "meetings"

struct live_point {
    double time_s; /* on the matchmaker's clock */
    struct meetings_log_mark log;
    struct meetings_worker *worker; /* borrowed */
    int workers;
    bool tolerant; /* the run has --tolerate */
};

/* Returns a new object, or NULL if out of memory. */
json_t *live_point_json(const struct live_point *point);
/* Set `worker` and `workers` first. Returns false unless the object is a possible point after `steps` steps. */
bool live_point_parse(const json_t *object, uint64_t steps, struct live_point *point);

#endif
