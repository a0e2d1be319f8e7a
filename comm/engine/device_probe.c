/* device_probe.c - tests whether the workers of a node can read each other's device memory (device_link.h).
 *
 * With an IOMMU or a faulty driver, an import can succeed and then deliver wrong data (pytorch/pytorch#84803). So each
 * worker exports a pattern, and its neighbours read it by a copy and by a kernel. If one read fails, that node uses
 * pinned host memory. CHORALE_CUDA_IPC=0 has the same effect, and makes no import.
 *
 * Many PCIe cards have no peer access at all. Their node uses pinned memory too, but without a warning, because the
 * user has nothing to fix. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/rng.h"
#include "comm/bootstrap/environment.h"
#include "comm/bootstrap/job.h"
#include "comm/engine/device_link.h"

enum { WORDS = 1024, BYTES = WORDS * sizeof(uint32_t), POLL_NS = 20000 };

struct offer {
    int64_t pid;
    uint64_t exported; /* 0: `handle` is invalid */
    struct device_export handle;
    unsigned char gpu[DEVICE_IDENTITY_BYTES];
};

struct verdict {
    char reason[DEVICE_REASON_BYTES];       /* why this worker cannot use IPC; empty if it can */
    int32_t peers[PEER_ACCESS_MISSING + 1]; /* its neighbours on other GPUs, counted by enum peer_access */
};

struct probe {
    struct device_link *link;
    struct region memory;
    struct device_queue *queue;
    struct device_event *event;
    void *pattern, *result; /* device memory */
    void *host;             /* pinned memory */
    struct verdict mine;
};

static bool is_near(const struct device_link *link, int peer)
{
    return link->request.node != nullptr && (!link->request.transport->mixed || node_has(link->request.node, peer));
}

static uint32_t pattern_word(int rank, size_t i)
{
    return (uint32_t)rng_u64((uint64_t)rank, i) >> 2; /* the sum of two words fits into an int32_t */
}

static enum status copy_and_wait(const struct probe *probe, void *to, const void *from)
{
    const struct device_ops *ops = probe->link->device->ops;
    const double deadline = probe->link->request.deadline, began = clock_seconds();
    enum status status;
    TRY(ops->copy(probe->queue, to, from, BYTES));
    TRY(ops->record(probe->queue, probe->event));
    while ((status = ops->query(probe->event)) == STATUS_AGAIN) {
        if (clock_seconds() - began > deadline)
            return fail(STATUS_TIMEOUT, "the GPU has not finished a copy within %g s", deadline);
        clock_sleep_ns(POLL_NS);
    }
    return status;
}

/* Check `result`: it must hold the peer's pattern, plus this worker's if `summed` is set. */
static enum status compare(struct probe *probe, int peer, bool summed)
{
    const int rank = probe->link->request.transport->rank;
    const uint32_t *word = probe->host;
    bool equal = true;
    TRY(copy_and_wait(probe, probe->host, probe->result));
    for (size_t i = 0; i < WORDS; i++)
        equal = equal && word[i] == pattern_word(peer, i) + (summed ? pattern_word(rank, i) : 0);
    if (!equal && probe->mine.reason[0] == '\0')
        snprintf(probe->mine.reason, sizeof probe->mine.reason,
                 "a %s on rank %d read wrong data from rank %d's GPU; check the IOMMU and the driver",
                 summed ? "kernel" : "copy", rank, peer);
    return STATUS_OK;
}

static enum status read_pattern(struct probe *probe, int peer, const void *theirs)
{
    const struct device_ops *ops = probe->link->device->ops;
    const struct device_term term = {.data = theirs, .divisor = 1};
    TRY(ops->copy(probe->queue, probe->result, theirs, BYTES));
    TRY(compare(probe, peer, false));
    TRY(ops->reduce(probe->queue, DTYPE_I32, REDUCE_SUM, probe->result, probe->pattern, &term, 1, WORDS));
    return compare(probe, peer, true);
}

static void ask_for_peer_access(struct probe *probe, int peer, const struct offer *offer)
{
    struct device *device = probe->link->device;
    const bool shares_gpu = memcmp(offer->gpu, device->identity, sizeof offer->gpu) == 0;
    if (shares_gpu || device->ops->peer_access == nullptr)
        return;
    const enum peer_access access = device->ops->peer_access(device, offer->gpu);
    probe->mine.peers[access]++;
    if (access == PEER_ACCESS_MISSING)
        snprintf(probe->mine.reason, sizeof probe->mine.reason, "the GPUs of ranks %d and %d have no peer access",
                 probe->link->request.transport->rank, peer);
}

static enum status try_neighbour(struct probe *probe, int peer, const struct offer *offer)
{
    struct device *device = probe->link->device;
    void *theirs = nullptr;
    if (offer->exported == 0 || offer->pid == getpid()) /* The owner reports the first. The second needs no import. */
        return STATUS_OK;
    if (device->ops->import_memory(device, &offer->handle, &theirs) < 0) {
        const bool sees_all_gpus = probe->mine.peers[PEER_ACCESS_UNKNOWN] == 0;
        snprintf(probe->mine.reason, sizeof probe->mine.reason, "rank %d cannot open rank %d's GPU memory: %.120s; %s",
                 probe->link->request.transport->rank, peer, status_message(),
                 sees_all_gpus ? "start a node's workers in one container" : "with Slurm, use --gpus-per-node");
        return STATUS_OK;
    }
    const enum status status = read_pattern(probe, peer, theirs);
    if (status < 0) /* Releasing the import could wait for a stuck GPU. */
        return fail_context(status, "reading rank %d's GPU memory failed, so try CHORALE_CUDA_IPC=0", peer);
    device->ops->import_release(device, theirs);
    return STATUS_OK;
}

static void warn(const struct device_link *link, const char *reason)
{
    char line[DEVICE_REASON_BYTES + 80];
    snprintf(line, sizeof line, "no CUDA IPC on this node, so GPU data passes through pinned memory: %s", reason);
    if (link->request.note != nullptr)
        link->request.note(link->request.context, line);
}

static enum peer_access peer_access_of_job(const struct verdict *all, int size)
{
    bool is_present = false, is_unknown = false;
    for (int r = 0; r < size; r++) {
        if (all[r].peers[PEER_ACCESS_MISSING] > 0)
            return PEER_ACCESS_MISSING;
        is_present |= all[r].peers[PEER_ACCESS_PRESENT] > 0;
        is_unknown |= all[r].peers[PEER_ACCESS_UNKNOWN] > 0;
    }
    return is_present && !is_unknown ? PEER_ACCESS_PRESENT : PEER_ACCESS_UNKNOWN;
}

/* Keep the first reason of this node, or else the first of the job. The lowest failing rank of a node warns, unless the
 * node lacks peer access, or that rank has `offered` nothing: IPC is then turned off, or the device has none. */
static void decide(struct device_link *link, const struct verdict *all, bool offered)
{
    const struct transport *transport = link->request.transport;
    int first = -1, near = -1;
    bool lacks_access = false;
    for (int r = transport->size - 1; r >= 0; r--) {
        if (all[r].reason[0] != '\0') {
            first = r;
            near = is_near(link, r) ? r : near;
            lacks_access |= is_near(link, r) && all[r].peers[PEER_ACCESS_MISSING] > 0;
        }
    }
    link->shares = link->request.node != nullptr && near < 0;
    link->peer_access = peer_access_of_job(all, transport->size);
    if (first >= 0)
        snprintf(link->no_ipc, sizeof link->no_ipc, "%.*s", DEVICE_REASON_BYTES - 1,
                 all[near >= 0 ? near : first].reason);
    if (near == transport->rank && offered && !lacks_access)
        warn(link, link->no_ipc);
}

static enum status try_neighbours(struct probe *probe, const struct offer *mine)
{
    const struct device_ops *ops = probe->link->device->ops;
    struct device_link *link = probe->link;
    struct job *job = link->request.job;
    struct offer *offers;
    struct verdict *verdicts;
    TRY(NEW_IN(&probe->memory, offers, (size_t)job_size(job)));
    TRY(NEW_IN(&probe->memory, verdicts, (size_t)job_size(job)));
    TRY(ops->alloc(link->device, BYTES, &probe->result));
    TRY(ops->host_alloc(link->device, BYTES, &probe->host));
    TRY(ops->event_create(link->device, &probe->event));
    for (size_t i = 0; i < WORDS; i++)
        ((uint32_t *)probe->host)[i] = pattern_word(job_rank(job), i);
    TRY(copy_and_wait(probe, probe->pattern, probe->host));
    TRY(job_allgather(job, mine, sizeof *mine, offers));
    for (int r = 0; r < job_size(job); r++)
        if (is_near(link, r))
            ask_for_peer_access(probe, r, &offers[r]);
    for (int r = 0; r < job_size(job) && probe->mine.reason[0] == '\0'; r++)
        if (is_near(link, r))
            TRY(try_neighbour(probe, r, &offers[r]));
    TRY(job_allgather(job, &probe->mine, sizeof probe->mine,
                      verdicts)); /* also: no neighbour reads `pattern` any more */
    decide(link, verdicts, mine->exported != 0);
    return STATUS_OK;
}

static enum status make_offer(struct probe *probe, struct offer *offer)
{
    struct device *device = probe->link->device;
    const char *setting = environment_variable("CHORALE_CUDA_IPC");
    const int rank = probe->link->request.transport->rank;
    if (setting != nullptr && strcmp(setting, "0") != 0 && strcmp(setting, "1") != 0)
        return fail(STATUS_USAGE, "CHORALE_CUDA_IPC=%.40s: use 0 or 1", setting);
    TRY(device->ops->alloc(device, BYTES, &probe->pattern));
    if (setting != nullptr && strcmp(setting, "0") == 0)
        snprintf(probe->mine.reason, sizeof probe->mine.reason, "rank %d has CHORALE_CUDA_IPC=0", rank);
    else if (device->ops->export_memory(device, probe->pattern, &offer->handle) != STATUS_OK)
        snprintf(probe->mine.reason, sizeof probe->mine.reason, "rank %d: %.200s", rank, status_message());
    memcpy(offer->gpu, device->identity, sizeof offer->gpu);
    offer->exported = probe->mine.reason[0] == '\0';
    return STATUS_OK;
}

enum status device_share(struct device_link *link)
{
    struct node *node = link->request.node;
    const struct device_ops *ops = link->device->ops;
    struct probe probe = {.link = link, .queue = link->side[SIDE_WORK].queue};
    struct offer offer = {.pid = getpid()};
    if (node == nullptr && !link->request.transport->mixed)
        return STATUS_OK;
    if (node != nullptr)
        node_use_device(node, link->device);
    enum status status = make_offer(&probe, &offer);
    if (status >= 0 && link->request.job != nullptr)
        status = try_neighbours(&probe, &offer);
    else /* Without a job, all workers are in this process. */
        link->shares = node != nullptr && offer.exported != 0;
    region_release(&probe.memory);
    link->stuck = status == STATUS_TIMEOUT;
    if (link->stuck)
        return status;
    ops->event_destroy(probe.event);
    ops->host_free(link->device, probe.host);
    ops->free(link->device, probe.result);
    ops->free(link->device, probe.pattern);
    return status;
}
