#!/usr/bin/env bash
# resume_release.sh BUILD COMMIT: builds the program of a release, and runs tests/system/resume_released.py with it.
# The program stays in BUILD-releases for the next run.
# shellcheck source=tests/base/scratch.sh
source "$(dirname "$0")/../base/scratch.sh"

release=$build-releases/$2
if [[ ! -x $release/build/release/chorale ]]; then
    git=(git -c safe.directory='*' -C "$root")
    "${git[@]}" cat-file -e "$2" 2>/dev/null || skip "this checkout lacks commit $2: run git fetch --unshallow"
    mkdir -p "$release"
    "${git[@]}" archive "$2" | tar -x -C "$release"
    shows Generating cmake -S "$release" -B "$release/build/release" -G Ninja -DCMAKE_BUILD_TYPE=Release -DCHORALE_CUDA=OFF \
        -DCHORALE_MPI=OFF -DCMAKE_C_COMPILER_LAUNCHER="$(type -P ccache || true)"
    CCACHE_BASEDIR=$release shows chorale cmake --build "$release/build/release" --target chorale
fi
"$python" "$root/tests/system/resume_released.py" "$release/build/release/chorale" "$build/chorale"
