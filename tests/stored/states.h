/* states.h - the small training runs whose library states are in RELEASE/states. write_states.c runs them with the
 * release's library, and tests/comm/test_library_methods.c resumes them.
 *
 * A file has the states of all workers after STATES_SAVED steps, and then their parameters after STATES_STEPS steps.
 * The rate is a power of two, so fused multiply-adds cannot change the bits. */
#ifndef CHORALE_TESTS_RELEASED_STATES_H
#define CHORALE_TESTS_RELEASED_STATES_H

#include "comm/library/chorale.h"

enum { STATES_WORKERS = 4, STATES_COUNT = 61, STATES_SAVED = 3, STATES_STEPS = 8 };
#define STATES_RATE 0.25

static const struct released_state {
    const char *file, *method, *wire;
} released_states[] = {
    {"synchronous", NULL, NULL},
    {"rhd", "rhd", NULL},
    {"double-buffered", "double-buffered:inner=rhd", NULL},
    {"local", "local:period=2,inner=double-binary-tree", NULL},
    {"auto", "auto", NULL},
    {"preset", "chainermn-naive", NULL},
    {"sgp", "sgp", NULL},
    {"top-k", "all-pairs", "top-k:ratio=0.1"},
};
enum { RELEASED_STATES = sizeof released_states / sizeof released_states[0] };
/* These ran on the platform sites.txt, which is in the folder of their files. */
static const struct released_state states_on_sites[] = {{"sites-hierarchical", "hierarchical", NULL},
                                                        {"sites-auto", "auto", NULL}};
/* 0.4.0 rounded the weights of these, and 0.5.0 did not. */
static const struct released_state states_in_16_bits[] = {{"local-bf16", "local:period=2", "bf16"},
                                                          {"gossip-f16", "gossip", "f16"}};
/* 0.5.0 rounded the weights of these, and 0.6.0 did not. */
static const struct released_state states_in_8_bits[] = {{"local-int8", "local:period=2,inner=one-shot", "int8"},
                                                         {"gossip-int8", "gossip", "int8:decay=0.5"},
                                                         {"sgp-int8", "sgp:order=overlapped", "int8"},
                                                         {"noloco-int8", "noloco:period=2", "int8"}};
/* These name no option whose default a later release may change. They take STATES_EARLIER steps more before they save, so
 * that the resumed part has an outer step of the default periods 30 and 50. */
enum { STATES_EARLIER = 145 };
static const struct released_state states_with_defaults[] = {
    {"default-double-buffered", "double-buffered", NULL},
    {"default-predicted", "double-buffered:predict=local", NULL},
    {"default-diloco", "diloco", NULL},
    {"default-gradient-tracking", "gradient-tracking", NULL},
    {"default-noloco", "noloco", NULL},
    {"default-sparta", "sparta", NULL},
};

static inline chorale_method_options states_options(const struct released_state *state)
{
    static const size_t tensors[] = {37, 24};
    static const float start[STATES_COUNT];
    return (chorale_method_options){.size = sizeof(chorale_method_options),
                                    .method = state->method,
                                    .wire = state->wire,
                                    .tensor_sizes = tensors,
                                    .tensors = 2,
                                    .start = start,
                                    .seed = 5,
                                    .workers = STATES_WORKERS};
}

/* Run SGD on a quadratic loss until `steps` steps are complete. */
static inline int states_train(chorale_method *method, uint64_t steps)
{
    chorale_turn turn = {.size = sizeof turn};
    do {
        const int status = chorale_method_next(method, STATES_RATE, &turn);
        if (status != CHORALE_OK)
            return status;
        for (size_t i = 0; i < STATES_COUNT; i++)
            if (turn.kind == CHORALE_PASS)
                turn.gradient[i] = turn.parameters[i] -
                                   (float)((i * 31 + (size_t)turn.rank * (i % 7 + 53) + turn.step * 5) % 251) / 97;
            else if (turn.kind == CHORALE_UPDATE)
                turn.parameters[i] -= (float)STATES_RATE * turn.gradient[i];
    } while (turn.kind != CHORALE_STEP_END || turn.step + 1 < steps);
    return CHORALE_OK;
}

#endif
