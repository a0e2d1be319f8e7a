/* build.c - see build.h. */
#define _GNU_SOURCE /* environ, nftw */
#include "comm/plugins/build.h"

#include <errno.h>
#include <ftw.h>
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/utsname.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/file.h"
#include "base/hash.h"

constexpr int DEADLINE_S = 300;
constexpr uint64_t POLL_NS = 2'000'000;
enum { NO_COMPILER = 90, OLD_COMPILER = 91 };

/* sh runs this with the folder, the name, the file and the module. The flags that decide results are those of chorale's
 * own build. CC may have several words. */
static const char script[] =
    "cd \"$1/" BUILD_SOURCES "\" || exit 1\n"
    "version=$(${CC:-cc} -dumpversion 2>/dev/null) || exit 90\n"
    "[ \"${version%%.*}\" -ge 16 ] 2>/dev/null || exit 91\n"
    "exec ${CC:-cc} -std=c23 -O3 -g -ffp-contract=off -Wall -Wno-psabi -D_POSIX_C_SOURCE=200809L -I../include -fPIC "
    "-shared "
    "\"./$3\" -Wl,--no-as-needed \"$4\" -lm -Wl,-z,defs,-Bsymbolic,-soname,\"$2\" -o ../" BUILD_LIBRARY
    " </dev/null >&2";

static const char *compiler(void)
{
    const char *named = getenv("CC"); /* NOLINT(concurrency-mt-unsafe): no concurrent setenv() */
    return named != nullptr && named[0] != '\0' ? named : "cc";
}

static uint64_t hash_string(uint64_t hash, const char *string)
{
    return hash_bytes(hash, string, strlen(string) + 1);
}

enum status build_cache_path(const char *name, const struct plugin_interface *interface, const char *variant,
                             struct text *path)
{
    struct utsname host = {};
    (void)uname(&host);
    uint64_t hash = hash_string(hash_string(HASH_START, host.machine), interface->soname);
    hash = hash_string(hash_string(hash, script), variant);
    for (const struct plugin_header *header = interface->headers; header->path != nullptr; header++)
        hash ^= hash_quick(header->text, strlen(header->text));
    TRY(folder_of_cache("plugins", path));
    const enum status status = folder_create(text_string(path));
    if (status < 0)
        return fail(status, "%s: set XDG_CACHE_HOME to a folder that can be written", status_message());
    text_addf(path, "/%s-%016llx", name, (unsigned long long)hash);
    return text_check(path);
}

/* They are needed only for a moment, so they need no atomic write. */
static enum status write_headers(const struct plugin_interface *interface, const char *folder)
{
    for (const struct plugin_header *header = interface->headers; header->path != nullptr; header++) {
        char path[2 * PATH_MAX], parent[PATH_MAX];
        (void)snprintf(path, sizeof path, "%s/include/%s", folder, header->path);
        file_folder_of(path, parent);
        TRY(folder_create(parent));
        FILE *file = fopen(path, "we");
        const bool is_written = file != nullptr && fputs(header->text, file) >= 0;
        if ((file != nullptr && fclose(file) != 0) || !is_written)
            return fail(STATUS_IO, "write %s: %s", path, strerror(errno));
    }
    return STATUS_OK;
}

static int remove_entry(const char *path, const struct stat *, int, struct FTW *)
{
    (void)remove(path);
    return 0;
}

static void remove_tree(const char *path)
{
    constexpr int OPEN_FOLDERS = 8;
    (void)nftw(path, remove_entry, OPEN_FOLDERS,
               FTW_DEPTH | FTW_PHYS); /* NOLINT(concurrency-mt-unsafe): no FTW_CHDIR */
}

/* *code stays 0 in a program that ignores SIGCHLD. */
static enum status await_compiler(pid_t child, int *code)
{
    const uint64_t deadline = deadline_after(DEADLINE_S);
    int how = 0;
    while (waitpid(child, &how, WNOHANG) == 0) {
        if (deadline_passed(deadline)) {
            (void)kill(child, SIGKILL);
            (void)waitpid(child, &how, 0);
            return fail(STATUS_TIMEOUT, "%s did not end within %d s: build the library yourself", compiler(),
                        DEADLINE_S);
        }
        clock_sleep_ns(POLL_NS);
    }
    *code = WIFEXITED(how) ? WEXITSTATUS(how) : 1;
    return STATUS_OK;
}

static enum status compile(const char *folder, const char *name, const char *file, const char *module)
{
    const char *const words[] = {"sh", "-c", script, "sh", folder, name, file, module, nullptr};
    char library[PATH_MAX + sizeof BUILD_LIBRARY];
    pid_t child;
    int code = 0;
    const int error = posix_spawn(&child, "/bin/sh", nullptr, nullptr, (char *const *)words, environ);
    if (error != 0)
        return fail(STATUS_IO, "/bin/sh cannot start the compiler: %s", strerror(error));
    TRY(await_compiler(child, &code));
    if (code == NO_COMPILER || code == OLD_COMPILER)
        return fail(STATUS_USAGE,
                    "the compiler %s %s: set CC to GCC 16, which `conda install -c conda-forge gcc=16` provides",
                    compiler(), code == NO_COMPILER ? "does not run" : "is older than GCC 16");
    (void)snprintf(library, sizeof library, "%s/" BUILD_LIBRARY, folder);
    if (code != 0 || !file_exists(library))
        return fail(STATUS_USAGE, "it does not compile: correct the errors that %s has printed", compiler());
    return STATUS_OK;
}

static enum status build_in(const char *folder, const struct sources *sources, const struct plugin_interface *interface,
                            const char *module)
{
    char name[PLUGIN_NAME_BYTES], path[PATH_MAX + sizeof BUILD_SOURCES + 1];
    sources_name(sources, name);
    (void)snprintf(path, sizeof path, "%s/" BUILD_SOURCES, folder);
    TRY(sources_write(sources, path));
    TRY(write_headers(interface, folder));
    TRY(compile(folder, name, sources->files.file[0].path, module));
    (void)snprintf(path, sizeof path, "%s/include", folder);
    remove_tree(path);
    return STATUS_OK;
}

/* A name has only 32 bits of the sources' hash, so the folder gets all of it. */
static enum status folder_of(const struct sources *sources, const struct plugin_interface *interface,
                             struct text *folder)
{
    char name[PLUGIN_NAME_BYTES];
    struct text variant = {};
    sources_name(sources, name);
    text_add(&variant, compiler());
    for (const struct attachment *file = sources->files.file; file < sources->files.file + sources->files.count; file++)
        text_addf(&variant, " %s %llx", file->path, (unsigned long long)file->hash);
    enum status status = text_check(&variant);
    if (status >= 0)
        status = build_cache_path(name, interface, text_string(&variant), folder);
    text_release(&variant);
    return status;
}

enum status build_plugin(const struct sources *sources, const struct plugin_interface *interface, const char *module,
                         struct text *folder)
{
    char library[PATH_MAX], scratch[PATH_MAX];
    TRY(folder_of(sources, interface, folder));
    const char *wanted = text_string(folder);
    (void)snprintf(library, sizeof library, "%s/" BUILD_LIBRARY, wanted);
    if (file_exists(library))
        return STATUS_OK;
    (void)snprintf(scratch, sizeof scratch, "%s.XXXXXX", wanted);
    if (mkdtemp(scratch) == nullptr)
        return fail(STATUS_IO, "create %s: %s: set XDG_CACHE_HOME to a folder that can be written", scratch,
                    strerror(errno));
    enum status status = build_in(scratch, sources, interface, module);
    const bool is_placed = status >= 0 && (rename(scratch, wanted) == 0 || file_exists(library));
    if (status >= 0 && !is_placed)
        status = fail(STATUS_IO, "%s is damaged: remove that folder", wanted);
    remove_tree(scratch);
    return status;
}
