#!/usr/bin/env bash
# newest.sh BUILD: builds the program with conda-forge's oneDNN 3, and runs it on libfabric 2. Its loss must match BUILD's.
# shellcheck source=tests/base/scratch.sh
source "$(dirname "$0")/../base/scratch.sh"

setting() {
    sed -n "s/^$1:[A-Z]*=//p" "$build/CMakeCache.txt"
}

libraries=$build-newest-libraries
newest=$build-newest # At the same depth as BUILD, so that ccache finds BUILD's objects.
type micromamba &>/dev/null || skip "install micromamba, which fetches oneDNN 3 and libfabric 2"
[[ -n $(setting DNNL_LIBRARY | sed /NOTFOUND/d) ]] || skip "BUILD has no oneDNN to compare with"
if [[ ! -f $libraries/complete ]]; then
    rm -rf "$libraries"
    timeout 600 micromamba create --yes --quiet --prefix "$libraries" --override-channels --channel conda-forge \
        'onednn=3.*=omp*' 'libfabric1=2' >output 2>&1 || skip "micromamba cannot fetch oneDNN 3 and libfabric 2: $(tail -n 1 output)"
    touch "$libraries/complete"
fi

# conda-forge's oneDNN needs the C++ library beside it. The run path to that folder also selects libfabric 2.
shows Generating cmake -S "$root" -B "$newest" -G Ninja -DCMAKE_BUILD_TYPE=Release -DCHORALE_CUDA=OFF -DCHORALE_MPI=OFF \
    -DCMAKE_C_COMPILER="$(setting CMAKE_C_COMPILER)" -DCMAKE_C_COMPILER_LAUNCHER="$(setting CMAKE_C_COMPILER_LAUNCHER)" \
    -DCHORALE_WERROR="$(setting CHORALE_WERROR)" -DDNNL_LIBRARY="$libraries/lib/libdnnl.so" -DDNNL_INCLUDE="$libraries/include" \
    -DCMAKE_EXE_LINKER_FLAGS="-Wl,-rpath-link,$libraries/lib"
CCACHE_BASEDIR=$root cmake --build "$newest" --target chorale | { grep -v '^\[[0-9]*/[0-9]*\] ' || true; }

training=(train -n 3 --transport=tcp --model=cnn --data=synthetic --image-size=28 --batch=4 --threads=1 --steps=3 --eval=never)
shows 'loss' "$build/chorale" "${training[@]}" --out=before
shows 'oneDNN 3\.' "$newest/chorale" doctor
for way in --transport=tcp --provider=shm; do
    shows 'libfabric 2\.' "$newest/chorale" bench -n 3 "$way" --allreduce=rhd --sizes=8,1K,3M --iters=2 --check
    grep -q ' 0 OK' output
done
shows 'libfabric 2\.' "$newest/chorale" "${training[@]}" --out=after
"$python" - <<'PYTHON'
import json, math
before, after = ([json.loads(line)["loss"] for line in open(f"{run}/metrics.jsonl")] for run in ("before", "after"))
assert len(before) == len(after) == 3, (before, after)
assert all(math.isclose(a, b, rel_tol=1e-4) for a, b in zip(before, after)), (before, after)
PYTHON
echo "5 checks"
