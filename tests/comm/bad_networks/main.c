/* main.c - runs jobs of chorale_site on simulated bad networks, and checks the protocol's properties.
 *
 *   comm_bad_networks SEED          runs one seed, and prints its history
 *   comm_bad_networks FIRST COUNT   runs these seeds until one fails, and then prints its history
 *
 * The exit code is 1 if a seed has failed. docs/site-protocol.md explains the test. */
#define _GNU_SOURCE /* MAP_ANONYMOUS */
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/text.h"
#include "tests/comm/bad_networks/properties.h"

enum { REPEAT_EVERY = 100, PROCESSOR_SECONDS_MOST = 120 };

struct totals {
    long long passed, failed, first_failed;
    long long generations, undone, refounded, unconfirmed, two_ends;
    double simulated_s, stall_share;
};

[[noreturn]] static void simulate(long long seed)
{
    (void)setrlimit(RLIMIT_CPU, &(struct rlimit){PROCESSOR_SECONDS_MOST, PROCESSOR_SECONDS_MOST});
    *outcome = (struct outcome){.generations = 0};
    seed_draws((uint64_t)seed);
    scenario_draw();
    faults_begin();
    properties_begin();
    scheduler_run();
}

/* A process of its own frees what the killed sites have left, and turns a crash into a failed seed. */
static bool passes(long long seed)
{
    int status = 0;
    const pid_t child = fork();
    if (child == 0)
        simulate(seed);
    if (child < 0 || waitpid(child, &status, 0) != child) {
        perror("fork");
        exit(2);
    }
    if (WIFSIGNALED(status))
        printf("VIOLATION: signal %d\n", WTERMSIG(status));
    return status == 0;
}

static bool repeats(long long seed)
{
    const uint64_t first = outcome->fingerprint;
    if (passes(seed) && outcome->fingerprint == first)
        return true;
    printf("VIOLATION: the seed does not repeat\n");
    return false;
}

static void run_seed(long long seed, struct totals *totals)
{
    if (!passes(seed) || (seed % REPEAT_EVERY == 0 && !repeats(seed))) {
        printf("seed %lld has failed\n", seed);
        totals->failed++;
        totals->first_failed = seed;
        return;
    }
    totals->passed++;
    totals->generations += outcome->generations;
    totals->undone += outcome->undone;
    totals->refounded += outcome->refounded;
    totals->unconfirmed += outcome->unconfirmed;
    totals->two_ends += outcome->has_two_ends;
    totals->simulated_s += outcome->simulated_s;
    totals->stall_share = fmax(totals->stall_share, outcome->stall_share);
}

static void report(const struct totals *totals)
{
    printf("%.1f simulated hours, %lld generations, %lld undone exchanges, %lld logs founded in a running job\n",
           totals->simulated_s / 3600, totals->generations, totals->undone, totals->refounded);
    printf("%lld unconfirmed final models, %lld jobs that a restart at the end let end twice\n", totals->unconfirmed,
           totals->two_ends);
    printf("the longest stall took %.0f %% of its bound\n", 100 * totals->stall_share);
    printf("seeds: %lld passed, %lld failed\n", totals->passed, totals->failed);
}

int main(int argc, char **argv)
{
    struct totals totals = {.passed = 0};
    long long first = 0, count = 1;
    if (argc < 2 || argc > 3 || parse_int(argv[1], &first) < 0 || (argc == 3 && parse_int(argv[2], &count) < 0)) {
        (void)fprintf(stderr, "usage: %s SEED, or %s FIRST COUNT\n", argv[0], argv[0]);
        return 2;
    }
    (void)setvbuf(stdout, nullptr, _IOLBF, 0);
    outcome = mmap(nullptr, sizeof *outcome, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (outcome == MAP_FAILED) {
        perror("mmap");
        return 2;
    }
    if (argc == 2) {
        print_history();
        simulate(first);
    }
    for (long long seed = first; seed < first + count && totals.failed == 0; seed++)
        run_seed(seed, &totals);
    if (totals.failed > 0) {
        printf("\nthe history of seed %lld:\n", totals.first_failed);
        print_history();
        (void)passes(totals.first_failed);
    }
    report(&totals);
    return totals.failed > 0;
}
