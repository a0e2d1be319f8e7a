"""The profile that chorale.simulate writes: a script's pass, and the order in which it computes its gradients.

docs/simulation.md describes the format. _record.py takes the times on worker 0.
"""

import re
import statistics
from typing import Dict, List, NamedTuple, Sequence, Tuple

BACKWARD_SHARE = 2 / 3  # of a pass that was not measured
_NAME_BYTES = 63


class Pass(NamedTuple):
    """The times of one measured pass, in seconds."""

    seconds: float
    leads: List[float]  # how long before the last of DDP's buckets each one was ready
    gradients: Dict[
        int, float
    ]  # how long after the start of backward each was ready, by the key of its parameter


def _layers(
    passes: Sequence[Pass], tensors: Dict[int, Tuple[str, int]]
) -> List[Tuple[str, int, float]]:
    """Return each tensor's name, size and share of the pass, in the order of the gradients. DDP sends unused ones last."""
    ready = {
        key: statistics.median_low(
            each.gradients[key] / each.seconds for each in passes if key in each.gradients
        )
        for key in tensors
        if any(key in each.gradients for each in passes)
    }
    layers, before = [], 0.0
    for key in sorted(tensors, key=lambda key: ready.get(key, 1)) if ready else ():
        share = min(1.0, ready.get(key, before))
        layers.append((*tensors[key], share - before))
        before = share
    return layers


def text(
    passes: Sequence[Pass], tensors: Dict[int, Tuple[str, int]], seconds: float, source: str
) -> str:
    """Describe a pass of `seconds`. `tensors` has the parameters' names and sizes, and `source` says where the time is from."""
    lines = [
        f"model script parameters={sum(size for _, size in tensors.values())} batch=0",
        f"device a pass of {1e3 * seconds:g} ms ({source})",
        "buckets ddp",
    ]
    layers = _layers([each for each in passes if each.seconds > 0], tensors)
    if not layers:
        lines += [
            "# The order of the gradients was not seen, so they are assumed to come evenly during backward.",
            f"step fixed={seconds!r}s per_image=0s backward={BACKWARD_SHARE:.3f}",
        ]
    else:
        lines.append(
            "# The last line's gradient is ready first. The first line's forward time is all time outside backward."
        )
    forward = max(0.0, 1 - sum(share for _, _, share in layers))
    for name, size, share in reversed(layers):
        word = re.sub(r"[^\w.-]", "_", name, flags=re.ASCII)[-_NAME_BYTES:]
        lines.append(
            f"layer {word} parameters={size} forward={1e6 * seconds * forward:.3f}us "
            f"backward={1e6 * seconds * share:.3f}us"
        )
        forward = 0
    return "\n".join(lines) + "\n"
