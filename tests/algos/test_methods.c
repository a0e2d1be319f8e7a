/* test_methods.c - the schedules that methods exchange with. */
#include <criterion/criterion.h>
#include <stdcountof.h>
#include <string.h>

#include "algos/explain/explain.h"
#include "algos/spec.h"

static struct shape *shape_of(const char *text, int workers, uint64_t step)
{
    struct spec spec;
    struct layout layout;
    struct shape *shape;
    cr_assert_eq(spec_parse(text, &spec), STATUS_OK, "%s", status_message());
    cr_assert_eq(layout_groups(workers, 2, &layout), STATUS_OK);
    cr_assert_eq(spec_shape(&spec, &layout, step, 100, &shape), STATUS_OK, "%s", status_message());
    layout_release(&layout);
    spec_release(&spec);
    return shape;
}

Test(methods, exchange_with_their_inner_schedule)
{
    static const struct {
        const char *text, *algorithm;
    } cases[] = {{"synchronous", "ring"},
                 {"double-buffered:inner=rhd", "recursive-halving-doubling"},
                 {"double-buffered:inner=[hierarchical:inter=rd]", "hierarchical"},
                 {"gossip", "mixing"}};
    for (size_t i = 0; i < countof(cases); i++) {
        struct shape *shape = shape_of(cases[i].text, 6, 3);
        cr_assert_str_eq(shape->algorithm->name, cases[i].algorithm);
        shape_destroy(shape);
    }
}

static uint64_t period_of(const char *text, int workers)
{
    struct spec spec;
    struct layout layout;
    uint64_t period = 0;
    cr_assert_eq(spec_parse(text, &spec), STATUS_OK);
    cr_assert_eq(layout_flat(workers, &layout), STATUS_OK);
    cr_assert_eq(spec_period(&spec, &layout, &period), STATUS_OK);
    layout_release(&layout);
    spec_release(&spec);
    return period;
}

Test(methods, periods_are_those_of_their_schedules)
{
    cr_assert_eq(period_of("ring", 8), 1);
    cr_assert_eq(period_of("db", 8), 1);
    cr_assert_eq(period_of("gossip:graph=ring", 8), 1);
    cr_assert_eq(period_of("gossip", 8), 3);
    cr_assert_eq(period_of("gossip", 9), 4);
}

/* ---- explain ---- */

static void expect_words(const char *text, int workers, const char *const *parts)
{
    struct spec spec;
    struct layout layout;
    struct text words = {};
    const struct cost_model model = {.latency_s = 1e-6, .seconds_per_byte = 1e-9};
    cr_assert_eq(spec_parse(text, &spec), STATUS_OK);
    cr_assert_eq(layout_flat(workers, &layout), STATUS_OK);
    cr_assert_eq(explain_spec(&spec, &layout, nullptr, 600, 4, &model, &words), STATUS_OK, "%s", status_message());
    for (; *parts != nullptr; parts++)
        cr_assert_not_null(strstr(text_string(&words), *parts), "\"%s\" is not in:\n%s", *parts, text_string(&words));
    text_release(&words);
    layout_release(&layout);
    spec_release(&spec);
}

Test(explain, shows_totals_and_a_picture)
{
    expect_words("rhd", 6,
                 (const char *const[]){"recursive-halving-doubling\n", "rounds       6 (3 reduce, 3 spread)\n",
                                       "S>3[2+2] RR<3[0+2]", "S>4[1+1] RR<4[0+1]*", "6000 B in 5 messages", nullptr});
    expect_words("ring", 6, (const char *const[]){"4000 B in 10 messages", "closed form  14 us\n", nullptr});
    expect_words("db:inner=ring", 2,
                 (const char *const[]){"and the next step", "optimizer(parameters, mean)", nullptr});
    expect_words("gossip", 8,
                 (const char *const[]){"degree       1\n", "period       3\n", "exact after  3\n", "x0.5", nullptr});
    expect_words("gossip:graph=ring", 8,
                 (const char *const[]){"gap          0.195262", "exact after  never\n", nullptr});
    expect_words("none", 1, (const char *const[]){"rounds       0\n", nullptr});
}

Test(explain, totals_are_maxima_over_workers)
{
    struct shape *shape = shape_of("naive", 5, 0);
    struct explain_totals totals;
    cr_assert_eq(explain_totals(shape, 10, 4, nullptr, &totals), STATUS_OK);
    cr_assert_eq(totals.max_messages, 4);
    cr_assert_eq(totals.max_bytes, 160);
    cr_assert_eq(totals.total_bytes, 320);
    cr_assert(totals.seconds != totals.seconds, "no model, no closed form");
    shape_destroy(shape);
}
