"""Makes links and anchors work on the site as they do on GitHub, and warns of broken ones."""

from __future__ import annotations

import re
from pathlib import Path
from urllib.parse import unquote, urlsplit

from docutils import nodes
from sphinx.application import Sphinx
from sphinx.util import logging
from sphinx.util.osutil import relative_uri

from .files import IMAGES, is_in_checkout, is_remote, name_on_site, target_of

LOGGER = logging.getLogger(__name__)


def github_anchor(heading: str, taken: list[str]) -> str:
    """GitHub drops punctuation, and numbers the repetitions of a heading from 1."""
    plain = re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")
    anchor = plain
    repetition = 0
    while anchor in taken:
        repetition += 1
        anchor = f"{plain}-{repetition}"
    return anchor


def use_github_anchors(app: Sphinx, page: nodes.document) -> None:
    anchors: list[str] = []
    for section in page.findall(nodes.section):
        anchor = github_anchor(section[0].astext(), anchors)
        section["ids"] = [anchor]
        anchors.append(anchor)
    app.env.metadata[app.env.docname]["anchors"] = anchors


def link_images(app: Sphinx, page: nodes.document) -> None:
    """Let a click open a figure in its full size, because a phone shows it very small."""
    for image in list(page.findall(nodes.image)):
        if is_remote(image["uri"]):
            LOGGER.warning("%s: remote image: add it to the checkout", image["uri"], location=image)
        elif not isinstance(image.parent, nodes.reference):
            link = nodes.reference(refuri=image["uri"])
            image.parent.replace(image, link)
            link.append(image)


def fault_of(app: Sphinx, target: Path, anchor: str) -> str | None:
    if target.is_dir():
        return "the site cannot show a folder: link to a file in it"
    if not is_in_checkout(target):
        return "the checkout has no such file"
    anchors = app.env.metadata.get(name_on_site(target), {}).get("anchors", [])
    if anchor and anchor not in anchors:
        return "the file has no such heading"
    return None


def resolve_links(app: Sphinx, page: nodes.document, name: str) -> None:
    for link in page.findall(nodes.reference):
        address = link.get("refuri")
        if address is None or link.get("internal") or is_remote(address):
            continue
        target = target_of(address, Path(app.env.doc2path(name)))
        anchor = unquote(urlsplit(address).fragment)
        fault = fault_of(app, target, anchor)
        if fault:
            LOGGER.warning("broken link %s: %s", address, fault, location=link)
            continue
        destination = name_on_site(target)
        if target.suffix not in IMAGES:
            destination = app.builder.get_target_uri(destination)
        destination = relative_uri(app.builder.get_target_uri(name), destination)
        link["refuri"] = f"{destination}#{anchor}" if anchor else destination
        link["internal"] = True
