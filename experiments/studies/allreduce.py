#!/usr/bin/env python3
"""Times allreduce on this machine: chorale versus Open MPI, MPICH and PyTorch's Gloo.

chorale bench times and checks both MPIs and our algorithms with the same loop. Missing libraries
are installed from Debian. To measure the newest ones:
  micromamba create -p build/openmpi -c conda-forge openmpi       # --openmpi=build/openmpi
  python3 -m venv build/env && build/env/bin/pip install torch    # --python=build/env/bin/python
The rows go to DATE.csv. Exits with 1 if a run failed."""

# A run times one system on one network and worker count, at several sizes. Each round repeats all
# runs, and starts with another system. A cell of a table is the median over the rounds, and a
# ratio divides two such medians. This file has the tables first, and then the measurement.

from __future__ import annotations

import bisect
import contextlib
import json
import os
import pathlib
import re
import subprocess
from statistics import median
from typing import Any, Dict, Iterable, Iterator, List, NamedTuple, Sequence

from harness import peers

from chorale._common.errors import Failure
from chorale._common.machine import CORES
from chorale._places import EXPERIMENTS, ROOT
from chorale.lab.experiment import alternate
from chorale.lab.options import COUNTS, FILE, FLAG, SIZES, Option, choice, whole
from chorale.lab.tables import Row, Rows, markdown, size_name, where
from chorale.study.report import joined

K = 1 << 10
M = 1 << 20
F32_BYTES = 4

# These map the values of the column `system` to their headings. Recorded rows hold these values.
# A new system also needs a run in native_systems() or torch_systems(), and a case in command_of().
MPIS = {"openmpi": "Open MPI", "mpich": "MPICH"}
PEERS = {**MPIS, "gloo": "Gloo"}
OURS = {"ordinary": "chorale", "own": "chorale, own memory"}  # The keys are values of --memory.
BARE = {"bare": "bare exchange"}  # It only swaps the bytes, so it is no peer.
EARLIER = {"earlier-ordinary": "earlier chorale", "earlier-own": "earlier, own memory"}
UNDER_TORCH = {"torch-ordinary": "torch: chorale", "torch-own": "torch: chorale, own"}
SYSTEMS = (*PEERS, *OURS, *BARE)  # the choices of --systems

NETWORKS = {"shm": "In shared memory", "tcp": "Over TCP on 127.0.0.1"}
NETWORK_PHRASES = {"shm": "in shared memory", "tcp": "over TCP"}
PLACEMENTS = {"false": "out of place", "true": "in place"}  # by the column `in_place`

# Sizes fall into classes, and all sizes of a class get the same number of timed calls. A limit is
# the largest size of its class. The last class has no limit.
IDLE_CLASS_LIMITS = (4 * K, M)
IDLE_CALLS = (5000, 200, 8)
# Beside a busy process, each size must run for many time slices.
BUSY_CLASS_LIMITS = (4 * K, 64 * K, M)
BUSY_CALLS = {"shm": (50_000, 3000, 300, 12), "tcp": (3000, 800, 80, 6)}
SPINNING_CALLS = 3  # With too few cores, MPICH spins, and each call costs several time slices.
BARE_SHM_LARGEST = 8 * K  # In shared memory, bench/bare_exchange.c refuses larger sizes.

DEBIAN_MPIS = {"openmpi": ("openmpi-bin", "libopenmpi-dev"), "mpich": ("mpich", "libmpich-dev")}
MPI_VERSIONS = {  # These patterns find the number in the output of `mpiexec --version`.
    "openmpi": r"^mpiexec\S* \(Open(?: MPI|RTE)\) (\S+)",
    "mpich": r"^ *Version: *(\S+)",
}
OPENMPI_OVER_TCP = "--mca pml ob1 --mca btl tcp,self --mca btl_tcp_if_include lo".split()
MPICH_OVER_TCP = (
    "MPIR_CVAR_NOLOCAL=1 UCX_TLS=tcp,self UCX_NET_DEVICES=lo FI_PROVIDER=tcp FI_TCP_IFACE=lo"
).split()


# ---- The tables ----


class Point(NamedTuple):
    """One line of a table."""

    workers: int
    size: int


class RatioColumn(NamedTuple):
    """A column that divides the time of `system` by that of the fastest of `references`."""

    heading: str
    system: str
    references: Sequence[str]
    marks_losses: bool = True


Times = Dict[str, List[float]]  # each system's microseconds in each round
Cells = Dict[Point, Times]


def belongs_to_table(row: Row, network: str, in_place: str) -> bool:
    if not row.get("bytes"):
        return False
    if row["system"] == "gloo":  # It runs only over tcp and in place, and appears in every table.
        return True
    # A run that failed has no placement, and appears under both.
    return row["network"] == network and row["in_place"] in ("", in_place)


def cells_of(rows: Rows, network: str, in_place: str) -> Cells:
    """Collect the times of one table. A system whose runs all failed gets an empty list."""
    cells: Cells = {}
    for row in rows:
        if not belongs_to_table(row, network, in_place):
            continue
        times = cells.setdefault(Point(int(row["workers"]), int(row["bytes"])), {})
        rounds = times.setdefault(row["system"], [])
        if not row["reason"]:
            rounds.append(float(row["time_us"]))
    return dict(sorted(cells.items()))


def best_median(times: Times, systems: Iterable[str]) -> float | None:
    return min((median(times[name]) for name in systems if times.get(name)), default=None)


def ratio(times: Times, ours: Iterable[str], theirs: Iterable[str]) -> float | None:
    """Divide the best median of our systems by the best of theirs. None if a side has no time."""
    our_best = best_median(times, ours)
    their_best = best_median(times, theirs)
    if not our_best or not their_best:
        return None
    return round(our_best / their_best, 2)


def ratio_text(value: float | None, marks_losses: bool = True) -> str:
    if value is None:
        return "-"
    if marks_losses and value > 1:
        return f"**{value:.2f}**"
    return f"{value:.2f}"


def table_lines(
    cells: Cells, systems: Iterable[str], ratios: Sequence[RatioColumn]
) -> Iterator[list[Any]]:
    """Yield each point's workers, its size, the times of these systems, and these ratios."""
    for point, times in cells.items():
        line = [point.workers, size_name(point.size)]
        for system in systems:
            line.append(peers.median_cell(times.get(system, [])))
        for column in ratios:
            value = ratio(times, [column.system], column.references)
            line.append(ratio_text(value, column.marks_losses))
        yield line


def busy_processes_text(rows: Rows) -> str:
    """Return a text such as "2 busy processes", or "" for an idle machine."""
    count = int(rows[0].get("busy") or 0)
    if count == 0:
        return ""
    return "1 busy process" if count == 1 else f"{count} busy processes"


def legend(rows: Rows) -> str:
    systems = {row["system"] for row in rows}
    sentences = [
        "Times are microseconds per allreduce of float32 values, and every result is checked.",
        "chorale chooses its algorithm with `auto`, and uses buffers from `malloc()`.",
    ]
    if "own" in systems:
        sentences.append('In the columns "own memory", the buffers come from `chorale_alloc()`.')
    if "bare" in systems:
        sentences.append(
            'In the "bare exchange", two processes only swap the bytes, without a library or a sum.'
        )
    sentences.append("A ratio below 1 means that chorale is faster.")
    if systems & set(EARLIER):
        sentences.append(
            "A ratio is **bold** where another library or the earlier chorale is faster."
        )
    else:
        sentences.append("A ratio is **bold** where another library is faster.")
    busy = busy_processes_text(rows)
    if busy:
        sentences.append(f"The workers share the machine with {busy}.")
    return " ".join(sentences) + "\n"


def our_systems(measured: set[str]) -> dict[str, str]:
    """Return the heading of each measured system that is this chorale."""
    return {name: heading for name, heading in OURS.items() if name in measured}


def ratio_columns(measured: set[str], network: str) -> list[RatioColumn]:
    columns = []
    if measured & set(PEERS):
        for name, heading in our_systems(measured).items():
            columns.append(RatioColumn(f"{heading} ÷ fastest other", name, list(PEERS)))
    for name, heading in OURS.items():
        if f"earlier-{name}" in measured:
            columns.append(RatioColumn(f"{heading} ÷ earlier", name, [f"earlier-{name}"]))
    if network == "tcp" and "bare" in measured:
        columns.append(RatioColumn("chorale ÷ bare", "ordinary", ["bare"], marks_losses=False))
    return columns


def comparison(rows: Rows, network: str, in_place: str) -> str:
    """Return the table of one network and placement, or "" if chorale did not run there."""
    cells = cells_of(rows, network, in_place)
    measured: set[str] = set()
    for times in cells.values():
        measured.update(times)
    ours = our_systems(measured)
    if not ours:
        return ""
    headings = {**BARE, **PEERS, **EARLIER, **ours}
    shown = [name for name in headings if name in measured]
    ratios = ratio_columns(measured, network)
    head = ["workers", "bytes"]
    head += [headings[name] for name in shown]
    head += [column.heading for column in ratios]
    title = f"\n### {NETWORKS[network]}, {PLACEMENTS[in_place]}\n\n"
    table = markdown(head, table_lines(cells, shown, ratios), texts=0)
    return title + table


def comparisons(rows: Rows) -> str:
    """Return the tables of a measurement without --pytorch."""
    text = legend(rows)
    for in_place in PLACEMENTS:
        for network in NETWORKS:
            text += comparison(rows, network, in_place)
    return peers.framed(rows, text)


def under_pytorch(rows: Rows) -> str:
    """Return the table of a measurement with --pytorch."""
    headings = {
        **MPIS,
        "ordinary": "chorale",
        "own": "chorale, own",
        "gloo": "torch: Gloo",
        **UNDER_TORCH,
    }
    ratios = [
        RatioColumn("torch: chorale ÷ Gloo", "torch-ordinary", ["gloo"]),
        RatioColumn("own ÷ Gloo", "torch-own", ["gloo"]),
    ]
    lines = []
    for operation in "allreduce", "DDP step":
        # chorale bench prints no operation, because it times only the allreduce.
        selected = [row for row in rows if (row.get("operation") or "allreduce") == operation]
        cells = cells_of(selected, network="shm", in_place="true")
        lines += [[operation, *line] for line in table_lines(cells, headings, ratios)]
    head = ["operation", "workers", "bytes", *headings.values()]
    head += [column.heading for column in ratios]
    or_step = ", or per training step" if any(line[0] == "DDP step" for line in lines) else ""
    text = (
        f"Times are microseconds per in-place allreduce of float32 values{or_step}, and every "
        "result is checked. Gloo uses TCP, and the other libraries use shared memory. chorale "
        "chooses its algorithm with `auto`. A ratio is **bold** where Gloo is faster than "
        "chorale.\n\n"
        'The columns that begin with "torch" time calls through `torch.distributed`, without '
        "refilling the input between calls. The other times are for calls from C. In the columns "
        'marked "own", the buffers come from chorale\'s own allocator, `chorale_alloc()`.\n\n'
    )
    return peers.framed(rows, text + markdown(head, lines))


def is_under_pytorch(rows: Rows) -> bool:
    return any(row["system"] in UNDER_TORCH for row in rows)


def is_crowded(rows: Rows) -> bool:
    """Return whether the workers share their cores, with each other or with busy processes."""
    lacks_cores = any(int(row["workers"]) > int(row["cores"]) for row in rows)
    return lacks_cores or bool(busy_processes_text(rows))


def short_table(rows: Rows, network: str, in_place: str, ours: str, others: dict[str, str]) -> str:
    """Return the manual's table, which compares one of our systems with these others."""
    allreduces = [row for row in rows if row.get("operation") != "DDP step"]
    cells = cells_of(allreduces, network, in_place)
    measured = {name: heading for name, heading in others.items() if where(rows, system=name)}
    to_fastest = RatioColumn("chorale ÷ fastest other", ours, list(measured))
    head = ["workers", "bytes", *(f"{name}, µs" for name in [*measured.values(), "chorale"])]
    lines = table_lines(cells, [*measured, ours], [to_fastest])
    shown = [row for row in rows if row["system"] in (*measured, ours)]
    return peers.framed(shown, markdown([*head, to_fastest.heading], lines, texts=0))


def ratios_to_mpi(rows: Rows, networks: Sequence[str]) -> list[tuple[Point, float]]:
    """Divide chorale's time in ordinary memory by the best MPI's, in every table."""
    ratios = []
    for network in networks:
        for in_place in PLACEMENTS:
            for point, times in cells_of(rows, network, in_place).items():
                value = ratio(times, ["ordinary"], MPIS)
                if value is not None:
                    ratios.append((point, value))
    return ratios


class AgainstMpi(NamedTuple):
    """The range of chorale's time divided by the fastest MPI's, and what the range covers."""

    least: float
    most: float
    networks: list[str]  # keys of NETWORKS
    workers: str
    sizes: str

    @property
    def networks_text(self) -> str:
        return " and ".join(NETWORK_PHRASES[network] for network in self.networks)


def size_text(size: int) -> str:
    """Spell bytes for a sentence, as in "8 bytes" or "64 MiB"."""
    name = size_name(size)
    return f"{name} bytes" if name.isdecimal() else f"{name[:-1]} {name[-1]}iB"


def against_mpi(rows: Rows) -> AgainstMpi | None:
    """Return None unless both chorale and an MPI have a time."""
    our_networks = {row["network"] for row in rows if row["system"] in OURS}
    networks = [network for network in NETWORKS if network in our_networks]
    compared = ratios_to_mpi(rows, networks)
    if not compared:
        return None
    workers = sorted({point.workers for point, _ in compared})
    sizes = [point.size for point, _ in compared]
    ratios = [value for _, value in compared]
    return AgainstMpi(
        least=min(ratios),
        most=max(ratios),
        networks=networks,
        workers=joined([str(count) for count in workers]),
        sizes=f"{size_text(min(sizes))} to {size_text(max(sizes))}",
    )


# ---- The measurement ----


class Run(NamedTuple):
    """One command, which times several sizes."""

    system: str
    network: str
    workers: int
    sizes: list[int]

    def is_possible(self) -> bool:
        if self.system == "mpich":
            hangs = self.network == "tcp" and self.workers > CORES
            return not hangs
        if self.system == "bare":
            sizes_fit = self.network == "tcp" or max(self.sizes) <= BARE_SHM_LARGEST
            return self.workers == 2 and sizes_fit
        return True

    def size_list(self) -> str:
        return ",".join(map(str, self.sizes))


def warmup_calls(timed_calls: int) -> int:
    return timed_calls // 10 + 1


@contextlib.contextmanager
def busy_processes(count: int, seconds: int) -> Iterator[None]:
    """Run endless loops. Each also ends by itself, after `seconds` or with this process."""
    loop = f"while kill -0 {os.getpid()}; do :; done"
    command = ["timeout", "--foreground", str(seconds), "sh", "-c", loop]
    with contextlib.ExitStack() as stack:
        for _ in range(count):
            process = stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL))
            stack.callback(process.terminate)
        yield


def is_program(path: str) -> bool:
    return os.path.isfile(path) and os.access(path, os.X_OK)


class Allreduce(peers.Comparison):
    options = (
        Option(
            "rounds",
            None,
            "repetitions; each starts with another system (default 3)",
            whole(1, 9999),
        ),
        Option("workers", None, "worker counts (default 2,4)", COUNTS),
        Option(
            "sizes",
            None,
            "bytes per vector (default 8,64,512,4K,16K,64K,256K,1M,4M,16M,64M)",
            SIZES,
        ),
        Option(
            "networks",
            None,
            "networks to measure (default shm,tcp)",
            choice("shm", "tcp", "shm,tcp", "tcp,shm"),
        ),
        Option(
            "calls",
            None,
            "timed calls per size (default: 8 to 5000, by size; more with --busy)",
            whole(1, 9999999),
        ),
        Option(
            "in-place",
            None,
            "calls to measure (default no); Gloo's are always in place",
            choice("no", "only", "both"),
        ),
        Option("systems", None, f"systems to measure (default {','.join(SYSTEMS)})"),
        Option("earlier", None, "another chorale to measure, such as the previous release", FILE),
        Option(
            "busy", "0", "busy processes that run at the same time as the workers", whole(0, 1024)
        ),
        Option("quick", None, "one round, 2 workers and five sizes, unless given", FLAG),
        Option(
            "pytorch",
            None,
            "add chorale under PyTorch, in place and in shared memory; 5 rounds, 2 workers and "
            "sizes up to DDP's bucket of 25M, unless given",
            FLAG,
        ),
        Option("no-ddp", None, "leave out the DDP step of --pytorch", FLAG),
        Option("openmpi", None, "folder in which Open MPI is installed (default: Debian's)"),
        Option("mpich", None, "folder in which MPICH is installed (default: Debian's)"),
        peers.PYTHON,
    )
    patience_s = 300

    # prepare() sets these.
    systems: Sequence[str]  # those of --systems
    versions: dict[str, str]  # of each system that is not this chorale
    launchers: dict[str, list[Any]]  # the arguments of `env` that start each MPI
    bare_program: pathlib.Path
    torch: str  # the interpreter, if a run needs one

    @property
    def section(self) -> str:
        if self.args.pytorch:
            return "pytorch"
        if self.args.busy:
            return "allreduce-busy"
        if min(self.args.workers) > 2:
            return "allreduce-workers"
        return f"allreduce-{self.args.networks}"

    def prepare(self) -> None:
        self.set_defaults()
        self.systems = SYSTEMS
        if self.args.systems:
            self.systems = self.args.systems.replace(",", " ").split()
        self.check_options()
        self.install(*self.debian_packages())
        self.rows_file = f"{self.started}.csv"
        self.bare_program = self.program.parent / "experiments/bench_bare_exchange"
        self.versions = {}
        self.launchers = {}
        for mpi in MPIS:
            if mpi in self.systems:
                self.prepare_mpi(mpi)
        if self.args.earlier:
            self.args["earlier"] = os.path.abspath(self.args.earlier)
            version = f"earlier chorale {self.earlier_version()}"
            self.versions.update(dict.fromkeys(EARLIER, version))
        if self.needs_torch():
            self.torch = self.python("torch")
            version = self.output(self.torch, "-c", "import torch; print(torch.__version__)")
            self.versions["gloo"] = f"Gloo of PyTorch {version.strip()}"

    def set_defaults(self) -> None:
        """An option keeps the first value that it gets. The help texts state these values too."""
        if self.args.quick:
            self.default(rounds=1, workers=[2], sizes=[8, 4 * K, 64 * K, M, 16 * M])
        if self.args.pytorch:
            if self.args.networks or self.args.in_place:
                self.command.refuse(
                    "--pytorch measures in place and in shared memory: "
                    "omit --networks and --in-place"
                )
            self.default(rounds=5, workers=[2], sizes=[8, 4 * K, 64 * K, M, 25 * M], networks="shm")
            self.default(**{"in-place": "only"})
        sizes = [8, 64, 512, 4 * K, 16 * K, 64 * K, 256 * K, M, 4 * M, 16 * M, 64 * M]
        self.default(rounds=3, workers=[2, 4], sizes=sizes, networks="shm,tcp")
        self.default(**{"in-place": "no"})

    def check_options(self) -> None:
        args = self.args
        refuse = self.command.refuse
        unknown_systems = set(self.systems) - set(SYSTEMS)
        if unknown_systems or "ordinary" not in self.systems:
            refuse(
                f"--systems={args.systems}: list `ordinary` and any others of {', '.join(SYSTEMS)}"
            )
        if args.earlier and not is_program(args.earlier):
            refuse(
                f"--earlier={args.earlier}: no such program: "
                "name the file `chorale` of another build"
            )
        if args.busy and args.pytorch:
            refuse("--pytorch measures on an idle machine: omit --busy")
        section_names_two_networks = self.section in ("allreduce-shm,tcp", "allreduce-tcp,shm")
        if args.record and section_names_two_networks:
            refuse("--record writes one network's section: add --networks=shm or tcp")
        if any(size == 0 or size % F32_BYTES != 0 for size in args.sizes):
            refuse("--sizes: elements are f32: use positive multiples of 4")
        for mpi in MPIS:
            prefix = args[mpi]
            if not prefix:
                continue
            if not is_program(f"{prefix}/bin/mpicc") or not is_program(f"{prefix}/bin/mpiexec"):
                refuse(
                    f"--{mpi}={prefix}: no bin/mpicc and bin/mpiexec there: "
                    "name the folder in which that MPI is installed"
                )

    def debian_packages(self) -> list[str]:
        """Return the packages of the peers for which no option names an installation."""
        packages: list[str] = []
        for mpi in MPIS:
            if mpi in self.systems and not self.args[mpi]:
                packages += DEBIAN_MPIS[mpi]
        may_need_torch = self.args.pytorch or "gloo" in self.systems
        if may_need_torch and not self.args.python:
            packages.append("python3-torch")
        return packages

    def needs_torch(self) -> bool:
        gloo_runs = "gloo" in self.systems and "tcp" in self.args.networks
        return self.args.pytorch or gloo_runs

    def earlier_version(self) -> str:
        """Return the release and the commit of --earlier."""
        # The exit code does not matter, because any other check of `doctor` may fail.
        printed = self.attempt(self.args.earlier, "doctor", "--local", "--json").stdout
        try:
            report = json.loads(printed)
            return f"{report['version']}, {report['commit'][:7]}"
        except (ValueError, KeyError):
            return "of unknown version"

    def prepare_mpi(self, mpi: str) -> None:
        """Find an MPI's launcher and its version."""
        if not self.args[mpi]:
            debian_launcher = f"mpiexec.{mpi}"
            self.versions[mpi] = self.mpi_version(mpi, debian_launcher)
            self.launchers[mpi] = [debian_launcher]
            return
        prefix = pathlib.Path(self.args[mpi]).resolve()
        launcher = str(prefix / "bin/mpiexec")
        self.versions[mpi] = self.mpi_version(mpi, launcher)
        self.build_module(mpi, prefix)
        self.launchers[mpi] = [f"CHORALE_MODULES={self.out}", launcher]

    def mpi_version(self, mpi: str, launcher: str) -> str:
        printed = self.attempt(launcher, "--version").stdout
        number = re.search(MPI_VERSIONS[mpi], printed, re.MULTILINE)
        if not number:
            raise Failure(f"{launcher} is not the launcher of {MPIS[mpi]}: correct --{mpi}")
        return f"{MPIS[mpi]} {number[1]}"

    def build_module(self, mpi: str, prefix: pathlib.Path) -> None:
        """Build chorale's module for this MPI. The program's own module loads another one."""
        compiler = os.environ.get("CC", "cc")
        self.output(
            prefix / "bin/mpicc",
            "-O2",
            "-shared",
            "-fPIC",
            f"-I{ROOT}",
            ROOT / "comm/modules/mpi.c",
            self.program.parent / "base/libchorale_base.a",
            "-lm",
            f"-Wl,-Bsymbolic,--no-undefined,-rpath,{prefix}/lib",
            "-o",
            self.out / f"chorale-external-{mpi}.so",
            OMPI_CC=compiler,
            MPICH_CC=compiler,
        )

    def size_class(self, size: int) -> int:
        """Return the index of this size into IDLE_CALLS or BUSY_CALLS."""
        limits = BUSY_CLASS_LIMITS if self.args.busy else IDLE_CLASS_LIMITS
        return bisect.bisect_left(limits, size)

    def native_systems(self) -> list[tuple[str, str]]:
        """Return the system and the network of each run that needs no torch."""
        networks = self.args.networks.split(",")
        possible = []
        if "shm" in networks:
            possible += [(system, "shm") for system in (*MPIS, *OURS)]
        if "tcp" in networks:
            possible += [(system, "tcp") for system in (*MPIS, "ordinary")]
        if self.bare_program.exists() and self.args.in_place != "only":
            possible += [("bare", network) for network in networks]
        chosen = [(system, network) for system, network in possible if system in self.systems]
        if not self.args.earlier:
            return chosen
        earlier = [(f"earlier-{system}", network) for system, network in chosen if system in OURS]
        return chosen + earlier

    def torch_systems(self) -> list[tuple[str, str]]:
        """Return the system and the network of each run under torch."""
        chosen = []
        if self.needs_torch() and "gloo" in self.systems:
            chosen.append(("gloo", "tcp"))
        if self.args.pytorch:
            chosen += [(system, "shm") for system in UNDER_TORCH]
        return chosen

    def run_groups(self) -> Iterator[list[Run]]:
        """Yield the groups of runs that differ only in system and network, and so take turns."""
        classes: dict[int, list[int]] = {}
        for size in self.args.sizes:
            classes.setdefault(self.size_class(size), []).append(size)
        for workers in self.args.workers:
            for sizes in classes.values():
                yield [Run(*system, workers, sizes) for system in self.native_systems()]
            # Importing torch is slow, so one run times all sizes.
            yield [Run(*system, workers, self.args.sizes) for system in self.torch_systems()]

    def cases(self) -> Iterator[Row]:
        for number, run in alternate(self.args.rounds, *self.run_groups()):
            if run.is_possible():
                yield {
                    "round": number,
                    "system": run.system,
                    "network": run.network,
                    "workers": run.workers,
                    "bytes": run.sizes,
                }

    def timed_calls(self, run: Run) -> int:
        if self.args.calls:
            return self.args.calls
        calls_by_class = BUSY_CALLS[run.network] if self.args.busy else IDLE_CALLS
        # run_groups() gives a run sizes of one class. Only a run under torch has several classes.
        calls = calls_by_class[self.size_class(run.sizes[0])]
        lacks_cores = run.workers > CORES
        if run.system == "mpich" and lacks_cores:
            return SPINNING_CALLS
        if lacks_cores:  # Each call is slower, so fewer calls fill the same time.
            return calls // 5 + 4
        return calls

    def bench_arguments(self, run: Run, calls: int) -> list[str]:
        """Return the arguments that chorale and the MPIs share."""
        return [
            "bench",
            f"--iters={calls}",
            f"--warmup={warmup_calls(calls)}",
            f"--in-place={self.args.in_place}",
            "--check",
            "--format=csv",
            f"--sizes={run.size_list()}",
        ]

    def chorale_command(self, run: Run, calls: int) -> list[Any]:
        executable = self.program
        memory = run.system
        if run.system in EARLIER:
            executable = self.args.earlier
            memory = run.system[len("earlier-") :]
        return [
            executable,
            *self.bench_arguments(run, calls),
            "--allreduce=auto",
            f"--memory={memory}",
            f"--transport={run.network}",
            f"--workers={run.workers}",
        ]

    def mpi_command(self, run: Run, calls: int) -> list[Any]:
        # MPICH's workers have their own sessions, so only this variable ends them in time.
        variables = [f"MPIEXEC_TIMEOUT={self.patience_s - 10}"]
        flags = []
        if run.system == "openmpi":
            flags.append("--oversubscribe")
            if os.geteuid() == 0:
                flags.append("--allow-run-as-root")
            if run.network == "tcp":
                flags += OPENMPI_OVER_TCP
        else:
            if run.workers <= CORES:  # Open MPI and chorale bind by default.
                flags += ["-bind-to", "core"]
            if run.network == "tcp":
                variables += MPICH_OVER_TCP
        launch = ["env", *variables, *self.launchers[run.system], *flags, "-n", run.workers]
        bench = [self.program, *self.bench_arguments(run, calls)]
        return [*launch, *bench, "--allreduce=mpi", "--memory=ordinary"]

    def torch_command(self, run: Run, calls: int) -> list[Any]:
        command = [
            self.torch,
            EXPERIMENTS / "bench/torch_allreduce.py",
            f"--system={run.system}",
            f"--workers={run.workers}",
            f"--sizes={run.size_list()}",
            f"--calls={calls}",
            f"--warmup={warmup_calls(calls)}",
            "--seconds=0.2",
        ]
        if self.args.pytorch and not self.args.no_ddp:
            command.append("--ddp")
        return command

    def command_of(self, run: Run, calls: int) -> list[Any]:
        """Return the command that prints this run's rows as CSV."""
        if run.system == "bare":
            return [self.bare_program, run.network, run.size_list(), calls, warmup_calls(calls)]
        if run.system in OURS or run.system in EARLIER:
            return self.chorale_command(run, calls)
        if run.system in MPIS:
            return self.mpi_command(run, calls)
        assert run.system == "gloo" or run.system in UNDER_TORCH, run.system
        return self.torch_command(run, calls)

    def measure(
        self, round: int, system: str, network: str, workers: int, bytes: list[int]
    ) -> Rows:
        run = Run(system, network, workers, sizes=bytes)
        calls = self.timed_calls(run)
        with busy_processes(self.args.busy, self.patience_s):
            done = self.attempt(*self.command_of(run, calls), **peers.KEEP_FREED_MEMORY)
        rows = self.rows_of(
            done.stdout,
            done.returncode,
            run.sizes,
            round=round,
            system=system,
            network=network,
            workers=workers,
            cores=CORES,
            calls=calls,
            version=self.versions.get(system, f"chorale {self.commit}"),
        )
        if self.args.busy:
            return [{**row, "busy": self.args.busy} for row in rows]
        return rows

    @staticmethod
    def table(rows: Rows) -> str:
        if is_under_pytorch(rows):
            return under_pytorch(rows)
        return comparisons(rows)

    @classmethod
    def excerpt(cls, rows: Rows) -> str:
        if is_under_pytorch(rows):
            return short_table(rows, "shm", "true", "torch-ordinary", {"gloo": PEERS["gloo"]})
        found = against_mpi(rows)
        if found and is_crowded(rows):
            return (
                f"With {found.workers} workers {found.networks_text}, and buffers of "
                f"{found.sizes}, chorale takes {found.least:.2f} to {found.most:.2f} times as "
                "long as the faster of Open MPI and MPICH.\n"
            )
        network = where(rows, system="ordinary")[0]["network"]
        return short_table(rows, network, "false", "ordinary", PEERS)

    @staticmethod
    def highlight(rows: Rows) -> str:
        found = against_mpi(rows)
        if not found or is_crowded(rows) or is_under_pytorch(rows):
            return ""
        if found.networks != ["shm"]:  # One idle network suffices for the README.
            return ""
        return (
            f"On an idle host, an allreduce of {found.workers} workers {found.networks_text} takes "
            f"{found.least:.2f} to {found.most:.2f} times as long as with the faster of Open MPI "
            "and MPICH"
        )


if __name__ == "__main__":
    Allreduce.main()
