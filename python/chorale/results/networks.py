"""Groups the rows of a sweep into networks, and describes each in words.

A network is one mode with one link or platform and one workload. Only the cells of one network
are compared.
"""

from __future__ import annotations

import dataclasses
import functools
import os
import re
from typing import Any, Collection, Hashable, Iterable, NamedTuple

from chorale._common import plugins
from chorale._common.errors import Failure
from chorale._common.text import plural
from chorale.results import baselines, keys, layouts, released, runs
from chorale.results.cells import CONTROL, MARKS, Cell, Row, exchange_settings, library_of
from chorale.results.places import Place, ranked

# ORDER and MEANINGS must have each mode of runs.MODES.
ORDER = ("emulated", "measured", "replayed", "peers", "simulated")
MEANINGS = {
    "emulated": "real messages over limited links, compute times from a profile",
    "measured": "real training",
    "replayed": "real messages on one host, compute times from a profile",
    "peers": "one real worker among emulated peers",
    "simulated": "no real messages",
}
# Network.setup has phrases for these or omits them. It lists other settings as name=value.
SETTINGS_WITH_PHRASES = (
    "model",
    "image-size",
    "data",
    "transport",
    "provider",
    "emulate",
    "defaults",
    "parameters",
    "pass",
    "intra-rate",
)
# tests/experiments/test_trainings.py checks these figures against the recorded rows.
STEP_ERROR = (
    "Published trainings were usually slower than simulated (median error: RDMA 11 %, TCP 20 %)."
)
STEP_NOTE = f"{STEP_ERROR} For TCP, enter the bandwidth that you measure."
CURVES_FROM = 3  # A network with this many worker counts gets curves.
# These algorithms look the same in all figures.
PICTURED = ("ring", "recursive-halving-doubling", "hierarchical", "double-buffered", "gossip")
CHAINERMNS_BUFFERING = "double-buffered:predict=none"  # It is pictured like `double-buffered`.
# Two values of the column `defaults` stand for several releases.
RELEASES = {"0.3.0": "0.3.0 or earlier", "0.6.0": "0.6.0 or 0.7.0"}


def settings_of(row: Row) -> dict[str, str]:
    """Return the settings that the row shares with its rivals. A failed row has them too."""
    return keys.conditions_of(row["key"])


def uses_library(row: Row) -> bool:
    """True if a library such as NCCL exchanged the gradients, over a network of its own choice.

    Up to layout 4, such a row has chorale's transport, provider and adapter, which were idle.
    """
    return bool(library_of(row["allreduce"])) and row["workers"] != "1"


def library_phrase(row: Row) -> str:
    """Say which network the library of such a row used."""
    return f"{row['allreduce']} over {row['library_network'] or 'its own network'}"


def _listed(phrases: Iterable[str]) -> str:
    """Join the phrases that are not empty."""
    return ", ".join(phrase for phrase in phrases if phrase)


@dataclasses.dataclass
class Network:
    """The results of a sweep that can be ranked against each other.

    A Network holds one `Cell` object for each algorithm and worker count, such as ring on 8
    workers. All these results have the same `mode` (for example, all are simulated), and the same
    network, node layout, device, batch size and settings. Their efficiencies share one baseline.
    """

    mode: str  # "simulated", "peers", "emulated", "replayed" or "measured"
    name: str = ""  # names the sweep if a figure has several, and is empty otherwise
    # The properties need at least one cell. Add none after reading `rankings`, which is cached.
    cells: list[Cell] = dataclasses.field(default_factory=list)  # one Cell for each row
    earlier_files: str = ""  # names the user's files of which the folder has a later version

    @functools.cached_property
    def rankings(self) -> dict[int, list[Place]]:
        """The ranked cells for each worker count, with the counts in ascending order."""
        counts = sorted({cell.workers for cell in self.cells})
        return {count: ranked(self._cells_of(count)) for count in counts}

    @property
    def labels(self) -> dict[str, str]:
        """Each spec's label, in the order of the largest worker count, with the control last."""
        labels: dict[str, str] = {}
        for ranking in reversed(self.rankings.values()):
            for place in ranking:
                labels.setdefault(place.cell.spec, place.cell.label)
        if CONTROL in labels:
            labels[CONTROL] = labels.pop(CONTROL)
        return labels

    @property
    def has_curves(self) -> bool:
        return len(self.rankings) >= CURVES_FROM

    @property
    def strong(self) -> bool:
        """True if the global batch is the same for all worker counts."""
        return self.cells[0].row["scaling"] == "strong"

    def has_conditions_of(self, other: Network) -> bool:
        """True if the cells of both would form one network."""
        return _conditions_of(self.cells[0]) == _conditions_of(other.cells[0])

    @property
    def conditions_but_link(self) -> Hashable:
        """A value that is equal for networks that differ only in link, platform or layout."""
        return _conditions_of(self.cells[0])._replace(link="", platform=None)

    def _cells_of(self, workers: int) -> list[Cell]:
        return [cell for cell in self.cells if cell.workers == workers]

    def field(self, column: str, workers: int = 0) -> str:
        """Return a column's distinct values, joined by commas, for one worker count or for all.

        The control and failed cells count only if there are no others.
        """
        cells = self._cells_of(workers) if workers else self.cells
        typical = [cell for cell in cells if cell.ok and not cell.control]
        return _listed(dict.fromkeys(cell.row.get(column, "") for cell in typical or cells))

    @property
    def title(self) -> str:
        """A name such as "emulated, 2 Gbit/s links"."""
        return _listed([self.name, self.mode, *self._where_phrases()])

    @property
    def where(self) -> str:
        """The title without the mode."""
        return _listed([self.name, *self._where_phrases()])

    def _where_phrases(self) -> list[str]:
        phrases = []
        link = self.field("link")
        if link:
            with_space_before_unit = re.sub(r"^([\d.]+)(?=[A-Za-z])", r"\1 ", link)
            phrases.append(f"{with_space_before_unit} links")
        elif self.mode in runs.ON_PLATFORM:
            phrases.append(self.field("platform"))
        if self.strong:
            phrases.append("strong scaling")
        return [*phrases, self.earlier_files, *self._release_phrases()]

    def _release_phrases(self) -> list[str]:
        """Name the earlier releases, with their algorithms unless they have made all rows."""
        by_release: dict[str, list[Cell]] = {}
        for cell in self.cells:
            if cell.row["defaults"] not in ("", runs.RELEASE):
                by_release.setdefault(cell.row["defaults"], []).append(cell)
        phrases = []
        for release, cells in by_release.items():
            specs = " and ".join(dict.fromkeys(cell.spec for cell in cells))
            whose = "" if len(cells) == len(self.cells) else f"{specs} from "
            phrases.append(f"{whose}release {RELEASES.get(release, release)}")
        return phrases

    @property
    def layout(self) -> str:
        """A phrase such as "4 workers per node", or "" if the rows do not record their nodes."""
        return layouts.phrase(self.cells, "worker")

    @property
    def heading(self) -> str:
        """The title with the layout."""
        return _listed([self.title, self.layout])

    @property
    def setup(self) -> str:
        """A description of the mode, the workload and the transport."""
        meaning = MEANINGS[self.mode]
        if self.mode == "measured" and self.field("link"):
            meaning += " between emulated hosts"
        phrases = [
            self._model_phrase(),
            self._data_phrase(),
            self._batch_phrase(),
            self._device_phrase(),
            self._transport_phrase(),
            *self._library_phrases(),
            *self._setting_phrases(),
            baselines.phrase(self.cells, "samples" if self._batch_phrase() else "steps"),
        ]
        return f"{meaning}; {_listed(phrases)}"

    @property
    def workload(self) -> str:
        """The model, the batch and the device."""
        return _listed([self._model_phrase(), self._batch_phrase(), self._device_phrase()])

    @property
    def short_workload(self) -> str:
        """The workload without the threads, with the user's settings and a cluster's network."""
        device = self.field("device").replace("replay:", "")
        phrases = [self._model_phrase(), self._batch_phrase(), device, self._given_phrase()]
        if self.field("launcher") in runs.CLUSTER_LAUNCHERS:
            phrases += [self._transport_phrase(), *self._library_phrases()]
        return _listed(phrases)

    def _model_phrase(self) -> str:
        model = self.field("model")
        size = self.field("image_size")
        phrase = f"{model} at {size} px" if size not in ("", "0") else model
        is_script = self.cells[0].row.get("trained_by") == runs.SCRIPT_LAUNCHER
        return f"{phrase} in a PyTorch script" if is_script else phrase

    def _data_phrase(self) -> str:
        data = self.field("data")
        if not data or self.mode != "measured":
            return ""
        return os.path.basename(data.rstrip("/")) + " data"

    def _batch_phrase(self) -> str:
        first = self.cells[0]
        batch = int(first.row["batch"])
        if batch == 1 and "script" in settings_of(first.row):  # The script has its own.
            return ""
        if self.strong:
            return f"global batch {batch * first.workers}"
        return f"batch {batch} per worker"

    def _device_phrase(self) -> str:
        device = self.field("device").replace("replay:", "")
        threads = self.field("threads")  # This may be a list, such as "2, 1".
        if device != "cpu" or not threads:
            return device
        noun = "thread" if threads == "1" else "threads"
        return f"cpu, {threads} {noun} per worker"

    def _transport_phrase(self) -> str:
        own_cells = [cell for cell in self.cells if not uses_library(cell.row)]
        own = dataclasses.replace(self, cells=own_cells)
        provider = own.field("provider")
        if provider not in ("", "shm"):
            return f"libfabric {provider}"
        transport = own.field("transport")
        return f"transport {transport}" if transport else ""

    def _library_phrases(self) -> list[str]:
        """Name each library's networks. On one node it has none, which needs no phrase."""
        ran = [cell.row for cell in self.cells if cell.ok and not cell.simulated]
        rows = [row for row in ran if uses_library(row)]
        with_network = {row["allreduce"] for row in rows if row["library_network"]}
        telling = [
            row for row in rows if row["library_network"] or row["allreduce"] not in with_network
        ]
        return list(dict.fromkeys(map(library_phrase, telling)))

    def _setting_phrases(self) -> list[str]:
        settings = settings_of(self.cells[0].row)
        phrases = []
        if "precision" not in settings:
            phrases.append(self.field("precision"))
        if settings.get("emulate") == "loopback":
            phrases.append("on loopback, without namespaces")
        return [*phrases, self.assumptions]

    @property
    def assumptions(self) -> str:
        return _listed([self.own_assumptions, self._given_phrase()])

    @property
    def own_assumptions(self) -> str:
        """What decides the results, but is not in `short_workload`."""
        # Only the rows up to 0.8.0 have this column, because their steps leave that overhead out.
        lacks_host = any(cell.row["efficiency_with_host"] for cell in self.cells)
        return _listed([self._node_phrase(), "no host overhead" if lacks_host else ""])

    def _given_phrase(self) -> str:
        """The settings that the user has chosen, and what a model of a given size assumes."""
        settings = settings_of(self.cells[0].row)
        names = [name for name in settings if name not in SETTINGS_WITH_PHRASES]
        layers = "even layers" if "parameters" in settings else ""
        return _listed([layers, *(f"{name}={settings[name]}" for name in names)])

    def _node_phrase(self) -> str:
        if any(cell.row.get("peer_access") == "no" for cell in self.cells):
            return "no peer access between GPUs"
        rate = self.field("intra_rate")
        workers_are_alone = all(layouts.of_cell(cell).size == 1 for cell in self.cells if cell.ok)
        if not rate or workers_are_alone:
            return ""
        return f"{rate.replace('GB/s', ' GB/s')} within a node"

    @property
    def full_setup(self) -> str:
        """The setup, with the wire format, the buckets and the overlap."""
        return "; ".join(filter(None, [self.setup, exchange_settings(self.cells)]))

    @property
    def forms(self) -> list[str]:
        """Sentences about the methods' schedules and graphs. Methods that ran alike share one."""
        cells_by_spec: dict[str, list[Cell]] = {}
        for cell in sorted(self.cells, key=lambda cell: cell.workers):
            if cell.exchange_facts:
                cells_by_spec.setdefault(cell.spec, []).append(cell)
        specs_by_text: dict[str, list[str]] = {}
        for spec, cells in cells_by_spec.items():
            specs_by_text.setdefault(self._exchange_text(cells), []).append(spec)
        return [f"{_listed(specs)}: {text}." for text, specs in specs_by_text.items()]

    def _exchange_text(self, cells: list[Cell]) -> str:
        """Say how one method exchanged. Its cells are in the order of their worker counts."""
        counts_by_fact: dict[str, list[int]] = {}
        for cell in cells:
            for fact in cell.exchange_facts:
                counts_by_fact.setdefault(fact, []).append(cell.workers)
        return "; ".join(self.qualified(fact, counts) for fact, counts in counts_by_fact.items())

    def qualified(self, fact: str, counts: list[int]) -> str:
        """Name the worker counts for which a fact holds, unless it holds for all."""
        all_counts = list(self.rankings)
        if counts == all_counts:
            return fact
        first = all_counts.index(counts[0])
        are_consecutive = all_counts[first : first + len(counts)] == counts
        if are_consecutive and len(counts) > 2:
            return f"{fact} ({counts[0]} to {counts[-1]} workers)"
        return f"{fact} ({_listed(map(str, counts))} workers)"

    def team(self, workers: int) -> str:
        """Describe a worker count with its node layout, as in "8 workers on 2 nodes"."""
        text = plural(workers, "worker")
        nodes = max((layouts.of_cell(cell).nodes for cell in self._cells_of(workers)), default=0)
        if nodes > 1 and self.field("launcher") == "local":
            return f"{text} in {nodes} groups on one host"
        return f"{text} on {nodes} nodes" if nodes > 1 else text


class _Conditions(NamedTuple):
    """The cells of one network agree in all of these."""

    mode: str
    link: str
    platform: str | None  # only in the modes of runs.ON_PLATFORM
    device: str
    strong: bool
    batch: str | None  # only with weak scaling, because otherwise it follows the worker count
    settings: frozenset[tuple[str, str]]
    files: frozenset[str]


def _conditions_of(cell: Cell) -> _Conditions:
    row = cell.row
    strong = row["scaling"] == "strong"
    return _Conditions(
        mode=row["mode"],
        link=row["link"],
        platform=row["platform"] if row["mode"] in runs.ON_PLATFORM else None,
        device=row["device"],
        strong=strong,
        batch=None if strong else row["batch"],
        settings=frozenset(settings_of(row).items()),
        files=keys.own_files_of(row["key"]),
    )


def _without_baselines(cells: list[Cell]) -> list[Cell]:
    """Leave out the cells of one worker, unless their mode or the whole sweep has no others."""
    parallel_modes = {cell.row["mode"] for cell in cells if cell.workers > 1}

    def is_baseline(cell: Cell) -> bool:
        return cell.workers <= 1 and (cell.control or cell.row["mode"] in parallel_modes)

    kept = [cell for cell in cells if not is_baseline(cell)]
    return kept or cells


def _comparable(rows: Iterable[Row]) -> list[list[Cell]]:
    """Return the cells of each network."""
    groups: dict[_Conditions, list[Cell]] = {}
    for cell in _without_baselines([Cell(row) for row in rows]):
        groups.setdefault(_conditions_of(cell), []).append(cell)
    return [part for cells in groups.values() for part in layouts.split(cells)]


def _name_earlier_files(found: list[Network], latest_keys: Collection[str]) -> None:
    """Tell apart the networks of a platform or a profile that the user has edited.

    The present version is the one that the latest sweep used, or else the last in the table.
    """
    files = [keys.own_files_of(network.cells[0].row["key"]) for network in found]
    versions: dict[str, list[str]] = {}
    for file in dict.fromkeys(file for own in files for file in sorted(own)):
        versions.setdefault(file.rpartition("@")[0], []).append(file)
    used = {file for key in latest_keys for file in keys.own_files_of(key)}
    phrases = {}
    for name, known in versions.items():
        present = next((file for file in known if file in used), known[-1])
        earlier = [file for file in known if file != present]
        for number, file in enumerate(earlier, 1):
            version = f"version {number}" if len(earlier) > 1 else "version"
            phrases[file] = f"earlier {version} of {name}"
    for network, own in zip(found, files):
        network.earlier_files = _listed(phrases.get(file, "") for file in sorted(own))


def group(rows: Iterable[Row], name: str = "", latest_keys: Collection[str] = ()) -> list[Network]:
    """Return the networks of one sweep's rows, in the ORDER of their modes."""
    found = []
    for cells in _comparable(rows):
        baselines.unify(cells)
        found.append(Network(cells[0].row["mode"], name, cells))
    for model in {network.cells[0].row["model"] for network in found}:
        of_model = [network for network in found if network.cells[0].row["model"] == model]
        _name_earlier_files(of_model, latest_keys)
    return sorted(found, key=lambda network: ORDER.index(network.mode))


def _without_earlier_plugins(rows: list[Row], latest_keys: Collection[str]) -> list[Row]:
    """An edited plug-in replaces its earlier versions, unless the latest sweep used them too."""

    def plugins_of(key: str) -> set[str]:
        parts = {"spec": key.partition(" ")[0], **released.settings_of(key)}
        named = (parts.get(part, "") for part in ("spec", "wire", f"{keys.ENTRY_PREFIX}wire"))
        return {found[0] for text in named for found in plugins.NAME.finditer(text)}

    def by_stem(of_keys: Iterable[str]) -> dict[str, str]:
        return {name.partition("@")[0]: name for key in of_keys for name in plugins_of(key)}

    used = {name for key in latest_keys for name in plugins_of(key)}
    newest = {**by_stem(row["key"] for row in rows), **by_stem(latest_keys)}
    return [row for row in rows if plugins_of(row["key"]) <= {*used, *newest.values()}]


def current_rows(table: str) -> list[Row]:
    """Like rows_of(), but the result may be empty.

    A sweep with another release, platform or node layout replaces an earlier network only if it
    repeats all of its cells. Otherwise the remaining cells would be ranked without their rivals.
    """
    notes = runs.provenance(table)
    rows = _without_earlier_plugins(runs.load(table), notes.get("keys", ()))
    latest = set(map(id, runs.chosen(rows, notes)))
    kept = set(latest)
    for cells in _comparable(rows):
        own = [cell.row for cell in cells]
        if not latest.isdisjoint(map(id, own)):
            kept.update(map(id, runs.chosen(own, notes)))
    return [row for row in rows if id(row) in kept]


def rows_of(table: str) -> list[Row]:
    """Return the rows that chorale's rankings use from the runs.csv at this path.

    Each row is one line of runs.csv, as a dictionary from column names to strings. The file can
    have several lines for the same algorithm, worker count and conditions, for example after
    repeated sweeps. You then get the line that the latest sweep used for its results, or else the
    newest line.
    """
    rows = current_rows(table)
    if not rows:
        raise Failure(f"{table}: no rows yet, nothing to show: run the sweep")
    return rows


def of_sweeps(tables: list[str]) -> list[Network]:
    """Read the runs.csv files at these paths, and group their rows for ranking.

    The result has one Network for each combination of mode (such as simulated or measured), link or
    cluster, and workload in each file. If there are several files, each Network is named after its
    sweep's folder, or after the file's path if the folders have the same name.
    """
    folders = [os.path.dirname(os.path.abspath(table)) for table in tables]
    names = [os.path.basename(folder) for folder in folders]
    if len(tables) == 1:
        names = [""]
    elif len(set(names)) < len(names):
        names = tables
    networks = []
    for table, name in zip(tables, names):
        networks += group(rows_of(table), name, runs.provenance(table).get("keys", ()))
    return networks


def featured(networks: Iterable[Network], *origins: dict[str, Any]) -> list[Network]:
    """Leave out the simulations that, by their provenance, sweeps have made only for the report."""
    further = {spec for origin in origins for spec in origin.get("only_in_report", ())}
    kept = []
    for network in networks:
        cells = [cell for cell in network.cells if not (cell.simulated and cell.spec in further)]
        if cells:
            kept.append(dataclasses.replace(network, cells=cells))
    return kept


def cells_of(networks: Iterable[Network]) -> list[Cell]:
    return [cell for network in networks for cell in network.cells]


def error_note(networks: Iterable[Network], about_steps: str = STEP_NOTE) -> str:
    """Return the simulator's expected error in words, or "" if nothing is simulated."""
    errors = [cell.prediction_error for cell in cells_of(networks) if cell.simulated and cell.ok]
    if not errors:
        return ""
    percent = 100 * max(errors)
    return f"{about_steps} Simulated times of communication may be wrong by about {percent:.0f} %."


def marks_of(networks: Iterable[Network]) -> dict[str, str]:
    """Return the marks that occur in these networks, with their meanings."""
    cells = [cell for cell in cells_of(networks) if cell.ok]
    used = {cell.mark for cell in cells}
    if any(cell.inexact for cell in cells):
        used.add("*")
    return {mark: meaning for mark, meaning in MARKS.items() if mark in used}
