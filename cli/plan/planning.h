/* planning.h - the inputs and the result of chorale plan, and their two forms of output.
 *
 * cmd_plan.c owns the planning, and releases its parts. The functions only read it, and need a complete advice. They
 * run on the main thread. Those that append leave a lack of memory to the caller's text_check(). Times are in seconds,
 * until they are printed. */
#ifndef CHORALE_CLI_PLAN_PLANNING_H
#define CHORALE_CLI_PLAN_PLANNING_H

#include "base/formats/json.h"
#include "cli/common/workload.h"
#include "sim/advice/advice.h"

struct planning {
    const struct option_values *options;
    struct platform platform;
    struct platform on_gpu; /* the same, but it may reduce, encode and mix at a GPU's cost */
    struct workload model;
    struct layout layout; /* with --shards, that of the workers that hold the same shard */
    struct text nodes;    /* the layout of all workers */
    struct advice_request request;
    struct advice advice;
};

/* The kinds of rows that the tables show. Each kind needs a note below them. */
struct shown_rows {
    bool launched; /* a row runs under chorale.launch */
    bool derived;  /* a row's times are derived from a library's */
};

/* ---- rows.c ---- */

/* True if the row's command is chorale.launch, and neither DDP's own allreduce nor chorale train. */
bool planning_uses_launcher(const struct planning *planning, const struct candidate *row);
/* Append the line that runs the user's model in this way. Appends nothing for a method over NCCL or MPI. */
void planning_command(const struct planning *planning, const struct candidate *row, struct text *text);
/* Append those of these options that the user gave. `keys` ends with NULL. */
void planning_add_given(const struct planning *planning, const char *const *keys, struct text *text);
/* Return today's step divided by the row's, minus 1. Today must be simulated. */
double planning_gain(const struct planning *planning, const struct candidate *row);
json_t *planning_json(const struct planning *planning); /* a new reference, or NULL */

/* ---- changes.c ---- */

/* Append the tables of the changes that gain time. */
struct shown_rows planning_changes(const struct planning *planning, struct text *text);

/* ---- report.c ---- */

/* Print the whole report on stdout. Returns the status of program_print(). */
enum status planning_print(const struct planning *planning) MUST_CHECK;

#endif
