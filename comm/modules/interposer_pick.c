/* interposer_pick.c - libchorale-mpi.so: detects the program's MPI and loads the matching interposer library.
 *
 * This file is built without mpi.h. MPI handles are pointers in Open MPI and ints in MPICH. A uintptr_t holds either,
 * because x86-64 and aarch64 pass these arguments in registers. Thread-safe.
 */
#define _GNU_SOURCE /* dladdr, dl_iterate_phdr */
#include <dlfcn.h>
#include <limits.h>
#include <link.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#if !defined(__x86_64__) && !defined(__aarch64__)
#error "only the calling conventions of x86-64 and aarch64 are supported"
#endif

typedef uintptr_t handle;

#define HOOK __attribute__((visibility("default")))
HOOK int MPI_Init(int *argc, char ***argv);
HOOK int MPI_Init_thread(int *argc, char ***argv, int required, int *provided);
HOOK int MPI_Finalize(void);
HOOK int MPI_Allreduce(const void *input, void *output, int count, handle type, handle op, handle comm);
HOOK int MPI_Allreduce_c(const void *input, void *output, intptr_t count, handle type, handle op, handle comm);

static pthread_once_t once = PTHREAD_ONCE_INIT;
static void *interposer; /* from dlopen() */
static bool open_mpi;    /* the ABI is Open MPI's, not MPICH's */

[[noreturn]] static void give_up(const char *what, const char *which, const char *cure)
{
    fprintf(stderr, "chorale: libchorale-mpi.so: %s%s: %s\n", what, which, cure);
    _exit(1);
}

struct found {
    char path[PATH_MAX];
    unsigned count;
};

static int look_at(struct dl_phdr_info *object, size_t, void *context)
{
    struct found *found = context;
    const char *slash = strrchr(object->dlpi_name, '/'), *name = slash != nullptr ? slash + 1 : object->dlpi_name;
    if (strncmp(name, "libmpi.so", strlen("libmpi.so")) != 0 &&
        strncmp(name, "libmpich.so", strlen("libmpich.so")) != 0)
        return 0;
    found->count++;
    snprintf(found->path, sizeof found->path, "%s", object->dlpi_name);
    return 0;
}

static bool is_open_mpi(const char *path)
{
    void *library = dlopen(path, RTLD_LAZY | RTLD_NOLOAD);
    const bool is = library != nullptr && dlsym(library, "ompi_mpi_comm_world") != nullptr;
    if (library != nullptr)
        (void)dlclose(library);
    return is;
}

static void pick(void)
{
    struct found found = {.count = 0};
    Dl_info self;
    char path[PATH_MAX + 64];
    (void)dl_iterate_phdr(look_at, &found);
    if (found.count != 1)
        give_up(found.count == 0 ? "this process calls MPI and has no" : "this process has more than one",
                " libmpi.so or libmpich.so", "preload libchorale-mpi-openmpi.so or libchorale-mpi-mpich.so instead");
    open_mpi = is_open_mpi(found.path);
    if (dladdr(&once, &self) == 0)
        give_up("cannot find its own path", "", dlerror());
    const char *slash = strrchr(self.dli_fname, '/');
    snprintf(path, sizeof path, "%.*slibchorale-mpi-%s.so", slash != nullptr ? (int)(slash + 1 - self.dli_fname) : 0,
             self.dli_fname, open_mpi ? "openmpi" : "mpich");
    /* Make the program's MPI globally visible, because Python loads it with RTLD_LOCAL. Without this, the interposer
     * could call a different MPI installation than the program does. */
    (void)dlopen(found.path, RTLD_LAZY | RTLD_NOLOAD | RTLD_GLOBAL);
    interposer = dlopen(path, RTLD_NOW | RTLD_LOCAL);
    if (interposer == nullptr)
        give_up("no interposer for ", found.path, dlerror());
}

/* Look up a function in the interposer, which is loaded on first use. */
static void *ours(const char *name)
{
    (void)pthread_once(&once, pick);
    void *function = dlsym(interposer, name);
    if (function == nullptr)
        give_up("cannot call ", name, "the interposer built for this MPI lacks that function");
    return function;
}

int MPI_Init(int *argc, char ***argv)
{
    int (*call)(int *, char ***);
    *(void **)&call = ours("MPI_Init");
    return call(argc, argv);
}

int MPI_Init_thread(int *argc, char ***argv, int required, int *provided)
{
    int (*call)(int *, char ***, int, int *);
    *(void **)&call = ours("MPI_Init_thread");
    return call(argc, argv, required, provided);
}

int MPI_Finalize(void)
{
    int (*call)(void);
    *(void **)&call = ours("MPI_Finalize");
    return call();
}

int MPI_Allreduce(const void *input, void *output, int count, handle type, handle op, handle comm)
{
    static _Atomic(void *) function; /* cached: dlsym() would slow down small calls */
    void *address = function;
    if (address == nullptr)
        function = address = ours("MPI_Allreduce");
    if (open_mpi) {
        int (*call)(const void *, void *, int, handle, handle, handle);
        *(void **)&call = address;
        return call(input, output, count, type, op, comm);
    }
    int (*call)(const void *, void *, int, int, int, int);
    *(void **)&call = address;
    return call(input, output, count, (int)type, (int)op, (int)comm);
}

/* MPI-4 large-count variant. MPI_Count is as wide as a pointer. */
int MPI_Allreduce_c(const void *input, void *output, intptr_t count, handle type, handle op, handle comm)
{
    void *address = ours("MPI_Allreduce_c");
    if (open_mpi) {
        int (*call)(const void *, void *, intptr_t, handle, handle, handle);
        *(void **)&call = address;
        return call(input, output, count, type, op, comm);
    }
    int (*call)(const void *, void *, intptr_t, int, int, int);
    *(void **)&call = address;
    return call(input, output, count, (int)type, (int)op, (int)comm);
}
