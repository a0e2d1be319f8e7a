/* spec_shape.h - the external library of a spec, and its schedule for pages. spec.h declares the other
 * functions of spec_shape.c. */
#ifndef CHORALE_ALGOS_PLAN_SPEC_SHAPE_H
#define CHORALE_ALGOS_PLAN_SPEC_SHAPE_H

#include "algos/codec.h"
#include "algos/spec.h"

/* Parse a method's main exchange, or copy any other spec. Release *exchange while `spec` is still valid. */
enum status spec_main_exchange(const struct spec *spec, struct spec *exchange) MUST_CHECK;
/* Return the library that performs the main exchange, as in nccl and diloco:inner=nccl, or NULL. */
const struct external *spec_library(const struct spec *spec);

/* What a schedule needs to know about a wire format. */
struct page_rules {
    size_t page;           /* values per page (algos/interpreter/paging.h); 0 for a format without pages */
    double most_roundings; /* `auto` stays within this shape.roundings if it can */
};
struct page_rules page_rules_of(const struct wire_format *format); /* `format` may be NULL */

/* Like spec_shape_for(), for an allreduce in a wire format. For formats with pages, collectives and traffic counts accept
 * only such a schedule. */
enum status spec_shape_paged(const struct spec *spec, const struct shape_request *request, struct page_rules rules,
                             struct shape **shape) MUST_CHECK;

#endif
