/* support_library.h - forked workers that open groups of libchorale through a store in shared memory. */
#ifndef CHORALE_TESTS_COMM_SUPPORT_LIBRARY_H
#define CHORALE_TESTS_COMM_SUPPORT_LIBRARY_H

#include "comm/library/chorale.h"

struct player {
    int rank, size;
    int opened; /* the number of groups so far, which separates their keys */
    chorale_options options;
    struct board *board;
};

/* Run `body` in `size` processes. Returns true if all succeed, print nothing and leave no file in /dev/shm. The rank
 * `victim` (or -1) may end in any way, and is killed after the others. */
bool players_run(int size, int victim, void (*body)(struct player *player));
int player_try_open(struct player *player, chorale_group **group);
chorale_group *player_open(struct player *player);
/* Wait for all workers without using the library. */
void players_meet(struct player *player);

[[noreturn]] void player_fail(int line, const char *condition);
bool error_has(const char *part);
#define MUST(condition) ((condition) ? (void)0 : player_fail(__LINE__, #condition))
#define OK(call) MUST((call) == CHORALE_OK)
#define FAILS(call, status, part) MUST((call) == (status) && error_has(part) && !error_has(" --"))

#endif
