"""Options of the sweep: one table for parsing, defaults and --help."""

import os
import re
import shlex
import sys

from . import defaults, launchers, model_size
from chorale import _places
from chorale.lab.options import FILE, FLAG, Command, Option, Type, choice, plain, whole

# The folder that holds plots/: the checkout, or PREFIX/share/chorale.
ROOT = str(_places.EXPERIMENTS if _places.INSTALLED else _places.ROOT)
SCRIPT_RESULTS = os.path.join(ROOT, "results")  # sweep.sh passes this as --results, before the user's options.

MODES = ("simulated", "emulated", "replayed", "measured")  # in the order in which they run
DEFAULT_COUNTS = {"measured": (1, 2), "emulated": (1, 4, 8), "replayed": (1, 2, 4, 8), "simulated": (2, 4, 8, 16, 32, 64, 128)}
DEFAULT_BATCH = {"measured": 16, "emulated": 128, "replayed": 32, "simulated": 32}
# (untimed, timed) steps. A limited link makes each step take seconds, and all steps take the same time.
DEFAULT_STEPS = {"measured": (2, 10), "emulated": (1, 3), "replayed": (2, 10)}
LINKED_STEPS = (2, 8)  # of training between emulated hosts
GPU_STEPS = (20, 200)  # The first steps tune kernels and capture graphs, and a step lasts only milliseconds.
MEETING_STEPS = 32  # The steps of an asynchronous method differ by chance, and a slow worker is in only some of them.
LEAST_ROUNDS = 3  # A periodic method's interval comes from its rounds, so it needs several.
# ResNet-50's gradients need over twice as long on this link as a core needs to compute them, so the exchange decides.
MEASURED_LINK = 1e9
LINKED_CELL_SECONDS = 20  # With this limit for repeats, the default sweep ends within 7 minutes on a noisy machine too.
# With more workers, a measurement reflects the OS scheduler rather than the algorithm.
MOST_WORKERS_PER_CORE = {"measured": 4, "emulated": 16, "replayed": 16}
MOST_WORKERS = 16384
MOST_PARAMETERS = 10**13  # as in chorale sim
LINK_RANGE = (1e6, 1e12)  # bit/s
SPECS = "ring rhd rd hierarchical binomial naive double-buffered gossip gossip:order=overlapped diloco:period=2 diloco:period=8 none"
# Without --method and --modes, only these really run, so that the sweep ends within minutes.
SHORT_SPECS = "ring rhd hierarchical naive double-buffered gossip gossip:order=overlapped diloco:period=8 none"
# On two workers, schedules and gossip send the same bytes. A second period shows what fewer bytes gain.
MEASURED_SPECS = f"{SHORT_SPECS} diloco:period=2"
FORMER = "0.3.0"  # the value of --defaults for it and all earlier releases
PREVIOUS = "0.4.0"  # Its rows leave the column `defaults` empty.
FORMER_SPECS = "ring rhd rd hierarchical binomial naive double-buffered gossip gossip:order=overlapped none"
FORMER_SHORT_SPECS = "ring rhd hierarchical naive double-buffered gossip none"

USAGE = """usage: chorale sweep [[--method=]SPECS] [options]
       experiments/sweep.sh [options]    builds chorale first, and writes into the checkout
Runs each algorithm at each worker count, and ranks the algorithms by parallel efficiency. Writes
runs.csv, ranking.txt, two figures and report.html to --out. Repeat the command to resume.
In messages, a "cell" is the measurement of one algorithm at one worker count.
--modes selects how the times are obtained (each mode's default worker counts are in parentheses):
  simulated  predicts the times from --platform and --profile (2,4,8,16,32,64,128)
  emulated   sends real data over limited links, and sleeps for --profile's compute times (1,4,8)
  replayed   is like emulated, but at full speed, on one host or on a cluster (1,2,4,8)
  measured   really trains --model; by default between emulated hosts (1,2)
A method such as diloco gets the allreduce that is fastest on --platform, unless you set its inner=.
Exit codes: 0 done, or job submitted; 1 a run or the plot failed; 2 wrong usage; 130 interrupted.
See docs/sweep.md and docs/cluster.md (installed under share/chorale).
"""


def counts(text):
    """Parse "1,2,8", "1..4" or "1..128:x2" into a sorted list without duplicates."""
    found = sorted(set(map(int, plain("counts", text))))
    if not found or not 1 <= found[0] <= found[-1] <= MOST_WORKERS:
        raise ValueError(f"use worker counts from 1 to {MOST_WORKERS}")
    return found


def links(text):
    """Parse a list of rates into bit/s. Rates that are joined by + belong to single hosts, and become a tuple."""
    joint = r"(?<![\d.][eE])\+"  # 1e+9bit/s is one rate.
    found = []
    for entry in text.split(",") if re.search(joint, text) else [text]:
        parts = [list(map(float, plain("rates", part))) for part in re.split(joint, entry)]
        if not all(part and all(LINK_RANGE[0] <= rate <= LINK_RANGE[1] for rate in part) for part in parts):
            raise ValueError("use bandwidths from 1Mbit/s to 1000Gbit/s")
        rates = tuple(rate for part in parts for rate in part)
        found += rates if len(parts) == 1 or len(set(rates)) == 1 else [rates]
    return list(dict.fromkeys(found))


def one_link(text):
    """Parse a rate into bit/s. `none` becomes 0."""
    found = [0.0] if text.strip().lower() == "none" else links(text)
    if len(found) > 1:
        raise ValueError("use one bandwidth, or none")
    return found[0]


def modes(text):
    """Parse a list of modes and return it in the order of MODES."""
    found = list(map(choice(*MODES), text.replace(",", " ").split()))
    if not found:
        raise ValueError(f"use one or more of {', '.join(MODES)}")
    return [mode for mode in MODES if mode in found]


def name(text):
    if not re.fullmatch(r"[A-Za-z0-9_][A-Za-z0-9._-]*", text):
        raise ValueError("use only letters, digits, '.', '_' and '-'")
    return text


def device(text):
    text = re.sub("^gpu", "cuda", text.strip().lower())
    if not re.fullmatch(r"cpu|cuda(:\d+)?", text):
        raise ValueError("use cpu, cuda or cuda:NUMBER; to sleep instead of computing, leave --device out and use --modes=replayed")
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


def pass_time(text):
    """Parse a time into seconds, within the limits of chorale sim."""
    seconds = float(plain("time", text)[0])
    if not 1e-6 <= seconds <= 1e6:
        raise ValueError("use a time from 1us to 1000000s")
    return seconds


def round_trip(text):
    seconds = float(plain("time", text)[0])
    if not 0 <= seconds < 1:
        raise ValueError("use less than a second, as in 20ms")
    return seconds


def connection_rate(text):
    rate = one_link(text)
    if isinstance(rate, tuple):
        raise ValueError("use one bandwidth for all hosts")
    return rate


def connection_count(text):
    count = text.strip().lower()
    if count not in ("auto", *map(str, range(1, 17))):
        raise ValueError("use auto, or a number from 1 to 16")
    return count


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
        found = path if path and os.path.isfile(path) else plain(kind, text)[0]
        return os.path.abspath(found) if os.path.isfile(found) else found  # A platform may be a rate.

    return parse


def platforms(text):
    """Parse one platform, or several with commas between them. A file's name may contain a comma too."""
    parse = file_of("platform")
    try:
        return [parse(text)]
    except ValueError:
        parts = [part.strip() for part in text.split(",")]
        if len(parts) == 1 or not all(parts):
            raise
    found = list(dict.fromkeys(map(parse, parts)))
    if len(set(map(stem, found))) < len(found):
        raise ValueError("the results name a platform by its file, and two files have the same name: rename one")
    return found


def stem(path):
    """Return the file name without folder and extension. A rate is its own name."""
    return path if path.endswith("bit/s") else os.path.splitext(os.path.basename(path))[0]


GROUPS = {
    "basics": [
        Option("allreduce", SPECS, "algorithms and methods, or all; may be repeated", repeats=True),
        Option("gpus", None, "worker counts, e.g. 1,2,4 or 1..128:x2; counts too large for this host are only simulated", counts, letter="n"),
        Option("gpus-per-node", None, "workers per node (default: as in the cluster, or 2 when emulated)", whole(1, 1024)),
        Option("modes", "simulated,emulated,measured", "modes to run; without --modes and --method, the slower modes skip some default algorithms", modes),
        Option("link", "1Gbit/s", "link bandwidths of the emulated hosts, per direction, e.g. 1Gbit/s,2Gbit/s; 500Mbit/s+1Gbit/s slows host 0", links),
        Option("platform", "fdr-4gpu", "clusters to simulate, separated by commas: names, platform files, tables of links or bandwidths", platforms),
        Option("profile", "p100-fp32", "model size and compute times for all modes except `measured`: a bundled name or a profile file", file_of("profile")),
        Option("parameters", None, "size of your own model, such as 7B, instead of --profile", whole(1, MOST_PARAMETERS)),
        Option("pass", None, "with --parameters: the time of a forward and backward pass", Type("seconds", pass_time)),
        Option("model", "resnet50", "model to train in the `measured` mode"),
        Option("device", "cpu", "device to train on in the `measured` mode: cpu, cuda or cuda:NUMBER; on one host, workers may share a GPU", device),
        Option("batch", None, "batch size per worker (default 16 when measured, 128 when emulated, and 32 in other modes or on a cluster's GPUs)", whole(1, 65536)),
        Option("out", None, "output folder (default results/default)", FILE),
        Option("dry-run", None, "print the commands and the estimated node-hours, and run nothing", FLAG),
    ],
    "results": [
        Option("name", "default", "instead of --out: name of the output folder inside --results", name),
        Option("results", "results", "parent folder of the output folder that --name names", FILE),
        Option("keep", None, "when resuming, also reuse the results of other builds or releases of chorale", FLAG),
        Option("defaults", None, "reproduce an earlier release by using its default algorithms, bucket sizes, step counts, links, profiles and simulated costs (default: current, but with --keep, the release that wrote the latest result in --out)", choice("current", defaults.CURRENT, *reversed(defaults.EARLIER))),
        Option("allow-fallbacks", None, "on a cluster, skip the network test, and continue even if a run falls back to a slow path, such as TCP instead of RDMA", FLAG),
        Option("retry", None, "repeat the measurements that are marked as uncertain", FLAG),
    ],
    "timing": [
        Option("steps", None, "timed steps per run, rounded up to whole periods of a method such as diloco. The default is 10 steps, but 3 in the `emulated` mode, 8 with --measured-link, and 200 on GPUs. For an asynchronous method, the default is at least 32", whole(2, 1000000)),
        Option("timing-skip", None, "untimed steps at the start of each run (default 2; 1 in the `emulated` mode, 20 on GPUs); training methods skip a few more", whole(0, 1000000)),
        Option("repeats", "1", "minimum number of runs per algorithm and worker count", whole(1, 1000)),
        Option("cell-seconds", "30", f"time limit for repeating a noisy measurement of one algorithm at one worker count ({LINKED_CELL_SECONDS} in the default sweep)", whole(0, 10**6, "time")),
        Option("scaling", "weak", "weak keeps the batch size per worker fixed; strong makes --batch the global batch size", choice("weak", "strong")),
        Option("seed", "1", "random seed", whole(0, 2**53)),
    ],
    "training": [
        Option("data", None, "data set, as in chorale train (default: Fashion-MNIST if it is installed, else generated images)", data_set),
        Option("image-size", "64", "image size in pixels in the `measured` mode; on a cluster's GPUs the default is 224", whole(8, 1024)),
        Option("precision", None, "precision of activations in the `measured` mode, as in chorale train"),
        Option("loss-scaling", None, "fixed or dynamic loss scaling for f16 in the `measured` mode, as in chorale train"),
        Option("loaders", None, "image-loading threads per worker in the `measured` mode, as in chorale train", whole(0, 1024)),
        Option("bn", "local", "batch-norm statistics in the `measured` mode, as in chorale train"),
        Option("threads", None, "compute threads per worker; the default on a cluster is a node's cores divided by its workers, and on one host the cores divided by the largest worker count of the mode measured", whole(1, 4096)),
    ],
    "exchange": [
        Option("bucket", None, "gradient bucket size: a size in bytes, `tensor` or `all` (default with overlap: 25M for a GPU and 4M for a CPU; otherwise `all`)", bucket),
        Option("overlap", None, "whether communication overlaps with the backward pass, as in chorale train"),
        Option("wire", None, "wire format, which compresses the messages (see chorale list; default: the method's own, normally f32)"),
        Option("transport", None, "how workers exchange data, as in chorale train (default: tcp for training on this host's CPU, otherwise auto)"),
        Option("connections", None, "TCP connections to each peer: 1 to 16, or `auto` to measure once how many fill the link (default: CHORALE_CONNECTIONS, or `auto` on a cluster, or 1)", connection_count),
        Option("segment", None, "size of the segments into which messages are split for pipelining (default: set by the transport, or 262144 in simulations)", whole(64, 2**30, "size")),
        Option("window", None, "receive operations posted in advance per peer (default: set by the transport, or 4 in simulations)", whole(1, 1024)),
        Option("inject", None, "network faults and stragglers to inject in all modes except `simulated`, as in chorale train"),
    ],
    "hosts": [
        Option("measured-link", None, "bandwidth between the emulated hosts on which the `measured` mode trains, or `none` to train on one host (default: 1Gbit/s on the CPU, unless --modes or --transport is given)", one_link),
        Option("connection-rate", None, "bandwidth of each TCP connection between emulated hosts, such as 250Mbit/s (default: unlimited)", connection_rate),
        Option("round-trip", None, "round-trip time between emulated hosts, such as 20ms (default: no delay)", Type("seconds", round_trip)),
        Option("emulate", "auto", "how hosts are emulated: in network namespaces, or on the loopback interface; auto uses the first that works", choice("auto", "namespaces", "loopback")),
        Option("launcher", "local", "how workers are started: local, slurm, mpirun, or your own command with the placeholders {workers} and {nodes}", launchers.parse),
        Option("launcher-options", None, "extra arguments for srun or mpirun, e.g. '--mpi=pmix'", shlex.split),
        Option("hostfile", None, "file with the hosts for mpirun, one per line", FILE),
        Option("share-gpus", None, "allow a cluster node to run more workers than it has GPUs", FLAG),
        Option("interface", None, "network interface of a cluster's nodes, as in chorale train"),
        Option("provider", None, "libfabric provider on a cluster, as in chorale train"),
    ],
    "slurm": [
        Option("partition", None, "Slurm partition of the batch jobs"),
        Option("account", None, "Slurm account of the batch jobs"),
        Option("time", None, "time limit of each batch job, e.g. 30 (minutes), 1:30:00 or 2h", time_limit),
        Option("sbatch-options", None, "extra arguments for sbatch, e.g. '--qos=debug --constraint=a100'", shlex.split),
        Option("wait", None, "wait for the batch jobs and collect their results", FLAG),
        Option("job", None, "internal: the folder of a batch job, which the sweep's own job scripts pass"),
    ],
    "other": [
        Option("workers", None, "the same as --gpus", counts, same_as="gpus"),
        Option("warmup-steps", None, "the same as --timing-skip", whole(0, 1000000), same_as="timing-skip"),
        Option("no-setup", None, "with experiments/sweep.sh: do not install or build anything first", FLAG),
        Option("check-options", None, "check the syntax of the options and exit", FLAG),
    ],
}


def is_by_script(arguments):
    return arguments[:1] == [f"--results={SCRIPT_RESULTS}"]


def whole_command(arguments):
    """Return the command as the user types it. sweep.sh adds --results, and --check-options before it builds."""
    if is_by_script(arguments):
        return ["experiments/sweep.sh", *(word for word in arguments[1:] if word != "--check-options")]
    return ["chorale", "sweep", *arguments]


COMMAND = Command("sweep", USAGE, [option._replace(group=group) for group in GROUPS for option in GROUPS[group]],
                  bare_methods=True, whole_command=whole_command)
usage_error = COMMAND.refuse
# These options need one of the launchers that launchers.kind() names.
LAUNCHER_OPTIONS = {
    **dict.fromkeys(("partition", "account", "time", "sbatch-options", "wait", "job"), ("slurm",)),
    **dict.fromkeys(("launcher-options", "interface", "provider", "share-gpus"), ("slurm", "mpirun", "template")),
    "hostfile": ("mpirun",),
}
CLUSTER_DEFAULTS = {"modes": "measured"}
GPU_CLUSTER_DEFAULTS = {"image-size": "224", "batch": "32"}  # as in ChainerMN's experiment
TRAIN_OPTIONS = ("model", "precision", "loss-scaling", "transport", "overlap", "wire", "bn")  # `chorale train` checks these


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
            options[key] = COMMAND.options[key].type(text)
    if options["measured-link"]:
        usage_error("--measured-link creates its hosts on this machine: leave it out, or leave out --launcher")
    if "emulated" in options["modes"]:
        usage_error("the mode emulated creates its hosts on this machine: leave it out of --modes, or leave out --launcher")


def apply_model_size(options, given):
    """Check --parameters and --pass, and let them replace the profile."""
    if "modes" not in given:
        options["modes"] = model_size.default_modes(options, given)
    if misuse := model_size.misuse(options, given):
        usage_error(misuse)
    options["profile"] = None


def instead_of_link(options):
    """Return the fix for --link without the mode emulated. It proposes only what these modes and this launcher accept."""
    if options["launcher"] != "local":
        return "leave it out, because a cluster's nodes use their real network"
    if "measured" in options["modes"]:
        return "use --measured-link instead, or add emulated to --modes"
    if "simulated" in options["modes"]:
        return "use --platform instead, or add emulated to --modes"
    return "use --modes=emulated"


def instead_of_measured_link(options):
    """Return the fix for --measured-link without the mode measured, which a model of --parameters cannot have."""
    if "emulated" in options["modes"] or (model_size.is_given(options) and "modes" not in options.given):
        return "use --link instead"
    if "simulated" in options["modes"]:
        return "use --platform instead"
    return "leave it out"


def parse(argv):
    """Parse the command line into a dict with a value for every option, and the set `given` of the typed ones."""
    options = COMMAND.parse(argv, lenient="check-options" in dict(COMMAND.pairs(argv)))
    given = options.given
    for option in COMMAND.options.values():
        if option.key in given and option.same_as in given:
            usage_error(f"--{option.same_as} and --{option.key} are one option: give it once")
    if "out" in given and ("name" in given or not options["out"]):
        usage_error("--out is the path of the output folder: give a path, and leave --name out")
    options["out"] = options["out"] or os.path.join(options["results"], options["name"])
    options["platforms"] = options["platform"] or [None]  # --check-options may run before the program is built.
    options["platform"] = options["platforms"][0]
    apply_launcher(options, given)
    if "parameters" in given or "pass" in given:
        apply_model_size(options, given)
    if not options["connections"] and os.environ.get("CHORALE_CONNECTIONS"):
        try:
            options["connections"] = connection_count(os.environ["CHORALE_CONNECTIONS"])
        except ValueError as error:
            usage_error(f"CHORALE_CONNECTIONS={os.environ['CHORALE_CONNECTIONS']}: {error}")
    size = given.get("bucket", "")
    if re.fullmatch("[0-9]+", size) and 0 < int(size) < 1024 and "check-options" not in given:
        print(f"sweep: warning: --bucket={size} means {size} bytes, but PyTorch counts MB: did you mean {size}M?", file=sys.stderr)
    if "link" in given and "emulated" not in options["modes"]:
        usage_error(f"--link applies only to the mode emulated: {instead_of_link(options)}")
    if options["measured-link"] and "measured" not in options["modes"]:
        usage_error(f"--measured-link applies only to the mode measured: {instead_of_measured_link(options)}")
    options["given"] = {COMMAND.options[key].same_as or key for key in given}
    return options


def apply_defaults(options, rows):
    """Set the defaults that depend on the release. With --keep, a sweep continues as its latest row was made."""
    given = options["given"]
    if options["defaults"] is None:
        latest = max(rows, key=lambda row: row["started"], default=None)
        release = (latest["defaults"] or PREVIOUS) if options["keep"] and latest else None
        options["defaults"] = release if release in defaults.EARLIER else "current"
    former = options["defaults"] == FORMER
    if former and "allreduce" not in given:
        options["allreduce"] = FORMER_SPECS
    if options["measured-link"] is None:
        plain_run = options["launcher"] == "local" and options["device"] == "cpu" and not given & {"modes", "transport", "parameters"}
        plain_run = plain_run and (options["gpus-per-node"] or 1) == 1  # Otherwise two workers would share a host.
        options["measured-link"] = MEASURED_LINK if plain_run and not former else 0.0
        if options["measured-link"] and "cell-seconds" not in given:
            options["cell-seconds"] = LINKED_CELL_SECONDS


def check_choices(options):
    """Replace the values that `chorale train` defines by their usual spellings, and exit if one is invalid."""
    for key in TRAIN_OPTIONS:
        if options[key] is not None:
            try:
                options[key] = plain("option", "train", f"--{key}={options[key]}")[0].partition("=")[2]
            except ValueError as error:
                usage_error(str(error))
