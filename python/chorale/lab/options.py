"""The command line of a script. One table of options gives the parser, the defaults and the help.

Your script gets the same option syntax and --help layout as chorale's own commands. It also accepts
the same units and ranges, such as 25MB or 1K..1M.
"""

# Users' own experiments import this module, so its public names and keywords must keep working.

from __future__ import annotations

import contextlib
import copy
import difflib
import io
import itertools
import json
import os
import re
import shlex
import sys
import textwrap
from dataclasses import dataclass
from typing import Any, Callable, Dict, Iterator, NamedTuple, NoReturn, Sequence

from chorale._common import inputs, program
from chorale._common.errors import WRONG_USAGE, Failure
from chorale._places import PROGRAM as _DEFAULT_PROGRAM

# The path of the chorale executable that parses units and ranges. use_program() changes the path,
# so write `options.PROGRAM` at each use, instead of importing the name.
PROGRAM = _DEFAULT_PROGRAM

HELP_COLUMN = 28  # An option's help begins here.
COLUMNS = 100
PLACEHOLDERS = {"int": "N", "real": "NUMBER", "string": "TEXT"}  # for a value in the help

# Each key of a pair stands for the other, unless a script has both. base/option.c has these too.
_PAIRS = [("allreduce", "method"), ("step", "pass"), ("bytes", "sizes"), ("workers", "gpus")]
_SYNONYMS = {**dict(_PAIRS), **{second: first for first, second in _PAIRS}}

# Maps other tools' option names to chorale's, so that the error for --np can suggest --workers.
FOREIGN = {
    **dict.fromkeys(["algo", "algorithm", "algorithms"], "allreduce"),
    **dict.fromkeys(["np", "ranks", "world-size", "nproc-per-node"], "workers"),
    **dict.fromkeys(["network", "bandwidth"], "platform"),
    **dict.fromkeys(["time", "duration"], "budget"),
    "dataset": "data",
    "arch": "model",
    "batch-size": "batch",
    "learning-rate": "lr",
}

NotBuilt = Failure  # Release 0.4.0 has this name for the exception of plain().

# ---- values ----


def use_program(path: str) -> None:
    """Use the chorale program at this path to parse all later values with units or ranges."""
    global PROGRAM
    PROGRAM = path


def names_table(platform: str) -> bool:
    """Return whether a platform file, which describes a cluster, refers to another file.

    To get the platform with the other file's figures written out, call `plain("network",
    platform)`.
    """
    words = [PROGRAM, "parse", "network", platform]
    _, paths = inputs.logged(
        lambda variables: program.run(words, environment={**os.environ, **variables})
    )
    return len(paths) > 1


def platform_notes(platform: str) -> list[str]:
    """Return the program's warnings about a platform file, such as what it assumes for a table.

    A script prints these once, because it hides the messages of its simulations.
    """
    if not os.path.isfile(platform):
        return []
    words = ["sim", "allreduce", "--method=ring", "-n2", "--bytes=8", f"--platform={platform}"]
    done = program.run([PROGRAM, *words])
    if done.returncode != 0:  # The script's own simulations report the error.
        return []
    return [re.sub(r"^chorale: ", "", line) for line in done.stderr.splitlines()]


def _program_can_parse() -> bool:
    """False if the program is missing, or too old to have the command `parse`."""
    try:
        return program.run([PROGRAM, "parse", "--help=json"]).returncode == 0
    except OSError:
        return False


def _not_built() -> Failure:
    path = os.path.relpath(PROGRAM)
    return Failure(f"{path} is missing or out of date: run experiments/setup.sh")


def plain(kind: str, *text: str) -> list[str]:
    """Run `chorale parse KIND TEXT`, and return the lines that it prints.

    `chorale parse` converts a value with a unit or a range, such as 25MB, to plain numbers. This
    function raises ValueError for invalid text, and Failure if the chorale program is missing or
    too old.
    """
    try:
        done = program.run([PROGRAM, "parse", kind, *text])
    except OSError:
        raise _not_built() from None
    if done.returncode == 0:
        return done.stdout.splitlines()
    if not _program_can_parse():  # Bad text and an unknown command have the same exit code.
        raise _not_built()
    raise ValueError(program.cause(done))


@dataclass(frozen=True)
class Type:
    """The type of an option: a function that converts its text, with a name for the help.

    A plain function can also serve as an option's type, if it raises ValueError for invalid text.
    """

    name: str
    convert: Callable[[str], Any]
    choices: str | None = None

    def __call__(self, text: str) -> Any:
        return self.convert(text)


# The converters read plain numbers themselves, so that these work before the program is built.


def numbers(kind: str, text: str) -> list[int]:
    """Read a list of whole numbers. `kind` is "counts" or "sizes"."""
    is_plain_list = re.fullmatch(r"[1-9]\d{0,8}(,[1-9]\d{0,8})*", text)
    items = text.split(",") if is_plain_list else plain(kind, text)
    return [int(item) for item in items]


def _real(text: str) -> float:
    if re.fullmatch(r"\d+\.?\d*", text):
        return float(text)
    return float(plain("number", text)[0])


FLAG = Type("flag", bool)  # the type of an option without a value
FILE = Type("file", os.path.expanduser)  # the type of a path
REAL = Type("real", _real)  # the type of a real number
COUNTS = Type("string", lambda text: numbers("counts", text))  # a list such as 4,8 or 1..128:x2
SIZES = Type("string", lambda text: numbers("sizes", text))  # a list of bytes, such as 1K..1M


def whole(least: int = 0, most: int = 2**53, kind: str = "whole") -> Type:
    """Return an option type for whole numbers from `least` to `most`.

    If `kind` is "size" or "time", the number counts bytes or seconds, and the user may add a unit.
    """

    def convert(text: str) -> int:
        is_plain = re.fullmatch(r"[0-9]+", text)
        value = int(text) if is_plain else float(plain(kind, text)[0])
        if not least <= value <= most or value != int(value):
            raise ValueError(f"use a whole number from {least} to {most}")
        return int(value)

    type_names = {"whole": "int", "size": "size", "time": "seconds"}
    return Type(type_names[kind], convert)


def choice(*names: str) -> Type:
    """Return an option type that accepts one of these lower-case names, typed in any case."""

    def convert(text: str) -> str:
        name = text.strip().lower()
        if name not in names:
            raise ValueError(f"{text} is not one of {', '.join(names)}")
        return name

    return Type("choice", convert, "|".join(names))


# ---- the command line ----


def _shown(key: str) -> str:
    """Return the name of a key in help and messages, like option_shown() of base/option.h."""
    return "method" if key == "allreduce" else key


class Option(NamedTuple):
    """One command-line option of a script, with its name, default, help text and type."""

    key: str  # the name without its dashes
    default: str | None  # the default as the user would type it
    help: str
    type: Callable[[str], Any] = str
    group: str = "options"  # A bare --help shows only the first group of the table.
    letter: str | None = None
    same_as: str | None = None  # if this option is an alias, the name of the original
    repeats: bool = False  # The texts of several uses are joined. Otherwise the last use counts.
    joiner: str = " "
    # The release that added the option to an existing script, such as (0, 6). An abbreviation keeps
    # standing for an older option.
    since: tuple[int, ...] = ()

    def described(self) -> dict[str, Any]:
        """Return the option's description as --help=json prints it."""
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

    def lines(self, synonym: str | None = None) -> list[str]:
        """Return the lines that describe the option in --help."""
        name = self.key
        if synonym and synonym == _shown(name):
            name, synonym = synonym, name
        synopsis = f"  {self._synopsis(name)}"
        text = self.help
        if synonym:
            text += f" (also --{synonym})"
        if self.default:
            text += f" (default {self.default})"
        wrapped = textwrap.wrap(text, COLUMNS - HELP_COLUMN, break_on_hyphens=False)
        indented = [" " * HELP_COLUMN + line for line in wrapped]
        leaves_gap = len(synopsis) + 2 <= HELP_COLUMN
        if wrapped and leaves_gap:
            return [synopsis.ljust(HELP_COLUMN) + wrapped[0], *indented[1:]]
        return [synopsis, *indented]

    def _synopsis(self, name: str) -> str:
        """Return a text such as `-n, --workers=N`."""
        text = f"--{name}"
        if self.letter:
            text = f"-{self.letter}, {text}"
        if self.type is FLAG:
            return text
        entry = self.described()
        placeholder = PLACEHOLDERS.get(entry["type"], entry["type"].upper())
        return f"{text}={entry['choices'] or placeholder}"


class Values(Dict[str, Any]):
    """The value of each option, as values["image-size"] or values.image_size.

    A value is None if the option was not typed and has no default.
    """

    given: dict[str, str]  # the text of each option that was typed
    words: list[str]  # the arguments that are no options

    def __getattr__(self, name: str) -> Any:
        key = name.replace("_", "-")
        if key not in self:
            raise AttributeError(name)
        return self[key]


def _key_in(word: str) -> str:
    """Return the option's name in a word such as --Batch_Size=8."""
    return word.partition("=")[0].lstrip("-").lower().replace("_", "-")


class Command:
    """The command-line parser of one script.

    `name` is the prefix of error messages, and `usage` is the text at the top of --help. If `words`
    is true, the script accepts positional arguments. If `prefixes` is true, the user may abbreviate
    an option to a unique prefix, as in argparse. If `bare_methods` is true, `script ring` is short
    for `script --method=ring`.

    Three optional callbacks extend the error message for an unknown option:

    advise         gets the unknown option's name, and returns a suggestion or None
    missing        a function that checks for required options; it gets the names of the valid
                   options that the user gave, and returns an error message for each required option
                   that is absent
    whole_command  prepends the script's name to a list of arguments, to show a corrected command
    """

    def __init__(
        self,
        name: str,
        usage: str,
        options: Sequence[Option],
        words: bool = False,
        prefixes: bool = False,
        advise: Callable[[str], str | None] | None = None,
        missing: Callable[[set[str]], list[str]] | None = None,
        bare_methods: bool = False,
        whole_command: Callable[[list[str]], list[str]] | None = None,
    ) -> None:
        self.whole_command = whole_command
        self.bare_methods = bare_methods
        self.advise = advise
        self.missing = missing
        self.name = name
        self.usage = usage.strip("\n") + "\n"
        self.takes_words = words
        self.prefixes = prefixes
        self.options = {option.key: option for option in options}

    def _synonym(self, key: str) -> str | None:
        """Return the other key by which the user can name this option."""
        other = _SYNONYMS.get(key)
        return None if other in self.options else other

    def refuse(self, text: str) -> NoReturn:
        """Print an error message about the command line, and exit with code 2."""
        print(f"{self.name}: {text}", file=sys.stderr)
        sys.exit(WRONG_USAGE)

    def help(self, topic: str = "") -> str:
        """Return the text of --help=TOPIC, where the topic is a group of options, all or json."""
        options = self.options.values()
        if topic == "json":
            described = [
                {**option.described(), "synonym": self._synonym(option.key)} for option in options
            ]
            return json.dumps({"usage": self.usage, "options": described}, indent=2)

        groups = list(dict.fromkeys(option.group for option in options))
        shown = self._groups_of_topic(topic, groups)
        lines = self.usage.splitlines()
        for group in shown:
            lines += ["", f"{group}:"]
            for option in options:
                if option.group == group:
                    lines += option.lines(self._synonym(option.key))
        hidden = [group for group in groups if group not in shown]
        if hidden:
            lines += ["", f"more options: --help={'|'.join(hidden)}|all"]
        return "\n".join(lines)

    def _groups_of_topic(self, topic: str, groups: list[str]) -> list[str]:
        if topic == "":
            return groups[:1]
        if topic == "all":
            return groups
        if topic not in groups:
            topics = "|".join([*groups, "all"])
            self.refuse(f"--help={topic}: unknown group: use {topics}")
        return [topic]

    def key_of(self, word: str) -> tuple[str, str | None]:
        """Return the key and the value in --key, --key=value, -k, -k=value or -kvalue.

        The value is None if the word has none.
        """
        return self._find(word) or self.refuse(self._unknown(word))

    def _find(self, word: str) -> tuple[str, str | None] | None:
        head, equals, text = word.partition("=")
        value = text if equals else None
        key = _key_in(word)
        keys = [*self.options, "help"]

        letters = self._keys_by_letter()
        if head in letters:
            return letters[head], value
        # A long key with a single dash, such as -name, is not the letter -n with the value "ame".
        if word[:2] in letters and key not in keys:
            return letters[word[:2]], word[2:]

        if head.startswith("--"):
            if key in keys:
                return key, value
            completions = self._oldest([other for other in keys if other.startswith(key)])
            if self.prefixes and len(completions) == 1:
                return completions[0], value
            if _SYNONYMS.get(key) in keys:
                return _SYNONYMS[key], value
        return None

    def _oldest(self, keys: list[str]) -> list[str]:
        added = {key: self.options[key].since if key in self.options else () for key in keys}
        return [key for key in keys if added[key] == min(added.values())]

    def _unknown(self, word: str) -> str:
        head = word.partition("=")[0]
        return f"{head}: unknown option: {self._cure(_key_in(word))}"

    def _cure(self, key: str) -> str:
        advice = self.advise(key) if self.advise else None
        if advice:
            return advice
        if key in ("nodes", "nnodes") and "gpus-per-node" in self.options:
            return "leave it out, because -n and --gpus-per-node give the nodes"
        meant = self._meant(key)
        return f"did you mean --{meant}?" if meant else "leave it out (--help lists the options)"

    def _meant(self, key: str) -> str | None:
        """Return the option that an unknown key most likely stands for."""
        if FOREIGN.get(key) in self.options:
            return _shown(FOREIGN[key])
        keys = [*self.options, "help", *filter(None, map(self._synonym, self.options))]
        # Another first letter makes another word, as in nodes and modes.
        alike = [other for other in keys if other[:1] == key[:1]]
        similar = difflib.get_close_matches(key, alike, n=1, cutoff=0.65)
        return similar[0] if similar else None

    def _accepts(self, arguments: Sequence[str]) -> bool:
        quiet = copy.copy(self)
        quiet.whole_command = None
        with contextlib.redirect_stdout(io.StringIO()), contextlib.redirect_stderr(io.StringIO()):
            try:
                quiet.parse(arguments, lenient=True)
            except (SystemExit, Failure):
                return False
        return True

    def _corrected(self, unknown: Sequence[str], arguments: Sequence[str]) -> str | None:
        """Return the command with each unknown option replaced, if the parser accepts that."""
        if self.whole_command is None:
            return None
        own = list(itertools.takewhile(lambda word: word != "--", arguments))
        words = list(arguments)
        for index, word in enumerate(own):
            if word not in unknown:
                continue
            meant = self._meant(_key_in(word))
            has_other_advice = self.advise is not None and self.advise(_key_in(word))
            if meant is None or has_other_advice:
                return None
            _, equals, value = word.partition("=")
            words[index] = f"--{meant}{equals}{value}"
        command = shlex.join(self.whole_command(words))
        return command if command.isprintable() and self._accepts(words) else None

    def _refuse_unknown(self, first: str, arguments: Sequence[str]) -> NoReturn:
        """Name all unknown and missing options at once, so that the next try can succeed."""
        unknown = [first]
        known = set()
        for word in itertools.takewhile(lambda word: word != "--", arguments):
            found = self._find(word)
            if found:
                known.add(found[0])
            elif word.startswith("--") and word not in unknown:
                unknown.append(word)
        lacking = self.missing(known) if self.missing else []
        faults = [*map(self._unknown, unknown), *lacking]
        corrected = None if lacking else self._corrected(unknown, arguments)
        if corrected:
            faults.append(f"corrected command: {corrected}")
        self.refuse("; ".join(faults))

    def _keys_by_letter(self) -> dict[str, str]:
        keys = {"-h": "help"}
        for option in self.options.values():
            if option.letter:
                keys[f"-{option.letter}"] = option.key
        return keys

    def pairs(self, arguments: Sequence[str]) -> Iterator[tuple[str | None, str]]:
        """Yield (name, text) for each option, and (None, word) for each positional argument.

        If the arguments include --help, this method prints the help and exits.
        """
        rest = list(arguments)
        while rest:
            word = rest.pop(0)
            is_option = word.startswith("-") and word != "-"
            if self.takes_words and word == "--":
                for other in rest:
                    yield None, other
                return
            if (self.takes_words or self.bare_methods) and not is_option:
                yield None, word
            elif self._find(word) is None:
                self._refuse_unknown(word, arguments)
            else:
                yield self._read_option(word, rest)

    def _read_option(self, word: str, rest: list[str]) -> tuple[str, str]:
        """Return an option's key and text. If the text is the next word, remove it from `rest`."""
        key, text = self.key_of(word)
        if key == "help":
            # This is a single write, because a reader such as `head` may close the pipe.
            sys.stdout.write(self.help(text or "") + "\n")
            sys.exit(0)
        if self.options[key].type is FLAG:
            if text is not None:
                self.refuse(f"--{key} takes no value")
            return key, "yes"  # FLAG converts any text to True, and the empty default to False.
        if text is None:
            if not rest or rest[0].startswith("--"):
                self.refuse(f"--{_shown(key)}: its value is missing: --{_shown(key)}=...")
            text = rest.pop(0)
        # As a prefix, --step means --steps. With a unit of time, it can only mean --pass.
        is_time = word.partition("=")[0] == "--step" and text.endswith("s")
        return "pass" if is_time and "pass" in self.options else key, text

    def parse(self, arguments: Sequence[str], lenient: bool = False) -> Values:
        """Parse the arguments and return the options' values, or print an error and exit.

        To convert a value with a unit or a range, such as 25MB, this method runs the chorale
        executable. If the executable is not built yet, the script exits with an error. With
        `lenient=True`, the script continues instead, and that option's value is None.
        """
        values = Values()
        values.given = {}
        values.words = []
        texts: dict[str, str] = {}  # Unlike `given`, this resolves an option's other names.
        for typed_key, text in self.pairs(arguments):
            if typed_key is None:
                values.words.append(text)
                continue
            option = self.options[self.options[typed_key].same_as or typed_key]
            if option.repeats and text and texts.get(option.key):  # An empty value clears a list.
                text = texts[option.key] + option.joiner + text
            texts[option.key] = text
            values.given[typed_key] = text

        if self.bare_methods and values.words:
            if "allreduce" in texts:
                self.refuse(
                    f'unexpected word "{values.words[0]}": --method is given too: '
                    "name all methods in one place, separated by commas"
                )
            texts["allreduce"] = values.given["allreduce"] = " ".join(values.words)
            values.words = []

        for key, option in self.options.items():
            default = "" if option.type is FLAG else option.default
            values[key] = self._convert(option, texts.get(key, default), lenient)
        return values

    def _convert(self, option: Option, text: str | None, lenient: bool) -> Any:
        if text is None:
            return None
        try:
            return option.type(text)
        except ValueError as error:
            in_one_line = ",".join(str(text).splitlines())
            self.refuse(f"--{_shown(option.key)}={in_one_line}: {error}")
        except Failure as failure:
            if _program_can_parse():
                raise  # The converter has a reason of its own.
            if lenient:
                return None
            sys.exit(f"{self.name}: {failure}")
