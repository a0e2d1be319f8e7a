#!/usr/bin/env python3
"""Compares chorale's predictions with allreduce times that others measured on real clusters.

The folder holds their files, which are not part of chorale. Parts whose files are missing are left out.

  sources.csv              columns file, cluster, tool, node_gbit_s, workers and nodes, with one line per log
  allreduce.csv            beside it, for lines without a file: cluster, tool, nodes, workers, bytes and time_us
  leonardo_allreduce.csv   Open MPI's algorithms on Leonardo: nodes, run, algorithm, bytes and median_us

The files may also lie in a subfolder.
"""

from __future__ import annotations

import argparse
import csv
import json
import pathlib
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

HERE = pathlib.Path(__file__).resolve()
# plots/ is beside studies/ in an installation, and one level higher in a checkout.
sys.path[:0] = [str(HERE.parents[up] / "plots") for up in (1, 2)]
import canvas  # noqa: E402

BUNDLED = {"azure-a100": "dgx-a100", "hgx-h100": "dgx-h100"}  # The platforms hold the times of these clusters.
GPUS = {"a100": "dgx-a100", "h100": "dgx-h100"}
OPEN_MPI = {"ring": "ring", "recursive_doubling": "rd", "rabenseifner": "rabenseifner"}
SIZES = [4**k for k in range(2, 16)]  # 16 B to 1 GiB
BEGIN, END = "<!-- begin clusters -->\n", "<!-- end -->\n"


class Row(NamedTuple):
    allreduce: str
    nodes: int
    workers: int
    size: int
    measured_us: float
    predicted_us: float = 0.0


def table_of(text: str) -> list[dict[str, str]]:
    return list(csv.DictReader(line for line in text.splitlines() if not line.startswith("#")))


class Chorale:
    def __init__(self, program: str, scratch: str) -> None:
        self.program, self.scratch = program, scratch

    def run(self, *words: str) -> str:
        done = subprocess.run([self.program, *words], capture_output=True, text=True, check=False)
        if done.returncode != 0:
            sys.exit(f"clusters.py: chorale {' '.join(words)}: {done.stderr.strip()}")
        return done.stdout

    def calibrate(self, *words: str) -> str:
        platform = f"{tempfile.mkdtemp(dir=self.scratch)}/platform.txt"
        self.run("calibrate", *words, f"--out={platform}")
        return platform

    def read(self, *words: str) -> list[Row]:
        return [
            Row(row["allreduce"], int(row["nodes"]), int(row["workers"]), int(row["bytes"]),
                min(float(time) for time in (row["time_us"], row["in_place_us"]) if time))
            for row in table_of(self.run("calibrate", *words, "--rows"))
        ]  # fmt: skip

    def predict(self, platform: str, rows: list[Row]) -> list[Row]:
        predicted = []
        for run in sorted({row[:3] for row in rows}):
            own = [row for row in rows if row[:3] == run]
            sizes = sorted({max(4, row.size) for row in own})
            allreduce, nodes, workers = run
            answer = json.loads(self.run(
                "sim", "allreduce", f"--allreduce={allreduce}", f"-n{workers}", f"--nodes={nodes}x{workers // nodes}",
                f"--bytes={','.join(map(str, sizes))}", f"--platform={platform}", "--json"))  # fmt: skip
            times = dict(zip(sizes, (row["time_us"] for row in answer.get("rows", [answer]))))
            predicted += [row._replace(predicted_us=times[max(4, row.size)]) for row in own]
        return predicted


def log_of(chorale: Chorale, sources: pathlib.Path, log: dict[str, str]) -> pathlib.Path:
    """Return a line's log. If its source has only a table, write its rows into a file of their own."""
    if log["file"]:
        return sources.parent / log["file"]
    rows = table_of(sources.with_name("allreduce.csv").read_text(encoding="utf-8"))
    path = pathlib.Path(tempfile.mkdtemp(dir=chorale.scratch)) / "rows.csv"
    lines = [f"{row['bytes']},{row['time_us']},{row.get('in_place_us', '')}\n" for row in rows
             if (row["cluster"], row["nodes"]) == (log["cluster"], log["nodes"])]  # fmt: skip
    path.write_text("bytes,time_us,in_place_us\n" + "".join(lines), encoding="utf-8")
    return path


def ring_or_tree(chorale: Chorale, platform: str, rows: list[Row]) -> list[Row]:
    """Predict the rows of SIZES by chorale's own schedules."""
    rows = [row for row in rows if row.size in SIZES]
    ring, tree = (chorale.predict(platform, [row._replace(allreduce=name) for row in rows]) for name in ("ring", "dbt"))
    return [min(pair, key=lambda row: row.predicted_us) for pair in zip(ring, tree)]


def nccl_parts(chorale: Chorale, sources: pathlib.Path) -> dict[str, list[Row]]:
    clusters: dict[str, list[tuple[int, list[str]]]] = {}
    for log in table_of(sources.read_text(encoding="utf-8")):
        if log["nodes"] and "ccl" in log["tool"].lower() and "failed" not in log["file"]:
            words = [f"--from={log_of(chorale, sources, log)}", "--keep-wrong", f"-n{log['workers']}"]
            words += [f"--node-workers={int(log['workers']) // int(log['nodes'])}"]
            words += [f"--node-rate={log['node_gbit_s']}Gbit/s"] if log["node_gbit_s"] else []
            clusters.setdefault(log["cluster"], []).append((int(log["nodes"]), words))
    larger: list[Row] = []
    unfitted: list[Row] = []
    derived: list[Row] = []
    for name, logs in clusters.items():
        rows = [row for _, words in logs for row in chorale.read(*words)]
        first, words = min((log for log in logs if log[0] > 1), default=(0, []))
        if first and any(row.nodes > first for row in rows):
            larger += chorale.predict(chorale.calibrate(*words), [row for row in rows if row.nodes > first])
        if name in BUNDLED:
            derived += ring_or_tree(chorale, BUNDLED[name], rows)
        for gpu, platform in GPUS.items():
            if gpu in name and name not in BUNDLED:
                unfitted += chorale.predict(platform, rows)
    return {
        "NCCL: more nodes, from a cluster's smallest multi-node log": larger,
        "of these, from 16 MiB and up to 32 nodes": [r for r in larger if r.size >= 16 << 20 and r.nodes <= 32],
        "NCCL by the faster of `ring` and `dbt`: the bundled DGX platforms on their own clusters": derived,
        "NCCL: the bundled DGX platforms on other A100 and H100 clusters": unfitted,
    }


def leonardo_parts(chorale: Chorale, path: pathlib.Path) -> dict[str, list[Row]]:
    runs = {row["run"]: int(row["nodes"]) for row in table_of(path.read_text(encoding="utf-8"))}
    words = {run: [f"--from={path}", f"--select=run={run}", "--node-workers=1"] for run in runs}
    rows = {
        run: [
            row._replace(allreduce=OPEN_MPI[name])
            for row in chorale.read(*words[run])
            if (name := row.allreduce.rpartition("_")[0]) in OPEN_MPI
        ]
        for run in runs
    }
    own: list[Row] = []
    doubled: list[Row] = []
    with ThreadPoolExecutor() as pool:
        platforms = list(pool.map(lambda run: chorale.calibrate(*words[run]), runs))
    for (run, nodes), platform in zip(runs.items(), platforms):
        own += chorale.predict(platform, rows[run])
        if nodes == 512:
            doubled += chorale.predict(platform, [row for each in rows.values() for row in each if row.nodes == 1024])
    by_run = {f"of these, on {nodes:,} nodes": [row for row in own if row.nodes == nodes] for nodes in sorted(runs.values())}
    return {
        "Open MPI's algorithms: each run's fit, on its own rows": own,
        **by_run,
        "Open MPI's ring: 1,024 nodes, from the fit on 512": doubled,
    }


def quantile(values: list[float], share: float) -> float:
    at = share * (len(values) - 1)
    below, above = values[int(at)], values[min(int(at) + 1, len(values) - 1)]
    return below + (above - below) * (at - int(at))


def error_table(parts: dict[str, list[Row]]) -> str:
    lines = ["| prediction | rows | median error | 95th percentile |", "| --- | ---: | ---: | ---: |"]
    for name, rows in parts.items():
        errors = sorted(100 * abs(row.predicted_us / row.measured_us - 1) for row in rows)
        lines.append(f"| {name} | {len(rows)} | {quantile(errors, 0.5):.1f} % | {quantile(errors, 0.95):.0f} % |")
    return "\n".join(lines) + "\n"


def time_label(us: float, _position: int) -> str:
    return f"{us / 1e6:g} s" if us >= 1e6 else f"{us / 1e3:g} ms" if us >= 1e3 else f"{us:g} µs"


def draw(parts: dict[str, list[Row]], picture: str) -> None:
    drawing: Any = canvas.import_pyplot().figure(figsize=(5.2, 4.6), constrained_layout=True)
    axes = drawing.subplots()
    for number, (name, rows) in enumerate(part for part in parts.items() if not part[0].startswith("of these")):
        style = {**canvas.curve_style(number), "linestyle": "none", "markersize": 2.6, "alpha": 0.7}
        axes.loglog([row.measured_us for row in rows], [row.predicted_us for row in rows], label=name.replace("`", ""), **style)
    axes.axline((1e2, 1e2), (1e3, 1e3), color="gray", linewidth=0.6, zorder=0)
    axes.set(xlabel="published time of an allreduce", ylabel="predicted time")
    for axis in (axes.xaxis, axes.yaxis):
        axis.set_major_formatter(time_label)
        axis.set_minor_formatter("")
    axes.legend(loc="lower left", bbox_to_anchor=(0, 1), fontsize=6.5, frameon=False)
    canvas.save(drawing, picture)


def record(page: pathlib.Path, table: str) -> None:
    before, begin, rest = page.read_text(encoding="utf-8").partition(BEGIN)
    _, end, after = rest.partition(END)
    if not end:
        sys.exit(f"clusters.py: {page} has no place for the table: add {BEGIN.strip()} and {END.strip()}")
    page.write_text(f"{before}{begin}\n{table}\n{end}{after}", encoding="utf-8")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=pathlib.Path, help="the published measurements")
    parser.add_argument("--program", default="chorale", help="the chorale to run")
    parser.add_argument("--plot", help="draw predicted against measured times into this file")
    parser.add_argument("--record", type=pathlib.Path, metavar="PAGE", help="write the table into docs/results.md")
    options = parser.parse_args()
    parts: dict[str, list[Row]] = {}
    try:
        if options.plot:
            canvas.import_pyplot()  # This may restart the script, so it comes before the work.
        with tempfile.TemporaryDirectory() as scratch:
            for name, compare in (("sources.csv", nccl_parts), ("leonardo_allreduce.csv", leonardo_parts)):
                for path in sorted([*options.folder.glob(name), *options.folder.glob(f"*/{name}")])[:1]:
                    parts.update(compare(Chorale(options.program, scratch), path))
        parts = {name: rows for name, rows in parts.items() if rows}
        if not parts:
            sys.exit(f"clusters.py: {options.folder} has nothing to compare: see --help for its files")
        print(error_table(parts), end="")
        if options.record:
            record(options.record, error_table(parts))
        if options.plot:
            draw(parts, options.plot)
    except (OSError, canvas.runs.Unreadable) as error:
        sys.exit(f"clusters.py: {error}")
    except KeyError as error:
        sys.exit(f"clusters.py: a table lacks the column {error}: see --help")


if __name__ == "__main__":
    main()
