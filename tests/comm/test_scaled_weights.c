/* test_scaled_weights.c - a wire format whose elements share a scale must not round a method's weights.
 * The models have a few weights of 1, like a norm's scales, among many small ones. */
#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/file.h"
#include "base/rng.h"
#include "comm/in_process/ensemble.h"
#include "tests/base/expect.h"

TestSuite(scaled_weights, .timeout = 300);

enum { COUNT = 96, MOST = 7 };

/* ---- a user's format, which knows nothing of the option `weights` ---- */

/* It has 6 bits, and rounds at random. So it is neither idempotent nor independent of the key. */
static size_t dithered_bound(const struct option_values *, size_t count)
{
    return sizeof(float) + count;
}

static size_t dithered_encode(const struct option_values *o, uint64_t key, const float *values, size_t count,
                              unsigned char *bytes)
{
    float spacing = 1e-30F;
    for (size_t i = 0; i < count; i++)
        spacing = fmaxf(spacing, fabsf(values[i]) / 31);
    memcpy(bytes, &spacing, sizeof spacing);
    for (size_t i = 0; i < count; i++)
        bytes[sizeof spacing + i] = (unsigned char)(32 + (double)(values[i] / spacing) + rng_uniform(key, i));
    return dithered_bound(o, count);
}

static enum status dithered_decode(const struct option_values *, const unsigned char *bytes, size_t, float *values,
                                   size_t count)
{
    float spacing;
    memcpy(&spacing, bytes, sizeof spacing);
    for (size_t i = 0; i < count; i++)
        values[i] = (float)(bytes[sizeof spacing + i] - 32) * spacing;
    return STATUS_OK;
}

static const struct option dithered_options[] = {CODEC_DECAY_OPTION, {.key = nullptr}};
static const struct codec dithered = {.name = "dithered",
                                      .options = dithered_options,
                                      .bound = dithered_bound,
                                      .encode = dithered_encode,
                                      .decode = dithered_decode};

/* ---- training ---- */

/* Each worker minimises half the squared distance to its own minimum, with noisy gradients. */
struct problem {
    double distance; /* from the start to the workers' mean minimum */
    double spread;   /* of the workers' minima around their mean */
    double rate;     /* It falls to 0 in the second half. */
    uint64_t steps;
    bool fixed_updates; /* The updates are fixed_update() instead. */
};

struct setting {
    const char *method;
    int workers;
    const struct codec *codec;
    const char *options;
};

struct outcome {
    float model[MOST][COUNT];
    size_t bytes;
};

static double uniform(uint64_t seed, size_t index)
{
    return 2 * rng_uniform(seed, index) - 1;
}

/* The start and the fixed updates have so few bits that a few halvings and sums are exact in f32. */
static double start_of(size_t i)
{
    return i % 32 == 0 ? 1 : ((double)rng_below(1, i, 81) - 40) / 1024;
}

static double fixed_update(uint64_t step, int rank, size_t i)
{
    return round(500 * uniform(step * MOST + (uint64_t)rank, i)) * 0x1p-18;
}

static double minimum_of(const struct problem *problem, size_t i)
{
    return start_of(i) + problem->distance * uniform(2, i);
}

static void perform(const struct problem *problem, int workers, struct turn *turn)
{
    const double side = turn->rank - (workers - 1) / 2.0;
    const uint64_t noise = 7 + turn->step * MOST + (uint64_t)turn->rank;
    if (turn->kind == TURN_PASS)
        turn->rate = problem->rate * fmin(1, 2 - 2 * (double)turn->step / (double)problem->steps);
    for (size_t i = 0; i < COUNT && turn->kind == TURN_PASS; i++) {
        const double own_minimum = minimum_of(problem, i) + problem->spread * side * uniform(3, i);
        turn->gradient[i] = (float)((double)turn->parameters[i] - own_minimum + problem->distance * uniform(noise, i));
    }
    for (size_t i = 0; i < COUNT && turn->kind == TURN_UPDATE; i++) {
        const double descent = -turn->rate * (double)turn->gradient[i];
        turn->parameters[i] += (float)(problem->fixed_updates ? fixed_update(turn->step, turn->rank, i) : descent);
    }
}

static void drain(const struct problem *problem, int workers, struct ensemble *ensemble)
{
    struct turn *turn;
    for (int turns = 1; turns > 0;) {
        cr_assert_eq(ensemble_next(ensemble, &turn, &turns), STATUS_OK, "%s", status_message());
        for (int k = 0; k < turns; k++)
            perform(problem, workers, &turn[k]);
    }
}

static struct method_plan *plan_of(struct setting setting, const struct wire_format *wire)
{
    struct method_plan *plan;
    struct spec spec;
    struct layout layout;
    EXPECT_OK(layout_flat(setting.workers, &layout));
    cr_assert_eq(spec_parse(setting.method, &spec), STATUS_OK, "%s", status_message());
    EXPECT_OK(spec_read_files(&spec, file_read_for_spec, nullptr));
    cr_assert_eq(plan_create(&spec, &layout, 7, &plan), STATUS_OK, "%s", status_message());
    EXPECT_OK(plan_use_wire(plan, wire));
    spec_release(&spec);
    layout_release(&layout);
    return plan;
}

/* Return false if the method refuses the format. */
static bool try_to_train(struct setting setting, const struct problem *problem, struct outcome *outcome)
{
    static const size_t tensors[] = {COUNT / 2, COUNT / 2};
    struct wire_format wire;
    struct ensemble *ensemble = nullptr;
    struct bucket *bucket;
    size_t buckets;
    float start[COUNT];
    for (size_t i = 0; i < COUNT; i++)
        start[i] = (float)start_of(i);
    EXPECT_OK(wire_format_open(setting.codec, setting.options, &wire));
    struct method_plan *plan = plan_of(setting, &wire);
    EXPECT_OK(buckets_cut(tensors, 2, BUCKET_WHOLE, plan->facts.fragments, &bucket, &buckets));
    const struct ensemble_request request = {
        .plan = plan, .bucket = bucket, .buckets = buckets, .encoding.wire = &wire, .start = start};
    const enum status status = ensemble_create(&request, &ensemble);
    cr_assert(status == STATUS_OK || status == STATUS_REFUSED, "%s", status_message());
    if (status == STATUS_OK) {
        ensemble_run_to(ensemble, problem->steps);
        drain(problem, setting.workers, ensemble);
        ensemble_finish(ensemble, 0);
        drain(problem, setting.workers, ensemble);
        for (int rank = 0; rank < setting.workers; rank++)
            memcpy(outcome->model[rank], ensemble_vector(ensemble, rank, PARAMETERS), sizeof start);
        outcome->bytes = ensemble_worker(ensemble, 1)->bytes_sent;
    }
    ensemble_destroy(ensemble);
    free(bucket);
    plan_destroy(plan);
    wire_format_release(&wire);
    return status == STATUS_OK;
}

static struct outcome train(struct setting setting, const struct problem *problem)
{
    struct outcome outcome = {.bytes = 0};
    cr_assert(try_to_train(setting, problem, &outcome), "%s: %s", setting.method, status_message());
    return outcome;
}

/* Push-sum's weights differ between the workers of this graph, because its rows do not sum to 1. */
static char graph_path[] = "/tmp/chorale-graph-XXXXXX", uneven_push_sum[96];

static void write_graph(void)
{
    const int file = mkstemp(graph_path);
    cr_assert_geq(file, 0);
    dprintf(file, "0.5 0 0 0 0.5\n0.25 0.5 0 0 0\n0.25 0.5 0.5 0 0\n0 0 0.5 0.75 0\n0 0 0 0.25 0.5\n");
    close(file);
    (void)snprintf(uneven_push_sum, sizeof uneven_push_sum, "sgp:graph=[matrix:file=%s]", graph_path);
}

static void remove_graph(void)
{
    unlink(graph_path);
}

/* These exchange their models. */
static const char *const methods[] = {"gossip",
                                      "gossip:graph=ring,order=overlapped",
                                      "gossip:graph=random-matching",
                                      "gossip:period=7,warmup=3,final=mean,inner=all-pairs",
                                      "sgp",
                                      "sgp:order=overlapped",
                                      uneven_push_sum,
                                      "local:period=4,inner=one-shot",
                                      "local:period=4,late=2,momentum=mean,inner=all-pairs",
                                      "gradient-tracking:graph=ring",
                                      "quasi-global",
                                      "noloco:period=3",
                                      "relay-sum"};

/* ---- the equations ---- */

/* Round to int8's grid, whose spacing is the least power of two that needs at most 127 steps. */
static void quantise(const double *from, double *to)
{
    double spacing = 0x1p-60;
    for (size_t i = 0; i < COUNT; i++)
        while (fabs(from[i]) > 127 * spacing)
            spacing *= 2;
    for (size_t i = 0; i < COUNT; i++)
        to[i] = nearbyint(from[i] / spacing) * spacing;
}

struct oracle {
    double x[MOST][COUNT], residual[MOST][COUNT], sent[MOST][COUNT];
};

/* Spared weights send their difference from the start. Rounded ones send themselves, with error feedback. */
static void update_and_send(struct oracle *oracle, uint64_t step, int rank, bool rounded)
{
    double message[COUNT];
    for (size_t i = 0; i < COUNT; i++) {
        oracle->x[rank][i] += fixed_update(step, rank, i);
        message[i] = oracle->x[rank][i] + (rounded ? oracle->residual[rank][i] : -start_of(i));
    }
    quantise(message, oracle->sent[rank]);
    for (size_t i = 0; i < COUNT; i++)
        oracle->residual[rank][i] = message[i] - oracle->sent[rank][i];
}

static void expect_gossip_equation(int workers, bool rounded)
{
    const struct problem problem = {.steps = 4, .fixed_updates = true};
    const struct setting setting = {"gossip", workers, codec_find("int8"), rounded ? "weights=rounded" : nullptr};
    const struct outcome outcome = train(setting, &problem);
    struct oracle oracle = {.x = {{0}}};
    for (int rank = 0; rank < workers; rank++)
        for (size_t i = 0; i < COUNT; i++)
            oracle.x[rank][i] = start_of(i);
    for (uint64_t step = 0; step < problem.steps; step++) {
        for (int rank = 0; rank < workers; rank++)
            update_and_send(&oracle, step, rank, rounded);
        for (int rank = 0; rank < workers; rank++) {
            const double *own = oracle.sent[rank], *other = oracle.sent[(rank + workers - (1 << step % 3)) % workers];
            for (size_t i = 0; i < COUNT; i++)
                oracle.x[rank][i] = (rounded ? own[i] : oracle.x[rank][i]) + (other[i] - own[i]) / 2;
        }
    }
    for (int rank = 0; rank < workers; rank++)
        for (size_t i = 0; i < COUNT; i++)
            cr_assert_eq((double)outcome.model[rank][i], oracle.x[rank][i], "rank %d of %d, %zu", rank, workers, i);
}

Test(scaled_weights, gossip_follows_its_equation)
{
    for (int workers = 5; workers <= MOST; workers++) {
        expect_gossip_equation(workers, false);
        expect_gossip_equation(workers, true);
    }
}

/* ---- properties ---- */

static double largest_move(const struct outcome *outcome, int workers)
{
    double most = 0;
    for (int rank = 0; rank < workers; rank++)
        for (size_t i = 0; i < COUNT; i++)
            most = fmax(most, fabs((double)outcome->model[rank][i] - start_of(i)));
    return most;
}

static const struct problem at_rest = {.distance = 0.002, .steps = 24};

/* Return false if the method refuses the format. Each step may err by a few spacings of f32. */
static bool expect_rest(struct setting setting)
{
    struct outcome outcome;
    if (!try_to_train(setting, &at_rest, &outcome))
        return false;
    const double move = largest_move(&outcome, setting.workers);
    cr_expect_leq(move, (double)at_rest.steps * 0x1p-22, "%s, %s: %g", setting.method, setting.codec->name, move);
    return true;
}

Test(scaled_weights, equal_models_rest_at_a_rate_of_zero, .init = write_graph, .fini = remove_graph)
{
    size_t codecs, listed, accepted = 0;
    const struct codec *const *codec = codec_catalogue(&codecs);
    const struct method *const *method = catalogue_methods(&listed);
    for (size_t m = 0; m < countof(methods); m++) {
        cr_expect(expect_rest((struct setting){methods[m], 5, codec_find("int8"), nullptr}));
        cr_expect(expect_rest((struct setting){methods[m], 5, codec_find("int8"), "decay=0.5"}));
        cr_expect(expect_rest((struct setting){methods[m], 5, &dithered, nullptr}));
    }
    for (size_t m = 0; m < listed; m++)
        for (size_t c = 0; c < codecs; c++)
            accepted += expect_rest((struct setting){method[m]->name, MOST, codec[c], nullptr});
    cr_expect_gt(accepted, 3 * listed);
}

/* These are relative to the first loss, and to the distance that belongs to it. */
struct quality {
    double loss;     /* the mean over the workers */
    double distance; /* of the workers from their mean, as a root mean square */
};

static struct quality quality_of(const struct outcome *outcome, int workers, const struct problem *problem)
{
    double first = 0, loss = 0, variance = 0;
    for (size_t i = 0; i < COUNT; i++) {
        double mean = 0;
        for (int rank = 0; rank < workers; rank++)
            mean += (double)outcome->model[rank][i] / workers;
        for (int rank = 0; rank < workers; rank++) {
            first += pow(start_of(i) - minimum_of(problem, i), 2);
            loss += pow((double)outcome->model[rank][i] - minimum_of(problem, i), 2);
            variance += pow((double)outcome->model[rank][i] - mean, 2);
        }
    }
    return (struct quality){.loss = loss / first, .distance = sqrt(variance / first)};
}

/* An element moves at most sqrt(3) times the root mean square, and `levels` spacings cover that. A worker is typically
 * less than one spacing from the others. */
static void expect_like_f32(struct setting setting, const struct problem *problem, double levels)
{
    const double spacing = sqrt(3) / levels;
    const struct outcome exact = train((struct setting){setting.method, 5, codec_find("f32"), nullptr}, problem);
    const struct outcome spared = train(setting, problem);
    setting.options = "weights=rounded";
    const struct outcome rounded = train(setting, problem);
    const struct quality best = quality_of(&exact, 5, problem), reached = quality_of(&spared, 5, problem);
    const struct quality former = quality_of(&rounded, 5, problem);
    cr_expect_lt(best.loss, 0.02, "%s", setting.method);
    cr_expect_lt(sqrt(reached.loss), sqrt(best.loss) + spacing, "%s, %s", setting.method, setting.codec->name);
    cr_expect_lt(reached.distance, best.distance + spacing, "%s, %s", setting.method, setting.codec->name);
    cr_expect_gt(former.loss, reached.loss, "%s, %s", setting.method, setting.codec->name);
    cr_expect_eq(spared.bytes, rounded.bytes, "%s", setting.method);
}

static void expect_all_like_f32(const struct problem *problem)
{
    for (size_t m = 0; m < countof(methods); m++) {
        expect_like_f32((struct setting){methods[m], 5, codec_find("int8"), nullptr}, problem, 64);
        expect_like_f32((struct setting){methods[m], 5, &dithered, nullptr}, problem, 31);
    }
}

/* The whole way is an eighth of the spacing that int8 has for the weights. */
Test(scaled_weights, a_fine_tuning_ends_as_with_f32, .init = write_graph, .fini = remove_graph)
{
    expect_all_like_f32(&(struct problem){.distance = 0.002, .rate = 0.05, .steps = 300});
}

/* Alone, a worker would end with twice the first loss. Each of its steps away from the others is tiny. */
Test(scaled_weights, workers_with_different_data_reach_consensus, .init = write_graph, .fini = remove_graph)
{
    expect_all_like_f32(&(struct problem){.distance = 0.1, .spread = 0.1, .rate = 0.02, .steps = 600});
}

/* ---- the option ---- */

static void expect_spelling(const struct codec *codec, const char *options, const char *expected, bool spares)
{
    struct wire_format wire;
    struct text text = {};
    EXPECT_OK(wire_format_open(codec, options, &wire));
    wire_format_canonical(&wire, &text);
    cr_expect_str_eq(text_string(&text), expected);
    cr_expect_eq(wire_format_spares_weights(&wire), spares, "%s", expected);
    text_release(&text);
    wire_format_release(&wire);
}

Test(scaled_weights, the_traits_decide_and_the_option_overrides_them)
{
    struct codec plain = dithered, lossless = dithered;
    struct wire_format wire;
    plain.options = nullptr;
    plain.traits = CODEC_CLOSED_UNDER_SUM;
    lossless.traits = CODEC_LOSSLESS;
    expect_spelling(&dithered, "weights=exact", "dithered", true);
    expect_spelling(&dithered, "weights=rounded,decay=0.5", "dithered:decay=0.5,weights=rounded", false);
    expect_spelling(codec_find("int8"), "weights=rounded,decay=0.5", "int8:decay=0.5,weights=rounded", false);
    expect_spelling(&plain, nullptr, "dithered", true);
    expect_spelling(&plain, "weights=rounded", "dithered:weights=rounded", false);
    expect_spelling(&lossless, nullptr, "dithered", false);
    EXPECT_FAIL(STATUS_USAGE, "exact", wire_format_open(&dithered, "weights=some", &wire));
    EXPECT_FAIL(STATUS_USAGE, "takes no options", wire_format_open(&plain, "decay=1", &wire));
    EXPECT_FAIL(STATUS_USAGE, "weights", wire_format_open(&lossless, "weights=rounded", &wire));
}
