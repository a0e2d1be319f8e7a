/* test_forward.c - simulated forward overlap against closed forms. */
#include <stdcountof.h>

#include "tests/sim/support.h"

static struct sim_train_result run(struct sim_train_request request, const char *method)
{
    struct spec spec;
    struct sim_train_result result;
    EXPECT_OK(spec_parse(method, &spec));
    request.spec = &spec;
    request.network.overlap_reduction = true;
    cr_assert_eq(sim_train(&request, &result), STATUS_OK, "%s: %s", method, status_message());
    spec_release(&spec);
    return result;
}

/* ---- three equal buckets, each with 1 s forward and 2 s backward ---- */

constexpr int BUCKET_BYTES = 420;
static const struct profile thirds = {
    .parameters = 3 * BUCKET_BYTES / 4, .affine = true, .fixed_s = 9, .backward_share = 2.0 / 3};

static struct platform ring_taking(double bucket_s, int workers)
{
    const double sent_bytes = 2.0 * (workers - 1) / workers * BUCKET_BYTES;
    return (struct platform){.node_workers = 1, .inter.seconds_per_byte = bucket_s / sent_bytes};
}

static struct sim_train_request in_thirds(const struct platform *platform, int workers)
{
    return (struct sim_train_request){.network.platform = platform,
                                      .profile = &thirds,
                                      .workers = workers,
                                      .batch = 1,
                                      .bucket = BUCKET_BYTES,
                                      .overlap = OVERLAP_FORWARD};
}

/* The middle bucket is postponed. It follows the first layers' bucket, and the pass needs it 1 s later than that one. */
Test(forward, a_layer_waits_only_for_its_own_bucket)
{
    static const double cases[][2] = {{0.5, 0.5}, {1, 1}, {3, 3 + 2}, {5, 1 + 5 + 4}};
    for (int workers = 3; workers <= 7; workers += 2) {
        for (size_t i = 0; i < countof(cases); i++) {
            const struct platform platform = ring_taking(cases[i][0], workers);
            struct sim_train_request request = in_thirds(&platform, workers);
            expect_relative(9 + cases[i][1], run(request, "ring").step_s, 1e-9, "one batch");
            request.accumulate = 3;
            expect_relative(27 + cases[i][1], run(request, "ring").step_s, 1e-9, "only the first batch waits");
        }
    }
}

Test(forward, a_run_ends_after_its_last_exchange)
{
    const struct platform platform = ring_taking(1, 5);
    struct sim_train_request request = in_thirds(&platform, 5);
    request.steps = 4;
    expect_relative(4 * 9 + 3 * 1 + 2, run(request, "ring").run_s, 1e-9, "the run");
}

Test(forward, every_method_sends_the_same_bytes)
{
    size_t count;
    const struct method *const *method = catalogue_methods(&count);
    const struct platform platform = ring_taking(3, 5);
    for (size_t i = 0; i < count; i++) {
        struct sim_train_request request = in_thirds(&platform, 5);
        request.steps = 60;
        const size_t bytes = run(request, method[i]->name).totals.bytes;
        request.overlap = OVERLAP_BUCKET;
        cr_expect_eq(bytes, run(request, method[i]->name).totals.bytes, "%s", method[i]->name);
    }
}
