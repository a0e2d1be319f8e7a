#!/usr/bin/env python3
"""Counts the tests of a CTest run for tests/run.sh. Prints a line per suite, then "PASSED FAILED SKIPPED".

    count.py JUNIT STEP ALLOWED PASSED

CTest counts programs, so this reads Criterion's summaries from the output. A program without one (plain_*, fuzz_*) is one
test. An empty suite fails, and so does a leak, which Criterion would pass. Verdicts and output come from the JUnit file,
because any other call of ctest overwrites its log.
Criterion's summary leaves out skipped tests, so they are read from its report, BUILD/tests/SUITE.tap.
A script reports a skipped part in a line with the word "skipped".

ALLOWED and PASSED are the files of run.sh's --skips and --passed, or empty.
"""

import fnmatch
import pathlib
import re
import sys
import xml.etree.ElementTree

ONE_TEST = re.compile(r"^(?!.*\.test_)")  # anything but a Criterion suite
SYNTHESIS = re.compile(r"Synthesis: Tested: (\d+) \| Passing: (\d+) \| Failing: (\d+) \| Crashing: (\d+)")
SKIP = re.compile(r"^ok - (\S+) .*# SKIP (?!test was skipped$)(.*)", re.M)  # The excluded reason marks a test outside the filter.
SKIPPED_PART = re.compile(r"(?<!\d )(?<![\w-])skipped(?=:| ['\"]| [\w -]+:)")
SKIPPED_TOTAL = re.compile(r"\bskipped=(\d+)|\b(\d+) skipped\b")  # as in unittest's summary
TOTALS = re.compile(r"^(\d+) passed, (\d+) failed$")
COLOUR = re.compile(r"\[NON-XML-CHAR-0x1B\]\[[0-9;]*m")  # This is how CTest writes an escape character.


def outputs(path):
    """{suite: lines that its program printed}."""
    cases = xml.etree.ElementTree.parse(path).getroot().iter("testcase")
    return {case.get("name"): COLOUR.sub("", case.findtext("system-out", "")).splitlines() for case in cases}


def verdicts(path):
    """(suite, passed | failed | skipped) in the order of the tests."""
    for case in xml.etree.ElementTree.parse(path).getroot().iter("testcase"):
        skipped = case.find("skipped")
        if skipped is not None and "SKIP_RETURN_CODE" in skipped.get("message", ""):
            yield case.get("name"), "skipped"
        else:
            yield case.get("name"), "passed" if case.get("status") == "run" else "failed"


def skips(name, body, verdict, report):
    """One line with the reason for each test or part that was skipped."""
    if verdict == "skipped":
        return [next((line for line in reversed(body) if "skipped: " in line), "skipped")]
    if not ONE_TEST.search(name):
        return [": ".join(found) for found in SKIP.findall(report.read_text(errors="replace"))] if report.exists() else []
    reasons = [line.strip() for line in body if SKIPPED_PART.search(line)]
    total = max((int("".join(found)) for line in body for found in SKIPPED_TOTAL.findall(line)), default=0)
    return reasons + ["no reason was printed"] * (total - len(reasons))


def forbidden(name, reasons, allowed):
    """The reasons that no line of the file `allowed` permits."""
    rules = [line.split(None, 1) for line in pathlib.Path(allowed).read_text().splitlines() if line and line[0] != "#"]
    texts = [text for pattern, text in rules if fnmatch.fnmatchcase(name, pattern)]
    return [reason for reason in reasons if not any(fnmatch.fnmatchcase(reason, f"*{text}*") for text in texts)]


def count(name, body, verdict, reasons):
    """(passed, failed, skipped, remark) of one suite."""
    synthesis = [match for match in map(SYNTHESIS.search, body) if match and not ONE_TEST.search(name)]
    tested, passing, failing, crashing = (int(text) for text in synthesis[-1].groups()) if synthesis else (0, 0, 0, 0)
    remark = "; ".join(sorted(set(reasons)))
    if verdict == "skipped":
        return passing, 0, max(1, tested - passing), remark
    if any("ERROR: LeakSanitizer" in line for line in body):
        return passing, max(1, failing + crashing), 0, "leaks memory"
    if synthesis and tested == 0 and not reasons:
        return 0, 1, 0, "has no tests"
    if verdict != "passed":
        return passing, max(1, failing + crashing), 0, "fails" if synthesis or ONE_TEST.search(name) else "ended before its last test"
    if synthesis:
        return passing, failing + crashing, len(reasons), remark
    if ONE_TEST.search(name):
        totals = TOTALS.match(body[-1]) if body else None
        return int(totals.group(1)) if totals else 1, 0, len(reasons), remark
    return 0, 1, 0, "printed no summary"


def main():
    junit, step, allowed, record = sys.argv[1:5]
    bodies = outputs(junit)
    reports = pathlib.Path(junit).parent.parent / "tests"
    found = []
    for name, verdict in verdicts(junit):
        body = bodies.get(name, [])
        reasons = skips(name, body, verdict, reports / f"{name}.tap")
        passed, failed, skipped, remark = count(name, body, verdict, reasons)
        wrong = forbidden(name, reasons, allowed) if allowed and not failed else []
        if wrong:
            failed, skipped = len(wrong), max(0, skipped - len(wrong))
            remark = f"{allowed} does not allow this skip: " + "; ".join(sorted(set(wrong)))
        found.append((name, passed, failed, skipped, remark))
    for name, passed, failed, skipped, remark in sorted(found, key=lambda row: row[2] > 0):
        print(f"{step}: {name}: {passed} passed, {failed} failed, {skipped} skipped{': ' if remark else ''}{remark}")
    if record:
        with open(record, "a", encoding="utf-8") as file:
            file.writelines(f"{step} {name}\n" for name, passed, failed, _, _ in found if passed and not failed)
    print(*(sum(row[column] for row in found) for column in (1, 2, 3)))


if __name__ == "__main__":
    main()
