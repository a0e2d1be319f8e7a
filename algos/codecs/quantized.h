/* quantized.h - the wire format `quantized` with a chosen instruction set, so that tests can compare the versions. */
#ifndef CHORALE_ALGOS_CODECS_QUANTIZED_H
#define CHORALE_ALGOS_CODECS_QUANTIZED_H

#include "algos/codecs/rice.h"
#include "base/status.h"

/* These are the codec's encode() and decode_add(). `version` must not exceed rice_best_version(). `addends` may be
 * NULL to add nothing. */
size_t quantized_encode_as(enum rice_version version, double bits, const float *values, size_t count,
                           unsigned char *bytes);
enum status quantized_decode_as(enum rice_version version, double bits, const unsigned char *bytes,
                                const float *addends, float *sums, size_t count);

#endif
