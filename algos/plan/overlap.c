/* overlap.c - see overlap.h. */
#include "algos/plan/overlap.h"

#include "algos/codec.h"
#include "algos/plan/bucket.h"
#include "algos/schedule.h"

/* A forward pass takes about a third of both passes, so it can hide a third of the bytes. */
constexpr int FORWARD_SHARE = 3;
/* Short buckets spend most of their time on latencies. So many bytes of them keep 16 nodes with 25 Gbit/s busy. */
constexpr size_t BYTES_IN_FLIGHT = (size_t)1 << 20;
enum { IN_FLIGHT_LEAST = 2, IN_FLIGHT_MOST = 4 };

const char *overlap_name(enum overlap overlap)
{
    static const char *const name[] = {"none", "bucket", "forward"};
    return name[overlap];
}

/* ---- the order of the buckets ---- */

/* The postponed buckets fill the places [first, end) from the back, which leaves them in forward order. */
static void order_fragment(const struct bucket *bucket, size_t first, size_t end, size_t *order)
{
    size_t front = first, back = end;
    size_t produced = 0, postponed = 0;
    for (size_t b = first; b < end; b++) {
        produced += bucket[b].count;
        const bool mostly_fits = postponed + bucket[b].count / 2 <= produced / FORWARD_SHARE;
        if (mostly_fits) {
            postponed += bucket[b].count;
            order[--back] = b;
        } else {
            order[front++] = b;
        }
    }
}

void overlap_order(const struct bucket *bucket, size_t buckets, size_t *order)
{
    size_t first = 0;
    for (size_t end = 1; end <= buckets; end++) {
        if (end < buckets && bucket[end].fragment == bucket[first].fragment)
            continue;
        order_fragment(bucket, first, end, order);
        first = end;
    }
}

/* ---- the collectives in flight ---- */

/* What the workers behind rank 0's outermost link do in one round. */
struct link_use {
    struct sink sink;
    const struct layout *layout;
    bool has_ops, has_messages, sends_out;
};

/* The outermost link is that of rank 0's site, or else of its node. Within a single node, it is rank 0's own. */
static bool is_behind_link(const struct layout *layout, int rank)
{
    if (layout->sites > 0)
        return layout->site_of[rank] == 0;
    return layout->nodes > 1 ? layout->node_of[rank] == 0 : rank == 0;
}

static enum status note_op(struct sink *sink, const struct op *op)
{
    struct link_use *use = (struct link_use *)sink;
    const bool sends = op->kind == OP_SEND && op->peer >= 0 && op->peer < use->layout->workers;
    use->has_ops = true;
    use->has_messages |= op_is_message(op);
    use->sends_out |= sends && !is_behind_link(use->layout, op->peer);
    return STATUS_OK;
}

static enum status link_idles(const struct shape *shape, const struct layout *layout, uint32_t round, bool *idles)
{
    struct link_use use = {.layout = layout};
    for (int rank = 0; rank < shape->workers && !use.sends_out; rank++) {
        use.sink = (struct sink){.op = note_op, .round = round};
        if (is_behind_link(layout, rank))
            TRY(shape->algorithm->emit(shape, rank, round, &use.sink));
    }
    const bool only_computes = use.has_ops && !use.has_messages;
    *idles = !use.sends_out && !only_computes;
    return STATUS_OK;
}

enum status overlap_in_flight(const struct shape *shape, const struct layout *layout, const struct wire_format *wire,
                              size_t count, unsigned *most)
{
    const size_t bytes = wire != nullptr ? wire_format_bound(wire, count) : count * sizeof(float);
    bool idles = false;
    for (uint32_t round = 0; round < shape->rounds && !idles; round++)
        TRY(link_idles(shape, layout, round, &idles));
    *most = idles ? IN_FLIGHT_LEAST : 1;
    while (idles && *most < IN_FLIGHT_MOST && *most * bytes < BYTES_IN_FLIGHT)
        ++*most;
    return STATUS_OK;
}
