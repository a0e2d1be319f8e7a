"""What all cells of one sweep share: its options, its program and files, and its machines."""

from __future__ import annotations

import os
import socket
from typing import Any, Mapping, NamedTuple, Sequence, Type, Union

from chorale._common import emulated, machine
from chorale.results import runs
from chorale.results.cells import SCRIPTS_BACKEND, library_of

from ..command_line import defaults, model_size, scopes
from ..command_line.defaults import Steps
from ..command_line.modes import Mode, of_options
from ..command_line.values import stem
from ..machines.cluster import Cluster
from ..running import AmongPeers, Local
from . import catalogue, connections, dataset, forms, origin, platforms
from .cells import BASELINE_SPEC, Cell
from .entries import Entry
from .platform_links import Links
from .script import Script

Hosts = Union[emulated.Namespaces, emulated.Loopback]


class Copy(NamedTuple):
    """The sweep's copy of a platform or a profile, which the user's edits cannot reach."""

    path: str
    fingerprint: str  # its name and checksum, for keys
    original: str  # the path of the copy that --latency has not changed


def _copy_at(path: str) -> Copy:
    return Copy(path, origin.fingerprint(path), path)


class Settings:
    """Creating the settings copies the program and its input files into `folder`/origin.COPY.

    `cluster` is None if all workers run on this machine. Otherwise no key is valid before
    preflight.check_nodes().
    """

    def __init__(
        self,
        options: Mapping[str, Any],
        entries: Sequence[Entry],
        threads: int,
        folder: str,
        hosts: Type[Hosts] = emulated.Namespaces,
        cluster: Cluster | None = None,
    ) -> None:
        self.options = options
        self.entries = entries
        self.specs = list(dict.fromkeys(entry.spec for entry in entries))
        self.folder = folder

        self.hosts = hosts
        self.cluster = cluster
        self.host = socket.gethostname()
        self.processor: str = machine.processor()["model name"]
        self.cores: int = machine.CORES
        self.threads: int | str = threads  # On a login node, it may be UNKNOWN.
        self.default_connections = connections.AUTO if cluster else "1"

        starts_workers = any(mode.starts_workers for mode in of_options(options))
        self.program = origin.Program(
            os.path.join(folder, origin.COPY), local=cluster is None, with_modules=starts_workers
        )
        self.kinds = {**catalogue.kinds(), SCRIPTS_BACKEND: "external"}
        own_specs = [spec for spec in self.specs if spec != SCRIPTS_BACKEND]
        self.identities = catalogue.identities(self.program.path, own_specs)
        free_specs = [entry.spec for entry in entries if entry.may_choose]
        without_files = [spec for spec in own_specs if spec not in self.identities]
        self.forms = forms.Forms(self.program.path, free_specs, without_files)

        self.platforms = platforms.of_options(options)
        self.links = [Links(platform.source) for platform in self.platforms]
        self.platform_files = [self._copy_platform(index) for index in range(len(self.platforms))]
        self.script: Script | None = None
        if options["script"]:
            host_and_threads = ("", options["threads"]) if cluster else (self.host, threads)
            self.script = Script(options, *host_and_threads)
            path = self.script.profile
            self.profile = Copy(path, self.script.profile_checksum, path)
            self.alone: dict[str, Any] = {"batch": 1, "trained_by": runs.SCRIPT_LAUNCHER}
        else:
            self.profile = self._copy_profile()
            self.alone = origin.alone(self.profile.path)  # one worker's step with the defaults
        # This is the identity of the data set.
        trains = any(mode.trains_model for mode in of_options(options))
        self.data = dataset.identify(options) if trains else ""

    def _copy_platform(self, index: int) -> Copy:
        folder = f"platform-{index + 1}" if index else "platform"
        copy = _copy_at(self.program.keep(folder, self.platforms[index].source, self.links[index]))
        if self.options["latency"] is None:
            return copy
        path = os.path.join(os.path.dirname(copy.path), "latency", os.path.basename(copy.path))
        os.mkdir(os.path.dirname(path))
        with open(path, "w", encoding="utf-8") as file:
            file.write(self.links[index].text(self.options["latency"]))
        return copy._replace(path=path)  # Keys have the latency as a part of its own.

    def _copy_profile(self) -> Copy:
        if model_size.is_given(self.options):
            name = model_size.profile_name(self.options)
            contents = model_size.profile_text(self.options).encode()
        else:
            name = stem(self.options["profile"])
            contents = origin.read_profile(self.options["profile"])
        return _copy_at(self.program.keep_profile(name, contents))

    def use_nodes(self) -> None:
        """Replace the facts about this host by what is known about the cluster's nodes."""
        assert self.cluster is not None
        self.processor = self.cluster.kind
        self.cores = self.cluster.cores
        self.threads = self.options["threads"] or self.cluster.threads()

    # ---- what a cell runs ----

    def scopes(self, cell: Cell) -> set[scopes.Scope]:
        found = {scopes.ALWAYS, *cell.mode.scopes_of_cells(self.options)}
        if cell.mode.is_on_platform:
            found.add(scopes.ON_PLATFORM)
        if cell.link:
            found.add(scopes.EMULATED_HOSTS)
        if self.on_cluster(cell):
            found.add(scopes.CLUSTER)
        return found

    def batch(self, mode: Mode) -> int:
        """Return the batch size of one worker that trains alone."""
        trains_on_gpus = mode.trains and self.options["device"] != "cpu"
        usual = defaults.GPU_BATCH if trains_on_gpus else mode.default_batch
        if self.script:  # Without --batch, a step counts as one sample.
            usual = 0
        return int(self.options["batch"] or usual or self.alone["batch"])

    def batch_of(self, cell: Cell) -> int:
        """Return the batch size per worker."""
        sharing_workers = cell.workers if self.options["scaling"] == "strong" else 1
        return max(1, self.batch(cell.mode) // sharing_workers)

    def steps(self, mode: Mode) -> Steps:
        """Return the steps that were asked for. run_length.py fits them to a method."""
        usual = mode.default_steps(self.options)
        untimed = self.options["timing-skip"]
        timed = self.options["steps"] or usual.timed
        return Steps(usual.untimed if untimed is None else untimed, timed)

    def kind(self, cell: Cell) -> str:
        """Return the kind of the cell's algorithm: `schedule`, `method` or `external`."""
        return self.kinds.get(cell.spec.partition(":")[0], "")

    def chooses(self, cell: Cell) -> bool:
        """True if the sweep chooses the schedule of the cell's method."""
        return cell.workers > 1 and cell.spec in self.forms.open_specs

    def uses_library(self, cell: Cell) -> bool:
        """True if a library such as NCCL exchanges, and chorale's transport is idle."""
        return bool(library_of(cell.spec)) and cell.workers > 1

    def issues_messages(self, cell: Cell) -> bool:
        """True if chorale's own code sends the cell's gradients."""
        return cell.spec != BASELINE_SPEC and not self.uses_library(cell)

    # ---- where a cell runs ----

    def on_cluster(self, cell: Cell) -> bool:
        return self.cluster is not None and cell.mode.starts_workers

    def emulated_hosts(self, cell: Cell) -> Hosts:
        per_node = self.options["gpus-per-node"]
        if cell.link == emulated.UNLIMITED:
            return self.hosts(cell.link, per_node)
        connection_rate = self.options["connection-rate"] or 0.0
        return self.hosts(cell.link, per_node, connection_rate, self.options["round-trip"] or 0.0)

    def launcher(self, cell: Cell) -> Hosts | Cluster | Local | AmongPeers:
        """Return what starts the workers of a real cell."""
        if cell.mode.has_peers:
            return AmongPeers(self.platform_files[cell.platform].path, self.nodes(cell))
        if cell.link and cell.workers > 1:
            return self.emulated_hosts(cell)
        return self.cluster or Local(self.options["gpus-per-node"])

    def node_sizes(self, cell: Cell) -> list[int]:
        """Return the real workers on each node of a real cell."""
        return self.launcher(cell).nodes(cell.workers)

    def nodes(self, cell: Cell) -> str:
        """Return the layout as a value of --nodes, or "" if a platform decides."""
        if not cell.mode.is_on_platform:
            return "+".join(map(str, self.node_sizes(cell)))
        return self.platforms[cell.platform].nodes(cell.workers)

    def layout_words(self, cell: Cell) -> list[str]:
        """Return -n, --platform and --nodes. Emulated hosts keep the sweep's platform here."""
        nodes = [f"--nodes={self.nodes(cell)}"] if self.nodes(cell) else []
        platform = self.platform_files[cell.platform].path
        return ["-n", str(cell.workers), f"--platform={platform}", *nodes]

    def transport(self, cell: Cell) -> str:
        """Training on this host uses libfabric too, where `auto` would take shared memory."""
        is_on_cpu = scopes.CPU_TRAINING in self.scopes(cell) and not self.script
        is_on_one_host = cell.workers > 1 and isinstance(self.launcher(cell), Local)
        return self.options["transport"] or ("tcp" if is_on_cpu and is_on_one_host else "auto")
