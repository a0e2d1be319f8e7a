/* fabric_node.c - chorale's own shared memory (node.h) beside a libfabric transport, or in place of one. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/layout.h"
#include "base/memory.h"
#include "comm/bootstrap/job.h"
#include "comm/transport/fabric/fabric_internal.h"

/* Copy a list such as "2+1+1+2". If it is too long, truncate it to "2+1+...". */
static void copy_list(char *to, size_t size, const char *from)
{
    static const char more[] = "...";
    (void)snprintf(to, size, "%s", from);
    if (strlen(from) < size)
        return;
    char *end = to + size - sizeof more;
    while (end > to && end[-1] != '+')
        end--;
    memcpy(end, more, sizeof more);
}

static int workers_at(const struct layout *layout, int node)
{
    int workers = 0;
    for (int rank = 0; rank < layout->workers; rank++)
        workers += layout->node_of[rank] == node;
    return workers;
}

/* True if all workers of the node have attached to each other's memory. */
static bool node_usable(const struct layout *layout, int node, const int32_t *attached)
{
    for (int rank = 0; rank < layout->workers; rank++)
        if (layout->node_of[rank] == node && attached[rank] == 0)
            return false;
    return workers_at(layout, node) > 1 || layout->nodes == 1;
}

/* Enable shared memory on each node whose workers could all map it. Update the transport's name, as in "shm+tcp". */
static void node_settle(struct fabric *fabric, const struct layout *layout, const int32_t *attached, struct node **node)
{
    const int here = layout->node_of[fabric->transport.rank];
    struct text nodes = {};
    bool every = true;
    for (int n = 0; n < layout->nodes && layout->nodes > 1; n++) {
        const bool usable = node_usable(layout, n, attached);
        fabric->transport.mixed = fabric->transport.mixed || usable;
        every = every && (usable || workers_at(layout, n) == 1);
        text_addf(&nodes, "%s%d", n > 0 ? "+" : "", usable ? workers_at(layout, n) : 1);
    }
    if (every) { /* describe the layout as nodes x workers, such as 2x4 */
        text_release(&nodes);
        layout_describe(layout, &nodes);
    }
    if (fabric->transport.mixed) {
        copy_list(fabric->nodes, sizeof fabric->nodes, text_string(&nodes));
        (void)snprintf(fabric->name, sizeof fabric->name, FABRIC_WITH_NODE "%.59s", fabric->network);
    }
    text_release(&nodes);
    if (*node == nullptr || !node_usable(layout, here, attached))
        return;
    fabric->transport.node = *node;
    *node = nullptr;
    if (fabric->family != FAMILY_SHARED_MEMORY && layout->nodes == 1) { /* all data uses our shared memory */
        (void)snprintf(fabric->name, sizeof fabric->name, "shm");
        fabric->transport.segment = 0;
        fabric->transport.window = fabric->transport.ahead = 0;
        fabric_close_endpoints(fabric, 1);
    }
}

/* Map the memory of each node's workers, and gather in `attached` which workers succeeded. All workers must call this,
 * even those that are alone on their node or not `willing`. The caller closes *node, even on failure. */
static enum status node_join(struct job *job, bool willing, struct node **node, int32_t *attached)
{
    const struct layout *layout = job_layout(job);
    const int rank = job_rank(job), size = job_size(job);
    struct node_address mine = {.magic = 0}, *records;
    enum status status;
    TRY(NEW(records, (size_t)size));
    if (willing && workers_at(layout, layout->node_of[rank]) > 1 && host_may_write(TRANSPORT_SHM_BYTES))
        /* A failure is not fatal. It leaves mine.magic at 0, and this node's workers then use libfabric instead. */
        (void)node_create(rank, size, layout->node_of, job_is_crowded(job), node, &mine);
    if (*node != nullptr)
        node_set_names(*node, job_names(job));
    TRY_TO(done, job_allgather(job, &mine, sizeof mine, records));
    const int32_t ok = *node != nullptr && node_attach(*node, records) == STATUS_OK;
    status = job_allgather(job, &ok, sizeof ok, attached);
done:
    free(records);
    return status;
}

enum status fabric_add_node(struct fabric *fabric, struct job *job)
{
    struct node *node = nullptr;
    int32_t *attached;
    TRY(NEW(attached, (size_t)job_size(job)));
    const enum status status = node_join(job, true, &node, attached);
    if (status == STATUS_OK)
        node_settle(fabric, job_layout(job), attached, &node);
    node_close(node);
    free(attached);
    return status;
}

enum status fabric_open_node(const struct fabric_request *request, struct transport **transport)
{
    struct job *job = request->job;
    struct node *node = nullptr;
    int32_t *attached;
    TRY(NEW(attached, (size_t)job_size(job)));
    enum status status = node_join(job, !request->bypasses_node, &node, attached);
    const bool usable = job_size(job) == 1 ? !request->bypasses_node : node_usable(job_layout(job), 0, attached);
    if (status == STATUS_OK)
        status = usable ? solo_open_node(node, job_rank(job), job_size(job), transport) : STATUS_AGAIN;
    if (status == STATUS_OK)
        (*transport)->names = job_names(job);
    else
        node_close(node);
    free(attached);
    return status;
}
