#!/usr/bin/env python3
"""Follows the metrics.jsonl of a run into TensorBoard, until the run has finished or you press Ctrl-C.

    to_tensorboard.py RUN &
    tensorboard --logdir RUN

Needs: pip install tensorboard. The events go to RUN/tensorboard.
"""

import json
import sys
import time
from pathlib import Path

from tensorboard.compat.proto.event_pb2 import Event, SessionLog
from tensorboard.compat.proto.summary_pb2 import Summary
from tensorboard.summary.writer.event_file_writer import EventFileWriter

if len(sys.argv) != 2:
    sys.exit(__doc__)
run = Path(sys.argv[1])
log = run / "metrics.jsonl"
writer = EventFileWriter(str(run / "tensorboard"))
done, last = 0, b""  # the bytes that were converted, and their last line
while True:
    finished = (run / "summary.json").exists() or (run / "failure.json").exists()
    if log.exists():
        with log.open("rb") as lines:
            lines.seek(done - len(last))
            if lines.read(len(last)) != last:  # A resumed run has rewritten the log.
                done, last = lines.seek(0), b""
            for line in lines:
                if not line.endswith(b"\n"):
                    break
                row = json.loads(line)
                step = row.pop("step")
                if done == 0:  # TensorBoard then drops the values that it already has.
                    writer.add_event(
                        Event(
                            wall_time=time.time(),
                            step=step,
                            session_log=SessionLog(status=SessionLog.START),
                        )
                    )
                values = [
                    Summary.Value(tag=key, simple_value=value)
                    for key, value in row.items()
                    if isinstance(value, (int, float))
                ]
                writer.add_event(
                    Event(wall_time=time.time(), step=step, summary=Summary(value=values))
                )
                done, last = done + len(line), line
    writer.flush()
    if finished:
        break
    time.sleep(1)
writer.close()
