"""The Sphinx extension that makes a site from pages in plain GitHub Markdown."""

from __future__ import annotations

from sphinx.application import Sphinx

from . import files, links, navigation, search

# Sphinx collects a page's headings, toctrees and images at priority 500, so we must be earlier.
BEFORE_SPHINX = 400


def setup(app: Sphinx) -> dict[str, bool]:
    app.connect("builder-inited", files.add_outside_pages)
    app.connect("doctree-read", links.use_github_anchors, priority=BEFORE_SPHINX)
    app.connect("doctree-read", navigation.add_toctrees, priority=BEFORE_SPHINX)
    app.connect("doctree-read", links.link_images, priority=BEFORE_SPHINX)
    app.connect("doctree-read", search.add_entries, priority=BEFORE_SPHINX)
    app.connect("env-check-consistency", navigation.warn_of_missing_pages)
    app.connect("doctree-resolved", links.resolve_links)
    app.connect("html-collect-pages", files.source_pages)
    app.connect("html-page-context", search.add_scripts)
    return {"parallel_read_safe": False, "parallel_write_safe": False}
