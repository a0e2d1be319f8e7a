/* properties.c - see properties.h. */
#include "tests/comm/bad_networks/properties.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

constexpr double CHECK_EVERY_S = 0.25;
constexpr double LONGEST_SEED_S = 2e4;
enum { BACK_OFF_DEADLINES = 8, DEADLINES_AFTER_END = 4 };

struct outcome *outcome;

static struct {
    double progress_s; /* when a site last completed a round */
    double ended_s;    /* when the first site received a final model, or 0 */
    bool has_common_model;
    struct model common;
    site_set finished;
    const struct life *restarted; /* a list */
    bool has_named_victim;
} seen;

struct life *properties_new_life(void)
{
    struct life *life = allocate(sizeof *life);
    life->round_s = now_s();
    return life;
}

bool properties_has_trained(const struct process *process)
{
    return process->life->has_trained;
}

void properties_restart(const struct process *ended)
{
    ended->life->next_restarted = seen.restarted;
    seen.restarted = ended->life;
}

void properties_start(const struct model *model, bool may_give_up)
{
    struct life *life = this_process()->life;
    note("site %d starts from step %d of job %04x", this_process()->site, (int)model->step, (uint16_t)model->job);
    life->may_give_up = may_give_up;
    life->step = model->step;
    life->job = model->job;
    life->rounds = model->rounds;
    equations_start(model);
}

/* ---- every model is whole ---- */

static bool is_near(float value, float expected)
{
    const float tolerance = scenario.wire != nullptr ? 0.05F : 1e-3F;
    return fabsf(value - expected) <= tolerance * (1 + fabsf(expected));
}

static void check_whole(int site, const struct model *model)
{
    const float *statistics = model->value + PARAMETERS_COUNT;
    for (int i = 0; i < PARAMETERS_COUNT; i++) {
        const float expected = i % LANES == LANES - 1 ? CONSTANT : model->value[i % LANES];
        if (!is_near(model->value[i], expected) || fabsf(expected) > 1e6F)
            violation("site %d gets a damaged model, with %g and %g in one lane", site, model->value[i], expected);
    }
    if (statistics[0] < 0 || statistics[0] > (float)scenario.sites - 0.99F || !is_near(statistics[1], CONSTANT))
        violation("site %d gets the damaged statistics %g and %g", site, statistics[0], statistics[1]);
}

static void check_discarded(int site, const chorale_round *round)
{
    const bool explodes = scenario.plot == PLOT_EXPLOSION && site == scenario.victim;
    if (round->discarded > explodes)
        violation("site %d loses an ordinary round", site);
}

/* ---- there is one job, and it does not go back ---- */

static void check_forward(int site, const struct life *life, const chorale_round *round)
{
    const bool has_joined = round->donor >= 0;
    if (life->has_trained && round->job != life->job)
        violation("site %d has trained in two jobs", site);
    /* Under an asynchronous method, each site counts its own steps, so a join can lower them. */
    if (round->job == life->job && round->rounds < life->rounds && !scenario.is_synchronous)
        violation("site %d goes back from round %d of the job to round %d", site, (int)life->rounds,
                  (int)round->rounds);
    if (round->job == life->job && round->step < life->step && (scenario.is_synchronous || !has_joined))
        violation("site %d goes back from step %d to step %d", site, (int)life->step, (int)round->step);
    const bool continues = life->has_trained && !has_joined && !life->has_founded && round->steps > 0;
    if (continues && round->step != life->step + scenario.period)
        violation("site %d jumps from step %d to step %d without a join", site, (int)life->step, (int)round->step);
}

/* ---- there is one final model ---- */

/* Sites store nothing. So one that is restarted at the very end can help a stale site to end the job again. */
static bool is_end_forgotten(void)
{
    for (const struct life *life = seen.restarted; life != nullptr; life = life->next_restarted)
        if (life->knows_of_end)
            return true;
    return false;
}

static bool is_common_model(const struct model *model)
{
    for (size_t i = 0; i < PARAMETERS_COUNT + scenario.statistics; i++)
        if (model->value[i] != seen.common.value[i])
            return false;
    return true;
}

static void check_final(int site, const chorale_round *round, const struct model *model)
{
    if (seen.ended_s == 0)
        seen.ended_s = now_s();
    if (round->step != scenario.steps)
        violation("site %d ends at step %d", site, (int)round->step);
    if (round->rounds == 0 && scenario.steps > 2 * scenario.period)
        violation("site %d ends with a model that has had no round", site);
    if (!scenario_is_majority(round->living)) {
        outcome->unconfirmed++;
        if (round->warning == nullptr || round->living != set_of(site))
            violation("site %d ends without a majority, and is not told so", site);
        return;
    }
    seen.finished |= set_of(site);
    if (seen.has_common_model && !is_common_model(model)) {
        outcome->has_two_ends = true;
        if (!is_end_forgotten())
            violation("site %d reports another common final model", site);
    }
    seen.has_common_model = true;
    seen.common = *model;
}

/* ---- what the trainers report ---- */

void properties_round(const chorale_round *round, const struct model *model)
{
    const int site = this_process()->site;
    struct life *life = this_process()->life;
    note("site %d gets %s %d of job %04x among %s, donor %d%s%s", site, round->steps > 0 ? "step" : "the final step",
         (int)round->step, (uint16_t)round->job, set_text(round->living).text, round->donor,
         round->warning != nullptr ? "; " : "", round->warning != nullptr ? round->warning : "");
    check_whole(site, model);
    check_discarded(site, round);
    check_forward(site, life, round);
    equations_round(round, model);
    if (round->steps == 0)
        check_final(site, round, model);
    if (life->has_trained && round->donor < 0 && !life->has_founded)
        seen.progress_s = now_s();
    if (round->warning != nullptr && strstr(round->warning, "is left out, because") != nullptr)
        seen.has_named_victim = true;
    life->has_trained = true;
    life->has_founded = false;
    life->step = round->step;
    life->job = round->job;
    life->rounds = round->rounds;
    life->round_s = now_s();
    life->waits_for[0] = '\0';
}

void properties_hand_in(const struct model *model)
{
    equations_hand_in(model);
}

void properties_wait(const char *message)
{
    struct life *life = this_process()->life;
    const bool is_behind_nat = network.host[this_process()->site].defect.is_behind_nat;
    if (strncmp(message, life->waits_for, sizeof life->waits_for - 1) == 0)
        return;
    note("%s", message);
    (void)snprintf(life->waits_for, sizeof life->waits_for, "%s", message);
    life->was_told_why = life->was_told_why || strstr(message, is_behind_nat ? "behind NAT" : ", port ") != nullptr;
}

void properties_error(const char *message)
{
    if (!this_process()->life->may_give_up)
        violation("site %d fails: %s", this_process()->site, message);
    note("%s", message);
}

void properties_closed(void)
{
    note("site %d has closed", this_process()->site);
    for (int fd = 0; fd < FILES_MOST; fd++)
        if (this_process()->file[fd] != nullptr)
            violation("site %d has closed, but descriptor %d is still open", this_process()->site, fd);
}

/* ---- the job goes on ---- */

/* The time of the work itself: two rounds, and the copies and round trips of joins. */
static double work_s(void)
{
    return 2 * scenario.round_s + scenario.sites * (40 * scenario.latency_s + 4 * scenario.copy_s) + 2;
}

/* Heartbeats time out after 6 s at the earliest. */
static double detection_s(void)
{
    return fmax(scenario.deadline, 6);
}

/* This is the bound that docs/site-protocol.md states. A process that ends is noticed without any timeout. */
static double stall_bound_s(void)
{
    const int failing = scenario.sites - set_size(scenario.healthy);
    if (scenario.plot == PLOT_DEFECT)
        return work_s() + detection_s();
    if (scenario.plot == PLOT_BLACK_HOLE)
        return (2 + 2 * scenario.sites) * (work_s() + scenario.deadline);
    if (scenario.plot != PLOT_CHAOS)
        return work_s();
    return (1 + failing) * (4 * detection_s() + scenario.patience + work_s());
}

static void check_progress(void)
{
    const double stall_s = now_s() - fmax(seen.progress_s, scenario.calm_s);
    if (stall_s > stall_bound_s())
        violation("the sites %s are healthy, but no round has ended for %.1f s", set_text(scenario.healthy).text,
                  stall_s);
    outcome->stall_share = fmax(outcome->stall_share, stall_s / stall_bound_s());
}

/* Beside a failing site, the job may choose a majority without a healthy one. */
static void check_admission(int site, const struct life *life)
{
    const double waited_s = now_s() - fmax(life->round_s, scenario.calm_s);
    const bool are_all_healthy = set_size(scenario.healthy) == scenario.sites;
    if (are_all_healthy && waited_s > 2 * stall_bound_s() + BACK_OFF_DEADLINES * scenario.deadline)
        violation("all sites are healthy, but site %d has had no round for %.1f s", site, waited_s);
    const bool is_left_out = scenario.plot == PLOT_DEFECT && site == scenario.victim && waited_s > 2 * stall_bound_s();
    if (is_left_out && !(life->was_told_why && seen.has_named_victim))
        violation("site %d is left out, but %s not told why", site, life->was_told_why ? "the others are" : "is");
}

[[noreturn]] static void pass(void)
{
    const bool has_no_fault = scenario.plot == PLOT_NO_FAULT || scenario.plot == PLOT_EXPLOSION;
    if (has_no_fault && outcome->generations != 1)
        violation("a job without a fault has had %d generations", outcome->generations);
    const bool may_leave_out = scenario.plot == PLOT_CHAOS || scenario.plot == PLOT_BLACK_HOLE;
    if (!may_leave_out && (scenario.healthy & ~seen.finished) != 0)
        violation("only the sites %s report the common final model", set_text(seen.finished).text);
    outcome->simulated_s = now_s();
    outcome->fingerprint = draw_bits();
    exit(0);
}

/* After the first final model, the seed goes on for a while, because other sites could end differently. */
static void check_again_and_again(void *context)
{
    const bool has_ended = seen.ended_s > 0;
    int finished = 0;
    for (int site = 0; site < scenario.sites; site++) {
        const struct process *process = faults_process(site);
        finished += process != nullptr && process->has_ended && process->life->step == scenario.steps;
        if (process != nullptr && !process->has_ended && !has_ended)
            check_admission(site, process->life);
    }
    const double quiet_s = now_s() - fmax(seen.ended_s, seen.progress_s);
    if (has_ended && (finished == scenario.sites || quiet_s > DEADLINES_AFTER_END * detection_s()))
        pass();
    if (!has_ended)
        check_progress();
    if (now_s() > LONGEST_SEED_S)
        violation("the job does not end");
    after(CHECK_EVERY_S, check_again_and_again, context);
}

void properties_begin(void)
{
    after(CHECK_EVERY_S, check_again_and_again, nullptr);
}
