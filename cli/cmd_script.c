/* cmd_script.c - `chorale sweep` and `chorale plot`: find a Python and the script, and run it. */
#include "cli/cmd_script.h"

#include <errno.h>
#include <fcntl.h>
#include <libgen.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/memory.h"
#include "cli/common/program.h"

enum { PATH_BYTES = 4096, SCRIPT_BYTES = PATH_BYTES + 64, PROBE_S = 60 };

static bool has_matplotlib(const char *python)
{
    int ended = 0;
    const pid_t child = fork();
    if (child == 0) {
        const int null = open("/dev/null", O_RDWR);
        for (int descriptor = 0; null >= 0 && descriptor <= STDERR_FILENO; descriptor++)
            (void)dup2(null, descriptor);
        (void)alarm(PROBE_S);
        (void)execl(python, python, "-c", "import importlib.util as u, sys; sys.exit(not u.find_spec('matplotlib'))",
                    (char *)NULL);
        _exit(1);
    }
    return child > 0 && waitpid(child, &ended, 0) == child && ended == 0;
}

static enum status find_python(char python[PATH_BYTES])
{
    const char *named = getenv("PYTHON"), *folder = getenv("PATH");
    (void)snprintf(python, PATH_BYTES, "%s", named != NULL ? named : "");
    if (python[0] != '\0')
        return STATUS_OK;
    while (folder != NULL && *folder != '\0') {
        char candidate[PATH_BYTES];
        const size_t length = strcspn(folder, ":");
        (void)snprintf(candidate, sizeof candidate, "%.*s/python3", (int)length, folder);
        folder += length + (folder[length] == ':');
        if (access(candidate, X_OK) != 0)
            continue;
        const bool draws = has_matplotlib(candidate);
        if (draws || python[0] == '\0')
            memcpy(python, candidate, sizeof candidate);
        if (draws)
            break;
    }
    if (python[0] == '\0')
        return fail(STATUS_UNAVAILABLE, "no python3 is on PATH: install Python and matplotlib, or set PYTHON");
    return STATUS_OK;
}

/* `installed` is relative to PREFIX/share/chorale, and `source` to the checkout's folder experiments. */
static enum status find_script(const char *installed, const char *source, char script[SCRIPT_BYTES])
{
    char program[PATH_BYTES];
    program_path(program);
    (void)snprintf(script, SCRIPT_BYTES, "%s/../../share/chorale/%s", dirname(program), installed);
    if (access(script, R_OK) != 0)
        (void)snprintf(script, SCRIPT_BYTES, "%s/%s", CHORALE_EXPERIMENTS, source);
    if (access(script, R_OK) != 0)
        return fail(STATUS_UNAVAILABLE, "share/chorale/%s is missing: install chorale again", installed);
    return STATUS_OK;
}

static enum status run_script(const char *installed, const char *source, int argc, char **argv)
{
    char python[PATH_BYTES], script[SCRIPT_BYTES], program[PATH_BYTES], **words = NULL;
    TRY(find_script(installed, source, script));
    TRY(find_python(python));
    program_path(program);
    if (setenv("CHORALE_PROGRAM", program, 1) != 0 || setenv("PYTHONDONTWRITEBYTECODE", "1", 1) != 0)
        return fail(STATUS_NO_MEMORY, "out of memory for the environment");
    TRY(NEW(words, (size_t)argc + 2));
    words[0] = python;
    words[1] = script;
    for (int i = 1; i < argc; i++)
        words[i + 1] = argv[i];
    (void)execvp(python, words);
    const int error = errno;
    free(words);
    return fail(STATUS_UNAVAILABLE, "%s: %s: set PYTHON to a Python 3 with matplotlib", python, strerror(error));
}

int cmd_sweep(int argc, char **argv)
{
    return program_error(run_script("sweep", "sweep", argc, argv));
}

int cmd_plot(int argc, char **argv)
{
    return program_error(run_script("plots/plot.py", "../plots/plot.py", argc, argv));
}
