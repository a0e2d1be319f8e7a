/* connections.h - the number of TCP connections per peer, for real and simulated workers. All functions are pure. */
#ifndef CHORALE_ALGOS_PLAN_CONNECTIONS_H
#define CHORALE_ALGOS_PLAN_CONNECTIONS_H

#include "base/status.h"

constexpr int CONNECTIONS_MOST = 16;
constexpr int CONNECTIONS_AUTO = 0;

/* Read a number or "auto". Anything else gives STATUS_USAGE, with `name` as the option or variable to blame. */
enum status connections_parse(const char *name, const char *text, unsigned *connections);
/* True if the rate of one connection or worker is clearly below that of many. */
bool connections_are_limited(double one, double many);
/* Return the number to use, given the rate of one connection and the rate that many reach together. */
unsigned connections_needed(double one, double many);

#endif
