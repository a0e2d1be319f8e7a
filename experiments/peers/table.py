#!/usr/bin/env python3
"""Collects the rows of comparisons in a CSV file, and makes Markdown tables of their medians.

    table.py add --to=FILE --from=ROWS --exit=CODE [--sizes=BYTES,...] KEY=VALUE...
                                              append a run's rows; a missing size becomes a failed row
    table.py allreduce FILE [--causes=FILE]   print the tables of compare.sh, and known causes where chorale is slower
                                              (CSV: date, network, workers or "any", from and to in bytes, cause)
    table.py pytorch FILE                     print the table of compare.sh --pytorch
    table.py training FILE [--ceilings=FILE]  print the table of resnet50.sh, and the share of a GPU's peak
    table.py record --to=FILE --from=TABLE --section=NAME --origin=TEXT --command=TEXT
                                              replace a marked section of docs/results.md

Exit: 0 done, 1 rows have wrong elements or are missing, 2 wrong usage.
"""

import csv
import os
import re
import statistics
import sys
import textwrap

COLUMNS = {
    "allreduce": ["started", "round", "system", "network", "workers", "cores", "bytes", "in_place", "calls", "time_us", "wrong", "reason",
                  "version", "load", "machine", "operation"],
    "training": ["started", "round", "system", "image_size", "batch", "threads", "workers", "steps", "precision", "images_per_s",
                 "reason", "version", "load", "machine", "bytes_moved_per_step"],
}
PEERS = {"openmpi": "Open MPI", "mpich": "MPICH", "gloo": "Gloo"}
OURS = {"ordinary": "chorale", "own": "chorale, own memory"}
LIMITS = {"bare": "bare exchange"}  # shown, but not compared
DIGITS = 3  # significant digits in tables


# ---- add ----

def read_rows(path):
    with open(path, newline="", encoding="utf-8") as file:
        return list(csv.DictReader(file, restval=""))


def incomplete(row, value):
    """Returns why a row is unusable, or an empty text."""
    if row.get("refused"):
        return "refused: " + row["refused"]
    try:
        if float(row.get(value) or "nan") > 0:
            return ""
    except ValueError:
        pass
    return "no time"


def add(to, source, code, sizes, keys):
    columns = COLUMNS["training" if "image_size" in keys else "allreduce"]
    value = "images_per_s" if "image_size" in keys else "time_us"
    fresh = not os.path.exists(to) or os.path.getsize(to) == 0
    if not fresh:  # Releases differ in their columns.
        with open(to, newline="", encoding="utf-8") as file:
            columns = next(csv.reader(file))
    rows, bad = [], 0
    for row in read_rows(source):
        merged = {**keys, **{k: v for k, v in row.items() if k in columns and v}}
        merged["system"] = keys["system"]
        merged["reason"] = incomplete(row, value)
        if value == "time_us" and not merged["reason"] and row.get("wrong") != "0":
            merged["reason"] = "wrong elements" if row.get("wrong") else "not checked"
        bad += merged["reason"] != "" and not row.get("refused")
        rows.append(merged)
    why = f"failed with exit code {code}" if code else "it printed no row"
    missing = [size for size in sizes if size not in {row.get("bytes") for row in rows}]
    rows += [{**keys, "bytes": size, "reason": why} for size in missing]
    bad += len(missing)
    if not rows or (code != 0 and bad == 0):
        rows.append({**keys, "reason": why})
        bad += 1
    with open(to, "a", newline="", encoding="utf-8") as file:
        writer = csv.DictWriter(file, columns, restval="", extrasaction="ignore")
        if fresh:
            writer.writeheader()
        writer.writerows(rows)
    return 1 if bad else 0


# ---- tables ----

def number(value):
    if value >= 10**(DIGITS - 1):
        return f"{value:.0f}"
    return f"{value:#.{DIGITS}g}"


def spread(values):
    """Median and (min..max)."""
    if not values:
        return "-"
    text = number(statistics.median(values))
    return text if len(values) == 1 else f"{text} ({number(min(values))}..{number(max(values))})"


def ratio(a, b):
    return f"{statistics.median(a) / statistics.median(b):.2f}" if a and b else "-"


def fastest(groups):
    """Returns the list with the smallest median, or an empty one."""
    groups = [values for values in groups if values]
    return min(groups, key=statistics.median) if groups else []


def size_name(size):
    for shift, unit in ((20, "M"), (10, "K")):
        if size % (1 << shift) == 0:
            return f"{size >> shift}{unit}"
    return str(size)


def line(cells):
    return "| " + " | ".join(cells) + " |"


def head(cells, texts):
    return [line(cells), "|" + "|".join(" --- " if i < texts else " ---: " for i in range(len(cells))) + "|"]


def first_seen(rows, column):
    return list(dict.fromkeys(row[column] for row in rows if row[column]))


def preface(rows):
    rounds = len(first_seen(rows, "round"))
    return [f"{'; '.join(first_seen(rows, 'version'))}. Medians of {rounds} round{'s' * (rounds != 1)} "
            "(smallest..largest); systems alternate.", ""]


def complaints(rows):
    """Returns one line per unusable row, and the number of failures. Refusals are not failures."""
    lines, failures = [], 0
    for row in rows:
        if row["reason"]:
            what = ", ".join(f"{row[key]} {word}".strip() for key, word in (
                ("network", ""), ("workers", "workers"), ("bytes", "bytes"), ("image_size", "px"), ("batch", "images")) if row.get(key))
            lines.append(f"- {row['system']}, {what}, round {row['round']}: {row['reason']}")
            failures += not row["reason"].startswith("refused")
    return (["", "Missing from the medians:", ""] + list(dict.fromkeys(lines)) if lines else []), failures


# ---- allreduce ----

NETWORKS = {"shm": "In shared memory", "tcp": "Over tcp on 127.0.0.1"}


def times_of(rows, network, in_place):
    """{(workers, bytes): {system: µs of each round}}. Gloo is over tcp and in place only, and appears in every table."""
    cells = {}
    for row in rows:
        gloo = row["system"] == "gloo"
        if row.get("bytes") and (gloo or (row["network"], row["in_place"] or in_place) == (network, in_place)):
            times = cells.setdefault((int(row["workers"]), int(row["bytes"])), {}).setdefault(row["system"], [])
            times += [] if row["reason"] else [float(row["time_us"])]
    return cells


def against_best(ours, times):
    """Our median divided by the fastest peer's, bold above 1."""
    text = ratio(ours, fastest([times.get(peer, []) for peer in PEERS]))
    return f"**{text}**" if text != "-" and float(text) > 1 else text


def ours_in(cells):
    """{system: title}. The rows of the first release name an algorithm as their system."""
    found = {system for times in cells.values() for system in times}
    others = sorted(s for s in found - {*PEERS, *OURS, *LIMITS} if not s.startswith("torch-"))
    return {s: OURS.get(s, s) for s in (*OURS, *others) if s in found}


def known_causes(cells, network, causes):
    """One line for each cause that applies to a size at which a peer is fastest."""
    lines, systems = [], ours_in(cells)
    for (workers, size), times in sorted(cells.items()):
        if against_best(fastest([times.get(s) for s in systems]), times).startswith("**"):
            lines += [f"- {workers} workers, {size_name(size)}: {c['cause']} ({c['date']})" for c in causes
                      if c["network"] == network and c["workers"] in ("any", str(workers))
                      and int(c["from"]) <= size <= int(c["to"])]
    return ["", "Known causes where chorale is slower:", ""] + lines if lines else []


def comparison(cells):
    ours = ours_in(cells)
    systems = [s for s in (*LIMITS, *PEERS) if any(s in times for times in cells.values())] + list(ours)
    names = [{**LIMITS, **PEERS, **ours}[s] for s in systems]
    lines = head(["workers", "bytes"] + names + [f"{name} ÷ best peer" for name in ours.values()], 0)
    for (workers, size), times in sorted(cells.items()):
        lines.append(line([str(workers), size_name(size)] + [spread(times.get(s)) for s in systems] +
                          [against_best(times.get(s), times) for s in ours]))
    return lines


def allreduce(rows, causes):
    lines = preface(rows)
    lines += ["Times are µs per call of an f32 sum; every element is checked. chorale uses `auto`, in ordinary memory (malloc) "
              "or its own (comm_alloc). **Bold**: slower than the best peer."]
    if any(row["system"] in LIMITS for row in rows):
        lines[-1] += " In the bare exchange, two processes only swap the bytes, without a library or a sum."
    for in_place, how in (("false", "out of place"), ("true", "in place")):
        for network, title in NETWORKS.items():
            cells = times_of(rows, network, in_place)
            if ours_in(cells):
                lines += ["", f"### {title}, {how}", ""] + comparison(cells) + known_causes(cells, network, causes)
    return lines


def pytorch(rows):
    systems = {"openmpi": "Open MPI", "mpich": "MPICH", "ordinary": "chorale", "own": "chorale, own", "gloo": "torch: Gloo",
               "torch-ordinary": "torch: chorale", "torch-own": "torch: chorale, own"}
    lines = preface(rows)
    lines += ["Times are µs per in-place f32 sum or per training step; every element is checked. chorale uses `auto`, in ordinary "
              "memory or its own. Gloo uses tcp; the others use shared memory. The torch columns call torch.distributed and do not "
              "rewrite the input between sums. **Bold**: slower than Gloo.", ""]
    lines += head(["operation", "workers", "bytes", *systems.values(), "torch: chorale ÷ Gloo", "own ÷ Gloo"], 1)
    for operation in ("allreduce", "DDP step"):
        cells = times_of([row for row in rows if (row.get("operation") or "allreduce") == operation], "shm", "true")
        for (workers, size), times in sorted(cells.items()):
            ratios = [against_best(times.get(s), {"gloo": times.get("gloo")}) for s in ("torch-ordinary", "torch-own")]
            lines.append(line([operation, str(workers), size_name(size)] + [spread(times.get(s)) for s in systems] + ratios))
    return lines


# ---- training ----

# Multiplications and additions of ResNet-50's training for one image of 224 x 224: 4.09e9 products forward (He et al.
# 2015, with the stride in the 3x3), twice that backward but for the first layer's images (0.12e9).
FLOP_224 = 2 * (3 * 4.09e9 - 0.12e9)


def shares(cases, speeds_of, ceilings):
    peak = float(ceilings["bf16_tflops"])
    lines = ["", f"This GPU's measured peak is {peak:.4g} TFLOP/s in bf16 matrix products.", ""]
    lines += head(["pixels", "batch", "system", "TFLOP/s", "share"], 0)
    for case in cases:
        for system, speeds in speeds_of(case).items():
            if speeds:
                rate = statistics.median(speeds) * FLOP_224 * (case[0] / 224) ** 2 / 1e12
                lines.append(line([str(case[0]), str(case[1]), system, f"{rate:.4g}", f"{100 * rate / peak:.3g} %"]))
    return lines


def memory_shares(rows, ceilings):
    """The memory traffic that chorale's plan needs at least, as a share of the GPU's measured copy rate."""
    rates = {}
    for row in rows:
        if row.get("bytes_moved_per_step") and ceilings.get("copy_gb_per_s"):
            steps_per_s = float(row["images_per_s"]) / int(row["batch"]) / int(row.get("workers") or 1)
            rates.setdefault((row["image_size"], row["batch"]), []).append(steps_per_s * float(row["bytes_moved_per_step"]) / 1e9)
    if not rates:
        return []
    peak = float(ceilings["copy_gb_per_s"])
    lines = ["", f"A copy on this GPU reads and writes {peak:.4g} GB/s. chorale's bytes are counted from its plan, not measured.", ""]
    lines += head(["pixels", "batch", "GB/s", "share"], 0)
    for case, values in rates.items():
        lines.append(line([*case, f"{statistics.median(values):.4g}", f"{100 * statistics.median(values) / peak:.3g} %"]))
    return lines


def training(rows, ceilings):
    good = [row for row in rows if not row["reason"]]
    systems = sorted({row["system"] for row in good}, key=lambda s: (s != "chorale", s))
    keys = ("image_size", "batch", "workers", "threads")

    def case_of(row):
        return tuple(int(row.get(k) or 1) for k in keys)

    def speeds_of(case):
        return {s: [float(row["images_per_s"]) for row in good if row["system"] == s and case_of(row) == case] for s in systems}

    lines = preface(rows)
    precisions = sorted({row.get("precision") or "f32" for row in rows})
    lines += [f"Images/s of all workers, ResNet-50 in {', '.join(precisions)}. Batch and threads are per worker. chorale loads and "
              "resizes its images; PyTorch gets a prepared batch. **Bold**: slower than PyTorch.", ""]
    lines += head(["pixels", "batch", "workers", "threads"] + systems + ["ours ÷ best PyTorch"], 0)
    cases = sorted({case_of(row) for row in good})
    for case in cases:
        speeds = speeds_of(case)
        best = max((s for s in systems if s != "chorale" and speeds[s]), key=lambda s: statistics.median(speeds[s]), default=None)
        by_round = {(row["system"], row["round"]): float(row["images_per_s"]) for row in good if case_of(row) == case}
        ratios = [speed / by_round[best, number] for (system, number), speed in by_round.items()
                  if system == "chorale" and (best, number) in by_round]
        lead = f"**{spread(ratios)}**" if ratios and statistics.median(ratios) < 1 else spread(ratios)
        lines.append(line([str(k) for k in case] + [spread(speeds[s]) for s in systems] + [lead]))
    return lines + (shares(cases, speeds_of, ceilings) + memory_shares(good, ceilings) if ceilings else [])


def record(to, source, section, origin, command):
    with open(to, encoding="utf-8") as file:
        before, begin, rest = file.read().partition(f"<!-- begin {section} -->\n")
    _, end, after = rest.partition("<!-- end -->\n")
    if not end:
        sys.exit(f"table.py: {to} has no section {section}: add <!-- begin {section} --> and <!-- end -->")
    command = re.sub(r" --program=\S+", "", re.sub(r"--(data|python|out|openmpi|mpich)=\S+", r"--\1=PATH", command))
    with open(source, encoding="utf-8") as file:
        lines = [f"{origin} `{command}`.", ""] + file.read().splitlines()
    lines = [text if text.startswith("|") else textwrap.fill(text, 100, break_on_hyphens=False) for text in lines]
    with open(to + ".part", "w", encoding="utf-8") as file:
        file.write(before + begin + "\n".join(lines) + "\n\n" + end + after)
    os.replace(to + ".part", to)


def main(words):
    options = dict(word.split("=", 1) for word in words[1:] if "=" in word)
    if words[:1] == ["add"] and {"--to", "--from", "--exit", "system"} <= set(options):
        keys = {key: value for key, value in options.items() if not key.startswith("--")}
        sizes = options["--sizes"].split(",") if "--sizes" in options else []
        return add(options["--to"], options["--from"], int(options["--exit"]), sizes, keys)
    names = ("--to", "--from", "--section", "--origin", "--command")
    if words[:1] == ["record"] and set(names) == set(options):
        return record(*(options[name] for name in names))
    ceilings = read_rows(options["--ceilings"])[0] if "--ceilings" in options else None
    causes = read_rows(options["--causes"]) if "--causes" in options else []
    tables = {"allreduce": lambda rows: allreduce(rows, causes), "pytorch": pytorch, "training": lambda rows: training(rows, ceilings)}
    if words and words[0] in tables and len(words) == 2 + len(options):
        rows = read_rows(words[1])
        if not rows:
            sys.exit(f"table.py: {words[1]}: no rows: let the comparison finish first")
        lines, failures = complaints(rows)
        print("\n".join(tables[words[0]](rows) + lines))
        return 1 if failures else 0
    print(__doc__, file=sys.stderr)
    return 2


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
