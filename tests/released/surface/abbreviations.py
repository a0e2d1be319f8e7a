"""Checks that each abbreviation that a release accepted still has its meaning.

Users can shorten a bundled platform or profile to one word of its name, and the options of some
scripts to a prefix. The abbreviations follow from the releases' lists. Only those that a later name
also matches are tried on the build. `lists` always maps a release to its entries, oldest first.
"""

import collections
import os
import re
import subprocess
import sys

from from_sources import is_experiment

WITHOUT_WORDS = ("e98d41f.txt", "81d4c50.txt")
WITH_SHELL_PARSERS = (*WITHOUT_WORDS, "0.3.0.txt")  # Their shell scripts accepted no prefixes.

# A script with argparse imports these packages before it parses its options.
WITHOUT_PACKAGES = """
import runpy, sys, unittest.mock
class Packages:
    def find_spec(self, name, *_):
        if name.split(".")[0] in ("torch", "torchvision", "numpy"):
            return type(sys.__spec__)(name, self, is_package=True)
    def create_module(self, spec):
        return unittest.mock.MagicMock()
    def exec_module(self, module):
        pass
sys.meta_path.insert(0, Packages())
del sys.argv[0]
runpy.run_path(sys.argv[0], run_name="__main__")
"""


def words_of(name):
    return set() if name.endswith("-even") else set(name.split("-"))


def prefixes_of(flag):
    return {flag[:length] for length in range(len("--x"), len(flag) + 1)}


def meanings(entries, pattern, shorten):
    """Maps each (owner, abbreviation) to its names. `pattern` finds an owner and a name."""
    found = collections.defaultdict(set)
    for match in filter(None, map(re.compile(pattern).fullmatch, entries)):
        for short in shorten(match[2]):
            found[match[1], short].add(match[2])
    return found


def contested(lists, current, pattern, shorten):
    """Maps (owner, abbreviation, name) to the last release in which no other name matched."""
    today = meanings(current, pattern, shorten)
    known, found = set(), {}
    for release, entries in lists.items():
        known |= entries
        for (owner, short), names in meanings(known, pattern, shorten).items():
            if len(names) == 1 and short not in names and len(today[owner, short]) > 1:
                found[(owner, short, *names)] = release
    return found


def lost_words(program, lists, current):
    pattern = r"path experiments/(platform|profile)s/(.*)\.txt"
    for (kind, word, name), release in contested(lists, current, pattern, words_of).items():
        if release in WITHOUT_WORDS:
            continue
        if program.run("parse", kind, word).stdout != program.run("parse", kind, name).stdout:
            yield f"--{kind}={word} no longer means {name}: add it to base/names.c"


def command_with_prefixes(root, script, release):
    """Returns the words that start a script, or None if the release accepted no prefixes for it."""
    path = root / script
    has_our_parser = is_experiment(root, path) or script == "plots/plot.py"
    if path.suffix != ".py":
        return [path] if has_our_parser and release not in WITH_SHELL_PARSERS else None
    if has_our_parser:
        return [sys.executable, path]
    if "argparse.ArgumentParser(" in path.read_text():
        return [sys.executable, "-c", WITHOUT_PACKAGES, path]
    return None


def complaint(command, flag):
    """Returns the error for a missing or an unwanted value, which names the option's meaning."""
    for word in flag, f"{flag}=1":
        done = subprocess.run(
            [*command, word, "--help"],
            env={**os.environ, "PYTHONDONTWRITEBYTECODE": "1"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=600,
            check=False,
        )
        if done.returncode == 2:
            return done.stderr
    sys.exit(f"surface: {command[-1]} {flag} gave no usage error: {done.stderr}")


def with_help(entries):
    """The lists leave out the option --help of scripts."""
    scripts = {entry.split()[1] for entry in entries if entry.startswith("flag ")}
    return entries | {f"flag {script} --help" for script in scripts}


def lost_prefixes(root, lists, current):
    lists = {release: with_help(entries) for release, entries in lists.items()}
    found = contested(lists, with_help(current), r"flag (\S+/\S+) (--\S+)", prefixes_of)
    for (script, prefix, flag), release in found.items():
        command = command_with_prefixes(root, script, release)
        if command and complaint(command, prefix) != complaint(command, flag):
            yield f"{script} {prefix} no longer means {flag}: set `since` of the newer option"


def lost(program, lists, current):
    return sorted(
        [*lost_words(program, lists, current), *lost_prefixes(program.root, lists, current)]
    )
