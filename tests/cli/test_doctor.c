/* test_doctor.c - chorale doctor on healthy and broken hosts. */
#include <stdcountof.h>
#include <string.h>
#include <unistd.h>

#include "support_program.h"

#define PROFILE CHORALE_SOURCE_DIR "/experiments/profiles/p100-fp32.txt"

TestSuite(doctor, .init = program_setup, .fini = program_teardown, .timeout = 300);

/* Run a script that calls `doctor --json` and parse its output. Release with json_decref(). */
static json_t *doctor(const char *script, int exit_code)
{
    struct outcome outcome;
    script_run(script, &outcome);
    cr_assert_eq(outcome.exit_code, exit_code, "%s: %d: %s%s", script, outcome.exit_code, outcome.out, outcome.err);
    cr_expect_str_empty(outcome.err);
    json_t *document = json_loads(outcome.out, JSON_REJECT_DUPLICATES, nullptr);
    cr_assert_not_null(document, "%s", outcome.out);
    outcome_release(&outcome);
    return document;
}

static const json_t *finding_of(const json_t *document, const char *group, const char *name)
{
    size_t i;
    const json_t *line;
    json_array_foreach(json_object_get(document, "checks"), i,
                       line) if (strcmp(string_of(line, "group"), group) == 0 &&
                                 strcmp(string_of(line, "name"), name) == 0) return line;
    cr_assert_fail("no line %s %s", group, name);
    return nullptr;
}

static void expect_finding(const json_t *document, const char *group, const char *name, const char *verdict,
                           const char *fragment)
{
    const json_t *line = finding_of(document, group, name);
    cr_expect_str_eq(string_of(line, "verdict"), verdict, "%s %s: %s", group, name, string_of(line, "value"));
    cr_expect(contains(string_of(line, "value"), fragment), "%s %s: %s", group, name, string_of(line, "value"));
}

/* Return true if the command succeeds. Used to probe for namespace privileges. */
static bool may(const char *command)
{
    struct outcome outcome;
    script_run(command, &outcome);
    const bool can = outcome.exit_code == 0;
    outcome_release(&outcome);
    return can;
}

static void check_document(const json_t *document)
{
    size_t i, bad = 0;
    const json_t *line;
    const json_t *lines = json_object_get(document, "checks");
    cr_assert_geq(json_array_size(lines), 20);
    json_array_foreach(lines, i, line)
    {
        const char *verdict = string_of(line, "verdict");
        const json_t *cure = json_object_get(line, "cure");
        cr_expect(strcmp(verdict, "ok") == 0 || strcmp(verdict, "note") == 0 || strcmp(verdict, "bad") == 0);
        cr_expect_gt(strlen(string_of(line, "value")), 0);
        cr_expect_eq(json_object_size(line), 6);
        cr_expect_eq(json_is_true(json_object_get(line, "no_adapter")),
                     strcmp(string_of(line, "value"), "no adapter found") == 0);
        cr_expect(json_is_null(cure) || (json_is_string(cure) && strcmp(verdict, "ok") != 0), "%s", verdict);
        bad += strcmp(verdict, "bad") == 0;
    }
    cr_expect_eq(json_is_true(json_object_get(document, "ok")), bad == 0);
}

Test(doctor, has_fields_for_the_version_and_the_commit)
{
    char both[128];
    struct outcome version;
    json_t *document = doctor("exec \"$CHORALE\" doctor --local --json", 0);
    const char *commit = string_of(document, "commit");
    const bool is_hash = strlen(commit) >= 12 && strspn(commit, "0123456789abcdef") == strlen(commit);
    cr_expect(is_hash || strcmp(commit, "unknown") == 0, "%s", commit);
    (void)snprintf(both, sizeof both, "%s, %s", string_of(document, "version"), commit);
    cr_expect_str_eq(string_of(finding_of(document, "build", "chorale"), "value"), both);
    program_run("--version", &version);
    (void)snprintf(both, sizeof both, "chorale %s\n", string_of(document, "version"));
    cr_expect_str_eq(version.out, both);
    outcome_release(&version);
    json_decref(document);
}

Test(doctor, reports_every_check)
{
    static const char *const lines[][2] = {{"build", "chorale"},    {"build", "libfabric"}, {"build", "oneDNN"},
                                           {"build", "hwloc"},      {"module", "PMIx"},     {"module", "MPICH"},
                                           {"module", "CUDA"},      {"GPU", "driver"},      {"host", "cores"},
                                           {"memory", "available"}, {"memory", "/dev/shm"}, {"network", "host name"},
                                           {"network", "launcher"}, {"transport", "shm"},   {"transport", "verbs"}};
    json_t *document = doctor("exec \"$CHORALE\" doctor --json", 0);
    check_document(document);
    for (size_t i = 0; i < countof(lines); i++)
        (void)finding_of(document, lines[i][0], lines[i][1]);
    expect_finding(document, "transport", "tcp", "ok", "two workers exchanged vectors of 1 MiB");
    json_decref(document);
    struct outcome outcome;
    program_run("doctor", &outcome);
    cr_expect_eq(outcome.exit_code, 0);
    cr_expect(contains(outcome.out, "\nok    transport  tcp "), "%s", outcome.out);
    outcome_release(&outcome);
}

Test(doctor, fails_with_too_few_open_files)
{
    struct outcome outcome;
    json_t *document = doctor("ulimit -n 16; exec \"$CHORALE\" doctor --json", 1);
    check_document(document);
    expect_finding(document, "limit", "open files", "note", "16 per process");
    expect_finding(document, "transport", "shm", "bad", "open files, the limit is 16: raise it (ulimit -n)");
    json_decref(document);
    script_run("ulimit -n 16; exec \"$CHORALE\" bench -n 2 --sizes=8", &outcome);
    cr_expect_eq(outcome.exit_code, 1);
    cr_expect(contains(outcome.err, "open files, the limit is 16: raise it (ulimit -n)"), "%s", outcome.err);
    expect_one_line(&outcome, "bench");
    outcome_release(&outcome);
}

Test(doctor, reports_limits_and_access_to_other_workers)
{
    json_t *document = doctor("unset $(env | grep -o '^FI_[A-Z0-9_]*'); "
                              "ulimit -S -l 8; exec \"$CHORALE\" doctor --json",
                              0);
    expect_finding(document, "limit", "locked memory", "ok", "8 KiB");
    expect_finding(document, "network", "variables", "ok", "none");
    cr_expect(contains(string_of(finding_of(document, "host", "features"), "value"), "AVX2"));
    cr_expect(contains(string_of(finding_of(document, "memory", "read of memory"), "value"), "process_vm_readv"));
    cr_expect(contains(string_of(finding_of(document, "memory", "shared arenas"), "value"), "memory files"));
    (void)finding_of(document, "limit", "processes");
    json_decref(document);
}

Test(doctor, notes_missing_modules)
{
    json_t *document = doctor("export CHORALE_MODULES=\"$PWD\"; exec \"$CHORALE\" doctor --json", 0);
    check_document(document);
    expect_finding(document, "module", "PMIx", "note", "no module ");
    expect_finding(document, "module", "CUDA", "note", "no module ");
    json_decref(document);
}

Test(doctor, notes_broken_modules)
{
    program_write("chorale-bootstrap-pmix.so", "no library\n");
    json_t *document = doctor("export CHORALE_MODULES=\"$PWD\"; exec \"$CHORALE\" doctor --json", 0);
    expect_finding(document, "module", "PMIx", "note", "chorale-bootstrap-pmix.so");
    json_decref(document);
}

/* An empty file hides the installed library. */
#define NO_LIBFABRIC ": >libfabric.so.1; export LD_LIBRARY_PATH=$PWD:$LD_LIBRARY_PATH; "

Test(doctor, notes_a_missing_libfabric_which_one_host_does_not_need)
{
    struct outcome outcome;
    json_t *document = doctor(NO_LIBFABRIC "exec \"$CHORALE\" doctor --json", 0);
    check_document(document);
    expect_finding(document, "build", "libfabric", "note", "install it");
    expect_finding(document, "transport", "shm", "ok", "exchanged");
    expect_finding(document, "transport", "tcp", "note", "cannot load libfabric");
    json_decref(document);
    script_run(NO_LIBFABRIC "exec \"$CHORALE\" bench -n 3 --sizes=8..1M:x64 --iters=2 --check", &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    outcome_release(&outcome);
    script_run("exec \"$CHORALE\" run -n 3 -- sh -c 'if [ $RANK = 1 ]; then " NO_LIBFABRIC
               "fi; exec \"$0\" bench --sizes=8 --transport=tcp' \"$CHORALE\"",
               &outcome);
    cr_expect_eq(outcome.exit_code, 1);
    cr_expect(contains(outcome.err, "worker 1: cannot load libfabric: "), "%s", outcome.err);
    expect_one_line(&outcome, "tcp without libfabric");
    outcome_release(&outcome);
}

Test(doctor, notes_a_small_dev_shm)
{
    if (!may("unshare -m mount -t tmpfs -o size=1m none /dev/shm"))
        cr_skip_test("needs the right to mount");
    json_t *document =
        doctor("exec unshare -m sh -c 'mount -t tmpfs -o size=1m none /dev/shm && exec \"$0\" doctor --json' "
               "\"$CHORALE\"",
               0);
    check_document(document);
    expect_finding(document, "memory", "/dev/shm", "note", "enough for 0 workers");
    expect_finding(document, "transport", "shm", "ok", "exchanged");
    expect_finding(document, "transport", "tcp", "ok", "exchanged");
    json_decref(document);
    struct outcome outcome; /* --transport=auto works without /dev/shm */
    script_run(
        "exec unshare -m sh -c 'mount -t tmpfs -o size=1m none /dev/shm && exec \"$0\" bench -n 2 --sizes=64K --check' "
        "\"$CHORALE\"",
        &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    cr_expect(contains(outcome.out, "node memory yes, no libfabric"), "%s", outcome.out);
    outcome_release(&outcome);
    script_run("exec unshare -m sh -c 'mount -t tmpfs -o size=1m none /dev/shm && exec \"$0\" bench -n 2 --sizes=8 "
               "--transport=shm --inject=delay=1us' \"$CHORALE\"",
               &outcome);
    cr_expect_eq(outcome.exit_code, 1);
    cr_expect(contains(outcome.err, "1 MiB free: use the transport auto"), "%s", outcome.err);
    outcome_release(&outcome);
    /* --inject disables node memory, so the reported transport is tcp. */
    script_run("exec unshare -m sh -c 'mount -t tmpfs -o size=1m none /dev/shm && exec \"$0\" bench -n 2 --sizes=8 "
               "--inject=delay=1us --format=json' \"$CHORALE\"",
               &outcome);
    cr_expect(contains(outcome.out, "\"transport\": \"tcp\""), "%s", outcome.out);
    cr_expect(contains(outcome.out, "no shm: /dev/shm is too small for 2 workers: 36 MiB wanted, 1 MiB free)"), "%s",
              outcome.out);
    outcome_release(&outcome);
}

/* Run in a fake cgroup whose parent has 250 MB left (limit 300 MB, 50 MB used, 50 MB reclaimable cache). */
static void run_limited(const char *files, const char *words, struct outcome *outcome)
{
    char script[2048];
    snprintf(script, sizeof script,
             "exec unshare -m sh -c '%s mount --bind groups /sys/fs/cgroup && mount --bind lines /proc/$$/cgroup && "
             "exec \"$0\" %s' \"$CHORALE\"",
             files, words);
    script_run(script, outcome);
}

static void expect_limit(const char *files, const char *words, const char *what)
{
    struct outcome outcome;
    run_limited(files, words, &outcome);
    cr_expect_eq(outcome.exit_code, 2, "%s: %d", words, outcome.exit_code);
    cr_expect(contains(outcome.err, what), "%s: %s", words, outcome.err);
    expect_one_line(&outcome, words);
    outcome_release(&outcome);
}

Test(doctor, respects_the_cgroup_memory_limit)
{
    static const char *const files[] = {
        "mkdir -p groups/job/step; echo max >groups/job/step/memory.max; cd groups/job; echo 300000000 >memory.max; "
        "echo 100000000 >memory.current; echo inactive_file 50000000 >memory.stat; cd ../..; echo 0::/job/step >lines;",
        "mkdir -p groups/memory/job/step; cd groups/memory/job; echo 300000000 >memory.limit_in_bytes; "
        "echo 100000000 >memory.usage_in_bytes; echo total_inactive_file 50000000 >memory.stat; cd ../../..; "
        "echo 5:memory:/job/step >lines;"};
    if (!may("unshare -m mount -t tmpfs -o size=1m none /dev/shm"))
        cr_skip_test("needs the right to mount");
    for (int version = 0; version < 2; version++) {
        expect_limit(files[version], "bench -n 2 --sizes=1G", "and 250000000 are available");
        expect_limit(files[version], "train --model=vgg16 --data=synthetic --image-size=32 --batch=1 --out=run",
                     "for 1 worker, but only 238 MiB are available on ");
    }
    struct outcome outcome;
    run_limited(files[0],
                "train --model=cnn --data=synthetic --image-size=8 --steps=1 --eval=never --save=m.safetensors",
                &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    outcome_release(&outcome);
    expect_limit(files[0], "eval --init=m.safetensors --data=synthetic --holdout=8 --image-size=128 --batch=256",
                 "for 1 worker, but only 238 MiB are available on ");
    /* A replayed ResNet-50 fits, because it holds only parameters and gradient (2 x 97 MiB). */
    run_limited(files[0], "train --device=replay:" PROFILE " --steps=1 --out=replayed", &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    outcome_release(&outcome);
    /* Error feedback adds a third vector. */
    expect_limit(files[0], "train --device=replay:" PROFILE " --steps=1 --allreduce=one-shot --wire=int8 --out=lossy",
                 "needs 292 MiB");
    /* doctor's child processes see their real /proc/self/cgroup, so put the limit on the root group. */
    run_limited("cp groups/job/memory.* groups; cp groups/memory/job/memory.* groups/memory;", "doctor", &outcome);
    cr_expect(contains(outcome.out, "238 MiB available"), "%s", outcome.out);
    outcome_release(&outcome);
}

Test(doctor, notes_a_read_only_dev_shm)
{
    if (!may("unshare -m mount -t tmpfs -o size=1m none /dev/shm"))
        cr_skip_test("needs the right to mount");
    json_t *document = doctor("exec unshare -m sh -c 'mount -t tmpfs -o ro none /dev/shm && exec \"$0\" doctor --json' "
                              "\"$CHORALE\"",
                              0);
    check_document(document);
    expect_finding(document, "memory", "/dev/shm", "note", "Read-only");
    json_decref(document);
}

Test(doctor, notes_an_unresolvable_host_name)
{
    if (!may("unshare --uts hostname nosuchhost.invalid"))
        cr_skip_test("needs the right to rename a host");
    json_t *document =
        doctor("exec unshare --uts sh -c 'hostname nosuchhost.invalid && exec \"$0\" doctor --json' \"$CHORALE\"", 0);
    check_document(document);
    const json_t *line = finding_of(document, "network", "host name"); /* a name server may not answer in time */
    cr_expect_str_eq(string_of(line, "verdict"), "note");
    json_decref(document);
}

Test(doctor, fails_with_incomplete_launcher_variables)
{
    json_t *document = doctor("export RANK=0 WORLD_SIZE=2; exec \"$CHORALE\" doctor --json", 1);
    expect_finding(document, "network", "launcher", "bad", "MASTER_ADDR");
    json_decref(document);
}

Test(doctor, notes_invalid_libfabric_variables)
{
    json_t *document = doctor(
        "export FI_TCP_IFACE=nosuch0 PMIX_NAMESPACE=job PMIX_RANK=0 FI_VERBS_IFACE=nosuch1 FI_OFI_RXM_USE_SRX=1; "
        "exec \"$CHORALE\" doctor --json --local",
        0);
    expect_finding(document, "network", "FI_VERBS_IFACE", "note", "interface nosuch1");
    expect_finding(document, "network", "FI_OFI_RXM_USE_SRX", "note", "1");
    expect_finding(document, "network", "FI_TCP_IFACE", "note", "interface nosuch0");
    expect_finding(document, "network", "launcher", "ok", "PMIx"); /* the trials must ignore this launcher */
    expect_finding(document, "transport", "shm", "ok", "exchanged");
    json_decref(document);
}

Test(doctor, notes_a_broken_gpu_driver_and_a_limit_on_file_sizes)
{
    json_t *document = doctor(": >libcuda.so.1; export LD_LIBRARY_PATH=$PWD:$LD_LIBRARY_PATH; ulimit -f 2000; exec "
                              "\"$CHORALE\" doctor --json",
                              0);
    expect_finding(document, "GPU", "driver", "note", "libcuda.so.1");
    expect_finding(document, "memory", "/dev/shm", "note", "ulimit -f");
    json_decref(document);
}

/* The host has a stale name, an unplugged cable, more addresses than a report holds, and two unusable adapters. */
Test(doctor, notes_each_fault_of_a_neglected_host)
{
    struct outcome outcome;
    if (!may(
            "PATH=$PATH:/usr/sbin:/sbin; unshare -mnu sh -c 'mount -t tmpfs none /sys/class && ip link add type veth'"))
        cr_skip_test("needs iproute2 and the right to create namespaces");
    program_write("host.sh",
                  "set -e; PATH=$PATH:/usr/sbin:/sbin\n"
                  "hostname moved; echo 192.0.2.77 moved >hosts; mount --bind hosts /etc/hosts\n"
                  "ip link set lo up; ip link add cut type veth peer name end\n"
                  "ip address add 192.0.2.1/24 dev cut; ip link set cut up\n"
                  "seq 300 | awk '{ print \"address add 127.1.\" int($1 / 200) \".\" $1 % 200 \"/32 dev lo\" }' |\n"
                  "    ip -batch -\n"
                  "mount -t tmpfs none /sys/class; cd /sys/class\n"
                  "mkdir -p infiniband/mlx5_0/ports/1 infiniband/rdmap0s6/device infiniband/rdmap0s6/ports/1 cxi/cxi0\n"
                  "echo 4: ACTIVE >infiniband/rdmap0s6/ports/1/state\n"
                  "echo 1: DOWN >infiniband/mlx5_0/ports/1/state\n"
                  "ln -s ../../bus/pci/drivers/efa infiniband/rdmap0s6/device/driver\n"
                  "ulimit -l 64; exec \"$CHORALE\" doctor --json\n");
    script_run("exec unshare -mnu sh host.sh", &outcome);
    cr_expect(outcome.exit_code == 0 && contains(outcome.err, "omits"), "%s", outcome.err);
    json_t *document = json_loads(outcome.out, 0, nullptr);
    outcome_release(&outcome);
    check_document(document);
    expect_finding(document, "network", "host name", "note", "192.0.2.77, which is no address of this host");
    expect_finding(document, "network", "cut", "note", "its link is down");
    expect_finding(document, "limit", "locked memory", "note", "64 KiB");
    expect_finding(document, "transport", "tcp", "ok", "exchanged");
    expect_finding(document, "transport", "verbs", "note", "the port of mlx5_0 is not active");
    expect_finding(document, "transport", "efa", "note", "rdmap0s6, but libfabric does not offer it");
    expect_finding(document, "transport", "cxi", "note", "cxi0, but libfabric does not offer it");
    json_decref(document);
}

/* Four workers form the nodes 2+1+1, and run `before` first. */
#define JOB(before)                                                                                                    \
    "exec \"$CHORALE\" run -n 4 -- sh -c 'export CHORALE_NODE=$((RANK > 1 ? RANK : 0)); " before                       \
    " exec \"$0\" doctor --json --interface=lo' \"$CHORALE\""

static size_t count_findings(const json_t *document, const char *fragment)
{
    size_t count = 0;
    const json_t *lines = json_object_get(document, "checks");
    for (size_t i = 0; i < json_array_size(lines); i++)
        count += contains(string_of(json_array_get(lines, i), "value"), fragment);
    return count;
}

Test(doctor, checks_all_hosts_and_links_of_a_job)
{
    json_t *document = doctor(JOB("[ $RANK != 3 ] || ulimit -n 60;"), 0);
    check_document(document);
    expect_finding(document, "transport", "shm", "ok", "exchanged");
    expect_finding(document, "job", "workers", "ok", "4 joined, on 3 hosts (2+1+1)");
    expect_finding(document, "job", "allreduce", "ok", "right sums");
    cr_expect_geq(count_findings(document, " us, bandwidth "), 4); /* three links and their median */
    cr_expect_eq(count_findings(document, "#2: 60 per process"), 1);
    json_decref(document);
}

Test(doctor, fails_a_job_of_which_one_host_has_no_network)
{
    struct outcome outcome;
    script_run(JOB("if [ $RANK = 2 ]; then " NO_LIBFABRIC "fi;"), &outcome);
    cr_expect_eq(outcome.exit_code, 1);
    json_t *document = json_loads(outcome.out, 0, nullptr);
    cr_assert_not_null(document, "%s", outcome.err);
    check_document(document);
    expect_finding(document, "job", "transport", "bad", "worker 2: cannot load libfabric");
    json_decref(document);
    outcome_release(&outcome);
}

Test(doctor, fails_a_job_whose_other_worker_never_comes)
{
    json_t *document = doctor(FREE_PORT "; export RANK=0 WORLD_SIZE=2 MASTER_ADDR=127.0.0.1 MASTER_PORT=$PORT; "
                                        "exec \"$CHORALE\" doctor --json --deadline=1",
                              1);
    expect_finding(document, "transport", "shm", "ok", "exchanged");
    expect_finding(document, "job", "workers", "bad", "");
    json_decref(document);
    REFUSED("doctor --transport=tcp", 2, "a launcher's job");
}

/* tests/comm/limited_fabric.c provides these adapters. */
Test(doctor, exchanges_over_each_adapter_of_each_provider)
{
    json_t *document = doctor("export LD_LIBRARY_PATH=" CHORALE_WORKERS "/limited:$LD_LIBRARY_PATH "
                              "LIMITED_ADAPTERS='cxi0 efa0 verbs0 verbs1' LIMITED_GARBLES='efa0 verbs1' "
                              "LIMITED_NO_IP=verbs0; "
                              "exec \"$CHORALE\" doctor --json",
                              0);
    check_document(document);
    expect_finding(document, "transport", "cxi", "ok", "exchanged");
    expect_finding(document, "transport", "efa", "note", "efa0: ");
    expect_finding(document, "transport", "verbs", "ok", "verbs0");
    cr_expect_eq(count_findings(document, "verbs1: "), 1);
    json_decref(document);
}
