"""The options of `chorale study`. Each converter raises ValueError for bad text."""

from __future__ import annotations

import math
import re
from typing import Any, Callable

from chorale._common.spec import split_list
from chorale.lab.options import COUNTS, FLAG, REAL, Option, Type, choice, plain, whole

from ..tuning import DECAYS
from .entries import entries
from .placeholders import SUPPLIED
from .specs import methods

MOST_STEPS = 2**31 - 1
WIRE = "wire"  # The values of this key of --tune are names, and not numbers.
# These items after wire=NAME in --tune are further formats, and not keys.
WIRE_NAME = re.compile(
    r"(b?f16|f32|int8|top-k|random-k|sign|mxfp4|quantized|[\w-]+@\w+)(:.*)?|\[.*\]", re.IGNORECASE
)


def _items(text: str) -> list[str]:
    """Split a list. A line break separates the uses of a repeated option."""
    return split_list(text.replace("\n", ","))


def _key_of(text: str) -> str:
    """Return a key of --vary or --tune. The user may type it with an option's dashes."""
    if not re.fullmatch(r"-{0,2}[A-Za-z][\w-]*", text.strip()):
        raise ValueError(f"{text!r} is not the name of an option or of a placeholder")
    return text.strip().lstrip("-")


def _refuse_decimal_comma(values: list[str]) -> None:
    """A comma separates the values, so 0,001 would be the two values 0 and 001."""
    for whole_part, fraction in zip(values, values[1:]):
        if whole_part.isdecimal() and re.fullmatch(r"0\d+", fraction):
            raise ValueError(
                f"a comma separates values here: write {whole_part}.{fraction} with a point"
            )


def varied(text: str) -> dict[str, list[str]]:
    """Read --vary. Return each key's values. An empty value leaves the option out."""
    usage = "name each key once, with its values, as in shard=global,dirichlet:0.1"
    found: dict[str, list[str]] = {}
    for line in text.splitlines():
        typed_key, equals, typed_values = line.partition("=")
        if not equals:
            raise ValueError(usage)
        key = _key_of(typed_key)
        if key in found or key in SUPPLIED:
            raise ValueError(usage)
        values = split_list(typed_values)
        _refuse_decimal_comma(values)
        if key.lower() == "inject":
            values = ["" if value == "none" else value for value in values]
        found[key] = list(dict.fromkeys(values))
    return found


def _check_first_value(key: str, text: str) -> None:
    """The axes of the tuning are logarithmic, which limits the values."""
    value = REAL(text)
    if key.lower() in DECAYS:
        if not 0 <= value < 1:
            raise ValueError(f"{key}={text}: use a number from 0 to below 1")
    elif not value > 0:
        raise ValueError(f"{key}={text}: use a number above 0")


def tuned(text: str) -> dict[str, list[str]]:
    """Read --tune. Return each key's first values, as they were typed.

    An item is KEY, KEY=VALUE, or a further value of the latest key.
    """
    found: dict[str, list[str]] = {}
    if text.lower() == "none":
        return found
    latest_key = ""
    for item in _items(text):
        lists_formats = latest_key.lower() == WIRE and bool(found[latest_key])
        is_value = re.match(r"[\d.]", item) or lists_formats and WIRE_NAME.fullmatch(item)
        key, _, value = ("", "", item) if is_value else item.partition("=")
        if key:
            latest_key = _key_of(key)
            found[latest_key] = []
        if not value:
            continue
        if not latest_key:
            raise ValueError("begin with a name, as in lr=0.01,0.1")
        _refuse_decimal_comma([*found[latest_key], value])
        if latest_key.lower() != WIRE:
            _check_first_value(latest_key, value)
        found[latest_key].append(value)
    return found


def _times(text: str) -> list[float]:
    found = [float(plain("time", item)[0]) for item in split_list(text)]
    if not all(0 < seconds < math.inf for seconds in found):
        raise ValueError("use a time above 0, such as 60s")
    return list(dict.fromkeys(found))


def _platforms(text: str) -> list[str]:
    names = list(dict.fromkeys(_items(text)))
    for name in names:
        plain("platform", name)  # This only checks the name. The table shows it as it was typed.
    return names


def _repeated(key: str, default: str | None, text: str, convert: Callable[[str], Any]) -> Option:
    return Option(key, default, f"{text}; may be repeated", convert, repeats=True, joiner="\n")


# List an option that changes no result in PRESENTATION of __main__.py. Any other option
# is part of the default folder's name, so that another value of it starts a new study.
_OPTIONS = [
    _repeated(
        "allreduce",
        "synchronous,gossip,diloco",
        "methods to compare (see chorale list)",
        Type("spec", methods),
    ),
    _repeated(
        "entry",
        None,
        "a method to compare, with training options that apply only to it, as in "
        "`--entry='all-pairs --wire=top-k'`; the default methods are then left out",
        entries,
    ),
    Option(
        "no-controls",
        None,
        "leave out the two controls: a single worker, and tuned synchronous training",
        FLAG,
    ),
    Option(
        "baseline",
        None,
        "compare every method only with this one, named as in --allreduce or --entry; "
        "fewer comparisons need fewer seeds (default: compare all pairs)",
    ),
    Option("workers", "8", "number of simulated workers, or a list", COUNTS, letter="n"),
    _repeated(
        "platform", "ethernet-10g", "networks to simulate: names, files or bandwidths", _platforms
    ),
    Option("budget", None, "simulated time of each run, such as 60s or 30s,5min", _times),
    Option(
        "steps",
        None,
        "give all methods this many steps instead of equal time",
        whole(1, MOST_STEPS),
    ),
    Option(
        "seeds",
        "3",
        "number of seeds with which each method is trained after tuning",
        whole(1, 999),
    ),
    _repeated(
        "vary",
        None,
        "repeat the comparison for each value of a setting, as in "
        "--vary=shard=global,dirichlet:0.1. The setting is an option of chorale train or of a "
        "method, or a placeholder such as {lr} that you wrote in a method's options or after --",
        varied,
    ),
    _repeated(
        "tune",
        None,
        "hyperparameters to tune, as in lr,period,wire or lr=0.01,0.1, or none (default lr)",
        tuned,
    ),
    Option("trials", "0", "minimum number of tuning runs per method", whole(0, 10000)),
    Option(
        "recheck",
        None,
        "after the study, double the tuning runs and the seeds, and rank by all seeds",
        FLAG,
    ),
    Option(
        "score",
        None,
        "metric to rank by (default: top1; for a PyTorch script, its evaluation, a logged test or "
        "validation metric, or else training_loss); write max:NAME or min:NAME to say whether "
        "higher or lower is better",
    ),
    Option(
        "own-model",
        None,
        "let a PyTorch script evaluate each worker's own model instead of the average of all",
        FLAG,
    ),
    Option(
        "shared-model",
        None,
        "let a PyTorch script save and evaluate the shared model of a method such as DiLoCo",
        FLAG,
    ),
    Option(
        "tune-by",
        None,
        "metric that tuning optimises (default: --score on held-out training images; "
        "for a script, a logged validation metric, or else --score)",
    ),
    _repeated(
        "same-time",
        None,
        "placeholders of a script whose values do not change the time of a step, such as dropout",
        lambda text: [_key_of(item) for item in _items(text)],
    ),
    Option(
        "profile",
        None,
        "model size and compute times for the simulated clock, such as p100-fp32 "
        "(default: measure --model once)",
    ),
    Option(
        "pass",
        None,
        "a script's time per step without communication, such as 15ms (default: measure it once)",
    ),
    Option(
        "wire", None, "compression of all methods, such as f16 (default f32, or the method's own)"
    ),
    Option("inject", None, "stragglers and failures for all methods, as in chorale train"),
    Option(
        "reduce-on",
        None,
        "speed at which the simulator assumes that gradients are summed: the speed in the "
        "platform file, or a GPU's (default: gpu if you give --pass or a GPU's profile)",
        choice("platform", "gpu"),
    ),
    Option("jobs", None, "parallel runs (default: use all cores, or 1 on a GPU)", whole(1, 4096)),
    Option("dry-run", None, "only print each method's steps and the study's duration", FLAG),
    Option("json", None, "print the table as JSON", FLAG),
]
_GROUPS = {
    "tuning": ("tune", "trials", "recheck", "tune-by", "same-time"),
    "conditions": ("vary", "wire", "inject", "reduce-on"),
    "other": ("own-model", "shared-model", "no-controls", "jobs", "json"),
}
_GROUP_OF = {key: group for group, keys in _GROUPS.items() for key in keys}
OPTIONS = [option._replace(group=_GROUP_OF.get(option.key, option.group)) for option in _OPTIONS]
