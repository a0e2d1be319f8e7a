/* spec_shape.h - the external library of a spec. spec.h declares the other functions of spec_shape.c. */
#ifndef CHORALE_ALGOS_PLAN_SPEC_SHAPE_H
#define CHORALE_ALGOS_PLAN_SPEC_SHAPE_H

#include "algos/spec.h"

/* Parse a method's main exchange, or copy any other spec. Release *exchange while `spec` is still valid. */
enum status spec_main_exchange(const struct spec *spec, struct spec *exchange) MUST_CHECK;
/* Return the library that performs the main exchange, as in nccl and diloco:inner=nccl, or NULL. */
const struct external *spec_library(const struct spec *spec);

#endif
