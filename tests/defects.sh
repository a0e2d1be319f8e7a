#!/bin/sh
# defects.sh - plants defects in algos/interpreter/progression.c, one at a time, and shows which suites notice.
#
# The executor, the verifier and the simulator share this interpreter, so each of their suites should detect a defect.
# For each defect, the script patches a copy of the tree with sed, then builds and runs the suites that can notice.
# The suites sample their matrices as in .ci/run, with the seed in CHORALE_TEST_SAMPLE or a random one.
#
#   tests/defects.sh [--first] [NAME...]      the named defects; default: all
#
#   --first  stops at the first suite that notices a defect
#
# Exit status: 0 on success, 1 if a suite misses a defect that it should detect, 2 if a patch no longer applies.
set -u
[ "${1-}" != --help ] || exec sed -n '2,/^set /s/^# \{0,1\}//p' "$0"

first=false
case ${1-} in
--first) first=true && shift ;;
esac
export CHORALE_TEST_SAMPLE="${CHORALE_TEST_SAMPLE:-$$}"
echo "CHORALE_TEST_SAMPLE=$CHORALE_TEST_SAMPLE"
root=$(CDPATH='' cd -- "$(dirname -- "$0")/.." && pwd)
copy=$(mktemp -d "${TMPDIR:-/tmp}/chorale-defects.XXXXXX")
trap 'rm -rf "$copy"' EXIT
trap 'exit 130' INT TERM
suites="algos_test_verify comm_test_executor sim_test_engine"

# name @ sed command @ suites that can't notice
#
# Some suites can't detect some defects:
# - The simulator moves no data, so reading the wrong buffer (stale-input, no-tail) does not change its times.
#   Neither does no-write-after-read: in the catalogue's schedules, a send ends when the overwriting message arrives.
# - The executor and the simulator match segments by sequence number. Reordered sends and receives beyond the window
#   therefore still match, and only use more memory.
defects() {
    cat <<'LIST'
always-clear@/^static bool clear(/,/^}/s/return false;/return true;/@
off-by-one@s/other->done > (end - 1/other->done >= (end - 1/@
no-write-after-read@s/^           overlap(&a->hazard\[READS\], &b->hazard\[WRITES\]);/           a == NULL;/@sim_test_engine
covered-too-soon@s/^    if (contains(&other->hazard\[WRITES\], &live->hazard\[READS\])/    if (live != NULL || contains(\&other->hazard[WRITES], \&live->hazard[READS])/@sim_test_engine
stale-input@s/\*storage = STORAGE_INPUT;/*storage = STORAGE_VECTOR;/@sim_test_engine
no-tail@/^static enum status load_tail(/,/^}/s/if (p->written == nullptr)/if (p != NULL)/@sim_test_engine
sends-out-of-order@s/^    \*begins = .*$/    *begins = sends || *assigned == channel->recv_begun;/;s/return channel->send_begun == live->sequence + live->begun;/return true;/@comm_test_executor sim_test_engine
no-window@s/channel->recv_begun - channel->recv_done >= p->params.window/p->params.window == 0/@comm_test_executor sim_test_engine
numbers-twice@s/\*assigned += live->segments;/*assigned += 1;/@
lost-round@s/^    p->round++;/    p->round += p->round + 2 == p->shape->rounds ? 2 : 1;/@
finished-early@s/return all_loaded(p) && p->alive == 0;/return all_loaded(p);/@
receives-never-done@s/^    channel->recv_done++;/    channel->recv_done += p == NULL;/@
no-wake-up@/^static void wake_waiters(/,/^}/s/while (activity != NONE)/while (activity != NONE \&\& p == NULL)/@
LIST
}

build() {
    CCACHE_BASEDIR=$copy/tree cmake --build "$copy/tree/build/release" --target "$1" >"$copy/build.log" 2>&1 || {
        tail -n 20 "$copy/build.log" >&2
        return 1
    }
}

# Prints "noticed" when the suite fails, crashes or hangs.
judge() {
    program=$(find "$copy/tree/build" -type f -name "$1" | head -n 1)
    if timeout -k 5 300 "$program" --fail-fast --jobs=1 --timeout 60 >"$copy/run.log" 2>&1; then
        echo missed
    else
        echo noticed
    fi
}

mkdir "$copy/tree" && (cd "$root" && tar -cf - --exclude=./build --exclude=./.git --exclude=./results --exclude=__pycache__ .) |
    tar -xf - -C "$copy/tree" || exit 2
if ! cmake -S "$copy/tree" -B "$copy/tree/build/release" -G Ninja -DCMAKE_BUILD_TYPE=Release -DCHORALE_CUDA=OFF \
    -DCMAKE_C_COMPILER_LAUNCHER="$(command -v ccache)" >"$copy/build.log" 2>&1; then
    echo "defects.sh: can't configure the tree" >&2
    exit 2
fi
for suite in $suites; do
    if ! build "$suite" || [ "$(judge "$suite")" != missed ]; then
        echo "defects.sh: $suite fails without any defect" >&2
        exit 2
    fi
done

good="$copy/progression.c"
target="$copy/tree/algos/interpreter/progression.c"
cp "$target" "$good"
failed=0
printf '%-20s' defect
for suite in $suites; do printf ' %-20s' "$suite"; done
echo
defects >"$copy/list"
while IFS='@' read -r name command blind <&3; do
    case " $* " in *" $name "* | "  ") ;; *) continue ;; esac
    sed "$command" "$good" >"$target"
    if cmp -s "$good" "$target" || ! build "${suites%% *}"; then
        echo "defects.sh: $name no longer applies: change its sed command" >&2
        exit 2
    fi
    printf '%-20s' "$name"
    for suite in $suites; do
        case " $blind " in
        *" $suite "*) verdict="can't notice" ;;
        *) build "$suite" && verdict=$(judge "$suite") || exit 2 ;;
        esac
        [ "$verdict" != missed ] || failed=1
        printf ' %-20s' "$verdict"
        [ "$first $verdict" != "true noticed" ] || break
    done
    echo
done 3<"$copy/list"
exit $failed
