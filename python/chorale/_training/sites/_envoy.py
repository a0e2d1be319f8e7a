"""Rank 0's contact with the other sites. It also tells the user what happens to the job."""

from __future__ import annotations

import contextlib
import struct
from typing import Any, NamedTuple, Sequence

import torch

from ..._backend._wire_report import LEAST_F16
from ..._bindings._sites import Handle, Round
from ..checkpoints._checkpoint import Entry
from ..context._console import say
from ..context._context import Context
from ..context._findings import Rule
from ._fixed import DIGEST_BYTES, FixedTensors
from ._model import NO_INPUTS, Model
from ._rates import NO_CHECKSUM, Point, Reference

# The site's other ranks hear from rank 0 this often, so that their collectives do not time out.
_WAIT_S = 5.0
_NEW_ROUNDS = 8  # Only a site that has heard of no more stops for a difference from another.
_RANGE_ROUNDS = 4  # A model that moves less only later may have converged.
_NOTE = struct.Struct(f"<IIIfH{DIGEST_BYTES}sIdi")


class Note(NamedTuple):
    """What a site tells the others at the end of each round."""

    steps: int  # those of its script's loop
    inputs: int  # the checksum of the first inputs of its process, or NO_INPUTS
    missed: int  # the steps that the job has made without its script
    initial_rate: float  # the learning rate on which its schedule is based, or 0
    rates: int  # the checksum of the round's learning rates, or NO_CHECKSUM
    fixed: bytes  # the digest of the tensors that are not exchanged
    furthest: Point

    def packed(self) -> bytes:
        return _NOTE.pack(*self[:-1], *self.furthest)


def _unpacked(data: bytes) -> Note:
    steps, inputs, missed, initial_rate, rates, fixed, *furthest = _NOTE.unpack_from(data)
    return Note(steps, inputs, missed, initial_rate, rates, fixed, Point(*furthest))


def _site_with_other_rates(own: Note, notes: dict[int, Note]) -> int:
    """Return a site that has made the same round at other learning rates, or -1."""
    for site, note in notes.items():
        is_same_round = (note.steps, note.missed) == (own.steps, own.missed)
        if is_same_round and NO_CHECKSUM not in (note.rates, own.rates) and note.rates != own.rates:
            return site
    return -1


class News(NamedTuple):
    """The beginning of a round, or the end of the job."""

    step: int = 0  # the steps that the model has made in the job
    steps: int = 0  # the length of the round; 0 at the end
    has_joined: bool = False
    job: int = 0  # identifies the job
    rounds: int = 0  # those that all sites together have begun
    keeps_gradient: bool = False  # The parameters are those at which the script has made its pass.
    site_with_other_rates: int = -1
    furthest: Point = Point()
    reference: Reference = Reference()

    def numbers(self) -> list[float]:
        return [*self[:-2], *self.furthest, *self.reference]

    @classmethod
    def of_numbers(cls, numbers: Sequence[float]) -> News:
        typed: list[Any] = [type(kind)(each) for kind, each in zip(cls().numbers(), numbers)]
        first = len(cls._fields) - 2
        second = first + len(Point._fields)
        return cls._make([*typed[:first], Point(*typed[first:second]), Reference(*typed[second:])])


class Start(NamedTuple):
    """What the library gets from the script's checkpoint, besides the model."""

    step: int
    job: int
    rounds: int
    outer: Entry | None  # from Envoy.outer_state()


def _named(sites: list[int]) -> str:
    return f"site{'s' * (len(sites) > 1)} {', '.join(map(str, sites))}"


class Envoy:
    """Creating it begins the search for the other sites.

    If the job begins from this site's model, the others receive `note` with it.
    """

    def __init__(
        self, context: Context, model: Model, fixed: FixedTensors, start: Start, note: Note
    ) -> None:
        settings = context.settings
        sites = settings.sites
        assert sites
        self._context = context
        self._sites = sites
        self._model = model
        self._fixed = fixed
        self._owner = [settings.method, model.identity()]  # A state fits only these.
        self._last_state: Entry | None = None
        state = None
        if start.outer and list(start.outer["owner"]) == self._owner:
            state = start.outer["values"].to("cpu", torch.float32).contiguous()
        self._flat = torch.empty(
            model.count + model.statistics_count, dtype=torch.float32, device="cpu"
        )
        model.write_to(self._flat)
        self._handle = Handle(
            method=settings.method,
            wire=settings.chosen_wire(),
            seed=settings.seed,
            count=model.count,
            statistics=model.statistics_count,
            model_id=model.identity(),
            steps=settings.steps,
            sites=sites.count,
            primary=sites.primary,
            site=sites.number,
            listen=sites.listen,
            peers=sites.peers,
            start=self._flat.data_ptr(),
            start_step=start.step,
            start_job=start.job,
            start_rounds=start.rounds,
            start_state=None if state is None else state.data_ptr(),
            start_state_count=0 if state is None else state.numel(),
            start_note=note.packed(),
            patience=sites.patience_s,
            wait_patience=sites.wait_patience_s,
            update_limit=sites.update_limit,
        )
        self.has_state = self._handle.state_count() > 0
        self._lacks_state = start.step > 0 and state is None and self.has_state
        context.tally.replicas.are_several = sites.count > 1
        self._living: list[int] | None = None  # None before the first round
        self._told_wait = ""
        self._rounds = 0
        self._largest_change = 0.0  # of a weight in one round, as far as f16 needs to know
        say(
            f"site {sites.number} of {sites.count} trains {model.count:,} parameters with "
            f"{settings.method}, and sends {settings.chosen_wire() or 'f32'} over TCP"
        )

    def beat(self) -> None:
        self._handle.beat()

    def close(self) -> None:
        self._handle.close()

    def outer_state(self) -> Entry | None:
        """Return the method's state for a checkpoint, or None if it has none."""
        if not self._handle.is_open():
            return self._last_state
        values = torch.empty(self._handle.state_count(), dtype=torch.float32, device="cpu")
        if values.numel() == 0:
            return None
        self._handle.copy_state(values.data_ptr(), values.numel())
        return {"owner": self._owner, "values": values}

    def end_round(self) -> None:
        """The library itself stops at an overflow of f16, but not if all changes vanish in it."""
        is_f16 = self._context.settings.chosen_wire() == "f16" and self._sites.count > 1
        checks_range = is_f16 and self._rounds <= _RANGE_ROUNDS
        start = self._flat[: self._model.count].clone() if checks_range else None
        self._model.write_to(self._flat)
        if start is None:
            return
        change = float(start.sub_(self._flat[: len(start)]).abs_().max())
        self._largest_change = max(self._largest_change, change)
        if self._rounds == _RANGE_ROUNDS and 0 < self._largest_change < LEAST_F16:
            self._context.findings.stop(
                Rule.IN_RANGE,
                f"the wire format f16 flushes whole rounds to zero, whose changes are below "
                f"{LEAST_F16:.0e}: use bf16",
            )

    def await_round(self, own: Note) -> News | None:
        """Put the next round's model into rank 0's tensors. Return None after a few seconds."""
        round_ = self._handle.next(self._flat.data_ptr(), own.packed(), _WAIT_S)
        if round_ is None:
            self._tell_wait()
            return None
        is_first = self._living is None
        wire = self._context.settings.chosen_wire()
        keeps_gradient = is_first and self._model.has_parameters_of(self._flat, wire)
        self._model.read_from(self._flat)
        for warning in round_.warnings():
            self._context.warn(warning)
        self._tell_changes(round_)
        if is_first and round_.step == 0 and not keeps_gradient:
            say(
                "this site's own initial weights differed and were replaced, but not in a copy "
                "such as a moving average: if the script has one, use the same seed on all sites"
            )
        self._count(round_, has_exchanged=not is_first and round_.donor < 0)
        notes = self._notes_of_others()
        self._rounds += 1
        living = {site: notes[site] for site in round_.living_sites() if site in notes}
        living[self._sites.number] = own
        is_last = round_.steps == 0
        with self._context.findings.deferred() if is_last else contextlib.nullcontext():
            # A site that returns with a wrong script must not end the running ones.
            if is_last or self._rounds <= _NEW_ROUNDS:
                self._compare_fixed_tensors(own, living, round_.step)
            if self._rounds <= _NEW_ROUNDS:
                self._compare_inputs(own, notes)
        if is_last:
            self._tell_end(round_, all(note.fixed == own.fixed for note in living.values()))
            self._last_state = self.outer_state()  # A longer job may resume from the end.
        return News(
            step=round_.step,
            steps=round_.steps,
            has_joined=round_.donor >= 0,
            job=round_.job,
            rounds=round_.rounds,
            keeps_gradient=keeps_gradient,
            site_with_other_rates=_site_with_other_rates(own, living),
            furthest=max(note.furthest for note in (own, *notes.values())),
            reference=self._reference_among(living, has_joined=round_.donor >= 0),
        )

    def _count(self, round_: Round, has_exchanged: bool) -> None:
        tally = self._context.tally
        tally.exchanges += has_exchanged
        tally.message_bytes = round_.bytes_sent
        all_have_final_model = round_.steps == 0 and len(round_.living_sites()) == self._sites.count
        if all_have_final_model and tally.replicas.are_several:
            tally.replicas.note_last_comparison(differ=False)

    def _reference_among(self, living: dict[int, Note], has_joined: bool) -> Reference:
        """The script that has missed the fewest steps defines the job's learning rate."""
        own = self._sites.number
        # The note of a site that joins does not count what it has missed yet.
        known = [site for site, note in living.items() if note.furthest.position > 0]
        candidates = [site for site in known if site != own or not has_joined]
        site = min(candidates, key=lambda site: (living[site].missed, site), default=own)
        if site == own:
            return Reference()
        position, rate, _ = living[site].furthest
        return Reference(site, position, rate, living[site].initial_rate)

    def _notes_of_others(self) -> dict[int, Note]:
        others = [site for site in range(self._sites.count) if site != self._sites.number]
        found = {site: self._handle.note(site) for site in others}
        return {site: _unpacked(data) for site, data in found.items() if data is not None}

    # ---- messages ----

    def _tell_wait(self) -> None:
        if self._handle.waits_for != self._told_wait:
            self._told_wait = self._handle.waits_for
            say(self._told_wait)

    def _tell_changes(self, round_: Round) -> None:
        number = self._sites.number
        living = round_.living_sites()
        when = f"step {round_.step} of {self._context.settings.steps}"
        if round_.donor >= 0 and self._living is not None:
            self._context.warn(
                "the job has continued without this site, which was cut off or too slow to answer: "
                "if neither its network nor its host has failed, raise --site-timeout"
            )
        if round_.donor >= 0:
            say(f"site {number} has joined at {when}, with the model of site {round_.donor}")
        elif self._living is None:
            self._tell_beginning(when)
        elif living != self._living and round_.steps > 0:
            say(f"from {when} on, the job has {_named(living)}")
        # A job begins with all its sites, although they receive the model one after another.
        self._living = living if round_.step > 0 else list(range(self._sites.count))

    def _tell_end(self, round_: Round, is_common: bool) -> None:
        result = "a common model" if is_common else "common trained parameters"
        sites = round_.living_sites()
        how = f"with {result} on {_named(sites)}" if len(sites) > 1 else "on this site alone"
        say(
            f"the job has ended {how}; "
            f"site {self._sites.number} has sent {round_.bytes_sent:,} bytes"
        )

    def _tell_beginning(self, when: str) -> None:
        say(f"the job begins at {when}, with the model of site {self._sites.number}")
        if self._lacks_state:
            self._context.warn(
                "the checkpoint has no outer momentum for this method and model, so that starts "
                "at 0: to keep it, save the optimizer of the site's rank 0"
            )

    def _compare_inputs(self, own: Note, notes: dict[int, Note]) -> None:
        equal = [site for site, note in notes.items() if note.inputs == own.inputs != NO_INPUTS]
        if equal:
            self._context.findings.stop(
                Rule.OWN_BATCHES,
                f"this site trains on the same batches as {_named(equal)}: "
                "use a DistributedSampler that shuffles, or give each site its own seed or data",
            )

    def _compare_fixed_tensors(self, own: Note, notes: dict[int, Note], step: int) -> None:
        others = [site for site, note in notes.items() if note.fixed != own.fixed]
        if others:
            self._context.findings.report(
                Rule.SAME_MODEL,
                step,
                self._fixed.suspects(notes[others[0]].fixed),
                f"among these tensors, some differ from those of {_named(others)}: frozen "
                "parameters and such buffers are not exchanged, so the sites have different "
                "models: create the model with the same seed on all sites, or see --personal",
            )
