/* node_links.c - see node_links.h. Rank 0 creates the clocks in a nameless file, which the others open through /proc. */
#define _GNU_SOURCE /* memfd_create */
#include "comm/transport/node_links.h"

#include <fcntl.h>
#include <math.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/memory.h"
#include "comm/bootstrap/job.h"
#include "comm/machine/host.h"

constexpr double BURST_BYTES = 256.0 * 1024;
constexpr double MOST_CREDIT_NS = 4e6;

struct node_links {
    struct link_clocks *clocks; /* one per node */
    size_t bytes;               /* of `clocks` */
    const struct layout *layout;
    int rank;
    double ns_per_byte;
};

/* Where a worker runs, and for rank 0, where its file is. */
struct whereabouts {
    uint64_t machine, inode;
    int32_t pid, descriptor;
};

/* Leaves links->clocks NULL on failure. */
static void map_clocks(struct node_links *links, const struct whereabouts *first)
{
    char path[64];
    struct stat facts;
    (void)snprintf(path, sizeof path, "/proc/%d/fd/%d", first->pid, first->descriptor);
    if (stat(path, &facts) != 0 || facts.st_ino != first->inode || facts.st_size != (off_t)links->bytes)
        return; /* In another pid namespace, this is the file of an unrelated process. */
    const int file = open(path, O_RDWR | O_CLOEXEC);
    if (file < 0)
        return;
    void *memory = mmap(nullptr, links->bytes, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    links->clocks = memory != MAP_FAILED ? memory : nullptr;
    (void)close(file);
}

static enum status share_clocks(struct job *job, struct node_links *links, int file)
{
    struct host_identity identity;
    struct stat facts = {};
    struct whereabouts *all = nullptr;
    bool *mapped = nullptr;
    enum status status;
    host_identify(&identity);
    if (file >= 0 && ftruncate(file, (off_t)links->bytes) == 0)
        (void)fstat(file, &facts);
    const struct whereabouts mine = {identity.machine, facts.st_ino, getpid(), file};
    TRY_TO(done, NEW(all, (size_t)job_size(job)));
    TRY_TO(done, NEW(mapped, (size_t)job_size(job)));
    TRY_TO(done, job_allgather(job, &mine, sizeof mine, all));
    if (all[0].machine == mine.machine)
        map_clocks(links, &all[0]);
    const bool here = links->clocks != nullptr;
    TRY_TO(done, job_allgather(job, &here, sizeof here, mapped));
    for (int rank = 0; rank < job_size(job) && status == STATUS_OK; rank++)
        if (!mapped[rank])
            status = fail(STATUS_USAGE,
                          "--inject: node-bandwidth=: rank %d shares no memory with rank 0: run all workers on one "
                          "machine, or use bandwidth=",
                          rank);
done:
    free(all);
    free(mapped);
    return status;
}

enum status node_links_open(struct job *job, double bytes_per_s, struct node_links **links)
{
    *links = nullptr;
    if (job_layout(job)->nodes == 1 && job_generation(job) == 0)
        return fail(STATUS_USAGE, "--inject: node-bandwidth=: all workers are on one node: give them different values "
                                  "of CHORALE_NODE, or use bandwidth=");
    TRY(NEW(*links, 1));
    **links = (struct node_links){.layout = job_layout(job), .rank = job_rank(job), .ns_per_byte = 1e9 / bytes_per_s};
    (*links)->bytes = (size_t)job_layout(job)->nodes * sizeof(struct link_clocks);
    const int file = job_rank(job) == 0 ? memfd_create("chorale-links", MFD_CLOEXEC) : -1;
    const enum status status = share_clocks(job, *links, file);
    if (file >= 0)
        (void)close(file);
    if (status < 0) {
        node_links_close(*links);
        *links = nullptr;
    }
    return status;
}

void node_links_close(struct node_links *links)
{
    if (links != nullptr && links->clocks != nullptr)
        (void)munmap(links->clocks, links->bytes);
    free(links);
}

/* Occupy one direction of a link for `length_ns`, from `earliest_ns` on. Returns the end of that time. */
static uint64_t occupy(_Atomic uint64_t *idle_ns, uint64_t earliest_ns, uint64_t length_ns)
{
    uint64_t before = atomic_load(idle_ns), after;
    do
        after = (before > earliest_ns ? before : earliest_ns) + length_ns;
    while (!atomic_compare_exchange_weak(idle_ns, &before, after));
    return after;
}

uint64_t link_clocks_book(struct link_clocks *from, struct link_clocks *to, double ns_per_byte, size_t bytes,
                          uint64_t now_ns)
{
    const uint64_t credit_ns = (uint64_t)fmin(BURST_BYTES * ns_per_byte, MOST_CREDIT_NS);
    const uint64_t earliest_ns = now_ns > credit_ns ? now_ns - credit_ns : 0;
    const uint64_t length_ns = (uint64_t)((double)bytes * ns_per_byte);
    const uint64_t out_ns = occupy(&from->out_ns, earliest_ns, length_ns);
    const uint64_t in_ns = occupy(&to->in_ns, earliest_ns, length_ns);
    const uint64_t due_ns = out_ns > in_ns ? out_ns : in_ns;
    return due_ns > now_ns ? due_ns : now_ns;
}

uint64_t node_links_book(struct node_links *links, int peer, size_t bytes, uint64_t now_ns)
{
    struct link_clocks *from = &links->clocks[links->layout->node_of[links->rank]];
    struct link_clocks *to = &links->clocks[links->layout->node_of[peer]];
    return from == to ? now_ns : link_clocks_book(from, to, links->ns_per_byte, bytes, now_ns);
}
