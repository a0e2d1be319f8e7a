/* nccl_log.h - learns NCCL's network from its log, because NCCL has no call that tells it.
 *
 * NCCL gets NCCL_DEBUG=INFO, and a pipe as NCCL_DEBUG_FILE. A thread reads the pipe, and writes the lines that the user
 * has asked for (nccl_settings.h) to their file or to stdout. A list in NCCL_DEBUG_SUBSYS gains the subsystem INIT.
 * NCCL reads these settings once per process, so the pipe and the thread last as long as the process.
 *
 * Nothing here fails. Without a pipe, a thread or /proc, NCCL keeps the user's settings, and its network is unknown.
 * Source: src/debug.cc and src/init.cc of NCCL 2.x. */
#ifndef CHORALE_CLI_WORKER_NCCL_LOG_H
#define CHORALE_CLI_WORKER_NCCL_LOG_H

constexpr int NCCL_LOG_NAME_BYTES = 48;

/* Enclose the creation of each communicator in these calls, in one thread. The first nccl_log_begin() must precede the
 * process's first call of NCCL. Between them, stdout leads to stderr, where older versions of NCCL then print their
 * version. `network` gets a name such as "IB", "Socket" or "AWS Libfabric". It is "" if unknown, as it is without any
 * nccl_log_begin(). */
void nccl_log_begin(int rank);
void nccl_log_end(char network[NCCL_LOG_NAME_BYTES]);

/* Pass on the lines that NCCL has written so far. Call it before the process exits. Thread-safe. */
void nccl_log_flush(void);

#endif
