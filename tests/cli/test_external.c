/* test_external.c - --allreduce=mpi under mpiexec, and the MPI_Allreduce interposer under mpi_program.c. */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "tests/base/sample.h"
#include "tests/base/shared_memory.h"
#include "tests/cli/support_program.h"

TestSuite(external, .init = program_setup, .fini = program_teardown, .timeout = 600);

#define SAME_SHELL                                                                                                     \
    "mpi() { case $1 in openmpi) root=; if [ $(id -u) -eq 0 ]; then root=--allow-run-as-root; fi; n=$2; shift 2; "     \
    "mpiexec.openmpi $root --oversubscribe -n $n \"$@\";; "                                                            \
    "mpich) n=$2; shift 2; mpiexec.mpich -n $n \"$@\";; esac; }; "

static bool is_there(const char *mpi)
{
    char script[512];
    struct outcome outcome;
    snprintf(script, sizeof script,
             "command -v mpiexec.%s >/dev/null && test -r \"$(dirname \"$CHORALE\")/chorale-external-%s.so\"", mpi,
             mpi);
    script_run(script, &outcome);
    const bool there = outcome.exit_code == 0;
    outcome_release(&outcome);
    return there;
}

/* A sampled run gives each case of a list to one of the two MPIs. */
static bool sampled_under(const char *mpi, size_t k)
{
    return sampled(strcmp(mpi, "mpich") == 0, k, 2);
}

static void run(const char *mpi, int workers, const char *words, struct outcome *outcome)
{
    char script[2048];
    struct program program;
    snprintf(script, sizeof script, SAME_SHELL "mpi %s %d \"$CHORALE\" %s", mpi, workers, words);
    program_start_script(&program, script);
    program_wait(&program, 300, outcome); /* mpiexec's helpers may outlive it briefly */
    cr_assert(!outcome->timed_out, "%s", script);
}

static void benchmarks_mpi_and_schedules(const char *mpi)
{
    if (!is_there(mpi))
        cr_skip_test("mpiexec.%s or its module is not installed", mpi);
    need_shared_memory(4); /* MPI also uses /dev/shm */
    for (int workers = 1; workers <= 3; workers += 2) {
        struct outcome outcome;
        json_error_t error;
        size_t i, rows = 0;
        json_t *row;
        run(mpi, workers,
            "bench --allreduce=mpi,ring,one-shot --sizes=0..4K:x512 --iters=2 -w 1 --check --json --transport=shm",
            &outcome);
        cr_assert_eq(outcome.exit_code, 0, "%s", outcome.err);
        json_t *document = json_loads(outcome.out, 0, &error);
        cr_assert(document != nullptr, "%s: %s", error.text, outcome.out);
        json_array_foreach(json_object_get(document, "rows"), i, row)
        {
            const bool foreign = strcmp(json_string_value(json_object_get(row, "allreduce")), "mpi") == 0;
            cr_expect_eq(json_integer_value(json_object_get(row, "workers")), workers);
            cr_expect_eq(json_integer_value(json_object_get(row, "wrong")), 0);
            cr_expect(json_is_integer(json_object_get(row, "wrong")));
            cr_expect_eq(json_is_null(json_object_get(row, "wire_bytes")), foreign);
            cr_expect_eq(json_is_string(json_object_get(row, "decided")), foreign);
            rows++;
        }
        cr_expect_eq(rows, 6u, "%zu rows", rows);
        json_decref(document);
        outcome_release(&outcome);
    }
}

static void reduces_every_type_and_operator(const char *mpi)
{
    static const char *const types[] = {"f32", "f64", "i32", "i64"}, *const operators[] = {"sum", "min", "max", "avg"};
    if (!is_there(mpi))
        cr_skip_test("mpiexec.%s or its module is not installed", mpi);
    for (size_t i = 0; i < 4; i++) {
        if (!sampled_under(mpi, i))
            continue;
        char words[256];
        struct outcome outcome;
        snprintf(words, sizeof words,
                 "bench --allreduce=mpi --sizes=1000..1000 --iters=1 -w 0 --check --dtype=%s --op=%s", types[i],
                 operators[i]);
        run(mpi, 2, words, &outcome);
        cr_expect_eq(outcome.exit_code, 0, "%s %s: %s", types[i], operators[i], outcome.err);
        outcome_release(&outcome);
    }
}

static void rejects_a_wrong_worker_count(const char *mpi)
{
    struct outcome outcome;
    if (!is_there(mpi))
        cr_skip_test("mpiexec.%s or its module is not installed", mpi);
    run(mpi, 2, "bench -n 3 --allreduce=mpi --sizes=8..8", &outcome);
    cr_expect_neq(outcome.exit_code, 0);
    cr_expect(strstr(outcome.err, "the job that started this program has 2 workers") != nullptr, "%s", outcome.err);
    outcome_release(&outcome);
}

/* ---- the interposer ---- */

/* Run mpi_program with `library` in LD_PRELOAD. `settings` holds NAME=VALUE arguments for env. */
static void run_preloaded(const char *library, const char *mpi, int workers, const char *settings, const char *words,
                          struct outcome *outcome)
{
    char script[4096];
    struct program program;
    snprintf(script, sizeof script,
             SAME_SHELL "mpi %s %d env LD_PRELOAD=%s %s \"" CHORALE_WORKERS "/mpi_program_%s\" %s", mpi, workers,
             library, settings, mpi, words);
    program_start_script(&program, script);
    program_wait(&program, 300, outcome);
    cr_assert(!outcome->timed_out, "%s: %s", script, outcome->err);
}

static void run_under(const char *mpi, int workers, const char *settings, const char *words, struct outcome *outcome)
{
    char library[256];
    snprintf(library, sizeof library, "\"$(dirname \"$CHORALE\")/libchorale-mpi-%s.so\"", mpi);
    run_preloaded(library, mpi, workers, settings, words, outcome);
}

static bool has_interposer(const char *mpi)
{
    char script[512];
    struct outcome outcome;
    snprintf(script, sizeof script, "test -r \"$(dirname \"$CHORALE\")/libchorale-mpi-%s.so\"", mpi);
    script_run(script, &outcome);
    const bool there = outcome.exit_code == 0;
    outcome_release(&outcome);
    return there && is_there(mpi);
}

static void interposer_matches_mpi(const char *mpi)
{
    static const struct {
        int workers;
        const char *settings, *words;
    } runs[] = {{1, "CHORALE_ALLREDUCE=ring", ""},
                {2, "CHORALE_ALLREDUCE=rhd CHORALE_TRANSPORT=tcp", ""},
                {3, "CHORALE_ALLREDUCE=ring CHORALE_TRANSPORT=shm", ""},
                {2, "CHORALE_ALLREDUCE=auto", ""},
                {3, "CHORALE_ALLREDUCE=rhd", "order"},
                {2, "CHORALE_ALLREDUCE=ring CHORALE_TRANSPORT=tcp", "order"},
                {2, "CHORALE_ALLREDUCE=ring", "many"},
                {2, "CHORALE_ALLREDUCE=ring CHORALE_TRANSPORT=shm", "threads"}};
    if (!has_interposer(mpi))
        cr_skip_test("mpiexec.%s or its interposer is not installed", mpi);
    need_shared_memory(4);
    for (size_t i = 0; i < countof(runs); i++) {
        if (!sampled_under(mpi, i))
            continue;
        struct outcome outcome;
        unsigned long long calls = 0, other = 0;
        char line[128];
        const bool threads = strcmp(runs[i].words, "threads") == 0;
        run_under(mpi, runs[i].workers, runs[i].settings, runs[i].words, &outcome);
        cr_expect_eq(outcome.exit_code, 0, "%s: %s%s", runs[i].settings, outcome.out, outcome.err);
        const char *counts = strstr(outcome.out, "calls ");
        cr_assert(counts != nullptr && sscanf(counts, "calls %llu other %llu", &calls, &other) == 2, "%s", outcome.out);
        cr_expect(other >= 3 && calls > 100 && strstr(outcome.out, "WRONG") == nullptr, "%s", outcome.out);
        snprintf(line, sizeof line, "total calls: %llu by ", threads ? 0 : calls - other);
        cr_expect(contains(outcome.err, line), "%s: %s", line, outcome.err);
        snprintf(line, sizeof line, ", %llu by MPI itself (", threads ? calls : other);
        cr_expect(contains(outcome.err, line), "%s: %s", line, outcome.err);
        if (threads)
            cr_expect(contains(outcome.err, ": MPI_THREAD_MULTIPLE)"), "%s", outcome.err);
        else
            cr_expect(contains(outcome.err, ": type, ") && contains(outcome.err, ": operator"), "%s", outcome.err);
        if (strcmp(runs[i].words, "many") == 0)
            cr_expect(contains(outcome.err, "90: more than 255 communicators at once)"), "%s", outcome.err);
        outcome_release(&outcome);
    }
}

/* neighbor-exchange needs an even number of nodes, so it only succeeds if the interposer sees the node layout. */
static void interposer_sees_nodes(const char *mpi)
{
    struct outcome outcome;
    if (!has_interposer(mpi))
        cr_skip_test("mpiexec.%s or its interposer is not installed", mpi);
    run_under(mpi, 2,
              "CHORALE_ALLREDUCE=hierarchical:inter=neighbor-exchange sh -c "
              "'CHORALE_NODE=${OMPI_COMM_WORLD_RANK-$PMI_RANK} exec \"$0\"'",
              "", &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s%s", outcome.out, outcome.err);
    cr_expect(contains(outcome.out, "calls ") && !contains(outcome.out, "WRONG"), "%s", outcome.out);
    cr_expect(contains(outcome.err, " by hierarchical:inter=neighbor-exchange over tcp, "), "%s", outcome.err);
    cr_expect(!contains(outcome.err, "refuses"), "%s", outcome.err);
    outcome_release(&outcome);
    run_under(mpi, 2, "CHORALE_ALLREDUCE=hierarchical:inter=neighbor-exchange", "", &outcome);
    cr_expect_neq(outcome.exit_code, 0);
    cr_expect(contains(outcome.err, "CHORALE_ALLREDUCE: neighbor-exchange needs an even number"), "%s", outcome.err);
    outcome_release(&outcome);
}

static void interposer_rejects_bad_settings(const char *mpi)
{
    static const char *const cases[][2] = {
        {"CHORALE_ALLREDUCE=rong", "CHORALE_ALLREDUCE: unknown algorithm rong"},
        {"CHORALE_ALLREDUCE=", "CHORALE_ALLREDUCE: not set"},
        {"CHORALE_ALLREDUCE=gossip", "CHORALE_ALLREDUCE: gossip: MPI_Allreduce needs an exact allreduce"},
        {"CHORALE_ALLREDUCE=ring CHORALE_TRANSPORT=pigeons", "CHORALE_TRANSPORT: unknown transport pigeons"}};
    if (!has_interposer(mpi))
        cr_skip_test("mpiexec.%s or its interposer is not installed", mpi);
    for (size_t i = 0; i < countof(cases); i++) {
        if (!sampled_under(mpi, i))
            continue;
        struct outcome outcome;
        run_under(mpi, 2, cases[i][0], "", &outcome);
        cr_expect_neq(outcome.exit_code, 0, "%s", cases[i][0]);
        cr_expect(contains(outcome.err, cases[i][1]), "%s: %s", cases[i][0], outcome.err);
        cr_expect(!contains(outcome.out, "calls "), "%s: %s", cases[i][0], outcome.out);
        outcome_release(&outcome);
    }
}

/* The fallback warning must appear during the call, not as late as MPI_Finalize. */
static void interposer_warns_of_fallback(const char *mpi)
{
    struct outcome outcome;
    if (!has_interposer(mpi))
        cr_skip_test("mpiexec.%s or its interposer is not installed", mpi);
    run_under(mpi, 2, "CHORALE_ALLREDUCE=ring CHORALE_TRANSPORT=tcp", "char", &outcome);
    const char *warning = strstr(outcome.err, "left to MPI: type MPI_CHAR: ");
    cr_expect_eq(outcome.exit_code, 0);
    cr_expect(warning != nullptr && contains(warning, "the call has returned") && !contains(outcome.out, "WRONG"),
              "%s%s", outcome.err, outcome.out);
    outcome_release(&outcome);
}

static void names_a_rank_without_preload(const char *mpi)
{
    if (!has_interposer(mpi))
        cr_skip_test("mpiexec.%s or its interposer is not installed", mpi);
    for (int rank = 0; rank < 2; rank++) {
        if (!sampled_under(mpi, (size_t)rank))
            continue;
        char settings[256], line[64];
        struct outcome outcome;
        snprintf(settings, sizeof settings,
                 "CHORALE_ALLREDUCE=ring sh -c '[ ${OMPI_COMM_WORLD_RANK-$PMI_RANK} != %d ] || unset LD_PRELOAD; "
                 "exec \"$0\"'",
                 rank);
        snprintf(line, sizeof line, "without libchorale-mpi.so: rank %d; ", rank);
        run_under(mpi, 3, settings, "", &outcome);
        cr_expect_neq(outcome.exit_code, 0);
        cr_expect(contains(outcome.err, line), "%s", outcome.err);
        outcome_release(&outcome);
    }
}

/* Uses tcp, because mpiexec would not remove a killed process's files from /dev/shm. */
static void interposed_job_ends_on_a_death(const char *mpi)
{
    struct outcome outcome;
    if (!has_interposer(mpi))
        cr_skip_test("mpiexec.%s or its interposer is not installed", mpi);
    run_under(mpi, 3, "CHORALE_ALLREDUCE=ring CHORALE_TRANSPORT=tcp", "die", &outcome);
    cr_expect_neq(outcome.exit_code, 0);
    cr_expect(!contains(outcome.out, "calls "), "%s", outcome.out);
    outcome_release(&outcome);
}

/* libchorale-mpi.so must detect the program's MPI. */
static void interposer_detects_the_mpi(const char *mpi)
{
    struct outcome outcome;
    if (!has_interposer(mpi))
        cr_skip_test("mpiexec.%s or its interposer is not installed", mpi);
    run_preloaded("\"$(dirname \"$CHORALE\")/libchorale-mpi.so\"", mpi, 2,
                  "CHORALE_ALLREDUCE=rhd CHORALE_TRANSPORT=shm", "", &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s%s", outcome.out, outcome.err);
    cr_expect(contains(outcome.out, "calls ") && !contains(outcome.out, "WRONG"), "%s", outcome.out);
    cr_expect(contains(outcome.err, " by recursive-halving-doubling over shm, "), "%s", outcome.err);
    outcome_release(&outcome);
    run_preloaded("\"$(dirname \"$CHORALE\")/libchorale-mpi.so\"", mpi, 2, "CHORALE_ALLREDUCE=rong", "", &outcome);
    cr_expect_neq(outcome.exit_code, 0);
    cr_expect(contains(outcome.err, "unknown algorithm rong"), "%s", outcome.err);
    outcome_release(&outcome);
}

/* libfabric reads its variables only once, and MPI may initialise it first. */
Test(external, sets_libfabric_variables_before_mpi_init)
{
    struct outcome outcome;
    if (!has_interposer("openmpi"))
        cr_skip_test("mpiexec.openmpi or its interposer is not installed");
    run_under("openmpi", 2,
              "CHORALE_ALLREDUCE=ring CHORALE_TRANSPORT=tcp OMPI_MCA_mtl=ofi FI_LOG_LEVEL=info FI_LOG_PROV=net", "",
              &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.out);
    cr_expect(contains(outcome.err, "read int var staging_sbuf_size=0"));
    cr_expect_not(contains(outcome.err, "variable staging_sbuf_size=<not set>"));
    outcome_release(&outcome);
    cr_assert_eq(setenv("OMPI_MCA_mtl", "ofi", 1) | setenv("FI_LOG_LEVEL", "info", 1) | setenv("FI_LOG_PROV", "net", 1),
                 0);
    run("openmpi", 2, "bench --allreduce=mpi,ring --transport=tcp --sizes=8..8 --iters=1 -w 0", &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.out);
    cr_expect(contains(outcome.err, "read int var staging_sbuf_size=0"));
    cr_expect_not(contains(outcome.err, "variable staging_sbuf_size=<not set>"));
    outcome_release(&outcome);
}

/* Copy libchorale-mpi.so to a folder without interposers. */
static void fails_without_an_interposer(const char *mpi)
{
    struct outcome outcome;
    if (!has_interposer(mpi))
        cr_skip_test("mpiexec.%s or its interposer is not installed", mpi);
    run_preloaded("$(cp \"$(dirname \"$CHORALE\")/libchorale-mpi.so\" . && echo \"$PWD/libchorale-mpi.so\")", mpi, 1,
                  "CHORALE_ALLREDUCE=ring", "", &outcome);
    cr_expect_neq(outcome.exit_code, 0);
    cr_expect(contains(outcome.err, "libchorale-mpi.so: no interposer for ") && contains(outcome.err, "cannot open"),
              "%s", outcome.err);
    outcome_release(&outcome);
}

Test(external, interposer_detects_the_mpi_openmpi)
{
    interposer_detects_the_mpi("openmpi");
}

Test(external, interposer_detects_the_mpi_mpich)
{
    interposer_detects_the_mpi("mpich");
}

Test(external, fails_without_an_interposer)
{
    fails_without_an_interposer("openmpi");
}

/* With two workers the order of summation cannot change the result. */
static void trains_like_ring(const char *mpi)
{
    static const char *const specs[] = {"ring", "mpi"};
    char hashes[2][64] = {""};
    if (!is_there(mpi))
        cr_skip_test("%s is not installed or its module was not built", mpi);
    for (int k = 0; k < 2; k++) {
        char words[256];
        struct outcome outcome;
        snprintf(words, sizeof words,
                 "train --allreduce=%s --model=cnn --image-size=16 --batch=4 --threads=1 --steps=4 --eval=never --json "
                 "--out=%s",
                 specs[k], specs[k]);
        run(mpi, 2, words, &outcome);
        cr_assert_eq(outcome.exit_code, 0, "%s: %s", words, outcome.err);
        const char *hash = strstr(outcome.out, "\"parameter_hash\"");
        cr_assert_not_null(hash, "%s", outcome.out);
        snprintf(hashes[k], sizeof hashes[k], "%.*s", (int)strcspn(hash, "]"), hash);
        outcome_release(&outcome);
    }
    cr_expect_str_eq(hashes[0], hashes[1]);
}

Test(external, trains_like_ring_openmpi)
{
    trains_like_ring("openmpi");
}

Test(external, trains_like_ring_mpich)
{
    trains_like_ring("mpich");
}

Test(external, interposer_matches_mpi_openmpi)
{
    interposer_matches_mpi("openmpi");
}

Test(external, interposer_matches_mpi_mpich)
{
    interposer_matches_mpi("mpich");
}

Test(external, interposer_sees_nodes_openmpi)
{
    interposer_sees_nodes("openmpi");
}

Test(external, interposer_sees_nodes_mpich)
{
    interposer_sees_nodes("mpich");
}

Test(external, interposer_rejects_bad_settings_openmpi)
{
    interposer_rejects_bad_settings("openmpi");
}

Test(external, interposer_rejects_bad_settings_mpich)
{
    interposer_rejects_bad_settings("mpich");
}

Test(external, interposer_warns_of_fallback_openmpi)
{
    interposer_warns_of_fallback("openmpi");
}

Test(external, interposer_warns_of_fallback_mpich)
{
    interposer_warns_of_fallback("mpich");
}

Test(external, names_a_rank_without_preload_openmpi)
{
    names_a_rank_without_preload("openmpi");
}

Test(external, names_a_rank_without_preload_mpich)
{
    names_a_rank_without_preload("mpich");
}

Test(external, interposed_job_ends_on_a_death_openmpi)
{
    interposed_job_ends_on_a_death("openmpi");
}

Test(external, interposed_job_ends_on_a_death_mpich)
{
    interposed_job_ends_on_a_death("mpich");
}

/* ---- MPI's own allreduce ---- */

Test(external, benchmarks_mpi_and_schedules_openmpi)
{
    benchmarks_mpi_and_schedules("openmpi");
}

Test(external, benchmarks_mpi_and_schedules_mpich)
{
    benchmarks_mpi_and_schedules("mpich");
}

Test(external, reduces_every_type_and_operator_openmpi)
{
    reduces_every_type_and_operator("openmpi");
}

Test(external, reduces_every_type_and_operator_mpich)
{
    reduces_every_type_and_operator("mpich");
}

Test(external, rejects_a_wrong_worker_count_openmpi)
{
    rejects_a_wrong_worker_count("openmpi");
}

Test(external, rejects_a_wrong_worker_count_mpich)
{
    rejects_a_wrong_worker_count("mpich");
}

Test(external, suggests_mpiexec_when_started_without_it)
{
    REFUSED("bench -n 2 --allreduce=mpi --sizes=8..8", 2, "needs an MPI launcher", "mpiexec -n 2");
}

/* srun --mpi=pmix sets PMIx's variables, but not those of Open MPI's mpiexec. */
Test(external, takes_open_mpi_under_another_pmix_launcher)
{
    struct outcome outcome;
    struct program program;
    if (!is_there("openmpi"))
        cr_skip_test("mpiexec.openmpi or its module is not installed");
    program_start_script(&program, SAME_SHELL "mpi openmpi 2 env -u OMPI_COMM_WORLD_RANK -u OMPI_COMM_WORLD_SIZE "
                                              "\"$CHORALE\" bench --allreduce=mpi --sizes=8 --iters=1 -w 0 --check");
    program_wait(&program, 300, &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    cr_expect_not_null(strstr(outcome.out, "measured: 2 workers"), "%s", outcome.out);
    outcome_release(&outcome);
}

Test(external, refuses_an_mpi_that_does_not_see_the_other_workers)
{
    struct outcome outcome;
    struct program program;
    if (!is_there("openmpi"))
        cr_skip_test("mpiexec.openmpi or its module is not installed");
    program_start_script(&program, SAME_SHELL "mpi openmpi 1 env -u OMPI_COMM_WORLD_RANK -u OMPI_COMM_WORLD_SIZE "
                                              "SLURM_STEP_NUM_TASKS=2 \"$CHORALE\" bench --allreduce=mpi --sizes=8");
    program_wait(&program, 300, &outcome);
    cr_expect_neq(outcome.exit_code, 0);
    cr_expect_not_null(strstr(outcome.err, "MPI sees one worker"), "%s", outcome.err);
    outcome_release(&outcome);
}
