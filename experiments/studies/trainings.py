#!/usr/bin/env python3
"""Compares chorale's predictions with step times that others measured in real trainings.

Every run is simulated in its real layout, on nominal links. Some series are simulated again with
one fitted parameter: the rate per connection over TCP, and otherwise the rate per worker. It is
fitted to the series' smallest multi-node allreduce run. --record also draws the manual's figure."""

# The rule and the settings below were fixed before a series was first simulated. Tuning them to
# the results would turn the predictions into fits.

from __future__ import annotations

import math
import pathlib
from statistics import median
from typing import Any, Callable, Iterator, NamedTuple

from harness.recordable import Recordable

from chorale._common import outputs
from chorale._common.errors import Failure
from chorale.lab.tables import Row, Rows, column, from_csv, groups, markdown, where
from chorale.plots import canvas
from chorale.results import published


class Cluster(NamedTuple):
    """The nominal links of a cluster."""

    transport: str  # a key of LIMITS
    intra_gb_s: float
    inter_gb_s: float
    inter_latency_us: float


LIMITS = {"RDMA": "adapter", "TCP": "connection"}  # the platform line whose rate can be fitted
# The comments name the bundled platforms that the values come from.
FITTED_CLUSTERS = {
    "bluefog": Cluster("TCP", 25, 2.94, 25),  # aws-p3
    "chainermn": Cluster("RDMA", 5.9, 6, 5),  # fdr-4gpu
    "horovod": Cluster("RDMA", 5.9, 2.94, 5),  # fdr-4gpu, at the rate of ethernet-25g
    "abci": Cluster("RDMA", 25, 22, 5),  # aws-p3's NVLink, and two links of edr-4gpu
    "sgp": Cluster("TCP", 25, 1.18, 25),  # ethernet-10g
}
# PCIe and 56 Gbit/s are from fdr-4gpu, NVLink from aws-p3, and TCP from the Ethernet platforms.
# The other RDMA rates are in proportion to edr-4gpu.
CLUSTERS = {
    **FITTED_CLUSTERS,
    "pcie-tcp-10": Cluster("TCP", 5.9, 1.18, 25),
    "pcie-tcp-25": Cluster("TCP", 5.9, 2.94, 25),
    "pcie-tcp-100": Cluster("TCP", 5.9, 12.4, 25),
    "pcie-rdma-56": Cluster("RDMA", 5.9, 6, 5),
    "pcie-rdma-80": Cluster("RDMA", 5.9, 8.8, 5),
    "pcie-rdma-100": Cluster("RDMA", 5.9, 11, 5),
    "nvlink-tcp-100": Cluster("TCP", 25, 12.4, 25),
    "nvlink-rdma-100": Cluster("RDMA", 25, 11, 5),
    "nvlink-rdma-400": Cluster("RDMA", 25, 44, 5),
    "nvlink-rdma-800": Cluster("RDMA", 25, 88, 5),
}
ALLREDUCES = {
    "allreduce": ["--method=ring"],
    "f16": ["--method=ring", "--wire=f16"],
    "per tensor": ["--method=ring", "--bucket=tensor"],
    "no overlap": ["--method=ring", "--overlap=none"],
    "no overlap f16": ["--method=ring", "--overlap=none", "--wire=f16"],
    "chainermn": ["--method=chainermn-hierarchical", "--overlap=none"],
}
METHODS = {
    **ALLREDUCES,
    "between nodes": ["--method=gossip:order=overlapped,over=nodes"],
    "inner-outer": ["--method=gossip:order=overlapped,over=workers,graph=[matrix:file={graph}]"],
    "push-sum": ["--method=sgp"],
}
FIGURES = published.POINTS.with_name("published-trainings.csv")
PICTURE = "trainings.png"
LARGEST_SOURCE = "HKBU"
MANY_WORKERS = 128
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
    if cluster.transport == "TCP":
        text += "sharing fair\n"
    if limit_gb_s is not None:
        text += f"{LIMITS[cluster.transport]} bandwidth={limit_gb_s:.6f}GB/s\n"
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


def compared(row: Row, given: str, given_ms: float, simulated_ms: float) -> Row:
    """Return the error of a step time, and both efficiencies relative to `given_ms`, in percent."""
    return {
        "given": given,
        "source": row["source"],
        "workers": row["workers"],
        "transport": CLUSTERS[row["cluster"]].transport,
        "error": 100 * (simulated_ms / row["published_ms"] - 1),
        "published": 100 * given_ms / row["published_ms"],
        "simulated": 100 * given_ms / simulated_ms,
    }


def comparisons(rows: Rows) -> Rows:
    """Compare each run, without a fit, once for each baseline that its source has published."""
    found = []
    for row in rows:
        if row["base"] == "gpu":
            found.append(compared(row, "one GPU", row["compute_ms"], row["before_ms"]))
        if row["node_ms"]:
            found.append(compared(row, "one node", row["node_ms"], row["from_node_ms"]))
    return found


def spread_text(percents: list[float]) -> str:
    """Return the median of the absolute errors, and the worst error with its sign."""
    return f"{median(map(abs, percents)):.1f} % ({max(percents, key=abs):+.0f} %)"


def slower_text(runs: Rows) -> str:
    """Return the share of the compared runs that were slower than simulated."""
    slower = sum(run["error"] < 0 for run in runs)
    return f"{100 * slower / len(runs):.0f} %"


def summary_cells(runs: Rows) -> dict[str, str]:
    """Summarize comparisons. The keys are the labels of the table's lines."""
    errors = column(runs, "error")
    others = [run["error"] for run in runs if run["source"] != LARGEST_SOURCE]
    large = [run["error"] for run in runs if run["workers"] >= MANY_WORKERS]
    return {
        "runs (sources)": f"{len(runs)} ({len(groups(runs, 'source'))})",
        "slower than simulated": slower_text(runs),
        "median (worst) error": spread_text(errors),
        f"without the largest source, {LARGEST_SOURCE}": spread_text(others),
        f"on {MANY_WORKERS} or more GPUs": f"{spread_text(large)}, {len(large)} runs",
    }


def transport_table(rows: Rows) -> str:
    head = ["without a fit"]
    columns = []
    for (given, transport), runs in sorted(groups(comparisons(rows), "given", "transport").items()):
        head.append(f"{transport}, given {given}")
        columns.append(summary_cells(runs))
    return markdown(head, [[label, *column(columns, label)] for label in columns[0]])


def draw(rows: Rows) -> Any:
    """Plot the published against the simulated efficiencies, in one panel for each baseline."""
    figure = canvas.import_pyplot().figure(figsize=(6.4, 3.5), constrained_layout=True)
    figure.suptitle("Published trainings on several nodes, simulated without a fit")
    panels = sorted(groups(comparisons(rows), "given").items())
    for axes, (given, runs) in zip(figure.subplots(1, 2), panels):
        for number, transport in enumerate(LIMITS):
            style = {**canvas.curve_style(number), "linestyle": "none", "alpha": 0.6}
            points = where(runs, transport=transport)
            label = f"{transport}, {len(points)} runs"
            axes.plot(
                column(points, "simulated"), column(points, "published"), label=label, **style
            )
        axes.axline((0, 0), slope=1, color=canvas.QUIET, linewidth=0.6, label="exact prediction")
        axes.text(102, 3, "slower than simulated", color=canvas.QUIET, ha="right")
        axes.set(xlim=(0, 106), ylim=(0, 106), title=f"Relative to {given}")
        axes.set(xlabel="simulated efficiency (%)", ylabel="published efficiency (%)")
        axes.legend(frameon=False, loc="upper left")
    return figure


def fit_text(rows: Rows) -> str:
    """State the errors of the predicted runs before and after the fit."""
    # SGP has only one node count.
    predicted = [row for row in where(rows, role="predicted") if row["cluster"] != "sgp"]
    before, after = (
        spread_text([100 * (row[key] / row["published_ms"] - 1) for row in predicted])
        for key in ("before_ms", "after_ms")
    )
    return (
        "Some series also have one bandwidth fitted to their smallest multi-node allreduce run. "
        f"Over {len(predicted)} other runs, without SGP's, this changes the median (worst) error "
        f"from {before} to {after}.\n"
    )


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
    head = ["gossip's speed-up over allreduce", "nodes", "published", "simulated", "fitted"]
    return markdown(head, lines)


class Trainings(Recordable):
    kind = "Simulated"
    timed = False
    pictures = {PICTURE: f"docs/{PICTURE}"}

    def prepare(self) -> None:
        if self.args.record:
            canvas.import_pyplot()  # Without matplotlib, fail before the work.

    def input_file(self, name: str, text: str) -> pathlib.Path:
        path = self.out / f"{name}.txt"
        outputs.write(path, text)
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
            "--staging=none",  # These runs did not use chorale.
        )
        return float(result["step_ms"])

    def simulate(self, runs: Rows) -> Iterator[Row]:
        """Yield the runs of one series, with their step times on nominal links.

        from_node_ms is the published step on one node, plus the simulated cost of the other nodes.
        """
        first = runs[0]
        one_node = {**first, "nodes": 1, "workers": first["workers"] // first["nodes"]}
        one_node_ms = self.step_ms(one_node, None)
        for run in runs:
            nominal_ms = self.step_ms(run, None)
            added_ms = nominal_ms - one_node_ms
            yield {
                **run,
                "role": "unfitted",
                "limit_gbit_s": "none",
                "before_ms": round(nominal_ms, 1),
                "after_ms": round(nominal_ms, 1),
                "from_node_ms": round(run["node_ms"] + added_ms, 1) if run["node_ms"] else None,
            }

    def fit(self, runs: Rows) -> Iterator[Row]:
        """Fit one series, and yield its runs with their step times after the fit."""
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
                "after_ms": round(self.step_ms(run, limit_gb_s), 1),
            }

    def predict(self, runs: Rows) -> Iterator[Row]:
        rows = self.simulate(runs)
        return self.fit(list(rows)) if runs[0]["cluster"] in FITTED_CLUSTERS else rows

    def cases(self) -> Rows:
        return [{"series": series} for series in groups(published_runs(), "series")]

    def measure(self, series: str) -> Iterator[Row]:
        return self.predict(where(published_runs(), series=series))

    @staticmethod
    def table(rows: Rows) -> str:
        fitted = [row for row in rows if row["cluster"] in FITTED_CLUSTERS]
        return "\n".join([transport_table(rows), fit_text(fitted), speed_up_table(fitted)])

    @staticmethod
    def highlight(rows: Rows) -> str:
        runs = where(comparisons(rows), given="one GPU")
        rdma, tcp = (median(map(abs, column(runs, "error", transport=name))) for name in LIMITS)
        large = [run for run in where(runs, transport="TCP") if run["workers"] >= MANY_WORKERS]
        large_tcp = median(map(abs, column(large, "error")))
        return (
            f"The simulator counts only the network, so it is usually optimistic. Of {len(runs)} "
            f"published runs, {slower_text(runs)} were slower than simulated, and the median error "
            f"of a step is {rdma:.0f} % over RDMA and {tcp:.0f} % over TCP "
            f"({large_tcp:.0f} % from {MANY_WORKERS} GPUs on)"
        )

    def finish(self, rows: Rows) -> None:
        if self.args.record:
            canvas.save(draw(rows), str(self.out / PICTURE))


if __name__ == "__main__":
    Trainings.main()
