#!/usr/bin/env python3
"""Studies gradients with a few bits per value, in eight parts.

`error` measures the error of an allreduce of real gradients, from two pretrained models that it
downloads. `efficiency` simulates ResNet-50 on 128 GPUs, and `limits` finds the batches and
latencies at which its gains end. `h200` simulates 128 H200s. `transformer` trains a small
transformer with each wire format and with its rivals, which takes up to two hours. `speed` times
the formats, `sockets` times chorale train and a DDP script on emulated hosts, and `predictions`
compares the simulator with real steps in every format.
five_ways.py --stage=bits trains ResNet-50."""

from __future__ import annotations

from typing import Any, Iterable, Iterator

from harness import peers
from harness.recordable import Recordable

from chorale.lab.options import Option, choice
from chorale.lab.tables import Row, Rows
from chorale.plots import canvas
from few_bits import efficiency, error, h200, limits, predictions, sockets, speed, transformer

PARTS: dict[str, Any] = {
    "error": error,
    "efficiency": efficiency,
    "limits": limits,
    "h200": h200,
    "transformer": transformer,
    "speed": speed,
    "sockets": sockets,
    "predictions": predictions,
}
PICTURE = "bits.png"


class Bits(Recordable):
    options = (Option("part", "error", "the part to run", choice(*PARTS)), peers.PYTHON)

    @property
    def section(self) -> str:
        return str(PARTS[self.args.part].SECTION)

    @classmethod
    def kind_of(cls, rows: Rows) -> str:
        return str(PARTS[rows[0]["part"]].KIND)

    def prepare(self) -> None:
        self.timed = PARTS[self.args.part].KIND != "Simulated"
        if self.args.record and self.args.part == "error":
            canvas.import_pyplot()  # Without matplotlib, fail before the work.
            self.pictures = {PICTURE: f"plots/{PICTURE}"}

    def cases(self) -> Iterator[Row]:
        for case in PARTS[self.args.part].cases():
            yield {"part": self.args.part, **case}

    def measure(self, part: str, **case: Any) -> Row | Iterable[Row]:
        rows: Row | Iterable[Row] = PARTS[part].measure(self, **case)
        return rows

    @staticmethod
    def table(rows: Rows) -> str:
        return str(PARTS[rows[0]["part"]].table(rows))

    def finish(self, rows: Rows) -> None:
        if self.pictures:
            canvas.save(error.draw(rows), str(self.out / PICTURE))


if __name__ == "__main__":
    Bits.main()
