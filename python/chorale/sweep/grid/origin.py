"""Copies the program so that rebuilds cannot affect a sweep, and computes checksums of the sweep's inputs."""

import glob
import hashlib
import json
import os
import re
import shutil
import zlib

from chorale._common import plugins
from chorale._common.errors import Failure
from chorale._common.program import check, run
from chorale._places import PROGRAM, cuda_folders
from ..command_line.values import ROOT, stem

BUILT = PROGRAM
DATA_FOLDER = "/usr/share/datasets/fashion-mnist"  # must match the default in nn/data/data.h
BUNDLED = "chorale.libs"  # The manylinux wheel's program finds its libraries here: three folders up, or beside itself.
PLUGINS_MODULE = "chorale-plugins.so"
GENERATED = "synthetic"
COPY = ".chorale-program"  # The folder of a Program lies in the results folder, which a cluster's nodes share.
SOURCES = ("*.c", "*.h", "*.def", "*.cu", "*.cuh", "*.txt", "CMakePresets.json")

# These differ between builds of the same sources, so they are excluded from the hash. A pattern that begins with
# a fixed byte is searched several times as fast as one that looks behind.
COMMIT = re.compile(rb"\0([0-9a-f]{12})(?=\0)")
BUILD_ID = re.compile(rb"(?s)(\x14\0\0\0\x03\0\0\0GNU\0).{20}")


def read(path):
    with open(path, "rb") as file:
        return file.read()


def alone(profile):
    """Return the simulated step of one worker. Raises Failure unless the program accepts the profile."""
    command = [BUILT, "sim", "train", "-n1", "--platform=1Tbit/s", f"--profile={profile}", "--json"]
    return json.loads(check(run(command)))


def read_profile(path):
    alone(path)  # The program limits the size.
    return read(path)


def fingerprint(path):
    """Return the file's name and checksum, so that editing it changes the row keys."""
    return f"{stem(path)}@{zlib.crc32(read(path)):08x}"


def libraries(program):
    """The shared libraries that a program is linked with. With this variable, the loader lists them and runs nothing."""
    listed = run([program], environment={**os.environ, "LD_TRACE_LOADED_OBJECTS": "1"})
    return re.findall(r"(?m)^\t(?:\S+ => )?(/.*) \(0x", listed.stdout)


class Program:
    """A copy of chorale and its modules in `folder`. The hash leaves out the system's libraries unless `local`, because
    a cluster's login node may have other ones than its nodes. Only real workers load the modules, which are large."""

    def __init__(self, folder, local=True, with_modules=True):
        self.path = os.path.join(folder, os.path.basename(BUILT))
        modules = glob.glob(os.path.join(glob.escape(os.environ.get("CHORALE_MODULES") or os.path.dirname(BUILT)), "chorale-*.so"))
        shutil.rmtree(folder, ignore_errors=True)  # Remove the copy that a killed sweep left.
        os.makedirs(folder)
        needed = [path for path in modules if with_modules or (plugins.loaded() and path.endswith(PLUGINS_MODULE))]
        for file in (BUILT, *needed):
            shutil.copy(file, folder)
        plugins.copy_libraries(folder)
        for place in "../../..", ".":
            bundled = os.path.realpath(os.path.join(os.path.dirname(BUILT), place, BUNDLED))
            if os.path.isdir(bundled):
                os.symlink(bundled, os.path.join(folder, BUNDLED))
                for name, libraries_folder in cuda_folders().items():
                    os.makedirs(os.path.dirname(os.path.join(folder, name)))
                    os.symlink(libraries_folder, os.path.join(folder, name))
                break
        os.environ["CHORALE_MODULES"] = folder
        commits = COMMIT.findall(read(self.path))
        self.commit = commit_of(commits[0].decode() if commits else "unknown")
        self.hash = self._hash([self.path], libraries(self.path) if local else [])
        self.modules_hash = self._hash(sorted(glob.glob(os.path.join(glob.escape(folder), "*.so"))), [])

    def keep(self, name, path, links):
        """Copy a platform into the folder `name`, so that later edits do not affect the sweep. Return the copy's path."""
        folder = os.path.join(os.path.dirname(self.path), name)
        os.makedirs(folder)
        if os.path.isfile(path) and not links.names_table:
            return shutil.copy(path, folder)
        copy = os.path.join(folder, stem(path).replace("/", "p") + ".txt")
        with open(copy, "w", encoding="utf-8") as file:
            file.write(links.text())
        return copy

    def keep_profile(self, name, data):
        """Store a profile's bytes under this name, and return its path."""
        path = os.path.join(os.path.dirname(self.path), "profile", f"{name}.txt")
        os.makedirs(os.path.dirname(path))
        with open(path, "wb") as file:
            file.write(data)
        return path

    @staticmethod
    def _hash(ours, others):
        total = hashlib.sha256()
        for path in ours:
            total.update(hashlib.sha256(BUILD_ID.sub(rb"\1", COMMIT.sub(b"\0", read(path)))).digest())
        for path in others:
            total.update(zlib.crc32(read(path)).to_bytes(4, "big"))  # SHA-256 takes 0.1 s for oneDNN alone.
        return total.hexdigest()[:12]


def commit_of(commit):
    """Return the commit plus a checksum of uncommitted changes. It is for display and not part of any key."""

    def git(*words):
        command = ["git", "-c", "safe.directory=*", "-C", ROOT, *words]
        return check(run(command)).encode()

    if not os.path.exists(os.path.join(ROOT, ".git")):
        return commit
    try:
        changes = git("diff", commit, "--", *SOURCES)
        for path in git("ls-files", "--others", "--exclude-standard", "-z", "--", *SOURCES).split(b"\0")[:-1]:
            changes += path + b"\0" + read(os.path.join(ROOT.encode(), path))
    except (OSError, Failure):
        return commit
    return f"{commit}+{zlib.crc32(changes):08x}" if changes else commit


def default_data():
    """Return the folder of Fashion-MNIST, from a package or from `chorale data fetch`, or else GENERATED."""
    cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return next(filter(os.path.isdir, (DATA_FOLDER, os.path.join(cache, "chorale", "fashion-mnist"))), GENERATED)
