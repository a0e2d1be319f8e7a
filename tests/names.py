"""Turns the names on the command line of tests/run.sh into a selection of CTest tests.

usage: names.py TARGETS [--exactly] NAME...

TARGETS is the list that tests/CMakeLists.txt writes. The output has three lines: a pattern for
`ctest -R`, the targets to build, and the selected case. An unusable name gives the exit code 2.
"""

import re
import sys
from pathlib import Path

TESTS = Path(__file__).resolve().parent
# In these folders, the beginning of a name selects all suites that have it.
FOLDERS = (
    "base",
    "algos",
    "comm",
    "nn",
    "sim",
    "cli",
    "lab",
    "study",
    "sweep",
    "package",
    "experiments",
)
CASE = re.compile(r"^(?:Test\(\w+,\s+|    def (?=test))(\w+)", re.MULTILINE)
MOST_LISTED = 40


class Unusable(Exception):
    pass


def name_of(path):
    """Return the name of the test that a file of tests/ defines."""
    stem = re.sub("^test_", "", path.stem) if path.suffix == ".py" else path.stem
    return ".".join([*path.parent.relative_to(TESTS).parts, stem])


def beginnings(name):
    """Return the beginnings of the names that this name selects, besides itself."""
    folder, dot, _ = name.partition(".")
    if name == "suites":
        return tuple(f"{each}." for each in FOLDERS)
    if dot and folder in FOLDERS:
        return (name,)
    return (f"{name}.",)


def cases_with(part, known):
    """Return TEST::CASE for the cases with this name, or else with this part of a name."""
    found = {}
    for path in sorted([*TESTS.rglob("test_*.c"), *TESTS.rglob("test_*.py")]):
        if name_of(path) in known:
            for case in CASE.findall(path.read_text(encoding="utf-8")):
                found[f"{name_of(path)}::{case}"] = case
    exact = [name for name, case in found.items() if case == part]
    return exact or [name for name, case in found.items() if part in case]


def only_match(part, matches, known):
    if not matches:
        steps = ", ".join(sorted({name.partition(".")[0] for name in known}))
        raise Unusable(
            f"{part} is no step, suite or case: use suites, asan, tsan, {steps}, "
            "or a suite such as comm.test_fabric"
        )
    if len(matches) > 1:
        listed = " ".join(matches[:MOST_LISTED]) + (" ..." if matches[MOST_LISTED:] else "")
        raise Unusable(f"{part} is a part of {len(matches)} names: use one of {listed}")
    return matches[0]


def select(word, known):
    """Return the tests that a word of the command line selects, and its case or ""."""
    name, _, case = word.partition("::")
    path = Path(name).resolve()
    is_file = path.is_file() and TESTS in path.parents
    name = name_of(path) if is_file else name
    matches = [each for each in known if name in each]
    # The parts of a suite, such as SUITE.sample, do not count as further matches.
    matches = [each for each in matches if each.rpartition(".")[0] not in matches]
    if case:
        test = name if name in known else only_match(name, matches, known)
        return [test], case
    starts = (f"{name}.",) if is_file else beginnings(name)
    tests = [each for each in known if each == name or each.startswith(starts)]
    if tests:
        return tests, ""
    return select(only_match(name, matches or cases_with(name, known), known), known)


def spelled_for(test, case):
    """Return the case as a pattern of Criterion, or as a name of unittest."""
    if ".test_" in test:
        case = case.replace("::", "/")
        return case if "/" in case else f"*/{case}"
    if test not in map(name_of, TESTS.rglob("test_*.py")):
        raise Unusable(f"{test} has no single cases: leave out ::{case}")
    return case.replace("::", ".")


def main(listing, words):
    rows = [line.split() for line in listing.read_text(encoding="utf-8").splitlines()]
    targets = {row[0]: row[1:] for row in rows}
    tests = []
    is_exact = words[0] == "--exactly"
    for word in words[is_exact:]:
        selected, case = ([word], "") if is_exact and word in targets else select(word, targets)
        if case and len(words) > 1:
            raise Unusable(f"{word} is a single case: run it without other names")
        tests += selected
    print("|".join(f"^{test}$" for test in tests).replace(".", "[.]"))
    print(*sorted({target for test in tests for target in targets[test]}))
    print(spelled_for(tests[0], case) if case else "")


if __name__ == "__main__":
    try:
        main(Path(sys.argv[1]), sys.argv[2:])
    except Unusable as error:
        print(f"run.sh: {error}", file=sys.stderr)
        sys.exit(2)
