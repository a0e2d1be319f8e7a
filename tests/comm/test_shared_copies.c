/* test_shared_copies.c - vectors that workers of a node exchange through copies in shared memory. */
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>

#include "algos/spec.h"
#include "comm/collective/comm.h"
#include "tests/base/expect.h"
#include "tests/comm/support_loopback.h"

static struct comm *comm[2];
static struct collective *collective[2];
static struct shape *shape;

static void pair_open(size_t count)
{
    struct transport *transports[2];
    struct spec spec;
    struct layout layout;
    EXPECT_OK(loopback_open(2, LOOPBACK_NODE, 1, transports));
    EXPECT_OK(spec_parse("ring", &spec));
    EXPECT_OK(layout_flat(2, &layout));
    EXPECT_OK(spec_shape(&spec, &layout, 0, 0, &shape));
    layout_release(&layout);
    spec_release(&spec);
    for (int r = 0; r < 2; r++) {
        const struct comm_request request = {
            .transport = transports[r], .segment = 256 << 10, .window = 2, .deadline = 200};
        EXPECT_OK(comm_open(&request, &comm[r]));
        const struct collective_request call = {
            .team = comm_world(comm[r]), .shape = shape, .name = "ring", .count = count, .dtype = DTYPE_I32};
        EXPECT_OK(collective_create(&call, &collective[r]));
    }
}

static void pair_close(void)
{
    for (int r = 0; r < 2; r++) {
        collective_destroy(collective[r]);
        comm_close(comm[r]);
    }
    shape_destroy(shape);
}

/* Sums in place. Each worker checks its vector and overwrites it as soon as its own call has ended. */
static enum status pair_sum(int32_t *vector[2], size_t count)
{
    enum status state[2] = {STATUS_AGAIN, STATUS_AGAIN};
    for (int r = 0; r < 2; r++) {
        for (size_t i = 0; i < count; i++)
            vector[r][i] = (int32_t)i * (r + 1);
        TRY(collective_start(collective[r], vector[r], vector[r]));
    }
    for (int r = 0; state[0] != STATUS_OK || state[1] != STATUS_OK; r = !r) {
        if (state[r] == STATUS_OK)
            continue;
        TRY(state[r] = collective_test(collective[r]));
        for (size_t i = 0; state[r] == STATUS_OK && i < count; vector[r][i++] = -1)
            if (vector[r][i] != (int32_t)i * 3)
                return fail(STATUS_MISMATCH, "worker %d: element %zu is wrong", r, i);
    }
    return STATUS_OK;
}

/* Without this permission no new shared memory can be made. */
static void allow_files(bool allowed)
{
    struct rlimit limit;
    (void)signal(SIGXFSZ, SIG_IGN);
    cr_assert_eq(getrlimit(RLIMIT_FSIZE, &limit), 0);
    limit.rlim_cur = allowed ? limit.rlim_max : 0;
    cr_assert_eq(setrlimit(RLIMIT_FSIZE, &limit), 0);
}

constexpr int LONG_COUNT = (8 << 18) + 13; /* Own memory of more than 8 MiB is read without a copy. */
static int32_t ordinary[2][LONG_COUNT];

Test(shared_copies, sums_when_one_worker_has_own_memory_and_the_other_ordinary)
{
    for (size_t count = LONG_COUNT; count > 1000; count /= 16) {
        void *own = nullptr;
        pair_open(count);
        EXPECT_OK(comm_alloc(comm[0], count * sizeof(int32_t), &own));
        EXPECT_OK(pair_sum((int32_t *[]){own, ordinary[1]}, count));
        pair_close();
    }
}

Test(shared_copies, needs_no_new_shared_memory_after_the_first_call)
{
    int32_t *vector[2] = {ordinary[0], ordinary[1]};
    pair_open(LONG_COUNT);
    EXPECT_OK(pair_sum(vector, LONG_COUNT));
    allow_files(false);
    const enum status status = pair_sum(vector, LONG_COUNT);
    allow_files(true);
    EXPECT_OK(status);
    pair_close();
}

Test(shared_copies, names_the_cure_when_no_shared_memory_is_left)
{
    pair_open(LONG_COUNT);
    allow_files(false);
    const enum status status = pair_sum((int32_t *[]){ordinary[0], ordinary[1]}, LONG_COUNT);
    allow_files(true);
    cr_expect_eq(status, STATUS_NO_MEMORY);
    cr_expect_not_null(strstr(status_message(), "the transport tcp"), "%s", status_message());
    pair_close();
}
