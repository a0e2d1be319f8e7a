/* worker_verbs.c - a worker of tests/system/verbs.sh, on two nodes of two workers. It compares the adapters' own packet
 * counters with the bytes that must cross between the nodes, and reduces a read-only vector. */
#define _DEFAULT_SOURCE /* MAP_ANONYMOUS, usleep */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "comm/library/chorale.h"

enum { BYTES = 2 << 20, COUNT = BYTES / sizeof(int32_t), PACKET_BYTES = 4096, COUNTER_CACHE_US = 50000 };

static int32_t output[COUNT];

static void require(bool condition, const char *what)
{
    if (condition)
        return;
    printf("%s (%s)\n", what, chorale_error());
    exit(1); /* NOLINT(concurrency-mt-unsafe): only this thread exits */
}

/* Collective. Return the packets that both adapters have sent. */
static long count_packets(chorale_group *group)
{
    long sum = 0;
    require(chorale_barrier(group, nullptr) == CHORALE_OK, "barrier");
    (void)usleep(COUNTER_CACHE_US);
    for (int adapter = 0; adapter < 2; adapter++) {
        char path[96], line[32] = "";
        (void)snprintf(path, sizeof path, "/sys/class/infiniband/rxe%d/ports/1/hw_counters/sent_pkts", adapter);
        FILE *file = fopen(path, "r");
        require(file != nullptr && fgets(line, sizeof line, file) != nullptr, path);
        (void)fclose(file);
        sum += strtol(line, nullptr, 10);
    }
    require(chorale_barrier(group, nullptr) == CHORALE_OK, "barrier");
    return sum;
}

/* `vectors` is the traffic of both directions together. Rendezvous and acknowledgements add about a tenth. */
static void reduce(chorale_group *group, const char *spec, const int32_t *input, long vectors)
{
    const long before = count_packets(group), due = vectors * BYTES / PACKET_BYTES;
    memset(output, 0, sizeof output);
    require(chorale_allreduce(group, spec, input, output, COUNT, CHORALE_I32, CHORALE_SUM, nullptr) == CHORALE_OK,
            spec);
    const long sent = count_packets(group) - before;
    for (int32_t i = 0; i < COUNT; i++)
        require(output[i] == (1 + 2 + 3 + 4) * i, "a sum is wrong");
    if (chorale_rank(group) == 0)
        printf("%s: the adapters sent %ld packets, and the payload between the nodes fills %ld\n", spec, sent, due);
    require(sent >= due && sent <= due + due / 5, "the adapters carried another share");
}

int main(void)
{
    chorale_group *group = nullptr;
    require(chorale_open(nullptr, &group) == CHORALE_OK && chorale_size(group) == 4, "open a group of four");
    require(strstr(chorale_describe(group), "verbs") != nullptr, chorale_describe(group));
    int32_t *input = mmap(nullptr, BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    require(input != MAP_FAILED, "mmap");
    for (int32_t i = 0; i < COUNT; i++)
        input[i] = (chorale_rank(group) + 1) * i;
    require(mprotect(input, BYTES, PROT_READ) == 0, "mprotect");
    reduce(group, "ring", input, 3); /* Two links cross, with 2 (4 - 1) / 4 vectors each. They read the input itself. */
    reduce(group, "hierarchical", input, 2);
    require(chorale_close(group) == CHORALE_OK, "close");
    return 0;
}
