"""Checks that docs/reference/ lacks no command, option, catalogue entry or public function.

The generators read JSON and source files. This test asks the text help, the text of `chorale list`,
the library's symbols and the imported package instead, so that a fault of theirs cannot hide here.
"""

import functools
import importlib
import inspect
import os
import re
import sys
import unittest
from typing import NamedTuple

from tests.running import BUILD, ROOT, run_command

REFERENCE = ROOT / "docs/reference"
sys.path.insert(0, str(ROOT / "docs"))

from generate import catalogue, markdown  # noqa: E402

# The page of each kind of entry that `chorale list KIND` prints.
CATALOGUE_PAGES = {
    "algorithms": "algorithms.md",
    "libraries": "algorithms.md",
    "collectives": "algorithms.md",
    "methods": "methods.md",
    "graphs": "graphs.md",
    "gatherings": "partner-selection.md",
    "wires": "wire-formats.md",
}
LAB_MODULES = ("experiment", "options", "stats", "tables")


class Need(NamedTuple):
    """A pattern that a page must have, below `heading` if that is given."""

    what: str
    page: str
    pattern: str
    heading: str = ""


@functools.lru_cache(maxsize=None)
def output(*words):
    variables = {"PYTHONPATH": str(ROOT / "python"), "CHORALE_LIBRARY": str(library())}
    done = run_command(words, env={**os.environ, **variables})
    return done.stdout


def chorale(*words):
    return output(str(BUILD / "chorale"), *words)


def library():
    return BUILD / "libchorale.so.0"


def heading(name):
    return rf"^#+ `?{re.escape(name)}`?$"


# ---- commands ----


def option_needs(command, help_text):
    """Each flag must be in the head of a list item, because a mere mention explains nothing."""
    synopses = re.findall(r"^  (-\S.*?)(?:  |$)", help_text, re.M)
    flags = re.findall(r"(?:^|, )(--?[a-z][\w-]*)", ", ".join(synopses))
    flags += re.findall(r"[(,] ?also (--[\w-]+)\)", " ".join(help_text.split()))
    for flag in sorted(set(flags) - {"-h", "--help"}):
        in_head = rf"^\* \*\*(`[^`]*`\*\* \(also (`[^`]*`, )*)?`{flag}[`=\[]"
        yield Need(f"{command} {flag}", f"commands/{command}.md", in_head)


def command_needs():
    listing = chorale("--help").partition("commands:")[2].partition("\n\n")[0]
    helps = {name: chorale(name, "--help=all") for name in re.findall(r"^  (\w+)", listing, re.M)}
    for name, text in helps.items():
        for alternatives in re.findall(rf"^(?:usage:| {{6}}) chorale {name} ([a-z|]+)", text, re.M):
            for word in alternatives.split("|"):
                synopsis = rf"^chorale {name} ([a-z]+\|)*{word}\b"
                yield Need(f"{name} {word}", f"commands/{name}.md", synopsis)
    for name in "launch", "simulate":
        helps[name] = output(sys.executable, "-B", "-m", f"chorale.{name}", "--help")
    for name, text in helps.items():
        yield Need(f"command {name}", "commands.md", rf"\]\(commands/{name}\.md\)")
        yield from option_needs(name, text)


# ---- the catalogue ----


def entries(kind):
    """Return the lines below each entry of one kind in `chorale list --long`, by name."""
    title = chorale("list", kind).splitlines()[0]
    section = chorale("list", "--long").partition(title)[2].partition("\n\n")[0]
    return dict(re.findall(r"^  (\S+).*((?:\n {3,}.*)*)", section, re.M))


def entry_needs(page, name, details):
    yield Need(f"{page} {name}", page, heading(name))
    for key in re.findall(r"^ {6}([\w-]+)=", details, re.M):
        yield Need(f"{page} {name}:{key}", page, rf"^\* \*\*`{key}`", heading=name)
    for aliases in re.findall(r"^ {6}aliases +(.*)", details, re.M):
        for alias in aliases.split():
            yield Need(f"{page} alias {alias}", page, rf"Aliases: .*`{alias}`", heading=name)


def catalogue_needs():
    for kind, page in CATALOGUE_PAGES.items():
        for name, details in entries(kind).items():
            yield from entry_needs(page, name, details)
    for name, details in entries("presets").items():
        base = re.search(r"^ {6}spec +([\w-]+)", details, re.M)[1]
        page = "methods.md" if base in entries("methods") else "algorithms.md"
        yield from entry_needs(page, name, details)
    shared = chorale("list", "--long").rpartition("\n\n")[2]
    _, of_algorithms, of_graphs = re.split(r"^\S.*", shared, flags=re.M)
    for page, text in ("algorithms.md", of_algorithms), ("graphs.md", of_graphs):
        for key in re.findall(r"^ {6}([\w-]+)=", text, re.M):
            yield Need(f"{page} {key}", page, rf"^\* \*\*`{key}`")


# ---- the libraries ----


def c_needs():
    symbols = output("nm", "-D", "--defined-only", str(library()))
    for name in re.findall(r" T (chorale_\w+)", symbols):
        yield Need(name, "c.md", heading(name))
    header = output("cc", "-E", "-dD", "-P", str(ROOT / "comm/library/chorale.h"))
    for name in sorted(set(re.findall(r"\b(?:CHORALE|chorale)_\w+", header)) - {"CHORALE_H"}):
        pattern = rf"^(    |#define ){name}\b" if name.isupper() else heading(name)
        yield Need(name, "c.md", pattern)


def member_needs(page, owner, members):
    for member in members:
        if not member.startswith("_"):
            pattern = rf"{heading(f'{owner}.{member}')}|^\* `{member}\b"
            yield Need(f"{owner}.{member}", page, pattern)


def object_needs(page, prefix, name, value):
    if not (inspect.isclass(value) or inspect.isfunction(value)):
        yield Need(prefix + name, page, rf"^\* `{name}\b")
        return
    yield Need(prefix + name, page, heading(prefix + name))
    if inspect.isclass(value):
        yield from member_needs(page, value.__name__, vars(value))


def imported_needs():
    for module_name, page in ("chorale", "chorale"), ("chorale.convex", "convex"):
        try:
            module = importlib.import_module(module_name)
        except ImportError:  # chorale.convex needs NumPy.
            continue
        for name in module.__all__:
            value = getattr(module, name)
            yield from object_needs(f"python/{page}.md", f"{module_name}.", name, value)
    for short_name in LAB_MODULES:
        module = importlib.import_module(f"chorale.lab.{short_name}")
        for name, value in vars(module).items():
            is_own = getattr(value, "__module__", None) == module.__name__
            if is_own and not name.startswith("_"):
                yield from object_needs("python/lab.md", f"{short_name}.", name, value)


def source_of(path):
    return (ROOT / "python/chorale" / path).read_text()


def method_needs(page, path, owner):
    body = re.search(rf"^class {owner}\b(.*?)(\n\n\n|\Z)", source_of(path), re.M | re.S)[1]
    yield from member_needs(page, owner, re.findall(r"^    def (\w+)", body, re.M))


def torch_needs():
    """chorale.torch cannot be imported without torch, so this searches its source."""
    page = "python/torch.md"
    public = re.search(r"^__all__ = \[(.*?)\]", source_of("torch.py"), re.M | re.S)[1]
    for name in re.findall(r"\w+", public):
        pattern = rf"{heading(f'chorale.torch.{name}')}|^\* `{name}\b"
        yield Need(f"chorale.torch.{name}", page, pattern)
    yield from method_needs(page, "_training/_method.py", "Method")
    yield from method_needs("python/worker.md", "_training/engines/_worker.py", "Worker")


# ---- the comparison ----


@functools.lru_cache(maxsize=None)
def needs():
    return {*command_needs(), *catalogue_needs(), *c_needs(), *imported_needs(), *torch_needs()}


def pages():
    paths = REFERENCE.rglob("*.md")
    return {path.relative_to(REFERENCE).as_posix(): path.read_text("utf-8") for path in paths}


def missing(texts, only_page=None):
    lacking = set()
    for need in needs():
        if only_page not in (None, need.page):
            continue
        text = texts.get(need.page, "")
        if need.heading:
            text = text.partition(f"\n### {need.heading}\n")[2].partition("\n#")[0]
        if not re.search(need.pattern, text, re.M):
            lacking.add(need.what)
    return sorted(lacking)


class Completeness(unittest.TestCase):
    def test_nothing_is_missing(self):
        self.assertEqual(missing(pages()), [], "run docs/tables.py build/release")

    def test_each_page_is_checked(self):
        overviews = {"python.md", "python/results.md", "torch-patches.md"}
        without_options = {"commands/parse.md"}
        checked = {need.page for need in needs()}
        self.assertEqual(set(pages()) - checked - overviews - without_options, set())

    def test_a_planted_omission_is_found(self):
        omissions = [
            ("commands.md", "(commands/doctor.md)", "command doctor"),
            ("commands/data.md", "chorale data pack DATA", "data pack"),
            ("commands/train.md", "**`--batch=", "train --batch"),
            ("commands/train.md", "`--gpus`", "train --gpus"),
            ("commands/sweep.md", "**`--dry-run`", "sweep --dry-run"),
            ("commands/launch.md", "**`--offload`", "launch --offload"),
            ("algorithms.md", "### swing\n", "algorithms.md swing"),
            ("algorithms.md", "`rabenseifner`", "algorithms.md alias rabenseifner"),
            ("methods.md", "**`stripes`", "methods.md diloco:stripes"),
            ("methods.md", "### ad-psgd\n", "methods.md ad-psgd"),
            ("graphs.md", "### star\n", "graphs.md star"),
            ("graphs.md", "**`over`", "graphs.md over"),
            ("partner-selection.md", "**`grace`", "partner-selection.md quorum:grace"),
            ("wire-formats.md", "### f32\n", "wire-formats.md f32"),
            ("c.md", "### `chorale_mix`", "chorale_mix"),
            ("c.md", "### `chorale_turn`", "chorale_turn"),
            ("c.md", "    CHORALE_BF16", "CHORALE_BF16"),
            ("python/chorale.md", "## `chorale.open`", "chorale.open"),
            ("python/chorale.md", "### `Group.mix`", "Group.mix"),
            ("python/torch.md", "### `Method.finish`", "Method.finish"),
            ("python/worker.md", "### `Worker.gather`", "Worker.gather"),
            ("python/lab.md", "### `stats.spread`", "stats.spread"),
        ]
        whole = pages()
        known = set(missing(whole))
        for page, text, expected in omissions:
            with self.subTest(expected):
                damaged = {**whole, page: whole[page].replace(text, "")}
                self.assertEqual(set(missing(damaged, page)) - known, {expected})

    def test_counts_leave_out_what_is_no_algorithm(self):
        algorithms = set(entries("algorithms")) - {"none", "auto", "msccl", "trees"}
        self.assertEqual(catalogue.counts(BUILD), (len(algorithms), len(entries("methods"))))


class Markdown(unittest.TestCase):
    def test_a_help_text_cannot_become_markup(self):
        text = markdown.inline("a <b> *c* [d](e) _f_ ~g~ $h$ `<i>` --j=k|l, m.", "")
        expected = r"a \<b\> \*c\* \[d\](e) \_f\_ \~g\~ \$h\$ `<i>` `--j=k|l`, m."
        self.assertEqual(text, expected)

    def test_a_bar_does_not_end_a_cell(self):
        self.assertEqual(markdown.table(["a"], [["`b|c`"]]).splitlines()[2], r"| `b\|c` |")

    def test_a_wrapped_line_does_not_begin_a_list(self):
        for mark in "-", "+", "1.", "#":
            lines = markdown.wrapped(f"{'x' * markdown.COLUMNS} {mark} y").splitlines()
            self.assertEqual(lines[1:], ["y"])
