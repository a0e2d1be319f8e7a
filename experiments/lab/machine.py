"""This machine: its description for recorded rows, and the packages that an experiment needs."""

from __future__ import annotations

import os
import pathlib
import re
import shutil
import subprocess
import sys

CORES = len(os.sched_getaffinity(0))  # that this process may use


def processor() -> dict[str, str]:
    """Return the fields of /proc/cpuinfo. The first core counts, and a missing model name is the architecture."""
    try:
        fields = re.findall(r"^(.*?)\s*: (.*?) *$", pathlib.Path("/proc/cpuinfo").read_text(encoding="utf-8"), re.M)
    except OSError:
        fields = []
    return {"model name": os.uname().machine, **dict(reversed(fields))}


def describe() -> str:
    fields = processor()
    name = fields["model name"]
    if "flags" in fields:
        vectors = "AVX-512" if "avx512f" in fields["flags"] else "AVX2" if "avx2" in fields["flags"] else "no AVX2"
        name += f" (family {fields['cpu family']}, model {fields['model']}, {vectors})"
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    return f"{name}, {CORES} cores, {memory:.0f} GiB, Linux {os.uname().release.partition('-')[0]}"


def has_bf16() -> bool:
    """True if the processor multiplies bf16 values itself."""
    fields = processor()
    return "bf16" in fields.get("flags", fields.get("Features", ""))


def install(*packages: str) -> str:
    """Install the Debian packages that are missing. Returns an empty text, or the cause of a failure and its cure."""
    if not shutil.which("dpkg-query"):
        return f"this system has no dpkg: install the equivalents of {' '.join(packages)}, and name them in the options"
    query = ["dpkg-query", "-W", "-f=${db:Status-Abbrev}"]
    missing = [name for name in packages if subprocess.run([*query, name], capture_output=True, check=False).stdout[1:2] != b"i"]
    cure = f"packages are missing: as root, apt-get update && apt-get install -y --no-install-recommends {' '.join(missing)}"
    if not missing or (os.geteuid() != 0 and not shutil.which("sudo")):
        return cure if missing else ""
    sudo = [] if os.geteuid() == 0 else ["sudo"] if sys.stdin.isatty() else ["sudo", "-n"]
    apt = [*sudo, "env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-y", "-qq", "-oAcquire::Retries=5",
           "-oDPkg::Lock::Timeout=300"]  # fmt: skip
    subprocess.run([*apt, "update"], stdout=sys.stderr, check=False)
    done = subprocess.run([*apt, "install", "--no-install-recommends", *missing], stdout=sys.stderr, check=False)
    return cure if done.returncode != 0 else ""
