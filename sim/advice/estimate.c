/* estimate.c - lists the exact candidates of advice.h, with their closed forms. */
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "algos/algorithms/costs_nodes.h"
#include "algos/plan/bucket.h"
#include "algos/verify/verify.h"
#include "base/hash.h"
#include "sim/advice/advice.h"
#include "sim/nccl_mpi.h"
#include "sim/rounds.h"
#include "sim/work.h"

enum { BUCKETS_TRIED = 1200, HASHED_WORKERS = 4, PROBE = 1 << 20 /* floats; closed forms are linear in the size */ };
#define ROUNDS_WORK 0.25 /* A segment costs the fast engine this share of the work that it costs the event engine. */
static const size_t bucket_sizes[] = {4 << 20,   25 << 20,  10 << 20,  1 << 20,
                                      100 << 20, 400 << 20, 256 << 10, BUCKET_WHOLE};
/* Among equal times the first wins, so these precede the rest of the catalogue. */
static const char *const usual[] = {"ring", "recursive-halving-doubling", "hierarchical", "double-binary-tree"};
static const char *const two_levels[] = {"hierarchical:inter=recursive-halving-doubling",
                                         "hierarchical:inter=double-binary-tree",
                                         "hierarchical:inter=recursive-doubling"};
#define COUNT(array) (sizeof(array) / sizeof *(array))

double candidate_estimate(const struct sim_train_request *request, const struct candidate *candidate, double latency,
                          double per_byte)
{
    const size_t most = candidate->bucket / sizeof(float);
    double forward_s, backward_s, end_s = 0;
    profile_times(request->profile, request->batch, &forward_s, &backward_s, NULL);
    for (size_t left = request->profile->parameters, b = 0; left > 0; b++) {
        const size_t count = most > 0 && bucket_room(b, most) < left ? bucket_room(b, most) : left;
        left -= count;
        const double ready_s =
            candidate->overlap ? profile_backward_until(request->profile, request->batch, left) : backward_s;
        end_s = fmax(end_s, ready_s) + latency * candidate->latency_s +
                per_byte * candidate->s_per_byte * (double)count * sizeof(float);
    }
    return fmax(1, request->accumulate) * (forward_s + backward_s) + fmax(0, end_s - backward_s) +
           request->profile->per_doubling_s * log2(request->workers);
}

/* Add what the link between sites costs beyond that between nodes. Long schedules are pipelines, in which one chunk
 * crosses between sites only a few times. */
static enum status add_far(const struct sim_request *network, const struct shape *shape, bool latency, double *seconds)
{
    const struct platform *platform = network->platform;
    struct layout sites;
    double more_s = 0;
    if (platform->site_nodes == 0)
        return STATUS_OK;
    TRY(layout_copy(network->layout, &sites));
    sites.nodes = site_of(network, sites.nodes - 1) + 1;
    for (int r = 0; r < sites.workers; r++)
        sites.node_of[r] = site_of(network, sites.node_of[r]);
    const struct cost_model near = {.latency_s = latency ? platform->inter.latency_s : 0,
                                    .seconds_per_byte = latency ? 0 : platform->inter.seconds_per_byte};
    const struct cost_model far = {.latency_s = latency ? platform->far.latency_s : 0,
                                   .seconds_per_byte = latency ? 0 : platform->far.seconds_per_byte};
    const double crossings = 2 * fmax(sites.nodes, log2(sites.workers));
    const enum status status = costs_between_nodes(shape, &sites, &near, &far, PROBE * sizeof(float), &more_s);
    *seconds += latency ? fmin(more_s, crossings * fmax(0, far.latency_s - near.latency_s)) : more_s;
    layout_release(&sites);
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
    bool fans_out = false;
    if (!latency && platform->fanout_s_per_byte > 0)
        TRY(sim_work_fans_out(shape, network->layout, &fans_out));
    interface.seconds_per_byte += fans_out ? platform->fanout_s_per_byte : 0;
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
    return add_far(network, shape, latency, seconds);
}

/* `shape` is NULL for a library. */
static enum status add_buckets(const struct sim_train_request *request, struct candidate made,
                               const struct shape *shape, struct candidates *list)
{
    const struct sim_request *network = &request->network;
    const size_t total = request->profile->parameters * sizeof(float);
    for (size_t k = 0; k < COUNT(bucket_sizes); k++) {
        const size_t bytes = bucket_sizes[k] == BUCKET_WHOLE ? total : bucket_sizes[k];
        struct nccl_mpi_time time = {0};
        struct sim_work work = {0};
        if (bucket_sizes[k] >= total || total / bytes > BUCKETS_TRIED)
            continue;
        TRY(shape != NULL ? sim_work_estimate(shape, bytes / sizeof(float), sizeof(float), sim_segment(network), &work)
                          : nccl_mpi_predict(network->platform, made.spec, network->layout->nodes, request->workers,
                                             (double)bytes, &time));
        if (shape == NULL) {
            made.latency_s = time.overhead_s;
            made.s_per_byte = time.transfer_s / (double)bytes;
        }
        made.bucket = bucket_sizes[k];
        made.overlap = made.bucket != BUCKET_WHOLE;
        made.segments = work.segments;
        if (shape != NULL && rounds_is_possible(network, shape) && shape_rotates(shape))
            made.segments *= ROUNDS_WORK * fold_period(network, network->layout, shape) / shape->workers;
        made.estimate_s = candidate_estimate(request, &made, 1, 1);
        TRY(GROW(list->row, list->capacity, list->count + 1));
        list->row[list->count++] = made;
    }
    return STATUS_OK;
}

/* An algorithm that refuses this layout, or whose workers could drift apart, adds nothing. */
static enum status add_algorithm(const struct sim_train_request *request, const char *name, bool baseline,
                                 struct candidates *list)
{
    struct candidate made = {.wire = "f32", .baseline = baseline};
    struct shape *shape = NULL;
    struct spec spec;
    enum status status;
    (void)snprintf(made.spec, sizeof made.spec, "%s", name);
    for (size_t i = 0; i < list->count; i++)
        if (strcmp(list->row[i].spec, name) == 0)
            return STATUS_OK;
    TRY(spec_parse(name, &spec));
    TRY_TO(done, spec_shape(&spec, request->network.layout, 0, PROBE, &shape));
    if ((shape->traits & TRAIT_EQUAL_BITS) == 0 && request->workers > 1)
        goto done;
    made.schedule = hash_bytes(HASH_START, &shape->chunks, sizeof shape->chunks);
    for (int k = 0; k < HASHED_WORKERS; k++)
        TRY_TO(done, verify_hash_ops(shape, k * (shape->workers - 1) / (HASHED_WORKERS - 1), &made.schedule));
    for (size_t i = 0; !baseline && i < list->count; i++)
        if (list->row[i].schedule == made.schedule)
            goto done;
    TRY_TO(done, form_of(&request->network, shape, true, &made.latency_s));
    TRY_TO(done, form_of(&request->network, shape, false, &made.s_per_byte));
    made.s_per_byte /= PROBE * sizeof(float);
    status = add_buckets(request, made, shape, list);
done:
    shape_destroy(shape);
    spec_release(&spec);
    return status == STATUS_REFUSED ? STATUS_OK : status;
}

enum status candidates_list(const struct sim_train_request *request, struct candidates *list)
{
    const struct layout *layout = request->network.layout;
    const bool levels = layout->nodes > 1 && layout->nodes < layout->workers;
    size_t count;
    const struct external *library = catalogue_externals(&count);
    for (size_t i = 0; i < count; i++) {
        struct candidate made = {.wire = "f32", .baseline = true};
        (void)snprintf(made.spec, sizeof made.spec, "%s", library[i].name);
        if (nccl_mpi_is_known(request->network.platform, made.spec))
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
