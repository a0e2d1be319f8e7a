/* sum_error.h - predicts what a wire format with pages does to the sums of an allreduce, and refuses the harmful cases.
 *
 * Each rounding of a partial sum multiplies the length and the energy of its terms by the factors of struct
 * codec_rounding. A schedule states how often a term is rounded on average (shape.roundings). The model assumes that
 * these numbers are spread evenly from 1 upwards, as in a ring. In a tree they are too small for their spread to matter.
 *
 * The length holds for any terms. The errors are those of independent terms. Real gradients have something in common,
 * so their sum is longer, and its relative error is usually smaller. */
#ifndef CHORALE_ALGOS_SUM_ERROR_H
#define CHORALE_ALGOS_SUM_ERROR_H

#include "algos/codec.h"

/* All fields are shares of the exact sum's length, or of its square. */
struct sum_error {
    double length; /* of the result along the exact sum */
    double error;  /* the squared error of the result */
    double hops;   /* the sum of the squared errors of all roundings; it equals `error` if they have no bias */
};

/* Return the rounding that explains the measured `length` and `error` of one term, and of a sum of `hops` terms that was
 * rounded after each. */
struct codec_rounding sum_error_fit(struct sum_error once, struct sum_error ring, int hops);
/* False if the sum is about 5 % too short or too long, or if its error exceeds it. */
bool sum_error_is_harmless(struct sum_error sum);

/* All fields are NAN unless wire_format_has_rounding(). `roundings` is at least 1. */
struct sum_error sum_error_of(const struct wire_format *format, double roundings);
/* The largest shape.roundings that sum_error_check() accepts without check=no. INFINITY if the format has no limit, or
 * is NULL. */
double sum_error_most_roundings(const struct wire_format *format);
/* STATUS_REFUSED if the sums would not be harmless, unless the format is unchecked.
 * A schedule that is not adapted to pages passes. */
enum status sum_error_check(const struct wire_format *format, const struct shape *shape);

#endif
