"""Derives the sidebar from the pages' links, because GitHub would show a toctree directive as text.

Each `##` section of index.md is a group, with its pages in the order of their first link. The pages
in docs/PAGE/ are children of docs/PAGE.md, in the order of its links. A page that is in neither
causes a warning.
"""

from __future__ import annotations

from pathlib import Path

from docutils import nodes
from sphinx import addnodes
from sphinx.application import Sphinx
from sphinx.environment import BuildEnvironment
from sphinx.util import logging

from .files import DOCS, is_remote, name_on_site, target_of

LOGGER = logging.getLogger(__name__)
INDEX = DOCS / "index.md"


def is_unlisted(path: Path) -> bool:
    return DOCS not in path.parents


def parent_of(path: Path) -> Path:
    """Return the page that lists this one."""
    parent = path.parent.with_suffix(".md")
    return parent if path.parent != DOCS and parent.is_file() else INDEX


def children_in(part: nodes.Element, path: Path) -> list[Path]:
    """Return the children of the page `path` to which this part of it links, each once."""
    links = [link.get("refuri", "") for link in part.findall(nodes.reference)]
    targets = dict.fromkeys(target_of(link, path) for link in links if not is_remote(link))
    pages = [target for target in targets if target.suffix == ".md" and target.is_file()]
    listed = [page for page in pages if page != INDEX and not is_unlisted(page)]
    return [page for page in listed if parent_of(page) == path]


def toctree(parent: Path, children: list[Path], caption: str | None) -> addnodes.toctree:
    names = [name_on_site(child) for child in children]
    return addnodes.toctree(
        parent=name_on_site(parent),
        entries=[(None, name) for name in names],
        includefiles=names,
        caption=caption,
        rawcaption=caption,
        hidden=True,
        includehidden=False,
        titlesonly=True,
        maxdepth=-1,
        numbered=0,
        glob=False,
    )


def groups_of(page: nodes.document, path: Path) -> list[tuple[str | None, nodes.Element]]:
    """Return the caption and the text of each part of the page that lists children."""
    if path != INDEX:
        return [(None, page)]
    top = page.next_node(nodes.section)
    return [(part[0].astext(), part) for part in top.children if isinstance(part, nodes.section)]


def add_toctrees(app: Sphinx, page: nodes.document) -> None:
    path = Path(app.env.doc2path(app.env.docname))
    metadata = app.env.metadata[app.env.docname]
    metadata["orphan"] = (
        True  # warn_of_missing_pages() replaces Sphinx's advice to write a toctree.
    )
    top = page.next_node(nodes.section)
    if top is None:
        LOGGER.warning("the page has no title: begin it with a # heading", location=page)
        return
    if is_unlisted(path):
        metadata["no-search"] = True
        return
    placed: list[Path] = []
    for caption, part in groups_of(page, path):
        children = [child for child in children_in(part, path) if child not in placed]
        placed += children
        if children:
            top.append(toctree(path, children, caption))


def warn_of_missing_pages(app: Sphinx, env: BuildEnvironment) -> None:
    listed = {name for names in env.toctree_includes.values() for name in names}
    for name in sorted(env.found_docs - listed):
        path = Path(env.doc2path(name))
        if path != INDEX and not is_unlisted(path):
            parent = parent_of(path).relative_to(DOCS.parent)
            LOGGER.warning("not in the navigation: link to it in %s", parent, location=name)
