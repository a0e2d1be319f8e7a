"""What a sweep prints: its tables with their verdicts, and then the notes."""

from __future__ import annotations

from typing import Sequence

from chorale.results import peers
from chorale.results.networks import STEP_ERROR, Network, cells_of
from chorale.results.places import CLEAR_LEAD
from chorale.results.text import caveats, conclusion, tables
from chorale.results.text.ranking import printable, wrapped

FORWARD = "--overlap=forward"
FORWARD_NOTE = f"{FORWARD} also communicates in the next forward pass."
TIE_NOTE = f"Step times within {100 * CLEAR_LEAD:g} % are a tie."


def _text(lines: Sequence[str]) -> str:
    return printable("".join(f"{line}\n" for line in lines))


def results(
    shown: list[Network],
    found: Sequence[Network],
    pending: Sequence[Network] = (),
    remark: str = "",
) -> list[str]:
    """Return each table, and after it its verdicts. A wide table has only the largest counts.

    The tables have the cells of `shown`, but the verdicts are those of the whole networks, `found`.
    """

    def verdict_of(network: Network) -> str:
        whole = next(each for each in found if network.cells[0] in each.cells)
        return conclusion.paragraph(whole, found, pending)

    parts = []
    for table in tables.tables_of(shown):
        if len(table.networks) > 1 and not tables.fits(table):
            table = tables.table_of(table.networks, table.caption, only_largest=True)
        parts.append(_text([*wrapped(table.caption + remark), *tables.aligned(table)]))
        verdicts = map(verdict_of, table.networks)
        parts.append(_text([line for verdict in verdicts for line in wrapped(verdict)]))
    return parts


def _efficiencies(measured: Network) -> str:
    workers = max(measured.rankings)
    cells = [place.cell for place in measured.rankings[workers]]
    figures = [
        f"{cell.spec.partition(':')[0]} {cell.percent(0)}{cell.mark}" for cell in cells if cell.ok
    ]
    where = f"{measured.where}, 1 worker and {workers - 1} emulated peers"
    computation = "replayed" if peers.replays(measured) else "real GPU"
    return f"Measured on {where} ({computation}), %: {', '.join(figures)}."


def briefly(network: Network, found: Sequence[Network], pending: Sequence[Network]) -> str:
    """Describe the largest worker count of real runs, without a table."""
    if network.mode == peers.MODE:
        return _text(wrapped(_efficiencies(network)))
    whole = next(each for each in found if network.cells[0] in each.cells)
    paragraph = conclusion.paragraph(whole, found, pending)
    return _text(wrapped(f"{network.mode.capitalize()}, {paragraph}"))


def notes(found: list[Network], pending: Sequence[Network] = ()) -> str:
    said = [*conclusion.not_begun(found, pending), *caveats.sentences(found)]
    has_forward = any(FORWARD in cell.spec for cell in cells_of(found))
    said.append(f"{FORWARD_NOTE} {TIE_NOTE}" if has_forward else TIE_NOTE)
    if any(network.mode == "simulated" for network in found):
        said.append(STEP_ERROR)
    return _text([line for sentence in said for line in wrapped(sentence)])
