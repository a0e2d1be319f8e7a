"""Writes chorale's lines to standard error."""

import sys


def _has_progress_bar() -> bool:
    """A bar of tqdm, which the trainers use, leaves its line open."""
    bar_class = getattr(sys.modules.get("tqdm"), "tqdm", None)
    return bool(getattr(bar_class, "_instances", None))


def say(*lines: str) -> None:
    """One write keeps the lines of several workers apart. Any thread may call this."""
    start = "\n" if _has_progress_bar() else ""
    sys.stderr.write(start + "".join(f"chorale: {line}\n" for line in lines))
    sys.stderr.flush()
