#!/usr/bin/env bash
# card.sh - checks chorale on an NVIDIA GPU within eight minutes, and measures what the simulator needs to know about it.
#
#   tests/system/card.sh [OPTION...] [PART...]    in a checkout, which it builds first
#   chorale-card/card.sh [OPTION...] [PART...]    in the archive of card/pack.sh, which needs only Python and a driver
#
# --help lists the options and the parts. PYTHON selects the interpreter, which needs matplotlib.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
if [[ -d $here/site ]]; then
    python=${PYTHON:-python3}
    export PYTHONPATH=$here/site${PYTHONPATH:+:$PYTHONPATH}
else
    python=$("$here/../../experiments/python.sh" matplotlib) || true
    export PYTHONPATH=$here/../../python${PYTHONPATH:+:$PYTHONPATH}
fi
PYTHONPATH=$here:$PYTHONPATH exec "$python" -m card "$@"
