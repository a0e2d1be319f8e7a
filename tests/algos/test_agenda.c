/* test_agenda.c - agendas give the bits of the sequential meaning for random acts, and buckets tile the model. */
#include <criterion/criterion.h>
#include <stdlib.h>

#include "algos/plan/agenda.h"
#include "algos/verify/toy_shuffle.h"
#include "base/rng.h"

#define OK(call) cr_assert_eq(call, STATUS_OK, "%s", status_message())

enum { A = OWN, B, FRAGMENTS = 3 };

static const struct option both_carriers[] = {
    {.key = "inner", .type = OPTION_SPEC, .default_text = "ring", .help = ""},
    {.key = "graph", .type = OPTION_GRAPH, .default_text = "one-peer-exponential", .help = ""},
    {.key = nullptr},
};

/* SQUARES must not become negative, so it is only read or averaged. GRADIENT is valid only after the pass. */
static void emit_random(const struct moment *now, struct script *script, uint64_t key, bool passed)
{
    static const int vectors[] = {PARAMETERS, A, B, MOMENTUM, GRADIENT};
    const uint64_t choices = passed ? 5 : 4, first = rng_below(key, 0, choices), kind = rng_below(key, 1, 9);
    const int to = vectors[first], from = vectors[(first + 1 + rng_below(key, 2, choices - 1)) % choices];
    const char *by = rng_below(key, 3, 2) == 0 ? "inner" : "graph";
    if (kind > 1 && rng_below(key, 4, 3) == 0) {
        script->fragments = FRAGMENTS;
        script->fragment = (uint32_t)rng_below(key, 5, FRAGMENTS);
    }
    if (kind <= 1 && to != MOMENTUM && from != MOMENTUM)
        emit_update(script, to, from);
    else if (kind <= 3)
        emit_copy(script, to, from);
    else if (kind == 4)
        emit_combine(script, to, {0.5, from}, {0.5 / (1 + now->rank), to});
    else if (kind == 5 && now->rank % 2 == 0)
        emit_copy(script, to, SQUARES);
    else if (kind == 6)
        emit_compressed_exchange(script, to, by, now->step, from);
    else if (kind > 6)
        emit_exchange(script, to == MOMENTUM ? SQUARES : to, by, now->step);
    script->fragments = 1;
    script->fragment = 0;
}

static void random_step(const struct moment *now, struct script *script)
{
    const uint64_t key = rng_key(now->plan->seed, "acts", now->step, 0);
    const uint64_t acts = 1 + rng_below(key, 0, 8), pass = rng_below(key, 1, acts);
    for (uint64_t i = 0; i < acts; i++)
        if (i == pass)
            emit_pass(script);
        else
            emit_random(now, script, rng_u64(key, 2 + i), i > pass);
}

/* The weights differ between workers and steps, and change before, between and after two exchanges. */
static void weighted_step(const struct moment *now, struct script *script)
{
    emit_pass(script);
    emit_update(script, A, GRADIENT);
    emit_combine(script, A, {0.5 + 0.125 * now->rank, A}, {0.25, B});
    emit_compressed_exchange(script, A, "graph", now->step, B);
    emit_debias(script, PARAMETERS, A);
    emit_combine(script, GRADIENT, {0.125, GRADIENT}, {0.25, PARAMETERS}, {0.5, B});
    emit_exchange(script, GRADIENT, "inner", now->step);
    emit_combine(script, A, {0.75, A}, {0.25, GRADIENT});
}

static void harmless_step(const struct moment *now, struct script *script)
{
    emit_pass(script);
    emit_update(script, PARAMETERS, GRADIENT);
    emit_exchange(script, PARAMETERS, "graph", now->step);
    emit_exchange(script, SQUARES, "inner", now->step);
    emit_copy(script, B, A);
}

/* plan_create() refuses senseless acts, so they replace harmless acts afterwards. */
static void shuffle_acts(int workers, bool weighted, uint64_t seeds)
{
    struct method method = {.name = "random",
                            .options = both_carriers,
                            .step = harmless_step,
                            .own = {{.name = "a", .from_parameters = true}, {.name = "b"}}};
    struct layout layout;
    struct method_plan *plan;
    OK(layout_flat(workers, &layout));
    OK(plan_create(&(struct spec){.kind = SPEC_METHOD, .method = &method}, &layout, 0, &plan));
    method.step = weighted ? weighted_step : random_step;
    plan->facts.weighted = weighted;
    plan->facts.fragments = weighted ? 1 : FRAGMENTS;
    for (uint64_t seed = 0; seed < seeds; seed++) {
        plan->seed = seed * 8 + (uint64_t)workers;
        struct shuffle_request request = {.plan = plan, .steps = 8, .seed = seed, .restarts = seed % 7 == 6};
        OK(toy_shuffle(&request));
        request.overlaps_forward = true;
        OK(toy_shuffle(&request));
    }
    plan_destroy(plan);
    layout_release(&layout);
}

Test(agenda, random_acts_in_random_orders_give_the_sequential_bits)
{
    for (int workers = 1; workers <= 7; workers++)
        shuffle_acts(workers, false, workers <= 3 ? 200 : 30);
}

Test(agenda, local_weights_equal_weights_that_are_sent)
{
    for (int workers = 1; workers <= 7; workers += 2)
        shuffle_acts(workers, true, 14);
}

/* Return the number of copies that a worker makes in four steps of double buffering with prediction. */
static int copies_for_predictions(bool direct)
{
    const struct bucket all = {.count = 8};
    struct spec spec;
    struct layout layout;
    struct method_plan *plan;
    struct agenda *agenda;
    struct act_task task;
    int copies = 0;
    OK(spec_parse("double-buffered:predict=local", &spec));
    OK(layout_flat(3, &layout));
    OK(plan_create(&spec, &layout, 0, &plan));
    const struct agenda_request request = {.plan = plan, .bucket = &all, .buckets = 1, .direct_predictions = direct};
    OK(agenda_create(&request, &agenda));
    for (uint64_t step = 0; step < 4; step++) {
        OK(agenda_add(agenda, (struct plan_step){.step = step, .rate = 0.1}));
        while (agenda_next(agenda, &task)) {
            copies += task.act.kind == ACT_COMBINE;
            agenda_done(agenda, &task);
        }
    }
    cr_assert(agenda_is_idle(agenda));
    agenda_destroy(agenda);
    plan_destroy(plan);
    layout_release(&layout);
    spec_release(&spec);
    return copies;
}

Test(agenda, a_direct_prediction_needs_no_copies)
{
    cr_expect_eq(copies_for_predictions(false), 8);
    cr_expect_eq(copies_for_predictions(true), 0);
}

/* Check the buckets, and store where each fragment begins. */
static void check_cut(const size_t *tensor, size_t tensors, size_t bytes, uint32_t fragments, size_t *begin)
{
    struct bucket *bucket;
    size_t count, t = tensors;
    OK(buckets_cut(tensor, tensors, bytes, fragments, &bucket, &count));
    for (size_t b = 0; b < count; b++) {
        size_t sum = 0, members = 0;
        for (; t > 0 && sum < bucket[b].count; members++)
            sum += tensor[--t];
        cr_assert(sum == bucket[b].count && (members == 1 || bytes == BUCKET_WHOLE || 4 * sum <= bytes));
        cr_assert(b == 0 ||
                  (bucket[b].offset + sum == bucket[b - 1].offset && bucket[b].fragment - bucket[b - 1].fragment <= 1));
        begin[bucket[b].fragment] = bucket[b].offset;
    }
    cr_assert(t == 0 && bucket[count - 1].offset == 0);
    cr_assert(bucket[0].fragment == 0 && bucket[count - 1].fragment == fragments - 1);
    cr_assert((bytes != BUCKET_WHOLE || count == fragments) && (bytes != BUCKET_TENSOR || count == tensors));
    free(bucket);
}

Test(agenda, buckets_tile_the_model_and_do_not_move_fragments)
{
    for (uint64_t seed = 0; seed < 200; seed++) {
        const size_t tensors = 1 + seed % 12, bytes[] = {BUCKET_WHOLE, BUCKET_TENSOR, 400};
        const uint32_t fragments = 1 + (uint32_t)rng_below(seed, 99, tensors);
        size_t tensor[12], begin[3][12] = {{0}};
        for (size_t t = 0; t < tensors; t++)
            tensor[t] = (size_t)1 << rng_below(seed, t, 10);
        for (size_t k = 0; k < 3; k++) {
            check_cut(tensor, tensors, bytes[k], fragments, begin[k]);
            cr_assert_arr_eq(begin[k], begin[0], sizeof begin[0]);
        }
    }
}
