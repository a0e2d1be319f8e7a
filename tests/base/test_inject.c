/* test_inject.c - parsing and checking --inject, and its reproducible delays. */
#include "base/inject.h"

#include <stdcountof.h>
#include <string.h>

#include "tests/base/expect.h"

static struct inject parsed(const char *text)
{
    struct inject inject;
    cr_assert_eq(inject_parse(text, &inject), STATUS_OK, "%s: %s", text, status_message());
    return inject;
}

/* ---- parsing ---- */

Test(inject, prints_a_canonical_form)
{
    static const char *const same[][2] = {
        {"", ""},
        {"delay=50", "delay=50us"},
        {"delay=0.05ms", "delay=50us"},
        {"jitter=2ms@3-0,delay=1us", "delay=1us,jitter=2000us@3-0"},
        {"bandwidth=100MB/s,bandwidth=1Gbit/s@0-1", "bandwidth=0.1GB/s,bandwidth=0.125GB/s@0-1"},
        {"die=1@7,straggler=2:1.50", "straggler=2:1.5,die=1@7:kill"},
        {"vary=0.5,node-bandwidth=2Gbit/s", "node-bandwidth=0.25GB/s,vary=0.5"},
        {"die=0@0:stop", "die=0@0:stop"},
        {"die=0@3:exit0", "die=0@3:exit0"},
        {"vary=0.20,straggler=3:4,straggler=0:2", "straggler=3:4,straggler=0:2,vary=0.2"},
        {"die=1@2,die=0@5:stop", "die=1@2:kill,die=0@5:stop"},
        {"restart=500ms:10,join=3@40s,die=3@20s,die=1@30s", "die=3@20s,die=1@30s,join=3@40s,restart=0.5s:10"},
    };
    for (size_t i = 0; i < countof(same); i++) {
        struct text text = {};
        struct inject inject = parsed(same[i][0]);
        inject_describe(&inject, &text);
        cr_expect_str_eq(text_string(&text), same[i][1], "%s", same[i][0]);
        inject = parsed(text_string(&text));
        text_clear(&text);
        inject_describe(&inject, &text);
        cr_expect_str_eq(text_string(&text), same[i][1]);
        text_release(&text);
    }
}

Test(inject, rejects_invalid_entries)
{
    static const char *const wrong[][2] = {
        {"delay", "KEY=VALUE"},
        {"delay=x", "microseconds"},
        {"delay=-1", "microseconds"},
        {"delay=2h", "microseconds"},
        {"delay=7200s", "an hour"},
        {"bandwidth=5", "with its unit"},
        {"bandwidth=0GB/s", "a bandwidth"},
        {"node-bandwidth=1GB/s@0-1", "a bandwidth"},
        {"delay=1@0", "@FROM-TO"},
        {"delay=1@1-1", "@FROM-TO"},
        {"delay=1@a-b", "@FROM-TO"},
        {"straggler=1", "RANK:FACTOR"},
        {"straggler=1:0.5", "RANK:FACTOR"},
        {"straggler=-1:2", "RANK"},
        {"die=1", "RANK@STEP"},
        {"die=1@", "RANK@STEP"},
        {"die=1@2:fall", "kill, stop"},
        {"latency=3us", "unknown"},
        {"delay=1,,jitter=", "microseconds"},
        {"straggler=1:2,straggler=1:3", "one straggler"},
        {"die=1@2,die=1@3", "only one die="},
        {"vary=-1", "a share"},
        {"vary=inf", "a share"},
        {"die=1@2.5", "RANK@TIME"},
        {"die=1@2s:stop", "RANK@TIME"},
        {"die=1@-2s", "RANK@TIME"},
        {"join=1@2", "RANK@TIME"},
        {"die=1@3s,join=1@2s", "is alive"},
        {"die=1@2s,die=1@3s", "is dead"},
        {"restart=3s", "TIME:STEPS"},
        {"restart=3s:0", "TIME:STEPS"},
    };
    struct inject inject;
    for (size_t i = 0; i < countof(wrong); i++) {
        cr_expect_eq(inject_parse(wrong[i][0], &inject), STATUS_USAGE, "%s", wrong[i][0]);
        cr_expect(strstr(status_message(), wrong[i][1]) != nullptr, "%s: %s", wrong[i][0], status_message());
    }
    cr_expect_eq(inject_parse("delay=1us,drop=0.01", &inject), STATUS_REFUSED);
    cr_expect(strstr(status_message(), "deadlock") != nullptr, "%s", status_message());
    inject = parsed("delay=1us@0-4");
    cr_expect_eq(inject_check_real(&inject, 4), STATUS_USAGE);
    cr_expect_eq(inject_check_real(&inject, 5), STATUS_OK);
    inject = parsed("straggler=3:2");
    cr_expect_eq(inject_check_real(&inject, 3), STATUS_USAGE);
    inject = parsed("die=0@1:stop");
    EXPECT_FAIL(STATUS_USAGE, "only worker", inject_check_real(&inject, 1));
    EXPECT_OK(inject_check_real(&inject, 2));
    inject = parsed("die=3@1");
    cr_expect_eq(inject_check_real(&inject, 3), STATUS_USAGE);
}

Test(inject, refuses_too_many_entries)
{
    static const char *const parts[][2] = {{"straggler=", ":2"}, {"die=", "@1"}, {"die=", "@1s"}, {"delay=", ""}};
    struct inject inject;
    for (size_t k = 0; k < countof(parts); k++) {
        struct text text = {};
        for (int i = 0; i <= INJECT_MOST; i++) {
            EXPECT_OK(inject_parse(text_string(&text), &inject));
            text_addf(&text, "%s%d%s,", parts[k][0], i, parts[k][1]);
        }
        EXPECT_FAIL(STATUS_USAGE, "too many", inject_parse(text_string(&text), &inject));
        text_release(&text);
    }
}

Test(inject, refuses_entries_for_the_other_kind_of_run)
{
    static const struct {
        const char *text;
        bool real, simulated;
    } cases[] = {{"straggler=2:2,vary=1", true, true}, {"delay=1", true, false},  {"jitter=1", true, false},
                 {"bandwidth=1GB/s", true, false},     {"die=2@1", true, false},  {"die=2@1s,join=2@2s", false, true},
                 {"restart=1s:1", false, true},        {"die=3@1s", false, false}};
    for (size_t i = 0; i < countof(cases); i++) {
        const struct inject inject = parsed(cases[i].text);
        cr_expect_eq(inject_check_real(&inject, 3) == STATUS_OK, cases[i].real, "%s", cases[i].text);
        cr_expect_eq(inject_check_simulated(&inject, 3) == STATUS_OK, cases[i].simulated, "%s", cases[i].text);
    }
}

/* ---- delays ---- */

Test(inject, draws_the_same_for_the_same_seed)
{
    const struct inject inject = parsed("delay=100us,jitter=50us,jitter=0us@2-1");
    int equal_links = 0, equal_seeds = 0;
    double sum = 0;
    for (uint64_t number = 0; number < 1000; number++) {
        const double late = inject_lateness(&inject, 7, 0, 1, number);
        cr_assert(late >= 100e-6 && late < 150e-6, "%g", late);
        cr_assert_eq(late, inject_lateness(&inject, 7, 0, 1, number));
        cr_assert_eq(inject_lateness(&inject, 7, 2, 1, number), 100e-6);
        equal_links += late == inject_lateness(&inject, 7, 1, 0, number);
        equal_seeds += late == inject_lateness(&inject, 8, 0, 1, number);
        sum += late;
    }
    cr_expect_lt(equal_links, 5);
    cr_expect_lt(equal_seeds, 5);
    cr_expect(sum / 1000 > 120e-6 && sum / 1000 < 130e-6, "mean %g", sum / 1000);
}

Test(inject, a_straggler_is_late_by_its_factor)
{
    const struct inject nominal = parsed("straggler=1:3"), given = parsed("delay=40us,straggler=1:3");
    cr_expect_eq(inject_lateness(&nominal, 1, 0, 1, 0), 0);
    cr_expect_float_eq(inject_lateness(&nominal, 1, 1, 0, 0), 20e-6, 1e-12);
    cr_expect_float_eq(inject_lateness(&given, 1, 1, 0, 0), 120e-6, 1e-12);
    cr_expect_float_eq(inject_lateness(&given, 1, 0, 1, 0), 40e-6, 1e-12);
}

Test(inject, passes_vary_uniformly_by_seed_rank_and_step)
{
    const struct inject varied = parsed("vary=0.5"), both = parsed("straggler=4:3,straggler=1:2,vary=0.5");
    int quarter[4] = {};
    for (uint64_t step = 0; step < 4000; step++) {
        const double factor = inject_pass_factor(&varied, 7, 1, step);
        cr_assert(factor >= 1 && factor < 1.5);
        quarter[(int)((factor - 1) * 8)]++;
        cr_assert_eq(inject_pass_factor(&both, 7, 1, step), 2 * factor);
        cr_assert_neq(inject_pass_factor(&varied, 8, 1, step), factor);
        cr_assert_neq(inject_pass_factor(&varied, 7, 2, step), factor);
    }
    for (int i = 0; i < 4; i++)
        cr_expect(quarter[i] > 900 && quarter[i] < 1100, "%d", quarter[i]);
    cr_expect_eq(inject_pass_factor(nullptr, 7, 1, 0), 1);
}
