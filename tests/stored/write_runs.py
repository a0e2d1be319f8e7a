#!/usr/bin/env python3
"""Write a release's files: write_runs.py RELEASE PROGRAM. RUNS.md explains the method."""

import io
import json
import os
import random
import re
import shutil
import signal
import struct
import subprocess
import sys
import tarfile
import tempfile
import zlib
from pathlib import Path
from unittest import mock

COMMON = (
    "--model=cnn --data=data --image-size=16 --batch=4 --threads=1 --eval=never "
    "--lr-schedule=constant"
)
FAST = "--lr=0.05 --lr-batch=0"
SGP = f"-n 3 --allreduce=sgp:graph=[matrix:file=graph.txt] --wire=int8 --bucket=64K {FAST}"
RUNS = {
    "e98d41f": {
        "last-keep": f"-n 3 --last=keep {FAST}",
        "double-buffered": f"-n 2 --allreduce=double-buffered {FAST}",
        "gossip-nodes": f"-n 3 --allreduce=gossip --nodes=2+1 {FAST}",
        "gossip-int8": f"-n 3 --allreduce=gossip --wire=int8 --bucket=64K {FAST}",
        "gossip-alone": "-n 1 --allreduce=gossip --warmup-steps=8 --warmup-lr=0.05",
        "top-k": f"-n 2 --allreduce=one-shot --wire=top-k:ratio=0.001 --bucket=64K {FAST}",
        "rhd": f"-n 4 --allreduce=rhd {FAST}",
    },
    "81d4c50": {
        "rhd": "-n 4 --allreduce=rhd --optimizer=adamw --ema=0.9",
        "diloco": f"-n 2 --allreduce=diloco:period=2,inner=rhd {FAST}",
        "sgp": f"-n 3 --allreduce=sgp --wire=int8 --bucket=64K {FAST}",
    },
    "0.3.0": {
        "rhd": "-n 4 --allreduce=rhd --optimizer=adamw --ema=0.9",
        "diloco": f"-n 2 --allreduce=diloco:period=2,inner=rhd {FAST}",
        "sgp": SGP,
        "auto": f"-n 4 --nodes=2x2 --allreduce=auto {FAST}",
    },
    "0.4.0": {
        "rhd": "-n 4 --allreduce=rhd --optimizer=adamw --ema=0.9",
        "diloco": f"-n 2 --allreduce=diloco:period=2,inner=rhd {FAST}",
        "sgp": SGP,
        "auto": f"-n 4 --nodes=2x2 --allreduce=auto {FAST}",
        "trees": f"-n 7 --allreduce=trees:file=slow.trees {FAST}",
    },
    "0.5.0": {
        "rhd": "-n 4 --allreduce=rhd --optimizer=adamw --ema=0.9",
        "diloco": f"-n 2 --allreduce=diloco:period=2,inner=rhd {FAST}",
        "sgp": SGP,
        "auto": f"-n 4 --nodes=2x2 --allreduce=auto {FAST}",
        "trees": f"-n 7 --allreduce=trees:file=slow.trees {FAST}",
        "local-bf16": f"-n 3 --allreduce=local:period=2 --wire=bf16 {FAST}",
        "gossip-f16": f"-n 5 --nodes=2+2+1 --allreduce=gossip --wire=f16 {FAST}",
    },
}
RUNS["0.6.0"] = {
    **RUNS["0.5.0"],
    "double-buffered": f"-n 2 --allreduce=double-buffered {FAST}",
}
RUNS["0.7.0"] = {name: RUNS["0.6.0"][name] for name in ("rhd", "diloco", "sgp", "double-buffered")}
RUNS["0.8.0"] = {
    "rhd": RUNS["0.7.0"]["rhd"],
    "sgp": SGP,
    "double-buffered": f"-n 2 --allreduce=double-buffered {FAST}",
    "predicted": f"-n 2 --allreduce=double-buffered:predict=local {FAST}",
    "diloco": f"-n 2 --allreduce=diloco {FAST}",
    "gradient-tracking": f"-n 4 --allreduce=gradient-tracking {FAST}",
    "noloco": f"-n 2 --allreduce=noloco {FAST}",
    "sparta": f"-n 2 --allreduce=sparta {FAST}",
    "async-diloco": f"-n 3 --allreduce=async-diloco {FAST}",
}
RUNS["0.9.0"] = {
    **{name: RUNS["0.8.0"][name] for name in ("rhd", "sgp", "double-buffered", "diloco")},
    "auto": f"-n 4 --nodes=2x2 {FAST}",
    "quantized": f"-n 3 --nodes=3x1 --allreduce=ring --wire=quantized {FAST}",
}
# A run with a default period takes so many steps first. Its resumed part then has an outer step.
EARLIER_STEPS = {"diloco": 55, "noloco": 95, "async-diloco": 55}
# For each method, the step at which torch_script.py saves.
TORCH_METHODS = {
    "double-buffered": 7,
    "double-buffered:predict=local": 7,
    "diloco": 58,
    "gradient-tracking": 7,
    "noloco": 98,
    "sparta": 7,
}
ON_SITES = f"-n 3 --nodes=3x1 --allreduce=hierarchical {FAST}"
MEETINGS = f"-n 3 --allreduce=ad-psgd --platform=ethernet-1g --profile=p100-fp32 {FAST}"
LIVE_RUN = f"-n 3 --allreduce=ad-psgd {FAST}"
TOLERANT_RUN = f"{LIVE_RUN} --tolerate=1"
GRAPH = "# two turns\n1/3 0 0.5\n1/3 0.5 0\n1/3 0.5 0.5\n\n0.5 0.25 0\n0.5 0.75 0\n0 0 1\n"
SWEEP = (
    "sweep --results=. --allreduce=ring,rhd,gossip --gpus=3 --model=cnn --image-size=8 "
    "--batch=2 --steps=2 --threads=1 "
    "--data=synthetic --cell-seconds=0"
)
STUDY = (
    "study --program=./program --allreduce=synchronous,gossip -n 3 --platform=ethernet-10g "
    "--profile=p100-fp32 --budget=2s --seeds=2 --jobs=1 --out={out} -- "
    "--model=cnn --data=data --image-size=16 --batch=2"
)
# These follow from a sweep's table. The last one lists the others as chorale's own.
REPORTS = "verdict.json", "ranking.txt", ".chorale-outputs.json"
TIMELINE = "sim train -n 2 --platform=ethernet-10g --profile=p100-fp32 --bucket=64M --steps=2"
# A study's keys include a checksum of its program. This script is the same for every release.
PROGRAM_OF_STUDY = '#!/bin/sh\necho "$*" >>calls\nexec "$RELEASE_PROGRAM" "$@"\n'
HERE = Path(__file__).resolve().parent
CLASSES, SIDE, LIVE, FIRST_LINE = 3, 8, 4, 62


def write_data(folder):
    draw = random.Random(1)
    folder.mkdir()
    for part, count in ("train", 50), ("t10k", 9):
        labels = [k % CLASSES for k in range(count)]
        pixels = [
            draw.randrange(128) + 127 * (p // SIDE % CLASSES == c)
            for c in labels
            for p in range(SIDE * SIDE)
        ]
        (folder / f"{part}-labels-idx1-ubyte").write_bytes(
            struct.pack(">II", 0x801, count) + bytes(labels)
        )
        (folder / f"{part}-images-idx3-ubyte").write_bytes(
            struct.pack(">IIII", 0x803, count, SIDE, SIDE) + bytes(pixels)
        )


def live_parameters():
    """Return one flag per parameter of the model cnn: whether it belongs to the first LIVE channels
    of each layer.
    """
    flags, inputs = [], 3
    for outputs in 16, 32, 64, 64:
        flags += [
            o < LIVE and i < LIVE for o in range(outputs) for i in range(inputs) for _ in range(9)
        ]
        flags += 2 * [o < LIVE for o in range(outputs)]
        inputs = outputs
    return flags + CLASSES * [i < LIVE for i in range(inputs)] + CLASSES * [True]


def narrow(path, flags, worker_files=None):
    """Zero all other channels in a checkpoint file. Return the file's entry for the main file."""
    stored = path.read_bytes()
    version, length = int(stored[19:20]), int(stored[29:39])
    header, at, body = (
        json.loads(stored[FIRST_LINE : FIRST_LINE + length]),
        FIRST_LINE + length,
        b"",
    )
    for section in header["sections"]:
        data = stored[at : at + section["bytes"]]
        at += len(data)
        if section["name"] == "residuals":
            data = bytes(len(data))
        elif len(data) == 4 * len(flags):
            data = b"".join(
                data[4 * k : 4 * k + 4] if flag else bytes(4) for k, flag in enumerate(flags)
            )
        section["crc32"] = f"{zlib.crc32(data):08x}"
        body += data
    if worker_files:
        header["worker_files"] = worker_files
    text = json.dumps(header).encode()
    line = (
        f"chorale checkpoint {version}, header {len(text):010} bytes, crc32 "
        f"{zlib.crc32(text):08x}\n"
    )
    path.write_bytes(line.encode() + text + body)
    return {"bytes": path.stat().st_size, "crc32": zlib.crc32(text)}


def train(program, work, options):
    subprocess.run(
        [program, "train", *COMMON.split(), *options.split()],
        cwd=work,
        check=True,
        stdout=subprocess.DEVNULL,
        env={**os.environ, "ONEDNN_MAX_CPU_ISA": "AVX2"},
    )


def write_run(program, work, name, options, earlier=0):
    folder, flags = work / name, live_parameters()
    train(program, work, f"{options} --steps=1 --out={name}")
    narrow(
        folder / "checkpoint-000000001",
        flags,
        [narrow(path, flags) for path in sorted(folder.glob("*.worker-*"))],
    )
    train(program, work, f"{options} --steps={earlier + 3} --out={name} --resume")
    for path in folder.glob("checkpoint-000000001*"):
        path.unlink()
    resumed = f"--steps={earlier + 7} --out={name}.expected --resume={name} --checkpoint=never"
    train(program, work, f"{options} {resumed}")
    (folder / "options").write_text(f"{COMMON} {options}\n")


def pack(work, target, mode):
    with tarfile.open(target, mode) as archive:
        for path in sorted(path for path in work.rglob("*") if path.is_file()):
            entry = tarfile.TarInfo(str(path.relative_to(work)))
            entry.size = path.stat().st_size
            archive.addfile(entry, io.BytesIO(path.read_bytes()))


def run(program, work, line, **variables):
    return subprocess.run(
        [program, *line.split()],
        cwd=work,
        check=True,
        stdout=subprocess.PIPE,
        text=True,
        env={**os.environ, **variables},
    ).stdout


def store_outputs(program, work, lines):
    for name, line in lines.items():
        (work / f"{name}.options").write_text(f"{line} --json\n")
        (work / f"{name}.json").write_text(run(program, work, f"{line} --json"))


def write_unequal(program, work):
    """Write an invented schedule, and the times that the release derives from it and from sites."""
    for name in "platform-unequal.txt", "pairs.csv":
        shutil.copy(HERE / "inputs" / name, work)
    (work / "slow-node.txt").write_text(run(program, work, "parse network slow-node"))
    run(program, work, "invent --platform=slow-node.txt -n 7 --bytes=512K --out=slow.trees")
    simulate = "sim allreduce --bytes=1K,8M"
    lines = {
        "invented": f"{simulate} -n 7 --allreduce=trees:file=slow.trees --platform=slow-node.txt",
        "unequal": f"{simulate} -n 3 --allreduce=ring,hierarchical --platform=platform-unequal.txt",
    }
    store_outputs(program, work, lines)


def write_weights(program, work):
    """Write a safetensors file, and the release's evaluation of it."""
    run(program, work, "convert --init=rhd --save=model.safetensors")
    store_outputs(program, work, {"eval": "eval --init=model.safetensors --data=data --threads=1"})


def write_study(program, work, target, study=STUDY):
    """Write a whole study, and a copy of it that lacks the table and the later half of the runs."""
    work.mkdir()
    write_data(work / "data")
    (work / "program").write_text(PROGRAM_OF_STUDY)
    (work / "program").chmod(0o755)
    (work / "options").write_text(f"{study}\n")
    run(program, work, study.format(out="whole"), RELEASE_PROGRAM=program)
    (work / "calls").unlink()
    results = sorted(work.glob("whole/*/*/result.json"), key=os.path.getmtime)
    for result in results[: len(results) // 2]:
        shutil.copytree(result.parent, work / "half" / result.parent.relative_to(work / "whole"))
    shutil.copy(work / "whole/commands.txt", work / "half")
    for path in [*work.glob("whole/*.png"), *work.glob("whole/*.log")]:
        path.unlink()
    shutil.rmtree(work / "whole/runs")
    for path in [*work.glob("*/*/*/result.json"), *work.glob("*/*/*/output.txt")]:
        path.write_text(path.read_text().replace(f"{work}/", ""))
    for path in work.glob("*/*/*/inputs.json"):  # These name the release's bundled files.
        path.write_text(re.sub('"/[^"]*/experiments/', '"/chorale/experiments/', path.read_text()))
    pack(work, target / "study.tar.gz", "w:gz")


def write_times(program, work):
    """Write a fitted platform and a measured profile, and the times that the release derives from
    them.
    """
    shutil.copy(HERE / "inputs/times.csv", work)
    run(program, work, "calibrate --from=times.csv --node-rate=100Gbit/s --out=fitted.txt")
    train(
        program, work, "-n 1 --steps=4 --checkpoint=never --out=profiled --profile-out=profile.txt"
    )
    lines = {
        "allreduce": (
            "sim allreduce --allreduce=nccl,ring -n 2,4,8,16 --bytes=1K..256M:x8 "
            "--platform=fitted.txt"
        ),
        "train": (
            "sim train -n 8 --batch=4 --bucket=tensor --platform=fitted.txt --profile=profile.txt"
        ),
        "added": "train --add-times=diloco --platform=fitted.txt --profile=profile.txt",
    }
    shutil.copytree(work / "diloco", work / "profiled/diloco")
    store_outputs(program, work, lines)
    shutil.rmtree(work / "diloco")  # --add-times has changed it.
    (work / "profiled/diloco").rename(work / "diloco")
    shutil.rmtree(work / "profiled")


def nccl_log(hosts, gb_per_s):
    """Return a made-up log of nccl-tests on two hosts, whose channel lacks GPUDirect RDMA."""
    lines = [
        f"# Rank {rank} Group 0 Pid 5 on {host} device 0 [0x1] GPU"
        for rank, host in enumerate(hosts)
    ]
    lines.append(f"{hosts[0]}:5:5 [0] NCCL INFO Channel 00/0 : 1[0] -> 0[0] [receive] via NET/IB/0")
    lines.append("# size count type redop root" + " time algbw busbw #wrong" * 2)
    for size in (1 << power for power in range(10, 31, 2)):
        time_us = 40 + size / gb_per_s / 1e3
        rate = size / time_us / 1e3
        lines.append(
            f"{size} {size // 4} float sum -1" + f" {time_us:.2f} {rate:.2f} {rate:.2f} 0" * 2
        )
    return "\n".join(["NCCL_ALGO=Ring", *lines, ""])


def write_faults(program, work):
    """Write a platform with `slow` and `channels`, a profile with `work`, and their times."""
    (work / "fast.log").write_text(nccl_log("ab", 8))
    (work / "slow.log").write_text(nccl_log("cd", 2))
    run(program, work, "calibrate --from=fast.log,slow.log --node-rate=100Gbit/s --out=faulty.txt")
    shutil.copy(run(program, work, "parse profile p100-fp32").strip(), work / "layers.txt")
    (work / "faulty.parsed").write_text(run(program, work, "parse network faulty.txt"))
    line = "sim train -n 2 --batch=4 --platform=faulty.txt --profile=layers.txt"
    store_outputs(program, work, {"layers": line})


def write_limits(program, work):
    """Write a platform with `connection` and `adapter`, and its times."""
    cloud = run(program, work, "parse network aws-p3")
    (work / "limits.txt").write_text(f"{cloud}adapter bandwidth=16Gbit/s\n")
    (work / "limits.txt").write_text(run(program, work, "parse network limits.txt"))
    line = "sim allreduce --allreduce=ring --nodes=3x1 --bytes=1K,64M --platform=limits.txt"
    store_outputs(program, work, {"connection": line, "adapter": f"{line} --connections=4"})


def write_death(program, work):
    """Write the list of meetings of a live run that loses a worker."""
    options = f"{TOLERANT_RUN} --steps=12 --checkpoint=never"
    train(program, work, f"{options} --inject=die=0@2 --out=death")
    (work / "death/options").write_text(f"{COMMON} {LIVE_RUN} --steps=12\n")


def write_sets(program, work, target):
    """Write the caches and packs of the images of 81d4c50."""
    shutil.copytree(HERE / "81d4c50/data", work, ignore=shutil.ignore_patterns("*.index", "*.pack"))
    (work / "plain").mkdir()
    pack(work / "folder/train", work / "plain/train.tar", "w")
    (work / "grey").mkdir()
    for part in "train", "t10k":
        (work / f"grey/{part}-labels-idx1-ubyte").write_bytes(
            struct.pack(">II", 0x801, 2) + bytes([0, 1])
        )
        (work / f"grey/{part}-images-idx3-ubyte").write_bytes(
            struct.pack(">IIII", 0x803, 2, 16, 16) + bytes(range(256)) + bytes(reversed(range(256)))
        )
    for path in work.glob("*/*.tar"):
        os.utime(path, (1700000000, 1700000000))
    for line in (
        "index shards",
        "pack grey --out=grey.pack",
        "pack folder --image-size=8 --out=colour.pack",
    ):
        run(program, work, f"data {line}")
    with open(work / "hashes.txt", "w") as hashes:
        for name in "shards", "folder", "grey.pack", "colour.pack", "plain":
            train(
                program, work, f"--data={name} --image-size=8 --batch=2 --steps=1 --out={name}.run"
            )
            stored = json.loads(
                run(program, work, f"data inspect {name}.run/checkpoint-000000001")
            )["options"]
            print(
                name,
                stored["data"],
                stored["data: some of its images"],
                stored["augment"],
                file=hashes,
            )
    copy(work, target, "hashes.txt", "*.pack", "shards/*.index", "plain/*")


def write_sweeps(program, work, target):
    """Interrupt a sweep after half of its cells, and submit another to the stand-in for Slurm."""
    work.mkdir()
    command = [program, *SWEEP.split(), "--name=sweep", "--modes=measured,simulated"]
    command.append("--profile=p100-fp32")
    with subprocess.Popen(command, cwd=work, stderr=subprocess.PIPE, text=True) as sweep:
        if any("[6/8]" in line for line in sweep.stderr):  # From 0.7.0 on, it prints no such line.
            sweep.send_signal(signal.SIGINT)
        sweep.communicate(timeout=60)
    run(
        program,
        work,
        f"{SWEEP} --name=slurm --modes=measured --launcher=slurm --gpus=1",
        PATH=f"{HERE}/inputs/slurm:{os.environ['PATH']}",
    )
    copy(work, target, "sweep/runs.csv", "sweep/provenance.json", "sweep/commands.json")
    shutil.copy(next(work.glob("slurm/jobs/1-*/job.json")), target)
    copy(work / "slurm", target, "connections.json")


def write_sweep_of_methods(program, work, target):
    """Write a sweep with a platform of the user's, and with methods that have no options."""
    shutil.copy(work.parent / "runs/fitted.txt", work)
    methods = "double-buffered,double-buffered:predict=local,diloco,gradient-tracking"
    line = f"sweep --modes=simulated --allreduce={methods} -n 3 --platform=fitted.txt"
    run(program, work, f"{line} --out=sweep-methods")
    stored = "runs.csv", "provenance.json", "commands.json", "inputs/*/*"
    copy(work, target, *(f"sweep-methods/{pattern}" for pattern in stored))


def simulate_script(program, work, options):
    work.mkdir()
    shutil.copy(HERE / "torch_script.py", work)
    shutil.copy(work.parent / "runs/fitted.txt", work)
    line = f"-B -m chorale.simulate -n3 --pass=10ms {options}"
    run(sys.executable, work, line, CHORALE_LIBRARY=str(Path(program).with_name("libchorale.so.0")))


def write_torch_methods(program, folder, target):
    for method, saved in TORCH_METHODS.items():
        name = method.replace(":predict=local", "-predicted")
        on_one_node = f"--platform=fdr-4gpu --method={method} torch_script.py {saved}"
        simulate_script(program, folder / name, on_one_node)
        copy(folder / name, target / name, "*.pt")


def write_torch(program, work, target, method="--method=diloco:period=3"):
    simulate_script(program, work, f"--platform=fitted.txt {method} torch_script.py")
    copy(work, target, "*.pt", "fitted.txt", "simulated.csv")


def copy(work, target, *patterns):
    for path in (path for pattern in patterns for path in work.glob(pattern)):
        (target / path.relative_to(work)).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, target / path.relative_to(work))


def main():
    release, program = sys.argv[1], os.path.abspath(sys.argv[2])
    target = HERE / release
    target.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as folder:
        work = Path(folder, "runs")
        work.mkdir()
        write_data(work / "data")
        if "." in release:
            (work / "graph.txt").write_text(GRAPH)
        has_sites = release in ("0.4.0", "0.5.0", "0.6.0")
        has_live_runs = release in ("0.5.0", "0.6.0")
        if has_sites:
            write_unequal(program, work)
        for name, options in RUNS[release].items():
            has_default_period = release in ("0.8.0", "0.9.0") and name in EARLIER_STEPS
            write_run(
                program, work, name, options, EARLIER_STEPS[name] if has_default_period else 0
            )
        if release != "e98d41f":
            train(program, work, f"{MEETINGS} --steps=7 --out=meetings")
            (work / "meetings/options").write_text(f"{COMMON} {MEETINGS}\n")
        if "." in release:
            write_times(program, work)
            write_sweeps(program, Path(folder, "sweeps"), target)
            write_torch(program, Path(folder, "torch"), target / "torch")
        if release == "0.3.0":  # Later releases have the same formats for data sets.
            write_sets(program, Path(folder, "data"), target / "data")
        if has_live_runs:
            write_run(program, work, "live", LIVE_RUN)
        if release == "0.6.0":
            write_death(program, work)
            write_faults(program, work)
        if release == "0.7.0":
            write_limits(program, work)
            write_study(program, Path(folder, "study"), target)
            script = f"-B {HERE}/write_torch_states.py {target}/torch-states"
            run(sys.executable, work, script, CHORALE_PROGRAM=program)
        if release == "0.8.0":
            write_unequal(program, work)
            write_weights(program, work)
            run(program, work, f"{TIMELINE} --trace={target}/timeline")
            write_sweep_of_methods(program, Path(folder, "sweeps"), target)
            write_torch_methods(program, Path(folder), target / "torch-methods")
            stale = STUDY.replace("gossip", "double-buffered")
            write_study(program, Path(folder, "study"), target, stale)
        if release == "0.9.0":
            write_weights(program, work)
            copy(Path(folder, "sweeps"), target, *(f"sweep/{name}" for name in REPORTS))
            write_study(program, Path(folder, "study"), target)
            # These models have all their channels, and would make the archive five times as large.
            for path in [*work.glob("*/earlier-model.*"), work / "meetings/model.safetensors"]:
                path.unlink()
        if has_sites:
            with mock.patch.dict(os.environ, CHORALE_PLATFORM="platform-unequal.txt"):
                write_run(program, work, "sites", ON_SITES)
            write_weights(program, work)
            half = "--method=local:period=3 --wire=bf16"
            write_torch(program, Path(folder, "torch-bf16"), target / "torch-bf16", half)
            write_study(program, Path(folder, "study"), target)
        if release in ("0.5.0", "0.6.0"):
            int8 = "--method=gossip:graph=[ring:over=workers],period=5,inner=one-shot --wire=int8"
            write_torch(program, Path(folder, "torch-int8"), target / "torch-int8", int8)
        pack(work, target / "runs.tar.gz", "w:gz")


if __name__ == "__main__":
    main()
