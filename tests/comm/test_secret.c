/* test_secret.c - the user's own secret, and the tokens that are derived from it. */
#include <criterion/criterion.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "comm/bootstrap/join.h"
#include "comm/bootstrap/secret.h"
#include "comm/bootstrap/store.h"
#include "support_launch.h"
#include "tests/base/expect.h"

#define KNOWN "000102030405060708090a0b0c0d0e0f"
static const unsigned char known[AUTH_TOKEN_BYTES] = {0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15};

static char home[FOLDER_BYTES], path[512];

static void setup(void)
{
    cr_assert(folder_make(home));
    folder_path(home, ".chorale-secret", path, sizeof path);
    cr_assert(setenv("HOME", home, 1) == 0 && unsetenv("CHORALE_JOB_TOKEN") == 0);
}

static void teardown(void)
{
    (void)unlink(path);
    folder_remove(home);
}

TestSuite(secret, .init = setup, .fini = teardown, .timeout = 120);

static void put_file(const char *name, const char *text, mode_t mode)
{
    FILE *file = fopen(name, "w");
    cr_assert(file != nullptr && fputs(text, file) >= 0 && fclose(file) == 0 && chmod(name, mode) == 0);
}

static bool reads_known_key(void)
{
    struct secret secret;
    EXPECT_OK(secret_read(&secret));
    return memcmp(secret.key, known, sizeof known) == 0;
}

static void *read_secret(void *secret)
{
    return secret_read(secret) == STATUS_OK ? secret : nullptr;
}

Test(secret, workers_that_start_together_create_one_private_file)
{
    constexpr int WORKERS = 7;
    struct secret secrets[WORKERS];
    pthread_t threads[WORKERS];
    struct stat facts;
    (void)umask(0);
    for (int i = 0; i < WORKERS; i++)
        cr_assert_eq(pthread_create(&threads[i], nullptr, read_secret, &secrets[i]), 0);
    for (int i = 0; i < WORKERS; i++) {
        void *result = nullptr;
        cr_assert(pthread_join(threads[i], &result) == 0 && result != nullptr);
        cr_expect_arr_eq(secrets[i].key, secrets[0].key, AUTH_TOKEN_BYTES);
    }
    cr_assert_eq(stat(path, &facts), 0);
    cr_expect(facts.st_nlink == 1 && (facts.st_mode & 0777) == 0600);
}

Test(secret, a_file_that_others_may_know_is_not_used)
{
    char target[512];
    put_file(path, KNOWN, 0600);
    cr_expect(reads_known_key());
    put_file(path, KNOWN, 0640);
    cr_expect_not(reads_known_key());
    put_file(path, KNOWN, 0600);
    if (chown(path, geteuid() + 1, (gid_t)-1) == 0) /* Only root may do this. */
        cr_expect_not(reads_known_key());
    folder_path(home, "target", target, sizeof target);
    put_file(target, KNOWN, 0600);
    cr_assert(unlink(path) == 0 && symlink(target, path) == 0);
    cr_expect_not(reads_known_key());
}

Test(secret, a_host_has_one_without_a_home_folder)
{
    struct secret one, other;
    cr_assert_eq(setenv("HOME", path, 1), 0);
    EXPECT_OK(secret_read(&one));
    cr_assert_eq(unsetenv("HOME"), 0);
    EXPECT_OK(secret_read(&other));
    cr_expect_arr_eq(one.key, other.key, AUTH_TOKEN_BYTES);
}

Test(secret, the_launchers_variables_do_not_determine_the_token)
{
    struct environment first, same, other;
    cr_assert(setenv("RANK", "0", 1) == 0 && setenv("WORLD_SIZE", "3", 1) == 0);
    cr_assert(setenv("MASTER_ADDR", "127.0.0.1", 1) == 0 && setenv("MASTER_PORT", "1000", 1) == 0);
    EXPECT_OK(environment_read(&first));
    EXPECT_OK(environment_read(&same));
    cr_assert_eq(unlink(path), 0);
    EXPECT_OK(environment_read(&other));
    cr_expect_arr_eq(first.token, same.token, AUTH_TOKEN_BYTES);
    cr_expect_arr_neq(first.token, other.token, AUTH_TOKEN_BYTES);
}

/* ---- a store that others can read ---- */

constexpr int KEYS = 8;
static struct {
    pthread_mutex_t lock;
    pthread_cond_t changed;
    char key[KEYS][64], value[KEYS][STORE_VALUE_BYTES];
    int count;
} board = {.lock = PTHREAD_MUTEX_INITIALIZER, .changed = PTHREAD_COND_INITIALIZER};

static enum status board_put(const void *rank, const char *key, const char *value)
{
    pthread_mutex_lock(&board.lock);
    cr_assert_lt(board.count, KEYS);
    (void)snprintf(board.key[board.count], sizeof board.key[0], "%s-%d", key, *(const int *)rank);
    (void)snprintf(board.value[board.count++], sizeof board.value[0], "%s", value);
    pthread_cond_broadcast(&board.changed);
    pthread_mutex_unlock(&board.lock);
    return STATUS_OK;
}

static enum status board_get(const void *, int rank, const char *key, double, char *value, size_t bytes)
{
    char wanted[64];
    int index = 0;
    (void)snprintf(wanted, sizeof wanted, "%s-%d", key, rank);
    pthread_mutex_lock(&board.lock);
    for (;; index++) {
        while (index == board.count)
            pthread_cond_wait(&board.changed, &board.lock);
        if (strcmp(board.key[index], wanted) == 0)
            break;
    }
    (void)snprintf(value, bytes, "%s", board.value[index]);
    pthread_mutex_unlock(&board.lock);
    return STATUS_OK;
}

static void *join_and_check_store(void *rank)
{
    const struct job_store store = {*(int *)rank, 2, board_put, board_get, rank};
    unsigned char token[AUTH_TOKEN_BYTES];
    char text[CONTROL_TOKEN_TEXT];
    struct job *job = nullptr;
    EXPECT_OK(job_join(&(struct job_options){.store = &store, .deadline = 100}, &job));
    cr_assert(job_token(job, token));
    control_token_text(token, text);
    for (int i = 0; i < board.count; i++)
        cr_expect(strstr(board.value[i], text) == nullptr && strstr(board.value[i], KNOWN) == nullptr, "%s",
                  board.key[i]);
    EXPECT_OK(job_leave(job));
    job_destroy(job);
    return nullptr;
}

Test(secret, the_callers_store_holds_neither_the_token_nor_the_secret)
{
    int ranks[] = {0, 1};
    pthread_t other;
    put_file(path, KNOWN, 0600);
    cr_assert_eq(pthread_create(&other, nullptr, join_and_check_store, &ranks[1]), 0);
    (void)join_and_check_store(&ranks[0]);
    cr_assert_eq(pthread_join(other, nullptr), 0);
}
