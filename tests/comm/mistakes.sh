#!/usr/bin/env bash
# mistakes.sh BUILD [PATCH...]: plants each mistake in a copy of the tree, and checks that 10,000 seeds find it.
# The default is all patches in bad_networks/mistakes.
patches=()
for patch in "${@:2}"; do
    patches+=("$(realpath "$patch")")
done
# shellcheck source=tests/base/scratch.sh
source "$(dirname "$0")/../base/scratch.sh"
[[ ${#patches[@]} -gt 0 ]] || patches=("$root"/tests/comm/bad_networks/mistakes/*.patch)

SEEDS=10000
mkdir tree
tar -C "$root" --exclude=./build --exclude=./results --exclude=./.git -cf - . | tar -C tree -xf -
cmake -S tree -B tree/build -DCMAKE_BUILD_TYPE=Release -DCHORALE_MPI=OFF -DCHORALE_ONEDNN=OFF >output
missed=0
for patch in "${patches[@]}"; do
    patch --silent --no-backup-if-mismatch -d tree -p1 <"$patch"
    cmake --build tree/build --parallel 2 --target comm_bad_networks >output || { cat output && exit 2; }
    code=0
    tree/build/tests/comm_bad_networks 0 "$SEEDS" >output || code=$?
    if [[ $code -eq 1 ]]; then
        echo "$(basename "$patch" .patch): $(sed -n '2p' output): $(sed -n '1s/.*VIOLATION: //p' output)"
    else
        echo "$(basename "$patch" .patch): NOT FOUND in $SEEDS seeds"
        missed=1
    fi
    patch --silent --no-backup-if-mismatch -d tree -p1 --reverse <"$patch"
done
exit "$missed"
