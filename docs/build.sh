#!/usr/bin/env bash
# build.sh - builds the manual's site from the Markdown pages in docs/. Any warning fails the build.
#
#   docs/build.sh [FOLDER]   writes the site into FOLDER (default build/site); open its index.html
#   docs/build.sh --install  only installs the tools
#
# The first call installs docs/requirements.txt into build/site-tools, which needs a network and Python 3.11 or later
# with venv. PYTHON selects that interpreter. chorale itself need not be built.
set -euo pipefail

die() {
    printf 'build.sh: %s\n' "$1" >&2
    exit "${2:-1}"
}

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
tools=$root/build/site-tools
requirements=$root/docs/requirements.txt

install_tools() {
    local python
    python=$("$root/experiments/python.sh" ensurepip tomllib) || # tomllib came with Python 3.11.
        die "Sphinx needs Python 3.11 or later with venv (Debian: python3-venv): install it, or set PYTHON"
    echo "build.sh: installing docs/requirements.txt into build/site-tools" >&2
    "$python" -m venv --clear "$tools"
    "$tools/bin/python" -m pip install --quiet --disable-pip-version-check -r "$requirements" ||
        die "pip could not install docs/requirements.txt: check the network, and run this again"
    cp "$requirements" "$tools/"
}

[[ $# -le 1 ]] || die "too many arguments: give one folder, or --install (see --help)" 2
case ${1-} in
--help | -h) exec sed -n '2,/^set /s/^# \{0,1\}//p' "$0" ;;
--install) ;;
-*) die "$1: unknown: give a folder, or --install (see --help)" 2 ;;
esac
cmp -s "$requirements" "$tools/requirements.txt" || install_tools
[[ ${1-} != --install ]] || exit 0

# Sphinx never deletes the page of a removed file. A folder that the caller names may hold other files, so it stays.
site=${1:-$root/build/site}
[[ -n ${1-} ]] || rm -rf "$site"
doctrees=$(mktemp -d)
trap 'rm -rf "$doctrees"' EXIT
"$tools/bin/python" -B -m sphinx --quiet --fail-on-warning --doctree-dir "$doctrees" "$root/docs" "$site" ||
    die "the site has the faults above: fix them, and run this again"
echo "wrote $site/index.html"
