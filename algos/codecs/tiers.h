/* tiers.h - sorts the values of a page of `quantized` into tiers by magnitude, so that each tier can have its own step.
 *
 * The Rice coder has one step for a block of 32 values. If a block mixes very different scales, as the gradient of a
 * table's raw columns does, the small values drown in the rounding noise of the large ones. They are right on average,
 * but Adam divides by that noise, and they stop learning. Such a page is written tier by tier, largest values first:
 *
 *   each tier but the last   [ TIERS_MARK ] [ header (3 bytes) ] [ map ] [ a page with the tier's values ]
 *   the last tier            [ a page with the remaining values ]
 *
 * The header has the bytes of the tier's page (11 bits) and the number of its values (10 bits). The map says which of the
 * remaining values they are: it lists the gaps between the members, or between the others if those are fewer, in a Rice
 * code. Bits are written lowest first. */
#ifndef CHORALE_ALGOS_CODECS_TIERS_H
#define CHORALE_ALGOS_CODECS_TIERS_H

#include <stdint.h>

#include "algos/codecs/rice.h"

enum { TIERS_MOST = 4, TIERS_MARK = 127 };
constexpr int TIERS_MAP_WORDS = 2 * RICE_PAGE / 64; /* A map has at most 1.5 bits for each value. */

struct tier {
    size_t members;
    size_t map_bytes, bytes;       /* of `map`, which the last tier lacks, and of the tier's page */
    uint64_t map[TIERS_MAP_WORDS]; /* with the mark and the header */
    float values[RICE_PAGE];       /* Zeros are in the last tier. */
};

/* Their maps and pages fill the whole page. */
struct tiers {
    int count;
    struct tier of[TIERS_MOST];
};

/* Returns false if the page is better off without tiers, or if `length` bytes are too few for them. rice_encode() must
 * have accepted the values, and set `report`. */
bool tiers_choose(const float *values, size_t count, size_t length, struct rice_report report, struct tiers *tiers);

struct places {
    uint64_t words[RICE_PAGE / 64]; /* a bit for each value */
};

struct tier_map {
    size_t bytes, page_bytes; /* of the mark, the header and the map, and of the page that follows them */
    size_t members;
    struct places own, rest; /* among the remaining values */
};

/* Reads the map of a tier among `remaining` values, from bytes that begin with TIERS_MARK. Returns false unless it is
 * valid, and `length` leaves at least one byte after the tier's page. */
bool tiers_read_map(const unsigned char *bytes, size_t length, size_t remaining, struct tier_map *map);
/* Copies consecutive values to the places of the set. */
void tiers_spread(const float *picked, const struct places *set, float *values);

#endif
