"""Gives Sphinx's search what it needs to lead to the right place in a page.

The reference's options and functions become index entries, which the search ranks first. The text
of all sections goes into sections.js, from which static/ranking.js chooses sections and excerpts.
"""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any, Iterator

from docutils import nodes
from sphinx import addnodes
from sphinx.application import Sphinx


def leading_option(item: nodes.list_item) -> str | None:
    """Return the name of the option, such as --wire, if the item begins with one in bold."""
    bold = item.next_node(nodes.strong)
    option = re.match(r"--[\w-]+", item.astext())
    return option[0] if option and bold is not None else None


def add_entries(app: Sphinx, page: nodes.document) -> None:
    top = page.next_node(nodes.section)
    if top is None or not app.env.docname.startswith("reference/"):
        return
    anchors: dict[str, str] = {}
    for section in top.findall(nodes.section, include_self=False):
        heading = section[0]
        if len(heading) == 1 and isinstance(heading[0], nodes.literal):
            anchors.setdefault(heading.astext(), section["ids"][0])
    for item in top.findall(nodes.list_item):
        option = leading_option(item)
        if option and option not in anchors:
            anchors[option] = f"option{option}"
            item["ids"].append(anchors[option])
            item["option"] = option
    entries = [("single", name, anchor, "main", None) for name, anchor in anchors.items()]
    top.append(addnodes.index(entries=entries))


def record(target: nodes.Element, heading: str, parts: list[nodes.Node]) -> dict[str, str]:
    shown = [part for part in parts if not isinstance(part, (nodes.section, nodes.raw))]
    words = [word for part in shown for word in part.astext().split()]
    return {"anchor": target["ids"][0], "heading": heading, "text": " ".join(words)}


def sections_of(page: nodes.document) -> Iterator[dict[str, str]]:
    """Yield each section without its subsections, and then each option as a section of its own."""
    for section in page.findall(nodes.section):
        yield record(section, section[0].astext(), section.children[1:])
    for item in page.findall(nodes.list_item):
        if "option" in item:
            yield record(item, item["option"], item.children)


def add_scripts(app: Sphinx, name: str, *_: Any) -> None:
    if name != "search":
        return
    pages = sorted(app.env.found_docs)
    sections = {page: list(sections_of(app.env.get_doctree(page))) for page in pages}
    script = Path(app.outdir, "_static/sections.js")
    script.write_text(f"const SECTIONS = {json.dumps(sections)};\n", encoding="ascii")
    app.add_js_file("sections.js")
    app.add_js_file("ranking.js")
