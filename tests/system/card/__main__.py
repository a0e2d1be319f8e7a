"""Checks chorale on an NVIDIA GPU, and measures what the simulator needs to know about it.

The result is record.jsonl in the output folder, which is valid whenever the check is cut off.
No setting of the GPU is changed. Exit codes: 0 passed, 1 failed or cut off, 2 wrong usage,
77 no GPU.
"""

import argparse
import subprocess
import sys
import time
from pathlib import Path

from chorale import _places

from . import checks, many_workers, measurements
from .machine import ARCHIVE, SKIPPED, Machine
from .runner import Part, run_all

ALONE = sys.maxsize
SANITIZERS = ("memcheck", "racecheck", "synccheck", "initcheck")
DDP_DILOCO = ("ddp", True, "--method=diloco:period=3,late=1", "--offload")
FSDP2_DILOCO = ("fsdp2", True, "--method=diloco:period=3,inner=rhd")


def part(function, variant="", *arguments, cores=1):
    return Part(function.__name__, variant, function, arguments, cores)


# The most important come first. Of those that run side by side, the longest do.
PARTS = (
    part(checks.versions, cores=ALONE),
    *(part(measurements.profile, str(batch), batch, cores=ALONE) for batch in (32, 64, 256)),
    part(measurements.copies, cores=ALONE),
    part(measurements.messages, cores=ALONE),
    part(measurements.tensors, cores=ALONE),
    part(measurements.loaders, cores=ALONE),
    part(many_workers.peers, cores=ALONE),
    part(many_workers.simulated, cores=ALONE),
    part(checks.learning, cores=4),
    part(checks.sweep),
    part(checks.kernels),
    part(checks.backend),
    part(checks.engines),
    part(checks.resume),
    part(checks.losses),
    part(checks.workers),
    *(part(checks.sanitizer, tool, tool) for tool in SANITIZERS),
    part(checks.pytorch, "ddp-rhd", "ddp", False, "--method=rhd"),
    part(checks.pytorch, "ddp-gossip", "ddp", False, "--method=gossip:order=overlapped"),
    part(checks.pytorch, "ddp-diloco", *DDP_DILOCO),
    part(checks.bench, "ipc", "shm", 4, True, cores=2),
    part(checks.bench, "pinned", "shm", 2, False),
    part(checks.bench, "tcp", "tcp", 3, False, cores=2),
    part(checks.graphs),
    part(checks.overflow),
    part(checks.quantized, cores=2),
    part(checks.forward, "ring", "ring"),
    part(checks.forward, "double-buffered", "double-buffered:predict=local"),
    part(checks.prediction),
    part(checks.methods, "ring", "ring"),
    part(checks.methods, "gradient-tracking", "gradient-tracking"),
    part(checks.methods, "diloco", "diloco:period=3"),
    part(checks.start, cores=2),
    part(checks.nccl),
    part(checks.pytorch, "fsdp2-gossip", "fsdp2", False, "--method=gossip"),
    part(checks.pytorch, "fsdp2-diloco", *FSDP2_DILOCO),
    part(many_workers.default, cores=ALONE),
)
ONLY_BY_NAME = (part(many_workers.accuracy, cores=ALONE),)
ALL_PARTS = (*PARTS, *ONLY_BY_NAME)


def parse():
    groups = {part.group: part.function.__doc__ for part in ALL_PARTS}
    parser = argparse.ArgumentParser(
        prog="card.sh",
        description=__doc__,
        epilog="parts:\n" + "\n".join(f"  {name:11} {text}" for name, text in groups.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    data = ARCHIVE / "data" if ARCHIVE and (ARCHIVE / "data").is_dir() else None
    add("--out", type=Path, help="folder for the record and the logs (default results/card-DATE)")
    add("--seconds", type=float, default=480, help="time limit of all parts (default 480)")
    add("--data", type=Path, default=data, help="images to learn (default: the archive's)")
    add("--program", help="chorale in its build folder (default: build the checkout)")
    add("--torch", default=sys.executable, help="the interpreter that has torch")
    add("--small", action="store_true", help="rehearse with tiny sizes, as on the fake device")
    add("parts", nargs="*", metavar="PART", help="run only these parts")
    options = parser.parse_intermixed_args()
    for name in set(options.parts) - {*groups, *(part.name for part in ALL_PARTS)}:
        parser.error(f"{name}: no such part: use {', '.join(groups)}")
    return options


def build_checkout():
    setup = _places.EXPERIMENTS / "setup.sh"
    if subprocess.run([setup, "--cuda"]).returncode != 0:
        sys.exit(1)
    if subprocess.run([setup, "--target=card_programs"]).returncode != 0:
        print("card: the test suites need Criterion, oneDNN and cuDNN 9.8")


def main():
    options = parse()
    named = set(options.parts)
    parts = [part for part in ALL_PARTS if named & {part.group, part.name}] or PARTS
    machine = Machine(options)
    trains_on_cpu = options.small and {part.group for part in parts} == {"pytorch"}
    if machine.gpus == 0 and not trains_on_cpu:
        print("card.sh: skipped: nvidia-smi lists no GPU")
        return SKIPPED
    if not ARCHIVE and not options.program:
        build_checkout()
    out = options.out or Path(time.strftime("results/card-%Y-%m-%dT%H%M%S"))
    out.mkdir(parents=True, exist_ok=True)
    verdicts = run_all(parts, machine, out, options.seconds)
    failed = verdicts["failed"] + verdicts["cut off"]
    print(f"card: the record is {out / 'record.jsonl'}")
    print(f"{verdicts['passed']} passed, {failed} failed, {verdicts['skipped']} skipped")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
