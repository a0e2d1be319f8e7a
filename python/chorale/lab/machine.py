"""This machine: its description for recorded rows."""

from __future__ import annotations

import os
import pathlib
import re

CORES = len(os.sched_getaffinity(0))  # that this process may use


def processor() -> dict[str, str]:
    """Return the fields of /proc/cpuinfo. The first core counts, and a missing model name is the architecture."""
    try:
        fields = re.findall(
            r"^(.*?)\s*: (.*?) *$", pathlib.Path("/proc/cpuinfo").read_text(encoding="utf-8"), re.M
        )
    except OSError:
        fields = []
    return {"model name": os.uname().machine, **dict(reversed(fields))}


def describe() -> str:
    fields = processor()
    name = fields["model name"]
    if "flags" in fields:
        vectors = (
            "AVX-512"
            if "avx512f" in fields["flags"]
            else "AVX2"
            if "avx2" in fields["flags"]
            else "no AVX2"
        )
        name += f" (family {fields['cpu family']}, model {fields['model']}, {vectors})"
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    return f"{name}, {CORES} cores, {memory:.0f} GiB, Linux {os.uname().release.partition('-')[0]}"


def has_bf16() -> bool:
    """True if the processor multiplies bf16 values itself."""
    fields = processor()
    return "bf16" in fields.get("flags", fields.get("Features", ""))
