#!/usr/bin/env bash
# verbs.sh - tests chorale over real verbs without RDMA hardware, with the system's libfabric and with libfabric 2.
#
#   tests/system/verbs.sh BUILD [--only=CHECK,...] [--libfabric=1|2] [--run=COMMAND]
#
# qemu boots Debian's kernel in one guest per libfabric, without a network device or access to this host's files. There
# verbs_guest.sh creates two Soft-RoCE adapters and runs the checks, or COMMAND instead. A guest's clock counts
# instructions, so its deadlines do not depend on this host's load.
#
# Needs x86-64 Debian with qemu-system-x86, ibverbs-providers and iproute2, but neither root nor KVM. The first run
# unpacks the kernel and busybox from apt, and libfabric 2 from conda-forge (micromamba, mamba or conda).
#
#   VERBS_CACHE      folder for these downloads (default: BUILD/../verbs)
#   VERBS_LIBFABRIC  prefix of a libfabric 2 to use instead
#
# Exit codes: 0 passed, 1 failed, 2 wrong usage, 77 a requirement is missing.
set -euo pipefail
[ "${1-}" != --help ] || exec sed -n '2,/^set /s/^# \{0,1\}//p' "$0"
PATH=$PATH:/usr/sbin:/sbin

usage() {
    echo "verbs.sh: $1: see --help" >&2
    exit 2
}

skip() {
    echo "verbs: skipped: $1"
    exit 77
}

[[ -x ${1-}/chorale ]] || usage "expected a build folder"
here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
build=$(realpath "$1")
cache=$(realpath -m "${VERBS_CACHE:-$build/../verbs}")
modules=(crc32_generic veth rdma_ucm rdma_rxe)
versions="1 2" only='' command=''
for argument in "${@:2}"; do
    case $argument in
    --only=?*) only=${argument#*=} ;;
    --libfabric=[12]) versions=${argument#*=} ;;
    --run=?*) command=${argument#*=} ;;
    *) usage "$argument: unknown" ;;
    esac
done

[[ $(uname -m) == x86_64 ]] || skip "needs an x86-64 host"
for tool in qemu-system-x86_64 rdma ip setpriv apt-get; do
    command -v $tool >/dev/null || skip "no $tool: needs Debian with qemu-system-x86, ibverbs-providers and iproute2"
done
[[ -f /etc/libibverbs.d/rxe.driver ]] || skip "install ibverbs-providers"
libfabric=$(ldconfig -p | awk '$1 == "libfabric.so.1" && !found++ { print $NF }')
[[ -n $libfabric ]] || skip "install libfabric1"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root

# ---- downloads: they are only unpacked, never installed or loaded on this host ----

# keep_module NAME: copy a module into the cache, and list it after those that it depends on.
keep_module() {
    local file other kept=$cache/modules/$1.ko
    file=$(find "$work/packages" -name "${1//[-_]/[-_]}.ko*" -print -quit)
    [[ -n $file && ! -f $kept ]] || return 0
    if [[ $file == *.xz ]]; then "$cache/busybox" xzcat "$file"; else cat "$file"; fi >"$kept"
    for other in $(tr '\0' '\n' <"$kept" | LC_ALL=C sed -n 's/^depends=//p' | tr ',-' ' _'); do
        keep_module "$other"
    done
    echo "$1" >>"$cache/modules/order"
}

# The guest would take seconds to unpack its kernel. qemu also boots the plain one, if it has a PVH entry point.
unpack_kernel() {
    local offset
    offset=$(LC_ALL=C grep -aboP '\xfd7zXZ\x00' "$1" | cut -d: -f1 | head -n 1) || true
    if [[ -n $offset ]] && grep -qx CONFIG_PVH=y "${1%/*}"/config-*; then
        xz -dc --single-stream <(tail -c "+$((offset + 1))" "$1") >"$work/plain" || rm "$work/plain"
    fi
    if [[ -s $work/plain ]]; then mv "$work/plain" "$cache/kernel"; else mv "$1" "$cache/kernel"; fi
}

fetch_kernel() {
    local name
    name=$(apt-cache depends linux-image-amd64 2>/dev/null | awk '/: linux-image-[0-9]/ { print $2 }') || true
    [[ -n $name ]] || skip "apt knows no linux-image-amd64: run apt-get update"
    (cd "$work" && apt-get -qq -o Acquire::Retries=5 download "$name" busybox-static libfabric-bin 2>error) ||
        skip "apt-get download failed: $(tail -n 1 "$work/error")"
    for name in "$work"/*.deb; do
        dpkg-deb -x "$name" "$work/packages"
    done
    rm -rf "$cache/modules"
    mkdir -p "$cache/modules"
    find "$work/packages" -type f \( -path '*bin/busybox' -o -path '*bin/fi_pingpong' \) -exec cp -t "$cache" {} +
    for name in "${modules[@]}"; do
        keep_module "$name"
    done
    unpack_kernel "$work"/packages/boot/vmlinuz-*
}

fetch_libfabric() {
    local manager
    manager=$(command -v micromamba mamba conda | head -n 1) || true
    [[ -n $manager ]] || return 1
    rm -rf "$1"
    timeout 600 "$manager" create -q -y -p "$1" --override-channels -c conda-forge 'libfabric1>=2,<3' >"$work/error" 2>&1
}

[[ -f $cache/kernel ]] || fetch_kernel
second=$(realpath -m "${VERBS_LIBFABRIC:-$cache/libfabric2}")
remark=
if [[ $versions == *2 && ! -f $second/lib/libfabric.so.1 ]]; then
    [[ -z ${VERBS_LIBFABRIC-} ]] || usage "VERBS_LIBFABRIC: $second has no lib/libfabric.so.1"
    if ! fetch_libfabric "$second"; then
        [[ $versions != 2 ]] || skip "no libfabric 2: install micromamba, or set VERBS_LIBFABRIC"
        versions=1 remark="; skipped libfabric 2: install micromamba, or set VERBS_LIBFABRIC"
    fi
fi

# ---- the guest's files ----

# add_libraries FILE...: copy the libraries that these files need, under the same paths.
add_libraries() {
    env -u LD_LIBRARY_PATH ldd "$@" | sed -n 's/^\t\(.* => \)\?\(\/.*\) (0x.*/\2/p' |
        xargs -r -d '\n' realpath -s | sort -u | xargs -r -d '\n' cp -uL --parents -t "$root"
}

add() {
    cp -uL --parents -t "$root" "$@"
    add_libraries "$@"
}

mkdir -p "$root"/{box,dev,etc/libibverbs.d,opt,proc,sys,tmp}
cp -r "$cache/modules" "$root/"
cp "$cache/busybox" "$root/box/"
cp /etc/ld.so.cache "$root/etc/" # A newer compiler's runtime may lie outside the default folders.
cp /etc/libibverbs.d/rxe.driver "$root/etc/libibverbs.d/"
programs=("$build/chorale" "$cache/fi_pingpong" "$(command -v rdma)" "$(command -v ip)" "$(command -v setpriv)")
[[ ! -x $build/tests/comm_worker_verbs ]] || programs+=("$build/tests/comm_worker_verbs")
cp -L "${programs[@]}" "$root/opt/"
add_libraries "${programs[@]}"
add "$libfabric" /usr/lib/x86_64-linux-gnu/libibverbs/librxe-*.so
if [[ $versions == *2 ]]; then # The prefix can bring its own rdma-core.
    mapfile -t files < <(find "$second" -name libfabric.so.1 -o -name 'librxe-*.so')
    add "${files[@]}"
    find "$second" -name rxe.driver -exec cp -L --parents -t "$root" {} +
fi
printf '%s\n' "${only//,/ }" "$second/lib" "$command" >"$root/settings"
install -m 755 "$here/verbs_guest.sh" "$root/init"
cp "$here/../base/sample.sh" "$root/"
[[ $versions == "1 2" ]] || unset CHORALE_TEST_SAMPLE
chmod -R a+rX "$root"
(cd "$root" && find . | "$cache/busybox" cpio -o -H newc >"$work/initrd" 2>/dev/null)

# ---- run ----

# boot VERSION: run one guest, and print its lines with their times. An old processor is faster to emulate, because it
# has less state to switch. Fixed addresses let qemu reuse translated code.
boot() {
    timeout --foreground 3000 qemu-system-x86_64 -accel tcg -icount shift=4,sleep=off -cpu Nehalem -smp 1 -m 1536M \
        -nic none -nodefaults -display none -no-reboot -serial stdio -kernel "$cache/kernel" -initrd "$work/initrd" \
        -append "console=ttyS0 quiet panic=-1 mitigations=off cryptomgr.notests init_on_alloc=0 norandmaps version=$1 \
            ${CHORALE_TEST_SAMPLE:+CHORALE_TEST_SAMPLE=$CHORALE_TEST_SAMPLE}" \
        </dev/null 2>&1 | while IFS= read -r line; do
        printf '[libfabric %d, %3d s] %s\n' "$1" "$SECONDS" "${line%$'\r'}"
    done | tee "$work/log$1"
}

for version in $versions; do
    boot "$version" &
done
wait
checks=0 failed=0
for version in $versions; do
    result=$(sed -n 's/.*\] result: //p' "$work/log$version")
    if [[ $result =~ ^([0-9]+)\ passed,\ ([0-9]+)\ failed$ ]]; then
        checks=$((checks + BASH_REMATCH[1] + BASH_REMATCH[2])) failed=$((failed + BASH_REMATCH[2]))
    elif [[ -z $result ]] && grep -q '\] adapters: ' "$work/log$version"; then
        echo "FAILED: the guest with libfabric $version did not finish"
        checks=$((checks + 1)) failed=$((failed + 1))
    else
        remark+="; skipped libfabric $version: ${result:-the guest did not boot}"
    fi
done
[[ $checks -gt 0 ]] || skip "${remark#; skipped }"
echo "$checks checks, $failed failed$remark"
[[ $failed -eq 0 ]]
