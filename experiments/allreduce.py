#!/usr/bin/env python3
"""Times allreduce on this machine: chorale beside Open MPI, MPICH and PyTorch's Gloo.

chorale bench times and checks both MPIs and our algorithms with the same loop. Missing peers are
installed from Debian. To measure the newest ones:
  micromamba create -p build/openmpi -c conda-forge openmpi       # --openmpi=build/openmpi
  python3 -m venv build/env && build/env/bin/pip install torch    # --python=build/env/bin/python
The rows go to DATE.csv. Exits with 1 if a run failed."""

from __future__ import annotations

import contextlib
import os
import pathlib
import re
import subprocess
from statistics import median
from typing import Any, Dict, Iterator, List, Sequence, Tuple

from chorale._places import EXPERIMENTS, ROOT
from chorale.lab import peers
from chorale.lab.experiment import Failure, alternate
from chorale.lab.machine import CORES
from chorale.lab.options import COUNTS, FILE, FLAG, SIZES, Option, choice, whole
from chorale.lab.tables import Row, Rows, markdown, size_name
from chorale.lab.verdicts import joined

K, M = 1 << 10, 1 << 20
MPIS = {"openmpi": "Open MPI", "mpich": "MPICH"}
PEERS = {**MPIS, "gloo": "Gloo"}
OURS = {"ordinary": "chorale", "own": "chorale, own memory"}
LIMITS = {"bare": "bare exchange"}  # shown, but not compared
EARLIER = {
    "earlier-ordinary": "earlier chorale",
    "earlier-own": "earlier, own memory",
}  # the program of --earlier
SYSTEMS = (*PEERS, *OURS, *LIMITS)
# Beside a busy process, each size must run for many time slices. These are the calls up to 4K, 64K, 1M, and above.
BUSY_CALLS = {"shm": (50_000, 3000, 300, 12), "tcp": (3000, 800, 80, 6)}
NETWORKS = {"shm": "In shared memory", "tcp": "Over tcp on 127.0.0.1"}
Times = Dict[str, List[float]]  # each system's microseconds in each round
Cells = Dict[Tuple[int, int], Times]  # by workers and bytes


def cells_of(rows: Rows, network: str, in_place: str) -> Cells:
    """Gloo is over tcp and in place only, and appears in every table."""
    cells: Cells = {}
    for row in rows:
        if row.get("bytes") and (
            row["system"] == "gloo"
            or (row["network"], row["in_place"] or in_place) == (network, in_place)
        ):
            times = cells.setdefault((int(row["workers"]), int(row["bytes"])), {}).setdefault(
                row["system"], []
            )
            times += [] if row["reason"] else [float(row["time_us"])]
    return dict(sorted(cells.items()))


def ratio(times: Times, ours: Sequence[str], theirs: Sequence[str] = tuple(PEERS)) -> float | None:
    """Return the best median of our systems, divided by the best of theirs."""
    mine, best = (
        min((median(times[name]) for name in names if times.get(name)), default=0)
        for names in (ours, theirs)
    )
    return round(mine / best, 2) if mine and best else None


def marked(value: float | None, bold: bool = True) -> str:
    return "-" if value is None else f"**{value:.2f}**" if bold and value > 1 else f"{value:.2f}"


@contextlib.contextmanager
def busy_processes(count: int, seconds: int) -> Iterator[None]:
    """Each loop also ends by itself, after `seconds` or with this process."""
    loop = [
        "timeout",
        "--foreground",
        str(seconds),
        "sh",
        "-c",
        f"while kill -0 {os.getpid()}; do :; done",
    ]
    with contextlib.ExitStack() as stack:
        for _ in range(count):
            stack.callback(
                stack.enter_context(subprocess.Popen(loop, stderr=subprocess.DEVNULL)).terminate
            )
        yield


def neighbours(rows: Rows) -> str:
    count = int(rows[0].get("busy") or 0)
    return f"{count} busy process{'es' * (count > 1)}" if count else ""


def comparisons(rows: Rows, causes: Sequence[Row] = ()) -> str:
    text = (
        "Times are µs per call of an f32 sum; every element is checked. chorale uses `auto`, in ordinary memory (malloc) "
        "or its own (comm_alloc). **Bold**: slower than the best peer."
    )
    if any(row["system"] in EARLIER for row in rows):
        text = text[:-1] + ", or than the earlier chorale."
    if any(row["system"] in LIMITS for row in rows):
        text += (
            " In the bare exchange, two processes only swap the bytes, without a library or a sum."
        )
    text += (
        f" The workers share the machine with {neighbours(rows)}.\n" if neighbours(rows) else "\n"
    )
    for in_place, how in ("false", "out of place"), ("true", "in place"):
        for network, title in NETWORKS.items():
            cells = cells_of(rows, network, in_place)
            found = {system for times in cells.values() for system in times}
            # The rows of the first release name an algorithm as their system.
            others = sorted(
                name for name in found - {*SYSTEMS, *EARLIER} if not name.startswith("torch-")
            )
            ours = {name: OURS.get(name, name) for name in (*OURS, *others) if name in found}
            shown = {
                name: heading
                for name, heading in {**LIMITS, **PEERS, **EARLIER, **ours}.items()
                if name in found
            }
            ratios = {
                f"{heading} ÷ best peer": (name, list(PEERS))
                for name, heading in ours.items()
                if found & set(PEERS)
            }
            ratios.update(
                {
                    f"{OURS[name]} ÷ earlier": (name, [f"earlier-{name}"])
                    for name in OURS
                    if f"earlier-{name}" in found
                }
            )
            if ours and network == "tcp" and "bare" in found:
                ratios["chorale ÷ bare"] = "ordinary", ["bare"]
            if ours:
                text += f"\n### {title}, {how}\n\n" + markdown(
                    ["workers", "bytes", *shown.values(), *ratios],
                    (
                        [
                            workers,
                            size_name(size),
                            *(peers.spread(times.get(name, [])) for name in shown),
                            *(
                                marked(ratio(times, [name], theirs), bold=theirs != ["bare"])
                                for name, theirs in ratios.values()
                            ),
                        ]
                        for (workers, size), times in cells.items()
                    ),
                    texts=0,
                )
            known = [
                f"- {workers} workers, {size_name(size)}: {cause['cause']} ({cause['date']})\n"
                for (workers, size), times in cells.items()
                if (ratio(times, list(ours)) or 0) > 1
                for cause in causes
                if cause["network"] == network
                and cause["workers"] in ("any", workers)
                and cause["from"] <= size <= cause["to"]
            ]
            text += "\nKnown causes where chorale is slower:\n\n" + "".join(known) if known else ""
    return peers.framed(rows, text)


def under_pytorch(rows: Rows) -> str:
    shown = {
        **MPIS,
        "ordinary": "chorale",
        "own": "chorale, own",
        "gloo": "torch: Gloo",
        "torch-ordinary": "torch: chorale",
        "torch-own": "torch: chorale, own",
    }
    lines = []
    for operation in "allreduce", "DDP step":
        cells = cells_of(
            [row for row in rows if (row.get("operation") or "allreduce") == operation],
            "shm",
            "true",
        )
        lines += [
            [
                operation,
                workers,
                size_name(size),
                *(peers.spread(times.get(name, [])) for name in shown),
                *(
                    marked(ratio(times, [name], ["gloo"]))
                    for name in ("torch-ordinary", "torch-own")
                ),
            ]
            for (workers, size), times in cells.items()
        ]
    return peers.framed(
        rows,
        (
            "Times are µs per in-place f32 sum or per training step; every element is checked. chorale uses `auto`, in ordinary "
            "memory or its own. Gloo uses tcp; the others use shared memory. The torch columns call torch.distributed and do not "
            "rewrite the input between sums. **Bold**: slower than Gloo.\n\n"
        )
        + markdown(
            [
                "operation",
                "workers",
                "bytes",
                *shown.values(),
                "torch: chorale ÷ Gloo",
                "own ÷ Gloo",
            ],
            lines,
        ),
    )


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
        Option("busy", "0", "busy processes that run beside the workers", whole(0, 1024)),
        Option("quick", None, "one round, 2 workers and five sizes, unless given", FLAG),
        Option(
            "pytorch",
            None,
            "add chorale under PyTorch, in place and in shared memory; 5 rounds, 2 workers and sizes up "
            "to DDP's bucket of 25M, unless given",
            FLAG,
        ),
        Option("no-ddp", None, "leave out the DDP step of --pytorch", FLAG),
        *(
            Option(key, None, f"folder in which {title} is installed (default: Debian's)")
            for key, title in MPIS.items()
        ),
        peers.PYTHON,
    )
    patience_s = 300
    comparisons, under_pytorch = (
        staticmethod(comparisons),
        staticmethod(under_pytorch),
    )  # for peers/table.py

    @property
    def section(self) -> str:
        args = self.args
        kind = "busy" if args.busy else "workers" if min(args.workers) > 2 else args.networks
        return "pytorch" if args.pytorch else f"allreduce-{kind}"

    def prepare(self) -> None:
        args, refuse = self.args, self.command.refuse
        if args.quick:
            self.default(rounds=1, workers=[2], sizes=[8, 4 * K, 64 * K, M, 16 * M])
        if args.pytorch:
            if args.networks or args.in_place:
                refuse(
                    "--pytorch measures in place and in shared memory: omit --networks and --in-place"
                )
            self.default(
                rounds=5,
                workers=[2],
                sizes=[8, 4 * K, 64 * K, M, 25 * M],
                networks="shm",
                **{"in-place": "only"},
            )
        self.default(
            rounds=3,
            workers=[2, 4],
            sizes=[8, 64, 512, *(K << shift for shift in range(2, 17, 2))],
            networks="shm,tcp",
            **{"in-place": "no"},
        )
        self.systems = args.systems.replace(",", " ").split() if args.systems else SYSTEMS
        if set(self.systems) - set(SYSTEMS) or "ordinary" not in self.systems:
            refuse(
                f"--systems={args.systems}: list `ordinary` and any others of {', '.join(SYSTEMS)}"
            )
        if args.earlier and not (os.path.isfile(args.earlier) and os.access(args.earlier, os.X_OK)):
            refuse(
                f"--earlier={args.earlier}: no such program: name the file `chorale` of another build"
            )
        if args.busy and args.pytorch:
            refuse("--pytorch measures on an idle machine: omit --busy")
        if args.record and "," in self.section:
            refuse("--record writes one network's section: add --networks=shm or tcp")
        if any(size % 4 or not size for size in args.sizes):
            refuse("--sizes: elements are f32: use positive multiples of 4")
        for mpi in MPIS:
            if args[mpi] and not all(
                os.access(f"{args[mpi]}/bin/{name}", os.X_OK) for name in ("mpicc", "mpiexec")
            ):
                refuse(
                    f"--{mpi}={args[mpi]}: no bin/mpicc and bin/mpiexec there: name the folder in which that MPI is installed"
                )
        debian = {
            "openmpi": ("openmpi-bin", "libopenmpi-dev"),
            "mpich": ("mpich", "libmpich-dev"),
            "python": ("python3-torch",),
        }
        wanted = {*self.systems, *["python"] * (args.pytorch or "gloo" in self.systems)}
        self.install(
            *(
                name
                for key, names in debian.items()
                if key in wanted and not args[key]
                for name in names
            )
        )
        self.rows_file, self.bare = (
            f"{self.started}.csv",
            self.program.parent / "experiments/bench_bare_exchange",
        )
        self.versions: dict[str, str] = {}
        self.launchers = {mpi: self.launcher(mpi) for mpi in MPIS if mpi in self.systems}
        if args.earlier:
            args["earlier"] = os.path.abspath(args.earlier)
            commit = re.search(
                r'"value": "([\d.]+, \w{7})',
                self.attempt(args.earlier, "doctor", "--local", "--json").stdout,
            )
            self.versions.update(
                dict.fromkeys(
                    EARLIER, f"earlier chorale {commit[1] if commit else 'of unknown version'}"
                )
            )
        if args.pytorch or ("tcp" in args.networks and "gloo" in self.systems):
            self.torch = self.python("torch")
            version = self.output(self.torch, "-c", "import torch; print(torch.__version__)")
            self.versions["gloo"] = f"Gloo of PyTorch {version.strip()}"

    def launcher(self, mpi: str) -> list[Any]:
        """A given MPI gets its own build of chorale's module, because the program's module loads the MPI of its build."""
        prefix = self.args[mpi] and pathlib.Path(self.args[mpi]).resolve()
        launcher = prefix / "bin/mpiexec" if prefix else f"mpiexec.{mpi}"
        pattern = (
            r"^mpiexec\S* \(Open(?: MPI|RTE)\) (\S+)" if mpi == "openmpi" else r"^ *Version: *(\S+)"
        )
        number = re.search(pattern, self.attempt(launcher, "--version").stdout, re.M)
        if not number:
            raise Failure(f"{launcher} is not the launcher of {MPIS[mpi]}: correct --{mpi}")
        self.versions[mpi] = f"{MPIS[mpi]} {number[1]}"
        if not prefix:
            return [launcher]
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
        return [f"CHORALE_MODULES={self.out}", launcher]

    def batch(self, size: int) -> int:
        """One bench measures all sizes of a batch, with the same number of calls."""
        return sum(size > limit for limit in ((4 * K, 64 * K, M) if self.args.busy else (4 * K, M)))

    def calls(self, system: str, network: str, size: int, workers: int) -> int:
        number = (BUSY_CALLS[network] if self.args.busy else (5000, 200, 8))[self.batch(size)]
        if system == "mpich" and workers > CORES:  # It spins, so each call costs time slices.
            return 3
        if system in EARLIER and self.args.busy:  # Up to 0.3.0, each call costs a time slice.
            return min(number, 200)
        return number // 5 + 4 if workers > CORES else number

    def cases(self) -> Iterator[Row]:
        args, networks = self.args, self.args.networks.split(",")
        systems = [(name, "shm") for name in (*MPIS, *OURS) if "shm" in networks]
        systems += [(name, "tcp") for name in (*MPIS, "ordinary") if "tcp" in networks]
        systems += [
            ("bare", network)
            for network in networks
            if self.bare.exists() and args.in_place != "only"
        ]
        systems = [(name, network) for name, network in systems if name in self.systems]
        systems += [
            (f"earlier-{name}", network)
            for name, network in systems
            if name in OURS and args.earlier
        ]
        torch = [("gloo", "tcp")] * ("gloo" in self.versions and "gloo" in self.systems)
        torch += [(f"torch-{name}", "shm") for name in OURS if args.pytorch]
        batches: dict[int, list[int]] = {}
        for size in args.sizes:
            batches.setdefault(self.batch(size), []).append(size)
        runs = [
            *((systems, sizes) for sizes in batches.values()),
            (torch, args.sizes),
        ]  # Importing torch is slow.
        turns = (
            [(*system, workers, sizes) for system in some]
            for workers in args.workers
            for some, sizes in runs
        )
        for number, (system, network, workers, sizes) in alternate(args.rounds, *turns):
            hangs = system == "mpich" and workers > CORES and network == "tcp"
            if not hangs and (
                system != "bare" or (workers == 2 and (network == "tcp" or max(sizes) <= 8 * K))
            ):
                yield {
                    "round": number,
                    "system": system,
                    "network": network,
                    "workers": workers,
                    "bytes": sizes,
                }

    def words(self, system: str, network: str, workers: int, sizes: str, calls: int) -> list[Any]:
        warmup, tcp = calls // 10 + 1, network == "tcp"
        program, system = (
            (self.args.earlier, system.partition("-")[2])
            if system in EARLIER
            else (self.program, system)
        )
        bench = [
            program,
            "bench",
            f"--iters={calls}",
            f"--warmup={warmup}",
            f"--in-place={self.args.in_place}",
            "--check",
            "--format=csv",
            f"--sizes={sizes}",
        ]
        if system == "bare":
            return [self.bare, network, sizes, calls, warmup]
        if system in OURS:
            return [
                *bench,
                "--allreduce=auto",
                f"--memory={system}",
                f"--transport={network}",
                f"--workers={workers}",
            ]
        if system not in MPIS:
            return [
                self.torch,
                EXPERIMENTS / "peers/torch_allreduce.py",
                f"--system={system}",
                f"--workers={workers}",
                f"--sizes={sizes}",
                f"--calls={calls}",
                f"--warmup={warmup}",
                "--seconds=0.2",
                *["--ddp"] * (self.args.pytorch and not self.args.no_ddp),
            ]
        if system == "openmpi":
            variables, flags = "", "--oversubscribe" + " --allow-run-as-root" * (os.geteuid() == 0)
            flags += " --mca pml ob1 --mca btl tcp,self --mca btl_tcp_if_include lo" * tcp
        else:  # Open MPI and chorale bind by default.
            flags = "-bind-to core" * (workers <= CORES)
            variables = (
                "MPIR_CVAR_NOLOCAL=1 UCX_TLS=tcp,self UCX_NET_DEVICES=lo FI_PROVIDER=tcp FI_TCP_IFACE=lo"
                * tcp
            )
        # MPICH's workers have their own sessions, so only MPIEXEC_TIMEOUT ends them.
        return [
            "env",
            f"MPIEXEC_TIMEOUT={self.patience_s - 10}",
            *variables.split(),
            *self.launchers[system],
            *flags.split(),
            "-n",
            workers,
            *bench,
            "--allreduce=mpi",
            "--memory=ordinary",
        ]

    def measure(
        self, round: int, system: str, network: str, workers: int, bytes: list[int]
    ) -> Rows:
        calls = self.args.calls or self.calls(system, network, bytes[0], workers)
        words = self.words(system, network, workers, ",".join(map(str, bytes)), calls)
        with busy_processes(self.args.busy, self.patience_s):
            done = self.attempt(*words, **peers.KEEP_FREED_MEMORY)
        rows = self.rows_of(
            done.stdout,
            done.returncode,
            bytes,
            round=round,
            system=system,
            network=network,
            workers=workers,
            cores=CORES,
            calls=calls,
            version=self.versions.get(system, f"chorale {self.commit}"),
        )
        return [{**row, "busy": self.args.busy} for row in rows] if self.args.busy else rows

    @staticmethod
    def table(rows: Rows) -> str:
        return (
            under_pytorch(rows)
            if any(row["system"].startswith("torch-") for row in rows)
            else comparisons(rows)
        )

    @staticmethod
    def headline(rows: Rows) -> list[tuple[str, str, str]]:
        if any(row["system"].startswith("torch-") for row in rows):
            return []
        networks = [
            name
            for name in NETWORKS
            if any(row["network"] == name and row["system"] in OURS for row in rows)
        ]
        cells = [
            cell
            for name in networks
            for in_place in ("false", "true")
            for cell in cells_of(rows, name, in_place).items()
        ]
        found = {
            (*key, value)
            for key, times in cells
            if (value := ratio(times, ["ordinary"], list(MPIS)))
        }
        if not found:
            return []
        workers, sizes, ratios = (sorted(set(values)) for values in zip(*found))
        where = " and ".join(NETWORKS[name].lower().partition(" on ")[0] for name in networks)
        host = (
            f"{rows[0]['cores']} cores"
            if workers[-1] > int(rows[0]["cores"]) or neighbours(rows)
            else "one host"
        )
        return [
            (
                f"allreduce {where}{neighbours(rows) and ' beside ' + neighbours(rows)}, measured",
                f"{marked(ratios[0])} to {marked(ratios[-1])} of the best MPI's time",
                f"{joined(list(map(str, workers)))} workers on {host}, {size_name(sizes[0])} to {size_name(sizes[-1])} bytes",
            )
        ]


if __name__ == "__main__":
    Allreduce.main()
