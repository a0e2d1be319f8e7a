/* test_acts.c - runs every method through acts.c and real collectives, with one thread per worker. The oracle is the
 * sequential interpreter of algos/verify/toy.h. An ensemble must have the same bits and bytes. */
#include <math.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdcountof.h>

#include "algos/verify/toy.h"
#include "comm/in_process/ensemble.h"
#include "nn/train/step/acts.h"
#include "tests/base/expect.h"
#include "tests/base/sample.h"
#include "tests/comm/support_loopback.h"
#include "tests/nn/support_variants.h"

enum { MOST = 5, CAPACITY = 8, STEPS = 10, TENSORS = TOY_ELEMENTS / TOY_TENSOR, BAD_RANK = 1, BAD_STEP = 1 };
#define RATE(step) (0.0625 - 0.002 * (double)(step))

struct trial {
    const char *spec;
    int workers;
    size_t bucket;
    const struct wire_format *wire;
    enum overlap overlap;
    bool adamw;
    bool spoils; /* BAD_RANK gets a NaN in its gradient of BAD_STEP */
    bool lazy;   /* like a GPU, the optimizer reports non-finite values only when asked */
    atomic_bool failed;
};

struct backend {
    struct optimizer *host;
    bool ignored;
};

struct member {
    struct trial *trial;
    int rank;
    struct comm *comm;
    enum status status;
    char message[512];
    uint64_t steps;     /* completed with finite values */
    bool clean;         /* all vectors were finite at the end */
    size_t early_bytes; /* bytes whose exchange started before the end of a pass */
    size_t late_bytes;  /* all other bytes */
    float result[TOY_ELEMENTS], average[TOY_ELEMENTS];

    struct method_plan *plan;
    struct backend backend;
    struct acts_request request;
    struct acts *acts;
    struct bucket *bucket;
};

static struct layer layer = {.kind = LAYER_LINEAR};
static struct tensor tensors[TENSORS];
static const struct model model = {
    .layer = &layer, .layers = 1, .tensor = tensors, .tensors = TENSORS, .parameters = TOY_ELEMENTS};

static void setup(void)
{
    for (size_t t = 0; t < TENSORS; t++)
        tensors[t] = (struct tensor){.offset = t * TOY_TENSOR, .count = TOY_TENSOR, .decays = true};
}

TestSuite(acts, .init = setup, .timeout = 300);

static enum status lazy_update(struct backend *backend, const struct optimizer_settings *, const struct update *update)
{
    return optimizer_update(backend->host, update, &backend->ignored);
}

static enum status lazy_combine(struct backend *backend, const struct combination *sum, bool checks)
{
    return optimizer_combine(backend->host, sum, checks ? &backend->ignored : nullptr);
}

static enum status lazy_finite(struct backend *backend, bool *finite)
{
    *finite = true;
    return optimizer_finite(backend->host, finite);
}

static enum status pass(void *context, uint64_t step, const float *parameters, float *gradient,
                        const struct gradient_watch *watch)
{
    struct member *member = context;
    const bool spoils = member->trial->spoils && member->rank == BAD_RANK && step == BAD_STEP;
    struct exchange_tally tally;
    float seen[TOY_ELEMENTS];
    for (size_t i = 0; i < TOY_ELEMENTS; i++) {
        if (watch != nullptr && watch->need != nullptr)
            TRY(watch->need(watch->context, i + 1));
        seen[i] = parameters[i];
    }
    for (size_t i = TOY_ELEMENTS; i-- > 0;) {
        if (seen[i] != parameters[i] && !member->trial->spoils)
            return fail(STATUS_INTERNAL, "parameter %zu has changed since the forward pass", i);
        gradient[i] = spoils && i == 7 ? NAN : (float)toy_gradient(member->rank, step, i, (double)parameters[i]);
        if (watch != nullptr)
            TRY(watch->ready(watch->context, i));
    }
    TRY(exchanges_take(member->request.exchanges, 0, &tally));
    member->early_bytes += tally.bytes;
    return STATUS_OK;
}

/* The rows of this matrix do not sum to 1, so the push-sum weights differ from 1. */
static enum status read_matrix(void *, const char *, char **text, size_t *length)
{
    static const char matrix[] = "1/3 0 0.5\n1/3 0.5 0\n1/3 0.5 0.5\n";
    *length = sizeof matrix - 1;
    return memory_string(text, matrix);
}

static struct method_plan *plan_of(const char *text, int workers)
{
    struct spec spec;
    struct layout layout;
    struct method_plan *plan;
    EXPECT_OK(layout_flat(workers, &layout));
    cr_assert_eq(spec_parse(text, &spec), STATUS_OK, "%s", status_message());
    EXPECT_OK(spec_read_files(&spec, read_matrix, nullptr));
    cr_assert_eq(plan_create(&spec, &layout, 7, &plan), STATUS_OK, "%s", status_message());
    spec_release(&spec);
    layout_release(&layout);
    return plan;
}

static struct optimizer_settings settings_of(const struct trial *trial)
{
    return (struct optimizer_settings){
        .rule = trial->adamw ? UPDATE_ADAMW : UPDATE_SGD, .momentum = 0.5, .beta2 = TOY_BETA2, .weight_decay = 0.25};
}

static enum status open_member(struct member *member)
{
    static const struct backend_ops lazy = {
        .update = lazy_update, .combine = lazy_combine, .updates_finite = lazy_finite};
    const struct trial *trial = member->trial;
    const struct optimizer_device on = {.ops = &lazy, .backend = &member->backend};
    const struct optimizer_settings settings = settings_of(trial);
    size_t sizes[16], buckets = 0;
    for (int t = 0; t < model.tensors; t++)
        sizes[t] = model.tensor[t].count;
    TRY(buckets_cut(sizes, (size_t)model.tensors, trial->bucket, member->plan->facts.fragments, &member->bucket,
                    &buckets));
    const struct exchange_request exchange = {.comm = member->comm,
                                              .spec = &member->plan->spec,
                                              .plan = member->plan,
                                              .parameters = model.parameters,
                                              .wire = trial->wire,
                                              .overlaps_forward = trial->overlap == OVERLAP_FORWARD,
                                              .bucket = member->bucket,
                                              .buckets = buckets};
    member->request = (struct acts_request){
        .plan = member->plan, .space = {.comm = member->comm}, .squares = trial->adamw, .overlap = trial->overlap};
    TRY(exchanges_create(&exchange, &member->request.exchanges));
    TRY(optimizer_create(&model, &settings, nullptr, &member->backend.host));
    TRY(optimizer_create(&model, &settings, trial->lazy ? &on : nullptr, &member->request.optimizer));
    TRY(acts_create(&member->request, &member->acts));
    for (int v = 0; v < member->plan->vectors; v++)
        for (size_t i = 0; i < TOY_ELEMENTS && plan_starts_as_parameters(member->plan, v); i++)
            acts_vector(member->acts, v)[i] = (float)toy_start(i);
    return STATUS_OK;
}

static enum status train(struct member *member)
{
    TRY(open_member(member));
    for (; member->steps <= STEPS; member->steps++) {
        const struct plan_step when = {
            .step = member->steps, .rate = RATE(member->steps), .finishes = member->steps == STEPS};
        struct exchange_tally tally;
        TRY(acts_step(member->acts, when, pass, member));
        if (!acts_report(member->acts)->finite)
            return fail(STATUS_FORMAT, "not finite");
        TRY(exchanges_take(member->request.exchanges, 0, &tally));
        member->late_bytes += tally.bytes;
    }
    TRY(acts_settle(member->acts));
    memcpy(member->average, acts_vector(member->acts, PARAMETERS), sizeof member->average);
    return exchanges_mean(member->request.exchanges, "average", member->average, TOY_ELEMENTS);
}

static void *work(void *context)
{
    struct member *member = context;
    member->status = train(member);
    (void)snprintf(member->message, sizeof member->message, "%s", status_message());
    if (member->status < 0 && !member->plan->facts.replicated)
        member->trial->failed = true;
    return nullptr;
}

/* This takes the place of the job, which ends all waits after a worker has failed. */
static enum status check_peers(void *context)
{
    const struct member *member = context;
    return member->acts != nullptr && member->trial->failed ? fail(STATUS_PEER_LOST, "a peer has failed") : STATUS_OK;
}

static void close_member(struct member *member)
{
    cr_assert_not_null(member->acts, "%s: %s", member->trial->spec, member->message);
    memcpy(member->result, acts_vector(member->acts, PARAMETERS), sizeof member->result);
    member->clean = true;
    for (int v = 0; v < member->plan->vectors; v++)
        for (size_t i = 0; i < TOY_ELEMENTS && acts_vector(member->acts, v) != nullptr; i++)
            member->clean = member->clean && isfinite(acts_vector(member->acts, v)[i]);
    exchanges_destroy(member->request.exchanges);
    free(member->bucket);
    acts_destroy(member->acts, member->status < 0);
    optimizer_destroy(member->request.optimizer);
    optimizer_destroy(member->backend.host);
    plan_destroy(member->plan);
    comm_close(member->comm);
}

static void run(struct trial *trial, struct member *members)
{
    struct transport *transports[CAPACITY];
    pthread_t threads[CAPACITY];
    EXPECT_OK(loopback_open(trial->workers, LOOPBACK_SHUFFLED, 5, transports));
    for (int r = 0; r < trial->workers; r++) {
        const struct comm_request request = {
            .transport = transports[r], .deadline = 200, .drive = check_peers, .context = &members[r]};
        members[r] = (struct member){.trial = trial, .rank = r, .plan = plan_of(trial->spec, trial->workers)};
        EXPECT_OK(comm_open(&request, &members[r].comm));
    }
    for (int r = 0; r < trial->workers; r++)
        cr_assert_eq(pthread_create(&threads[r], nullptr, work, &members[r]), 0);
    for (int r = 0; r < trial->workers; r++)
        cr_assert_eq(pthread_join(threads[r], nullptr), 0);
    for (int r = 0; r < trial->workers; r++) {
        cr_assert(trial->spoils || members[r].status == STATUS_OK, "%s: %s", trial->spec, members[r].message);
        close_member(&members[r]);
    }
}

static void expect_like_toy(const struct trial *trial, const struct member *members)
{
    const struct toy_settings settings = {
        .optimizer = trial->adamw ? TOY_ADAMW : TOY_SGD, .momentum = 0.5, .decay = 0.25};
    struct method_plan *plan = plan_of(trial->spec, trial->workers);
    struct toy_run *toy;
    EXPECT_OK(toy_create(plan, &settings, &toy));
    for (int step = 0; step < STEPS; step++)
        EXPECT_OK(toy_step(toy, RATE(step)));
    EXPECT_OK(toy_finish(toy, RATE(STEPS)));
    for (int r = 0; r < trial->workers; r++)
        for (size_t i = 0; i < TOY_ELEMENTS; i++)
            cr_assert_float_eq((double)members[r].result[i], toy_vector(toy, r, PARAMETERS)[i], 2e-5,
                               "%s: worker %d of %d, element %zu", trial->spec, r, trial->workers, i);
    toy_destroy(toy);
    plan_destroy(plan);
}

Test(acts, follow_the_sequential_meaning_with_any_buckets)
{
    static const size_t buckets[] = {BUCKET_TENSOR, 4 * sizeof(float), BUCKET_TENSOR};
    struct variant variant;
    for (size_t k = 0; variant_at(k, &variant); k++) {
        for (int n = 1; n <= MOST; n++) {
            if (!sampled(k, (size_t)n, 3))
                continue;
            struct member whole[MOST], cut[MOST];
            struct trial trial = {.spec = variant.spec, .workers = n, .adamw = n == 3 && !variant.method->needs_sgd};
            run(&trial, whole);
            expect_like_toy(&trial, whole);
            const enum overlap overlaps[] = {OVERLAP_BUCKET, n % 2 == 0 ? OVERLAP_BUCKET : OVERLAP_NONE,
                                             OVERLAP_FORWARD};
            for (size_t b = 0; b < 3; b++) {
                trial.bucket = buckets[b];
                trial.overlap = overlaps[b];
                run(&trial, cut);
                for (int r = 0; r < n; r++)
                    cr_expect_arr_eq(cut[r].result, whole[r].result, sizeof cut[r].result, "%s, %d workers",
                                     variant.spec, n);
            }
        }
    }
}

static void perform_turns(struct ensemble *ensemble, struct optimizer *optimizer)
{
    struct turn *group;
    bool finite = true;
    for (int turns = 1; turns > 0;) {
        cr_assert_eq(ensemble_next(ensemble, &group, &turns), STATUS_OK, "%s", status_message());
        for (struct turn *turn = group; turn < group + turns; turn++) {
            const struct update update = {.rate = turn->rate,
                                          .number = turn->number,
                                          .count = TOY_ELEMENTS,
                                          .gradient = turn->gradient,
                                          .parameters = turn->parameters,
                                          .momentum = turn->momentum,
                                          .squares = turn->squares};
            if (turn->kind == TURN_UPDATE)
                EXPECT_OK(optimizer_update(optimizer, &update, &finite));
            for (size_t i = 0; i < TOY_ELEMENTS && turn->kind == TURN_PASS; i++)
                turn->gradient[i] = (float)toy_gradient(turn->rank, turn->step, i, (double)turn->parameters[i]);
            turn->rate = RATE(turn->step);
        }
    }
}

static void expect_like_ensemble(struct trial *trial, struct ensemble *ensemble)
{
    const struct optimizer_settings settings = settings_of(trial);
    struct optimizer *optimizer;
    struct member members[CAPACITY];
    float average[TOY_ELEMENTS];
    run(trial, members);
    EXPECT_OK(optimizer_create(&model, &settings, nullptr, &optimizer));
    ensemble_run_to(ensemble, STEPS);
    perform_turns(ensemble, optimizer);
    ensemble_finish(ensemble, RATE(STEPS));
    perform_turns(ensemble, optimizer);
    EXPECT_OK(ensemble_average(ensemble, average));
    for (int r = 0; r < trial->workers; r++) {
        cr_assert_arr_eq(ensemble_vector(ensemble, r, PARAMETERS), members[r].result, sizeof average,
                         "%s, %s: worker %d of %d", trial->spec, trial->wire->codec->name, r, trial->workers);
        cr_assert_arr_eq(average, members[r].average, sizeof average, "%s", trial->spec);
        cr_assert_eq(ensemble_worker(ensemble, r)->bytes_sent, members[r].early_bytes + members[r].late_bytes, "%s",
                     trial->spec);
    }
    optimizer_destroy(optimizer);
}

/* Returns false if the method refuses the wire format. */
static bool compare_with_ensemble(const char *spec, int workers, const char *format)
{
    struct method_plan *plan = plan_of(spec, workers);
    struct wire_format wire;
    struct trial trial = {.spec = spec,
                          .workers = workers,
                          .wire = &wire,
                          .bucket = sizeof(float[2][TOY_TENSOR]),
                          .overlap = workers % 3 == 2 ? OVERLAP_FORWARD : OVERLAP_BUCKET,
                          .adamw = workers % 3 == 0 && !plan->method->needs_sgd};
    float start[TOY_ELEMENTS];
    size_t sizes[TENSORS];
    struct bucket *buckets;
    struct ensemble *ensemble;
    struct ensemble_request request = {.plan = plan, .encoding.wire = &wire, .start = start, .squares = trial.adamw};
    for (size_t i = 0; i < TOY_ELEMENTS; i++) {
        start[i] = (float)toy_start(i);
        sizes[i / TOY_TENSOR] = TOY_TENSOR;
    }
    EXPECT_OK(wire_format_parse(format, &wire));
    EXPECT_OK(buckets_cut(sizes, TENSORS, trial.bucket, plan->facts.fragments, &buckets, &request.buckets));
    request.bucket = buckets;
    const enum status status = ensemble_create(&request, &ensemble);
    cr_assert(status == STATUS_OK || status == STATUS_REFUSED, "%s", status_message());
    if (status == STATUS_OK)
        expect_like_ensemble(&trial, ensemble);
    ensemble_destroy(ensemble);
    free(buckets);
    wire_format_release(&wire);
    plan_destroy(plan);
    return status == STATUS_OK;
}

Test(acts, an_ensemble_has_the_same_bits)
{
    static const char *const formats[] = {"f16", "int8", "top-k:ratio=0.3", "random-k:ratio=0.3"};
    static const char *const more[] = {"ring", "rhd", "diloco:period=3"};
    struct variant variant;
    cr_expect(compare_with_ensemble("sgp:graph=[matrix:file=directed]", 3, "f32"));
    for (int n = 1; n <= CAPACITY; n++) {
        int compressed = 0;
        for (size_t k = 0; variant_at(k, &variant); k++) {
            cr_expect(n % 4 != 1 || compare_with_ensemble(variant.spec, n, "f32"), "%s", status_message());
            compressed += compare_with_ensemble(variant.spec, n, formats[n % 4]);
        }
        cr_expect_geq(compressed, 5);
        for (size_t k = 0; k < countof(more); k++)
            cr_expect(compare_with_ensemble(more[k], n, "f32"), "%s", status_message());
    }
}

static size_t early_tensors(const char *spec, enum overlap overlap)
{
    struct member members[MOST];
    struct trial trial = {.spec = spec, .workers = 2, .bucket = BUCKET_TENSOR, .overlap = overlap};
    run(&trial, members);
    return members[0].early_bytes / sizeof(float[STEPS][TOY_TENSOR]);
}

Test(acts, gossip_sends_during_the_pass)
{
    cr_expect_eq(early_tensors("gossip", OVERLAP_NONE), 0);
    cr_expect_eq(early_tensors("gossip", OVERLAP_BUCKET), TENSORS - 1, "the last bucket waits for the loss");
    cr_expect_eq(early_tensors("gossip:order=overlapped", OVERLAP_BUCKET), TENSORS);
}

static void expect_no_infection(const char *spec, int workers, bool lazy)
{
    struct member members[MOST];
    struct method_plan *plan = plan_of(spec, workers);
    const bool together = plan->facts.replicated;
    struct trial trial = {.spec = spec,
                          .workers = workers,
                          .bucket = BUCKET_TENSOR,
                          .overlap = workers > 3 && !together ? OVERLAP_FORWARD : OVERLAP_BUCKET,
                          .spoils = true,
                          .lazy = lazy && !together};
    run(&trial, members);
    cr_expect_eq(members[BAD_RANK].status, STATUS_FORMAT, "%s", spec);
    for (int r = 0; r < workers; r++) {
        if (together)
            cr_expect(members[r].status == STATUS_FORMAT && members[r].steps == members[BAD_RANK].steps, "%s", spec);
        else if (r != BAD_RANK)
            cr_expect(members[r].clean && members[r].status != STATUS_FORMAT, "%s: worker %d of %d", spec, r, workers);
    }
    plan_destroy(plan);
}

Test(acts, a_nan_stays_with_its_worker_or_stops_all_in_one_step)
{
    struct variant variant;
    for (size_t k = 0; variant_at(k, &variant); k++)
        for (int n = 2; n <= MOST; n++)
            if (sampled(k, (size_t)n, 3))
                expect_no_infection(variant.spec, n, n % 2 == 1);
}

/* The host predicts directly. A lazy optimizer copies the weights first, as on a GPU. */
Test(acts, both_forms_of_a_prediction_have_the_same_bits_and_withhold_a_nan)
{
    static const char spec[] = "double-buffered:predict=local,inner=one-shot";
    for (int n = 3; n <= MOST; n += 2) {
        struct member direct[MOST], copied[MOST];
        struct trial trial = {
            .spec = spec, .workers = n, .bucket = BUCKET_TENSOR, .overlap = n > 3 ? OVERLAP_FORWARD : OVERLAP_BUCKET};
        run(&trial, direct);
        expect_like_toy(&trial, direct);
        trial.lazy = true;
        run(&trial, copied);
        for (int r = 0; r < n; r++)
            cr_expect_arr_eq(direct[r].result, copied[r].result, sizeof direct[r].result, "worker %d of %d", r, n);
        expect_no_infection(spec, n, false);
        expect_no_infection(spec, n, true);
    }
}

Test(acts, steps_after_the_last_round_can_be_unused)
{
    static const struct {
        const char *spec;
        uint64_t steps, unused;
    } cases[] = {{"ring", 7, 0},
                 {"double-buffered", 7, 0},
                 {"local:period=5", 7, 0},
                 {"diloco:period=5", 1002, 0},
                 {"diloco:period=5,late=3,keep=0", 1000, 0},
                 {"diloco:period=5,late=3,keep=0", 1001, 1},
                 {"diloco:period=5,late=3,keep=0", 8, 3},
                 {"diloco:period=5,late=3,keep=0", 9, 0},
                 {"diloco:period=5,late=3,keep=0.5", 8, 0},
                 {"diloco:period=6,fragments=3,late=1,keep=0", 61, 1},
                 {"diloco:period=5,late=3", 8, 0}};
    for (size_t k = 0; k < countof(cases); k++) {
        struct method_plan *plan = plan_of(cases[k].spec, 3);
        struct plan_ending ending;
        EXPECT_OK(plan_ending(plan, cases[k].steps, &ending));
        cr_expect_eq(ending.unused_steps, cases[k].unused, "%s: %d", cases[k].spec, (int)ending.unused_steps);
        plan_destroy(plan);
    }
}
