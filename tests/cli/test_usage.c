/* test_usage.c - invalid arguments and files yield exit code 2 or 1, one helpful error line, and no partial results. */
#include <fcntl.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/file.h"
#include "support_program.h"

#define CNN "train --model=cnn --image-size=28 --batch=8 --threads=1 --steps=1 --eval=never"
#define IDEAL CHORALE_SOURCE_DIR "/experiments/platforms/ideal.txt"
#define PROFILE CHORALE_SOURCE_DIR "/experiments/profiles/p100-fp32.txt"
#define NO_HALVES "hierarchical:intra=recursive-doubling"

TestSuite(usage, .init = program_setup, .fini = program_teardown, .timeout = 300);

/* ---- arguments ---- */

Test(usage, lists_commands_and_rejects_unknown_ones)
{
    struct outcome outcome;
    REFUSED("bnch", 2, "bnch", "did you mean bench?");
    REFUSED("xyzzy", 2, "xyzzy", "--help");
    REFUSED("sim", 2, "sim allreduce");
    REFUSED("sim reduce --platform=" IDEAL, 2, "sim reduce", "sim allreduce");
    program_run("", &outcome);
    cr_expect_eq(outcome.exit_code, 0);
    cr_expect(contains(outcome.out, "bench") && contains(outcome.out, "train") && contains(outcome.out, "examples:"));
    cr_expect_str_empty(outcome.err);
    outcome_release(&outcome);
}

Test(usage, every_command_prints_help)
{
    static const char *const commands[] = {"list",    "bench",  "train", "sim",       "verify",
                                           "explain", "export", "run",   "calibrate", "doctor"};
    for (size_t i = 0; i < countof(commands); i++) {
        struct outcome outcome;
        char words[64], begin[64];
        (void)snprintf(words, sizeof words, "%s --help", commands[i]);
        (void)snprintf(begin, sizeof begin, "usage: chorale %s", commands[i]);
        program_run(words, &outcome);
        cr_expect_eq(outcome.exit_code, 0, "%s", words);
        cr_expect_eq(strncmp(outcome.out, begin, strlen(begin)), 0, "%s: %s", words, outcome.out);
        cr_expect(contains(outcome.out, "\n  --") || contains(outcome.out, "\n  -"), "%s: %s", words, outcome.out);
        cr_expect_str_empty(outcome.err, "%s", words);
        outcome_release(&outcome);
    }
}

Test(usage, help_and_list_fit_100_columns)
{
    struct outcome outcome;
    script_run(
        "{ \"$CHORALE\"; \"$CHORALE\" list; \"$CHORALE\" list --long\n"
        "for command in list bench train sim verify explain export run data calibrate doctor plan sweep plot \\\n"
        "study eval convert; do\n"
        "\"$CHORALE\" $command --help=all; done; } | awk 'length > 100'",
        &outcome);
    cr_expect_str_empty(outcome.out, "%s", outcome.out);
    cr_expect_str_empty(outcome.err, "%s", outcome.err);
    outcome_release(&outcome);
}

Test(usage, rejects_invalid_options)
{
    REFUSED("bench --alreduce=ring", 2, "--alreduce", "did you mean --allreduce?");
    REFUSED("list --jsn", 2, "--jsn", "did you mean --json?");
    REFUSED("bench -n", 2, "--workers");
    REFUSED("bench -n 2 rong", 2, "\"rong\"", "did you mean ring?");
    REFUSED("bench --iters=0", 2, "--iters=0", "from 1");
    REFUSED("bench --iters=3x", 2, "--iters=3x", "whole number");
    REFUSED("bench --dtype=f33", 2, "element type f33", "did you mean f32?");
    REFUSED("bench --op=prod", 2, "--op=prod", "avg");
    REFUSED("bench --format=xml", 2, "--format=xml", "nccl");
    REFUSED("bench --transport=smh", 2, "--transport=smh", "did you mean shm?");
    REFUSED("bench --deadline=0", 2, "--deadline=0", "seconds");
    REFUSED("bench --segment=5Q", 2, "--segment=5Q", "size");
    REFUSED(CNN " --batch=0", 2, "--batch=0", "from 1");
    REFUSED(CNN " --lr=nan", 2, "--lr=nan");
    REFUSED(CNN " --model=resnet51", 2, "did you mean resnet50?");
    REFUSED("explain --bytes=many", 2, "--bytes=many", "size");
    REFUSED("calibrate", 2, "--bench=FILE");
}

/* A flag of another tool must not be read as one of ours. */
Test(usage, rejects_the_flags_of_other_tools)
{
    REFUSED("bench -b 8 -i 100", 2, "unknown option -i", "--help");
    REFUSED("bench -g 2", 2, "unknown option -g", "--help");
    REFUSED("bench -d cuda", 2, "element type cuda", "float");
    REFUSED(CNN " -np 2", 2, "--workers=p", "whole number");
    REFUSED(CNN " --learning-rate=0.1", 2, "unknown option --learning-rate", "--help");
    REFUSED(CNN " --batch_size 32", 2, "--batch_size", "did you mean --batch?");
    REFUSED(CNN " --weight-decay-rate=0", 2, "did you mean --weight-decay?");
}

Test(usage, reads_the_shared_flags_as_nccl_tests_does)
{
    struct outcome outcome;
    program_run("bench -n 2 -b 8 -e 8 -f 2 -w 0 --iters 1 -d float16 -c 1", &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    cr_expect(contains(outcome.out, "values : 0 OK") && contains(outcome.out, "half"), "%s", outcome.out);
    outcome_release(&outcome);
    program_run("bench -n 2 -b 8 -e 8 -w 0 --iters 1 --check 0", &outcome);
    cr_expect(contains(outcome.out, "values : N/A"), "%s", outcome.out);
    outcome_release(&outcome);
}

Test(usage, finds_platforms_and_profiles_by_name)
{
    struct outcome outcome;
    script_run(
        "for file in " CHORALE_SOURCE_DIR "/experiments/platforms/*.txt; do name=$(basename $file .txt)\n"
        "\"$CHORALE\" sim allreduce -n 2,16 --platform=$name | grep -q \"on platform $name$\" || echo bad $name; done\n"
        "for file in " CHORALE_SOURCE_DIR "/experiments/profiles/*.txt; do\n"
        "\"$CHORALE\" sim train -n 2 --platform=ideal --profile=$(basename $file .txt) >/dev/null || echo bad $file; "
        "done",
        &outcome);
    cr_expect_str_empty(outcome.out);
    cr_expect_str_empty(outcome.err);
    outcome_release(&outcome);
    REFUSED("sim allreduce --platform=fdr-5gpu", 1, "fdr-5gpu", "No such file", "ethernet-10g, ", "fdr-4gpu");
    REFUSED("sim train --platform=ideal --profile=p1000", 1, "p1000", "No such file", "p100-fp32");
    REFUSED("bench -n 2 --platform=nowhere", 1, "nowhere", "ideal");
}

Test(usage, expands_geometric_worker_ranges)
{
    json_t *document = program_json("sim allreduce -n 3..30:x3,5 --json --platform=" IDEAL);
    static const json_int_t wanted[] = {3, 9, 27, 5};
    const json_t *rows = json_object_get(document, "rows");
    cr_assert_eq(json_array_size(rows), 4);
    for (size_t i = 0; i < 4; i++)
        cr_expect_eq(integer_of(json_array_get(rows, i), "workers"), wanted[i]);
    json_decref(document);
}

Test(usage, rejects_invalid_counts_and_sizes)
{
    static const char *const counts[] = {"0",   "x",   "2,", ",2",   "2,,3",    "3..2",   "5000",  "-1",
                                         "2..", "1.5", "''", "2:x2", "2..8:x1", "2..8:2", "2..8:x"};
    static const char *const sizes[] = {"64..8",   "8:x2", "",    "8..64:2", "8..64:x1",
                                        "8..64:x", "..64", "8..", "a..b",    "8..9Q"};
    char words[100];
    for (size_t i = 0; i < countof(counts); i++) {
        (void)snprintf(words, sizeof words, "bench --workers=%s", counts[i]);
        REFUSED(words, 2, "2,3,5");
    }
    for (size_t i = 0; i < countof(sizes); i++) {
        (void)snprintf(words, sizeof words, "bench --sizes=%s", sizes[i]);
        REFUSED(words, 2, "--sizes=", "8..64M");
    }
    REFUSED("bench -b 64 -e 8", 2, "-e 8", "-b 64");
    REFUSED("bench -f 1", 2, "--factor=1");
    REFUSED("verify -n 0", 2, "-n 0");
    REFUSED("sim allreduce -n 20000 --platform=" IDEAL, 2, "-n 20000", "16384");
    REFUSED("explain -n 0", 2, "-n 0");
    REFUSED(CNN " -n 0", 2, "--workers=0");
    REFUSED("run -n 0 -- true", 2, "--workers=0");
}

Test(usage, rejects_invalid_specs)
{
    static const char *const commands[] = {"bench -n 2",  CNN " -n 2",
                                           "verify -n 2", "sim allreduce --platform=" IDEAL,
                                           "explain",     "list --canonical=ring"};
    for (size_t i = 0; i < countof(commands); i++) {
        const char *key = i == 5 ? "canonical" : "allreduce";
        char words[300];
        (void)snprintf(words, sizeof words, "%s --%s=rong", commands[i], key);
        REFUSED(words, 2, "rong", "did you mean ring?");
        (void)snprintf(words, sizeof words, "%s --%s=ring:chunk=2", commands[i], key);
        REFUSED(words, 2, "ring", "chunk");
        (void)snprintf(words, sizeof words, "%s --%s=double-buffered:inner=[ring", commands[i], key);
        REFUSED(words, 2, "inner=[ring", "bracket");
        (void)snprintf(words, sizeof words, "%s --%s=ring]", commands[i], key);
        REFUSED(words, 2, "ring]", "[brackets]");
        (void)snprintf(words, sizeof words, "%s --%s=gossip:graph=rng", commands[i], key);
        REFUSED(words, 2, "unknown graph rng", "did you mean ring?");
        (void)snprintf(words, sizeof words, "%s --%s=", commands[i], key);
        REFUSED(words, 2, key);
    }
}

/* ---- shapes ---- */

Test(usage, rejects_impossible_schedules)
{
    REFUSED("bench -n 2,3 --allreduce=" NO_HALVES, 2, "recursive-doubling", "no halves", "inter");
    REFUSED("bench -n 2 --json --allreduce=" NO_HALVES, 2, "no halves");
    REFUSED(CNN " -n 2 --out=run --allreduce=" NO_HALVES, 2, "no halves");
    REFUSED(CNN " -n 8 --out=run --allreduce=swing-latency", 2, "drift apart", "equal-bits");
    REFUSED("verify -n 1..4 --allreduce=" NO_HALVES, 2, "no halves");
    REFUSED("sim allreduce -n 4 --platform=" IDEAL " --allreduce=" NO_HALVES, 2, "no halves");
    REFUSED("sim train -n 4 --platform=" IDEAL " --profile=" PROFILE " --allreduce=" NO_HALVES, 2, "no halves");
    REFUSED("explain -n 4 --allreduce=" NO_HALVES, 2, "no halves");
    REFUSED("bench -n 2 --allreduce=gossip --dtype=i32", 2, "--dtype=f32");
}

Test(usage, rejects_invalid_node_layouts)
{
    REFUSED("bench -n 4 --nodes=2x4", 2, "2x4", "8 workers");
    REFUSED("bench -n 4 --nodes=0x4", 2, "0x4", "2x4");
    REFUSED("bench -n 4 --nodes=2+x", 2, "2+x", "4+2");
    REFUSED(CNN " -n 3 --out=run --nodes=2x4", 2, "2x4", "8 workers");
    REFUSED("verify -n 4 --nodes=2x4", 2, "2x4", "8 workers");
    REFUSED("explain -n 3 --nodes=2x4", 2, "2x4", "8 workers");
    REFUSED("sim allreduce -n 3 --nodes=2x4 --platform=" IDEAL, 2, "2x4", "8 workers");
}

Test(usage, rejects_unusable_transports)
{
    REFUSED("bench -n 2 --transport=loopback -b 8 -e 8", 2, "--transport=loopback", "2 workers",
            "use the transport auto");
    REFUSED("bench -n 2 --transport=tcp --interface=nope0 -b 8 -e 8", 2, "nope0", "lo");
    REFUSED("bench -n 2 --provider=nope -b 8 -e 8", 1, "nope", "fi_info");
    REFUSED("run -n 2 -- \"$CHORALE\" bench -n 3 -b 8 -e 8", 2, "-n 3", "2 workers", "-n 2");
}

/* ---- files ---- */

Test(usage, reports_missing_files)
{
    REFUSED("bench -n 2 --platform=/nowhere", 1, "/nowhere", "No such file");
    REFUSED("sim allreduce --platform=/nowhere", 1, "/nowhere", "No such file");
    REFUSED("sim allreduce", 2, "--platform=FILE");
    REFUSED("sim train --efficiency=0.9", 2, "--efficiency=0.9", "percentages");
    REFUSED("sim train --efficiency=50,100", 2, "below 100");
    REFUSED("sim train --efficiency=50,", 2, "invalid list");
    REFUSED("sim allreduce --efficiency=50", 2, "sim train");
    REFUSED("sim train --platform=" IDEAL, 2, "--profile=FILE");
    REFUSED("sim train --profile=/nowhere --platform=" IDEAL, 1, "/nowhere", "No such file");
    REFUSED("explain --platform=/nowhere", 1, "/nowhere");
    REFUSED("calibrate --bench=/nowhere", 1, "/nowhere", "No such file");
    REFUSED(CNN " -n 2 --device=replay:/nowhere --out=run", 1, "/nowhere");
}

Test(usage, reports_file_and_line_of_syntax_errors)
{
    program_write("platform", "platform x\n# fast\nlink intra latency=1us bandwith=1GB/s\n");
    program_write("unit", "platform x\nlink intra latency=1 bandwidth=1GB/s\n");
    program_write("profile", "model tiny parameters=1000\ndevice emulated\nstep fixed=30 ms\n");
    program_write("numbers", "model tiny parameters=0\n");
    program_write("empty", "");
    program_write("rows", "{\"rows\": [}");
    REFUSED("sim allreduce --platform=platform", 1, "platform:3", "bandwith");
    REFUSED("sim allreduce --platform=unit", 1, "unit:2", "latency", "us");
    REFUSED("sim allreduce --platform=empty", 1, "empty");
    REFUSED("sim allreduce --platform=.", 1, "directory");
    REFUSED("bench -n 2 -b 8 -e 8 --platform=platform", 1, "platform:3");
    REFUSED("sim train --platform=" IDEAL " --profile=profile", 1, "profile:3");
    REFUSED("sim train --platform=" IDEAL " --profile=platform", 1, "platform:1");
    REFUSED(CNN " -n 2 --device=replay:numbers --out=run", 1, "numbers:1", "parameters=0");
    REFUSED("calibrate --bench=rows", 1, "rows:1", "bench --json");
}

Test(usage, reports_missing_or_truncated_data)
{
    cr_assert_eq(mkdir("data", 0777), 0);
    REFUSED(CNN " -n 2 --data=/nowhere --out=a", 1, "data /nowhere: no such file or folder: check the path");
    REFUSED(CNN " -n 2 --data=data --out=b", 1, "data data: not a recognised data set", "train-images-idx3-ubyte",
            "--data=FOLDER");
    int fd = open("data/train-images-idx3-ubyte", O_CREAT | O_WRONLY | O_CLOEXEC, 0666);
    static const unsigned char head[16] = {0, 0, 8, 3,  0, 0, 0xea, 0x60,
                                           0, 0, 0, 28, 0, 0, 0,    28}; /* 60000 x 28 x 28 */
    cr_assert_geq(fd, 0);
    cr_assert_eq(write(fd, head, sizeof head), (ssize_t)sizeof head);
    cr_assert_eq(ftruncate(fd, 5000), 0);
    close(fd);
    REFUSED(CNN " -n 2 --data=data --out=c", 1, "data/train-images-idx3-ubyte", "5000 of 47040016 bytes");
    for (const char *name = "a\0b\0c\0"; *name != '\0'; name += 2) {
        char summary[32];
        (void)snprintf(summary, sizeof summary, "%s/summary.json", name);
        cr_expect_not(file_exists(summary), "%s holds results of a run that has not been", name);
    }
    struct outcome outcome;
    program_run(CNN " -n 1 --out=c", &outcome); /* the failed run must not block its output folder */
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    outcome_release(&outcome);
}

/* ---- results ---- */

Test(usage, reports_unwritable_results)
{
    program_write("file", "");
    REFUSED(CNN " -n 2 --out=file/run", 1, "--out=file/run", "file");
    REFUSED(CNN " -n 2 --out=file", 1, "--out=file");
    REFUSED(CNN " -n 1 --out=file/run", 1, "--out=file/run");
    REFUSED(CNN " -n 1 --out=run --profile-out=file/profile", 1, "file/profile");
    cr_expect(file_exists("file"));
}

Test(usage, never_overwrites_a_run)
{
    struct outcome outcome;
    char *before = nullptr, *after = nullptr;
    size_t length = 0, length_after = 0;
    program_run(CNN " -n 2 --out=run", &outcome);
    cr_assert_eq(outcome.exit_code, 0, "%s", outcome.err);
    outcome_release(&outcome);
    cr_assert_eq(file_read("run/metrics.jsonl", 1 << 20, &before, &length), STATUS_OK);
    REFUSED(CNN " -n 2 --out=run --seed=2", 2, "--out=run", "holds a run");
    REFUSED(CNN " -n 1 --out=run/../run", 2, "holds a run");
    cr_assert_eq(file_read("run/metrics.jsonl", 1 << 20, &after, &length_after), STATUS_OK);
    cr_expect(length == length_after && memcmp(before, after, length) == 0);
    free(before);
    free(after);
}

Test(usage, fails_when_stdout_is_full)
{
    static const char *const commands[] = {
        "--help",
        "--version",
        "doctor",
        "list",
        "list --json",
        "list --canonical=all",
        "bench --help",
        "run --help",
        "verify -n 3",
        "verify -n 3 --json",
        "explain",
        ("sim allreduce --platform=" IDEAL),
        ("sim allreduce --json --platform=" IDEAL),
        "bench -n 2 -b 8 -e 8 --iters=1",
        "bench -n 2 -b 8 -e 8 --iters=1 --json",
        "bench -n 2 -b 8 -e 8 --iters=1 --format=csv",
    };
    for (size_t i = 0; i < countof(commands); i++) {
        struct outcome outcome;
        char script[300];
        (void)snprintf(script, sizeof script, "exec \"$CHORALE\" %s >/dev/full", commands[i]);
        script_run(script, &outcome);
        cr_expect_eq(outcome.exit_code, 1, "%s: exit code %d: %s", script, outcome.exit_code, outcome.err);
        expect_one_line(&outcome, script);
        outcome_release(&outcome);
    }
}

/* ---- the environment ---- */

Test(usage, rejects_an_invalid_deadline)
{
    static const char *const commands[] = {"bench -n 2 --sizes=8", "bench --sizes=8", "run -n 2 -- true"};
    static const char *const values[] = {"soon", "0", "inf"};
    for (size_t i = 0; i < 3; i++) {
        struct outcome outcome;
        char script[200];
        (void)snprintf(script, sizeof script, "CHORALE_DEADLINE=%s exec \"$CHORALE\" %s", values[i], commands[i]);
        script_run(script, &outcome);
        cr_expect_eq(outcome.exit_code, 2, "%s: exit code %d", script, outcome.exit_code);
        expect_one_line(&outcome, script);
        cr_expect(contains(outcome.err, "CHORALE_DEADLINE"), "%s", outcome.err);
        outcome_release(&outcome);
    }
}

/* ---- limits ---- */

Test(usage, reports_the_open_file_limit_before_starting)
{
    struct outcome outcome;
    script_run("ulimit -n 32; exec \"$CHORALE\" bench -n 16 -b 8 -e 8 --iters=1", &outcome);
    cr_expect_eq(outcome.exit_code, 1);
    expect_one_line(&outcome, "ulimit -n 32");
    cr_expect(contains(outcome.err, "open files") && contains(outcome.err, "32") && contains(outcome.err, "ulimit"),
              "%s", outcome.err);
    cr_expect_str_empty(outcome.out);
    outcome_release(&outcome);
}

Test(usage, reports_a_loopback_interface_that_is_down)
{
    struct outcome outcome;
    script_run("unshare -n true", &outcome);
    const bool may = outcome.exit_code == 0;
    outcome_release(&outcome);
    if (!may)
        cr_skip_test("needs the right to unshare");
    script_run("exec unshare -n \"$CHORALE\" bench -n 2 --sizes=8", &outcome);
    cr_expect_eq(outcome.exit_code, 1);
    expect_one_line(&outcome, "unshare -n");
    cr_expect(contains(outcome.err, "ip link set lo up"), "%s", outcome.err);
    outcome_release(&outcome);
}

/* ---- chorale run ---- */

static void expect_run(const char *words, int exit_code, const char *out, const char *said)
{
    struct outcome outcome;
    program_run(words, &outcome);
    cr_expect_eq(outcome.exit_code, exit_code, "%s: exit code %d", words, outcome.exit_code);
    cr_expect_str_eq(outcome.out, out, "%s", words);
    if (said != nullptr) {
        expect_one_line(&outcome, words);
        cr_expect(contains(outcome.err, said), "%s: \"%s\" does not say \"%s\"", words, outcome.err, said);
    } else {
        cr_expect_str_empty(outcome.err, "%s", words);
    }
    outcome_release(&outcome);
}

Test(usage, run_returns_the_first_failing_workers_code)
{
    expect_run("run -n 3 -- true", 0, "", nullptr);
    expect_run("run -n 3 -- sh -c 'exit 3'", 3, "", "exit 3");
    expect_run("run -n 4 -- sh -c 'test $RANK = 2 && exit 7; exec sleep 60'", 7, "", "rank 2 on ");
    expect_run("run -n 3 -- sh -c 'test $RANK = 1 && kill -9 $$; exec sleep 60'", 1, "", "SIGKILL");
    expect_run("run -n 2 -- sh -c 'test $RANK = 1 && kill -SEGV $$; exec sleep 60'", 1, "", "SIGSEGV");
    expect_run("run", 2, "", "after --");
    expect_run("run -n 2 -- nonesuch-program", 2, "", "nonesuch-program");
    program_write("not-executable", "");
    expect_run("run -n 2 -- ./not-executable", 2, "", "./not-executable");
}

Test(usage, run_labels_lines_by_rank)
{
    expect_run("run -n 1 --label -- sh -c 'echo one; echo two'", 0, "[0] one\n[0] two\n", nullptr);
    expect_run("run -n 3 --label -- sh -c 'test $RANK = 1 && echo $RANK of $WORLD_SIZE || true'", 0, "[1] 1 of 3\n",
               nullptr);
}
