/* pack.h - packs one tree per chunk onto a platform's links, and orders their messages. All functions are pure. */
#ifndef CHORALE_SIM_INVENT_PACK_H
#define CHORALE_SIM_INVENT_PACK_H

#include "sim/sim.h"

struct packing {
    const char *name;
    const struct sim_request *network; /* its layout must have at least two workers */
    double bytes;                      /* of the vector */
    double scale_s;                    /* a link's price rises by the factor e with this much load; positive */
    uint32_t chunks;                   /* the most; up to a quarter are left out if that evens the loads */
    bool keeps_chunks;                 /* No chunk is left out. */
    bool stars;                        /* Prices stay fixed while a tree grows, so one worker becomes its hub. */
    double haste;                      /* the time along a branch counts as this much load; 0 allows long chains */
};

/* Append a file for the algorithm `trees` (algos/algorithms/trees.c). */
enum status pack_trees(const struct packing *packing, struct text *file);

#endif
