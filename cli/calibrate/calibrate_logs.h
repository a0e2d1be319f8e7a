/* calibrate_logs.h - chorale calibrate --from: reads benchmark logs, and fits a platform to them. */
#ifndef CHORALE_CLI_CALIBRATE_LOGS_H
#define CHORALE_CLI_CALIBRATE_LOGS_H

#include "base/option.h"
#include "sim/logs/measurements.h"
#include "sim/platform/platform.h"

/* Append the rows of a file, a list with commas, or a pattern such as "*.log". *used counts the entries of --workers that
 * files have taken, and starts at 0. */
enum status calibrate_read(const char *from, const struct option_values *options, size_t *used,
                           struct measurements *list);
/* Append the rows as CSV. */
void calibrate_rows(const struct measurements *list, struct text *text);
/* Fit all of the platform but its name. It starts as 0, or with the slow nodes that schedules_fit() takes. Append lines
 * about the fit's errors and weaknesses to `report`. */
enum status calibrate_platform(const struct measurements *list, const struct option_values *options,
                               struct platform *platform, struct text *report);
/* Append what a platform with a library's curves contains, and the commands that use it as the file `path`. */
void calibrate_describe(const struct platform *platform, const char *path, struct text *text);

#endif
