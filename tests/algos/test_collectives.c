/* test_collectives.c - proofs of broadcast, allgather and reduce-scatter, and mutants that must fail them. */
#include <stdio.h>

#include "algos/spec.h"
#include "algos/verify/verify.h"
#include "tests/base/expect.h"

static enum status make(const char *text, int workers, struct shape **shape)
{
    struct spec spec;
    struct layout layout;
    TRY(spec_parse_collective(text, &spec));
    EXPECT_OK(layout_flat(workers, &layout));
    const enum status status = spec_shape(&spec, &layout, 0, 0, shape);
    layout_release(&layout);
    spec_release(&spec);
    return status;
}

static struct shape *shape_of(const struct algorithm *algorithm, int workers, int root)
{
    char text[100];
    struct shape *shape = nullptr;
    snprintf(text, sizeof text, "%s:root=%d", algorithm->name, root);
    cr_assert_eq(make(algorithm->goal == GOAL_BROADCAST ? text : algorithm->name, workers, &shape), STATUS_OK);
    return shape;
}

static enum fault fault_of(const struct shape *shape)
{
    struct verify_result result;
    EXPECT_OK(verify_shape(shape, &result));
    return result.fault;
}

Test(collectives, are_proved_for_1_to_130_workers)
{
    size_t count;
    const struct algorithm *const *list = catalogue_collectives(&count);
    for (size_t i = 0; i < count; i++)
        for (int p = 1; p <= 130; p++)
            for (int root = list[i]->goal == GOAL_BROADCAST ? p - 1 : 0; root >= 0; root -= p <= 33 ? 1 : p / 3) {
                struct shape *shape = shape_of(list[i], p, root);
                cr_expect_eq(fault_of(shape), FAULT_NONE, "%s, %d workers, root %d", list[i]->name, p, root);
                shape_destroy(shape);
            }
}

Test(collectives, fail_other_goals_and_without_their_last_round)
{
    size_t count;
    const struct algorithm *const *list = catalogue_collectives(&count);
    for (size_t i = 0; i < count; i++)
        for (int p = 2; p <= 7; p++) {
            struct shape *shape = shape_of(list[i], p, 1), mutant = *shape;
            struct algorithm other = *list[i];
            mutant.algorithm = &other;
            for (other.goal = GOAL_ALLREDUCE; other.goal <= GOAL_REDUCE_SCATTER; other.goal++)
                cr_expect_eq(fault_of(&mutant) == FAULT_NONE, other.goal == list[i]->goal, "%s", other.name);
            shape->rounds--;
            cr_expect_eq(fault_of(shape), FAULT_MISSING, "%s", other.name);
            shape_destroy(shape);
        }
}

enum mutation { UNCHANGED, MISPLACES, ADDS, NEVER_FINAL };

struct mutator {
    struct sink sink, *outer;
    const struct shape *original;
    enum mutation mutation;
};

static enum status mutate(struct sink *sink, const struct op *original)
{
    const struct mutator *m = (struct mutator *)sink;
    struct op op = *original;
    if (m->mutation == MISPLACES && op.kind == OP_SEND)
        op.src.chunk = (op.src.chunk + (op.round == 0)) % m->original->chunks;
    if (m->mutation == ADDS && op.kind == OP_RECV)
        op.kind = OP_RECV_REDUCE;
    if (m->mutation == NEVER_FINAL)
        op.flags = 0;
    return m->outer->op(m->outer, &op);
}

static enum status mutant_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    struct mutator m = *(struct mutator *)shape->state;
    m.sink = (struct sink){.op = mutate, .round = round};
    m.outer = sink;
    return m.original->algorithm->emit(m.original, rank, round, &m.sink);
}

/* The ops are those for root 0, but the verifier expects `root`. */
static enum fault mutant_fault(const char *name, int workers, enum mutation mutation, int root)
{
    struct algorithm algorithm = *catalogue_collective(name);
    struct shape *original = shape_of(catalogue_collective(name), workers, 0), mutant = *original;
    struct mutator mutator = {.original = original, .mutation = mutation};
    algorithm.emit = mutant_emit;
    mutant.algorithm = &algorithm;
    mutant.state = &mutator;
    mutant.root = root;
    const enum fault fault = fault_of(&mutant);
    shape_destroy(original);
    return fault;
}

Test(collectives, mutants_are_refused)
{
    for (int p = 5; p < 2 * VERIFY_EXACT_WORKERS; p += VERIFY_EXACT_WORKERS) {
        cr_expect_eq(mutant_fault("broadcast", p, UNCHANGED, 0), FAULT_NONE);
        cr_expect_eq(mutant_fault("broadcast", p, UNCHANGED, 3), FAULT_MISSING);
        cr_expect_eq(mutant_fault("broadcast", p, ADDS, 0), FAULT_BAD_OP);
    }
    cr_expect_eq(mutant_fault("allgather", 5, MISPLACES, 0), FAULT_MISSING);
    cr_expect_eq(mutant_fault("allgather", 5, ADDS, 0), FAULT_BAD_OP);
    cr_expect_eq(mutant_fault("reduce-scatter", 5, MISPLACES, 0), FAULT_MISSING);
    cr_expect_eq(mutant_fault("reduce-scatter", 5, NEVER_FINAL, 0), FAULT_NOT_FINALISED);
}

Test(collectives, are_never_parsed_as_an_allreduce)
{
    static const char *const prefixes[] = {"", "hierarchical:intra=", "double-buffered:inner="};
    size_t count;
    struct spec spec;
    struct shape *shape;
    const struct algorithm *const *list = catalogue_collectives(&count);
    for (size_t i = 0; i < 3 * count; i++) {
        char text[100];
        snprintf(text, sizeof text, "%s%s", prefixes[i % 3], list[i / 3]->name);
        EXPECT_FAIL(STATUS_USAGE, "is not an allreduce", spec_parse(text, &spec));
    }
    list = catalogue_algorithms(&count);
    for (size_t i = 0; i < count; i++) {
        cr_expect_eq(list[i]->goal, GOAL_ALLREDUCE, "%s", list[i]->name);
        EXPECT_FAIL(STATUS_USAGE, "collective", spec_parse_collective(list[i]->name, &spec));
    }
    EXPECT_FAIL(STATUS_REFUSED, "from 0 to 2", make("broadcast:root=3", 3, &shape));
}
