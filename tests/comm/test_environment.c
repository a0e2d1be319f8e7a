/* test_environment.c - launcher detection, and the PMI-1 client against a fake process manager. */
#include <criterion/criterion.h>
#include <stdcountof.h>

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "comm/bootstrap/environment.h"
#include "comm/bootstrap/job.h"
#include "comm/bootstrap/join.h"
#include "comm/bootstrap/store.h"

TestSuite(environment, .timeout = 60);
TestSuite(pmi, .timeout = 60);

static const char *const all[] = {"CHORALE_CONTROL",
                                  "CHORALE_TOKEN",
                                  "CHORALE_PORT",
                                  "CHORALE_JOB_TOKEN",
                                  "RANK",
                                  "WORLD_SIZE",
                                  "LOCAL_RANK",
                                  "MASTER_ADDR",
                                  "MASTER_PORT",
                                  "LOCAL_WORLD_SIZE",
                                  "PMIX_NAMESPACE",
                                  "PMIX_RANK",
                                  "PMI_FD",
                                  "PMI_RANK",
                                  "PMI_SIZE",
                                  "SLURM_STEP_ID",
                                  "SLURM_PROCID",
                                  "SLURM_PTY_PORT",
                                  "SLURM_JOB_ID",
                                  "SLURM_NTASKS",
                                  "SLURM_STEP_NUM_TASKS",
                                  "SLURM_STEP_NODELIST",
                                  "SLURM_LOCALID",
                                  "SLURM_STEP_NUM_NODES",
                                  "TORCHELASTIC_RUN_ID",
                                  "OMPI_COMM_WORLD_RANK",
                                  "HOROVOD_RANK",
                                  "HOROVOD_SIZE",
                                  "HOROVOD_LOCAL_RANK",
                                  "HOROVOD_LOCAL_SIZE",
                                  "HOROVOD_GLOO_RENDEZVOUS_PORT",
                                  "FLUX_TASK_RANK",
                                  "FLUX_JOB_SIZE",
                                  "JSM_NAMESPACE_RANK",
                                  "JSM_NAMESPACE_SIZE",
                                  "MV2_COMM_WORLD_RANK",
                                  "MV2_COMM_WORLD_SIZE",
                                  "PALS_RANKID",
                                  "DMLC_ROLE",
                                  "DMLC_WORKER_ID",
                                  "DMLC_NUM_WORKER",
                                  "ALPS_APP_PE",
                                  "PBS_JOBID",
                                  "TORCHELASTIC_USE_AGENT_STORE"};

/* Set the variables in "NAME=VALUE NAME=VALUE" and unset all other launcher variables. */
static void set_only(const char *variables)
{
    char text[1024], *rest = nullptr;
    for (size_t i = 0; i < countof(all); i++)
        cr_assert_eq(unsetenv(all[i]), 0);
    (void)snprintf(text, sizeof text, "%s", variables);
    for (char *word = strtok_r(text, " ", &rest); word != nullptr; word = strtok_r(nullptr, " ", &rest)) {
        char *equals = strchr(word, '=');
        *equals = '\0';
        cr_assert_eq(setenv(word, equals + 1, 1), 0);
    }
}

#define SLURM                                                                                                          \
    "SLURM_STEP_ID=3 SLURM_JOB_ID=17 SLURM_PROCID=1 SLURM_STEP_NUM_TASKS=4 SLURM_STEP_NUM_NODES=2 "                    \
    "SLURM_STEP_NODELIST=n[07-08] "
#define VARIABLES "RANK=2 WORLD_SIZE=5 MASTER_ADDR=here MASTER_PORT=1000 "

static struct environment found(const char *variables)
{
    struct environment env;
    set_only(variables);
    cr_assert_eq(environment_read(&env), STATUS_OK, "%s: %s", variables, status_message());
    cr_expect_eq(job_is_worker(), env.kind != LAUNCHER_NONE);
    return env;
}

Test(environment, detects_launchers_in_priority_order)
{
    cr_expect_eq(found("").kind, LAUNCHER_NONE);
    cr_expect_eq(found("MASTER_ADDR=here MASTER_PORT=3 LOCAL_RANK=0 LOCAL_WORLD_SIZE=1").kind, LAUNCHER_NONE);
    cr_expect_eq(found("CHORALE_CONTROL=a CHORALE_TOKEN=b PMI_FD=3 " SLURM VARIABLES).kind, LAUNCHER_CHORALE);
    cr_expect_str_eq(found("TORCHELASTIC_RUN_ID=x PMIX_NAMESPACE=a PMIX_RANK=0 PMI_FD=3 " SLURM VARIABLES).name,
                     "torchrun");
    cr_expect_eq(found("PMIX_NAMESPACE=a PMIX_RANK=0 PMI_FD=3 " SLURM VARIABLES).kind, LAUNCHER_PMIX);
    cr_expect_eq(found("PMI_FD=3 PMI_RANK=0 PMI_SIZE=2 " SLURM VARIABLES).kind, LAUNCHER_PMI);
    cr_expect_str_eq(found(SLURM "RANK=0 WORLD_SIZE=4").name, "Slurm");
    cr_expect_str_eq(found(VARIABLES).name, "RANK and WORLD_SIZE");
    cr_expect_eq(found("SLURM_STEP_ID=0 SLURM_PROCID=0 SLURM_STEP_NUM_TASKS=1").kind,
                 LAUNCHER_NONE); /* an interactive shell */
}

Test(environment, reads_address_from_generic_variables)
{
    struct environment env = found(VARIABLES "LOCAL_RANK=1");
    cr_expect(env.rank == 2 && env.size == 5 && env.local_rank == 1 && !env.one_host && !env.secret);
    cr_expect_str_eq(env.host, "here");
    cr_expect_eq(env.port, 1000);
    cr_expect(found(VARIABLES "LOCAL_WORLD_SIZE=5").one_host);
    cr_expect_eq(found(VARIABLES "CHORALE_PORT=77").port, 77);
    cr_expect_eq(found(VARIABLES "TORCHELASTIC_RUN_ID=x TORCHELASTIC_USE_AGENT_STORE=True").port, 1001);
    cr_expect_eq(found(VARIABLES "TORCHELASTIC_RUN_ID=x TORCHELASTIC_USE_AGENT_STORE=False").port, 1000);
    cr_expect_eq(found("RANK=0 WORLD_SIZE=1").size, 1);
}

Test(environment, reads_address_from_slurm_variables)
{
    struct environment env = found(SLURM "SLURM_LOCALID=0");
    cr_expect(env.rank == 1 && env.size == 4 && env.local_rank == 0 && !env.one_host);
    cr_expect_str_eq(env.host, "n07");
    cr_expect(env.port >= 1024 && env.port < 32768);
    cr_expect_neq(env.port, found(SLURM "SLURM_STEP_ID=4").port);
}

Test(environment, tokens_differ_between_jobs_unless_a_secret_is_set)
{
    struct environment one = found(VARIABLES), two = found(VARIABLES "MASTER_PORT=1001");
    cr_expect_neq(memcmp(one.token, two.token, sizeof one.token), 0);
    one = found(VARIABLES "CHORALE_JOB_TOKEN=0123456789abcdef");
    two = found(VARIABLES "MASTER_PORT=1001 CHORALE_JOB_TOKEN=0123456789abcdef");
    cr_expect(one.secret && memcmp(one.token, two.token, sizeof one.token) == 0);
}

Test(environment, default_token_depends_on_batch_job_but_not_on_rank)
{
    const struct environment one = found(VARIABLES "PBS_JOBID=1.a"), two = found(VARIABLES "PBS_JOBID=2.a");
    cr_expect_neq(memcmp(one.token, two.token, sizeof one.token), 0);
    const struct environment other =
        found("RANK=0 WORLD_SIZE=5 MASTER_ADDR=here MASTER_PORT=1000 PBS_JOBID=1.a LOCAL_RANK=0");
    cr_expect_arr_eq(one.token, other.token, sizeof one.token);
}

Test(environment, needs_master_addr_when_launcher_sets_only_rank_and_size)
{
    static const char *const launchers[][2] = {{"HOROVOD_RANK=1 HOROVOD_SIZE=3 ", "Horovod"},
                                               {"FLUX_TASK_RANK=1 FLUX_JOB_SIZE=3 ", "Flux"},
                                               {"JSM_NAMESPACE_RANK=1 JSM_NAMESPACE_SIZE=3 ", "jsrun"},
                                               {"MV2_COMM_WORLD_RANK=1 MV2_COMM_WORLD_SIZE=3 ", "MVAPICH2"},
                                               {"PALS_RANKID=1 PMI_RANK=1 PMI_SIZE=3 ", "PALS"}};
    char variables[256];
    struct environment env;
    for (size_t i = 0; i < countof(launchers); i++) {
        (void)snprintf(variables, sizeof variables, "%sMASTER_ADDR=here MASTER_PORT=1000", launchers[i][0]);
        env = found(variables);
        cr_expect(env.kind == LAUNCHER_ADDRESS && env.rank == 1 && env.size == 3 && env.port == 1000, "%s", variables);
        cr_expect_str_eq(env.name, launchers[i][1]);
        set_only(launchers[i][0]);
        cr_expect_eq(environment_read(&env), STATUS_USAGE);
        cr_expect_not_null(strstr(status_message(), "MASTER_ADDR is not"), "%s", status_message());
    }
    cr_expect_eq(found("HOROVOD_RANK=0 HOROVOD_SIZE=1").kind, LAUNCHER_NONE);
    cr_expect_eq(found("PALS_RANKID=0 PMI_RANK=0 PMI_SIZE=1").kind, LAUNCHER_NONE);
    set_only("PMI_RANK=0 PMI_SIZE=2");
    cr_expect_eq(environment_read(&env), STATUS_USAGE);
}

Test(environment, a_named_job_on_one_host_needs_no_address)
{
#define HOROVOD "HOROVOD_SIZE=2 HOROVOD_LOCAL_SIZE=2 HOROVOD_GLOO_RENDEZVOUS_PORT="
    const struct environment one = found("HOROVOD_RANK=0 " HOROVOD "4711"),
                             same = found("HOROVOD_RANK=1 " HOROVOD "4711");
    const struct environment other = found("HOROVOD_RANK=1 " HOROVOD "4712");
    cr_expect_str_eq(one.host, "127.0.0.1");
    cr_expect(one.port >= 1024 && one.port < 32768 && one.port == same.port && one.port != other.port);
    cr_expect_arr_eq(one.token, same.token, sizeof one.token);
}

Test(environment, rejects_incomplete_launcher_variables)
{
    static const char *const cases[][2] = {
        {"LOCAL_RANK=3 LOCAL_WORLD_SIZE=4", "LOCAL_RANK is set, RANK is not"},
        {"LOCAL_RANK=0 LOCAL_WORLD_SIZE=4", "LOCAL_WORLD_SIZE is set, RANK is not"},
        {"LOCAL_RANK=1", "LOCAL_RANK is set, RANK is not"},
        {"HOROVOD_RANK=0", "HOROVOD_RANK is set, HOROVOD_SIZE is not"},
        {"HOROVOD_SIZE=2", "HOROVOD_SIZE is set, HOROVOD_RANK is not"},
        {"DMLC_ROLE=worker DMLC_WORKER_ID=0 DMLC_NUM_WORKER=2", "DMLC_ROLE is set, RANK is not"},
        {"DMLC_NUM_WORKER=2", "DMLC_NUM_WORKER is set, RANK is not"},
        {"ALPS_APP_PE=0", "ALPS_APP_PE is set, RANK is not"},
        {"PALS_RANKID=0", "PALS_RANKID is set, PMI_SIZE is not"},
        {"SLURM_NTASKS=4 SLURM_PROCID=2", "SLURM_PROCID is set, SLURM_STEP_ID is not"},
    };
    struct environment env;
    for (size_t i = 0; i < countof(cases); i++) {
        set_only(cases[i][0]);
        cr_expect_eq(environment_read(&env), STATUS_USAGE, "%s", cases[i][0]);
        cr_expect_not_null(strstr(status_message(), cases[i][1]), "%s: %s", cases[i][0], status_message());
        cr_expect(job_is_worker());
    }
    set_only("SLURM_NTASKS=4 SLURM_PROCID=0"); /* as in a batch script, where -n is allowed */
    cr_expect_eq(environment_read(&env), STATUS_OK);
    cr_expect_eq(job_check_alone(), STATUS_USAGE);
}

Test(environment, finds_first_host_of_slurm_list)
{
    static const char *const lists[][2] = {{"a", "a"},
                                           {"a,b", "a"},
                                           {"n[3]", "n3"},
                                           {"n[01-03,7],m", "n01"},
                                           {"n[7,9]x,m", "n7x"},
                                           {"a.b-c,d", "a.b-c"},
                                           {"rack1-n[10-12]", "rack1-n10"}};
    static const char *const invalid[] = {"", ",a", "n[", "n[]", "n[1", "n[a]", "n[1][2]", "a]", "n[1]]", "n[1x]"};
    char host[ADDRESS_HOST_BYTES], longest[600];
    for (size_t i = 0; i < countof(lists); i++) {
        cr_assert_eq(environment_first_host(lists[i][0], host), STATUS_OK, "%s", lists[i][0]);
        cr_expect_str_eq(host, lists[i][1]);
    }
    for (size_t i = 0; i < countof(invalid); i++)
        cr_expect_eq(environment_first_host(invalid[i], host), STATUS_FORMAT, "%s", invalid[i]);
    memset(longest, 'a', sizeof longest - 1);
    longest[sizeof longest - 1] = '\0';
    cr_expect_eq(environment_first_host(longest, host), STATUS_FORMAT);
}

Test(environment, parses_and_formats_addresses)
{
    static const char *const invalid[] = {"", "a", "a:", ":1", "a:0", "a:65536", "a:-1", "[]:1", "a:1x"};
    char host[ADDRESS_HOST_BYTES], address[ADDRESS_BYTES];
    int port = 0;
    cr_assert_eq(address_split("A", "[::1]:4711", host, &port), STATUS_OK);
    cr_expect_str_eq(host, "::1");
    cr_expect_eq(port, 4711);
    cr_assert_eq(address_print("::1", 4711, address), STATUS_OK);
    cr_expect_str_eq(address, "[::1]:4711");
    for (size_t i = 0; i < countof(invalid); i++)
        cr_expect_eq(address_split("A", invalid[i], host, &port), STATUS_USAGE, "%s", invalid[i]);
}

Test(environment, round_trips_address_records)
{
    const unsigned char token[AUTH_TOKEN_BYTES] = "a token of ours";
    unsigned char read_back[AUTH_TOKEN_BYTES];
    char text[STORE_VALUE_BYTES], address[ADDRESS_BYTES], why[2000];
    join_record_encode("[::1]:4711", token, text);
    cr_assert_eq(join_record_decode(text, (struct rank_names){}, address, read_back), STATUS_OK);
    cr_expect_str_eq(address, "[::1]:4711");
    cr_expect_arr_eq(token, read_back, sizeof token);
    memset(why, 'x', sizeof why - 1);
    why[sizeof why - 1] = '\0';
    join_record_encode_error(why, text);
    cr_expect_lt(strlen(text), sizeof text);
    cr_expect_eq(join_record_decode(text, (struct rank_names){}, address, read_back), STATUS_UNAVAILABLE);
    cr_expect_eq(join_record_decode("", (struct rank_names){}, address, read_back), STATUS_FORMAT);
    cr_expect_eq(join_record_decode("4", (struct rank_names){}, address, read_back), STATUS_FORMAT);
    cr_expect_eq(join_record_decode("41xy", (struct rank_names){}, address, read_back), STATUS_FORMAT);
}

/* ---- PMI-1 ---- */

static int far;

/* Set up PMI for rank 1 of 3, with the process manager's replies already queued. */
static void fake_manager(const char *answers)
{
    int ends[2];
    char text[16];
    cr_assert_eq(socketpair(AF_UNIX, SOCK_STREAM, 0, ends), 0);
    far = ends[1];
    set_only("PMI_RANK=1 PMI_SIZE=3");
    (void)snprintf(text, sizeof text, "%d", ends[0]);
    cr_assert_eq(setenv("PMI_FD", text, 1), 0);
    cr_assert_eq(send(far, answers, strlen(answers), 0), (ssize_t)strlen(answers));
}

#define GREETING "cmd=response_to_init pmi_version=1 pmi_subversion=1 rc=0\ncmd=my_kvsname kvsname=kvs_1\n"

Test(pmi, sends_expected_requests)
{
    int rank = -1, size = -1;
    char value[64], asked[1024];
    fake_manager(GREETING
                 "cmd=put_result rc=0 msg=success\ncmd=barrier_out rc=0\ncmd=get_result rc=0 msg=success value=text\n"
                 "cmd=finalize_ack\n");
    cr_assert_eq(store_pmi.open(5, &rank, &size), STATUS_OK, "%s", status_message());
    cr_expect(rank == 1 && size == 3);
    cr_expect_eq(store_pmi.put("key", "mine"), STATUS_OK, "%s", status_message());
    cr_expect_eq(store_pmi.fence(), STATUS_OK, "%s", status_message());
    cr_expect_eq(store_pmi.get(2, "key", value, sizeof value), STATUS_OK, "%s", status_message());
    cr_expect_str_eq(value, "text");
    store_pmi.close();
    const ssize_t bytes = recv(far, asked, sizeof asked - 1, 0);
    cr_assert_gt(bytes, 0);
    asked[bytes] = '\0';
    cr_expect_str_eq(
        asked,
        "cmd=init pmi_version=1 pmi_subversion=1\ncmd=get_my_kvsname\ncmd=put kvsname=kvs_1 key=key-1 value=mine\n"
        "cmd=barrier_in\ncmd=get kvsname=kvs_1 key=key-2\ncmd=finalize\n");
}

static void expect_bad_start(const char *answers, bool closes, const char *what)
{
    int rank = -1, size = -1;
    fake_manager(answers);
    if (closes)
        close(far);
    cr_expect_eq(store_pmi.open(0.1, &rank, &size), STATUS_UNAVAILABLE, "%s", answers);
    cr_expect_not_null(strstr(status_message(), what), "\"%s\" is not in \"%s\"", what, status_message());
}

Test(pmi, fails_on_bad_replies)
{
    char longest[5000];
    memset(longest, 'x', sizeof longest - 1);
    longest[sizeof longest - 1] = '\0';
    expect_bad_start("", false, "within the deadline");
    expect_bad_start("cmd=response_to_init rc=0\n", true, "PMI_FD: ");
    expect_bad_start("cmd=response_to_init rc=1 msg=no\n", false, "rejected");
    expect_bad_start("cmd=barrier_out\n", false, "unexpected reply");
    expect_bad_start("\n", false, "unexpected reply");
    expect_bad_start("cmd=response_to_init rc=0\ncmd=my_kvsname\n", false, "no kvsname");
    expect_bad_start(longest, false, "too long");
}

Test(pmi, rejects_invalid_variables)
{
    static const char *const invalid[][2] = {{"PMI_FD=3 PMI_RANK=0", "PMI_SIZE"},
                                             {"PMI_FD=3 PMI_RANK=2 PMI_SIZE=2", "PMI_RANK=2"},
                                             {"PMI_FD=x PMI_RANK=0 PMI_SIZE=2", "PMI_FD=x"}};
    for (int i = 0; i < 3; i++) {
        int rank = -1, size = -1;
        set_only(invalid[i][0]);
        cr_expect_eq(store_pmi.open(1, &rank, &size), STATUS_USAGE);
        cr_expect_not_null(strstr(status_message(), invalid[i][1]), "%s", status_message());
    }
}

Test(pmi, finds_values_by_key)
{
    char value[8];
    cr_expect(pmi_value("cmd=a rc=0 value=b=c", "value", value, sizeof value) && strcmp(value, "b=c") == 0);
    cr_expect(pmi_value("cmd=a rc=", "rc", value, sizeof value) && value[0] == '\0');
    cr_expect_not(pmi_value("cmd=a xrc=0", "rc", value, sizeof value));
    cr_expect_not(pmi_value("value=12345678", "value", value, sizeof value));
    cr_expect(pmi_value("value=1234567", "value", value, sizeof value));
}
