#!/usr/bin/env python3
"""Compares chorale's predictions with allreduce times that others measured on real clusters.

The folder holds their files, which are not part of chorale. They may also lie in a subfolder. Parts
whose files are missing are left out.
  sources.csv             one line per log: file, cluster, tool, node_gbit_s, workers and nodes
  allreduce.csv           for lines without a file: cluster, tool, nodes, workers, bytes and time_us
  leonardo_allreduce.csv  Open MPI on Leonardo: nodes, run, algorithm, bytes and median_us"""

# chorale calibrate reads the published times, and fits platforms to some of them. chorale sim
# predicts the times on those platforms, or on the bundled ones. Each row pairs a published time
# with a prediction. Its column `part` is a key of PARTS, and each part is one line of the table.

from __future__ import annotations

import csv
import pathlib
import tempfile
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Dict, List, NamedTuple

from harness.recordable import Recordable

from chorale._common.errors import Failure
from chorale.lab import stats
from chorale.lab.experiment import Experiment
from chorale.lab.tables import Rows, column, groups, markdown, where
from chorale.plots import canvas
from chorale.plots.bench_figure import time_text

PARTS = {
    "larger": "NCCL on more nodes, after fitting the cluster's smallest multi-node log",
    "mpi": "MPI on more nodes, after fitting the cluster's smallest multi-node log",
    "derived": "NCCL on the DGX platforms' source clusters, as the faster of `ring` and `dbt`",
    "unfitted": "NCCL on other A100 and H100 clusters, from the DGX platforms without a fit",
    "own": "Open MPI's algorithms, on the same times that were fitted",
    "doubled": "Open MPI's ring on 1,024 nodes, after fitting 512 nodes",
}
# The bundled platforms hold the times of these clusters.
PLATFORM_OF_CLUSTER = {"azure-a100": "dgx-a100", "hgx-h100": "dgx-h100"}
# Another cluster is predicted on a bundled platform if its name contains the GPU's.
PLATFORM_OF_GPU = {"a100": "dgx-a100", "h100": "dgx-h100"}
SPEC_OF_OPEN_MPI = {"ring": "ring", "recursive_doubling": "rd", "rabenseifner": "rabenseifner"}
DERIVED_SIZES = [4**exponent for exponent in range(2, 16)]  # 16 B to 1 GiB
SMALLEST_SIZE = 4  # The simulator needs at least one f32.
MIB = 1 << 20


class Point(NamedTuple):
    """One published time. The fields become the columns of a row."""

    allreduce: str
    nodes: int
    workers: int
    size: int
    measured_us: float
    predicted_us: float = 0.0  # Only the points that Predictor.predict() returns have one.
    cluster: str = "leonardo"  # library_parts() replaces this with the name in sources.csv.


class Log(NamedTuple):
    """The published times of one job. Logs compare by their nodes, and then by their options."""

    nodes: int
    options: list[str]  # With these, chorale calibrate reads the log.


Parts = Dict[str, List[Point]]


def parse_csv(text: str) -> list[dict[str, str]]:
    lines = [line for line in text.splitlines() if not line.startswith("#")]
    return list(csv.DictReader(lines))


def find_file(folder: pathlib.Path, name: str) -> pathlib.Path | None:
    """Look for a file in this folder and in its direct subfolders."""
    return min([*folder.glob(name), *folder.glob(f"*/{name}")], default=None)


class Predictor:
    """Runs chorale calibrate and chorale sim. Their files go into the folder `scratch`."""

    def __init__(self, experiment: Experiment, scratch: str) -> None:
        self.experiment = experiment
        self.scratch = scratch

    def new_file(self, name: str) -> pathlib.Path:
        return pathlib.Path(tempfile.mkdtemp(dir=self.scratch), name)

    def calibrate(self, *options: str) -> str:
        return self.experiment.output(self.experiment.program, "calibrate", *options)

    def fit(self, log: Log) -> str:
        """Fit a platform to a log, and return its path."""
        platform = self.new_file("platform.txt")
        self.calibrate(*log.options, f"--out={platform}")
        return str(platform)

    def read(self, log: Log) -> list[Point]:
        """Return a log's times. Of a time in place and one out of place, the smaller counts."""
        points = []
        for row in parse_csv(self.calibrate(*log.options, "--rows")):
            times = [float(row[key]) for key in ("time_us", "in_place_us") if row[key]]
            points.append(
                Point(
                    allreduce=row["allreduce"],
                    nodes=int(row["nodes"]),
                    workers=int(row["workers"]),
                    size=int(row["bytes"]),
                    measured_us=min(times),
                )
            )
        return points

    def predict(self, platform: str, points: list[Point]) -> list[Point]:
        """Return these points with their predictions, ordered by algorithm, nodes and workers."""
        jobs: dict[tuple[str, int, int], list[Point]] = {}
        for point in points:
            jobs.setdefault((point.allreduce, point.nodes, point.workers), []).append(point)
        predicted = []
        for job in sorted(jobs):
            predicted += self.predict_job(platform, jobs[job])
        return predicted

    def predict_job(self, platform: str, points: list[Point]) -> list[Point]:
        """Predict points that differ only in size, by one command."""
        first = points[0]
        sizes = sorted({max(SMALLEST_SIZE, point.size) for point in points})
        result = self.experiment.chorale(
            "sim",
            "allreduce",
            f"--allreduce={first.allreduce}",
            f"-n{first.workers}",
            f"--nodes={first.nodes}x{first.workers // first.nodes}",
            f"--bytes={','.join(map(str, sizes))}",
            f"--platform={platform}",
        )
        rows = result.get("rows", [result])  # The result for a single size is not in a list.
        times = {size: row["time_us"] for size, row in zip(sizes, rows)}
        return [
            point._replace(predicted_us=times[max(SMALLEST_SIZE, point.size)]) for point in points
        ]


# ---- NCCL and MPI, from sources.csv ----


def log_file(predictor: Predictor, sources: pathlib.Path, source: dict[str, str]) -> pathlib.Path:
    """Return the log of a line of sources.csv. A line without one gets it from allreduce.csv."""
    if source["file"]:
        return sources.parent / source["file"]
    text = "bytes,time_us,in_place_us\n"
    for row in parse_csv(sources.with_name("allreduce.csv").read_text(encoding="utf-8")):
        if row["cluster"] == source["cluster"] and row["nodes"] == source["nodes"]:
            text += f"{row['bytes']},{row['time_us']},{row.get('in_place_us', '')}\n"
    path = predictor.new_file("rows.csv")
    path.write_text(text, encoding="utf-8")
    return path


def logs_by_cluster(predictor: Predictor, sources: pathlib.Path) -> dict[str, list[Log]]:
    clusters: dict[str, list[Log]] = {}
    for source in parse_csv(sources.read_text(encoding="utf-8")):
        # No column marks the log of a failed run. Such a file has "failed" in its name.
        if not source["nodes"] or "failed" in source["file"]:
            continue
        nodes = int(source["nodes"])
        workers = int(source["workers"])
        options = [
            f"--from={log_file(predictor, sources, source)}",
            "--keep-wrong",
            f"-n{workers}",
            f"--node-workers={workers // nodes}",
        ]
        if source["node_gbit_s"]:
            options.append(f"--node-rate={source['node_gbit_s']}Gbit/s")
        clusters.setdefault(source["cluster"], []).append(Log(nodes, options))
    return clusters


def extrapolate(predictor: Predictor, logs: list[Log], points: list[Point]) -> list[Point]:
    """Fit a cluster's smallest multi-node log, and predict its points on more nodes."""
    multi_node = [log for log in logs if log.nodes > 1]
    if not multi_node:
        return []
    smallest = min(multi_node)
    larger = [point for point in points if point.nodes > smallest.nodes]
    if not larger:
        return []
    return predictor.predict(predictor.fit(smallest), larger)


def ring_or_tree(predictor: Predictor, platform: str, points: list[Point]) -> list[Point]:
    """Predict the points of DERIVED_SIZES by the faster of two of chorale's own schedules."""
    points = [point for point in points if point.size in DERIVED_SIZES]
    rings = predictor.predict(platform, [point._replace(allreduce="ring") for point in points])
    trees = predictor.predict(platform, [point._replace(allreduce="dbt") for point in points])
    # predict() orders both lists alike, so each pair is one published time.
    return [min(pair, key=lambda point: point.predicted_us) for pair in zip(rings, trees)]


def library_parts(predictor: Predictor, sources: pathlib.Path) -> Parts:
    parts: Parts = {"larger": [], "mpi": [], "derived": [], "unfitted": []}
    for cluster, logs in logs_by_cluster(predictor, sources).items():
        points = []
        for log in logs:
            points += [point._replace(cluster=cluster) for point in predictor.read(log)]
        for point in extrapolate(predictor, logs, points):
            part = "mpi" if point.allreduce == "mpi" else "larger"
            parts[part].append(point)
        if cluster in PLATFORM_OF_CLUSTER:
            parts["derived"] += ring_or_tree(predictor, PLATFORM_OF_CLUSTER[cluster], points)
            continue
        for gpu, platform in PLATFORM_OF_GPU.items():
            if gpu in cluster:
                parts["unfitted"] += predictor.predict(platform, points)
    return parts


# ---- Open MPI's algorithms, from leonardo_allreduce.csv ----


def known_algorithms(points: list[Point]) -> list[Point]:
    """Keep the points whose algorithm chorale has, under chorale's name for it."""
    known = []
    for point in points:
        name, _, _suffix = point.allreduce.rpartition("_")
        if name in SPEC_OF_OPEN_MPI:
            known.append(point._replace(allreduce=SPEC_OF_OPEN_MPI[name]))
    return known


def leonardo_parts(predictor: Predictor, path: pathlib.Path) -> Parts:
    logs = {}
    for row in parse_csv(path.read_text(encoding="utf-8")):
        options = [f"--from={path}", f"--select=run={row['run']}", "--node-workers=1"]
        logs[row["run"]] = Log(int(row["nodes"]), options)
    points = {run: known_algorithms(predictor.read(log)) for run, log in logs.items()}
    on_1024_nodes = []
    for run_points in points.values():
        on_1024_nodes += [point for point in run_points if point.nodes == 1024]
    with ThreadPoolExecutor() as pool:
        platforms = list(pool.map(predictor.fit, logs.values()))

    parts: Parts = {"own": [], "doubled": []}  # PARTS explains the names.
    for run, platform in zip(logs, platforms):
        parts["own"] += predictor.predict(platform, points[run])
        if logs[run].nodes == 512:
            parts["doubled"] += predictor.predict(platform, on_1024_nodes)
    return parts


# ---- The table and the figure ----


def errors(rows: Rows) -> tuple[str, str]:
    """Return the median and the 95th percentile of the predictions' error."""
    return stats.errors((row["predicted_us"], row["measured_us"]) for row in rows)


def subsets(part: str, rows: Rows) -> dict[str, Rows]:
    """Return the title and the rows of each line that follows a part's own line."""
    if part == "larger":
        large = [row for row in rows if row["size"] >= 16 * MIB and row["nodes"] <= 32]
        return {"of these, from 16 MiB and up to 32 nodes": large}
    return {}


def draw(rows: Rows, picture: str) -> None:
    """Plot the predicted against the published times. Exact predictions lie on the diagonal."""
    figure: Any = canvas.import_pyplot().figure(figsize=(5.2, 4.6), constrained_layout=True)
    axes = figure.subplots()
    for number, (part, part_rows) in enumerate(groups(rows, "part").items()):
        style = {**canvas.curve_style(number), "linestyle": "none", "markersize": 2.6, "alpha": 0.7}
        measured = column(part_rows, "measured_us")
        predicted = column(part_rows, "predicted_us")
        axes.loglog(measured, predicted, label=PARTS[part].replace("`", ""), **style)
    axes.axline((1e2, 1e2), (1e3, 1e3), color="gray", linewidth=0.6, zorder=0)
    axes.set(xlabel="published time of an allreduce", ylabel="predicted time")
    for axis in (axes.xaxis, axes.yaxis):
        axis.set_major_formatter(time_text)
        axis.set_minor_formatter("")
    axes.legend(loc="lower left", bbox_to_anchor=(0, 1), fontsize=6.5, frameon=False)
    canvas.save(figure, picture)


class Clusters(Recordable):
    arguments = "FOLDER"
    kind = "Simulated"
    timed = False
    pictures = {"clusters.png": "docs/clusters.png"}

    def prepare(self) -> None:
        if len(self.args.words) != 1:
            self.command.refuse("name one folder with published measurements: see --help")
        canvas.import_pyplot()  # Without matplotlib, fail before the work.

    def predict_parts(self, folder: pathlib.Path) -> Parts:
        sources = find_file(folder, "sources.csv")
        leonardo = find_file(folder, "leonardo_allreduce.csv")
        parts: Parts = {}
        with tempfile.TemporaryDirectory() as scratch:
            predictor = Predictor(self, scratch)
            if sources:
                parts.update(library_parts(predictor, sources))
            if leonardo:
                parts.update(leonardo_parts(predictor, leonardo))
        return parts

    def measure(self) -> Rows:
        try:
            parts = self.predict_parts(pathlib.Path(self.args.words[0]))
        except KeyError as error:
            raise Failure(f"a table lacks the column {error}: see --help") from None
        rows = []
        for part, points in parts.items():
            rows += [{"part": part, **point._asdict()} for point in points]
        return rows

    @staticmethod
    def table(rows: Rows) -> str:
        lines = []
        for part, part_rows in groups(rows, "part").items():
            selections = {PARTS[part]: part_rows, **subsets(part, part_rows)}
            for title, selected in selections.items():
                if selected:
                    lines.append([title, len(selected), *errors(selected)])
        return markdown(
            ["what is predicted", "times compared", "median error", "95th percentile"], lines
        )

    @staticmethod
    def highlight(rows: Rows) -> str:
        with_log = where(rows, part="larger")
        if not with_log:
            return ""
        of_mpi = where(rows, part="mpi")
        mpi_error = f" ({errors(of_mpi)[0]} for MPI's times)" if of_mpi else ""
        return (
            "From nccl-tests on a few nodes, the simulator predicts NCCL's times on more nodes "
            f"with a median error of {errors(with_log)[0]}{mpi_error}. It was developed on these "
            "same published logs"
        )

    def finish(self, rows: Rows) -> None:
        draw(rows, str(self.out / "clusters.png"))


if __name__ == "__main__":
    Clusters.main()
