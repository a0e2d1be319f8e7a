"""This machine: its description for recorded rows."""

from __future__ import annotations

import os
import pathlib
import re

CORES = len(os.sched_getaffinity(0))  # that this process may use


def processor() -> dict[str, str]:
    """Return the first core's fields in /proc/cpuinfo. The default model name is the machine's."""
    try:
        text = pathlib.Path("/proc/cpuinfo").read_text(encoding="utf-8")
    except OSError:
        text = ""
    fields: dict[str, str] = {}
    for name, value in re.findall(r"^(.*?)\s*: (.*?) *$", text, re.MULTILINE):
        fields.setdefault(name, value)
    fields.setdefault("model name", os.uname().machine)
    return fields


def _vector_extension(flags: str) -> str:
    if "avx512f" in flags:
        return "AVX-512"
    if "avx2" in flags:
        return "AVX2"
    return "no AVX2"


def describe() -> str:
    """Name the processor, the cores, the memory and the kernel in one line."""
    fields = processor()
    name = fields["model name"]
    is_x86 = "flags" in fields
    if is_x86:
        vectors = _vector_extension(fields["flags"])
        name += f" (family {fields['cpu family']}, model {fields['model']}, {vectors})"
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    kernel = os.uname().release.partition("-")[0]
    return f"{name}, {CORES} cores, {memory_gib:.0f} GiB, Linux {kernel}"


def has_bf16() -> bool:
    """True if the processor multiplies bf16 values itself."""
    fields = processor()
    features = fields.get("flags", fields.get("Features", ""))  # x86 and Arm differ in the name.
    return "bf16" in features
