/* site_set.h - a set of up to 64 sites, with one bit for each site's number. */
#ifndef CHORALE_COMM_ELECTION_SITE_SET_H
#define CHORALE_COMM_ELECTION_SITE_SET_H

#include <stdint.h>

typedef uint64_t site_set;

static inline site_set set_of(int site)
{
    return UINT64_C(1) << site;
}

/* `sites` must be at least 1. */
static inline site_set set_of_all(int sites)
{
    return UINT64_MAX >> (64 - sites);
}

static inline bool set_has(site_set set, int site)
{
    return (set & set_of(site)) != 0;
}

static inline int set_size(site_set set)
{
    return __builtin_popcountll(set);
}

/* The set must not be empty. */
static inline int set_lowest(site_set set)
{
    return __builtin_ctzll(set);
}

#endif
