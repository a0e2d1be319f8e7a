#!/usr/bin/env bash
# wheel.sh - builds a wheel for this host into FOLDER, through pyproject.toml. CMake's target `wheel` runs it.
#
#   packaging/wheel.sh FOLDER
#
# PYTHON selects the interpreter. pip downloads scikit-build-core unless that has it. CMAKE_ARGS adds options of CMake.
set -euo pipefail
[ "${1---help}" != --help ] || exec sed -n '2,/^set /s/^# \{0,1\}//p' "$0"

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
options=(--no-deps --wheel-dir "$1")
if python=$("$root/experiments/python.sh" pip scikit_build_core); then
    options+=(--no-build-isolation)
elif ! python=$("$root/experiments/python.sh" pip); then
    echo "wheel.sh: $python has no pip: install python3-pip, or set PYTHON" >&2
    exit 1
fi
CCACHE_BASEDIR=$root exec "$python" -m pip wheel "${options[@]}" "$root"
