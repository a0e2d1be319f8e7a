"""A key holds all that can change its cell's result, and decides which rows are reused."""

import copy
import itertools
import random
import re
import shutil
import types
from unittest import mock

from chorale._common import emulated
from chorale._common.errors import Failure
from chorale.sweep.command_line import releases
from chorale.sweep.command_line.modes import EMULATED, MEASURED, REPLAYED, SIMULATED
from chorale.sweep.grid import catalogue, commands, origin, run_length
from chorale.sweep.grid.cells import Cell
from chorale.sweep.grid.describe import key_of
from chorale.sweep.report import dry_run
from chorale.sweep.run import limits
from chorale.sweep.store import cell_rows
from chorale.sweep.store.work import Work
from tests.sweep import record, stand_ins
from tests.sweep.sweep_case import settings_of
from tests.sweep.test_every_option import COMPANIONS, VALUES

# These choose a folder or the nodes of a cluster. A key names only the kind of the nodes.
OF_THE_SITE = {"out", "name", "results", "job", "launcher-options"}


class Property(stand_ins.InWorld):
    def note_commands(self, work, missing, _batch, _folder):
        settings = work.settings
        for cell in missing:
            if cell.mode.starts_workers:
                steps = run_length.steps_of(settings, cell)
                words = commands.train_command(settings, cell, "out", steps)
            else:
                words = commands.sim_words(settings, cell)
            if settings.chooses(cell) or not cell.mode.starts_workers:
                words += settings.forms.variables
            text = " ".join(words).replace(settings.folder, "")
            # One worker has no layout, and only a method exchanges weights.
            if cell.workers == 1:
                text = re.sub(r"--nodes=\S+", "", text)
            if settings.kind(cell) != "method":
                text = text.replace(":weights=rounded", "")
            key = key_of(settings, cell)
            self.compared += key in self.commands
            words = set(text.split())
            self.assertEqual(self.commands.setdefault(key, words), words, key)

    def test_cells_with_different_commands_never_share_a_key(self):
        """Each line is tried with every option added, because a fault needs two similar lines."""
        self.commands, self.compared = {}, 0
        changes = [[f"--defaults={name}"] for name in releases.RELEASES]
        for name in sorted(VALUES.keys() - OF_THE_SITE):
            names = {name, COMPANIONS.get(name, name)}
            changes.append(
                [f"--{one}={VALUES[one]}" if VALUES[one] else f"--{one}" for one in names]
            )
        changes += [["--steps=10"], ["--steps=200"], ["--timing-skip=20"]]  # Each is a default.
        changes += [["--defaults=0.3.0", "--steps=8"]]  # Today's default, but not that release's.
        chance = random.Random(2)
        every_mode = "simulated,emulated,replayed,measured"
        lines = [
            ["--method=ring,gossip,local", "-n3", "--wire=f16", f"--modes={every_mode}"],
            ["--method=ring,local:period=80", "-n5", "--launcher=slurm", "--device=cuda"],
            ["diloco:period=8,inner=rhd", "-n2", "--modes=measured", "--measured-link=1Gbit/s"],
            record.random_line(chance, "local", every_mode),
            record.random_line(chance, "mpirun", "simulated,replayed"),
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
        queued = key_of(self.settings(), cell)
        for words, is_queued in ([], True), (["--steps=10"], False):
            work = Work(self.settings("--keep", *words), None)
            self.assertEqual(work.is_queued_as(queued, cell), is_queued)

    def test_a_former_key_matches_only_rows_of_earlier_releases(self):
        """Today, the key that a cell once had belongs to a cell with another command."""
        for cell, stored_by, asked_by in (
            (Cell(REPLAYED, "diloco:period=8", 2), [], ["--steps=10"]),
            (Cell(MEASURED, "ring", 2), ["--transport=auto"], []),
        ):
            modes = f"--modes={cell.mode.name}"
            row = {**cell_rows.planned_row(self.settings(modes, *stored_by), cell), "status": "ok"}
            table = types.SimpleNamespace(by_key={row["key"]: row})
            work = Work(self.settings(modes, "--keep", *asked_by), table)
            self.assertFalse(work.is_done(cell), cell)
            row["defaults"] = "0.6.0"
            row["key"] = re.sub(r" run-length=\S+", "", row["key"])
            self.assertTrue(work.is_done(cell), cell)
