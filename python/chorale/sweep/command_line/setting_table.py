"""The table of the sweep's options. setting.py explains the fields.

An entry here is all that a usual setting needs. From it follow the parser and --help (options.py),
a cell's key and commands (describe.py), and the warning that it has no effect (unused.py). The key
in turn decides which rows are ranked together, and what their heading says.
"""

from __future__ import annotations

import shlex

from chorale._common.emulated import link_name
from chorale.lab.options import FILE, FLAG, Type, choice, whole
from chorale.results.runs import CLUSTER_LAUNCHERS

from ..machines import launchers
from . import scopes, values
from .defaults import CHECK_SECONDS, SPECS
from .setting import Setting, Use

MOST_PARAMETERS = 10**13  # as in chorale sim

BASICS = [
    Setting(
        "allreduce",
        "algorithms, methods, plug-ins such as mine.c, or all",
        default=SPECS,
        joiner=" ",
    ),
    Setting(
        "gpus",
        "worker counts, e.g. 1,2,4 or 1..128:x2; counts too large for this host are only simulated",
        values.counts,
        letter="n",
    ),
    Setting(
        "gpus-per-node",
        "workers per node (default: as in the cluster, or 2 when emulated)",
        whole(1, 1024),
    ),
    Setting(
        "modes",
        "modes to run; an option of training, such as --device or --data, adds `measured`",
        values.modes,
        default="simulated,emulated",
    ),
    Setting(
        "link",
        "link bandwidths of the emulated hosts, per direction, as a list or a range; "
        "500Mbit/s+1Gbit/s slows host 0",
        values.links,
        default="1Gbit/s",
    ),
    Setting(
        "platform",
        "list of clusters to simulate: names, files, tables of links, bandwidths, "
        "or a range such as 1Gbit/s..100Gbit/s:x2",
        values.platforms,
        default="fdr-4gpu",
        use=Use.SIM,
        scope=scopes.SIMULATED,
        effect=scopes.USES_PLATFORM,
        joiner=",",
    ),
    Setting(
        "profile",
        "model size and compute times for all modes except `measured`: a list of bundled names or "
        "profile files",
        values.profile,
        default="p100-fp32",
        use=Use.SIM,
        scope=scopes.SIMULATED,
        effect=scopes.USES_PROFILE,
    ),
    Setting(
        "parameters",
        "size of your own model, such as 7B, instead of --profile",
        whole(1, MOST_PARAMETERS),
        use=Use.KEY,
    ),
    Setting(
        "pass",
        "with --parameters: the time of a forward and backward pass",
        Type("seconds", values.pass_time),
        use=Use.KEY,
        spell=lambda seconds: f"{seconds:.15g}s",
    ),
    Setting(
        "model",
        "model to train in the `measured` mode; the other modes then need its --profile",
        default="resnet50",
        use=Use.TRAIN,
        scope=scopes.TRAINING,
        checked_by_train=True,
    ),
    Setting(
        "device",
        "cpu, cuda or cuda:NUMBER, for `measured` and `peers`",
        values.device,
        default="cpu",
        use=Use.TRAIN,
        scope=scopes.REAL,
        effect=scopes.USES_DEVICE,
    ),
    Setting(
        "batch",
        "batch sizes per worker (default 16 when measured on CPUs, 128 when emulated, and "
        "otherwise the profile's usual batch, or 32)",
        whole(1, 65536),
        use=Use.BOTH,
    ),
    Setting("out", "output folder (default results/default)", FILE, is_local=True),
    Setting(
        "dry-run",
        "print the commands and the estimated node-hours, and run nothing",
        FLAG,
        is_local=True,
    ),
]

RESULTS = [
    Setting(
        "name",
        "instead of --out: name of the output folder inside --results",
        values.name,
        default="default",
        is_local=True,
    ),
    Setting(
        "results",
        "parent folder of the output folder that --name names",
        FILE,
        default="results",
        effect=scopes.USES_RESULTS,
        is_local=True,
    ),
    Setting(
        "keep",
        "when resuming, also reuse the results of other builds of chorale",
        FLAG,
        is_local=True,
    ),
    Setting(
        "recompute",
        "run all commands of this sweep's folder again, with its copies of their platforms and "
        "profiles, and write to --out; further options replace the stored ones",
        FILE,
        is_local=True,
    ),
    Setting(
        "plugin",
        "with --recompute: a plug-in file that the stored commands may load; may be repeated",
        effect=scopes.RECOMPUTES,
        is_local=True,
        joiner=",",
    ),
    Setting(
        "allow-fallbacks",
        "on a cluster, skip the network test, and continue even if a run falls back to a slower "
        "transport, such as TCP instead of RDMA",
        FLAG,
        scope=scopes.CLUSTER,
    ),
    Setting(
        "retry",
        "repeat the measurements that are marked as uncertain",
        FLAG,
        scope=scopes.REAL,
        is_local=True,
    ),
]

TIMING = [
    Setting(
        "steps",
        "timed steps per run, rounded up to whole periods of a method such as diloco. The default "
        "is 10 steps, but 4 in the `emulated` mode, 8 with --measured-link, and 200 on GPUs; in "
        "the `peers` mode it is 3, or 40 on a GPU. The default covers at least three periods, and "
        "32 steps of an asynchronous method",
        whole(2, 1000000),
        use=Use.KEY,
        scope=scopes.REAL,
    ),
    Setting(
        "timing-skip",
        "untimed steps at the start of each run (default 2, or 20 on "
        "GPUs); training methods skip a few more",
        whole(0, 1000000),
        use=Use.KEY,
        scope=scopes.REAL,
    ),
    Setting(
        "repeats",
        "minimum number of runs per algorithm and worker count",
        whole(1, 1000),
        default="1",
        use=Use.KEY,
        scope=scopes.REAL,
    ),
    Setting(
        "cell-seconds",
        "time limit for repeating a noisy measurement of one algorithm at one worker count "
        f"({CHECK_SECONDS} in the default sweep)",
        whole(0, 10**6, "time"),
        default="30",
        scope=scopes.REAL,
    ),
    Setting(
        "scaling",
        "weak keeps the batch size per worker fixed; strong makes --batch the global batch size",
        choice("weak", "strong"),
        default="weak",
        use=Use.KEY,
        implied="weak",
    ),
    Setting("seed", "random seed", whole(0, 2**53), default="1", use=Use.BOTH),
]

TRAINING = [
    Setting(
        "data",
        "data set, as in chorale train (default: Fashion-MNIST if it is installed, else generated "
        "images)",
        values.data_set,
        use=Use.TRAIN,
        scope=scopes.TRAINING,
    ),
    Setting(
        "image-size",
        "image size in pixels in the `measured` mode; on GPUs the default is 224",
        whole(8, 1024),
        default="64",
        use=Use.TRAIN,
        scope=scopes.TRAINING,
    ),
    Setting(
        "precision",
        "precision of activations in the `measured` mode, as in chorale train",
        use=Use.TRAIN,
        scope=scopes.TRAINING,
        checked_by_train=True,
    ),
    Setting(
        "loss-scaling",
        "fixed or dynamic loss scaling for f16 in the `measured` mode (default fixed)",
        use=Use.TRAIN,
        scope=scopes.TRAINING,
        checked_by_train=True,
    ),
    Setting(
        "loaders",
        "image-loading threads per worker in the `measured` mode, as in chorale train",
        whole(0, 1024),
        use=Use.TRAIN,
        scope=scopes.TRAINING,
    ),
    Setting(
        "bn",
        "batch-norm statistics in the `measured` mode, as in chorale train",
        default="local",
        use=Use.TRAIN,
        scope=scopes.TRAINING,
        spares_control=True,
        implied="local",
        checked_by_train=True,
    ),
    Setting(
        "threads",
        "compute threads per worker; the default on a cluster is a node's cores divided by its "
        "workers, and on one host the cores divided by the largest worker count of the mode "
        "measured",
        whole(1, 4096),
        use=Use.TRAIN,
        scope=scopes.REAL,
    ),
]

EXCHANGE = [
    Setting(
        "entry",
        "an algorithm with options of its own, as in `--entry='ring --bucket=4M'`; the default "
        "algorithms are then left out; may be repeated",
        str.splitlines,
        joiner="\n",
    ),
    Setting(
        "bucket",
        "gradient bucket size: a size in bytes, `tensor` or `all` (default with overlap: 25M for "
        "a GPU and 4M for a CPU; otherwise `all`)",
        values.bucket,
        use=Use.BOTH,
        spares_control=True,
        key_if_unset="auto",
        per_entry=True,
    ),
    Setting(
        "overlap",
        "whether communication overlaps with the backward pass, as in chorale train",
        use=Use.BOTH,
        spares_control=True,
        key_if_unset="auto",
        checked_by_train=True,
        per_entry=True,
    ),
    Setting(
        "wire",
        "wire format, which compresses the messages (see chorale list; default: the method's own, "
        "normally f32)",
        use=Use.BOTH,
        spares_control=True,
        checked_by_train=True,
        per_entry=True,
    ),
    Setting(
        "transport",
        "how workers exchange data, as in chorale train (default: tcp for training on this host's "
        "CPU, otherwise auto)",
        use=Use.TRAIN,
        scope=scopes.REAL,
        checked_by_train=True,
    ),
    Setting(
        "connections",
        "TCP connections to each peer: 1 to 16, or `auto` to measure once how many fill the link "
        "(default: CHORALE_CONNECTIONS, or `auto` on a cluster, or 1)",
        values.connection_count,
        use=Use.SIM,  # connections.py gives real runs their number.
        effect=scopes.USES_CONNECTIONS,
    ),
    Setting(
        "segment",
        "size of the segments into which messages are split for pipelining (default: set by the "
        "transport, or as in chorale sim)",
        whole(64, 2**30, "size"),
        use=Use.BOTH,
        key_if_unset="auto",
        per_entry=True,
    ),
    Setting(
        "window",
        "receive operations posted in advance per peer (default: set by the transport, or 4 in "
        "simulations)",
        whole(1, 1024),
        use=Use.BOTH,
        key_if_unset="auto",
        per_entry=True,
    ),
    Setting(
        "inject",
        "network faults and stragglers to inject in all modes except `simulated`, as in chorale "
        "train",
        use=Use.TRAIN,
        scope=scopes.REAL,
        spares_baseline=True,
        per_entry=True,
    ),
]

SIMULATION = [
    Setting(
        "latency",
        "one-way latencies between the nodes of --platform, such as 5us,50us (default: its own)",
        Type("seconds", values.latency),
        use=Use.KEY,
        scope=scopes.ON_PLATFORM,
        spell=lambda seconds: f"{1e6 * seconds:.12g}us",
        spares_baseline=True,
    ),
    Setting(
        "intra-rate",
        "bandwidth within a simulated node, such as 230GB/s (default: as in chorale sim)",
        values.rate,
        use=Use.SIM,
        scope=scopes.SIMULATED,
        spell=values.in_gigabytes,
    ),
    Setting(
        "simulated-inject",
        "stragglers and failures in the `simulated` mode, like --inject of chorale sim: "
        "`straggler=0:1.2` makes rank 0 compute 1.2 times as long",
        use=Use.SIM,
        scope=scopes.SIMULATED,
        spares_baseline=True,
        passed_as="inject",
        per_entry=True,
    ),
    Setting(
        "host-overhead",
        "CPU time to issue each simulated send and receive, such as 7us, as in chorale sim",
        Type("seconds", values.seconds),
        use=Use.SIM,
        scope=scopes.SIMULATED,
        spell=lambda seconds: f"{1e6 * seconds:.12g}us",
        per_entry=True,
    ),
    Setting(
        "staging",
        "copies between GPU and host memory, with the host's overhead, as in chorale sim",
        choice("none", "vector", "segments"),
        use=Use.SIM,
        scope=scopes.SIMULATED,
        per_entry=True,
    ),
    Setting(
        "reduce-on",
        "speed at which gradients are summed, as in chorale sim",
        choice("platform", "gpu"),
        use=Use.SIM,
        scope=scopes.SIMULATED,
        per_entry=True,
    ),
    Setting(
        "overlap-reduction",
        "whether sums overlap with transfers, as in chorale sim",
        choice("yes", "no"),
        use=Use.SIM,
        scope=scopes.SIMULATED,
        per_entry=True,
    ),
    Setting(
        "tiny-buckets",
        "whether a tiny bucket joins the next one, as in chorale sim",
        choice("keep", "join"),
        use=Use.SIM,
        scope=scopes.SIMULATED,
        per_entry=True,
    ),
    Setting(
        "whole-tensors",
        "never split a tensor between buckets, as in chorale sim",
        FLAG,
        use=Use.SIM,
        scope=scopes.SIMULATED,
        per_entry=True,
    ),
    Setting(
        "as-library",
        "simulate each allreduce like an NCCL call, as in chorale sim",
        FLAG,
        use=Use.SIM,
        scope=scopes.SIMULATED,
        per_entry=True,
    ),
    Setting(
        "library-overhead",
        "charge every algorithm the overhead of a calibrated library, as in chorale sim",
        FLAG,
        use=Use.SIM,
        scope=scopes.SIMULATED,
        per_entry=True,
    ),
    Setting(
        "accumulate",
        "batches per worker in each simulated step",
        whole(1, 4096),
        use=Use.SIM,
        scope=scopes.SIMULATED,
        implied=1,
    ),
    Setting(
        "shards",
        "simulated workers that shard one model replica, as in chorale sim",
        whole(1, 65536),
        use=Use.SIM,
        scope=scopes.SIMULATED,
        spares_baseline=True,
        implied=1,
    ),
]

HOSTS = [
    Setting(
        "measured-link",
        "bandwidth between the emulated hosts on which the `measured` mode trains, or `none` to "
        "train on one host",
        values.one_link,
        default="none",
    ),
    Setting(
        "connection-rate",
        "bandwidth of each TCP connection between emulated hosts, such as 250Mbit/s (default: "
        "unlimited)",
        values.connection_rate,
        use=Use.KEY,
        scope=scopes.EMULATED_HOSTS,
        spell=link_name,
        implied=0,
    ),
    Setting(
        "round-trip",
        "round-trip times between emulated hosts, such as 1ms,20ms (default: no delay)",
        Type("seconds", values.round_trip),
        use=Use.KEY,
        scope=scopes.EMULATED_HOSTS,
        spell=lambda seconds: f"{1e3 * seconds:.12g}ms",
        implied=0,
    ),
    Setting(
        "emulate",
        "how hosts are emulated: in network namespaces, or on the loopback interface; auto uses "
        "the first that works",
        choice("auto", "namespaces", "loopback"),
        default="auto",
        use=Use.KEY,
        scope=scopes.EMULATED_HOSTS,
    ),
    Setting(
        "launcher",
        "how workers are started: local, slurm, mpirun, or your own command with the placeholders "
        "{workers} and {nodes}",
        launchers.parse,
        default="local",
        effect=scopes.USES_LAUNCHER,
        is_local=True,
    ),
    Setting(
        "launcher-options",
        "extra arguments for srun or mpirun, e.g. '--mpi=pmix'",
        shlex.split,
        scope=scopes.CLUSTER,
        launchers=CLUSTER_LAUNCHERS,
    ),
    Setting(
        "hostfile",
        "file with the hosts for mpirun, one per line",
        FILE,
        scope=scopes.CLUSTER,
        launchers=("mpirun",),
    ),
    Setting(
        "share-gpus",
        "allow a cluster node to run more workers than it has GPUs",
        FLAG,
        scope=scopes.GPU_TRAINING,
        launchers=CLUSTER_LAUNCHERS,
    ),
    Setting(
        "interface",
        "network interface of a cluster's nodes, as in chorale train",
        use=Use.TRAIN,
        scope=scopes.CLUSTER,
        launchers=CLUSTER_LAUNCHERS,
    ),
    Setting(
        "provider",
        "libfabric provider on a cluster, as in chorale train",
        use=Use.TRAIN,
        scope=scopes.CLUSTER,
        launchers=CLUSTER_LAUNCHERS,
    ),
]

SLURM = [
    Setting(
        "partition",
        "Slurm partition of the batch jobs",
        effect=scopes.SUBMITS_JOBS,
        launchers=("slurm",),
    ),
    Setting(
        "account",
        "Slurm account of the batch jobs",
        effect=scopes.SUBMITS_JOBS,
        launchers=("slurm",),
    ),
    Setting(
        "time",
        "time limit of each batch job, e.g. 30 (minutes), 1:30:00 or 2h",
        values.time_limit,
        effect=scopes.SUBMITS_JOBS,
        launchers=("slurm",),
    ),
    Setting(
        "sbatch-options",
        "extra arguments for sbatch, e.g. '--qos=debug --constraint=a100'",
        shlex.split,
        effect=scopes.SUBMITS_JOBS,
        launchers=("slurm",),
    ),
    Setting(
        "wait",
        "wait for the batch jobs and collect their results",
        FLAG,
        effect=scopes.SUBMITS_JOBS,
        launchers=("slurm",),
    ),
    Setting(
        "job",
        "internal: the folder of a batch job, which the sweep's own job scripts pass",
        launchers=("slurm",),
    ),
]

OTHER = [
    Setting("workers", "the same as --gpus", values.counts, same_as="gpus"),
    Setting(
        "no-setup",
        "with experiments/sweep.sh: do not install or build anything first",
        FLAG,
        effect=scopes.BY_SCRIPT,
        is_local=True,
    ),
    Setting("check-options", "check the syntax of the options and exit", FLAG, is_local=True),
]

GROUPS = {  # of --help
    "basics": BASICS,
    "results": RESULTS,
    "timing": TIMING,
    "training": TRAINING,
    "exchange": EXCHANGE,
    "simulation": SIMULATION,
    "hosts": HOSTS,
    "slurm": SLURM,
    "other": OTHER,
}
SETTINGS = {setting.name: setting for group in GROUPS.values() for setting in group}
