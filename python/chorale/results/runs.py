"""Reads and formats a sweep's runs.csv, for the sweep and the plots. released.py migrates the rows of older releases."""

from __future__ import annotations

import json
import math
import os
from dataclasses import dataclass

from chorale._common.errors import Failure
from chorale.results import released, spreadsheet
from chorale.results.keys import conditions_of

VERSION = 9  # of the layout, in the column table_version. Layouts 1 (40 columns) and 2 (49) lack that column.
RELEASE = "0.10.0"  # in the column `defaults`, and in a sweep's job.json and commands.json
COLUMNS = (
    "key,allreduce,workers,mode,device,model,image_size,batch,steps,images_per_s,step_ms_p50,step_ms_p99,compute_ms,"
    "comm_ms,exposed_ms,bytes_sent_per_step,efficiency,baseline,loss,top1,consensus,seed,transport,platform,commit,"
    "host,started,kind,wire,bucket_bytes,overlap,threads,nodes,warmup_steps,repeats,step_ms_ci95,segment,window,"
    "status,reason,efficiency_ci95,baseline_images_per_s,cores_used,cores_waited,cores_others,cores_stolen,program,processor,"
    "doubt,link,step_ms,predicted_step_ms,predicted_efficiency,limited_by,hosts,provider,launcher,scaling,data,table_version,"
    "adapter,schedule,gossip_over,gossip_exact,precision,image_wait_ms,prediction_error,defaults,library_network,"
    "host_ms,efficiency_with_host,trainable,connections,"
    "peer_access,intra_rate,entry_options,network_error,step_ms_slower,step_ms_faster,resolved_method,"
    "node_gbit_per_s,steps_by_bandwidth,decided,wire_sum_error,trained_by"
).split(",")
ADDED_IN_LAYOUT = {6: COLUMNS[69:73], 7: COLUMNS[73:79], 8: COLUMNS[79:82], 9: COLUMNS[82:]}
REQUIRED = ("allreduce", "workers", "mode", "batch", "images_per_s", "status")
MODES = ("measured", "emulated", "replayed", "peers", "simulated")
ON_PLATFORM = ("peers", "simulated")  # The column `platform` names the cluster of these modes.
SCRIPT_LAUNCHER = "chorale.launch"
TRAINING_PROGRAMS = ("chorale train", SCRIPT_LAUNCHER)  # the values of the column `trained_by`
STATES = ("ok", "refused", "failed")
CLUSTER_LAUNCHERS = ("slurm", "mpirun", "template")  # The other values of the column `launcher` mean one machine.
COUNTS = ("workers", "batch")
WHOLE = (*COUNTS, "image_size", "steps", "seed", "bucket_bytes", "threads", "warmup_steps", "repeats", "segment", "window")
REALS: tuple[str, ...] = ("images_per_s", "step_ms_p50", "step_ms_p99", "step_ms_ci95", "compute_ms", "comm_ms", "exposed_ms")
REALS += ("bytes_sent_per_step", "efficiency", "efficiency_ci95", "baseline_images_per_s", "loss", "consensus", "top1")
REALS += ("cores_used", "cores_waited", "cores_others", "cores_stolen", "step_ms", "predicted_step_ms", "predicted_efficiency")
REALS += ("image_wait_ms", "prediction_error", "host_ms", "efficiency_with_host")
REALS += ("network_error", "step_ms_slower", "step_ms_faster", "node_gbit_per_s", "wire_sum_error")


def number(text):
    """Parse a field as a number. An empty or invalid field becomes nan."""
    try:
        return float(text)
    except (TypeError, ValueError):
        return math.nan


def flaw(row):
    """Return the reason why a row is invalid, or an empty string."""
    for name, choices in (("mode", MODES), ("status", STATES)):
        if row[name] not in choices:
            return f"{name} is {row[name][:40]!r}: not one of {', '.join(choices)}"
    if not row["allreduce"]:
        return "allreduce is empty"
    for name in (*COUNTS, *REALS):
        text = row[name]
        needed = name in COUNTS or (row["status"] == "ok" and name == "images_per_s")
        if needed and not number(text) > 0 or text and not math.isfinite(number(text)):
            return f"{name} is {text[:40]!r}: not a valid number"
        if name in COUNTS and not text.isdecimal():
            return f"{name} is {text[:40]!r}: not a whole number"
    return ""


@dataclass
class Table:
    """The contents of a runs.csv."""

    rows: list[dict[str, str]]  # Each has all of COLUMNS and `extra`.
    extra: list[str]  # the user's own columns
    flaws: list[str]  # one message for each line that is missing from `rows`


def names_of(header: list[str]) -> list[str]:
    """Return a distinct name for each column. The user's own columns keep their spelling."""
    names: dict[str, None] = {}
    for place, text in enumerate(header, 1):
        name = spreadsheet.column_name(text)
        if name in COLUMNS and name in names:
            raise Failure(f"two columns are named {name}: rename or remove one")
        if name not in COLUMNS:
            name = text or f"column {place}"
            while name in names:
                name += "+"
        names[name] = None
    for name in REQUIRED:
        if name not in names:
            raise Failure(f"the column {name} is missing: pass the runs.csv of a sweep")
    return list(names)


def row_of(fields: dict[str, str], mark: str) -> dict[str, str]:
    """Return a row with every column in its plain spelling. Raises ValueError with the cause."""
    row = {**dict.fromkeys(COLUMNS, ""), **fields}
    if any(row[name] == "NA" for name in REALS):  # R writes this into every empty field.
        row.update({name: "" for name in COLUMNS if row[name] == "NA"})
    for name in filter(row.get, COLUMNS):
        try:
            if name in REALS:
                row[name] = spreadsheet.real(row[name], mark)
            else:
                row[name] = spreadsheet.unprotect(spreadsheet.whole(row[name], mark) if name in WHOLE else row[name])
        except ValueError as error:
            raise ValueError(f"{name} is {row[name][:40]!r}: {error}") from None
    if not row["program"].isalnum():  # A spreadsheet took the hash for a number.
        row["program"] = released.settings_of(row["key"]).get("program", "").partition("+")[0] if row["program"] else ""
    row.update(mode=row["mode"].lower(), status=row["status"].lower())
    if problem := flaw(row):
        raise ValueError(problem)
    return row


def header_of(sheet) -> list[str]:
    """Return the headings. In a table of an earlier layout, a user's own column gives way to a new one of its name."""
    names = list(map(spreadsheet.column_name, sheet.header))
    versions = {number(dict(zip(names, record.fields or ())).get("table_version")) for record in sheet.records}
    latest = max((version for version in versions if not math.isnan(version)), default=VERSION)
    later = [added for layout, added in ADDED_IN_LAYOUT.items() if layout > latest and not set(added) <= set(names)]
    return [f"own {text}" if any(name in added for added in later) else text for name, text in zip(names, sheet.header)]


def check_version(rows: list[dict[str, str]]) -> None:
    for row in rows:
        if (version := number(row.get("table_version"))) > VERSION:
            raise Failure(f"written by a newer chorale (table version {version:g}, this one reads 1 to {VERSION}): upgrade chorale")


def may_end_within_a_field(data: bytes, names: list[str]) -> bool:
    """True if a table with the sweep's own columns lacks its last line end, as after a full disk."""
    return names == COLUMNS[: len(names)] and not spreadsheet.text_of(data).endswith(("\n", "\r"))


def lacks_its_program(row: dict[str, str]) -> bool:
    """True if the column `trained_by` should name a program, and does not."""
    needs_one = (row["mode"], row["status"], row["defaults"]) == ("simulated", "ok", RELEASE)
    return bool(needs_one or row["trained_by"]) and row["trained_by"] not in TRAINING_PROGRAMS


def parse(data: bytes) -> Table:
    """Read the bytes of a table of any release. Raises Failure if the table as a whole is unusable."""
    sheet = spreadsheet.parse(data, COLUMNS)
    check_version([dict(zip(map(spreadsheet.column_name, sheet.header), record.fields or ())) for record in sheet.records])
    names, found, flaws = names_of(header_of(sheet)), {}, {}
    least = max(place for place, name in enumerate(names, 1) if name in COLUMNS)
    for record in sheet.records:
        fields = record.fields
        if fields is None:
            flaws[record.line] = "a quotation mark is not closed, or a field is too long"
        elif len(fields) < least or any(fields[len(names) :]):
            flaws[record.line] = f"{len(fields)} fields, but the header has {len(names)}"
        else:
            found[record.line] = {**dict.fromkeys(names, ""), **dict(zip(names, fields))}
    if sheet.records and (last := sheet.records[-1].line) in found and may_end_within_a_field(data, names):
        if names[-1] in (*REALS, "steps_by_bandwidth"):
            found[last][names[-1]] = ""  # No number is better than a part of one.
        elif names[-1] == "trained_by" and lacks_its_program(found[last]):
            flaws[last] = "the file ends within this row"
            del found[last]
    mark = spreadsheet.decimal_mark((row.get(name, "") for row in found.values() for name in REALS), sheet.separator)
    rows = []
    for line, given in found.items():
        try:
            rows.append(row_of(given, mark))
        except ValueError as error:
            flaws[line] = str(error)
    if "table_version" not in names and "defaults" not in names:
        released.migrate(rows, 3 if "launcher" in names else 2 if {"program", "doubt"}.intersection(names) else 1)
    elif "defaults" not in names:
        released.migrate_names([row for row in rows if not number(row["table_version"]) >= 4], 3)
    for row in rows:
        version = number(row["table_version"])  # The user may have removed that column.
        if version < 5 or math.isnan(version) and "library_network" not in names:
            released.rename(row, 4)
        if version < 8 or math.isnan(version) and "resolved_method" not in names:
            released.name_former_defaults(row)
            released.add_columns_of_layout_8(row)
        row["table_version"] = str(VERSION)
    extra = [name for name, text in zip(names, sheet.header) if name not in COLUMNS and (text or any(row[name] for row in rows))]
    rows = [{name: row[name] for name in (*COLUMNS, *extra)} for row in rows]
    return Table(rows, extra, [f"line {line}: {flaws[line]}" for line in sorted(flaws)])


def load(path):
    """Return the rows of a runs.csv of any release, as dicts with every column. Raises Failure.

    These are the less obvious columns:

    key                 every setting that affects the result
    allreduce           the algorithm or method; `entry_options` has the options of its --entry
    resolved_method     the method with the options that chorale has chosen; `schedule` is its inner allreduce
    decided             the algorithms that `auto` has chosen for the buckets, with its reasons
    wire_sum_error      the squared error of the sums under `quantized` or `mxfp4`, relative to their squares: measured in a
                        real training, and otherwise the expected one for independent, normally distributed gradients
    gossip_over         whether gossip runs between sites, nodes or workers; `gossip_exact` is yes if it gives the exact mean
    batch               the batch size per worker, also with strong scaling
    efficiency          against this row's own single-worker runs; tables use the median of a network's such runs
    doubt               why the result is uncertain; `limited_by` is processors, gpu, images, host or fallback
    host_ms             the time per step that the busiest real worker spent issuing messages
    predicted_step_ms   the simulated step time of a run between emulated hosts, or among emulated peers
    prediction_error    the expected relative error of a simulated time of communication
    steps_by_bandwidth  pairs of a factor on `node_gbit_per_s` and the simulated step time at that bandwidth
    trained_by          the program whose step a simulated row predicts: chorale train, or chorale.launch with a PyTorch script
    trainable           no if chorale train would reject a simulated algorithm's rounding
    cores_used          the cores that a worker used; `cores_others` went to other programs, and `cores_stolen` to the hypervisor
    cores_waited        the largest share of the time that a worker waited for a core
    transport           with `provider` and `adapter`, chorale's network; `library_network` is NCCL's
    defaults            the release; 0.3.0 includes earlier ones, and 0.6.0 includes 0.7.0

    Only rows up to 0.8.0 have `efficiency_with_host` (with the host overhead, which their steps lack), and `step_ms_slower`
    and `step_ms_faster` (with all links changed by `network_error`).
    """
    try:
        table = parse(spreadsheet.read(path))
    except OSError as error:
        raise Failure(f"{path}: {error.strerror}: pass the runs.csv of a sweep") from None
    except Failure as error:
        raise Failure(f"{path}: {error}") from None
    if table.flaws:
        raise Failure(f"{path}: {table.flaws[0]}: correct or remove that line")
    return table.rows


def stored_text(value) -> str:
    """Return a value as the table holds it: on one line, and without bytes that are not UTF-8."""
    return " ".join(str(value).splitlines()).strip().encode("utf-8", "replace").decode()


def line(row: dict[str, str], extra: list[str]) -> str:
    """Format a row as one line. The user's own columns are written as they were read, formulas included."""
    texts = {name: stored_text(row[name]) for name in COLUMNS}
    ours = [text if name in REALS else spreadsheet.protect(text) for name, text in texts.items()]
    return spreadsheet.line([*ours, *(row.get(name, "") for name in extra)])


def chosen(rows, notes):
    """Keep one row per algorithm, mode, worker count, link, workload and settings. Prefer the row that the latest sweep
    used, then the newest row. Local measurements count only on the host of the latest sweep, and not beside a cluster's."""

    def counts(row):
        if row["mode"] == "simulated" or row["launcher"] in CLUSTER_LAUNCHERS or row["key"] in keys:
            return True
        return row["host"] == notes.get("host", row["host"]) and notes.get("launcher") not in CLUSTER_LAUNCHERS

    def further_platform(row):  # Only the keys on a sweep's second and later platforms have `nodes`.
        is_rate = row["platform"].endswith("bit/s")  # It is a point of a curve, which another rate must not replace.
        return row["platform"] if row["mode"] in ON_PLATFORM and (is_rate or "nodes" in released.settings_of(row["key"])) else ""

    def best_of(some, platform_of):
        def point(row):
            entry = row["allreduce"], row.get("entry_options", "")
            settings = {name: text for name, text in conditions_of(row["key"]).items() if name != "defaults"}
            workload = row["device"], row["batch"], row["scaling"] or "weak", frozenset(settings.items())
            return entry, row["mode"], row["workers"], row["link"], workload, platform_of(row)

        best = {point(row): row for row in sorted(some, key=lambda row: (row["key"] in keys, row["started"]))}
        return [row for row in some if best[point(row)] is row]

    keys = set(notes.get("keys", ()))
    latest = best_of([row for row in rows if counts(row)], further_platform)
    return best_of(latest, lambda row: row["platform"])  # One sweep's first platform may be another's second.


def json_object(path):
    """Return the object in a JSON file, or {} if the file is missing or damaged."""
    try:
        with open(path, encoding="utf-8-sig") as file:
            notes = json.loads(file.read(spreadsheet.MOST_BYTES))
    except (OSError, ValueError, RecursionError):
        return {}
    return notes if isinstance(notes, dict) else {}


def provenance(path):
    """Return the provenance.json beside the table, or {} if it is missing."""
    notes = json_object(os.path.join(os.path.dirname(os.path.abspath(path)), "provenance.json"))
    if "table_version" not in notes:
        released.migrate_provenance(notes)
    return notes
