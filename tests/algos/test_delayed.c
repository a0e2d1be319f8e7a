/* test_delayed.c - asynchronous DiLoCo's delayed outer update, against a model that one server holds. */
#include <criterion/criterion.h>
#include <math.h>

#include "algos/plan/meetings.h"

#define OK(call) cr_assert_eq(call, STATUS_OK, "%s", status_message())
constexpr double RATE = 0.1;
constexpr double OUTER_RATE = 0.7;
constexpr double MOMENTUM_FACTOR = 0.9;

enum { WORKERS = 3, STEPS = 4 };

struct run {
    struct method_plan *plan;
    struct meetings *list;
    double value[WORKERS][MAX_VECTORS];
};

static double gradient_of(int rank, double x)
{
    return x - (rank + 2);
}

static void perform(struct run *run, const struct meetings_entry *entry, const struct act *act)
{
    double *value = run->value[entry->rank], sum = 0;
    for (int k = 0; k < act->terms; k++)
        sum += act->term[k].factor * value[act->term[k].vector];
    if (act->kind == ACT_PASS)
        value[GRADIENT] = gradient_of(entry->rank, value[PARAMETERS]);
    else if (act->kind != ACT_EXCHANGE)
        value[act->vector] = act->kind == ACT_UPDATE ? value[act->vector] - RATE * sum : sum;
    for (int i = 0; act->latest && i < entry->members; i++)
        if (entry->member[i].behind)
            run->value[entry->member[i].rank][act->vector] = run->value[entry->source][act->vector];
}

static void add(struct run *run, struct meetings_entry added)
{
    struct script script;
    OK(meetings_add(run->list, run->plan, added));
    const struct meetings_entry *entry = &run->list->entry[run->list->entries - 1];
    OK(meetings_script(run->plan, entry, RATE, &script));
    for (int i = 0; i < script.acts; i++)
        perform(run, entry, &script.act[i]);
}

static void add_acts(struct run *run, const struct meeting_member *member)
{
    struct script script;
    int acts = 0;
    OK(meetings_pending(run->list, run->plan, member->rank, &script));
    while (acts < script.acts && script.act[acts].kind != ACT_EXCHANGE)
        acts++;
    add(run, (struct meetings_entry){.kind = ENTRY_ACTS, .members = 1, .member = member, .acts = acts});
}

/* Worker `rank` makes one step, and then visits the worker that arrived before it. */
static void arrive(struct run *run, int rank, int newest)
{
    const struct meeting_member own = {.rank = rank}, visited = {.rank = newest, .visited = true};
    const struct meeting_member both[2] = {rank <= newest ? own : visited, rank <= newest ? visited : own};
    add(run, (struct meetings_entry){.kind = ENTRY_PASS, .members = 1, .member = &own});
    add_acts(run, &own);
    add(run, (struct meetings_entry){.kind = ENTRY_MEETING, .members = rank == newest ? 1 : 2, .member = both});
    add_acts(run, &own);
}

static enum status plan_of(const char *text, struct method_plan **plan)
{
    struct spec spec;
    struct layout layout;
    OK(spec_parse(text, &spec));
    OK(layout_flat(WORKERS, &layout));
    const enum status status = plan_create(&spec, &layout, 0, plan);
    layout_release(&layout);
    spec_release(&spec);
    return status;
}

static void expect_server(const char *spec, bool nesterov)
{
    static const int arrivals[WORKERS * STEPS] = {0, 1, 0, 0, 2, 1, 0, 1, 1, 2, 0, 2};
    double server = 0, velocity = 0, collected = 0, fetched[WORKERS] = {};
    struct run run = {};
    OK(plan_of(spec, &run.plan));
    OK(meetings_create(run.plan, STEPS, &run.list));
    for (int t = 0; t < WORKERS * STEPS; t++) {
        const int rank = arrivals[t];
        arrive(&run, rank, arrivals[t > 0 ? t - 1 : 0]);
        collected += RATE * gradient_of(rank, fetched[rank]) / WORKERS;
        if ((t + 1) % WORKERS == 0) {
            velocity = MOMENTUM_FACTOR * velocity + collected;
            server -= OUTER_RATE * (nesterov ? collected + MOMENTUM_FACTOR * velocity : velocity);
            collected = 0;
        }
        fetched[rank] = server;
        cr_expect_float_eq(run.value[rank][PARAMETERS], server, 1e-12, "%s, arrival %d", spec, t);
    }
    cr_expect_gt(server, 1);
    meetings_destroy(run.list);
    plan_destroy(run.plan);
}

Test(delayed, makes_one_outer_step_for_as_many_arrivals_as_workers)
{
    expect_server("async-diloco:period=1,update=delayed", true);
    expect_server("async-diloco:period=1,update=delayed,outer=heavy-ball", false);
}

Test(delayed, is_refused_when_workers_arrive_together)
{
    struct method_plan *plan;
    cr_expect_eq(plan_of("diloco:update=delayed", &plan), STATUS_USAGE);
    cr_expect_eq(plan_of("diloco:update=delayed,inner=quorum", &plan), STATUS_USAGE);
}
