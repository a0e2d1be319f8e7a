/* test_values.c - the program reads values as people type them, and refuses work beyond its limits. */
#include <string.h>

#include "support_program.h"

#define SIM_TRAIN "sim train --platform=ethernet-10g --profile=v100-fp32 "
#define SIM_EVEN "sim train --platform=ethernet-10g --profile=v100-fp32-even " /* Its buckets can have any size. */

TestSuite(values, .init = program_setup, .fini = program_teardown, .timeout = 300);

static void expect_script(const char *script, const char *wanted)
{
    struct outcome outcome;
    script_run(script, &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s: %s", script, outcome.err);
    cr_expect_str_eq(outcome.out, wanted, "%s: %s", script, outcome.out);
    outcome_release(&outcome);
}
#define EXPECT_OUTPUT(words, wanted) expect_script("\"$CHORALE\" " words, wanted)

Test(values, parse_prints_plain_values)
{
    EXPECT_OUTPUT("parse counts '3, 4..16:x2'", "3\n4\n8\n16\n");
    EXPECT_OUTPUT("parse rates '10Gbps, 1gbit 100 MB/s'", "10000000000\n1000000000\n800000000\n");
    EXPECT_OUTPUT("parse size 25MB", "26214400\n");
    EXPECT_OUTPUT("parse time 5usec", "5e-06\n");
    EXPECT_OUTPUT("parse number 90%", "0.9\n");
    EXPECT_OUTPUT("parse list 'a b, c[1,2]'", "a b\nc[1,2]\n");
    EXPECT_OUTPUT("parse specs 'RHD Ring, DiLoCo: period=50, Late = 1 AD-PSGD'",
                  "recursive-halving-doubling\nring\ndiloco:late=1,period=50\ngossip:graph=pair,order=overlapped\n");
    EXPECT_OUTPUT("parse platform 10GbE | sed 's|.*/||'", "ethernet-10g.txt\n");
    EXPECT_OUTPUT("parse profile V100 | sed 's|.*/||'", "v100-fp32.txt\n");
    EXPECT_OUTPUT("parse profile V100_FP32_even | sed 's|.*/||'", "v100-fp32-even.txt\n");
    expect_script("HOME=/h \"$CHORALE\" parse option train --wire=bfloat16 --eval=1e3 --decay-epochs='30, 60.0' "
                  "--device=CPU --nodes='2 X 4' --data=folder:~/set --platform='a, ~/b' --bucket=25MB | LC_ALL=C sort",
                  "bucket=25M\ndata=folder:/h/set\ndecay-epochs=30,60.0\ndevice=cpu\neval=1000\nnodes=2x4\n"
                  "platform=a,/h/b\nwire=bf16\n");
    REFUSED("parse rate 10G", 2, "bits or bytes");
    REFUSED("parse profile A100", 2, "a100-amp or a100-tf32");
    REFUSED("parse platform ./none.txt", 2, "No such file");
    REFUSED("train --checkpoint=10m", 2, "--checkpoint=10m", "number of steps");
}

Test(values, lists_give_the_rows_of_single_values)
{
    expect_script("rows() { \"$CHORALE\" sim allreduce -n 3 \"$@\" | awk '!/^#/ {print $3, $4}'; }\n"
                  "rows --platform='1GbE, dgx_a100' --bytes='1KB, 1MiB' >list\n"
                  "for p in ethernet-1g dgx-a100; do for b in 1K 1M; do rows --platform=$p --bytes=$b; done; done |\n"
                  "cmp - list && wc -l <list",
                  "4\n");
    EXPECT_OUTPUT(
        "bench -n 2 --sizes='1K, 12, 64..128' --iters=1 -w 0 --in-place=no --json | grep -o '\"bytes\": *[0-9]*' |"
        " tr -d -c '0-9\\n'",
        "1024\n12\n64\n128\n");
    EXPECT_OUTPUT("explain -n '3, 5' | awk '/^rounds/ {print $2}'", "4\n8\n");
    program_write("my costs", "allreduce;workers;bytes;time_us\nnaive;2;8;1,5\nring;2;8;2,5\n");
    EXPECT_OUTPUT("explain -n 2 --allreduce='auto:costs=my costs' | grep -c '^decided *naive'", "1\n");
    REFUSED("bench --platform=ideal,dgx-a100", 2, "only one");
}

Test(values, files_from_other_systems)
{
    program_write("plain", "platform p\nnode workers=1\nlink intra latency=5us bandwidth=1.25GB/s\n"
                           "link inter latency=5us bandwidth=1.25GB/s\nreduce cost=0.5ns/B\n");
    program_write("typed", "Platform p\rnode workers = 1\rlink intra latency=5 us bandwidth=10 Gbit/s\r"
                           "link inter latency=5\xc2\xb5s, bandwidth=10Gbps\rreduce cost=0,5 ns/byte");
    expect_script(
        "{ printf '\\376\\377'; iconv -f UTF-8 -t UTF-16BE typed; } >wide\n"
        "for p in plain typed wide; do \"$CHORALE\" sim allreduce --platform=$p | awk '!/^#/ {print $4}'; done |"
        " uniq -c | awk '{print $1}'",
        "3\n");
    program_write("recipe",
                  "# comment\rmodel=\"CNN\"\rimage_size: 8\r--batch = 3\rdata=synthetic\rsteps=1\reval=Never\r");
    json_t *summary = program_json("train --recipe=recipe --threads=1 --json");
    cr_expect_str_eq(string_of(summary, "model"), "cnn");
    cr_expect_eq(integer_of(summary, "batch"), 3);
    json_decref(summary);
}

/* The times are those of a ring on 2 workers, with a latency of 10 us and 1 GB/s. */
Test(values, calibrate_reads_rewritten_json)
{
    program_write("bench.json", "[{\"allreduce\": \"ring\", \"workers\": 2.0, \"bytes\": 1e3, \"time_us\": 21},"
                                " {\"allreduce\": \"ring\", \"workers\": 2.0, \"bytes\": 1e5, \"time_us\": 120},"
                                " {\"allreduce\": \"ring\", \"workers\": \"2\", \"bytes\": 1e7, \"time_us\": 10020}]");
    EXPECT_OUTPUT("calibrate --bench=bench.json | grep inter", "link inter latency=10us bandwidth=1GB/s\n");
    expect_script("cp bench.json 'two\nlines' && \"$CHORALE\" calibrate --bench='two\nlines' --out=fit && "
                  "\"$CHORALE\" sim allreduce --platform=fit >/dev/null && grep -c 'of two.nlines;' fit",
                  "1\n");
    REFUSED("calibrate --bench=bench.json --smallest=1G", 2, "all 3 rows", "--smallest");
}

/* Real times vary, so the script replaces them: ring needs 20 us and 1 ns per byte, and naive twice as long. */
Test(values, every_reader_takes_the_json_and_the_csv_of_bench)
{
    expect_script(
        "bench() { \"$CHORALE\" bench -n 2 --allreduce=naive,ring --sizes=1000,10000,100000 --in-place=no \\\n"
        "          --iters=1 -w 0 \"$@\"; }\n"
        "bench --format=csv | awk -F, -v OFS=, 'NR > 1 {$9 = (20 + $4 / 1000) * ($1 ~ /ring/ ? 1 : 2)} 1' >csv\n"
        "bench --json | awk '/\"allreduce\"/ {f = /ring/ ? 1 : 2} /\"bytes\"/ {b = $2 + 0}\n"
        "                    /\"time_us\"/ {$2 = (20 + b / 1000) * f \",\"} 1' >json\n"
        "for f in csv json; do\n"
        "    \"$CHORALE\" explain -n 2 --bytes=8 --allreduce=auto:costs=$f | grep -c '^decided *ring, as measured'\n"
        "    \"$CHORALE\" calibrate --bench=$f | sed \"s/ of $f;/;/\" >$f.fit\n"
        "    \"$CHORALE\" calibrate --from=$f --rows >$f.rows\n"
        "done\n"
        "cmp csv.fit json.fit && cmp csv.rows json.rows && grep -c 'fitted to 6 rows' csv.fit && tail -n 1 csv.rows",
        "1\n1\n1\nring,1,2,100000,120,\n");
    program_write("cut", "allreduce,workers,bytes,time_us,wrong\nring,2,8,21,0\nring,2,1000,2");
    REFUSED("calibrate --bench=cut", 1, "cut:3: the row has 4 cells");
    program_write("cut", "{\"rows\": [\n{\"allreduce\": \"ring\",");
    REFUSED("explain --allreduce=auto:costs=cut", 1, "cut:2", "bench --json");
    program_write("bad", "[{\"allreduce\": \"ring\", \"workers\": 2.5, \"bytes\": 8, \"time_us\": 1}]");
    REFUSED("explain --allreduce=auto:costs=bad", 1, "bad: row 1: workers is \"2.5\"");
    REFUSED("calibrate --bench=bad", 1, "bad: row 1: workers is \"2.5\"");
    REFUSED("calibrate --from=bad", 1, "bad: row 1: workers is \"2.5\"");
}

Test(values, work_beyond_the_limits_is_refused)
{
    REFUSED(SIM_EVEN "-n 64 --bucket=4B", 2, "25557032 buckets", "limit");
    REFUSED(SIM_EVEN "-n 16384 --bucket=1K", 2, "buckets on 16384 workers", "limit");
    REFUSED("explain --bytes=1G --bucket=4B", 2, "buckets", "limit");
    REFUSED("sim allreduce --platform=ideal --bytes=1000T", 2, "limit is 64T");
    REFUSED("sim allreduce --platform=ideal --bytes=32T -n 64", 2, "segments", "--segment");
    REFUSED("sim allreduce --platform=ideal --allreduce=all-pairs -n 16384", 2, "pairs", "fewer workers");
}

/* A ring has 2n(n-1) messages. The kernel ends both commands after one second of processor time. */
Test(values, long_work_is_estimated_and_a_killed_proof_is_not_broken)
{
    expect_script("ulimit -t 1; \"$CHORALE\" " SIM_TRAIN
                  "-n 4096 --engine=event 2>&1 | grep -c 'progress: .*about 34 million segments'",
                  "1\n");
    expect_script("ulimit -t 1; \"$CHORALE\" verify --allreduce=ring -n 16384 >out; echo $?; tail -n 1 out; "
                  "! grep BROKEN out",
                  "1\n0 proved, 0 rejected, 0 broken, 1 not checked\n");
}
