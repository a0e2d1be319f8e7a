#!/usr/bin/env bash
# run.sh - sets up, builds the tests and selects some for CTest. docs/testing.md describes the tiers and the steps.
#
#   tests/run.sh [--all | --rest | --gate] [OPTION...] [NAME...]
#
#   (nothing)      the quick tier, with sampled matrices; --quick means the same
#   --rest         the long tier, asan and tsan, with sampled matrices; also the quick tests that use MPI, torch or CUDA
#   --gate         the part of --rest that .ci/run has time for
#   --all          every test, with every combination
#   NAME           only this step, or the suites whose names begin with it (algos, comm.test_fabric); every combination.
#                  Builds only what these need. A part of a name runs its only match, or else lists the matches.
#   FILE           only the test that this file defines, such as tests/cli/test_plan.py
#   NAME::CASE     only this case of a Criterion suite or a Python file; the name of the case alone works too
#   --exactly      each NAME selects only the test of that name
#   --without=LABEL
#                  leaves out the tests with this label of tests/seconds.txt, such as expensive
#   --seed=N       samples the matrices with this seed (default: from the commit)
#   --jobs=N       cores to use (default: all)
#   --skips=FILE   counts a skip as a failure, unless FILE allows it (see .ci/skips.txt)
#   --passed=FILE  leaves out the tests that FILE lists, and adds those that pass
#
# PYTHON selects the interpreter, and thus the torch (default: the first python3 on PATH that has the modules).
#
# The last line is "N passed, N failed, N skipped". Exits with 1 if a test failed, and with 2 for wrong usage.
set -euo pipefail

usage() {
    printf 'run.sh: %s\n' "$1" >&2
    exit 2
}

jobs=$(nproc)
tier=quick seed='' skips='' record='' without=''
names=() exactly=()
for argument in "$@"; do
    case $argument in
    --all) tier=all ;;
    --rest) tier=rest ;;
    --gate) tier=gate ;;
    --quick) tier=quick ;;
    --exactly) exactly=(--exactly) ;;
    --jobs=[1-9]*) jobs=${argument#*=} ;;
    --seed=[0-9]*) seed=${argument#*=} ;;
    --without=?*) without=${argument#*=} ;;
    --skips=?*) skips=$(realpath -e "${argument#*=}") || exit 2 ;;
    --passed=?*) record=$(realpath -m "${argument#*=}") ;;
    --help | -h)
        sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//;p}' "$0"
        exit 0
        ;;
    -*) usage "$argument: unknown: use --all, --rest, --jobs=N, names of steps or suites (see --help)" ;;
    *) names+=("$argument") ;;
    esac
done
[[ $jobs$seed != *[^0-9]* && ${#seed} -le 9 ]] || usage "--jobs and --seed need a whole number of at most 9 digits"
[[ ${#names[@]} -eq 0 ]] || tier=named
called_in=$PWD
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# ---- select ----

presets=(release asan tsan)
selection=() targets=tests part=''
case $tier in
quick) presets=(release) selection=(-L '^quick$') ;;
rest) selection=(-L '^rest$') ;;
gate) selection=(-L '^gate$') part=_gate ;;
named)
    presets=() others=()
    for name in "${names[@]}"; do
        case $name in
        asan | tsan) presets+=("$name") ;;
        *) others+=("$name") ;;
        esac
    done
    if [[ ${#others[@]} -gt 0 ]]; then
        experiments/setup.sh --quiet --no-build
        command=("$(experiments/python.sh)" "$PWD/tests/names.py" "$PWD/build/release/tests/targets.txt")
        command+=(${exactly[@]+"${exactly[@]}"} "${others[@]}")
        chosen=$(cd "$called_in" && "${command[@]}")
        mapfile -t lines <<<"$chosen"
        presets=(release ${presets[@]+"${presets[@]}"}) selection=(-R "${lines[0]}") targets=${lines[1]}
        [[ -z ${lines[2]-} ]] || export CHORALE_TEST_CASE=${lines[2]} CRITERION_TEST_PATTERN=${lines[2]}
    fi
    ;;
esac

if [[ -z $seed && ($tier == quick || $tier == rest || $tier == gate) ]]; then
    commit=$(git -c safe.directory='*' rev-parse HEAD 2>/dev/null) || commit=0
    seed=$((16#${commit:0:5}))
fi
unset CHORALE_TEST_SAMPLE
[[ -z $seed ]] || export CHORALE_TEST_SAMPLE=$seed

# ---- run ----

note() {
    printf 'tests: %s\n' "$1"
}

# run_ctest PRESET TARGETS OPTION...: builds and runs the selected tests, and sets `counts` to passed, failed and skipped.
run_ctest() {
    local preset=$1 folder=build/$1 text wanted
    local junit=$PWD/$folder/Testing/junit.xml whole=100000000 # count.py needs all bytes of a test's output.
    read -ra wanted <<<"$2"
    shift 2
    counts=(0 1 0)
    experiments/setup.sh --preset="$preset" "${wanted[@]/#/--target=}" || return 0
    [[ ! -f $record ]] || set -- "$@" -E "^\$$(sed -n "s/^$preset \(.*\)/|^\1\$/p" "$record" | tr -d '\n')"
    [[ -z $without ]] || set -- "$@" -LE "^$without\$"
    # A test takes two slots, or one if it mostly waits. Without the spare slot, such a test would leave a core idle.
    local slots=$((2 * jobs + 1))
    rm -f "$junit" "$folder"/tests/*.tap
    ctest --test-dir "$folder" --output-on-failure --no-label-summary --output-junit "$junit" -j "$slots" \
        --test-output-size-passed $whole --test-output-size-failed $whole "$@" || true
    [[ -f $junit ]] || return 0
    text=$("$(experiments/python.sh)" tests/count.py "$junit" "$preset" "$skips" "$record")
    head -n -1 <<<"$text"
    [[ $text != "0 0 0" ]] || grep -qs "^$preset " "$record" || return 0 # An empty selection fails.
    read -ra counts < <(tail -n 1 <<<"$text")
}

# chorale's commands write no bytecode, so each of their many starts would compile the package again.
"$(experiments/python.sh numpy matplotlib)" -m compileall -q python/chorale &>/dev/null || true

passed=0 failed=0 skipped=0
for preset in "${presets[@]}"; do
    began=$SECONDS
    if [[ $preset == release ]]; then
        run_ctest release "$targets" ${selection[@]+"${selection[@]}"}
    else
        LSAN_OPTIONS=suppressions=$PWD/tests/lsan.supp:print_suppressions=0 run_ctest "$preset" "$preset${part}_tests" -L "^$preset$part\$"
    fi
    note "$preset: ${counts[0]} passed, ${counts[1]} failed, ${counts[2]} skipped ($((SECONDS - began)) s with the build)"
    passed=$((passed + counts[0])) failed=$((failed + counts[1])) skipped=$((skipped + counts[2]))
done
[[ -z $seed ]] || note "the matrices were sampled: repeat a test with tests/run.sh --seed=$seed NAME"
printf '%d passed, %d failed, %d skipped\n' "$passed" "$failed" "$skipped"
[[ $failed -eq 0 ]]
