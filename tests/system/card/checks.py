"""The parts that check results. They run side by side, so none depends on a time."""

import csv
import json
import shutil
from statistics import mean

from .machine import (
    HERE,
    SKIPPED,
    TINY_NET,
    require_graphs,
    summary_of,
    test_program,
    train,
    train_command,
)
from .runner import Skipped

SUITES = "tests/nn/cuda"
THE_FIVE = {"ring", "recursive-halving-doubling", "hierarchical", "double-buffered", "gossip"}
ACCURACY_POINTS = 2
CPU_THREADS = 6  # of the training that `learning` compares with


def versions(job):
    """Record the GPU, its driver and the libraries, after one step of training."""
    query = "--query-gpu=name,driver_version,memory.total,pcie.link.gen.max,pcie.link.width.max"
    figures = {
        "chorale": job.output(job.machine.program, "--version").strip(),
        "gpus": job.output("nvidia-smi", query, "--format=csv").splitlines(),
        "cores": job.machine.cores,
    }
    with open("/proc/cpuinfo") as lines:
        names = [line.split(":")[1].strip() for line in lines if line.startswith("model name")]
    figures["processor"] = names[0] if names else None
    figures["backend"] = train(job, "first", "--steps=1")["versions"]["backend"]
    return figures


def run_suite(job, name, *options, variables=None):
    command = test_program(job, f"{SUITES}/nn_test_{name}")
    variables = {"CHORALE_REAL_GPU": "1", **(variables or {})}
    code = job.attempt(*command, "--jobs=3", *options, variables=variables)
    if code == SKIPPED:
        raise Skipped("the suite finds no GPU")
    job.require(code == 0, f"nn_test_{name} ended with exit code {code}")


def kernels(job):
    """Run the suites of chorale's own kernels."""
    run_suite(job, "kernels_gpu")


def engines(job):
    """Compare cuDNN's convolution engines with plain loops, and record its view of the GPU."""
    path = job.folder / "description.json"
    run_suite(job, "dnn_gpu", variables={"CHORALE_DESCRIBE_GPU": str(path)})
    return {"description": json.loads(path.read_text())}


def backend(job):
    """Run the suite of the CUDA backend: layers, training, CUDA graphs and determinism."""
    run_suite(job, "cuda", *(["--filter=cuda/reordering*"] if job.machine.small else []))


def sweep(job):
    """Sweep ResNet-50 at 224 pixels over the default algorithms, on 1 and 2 workers."""
    short = ["--modes=measured", "--cell-seconds=0", "--steps=20"]
    if job.machine.small:
        short += [*TINY_NET, "--steps=2", "--timing-skip=2"]
    text = job.output(job.machine.program, "sweep", "--device=cuda", "--out=sweep", *short)
    with (job.folder / "sweep/runs.csv").open() as file:
        rows = [row for row in csv.DictReader(file) if row["status"] == "ok"]
    for workers in "1", "2":
        names = {row["allreduce"].split(":")[0] for row in rows if row["workers"] == workers}
        job.require(THE_FIVE <= names, f"on {workers} workers, only {sorted(names)} have run")
    if not job.machine.small:
        workloads = {(row["model"], row["image_size"]) for row in rows}
        job.require(workloads == {("resnet50", "224")}, f"the sweep has trained {workloads}")
    if job.machine.gpus == 1:
        job.require("no scaling" in text, "the sweep does not say that its workers share a GPU")
    return {"rows": len(rows)}


def learning(job):
    """Train ResNet-18 on --data, with three seeds on the GPU, to the accuracy of the CPU."""
    if job.machine.data is None:
        raise Skipped("it needs images: pass --data=FOLDER with CIFAR-10 or a part of it")

    def accuracy(name, *options):
        command = [job.machine.program, "train", "--recipe=cifar-resnet18", "--bind=none"]
        command += [f"--data={job.machine.data}", "--eval=end", "--checkpoint=never"]
        if job.machine.small:
            command += [*TINY_NET, "--epochs=0.002", "--warmup-epochs=0", "--lr=0.001"]
            command += ["--eval-images=100", "--precision=f32"]
        return 100 * summary_of(job, [*command, f"--out={name}", *options], name)["top1"]

    seeds = [1] if job.machine.small else [1, 2, 3]
    on_gpu = ["--device=cuda", "--loaders=3"]
    gpu = [accuracy(f"gpu-{seed}", f"--seed={seed}", *on_gpu) for seed in seeds]
    cpu = accuracy("cpu", f"--threads={min(CPU_THREADS, job.machine.cores)}")
    job.require(abs(mean(gpu) - cpu) <= ACCURACY_POINTS, f"GPU {gpu} %, but CPU {cpu} %")
    return {"top1_gpu": gpu, "top1_cpu": cpu}


def resume(job):
    """Interrupt a deterministic training of two workers, and resume it to the same hash."""
    steps = 30 if job.machine.small else 150
    options = [*job.machine.net("resnet50", 64, 16), "-n", 2, "--deterministic"]
    options += [f"--steps={steps}", "--lr=0.01"]
    whole = train(job, "whole", *options)

    def has_saved():
        return any((job.folder / "parts").glob("checkpoint*"))

    job.attempt(*train_command(job, "parts", *options, "--checkpoint=5"), interrupt_when=has_saved)
    resumed = train(job, "parts", *options, "--checkpoint=end", "--resume")
    job.require(0 < (resumed["resumed_at"] or 0) < steps, "the training was not interrupted")
    job.require(resumed["parameter_hash"] == whole["parameter_hash"], "the hashes differ")
    return {"steps": steps, "resumed_at": resumed["resumed_at"]}


def sanitizer(job, tool):
    """Run a short training under each tool of compute-sanitizer."""
    if shutil.which("compute-sanitizer") is None:
        raise Skipped("compute-sanitizer is not on PATH")
    options = [*job.machine.net("resnet18", 32, 4), "--deterministic", "--steps=4"]
    command = train_command(job, "checked", *options, "--eval=end", "--eval-images=8")
    job.run(
        "compute-sanitizer", f"--tool={tool}", "--error-exitcode=1", "--print-limit=5", *command
    )


def compare_losses(job, reference, other, limit):
    """Rounding errors grow so quickly that only a few steps can be compared."""
    series = []
    for name in reference, other:
        lines = (job.folder / name / "metrics.jsonl").read_text().splitlines()
        series.append([json.loads(line)["loss"] for line in lines])
        job.note(f"losses of {name}: {series[-1]}")
    job.require(len(series[0]) == len(series[1]), "the trainings differ in length")
    error = max(abs(b - a) / abs(a) for a, b in zip(*series))
    job.require(error <= limit, f"a loss of {other} is {error:.3g} off, with a limit of {limit:g}")
    return error


def losses(job):
    """Compare five steps of ResNet-50 with the CPU, in f32 and in the default precision."""
    options = [*job.machine.net("resnet50", 64, 16), "--allreduce=ring", "--lr=0.05"]
    train(job, "cpu", *options, "--device=cpu")
    require_graphs(job, train(job, "f32", *options, "--precision=f32"))
    require_graphs(job, train(job, "half", *options))
    return {
        "f32": compare_losses(job, "cpu", "f32", 1e-3),
        "half": compare_losses(job, "cpu", "half", 2e-2),
    }


def graphs(job):
    """Require CUDA graphs, and the bits of direct launches."""
    captured = train(job, "graphs", "--deterministic")
    require_graphs(job, captured)
    direct = train(job, "direct", "--deterministic", variables={"CHORALE_CUDA_SYNC": "1"})
    job.require(captured["parameter_hash"] == direct["parameter_hash"], "the hashes differ")


def overflow(job):
    """Let dynamic loss scaling recover from a scale of 2^24."""
    scaling = ["--precision=f16", f"--loss-scale={2**24}", "--loss-scaling=dynamic"]
    skipped = train(job, "scaled", *scaling, "--steps=16", "--deterministic")["skipped_steps"]
    job.require(0 < skipped < 16, f"{skipped} of 16 steps were skipped")


def start(job):
    """Let four workers time cuDNN's engines on one GPU at once."""
    train(job, "four", *job.machine.net("resnet50", 64, 16), "-n", 4, "--steps=3")


def like_the_cpu(job, *options):
    train(job, "cpu", *options, "--device=cpu")
    summary = train(job, "gpu", *options, "--precision=f32", "--deterministic")
    compare_losses(job, "cpu", "gpu", 5e-3)
    return summary


def methods(job, method):
    """Compare AdamW, accumulation and methods that add vectors with the CPU."""
    like_the_cpu(job, "-n", 3, f"--allreduce={method}", "--optimizer=adamw", "--accumulate=2")


def forward(job, method):
    """Require the bits of --overlap=bucket from --overlap=forward."""
    options = ["-n", 3, f"--allreduce={method}", "--bucket=2K", "--deterministic"]
    options.append("--loss-scaling=fixed")
    bucket = train(job, "bucket", *options, "--overlap=bucket")
    later = train(job, "forward", *options, "--overlap=forward")
    job.require(bucket["parameter_hash"] == later["parameter_hash"], "the hashes differ")


def prediction(job):
    """Compare double buffering with predicted weights with the CPU."""
    options = ["-n", 3, "--steps=3", "--lr=0.05", "--lr-batch=0", "--lr-schedule=constant"]
    predicted = like_the_cpu(job, *options, "--allreduce=double-buffered:predict=local")
    options += ["--precision=f32", "--deterministic"]
    plain = train(job, "plain", *options, "--allreduce=double-buffered:predict=none")
    job.require(predicted["parameter_hash"] != plain["parameter_hash"], "nothing was predicted")


def quantized(job):
    """Compare 4-bit gradients between two pretended nodes with the CPU."""
    summary = like_the_cpu(job, "--nodes=2x2", "--steps=3", "--wire=quantized")
    job.require(summary["wire_sum_error"] is not None, "nothing was encoded")


def workers(job):
    """Train with every method on three workers. A training checks its own promise of equal bits."""
    catalogue = json.loads(job.output(job.machine.program, "list", "--json"))["algorithms"]
    names = [entry["name"] for entry in catalogue if entry["kind"] == "method"]
    names = ["gossip"] if job.machine.small else names
    codes = {}
    for name in names:
        command = train_command(job, name, "-n", 3, f"--allreduce={name}", "--deterministic")
        codes[name] = job.attempt(*command)
    failed = [name for name in names if codes[name] not in (0, 2)]  # 2 is a refusal.
    job.require(not failed and codes["gossip"] == 0, f"exit codes: {codes}")
    return {"refused": [name for name in names if codes[name] == 2]}


def run_bench(job, *options, variables=None):
    sizes = "32K" if job.machine.small else "8,4K,5M"
    command = [job.machine.program, "bench", "--device=cuda", "--bind=none", "--check"]
    job.run(*command, f"--sizes={sizes}", "--iters=1", "-w", 0, *options, variables=variables)


def bench(job, transport, count, ipc):
    """Check every exact algorithm on device memory: over CUDA IPC, pinned memory and TCP."""
    algorithms = "ring" if job.machine.small else "all"
    options = [f"--allreduce={algorithms}", "-n", count, f"--transport={transport}"]
    run_bench(job, *options, variables={"CHORALE_CUDA_IPC": str(int(ipc))})


def nccl(job):
    """With two GPUs or more, check NCCL, and train with inner=nccl."""
    if job.machine.gpus < 2:
        raise Skipped("NCCL needs at least two GPUs")
    run_bench(job, "--allreduce=nccl,ring,rhd,auto", "-n", job.machine.gpus)
    options = ["-n", job.machine.gpus, "--precision=f32", "--deterministic"]
    for name, method in ("late", "double-buffered:"), ("diloco", "diloco:period=2,"):
        for inner in "ring", "nccl":
            train(job, f"{name}-{inner}", *options, f"--allreduce={method}inner={inner}")
        compare_losses(job, f"{name}-ring", f"{name}-nccl", 1e-3)


def torch_can(job, statement):
    return job.attempt(job.machine.torch, "-c", statement) == 0


def require_torch(job):
    if not torch_can(
        job, "import torch" + ("" if job.machine.small else "; torch.zeros(1).cuda()")
    ):
        raise Skipped(f"{job.machine.torch} has no torch that sees a GPU: pass --torch=PYTHON")


def pytorch(job, wrapper, resumes, *launch_options):
    """Train CUDA tensors under chorale.launch, compare them with the CPU's, and resume."""
    machine = job.machine
    require_torch(job)
    # NCCL needs a GPU per worker. Workers that share one use Gloo, and libchorale sends for them.
    device, backend, carrier, count = "cuda", "nccl", "torch", 2
    if machine.small:
        device, backend = "cpu", "gloo"
    elif machine.gpus == 1:
        backend, carrier = "gloo", "chorale"
    if wrapper == "fsdp2":
        if carrier != "torch":
            raise Skipped("FSDP2 needs at least two GPUs")
        if not torch_can(job, "from torch.distributed.fsdp import fully_shard"):
            raise Skipped("this torch has no FSDP2")
        count = 4 if machine.small or machine.gpus >= 4 else 2

    def launch(role, carrier, device, backend):
        command = [machine.program, "run", "-n", count, "--", machine.torch, "-m", "chorale.launch"]
        command += ["--steps=12", *launch_options, f"--carrier={carrier}"]
        command += [HERE / "torch_script.py", job.folder, wrapper, role, device, backend]
        job.run(*command, variables={"OMP_NUM_THREADS": "1"})

    launch("reference", "chorale", "cpu", "gloo")
    launch("whole", carrier, device, backend)
    if resumes:
        launch("resumed", carrier, device, backend)
