#!/usr/bin/env python3
"""Write the manual's generated tables: the catalogues from what the program prints, and the results from their rows.

    docs/tables.py BUILD

A table replaces the lines between `<!-- begin NAME -->` and `<!-- end -->`. tests/docs.py fails if one is stale.
"""

from __future__ import annotations

import json
import pathlib
import re
import subprocess
import sys
import textwrap

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent / "python"))

from chorale.lab import pages, recorded  # noqa: E402
from chorale.lab.tables import markdown  # noqa: E402

WORKERS = 16
BYTES = 1 << 20
QUESTION = "sim train --allreduce=ring,gossip,diloco -n 16 --wire=f16 \\\n    --platform=ethernet-1g --profile=p100-fp32"


def chorale(build: pathlib.Path, *words: str) -> str:
    return subprocess.run(
        [str(build / "chorale"), *words], capture_output=True, text=True, timeout=200, check=False
    ).stdout


def explained(build: pathlib.Path, spec: str, *options: str) -> dict[str, str]:
    """Return the figures of `chorale explain` by label, with bytes in vectors. A figure that it lacks is a dash."""
    text = chorale(
        build,
        "explain",
        f"--allreduce={spec}",
        f"--workers={WORKERS}",
        f"--bytes={BYTES}",
        *options,
    )
    figures = {}
    for label, unit in ("rounds", 1), ("memory", 1), ("most sent", BYTES), ("step sends", BYTES):
        found = re.search(rf"^{label} +([\d.]+)", text, re.M)
        figures[label] = f"{float(found[1]) / unit:.4g}" if found else "-"
    return figures


def tables(build: pathlib.Path) -> dict[str, list[list[str]]]:
    catalogue = json.loads(chorale(build, "list", "--json"))
    algorithms = [["algorithm", "rounds", "vectors sent", "idea, and when to use it", "source"]]
    methods = [
        ["method", "defaults", "models sent", "vectors held", "idea, and when to use it", "source"]
    ]
    formats = [["format", "bytes, relative to f32", "encoding", "source"]]
    for entry in catalogue["algorithms"]:
        if entry["kind"] == "schedule":
            figures = explained(build, entry["name"])
            algorithms.append(
                [
                    f"`{entry['name']}`",
                    figures["rounds"],
                    figures["most sent"],
                    entry["summary"],
                    entry["source"],
                ]
            )
        elif entry["kind"] == "method":
            defaults = ", ".join(
                f"`{option['key']}={option['default']}`"
                for option in entry["options"]
                if option["key"] in ("graph", "period") and option["default"] != "0"
            )
            presets = [
                {**preset, "source": f"a preset of `{entry['name']}`"}
                for preset in catalogue["presets"]
                if preset["spec"].partition(":")[0] == entry["name"]
            ]
            for method in [entry, *presets]:
                figures = explained(build, method["name"])
                methods.append(
                    [
                        f"`{method['name']}`",
                        f"`{method['spec']}`" if "spec" in method else defaults,
                        figures["step sends"],
                        figures["memory"],
                        method["summary"],
                        method["source"],
                    ]
                )
    for entry in catalogue["wire_formats"]:  # Each of two workers sends its vector once.
        figures = explained(
            build, "synchronous:inner=one-shot", "--workers=2", "--wire=" + entry["name"]
        )
        formats.append(
            [f"`{entry['name']}`", figures["step sends"], entry["summary"], entry["source"]]
        )
    return {"algorithms": algorithms, "methods": methods, "wire-formats": formats}


def answer(build: pathlib.Path) -> str:
    """Return the README's first command with its table and the program's caveat."""
    lines = chorale(build, *QUESTION.replace("\\\n", "").split()).splitlines()
    head, *rows = (line.lstrip("# ").split() for line in lines[1:5])
    table = [f"# {row[0]:<9}" + "".join(f"{cell:>11}" for cell in row[1:]) for row in (head, *rows)]
    caveat = textwrap.wrap(lines[-1], 100, subsequent_indent="# ")
    return "\n".join(["```sh", f"build/release/chorale {QUESTION}", *table, *caveat, "```\n"])


def stale_pages(build: pathlib.Path) -> dict[pathlib.Path, str]:
    """Return the right text of each page that has a stale table."""
    bodies = {
        name: markdown(head, rows, texts=len(head)) for name, (head, *rows) in tables(build).items()
    }
    others = set(recorded.RESULTS.parent.glob("*.md")) - {recorded.RESULTS, recorded.PUBLISHED}
    return {**pages.stale(others, bodies), **recorded.stale(answer=answer(build))}


if __name__ == "__main__":
    if len(sys.argv) != 2 or not pathlib.Path(sys.argv[1], "chorale").is_file():
        sys.exit(__doc__)
    for page, content in stale_pages(pathlib.Path(sys.argv[1]).resolve()).items():
        page.write_text(content, encoding="utf-8")
        print("wrote", page)
