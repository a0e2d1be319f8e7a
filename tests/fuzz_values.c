/* fuzz_values.c - fuzzes the readers of units, names, lists, specs and users' text files.
 *
 * Every refusal needs a message, and what is accepted and written must read back. Use --seconds=300 for a longer run.
 * --logs fuzzes only the readers of benchmarks' logs, and the fit of their rows. --pairs fuzzes only tables of pairs.
 * Inputs depend only on the seed and their number, so --from=N --count=1 prints and repeats one of them. */
#define _GNU_SOURCE /* memfd_create */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "algos/algorithms/costs.h"
#include "algos/codec.h"
#include "algos/mixing/mixing.h"
#include "base/clock.h"
#include "base/file.h"
#include "base/formats/profile.h"
#include "base/inject.h"
#include "base/list.h"
#include "base/names.h"
#include "base/rng.h"
#include "base/units.h"
#include "cli/common/spelling.h"
#include "cli/train/recipe.h"
#include "sim/platform/nccl_mpi.h"

constexpr int MOST_BYTES = 2048;

static const struct option table[] = {
    {.key = "steps", .type = OPTION_INT},        {.key = "lr", .type = OPTION_REAL},
    {.key = "deadline", .type = OPTION_SECONDS}, {.key = "segment", .type = OPTION_SIZE},
    {.key = "json", .type = OPTION_FLAG},        {.key = "precision", .type = OPTION_CHOICE, .choices = "f32|bf16|f16"},
    {.key = "eval", .type = OPTION_STRING},      {.key = "bucket", .type = OPTION_STRING},
    {.key = "device", .type = OPTION_STRING},    {.key = "data", .type = OPTION_STRING},
    {.key = "platform", .type = OPTION_STRING},  {.key = "decay-epochs", .type = OPTION_STRING},
    {.key = "nodes", .type = OPTION_STRING},     {.key = nullptr}};

static unsigned long long accepted;

static void require(bool holds, const char *what, const char *text)
{
    if (holds)
        return;
    fprintf(stderr, "fuzz_values: %s: \"%s\" (%s)\n", what, text, status_message());
    abort();
}

static bool taken(enum status status, const char *text)
{
    require(status >= 0 || status_message()[0] != '\0', "refused without a message", text);
    status_clear();
    accepted += status >= 0;
    return status >= 0;
}

/* ---- readers ---- */

static void try_value(const char *text)
{
    static const char *const dimensions[] = {"s", "B/s", "s/B", "B", "images/s", ""};
    static const char *const names[] = {"a100-amp", "a100-tf32", "ethernet-10g"};
    struct option_values values, again;
    size_t *sizes, count;
    int *counts, index;
    double number;
    for (size_t i = 0; i < countof(dimensions); i++)
        (void)taken(parse_quantity(text, dimensions[i], &number), text);
    (void)taken(units_percent(text, &number), text);
    (void)taken(name_find_part(text, names, countof(names), &index), text);
    (void)taken(list_counts(text, 1024, &counts, &count), text);
    (void)taken(list_sizes(text, &sizes, &count), text);
    free(counts);
    free(sizes);
    require(option_values_init(&values, table) >= 0 && option_values_init(&again, table) >= 0, "no memory", text);
    for (size_t i = 0; i < values.count; i++)
        if (taken(option_set(&values, table[i].key, text), text))
            require(option_set(&again, table[i].key, values.text[i]) >= 0 && strcmp(again.text[i], values.text[i]) == 0,
                    "an option does not read back", text);
    (void)taken(spelling_rewrite(&values), text);
    option_values_release(&values);
    option_values_release(&again);
}

static void try_spec(const char *text)
{
    struct spec *specs;
    struct wire_format wire;
    struct inject inject;
    size_t count;
    (void)taken(inject_parse(text, &inject), text);
    if (taken(wire_format_parse(text, &wire), text))
        wire_format_release(&wire);
    if (!taken(spec_list_parse(text, &specs, &count), text))
        return;
    for (size_t i = 0; i < count; i++) {
        struct text first = {}, second = {};
        struct spec again;
        spec_canonical(&specs[i], &first);
        require(spec_parse(text_string(&first), &again) >= 0, "a spec does not read back", text);
        spec_canonical(&again, &second);
        require(strcmp(text_string(&first), text_string(&second)) == 0, "a spec reads back differently", text);
        spec_release(&again);
        text_release(&first);
        text_release(&second);
    }
    spec_list_release(specs, count);
}

static void require_read_back(struct platform *platform, const char *text)
{
    struct text written = {};
    const int sites = platform->unequal.sites, pairs = platform->unequal.pairs;
    platform_text(platform, &written);
    require(platform_parse(text_string(&written), "written", platform) >= 0, "a platform does not read back", text);
    require(platform->unequal.sites == sites && platform->unequal.pairs == pairs, "a platform has changed", text);
    text_release(&written);
}

static void try_network(const char *text)
{
    struct platform platform;
    if (taken(platform_parse(text, "fuzzed", &platform), text))
        require_read_back(&platform, text);
}

/* The text's length selects the options. A second table is merged into the pairs. */
static void try_pairs(const char *text)
{
    const size_t length = strlen(text);
    const struct pairs_options options = {.ways = (int)(length % 3),
                                          .decimal = "\0\0\0.,"[length % 5],
                                          .unit[ROLE_DELAY] = length % 7 == 0 ? 1e-3 : 0,
                                          .column[ROLE_RATE] = length % 11 == 0 ? "4" : nullptr};
    struct platform platform = {.name = "fuzzed", .node_workers = 1};
    struct pairs_notes notes = {};
    if (taken(unequal_parse_table(text, "fuzzed", &options, &platform.unequal, &notes), text)) {
        require_read_back(&platform, text);
        (void)taken(unequal_parse_table("from,to,mbit_s\nb,c,5\nd,b,7\n", "second", &(struct pairs_options){},
                                        &platform.unequal, &notes),
                    text);
    }
    pairs_notes_release(&notes);
}

/* Nine digits could ask for gigabytes, so the layout must have 7 workers. */
static void try_layout(const char *text)
{
    struct layout layout;
    if (taken(layout_parse(text, 7, &layout), text))
        layout_release(&layout);
    (void)platform_is_rate(text);
}

static void try_lines(const char *text)
{
    struct platform platform;
    struct profile profile;
    (void)taken(platform_parse(text, "fuzzed", &platform), text);
    if (taken(profile_parse(text, "fuzzed", &profile), text))
        profile_release(&profile);
}

/* A platform that was fitted to a log must read back. */
static void try_log(const char *text)
{
    struct measurements list = {.headings = strlen(text) % 5 == 0 ? "size_kib=1,time_ms=2" : nullptr};
    struct platform platform = {.name = "fuzzed"};
    struct text report = {}, written = {};
    bool whole = taken(measurements_parse(text, "fuzzed", &list), text);
    for (size_t i = 0; i < list.count; i++)
        whole = whole && list.row[i].nodes > 0 && list.row[i].nodes <= list.row[i].workers;
    if (whole && taken(nccl_mpi_fit(list.row, list.count, false, &platform, &report), text) &&
        platform.measured.curves > 0) {
        platform_text(&platform, &written);
        require(platform_parse(text_string(&written), "fitted", &platform) >= 0, "a fit does not read back", text);
    }
    text_release(&report);
    text_release(&written);
    measurements_release(&list);
}

static void try_costs(const char *text)
{
    struct costs costs;
    if (taken(costs_parse(text, "fuzzed", &costs), text))
        costs_release(&costs);
}

static enum status read_string(void *context, const char *, char **text, size_t *length)
{
    const char *const *content = context;
    *length = strlen(*content);
    return memory_string(text, *content);
}

/* mixing_from_spec() returns STATUS_INTERNAL if the columns of an accepted matrix do not sum to 1. */
static void try_matrix(const char *text)
{
    struct spec spec;
    struct layout layout;
    struct mixing *mixing = nullptr;
    require(spec_parse_graph("matrix:file=W", &spec) >= 0 && spec_read_files(&spec, read_string, &text) >= 0 &&
                layout_flat(2, &layout) >= 0,
            "no memory", text);
    const enum status status = mixing_from_spec(&spec, &layout, 0, &mixing);
    require(status != STATUS_INTERNAL, "a wrong matrix was accepted", text);
    (void)taken(status, text);
    mixing_destroy(mixing);
    layout_release(&layout);
    spec_release(&spec);
}

static void try_recipe(const char *text)
{
    struct option_values values;
    char path[64];
    const int file = memfd_create("fuzzed", 0);
    (void)snprintf(path, sizeof path, "/proc/self/fd/%d", file);
    require(file >= 0 && write(file, text, strlen(text)) >= 0 && option_values_init(&values, table) >= 0, "no file",
            text);
    (void)taken(recipe_read(path, nullptr, 0, &values, nullptr), text);
    option_values_release(&values);
    (void)close(file);
}

#define NETWORK                                                                                                        \
    "platform p\nnode workers=1\nlink intra latency=0s bandwidth=1GB/s\nlink inter latency=0s "                        \
    "bandwidth=1GB/s\nreduce cost=0s/B\n"

static const struct seed {
    void (*try)(const char *text);
    const char *text;
} seeds[] = {
    {try_value, "10 Gbit/s"},
    {try_value, "25.6M"},
    {try_value, "1_000e-3 \xc2\xb5s"},
    {try_value, "[1..64:x2, 3 5-7]"},
    {try_value, "\"FP16\""},
    {try_value, "replay:~/a, 2 x 4"},
    {try_spec, "DiLoCo: period=50, inner=[hierarchical:intra=RHD] Ring, gossip:graph=[matrix:file=W]"},
    {try_spec, "Top_K: ratio = 1%"},
    {try_spec, "delay=5 us@0-1, bandwidth=1Gbps, straggler=1:2, vary=10%, die=1@1e3:stop, restart=30s:1k"},
    {try_lines, "platform p\nnode workers = 4\nlink intra latency=1,5 us, bandwidth=10 Gbit/s\n"
                "link inter latency=5us bandwidth=inf GB/s\nreduce cost=0.5ns/B\n"},
    {try_lines,
     "model m parameters=25,557,032 batch=1k\ndevice a b\nbuckets ddp\nstep fixed=1ms per_image=4 ms backward=50%\n"},
    {try_lines, "library nccl nodes=2 workers=4\ntimes 1K=30us 1G=9ms\nnominal rate=8Gbit/s\nconditions a b\n"
                "fit library nodes=2 workers=4 smallest=8B largest=1GiB median=0.1 p95=0.3\n"},
    {try_network, NETWORK "link inter node=0,4..7 bandwidth=1Gbit/s\nlink inter node=9 latency=1ms\nlink pair 0 1 "
                          "latency=2ms\nlink pair 1 0 bandwidth=1MB/s\n"},
    {try_network, NETWORK "site a nodes=3 bandwidth=1Gbit/s\nsite b nodes=1\nlink far latency=9ms\nlink pair a b "
                          "latency=2ms bandwidth=1MB/s\n"},
    {try_pairs, "To/From (ms);Z\xc3\xbcrich;b;us-1\nZu\xcc\x88rich;-;1,5;2 ms\nb;N/A;0;1.234,5\nus1;3;4e1;\n"},
    {try_pairs, "| date | srcHost | server | Two-way delay | bits_per_second |\n|--|--|--|--|--|\n| 1.2.3 | b | c | 5 "
                "us | 1e9 |\n"},
    {try_log, "Monday\nmsg_KiB  p50 (ms)  GB/s  nodes  gpus\n4  0.25  9  3  6\n64 KiB  0,5 ms  9  3  6\n"},
    {try_log, "msg_KiB;took;method;avg_us;nodes;gpus\n4;1,5 ms;ring;7;3;6\n64;2 +- 1;ring;9;3;6\n"},
    {try_pairs, "# note\nfrom,to,rtt_ms,gbit_s\nUS East,b,67,0.79\nb,c,1,\n\"c\",b,,2\nc,c,1,1\n"},
    {try_pairs, "Title\nTo;From;Rate (Mbit/s);delay [us]\r\n0;1;1.024,5;3\r\n2;1;9;0,5\r\n"},
    {try_pairs,
     "Pings from us to them\n   from  to     RTT (ms)  up_mbps  down_mbps\n0  b     \"c d\"  5 us      7\t\t-\n"},
    {try_pairs, "ms  host1 host2\nhost1 x <1\nhost2 4 0\nRates\n      host1 host2\nhost1 0 9\nhost2 8 0\n"},
    {try_log, "size  time (ms) nodes workers\n4 KiB 0.1 2 4\n1G 210 2 4\n"},
    {try_layout, "2x2/1+1/1"},
    {try_layout, "940 Mbit/s"},
    {try_log, "# Collective test starting: all_reduce_perf\n0: # Rank 0 Pid 1 on a device 0 [0x1] G\n# Rank 1 Pid 1 on "
              "[1,0]<stdout>:b device 0\n"
              "8 2 float sum -1 20.0 0.00 0.00 0 21.0 0.00 0.00 0\n1000000 250000 float sum -1a:1:2 [0] NCCL INFO x\n "
              "100.0 10.00 10.00 0\n"},
    {try_log,
     "# OSU MPI Allreduce Latency Test\n8 2.5\n# Benchmarking Allreduce\n# #processes = 3\n8 10 1.0 2.0 1.5 0\n"},
    {try_log,
     "cluster,nodes,workers,bytes,time_us,in_place_us\na,1,2,8,5,4\na,2,4,8,9,\na,2,4,4096,20,19\na,3,6,4096,25,26\n"},
    {try_log,
     "[{\"allreduce\": \"mpi\", \"workers\": 3, \"bytes\": 8, \"time_us\": 2, \"placement\": {\"nodes\": \"2+1\"}}]"},
    {try_log,
     "export NCCL_ALGO=Ring\n# Rank 0 Pid 1 on a device 0 [0:1:0] G\n# Rank 1 Pid 1 on b device 0 [0:1:0] G\n"
     "# size count type redop root cputime algbw busbw #wrong i_min cputime algbw busbw #wrong i_min\n"
     "8000 2 float sum -1 7.0 0.40 0.40 0 5 7.0 0.40 0.40 0 5\n8000000 2 float sum -1 7.0 9.00 9.00 0 5\n# Avg bus\n"},
    {try_log,
     "Mon Mar  2 10:11:12 2026<stdout>:# Benchmarking Multi-Allreduce\n# ( 2 groups of 3 processes each running "
     "simultaneous )\nGroup #bytes Min Latency(us) t_avg[usec] defects\n0 8 1.0 2.0 0\nx\n1\xc2\xa0 16 1.0 2.50 0\n"
     "all_reduce over 4 ranks\n| payload | busbw | algbw |\n| 1MiB | 3.00GBps | 2.00GBps |"},
    {try_log, "collective, ranks, rankspernode, gpusperrank, Size (KiB), inplace, time, algbw, #wrong\n"
              "AllReduce, 2, 4, 2, 2, 1, 0, 9, 0.1, 0\nAllReduce, 2, 4, 2, 2, 1, 1, 8, 0.1, 0\n"
              "nodes,gpus,size,time_ms,nccl_algo\n2,4,1M,2ms,Tree\n2,4,1M,2.1,Tree\n2,4,1G,900,Tree\n"},
    {try_log, "{\"args\": [\"all_reduce_perf\"], \"env\": [\"NCCL_ALGO=Tree\"], \"config\": {\"devices\": [{\"rank\": "
              "0, \"hostname\": "
              "\"a\"}, {\"rank\": 1, \"hostname\": \"b\"}]}, \"results\": [{\"size\": 8000, \"type\": \"float\", "
              "\"root\": \"-1\", "
              "\"in_place\": {\"time\": 8, \"alg_bw\": 1, \"bus_bw\": 1, \"nwrong\": 0}}]}"},
    {try_costs, "Title\n\nAllreduce;workers;bytes;time_us\nring;2;1.024;12,25\n;;;\n\"rhd\";2;8;1.234,5"},
    {try_costs, "allreduce,workers,bytes,time_us,refused\r\n# note\r\nring, 2, \"1,024\", 12.25,\r\n"},
    {try_costs, "{\"rows\": [{\"allreduce\": \"ring\", \"workers\": \"2\", \"bytes\": 1e3, \"time_us\": 2.5}]}"},
    {try_matrix, "W\n[[0.333333, 0.666666],\n [2/3 1/3]] # note\n"},
    {try_matrix, "0,25;0,75\r0,750001;2,5e-1\r"},
    {try_recipe, "# note\rsteps: 1e3\r--lr = \"10%\"\rjson\rprecision='BF16'\r"},
    {try_recipe, "\xff\xfe\x3d\xd8\x01\xde\x41\x20\xb5\x01"},
};

/* ---- mutations ---- */

struct draw {
    uint64_t seed, counter;
};

static size_t below(struct draw *draw, size_t bound)
{
    return bound == 0 ? 0 : (size_t)rng_below(draw->seed, draw->counter++, bound);
}

static void mutate(struct draw *draw, char *text)
{
    static const char *const words[] = {"",         " ",
                                        ",",        ";",
                                        ".",        "..",
                                        ":",        "=",
                                        "[",        "]",
                                        "\"",       "'",
                                        "\n",       "\r",
                                        "\t",       "#",
                                        "-",        "_",
                                        "%",        "/",
                                        "e",        "0",
                                        "1",        "9",
                                        "000",      "e999",
                                        "inf",      "k",
                                        "Mi",       "~/",
                                        "\xc2",     "\xc2\xa0",
                                        "\xe2\x80", "18446744073709551615"};
    char piece[40] = "";
    const char *other = seeds[below(draw, countof(seeds))].text;
    const size_t length = strlen(text), at = below(draw, length + 1), kind = below(draw, 8);
    const size_t gone = below(draw, 2) * below(draw, (kind == 2 || length - at < 4 ? length - at : 4) + 1);
    if (kind == 0)
        piece[0] = (char)below(draw, 256);
    else
        (void)snprintf(piece, sizeof piece, "%s",
                       kind == 1 ? other + below(draw, strlen(other)) : words[below(draw, countof(words))]);
    const size_t size = strlen(piece), copies = below(draw, 50) == 0 ? below(draw, 600) : 1;
    if (length - gone + size * copies >= MOST_BYTES)
        return;
    memmove(text + at + size * copies, text + at + gone, length - at - gone + 1);
    for (size_t i = 0; i < size * copies; i++)
        text[at + i] = piece[i % size];
}

/* The input has its own allocation, so that sanitizers detect overreads. */
static void try_input(uint64_t seed, uint64_t number, void (*only)(const char *text), bool print)
{
    char text[MOST_BYTES], *input = nullptr;
    struct draw draw = {.seed = rng_u64(seed, number)};
    const struct seed *from = &seeds[below(&draw, countof(seeds))];
    while (only != nullptr && from->try != only)
        from = &seeds[below(&draw, countof(seeds))];
    (void)snprintf(text, sizeof text, "%s", from->text);
    for (size_t left = 1 + below(&draw, 4); left > 0; left--)
        mutate(&draw, text);
    require(memory_string(&input, text) >= 0, "no memory", text);
    if (print)
        puts(input);
    from->try(input);
    free(input);
}

int main(int argc, char **argv)
{
    static const struct option options[] = {{.key = "seconds", .type = OPTION_SECONDS},
                                            {.key = "seed", .type = OPTION_INT, .default_text = "1"},
                                            {.key = "from", .type = OPTION_INT},
                                            {.key = "count", .type = OPTION_INT, .default_text = "30000"},
                                            {.key = "logs", .type = OPTION_FLAG},
                                            {.key = "pairs", .type = OPTION_FLAG},
                                            {.key = nullptr}};
    struct option_values values;
    require(option_values_init(&values, options) >= 0 && option_parse(&values, argc, argv, nullptr) >= 0, "usage",
            argv[0]);
    const double seconds = option_real(&values, "seconds"), began_s = clock_seconds();
    const uint64_t seed = (uint64_t)option_int(&values, "seed"), from = (uint64_t)option_int(&values, "from");
    const uint64_t count = (uint64_t)option_int(&values, "count");
    void (*only)(const char *text) = option_flag(&values, "logs") ? try_log : nullptr;
    if (option_flag(&values, "pairs"))
        only = try_pairs;
    unsigned long long ran = 0;
    option_values_release(&values);
    while (seconds > 0 ? clock_seconds() - began_s < seconds : ran < count)
        try_input(seed, from + ran++, only, count == 1);
    printf("fuzz_values: %llu inputs, accepted %llu times, in %.1f s\n", ran, accepted, clock_seconds() - began_s);
    return accepted > 0 || count == 1 ? 0 : 1;
}
