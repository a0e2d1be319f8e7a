/* time_headings.h - what the headings of a table of times mean.
 *
 * The heading of a quantity is a name with an optional unit (base/formats/heading.h). Sizes are in bytes, and times in
 * seconds. A row is a record of records.h. The functions keep no state. */
#ifndef CHORALE_SIM_LOGS_TIME_HEADINGS_H
#define CHORALE_SIM_LOGS_TIME_HEADINGS_H

#include "base/formats/records.h"

#define HEADINGS_SIZE "size|message_size|msg_size|payload"
#define HEADINGS_WORKERS "workers|ranks|gpus|world_size|nranks"
#define HEADINGS_NODES "nodes|num_nodes|nnodes"
#define HEADINGS_PER_NODE "ranks_per_node|gpus_per_node|workers_per_node|ppn"
#define HEADINGS_ALGORITHM "allreduce|algorithm"

enum time_quantity { TIMES_SIZE, TIMES_TIME, TIMES_IN_PLACE, TIMES_ALGBW, TIME_QUANTITIES };

struct time_cell {
    const char *heading; /* belongs to the row; NULL if no column has the quantity */
    const char *rival;   /* another heading that fits as well, or NULL */
    double unit;         /* that the heading gives to a plain number; 0 if it gives none */
    double value;        /* NaN unless the cell is a number with a known unit */
};

struct time_cells {
    struct time_cell of[TIME_QUANTITIES];
};

/* Find the best column of each quantity. A size without a unit counts bytes. */
struct time_cells time_cells_of(const json_t *row);
/* Read the text of a table as rows, each with RECORD_LINE. Returns STATUS_AGAIN if no header has known headings.
 * `headings` may be NULL. Otherwise it is a list such as "size_mib=2,time_ms=Dauer", whose entries give a known heading
 * to a column, and take their meaning from all other columns. `decimal` is as in struct decimals. */
enum status time_records(const char *text, const char *headings, char decimal, json_t *rows);
/* For a text that gave no times. If it is a table of numbers, fail with STATUS_FORMAT, and explain --headings. */
enum status time_headings_ask(const char *text);

#endif
