/* test_logs.c - the readers of benchmark logs, on logs that this file writes. */
#include <stdcountof.h>
#include <stdio.h>

#include "base/rng.h"
#include "sim/logs/measurements.h"
#include "sim/platform/nccl_mpi.h"
#include "tests/sim/support.h"

#define HEADING "# size count type redop root time algbw busbw #wrong time algbw busbw #wrong\n"
#define OSU "# OSU MPI Allreduce Latency Test v7\n"
#define RCCL                                                                                                           \
    "numCycle, collective, ranks, rankspernode, gpusperrank, size, type, redop, inplace, time, algbw, busbw, #wrong\n"
constexpr int SIZES = 9;

struct style {
    const char *start, *between; /* printed before each line, and between the parts of a row */
    const char *op, *wrong, *end;
    const char *root, *heading, *more; /* `more` follows each half */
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
    return given != nullptr ? given : usual;
}

static void add_log(struct text *text, struct style style)
{
    const int workers = style.nodes * style.per_node;
    const char *start = either(style.start, ""), *end = either(style.end, "\n");
    for (int r = 0; !style.no_ranks && r < workers; r++)
        text_addf(text, "%s#  Rank %2d Group  0 Pid 7 on host%d device  %d [0x1b] Some GPU%s", start, r,
                  r / style.per_node, r % style.per_node, end);
    text_add(text, either(style.heading, ""));
    for (int k = 0; k < SIZES; k++) {
        text_addf(text, "%s%12zu %12zu float %s %s", start, size_of(k), size_of(k) / 4, either(style.op, "sum"),
                  either(style.root, "-1"));
        for (int half = 0; half < 2; half++) {
            const double us = time_us(k, half), algbw = (double)size_of(k) / us * 1e-3;
            text_addf(text, "%s %7.*f %6.2f %6.2f %s", either(style.between, ""), style.milliseconds ? 3 : 1,
                      style.milliseconds ? us / 1000 : us, algbw,
                      algbw * (style.ratio > 0 ? style.ratio : 2.0 * (workers - 1) / workers),
                      k == 4 ? either(style.wrong, "0") : "0");
            text_add(text, either(style.more, ""));
        }
        text_add(text, end);
    }
}

static void expect_rows(const struct text *text, int nodes, int workers)
{
    struct measurements list = {};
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
        {.start = "Mar  2 10:11:12 "},
        {.start = "Mon Mar  2 10:11:12 2026[1,0]<stdout>:", .between = "Mon Mar  2 10:11:13 2026[1,0]<stdout>:"},
        {.start = "\xc2\xa0 \xc2\xa0", .between = "\xc2\xa0"},
        {.heading = HEADING},
        /* The first three of these further columns look like a time and its bandwidths. */
        {.more = " 30.0 0.0 0.0 2.5"},
        {.more = " 30.0 0.0 0.0 2.5",
         .heading = "# size count type redop root time algbw busbw #wrong i_min i_max i_p99 i_cv% time algbw busbw "
                    "#wrong i_min i_max i_p99 i_cv%\n"},
        {.start = "\033[32m", .end = "\r\n"},
        {.between = "host1:17:18 [2] NCCL INFO 8 coll channels, 0 nvls\nhost0:4:5 [0] NCCL INFO 2 3 4\n"},
        {.wrong = "N/A"},
        {.wrong = "2e-07"},
        {.milliseconds = true}};
    for (size_t i = 0; i < countof(styles); i++) {
        struct style style = styles[i];
        struct text text = {};
        style.nodes = 3;
        style.per_node = 5;
        add_log(&text, style);
        expect_rows(&text, 3, 15);
        text_release(&text);
    }
}

Test(logs, bandwidths_reveal_the_workers_and_the_collective)
{
    struct text text = {};
    add_log(&text, (struct style){.nodes = 3, .per_node = 7, .no_ranks = true});
    expect_rows(&text, 0, 21);
    text_clear(&text);
    add_log(&text, (struct style){.nodes = 3, .per_node = 1, .ratio = 2.0 / 3}); /* reduce-scatter */
    add_log(&text, (struct style){.nodes = 3, .per_node = 1});
    add_log(&text, (struct style){.nodes = 3, .per_node = 1, .ratio = 1});               /* reduce */
    add_log(&text, (struct style){.nodes = 2, .per_node = 1, .ratio = 1, .op = "none"}); /* broadcast */
    add_log(&text, (struct style){.nodes = 2, .per_node = 1, .root = "0"});              /* reduce */
    add_log(&text, (struct style){.nodes = 2, .per_node = 1, .root = "1", .heading = HEADING});
    text_add(&text, "8000000 2000000 float sum -1 800.0 10.00 10.00 0 800.0 10.00 10.00 N/A\n"); /* sendrecv */
    expect_rows(&text, 3, 3);
    text_release(&text);
}

Test(logs, a_list_of_ranks_without_its_start_gives_no_nodes)
{
    struct text text = {}, rest = {};
    add_log(&text, (struct style){.nodes = 3, .per_node = 4});
    text_add(&rest, strstr(text.data, "#  Rank  6"));
    expect_rows(&rest, 0, 12);
    text_release(&text);
    text_release(&rest);
}

Test(logs, a_cut_log_gives_only_true_rows)
{
    struct text text = {};
    add_log(&text, (struct style){.nodes = 3, .per_node = 2});
    for (size_t length = text.length; length-- > 0;) {
        struct measurements list = {};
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
    struct measurements list = {}, kept = {.keep_wrong = true};
    struct text text = {};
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
        {"Mon Mar  2 10:11:12 2026<stdout>:" OSU "Mon Mar  2 10:11:12 2026<stdout>:4096 12.5\n", "mpi", 0, 0},
        {OSU "# Size Min Latency(us) Avg Latency(us) Iterations\n[17.2] UCX WARN 3\n4096 9.0 12.5 1000", "mpi", 0, 0},
        {OSU "# Size Avg Latency(us)\n4096 12.50", "mpi", 0, 0},
        {OSU "# Size Avg Latency(us)\n4096 12.5\n#bytes #iterations t_min[usec] t_avg[usec]\n8192 9 1 2\n", "mpi", 0,
         0},
        {"# Benchmarking Multi-Allreduce\n# ( 2 groups of 3 processes each running simultaneous )\n# Group 0: 0 1 2\n"
         "Group #bytes #repetitions t_min[usec] t_max[usec] t_avg[usec]\n1 4096 100 9.0 14.0 12.5\n",
         "mpi", 0, 3},
        {"The bandwidth of all_reduce over 7 ranks:\n\n| payload | busbw | algbw |\n| ---: | ---: | ---: |\n"
         "| 1KiB | 0.02GBps | 0.01GBps |\n| 4KiB | 0.56GBps | 0.32768GBps |\n",
         "nccl", 0, 7},
        {RCCL "0,AllReduce,6,3,1,4096,float,sum,0,12.5,0.33,0.55,0\n0,AllReduce,6,3,1,4096,float,sum,1,30,0.1,0.2,0\n",
         "nccl", 2, 6},
        {RCCL "0, \"AllReduce\", 3, 3, 1, 5, 4096, \"float\", \"sum\", 0, 12.5, 0.33, 0.61, N/A\n", "nccl", 3, 15},
        {"{\"args\": [\"./all_reduce_perf\"], \"env\": [\"A=1\", \"NCCL_ALGO=Tree\"], \"config\": {\"devices\": "
         "[{\"rank\": 0, "
         "\"hostname\": \"a\"}, {\"rank\": 1, \"hostname\": \"b\"}]}, \"results\": [{\"size\": 4096, \"type\": "
         "\"float\", "
         "\"redop\": \"sum\", \"root\": \"    -1\", \"out_of_place\": {\"cpu_time\": 3, \"alg_bw\": 0.32768, "
         "\"bus_bw\": 0.32768, "
         "\"nwrong\": null}}]}",
         "nccl:algo=tree", 2, 2},
        {"collective,size,Time (\xc2\xb5s)\nall_gather,4096,6\nall_reduce,4096,12.5\nReduce,4096,6\n", "nccl", 0, 0},
        {"Size (KiB);latency [ms]\n4;0,0125\n", "nccl", 0, 0},
        {"size,time,bytes,time_us\n16,1700000000,4096,0.0125ms\n", "nccl", 0, 0},
        {"library,algorithm,bytes,time_us\nNCCL,Ring,4096,12.5\n", "nccl:algo=ring", 0, 0},
        {"bytes,time_us\n8,\ntime_us,bytes\n12.5,4096\n", "nccl", 0, 0},
        {"bytes,time_us\n(B),(microseconds)\n4096,12.5\n", "nccl", 0, 0},
        {"# nodes,workers,bytes,time_us\n3.0e+00,9.0e+00,4.096e+03,1.25e+01\n", "nccl", 3, 9},
        {"# bytes,time_us\n8,\n# a note\n# time_us,bytes\n12.5,4096\n", "nccl", 0, 0},
        {"# nodes, bytes, and so on\nsize,time_us\n4096,12.5\n", "nccl", 0, 0},
        {"world_size,num_nodes,size_kib,elapsed_ms\n9,3,4,0.0125\n", "nccl", 3, 9},
        {"backend,algo,nodes,ppn,nbytes,time_us\nmpi,ring,3,5,4096,12.5\n", "mpi", 3, 15},
        {"kind,algo,bytes,time_us\nall_gather,Ring,4096,9\nall_reduce,Tree,4096,12.5\n", "nccl:algo=tree", 0, 0},
        {"collective,bytes,time_us\nbarrier,4096,9\nallreduce,4096,12.5\n", "nccl", 0, 0},
        {"# size count type redop time algbw busbw i_min #wrong time algbw busbw i_min #wrong\n"
         "4096 1024 float sum 12.5 0.33 0.33 11.0 0 13.0 0.32 0.32 11.0 0\n",
         "nccl", 0, 2},
        {"# size count type redop time algbw busbw time algbw busbw\n"
         "4096 1024 float sum 12.5 0.33 0.33 13.0 0.32 0.32\n",
         "nccl", 0, 2},
        {"Title\nNodes;GPUs;Bytes;time_us\n3;9;4096;12,5\n", "nccl", 3, 9},
        {"allreduce,workers,transport,bytes,dtype,wire,time_us\nring,3,shm,4096,f32,f32,12.5\nring,3,shm,8,f32,f16,1\n",
         "ring", 1, 3},
        {"{\"rows\": [{\"allreduce\": \"rhd\", \"workers\": 5, \"bytes\": 4096, \"time_us\": 12.5, \"placement\": "
         "{\"nodes\": \"3+2\"}}]}",
         "rhd", 2, 5},
    };
    for (size_t i = 0; i < countof(cases); i++) {
        struct measurements list = {};
        EXPECT_OK(measurements_parse(cases[i].text, "log", &list));
        cr_assert_eq(list.count, 1, "case %zu: %zu rows", i, list.count);
        cr_expect_str_eq(list.row->allreduce, cases[i].allreduce);
        cr_expect(list.row->nodes == cases[i].nodes && list.row->workers == cases[i].workers && list.row->bytes == 4096,
                  "case %zu", i);
        expect_relative(12.5e-6, list.row->time_s, 1e-12, "time");
        measurements_release(&list);
    }
}

Test(logs, a_fit_of_absurd_times_can_be_read_again)
{
    struct measurements list = {};
    struct platform platform = {.name = "slow"};
    struct text report = {}, written = {};
    cr_assert_eq(measurements_parse("nodes,workers,bytes,time_s\n2,4,8,100\n2,4,64,800\n2,4,512,6400\n", "log", &list),
                 STATUS_OK);
    cr_assert_eq(nccl_mpi_fit(list.row, list.count, false, &platform, &report), STATUS_OK);
    platform_text(&platform, &written);
    cr_expect_eq(platform_parse(text_string(&written), "written", &platform), STATUS_OK, "%s", status_message());
    text_release(&report);
    text_release(&written);
    measurements_release(&list);
}

Test(logs, clusters_are_not_mixed)
{
    static const char table[] = "cluster,bytes,time_us\na,8,3\nb,8,4\n";
    struct measurements all = {}, one = {.select = "cluster=b"};
    EXPECT_FAIL(STATUS_REFUSED, "--select=cluster=a", measurements_parse(table, "log", &all));
    EXPECT_OK(measurements_parse(table, "log", &one));
    cr_expect(one.count == 1 && fabs(one.row->time_s - 4e-6) < 1e-15);
    measurements_release(&all);
    measurements_release(&one);
}

Test(logs, cpu_times_give_way_to_the_bandwidths)
{
    struct measurements list = {};
    EXPECT_OK(measurements_parse("# size count type redop root cputime algbw busbw #wrong cputime algbw busbw #wrong\n"
                                 "8 2 float sum -1 7.24 0.00 0.00 0 6.83 0.00 0.00 0\n"
                                 "1000000 250000 float sum -1 7.00 10.00 15.00 0 6.50 20.00 30.00 0\n",
                                 "log", &list));
    cr_assert(list.count == 1 && list.row->workers == 4);
    expect_relative(100e-6, list.row->time_s, 1e-12, "time");
    expect_relative(50e-6, list.row->in_place_s, 1e-12, "in place");
    cr_expect_not_null(strstr(text_string(&list.notes), "log: skipped 1 row without a time of the GPU"));
    measurements_release(&list);
}

Test(logs, nccl_algo_labels_the_runs_that_follow)
{
    static const struct {
        const char *before[2], *library[2];
    } cases[] = {
        {{"NCCL_ALGO=Ring\n", "+ export NCCL_ALGO='Tree'\n"}, {"nccl:algo=ring", "nccl:algo=tree"}},
        {{"export NCCL_ALGO=NVLSTree\n", ""}, {"nccl:algo=nvlstree", "nccl:algo=nvlstree"}},
        {{"export NCCL_ALGO=Ring\n", "unset NCCL_ALGO\n"}, {"nccl:algo=ring", "nccl"}},
        {{"mpirun -x NCCL_ALGO=Tree ./all_reduce_perf\n", ""}, {"nccl:algo=tree", "nccl"}},
        {{"a:1:2 [0] NCCL INFO NCCL_ALGO set by environment to Ring\n", ""}, {"nccl:algo=ring", "nccl"}},
        {{"NCCL_ALGO: Tree\n", "NCCL_ALGO = Ring\n"}, {"nccl:algo=tree", "nccl:algo=ring"}},
        {{"NCCL_ALGO=allreduce:tree\n", "NCCL_ALGO=\n"}, {"nccl:algo=tree", "nccl"}},
        {{"# export NCCL_ALGO=Ring\n", "NCCL_ALGO=Ring,Tree\n"}, {"nccl", "nccl"}},
        {{"export NCCL_ALGO=Ring\nsrun a\nexport NCCL_ALGO=Tree\nsrun a\n", ""}, {"nccl", "nccl"}},
    };
    for (size_t i = 0; i < countof(cases); i++) {
        struct measurements list = {};
        struct text text = {};
        for (int run = 0; run < 2; run++) {
            text_add(&text, cases[i].before[run]);
            add_log(&text, (struct style){.nodes = 3, .per_node = 1});
            text_add(&text, "# Avg bus bandwidth : 1\n");
        }
        EXPECT_OK(measurements_parse(text.data, "log", &list));
        cr_assert_eq(list.count, (size_t)2 * SIZES);
        for (size_t k = 0; k < list.count; k++)
            cr_expect_str_eq(list.row[k].allreduce, cases[i].library[k / SIZES], "case %zu, row %zu", i, k);
        measurements_release(&list);
        text_release(&text);
    }
}

Test(logs, a_refusal_names_the_cause)
{
    static const char *const cases[][2] = {
        {"# Rank 0 Pid 1 on a device 0 [0x1] G\n# Rank 0 Pid 1 on b device 0 [0x1] G\n", "MPI=1"},
        {"# Rank 0 Pid 1 on a device 0 [0x1] G\n8000000 2000000 float sum -1 20.0 400.00 0.00 0\n", "MPI=1"},
        {HEADING "8000000 2000000 float sum 0 800.0 10.00 10.00 0\n", "1 row of other collectives"},
        {"# Size Avg Latency(us)\n8 2.50\n16 2.60\n", "2 rows without a title"},
        {"bytes,time\n8,2.5\n", "time_us"},
        {"# OSU MPI Allgather Latency Test\n# Size\tAvg Latency(us)\n8\t2.50\n", "1 row of other collectives"},
        {"size,time,algbw\n1000000,0.1,10\n", "no unit"},
        {"bytes;time_us\n1.024;53\n", "thousands"},
        {"bytes,time_us\n1024,16,562\n", "line 2: the row has 3 cells"},
        {"bytes,time_us\n4096,12.5\nindex,watts\n8192,300\n", "line 3: the row has no size"},
        {"# Benchmarking: allreduce\n#bytes #repetitions t_avg[usec]\n8 16 2.5\n", "oneCCL"},
        {"Size (Bytes) Description Duration Throughput (Gbps) BusBW (Gbps)\n", "ds_bench"},
        {"[ 5] 0.00-1.00 sec 112 MBytes 940 Mbits/sec\n", "--platform=940Mbit/s"},
        {"#bytes #iterations BW peak[Gb/sec]\n8 1000 0.2\n", "ib_write_bw"},
    };
    for (size_t i = 0; i < countof(cases); i++) {
        struct measurements list = {};
        cr_expect_lt(measurements_parse(cases[i][0], "log", &list), 0, "case %zu", i);
        cr_expect_not_null(strstr(status_message(), cases[i][1]), "case %zu: %s", i, status_message());
        measurements_release(&list);
    }
}

/* ---- other tools' output ---- */

enum format { NCCL_TESTS, OSU_SHORT, OSU_FULL, IMB, PAYLOAD, CSV, FORMATS };

static void add_table(struct text *text, enum format format, int nodes)
{
    static const char *const heads[FORMATS] = {
        "# Collective test starting: all_reduce_perf\n",
        OSU "# Size Avg Latency(us)\n",
        OSU "# Size Avg Latency(us) Min Latency(us) Max Latency(us) Iterations\n",
        "# Benchmarking Allreduce\n# #processes = 5\n#bytes #repetitions t_min[usec] t_max[usec] t_avg[usec]\n",
        "all_reduce over 5 ranks\n\n| payload | busbw | algbw |\n",
        "nodes,workers,bytes,time_us\n"};
    text_add(text, heads[format]);
    if (format == NCCL_TESTS)
        add_log(text, (struct style){.nodes = nodes, .per_node = 3, .heading = HEADING});
    for (int k = 2; format != NCCL_TESTS && k < SIZES - 3; k++) {
        const double us = time_us(k, false);
        if (format == PAYLOAD)
            text_addf(text, "| %zuKiB | 1.00GBps | %.2fGBps |\n", size_of(k) >> 10, (double)size_of(k) / us * 1e-3);
        else if (format == CSV)
            text_addf(text, "%d,%d,%zu,%.2f\n", nodes, 3 * nodes, size_of(k), us);
        else
            text_addf(text, "%zu %s%.2f%s\n", size_of(k), format == IMB ? "100 1.00 999.00 " : "", us,
                      format == OSU_FULL ? " 1.00 999.00 100" : "");
    }
}

/* A title and a heading, and then up to four rows of rising sizes. */
static void add_other(struct text *text, uint64_t seed)
{
    static const char *const others[][3] = {
        {"RDMA_Write BW Test\n#bytes #iterations BW peak[MB/sec] BW average[MB/sec] MsgRate[Mpps]\n", "",
         " 1000 11.2 11.1 0.4"},
        {"#bytes #iterations t_min[usec] t_max[usec] t_avg[usec]\n", "", " 1000 1.20 1.90 1.40"},
        {"# OSU MPI Bandwidth Test v7\n# Size Bandwidth (MB/s)\n", "", " 11750.12"},
        {"# OSU MPI Allgather Latency Test v7\n# Size Avg Latency(us)\n", "", " 3.50"},
        {"# OSU MPI Non-blocking Allreduce Latency Test v7\n# Size Overall(us)\n", "", " 3.50"},
        {"# Benchmarking Bcast\n# #processes = 9\n#bytes #repetitions t_min[usec] t_max[usec] t_avg[usec]\n", "",
         " 10 1.0 2.0 1.5"},
        {"# Collective test starting: all_gather_perf\n" HEADING, "",
         " 2 float none -1 9000000 0.00 0.00 0 9000000 0.00 0.00 0"},
        {"step loss\n", "1", " 0.25"},
        {"Filesystem 1K-blocks Used Available\n", "/dev/sda1 ", " 4096 8192"},
        {"index, clock, used, watts\n", "0, 1410, ", ", 300"},
        {"[ ID] Interval Transfer Bitrate\n", "[ 5] 0.00-1.00 sec ", " MBytes 940 Mbits/sec"},
        {"| GPU Name | Memory-Usage |\n", "| 0 A100 | ", "MiB / 81920MiB |"},
        {"Tue Mar  3 10:11:12 UTC 2026\n", "node1:7:8 [0] NCCL INFO 2 channels, size ", ""},
        {"\n", "170", " 0.50"},
    };
    const char *const *other = others[rng_below(seed, 0, countof(others))];
    text_add(text, other[0]);
    for (uint64_t k = 0, rows = rng_below(seed, 1, 5), shift = rng_below(seed, 2, 26); k < rows; k++)
        text_addf(text, "%s%zu%s\n", other[1], (size_t)4 << (shift + k), other[2]);
}

Test(logs, other_output_around_the_tables_changes_nothing)
{
    constexpr int TRIALS = 3000;
    int refused = 0;
    for (uint64_t trial = 0; trial < TRIALS; trial++) {
        const enum format format = (enum format)(trial % FORMATS);
        struct measurements plain = {}, mixed = {};
        struct text alone = {}, among = {};
        for (uint64_t place = 0; place < 3; place++) {
            for (uint64_t k = rng_below(trial, place, 3); k > 0; k--)
                add_other(&among, rng_u64(trial, 10 * place + k + 10));
            for (int copy = 0; place < 2 && copy < 2; copy++)
                add_table(copy == 0 ? &alone : &among, format, 3 + 2 * (int)place);
        }
        EXPECT_OK(measurements_parse(alone.data, "log", &plain));
        const bool read = measurements_parse(among.data, "log", &mixed) >= 0;
        refused += !read && format != CSV; /* A CSV may be rejected, because it is no log. */
        cr_assert(!read || mixed.count == plain.count, "%zu rows, not %zu, in\n%s", mixed.count, plain.count,
                  among.data);
        for (size_t k = 0; read && k < plain.count; k++) {
            const struct measurement *a = &plain.row[k], *b = &mixed.row[k];
            cr_assert(a->bytes == b->bytes && a->time_s == b->time_s && a->workers == b->workers &&
                          a->nodes == b->nodes && strcmp(a->allreduce, b->allreduce) == 0,
                      "row %zu of\n%s", k, among.data);
        }
        measurements_release(&plain);
        measurements_release(&mixed);
        text_release(&alone);
        text_release(&among);
    }
    cr_expect_lt(refused, TRIALS / 20);
}
