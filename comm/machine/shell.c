/* shell.c - see shell.h. */
#include "comm/machine/shell.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/option.h"
#include "comm/machine/host.h"

enum { MOST_ANCESTORS = 64, COMMAND_BYTES = 4096 };

static bool stat_descriptor(long pid, long fd, struct stat *about)
{
    char path[64];
    (void)snprintf(path, sizeof path, "/proc/%ld/fd/%ld", pid, fd);
    return stat(path, about) == 0;
}

/* Read the words of a process's command line, each of which ends in NUL. Returns their bytes, or 0 after a failure. */
static size_t read_command(long pid, char words[COMMAND_BYTES])
{
    char path[64];
    (void)snprintf(path, sizeof path, "/proc/%ld/cmdline", pid);
    const int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return 0;
    const ssize_t count = read(fd, words, COMMAND_BYTES - 1);
    (void)close(fd);
    return count > 0 ? (size_t)count : 0;
}

static bool is_shell(const char *program)
{
    const char *slash = strrchr(program, '/');
    const char *name = slash != nullptr ? slash + 1 : program;
    name += name[0] == '-'; /* a login shell */
    return choice_index("sh|ash|bash|dash|zsh|ksh|mksh|csh|tcsh|fish", name) >= 0;
}

/* True if a shell's command line has a script, or the command of -c. */
static bool has_operand(const char *words, size_t bytes)
{
    const char *previous = words;
    for (const char *word = words + strlen(words) + 1; word < words + bytes; word += strlen(word) + 1) {
        const bool is_value = choice_index("--rcfile|--init-file|-o|-O", previous) >= 0;
        if (word[0] != '-' && !is_value)
            return true;
        previous = word;
    }
    return false;
}

static bool is_interactive(long pid)
{
    char words[COMMAND_BYTES] = "";
    struct stat input;
    const size_t bytes = read_command(pid, words);
    if (!is_shell(words) || has_operand(words, bytes))
        return false;
    return stat_descriptor(pid, STDIN_FILENO, &input) && S_ISCHR(input.st_mode);
}

long shell_find_interactive(long top)
{
    struct host_process process;
    long found = 0;
    long pid = getpid();
    if (is_interactive(top))
        return top;
    for (int i = 0; i < MOST_ANCESTORS && pid != top && host_process(pid, &process); i++) {
        if (is_interactive(pid))
            found = pid;
        pid = process.parent;
    }
    return found;
}

bool shell_lacks_socket(long shell, long fd)
{
    struct stat own, shells;
    if (!stat_descriptor(getpid(), fd, &own) || !S_ISSOCK(own.st_mode))
        return false;
    return !stat_descriptor(shell, fd, &shells) || shells.st_ino != own.st_ino;
}
