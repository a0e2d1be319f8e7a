/* solo.c - the transport of a single worker or a single node. It has no network, so posted receives never complete. */
#include <stdlib.h>

#include "base/clock.h"
#include "base/memory.h"
#include "comm/machine/idle.h"
#include "comm/transport/node.h"
#include "comm/transport/transport.h"

constexpr int YIELDS = 64; /* idle polls before wait() sleeps */

static void solo_close(struct transport *transport)
{
    if (transport != nullptr)
        node_close(transport->node);
    free(transport);
}

static enum status solo_send(struct transport *transport, int peer, uint64_t, const void *, size_t, struct transfer *)
{
    return fail(STATUS_USAGE, "%s: there is no network for a message to rank %d", transport->name, peer);
}

static enum status solo_receive(struct transport *, int, uint64_t, uint64_t, void *, size_t, struct transfer *)
{
    return STATUS_OK;
}

static enum status solo_progress(struct transport *, struct transfer **, size_t, size_t *count)
{
    *count = 0;
    return STATUS_OK;
}

/* A single worker has no messages to wait for. This is called only while a collective waits for the GPU. */
static void solo_wait(struct transport *, uint64_t ns, unsigned idle)
{
    if (idle_pause(&(struct idle_limits){.yields = YIELDS}, idle) > 0)
        clock_sleep_ns(ns);
}

static void solo_cancel(struct transport *, struct transfer *)
{
}

static void solo_describe(const struct transport *transport, struct text *text)
{
    text_addf(text, "%s, %s", transport->name,
              transport->node != nullptr ? "node memory yes, no libfabric" : "in order");
}

enum status solo_open(struct transport **transport)
{
    static const struct transport_ops ops = {.close = solo_close,
                                             .send = solo_send,
                                             .receive = solo_receive,
                                             .progress = solo_progress,
                                             .wait = solo_wait,
                                             .cancel = solo_cancel,
                                             .describe = solo_describe};
    TRY(NEW(*transport, 1));
    **transport = (struct transport){.ops = &ops, .name = "loopback", .size = 1};
    return STATUS_OK;
}

enum status solo_open_node(struct node *node, int rank, int size, struct transport **transport)
{
    TRY(solo_open(transport));
    **transport = (struct transport){.ops = (*transport)->ops, .name = "shm", .node = node, .rank = rank, .size = size};
    return STATUS_OK;
}
