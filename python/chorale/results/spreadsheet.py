"""Reads a CSV file as spreadsheets save it, and writes text that spreadsheets do not evaluate.

The reader accepts UTF-8, UTF-16 and Windows-1252, any line ends, and commas, semicolons, tabs or
bars as separators. It skips empty rows and the title lines above the header. It knows nothing
about the meaning of columns.
"""

from __future__ import annotations

import codecs
import csv
import io
import re
from dataclasses import dataclass
from decimal import Decimal
from typing import Collection, Iterable, NamedTuple

from chorale._common.errors import Failure

MOST_BYTES = 64 << 20  # about 70,000 rows of a sweep
MOST_TITLE_LINES = 50
MOST_HEADER_CHARACTERS = 1 << 16
MOST_LINES_PER_ROW = 50  # A quoted field may hold line breaks.
FEWEST_KNOWN_COLUMNS = 2  # A line with fewer is no header.
SEPARATORS = ",;\t|"
# The mark of UTF-32 comes first, because it starts with that of UTF-16.
BYTE_ORDER_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
WORKBOOK_SIGNATURES = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")  # .xlsx and .ods, and .xls
DOS_END_OF_FILE = "\x1a"
FORMULA = re.compile(r"'*[=+\-@]")


@dataclass
class Record:
    """One row of the file. `fields` is None if its quotes do not pair up."""

    line: int  # The first line of the file is 1.
    fields: list[str] | None


@dataclass
class Sheet:
    header: list[str]
    records: list[Record]
    separator: str


class _Split(NamedTuple):
    fields: list[str] | None  # None if the quotes do not pair up
    line_count: int


class _HeaderPlace(NamedTuple):
    line_index: int
    separator: str


# ---- text ----


def read(path: str) -> bytes:
    """Return the file's bytes. Raises Failure above MOST_BYTES, and OSError."""
    with open(path, "rb") as file:
        data = file.read(MOST_BYTES + 1)
    if len(data) > MOST_BYTES:
        raise Failure(
            f"larger than {MOST_BYTES >> 20} MiB, the limit for a table: "
            "check the name, or split the table"
        )
    return data


def _wide_encoding(data: bytes) -> str | None:
    """Return the name of the encoding if it is UTF-16 or UTF-32."""
    for mark, encoding in BYTE_ORDER_MARKS:
        if data.startswith(mark):
            return encoding
    # Without a mark, UTF-16 shows in the header's ASCII letters: every second byte is zero.
    if data[:16].count(0) == 8:
        return "utf-16-be" if data[0] == 0 else "utf-16-le"
    return None


def _decoded(raw_line: bytes) -> str:
    try:
        text = raw_line.decode("utf-8")
    except UnicodeDecodeError:
        text = raw_line.decode("cp1252", errors="replace")
    # The csv module refuses zero bytes.
    return text.lstrip("\ufeff").replace("\0", "\ufffd")


def lines_of(data: bytes) -> list[str]:
    """Decode the lines one by one, so that a damaged line cannot change how the others are read."""
    encoding = _wide_encoding(data)
    if encoding:
        data = data.decode(encoding, errors="replace").encode("utf-8")
    lines = [_decoded(raw_line) for raw_line in data.splitlines()]
    if lines and lines[-1] == DOS_END_OF_FILE:
        lines.pop()
    return lines


# ---- rows ----


def column_name(text: str) -> str:
    """Return a header's plain spelling: `Images per s` is `images_per_s`."""
    return re.sub(r"[\s_-]+", "_", text.strip().lower())


def _split_first_row(lines: Iterable[str], separator: str) -> _Split:
    terminated = (text.rstrip(" ") + "\n" for text in lines)
    reader = csv.reader(terminated, delimiter=separator, skipinitialspace=True, strict=True)
    try:
        fields = next(reader)
    except csv.Error:
        return _Split(None, 1)
    return _Split([field.strip() for field in fields], reader.line_num)


def _fields_of_line(text: str, separator: str) -> list[str]:
    return _split_first_row([text], separator).fields or []


def _find_header(lines: list[str], known: Collection[str]) -> _HeaderPlace:
    """Find the first line and separator that give the most `known` column names."""
    best = None
    count_to_beat = FEWEST_KNOWN_COLUMNS - 1
    for index, text in enumerate(lines[:MOST_TITLE_LINES]):
        for separator in SEPARATORS:
            fields = _fields_of_line(text[:MOST_HEADER_CHARACTERS], separator)
            count = len({column_name(field) for field in fields}.intersection(known))
            if count > count_to_beat:
                best = _HeaderPlace(index, separator)
                count_to_beat = count
    if best is None:
        raise Failure(
            "no header with the columns of a sweep, separated by commas, semicolons or tabs: "
            "pass a runs.csv"
        )
    return best


def _row_at(lines: list[str], index: int, separator: str, column_count: int) -> _Split:
    """Split the row that starts at this line."""
    if not lines[index]:
        return _Split([], 1)
    row = _split_first_row(lines[index : index + MOST_LINES_PER_ROW], separator)
    if row.line_count > 1 and len(row.fields or ()) != column_count:
        return _Split(None, 1)  # An unclosed quote must not swallow the following rows.
    return row


def parse(data: bytes, known: Collection[str]) -> Sheet:
    """Split a file into rows. The header is the line with the most `known` column names."""
    if data.startswith(WORKBOOK_SIGNATURES):
        raise Failure("a workbook or an archive, not text: save the table as CSV")
    lines = lines_of(data)
    header_index, separator = _find_header(lines, known)
    header = _fields_of_line(lines[header_index], separator)
    records = []
    index = header_index + 1
    while index < len(lines):
        fields, line_count = _row_at(lines, index, separator, len(header))
        is_empty = fields is not None and not any(fields)
        repeats_header = fields == header
        if not is_empty and not repeats_header:
            records.append(Record(index + 1, fields))
        index += line_count
    return Sheet(header, records, separator)


# ---- numbers ----


def _number_pattern(mark: str) -> str:
    """Return the regular expression of a number with this decimal mark, such as -1.234,5 %."""
    other_mark = "," if mark == "." else "."
    thousands_separator = f"[{other_mark} \u00a0\u202f'’]"
    grouped_digits = "[1-9][0-9]{0,2}(?:" + thousands_separator + "[0-9]{3})+"
    return (
        "(?P<sign>[-+−]?)"
        f"(?P<whole>[0-9]*|{grouped_digits})"
        f"(?:[{mark}](?P<decimals>[0-9]*))?"
        "(?P<exponent>[eE][-+]?[0-9]{1,3})?"
        r"\s?(?P<percent>%?)"
    )


_NUMBERS = {mark: re.compile(_number_pattern(mark)) for mark in ".,"}


def plain(text: str, mark: str) -> str | None:
    """Return a number as Python spells it, or None if `text` is none with this decimal mark."""
    match = _NUMBERS[mark].fullmatch(text)
    if not match:
        return None
    if not match["whole"] and not match["decimals"]:
        return None
    number = re.sub("[^0-9]", "", match["whole"]) or "0"
    if match["sign"] in ("-", "−"):
        number = "-" + number
    if match["decimals"]:
        number += "." + match["decimals"]
    if match["exponent"]:
        number += match["exponent"]
    if match["percent"]:
        return f"{Decimal(number).scaleb(-2):f}"
    return number


def decimal_mark(texts: Iterable[str], separator: str) -> str:
    """Return the decimal mark that fits the most numbers, or "" if they leave it open."""
    marked = [text for text in texts if "." in text or "," in text]
    fitting_point = sum(plain(text, ".") is not None for text in marked)
    fitting_comma = sum(plain(text, ",") is not None for text in marked)
    if fitting_comma > fitting_point:
        return ","
    if fitting_point > fitting_comma or separator == ",":
        return "."
    return ""


def real(text: str, mark: str) -> str:
    """Return a number as Python spells it. `mark` is from decimal_mark(). Raises ValueError."""
    with_point = plain(text, ".")
    with_comma = plain(text, ",")
    if with_point is None and with_comma is None:
        raise ValueError("not a valid number")
    if not mark and with_point != with_comma:
        raise ValueError(
            f"it can mean {with_point} or {with_comma}: "
            "save the table without thousands separators, or with more decimals"
        )
    number = with_comma if mark == "," else with_point
    if number is None:
        mark_name = "comma" if mark == "," else "point"
        raise ValueError(f"the other numbers have a decimal {mark_name}")
    return number


def whole(text: str, mark: str) -> str:
    """Return a whole number without separators and decimals. Other text is returned as it is."""
    marks_to_try = ",." if mark == "," else ".,"
    for tried_mark in marks_to_try:
        spelling = plain(text, tried_mark)
        if spelling is None:
            continue
        number = Decimal(spelling)
        if number == int(number):
            return str(int(number))
    return text


# ---- writing ----


def protect(text: str) -> str:
    """Put an apostrophe before text that a spreadsheet would evaluate."""
    return f"'{text}" if FORMULA.match(text) else text


def unprotect(text: str) -> str:
    """Reverse protect()."""
    return text[1:] if text.startswith("'") and FORMULA.match(text) else text


def line(fields: Iterable[str]) -> str:
    """Format one row with commas."""
    buffer = io.StringIO()
    csv.writer(buffer, lineterminator="\n").writerow(fields)
    return buffer.getvalue()
