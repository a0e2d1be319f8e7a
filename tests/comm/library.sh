#!/bin/bash
# library.sh BUILD VERSION - checks the symbols of libchorale.so, and starts a program under each installed launcher.
set -euo pipefail
export LC_ALL=C OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1
build=$1 version=$2
source=$(dirname "${BASH_SOURCE[0]}")/../../comm/library
worker=$build/tests/comm_worker_library

listed=$(grep -oE 'chorale_[a-z_]+' "$source/chorale.map" | sort)
diff <(echo "$listed") <(grep -oP '^(?!typedef)[a-z][a-z_ *]+\Kchorale_\w+(?=\()' "$source/chorale.h" | sort)
diff <(echo "$listed") <(nm -D --defined-only "$build/libchorale.so" | awk '$2 != "A" { print $3 }' |
    sed 's/@@CHORALE_0[.0-9]*$//; t; s/$/ has no version/' | sort)
[[ $(readelf -d "$build/libchorale.so") == *'soname: [libchorale.so.0]'* ]]
${CC:-cc} -std=c99 -pedantic-errors -fsyntax-only -x c "$source/chorale.h"

# expect EXIT_CODE LINES PATTERN COMMAND...
expect() {
    local output code=0
    output=$("${@:4}" </dev/null) || code=$?
    [[ $code == "$1" && $(grep -c "$3" <<<"$output") == "$2" ]] && return
    echo "${*:4}: expected exit $1 and $2 times '$3', but got exit $code and: $output" >&2
    exit 1
}

three="$version: sum 7, second group usage"
expect 0 1 "$version: sum 1, second group ok" "$worker"
expect 0 3 "$three" "$build/chorale" run -n 3 -- "$worker"
# The launcher leaves the workers one second to print the cause, which they can miss on a crowded machine.
aborts() (
    expect 1 3 'rank 1 on .*: no data$' "$build/chorale" run -n 3 -- "$worker" 'no data'
)
aborts || aborts || aborts
if command -v mpiexec.mpich >/dev/null; then
    expect 0 3 "$three" mpiexec.mpich -n 3 "$worker"
else
    echo "skipped PMI-1: MPICH is not installed"
fi
if command -v mpirun.openmpi >/dev/null && [[ -f $build/chorale-bootstrap-pmix.so ]]; then
    expect 0 3 "$three" mpirun.openmpi --oversubscribe -n 3 "$worker"
else
    echo "skipped PMIx: Open MPI or the PMIx module is missing"
fi
