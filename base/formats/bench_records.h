/* bench_records.h - reads the JSON or the CSV of chorale bench as the rows of records.h.
 * The function keeps no state. */
#ifndef CHORALE_BASE_BENCH_RECORDS_H
#define CHORALE_BASE_BENCH_RECORDS_H

#include "base/formats/records.h"

/* A CSV needs the columns allreduce, workers, bytes and time_us. Its header may repeat. Returns STATUS_FORMAT for other
 * text and for truncated rows. Messages begin with `name`. */
enum status records_of_bench(const char *text, const char *name, json_t **rows);

#endif
