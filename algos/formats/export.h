/* export.h - writes schedules in the formats of other programs.
 *
 * EXPORT_MSCCL is in-place MSCCL XML (msccl.h), valid for any vector size. Each lane (stream of ops) becomes a channel.
 * A channel has one thread block per peer and direction, and one for local ops. The runtimes limit the steps of a
 * thread block, and use a file only for vectors that its chunks divide.
 *
 * EXPORT_SIMGRID is the time-independent format of SimGrid 3.32, for one vector size. Every non-empty message has its
 * own tag. Reducing or copying n elements costs n flops. One file holds all workers. To replay it, write its path into
 * a second file and pass that file to smpirun -replay.
 *
 * EXPORT_GOAL is the GOAL text of LogGOPSim and ATLAHS, for one vector size. The tag is the lane. A dependency is
 * `requires`, and `irequires` keeps the messages of one peer and lane in order.
 *
 * EXPORT_CHAKRA is one MLCommons Chakra execution trace (schema 0.0.4) per worker, for one vector size. It has
 * COMM_SEND, COMM_RECV and COMP nodes with data dependencies.
 */
#ifndef CHORALE_ALGOS_EXPORT_H
#define CHORALE_ALGOS_EXPORT_H

#include "algos/formats/event_graph.h"
#include "base/text.h"

constexpr int EXPORT_MSCCL_WORKERS = 64;
/* The most steps per thread block: MSCCL_MAX_NUM_STEPS in the headers of the two runtimes. */
enum { EXPORT_MSCCL_STEPS = 256, EXPORT_RCCL_STEPS = 64 };

#define EXPORT_SIGNATURE "written by chorale export" /* a comment in the formats SimGrid and GOAL */

enum export_format { EXPORT_MSCCL, EXPORT_GOAL, EXPORT_SIMGRID, EXPORT_CHAKRA };

struct export_request {
    const struct shape *shape;
    const char *name; /* algorithm name and options, as in --allreduce */
    size_t count, element_bytes;
    double reduce_s_per_byte; /* duration of reductions and copies in GOAL and Chakra */
};

struct exporter {
    struct export_request request; /* The caller still owns request.shape and request.name. */
    enum export_format format;
    struct event_graph graph;
};

/* Prepare an export. Returns STATUS_REFUSED if the schedule is too large or does not compute a plain, unweighted sum.
 * On success, release with export_end(). */
enum status export_begin(const struct export_request *request, enum export_format format, struct exporter *exporter);
/* Return a text near the start of each file in this format, by which an earlier export can be told from other files. */
const char *export_mark(enum export_format format);
int export_files(const struct exporter *exporter); /* 1, or the number of workers for Chakra */
/* Append the content of file `index` to *text. */
enum status export_file(const struct exporter *exporter, int index, struct text *text);
/* Find the most steps that a thread block has in an export as EXPORT_MSCCL. */
enum status export_most_steps(const struct exporter *exporter, uint32_t *steps);
void export_end(struct exporter *exporter);

#endif
