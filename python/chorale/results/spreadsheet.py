"""Reads a CSV file as spreadsheets and editors save it, and writes text that spreadsheets do not evaluate.

The reader accepts UTF-8, UTF-16 and Windows-1252, any line ends, and commas, semicolons, tabs or bars as separators.
It skips empty rows and the title lines above the header. It knows nothing about the meaning of columns.
"""

from __future__ import annotations

import codecs
import csv
import io
import itertools
import re
from dataclasses import dataclass
from decimal import Decimal
from typing import Collection, Iterable

from chorale._common.errors import Failure

MOST_BYTES = 64 << 20  # about 70,000 rows of a sweep
MOST_TITLE_LINES = 50
MOST_LINES_PER_ROW = 50  # A quoted field may hold line breaks.
SEPARATORS = ",;\t|"
MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
FORMULA = re.compile(r"'*[=+\-@]")


@dataclass
class Record:
    """One row of the file. `fields` is None if its quotes do not pair up."""

    line: int
    fields: list[str] | None


@dataclass
class Sheet:
    header: list[str]
    records: list[Record]
    separator: str


def read(path: str) -> bytes:
    """Return the file's bytes. Raises Failure above MOST_BYTES, and OSError."""
    with open(path, "rb") as file:
        data = file.read(MOST_BYTES + 1)
    if len(data) > MOST_BYTES:
        raise Failure(
            f"larger than {MOST_BYTES >> 20} MiB, the limit for a table: check the name, or split the table"
        )
    return data


def lines_of(data: bytes) -> list[str]:
    """Decode the lines one by one, so that a damaged line cannot change how the others are read."""
    wide = next((name for mark, name in MARKS if data.startswith(mark)), "")
    if not wide and data[:16].count(0) == 8:
        wide = "utf-16-be" if data[0] == 0 else "utf-16-le"
    if wide:
        data = data.decode(wide, errors="replace").encode("utf-8")
    lines = []
    for raw in data.splitlines():
        try:
            text = raw.decode("utf-8")
        except UnicodeDecodeError:
            text = raw.decode("cp1252", errors="replace")
        lines.append(text.lstrip("\ufeff").replace("\0", "\ufffd"))
    if lines and lines[-1] == "\x1a":  # the end-of-file mark of DOS
        lines.pop()
    return lines


def split(lines: Iterable[str], separator: str) -> tuple[list[str] | None, int]:
    """Return the fields of the first row, and the number of lines that it spans."""
    reader = csv.reader(
        (text.rstrip(" ") + "\n" for text in lines),
        delimiter=separator,
        skipinitialspace=True,
        strict=True,
    )
    try:
        return [field.strip() for field in next(reader)], reader.line_num
    except csv.Error:
        return None, 1


def column_name(text: str) -> str:
    """Return a header's plain spelling: `Images per s` is `images_per_s`."""
    return re.sub(r"[\s_-]+", "_", text.strip().lower())


def parse(data: bytes, known: Collection[str]) -> Sheet:
    """Split a file into rows. The header is the line with the most `known` column names, and needs two of them."""
    if data.startswith((b"PK\x03\x04", b"\xd0\xcf\x11\xe0")):
        raise Failure("a workbook or an archive, not text: save the table as CSV")
    lines = lines_of(data)
    best, start, separator = 1, -1, ""
    for index, mark in itertools.product(range(min(len(lines), MOST_TITLE_LINES)), SEPARATORS):
        names = {column_name(name) for name in split([lines[index][: 1 << 16]], mark)[0] or ()}
        if (count := len(names.intersection(known))) > best:
            best, start, separator = count, index, mark
    if start < 0:
        raise Failure(
            "no header with the columns of a sweep, separated by commas, semicolons or tabs: pass a runs.csv"
        )
    header = split([lines[start]], separator)[0] or []
    records, index = [], start + 1
    while index < len(lines):
        fields, spanned = (
            split(lines[index : index + MOST_LINES_PER_ROW], separator) if lines[index] else ([], 1)
        )
        if spanned > 1 and len(fields or ()) != len(header):
            fields, spanned = None, 1  # An unclosed quote must not swallow the following rows.
        if fields is None or (any(fields) and fields != header):
            records.append(Record(index + 1, fields))
        index += spanned
    return Sheet(header, records, separator)


# ---- numbers ----


def plain(text: str, mark: str) -> str | None:
    """Return a number as Python spells it, or None if `text` is no number with `mark` as its decimal mark."""
    other = "," if mark == "." else "."
    whole = rf"[0-9]*|[1-9][0-9]{{0,2}}(?:[{other} \u00a0\u202f'’][0-9]{{3}})+"
    match = re.fullmatch(
        rf"([-+−]?)({whole})(?:[{mark}]([0-9]*))?([eE][-+]?[0-9]{{1,3}})?\s?(%?)", text
    )
    if not match or not (match[2] or match[3]):
        return None
    number = ("-" if match[1] in ("-", "−") else "") + (re.sub("[^0-9]", "", match[2]) or "0")
    number += (f".{match[3]}" if match[3] else "") + (match[4] or "")
    return f"{Decimal(number).scaleb(-2):f}" if match[5] else number


def decimal_mark(texts: Iterable[str], separator: str) -> str:
    """Return the decimal mark that most numbers prove, or an empty string if the numbers leave it open."""
    lead = sum(
        (plain(text, ".") is not None) - (plain(text, ",") is not None)
        for text in texts
        if "." in text or "," in text
    )
    return "," if lead < 0 else "." if lead > 0 or separator == "," else ""


def real(text: str, mark: str) -> str:
    """Return a number as Python spells it. Raises ValueError with the cause."""
    point, comma = plain(text, "."), plain(text, ",")
    if point is None and comma is None:
        raise ValueError("not a valid number")
    if not mark and point != comma:
        raise ValueError(
            f"it can mean {point} or {comma}: save the table without thousands separators, or with more decimals"
        )
    number = comma if mark == "," else point
    if number is None:
        raise ValueError(f"the other numbers have a decimal {'comma' if mark == ',' else 'point'}")
    return number


def whole(text: str, mark: str) -> str:
    """Return a whole number without separators and decimals. Any other text is returned as it is."""
    for number in (plain(text, each) for each in (mark or ".", ",", ".")):
        if number is not None and Decimal(number) == int(Decimal(number)):
            return str(int(Decimal(number)))
    return text


# ---- writing ----


def protect(text: str) -> str:
    """Put an apostrophe before text that a spreadsheet would evaluate. unprotect() reverses this."""
    return f"'{text}" if FORMULA.match(text) else text


def unprotect(text: str) -> str:
    return text[1:] if text.startswith("'") and FORMULA.match(text) else text


def line(fields: Iterable[str]) -> str:
    """Format one row with commas."""
    buffer = io.StringIO()
    csv.writer(buffer, lineterminator="\n").writerow(fields)
    return buffer.getvalue()
