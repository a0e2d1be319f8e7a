#define _GNU_SOURCE /* MAP_ANONYMOUS */
#include "tests/comm/support_library.h"

#include <glob.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"

enum { ENTRIES = 1024, PLAYERS = 8, HANG_SECONDS = 150 };

struct board {
    atomic_int used, arrivals;
    struct entry {
        atomic_int group; /* written last */
        char key[64], value[1000];
    } entry[ENTRIES];
};

void player_fail(int line, const char *condition)
{
    fprintf(stderr, "line %d: %s is false; last error: %s\n", line, condition, chorale_error());
    _exit(1);
}

bool error_has(const char *part)
{
    return strstr(chorale_error(), part) != nullptr;
}

static int board_set(void *context, const char *key, const char *value)
{
    const struct player *player = context;
    const int index = player->board->used++;
    MUST(index < ENTRIES && strpbrk(key, " /") == nullptr && strpbrk(value, " /") == nullptr);
    struct entry *entry = &player->board->entry[index];
    snprintf(entry->key, sizeof entry->key, "%s", key);
    snprintf(entry->value, sizeof entry->value, "%s", value);
    entry->group = player->opened;
    return 0;
}

static int board_get(void *context, const char *key, double seconds, char *value, size_t bytes)
{
    const struct player *player = context;
    struct board *board = player->board;
    for (const uint64_t due = deadline_after(seconds); !deadline_passed(due); clock_sleep_ns(500000))
        for (int i = 0; i < board->used; i++)
            if (board->entry[i].group == player->opened && strcmp(board->entry[i].key, key) == 0)
                return snprintf(value, bytes, "%s", board->entry[i].value) < 0;
    return 1;
}

int player_try_open(struct player *player, chorale_group **group)
{
    const chorale_store store = {player, player->rank, player->size, board_set, board_get};
    chorale_options options = player->options;
    options.store = &store;
    player->opened++;
    return chorale_open(&options, group);
}

chorale_group *player_open(struct player *player)
{
    chorale_group *group = nullptr;
    OK(player_try_open(player, &group));
    MUST(chorale_rank(group) == player->rank && chorale_size(group) == player->size);
    return group;
}

void players_meet(struct player *player)
{
    const int all = (player->board->arrivals++ / player->size + 1) * player->size;
    while (player->board->arrivals < all)
        clock_sleep_ns(500000);
}

static bool has_leftovers(pid_t pid)
{
    char pattern[64];
    glob_t found;
    snprintf(pattern, sizeof pattern, "/dev/shm/%d:*", (int)pid);
    const bool any = glob(pattern, 0, nullptr, &found) == 0;
    globfree(&found);
    return any;
}

static pid_t start(struct player player, FILE *output, void (*body)(struct player *player))
{
    const pid_t pid = fork();
    MUST(pid >= 0);
    if (pid > 0)
        return pid;
    MUST(prctl(PR_SET_PDEATHSIG, SIGKILL) == 0 && dup2(fileno(output), 1) == 1 && dup2(fileno(output), 2) == 2);
    alarm(HANG_SECONDS);
    body(&player);
    fflush(nullptr);
    _exit(0);
}

bool players_run(int size, int victim, void (*body)(struct player *player))
{
    struct board *board = mmap(nullptr, sizeof *board, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    FILE *output = tmpfile();
    pid_t pids[PLAYERS] = {};
    bool good = true;
    MUST(board != MAP_FAILED && output != nullptr && size <= PLAYERS);
    for (int r = 0; r < size; r++)
        pids[r] = start((struct player){r, size, 0, {.size = sizeof(chorale_options)}, board}, output, body);
    for (int r = 0, status = 0; r < size; r++)
        if (r != victim)
            good = waitpid(pids[r], &status, 0) > 0 && status == 0 && good;
    if (victim >= 0)
        MUST(kill(pids[victim], SIGKILL) == 0 && waitpid(pids[victim], nullptr, 0) > 0);
    for (int r = 0; r < size; r++)
        good = good && !has_leftovers(pids[r]);
    rewind(output);
    for (char line[2048]; fgets(line, sizeof line, output) != nullptr; good = false)
        fputs(line, stderr);
    fclose(output);
    munmap(board, sizeof *board);
    return good;
}
