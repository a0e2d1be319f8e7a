/* among_peers.h - the option --peers of chorale train, with which this process is rank 0 of an emulated cluster. */
#ifndef CHORALE_CLI_AMONG_PEERS_H
#define CHORALE_CLI_AMONG_PEERS_H

#include "algos/spec.h"
#include "cli/worker/worker.h"

/* False also for a command without that option. */
bool among_peers(const struct option_values *options);
/* Refuse the options and methods that emulated peers cannot represent. Call this only with --peers. */
enum status among_peers_check(const struct option_values *options, const struct spec *spec);
/* Fill worker->layout, and open the transport, for a worker that has its device. */
enum status among_peers_open(const struct option_values *options, const struct accelerator *accelerator,
                             struct worker *worker, struct transport **transport);

#endif
