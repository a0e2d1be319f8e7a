/* test_library_programs.c - methods and groups keep their programs. These must equal new ones, and cost no walk. */
#include <criterion/criterion.h>
#include <pthread.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/mixing/mixing_internal.h"
#include "base/hash.h"
#include "comm/library/group.h"
#include "comm/library/method.h"
#include "tests/comm/support_library.h"
#include "tests/stored/states.h"

enum { STEPS = 14, WIDE = 1000, NARROW = 24 }; /* The last two are rooms. NARROW cuts the messages. */

static const struct variant {
    const char *method, *wire;
} variants[] = {
    {"gossip:graph=one-peer-exponential", nullptr},
    {"gossip:graph=ring", "bf16"},
    {"gossip:graph=[odd-even:over=nodes]", "f16"},
    {"gossip:graph=random-matching", nullptr},
    {"gossip:warmup=2,period=3,final=mean", nullptr},
    {"gossip:warmup=2,period=3,final=mean", "bf16"},
    {"sgp", "f16"},
    {"choco", "bf16"},
    {"local:period=2,inner=ring", "bf16"},
    {"diloco:period=4,fragments=2,inner=rhd", nullptr},
};

static chorale_method *open_acts(chorale_group *group, const char *spec, const char *wire)
{
    static const size_t tensors[] = {40, 21, 61}; /* Two fragments can have equal lengths. */
    const chorale_method_options options = {
        .size = sizeof options, .method = spec, .wire = wire, .tensor_sizes = tensors, .tensors = 3, .seed = 5};
    chorale_method *method;
    OK(chorale_method_open_acts(group, &options, &method));
    return method;
}

static void go_to(chorale_method *method, chorale_turn_kind kind)
{
    chorale_turn turn = {.size = sizeof turn};
    do
        OK(chorale_method_next(method, STATES_RATE, &turn));
    while (turn.kind != kind);
}

static uint64_t hash_program(uint64_t hash, const chorale_program *program)
{
    const size_t sizes[] = {program->steps, program->scratch, program->mail, program->mail_type,
                            (size_t)program->mixes};
    for (const chorale_step *step = program->step; step < program->step + program->steps; step++) {
        const size_t numbers[] = {step->kind,        (size_t)step->peer, step->to.memory, step->to.offset,
                                  step->from.memory, step->from.offset,  step->count};
        const double factors[] = {step->own, step->weight, step->divisor};
        hash = hash_bytes(hash_bytes(hash, numbers, sizeof numbers), factors, sizeof factors);
    }
    return hash_bytes(hash, sizes, sizeof sizes);
}

/* Return a hash of the programs of the current acts. If `forgets`, each program is created anew. */
static uint64_t hash_programs(chorale_method *method, size_t room, bool forgets)
{
    const chorale_act *acts;
    size_t count;
    uint64_t hash = HASH_START;
    OK(chorale_method_acts(method, &acts, &count));
    for (size_t index = 0; index < count; index++) {
        chorale_program program;
        if (acts[index].kind != CHORALE_ACT_EXCHANGE)
            continue;
        if (forgets)
            method->programs = (struct program_cache){};
        OK(chorale_method_program(method, index, room, &program));
        hash = hash_program(hash, &program);
        chorale_program_release(&program);
    }
    return hash;
}

/* ---- kept and new programs ---- */

/* Two equal methods, of which one forgets its programs. */
struct twins {
    chorale_method *keeps, *forgets;
};

static struct twins open_twins(chorale_group *group, const char *spec, const char *wire)
{
    chorale_method *first = open_acts(group, spec, wire);
    return (struct twins){first, open_acts(group, spec, wire)};
}

static void close_twins(struct twins twins)
{
    chorale_method_close(twins.keeps);
    chorale_method_close(twins.forgets);
}

/* Run STEPS steps, and return a hash of their programs. */
static uint64_t compare_steps(struct twins twins)
{
    uint64_t all = HASH_START;
    for (int step = 0; step < STEPS; step++) {
        go_to(twins.keeps, CHORALE_ACTS);
        go_to(twins.forgets, CHORALE_ACTS);
        const uint64_t wide = hash_programs(twins.keeps, WIDE, false),
                       narrow = hash_programs(twins.keeps, NARROW, false);
        MUST(wide == hash_programs(twins.forgets, WIDE, true));
        MUST(narrow == hash_programs(twins.forgets, NARROW, true));
        all = hash_bytes(all, &wide, sizeof wide);
    }
    go_to(twins.keeps, CHORALE_STEP_END);
    go_to(twins.forgets, CHORALE_STEP_END);
    return all;
}

static void compares_variants(struct player *p)
{
    chorale_group *group = player_open(p);
    OK(chorale_place(group, 2));
    for (size_t k = 0; k < countof(variants); k++) {
        const struct twins twins = open_twins(group, variants[k].method, variants[k].wire);
        (void)compare_steps(twins);
        for (int slice = 0; slice < 3; slice++) { /* Slice 0 keeps the offsets, and two slices have equal lengths. */
            OK(chorale_method_slice(twins.keeps, slice, 3));
            OK(chorale_method_slice(twins.forgets, slice, 3));
            (void)compare_steps(twins);
        }
        close_twins(twins);
    }
    OK(chorale_close(group));
}

Test(library_programs, kept_ones_equal_new_ones_in_every_period_and_slice)
{
    cr_assert(players_run(1, -1, compares_variants));
    cr_assert(players_run(3, -1, compares_variants));
    cr_assert(players_run(7, -1, compares_variants));
}

/* Versions 3 and 4 of a state have the same layout. */
static void write_as_version_3(char *state, size_t bytes)
{
    enum { AT_VERSION = 8, AT_FLAGS = 56 };
    const uint64_t version = 3, flags = version << 32;
    memcpy(state + AT_VERSION, &version, sizeof version);
    memcpy(state + AT_FLAGS, &flags, sizeof flags);
    const uint64_t checksum = hash_quick(state + AT_VERSION, bytes - AT_VERSION);
    memcpy(state, &checksum, sizeof checksum);
}

/* The state must change the plan, and with it the programs. */
static void compare_around_load(struct twins twins, int rank, const char *state, size_t bytes)
{
    const uint64_t before = compare_steps(twins);
    OK(chorale_method_load(twins.keeps, rank, state, bytes));
    OK(chorale_method_load(twins.forgets, rank, state, bytes));
    MUST(twins.keeps->former != nullptr);
    MUST(compare_steps(twins) != before);
    close_twins(twins);
}

static void loads_rounded_weights(struct player *p)
{
    chorale_group *group = player_open(p);
    chorale_method *old = open_acts(group, "gossip", "bf16:weights=rounded");
    const size_t bytes = chorale_method_describe(old)->state_bytes;
    char state[4096];
    MUST(bytes <= sizeof state);
    OK(chorale_method_save(old, p->rank, state));
    chorale_method_close(old);
    write_as_version_3(state, bytes);
    compare_around_load(open_twins(group, "gossip", "bf16"), p->rank, state, bytes);
    OK(chorale_close(group));
}

/* In that release, rhd began with the farthest partner. */
static void loads_another_order(struct player *p)
{
    const chorale_method_options options = states_options(&(struct released_state){.method = "rhd"});
    chorale_group *group = player_open(p);
    char stored[16384];
    struct twins twins;
    FILE *file = fopen(CHORALE_SOURCE_DIR "/tests/stored/81d4c50/states/rhd", "rb");
    MUST(file != nullptr);
    const size_t bytes = fread(stored, 1, sizeof stored, file) / STATES_WORKERS - STATES_COUNT * sizeof(float);
    MUST(fclose(file) == 0);
    OK(chorale_method_open_acts(group, &options, &twins.keeps));
    OK(chorale_method_open_acts(group, &options, &twins.forgets));
    compare_around_load(twins, p->rank, stored + (size_t)p->rank * bytes, bytes);
    OK(chorale_close(group));
}

Test(library_programs, an_old_state_brings_its_own_programs)
{
    cr_assert(players_run(5, -1, loads_rounded_weights));
    cr_assert(players_run(STATES_WORKERS, -1, loads_another_order));
}

/* ---- the cost ---- */

/* Every schedule comes from a graph's rows or an algorithm's ops. These copies count how often they are asked. */
static struct {
    struct graph graph, counting_graph;
    struct algorithm algorithm, counting_algorithm;
    size_t calls;
} spy;

static void count_row(const struct graph_instance *graph, int vertex, uint64_t turn, struct graph_row *row)
{
    spy.calls++;
    spy.graph.row(graph, vertex, turn, row);
}

static enum status count_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    spy.calls++;
    return spy.algorithm.emit(shape, rank, round, sink);
}

static void watch(struct carrier *carrier)
{
    if (carrier->mixing != nullptr) {
        spy.graph = spy.counting_graph = *carrier->mixing->graph;
        spy.counting_graph.row = count_row;
        carrier->mixing->graph = &spy.counting_graph;
    } else {
        spy.algorithm = spy.counting_algorithm = *carrier->allreduce.algorithm;
        spy.counting_algorithm.emit = count_emit;
        carrier->allreduce.algorithm = &spy.counting_algorithm;
    }
}

/* Return the calls that the programs of the next step cause. */
static size_t count_step(chorale_method *method)
{
    const chorale_act *acts;
    size_t count;
    go_to(method, CHORALE_ACTS);
    OK(chorale_method_acts(method, &acts, &count));
    spy.calls = 0;
    for (size_t index = 0; index < count; index++) {
        chorale_program program;
        if (acts[index].kind != CHORALE_ACT_EXCHANGE)
            continue;
        OK(chorale_method_program(method, index, NARROW, &program));
        chorale_program_release(&program);
    }
    return spy.calls;
}

static void counts_walks(struct player *p)
{
    static const struct {
        struct variant variant;
        int walks; /* the period on 5 to 8 workers */
    } cases[] = {{{"gossip:graph=one-peer-exponential", nullptr}, 3},
                 {{"gossip:graph=ring", "bf16"}, 1},
                 {{"local:period=1,inner=ring", "bf16"}, 1},
                 {{"gossip:graph=random-matching", nullptr}, STEPS}};
    chorale_group *group = player_open(p);
    for (size_t k = 0; k < countof(cases); k++) {
        chorale_method *method = open_acts(group, cases[k].variant.method, cases[k].variant.wire);
        watch(&method->plan->carrier[0]);
        for (int step = 0; step < STEPS; step++) {
            const size_t calls = count_step(method);
            MUST(step < cases[k].walks ? calls >= (size_t)p->size : calls == 0);
        }
        const bool repeats = cases[k].walks < STEPS;
        MUST((method->programs.bytes > 0) == repeats);
        chorale_method_close(method);
    }
    OK(chorale_close(group));
}

Test(library_programs, only_the_first_period_walks_the_workers)
{
    cr_assert(players_run(5, -1, counts_walks));
}

static void fills_the_cache(struct player *p)
{
    chorale_group *group = player_open(p);
    chorale_method *method = open_acts(group, "gossip:graph=one-peer-exponential", nullptr);
    watch(&method->plan->carrier[0]);
    MUST(count_step(method) > 0);
    method->programs.bytes = PROGRAM_CACHE_BYTES - 1;
    for (int step = 1; step < STEPS; step++) {
        const bool was_kept = step % 2 == 0; /* Three workers have a period of 2. */
        MUST((count_step(method) == 0) == was_kept);
    }
    MUST(method->programs.bytes == PROGRAM_CACHE_BYTES - 1);
    chorale_method_close(method);
    OK(chorale_close(group));
}

Test(library_programs, a_full_cache_keeps_what_it_has_and_takes_no_more)
{
    cr_assert(players_run(3, -1, fills_the_cache));
}

/* ---- the programs of a group's calls ---- */

static const struct request {
    const char *spec;
    size_t count, room;
    chorale_collective collective;
    chorale_dtype dtype;
    chorale_op op;
    int period; /* on 5 workers; 0 = never repeats */
} requests[] = {
    {"ring", 200, WIDE, CHORALE_ALLREDUCE, CHORALE_F32, CHORALE_SUM, 1},
    {"rhd", 200, WIDE, CHORALE_ALLREDUCE, CHORALE_F32, CHORALE_SUM, 1},
    {"ring", 201, WIDE, CHORALE_ALLREDUCE, CHORALE_F32, CHORALE_SUM, 1},
    {"ring", 200, NARROW, CHORALE_ALLREDUCE, CHORALE_F32, CHORALE_SUM, 1},
    {"ring", 200, WIDE, CHORALE_ALLREDUCE, CHORALE_F32, CHORALE_AVG, 1},
    {"ring", 200, WIDE, CHORALE_ALLREDUCE, CHORALE_BF16, CHORALE_AVG, 1},
    {"hierarchical", 200, WIDE, CHORALE_ALLREDUCE, CHORALE_F32, CHORALE_SUM, 1},
    {"ring", 200, WIDE, CHORALE_MIX, CHORALE_F32, CHORALE_SUM, 1},
    {"one-peer-exponential", 200, WIDE, CHORALE_MIX, CHORALE_F32, CHORALE_SUM, 3},
    {"random-matching", 200, WIDE, CHORALE_MIX, CHORALE_F32, CHORALE_SUM, 0},
};

enum { REQUESTS = countof(requests) };

static struct program_cache *cache_of(chorale_group *group)
{
    struct shared_programs *programs;
    MUST(group_programs(group, &programs) == STATUS_OK);
    return &programs->cache;
}

static uint64_t hash_request(uint64_t hash, chorale_group *group, const struct request *request, int turn)
{
    chorale_program program;
    OK(chorale_program_create(group, request->collective, request->spec, (uint64_t)turn, request->count, request->dtype,
                              request->op, request->room, &program));
    hash = hash_program(hash, &program);
    chorale_program_release(&program);
    return hash;
}

/* STEPS turns of all requests. */
struct series {
    chorale_group *group;
    bool forgets;
    uint64_t hash;
};

static void *hash_series(void *context)
{
    struct series *series = context;
    series->hash = HASH_START;
    for (int turn = 0; turn < STEPS; turn++)
        for (size_t k = 0; k < REQUESTS; k++) {
            if (series->forgets)
                *cache_of(series->group) = (struct program_cache){};
            series->hash = hash_request(series->hash, series->group, &requests[k], turn);
        }
    return nullptr;
}

/* Return the hash of a series, which two threads at once must get too. */
static uint64_t compare_series(chorale_group *group)
{
    struct series own = {.group = group}, other = {.group = group}, anew = {.group = group, .forgets = true};
    pthread_t thread;
    MUST(pthread_create(&thread, nullptr, hash_series, &other) == 0);
    hash_series(&own);
    MUST(pthread_join(thread, nullptr) == 0);
    hash_series(&anew);
    MUST(own.hash == anew.hash && other.hash == anew.hash);
    return anew.hash;
}

static void compares_calls(struct player *p)
{
    chorale_group *group = player_open(p);
    struct series refill = {.group = group};
    const uint64_t on_one_node = compare_series(group);
    hash_series(&refill);
    OK(chorale_place(group, 2));
    MUST(compare_series(group) != on_one_node);
    OK(chorale_close(group));
}

Test(library_programs, a_groups_kept_programs_equal_new_ones)
{
    cr_assert(players_run(5, -1, compares_calls));
}

static void counts_kept_calls(struct player *p)
{
    chorale_group *group = player_open(p);
    for (int turn = 0; turn < STEPS; turn++)
        for (size_t k = 0; k < REQUESTS; k++) {
            const size_t before = cache_of(group)->bytes;
            (void)hash_request(HASH_START, group, &requests[k], turn);
            MUST((cache_of(group)->bytes > before) == (turn < requests[k].period));
        }
    OK(chorale_close(group));
}

Test(library_programs, a_group_keeps_one_period_of_each_call)
{
    cr_assert(players_run(5, -1, counts_kept_calls));
}

/* The next call gets the kept steps, so it shows a mark in them. */
static void marks_kept_steps(struct player *p)
{
    enum { MARK = 12345, PERIOD = 2 };
    const struct program_key key = {
        .schedule = "one-peer-exponential", .turn = 1, .count = 200, .room = WIDE, .dtype = DTYPE_F32, .mixes = true};
    chorale_group *group = player_open(p);
    for (uint64_t turn = 0; turn < STEPS; turn++) {
        chorale_program program;
        OK(chorale_program_create(group, CHORALE_MIX, key.schedule, turn, key.count, CHORALE_F32, CHORALE_SUM, key.room,
                                  &program));
        MUST((program.step[0].count == MARK) == (turn > key.turn && turn % PERIOD == key.turn));
        chorale_program_release(&program);
        if (turn == key.turn)
            program_cache_find(cache_of(group), &key)->step[0].count = MARK;
    }
    OK(chorale_close(group));
}

Test(library_programs, a_mix_in_a_later_period_gets_the_kept_steps)
{
    cr_assert(players_run(3, -1, marks_kept_steps));
}
