#!/usr/bin/env bash
# compiler.sh BUILD - checks that setup.sh follows a change of the compiler, and keeps the user's settings.
# shellcheck source=tests/base/scratch.sh
source "$(dirname "$0")/../base/scratch.sh"

good=$(sed -n 's/^CMAKE_C_COMPILER:[A-Z]*=//p' "$build/CMakeCache.txt")
old=(/usr/bin/gcc-1[0-5])
[[ ${#old[@]} -gt 0 ]] || skip "needs a GCC before 16 in /usr/bin"
for entry in "$root"/*; do
    [[ $entry == "$root/build" ]] || ln -s "$entry" .
done
export CUDACXX=$PWD/absent # The search for CUDA takes long.
unset CC

# provide NAME COMPILER
provide() {
    mkdir -p "$1"
    printf '#!/bin/sh\nexec %s "$@"\n' "$2" >"$1/cc"
    chmod +x "$1/cc"
}

is_refused() {
    ! "$@" >refusal 2>&1 && shows 'needs GCC 16' cat refusal
}

# A user is told to get a newer compiler, and puts it first on PATH.
provide first "${old[0]}"
provide second "$good"
PATH=$PWD/first:$PATH is_refused experiments/setup.sh --no-build
PATH=$PWD/second:$PATH shows 'configured afresh' experiments/setup.sh --no-build

# The folder keeps that compiler and the user's settings, also when the old one is first on PATH again.
cmake --preset release -DCHORALE_MPI=OFF -DCUDNN_ROOT=/some/where >/dev/null
PATH=$PWD/first:$PATH shows 'ready' experiments/setup.sh --no-build
shows "^CMAKE_C_COMPILER:.*=$PWD/second/cc" cat build/release/CMakeCache.txt

# The compiler changes under the same path. Then CC names another one.
provide second "${old[0]}"
PATH=$PWD/second:$PATH is_refused experiments/setup.sh --no-build
provide third "$good"
CC=$PWD/third/cc shows 'configured afresh' experiments/setup.sh --no-build
shows '^CHORALE_MPI:BOOL=OFF' cat build/release/CMakeCache.txt
shows '^CUDNN_ROOT:.*=/some/where' cat build/release/CMakeCache.txt
