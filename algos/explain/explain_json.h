/* explain_json.h - describes a spec for `chorale explain --json`. */
#ifndef CHORALE_ALGOS_EXPLAIN_JSON_H
#define CHORALE_ALGOS_EXPLAIN_JSON_H

#include "algos/explain/explain.h"
#include "base/formats/json.h"

struct explain_request {
    const struct spec *spec;
    const struct layout *layout;
    size_t count;                   /* f32 elements of the vector */
    const struct cost_model *model; /* may be NULL */
    const struct wire_format *wire; /* may be NULL */
};

/* Add the figures of explain_spec() to the object *row. The caller releases *row, which can be NULL after a failure. */
enum status explain_json(const struct explain_request *request, json_t **row);

#endif
