/* radix.h - as in the first release; algos/compat/plugins.cmake puts it in front of today's. */
#ifndef CHORALE_COMPAT_ALGOS_RADIX_H
#define CHORALE_COMPAT_ALGOS_RADIX_H

#include_next "algos/algorithms/radix.h"

static inline void radix_release(struct shape *shape)
{
    (void)shape; /* shape->memory owns the state. */
}

#endif
