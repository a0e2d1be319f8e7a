#!/usr/bin/env python3
"""Follows the metrics.jsonl of a run into TensorBoard, until the run ends or you press Ctrl-C.

    to_tensorboard.py RUN &
    tensorboard --logdir RUN

Needs: pip install tensorboard. The events go to RUN/tensorboard.
"""

import json
import sys
import time
from pathlib import Path
from typing import BinaryIO

from tensorboard.compat.proto.event_pb2 import Event, SessionLog
from tensorboard.compat.proto.summary_pb2 import Summary
from tensorboard.summary.writer.event_file_writer import EventFileWriter

POLL_S = 1


class Converter:
    """Turns the lines of a growing metrics.jsonl into events."""

    def __init__(self, writer: EventFileWriter) -> None:
        self.writer = writer
        self.offset = 0  # the end of the lines that have been converted
        self.last_line = b""

    def convert_new_lines(self, log: BinaryIO) -> None:
        if self.was_rewritten(log):
            self.offset = 0
            self.last_line = b""
        log.seek(self.offset)
        for line in log:
            if not line.endswith(b"\n"):  # The run is still writing this line.
                break
            self.write_events(json.loads(line), is_first=self.offset == 0)
            self.offset += len(line)
            self.last_line = line

    def was_rewritten(self, log: BinaryIO) -> bool:
        """A resumed run replaces the lines that follow its checkpoint."""
        log.seek(self.offset - len(self.last_line))
        return log.read(len(self.last_line)) != self.last_line

    def write_events(self, row: dict, is_first: bool) -> None:
        step = row.pop("step")
        if is_first:  # This event makes TensorBoard drop the values that it already has.
            start = SessionLog(status=SessionLog.START)
            self.writer.add_event(Event(wall_time=time.time(), step=step, session_log=start))
        values = [
            Summary.Value(tag=key, simple_value=value)
            for key, value in row.items()
            if isinstance(value, (int, float))
        ]
        summary = Summary(value=values)
        self.writer.add_event(Event(wall_time=time.time(), step=step, summary=summary))


def follow(run: Path) -> None:
    metrics = run / "metrics.jsonl"
    writer = EventFileWriter(str(run / "tensorboard"))
    converter = Converter(writer)
    while True:
        # This is checked before reading, so that the run's last lines are not missed.
        has_ended = (run / "summary.json").exists() or (run / "failure.json").exists()
        if metrics.exists():
            with metrics.open("rb") as log:
                converter.convert_new_lines(log)
        writer.flush()
        if has_ended:
            break
        time.sleep(POLL_S)
    writer.close()


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    follow(Path(sys.argv[1]))
