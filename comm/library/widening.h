/* widening.h - the f32 copy of a 16-bit vector, which a wire format needs because formats encode only f32.
 *
 * A group runs one call at a time, so one copy serves all its vectors. The copy takes 4 bytes per element of the
 * longest vector among the recent calls. The functions are not thread-safe. */
#ifndef CHORALE_COMM_LIBRARY_WIDENING_H
#define CHORALE_COMM_LIBRARY_WIDENING_H

#include <stddef.h>
#include <stdint.h>

#include "base/dtype.h"
#include "base/status.h"

/* A zeroed struct is empty. */
struct widening {
    float *values;
    size_t capacity;      /* in elements */
    unsigned short_calls; /* the number of consecutive calls that needed at most half of the capacity */
};

/* Convert `count` elements of f16 or bf16 to widening->values. `vector` needs no alignment. Fails with
 * STATUS_NO_MEMORY. */
enum status widening_load(struct widening *widening, enum dtype dtype, const void *vector, size_t count);
/* Round widening->values to `dtype`, and write them to `vector`. Returns how many finite values became infinite. */
uint64_t widening_store(const struct widening *widening, enum dtype dtype, void *vector, size_t count);
void widening_release(struct widening *widening);

#endif
