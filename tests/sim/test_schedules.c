/* test_schedules.c - the fit of schedules beside a slow node, and the costs of single schedules. Times are made up. */
#include <criterion/criterion.h>
#include <math.h>
#include <stdcountof.h>
#include <stdio.h>

#include "sim/fit/schedules.h"
#include "sim/work.h"
#include "tests/base/expect.h"

TestSuite(schedules, .timeout = 120);

#define LINKS                                                                                                          \
    "platform p\nnode workers=1\nlink intra latency=2us bandwidth=5GB/s\nlink inter latency=30us bandwidth=0.1GB/s\n"  \
    "reduce cost=0.2ns/B\nsharing fair\n"
enum { SEGMENT = 256 << 10, LARGE = 4 << 20 };

static struct platform truth, fitted;

static double predict(const struct platform *platform, const struct layout *layout, const char *spec, size_t bytes)
{
    const struct sim_request network = {
        .platform = platform, .layout = layout, .segment = SEGMENT, .overlap_reduction = true};
    double seconds = 0;
    EXPECT_OK(schedules_predict(&network, spec, bytes, &seconds));
    return seconds;
}

/* Every row waits for the slow node. A fit that took its rate for everybody's would miss the others' time twofold. */
Test(schedules, a_slow_node_stays_apart_from_the_others)
{
    static const char *const specs[] = {"ring", "rd", "hierarchical"};
    struct measurement rows[30];
    struct layout job, healthy;
    struct text report = {};
    size_t count = 0;
    EXPECT_OK(platform_parse(LINKS "link inter node=3 bandwidth=0.05GB/s\n", "truth", &truth));
    EXPECT_OK(layout_parse("1+2+3+1+2", 0, &job));
    EXPECT_OK(layout_parse("3x1", 0, &healthy));
    for (size_t bytes = 8; bytes <= LARGE; bytes *= 4)
        for (int s = 0; s < 3; s++, count++) {
            rows[count] =
                (struct measurement){.workers = 9, .nodes = 5, .bytes = bytes, .in_place_s = NAN, .layout = &job};
            rows[count].time_s = predict(&truth, &job, specs[s], bytes);
            (void)snprintf(rows[count].allreduce, sizeof rows[count].allreduce, "%s", specs[s]);
        }
    fitted = (struct platform){.unequal = truth.unequal, .inter.seconds_per_byte = 1e-8, .fair = true};
    EXPECT_OK(schedules_fit(rows, count, SEGMENT, &fitted, &report));
    cr_expect_float_eq(fitted.inter.latency_s / 30e-6, 1, 0.1, "%g", fitted.inter.latency_s);
    for (size_t bytes = 1024; bytes <= 4 * (size_t)LARGE; bytes *= 128)
        for (const struct layout *layout = &job; layout != nullptr; layout = layout == &job ? &healthy : nullptr)
            cr_expect_float_eq(predict(&fitted, layout, "ring", bytes) / predict(&truth, layout, "ring", bytes), 1,
                               0.05, "%zu B on %d nodes: %s", bytes, layout->nodes, text_string(&report));
    text_release(&report);
    layout_release(&job);
    layout_release(&healthy);
}

constexpr int RUNNERS = 3;

static double predict_buckets(const struct platform *platform, const struct layout *layout, const char *spec,
                              size_t bytes)
{
    const struct sim_request network = {
        .platform = platform, .layout = layout, .segment = SEGMENT, .overlap_reduction = true};
    double seconds = 0;
    EXPECT_OK(schedules_predict_buckets(&network, spec, bytes, &seconds));
    return seconds;
}

/* Give `fitted` the costs for runners that took `seconds` on the links of `truth`. It passes through its text. */
static void fit_extras(const struct layout *layout, const char *const *runners, const double *seconds)
{
    const struct sim_request network = {
        .platform = &fitted, .layout = layout, .segment = SEGMENT, .overlap_reduction = true};
    struct text report = {}, text = {};
    fitted = truth;
    for (int i = 0; i < RUNNERS; i++) {
        struct timed_schedule *timed = &fitted.measured.timed[fitted.measured.timed_count++];
        struct shape *shape = nullptr;
        struct spec spec;
        uint64_t hash = 0;
        EXPECT_OK(spec_parse(runners[i], &spec));
        EXPECT_OK(spec_shape(&spec, layout, 0, 1 << 20, &shape));
        EXPECT_OK(sim_work_hash(shape, layout, &hash));
        (void)snprintf(timed->spec, sizeof timed->spec, "%s", runners[i]);
        timed->hash = (uint32_t)hash;
        shape_destroy(shape);
        spec_release(&spec);
    }
    EXPECT_OK(schedules_fit_extras(&network, LARGE, seconds, &fitted, &report));
    platform_text(&fitted, &text);
    EXPECT_OK(platform_parse(text_string(&text), "fitted", &fitted));
    text_release(&text);
    text_release(&report);
}

Test(schedules, timed_schedules_keep_their_measured_ratios_on_their_own_layout_only)
{
    static const struct {
        double measured[3], simulated[3];
    } cases[] = {{{1.25, 1, 1.1}, {1.25, 1, 1.1}},
                 {{1.08, 0.9, 0.8}, {1.2, 1, 1}}, /* No cost is negative. */
                 {{3, 2, 2.2}, {1.5, 1, 1.1}}};   /* The machine was busy. */
    static const char *const runners[RUNNERS] = {"double-binary-tree", "hierarchical", "ring"};
    struct layout own, other;
    EXPECT_OK(platform_parse(LINKS, "truth", &truth));
    EXPECT_OK(layout_parse("2x3", 0, &own));
    EXPECT_OK(layout_parse("3x2", 0, &other));
    for (int k = 0; k < 3; k++) {
        double plain_s[RUNNERS], seconds[RUNNERS];
        for (int i = 0; i < RUNNERS; i++) {
            plain_s[i] = predict_buckets(&truth, &own, runners[i], LARGE);
            seconds[i] = cases[k].measured[i] * plain_s[i];
        }
        fit_extras(&own, runners, seconds);
        for (int i = 0; i < RUNNERS; i++) {
            cr_expect_float_eq(predict_buckets(&fitted, &own, runners[i], LARGE) / plain_s[i], cases[k].simulated[i],
                               0.01, "case %d, %s", k, runners[i]);
            cr_expect_eq(predict(&fitted, &other, runners[i], LARGE), predict(&truth, &other, runners[i], LARGE));
        }
    }
    layout_release(&own);
    layout_release(&other);
}

/* Return the step of a training on `fitted` that only communicates. */
static double step_s(const struct layout *layout, const char *name, size_t bucket)
{
    const struct profile model = {.parameters = LARGE, .affine = true};
    struct sim_train_result result;
    struct spec spec;
    EXPECT_OK(spec_parse(name, &spec));
    const struct sim_train_request request = {
        .network = {.platform = &fitted, .layout = layout, .segment = SEGMENT, .overlap_reduction = true},
        .spec = &spec,
        .profile = &model,
        .workers = layout->workers,
        .batch = 1,
        .bucket = bucket,
        .overlap = OVERLAP_BUCKET};
    EXPECT_OK(sim_train(&request, &result));
    spec_release(&spec);
    return result.step_s;
}

/* All three send 4/3 of the vector over each node's link. Alone, the last two leave gaps in the simulator, which would
 * explain their measured delay. Other buckets fill those gaps, so the delay needs a cost of its own. */
Test(schedules, a_measured_delay_remains_when_buckets_overlap)
{
    static const char *const runners[RUNNERS] = {"hierarchical", "k-nomial-sra", "hierarchical:inter=all-pairs"};
    const double link_s = 4.0 / 3 * LARGE / 0.1e9;
    const double seconds[RUNNERS] = {1.02 * link_s, 1.1 * link_s, 1.1 * link_s};
    struct layout layout;
    EXPECT_OK(platform_parse(LINKS, "truth", &truth));
    EXPECT_OK(layout_parse("3x3", 0, &layout));
    fit_extras(&layout, runners, seconds);
    for (int i = 0; i < RUNNERS; i++)
        cr_expect_float_eq(predict_buckets(&truth, &layout, runners[i], LARGE) / link_s, 1, 0.005, "%s", runners[i]);
    for (int i = 1; i < RUNNERS; i++) {
        cr_expect_gt(predict(&truth, &layout, runners[i], LARGE), seconds[i], "%s", runners[i]);
        for (size_t bucket = 128 << 10; bucket <= LARGE; bucket *= 2) {
            const double ratio = step_s(&layout, runners[i], bucket) / step_s(&layout, runners[0], bucket);
            cr_expect_gt(ratio, 1.04, "%s, buckets of %zu bytes: %g", runners[i], bucket, ratio);
        }
    }
    layout_release(&layout);
}

Test(schedules, malformed_lines_are_refused)
{
    static const char *const wrong[] = {LINKS "schedule\n", LINKS "schedule ring extra=0.1\n",
                                        LINKS "schedule ring hash=1 extra=-0.1\n",
                                        LINKS "schedule ring hash=4294967296 extra=0\n"};
    struct text many = {};
    for (size_t i = 0; i < countof(wrong); i++)
        cr_expect_eq(platform_parse(wrong[i], "wrong", &fitted), STATUS_FORMAT, "%s", wrong[i]);
    text_add(&many, LINKS);
    for (int i = 0; i <= TIMED_MOST; i++)
        text_addf(&many, "schedule ring hash=%d extra=0\n", i);
    cr_expect_eq(platform_parse(text_string(&many), "many", &fitted), STATUS_FORMAT);
    text_release(&many);
}
