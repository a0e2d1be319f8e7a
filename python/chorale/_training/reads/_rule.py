"""Decides which model a pass gets. docs/pytorch/methods.md states the rule.

Passes are of one kind if they call the same part of the model in the same mode, and agree in
whether gradients are on. A kind recurs once it has come in five steps in a row, and until it has
been absent for 40. A kind that precedes the first step is taken to recur as long as it comes in
every step, so that an ordinary training averages nothing. That is a trial, which can fail.
"""

from __future__ import annotations

import contextlib
import enum
from typing import Callable, Iterable, NamedTuple

from ..context._context import Context
from ..context._findings import Rule
from ..exchanging._roll_call import Range
from ..model._inputs import script_line

# A kind's history has bit n set if it came n steps ago.
_IN_A_ROW = (1 << 5) - 1
_REMEMBERED = (1 << 41) - 1
_FREQUENT = 6  # So many of these bits are set if a kind comes at least in every eighth step.
_EARLY_STEPS = 1000  # After so many, a doubt no longer costs the user the rest of the training.
_RARE = "has got one worker's own model, but does not come in every step"
COPY = -1  # a value of Kind.first


class Call(enum.IntEnum):
    """Checkpoints store these numbers."""

    WITHOUT_GRADIENTS = 0  # a pass in training mode
    EVAL_WITHOUT_GRADIENTS = 1
    EVAL_WITH_GRADIENTS = 2
    WITHOUT_BACKWARD = 3  # a pass with gradients on the own model, which no backward pass reaches
    EVAL = 4  # the method of a module, like the next
    STATE_DICT = 5


class Kind(NamedTuple):
    """It is the same in each process that runs the script."""

    call: int
    first: int = 0  # the index of the module's first trained parameter, or COPY if it has none
    parameters: int = 0  # the number of all its parameters
    repetition: int = 0  # for state_dict(), the number of such calls since the latest step

    @property
    def is_beside_training(self) -> bool:
        return self.call in (Call.WITHOUT_GRADIENTS, Call.WITHOUT_BACKWARD) and self.first != COPY


class Passes:
    """The history of one training's passes. `is_apart` tells whether the choice matters now."""

    def __init__(self, context: Context, is_apart: Callable[[], bool]) -> None:
        self._context = context
        self._is_apart = is_apart
        self._steps = 0  # in this process
        self._is_resumed = False
        self._histories: dict[Kind, int] = {}
        self._recurring: set[Kind] = set()
        self._on_trial: set[Kind] = set()
        self._lines: dict[Kind, str] = {}  # of the kinds for which the choice has mattered
        self._unreached: dict[object, str] = {}  # the lines of passes that await a backward pass
        self.has_eval_gradient = False  # Since the latest step, one has reached an eval-mode pass.

    def note(self, kind: Kind) -> None:
        self._histories[kind] = self._histories.get(kind, 0) | 1
        if self._histories[kind] & _IN_A_ROW == _IN_A_ROW:
            self._recurring.add(kind)

    def came(self, kind: Kind, steps_ago: int) -> bool:
        return bool(self._histories.get(kind, 0) >> steps_ago & 1)

    def is_training(self, kind: Kind) -> bool:
        """Return whether such a pass gets the own model. A teacher's may be in eval mode."""
        if kind.call == Call.EVAL_WITHOUT_GRADIENTS and kind.first != COPY:
            return False
        return kind in self._recurring or kind in self._on_trial

    def note_pass(self, kind: Kind, has_own_weights: bool) -> None:
        self.note(kind)
        if has_own_weights and self._is_apart():
            self._lines[kind] = script_line()

    def begin_trial(self, kind: Kind) -> None:
        """Such a pass gets the own model, which is right only if it goes on coming."""
        self._on_trial.add(kind)

    def await_backward(self) -> Callable[[], object]:
        """Note a pass with gradients on the own model. Call the result when backward reaches it."""
        token = object()
        self._unreached[token] = script_line() if self._is_apart() else ""
        return lambda: self._unreached.pop(token, None)

    # ---- doubts ----

    def end_step(self, earlier: Iterable[Kind], trains_in_eval_mode: bool) -> None:
        """`earlier` has the kinds that the process has seen so far, which start a first step."""
        self._steps += 1
        if self._steps == 1 and not self._is_resumed:
            self._on_trial.update(earlier)
            self._histories.update(dict.fromkeys(self._on_trial, 1))
        if self._unreached:
            kind = Kind(Call.WITHOUT_BACKWARD)
            self.note(kind)
            self.begin_trial(kind)
            self._lines.update((kind, line) for line in self._unreached.copy().values() if line)
            self._unreached.clear()
        for kind, line in list(self._lines.items()):
            if trains_in_eval_mode and kind.call == Call.EVAL_WITH_GRADIENTS:
                del self._lines[kind]
            else:
                self._doubt(line, self._cause_of_doubt(kind))
        self._on_trial = {kind for kind in self._on_trial - self._recurring if self.came(kind, 0)}
        shifted = {kind: history << 1 & _REMEMBERED for kind, history in self._histories.items()}
        self._histories = {kind: history for kind, history in shifted.items() if history}
        self._recurring.intersection_update(self._histories)
        self._lines = {kind: line for kind, line in self._lines.items() if self.is_training(kind)}
        self.has_eval_gradient = False
        self._context.tally.reads.own_passes.update(self._lines_beside_training())

    def _lines_beside_training(self) -> list[str]:
        """Return those of the model's recurring passes that an evaluation could hide among."""
        kinds = self._recurring.intersection(self._lines)
        return [self._lines[kind] for kind in sorted(kinds) if kind.is_beside_training]

    def _cause_of_doubt(self, kind: Kind) -> str:
        if not self.came(kind, 0):
            return _RARE if kind in self._on_trial else ""
        is_differentiated = kind.call == Call.EVAL_WITH_GRADIENTS and self.has_eval_gradient
        is_in_eval_mode = kind.call in (Call.EVAL_WITHOUT_GRADIENTS, Call.EVAL_WITH_GRADIENTS)
        is_announced = is_in_eval_mode and not is_differentiated
        has_own_model = self.is_training(kind)
        if not has_own_model and self._context.rank() == 0 and self._context.world_size() > 1:
            return ""  # What rank 0 does alone is no part of the training, so the others decide.
        if is_announced:
            is_doubtful = kind in self._recurring and kind.first != COPY
            return "comes in every step, but in eval mode" if is_doubtful else ""
        is_frequent = bin(self._histories[kind]).count("1") >= _FREQUENT
        return "comes often, but not in every step" if is_frequent and not has_own_model else ""

    def end_training(self) -> None:
        once = [kind for kind in self._on_trial if self._histories[kind] in (0b01, 0b10)]
        for line in filter(None, [*map(self._lines.get, once), *self._unreached.values()]):
            with self._context.findings.deferred():
                self._doubt(line, _RARE)

    def _doubt(self, line: str, cause: str) -> None:
        """Stop the run if there is a `cause`."""
        findings = self._context.findings
        if not cause or findings.fault:
            return
        with findings.deferred() if self._steps > _EARLY_STEPS else contextlib.nullcontext():
            findings.stop(
                Rule.COMMON_READS,
                f"{line}: this pass {cause}: if it evaluates, put `with "
                "chorale.torch.common_model(model):` around it on all ranks, and if it is part of "
                "the training, `with chorale.torch.own_model(model):`",
            )

    def question(self) -> tuple[float, Callable[[Range], None]]:
        """Return a number and its receiver, for an audit of passes that only some ranks make."""
        lines = self._lines_beside_training()
        has_any = any(kind.is_beside_training for kind in self._histories)

        def judge(ranks: Range) -> None:
            if ranks == (-1, 1):
                line = lines[0] if lines else "another rank"
                self._doubt(line, "comes in every step, but only on some ranks")

        return (bool(lines) if has_any else -1), judge

    # ---- checkpoints ----

    def save(self) -> list[list[int]]:
        return [
            [*map(int, kind), history, int(kind in self._recurring), int(kind in self._on_trial)]
            for kind, history in sorted(self._histories.items())
        ]

    def load(self, rows: list[list[int]]) -> None:
        self._is_resumed = bool(rows)
        self._histories = {Kind(*row[:4]): row[4] for row in rows}
        self._recurring = {Kind(*row[:4]) for row in rows if row[5]}
        self._on_trial = {Kind(*row[:4]) for row in rows if row[6]}
        self._lines = {}
