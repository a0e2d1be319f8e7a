#!/usr/bin/env bash
# disk.sh - writes every kind of output to full, read-only and size-limited disks. A failed write must end the run with
# one line that names the file and the reason. Earlier files must stay intact, and no partial file may remain. The disk
# is a tmpfs in a private mount namespace.
#
#   tests/system/disk.sh CHORALE
#
# Exit codes: 0 passed, 1 failed, 77 mount namespaces are unavailable.
set -euo pipefail
[ "${1-}" != --help ] || exec sed -n '2,/^set /s/^# \{0,1\}//p' "$0"

me=disk
# shellcheck source=tests/system/expect.sh
source "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/expect.sh"

chorale=$(realpath "${1:?usage: disk.sh CHORALE}")
if [[ ${2:-} != inside ]]; then
    if ! unshare -rm sh -c 'mount -t tmpfs none /mnt' 2>/dev/null; then
        printf 'disk: skipped: cannot create a mount namespace\n'
        exit 77
    fi
    exec unshare -rm "$0" "$chorale" inside
fi
folder=$(mktemp -d)
trap 'cd / && umount "$folder/disk" 2>/dev/null; rm -rf "$folder"' EXIT
cd "$folder"
mkdir disk tmp
export TMPDIR=$folder/tmp

disk() { # SIZE: mount an empty disk
    umount disk 2>/dev/null || true
    mount -t tmpfs -o "size=$1" none disk
}

# fill KIB: fill the disk until only KIB remain free.
fill() {
    local free
    free=$(df --output=avail -k disk | tail -n 1)
    head -c $(((free - $1) * 1024)) /dev/zero >disk/ballast
}

# Exit code 1 and one line on stderr that names the file and the reason.
refused() { # file, reason, command...
    local file=$1 reason=$2 code=0
    shift 2
    "$@" >out 2>err || code=$?
    [[ $code -eq 1 && $(wc -l <err) -eq 1 ]] && grep -q "$file" err && grep -q "$reason" err
}

no_partial_files() {
    [[ -z $(find disk -name '*.tmp*') && -z $(ls -A tmp) ]]
}

whole() { # PATH: succeeds if the pack or checkpoint is intact
    "$chorale" data inspect "$1" >out 2>err
}

full='No space left on device'
train=("$chorale" train -n 1 --model=cnn --image-size=16 --batch=4 --data=synthetic --threads=1 --lr-schedule=constant)
no_room='the disk has .* left'

for more in --seed=1 '--platform=ideal --profile=p100-fp32'; do
    disk 16k
    # shellcheck disable=SC2086 # $more has several words.
    expect 'a model for a full disk' refused disk/model.safetensors "$no_room" "${train[@]}" --steps=2 $more --out=early \
        --save=disk/model.safetensors
    expect 'the run has not begun' test ! -s early/metrics.jsonl
done

# A CIFAR-100 of black images, and a tar file of images that can't be decoded.
mkdir set
printf '\0\1' | tee set/train.bin >set/test.bin # a second class
truncate -s 122960 set/train.bin
truncate -s 30740 set/test.bin
mkdir shards
(
    cd shards
    for i in {1000..2999}; do
        printf x >"$i.jpg"
        printf 0 >"$i.cls"
    done
    printf '%s\n' * | tar -cf train.tar -T -
    rm -f ./*.jpg ./*.cls
)

# ---- full ----

disk 8m
expect 'a run has room for its checkpoints' "${train[@]}" --steps=2 --checkpoint=1 --out=disk/run >/dev/null
fill 200
expect 'a checkpoint for which there is no room is refused' \
    refused disk/run "$no_room" "${train[@]}" --steps=4 --checkpoint=1 --out=disk/run --resume
expect 'the previous checkpoint is intact' whole disk/run/checkpoint-000000002
expect 'no partial file is left' no_partial_files
rm disk/ballast
expect 'the run resumes once there is room' "${train[@]}" --steps=4 --checkpoint=1 --out=disk/run --resume >/dev/null

disk 8m
expect 'a pack is made' "$chorale" data pack set --out=disk/set.pack >/dev/null
cp disk/set.pack before.pack
fill 64
expect 'a pack for which there is no room is refused' refused disk/new.pack "$full" "$chorale" data pack set --out=disk/new.pack
expect 'the previous pack is intact' whole disk/set.pack
expect 'the previous pack is unchanged' cmp -s disk/set.pack before.pack
expect 'no partial file is left' no_partial_files

disk 8m
cp shards/train.tar disk
fill 4
expect 'an index for which there is no room is refused' refused disk/train.tar.index "$full" "$chorale" data index disk/train.tar
expect 'no partial file is left' test ! -e disk/train.tar.index -a -z "$(find disk -name '*.tmp*')"
"$chorale" data inspect tar:disk >out 2>err || true
expect 'a data set is read even if its index cannot be saved' grep -q "index can't be written" out

disk 2m
fill 8
expect 'a run without room for its metrics does not begin' \
    refused metrics.jsonl "$no_room" "${train[@]}" --steps=200 --checkpoint=never --out=disk/run

# Leave a run that has begun only 256 KiB more.
shrink_disk() {
    until [[ -s disk/run/metrics.jsonl ]] || ((SECONDS > $1)); do sleep 0.05; done
    mount -o "remount,size=$(($(df --output=used -k disk | tail -n 1) + 256))k" disk
}
disk 300m
shrink_disk $((SECONDS + 60)) &
expect 'metrics for which there is no more room end the run' \
    refused metrics.jsonl "$full" "${train[@]}" --steps=100000 --checkpoint=never --out=disk/run
wait
expect 'the metrics end with a complete line' test "$(tail -c 1 disk/run/metrics.jsonl)" = ''
expect 'the metrics are not empty' test -s disk/run/metrics.jsonl
expect 'nothing else is left' no_partial_files
disk 2m
fill 0
expect 'a trace for which there is no room ends the run' \
    refused disk/trace "$full" "${train[@]}" --steps=20 --checkpoint=never --out=elsewhere --trace=disk/trace
expect 'the summary is still written' test -s elsewhere/summary.json
expect 'no partial file is left' no_partial_files

for command in 'list' 'bench -n 1 -e 1K --json' 'verify --allreduce=ring -n 2 --json' 'data inspect set --json'; do
    code=0
    # shellcheck disable=SC2086 # split into arguments
    "$chorale" $command >/dev/full 2>err || code=$?
    expect "chorale $command with a full standard output: exit code $code" test "$code" -eq 1 -a "$(wc -l <err)" -eq 1
done

# ---- read-only ----

disk 8m
cp shards/train.tar disk
mount -o remount,ro disk
read_only='Read-only file system'
expect 'a pack on a read-only disk' refused disk/set.pack "$read_only" "$chorale" data pack set --out=disk/set.pack
expect 'an index on a read-only disk' refused disk/train.tar.index "$read_only" "$chorale" data index disk/train.tar
expect 'a run on a read-only disk' refused disk/run "$read_only" "${train[@]}" --steps=2 --out=disk/run
expect 'a trace on a read-only disk' refused disk/trace "$read_only" "${train[@]}" --steps=2 --out=elsewhere2 --trace=disk/trace

# ---- a limit on the size of files ----

disk 8m
limited() {
    (ulimit -f 20 && exec "$@")
}
large='File too large'
expect 'a pack above the limit' refused disk/set.pack "$large" limited "$chorale" data pack set --out=disk/set.pack
expect 'an index above the limit' refused shards/train.tar.index "$large" limited "$chorale" data index shards/train.tar
expect 'a checkpoint above the limit' refused disk/run 'ulimit -f' limited "${train[@]}" --steps=2 --out=disk/run
expect 'nothing is left' no_partial_files
expect 'no partial index is left' test -z "$(find shards -name 'train.tar.*')"

[[ $wrong -eq 0 ]] || exit 1
printf 'disk: %d checks\n' "$checks"
