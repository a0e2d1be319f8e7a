#!/usr/bin/env python3
"""Checks the Markdown files: links, named source files, and every command in an `sh` block.
It also checks the generated tables against the program, and the table of environment variables against the sources.
Every page that a source names must exist, and links must lead from the README to each.

    tests/docs.py BUILD [FILE...]

The blocks of a file run in order, in a scratch copy of the tree that uses the programs in BUILD. A line
`<!-- needs: X -->` before a block names a requirement. If X is an installed command, the block runs. Otherwise only its
syntax is checked, and its options are looked up in the help of chorale or of the script. A `text` block
after the line `<!-- output -->` is an excerpt of what the block before it prints.
"""

import fnmatch
import functools
import os
import pathlib
import re
import runpy
import shutil
import subprocess
import sys
import tempfile

ROOT = pathlib.Path(__file__).resolve().parent.parent
FOLDERS = ("base", "algos", "comm", "nn", "sim", "cli", "python", "experiments", "examples", "packaging", "plots", "tests", "docs")
READS = r"\b(?:getenv|environment_variable|environment_number)\("
README_WORDS = 850
BLOCK = re.compile(r"(?:<!-- needs: (.*?) -->\s*)?^ *```(\w*)\n((?s:.*?))^ *```$", re.M)


def anchors(path):
    headings = re.findall(r"^#+ (.*)", BLOCK.sub("", path.read_text()), re.M)
    texts = [re.sub(r"\]\([^)]*\)", "", heading) for heading in headings]  # without the addresses of links
    names = [re.sub(r"[^\w\- ]", "", text.lower()).replace(" ", "-") for text in texts]
    repetitions = [names[:index].count(name) for index, name in enumerate(names)]
    return {f"{name}-{repetition}" if repetition else name for name, repetition in zip(names, repetitions)}


def leads_somewhere(link, path):
    name, _, anchor = link.partition("#")
    target = path.parent / name if name else path
    return target.exists() and (not anchor or anchor in anchors(target))


def links(path):
    return re.findall(r"\]\((?!https?:)([^)]+)\)", BLOCK.sub("", path.read_text()))


def reachable_from(start):
    """Returns the Markdown files that a reader can reach by following links."""
    reached, unread = {start}, [start]
    while unread:
        page = unread.pop()
        for link in links(page):
            target = (page.parent / link.partition("#")[0]).resolve()
            if target.suffix == ".md" and target.exists() and target not in reached:
                reached.add(target)
                unread.append(target)
    return reached


def check_references(path):
    """Yields (subject, error or None), as all checks do."""
    prose = BLOCK.sub("", path.read_text())
    for link in links(path):
        yield link, None if leads_somewhere(link, path) else "broken link"
    for name in re.findall(rf"`((?:{'|'.join(FOLDERS)})/[a-z0-9_./-]+)[` ]", prose):
        if "mine" not in name and path.name != "changelog.md":  # Readers create the former. The latter names old paths.
            yield name, None if (ROOT / name).exists() or (path.parent / name).exists() else "no such file"
    if path == ROOT / "README.md":
        typed = re.sub(r"(?s)<!-- begin .*?<!-- end -->", "", path.read_text()).splitlines()
        yield "width", None if max(map(len, typed)) <= 100 else "a line has over 100 characters"
        words = len(path.read_text().split())
        yield "length", None if words <= README_WORDS else f"it has {words} words, but may have {README_WORDS}"
        (excerpt,) = [block for _, language, block in BLOCK.findall(path.read_text()) if language == "c"]
        linked = [(ROOT / link).read_text() for link in links(path) if link.endswith(".c")]
        yield excerpt, None if any(excerpt in text for text in linked) else "the linked source lacks these lines"
        reached = reachable_from(path)
        for page in sorted((ROOT / "docs").rglob("*.md")):
            yield str(page.relative_to(ROOT)), None if page in reached else "no chain of links leads from the README to this page"


@functools.lru_cache(None)
def sources():
    paths = (path for part in FOLDERS if part != "tests" for path in sorted((ROOT / part).rglob("*")))
    return {path: path.read_text() for path in paths if path.suffix in (".c", ".h", ".cu", ".def", ".py", ".sh", ".cmake")}


def variables_read(path, text):
    """C files also keep names in arrays, so every literal like A_B counts in a file that reads the environment."""
    if path.suffix in (".c", ".cu") and re.search(READS, text):
        return re.findall(READS + r'"(\w+)"', text) + re.findall(r'"([A-Z][A-Z0-9]*_[A-Z0-9_]*[A-Z0-9])"', text)
    if path.suffix == ".py" and not {"bench", "pytorch"} & set(path.relative_to(ROOT).parts):
        return re.findall(r"""(?:environ(?:\.get\(|\[)|getenv\(|\b_variable\()["']([A-Z]\w*)["']""", text)
    return []


def check_variables(path):
    section = path.read_text().partition("\n## Environment variables\n")[2].partition("\n## ")[0]
    listed = re.findall(r"`([^`]+)`", "".join(re.findall(r"^\|(.*?)\|", section, re.M)))
    for source, text in sources().items():
        for name in sorted(set(variables_read(source, text))):
            known = any(fnmatch.fnmatchcase(name, pattern) for pattern in listed)
            yield name, None if known else f"{source.relative_to(ROOT)} reads it, but the table has no row"
    for name in listed:
        yield name, None if any(name.rstrip("*") in text for text in sources().values()) else "no source uses it"


def check_manual(path, build):
    """Checks the pages that repeat facts of the sources or the program."""
    if path == ROOT / "docs/values.md":
        yield from check_variables(path)
    if "<!-- begin" in path.read_text() or ROOT / "docs/reference" in path.parents:
        yield "table", "stale: run docs/tables.py build/release" if path in stale_pages(build) else None
    if path == ROOT / "README.md":
        for source, text in sources().items():
            for name in sorted(set(re.findall(r"\bdocs/[a-z0-9_/-]+\.md(?:#[\w-]+)?", text))):
                yield name, None if leads_somewhere(name, path) else f"{source.relative_to(ROOT)} names a missing page"


@functools.lru_cache(None)
def stale_pages(build):
    return runpy.run_path(str(ROOT / "docs/tables.py"))["stale_pages"](build)


def bash(script, folder, *options):
    done = subprocess.run(["timeout", "1200", "bash", *options, "-c", script], cwd=folder, stdin=subprocess.DEVNULL,
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace", check=False)
    return done.stdout, f"exit code {done.returncode}\n{done.stdout[-1500:]}" if done.returncode else None


@functools.lru_cache(None)
def help_of(command):
    return bash(command + (" --help=all" if command.startswith(("chorale", "experiments/sweep")) else " --help"), ROOT)[0]


def check_options(block):
    yield block, bash(block, ROOT, "-n")[1]
    calls = r"(chorale (?:sim |data )?[a-z]+|(?:experiments|tests)/\S+\.sh)(.*?)(?= -- |[#|&;]|$)"
    entry = r"--entry='([^']*)'"  # The options of a study's entry are those of the trainer.
    found = re.findall(calls, re.sub(entry, "--entry", block.replace("\\\n", " ")), re.M)
    for command, rest in [*found, *(("chorale train", text) for text in re.findall(entry, block))]:
        for option in re.findall(r" (--[a-z-]+)", rest):
            yield f"{command} {option}", None if re.search(option + r"(?![a-z-])", help_of(command)) else "not in --help"


def without_numbers(line):
    return " ".join(re.sub(r"[\d.]*\d", "0", line).split())


def check_output(path, block, printed):
    """Each line of the excerpt after a block must begin a line that the block prints, apart from its numbers."""
    excerpt = re.search(re.escape(block) + r"```\s*<!-- output -->\s*```text\n(.*?)```", path.read_text(), re.S)
    lines = [without_numbers(line) for line in printed.splitlines()]
    for shown in excerpt[1].splitlines() if excerpt else []:
        beginning = without_numbers(shown.partition("...")[0])
        yield shown, None if any(line.startswith(beginning) for line in lines) else "the block does not print this"


def check_commands(path, build):
    blocks = [(needs, block) for needs, language, block in BLOCK.findall(path.read_text()) if language == "sh"]
    runnable = [block for needs, block in blocks if not needs or shutil.which(needs)]
    for _, block in blocks:
        if block not in runnable:
            yield from check_options(block)
    if not runnable:
        return
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        for part in FOLDERS:
            shutil.copytree(ROOT / part, folder / part, symlinks=True)
        (folder / "build").mkdir()
        (folder / "build/release").symlink_to(build)
        (folder / "experiments/setup.sh").write_text("#!/bin/sh\n")  # tests/run.sh has run the real one.
        for _, language, block in BLOCK.findall(path.read_text()):  # The reader saves these under the name in their first line.
            if language == "c" and (saved := re.match(r"/\* (\w+\.c) \*/\n", block)):
                (folder / saved[1]).write_text(block)
        for block in runnable:
            printed, error = bash(block, folder, "-e")
            yield block, error
            yield from check_output(path, block, printed)


def main(build, *names):
    build = pathlib.Path(build).resolve()
    os.environ.update(PATH=f"{build}:{os.environ['PATH']}", CHORALE_DEADLINE="200", OMPI_ALLOW_RUN_AS_ROOT="1",
                      OMPI_ALLOW_RUN_AS_ROOT_CONFIRM="1", OMPI_MCA_rmaps_base_oversubscribe="1")
    everything = [ROOT / "README.md", *(path for part in FOLDERS for path in sorted((ROOT / part).rglob("*.md")))]
    checks = failed = 0
    for path in [pathlib.Path(name).resolve() for name in names] or everything:
        for subject, error in (*check_references(path), *check_manual(path, build), *check_commands(path, build)):
            checks += 1
            if error:
                failed += 1
                print(f"FAILED: {os.path.relpath(path, ROOT)}: {subject.strip()}: {error}", flush=True)
    print(f"{checks} checks, {failed} failed")
    return 1 if failed or not checks else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if len(sys.argv) > 1 and sys.argv[1][0] != "-" else __doc__)
