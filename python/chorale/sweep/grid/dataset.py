"""Computes the identity of a data set for the row keys, such as `imagenet@d172f808b73f`.

The identity is the name and a checksum. On a cluster's file system each stat() is a request to a
server, and ImageNet has 1.3 million files. So the checksum covers the names of all files, but the
contents of only a sample.

The results folder keeps a record of each data set in data.json. Later sweeps compare only the
stamps of the folders and of a sample. So they notice if the images were converted in place, but
may miss single ones, which change no step time. A record has these fields:

  identity  the result
  timed     the files and folders whose size and mtime show a change
  listed    the folders whose list of names shows a change
  stamps    the state of these two, as _stamps() returns it
  sampled   true if `timed` has some images, which it lacks up to release 0.8.0
"""

from __future__ import annotations

import contextlib
import hashlib
import math
import os
import re
import zlib
from typing import Any, Mapping, NamedTuple, Sequence

from chorale.results.runs import json_object

from ..json_files import store
from ..machines.cluster import UNKNOWN
from .origin import read, stem

# These patterns and limits all shape the identities in stored row keys. After a change to one of
# them, sweeps take a data set for another one, and run their cells again.
#
# chorale writes these files beside a data set. See nn/data/formats/tar_cache.h.
CACHE = re.compile(r"(\.index|\.tar\.list|\.tar\.(index|list)\.tmp(\.[0-9]+)?)$", re.IGNORECASE)
# An XML file counts as an image, because each image has one with its label.
IMAGE = re.compile(r"\.(jpe?g|png|webp|xml)$", re.IGNORECASE)
MOST_SAMPLED_IMAGES = 64
MOST_SAMPLED_OTHERS = 2048
MOST_READ = 1 << 28  # A sample of more bytes is compared by size and mtime, not by content.
CHECKSUM_DIGITS = 12

MOST_TIMED_IMAGES = 16  # Later sweeps compare the size and mtime of so many.


class Tree(NamedTuple):
    folders: list[str]
    files: list[str]  # sorted


def identify(options: Mapping[str, Any]) -> str:
    """Return the identity of the option --data.

    A value that names no readable files is its own identity. Either the data is synthetic, or
    training will report the error.
    """
    value: str = options["data"]
    job_folder = options["job"]
    if job_folder:  # The login node has stored its result as the field `data` of job.Job.
        from_login_node = json_object(os.path.join(job_folder, "job.json")).get("data", UNKNOWN)
        if from_login_node != UNKNOWN:
            return str(from_login_node)
    path = _existing_path_in(value)
    if path is None:
        return value

    folder = job_folder or options["out"]
    records_path = os.path.join(folder, "data.json")
    records = json_object(records_path)
    stored = records.get(path, {})
    try:
        record = dict(stored) if _is_current(stored) else _new_record(path)
    except OSError:
        return value
    if record != stored and not options["dry-run"]:
        store(records_path, {**records, path: record})
    return str(record["identity"])


def _existing_path_in(value: str) -> str | None:
    """Return the path in PATH or FORMAT:PATH, if it exists."""
    for path in (value, value.partition(":")[2]):
        if os.path.exists(path):
            return path
    return None


def _is_current(record: Mapping[str, Any]) -> bool:
    """True if a record of data.json is intact, and its data set shows no change."""
    try:
        is_unchanged = record["stamps"] == _stamps(record["timed"], record["listed"])
        return bool(is_unchanged and record["identity"] and record["sampled"])
    except (OSError, KeyError, TypeError):
        return False


def _new_record(path: str) -> dict[str, Any]:
    """Examine a data set, and return its record for data.json. Raises OSError."""
    tree = _walk(path)
    files = [file for file in tree.files if file == path or not CACHE.search(file)]
    images = [file for file in files if IMAGE.search(file)]
    others = [file for file in files if not IMAGE.search(file)]
    sampled_others = _sample(others, MOST_SAMPLED_OTHERS)
    sampled_images = _sample(images, MOST_SAMPLED_IMAGES)

    # chorale's caches change the mtime of a folder with tar files, so its names are compared.
    tar_folders = {os.path.dirname(file) for file in others if file.lower().endswith(".tar")}
    listed = sorted(tar_folders & set(tree.folders))
    timed = [folder for folder in tree.folders if folder not in tar_folders]
    timed += [*sampled_others, *_sample(sampled_images, MOST_TIMED_IMAGES)]
    # The stamps come first, so that the next sweep notices a change during the checksum.
    stamps = _stamps(timed, listed)

    examined = {*sampled_others, *sampled_images}
    only_named = [file for file in files if file not in examined]
    identity = _checksum(path, sorted(examined), only_named)
    return {
        "identity": identity,
        "timed": timed,
        "listed": listed,
        "stamps": stamps,
        "sampled": True,
    }


def _walk(path: str) -> Tree:
    """List everything under a path. Unlike os.walk(), this never stats a link to an image."""
    if not os.path.isdir(path):
        return Tree(folders=[], files=[path])
    folders = [path]
    files = []
    for folder in folders:  # The list grows during the loop, which makes the walk breadth-first.
        with contextlib.suppress(PermissionError), os.scandir(folder) as entries:
            for entry in entries:
                if not IMAGE.search(entry.name) and entry.is_dir():
                    folders.append(entry.path)
                else:
                    files.append(entry.path)
    return Tree(folders, sorted(files))


def _sample(files: list[str], most: int) -> list[str]:
    """Return up to `most` evenly spaced files."""
    stride = max(1, math.ceil(len(files) / most))
    return files[::stride]


def _checksum(path: str, examined: Sequence[str], only_named: Sequence[str]) -> str:
    """Return an identity from the contents of some files under `path`, and the names of others.

    Stored row keys hold the result, so the hashed bytes must never change.
    """
    statuses = [os.stat(file) for file in examined]
    reads_contents = sum(status.st_size for status in statuses) <= MOST_READ
    digest = hashlib.sha256()
    for file, status in zip(examined, statuses):
        version = zlib.crc32(read(file)) if reads_contents else status.st_mtime_ns
        facts = f"{os.path.relpath(file, path)}\0{status.st_size}\0{version}\0"
        digest.update(facts.encode("utf-8", "surrogateescape"))
    names = "\0".join(file[len(path) :] for file in only_named)
    digest.update(names.encode("utf-8", "surrogateescape"))
    return f"{stem(path)}@{digest.hexdigest()[:CHECKSUM_DIGITS]}"


def _stamps(timed: Sequence[str], listed: Sequence[str]) -> list[Any]:
    """Return the size and mtime of each `timed` path, and a checksum of the `listed` folders.

    The result is compared with its copy from data.json, so it must hold lists and no tuples.
    """
    times = [[status.st_size, status.st_mtime_ns] for status in map(os.stat, timed)]
    listings = []
    for folder in listed:
        listings.append(sorted(name for name in os.listdir(folder) if not CACHE.search(name)))
    return [times, zlib.crc32(ascii(listings).encode())]
