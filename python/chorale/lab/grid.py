"""The options of `chorale study`, and the cells that they describe. A cell is one method under one set of conditions."""

from __future__ import annotations

import dataclasses
import functools
import itertools
import json
import math
import re
import subprocess
from typing import Any, Iterator, Mapping, Sequence

from . import options
from .options import COUNTS, FLAG, REAL, Option, Type, Values, plain, whole
from .tuning import DECAYS, Search

PLACEHOLDER = re.compile(
    r"(?<!\$)\{([A-Za-z][\w-]*)(?:/([1-9]\d*))?\}"
)  # Hydra and shells keep their ${name}.
SUPPLIED = ("steps", "seed", "out")  # The study fills these placeholders itself.


def pieces(text: str) -> list[str]:
    """Split at the commas outside brackets."""
    found, depth = [""], 0
    for character in text:
        depth += (character == "[") - (character == "]")
        if character == "," and depth == 0:
            found.append("")
        else:
            found[-1] += character
    return [piece.strip() for piece in found]


def placeholders(*words: str) -> set[str]:
    return {found[1] for word in words for found in PLACEHOLDER.finditer(word)}


def filled(word: str, values: Mapping[str, Any]) -> str:
    """Replace {key} by its value, and {key/N} by the quotient, which is rounded up for a count. Other braces stay."""

    def text(found: re.Match[str]) -> str:
        value = values.get(found[1], found[0])
        if not found[2] or not re.fullmatch(r"[\d.]+(e[-+]?\d+)?", str(value)):
            return found[0] if found[2] else str(value)
        quotient = float(value) / int(found[2])
        return (
            str(math.ceil(quotient))
            if str(value).isdecimal() and found[1] != "lr"
            else f"{quotient:g}"
        )

    return PLACEHOLDER.sub(text, word)


# ---- specs ----


def in_python(spec: str) -> bool:
    return bool(re.fullmatch(r"[^:]+\.py(:.*)?", spec))


@functools.lru_cache(maxsize=None)
def catalogue() -> dict[str, dict[str, Any]]:
    """Return the options of each algorithm and method."""
    listed = subprocess.run(
        [options.PROGRAM, "list", "--json"], capture_output=True, check=True
    ).stdout
    return {
        entry["name"]: {option["key"]: option for option in entry["options"]}
        for entry in json.loads(listed)["algorithms"]
    }


def open_options(spec: str) -> dict[str, Any]:
    """Return the catalogue's entries for those options of a method that its spec does not spell out."""
    name, _, rest = spec.partition(":")
    spelled = {piece.partition("=")[0] for piece in pieces(rest)}
    return {key: option for key, option in catalogue().get(name, {}).items() if key not in spelled}


def with_option(spec: str, key: str, value: object) -> str:
    text = f"[{value}]" if ":" in str(value) and not str(value).startswith("[") else value
    return f"{spec}{',' if ':' in spec else ':'}{key}={text}"


def methods(text: str) -> dict[str, str]:
    """Return the spec of each method by its name, which is the text that the user typed."""
    typed: list[str] = []
    for piece in pieces(text.replace("\n", ",")):
        if typed and ":" in typed[-1] and "=" in piece.partition(":")[0]:
            typed[-1] += f",{piece}"
        else:
            typed.append(piece)
    found = {}
    for name in typed:
        head, _, rest = name.partition(":")
        if in_python(name) or placeholders(head):
            found[name] = name
            continue
        if placeholders(
            rest
        ):  # The program reads only the name, which may be an alias or a preset.
            spec = plain("specs", head)[0]
            found[name] = f"{spec}{',' if ':' in spec else ':'}{rest}"
            continue
        specs = plain("specs", name)
        if (
            len(specs) == 1
        ):  # An option that has its default value is spelled out too, although the plain form omits it.
            spelled = [piece.partition("=") for piece in pieces(rest)]
            for key, _, value in spelled:
                if key.strip().lower() in open_options(specs[0]):
                    specs[0] = with_option(specs[0], key.strip().lower(), value.strip())
        found.update(zip([name] if len(specs) == 1 else specs, specs))
    return found


# ---- options ----


def key_of(text: str) -> str:
    if not re.fullmatch(r"-{0,2}[A-Za-z][\w-]*", text.strip()):
        raise ValueError(f"{text!r} is not the name of an option or of a placeholder")
    return text.strip().lstrip("-")


def varied(text: str) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for line in text.splitlines():
        key, equals, values = line.partition("=")
        if not equals or key_of(key) in (*found, *SUPPLIED):
            raise ValueError(
                "name each key once, with its values, as in shard=global,dirichlet:0.1"
            )
        found[key_of(key)] = list(
            dict.fromkeys(
                "" if (key_of(key), value) == ("inject", "none") else value
                for value in pieces(values)
            )
        )
    return found


def tuned(text: str) -> dict[str, list[str]]:
    """Return each key's first values, as they were typed."""
    found: dict[str, list[str]] = {}
    for piece in [] if text.lower() == "none" else pieces(text.replace("\n", ",")):
        key, equals, value = piece.rpartition("=")
        if not equals and not re.match(r"[\d.]", piece):
            key, value = piece, ""
        if key:
            found[key_of(key)] = []
        if value and not found:
            raise ValueError("begin with a name, as in lr=0.01,0.1")
        if value:
            key = list(found)[-1]
            if not (0 <= REAL(value) < 1 if key in DECAYS else REAL(value) > 0):
                raise ValueError(
                    f"{key}={value}: use a number "
                    + ("from 0 to below 1" if key in DECAYS else "above 0")
                )
            found[key].append(value)
    return found


def times(text: str) -> list[float]:
    found = [float(plain("time", piece)[0]) for piece in pieces(text)]
    if not all(0 < seconds < math.inf for seconds in found):
        raise ValueError("use a time above 0, such as 60s")
    return list(dict.fromkeys(found))


def platforms(text: str) -> list[str]:
    names = list(dict.fromkeys(pieces(text.replace("\n", ","))))
    for name in names:
        plain("platform", name)
    return names


def several(key: str, default: str | None, text: str, kind: Any) -> Option:
    return Option(key, default, f"{text}; may be repeated", kind, repeats=True, joiner="\n")


OPTIONS = [
    several(
        "allreduce",
        "synchronous,gossip,diloco",
        "methods to compare (see chorale list)",
        Type("spec", methods),
    ),
    Option("workers", "8", "simulated workers, or a list of counts", COUNTS, letter="n"),
    several("platform", "ethernet-10g", "networks to simulate, as files or names", platforms),
    Option("budget", None, "simulated time of each training, such as 60s or 30s,5min", times),
    Option(
        "steps", None, "give all methods these steps instead of equal time", whole(1, 2**31 - 1)
    ),
    Option("seeds", "3", "reported trainings of each method", whole(1, 999)),
    several(
        "vary",
        None,
        "compare again for each value, as in shard=global,dirichlet:0.1; the key is an option of "
        "chorale train or of the methods, or a placeholder",
        varied,
    ),
    several(
        "tune",
        None,
        "what is tuned, as in lr,period or lr=0.01,0.1; none turns tuning off (default lr)",
        tuned,
    ),
    Option("trials", "0", "least number of tuning runs per method", whole(0, 10000)),
    Option(
        "recheck",
        None,
        "then tune twice as long, add as many new seeds, and rank by all of them",
        FLAG,
    ),
    Option(
        "score",
        None,
        "value to compare (default top1; for a script its evaluation, or else training_loss); "
        "the prefix max: or min: says what is better",
    ),
    Option(
        "tune-by",
        None,
        "value that tuning optimises (default: --score on held-out training images; "
        "for a script training_loss)",
    ),
    Option(
        "profile",
        None,
        "compute times and size of the timed model, such as p100-fp32 (default: measure --model once)",
    ),
    Option(
        "pass",
        None,
        "a script's time per step without communication, such as 15ms (default: measure it once)",
    ),
    Option(
        "wire", None, "wire format of all methods, such as f16 (default f32, or the method's own)"
    ),
    Option("inject", None, "stragglers and failures for all methods, as in chorale train"),
    Option("jobs", None, "most trainings at once (default: fill the cores)", whole(1, 4096)),
    Option("dry-run", None, "print each method's steps and the study's cost, and stop", FLAG),
    Option("json", None, "print the table as JSON", FLAG),
]


# ---- cells ----


@dataclasses.dataclass(eq=False)
class Cell:
    name: str
    spec: str  # It may still have placeholders. The study adds the fastest schedule.
    workers: int
    platform: str
    budget_s: float | None
    varied: dict[str, str]
    args: Values  # of the command that describes it
    # The study sets the rest.
    subject: Any = None
    bucket: str = ""
    extra_s: float = 0  # the time per step that `chorale sim train` does not know
    search: Search = dataclasses.field(default_factory=lambda: Search([]))
    refused: str = ""  # the reason why this method cannot run here

    @property
    def panel(self) -> str:
        """The conditions, as a title. Cells with equal conditions are compared."""
        length = f"{self.budget_s:g} s" if self.budget_s else f"equal steps ({self.args.steps})"
        return ", ".join(
            [
                self.platform,
                length,
                *(f"{key}={value or 'none'}" for key, value in self.varied.items()),
            ]
        )


def cells_of(args: Values, name: str = "") -> Iterator[Cell]:
    """Raises ValueError. `name` replaces the methods' names."""
    if bool(args.budget) == bool(args.steps):
        raise ValueError(
            "choose the length of a training: --budget=60s for equal simulated time, or --steps=N for equal steps"
        )
    lists: dict[str, Sequence[str]] = (
        {"workers": list(map(str, args.workers))} if args.workers[1:] else {}
    )
    lists.update(args.vary or {})
    for key in set(lists) & set(args.tune or ()):
        raise ValueError(f"{key} is both varied and tuned: remove it from --vary or from --tune")
    for values, budget_s, platform in itertools.product(
        itertools.product(*lists.values()), args.budget or [None], args.platform
    ):
        own = dict(zip(lists, values))
        for typed, spec in args.allreduce.items():
            yield Cell(
                name or typed,
                spec,
                whole(1)(own.get("workers", str(args.workers[0]))),
                platform,
                budget_s,
                own,
                args,
            )
