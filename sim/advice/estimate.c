/* estimate.c - lists the exact candidates of advice.h, with their closed forms. */
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/algorithms/costs_nodes.h"
#include "algos/plan/bucket.h"
#include "sim/advice/advice.h"
#include "sim/nccl_mpi.h"
#include "sim/rounds.h"
#include "sim/training.h"
#include "sim/work.h"

enum { BUCKETS_TRIED = 1200, PROBE = 1 << 20 /* floats; closed forms are linear in the size */ };
enum { ROUTED_WORKERS = 128 }; /* Only the messages of so many workers are followed along their routes. */
#define ROUNDS_WORK 0.25 /* A segment costs the fast engine this share of the work that it costs the event engine. */
/* The last two are tried only with libraries, which are quick to simulate. */
static const size_t bucket_sizes[] = {4 << 20,   25 << 20,  10 << 20,     1 << 20,  100 << 20,
                                      400 << 20, 256 << 10, BUCKET_WHOLE, 50 << 20, 200 << 20};
/* Among equal times the first wins, so these precede the rest of the catalogue. */
static const char *const usual[] = {"ring", "recursive-halving-doubling", "hierarchical", "double-binary-tree"};
static const char *const two_levels[] = {"hierarchical:inter=recursive-halving-doubling",
                                         "hierarchical:inter=double-binary-tree",
                                         "hierarchical:inter=recursive-doubling", "hierarchical:inter=all-pairs"};
#define COUNT(array) (sizeof(array) / sizeof *(array))

/* The closed form of one exchange. */
struct form {
    double latency_s, s_per_byte;
};

struct sim_train_request candidate_request(const struct advice_request *request, const struct candidate *candidate)
{
    struct sim_train_request made = request->train;
    made.bucket = candidate->bucket;
    made.overlap = candidate->overlap;
    made.steps = candidate->steps;
    made.network.segment = candidate->segment > 0 ? candidate->segment : made.network.segment;
    made.network.platform = candidate->ddp && request->ddp != NULL ? request->ddp : made.network.platform;
    return made;
}

static enum status estimate_step(const struct sim_train_request *request, bool library, struct form form,
                                 double *step_s)
{
    struct bucket *bucket = NULL;
    size_t buckets = 0;
    double forward_s, backward_s, end_s = 0;
    const enum status status = training_cut(request, library, 1, &bucket, &buckets);
    profile_times(request->profile, request->batch, &forward_s, &backward_s, NULL);
    for (size_t b = 0; b < buckets; b++) {
        const double ready_s =
            request->overlap ? profile_backward_until(request->profile, request->batch, bucket[b].offset) : backward_s;
        end_s = fmax(end_s, ready_s) + form.latency_s + form.s_per_byte * (double)bucket[b].count * sizeof(float);
    }
    free(bucket);
    *step_s = fmax(1, request->accumulate) * (forward_s + backward_s) + fmax(0, end_s - backward_s) +
              request->profile->per_doubling_s * log2(request->workers);
    return status;
}

/* The mean time per byte of a message that holds one chunk. */
static double mean_cost(const struct shape *shape, const struct link *link, const struct pieces *pieces)
{
    const double bytes = (double)(PROBE * sizeof(float)) / shape->chunks;
    return pieces->count > 0 ? pieces_seconds(pieces, link->seconds_per_byte, 0, bytes) / bytes
                             : link->seconds_per_byte;
}

/* The closed form with only the latencies, or with only the times per byte. */
static enum status form_of(const struct sim_request *network, const struct shape *shape, bool latency, double *seconds)
{
    const struct platform *platform = network->platform;
    const struct link *own = network->layout->nodes == network->layout->workers ? &platform->inter : &platform->intra;
    const double overhead_s = platform->send_overhead_s + platform->receive_overhead_s;
    struct cost_model link = {
        .seconds_per_byte =
            mean_cost(shape, own, own == &platform->inter ? &platform->inter_pieces : &platform->intra_pieces),
        .reduce_s_per_byte = platform->reduce_s_per_byte};
    struct cost_model interface = {.seconds_per_byte = mean_cost(shape, &platform->inter, &platform->inter_pieces)};
    double extra = 0;
    TRY(sim_extra_cost(platform, shape, network->layout, &extra));
    interface.seconds_per_byte += extra;
    if (latency) {
        link = (struct cost_model){.latency_s = own->latency_s + overhead_s};
        interface = (struct cost_model){.latency_s = platform->inter.latency_s + overhead_s};
    }
    TRY(costs_between_nodes(shape, network->layout, &link, &interface, PROBE * sizeof(float), seconds));
    double own_s =
        shape->algorithm->cost != NULL ? shape->algorithm->cost(shape, &link, PROBE * sizeof(float)) : (double)NAN;
    /* Without one, take the rounds and the bytes of a few workers. They include inner workers of trees, who send most. */
    const int sampled[] = {0, 1, 2, shape->workers / 3, shape->workers / 2, shape->workers - 1};
    for (size_t k = isnan(own_s) ? 0 : COUNT(sampled); k < COUNT(sampled); k++) {
        size_t bytes = 0, messages = 0;
        TRY(shape_traffic(shape, sampled[k] % shape->workers, PROBE, sizeof(float), &bytes, &messages));
        own_s = fmax(own_s, shape->rounds * link.latency_s +
                                (double)bytes * (link.seconds_per_byte + link.reduce_s_per_byte / 2));
    }
    *seconds += own_s;
    return STATUS_OK;
}

/* The sends of one round, on the resources of route.h. */
struct loads {
    struct sink sink; /* must be first, since add_load() casts it back */
    const struct sim_request *network;
    int worker;
    double *s_per_byte, busiest, latency_s, longest_s, sends;
};

static enum status add_load(struct sink *sink, const struct op *op)
{
    struct loads *loads = (struct loads *)sink;
    struct sim_route route;
    if (op->kind != OP_SEND || op->peer == loads->worker)
        return STATUS_OK;
    route_find(loads->network, loads->network->layout, loads->worker, op->peer, &route);
    for (const struct hop *hop = route.hop; hop < route.hop + route.hops; hop++) {
        loads->s_per_byte[hop->resource] += op->src.chunks * fmax(hop->seconds_per_byte, hop->least_s_per_byte);
        loads->busiest = fmax(loads->busiest, loads->s_per_byte[hop->resource]);
    }
    loads->latency_s += route.latency_s;
    loads->longest_s = fmax(loads->longest_s, route.latency_s);
    loads->sends++;
    return STATUS_OK;
}

/* On sites or unequal nodes, each round lasts as long as its busiest resource, plus the mean latency of its messages.
 * Long schedules are pipelines, in which one chunk crosses between sites only a few times. */
static enum status raise_to_routes(const struct sim_request *network, const struct shape *shape, struct form *form)
{
    const size_t resources = sim_resources(network->platform, network->layout);
    struct loads loads = {.network = network};
    struct form routed = {0};
    enum status status = STATUS_OK;
    if (network->layout->sites == 0 && !unequal_any(&network->platform->unequal))
        return STATUS_OK;
    TRY(NEW(loads.s_per_byte, resources));
    for (uint32_t round = 0; round < shape->rounds; round++) {
        memset(loads.s_per_byte, 0, resources * sizeof(double));
        loads.busiest = loads.latency_s = loads.sends = 0;
        for (loads.worker = 0; status >= 0 && loads.worker < shape->workers && loads.worker < ROUTED_WORKERS;
             loads.worker++) {
            loads.sink = (struct sink){.op = add_load, .round = round};
            status = shape->algorithm->emit(shape, loads.worker, round, &loads.sink);
        }
        routed.latency_s += loads.latency_s / fmax(1, loads.sends);
        routed.s_per_byte += loads.busiest / shape->chunks;
    }
    const int places = network->layout->sites > 0 ? network->layout->sites : network->layout->nodes;
    const double crossings = 2 * fmax(places, log2(shape->workers));
    form->latency_s = fmax(form->latency_s, fmin(routed.latency_s, crossings * loads.longest_s));
    form->s_per_byte = fmax(form->s_per_byte, routed.s_per_byte);
    free(loads.s_per_byte);
    return status;
}

/* `shape` is NULL for a library. A sharded model has no choice of buckets. */
static enum status add_buckets(const struct advice_request *request, struct candidate made, const struct shape *shape,
                               struct candidates *list)
{
    struct sim_train_request train = candidate_request(request, &made);
    const struct sim_request *network = &train.network;
    const size_t total = train.profile->parameters * sizeof(float);
    struct form links = {0};
    if (shape != NULL) {
        TRY(form_of(network, shape, true, &links.latency_s));
        TRY(form_of(network, shape, false, &links.s_per_byte));
        links.s_per_byte /= PROBE * sizeof(float);
        TRY(raise_to_routes(network, shape, &links));
    }
    for (size_t k = 0; k < COUNT(bucket_sizes) - (shape != NULL ? 2 : 0); k++) {
        const size_t bytes = bucket_sizes[k] == BUCKET_WHOLE || bucket_sizes[k] > total ? total : bucket_sizes[k];
        struct nccl_mpi_time time = {0};
        struct sim_work work = {0};
        if (train.profile->shards > 0 ? bucket_sizes[k] != ADVICE_DDP_BUCKET
                                      : bucket_sizes[k] >= total || total / bytes > BUCKETS_TRIED)
            continue;
        TRY(shape != NULL ? sim_work_estimate(shape, bytes / sizeof(float), sizeof(float), sim_segment(network), &work)
                          : nccl_mpi_predict(network->platform, made.spec, network->layout->nodes, train.workers,
                                             (double)bytes, &time));
        struct form form = shape != NULL ? links : (struct form){time.overhead_s, time.transfer_s / (double)bytes};
        if (shape != NULL)
            form.latency_s += nccl_mpi_further_s(network->platform, network->layout, (double)bytes,
                                                 form.latency_s + form.s_per_byte * (double)bytes);
        train.bucket = made.bucket = bucket_sizes[k];
        train.overlap = made.overlap = made.bucket != BUCKET_WHOLE;
        made.segments = work.segments;
        if (shape != NULL && rounds_is_possible(network, shape) && shape_rotates(shape))
            made.segments *= ROUNDS_WORK * fold_period(network, network->layout, shape) / shape->workers;
        TRY(estimate_step(&train, shape == NULL, form, &made.estimate_s));
        TRY(GROW(list->row, list->capacity, list->count + 1));
        list->row[list->count++] = made;
    }
    return STATUS_OK;
}

/* An algorithm that refuses this layout, or whose workers could drift apart, adds nothing. */
static enum status add_algorithm(const struct advice_request *request, const char *name, bool baseline,
                                 struct candidates *list)
{
    const struct platform *platform = request->train.network.platform;
    const bool unmeasured = !nccl_mpi_derives(platform) && platform->measured.schedules.nodes == 0;
    struct candidate made = {.wire = "f32",
                             .baseline = baseline,
                             .ddp = request->script && unmeasured && strcmp(name, "ring") == 0,
                             .derived = nccl_mpi_derives(platform)};
    struct shape *shape = NULL;
    struct spec spec;
    enum status status;
    (void)snprintf(made.spec, sizeof made.spec, "%s", name);
    for (size_t i = 0; i < list->count; i++)
        if (strcmp(list->row[i].spec, name) == 0)
            return STATUS_OK;
    TRY(spec_parse(name, &spec));
    TRY_TO(done, spec_shape(&spec, request->train.network.layout, 0, PROBE, &shape));
    if ((shape->traits & TRAIT_EQUAL_BITS) == 0 && shape->workers > 1)
        goto done;
    TRY_TO(done, sim_work_hash(shape, request->train.network.layout, &made.schedule));
    for (size_t i = 0; !baseline && i < list->count; i++)
        if (list->row[i].schedule == made.schedule)
            goto done;
    status = add_buckets(request, made, shape, list);
done:
    shape_destroy(shape);
    spec_release(&spec);
    return status == STATUS_REFUSED ? STATUS_OK : status;
}

enum status candidates_list(const struct advice_request *request, struct candidates *list)
{
    const struct platform *platform = request->train.network.platform;
    const struct layout *layout = request->train.network.layout;
    const bool levels = (layout->nodes > 1 && layout->nodes < layout->workers) ||
                        (layout->sites > 0 && layout->sites < layout->workers);
    size_t count;
    for (size_t i = 0; i < MEASURED_LIBRARIES; i++) {
        struct candidate made = {.wire = "f32", .baseline = true, .ddp = true};
        (void)snprintf(made.spec, sizeof made.spec, "%s", measured_libraries[i]);
        if (nccl_mpi_is_measured(platform, made.spec) && nccl_mpi_is_known(platform, made.spec))
            TRY(add_buckets(request, made, NULL, list));
    }
    for (size_t i = 0; i < COUNT(usual); i++)
        if (levels || strcmp(usual[i], "hierarchical") != 0)
            TRY(add_algorithm(request, usual[i], true, list));
    for (size_t i = 0; levels && i < COUNT(two_levels); i++)
        TRY(add_algorithm(request, two_levels[i], false, list));
    const struct algorithm *const *all = catalogue_algorithms(&count);
    for (size_t i = 0; i < count; i++)
        if (algorithm_in_all(all[i]) && (all[i]->traits & TRAIT_SIZE_DEPENDENT) == 0 &&
            strcmp(all[i]->name, "hierarchical") != 0)
            TRY(add_algorithm(request, all[i]->name, false, list));
    return STATUS_OK;
}

bool candidate_sends_bf16(const struct candidate *candidate)
{
    return strcmp(candidate->wire, "bf16") == 0;
}
