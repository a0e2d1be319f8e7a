#!/usr/bin/env python3
"""Counts the tests of a CTest run for tests/run.sh. Prints a line per suite, then "PASSED FAILED SKIPPED".

    count.py LOG JUNIT STEP

CTest counts programs, so this reads Criterion's summaries from the log. A program without one (plain_*, fuzz_*) is one
test. An empty suite fails, and so does a leak, which Criterion would pass. Verdicts come from the JUnit file.
Criterion's summary leaves out skipped tests, so they are read from its report, BUILD/tests/SUITE.tap.
"""

import pathlib
import re
import sys
import xml.etree.ElementTree

BEGIN = re.compile(r"^\d+/\d+ Test: (\S+)$")
ONE_TEST = re.compile(r"^(?!.*\.test_)")  # anything but a Criterion suite
SYNTHESIS = re.compile(r"Synthesis: Tested: (\d+) \| Passing: (\d+) \| Failing: (\d+) \| Crashing: (\d+)")
SKIP = re.compile(r"^ok - .*# SKIP (?!test was skipped$)(.*)", re.M)  # The excluded reason marks a test outside the filter.
COLOUR = re.compile(r"\x1b\[[0-9;]*m")


def outputs(path):
    """{suite: lines that its program printed}."""
    bodies, body = {}, []
    with open(path, encoding="utf-8", errors="replace") as log:
        for line in log:
            line = COLOUR.sub("", line.rstrip("\n"))
            begin = BEGIN.match(line)
            if begin:
                body = bodies.setdefault(begin.group(1), [])
            else:
                body.append(line)
    return bodies


def verdicts(path):
    """(suite, passed | failed | skipped) in the order of the tests."""
    for case in xml.etree.ElementTree.parse(path).getroot().iter("testcase"):
        skipped = case.find("skipped")
        if skipped is not None and "SKIP_RETURN_CODE" in skipped.get("message", ""):
            yield case.get("name"), "skipped"
        else:
            yield case.get("name"), "passed" if case.get("status") == "run" else "failed"


def skips(path):
    """The reason of each test that skipped itself."""
    return SKIP.findall(path.read_text(errors="replace")) if path.exists() else []


def count(name, body, verdict, reasons):
    """(passed, failed, skipped, remark) of one suite."""
    synthesis = [match for match in map(SYNTHESIS.search, body) if match]
    tested, passing, failing, crashing = (int(text) for text in synthesis[-1].groups()) if synthesis else (0, 0, 0, 0)
    if verdict == "skipped":
        said = (line for line in body if "skipped: " in line and not line.startswith("Command: "))
        return passing, 0, max(1, tested - passing), next(said, "skipped")
    if any("ERROR: LeakSanitizer" in line for line in body):
        return passing, max(1, failing + crashing), 0, "leaks memory"
    if synthesis and tested == 0 and not reasons:
        return 0, 1, 0, "has no tests"
    if verdict != "passed":
        return passing, max(1, failing + crashing), 0, "fails" if synthesis or ONE_TEST.search(name) else "ended before its last test"
    if synthesis:
        return passing, failing + crashing, len(reasons), "; ".join(sorted(set(reasons)))
    if ONE_TEST.search(name):
        return 1, 0, 0, ""
    return 0, 1, 0, "printed no summary"


def main():
    log, junit, step = sys.argv[1:4]
    bodies = outputs(log)
    reports = pathlib.Path(junit).parent.parent / "tests"
    found = [(name, *count(name, bodies.get(name, []), verdict, skips(reports / f"{name}.tap")))
             for name, verdict in verdicts(junit)]
    for name, passed, failed, skipped, remark in found:
        print(f"{step}: {name}: {passed} passed, {failed} failed, {skipped} skipped{': ' if remark else ''}{remark}")
    print(*(sum(row[column] for row in found) for column in (1, 2, 3)))


if __name__ == "__main__":
    main()
