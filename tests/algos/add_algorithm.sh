#!/usr/bin/env bash
# Checks that one file and one catalogue line add an algorithm, a training method or a graph to all commands.
# The test adds the manual's examples, a ring, DES-LOC, a tree graph and a gathering to a copy of the sources. Wrong
# entries follow.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
checks=0

# shows NAME PATTERN COMMAND...: the command succeeds and prints the pattern.
shows() {
    local what=$1 pattern=$2 output
    shift 2
    output=$("$@" 2>&1) || { printf 'add_algorithm: %s fails: %s\n%s\n' "$what" "$*" "$output" >&2; exit 1; }
    grep -qE "$pattern" <<<"$output" || { printf 'add_algorithm: %s: no %s in:\n%s\n' "$what" "$pattern" "$output" >&2; exit 1; }
    checks=$((checks + 1))
}

# fails COMMAND...: the command exits with an error, but does not crash.
fails() {
    local code=0
    "$@" || code=$?
    ((code == 1 || code == 2))
}

# tar returns 1 if another test adds one of the excluded folders meanwhile.
{ tar -C "$root" --exclude=./build --exclude=./results --exclude=./.git --exclude=__pycache__ -cf - . || [[ $? -eq 1 ]]; } |
    tar -C "$copy" -xf -
cd "$copy"

cat >algos/algorithms/reversed_ring.c <<'C'
/* reversed_ring.c - the ring the other way around, for this test. Worker r owns chunk r-1 after p-1 rounds. */
#include "algos/schedule.h"

static enum status reversed_shape(const struct shape_request *request, struct shape *shape)
{
    (void)request;
    shape->chunks = (uint32_t)shape->workers;
    shape->split = shape->chunks - 1;
    shape->rounds = 2 * shape->split;
    return STATUS_OK;
}

static enum status reversed_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const uint32_t p = (uint32_t)shape->workers, r = (uint32_t)rank, half = shape->split, t = round % half;
    const int next = (int)((r + p - 1) % p), previous = (int)((r + 1) % p);
    if (round < half) {
        TRY(emit_send(sink, next, (r + t) % p, 1));
        return emit_recv_reduce(sink, previous, (r + t + 1) % p, 1, round == half - 1);
    }
    TRY(emit_send(sink, next, (r + p - 1 + t) % p, 1));
    return emit_recv(sink, previous, (r + t) % p, 1);
}

static int reversed_owner(const struct shape *shape, uint32_t chunk)
{
    return (int)((chunk + 1) % (uint32_t)shape->workers);
}

const struct algorithm algorithm_reversed_ring = {
    .name = "reversed-ring",
    .aliases = "",
    .summary = "the ring the other way around",
    .source = "this test",
    .traits = TRAIT_ANY_SIZE | TRAIT_HALVES | TRAIT_EQUAL_BITS,
    .shape = reversed_shape,
    .emit = reversed_emit,
    .owner = reversed_owner,
};
C
sed -i 's/^ALGORITHM(ring)$/&\nALGORITHM(reversed_ring)/' algos/catalogue.def

# Each C block of the two pages names its file in its first line. All files and catalogue lines go in first, to save builds.
awk '/^```/ { code = $0 == "```c"; file = ""; next } code && !file { file = $2 } code { print >file }' docs/tutorial.md docs/plugins.md
manual=$(awk '/^<!-- needs: a rebuild/ { code = 1; getline; next } /^```/ { code = 0 } code' docs/plugins.md)
adding='(catalogue|codec)[.]def|^cp '
bash -ec "$(grep -E "$adding" <<<"$manual")"
cp examples/plugins/collect.c algos/algorithms/
sed -i 's/^ALGORITHM(ring)$/&\nALGORITHM(collect)/' algos/catalogue.def

cat >algos/methods/des_loc.c <<'C'
/* des_loc.c - averages the parameters and the optimizer's two moments every K, 3K and 6K steps. */
#include "algos/methods/common.h"

static const struct option options[] = {
    {.key = "inner", .type = OPTION_SPEC, .default_text = "ring", .help = "allreduce algorithm"},
    STEPS_OPTION("period", "2", 1, "interval between means of the parameters"),
    {.key = NULL},
};

static void step(const struct moment *now, struct script *script)
{
    const uint64_t k = count_of(now->options, "period");
    emit_pass(script);
    emit_update(script, PARAMETERS, GRADIENT);
    if (ends_round(now, 0, k))
        emit_exchange(script, PARAMETERS, "inner", now->step);
    if (ends_round(now, 0, 3 * k))
        emit_exchange(script, MOMENTUM, "inner", now->step);
    if (ends_round(now, 0, 6 * k))
        emit_exchange(script, SQUARES, "inner", now->step);
}

static enum status setup(const struct option_values *values, struct cycle *cycle)
{
    cycle->period = 6 * count_of(values, "period");
    return STATUS_OK;
}

const struct method method_des_loc = {
    .name = "des-loc",
    .aliases = "",
    .summary = "local steps; optimizer state is averaged less often",
    .source = "arXiv:2505.22549",
    .options = options,
    .step = step,
    .setup = setup,
};
C
sed -i 's/^METHOD(gossip)$/&\nMETHOD(des_loc)/' algos/catalogue.def

cat >algos/graphs/heap.c <<'C'
/* heap.c - a binary tree in which every edge has the weight 1/4. */
#include "algos/graph.h"

static void heap_row(const struct graph_instance *graph, int vertex, uint64_t turn, struct graph_row *row)
{
    (void)turn;
    if (vertex > 0)
        row_add(row, (vertex - 1) / 2, 0.25);
    for (int child = 2 * vertex + 1; child <= 2 * vertex + 2 && child < graph->vertices; child++)
        row_add(row, child, 0.25);
}

const struct graph graph_heap = {
    .name = "heap",
    .aliases = "",
    .summary = "the parent and the children in a binary tree",
    .source = "this test",
    .traits = GRAPH_DOUBLY_STOCHASTIC | GRAPH_SYMMETRIC | GRAPH_STATIC,
    .row = heap_row,
};
C
sed -i 's/^GRAPH(random_matching)$/&\nGRAPH(heap)/' algos/catalogue.def

cat >algos/gatherings/next.c <<'C'
/* next.c - a worker visits the one with the next rank. */
#include "algos/gathering.h"

static double next_gather(const struct gathering_input *now, enum attendance *attends)
{
    for (int k = 0; k < now->arrivals; k++) {
        const int rank = now->arrived[k].rank, next = (rank + 1) % now->workers;
        if (now->worker[next].free) {
            attends[next] = ATTENDS_VISITED;
            attends[rank] = ATTENDS_ARRIVED;
            break;
        }
    }
    return 0;
}

const struct gathering gathering_next = {
    .name = "next", .summary = "the next rank", .source = "this test", .style = GATHERS_VISITED, .gather = next_gather};
C
sed -i 's/^GATHERING(pair)$/&\nGATHERING(next)/' algos/catalogue.def

# With the flags of the tree's own build, ccache has most objects already.
werror=$(sed -n 's/^CHORALE_WERROR:BOOL=//p' "$root/build/release/CMakeCache.txt" 2>/dev/null) || true
export CCACHE_BASEDIR=$copy
cmake --preset release -DCHORALE_CUDA=OFF -DCHORALE_WERROR="${werror:-OFF}" \
    -DCMAKE_C_COMPILER_LAUNCHER="$(type -P ccache || true)" >/dev/null
shows "the manual's commands" 'Passing: 1' env PATH="$PWD/build/release:$PATH" bash -ec "$(grep -vE "$adding" <<<"$manual")"
shows "the manual's sweep" 'mine.*mynet|mynet.*mine' cat results/mynet/runs.csv
chorale=build/release/chorale
shared=(--profile=experiments/profiles/p100-fp32.txt --platform=experiments/platforms/fdr-4gpu.txt)

shows list '^ +reversed-ring' "$chorale" list
shows verify 'reversed-ring +33 of 33 worker counts proved' "$chorale" verify --allreduce=reversed-ring -n 1..33
shows "verify, as part of all" 'reversed-ring +9 of 9' "$chorale" verify --allreduce=all -n 1..9
shows "verify, as part of a hierarchy" '1 of 1' "$chorale" verify --allreduce=hierarchical:intra=reversed-ring -n 8 --nodes=2x4
shows bench '"allreduce": *"reversed-ring"' "$chorale" bench --allreduce=reversed-ring -n 2 --sizes=4096..4096 --iters=3 --check --json
shows sim 'reversed-ring' "$chorale" sim train --allreduce=reversed-ring -n 8 "${shared[@]}"
shows train '"allreduce": *"reversed-ring"' "$chorale" train --allreduce=reversed-ring -n 2 --model=cnn --image-size=28 \
    --batch=8 --steps=3 --eval=never --out=build/train --json
shows explain 'reversed-ring' "$chorale" explain --allreduce=reversed-ring -n 4
shows "the tutorial's algorithm" 'mine +32 of 32 worker counts proved' "$chorale" verify --allreduce=mine -n 1..32
shows "the example with scratch buffers" 'collect +16 of 16 worker counts proved' "$chorale" verify --allreduce=collect -n 1..16

train=(train -n 3 --model=cnn --image-size=28 --batch=4 --steps=13 --optimizer=adamw --eval=never --json)
shows "list of methods" '^ +des-loc' "$chorale" list
shows "a study" '"steps": 9' env PYTHONDONTWRITEBYTECODE=1 "$chorale" study --program="$chorale" --allreduce=des-loc -n 3 \
    --steps=9 --score=training_loss --dry-run --json -- --model=cnn --data=synthetic --image-size=8 --batch=2
shows "the library that PyTorch loads" 'des-loc' grep -a -o des-loc build/release/libchorale.so.0
shows "list of graphs" '^ +heap' "$chorale" list
shows "verify, as one of all methods" 'des-loc +1 of 1' "$chorale" verify --allreduce=methods -n 6
shows "explain a method" 'squares = mean\(squares\) by ring' "$chorale" explain --allreduce=des-loc -n 4
shows "explain a graph" '^gap +0\.25 ' "$chorale" explain --allreduce=gossip:graph=heap -n 3
for spec in des-loc gossip:graph=heap; do
    shows verify "$spec +33 of 33 worker counts passed" "$chorale" verify --allreduce="$spec" -n 1..33
    shows sim "$spec" "$chorale" sim train --allreduce="$spec" -n 16 "${shared[@]}"
    shows train "\"allreduce\": *\"$spec\"" "$chorale" "${train[@]}" --allreduce="$spec" --out="build/${spec%:*}"
done
shows "a live run" '"passes_per_s"' "$chorale" "${train[@]}" --allreduce=gossip:graph=next --out=build/live
shows "its repeat" "$(grep -A1 parameter_hash build/live/summary.json | grep -oE '"[0-9a-f]{16}"')" \
    "$chorale" "${train[@]}" --allreduce=gossip:graph=next --meetings=build/live/meetings.txt --out=build/repeat
cmake --build build/release --target algos_test_verify_method algos_test_graphs algos_test_verify algos_test_export >/dev/null
suites=build/release/tests
shows "the suite of methods" 'checking des-loc' "$suites/algos_test_verify_method" --verbose --filter='*/every_method*'
shows "the declared traits" 'Passing: 1' "$suites/algos_test_verify" --filter='*/algorithms_declare*'
shows "export and import" 'Passing: 1' "$suites/algos_test_export" --filter='*/round_trips_every*'
shows "the suite of graphs" 'Failing: 0' "$suites/algos_test_graphs"

# Three wrong methods, each one edit away from a right one. The wrong graph has weights that sum to more than 1.
sed -i 's/{-rate, DELTA}, {-rate \* mu/{rate, DELTA}, {rate * mu/' algos/methods/diloco.c
sed -i 's/emit_debias(/emit_copy(/' algos/methods/sgp.c
sed -i 's/^    emit_pass(script);/& emit_combine(script, GRADIENT, {now->workers, GRADIENT});/' algos/methods/des_loc.c
sed -i 's/row_add(row, child, 0.25);/&\n    row->self = 1;/' algos/graphs/heap.c

cat >algos/algorithms/forgetful.c <<'C'
/* forgetful.c - a wrong algorithm that bench --check must detect. */
#include "algos/schedule.h"

static enum status forgetful_shape(const struct shape_request *request, struct shape *shape)
{
    (void)request;
    shape->chunks = 1;
    shape->rounds = 1;
    return STATUS_OK;
}

/* Each worker receives only its neighbour's vector. */
static enum status forgetful_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    (void)round;
    TRY(emit_send(sink, (rank + 1) % shape->workers, 0, 1));
    return emit_recv_reduce(sink, (rank + shape->workers - 1) % shape->workers, 0, 1, true);
}

const struct algorithm algorithm_forgetful = {.name = "forgetful",
                                              .aliases = "",
                                              .summary = "wrong for more than two workers",
                                              .source = "this test",
                                              .traits = TRAIT_ANY_SIZE,
                                              .shape = forgetful_shape,
                                              .emit = forgetful_emit};
C
sed -i 's/^ALGORITHM(ring)$/&\nALGORITHM(forgetful)/' algos/catalogue.def

# Two mistakes: an op that bypasses emit_op(), and a fixed number of classes.
sed -i 's/emit_op(sink, /sink->op(sink, \&/' algos/algorithms/collect.c
sed -i 's/build->model->classes/3/' nn/models/mynet.c

experiments/setup.sh --quiet --target=chorale
one_step=(train --data=synthetic --image-size=8 --batch=2 --steps=1 --eval=never --json)
shows "too few outputs" 'build->model->classes' fails "$chorale" "${one_step[@]}" --model=mynet --out=build/mynet
shows "an op without a weight" 'weight must be 1.*emit_op' fails "$chorale" verify --allreduce=collect -n 3

# Every worker detects the error, but none may abort the job before rank 0 has printed the table.
for _ in {1..10}; do
    output=$("$chorale" bench --allreduce=forgetful -n 4 --sizes=64 --iters=1 --check 2>&1) && { printf 'add_algorithm: a wrong sum passes\n' >&2; exit 1; }
    grep -q 'Out of bounds values : 244 FAILED' <<<"$output" && grep -q 'rank 0 .* rows are wrong' <<<"$output" ||
        { printf 'add_algorithm: the table is cut off:\n%s\n' "$output" >&2; exit 1; }
done
checks=$((checks + 1))

# refused SPEC PATTERN: verify, sim and train all fail with the pattern.
refused() {
    shows "refusal by verify" "$2" fails "$chorale" verify --allreduce="$1" -n 3
    shows "refusal by sim" "$2" fails "$chorale" sim train --allreduce="$1" -n 16 "${shared[@]}"
    shows "refusal by train" "$2" fails "$chorale" "${train[@]}" --allreduce="$1" --out="build/wrong-${1%:*}"
}
refused diloco 'diloco: check "direction" fails'
refused sgp:order=overlapped 'sgp: check "rest" fails'
refused des-loc 'des-loc: check "scale" fails'
refused gossip:graph=heap 'heap.*(sum|stochastic)'
printf '%d checks\n' "$checks"
