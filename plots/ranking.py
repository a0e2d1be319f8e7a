#!/usr/bin/env python3
"""Prints the ranking of a sweep's algorithms for each network and worker count.

usage: ranking.py RUNS.csv
"""

from __future__ import annotations

import os
import sys

from chorale._common.errors import WRONG_USAGE, Failure
from chorale.results import networks, pending, ranking


def main(arguments: list[str]) -> int:
    usage = (__doc__ or "").strip()
    if "--help" in arguments or "-h" in arguments:
        print(usage)
        return 0
    if len(arguments) != 1 or arguments[0].startswith("-"):
        print(usage, file=sys.stderr)
        return WRONG_USAGE
    table = arguments[0]
    if os.path.isdir(table):
        table = os.path.join(table, "runs.csv")
    try:
        rows = networks.rows_of(table)
        text = ranking.text(networks.group(rows), pending.of_table(table, rows))
    except Failure as error:
        print(f"ranking.py: {error}", file=sys.stderr)
        return error.code
    sys.stdout.write(ranking.encodable(text, sys.stdout.encoding or "utf-8"))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
