#!/usr/bin/env python3
"""Write all generated text of the manual: the reference, and the tables of results.

    docs/tables.py BUILD

The pages in docs/reference/ are generated as a whole. In other pages, generated text replaces the
lines between `<!-- begin NAME -->` and `<!-- end -->`. tests/docs.py fails if a page is stale.
"""

from __future__ import annotations

import pathlib
import sys

DOCS = pathlib.Path(__file__).resolve().parent
sys.path[:0] = [str(DOCS.parent / "python"), str(DOCS.parent / "experiments/studies"), str(DOCS)]

from generate import (  # noqa: E402
    c_header,
    catalogue_pages,
    commands,
    patches,
    python_pages,
    readme,
)
from harness import recorded  # noqa: E402

from chorale._common.errors import Failure  # noqa: E402


def reference_pages(build: pathlib.Path) -> dict[pathlib.Path, str]:
    texts = {
        **commands.pages(build),
        **catalogue_pages.pages(build),
        **python_pages.pages(),
        **c_header.pages(),
        **patches.pages(),
    }
    return {DOCS / "reference" / name: text for name, text in texts.items()}


def stale_pages(build: pathlib.Path) -> dict[pathlib.Path, str]:
    """Return the right text of each page that is stale or missing."""
    stale = recorded.stale(counts=readme.counts(build))
    for page, text in reference_pages(build).items():
        if not page.exists() or page.read_text(encoding="utf-8") != text:
            stale[page] = text
    return stale


def main() -> None:
    if len(sys.argv) != 2 or not pathlib.Path(sys.argv[1], "chorale").is_file():
        sys.exit(__doc__)
    try:
        stale = stale_pages(pathlib.Path(sys.argv[1]).resolve())
    except Failure as failure:
        sys.exit(f"tables.py: {failure}")
    for page, content in stale.items():
        page.parent.mkdir(parents=True, exist_ok=True)
        page.write_text(content, encoding="utf-8")
        print("wrote", page)


if __name__ == "__main__":
    main()
