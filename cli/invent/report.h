/* report.h - prints the result of chorale invent on stdout, as text or as JSON. It runs on the main thread. */
#ifndef CHORALE_CLI_INVENT_REPORT_H
#define CHORALE_CLI_INVENT_REPORT_H

#include "base/option.h"
#include "sim/invent/invent.h"

/* `chosen` is one of the invention's finalists. Returns the status of the output. */
enum status invent_print(const struct option_values *options, const struct invent_request *request,
                         const struct invention *invention, const struct finalist *chosen);

#endif
