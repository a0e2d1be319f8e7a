"""Puts the files that the manual links to on the site, so that links need no repository address.

docs/X.md is the page X. Any other file of the checkout appears below source/: Markdown as a page,
an image as it is, and all else as highlighted text.
"""

from __future__ import annotations

import html
import os
import shutil
from functools import lru_cache
from pathlib import Path
from typing import Any, Iterator
from urllib.parse import unquote, urlsplit

from markdown_it import MarkdownIt
from pygments.lexers import find_lexer_class_for_filename
from sphinx.application import Sphinx
from sphinx.project import Project

DOCS = Path(__file__).resolve().parent.parent
ROOT = DOCS.parent
IMAGES = (".png", ".svg", ".jpg")
# Pygments does not know these endings, or takes them for another language.
LANGUAGES = {".h": "c", ".def": "c", ".ipynb": "json", ".cff": "yaml"}


def is_remote(link: str) -> bool:
    parts = urlsplit(link)
    return bool(parts.scheme or parts.netloc)


def target_of(link: str, page: Path) -> Path:
    """Return the file that a relative link on this page names. The file need not exist."""
    name = unquote(urlsplit(link).path)
    return Path(os.path.normpath(page.parent / name)) if name else page


def is_in_checkout(path: Path) -> bool:
    return ROOT in path.parents and path.is_file()


def name_on_site(path: Path) -> str:
    """Return Sphinx's name of the file's page, or the path of an image on the site."""
    if path.suffix != ".md":
        return f"source/{path.relative_to(ROOT)}"
    if DOCS in path.parents:
        return str(path.relative_to(DOCS).with_suffix(""))
    return f"source/{path.relative_to(ROOT).with_suffix('')}"


def links_in(page: Path) -> Iterator[str]:
    """Yield the addresses of a Markdown file's links and images."""
    for block in MarkdownIt().enable("table").parse(page.read_text(encoding="utf-8")):
        for token in block.children or []:
            if token.type == "link_open":
                yield str(token.attrs["href"])
            elif token.type == "image":
                yield str(token.attrs["src"])


@lru_cache(maxsize=None)
def linked_files() -> list[Path]:
    """Return the files outside the manual's pages to which a chain of links leads from a page."""
    pages = set(DOCS.rglob("*.md"))
    reached = set(pages)
    unread = list(pages)
    while unread:
        page = unread.pop()
        targets = {target_of(link, page) for link in links_in(page) if not is_remote(link)}
        found = set(filter(is_in_checkout, targets - reached))
        reached |= found
        unread += [path for path in found if path.suffix == ".md"]
    return sorted(reached - pages)


def outside_pages() -> dict[str, Path]:
    return {name_on_site(path): path for path in linked_files() if path.suffix == ".md"}


class ProjectWithOutsidePages(Project):
    """Sphinx reads only below docs/. This adds the linked Markdown files, such as the README."""

    def discover(self, *patterns: Any) -> set[str]:
        super().discover(*patterns)
        self.docnames.update(outside_pages())
        return self.docnames

    def doc2path(self, docname: str, absolute: bool) -> Path:
        path = outside_pages().get(docname)
        if path is None:
            return super().doc2path(docname, absolute)
        return path if absolute else Path(os.path.relpath(path, DOCS))


def add_outside_pages(app: Sphinx) -> None:
    app.project = ProjectWithOutsidePages(app.srcdir, app.config.source_suffix)
    app.env.project = app.project


def language_of(path: Path) -> str:
    if path.suffix in LANGUAGES:
        return LANGUAGES[path.suffix]
    lexer = find_lexer_class_for_filename(path.name)
    return lexer.aliases[0] if lexer else "text"


def source_pages(app: Sphinx) -> Iterator[tuple[str, dict[str, str], str]]:
    """Copy the linked images, and yield a page for each linked text file."""
    for path in linked_files():
        if path.suffix in IMAGES:
            copy = Path(app.outdir, name_on_site(path))
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(path, copy)
        elif path.suffix != ".md":
            title = html.escape(str(path.relative_to(ROOT)))
            text = path.read_text(encoding="utf-8", errors="replace")
            code = app.builder.highlighter.highlight_block(text, language_of(path), force=True)
            body = f'<section class="source-file"><h1>{title}</h1>{code}</section>'
            yield name_on_site(path), {"title": title, "body": body}, "page.html"
