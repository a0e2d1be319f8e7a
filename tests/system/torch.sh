#!/usr/bin/env bash
# torch.sh BUILD [methods|suite|Torch|Hub]: installs the newest torch and three trainers from PyPI, and tests what depends on torch's version.
# `methods` runs the second half of those tests.
# With `suite` it runs PyTorch's own tests on the backend instead. Torch and Hub name the classes of test_weights_torch.py.
# The environment takes 6 GB. It stays in the user's cache, and is brought up to date in each run.
# shellcheck source=tests/base/scratch.sh
source "$(dirname "$0")/../base/scratch.sh"

skip_if_sanitized
environment=${XDG_CACHE_HOME:-$HOME/.cache}/chorale/newest-torch
newest=$environment/bin/python
mkdir -p "${environment%/*}"
exec 9>"$environment.lock" # Several tests share the environment, and one at a time updates it.
flock --wait 2400 9
if ! "$newest" -m pip --version &>/dev/null; then
    for base in $(type -ap python3); do
        "$base" -m venv --clear "$environment" >output 2>&1 && break
    done
fi
"$newest" -m pip --version &>/dev/null || skip "install python3-venv, which torch needs an environment from"
timeout 1200 "$newest" -m pip install --quiet --no-compile --upgrade torch numpy transformers accelerate lightning expecttest \
    torchvision timm safetensors tensorboard >output 2>&1 ||
    skip "pip cannot install the newest torch: $(tail -n 1 output)"
exec 9>&-
export PYTHONPATH=$root/python
export HF_HUB_ETAG_TIMEOUT=1200 # Seconds. An inherited value of many days would overflow the HTTP client's poll().
# Without bytecode, each worker would compile torch for ten seconds.
unset PYTHONDONTWRITEBYTECODE
export PYTHONPYCACHEPREFIX=$environment/bytecode
if [[ ${2-} == suite ]]; then
    "$newest" "$root/tests/python/torch_suite.py" "$build"
    exit
fi
if [[ ${2-} == methods ]]; then
    "$newest" "$root/tests/python/run.py" "$build" test_carrier.Checks test_schedules test_routes test_readings \
        test_late_weights test_wire_report test_int8_weights test_programs test_matrix test_precision test_views \
        test_job_ranks test_papers test_average_model test_sites.WithoutFaults scheduler_catches_up loss_of_all_sites \
        test_site_recovery.Stops.test_a_planned test_feedback test_rules test_generated test_summary test_common_model \
        test_reads test_read_rule test_hidden_reads test_textbook_scripts
    exit
fi
if [[ -n ${2-} ]]; then
    CHORALE_PROGRAM=$build/chorale CHORALE_TEST_CASE=$2 "$newest" "$root/tests/run_file.py" "$root/tests/cli/test_weights_torch.py"
    exit
fi
shows '^5 passed, 0 failed, 0 skipped' \
    "$root/tests/system/card.sh" --small --seconds=3600 --program="$build/chorale" --torch="$newest" --out="$PWD/card" pytorch
"$newest" "$root/tests/python/run.py" "$build" test_backend test_torch. test_takeover test_trainers OwnState \
    test_saving.Distributed test_saving.Outputs fsdp2 between_pairs test_fake_cuda test_memory test_patches \
    test_sessions test_optimizers test_phases test_sites.Refusals
