/* hierarchical.c - two schedules composed: A within the nodes, B between them.
 *
 *   rounds [0, begin)     The reduce phase of A leaves each piece of the vector at one owner per node.
 *   rounds [begin, end)   B runs among the owners of each piece.
 *   rounds [end, rounds)  The gather phase of A distributes the pieces within each node.
 *
 *   2 nodes of 4, intra=ring: 4 pieces, owned by a worker each
 *       node 0    0 -- 1 -- 2 -- 3
 *                 |    |    |    |         4 teams of 2 run B at once
 *       node 1    4 -- 5 -- 6 -- 7
 *
 * A piece is a slice of the vector with one owner per node. The piece count is the least common multiple of A's chunk
 * counts on all nodes. B splits each piece further. A node that finishes a phase early waits. If B has separate reduce
 * and gather phases, the whole schedule can serve as A in another hierarchy. With several nodes, A's OP_FINAL flags are
 * dropped, because B completes the sum.
 *
 * On several sites, B runs between the sites, and A within them. If the nodes of a site have several workers each, A
 * runs within the nodes, and another hierarchy takes B's place. Below, a "node" is any group in which A runs.
 *
 * A and B share the same lanes (streams of ops). With one lane, data dependencies keep the phases in order. With more
 * lanes, a FENCE separates the phases.
 *
 * Cost: A on n bytes in the slowest node, plus B on the largest share that one worker owns. It is exact for equal
 * nodes.
 * Source: Horovod, NCCL; M. Cho et al. (BlueConnect), MLSys 2019; H. Mikami et al. (2D torus), arXiv:1811.05233.
 */
#include <assert.h>
#include <math.h>
#include <stdckdint.h>
#include <string.h>

#include "algos/algorithms/common.h"
#include "algos/groups.h"
#include "algos/spec.h"

constexpr int MAX_PIECES = 256; /* maximum number of pieces that the vector is cut into when nodes differ in size */

static const struct option hierarchical_options[] = {
    {.key = "intra",
     .type = OPTION_SPEC,
     .default_text = "ring",
     .help = "algorithm within a node; it must have separate reduce and gather phases, as ring has"},
    {.key = "inter", .type = OPTION_SPEC, .default_text = "ring", .help = "algorithm between nodes"},
    {.key = "group",
     .type = OPTION_STRING,
     .help = "workers per node, e.g. 4, or a list such as 4+2 (default: the real nodes)"},
    {.key = "over",
     .type = OPTION_CHOICE,
     .choices = "auto|nodes|sites",
     .default_text = "auto",
     .help =
         "the groups that form the hierarchy: nodes or sites (groups of nodes). The algorithm intra= runs within each "
         "group, and inter= between the groups; auto = sites if the job has several sites, and otherwise nodes"},
    {.key = nullptr},
};

/* The intra-node schedule for one kind of node. Nodes with the same layout share it. */
struct kind {
    struct layout layout;
    struct shape *shape;
};

struct hierarchy {
    struct region *region; /* allocator for the arrays below; points to shape->memory */
    struct layout nodes;
    struct groups groups; /* the workers of each node */
    int *local_of;        /* rank of a worker within its node */
    struct kind *kinds;
    int kind_count;
    int *kind_of; /* index into kinds for each node */
    struct shape *inter;
    int sites;  /* that B connects; 0 if it connects nodes */
    bool nests; /* `inter` is a hierarchy over the sites */
    uint32_t pieces;
    uint32_t begin, end; /* The inter-node algorithm runs in rounds [begin, end). */
    int *team;           /* team[g * nodes + i] is the rank in node i that owns piece g of the vector. */
    size_t *piece_first; /* for each rank, the index of its first entry in piece[] */
    uint32_t *piece;
};

static const struct shape *intra_of(const struct hierarchy *h, int node)
{
    return h->kinds[h->kind_of[node]].shape;
}

/* ---- translating the ops of the two nested schedules ---- */

struct mapped {
    struct sink sink; /* must be first, since map_op() casts it back */
    struct sink *outer;
    const struct shape *outer_shape, *inner;
    const int *ranks;       /* maps inner ranks to outer ranks */
    uint32_t chunk0, scale; /* inner chunk c starts at outer chunk chunk0 + c * scale */
    bool strip;             /* drop FINAL flags */
};

static struct range map_range(const struct mapped *mapped, struct range range)
{
    const uint32_t plane = range.buffer == BUFFER_SCRATCH ? range.chunk / mapped->inner->chunks : 0;
    const uint32_t leaf = range.chunk - plane * mapped->inner->chunks;
    range.chunk = plane * mapped->outer_shape->chunks + mapped->chunk0 + leaf * mapped->scale;
    range.chunks *= mapped->scale;
    return range;
}

static enum status map_op(struct sink *sink, const struct op *op)
{
    const struct mapped *mapped = (const struct mapped *)sink;
    struct op out = *op;
    if (op->kind == OP_SEND || op->kind == OP_RECV || op->kind == OP_RECV_REDUCE) {
        if (op->peer < 0 || op->peer >= mapped->inner->workers)
            return fail(STATUS_FORMAT, "%s uses peer %d, but has only %d workers", mapped->inner->algorithm->name,
                        op->peer, mapped->inner->workers);
        out.peer = mapped->ranks[op->peer];
    }
    out.src = map_range(mapped, op->src);
    out.dst = map_range(mapped, op->dst);
    out.round = mapped->outer->round;
    out.wait_round = op->wait_round + (mapped->outer->round - sink->round);
    if (mapped->strip)
        out.flags = (uint8_t)(out.flags & ~OP_FINAL);
    return mapped->outer->op(mapped->outer, &out);
}

static enum status emit_mapped(struct mapped *mapped, int rank, uint32_t round)
{
    mapped->sink = (struct sink){.op = map_op, .round = round, .lane = 0};
    return mapped->inner->algorithm->emit(mapped->inner, rank, round, &mapped->sink);
}

static enum status emit_intra(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct hierarchy *h = shape->state;
    const int node = h->nodes.node_of[rank];
    const struct shape *intra = intra_of(h, node);
    const bool reducing = round < h->begin;
    const uint32_t t = reducing ? round : round - h->end + intra->split;
    if (t >= (reducing ? intra->split : intra->rounds)) /* This node needs fewer rounds than others. */
        return STATUS_OK;
    struct mapped mapped = {.outer = sink,
                            .outer_shape = shape,
                            .inner = intra,
                            .ranks = h->groups.member + h->groups.first[node],
                            .scale = shape->chunks / intra->chunks,
                            .strip = h->nodes.nodes > 1};
    return emit_mapped(&mapped, h->local_of[rank], t);
}

static enum status emit_inter(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct hierarchy *h = shape->state;
    /* All workers visit their pieces of the vector in ascending order, so sends and receives match. */
    for (size_t i = h->piece_first[rank]; i < h->piece_first[rank + 1]; i++) {
        const uint32_t g = h->piece[i];
        struct mapped mapped = {.outer = sink,
                                .outer_shape = shape,
                                .inner = h->inter,
                                .ranks = h->team + (size_t)g * (size_t)h->nodes.nodes,
                                .chunk0 = g * h->inter->chunks,
                                .scale = 1};
        TRY(emit_mapped(&mapped, h->nodes.node_of[rank], round - h->begin));
    }
    return STATUS_OK;
}

static enum status hierarchical_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct hierarchy *h = shape->state;
    if (shape->lanes > 1 && (round == h->begin || round == h->end))
        TRY(emit_fence(sink, 0, shape->lanes));
    return round >= h->begin && round < h->end ? emit_inter(shape, rank, round, sink)
                                               : emit_intra(shape, rank, round, sink);
}

static int hierarchical_owner(const struct shape *shape, uint32_t chunk)
{
    const struct hierarchy *h = shape->state;
    const uint32_t g = chunk / h->inter->chunks;
    int node = 0;
    if (h->nodes.nodes > 1)
        node = h->inter->algorithm->owner(h->inter, chunk % h->inter->chunks);
    return h->team[(size_t)g * (size_t)h->nodes.nodes + (size_t)node];
}

static double hierarchical_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    const struct hierarchy *h = shape->state;
    double slowest = 0;
    size_t most = 0;
    if (h->inter->algorithm->cost == nullptr)
        return NAN;
    for (int k = 0; k < h->kind_count; k++) {
        if (h->kinds[k].shape->algorithm->cost == nullptr)
            return NAN;
        slowest = fmax(slowest, h->kinds[k].shape->algorithm->cost(h->kinds[k].shape, model, bytes));
    }
    for (int r = 0; r < shape->workers; r++) {
        const size_t owned = h->piece_first[r + 1] - h->piece_first[r];
        most = owned > most ? owned : most;
    }
    const double part = (double)bytes * (double)most / h->pieces;
    return slowest + h->inter->algorithm->cost(h->inter, model, (size_t)part);
}

/* ---- tables ---- */

static void hierarchical_release(struct shape *shape)
{
    struct hierarchy *h = shape->state;
    for (int k = 0; k < h->kind_count; k++) {
        layout_release(&h->kinds[k].layout);
        shape_destroy(h->kinds[k].shape);
    }
    shape_destroy(h->inter);
    layout_release(&h->nodes);
}

static enum status make_nodes(struct hierarchy *h, const struct shape_request *request)
{
    const char *group = option_text(request->options, "group");
    const struct layout *real = request->layout, sites = layout_sites_as_nodes(real);
    const int workers = real->workers;
    struct layout *nodes = &h->nodes;
    h->nests = h->sites > 0 && real->sites < real->nodes && real->nodes < workers;
    if (group == nullptr)
        return layout_copy(h->sites > 0 && !h->nests ? &sites : real, nodes);
    if (strpbrk(group, "+x") == nullptr) {
        long long size;
        if (parse_int(group, &size) < 0 || size < 1 || size > INT32_MAX)
            return fail(STATUS_USAGE, "hierarchical: group=%s: use a node size such as 4, or a list such as 4+2",
                        group);
        return layout_groups(workers, (int)size, nodes);
    }
    TRY(layout_parse(group, 0, nodes));
    if (nodes->workers == workers)
        return STATUS_OK;
    return fail(STATUS_REFUSED, "hierarchical: group=%s is for %d workers, not %d", group, nodes->workers, workers);
}

static enum status make_members(struct hierarchy *h)
{
    const struct layout *nodes = &h->nodes;
    TRY(groups_create(h->region, nodes->workers, nodes->nodes, nodes->node_of, &h->groups));
    TRY(NEW_IN(h->region, h->local_of, (size_t)nodes->workers));
    TRY(NEW_IN(h->region, h->kinds, (size_t)nodes->nodes));
    TRY(NEW_IN(h->region, h->kind_of, (size_t)nodes->nodes));
    for (int node = 0; node < nodes->nodes; node++)
        for (int local = 0; local < group_size(&h->groups, node); local++)
            h->local_of[h->groups.member[h->groups.first[node] + local]] = local;
    return STATUS_OK;
}

static bool same_layout(const struct layout *a, const struct layout *b)
{
    return a->workers == b->workers && a->nodes == b->nodes &&
           memcmp(a->node_of, b->node_of, (size_t)a->workers * sizeof(int)) == 0;
}

/* Set *kind to the index of `layout` in h->kinds, adding an entry if needed. Always takes ownership of *layout. */
static enum status find_kind(struct hierarchy *h, const struct spec *intra, const struct shape_request *request,
                             struct layout *layout, int *kind)
{
    for (*kind = 0; *kind < h->kind_count; (*kind)++) {
        if (same_layout(&h->kinds[*kind].layout, layout)) {
            layout_release(layout);
            return STATUS_OK;
        }
    }
    struct kind *added = &h->kinds[h->kind_count++];
    struct shape_request inner = *request;
    added->layout = *layout;
    inner.layout = &added->layout;
    inner.halves = true;
    TRY(spec_shape_for(intra, &inner, &added->shape));
    if (!shape_has_halves(added->shape))
        return fail(
            STATUS_REFUSED,
            "hierarchical: intra=%s has no halves (separate reduce and gather phases): use it for inter= instead",
            added->shape->algorithm->name);
    return STATUS_OK;
}

static enum status make_intra(struct hierarchy *h, const struct spec *intra, const struct shape_request *request)
{
    for (int node = 0; node < h->nodes.nodes; node++) {
        const int first = h->groups.first[node], count = group_size(&h->groups, node);
        struct layout layout;
        TRY(layout_of_members(request->layout, h->groups.member + first, count, &layout));
        TRY(find_kind(h, intra, request, &layout, &h->kind_of[node]));
    }
    return STATUS_OK;
}

static enum status make_inter(struct hierarchy *h, const struct spec *inter, const struct shape_request *request)
{
    int *leaders;
    struct layout layout = {};
    TRY(NEW_IN(h->region, leaders, (size_t)h->nodes.nodes));
    for (int node = 0; node < h->nodes.nodes; node++)
        leaders[node] = h->groups.member[h->groups.first[node]];
    TRY(layout_of_members(request->layout, leaders, h->nodes.nodes, &layout));
    struct shape_request inner = *request;
    inner.layout = &layout;
    assert(h->kinds[0].shape->chunks >= 1);
    inner.count = request->count / h->kinds[0].shape->chunks; /* elements per inter-node allreduce, for equal nodes */
    const enum status status = h->nests ? shape_create(algorithm_find("hierarchical"), &inner, &h->inter)
                                        : spec_shape_for(inter, &inner, &h->inter);
    layout_release(&layout);
    return status;
}

static enum status count_pieces(struct hierarchy *h)
{
    uint64_t pieces = 1;
    for (int k = 0; k < h->kind_count; k++) {
        const uint32_t chunks = h->kinds[k].shape->chunks;
        const uint64_t before = pieces;
        assert(chunks >= 1);
        pieces = pieces / greatest_common_divisor(pieces, chunks) * chunks;
        if (k > 0 && before != chunks && pieces > MAX_PIECES)
            return fail(STATUS_REFUSED,
                        "hierarchical: the node sizes do not fit together: their chunk counts (%llu and %u) have the "
                        "least common multiple %llu, above the limit of %d: use intra=binomial",
                        (unsigned long long)before, chunks, (unsigned long long)pieces, MAX_PIECES);
    }
    if (pieces * h->inter->chunks > UINT32_MAX)
        return fail(STATUS_REFUSED,
                    "hierarchical: the chunk count (%llu within nodes x %u between nodes) exceeds 32 bits: "
                    "use intra=binomial",
                    (unsigned long long)pieces, h->inter->chunks);
    h->pieces = (uint32_t)pieces;
    return STATUS_OK;
}

/* Record which workers own each piece of the vector (h->team), and which pieces each worker owns (h->piece). */
static enum status make_teams(struct hierarchy *h)
{
    const size_t nodes = (size_t)h->nodes.nodes, workers = (size_t)h->nodes.workers;
    const uint32_t pieces = h->pieces;
    if (ckd_mul(&(size_t){0}, pieces, nodes))
        return fail(STATUS_NO_MEMORY, "hierarchical: the table of owners is too large (%u vector pieces x %zu nodes)",
                    pieces, nodes);
    TRY(NEW_IN(h->region, h->team, pieces * nodes));
    TRY(NEW_IN(h->region, h->piece_first, workers + 2));
    TRY(NEW_IN(h->region, h->piece, pieces * nodes));
    for (uint32_t g = 0; g < pieces; g++) {
        for (size_t node = 0; node < nodes; node++) {
            const struct shape *intra = intra_of(h, (int)node);
            const uint32_t chunk = (uint32_t)((uint64_t)g * intra->chunks / pieces);
            const int local = intra->algorithm->owner(intra, chunk);
            if (local < 0 || local >= intra->workers)
                return fail(STATUS_INTERNAL, "%s: chunk %u is owned by worker %d, but there are only %d workers",
                            intra->algorithm->name, chunk, local, intra->workers);
            const int owner = h->groups.member[h->groups.first[node] + local];
            h->team[g * nodes + node] = owner;
            h->piece_first[owner + 2]++; /* Count the owner's pieces. The loops below turn counts into offsets. */
        }
    }
    for (size_t r = 0; r < workers; r++)
        h->piece_first[r + 2] += h->piece_first[r + 1];
    for (uint32_t g = 0; g < pieces; g++)
        for (size_t node = 0; node < nodes; node++)
            h->piece[h->piece_first[h->team[g * nodes + node] + 1]++] = g;
    return STATUS_OK;
}

static void fill_shape(struct hierarchy *h, struct shape *shape)
{
    /* The composition has TRAIT_SAME_ORDER only if both algorithms do. It inherits TRAIT_EQUAL_BITS from `inter`. */
    const unsigned common = TRAIT_SAME_ORDER;
    uint32_t spread = 0;
    shape->traits = (shape->traits & ~(common | TRAIT_EQUAL_BITS)) | (h->inter->traits & (common | TRAIT_EQUAL_BITS));
    shape->traits |= h->inter->traits & TRAIT_SIZE_DEPENDENT;
    shape->lanes = h->inter->lanes;
    shape->scratch = h->inter->scratch;
    for (int k = 0; k < h->kind_count; k++) {
        const struct shape *intra = h->kinds[k].shape;
        h->begin = intra->split > h->begin ? intra->split : h->begin;
        shape->traits &= intra->traits | ~common;
        shape->traits |= intra->traits & TRAIT_SIZE_DEPENDENT;
        spread = intra->rounds - intra->split > spread ? intra->rounds - intra->split : spread;
        shape->lanes = intra->lanes > shape->lanes ? intra->lanes : shape->lanes;
        shape->scratch = intra->scratch > shape->scratch ? intra->scratch : shape->scratch;
    }
    h->end = h->begin + h->inter->rounds;
    shape->chunks = h->pieces * h->inter->chunks;
    shape->rounds = h->end + spread;
    if (h->nodes.nodes == 1 || shape_has_halves(h->inter))
        shape->split = h->begin + h->inter->split;
}

static enum status refuse_inexact(const char *key, const struct spec *spec)
{
    if (spec_is_exact(spec))
        return STATUS_OK;
    return fail(STATUS_REFUSED, "hierarchical: %s=%s does not compute the sum", key, spec->algorithm->name);
}

static enum status compose(const struct shape_request *request, int sites, struct shape *shape)
{
    enum status status;
    struct spec intra = {}, inter = {};
    struct hierarchy *h;
    TRY(NEW_IN(&shape->memory, h, 1));
    h->region = &shape->memory;
    h->sites = sites;
    shape->state = h;
    TRY_TO(out, spec_nested(request, "intra", &intra));
    TRY_TO(out, spec_nested(request, "inter", &inter));
    TRY_TO(out, refuse_inexact("intra", &intra));
    TRY_TO(out, refuse_inexact("inter", &inter));
    TRY_TO(out, make_nodes(h, request));
    TRY_TO(out, make_members(h));
    TRY_TO(out, make_intra(h, &intra, request));
    TRY_TO(out, make_inter(h, &inter, request));
    TRY_TO(out, count_pieces(h));
    TRY_TO(out, make_teams(h));
    fill_shape(h, shape);
out:
    spec_release(&intra);
    spec_release(&inter);
    if (status < 0)
        hierarchical_release(shape);
    return status;
}

/* over=auto takes the nodes if the sizes of the sites do not suit the two algorithms. */
static enum status hierarchical_shape(const struct shape_request *request, struct shape *shape)
{
    const char *over = option_text(request->options, "over");
    const bool ignores = strcmp(over, "nodes") == 0 || option_text(request->options, "group") != nullptr;
    const int sites = ignores ? 0 : request->layout->sites;
    const enum status status = compose(request, sites, shape);
    return status == STATUS_REFUSED && sites > 0 && strcmp(over, "auto") == 0 ? compose(request, 0, shape) : status;
}

/* Describe the first node's intra-node schedule, and the inter-node schedule. */
static void hierarchical_describe(const struct shape *shape, struct text *text)
{
    const struct hierarchy *h = shape->state;
    struct text intra = {}, inter = {};
    const size_t before = text->length;
    if (h->sites > 0 && !h->nests)
        text_addf(text, "over %d sites", h->sites);
    if (shape_describe(intra_of(h, 0), &intra))
        text_addf(text, "%sintra %s", text->length > before ? "; " : "", text_string(&intra));
    if (shape_describe(h->inter, &inter))
        text_addf(text, "%sinter %s", text->length > before ? "; " : "", text_string(&inter));
    text_release(&intra);
    text_release(&inter);
}

const struct algorithm algorithm_hierarchical = {
    .name = "hierarchical",
    .aliases = "hier two-level two-level-hierarchical",
    .summary = "one algorithm within nodes and another between them",
    .source = "Horovod; BlueConnect (Cho et al. 2019)",
    .traits = TRAIT_ANY_SIZE | TRAIT_HALVES | TRAIT_EQUAL_BITS,
    .options = hierarchical_options,
    .shape = hierarchical_shape,
    .emit = hierarchical_emit,
    .owner = hierarchical_owner,
    .release = hierarchical_release,
    .describe = hierarchical_describe,
    .cost = hierarchical_cost,
};
