"""Computes the identity of a data set for the row keys: its name and a checksum, such as `imagenet@d172f808b73f`.

On a cluster's file system each stat() is a request to a server, and ImageNet has 1.3 million files. So the checksum
covers the names of all files, but the contents of only a sample. The results folder stores it in data.json. Later calls
check only the folders and the files that are not images, so they miss an image that was overwritten in place.

Up to 0.3.0 the checksum covered every file, including FILE.tar.list. For a data set of few files both agree.
"""

from __future__ import annotations

import contextlib
import glob
import hashlib
import os
import re
import zlib
from typing import Any, Mapping, Sequence

from chorale.results.runs import json_object

from .batch import store
from .cluster import UNKNOWN
from .origin import GENERATED, read, stem
from .running import log

CACHE = re.compile(
    r"(\.index|\.tar\.list|\.tar\.(index|list)\.tmp(\.[0-9]+)?)$", re.IGNORECASE
)  # nn/data/formats/tar_cache.h
IMAGE = re.compile(
    r"\.(jpe?g|png|webp|xml)$", re.IGNORECASE
)  # An XML file holds the label of one image.
MOST_IMAGES, MOST_OTHERS = 64, 2048  # files in the sample
MOST_READ = (
    1 << 28
)  # A sample up to this many bytes is hashed; a larger one is compared by size and mtime.


def walk(path: str) -> tuple[list[str], list[str]]:
    """Return the folders and the sorted files under a path. Unlike os.walk(), this never stats a link to an image."""
    if not os.path.isdir(path):
        return [], [path]
    folders = [path]
    files: list[str] = []
    for folder in folders:
        with contextlib.suppress(PermissionError), os.scandir(folder) as entries:
            for entry in entries:
                (folders if not IMAGE.search(entry.name) and entry.is_dir() else files).append(
                    entry.path
                )
    return folders, sorted(files)


def sample(files: Sequence[str], most: int) -> Sequence[str]:
    return files[:: -(-len(files) // most) or 1]


def checksum(path: str, examined: Sequence[str], named: Sequence[str] = ()) -> str:
    """Return the identity of the data set at `path`, from the contents of some files and the names of the others."""
    facts = [(file, os.stat(file)) for file in examined]
    whole = sum(about.st_size for _, about in facts) <= MOST_READ
    total = hashlib.sha256()
    for file, about in facts:
        content = zlib.crc32(read(file)) if whole else about.st_mtime_ns
        total.update(
            f"{os.path.relpath(file, path)}\0{about.st_size}\0{content}\0".encode(
                "utf-8", "surrogateescape"
            )
        )
    total.update("\0".join(file[len(path) :] for file in named).encode("utf-8", "surrogateescape"))
    return f"{stem(path)}@{total.hexdigest()[:12]}"


def stamps(timed: Sequence[str], listed: Sequence[str]) -> list[Any]:
    """Return what shows a change of these files and folders. The `listed` folders hold tar files, so our caches change
    their times."""
    names = [
        sorted(name for name in os.listdir(folder) if not CACHE.search(name)) for folder in listed
    ]
    return [
        [[about.st_size, about.st_mtime_ns] for about in map(os.stat, timed)],
        zlib.crc32(ascii(names).encode()),
    ]


def survey(path: str, known: Mapping[str, Any]) -> dict[str, Any]:
    """Return the entry of data.json for a path: the `known` one if nothing has changed. Raises OSError."""
    with contextlib.suppress(OSError, KeyError, TypeError):
        if known["stamps"] == stamps(known["timed"], known["listed"]) and known["identity"]:
            return dict(known)
    folders, files = walk(path)
    files = [file for file in files if file == path or not CACHE.search(file)]
    others = [file for file in files if not IMAGE.search(file)]
    listed = {os.path.dirname(file) for file in others if file.lower().endswith(".tar")} & set(
        folders
    )
    timed = [*(folder for folder in folders if folder not in listed), *sample(others, MOST_OTHERS)]
    entry = {"timed": timed, "listed": sorted(listed), "stamps": stamps(timed, sorted(listed))}
    examined = {
        *sample(others, MOST_OTHERS),
        *sample(list(filter(IMAGE.search, files)), MOST_IMAGES),
    }
    return {
        "identity": checksum(
            path, sorted(examined), [file for file in files if file not in examined]
        ),
        **entry,
    }


def former_identities(path: str, text: str) -> list[str]:
    """Return the identities that the releases up to 0.3.0 gave the data set, before and after its first training."""
    log(f"some rows have another checksum of the data set: checking every file of {path}, once")
    after = [file for file in walk(path)[1] if not file.endswith(".index")]
    before = [file for file in after if not CACHE.search(file)]
    try:
        return [
            checksum(path, files) for files in ([after] if before == after else [before, after])
        ]
    except OSError:  # such as a dangling link
        return [text]


def has_other_data(folder: str, identity: str) -> bool:
    """True if a row or a batch job of this results folder names another data set."""
    other = re.compile(
        b" data=(?!%s |%s |%s )"
        % tuple(re.escape(os.fsencode(name)) for name in (identity, GENERATED, UNKNOWN))
    )
    patterns = (
        os.path.join(glob.escape(folder), name)
        for name in ("runs.csv", "jobs/*/job.json", "jobs/*/runs.csv")
    )
    return any(other.search(read(path)) for pattern in patterns for path in glob.glob(pattern))


def identify(options: Mapping[str, Any]) -> tuple[str, dict[str, str]]:
    """Return the identity of --data, and {former identity: identity} for --keep. If the value names no readable files,
    it is its own identity: the data is synthetic, or training will report the error."""
    text, job = options["data"], options["job"]
    if (
        job
        and (given := json_object(os.path.join(job, "job.json")).get("data", UNKNOWN)) != UNKNOWN
    ):
        return given, {}
    path = next(filter(os.path.exists, (text, text.partition(":")[2])), None)  # PATH or FORMAT:PATH
    if path is None:
        return text, {}
    folder = job or os.path.join(options["results"], options["name"])
    stored = json_object(os.path.join(folder, "data.json"))
    try:
        entry = survey(path, stored.get(path, {}))
    except OSError:
        return text, {}
    if (
        options["keep"]
        and not job
        and "former" not in entry
        and has_other_data(folder, entry["identity"])
    ):
        entry["former"] = former_identities(path, text)
    if entry != stored.get(path) and not options["dry-run"]:
        store(os.path.join(folder, "data.json"), {**stored, path: entry})
    return entry["identity"], dict.fromkeys(entry.get("former", ()), entry["identity"])
