"""Turns the plain text of help, docstrings and comments into Markdown for GitHub and the site.

A block is a paragraph, a heading, a list, a table or a code fence, without a final line break.
`docs` is the path from the page to the folder docs/, such as "../".
"""

from __future__ import annotations

import re
import textwrap
from typing import Any, Iterable, Sequence

from chorale.lab import tables

COLUMNS = 120

# A value may contain dots and commas, but one at its end belongs to the sentence.
_VALUE = r"""(?:"\w+"|[^\s()"'`]*[^\s()"'`.,;:])?"""
_OPTION = rf"--[a-z][\w-]*(?:={_VALUE})?"
_COMMANDS = (
    "list(?: platforms| profiles| recipes| wires| graphs)?|"
    "bench|train|eval|convert|sim(?: train| allreduce)?|plan|invent|sweep|study|plot|verify|"
    "explain|export|run|data(?: pack| inspect| index| fetch)?|calibrate|parse|doctor"
)
_CODE = "|".join(
    [
        rf"(?<![\w-]){_OPTION}",  # --wire=bf16
        r"(?<![\w-])--(?= )",  # the site would print a dash
        r"(?<![\w-])-[a-z]\b(?![-/])",  # -n
        rf"(?<![\w.-])[A-Za-z][\w.:-]*={_VALUE}",  # gossip:graph=ring
        r"(?<![\w.])[A-Za-z][\w.]*\(\)",  # chorale_open()
        rf"\bchorale (?:{_COMMANDS})\b(?!')(?: {_OPTION})*",  # chorale list --long
        r"\bchorale(?:\.[A-Za-z]\w+)+",  # chorale.torch.Method
        r"(?<![\w./])[\w/]*\*\.\w+",  # train/*.jpg
        r"(?<![\w./-])[A-Za-z][\w.]*_\w+(?![\w/-]|\.\w)",  # CHORALE_OK
    ]
)
_TOKEN = re.compile(
    r"(?P<span>`[^`]+`)"
    r"|\bdocs/(?P<page>[a-z/-]+\.md)"
    r"|\barXiv:(?P<arxiv>\d+\.\d+)"
    rf'|"(?P<quoted>[^"\s`]*)"(?!\w)'
    rf"|(?P<code>{_CODE})"
    r"|(?P<special>[\\*<>\[\]~$&`]|(?<![^\W_])_|_(?![^\W_]))"
)
# At the start of a line, these words would begin a list, a heading or another block.
_BLOCK_MARK = re.compile(r"([-+*=]+|#+|\d+[.)]|[>|<].*)$")
# A line never breaks within code or within a link.
_WORD = re.compile(r"(?:`[^`]*`|\[[^\[\]]*\]\(|\S)+")
_TWO_COLUMNS = re.compile(r"(?P<term>\S.*?) {2,}(?P<meaning>\S.*)")


def code(text: str) -> str:
    return f"`{text}`"


def codes(texts: Iterable[str]) -> str:
    return ", ".join(code(text) for text in texts)


def fence(text: str, language: str) -> str:
    return f"```{language}\n{text}\n```"


def inline(text: str, docs: str) -> str:
    """Escape a text, mark its options and identifiers as code, and link the pages that it names."""

    def converted(token: re.Match[str]) -> str:
        if token["span"]:
            return token[0]
        if token["page"]:
            return f"[{token[0]}]({docs}{token['page']})"
        if token["arxiv"]:
            return f"[{token[0]}](https://arxiv.org/abs/{token['arxiv']})"
        if token["special"]:
            return "\\" + token[0]
        return code(token[0])

    return _TOKEN.sub(converted, " ".join(text.split()))


def sentence(text: str) -> str:
    """Give a phrase of a help text a capital and a full stop. A name keeps its spelling."""
    starts_with_word = re.match(r"(?!chorale|libchorale|bfloat)[a-z][a-z-]*[ ,]", text + " ")
    if starts_with_word:
        text = text[0].upper() + text[1:]
    return text if text.endswith(".") else text + "."


def wrapped(markdown: str, first: str = "", indent: str = "") -> str:
    """Break a paragraph into lines, which begin with `first` and then with `indent`."""
    words = _WORD.findall(" ".join(markdown.split()))
    lines = [first + words[0]]
    for word in words[1:]:
        fits = len(lines[-1]) + 1 + len(word) <= COLUMNS
        if fits or _BLOCK_MARK.match(word):
            lines[-1] += " " + word
        else:
            lines.append(indent + word)
    return "\n".join(lines)


def paragraphs(markdown: str) -> list[str]:
    """Return the blocks of a generator's own text, which is Markdown already."""
    return [wrapped(paragraph) for paragraph in markdown.strip().split("\n\n")]


def bullets(items: Iterable[str]) -> str:
    return "\n".join(wrapped(item, "* ", "  ") for item in items)


def table(head: Sequence[str], rows: Iterable[Sequence[Any]]) -> str:
    return tables.markdown(head, rows, texts=len(head)).rstrip("\n")


def _definitions(lines: Sequence[str], docs: str) -> str:
    """Turn two aligned columns into a list, which also fits a narrow screen."""
    meanings: dict[str, str] = {}
    term = ""
    for line in lines:
        if line.startswith(" "):
            meanings[term] += line
            continue
        columns = _TWO_COLUMNS.match(line)
        term = columns["term"] if columns else line
        meanings[term] = columns["meaning"] if columns else ""
    return bullets(
        f"{codes(term.split(', '))}: {inline(meaning, docs)}" for term, meaning in meanings.items()
    )


def _block(lines: Sequence[str], docs: str, language: str) -> str:
    is_indented = lines[0].startswith(" ")
    text = textwrap.dedent("\n".join(lines))
    if text.startswith(">>>"):
        return fence(text, "pycon")
    if _TWO_COLUMNS.match(text):
        return _definitions(text.splitlines(), docs)
    if is_indented:
        return fence(text, language)
    return wrapped(inline(text, docs))


def _split_at_indentation(lines: Sequence[str]) -> list[list[str]]:
    """Separate prose from the indented lines between it."""
    is_one_block = lines[0].startswith(">>>") or _TWO_COLUMNS.match(lines[0])
    if is_one_block:
        return [list(lines)]
    parts = [[lines[0]]]
    for line in lines[1:]:
        if line.startswith(" ") == parts[-1][0].startswith(" "):
            parts[-1].append(line)
        else:
            parts.append([line])
    return parts


def blocks(text: str, docs: str, language: str = "text") -> list[str]:
    """Convert a plain text. Two aligned columns become a list, and other indented lines code."""
    converted = []
    for paragraph in re.split(r"\n\s*\n", text.strip("\n")):
        if not paragraph.strip():
            continue
        for lines in _split_at_indentation(paragraph.splitlines()):
            converted.append(_block(lines, docs, language))
    return converted


def page(title: str, origin: str, body: Iterable[str]) -> str:
    """Join the blocks of a page. `origin` names what to edit instead of the page."""
    notice = f"<!-- Generated by docs/tables.py from {origin}. Do not edit. -->"
    return "\n\n".join([f"# {title}", notice, *filter(None, body)]) + "\n"
