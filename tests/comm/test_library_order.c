/* test_library_order.c - a method's saved states, on ranks that are dealt to two nodes in turn. */
#include <criterion/criterion.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "tests/comm/support_library.h"
#include "tests/stored/states.h"

enum { MODEL_BYTES = STATES_COUNT * sizeof(float), STATE_BYTES_MOST = 4096 };

static chorale_group *open_on_node(struct player *player, int node)
{
    MUST(setenv("CHORALE_NODE", node == 0 ? "first" : "second", 1) == 0);
    return player_open(player);
}

static chorale_method *open_method(chorale_group *group, const char *spec)
{
    const chorale_method_options options = states_options(&(struct released_state){.method = spec});
    chorale_method *method;
    OK(chorale_method_open(group, &options, &method));
    return method;
}

/* The file is from one node. In its release, a ring had the same order on any nodes. */
static void resume_released_ring(struct player *player)
{
    static char stored[STATES_WORKERS * STATE_BYTES_MOST], state[STATE_BYTES_MOST];
    const size_t rank = (size_t)player->rank;
    chorale_group *group = open_on_node(player, player->rank % 2);
    chorale_method *before = open_method(group, nullptr), *after = open_method(group, nullptr);
    const size_t bytes = chorale_method_describe(before)->state_bytes;
    FILE *file = fopen(CHORALE_SOURCE_DIR "/tests/stored/0.6.0/states/synchronous", "rb");
    MUST(file != nullptr && fread(stored, 1, sizeof stored, file) == STATES_WORKERS * (bytes + MODEL_BYTES));
    MUST(fclose(file) == 0);
    OK(chorale_method_load(before, player->rank, stored + rank * bytes, bytes));
    OK(states_train(before, STATES_SAVED + 1));
    OK(chorale_method_save(before, player->rank, state));
    chorale_method_close(before);
    OK(chorale_method_load(after, player->rank, state, bytes));
    OK(states_train(after, STATES_STEPS));
    const char *parameters = (const char *)chorale_method_parameters(after, player->rank);
    MUST(memcmp(parameters, stored + STATES_WORKERS * bytes + rank * MODEL_BYTES, MODEL_BYTES) == 0);
    chorale_method_close(after);
    OK(chorale_close(group));
}

Test(dealt, a_state_of_an_earlier_release_keeps_the_rank_order)
{
    cr_assert(players_run(STATES_WORKERS, -1, resume_released_ring));
}

/* Save with the ranks in turn, and return the result of loading with the ranks in blocks. */
static int load_in_blocks(struct player *player, const char *spec)
{
    static char state[STATE_BYTES_MOST];
    chorale_group *group = open_on_node(player, player->rank % 2);
    chorale_method *method = open_method(group, spec);
    const size_t bytes = chorale_method_describe(method)->state_bytes;
    MUST(bytes <= sizeof state);
    OK(states_train(method, STATES_SAVED));
    OK(chorale_method_save(method, player->rank, state));
    OK(chorale_method_load(method, player->rank, state, bytes));
    chorale_method_close(method);
    OK(chorale_close(group));
    group = open_on_node(player, player->rank / 2);
    method = open_method(group, spec);
    const int result = chorale_method_load(method, player->rank, state, bytes);
    MUST(result == CHORALE_OK || strstr(chorale_error(), "the same ranks on each node") != nullptr);
    chorale_method_close(method);
    OK(chorale_close(group));
    return result;
}

static void move_relay_sum(struct player *player)
{
    MUST(load_in_blocks(player, "relay-sum") == CHORALE_USAGE);
}

static void move_push_sum(struct player *player)
{
    OK(load_in_blocks(player, "sgp"));
}

Test(dealt, only_sums_over_neighbours_need_the_same_neighbours)
{
    cr_expect(players_run(STATES_WORKERS, -1, move_relay_sum));
    cr_expect(players_run(STATES_WORKERS, -1, move_push_sum));
}
