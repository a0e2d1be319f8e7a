# scratch.sh - starts a test whose argument is a build folder: sets `root` and `build`, and enters an empty folder.
# shellcheck shell=bash disable=SC2034
set -Eeuo pipefail
trap 'echo "${0##*/}:$LINENO: failed: $BASH_COMMAND" >&2' ERR
shopt -s nullglob
unset CHORALE_MODULES CHORALE_LIBRARY CHORALE_ALLREDUCE CHORALE_WIRE DESTDIR PYTHONPATH

root=$(realpath "$(dirname "$0")/../..")
python=$("$root/experiments/python.sh" numpy matplotlib) || true
build=$(realpath "$1")
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
cd "$scratch"

# shows PATTERN COMMAND...: the command must succeed and print the pattern.
shows() {
    "${@:2}" >output 2>&1 && grep -q -e "$1" output && return
    printf 'expected %s from %s:\n%s\n' "$1" "${*:2}" "$(<output)" >&2
    exit 1
}

skip() {
    echo "skipped: $1"
    exit 77
}

skip_if_sanitized() {
    ! grep -q '^CHORALE_SANITIZE:STRING=.' "$build/CMakeCache.txt" || skip "other programs cannot load a sanitized library"
}

# has_manual FOLDER: it holds every page of docs/, also those in subfolders, and nothing that only builds the site.
has_manual() {
    diff <(cd "$root/docs" && find . -name '*.md' | sort) <(cd "$1" && find . -type f -o -empty | sort)
}

# This Python program prints "sum 3 6" on three workers.
python_sum='import array, chorale
with chorale.open() as group:
    x = array.array("i", [1, group.rank + 1])
    group.allreduce(x, "ring")
    print("sum %d %d" % tuple(x))'
