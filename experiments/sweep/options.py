"""Options of the sweep: one table for parsing, defaults and --help."""

import difflib
import os
import re
import shlex
import subprocess
import sys

import launchers

EXPERIMENTS = os.path.dirname(os.path.dirname(os.path.realpath(__file__)))  # installed: PREFIX/share/chorale
# The folder that holds plots/: the checkout, or EXPERIMENTS in an installation.
ROOT = EXPERIMENTS if os.path.isdir(os.path.join(EXPERIMENTS, "plots")) else os.path.dirname(EXPERIMENTS)
PROGRAM = os.environ.get("CHORALE_PROGRAM") or os.path.join(ROOT, "build", "release", "chorale")

MODES = ("simulated", "emulated", "replayed", "measured")  # in the order in which they run
DEFAULT_COUNTS = {"measured": (1, 2), "emulated": (1, 4, 8), "replayed": (1, 2, 4, 8), "simulated": (4, 8, 16, 32, 64, 128)}
DEFAULT_BATCH = {"measured": 16, "emulated": 128, "replayed": 32, "simulated": 32}
# (untimed, timed) steps. A limited link makes each step take seconds, and all steps take the same time.
DEFAULT_STEPS = {"measured": (2, 10), "emulated": (1, 3), "replayed": (2, 10)}
# With more workers, a measurement reflects the OS scheduler rather than the algorithm.
MOST_WORKERS_PER_CORE = {"measured": 4, "emulated": 16, "replayed": 16}
MOST_WORKERS = 16384
LINK_RANGE = (1e6, 1e12)  # bit/s
SPECS = "ring rhd rd hierarchical binomial naive double-buffered gossip gossip:order=overlapped none"
# Without --allreduce and --modes, only these really run, so that the sweep ends within minutes.
SHORT_SPECS = "ring rhd hierarchical naive double-buffered gossip none"

HELP_HEAD = """usage: chorale sweep [options]
       experiments/sweep.sh [options]    builds chorale first, and writes into the checkout
Compares algorithms over worker counts, prints a ranking, and writes results/NAME/{runs.csv,efficiency.png,report.html}.
Run the same command again to resume. A cell is one algorithm at one worker count in one mode:

simulated  predicts times from --platform and --profile (default worker counts 4,8,16,32,64,128)
emulated   exchanges real data over libfabric between hosts with limited links, which it creates on this machine;
           sleeps for the compute times of --profile (1,4,8)
replayed   like emulated, but on one host without a limit (1,2,4,8)
measured   trains --model (1,2)

Without --allreduce and --modes, rd, binomial and overlapped gossip are only simulated.

"""

HELP_TAIL = """
docs/cluster.md describes --launcher and the options after it.
docs/sweep.md defines efficiency, and explains when a cell is repeated or marked uncertain.
An installation has these pages in share/chorale/docs/.
Exit codes: 0 done or submitted; 1 a cell or the plot failed; 2 wrong usage; 130 interrupted (results are kept).
"""


class NotBuilt(Exception):
    """The program, which reads all values, is missing or older than this script."""


def plain(kind, *text):
    """Return the lines of `chorale parse KIND TEXT`, so that values are spelt here as in every command."""
    try:
        done = subprocess.run([PROGRAM, "parse", kind, *text], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    except OSError:
        raise NotBuilt from None
    if "unknown command" in done.stderr:
        raise NotBuilt
    if done.returncode != 0:
        raise ValueError(done.stderr.strip().replace("chorale: ", "", 1))
    return done.stdout.splitlines()


def counts(text):
    """Parse "1,2,8", "1..4" or "1..128:x2" into a sorted list without duplicates."""
    found = sorted(set(map(int, plain("counts", text))))
    if not found or not 1 <= found[0] <= found[-1] <= MOST_WORKERS:
        raise ValueError(f"use worker counts from 1 to {MOST_WORKERS}")
    return found


def links(text):
    """Parse a list of rates into bit/s."""
    found = list(dict.fromkeys(map(float, plain("rates", text))))
    if not found or not all(LINK_RANGE[0] <= rate <= LINK_RANGE[1] for rate in found):
        raise ValueError("use rates from 1Mbit/s to 1000Gbit/s")
    return found


def one_of(*names):
    """Return a parser for one of these names."""

    def check(text):
        if text.strip().lower() not in names:
            raise ValueError(f"{text} is not one of {', '.join(names)}")
        return text.strip().lower()

    return check


def modes(text):
    """Parse a list of modes and return it in the order of MODES."""
    found = list(map(one_of(*MODES), text.replace(",", " ").split()))
    if not found:
        raise ValueError(f"use one or more of {', '.join(MODES)}")
    return [mode for mode in MODES if mode in found]


def number(least, most, kind="whole"):
    """Return a parser for whole numbers in [least, most]. `kind` names the spellings that it also accepts."""

    def check(text):
        value = int(text) if re.fullmatch(r"[0-9]+", text) else float(plain(kind, text)[0])
        if not least <= value <= most or value != int(value):
            raise ValueError(f"use a whole number from {least} to {most}")
        return int(value)

    return check


def name(text):
    if not re.fullmatch(r"[A-Za-z0-9_][A-Za-z0-9._-]*", text):
        raise ValueError("use only letters, digits, '.', '_' and '-'")
    return text


def device(text):
    text = re.sub("^gpu", "cuda", text.strip().lower())
    if not re.fullmatch(r"cpu|cuda(:\d+)?", text):
        raise ValueError("use cpu, cuda or cuda:NUMBER; for replayed cells use --modes and --profile")
    return text


def bucket(text):
    if re.fullmatch(r"[0-9]+[KMG]?", text):
        return text  # Keys of stored rows hold this spelling.
    if text.lower() in ("tensor", "all"):
        return "0" if text.lower() == "all" else "tensor"
    size = int(plain("size", text)[0])
    return next((f"{size >> shift}{unit}" for unit, shift in (("G", 30), ("M", 20), ("K", 10)) if size and size % (1 << shift) == 0), str(size))


def time_limit(text):
    """Accept Slurm's forms, in which a bare number means minutes, or a time with a unit."""
    if re.fullmatch(r"([0-9]+-)?[0-9]+(:[0-9]+){0,2}|(?i:unlimited|infinite)", text):
        return text
    parts = re.fullmatch(r"(?:([0-9]+)d)? ?(?:([0-9]+)h)? ?(?:([0-9]+)m(?:in)?)?", text.lower())
    if parts and (parts[1] or parts[2]):  # such as 2d or 1h30m
        return str(max(1, sum(int(count or 0) * minutes for count, minutes in zip(parts.groups(), (1440, 60, 1)))))
    return str(max(1, -int(-float(plain("time", text)[0]) // 60)))


def located(text):
    """Return the absolute path of a file in the current folder or else in the checkout, or None."""
    paths = (os.path.expanduser(text), os.path.join(ROOT, text))
    return next((os.path.abspath(path) for path in paths if text and os.path.exists(path)), None)


def data_set(text):
    """Make the path in PATH or FORMAT:PATH absolute. Anything else is left to chorale train."""
    form, _, path = text.partition(":")
    return located(text) or (f"{form}:{located(path)}" if located(path) else text)


def file_of(kind):
    """Return a parser for the path or the bundled name of a platform or a profile."""

    def parse(text):
        path = located(text)
        return path if path and os.path.isfile(path) else os.path.abspath(plain(kind, text)[0])

    return parse


# key: (default, parser, help). An option without a parser is a flag.
TABLE = {
    "name": ("default", name, "name of the output folder"),
    "results": ("results", os.path.expanduser, "folder that holds the output folder"),
    "allreduce": (SPECS, str, "algorithms and methods (see chorale list), or all; may be repeated"),
    "gpus": (None, counts, "worker counts, e.g. 1,2,4 or 1..128:x2; counts too large for this host are only simulated"),
    "workers": (None, counts, "the same as --gpus, also spelt -n"),
    "gpus-per-node": (None, number(1, 1024), "workers per host (default 2 on emulated hosts; on a cluster from the allocation or hostfile, else 1)"),
    "modes": ("simulated,emulated,measured", modes, "modes to run"),
    "link": ("1Gbit/s", links, "rates of an emulated host's link, in each direction, e.g. 1Gbit/s,2Gbit/s"),
    "emulate": ("auto", one_of("auto", "namespaces", "loopback"), "how hosts are emulated: namespaces, loopback, or auto for the first that works"),
    "model": ("resnet50", str, "neural network for measured cells (see chorale train --help)"),
    "image-size": ("64", number(8, 1024), "image size in pixels for measured cells"),
    "device": ("cpu", device, "device for measured cells: cpu, cuda or cuda:NUMBER; workers may share a GPU"),
    "precision": (None, str, "precision of activations for measured cells, as in chorale train"),
    "batch": (None, number(1, 65536), "batch size per worker (default 16 if measured, 128 if emulated, else 32)"),
    "steps": (None, number(2, 1000000), "timed steps per run, rounded up to whole rounds of the method (default 10, or 3 if emulated)"),
    "timing-skip": (None, number(0, 1000000), "untimed first steps (default 2, or 1 if emulated); training methods skip a few more"),
    "warmup-steps": (None, number(0, 1000000), "the same as --timing-skip"),
    "repeats": ("1", number(1, 1000), "minimum runs per cell"),
    "cell-seconds": ("30", number(0, 10**6, "time"), "time limit for repeating a noisy cell"),
    "threads": (None, number(1, 4096), "compute threads per worker (default: cores / largest measured worker count)"),
    "seed": ("1", number(0, 2**53), "random seed"),
    "transport": (None, str, "transport, as in chorale train (default: tcp for training on this host's CPU, else auto)"),
    "inject": (None, str, "network faults and stragglers for all but simulated cells, as in chorale train"),
    "bucket": (None, bucket, "gradient bucket size: a size, `tensor` or `all` (default 4M with overlap, else `all`)"),
    "overlap": (None, str, "overlap the exchange with the backward pass, as in chorale train"),
    "wire": (None, str, "wire format (see chorale list; default: the method's own, normally f32)"),
    "bn": ("local", str, "batch-norm statistics for measured cells, as in chorale train"),
    "segment": (None, number(64, 2**30, "size"), "bytes per message segment (default: set by the transport, or 262144 in simulations)"),
    "window": (None, number(1, 64), "pre-posted receives per peer (default: set by the transport, or 4 in simulations)"),
    "platform": ("fdr-4gpu", file_of("platform"), "name or file of the simulated cluster"),
    "profile": ("p100-fp32", file_of("profile"), "compute times for all but measured cells"),
    "data": (None, data_set, "data set, as in chorale train (default: Fashion-MNIST if it is installed, else generated images)"),
    "scaling": ("weak", one_of("weak", "strong"), "weak fixes the batch per worker; strong makes --batch the global batch"),
    "launcher": ("local", launchers.parse, "local, slurm, mpirun, or a command with {workers} and {nodes} that starts the workers"),
    "launcher-options": (None, shlex.split, "more arguments for srun or mpirun, e.g. '--mpi=pmix'"),
    "hostfile": (None, os.path.expanduser, "file with the hosts for mpirun, one per line"),
    "partition": (None, str, "Slurm partition of the batch jobs"),
    "account": (None, str, "Slurm account of the batch jobs"),
    "time": (None, time_limit, "time limit of each batch job, e.g. 30 (minutes), 1:30:00 or 2h"),
    "sbatch-options": (None, shlex.split, "more arguments for sbatch, e.g. '--qos=debug --constraint=a100'"),
    "interface": (None, str, "network interface of a cluster's nodes, as in chorale train"),
    "provider": (None, str, "libfabric provider on a cluster, as in chorale train"),
    "wait": (None, None, "wait for the batch jobs and collect their rows"),
    "dry-run": (None, None, "print the commands and the estimated node-hours, and run nothing"),
    "job": (None, str, "folder of a batch job; only the sweep's own job scripts pass this"),
    "keep": (None, None, "reuse rows that another build of the program produced"),
    "retry": (None, None, "measure uncertain cells again"),
    "no-setup": (None, None, "neither install nor build anything"),
    "check-options": (None, None, "check the syntax of the options and exit"),
    "help": (None, None, "this text"),
}
SYNONYMS = {"workers": "gpus", "warmup-steps": "timing-skip"}
# These options need one of the launchers that launchers.kind() names.
LAUNCHER_OPTIONS = {
    **dict.fromkeys(("partition", "account", "time", "sbatch-options", "wait", "job"), ("slurm",)),
    **dict.fromkeys(("launcher-options", "interface", "provider"), ("slurm", "mpirun", "template")),
    "hostfile": ("mpirun",),
}
CLUSTER_DEFAULTS = {"modes": "measured"}
GPU_CLUSTER_DEFAULTS = {"image-size": "224", "batch": "32"}  # as in ChainerMN's experiment
TRAIN_OPTIONS = ("model", "precision", "transport", "overlap", "wire", "bn")  # `chorale train` checks these


def usage_error(text):
    """Print one line and exit with code 2."""
    print(f"sweep: {text}", file=sys.stderr)
    sys.exit(2)


def unknown(word):
    """Exit with a spelling hint."""
    near = difflib.get_close_matches(word.lstrip("-"), TABLE, n=1, cutoff=0.5)
    usage_error(f"{word}: unknown option" + (f": did you mean --{near[0]}?" if near else ": see --help"))


def help_text():
    lines = []
    for key, (default, check, text) in TABLE.items():
        head = f"--{key}" if check is None else f"--{key}=..."
        lines.append(f"  {head:<20} {text}" + (f" (default {default})" if default else ""))
    return HELP_HEAD + "\n".join(lines) + "\n" + HELP_TAIL


def checked(key, text, lenient):
    """Parse an option's value, or exit. If `lenient`, a value is skipped when the program is needed and not built."""
    try:
        return TABLE[key][1](text)
    except NotBuilt:
        if not lenient:
            sys.exit(f"sweep: {os.path.relpath(PROGRAM)} is missing or out of date: run experiments/setup.sh")
        return None
    except ValueError as error:
        usage_error(f"--{key}={text}: {error}")


def words(argv):
    """Yield a (key, value) pair for each --key=value, --key value and --flag."""
    rest = list(argv)
    while rest:
        word = re.sub(r"^-n=?(?=[0-9])", "--gpus=", rest.pop(0))
        word = "--gpus" if word == "-n" else word
        key, equals, value = word[2:].partition("=")
        key = key.lower().replace("_", "-")
        if word in ("-h", "--help=all"):
            key, equals = "help", ""
        elif not word.startswith("--") or key not in TABLE:
            unknown(word.partition("=")[0])
        if TABLE[key][1] is None:
            if equals:
                usage_error(f"--{key} takes no value")
            yield key, True
        elif equals:
            yield key, value
        elif rest and not rest[0].startswith("--"):
            yield key, rest.pop(0)
        else:
            usage_error(f"--{key}: its value is missing: --{key}=...")


def apply_launcher(options, given):
    """Check the options that depend on --launcher, and apply a cluster's defaults."""
    kind = launchers.kind(options["launcher"])
    for key, kinds in LAUNCHER_OPTIONS.items():
        if key in given and kind not in kinds:
            usage_error(f"--{key} has no effect with this launcher: use --launcher={kinds[0]}, or leave it out")
    if kind == "local":
        return
    on_gpus = options["device"] != "cpu"
    for key, text in {**CLUSTER_DEFAULTS, **(GPU_CLUSTER_DEFAULTS if on_gpus else {})}.items():
        if key not in given and not (key == "batch" and options["scaling"] == "strong"):
            options[key] = TABLE[key][1](text)
    if "emulated" in options["modes"]:
        usage_error("the mode emulated creates its hosts on this machine: leave it out of --modes, or leave out --launcher")


def parse(argv):
    """Parse the command line into a dict with a value for every key of TABLE, and the set `given` of the typed ones."""
    given = {}
    for key, value in words(argv):
        if key == "allreduce" and key in given:
            value = f"{given[key]} {value}"
        given[key] = value
    if given.get("help"):
        print(help_text(), end="")
        sys.exit(0)
    for synonym, key in SYNONYMS.items():
        if key in given and synonym in given:
            usage_error(f"--{key} and --{synonym} are one option: give it once")
        if synonym in given:
            given[key] = given.pop(synonym)
    options = {}
    for key, (default, check, _) in TABLE.items():
        text = given.get(key, default)
        options[key] = bool(text) if check is None else (checked(key, text, "check-options" in given) if text is not None else None)
    apply_launcher(options, given)
    size = given.get("bucket", "")
    if re.fullmatch("[0-9]+", size) and 0 < int(size) < 1024 and "check-options" not in given:
        print(f"sweep: warning: --bucket={size} means {size} bytes, but PyTorch counts MB: did you mean {size}M?", file=sys.stderr)
    if "link" in given and "emulated" not in options["modes"]:
        usage_error("--link applies only to emulated hosts: add emulated to --modes, or use --platform")
    options["given"] = set(given)
    return options


def check_choices(options):
    """Replace the values that `chorale train` defines by their usual spellings, and exit if one is invalid."""
    for key in TRAIN_OPTIONS:
        if options[key] is not None:
            try:
                options[key] = plain("option", "train", f"--{key}={options[key]}")[0].partition("=")[2]
            except ValueError as error:
                usage_error(str(error))
