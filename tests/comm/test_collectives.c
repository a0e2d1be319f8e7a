/* test_collectives.c - the executor runs broadcast, allgather and reduce-scatter. */
#include <stdio.h>

#include "algos/spec.h"
#include "comm/collective/comm.h"
#include "tests/base/expect.h"
#include "tests/comm/support_loopback.h"

enum { MOST = 7, LONGEST = 40001 };

static struct comm *comm[MOST];
static int workers;
static int32_t memory[2][MOST][MOST * LONGEST + 1];

/* Run from memory[0] to memory[out], starting `offset` bytes into each vector. */
static void run(const char *name, size_t count, size_t offset, int out)
{
    struct spec spec;
    struct layout layout;
    struct shape *shape;
    struct collective *call[MOST];
    EXPECT_OK(spec_parse_collective(name, &spec));
    EXPECT_OK(layout_flat(workers, &layout));
    EXPECT_OK(spec_shape(&spec, &layout, 0, 0, &shape));
    for (int r = 0; r < workers; r++) {
        const struct collective_request request = {.team = comm_world(comm[r]),
                                                   .shape = shape,
                                                   .name = name,
                                                   .count = count,
                                                   .dtype = DTYPE_I32,
                                                   .op = REDUCE_AVG};
        EXPECT_OK(collective_create(&request, &call[r]));
        EXPECT_OK(collective_start(call[r], (char *)memory[0][r] + offset, (char *)memory[out][r] + offset));
    }
    for (int r = 0, done = 0; done < workers; r = (r + 1) % workers) {
        const enum status status = collective_test(call[r]);
        if (status < 0)
            cr_assert_fail("%s: %s", name, status_message());
        done = status == STATUS_OK ? done + 1 : 0;
    }
    for (int r = 0; r < workers; r++)
        collective_destroy(call[r]);
    shape_destroy(shape);
    layout_release(&layout);
    spec_release(&spec);
}

static unsigned char byte_of(size_t rank, size_t i)
{
    return (unsigned char)((31 * rank + i) % 251);
}

/* Part k must come from worker first + k. The vectors have odd addresses, and a guard byte follows them. */
static void check_copies(const char *name, size_t first, size_t part, size_t count, int out)
{
    size_t wrong = 0;
    for (int r = 0; r < workers; r++) {
        memset(memory[out][r], 255, count + 2);
        for (size_t i = 0; i < count; i++)
            ((unsigned char *)memory[0][r])[1 + i] = byte_of((size_t)r, i);
    }
    run(name, count, 1, out);
    for (int r = 0; r < workers; r++)
        for (size_t i = 0; i <= count; i++)
            wrong += ((unsigned char *)memory[out][r])[1 + i] != (i < count ? byte_of(first + i / part, i) : 255);
    cr_expect_eq(wrong, 0, "%s of %zu bytes on %d workers", name, count, workers);
}

static void check_means(int part, int out)
{
    size_t wrong = 0;
    for (int r = 0; r < workers; r++)
        for (int i = 0; i < workers * part; i++)
            memory[0][r][i] = (2 * r + 1) * (i + 1);
    run("reduce-scatter", (size_t)workers * (size_t)part, 0, out);
    for (int i = 0; i < workers * part; i++)
        wrong += memory[out][i / part][i] != workers * (i + 1);
    cr_expect_eq(wrong, 0, "parts of %d on %d workers", part, workers);
}

static void check_sizes(void)
{
    static const size_t parts[] = {0, 1, 3, 1023, 8193, LONGEST};
    for (int i = 0; i < 12; i++) {
        const size_t part = parts[i / 2];
        char name[40];
        snprintf(name, sizeof name, "broadcast:root=%d", i % workers);
        check_copies(name, (size_t)(i % workers), part, part, i % 2);
        check_copies("allgather", 0, part, (size_t)workers * part, i % 2);
        check_means((int)part, i % 2);
    }
}

Test(collectives, deliver_any_byte_count_in_and_out_of_place, .timeout = 200)
{
    for (enum loopback_mode mode = LOOPBACK_DELAYED; mode <= LOOPBACK_HOSTS; mode++)
        for (workers = 1; workers <= MOST; workers += workers < 3 ? 1 : 2) {
            struct transport *transports[MOST];
            EXPECT_OK(loopback_open(workers, mode, 1, transports));
            for (int r = 0; r < workers; r++)
                EXPECT_OK(comm_open(&(struct comm_request){.transport = transports[r], .segment = 16384}, &comm[r]));
            check_sizes();
            for (int r = 0; r < workers; r++)
                comm_close(comm[r]);
        }
}
