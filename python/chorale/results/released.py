"""Migrates the runs.csv rows of earlier releases. No other file of the sweep or the plots knows their layouts.

Layout 1 is e98d41f's (40 columns), layout 2 is 81d4c50's (49 columns), and layout 3 is 0.3.0's (61 columns). A migrated
row names the algorithm that was run: 81d4c50's `rhd` becomes `recursive-halving-doubling:order=far`.
algos/compat/spec_upgrade.c holds the same rules for the program; the plots must work without it.
"""

from __future__ import annotations

import math
import os
import re
import zlib
from typing import Mapping

# (last layout, name, key, value): up to that layout, the entry `name` behaved as it does with key=value. The first
# row for a key wins.
FORMER_DEFAULTS = (
    (2, "recursive-halving-doubling", "order", "far"),
    (2, "binary-blocks", "order", "far"),
    (2, "k-nomial-sra", "order", "far"),
    (2, "dual-root", "numbering", "heap"),
    (2, "double-binary-tree", "over", "workers"),
    (2, "multi-ring", "over", "workers"),
    (1, "auto", "latency", "1.2"),
    (1, "auto", "bandwidth", "10"),
    (1, "auto", "reduce", "0.02"),
    (1, "auto", "overhead", "0.3"),
    (1, "auto", "release", "e98d41f"),
    (2, "auto", "release", "81d4c50"),
    (3, "auto", "release", "0.3.0"),
)
# The checksums of the bundled platforms and profiles in old keys, and values_checksum() of those files.
BUNDLED = {
    "ethernet-10g@7a3ee259": 0xD19E060D,
    "fdr-4gpu@c594857f": 0x19C31358,
    "ideal@db15e7f4": 0x4ABBFD59,
    "p100-fp32@d9e99036": 0x6D470801,
    "v100-fp32@44e4e1e8": 0x3DB0B26E,
    "dgx-a100@148d5c4b": 0xBF628669,
    "dgx-h100@d2c32126": 0x0062AB58,
    "edr-4gpu@9271fa6b": 0x74CCDB7D,
    "ethernet-100g@e4f049bd": 0x61571BC4,
    "ethernet-10g@a3c582e3": 0xD19E060D,
    "ethernet-1g@3c01af9a": 0xCD8DD2AE,
    "ethernet-25g@2f71dbeb": 0x9F695C96,
    "fdr-4gpu@068f7abc": 0x19C31358,
    "ideal@647026bc": 0x4ABBFD59,
    "infiniband-hdr@b84b3e8c": 0xE152B57A,
    "a100-amp@98ccf1a6": 0xA5A812AF,
    "a100-tf32@773c4a85": 0x873A1C80,
    "p100-fp32@947e2532": 0x6D470801,
    "v100-fp32@5e932b4e": 0x3DB0B26E,
}
WIDE = 0.10  # e98d41f marked a cell whose interval exceeded this fraction of the step time.
MOST_DEPTH = 16

# ---- specs ----


def options_of(text: str) -> dict[str, str]:
    """Split `a=1,b=[c:d=2,e=3]` at the commas outside brackets."""
    items, depth = [""], 0
    for character in text:
        depth += (character == "[") - (character == "]")
        if character == "," and depth == 0:
            items.append("")
        else:
            items[-1] += character
    return {key: value for key, _, value in (item.partition("=") for item in items if item)}


def upgrade(spec: str, layout: int, depth: int = 0, graph: bool = False) -> str:
    """Return the spec that means what the canonical `spec` meant in a table of this layout."""
    name, _, rest = spec.partition(":")
    options = options_of(rest)
    if depth > MOST_DEPTH:
        return spec
    if layout == 1 and name == "gossip":
        options = {"graph": "one-peer-exponential", **options}
    if layout == 1 and graph:
        options.setdefault("over", "workers")
    for key, value in options.items():
        if key != "file":
            inner = value[1:-1] if value.startswith("[") and value.endswith("]") else value
            new = upgrade(inner, layout, depth + 1, key == "graph")
            options[key] = value if new == inner else f"[{new}]"
    for last, entry, key, value in FORMER_DEFAULTS:
        if layout <= last and entry == name:
            options.setdefault(key, value)
    if options == options_of(rest):
        return spec
    return f"{name}:" + ",".join(f"{key}={value}" for key, value in sorted(options.items()))


# ---- rows ----


def settings_of(key: str) -> dict[str, str]:
    """Split a key into its spec, mode and named settings."""
    spec, mode, *rest = (
        *re.split(r" (?=[\w-]+=|(?:measured|emulated|replayed|simulated) )", key),
        "",
    )
    return {
        **{name: value for name, _, value in (word.partition("=") for word in rest if word)},
        "spec": spec,
        "mode": mode,
    }


def digits(value: float) -> str:
    return f"{value:.6g}" if math.isfinite(value) else ""


def spread(row: Mapping[str, str]) -> float:
    """Return the relative half-width of a row's step time, or nan."""
    step_ms = float(row["step_ms"] or "nan")
    return float(row["step_ms_ci95"] or "nan") / step_ms if step_ms > 0 else math.nan


def provider_of(transport: str) -> str:
    """Return the libfabric provider of a transport such as `shm+tcp`. Shared memory needs none."""
    return "+".join(
        part for part in transport.split("+") if part not in ("shm", "auto", "none", "self")
    )


def add_columns_of_layout_2(row: dict[str, str], baseline: Mapping[str, str] | None) -> None:
    efficiency = float(row["efficiency"] or "nan")
    if row["status"] != "ok" or not efficiency > 0:
        return
    error = spread(row)
    if baseline is not None and row["workers"] != "1":
        error = math.hypot(error, spread(baseline))
    row["efficiency_ci95"] = digits(efficiency * error)
    row["baseline_images_per_s"] = digits(
        float(row["images_per_s"]) / int(row["workers"]) / efficiency
    )
    if row["mode"] != "simulated" and not spread(row) <= WIDE:
        row["doubt"] = (
            f"95 % interval of ± {100 * spread(row):.0f} %"
            if spread(row) < 10
            else "no 95 % interval"
        )


def add_columns_of_layout_3(row: dict[str, str]) -> None:
    derived = {
        "scaling": "weak",
        "data": re.sub("@[0-9a-f]+$", "", settings_of(row["key"]).get("data", "")),
    }
    if row["status"] == "ok":
        derived["step_ms"] = digits(
            1e3 * float(row["workers"]) * float(row["batch"]) / float(row["images_per_s"])
        )
    if row["mode"] != "simulated":
        derived.update(launcher="local", hosts=row["host"], provider=provider_of(row["transport"]))
    row.update({name: value for name, value in derived.items() if not row[name]})


def add_columns_of_layout_4(row: dict[str, str]) -> None:
    name, _, rest = row["allreduce"].partition(":")
    default = (
        "ring" if name in ("synchronous", "double-buffered", "local", "slowmo", "diloco") else ""
    )
    if (
        row["status"] == "ok" and row["workers"] != "1" and not row["schedule"]
    ):  # The user may have had such a column.
        row["schedule"] = re.sub(r"^\[(.*)\]$", r"\1", options_of(rest).get("inner", default))
    row.update(
        precision=row["precision"] or settings_of(row["key"]).get("precision", ""), defaults="0.3.0"
    )


def rename(row: dict[str, str], layout: int) -> None:
    """Give the row's spec its current spelling, in the key too."""
    old, new = row["allreduce"], upgrade(row["allreduce"], layout)
    if row["key"].startswith(old):
        row["key"] = new + row["key"][len(old) :]
    row["allreduce"] = new


def migrate_names(rows: list[dict[str, str]], layout: int) -> None:
    """Record what the rows' specs meant in a layout up to 3."""
    for row in rows:
        rename(row, layout)
        add_columns_of_layout_4(row)


def migrate(rows: list[dict[str, str]], layout: int) -> None:
    """Fill in the columns that `layout` lacks. The rows must be valid, and have every column."""
    for row in rows:
        row["kind"] = "method" if row["kind"] == "strategy" else row["kind"]
        add_columns_of_layout_3(row)
    migrate_names(rows, layout)
    if layout == 1:
        by_key = {row["key"]: row for row in rows}
        for row in rows:
            add_columns_of_layout_2(row, by_key.get(row["baseline"].partition("key=")[2]))


# ---- keys ----


def values_checksum(data: bytes) -> int:
    """Return the checksum of a platform or profile without its comments and layout."""
    return zlib.crc32(
        b" ".join(word for line in data.splitlines() for word in line.split(b"#")[0].split())
    )


def aliases(files: Mapping[str, bytes]) -> dict[str, str]:
    """`files` maps the fingerprints of a sweep's input files to their contents. Return {old fingerprint: fingerprint}
    for the bundled files of the releases that hold the same values."""
    return {
        old: new
        for new, data in files.items()
        for old, values in BUNDLED.items()
        if values == values_checksum(data)
    }


def settings_of_layout_1(row: Mapping[str, str], wanted: Mapping[str, str]) -> dict[str, str]:
    """Return the settings of an e98d41f row in today's terms. Those that it did not record come from `wanted`."""
    old = settings_of(row["key"])
    if "warmup-steps" in old:
        old["timing-skip"] = old.pop("warmup-steps")
    unrecorded = {
        "seed": "1",
        "wire": "f32",
        "host": row["host"],
        "processor": wanted.get("processor", ""),
    }
    old = {**{name: value for name, value in unrecorded.items() if name in wanted}, **old}
    data = os.path.splitext(os.path.basename(old.get("data", "fashion-mnist").rstrip("/")))[
        0
    ]  # It recorded the path.
    if wanted.get("data", "").rpartition("@")[0] == data:
        old["data"] = wanted["data"]
    for name, default in (("segment", "262144"), ("window", "4")):
        if old.get(name) == default and wanted.get(name) == "auto":
            old[name] = "auto"
    if (
        old["spec"].startswith("gossip") and old.get("overlap") == "auto"
    ):  # Its gossip did not overlap by default.
        old["overlap"] = row["overlap"]
    return old


def same_cell(row: Mapping[str, str], key: str, renamed: Mapping[str, str]) -> bool:
    """True if `row` is the result of the cell with this key, from any build or release. `renamed` is from aliases()."""
    old, new = settings_of(row["key"]), settings_of(key)
    if "program" not in old:
        old = settings_of_layout_1(row, new)
    for name in old.keys() & {"platform", "profile", "device"}:
        prefix, colon, fingerprint = old[name].rpartition(":")
        old[name] = prefix + colon + renamed.get(fingerprint, fingerprint)
    if old.get("data") in renamed:
        old["data"] = renamed[old["data"]]
    return {**old, "program": ""} == {**new, "program": ""}
