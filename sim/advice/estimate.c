/* estimate.c - see estimate.h. */
#include "sim/advice/estimate.h"

#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/algorithms/costs_nodes.h"
#include "algos/plan/bucket.h"
#include "base/memory.h"
#include "sim/platform/nccl_mpi.h"
#include "sim/rounds.h"
#include "sim/training.h"
#include "sim/work.h"

constexpr int ROUND_CALLS = 3;      /* the CUDA calls of a GPU that sends a message, and receives and adds one */
constexpr int BUCKETS_TRIED = 1200; /* A bucket size is left out if it cuts the model into more buckets. */
/* Each bucket costs a GPU launches and copies, which are not simulated. With smaller buckets they outweigh the gain:
 * buckets of 1 MiB lose 4 % in PyTorch's own benchmark of DDP. */
constexpr int GPU_BUCKET_LEAST = 4 << 20;
constexpr int PROBE = 1 << 20;      /* Closed forms are linear in the size, so they are taken for this many floats. */
constexpr int ROUTED_WORKERS = 128; /* Only the messages of so many workers are followed along their routes. */
constexpr double ROUNDS_WORK =
    0.25; /* A segment costs the fast engine this share of the work that it costs the event engine. */
static const size_t bucket_sizes[] = {4 << 20,   25 << 20,  10 << 20,  1 << 20,
                                      100 << 20, 400 << 20, 256 << 10, BUCKET_WHOLE};
/* With forward overlap, the first layers' bucket stays exposed, so large ones lose. */
static const size_t forward_bucket_sizes[] = {BUCKET_GPU_FORWARD, 4 << 20, 25 << 20, 1 << 20};
/* Libraries are quick to simulate, so they are tried with these sizes too. */
static const size_t library_bucket_sizes[] = {50 << 20, 200 << 20};
/* Among equal times the first wins, so these precede the rest of the catalogue. */
static const char *const usual[] = {"ring", "hierarchical", "recursive-halving-doubling", "double-binary-tree"};
static const char *const two_levels[] = {"hierarchical:inter=recursive-halving-doubling",
                                         "hierarchical:inter=double-binary-tree",
                                         "hierarchical:inter=recursive-doubling", "hierarchical:inter=all-pairs"};

/* The closed form of one exchange. */
struct form {
    double latency_s, s_per_byte;
    double idle_s; /* the part of the latency in which other buckets can be exchanged */
};

/* Return for how long the buckets' exchanges, in this order, delay the next pass. */
static double exposed_s_of(const struct sim_train_request *request, struct form form, const struct bucket *buckets,
                           const size_t *order, size_t count)
{
    const struct profile *profile = request->profile;
    double forward_s, backward_s, exposed_s = 0;
    double end_s = 0; /* of the latest exchange, from the start of the backward pass */
    profile_times(profile, request->batch, &forward_s, &backward_s, nullptr);
    for (size_t k = 0; k < count; k++) {
        const struct bucket *bucket = &buckets[order[k]];
        double ready_s = backward_s, needed_s = backward_s;
        if (request->overlap != OVERLAP_NONE)
            ready_s = profile_backward_until(profile, request->batch, bucket->offset);
        if (request->overlap == OVERLAP_FORWARD)
            needed_s += profile_forward_until(profile, request->batch, bucket->offset);
        const double duration_s = form.latency_s + form.s_per_byte * (double)bucket->count * sizeof(float);
        end_s = fmax(end_s - form.idle_s, ready_s) + duration_s;
        exposed_s = fmax(exposed_s, end_s - needed_s);
    }
    return exposed_s;
}

static enum status estimate_step(const struct sim_train_request *request, bool library, struct form form,
                                 double *step_s)
{
    struct bucket *bucket = nullptr;
    size_t *order = nullptr, buckets = 0;
    double forward_s, backward_s;
    enum status status;
    TRY_TO(done, training_cut(request, library, 1, &bucket, &buckets));
    TRY_TO(done, NEW(order, buckets));
    for (size_t b = 0; b < buckets; b++)
        order[b] = b;
    if (request->overlap == OVERLAP_FORWARD)
        overlap_order(bucket, buckets, order);
    profile_times(request->profile, request->batch, &forward_s, &backward_s, nullptr);
    const double compute_s = fmax(1, request->accumulate) * (forward_s + backward_s);
    const double scaling_s = request->profile->per_doubling_s * log2(request->workers);
    *step_s = compute_s + exposed_s_of(request, form, bucket, order, buckets) + scaling_s;
done:
    free(order);
    free(bucket);
    return status;
}

/* The mean time per byte of a message that holds one chunk. */
static double mean_cost(const struct shape *shape, const struct link *link, const struct pieces *pieces)
{
    const double bytes = (double)(PROBE * sizeof(float)) / shape->chunks;
    return pieces->count > 0 ? pieces_seconds(pieces, link->seconds_per_byte, 0, bytes) / bytes
                             : link->seconds_per_byte;
}

/* The time of PROBE floats on the workers' own links. If the algorithm has no closed form, this takes the rounds and
 * the bytes of a few workers. They include inner workers of trees, who send most. */
static enum status time_on_links(const struct shape *shape, const struct cost_model *link, double *seconds)
{
    *seconds = (double)NAN;
    if (shape->algorithm->cost != nullptr)
        *seconds = shape->algorithm->cost(shape, link, PROBE * sizeof(float));
    if (!isnan(*seconds))
        return STATUS_OK;
    const int sampled[] = {0, 1, 2, shape->workers / 3, shape->workers / 2, shape->workers - 1};
    const double s_per_byte = link->seconds_per_byte + link->reduce_s_per_byte / 2;
    for (size_t k = 0; k < countof(sampled); k++) {
        size_t bytes = 0, messages = 0;
        TRY(shape_traffic(shape, sampled[k] % shape->workers, PROBE, sizeof(float), &bytes, &messages));
        *seconds = fmax(*seconds, shape->rounds * link->latency_s + (double)bytes * s_per_byte);
    }
    return STATUS_OK;
}

/* The time of PROBE floats, with these costs of a worker's own link and of a node's interface. */
static enum status time_of_probe(const struct shape *shape, const struct layout *layout, const struct cost_model *link,
                                 const struct cost_model *interface, double *seconds)
{
    double between_nodes_s = 0, on_links_s = 0;
    TRY(costs_between_nodes(shape, layout, link, interface, PROBE * sizeof(float), &between_nodes_s));
    TRY(time_on_links(shape, link, &on_links_s));
    *seconds = between_nodes_s + on_links_s;
    return STATUS_OK;
}

/* The closed form on equal nodes. It is taken once with only the latencies, and once with only the times per byte. */
static enum status form_of(const struct sim_request *network, const struct shape *shape, struct form *form)
{
    const struct platform *platform = network->platform;
    const struct layout *layout = network->layout;
    const bool one_worker_per_node = layout->nodes == layout->workers;
    const struct link *own = one_worker_per_node ? &platform->inter : &platform->intra;
    const struct pieces *own_pieces = one_worker_per_node ? &platform->inter_pieces : &platform->intra_pieces;
    double extra_s_per_byte = 0;
    TRY(sim_extra_cost(platform, shape, layout, &extra_s_per_byte));

    const double calls_s = ROUND_CALLS * platform->call_s;
    const struct cost_model overhead = {.latency_s =
                                            platform->send_overhead_s + platform->receive_overhead_s + calls_s};
    const struct cost_model own_overhead = {.latency_s =
                                                calls_s > 0 && !one_worker_per_node ? calls_s : overhead.latency_s};
    const struct cost_model link_latency = {.latency_s = own->latency_s + own_overhead.latency_s};
    const struct cost_model interface_latency = {.latency_s = platform->inter.latency_s + overhead.latency_s};
    TRY(time_of_probe(shape, layout, &link_latency, &interface_latency, &form->latency_s));
    double busy_s = 0;
    if (overhead.latency_s > 0)
        TRY(time_of_probe(shape, layout, &own_overhead, &overhead, &busy_s));
    form->idle_s = form->latency_s - busy_s;

    const struct cost_model link_bytes = {.seconds_per_byte = mean_cost(shape, own, own_pieces),
                                          .reduce_s_per_byte = platform->reduce_s_per_byte};
    const struct cost_model interface_bytes = {
        .seconds_per_byte = mean_cost(shape, &platform->inter, &platform->inter_pieces) + extra_s_per_byte};
    double transfer_s = 0;
    TRY(time_of_probe(shape, layout, &link_bytes, &interface_bytes, &transfer_s));
    form->s_per_byte = transfer_s / (PROBE * sizeof(float));
    return STATUS_OK;
}

/* The sends of one round, on the resources of route.h. */
struct loads {
    struct sink sink; /* must be first, since add_load() casts it back */
    const struct sim_request *network;
    int worker;
    double *s_per_byte; /* the load of each resource */
    double busiest;     /* the largest of these loads */
    double latency_s;   /* summed over the sends */
    double sends;
    double longest_s; /* the largest latency of a send in any round so far */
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
    if (route.leaves_node)
        loads->busiest = fmax(loads->busiest, op->src.chunks * limits_s_per_byte(&loads->network->platform->limits));
    loads->latency_s += route.latency_s;
    loads->longest_s = fmax(loads->longest_s, route.latency_s);
    loads->sends++;
    return STATUS_OK;
}

static enum status load_round(const struct shape *shape, uint32_t round, size_t resources, struct loads *loads)
{
    memset(loads->s_per_byte, 0, resources * sizeof(double));
    loads->busiest = 0;
    loads->latency_s = 0;
    loads->sends = 0;
    for (int worker = 0; worker < shape->workers && worker < ROUTED_WORKERS; worker++) {
        loads->worker = worker;
        loads->sink = (struct sink){.op = add_load, .round = round};
        TRY(shape->algorithm->emit(shape, worker, round, &loads->sink));
    }
    return STATUS_OK;
}

/* On sites, unequal nodes or limited flows, each round lasts as long as its busiest resource, plus the mean latency of
 * its messages. Long schedules are pipelines, in which one chunk crosses between sites only a few times. */
static enum status raise_to_routes(const struct sim_request *network, const struct shape *shape, struct form *form)
{
    const size_t resources = sim_resources(network->platform, network->layout);
    struct loads loads = {.network = network};
    struct form routed = {};
    enum status status = STATUS_OK;
    const struct platform *platform = network->platform;
    if (network->layout->sites == 0 && !unequal_any(&platform->unequal) && !platform_limits_bind(platform))
        return STATUS_OK;
    TRY(NEW(loads.s_per_byte, resources));
    for (uint32_t round = 0; round < shape->rounds; round++) {
        TRY_TO(done, load_round(shape, round, resources, &loads));
        routed.latency_s += loads.latency_s / fmax(1, loads.sends);
        routed.s_per_byte += loads.busiest / shape->chunks;
    }
    const int places = network->layout->sites > 0 ? network->layout->sites : network->layout->nodes;
    const double crossings = 2 * fmax(places, log2(shape->workers));
    const double further_s = fmax(0, fmin(routed.latency_s, crossings * loads.longest_s) - form->latency_s);
    form->latency_s += further_s;
    form->idle_s += further_s;
    form->s_per_byte = fmax(form->s_per_byte, routed.s_per_byte);
done:
    free(loads.s_per_byte);
    return status;
}

/* ---- one candidate for each bucket size ---- */

static size_t model_bytes(const struct advice_request *request)
{
    return request->train.profile->parameters * sizeof(float);
}

static size_t exchange_bytes(const struct advice_request *request, size_t bucket)
{
    const size_t total = model_bytes(request);
    const bool holds_model = bucket == BUCKET_WHOLE || bucket > total;
    return holds_model ? total : bucket;
}

/* A sharded model has no choice of buckets. */
static bool is_bucket_tried(const struct advice_request *request, size_t bucket)
{
    const size_t total = model_bytes(request);
    if (request->keeps & KEEPS_BUCKET)
        return true;
    if (request->train.profile->shards > 0)
        return bucket == ADVICE_DDP_BUCKET;
    if (request->from_gpu && bucket != BUCKET_WHOLE && bucket < GPU_BUCKET_LEAST)
        return false;
    return bucket < total && total / exchange_bytes(request, bucket) <= BUCKETS_TRIED;
}

static struct candidate with_bucket(const struct advice_request *request, const struct candidate *candidate,
                                    size_t bucket)
{
    struct candidate made = *candidate;
    made.bucket = bucket;
    if (request->keeps & KEEPS_OVERLAP)
        made.overlap = request->train.overlap;
    else if (made.overlap != OVERLAP_FORWARD)
        made.overlap = bucket != BUCKET_WHOLE ? OVERLAP_BUCKET : OVERLAP_NONE;
    return made;
}

/* Return the number of bucket sizes that a candidate gets. */
static size_t sizes_for(const struct advice_request *request, const struct candidate *candidate, const size_t **sizes)
{
    if (request->keeps & KEEPS_BUCKET) {
        *sizes = &request->train.bucket;
        return 1;
    }
    const bool is_forward = candidate->overlap == OVERLAP_FORWARD;
    *sizes = is_forward ? forward_bucket_sizes : bucket_sizes;
    return is_forward ? countof(forward_bucket_sizes) : countof(bucket_sizes);
}

static enum status append(struct candidate made, struct candidates *list)
{
    made.place = list->count;
    return candidates_append(list, &made);
}

static enum status add_library_bucket(const struct advice_request *request, struct candidate made,
                                      struct candidates *list)
{
    if (!is_bucket_tried(request, made.bucket))
        return STATUS_OK;
    const struct sim_train_request train = candidate_request(request, &made);
    const double bytes = (double)exchange_bytes(request, made.bucket);
    struct nccl_mpi_time time = {};
    TRY(nccl_mpi_predict(train.network.platform, made.spec, train.network.layout->nodes, train.workers, bytes, &time));
    const struct form form = {.latency_s = time.overhead_s, .s_per_byte = time.transfer_s / bytes};
    TRY(estimate_step(&train, true, form, &made.estimate_s));
    return append(made, list);
}

static enum status add_library(const struct advice_request *request, const char *name, struct candidates *list)
{
    struct candidate made = {.wire = request->wire, .baseline = true, .ddp = true};
    (void)snprintf(made.spec, sizeof made.spec, "%s", name);
    for (size_t k = 0; k < countof(bucket_sizes); k++)
        TRY(add_library_bucket(request, with_bucket(request, &made, bucket_sizes[k]), list));
    for (size_t k = 0; k < countof(library_bucket_sizes); k++)
        TRY(add_library_bucket(request, with_bucket(request, &made, library_bucket_sizes[k]), list));
    return STATUS_OK;
}

static enum status add_schedule_bucket(const struct advice_request *request, struct candidate made,
                                       const struct shape *shape, struct form form, struct candidates *list)
{
    if (!is_bucket_tried(request, made.bucket))
        return STATUS_OK;
    struct sim_train_request train = candidate_request(request, &made);
    const struct sim_request *network = &train.network;
    const size_t bytes = exchange_bytes(request, made.bucket);
    struct sim_work work = {};
    TRY(sim_work_estimate(shape, bytes / sizeof(float), sizeof(float), sim_segment(network), &work));
    made.segments = work.segments;
    const bool folds = rounds_is_possible(network, shape) && shape_rotates(shape);
    if (folds)
        made.segments *= ROUNDS_WORK * fold_period(network, network->layout, shape) / shape->workers;

    const double on_links_s = form.latency_s + form.s_per_byte * (double)bytes;
    form.latency_s += nccl_mpi_further_s(network->platform, network->layout, (double)bytes, on_links_s);
    form.s_per_byte += 2 * network->platform->copy_s_per_byte;
    if (training_runs_in_turn(&train))
        form.idle_s = 0;
    if (made.outer != nullptr) /* A method may hide less of its exchanges, so their whole time ranks them. */
        train.overlap = OVERLAP_NONE;
    TRY(estimate_step(&train, train.as_library, form, &made.estimate_s));
    return append(made, list);
}

/* `wire_ratio` is the share of the bytes that the wire format leaves. */
static enum status add_schedule(const struct advice_request *request, const struct candidate *made,
                                const struct shape *shape, double wire_ratio, struct candidates *list)
{
    const struct sim_request network = candidate_request(request, made).network;
    struct form form = {};
    TRY(form_of(&network, shape, &form));
    TRY(raise_to_routes(&network, shape, &form));
    form.s_per_byte *= wire_ratio;
    const size_t *sizes;
    const size_t count = sizes_for(request, made, &sizes);
    for (size_t k = 0; k < count; k++)
        TRY(add_schedule_bucket(request, with_bucket(request, made, sizes[k]), shape, form, list));
    return STATUS_OK;
}

static bool tries_forward(const struct advice_request *request)
{
    return request->forward && (request->keeps & KEEPS_OVERLAP) == 0;
}

/* Only chorale's own code overlaps the forward pass. */
static enum status add_overlaps(const struct advice_request *request, struct candidate made, const struct shape *shape,
                                double wire_ratio, struct candidates *list)
{
    TRY(add_schedule(request, &made, shape, wire_ratio, list));
    if (!tries_forward(request))
        return STATUS_OK;
    made.overlap = OVERLAP_FORWARD;
    made.ddp = false;
    made.segment = request->own_segment;
    return add_schedule(request, &made, shape, wire_ratio, list);
}

/* The request's own spec needs no closed form, because it has few candidates. */
static enum status add_kept(const struct advice_request *request, enum overlap overlap, struct candidates *list)
{
    const struct candidate kept = {.named = request->train.spec, .wire = request->wire, .overlap = overlap};
    const size_t *sizes;
    const size_t count = sizes_for(request, &kept, &sizes);
    for (size_t k = 0; k < count; k++)
        if (is_bucket_tried(request, sizes[k]))
            TRY(append(with_bucket(request, &kept, sizes[k]), list));
    return STATUS_OK;
}

/* ---- the algorithms ---- */

static bool lists_way(const struct candidates *list, const struct candidate *candidate)
{
    for (size_t i = 0; i < list->count; i++)
        if (candidate_is_like(&list->row[i], candidate))
            return true;
    return false;
}

static bool lists_schedule(const struct candidates *list, uint64_t schedule)
{
    for (size_t i = 0; i < list->count; i++)
        if (list->row[i].schedule == schedule)
            return true;
    return false;
}

const char *candidates_library(const struct advice_request *request)
{
    const struct platform *platform = request->train.network.platform;
    if (nccl_mpi_is_known(platform, "nccl"))
        return "nccl";
    return nccl_mpi_is_known(platform, "mpi") ? "mpi" : nullptr;
}

bool candidates_stand_in(const struct advice_request *request, const char *spec)
{
    const bool is_ring = strcmp(spec, "ring") == 0;
    if (request->ddp == nullptr || candidates_library(request) != nullptr)
        return false;
    if (request->from_gpu)
        return is_ring || strcmp(spec, "double-binary-tree") == 0;
    return is_ring && request->script && request->train.network.platform->measured.schedules.nodes == 0;
}

/* An algorithm whose workers could drift apart adds nothing. `made` needs its spec. Returns STATUS_REFUSED if it does
 * not suit the layout or the wire format. */
static enum status add_spec(const struct advice_request *request, const struct spec *spec, struct candidate made,
                            struct candidates *list)
{
    const struct shape_request wanted = {.layout = request->train.network.layout,
                                         .count = PROBE,
                                         .rounds_between_nodes = advice_rounds_between_nodes(request)};
    struct wire_format wire = {};
    struct shape *shape = nullptr;
    enum status status = STATUS_OK;
    made.wire = request->wire;
    made.outer = request->method;
    made.derived = nccl_mpi_derives(request->train.network.platform);
    made.segment = made.ddp ? 0 : request->own_segment;
    TRY(spec_shape_for(spec, &wanted, &shape));
    TRY_TO(done, wire_format_parse(request->wire, &wire));
    TRY_TO(done, wire_format_check(&wire, DTYPE_F32, REDUCE_SUM, shape));
    const bool could_drift = (shape->traits & TRAIT_EQUAL_BITS) == 0 && shape->workers > 1;
    if (could_drift && made.named != nullptr)
        status =
            fail(STATUS_USAGE, "%s can give the workers different sums: simulate it with chorale sim train", made.spec);
    if (could_drift)
        goto done;
    TRY_TO(done, sim_work_hash(shape, request->train.network.layout, &made.schedule));
    if (made.baseline || !lists_schedule(list, made.schedule))
        status = add_overlaps(request, made, shape, wire_format_ratio(&wire, PROBE), list);
done:
    wire_format_release(&wire);
    shape_destroy(shape);
    return status;
}

/* An algorithm that refuses this layout adds nothing. */
static enum status add_algorithm(const struct advice_request *request, const char *name, bool baseline,
                                 struct candidates *list)
{
    struct candidate made = {.baseline = baseline};
    struct spec spec;
    (void)snprintf(made.spec, sizeof made.spec, "%s", name);
    made.ddp = candidates_stand_in(request, name);
    if (lists_way(list, &made))
        return STATUS_OK;
    TRY(spec_parse(name, &spec));
    const enum status status = add_spec(request, &spec, made, list);
    spec_release(&spec);
    return status == STATUS_REFUSED ? STATUS_OK : status;
}

/* The user wants to see this one, so its refusal is an error. */
static enum status add_named(const struct advice_request *request, const struct spec *spec, struct candidates *list)
{
    struct candidate made = {.baseline = true, .named = spec};
    struct text name = {};
    spec_canonical(spec, &name);
    const int length = snprintf(made.spec, sizeof made.spec, "%s", text_string(&name));
    const enum status status = text_check(&name);
    text_release(&name);
    TRY(status);
    if (length >= ADVICE_NAME)
        return fail(STATUS_USAGE, "%.60s... is longer than %d bytes: use a shorter path", made.spec, ADVICE_NAME - 1);
    if (spec->kind != SPEC_SCHEDULE || !spec_is_exact(spec))
        return fail(STATUS_USAGE,
                    "%s is not one of chorale's exact allreduce algorithms: simulate it with chorale sim train",
                    made.spec);
    return lists_way(list, &made) ? STATUS_OK : add_spec(request, spec, made, list);
}

static bool has_two_levels(const struct layout *layout)
{
    const bool workers_share_nodes = layout->nodes > 1 && layout->nodes < layout->workers;
    const bool workers_share_sites = layout->sites > 0 && layout->sites < layout->workers;
    return workers_share_nodes || workers_share_sites;
}

static bool is_hierarchical(const char *name)
{
    return strcmp(name, "hierarchical") == 0;
}

enum status candidates_list(const struct advice_request *request, struct candidates *list)
{
    const struct platform *platform = request->train.network.platform;
    const bool levels = has_two_levels(request->train.network.layout);
    if (request->keeps & KEEPS_SCHEDULE) {
        TRY(add_kept(request, OVERLAP_BUCKET, list));
        return tries_forward(request) ? add_kept(request, OVERLAP_FORWARD, list) : STATUS_OK;
    }
    if (advice_rounds_between_nodes(request))
        return add_algorithm(request, ADVICE_FOR_PAGES, true, list);
    for (size_t i = 0; request->method == nullptr && i < MEASURED_LIBRARIES; i++) {
        const char *library = measured_libraries[i];
        if (nccl_mpi_is_measured(platform, library) && nccl_mpi_is_known(platform, library))
            TRY(add_library(request, library, list));
    }
    for (size_t i = 0; i < request->named_count; i++)
        TRY(add_named(request, &request->named[i], list));
    for (size_t i = 0; i < countof(usual); i++)
        if (levels || !is_hierarchical(usual[i]))
            TRY(add_algorithm(request, usual[i], true, list));
    for (size_t i = 0; levels && i < countof(two_levels); i++)
        TRY(add_algorithm(request, two_levels[i], false, list));
    size_t count;
    const struct algorithm *const *all = catalogue_algorithms(&count);
    for (size_t i = 0; i < count; i++) {
        const bool size_dependent = (all[i]->traits & TRAIT_SIZE_DEPENDENT) != 0;
        if (algorithm_in_all(all[i]) && !size_dependent && !is_hierarchical(all[i]->name))
            TRY(add_algorithm(request, all[i]->name, false, list));
    }
    return STATUS_OK;
}
