/* invent.c - see invent.h.
 *
 * The search first simulates every exact algorithm of the catalogue, and tunes its options and segment size. It then
 * packs stars, shallow trees and deep trees with several chunk counts (pack.h), for uncompressed f32. A sum returns
 * along the edges that collected it, so the optimum can be several times as fast if a link is much faster in one
 * direction. */
#include "sim/invent/invent.h"

#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/verify/verify.h"
#include "sim/invent/pack.h"
#include "sim/route.h"

constexpr double MESSAGE_S = 1e-6; /* A gain must survive this cost of each send and each receive. */
constexpr double HOPELESS =
    1.25; /* A schedule is not simulated if one link is busy for this multiple of the best time. */
constexpr double EVENTS_TUNING = 1e8; /* the budget for other segment sizes, divided by the workers */
constexpr double EVENTS_CHEAP = 5e4;  /* Up to this cost, every spec is tried with every segment size. */
constexpr double PRICE_SCALE = 0.03;  /* of the time that seems within reach */
constexpr double RESCALING = 0.5;     /* Trees are packed again if their own time lowers the scale by this factor. */
constexpr double NOISE = 1.02;        /* Times rise and fall by this factor from one chunk count to the next. */
enum { SPECS_MOST = 128, KNOWN_SPEC_BYTES = 96, COMMON_SEGMENTS = 3, USUAL_CHUNKS = 64, MEASURED_CHUNKS_MOST = 256 };
enum { CHUNKS_PER_WORKER = 256, CHUNK_BYTES = 4096, MESSAGES_MOST = 1 << 17 };

static enum status copy_file(void *file, const char *, char **text, size_t *length)
{
    *length = ((const struct text *)file)->length;
    return memory_string(text, text_string(file));
}

enum status finalist_spec(const struct finalist *finalist, struct spec *spec)
{
    struct text file = finalist->file;
    *spec = (struct spec){};
    TRY(spec_parse(finalist->spec, spec));
    return spec_read_files(spec, copy_file, &file);
}

static enum status finalist_shape(const struct invent_request *request, const struct finalist *finalist,
                                  struct shape **shape)
{
    struct spec spec;
    enum status status = finalist_spec(finalist, &spec);
    if (status >= 0)
        status = spec_shape(&spec, request->network.layout, 0, request->count, shape);
    spec_release(&spec);
    return status;
}

/* Sums the time for which a schedule occupies each link. */
struct loads {
    struct sink sink;
    const struct invent_request *request;
    uint32_t chunks;
    int rank;
    double *busy_s, highest_s;
};

static enum status add_send(struct sink *sink, const struct op *op)
{
    struct loads *loads = (struct loads *)sink;
    struct sim_route route;
    if (op->kind != OP_SEND)
        return STATUS_OK;
    const double bytes = (double)(range_elements(&op->src, loads->request->count, loads->chunks) * sizeof(float));
    route_find(&loads->request->network, loads->request->network.layout, loads->rank, op->peer, &route);
    for (const struct hop *hop = route.hop; hop < route.hop + route.hops; hop++) {
        loads->busy_s[hop->resource] += hop_occupies_s(&(struct exchange){}, hop, 0, bytes);
        loads->highest_s = fmax(loads->highest_s, loads->busy_s[hop->resource]);
    }
    return STATUS_OK;
}

/* Time a finalist as chorale sim allreduce does. The time is infinite if the spec is refused, or far above `best_s`. */
static enum status simulate(const struct invent_request *request, const struct finalist *finalist, double best_s,
                            struct sim_result *result)
{
    struct loads loads = {.sink = {.op = add_send}, .request = request};
    struct sim_request network = request->network;
    struct shape *shape = nullptr;
    enum status status;
    *result = (struct sim_result){.time_s = INFINITY};
    network.segment = finalist->segment;
    TRY(NEW(loads.busy_s, sim_resources(network.platform, network.layout)));
    TRY_TO(done, finalist_shape(request, finalist, &shape));
    for (loads.chunks = shape->chunks; isfinite(best_s) && loads.rank < shape->workers; loads.rank++)
        TRY_TO(done, shape_emit_all(shape, loads.rank, &loads.sink));
    if (loads.highest_s <= HOPELESS * best_s)
        status = sim_time(&network, shape, request->count, sizeof(float), result);
done:
    result->time_s = status >= 0 ? result->time_s : INFINITY;
    shape_destroy(shape);
    free(loads.busy_s);
    return status == STATUS_REFUSED ? STATUS_OK : status;
}

/* ---- the catalogue ---- */

/* Append specs, one per line: all algorithms, other options, and hierarchies over nodes and over sites. In a spec
 * with "chunks=]" or a final "chunks=", tune_chunks() fills in the number. */
static void list_specs(const struct layout *layout, struct text *specs)
{
    static const char *const intra[] = {"ring", "all-pairs", "rhd", "binomial"};
    static const char *const inter[] = {"ring", "all-pairs",  "pairwise",      "rhd",
                                        "rd",   "multi-ring", "[dbt:chunks=]", "[chain:chunks=]"};
    const size_t intras = countof(intra);
    size_t count;
    const struct algorithm *const *all = catalogue_algorithms(&count);
    text_add(specs, "ring\n"); /* It wins ties. */
    for (size_t i = 0; i < count; i++)
        if (algorithm_in_all(all[i]) && all[i] != algorithm_find("ring"))
            text_addf(specs, "%s\n", all[i]->name);
    text_add(specs, "multi-ring:rings=3\nmulti-ring:rings=4\nmulti-ring:rings=6\nmulti-ring:rings=8\nrhd:order=far\n"
                    "rhd:fold=split\nsra:radix=3\nsra:radix=8\nchain:chunks=\nbinary-tree:chunks=\ndbt:chunks=\n"
                    "binary-tree:numbering=post-order,chunks=\ndual-root:chunks=\n");
    text_add(specs, layout->sites > 0 ? "dbt:over=sites,chunks=\nmulti-ring:over=sites\n" : "");
    for (size_t i = 0; i < intras * countof(inter); i++) {
        if (layout->nodes > 1 && layout->nodes < layout->workers)
            text_addf(specs, "hierarchical:over=nodes,intra=%s,inter=%s\n", intra[i % intras], inter[i / intras]);
        if (layout->sites > 0 && layout->sites < layout->nodes)
            text_addf(specs, "hierarchical:over=sites,intra=%s,inter=%s\n", intra[i % intras], inter[i / intras]);
    }
}

struct trial {
    char spec[KNOWN_SPEC_BYTES];
    size_t segment;
    double time_s, events; /* `events` is for the request's segment size */
};

/* The sort is stable, so that the catalogue's order decides ties. */
static void move_up(struct trial *trial, size_t index)
{
    const struct trial moved = trial[index];
    for (; index > 0 && moved.time_s < trial[index - 1].time_s; index--)
        trial[index] = trial[index - 1];
    trial[index] = moved;
}

static struct finalist finalist_of(const char *spec, size_t segment, double time_s)
{
    struct finalist finalist = {.segment = segment, .time_s = time_s, .measured_s = NAN};
    (void)snprintf(finalist.spec, sizeof finalist.spec, "%.*s", KNOWN_SPEC_BYTES, spec);
    return finalist;
}

/* Time a line of list_specs() with this chunk count, and keep it in *trial if it is faster. */
static enum status try_spec(const struct invent_request *request, const char *line, int chunks, double best_s,
                            struct trial *trial)
{
    const char *gap = strstr(line, "chunks=");
    struct trial next = {.segment = request->network.segment};
    struct sim_result result;
    if (gap != nullptr)
        (void)snprintf(next.spec, sizeof next.spec, "%.*schunks=%d%s", (int)(gap - line), line, chunks,
                       gap + strlen("chunks="));
    else
        (void)snprintf(next.spec, sizeof next.spec, "%s", line);
    const struct finalist one = finalist_of(next.spec, next.segment, 0);
    TRY(simulate(request, &one, best_s, &result));
    next.time_s = result.time_s;
    next.events = (double)result.events;
    *trial = next.time_s < trial->time_s ? next : *trial;
    return STATUS_OK;
}

/* Time a line of list_specs(). Halve its chunk count while that saves time, and then double it, unless one link alone
 * needs more than `best_s`. Real networks punish tiny chunks, so candidates for measuring get fewer. */
static enum status tune_chunks(const struct invent_request *request, const char *line, double best_s,
                               struct trial *trial)
{
    const double allowed = request->chunks > 0 ? request->chunks : INVENT_CHUNKS_MOST;
    const double most = fmin(request->measures ? fmin(MEASURED_CHUNKS_MOST, allowed) : allowed,
                             MESSAGES_MOST / 4.0 / request->network.layout->workers);
    const int usual = (int)fmin(USUAL_CHUNKS, allowed);
    *trial = (struct trial){.time_s = INFINITY};
    TRY(try_spec(request, line, usual, best_s, trial));
    for (int doubles = 0; doubles < 2 && strstr(line, "chunks=") != nullptr; doubles++) {
        double before_s = INFINITY;
        for (int chunks = usual; trial->time_s < before_s && chunks > 1 && 2 * chunks * doubles <= most;) {
            before_s = trial->time_s;
            chunks = doubles ? 2 * chunks : chunks / 2;
            TRY(try_spec(request, line, chunks, best_s / HOPELESS, trial));
        }
    }
    return STATUS_OK;
}

/* Try other segment sizes, for the fastest specs first. */
static enum status tune_segments(const struct invent_request *request, struct trial *trial, size_t trials)
{
    static const size_t kibibytes[] = {1024, 64, 1 << 20, 4096, 512, 128, 32, 16, 4};
    double left = EVENTS_TUNING / request->network.layout->workers;
    for (size_t s = 0; s < countof(kibibytes); s++)
        for (size_t i = 0; i < trials && isfinite(trial[i].time_s); i++) {
            size_t segment = kibibytes[s] << 10;
            while (segment > request->network.segment && segment / 2 >= request->count * sizeof(float))
                segment /= 2; /* Real workers allocate whole segments. */
            const double cost = trial[i].events * (double)request->network.segment / (double)segment;
            const struct finalist one = finalist_of(trial[i].spec, segment, 0);
            struct sim_result result;
            if (cost > fmax(left, EVENTS_CHEAP) ||
                (s >= COMMON_SEGMENTS && cost > (i < INVENT_KNOWN ? 4 : 1) * EVENTS_CHEAP))
                continue;
            TRY(simulate(request, &one, trial[0].time_s / HOPELESS, &result));
            left -= (double)result.events;
            if (result.time_s < trial[i].time_s)
                trial[i].segment = segment;
            trial[i].time_s = fmin(trial[i].time_s, result.time_s);
            move_up(trial, i);
        }
    return STATUS_OK;
}

/* Make the fastest specs the first finalists, and set invention->tuned. */
static enum status tune_catalogue(const struct invent_request *request, struct invention *invention)
{
    enum status status;
    struct trial trial[SPECS_MOST] = {};
    struct text specs = {};
    size_t trials = 0;
    char *rest = nullptr;
    list_specs(request->network.layout, &specs);
    TRY_TO(done, text_check(&specs));
    for (const char *spec;
         trials < SPECS_MOST && (spec = strtok_r(trials == 0 ? specs.data : nullptr, "\n", &rest)) != nullptr;) {
        TRY_TO(done, tune_chunks(request, spec, trials > 0 ? trial[0].time_s : INFINITY, &trial[trials]));
        move_up(trial, trials++);
    }
    for (size_t i = 0; i < trials && i < INVENT_KNOWN && isfinite(trial[i].time_s); i++)
        invention->finalist[invention->known++] = finalist_of(trial[i].spec, trial[i].segment, trial[i].time_s);
    invention->finalists = invention->known;
    if (invention->known == 0)
        TRY_TO(done,
               fail(STATUS_REFUSED, "invent: no algorithm can be simulated at this size: use a larger --segment"));
    if (request->tunes_segment && sim_segment(&request->network) > 0)
        TRY_TO(done, tune_segments(request, trial, trials));
    invention->tuned = finalist_of(trial[0].spec, trial[0].segment, trial[0].time_s);
done:
    text_release(&specs);
    return status;
}

/* ---- trees ---- */

/* Real networks separate shapes and chunk sizes that the simulator ties. Here `chunks` divides the largest count. */
static const struct packing shapes[INVENT_SHAPES] = {
    {.name = "stars", .stars = true, .haste = 0.1, .chunks = 1},
    {.name = "stars, with fewer chunks", .stars = true, .haste = 0.1, .chunks = 8},
    {.name = "shallow trees", .haste = 2, .chunks = 2},
    {.name = "deep trees", .haste = 0.5, .chunks = 4},
};

/* Return the chunks of a shape's first packing. */
static uint32_t first_chunks(const struct invent_request *request, const struct packing *shape)
{
    const uint32_t workers = (uint32_t)request->network.layout->workers;
    const double most = fmin(fmin(CHUNKS_PER_WORKER * workers, shape->bytes / CHUNK_BYTES),
                             fmin(INVENT_CHUNKS_MOST, MESSAGES_MOST / 2.0 / workers));
    const uint32_t usual = workers << ilogb(fmax(1, most / workers / shape->chunks));
    if (request->chunks == 0)
        return usual;
    uint32_t chunks = request->chunks;
    while (chunks / 2 >= usual)
        chunks /= 2;
    return chunks;
}

/* Pack trees of one shape, with ever fewer chunks until that costs time. The fastest file becomes *best. */
static enum status pack_shape(const struct invent_request *request, struct packing packing, struct finalist *best)
{
    enum status status = STATUS_OK;
    struct sim_result result = {};
    *best = finalist_of("", request->network.segment, INFINITY);
    best->shape = packing.name;
    (void)snprintf(best->spec, sizeof best->spec, "trees:file=%s", request->path);
    for (packing.chunks = first_chunks(request, &packing);
         status >= 0 && packing.chunks > 0 && result.time_s <= NOISE * best->time_s; packing.chunks /= 2) {
        struct finalist one = *best;
        one.file = (struct text){};
        status = pack_trees(&packing, &one.file);
        if (status >= 0)
            status = simulate(request, &one, INFINITY, &result);
        one.time_s = result.time_s;
        const bool better = status >= 0 && one.time_s < best->time_s;
        text_release(better ? &best->file : &one.file);
        *best = better ? one : *best;
    }
    return status;
}

/* Prices must rise with loads of the size that good trees have. That is the bound, unless the best known time is far above
 * it. */
static double scale_for(const struct invention *invention, double known_s)
{
    return PRICE_SCALE * fmax(invention->bound.time_s, known_s / 2);
}

/* Where the catalogue is hopeless, as on a sparse mesh, its time gives a scale at which prices hardly rise. So pack again
 * with the scale of the trees' own time, for as long as that is clearly lower. */
static enum status pack_rescaled(const struct invent_request *request, const struct invention *invention,
                                 struct packing packing, struct finalist *best)
{
    packing.scale_s = scale_for(invention, invention->tuned.time_s);
    TRY(pack_shape(request, packing, best));
    while (scale_for(invention, best->time_s) < RESCALING * packing.scale_s) {
        struct finalist again;
        packing.scale_s = scale_for(invention, best->time_s);
        const enum status status = pack_shape(request, packing, &again);
        const bool better = status >= 0 && again.time_s < best->time_s;
        text_release(better ? &best->file : &again.file);
        TRY(status);
        if (better)
            *best = again;
    }
    return STATUS_OK;
}

static bool gains(double time_s, double known_s)
{
    return time_s * (1 + INVENT_ERROR) < known_s;
}

/* Search on `costly`, the request with a cost per message, and keep the trees that gain on both. */
static enum status add_trees(const struct invent_request *request, const struct invent_request *costly, bool differs,
                             struct invention *invention)
{
    struct invention other = {};
    invention->why_no_trees = request->network.platform->fanout_s_per_byte > 0
                                  ? "trees gain no more than the simulator's error, but the platform's fanout cost "
                                    "is only a guess for them: run invent under a launcher to measure them"
                                  : "trees gain no more than the simulator's error";
    for (int i = 0; i < INVENT_SHAPES; i++) {
        struct finalist *trees = &invention->finalist[invention->finalists];
        struct packing packing = shapes[i];
        struct sim_result result;
        packing.keeps_chunks = request->chunks > 0;
        packing.network = &costly->network;
        packing.bytes = (double)(request->count * sizeof(float));
        TRY(pack_rescaled(costly, invention, packing, trees));
        const double costly_s = result.time_s = trees->time_s;
        if (differs && isfinite(costly_s))
            TRY(simulate(request, trees, INFINITY, &result));
        trees->time_s = result.time_s;
        bool keeps = gains(trees->time_s, invention->tuned.time_s);
        if (keeps && !gains(costly_s, invention->tuned.time_s)) { /* The cost slows the catalogue too. */
            if (other.known == 0)
                TRY(tune_catalogue(costly, &other));
            invention->why_no_trees = "trees gain nothing if each send and receive costs 1 us";
            keeps = gains(costly_s, other.tuned.time_s);
        }
        invention->finalists += keeps;
        if (!keeps)
            text_release(&trees->file);
    }
    return STATUS_OK;
}

/* Some of the catalogue's trees send only one vector from the first node. Find out whether a slow node in that place
 * makes the invented trees needless. Nodes can only trade places if nothing but their own links tells them apart. */
static enum status move_slowest(const struct invent_request *request, struct invention *invention)
{
    static const char *const lines[] = {"binary-tree:numbering=post-order,chunks=", "dbt:chunks=", "chain:chunks="};
    const struct layout *layout = request->network.layout;
    struct platform moved = *request->network.platform;
    struct invent_request swapped = *request;
    struct trial best = {.time_s = INFINITY}, one;
    struct link *own = moved.unequal.node;
    int slowest = 0, surplus = 0;
    for (int node = 1; node < layout->nodes && node < moved.unequal.nodes; node++)
        slowest = own[node].seconds_per_byte > own[slowest].seconds_per_byte ? node : slowest;
    for (int r = 0; r < layout->workers; r++)
        surplus += (layout->node_of[r] == slowest) - (layout->node_of[r] == 0);
    if (invention->finalists == invention->known || slowest == 0 || surplus != 0 || layout->sites > 0 ||
        moved.unequal.pairs > 0)
        return STATUS_OK;
    own[0] = own[slowest];
    own[slowest] = request->network.platform->unequal.node[0];
    swapped.network.platform = &moved;
    for (size_t i = 0; i < countof(lines); i++) {
        TRY(tune_chunks(&swapped, lines[i], best.time_s, &one));
        best = one.time_s < best.time_s ? one : best;
    }
    invention->moved = finalist_of(best.spec, best.segment, best.time_s);
    invention->moved_node = slowest;
    for (int i = invention->known; i < invention->finalists; i++)
        if (gains(invention->finalist[i].time_s, best.time_s))
            invention->moved_node = 0;
    return STATUS_OK;
}

static enum status search(const struct invent_request *request, struct invention *invention)
{
    const struct platform *platform = request->network.platform;
    const size_t workers = (size_t)request->network.layout->workers;
    *invention = (struct invention){
        .why_no_trees = "the best built-in algorithm is within the simulator's error of the lower bound"};
    if (workers > INVENT_WORKERS_MOST || request->count > INVENT_BYTES_MOST / sizeof(float) / workers)
        return fail(STATUS_REFUSED,
                    "invent: the limits are %d workers, and %zuG in all their vectors together: use fewer workers or "
                    "bytes, or compare the built-in algorithms with chorale sim allreduce",
                    INVENT_WORKERS_MOST, INVENT_BYTES_MOST >> 30);
    TRY(sim_bound(&request->network, request->count, sizeof(float), &invention->bound));
    TRY(tune_catalogue(request, invention));
    if (!gains(invention->bound.time_s, invention->tuned.time_s))
        return STATUS_OK;
    struct platform slower = *platform;
    struct invent_request costly = *request;
    slower.send_overhead_s = fmax(platform->send_overhead_s, MESSAGE_S);
    slower.receive_overhead_s = fmax(platform->receive_overhead_s, MESSAGE_S);
    costly.network.platform = &slower;
    TRY(add_trees(request, &costly, fmin(platform->send_overhead_s, platform->receive_overhead_s) < MESSAGE_S,
                  invention));
    return move_slowest(request, invention);
}

/* A fitted cost of fanning out, or a discount on short messages, is a guess for schedules that were never timed. Such
 * guesses must not keep a candidate from its measurement. */
enum status invent_search(const struct invent_request *request, struct invention *invention)
{
    if (!request->measures)
        return search(request, invention);
    struct platform plain = *request->network.platform;
    struct invent_request open = *request;
    struct sim_result result;
    plain.fanout_s_per_byte = 0;
    for (int i = 0; i < plain.inter_pieces.count; i++)
        plain.inter_pieces.seconds_per_byte[i] =
            fmax(plain.inter_pieces.seconds_per_byte[i], plain.inter.seconds_per_byte);
    open.network.platform = &plain;
    TRY(search(&open, invention));
    for (int i = 0; i < invention->finalists; i++) {
        TRY(simulate(request, &invention->finalist[i], INFINITY, &result));
        invention->finalist[i].time_s = result.time_s;
    }
    invention->tuned = invention->finalist[0];
    return sim_bound(&request->network, request->count, sizeof(float), &invention->bound);
}

enum status invent_choose(const struct invent_request *request, struct invention *invention,
                          const struct finalist **chosen)
{
    const bool measured = !isnan(invention->finalist[0].measured_s);
    struct verify_result proof;
    struct shape *shape = nullptr;
    double best_s = INFINITY;
    *chosen = invention->finalist;
    for (const struct finalist *one = invention->finalist; one < invention->finalist + invention->finalists; one++) {
        const double time_s =
            (measured ? one->measured_s : one->time_s) * (one->file.length > 0 ? 1 + INVENT_ERROR : 1);
        *chosen = time_s < best_s ? one : *chosen;
        best_s = fmin(best_s, time_s);
    }
    if (invention->finalists > invention->known)
        invention->why_no_trees = "the measured trees gain no more than the error";
    TRY(finalist_shape(request, *chosen, &shape));
    const enum status status = verify_shape(shape, &proof);
    shape_destroy(shape);
    return status >= 0 && !proof.ok ? fail(STATUS_INTERNAL, "%s is wrong: %s", (*chosen)->spec, proof.reason) : status;
}

void invention_release(struct invention *invention)
{
    for (int i = 0; i < INVENT_KNOWN + INVENT_SHAPES; i++)
        text_release(&invention->finalist[i].file);
}
