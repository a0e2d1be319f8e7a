/* training.c - simulates a training method, using compute times from a profile and a simulated network.
 *
 * Worker 0's agenda orders the tasks of all workers, but each worker has its own clock. A pass advances the clocks
 * bucket by bucket, and an exchange starts at the clocks of that moment. Updates take no time. Sums take theirs at
 * the end of the step, and so does a GPU's coder, which competes with the passes.
 *
 * Every task is reported as done at once, and waiting is deferred. Exchanges are numbered from 1, and workers wait for
 * them in that order. So one number per bucket of an arena records the latest exchange that the bucket depends on. Workers
 * wait for it before a pass and at the end of a step, or with forward overlap when the pass reaches the bucket. These
 * waits are the exposed communication.
 */
#include "sim/training.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "algos/plan/traffic.h"
#include "sim/platform/nccl_mpi.h"
#include "sim/work.h"

constexpr int PROGRESS_EXCHANGES = 64; /* the engine reports progress only within long exchanges */

/* The exchanges that must end before a bucket of an arena can be read, or overwritten. */
struct dependency {
    uint64_t read, write;
};

static uint64_t larger(uint64_t a, uint64_t b)
{
    return a > b ? a : b;
}

static void trace(const struct training *training, enum sim_activity kind, size_t worker, double from_s, double to_s)
{
    const struct sim_trace *sink = &training->request->trace;
    if (sink->call == nullptr || to_s <= from_s)
        return;
    const struct sim_interval interval = {
        .kind = kind, .worker = (int)worker, .step = training->step, .from_s = from_s, .to_s = to_s};
    sink->call(sink->context, &interval);
}

/* ---- tasks ---- */

static struct dependency *dependency_of(const struct training *training, int arena, size_t bucket)
{
    return &training->dependency[(size_t)arena * training->buckets + bucket];
}

/* Make the task's outputs depend on its inputs and on `exchange` (0 = none). Returns the latest of these exchanges. */
static uint64_t propagate(struct training *training, const struct act_task *task, size_t bucket, uint64_t exchange)
{
    const bool updates = task->act.kind == ACT_UPDATE;
    const int output[] = {task->to, updates ? task->momentum : task->sent, task->squares};
    const int outputs = updates ? 3 : 1 + (task->sent >= 0);
    for (int k = 0; k < task->act.terms; k++)
        exchange = larger(exchange, dependency_of(training, task->from[k], bucket)->read);
    for (int k = 0; k < outputs; k++)
        exchange = larger(exchange, dependency_of(training, output[k], bucket)->write);
    for (int k = 0; k < task->act.terms; k++) {
        struct dependency *input = dependency_of(training, task->from[k], bucket);
        input->write = larger(input->write, exchange);
    }
    for (int k = 0; k < outputs; k++)
        *dependency_of(training, output[k], bucket) = (struct dependency){exchange, exchange};
    return exchange;
}

static enum status wait_for(struct training *training, uint64_t exchange)
{
    if (exchange <= training->network.awaited)
        return STATUS_OK;
    memcpy(training->before_s, training->clock_s, training->workers * sizeof(double));
    TRY(network_wait(&training->network, exchange, training->clock_s));
    for (size_t r = 0; r < training->workers; r++) {
        training->waited_s += training->clock_s[r] - training->before_s[r];
        training->stalled_s[r] += training->clock_s[r] - training->before_s[r];
        trace(training, SIM_WAIT, r, training->before_s[r], training->clock_s[r]);
    }
    return STATUS_OK;
}

/* Restarts and final acts add exchanges that were not announced. Those report no progress. */
static void report_progress(struct training *training)
{
    struct sim_progress *progress = &training->network.outcomes.request.progress;
    progress->call = nullptr;
    if (training->network.added >= training->exchanges)
        return;
    const double part = 1 / (double)training->exchanges;
    *progress = sim_part(&training->request->network, (double)training->network.added * part, part).progress;
    if (progress->call != nullptr && training->network.added % PROGRESS_EXCHANGES == PROGRESS_EXCHANGES - 1)
        progress->call(progress->context, progress->from);
}

/* An exchange waits for its input and output, and for its team's previous exchange of the same bucket. */
static enum status start_exchange(struct training *training, const struct act_task *task)
{
    uint64_t *latest = &training->team_latest[task->number * training->buckets + task->bucket];
    const uint64_t after = propagate(training, task, task->bucket, *latest);
    report_progress(training);
    TRY(network_add(&training->network, task, training->bucket[task->bucket].count, training->clock_s, after));
    *latest = training->network.added;
    training->holds_starts = larger(training->holds_starts, after);
    return STATUS_OK;
}

/* Run all tasks that are ready, except a pass, which is stored in *pass. */
static enum status run_ready(struct training *training, struct act_task *pass)
{
    struct act_task task;
    while (agenda_next(training->agenda, &task)) {
        if (task.act.kind == ACT_PASS) {
            *pass = task;
            continue;
        }
        if (task.act.kind == ACT_EXCHANGE)
            TRY(start_exchange(training, &task));
        if (task.act.kind == ACT_COMBINE)
            training->mixing_s += (double)task.act.terms * (double)training->bucket[task.bucket].count * sizeof(float) *
                                  training->request->network.platform->mix_s_per_byte;
        (void)propagate(training, &task, task.bucket, task.act.kind == ACT_EXCHANGE ? training->network.added : 0);
        agenda_done(training->agenda, &task);
    }
    return STATUS_OK;
}

/* Return a worker's time at a point of the pass, after the waits so far. */
static double time_in_pass(const struct training *training, size_t worker, double computed_s)
{
    return training->pass_began_s[worker] + training->stalled_s[worker] + training->pass_factor[worker] * computed_s;
}

static void compute_until(struct training *training, double computed_s)
{
    for (size_t r = 0; r < training->workers; r++)
        training->clock_s[r] = time_in_pass(training, r, computed_s);
}

static enum status run_forward(struct training *training, const struct act_task *pass)
{
    const bool waits_by_bucket = training->request->overlap == OVERLAP_FORWARD;
    uint64_t needed = 0;
    for (size_t b = 0; !waits_by_bucket && b < training->buckets; b++)
        needed = larger(needed, propagate(training, pass, b, 0));
    TRY(wait_for(training, needed));
    for (size_t r = 0; r < training->workers; r++) {
        training->pass_began_s[r] = training->clock_s[r];
        training->stalled_s[r] = 0;
        training->pass_factor[r] =
            inject_pass_factor(training->request->inject, training->request->seed, (int)r, pass->when.step);
    }
    for (size_t b = training->buckets; waits_by_bucket && b-- > 0;) {
        compute_until(training, training->needed_s[b]);
        TRY(wait_for(training, propagate(training, pass, b, 0)));
    }
    return STATUS_OK;
}

static enum status run_pass(struct training *training, struct act_task *pass)
{
    TRY(run_forward(training, pass));
    for (size_t b = 0; b < training->buckets; b++) {
        compute_until(training, training->computed_s[b]);
        agenda_done(training->agenda, pass);
        TRY(run_ready(training, pass));
    }
    compute_until(training, training->compute_s);
    for (size_t r = 0; r < training->workers; r++) {
        const double turn_s = time_in_pass(training, r, training->forward_s);
        trace(training, SIM_FORWARD, r, training->pass_began_s[r], turn_s);
        trace(training, SIM_BACKWARD, r, turn_s, training->clock_s[r]);
    }
    return STATUS_OK;
}

static void delay_all(struct training *training, double seconds)
{
    for (size_t r = 0; r < training->workers; r++)
        training->clock_s[r] += seconds;
    training->waited_s += seconds * (double)training->workers;
}

static void pay_kernels(struct training *training)
{
    const double seconds = training->mixing_s + training->network.coder_s;
    for (size_t r = 0; r < training->workers; r++)
        trace(training, SIM_SUM, r, training->clock_s[r], training->clock_s[r] + seconds);
    delay_all(training, seconds);
    training->mixing_s = training->network.coder_s = 0;
}

static void count_bytes(struct training *training)
{
    uint64_t most = 0;
    for (size_t r = 0; r < training->workers; r++) {
        most = larger(most, training->network.sent[r]);
        training->network.sent[r] = 0;
    }
    training->bytes += most;
    training->byte_steps++;
}

/* Return the latest exchange that must end within this step. */
static uint64_t needed_by_step(const struct training *training)
{
    if (training->request->overlap == OVERLAP_FORWARD)
        return training->holds_starts;
    uint64_t needed = 0;
    for (size_t b = 0; b < training->buckets; b++)
        needed = larger(needed, dependency_of(training, agenda_arena(training->agenda, PARAMETERS), b)->read);
    return needed;
}

enum status training_step(struct training *training, uint64_t step)
{
    struct act_task pass = {};
    training->step = step;
    memcpy(training->step_began_s, training->clock_s, training->workers * sizeof(double));
    TRY(agenda_add(training->agenda, (struct plan_step){.step = step, .rate = 1}));
    TRY(run_ready(training, &pass));
    TRY(run_pass(training, &pass));
    count_bytes(training);
    TRY(wait_for(training, needed_by_step(training)));
    pay_kernels(training);
    delay_all(training, training->request->profile->per_doubling_s * log2((double)training->workers));
    for (size_t r = 0; r < training->workers; r++)
        trace(training, SIM_STEP, r, training->step_began_s[r], training->clock_s[r]);
    return STATUS_OK;
}

enum status training_finish(struct training *training, uint64_t steps)
{
    struct act_task no_pass;
    TRY(agenda_add(training->agenda, (struct plan_step){.step = steps, .rate = 1, .finishes = true}));
    TRY(run_ready(training, &no_pass));
    TRY(wait_for(training, training->network.added));
    pay_kernels(training);
    return STATUS_OK;
}

void training_restart(struct training *training, double time_s)
{
    network_clear(&training->network);
    for (size_t r = 0; r < training->workers; r++)
        training->clock_s[r] = time_s;
}

/* ---- setting up ---- */

/* Join the tensors into DDP's buckets, which end up at the back of the array. Returns the index of the first.
 * DDP closes a bucket when it has reached the limit, whereas buckets_cut() stays below the limit. */
static size_t join_as_ddp(size_t *tensor, size_t tensors, size_t bytes)
{
    size_t first = tensors - 1;
    for (size_t t = first; t-- > 0;) {
        if (tensor[first] < bucket_room(tensors - 1 - first, bytes / sizeof(float)))
            tensor[first] += tensor[t];
        else
            tensor[--first] = tensor[t];
    }
    return first;
}

enum status training_cut(const struct sim_train_request *request, bool library, uint32_t fragments,
                         struct bucket **buckets, size_t *count)
{
    const struct profile *profile = request->profile;
    const size_t most = request->tensors > 0 ? request->tensors : profile->layers, bytes = request->bucket;
    size_t *tensor, tensors = 0;
    const bool needs_split = most == 1 && profile->layers == 0 && fragments > 1;
    if (most == 0 || needs_split)
        return buckets_cut_anywhere(profile->parameters, bytes, fragments, buckets, count);
    TRY(NEW(tensor, most));
    for (size_t i = 0; i < most; i++) {
        tensor[tensors] = request->tensors > 0 ? request->tensor[i] : profile->layer[i].parameters;
        tensors += request->tensors > 0 || tensor[tensors] > 0;
    }
    const bool could_be_ddp = (library || profile->ddp) && request->overlap != OVERLAP_FORWARD;
    const bool ddp = could_be_ddp && fragments == 1 && bytes != BUCKET_WHOLE && bytes != BUCKET_TENSOR;
    const size_t first = ddp ? join_as_ddp(tensor, tensors, bytes) : 0;
    const enum status status =
        buckets_cut(tensor + first, tensors - first, ddp ? BUCKET_TENSOR : bytes, fragments, buckets, count);
    if (status >= 0 && request->joins_tiny && !ddp)
        buckets_join_tiny(*buckets, count, bytes);
    free(tensor);
    return status;
}

static enum status time_buckets(struct training *training)
{
    const struct sim_train_request *request = training->request;
    double forward_s, backward_s;
    profile_times(request->profile, request->batch, &forward_s, &backward_s, nullptr);
    if (request->accumulate > 1)
        forward_s += (request->accumulate - 1) * (forward_s + backward_s); /* only the last backward overlaps */
    training->compute_s = forward_s + backward_s;
    training->forward_s = forward_s;
    TRY(NEW_IN(&training->region, training->needed_s, training->buckets));
    TRY(NEW_IN(&training->region, training->computed_s, training->buckets));
    for (size_t b = 0; b < training->buckets; b++) {
        const double until_s = profile_backward_until(request->profile, request->batch, training->bucket[b].offset);
        training->computed_s[b] =
            forward_s + (request->overlap != OVERLAP_NONE ? fmin(until_s, backward_s) : backward_s);
        training->needed_s[b] = profile_forward_until(request->profile, request->batch, training->bucket[b].offset);
    }
    return STATUS_OK;
}

static enum status create_plan(const struct sim_train_request *request, struct method_plan **plan)
{
    const struct layout *given = request->network.layout;
    struct layout own = {};
    if (given == nullptr)
        TRY(platform_layout(request->network.platform, request->workers, &own));
    const enum status status = plan_create(request->spec, given != nullptr ? given : &own, request->seed, plan);
    layout_release(&own);
    return status;
}

bool training_runs_in_turn(const struct sim_train_request *request)
{
    const struct platform *platform = request->network.platform;
    const bool pays_library_calls = platform->measured.charges && nccl_mpi_derives(platform);
    return request->as_library || pays_library_calls || platform->calls_in_turn;
}

/* True if each step applies the mean of its own gradients, and exchanges nothing else. */
static bool is_synchronous(const struct method_plan *plan)
{
    return plan->facts.replicated && plan->facts.exchanges == 1 && plan->vectors == OWN && plan->cycle.period == 1;
}

static enum status open_network(struct training *training)
{
    const struct sim_train_request *request = training->request;
    struct network *network = &training->network;
    TRY(network_init(network, &request->network, training->plan, &training->region));
    network->outcomes.as_library = request->as_library;
    network->outcomes.limits_in_flight = request->overlap == OVERLAP_FORWARD;
    network->steps_are_apart = request->overlap == OVERLAP_FORWARD && is_synchronous(training->plan);
    network->in_turn = training_runs_in_turn(request);
    network->aligns = request->inject != nullptr && request->inject->vary > 0;
    network->trace = request->trace;
    network->buckets = training->buckets;
    return STATUS_OK;
}

static enum status check_asynchronous(const struct sim_train_request *request)
{
    if (request->overlap == OVERLAP_FORWARD)
        return fail(STATUS_REFUSED,
                    "--overlap=forward: an asynchronous method exchanges whole models: use --overlap=bucket");
    if (request->trace.call != nullptr)
        return fail(STATUS_REFUSED,
                    "--trace: the simulator has no timeline for asynchronous methods: use chorale train --trace");
    return STATUS_OK;
}

static enum status set_up(struct training *training)
{
    struct region *region = &training->region;
    TRY(create_plan(training->request, &training->plan));
    if (training->plan->gathering != nullptr)
        TRY(check_asynchronous(training->request));
    TRY(plan_use_wire(training->plan, training->request->network.wire));
    TRY(traffic_check_method(training->plan, training->request->network.wire));
    const enum spec_kind kind = training->request->spec->kind;
    const bool library = kind == SPEC_EXTERNAL || (kind == SPEC_SCHEDULE && training->request->as_library);
    TRY(training_cut(training->request, library, training->plan->facts.fragments, &training->bucket,
                     &training->buckets));
    if ((double)training->buckets * (double)training->workers > SIM_BUCKET_TIMES_MOST)
        return fail(
            STATUS_REFUSED,
            "%zu buckets on %zu workers: the simulator's limit for their product is %.0f: use a larger --bucket",
            training->buckets, training->workers, SIM_BUCKET_TIMES_MOST);
    TRY(time_buckets(training));
    TRY(NEW_IN(region, training->clock_s, training->workers));
    TRY(NEW_IN(region, training->pass_began_s, training->workers));
    TRY(NEW_IN(region, training->pass_factor, training->workers));
    TRY(NEW_IN(region, training->dependency, (size_t)agenda_arenas(training->plan) * training->buckets));
    TRY(NEW_IN(region, training->before_s, training->workers));
    TRY(NEW_IN(region, training->step_began_s, training->workers));
    TRY(NEW_IN(region, training->stalled_s, training->workers));
    TRY(NEW_IN(region, training->team_latest, (size_t)training->plan->facts.exchanges * training->buckets));
    TRY(open_network(training));
    const struct agenda_request request = {.plan = training->plan,
                                           .bucket = training->bucket,
                                           .buckets = training->buckets,
                                           .overlaps_forward = training->request->overlap == OVERLAP_FORWARD};
    return agenda_create(&request, &training->agenda);
}

enum status training_open(const struct sim_train_request *request, struct training *training)
{
    *training = (struct training){.request = request, .workers = (size_t)request->workers};
    if (request->workers < 1 || request->batch < 1 || request->steps < 0)
        return fail(STATUS_USAGE, "%d workers, batch %d, %d steps: use at least 1 worker and a batch of at least 1",
                    request->workers, request->batch, request->steps);
    const struct layout *layout = request->network.layout;
    if (layout != nullptr && layout->workers != request->workers)
        return fail(STATUS_USAGE, "the layout has %d workers, but the run has %d: use the same number", layout->workers,
                    request->workers);
    TRY(inject_check_simulated(request->inject, request->workers));
    return set_up(training);
}

enum status training_expect(struct training *training, uint64_t steps)
{
    struct script script;
    for (uint64_t step = 0; step < steps; step++) {
        TRY(plan_script(training->plan, 0, (struct plan_step){.step = step, .rate = 1}, &script));
        for (const struct act *act = script.act; act < script.act + script.acts; act++)
            for (size_t b = 0; act->kind == ACT_EXCHANGE && b < training->buckets; b++)
                training->exchanges += act->fragments == 1 || act->fragment == training->bucket[b].fragment;
    }
    return STATUS_OK;
}

void training_close(struct training *training)
{
    network_release(&training->network);
    agenda_destroy(training->agenda);
    plan_destroy(training->plan);
    free(training->bucket);
    region_release(&training->region);
}
