"""Chooses what a sweep's figure shows: by default, or by `chorale plot --panel` and `--curves`."""

from __future__ import annotations

import dataclasses
import re
from typing import Any, NamedTuple, Sequence

from chorale._common import plugins
from chorale._common.errors import Failure
from chorale.plots import canvas, efficiency, scaling
from chorale.plots.page import MARGIN, PAGE_INCHES, Page
from chorale.plots.wording import Wording
from chorale.results import networks, peers, published, verdict
from chorale.results.networks import Network
from chorale.results.text import conclusion

SCALING = "scaling"
BANDWIDTH = "bandwidth"
STEPS = "steps"
CHAINERMN = "chainermn"
KINDS = (SCALING, BANDWIDTH, STEPS, CHAINERMN)
NARROW_SPREAD = 0.1  # of the efficiencies; such curves nearly cover each other


class Choice(NamedTuple):
    found: list[Network]  # all networks, with only the chosen algorithms
    network: Network | None = None  # the chosen one of these
    kind: str = ""  # one of KINDS, or ""

    @property
    def networks(self) -> list[Network]:
        return [self.network] if self.network else self.found


def _words_of(text: str) -> set[str]:
    return set(re.split(r"[,\s]+", text.lower())) - {""}


def _matching(words: set[str], found: Sequence[Network]) -> list[Network]:
    """Try the titles, then the layouts too, and last the parts of a name such as ethernet-10g."""
    spellings = (
        [network.title for network in found],
        [network.heading for network in found],
        [f"{network.heading} {network.heading.replace('-', ' ')}" for network in found],
    )
    for texts in spellings:
        matches = [network for network, text in zip(found, texts) if words <= _words_of(text)]
        if matches:
            return matches
    return []


def _network_named(panel: str, words: set[str], found: Sequence[Network]) -> Network:
    is_number = len(words) == 1 and all(map(str.isdecimal, words))
    numbered = [network for number, network in enumerate(found, 1) if str(number) in words]
    matches = numbered if is_number else _matching(words, found)
    if len(matches) == 1:
        return matches[0]
    cause = "several panels match" if matches else "no such panel"
    choices = [f"{number} ({network.heading})" for number, network in enumerate(found, 1)]
    raise Failure(f"--panel={panel}: {cause}: use {', '.join([*choices, *KINDS])}")


def _specs_named(text: str, known: Sequence[str]) -> list[str]:
    """Read one name, or else a list. A name with options may have commas itself."""
    name = " ".join(text.split())
    if name in known:
        return [name]
    by_stems = [spec for spec in known if plugins.without_hashes(spec) == name]
    if by_stems:
        return by_stems
    plain = [spec for spec in known if " " not in spec + name]
    by_alias = [spec for spec in plain if canvas.spec_in(spec) == canvas.spec_in(name)]
    if by_alias:
        return by_alias
    parts = re.split(r",(?![\w-]+=)", name)
    if len(parts) > 1:
        return [spec for part in parts for spec in _specs_named(part, known)]
    raise Failure(f"--curves={name}: no such algorithm: use {', '.join(map(repr, known))}")


def choose(found: list[Network], panel: str | None, curves: Sequence[str] = ()) -> Choice:
    """`panel` has one of KINDS, a network's number or words, or both. Raises Failure."""
    words = _words_of(panel or "")
    kind = next((kind for kind in KINDS if kind in words), "")
    names_network = panel is not None and words != {kind}
    named = _network_named(panel or "", words - {kind}, found) if names_network else None
    offered = [named] if named else found
    known = list(dict.fromkeys(spec for network in offered for spec in network.labels))
    specs = {spec for text in curves for spec in _specs_named(text, known)}
    kept, chosen = [], None
    for network in found:
        cells = [cell for cell in network.cells if cell.spec in specs or not specs]
        if cells:
            kept.append(dataclasses.replace(network, cells=cells))
            chosen = kept[-1] if network is named else chosen
    return Choice(kept, chosen, kind)


def _shows_little(network: Network, found: Sequence[Network]) -> bool:
    has_lead = verdict.of_network(network, found).lead is not None
    return not has_lead and verdict.spread(network) < NARROW_SPREAD


def _overview(found: list[Network]) -> tuple[list[scaling.Panel], list[str]]:
    """Return the panels, and a note for each network that has none.

    A simulation in which the algorithms are alike needs no panel if another has something to show.
    Real runs always get one, even if they have only one worker count.
    """
    every = scaling.panels_of(found)
    telling = [
        panel for panel in every if panel.measured or not _shows_little(panel.network, found)
    ]
    panels = telling or every
    drawn = [panel.network for panel in panels]
    cells = {cell for panel in panels for at_x in panel.cells for cell in at_x.values()}
    notes = []
    for network in peers.apart(found):
        if network in drawn or not cells.isdisjoint(network.cells):
            continue
        if panels and network.mode != "simulated":
            panels.append(scaling.by_count(network, found))
        else:
            finding = conclusion.headline(verdict.of_network(network, found)) or "see the report"
            notes.append(f"Not drawn: {network.title}: {finding}.")
    return panels, notes


def _panels_of(choice: Choice) -> list[scaling.Panel]:
    if choice.kind in (SCALING, ""):
        with_counts = [network for network in choice.networks if len(network.rankings) > 1]
        return [scaling.by_count(network, choice.found) for network in with_counts]
    if choice.kind == BANDWIDTH:
        return scaling.bandwidth_panels(choice.found, choice.network)
    return []


def draw(
    choice: Choice,
    origins: list[dict[str, Any]],
    width: float = PAGE_INCHES,
    wording: Wording | None = None,
    styles: dict[str, canvas.Style] | None = None,
) -> Any:
    """Return the figure, which shows the steps if there are no curves. Raises Failure.

    `origins` holds the provenance of the sweeps, and `styles` are those of all their algorithms.
    """
    pyplot = canvas.import_pyplot()
    styles = styles or scaling.styles_of(choice.found)
    if wording:
        scaling.names_of(networks.cells_of(choice.found), wording)
    if choice.kind == CHAINERMN:
        if not any(map(published.applies, choice.networks)):
            raise Failure("--panel=chainermn needs ResNet-50 on fdr-4gpu: sweep with the defaults")
        page = Page(pyplot, width, wording)
        return page.finish(efficiency.draw_chainermn(page, MARGIN), [])
    is_default = not choice.kind and not choice.network
    panels, notes = _overview(choice.found) if is_default else (_panels_of(choice), [])
    if panels:
        return scaling.draw(Page(pyplot, width, wording), panels, styles, notes)
    if choice.kind in (SCALING, BANDWIDTH):
        option = "--gpus" if choice.kind == SCALING else "--platform or --link"
        raise Failure(f"--panel={choice.kind}: there are no such curves: sweep a list of {option}")
    shows_all = choice.network is None
    return efficiency.draw(pyplot, choice.networks, origins, width, shows_all, wording, styles)


def png(choice: Choice, origins: list[dict[str, Any]]) -> bytes:
    drawing = draw(choice, origins)
    data = canvas.rendered(drawing, ".png")
    canvas.import_pyplot().close(drawing)
    return data
