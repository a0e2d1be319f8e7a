#!/usr/bin/env bash
# manylinux.sh - builds a self-contained wheel into FOLDER. It holds oneDNN, libfabric and the other libraries.
#
#   packaging/manylinux.sh FOLDER
#
# Run it in the environment of environment.yml, whose compiler targets glibc 2.28. It downloads auditwheel and patchelf.
# It also needs the CUDA toolkit 13.0 with cuDNN and NCCL, unless CMAKE_ARGS has -DCHORALE_CUDA=OFF. The modules for GPUs
# take NVIDIA's libraries from NVIDIA's wheels. There is no module for MPI or PMIx, because those must match the host's.
set -euo pipefail
[ "${1---help}" != --help ] || exec sed -n '2,/^set /s/^# \{0,1\}//p' "$0"

: "${CONDA_PREFIX:?activate the environment of environment.yml first}"
here=$(dirname "${BASH_SOURCE[0]}")
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
"$("$here/../experiments/python.sh" ensurepip)" -m venv "$scratch/tools"
export PYTHON=$scratch/tools/bin/python PATH=$scratch/tools/bin:$PATH
"$PYTHON" -m pip install --quiet auditwheel patchelf scikit-build-core wheel

CMAKE_ARGS="-DCHORALE_CUDA=ON ${CMAKE_ARGS-} -DCHORALE_SELF_CONTAINED=ON -DCHORALE_MPI=OFF" "$here/wheel.sh" "$scratch"
auditwheel repair --exclude='libcu*' --exclude='libnccl.*' --wheel-dir "$scratch/first" "$scratch"/chorale-*.whl

wheel unpack --dest "$scratch/tree" "$scratch"/first/*.whl
libraries=$(echo "$scratch"/tree/*/chorale.libs)

# hwloc needs libxml2, which asks ICU for encodings that iconv lacks. ICU has 36 MB, and would bring a second libstdc++
# into Python, where that crashes PyTorch. Its replacement fails to open any converter, so no other function is called.
if icu=$(compgen -G "$libraries/libicuuc-*"); then
    mapfile -t aliases < <("$NM" --dynamic --undefined-only --format=just-symbols "$libraries"/libxml2-* |
        sed -n 's/^ucnv_.*/-Wl,--defsym=&=refuse/Ip')
    rm "$libraries"/libicu*
    "$CC" -shared -fPIC -Wl,-soname,"${icu##*/}" "${aliases[@]}" -o "$icu" -x c - \
        <<<'void *refuse(const char *encoding, int *error) { *error = 1; return nullptr; }'
fi

# auditwheel leaves these two to the host, whose libstdc++ may be too old and which may lack libatomic.
for name in libstdc++.so.6 libatomic.so.1; do
    private=${name/.so/-chorale.so}
    for library in "$libraries"/*; do
        if [[ $(patchelf --print-needed "$library") == *"$name"* ]]; then
            patchelf --replace-needed "$name" "$private" "$library"
            patchelf --force-rpath --set-rpath "\$ORIGIN" "$library"
        fi
    done
    "$STRIP" --strip-unneeded -o "$libraries/$private" "$CONDA_PREFIX/lib/$name"
    patchelf --set-soname "$private" "$libraries/$private"
done

# The sweep runs a copy of the program and links the libraries' folders beside it. Other hosts then need no LD_LIBRARY_PATH.
search=("\$ORIGIN" "\$ORIGIN"{/../../..,}/{chorale.libs,nvidia/{cu13,cudnn,nccl}/lib})
for file in "$scratch"/tree/*/chorale/lib/chorale/*; do
    patchelf --force-rpath --set-rpath "$(IFS=: && echo "${search[*]}")" "$file"
done

# auditwheel counts the versions of libstdc++ even when it is inside, so the tag follows from glibc's alone.
glibc=$(find "$scratch/tree" -type f \( -name '*.so*' -o -name chorale \) -exec objdump -p {} + |
    sed -n 's/.* GLIBC_2\.\([0-9]*\).*/\1/p' | sort -n | tail -n 1)
[[ $glibc -le 28 ]] || { echo "manylinux.sh: a library needs glibc 2.$glibc: use the compiler of environment.yml" >&2; exit 1; }
sed -i "s/^Tag: .*/Tag: py3-none-manylinux_2_28_$(uname -m)/" "$scratch"/tree/*/*.dist-info/WHEEL
mkdir -p "$1"
wheel pack --dest-dir "$1" "$scratch"/tree/*
