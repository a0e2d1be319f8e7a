"""The opponents that a study adds to the user's entries, because a reviewer would ask for them."""

from __future__ import annotations

from typing import NamedTuple


class Control(NamedTuple):
    """Synchronous training. It is tuned like an entry, and the study's --wire does not bind it."""

    name: str
    own: dict[str, str]  # An empty value leaves the option out.
    also_tuned: tuple[str, ...] = ()  # if the subject has these options, and time is what counts


ONE_WORKER = Control(
    "control: one worker",
    # Faults and layouts name workers that it does not have.
    own={"workers": "1", "wire": "f32", "inject": "", "nodes": ""},
)
SYNCHRONOUS = Control("control: synchronous", own={}, also_tuned=("wire", "accumulate"))


def controls_of(workers: int) -> list[Control]:
    """Return the controls of a panel with so many workers."""
    return [ONE_WORKER, SYNCHRONOUS] if workers > 1 else [ONE_WORKER]
