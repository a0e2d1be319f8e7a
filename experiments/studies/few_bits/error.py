"""The error of an allreduce of real gradients, for each algorithm and wire format.

The gradients are those of two pretrained models. They take a few minutes to compute, and stay in
the output folder. The allreduces run in one process, with the bits of a real run.
"""

from __future__ import annotations

import json
import pathlib
from typing import Any, Iterator, NamedTuple

from chorale._places import EXPERIMENTS
from chorale.lab.experiment import Experiment
from chorale.lab.tables import Row, Rows, column, groups, markdown, where
from chorale.plots import canvas

SECTION = "bits"
KIND = "Simulated"
GRADIENTS = EXPERIMENTS / "bench/torch_gradients.py"


class Model(NamedTuple):
    title: str
    package: str  # that loads it
    workers: tuple[int, ...]


MAIN_MODEL = "resnet50"
MODELS = {
    MAIN_MODEL: Model("ResNet-50", "timm", (2, 4, 8, 16, 32, 64, 128)),
    "distilgpt2": Model("DistilGPT2", "transformers", (32,)),
}
WORKERS_PER_NODE = {
    "ring": 1,
    "halving-doubling": 1,
    "hierarchical": 4,
    "hierarchical:inter=halving-doubling": 4,
}
BITS = {f"quantized:bits={bits}": bits for bits in (2, 2.5, 3, 4, 5, 6, 8)}
RIVAL = "mxfp4"
WIRES = (*BITS, RIVAL, "bf16")
SHOWN_WIRES = ("quantized:bits=3", "quantized:bits=4", "quantized:bits=6", RIVAL)
NOISE_SHARE = 0.1  # An error below this share of the sampling noise counts as small.
COMPARED = {"method": "halving-doubling", "workers": 32}  # where both models are shown


def percent(share: float) -> str:
    return f"{100 * share:.2g}" if share < 0.1 else f"{100 * share:.0f}"


def name_of(wire: str) -> str:
    return f"{BITS[wire]:g} bits" if wire in BITS else wire


def algorithms_table(rows: Rows) -> str:
    lines = []
    most = max(MODELS[MAIN_MODEL].workers)
    for method, own in groups(where(rows, model=MAIN_MODEL, workers=most), "method").items():
        noise = own[0]["noise_pages"]
        errors = {row["wire"]: row["pages"] for row in own}
        enough = [bits for wire, bits in BITS.items() if errors[wire] <= NOISE_SHARE * noise]
        cells = [percent(errors[wire]) for wire in SHOWN_WIRES]
        needed = f"{min(enough):g}" if enough else "more than 8"
        lines.append([f"`{method}`", own[0]["nodes"], *cells, percent(noise), needed])
    legend = (
        "The next table shows the squared error for ResNet-50, in percent of the squared exact "
        "sum, as the mean over pages. The columns with bits are `quantized`. The last column has "
        f"the fewest bits tried whose error is at most {percent(NOISE_SHARE)} % of the batch's "
        "sampling noise."
    )
    head = ["algorithm", "nodes", *map(name_of, SHOWN_WIRES), "sampling noise", "bits needed"]
    return f"{legend}\n\n{markdown(head, lines, texts=2)}"


def models_table(rows: Rows) -> str:
    lines = []
    for model, own in groups(where(rows, **COMPARED), "model").items():
        for key, measure in ("whole", "whole vector"), ("pages", "mean over pages"):
            errors = {row["wire"]: row[key] for row in own}
            cells = [percent(errors[wire]) for wire in SHOWN_WIRES]
            lines.append([MODELS[model].title, measure, *cells, percent(own[0][f"noise_{key}"])])
    legend = (
        f"The next table shows both models and both measures, for `{COMPARED['method']}` on "
        f"{COMPARED['workers']} nodes. A few large layers dominate the error of the whole vector, "
        "while the mean over pages also shows the layers with small gradients."
    )
    head = ["model", "measure", *map(name_of, SHOWN_WIRES), "sampling noise"]
    return f"{legend}\n\n{markdown(head, lines, texts=2)}"


def draw(rows: Rows) -> Any:
    figure = canvas.import_pyplot().figure(figsize=(7.4, 5.6), constrained_layout=True)
    charts = figure.subplots(2, 2, sharex=True, sharey=True)
    for axes, (method, own) in zip(
        charts.flat, groups(where(rows, model=MAIN_MODEL), "method").items()
    ):
        counts = column(own, "workers", wire=RIVAL)
        for number, wire in enumerate(SHOWN_WIRES):
            errors = [100 * share for share in column(own, "pages", wire=wire)]
            axes.plot(counts, errors, label=name_of(wire), **canvas.curve_style(number))
        noises = [100 * share for share in column(own, "noise_pages", wire=RIVAL)]
        axes.plot(counts, noises, label="sampling noise", color=canvas.QUIET, linewidth=0.8)
        axes.set(yscale="log", title=f"{method}, {WORKERS_PER_NODE[method]} per node")
        axes.yaxis.set_major_formatter(canvas.plain_number)
        axes.grid(axis="y", color=canvas.GRID)
    for axes in charts[1]:
        canvas.count_axis(axes, MODELS[MAIN_MODEL].workers)
        axes.set_xlabel("workers")
    for axes in charts[:, 0]:
        axes.set_ylabel("squared error (%)")
    charts[1, 0].legend(loc="lower left", edgecolor="none", framealpha=1)
    figure.suptitle("Error of the sum of ResNet-50's gradients, as the mean over pages")
    return figure


def gradients(study: Experiment, model: str, rows: int) -> pathlib.Path:
    file = study.out / f"{model}-{rows}.f32"
    if not file.exists():
        study.output(study.python("torch", MODELS[model].package), GRADIENTS, model, rows, file)
    return file


def cases() -> Iterator[Row]:
    for model, facts in MODELS.items():
        for method, per_node in WORKERS_PER_NODE.items():
            for workers in facts.workers:
                if workers > per_node:  # One node encodes nothing.
                    nodes = f"{workers // per_node}x{per_node}"
                    yield {"model": model, "method": method, "workers": workers, "nodes": nodes}


def measure(study: Experiment, model: str, method: str, workers: int, nodes: str) -> Iterator[Row]:
    program = study.program.parent / "experiments/bench_sum_error"
    rows = max(MODELS[model].workers)
    words = [program, gradients(study, model, rows), rows, nodes, method]
    for wire in WIRES:
        yield {"wire": wire, **json.loads(study.output(*words, wire))}


def table(rows: Rows) -> str:
    return f"{algorithms_table(rows)}\n{models_table(rows)}"
