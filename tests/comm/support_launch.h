/* support_launch.h - test helpers that run a launcher in a child process and inspect processes. */
#ifndef CHORALE_TESTS_COMM_SUPPORT_LAUNCH_H
#define CHORALE_TESTS_COMM_SUPPORT_LAUNCH_H

#include <stddef.h>
#include <sys/types.h>

#include "comm/bootstrap/launch.h"

constexpr int FOLDER_BYTES = 64;

/* On a loaded machine a short deadline may expire too early. Tests detect that and retry with a longer one. */
constexpr int DEADLINE_TURNS = 4;
#define DEADLINE_OF(turn, first) ((first) * (1 << (2 * (turn))))

/* Create a folder under /tmp. folder_remove() also removes its files. */
bool folder_make(char folder[FOLDER_BYTES]);
void folder_remove(const char *folder);
void folder_path(const char *folder, const char *name, char *path, size_t size);
bool folder_touch(const char *folder, const char *name);
/* Wait up to 30 s for the file FOLDER/RANK+suffix. Returns the number in it, or -1. */
long folder_number(const char *folder, int rank, const char *suffix);

/* A launcher that runs in a child of this process. */
struct background {
    pid_t pid;
    int pipe;
    int unwanted; /* a descriptor to close in the launcher's process; 0 = none */
};

struct outcome {
    enum status status;
    char why[1024]; /* status_message() */
    struct launch_result result;
};

bool background_start(struct background *background, const struct launch_request *request);
/* False when the launcher ended without an outcome (killed). */
bool background_wait(struct background *background, struct outcome *outcome);

/* Returns true if the process has exited, even if it is still a zombie. */
bool process_gone(long pid);
/* Returns the seconds until all processes have exited, or more than `limit` on timeout. */
double processes_gone_after(const long *pids, int count, double limit);
/* Whether /dev/shm holds the file that worker_job makes. */
bool leftover_exists(long pid);
int open_descriptors(void);

#endif
