#!/usr/bin/env python3
"""Times ResNet-50 training: chorale beside a tuned PyTorch, in alternating runs.

The ratio refers to PyTorch's fastest variant. To measure the newest PyTorch:
  python3 -m venv build/torch && build/torch/bin/pip install torch torchvision
The rows go to train-DEVICE-DATE.csv, and the table to train-DEVICE.md. For cuda, resnet50-DATE.csv
and resnet50.md are copies of the two. Exits with 1 if a run failed."""

from __future__ import annotations

import json
import os
import re
import shutil
import tempfile
from statistics import median
from typing import Dict, Iterator, List, Tuple

from chorale._places import EXPERIMENTS
from chorale.lab import machine, peers
from chorale.lab.experiment import alternate
from chorale.lab.options import Option, choice, whole
from chorale.lab.tables import Row, Rows, from_csv, groups, markdown, to_csv

TORCH = EXPERIMENTS / "bench/torch_train.py"
# Each variant of PyTorch has a title, and options of torch_train.py.
VARIANTS = {
    "nchw": ("PyTorch, NCHW", ""),
    "nhwc": ("PyTorch, NHWC", "--channels-last"),
    "compiled": ("PyTorch, compiled", "--channels-last --compile"),
    "autocast": ("PyTorch, bf16 autocast", "--channels-last --autocast"),
}
CASE, MEASURED = (
    ("image_size", "batch", "workers", "threads"),
    ("images_per_s", "bytes_moved_per_step"),
)
# Multiplications and additions of ResNet-50's training for one image of 224 x 224: 4.09e9 products forward (He et al.
# 2015, with the stride in the 3x3), twice that backward but for the first layer's images (0.12e9).
FLOP_224 = 2 * (3 * 4.09e9 - 0.12e9)
Speeds = Dict[str, Dict[int, float]]  # each system's images/s by round


def read_cases(text: str) -> list[list[int]]:
    if not all(re.fullmatch(r"[1-9]\d{0,4}(:[1-9]\d{0,4}){2,3}", case) for case in text.split(",")):
        raise ValueError("use pixels:batch[:workers]:threads, as in 224:64:1")
    cases = [list(map(int, case.split(":"))) for case in text.split(",")]
    return [case if len(case) == 4 else [*case[:2], 1, case[2]] for case in cases]


def case_of(row: Row) -> Tuple[int, ...]:
    return tuple(int(row.get(key) or 1) for key in CASE)


def speeds_of(rows: Rows) -> dict[Tuple[int, ...], Speeds]:
    good = [row for row in rows if not row["reason"]]
    systems = sorted({row["system"] for row in good}, key=lambda name: (name != "chorale", name))
    cases: dict[Tuple[int, ...], Speeds] = {
        case: {name: {} for name in systems} for case in sorted(map(case_of, good))
    }
    for row in good:
        cases[case_of(row)][row["system"]][row["round"]] = float(row["images_per_s"])
    return cases


def ratios(speeds: Speeds) -> List[float]:
    """Return our speed divided by that of PyTorch's fastest variant, for each round."""
    theirs = [rounds for name, rounds in speeds.items() if name != "chorale" and rounds]
    best = max(theirs, key=lambda rounds: median(rounds.values()), default={})
    return [
        speed / best[number]
        for number, speed in speeds.get("chorale", {}).items()
        if number in best
    ]


def lead(speeds: Speeds) -> str:
    values = ratios(speeds)
    return f"**{peers.spread(values)}**" if values and median(values) < 1 else peers.spread(values)


def shares(rows: Rows) -> str:
    """Return the shares of a GPU's measured peaks: of its arithmetic, and of its memory by the traffic of chorale's plan."""

    def table(head: str, peak: float, rates: list[tuple[tuple[object, ...], float]]) -> str:
        return markdown(
            head.split(),
            ([*key, f"{rate:.4g}", f"{100 * rate / peak:.3g} %"] for key, rate in rates),
            texts=0,
        )

    peak, copy = (float(rows[0].get(key) or 0) for key in ("bf16_tflops", "copy_gb_per_s"))
    text = f"\nThis GPU's measured peak is {peak:.4g} TFLOP/s in bf16 matrix products.\n\n" + table(
        "pixels batch system TFLOP/s share",
        peak,
        [
            ((*case[:2], name), median(rounds.values()) * FLOP_224 * (case[0] / 224) ** 2 / 1e12)
            for case, speeds in speeds_of(rows).items()
            for name, rounds in speeds.items()
            if rounds
        ],
    )
    moved: dict[Tuple[int, ...], list[float]] = {}
    for row in rows:
        if copy and row.get("bytes_moved_per_step") and not row["reason"]:
            _, batch, workers, _ = case = case_of(row)
            steps_per_s = float(row["images_per_s"]) / batch / workers
            moved.setdefault(case[:2], []).append(steps_per_s * float(row["bytes_moved_per_step"]))
    if moved:
        text += f"\nA copy on this GPU reads and writes {copy:.4g} GB/s. "
        text += "chorale's bytes are counted from its plan, not measured.\n\n"
        text += table(
            "pixels batch GB/s share",
            copy,
            [(case, median(rates) / 1e9) for case, rates in moved.items()],
        )
    return text


class Resnet50(peers.Comparison):
    options = (
        Option("device", "cuda", "bf16 on a GPU, or f32 on the processor", choice("cuda", "cpu")),
        Option(
            "rounds",
            None,
            "repetitions; each starts with another system (default 5; cpu: 3)",
            whole(1, 9999),
        ),
        Option(
            "cases",
            None,
            "list of pixels:batch[:workers]:threads (default 224:64:1,224:256:1; "
            "cpu: 64:16:1,64:16:2,64:16:2:1,224:8:1,224:8:2)",
            read_cases,
        ),
        Option(
            "steps",
            None,
            "steps per run; the first 20 are not timed (default 120; cpu: 12, with 2 not timed)",
            whole(3),
        ),
        Option(
            "variants",
            None,
            "PyTorch's variants: nchw, nhwc, compiled (nhwc under torch.compile) or autocast (nhwc in "
            "bf16). Default nhwc,compiled; cpu: nchw,nhwc, and autocast if the processor has bf16",
            lambda text: list(map(choice(*VARIANTS), text.split(","))),
        ),
        peers.PYTHON,
    )
    patience_s = 3600

    @property
    def section(self) -> str:
        return f"train-{self.args.device}"

    def prepare(self) -> None:
        self.cuda = self.args.device == "cuda"
        self.skip, self.precision = (20, "bf16") if self.cuda else (2, "f32")
        if self.cuda:
            self.default(
                rounds=5,
                cases=read_cases("224:64:1,224:256:1"),
                steps=120,
                variants=["nhwc", "compiled"],
            )
        self.default(
            rounds=3,
            cases=read_cases("64:16:1,64:16:2,64:16:2:1,224:8:1,224:8:2"),
            steps=12,
            variants=["nchw", "nhwc", *["autocast"] * machine.has_bf16()],
        )
        if self.args.steps <= self.skip:
            self.command.refuse(f"--steps={self.args.steps}: use a number above {self.skip}")
        self.install(
            "dataset-fashion-mnist", needed=False
        )  # chorale train names other ways to get it.
        if not self.cuda and not self.args.python:
            self.install(
                "python3-torch", "python3-torchvision", "libopenblas0-openmp"
            )  # The reference BLAS is far slower.
        self.torch = self.python("torch", "torchvision")
        self.version = (
            "PyTorch "
            + self.output(self.torch, "-c", "import torch; print(torch.__version__)").strip()
        )
        self.ceilings = (
            from_csv(self.output(self.torch, TORCH, "--ceilings"))[0] if self.cuda else {}
        )
        self.machine = f"{self.ceilings['gpu']}, {self.machine}" if self.cuda else self.machine
        self.rows_file, self.table_file = f"{self.section}-{self.started}.csv", f"{self.section}.md"

    def cases(self) -> Iterator[Row]:
        systems = [
            "chorale",
            *(title for name, (title, _) in VARIANTS.items() if name in self.args.variants),
        ]
        turns = (
            [{"system": system, **dict(zip(CASE, case))} for system in systems]
            for case in self.args.cases
        )
        return ({"round": number, **case} for number, case in alternate(self.args.rounds, *turns))

    def measure(self, round: int, system: str, **case: int) -> Rows:
        """On the processor, a run gets one core per thread."""
        cores = sorted(os.sched_getaffinity(0))[: case["workers"] * case["threads"]]
        start = [] if self.cuda else ["taskset", "-c", ",".join(map(str, cores))]
        words = [f"--{key.replace('_', '-')}={value}" for key, value in case.items()]
        words += [f"--device={self.args.device}", f"--steps={self.args.steps}"]
        if system == "chorale":
            with tempfile.TemporaryDirectory() as folder:
                done = self.attempt(
                    *start,
                    self.program,
                    "train",
                    "--allreduce=ring",
                    "--model=resnet50",
                    *words,
                    "--json",
                    f"--timing-skip={self.skip}",
                    f"--precision={self.precision}",
                    "--eval=never",
                    "--checkpoint=never",
                    f"--out={folder}",
                )
            summary = json.loads(done.stdout) if done.returncode == 0 else None
            version = f"chorale {self.commit}" + (
                f" with {summary['versions']['backend'].split(',')[0]}" if summary else ""
            )
            printed = to_csv([{key: summary.get(key) or "" for key in MEASURED}]) if summary else ""
        else:  # chorale's tensors are in huge pages, so PyTorch's malloc gets them too (glibc 2.35 and later).
            words += dict(VARIANTS.values())[system].split()
            done = self.attempt(
                *start,
                self.torch,
                TORCH,
                "--speed",
                f"--skip={self.skip}",
                *words,
                **peers.KEEP_FREED_MEMORY,
                GLIBC_TUNABLES="glibc.malloc.hugetlb=1",
                OMP_NUM_THREADS=case["threads"],
            )
            version, printed = self.version, done.stdout
        keys = {
            "round": round,
            "system": system,
            "steps": self.args.steps,
            "version": version,
            **case,
        }
        rows = self.rows_of(
            printed,
            done.returncode,
            (),
            precision="bf16" if "bf16" in system else self.precision,
            **keys,
        )
        return [{**row, **self.ceilings} for row in rows]

    @staticmethod
    def table(rows: Rows) -> str:
        cases = speeds_of(rows)
        precisions = sorted(
            {row.get("precision") or "f32" for row in rows if "bf16" not in row["system"]}
        )
        text = (
            f"Images/s of all workers, ResNet-50 in {', '.join(precisions)}. Batch and threads are per worker. chorale loads "
            "and resizes its images; PyTorch gets a prepared batch. **Bold**: slower than PyTorch.\n\n"
        )
        text += markdown(
            ["pixels", *CASE[1:], *next(iter(cases.values()), ()), "ours ÷ best PyTorch"],
            (
                [
                    *case,
                    *(peers.spread(list(rounds.values())) for rounds in speeds.values()),
                    lead(speeds),
                ]
                for case, speeds in cases.items()
            ),
            texts=0,
        )
        return peers.framed(rows, text + (shares(rows) if rows[0].get("bf16_tflops") else ""))

    @staticmethod
    def headline(rows: Rows) -> list[tuple[str, str, str]]:
        leads = sorted(median(ratios(speeds)) for speeds in speeds_of(rows).values())
        version = next(row["version"] for row in rows if row["system"] != "chorale").partition("+")[
            0
        ]
        place = rows[0].get("gpu") or re.sub(r".*(AVX-512|AVX2).*", r"\1", rows[0]["machine"])
        threads = " or ".join(map(str, sorted({row["threads"] for row in rows})))
        return [
            (
                f"ResNet-50 on {'a GPU' if rows[0].get('gpu') else 'the CPU'}, measured",
                f"{leads[0]:.1f} to {leads[-1]:.1f} times the speed of {version}",
                f"{place}, {' and '.join(groups(rows, 'precision'))}, {threads} thread{'s' * (threads != '1')}",
            )
        ]

    def finish(self, rows: Rows) -> None:
        if self.cuda:
            shutil.copyfile(self.out / self.rows_file, self.out / f"resnet50-{self.started}.csv")
            shutil.copyfile(self.out / self.table_file, self.out / "resnet50.md")
        super().finish(rows)


if __name__ == "__main__":
    Resnet50.main()
