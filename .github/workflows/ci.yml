# Runs .ci/run, which needs root on Debian 12, in a container. docs/testing.md describes the checks.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    name: ${{ matrix.kind }}
    strategy:
      fail-fast: false
      matrix: # Together, these jobs run the checks of `.ci/run full`.
        include:
          - kind: linters
            checks: layers bash setup python format ruff mypy shellcheck lint
          - kind: quick tests
            checks: setup plain
          - kind: long tests and sanitizers
            checks: setup rest
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: debian:12
      # The tests create network and mount namespaces, check that no killed worker remains as a zombie,
      # and need more shared memory than Docker's 64 MB.
      options: --privileged --init --shm-size=4g
    env:
      CI_MORE_SKIPS: .ci/skips-github.txt
    steps:
      # .ci/run installs all other packages itself. Its first check needs Python, and the checkout needs git.
      - name: Install what the image lacks
        run: |
          apt-get update
          apt-get install -y --no-install-recommends ca-certificates git python3
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v7
      # The tests newest and verbs take oneDNN 3 and libfabric 2 from conda-forge.
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      # Debian 12 has older versions. The compiler uses Debian's headers and libraries, and its own runtime.
      - name: Install GCC 16 and CMake 4.4
        shell: bash
        run: |
          apt-get install -y --no-install-recommends libc6-dev
          micromamba create --yes --prefix /opt/gcc --channel conda-forge --no-deps \
            {gcc_impl,gxx_impl,libgcc-devel,libstdcxx-devel}_linux-64=16 {binutils,ld}_impl_linux-64 \
            libsanitizer=16 libgcc libstdcxx libgomp
          micromamba create --yes --prefix /opt/cmake --channel conda-forge cmake=4.4
          for pair in cc:gcc gcc:gcc c++:g++ g++:g++; do
            printf '#!/bin/sh\nexec /opt/gcc/bin/x86_64-conda-linux-gnu-%s --sysroot=/ "$@"\n' "${pair#*:}" >"/usr/local/bin/${pair%:*}"
            chmod +x "/usr/local/bin/${pair%:*}"
          done
          ln -s /opt/cmake/bin/cmake /opt/cmake/bin/ctest /opt/cmake/bin/cpack /usr/local/bin
          echo /opt/gcc/lib >/etc/ld.so.conf.d/00-gcc.conf && ldconfig
      - run: .ci/run ${{ matrix.checks }}
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: logs of ${{ matrix.kind }}
          path: |
            build/setup-*.log
            build/*/Testing/Temporary/LastTest.log
