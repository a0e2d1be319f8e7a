"""The page of the C API, from the declarations and comments of chorale.h.

The header follows these rules. Its first comment introduces the library. A comment that begins with
`---- title ----` starts a section. Any other comment describes the declaration or member that it
follows on the same line, or else the next one.
"""

from __future__ import annotations

import re
from typing import Iterator, NamedTuple

from chorale._common.errors import Failure
from chorale._places import ROOT

from . import markdown

HEADER = "comm/library/chorale.h"
DOCS = "../"
CODE_COLUMNS = 60  # A longer prototype gets one line for each parameter.

INTRODUCTION = f"""
This page describes every function, type and constant of [chorale.h](../../{HEADER}), the header of
libchorale. [Use chorale from C, C++ and MPI](../c-and-mpi.md) shows how to compile and launch a
program that uses the library.
"""

_COMMENT = r"/\*(?:(?!\*/).)*\*/"
_TRAILING = rf"(?:[ ]*(?P<trailing>{_COMMENT}))?"
_BODY = rf"\{{(?:{_COMMENT}|[^}}])*\}}"
_STATEMENT = rf"\#define[ ]\w+[ ]\S+|[a-z](?:{_BODY}|[^;{{])*;"
_TOP_LEVEL = re.compile(rf"(?P<comment>{_COMMENT})|^(?P<code>{_STATEMENT}){_TRAILING}", re.M | re.S)
_FIELD = re.compile(rf"(?P<comment>{_COMMENT})|(?P<code>\w[^;]*;){_TRAILING}", re.S)
_CONSTANT = re.compile(rf"(?P<comment>{_COMMENT})|(?P<code>\w+(?: = -?\d+)?),?{_TRAILING}", re.S)
_SECTION = re.compile(r"---- (?P<title>.*?) ----(?P<text>.*)", re.S)


class Item(NamedTuple):
    """A declaration with its comment. A section's comment has no code."""

    code: str
    comment: str


def _text_of(comment: str) -> str:
    return re.sub(r"^ *\* ?", "", comment[2:-2], flags=re.M).strip()


def _items(pattern: re.Pattern[str], source: str) -> Iterator[Item]:
    waiting = ""  # the comment above the next declaration
    for found in pattern.finditer(source):
        if found["code"]:
            trailing = _text_of(found["trailing"] or "")
            yield Item(found["code"], f"{waiting} {trailing}".strip())
            waiting = ""
        elif _SECTION.match(_text_of(found["comment"])):
            yield Item("", _text_of(found["comment"]))
        else:
            waiting = _text_of(found["comment"])


def _members(declaration: str) -> list[Item]:
    head, _, rest = declaration.partition("{")
    body = rest.rpartition("}")[0]
    return list(_items(_CONSTANT if "enum" in head else _FIELD, body))


def _member_names(member: str) -> list[str]:
    function_pointer = re.search(r"\(\*(\w+)\)", member)
    if function_pointer:
        return [function_pointer[1]]
    return re.findall(r"(\w+)(?:\[\d+\]| = -?\d+)?(?:[,;]|$)", member)


def _name(declaration: str) -> str:
    """An enum without a name is called after its first constant."""
    if declaration.startswith("#define"):
        return declaration.split()[1]
    if declaration.startswith("enum"):
        return _member_names(_members(declaration)[0].code)[0]
    is_function = "{" not in declaration and "(" in declaration
    name = re.search(r"(\w+)\(" if is_function else r"(\w+);$", declaration)
    assert name, declaration
    return name[1]


def _code(declaration: str) -> str:
    """Return a declaration without its comments, in lines that fit a narrow screen."""
    if "{" in declaration:
        head = declaration.partition("{")[0]
        separator = ",\n" if "enum" in head else "\n"
        members = separator.join(f"    {member.code}" for member in _members(declaration))
        return f"{head}{{\n{members}\n}}{declaration.rpartition('}')[2]}"
    in_one_line = " ".join(declaration.split())
    if len(in_one_line) <= CODE_COLUMNS:
        return in_one_line
    return in_one_line.replace("(", "(\n    ", 1).replace(", ", ",\n    ")


def _declaration(item: Item) -> list[str]:
    name = _name(item.code)
    if not item.comment:
        raise Failure(f"{HEADER}: {name} has no comment: add one for the reference")
    blocks = [f"### {markdown.code(name)}", markdown.fence(_code(item.code), "c")]
    blocks += markdown.blocks(item.comment, DOCS, "c")
    described = []
    for member in _members(item.code):
        if member.comment:
            names = markdown.codes(_member_names(member.code))
            described.append(f"{names}: {markdown.inline(member.comment, DOCS)}")
    return [*blocks, markdown.bullets(described)]


def pages() -> dict[str, str]:
    source = (ROOT / HEADER).read_text(encoding="utf-8")
    first_comment, _, rest = source.partition("*/")
    _title, _, overview = _text_of(first_comment + "*/").partition("\n\n")
    body = [*markdown.paragraphs(INTRODUCTION), "## Overview"]
    body += markdown.blocks(overview, DOCS, "c")
    for item in _items(_TOP_LEVEL, rest.replace('extern "C" {', "")):
        section = None if item.code else _SECTION.match(item.comment)
        if section:
            title = section["title"]
            body.append(f"## {title[0].upper()}{title[1:]}")
            body += markdown.blocks(section["text"], DOCS, "c")
        else:
            body += _declaration(item)
    return {"c.md": markdown.page("C API", HEADER, body)}
