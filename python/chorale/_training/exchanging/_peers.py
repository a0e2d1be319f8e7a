"""The connections by which one training reaches the other replicas."""

from __future__ import annotations

from ..context._context import Context
from ..context._ranks import Ranks
from ..model._replica import Replica
from . import _carrier
from ._carrier import Backend
from ._roll_call import RollCall
from ._slices import Slices, replica_ranks


class Peers:
    """The workers with these `ranks`, which hold one replica each. Creating it is collective.

    `carrier` is the user's choice: "auto", "chorale" or "torch".
    """

    def __init__(self, context: Context, replica: Replica, ranks: Ranks, carrier: str) -> None:
        has_others = len(ranks) > 1
        self.ranks = ranks
        self.group = context.group(ranks)
        context.tally.add_group(self.group)
        slice_owners = replica_ranks(context, replica.trained) if has_others else (context.rank(),)
        self.slices = Slices(context, slice_owners)
        self.roll_call = RollCall(self.group)
        self._backend: Backend | None = None
        if has_others and _carrier.is_torch(carrier, replica.device):
            self._backend = Backend(
                context,
                ranks,
                replica.device,
                sum(replica.sizes),
                self.slices,
                self.roll_call,
                is_named=carrier == "torch",
            )

    def open_backend(self) -> Backend | None:
        """Return the script's backend if it can carry an exchange now. Ask before each exchange.

        A script may destroy its process groups before the final acts. The library then takes over.
        """
        if self._backend is not None and self._backend.is_open():
            return self._backend
        return None
