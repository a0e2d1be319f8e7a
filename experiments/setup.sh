#!/usr/bin/env bash
# setup.sh - builds the program and its modules with the dependencies that are present. It installs missing ones with
# apt where it may, and otherwise prints the command that installs them. It is safe to run again.
#
#   --preset=NAME  CMake preset, built into build/NAME (default release)
#   --target=NAME  build this target instead, such as chorale or tests; may be repeated
#   --no-build     install and configure only
#   --cuda         fail before building unless CUDA and cuDNN are found
#   --cuda-if-gpu  leave the CUDA module out of this build unless a GPU is visible, because nvcc is slow
#   --ci           also install the linters, Sphinx, two MPIs, Slurm and programs to test with; warnings become errors
#   --quiet        print errors only
#
# PYTHON selects the interpreter. The tools' output goes to build/setup-NAME.log. Its end is printed when a step fails.
set -euo pipefail

# Need, the package for apt, the package for dnf (- if there is none), and a command that succeeds if it is present.
dependencies='
required build-essential       gcc-c++             has_compiler
required cmake                 cmake               type cmake
required ninja-build           ninja-build         type ninja
required pkg-config            pkgconf-pkg-config  type pkg-config
required libfabric-dev         libfabric-devel     pkg-config libfabric
required libjansson-dev        jansson-devel       pkg-config jansson
required libexpat1-dev         expat-devel         pkg-config expat
required libutf8proc-dev       utf8proc-devel      pkg-config libutf8proc
required nettle-dev            nettle-devel        pkg-config nettle
required zlib1g-dev            zlib-devel          pkg-config zlib
required python3               python3             experiments/python.sh
optional python3-numpy         python3-numpy       experiments/python.sh numpy
optional python3-matplotlib    python3-matplotlib  experiments/python.sh matplotlib
optional libdnnl-dev           onednn-devel        has_header oneapi/dnnl/dnnl.h
optional libcriterion-dev      -                   pkg-config criterion
optional libpmix-dev           pmix-devel          pkg-config pmix
optional libhwloc-dev          hwloc-devel         pkg-config hwloc
optional libjpeg-dev           libjpeg-turbo-devel pkg-config libjpeg
optional libpng-dev            libpng-devel        pkg-config libpng
optional libwebp-dev           libwebp-devel       pkg-config libwebp
optional iproute2              iproute-tc          has_traffic_control
optional dataset-fashion-mnist -                   test -d /usr/share/datasets/fashion-mnist'
ci_packages=(ccache clang-format clang-tidy-22 shellcheck libopenmpi-dev openmpi-bin libmpich-dev mpich slurm-wlm munge procps
             python3-mpi4py python3-torch hpcc lammps lammps-examples chromium fonts-wqy-microhei
             chromium-driver python3-selenium
             file python3-pip python3-venv python3-wheel qemu-system-x86 ibverbs-providers
             python3-torchvision python3-scipy libsimgrid-dev locales debootstrap curl)
preset=release
targets=()
settings=()
build=true
cuda=false
cuda_if_gpu=false
ci=false
quiet=false

die() {
    printf 'setup.sh: %s\n' "$1" >&2
    exit "${2:-1}"
}

note() {
    $quiet || printf 'setup: %s\n' "$1" >&2
}

for argument in "$@"; do
    case $argument in
    --preset=?*) preset=${argument#*=} ;;
    --target=?*) targets+=("${argument#*=}") ;;
    --no-build) build=false ;;
    --cuda) cuda=true settings+=(-DCHORALE_CUDA=AUTO) ;; # ON would stay in the cache, and fail later calls without --cuda.
    --cuda-if-gpu) cuda_if_gpu=true ;;
    --ci) ci=true settings+=(-DCHORALE_WERROR=ON) ;;
    --quiet) quiet=true ;;
    --help | -h)
        sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//;p}' "$0"
        exit 0
        ;;
    *) die "$argument: unknown: --preset=NAME, --target=NAME, --no-build, --cuda, --cuda-if-gpu, --ci, --quiet (see --help)" 2 ;;
    esac
done

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cd "$root"
folder=build/$preset
log=build/setup-$preset.log
mkdir -p build 2>/dev/null || die "cannot create $root/build: work in a checkout that you can write to"
exec 9>>"build/.setup.lock" || die "cannot write to $root/build: work in a checkout that you can write to"
code=0
flock -n 9 2>/dev/null || code=$?
if [[ $code -eq 1 ]]; then # Other codes mean a file system without locks, as on some clusters.
    note "another set-up works in $root/build: waiting for it"
    flock 9
fi
: >"$log"

# logged STEP COMMAND...: logs the output. On failure, prints its end and names the step.
logged() {
    local step=$1
    shift
    if ! "$@" >>"$log" 2>&1 9>&-; then
        grep -v '^\[[0-9]*/[0-9]*\] ' "$log" | tail -n 40 >&2 || true
        die "$step failed (all of its output: $log)"
    fi
}

# with_progress COMMAND...: runs a build. If descriptor 8 is a terminal, one line there shows its latest step.
with_progress() {
    local line
    if $quiet || [[ ! -t 8 ]]; then
        "$@" 8>&-
        return
    fi
    "$@" 8>&- 2>&1 | {
        while IFS= read -r line; do
            printf '%s\n' "$line"
            [[ $line != '['* ]] || printf '\r\033[K%.79s' "$line" >&8
        done
        printf '\r\033[K' >&8
    }
}

# ---- what is missing ----

# has_header FILE: the compiler finds it, possibly in a prefix that CMake searches.
has_header() {
    local prefix prefixes
    IFS=: read -ra prefixes <<<"${CMAKE_PREFIX_PATH-}:${CONDA_PREFIX-}"
    for prefix in "${prefixes[@]}"; do
        [[ -z $prefix || ! -f $prefix/include/$1 ]] || return 0
    done
    ${CC:-cc} -E -x c - <<<"#include <$1>"
}

has_compiler() {
    has_header stdio.h && type "${CXX:-c++}"
}

has_traffic_control() {
    PATH=$PATH:/usr/sbin:/sbin type ip tc
}

installed() {
    [[ $(dpkg-query -W -f='${db:Status-Abbrev}' "$1" 2>/dev/null) == ?i* ]]
}

# Sets `required` and `optional` to the missing packages, named for this system. A package that apt has installed is not
# missing, even if an environment hides it: installing it again would not help.
find_missing() {
    local need apt dnf probe name
    required=() optional=()
    while read -r need apt dnf probe; do
        name=$apt
        [[ $manager != dnf ]] || name=$dnf
        if [[ -z $need || $name == - ]] || $probe &>/dev/null </dev/null || installed "$apt"; then
            continue
        elif [[ $need == required ]] || $ci; then
            required+=("$name")
        else
            optional+=("$name")
        fi
    done <<<"$dependencies"
    if $ci; then
        for name in "${ci_packages[@]}"; do
            installed "$name" || required+=("$name")
        done
    fi
}

# cure PACKAGE...: prints how to get them.
cure() {
    case $manager in
    apt-get) printf 'as root: apt-get update && apt-get install -y --no-install-recommends %s; ' "$*" ;;
    dnf) printf 'as root, with EPEL and CRB: dnf install %s; ' "$*" ;;
    *) printf 'install equivalents of %s; ' "$*" ;;
    esac
    printf 'without root: conda env create -f environment.yml && conda activate chorale'
}

# ---- install ----

# Sets `privilege` to the prefix that runs a command as root. Fails if there is none. Asks for a password only on a
# terminal, and only if the build is impossible otherwise.
find_privilege() {
    privilege=(env)
    [[ $(id -u) -eq 0 ]] && return 0
    command -v sudo >/dev/null || return 1
    privilege=(sudo env)
    sudo -n true 2>/dev/null || [[ ${#required[@]} -gt 0 && -t 0 && -t 2 ]]
}

install_packages() {
    local name names=(${required[@]+"${required[@]}"})
    local apt=("${privilege[@]}" DEBIAN_FRONTEND=noninteractive apt-get -y -q -o Acquire::Retries=5 -o DPkg::Lock::Timeout=300)
    note "installing ${required[*]-}${required[0]+ }${optional[*]-}"
    "${apt[@]}" update >>"$log" 2>&1 9>&- || note "apt-get update failed; trying with the package lists that are there"
    for name in ${optional[@]+"${optional[@]}"}; do
        ! apt-cache show "$name" &>/dev/null || names+=("$name")
    done
    if [[ ${#required[@]} -gt 0 ]]; then
        logged "apt-get install ${names[*]}" "${apt[@]}" install --no-install-recommends "${names[@]}"
    elif [[ ${#names[@]} -gt 0 ]]; then
        "${apt[@]}" install --no-install-recommends "${names[@]}" >>"$log" 2>&1 9>&- || note "apt-get install failed: see $log"
    fi
}

manager=none
for name in dnf apt-get; do
    ! command -v $name >/dev/null || manager=$name
done
! $ci || [[ $manager == apt-get ]] || die "--ci needs apt: use Debian 12" 2
find_missing
# The libraries of an active conda environment do not mix with the system's, so apt adds nothing optional to it.
if [[ $manager == apt-get && -n ${required[*]-}${optional[*]-} ]] &&
    [[ ${#required[@]} -gt 0 || ! -f ${CONDA_PREFIX-/nowhere}/lib/pkgconfig/libfabric.pc ]] && find_privilege; then
    install_packages
    find_missing
fi
[[ ${#required[@]} -eq 0 ]] || die "packages are missing; $(cure "${required[@]}" ${optional[@]+"${optional[@]}"})"
[[ ${#optional[@]} -eq 0 ]] || note "building without some optional packages; $(cure "${optional[@]}")"

# Many distributions have older versions, so apt is no cure. CMake checks the compiler.
version=$(cmake --version | sed -n 's/^cmake version //p')
printf '4.4\n%s\n' "$version" | sort -C -V ||
    die "chorale needs CMake 4.4 and GCC 16, but this is CMake $version: put them first on PATH, or: conda env create -f environment.yml && conda activate chorale"

# Some tests need a locale with a decimal comma.
if $ci && ! grep -qx de_DE.utf8 <<<"$(locale -a)" && find_privilege; then
    logged "localedef de_DE.UTF-8" "${privilege[@]}" localedef -i de_DE -f UTF-8 de_DE.UTF-8
fi
if $ci && ! cmp -s .ci/requirements.txt build/tools/requirements.txt; then
    note "installing the tools of .ci/requirements.txt into build/tools"
    logged "python3 -m venv build/tools" "$(experiments/python.sh ensurepip)" -m venv --clear build/tools
    logged "pip install -r .ci/requirements.txt" build/tools/bin/python -m pip install -r .ci/requirements.txt
    cp .ci/requirements.txt build/tools/
fi
if $ci; then
    logged "docs/build.sh --install" docs/build.sh --install
fi

# ---- configure, build ----

# The driver makes these files, on Linux and under WSL.
gpu_is_visible() {
    [[ -e /dev/nvidiactl || -e /dev/dxg ]] && [[ ${CUDA_VISIBLE_DEVICES-0} == [!-]* ]]
}

cached() {
    sed -n "s/^$1:[A-Z]*=//p" "$folder/CMakeCache.txt"
}

# A folder keeps its compiler while that works and CC names no other, so that `cmake -DCMAKE_C_COMPILER=...` stays in force.
is_configured_differently() {
    local compiler known
    [[ -f $folder/CMakeCache.txt ]] || return 1
    [[ $(cached CMAKE_HOME_DIRECTORY) == "$root" ]] || return 0
    compiler=$(cached CMAKE_C_COMPILER)
    [[ -z ${CC-} || $(type -P "${CC%% *}") -ef $compiler ]] || return 0
    known=$(cached CHORALE_ACCEPTED_COMPILER)
    [[ -z $known || $known != "$("$compiler" --version 2>/dev/null | sed -n 1p)" ]]
}

# With ccache, the wheel and other copies of the tree reuse this build's objects.
if command -v ccache >/dev/null; then
    export CMAKE_C_COMPILER_LAUNCHER=${CMAKE_C_COMPILER_LAUNCHER-ccache} CCACHE_BASEDIR=$root
    export CMAKE_CXX_COMPILER_LAUNCHER=${CMAKE_CXX_COMPILER_LAUNCHER-ccache}
    export CMAKE_CUDA_COMPILER_LAUNCHER=${CMAKE_CUDA_COMPILER_LAUNCHER-ccache}
fi
# CMake refuses the build folder of a copied or moved tree, and never looks for another compiler.
if is_configured_differently; then
    note "the tree's path or the compiler has changed, so $folder is configured afresh"
    mapfile -t chosen < <(sed -nE 's/^(CHORALE_(CUDA|MPI|ONEDNN|WERROR)|CMAKE_CUDA_ARCHITECTURES|(CUDNN|NCCL)_ROOT):/-D&/p' "$folder/CMakeCache.txt")
    settings=(${chosen[@]+"${chosen[@]}"} ${settings[@]+"${settings[@]}"})
    rm -rf "$folder/CMakeCache.txt" "$folder/CMakeFiles"
fi
note "configuring $folder"
logged "cmake --preset $preset" cmake --preset "$preset" ${settings[@]+"${settings[@]}"}
found=$(sed -n 's/^ *CUDA and cuDNN  *//p' "$log") # a row of CMake's table
if [[ $found != missing:* && ${#targets[@]} -eq 0 ]] && $cuda_if_gpu && ! $cuda && ! gpu_is_visible; then
    note "no GPU is visible, so the CUDA module is left out: experiments/setup.sh or --device=cuda builds it"
    targets=(without_cuda)
elif [[ $found != missing:* ]]; then
    note "building with CUDA and cuDNN $found"
elif $cuda; then
    die "--device=cuda needs ${found#*cuda: }: load the site's modules or see docs/gpu.md, then run this again"
else
    note "building without --device=cuda, which needs ${found#*cuda: }"
fi
if $build; then
    note "building $folder"
    logged "building $folder" with_progress cmake --build "$folder" --parallel "$(nproc)" ${targets[@]+--target "${targets[@]}"} 8>&2
    # As pip does. Where Python may not store bytecode, each command would compile the package again.
    "$(experiments/python.sh --wrappers-last matplotlib)" -m compileall -q python/chorale &>/dev/null || true
fi
note "ready after $SECONDS s"
