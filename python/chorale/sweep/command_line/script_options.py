"""The options of a sweep over the PyTorch script after `--`."""

from __future__ import annotations

import os
from typing import Any, Dict

from chorale.study.grid.placeholders import placeholders

from . import scopes
from .setting_table import SETTINGS

Options = Dict[str, Any]
MODES = ["simulated", "measured"]
PLACEHOLDERS = ("steps", "seed", "batch", "out")
# The script decides these itself, or PyTorch has no such thing.
OF_TRAINER = (
    *("profile", "parameters", "pass", "scaling", "provider"),
    *("bucket", "overlap", "segment", "window", "inject"),
    *(name for name, setting in SETTINGS.items() if setting.scope is scopes.TRAINING),
)


def misuse(options: Options) -> str:
    """Return the line that refuses these options beside a script, or ""."""
    words, given = options["script"], options["given"]
    is_module = words[0] in ("-m", "--module") and len(words) > 1
    if not is_module and not os.path.isfile(words[0]):
        return f"{words[0]}: no such file: after --, name a PyTorch script and its options"
    for name in sorted(given.intersection(OF_TRAINER)):
        return f"--{name} does not apply to a script: leave it out, or pass it after the script"
    if "modes" in given and not set(options["modes"]) <= set(MODES):
        return "a script has the modes measured and simulated: for emulated hosts, add --link"
    if options["timing-skip"] == 0:
        return "--timing-skip=0 would time the script's start as a step: use 1 or more"
    used = placeholders(*words)
    for name in sorted(used.difference(PLACEHOLDERS)):
        known = ", ".join(f"{{{each}}}" for each in PLACEHOLDERS)
        return f"{{{name}}} has no value in a sweep: write the value, or use one of {known}"
    if ("batch" in used) != ("batch" in given):
        return "a script gets its batch size from both: pass --batch=N, and {batch} to the script"
    return ""


def apply(options: Options) -> None:
    """The simulations need the profile of a measured run, so the mode measured is always there."""
    given = options["given"]
    # The table of emulated hosts has their simulation, so no other network is of interest.
    has_only_links = "link" in given and "platform" not in given
    usual_modes = ["measured"] if has_only_links else MODES
    typed_modes = options["modes"] if "modes" in given else usual_modes
    options["only-profiles"] = "measured" not in typed_modes
    options["modes"] = [mode for mode in MODES if mode in (*typed_modes, "measured")]
