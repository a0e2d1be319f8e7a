#!/usr/bin/env bash
# installed.sh - installs the last commit in every way, removes the checkout, and lets each installation train ResNet-50.
# An unprivileged user builds and runs everything. Only `.ci/run all` runs it: it downloads 4 GB and compiles for 15 minutes.
#
#   tests/system/installed.sh [--keep=FOLDER] [FORM...]
#
#   conda          experiments/setup.sh in the environment of environment.yml; then bench over tcp, and a training
#   wheel          the wheel of manylinux.sh, in a bare root that has only Python; also through a launcher without environment
#   gpu            that wheel beside PyTorch for CUDA 13; there also card.sh's archive and the notebook, on the fake device
#   pip            pip install git+file://...
#   prefix         cmake --install
#   deb            the Debian packages, installed by apt in the bare root
#   --keep=FOLDER  keeps the downloads, the compiler cache and the logs there, for the next run
#
# Needs root on Debian, the packages of experiments/setup.sh --ci, debootstrap, micromamba, and a network.
# The forms wheel and gpu also need the CUDA toolkit 13.0.
# shellcheck disable=SC2016,SC2317 # Inner shells expand the quoted commands, and step() calls the functions.
set -euo pipefail
[ "${1-}" != --help ] || exec sed -n '2,/^# shellcheck/{/^# shellcheck/d;s/^# \{0,1\}//p}' "$0"

root=$(realpath "$(dirname "$0")/../..")
work='' forms=() failed=()
for argument in "$@"; do
    case $argument in
    --keep=?*) work=$(realpath -m "${argument#*=}") ;;
    conda | wheel | gpu | pip | prefix | deb) forms+=("$argument") ;;
    *) echo "installed.sh: $argument: unknown: use --keep=FOLDER, conda, wheel, gpu, pip, prefix or deb" >&2 && exit 2 ;;
    esac
done
[[ ${#forms[@]} -gt 0 ]] || forms=(conda wheel gpu pip prefix deb)
if [[ $(id -u) -ne 0 ]] || ! type debootstrap micromamba git &>/dev/null; then
    echo "skipped: needs root, debootstrap, micromamba and git"
    exit 77
fi
if [[ -z $work ]]; then
    work=$(mktemp -d)
    trap 'rm -rf --one-file-system "$work"' EXIT
fi
run=$work/installed # Everything else in $work serves the next run, too.
bare=$run/bare
nobody=(setpriv --reuid=65534 --regid=65534 --clear-groups)
smallest=(--modes=measured --allreduce=ring --workers=2 --image-size=32 --batch=2 --steps=2 --timing-skip=1 --cell-seconds=1)

user() {
    "${nobody[@]}" env -u PYTHON -u PYTHONPATH -u LD_LIBRARY_PATH -u MAMBA_ROOT_PREFIX -u XDG_CACHE_HOME HOME="$work/home" \
        PATH="$work/home/bin:/usr/local/bin:/usr/bin:/bin:/usr/local/cuda/bin" TMPDIR="$run/tmp" CCACHE_BASEDIR="$run" \
        CMAKE_C_COMPILER_LAUNCHER="$(type -P ccache)" "$@"
}

# in_bare COMMAND...: runs in the bare root, whose mounts end with the command.
in_bare() {
    unshare --mount bash -ec 'mount -t proc proc "$0/proc"; mount --rbind /sys "$0/sys"; mount --rbind /dev "$0/dev"
        exec env -i PATH=/usr/sbin:/usr/bin HOME=/tmp LANG=C.UTF-8 chroot "$0" env -C /tmp "$@"' "$bare" "$@"
}

# step NAME COMMAND...: runs a command into a log, and prints the end of the log if it fails.
step() {
    local name=$1 began=$SECONDS code
    shift
    set +e
    (set -ex && "$@") >"$work/$name.log" 2>&1 </dev/null
    code=$?
    set -e
    [[ $code -eq 0 ]] || { failed+=("$name") && tail -n 30 "$work/$name.log"; }
    echo "$name: $([[ $code -eq 0 ]] && echo ok || echo FAILED) ($((SECONDS - began)) s)"
}

# trained FOLDER: the sweep has trained ResNet-50 on two workers, and has written its figure and its report.
trained() {
    user python3 - "$1/runs.csv" <<'PYTHON'
import csv, math, sys
(row,) = (row for row in csv.DictReader(open(sys.argv[1])) if row["allreduce"] == "ring" and row["workers"] == "2")
assert (row["model"], row["mode"], row["status"]) == ("resnet50", "measured", "ok"), row
assert math.isfinite(float(row["loss"])) and float(row["bytes_sent_per_step"]) > 4 * 23e6, row
PYTHON
    [[ $(head -c 4 "$1/efficiency.png") == ?PNG ]]
    grep -q '</html>' "$1/report.html"
}

# draws_and_submits RUNNER... CHORALE: the command draws a sweep, and its batch jobs find the sweep and the package.
draws_and_submits() {
    "${@:1:$#-1}" bash batch_job.sh "${@: -1}"
    "$@" plot results/batch -o results/batch/figure.pdf
    "${@:1:$#-1}" rm -r results/batch
}

# ---- with the checkout ----

in_conda() {
    if ! cmp -s checkout/environment.yml "$work/home/conda/environment.yml"; then
        rm -rf "$work/home/conda"
        user micromamba create --yes --quiet --prefix "$work/home/conda" --file checkout/environment.yml
        cp checkout/environment.yml "$work/home/conda/"
    fi
    user micromamba run --prefix "$work/home/conda" "$@"
}

make_conda() {
    user git clone --quiet checkout checkout-conda
    in_conda cmake -S checkout-conda --preset release -DCHORALE_CUDA=OFF # The host's toolkit is no part of the environment.
    in_conda checkout-conda/experiments/setup.sh
    local program=checkout-conda/build/release/chorale
    [[ $(objdump -p $program | sed -n 's/.* GLIBC_2\.\([0-9]*\).*/\1/p' | sort -n | tail -n 1) -le 28 ]]
    in_conda $program bench -n 3 --transport=tcp --sizes=8,1K,4M --iters=2 --check
    in_conda $program train -n 2 --transport=tcp --model=cnn --data=synthetic --image-size=16 --steps=3 --eval=never --out=conda
    test -s conda/summary.json
    draws_and_submits in_conda $program
}

# download REQUIREMENT...: for the Python of the bare root
download() {
    user /usr/bin/python3 -m pip download --quiet --only-binary=:all: --dest dist "$@"
}

make_wheel() {
    [[ -d dist ]] || in_conda env SKBUILD_BUILD_DIR=build/portable checkout/packaging/manylinux.sh dist
    download dist/chorale-*.whl
}

# The fake device reads its description from the checkout, and needs the toolkit's stub of the driver.
make_gpu() {
    make_wheel
    download "$(echo dist/chorale-*.whl)[cuda,torch]"
    in_conda checkout/tests/system/card/pack.sh dist/chorale-*.whl dist/card.tar.xz
    in_conda cmake --build checkout/build/card --target chorale_device_fake chorale_external_nccl_fake
    user mkdir fake
    user cp checkout/build/card/fake/*.so checkout/tests/nn/cuda/*.json checkout/experiments/first_gpu_run.ipynb fake/
    user cp -L "$work"/home/conda/lib/lib{stdc++.so.6,gcc_s.so.1} fake/
    user cp -L "$(sed -n 's/^CUDA_cuda_driver_LIBRARY:FILEPATH=//p' checkout/build/card/CMakeCache.txt)" fake/libcuda.so.1
}

make_pip() {
    user python3 -m venv venv
    user env SKBUILD_BUILD_DIR=build/wheel CMAKE_ARGS=-DCHORALE_CUDA=OFF venv/bin/pip install "git+file://$run/checkout"
}

build() {
    user cmake -S checkout --preset release -DCHORALE_CUDA=OFF -DCHORALE_MPI=OFF
    user cmake --build checkout/build/release "$@"
}

make_prefix() {
    build
    user cmake --install checkout/build/release --prefix "$run/prefix"
}

make_deb() {
    build --target package
    user mkdir debs
    user cp checkout/build/release/*.deb debs/
}

# ---- without it ----

make_bare() {
    if [[ ! -f $work/bare.tar ]]; then
        debootstrap --variant=minbase --include=python3-venv "$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)" "$bare"
        tar -C "$bare" --exclude='*.deb' -cf "$work/bare.part" .
        mv "$work/bare.part" "$work/bare.tar"
    fi
    rm -rf --one-file-system "$bare"
    mkdir "$bare"
    tar -C "$bare" -xf "$work/bare.tar"
    cp /etc/hosts /etc/resolv.conf "$bare/etc/"
    cp batch_job.sh "$bare/tmp/"
}

use_wheel() {
    make_bare
    cp -r dist "$bare/tmp/"
    in_bare "${nobody[@]}" python3 -m venv venv
    in_bare "${nobody[@]}" venv/bin/pip install --no-index --no-compile --find-links=dist chorale
    in_bare "${nobody[@]}" venv/bin/python -m chorale
    in_bare "${nobody[@]}" venv/bin/chorale sweep "${smallest[@]}"
    trained "$bare/tmp/results/default"
    # Like ssh, this launcher passes no variable to the workers.
    in_bare "${nobody[@]}" venv/bin/chorale sweep "${smallest[@]}" --name=remote --gpus-per-node=2 --transport=tcp \
        --launcher='env -i /tmp/venv/bin/chorale run -n {workers} --'
    trained "$bare/tmp/results/remote"
    draws_and_submits in_bare "${nobody[@]}" venv/bin/chorale
}

use_gpu() {
    make_bare
    cp -rl dist fake "$bare/tmp/"
    in_bare "${nobody[@]}" python3 -m venv venv
    in_bare "${nobody[@]}" venv/bin/pip install --no-index --no-compile --find-links=dist chorale torch
    in_bare "${nobody[@]}" venv/bin/pip install --no-index --dry-run 'chorale[cuda]' # PyTorch has brought it all.
    in_bare "${nobody[@]}" venv/bin/chorale doctor | tee doctor.txt
    grep -E 'CUDA .*loads' doctor.txt
    grep -E 'NCCL .*loads' doctor.txt

    install -D --target-directory="$bare$run/checkout/tests/nn/cuda" fake/*.json
    install -m 755 /dev/stdin "$bare/usr/bin/nvidia-smi" <<<$'#!/bin/sh\necho GPU 0: fake; echo GPU 1: fake'
    local site
    site=$(in_bare sh -c 'echo /tmp/venv/lib/*/site-packages')
    in_bare ln -s "$site/chorale/lib/chorale/chorale-libfabric.so" "$site/chorale.libs" fake/
    local on_fake=(in_bare "${nobody[@]}" env PATH=/tmp/venv/bin:/usr/bin CHORALE_MODULES=/tmp/fake 'CHORALE_FAKE=gpus=2 clobber=0'
        "LD_LIBRARY_PATH=/tmp/fake:$site/nvidia/cu13/lib:$site/nvidia/cudnn/lib")
    "${on_fake[@]}" sh -ec 'python3 -m tarfile -e dist/card.tar.xz && chorale-card/card.sh --small --seconds=3600'
    "${on_fake[@]}" PIP_NO_INDEX=1 PIP_FIND_LINKS=/tmp/dist python3 - <<'PYTHON'
import json, os, subprocess
os.environ.update(UPLOAD="/tmp/dist", CARD="--small versions nccl")
os.environ["TRAINING"] = "--model=cnn --image-size=8 --batch=2 --steps=2 --timing-skip=0"
for cell in json.load(open("fake/first_gpu_run.ipynb"))["cells"]:
    if cell["source"][0] == "%%live\n":
        subprocess.run(["bash", "-eo", "pipefail", "-c", "".join(cell["source"][1:])], check=True)
PYTHON
    tar -tf "$bare/tmp/chorale-gpu-report.tar.gz" report/card/record.jsonl report/sweep/runs.csv
}

use_pip() {
    user venv/bin/chorale sweep "${smallest[@]}" --name=pip
    trained results/pip
    draws_and_submits user venv/bin/chorale
}

use_prefix() {
    user prefix/bin/chorale sweep "${smallest[@]}" --name=prefix
    trained results/prefix
    draws_and_submits user prefix/bin/chorale
}

# pip supplies matplotlib, because Debian's package would bring a compiler into the root.
use_deb() {
    make_bare
    cp -r debs "$bare/tmp/"
    in_bare apt-get update
    in_bare sh -c 'DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends ./debs/*.deb'
    user python3 -m pip install --quiet --no-compile --target="$bare/tmp/site" matplotlib
    in_bare "${nobody[@]}" env PYTHONPATH=/tmp/site chorale sweep "${smallest[@]}"
    trained "$bare/tmp/results/default"
    draws_and_submits in_bare "${nobody[@]}" env PYTHONPATH=/tmp/site chorale
}

rm -rf --one-file-system "$run"
mkdir -p "$work/home/bin" "$run/tmp"
chmod 755 "$work"
install "$(type -P micromamba)" "$work/home/bin/"
git clone --quiet --no-hardlinks "$root" "$run/checkout"
cp "$run/checkout/tests/package/batch_job.sh" "$run/"
chown -R 65534:65534 "$run"
chown 65534:65534 "$work/home"
cd "$run"
for form in "${forms[@]}"; do
    step "make-$form" "make_$form"
done
rm -rf checkout checkout-conda
for form in "${forms[@]}"; do
    [[ $form == conda || " ${failed[*]-} " == *" make-$form "* ]] || step "use-$form" "use_$form"
done
echo "$((${#forms[@]} - ${#failed[@]})) passed, ${#failed[@]} failed"
[[ ${#failed[@]} -eq 0 ]]
