/* test_gatherings.c - meetings against timelines that were worked out by hand, their files, and their checks. */
#include <stdcountof.h>
#include <stdio.h>

#include "algos/plan/traffic.h"
#include "sim/clock.h"
#include "sim/verify_gathering.h"
#include "tests/sim/support.h"

#define OK(expression) cr_assert_eq((expression), STATUS_OK, "%s", status_message())

/* A pass takes 1 s, and sending a vector of 4096 bytes takes 0.25 s. */
static const struct profile second = {.parameters = 1024, .affine = true, .fixed_s = 1, .backward_share = 0.5};
static const struct platform quarter = {.node_workers = 1, .inter = {0, 0.25 / 4096}};
static const struct platform instant = {.node_workers = 1};

struct job {
    const char *spec, *inject;
    int workers, steps;
    const struct platform *platform;
    const struct profile *profile;
    uint64_t seed;
    bool delays_reports; /* as by default; otherwise all times are exact */
};

/* Fills `result` if `clock` is NULL. */
static enum status run(struct job job, struct sim_clock *clock, struct sim_train_result *result)
{
    struct spec spec;
    struct inject inject = {};
    OK(spec_parse(job.spec, &spec));
    if (job.inject != nullptr)
        OK(inject_parse(job.inject, &inject));
    inject.has_report = !job.delays_reports;
    const struct sim_train_request request = {
        .network = {.platform = job.platform != nullptr ? job.platform : &quarter, .overlap_reduction = true},
        .spec = &spec,
        .profile = job.profile != nullptr ? job.profile : &second,
        .workers = job.workers,
        .batch = 1,
        .steps = job.steps,
        .seed = job.seed,
        .bucket = 4 << 20,
        .overlap = OVERLAP_BUCKET,
        .inject = &inject};
    const enum status status = clock != nullptr ? sim_clock_run(&request, clock) : sim_train(&request, result);
    spec_release(&spec);
    return status;
}

static struct text text_of(struct job job)
{
    struct sim_clock clock;
    struct text text = {};
    OK(run(job, &clock, nullptr));
    meetings_text(clock.meetings, &text);
    sim_clock_release(&clock);
    return text;
}

/* Compare the lines of the file that are not passes or local acts. */
static void expect_meetings(struct job job, const char *wanted)
{
    struct text all = text_of(job), kept = {};
    for (const char *line = strchr(all.data, '\n') + 1; *line != '\0'; line = strchr(line, '\n') + 1)
        if (strncmp(line, "pass", 4) != 0 && strncmp(line, "acts", 4) != 0)
            text_addf(&kept, "%.*s;", (int)strcspn(line, "\n"), line);
    cr_expect_str_eq(kept.data, wanted, "%s: %s", job.spec, kept.data);
    text_release(&all);
    text_release(&kept);
}

static enum status plan_of(const char *text, int workers, struct method_plan **plan)
{
    struct spec spec;
    struct layout layout;
    TRY(spec_parse(text, &spec));
    OK(layout_flat(workers, &layout));
    const enum status status = plan_create(&spec, &layout, 0, plan);
    layout_release(&layout);
    spec_release(&spec);
    return status;
}

/* ---- times ---- */

Test(gatherings, pair_visits_a_worker_during_its_pass)
{
    expect_meetings((struct job){"ad-psgd", "straggler=1:4", .workers = 2, .steps = 2},
                    "meet 0 8192 0 1;meet 1 8192 0 ~1;meet 2 8192 0 ~1;finish;end 4;");
}

Test(gatherings, quorum_waits_for_its_grace_unless_all_have_come)
{
    struct job job = {"gossip:graph=[quorum:count=2,grace=500ms]", "straggler=2:1.25", 3, 1, .platform = &instant};
    expect_meetings(job, "meet 1.25 16384 0 1 2;finish;end 1.25;");
    job.inject = "straggler=2:2";
    expect_meetings(job, "meet 1.5 8192 0 1;finish;end 2;");
}

Test(gatherings, newest_hands_the_outer_state_on)
{
    expect_meetings((struct job){"async-diloco:period=1", "straggler=1:2", .workers = 2, .steps = 1},
                    "meet 1 0 0;meet 2 8192 ~0 1;finish;meet 2.5 12288 0 1;end 3;");
}

Test(gatherings, a_join_takes_time_and_a_late_death_is_ignored)
{
    expect_meetings(
        (struct job){"gossip:graph=[quorum:count=2]", "die=1@0.5s,join=1@3s,die=0@99s", .workers = 2, .steps = 1},
        "die 0.5 1;join 3 12288 0 0 1;meet 3.75 8192 0 1;finish;end 4;");
}

Test(gatherings, equal_workers_without_a_network_take_steps_times_pass)
{
    static const char *const specs[] = {"ad-psgd", "diloco:inner=quorum,period=3", "async-diloco:period=3"};
    for (size_t i = 0; i < countof(specs); i++) {
        for (int workers = 1; workers <= 7; workers += 2) {
            struct sim_clock clock;
            OK(run((struct job){specs[i], .workers = workers, .steps = 10, .platform = &instant}, &clock, nullptr));
            for (uint64_t row = 0; row <= 10; row++)
                cr_expect_eq(sim_clock_time(&clock, row), fmin((double)row + 1, 10), "%s", specs[i]);
            sim_clock_release(&clock);
        }
    }
}

/* Two workers that arrive at the very same time share one meeting. Real ones never do: the first visits the second,
 * which then needs a meeting of its own. */
Test(gatherings, equal_workers_do_not_tie)
{
    const struct platform slow = {.node_workers = 1, .inter = {0, 0.75 / 4096}};
    struct job job = {"ad-psgd", .workers = 2, .steps = 200, .platform = &slow};
    struct sim_train_result result;
    OK(run(job, nullptr, &result));
    cr_expect_float_eq(result.step_s, 1, 0.01);
    job.delays_reports = true;
    OK(run(job, nullptr, &result));
    cr_expect_float_eq(result.step_s, 2 * 0.75, 0.01);
}

Test(gatherings, workers_of_a_node_share_its_interface)
{
    struct platform crowded = quarter;
    struct sim_train_result alone, together;
    crowded.node_workers = 8;
    OK(run((struct job){"ad-psgd", .workers = 32, .steps = 20}, nullptr, &alone));
    OK(run((struct job){"ad-psgd", .workers = 32, .steps = 20, .platform = &crowded}, nullptr, &together));
    cr_expect_gt(together.step_s, 1.5 * alone.step_s);
}

/* Two workers meet in each step, and their mean sends one vector each way. */
Test(gatherings, a_meeting_has_the_links_of_its_own_nodes)
{
    struct platform slow = quarter, odd = quarter;
    struct sim_train_result equal, halved, own;
    slow.inter.seconds_per_byte *= 8;
    odd.unequal.nodes = 2;
    odd.unequal.node[1].seconds_per_byte = slow.inter.seconds_per_byte;
    OK(run((struct job){"ad-psgd", .workers = 2, .steps = 20, .platform = &slow}, nullptr, &halved));
    OK(run((struct job){"ad-psgd", .workers = 2, .steps = 20, .platform = &odd}, nullptr, &own));
    cr_expect_float_eq(own.step_s, halved.step_s, 1e-9);
    odd.unequal.nodes = 5; /* A meeting numbers its two nodes 0 and 1, which must not hide this one. */
    odd.unequal.node[4] = odd.unequal.node[1];
    odd.unequal.node[1].seconds_per_byte = 0;
    OK(run((struct job){"ad-psgd", .workers = 5, .steps = 20}, nullptr, &equal));
    OK(run((struct job){"ad-psgd", .workers = 5, .steps = 20, .platform = &odd}, nullptr, &own));
    cr_expect_gt(own.step_s, 1.2 * equal.step_s);
    OK(run((struct job){"ad-psgd", .workers = 4, .steps = 20}, nullptr, &equal));
    OK(run((struct job){"ad-psgd", .workers = 4, .steps = 20, .platform = &odd}, nullptr, &own));
    cr_expect_float_eq(own.step_s, equal.step_s, 1e-9);
}

Test(gatherings, one_slow_worker_of_16_delays_only_fixed_partners)
{
    static const struct profile resnet = {
        .parameters = 25557032, .affine = true, .fixed_s = 0.164, .backward_share = 0.667};
    static const struct platform ethernet = {.node_workers = 1, .inter = {25e-6, 8.5e-10}};
    static const struct {
        const char *spec;
        double least, most;
    } cases[] = {
        {"ring", 0.24, 0.4}, {"gossip", 0.24, 0.4}, {"ad-psgd", 0.98, 1.1}, {"diloco:inner=[quorum:count=12]", 0.9, 1}};
    for (size_t i = 0; i < countof(cases); i++) {
        struct job job = {cases[i].spec, .workers = 16, .platform = &ethernet, .profile = &resnet};
        struct sim_train_result equal, slowed;
        OK(run(job, nullptr, &equal));
        job.inject = "straggler=5:4";
        OK(run(job, nullptr, &slowed));
        const double share = slowed.others_steps_per_s / equal.others_steps_per_s;
        cr_expect(share >= cases[i].least && share <= cases[i].most, "%s: %g", job.spec, share);
    }
}

Test(gatherings, length_and_rate_follow_the_passes_of_all_workers)
{
    struct sim_clock clock;
    uint64_t passes = 0, own[5] = {};
    OK(run((struct job){"ad-psgd", "straggler=0:4,die=3@2s,join=3@9s", .workers = 5, .steps = 20}, &clock, nullptr));
    for (size_t k = 0; k < clock.meetings->entries; k++) {
        const struct meetings_entry *entry = &clock.meetings->entry[k];
        if (entry->kind == ENTRY_PASS)
            cr_expect(entry->rate_step == passes++ / 5 && entry->batch == own[entry->rank]++);
    }
    cr_expect(passes == 100 && own[0] < 10 && own[1] > 20 && own[3] > 10 && own[3] < own[1]);
    sim_clock_release(&clock);
}

Test(gatherings, the_seed_decides_the_list)
{
    struct text text[3];
    for (unsigned i = 0; i < 3; i++)
        text[i] = text_of((struct job){"ad-psgd", .workers = 7, .steps = 5, .seed = i / 2});
    cr_expect_str_eq(text[0].data, text[1].data);
    cr_expect_str_neq(text[0].data, text[2].data);
    for (int i = 0; i < 3; i++)
        text_release(&text[i]);
}

/* ---- refusals ---- */

Test(gatherings, an_unreachable_quorum_names_the_missing_workers)
{
    struct sim_clock clock;
    struct job job = {"diloco:period=2,inner=[quorum:count=4]", "die=1@3s,die=4@5s", .workers = 5, .steps = 20};
    EXPECT_FAIL(STATUS_REFUSED, "workers 1, 4 died: use a quorum of at most 3", run(job, &clock, nullptr));
    job = (struct job){"ad-psgd", "die=0@1s,die=1@2s", .workers = 2, .steps = 20};
    EXPECT_FAIL(STATUS_USAGE, "no worker is left", run(job, &clock, nullptr));
}

Test(gatherings, unsupported_combinations_are_refused)
{
    static const char *const cases[][2] = {{"async-diloco:fragments=2", "use fragments=1"},
                                           {"diloco:inner=quorum,late=1", "no delayed results"},
                                           {"ad-psgd:warmup=3", "no warm-up"},
                                           {"ad-psgd:period=3", "all workers at one step"},
                                           {"sgp:graph=pair", "do not hold"},
                                           {"diloco:inner=pair", "(gossip, local)"},
                                           {"gossip:inner=quorum", "set it with graph="},
                                           {"local:inner=[quorum:count=6]", "the run has 5 workers"}};
    struct method_plan *plan = nullptr;
    struct wire_format wire;
    struct shape *shape;
    for (size_t i = 0; i < countof(cases); i++)
        EXPECT_FAIL(STATUS_REFUSED, cases[i][1], plan_of(cases[i][0], 5, &plan));
    EXPECT_FAIL(STATUS_USAGE, "is a partner selection rule", plan_of("quorum", 5, &plan));
    EXPECT_FAIL(STATUS_USAGE, "is a partner selection rule", plan_of("hierarchical:inter=pair", 5, &plan));
    OK(plan_of("async-diloco", 5, &plan));
    OK(wire_format_parse("top-k", &wire));
    EXPECT_FAIL(STATUS_REFUSED, "residual", traffic_check_method(plan, &wire));
    EXPECT_FAIL(STATUS_REFUSED, "no fixed schedule", spec_shape(&plan->spec, &plan->layout, 0, 8, &shape));
    wire_format_release(&wire);
    plan_destroy(plan);
}

/* ---- files ---- */

Test(gatherings, a_file_reads_back_unless_it_is_cut)
{
    const struct job job = {"async-diloco:period=2", "vary=0.3,die=1@1s,join=1@2s", .workers = 3, .steps = 5};
    struct text text = text_of(job), again = {};
    struct method_plan *plan = nullptr;
    struct meetings *list;
    OK(plan_of(job.spec, 3, &plan));
    OK(meetings_parse(text.data, "file", plan, 5, &list));
    meetings_text(list, &again);
    cr_expect_str_eq(again.data, text.data);
    meetings_destroy(list);
    text.data[text.length - 1] = '\0'; /* Editors may drop the final newline. */
    OK(meetings_parse(text.data, "file", plan, 5, &list));
    text_clear(&again);
    meetings_text(list, &again);
    cr_expect(again.length == text.length && strncmp(again.data, text.data, text.length - 1) == 0);
    meetings_destroy(list);
    const size_t end = (size_t)(strrchr(text.data, ' ') + 1 - text.data);
    for (size_t length = end; strchr(text.data, '\n') < text.data + length; length--) {
        text.data[length] = '\0';
        EXPECT_FAIL(STATUS_USAGE, "truncated", meetings_parse(text.data, "file", plan, 5, &list));
    }
    text_release(&text);
    text_release(&again);
    plan_destroy(plan);
}

Test(gatherings, lines_may_end_in_cr)
{
    const struct job job = {"async-diloco:period=2", "vary=0.3", .workers = 3, .steps = 5};
    struct text text = text_of(job), changed = {}, again = {};
    struct method_plan *plan = nullptr;
    struct meetings *list;
    OK(plan_of(job.spec, 3, &plan));
    for (const char *at = text.data; *at != '\0'; at++)
        text_add_bytes(&changed, *at == '\n' ? "\r" : at, 1);
    OK(meetings_parse(changed.data, "file", plan, 5, &list));
    meetings_text(list, &again);
    cr_expect_str_eq(again.data, text.data);
    meetings_destroy(list);
    text_release(&text);
    text_release(&changed);
    text_release(&again);
    plan_destroy(plan);
}

#define METHOD "chorale-meetings-1 gossip:graph=pair,order=overlapped"
#define BEGUN METHOD " 2 1\npass 1 0\n"

Test(gatherings, impossible_files_are_refused)
{
    static const char *const cases[][2] = {
        {"", "not a list"},
        {"chorale-meetings-1 local:inner=pair 2 1\n", "use --allreduce=local:inner=pair"},
        {METHOD " 3 1\n", "use -n 3"},
        {METHOD " 2 9\n", "use --steps=9"},
        {BEGUN "pass 1 0\n", "file: line 3: worker 0 begins a pass before"},
        {BEGUN "pass 0 1\n", "earlier"},
        {BEGUN "pass 1 2\n", "from 0 to 1"},
        {BEGUN "pass 1\n", "0 members"},
        {BEGUN "jump 1\n", "not a kind"},
        {BEGUN "acts 1 1 0\n", "but has 0"},
        {BEGUN "meet 1 0 0 1\n", "not an exchange"},
        {BEGUN "meet 1 0 ~0 ~1\n", "but 0 came"},
        {BEGUN "meet 1 0 0 0\n", "twice"},
        {BEGUN "meet 1 0 0 1 1\n", "more members"},
        {BEGUN "die 1 1\nmeet 1 0 0 ~1\n", "worker 1 is dead"},
        {BEGUN "join 1 0 0 0 1\n", "it is alive"},
        {BEGUN "pass 1 1\nmeet 1 0 0 1\nacts 2 1 0\npass 2 0\n", "after the last one"},
        {BEGUN "pass 1 1\nmeet 1 4611686018427387904 0 ~1\nmeet 1 1 ~0 1\n", "from 0 to 0"},
        {BEGUN "pass 1 1\nmeet 1 0 0 1\nacts 2 1 0\nacts 2 1 1\nfinish now\n", "too many words"},
        {BEGUN "finish\n", "before worker 0"},
        {BEGUN "end 1\n", "before the final operations"}};
    struct method_plan *plan = nullptr;
    struct meetings *list;
    OK(plan_of("ad-psgd", 2, &plan));
    for (size_t i = 0; i < countof(cases); i++)
        EXPECT_FAIL(STATUS_USAGE, cases[i][1], meetings_parse(cases[i][0], "file", plan, 1, &list));
    plan_destroy(plan);
}

/* ---- chorale verify ---- */

enum { MEAN = 2, EXACT = 3, SEQUENCE = 4 }; /* indices of gathering_checks */

/* Run all checks, and return the reason why one of them was skipped. */
static const char *verified(const char *spec, int workers, int check)
{
    const char *exceptions[GATHERING_CHECKS];
    struct method_plan *plan = nullptr;
    OK(plan_of(spec, workers, &plan));
    cr_expect_eq(verify_gathering(plan, exceptions), STATUS_OK, "%s -n %d: %s", spec, workers, status_message());
    plan_destroy(plan);
    return exceptions[check];
}

Test(gatherings, every_supported_combination_passes_verify)
{
    size_t methods, gatherings;
    const struct method *const *method = catalogue_methods(&methods);
    const struct gathering *const *gathering = catalogue_gatherings(&gatherings);
    for (size_t i = 0; i < methods * gatherings; i++) {
        const struct method *m = method[i / gatherings];
        const struct gathering *g = gathering[i % gatherings];
        char spec[100];
        for (int workers = 1; (m->gatherings & g->style) != 0 && workers <= 7; workers += 2) {
            (void)snprintf(spec, sizeof spec, "%s:%s=%s", m->name, m->options[0].key, g->name);
            (void)verified(spec, workers, EXACT);
        }
    }
    cr_expect_null(verified("ad-psgd:final=mean", 7, MEAN));
    cr_expect_null(verified("diloco:period=3,inner=[quorum:count=7]", 7, EXACT));
    cr_expect_null(verified("diloco:period=3,inner=[quorum:count=5]", 8, SEQUENCE));
    cr_expect_not_null(strstr(verified("diloco:period=3,inner=[quorum:count=4]", 8, SEQUENCE), "may differ"));
}

Test(gatherings, verify_notices_a_fork_and_other_bits)
{
    const char *exceptions[GATHERING_CHECKS];
    struct method_plan *plan = nullptr;
    OK(plan_of("diloco:period=3,inner=[quorum:count=2,grace=0]", 7, &plan));
    plan->quorum = 4; /* The simulator still forms meetings of two. */
    EXPECT_FAIL(STATUS_INTERNAL, "check \"sequence\" fails", verify_gathering(plan, exceptions));
    plan_destroy(plan);
    OK(plan_of("ad-psgd", 7, &plan));
    plan->lockstep = true;
    EXPECT_FAIL(STATUS_INTERNAL, "check \"exact\" fails", verify_gathering(plan, exceptions));
    plan_destroy(plan);
}
