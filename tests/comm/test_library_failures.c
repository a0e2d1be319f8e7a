/* test_library_failures.c - every worker of libchorale.so must learn which worker failed, and why. */
#include <criterion/criterion.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "tests/comm/support_library.h"

enum fault { KILLED, EXITS, FORKS, ABORTS, CLOSES, DIFFERS, HANGS, STOPS };
constexpr int COUNT = 100003;

static struct {
    enum fault fault;
    int victim, status;
    const char *transport, *cause;
    double deadline;
    int lifeline[2]; /* The victim's child lives until the test closes this pipe. */
} plan;

static int sum(chorale_group *group, size_t count, chorale_work **work)
{
    static float data[COUNT];
    return chorale_allreduce(group, "ring", data, data, count, CHORALE_F32, CHORALE_SUM, work);
}

static void misbehave(chorale_group *group)
{
    char byte;
    switch (plan.fault) {
    case KILLED:
        for (int k = 0; k < 100; k++)
            OK(sum(group, COUNT, &(chorale_work *){nullptr}));
        clock_sleep_ns(3000000);
        raise(SIGKILL);
        break;
    case FORKS:
        if (fork() == 0)
            _exit(close(plan.lifeline[1]) != 0 || read(plan.lifeline[0], &byte, 1) != 0);
        raise(SIGKILL);
        break;
    case ABORTS:
        chorale_abort(group, "ValueError: 100%s\nwrong");
        FAILS(sum(group, COUNT, nullptr), CHORALE_PEER_LOST, "ValueError");
        break;
    case CLOSES:
        FAILS(chorale_close(group), CHORALE_MISMATCH, "called close");
        break;
    case DIFFERS:
        FAILS(sum(group, 17, nullptr), CHORALE_MISMATCH, "17 elements");
        break;
    case HANGS:
        pause();
        break;
    case STOPS:
        raise(SIGSTOP);
        break;
    case EXITS:
        break;
    }
}

static void remove_timeout_report(void)
{
    char path[256];
    const char *at = strstr(chorale_error(), "pending operations: ");
    if (at != nullptr && sscanf(at, "pending operations: %255s", path) == 1)
        unlink(path);
}

static void suffer(struct player *p)
{
    char cause[256], host[65] = "";
    const bool mismatch = plan.status == CHORALE_MISMATCH;
    gethostname(host, sizeof host - 1);
    snprintf(cause, sizeof cause, "rank %d %s%s%s", plan.victim, mismatch ? "" : "on ", mismatch ? "" : host,
             plan.cause);
    p->options.transport = plan.transport;
    p->options.deadline = plan.deadline;
    players_meet(p);
    chorale_group *group = player_open(p);
    OK(sum(group, COUNT, nullptr));
    players_meet(p);
    if (p->rank == plan.victim) {
        misbehave(group);
        return;
    }
    int status;
    const double began = clock_seconds();
    do {
        chorale_work *work = nullptr;
        OK(sum(group, COUNT, &work));
        status = chorale_wait(work, p->rank % 2 * 100);
    } while (status == CHORALE_OK && plan.fault == KILLED);
    remove_timeout_report();
    FAILS(status, plan.status, cause);
    MUST(plan.status != CHORALE_PEER_LOST || clock_seconds() - began < plan.deadline / 2);
    MUST(plan.fault != STOPS || error_has("stopped"));
    chorale_abort(group, "a consequence");
    FAILS(chorale_barrier(group, nullptr), plan.status, cause);
    FAILS(chorale_close(group), plan.status, cause);
}

/* On a crowded machine, healthy workers can miss a short deadline too. So a failed run is repeated with a longer one. */
static bool run_to_timeout(int size, int victim, void (*body)(struct player *player))
{
    for (int seconds = 2; seconds <= 32; seconds *= 4) {
        plan.deadline = seconds;
        if (players_run(size, victim, body))
            return true;
    }
    return false;
}

static void expect_named(enum fault fault, int size, int status, const char *cause)
{
    plan.fault = fault;
    plan.status = status;
    plan.cause = cause;
    plan.deadline = 100;
    cr_assert_eq(pipe(plan.lifeline), 0);
    for (plan.victim = 0; plan.victim < size; plan.victim += size - 1)
        cr_expect((status == CHORALE_TIMEOUT ? run_to_timeout : players_run)(size, plan.victim, suffer),
                  "fault %d of rank %d", (int)fault, plan.victim);
    close(plan.lifeline[0]);
    close(plan.lifeline[1]);
}

Test(prompt, names_a_dead_worker)
{
    expect_named(KILLED, 5, CHORALE_PEER_LOST, ": ");
    expect_named(EXITS, 2, CHORALE_PEER_LOST, ": ");
}

Test(prompt, names_a_dead_worker_whose_child_lives)
{
    expect_named(FORKS, 3, CHORALE_PEER_LOST, ": ");
}

Test(prompt, passes_on_the_cause_of_an_abort)
{
    expect_named(ABORTS, 5, CHORALE_PEER_LOST, ": ValueError: 100%s wrong");
}

Test(prompt, names_a_worker_that_closes_early_or_calls_something_else)
{
    expect_named(CLOSES, 7, CHORALE_MISMATCH, "called close");
    expect_named(DIFFERS, 5, CHORALE_MISMATCH, "called allreduce by ring");
}

Test(slow, names_workers_over_tcp)
{
    plan.transport = "tcp";
    expect_named(KILLED, 3, CHORALE_PEER_LOST, ": ");
    expect_named(FORKS, 3, CHORALE_PEER_LOST, ": ");
    expect_named(CLOSES, 3, CHORALE_MISMATCH, "called close");
}

Test(slow, names_a_hung_worker)
{
    expect_named(HANGS, 4, CHORALE_TIMEOUT, " is alive but not communicating");
}

Test(slow, names_a_stopped_worker)
{
    expect_named(STOPS, 3, CHORALE_TIMEOUT, "");
}

static void miss_one(struct player *p)
{
    chorale_group *group = nullptr;
    p->options.deadline = plan.deadline;
    players_meet(p);
    MUST(p->rank == 1 || (player_try_open(p, &group) < 0 && group == nullptr && error_has("rank 1 did not")));
}

Test(slow, names_a_worker_that_never_opens)
{
    cr_expect(run_to_timeout(3, -1, miss_one));
}

static struct player *reader;
static alignas(4096) char trap[4 * 4096]; /* one segment, but too long for an eager message */

/* The first write to `trap` stalls the reader until the root has failed and changed its buffer. */
static void stall(int)
{
    players_meet(reader);
    players_meet(reader);
    MUST(mprotect(trap, sizeof trap, PROT_READ | PROT_WRITE) == 0);
}

static void read_from_failed_root(struct player *p)
{
    chorale_group *group = player_open(p);
    chorale_work *work = nullptr;
    void *memory = nullptr;
    if (p->rank != 1) {
        reader = p;
        MUST(sigaction(SIGSEGV, &(struct sigaction){.sa_handler = stall}, nullptr) == 0);
        MUST(mprotect(trap, sizeof trap, PROT_READ) == 0);
        FAILS(chorale_broadcast(group, nullptr, trap, sizeof trap, 1, nullptr), CHORALE_PEER_LOST, "enough");
        return;
    }
    OK(chorale_alloc(group, sizeof trap, &memory));
    OK(chorale_broadcast(group, nullptr, memset(memory, 1, sizeof trap), sizeof trap, 1, &work));
    players_meet(p);
    chorale_abort(group, "enough");
    FAILS(chorale_wait(work, 0), CHORALE_PEER_LOST, "enough");
    memset(memory, 2, sizeof trap);
    if (p->size == 2) /* Two workers read bounce buffers, which only closing frees. */
        FAILS(chorale_close(group), CHORALE_PEER_LOST, "enough");
    players_meet(p);
}

Test(prompt, fails_a_stalled_call_whose_source_is_freed_or_reused)
{
    cr_expect(players_run(2, -1, read_from_failed_root));
    cr_expect(players_run(3, -1, read_from_failed_root));
}

static void use_in_child(struct player *p)
{
    chorale_group *group = player_open(p);
    chorale_work *work = nullptr;
    void *memory = nullptr;
    int status = -1;
    OK(chorale_alloc(group, 1, &memory));
    *(char *)memory = 42;
    OK(sum(group, COUNT, &work));
    const pid_t child = fork();
    if (child == 0) {
        FAILS(chorale_barrier(group, nullptr), CHORALE_USAGE, "forked child");
        FAILS(chorale_wait(work, 0), CHORALE_USAGE, "forked child");
        chorale_free(group, memory);
        chorale_abort(group, "the child ends");
        _exit(chorale_close(group));
    }
    MUST(waitpid(child, &status, 0) == child && status == 0 && *(char *)memory == 42);
    OK(chorale_wait(work, 0));
    OK(chorale_close(group));
}

Test(prompt, refuses_a_forked_child_and_keeps_the_group)
{
    cr_expect(players_run(3, -1, use_in_child));
}

/* ---- the secret ---- */

static void open_with_two_secrets(struct player *player)
{
    chorale_group *group;
    MUST(setenv("CHORALE_JOB_TOKEN", player->rank == 2 ? "the secret of one worker" : "the secret of the rest", 1) ==
         0);
    player->options.deadline = 1000; /* longer than the test may take */
    MUST(player_try_open(player, &group) < 0 && error_has("ranks 0 and 2 have different secrets"));
    MUST(error_has("CHORALE_JOB_TOKEN"));
}

Test(prompt, different_secrets_are_an_error_on_all_workers)
{
    cr_expect(players_run(3, -1, open_with_two_secrets));
}
