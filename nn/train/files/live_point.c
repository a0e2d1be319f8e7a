/* live_point.c - see live_point.h. Stored files depend on the names, so a change needs a new CHECKPOINT_VERSION. */
#include "nn/train/files/live_point.h"

#include <stdlib.h>

constexpr uint64_t MOST_COUNT = (uint64_t)1 << 52; /* the counts of all workers can be added */

static json_t *worker_json(const struct meetings_worker *worker)
{
    return JSON_EXTEND(json_object(), {"passes", json_count(worker->passes)}, {"round", json_count(worker->round)},
                       {"rate_step", json_count(worker->rate_step)}, {"act", json_integer(worker->act)},
                       {"acts", json_integer(worker->acts)}, {"steps", json_count(worker->steps)},
                       {"alive", json_boolean(worker->alive)});
}

json_t *live_point_json(const struct live_point *point)
{
    json_t *workers = json_array();
    for (int rank = 0; rank < point->workers; rank++) {
        if (json_array_append_new(workers, worker_json(&point->worker[rank])) != 0) {
            json_decref(workers);
            return nullptr;
        }
    }
    return JSON_EXTEND(json_object(), {"time_s", json_number(point->time_s)},
                       {"list_bytes", json_count(point->log.bytes)},
                       {"list_hash", json_sprintf("%016llx", (unsigned long long)point->log.hash)},
                       {"workers", workers}, {"tolerant", json_boolean(point->tolerant)});
}

static bool parse_count(const json_t *object, const char *key, uint64_t most, uint64_t *count)
{
    const json_t *number = json_object_get(object, key);
    *count = (uint64_t)json_integer_value(number);
    return json_is_integer(number) && *count <= most;
}

/* Version 5 lacks "alive" and "steps". None of its workers has died or joined, so each has one step for each pass. */
static bool parse_worker(const json_t *object, struct meetings_worker *worker)
{
    uint64_t act = 0, acts = 0;
    const bool is_valid = parse_count(object, "passes", MOST_COUNT, &worker->passes) &&
                          parse_count(object, "round", MOST_COUNT, &worker->round) &&
                          parse_count(object, "rate_step", MOST_COUNT, &worker->rate_step) &&
                          parse_count(object, "acts", MAX_ACTS, &acts) && parse_count(object, "act", acts, &act);
    worker->alive = !json_is_false(json_object_get(object, "alive"));
    worker->steps = worker->passes;
    worker->act = (int)act;
    worker->acts = (int)acts;
    const bool has_steps = json_object_get(object, "steps") != nullptr;
    return is_valid && (!has_steps || parse_count(object, "steps", MOST_COUNT, &worker->steps));
}

bool live_point_parse(const json_t *object, uint64_t steps, struct live_point *point)
{
    const json_t *workers = json_object_get(object, "workers");
    const json_t *time = json_object_get(object, "time_s");
    const char *hash = json_string_value(json_object_get(object, "list_hash"));
    uint64_t passes = 0;
    if (json_array_size(workers) != (size_t)point->workers || !json_is_number(time) || hash == nullptr)
        return false;
    point->tolerant = json_is_true(json_object_get(object, "tolerant"));
    for (int rank = 0; rank < point->workers; rank++) {
        if (!parse_worker(json_array_get(workers, (size_t)rank), &point->worker[rank]))
            return false;
        if (!point->worker[rank].alive && !point->tolerant)
            return false;
        passes += point->worker[rank].passes;
    }
    point->time_s = json_number_value(time);
    point->log.hash = strtoull(hash, nullptr, 16);
    const bool ends_step = passes % (uint64_t)point->workers == 0 && passes / (uint64_t)point->workers == steps;
    return ends_step && point->time_s >= 0 && parse_count(object, "list_bytes", INT64_MAX, &point->log.bytes);
}
