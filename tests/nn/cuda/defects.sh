#!/bin/sh
# defects.sh - checks that the tests detect defects planted in the CUDA kernels and their host code.
#
# Each defect is one sed command, applied to a copy of the tree. The script rebuilds one suite and runs the tests that
# should detect it. No GPU is needed; those of host code and PTX are skipped without the CUDA toolkit. Takes minutes.
# The suites run as in .ci/run, with the seed in CHORALE_TEST_SAMPLE or a random one.
#
#   tests/nn/cuda/defects.sh [NAME...]      plant all defects, or only the named ones
#
# Exit status: 0 if all are detected, 1 if one is missed, 2 if a defect no longer applies or the clean tree fails.
set -u
[ "${1-}" != --help ] || exec sed -n '2,/^set /s/^# \{0,1\}//p' "$0"

export CHORALE_TEST_SAMPLE="${CHORALE_TEST_SAMPLE:-$$}"
echo "CHORALE_TEST_SAMPLE=$CHORALE_TEST_SAMPLE"
root=$(CDPATH='' cd -- "$(dirname -- "$0")/../../.." && pwd)
copy=$(mktemp -d "${TMPDIR:-/tmp}/chorale-defects.XXXXXX")
trap 'rm -rf "$copy"' EXIT
trap 'exit 130' INT TERM

# name @ file in nn/cuda @ sed command @ suite @ start of the test name (optional)
# Defects in headers come last, because they rebuild all kernels.
defects() {
    cat <<'LIST'
biased-variance@kernels/norm.cu@s/variance \* pass.unbias/variance/@norm
addend-forgotten@kernels/norm.cu@s/(z\[k\]) : z\[k\];/(z[k]) : z[k] * (k != 5);/@norm
parts-alike@kernels/norm.cu@s/(float)grid.rest \/ (float)grid.lanes/(float)(grid.rest \/ grid.lanes)/@norm
mask-bit-shifted@kernels/norm.cu@s/element_open(v\[k\]) << k;/element_open(v[k]) << (k ^ 1);/@norm
last-maximum@kernels/norm.cu@s/y >= best.y\[k\]/y > best.y[k]/@norm
second-gradient-lost@kernels/norm_backward.cu@/void gradient_of/,/^}/s/g\[k\] += v\[k\];/g[k] += k < 7 ? v[k] : 0;/@norm
window-left-out@kernels/norm_backward.cu@s/window \/ 2 > down/window \/ 2 > 0/@norm
half-a-warp-summed@kernels/loss.cu@/^template <typename N> __device__ N warp_sum/,/^}/s/FULL_WARP \/ 2/FULL_WARP \/ 4/@loss
no-smoothing@kernels/loss.cu@s/ - smooth;/;/@loss
tie-for-the-label@kernels/loss.cu@s/k < label)/k > label)/@loss
copy-not-padded@kernels/update.cu@s/within \/ tensor.channels \* tensor.padded/within/@update
entry-too-far@kernels/update.cu@s/e + count <= tensor.offset + tensor.count/e <= tensor.offset + tensor.count/@update
squares-not-stored@kernels/update.cu@s/store(squares + e, count, v);/{}/@update
copy-not-updated@kernels/update.cu@s/if (in.copy)/if (in.copy \&\& t > 0)/@update@an_update_writes
prediction-stores-momentum@kernels/update.cu@s/if (!in.predicted)/if (true)/@update
last-term-lost@kernels/update.cu@s/t = 1; t < COMBINATION_TERMS;/t = 1; t < 3;/@update
not-rounded-between@../../comm/cuda/collective.cu@s/result.element\[k\] = last ? finish(v) : as::put(v);/result.element[k] = finish(v);/@collective
zeros-alike@../../comm/cuda/collective.cu@s/less = signbit(a);/less = true;/@collective
flip-one-further@kernels/images.cu@s/out_width - 1 - x/out_width - 2 - x/@images
no-wait-for-copies@input.c@s/return input->ops->order(input->ops->compute(input->device), input->slot\[slot\].copied);/return STATUS_OK;/@host@bits_do_not
result-before-step@cuda.c@s/TRY(cuda_check(cudaEventSynchronize(slot->end), "waiting for a step"));//@host@gradients_match
zeroed-in-the-compute-queue@../../comm/cuda/device.c@s/= cuda_of(device)->zeroing.stream;/= cuda_of(device)->compute.stream;/@host@allocates_while
wait-one-part-late@cuda.c@s/watch->need(watch->context, launch->to)/watch->need(watch->context, launch->from)/@host@parameters_are_asked
slots-shared@cuda.c@s/(int)(backend->enqueued % CUDA_SLOTS)/0/@host@allows_at_most
evaluation-in-next-slot@cuda.c@s/input_slot(backend, 1)/input_slot(backend, 0)/@host@uploading
padding-forgotten@net.c@s/\.padding = layer->padding,/.padding = layer->kernel > 3 ? layer->padding : layer->padding * (layer->stride == 1),/@host@gradients_match
workspace-short@net.c@/^static enum status allocate/,/^}/s/net->workspace_bytes/& \/ 2/@host@gradients_match
norm-workspace-forgotten@net.c@s/cuda_norm_workspace(&shape)/0 * &/@host@f16_and_bf16
stale-working-copies@weights.c@s/set_source(weights, &part, nullptr);/set_source(weights, \&part, parameters);/@host@twenty
stale-after-a-sum@cuda.c@/cuda_weights_changed(.*sum->to/d@host@weights_from
filter-starts-early@net.c@/TRY(await(stream, net->fork));/d@host@gradients_match
filter-not-awaited@net.c@s/if (k == begin && backward.first_convolution >= 0)/if (false)/@host@gradients_are_complete
operands-reused-early@net.c@s/if (overdue < end && /if (false \&\& /@host@bits_do_not
beta-not-zero@linear.c@s/const float zero = 0;/const float zero = 1;/@host@twenty
convolution-beta@dnn_graph.c@s/const float one = 1, zero = 0;/const float one = 1, zero = 1;/@host@twenty
failing-engine-kept@dnn_convolution.c@s/keep_only(direction, best);/keep_only(direction, measure ? best : direction->plan);/@engines@uses_the_first
loss-scale-stays@net.c@/TRY(cuda_weights_unpack/,/;/s/1 \/ net->request.loss_scale/1/@host@f16_gradients
graphs-keep-the-scale@cuda.c@s/cuda_graphs_forget(backend->graphs);//@host@a_new_loss_scale
second-gradient-lost@net.c@s/\.more = address(net, node->more),//@host@gradients_match
input-overwritten@plan.c@s/keep_until(plan, plan->value\[node->input\].span, again ? backward : k);/keep_until(plan, plan->value[node->input].span, k);/@host@gradients_match
gradient-overwritten@plan.c@/    keep_until(plan, node->gradient, /d@host@gradients_match
mask-overwritten@plan.c@s/    keep_until(plan, node->kept, backward);//@host@gradients_match
swapped-product@linear.c@/^enum status cuda_linear_backward_data/,/^}/s/\.of_a = CUBLAS_OP_N/.of_a = CUBLAS_OP_T/@host@gradients_match
graph-of-other-state@graphs.c@s/memcmp(a->address, b->address, sizeof a->address) == 0;/true;/@host@keeps_separate
forward-order@weights.c@s/to_native ? channels : taps, to_native ? taps : channels/channels, taps/@host@reordering
flag-forgotten@cuda.c@s/\.not_finite = backend->not_finite};/};/@host@the_update
no-running-statistics@net.c@s/\.running_mean = pass->state + layer->state_offset,/.running_mean = statistics,/@host@evaluation
labels-not-copied@input.c@/^enum status cuda_input_convert/,/^}/{/TRY(input->ops->copy/,/\*batch->labels));/d}@host@gradients_match
boxes-forgotten@input.c@s/TRY(copy_boxes(input, to, batch));/;/@host@stored_images
leak@net.c@s/DEVICE_ALLOC(net->region, net->loss,/DEVICE_ALLOC(\&(struct cuda_region){.device = net->region->device}, net->loss,/@host@frees_everything_on
smoothing-in-evaluation@net.c@s/training ? net->request.label_smoothing : 0/net->request.label_smoothing/@host@evaluation
profile-disturbs@cuda.c@s/profiler->pass.parameters = .*/& profiler->pass.state = backend->latest.state;/@host@profiling
lanes-barrier@kernels/norm.h@/terms terms_of_lanes/,/^}/{/__syncthreads/d}@norm
coefficients-barrier@kernels/norm.h@/void share_coefficients/,/^}/{/__syncthreads/d}@norm
row-too-many@kernels/norm.h@s/(lane < grid.rest)/(lane <= grid.rest)/@norm
first-block-finishes@../../comm/cuda/launch.h@s/\*shared == blocks - 1/*shared == 0/@loss
tree-barrier@../../comm/cuda/launch.h@/void add_lanes/,/^}/{/^        __syncthreads();/d}@pool
block-sum-barrier@../../comm/cuda/launch.h@/block_sum(N value/,/^}/{/const N sum/,/return/{/__syncthreads/d}}@loss
relu-hides-nan@element.h@s/return !(y <= 0);/return y > 0;/@norm
no-welford@element.h@s/\*squares = fmaf(before, value - \*mean, \*squares);/*squares = fmaf(before, before, *squares);/@norm
contracted@element.h@s/(g + decay \* \*w);/fmaf(decay, *w, g);/@update
head-skipped@../../comm/cuda/launch.h@s/begin = p \* W < span.shift ? 0 : p \* W - span.shift/begin = p * W/@collective
tail-too-long@../../comm/cuda/launch.h@s/begin == W \&\& end <= span.count/begin == W/@convert
ties-round-up@../../comm/cuda/element.h@s/0x7fff + (bits >> 16 & 1)/0x8000/@convert
crop-one-further@element.h@s/ceilf(begin + extent) - 1;/ceilf(begin + extent);/@images
nesterov-as-momentum@element.h@/^ELEMENT void element_nesterov/,/^}/s/(decayed + momentum \* \*u)/*u/@update
device-drops-a-bit@../../comm/cuda/element.h@s/__ushort_as_half(half)/__ushort_as_half(half \& 0xfffe)/@ptx
fused-products@../../comm/cuda/CMakeLists.txt@s/PRIVATE --fmad=false/PRIVATE --fmad=true/@ptx
LIST
}

build() {
    CCACHE_BASEDIR=$copy cmake --build "$copy/build" --target "$1" >"$copy/build.log" 2>&1 || {
        tail -n 20 "$copy/build.log" >&2
        return 1
    }
}

passes() { # PROGRAM TEST
    timeout -k 5 300 "$copy/build/tests/nn/cuda/$1" --fail-fast --jobs=1 --filter="*/$2*" \
        >"$copy/run.log" 2>&1
}

program_of() {
    case $1 in
    host) echo nn_test_cuda ;;
    ptx) echo nn_test_ptx ;;
    engines) echo nn_test_dnn_choice ;;
    *) echo "nn_test_kernels_$1" ;;
    esac
}

mkdir "$copy/tree" && (cd "$root" && tar -cf - --exclude=./build --exclude=./.git --exclude=./results --exclude=__pycache__ .) |
    tar -xf - -C "$copy/tree" || exit 2
if ! cmake -S "$copy/tree" -B "$copy/build" -G Ninja -DCMAKE_BUILD_TYPE=Release -DCMAKE_C_FLAGS_RELEASE=-O1 \
    -DCMAKE_C_COMPILER_LAUNCHER="$(command -v ccache)" -DCMAKE_CXX_COMPILER_LAUNCHER="$(command -v ccache)" \
    -DCMAKE_CUDA_COMPILER_LAUNCHER="$(command -v ccache)" \
    -DCMAKE_CXX_FLAGS_RELEASE=-O1 -DCMAKE_CUDA_ARCHITECTURES=80 >"$copy/build.log" 2>&1; then
    echo "defects.sh: can't configure the tree" >&2
    exit 2
fi

defects | while IFS='@' read -r name file command suite test; do
    case " $* " in *" $name "* | "  ") ;; *) continue ;; esac
    if { [ "$suite" = host ] || [ "$suite" = engines ] || [ "$suite" = ptx ]; } &&
        ! grep -q '^CUDNN_LIBRARY:.*=/' "$copy/build/CMakeCache.txt"; then
        printf '%-26s %-12s %s\n' "$name" "$suite" "skipped: no CUDA toolkit" >&2
    else
        printf '%s\n' "$name@$file@$command@$suite@$test"
    fi
done >"$copy/list"

cut -d@ -f4,5 "$copy/list" | sort -u >"$copy/tests"
while IFS='@' read -r suite test <&3; do
    program=$(program_of "$suite")
    if ! build "$program" || ! passes "$program" "$test"; then
        echo "defects.sh: $suite $test fails without any defect" >&2
        exit 2
    fi
done 3<"$copy/tests"

failed=0
while IFS='@' read -r name file command suite test <&3; do
    program=$(program_of "$suite")
    target=$copy/tree/nn/cuda/$file
    cp "$target" "$copy/good"
    sed "$command" "$copy/good" >"$target"
    if cmp -s "$copy/good" "$target" || ! build "$program"; then
        echo "defects.sh: $name no longer applies: change its sed command" >&2
        exit 2
    fi
    if passes "$program" "$test"; then
        verdict=missed failed=1
    else
        verdict=noticed
    fi
    printf '%-26s %-12s %s\n' "$name" "$suite" "$verdict"
    cp "$copy/good" "$target"
done 3<"$copy/list"
exit $failed
