/* test_library.c - the results and resources of libchorale.so. Only the names of schedules bypass chorale.h. */
#define _GNU_SOURCE /* memfd_create */
#include <criterion/criterion.h>
#include <glob.h>
#include <malloc.h>
#include <math.h>
#include <signal.h>
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "algos/spec.h"
#include "base/clock.h"
#include "tests/comm/support_library.h"

constexpr int LONG = 70001; /* more than one segment */
static alignas(8) unsigned char input[8 * 8 * LONG], output[8 * 8 * LONG];
static const size_t width[] = {4, 8, 4, 8};

static int value_of(int rank, size_t i)
{
    return (int)((i * 31 + (size_t)rank * (i % 7 + 3)) % 251);
}

static double reduced(int size, size_t i, chorale_op op)
{
    double result = value_of(0, i);
    for (int r = 1; r < size; r++)
        result = op == CHORALE_MIN   ? fmin(result, value_of(r, i))
                 : op == CHORALE_MAX ? fmax(result, value_of(r, i))
                                     : result + value_of(r, i);
    return result;
}

static void put(unsigned char *at, chorale_dtype dtype, double value)
{
    const void *forms[] = {&(float){(float)value}, &value, &(int32_t){(int32_t)value}, &(int64_t){(int64_t)value}};
    memcpy(at, forms[dtype], width[dtype]);
}

/* Inputs of a mean are multiplied by the worker count, so that the result is exact. */
static void fill(const struct player *p, unsigned char *at, size_t count, chorale_dtype dtype, chorale_op op)
{
    for (size_t i = 0; i < count; i++)
        put(at + i * width[dtype], dtype, value_of(p->rank, i) * (op == CHORALE_AVG ? p->size : 1));
}

static void expect(const struct player *p, const unsigned char *at, size_t first, size_t count, chorale_dtype dtype,
                   chorale_op op)
{
    unsigned char wanted[8];
    for (size_t i = 0; i < count; i++) {
        put(wanted, dtype, reduced(p->size, first + i, op));
        MUST(memcmp(at + i * width[dtype], wanted, width[dtype]) == 0);
    }
}

static void sum_in(const struct player *p, chorale_group *group, const char *spec, void *memory, size_t count)
{
    fill(p, memory, count, CHORALE_F32, CHORALE_SUM);
    OK(chorale_allreduce(group, spec, memory, memory, count, CHORALE_F32, CHORALE_SUM, nullptr));
    expect(p, memory, 0, count, CHORALE_F32, CHORALE_SUM);
}

/* In one call, the workers' buffers are identical, disjoint, misaligned or partly overlapping. */
static void reduce(const struct player *p, chorale_group *group, size_t count, chorale_dtype dtype, chorale_op op)
{
    unsigned char *const places[][2] = {
        {input, input}, {input, output}, {input + 1, output}, {input, output + 3}, {input, input + 8}};
    const size_t place = ((size_t)p->rank + dtype + op) % 5;
    unsigned char *in = places[place][0], *out = places[place][1];
    fill(p, in, count, dtype, op);
    OK(chorale_allreduce(group, nullptr, in, out, count, dtype, op, nullptr));
    expect(p, out, 0, count, dtype, op);
    fill(p, in, count * (size_t)p->size, dtype, op);
    const unsigned char guard = out[count * width[dtype]];
    OK(chorale_reduce_scatter(group, nullptr, in, out, count, dtype, op, nullptr));
    expect(p, out, count * (size_t)p->rank, count, dtype, op);
    MUST(out[count * width[dtype]] == guard);
}

static void copy(const struct player *p, chorale_group *group, size_t bytes, int root)
{
    unsigned char *out = output + p->rank, *in = root % 2 == 0 ? input + p->rank : out + (size_t)p->rank * bytes;
    const size_t all = bytes * (size_t)p->size;
    memset(out, 255, all + 1);
    for (size_t i = 0; i < bytes; i++)
        in[i] = (unsigned char)value_of(p->rank, i);
    OK(chorale_allgather(group, nullptr, in, out, bytes, nullptr));
    for (size_t i = 0; i < all; i++)
        MUST(out[i] == value_of((int)(i / bytes), i % bytes));
    OK(chorale_broadcast(group, nullptr, in, bytes, root, nullptr));
    for (size_t i = 0; i < bytes; i++)
        MUST(in[i] == value_of(root, i));
    MUST(out[all] == 255);
}

static void all_collectives(struct player *p)
{
    chorale_group *group = player_open(p);
    const size_t counts[] = {0, 1, (size_t)p->size + 1, LONG};
    for (int c = 0; c < 4; c++) {
        for (int k = 0; k < (c == 2 ? 16 : 1); k++)
            reduce(p, group, counts[c], (chorale_dtype)(k % 4), (chorale_op)(k / 4));
        for (int root = c == 2 ? 0 : p->size - 1; root < p->size; root++)
            copy(p, group, counts[c], root);
    }
    uint16_t halves[] = {p->rank < 2 ? 0x3c00 : 0, p->rank < 2 ? 0x3f80 : 0}; /* 1 in f16 and bf16; 2 is 0x4000 */
    OK(chorale_allreduce(group, nullptr, halves, halves, 1, CHORALE_F16, CHORALE_SUM, nullptr));
    OK(chorale_allreduce(group, nullptr, halves + 1, halves + 1, 1, CHORALE_BF16, CHORALE_SUM, nullptr));
    MUST(p->size == 1 || (halves[0] == 0x4000 && halves[1] == 0x4000));
    OK(chorale_allgather(group, nullptr, nullptr, nullptr, 0, nullptr));
    OK(chorale_close(group));
}

Test(library, collectives_are_exact_at_odd_sizes_and_addresses)
{
    for (int size = 1; size <= 7; size++)
        cr_expect(players_run(size, -1, all_collectives), "%d workers", size);
}

static void keep_signals(struct player *p)
{
    struct sigaction before[SIGSYS], after;
    for (int s = 1; s < SIGSYS; s++)
        sigaction(s, nullptr, &before[s]);
    chorale_group *group = player_open(p);
    p->options.transport = "tcp";
    all_collectives(p);
    for (int s = 1; s < SIGSYS; s++)
        MUST(sigaction(s, nullptr, &after) == 0 && after.sa_handler == before[s].sa_handler);
    OK(chorale_close(group));
}

Test(library, runs_over_tcp_and_installs_no_signal_handler)
{
    unsetenv("IPATH_NO_BACKTRACE");
    cr_expect(players_run(3, -1, keep_signals));
}

static void all_schedules(struct player *p)
{
    size_t count = 0;
    const struct algorithm *const *algorithms = catalogue_algorithms(&count);
    chorale_group *group = player_open(p);
    for (size_t i = 0; i < count; i++) {
        if (!algorithm_in_all(algorithms[i]))
            continue;
        const int status = chorale_check(group, CHORALE_ALLREDUCE, algorithms[i]->name);
        MUST(status == CHORALE_OK || (status == CHORALE_REFUSED && !(algorithms[i]->traits & TRAIT_ANY_SIZE)));
        if (status == CHORALE_OK)
            sum_in(p, group, algorithms[i]->name, input, 1001);
    }
    OK(chorale_close(group));
}

Test(library, runs_every_schedule_of_the_catalogue)
{
    cr_expect(players_run(4, -1, all_schedules));
    cr_expect(players_run(5, -1, all_schedules));
}

static void mix(struct player *p)
{
    chorale_group *group = player_open(p);
    const int partner[2][4] = {{1, 0, 3, 2}, {0, 2, 1, 3}};
    const double mine = 1 << p->rank;
    double mixed = 0, random = mine;
    OK(chorale_mix(group, "ring", 0, &mine, &mixed, 1, CHORALE_F64, nullptr));
    MUST(fabs(mixed - (15 - (1 << (p->rank ^ 2))) / 3.0) < 1e-12);
    for (uint64_t step = 0; step < 30; step++) {
        OK(chorale_mix(group, "odd-even", step, &mine, &mixed, 1, CHORALE_F64, nullptr));
        MUST(mixed == (mine + (1 << partner[step % 2][p->rank])) / 2);
        OK(chorale_mix(group, "random-matching", step, &random, &random, 1, CHORALE_F64, nullptr));
    }
    MUST(random == 3.75);
    OK(chorale_mix(group, nullptr, 0, &mine, &mixed, 1, CHORALE_F64, nullptr));
    MUST(mixed != 3.75);
    OK(chorale_mix(group, nullptr, 1, &mixed, &mixed, 1, CHORALE_F64, nullptr));
    MUST(mixed == 3.75);
    OK(chorale_close(group));
}

Test(library, mixes_with_the_neighbours_of_each_step)
{
    cr_expect(players_run(4, -1, mix));
}

static void compress(struct player *p)
{
    const float vectors[2][2] = {{3, 2}, {20, 30}}, sums[4][2] = {{9, 0}, {0, 90}, {0, 12}, {120, 0}};
    float sum[2];
    p->options.wire = "top-k:ratio=0.5";
    chorale_group *group = player_open(p);
    MUST(strstr(chorale_describe(group), "wire top-k:ratio=0.5") != nullptr);
    FAILS(chorale_check(group, CHORALE_ALLREDUCE, "ring"), CHORALE_REFUSED, "partial sums");
    for (int k = 0; k < 4; k++) {
        OK(chorale_allreduce(group, "one-shot", vectors[k % 2], sum, 2, CHORALE_F32, CHORALE_SUM, nullptr));
        MUST(sum[0] == sums[k][0] && sum[1] == sums[k][1]);
        for (size_t bytes = 1; k == 2 && bytes <= 130; bytes++) /* These calls evict all others from the cache. */
            OK(chorale_broadcast(group, nullptr, input, bytes, 0, nullptr));
    }
    reduce(p, group, 5, CHORALE_F32, CHORALE_MAX);
    reduce(p, group, 5, CHORALE_F64, CHORALE_SUM);
    OK(chorale_close(group));
}

Test(library, keeps_one_residual_per_vector)
{
    cr_expect(players_run(3, -1, compress));
}

static void name_job_ranks(struct player *p)
{
    int job_ranks[] = {40, 7, 23};
    chorale_group *group = nullptr;
    p->options.job_ranks = job_ranks;
    p->options.size = offsetof(chorale_options, job_ranks); /* the struct of 0.5.0 */
    group = player_open(p);
    if (p->rank == 2)
        chorale_abort(group, "enough");
    FAILS(chorale_close(group), CHORALE_PEER_LOST, "rank 2 on ");

    p->options.size = sizeof p->options;
    group = player_open(p);
    job_ranks[2] = 7; /* The group has its own copy. */
    MUST(chorale_rank(group) == p->rank);
    if (p->rank == 2)
        chorale_abort(group, "enough");
    FAILS(chorale_close(group), CHORALE_PEER_LOST, "rank 23 on ");

    FAILS(player_try_open(p, &group), CHORALE_USAGE, "7 is repeated");
    job_ranks[2] = -1;
    FAILS(player_try_open(p, &group), CHORALE_USAGE, "-1 is negative");
    const chorale_options without_store = {.size = sizeof without_store, .job_ranks = job_ranks};
    FAILS(chorale_open(&without_store, &group), CHORALE_USAGE, "pass a store");
}

Test(library, names_job_ranks_unless_the_options_are_too_old_to_have_them)
{
    cr_expect(players_run(3, -1, name_job_ranks));
}

static void misuse(struct player *p)
{
    chorale_group *group = nullptr;
    chorale_work *work = nullptr;
    FAILS(chorale_open(&(chorale_options){0}, &group), CHORALE_USAGE, "sizeof");
    FAILS(chorale_barrier(group, &work), CHORALE_USAGE, "NULL");
    FAILS(chorale_wait(work, 0), CHORALE_USAGE, "NULL");
    p->options.transport = "tpc";
    FAILS(player_try_open(p, &group), CHORALE_USAGE, "tpc");
    p->options.transport = nullptr;
    group = player_open(p);
    for (int c = CHORALE_ALLREDUCE; c <= CHORALE_MIX; c++) {
        OK(chorale_check(group, (chorale_collective)c, nullptr));
        FAILS(chorale_check(group, (chorale_collective)c, "rnig"), CHORALE_USAGE, "rnig");
    }
    FAILS(chorale_check(group, CHORALE_ALLREDUCE, "gossip"), CHORALE_REFUSED, "not a schedule");
    FAILS(chorale_check(group, CHORALE_ALLGATHER, "broadcast"), CHORALE_REFUSED, "not a schedule");
    FAILS(chorale_broadcast(group, nullptr, input, 1, p->size, nullptr), CHORALE_USAGE, "root");
    FAILS(chorale_broadcast(group, nullptr, nullptr, 1, 0, nullptr), CHORALE_USAGE, "NULL");
    FAILS(chorale_allgather(group, nullptr, input, output, SIZE_MAX / 2, nullptr), CHORALE_USAGE, "address space");
    FAILS(chorale_mix(group, nullptr, 0, input, input, 1, CHORALE_I32, nullptr), CHORALE_USAGE, "f32");
    FAILS(chorale_mix(group, nullptr, 0, input, input, 1, (chorale_dtype)7, nullptr), CHORALE_USAGE, "type 7");
    FAILS(chorale_allreduce(group, "msccl:file=/missing", input, input, 1, CHORALE_F32, CHORALE_SUM, nullptr),
          CHORALE_USAGE, "/missing");
    OK(chorale_allreduce(group, "rnig", input, input, 1, CHORALE_F32, CHORALE_SUM, &work));
    FAILS(chorale_wait(work, 100), CHORALE_USAGE, "ring");
    sum_in(p, group, nullptr, input, 3);
    OK(chorale_close(group));
}

Test(library, stays_usable_after_rejecting_a_call)
{
    cr_expect(players_run(1, -1, misuse));
    cr_expect(players_run(3, -1, misuse));
}

static size_t count_mappings(const char *name)
{
    size_t count = 0;
    FILE *maps = fopen("/proc/self/maps", "r");
    MUST(maps != nullptr);
    for (char line[1024]; fgets(line, sizeof line, maps) != nullptr;)
        count += strstr(line, name) != nullptr;
    fclose(maps);
    return count;
}

static void share(struct player *p)
{
    const size_t bytes = LONG * sizeof(float);
    chorale_group *group = player_open(p);
    const int fd = memfd_create("adopted", 0), other = memfd_create("other", 0);
    MUST(ftruncate(fd, (off_t)bytes) == 0 && ftruncate(other, (off_t)bytes) == 0);
    void *own = nullptr, *mapped = mmap(nullptr, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    FAILS(chorale_adopt(group, mapped, bytes, other), CHORALE_USAGE, "MAP_SHARED");
    FAILS(chorale_adopt(group, mmap(nullptr, bytes, PROT_READ, MAP_PRIVATE, other, 0), bytes, other), CHORALE_USAGE,
          "MAP_SHARED");
    OK(chorale_adopt(group, mapped, bytes, fd));
    FAILS(chorale_adopt(group, mapped, bytes, fd), CHORALE_USAGE, "already");
    sum_in(p, group, "ring", mapped, LONG);
    MUST(count_mappings("memfd:adopted") == 2); /* ours and the predecessor's */
    chorale_free(group, mapped);
    expect(p, mapped, 0, LONG, CHORALE_F32, CHORALE_SUM);
    OK(chorale_alloc(group, bytes, &own));
    MUST((uintptr_t)own % 4096 == 0 && memcmp(own, output, bytes) == 0);
    sum_in(p, group, "ring", own, LONG);
    for (int k = 0; k < 250; k++)
        OK(chorale_alloc(group, 4096, &own));
    FAILS(chorale_adopt(group, mapped, bytes, fd), CHORALE_UNAVAILABLE, "240");
    sum_in(p, group, "ring", mapped, LONG);
    OK(chorale_close(group));
    MUST(count_mappings("memfd:adopted") == 1 && count_mappings("memfd:chorale") == 0);
}

Test(library, shares_own_and_adopted_memory)
{
    cr_expect(players_run(3, -1, share));
}

static size_t count_files(const char *pattern)
{
    glob_t found;
    MUST(glob(pattern, 0, nullptr, &found) == 0);
    const size_t count = found.gl_pathc;
    globfree(&found);
    return count;
}

static size_t heap_bytes(void)
{
#if __GLIBC_PREREQ(2, 33)
    return mallinfo2().uordblks + mallinfo2().hblkhd;
#else
    return (size_t)mallinfo().uordblks + (size_t)mallinfo().hblkhd;
#endif
}

/* top-k sends the larger of two elements. The smaller one wins in the second call only if its residual was kept. */
static bool sends_the_residual(chorale_group *group, const float vector[2])
{
    float sum[2];
    OK(chorale_allreduce(group, "one-shot", vector, sum, 2, CHORALE_F32, CHORALE_SUM, nullptr));
    return sum[1] != 0;
}

static void use_many_addresses(struct player *p)
{
    enum { LASTING = 1100, FRESH = 1100 };
    static float lasting[LASTING][2], sliding[FRESH + 2] = {3, 2}, recent[3] = {3, 2};
    p->options.wire = "top-k:ratio=0.5";
    chorale_group *group = player_open(p);
    for (int v = 0; v < LASTING; v++) {
        memcpy(lasting[v], sliding, sizeof lasting[v]);
        MUST(!sends_the_residual(group, lasting[v]));
    }
    for (int v = 0; v < FRESH; v++) /* Each vector overlaps the one before. */
        (void)sends_the_residual(group, sliding + v);
    MUST(!sends_the_residual(group, sliding));
    MUST(!sends_the_residual(group, recent));
    (void)sends_the_residual(group, recent + 1);
    MUST(sends_the_residual(group, recent));
    for (int v = 0; v < LASTING; v += 99)
        MUST(sends_the_residual(group, lasting[v]));
    OK(chorale_close(group));
}

Test(library, keeps_the_residuals_of_lasting_vectors_and_the_recent_stale_ones)
{
    cr_expect(players_run(2, -1, use_many_addresses));
}

/* Every other page stays mapped, so that no other memory moves into the gaps. */
static void unmap_vectors(struct player *p)
{
    enum { CALLS = 1100, FLAGS = MAP_PRIVATE | MAP_ANONYMOUS };
    const size_t page = (size_t)sysconf(_SC_PAGESIZE);
    p->options.wire = "top-k:ratio=0.5";
    chorale_group *group = player_open(p);
    char *pool = mmap(nullptr, 2 * page * CALLS, PROT_READ | PROT_WRITE, FLAGS, -1, 0);
    MUST(pool != MAP_FAILED);
    for (size_t call = 0; call <= CALLS; call++) { /* The last call returns to the first address. */
        float *vector = mmap(pool + 2 * page * (call % CALLS), page, PROT_READ | PROT_WRITE, FLAGS | MAP_FIXED, -1, 0);
        MUST(vector != MAP_FAILED);
        vector[0] = 3;
        vector[1] = 2;
        MUST(!sends_the_residual(group, vector) && munmap(vector, page) == 0);
    }
    OK(chorale_close(group));
}

Test(library, drops_the_residuals_of_unmapped_vectors)
{
    cr_expect(players_run(2, -1, unmap_vectors));
}

/* Without a limit, the long vectors would leave 340 MiB of residuals. */
static void use_fresh_vectors(struct player *p)
{
    enum { MIB = 1 << 20, CALLS = 340, COUNT = MIB / sizeof(float) };
    static float sliding[COUNT + CALLS], sum[COUNT];
    p->options.wire = "int8";
    chorale_group *group = player_open(p);
    const size_t before = heap_bytes();
    for (size_t call = 0; call < CALLS; call++)
        OK(chorale_allreduce(group, "one-shot", sliding + call, sum, COUNT, CHORALE_F32, CHORALE_SUM, nullptr));
    for (size_t bytes = 1; bytes <= 130; bytes++) /* These calls evict the collectives, which have buffers too. */
        OK(chorale_broadcast(group, nullptr, input, bytes, 0, nullptr));
    MUST(heap_bytes() < before + (size_t)280 * MIB);
    OK(chorale_close(group));
}

Test(library, limits_the_memory_of_stale_residuals)
{
    cr_expect(players_run(1, -1, use_fresh_vectors));
}

static void reopen(struct player *p)
{
    const size_t files = count_files("/proc/self/fd/*"), threads = count_files("/proc/self/task/*");
    size_t heap = 0;
    mallopt(M_ARENA_MAX, 1);
    for (int k = -50; k < 100; k++) { /* The first groups fill malloc's caches. */
        chorale_group *group = player_open(p);
        chorale_work *work = nullptr;
        void *memory = nullptr;
        OK(chorale_alloc(group, 40000, &memory));
        sum_in(p, group, "one-shot", memory, 10000);
        OK(chorale_barrier(group, &work));
        chorale_forget(work, nullptr, nullptr);
        OK(chorale_barrier(group, &work));
        const bool fails = k % 10 == 0;
        if (fails)
            MUST(chorale_allgather(group, nullptr, input, output, 1 + (size_t)p->rank, nullptr) == CHORALE_MISMATCH);
        MUST(chorale_close(group) == (fails ? CHORALE_MISMATCH : CHORALE_OK));
        heap = k < 0 ? heap_bytes() : heap;
    }
    MUST(heap_bytes() < heap + 32768);
    MUST(count_files("/proc/self/fd/*") == files && count_mappings("memfd:chorale") == 0);
    for (const uint64_t due = deadline_after(20); count_files("/proc/self/task/*") != threads; clock_sleep_ns(1000000))
        MUST(!deadline_passed(due)); /* A joined thread is listed for another moment. */
}

Test(library, leaks_nothing_in_100_groups)
{
    cr_expect(players_run(2, -1, reopen));
}

static void vary_sizes(struct player *p)
{
    chorale_group *group = player_open(p);
    size_t heap = 0;
    for (size_t count = 1; count <= 600; count++) {
        sum_in(p, group, "ring", input, count);
        heap = count == 200 ? heap_bytes() : heap;
    }
    MUST(heap_bytes() < heap + 65536);
    sum_in(p, group, "ring", input, 1);
    OK(chorale_close(group));
}

Test(library, bounds_its_cache)
{
    cr_expect(players_run(2, -1, vary_sizes));
}

Test(library, parses_times_and_sizes)
{
    static const struct {
        const char *text;
        chorale_unit unit;
        double value;
    } cases[] = {
        {"15ms", CHORALE_SECONDS, 0.015}, {"15 millisecs", CHORALE_SECONDS, 0.015},
        {"2min", CHORALE_SECONDS, 120},   {"0.5", CHORALE_SECONDS, 0.5},
        {"0", CHORALE_SECONDS, 0},        {"8gb", CHORALE_BYTES, 8589934592},
        {"1.5 k", CHORALE_BYTES, 1536},   {"2.5", CHORALE_BYTES, 2.5},
    };
    for (size_t i = 0; i < countof(cases); i++) {
        double value = -1;
        cr_expect_eq(chorale_parse(cases[i].text, cases[i].unit, &value), CHORALE_OK, "%s", cases[i].text);
        cr_expect_eq(value, cases[i].value, "%s", cases[i].text);
    }
}

Test(library, refuses_other_values_with_a_cause)
{
    static const struct {
        const char *text;
        chorale_unit unit;
        int status;
        const char *cause;
    } cases[] = {
        {"", CHORALE_SECONDS, CHORALE_FORMAT, "unit"},       {"8GiB", CHORALE_SECONDS, CHORALE_FORMAT, "unit"},
        {"-1s", CHORALE_SECONDS, CHORALE_FORMAT, "range"},   {"inf", CHORALE_SECONDS, CHORALE_FORMAT, "range"},
        {"5m", CHORALE_SECONDS, CHORALE_USAGE, "ambiguous"}, {"15ms", CHORALE_BYTES, CHORALE_FORMAT, "not a size"},
        {"-1k", CHORALE_BYTES, CHORALE_FORMAT, "range"},     {"1e308T", CHORALE_BYTES, CHORALE_FORMAT, "range"},
        {nullptr, CHORALE_BYTES, CHORALE_USAGE, "NULL"},
    };
    for (size_t i = 0; i < countof(cases); i++) {
        double value = 7;
        cr_expect_eq(chorale_parse(cases[i].text, cases[i].unit, &value), cases[i].status, "case %zu", i);
        cr_expect(strstr(chorale_error(), cases[i].cause) != nullptr, "%s", chorale_error());
        cr_expect_eq(value, 7, "case %zu", i);
    }
    cr_expect_eq(chorale_parse("1", CHORALE_BYTES, nullptr), CHORALE_USAGE);
}

Test(library, notes_the_assumptions_of_a_rate_only)
{
    static const char *const platforms[] = {"1Gbit/s", "10GbE", nullptr};
    const size_t tensor = 8;
    for (size_t i = 0; i < countof(platforms); i++) {
        const chorale_method_options options = {
            .size = sizeof options, .tensor_sizes = &tensor, .tensors = 1, .workers = 2, .platform = platforms[i]};
        chorale_method *method;
        cr_assert_eq(chorale_method_open(nullptr, &options, &method), CHORALE_OK, "%s", chorale_error());
        const bool has_note = chorale_method_describe(method)->platform_note[0] != '\0';
        cr_expect_eq(has_note, i == 0, "case %zu", i);
        chorale_method_close(method);
    }
}

static double simulated_step_s(size_t size, int64_t reduces_on_gpu)
{
    const size_t tensor = 3000000;
    const chorale_method_options options = {.size = size,
                                            .method = "ring",
                                            .tensor_sizes = &tensor,
                                            .tensors = 1,
                                            .steps = 1,
                                            .workers = 3,
                                            .platform = "infiniband-hdr",
                                            .pass_seconds = 1,
                                            .reduces_on_gpu = reduces_on_gpu};
    chorale_method *method;
    double seconds[2], bytes[2];
    cr_assert_eq(chorale_method_open(nullptr, &options, &method), CHORALE_OK, "%s", chorale_error());
    cr_assert_eq(chorale_method_times(method, seconds, bytes), CHORALE_OK, "%s", chorale_error());
    chorale_method_close(method);
    return seconds[1];
}

/* Each worker adds 8 MB, which takes this platform's CPU 2 ms. The link needs less than half of that. */
Test(library, simulated_sums_are_the_platforms_unless_the_caller_asks_for_a_gpu)
{
    const size_t size_of_0_5_0 = offsetof(chorale_method_options, reduces_on_gpu);
    const double cpu_s = simulated_step_s(sizeof(chorale_method_options), 0);
    cr_expect_gt(cpu_s, 1.002);
    cr_expect_lt(simulated_step_s(sizeof(chorale_method_options), 1), 1.001);
    cr_expect_eq(simulated_step_s(size_of_0_5_0, 1), cpu_s, "a field beyond the caller's size was read");
}
