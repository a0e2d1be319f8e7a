"""Draws one panel of a sweep's figures alone, for `chorale plot --panel`."""

from __future__ import annotations

import re
from typing import Any, Sequence

from chorale._common.errors import Failure
from chorale.plots import bandwidth_figure, efficiency, scaling
from chorale.plots.page import MARGIN, Page
from chorale.plots.wording import Wording
from chorale.results import bandwidths, published
from chorale.results.networks import Network

SCALING = "scaling"
BANDWIDTH = "bandwidth"
CHAINERMN = "chainermn"


def _words_of(text: str) -> set[str]:
    return set(re.split(r"[,\s]+", text.lower())) - {""}


def _choices(found: Sequence[Network]) -> str:
    choices = [f"{number} ({network.heading})" for number, network in enumerate(found, 1)]
    if any(network.has_curves for network in found):
        choices.append(SCALING)
    if bandwidths.series_of(found):
        choices.append(BANDWIDTH)
    if any(map(published.applies, found)):
        choices.append(CHAINERMN)
    return ", ".join(choices)


def network_named(name: str, found: Sequence[Network]) -> Network:
    """Find a network by its number from 1, or by words of its title. Raises Failure."""
    numbered = {str(number): network for number, network in enumerate(found, 1)}
    if name in numbered:
        return numbered[name]
    matches = [network for network in found if _words_of(name) <= _words_of(network.title)]
    if not matches and not name.isdecimal():  # Panels with equal titles differ in their layouts.
        matches = [each for each in found if _words_of(name) <= _words_of(each.heading)]
    if len(matches) == 1:
        return matches[0]
    cause = "several panels match" if matches else "no such panel"
    raise Failure(f"--panel={name}: {cause}: use {_choices(found)}")


def draw(
    pyplot: Any,
    name: str,
    found: Sequence[Network],
    origins: list[dict[str, Any]],
    width: float,
    wording: Wording | None = None,
) -> Any:
    """Return the figure of the panel with this name. Raises Failure."""
    name = name.strip()
    if name.lower() == SCALING:
        return scaling.draw(pyplot, found, width, wording)
    if name.lower() == BANDWIDTH and bandwidths.series_of(found):
        return bandwidth_figure.draw(pyplot, found, width, wording)
    on_its_cluster = [network for network in found if published.applies(network)]
    if name.lower() == CHAINERMN and on_its_cluster:
        page = Page(pyplot, width, wording)
        return page.finish(efficiency.draw_chainermn(page, on_its_cluster[0], MARGIN), [])
    network = network_named(name, found)
    return efficiency.draw(
        pyplot,
        [network],
        origins,
        width,
        chainermn=False,
        wording=wording,
        styles=scaling.styles_of(found),
    )
