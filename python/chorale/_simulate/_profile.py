"""The profile that chorale.simulate writes: a script's pass, and the order of its gradients.

docs/formats.md describes the format. _recorder.py measures the times on worker 0.
"""

import re
import statistics
from typing import Dict, List, NamedTuple, Optional, Sequence

from ._run import Parameter, Pass

BACKWARD_SHARE = 2 / 3  # of a pass that was not measured
_NAME_BYTES = 63  # the limit of struct profile_layer


class _Layer(NamedTuple):
    tensor: Parameter
    share: float  # of the pass, between the previous gradient and this one


def _ready_shares(passes: Sequence[Pass], tensors: Dict[int, Parameter]) -> Dict[int, float]:
    """Return when each gradient is ready, as a share of the pass from the start of backward."""
    ready = {}
    for key in tensors:
        shares = [each.gradients[key] / each.seconds for each in passes if key in each.gradients]
        if shares:
            ready[key] = statistics.median_low(shares)
    return ready


def _layers(tensors: Dict[int, Parameter], passes: Sequence[Pass]) -> List[_Layer]:
    """Return the tensors in the order of their gradients, or nothing if no gradient was seen."""
    ready = _ready_shares([each for each in passes if each.seconds > 0], tensors)
    if not ready:
        return []
    layers = []
    previous = 0.0
    # An unused tensor takes no time, and DDP sends it last.
    for key in sorted(tensors, key=lambda key: ready.get(key, 1)):
        share = min(1.0, ready.get(key, previous))
        layers.append(_Layer(tensors[key], share - previous))
        previous = share
    return layers


def _layer_lines(layers: List[_Layer], seconds: float) -> List[str]:
    lines = [
        "# The last line's gradient is ready first. "
        "The first line's forward time is all time outside backward."
    ]
    microseconds = 1e6 * seconds
    forward_share = max(0.0, 1 - sum(layer.share for layer in layers))
    for layer in reversed(layers):
        name = re.sub(r"[^\w.-]", "_", layer.tensor.name, flags=re.ASCII)[-_NAME_BYTES:]
        lines.append(
            f"layer {name} parameters={layer.tensor.elements} "
            f"forward={microseconds * forward_share:.3f}us "
            f"backward={microseconds * layer.share:.3f}us"
        )
        forward_share = 0
    return lines


def _lines_without_layers(seconds: float) -> List[str]:
    return [
        "# The order of the gradients was not seen, "
        "so they are assumed to come evenly during backward.",
        f"step fixed={seconds!r}s per_image=0s backward={BACKWARD_SHARE:.3f}",
    ]


def text(
    tensors: Dict[int, Parameter],
    passes: Sequence[Pass],
    seconds: float,
    measured_on: Optional[str],
) -> str:
    """Describe a pass of `seconds`. `measured_on` is torch's type of device, or None for --pass."""
    source = "given" if measured_on is None else f"measured on {measured_on}"
    # A given pass describes the device that the user plans for, and not this machine's.
    kind = "cpu" if measured_on == "cpu" else "gpu"
    lines = [
        f"model script parameters={sum(each.elements for each in tensors.values())} batch=0",
        f"device a pass of {1e3 * seconds:g} ms ({source})",
        f"kind {kind}",
        "buckets ddp",
    ]
    layers = _layers(tensors, passes)
    if layers:
        lines += _layer_lines(layers, seconds)
    else:
        lines += _lines_without_layers(seconds)
    return "\n".join(lines) + "\n"
