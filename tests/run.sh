#!/usr/bin/env bash
# run.sh - sets up, builds the tests and runs them. docs/testing.md describes each step.
#
#   tests/run.sh [--all | --rest] [--jobs=N] [NAME...]
#
#   (nothing)  suites (without those labelled long), verify (1 to 16 workers), peers, plots, emulated, surface
#   --all      all suites, verify (1 to 130 workers), and every other step
#   --rest     like --all, without what the last plain run has passed in full; MPI, torch and CUDA may have been added since
#   NAME       only this step, or the suites whose names begin with it (algos, comm.test_fabric)
#   --jobs=N   suites that run at a time (default: cores)
#
# PYTHON selects the interpreter, and thus the torch (default: the first python3 on PATH that has the modules).
#
# The last line is "N passed, N failed, N skipped". Exits with 1 if a test failed, and with 2 for wrong usage.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cd "$root"
jobs=$(nproc)
quick=true
rest=false
# These suites check more when MPI, torch or CUDA is there, but report no skip without them.
changing=(comm.library experiments.install experiments.test_catalogue experiments.test_doctor)
record=build/plain.txt # the counts of the last plain run
quick_steps=(suites verify peers plots emulated surface)
all_steps=("${quick_steps[@]}" docs bandwidth studies sweep kills tolerate soak disk jobs hosts slurm cluster foreign
           verbs python torch add-algorithm newest asan tsan)
steps=()
suites=()
passed=0 failed=0 skipped=0
failures=()

usage() {
    printf 'run.sh: %s\n' "$1" >&2
    exit 2
}

for argument in "$@"; do
    case $argument in
    --all) quick=false ;;
    --rest) quick=false rest=true ;;
    --quick) quick=true ;;
    --jobs=[1-9]*) jobs=${argument#*=} ;;
    --help | -h)
        sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//;p}' "$0"
        exit 0
        ;;
    -*) usage "$argument: unknown: use --all, --rest, --jobs=N, names of steps or suites (see --help)" ;;
    base* | algos* | comm* | nn* | sim* | experiments*)
        suites+=("$argument")
        [[ " ${steps[*]-} " == *" suites "* ]] || steps+=(suites)
        ;;
    *)
        [[ " ${all_steps[*]} " == *" $argument "* ]] ||
            usage "$argument is no step or suite: use ${all_steps[*]}, or a suite such as comm.test_fabric"
        steps+=("$argument")
        ;;
    esac
done
if [[ ${#steps[@]} -gt 0 ]]; then
    quick=false
elif $quick; then
    steps=("${quick_steps[@]}")
else
    steps=("${all_steps[@]}")
fi

note() {
    printf 'tests: %s\n' "$1"
}

# count STEP PASSED FAILED SKIPPED
count() {
    passed=$((passed + $2)) failed=$((failed + $3)) skipped=$((skipped + $4))
    [[ $3 -eq 0 ]] || failures+=("$1")
    note "$1: $2 passed, $3 failed, $4 skipped ($((SECONDS - began)) s)"
    ! $quick || echo "step: $1: $2 passed, $3 failed, $4 skipped" >>"$record"
}

# complete KIND: with --rest, lists the suites or steps of which the last plain run passed every test.
complete() {
    ! $rest || [[ ! -f $record ]] || sed -n "s/^$1: \(.*\): [1-9][0-9]* passed, 0 failed, 0 skipped$/\1/p" "$record"
}

# ---- suites ----

# run_ctest STEP PRESET [options of ctest]: runs suites, prints failures and counts tests.
run_ctest() {
    local step=$1 folder=$root/build/$2 text
    shift 2
    local log=$folder/Testing/Temporary/LastTest.log junit=$folder/Testing/junit.xml
    rm -f "$log" "$junit" "$folder"/tests/*.tap
    ctest --test-dir "$folder" --output-on-failure --no-tests=error --output-junit "$junit" -j "$jobs" "$@" || true
    if [[ ! -f $log || ! -f $junit ]]; then
        count "$step" 0 1 0
        return
    fi
    text=$("$python" tests/count.py "$log" "$junit" "$step")
    head -n -1 <<<"$text"
    ! $quick || head -n -1 <<<"$text" >>"$record"
    # shellcheck disable=SC2046 # three numbers
    count "$step" $(tail -n 1 <<<"$text")
}

step_suites() {
    local pattern=. options=() left_out='\.sample$' name
    [[ ${#suites[@]} -eq 0 ]] || pattern=$(printf '|^%s' "${suites[@]//./\\.}") pattern=${pattern#|}
    for name in $(complete suites); do
        [[ " ${changing[*]} " == *" $name "* ]] || left_out+="|^${name//./\\.}\$"
    done
    if $quick; then
        options=(-LE long)
    elif [[ ${suites[*]-} != *.sample* ]]; then
        options=(-E "$left_out")
    fi
    run_ctest suites release -R "$pattern" ${options[@]+"${options[@]}"}
}

# Programs of tests/LAYER/PREFIX*.c as CMake targets, for the layers given.
programs() {
    local prefix=$1 layer source
    shift
    for layer in "$@"; do
        for source in tests/"$layer"/"$prefix"*.c; do
            [[ -f $source ]] && printf '%s_%s\n' "$layer" "$(basename "$source" .c)"
        done
    done
    true
}

# sanitized STEP PRESET PATTERN TARGET...
sanitized() {
    local step=$1 preset=$2 pattern=$3
    shift 3
    if ! experiments/setup.sh --preset="$preset" "${@/#/--target=}"; then
        count "$step" 0 1 0
        return
    fi
    run_ctest "$step" "$preset" -R "$pattern"
}

step_asan() {
    local targets readers=(formats odd images checkpoint loader data downloads released_data)
    mapfile -t targets < <(programs test_ base algos comm && printf '%s\n' nn_kernels_tests "${readers[@]/#/nn_test_}" &&
        basename -s .c tests/fuzz_*.c)
    LSAN_OPTIONS=suppressions=$root/tests/lsan.supp:print_suppressions=0 \
        sanitized asan asan "^(base|algos|comm)\.test_|^nn\.cuda\.test_(kernels|shim)|^nn\.test_($(IFS='|' && echo "${readers[*]}"))\$|\.fuzz_" \
        "${targets[@]}"
}

step_tsan() {
    local targets
    mapfile -t targets < <(programs plain_ base algos comm nn sim experiments)
    sanitized tsan tsan '\.plain_' "${targets[@]}"
}

# ---- the program ----

step_verify() {
    local upto=130 text
    $quick && upto=16
    if ! build/release/chorale verify --allreduce=all -n "1..$upto" --json >build/verify.json; then
        note "verify: chorale verify --allreduce=all -n 1..$upto fails: see build/verify.json"
    fi
    text=$("$python" - build/verify.json <<'PYTHON'
import json, sys
try:
    with open(sys.argv[1], encoding="utf-8") as file:
        rows = json.load(file)["results"]
except (ValueError, KeyError) as error:
    rows = [{"allreduce": "verify", "workers": 0, "ok": False, "reason": f"no results: {error}"}]
proved = [row for row in rows if row["ok"]]
wrong = [row for row in rows if not row["ok"] and not row.get("refused")]
for row in wrong[:20]:
    print(f"verify: {row['allreduce']} on {row['workers']} workers: {row.get('reason')}")
print(len(proved), len(wrong) or int(not proved), 0)
PYTHON
    )
    head -n -1 <<<"$text"
    # shellcheck disable=SC2046 # three numbers
    count verify $(tail -n 1 <<<"$text")
}

# A test script prints "N checks" in its last line.
script_test() {
    local step=$1 output=build/$1.log
    shift
    local code=0
    "$@" >"$output" 2>&1 || code=$?
    case $code in
    0)
        note "$step: $(tail -n 1 "$output")"
        count "$step" 1 0 0
        ;;
    77)
        note "$(tail -n 1 "$output")"
        count "$step" 0 0 1
        ;;
    *)
        tail -n 40 "$output"
        count "$step" 0 1 0
        ;;
    esac
}

experiments/setup.sh --target=tests
python=$(experiments/python.sh numpy matplotlib) || true
! $quick || : >"$record"
for step in "${steps[@]}"; do
    began=$SECONDS
    # A script that has passed is repeated only if it left something out. suites and verify have no log, and grow.
    if [[ -f build/$step.log ]] && grep -qx "$step" <<<"$(complete step)" && ! grep -qiP '(?<!\b0 )skip' "build/$step.log"; then
        continue
    fi
    case $step in
    suites | verify | asan | tsan) "step_$step" ;;
    peers) script_test peers "$python" tests/experiments/peers.py ;;
    surface) script_test surface "$python" tests/released/surface check build/release ;;
    emulated) script_test emulated "$python" tests/experiments/emulated.py build/release/chorale ;;
    plots) script_test plots "$python" tests/plots/run.py build/release/chorale ;;
    tolerate) script_test tolerate "$python" tests/system/tolerate.py build/release/chorale ;;
    docs) script_test docs "$python" tests/docs.py build/release ;;
    python) script_test python "$(experiments/python.sh torch)" tests/python/run.py build/release ;;
    bandwidth | studies | sweep | add-algorithm) script_test "$step" "tests/experiments/${step/-/_}.sh" ;;
    soak | foreign | newest | torch | verbs) script_test "$step" "tests/system/$step.sh" build/release ;;
    *) script_test "$step" "tests/system/$step.sh" build/release/chorale ;;
    esac
done
[[ ${#failures[@]} -eq 0 ]] || note "failed: ${failures[*]}"
note "$SECONDS s in all"
printf '%d passed, %d failed, %d skipped\n' "$passed" "$failed" "$skipped"
[[ $failed -eq 0 ]]
