/* metrics_mark.c - a metrics mark as named JSON fields, for the header of a checkpoint. NAN is stored as null. */
#include <math.h>
#include <stdcountof.h>
#include <stddef.h>

#include "nn/train/files/metrics.h"

/* Stored files depend on these names. A change needs a new CHECKPOINT_VERSION. */
#define FIELD(name, member, values, finite)                                                                            \
    {                                                                                                                  \
        (name), offsetof(struct metrics_mark, member), (values), (finite)                                              \
    }
#define TOTAL(member) FIELD(#member, totals.member, 1, true)
#define LATEST(member) FIELD("latest_" #member, latest.member, 1, false)
#define ACCURACY(member) FIELD("latest_" #member, latest.accuracy.member, 1, false)

static const struct field {
    const char *name;
    size_t offset;
    size_t values; /* more than one are stored as an array */
    bool finite;
} fields[] = {
    TOTAL(steps),
    FIELD("first_losses", totals.first, METRICS_LOSSES, false),
    FIELD("last_losses", totals.last, METRICS_LOSSES, false),
    TOTAL(timed_from),
    TOTAL(timed),
    TOTAL(images),
    TOTAL(step_s),
    TOTAL(compute_s),
    TOTAL(comm_s),
    TOTAL(exposed_s),
    TOTAL(bytes),
    TOTAL(byte_steps),
    TOTAL(sent),
    FIELD("lines_bytes", lines_bytes, 1, true),
    FIELD("lines_crc32", lines_crc32, 1, true),
    FIELD("unwritten", unwritten, 1, true),
    LATEST(loss),
    LATEST(step_s),
    LATEST(compute_s),
    LATEST(comm_s),
    LATEST(exposed_s),
    LATEST(bytes),
    LATEST(images),
    LATEST(epoch),
    LATEST(rate),
    ACCURACY(top1),
    ACCURACY(top5),
    ACCURACY(top1_average),
    ACCURACY(top5_average),
    ACCURACY(top1_worst),
    ACCURACY(consensus),
    ACCURACY(consensus_worst),
    ACCURACY(top1_ema),
    ACCURACY(top5_ema),
};
enum { FIELDS = countof(fields) };

json_t *metrics_field_json(const double *values, size_t count)
{
    if (count == 1)
        return json_number(*values);
    json_t *array = json_array();
    for (size_t k = 0; k < count; k++)
        if (json_array_append_new(array, json_number(values[k])) != 0) {
            json_decref(array);
            return nullptr;
        }
    return array;
}

json_t *metrics_mark_json(const struct metrics_mark *mark)
{
    json_t *object = json_object();
    for (const struct field *field = fields; field < fields + FIELDS; field++) {
        const double *values = (const void *)((const char *)mark + field->offset);
        object = JSON_EXTEND(object, {field->name, metrics_field_json(values, field->values)});
    }
    return object;
}

static bool parse_field(const json_t *stored, const struct field *field, double *values)
{
    if (field->values > 1 && json_array_size(stored) != field->values)
        return false;
    for (size_t k = 0; k < field->values; k++) {
        const json_t *number = field->values > 1 ? json_array_get(stored, k) : stored;
        if (!json_is_number(number) && (field->finite || !json_is_null(number)))
            return false;
        values[k] = json_is_number(number) ? json_number_value(number) : (double)NAN;
    }
    return true;
}

static bool is_count(double value, double most)
{
    return value >= 0 && value <= most && value == floor(value);
}

bool metrics_mark_parse(const json_t *object, uint64_t steps, struct metrics_mark *mark)
{
    const struct metrics_totals *totals = &mark->totals;
    for (const struct field *field = fields; field < fields + FIELDS; field++)
        if (!parse_field(json_object_get(object, field->name), field, (void *)((char *)mark + field->offset)))
            return false;
    return totals->steps == (double)steps && is_count(totals->timed, totals->steps) &&
           is_count(totals->timed_from, 1e18) && is_count(mark->lines_bytes, 1e15) &&
           is_count(mark->lines_crc32, UINT32_MAX) && is_count(mark->unwritten, 1) &&
           is_count(mark->latest.epoch, 1e18) && is_count(mark->latest.images, 1e18);
}
