#!/usr/bin/env bash
# packages.sh BUILD: uses the Debian packages in a scratch folder.
# shellcheck source=tests/base/scratch.sh
source "$(dirname "$0")/../base/scratch.sh"

skip_if_sanitized
type dpkg-shlibdeps file &>/dev/null || skip "install dpkg-dev and file"
version=$(sed -n 's/^CMAKE_PROJECT_VERSION:STATIC=//p' "$build/CMakeCache.txt")

# The program's package is left out: its CUDA module may need libraries that dpkg does not know.
shows generated cpack --config "$build/CPackConfig.cmake" -B "$scratch" -D 'CPACK_COMPONENTS_ALL=library;development;python'
shows 'libfabric1.*libnettle' dpkg-deb --field libchorale0_*.deb Depends
dpkg-deb --extract libchorale0_*.deb unpacked
for name in libchorale-dev python3-chorale; do
    shows "libchorale0 (= $version)" dpkg-deb --field "$name"_*.deb Depends
    dpkg-deb --extract "$name"_*.deb unpacked
done
${CC:-cc} "$root/examples/c/sum.c" -Iunpacked/usr/include -Lunpacked/usr/lib -lchorale -o sum
LD_LIBRARY_PATH=unpacked/usr/lib shows 'rank 0 has 1 0 0' ./sum
PYTHONPATH=unpacked/usr/lib/python3/dist-packages shows 'sum 3 6' "$build/chorale" run -n 3 -- $python -c "$python_sum"
