#!/usr/bin/env bash
# python.sh - prints the Python interpreter that has all of these modules.
#
#   experiments/python.sh [--wrappers-last] [MODULE...]
#
# That is $PYTHON if it is set, otherwise the first such python3 on PATH. An environment of pyenv or conda can hide the
# interpreter that has the system's packages. If none has the modules, it prints the first choice and exits with 1.
# --wrappers-last tries scripts such as pyenv's shims after all others, because a shim starts about 40 programs.
set -uo pipefail
[ "${1-}" != --help ] || exec sed -n '2,/^set /s/^# \{0,1\}//p' "$0"

wrappers_last=false
if [[ ${1-} == --wrappers-last ]]; then
    wrappers_last=true
    shift
fi

if [[ -n ${PYTHON-} ]]; then
    candidates=("$PYTHON")
else
    candidates=() wrappers=()
    while IFS= read -r path; do
        if $wrappers_last && IFS= read -rn2 start <"$path" && [[ $start == '#!' ]]; then
            wrappers+=("$path")
        else
            candidates+=("$path")
        fi
    done < <(type -ap python3)
    candidates+=(${wrappers[@]+"${wrappers[@]}"})
fi
for candidate in ${candidates[@]+"${candidates[@]}"}; do
    "$candidate" -c 'import importlib.util, sys
if sys.version_info < (3, 8) or not all(map(importlib.util.find_spec, sys.argv[1:])):
    sys.exit(1)
print(sys.executable)' "$@" 2>/dev/null </dev/null && exit 0
done
printf '%s\n' "${candidates[0]-python3}"
exit 1
