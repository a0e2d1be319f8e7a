/* times.h - the simulated time of each step of a training run, on several platforms.
 *
 * Times never depend on data. They are added to a finished run's files, whether replicas or processes have trained. */
#ifndef CHORALE_CLI_TIMES_H
#define CHORALE_CLI_TIMES_H

#include "algos/plan/meetings.h"
#include "base/formats/json.h"
#include "cli/common/tensors.h"
#include "sim/advice/path.h"

constexpr int TIMES_PLATFORMS = 32;
#define TIMES_NO_RESTART "--inject: restart= has no effect on an asynchronous method: its survivors continue"

struct time_column {
    struct text key; /* the platform's name, then "+" and the injection if there is one */
    struct platform platform;
    struct path path; /* times_simulate() has given the platform its costs */
    struct layout layout;
    double *seconds, *bytes; /* until the end of each step; the last step includes the method's final acts */
    int restarts;
};

/* Start with {0}, and call times_release() even after a failure. */
struct times {
    int columns;
    struct time_column column[TIMES_PLATFORMS];
    struct inject inject;
    const char *connections; /* a value of --connections, or NULL for each platform's own; set before times_open() */
    uint64_t steps;
    struct meetings *meetings; /* the simulator's list; NULL for fixed partners */

    json_t *timed;       /* describes the timed model; NULL if the times come from a stored list */
    const char *reducer; /* the value of --reduce-on, or NULL for the default */
    bool is_unstaged;    /* The times join earlier ones that left out a GPU's copies and its link within a node. */
    struct profile profile;
    struct tensors tensors;
    struct region memory;
};

/* ---- times.c ---- */

/* Read --platform, --nodes, --inject and --reduce-on. */
enum status times_open(struct times *times, const struct option_values *options, int workers);
void times_release(struct times *times);
int times_connections(const struct time_column *column); /* per peer */
/* Return STATUS_REFUSED if the nodes of some platform would change the bits that `plan` computes. If `plan` or a
 * platform has no sites, that platform is timed with the sites of `plan`. */
enum status times_check_nodes(struct times *times, const struct method_plan *plan);
/* Return the layout to train with: the first platform's nodes, and the first sites that a platform gives them. */
const struct layout *times_layout(const struct times *times);
/* `name` is a path or a bundled profile. `measured` means that it is the profile.txt of the run's folder. This replaces
 * a profile that was read before. */
enum status times_read_profile(struct times *times, const char *name, bool measured);
/* Like times_read_profile() for a run of release 0.5.0 or earlier, in which a bundled profile meant today's NAME-even.
 * The summary keeps `name`. Other profiles are read as they are. */
enum status times_read_former_profile(struct times *times, const char *name);
/* Fill all columns. This function sets the request's platform, layout, profile, tensors, steps and injection. */
enum status times_simulate(struct times *times, struct sim_train_request request, uint64_t steps);
/* Fill the only column with the times that a stored list has recorded. Its key becomes "meetings". */
enum status times_recall(struct times *times, const struct meetings *list);

/* ---- times_output.c ---- */

/* The caller holds the folder's lock (run_folder()) from reading the summary until storing it. */
enum status times_read_summary(const char *folder, json_t **summary);
/* Add the columns to `summary`, and replace summary.json and metrics.jsonl atomically. The times of another timed model
 * are dropped. If `prints` is set, print the table's rows. */
enum status times_store(const struct times *times, const char *folder, json_t *summary, bool prints);

/* The sum of the losses since the table's last row. */
struct loss_sum {
    double sum, steps;
};

void times_print_models(const struct times *times, const char *learnt, size_t parameters);
void times_print_columns(const struct times *times);
/* Print the row after `steps` steps, and reset *loss. `top1` may be NAN. */
void times_print_row(const struct times *times, uint64_t steps, struct loss_sum *loss, double top1);
void times_print_totals(const struct times *times, const json_t *summary); /* call times_store() first */

#endif
