#!/usr/bin/env bash
# wheel.sh BUILD: builds the wheel, installs it into a scratch folder, and uses its library and its program.
# shellcheck source=tests/base/scratch.sh
source "$(dirname "$0")/../base/scratch.sh"

skip_if_sanitized
"$python" -c 'import pip, wheel' &>/dev/null || skip "install python3-pip and python3-wheel"
builder=$("$root/experiments/python.sh" scikit_build_core) ||
    builder=$(PYTHON=$root/build/tools/bin/python "$root/experiments/python.sh" scikit_build_core) ||
    skip "install scikit-build-core (experiments/setup.sh --ci does)"
version=$(sed -n 's/^CMAKE_PROJECT_VERSION:STATIC=//p' "$build/CMakeCache.txt")
wheel=$build/chorale-$version-py3-none-linux_$(uname -m).whl

rm -f "$wheel"
PYTHON=$builder CMAKE_ARGS=-DCHORALE_CUDA=OFF shows 'Successfully built' cmake --build "$build" --target wheel
shows OK "$python" -m wheel unpack "$wheel" # This checks the hashes.
shows Successfully "$python" -m pip install --no-index --no-deps --target=site "$wheel"
shows 'Requires-Dist: matplotlib' cat "site/chorale-$version.dist-info/METADATA"
shows 'chorale._autoload:register' cat "site/chorale-$version.dist-info/entry_points.txt"
shows True "$python" -c 'import site, sys; site.addsitedir("site"); print("chorale_autoload" in sys.modules)'
has_manual site/chorale/share/chorale/docs

export PYTHONPATH=$scratch/site PATH=$scratch/site/bin:$PATH
shows "^$version $scratch/site/chorale/libchorale.so.0$" "$python" -c 'import chorale; print(chorale.version(), chorale._library.find())'
shows 'sum 3 6' chorale run -n 3 -- "$python" -c "$python_sum"
shows '0 OK' chorale bench -n 2 --transport=tcp --sizes=1K --iters=1 --check

# The source tree has no file of this name.
mv site/chorale/share/chorale/platforms/{ideal,installed}.txt
shows ring chorale sweep --name=tiny --modes=simulated --allreduce=ring --gpus=4 --platform=installed
test -s results/tiny/report.html
shows wrote chorale plot results/tiny
cp site/chorale/share/chorale/platforms/{installed,ideal}.txt # A study probes on this platform.
shows gossip chorale study --method=gossip -n 3 --platform=installed --profile=p100-fp32 --steps=2 --seeds=1 --tune=none \
    --no-controls -- --model=cnn --data=synthetic --image-size=8 --batch=2 --eval-images=16
shows ring "$root/tests/package/batch_job.sh" chorale --platform=installed
