/* toy.h - trains a tiny model with any method, for all workers in one process and in double precision.
 *
 * toy_step() is the meaning of the acts (rule 1 in method.h). It runs them one after the other on whole vectors, with
 * real copies. Each vector carries its push-sum weight as an extra element, as in the papers. So toy_step() is an
 * independent reference for agenda.c and weights.c, which toy_shuffle.h drives. */
#ifndef CHORALE_ALGOS_TOY_H
#define CHORALE_ALGOS_TOY_H

#include "algos/plan/bucket.h"
#include "algos/plan/plan.h"

/* The model has TOY_ELEMENTS elements, in tensors of two. It grows if the method needs more than six fragments. */
enum { TOY_TENSOR = 2, TOY_ELEMENTS = 12, TOY_MAX_ELEMENTS = TOY_TENSOR * MAX_FRAGMENTS };

/* With the clipped gradient g, momentum m, decay d, and update number t:
 *   SGD       g += d x,  u = m u + g,  x -= rate u
 *   Nesterov  g += d x,  u = m u + g,  x -= rate (g + m u)
 *   AdamW     u = m u + (1 - m) g,  v = b v + (1 - b) g g,  where b is TOY_BETA2
 *             x -= rate (u / (1 - m^t) / (sqrt(v / (1 - b^t)) + TOY_EPSILON) + d x) */
enum toy_optimizer { TOY_SGD, TOY_NESTEROV, TOY_ADAMW };
constexpr double TOY_BETA2 = 0.99;
constexpr double TOY_EPSILON = 1e-8;

/* Return one element of a worker's gradient, where that element of its parameters is `x`. */
typedef double toy_gradient_fn(int rank, uint64_t step, size_t element, double x);
/* A noisy quadratic. Curvatures (0.5 to 1) and minima (-1 to 1) differ between workers and elements. */
double toy_gradient(int rank, uint64_t step, size_t element, double x);
double toy_start(size_t element); /* the initial parameters of all workers */
/* The stand-in for a sparse wire format keeps these elements, and zeroes the other half. */
bool toy_keeps(uint64_t turn, size_t element);

struct toy_settings {
    enum toy_optimizer optimizer;
    double momentum, decay;
    double clip;               /* gradients with a larger norm are scaled to this norm; 0 = off */
    bool compresses;           /* emit_compressed_exchange() uses toy_keeps(); otherwise it loses nothing */
    toy_gradient_fn *gradient; /* NULL means toy_gradient() */
};

struct toy_run {
    const struct method_plan *plan;
    struct toy_settings settings;
    size_t elements;
    uint64_t steps; /* completed steps */

    /* The remaining fields are private. */
    struct toy_worker *worker;
    struct bucket *fragment;
    double *from, *to; /* one element of each worker, before and after an exchange */
    struct region memory;
};

/* The plan must outlive the run. */
enum status toy_create(const struct method_plan *plan, const struct toy_settings *settings, struct toy_run **run);
void toy_destroy(struct toy_run *run); /* accepts NULL */

/* Return a worker's vector, which the caller may change. Its push-sum weight follows at index run->elements. */
double *toy_vector(const struct toy_run *run, int rank, int vector);
/* Before the first step, give a worker other initial parameters. Vectors that start as their copy change, too. */
void toy_set_start(struct toy_run *run, int rank, const double *parameters);

/* Run the next step on all workers, or the acts that follow the last step. */
enum status toy_step(struct toy_run *run, double rate);
enum status toy_finish(struct toy_run *run, double rate);

/* ---- pieces that toy_shuffle.c shares ---- */

struct toy_update {
    double *parameters, *momentum, *squares;
    const double *gradient;
    double rate;
    uint64_t number; /* counted from 1 */
};
/* Run the optimizer on the elements of `part`. Clipping measures only these elements. */
void toy_optimize(const struct toy_settings *settings, const struct toy_update *update, struct bucket part);
/* Cut the model with buckets_cut(). The caller frees *buckets. */
enum status toy_buckets(const struct toy_run *run, size_t bytes, struct bucket **buckets, size_t *count);
/* Return an input element of an exchange as the workers receive it. */
double toy_on_wire(const struct toy_run *run, const struct act *exchange, size_t element, double value);

#endif
