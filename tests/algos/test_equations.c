/* test_equations.c - compares each training method with its published equations, and with the methods it equals.
 * The equations use no acts. Elements of the toy model are independent, so the equations follow one at a time. */
#include <criterion/criterion.h>
#include <math.h>
#include <stdcountof.h>
#include <string.h>

#include "algos/explain/explain_method.h"
#include "algos/verify/toy.h"
#include "base/memory.h"

#define OK(call) cr_assert_eq(call, STATUS_OK, "%s", status_message())
constexpr double ROUNDING = 1e-10;

constexpr int MOST = 8;

/* ---- training with acts ---- */

enum { SGD, NESTEROV, ADAMW, CLIPPED, OPTIMIZERS };
static const struct toy_settings optimizers[OPTIMIZERS] = {
    {.optimizer = TOY_SGD, .momentum = 0.6, .decay = 0.01},
    {.optimizer = TOY_NESTEROV, .momentum = 0.6, .decay = 0.01},
    {.optimizer = TOY_ADAMW, .momentum = 0.6, .decay = 0.01},
    {.optimizer = TOY_SGD, .momentum = 0.6, .decay = 0.01, .clip = 0.5},
};

struct trial {
    int workers, steps;
    int per_node; /* 0 = one node */
    struct toy_settings settings;
    bool constant_rate;
    bool warms_up; /* step 0 has rate 0 */
};

struct models {
    double x[MOST][TOY_ELEMENTS];
};

static double rate_of(const struct trial *trial, int step)
{
    if (trial->warms_up && step == 0)
        return 0;
    return trial->constant_rate ? 0.02 : 0.01 + 0.003 * (step % 7);
}

/* Every file is this matrix for three workers. Its columns sum to 1, but its rows do not. */
static enum status read_matrix(void *, const char *, char **text, size_t *length)
{
    static const char matrix[] = "0.5 0 0.25\n0.25 0.5 0\n0.25 0.5 0.75\n";
    *length = strlen(matrix);
    return memory_string(text, matrix);
}

static enum status try_plan(const char *text, int workers, int per_node, struct method_plan **plan)
{
    struct spec spec;
    struct layout layout;
    OK(spec_parse(text, &spec));
    OK(spec_read_files(&spec, read_matrix, nullptr));
    OK(layout_groups(workers, per_node > 0 ? per_node : workers, &layout));
    const enum status status = plan_create(&spec, &layout, 11, plan);
    layout_release(&layout);
    spec_release(&spec);
    return status;
}

static struct models train_plan(const struct method_plan *plan, const struct trial *trial)
{
    struct models models = {};
    struct toy_run *run;
    enum status status = toy_create(plan, &trial->settings, &run);
    for (int t = 0; status == STATUS_OK && t < trial->steps; t++)
        status = toy_step(run, rate_of(trial, t));
    OK(status);
    OK(toy_finish(run, rate_of(trial, trial->steps)));
    for (int i = 0; i < trial->workers; i++)
        memcpy(models.x[i], toy_vector(run, i, PARAMETERS), sizeof models.x[i]);
    toy_destroy(run);
    return models;
}

static struct models train(const char *text, const struct trial *trial)
{
    struct method_plan *plan;
    OK(try_plan(text, trial->workers, trial->per_node, &plan));
    const struct models models = train_plan(plan, trial);
    plan_destroy(plan);
    return models;
}

/* A sum, unlike fmax(), does not hide a NaN. */
static double distance(struct models a, struct models b)
{
    double sum = 0;
    for (int i = 0; i < MOST; i++)
        for (int e = 0; e < TOY_ELEMENTS; e++)
            sum += fabs(a.x[i][e] - b.x[i][e]);
    return sum;
}

/* ---- the notation of the papers ---- */

/* One element of a vector, on all workers. */
struct all {
    double of[MOST];
};

struct paper {
    const struct method_plan *plan; /* supplies only the options and the graph's matrices */
    const struct trial *trial;
    int n, steps, updates;
    size_t element;
    struct all m, v; /* the optimizer's moments */
};

static int whole(const struct paper *p, const char *key)
{
    return (int)option_int(&p->plan->spec.options, key);
}

static double real(const struct paper *p, const char *key)
{
    return option_real(&p->plan->spec.options, key);
}

static bool is(const struct paper *p, const char *key, const char *value)
{
    return strcmp(option_text(&p->plan->spec.options, key), value) == 0;
}

static struct all everywhere(double value)
{
    struct all x;
    for (int i = 0; i < MOST; i++)
        x.of[i] = value;
    return x;
}

/* a x + b y */
static struct all sum(double a, struct all x, double b, struct all y)
{
    for (int i = 0; i < MOST; i++)
        x.of[i] = a * x.of[i] + b * y.of[i];
    return x;
}

static struct all minus(struct all x, struct all y)
{
    return sum(1, x, -1, y);
}

static struct all quotient(const struct paper *p, struct all x, struct all y)
{
    for (int i = 0; i < p->n; i++)
        x.of[i] /= y.of[i];
    return x;
}

static struct all mean(const struct paper *p, struct all x)
{
    double total = 0;
    for (int i = 0; i < p->n; i++)
        total += x.of[i];
    return everywhere(total / p->n);
}

static struct all mix(const struct paper *p, int turn, struct all x)
{
    struct all y = {};
    mixing_apply(plan_carrier(p->plan, "graph")->mixing, (uint64_t)turn, x.of, y.of);
    return y;
}

static struct all gradient(const struct paper *p, int t, struct all x)
{
    for (int i = 0; i < p->n; i++)
        x.of[i] = toy_gradient(i, (uint64_t)t, p->element, x.of[i]);
    return x;
}

/* torch.optim.SGD and torch.optim.AdamW */
static struct all optimize(struct paper *p, int t, struct all x, struct all g)
{
    const struct toy_settings *s = &p->trial->settings;
    const double lr = rate_of(p->trial, t), beta = s->momentum;
    if (s->optimizer != TOY_ADAMW) {
        g = sum(1, g, s->decay, x);
        p->m = sum(beta, p->m, 1, g);
        return sum(1, x, -lr, s->optimizer == TOY_NESTEROV ? sum(1, g, beta, p->m) : p->m);
    }
    p->updates++;
    p->m = sum(beta, p->m, 1 - beta, g);
    const double first = 1 - pow(beta, p->updates), second = 1 - pow(TOY_BETA2, p->updates);
    for (int i = 0; i < p->n; i++) {
        p->v.of[i] += (1 - TOY_BETA2) * (g.of[i] * g.of[i] - p->v.of[i]);
        x.of[i] = (1 - lr * s->decay) * x.of[i] - lr / first * p->m.of[i] / (sqrt(p->v.of[i] / second) + TOY_EPSILON);
    }
    return x;
}

static struct all step_alone(struct paper *p, int t, struct all x)
{
    return optimize(p, t, x, gradient(p, t, x));
}

static struct all steps_together(struct paper *p, int steps, struct all x)
{
    for (int t = 0; t < steps && t < p->steps; t++)
        x = optimize(p, t, x, mean(p, gradient(p, t, x)));
    return x;
}

/* ---- the equations: each function returns the final model ---- */

static struct all synchronous(struct paper *p, struct all x)
{
    return steps_together(p, p->steps, x);
}

static struct all double_buffered(struct paper *p, struct all x)
{
    struct all before = x;
    for (int t = 1; t <= p->steps; t++) {
        const struct all g = mean(p, gradient(p, t - 1, before));
        before = x;
        x = optimize(p, t, x, g);
    }
    return x;
}

static struct all gossip(struct paper *p, struct all x)
{
    x = steps_together(p, whole(p, "warmup"), x);
    for (int t = whole(p, "warmup"), since = 1; t < p->steps; t++, since++) {
        const struct all g = gradient(p, t, x);
        if (!is(p, "order", "overlapped"))
            x = optimize(p, t, x, g);
        if (since == whole(p, "period"))
            since = 0;
        x = since == 0 ? mean(p, x) : mix(p, t, x);
        if (is(p, "order", "overlapped"))
            x = optimize(p, t, x, g);
    }
    return is(p, "final", "mean") ? mean(p, x) : x;
}

/* Send shares edge by edge. In the overlapped order, they wait in `mail` for one step. */
static struct all push(const struct paper *p, int t, struct all x, struct all *mail)
{
    const bool delayed = is(p, "order", "overlapped");
    struct all next = *mail;
    *mail = everywhere(0);
    for (int j = 0; j < p->n; j++) {
        struct all only = {};
        only.of[j] = x.of[j];
        const struct all shares = mix(p, t, only);
        for (int i = 0; i < p->n; i++)
            (delayed && i != j ? mail : &next)->of[i] += shares.of[i];
    }
    return next;
}

static struct all sgp(struct paper *p, struct all x)
{
    struct all w = everywhere(1), x_mail = {}, w_mail = {};
    for (int t = 0; t < p->steps; t++) {
        const struct all g = gradient(p, t, quotient(p, x, w));
        if (is(p, "order", "combine-then-adapt"))
            x = optimize(p, t, push(p, t, x, &x_mail), g);
        else
            x = push(p, t, optimize(p, t, x, g), &x_mail);
        w = push(p, t, w, &w_mail);
    }
    return quotient(p, sum(1, x, 1, x_mail), sum(1, w, 1, w_mail));
}

static struct all tracking(struct paper *p, struct all x)
{
    struct all y = mix(p, 0, gradient(p, 0, x));
    for (int t = 0; t < p->steps; t++) {
        const struct all next = mix(p, t, optimize(p, t, x, y));
        y = mix(p, t + 1, sum(1, y, 1, minus(gradient(p, t + 1, next), gradient(p, t, x))));
        x = next;
    }
    return x;
}

/* The two-step recursion of Tang et al. `move` is their lr g. */
static struct all d2(struct paper *p, struct all x)
{
    struct all before = x, move_before = {};
    for (int t = 0; t < p->steps; t++) {
        const struct all move = minus(x, step_alone(p, t, x));
        const struct all half = minus(sum(2, x, -1, before), minus(move, move_before));
        before = x;
        move_before = move;
        x = sum(1 - real(p, "gamma"), half, real(p, "gamma"), mix(p, t, half));
    }
    return x;
}

static struct all quasi_global(struct paper *p, struct all x)
{
    const double mu = real(p, "momentum");
    struct all global = {};
    for (int t = 0; t < p->steps; t++) {
        p->m = global;
        const struct all next = mix(p, t, step_alone(p, t, x));
        if (rate_of(p->trial, t) > 0)
            global = sum(mu, global, (1 - mu) / rate_of(p->trial, t), minus(x, next));
        x = next;
    }
    return x;
}

/* The hops between two workers. In a tree the parent of i is i / 2, and the toy's first three elements use the mirror. */
static int hops(const struct paper *p, int i, int j)
{
    int count = 0;
    if (is(p, "graph", "odd-even:over=workers"))
        return abs(i - j);
    if (p->element < TOY_ELEMENTS / 2) {
        i = p->n - 1 - i;
        j = p->n - 1 - j;
    }
    for (; i != j; count++)
        *(i > j ? &i : &j) /= 2;
    return count;
}

/* The closed form of Vogels et al., without messages: the mean of all models, each delayed by its distance. */
static struct all relay_sum(struct paper *p, struct all x)
{
    const bool fills = is(p, "missing", "initial");
    const double filler = fills ? x.of[0] : 0;
    struct all history[MOST] = {};
    for (int t = 0; t < p->steps; t++) {
        struct all total = {}, count = {};
        history[t % MOST] = step_alone(p, t, x);
        for (int i = 0; i < p->n; i++)
            for (int j = 0; j < p->n; j++) {
                const int sent = i == j ? t : t + 1 - hops(p, i, j);
                total.of[i] += sent >= 0 ? history[sent % MOST].of[j] : filler;
                count.of[i] += sent >= 0 || fills;
            }
        x = quotient(p, total, count);
    }
    return x;
}

/* The form in which each worker stores all its neighbours' estimates. */
static struct all choco(struct paper *p, struct all x)
{
    struct all estimate = {};
    for (int t = 0; t < p->steps; t++) {
        x = step_alone(p, t, x);
        if (!is(p, "order", "overlapped") && toy_keeps((uint64_t)t, p->element))
            estimate = x;
        x = sum(1, x, real(p, "gamma"), minus(mix(p, t, estimate), estimate));
        if (is(p, "order", "overlapped") && toy_keeps((uint64_t)t, p->element))
            estimate = x;
    }
    return x;
}

static struct all local(struct paper *p, struct all x)
{
    struct all shift = {};
    x = steps_together(p, whole(p, "warmup"), x);
    for (int t = whole(p, "warmup"), since = 1, due = -1; t < p->steps; t++, since++) {
        x = sum(1, step_alone(p, t, x), t == due, shift);
        if (since < whole(p, "period"))
            continue;
        since = 0;
        due = t + whole(p, "late");
        shift = minus(mean(p, x), x);
        x = sum(1, x, t == due, shift);
        p->m = sum(is(p, "momentum", "keep"), p->m, is(p, "momentum", "mean"), mean(p, p->m));
    }
    return mean(p, x);
}

static struct all slowmo(struct paper *p, struct all x)
{
    struct all phi = x, u = {};
    for (int t = 0; t < p->steps; t++) {
        const double lr = rate_of(p->trial, t);
        x = step_alone(p, t, x);
        if ((t + 1) % whole(p, "period") != 0 || lr == 0)
            continue;
        u = sum(real(p, "momentum"), u, 1 / lr, minus(phi, mean(p, x)));
        x = phi = sum(1, phi, -real(p, "rate") * lr, u);
    }
    return mean(p, x);
}

/* The count of all stripes must divide the toy's six tensors. */
static struct all diloco(struct paper *p, struct all x)
{
    const int period = whole(p, "period"), fragments = whole(p, "fragments");
    const int stripe_elements = TOY_ELEMENTS / fragments / whole(p, "stripes");
    const int fragment = (TOY_ELEMENTS - 1 - (int)p->element) / stripe_elements % fragments;
    const int offset = (int)ceil((double)(period * (fragment + 1)) / fragments) - 1;
    const double mu = real(p, "momentum");
    struct all phi = x, m = {}, delta = {};
    for (int t = 0, due = -1; t < p->steps || t <= due; t++) {
        if (t < p->steps)
            x = step_alone(p, t, x);
        if (t < p->steps && t % period == offset) {
            delta = minus(phi, mean(p, x));
            due = t + whole(p, "late");
        }
        if (t != due)
            continue;
        m = sum(mu, m, 1, delta);
        phi = sum(1, phi, -real(p, "rate"), is(p, "outer", "nesterov") ? sum(1, delta, mu, m) : m);
        x = sum(real(p, "keep"), x, 1 - real(p, "keep"), phi);
    }
    return mean(p, x);
}

/* Two vectors travel, as in the authors' code. */
static struct all noloco(struct paper *p, struct all x)
{
    struct all phi = x, m = {};
    int round = 0, since = 0;
    for (int t = 0; t < p->steps; t++) {
        x = step_alone(p, t, x);
        if (++since < whole(p, "period"))
            continue;
        m = sum(real(p, "momentum"), m, real(p, "rate"), mix(p, round, minus(x, phi)));
        m = sum(1, m, real(p, "gamma"), minus(mix(p, round, phi), phi));
        x = phi = sum(1, phi, 1, m);
        since = 0;
        round++;
    }
    return since > 0 ? mix(p, round, x) : x;
}

static struct all sparta(struct paper *p, struct all x)
{
    for (int t = 0; t < p->steps; t++) {
        x = step_alone(p, t, x);
        if (toy_keeps((uint64_t)t, p->element))
            x = mean(p, x);
    }
    return x;
}

/* ---- methods against equations ---- */

typedef struct all equations(struct paper *p, struct all x);

static struct models solve(equations *solver, const struct method_plan *plan, const struct trial *trial)
{
    struct models models = {};
    for (size_t e = 0; e < TOY_ELEMENTS; e++) {
        struct paper p = {.plan = plan, .trial = trial, .n = trial->workers, .steps = trial->steps, .element = e};
        const struct all x = solver(&p, everywhere(toy_start(e)));
        for (int i = 0; i < p.n; i++)
            models.x[i][e] = x.of[i];
    }
    return models;
}

/* Runs end before the first round and at every point of a short round. */
static void expect_equations(const char *spec, equations *solver, int workers)
{
    static const int lengths[] = {1, 2, 3, 10, 11, 12, 13, 14, 61};
    struct method_plan *plan;
    OK(try_plan(spec, workers, 0, &plan));
    for (int o = SGD; o <= (plan->method->needs_sgd ? NESTEROV : ADAMW); o++)
        for (size_t k = 0; k < countof(lengths); k++) {
            struct trial trial = {
                .workers = workers, .steps = lengths[k], .settings = optimizers[o], .warms_up = k % 2 == 0};
            trial.settings.compresses = true;
            const double error = distance(train_plan(plan, &trial), solve(solver, plan, &trial));
            cr_assert(error < ROUNDING, "%s, %d workers, optimizer %d, %d steps: %g", spec, workers, o, trial.steps,
                      error);
        }
    plan_destroy(plan);
}

Test(equations, hold_for_1_to_8_workers)
{
    static const struct {
        const char *spec;
        equations *solver;
    } cases[] = {
        {"synchronous", synchronous},
        {"double-buffered:predict=none", double_buffered},
        {"gossip", gossip},
        {"gossip:graph=ring,order=overlapped,final=mean", gossip},
        {"gossip:period=4,warmup=3", gossip},
        {"gossip:period=3,warmup=2,order=overlapped", gossip},
        {"sgp", sgp},
        {"sgp:order=overlapped", sgp},
        {"sgp:order=overlapped,graph=base-k", sgp},
        {"sgp:order=combine-then-adapt", sgp},
        {"gradient-tracking", tracking},
        {"gradient-tracking:graph=one-peer-exponential", tracking},
        {"d2", d2},
        {"d2:gamma=1", d2},
        {"d2:graph=chain,gamma=0.7", d2},
        {"quasi-global", quasi_global},
        {"relay-sum", relay_sum},
        {"relay-sum:missing=initial", relay_sum},
        {"relay-sum-trees", relay_sum},
        {"choco", choco},
        {"choco:order=overlapped", choco},
        {"local", local},
        {"local:period=4,warmup=3,momentum=mean", local},
        {"local:period=3,late=3,momentum=reset", local},
        {"local:period=5,late=2,warmup=1", local},
        {"slowmo:period=4,rate=0.8,momentum=0.3", slowmo},
        {"slowmo:period=1", slowmo},
        {"diloco", diloco},
        {"diloco:period=4,outer=heavy-ball,keep=0.25", diloco},
        {"diloco:period=5,late=2", diloco},
        {"diloco:period=5,late=2,keep=0", diloco},
        {"diloco:period=5,fragments=3,late=4", diloco},
        {"streaming-diloco:period=6,fragments=6", diloco},
        {"streaming-diloco:period=5,fragments=3,stripes=2,late=4", diloco},
        {"diloco:period=4,fragments=2,stripes=3", diloco},
        {"noloco", noloco},
        {"noloco:period=3,gamma=0.4", noloco},
        {"sparta", sparta},
    };
    for (size_t c = 0; c < countof(cases); c++)
        for (int workers = 1; workers <= MOST; workers++)
            expect_equations(cases[c].spec, cases[c].solver, workers);
}

Test(equations, of_push_sum_hold_when_rows_do_not_sum_to_1)
{
    expect_equations("sgp:graph=[matrix:file=directed]", sgp, 3);
    expect_equations("sgp:graph=[matrix:file=directed],order=overlapped", sgp, 3);
    expect_equations("sgp:graph=[matrix:file=directed],order=combine-then-adapt", sgp, 3);
}

/* The mean of these gradients is 0 at x = 0 for six workers. */
static double unequal_gradient(int rank, uint64_t, size_t element, double x)
{
    return x - ((double)(((size_t)rank + element) % 6) - 2.5);
}

Test(equations, of_corrected_methods_remove_the_bias_of_unequal_data)
{
    const struct trial trial = {
        .workers = 6, .steps = 3000, .settings = {.gradient = unequal_gradient}, .constant_rate = true};
    const struct models optimum = {};
    cr_expect_gt(distance(train("gossip:graph=ring", &trial), optimum), 1);
    cr_expect_lt(distance(train("gradient-tracking:graph=ring", &trial), optimum), 1e-6);
    cr_expect_lt(distance(train("d2", &trial), optimum), 1e-6);
    cr_expect_lt(distance(train("relay-sum", &trial), optimum), 1e-6);
    cr_expect_lt(distance(train("relay-sum-trees", &trial), optimum), 1e-6);
}

Test(equations, of_d2_need_the_default_gamma_on_a_hypercube)
{
    const struct trial trial = {.workers = 8, .steps = 200, .constant_rate = true};
    const struct models exact = train("synchronous", &trial);
    cr_expect_lt(distance(train("d2:graph=hypercube", &trial), exact), 1);
    cr_expect_gt(distance(train("d2:graph=hypercube,gamma=1", &trial), exact), 1e6);
}

/* Follows a vector of ones through one worker's ops, with the weights in f32. */
struct row_sum {
    struct sink sink;
    double of[MOST]; /* by chunk */
};

static enum status add_weight(struct sink *sink, const struct op *op)
{
    const double weight = (double)(float)op->weight;
    double *sum = ((struct row_sum *)sink)->of;
    if (op->kind != OP_SCALE && op->kind != OP_RECV_REDUCE)
        return STATUS_OK;
    for (uint32_t c = op->dst.chunk; c < op->dst.chunk + op->dst.chunks; c++)
        sum[c] = op->kind == OP_SCALE ? sum[c] * weight : sum[c] * (double)(float)op_dst_weight(op) + weight;
    return STATUS_OK;
}

static double row_error_in_f32(const char *spec, int workers, int per_node)
{
    struct method_plan *plan;
    struct shape *shape;
    double error = 0;
    OK(try_plan(spec, workers, per_node, &plan));
    OK(plan_shape(plan, &(struct act){.by = "graph"}, MOST, &shape));
    for (int rank = 0; rank < workers; rank++) {
        struct row_sum sum = {.sink = {.op = add_weight}, .of = {1, 1, 1, 1, 1, 1, 1, 1}};
        OK(shape_emit_all(shape, rank, &sum.sink));
        for (int c = 0; c < MOST; c++)
            error += fabs(sum.of[c] - 1);
    }
    shape_destroy(shape);
    plan_destroy(plan);
    return error;
}

/* D2 accumulates any error in the sum of the weights. */
Test(equations, of_d2_get_weights_that_sum_to_1_in_f32)
{
    static const char *const specs[] = {"d2:graph=ring", "d2:graph=chain", "d2:graph=star", "d2:graph=complete"};
    cr_expect_gt(row_error_in_f32("gossip:graph=ring", 3, 0), 0);
    for (size_t s = 0; s < countof(specs); s++)
        for (int n = 1; n <= MOST; n++)
            for (int per_node = 1; per_node <= n; per_node++)
                cr_expect_eq(row_error_in_f32(specs[s], n, per_node), 0, "%s, %d workers, %d per node", specs[s], n,
                             per_node);
}

/* ---- identities ---- */

static double gap(const char *a, const char *b, struct trial trial, int optimizer)
{
    trial.steps = 103; /* two of the longest default rounds, and an unfinished one */
    trial.settings = optimizers[optimizer];
    return distance(train(a, &trial), train(b, &trial));
}

/* The identity must hold within its limits, and each limit must be necessary. */
static void expect_identity(const struct identity *identity)
{
    static const int last[] = {[ALL_OPTIMIZERS] = CLIPPED, [LINEAR_OPTIMIZERS] = NESTEROV, [SGD_ONLY] = SGD};
    const char *a = identity->spec, *b = identity->equals;
    struct trial trial = {.constant_rate = identity->constant_rate};
    for (trial.workers = 1; trial.workers <= (identity->one_worker ? 1 : MOST); trial.workers++)
        for (int o = 0; o <= last[identity->optimizers]; o++) {
            const double error = gap(a, b, trial, o);
            cr_expect(error <= (identity->bitwise ? 0 : ROUNDING), "%s = %s, %d workers, optimizer %d: %g", a, b,
                      trial.workers, o, error);
        }
    trial.workers = identity->one_worker ? 1 : 5;
    for (int o = last[identity->optimizers] + 1; o < OPTIMIZERS; o++)
        cr_expect(gap(a, b, trial, o) > 1e-5, "%s = %s also holds for optimizer %d", a, b, o);
    if (identity->one_worker || identity->constant_rate)
        cr_expect(gap(a, b, (struct trial){.workers = 5}, SGD) > 1e-5, "%s = %s holds without its condition", a, b);
}

Test(identities, of_the_catalogue_hold_exactly_where_declared)
{
    size_t count;
    const struct method *const *methods = catalogue_methods(&count);
    for (size_t i = 0; i < count; i++)
        for (int k = 0; k < MAX_IDENTITIES && methods[i]->identities[k].spec != nullptr; k++)
            expect_identity(&methods[i]->identities[k]);
}

Test(identities, of_special_cases_hold)
{
    static const struct identity cases[] = {
        {.spec = "local:warmup=200", .equals = "synchronous", .bitwise = true},
        {.spec = "gossip:warmup=200", .equals = "synchronous", .bitwise = true},
        {.spec = "gossip:weights=metropolis,graph=ring", .equals = "gossip:graph=ring", .bitwise = true},
        {.spec = "sgp:graph=ring", .equals = "gossip:graph=ring"},
        {.spec = "sgp", .equals = "synchronous", .bitwise = true, .one_worker = true},
        {.spec = "slowmo:momentum=0", .equals = "synchronous", .one_worker = true},
        {.spec = "local:late=3", .equals = "synchronous", .one_worker = true},
    };
    for (size_t c = 0; c < countof(cases); c++)
        expect_identity(&cases[c]);
}

Test(identities, of_gossip_between_nodes_hold)
{
    const char *nodes = "gossip:graph=[ring:over=nodes]";
    for (int workers = 1; workers <= MOST; workers++)
        for (int o = 0; o < OPTIMIZERS; o++) {
            cr_expect_eq(
                gap(nodes, "gossip:graph=[ring:over=workers]", (struct trial){.workers = workers, .per_node = 1}, o),
                0);
            cr_expect_lt(gap(nodes, "gossip:graph=complete", (struct trial){.workers = workers}, o), ROUNDING);
        }
}

Test(identities, that_seem_plausible_fail)
{
    for (int o = 0; o < OPTIMIZERS; o++) {
        cr_expect_gt(gap("gossip:graph=complete,order=overlapped", "synchronous", (struct trial){.workers = 5}, o),
                     1e-5);
        cr_expect_gt(gap("diloco", "synchronous", (struct trial){.workers = 1}, o), 1e-5);
    }
}

Test(identities, are_explained_with_their_limits)
{
    static const char *const cases[][2] = {
        {"local", "local:period=1 equals synchronous, up to rounding, only with SGD or Nesterov"},
        {"local", "local equals synchronous on one worker, bitwise identical, with every optimizer\n"},
        {"local", "declares its identities"},
        {"slowmo", "at a constant"},
        {"choco", "--wire=f32"},
    };
    for (size_t c = 0; c < countof(cases); c++) {
        struct method_plan *plan;
        struct text text = {};
        OK(try_plan(cases[c][0], 3, 0, &plan));
        OK(explain_method(plan, &text));
        cr_expect_not_null(strstr(text_string(&text), cases[c][1]), "%s", text_string(&text));
        text_release(&text);
        plan_destroy(plan);
    }
}

/* ---- options ---- */

Test(options, that_break_the_equations_are_refused)
{
    static const char *const cases[][2] = {
        {"local:period=4,late=5", "use at most period (4)"},
        {"diloco:period=4,late=4", "use less than period (4)"},
        {"diloco:period=4,fragments=5", "use at most period (4)"},
        {"diloco:stripes=2", "add fragments=2"},
        {"diloco:fragments=13,stripes=5", "more than 64 stripes"},
        {"relay-sum:graph=ring", "omit the option"},
        {"relay-sum-trees:missing=skip", "add missing=initial"},
        {"gossip:weights=metropolis,graph=star", "omit weights="},
        {"d2:graph=one-way-ring", "symmetric"},
        {"choco:graph=random-matching", "static"},
    };
    for (size_t c = 0; c < countof(cases); c++) {
        struct method_plan *plan;
        cr_assert_lt(try_plan(cases[c][0], 5, 0, &plan), 0, "%s", cases[c][0]);
        cr_expect_not_null(strstr(status_message(), cases[c][1]), "%s", status_message());
    }
}

Test(options, decide_how_many_vectors_get_memory)
{
    static const struct {
        const char *spec;
        int own;
    } cases[] = {{"sgp", 1},
                 {"choco", 3},
                 {"relay-sum", 3},
                 {"diloco", 3},
                 {"sgp:order=overlapped", 3},
                 {"local", 0},
                 {"local:late=1,warmup=50", 2}};
    for (size_t c = 0; c < countof(cases); c++) {
        struct method_plan *plan;
        OK(try_plan(cases[c].spec, 3, 0, &plan));
        cr_expect_eq(plan->vectors, OWN + cases[c].own, "%s", cases[c].spec);
        plan_destroy(plan);
    }
}
