/* test_hosted.c - jobs whose control server runs in rank 0. After any failure all workers exit and report the cause.
 *
 * Workers are worker_job processes with RANK, WORLD_SIZE, MASTER_ADDR and MASTER_PORT. Their stderr is FOLDER/err.N.
 */
#include <criterion/criterion.h>

#include <arpa/inet.h>
#include <fcntl.h>
#include <math.h>
#include <netinet/in.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/rng.h"
#include "comm/bootstrap/job.h"
#include "comm/machine/host.h"
#include "support_launch.h"

#define WORKER CHORALE_WORKERS "/comm_worker_job"
constexpr double LIMIT = 20.0;   /* seconds for the others to exit after a death; below the 30 s deadline */
constexpr double PROMISED = 2.0; /* seconds; the fastest of several trials must meet this */
enum { MOST = 8, TEXT_BYTES = 4096 };

extern char **environ;

static char folder[FOLDER_BYTES];
static long pids[MOST];
static int started;
static int port;

static bool is_free(int number)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons((uint16_t)number)};
    const int fd = socket(AF_INET, SOCK_STREAM, 0);
    const bool free = bind(fd, (struct sockaddr *)&address, sizeof address) == 0;
    close(fd);
    return free;
}

/* Keep other cases away from a port until this process ends, even while no worker has bound it. */
static bool claim(int number)
{
    struct sockaddr_un name = {.sun_family = AF_UNIX};
    (void)snprintf(name.sun_path + 1, sizeof name.sun_path - 1, "chorale-test-port-%d", number);
    const int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    cr_assert_geq(fd, 0);
    const bool is_ours = bind(fd, (struct sockaddr *)&name, sizeof name) == 0;
    if (!is_ours)
        close(fd);
    return is_ours;
}

/* Returns the first of two consecutive free ports. Other suites take theirs from 10000 on. */
static int free_port(void)
{
    const uint64_t key = rng_key(clock_ns(), "port", (uint64_t)getpid(), 0);
    for (uint64_t turn = 0;; turn++) {
        const int found = 7000 + 2 * (int)rng_below(key, turn, 1500);
        const bool both = claim(found) && is_free(found) && is_free(found + 1);
        if (both)
            return found;
    }
}

static void setup(void)
{
    cr_assert(folder_make(folder));
    port = free_port();
    started = 0;
}

static void teardown(void)
{
    for (int i = 0; i < started; i++)
        if (pids[i] > 0) {
            kill((pid_t)pids[i], SIGKILL);
            (void)waitpid((pid_t)pids[i], nullptr, 0);
            job_remove_leftovers(pids[i]);
        }
    folder_remove(folder);
}

TestSuite(hosted, .init = setup, .fini = teardown, .timeout = 300);

/* Set the variables in "NAME=VALUE NAME=VALUE". */
static void set_all(const char *variables)
{
    char text[1024], *rest = nullptr;
    (void)snprintf(text, sizeof text, "%s", variables);
    for (char *word = strtok_r(text, " ", &rest); word != nullptr; word = strtok_r(nullptr, " ", &rest)) {
        char *equals = strchr(word, '=');
        *equals = '\0';
        (void)setenv(word, equals + 1, 1);
    }
}

/* Start a worker and return its index in `pids`. */
static int start(const char *mode, int rank, int size, const char *address, const char *variables)
{
    char path[512], name[32], text[16];
    const int number = started++;
    (void)snprintf(name, sizeof name, "err.%d", number);
    folder_path(folder, name, path, sizeof path);
    pids[number] = fork();
    if (pids[number] == 0) {
        (void)snprintf(text, sizeof text, "%d", rank);
        (void)setenv("RANK", text, 1);
        (void)snprintf(text, sizeof text, "%d", size);
        (void)setenv("WORLD_SIZE", text, 1);
        (void)snprintf(text, sizeof text, "%d", port);
        (void)setenv("MASTER_PORT", text, 1);
        (void)setenv("MASTER_ADDR", address, 1);
        set_all(variables);
        const char *user = getenv("TEST_USER");
        const int program = open(WORKER, O_RDONLY | O_CLOEXEC); /* Another user cannot reach it in root's home. */
        if (freopen(path, "w", stderr) == nullptr || (user != nullptr && setuid((uid_t)atoi(user)) != 0)) /* NOLINT */
            _exit(98);
        (void)fexecve(program, (char *[]){strdup("worker_job"), strdup(mode), folder, nullptr}, environ);
        _exit(127);
    }
    return number;
}

/* Wait for a worker and return its exit code, or 128 + the signal. */
static int end_of(int number)
{
    int status = 0;
    cr_assert_eq(waitpid((pid_t)pids[number], &status, 0), pids[number]);
    pids[number] = 0;
    return WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status);
}

static const char *stderr_of(int number)
{
    static char text[TEXT_BYTES];
    char path[512], name[32];
    (void)snprintf(name, sizeof name, "err.%d", number);
    folder_path(folder, name, path, sizeof path);
    FILE *file = fopen(path, "r");
    const size_t length = file != nullptr ? fread(text, 1, sizeof text - 1, file) : 0;
    if (file != nullptr)
        (void)fclose(file);
    text[length] = '\0';
    return text;
}

static void expect_printed(int number, const char *what)
{
    const char *text = stderr_of(number);
    cr_expect_not_null(strstr(text, what), "%d: \"%s\" is not in \"%s\"", number, what, text);
}

static void expect_lines(int number, int lines)
{
    int count = 0;
    for (const char *c = stderr_of(number); *c != '\0'; c++)
        count += *c == '\n' ? 1 : 0;
    cr_expect_eq(count, lines, "%d: %s", number, stderr_of(number));
}

/* Runs a job with the deadline in `variables`. Returns false if the deadline expired too early. */
typedef bool attempt(const char *variables);

/* Retry with growing deadlines until the attempt succeeds. */
static void attempt_until(attempt *one, double first)
{
    for (int turn = 0; turn < DEADLINE_TURNS; turn++) {
        char variables[32];
        (void)snprintf(variables, sizeof variables, "TEST_DEADLINE=%g", DEADLINE_OF(turn, first));
        if (one(variables))
            return;
        teardown();
        setup();
    }
    cr_assert_fail("no deadline was long enough");
}

static bool printed(int number, const char *what)
{
    return strstr(stderr_of(number), what) != nullptr;
}

/* --- successful jobs --- */

static void run_happy(int workers, const char *address, const char *variables)
{
    const int first = started;
    for (int rank = workers - 1; rank >= 0; rank--) /* rank 0 last */
        (void)start("happy", rank, workers, address, variables);
    for (int i = first; i < started; i++)
        cr_expect_eq(end_of(i), 0, "%d workers at %s: %s", workers, address, stderr_of(i));
    started = first;
}

Test(hosted, runs_with_1_to_7_workers)
{
    static const int counts[] = {1, 2, 3, 5, 7};
    for (int i = 0; i < 5; i++)
        run_happy(counts[i], "127.0.0.1", "UNUSED=1");
}

Test(hosted, accepts_ipv4_ipv6_and_host_names)
{
    char name[256] = "";
    run_happy(3, "::1", "UNUSED=1");
    run_happy(3, "localhost", "UNUSED=1");
    run_happy(3, "127.0.1.1", "UNUSED=1");
    cr_assert_eq(gethostname(name, sizeof name - 1), 0);
    run_happy(3, name, "LOCAL_WORLD_SIZE=3"); /* on one host, loopback replaces the name */
    run_happy(3, name, "CHORALE_JOB_TOKEN=0123456789abcdef");
}

Test(hosted, an_address_of_the_network_needs_a_secret)
{
    char address[HOST_ADDRESS_BYTES];
    if (host_outward_address(address) != STATUS_OK)
        cr_skip_test("this host has a loopback interface only");
    run_happy(3, address, "CHORALE_JOB_TOKEN=0123456789abcdef");
    for (int rank = 0; rank < 2; rank++)
        (void)start("happy", rank, 2, address, "UNUSED=1");
    for (int i = 0; i < 2; i++) {
        cr_expect_eq(end_of(i), 2);
        expect_printed(i, "the same CHORALE_JOB_TOKEN");
    }
}

Test(hosted, avoids_the_port_of_torchruns_agent)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)};
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    int agent = socket(AF_INET, SOCK_STREAM, 0);
    cr_assert_eq(bind(agent, (struct sockaddr *)&address, sizeof address), 0);
    cr_assert_eq(listen(agent, 8), 0);
    run_happy(2, "127.0.0.1", "TORCHELASTIC_RUN_ID=none TORCHELASTIC_USE_AGENT_STORE=True");
    close(agent);
}

Test(hosted, prefers_torchrun_to_an_outer_launcher)
{
    run_happy(2, "127.0.0.1",
              "TORCHELASTIC_RUN_ID=none PMIX_NAMESPACE=other PMIX_RANK=0 SLURM_STEP_ID=0 SLURM_PROCID=0 "
              "SLURM_STEP_NUM_TASKS=4");
}

Test(hosted, joins_with_only_slurm_variables)
{
    char variables[512];
    for (int rank = 0; rank < 3; rank++) {
        (void)snprintf(variables, sizeof variables,
                       "SLURM_STEP_ID=0 SLURM_JOB_ID=12 SLURM_STEP_NUM_TASKS=3 SLURM_STEP_NUM_NODES=1 "
                       "SLURM_STEP_NODELIST=n[1-3] CHORALE_PORT=%d SLURM_PROCID=%d RANK= MASTER_ADDR=",
                       port, rank);
        (void)start("happy", 0, 1, "", variables);
    }
    for (int i = 0; i < 3; i++)
        cr_expect_eq(end_of(i), 0, "%s", stderr_of(i));
}

/* --- late, missing and duplicate workers --- */

Test(hosted, late_workers_are_awaited)
{
    for (int rank = 1; rank < 3; rank++)
        (void)start("happy", rank, 3, "127.0.0.1", "UNUSED=1");
    clock_sleep_ns(500000000);
    (void)start("happy", 0, 3, "127.0.0.1", "UNUSED=1");
    for (int i = 0; i < 3; i++)
        cr_expect_eq(end_of(i), 0, "%s", stderr_of(i));
}

static bool miss_rank_2(const char *variables)
{
    for (int rank = 0; rank < 2; rank++)
        (void)start("happy", rank, 3, "127.0.0.1", variables);
    for (int i = 0; i < 2; i++)
        cr_expect_eq(end_of(i), 1);
    return !printed(0, "ranks 1, 2, awaited by rank 0 on ");
}

Test(hosted, a_missing_worker_is_named_at_the_deadline)
{
    attempt_until(miss_rank_2, 0.5);
    expect_printed(0, "rank 2, awaited by rank 0 on ");
}

Test(hosted, all_workers_report_a_missing_rank_0)
{
    for (int rank = 1; rank < 3; rank++)
        (void)start("happy", rank, 3, "127.0.0.1", "TEST_DEADLINE=0.5");
    for (int i = 0; i < 2; i++) {
        cr_expect_eq(end_of(i), 1);
        expect_printed(i, "connect to rank 0 at 127.0.0.1:");
        expect_printed(i, "Connection refused");
    }
}

Test(hosted, fails_when_the_host_name_never_resolves)
{
    (void)start("happy", 1, 2, "no-such-host.invalid", "TEST_DEADLINE=0.3");
    cr_expect_neq(end_of(0), 0);
    expect_printed(0, "no-such-host.invalid");
}

Test(hosted, two_workers_of_one_rank_are_named)
{
    static const int ranks[] = {0, 1, 1, 2};
    for (int i = 0; i < 4; i++)
        (void)start("wait", ranks[i], 4, "127.0.0.1", "TEST_DEADLINE=20");
    for (int i = 0; i < 4; i++)
        cr_expect_neq(end_of(i), 0);
    expect_printed(0, "joins although process");
    expect_printed(0, "rank 1 on ");
}

Test(hosted, two_workers_of_rank_0_are_named)
{
    for (int i = 0; i < 2; i++)
        (void)start("wait", 0, 3, "127.0.0.1", "TEST_DEADLINE=20");
    for (int i = 0; i < 2; i++) {
        cr_expect_neq(end_of(i), 0);
        expect_printed(i, "joins although process");
    }
}

Test(hosted, counts_that_disagree_are_named)
{
    (void)start("wait", 0, 2, "127.0.0.1", "CHORALE_JOB_TOKEN=0123456789abcdef");
    (void)start("wait", 1, 3, "127.0.0.1", "CHORALE_JOB_TOKEN=0123456789abcdef");
    for (int i = 0; i < 2; i++)
        cr_expect_neq(end_of(i), 0);
    expect_printed(0, "joins as rank 1 of 3, but the job has 2 workers");
}

static bool disagree(const char *variables)
{
    (void)start("happy", 0, 2, "127.0.0.1", variables);
    (void)start("happy", 1, 3, "127.0.0.1", variables);
    for (int i = 0; i < 2; i++)
        cr_expect_neq(end_of(i), 0);
    return printed(0, "rejected") && !printed(1, "connect to rank 0");
}

/* The default token depends on the job size, but the message must still name the size mismatch. */
Test(hosted, counts_that_disagree_are_named_without_a_secret)
{
    attempt_until(disagree, 1);
    expect_printed(0, "does not know the job's token and expects 3 workers, not 2");
    expect_printed(1, "expected 3 workers, but the job at this address has 2");
}

Test(hosted, rejects_a_wrong_token_and_waits_for_the_right_worker)
{
    (void)start("happy", 0, 2, "127.0.0.1", "CHORALE_JOB_TOKEN=0123456789abcdef");
    (void)start("happy", 1, 2, "127.0.0.1", "CHORALE_JOB_TOKEN=fedcba9876543210");
    cr_expect_eq(end_of(1), 2);
    expect_printed(1, "wrong token: give all workers the same CHORALE_JOB_TOKEN");
    (void)start("happy", 1, 2, "127.0.0.1", "CHORALE_JOB_TOKEN=0123456789abcdef");
    cr_expect_eq(end_of(2), 0, "%s", stderr_of(2));
    cr_expect_eq(end_of(0), 0, "%s", stderr_of(0));
    expect_printed(0, "note: control channel: rejected 127.0.0.1:");
    expect_printed(0, "does not know the job's token");
    expect_lines(0, 1);
}

Test(hosted, a_short_secret_is_refused)
{
    (void)start("happy", 0, 2, "127.0.0.1", "CHORALE_JOB_TOKEN=secret");
    cr_expect_eq(end_of(0), 2);
    expect_printed(0, "CHORALE_JOB_TOKEN has 6 characters");
}

/* --- unauthenticated connections --- */

static int client(const char *bytes, size_t length)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)};
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    for (uint64_t deadline = deadline_after(30); connect(fd, (struct sockaddr *)&address, sizeof address) != 0;) {
        cr_assert(!deadline_passed(deadline));
        clock_sleep_ns(5000000);
    }
    if (length > 0)
        cr_assert_eq(send(fd, bytes, length, MSG_NOSIGNAL), (ssize_t)length);
    return fd;
}

static void rejected(const char *bytes, size_t length, const char *why)
{
    (void)start("happy", 0, 2, "127.0.0.1", "TEST_DEADLINE=100");
    int fd = client(bytes, length);
    for (uint64_t deadline = deadline_after(50); /* shorter than the job's deadline */
         length > 0 && stderr_of(0)[0] == '\0' && !deadline_passed(deadline);)
        clock_sleep_ns(5000000);
    (void)start("happy", 1, 2, "127.0.0.1", "TEST_DEADLINE=100");
    cr_expect_eq(end_of(1), 0, "%s", stderr_of(1));
    cr_expect_eq(end_of(0), 0, "%s", stderr_of(0));
    if (why != nullptr) {
        expect_printed(0, why);
        expect_lines(0, 1);
    }
    close(fd);
}

Test(hosted, rejects_garbage)
{
    rejected("GET / HTTP/1.0\r\n\r\n", 18, "invalid handshake");
}

Test(hosted, rejects_a_frame_of_4_GiB)
{
    rejected("\xff\xff\xff\xff\x02\x00\x00\x00", 8, "invalid handshake");
}

Test(hosted, runs_despite_a_silent_connection)
{
    rejected("", 0, nullptr);
}

/* Wait until the kernel has established `count` connections to rank 0's port. */
static void await_connections(int count)
{
    char wanted[32], line[256];
    (void)snprintf(wanted, sizeof wanted, "0100007F:%04X 01 ", (unsigned)port);
    for (const uint64_t deadline = deadline_after(60);; clock_sleep_ns(5000000)) {
        FILE *table = fopen("/proc/net/tcp", "r");
        int found = 0;
        cr_assert(table != nullptr && !deadline_passed(deadline));
        while (fgets(line, sizeof line, table) != nullptr)
            found += strstr(line, wanted) != nullptr;
        (void)fclose(table);
        if (found >= count)
            return;
    }
}

static void stop(int index)
{
    cr_assert_eq(kill((pid_t)pids[index], SIGSTOP), 0);
    cr_assert_eq(waitpid((pid_t)pids[index], nullptr, WUNTRACED), pids[index]);
}

/* Rank 1 connects, and cannot answer before later connections have taken all slots. */
Test(hosted, a_worker_that_silent_connections_displace_connects_again)
{
    int silent[20];
    (void)start("happy", 0, 2, "127.0.0.1", "TEST_DEADLINE=100");
    await_connections(1);
    stop(0);
    (void)start("happy", 1, 2, "127.0.0.1", "TEST_DEADLINE=100");
    await_connections(2);
    stop(1);
    cr_assert_eq(kill((pid_t)pids[0], SIGCONT), 0);
    for (int i = 0; i < 20; i++) {
        char challenge;
        silent[i] = client("", 0);
        cr_assert_eq(recv(silent[i], &challenge, 1, 0), 1);
    }
    cr_assert_eq(kill((pid_t)pids[1], SIGCONT), 0);
    cr_assert_eq(end_of(1), 0, "%s", stderr_of(1));
    cr_expect_eq(end_of(0), 0, "%s", stderr_of(0));
    expect_printed(0, "too many unauthenticated connections");
    for (int i = 0; i < 20; i++)
        close(silent[i]);
}

/* --- port in use --- */

Test(hosted, a_port_that_is_taken_is_named)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)};
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    int squatter = socket(AF_INET, SOCK_STREAM, 0);
    cr_assert_eq(bind(squatter, (struct sockaddr *)&address, sizeof address), 0);
    cr_assert_eq(listen(squatter, 8), 0);
    for (int rank = 0; rank < 2; rank++)
        (void)start("happy", rank, 2, "127.0.0.1", "TEST_DEADLINE=1");
    for (int i = 0; i < 2; i++)
        cr_expect_eq(end_of(i), 1);
    expect_printed(0, "Address already in use: free it, or set CHORALE_PORT");
    expect_printed(1, "it accepts connections but does not respond");
    close(squatter);
}

Test(hosted, rejects_late_clients_of_any_rank_and_size)
{
    static const char secret[] = "CHORALE_JOB_TOKEN=0123456789abcdef";
    static const int ranks[] = {0, 1, 1, 2}, sizes[] = {2, 2, 3, 3};
    cr_assert_eq(setenv("TEST_SLOW_NOTE", "1", 1), 0); /* A note that followed its reply would then be missing. */
    for (int rank = 0; rank < 2; rank++)
        (void)start("gather", rank, 2, "127.0.0.1", secret);
    for (int rank = 0; rank < 2; rank++)
        cr_assert_gt(folder_number(folder, rank, ""), 0);
    for (int i = 0; i < 4; i++) {
        const int late = start("happy", ranks[i], sizes[i], "127.0.0.1", secret);
        cr_expect_neq(end_of(late), 0);
        expect_printed(late, ranks[i] == 0 ? "Address already in use"
                                           : "all 2 workers of the job at the address have joined");
        expect_printed(late, "CHORALE_PORT");
        expect_lines(late, 1);
    }
    expect_printed(0, " claims rank 1 after all workers have joined: the job continues");
    expect_lines(0, 4);
    cr_assert_eq(kill((pid_t)pids[1], SIGKILL), 0); /* the job must have survived until now */
    cr_expect_eq(end_of(0), 1);
    expect_printed(0, "rank 1 on ");
    expect_lines(0, 5);
}

/* ---- two jobs that have the same port ---- */

enum { SIDES = 2, TWO = 2 };

/* The two jobs differ by user when the test runs as root, otherwise by batch job id. */
static const char *side_variables(int side)
{
    return side == 0 ? "SLURM_JOB_ID=1" : geteuid() == 0 ? "SLURM_JOB_ID=1 TEST_USER=65534" : "SLURM_JOB_ID=2";
}

static bool has_ended(int number)
{
    return waitid(P_PID, (id_t)pids[number], &(siginfo_t){.si_pid = 0}, WEXITED | WNOHANG | WNOWAIT) == 0 &&
           process_gone(pids[number]);
}

/* Start the workers of two jobs in `order` (2 * job + rank). One job must get the port, and the other must fail. */
static void share_port(const int order[SIDES * TWO])
{
    int number[SIDES * TWO];
    for (int i = 0; i < SIDES * TWO; i++)
        number[order[i]] = start("gather", order[i] % TWO, TWO, "127.0.0.1", side_variables(order[i] / TWO));
    int loser = -1;
    for (uint64_t deadline = deadline_after(60); loser < 0 && !deadline_passed(deadline); clock_sleep_ns(2000000))
        for (int side = 0; side < SIDES; side++)
            if (has_ended(number[TWO * side]) && has_ended(number[TWO * side + 1]))
                loser = side;
    cr_assert_geq(loser, 0);
    for (int rank = 0; rank < TWO; rank++) {
        cr_expect_neq(end_of(number[TWO * loser + rank]), 0);
        expect_printed(number[TWO * loser + rank], "CHORALE_PORT");
        cr_expect_eq(folder_number(folder, rank, ""), pids[number[TWO * (1 - loser) + rank]]);
    }
    for (int rank = 0; rank < TWO; rank++)
        cr_expect_not(has_ended(number[TWO * (1 - loser) + rank]), "%s", stderr_of(number[TWO * (1 - loser) + rank]));
}

Test(hosted, two_jobs_on_one_port_do_not_harm_each_other)
{
    for (int code = 0; code < 256; code++) { /* all permutations of the four workers */
        const int order[SIDES * TWO] = {code & 3, code >> 2 & 3, code >> 4 & 3, code >> 6};
        if ((1 << order[0] | 1 << order[1] | 1 << order[2] | 1 << order[3]) != 15)
            continue;
        cr_assert_eq(chmod(folder, 0777), 0);
        share_port(order);
        teardown();
        setup();
    }
}

Test(hosted, times_out_when_master_addr_is_another_host)
{
    (void)start("happy", 0, 2, "192.0.2.1", "CHORALE_JOB_TOKEN=0123456789abcdef LOCAL_WORLD_SIZE=1 TEST_DEADLINE=1");
    cr_expect_neq(end_of(0), 0); /* rank 0 assumes NAT and listens on all interfaces */
    expect_printed(0, "rank 1, awaited by rank 0");
}

/* --- failures --- */

/* Returns the seconds until the other workers had exited. */
static double kill_one(int victim)
{
    char name[16];
    const int first = started;
    for (int rank = 0; rank < 3; rank++)
        (void)start("wait", rank, 3, "127.0.0.1", "UNUSED=1");
    for (int rank = 0; rank < 3; rank++)
        cr_assert_gt(folder_number(folder, rank, ""), 0);
    cr_assert_eq(kill((pid_t)pids[first + victim], SIGKILL), 0);
    long victim_pid = pids[first + victim], others[2];
    for (int i = 0, j = 0; i < 3; i++)
        if (i != victim)
            others[j++] = pids[first + i];
    const double gone = processes_gone_after(others, 2, LIMIT);
    cr_expect_leq(gone, LIMIT);
    cr_log_info("rank %d killed: gone after %.3f s", victim, gone);
    for (int i = 0; i < 3; i++)
        cr_expect_eq(end_of(first + i), i == victim ? 128 + SIGKILL : 1);
    const int speaker = first + (victim == 0 ? 1 : 0);
    (void)snprintf(name, sizeof name, "rank %d on ", victim);
    expect_printed(speaker, name);
    expect_lines(speaker, 1);
    for (int i = 0; i < 3; i++)
        if (first + i != speaker)
            expect_lines(first + i, 0);
    cr_expect_not(leftover_exists(victim_pid), "of rank %d", victim);
    folder_remove(folder);
    cr_assert(folder_make(folder));
    started = first;
    port = free_port();
    return gone;
}

Test(hosted, a_killed_worker_is_named_once_and_the_others_end)
{
    cr_expect_lt(fmin(fmin(kill_one(0), kill_one(1)), kill_one(2)), PROMISED);
}

Test(hosted, prints_an_abort_message_once)
{
    for (int rank = 0; rank < 3; rank++)
        (void)start("abort", rank, 3, "127.0.0.1", "UNUSED=1");
    cr_expect_eq(end_of(0), 1);
    cr_expect_eq(end_of(1), 5);
    cr_expect_eq(end_of(2), 1);
    expect_printed(0, "rank 1 on HERE: open data: no such file: make it");
    expect_lines(0, 1);
    expect_lines(1, 0);
    expect_lines(2, 0);
}

/* mpirun kills all workers when the first one exits. Here rank 0 takes 0.3 s to print. */
Test(hosted, no_worker_exits_before_the_error_is_printed)
{
    static const char *const cases[][2] = {{"abort", "open data: no such file"}, {"mismatch", "the same calls"}};
    for (int k = 0; k < 2; k++) {
        const int first = started;
        siginfo_t info;
        for (int rank = 0; rank < 3; rank++)
            (void)start(cases[k][0], rank, 3, "127.0.0.1", "TEST_SLOW_REPORT=1");
        cr_assert_eq(waitid(P_ALL, 0, &info, WEXITED | WNOWAIT), 0);
        expect_printed(first, cases[k][1]);
        for (int rank = 0; rank < 3; rank++)
            cr_expect_neq(end_of(first + rank), 0);
    }
}

Test(hosted, different_calls_are_noticed)
{
    for (int rank = 0; rank < 3; rank++)
        (void)start("mismatch", rank, 3, "127.0.0.1", "UNUSED=1");
    for (int i = 0; i < 3; i++)
        cr_expect_eq(end_of(i), 1);
    expect_printed(0, "all workers must make the same calls");
}

Test(hosted, an_early_leaver_is_named)
{
    for (int rank = 0; rank < 3; rank++)
        (void)start("leave", rank, 3, "127.0.0.1", "UNUSED=1");
    cr_expect_eq(end_of(0), 1);
    (void)end_of(1);
    cr_expect_eq(end_of(2), 1);
    expect_printed(0, "rank 1");
    expect_printed(0, "all workers must make the same calls");
}

static bool stop_rank_1(const char *variables)
{
    for (int rank = 0; rank < 3; rank++)
        (void)start("stop", rank, 3, "127.0.0.1", variables);
    cr_expect_eq(end_of(0), 1);
    cr_expect_eq(end_of(2), 1);
    return printed(0, "did not reach barrier 2 ");
}

Test(hosted, a_stopped_worker_is_named_at_the_deadline)
{
    attempt_until(stop_rank_1, 0.5);
    expect_printed(0, "rank 1 on ");
}

static bool stop_rank_0(const char *variables)
{
    for (int rank = 0; rank < 2; rank++)
        (void)start("gather", rank, 2, "127.0.0.1", variables);
    for (int rank = 0; rank < 2; rank++)
        if (folder_number(folder, rank, "") < 0)
            return false;
    cr_assert_eq(kill((pid_t)pids[0], SIGSTOP), 0);
    cr_expect_neq(end_of(1), 0);
    return printed(1, "no answer from rank 0");
}

/* The server stops with rank 0, so the worker's own timeout must fire. */
Test(hosted, a_stopped_rank_0_is_named)
{
    attempt_until(stop_rank_0, 0.5);
    expect_printed(1, "(rank 0 on ");
}

static bool stop_rank_0_unawaited(const char *variables)
{
    for (int rank = 0; rank < 2; rank++)
        (void)start("wait", rank, 2, "127.0.0.1", variables);
    for (int rank = 0; rank < 2; rank++)
        if (folder_number(folder, rank, "") < 0)
            return false;
    /* The first heartbeat, which announces the interval, has preceded the end of the barrier in job_join(). */
    cr_assert_eq(kill((pid_t)pids[0], SIGSTOP), 0);
    cr_expect_neq(end_of(1), 0);
    return printed(1, ": no heartbeat for ");
}

Test(hosted, heartbeats_detect_a_stopped_rank_0)
{
    attempt_until(stop_rank_0_unawaited, 6);
    expect_printed(1, "rank 0 on ");
}
