/* spec_shape.h - the external library of a spec, and its schedule for pages. spec.h declares the other
 * functions of spec_shape.c. */
#ifndef CHORALE_ALGOS_PLAN_SPEC_SHAPE_H
#define CHORALE_ALGOS_PLAN_SPEC_SHAPE_H

#include "algos/spec.h"

/* Parse a method's main exchange, or copy any other spec. Release *exchange while `spec` is still valid. */
enum status spec_main_exchange(const struct spec *spec, struct spec *exchange);
/* Return the library that performs the main exchange, as in nccl and diloco:inner=nccl, or NULL. */
const struct external *spec_library(const struct spec *spec);
/* Like spec_shape_for(), for an allreduce whose wire format has `page` values per page (algos/interpreter/paging.h).
 * Collectives and traffic counts accept only such a schedule for these formats. `page` is 0 for any other format. */
enum status spec_shape_paged(const struct spec *spec, const struct shape_request *request, size_t page,
                             struct shape **shape);

#endif
