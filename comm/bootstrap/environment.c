/* environment.c - parsing the environment variables of launchers. */
#include "comm/bootstrap/environment.h"

#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/text.h"
#include "comm/bootstrap/job.h"
#include "comm/bootstrap/secret.h"
#include "comm/control/control.h"
#include "comm/machine/host.h"
#include "comm/machine/shell.h"

enum {
    JOB_PORT_FIRST = 20000, /* lowest default port; all default ports lie below the ephemeral range (32768) */
    JOB_PORTS = 12000,
    PORT_MOST = 65535
};

const char *environment_variable(const char *name)
{
    const char *value =
        name != nullptr ? getenv(name) : nullptr; /* NOLINT(concurrency-mt-unsafe): no setenv() runs now */
    return value != nullptr && value[0] != '\0' ? value : nullptr;
}

enum status environment_number(const char *name, const char *by, int low, int high, int *out)
{
    const char *text = environment_variable(name);
    long long value = 0;
    if (text == nullptr && by == nullptr)
        return STATUS_OK;
    if (text == nullptr)
        return fail(STATUS_USAGE, "environment: %s is not set although %s is; set both or neither", name, by);
    if (parse_int(text, &value) != STATUS_OK || value < low || value > high)
        return fail(STATUS_USAGE, "environment: %s=%.40s: expected an integer from %d to %d", name, text, low, high);
    *out = (int)value;
    return STATUS_OK;
}

enum status environment_first_host(const char *list, char *host)
{
    const size_t stem = strcspn(list, "[,]");
    const bool ranges = list[stem] == '[';
    const char *digits = ranges ? list + stem + 1 : "";
    const size_t number = strspn(digits, "0123456789");
    const char *close = ranges ? strchr(digits, ']') : nullptr;
    const char *rest = close != nullptr ? close + 1 : "";
    const size_t tail = strcspn(rest, "[,]"), length = stem + number + tail;
    const bool invalid = ranges && (close == nullptr || number == 0 || strchr("-,]", digits[number]) == nullptr);
    if (invalid || list[stem] == ']' || rest[tail] == '[' || rest[tail] == ']' || length == 0 ||
        length >= ADDRESS_HOST_BYTES)
        return fail(STATUS_FORMAT, "%.80s: invalid Slurm host list", list);
    (void)snprintf(host, ADDRESS_HOST_BYTES, "%.*s%.*s%.*s", (int)stem, list, (int)number, digits, (int)tail, rest);
    return STATUS_OK;
}

/* ---- rank 0's address and the token ---- */

/* Unless CHORALE_PORT is set, hash the job's name to a port, so that concurrent jobs rarely collide. */
static enum status choose_port_of(const char *job, int *port)
{
    unsigned char digest[AUTH_TOKEN_BYTES];
    auth_token(job, digest);
    *port = JOB_PORT_FIRST + (int)(control_get_u32(digest) % JOB_PORTS);
    return environment_number("CHORALE_PORT", nullptr, 1, PORT_MOST, port);
}

/* Append the batch system's job id, including the index within a job array. */
static void add_batch(struct text *text)
{
    static const char *const variables[] = {"SLURM_JOB_ID", "PBS_JOBID", "LSB_JOBID",
                                            "LSB_JOBINDEX", "JOB_ID",    "SGE_TASK_ID"};
    for (size_t i = 0; i < countof(variables); i++) {
        const char *value = environment_variable(variables[i]);
        if (value != nullptr)
            text_addf(text, " %s=%s", variables[i], value);
    }
}

/* The user's own secret serves all of that user's jobs, so values that identify this job keep them apart. */
static enum status choose_token(struct environment *env, const char *job)
{
    struct secret secret;
    struct text text = {.length = 0};
    TRY(secret_read(&secret));
    env->secret = secret.is_given;
    if (!secret.is_given) {
        text_addf(&text, "%s %s %s:%d %d", env->name, job, env->host, env->port, env->size);
        add_batch(&text);
    }
    secret_derive(&secret, text_string(&text), env->token);
    const enum status status = text_check(&text);
    text_release(&text);
    return status;
}

/* Strips the brackets of an IPv6 address such as "[::1]". */
static enum status copy_host(struct environment *env, const char *host)
{
    size_t length = strlen(host);
    if (length > 2 && host[0] == '[' && host[length - 1] == ']') {
        host++;
        length -= 2;
    }
    if (length >= sizeof env->host)
        return fail(STATUS_USAGE, "environment: the host name %.60s... is too long", host);
    memcpy(env->host, host, length);
    env->host[length] = '\0';
    return STATUS_OK;
}

/* Launchers that provide rank and size, but not rank 0's address. `local_rank`, `local_size` and `job` may be NULL. */
static const struct names {
    const char *launcher, *rank, *size, *local_rank, *local_size;
    const char *job; /* a variable that identifies the job */
} known[] = {
    {"RANK and WORLD_SIZE", "RANK", "WORLD_SIZE", "LOCAL_RANK", "LOCAL_WORLD_SIZE", nullptr},
    {"Horovod", "HOROVOD_RANK", "HOROVOD_SIZE", "HOROVOD_LOCAL_RANK", "HOROVOD_LOCAL_SIZE",
     "HOROVOD_GLOO_RENDEZVOUS_PORT"},
    {"Flux", "FLUX_TASK_RANK", "FLUX_JOB_SIZE", "FLUX_TASK_LOCAL_ID", nullptr, "FLUX_JOB_ID"},
    {"jsrun", "JSM_NAMESPACE_RANK", "JSM_NAMESPACE_SIZE", "JSM_NAMESPACE_LOCAL_RANK", "JSM_NAMESPACE_LOCAL_SIZE",
     nullptr},
    {"MVAPICH2", "MV2_COMM_WORLD_RANK", "MV2_COMM_WORLD_SIZE", "MV2_COMM_WORLD_LOCAL_RANK", "MV2_COMM_WORLD_LOCAL_SIZE",
     nullptr},
    {"MVAPICH", "MVP_COMM_WORLD_RANK", "MVP_COMM_WORLD_SIZE", "MVP_COMM_WORLD_LOCAL_RANK", "MVP_COMM_WORLD_LOCAL_SIZE",
     nullptr},
    {"PALS", "PALS_RANKID", "PMI_SIZE", "PALS_LOCAL_RANKID", "PMI_LOCAL_SIZE", "PALS_APID"},
    {"Platform MPI", "MPI_RANKID", "MPI_NRANKS", "MPI_LOCALRANKID", "MPI_LOCALNRANKS", nullptr},
    {"AWS Batch", "AWS_BATCH_JOB_NODE_INDEX", "AWS_BATCH_JOB_NUM_NODES", nullptr, nullptr, nullptr},
};
enum { KNOWN = countof(known) };

/* Returns true if the variable is set to a value other than `alone`. Pass the value that a one-worker job has. */
static bool is_other(const char *name, const char *alone)
{
    const char *value = environment_variable(name);
    return value != nullptr && strcmp(value, alone) != 0;
}

/* Returns the launcher whose rank and size variables are set, or NULL. Launchers that report size 1 are skipped,
 * because they often just started the user's shell. Only the generic WORLD_SIZE=1 is accepted. */
static const struct names *find_known(void)
{
    if (environment_variable("RANK") != nullptr && environment_variable("WORLD_SIZE") != nullptr)
        return &known[0];
    for (size_t i = 1; i < KNOWN; i++)
        if (environment_variable(known[i].rank) != nullptr && is_other(known[i].size, "1"))
            return &known[i];
    return nullptr;
}

/* If torchrun's agent occupies MASTER_PORT, use the next port. */
static enum status variables_port(struct environment *env)
{
    const char *agent = environment_variable("TORCHELASTIC_USE_AGENT_STORE");
    int master = 0;
    if (environment_variable("CHORALE_PORT") != nullptr)
        return environment_number("CHORALE_PORT", nullptr, 1, PORT_MOST, &env->port);
    TRY(environment_number("MASTER_PORT", "MASTER_ADDR", 1, PORT_MOST, &master));
    env->port = master + (agent != nullptr && strcmp(agent, "True") == 0 ? 1 : 0);
    if (env->port > PORT_MOST)
        return fail(STATUS_USAGE,
                    "environment: torchrun uses MASTER_PORT=%d and no higher port exists; set CHORALE_PORT", master);
    return STATUS_OK;
}

/* Read rank 0's address from MASTER_ADDR and MASTER_PORT. If they are unset, a single-host job uses loopback and a port
 * derived from the job id. */
static enum status variables_address(struct environment *env, const struct names *names)
{
    const char *address = environment_variable("MASTER_ADDR"), *job = environment_variable(names->job);
    if (address != nullptr) {
        TRY(copy_host(env, address));
        return variables_port(env);
    }
    if (env->one_host && job != nullptr) {
        TRY(copy_host(env, "127.0.0.1"));
        return choose_port_of(job, &env->port);
    }
    return fail(STATUS_USAGE,
                "environment: %s=%d and %s=%d are set, MASTER_ADDR is not; give all workers the same MASTER_ADDR (the "
                "host of rank 0) and MASTER_PORT",
                names->rank, env->rank, names->size, env->size);
}

static enum status find_variables(struct environment *env, const struct names *names)
{
    const char *run = environment_variable("TORCHELASTIC_RUN_ID");
    const char *job = environment_variable(names->job);
    int on_host = 0;
    char words[256];
    *env = (struct environment){
        .kind = LAUNCHER_ADDRESS, .name = run != nullptr ? "torchrun" : names->launcher, .local_rank = -1};
    TRY(environment_number(names->size, names->rank, 1, CONTROL_WORKERS, &env->size));
    TRY(environment_number(names->rank, names->size, 0, env->size - 1, &env->rank));
    TRY(environment_number(names->local_rank, nullptr, 0, env->size - 1, &env->local_rank));
    TRY(environment_number(names->local_size, nullptr, 1, env->size, &on_host));
    env->one_host = on_host == env->size;
    if (env->size == 1)
        return STATUS_OK;
    TRY(variables_address(env, names));
    /* torchrun's restart count must stay out of the token, because each node counts only its own restarts. */
    (void)snprintf(words, sizeof words, "%.100s %.100s", run != nullptr ? run : "", job != nullptr ? job : "");
    return choose_token(env, words);
}

/* ---- Slurm without a key-value store ---- */

static bool is_step_of_several(void)
{
    return environment_variable("SLURM_STEP_ID") != nullptr && environment_variable("SLURM_PROCID") != nullptr &&
           is_other("SLURM_STEP_NUM_TASKS", "1");
}

static enum status find_slurm(struct environment *env)
{
    const char *address = environment_variable("MASTER_ADDR"), *hosts = environment_variable("SLURM_STEP_NODELIST");
    int nodes = 0, job = 0, step = 0;
    char words[64];
    *env = (struct environment){.kind = LAUNCHER_ADDRESS, .name = "Slurm", .local_rank = -1};
    TRY(environment_number("SLURM_STEP_NUM_TASKS", "SLURM_STEP_ID", 1, CONTROL_WORKERS, &env->size));
    TRY(environment_number("SLURM_PROCID", "SLURM_STEP_ID", 0, env->size - 1, &env->rank));
    TRY(environment_number("SLURM_JOB_ID", "SLURM_STEP_ID", 0, 0x7fffffff, &job));
    TRY(environment_number("SLURM_STEP_ID", "SLURM_PROCID", 0, 0x7fffffff, &step));
    TRY(environment_number("SLURM_STEP_NUM_NODES", "SLURM_STEP_ID", 1, CONTROL_WORKERS, &nodes));
    TRY(environment_number("SLURM_LOCALID", nullptr, 0, env->size - 1, &env->local_rank));
    env->one_host = nodes == 1;
    if (hosts == nullptr)
        return fail(STATUS_USAGE,
                    "environment: SLURM_STEP_NODELIST is not set although SLURM_STEP_ID is; start the job with srun");
    if (address != nullptr)
        TRY(copy_host(env, address));
    else
        TRY(environment_first_host(hosts, env->host));
    (void)snprintf(words, sizeof words, "%d.%d", job, step);
    TRY(choose_port_of(words, &env->port));
    return choose_token(env, words);
}

/* ---- the shell of srun --pty ---- */

/* Returns the pid of the interactive shell that srun has started and that runs this command, or 0. The variables of that
 * step describe the shell: no other task will run the command. SLURM_PTY_PORT alone does not show this, because
 * `srun --pty chorale` sets it too, and each srun that is typed in the shell hands it on. */
static long find_slurm_shell(void)
{
    const char *task = environment_variable("SLURM_TASK_PID");
    if (environment_variable("SLURM_PTY_PORT") == nullptr || is_other("SLURM_PROCID", "0"))
        return 0;
    return task != nullptr ? shell_find_interactive(strtol(task, nullptr, 10)) : getppid();
}

/* True if the shell already had the variable's present value when it started. `shell` may be 0, here and below. */
static bool is_inherited(long shell, const char *name)
{
    char entry[512];
    const char *value = environment_variable(name);
    if (shell == 0 || value == nullptr)
        return false;
    (void)snprintf(entry, sizeof entry, "%s=%s", name, value);
    return host_process_has(shell, entry);
}

static bool is_started_by_pmix(long shell)
{
    const bool is_set =
        environment_variable("PMIX_NAMESPACE") != nullptr && environment_variable("PMIX_RANK") != nullptr;
    return is_set && !is_inherited(shell, "PMIX_NAMESPACE");
}

/* The variables of mpiexec's rank 0 can equal those of the shell, but its socket is another one. */
static bool is_started_by_pmi(long shell)
{
    const char *fd = environment_variable("PMI_FD");
    return fd != nullptr && (shell == 0 || shell_lacks_socket(shell, strtol(fd, nullptr, 10)));
}

/* Slurm's plug-ins and container hooks repeat a step's rank and size under the names of other launchers. */
static bool repeats_step(long shell, const struct names *names)
{
    const char *tasks = environment_variable("SLURM_STEP_NUM_TASKS");
    const bool has_its_size = tasks != nullptr && !is_other(names->size, tasks);
    return has_its_size && is_inherited(shell, names->rank) && is_inherited(shell, names->size);
}

/* ---- detection ---- */

static enum status invalid(const char *set, const char *missing, const char *cure)
{
    return fail(STATUS_USAGE, "environment: %s is set, %s is not: the rank of this worker is unknown: %s", set, missing,
                cure);
}

/* Returns the first of the launcher's variables that suggests a multi-worker job, or NULL. */
static const char *find_set_variable(const struct names *names)
{
    return environment_variable(names->rank) != nullptr ? names->rank
           : is_other(names->size, "1")                 ? names->size
           : is_other(names->local_rank, "0")           ? names->local_rank
           : is_other(names->local_size, "1")           ? names->local_size
                                                        : nullptr;
}

#define SET_ALL "set RANK, WORLD_SIZE, MASTER_ADDR and MASTER_PORT for each worker, or unset it"
#define NO_STORE                                                                                                       \
    "this launcher offers neither PMIx nor PMI-1: start with chorale -n, or set RANK, WORLD_SIZE, MASTER_ADDR and "    \
    "MASTER_PORT"

/* Fail if a launcher's variables are only partly set. */
static enum status check_incomplete(long shell)
{
    static const struct {
        const char *set, *missing, *cure;
    } pairs[] = {
        {"PMIX_RANK", "PMIX_NAMESPACE", "let mpirun or srun --mpi=pmix set both"},
        {"PMIX_NAMESPACE", "PMIX_RANK", "let mpirun or srun --mpi=pmix set both"},
        {"PMI_RANK", "PMI_FD", NO_STORE},
        {"PMI_SIZE", "PMI_FD", NO_STORE},
        {"OMPI_COMM_WORLD_RANK", "PMIX_RANK", "let Open MPI's mpirun set both"},
        {"SLURM_STEP_NUM_TASKS", "SLURM_PROCID", "start the job with srun"},
        {"DMLC_ROLE", "RANK", SET_ALL}, /* BytePS */
        {"DMLC_WORKER_ID", "RANK", SET_ALL},
        {"DMLC_NUM_WORKER", "RANK", SET_ALL},
        {"ALPS_APP_PE", "RANK", SET_ALL}, /* aprun */
        {"MPIRUN_RANK", "RANK", SET_ALL},
    };
    const bool alone =
        environment_variable("PMI_SIZE") != nullptr && !is_other("PMI_SIZE", "1"); /* one worker needs no PMI_FD */
    for (size_t i = 0; i < countof(pairs); i++) {
        const bool is_set = environment_variable(pairs[i].set) != nullptr && !is_inherited(shell, pairs[i].set);
        const bool is_needed = !alone || strcmp(pairs[i].missing, "PMI_FD") != 0;
        if (is_set && is_needed && environment_variable(pairs[i].missing) == nullptr)
            return invalid(pairs[i].set, pairs[i].missing, pairs[i].cure);
    }
    if (is_other("SLURM_PROCID", "0")) /* ignore 0, which Slurm sets even without srun */
        return invalid("SLURM_PROCID",
                       environment_variable("SLURM_STEP_ID") == nullptr ? "SLURM_STEP_ID" : "SLURM_STEP_NUM_TASKS",
                       "start the job with srun");
    for (size_t i = 0; i < KNOWN; i++) {
        const char *set = find_set_variable(&known[i]);
        const bool has_rank = environment_variable(known[i].rank) != nullptr;
        const bool is_complete = has_rank && environment_variable(known[i].size) != nullptr;
        if (set != nullptr && !is_complete && !is_inherited(shell, set))
            return invalid(set, has_rank ? known[i].size : known[i].rank, SET_ALL);
    }
    return STATUS_OK;
}

enum status environment_read(struct environment *env)
{
    const bool control = environment_variable("CHORALE_CONTROL") != nullptr,
               token = environment_variable("CHORALE_TOKEN") != nullptr;
    const struct names *names = find_known();
    const long shell = find_slurm_shell();
    *env = (struct environment){.kind = LAUNCHER_NONE, .name = "nobody", .local_rank = -1};
    if (control != token)
        return fail(STATUS_USAGE, "environment: %s is not set although %s is; set both or neither",
                    control ? "CHORALE_TOKEN" : "CHORALE_CONTROL", control ? "CHORALE_CONTROL" : "CHORALE_TOKEN");
    if (control)
        *env = (struct environment){.kind = LAUNCHER_CHORALE, .name = "chorale"};
    else if (names == &known[0] && environment_variable("TORCHELASTIC_RUN_ID") != nullptr)
        return find_variables(env, names);
    else if (is_started_by_pmix(shell))
        *env = (struct environment){.kind = LAUNCHER_PMIX, .name = "PMIx", .local_rank = -1};
    else if (is_started_by_pmi(shell))
        *env = (struct environment){.kind = LAUNCHER_PMI, .name = "PMI", .local_rank = -1};
    else if (shell == 0 && is_step_of_several())
        return find_slurm(env);
    else
        return names != nullptr && !repeats_step(shell, names) ? find_variables(env, names) : check_incomplete(shell);
    return STATUS_OK;
}

bool job_is_worker(void)
{
    struct environment env;
    return environment_read(&env) != STATUS_OK || env.kind != LAUNCHER_NONE;
}

enum status job_check_alone(void)
{
    const char *tasks = environment_variable("SLURM_NTASKS");
    if (tasks == nullptr || strcmp(tasks, "1") == 0 ||
        (environment_variable("SLURM_JOB_ID") == nullptr && environment_variable("SLURM_PROCID") == nullptr))
        return STATUS_OK;
    return fail(STATUS_USAGE,
                "environment: SLURM_NTASKS=%.20s is set, but srun did not start this process; use srun, or -n N to "
                "start N workers on this host",
                tasks);
}
