/* schedule_fit.h - what the parts of schedules_fit() share. Only this folder includes it.
 *
 * schedule_rows.c chooses the measurements that can be simulated. schedule_parameters.c relates the fitted parameters
 * to a platform. schedule_equations.c simulates the rows, and finds their equations. schedules.c repeats these steps,
 * and reports the errors. A `struct figures` holds one value for each parameter (sim/fit/equations.h). */
#ifndef CHORALE_SIM_FIT_SCHEDULE_FIT_H
#define CHORALE_SIM_FIT_SCHEDULE_FIT_H

#include <stddef.h>

#include "sim/fit/equations.h"
#include "sim/logs/measurements.h"
#include "sim/sim.h"

/* One measurement, with the schedule that simulates it. */
struct fit_row {
    const struct measurement *measured;
    struct layout layout;
    struct shape *shape;
    size_t floats;          /* the length of the vector */
    size_t coarse_segment;  /* the bytes of a segment in a coarse simulation */
    double largest_message; /* bytes */
    bool fans_out;          /* A node sends to several other nodes. */
    bool calls_overlap;     /* The measured mean is below the time of a single call. */

    bool held_out;         /* The row tests the fit, and is not fitted. */
    double simulated_s;    /* with the latest parameters */
    struct figures shares; /* the equation of the latest critical path */
    bool failed;           /* Its latest simulation failed. */
};

struct schedule_fit {
    struct fit_row *row;
    size_t rows;
    struct figures *equations; /* room for one per row */
    double *errors;            /* room for one per row */
    struct platform platform;  /* Its costs are the parameters that were applied last. */
    struct fit_record record;
    size_t segment;  /* bytes */
    bool uses_intra; /* Some row uses the link within nodes. */
    bool uses_inter; /* Some row uses the link between nodes. */
    /* Simulations that would change less than this fraction of a row's time are left out. */
    double tolerance;
    bool inter_slope_is_given; /* The bandwidth between nodes is not fitted. */
    double given_s_per_byte;
    bool hides_fanout; /* Limited flows leave the link partly idle, so the rows cannot show that cost. */
};

static inline bool fit_row_uses_intra(const struct fit_row *row)
{
    return row->layout.nodes < row->layout.workers;
}

static inline bool fit_row_uses_inter(const struct fit_row *row)
{
    return row->layout.nodes > 1;
}

/* ---- schedule_rows.c ---- */

/* Fill fit->row, which needs room for `count` rows, and note in `fit` what they cover. `report` names skipped rows. */
void fit_collect_rows(struct schedule_fit *fit, const struct measurement *all, size_t count, struct text *report);
void fit_release_rows(struct schedule_fit *fit);

/* ---- schedule_parameters.c ---- */

/* Set the costs of fit->platform. */
void fit_apply_parameters(struct schedule_fit *fit, const struct figures *parameters);
/* Give fit->platform a cache if some fitted row exceeds it, and else none. */
void fit_choose_cache(struct schedule_fit *fit);
/* Return rough parameters from the fastest round and the fastest byte. Those that no fitted row can determine are 0,
 * so equations_solve() leaves them alone. */
struct figures fit_guess_parameters(const struct schedule_fit *fit);
/* Return false if the row's time hardly depends on a parameter, which is an `enum figure`. */
bool fit_parameter_may_matter(const struct schedule_fit *fit, const struct fit_row *row, int parameter);

/* ---- schedule_equations.c ---- */

enum fit_subset { FITTED_ROWS, HELD_OUT_ROWS };

enum fit_fidelity {
    FIDELITY_COARSE,    /* one simulation with long segments */
    FIDELITY_FINE,      /* one simulation with the real segments */
    FIDELITY_PREDICTION /* sim_time(), as for a user's prediction */
};

static inline bool fit_row_is_in(const struct fit_row *row, enum fit_subset subset)
{
    return subset == HELD_OUT_ROWS ? row->held_out : !row->held_out;
}

/* Set `simulated_s` of each row in the subset. */
enum status fit_simulate_rows(struct schedule_fit *fit, enum fit_subset subset, const struct figures *parameters,
                              enum fit_fidelity fidelity);
/* Set `shares` of each fitted row whose equation no longer gives its `simulated_s`. To find them, each parameter is
 * raised by the fraction `relative_step`. */
enum status fit_linearise_rows(struct schedule_fit *fit, const struct figures *parameters, const struct figures *guess,
                               double relative_step);

#endif
