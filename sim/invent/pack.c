/* pack.c - see pack.h. A chunk is summed towards its tree's root, and the sum returns along the same edges.
 *
 * Each tree is a cheap spanning tree (Prim), at prices that grow exponentially with the load of the earlier trees. This
 * is the method of multiplicative weights, as in Blink (Wang et al., MLSys 2020), with processors and latency added. */
#include "sim/invent/pack.h"

#include <math.h>

#include "base/event_queue.h"
#include "sim/route.h"

constexpr double TICK_S = 1e-12;  /* Times are whole ticks, so that equal sums are equal in any order. */
constexpr int EXPONENT_MOST = 30; /* keeps prices finite */
constexpr double LEAD = 2.0;      /* so many chunks per worker enter early */
constexpr int BACKOFF = 4; /* so many waiting messages try again whenever a link becomes free; the others try later */
enum { ROOT = -1, OUTSIDE = -2 };

/* The cost of one chunk from one worker to another. Its uses are the route's hops, and then the two processors. */
struct path {
    int hops;
    struct use {
        size_t resource;
        double ticks, rise; /* `rise` is the relative growth of the resource's price */
    } use[sizeof((struct sim_route *)nullptr)->hop / sizeof(struct hop) + 2];
    double ticks; /* until it has arrived */
    double delay; /* the factor on the price of all edges beyond this one */
};

/* One worker in one tree. */
struct vertex {
    int parent, waiting; /* `waiting` counts the children whose messages are not yet ordered */
    double delay, offer; /* while the tree grows: the product from the root, and the lowest price to join */
};

struct packer {
    const struct packing *packing;
    int workers;
    uint32_t chunks;
    size_t resources;                        /* the simulator's, and then each worker's processor */
    struct path *path;                       /* [from * workers + to] */
    struct vertex *vertex;                   /* [chunk * workers + worker] */
    double *load, *price, *free_at, *queued; /* of each resource */
    double add_ticks, add_rise;              /* of one chunk */
    double chunk_ticks;                      /* the highest load, per chunk */
    struct event_queue ready;
    struct region memory;
};

static struct path *path_of(const struct packer *p, int from, int to)
{
    return &p->path[from * p->workers + to];
}

static size_t processor(const struct packer *p, int worker)
{
    return p->resources - (size_t)(p->workers - worker);
}

static struct use use_of(const struct packer *p, size_t resource, double seconds)
{
    return (struct use){resource, round(seconds / TICK_S), expm1(fmin(seconds / p->packing->scale_s, EXPONENT_MOST))};
}

static void find_path(struct packer *p, int from, int to)
{
    const struct sim_request *network = p->packing->network;
    const struct platform *platform = network->platform;
    const struct exchange plain = {.fanout_s_per_byte = platform->fanout_s_per_byte};
    const double bytes = p->packing->bytes / p->chunks, segment = (double)sim_segment(network);
    const double segments = segment > 0 ? ceil(bytes / segment) : 1;
    struct path *path = path_of(p, from, to);
    struct sim_route route;
    double slowest = 0;
    route_find(network, network->layout, from, to, &route);
    for (path->hops = 0; path->hops < route.hops; path->hops++) {
        const struct hop *hop = &route.hop[path->hops];
        path->use[path->hops] = use_of(p, hop->resource, hop_occupies_s(&plain, hop, 0, bytes));
        slowest = fmax(slowest, path->use[path->hops].ticks);
    }
    path->use[path->hops] = use_of(p, processor(p, from), segments * platform->send_overhead_s);
    path->use[path->hops + 1] = use_of(p, processor(p, to), segments * platform->receive_overhead_s);
    path->ticks = slowest + round((route.latency_s + platform->send_overhead_s) / TICK_S);
    path->delay = exp(fmin(p->packing->haste * path->ticks * TICK_S / p->packing->scale_s, EXPONENT_MOST));
}

/* ---- trees ---- */

static double edge_price(const struct packer *p, const struct vertex *tree, int parent, int child)
{
    const struct path *both[] = {path_of(p, child, parent), path_of(p, parent, child)};
    double price = p->price[processor(p, parent)] * p->add_rise;
    for (int k = 0; k < 2; k++)
        for (int i = 0; i < both[k]->hops + 2; i++)
            price += p->price[both[k]->use[i].resource] * both[k]->use[i].rise;
    return price * tree[parent].delay * both[0]->delay;
}

static void add_load(struct packer *p, struct use use)
{
    p->load[use.resource] += use.ticks;
    p->price[use.resource] *= p->packing->stars ? 1 : 1 + use.rise;
}

/* Return the root of the cheapest star. */
static int choose_root(const struct packer *p, struct vertex *tree)
{
    int root = 0;
    for (int v = 0; v < p->workers; v++) {
        tree[v] = (struct vertex){.parent = OUTSIDE, .delay = 1};
        for (int child = 0; child < p->workers; child++)
            tree[v].offer += child != v ? edge_price(p, tree, v, child) : 0;
        root = tree[v].offer < tree[root].offer ? v : root;
    }
    for (int v = 0; v < p->workers; v++)
        tree[v].offer = INFINITY;
    return root;
}

static void attach(struct packer *p, struct vertex *tree, int child)
{
    int parent = OUTSIDE;
    double least = 0;
    for (int v = 0; v < p->workers; v++) {
        const double price = tree[v].parent != OUTSIDE ? edge_price(p, tree, v, child) : NAN;
        if (tree[v].parent != OUTSIDE && (parent == OUTSIDE || price < least)) {
            parent = v;
            least = price;
        }
    }
    const struct path *both[] = {path_of(p, child, parent), path_of(p, parent, child)};
    tree[child] = (struct vertex){.parent = parent, .delay = tree[parent].delay * both[0]->delay};
    tree[parent].waiting++;
    add_load(p, (struct use){processor(p, parent), p->add_ticks, p->add_rise});
    for (int k = 0; k < 2; k++)
        for (int i = 0; i < both[k]->hops + 2; i++)
            add_load(p, both[k]->use[i]);
}

/* An offer is not renewed when prices rise, which saves a factor of `workers`. It decides only who joins next. */
static void grow_tree(struct packer *p, struct vertex *tree)
{
    int newest = choose_root(p, tree);
    tree[newest].parent = ROOT;
    for (int size = 1; size < p->workers; size++) {
        int next = OUTSIDE;
        for (int v = 0; v < p->workers; v++) {
            if (tree[v].parent != OUTSIDE)
                continue;
            tree[v].offer = fmin(tree[v].offer, edge_price(p, tree, newest, v));
            next = next == OUTSIDE || tree[v].offer < tree[next].offer ? v : next;
        }
        attach(p, tree, next);
        newest = next;
    }
}

static void grow_trees(struct packer *p)
{
    double highest = 0;
    p->chunk_ticks = INFINITY;
    for (uint32_t c = 1; c <= p->packing->chunks; c++) {
        for (size_t i = 0; i < p->resources; i++)
            p->price[i] = exp((p->load[i] - highest) * TICK_S / p->packing->scale_s);
        grow_tree(p, &p->vertex[(c - 1) * (size_t)p->workers]);
        for (size_t i = 0; i < p->resources; i++)
            highest = fmax(highest, p->load[i]);
        const bool may_be_last = p->packing->keeps_chunks ? c == p->packing->chunks : 4 * c >= 3 * p->packing->chunks;
        if (may_be_last && highest / c <= p->chunk_ticks) {
            p->chunk_ticks = highest / c;
            p->chunks = c;
        }
    }
}

/* ---- order ---- */

/* Queue the message between a vertex and its parent. Of the messages that could start, the oldest chunk's goes first. */
static enum status offer(struct packer *p, double at, uint32_t chunk, int child, bool up)
{
    return event_queue_push(&p->ready, at, chunk, up, chunk * (uint32_t)p->workers + (uint32_t)child);
}

/* Queue the messages that a worker sends once it has its subtree's sum, or else the whole sum. */
static enum status pass_on(struct packer *p, double at, uint32_t chunk, int worker, bool up)
{
    const struct vertex *tree = &p->vertex[chunk * (size_t)p->workers];
    if (up && tree[worker].parent != ROOT)
        return offer(p, at, chunk, worker, true);
    for (int child = 0; child < p->workers; child++)
        if (tree[child].parent == worker)
            TRY(offer(p, at, chunk, child, false));
    return STATUS_OK;
}

/* Write a message if all its links are free, or else queue it again. */
static enum status try_message(struct packer *p, const struct event *event, struct text *file)
{
    const uint32_t chunk = event->record / (uint32_t)p->workers;
    const int child = (int)(event->record % (uint32_t)p->workers), parent = p->vertex[event->record].parent;
    const bool up = event->kind;
    const int from = up ? child : parent, to = up ? parent : child;
    const struct path *path = path_of(p, from, to);
    const struct use *last = path->use;
    const double at = event->time_s;
    for (int i = 1; i < path->hops; i++)
        last = p->free_at[path->use[i].resource] > p->free_at[last->resource] ? &path->use[i] : last;
    if (p->free_at[last->resource] > at)
        return offer(p, p->free_at[last->resource] + floor(p->queued[last->resource]++ / BACKOFF) * last->ticks, chunk,
                     child, up);
    text_addf(file, "%u %d %d\n", (unsigned)chunk, from, to);
    for (int i = 0; i < path->hops; i++) {
        p->free_at[path->use[i].resource] = at + path->use[i].ticks;
        p->queued[path->use[i].resource] = 0;
    }
    double *done = &p->free_at[processor(p, to)];
    if (!up)
        return pass_on(p, at + path->ticks, chunk, to, false);
    *done = later(*done, at + path->ticks) + p->add_ticks;
    return --p->vertex[chunk * (size_t)p->workers + (size_t)to].waiting == 0 ? pass_on(p, *done, chunk, to, true)
                                                                             : STATUS_OK;
}

/* Play the messages on the links. Late chunks enter late, so that few messages wait at a time. */
static enum status write_messages(struct packer *p, struct text *file)
{
    struct event event;
    for (uint32_t c = 0; c < p->chunks; c++)
        for (int v = 0; v < p->workers; v++)
            if (p->vertex[c * (size_t)p->workers + (size_t)v].waiting == 0)
                TRY(offer(p, round(later(0, c - LEAD * p->workers) * p->chunk_ticks), c, v, true));
    while (event_queue_pop(&p->ready, &event))
        TRY(try_message(p, &event, file));
    return text_check(file);
}

static enum status pack(struct packer *p, struct text *file)
{
    const struct platform *platform = p->packing->network->platform;
    const size_t workers = (size_t)p->workers;
    const bool beyond = platform_beyond_cache(platform, p->packing->bytes);
    const struct use add = use_of(p, 0,
                                  p->packing->bytes / p->chunks *
                                      (beyond ? platform->beyond.reduce_s_per_byte : platform->reduce_s_per_byte));
    p->add_ticks = add.ticks;
    p->add_rise = add.rise;
    p->resources = sim_resources(platform, p->packing->network->layout) + workers;
    TRY(NEW_IN(&p->memory, p->path, workers * workers));
    TRY(NEW_IN(&p->memory, p->vertex, workers * p->chunks));
    TRY(NEW_IN(&p->memory, p->load, p->resources));
    TRY(NEW_IN(&p->memory, p->price, p->resources));
    TRY(NEW_IN(&p->memory, p->free_at, p->resources));
    TRY(NEW_IN(&p->memory, p->queued, p->resources));
    for (int pair = 0; pair < p->workers * p->workers; pair++)
        if (pair / p->workers != pair % p->workers)
            find_path(p, pair / p->workers, pair % p->workers);
    grow_trees(p);
    text_addf(file, "chorale-trees 1\n# invented for %.0f bytes on platform %s, with nodes ", p->packing->bytes,
              platform->name);
    layout_describe(p->packing->network->layout, file);
    text_addf(file, "\nsize workers=%d chunks=%u\n", p->workers, (unsigned)p->chunks);
    return write_messages(p, file);
}

enum status pack_trees(const struct packing *packing, struct text *file)
{
    struct packer p = {.packing = packing, .workers = packing->network->layout->workers, .chunks = packing->chunks};
    const enum status status = pack(&p, file);
    event_queue_release(&p.ready);
    region_release(&p.memory);
    return status;
}
