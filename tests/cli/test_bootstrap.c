/* test_bootstrap.c - training gives bit-identical results under every installed launcher, and a worker's death ends the
 * job. Slurm is tested by tests/system/slurm.sh. */
#include <signal.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/rng.h"
#include "tests/base/sample.h"
#include "tests/cli/support_program.h"

#define TORCH_PYTHON "\"$('" CHORALE_SOURCE_DIR "/experiments/python.sh' torch)\""

TestSuite(bootstrap, .init = program_setup, .fini = program_teardown, .timeout = 600);

constexpr double LIMIT = 50.0; /* seconds for all workers to exit after a death; below the deadline */
constexpr int SCRIPT_BYTES = 4096;

#define TRAIN "train --allreduce=ring --model=cnn --image-size=28 --batch=8 --threads=1 --eval=never --deadline=100 "

/* "start N WORDS" runs chorale as N workers. */
static const struct launcher {
    const char *name;
    const char *needs; /* a command that succeeds if the launcher is installed */
    const char *start;
    bool ends_at_once; /* kills all workers after a death, before they can print or clean up */
} launchers[] = {
    {"chorale", "true", "start() { n=$1; shift; \"$CHORALE\" \"$@\" -n $n; }", false},
    {"openmpi", "command -v mpiexec.openmpi && test -r \"$(dirname \"$CHORALE\")/chorale-bootstrap-pmix.so\"",
     "start() { root=; if [ $(id -u) -eq 0 ]; then root=--allow-run-as-root; fi; n=$1; shift; "
     "mpiexec.openmpi $root --oversubscribe -n $n \"$CHORALE\" \"$@\"; }",
     false},
    {"mpich", "command -v mpiexec.mpich", "start() { n=$1; shift; mpiexec.mpich -n $n \"$CHORALE\" \"$@\"; }", true},
    {"variables", "true",
     "start() { n=$1; shift; export WORLD_SIZE=$n MASTER_ADDR=localhost MASTER_PORT=$PORT; pids=; rank=0; "
     "while [ $rank -lt $n ]; do RANK=$rank \"$CHORALE\" \"$@\" & pids=\"$pids $!\"; rank=$((rank + 1)); done; code=0; "
     "for pid in $pids; do wait $pid || code=$?; done; return $code; }",
     false},
    {"torchrun", TORCH_PYTHON " -c 'import torch'",
     "start() { n=$1; shift; " TORCH_PYTHON " -m torch.distributed.run --nproc_per_node=$n "
     "--master_port=$PORT -r 1 -t 1 --log_dir=logs --no_python \"$CHORALE\" \"$@\"; }",
     false},
};
enum { LAUNCHERS = countof(launchers) };

static const struct launcher *launcher_named(const char *name)
{
    for (int i = 0; i < LAUNCHERS; i++)
        if (strcmp(launchers[i].name, name) == 0)
            return &launchers[i];
    cr_assert_fail("no launcher %s", name);
    return nullptr;
}

static void skip_without(const struct launcher *launcher)
{
    struct outcome outcome;
    char script[512];
    snprintf(script, sizeof script, "{ %s; } >/dev/null 2>&1", launcher->needs);
    script_run(script, &outcome);
    const bool there = outcome.exit_code == 0;
    outcome_release(&outcome);
    if (!there)
        cr_skip_test("%s or its chorale module is not installed", launcher->name);
}

static void start(const struct launcher *launcher, int workers, const char *words, struct program *program)
{
    char script[SCRIPT_BYTES];
    snprintf(script, sizeof script, FREE_PORT "; %s; start %d %s", launcher->start, workers, words);
    program_start_script(program, script);
}

/* ---- identical results ---- */

/* Losses and parameters' hashes of the run in `folder`. */
static char *result_of(const char *folder)
{
    char path[128];
    json_error_t error;
    snprintf(path, sizeof path, "%s/summary.json", folder);
    json_t *summary = json_load_file(path, 0, &error);
    cr_assert(summary != nullptr, "%s: %s", path, error.text);
    json_t *kept = json_object();
    static const char *const keys[] = {"loss_first", "loss_last", "parameter_hash", "workers"};
    for (size_t i = 0; i < countof(keys); i++) {
        cr_assert(json_object_get(summary, keys[i]) != nullptr, "%s", keys[i]);
        json_object_set(kept, keys[i], json_object_get(summary, keys[i]));
    }
    char *text = json_dumps(kept, JSON_SORT_KEYS | JSON_REAL_PRECISION(17));
    json_decref(kept);
    json_decref(summary);
    return text;
}

static void train(const struct launcher *launcher, const char *folder)
{
    char words[512];
    struct program program;
    struct outcome outcome;
    snprintf(words, sizeof words, TRAIN "--steps=3 --out=%s", folder);
    start(launcher, 2, words, &program);
    program_wait(&program, 300, &outcome);
    cr_assert_eq(outcome.exit_code, 0, "%s: %s%s", launcher->name, outcome.out, outcome.err);
    outcome_release(&outcome);
}

static void same_as_ours(const char *name)
{
    const struct launcher *launcher = launcher_named(name);
    skip_without(launcher);
    train(launcher_named("chorale"), "ours");
    train(launcher, "theirs");
    char *ours = result_of("ours"), *theirs = result_of("theirs");
    cr_expect_str_eq(ours, theirs);
    cr_expect(contains(ours, "\"workers\": 2"), "%s", ours);
    free(ours);
    free(theirs);
}

Test(bootstrap, trains_identically_under_openmpi)
{
    same_as_ours("openmpi");
}

Test(bootstrap, trains_identically_under_mpich)
{
    same_as_ours("mpich");
}

Test(bootstrap, trains_identically_by_variables)
{
    same_as_ours("variables");
}

Test(bootstrap, trains_identically_under_torchrun)
{
    same_as_ours("torchrun");
}

/* ---- every worker count ---- */

static void reduces(const char *name)
{
    const struct launcher *launcher = launcher_named(name);
    skip_without(launcher);
    static const int counts[] = {1, 3, 5, 7};
    for (size_t i = 0; i < 4; i++) {
        if (!sampled((size_t)(launcher - launchers), i, 3))
            continue;
        struct program program;
        struct outcome outcome;
        start(launcher, counts[i],
              "bench --allreduce=ring --sizes=1000..1000 --iters=1 -w 0 --check --json --deadline=60", &program);
        program_wait(&program, 300, &outcome);
        cr_expect_eq(outcome.exit_code, 0, "%s -n %d: %s", name, counts[i], outcome.err);
        json_error_t error;
        json_t *document = json_loads(outcome.out, 0, &error);
        cr_assert(document != nullptr, "%s: %s", error.text, outcome.out);
        const json_t *row = json_array_get(json_object_get(document, "rows"), 0);
        cr_expect_eq(integer_of(row, "workers"), counts[i]);
        cr_expect_eq(integer_of(row, "wrong"), 0);
        json_decref(document);
        outcome_release(&outcome);
    }
}

Test(bootstrap, reduces_with_1_to_7_workers_under_openmpi)
{
    reduces("openmpi");
}

Test(bootstrap, reduces_with_1_to_7_workers_under_mpich)
{
    reduces("mpich");
}

Test(bootstrap, reduces_with_1_to_7_workers_by_variables)
{
    reduces("variables");
}

/* ---- death ---- */

/* Wait until the first step appears in metrics.jsonl. */
static void await_steps(const char *folder)
{
    char path[64], line[512] = "";
    snprintf(path, sizeof path, "%s/metrics.jsonl", folder);
    for (uint64_t deadline = deadline_after(240); !deadline_passed(deadline); clock_sleep_ns(20000000)) {
        FILE *file = fopen(path, "r");
        const bool begun = file != nullptr && fgets(line, sizeof line, file) != nullptr && contains(line, "step");
        if (file != nullptr)
            fclose(file);
        if (begun)
            return;
    }
    cr_assert_fail("no step within 240 s");
}

/* MPICH's mpiexec kills the other workers, and reports the lowest rank among simultaneous exits. */
static bool names_victim_or_lower(const struct outcome *outcome, const struct process *workers, int victim)
{
    char words[64];
    for (int rank = 0; rank <= victim; rank++) {
        snprintf(words, sizeof words, "PID %ld RUNNING AT", workers[rank].pid);
        if (contains(outcome->out, words))
            return true;
    }
    return false;
}

/* Returns whether the victim was named. */
static bool kill_one(const struct launcher *launcher, int victim)
{
    char words[512], culprit[64];
    struct program program;
    struct outcome outcome;
    struct process workers[3];
    snprintf(words, sizeof words, TRAIN "--steps=1000000 --out=run%s",
             launcher->ends_at_once ? " --transport=tcp" : ""); /* tcp leaves no files in /dev/shm */
    start(launcher, 3, words, &program);
    cr_assert(program_foreign_workers(&program, workers, 3), "%s", launcher->name);
    await_steps("run");
    cr_assert_eq(kill((pid_t)workers[victim].pid, SIGKILL), 0);
    const double seconds = processes_gone_after(workers, 3, LIMIT);
    cr_log_info("%s: rank %d killed: workers gone after %.3f s", launcher->name, victim, seconds);
    cr_expect(seconds <= LIMIT, "%s: %.3f s", launcher->name, seconds);
    program_wait(&program, 60, &outcome);
    cr_expect_neq(outcome.exit_code, 0, "%s", launcher->name);
    snprintf(culprit, sizeof culprit, "chorale: rank %d on ", victim);
    const bool named = launcher->ends_at_once ? names_victim_or_lower(&outcome, workers, victim)
                                              : contains(outcome.err, culprit) || contains(outcome.out, culprit);
    if (!named)
        cr_log_info("%s: the end of rank %d is not named: %s%s", launcher->name, victim, outcome.out, outcome.err);
    for (int rank = 0; rank < 3; rank++)
        cr_expect(launcher->ends_at_once || !shared_memory_left(workers[rank].pid), "%s: rank %d", launcher->name,
                  rank);
    outcome_release(&outcome);
    return named;
}

/* Under load Open MPI's mpiexec may kill the others before they print, so retry. */
static void expect_death_named(const struct launcher *launcher, int victim)
{
    bool named = false;
    for (int turn = 0; turn < 5 && !named; turn++) {
        named = kill_one(launcher, victim);
        program_teardown();
        program_setup();
    }
    cr_expect(named, "%s: the end of rank %d is not named", launcher->name, victim);
}

static void a_death_is_named(const char *name)
{
    const struct launcher *launcher = launcher_named(name);
    skip_without(launcher);
    if (sampled((size_t)(launcher - launchers), 0, 2))
        expect_death_named(launcher, 0); /* rank 0 runs the control server */
    if (sampled((size_t)(launcher - launchers), 1, 2))
        expect_death_named(launcher, 1 + (int)rng_below(rng_key(test_seed(), "victim", 0, 0), 0, 2));
}

Test(bootstrap, a_death_is_named_under_openmpi)
{
    a_death_is_named("openmpi");
}

Test(bootstrap, a_death_is_named_under_mpich)
{
    a_death_is_named("mpich");
}

Test(bootstrap, a_death_is_named_by_variables)
{
    a_death_is_named("variables");
}

/* A killed launcher cannot end its workers, so they must exit by themselves. */
static void kill_launcher(const char *name)
{
    const struct launcher *launcher = launcher_named(name);
    struct program program;
    struct outcome outcome;
    struct process workers[3];
    skip_without(launcher);
    start(launcher, 3, TRAIN "--steps=1000000 --out=run --transport=tcp", &program);
    cr_assert(program_foreign_workers(&program, workers, 3), "%s", launcher->name);
    await_steps("run");
    cr_assert_eq(kill((pid_t)workers[0].parent, SIGKILL), 0);
    const double seconds = processes_gone_after(workers, 3, LIMIT);
    cr_expect(seconds <= LIMIT, "%s: %.3f s", launcher->name, seconds);
    program_wait(&program, 60, &outcome);
    cr_expect_neq(outcome.exit_code, 0, "%s", launcher->name);
    cr_expect_eq(outcome.left, 0);
    for (int rank = 0; rank < 3; rank++)
        cr_expect(launcher->ends_at_once || !shared_memory_left(workers[rank].pid), "rank %d", rank);
    outcome_release(&outcome);
}

/* Workers must also notice a killed launcher through a wrapper script that survives it. */
static void kill_launcher_above_shell(const char *name)
{
    const struct launcher *launcher = launcher_named(name);
    struct program program;
    struct outcome outcome;
    struct process workers[4]; /* two workers and their shells */
    char script[SCRIPT_BYTES];
    skip_without(launcher);
    (void)snprintf(script, sizeof script,
                   "printf '#!/bin/sh\\n%%s \"$@\"; exit $?\\n' \"$CHORALE\" >wrapped; chmod +x wrapped; %s; "
                   "CHORALE=$PWD/wrapped; start 2 " TRAIN "--steps=1000000 --out=run --transport=tcp",
                   launcher->start);
    program_start_script(&program, script);
    cr_assert(program_foreign_workers(&program, workers, 2), "%s", launcher->name);
    await_steps("run");
    for (int i = 0; i < 2; i++)
        cr_assert(process_find(workers[i].parent, &workers[2 + i]));
    cr_assert_eq(kill((pid_t)workers[2].parent, SIGKILL), 0);
    const double seconds = processes_gone_after(workers, 4, LIMIT);
    cr_expect(seconds <= LIMIT, "%s: %.3f s", launcher->name, seconds);
    program_wait(&program, 60, &outcome);
    cr_expect_neq(outcome.exit_code, 0, "%s", launcher->name);
    cr_expect_eq(outcome.left, 0);
    outcome_release(&outcome);
}

Test(bootstrap, wrapped_workers_exit_when_openmpi_is_killed)
{
    kill_launcher_above_shell("openmpi");
}

Test(bootstrap, wrapped_workers_exit_when_mpich_is_killed)
{
    kill_launcher_above_shell("mpich");
}

Test(bootstrap, addresses_may_be_written_in_brackets)
{
    struct outcome outcome;
    script_run(FREE_PORT
               "; export WORLD_SIZE=2 "
               "MASTER_ADDR=[::1] MASTER_PORT=$PORT; test -e /proc/net/if_inet6 || exit 0; RANK=1 \"$CHORALE\" bench "
               "--sizes=8 --iters=1 & RANK=0 \"$CHORALE\" bench --sizes=8 --iters=1 && wait $!",
               &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    outcome_release(&outcome);
}

Test(bootstrap, workers_exit_when_openmpi_is_killed)
{
    kill_launcher("openmpi");
}

Test(bootstrap, workers_exit_when_mpich_is_killed)
{
    kill_launcher("mpich");
}

/* torchrun starts slowly, so test only one random victim. */
Test(bootstrap, a_death_is_named_under_torchrun)
{
    const struct launcher *launcher = launcher_named("torchrun");
    skip_without(launcher);
    expect_death_named(launcher, (int)rng_below(rng_key(test_seed(), "victim", 0, 0), 0, 3));
}

/* ---- invalid environments and options ---- */

static void refused(const char *variables, const char *words, const char *what)
{
    char script[SCRIPT_BYTES];
    struct outcome outcome;
    snprintf(script, sizeof script, "env %s \"$CHORALE\" %s", variables, words);
    script_run(script, &outcome);
    cr_expect_eq(outcome.exit_code, 2, "%s: %s", variables, outcome.err);
    expect_one_line(&outcome, variables);
    cr_expect(contains(outcome.err, what), "%s: %s", variables, outcome.err);
    outcome_release(&outcome);
}

Test(bootstrap, rejects_incomplete_launcher_variables)
{
    static const char *const invalid[][2] = {
        {"OMPI_COMM_WORLD_RANK=1 OMPI_COMM_WORLD_SIZE=2", "PMIX_RANK is not"},
        {"PMI_RANK=0 PMI_SIZE=2", "PMI_FD is not"},
        {"PMIX_RANK=0", "PMIX_NAMESPACE is not"},
        {"RANK=1", "WORLD_SIZE is not"},
        {"WORLD_SIZE=4", "RANK is not"},
        {"SLURM_STEP_NUM_TASKS=2", "SLURM_PROCID is not"},
        {"SLURM_NTASKS=4 SLURM_PROCID=2", "SLURM_STEP_ID is not"},
        {"HOROVOD_RANK=0 HOROVOD_SIZE=2", "MASTER_ADDR is not"},
        {"LOCAL_RANK=0 LOCAL_WORLD_SIZE=4", "RANK is not"},
        {"RANK=0 WORLD_SIZE=2", "MASTER_ADDR is not"},
        {"RANK=0 WORLD_SIZE=2 MASTER_ADDR=localhost", "MASTER_PORT is not"},
        {"RANK=0 WORLD_SIZE=2 MASTER_ADDR=localhost MASTER_PORT=0", "MASTER_PORT=0"},
        {"RANK=0 WORLD_SIZE=2 MASTER_ADDR=localhost MASTER_PORT=1 CHORALE_PORT=65536", "CHORALE_PORT=65536"},
        {"RANK=2 WORLD_SIZE=2 MASTER_ADDR=localhost MASTER_PORT=4711", "RANK=2"},
    };
    for (size_t i = 0; i < countof(invalid); i++) {
        refused(invalid[i][0], TRAIN "--steps=1", invalid[i][1]);
        refused(invalid[i][0], "bench -n 2 --allreduce=ring --sizes=8..8", invalid[i][1]);
    }
    refused("SLURM_JOB_ID=7 SLURM_NTASKS=4", TRAIN "--steps=1", "SLURM_NTASKS=4");
    refused("SLURM_PROCID=0 SLURM_NTASKS=4", TRAIN "--steps=1", "SLURM_NTASKS=4");
    refused("SLURM_PROCID=0 SLURM_NTASKS=4", "bench --allreduce=ring --sizes=8..8", "SLURM_NTASKS=4");
}

Test(bootstrap, a_missing_module_is_named)
{
    const struct launcher *launcher = launcher_named("openmpi");
    struct program program;
    struct outcome outcome;
    skip_without(launcher);
    program_start_script(&program,
                         "root=; if [ $(id -u) -eq 0 ]; then root=--allow-run-as-root; fi; mkdir none; "
                         "CHORALE_MODULES=$PWD/none mpiexec.openmpi $root --oversubscribe -n 2 \"$CHORALE\" " TRAIN
                         "--steps=1");
    program_wait(&program, 100, &outcome);
    cr_expect_neq(outcome.exit_code, 0);
    cr_expect(contains(outcome.err, "join through PMIx: no module ") && contains(outcome.err, "libpmix-dev"), "%s",
              outcome.err);
    outcome_release(&outcome);
}

Test(bootstrap, reports_a_worker_count_mismatch_once)
{
    const struct launcher *launcher = launcher_named("variables");
    struct program program;
    struct outcome outcome;
    start(launcher, 2, "bench -n 3 --allreduce=ring --sizes=8..8", &program);
    program_wait(&program, 100, &outcome);
    cr_expect_eq(outcome.exit_code, 2, "%s", outcome.err);
    cr_expect(contains(outcome.err, "-n 3: the job that started this program has 2 workers"), "%s", outcome.err);
    cr_expect_eq(lines_of(outcome.err), 1, "%s", outcome.err);
    outcome_release(&outcome);
}

static int lines_of_ours(const char *text)
{
    int count = 0;
    for (const char *at = text; (at = strstr(at, "chorale: ")) != nullptr; at++)
        count++;
    return count;
}

/* Every worker finds the usage error before it joins, but only one may print it. */
static void usage_is_printed_once(const char *name)
{
    static const char *const words[] = {"bench --nonsense=3", "train --allreduce=nope"};
    static const char *const what[] = {"unknown option --nonsense", "unknown algorithm nope"};
    const struct launcher *launcher = launcher_named(name);
    skip_without(launcher);
    for (int i = 0; i < 2; i++) {
        struct program program;
        struct outcome outcome;
        start(launcher, 4, words[i], &program);
        program_wait(&program, 100, &outcome);
        cr_expect_eq(outcome.exit_code, 2, "%s: %s", name, outcome.err);
        cr_expect_eq(lines_of_ours(outcome.err), 1, "%s: %s", name, outcome.err);
        cr_expect(contains(outcome.err, what[i]), "%s: %s", name, outcome.err);
        outcome_release(&outcome);
    }
}

Test(bootstrap, wrong_usage_is_printed_once_under_openmpi)
{
    usage_is_printed_once("openmpi");
}

Test(bootstrap, wrong_usage_is_printed_once_under_mpich)
{
    usage_is_printed_once("mpich");
}

Test(bootstrap, wrong_usage_is_printed_once_by_variables)
{
    usage_is_printed_once("variables");
}

Test(bootstrap, names_the_only_worker_with_a_usage_error)
{
    struct outcome outcome;
    script_run("exec \"$CHORALE\" run -n 3 -- sh -c 'test $RANK = 1 && wrong=--nonsense; exec \"$CHORALE\" bench "
               "--allreduce=ring --sizes=8..8 $wrong'",
               &outcome);
    cr_expect_eq(outcome.exit_code, 2);
    expect_one_line(&outcome, "one worker's usage error");
    cr_expect(contains(outcome.err, "rank 1 on "), "%s", outcome.err);
    outcome_release(&outcome);
}

Test(bootstrap, names_an_option_that_differs_between_workers)
{
    static const struct {
        const char *option, *told;
    } unlike[] = {{"--allreduce=gossip", "--allreduce=ring on rank 0, gossip on rank 1"},
                  {"--lr=0.5", "--lr=0.1 on rank 0, 0.5 on rank 1"},
                  {"--shard=fixed", "--shard=global on rank 0, fixed on rank 1"},
                  {"--label-smoothing=0.5", "--label-smoothing=0 on rank 0, 0.5 on rank 1"},
                  {"--steps=3", "--steps=2 on rank 0, 3 on rank 1"},
                  {"--overlap=none", "--overlap=bucket on rank 0, none on rank 1"},
                  {"--inject=straggler=0:2", "--inject=(unset) on rank 0, straggler=0:2 on rank 1"},
                  {"--checkpoint=1", "--checkpoint=epoch on rank 0, 1 on rank 1"},
                  {"--transport=tcp", "--transport is auto on rank 0 but tcp on rank 1"},
                  {"--provider=net", "--provider is (default) on rank 0 but net on rank 1"},
                  {"--segment=64K", "--segment is (default) on rank 0 but 65536 on rank 1"},
                  {"--window=2", "--window is (default) on rank 0 but 2 on rank 1"},
                  {"--nodes=1+2", "--nodes is (default) on rank 0 but 1+2 on rank 1"}};
    for (size_t k = 0; k < countof(unlike); k++) {
        struct outcome outcome;
        char script[SCRIPT_BYTES];
        snprintf(script, sizeof script,
                 "exec \"$CHORALE\" run -n 3 -- sh -c 'test $RANK = 1 && unlike=%s; exec \"$CHORALE\" " TRAIN
                 "--steps=2 $unlike'",
                 unlike[k].option);
        script_run(script, &outcome);
        cr_expect_eq(outcome.exit_code, 1);
        expect_one_line(&outcome, unlike[k].option);
        cr_expect(contains(outcome.err, unlike[k].told), "%s", outcome.err);
        outcome_release(&outcome);
    }
}

Test(bootstrap, accepts_n_inside_a_slurm_allocation)
{
    struct outcome outcome;
    script_run("env SLURM_JOB_ID=7 SLURM_NTASKS=4 \"$CHORALE\" bench -n 2 --allreduce=ring --sizes=8..8 --iters=1 -w 0",
               &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    outcome_release(&outcome);
}

/* torchrun itself supplies the list of names. The script outlasts the deadline without joining chorale's job. */
Test(bootstrap, run_replaces_torchrun_for_a_gloo_script)
{
    struct outcome outcome;
    program_write("plain.py", "import os, torch, torch.distributed as dist\n"
                              "missing = {line.split('=')[0] for line in open('names')} - set(os.environ)\n"
                              "assert not missing, missing\n"
                              "assert dist.is_torchelastic_launched() and torch.get_num_threads() == 1\n"
                              "dist.init_process_group('gloo')\n"
                              "x = torch.tensor(dist.get_rank() + 1)\n"
                              "dist.all_reduce(x)\n"
                              "os.write(1, b'%d' % int(x))\n"
                              "dist.barrier()\n");
    script_run("python=" TORCH_PYTHON " || exit 77; unset OMP_NUM_THREADS; " FREE_PORT
               "; env -i \"$python\" -m torch.distributed.run --master_port=$PORT --nproc_per_node=2 "
               "--monitor_interval=0.1 -r 1 -t 1 --log_dir=logs --no_python /bin/sh -c 'env | grep -v ^LC_ >names' && "
               "grep -q ROLE_RANK names && exec \"$CHORALE\" run -n 2 --deadline=0.1 -- \"$python\" plain.py",
               &outcome);
    const bool missing = outcome.exit_code == 77;
    cr_expect(missing || (outcome.exit_code == 0 && strcmp(outcome.out, "33") == 0), "%s%s", outcome.out, outcome.err);
    outcome_release(&outcome);
    if (missing)
        cr_skip_test("needs python3-torch");
}
