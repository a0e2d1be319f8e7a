/* better.h - asks the search of sim/advice for a better setting of a training, for chorale sim train and train. */
#ifndef CHORALE_CLI_COMMON_BETTER_H
#define CHORALE_CLI_COMMON_BETTER_H

#include "sim/advice/advice.h"

constexpr double BETTER_CLEAR_GAIN = 1.03; /* A hint is worth a line if it shortens a step by this factor. */

/* Find the fastest form of request->train.spec. Its allreduce may change if the spec is a method that leaves `inner`
 * open, and the bucket unless request->keeps says otherwise. Release *spec after a success. */
enum status better_form(const struct advice_request *request, struct spec *spec, size_t *bucket);
/* Append the options by which `way` differs from the request's training, each after a space. */
enum status better_options(const struct advice_request *request, const struct candidate *way, struct text *text);

#endif
