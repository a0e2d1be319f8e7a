# All that chorale needs to be built and run, without root:
#
#   conda env create -f environment.yml && conda activate chorale && experiments/sweep.sh
name: chorale
channels:
  - conda-forge
dependencies:
  - gcc_linux-64>=16
  - gxx_linux-64>=16
  - sysroot_linux-64=2.28 # What is built runs on RHEL 8 and later.
  - cmake>=4.4
  - ninja
  - pkg-config
  - libfabric=1.22.0=*_2 # This build includes the headers.
  - onednn=*=omp*
  - expat
  - jansson
  - libutf8proc
  - nettle
  - zlib
  - libhwloc
  - libxml2-devel # pkg-config needs it to find hwloc.
  - libjpeg-turbo
  - libpng
  - libwebp-base
  - python>=3.8
  - pip
  - numpy
  - matplotlib-base>=3.5
