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

constexpr double PLANNING_CLEAR_SHARE = 0.05; /* A smaller part of a step needs no explanation. */

/* The costs that a row pays. */
struct charged_path {
    struct path path;
    struct platform platform;
};

struct planning {
    const struct option_values *options;
    struct platform platform;
    struct charged_path backend, own; /* of the script's backend, and of chorale's own schedules */
    struct charged_path through_host; /* see path_through_host() */
    struct spec *named;               /* those of --allreduce */
    struct workload model;
    struct path_request path;
    struct layout layout; /* with --shards, that of the workers that hold the same shard */
    struct text nodes;    /* the layout of all workers */
    struct advice_request request;
    struct advice advice;
};

/* The kinds of rows that the tables show. Each kind needs a note below them. */
struct shown_rows {
    bool own;     /* chorale's own code sends a row's exchanges */
    bool batched; /* the script's backend sends a row's messages in batches */
    bool derived; /* a row's times are derived from a library's */
};

/* ---- rows.c ---- */

/* Append the line that runs the user's model in this way. Appends nothing if no command can. */
void planning_command(const struct planning *planning, const struct candidate *row, struct text *text);
/* Append a setting such as NCCL_ALGO=Tree for a name in lower case. */
void planning_add_nccl_algo(const char *algo, struct text *text);
/* Return today's step divided by the row's, minus 1. Today must be simulated. */
double planning_gain(const struct planning *planning, const struct candidate *row);
json_t *planning_json(const struct planning *planning); /* a new reference, or NULL */

/* ---- changes.c ---- */

/* Append the tables of the changes that gain time. */
struct shown_rows planning_changes(const struct planning *planning, struct text *text);

/* ---- shards.c ---- */

/* Return the shards of a replica that fills one node, or 0 if the model would not fit. The request must have shards. */
int planning_shards_within_node(const struct planning *planning);
/* Append a paragraph if the shards of a replica span nodes. */
void planning_shards(const struct planning *planning, struct text *text);

/* ---- measured_step.c ---- */

/* The parts of the step that --measured-step gives. The unexplained part is negative if the prediction is too slow. */
struct step_parts {
    double measured_s, compute_s, network_s, unexplained_s;
    const struct candidate *rival; /* the advice's rival that explains most of the unexplained part, or NULL */
};

/* Return false if --measured-step is missing, or if today is not simulated. */
bool planning_split_step(const struct planning *planning, struct step_parts *parts);
/* Return the unexplained part if a simulated row takes the place of today. */
double planning_rest_with(const struct planning *planning, const struct step_parts *parts, const struct candidate *row);
/* Append the parts of the measured step, and what may cause the unexplained one. */
void planning_measured_step(const struct planning *planning, struct text *text);

/* ---- diagnosis.c ---- */

/* True if the advice's limit proves nothing, because it rests on an assumed cost or omits the shards' traffic. */
bool planning_limit_is_unknown(const struct planning *planning);
/* Return the time per step for which a simulated row waits for the network. */
double planning_network_s(const struct planning *planning, const struct candidate *row);
/* Append a paragraph for each fault of the network. */
void planning_faults(const struct planning *planning, struct text *text);
/* Append today's step, what it rests on, and the parts of the measured step. */
void planning_today(const struct planning *planning, struct text *text);
/* Append what limits the best exact way, or how little the network explains. */
void planning_limit(const struct planning *planning, struct text *text);

/* ---- flow_limits.c ---- */

/* Append a paragraph for each limit per connection or adapter that slows today or the best exact way. */
void planning_flow_limits(const struct planning *planning, struct text *text);
json_t *planning_flow_limits_json(const struct planning *planning); /* a new reference, or NULL */

/* ---- report.c ---- */

/* Print the whole report on stdout. Returns the status of program_print(). */
enum status planning_print(const struct planning *planning);

#endif
