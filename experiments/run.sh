#!/usr/bin/env bash
# run.sh NAME [OPTION...] - runs the experiment NAME.py of this folder. The released scripts are links to this file.
set -euo pipefail

folder=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
[[ -f $folder/run.sh ]] || folder=${folder%/*} # A wheel has copies in studies/ instead of links.
name=$(basename "$0" .sh)
case $name in
accuracy) name=simulator ;;
accuracy_train) name=top1 ;;
compare) name=allreduce ;;
time) name=time_to_accuracy ;;
train_cpu) name=resnet50 && set -- --device=cpu "$@" ;;
run) name=${1-} && shift $(($# > 0)) ;;
esac
[[ -f $folder/$name.py ]] || { echo "usage: run.sh NAME [OPTION...]: docs/experiments.md lists the names" >&2 && exit 2; }
exec "$("$folder/python.sh" matplotlib)" -B "$folder/$name.py" "$@"
