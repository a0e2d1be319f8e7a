/* spawn.c - fork and exec of a worker. */
#define _GNU_SOURCE /* execvpe, pipe2 */
#include "comm/bootstrap/spawn.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/memory.h"
#include "base/text.h"
#include "comm/bootstrap/environment.h"

static void add_default(struct text *text, const char *name)
{
    if (environment_variable(name) == nullptr)
        text_addf(text, "%s=1\n", name);
}

/* Without an agent's store, PyTorch's rank 0 listens on MASTER_PORT. Without an error file, errors go to stderr. */
static void torchrun_variables(const struct spawn_job *job, struct text *text)
{
    text_add(text, "GROUP_RANK=0\nGROUP_WORLD_SIZE=1\n");
    text_addf(text, "ROLE_NAME=default\nROLE_RANK=%d\nROLE_WORLD_SIZE=%d\n", job->rank, job->size);
    text_addf(text, "TORCHELASTIC_RUN_ID=chorale-%ld-%d\n", (long)getpid(), job->master_port);
    text_add(text, "TORCHELASTIC_RESTART_COUNT=0\nTORCHELASTIC_MAX_RESTARTS=0\n");
    text_add(text, "TORCHELASTIC_USE_AGENT_STORE=False\nTORCHELASTIC_ERROR_FILE=\n");
    if (environment_variable("NCCL_ASYNC_ERROR_HANDLING") ==
        nullptr) /* The new name would override the user's value. */
        add_default(text, "TORCH_NCCL_ASYNC_ERROR_HANDLING");
    add_default(text, "NCCL_ASYNC_ERROR_HANDLING");
    add_default(text, "PYTHONUNBUFFERED"); /* torchrun starts python -u. */
    if (job->size > 1)
        add_default(text, "OMP_NUM_THREADS");
}

static void job_variables(const struct spawn_job *job, struct text *text)
{
    text_addf(text, "RANK=%d\nLOCAL_RANK=%d\n", job->rank, job->rank);
    text_addf(text, "WORLD_SIZE=%d\nLOCAL_WORLD_SIZE=%d\n", job->size, job->size);
    text_addf(text, "MASTER_ADDR=127.0.0.1\nMASTER_PORT=%d\n", job->master_port);
    if (job->like_torchrun)
        torchrun_variables(job, text);
    if (job->deadline > 0) {
        text_add(text, "CHORALE_DEADLINE=");
        text_add_fixed(text, job->deadline, 6);
        text_add(text, "\n");
    }
    text_addf(text, "CHORALE_CONTROL=127.0.0.1:%d\nCHORALE_TOKEN=%s", job->control_port, job->token);
}

static bool is_replaced(const char *variable, char *const *list, size_t count)
{
    for (size_t i = 0; i < count; i++)
        if (strncmp(variable, list[i], strcspn(list[i], "=") + 1) == 0)
            return true;
    return false;
}

/* Merge the job's variables with the inherited ones. The entries of *list point into `variables` and `environ`. */
static enum status environment_build(struct text *variables, char ***list)
{
    size_t count = 0, own = 1, used = 0;
    while (environ != nullptr && environ[count] != nullptr)
        count++;
    TRY(text_check(variables));
    for (size_t i = 0; i < variables->length; i++)
        own += variables->data[i] == '\n';
    TRY(NEW(*list, count + own + 1));
    for (char *rest = variables->data; used < own; used++)
        (*list)[used] = strsep(&rest, "\n");
    for (size_t i = 0; i < count; i++)
        if (!is_replaced(environ[i], *list, own))
            (*list)[used++] = environ[i];
    return STATUS_OK;
}

/* --- the child, between fork and exec: async-signal-safe calls only --- */

static int move_descriptor(int from, int to)
{
    if (from == to)
        return fcntl(to, F_SETFD, 0); /* clear close-on-exec, which dup2(fd, fd) would not do */
    return dup2(from, to) < 0 ? -1 : 0;
}

/* Returns only on failure, with errno set. */
static void child_start(const struct spawn_request *request, char **environment, pid_t launcher)
{
    if (setpgid(0, 0) != 0 || prctl(PR_SET_PDEATHSIG, SIGKILL, 0, 0, 0) != 0)
        return;
    if (getppid() != launcher) /* the launcher died before prctl() */
        _exit(1);
    for (int number = 1; number < NSIG; number++)
        (void)signal(number, SIG_DFL); /* fails harmlessly for SIGKILL, SIGSTOP and libc's own signals */
    if (move_descriptor(request->in, 0) != 0 || move_descriptor(request->out, 1) != 0 ||
        move_descriptor(request->err, 2) != 0)
        return;
    if (setrlimit(RLIMIT_NOFILE, request->files) != 0 || sigprocmask(SIG_SETMASK, request->mask, nullptr) != 0)
        return;
    execvpe(request->argv[0], request->argv, environment);
}

/* --- the parent --- */

static enum status fork_failed(int error)
{
    struct rlimit limit = {.rlim_cur = 0};
    if (error == EAGAIN && getrlimit(RLIMIT_NPROC, &limit) == 0)
        return fail(STATUS_UNAVAILABLE, "fork: %s; raise the limit on processes (ulimit -u, now %llu) or start fewer",
                    strerror(error), (unsigned long long)limit.rlim_cur);
    return fail(STATUS_UNAVAILABLE, "fork: %s", strerror(error));
}

static enum status exec_failed(const char *command, int error)
{
    if (error == ENOENT || error == EACCES || error == ENOTDIR || error == ENOEXEC)
        return fail(STATUS_USAGE, "start %.200s: %s; check the name and PATH", command, strerror(error));
    return fail(STATUS_IO, "start %.200s: %s", command, strerror(error));
}

static enum status fork_and_exec(const struct spawn_request *request, char **environment, pid_t *out)
{
    int report[2];
    if (pipe2(report, O_CLOEXEC) != 0)
        return fail(STATUS_UNAVAILABLE, "pipe: %s", strerror(errno));
    pid_t launcher = getpid();
    pid_t pid = fork();
    if (pid == 0) {
        child_start(request, environment, launcher);
        int error = errno;
        (void)TEMP_FAILURE_RETRY(write(report[1], &error, sizeof error));
        _exit(127);
    }
    int error = errno;
    close(report[1]);
    if (pid < 0) {
        close(report[0]);
        return fork_failed(error);
    }
    (void)setpgid(pid, pid); /* the child does the same, so the group exists whichever process runs first */
    if (TEMP_FAILURE_RETRY(read(report[0], &error, sizeof error)) != (ssize_t)sizeof error)
        error = 0; /* a successful exec closed the pipe */
    close(report[0]);
    if (error != 0) {
        (void)TEMP_FAILURE_RETRY(waitpid(pid, nullptr, 0));
        return exec_failed(request->argv[0], error);
    }
    *out = pid;
    return STATUS_OK;
}

enum status spawn_worker(const struct spawn_request *request, pid_t *pid)
{
    struct text variables = {};
    char **environment = nullptr;
    job_variables(request->job, &variables);
    enum status status = environment_build(&variables, &environment);
    if (status == STATUS_OK)
        status = fork_and_exec(request, environment, pid);
    free(environment);
    text_release(&variables);
    return status;
}
