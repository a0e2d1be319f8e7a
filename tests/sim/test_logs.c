/* test_logs.c - the readers of benchmark logs, on logs that this file writes. */
#include <stdio.h>

#include "sim/logs/measurements.h"
#include "tests/sim/support.h"

enum { SIZES = 9 };

struct style {
    const char *start, *between; /* printed before each line, and between the parts of a row */
    const char *op, *wrong, *end;
    int nodes, per_node;
    bool no_ranks, milliseconds;
    double ratio; /* busbw / algbw; 0 = that of an allreduce */
};

static size_t size_of(int k)
{
    return (size_t)64 << (3 * k);
}

static double time_us(int k, bool in_place)
{
    return round(30 + (double)size_of(k) / 4e4) + in_place;
}

static const char *either(const char *given, const char *usual)
{
    return given != NULL ? given : usual;
}

static void add_log(struct text *text, struct style style)
{
    const int workers = style.nodes * style.per_node;
    const char *start = either(style.start, ""), *end = either(style.end, "\n");
    for (int r = 0; !style.no_ranks && r < workers; r++)
        text_addf(text, "%s#  Rank %2d Group  0 Pid 7 on host%d device  %d [0x1b] Some GPU%s", start, r,
                  r / style.per_node, r % style.per_node, end);
    for (int k = 0; k < SIZES; k++) {
        text_addf(text, "%s%12zu %12zu float %s -1", start, size_of(k), size_of(k) / 4, either(style.op, "sum"));
        for (int half = 0; half < 2; half++) {
            const double us = time_us(k, half), algbw = (double)size_of(k) / us * 1e-3;
            text_addf(text, "%s %7.*f %6.2f %6.2f %s", either(style.between, ""), style.milliseconds ? 3 : 1,
                      style.milliseconds ? us / 1000 : us, algbw,
                      algbw * (style.ratio > 0 ? style.ratio : 2.0 * (workers - 1) / workers),
                      k == 4 ? either(style.wrong, "0") : "0");
        }
        text_add(text, end);
    }
}

static void expect_rows(const struct text *text, int nodes, int workers)
{
    struct measurements list = {0};
    EXPECT_OK(measurements_parse(text_string(text), "log", &list));
    cr_assert_eq(list.count, SIZES, "%zu rows in\n%s", list.count, text_string(text));
    for (int k = 0; k < SIZES; k++) {
        const struct measurement *row = &list.row[k];
        cr_expect(row->nodes == nodes && row->workers == workers && row->bytes == size_of(k), "%d, %d", row->nodes,
                  row->workers);
        cr_expect_str_eq(row->allreduce, "nccl");
        expect_relative(time_us(k, false) * 1e-6, row->time_s, 1e-12, "time");
        expect_relative(time_us(k, true) * 1e-6, row->in_place_s, 1e-12, "in place");
    }
    measurements_release(&list);
}

Test(logs, nccl_tests_under_launchers)
{
    static const struct style styles[] = {
        {.start = " 0: "},
        {.start = "[1,0]<stdout>:", .between = "[1,0]<stdout>:"},
        {.start = "[0] "},
        {.start = "2026-01-02T03:04:05.678Z "},
        {.start = "\033[32m", .end = "\r\n"},
        {.between = "host1:17:18 [2] NCCL INFO 8 coll channels, 0 nvls\nhost0:4:5 [0] NCCL INFO 2 3 4\n"},
        {.wrong = "N/A"},
        {.wrong = "2e-07"},
        {.milliseconds = true}};
    for (size_t i = 0; i < sizeof styles / sizeof *styles; i++) {
        struct style style = styles[i];
        struct text text = {0};
        style.nodes = 3;
        style.per_node = 5;
        add_log(&text, style);
        expect_rows(&text, 3, 15);
        text_release(&text);
    }
}

Test(logs, bandwidths_reveal_the_workers_and_the_collective)
{
    struct text text = {0};
    add_log(&text, (struct style){.nodes = 3, .per_node = 7, .no_ranks = true});
    expect_rows(&text, 0, 21);
    text_clear(&text);
    add_log(&text, (struct style){.nodes = 3, .per_node = 1, .ratio = 2.0 / 3}); /* reduce-scatter */
    add_log(&text, (struct style){.nodes = 3, .per_node = 1});
    add_log(&text, (struct style){.nodes = 3, .per_node = 1, .ratio = 1});               /* reduce */
    add_log(&text, (struct style){.nodes = 2, .per_node = 1, .ratio = 1, .op = "none"}); /* broadcast */
    expect_rows(&text, 3, 3);
    text_release(&text);
}

Test(logs, a_list_of_ranks_without_its_start_gives_no_nodes)
{
    struct text text = {0}, rest = {0};
    add_log(&text, (struct style){.nodes = 3, .per_node = 4});
    text_add(&rest, strstr(text.data, "#  Rank  6"));
    expect_rows(&rest, 0, 12);
    text_release(&text);
    text_release(&rest);
}

Test(logs, a_cut_log_gives_only_true_rows)
{
    struct text text = {0};
    add_log(&text, (struct style){.nodes = 3, .per_node = 2});
    for (size_t length = text.length; length-- > 0;) {
        struct measurements list = {0};
        text.data[length] = '\0';
        const enum status status = measurements_parse(text.data, "log", &list);
        cr_expect_eq(status, list.count > 0 ? STATUS_OK : STATUS_FORMAT);
        for (size_t k = 0; k < list.count; k++)
            cr_expect(list.row[k].workers == 6 && fabs(list.row[k].time_s * 1e6 - time_us((int)k, false)) < 1e-6,
                      "cut at %zu", length);
        measurements_release(&list);
    }
    text_release(&text);
}

Test(logs, one_wrong_row_refuses_the_log)
{
    struct measurements list = {0}, kept = {.keep_wrong = true};
    struct text text = {0};
    add_log(&text, (struct style){.nodes = 3, .per_node = 1, .wrong = "288"});
    EXPECT_FAIL(STATUS_REFUSED, "line 8", measurements_parse(text.data, "log", &list));
    EXPECT_OK(measurements_parse(text.data, "log", &kept));
    cr_expect(kept.failed && kept.count == SIZES);
    EXPECT_FAIL(STATUS_REFUSED, "wrong sums", measurements_parse("# Out of bounds values : 2 FAILED\n", "log", &list));
    EXPECT_FAIL(STATUS_REFUSED, "wrong sums",
                measurements_parse("# OSU MPI Allreduce Latency Test\n4 2.5 Fail\n", "log", &list));
    EXPECT_FAIL(STATUS_REFUSED, "wrong sums", measurements_parse("bytes,time_us,wrong\n8,3,1\n", "log", &list));
    measurements_release(&list);
    measurements_release(&kept);
    text_release(&text);
}

Test(logs, mpi_benchmarks_and_tables)
{
    static const struct {
        const char *text, *allreduce;
        int nodes, workers;
    } cases[] = {
        {"# OSU MPI Broadcast Latency Test\n8 1.0\n0: # OSU MPI Allreduce Latency Test v7\n0: # Size Avg\n0: 4096 12.5 "
         "1 99\n0: 8192 1",
         "mpi", 0, 0},
        {"2026-01-02 03:04:05 # OSU MPI Allreduce Latency Test\n2026-01-02 03:04:06 4096 12.5\n", "mpi", 0, 0},
        {"allreduce,bytes,time (us)\nNCCL,4K,12.5\n", "nccl", 0, 0},
        {"# OSU NCCL Allreduce Latency Test\n4096 12.5\n", "nccl", 0, 0},
        {"# Benchmarking Allreduce\n# #processes = 5\n0 9 1 1 1\n4096 9 1 20 12.5\n# Benchmarking Reduce\n8 9 1 1 1\n",
         "mpi", 0, 5},
        {"Title\nNodes;GPUs;Bytes;time_us\n3;9;4096;12,5\n", "nccl", 3, 9},
        {"allreduce,workers,transport,bytes,dtype,wire,time_us\nring,3,shm,4096,f32,f32,12.5\nring,3,shm,8,f32,f16,1\n",
         "ring", 1, 3},
        {"{\"rows\": [{\"allreduce\": \"rhd\", \"workers\": 5, \"bytes\": 4096, \"time_us\": 12.5, \"placement\": "
         "{\"nodes\": \"3+2\"}}]}",
         "rhd", 2, 5},
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct measurements list = {0};
        EXPECT_OK(measurements_parse(cases[i].text, "log", &list));
        cr_assert_eq(list.count, 1, "case %zu: %zu rows", i, list.count);
        cr_expect_str_eq(list.row->allreduce, cases[i].allreduce);
        cr_expect(list.row->nodes == cases[i].nodes && list.row->workers == cases[i].workers && list.row->bytes == 4096,
                  "case %zu", i);
        expect_relative(12.5e-6, list.row->time_s, 1e-12, "time");
        measurements_release(&list);
    }
}

Test(logs, clusters_are_not_mixed)
{
    static const char table[] = "cluster,bytes,time_us\na,8,3\nb,8,4\n";
    struct measurements all = {0}, one = {.select = "cluster=b"};
    EXPECT_FAIL(STATUS_REFUSED, "--select=cluster=a", measurements_parse(table, "log", &all));
    EXPECT_OK(measurements_parse(table, "log", &one));
    cr_expect(one.count == 1 && fabs(one.row->time_s - 4e-6) < 1e-15);
    measurements_release(&all);
    measurements_release(&one);
}
