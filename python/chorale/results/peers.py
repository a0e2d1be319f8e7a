"""Pairs the networks that were measured among emulated peers with their simulations."""

from __future__ import annotations

from typing import Sequence

from chorale.results import layouts, released
from chorale.results.networks import Network, settings_of

MODE = "peers"
SHARED_PARTS = ("platform", "profile", "batch", "scaling")  # of the keys
UNSHARED_SETTINGS = ("defaults",)


def _stands_for(measured: Network, simulated: Network) -> bool:
    cells = measured.cells[0], simulated.cells[0]
    ours, theirs = (released.settings_of(cell.row["key"]) for cell in cells)
    own, other = (settings_of(cell.row) for cell in cells)
    in_both = (own.keys() & other.keys()).difference(UNSHARED_SETTINGS)
    sizes = [{*map(layouts.requested_size, each.cells)} - {None} for each in (measured, simulated)]
    return (
        measured.name == simulated.name
        and all(ours.get(part) == theirs.get(part) for part in SHARED_PARTS)
        and all(own[name] == other[name] for name in in_both)
        and sizes[0] <= sizes[1]
    )


def measurement_of(network: Network, found: Sequence[Network]) -> Network | None:
    """Return the network that has measured a simulated one's cluster and workload."""
    if network.mode != "simulated":
        return None
    return next((each for each in found if each.mode == MODE and _stands_for(each, network)), None)


def apart(found: Sequence[Network]) -> list[Network]:
    """Leave out the measurements that are shown together with their simulations."""
    paired = [measurement_of(network, found) for network in found]
    return [network for network in found if not any(network is each for each in paired)]


def replays(measured: Network) -> bool:
    """False if the real worker has computed on a GPU."""
    return measured.field("device").startswith("replay:")


def meaning(measured: Network) -> str:
    """Say how such a network was measured."""
    computation = "replayed computation" if replays(measured) else "the real GPU"
    return f"one real worker among emulated peers, with {computation}"
