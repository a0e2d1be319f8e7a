# common.sh - options, packages, the machine's description and docs/results.md, for scripts that measure. They set `me` first.
# shellcheck shell=bash disable=SC2154,SC2034

export LC_ALL=C # Print decimal points in every locale.
experiments=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
experiments=${experiments%/peers} # Released scripts source the link peers/common.sh.
root=${experiments%/*} installed=false
# An installed study is in PREFIX/share/chorale/studies, and writes into the current folder.
[[ ! -d $experiments/plots ]] || root=$PWD installed=true
peers=$experiments/peers
build=$root/build/peers
results=$root/results/peers
log=$build/$me.log
started=$(date +%Y-%m-%dT%H%M%S)
invocation="$(realpath --relative-to="$root" "$0") $*"
program='' record='' failures=0
# Peers allocate large temporary buffers in every call. With these settings malloc does not fault them in each time.
keep_freed_memory=(MALLOC_MMAP_MAX_=0 MALLOC_TRIM_THRESHOLD_=60000000000 MALLOC_TOP_PAD_=200000000)

die() {
    printf '%s: %s\n' "$me" "$1" >&2
    exit "${2:-1}"
}

note() {
    printf '%s: %s\n' "$me" "$1" >&2
}

# Prints the script's opening comment.
usage() {
    sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//;p}' "$0"
}

# make_plain KIND VARIABLE: rewrites a value such as "4, 8" or 1K..1M as plain numbers with commas. Without a built
# program, or if it refuses the value, the variable stays as it is for the caller's own check.
make_plain() {
    local plain
    [[ ${!2} == *[!0-9,]* ]] || return 0
    plain=$("${program:-$root/build/release/chorale}" parse "$1" "${!2}" 2>/dev/null) || return 0
    [[ ! $plain =~ ^[0-9[:space:]]+$ ]] || printf -v "$2" %s "${plain//$'\n'/,}"
}

# read_options "NAME= ... NAME" ARGUMENT...: --NAME=VALUE sets the variable NAME (_ for -); a flag sets it to yes.
read_options() {
    local names argument name
    read -ra names <<<"$1"
    shift
    for argument in "$@"; do
        case $argument in
        --help | -h)
            usage
            exit 0
            ;;
        *=*) name=${argument%%=*}= ;;
        *) name=$argument ;;
        esac
        name=${name#--}
        [[ $argument == --* && " ${names[*]} " == *" $name "* ]] ||
            die "$argument: unknown: $(printf -- '--%s ' "${names[@]}")(see --help)" 2
        case $name in
        *=) name=${name%=} && printf -v "${name//-/_}" %s "${argument#*=}" ;;
        *) printf -v "${name//-/_}" yes ;;
        esac
    done
    for argument in "$@"; do
        case $argument in
        --workers=* | --steps=* | --iters=* | --calls=*) name=${argument%%=*} && make_plain counts "${name#--}" ;;
        --sizes=*) make_plain sizes sizes ;;
        esac
    done
}

# OPTION VALUE EXAMPLE: the value has to be a list of positive numbers, separated by commas.
need_numbers() {
    [[ $2 =~ ^[1-9][0-9]{0,8}(,[1-9][0-9]{0,8})*$ ]] ||
        die "$1=$2: use positive numbers, as in $1=$3" 2
}

make_folders() {
    { mkdir -p "$build" "$results" && : >"$log"; } 2>/dev/null ||
        die "cannot write to $build and $results: work in a checkout that you can write to"
}

# Installs the packages that are missing; without a way to become root, names the one command that does it.
install_packages() {
    local name missing=() privilege=()
    command -v dpkg-query >/dev/null || die "no dpkg here: made for Debian 12; install the like of $* and run it there"
    for name in "$@"; do
        [[ $(dpkg-query -W -f='${db:Status-Abbrev}' "$name" 2>/dev/null) == ?i* ]] || missing+=("$name")
    done
    [[ ${#missing[@]} -gt 0 ]] || return 0
    if [[ $(id -u) -ne 0 ]]; then
        { command -v sudo >/dev/null && { sudo -n true 2>/dev/null || [[ -t 0 && -t 2 ]]; }; } ||
            die "packages are missing: as root apt-get update; apt-get -y --no-install-recommends install ${missing[*]}"
        privilege=(sudo)
    fi
    note "installing ${missing[*]}"
    local apt=("${privilege[@]}" env DEBIAN_FRONTEND=noninteractive apt-get -y -q -o Acquire::Retries=5
               -o DPkg::Lock::Timeout=300)
    "${apt[@]}" update >>"$log" 2>&1 || note "apt-get update failed; trying with the package lists that are there"
    "${apt[@]}" install --no-install-recommends "${missing[@]}" >>"$log" 2>&1 || {
        tail -n 20 "$log" >&2
        die "apt-get install ${missing[*]} failed (all of its output: $log)"
    }
}

package_version() {
    dpkg-query -W -f='${Version}' "$1" 2>/dev/null | sed 's/^[0-9]*://;s/[-+].*//'
}

# Sets `program` to an absolute path and builds it unless --program named one.
need_program() {
    if $installed; then
        [[ -z $record ]] || die "--record writes into a checkout: leave it out" 2
        : "${program:=$experiments/../../lib/chorale/chorale}"
    elif [[ -z $program ]]; then
        program=$root/build/release/chorale
        "$root/experiments/setup.sh" --preset=release
    fi
    [[ -f $program && -x $program ]] ||
        die "$program: no such program: build it with experiments/setup.sh, or leave --program out" 2
    program=$(realpath "$program")
}

# Sets the fields of every row: `machine`, `cores`, `commit`.
describe() {
    local model memory
    cores=$(nproc)
    model=$(LC_ALL=C lscpu | sed -n 's/^Model name: *//p;/^Model name/q')
    memory=$(awk '/^MemTotal/ {printf "%.0f", $2 / 1048576}' /proc/meminfo)
    model+=$(awk -F ': ' '/^cpu family/ {f = $2} /^model\t/ {m = $2} /^flags/ {
        printf " (family %s, model %s, %s)", f, m, /avx512f/ ? "AVX-512" : /avx2/ ? "AVX2" : "no AVX2"; exit}' /proc/cpuinfo)
    machine="${model:-unknown processor}, $cores cores, $memory GiB, Linux $(uname -r | sed 's/-.*//')"
    commit=$(git -C "$root" describe --always --dirty 2>/dev/null) || commit=unknown
}

# The load average of the last minute.
load() {
    cut -d ' ' -f 1 /proc/loadavg
}

warn_when_busy() {
    if awk -v load="$(load)" 'BEGIN {exit !(load > 0.5)}'; then
        note "load is $(load) before the first run: other programs may distort these times"
    fi
}

# add_rows CODE KEY=VALUE...: appends a run's output ($build/rows.csv) to $rows. A failed run becomes a row, too.
add_rows() {
    "${PYTHON:-python3}" "$peers/table.py" add --to="$rows" --from="$build/rows.csv" --exit="$1" started="$started" \
        machine="$machine" load="$(load)" "${@:2}" && [[ $1 -eq 0 ]] && return
    failures=$((failures + 1))
    note "${*:2}: exit code $1: see the end of $log"
}

# publish SECTION FILE [ORIGIN]: prints the table in FILE. With --record it also replaces that section of
# docs/results.md. ORIGIN introduces the command if the figures are not measured.
publish() {
    cat "$2"
    [[ $failures -eq 0 ]] || die "$failures runs failed or had wrong results: see $log"
    [[ $record ]] || return 0
    "${PYTHON:-python3}" "$peers/table.py" record --to="$root/docs/results.md" --from="$2" --section="$1" \
        --origin="${3:-Measured ${started%T*} at commit $commit on $machine, by}" --command="$invocation"
}
