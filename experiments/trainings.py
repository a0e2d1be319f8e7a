#!/usr/bin/env python3
"""Compares chorale's predictions with step times that others measured in real trainings.

Each series has one free parameter: the rate per connection over TCP, and otherwise the rate per
worker. It is fitted to the series' smallest multi-node allreduce run. Every run is simulated in
its real layout, before the fit (nominal links without a limit) and after it."""

# The rule and the settings below were fixed before this script's first run. Tuning them to its
# results would turn the predictions into fits.

from __future__ import annotations

import math
import pathlib
from statistics import median
from typing import Callable, Iterator, NamedTuple

from chorale._common.errors import Failure
from chorale.lab import recorded
from chorale.lab.experiment import Experiment
from chorale.lab.tables import Row, Rows, from_csv, groups, markdown, where, write
from chorale.results import published


class Cluster(NamedTuple):
    """The nominal links of a cluster."""

    limit: str  # the platform line whose rate is fitted
    intra_gb_s: float
    inter_gb_s: float
    inter_latency_us: float


# The comments name the bundled platforms that the values come from.
CLUSTERS = {
    "bluefog": Cluster("connection", 25, 2.94, 25),  # aws-p3
    "chainermn": Cluster("adapter", 5.9, 6, 5),  # fdr-4gpu
    "horovod": Cluster("adapter", 5.9, 2.94, 5),  # fdr-4gpu, at the rate of ethernet-25g
    "abci": Cluster("adapter", 25, 22, 5),  # aws-p3's NVLink, and two links of edr-4gpu
    "sgp": Cluster("connection", 25, 1.18, 25),  # ethernet-10g
}
ALLREDUCES = {
    "allreduce": ["--method=ring"],
    "chainermn": ["--method=chainermn-hierarchical", "--overlap=none"],
}
METHODS = {
    **ALLREDUCES,
    "between nodes": ["--method=gossip:order=overlapped,over=nodes"],
    "inner-outer": ["--method=gossip:order=overlapped,over=workers,graph=[matrix:file={graph}]"],
    "push-sum": ["--method=sgp"],
}
FIGURES = published.POINTS.with_name("published-trainings.csv")
RESNET50_PARAMETERS = 25557032
LOWEST_GB_S = 0.01
RATE_PRECISION = 1.001


def published_runs() -> Rows:
    lines = FIGURES.read_text(encoding="utf-8").splitlines(keepends=True)
    return from_csv("".join(line for line in lines if not line.startswith("#")))


def platform_text(cluster: Cluster, per_node: int, limit_gb_s: float | None) -> str:
    text = (
        "platform published\n"
        f"node workers={per_node}\n"
        f"link intra latency=10us bandwidth={cluster.intra_gb_s}GB/s\n"
        f"link inter latency={cluster.inter_latency_us}us bandwidth={cluster.inter_gb_s}GB/s\n"
        "reduce cost=0.009ns/B\n"
    )
    if cluster.limit == "connection":
        text += "sharing fair\n"
    if limit_gb_s is not None:
        text += f"{cluster.limit} bandwidth={limit_gb_s:.6f}GB/s\n"
    return text


def profile_text(run: Row) -> str:
    """Only ResNet-50 has bundled layers. Other models produce gradients at a constant pace."""
    lines = [
        f"model published parameters={run['parameters']}",
        "device GPU",
        f"step fixed={run['compute_ms']}ms per_image=0ms backward=0.667",
    ]
    if run["parameters"] == RESNET50_PARAMETERS:
        bundled = published.INPUTS["profile"].read_text(encoding="utf-8")
        lines += [line for line in bundled.splitlines() if line.startswith("layer ")]
    return "\n".join(lines) + "\n"


def exponential_source(members: list[int], rank: int, step: int) -> int:
    """Return the member that sends to `rank` in a one-peer exponential graph."""
    distances = (len(members) - 1).bit_length()
    distance = 1 << (step % distances)
    return members[members.index(rank) - distance]


def inner_outer_text(nodes: int, per_node: int) -> str:
    """Return the mixing matrices of BlueFog's inner-outer graph, for one turn of each worker.

    A node's workers take turns to gossip between nodes, while the others gossip within the node.
    """
    ranks = range(nodes * per_node)
    lines = []
    for step in range(per_node):
        outer = list(ranks[step::per_node])
        for rank in ranks:
            first = rank - rank % per_node
            inner = [peer for peer in range(first, first + per_node) if peer not in outer]
            source = exponential_source(outer if rank in outer else inner, rank, step)
            lines.append(" ".join("1/2" if peer in (rank, source) else "0" for peer in ranks))
    return "\n".join(lines) + "\n"


def fit_rate(step_ms: Callable[[float], float], target_ms: float, link_gb_s: float) -> float | None:
    """Bisect for the limit that gives this step time. Return None if the link is slow enough."""
    low, high = LOWEST_GB_S, link_gb_s
    if step_ms(high) >= target_ms:
        return None
    if step_ms(low) < target_ms:
        raise Failure(f"no rate explains a step of {target_ms} ms: check {FIGURES}")
    while high / low > RATE_PRECISION:
        middle = math.sqrt(low * high)
        if step_ms(middle) > target_ms:
            low = middle
        else:
            high = middle
    return high


def error_cells(rows: Rows) -> list[str]:
    """Return the number of predictions, and their errors before and after the fit."""
    predicted = where(rows, role="predicted")
    cells = [str(len(predicted))]
    for key in ("before_ms", "after_ms"):
        percents = [100 * (row[key] / row["published_ms"] - 1) for row in predicted]
        cells.append(f"{median(map(abs, percents)):.1f} % ({max(percents, key=abs):+.0f} %)")
    return cells


def error_table(rows: Rows) -> str:
    lines = []
    for series, runs in groups(rows, "series").items():
        lines.append([series, runs[0]["limit_gbit_s"], *error_cells(runs)])
    scaling = [row for row in rows if row["cluster"] != "sgp"]  # SGP has only one node count.
    lines.append(["all but SGP", "", *error_cells(scaling)])
    head = ["series", "fitted Gbit/s", "runs predicted", "median (worst) error before", "after"]
    return markdown(head, lines)


def speed_up_table(rows: Rows) -> str:
    """Compare each kind of gossip with the allreduce, on the most nodes of its series."""
    lines = []
    for (series, method), runs in groups(rows, "series", "method").items():
        if method in ALLREDUCES:
            continue
        gossip = max(runs, key=lambda run: run["nodes"])
        (allreduce,) = where(rows, series=series, method="allreduce", nodes=gossip["nodes"])
        ratios = [allreduce[key] / gossip[key] for key in ("published_ms", "before_ms", "after_ms")]
        lines.append([f"{series}, {method}", gossip["nodes"], *(f"{r:.2f}" for r in ratios)])
    head = ["gossip's speed-up over allreduce", "nodes", "published", "before", "after"]
    return markdown(head, lines)


class Trainings(Experiment):
    kind = "Simulated"
    timed = False
    page = recorded.PUBLISHED

    def input_file(self, name: str, text: str) -> pathlib.Path:
        path = self.out / f"{name}.txt"
        write(path, text)
        return path

    def step_ms(self, run: Row, limit_gb_s: float | None) -> float:
        per_node = run["workers"] // run["nodes"]
        cluster = CLUSTERS[run["cluster"]]
        platform = self.input_file("platform", platform_text(cluster, per_node, limit_gb_s))
        profile = self.input_file("profile", profile_text(run))
        method = METHODS[run["method"]]
        if run["method"] == "inner-outer":
            graph = self.input_file("graph", inner_outer_text(run["nodes"], per_node))
            method = [word.format(graph=graph) for word in method]
        result = self.chorale(
            "sim",
            "train",
            *method,
            f"--nodes={run['nodes']}x{per_node}",
            f"--platform={platform}",
            f"--profile={profile}",
        )
        return float(result["step_ms"])

    def predict(self, runs: Rows) -> Iterator[Row]:
        """Fit one series, and yield its runs with their simulated step times."""
        allreduces = [run for run in runs if run["method"] in ALLREDUCES]
        smallest = min(allreduces, key=lambda run: run["nodes"])
        limit_gb_s = fit_rate(
            lambda rate: self.step_ms(smallest, rate),
            smallest["published_ms"],
            CLUSTERS[smallest["cluster"]].inter_gb_s,
        )
        for run in runs:
            yield {
                **run,
                "role": "fitted" if run is smallest else "predicted",
                "limit_gbit_s": "none" if limit_gb_s is None else round(8 * limit_gb_s, 1),
                "before_ms": round(self.step_ms(run, None), 1),
                "after_ms": round(self.step_ms(run, limit_gb_s), 1),
            }

    def cases(self) -> Rows:
        return [{"series": series} for series in groups(published_runs(), "series")]

    def measure(self, series: str) -> Iterator[Row]:
        return self.predict(where(published_runs(), series=series))

    @staticmethod
    def table(rows: Rows) -> str:
        return f"{error_table(rows)}\n{speed_up_table(rows)}"


if __name__ == "__main__":
    Trainings.main()
