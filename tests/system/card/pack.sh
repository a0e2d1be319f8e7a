#!/usr/bin/env bash
# pack.sh - packs card.sh for a GPU machine that has no compiler and no network. That machine needs Python with
# matplotlib, and NVIDIA's libraries for CUDA 13, which come with PyTorch or with chorale's extra `cuda`.
#
#   tests/system/card/pack.sh WHEEL ARCHIVE.tar.xz [DATA]
#
# WHEEL comes from packaging/manylinux.sh. Run this script in the same environment, and with the same CMAKE_ARGS.
# DATA is a folder with CIFAR-10 or a part of it, for the part `learning`. The archive also gets the test suites, with
# the system's Criterion, so they need a glibc about as new as this machine's.
set -euo pipefail
if [[ $# -lt 2 || $# -gt 3 ]]; then
    sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//;p}' "$0"
    [[ ${1-} == --help ]] && exit 0 || exit 2
fi

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
root=$(realpath "$here/../../..")
wheel=$1 archive=$2 data=${3-}
most_mib=30
build=$root/build/card
programs=(tests/nn/cuda/nn_test_{cuda,dnn_gpu,kernels_gpu} experiments/bench_device_costs)
: "${CONDA_PREFIX:?activate the environment of environment.yml first}"
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
stage=$scratch/chorale-card
mkdir -p "$stage"/{card,lib}

# The suites are built like the wheel, so that they share its oneDNN. conda has no Criterion, and its compiler must see
# nothing else of the system.
criterion=$build/criterion
mkdir -p "$criterion"
ln -sf "$(/usr/bin/pkg-config --variable=includedir criterion)/criterion" "$criterion/"
ln -sf "$(/usr/bin/pkg-config --variable=libdir criterion)/libcriterion.so" "$criterion/"
printf '%s\n' 'Name: criterion' 'Description:' 'Version: 2' "Cflags: -I$criterion" \
    "Libs: -L$criterion -lcriterion -Wl,--allow-shlib-undefined" >"$criterion/criterion.pc"
read -ra settings <<<"${CMAKE_ARGS-} -DCMAKE_BUILD_TYPE=Release -DCHORALE_CUDA=ON -DCHORALE_SELF_CONTAINED=ON -DCHORALE_MPI=OFF"
PKG_CONFIG_PATH=$criterion cmake -S "$root" -B "$build" -G Ninja "${settings[@]}"
CCACHE_BASEDIR=$root cmake --build "$build" --target card_programs

python3 -m pip install --quiet --no-deps --no-compile --target="$stage/site" "$wheel"
rm -r "${stage:?}/site/bin" # Its script names this machine's interpreter.
cp "$here/../card.sh" "$stage/"
cp "$here"/*.py "$stage/card/"
[[ -z $data ]] || cp -rL --no-preserve=mode "$data" "$stage/data"
for program in "${programs[@]}"; do
    install -D --strip "$build/$program" "$stage/build/$program"
done

# Take the suites' libraries along, except those of glibc and of NVIDIA. The wheel has some, under longer names.
(cd "$build" && ldd "${programs[@]}") | awk '$2 == "=>" { print $1, $3 }' | sort -u |
    grep -vE '^(lib(c|m|dl|rt|pthread|resolv|anl|util)[.]so|libcu(da|blas|dnn)|/)' |
    while read -r name path; do
        if bundled=$(cd "$stage/lib" && compgen -G "../site/chorale.libs/${name%%.so*}-*"); then
            ln -sf "$bundled" "$stage/lib/$name"
        else
            install --strip "$path" "$stage/lib/$name"
        fi
    done

tar -C "$scratch" --owner=0 --group=0 -cf - chorale-card | xz --threads=0 >"$archive"
mib=$((($(stat -c %s "$archive") + (1 << 20) - 1) >> 20))
[[ $mib -le $most_mib ]] || { echo "pack.sh: $archive has $mib MiB, more than $most_mib: use less DATA" >&2 && exit 1; }
echo "$archive: $mib MiB. On the GPU machine: tar -xf $(basename "$archive") && chorale-card/card.sh"
