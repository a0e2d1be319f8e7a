/* write_states.c - writes the files of states.h into the current folder. Link it with a release's libchorale. */
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "tests/stored/states.h"

static void check(int good, const char *name)
{
    if (good)
        return;
    fprintf(stderr, "write_states: %s failed\n", name);
    abort();
}

static void write_file(const struct released_state *run, const char *platform, uint64_t earlier)
{
    chorale_method_options options = states_options(run);
    options.platform = platform;
    chorale_method *method;
    char state[4096];
    FILE *file = fopen(run->file, "wb");
    check(file != NULL && chorale_method_open(NULL, &options, &method) == CHORALE_OK, run->file);
    const size_t bytes = chorale_method_describe(method)->state_bytes;
    check(bytes <= sizeof state && states_train(method, earlier + STATES_SAVED) == CHORALE_OK, run->file);
    for (int rank = 0; rank < STATES_WORKERS; rank++)
        check(chorale_method_save(method, rank, state) == CHORALE_OK && fwrite(state, bytes, 1, file) == 1, run->file);
    check(states_train(method, earlier + STATES_STEPS) == CHORALE_OK, run->file);
    for (int rank = 0; rank < STATES_WORKERS; rank++)
        check(fwrite(chorale_method_parameters(method, rank), sizeof(float), STATES_COUNT, file) == STATES_COUNT,
              run->file);
    check(fclose(file) == 0, run->file);
    chorale_method_close(method);
}

int main(void)
{
    for (size_t k = 0; k < RELEASED_STATES; k++)
        write_file(&released_states[k], NULL, 0);
    for (size_t k = 0; access("sites.txt", R_OK) == 0 && k < sizeof states_on_sites / sizeof *states_on_sites; k++)
        write_file(&states_on_sites[k], "sites.txt", 0);
    for (size_t k = 0; k < sizeof states_in_16_bits / sizeof *states_in_16_bits; k++)
        write_file(&states_in_16_bits[k], NULL, 0);
    for (size_t k = 0; k < sizeof states_in_8_bits / sizeof *states_in_8_bits; k++)
        write_file(&states_in_8_bits[k], NULL, 0);
    for (size_t k = 0; k < sizeof states_with_defaults / sizeof *states_with_defaults; k++)
        write_file(&states_with_defaults[k], NULL, STATES_EARLIER);
    return 0;
}
