"""Migrates the runs.csv rows of earlier releases.

No other file of the sweep or the plots knows their layouts:

    layout 1    e98d41f    40 columns
    layout 2    81d4c50    49 columns
    layout 3    0.3.0      61 columns
    layout 4    0.4.0      68 columns, as in 0.5.0
    layout 5    0.6.0      69 columns
    layout 6    0.7.0      73 columns
    layout 7    0.8.0      79 columns
    layout 8    0.9.0      82 columns
    layout 9    0.10.0     the current one

The first two releases have no number, and are named by their commits. A fingerprint is the name and
checksum of a platform or profile in a row's key, such as `ideal@647026bc`.

A migrated row names the algorithm that was run: 81d4c50's `rhd` becomes
`recursive-halving-doubling:order=far`. algos/spec_upgrade.c holds the same rules for the
program, because the plots must work without it.
"""

from __future__ import annotations

import contextlib
import math
import os
import re
from typing import Any, Collection, Mapping, NamedTuple

from chorale._common import spec as specs


class FormerDefault(NamedTuple):
    """Up to `last_layout`, the algorithm `name` behaved as it does with key=value."""

    last_layout: int
    name: str
    key: str
    value: str


# The first entry that applies to a key wins.
FORMER_DEFAULTS = (
    FormerDefault(2, "recursive-halving-doubling", "order", "far"),
    FormerDefault(2, "binary-blocks", "order", "far"),
    FormerDefault(2, "k-nomial-sra", "order", "far"),
    FormerDefault(2, "dual-root", "numbering", "heap"),
    FormerDefault(2, "double-binary-tree", "over", "workers"),
    FormerDefault(2, "multi-ring", "over", "workers"),
    FormerDefault(1, "auto", "latency", "1.2"),
    FormerDefault(1, "auto", "bandwidth", "10"),
    FormerDefault(1, "auto", "reduce", "0.02"),
    FormerDefault(1, "auto", "overhead", "0.3"),
    FormerDefault(1, "auto", "release", "e98d41f"),
    FormerDefault(2, "auto", "release", "81d4c50"),
    FormerDefault(3, "auto", "release", "0.3.0"),
    FormerDefault(4, "auto", "release", "0.5.0"),
)
LAYOUT_OF_0_8_0 = 7
# The keys of earlier releases have several fingerprints for each of these platforms and profiles.
BUNDLED = (
    *("dgx-a100", "dgx-h100", "edr-4gpu", "fdr-4gpu", "ideal", "infiniband-hdr"),
    *("ethernet-1g", "ethernet-10g", "ethernet-25g", "ethernet-100g"),
    *("a100-amp", "a100-tf32", "p100-fp32", "v100-fp32"),
)
# The values of the column `defaults` up to 0.5.0, and up to 0.7.0, which stored 0.6.0.
UP_TO_0_5_0 = ("", "current", "0.3.0", "0.4.0", "0.5.0")
UP_TO_0_7_0 = (*UP_TO_0_5_0, "0.6.0")
# e98d41f marked a cell whose interval exceeded this fraction of the step time.
WIDE_INTERVAL = 0.10
MEANINGLESS_INTERVAL = 10  # From this multiple of the step time, an interval counts as missing.
MOST_DEPTH = 16  # of specs within specs
# Up to layout 3, these methods used the ring unless their spec had the option `inner`.
METHODS_OVER_RING = ("synchronous", "double-buffered", "local", "slowmo", "diloco")
# Layout 1 wrote out these defaults, which later keys spell as `auto`.
DEFAULTS_OF_LAYOUT_1 = {"segment": "262144", "window": "4"}
# A value in a key may contain spaces. So a space separates only before a mode or a `name=`.
# The modes are those of runs.MODES. The keys of a mode that is missing here are split wrongly.
KEY_SEPARATOR = re.compile(r" (?=[\w-]+=|(?:measured|emulated|replayed|peers|simulated) )")

# ---- specs ----


def _former_choices_of_diloco(options: Mapping[str, str]) -> dict[str, str]:
    inner, _ = specs.parse(specs.without_brackets(options.get("inner", "")))
    former = {}
    if inner == "newest" and options.get("update", "immediate") == "immediate":
        former["momentum"] = "0.9"
    if options.get("late", "0") != "0":
        former["keep"] = "0"
    return former


def _former_choices(name: str, options: Mapping[str, str]) -> dict[str, str]:
    """Return the values up to 0.8.0 of the options that chorale now chooses for a method."""
    if name == "diloco":
        return _former_choices_of_diloco(options)
    if name == "double-buffered":
        return {"predict": "none"}
    if name == "auto":
        return {"release": "0.8.0"}
    if name == "gradient-tracking":
        return {"graph": "one-peer-exponential"}
    return {}


def with_former_defaults(spec: str, but: Collection[str] = ()) -> str:
    """Return the spec that means what this one meant in 0.8.0. The keys of `but` stay open."""
    name, given = specs.parse(spec)
    former = _former_choices(name, given)
    added = {key: value for key, value in former.items() if key not in given and key not in but}
    return specs.join(name, dict(sorted({**given, **added}.items()))) if added else spec


def chosen_options(typed: str, resolved: str) -> str:
    """Return those options of a resolved method that chorale has chosen, as in `predict=local`."""
    name, options = specs.parse(resolved)
    chosen = _former_choices(name, options).keys() - specs.parse(typed)[1].keys()
    return ",".join(f"{key}={value}" for key, value in options.items() if key in chosen)


def _upgrade_value(key: str, value: str, layout: int, depth: int) -> str:
    """Upgrade an option's value, which may be a spec itself."""
    if key == "file":
        return value
    inner = specs.without_brackets(value)
    upgraded = upgrade(inner, layout, depth + 1, graph=key == "graph")
    return value if upgraded == inner else f"[{upgraded}]"


def upgrade(spec: str, layout: int, depth: int = 0, graph: bool = False) -> str:
    """Return the spec that meant in 0.8.0 what the canonical `spec` meant in this layout.

    `depth` counts the specs that enclose this one. `graph` says that it names a gossip graph.
    """
    if depth > MOST_DEPTH:
        return spec
    name, given = specs.parse(spec)
    options = dict(given)
    if layout == 1 and name == "gossip":
        options.setdefault("graph", "one-peer-exponential")
    if layout == 1 and graph:
        options.setdefault("over", "workers")
    options = {key: _upgrade_value(key, value, layout, depth) for key, value in options.items()}
    for former in FORMER_DEFAULTS:
        if former.name == name and layout <= former.last_layout:
            options.setdefault(former.key, former.value)
    if options == given:
        return spec
    return specs.join(name, dict(sorted(options.items())))


# ---- rows ----


def settings_of(key: str) -> dict[str, str]:
    """Split a key such as `ring measured workers=2` into `spec`, `mode` and its named settings."""
    spec, *words = KEY_SEPARATOR.split(key)
    settings = {}
    for word in words[1:]:
        name, _, value = word.partition("=")
        settings[name] = value
    settings["spec"] = spec
    settings["mode"] = words[0] if words else ""
    return settings


def digits(value: float) -> str:
    """Format a number for a field of runs.csv. The field is empty unless the number is finite."""
    return f"{value:.6g}" if math.isfinite(value) else ""


def _number(row: Mapping[str, str], column: str) -> float:
    return float(row[column] or "nan")


def relative_step_error(row: Mapping[str, str]) -> float:
    """Return the half-width of the step time's interval as a fraction of that time, or nan."""
    step_ms = _number(row, "step_ms")
    return _number(row, "step_ms_ci95") / step_ms if step_ms > 0 else math.nan


def provider_of(transport: str) -> str:
    """Return the libfabric provider of a transport such as `shm+tcp`. Shared memory needs none."""
    without_provider = ("shm", "auto", "none", "self")
    return "+".join(part for part in transport.split("+") if part not in without_provider)


def _doubt_about_interval(relative_error: float) -> str:
    """Return the column `doubt` for a measured step time, or "" if its interval is narrow."""
    if relative_error <= WIDE_INTERVAL:
        return ""
    if relative_error < MEANINGLESS_INTERVAL:
        return f"95 % interval of ± {100 * relative_error:.0f} %"
    return "no 95 % interval"


def add_columns_of_layout_2(row: dict[str, str], baseline: Mapping[str, str] | None) -> None:
    """Derive the efficiency's interval, the baseline's speed and the doubt."""
    efficiency = _number(row, "efficiency")
    has_efficiency = row["status"] == "ok" and efficiency > 0
    if not has_efficiency:
        return
    error = relative_step_error(row)
    if baseline is not None and row["workers"] != "1":
        error = math.hypot(error, relative_step_error(baseline))
    row["efficiency_ci95"] = digits(efficiency * error)
    images_per_worker_s = float(row["images_per_s"]) / int(row["workers"])
    row["baseline_images_per_s"] = digits(images_per_worker_s / efficiency)
    doubt = _doubt_about_interval(relative_step_error(row))
    if doubt and row["mode"] != "simulated":
        row["doubt"] = doubt


def add_columns_of_layout_3(row: dict[str, str]) -> None:
    """Derive the scaling, the data, the step time and the place. Fields with a value stay."""
    data_with_checksum = settings_of(row["key"]).get("data", "")
    derived = {"scaling": "weak", "data": re.sub("@[0-9a-f]+$", "", data_with_checksum)}
    if row["status"] == "ok":
        step_ms = 1e3 * float(row["workers"]) * float(row["batch"]) / float(row["images_per_s"])
        derived["step_ms"] = digits(step_ms)
    if row["mode"] != "simulated":
        derived["launcher"] = "local"
        derived["hosts"] = row["host"]
        derived["provider"] = provider_of(row["transport"])
    for column, value in derived.items():
        if not row[column]:
            row[column] = value


def add_columns_of_layout_4(row: dict[str, str]) -> None:
    """Derive the schedule and the precision. The user may have had columns of these names."""
    exchanged = row["status"] == "ok" and row["workers"] != "1"
    if exchanged and not row["schedule"]:
        name, options = specs.parse(row["allreduce"])
        default = "ring" if name in METHODS_OVER_RING else ""
        row["schedule"] = specs.without_brackets(options.get("inner", default))
    if not row["precision"]:
        row["precision"] = settings_of(row["key"]).get("precision", "")
    row["defaults"] = "0.3.0"


def _respell(row: dict[str, str], new: str) -> None:
    old = row["allreduce"]
    if row["key"].startswith(old):
        row["key"] = new + row["key"][len(old) :]
    row["allreduce"] = new


def rename(row: dict[str, str], layout: int) -> None:
    """Give the row's spec its spelling of 0.8.0, in the key too."""
    _respell(row, upgrade(row["allreduce"], layout))


def name_former_defaults(row: dict[str, str]) -> None:
    """Give the spec of a row up to 0.8.0 the options that were its defaults, in the key too."""
    _respell(row, with_former_defaults(row["allreduce"]))


def _key_with_former_defaults(key: str) -> str:
    spec, _, _ = settings_of(key)["spec"].partition("#")  # A checksum of its files may follow.
    return with_former_defaults(spec) + key[len(spec) :]


def migrate_provenance(notes: dict[str, Any]) -> None:
    """Like name_former_defaults(), for a provenance.json up to 0.8.0, as far as it is intact."""
    with contextlib.suppress(KeyError, TypeError, AttributeError):
        notes["keys"] = [_key_with_former_defaults(key) for key in notes["keys"]]
        for entry in notes["pending"]:
            name_former_defaults(entry)


def add_columns_of_layout_8(row: dict[str, str]) -> None:
    """Derive the method that has run, as far as the row says. Its spec must be today's."""
    if row["status"] != "ok" or row["workers"] == "1":
        return
    name, options = specs.parse(row["allreduce"])
    schedule = row["schedule"]
    if schedule not in ("", "ring"):
        options.setdefault("inner", f"[{schedule}]" if ":" in schedule else schedule)
    row["resolved_method"] = specs.join(name, dict(sorted(options.items())))


def migrate_names(rows: list[dict[str, str]], layout: int) -> None:
    """Record what the rows' specs meant in a layout up to 3."""
    for row in rows:
        rename(row, layout)
        add_columns_of_layout_4(row)


def migrate(rows: list[dict[str, str]], layout: int) -> None:
    """Fill in the columns that `layout` lacks. The rows must be valid, and have every column."""
    for row in rows:
        if row["kind"] == "strategy":
            row["kind"] = "method"
        add_columns_of_layout_3(row)
    migrate_names(rows, layout)
    if layout == 1:  # This comes last, because it needs the step times that were derived above.
        by_key = {row["key"]: row for row in rows}
        for row in rows:
            _, _, baseline_key = row["baseline"].partition("key=")
            add_columns_of_layout_2(row, by_key.get(baseline_key))


# ---- keys ----


def has_whole_key(row: Mapping[str, str]) -> bool:
    """False for a row whose key lacks settings, so that it may equal the key of another cell."""
    return row["defaults"] not in UP_TO_0_7_0


def _data_set_name(path: str) -> str:
    name, _ = os.path.splitext(os.path.basename(path.rstrip("/")))
    return name


def comparable_settings_of(key: str) -> dict[str, str]:
    """Like settings_of(), but spelt alike in all layouts. `data` is only the data set's name."""
    settings = settings_of(key)
    is_of_layout_1 = "program" not in settings
    if is_of_layout_1:
        for name, default in DEFAULTS_OF_LAYOUT_1.items():
            if settings.get(name) == default:
                settings[name] = "auto"
    if settings["mode"] == "measured":
        data = settings.get("data", "fashion-mnist")
        settings["data"] = _data_set_name(data) if is_of_layout_1 else data.rsplit("@", 1)[0]
    return settings
