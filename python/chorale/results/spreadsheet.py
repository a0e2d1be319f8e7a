"""Reads a CSV file as spreadsheets save it, and writes text that spreadsheets do not evaluate.

The reader accepts commas, semicolons, tabs or bars as separators. It skips empty rows, rows of
totals, and the title lines above the header. It knows nothing about the meaning of columns.
"""

from __future__ import annotations

import csv
import io
import re
from dataclasses import dataclass
from decimal import Decimal
from typing import Collection, Iterable, Iterator

from chorale._common.errors import Failure
from chorale._common.text import decode

MOST_BYTES = 64 << 20  # about 70,000 rows of a sweep
MOST_TITLE_LINES = 50
FEWEST_KNOWN_COLUMNS = 2  # A line with fewer is no header.
SEPARATORS = ",;\t|"
WORKBOOK_SIGNATURES = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")  # .xlsx and .ods, and .xls
SUMMARY = re.compile(r"(?i)((grand |sub)?totals?|sum|average|avg|mean|median|min|max|overall)[:.]?")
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


def text_of(data: bytes) -> str:
    """Return the text of a file, in which bytes that are not UTF-8 are escaped. Raises Failure."""
    if data.startswith(WORKBOOK_SIGNATURES):
        raise Failure("a workbook or an archive, not text: save the table as CSV")
    try:
        return decode(data, errors="surrogateescape")
    except UnicodeDecodeError:
        raise Failure("damaged UTF-16: save the file as CSV UTF-8") from None


# ---- rows ----


def column_name(text: str) -> str:
    """Return a header's plain spelling: `Images per s` is `images_per_s`."""
    return re.sub(r"[\s_-]+", "_", text.strip().lower())


def _records(lines: list[str], separator: str) -> Iterator[Record]:
    """Yield the rows of these lines. Raises Failure if a wrong quote would swallow other rows."""
    reader = csv.reader(lines, delimiter=separator, skipinitialspace=True, strict=True)
    while reader.line_num < len(lines):
        first_line = reader.line_num + 1
        try:
            yield Record(first_line, [field.strip() for field in next(reader)])
        except csv.Error:
            if reader.line_num > first_line:
                raise Failure(
                    f"line {first_line}: a quotation mark is not closed: correct that line"
                ) from None
            yield Record(first_line, None)


def _known_count(text: str, separator: str, known: Collection[str]) -> int:
    (record,) = _records([text], separator)
    return len(set(map(column_name, record.fields or ())).intersection(known))


def _find_header(lines: list[str], known: Collection[str]) -> tuple[int, str]:
    """Return the index of the first line, and the separator, that give the most `known` names."""
    counts = {
        (index, separator): _known_count(text, separator, known)
        for index, text in enumerate(lines[:MOST_TITLE_LINES])
        for separator in SEPARATORS
    }
    if max(counts.values(), default=0) < FEWEST_KNOWN_COLUMNS:
        raise Failure(
            "no header with the columns of a sweep, separated by commas, semicolons or tabs: "
            "pass a runs.csv in UTF-8"
        )
    return max(counts, key=counts.__getitem__)


def _is_summary(fields: list[str] | None) -> bool:
    """True for a label such as "Total", followed by nothing but numbers and dashes."""
    label, *figures = filter(None, fields or ["?"])
    is_figure = re.compile(r"[-+–—\d\s.,'%eE]+|#.*").fullmatch  # or an error such as #DIV/0!
    return SUMMARY.fullmatch(label) is not None and all(map(is_figure, figures))


def _as_text(record: Record, names: list[str], known: Collection[str]) -> Record:
    """Replace escaped bytes in the known columns, which are printed and drawn."""
    fields = record.fields or []
    for column, field in enumerate(fields[: len(names)]):
        if names[column] in known and not field.isascii():
            fields[column] = encode(field).decode(errors="replace")
    return record


def parse(data: bytes, known: Collection[str]) -> Sheet:
    """Split a file into rows. The header is the line with the most `known` column names.

    Excel's plain CSV is not UTF-8. Other columns keep its bytes, and encode() restores them.
    """
    lines = [text.rstrip(" \n") + "\n" for text in io.StringIO(text_of(data), newline=None)]
    header_index, separator = _find_header(lines, known)
    lines[:header_index] = ["\n"] * header_index  # The rows keep their line numbers.
    first, *rows = (
        record
        for record in _records(lines, separator)
        if record.fields is None or any(record.fields)
    )
    header = first.fields or []
    names = list(map(column_name, header))
    kept = (row for row in rows if row.fields != header and not _is_summary(row.fields))
    return Sheet(header, [_as_text(row, names, known) for row in kept], separator)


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
    """Like real(), but a whole number gets no decimals, and text that is no number is kept."""
    if plain(text, ".") is None and plain(text, ",") is None:
        return text
    number = Decimal(real(text, mark))
    return str(int(number)) if number == int(number) else text


# ---- writing ----


def encode(text: str) -> bytes:
    """Reverse text_of()."""
    return text.encode("utf-8", "surrogateescape")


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
