"""Reads the sweep's command line, and rejects options that contradict each other."""

from __future__ import annotations

import os
from typing import Any, Mapping, Sequence

from chorale._common import plugins
from chorale._places import PROGRAM
from chorale.lab.options import Command, Values, plain

from ..machines import launchers
from . import defaults, model_size, scopes, script_options, values
from .setting_table import GROUPS, SETTINGS

# sweep.sh passes this as --results, before the user's options.
SCRIPT_RESULTS = os.path.join(values.ROOT, "results")
CLUSTER_DEFAULTS = {"modes": "measured"}
ADVICE = {"nodes": "leave it out, because -n and --gpus-per-node give the nodes"}

WITH_PLUGINS = ("allreduce", "entry", "wire", "plugin")

USAGE = """usage: chorale sweep [[--allreduce=]NAMES] [options] [-- SCRIPT.py ...]
       experiments/sweep.sh [options]    builds chorale first, and writes into the checkout
Runs each algorithm at each worker count, and ranks the algorithms by parallel efficiency. Writes
runs.csv, verdict.json, a figure and a report to --out. Repeat the command to resume.
A configuration is one algorithm at one worker count in one mode.
--modes selects how the times are obtained (each mode's default worker counts are in parentheses):
  simulated  predicts the times from --platform and --profile (4,8,16,32,64,128)
  peers      measures one worker among emulated peers on --platform (128; on a GPU, 2 to 128)
  emulated   sends real data over limited links, and sleeps for --profile's compute times (8)
  replayed   is like emulated, but at full speed, on one host or on a cluster (1,2,4,8)
  measured   really trains --model, or the PyTorch script, which also gives the profile (1,2)
A method such as diloco gets the allreduce that is fastest on --platform, unless you set its inner=.
Exit codes: 0 done, or job submitted; 1 a run or the plot failed; 2 wrong usage; 130 interrupted.
See docs/sweep.md and docs/cluster.md (installed under share/chorale).
"""


def is_by_script(arguments: Sequence[str]) -> bool:
    return f"--results={SCRIPT_RESULTS}" in arguments[:1]


def whole_command(arguments: Sequence[str]) -> list[str]:
    """Return the command as the user types it, without the options that sweep.sh adds."""
    if is_by_script(arguments):
        typed = [word for word in arguments[1:] if word != "--check-options"]
        return ["experiments/sweep.sh", *typed]
    return ["chorale", "sweep", *arguments]


COMMAND = Command(
    "sweep",
    USAGE,
    [setting.option(group) for group in GROUPS for setting in GROUPS[group]],
    bare_methods=True,
    advise=ADVICE.get,
)
usage_error = COMMAND.refuse


def _own_and_script(argv: Sequence[str]) -> tuple[list[str], list[str]]:
    end = argv.index("--") if "--" in argv else len(argv)
    return list(argv[:end]), list(argv[end + 1 :])


def with_options(argv: Sequence[str], further: Sequence[str]) -> list[str]:
    """Add options, which replace earlier ones of the same names."""
    own, script = _own_and_script(argv)
    return [*own, *further, *(["--", *script] if script else [])]


def with_plugins(argv: Sequence[str]) -> list[str]:
    """Load the plug-ins of a typed command, and put their names in place of their files."""
    own, _ = _own_and_script(argv)
    pairs, methods = COMMAND.split(own)
    texts = [*(text for name, text in pairs if name in WITH_PLUGINS), *methods]
    return [*plugins.adopt(PROGRAM, own, texts), *argv[len(own) :]]


def _apply_launcher(options: Values) -> None:
    """Check the options that depend on --launcher, and apply a cluster's defaults."""
    kind = launchers.kind(options["launcher"])
    for name in options.given:
        kinds = SETTINGS[name].launchers
        if kinds and kind not in kinds:
            cure = f"use --launcher={kinds[0]}, or leave it out"
            usage_error(f"--{name} has no effect with this launcher: {cure}")
    if kind == "local":
        return
    usual = dict(CLUSTER_DEFAULTS)
    if options["device"] != "cpu" and options["scaling"] != "strong" and not options["script"]:
        usual["batch"] = str(defaults.GPU_BATCH)
    for name in usual.keys() - options.given.keys():
        options[name] = SETTINGS[name].type(usual[name])
    cause = "creates its hosts on this machine"
    if options["measured-link"]:
        usage_error(f"--measured-link {cause}: leave it out, or leave out --launcher")
    for mode in sorted({"emulated", "peers"}.intersection(options["modes"])):
        usage_error(f"the mode {mode} {cause}: leave it out of --modes, or leave out --launcher")


def is_default_sweep(options: Mapping[str, Any]) -> bool:
    """True if no option has an effect on the results."""
    has_only_local = all(SETTINGS[name].is_local for name in options["given"])
    return has_only_local and options["launcher"] == "local" and not options["script"]


def _complete_default_modes(options: Values) -> None:
    """On this machine, a sweep trains only if an option is about the training."""
    of_training = {name for name in SETTINGS if SETTINGS[name].scope in scopes.OF_TRAINING}
    if options["given"] & {*of_training, "device", "measured-link"}:
        options["modes"] = [*options["modes"], "measured"]
    elif "cell-seconds" not in options["given"]:
        options["cell-seconds"] = defaults.CHECK_SECONDS
    if is_default_sweep(options):
        options["modes"] = values.modes(",".join([*options["modes"], "peers"]))


def _apply_model_size(options: Values) -> None:
    """Check --parameters and --pass, and let them replace the profile."""
    if "modes" not in options.given:
        options["modes"] = model_size.default_modes(options, options.given)
    if misuse := model_size.misuse(options, options.given):
        usage_error(misuse)
    options["profile"] = None


def _apply_environment(options: Values) -> None:
    text = os.environ.get("CHORALE_CONNECTIONS")
    if text and not options["connections"]:
        try:
            options["connections"] = values.connection_count(text)
        except ValueError as error:
            usage_error(f"CHORALE_CONNECTIONS={text}: {error}")


def _instead_of_link(options: Values) -> str:
    """Propose only what these modes and this launcher accept."""
    if options["launcher"] != "local":
        return "leave it out, because a cluster's nodes use their real network"
    if "measured" in options["modes"]:
        return "use --measured-link instead, or add emulated to --modes"
    if "simulated" in options["modes"]:
        return "use --platform instead, or add emulated to --modes"
    return "use --modes=emulated"


def _instead_of_measured_link(options: Values) -> str:
    link_adds_its_mode = model_size.is_given(options) and "modes" not in options.given
    if "emulated" in options["modes"] or link_adds_its_mode:
        return "use --link instead"
    if "simulated" in options["modes"]:
        return "use --platform instead"
    return "leave it out"


def _check_links(options: Values) -> None:
    has_emulated_script = options["script"] and options["launcher"] == "local"
    if "link" in options.given and "emulated" not in options["modes"] and not has_emulated_script:
        usage_error(f"--link applies only to the mode emulated: {_instead_of_link(options)}")
    if options["measured-link"] and "measured" not in options["modes"]:
        cure = _instead_of_measured_link(options)
        usage_error(f"--measured-link applies only to the mode measured: {cure}")


def parse(argv: Sequence[str]) -> Values:
    """Return the value of every option, or exit after wrong usage. There are further items.

    typed      the text of each option that was typed, by its main name
    given      the names of these options
    platforms  all platforms, of which `platform` is the first
    script     the words after `--`
    argv       the whole of `argv`, which has one workload (workloads.py)
    """
    # --check-options may run before the program is built. Some values are then None.
    own, script = _own_and_script(argv)
    pairs, _ = COMMAND.split(own)
    only_checks = "check-options" in dict(pairs)
    options = COMMAND.parse(own, lenient=only_checks)
    options.update(script=script, argv=list(argv))
    given = options.given
    for name in given:
        if SETTINGS[name].same_as in given:
            usage_error(f"--{SETTINGS[name].same_as} and --{name} are one option: give it once")
    if "out" in given and ("name" in given or not options["out"]):
        usage_error("--out is the path of the output folder: give a path, and leave --name out")
    options["out"] = options["out"] or os.path.join(options["results"], options["name"])
    options["platforms"] = options["platform"] or [None]
    options["platform"] = options["platforms"][0]
    options["typed"] = {SETTINGS[name].same_as or name: given[name] for name in given}
    options["given"] = set(options["typed"])
    if options["recompute"] is not None:
        return options  # They are checked together with those of each stored command.
    _apply_launcher(options)
    if options["device"] != "cpu" and "image-size" not in given:
        options["image-size"] = defaults.GPU_IMAGE_SIZE
    if script:
        if misuse := script_options.misuse(options):
            usage_error(misuse)
        script_options.apply(options)
    elif "parameters" in given or "pass" in given:
        _apply_model_size(options)
    elif "modes" not in given and options["launcher"] == "local":
        _complete_default_modes(options)
    _apply_environment(options)
    _check_links(options)
    return options


def checked_by_train(name: str, text: str) -> str:
    """Return the usual spelling of a value of `chorale train`. Raises ValueError."""
    return plain("option", "train", f"--{name}={text}")[0].partition("=")[2]


def check_choices(options: Values) -> None:
    """Give the values that `chorale train` defines their usual spellings, or exit."""
    for name, setting in SETTINGS.items():
        if setting.checked_by_train and options[name] not in (None, setting.default):
            try:
                options[name] = checked_by_train(name, options[name])
            except ValueError as error:
                usage_error(str(error))
