#!/usr/bin/env python3
"""Collects the rows of comparisons in a CSV file, and makes Markdown tables of their medians.

    table.py add --to=FILE --from=ROWS --exit=CODE [--sizes=BYTES,...] KEY=VALUE...
                                              append a run's rows; a missing size becomes a failed row
    table.py allreduce FILE [--causes=FILE]   print the tables of compare.sh, and known causes where chorale is slower
                                              (CSV: date, network, workers or "any", from and to in bytes, cause)
    table.py pytorch FILE                     print the table of compare.sh --pytorch
    table.py training FILE [--ceilings=FILE]  print the table of resnet50.sh, and the share of a GPU's peak
    table.py record --to=FILE --from=TABLE --section=NAME --origin=TEXT --command=TEXT
                                              replace a marked section of a page

Exit: 0 done, 1 rows have wrong elements or are missing, 2 wrong usage.
"""

import csv
import os
import pathlib
import sys

from chorale._common.errors import Failure
from chorale.lab import pages, peers, recorded, tables
from chorale.lab.peers import COLUMNS


def read(path):
    return pathlib.Path(path).read_text(encoding="utf-8")


def add(to, source, code, sizes, keys):
    rows = peers.checked(read(source).splitlines(keepends=True), code, keys, sizes)
    fresh = not os.path.exists(to) or os.path.getsize(to) == 0
    # Releases differ in their columns.
    columns = COLUMNS["training" if "image_size" in keys else "allreduce"] if fresh else next(csv.reader(read(to).splitlines()))
    with open(to, "a", newline="", encoding="utf-8") as file:
        writer = csv.DictWriter(file, columns, restval="", extrasaction="ignore")
        if fresh:
            writer.writeheader()
        writer.writerows(rows)
    return 1 if peers.failed(rows) else 0


def record(to, source, section, origin, command):
    try:
        pages.record(pathlib.Path(to), section, pages.wrapped(f"{origin} `{pages.without_paths(command)}`.\n\n{read(source)}"))
    except Failure as error:
        sys.exit(f"table.py: {error}")


def main(words):
    options = dict(word.split("=", 1) for word in words[1:] if "=" in word)
    if words[:1] == ["add"] and {"--to", "--from", "--exit", "system"} <= set(options):
        keys = {key: value for key, value in options.items() if not key.startswith("--")}
        sizes = options["--sizes"].split(",") if "--sizes" in options else []
        return add(options["--to"], options["--from"], int(options["--exit"]), sizes, keys)
    names = ("--to", "--from", "--section", "--origin", "--command")
    if words[:1] == ["record"] and set(names) == set(options):
        return record(*(options[name] for name in names))
    ceilings = tables.from_csv(read(options["--ceilings"]))[0] if "--ceilings" in options else {}
    causes = tables.from_csv(read(options["--causes"])) if "--causes" in options else []
    allreduce, resnet50 = map(recorded.experiment, ("allreduce", "resnet50"))
    kinds = {"allreduce": lambda rows: allreduce.comparisons(rows, causes), "pytorch": allreduce.under_pytorch,
             "training": lambda rows: resnet50.table([{**row, **ceilings} for row in rows])}
    if words and words[0] in kinds and len(words) == 2 + len(options):
        rows = tables.from_csv(read(words[1]))
        if not rows:
            sys.exit(f"table.py: {words[1]}: no rows: let the comparison finish first")
        print(kinds[words[0]](rows), end="")
        return 1 if peers.failed(rows) else 0
    print(__doc__, file=sys.stderr)
    return 2


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
