"""runs.csv holds one row per cell. Each row is synced to disk before the next cell starts."""

import itertools
import os
import sys

from chorale._common import outputs
from chorale._common.errors import Failure
from chorale._common.lock import Lock
from chorale.results import runs, spreadsheet
from chorale.results.cells import has_copied_times

COLUMNS = runs.COLUMNS


def store(path, data, how):
    """Write bytes to a file that is opened in mode `how`, and sync it."""
    with open(path, how) as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())


def read(path):
    """Return (bytes, runs.Table) of a table that may be missing or empty. Raises Failure if it is unusable."""
    try:
        data = spreadsheet.read(path) if os.path.exists(path) else b""
        return data, runs.parse(data) if data.strip() else runs.Table([], [], [])
    except Failure as error:
        raise Failure(f"{path}: {error} (the file is unchanged; another --out starts a new table)") from None


class Rows:
    """The table of one results folder, locked until close()."""

    def __init__(self, folder):
        self.folder = folder
        self.path = os.path.join(folder, "runs.csv")
        self.by_key = {}
        self.extra = []  # the user's own columns
        self.backed_up = {}  # the rows in this sweep's latest copy of the table, by key
        os.makedirs(folder, exist_ok=True)
        self.lock = Lock(folder, "sweep", "--out")
        try:
            self._load()
        except BaseException:
            self.close()
            raise

    def close(self):
        self.lock.close()

    def _load(self):
        """Read the existing table. A file in any other form than ours is copied before it is rewritten."""
        data, table = read(self.path)
        self.extra = table.extra
        self.by_key = {row["key"]: row for row in table.rows if row["key"]}
        if data == self._text():
            return
        copy = self._keep(data) if data.strip() else ""
        outputs.replace(self.path, self._text())
        left = len(table.flaws) + len(table.rows) - len(self.by_key)
        if left:
            cause = table.flaws[0] if table.flaws else "the column key is empty or repeats another row's"
            count = "1 line is" if left == 1 else f"{left} lines are"
            print(f"sweep: {self.path}: {cause}: {count} set aside in {copy}, a copy of the whole file", file=sys.stderr)
        elif copy:
            print(f"sweep: {self.path}: converted to this version's layout; the original is {copy}", file=sys.stderr)

    def _keep(self, data):
        """Save the bytes under a new name, and return that name."""
        names = (f"runs-original-{number}.csv" for number in itertools.count(1))
        name = next(name for name in names if not os.path.lexists(os.path.join(self.folder, name)))
        store(os.path.join(self.folder, name), data, "xb")
        return name

    def _text(self):
        lines = [spreadsheet.line([*COLUMNS, *self.extra]), *(runs.line(row, self.extra) for row in self.by_key.values())]
        return spreadsheet.encode("".join(lines))

    def _would_lose(self, old, row):
        """True if `row` replaces a measurement that no copy of the table has."""
        is_measured = old["status"] == "ok" and old["mode"] != "simulated" and not has_copied_times(old)
        return is_measured and old["started"] != row["started"] and self.backed_up.get(old["key"]) != old

    def put(self, row):
        """Append a complete row, or replace the row with the same key. The user's own columns keep their values."""
        old = self.by_key.get(row["key"])
        row = {name: row[name] for name in COLUMNS}
        row.update({name: (old or {}).get(name, "") for name in self.extra}, table_version=str(runs.VERSION))
        if old is not None and self._would_lose(old, row):
            self.backed_up = dict(self.by_key)
            print(f"sweep: {self.path}: the rows that are measured again stay in {self._keep(self._text())}", file=sys.stderr)
        self.by_key[row["key"]] = row
        if old is None:
            store(self.path, spreadsheet.encode(runs.line(row, self.extra)), "ab")
        elif old != row:
            outputs.replace(self.path, self._text())
