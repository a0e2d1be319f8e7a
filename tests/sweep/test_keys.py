"""A key holds all that can change its cell's result, and decides which rows are reused."""

import copy
import itertools
import os
import random
import re
import shutil
import types
from unittest import mock

from chorale._common import emulated
from chorale._common.errors import Failure
from chorale.sweep.command_line.modes import EMULATED, MEASURED, REPLAYED, SIMULATED
from chorale.sweep.grid import catalogue, commands, origin, run_length
from chorale.sweep.grid.cells import Cell
from chorale.sweep.grid.describe import key_of
from chorale.sweep.report import dry_run
from chorale.sweep.run import limits
from chorale.sweep.store import cell_rows
from chorale.sweep.store.work import Work
from tests.sweep import stand_ins
from tests.sweep.sweep_case import settings_of
from tests.sweep.test_every_option import COMPANIONS, VALUES

# These choose a folder or the nodes of a cluster. A key names only the kind of the nodes.
OF_THE_SITE = {"out", "name", "results", "job", "launcher-options"}
SPECS = (
    "ring rhd hierarchical auto gossip double-buffered diloco:period=4 local:inner=ring local none"
).split()
LAUNCHERS = {
    "local": [],
    "mpirun": ["--launcher=mpirun", "--hostfile=hosts"],
}
ANYWHERE = (
    "--gpus-per-node=2 --gpus-per-node=3 --platform=ethernet-1g --platform=3Gbit/s,aws-p3 "
    "--profile=v100-fp32 --model=cnn --device=cuda --device=cuda --batch=30 --steps=5 "
    "--timing-skip=0 --repeats=2 --scaling=strong --seed=0 --data=synthetic:classes=3 "
    "--image-size=32 --precision=bf16 --loss-scaling=fixed --loaders=0 --bn=sync --threads=3 "
    "--bucket=1M --bucket=all --overlap=none --wire=f16 --wire=int8 --transport=tcp "
    "--connections=2 --connections=auto --segment=4K --window=9 --inject=straggler=1:2 --retry"
).split()
ON_HOSTS = ["--connection-rate=100Mbit/s", "--round-trip=5ms", "--emulate=loopback"]
ON_CLUSTERS = ["--interface=ib0", "--provider=verbs", "--launcher-options=-v", "--allow-fallbacks"]
OF_MODE = {
    "emulated": ["--link=2Gbit/s,500Mbit/s", "--link=500Mbit/s+1Gbit/s"],
    "measured": ["--measured-link=2Gbit/s"],
}


def random_line(chance, launcher, modes):
    words = [*LAUNCHERS[launcher], f"--gpus={chance.choice(['3', '1,2', '5', '2,7'])}"]
    words += [f"--modes={modes}"] if modes else []
    words += chance.sample(ANYWHERE, chance.randint(0, 9))
    special = [*ON_HOSTS, *OF_MODE.get(modes, [])] if launcher == "local" else ON_CLUSTERS
    words += chance.sample(special, chance.randint(0, 2))
    if modes != "measured" and chance.random() < 0.15:
        words += ["--parameters=1M", "--pass=20ms"]
    specs = chance.sample(SPECS, 3)
    if chance.random() < 0.3:
        specs.append("nccl" if "--device=cuda" in words else "mpi")
    return [*words, f"--method={' '.join(specs)}"]


class Property(stand_ins.InWorld):
    def note_commands(self, work, missing, _batch, _folder):
        settings = work.settings
        for cell in missing:
            if cell.mode.starts_workers:
                steps = run_length.steps_of(settings, cell)
                words = commands.train_command(settings, cell, "out", steps)
            else:
                words = commands.sim_words(settings, cell)
            text = " ".join(words).replace(settings.folder, "")
            if cell.workers == 1:  # It has no layout.
                text = re.sub(r"--nodes=\S+", "", text)
            key = key_of(settings, cell)
            self.compared += key in self.commands
            words = set(text.split())
            self.assertEqual(self.commands.setdefault(key, words), words, key)

    def test_cells_with_different_commands_never_share_a_key(self):
        """Each line is tried with every option added, because a fault needs two similar lines."""
        self.commands, self.compared = {}, 0
        changes = []
        for name in sorted(VALUES.keys() - OF_THE_SITE):
            names = {name, COMPANIONS.get(name, name)}
            changes.append(
                [f"--{one}={VALUES[one]}" if VALUES[one] else f"--{one}" for one in names]
            )
        changes += [["--steps=10"], ["--steps=200"], ["--timing-skip=20"]]  # Each is a default.
        chance = random.Random(2)
        every_mode = "simulated,emulated,replayed,measured"
        lines = [
            ["--method=ring,gossip,local", "-n3", "--wire=f16", f"--modes={every_mode}"],
            ["--method=ring,local:period=80", "-n5", "--launcher=slurm", "--device=cuda"],
            ["diloco:period=8,inner=rhd", "-n2", "--modes=measured", "--measured-link=1Gbit/s"],
            random_line(chance, "local", every_mode),
            random_line(chance, "mpirun", "simulated,replayed"),
        ]
        with mock.patch.object(dry_run, "show", self.note_commands):
            for line, change in itertools.product(lines, changes):
                self.world.sweep([*line, *change, "--dry-run"])
        self.assertGreater(min(len(self.commands), self.compared), 300)


class Keys(stand_ins.InWorld):
    def settings(self, *words, **facts):
        shutil.rmtree(origin.COPY, ignore_errors=True)
        settings = settings_of(self.world.folder, "--method=ring", *words)
        vars(settings).update(facts)
        return settings

    def test_key_covers_the_origin_of_a_measurement(self):
        program = copy.copy(self.settings().program)
        program.hash = "other"
        other = {"host": "b", "processor": "c", "cores": 4, "data": "set@2", "program": program}
        changes = [{}, {}, *({name: value} for name, value in other.items())]
        keys = [key_of(self.settings(**each), Cell(MEASURED, "ring", 2)) for each in changes]
        self.assertEqual((keys[0], len(set(keys))), (keys[1], 6))

    def test_the_programs_libraries_may_have_spaces_in_their_paths(self):
        usual = origin.libraries(origin.BUILT)
        (libm,) = (path for path in usual if "/libm.so" in path)
        folder = os.path.abspath("my (0x) libraries")
        os.mkdir(folder)
        copied = shutil.copy(libm, folder)
        with mock.patch.dict(os.environ, LD_LIBRARY_PATH=folder):
            found = origin.libraries(origin.BUILT)
        self.assertEqual(found, [copied if path == libm else path for path in usual])

    def test_key_covers_the_emulated_hosts(self):
        cell = Cell(EMULATED, "ring", 6, 1e9)
        keys = {
            key_of(self.settings(), cell),
            key_of(self.settings(), Cell(EMULATED, "ring", 6, 2e9)),
            key_of(self.settings("--gpus-per-node=3"), cell),
            key_of(self.settings(hosts=emulated.Loopback), cell),
        }
        self.assertEqual(len(keys), 4)

    def test_simulated_key_ignores_the_host(self):
        cell = Cell(SIMULATED, "ring", 2)
        self.assertEqual(key_of(self.settings(), cell), key_of(self.settings(host="other"), cell))

    def test_fails_when_a_spec_file_changes(self):
        cell = Cell(REPLAYED, "msccl:file=x", 2)
        settings = self.settings(identities={cell.spec: "x#1"})
        answers = [{cell.spec: "x#1"}, {cell.spec: "x#2"}]
        with mock.patch.object(catalogue, "identities", side_effect=answers):
            cell_rows.check_files(settings, cell)
            self.assertRaises(Failure, cell_rows.check_files, settings, cell)

    def test_doubts_when_computing_workers_exceed_cores(self):
        settings = self.settings()
        self.assertTrue(limits.crowd(settings, Cell(MEASURED, "ring", 3)))
        self.assertFalse(limits.crowd(settings, Cell(MEASURED, "ring", 2)))
        self.assertFalse(limits.crowd(settings, Cell(REPLAYED, "ring", 8)))

    def test_reuses_only_valid_rows(self):
        cells = [Cell(MEASURED, spec, 2) for spec in ("ring", "naive", "binomial")]
        rows = [{**cell_rows.planned_row(self.settings(), cell), "status": "ok"} for cell in cells]
        rows[0]["doubt"] = "busy"
        rows[1]["key"] = rows[1]["key"].replace("program=", "program=old")
        rows[2]["key"] = rows[2]["key"].replace("host=", "host=other")
        table = types.SimpleNamespace(by_key={row["key"]: row for row in rows})
        for words, done in (
            ([], [True, False, False]),
            (["--keep"], [True, True, False]),
            (["--retry"], [False, False, False]),
        ):
            self.assertEqual(list(map(Work(self.settings(*words), table).is_done, cells)), done)

    def test_a_queued_cell_with_other_steps_is_another_cell(self):
        cell = Cell(REPLAYED, "diloco:period=8", 2)
        queued = cell_rows.planned_row(self.settings(), cell)
        for words, is_queued in ([], True), (["--steps=10"], False):
            work = Work(self.settings("--keep", *words), None)
            self.assertEqual(work.is_queued_as(queued, cell), is_queued)

    def test_keep_reuses_no_row_whose_release_wrote_incomplete_keys(self):
        cell = Cell(MEASURED, "ring", 2)
        row = {**cell_rows.planned_row(self.settings(), cell), "status": "ok"}
        row["key"] = row["key"].replace("program=", "program=old")
        work = Work(self.settings("--keep"), types.SimpleNamespace(by_key={row["key"]: row}))
        for release, is_done in ("0.8.0", True), ("0.6.0", False), ("current", False):
            row["defaults"] = release
            self.assertEqual(work.is_done(cell), is_done, release)
