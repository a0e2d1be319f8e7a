"""The command line of a script. One table of options gives the parser, the defaults and the help of the C commands."""

from __future__ import annotations

import difflib
import json
import os
import re
import subprocess
import sys
import textwrap
from dataclasses import dataclass
from typing import Any, Callable, Dict, Iterator, NamedTuple, NoReturn, Sequence

from chorale._places import PROGRAM

HELP_COLUMN, COLUMNS = 28, 100
PLACEHOLDERS = {"int": "N", "real": "NUMBER", "string": "TEXT"}


class NotBuilt(Exception):
    """The program, which reads values with units or ranges, is missing or older than this script."""


def names_table(platform: str) -> bool:
    """True if a platform file takes figures from another file, which `plain("network", platform)` writes out."""
    with open(platform, "rb") as file:
        return any(line.lower().split()[:1] == [b"table"] for line in file)


def plain(kind: str, *text: str) -> list[str]:
    """Return the lines of `chorale parse KIND TEXT`, so that values are spelt here as in every command."""
    try:
        done = subprocess.run(
            [PROGRAM, "parse", kind, *text],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
        )
    except OSError:
        raise NotBuilt from None
    if "unknown command" in done.stderr:
        raise NotBuilt
    if done.returncode != 0:
        raise ValueError(done.stderr.strip().replace("chorale: ", "", 1))
    return done.stdout.splitlines()


@dataclass(frozen=True)
class Type:
    """A converter with its name in --help=json. Any function that raises ValueError for bad text can serve as a type too."""

    name: str
    convert: Callable[[str], Any]
    choices: str | None = None

    def __call__(self, text: str) -> Any:
        return self.convert(text)


def numbers(kind: str, text: str) -> list[int]:
    return list(
        map(
            int,
            text.split(",")
            if re.fullmatch(r"[1-9]\d{0,8}(,[1-9]\d{0,8})*", text)
            else plain(kind, text),
        )
    )


FLAG = Type("flag", bool)
FILE = Type("file", os.path.expanduser)
REAL = Type(
    "real",
    lambda text: float(text if re.fullmatch(r"\d+\.?\d*", text) else plain("number", text)[0]),
)
COUNTS = Type("string", lambda text: numbers("counts", text))  # such as "4, 8" or 1..128:x2
SIZES = Type("string", lambda text: numbers("sizes", text))  # in bytes, such as 1K..1M


def whole(least: int = 0, most: int = 2**53, kind: str = "whole") -> Type:
    """A whole number in [least, most]. With the `kind` "size" or "time", it counts bytes or seconds and may have a unit."""

    def convert(text: str) -> int:
        value = int(text) if re.fullmatch(r"[0-9]+", text) else float(plain(kind, text)[0])
        if not least <= value <= most or value != int(value):
            raise ValueError(f"use a whole number from {least} to {most}")
        return int(value)

    return Type({"whole": "int", "size": "size", "time": "seconds"}[kind], convert)


def choice(*names: str) -> Type:
    def convert(text: str) -> str:
        if text.strip().lower() not in names:
            raise ValueError(f"{text} is not one of {', '.join(names)}")
        return text.strip().lower()

    return Type("choice", convert, "|".join(names))


class Option(NamedTuple):
    key: str
    default: str | None  # as it would be typed
    help: str
    type: Callable[[str], Any] = str
    group: str = "options"  # A bare --help shows only the first group of the table.
    letter: str | None = None
    same_as: str | None = None  # the key for which this one is another name
    repeats: bool = False  # The texts of several uses are joined. Otherwise the last use counts.
    joiner: str = " "

    def described(self) -> dict[str, Any]:
        kind = self.type if isinstance(self.type, Type) else Type("string", self.type)
        return {
            "key": self.key,
            "letter": self.letter,
            "type": kind.name,
            "group": self.group,
            "default": self.default,
            "bare": None,
            "choices": kind.choices,
            "help": self.help,
        }

    def lines(self) -> list[str]:
        entry = self.described()
        value = entry["choices"] or PLACEHOLDERS.get(entry["type"], entry["type"].upper())
        head = (
            "  "
            + (f"-{self.letter}, " if self.letter else "")
            + f"--{self.key}"
            + ("" if self.type is FLAG else f"={value}")
        )
        text = self.help + (f" (default {self.default})" if self.default else "")
        lines = [
            " " * HELP_COLUMN + line
            for line in textwrap.wrap(text, COLUMNS - HELP_COLUMN, break_on_hyphens=False)
        ]
        return (
            [head + lines[0][len(head) :], *lines[1:]]
            if lines and len(head) + 2 <= HELP_COLUMN
            else [head, *lines]
        )


class Values(Dict[str, Any]):
    """The value of each option, as values["image-size"] or values.image_size. It is None without a text or a default."""

    given: dict[str, str]  # the text of each option that was typed
    words: list[str]  # the arguments that are no options

    def __getattr__(self, name: str) -> Any:
        if name.replace("_", "-") not in self:
            raise AttributeError(name)
        return self[name.replace("_", "-")]


class Command:
    """`name` starts each message, and `usage` each help. With `words`, arguments other than options are allowed.
    With `prefixes`, the start of a key is enough if it is unique, as in argparse."""

    def __init__(
        self,
        name: str,
        usage: str,
        options: Sequence[Option],
        words: bool = False,
        prefixes: bool = False,
    ) -> None:
        self.name, self.usage, self.takes_words, self.prefixes = (
            name,
            usage.strip("\n") + "\n",
            words,
            prefixes,
        )
        self.options = {option.key: option for option in options}

    def refuse(self, text: str) -> NoReturn:
        """Print one line and exit with code 2."""
        print(f"{self.name}: {text}", file=sys.stderr)
        sys.exit(2)

    def help(self, topic: str = "") -> str:
        """Return the text of --help=TOPIC, which is a group, all or json."""
        options = self.options.values()
        if topic == "json":
            return json.dumps(
                {"usage": self.usage, "options": [option.described() for option in options]},
                indent=2,
            )
        groups = list(dict.fromkeys(option.group for option in options))
        if topic not in ("", "all", *groups):
            self.refuse(f"--help={topic}: unknown group: use {'|'.join([*groups, 'all'])}")
        shown = groups if topic == "all" else [topic] if topic else groups[:1]
        lines = self.usage.splitlines()
        for group in shown:
            lines += [
                "",
                f"{group}:",
                *(line for option in options if option.group == group for line in option.lines()),
            ]
        others = [group for group in groups if group not in shown]
        return "\n".join(
            lines + (["", f"more options: --help={'|'.join(others)}|all"] if others else [])
        )

    def key_of(self, word: str) -> tuple[str, str | None]:
        """Return the key in --key, --key=value, -k, -k=value or -kvalue, and the value if there is one."""
        head, equals, value = word.partition("=")
        key, keys = head.lstrip("-").lower().replace("_", "-"), [*self.options, "help"]
        letters = {
            "-h": "help",
            **{
                f"-{option.letter}": option.key for option in self.options.values() if option.letter
            },
        }
        if head in letters:
            return letters[head], value if equals else None
        if word[:2] in letters and key not in keys:
            return letters[word[:2]], word[2:]
        found = (
            [key]
            if key in keys
            else [other for other in keys if self.prefixes and other.startswith(key)]
        )
        if head.startswith("--") and len(found) == 1:
            return found[0], value if equals else None
        near = difflib.get_close_matches(key, keys, n=1, cutoff=0.5)
        self.refuse(
            f"{head}: unknown option: " + (f"did you mean --{near[0]}?" if near else "see --help")
        )

    def pairs(self, arguments: Sequence[str]) -> Iterator[tuple[str | None, str]]:
        """Yield (key, text) for each option, and (None, word) for the other arguments. Exits after printing a help."""
        rest = list(arguments)
        while rest:
            word = rest.pop(0)
            if self.takes_words and word == "--":
                yield from ((None, other) for other in rest)
                return
            if self.takes_words and (word == "-" or not word.startswith("-")):
                yield None, word
                continue
            key, text = self.key_of(word)
            if key == "help":
                sys.stdout.write(
                    self.help(text or "") + "\n"
                )  # One write, because `head` may close the pipe.
                sys.exit(0)
            if self.options[key].type is FLAG:
                yield key, "yes" if text is None else self.refuse(f"--{key} takes no value")
            elif text is None and (not rest or rest[0].startswith("--")):
                self.refuse(f"--{key}: its value is missing: --{key}=...")
            else:
                yield key, rest.pop(0) if text is None else text

    def parse(self, arguments: Sequence[str], lenient: bool = False) -> Values:
        """Return the values, or exit. If `lenient`, a value is None when it needs the program and that is not built."""
        values = Values()
        texts: dict[str, str] = {}
        values.given, values.words = {}, []
        for typed, text in self.pairs(arguments):
            if typed is None:
                values.words.append(text)
                continue
            key = self.options[typed].same_as or typed
            earlier = [texts[key]] if key in texts and self.options[key].repeats else []
            texts[key] = values.given[typed] = self.options[key].joiner.join([*earlier, text])
        for key, option in self.options.items():
            wanted = texts.get(key, "" if option.type is FLAG else option.default)
            try:
                values[key] = None if wanted is None else option.type(wanted)
            except ValueError as error:
                self.refuse(f"--{key}={','.join(str(wanted).splitlines())}: {error}")
            except NotBuilt:
                if not lenient:
                    sys.exit(
                        f"{self.name}: {os.path.relpath(PROGRAM)} is missing or out of date: run experiments/setup.sh"
                    )
                values[key] = None
        return values
