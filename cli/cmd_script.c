/* cmd_script.c - `chorale sweep`, `study` and `plot`: find a Python and the package, and run the module of that name. */
#include "cli/cmd_script.h"

#include <errno.h>
#include <libgen.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/memory.h"
#include "cli/common/program.h"

enum { PATH_BYTES = 4096, SCRIPT_BYTES = PATH_BYTES + 64, START_WORDS = 5 };

/* bash runs this with python.sh as $0, and _start.py and the command's words after that. */
static char launch[] = "[[ -z $CHORALE_WHEEL_PYTHON ]] || export PYTHON=${PYTHON:-$CHORALE_WHEEL_PYTHON}; "
                       "python=${PYTHON:-$(source \"$0\" --wrappers-last matplotlib)}; "
                       "type \"$python\" &>/dev/null && exec \"$python\" \"$@\"; "
                       "echo \"chorale: $python: not found: set PYTHON to a Python 3 with matplotlib\" >&2; exit 1";

/* The paths of an installation start at the program's folder, and those of the checkout at experiments/. */
static const struct {
    bool is_installed;
    const char *finder, *starter;
} layouts[] = {
    {true, "../../share/chorale/python.sh", "../python3/dist-packages/chorale/_start.py"}, /* a prefix */
    {true, "../../share/chorale/python.sh", "../../_start.py"},                            /* a wheel */
    {false, "python.sh", "../python/chorale/_start.py"},
};

static enum status find_scripts(char finder[SCRIPT_BYTES], char starter[SCRIPT_BYTES])
{
    char program[PATH_BYTES];
    program_path(program);
    const char *const program_folder = dirname(program);
    for (size_t i = 0; i < countof(layouts); i++) {
        const char *const folder = layouts[i].is_installed ? program_folder : CHORALE_EXPERIMENTS;
        (void)snprintf(finder, SCRIPT_BYTES, "%s/%s", folder, layouts[i].finder);
        (void)snprintf(starter, SCRIPT_BYTES, "%s/%s", folder, layouts[i].starter);
        if (access(finder, R_OK) == 0 && access(starter, R_OK) == 0)
            return STATUS_OK;
    }
    return fail(STATUS_UNAVAILABLE,
                "the Python package is missing: install chorale again, with python3-chorale on Debian");
}

static enum status run_script(int argc, char **argv)
{
    char bash[] = "bash", option[] = "-c", finder[SCRIPT_BYTES], script[SCRIPT_BYTES], program[PATH_BYTES],
         **words = nullptr;
    char *const start[START_WORDS] = {bash, option, launch, finder, script};
    TRY(find_scripts(finder, script));
    program_path(program);
    if (setenv("CHORALE_PROGRAM", program, 1) != 0)
        return fail(STATUS_NO_MEMORY, "out of memory for the environment");
    TRY(NEW(words, START_WORDS + (size_t)argc + 1));
    memcpy(words, start, sizeof start);
    memcpy(words + START_WORDS, argv, (size_t)argc * sizeof *argv);
    (void)execvp(bash, words);
    (void)execv("/bin/bash", words);
    const int error = errno;
    free(words);
    return fail(STATUS_UNAVAILABLE, "bash: %s: install it, or run python3 -m chorale.%s", strerror(error), argv[0]);
}

int cmd_script(int argc, char **argv)
{
    return program_error(run_script(argc, argv));
}
