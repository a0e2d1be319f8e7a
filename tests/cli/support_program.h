/* support_program.h - runs chorale under a time limit, captures its output and inspects its processes. The test
 * process adopts orphans and kills only its own descendants. */
#ifndef CHORALE_TESTS_EXPERIMENTS_SUPPORT_PROGRAM_H
#define CHORALE_TESTS_EXPERIMENTS_SUPPORT_PROGRAM_H

#include <criterion/criterion.h>
#include <jansson.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/types.h>

/* Create and remove a fresh working folder under /tmp for each test. */
void program_setup(void);
void program_teardown(void);
void program_write(const char *name, const char *text); /* creates a file in the working folder */

/* ---- running ---- */

struct program {
    pid_t pid;
    FILE *out, *err;
};

struct outcome {
    int exit_code; /* 128 + N when signal N ended it */
    bool timed_out;
    int left; /* number of leftover processes, which were killed */
    char *out, *err;
};

/* Start `chorale WORDS` through a shell, with empty stdin. */
void program_start(struct program *program, const char *words);
/* Start a shell script in which "$CHORALE" is the program. */
void program_start_script(struct program *program, const char *script);
/* Shell code that sets PORT so that PORT and PORT + 1 are free. torchrun's agent uses the first. Both lie below the
 * kernel's ephemeral range. */
#define FREE_PORT                                                                                                      \
    "PORT=$(${PYTHON:-python3} -c 'import random, socket\n"                                                            \
    "while True:\n"                                                                                                    \
    "    port = random.randrange(10000, 32000)\n"                                                                      \
    "    try:\n"                                                                                                       \
    "        for p in port, port + 1: socket.socket().bind((\"\", p))\n"                                               \
    "        break\n"                                                                                                  \
    "    except OSError: pass\n"                                                                                       \
    "print(port)')"
/* Wait for the program. After `limit` seconds, kill it and its descendants. The caller releases the outcome. */
void program_wait(struct program *program, double limit, struct outcome *outcome);
void outcome_release(struct outcome *outcome);

/* Start and wait, with a generous limit; nothing may be left running. */
void program_run(const char *words, struct outcome *outcome);
void script_run(const char *script, struct outcome *outcome);
/* Rerun a script with growing $DEADLINE, and without its old output, until stderr matches `pattern`. On a loaded
 * machine, a short deadline may expire before the workers reach the code under test. */
void script_run_until(const char *script, const char *pattern, struct outcome *outcome);
/* Expect success and an empty stderr, and parse stdout as JSON. Release with json_decref(). */
json_t *program_json(const char *words);

/* Expect exactly one line on stderr, starting with "chorale: ". */
void expect_one_line(const struct outcome *outcome, const char *words);
/* Expect this exit code and one error line that contains all the NULL-terminated fragments. */
void expect_refused(const char *words, int exit_code, const char *const *fragments);
#define REFUSED(words, exit_code, ...) expect_refused(words, exit_code, (const char *const[]){__VA_ARGS__, nullptr})

/* ---- processes ---- */

struct process {
    long pid, parent;
    unsigned long long began; /* start time, to detect a reused pid */
    char state;
};

bool process_find(long pid, struct process *process); /* returns false if the process does not exist */
/* Wait for the launcher's workers and store them by rank. Returns false after 30 s or if the launcher exits. */
bool program_workers(const struct program *program, struct process *workers, int count);
/* Like program_workers(), for workers started by another launcher, such as mpirun. */
bool program_foreign_workers(const struct program *program, struct process *workers, int count);
/* Return the seconds until all processes have exited, or more than `limit` on timeout. Zombies count as exited. */
double processes_gone_after(const struct process *processes, int count, double limit);
/* Whether /dev/shm holds a file of this process (libfabric calls them PID:UID:N). */
bool shared_memory_left(long pid);

/* ---- the rest ---- */

/* Return CHORALE_TEST_SEED or a seed from the clock. The seed is printed so that failures can be reproduced. */
uint64_t test_seed(void);
bool contains(const char *text, const char *fragment);
int lines_of(const char *text);
/* Read a field of a JSON object and assert its type. */
double number_of(const json_t *object, const char *key);
json_int_t integer_of(const json_t *object, const char *key);
const char *string_of(const json_t *object, const char *key);

#endif
