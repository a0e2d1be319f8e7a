#!/usr/bin/env python3
"""Compares chorale's predictions with allreduce times that others measured on real clusters.

The folder holds their files, which are not part of chorale. They may also lie in a subfolder. Parts
whose files are missing are left out.
  sources.csv             one line per log: file, cluster, tool, node_gbit_s, workers and nodes
  allreduce.csv           for lines without a file: cluster, tool, nodes, workers, bytes and time_us
  leonardo_allreduce.csv  Open MPI on Leonardo: nodes, run, algorithm, bytes and median_us"""

from __future__ import annotations

import csv
import pathlib
import tempfile
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from chorale.lab import pages, recorded, stats
from chorale.lab.experiment import Experiment, Failure
from chorale.lab.options import Option
from chorale.lab.tables import Rows, groups, markdown, where
from chorale.plots import canvas
from chorale.plots.bench_figure import time_text

BUNDLED = {
    "azure-a100": "dgx-a100",
    "hgx-h100": "dgx-h100",
}  # The platforms hold the times of these clusters.
GPUS = {"a100": "dgx-a100", "h100": "dgx-h100"}
OPEN_MPI = {"ring": "ring", "recursive_doubling": "rd", "rabenseifner": "rabenseifner"}
SIZES = [4**k for k in range(2, 16)]  # 16 B to 1 GiB
PARTS = {
    "larger": "NCCL: more nodes, from a cluster's smallest multi-node log",
    "mpi": "MPI: more nodes, from a cluster's smallest multi-node log",
    "derived": "NCCL by the faster of `ring` and `dbt`: the bundled DGX platforms on their own clusters",
    "unfitted": "NCCL: the bundled DGX platforms on other A100 and H100 clusters",
    "own": "Open MPI's algorithms: each run's fit, on its own rows",
    "doubled": "Open MPI's ring: 1,024 nodes, from the fit on 512",
}


class Row(NamedTuple):
    allreduce: str
    nodes: int
    workers: int
    size: int
    measured_us: float
    predicted_us: float = 0.0
    cluster: str = "leonardo"


def table_of(text: str) -> list[dict[str, str]]:
    return list(csv.DictReader(line for line in text.splitlines() if not line.startswith("#")))


def log_of(study: Clusters, sources: pathlib.Path, log: dict[str, str]) -> pathlib.Path:
    """Return a line's log. If its source has only a table, write its rows into a file of their own."""
    if log["file"]:
        return sources.parent / log["file"]
    rows = table_of(sources.with_name("allreduce.csv").read_text(encoding="utf-8"))
    path = pathlib.Path(tempfile.mkdtemp(dir=study.scratch)) / "rows.csv"
    lines = [
        f"{row['bytes']},{row['time_us']},{row.get('in_place_us', '')}\n"
        for row in rows
        if (row["cluster"], row["nodes"]) == (log["cluster"], log["nodes"])
    ]
    path.write_text("bytes,time_us,in_place_us\n" + "".join(lines), encoding="utf-8")
    return path


def ring_or_tree(study: Clusters, platform: str, rows: list[Row]) -> list[Row]:
    """Predict the rows of SIZES by chorale's own schedules."""
    rows = [row for row in rows if row.size in SIZES]
    ring, tree = (
        study.predict(platform, [row._replace(allreduce=name) for row in rows])
        for name in ("ring", "dbt")
    )
    return [min(pair, key=lambda row: row.predicted_us) for pair in zip(ring, tree)]


def library_parts(study: Clusters, sources: pathlib.Path) -> dict[str, list[Row]]:
    clusters: dict[str, list[tuple[int, list[str]]]] = {}
    for log in table_of(sources.read_text(encoding="utf-8")):
        if log["nodes"] and "failed" not in log["file"]:
            words = [f"--from={log_of(study, sources, log)}", "--keep-wrong", f"-n{log['workers']}"]
            words += [f"--node-workers={int(log['workers']) // int(log['nodes'])}"]
            words += [f"--node-rate={log['node_gbit_s']}Gbit/s"] if log["node_gbit_s"] else []
            clusters.setdefault(log["cluster"], []).append((int(log["nodes"]), words))
    larger: list[Row] = []
    unfitted: list[Row] = []
    derived: list[Row] = []
    for name, logs in clusters.items():
        rows = [row._replace(cluster=name) for _, words in logs for row in study.read(*words)]
        first, words = min((log for log in logs if log[0] > 1), default=(0, []))
        if first and any(row.nodes > first for row in rows):
            larger += study.predict(
                study.calibrate(*words), [row for row in rows if row.nodes > first]
            )
        if name in BUNDLED:
            derived += ring_or_tree(study, BUNDLED[name], rows)
        for gpu, platform in GPUS.items():
            if gpu in name and name not in BUNDLED:
                unfitted += study.predict(platform, rows)
    nccl, mpi = (
        [row for row in larger if (row.allreduce == "mpi") == wanted] for wanted in (False, True)
    )
    return {"larger": nccl, "mpi": mpi, "derived": derived, "unfitted": unfitted}


def leonardo_parts(study: Clusters, path: pathlib.Path) -> dict[str, list[Row]]:
    runs = {row["run"]: int(row["nodes"]) for row in table_of(path.read_text(encoding="utf-8"))}
    words = {run: [f"--from={path}", f"--select=run={run}", "--node-workers=1"] for run in runs}
    rows = {
        run: [
            row._replace(allreduce=OPEN_MPI[name])
            for row in study.read(*words[run])
            if (name := row.allreduce.rpartition("_")[0]) in OPEN_MPI
        ]
        for run in runs
    }
    own: list[Row] = []
    doubled: list[Row] = []
    with ThreadPoolExecutor() as pool:
        platforms = list(pool.map(lambda run: study.calibrate(*words[run]), runs))
    for (run, nodes), platform in zip(runs.items(), platforms):
        own += study.predict(platform, rows[run])
        if nodes == 512:
            doubled += study.predict(
                platform, [row for each in rows.values() for row in each if row.nodes == 1024]
            )
    return {"own": own, "doubled": doubled}


def errors(rows: Rows) -> tuple[str, str]:
    return stats.errors((row["predicted_us"], row["measured_us"]) for row in rows)


def draw(parts: dict[str, Rows], picture: str) -> None:
    drawing: Any = canvas.import_pyplot().figure(figsize=(5.2, 4.6), constrained_layout=True)
    axes = drawing.subplots()
    for number, (name, rows) in enumerate(parts.items()):
        style = {**canvas.curve_style(number), "linestyle": "none", "markersize": 2.6, "alpha": 0.7}
        times = ([row[key] for row in rows] for key in ("measured_us", "predicted_us"))
        axes.loglog(*times, label=PARTS[name].replace("`", ""), **style)
    axes.axline((1e2, 1e2), (1e3, 1e3), color="gray", linewidth=0.6, zorder=0)
    axes.set(xlabel="published time of an allreduce", ylabel="predicted time")
    for axis in (axes.xaxis, axes.yaxis):
        axis.set_major_formatter(time_text)
        axis.set_minor_formatter("")
    axes.legend(loc="lower left", bbox_to_anchor=(0, 1), fontsize=6.5, frameon=False)
    canvas.save(drawing, picture)


class Clusters(Experiment):
    page = recorded.PUBLISHED
    options = (
        Option("plot", None, "draw predicted against published times into this file"),
        Option(
            "record",
            None,
            "write the table into this page; for docs/published.md, also keep the rows",
            pathlib.Path,
        ),
    )
    kind, timed, arguments = "Simulated", False, "FOLDER"
    scratch: str  # a folder that exists during measure()

    def prepare(self) -> None:
        if len(self.args.words) != 1:
            self.command.refuse("name one folder with published measurements: see --help")
        if self.args.plot:
            canvas.import_pyplot()  # This may restart the script, so it comes before the work.

    def calibrate(self, *words: str) -> str:
        platform = f"{tempfile.mkdtemp(dir=self.scratch)}/platform.txt"
        self.output(self.program, "calibrate", *words, f"--out={platform}")
        return platform

    def read(self, *words: str) -> list[Row]:
        return [
            Row(
                row["allreduce"],
                int(row["nodes"]),
                int(row["workers"]),
                int(row["bytes"]),
                min(float(time) for time in (row["time_us"], row["in_place_us"]) if time),
            )
            for row in table_of(self.output(self.program, "calibrate", *words, "--rows"))
        ]

    def predict(self, platform: str, rows: list[Row]) -> list[Row]:
        predicted = []
        for run in sorted({row[:3] for row in rows}):
            own = [row for row in rows if row[:3] == run]
            sizes = sorted({max(4, row.size) for row in own})
            allreduce, nodes, workers = run
            answer = self.chorale(
                "sim",
                "allreduce",
                f"--allreduce={allreduce}",
                f"-n{workers}",
                f"--nodes={nodes}x{workers // nodes}",
                f"--bytes={','.join(map(str, sizes))}",
                f"--platform={platform}",
            )
            times = dict(zip(sizes, (row["time_us"] for row in answer.get("rows", [answer]))))
            predicted += [row._replace(predicted_us=times[max(4, row.size)]) for row in own]
        return predicted

    def measure(self) -> Rows:
        folder, parts = pathlib.Path(self.args.words[0]), {}
        try:
            with tempfile.TemporaryDirectory() as self.scratch:
                for name, compare in (
                    ("sources.csv", library_parts),
                    ("leonardo_allreduce.csv", leonardo_parts),
                ):
                    for path in sorted([*folder.glob(name), *folder.glob(f"*/{name}")])[:1]:
                        parts.update(compare(self, path))
        except KeyError as error:
            raise Failure(f"a table lacks the column {error}: see --help") from None
        return [{"part": name, **row._asdict()} for name, rows in parts.items() for row in rows]

    @staticmethod
    def table(rows: Rows) -> str:
        parts = []
        for name, own in groups(rows, "part").items():
            parts.append((PARTS[name], own))
            if name == "larger":
                large = [row for row in own if row["size"] >= 16 << 20 and row["nodes"] <= 32]
                parts.append(("of these, from 16 MiB and up to 32 nodes", large))
            if name == "own":
                parts += [
                    (f"of these, on {nodes:,} nodes", run)
                    for nodes, run in sorted(groups(own, "nodes").items())
                ]
        return markdown(
            ["prediction", "rows", "median error", "95th percentile"],
            ([title, len(own), *errors(own)] for title, own in parts if own),
        )

    @staticmethod
    def headline(rows: Rows) -> list[tuple[str, str, str]]:
        titles = {
            "larger": (
                "simulator against real clusters, from their own log",
                "; the model was chosen on these",
            ),
            "unfitted": ("bundled DGX platforms on other clusters, without a log", ""),
        }
        return [
            (
                title,
                f"**{middle}** median error of an allreduce",
                f"95th percentile: **{tail}**{more}",
            )
            for part, (title, more) in titles.items()
            for middle, tail in [errors(where(rows, part=part))]
        ]

    def finish(self, rows: Rows) -> None:
        if self.args.plot:
            draw(groups(rows, "part"), self.args.plot)

    def record(self, rows: Rows) -> None:
        # Scripts that were written for release 0.4.0 name the results page.
        if self.args.record.resolve() in (recorded.PUBLISHED, recorded.RESULTS):
            return super().record(rows)
        pages.record(self.args.record, self.section, f"\n{self.table(rows)}\n")


if __name__ == "__main__":
    Clusters.main()
