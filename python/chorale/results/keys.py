"""Decides by their keys which rows of a sweep are comparable.

A key has a part `name=value` for all that can change a result. Rows that differ in any part are
ranked separately, and their headings state it. So a new setting of the sweep needs no entry here,
unless it is one of the exceptions below.
"""

from __future__ import annotations

from chorale.results import released

# The rows of one ranking may differ in these.
ENTRY_PREFIX = "entry-"  # begins the name of each setting that an entry has for itself
OF_THE_RIVAL = ("spec", "workers", "schedule", "chosen-for", "chosen-by", "weights")
OF_THE_TIMING = ("steps", "timing-skip", "run-length", "warmup-steps", "repeats", "seed")
OF_THE_ORIGIN = ("program", "host", "processor", "threads", "launcher")
# networks.py and layouts.py compare and state these in their own ways.
OF_THE_NETWORK = ("mode", "link", "platform", "nodes", "per-node")
OF_THE_WORKLOAD = ("device", "profile", "batch", "scaling")
NO_CONDITIONS = {*OF_THE_RIVAL, *OF_THE_TIMING, *OF_THE_ORIGIN, *OF_THE_NETWORK, *OF_THE_WORKLOAD}


def conditions_of(key: str) -> dict[str, str]:
    """Return the settings that rows must share, without those that have their default."""
    parts = released.comparable_settings_of(key)
    is_on_cluster = "launcher" in parts

    def is_default(name: str) -> bool:
        auto_is_default = is_on_cluster or name != "connections"
        return auto_is_default and parts[name] == "auto"

    shared = [name for name in parts if not name.startswith(ENTRY_PREFIX)]
    names = [name for name in shared if name not in NO_CONDITIONS]
    return {name: parts[name] for name in names if not is_default(name)}


def own_files_of(key: str) -> frozenset[str]:
    """Return the fingerprints of the user's platform and profile, which an edit changes.

    A bundled file may have several, because a release has changed only its comments.
    """
    parts = released.settings_of(key)
    found = set()
    for part in "platform", "profile", "device":
        name, _, checksum = parts.get(part, "").replace("replay:", "").rpartition("@")
        is_rate = name.endswith("bitps")  # as the sweep names its file
        if name and name not in released.BUNDLED and not is_rate:
            found.add(f"{name}@{checksum}")
    return frozenset(found)
